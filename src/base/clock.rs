//! Time: the only file that reads the system clocks.
//!
//! All other code receives the time as an argument, so tests control it. There are four clocks.
//! Each has a type of its own, so that the compiler refuses to compare their times:
//!
//! | type | counts from | while the machine is suspended | serves |
//! |---|---|---|---|
//! | [`UnixTime`] | 1970; an operator can set it back | runs | expirations, and dates for people |
//! | [`BootTime`] | the boot | runs | leases, and the other timeouts between nodes |
//! | [`MonoTime`] | the start of the process | may stop | the durations of local work |
//! | [`RunTime`] | the boot | stops, as in any stall of a node | waits that a stall must not end; the hub has this clock |
//!
//! The time between two of them is a [`Duration`]. The store packs its times into few bits, and
//! takes them as integers from [`Clock::wall_ms`].

use std::ops::{Add, AddAssign, Sub};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::os::{OS, OperatingSystem};

/// Defines a point in time that counts ticks of one unit. All its arithmetic saturates.
macro_rules! point_in_time {
    ($(#[$attribute:meta])* $name:ident, $from_ticks:ident, $as_ticks:ident) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(u64);

        impl $name {
            /// The origin of the clock, which is before all of its readings.
            pub const ZERO: Self = Self(0);
            /// A time that never comes.
            pub const MAX: Self = Self(u64::MAX);

            /// The time this long after the origin. For atomics, formats and tests.
            #[inline]
            pub const fn $from_ticks(ticks: u64) -> Self {
                Self(ticks)
            }

            /// The time since the origin. For atomics, formats and tests.
            #[inline]
            pub const fn $as_ticks(self) -> u64 {
                self.0
            }

            /// The time that has passed since `earlier`, or zero if that is later.
            #[inline]
            pub const fn since(self, earlier: Self) -> Duration {
                Duration::$from_ticks(self.0.saturating_sub(earlier.0))
            }

            #[inline]
            fn ticks(duration: Duration) -> u64 {
                u64::try_from(duration.$as_ticks()).unwrap_or(u64::MAX)
            }
        }

        impl Add<Duration> for $name {
            type Output = Self;

            #[inline]
            fn add(self, duration: Duration) -> Self {
                Self(self.0.saturating_add(Self::ticks(duration)))
            }
        }

        impl AddAssign<Duration> for $name {
            #[inline]
            fn add_assign(&mut self, duration: Duration) {
                *self = *self + duration;
            }
        }

        impl Sub<Duration> for $name {
            type Output = Self;

            #[inline]
            fn sub(self, duration: Duration) -> Self {
                Self(self.0.saturating_sub(Self::ticks(duration)))
            }
        }
    };
}

point_in_time! {
    /// A time of the wall clock, in whole milliseconds. It is the only kind of time that means
    /// something to another process, so only it can be serialized.
    #[derive(Serialize, Deserialize)]
    #[serde(transparent)]
    UnixTime, from_millis, as_millis
}

point_in_time! {
    /// A time since this machine booted, suspension included.
    BootTime, from_nanos, as_nanos
}

point_in_time! {
    /// A time since the [`Clock`] was created.
    MonoTime, from_nanos, as_nanos
}

point_in_time! {
    /// A [`BootTime`] without the time for which this node has stood still.
    RunTime, from_nanos, as_nanos
}

/// The whole milliseconds of a duration, for replies and formats.
#[inline]
pub fn millis(duration: Duration) -> u64 {
    UnixTime::ticks(duration)
}

/// A source of wall and monotonic time; cheap to clone.
#[derive(Clone, Debug)]
pub struct Clock {
    monotonic: quanta::Clock,
    origin: quanta::Instant,
    manual: Option<Arc<Manual>>,
    /// The wall time in µs after [`Clock::stop_and_advance_wall_ms`]; 0 while it runs.
    stopped_wall_us: Arc<AtomicU64>,
}

/// [`Clock::boot_time`] of the system. Ignores manual clocks.
pub fn system_boot_time() -> BootTime {
    BootTime(clock_ns(OS.boot_clock()))
}

/// CPU time of the calling thread, in ns. It measures work, however busy the machine is.
pub fn thread_cpu_ns() -> u64 {
    clock_ns(ClockId::ThreadCPUTime)
}

fn clock_ns(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    (time.tv_sec as u64) * 1_000_000_000 + time.tv_nsec as u64
}

/// A clock that moves only when a test advances it.
#[derive(Debug)]
struct Manual {
    ms: AtomicU64,
    /// Wall time minus `ms`: simulates a change of the system's wall clock.
    wall_offset_ms: AtomicI64,
}

impl Clock {
    /// A clock that reads the system's clocks.
    pub fn system() -> Self {
        let monotonic = quanta::Clock::new();
        let origin = monotonic.now();
        Self {
            monotonic,
            origin,
            manual: None,
            stopped_wall_us: Arc::default(),
        }
    }

    /// A manual clock for tests, which starts at `start_ms` (Unix milliseconds).
    pub fn manual(start_ms: u64) -> Self {
        let manual = Manual {
            ms: AtomicU64::new(start_ms),
            wall_offset_ms: AtomicI64::new(0),
        };
        let (monotonic, _) = quanta::Clock::mock();
        Self {
            origin: monotonic.now(),
            monotonic,
            manual: Some(Arc::new(manual)),
            stopped_wall_us: Arc::default(),
        }
    }

    /// Moves a manual clock forward. A system clock ignores it.
    pub fn advance_ms(&self, by_ms: u64) {
        if let Some(manual) = &self.manual {
            manual.ms.fetch_add(by_ms, Ordering::Relaxed);
        }
    }

    /// Sets how far a manual clock's wall time is ahead of its monotonic time. A system clock
    /// ignores it.
    pub fn set_wall_offset_ms(&self, ahead_ms: i64) {
        if let Some(manual) = &self.manual {
            manual.wall_offset_ms.store(ahead_ms, Ordering::Relaxed);
        }
    }

    /// Stops the wall time of this clock and its clones for good, and moves it forward. Monotonic
    /// time runs on, and with it timeouts and leases. For tests of TTLs on a real server.
    pub fn stop_and_advance_wall_ms(&self, by_ms: u32) {
        // Fails if the clock is stopped already.
        let _ = self.stopped_wall_us.compare_exchange(
            0,
            self.wall_us(),
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
        self.stopped_wall_us
            .fetch_add(u64::from(by_ms) * 1000, Ordering::Relaxed);
    }

    /// The wall time; zero if the system clock is set before 1970.
    #[inline]
    pub fn unix_time(&self) -> UnixTime {
        UnixTime(self.wall_ms())
    }

    /// [`Self::unix_time`] in milliseconds, for the store.
    #[inline]
    pub fn wall_ms(&self) -> u64 {
        self.wall_us() / 1000
    }

    /// Unix time in microseconds; 0 if the system clock is set before 1970.
    #[inline]
    pub fn wall_us(&self) -> u64 {
        let stopped_us = self.stopped_wall_us.load(Ordering::Relaxed);
        if stopped_us != 0 {
            return stopped_us;
        }
        match &self.manual {
            Some(manual) => {
                let ahead_ms = manual.wall_offset_ms.load(Ordering::Relaxed);
                manual
                    .ms
                    .load(Ordering::Relaxed)
                    .saturating_add_signed(ahead_ms)
                    * 1000
            }
            None => SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .map_or(0, |elapsed| elapsed.as_micros() as u64),
        }
    }

    /// The time since the machine booted. Every call reads the kernel's clock, so a process that
    /// was stopped notices the lost time.
    #[inline]
    pub fn boot_time(&self) -> BootTime {
        match &self.manual {
            Some(manual) => BootTime(manual.ms.load(Ordering::Relaxed) * 1_000_000),
            None => system_boot_time(),
        }
    }

    /// The time since this clock was created, which never goes back. It costs one read of the
    /// time-stamp counter where the CPU has an invariant one, so every command can be timed.
    #[inline]
    pub fn mono_time(&self) -> MonoTime {
        MonoTime(self.mono_ns())
    }

    /// [`Self::mono_time`] in nanoseconds, for the statistics that each command adds to.
    #[inline]
    pub fn mono_ns(&self) -> u64 {
        match &self.manual {
            Some(manual) => manual.ms.load(Ordering::Relaxed) * 1_000_000,
            None => self.monotonic.now().duration_since(self.origin).as_nanos() as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates() {
        let second = Duration::from_secs(1);
        let time = BootTime::ZERO + second;

        assert_eq!(time.since(BootTime::ZERO), second);
        assert_eq!(BootTime::ZERO.since(time), Duration::ZERO);
        assert_eq!(time - 2 * second, BootTime::ZERO);
        assert_eq!(time + Duration::MAX, BootTime::MAX);
    }
}
