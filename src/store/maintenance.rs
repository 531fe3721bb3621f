//! A worker's background cycle: active expiry, eviction above the limit and defragmentation.
//!
//! Work runs in slices of about 10 µs under one shard's lock. A tick is a sequence of slices of up
//! to half a millisecond, which bounds the delay of the worker's clients. With urgent work, ticks
//! follow each other, and the worker serves its clients in between. After `TICKS_PER_REST` ticks, a
//! worker that spent more than a fifth of the time on clients pauses for a millisecond. Maintenance
//! then takes at most about half of its time.
//!
//! Housekeeping alone is not urgent: its ticks are a tenth as long, with a pause after each.
//!
//! The cycle ends when no work remains. [`visit_shards`] finds out when it must start again.

use super::keyspace::{Keyspace, PendingWork};

/// Longest tick, except for its last slice.
const TICK_NS: u64 = 500_000;
/// Longest tick if there is only housekeeping.
const HOUSEKEEPING_NS: u64 = 50_000;
/// Slices of a tick, however short they are.
const SLICES_MAX: usize = 1024;
/// Consecutive ticks after which a pause is considered.
const TICKS_PER_REST: u32 = 32;
/// Time spent on clients during those ticks from which the pause takes place.
const REST_SERVED_NS: u64 = TICKS_PER_REST as u64 * TICK_NS / 5;
/// The shortest pause while work remains.
const REST_MS: u64 = 1;

/// Runs one slice on each shard of `worker` among `workers`, until one has more work. Returns
/// whether that happened. The worker's [`MaintenanceLoop`] must then run.
pub fn visit_shards(
    keyspace: &Keyspace,
    worker: usize,
    workers: usize,
    now_ms: u64,
    may_remove: impl Fn() -> bool,
) -> bool {
    let mut shards = (worker..keyspace.shards()).step_by(workers);
    shards.any(|shard| keyspace.maintain(shard, now_ms, may_remove()) != PendingWork::None)
}

/// No key or hash field expires before this time. It is 0 if a shard is busy.
pub fn next_expiry_ms(keyspace: &Keyspace) -> u64 {
    let mut next_ms = u64::MAX;
    for number in 0..keyspace.shards() {
        let Some(shard) = keyspace.try_lock(number) else {
            return 0;
        };
        for (_, db) in shard.dbs() {
            next_ms = next_ms
                .min(db.expiry.next_ms())
                .min(db.field_expiry.index.next_ms());
        }
    }
    next_ms
}

/// One worker's maintenance state. The shards are distributed among the workers.
#[derive(Debug)]
pub struct MaintenanceLoop {
    shard: usize,
    worker: usize,
    workers: usize,
    /// Shards without work that were visited in a row, also by several ticks.
    idle_shards: usize,
    /// Since the last pause was considered: ticks, the time between them, and the end of the last
    /// tick.
    ticks: u32,
    served_ns: u64,
    ended_ns: u64,
}

impl MaintenanceLoop {
    /// The cycle of `worker` (from 0) among `workers`.
    pub fn new(worker: usize, workers: usize) -> Self {
        Self {
            shard: worker,
            worker,
            workers,
            idle_shards: 0,
            ticks: 0,
            served_ns: 0,
            ended_ns: 0,
        }
    }

    /// Runs one tick. Returns the milliseconds until the next one; 0 means as soon as waiting
    /// clients are served, and `None` that no work remains.
    /// `may_remove` is asked before each slice: while it returns false, nothing expires or is
    /// evicted. `mono_ns` must be a monotonic clock.
    pub fn tick(
        &mut self,
        keyspace: &Keyspace,
        now_ms: u64,
        mono_ns: impl Fn() -> u64,
        may_remove: impl Fn() -> bool,
    ) -> Option<u64> {
        let began_ns = mono_ns();
        let mut longest_ns = HOUSEKEEPING_NS;
        // Urgent ticks follow each other without a pause, so the time between them went to clients.
        if self.ticks > 0 {
            self.served_ns += began_ns.saturating_sub(self.ended_ns);
        }

        let own_shards = keyspace
            .shards()
            .saturating_sub(self.worker)
            .div_ceil(self.workers);
        for _ in 0..SLICES_MAX {
            if self.idle_shards >= own_shards {
                self.idle_shards = 0;
                self.ticks = 0;
                self.served_ns = 0;
                return None;
            }

            match keyspace.maintain(self.shard, now_ms, may_remove()) {
                PendingWork::None => self.idle_shards += 1,
                PendingWork::Housekeeping => self.idle_shards = 0,
                PendingWork::MemoryPressure => {
                    self.idle_shards = 0;
                    longest_ns = TICK_NS;
                }
            }

            self.shard += self.workers;
            if self.shard >= keyspace.shards() {
                self.shard = self.worker;
            }

            self.ended_ns = mono_ns();
            if self.ended_ns.saturating_sub(began_ns) >= longest_ns {
                break;
            }
        }

        if longest_ns == HOUSEKEEPING_NS {
            return Some(REST_MS);
        }

        self.ticks += 1;
        if self.ticks < TICKS_PER_REST {
            return Some(0);
        }
        self.ticks = 0;
        Some(if std::mem::take(&mut self.served_ns) > REST_SERVED_NS {
            REST_MS
        } else {
            0
        })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::{HOUSEKEEPING_NS, MaintenanceLoop, REST_MS, TICK_NS, TICKS_PER_REST};
    use crate::db::{ExpiryUpdate, NewString};
    use crate::key::ShardMap;
    use crate::keyspace::Keyspace;
    use larder_cache_policy::eviction_policy::Policy;

    const NOW_MS: u64 = 1_800_000_000_000;

    /// One shard with ten thousand short values.
    fn filled(expiry: ExpiryUpdate) -> Keyspace {
        let keyspace = Keyspace::new(ShardMap::seeded(0, 1), Policy::AllkeysLru, 0, 1, NOW_MS);
        for number in 0..10_000u32 {
            let name = number.to_string();
            let key = keyspace.shard_map().key(name.as_bytes());
            let new = NewString {
                bytes: &[b'v'; 100],
                raw: false,
            };
            let stored = keyspace
                .lock(0)
                .db(0)
                .set_string(&key, None, new, expiry, NOW_MS - 1);
            stored.expect("room");
        }
        keyspace
    }

    #[test]
    fn background_work_skips_a_busy_shard() {
        let keyspace = filled(ExpiryUpdate::Clear);
        let _command = keyspace.lock(0);
        keyspace.maintain(0, NOW_MS, true);
        assert!(keyspace.removals_unless_busy().is_none());
    }

    /// Number of ticks to expire all keys at one slice a tick, and of pauses among them. Clients
    /// take `served_ns` between two ticks.
    fn rests(served_ns: u64) -> (u32, u32) {
        let keyspace = filled(ExpiryUpdate::At(NOW_MS));
        let clock_ns = Cell::new(0);
        let mut maintenance = MaintenanceLoop::new(0, 1);
        let mut ticks = 0;
        let mut rests = 0;
        while keyspace.entries(0) > 0 {
            let slice = || {
                clock_ns.set(clock_ns.get() + TICK_NS / 2);
                true
            };
            let rest_ms = maintenance.tick(&keyspace, NOW_MS, || clock_ns.get(), slice);
            rests += u32::from(rest_ms == Some(REST_MS) && keyspace.entries(0) > 0);
            ticks += 1;
            clock_ns.set(clock_ns.get() + served_ns);
        }
        (ticks, rests)
    }

    #[test]
    fn a_worker_pauses_urgent_work_only_if_it_has_clients_to_serve() {
        let (ticks, idle_rests) = rests(0);
        assert!(
            ticks > 2 * TICKS_PER_REST && idle_rests == 0,
            "{ticks} ticks, {idle_rests} rests"
        );
        let (ticks, busy_rests) = rests(TICK_NS);
        assert_eq!(busy_rests, ticks / TICKS_PER_REST);
    }

    #[test]
    fn slow_visits_of_idle_shards_end_the_work() {
        let keyspace = Keyspace::new(ShardMap::seeded(2, 0), Policy::AllkeysLru, 0, 1, NOW_MS);
        let clock_ns = Cell::new(0);
        let mut maintenance = MaintenanceLoop::new(0, 1);
        let visit = || {
            clock_ns.set(clock_ns.get() + HOUSEKEEPING_NS);
            true
        };
        let pauses: Vec<Option<u64>> = (0..5)
            .map(|_| maintenance.tick(&keyspace, NOW_MS, || clock_ns.get(), visit))
            .collect();
        assert_eq!(
            pauses,
            [
                Some(REST_MS),
                Some(REST_MS),
                Some(REST_MS),
                Some(REST_MS),
                None
            ]
        );
    }

    #[test]
    fn defragmentation_runs_in_short_ticks_with_pauses() {
        let keyspace = filled(ExpiryUpdate::Clear);
        let mut maintenance = MaintenanceLoop::new(0, 1);
        assert_eq!(maintenance.tick(&keyspace, NOW_MS, || 0, || true), None);
        for number in (0..10_000u32).filter(|number| !number.is_multiple_of(4)) {
            let name = number.to_string();
            let key = keyspace.shard_map().key(name.as_bytes());
            let mut shard = keyspace.lock(0);
            let found = shard.db(0).find(&key, NOW_MS).expect("it is there");
            shard.db(0).remove(key.hashed, found);
        }
        let before = keyspace.reusable_bytes();
        let clock_ns = Cell::new(0);
        // Defragmentation waits while entries are removed in large numbers.
        assert_eq!(
            maintenance.tick(&keyspace, NOW_MS + 1_000, || 0, || true),
            None
        );
        assert_eq!(keyspace.reusable_bytes(), before);
        let mut ticks = 0;
        loop {
            let began_ns = clock_ns.get();
            let slice = || {
                clock_ns.set(clock_ns.get() + HOUSEKEEPING_NS / 2);
                true
            };
            let rest_ms = maintenance.tick(&keyspace, NOW_MS + 2_000, || clock_ns.get(), slice);
            assert!(clock_ns.get() - began_ns <= HOUSEKEEPING_NS);
            if rest_ms.is_none() {
                break;
            }
            assert_eq!(rest_ms, Some(REST_MS));
            ticks += 1;
        }
        assert!(
            keyspace.reusable_bytes() < before / 2,
            "{before}, then {}",
            keyspace.reusable_bytes()
        );
        assert!(ticks > 10, "{ticks} ticks");
    }
}
