//! The walk of a snapshot over all slots in ascending order, so on a cluster node the databases 1
//! to 15 come last. One walk runs at a time.

use std::sync::Arc;

use crate::compression::values::Dictionaries;
use crate::keyspace::Keyspace;
use crate::local_slot::LocalSlot;
use crate::shard::Shard;
use crate::snapshot::field_ttls::FieldTtlKeys;
use crate::snapshot::open_slot::OpenSlot;
use crate::snapshot::records::RecordBuffer;
use crate::snapshot::steps::SlotProgress;
use crate::value::rdb::Dialect;
use larder_base::slot::Slot;

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalkStep {
    /// A script has reserved the shard of the next slot. Try again later.
    Reserved,
    /// The last record is incomplete, and writers of its key wait. Continue at once.
    InRecord,
    /// A slot is saved in part.
    InSlot,
    /// A slot is complete, or was left out.
    AfterSlot,
    Done,
}

/// The walk cannot be completed: SWAPDB replaced the keys of a slot that was saved in part, or
/// clients wrote them much faster than the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalkInterrupted;

/// A walk over a keyspace. Dropping it ends the copies before writes.
#[derive(Debug)]
pub struct SnapshotWalk<'a> {
    keyspace: &'a Keyspace,
    dialect: Dialect,
    dictionaries: Option<Arc<Dictionaries>>,
    /// Whether later changes of the slots follow the snapshot.
    is_for_replica: bool,
    next_slot: u16,
    /// Databases in which that slot is open, as bits.
    open_dbs: u16,
}

impl<'a> SnapshotWalk<'a> {
    /// Begins at slot 0.
    pub fn new(keyspace: &'a Keyspace, dialect: Dialect) -> Self {
        Self {
            keyspace,
            dialect,
            dictionaries: None,
            is_for_replica: false,
            next_slot: 0,
            open_dbs: 0,
        }
    }

    /// Begins the walk for a restart file, which has these dictionaries.
    pub fn for_restart(keyspace: &'a Keyspace, dictionaries: Dictionaries) -> Self {
        let mut walk = Self::new(keyspace, dictionaries.dialect());
        walk.dictionaries = Some(Arc::new(dictionaries));
        walk
    }

    /// Begins the walk for the replica that gets the [changed keys](super::changed_keys) next.
    pub fn for_replica(keyspace: &'a Keyspace, dialect: Dialect) -> Self {
        let mut walk = Self::new(keyspace, dialect);
        walk.is_for_replica = true;
        walk
    }

    /// Number of slots that are complete.
    pub fn finished_slots(&self) -> u16 {
        self.next_slot
    }

    /// Appends the next records, under one hold of one shard's lock. `is_wanted` selects the slots,
    /// and is called once for each, under this lock.
    ///
    /// # Errors
    /// See [`WalkInterrupted`].
    pub fn step(
        &mut self,
        now_ms: u64,
        is_wanted: impl FnOnce(Slot) -> bool,
        out: &mut RecordBuffer,
    ) -> Result<WalkStep, WalkInterrupted> {
        let keyspace = self.keyspace;
        let shard_map = self.keyspace.shard_map();
        // Only a cluster node has shards for the database slots.
        let has_shard = |slot: &Slot| shard_map.shard_of(*slot) < keyspace.shards();
        let Some(slot) = Slot::new(self.next_slot).filter(has_shard) else {
            return Ok(WalkStep::Done);
        };
        let mut shard = keyspace.lock(shard_map.shard_of(slot));
        let progress = if self.open_dbs != 0 {
            self.continue_slot(&mut shard, out)?
        } else if keyspace.is_reserved(shard.number()) {
            // The script has made only some of its writes. An open slot may go on, because it keeps
            // its old state.
            return Ok(WalkStep::Reserved);
        } else if is_wanted(slot) {
            self.begin_slot(&mut shard, shard_map.slot_in_shard(slot), now_ms, out)
        } else {
            SlotProgress::Done
        };
        keyspace.set_open_slot((self.open_dbs != 0).then_some(slot));
        if self.open_dbs == 0 {
            self.next_slot += 1;
            return Ok(WalkStep::AfterSlot);
        }
        Ok(if progress == SlotProgress::InRecord {
            WalkStep::InRecord
        } else {
            WalkStep::InSlot
        })
    }

    /// Takes the first step in the first database that has keys of the slot, and opens the slot in
    /// the others.
    fn begin_slot(
        &mut self,
        shard: &mut Shard,
        slot: LocalSlot,
        now_ms: u64,
        out: &mut RecordBuffer,
    ) -> SlotProgress {
        if self.is_for_replica {
            for pending in shard
                .dbs_mut()
                .filter_map(|db| db.observers.changed_keys_mut())
            {
                pending.begin_slot(slot);
            }
        }

        let used: Vec<usize> = shard
            .dbs()
            .filter(|(_, db)| db.table.index.slot_len(slot) > 0)
            .map(|(number, _)| number)
            .collect();
        let mut progress = SlotProgress::Done;
        for &number in &used {
            let db = shard.db(number);
            let mut open = OpenSlot::new(slot, self.dialect, now_ms, db.plain_bytes());
            open.dictionaries = self.dictionaries.clone();
            if number == used[0] {
                out.select(number);
                progress = open.step(&mut db.table, out);
            }
            // All databases are opened under this one hold of the lock, so the slot has the same
            // moment in each.
            if number != used[0] || progress != SlotProgress::Done {
                db.observers_mut().set_open_slot(Some(open));
                self.open_dbs |= 1 << number;
            }
        }
        progress
    }

    fn continue_slot(
        &mut self,
        shard: &mut Shard,
        out: &mut RecordBuffer,
    ) -> Result<SlotProgress, WalkInterrupted> {
        let number = self.open_dbs.trailing_zeros() as usize;
        let db = shard.db(number);
        out.select(number);
        let open = db
            .observers
            .open_slot_mut()
            .filter(|open| !open.is_broken)
            .ok_or(WalkInterrupted)?;
        let progress = open.step(&mut db.table, out);
        if open.is_broken {
            return Err(WalkInterrupted);
        }
        if progress == SlotProgress::Done {
            db.observers_mut().set_open_slot(None);
            self.open_dbs &= !(1 << number);
        }
        Ok(progress)
    }
}

impl Drop for SnapshotWalk<'_> {
    fn drop(&mut self) {
        if self.open_dbs == 0 {
            return;
        }
        let Some(slot) = Slot::new(self.next_slot) else {
            return;
        };
        let mut shard = self.keyspace.lock(self.keyspace.shard_map().shard_of(slot));
        for db in shard.dbs_mut() {
            db.observers_mut().set_open_slot(None);
        }
        self.keyspace.set_open_slot(None);
    }
}

/// The hashes with field TTLs in all databases, without a walk. It includes slots that this node
/// only replicates. The caller must hold no shard's lock.
pub fn find_field_ttl_keys(keyspace: &Keyspace) -> FieldTtlKeys {
    let mut found = FieldTtlKeys::default();
    for shard in 0..keyspace.shards() {
        for (_, db) in keyspace.lock(shard).dbs() {
            found.add_all(
                db.field_expiry.index.entries(),
                db.field_expiry
                    .index
                    .handles()
                    .map(|handle| db.table.key(handle)),
            );
        }
    }
    found
}
