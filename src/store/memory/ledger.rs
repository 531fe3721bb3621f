//! The ledger: the accounts of a server's memory, which all threads share. [`Budget`] has the
//! rules.
//!
//! The accounts are separate atomics. A race may misjudge one step of eviction, which the next
//! write or tick corrects.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use larder_base::limits::READ_BYTES;
use larder_cache_policy::memory_budget::{Budget, OVERDRAWN_TICKS_MAX, Situation, UNLIMITED};

/// Memory usage of the store in bytes. Writers change it, so it has its cache line for itself.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct Totals {
    /// Resident memory, including free cells.
    pub(crate) used: AtomicI64,
    pub(crate) reusable: AtomicI64,
}

/// The accounts, in bytes. Those without a comment are the fields of [`Budget`].
#[derive(Debug, Default)]
pub struct Ledger {
    pub(crate) totals: Totals,
    limit: AtomicI64,
    level: AtomicI64,
    copies: AtomicI64,
    /// The keys of slots that are neither owned nor replicated.
    stray: AtomicI64,
    clients: AtomicI64,
    in_flight: AtomicI64,
    /// Free cells that count as available under any limit, because they are not worth
    /// defragmenting.
    free_cells_min: i64,
    /// The largest debt that another node has reported since the last tick.
    pressure: AtomicI64,
    /// Maintenance still evicts this much, but not below `drain_goal`.
    drain: AtomicI64,
    drain_goal: AtomicI64,
    /// See [`Self::evictable_copies`].
    evictable_copies: AtomicI64,
    /// See [`Self::spared_age_ms`].
    spared_age_ms: AtomicU64,
    /// See [`Situation::has_other_debtor`].
    has_other_debtor: AtomicBool,
    /// The ticks since a write or a tick has last found the node not overdrawn.
    overdrawn_ticks: AtomicU64,
    /// A snapshot is being loaded. Its excess may go away at its end, so nothing drains it.
    pub(crate) is_loading: AtomicBool,
}

impl Ledger {
    pub(crate) fn new(free_cells_min: usize) -> Self {
        Self {
            free_cells_min: free_cells_min as i64,
            ..Self::default()
        }
    }

    /// The present state of all accounts.
    #[inline]
    pub fn budget(&self) -> Budget {
        Budget {
            limit: self.limit.load(Relaxed),
            level: self.level.load(Relaxed),
            data: self.data_bytes(),
            copies: self.copies.load(Relaxed),
            leaving: self.stray.load(Relaxed)
                + (self.totals.reusable.load(Relaxed) - self.free_cells_max()).max(0),
            clients: self.clients.load(Relaxed),
            in_flight: self.in_flight.load(Relaxed),
        }
    }

    /// `maxmemory`; 0 means no limit.
    #[inline]
    pub(crate) fn limit_bytes(&self) -> u64 {
        (self.limit.load(Relaxed) % UNLIMITED).cast_unsigned()
    }

    pub(crate) fn set_limit_bytes(&self, limit_bytes: u64) {
        let limit = Budget::of(limit_bytes).limit;
        self.limit.store(limit, Relaxed);
        self.level.store(limit, Relaxed);
        self.drain.store(0, Relaxed);
    }

    /// See [`Budget::data`].
    #[inline]
    pub(crate) fn data_bytes(&self) -> i64 {
        self.totals.used.load(Relaxed)
            - self
                .totals
                .reusable
                .load(Relaxed)
                .min(self.free_cells_max())
    }

    #[inline]
    fn free_cells_max(&self) -> i64 {
        let limit = self.limit.load(Relaxed);
        Budget {
            limit,
            ..Budget::default()
        }
        .free_cells_max()
        .max(self.free_cells_min)
    }

    /// Whether there are more free cells than count as available.
    #[inline]
    pub(crate) fn is_fragmented(&self) -> bool {
        self.totals.reusable.load(Relaxed) > self.free_cells_max()
    }

    /// Whether a small write may have to evict first. Otherwise this costs two atomic loads.
    #[inline]
    pub fn is_full(&self) -> bool {
        let level = self.level.load(Relaxed);
        self.totals.used.load(Relaxed) > level && self.data_bytes() > level
    }

    /// Counts data that belongs to no shard, or that a write is about to add to one.
    pub fn add_data(&self, bytes: i64) {
        self.totals.used.fetch_add(bytes, Relaxed);
    }

    /// Sets [`Budget::clients`] and [`Budget::in_flight`].
    pub fn set_clients(&self, bytes: i64, in_flight_bytes: i64) {
        for (account, bytes) in [(&self.clients, bytes), (&self.in_flight, in_flight_bytes)] {
            // Each write reads this cache line, so it is left alone for small changes.
            if account.load(Relaxed).abs_diff(bytes) >= READ_BYTES as u64 {
                account.store(bytes, Relaxed);
            }
        }
    }

    /// Sets [`Budget::copies`].
    pub fn set_copies(&self, bytes: i64) {
        self.copies.store(bytes, Relaxed);
    }

    /// Sets the part of [`Budget::leaving`] that is in keys.
    pub fn set_stray(&self, bytes: i64) {
        self.stray.store(bytes, Relaxed);
    }

    /// The part of the copies that their primaries could evict.
    pub fn evictable_copies(&self) -> i64 {
        self.evictable_copies.load(Relaxed)
    }

    /// Sets [`Self::evictable_copies`].
    pub fn set_evictable_copies(&self, bytes: i64) {
        self.evictable_copies.store(bytes, Relaxed);
    }

    /// Another primary has older keys, so those below this age are *spared*: they are evicted only
    /// when the overdraft is used up.
    #[inline]
    pub fn spared_age_ms(&self) -> u64 {
        self.spared_age_ms.load(Relaxed)
    }

    /// Whether the overdraft is nearly used up, and another primary is about to free some of it.
    pub(crate) fn expects_relief(&self) -> bool {
        let ticks = self.overdrawn_ticks.load(Relaxed);
        let is_overdrawn = self.budget().is_overdrawn();
        if !is_overdrawn && ticks > 0 {
            self.overdrawn_ticks.store(0, Relaxed);
        }
        is_overdrawn && ticks < OVERDRAWN_TICKS_MAX && self.has_other_debtor.load(Relaxed)
    }

    /// Keeps the writes of clients from evicting for the bytes of a load.
    pub(crate) fn lend(&self, bytes: i64) {
        self.level
            .fetch_max(self.budget().level_after_load(bytes), Relaxed);
    }

    /// Applies [`Budget::level_after_change`].
    pub(crate) fn follow_copies(&self, growth_bytes: i64) {
        let budget = self.budget();
        self.level.fetch_add(
            budget.level_after_change(growth_bytes) - budget.level,
            Relaxed,
        );
    }

    /// Records this node's [debt](Budget::debt) at another node, and the age below which that
    /// spares its keys. The data stops growing until a tick has passed without one.
    pub fn add_pressure(&self, bytes: u64, spared_age_ms: u64) {
        if bytes == 0 {
            return;
        }

        let data = self.data_bytes();
        let bytes = i64::try_from(bytes).unwrap_or(data).min(data);
        if self.pressure.fetch_max(bytes, Relaxed) == 0 {
            self.spared_age_ms.store(spared_age_ms, Relaxed);
            self.level
                .fetch_min(self.budget().level_without_growth(), Relaxed);
        } else {
            self.spared_age_ms.fetch_min(spared_age_ms, Relaxed);
        }
    }

    /// Applies [`Budget::adjust`] to the `budget` that the situation was derived from. Call it from
    /// one thread, ten times a second.
    pub fn tick(&self, budget: Budget, situation: Situation) {
        self.has_other_debtor
            .store(situation.has_other_debtor, Relaxed);
        if budget.is_overdrawn() {
            self.overdrawn_ticks.fetch_add(1, Relaxed);
        } else {
            self.overdrawn_ticks.store(0, Relaxed);
        }

        let pressure = self.pressure.swap(0, Relaxed);
        if pressure == 0 {
            self.spared_age_ms
                .store(situation.own.spared_age_ms, Relaxed);
        }

        let adjustment = budget.adjust(situation, pressure);
        // A new limit or a load may have changed the level in between, and is more recent.
        if self
            .level
            .compare_exchange(budget.level, adjustment.level, Relaxed, Relaxed)
            .is_ok()
        {
            self.drain_goal
                .store(budget.data - adjustment.drain, Relaxed);
            self.drain.store(adjustment.drain, Relaxed);
        }
    }

    /// The bytes that maintenance should free now; 0 or less for none.
    pub(crate) fn due_bytes(&self) -> i64 {
        let budget = self.budget();
        if self.is_loading.load(Relaxed) {
            return budget.data - budget.data_max();
        }

        // The growth of copies is drained by the timer, which knows whose debt it is.
        let max = if budget.copies == 0 {
            budget.level.min(budget.data_max())
        } else {
            budget.data_max()
        };
        let drain = self
            .drain
            .load(Relaxed)
            .min(budget.data - self.drain_goal.load(Relaxed));
        drain.max(budget.data - max)
    }

    /// Records that maintenance has freed memory, which writes must not fill again.
    pub(crate) fn record_drained(&self, bytes: i64) {
        let drained = bytes.min(self.drain.load(Relaxed));
        if drained > 0 {
            self.drain.fetch_sub(drained, Relaxed);
            let level = self.level.load(Relaxed) - drained;
            self.level
                .fetch_min(level.max(self.drain_goal.load(Relaxed)), Relaxed);
        }
    }
}
