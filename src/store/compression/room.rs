//! Compression as the first way to make room: when it begins, and the sweep in place of an eviction
//! or a refusal.
//!
//! With [`Mode::Auto`](super::Mode::Auto), it begins in the last eighth of the limit, or at any
//! other shortage. It ends when the data would fit into four fifths without it.

use std::sync::atomic::Ordering::Relaxed;

use super::sweep::{Sweeper, TURNOVER_SHARE};
use crate::keyspace::guard::ShardGuard;
use crate::keyspace::{BACKGROUND_LOCK_WAIT, Keyspace};
use crate::shard::Shard;
use crate::shard_set::ShardSet;
use crate::value::compressed::RATIO_MAX;

/// The share of the limit below which the plain data needs no compression.
const ROOMY_PERCENT: i64 = 80;
/// Compression lasts at least this long, because each beginning costs a sweep.
const ACTIVE_MIN_MS: u64 = 60_000;
/// Edits are stored uncompressed. If they take more than `1 / EDITED_SHARE` of a database's
/// memory, a full cache compresses them before it begins to evict.
pub(super) const EDITED_SHARE: usize = TURNOVER_SHARE / 2;

impl Keyspace {
    /// Reports a shortage of memory, so that compression begins if it has not. It locks no shard.
    #[inline]
    pub fn require_compression(&self) {
        if self.compression.is_dormant.load(Relaxed) {
            self.activate();
        }
    }

    #[cold]
    fn activate(&self) {
        let mut state = self.compression.state.lock();
        if !state.setting.is_active {
            state.needed_since_ms = Some(state.now_ms);
            state.schedule.assume_drift();
            self.compression.is_evicting.store(false, Relaxed);
            self.renew_setting(&mut state);
        }
    }

    /// Whether data of this plain size leaves so much room that it needs no compression.
    pub(super) fn is_roomy(&self, plain_bytes: u64) -> bool {
        plain_bytes < (self.ledger.budget().limit / 100 * ROOMY_PERCENT).cast_unsigned()
    }

    fn is_short_of_room(&self) -> bool {
        self.ledger.budget().is_nearly_full()
    }

    /// Begins compression in a shard that a transaction or script keeps locked, if its writes have
    /// made the room short.
    pub fn compress_if_short(&self, number: usize, shard: &mut Shard) {
        if !shard.compression.setting.is_active && self.is_short_of_room() {
            self.require_compression();
            self.update_shard(number, shard);
        }
    }

    /// Gives the sweep time for `bytes` that have come at once.
    pub(crate) fn tolerate_excess(&self, bytes: i64) {
        if self.compression.spares_keys() {
            self.compression.sudden_bytes.fetch_max(bytes, Relaxed);
        }
    }

    /// Begins or ends compression by the amount of data. Each tick calls it.
    pub(super) fn follow_need(&self) {
        self.compression.is_exhausted.store(false, Relaxed);
        if self.is_short_of_room() {
            return self.require_compression();
        }
        if self.compression.is_dormant.load(Relaxed)
            || self.compression.has_work()
            || !self.is_roomy(self.plain_bytes())
        {
            return;
        }
        let mut state = self.compression.state.lock();
        let now_ms = state.now_ms;
        if state
            .needed_since_ms
            .take_if(|since_ms| now_ms.abs_diff(*since_ms) >= ACTIVE_MIN_MS)
            .is_some()
        {
            self.renew_setting(&mut state);
        }
    }

    /// Lets compression go before eviction once more, before the limit changes to `limit`.
    pub(crate) fn prepare_for_limit(&self, limit: i64) {
        self.compression
            .sudden_bytes
            .store((self.ledger.data_bytes() - limit).max(0), Relaxed);
        self.compression.is_evicting.store(false, Relaxed);
    }

    /// The bytes by which the sweep may let values grow. It must not take the room of writes that
    /// cannot evict, except to end an expired dictionary.
    pub fn room_to_expand(&self) -> i64 {
        let budget = self.ledger.budget();
        if self.has_keys_to_spare() || self.compression.has_expired.load(Relaxed) {
            budget.overdraft() / 2 - budget.excess()
        } else {
            -budget.last_eighth() - budget.excess()
        }
    }

    /// Begins to compress the edited collections, too, because a write would be refused otherwise.
    /// Returns whether a sweep has work. The caller must hold no lock.
    ///
    /// Writes go on during a sweep, and their edits would justify the next one without end. So none
    /// begins unless the edits are more than the data above the limit.
    pub fn hurry_sweep(&self) -> bool {
        let compression = &self.compression;
        if compression.is_sweeping() || compression.is_exhausted.load(Relaxed) {
            return compression.is_sweeping();
        }
        let has_work = self.edited_bytes() as i64 >= self.ledger.budget().excess()
            && self.sweep_edits(TURNOVER_SHARE * TURNOVER_SHARE) == Some(true);
        compression.is_exhausted.store(!has_work, Relaxed);
        has_work
    }

    /// The bytes that edits have left plain, in the shards that are not busy.
    fn edited_bytes(&self) -> usize {
        let shards =
            (0..self.shards()).filter_map(|it| self.try_lock_for(it, BACKGROUND_LOCK_WAIT));
        let of_shard = |shard: ShardGuard<'_>| -> usize {
            shard
                .dbs()
                .map(|(_, db)| db.compressor.unswept.edited_bytes)
                .sum()
        };
        shards.map(of_shard).sum()
    }

    /// Starts to compress the edited collections if the cache is above its limit and does not evict
    /// yet. Returns whether a sweep or a training is then under way. The caller must hold no lock.
    #[inline]
    pub(crate) fn sweep_before_eviction(&self) -> bool {
        let compression = &self.compression;
        if compression.is_evicting.load(Relaxed) || self.ledger.budget().excess() <= 0 {
            return false;
        }
        compression.has_work() || self.sweep_edits(EDITED_SHARE) == Some(true)
    }

    /// Begins to compress the edited collections where they take more than one part in `share` of a
    /// database. Returns whether a sweep has work; `None` if none has, but a shard was busy.
    pub(super) fn sweep_edits(&self, share: usize) -> Option<bool> {
        let mut has_seen_all = true;
        for number in 0..self.shards() {
            let Some(mut shard) = self.try_lock_for(number, BACKGROUND_LOCK_WAIT) else {
                has_seen_all = false;
                continue;
            };
            for db in shard.dbs_mut() {
                if Sweeper::new(db).hurry(share) {
                    self.compression.sweeping.insert(number);
                }
            }
        }

        let has_work = self.compression.is_sweeping();
        (has_work || has_seen_all).then_some(has_work)
    }

    /// The part of a shard's maintenance: follows the setting, and runs a slice of the sweep.
    /// Returns whether work remains.
    pub(crate) fn sweep_slice(&self, shard: &mut ShardGuard<'_>) -> bool {
        let number = shard.number();
        self.update_shard(number, shard);
        let room_bytes = self.room_to_expand();
        let has_room = shard.compression.setting.is_on_demand && !self.is_short_of_room();
        let mut has_work = false;

        for db in shard.dbs_mut() {
            db.compressor.has_room = has_room;
            // A sweep visits all entries, so it waits for more than a little room.
            if db.compressor.unswept.lacking_bytes > 0
                && db.compressor.sweep.is_none()
                && room_bytes > self.ledger.budget().last_eighth() / 4
            {
                Sweeper::new(db).restart();
            }
            has_work = has_work || Sweeper::new(db).slice(room_bytes > 0);
        }

        let sweeping = &self.compression.sweeping;
        if !has_work && sweeping.contains(number) {
            sweeping.take(ShardSet::of(number));
            // This publishes the last slice, and starts again if a dictionary has come in between.
            self.update_shard(number, shard);
        }
        has_work || sweeping.contains(number)
    }

    /// Sweeps in place of an eviction, for at most `slices`, until `excess_bytes` is no longer
    /// positive. Returns whether the write may go on without an eviction.
    #[inline(never)]
    pub(crate) fn sweep_for<'a>(
        &'a self,
        own: usize,
        slices: usize,
        excess_bytes: &dyn Fn() -> i64,
        lock: &dyn Fn(usize) -> Option<ShardGuard<'a>>,
    ) -> bool {
        let mut busy = ShardSet::EMPTY;
        for _ in 0..slices {
            let budget = self.ledger.budget();
            // An excess that has been worked off must not be tolerated again, so `sudden_bytes`
            // shrinks with it.
            let excess = budget.excess().max(0);
            let sudden_bytes = self
                .compression
                .sudden_bytes
                .fetch_min(excess, Relaxed)
                .min(excess);
            let tolerated_bytes =
                self.compression.bytes().cast_signed() + budget.allowance() + sudden_bytes;
            // The sweep does not keep up with the writes, or the data could not fit at any ratio.
            if budget.excess() > budget.overdraft() + tolerated_bytes
                || budget.data / RATIO_MAX as i64 > budget.limit
            {
                return false;
            }

            let Some(number) = self
                .compression
                .sweeping
                .load()
                .without(busy)
                .next_from(own)
            else {
                // A training, or the sweep of a busy shard, will free the memory a little later.
                return self.compression.spares_keys() && !self.lacks_room_for_clients();
            };
            let Some(mut shard) = lock(number) else {
                busy.insert(number);
                continue;
            };

            shard.exact = true;
            // A slab with some values that do not shrink becomes free only if these move.
            if self.ledger.is_fragmented() {
                shard.defrag_if_sparse();
            }
            self.sweep_slice(&mut shard);
            drop(shard);

            if excess_bytes() <= 0 {
                break;
            }
        }

        !self.lacks_room_for_clients()
    }

    /// Whether clients have taken memory that the data must leave at once.
    fn lacks_room_for_clients(&self) -> bool {
        let budget = self.ledger.budget();
        budget.data_max() < budget.limit && budget.data > budget.data_max() + budget.allowance()
    }

    /// Whether a training or its sweep is about to free memory without the loss of a key.
    pub fn is_making_room_by_compression(&self) -> bool {
        self.compression.spares_keys() || self.is_renewing_dictionary()
    }
}
