//! A shard's interface to its replication log, for commands and for the crate `cluster-node`.
//!
//! A changeset ends between two commands, because it is sealed under the shard's lock. All keys of
//! a command, transaction or script are in one shard, so replicas never show half of its changes. A
//! script that does not hold the lock all the time reserves the shard
//! ([`Keyspace::reserved_shards`]), and no changeset may be sealed until its end.
//!
//! [`Keyspace::reserved_shards`]: crate::keyspace::Keyspace::reserved_shards

use std::sync::Arc;

use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::keyspace::guard::ShardGuard;
use crate::local_slot::LocalSlot;
use crate::replication::changeset::{Changeset, ChangesetNumber};
use crate::replication::log::ReplicationLog;
use crate::shard::{ONLY_DB, Shard};

/// The backlog of a node may take `maxmemory` divided by this, within the next two bounds.
const BACKLOG_SHARE: u64 = 8;
const BACKLOG_BYTES_MIN: u64 = 1 << 20;
/// Redis disconnects a replica at the same size.
const BACKLOG_BYTES_MAX: u64 = 256 << 20;

impl Keyspace {
    /// Bound of the backlog: the sealed changesets of all shards that some replica has not applied.
    pub fn backlog_bytes_max(&self) -> usize {
        let limit_bytes = Some(self.limit_bytes())
            .filter(|&bytes| bytes > 0)
            .unwrap_or(u64::MAX);
        (limit_bytes / BACKLOG_SHARE).clamp(BACKLOG_BYTES_MIN, BACKLOG_BYTES_MAX) as usize
    }
}

impl ShardGuard<'_> {
    /// Logs the changes of slots from now on. Returns the first changeset with them: a new
    /// replica must have all earlier ones and nothing of this one, because an edit must not be
    /// applied twice. Call it again for each further replica of a slot.
    pub fn log_slots(&mut self, slots: &[LocalSlot]) -> ChangesetNumber {
        let number = self.number();
        let first_changeset = self.next_changeset;
        let slot_count = self.keyspace.shard_map().of_shard(number).slots_per_shard();
        self.has_log = true;
        let db = self.db(ONLY_DB);
        let log = &mut db.observers_mut().activate().log;
        let log = log.get_or_insert_with(|| {
            Box::new(ReplicationLog::new(number, slot_count, first_changeset))
        });
        let open_changeset = log.open_changeset;
        log.drop_unlogged_changes();
        for &slot in slots {
            log.add_slot(slot);
        }
        if let Some(journals) = db.observers.journals_mut() {
            for &slot in slots {
                journals.note_replica(slot);
            }
        }
        open_changeset
    }

    /// Seals the open changeset. `None` if nothing has changed since the last one. If the changeset
    /// does not end an atomic batch, call this again after a short release of the lock. The caller
    /// must skip reserved shards.
    pub fn seal(&mut self) -> Option<Arc<Changeset>> {
        let bytes_max = self.keyspace.backlog_bytes_max();
        let room_bytes = self.keyspace.ledger.budget().room_for_copy();
        let mut writer = self.existing_db_mut(ONLY_DB)?.log_writer()?;
        writer.seal(bytes_max, room_bytes)
    }
}

impl Shard {
    fn log(&self) -> Option<&ReplicationLog> {
        self.existing_db(ONLY_DB)?.observers.log()
    }

    /// Whether the reader of the log should seal it.
    #[inline]
    pub(crate) fn has_news_for_replicas(&self) -> bool {
        self.log()
            .is_some_and(|log| !log.is_open_changeset_empty() || log.has_gap)
    }

    /// Adds the reads since the last call to the open changeset.
    pub fn log_accesses(&mut self) {
        if let Some(db) = self.existing_db_mut(ONLY_DB)
            && let Some(log) = db.observers.log_mut()
        {
            db.has_changed |= log.append_accesses();
        }
    }

    /// Ends the log of slots without replicas.
    pub fn unlog_slots(&mut self, slots: &[LocalSlot]) {
        let Some(db) = self.existing_db_mut(ONLY_DB) else {
            return;
        };
        let Some(mut writer) = db.log_writer() else {
            return;
        };
        for &slot in slots {
            writer.log.remove_slot(slot);
        }
        if !writer.log.is_unused() {
            return;
        }
        writer.drop_changesets();
        let next_changeset = writer.log.open_changeset;
        db.observers_mut().activate().log = None;
        db.observers.release_if_idle();
        self.next_changeset = next_changeset;
        self.has_log = false;
    }

    /// Number of the changeset that has all changes until now. `None` if no node replicates a slot
    /// of this shard.
    pub fn log_position(&self) -> Option<ChangesetNumber> {
        self.log().map(|log| {
            ChangesetNumber(log.open_changeset.0 - u64::from(log.is_open_changeset_empty()))
        })
    }

    /// Number of the first changeset that is not sealed. `None` if no node replicates a slot of
    /// this shard.
    pub fn open_changeset(&self) -> Option<ChangesetNumber> {
        self.log().map(|log| log.open_changeset)
    }

    /// Whether the next [seal](ShardGuard::seal) encodes a large collection as a whole.
    pub fn is_slow_to_seal(&self) -> bool {
        self.log()
            .is_some_and(|log| log.is_slow_to_seal && !log.is_open_changeset_empty())
    }

    /// Number of the changeset that has the last change of a slot. `None` if no node
    /// replicates the slot.
    pub fn last_change(&self, slot: LocalSlot) -> Option<ChangesetNumber> {
        self.log()?.last_change(slot)
    }

    /// As [`Self::last_change`], but also `None` if the slot has not changed since its log began.
    pub fn last_logged_change(&self, slot: LocalSlot) -> Option<ChangesetNumber> {
        self.log()?.last_logged_change(slot)
    }

    /// Number of the last changeset that has changed or removed an existing key of a slot. A
    /// replica without it has an old value. `None` if there was none.
    pub fn last_invalidation(&self, slot: LocalSlot) -> Option<ChangesetNumber> {
        self.log()?.last_invalidation(slot)
    }

    /// The sealed changesets from `number` on. `None` if some were dropped: the replica must copy
    /// its slots again.
    pub fn changesets_from(&self, number: ChangesetNumber) -> Option<Vec<Arc<Changeset>>> {
        self.log()?.changesets_from(number)
    }

    /// This shard's part of the [backlog](Keyspace::backlog_bytes_max).
    pub fn backlog_bytes(&self) -> usize {
        self.log().map_or(0, ReplicationLog::backlog_bytes)
    }

    /// Memory of the changes in this shard's log, in bytes.
    pub fn log_buffer_bytes(&self) -> usize {
        self.log().map_or(0, ReplicationLog::buffer_bytes)
    }

    /// Sends a key as a whole in the next changeset, because a replica has lost it.
    pub fn log_key(&mut self, key: &Key<'_>) {
        if let Some(db) = self.existing_db_mut(ONLY_DB) {
            db.log_whole_key(key);
        }
    }

    /// Drops the changesets before a number, which all replicas have applied.
    pub fn release_changesets(&mut self, before: ChangesetNumber) {
        if let Some(db) = self.existing_db_mut(ONLY_DB)
            && let Some(log) = db.observers.log_mut()
        {
            db.has_changed |= log.release_changesets(before);
        }
    }
}
