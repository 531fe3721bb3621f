//! Value types: strings, lists, sets, sorted sets, hashes, streams. They depend on neither RESP,
//! configuration nor clock.
//!
//! Small collections are *packed* in one of Redis's own byte formats ([`PackedEncoding`]), inside
//! the key's entry or in a single allocation. Large ones are data structures. Each type has an
//! owned half for writing (`Hash`) and a borrowed half for reading (`HashRef`), which reads both a
//! structure and packed bytes.
//!
//! ```text
//! list  set  hash  zset  stream  the collection types
//! hll                            HyperLogLogs, which are strings
//! listpack  intset               packed encodings
//! hash_table  small_bytes        building blocks of large collections
//! compressed                     compressed elements of lists and hashes
//! dirty_elements                 elements changed since another node received them
//! relocator                      moves values to new memory, against fragmentation
//! digest                         digests of values
//! rdb                            values in RDB format
//! ```
//!
//! To add a type, create its module, implement [`Collection`] and `as_ref` there, and add a line to
//! `types!` below.

pub mod compressed;
pub mod digest;
pub(crate) mod dirty_elements;
pub mod edit;
pub mod hash;
pub mod hash_table;
pub mod hll;
pub(crate) mod intset;
pub mod list;
pub mod listpack;
pub mod rdb;
pub(crate) mod relocator;
pub mod set;
pub mod small_bytes;
pub mod stream;
pub mod zset;

use std::fmt::Debug;

use bytes::Bytes;

use crate::memory::size_class::allocated_bytes;
use crate::value::compressed::Compressible;
use crate::value::dirty_elements::{DirtyElements, Tracker, TrackerId};
use crate::value::intset::Ints;
use crate::value::listpack::Pack;

/// The expiration of a key or hash field whose value is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryUpdate {
    /// Keeps the present expiration, and the attributes as an edit does. A new entry has none.
    Keep,
    Clear,
    /// Expires at this Unix time in ms, which must not be 0 for a field.
    At(u64),
}

impl ExpiryUpdate {
    /// The expiration of a key or field that now has `current_ms`.
    #[inline]
    pub fn resolve(self, current_ms: impl FnOnce() -> Option<u64>) -> Option<u64> {
        match self {
            Self::Keep => current_ms(),
            Self::Clear => None,
            Self::At(expires_at_ms) => Some(expires_at_ms),
        }
    }
}

/// Limits of the packed encodings, named after Redis's directives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    pub hash_max_listpack_entries: usize,
    /// In bytes, for both fields and values.
    pub hash_max_listpack_value: usize,
    /// Limit of one listpack: a positive number counts elements, -1 to -5 stand for 4 to 64 KiB.
    pub list_max_listpack_size: i64,
    pub set_max_intset_entries: usize,
    pub set_max_listpack_entries: usize,
    /// In bytes.
    pub set_max_listpack_value: usize,
    pub zset_max_listpack_entries: usize,
    /// In bytes.
    pub zset_max_listpack_value: usize,
    /// 0 for no limit.
    pub stream_node_max_bytes: usize,
    /// 0 for no limit.
    pub stream_node_max_entries: usize,
    /// Larger HyperLogLogs become dense.
    pub hll_sparse_max_bytes: usize,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self {
            hash_max_listpack_entries: 512,
            hash_max_listpack_value: 64,
            list_max_listpack_size: -2,
            set_max_intset_entries: 512,
            set_max_listpack_entries: 128,
            set_max_listpack_value: 64,
            zset_max_listpack_entries: 128,
            zset_max_listpack_value: 64,
            stream_node_max_bytes: 4096,
            stream_node_max_entries: 100,
            hll_sparse_max_bytes: 3000,
        }
    }
}

/// Byte formats of packed values. The numbers are stored in entries and sent between nodes, so they
/// must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum PackedEncoding {
    List = 1,
    /// Listpack of field, value.
    Hash = 2,
    /// Listpack of field, value, expiration time.
    HashWithTtl = 3,
    Set = 4,
    Intset = 5,
    /// Listpack of member, score.
    SortedSet = 6,
}

impl PackedEncoding {
    /// The encoding with this number.
    ///
    /// # Panics
    /// No encoding has the number. Use [`Self::try_from_number`] for input.
    #[inline]
    pub(crate) fn from_number(number: u8) -> Self {
        Self::try_from_number(number).expect("the number of an encoding")
    }

    /// The encoding with this number, or `None` if there is none.
    #[inline]
    pub(crate) fn try_from_number(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::List,
            2 => Self::Hash,
            3 => Self::HashWithTtl,
            4 => Self::Set,
            5 => Self::Intset,
            6 => Self::SortedSet,
            _ => return None,
        })
    }

    /// The type of values in this encoding.
    #[inline]
    pub fn value_type(self) -> ValueType {
        match self {
            Self::List => ValueType::List,
            Self::Hash | Self::HashWithTtl => ValueType::Hash,
            Self::Set | Self::Intset => ValueType::Set,
            Self::SortedSet => ValueType::SortedSet,
        }
    }

    /// Whether untrusted bytes are a valid, non-empty value in this encoding.
    fn check(self, bytes: &[u8]) -> bool {
        let pack = || Pack::from_untrusted(bytes).filter(|pack| !pack.is_empty());
        match self {
            Self::List => pack().is_some(),
            Self::Hash => pack().is_some_and(|pack| hash::is_hash(pack, false)),
            Self::HashWithTtl => pack().is_some_and(|pack| hash::is_hash(pack, true)),
            Self::Set => pack().is_some_and(set::is_set),
            Self::Intset => Ints::from_untrusted(bytes).is_some(),
            Self::SortedSet => pack().is_some_and(zset::is_sorted_set),
        }
    }
}

/// The value types of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueType {
    String,
    List,
    Set,
    SortedSet,
    Hash,
    Stream,
}

impl ValueType {
    /// Parses the name that TYPE returns, in any case.
    pub fn from_name(name: &[u8]) -> Option<Self> {
        let all = [
            Self::String,
            Self::List,
            Self::Set,
            Self::SortedSet,
            Self::Hash,
            Self::Stream,
        ];
        all.into_iter()
            .find(|one| name.eq_ignore_ascii_case(one.name().as_bytes()))
    }

    /// The name that TYPE returns.
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Hash => "hash",
            Self::Stream => "stream",
        }
    }
}

/// Operations of every type except strings.
pub trait Collection: Clone + Debug + Default {
    /// The borrowed half of the type.
    type Ref<'a>: Copy;
    /// The type that the TYPE command reports.
    const TYPE: ValueType;

    /// Whether the collection has no elements, so that its key must be removed.
    fn is_empty(&self) -> bool;
    /// Heap memory, this value itself excluded. O(1).
    fn heap_bytes(&self) -> usize;
    /// The packed bytes, if the value is packed.
    fn packed(&self) -> Option<(PackedEncoding, &[u8])>;
    /// Returns the buffer of the packed bytes, if the value is packed.
    fn into_packed(self) -> Option<Vec<u8>>;
    /// Wraps packed bytes without validation. `encoding` must belong to this type.
    fn from_packed(encoding: PackedEncoding, bytes: Vec<u8>) -> Self;
    /// Frees spare capacity of a packed value.
    fn shrink(&mut self);
    /// The name that OBJECT ENCODING returns.
    fn encoding(reference: Self::Ref<'_>) -> &'static str;
}

/// Conversions between a type and [`Value`].
pub trait Typed: Collection {
    /// Wraps the collection in a [`Value`].
    fn into_value(self) -> Value;
    /// The collection in a value, if it has this type.
    fn of(value: &mut Value) -> Option<&mut Self>;
    /// The borrowed collection in a value, if it has this type.
    fn of_ref(value: ValueRef<'_>) -> Option<Self::Ref<'_>>;
}

macro_rules! types {
    ($($name:ident: $owned:ty;)*) => {
        /// An owned value of any type.
        #[derive(Clone, Debug)]
        pub enum Value {
            /// A string. Replies may share its bytes, which never change in place.
            Str(Bytes),
            $($name($owned),)*
        }

        /// A borrowed value of any type.
        #[derive(Clone, Copy)]
        pub enum ValueRef<'a> {
            Str(&'a [u8]),
            $($name(<$owned as Collection>::Ref<'a>),)*
        }

        impl Value {
    /// Converts the times within a value to a clock that is `offset_ms` ahead: the expirations of
    /// hash fields, and the times of consumer groups. The cost is linear in their number.
    pub fn with_clock_offset(mut self, offset_ms: i64) -> Self {
        match &mut self {
            _ if offset_ms == 0 => {}
            Self::Hash(hash) => hash.shift_expiry(offset_ms),
            Self::Stream(stream) => stream.shift_times(offset_ms),
            Self::Str(_) | Self::List(_) | Self::Set(_) | Self::SortedSet(_) => {}
        }
        self
    }

            /// Borrows the value for reading.
            #[inline]
            pub fn as_ref(&self) -> ValueRef<'_> {
                match self {
                    Self::Str(bytes) => ValueRef::Str(bytes),
                    $(Self::$name(value) => ValueRef::$name(value.as_ref()),)*
                }
            }

            /// The type of the value.
            #[inline]
            pub fn value_type(&self) -> ValueType {
                match self {
                    Self::Str(_) => ValueType::String,
                    $(Self::$name(_) => ValueType::$name,)*
                }
            }

            /// Heap memory, this value itself excluded. O(1).
            #[inline]
            pub fn heap_bytes(&self) -> usize {
                match self {
                    Self::Str(bytes) => allocated_bytes(bytes.len()),
                    $(Self::$name(value) => value.heap_bytes(),)*
                }
            }

            /// Whether the value is an empty collection, so that its key must be removed. Always
            /// false for strings.
            pub fn is_empty(&self) -> bool {
                match self {
                    Self::Str(_) => false,
                    $(Self::$name(value) => value.is_empty(),)*
                }
            }

            /// The packed bytes, if the value is packed.
            #[inline]
            pub fn packed(&self) -> Option<(PackedEncoding, &[u8])> {
                match self {
                    Self::Str(_) => None,
                    $(Self::$name(value) => value.packed(),)*
                }
            }

            /// Returns the buffer of the packed bytes, if the value is packed.
            #[inline]
            pub fn into_packed(self) -> Option<Vec<u8>> {
                match self {
                    Self::Str(_) => None,
                    $(Self::$name(value) => value.into_packed(),)*
                }
            }

            /// Wraps packed bytes without validation.
            #[inline]
            pub fn from_packed(encoding: PackedEncoding, bytes: Vec<u8>) -> Self {
                match encoding.value_type() {
                    $(ValueType::$name => <$owned>::from_packed(encoding, bytes).into_value(),)*
                    _ => Self::Str(bytes.into()),
                }
            }

            /// Copies untrusted packed bytes. Returns `None` if they are invalid.
            pub fn checked(encoding: PackedEncoding, bytes: &[u8]) -> Option<Self> {
                encoding.check(bytes).then(|| Self::from_packed(encoding, bytes.to_vec()))
            }

            /// Frees spare capacity of a packed value.
            pub fn without_slack(mut self) -> Self {
                match &mut self {
                    Self::Str(_) => {}
                    $(Self::$name(value) => value.shrink(),)*
                }
                self
            }
        }

        impl<'a> ValueRef<'a> {
            /// The type of the value.
            #[inline]
            pub fn value_type(self) -> ValueType {
                match self {
                    Self::Str(_) => ValueType::String,
                    $(Self::$name(_) => ValueType::$name,)*
                }
            }

            /// The name that OBJECT ENCODING returns. For strings, the caller must tell "raw" from
            /// other encodings.
            pub fn encoding(self) -> &'static str {
                match self {
                    Self::Str(_) => "raw",
                    $(Self::$name(value) => <$owned>::encoding(value),)*
                }
            }
        }

        $(impl Typed for $owned {
            #[inline]
            fn into_value(self) -> Value {
                Value::$name(self)
            }

            #[inline]
            fn of(value: &mut Value) -> Option<&mut Self> {
                match value {
                    Value::$name(value) => Some(value),
                    _ => None,
                }
            }

            #[inline]
            fn of_ref(value: ValueRef<'_>) -> Option<Self::Ref<'_>> {
                match value {
                    ValueRef::$name(value) => Some(value),
                    _ => None,
                }
            }
        })*
    };
}

types! {
    List: list::List;
    SortedSet: zset::SortedSet;
    Hash: hash::Hash;
    Stream: Box<stream::Stream>;
    Set: set::Set;
}

impl<'a> ValueRef<'a> {
    /// Wraps borrowed packed bytes without validation.
    #[inline]
    pub fn from_packed(encoding: PackedEncoding, bytes: &'a [u8]) -> Self {
        let pack = Pack::from_trusted(bytes);
        match encoding {
            PackedEncoding::List => Self::List(list::ListRef::Packed(pack)),
            PackedEncoding::Hash => Self::Hash(hash::HashRef::Packed(pack)),
            PackedEncoding::HashWithTtl => Self::Hash(hash::HashRef::WithTtl(pack)),
            PackedEncoding::Set => Self::Set(set::SetRef::Packed(pack)),
            PackedEncoding::Intset => Self::Set(set::SetRef::Ints(Ints::from_trusted(bytes))),
            PackedEncoding::SortedSet => Self::SortedSet(zset::SortedSetRef::Packed(pack)),
        }
    }

    /// The value, if its elements can be compressed one by one.
    #[inline]
    pub(crate) fn compressible(self) -> Option<&'a dyn Compressible> {
        match self {
            Self::List(list::ListRef::Chunks(chunks)) => Some(chunks),
            Self::Hash(hash::HashRef::Table(table)) => Some(table),
            _ => None,
        }
    }

    /// The memory that the value would take in addition if all elements were plain.
    pub fn saved_bytes(self) -> usize {
        let collection = self.compressible();
        collection.map_or(0, |collection| {
            collection.compressed().totals().saved_bytes()
        })
    }
}

impl Value {
    /// As [`ValueRef::compressible`], for a conversion.
    pub fn compressible_mut(&mut self) -> Option<&mut dyn Compressible> {
        match self {
            Self::List(list::List::Chunks(chunks)) => Some(&mut **chunks),
            Self::Hash(hash::Hash::Table(table)) => Some(&mut **table),
            _ => None,
        }
    }

    /// Heap memory if all elements were plain. A copy or a file has about this size.
    pub(crate) fn plain_bytes(&self) -> usize {
        self.heap_bytes() + self.as_ref().saved_bytes()
    }

    /// The set that records changed elements, for large sets, hashes and sorted sets.
    fn dirty_elements(&mut self) -> Option<&mut DirtyElements> {
        match self {
            Self::Set(set::Set::Table(members)) => Some(&mut members.dirty_elements),
            Self::Hash(hash::Hash::Table(table)) => Some(&mut table.dirty_elements),
            Self::SortedSet(zset::SortedSet::Large(large)) => Some(&mut large.dirty_elements),
            _ => None,
        }
    }

    /// Starts tracking the changes of a collection that is not packed. This replaces the previous
    /// tracker with the same purpose. Returns `None` for other values.
    pub fn track_changes(&mut self, tracker: Tracker) -> Option<TrackerId> {
        match self {
            Self::List(list) => Some(list.chunks_mut()?.track_changes(tracker)),
            Self::Stream(stream) => Some(stream.track_changes(tracker)),
            other => {
                let dirty = other.dirty_elements()?;
                let id = TrackerId::unique();
                dirty.start_tracking(tracker, id);
                Some(id)
            }
        }
    }

    /// Ends a tracker, and forgets the changes that were not sent.
    pub(crate) fn stop_tracking(&mut self, tracker: Tracker) {
        match self {
            Self::List(list::List::Chunks(chunks)) => chunks.trackers.stop_tracking(tracker),
            Self::Stream(stream) => stream.stop_tracking(tracker),
            other => {
                if let Some(dirty) = other.dirty_elements() {
                    dirty.stop_tracking(tracker);
                }
            }
        }
    }

    /// Number of changed parts (elements, list chunks, stream nodes) that are not sent yet. `None`
    /// if this tracker does not track the value, or no longer does.
    pub(crate) fn changed_len(&mut self, id: TrackerId) -> Option<usize> {
        match self {
            Self::List(list) => list.chunks_mut()?.changed_len(id),
            Self::Stream(stream) => stream.changed_len(id),
            other => other.dirty_elements()?.changed_len(id),
        }
    }

    /// Encodes the value for other nodes: in RDB format, without any loss.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        rdb::encode(self.as_ref(), rdb::Dialect::Internal, &mut bytes);
        bytes
    }

    /// Decodes a value that [`Value::encode`] produced. Returns `None` if the bytes are invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        rdb::decode(bytes, &Thresholds::default()).ok()
    }
}
