//! First copy, at the primary: scans the slots while clients write, and resends dirty keys.
//!
//! The slots of one copy belong to one database. Each step holds one shard's lock for at most 256
//! entries and about 256 KiB. Values in objects are shared under the lock, not copied. A client
//! that edits one before it was sent copies it. Neither scans nor dirty keys count as accesses.
//!
//! Large collections are sent in parts (`PartialSend`), one part under each hold of the lock. From
//! then on their changed elements are tracked, and only those are sent again. A collection with
//! more changes than can be tracked is sent again from the start.
//! [`SlotExport::take_restarted_bytes`] counts the wasted bytes, so that the copy can detect that
//! it makes no progress.
//!
//! A scan also sends dirty keys, so they overflow only if clients write faster than the scan sends.
//! Those of one shard may take half as much memory as the backlog, because a database or a hash tag
//! can have most keys of a node.
//!
//! A [`SendBuffer`] keeps the order of its records, and at the target the later record wins.
//! Changes are recorded before the scan begins, so the last state of a key is always sent last.
//! Records may be sent twice. If any is lost, the copy starts over.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use crate::db::Db;
use crate::index::ScanPosition;
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::local_slot::LocalSlot;
use crate::replication::changeset::ChangesetNumber;
use crate::replication::dirty_keys::{DIRTY_KEYS_MAX_BYTES, DirtyKeysId};
use crate::replication::log::ATOMIC_BATCH_BYTES_MAX;
use crate::replication::send_buffer::SendBuffer;
use crate::shard::ONLY_DB;
use crate::value::Value;
use crate::value::dirty_elements::TrackerId;
use crate::value::rdb::{self, PartSize};
use larder_base::slot::Slot;

/// Dirty keys that one step reads.
const CHANGES_PER_STEP: usize = 128;
/// Steps by which the last dirty keys of a shard are sent under one hold of its lock.
const LAST_STEPS_MAX: usize = 4;
/// Dirty keys of a shard that may wait for the end of the scan. The scan sends the others.
const DEFERRED_CHANGES_MAX: usize = 2048;
/// Large collections with tracked changes in one copy.
const TRACKED_COLLECTIONS_MAX: usize = 256;
/// Beyond that, only collections are tracked that have changed during the copy, up to this number
/// in all. Otherwise a busy queue among many large collections would be sent again and again.
const TRACKED_CHANGING_MAX: usize = 4096;
/// Most bytes of strings that are left to the log. It is dropped if they and the writes of clients
/// fill an atomic batch.
const DEFERRED_BYTES_MAX: usize = ATOMIC_BATCH_BYTES_MAX / 2;
/// Changed elements of a large collection from which they are sent during the scan. Tracking holds
/// many more.
const DELTA_MIN_ELEMENTS: usize = 256;

/// A large collection that is sent in parts.
#[derive(Debug)]
struct PartialSend {
    key: Box<[u8]>,
    /// Start of the next part; `None` before the first.
    from: Option<rdb::PartStart>,
    /// Whether it is sent as a dirty key, and not by the scan.
    has_changed: bool,
}

/// The source side of a first copy: dirty-key sets in all shards of its slots, and the progress of
/// the scan.
///
/// [`SlotExport::end`] must be called at the end. Until then the shards record dirty keys.
#[derive(Debug, Default)]
pub struct SlotExport {
    database: usize,
    dirty_keys: Vec<(usize, DirtyKeysId)>,
    unscanned: VecDeque<Slot>,
    position: ScanPosition,
    /// The dirty-key set to read next.
    next_shard: usize,
    overflows: u64,
    partial_send: Option<PartialSend>,
    /// Large collections that wait to be sent.
    large_keys: VecDeque<PartialSend>,
    /// Large collections that were sent, or are being sent, and whose changes are tracked.
    tracked: BTreeMap<Box<[u8]>, TrackerId>,
    /// The tracked collection that was checked last.
    last_checked: Box<[u8]>,
    /// Bytes of large collections that must be sent again from the start.
    restarted_bytes: u64,
    /// Long strings that have changed, and that the log will send. The rounds would send them again
    /// and again.
    deferred: BTreeSet<Box<[u8]>>,
    /// Bytes of further strings that may be deferred.
    deferrable_bytes: usize,
}

impl SlotExport {
    /// Starts to record dirty keys and prepares the scan of slots of one database. `None` if a slot
    /// is already being copied, or if a shard has as many dirty-key sets as it can.
    pub fn begin(keyspace: &Keyspace, slots: &[Slot]) -> Option<Self> {
        let shard_map = keyspace.shard_map();
        let unscanned = slots.iter().copied().collect();
        let spread = keyspace.spread();
        let database = spread.database_of(slots.first().copied().unwrap_or(Slot::FIRST));
        debug_assert!(
            slots
                .iter()
                .all(|slot| spread.database_of(*slot) == database),
            "records name no database"
        );
        let mut export = Self {
            database,
            unscanned,
            ..Self::default()
        };

        let max_bytes = DIRTY_KEYS_MAX_BYTES.max(keyspace.backlog_bytes_max() / 2);
        for shard in 0..keyspace.shards() {
            let own = slots
                .iter()
                .filter(|&&slot| shard_map.shard_of(slot) == shard);
            let local_slots = own.map(|&slot| shard_map.slot_in_shard(slot));
            if local_slots.clone().next().is_none() {
                continue;
            }

            let slot_count = shard_map.of_shard(shard).slots_per_shard();
            let set = keyspace
                .lock(shard)
                .db(ONLY_DB)
                .observers_mut()
                .open_dirty_keys(local_slots, slot_count, max_bytes);
            let Some(set) = set else {
                export.end(keyspace);
                return None;
            };
            export.dirty_keys.push((shard, set));
        }

        // Keys that are created from now on are dirty.
        export.unscanned.retain(|&slot| keyspace.slot_len(slot) > 0);
        Some(export)
    }

    /// Leaves slots out of the scan, before its first step. The target has them, except for the
    /// keys that are [added](Self::add_changed_key).
    pub fn skip_slots(&mut self, is_skipped: impl Fn(Slot) -> bool) {
        self.unscanned.retain(|&slot| !is_skipped(slot));
    }

    /// The dirty-key set of a shard; `None` if the shard has no slot that is still being copied.
    fn set_of(&self, number: usize) -> Option<DirtyKeysId> {
        let &(_, set) = self.dirty_keys.iter().find(|(shard, _)| *shard == number)?;
        Some(set)
    }

    /// Makes a key dirty that may differ at the target.
    pub fn add_changed_key(&self, keyspace: &Keyspace, name: &[u8]) {
        let number = keyspace.map_of(self.database).key(name).shard;
        if let Some(set) = self.set_of(number) {
            keyspace
                .lock(number)
                .db(ONLY_DB)
                .observers_mut()
                .put_back_dirty_key(set, name);
        }
    }

    /// Sends the next entries of the scan or the next part of a large collection, and dirty keys if
    /// there are many. Returns true while the scan has more to send.
    pub fn scan_step(&mut self, keyspace: &Keyspace, now_ms: u64, out: &mut SendBuffer) -> bool {
        let number = match self.part_step(keyspace, now_ms, out) {
            Some(shard) => shard,
            None => {
                let Some(&slot) = self.unscanned.front() else {
                    return false;
                };
                let number = keyspace.shard_map().shard_of(slot);
                let mut shard = keyspace.lock(number);
                let db = shard.existing_db_mut(ONLY_DB);
                let next =
                    db.and_then(|db| db.encoder().export_step(slot, self.position, now_ms, out));
                self.position = next.unwrap_or_default();
                if next.is_none() {
                    self.unscanned.pop_front();
                }
                number
            }
        };

        self.queue_large_keys(out, false);
        if let Some(set) = self.set_of(number) {
            self.export_dirty_keys(keyspace, number, set, DEFERRED_CHANGES_MAX, now_ms, out);
        }

        self.delta_step(keyspace, now_ms, out);
        self.is_scanning()
    }

    /// Sends the next part of a large collection and returns its shard; `None` if no collection
    /// waits. If its changes are no longer tracked, the collection is left to the dirty keys.
    fn part_step(
        &mut self,
        keyspace: &Keyspace,
        now_ms: u64,
        out: &mut SendBuffer,
    ) -> Option<usize> {
        let PartialSend {
            key: name,
            from,
            has_changed,
        } = match self.partial_send.take() {
            Some(begun) => begun,
            None => self.large_keys.pop_front()?,
        };

        let key = keyspace.map_of(self.database).key(&name);
        let mut shard = keyspace.lock(key.shard);
        let Some(db) = shard.existing_db_mut(ONLY_DB) else {
            return Some(key.shard);
        };

        let is_lost = match self.tracked.get(&name) {
            // Changes go before the next part. For a list, they also bring the next chunks.
            Some(&tracker) => db
                .encoder()
                .export_delta(&key, tracker, 1, now_ms, out)
                .is_none(),
            // Parts were sent, but without a tracker the changes of their elements are unknown.
            None if from.is_some() => true,
            None => {
                if let Some(tracker) = db.encoder().track_changes(&key, now_ms) {
                    self.tracked.insert(name.clone(), tracker);
                }
                false
            }
        };

        if is_lost {
            self.tracked.remove(&name);
            self.restarted_bytes += db.table.object_bytes(&key, now_ms) as u64;
            // A change makes the key dirty, but the end of its TTL does not.
            if db.table.peek_unexpired(&key, now_ms).is_none() {
                out.push_absent(key.bytes, key.slot);
            }
        } else {
            let next = db.encoder().export_part(&key, from, now_ms, out);
            self.partial_send = next.map(|from| PartialSend {
                key: name.clone(),
                from: Some(from),
                has_changed,
            });

            // This needs the tracker, so it comes before the tracking may end below.
            if self.partial_send.is_none() {
                self.keep_dirty_if_incomplete(db, &key, now_ms);
            }

            let tracked_max = if has_changed {
                TRACKED_CHANGING_MAX
            } else {
                TRACKED_COLLECTIONS_MAX
            };
            if self.partial_send.is_none()
                && self.tracked.len() > tracked_max
                && let Some(tracker) = self.tracked.remove(&name)
            {
                db.encoder().stop_tracking(&key, tracker);
            }
        }

        Some(key.shard)
    }

    /// Sends changes of the next tracked collection before they exceed what tracking holds.
    fn delta_step(&mut self, keyspace: &Keyspace, now_ms: u64, out: &mut SendBuffer) {
        let behind = (Bound::Excluded(&*self.last_checked), Bound::Unbounded);
        let next = self
            .tracked
            .range::<[u8], _>(behind)
            .next()
            .or_else(|| self.tracked.first_key_value());
        let Some((name, &tracker)) = next else { return };
        self.last_checked = name.clone();
        let key = keyspace.map_of(self.database).key(&self.last_checked);
        if let Some(db) = keyspace.lock(key.shard).existing_db_mut(ONLY_DB) {
            db.encoder()
                .export_delta(&key, tracker, DELTA_MIN_ELEMENTS, now_ms, out);
            // The next parts bring the rest of a collection that is being sent.
            if self
                .partial_send
                .as_ref()
                .is_none_or(|partial| partial.key != self.last_checked)
            {
                self.keep_dirty_if_incomplete(db, &key, now_ms);
            }
        }
    }

    /// Makes a tracked collection dirty if the target lacks some of its elements. Only dirty keys
    /// keep a copy from ending, and a tracker may also have recorded elements that a command has
    /// visited without a change.
    fn keep_dirty_if_incomplete(&self, db: &mut Db, key: &Key<'_>, now_ms: u64) {
        let Some(&tracker) = self.tracked.get(key.bytes) else {
            return;
        };
        let Some(set) = self.set_of(key.shard) else {
            return;
        };
        if db
            .encoder()
            .changed_elements(key, tracker, now_ms)
            .is_some_and(|left| left > 0)
        {
            db.observers_mut().put_back_dirty_key(set, key.bytes);
        }
    }

    /// Sends some dirty keys of one shard. Returns the number of changes, including changed
    /// elements of large collections, or 0 if no shard has any. After a flush or an overflow, the
    /// target first clears the shard's slots. After an overflow they are also scanned again.
    pub fn dirty_keys_step(
        &mut self,
        keyspace: &Keyspace,
        now_ms: u64,
        out: &mut SendBuffer,
    ) -> usize {
        for _ in 0..self.dirty_keys.len() {
            let (number, set) = self.dirty_keys[self.next_shard];
            self.next_shard = (self.next_shard + 1) % self.dirty_keys.len();
            let taken = self.export_dirty_keys(keyspace, number, set, 0, now_ms, out);
            if taken > 0 {
                return taken;
            }
        }
        0
    }

    /// Sends some dirty keys of a shard if it has more than `waiting`. Returns the number of
    /// changes.
    fn export_dirty_keys(
        &mut self,
        keyspace: &Keyspace,
        number: usize,
        set: DirtyKeysId,
        waiting: usize,
        now_ms: u64,
        out: &mut SendBuffer,
    ) -> usize {
        let mut shard = keyspace.lock(number);
        match shard
            .existing_db_mut(ONLY_DB)
            .filter(|db| db.observers.dirty_keys_len(set) > waiting)
        {
            Some(db) => self.export_changes(db, number, set, now_ms, out),
            None => 0,
        }
    }

    /// Sends some dirty keys of a locked shard. Returns the number of changes.
    fn export_changes(
        &mut self,
        db: &mut Db,
        number: usize,
        set: DirtyKeysId,
        now_ms: u64,
        out: &mut SendBuffer,
    ) -> usize {
        let changes = db.observers_mut().take_dirty_keys(set, CHANGES_PER_STEP);
        let shard_map = &db.table.shard_map.clone();
        if changes.flushed || changes.overflowed {
            self.stop_tracking(db, number);
            self.abandon_partial_send(db, |partial| shard_map.key(partial).shard == number, now_ms);

            let slots = db
                .observers
                .dirty_keys_slots(set)
                .filter_map(|slot| shard_map.slot_at(number, slot));
            for slot in slots {
                out.push_clear(slot);
                if changes.overflowed {
                    self.rescan_slot(slot);
                }
            }
            self.overflows += u64::from(changes.overflowed);
        }

        let mut keys = 0;
        let mut elements = PartSize::default();
        for name in &changes.keys {
            let key = shard_map.key(name);
            let delta = match self.tracked.get(name) {
                // This step has sent enough elements, so the collection waits for the next one.
                Some(_) if elements.is_full() => {
                    db.observers_mut().put_back_dirty_key(set, name);
                    continue;
                }
                // A dirty key with no changed elements may still have a new expiration.
                Some(&tracker) => db.encoder().export_delta(&key, tracker, 0, now_ms, out),
                None => None,
            };

            match delta {
                Some((taken, left)) => {
                    elements = elements.plus(taken);
                    if left == 0 {
                        keys += 1;
                    } else {
                        db.observers_mut().put_back_dirty_key(set, name);
                    }
                }
                // The key has no tracker, or has lost it, so it is sent from the start.
                None => {
                    keys += 1;
                    self.tracked.remove(name);
                    self.abandon_partial_send(db, |partial| *partial == **name, now_ms);
                    if !self.defer(db, &key, now_ms) {
                        db.encoder().export_key(&key, now_ms, out);
                    }
                }
            }
        }

        self.queue_large_keys(out, true);
        // The caller takes 0 for the end of all changes, and a flush alone has no keys.
        (keys + elements.elements).max(1)
    }

    /// Leaves changed long strings of about `bytes` at most to the log. The copy must then end by
    /// [`Self::hand_to_log`].
    pub fn defer_long_strings(&mut self, bytes: usize) {
        self.deferrable_bytes = bytes.min(DEFERRED_BYTES_MAX);
    }

    /// Returns whether the log will send a key.
    fn defer(&mut self, db: &Db, key: &Key<'_>, now_ms: u64) -> bool {
        let is_string = |handle| matches!(db.table.object_value(handle), Some(Value::Str(_)));
        if self.deferrable_bytes > 0
            && db.table.peek(key).is_some_and(is_string)
            && self.deferred.insert(key.bytes.into())
        {
            self.deferrable_bytes = self
                .deferrable_bytes
                .saturating_sub(db.table.object_bytes(key, now_ms) + key.bytes.len());
        }
        self.deferred.contains(key.bytes)
    }

    /// Sends the last changes of a shard's slots for a replica, and then logs their changes.
    /// Returns the first changeset with them. `None` if there is still much to send or to seal, or
    /// if a script has reserved the shard.
    pub fn hand_to_log(
        &mut self,
        keyspace: &Keyspace,
        number: usize,
        now_ms: u64,
        out: &mut SendBuffer,
    ) -> Option<ChangesetNumber> {
        let at = self
            .dirty_keys
            .iter()
            .position(|(shard, _)| *shard == number)?;
        let (_, set) = self.dirty_keys[at];

        let mut shard = keyspace.lock(number);
        if keyspace.is_reserved(number) || shard.is_slow_to_seal() {
            return None;
        }

        let db = shard.db(ONLY_DB);
        for _ in 0..LAST_STEPS_MAX {
            // Large collections are sent in parts, and until then their changes are recorded.
            if self.is_scanning() || db.observers.dirty_keys_len(set) == 0 {
                break;
            }
            self.export_changes(db, number, set, now_ms, out);
        }
        if self.is_scanning() || db.observers.dirty_keys_len(set) > 0 {
            return None;
        }

        let slots: Vec<LocalSlot> = db.observers.dirty_keys_slots(set).collect();
        self.stop_tracking(db, number);
        db.observers_mut().close_dirty_keys(set);
        self.dirty_keys.remove(at);
        self.next_shard = 0;

        // The copy has all changes until now, so they must not be in the same changeset as the next
        // ones.
        while shard.seal().is_some_and(|changeset| !changeset.ends_batch) {}
        let first = shard.log_slots(&slots);

        // Only the changes of logged slots are recorded, so the deferred strings follow
        // `log_slots`.
        let deferred = self
            .deferred
            .iter()
            .map(|name| keyspace.map_of(self.database).key(name));
        for key in deferred.filter(|key| key.shard == number) {
            shard.log_key(&key);
        }
        Some(first)
    }

    /// Stops tracking the collections of a locked shard.
    fn stop_tracking(&mut self, db: &mut Db, number: usize) {
        let shard_map = db.table.shard_map.clone();
        let in_shard = self
            .tracked
            .extract_if(.., |name, _| shard_map.key(name).shard == number);
        for (name, tracker) in in_shard {
            db.encoder().stop_tracking(&shard_map.key(&name), tracker);
        }
    }

    /// Stops sending the current collection in parts if `is_lost` returns true for its key.
    fn abandon_partial_send(&mut self, db: &Db, is_lost: impl Fn(&[u8]) -> bool, now_ms: u64) {
        if let Some(PartialSend { key, .. }) =
            self.partial_send.take_if(|partial| is_lost(&partial.key))
        {
            self.restarted_bytes +=
                db.table.object_bytes(&db.table.shard_map.key(&key), now_ms) as u64;
        }
    }

    /// Queues the large collections that the scan or the dirty keys have found.
    fn queue_large_keys(&mut self, out: &mut SendBuffer, has_changed: bool) {
        for key in out
            .large_keys
            .drain(..)
            .filter(|key| !self.tracked.contains_key(key))
        {
            match self.large_keys.iter_mut().find(|queued| queued.key == key) {
                Some(queued) => queued.has_changed |= has_changed,
                None => self.large_keys.push_back(PartialSend {
                    key,
                    from: None,
                    has_changed,
                }),
            }
        }
    }

    /// Bytes of large collections that must be sent again from the start, since the last call.
    pub fn take_restarted_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.restarted_bytes)
    }

    fn rescan_slot(&mut self, slot: Slot) {
        if self.unscanned.front() == Some(&slot) {
            self.position = ScanPosition::default();
        } else if !self.unscanned.contains(&slot) {
            self.unscanned.push_back(slot);
        }
    }

    /// Whether entries or parts of large collections are still to be sent. An overflow or a change
    /// of a large collection may restart a finished scan.
    pub fn is_scanning(&self) -> bool {
        !self.unscanned.is_empty() || self.partial_send.is_some() || !self.large_keys.is_empty()
    }

    /// Number of dirty keys and of changed elements in tracked collections.
    pub fn changes_left(&self, keyspace: &Keyspace) -> usize {
        let keys = |&(shard, set): &(usize, DirtyKeysId)| {
            keyspace
                .lock(shard)
                .existing_db_mut(ONLY_DB)
                .map_or(0, |db| db.observers.dirty_keys_len(set))
        };
        let mut changes: usize = self.dirty_keys.iter().map(keys).sum();
        for (name, &tracker) in &self.tracked {
            let elements = keyspace.with_key(self.database, name, |db, key| {
                db.encoder().changed_elements(key, tracker, 0)
            });
            changes += elements.flatten().unwrap_or(0);
        }
        changes
    }

    /// Number of overflows, each of which restarted the scan of a shard's slots.
    #[cfg(test)]
    pub(crate) fn overflows(&self) -> u64 {
        self.overflows
    }

    /// Stops the recording of changes. The slots keep their entries.
    pub fn end(self, keyspace: &Keyspace) {
        for (name, tracker) in self.tracked {
            let key = keyspace.map_of(self.database).key(&name);
            if let Some(db) = keyspace.lock(key.shard).existing_db_mut(ONLY_DB) {
                db.encoder().stop_tracking(&key, tracker);
            }
        }
        for (shard, set) in self.dirty_keys {
            keyspace
                .lock(shard)
                .db(ONLY_DB)
                .observers_mut()
                .close_dirty_keys(set);
        }
    }
}
