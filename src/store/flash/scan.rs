//! The scan over the stubs of a database, in bounded slices. Stubs are in no queue, so it goes through the arena.
//!
//! A scan begins when the ring's floor has risen, which happens 64 times in a lap, and evicts the stubs below it. It also
//! begins when the policy or the rules may protect a key on the disk. It then promotes these values, as far as they fit.
//!
//! A stub that moves to an earlier slab during a scan stays until the next one. Its read fails if the record is gone.

use super::stub::{Cold, ScanCursor};
use crate::db::Db;
use crate::memory::arena::Handle;
use larder_base::rng::Rng;

/// Entries that a slice visits.
const VISITS_PER_SLICE: usize = 256;
/// Stubs after whose eviction a slice ends.
const EVICTIONS_PER_SLICE: usize = 64;
/// Values that a database promotes at the same time.
const PROMOTIONS_MAX: usize = 8;
/// Entries that are drawn to find stubs for an early eviction.
const DRAWS_MAX: usize = 256;

/// Scans a database.
pub(crate) struct StubScanner<'a> {
    db: &'a mut Db,
}

impl<'a> StubScanner<'a> {
    pub(crate) fn new(db: &'a mut Db) -> Self {
        Self { db }
    }

    /// Runs one slice, if there is work. Values are promoted only if memory `has_room`. Returns whether work remains.
    pub(super) fn slice(&mut self, floor: u64, has_room: bool) -> bool {
        self.end_promotions();
        let stubs = &mut self.db.table.stubs;
        if stubs.totals.values == 0 {
            stubs.cursor = None;
            stubs.has_protected = false;
            stubs.scanned_floor = floor;
        }
        if stubs.cursor.is_none() && (stubs.scanned_floor < floor || stubs.has_protected && has_room) {
            stubs.has_protected = false;
            stubs.cursor = Some(ScanCursor { slab: 0, cell: 0, floor });
        }
        let Some(mut cursor) = stubs.cursor.take() else { return !stubs.promotions.is_empty() };
        let evicted_max = self.db.removals.evicted + EVICTIONS_PER_SLICE as u64;
        for _ in 0..VISITS_PER_SLICE {
            let table = &mut self.db.table;
            if cursor.slab >= table.arena.slab_count() {
                table.stubs.scanned_floor = cursor.floor;
                // The next slice finds out whether another scan must follow.
                return true;
            }
            if table.stubs.promotions.len() == PROMOTIONS_MAX || self.db.removals.evicted == evicted_max {
                break;
            }
            let next = table.arena.used_cells(cursor.slab, cursor.cell).next();
            if let Some(handle) = next {
                cursor.cell = handle.cell() + 1;
                self.visit(handle, floor, has_room);
            } else {
                cursor = ScanCursor { slab: cursor.slab + 1, cell: 0, ..cursor };
            }
        }
        self.db.table.stubs.cursor = Some(cursor);
        true
    }

    fn visit(&mut self, handle: Handle, floor: u64, has_room: bool) {
        let Some(cold) = self.db.table.cold(handle) else { return };
        if !self.db.is_protected(handle) {
            if cold.stub().location.position < floor {
                self.db.evict_unreadable(handle);
            }
            return;
        }
        let value = cold.detach();
        // The read of a record that is gone ends at once, and evicts its key.
        if has_room || !value.tier.flash.is_readable(value.stub.location) {
            let name = self.db.table.key(handle).into();
            self.db.table.stubs.promotions.push((name, value.start_read()));
        } else {
            self.db.table.stubs.has_protected = true;
        }
    }

    /// Promotes the values whose reads have ended.
    fn end_promotions(&mut self) {
        while let Some(index) = self.db.table.stubs.promotions.iter().position(|(_, read)| read.is_done()) {
            let table = &mut self.db.table;
            let (name, read) = table.stubs.promotions.swap_remove(index);
            let Some(handle) = table.peek(&table.shard_map.key(&name)) else { continue };
            let value = table.cold(handle).map(Cold::detach);
            if let Some(value) = value.filter(|value| value.stub.location == read.location()) {
                let has_timed_out = self.db.end_read(handle, &value, read.wait()).is_err();
                self.db.table.stubs.has_protected |= has_timed_out;
            }
        }
    }

    /// Evicts random stubs, until they have freed `bytes` or few are left. Returns the bytes of their cells.
    pub(super) fn evict_at_random(&mut self, bytes: usize, rng: &mut Rng) -> usize {
        let mut freed = 0;
        for _ in 0..DRAWS_MAX {
            let table = &self.db.table;
            if freed >= bytes || table.stubs.totals.values == 0 {
                break;
            }
            let drawn = table.arena.sample(rng).filter(|&handle| table.cold(handle).is_some());
            if let Some(handle) = drawn.filter(|&handle| !self.db.is_protected(handle)) {
                freed += table.footprint(handle);
                self.db.evict_unreadable(handle);
            }
        }
        freed
    }
}
