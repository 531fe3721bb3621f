//! The scan over the stubs of a database, in bounded slices. Stubs are in no queue, so it goes through the arena.
//!
//! A scan begins when the ring's floor has risen, which happens 64 times in a lap, and evicts the stubs below it. It also
//! begins when the policy or the rules may protect a key on the disk. It then *recalls* these values, as far as they fit.
//!
//! The [copies](super::copies) of other nodes' strings are never evicted, and only lose their records. So two more events
//! begin a scan: memory runs short while it keeps such records, and the node takes their slot over.
//!
//! A stub that moves to an earlier slab during a scan stays until the next one. Its read fails if the record is gone.

use std::task::Waker;

use super::cold::{Cold, ColdRecord, ColdValue};
use super::stub::{Place, ScanCursor};
use crate::db::Db;
use crate::memory::arena::Handle;
use larder_base::rng::Rng;

/// Entries that a slice visits.
const VISITS_PER_SLICE: usize = 256;
/// Stubs after whose eviction a slice ends.
const EVICTIONS_PER_SLICE: usize = 64;
/// Values that a database recalls at the same time.
const RECALLS_MAX: usize = 8;
/// Entries that are drawn to find stubs for an early eviction.
const DRAWS_MAX: usize = 256;

/// The state of the ring and of the memory, which decides the fate of a stub.
#[derive(Clone, Copy, Debug)]
pub(super) struct Conditions {
    pub(super) floor: u64,
    pub(super) head: u64,
    /// Whether values that may not be evicted can return to memory.
    pub(super) has_room_to_recall: bool,
    /// Whether the records of copies must leave the memory.
    pub(super) is_memory_short: bool,
}

/// Scans a database.
pub(crate) struct StubScanner<'a> {
    db: &'a mut Db,
}

impl<'a> StubScanner<'a> {
    pub(crate) fn new(db: &'a mut Db) -> Self {
        Self { db }
    }

    /// Runs one slice, if there is work. Returns whether work remains.
    pub(super) fn slice(&mut self, conditions: Conditions) -> bool {
        self.end_recalls();
        self.begin_if_needed(conditions);
        let stubs = &mut self.db.table.stubs;
        let Some(mut cursor) = stubs.cursor.take() else { return !stubs.recalls.is_empty() };
        let evicted_max = self.db.removals.evicted + EVICTIONS_PER_SLICE as u64;
        for _ in 0..VISITS_PER_SLICE {
            let table = &mut self.db.table;
            if cursor.slab >= table.arena.slab_count() {
                table.stubs.scanned_floor = cursor.floor;
                table.stubs.oldest = cursor.oldest;
                // The next slice finds out whether another scan must follow.
                return true;
            }
            if table.stubs.recalls.len() == RECALLS_MAX || self.db.removals.evicted == evicted_max {
                break;
            }
            let next = table.arena.used_cells(cursor.slab, cursor.cell).next();
            let Some(handle) = next else {
                cursor = ScanCursor { slab: cursor.slab + 1, cell: 0, ..cursor };
                continue;
            };
            cursor.cell = handle.cell() + 1;
            if let Some(place) = table.cold(handle).map(|cold| cold.stub().place) {
                if let Place::Disk(location) = place {
                    cursor.oldest = cursor.oldest.min(location.position);
                }
                self.visit(handle, place, conditions);
            }
        }
        self.db.table.stubs.cursor = Some(cursor);
        true
    }

    fn begin_if_needed(&mut self, conditions: Conditions) {
        let Conditions { floor, head, has_room_to_recall, is_memory_short } = conditions;
        let stubs = &mut self.db.table.stubs;
        if stubs.totals.values == 0 {
            stubs.cursor = None;
            stubs.has_protected = false;
            stubs.needs_scan = false;
            stubs.scanned_floor = floor;
            stubs.oldest = head;
        }
        let is_needed = stubs.needs_scan
            || stubs.scanned_floor < floor
            || stubs.has_protected && has_room_to_recall
            || stubs.totals.kept_values > 0 && is_memory_short;
        if stubs.cursor.is_none() && is_needed {
            stubs.has_protected = false;
            stubs.needs_scan = false;
            stubs.cursor = Some(ScanCursor { slab: 0, cell: 0, floor, oldest: head });
        }
    }

    fn visit(&mut self, handle: Handle, place: Place, conditions: Conditions) {
        let is_current = matches!(place, Place::Disk(location) if location.position >= conditions.floor);
        let is_protected = self.db.is_protected(handle);
        if is_current && !is_protected {
            return;
        }
        let Some(value) = self.db.table.cold(handle).map(Cold::detach) else { return };
        if self.db.observers.is_replica_entry(&self.db.table, handle) {
            return self.visit_copy(handle, value, conditions);
        }
        if !self.db.may_change(handle) {
            // The slot is being handed over, which takes some milliseconds.
            self.db.table.stubs.needs_scan = true;
            return;
        }
        match &value.record {
            ColdRecord::Disk(..) if !is_protected || value.is_lost() => self.db.evict_unreadable(handle),
            ColdRecord::Disk(tier, location) if conditions.has_room_to_recall => {
                let read = tier.flash.start_read(*location, Waker::noop().clone());
                let name = self.db.table.key(handle).into();
                self.db.table.stubs.recalls.push((name, read));
            }
            ColdRecord::Disk(..) => self.db.table.stubs.has_protected = true,
            ColdRecord::Memory(record) if is_protected => {
                // Only a read of the disk can time out.
                let _ = self.db.end_read(handle, &value, Ok(record.to_vec()));
            }
            // The others stay until they are read, because the log would get all of them at once.
            ColdRecord::Memory(_) => match self.moved_out_of_memory(value, conditions) {
                Some(moved) if moved.is_lost() => self.db.evict_unreadable(handle),
                Some(moved) => self.db.replace_record(handle, &moved),
                None => {}
            },
            ColdRecord::Lost => self.db.evict_unreadable(handle),
        }
    }

    /// A copy keeps its record beyond the floor, because its primary decides on the key.
    fn visit_copy(&mut self, handle: Handle, value: ColdValue, conditions: Conditions) {
        if matches!(value.record, ColdRecord::Disk(..)) && value.is_lost() {
            self.db.replace_record(handle, &ColdValue::lost(value.string));
        } else if let Some(moved) = self.moved_out_of_memory(value, conditions) {
            self.db.replace_record(handle, &moved);
        }
    }

    /// The value with its record on the disk, or lost, if that must leave the memory now.
    fn moved_out_of_memory(&self, value: ColdValue, conditions: Conditions) -> Option<ColdValue> {
        let ColdRecord::Memory(record) = &value.record else { return None };
        let tier = self.db.table.stubs.tier.as_ref();
        // While the disk is busy, the record stays for the next scan, which begins at once.
        let must_wait = tier.is_some_and(|tier| tier.flash.lacks_buffers(record.len()));
        (conditions.is_memory_short && !must_wait).then(|| value.without_memory(tier))
    }

    /// Installs the values whose reads have ended.
    fn end_recalls(&mut self) {
        while let Some(index) = self.db.table.stubs.recalls.iter().position(|(_, read)| read.is_done()) {
            let table = &mut self.db.table;
            let (name, read) = table.stubs.recalls.swap_remove(index);
            let Some(handle) = table.peek(&table.shard_map.key(&name)) else { continue };
            let value = table.cold(handle).map(Cold::detach);
            if let Some(value) = value.filter(|value| value.location() == Some(read.location())) {
                let is_done =
                    self.db.may_change(handle) && self.db.end_read(handle, &value, read.wait()).is_ok();
                self.db.table.stubs.has_protected |= !is_done;
            }
        }
    }

    /// Evicts random stubs, until they have freed `bytes` or few are left. Returns the bytes of their cells.
    pub(crate) fn evict_at_random(&mut self, bytes: usize, rng: &mut Rng) -> usize {
        let mut freed = 0;
        for _ in 0..DRAWS_MAX {
            let table = &self.db.table;
            if freed >= bytes || table.stubs.own_values() == 0 {
                break;
            }
            let drawn = table.arena.sample(rng).filter(|&handle| table.cold(handle).is_some());
            if let Some(handle) =
                drawn.filter(|&handle| !self.db.is_protected(handle) && self.db.may_change(handle))
            {
                freed += table.footprint(handle);
                self.db.evict_unreadable(handle);
            }
        }
        freed
    }
}
