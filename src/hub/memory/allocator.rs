//! jemalloc's statistics, and the release of free memory to the operating system.
//!
//! Without jemalloc as the allocator, numbers are 0 and texts are empty.

use std::sync::LazyLock;

use tikv_jemalloc_ctl::stats_print::{Options, stats_print};
use tikv_jemalloc_ctl::{Access, AsName, arenas, epoch, opt, stats};

use larder_base::lock::Mutex;

/// The arena of [`use_arena_of_values`]. The main thread has it from the start.
const VALUE_ARENA: u32 = 0;
/// The number that stands for the sum of all arenas in the statistics.
const ALL_ARENAS: u32 = 4096;
/// Time until freed pages return to the system in the arena of [`keep_freed_pages_of_thread`].
const KEPT_PAGES_MS: isize = 10_000;

/// Held during a change of the decay times. A purge sets them to 0, and restores them afterwards.
static DECAY_TIMES: Mutex<()> = Mutex::new(());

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

impl AllocatorBytes {
    /// Converts each number.
    pub fn map(self, convert: impl Fn(u64) -> u64) -> Self {
        Self {
            allocated: convert(self.allocated),
            active: convert(self.active),
            resident: convert(self.resident),
            retained: convert(self.retained),
        }
    }
}

/// Reads jemalloc's statistics; all zero if it does not provide them.
pub fn bytes() -> AllocatorBytes {
    // jemalloc updates its statistics only when the epoch advances.
    if epoch::advance().is_err() {
        return AllocatorBytes::default();
    }
    let number =
        |read: Result<usize, tikv_jemalloc_ctl::Error>| read.map_or(0, |bytes| bytes as u64);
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

/// Size classes whose slabs have many free cells.
#[derive(Debug, Default)]
pub(crate) struct SparseClasses {
    /// The sizes of their cells, in ascending order.
    pub sizes: Vec<usize>,
    pub free_bytes: u64,
}

/// The size classes in which more than one of `share` cells is free. Large allocations have pages
/// of their own, and no slab.
pub(crate) fn sparse_classes(share: u64) -> SparseClasses {
    read_sparse_classes(share as usize).unwrap_or_default()
}

fn read_sparse_classes(share: usize) -> tikv_jemalloc_ctl::Result<SparseClasses> {
    epoch::advance()?;
    let mut sparse = SparseClasses::default();
    let bins: u32 = "arenas.nbins\0".name().read()?;
    for bin in 0..bins {
        let slab_cells: u32 = format!("arenas.bin.{bin}.nregs\0").name().read()?;
        let slabs: usize = format!("stats.arenas.{ALL_ARENAS}.bins.{bin}.curslabs\0")
            .name()
            .read()?;
        let used_cells: usize = format!("stats.arenas.{ALL_ARENAS}.bins.{bin}.curregs\0")
            .name()
            .read()?;
        let cells = slabs * slab_cells as usize;
        let free_cells = cells.saturating_sub(used_cells);
        // Fewer free cells than a slab has cannot release one.
        if free_cells > (cells / share).max(slab_cells as usize) {
            let size: usize = format!("arenas.bin.{bin}.size\0").name().read()?;
            sparse.sizes.push(size);
            sparse.free_bytes += (free_cells * size) as u64;
        }
    }
    Ok(sparse)
}

/// Lets the calling thread allocate from the one arena that holds all values. Each thread that
/// stores values must call it.
///
/// A thread fills only the free cells of its own arena. A value that defragmentation moves out of
/// another one takes new memory, long before its old slab is empty. The threads keep their caches,
/// so they seldom take a lock of the arena.
pub fn use_arena_of_values() {
    // This fails only for an arena that does not exist.
    let _ = "thread.arena\0".name().write(VALUE_ARENA);
}

/// Runs `allocate` in an arena whose freed pages are used again, also in a full cache. It is for
/// the buffer of a long value. That does not grow within a command, and its size is
/// [counted](super::resident::ResidentMemory::count_incoming) before, which returns surplus pages.
pub fn with_reused_pages<T>(allocate: impl FnOnce() -> T) -> T {
    static ARENA: LazyLock<Option<u32>> = LazyLock::new(|| "arenas.create\0".name().read().ok());

    let name = "thread.arena\0".name();
    let before: Option<u32> = ARENA.and_then(|arena| name.update(arena).ok());
    let result = allocate();
    if let Some(arena) = before {
        // The arena exists, so this cannot fail.
        let _ = name.write(arena);
    }
    result
}

/// While it exists, the calling thread allocates directly from the arena of values, which it keeps
/// afterwards. Its cache would return the cell that it has just freed, in the same sparse slab.
pub(crate) struct UncachedThread {
    had_cache: bool,
}

impl UncachedThread {
    pub(crate) fn begin() -> Self {
        use_arena_of_values();
        let is_enabled = "thread.tcache.enabled\0".name();
        Self {
            had_cache: is_enabled.read() == Ok(true) && is_enabled.write(false).is_ok(),
        }
    }
}

impl Drop for UncachedThread {
    fn drop(&mut self) {
        if self.had_cache {
            let _ = "thread.tcache.enabled\0".name().write(true);
        }
    }
}

/// Gives the calling thread an arena of its own, whose freed pages return to the system slowly.
/// This is for a thread that holds little memory, but frees large buffers even at rest. Each of
/// them would wake jemalloc's background thread.
pub fn keep_freed_pages_of_thread() -> tikv_jemalloc_ctl::Result<()> {
    let arena: u32 = "arenas.create\0".name().read()?;
    format!("arena.{arena}.dirty_decay_ms\0")
        .name()
        .write(KEPT_PAGES_MS)?;
    "thread.arena\0".name().write(arena)
}

/// Frees the allocations that the calling thread has cached. jemalloc does so only during later
/// allocations of the thread, so one that sleeps for long would keep them.
pub fn flush_cache_of_thread() -> tikv_jemalloc_ctl::Result<()> {
    let is_enabled = "thread.tcache.enabled\0".name();
    is_enabled.write(false)?;
    is_enabled.write(true)
}

/// Returns free pages to the operating system (MEMORY PURGE). Fails if an arena rejects the
/// setting.
pub fn purge() -> tikv_jemalloc_ctl::Result<()> {
    let _alone = DECAY_TIMES.lock();
    (0..arenas::narenas::read()?).try_for_each(purge_arena)
}

/// Sets whether the pages of large allocations return to the system as soon as they are freed, or
/// after the usual time.
pub(crate) fn set_immediate_release(is_immediate: bool) -> tikv_jemalloc_ctl::Result<()> {
    let _alone = DECAY_TIMES.lock();
    let decay_ms: isize = if is_immediate {
        0
    } else {
        "opt.dirty_decay_ms\0".name().read()?
    };
    // The number of their arena follows those of the threads' arenas.
    let name = format!("arena.{}.dirty_decay_ms\0", opt::narenas::read()?);
    name.name().write(decay_ms)
}

fn purge_arena(arena: u32) -> tikv_jemalloc_ctl::Result<()> {
    let name = format!("arena.{arena}.dirty_decay_ms\0");
    let name = name.name();
    // An arena that does not exist yet has no setting.
    let Ok(before_ms) = Access::<isize>::read(name) else {
        return Ok(());
    };
    // A decay time of 0 purges dirty pages immediately; the former value is restored afterwards.
    let purged = Access::<isize>::write(name, 0);
    Access::<isize>::write(name, before_ms).and(purged)
}

#[cfg(test)]
mod tests {
    use super::{bytes, purge, read_sparse_classes, report};

    #[test]
    fn jemalloc_answers() {
        assert!(
            read_sparse_classes(32)
                .expect("statistics")
                .sizes
                .is_sorted()
        );
        purge().expect("purged");
        let now = bytes();
        assert!(now.resident >= now.active && now.active >= now.allocated);
        assert!(report().contains("jemalloc"));
    }
}
