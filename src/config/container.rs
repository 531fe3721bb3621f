//! The cores and the memory that this process may use, in a container or outside. Also the name of
//! its machine.

use std::sync::LazyLock;

use larder_base::os::{OS, OperatingSystem};

/// The name of the machine, which is that of the pod or the id of the container; empty if it is
/// unknown.
pub(crate) static MACHINE_NAME: LazyLock<String> = LazyLock::new(|| OS.machine_name());

/// [`memory_bytes`] at the first use, or 0, for requests: that function reads several files.
pub static INITIAL_MEMORY_BYTES: LazyLock<u64> = LazyLock::new(|| memory_bytes().unwrap_or(0));

/// Cores available to this process by CPU affinity and cgroup quota; at least 1.
pub(crate) fn cores() -> usize {
    // On Linux the standard library applies the affinity mask and the cgroup quota, rounded down.
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Memory available to this process: the smaller of cgroup limit and physical memory; `None` if
/// both are unknown.
pub fn memory_bytes() -> Option<u64> {
    OS.memory_limit_bytes()
        .into_iter()
        .chain(OS.physical_bytes())
        .min()
}

#[cfg(test)]
mod tests {
    use super::{cores, memory_bytes};

    #[test]
    fn this_machine_has_memory_and_a_core() {
        assert!(cores() >= 1);
        assert!(memory_bytes().is_some_and(|bytes| bytes > 1 << 20));
    }
}
