//! The state of a slot that a snapshot has saved in part, between two holds of the shard's lock.

use std::collections::HashSet;
use std::sync::Arc;

use ahash::RandomState;

use crate::compression::values::Dictionaries;
use crate::local_slot::LocalSlot;
use crate::snapshot::records::RecordBuffer;
use crate::value::rdb::{Dialect, StepStart};

/// Old states of keys, in bytes, from which writers wait for the walk.
pub(super) const PRESERVED_WAIT_BYTES: usize = 4 << 20;
/// Old states of keys, in bytes, from which the snapshot fails, because its destination is too
/// slow. A single value may exceed it.
const PRESERVED_MAX_BYTES: usize = 64 << 20;
/// In a large database, the bound is this fraction of its memory in the shard. Purges, evictions
/// and scripts do not wait for the walk, and can change much between two steps.
const PRESERVED_MAX_SHARE: usize = 4;

/// One slot of one database; see the module.
#[derive(Debug, Default)]
pub(crate) struct OpenSlot {
    pub(super) slot: LocalSlot,
    pub(super) dialect: Dialect,
    /// Present for a restart file, which has the values of these dictionaries as they are stored.
    pub(super) dictionaries: Option<Arc<Dictionaries>>,
    /// Unix time at which the slot was opened. Keys that had expired by then are left out.
    pub(super) now_ms: u64,
    /// The walk has passed all keys with a lower hash; `None` if it has passed all.
    pub(super) next_hash: Option<u64>,
    /// Hashes of further keys that are saved already, or did not exist when the slot was opened.
    /// Only keys that exist are listed, so a queue that creates and removes keys all the time does
    /// not fill it.
    pub(super) handled: HashSet<u64, RandomState>,
    /// The large collection whose record is incomplete, and the start of its next step.
    pub(super) current: Option<(Box<[u8]>, StepStart)>,
    /// The rest of that record, if a write could not wait for it.
    pub(super) rest: RecordBuffer,
    /// A large collection for which a writer waits.
    pub(super) wanted: Option<Box<[u8]>>,
    /// Old states of keys that were written before the walk reached them.
    pub(super) preserved: RecordBuffer,
    pub(super) preserved_max_bytes: usize,
    /// The large collections among these and in `rest`. The lists share their chunks with them.
    pub(super) kept_keys: Vec<Box<[u8]>>,
    /// The database was swapped or lost, or the memory is used up. The snapshot fails.
    pub(crate) is_broken: bool,
}

impl OpenSlot {
    /// `db_bytes` is the memory of the slot's database in its shard, with plain values.
    pub(super) fn new(slot: LocalSlot, dialect: Dialect, now_ms: u64, db_bytes: usize) -> Self {
        let preserved_max_bytes = PRESERVED_MAX_BYTES.max(db_bytes / PRESERVED_MAX_SHARE);
        Self {
            slot,
            dialect,
            now_ms,
            next_hash: Some(0),
            preserved_max_bytes,
            ..Self::default()
        }
    }

    /// Whether the snapshot still needs the present state of the key with this hash.
    pub(super) fn needs(&self, hash: u64) -> bool {
        self.next_hash.is_some_and(|next| hash >= next) && !self.handled.contains(&hash)
    }

    pub(crate) fn is_in_record(&self) -> bool {
        self.current.is_some()
    }

    /// Whether the snapshot will still read entries of the database.
    pub(crate) fn needs_table(&self) -> bool {
        self.next_hash.is_some() || self.is_in_record()
    }

    pub(super) fn is_current(&self, key: &[u8]) -> bool {
        self.current
            .as_ref()
            .is_some_and(|(name, _)| **name == *key)
    }
}
