//! A string as the store has it. The type has no `Deref`, so each reader must deal with all forms.

use std::borrow::Cow;

use bytes::Bytes;

use crate::compression::frames::{Frame, Frames};
use crate::entry::{self, EntryKind};
use crate::flash::cold::Cold;
use crate::flash::stub::{Stubs, is_stub_payload};
use crate::memory::object::ObjectTable;
use crate::value::Value;

/// A stored string.
#[derive(Clone, Copy, Debug)]
pub enum StoredString<'a> {
    Inline(&'a [u8]),
    /// It can be shared without copying.
    Shared(&'a Bytes),
    Compressed(Frame<'a>),
    /// It is on the disk. Commands meet only those that were not [installed](crate::db::Db::install) before their handler.
    Cold(Cold<'a>),
}

#[expect(clippy::len_without_is_empty, reason = "no command treats an empty string differently")]
impl<'a> StoredString<'a> {
    /// The string of an entry; `None` if the value has another type.
    #[inline(always)]
    pub(crate) fn of(
        cell: &'a [u8],
        objects: &'a ObjectTable,
        frames: &'a Frames,
        stubs: &'a Stubs,
    ) -> Option<Self> {
        match entry::kind(cell) {
            EntryKind::Inline => Some(Self::Inline(entry::payload(cell))),
            EntryKind::Compressed => Some(match entry::payload(cell) {
                payload if is_stub_payload(payload) => Self::Cold(Cold { payload, stubs, objects }),
                payload => Self::Compressed(frames.get(payload, objects)),
            }),
            EntryKind::Object => match &objects.existing(entry::object_number(cell)).value {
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
            Self::Compressed(frame) => frame.plain_bytes(),
            Self::Cold(cold) => cold.plain_bytes(),
        }
    }

    /// The length of its stored form in memory.
    #[inline]
    pub(crate) fn stored_bytes(self) -> usize {
        match self {
            Self::Inline(_) | Self::Shared(_) => self.len(),
            Self::Compressed(frame) => frame.share().totals.stored_bytes as usize,
            Self::Cold(_) => 0,
        }
    }

    /// The bytes of the string; `None` if its frame is [damaged](Frame::expand_into), or the [disk](Cold::read_into) fails.
    #[inline]
    pub fn plain(self) -> Option<Cow<'a, [u8]>> {
        match self {
            Self::Inline(bytes) => Some(Cow::Borrowed(bytes)),
            Self::Shared(bytes) => Some(Cow::Borrowed(bytes)),
            Self::Compressed(frame) => {
                let mut plain = Vec::new();
                frame.expand_into(&mut plain).then_some(Cow::Owned(plain))
            }
            Self::Cold(cold) => {
                let mut plain = Vec::new();
                cold.read_into(&mut plain).then_some(Cow::Owned(plain))
            }
        }
    }

    /// As [`Self::plain`], with a buffer that the caller reuses.
    #[inline]
    pub(crate) fn plain_in(self, buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        match self {
            Self::Inline(bytes) => Some(bytes),
            Self::Shared(bytes) => Some(bytes),
            Self::Compressed(frame) => {
                buffer.clear();
                frame.expand_into(buffer).then_some(buffer)
            }
            Self::Cold(cold) => {
                buffer.clear();
                cold.read_into(buffer).then_some(buffer)
            }
        }
    }

    /// As [`Self::plain`], for use after the release of the lock. A long plain string is not copied.
    pub fn to_bytes(self) -> Option<Bytes> {
        match self {
            Self::Shared(bytes) => Some(bytes.clone()),
            Self::Inline(_) | Self::Compressed(_) | Self::Cold(_) => Some(self.plain()?.into_owned().into()),
        }
    }
}
