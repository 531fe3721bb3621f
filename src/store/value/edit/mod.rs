//! Edits of a value as replicas get them: the operations, instead of the value.
//!
//! A command changes a value only through an [`Editor`], which records each operation that had an
//! effect. So no change can be missed. A replica repeats the operations on its own copy, whatever
//! encoding or compression that has.
//!
//! ```text
//! edit   type of the value (1 byte) · operations · 0 · length of the value afterwards
//! ```
//! The file of each type has its operations. They depend on no clock and no random number: an
//! increment is sent as its result, and a random pop as its member. Times are the primary's, and
//! the replica shifts them to its own clock. Numbers and the lengths of texts have the format of
//! RDB files.
//!
//! An edit *fits* if the replica's value has its type, each operation has the effect that it had at
//! the primary, and the length agrees.

mod hash;
mod list;
mod set;
mod stream;
mod string;
mod zset;

pub use stream::GroupEditor;
pub use string::Raise;
pub(crate) use string::{RegisterEdit, StringEdit};

use std::ops::Deref;

use crate::value::rdb::{MalformedValue, RdbReader, put_length, require};
use crate::value::{Thresholds, Typed, ValueType};

const END: u8 = 0;
/// Tells the replica not to check the length. A hash with TTLs needs that, because each node
/// removes its expired fields at another time.
const ANY_LENGTH: u64 = u64::MAX;
/// An operation that visits more elements than this may take some milliseconds.
const FAST_ELEMENTS_MAX: usize = 10_000;

/// The first byte of an edit is the position of its type here.
const TYPES: [ValueType; 6] = [
    ValueType::String,
    ValueType::List,
    ValueType::Set,
    ValueType::SortedSet,
    ValueType::Hash,
    ValueType::Stream,
];

/// The type of the value that an encoded edit is for.
pub(crate) fn type_of(edit: &[u8]) -> Option<ValueType> {
    TYPES.get(usize::from(*edit.first()?)).copied()
}

/// An edit that is being recorded.
#[derive(Debug)]
pub(crate) struct EditRecord {
    bytes: Vec<u8>,
    /// A longer edit is given up.
    bytes_max: usize,
    /// See [`Editable::common_length`].
    length: Option<usize>,
    /// It takes a replica some milliseconds, although it may be short.
    pub is_slow: bool,
}

impl EditRecord {
    /// Begins an edit of at most `bytes_max`, in a buffer that is reused.
    pub(crate) fn new(value_type: ValueType, mut buffer: Vec<u8>, bytes_max: usize) -> Self {
        buffer.clear();
        let position = TYPES.iter().position(|known| *known == value_type);
        buffer.push(position.expect("all types are there") as u8);
        Self {
            bytes: buffer,
            bytes_max,
            length: None,
            is_slow: false,
        }
    }

    pub(crate) fn has_operations(&self) -> bool {
        self.bytes.len() > 1
    }

    /// Ends the edit, and returns it. `None` if it is too long.
    pub(crate) fn finish(&mut self) -> Option<&mut Vec<u8>> {
        let length = self.length.map_or(ANY_LENGTH, |length| length as u64);
        self.put(END).put_number(length);
        (self.bytes.len() <= self.bytes_max).then_some(&mut self.bytes)
    }

    pub(crate) fn into_buffer(self) -> Vec<u8> {
        self.bytes
    }

    fn put(&mut self, byte: u8) -> &mut Self {
        self.bytes.push(byte);
        self
    }

    fn put_number(&mut self, number: u64) -> &mut Self {
        put_length(&mut self.bytes, number);
        self
    }

    fn put_count(&mut self, count: usize) -> &mut Self {
        self.put_number(count as u64)
    }

    fn put_text(&mut self, text: &[u8]) -> &mut Self {
        // An element may have 512 MB, which must not be copied in vain.
        if self.bytes.len() + text.len() > self.bytes_max {
            self.bytes_max = 0;
            return self;
        }
        self.put_count(text.len()).bytes.extend_from_slice(text);
        self
    }

    /// Notes an operation that visits this many elements.
    fn count_work(&mut self, elements: usize) -> &mut Self {
        self.is_slow |= elements > FAST_ELEMENTS_MAX;
        self
    }
}

/// What a replica needs to repeat an edit.
#[derive(Clone, Copy, Debug)]
pub struct Replay<'a> {
    pub thresholds: &'a Thresholds,
    /// This node's clock minus the primary's.
    pub clock_offset_ms: i64,
}

/// A collection whose edits a replica can repeat.
pub trait Editable: Typed {
    /// The number of elements; `None` if another node may rightly have another one.
    fn common_length(&self) -> Option<usize>;

    /// Repeats the operation with this code, whose operands follow in `reader`.
    ///
    /// # Errors
    /// It is invalid, or has another effect than at the primary.
    fn repeat(
        &mut self,
        operation: u8,
        reader: &mut RdbReader<'_>,
        replay: Replay<'_>,
    ) -> Result<(), MalformedValue>;
}

/// A value that a command may change. It derefs to the value for reading.
#[derive(Debug)]
pub struct Editor<'a, T: ?Sized> {
    value: &'a mut T,
    /// `None` unless a replica needs the edit.
    record: Option<&'a mut EditRecord>,
}

impl<T: ?Sized> Deref for Editor<'_, T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.value
    }
}

impl<T: ?Sized> Editor<'_, T> {
    /// Records an operation, if it had an effect and a replica needs it.
    #[inline]
    fn record_if(&mut self, has_effect: bool, put: impl FnOnce(&mut EditRecord)) {
        if has_effect && let Some(record) = &mut self.record {
            put(record);
        }
    }
}

impl<T: Editable> Editor<'_, T> {
    /// Runs an edit, and records it if there is a `record`.
    #[inline]
    pub(crate) fn run<R>(
        value: &mut T,
        record: Option<&mut EditRecord>,
        edit: impl FnOnce(&mut Editor<'_, T>) -> R,
    ) -> R {
        let mut editor = Editor { value, record };
        let result = edit(&mut editor);
        if let Some(record) = editor.record {
            record.length = editor.value.common_length();
        }
        result
    }

    /// Repeats an edit of another node. Returns false if it does not fit. The value may then have a
    /// part of it, and must be discarded.
    pub(crate) fn repeat(&mut self, edit: &[u8], replay: Replay<'_>) -> bool {
        debug_assert!(self.record.is_none(), "a replica has no log of its copies");
        let length = read_operations(edit, |operation, reader| {
            self.value.repeat(operation, reader, replay)
        });
        let own = self.value.common_length().map(|length| length as u64);
        length.is_ok_and(|length| length == ANY_LENGTH || Some(length) == own)
    }
}

/// Passes each operation of an edit to `read`, and returns the length at its end.
fn read_operations<'a>(
    edit: &'a [u8],
    mut read: impl FnMut(u8, &mut RdbReader<'a>) -> Result<(), MalformedValue>,
) -> Result<u64, MalformedValue> {
    // The caller has chosen `read` by the type.
    let mut reader = RdbReader::new(edit);
    reader.byte()?;

    loop {
        match reader.byte()? {
            END => break,
            operation => read(operation, &mut reader)?,
        }
    }

    let length = reader.number()?;
    require(reader.rest().is_empty())?;
    Ok(length)
}
