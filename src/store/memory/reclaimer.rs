//! Frees memory for those who take it from the [ledger](super::ledger). It first compresses, and
//! then evicts.
//!
//! The work of each call is bounded by the bytes that it is for. If that bound is reached first,
//! the taker proceeds, and later writes and maintenance free the rest. The caller of each method
//! must hold no lock.

use std::sync::atomic::Ordering;

use crate::eviction::search::VictimSearch;
use crate::keyspace::guard::ShardGuard;
use crate::keyspace::{BACKGROUND_LOCK_WAIT, Keyspace, OutOfMemory, UNPUBLISHED_BYTES_MAX};
use larder_cache_policy::memory_budget::{SMALL_WRITE_BYTES, UNLIMITED};

/// Slices of eviction that every write may run, and the bytes of a write that allow one more.
const SLICES_MIN: usize = 8;
const SLICE_BYTES: usize = 256;
/// Victims are evicted in batches, so that their cache misses overlap. A batch has at most the
/// limit divided by this.
const BATCH_DIVISOR: i64 = 8192;
/// The multiplier of Fibonacci hashing.
const GOLDEN_RATIO: u64 = 0x9E37_79B9_7F4A_7C15;

/// The slices that a write of this size may run.
pub(crate) fn slices_for(wanted_bytes: usize) -> usize {
    SLICES_MIN + wanted_bytes / SLICE_BYTES
}

fn signed(bytes: usize) -> i64 {
    bytes.min(UNLIMITED as usize) as i64
}

/// Frees memory; see the module.
#[derive(Clone, Copy, Debug)]
pub struct Reclaimer<'a> {
    keyspace: &'a Keyspace,
    shard: usize,
}

impl Keyspace {
    /// The reclaimer for a write to `shard`, where the search for victims begins.
    #[inline]
    pub fn reclaimer(&self, shard: usize) -> Reclaimer<'_> {
        Reclaimer {
            keyspace: self,
            shard,
        }
    }
}

impl<'a> Reclaimer<'a> {
    /// Makes room for a client's write that will add about `wanted_bytes`.
    ///
    /// # Errors
    /// No entry may be evicted.
    pub fn before_write(self, wanted_bytes: usize) -> Result<(), OutOfMemory> {
        let keyspace = self.keyspace;
        let wanted = signed(wanted_bytes);
        let goal = keyspace.ledger.budget().goal_before_write(wanted);
        if self
            .down_to(goal, wanted_bytes, |victim| Some(keyspace.lock(victim)))
            .is_ok()
        {
            return Ok(());
        }

        // As in Redis, `noeviction` refuses only the write after the one that passes the limit.
        let wanted = if keyspace.evicts() { wanted } else { 0 };
        self.admit_without_victim(wanted, 0)
    }

    /// `overdraft` is the excess that the taker may cause for good.
    fn admit_without_victim(self, wanted: i64, overdraft: i64) -> Result<(), OutOfMemory> {
        let ledger = &self.keyspace.ledger;
        let is_admitted = ledger
            .budget()
            .admits_without_victim(wanted, ledger.evictable_copies() + overdraft);
        is_admitted.then_some(()).ok_or(OutOfMemory)
    }

    /// As [`Self::before_write`], but without a victim it uses the overdraft. A full server holds
    /// a little more than its limit, and its keys may take a little more when they return.
    ///
    /// # Errors
    /// No entry may be evicted, and the overdraft is used up.
    pub fn before_restore(self, wanted_bytes: usize) -> Result<(), OutOfMemory> {
        self.before_write(wanted_bytes).or_else(|full| {
            let budget = self.keyspace.ledger.budget();
            let fits = budget.excess() + signed(wanted_bytes) <= budget.overdraft();
            fits.then_some(()).ok_or(full)
        })
    }

    /// Frees what a request has added without asking first. If no key may be evicted, the next
    /// write gets the error.
    pub fn after_write(self, added_bytes: usize) {
        let budget = self.keyspace.ledger.budget();
        let added = signed(added_bytes);
        self.keyspace.tolerate_excess(added);
        let lock = |victim| Some(self.keyspace.lock(victim));
        let _ = self.down_to(
            budget.goal_after_write(added),
            added.min(budget.limit) as usize,
            lock,
        );
    }

    /// Brings the ledger below the ceiling after the requests and replies in flight have grown.
    /// Returns the bytes of the victims.
    ///
    /// # Errors
    /// No entry may be evicted.
    pub fn for_clients(self) -> Result<i64, OutOfMemory> {
        let budget = self.keyspace.ledger.budget();
        let wanted = (budget.data - budget.data_max())
            .min(budget.in_flight)
            .clamp(0, budget.limit);
        self.down_to(budget.data_max(), wanted as usize, |victim| {
            self.try_lock(victim)
        })
    }

    /// Makes room for a change that no client waits for. It evicts only when the overdraft is used
    /// up.
    ///
    /// # Errors
    /// It is, and neither this node nor a primary can make room.
    pub fn before_background_change(self, wanted_bytes: usize) -> Result<(), OutOfMemory> {
        let budget = self.keyspace.ledger.budget();
        let wanted = if self.keyspace.evicts() {
            signed(wanted_bytes)
        } else {
            0
        };
        let goal = budget.limit + budget.overdraft() - wanted;
        self.down_to(goal, wanted_bytes, |victim| self.try_lock(victim))
            .map(drop)
            .or_else(|_| self.admit_without_victim(wanted, budget.overdraft()))
    }

    /// As [`Self::before_background_change`], for keys that arrive in bulk. Until the timer drains
    /// them, no write evicts for them either.
    ///
    /// # Errors
    /// As [`Self::before_background_change`].
    pub fn before_load(self, wanted_bytes: usize) -> Result<(), OutOfMemory> {
        self.before_background_change(wanted_bytes)?;
        if self.keyspace.evicts() {
            self.keyspace.ledger.lend(signed(wanted_bytes));
        }
        Ok(())
    }

    /// The step of maintenance. Returns whether work may remain.
    pub(crate) fn drain(self) -> bool {
        let keyspace = self.keyspace;
        let due_bytes = keyspace.ledger.due_bytes();
        if due_bytes <= 0 || !keyspace.evicts() || keyspace.needs_training(0) {
            return false;
        }
        let budget = keyspace.ledger.budget();
        let spares_keys = keyspace.is_renewing_dictionary()
            || keyspace.has_only_keys_after(keyspace.unspared_rank_max());
        if spares_keys && budget.data <= budget.data_max() {
            return false;
        }

        let goal = budget.data - due_bytes;
        let freed = self.down_to(goal, 0, |victim| self.try_lock(victim));
        freed
            .map(|bytes| keyspace.ledger.record_drained(bytes))
            .is_ok()
    }

    /// Background work skips the shards that a long command has locked.
    fn try_lock(self, shard: usize) -> Option<ShardGuard<'a>> {
        self.keyspace.try_lock_for(shard, BACKGROUND_LOCK_WAIT)
    }

    /// Reduces the data to `goal` for a taker of `wanted_bytes`, and returns the bytes of the
    /// victims. It uses the overdraft before it evicts
    /// [spared](super::ledger::Ledger::spared_age_ms) keys. `lock` returns `None` for a busy shard.
    pub(crate) fn down_to(
        self,
        goal: i64,
        wanted_bytes: usize,
        lock: impl Fn(usize) -> Option<ShardGuard<'a>>,
    ) -> Result<i64, OutOfMemory> {
        let Self { keyspace, shard } = self;
        let excess_bytes = || keyspace.ledger.data_bytes() - goal;
        if excess_bytes() <= 0 {
            return Ok(0);
        }

        // No eviction can make room for more than the limit, so no key is given up for it.
        let limit = keyspace.ledger.budget().limit;
        if signed(wanted_bytes) > limit {
            return Err(OutOfMemory);
        }

        // Compression frees memory without the loss of a key, so it comes before eviction.
        let slices = slices_for(wanted_bytes);
        keyspace.require_compression();
        let sweep = || {
            keyspace.compression.spares_keys()
                && keyspace.sweep_for(shard, slices, &excess_bytes, &lock)
        };
        // A sweep may end with an excess, and leave the hashes edited meanwhile to the next one.
        if sweep() || keyspace.sweep_before_eviction() && sweep() {
            return Ok(0);
        }

        let without_victim = || {
            let has_swept =
                keyspace.hurry_sweep() && keyspace.sweep_for(shard, slices, &excess_bytes, &lock);
            if has_swept || excess_bytes() <= 0 {
                Ok(0)
            } else {
                Err(OutOfMemory)
            }
        };

        let mut search = VictimSearch::new(keyspace, self.fuller_shard(), signed(wanted_bytes));
        let hard_goal = || keyspace.ledger.budget().data_max() - signed(wanted_bytes);
        if keyspace.ledger.spared_age_ms() > 0 && goal < hard_goal() {
            search.rank_max = keyspace.unspared_rank_max();
        }

        let batch_bytes = (limit / BATCH_DIVISOR).min(SMALL_WRITE_BYTES as i64);
        let mut freed = 0;
        for _ in 0..slices {
            let bytes = excess_bytes();
            if bytes <= 0 {
                break;
            }
            match search.run_slice(bytes + batch_bytes, &lock) {
                Some(bytes) => freed += bytes,
                // A busy shard may have evictable keys. The write proceeds, and a later eviction
                // frees the memory.
                None if search.has_skipped_shards() => break,
                // Other primaries have older keys, and will evict these under pressure.
                None if keyspace.has_only_keys_after(search.rank_max) => {
                    return Ok(freed + self.down_to(hard_goal(), wanted_bytes, lock)?);
                }
                None => return without_victim(),
            }
        }
        Ok(freed)
    }

    /// The writer's shard, or a random other one if that has fewer free cells. Eviction prefers it
    /// among entries of one rank. So the free cells stay evenly spread, and the next writes fill
    /// them before defragmentation has to move any entry.
    fn fuller_shard(self) -> usize {
        let Self {
            keyspace,
            shard: own,
        } = self;
        let shards = keyspace.shard_map().hash_shards();
        let reusable = keyspace.ledger.totals.reusable.load(Ordering::Relaxed);
        let other = (reusable.cast_unsigned().wrapping_mul(GOLDEN_RATIO) >> 32) as usize % shards;
        let free_bytes = |shard: usize| keyspace.shards[shard].reusable.load(Ordering::Relaxed);
        if own < shards && free_bytes(other) + UNPUBLISHED_BYTES_MAX < free_bytes(own) {
            other
        } else {
            own
        }
    }
}
