//! All that differs between operating systems. No other file names a system, or a path such as
//! `/proc`.
//!
//! Linux is the system for production. `portable` stands in on macOS, for development. Its code
//! also runs on Linux, where the tests of this file compare the two.
//!
//! macOS lacks two things:
//! - A time limit for unacknowledged data. A link to a node that has vanished closes later; its
//!   lease ends on time.
//! - jemalloc's background threads. Freed pages return to the system during later allocations, not
//!   while the server idles.
//!
//! `tests/macos` builds the program for macOS on Linux.

mod allocator;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(test, not(target_os = "linux")))]
mod portable;
pub mod resolver;

use std::fs::{File, read_dir};
use std::io;
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use rustix::process::{Resource, getrlimit};
use rustix::time::ClockId;
use socket2::Socket;

#[cfg(target_os = "linux")]
use self::linux::Linux as Native;
#[cfg(not(target_os = "linux"))]
use self::portable::Portable as Native;

/// The system that the program is built for.
pub const OS: Native = Native;

/// The services of an operating system. A number that cannot be read is `None` or 0, never an
/// error.
pub trait OperatingSystem {
    /// The monotonic clock that keeps running while the machine sleeps, as leases require.
    fn boot_clock(&self) -> ClockId;

    /// The name of the interface by which threads wait for sockets.
    fn multiplexing_api(&self) -> &'static str;

    /// The name of the machine, which is that of the pod or the id of the container; empty if it is
    /// unknown.
    fn machine_name(&self) -> String;

    /// The memory of the machine.
    fn physical_bytes(&self) -> Option<u64>;

    /// The memory limit of the container or service that this process is in.
    fn memory_limit_bytes(&self) -> Option<u64>;

    /// Resident memory of this process.
    fn resident_bytes(&self) -> u64;

    /// Resident memory without the pages of the program's file, which the system may load and drop
    /// at any time. It is all resident memory if the system does not tell them apart.
    fn anonymous_bytes(&self) -> u64 {
        self.resident_bytes()
    }

    /// CPU time of all threads since the start.
    fn cpu_seconds(&self) -> CpuSeconds {
        let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) else {
            return CpuSeconds::default();
        };
        let seconds = |time: TimeVal| time.num_microseconds() as f64 / 1e6;
        CpuSeconds {
            user: seconds(usage.user_time()),
            system: seconds(usage.system_time()),
        }
    }

    /// Open file descriptors of this process.
    fn open_fds(&self) -> u64;

    /// Maximum number of open file descriptors: the soft limit, `ulimit -n`.
    fn max_fds(&self) -> u64 {
        getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
    }

    /// Hints that the synced pages of a file need not stay in memory.
    fn drop_cached_pages(&self, file: &File);

    /// Hints that retransmissions of a TCP connection should keep an even pace.
    fn retransmit_evenly(&self, socket: &Socket);

    /// Ends a TCP connection whose data stays unacknowledged for this long, if the system can.
    /// `None` restores its default.
    ///
    /// # Errors
    /// Those of the system.
    fn set_delivery_timeout(&self, socket: &Socket, limit: Option<Duration>) -> io::Result<()>;
}

/// CPU time of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct CpuSeconds {
    pub user: f64,
    pub system: f64,
}

/// Counts the entries of a directory that lists the open descriptors, without the one that reads
/// the list.
fn count_fds(directory: &str) -> u64 {
    read_dir(directory).map_or(0, |list| (list.count() as u64).saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use rustix::time::clock_gettime;
    use socket2::{Domain, Socket, Type};

    use super::portable::Portable;
    use super::{OS, OperatingSystem};
    use crate::clock::thread_cpu_ns;

    #[test]
    fn each_system_measures_this_process() {
        const HELD_BYTES: u64 = 32 << 20;
        let _held = black_box(vec![1_u8; HELD_BYTES as usize]);
        for system in [&OS as &dyn OperatingSystem, &Portable] {
            let physical_bytes = system.physical_bytes().expect("the size of the memory");
            assert!((HELD_BYTES..physical_bytes).contains(&system.resident_bytes()));
            assert!((HELD_BYTES..physical_bytes).contains(&system.anonymous_bytes()));
            assert!((3..system.max_fds()).contains(&system.open_fds()));
            assert!(clock_gettime(system.boot_clock()).tv_sec > 0);
        }
    }

    #[test]
    fn the_portable_system_agrees_with_the_native_one() {
        assert_eq!(Portable.physical_bytes(), OS.physical_bytes());
        assert_eq!(Portable.machine_name(), OS.machine_name());
    }

    #[test]
    fn the_cpu_time_of_the_process_includes_that_of_a_thread() {
        while thread_cpu_ns() < 50_000_000 {
            black_box((0..1_000_000_u64).map(black_box).sum::<u64>());
        }
        let cpu = OS.cpu_seconds();
        assert!(cpu.user > 0.0 && cpu.user + cpu.system >= 0.04, "{cpu:?}");
    }

    #[test]
    fn the_portable_system_skips_hints() {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        assert!(Portable.set_delivery_timeout(&socket, None).is_ok());
    }
}
