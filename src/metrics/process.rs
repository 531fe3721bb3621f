//! Resident memory, CPU time and file descriptors of this process, read from `/proc`.
//!
//! A value that cannot be read is 0.

use rustix::process::{Resource, getrlimit};
use std::fs::{read_dir, read_to_string};

/// Unit of CPU time in `/proc`; 100 on every Linux that Rust supports.
const TICKS_PER_SECOND: f64 = 100.0;

/// Resident memory of this process.
pub fn resident_bytes() -> u64 {
    read_to_string("/proc/self/status").map_or(0, |text| resident_of(&text))
}

fn resident_of(status: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.trim().strip_suffix("kB"));
    kib.and_then(|kib| kib.trim().parse::<u64>().ok()).map_or(0, |kib| kib * 1024)
}

/// CPU time of this process.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct CpuSeconds {
    pub user: f64,
    pub system: f64,
}

/// CPU time of all threads since the start.
pub fn cpu_seconds() -> CpuSeconds {
    read_to_string("/proc/self/stat").ok().and_then(|text| cpu_of(&text)).unwrap_or_default()
}

/// Open file descriptors, without the one that reads the list.
pub fn open_fds() -> u64 {
    read_dir("/proc/self/fd").map_or(0, |list| (list.count() as u64).saturating_sub(1))
}

/// Maximum number of open file descriptors: the soft limit, `ulimit -n`.
pub fn max_fds() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

fn cpu_of(stat: &str) -> Option<CpuSeconds> {
    // The program's name is in parentheses and may contain anything; numeric fields follow it.
    let fields = stat.rsplit_once(')')?.1;
    let mut times = fields.split_whitespace().skip(11).map(|field| field.parse::<f64>().ok());
    let user = times.next()??;
    let system = times.next()??;
    Some(CpuSeconds { user: user / TICKS_PER_SECOND, system: system / TICKS_PER_SECOND })
}

#[cfg(test)]
mod tests {
    use super::{CpuSeconds, cpu_of, cpu_seconds, max_fds, open_fds, resident_bytes, resident_of};

    #[test]
    fn proc_files_are_parsed() {
        assert_eq!(resident_of("VmPeak:\t  9 kB\nVmRSS:\t    2048 kB\n"), 2 << 20);
        assert_eq!(resident_of("nothing"), 0);
        let stat = "7 (a) b)) S 1 7 7 0 -1 4194304 100 0 0 0 250 50 0 0 20 0 1 0 100 1000 200";
        assert_eq!(cpu_of(stat), Some(CpuSeconds { user: 2.5, system: 0.5 }));
        assert_eq!(cpu_of("7 (a"), None);
    }

    #[test]
    fn values_of_this_process_are_positive() {
        assert!(resident_bytes() > 100_000);
        let cpu = cpu_seconds();
        assert!(cpu.user >= 0.0 && cpu.system >= 0.0);
        assert!((3..max_fds()).contains(&open_fds()));
    }
}
