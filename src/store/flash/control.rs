//! The flash tier of a keyspace: its start, its maintenance and its end.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use tracing::error;

use super::scan::StubScanner;
use super::tier::{StubTotals, Tier, TierStats};
use crate::keyspace::Keyspace;
use crate::keyspace::guard::ShardGuard;
use crate::shard::Shard;
use larder_flash::{Fault, Flash, OpenError, Options};

impl Keyspace {
    /// Opens the file of the tier. Call it at most once, before any client is served. Values are spilled only after
    /// [`Self::start_flash`] or the load of a checkpoint. A tier that bypasses its buffers is for tests, and [spills all](Self::spills_all).
    ///
    /// # Errors
    /// The file is in use, is not Larder's, or cannot be allocated.
    pub fn open_flash(&self, options: Options) -> Result<(), OpenError> {
        let now_ms = options.clock.wall_ms();
        let spills_all = options.bypasses_buffers;
        let flash = Flash::open(options)?;
        let tier = self.flash.get_or_init(|| Arc::new(Tier::new(flash, spills_all, self.shards(), now_ms)));
        self.ledger.add_data(tier.flash.memory_bytes().cast_signed());
        for number in 0..self.shards() {
            let shard: &mut Shard = &mut self.lock(number);
            shard.flash = Some(Arc::clone(tier));
            for db in shard.dbs_mut() {
                db.table.stubs.tier = Some(Arc::clone(tier));
            }
        }
        Ok(())
    }

    /// Whether there is a tier.
    pub fn has_flash(&self) -> bool {
        self.flash.get().is_some()
    }

    /// Whether commands must call `Db::spill_for_test`.
    pub fn spills_all(&self) -> bool {
        self.flash.get().is_some_and(|tier| tier.spills_all)
    }

    /// Begins to spill into an empty ring, unless a checkpoint has been loaded.
    pub fn start_flash(&self) {
        if let Some(tier) = self.flash.get() {
            tier.flash.start(None);
        }
    }

    /// Ends the spilling, and syncs the file. Each snapshot from now on has stubs in place of the values on the disk.
    pub fn close_flash(&self) {
        let Some(tier) = self.flash.get() else { return };
        tier.checkpoint.get_or_init(|| {
            let closed = tier.flash.close();
            closed.inspect_err(|why| error!("the keys on the flash tier end with this process: {why}")).ok()
        });
    }

    /// The memory of the write buffers, which counts as used.
    pub fn flash_buffer_bytes(&self) -> u64 {
        self.flash.get().map_or(0, |tier| tier.flash.memory_bytes())
    }

    /// Counts values that a command has got from the tier, and the reads for which it has waited with its locks.
    pub fn count_flash_reads(&self, hits: usize, blocking_reads: usize) {
        if let Some(tier) = self.flash.get() {
            tier.hits.fetch_add(hits as u64, Ordering::Relaxed);
            tier.blocking_reads.fetch_add(blocking_reads as u64, Ordering::Relaxed);
        }
    }

    /// The statistics of the tier; `None` without one. It takes no shard's lock.
    pub fn flash_stats(&self) -> Option<TierStats> {
        self.flash.get().map(|tier| tier.stats())
    }

    /// Changes the bytes that the tier may write in a day.
    pub fn set_flash_daily_bytes(&self, bytes: u64) {
        if let Some(tier) = self.flash.get() {
            tier.flash.set_daily_bytes(bytes);
        }
    }

    /// Makes the disk fail, for tests.
    pub fn set_flash_fault(&self, fault: Fault) {
        if let Some(tier) = self.flash.get() {
            tier.flash.set_fault(fault);
        }
    }

    /// Whether a write must wait, because the disk has yet to take the values that earlier ones have displaced. If so, the
    /// waker is called when the disk has made progress.
    pub fn awaits_disk(&self, waker: impl FnOnce() -> Waker) -> bool {
        self.ledger.budget().room_ahead_of_disk() < 0
            && self.flash.get().is_some_and(|tier| tier.flash.is_behind(Some(waker())))
    }

    /// Whether promoted values of these bytes may stay in memory. They may displace others only if the disk can take those.
    pub fn has_room_to_promote(&self, bytes: usize, is_protected: bool) -> bool {
        let budget = self.ledger.budget();
        if is_protected {
            budget.excess() + (bytes as i64) < budget.allowance() && !self.exceeds_pinned_share(bytes)
        } else if self.flash.get().is_some_and(|tier| tier.flash.will_take(bytes)) {
            bytes as i64 <= budget.room_ahead_of_disk()
        } else {
            budget.excess() + bytes as i64 <= -budget.allowance()
        }
    }

    /// The part of a shard's maintenance: runs a slice of the scan if `may_remove`, and publishes the shard's stubs. Returns
    /// whether work remains.
    pub(crate) fn flash_slice(&self, shard: &mut ShardGuard<'_>, now_ms: u64, may_remove: bool) -> bool {
        let Some(tier) = self.flash.get() else { return false };
        tier.now_ms.store(now_ms, Ordering::Relaxed);
        let has_room = self.has_room_to_promote(0, true);
        let mut has_work = false;
        let mut stubs = StubTotals::default();
        for db in shard.dbs_mut() {
            has_work |= may_remove && StubScanner::new(db).slice(tier.flash.floor(), has_room);
            stubs.add(db.table.stubs.totals);
        }
        tier.reports.lock()[shard.number()] = stubs;
        has_work
    }
}
