//! Linux: numbers from `/proc` and from cgroups v1 and v2, and the system calls that only Linux
//! has.

use std::fs::{File, read_to_string};
use std::io;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{Advice, fadvise};
use rustix::time::ClockId;
use socket2::Socket;

use crate::os::{OperatingSystem, count_fds};

/// Values above this mean "no limit": cgroup v1 expresses that as a huge page-rounded number.
const UNLIMITED_BYTES: u64 = 1 << 60;

/// The system for production.
#[derive(Clone, Copy, Debug)]
pub struct Linux;

impl OperatingSystem for Linux {
    #[inline]
    fn boot_clock(&self) -> ClockId {
        ClockId::Boottime
    }

    fn multiplexing_api(&self) -> &'static str {
        "epoll"
    }

    fn machine_name(&self) -> String {
        read_to_string("/proc/sys/kernel/hostname")
            .unwrap_or_default()
            .trim()
            .to_owned()
    }

    fn physical_bytes(&self) -> Option<u64> {
        field_bytes(&read_to_string("/proc/meminfo").ok()?, "MemTotal:")
    }

    fn memory_limit_bytes(&self) -> Option<u64> {
        cgroup_limit_bytes(Path::new("/proc/self/cgroup"), Path::new("/sys/fs/cgroup"))
    }

    fn resident_bytes(&self) -> u64 {
        status_bytes("VmRSS:").unwrap_or(0)
    }

    fn anonymous_bytes(&self) -> u64 {
        // Sandboxes such as gVisor may lack this line.
        status_bytes("RssAnon:").unwrap_or_else(|| self.resident_bytes())
    }

    fn open_fds(&self) -> u64 {
        count_fds("/proc/self/fd")
    }

    fn drop_cached_pages(&self, file: &File) {
        let _ = fadvise(file, 0, None, Advice::DontNeed);
    }

    fn retransmit_evenly(&self, socket: &Socket) {
        // Some sandboxes do not support it.
        let _ = socket.set_tcp_thin_linear_timeouts(true);
    }

    fn set_delivery_timeout(&self, socket: &Socket, limit: Option<Duration>) -> io::Result<()> {
        socket.set_tcp_user_timeout(limit)
    }
}

/// The smallest memory limit from the process's cgroup up to the root.
/// `membership` is the path of `/proc/self/cgroup`, `mount` that of the cgroup file systems.
fn cgroup_limit_bytes(membership: &Path, mount: &Path) -> Option<u64> {
    let text = read_to_string(membership).ok()?;
    let limit_of = |line: &str| {
        let (_, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        if controllers.is_empty() {
            limit_on_path(mount, path, "memory.max")
        } else if controllers.split(',').any(|name| name == "memory") {
            limit_on_path(&mount.join("memory"), path, "memory.limit_in_bytes")
        } else {
            None
        }
    };
    text.lines().filter_map(limit_of).min()
}

/// The smallest limit in `file`, from the cgroup at `path` up to the root.
/// Inside a container, `path` may name host directories that are not mounted; then only the root's
/// file is read.
fn limit_on_path(root: &Path, path: &str, file: &str) -> Option<u64> {
    let limit_of = |directory: &Path| {
        let text = read_to_string(root.join(directory).join(file)).ok()?;
        let bytes: u64 = text.trim().parse().ok()?;
        (bytes < UNLIMITED_BYTES).then_some(bytes)
    };
    let cgroup = Path::new(path.trim_start_matches('/'));
    cgroup.ancestors().filter_map(limit_of).min()
}

/// A size in the status of this process.
fn status_bytes(field: &str) -> Option<u64> {
    field_bytes(&read_to_string("/proc/self/status").ok()?, field)
}

/// The size in a line such as `MemTotal:  2048 kB`.
fn field_bytes(text: &str, field: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(field))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{cgroup_limit_bytes, field_bytes};

    fn limit(membership: &str, files: &[(&str, &str)]) -> Option<u64> {
        let folder = tempfile::tempdir().expect("a temporary folder");
        for (path, text) in files {
            let path = folder.path().join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("folders");
            fs::write(path, text).expect("a file");
        }
        let list = folder.path().join("self");
        fs::write(&list, membership).expect("the membership file");
        cgroup_limit_bytes(&list, folder.path())
    }

    #[test]
    fn cgroup_v2_uses_the_smallest_limit() {
        let files = [("a/memory.max", "536870912\n"), ("a/b/memory.max", "max\n")];
        assert_eq!(limit("0::/a/b\n", &files), Some(536_870_912));
    }

    #[test]
    fn a_container_sees_only_the_root() {
        let files = [("memory.max", "1048576\n")];
        assert_eq!(limit("0::/docker/abc\n", &files), Some(1_048_576));
    }

    #[test]
    fn cgroup_v1_has_its_own_file_and_value_for_no_limit() {
        let limited = [("memory/pod/memory.limit_in_bytes", "2097152\n")];
        assert_eq!(
            limit("5:cpu,cpuacct:/pod\n4:memory:/pod\n", &limited),
            Some(2_097_152)
        );
        let unlimited = [("memory/memory.limit_in_bytes", "9223372036854771712\n")];
        assert_eq!(limit("4:memory:/\n", &unlimited), None);
    }

    #[test]
    fn invalid_files_mean_no_limit() {
        assert_eq!(limit("", &[]), None);
        assert_eq!(limit("garbage\n0::/\n", &[("memory.max", "zzz")]), None);
    }

    #[test]
    fn proc_files_are_parsed() {
        assert_eq!(
            field_bytes("VmPeak:\t  9 kB\nVmRSS:\t    2048 kB\n", "VmRSS:"),
            Some(2 << 20)
        );
        assert_eq!(field_bytes("MemTotal: many\n", "MemTotal:"), None);
        assert_eq!(field_bytes("nothing", "VmRSS:"), None);
    }
}
