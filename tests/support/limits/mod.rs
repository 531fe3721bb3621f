//! The resident memory of a server.

pub mod copies;
pub mod entrances;
pub mod ways;

use std::fs;

pub const MEGABYTE: usize = 1 << 20;
/// The most that the program's code counts. A build for tests has several times as much as a
/// release.
pub const CODE_MAX_BYTES: usize = 8 * MEGABYTE;

/// A size in the status of a process, such as `VmHWM:`.
pub fn status_bytes(process: u32, field: &str) -> usize {
    let status = fs::read_to_string(format!("/proc/{process}/status")).expect("a status");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(field))
        .expect("a field");
    line.trim_end_matches("kB")
        .trim()
        .parse::<usize>()
        .expect("a number")
        << 10
}

/// The highest resident memory of a process since the last reset.
pub fn peak_bytes(process: u32) -> usize {
    status_bytes(process, "VmHWM:")
        - status_bytes(process, "RssFile:").saturating_sub(CODE_MAX_BYTES)
}
