//! macOS, by calls of POSIX and by the crate sysinfo.

use std::fs::File;
use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::time::ClockId;
use socket2::Socket;
use sysinfo::{MemoryRefreshKind, Pid, Process, ProcessRefreshKind, ProcessesToUpdate, System};

use crate::lock::Mutex;
use crate::os::{OperatingSystem, count_fds};

/// sysinfo's view of the machine. Each new one would take a reference to a port of the kernel, and
/// never release it. `None` on a system that sysinfo does not support.
static SYSTEM: LazyLock<Option<Mutex<System>>> =
    LazyLock::new(|| System::new().ok().map(Mutex::new));

/// A system without the extensions of Linux.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(
    target_os = "linux",
    expect(unreachable_pub, reason = "on Linux, only the tests use it")
)]
pub struct Portable;

impl OperatingSystem for Portable {
    /// On macOS this clock counts sleep, unlike the one behind Rust's `Instant`.
    #[inline]
    fn boot_clock(&self) -> ClockId {
        ClockId::Monotonic
    }

    fn multiplexing_api(&self) -> &'static str {
        "kqueue"
    }

    fn machine_name(&self) -> String {
        System::host_name().unwrap_or_default()
    }

    fn physical_bytes(&self) -> Option<u64> {
        let mut system = SYSTEM.as_ref()?.lock();
        system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
        Some(system.total_memory()).filter(|bytes| *bytes > 0)
    }

    fn memory_limit_bytes(&self) -> Option<u64> {
        None
    }

    fn resident_bytes(&self) -> u64 {
        let own = Pid::from_u32(std::process::id());
        let only_memory = ProcessRefreshKind::nothing().without_tasks().with_memory();
        let Some(mut system) = SYSTEM.as_ref().map(Mutex::lock) else {
            return 0;
        };
        system.refresh_processes_specifics(ProcessesToUpdate::Some(&[own]), false, only_memory);
        system.process(own).map_or(0, Process::memory)
    }

    fn open_fds(&self) -> u64 {
        count_fds("/dev/fd")
    }

    fn drop_cached_pages(&self, _: &File) {}

    fn retransmit_evenly(&self, _: &Socket) {}

    fn set_delivery_timeout(&self, _: &Socket, _: Option<Duration>) -> io::Result<()> {
        Ok(())
    }
}
