//! The scan over the stubs of a database, in bounded slices.
//!
//! A scan begins when the ring's floor has risen, which happens 64 times in a lap, and evicts the stubs below it. It also
//! begins when the policy or the rules may protect a key on the disk. It then promotes these values, as far as they fit.
//!
//! A stub that moves to an earlier slab during a scan stays until the next one. Its read fails if the record is gone.

use super::stub::Position;
use crate::db::Db;
use crate::memory::arena::Handle;

/// Entries that a slice visits.
const VISITS_PER_SLICE: usize = 256;
/// Stubs after whose eviction a slice ends.
const EVICTIONS_PER_SLICE: usize = 64;
/// Values that a database promotes at the same time.
const PROMOTIONS_MAX: usize = 8;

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
            stubs.scan = None;
        } else if stubs.scan.is_none() && (stubs.scanned_floor < floor || stubs.has_protected && has_room) {
            stubs.has_protected = false;
            stubs.scanned_floor = floor;
            stubs.scan = Some(Position::default());
        }
        let Some(mut position) = stubs.scan.take() else { return !stubs.promotions.is_empty() };
        let evicted_max = self.db.removals.evicted + EVICTIONS_PER_SLICE as u64;
        for _ in 0..VISITS_PER_SLICE {
            let table = &self.db.table;
            if position.wrap(&table.arena) {
                // The next slice finds out whether another scan must follow.
                return true;
            }
            if table.stubs.promotions.len() == PROMOTIONS_MAX || self.db.removals.evicted == evicted_max {
                break;
            }
            if let Some(handle) = position.step(&table.arena) {
                self.visit(handle, floor, has_room);
            }
        }
        self.db.table.stubs.scan = Some(position);
        true
    }

    fn visit(&mut self, handle: Handle, floor: u64, has_room: bool) {
        let Some(cold) = self.db.table.cold(handle) else { return };
        let is_protected = self.db.is_protected(handle);
        if is_protected && has_room {
            let promotion = (self.db.table.key(handle).into(), cold.detach().start_read());
            self.db.table.stubs.promotions.push(promotion);
        } else if cold.stub().location.position < floor {
            self.db.evict_entry(handle);
        } else {
            self.db.table.stubs.has_protected |= is_protected;
        }
    }

    /// Promotes the values whose reads have ended.
    fn end_promotions(&mut self) {
        while let Some(index) = self.db.table.stubs.promotions.iter().position(|(_, read)| read.is_done()) {
            let table = &mut self.db.table;
            let (name, read) = table.stubs.promotions.swap_remove(index);
            let key = table.shard_map.key(&name);
            self.db.table.stubs.has_protected |= self.db.promote(&key, &read).is_err();
        }
    }
}
