//! A string as the store has it. The type has no `Deref`, so each reader must deal with all forms.

use std::borrow::Cow;
use std::ops::Deref;
use std::rc::Rc;

use bytes::Bytes;

use crate::compression::values::{CompressedValue, CompressedValues};
use crate::entry::{self, EntryKind};
use crate::memory::object::ObjectTable;
use crate::value::Value;

/// A stored string.
#[derive(Clone, Copy, Debug)]
pub enum StoredString<'a> {
    Inline(&'a [u8]),
    /// It can be shared without copying.
    Shared(&'a Bytes),
    Compressed(CompressedValue<'a>),
}

/// The bytes of a string that a client reads.
#[derive(Debug)]
pub enum PlainString<'a> {
    /// Borrowed from the store if the value is plain, and otherwise expanded for this one read.
    Direct(Cow<'a, [u8]>),
    /// In the thread's cache of compressed values that are read often.
    Hot(Rc<Bytes>),
}

impl Deref for PlainString<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Direct(bytes) => bytes,
            Self::Hot(bytes) => bytes,
        }
    }
}

#[expect(
    clippy::len_without_is_empty,
    reason = "no command treats an empty string differently"
)]
impl<'a> StoredString<'a> {
    /// The string of an entry; `None` if the value has another type.
    #[inline(always)]
    pub(crate) fn of(
        cell: &'a [u8],
        objects: &'a ObjectTable,
        compressed_values: &'a CompressedValues,
    ) -> Option<Self> {
        match entry::kind(cell) {
            EntryKind::Inline => Some(Self::Inline(entry::payload(cell))),
            EntryKind::Compressed => {
                let value = compressed_values.get(entry::payload(cell), objects);
                (!value.is_hash).then_some(Self::Compressed(value))
            }
            EntryKind::Object => match &objects.of_entry(cell).value {
                Value::Str(bytes) => Some(Self::Shared(bytes)),
                _ => None,
            },
            EntryKind::Packed => None,
        }
    }

    /// The length of the string. It expands nothing.
    #[inline]
    pub fn len(self) -> usize {
        match self {
            Self::Inline(bytes) => bytes.len(),
            Self::Shared(bytes) => bytes.len(),
            Self::Compressed(compressed) => compressed.plain_bytes(),
        }
    }

    /// The length of its stored form.
    #[inline]
    pub(crate) fn stored_bytes(self) -> usize {
        match self {
            Self::Inline(_) | Self::Shared(_) => self.len(),
            Self::Compressed(compressed) => compressed.share().totals.stored_bytes as usize,
        }
    }

    /// The bytes of the string; `None` if it is [damaged](CompressedValue::expand_into).
    #[inline]
    pub fn plain(self) -> Option<Cow<'a, [u8]>> {
        match self {
            Self::Inline(bytes) => Some(Cow::Borrowed(bytes)),
            Self::Shared(bytes) => Some(Cow::Borrowed(bytes)),
            Self::Compressed(compressed) => {
                let mut plain = Vec::new();
                compressed
                    .expand_into(&mut plain)
                    .then_some(Cow::Owned(plain))
            }
        }
    }

    /// As [`Self::plain`], for a client, who may repeat its read many times.
    #[inline]
    pub fn read(self) -> Option<PlainString<'a>> {
        if let Self::Compressed(compressed) = self
            && let Some(plain) = compressed.read_if_hot()
        {
            return Some(PlainString::Hot(plain));
        }
        self.plain().map(PlainString::Direct)
    }

    /// As [`Self::plain`], with a buffer that the caller reuses.
    #[inline]
    pub(crate) fn plain_in(self, buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        match self {
            Self::Inline(bytes) => Some(bytes),
            Self::Shared(bytes) => Some(bytes),
            Self::Compressed(compressed) => {
                buffer.clear();
                compressed.expand_into(buffer).then_some(buffer)
            }
        }
    }

    /// As [`Self::plain`], for use after the release of the lock. A long plain string is not
    /// copied.
    pub fn to_bytes(self) -> Option<Bytes> {
        match self {
            Self::Shared(bytes) => Some(bytes.clone()),
            Self::Inline(_) | Self::Compressed(_) => Some(self.plain()?.into_owned().into()),
        }
    }
}
