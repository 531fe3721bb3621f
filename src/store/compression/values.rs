//! The payload of a compressed entry, and the compressed values of one database in one shard.
//!
//! ```text
//! 0–2  little-endian: plain length (17 bits) · number of the dictionary (3 bits) · is an object (1 bit) · is a hash (1 bit) · is long (1 bit)
//! 3    only for a long string: the higher bits of its length
//! then the compressed content, or the number of the object that has it
//! ```
//! The plain bytes are a string, or a hash in its flat form (`value/hash/flat.rs`). A restart file
//! and the records for other nodes have the same payload, always with its content.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use smallvec::SmallVec;

use super::codec::{
    BLOCK_BYTES_MAX, BLOCK_HEADER_BYTES, Dictionary, HEAD_BYTES_MAX, STRING_BYTES_MAX,
};
use crate::entry::{HEADER_BYTES, INLINE_KEY_MAX};
use crate::memory::arena::CELL_BYTES_MAX;
use crate::memory::object::ObjectTable;
use crate::string_attributes::ATTRIBUTES_BYTES_MAX;
use crate::value::Value;
use crate::value::compressed::CompressedTotals;
use crate::value::hash::Hash;

const LENGTH_BITS: u32 = 17;
const DICTIONARY_BITS: u32 = 3;
const IS_OBJECT: u32 = 1 << (LENGTH_BITS + DICTIONARY_BITS);
const IS_HASH: u32 = IS_OBJECT << 1;
const IS_LONG: u32 = IS_HASH << 1;
/// Dictionaries that a keyspace has at the same time.
pub(super) const DICTIONARIES_MAX: usize = 1 << DICTIONARY_BITS;
/// Longest content in the entry itself. It fits into a cell with any key, expiration and
/// attributes.
pub(crate) const INLINE_CONTENT_MAX: usize =
    CELL_BYTES_MAX - HEADER_BYTES - INLINE_KEY_MAX - ATTRIBUTES_BYTES_MAX - 2 * size_of::<u64>();

const _: () = assert!(BLOCK_BYTES_MAX + 1 == 1 << LENGTH_BITS);
const _: () = assert!(STRING_BYTES_MAX >> LENGTH_BITS <= u8::MAX as usize);

/// The first bytes of a payload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Head {
    pub(crate) plain_bytes: usize,
    pub(crate) dictionary: u8,
    pub(crate) is_object: bool,
    pub(crate) is_hash: bool,
}

impl Head {
    #[inline]
    pub(crate) fn encode(self) -> SmallVec<u8, HEAD_BYTES_MAX> {
        let is_long = self.plain_bytes > BLOCK_BYTES_MAX;
        let flag = |is_set: bool, bit: u32| if is_set { bit } else { 0 };
        let bits = (self.plain_bytes & BLOCK_BYTES_MAX) as u32
            | u32::from(self.dictionary) << LENGTH_BITS
            | flag(self.is_object, IS_OBJECT)
            | flag(self.is_hash, IS_HASH)
            | flag(is_long, IS_LONG);

        let mut head = bits.to_le_bytes();
        head[BLOCK_HEADER_BYTES] = (self.plain_bytes >> LENGTH_BITS) as u8;
        SmallVec::inline_with_length(head, BLOCK_HEADER_BYTES + usize::from(is_long))
    }

    /// Returns the head of an entry's payload, and the rest.
    #[inline]
    pub(crate) fn decode(payload: &[u8]) -> (Self, &[u8]) {
        Self::split_off(payload).expect("a payload has a head")
    }

    /// As [`Self::decode`], for bytes from outside. `None` if they are too short.
    #[inline]
    pub(super) fn split_off(payload: &[u8]) -> Option<(Self, &[u8])> {
        let (&[low, middle, high], mut rest) = payload.split_first_chunk()?;
        let bits = u32::from_le_bytes([low, middle, high, 0]);
        let mut plain_bytes = bits as usize & BLOCK_BYTES_MAX;
        if bits & IS_LONG != 0 {
            plain_bytes |= usize::from(*rest.split_off_first()?) << LENGTH_BITS;
        }

        let head = Self {
            plain_bytes,
            dictionary: (bits >> LENGTH_BITS) as u8 % DICTIONARIES_MAX as u8,
            is_object: bits & IS_OBJECT != 0,
            is_hash: bits & IS_HASH != 0,
        };
        Some((head, rest))
    }
}

/// The number of the object that has the content of a payload, if it is so long.
#[inline]
pub(crate) fn object_number(payload: &[u8]) -> Option<u32> {
    let (head, rest) = Head::decode(payload);
    if head.is_object {
        rest.first_chunk().copied().map(u32::from_le_bytes)
    } else {
        None
    }
}

/// A compressed string or hash in the store.
#[derive(Clone, Copy, Debug)]
pub struct CompressedValue<'a> {
    content: &'a [u8],
    compressed_values: &'a CompressedValues,
    plain_bytes: u32,
    dictionary: u8,
    pub(crate) is_hash: bool,
}

impl<'a> CompressedValue<'a> {
    /// The bytes that its dictionary expands.
    pub(crate) fn content(self) -> &'a [u8] {
        self.content
    }

    #[inline]
    pub(crate) fn dictionary(self) -> &'a Arc<Dictionary> {
        self.compressed_values.dictionaries[usize::from(self.dictionary)]
            .as_ref()
            .expect("a database keeps the dictionary of each value")
    }

    /// The length of the plain bytes.
    #[inline]
    pub fn plain_bytes(self) -> usize {
        self.plain_bytes as usize
    }

    /// Appends the plain bytes. If the compressed value is damaged, this appends nothing and
    /// returns false. The caller then treats the key as missing, and maintenance evicts it.
    #[inline(never)]
    pub fn expand_into(self, out: &mut Vec<u8>) -> bool {
        let is_intact = self
            .dictionary()
            .expand(self.content, self.plain_bytes(), out);
        if !is_intact {
            self.report_damage();
        }
        is_intact
    }

    /// The hash that the value is; `None` if it is [damaged](Self::expand_into).
    pub(crate) fn expand_hash(self) -> Option<Hash> {
        match self.detached().expand() {
            Some(Value::Hash(hash)) => Some(hash),
            Some(_) => None,
            None => {
                self.report_damage();
                None
            }
        }
    }

    /// Lets the next sweep look for damaged values.
    fn report_damage(self) {
        self.compressed_values
            .has_unreadable
            .store(true, Ordering::Relaxed);
    }

    /// The value without its entry.
    pub(crate) fn detached(self) -> DetachedValue<'a> {
        DetachedValue {
            head: self.head(),
            content: self.content,
            dictionary: self.dictionary(),
        }
    }

    /// The head that it has outside of an entry.
    pub(crate) fn head(self) -> Head {
        Head {
            plain_bytes: self.plain_bytes(),
            dictionary: self.dictionary,
            is_object: false,
            is_hash: self.is_hash,
        }
    }

    /// The share of this value in the database's totals.
    #[inline]
    pub(crate) fn share(self) -> CountedValue {
        let totals = CompressedTotals {
            values: 1,
            plain_bytes: u64::from(self.plain_bytes),
            stored_bytes: (BLOCK_HEADER_BYTES + self.content.len()) as u64,
        };
        CountedValue {
            dictionary: self.dictionary,
            totals,
        }
    }
}

/// A compressed value outside of an entry: in a restart file, or from another node.
#[derive(Debug)]
pub struct DetachedValue<'a> {
    /// It has the number of the dictionary in this process.
    pub(crate) head: Head,
    pub(crate) content: &'a [u8],
    pub(crate) dictionary: &'a Arc<Dictionary>,
}

impl<'a> DetachedValue<'a> {
    /// The value with this payload, whose head may have another number for the dictionary. `None`
    /// if the head is invalid. The content is checked only when it is expanded.
    pub(crate) fn parse(payload: &'a [u8], dictionary: &'a Arc<Dictionary>) -> Option<Self> {
        let (head, content) = Head::split_off(payload)?;
        let bytes_max = if head.is_hash {
            BLOCK_BYTES_MAX
        } else {
            STRING_BYTES_MAX
        };
        let is_valid = !head.is_object
            && head.plain_bytes <= bytes_max
            && content.len() <= zstd_safe::compress_bound(head.plain_bytes);

        let head = Head {
            dictionary: dictionary.number,
            ..head
        };
        is_valid.then_some(Self {
            head,
            content,
            dictionary,
        })
    }

    /// The plain value; `None` if it is damaged.
    pub fn expand(&self) -> Option<Value> {
        let mut plain = Vec::new();
        if !self
            .dictionary
            .expand(self.content, self.head.plain_bytes, &mut plain)
        {
            return None;
        }
        if self.head.is_hash {
            Hash::from_flat(&plain).map(Value::Hash)
        } else {
            Some(Value::Str(plain.into()))
        }
    }
}

/// The dictionaries of a restart file, by their numbers in it.
#[derive(Clone, Debug, Default)]
pub struct Dictionaries(pub(super) [Option<Arc<Dictionary>>; DICTIONARIES_MAX]);

impl Dictionaries {
    pub(crate) fn get(&self, number: u8) -> Option<&Arc<Dictionary>> {
        self.0.get(usize::from(number))?.as_ref()
    }
}

impl CompressedTotals {
    /// Those of one head with its content.
    #[inline]
    pub(crate) fn of(payload: &[u8]) -> Self {
        let (head, content) = Head::decode(payload);
        Self {
            values: 1,
            plain_bytes: head.plain_bytes as u64,
            stored_bytes: (BLOCK_HEADER_BYTES + content.len()) as u64,
        }
    }
}

/// All that [`CompressedValues`] counts of one compressed value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CountedValue {
    pub(crate) dictionary: u8,
    pub(crate) totals: CompressedTotals,
}

/// The compressed values of one database in one shard. It holds each dictionary as long as one of
/// them needs it.
#[derive(Debug, Default)]
pub(crate) struct CompressedValues {
    dictionaries: [Option<Arc<Dictionary>>; DICTIONARIES_MAX],
    counts: [usize; DICTIONARIES_MAX],
    pub(crate) totals: CompressedTotals,
    /// A reader has found a damaged compressed value. Readers may share the lock, so they cannot
    /// remove it.
    pub(super) has_unreadable: AtomicBool,
}

impl CompressedValues {
    /// The value in a compressed entry's payload.
    #[inline]
    pub(crate) fn get<'a>(
        &'a self,
        payload: &'a [u8],
        objects: &'a ObjectTable,
    ) -> CompressedValue<'a> {
        let (head, rest) = Head::decode(payload);
        let content = match object_number(payload).map(|number| &objects.existing(number).value) {
            Some(Value::Str(content)) => content,
            _ => rest,
        };
        CompressedValue {
            content,
            compressed_values: self,
            plain_bytes: head.plain_bytes as u32,
            dictionary: head.dictionary,
            is_hash: head.is_hash,
        }
    }

    /// Counts a new compressed value.
    #[inline]
    pub(crate) fn add(
        &mut self,
        dictionary: &Arc<Dictionary>,
        totals: CompressedTotals,
    ) -> CountedValue {
        let number = usize::from(dictionary.number);
        let held = self.dictionaries[number].get_or_insert_with(|| Arc::clone(dictionary));
        debug_assert!(
            Arc::ptr_eq(held, dictionary),
            "two dictionaries have the same number"
        );
        self.counts[number] += 1;
        self.totals.add(totals);
        CountedValue {
            dictionary: dictionary.number,
            totals,
        }
    }

    /// Counts a removed compressed value.
    #[inline]
    pub(crate) fn remove(&mut self, share: CountedValue) {
        let number = usize::from(share.dictionary);
        self.counts[number] -= 1;
        if self.counts[number] == 0 {
            self.dictionaries[number] = None;
        }
        self.totals.subtract(share.totals);
    }

    /// Recounts everything; for tests.
    #[cfg(test)]
    pub(crate) fn validate<'a>(
        &self,
        compressed_values: impl Iterator<Item = CompressedValue<'a>>,
    ) {
        let mut counts = [0; DICTIONARIES_MAX];
        let mut totals = CompressedTotals::default();
        for compressed in compressed_values {
            counts[usize::from(compressed.dictionary)] += 1;
            totals.add(compressed.share().totals);
        }
        assert_eq!((counts, totals), (self.counts, self.totals));
        assert_eq!(
            counts.map(|count| count > 0),
            self.dictionaries.each_ref().map(Option::is_some)
        );
    }
}
