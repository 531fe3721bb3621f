//! The spilled strings of other nodes, of which this node is a replica.
//!
//! A replica sees no reads, so it cannot know which values are cold. Its primary logs each spill with the string's fingerprint,
//! and each install with the whole string. So all copies of a slot have stubs for the same keys, and the values in use are in
//! memory after a failover.
//!
//! A replica writes the record to its own file, from the string that it has. If it has no tier or that takes no more, it keeps
//! the record in memory while there is room. Otherwise the record is *lost*, as it is when the ring overwrites it. The stub stays
//! all the same, so that all copies have the same keys, and a purge finds them after any failover. A node that takes the
//! slot over evicts such keys through its log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::cold::{ColdRecord, ColdValue};
use super::stub::Fingerprint;
use super::tier::Tier;
use crate::keyspace::Keyspace;
use crate::memory::arena::Handle;
use crate::stored_string::StoredString;
use crate::table::EntryTable;
use larder_base::slot::Slot;
use larder_flash::Worth;

/// Records are kept in memory while this part of the limit is free.
const KEPT_FREE_SHARE: i64 = 8;
/// They leave it while less than this part is free, before any key must.
const SHORT_FREE_SHARE: i64 = 16;

impl ColdValue {
    /// The copy of a string that the primary has spilled, from the entry that the replica has for its key. It is lost if that
    /// has another value. With `may_keep`, memory has room for a record that the disk does not take.
    pub(crate) fn of_copy(
        table: &EntryTable,
        handle: Option<Handle>,
        string: Fingerprint,
        may_keep: bool,
    ) -> Self {
        let Some(stored) = handle.and_then(|handle| table.string(handle)) else { return Self::lost(string) };
        if let StoredString::Cold(cold) = stored {
            return if cold.stub().string == string { cold.detach() } else { Self::lost(string) };
        }
        let is_same = stored.plain().is_some_and(|plain| Fingerprint::of(&plain) == string);
        let Some((bytes, dictionary)) = table.record_of(stored).filter(|_| is_same) else {
            return Self::lost(string);
        };
        let record = match append(table.stubs.tier.as_ref(), bytes) {
            Some(record) => record,
            None if may_keep => ColdRecord::Memory(Bytes::copy_from_slice(bytes)),
            None => return Self::lost(string),
        };
        Self { string, dictionary: dictionary.cloned(), record }
    }

    /// The same string with its record on the disk instead of in memory, or else lost.
    pub(super) fn without_memory(self, tier: Option<&Arc<Tier>>) -> Self {
        let ColdRecord::Memory(bytes) = &self.record else { return self };
        match append(tier, bytes) {
            Some(record) => Self { record, ..self },
            None => Self::lost(self.string),
        }
    }
}

fn append(tier: Option<&Arc<Tier>>, bytes: &[u8]) -> Option<ColdRecord> {
    // The primary has already judged whether the value is worth a write.
    let location = tier?.flash.append(bytes, Worth::Read)?;
    Some(ColdRecord::Disk(Arc::clone(tier?), location))
}

impl Keyspace {
    /// Whether entries may have stubs. On a node without a tier, they are those of its primaries' strings. The answer is exact
    /// for the shards whose locks the caller holds.
    #[inline]
    pub fn may_have_stubs(&self) -> bool {
        self.may_have_stubs.load(Ordering::Relaxed)
    }

    /// Call it before a stub is stored.
    pub(crate) fn expect_stubs(&self) {
        if !self.may_have_stubs() {
            self.may_have_stubs.store(true, Ordering::Relaxed);
        }
    }

    /// Whether memory has room for the records of copies that the disk does not take.
    pub(crate) fn has_room_for_records(&self) -> bool {
        self.excess_bytes() < -self.limit_bytes().cast_signed() / KEPT_FREE_SHARE
    }

    /// Whether these records must leave the memory again.
    pub(super) fn is_memory_short(&self) -> bool {
        self.excess_bytes() > -self.limit_bytes().cast_signed() / SHORT_FREE_SHARE
    }

    /// Whether this node could keep the strings that its primaries have spilled.
    pub fn can_keep_spilled_copies(&self) -> bool {
        self.flash.get().is_some_and(|tier| !tier.flash.is_off()) || self.has_room_for_records()
    }

    /// Whether a slot of the snapshot has stubs, but their file is gone and a new one has taken its place. The caller must hold
    /// no lock.
    pub fn has_lost_file_of(&self, slot: Slot) -> bool {
        self.flash.get().is_some_and(|tier| !tier.is_resumed.load(Ordering::Relaxed))
            && self.with_slot(slot, |db, local| db.table.stubs.has_any_in(local))
    }
}
