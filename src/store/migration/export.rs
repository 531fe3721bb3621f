//! Slot migration, source side: scans the slots while clients write, and resends dirty keys. A new replica
//! receives its first copy in the same way.
//!
//! Only database 0 migrates. Each step holds one shard's lock for at most [`ENTRIES_PER_STEP`] entries and about
//! [`BYTES_PER_STEP`] bytes. Values in objects are shared under the lock, not copied. A client that edits one
//! before it was sent copies it. Neither scans nor dirty keys count as accesses.
//!
//! Large collections are sent in parts (`PartialSend`), one part under each hold of the lock. From then on their
//! changed elements are [tracked](Value::track_changes), and only those are sent again. A collection with more
//! changes than can be tracked is sent again from the start. [`SlotExport::take_restarted_bytes`] counts the
//! wasted bytes, so that the migration can detect that it makes no progress.
//!
//! A scan also sends dirty keys, so they overflow only if clients write faster than the scan sends.
//!
//! A [`SendBuffer`] keeps the order of its records, and at the target the later record wins. Changes are recorded
//! before the scan begins, so the last state of a key is always sent last. Records may be sent twice. If any is
//! lost, the migration starts over.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::ops::Bound;

use crate::base::slot::Slot;
use crate::store::cpu;
use crate::store::db::Db;
use crate::store::entry::{self, EntryKind};
use crate::store::index::ScanPosition;
use crate::store::key::Key;
use crate::store::keyspace::Keyspace;
use crate::store::memory::arena::Handle;
use crate::store::memory::object::Object;
use crate::store::migration::dirty_keys::{DIRTY_KEYS_MAX, DirtyKeysId, MIGRATION_DB};
use crate::store::migration::send_buffer::SendBuffer;
use crate::store::migration::wire::{BodyKind, EntryMeta, Record};
use crate::store::replication::digest::{EntryDigest, KeyDigest};
use crate::store::value::Value;
use crate::store::value::digest::of_bytes;
use crate::store::value::dirty_elements::{Tracker, TrackerId};
use crate::store::value::rdb::{self, PartSize};

/// Approximate entries of one step of the scan.
pub const ENTRIES_PER_STEP: usize = 256;
/// Approximate bytes of one step of the scan.
pub const BYTES_PER_STEP: usize = 256 * 1024;
/// Entries that are located together, so that their cache misses overlap.
const ENTRIES_PER_SCAN: usize = 32;
/// Dirty keys that one step reads.
const CHANGES_PER_STEP: usize = 128;
/// Steps by which the last dirty keys of a shard are sent under one hold of its lock.
const LAST_STEPS_MAX: usize = 4;
/// Dirty keys of a shard that may wait for the end of the scan. The scan sends the others.
const DEFERRED_CHANGES_MAX: usize = DIRTY_KEYS_MAX / 8;
/// Large collections with tracked changes in one migration.
const TRACKED_COLLECTIONS_MAX: usize = 256;
/// Changed elements of a large collection from which they are sent during the scan. Tracking holds many more.
const DELTA_MIN_ELEMENTS: usize = 256;
/// Keys that a scan leaves out because the target has them. Each takes 9 to 18 bytes.
const UNCHANGED_KEYS_MAX: usize = 1 << 20;
/// Leading bytes of an entry that are prefetched.
const PREFETCH_BYTES: usize = 256;

/// A large collection that is being sent in parts.
#[derive(Debug)]
struct PartialSend {
    key: Box<[u8]>,
    /// Start of the next part; `None` before the first.
    from: Option<rdb::PartStart>,
}

impl Db {
    /// Sends about [`ENTRIES_PER_STEP`] entries of a slot from `from` on. Returns the next position, or `None` at
    /// the slot's end.
    fn export_step(
        &mut self,
        slot: Slot,
        mut from: ScanPosition,
        is_unchanged: impl Fn(&[u8]) -> bool,
        now_ms: u64,
        out: &mut SendBuffer,
    ) -> Option<ScanPosition> {
        let number = self.shard_map.slot_in_shard(slot);
        let mut handles = std::mem::take(&mut self.handle_buffer);
        let (mut entries, mut bytes) = (0, 0);
        let next = loop {
            handles.clear();
            let next = self.index.scan(number, from, ENTRIES_PER_SCAN, &mut handles);
            for &handle in &handles {
                let slot = self.arena.slot(handle);
                cpu::prefetch(&slot[..slot.len().min(PREFETCH_BYTES)]);
            }
            let changed = handles.iter().filter(|&&handle| !is_unchanged(self.key_of(handle)));
            bytes += changed.map(|&handle| self.export_entry(slot, handle, now_ms, out)).sum::<usize>();
            entries += handles.len();
            match next {
                Some(position) if entries < ENTRIES_PER_STEP && bytes < BYTES_PER_STEP => from = position,
                next => break next,
            }
        };
        self.handle_buffer = handles;
        next
    }

    /// Sends one entry, or its absence if it has expired: the target may have an older value. A large collection is
    /// only queued. Returns the size of the value.
    fn export_entry(&self, slot: Slot, handle: Handle, now_ms: u64, out: &mut SendBuffer) -> usize {
        let object = self.object_of(self.arena.slot(handle));
        if object.is_none_or(|object| !rdb::needs_parts(&object.value)) {
            return self.export_whole(slot, handle, now_ms, out);
        }
        out.entries += 1;
        let key = self.key_of(handle);
        if !out.large_keys.iter().any(|known| **known == *key) {
            out.large_keys.push_back(key.into());
        }
        key.len()
    }

    /// Sends one entry, or its absence if it has expired. Returns the size of the value.
    pub(in crate::store) fn export_whole(
        &self,
        slot: Slot,
        handle: Handle,
        now_ms: u64,
        out: &mut SendBuffer,
    ) -> usize {
        let key = self.key_of(handle);
        let Some(meta) = self.entry_meta(handle, now_ms) else {
            out.push_absent(key, slot);
            return 0;
        };
        out.entries += 1;
        if let Some((meta, value)) = self.inline_value(handle, meta) {
            Record::Entry { meta, key, value }.encode_into(out.records_mut());
            return value.len();
        }
        let Some(Object { value, .. }) = self.object_of(self.arena.slot(handle)) else { return 0 };
        let (body, value) = match (value, value.packed()) {
            (Value::Str(value), _) => (BodyKind::String, value.clone()),
            (_, Some((encoding, bytes))) => (BodyKind::Packed(encoding), bytes.to_vec().into()),
            (value, None) => (BodyKind::Encoded, value.encode().into()),
        };
        let (meta, bytes) = (EntryMeta { body, ..meta }, value.len());
        out.push_shared(key, slot, meta, value);
        bytes
    }

    /// The value of an entry that has no object, and the entry's metadata with the format of the value.
    pub(in crate::store) fn inline_value(
        &self,
        handle: Handle,
        meta: EntryMeta,
    ) -> Option<(EntryMeta, &[u8])> {
        let bytes = self.arena.slot(handle);
        match entry::kind(bytes) {
            EntryKind::Inline => Some((meta, entry::payload(bytes))),
            EntryKind::Packed => {
                let (encoding, value) = entry::packed(bytes);
                Some((EntryMeta { body: BodyKind::Packed(encoding), ..meta }, value))
            }
            EntryKind::Object => None,
        }
    }

    /// The metadata that is sent with an entry; `None` if it has expired by `now_ms`.
    pub(in crate::store) fn entry_meta(&self, handle: Handle, now_ms: u64) -> Option<EntryMeta> {
        let (bytes, expires_at_ms) = (self.arena.slot(handle), self.handle_expires_at_ms(handle));
        if expires_at_ms.is_some_and(|expires_at_ms| expires_at_ms <= now_ms) {
            return None;
        }
        Some(EntryMeta {
            body: BodyKind::String,
            raw: entry::is_raw(bytes),
            expires_at_ms,
            queue: entry::queue(bytes),
            frequency: entry::frequency(bytes),
            access_clock: entry::access_clock(bytes),
        })
    }

    /// Sends the next part of a large collection. Returns the start of the following part, or `None` after the
    /// last. A key that is no large collection any more is sent whole.
    fn export_part(
        &mut self,
        key: &Key<'_>,
        from: Option<rdb::PartStart>,
        now_ms: u64,
        out: &mut SendBuffer,
    ) -> Option<rdb::PartStart> {
        let found = self.peek_live(key, now_ms);
        let meta = found.and_then(|found| self.entry_meta(self.handle(found), now_ms));
        let (mut part, is_first) = (Vec::new(), from.is_none());
        let encode = |value: &mut Value| {
            (!is_first && value.packed().is_none() || rdb::needs_parts(value))
                .then(|| rdb::encode_part(value, from, &mut part))
        };
        let next = self.with_object(key, now_ms, encode).flatten();
        let (Some(meta), Some(next)) = (meta, next) else {
            self.export_key(key, now_ms, out);
            return None;
        };
        let body = BodyKind::PartOf { is_first, is_last: next.is_none() };
        out.push_shared(key.bytes, key.slot, EntryMeta { body, ..meta }, part.into());
        next
    }

    /// Runs `with` on the value of a key if it is an object.
    pub(in crate::store) fn with_object<R>(
        &mut self,
        key: &Key<'_>,
        now_ms: u64,
        with: impl FnOnce(&mut Value) -> R,
    ) -> Option<R> {
        let found = self.peek_live(key, now_ms)?;
        let bytes = self.arena.slot(self.handle(found));
        let number = (entry::kind(bytes) == EntryKind::Object).then(|| entry::object_number(bytes))?;
        let (result, before, after) = self.objects.edit(number, |object| with(&mut object.value))?;
        if before != after {
            self.has_changed = true;
            self.queues.resized(&self.arena, self.handle(found), before, after);
        }
        Some(result)
    }

    /// Starts to track the changes of a large collection; `None` if the key holds none.
    fn track_changes(&mut self, key: &Key<'_>, now_ms: u64) -> Option<TrackerId> {
        let track = |value: &mut Value| {
            if rdb::needs_parts(value) { value.track_changes(Tracker::Copy) } else { None }
        };
        self.with_object(key, now_ms, track)?
    }

    /// Stops tracking a collection's changes.
    fn stop_tracking(&mut self, key: &Key<'_>, tracker: TrackerId) {
        self.with_object(key, 0, |value| {
            value.changed_len(tracker).map(|_| value.stop_tracking(Tracker::Copy))
        });
    }

    /// Number of changed elements of a tracked collection; `None` if it is no longer tracked.
    fn changed_elements(&mut self, key: &Key<'_>, tracker: TrackerId, now_ms: u64) -> Option<usize> {
        self.with_object(key, now_ms, |value| value.changed_len(tracker))?
    }

    /// Sends changed elements of a tracked collection if there are at least `least`. Returns the amount sent and
    /// the number of changes left; `None` if the collection is no longer tracked.
    pub(in crate::store) fn export_delta(
        &mut self,
        (key, tracker): (&Key<'_>, TrackerId),
        least: usize,
        now_ms: u64,
        out: &mut SendBuffer,
    ) -> Option<(PartSize, usize)> {
        let changed = self.changed_elements(key, tracker, now_ms)?;
        if changed < least {
            return Some((PartSize::default(), changed));
        }
        let mut changes = Vec::new();
        self.with_object(key, now_ms, |value| rdb::encode_delta(value, tracker, &mut changes))?;
        let found = self.peek_live(key, now_ms)?;
        let meta = self.entry_meta(self.handle(found), now_ms)?;
        let meta = EntryMeta { body: BodyKind::DeltaOf, ..meta };
        let bytes = changes.len();
        out.push_shared(key.bytes, key.slot, meta, changes.into());
        // Encoding may have ended the tracking.
        let left = self.changed_elements(key, tracker, now_ms)?;
        Some((PartSize { elements: changed.saturating_sub(left), bytes }, left))
    }

    /// Memory of a value that is an object in bytes; 0 for any other.
    fn object_bytes(&self, key: &Key<'_>, now_ms: u64) -> usize {
        let found = self.peek_live(key, now_ms);
        let object = found.and_then(|found| self.object_of(self.arena.slot(self.handle(found))));
        object.map_or(0, |object| object.value.heap_bytes())
    }

    /// Sends the current state of a key: its entry, or its absence.
    fn export_key(&self, key: &Key<'_>, now_ms: u64, out: &mut SendBuffer) {
        match self.peek_live(key, now_ms) {
            Some(found) => {
                self.export_entry(key.slot, self.handle(found), now_ms, out);
            }
            None => out.push_absent(key.bytes, key.slot),
        }
    }
}

/// The source side of a migration: dirty-key sets in all shards of its slots, and the progress of the scan.
///
/// [`SlotExport::end`] must be called at the end. Until then the shards record dirty keys.
#[derive(Debug, Default)]
pub struct SlotExport {
    dirty_keys: Vec<(usize, DirtyKeysId)>,
    /// All slots have recorded their removals.
    completes_copy: bool,
    unscanned: VecDeque<Slot>,
    position: ScanPosition,
    /// The dirty-key set to read next.
    next_shard: usize,
    overflows: u64,
    partial_send: Option<PartialSend>,
    /// Large collections that wait to be sent.
    large_keys: VecDeque<Box<[u8]>>,
    /// Large collections that were sent, or are being sent, and whose changes are tracked.
    tracked: BTreeMap<Box<[u8]>, TrackerId>,
    /// The tracked collection that was checked last.
    last_checked: Box<[u8]>,
    /// Bytes of large collections that must be sent again from the start.
    restarted_bytes: u64,
    /// Digests of the names of keys that the target has already.
    unchanged: HashSet<u64>,
    /// Seed of these digests.
    seed: u64,
}

impl SlotExport {
    /// Starts to record dirty keys and prepares the scan. `None` if a slot is already migrating, or if a shard has
    /// as many dirty-key sets as it can.
    pub fn begin(keyspace: &Keyspace, slots: &[Slot]) -> Option<Self> {
        let shard_map = keyspace.shard_map();
        let unscanned = slots.iter().copied().collect();
        let mut export = Self { completes_copy: true, unscanned, ..Self::default() };
        for shard in 0..keyspace.shards() {
            let own = slots.iter().filter(|&&slot| shard_map.shard_of(slot) == shard);
            let numbers = own.map(|&slot| shard_map.slot_in_shard(slot));
            if numbers.clone().next().is_none() {
                continue;
            }
            let mut guard = keyspace.lock(shard);
            let db = guard.db(MIGRATION_DB);
            match db.open_dirty_keys(numbers) {
                Some(set) => {
                    export.completes_copy &= db.add_removals(set);
                    export.dirty_keys.push((shard, set));
                }
                None => {
                    drop(guard);
                    export.end(keyspace);
                    return None;
                }
            }
        }
        // Keys that are created from now on are dirty.
        export.unscanned.retain(|&slot| keyspace.slot_len(slot) > 0);
        Some(export)
    }

    /// Whether the target may keep an old copy of the slots: this migration replaces or removes all keys that have
    /// changed since.
    pub fn completes_copy(&self) -> bool {
        self.completes_copy
    }

    /// Compares a key of the target's outdated copy before the scan. The scan leaves it out if it is unchanged, and
    /// the target removes it if it is gone. All calls need the same `seed`.
    pub fn compare(
        &mut self,
        keyspace: &Keyspace,
        (name, digest): &KeyDigest,
        seed: u64,
        now_ms: u64,
        out: &mut SendBuffer,
    ) {
        let key = keyspace.shard_map().key(name);
        let mut shard = keyspace.lock(key.shard);
        let db = shard.db(MIGRATION_DB);
        let Some(found) = db.peek_live(&key, now_ms) else { return out.push_absent(name, key.slot) };
        if self.unchanged.len() < UNCHANGED_KEYS_MAX
            && db.entry_digest(found, seed, now_ms) == Some(EntryDigest::Exact(*digest))
        {
            self.seed = seed;
            self.unchanged.insert(of_bytes(seed, 0, name));
            if let expires_at_ms @ Some(_) = db.expires_at_ms(found) {
                Record::Expiry { key: name, expires_at_ms }.encode_into(out.records_mut());
            }
        }
    }

    /// Sends the next entries of the scan or the next part of a large collection, and dirty keys if there are
    /// many. Returns true while the scan has more to send.
    pub fn scan_step(&mut self, keyspace: &Keyspace, now_ms: u64, out: &mut SendBuffer) -> bool {
        let number = match self.part_step(keyspace, now_ms, out) {
            Some(shard) => shard,
            None => {
                let Some(&slot) = self.unscanned.front() else { return false };
                let number = keyspace.shard_map().shard_of(slot);
                let mut shard = keyspace.lock(number);
                let db = shard.existing_db_mut(MIGRATION_DB);
                let is_unchanged = |key: &[u8]| {
                    !self.unchanged.is_empty() && self.unchanged.contains(&of_bytes(self.seed, 0, key))
                };
                let next = db.and_then(|db| db.export_step(slot, self.position, is_unchanged, now_ms, out));
                self.position = next.unwrap_or_default();
                if next.is_none() {
                    self.unscanned.pop_front();
                }
                number
            }
        };
        self.queue_large_keys(out);
        let set = self.dirty_keys.iter().find(|(shard, _)| *shard == number).map(|(_, set)| *set);
        if let Some(set) = set {
            self.export_dirty_keys(keyspace, (number, set), DEFERRED_CHANGES_MAX, now_ms, out);
        }
        self.delta_step(keyspace, now_ms, out);
        self.is_scanning()
    }

    /// Sends the next part of a large collection and returns its shard; `None` if no collection waits. If its
    /// changes are no longer tracked, the collection is left to the dirty keys.
    fn part_step(&mut self, keyspace: &Keyspace, now_ms: u64, out: &mut SendBuffer) -> Option<usize> {
        let next = || self.large_keys.pop_front().map(|key| PartialSend { key, from: None });
        let PartialSend { key: name, from } = self.partial_send.take().or_else(next)?;
        let key = keyspace.shard_map().key(&name);
        let mut shard = keyspace.lock(key.shard);
        let Some(db) = shard.existing_db_mut(MIGRATION_DB) else { return Some(key.shard) };
        let is_lost = match self.tracked.get(&name) {
            Some(&tracker) => db.export_delta((&key, tracker), 1, now_ms, out).is_none(),
            None if from.is_some() => true,
            None => {
                self.tracked.extend(db.track_changes(&key, now_ms).map(|tracker| (name.clone(), tracker)));
                false
            }
        };
        if is_lost {
            self.tracked.remove(&name);
            self.restarted_bytes += db.object_bytes(&key, now_ms) as u64;
            // A change makes the key dirty, but the end of its TTL does not.
            if db.peek_live(&key, now_ms).is_none() {
                out.push_absent(key.bytes, key.slot);
            }
        } else {
            let next = db.export_part(&key, from, now_ms, out);
            self.partial_send = next.map(|from| PartialSend { key: name.clone(), from: Some(from) });
            if self.partial_send.is_none() && self.tracked.len() > TRACKED_COLLECTIONS_MAX {
                self.tracked.remove(&name).into_iter().for_each(|tracker| db.stop_tracking(&key, tracker));
            }
        }
        Some(key.shard)
    }

    /// Sends changes of the next tracked collection before they exceed what tracking holds.
    fn delta_step(&mut self, keyspace: &Keyspace, now_ms: u64, out: &mut SendBuffer) {
        let behind = (Bound::Excluded(&*self.last_checked), Bound::Unbounded);
        let next = self.tracked.range::<[u8], _>(behind).next().or_else(|| self.tracked.first_key_value());
        let Some((name, &tracker)) = next else { return };
        self.last_checked = name.clone();
        let key = keyspace.shard_map().key(&self.last_checked);
        if let Some(db) = keyspace.lock(key.shard).existing_db_mut(MIGRATION_DB) {
            db.export_delta((&key, tracker), DELTA_MIN_ELEMENTS, now_ms, out);
        }
    }

    /// Sends some dirty keys of one shard. Returns the number of changes, including changed elements of large
    /// collections, or 0 if no shard has any. After a flush or an overflow, the target first clears the shard's
    /// slots. After an overflow they are also scanned again.
    pub fn dirty_keys_step(&mut self, keyspace: &Keyspace, now_ms: u64, out: &mut SendBuffer) -> usize {
        for _ in 0..self.dirty_keys.len() {
            let at = self.dirty_keys[self.next_shard];
            self.next_shard = (self.next_shard + 1) % self.dirty_keys.len();
            let taken = self.export_dirty_keys(keyspace, at, 0, now_ms, out);
            if taken > 0 {
                return taken;
            }
        }
        0
    }

    /// Sends some dirty keys of a shard if it has more than `waiting`. Returns the number of changes.
    fn export_dirty_keys(
        &mut self,
        keyspace: &Keyspace,
        (number, set): (usize, DirtyKeysId),
        waiting: usize,
        now_ms: u64,
        out: &mut SendBuffer,
    ) -> usize {
        let mut shard = keyspace.lock(number);
        match shard.existing_db_mut(MIGRATION_DB).filter(|db| db.dirty_keys_len(set) > waiting) {
            Some(db) => self.export_changes(db, (number, set), now_ms, out),
            None => 0,
        }
    }

    /// Sends some dirty keys of a locked shard. Returns the number of changes.
    fn export_changes(
        &mut self,
        db: &mut Db,
        (number, set): (usize, DirtyKeysId),
        now_ms: u64,
        out: &mut SendBuffer,
    ) -> usize {
        let changes = db.take_dirty_keys(set, CHANGES_PER_STEP);
        let shard_map = &db.shard_map.clone();
        if changes.flushed || changes.overflowed {
            self.unchanged.clear();
            self.stop_tracking(db, |key| key.shard == number);
            self.abandon_partial_send(db, |partial| shard_map.key(partial).shard == number, now_ms);
            let slots = db.dirty_keys_slots(set).filter_map(|slot| shard_map.slot_at(number, slot));
            for slot in slots {
                Record::Clear { slot }.encode_into(out.records_mut());
                if changes.overflowed {
                    self.rescan_slot(slot);
                }
            }
            self.overflows += u64::from(changes.overflowed);
        }
        let (mut keys, mut elements) = (0, PartSize::default());
        for name in &changes.keys {
            let key = shard_map.key(name);
            let tracked = self.tracked.get(name).copied().filter(|_| !elements.is_full());
            // A dirty key with no changed elements may still have a new expiration.
            match tracked.map(|tracker| db.export_delta((&key, tracker), 0, now_ms, out)) {
                None if self.tracked.contains_key(name) => db.put_back_dirty_key(set, name),
                Some(Some((taken, left))) => {
                    elements = elements.plus(taken);
                    if left == 0 {
                        keys += 1;
                    } else {
                        db.put_back_dirty_key(set, name);
                    }
                }
                None | Some(None) => {
                    keys += 1;
                    self.tracked.remove(name);
                    self.abandon_partial_send(db, |partial| *partial == **name, now_ms);
                    db.export_key(&key, now_ms, out);
                }
            }
        }
        self.queue_large_keys(out);
        (keys + elements.elements).max(1)
    }

    /// Sends the last changes of a shard's slots for a replica, and then logs their changes. Returns the first
    /// block with them. `None` if there is still much to send, or if a script has reserved the shard.
    pub fn hand_to_log(
        &mut self,
        keyspace: &Keyspace,
        number: usize,
        now_ms: u64,
        out: &mut SendBuffer,
    ) -> Option<u64> {
        let at = self.dirty_keys.iter().position(|(shard, _)| *shard == number)?;
        let (_, set) = self.dirty_keys[at];
        let mut shard = keyspace.lock(number);
        if keyspace.reserved_shards() >> number & 1 != 0 {
            return None;
        }
        let db = shard.db(MIGRATION_DB);
        for _ in 0..LAST_STEPS_MAX {
            // Large collections are sent in parts, and until then their changes are recorded.
            if self.is_scanning() || db.dirty_keys_len(set) == 0 {
                break;
            }
            self.export_changes(db, (number, set), now_ms, out);
        }
        if self.is_scanning() || db.dirty_keys_len(set) > 0 {
            return None;
        }
        let slots: Vec<u32> = db.dirty_keys_slots(set).collect();
        self.stop_tracking(db, |key| key.shard == number);
        db.close_dirty_keys(set);
        self.dirty_keys.remove(at);
        self.next_shard = 0;
        // The copy has all changes until now, so they must not be in the same block as the next ones.
        while shard.seal().is_some_and(|block| !block.ends_unit) {}
        Some(shard.log_slots(&slots))
    }

    /// Stops tracking the collections that `is_meant` selects.
    fn stop_tracking(&mut self, db: &mut Db, is_meant: impl Fn(&Key<'_>) -> bool) {
        let shard_map = db.shard_map.clone();
        self.tracked.retain(|name, tracker| {
            let key = shard_map.key(name);
            let is_over = is_meant(&key);
            if is_over {
                db.stop_tracking(&key, *tracker);
            }
            !is_over
        });
    }

    /// Stops sending the current collection in parts if `is_lost` returns true for its key.
    fn abandon_partial_send(&mut self, db: &Db, is_lost: impl Fn(&[u8]) -> bool, now_ms: u64) {
        if let Some(PartialSend { key, .. }) = self.partial_send.take_if(|partial| is_lost(&partial.key)) {
            self.restarted_bytes += db.object_bytes(&db.shard_map.key(&key), now_ms) as u64;
        }
    }

    /// Queues the large collections that the scan found.
    fn queue_large_keys(&mut self, out: &mut SendBuffer) {
        for key in out.large_keys.drain(..) {
            if !self.large_keys.contains(&key) && !self.tracked.contains_key(&key) {
                self.large_keys.push_back(key);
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

    /// Whether entries or parts of large collections are still to be sent. An overflow or a change of a large
    /// collection may restart a finished scan.
    pub fn is_scanning(&self) -> bool {
        !self.unscanned.is_empty() || self.partial_send.is_some() || !self.large_keys.is_empty()
    }

    /// Number of dirty keys and of changed elements in tracked collections.
    pub fn changes_left(&self, keyspace: &Keyspace) -> usize {
        let keys = |&(shard, set): &(usize, DirtyKeysId)| {
            keyspace.lock(shard).existing_db_mut(MIGRATION_DB).map_or(0, |db| db.dirty_keys_len(set))
        };
        let elements = |name: &[u8], tracker: TrackerId| {
            let key = keyspace.shard_map().key(name);
            let mut shard = keyspace.lock(key.shard);
            shard
                .existing_db_mut(MIGRATION_DB)
                .and_then(|db| db.changed_elements(&key, tracker, 0))
                .unwrap_or(0)
        };
        self.dirty_keys.iter().map(keys).sum::<usize>()
            + self.tracked.iter().map(|(name, tracker)| elements(name, *tracker)).sum::<usize>()
    }

    /// Number of overflows, each of which restarted the scan of a shard's slots.
    pub fn overflows(&self) -> u64 {
        self.overflows
    }

    /// Stops the recording of changes. The slots keep their entries, and go on recording removals if they did.
    pub fn end(self, keyspace: &Keyspace) {
        for (name, tracker) in self.tracked {
            let key = keyspace.shard_map().key(&name);
            if let Some(db) = keyspace.lock(key.shard).existing_db_mut(MIGRATION_DB) {
                db.stop_tracking(&key, tracker);
            }
        }
        for (shard, set) in self.dirty_keys {
            keyspace.lock(shard).db(MIGRATION_DB).close_dirty_keys(set);
        }
    }
}
