//! The edits of a string.
//!
//! ```text
//! 1 write  offset · bytes                          the offset is within the string, or at its end
//! 2 raise  register · value · most sparse bytes    of a HyperLogLog, whose bytes may move
//! ```
//! An edit has only one of these operations, any number of times.

use std::ops::Range;

use smallvec::SmallVec;

use super::{EditRecord, Editor, read_operations};
use crate::value::hll::REGISTERS;
use crate::value::rdb::require;

const WRITE: u8 = 1;
const RAISE: u8 = 2;
/// A write behind this offset may reallocate the string, which takes some milliseconds.
const FAST_OFFSET_MAX: usize = 8 << 20;

impl EditRecord {
    /// Records that a part of a string has new bytes.
    pub(crate) fn put_write(&mut self, string: &[u8], changed: Range<usize>) {
        self.is_slow |= changed.start >= FAST_OFFSET_MAX;
        self.length = Some(string.len());
        self.put(WRITE).put_count(changed.start);
        self.put_text(&string[changed]);
    }

    /// Records that a register has risen, which has left the string with this length.
    pub(crate) fn put_raise(&mut self, raise: Raise, length: usize) {
        self.length = Some(length);
        self.put(RAISE).put_count(raise.index).put(raise.value);
        self.put_count(raise.sparse_max);
    }
}

impl<'a> Editor<'a, [u8]> {
    /// An editor of a string that keeps its length.
    #[inline]
    pub(crate) fn of_string(value: &'a mut [u8], record: Option<&'a mut EditRecord>) -> Self {
        Self { value, record }
    }

    /// Lets `change` change a part of the string. It returns whether it has done so.
    ///
    /// # Panics
    /// If the part exceeds the string.
    #[inline]
    pub fn change(&mut self, part: Range<usize>, change: impl FnOnce(&mut [u8]) -> bool) -> bool {
        let is_changed = change(&mut self.value[part.clone()]);
        if is_changed && let Some(record) = &mut self.record {
            record.put_write(self.value, part);
        }
        is_changed
    }

    /// Overwrites bytes from `offset` on.
    ///
    /// # Panics
    /// If they exceed the string.
    #[inline]
    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.change(offset..offset + bytes.len(), |part| {
            part.copy_from_slice(bytes);
            true
        });
    }
}

/// A decoded edit of a string.
pub(crate) struct StringEdit<'a> {
    /// Offsets and bytes.
    pub writes: SmallVec<(usize, &'a [u8]), 2>,
    /// The length of the string afterwards.
    pub length: usize,
}

impl<'a> StringEdit<'a> {
    /// Decodes an edit for a string of this length. `None` if it does not fit.
    pub(crate) fn decode(edit: &'a [u8], mut length: usize) -> Option<Self> {
        let mut writes = SmallVec::new();
        let expected = read_operations(edit, |operation, reader| {
            let offset = reader.length()?;
            let bytes = reader.take_with_length()?;
            require(operation == WRITE && offset <= length)?;
            length = length.max(offset + bytes.len());
            writes.push((offset, bytes));
            Ok(())
        });
        (expected == Ok(length as u64)).then_some(Self { writes, length })
    }
}

/// The arguments of [`hll::raise`](crate::value::hll::raise).
#[derive(Clone, Copy, Debug)]
pub struct Raise {
    pub index: usize,
    pub value: u8,
    pub sparse_max: usize,
}

/// A decoded edit of a HyperLogLog's registers.
pub(crate) struct RegisterEdit {
    pub raises: SmallVec<Raise, 2>,
    /// The length of the string afterwards.
    pub length: u64,
}

impl RegisterEdit {
    /// `None` if it is another edit, or invalid.
    pub(crate) fn decode(edit: &[u8]) -> Option<Self> {
        let mut raises = SmallVec::new();
        let length = read_operations(edit, |operation, reader| {
            require(operation == RAISE)?;
            let raise = Raise {
                index: reader.length()?,
                value: reader.byte()?,
                sparse_max: reader.length()?,
            };
            raises.push(raise);
            require(raise.index < REGISTERS)
        });
        let length = length.ok().filter(|_| !raises.is_empty())?;
        Some(Self { raises, length })
    }
}
