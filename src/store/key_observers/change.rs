//! A change of a key, as all observers see it.

use crate::local_slot::LocalSlot;
use crate::memory::arena::Handle;

/// The state of a key before or after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyState {
    Absent,
    Persistent,
    Volatile,
}

impl KeyState {
    /// The state of an existing entry with this expiration.
    pub(crate) fn of(expires_at_ms: Option<u64>) -> Self {
        if expires_at_ms.is_some() {
            Self::Volatile
        } else {
            Self::Persistent
        }
    }
}

/// The part of an entry that changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Edit {
    /// The value is new, and perhaps the expiration.
    Whole,
    /// Only the expiration is new, or it has passed and the entry is stale.
    Expiry,
    /// An edit, or the entry of another key. The caller gives the replication log its record.
    Described,
    /// As `Described`, or the removal of a stale entry, without effect on WATCH and client-side
    /// caching.
    Unwatched,
    /// Bytes of a string changed in place: offset and length.
    Range(usize, usize),
}

/// The reason for a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A command, a record of another node, or a purge. The end of a hash field's TTL counts as
    /// such an edit, too.
    Write,
    /// The key's TTL or its stale window has ended.
    Expiry,
    Eviction,
    /// As `Write`, for an entry that leaves its key. The record of its new key tells replicas so.
    Rename,
}

impl Cause {
    pub(crate) fn is_write(self) -> bool {
        matches!(self, Self::Write | Self::Rename)
    }
}

/// A change of one key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change<'a> {
    pub slot: LocalSlot,
    pub key: &'a [u8],
    pub before: KeyState,
    pub after: KeyState,
    /// The changed entry; `None` if it is being removed.
    pub entry: Option<Handle>,
    pub edit: Edit,
    pub cause: Cause,
}
