//! Time: the only file that reads the system clocks.
//!
//! All other code receives the time as an argument, so tests control it. Wall time is Unix
//! milliseconds and serves expirations. Monotonic time is nanoseconds from an arbitrary origin and
//! serves durations. Reading it costs one time-stamp counter read where the CPU has an invariant
//! one (quanta), so every command can be timed.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

use crate::os::{OS, OperatingSystem};

/// A source of wall and monotonic time; cheap to clone.
#[derive(Clone, Debug)]
pub struct Clock {
    monotonic: quanta::Clock,
    origin: quanta::Instant,
    manual: Option<Arc<Manual>>,
    /// The wall time in µs after [`Clock::stop_and_advance_wall_ms`]; 0 while it runs.
    stopped_wall_us: Arc<AtomicU64>,
}

/// Nanoseconds since the machine booted, suspension included. Ignores manual clocks.
pub fn system_boot_ns() -> u64 {
    clock_ns(OS.boot_clock())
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

    /// Unix time in milliseconds; 0 if the system clock is set before 1970.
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

    /// Nanoseconds since the machine booted, suspension included. Leases use this clock. Every call
    /// reads the kernel's clock, so a process that was stopped notices the lost time.
    #[inline]
    pub fn boot_ns(&self) -> u64 {
        match &self.manual {
            Some(manual) => manual.ms.load(Ordering::Relaxed) * 1_000_000,
            None => system_boot_ns(),
        }
    }

    /// [`Self::mono_ns`] in ms.
    #[inline]
    pub fn mono_ms(&self) -> u64 {
        self.mono_ns() / 1_000_000
    }

    /// Nanoseconds since this clock was created; never goes back.
    #[inline]
    pub fn mono_ns(&self) -> u64 {
        match &self.manual {
            Some(manual) => manual.ms.load(Ordering::Relaxed) * 1_000_000,
            None => self.monotonic.now().duration_since(self.origin).as_nanos() as u64,
        }
    }
}
