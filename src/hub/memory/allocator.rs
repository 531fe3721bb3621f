//! jemalloc's statistics, and the release of free memory to the operating system.
//!
//! Without jemalloc as the allocator, numbers are 0 and texts are empty.

use tikv_jemalloc_ctl::stats_print::{Options, stats_print};
use tikv_jemalloc_ctl::{Access, AsName, arenas, epoch, opt, stats};

use larder_base::os::{OS, OperatingSystem};

/// Memory in bytes at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AllocatorBytes {
    /// Allocated by the application.
    pub allocated: u64,
    /// In pages with at least one allocation.
    pub active: u64,
    /// In physical memory, including the allocator's own data.
    pub resident: u64,
    /// Address space without physical memory behind it.
    pub retained: u64,
}

/// Reads jemalloc's statistics; all zero if it does not provide them.
pub fn bytes() -> AllocatorBytes {
    // jemalloc updates its statistics only when the epoch advances.
    if epoch::advance().is_err() {
        return AllocatorBytes::default();
    }
    let number = |read: Result<usize, tikv_jemalloc_ctl::Error>| read.map_or(0, |bytes| bytes as u64);
    AllocatorBytes {
        allocated: number(stats::allocated::read()),
        active: number(stats::active::read()),
        resident: number(stats::resident::read()),
        retained: number(stats::retained::read()),
    }
}

/// jemalloc's human-readable report, several kilobytes.
pub fn report() -> String {
    let mut text = Vec::new();
    let options = Options::default();
    let _ = stats_print(&mut text, options);
    String::from_utf8_lossy(&text).into_owned()
}

/// Time until freed pages return to the system, unless `MALLOC_CONF` sets one. At a limit of 256 MB with values of
/// mixed sizes, resident memory is 1.11 times the limit; with the compiled-in second it is up to 1.15 times.
const FREED_PAGES_MS: isize = 100;
/// The same while there is much room. With the shorter time, an overwritten value of 4 MB causes ten times as many page faults.
const LATE_PAGES_MS: isize = 2_000;
/// The same for the arena of [`keep_freed_pages_of_thread`].
const KEPT_PAGES_MS: isize = 10_000;

/// When freed pages return to the system.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PageRelease {
    /// After `LATE_PAGES_MS`.
    Late,
    /// After `FREED_PAGES_MS`, so that the next allocations can reuse them.
    Delayed,
    /// At once. Each large allocation then causes page faults.
    Immediate,
}

/// Sets when freed pages return to the system, unless `MALLOC_CONF` is set.
///
/// Call it regularly. An arena that a thread is just creating misses the setting, and a purge may restore the former one.
pub(crate) fn set_page_release(release: PageRelease) {
    let decay_ms = match release {
        PageRelease::Late => LATE_PAGES_MS,
        PageRelease::Delayed => FREED_PAGES_MS,
        PageRelease::Immediate => 0,
    };
    if std::env::var_os(OS.allocator_variable()).is_some() {
        return;
    }
    let arenas = 0..arenas::narenas::read().unwrap_or(0);
    let names = arenas.map(|arena| format!("arena.{arena}.dirty_decay_ms\0"));
    for name in names.chain(["arenas.dirty_decay_ms\0".to_owned()]) {
        // An arena that does not exist yet has no setting. Writing the same time again would restart the decay.
        if Access::<isize>::read(name.name()).is_ok_and(|ms| ms != decay_ms && ms != KEPT_PAGES_MS) {
            let _ = Access::<isize>::write(name.name(), decay_ms);
        }
    }
}

/// Gives the calling thread an arena of its own, whose freed pages return to the system slowly. This is for a thread that
/// holds little memory, but frees large buffers even at rest. Each of them would wake jemalloc's background thread.
pub fn keep_freed_pages_of_thread() -> tikv_jemalloc_ctl::Result<()> {
    let arena: u32 = "arenas.create\0".name().read()?;
    format!("arena.{arena}.dirty_decay_ms\0").name().write(KEPT_PAGES_MS)?;
    "thread.arena\0".name().write(arena)
}

/// Frees the allocations that the calling thread has cached. jemalloc does so only during later allocations of the thread, so
/// one that sleeps for long would keep them.
pub fn flush_cache_of_thread() -> tikv_jemalloc_ctl::Result<()> {
    let is_enabled = "thread.tcache.enabled\0".name();
    is_enabled.write(false)?;
    is_enabled.write(true)
}

/// Returns free pages to the operating system (MEMORY PURGE). Fails if an arena rejects the setting.
pub fn purge() -> tikv_jemalloc_ctl::Result<()> {
    (0..arenas::narenas::read()?).try_for_each(purge_arena)
}

/// As [`purge`], only for the arena that large allocations share. Its number follows those of the threads' arenas.
pub(crate) fn purge_large() -> tikv_jemalloc_ctl::Result<()> {
    purge_arena(opt::narenas::read()?)
}

fn purge_arena(arena: u32) -> tikv_jemalloc_ctl::Result<()> {
    let name = format!("arena.{arena}.dirty_decay_ms\0");
    let name = name.name();
    // An arena that does not exist yet has no setting.
    let Ok(before_ms) = Access::<isize>::read(name) else { return Ok(()) };
    // A decay time of 0 purges dirty pages immediately; the former value is restored afterwards.
    let purged = Access::<isize>::write(name, 0);
    Access::<isize>::write(name, before_ms).and(purged)
}

#[cfg(test)]
mod tests {
    use tikv_jemalloc_ctl::{Access, AsName};

    use super::{FREED_PAGES_MS, LATE_PAGES_MS, PageRelease, bytes, purge, report, set_page_release};

    #[test]
    fn jemalloc_answers() {
        // A unit test need not have the program's settings, and jemalloc's own default equals `KEPT_PAGES_MS`.
        let setting = "arena.0.dirty_decay_ms\0".name();
        setting.write(LATE_PAGES_MS).expect("the first arena is there");
        set_page_release(PageRelease::Delayed);
        let decay_ms: isize = setting.read().expect("the first arena is there");
        assert!(decay_ms == FREED_PAGES_MS || std::env::var_os("MALLOC_CONF").is_some());
        purge().expect("purged");
        let now = bytes();
        assert!(now.resident >= now.active && now.active >= now.allocated);
        assert!(report().contains("jemalloc"));
    }
}
