//! The flash tier of a keyspace: its start, its maintenance and its end.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::error;

use super::scan::StubScanner;
use super::tier::{ShardReport, Tier, TierStats};
use crate::keyspace::Keyspace;
use crate::keyspace::guard::ShardGuard;
use crate::shard::Shard;
use larder_base::lock::MutexGuard;
use larder_flash::{Fault, Flash, OpenError, Options};

/// One eviction in the background frees at most this part of the write buffers' size.
const STEP_SHARE: u64 = 4;
/// The values that are read ahead of one request take at most this part of the limit, within the next two bounds.
const READ_SHARE: u64 = 16;
const READ_BYTES_MIN: u64 = 1 << 20;
const READ_BYTES_MAX: u64 = 32 << 20;

impl Keyspace {
    /// Opens the file of the tier. Call it at most once, before any client is served. Values are spilled only after
    /// [`Self::start_flash`] or the load of a checkpoint. `spills_all` is for tests: see `Db::spill_for_test`.
    ///
    /// # Errors
    /// The file is in use, is not Larder's, or cannot be allocated.
    pub fn open_flash(&self, options: Options, spills_all: bool) -> Result<(), OpenError> {
        let now_ms = options.clock.wall_ms();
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

    /// The most bytes of values on the disk that one request may bring back into memory.
    pub fn flash_read_bytes_max(&self) -> usize {
        match self.limit_bytes() {
            0 => READ_BYTES_MAX as usize,
            limit_bytes => (limit_bytes / READ_SHARE).clamp(READ_BYTES_MIN, READ_BYTES_MAX) as usize,
        }
    }

    /// Counts reads for which a thread waits with the lock of a shard.
    pub fn count_blocking_reads(&self, reads: u64) {
        if let Some(tier) = self.flash.get() {
            tier.blocking_reads.fetch_add(reads, Ordering::Relaxed);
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

    /// Waits until the tier can take the values that a write of `wanted_bytes` would evict. It is for a thread that may wait,
    /// and has no lock. Other such threads wait until it drops the result, because they would all count on the same buffers.
    pub(crate) fn wait_for_flash(&self, wanted_bytes: usize) -> Option<MutexGuard<'_, ()>> {
        let tier = self.flash.get()?;
        let turn = tier.load_turn.lock();
        tier.flash.wait_for_buffers(wanted_bytes);
        Some(turn)
    }

    /// Whether values that may not be evicted can return from the disk to memory.
    pub fn has_room_to_promote(&self) -> bool {
        let budget = self.ledger.budget();
        budget.excess() < budget.allowance() && !self.exceeds_pinned_share(0)
    }

    /// The most that maintenance may evict in its next step. It keeps to the pace of the disk, so that a large excess does not
    /// overflow the write buffers.
    pub(crate) fn spillable_bytes(&self) -> i64 {
        let Some(tier) = self.flash.get() else { return i64::MAX };
        let step_bytes = tier.flash.memory_bytes() / STEP_SHARE;
        if tier.flash.lacks_buffers(step_bytes as usize) { 0 } else { step_bytes.cast_signed() }
    }

    /// The part of a shard's maintenance: runs a slice of the scan if `may_remove`, publishes the shard's stubs, and raises
    /// the floor if all stubs exceed their share. Returns whether work remains.
    pub(crate) fn flash_slice(&self, shard: &mut ShardGuard<'_>, now_ms: u64, may_remove: bool) -> bool {
        let Some(tier) = self.flash.get() else { return false };
        tier.now_ms.store(now_ms, Ordering::Relaxed);
        let floor = tier.flash.floor();
        let has_room = self.has_room_to_promote();
        let mut has_work = false;
        let mut report = ShardReport { floor, ..ShardReport::default() };
        for db in shard.dbs_mut() {
            has_work |= may_remove && StubScanner::new(db).slice(floor, has_room);
            report.stubs.add(db.table.stubs.totals);
            report.floor = report.floor.min(db.table.stubs.scanned_floor);
        }
        tier.reports.lock()[shard.number()] = report;
        if has_work || !may_remove || !self.evicts() {
            return has_work;
        }
        let all = tier.summary();
        // Beyond their share the oldest stubs go, so that values in use still have memory.
        let share_bytes = self.ledger.budget().share().cast_unsigned();
        let is_crowded = all.stubs.memory_bytes > share_bytes && floor < tier.flash.head();
        // The totals show the effect of the last step only when all shards have followed it.
        if is_crowded && all.floor >= tier.flash.floor() {
            tier.flash.raise_floor();
        }
        is_crowded
    }

    /// Evicts stubs for a write that has found no other victim, until they have freed `bytes`. `lock` returns `None` for a
    /// busy shard. Returns whether another search may free memory.
    #[cold]
    pub(crate) fn evict_stubs<'a>(
        &'a self,
        own: usize,
        bytes: usize,
        lock: &dyn Fn(usize) -> Option<ShardGuard<'a>>,
    ) -> bool {
        if !self.has_flash() {
            return false;
        }
        // The search may have filled a main queue after it had found that empty. One value frees as much as many stubs.
        let has_queued = |shard: ShardGuard<'_>| shard.dbs().any(|(_, db)| db.eviction.queues.entries() > 0);
        if (0..self.shards()).filter_map(lock).any(has_queued) {
            return true;
        }
        for number in (own..self.shards()).chain(0..own) {
            let Some(mut guard) = lock(number).filter(|_| !self.is_reserved(number)) else { continue };
            // The caller reads the totals next.
            guard.exact = true;
            let shard: &mut Shard = &mut guard;
            shard.touched_dbs = u16::MAX;
            for db in shard.dbs.iter_mut().flatten() {
                if StubScanner::new(db).evict_at_random(bytes, &mut shard.rng) > 0 {
                    return true;
                }
            }
        }
        false
    }
}
