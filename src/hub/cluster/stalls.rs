//! The time for which this node has stood still, as in a suspended or throttled machine.
//!
//! A node that has not run has seen nothing, so it must not blame a peer for that time, nor give up
//! a request. Such waits count on a clock of their own, [`RunTime`], which stops with the node.
//!
//! The Raft thread, which never waits for a command, [ticks](Stalls::tick) at a steady pace. The
//! clock runs on for at most [`STEP_MAX`] after a tick. So it is right also for a thread that wakes
//! from a freeze before the next tick. Without a cluster nothing ticks, and it never stops.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::Hub;
use larder_base::clock::{BootTime, RunTime};
use larder_base::wait::WakeEvent;

/// The part of a gap between two ticks that counts as running: two of their periods.
pub const STEP_MAX: Duration = Duration::from_millis(256);

/// What becomes of requests and replies that need the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseState {
    Valid,
    /// It has expired, and they wait for the next one. That comes with a slot table, which shows
    /// whether this node has kept its slots.
    Awaited,
    /// That wait has ended, or this node has had no lease yet.
    GivenUp,
}

/// See the module. All times are in nanoseconds.
#[derive(Debug, Default)]
pub struct Stalls {
    /// The sum of all stalls until the last tick.
    total: AtomicU64,
    /// The [`RunTime`] of the last tick, or 0 before the first.
    ticked_at: AtomicU64,
    /// The [`RunTime`] at which the lease ends if the node keeps running, or 0 before the first.
    lease_end: AtomicU64,
}

impl Stalls {
    /// The time for which the node has run until `now`, which must be the present.
    #[inline]
    pub fn run_time(&self, now: BootTime) -> RunTime {
        let ticked_at = RunTime::from_nanos(self.ticked_at.load(Ordering::Acquire));
        let total = self.total.load(Ordering::Relaxed);
        let run_time = RunTime::from_nanos(now.as_nanos().saturating_sub(total));
        if ticked_at == RunTime::ZERO {
            return run_time;
        }
        // The lower bound is for a thread that has read `now` before a stall.
        run_time.clamp(ticked_at, ticked_at + STEP_MAX)
    }

    /// The time for which the node has stood still until `now`, which must be the present.
    pub fn total(&self, now: BootTime) -> Duration {
        Duration::from_nanos(now.as_nanos().saturating_sub(self.run_time(now).as_nanos()))
    }

    /// Records that the node runs. Only one task may call this.
    pub fn tick(&self, now: BootTime) {
        let run_time = self.run_time(now).as_nanos();
        let total = now.as_nanos().saturating_sub(run_time);
        self.total.store(total, Ordering::Relaxed);
        self.ticked_at.store(run_time, Ordering::Release);
    }
}

impl Hub {
    /// The present time of the clock that stops while this node stands still.
    #[inline]
    pub fn run_time(&self) -> RunTime {
        self.cluster.stalls.run_time(self.clock.boot_time())
    }

    /// Extends the lease of this node, and wakes the clients that have waited for it.
    pub fn extend_lease(&self, until: BootTime) {
        let cluster = &self.cluster;
        let now = self.clock.boot_time();
        let end = cluster.stalls.run_time(now) + until.since(now);
        cluster
            .stalls
            .lease_end
            .fetch_max(end.as_nanos(), Ordering::Relaxed);

        let was_leased = cluster.router.is_leased(now);
        cluster.router.extend_lease(until);
        if !was_leased {
            self.clients.sleepers.wake(WakeEvent::SlotsChanged);
        }
    }

    /// The state of the lease, for one who waits until the node has run without it for `patience`.
    /// A stall uses up neither the last lease nor that time.
    pub fn lease_state(&self, patience: Duration) -> LeaseState {
        let now = self.clock.boot_time();
        if self.cluster.router.is_leased(now) {
            return LeaseState::Valid;
        }

        let stalls = &self.cluster.stalls;
        let end = RunTime::from_nanos(stalls.lease_end.load(Ordering::Relaxed));
        if end != RunTime::ZERO && stalls.run_time(now) < end + patience {
            LeaseState::Awaited
        } else {
            LeaseState::GivenUp
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BootTime, Duration, STEP_MAX, Stalls};

    #[test]
    fn a_freeze_counts_as_one_step_before_and_after_the_next_tick() {
        let stalls = Stalls::default();
        let start = BootTime::ZERO + Duration::from_secs(5);
        stalls.tick(start);
        let before = stalls.run_time(start);
        let freeze = Duration::from_secs(60);
        let thawed = start + freeze;

        assert_eq!(stalls.run_time(thawed), before + STEP_MAX);
        stalls.tick(thawed);
        assert_eq!(stalls.run_time(thawed), before + STEP_MAX);
        assert_eq!(stalls.run_time(start), before + STEP_MAX, "a late reader");

        let later = thawed + STEP_MAX / 2;
        assert_eq!(stalls.run_time(later), before + STEP_MAX * 3 / 2);
        assert_eq!(stalls.total(later), freeze - STEP_MAX);
    }
}
