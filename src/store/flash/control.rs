//! The flash tier of a keyspace: its start, its maintenance and its end.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::error;

use super::scan::{Conditions, StubScanner};
use super::tier::{ShardReport, Tier, TierStats};
use crate::db::Db;
use crate::keyspace::guard::ShardGuard;
use crate::keyspace::{BACKGROUND_LOCK_WAIT, Keyspace};
use crate::shard::Shard;
use larder_base::lock::MutexGuard;
use larder_flash::{Fault, Flash, OpenError, Options};

/// Stubs may take this part of the limit. Beyond it the oldest go, so that values in use still have memory.
const STUB_SHARE: u64 = 2;
/// The node's own slots count as at least this part of all that it has.
const OWN_SLOTS_SHARE_MIN: usize = 3;
/// Recalls go on until the memory exceeds the limit by this part of it. Eviction makes room for them.
const RECALL_EXCESS_SHARE: i64 = 64;
/// A node with copies leaves this part of the limit free within the share of pinned keys, for the recalls of its primaries.
const PINNED_MARGIN_SHARE: u64 = 16;
/// One eviction in the background frees at most this part of the write buffers' size.
const STEP_SHARE: u64 = 4;
/// Beyond the tolerated excess, this part of the limit may wait for the disk, but at most these bytes.
const PACED_SHARE: u64 = 16;
const PACED_BYTES_MAX: u64 = 2 << 20;
/// The values that are read ahead of one request take at most this part of the limit, within the next two bounds. The upper
/// one is half of the largest atomic batch of replication, which gets them all.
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
        let tier = self.flash.get_or_init(|| Arc::new(Tier::new(flash, spills_all, now_ms)));
        self.expect_stubs();
        self.add_used_bytes(tier.flash.memory_bytes().cast_signed());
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

    /// Sets whether the other nodes of the cluster can read the record of a spill. Until they can, values are evicted.
    pub fn allow_spills(&self, is_allowed: bool) {
        if let Some(tier) = self.flash.get() {
            tier.may_spill.store(is_allowed, Ordering::Relaxed);
        }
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

    /// The length of the records on the disk, as of the last maintenance.
    pub fn flash_used_bytes(&self) -> u64 {
        self.stub_summary().stubs.record_bytes
    }

    /// The bytes that the tier can take before it evicts a key. The space of deleted values behind the oldest one is not free.
    pub fn flash_free_bytes(&self) -> u64 {
        let Some(tier) = self.flash.get() else { return 0 };
        let all = self.stub_summary();
        let in_file = tier.flash.free_bytes(all.oldest);
        if self.limit_bytes() == 0 || all.stubs.record_bytes == 0 {
            return in_file;
        }
        // With short values, the stubs reach their share of the memory before the file is full.
        let for_stubs = (self.limit_bytes() / STUB_SHARE).saturating_sub(all.projected_bytes);
        in_file.min(for_stubs.saturating_mul(all.stubs.record_bytes / all.stubs.memory_bytes))
    }

    /// Whether spills can make room for keys that take `bytes` of memory and resemble this node's, without an eviction.
    pub(crate) fn can_spill_for(&self, bytes: u64) -> bool {
        let used_bytes = self.flash_used_bytes();
        // The new keys have their own part on the disk, too.
        let wanted_bytes = bytes.saturating_mul(1 + used_bytes.div_ceil(self.counted_bytes().max(1)));
        used_bytes > 0 && self.flash_free_bytes() >= wanted_bytes
    }

    /// The stubs of all shards as of their last maintenance, and the lowest of their positions.
    fn stub_summary(&self) -> ShardReport {
        let mut summary = ShardReport { floor: u64::MAX, oldest: u64::MAX, ..ShardReport::default() };
        for report in self.stub_reports.lock().iter() {
            summary.add(*report);
        }
        summary
    }

    /// The number of copies whose records are lost, as of the last maintenance. A node without a tier has them, too.
    pub fn lost_copies(&self) -> u64 {
        self.stub_summary().stubs.lost_values
    }

    /// Whether half of the write buffers or more wait for a disk that works.
    pub fn is_flash_busy(&self) -> bool {
        self.flash.get().is_some_and(|tier| tier.flash.lacks_buffers(tier.flash.memory_bytes() as usize / 2))
    }

    /// Whether a read takes so long that its client should not keep others waiting.
    pub fn is_flash_slow(&self) -> bool {
        self.flash.get().is_some_and(|tier| tier.flash.has_slow_read())
    }

    /// Counts reads for which a thread waits with the lock of a shard.
    pub fn count_blocking_reads(&self, reads: u64) {
        if let Some(tier) = self.flash.get() {
            tier.blocking_reads.fetch_add(reads, Ordering::Relaxed);
        }
    }

    /// The statistics of the tier; `None` without one. It takes no shard's lock.
    pub fn flash_stats(&self) -> Option<TierStats> {
        self.flash.get().map(|tier| tier.stats(self.stub_summary().stubs))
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
    pub fn has_room_to_recall(&self) -> bool {
        let can_make_room = self.excess_bytes() < self.limit_bytes().cast_signed() / RECALL_EXCESS_SHARE;
        if !self.has_copies() {
            return can_make_room && !self.exceeds_pinned_share(0);
        }
        // The replicas get each value, too, while they recall their own. One that has no room would lose its whole copy.
        (self.has_room_for_records() || can_make_room && self.evicts_any_key())
            && !self.exceeds_pinned_share((self.limit_bytes() / PINNED_MARGIN_SHARE) as usize)
    }

    /// The part of an excess that a write evicts now; 0 or less for none.
    #[inline]
    pub(crate) fn pace_eviction(&self, excess_bytes: i64) -> i64 {
        if self.has_flash() && self.has_copies() { self.pace_spills(excess_bytes) } else { excess_bytes }
    }

    /// The memory that a node with copies may use falls in a step after each rebalance. Spilled at once, that would overflow
    /// the write buffers. So such an excess may stay while the disk is busy.
    #[cold]
    fn pace_spills(&self, excess_bytes: i64) -> i64 {
        let paced_bytes =
            (self.limit_bytes() / PACED_SHARE).min(PACED_BYTES_MAX).cast_signed() + self.excess_max();
        let step_bytes = if self.is_flash_busy() { 0 } else { self.flash_buffer_bytes() / STEP_SHARE };
        excess_bytes.min(step_bytes.cast_signed()).max(excess_bytes.saturating_sub(paced_bytes))
    }

    /// The eviction of a shard's maintenance, at the pace of the disk, so that a large excess does not overflow the write
    /// buffers. Returns whether work remains; `None` without a tier. The caller must hold no lock.
    pub(crate) fn evict_to_flash(&self, shard: usize) -> Option<bool> {
        let flash = &self.flash.get()?.flash;
        let step_bytes = flash.memory_bytes() / STEP_SHARE;
        if flash.lacks_buffers(step_bytes as usize) {
            return Some(true);
        }
        let tolerated_bytes =
            self.excess_bytes().saturating_sub_unsigned(step_bytes).max(self.tolerated_incoming_bytes());
        let lock = |victim| self.try_lock_for(victim, BACKGROUND_LOCK_WAIT);
        Some(self.evict_to(tolerated_bytes, shard, 0, lock).is_ok())
    }

    /// The part of a shard's maintenance: runs a slice of the scan if `may_remove`, publishes the shard's stubs, and raises
    /// the floor if all stubs exceed their share. Returns whether work remains.
    pub(crate) fn flash_slice(&self, shard: &mut ShardGuard<'_>, now_ms: u64, may_remove: bool) -> bool {
        if !self.may_have_stubs() {
            return false;
        }
        let tier = self.flash.get();
        let floor = tier.map_or(0, |tier| tier.flash.floor());
        let head = tier.map_or(0, |tier| tier.flash.head());
        let conditions = Conditions {
            floor,
            head,
            has_room_to_recall: self.has_room_to_recall(),
            is_memory_short: self.is_memory_short(),
        };
        // A node that restarts does not know yet which of its keys are copies.
        let may_remove = may_remove && !self.is_restoring();
        let mut has_work = false;
        let mut report = ShardReport { floor, oldest: head, ..ShardReport::default() };
        for db in shard.dbs_mut() {
            has_work |= may_remove && StubScanner::new(db).slice(conditions);
            report.add(report_of(db));
        }
        self.stub_reports.lock()[shard.number()] = report;
        let Some(tier) = tier else { return has_work };
        tier.now_ms.store(now_ms, Ordering::Relaxed);
        let limit_bytes = self.limit_bytes();
        if has_work || !may_remove || limit_bytes == 0 || !self.evicts() {
            return has_work;
        }
        let all = self.stub_summary();
        let is_crowded = all.projected_bytes > limit_bytes / STUB_SHARE && floor < head;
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
        if !self.may_have_stubs() {
            return false;
        }
        // The search may have filled a main queue after it had found that empty. One value frees as much as many stubs.
        let has_queued = |shard: ShardGuard<'_>| shard.dbs().any(|(_, db)| db.eviction.queues.entries() > 0);
        if (0..self.shards()).filter_map(lock).any(has_queued) {
            return true;
        }
        // Copies fill the memory then, and their primaries will spill them. That frees far more, and costs no key.
        if self.has_copies() && self.evicts_any_key() {
            return false;
        }
        for number in (own..self.shards()).chain(0..own) {
            let Some(mut guard) = lock(number).filter(|_| !self.is_reserved(number)) else { continue };
            // The caller reads the totals next.
            guard.exact = true;
            if guard.evict_stubs(bytes) {
                return true;
            }
        }
        false
    }
}

impl Shard {
    /// Evicts random stubs of one database, until they have freed `bytes`. Returns whether it has found any.
    pub(crate) fn evict_stubs(&mut self, bytes: usize) -> bool {
        self.touched_dbs = u16::MAX;
        self.dbs.iter_mut().flatten().any(|db| StubScanner::new(db).evict_at_random(bytes, &mut self.rng) > 0)
    }
}

/// The totals of the stubs of one database, as its shard publishes them.
fn report_of(db: &Db) -> ShardReport {
    let stubs = &db.table.stubs;
    let own_bytes = stubs.totals.memory_bytes / stubs.totals.values.max(1) * stubs.own_values();
    // A node can evict only its own stubs. So it limits their number in a slot, and its primaries do the same for theirs.
    let replica_slots = db.observers.replica_slots();
    let slots = db.table.index.occupied_slots().max(replica_slots);
    let own_slots = (slots - replica_slots).max(slots.div_ceil(OWN_SLOTS_SHARE_MIN)).max(1);
    ShardReport {
        stubs: stubs.totals,
        projected_bytes: own_bytes * slots as u64 / own_slots as u64,
        floor: stubs.scanned_floor,
        oldest: stubs.oldest,
    }
}
