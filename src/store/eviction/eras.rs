//! The promise of the LRU policies: a *short* key outlives the older keys that nobody has touched
//! since its write.
//!
//! Applications invalidate by counters, versions and markers. If one of them were evicted before
//! the pages that it has invalidated, these would come back. S3-FIFO alone does just that, because
//! it keeps a page for its earlier reads.
//!
//! So each entry has the *era* of its last access. An era ends when an eighth of the limit has been
//! filled with new keys. Entries are ordered by their [`Rank`]: by era, and within one the short
//! ones last. S3-FIFO still decides when a short entry is due. But before it goes, eviction
//! *clears* all lower ranks in all shards, one rank after the other. At worst, the policy so
//! becomes LRU.
//!
//! The queues are not ordered by rank, so clearing scans the arena. Each database remembers the
//! lowest rank that its last scan has seen, and needs no scan below that.
//!
//! The promise is exact between a short and a long key. Two short keys of one era leave in the
//! order of their queues.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::entry::{self, EntryKind};
use crate::key::ShardMap;
use crate::memory::arena::Handle;
use crate::shard_set::ShardSet;
use crate::table::EntryTable;
use larder_base::lock::Mutex;

/// The longest value of a short key: a string, or a packed collection.
const SHORT_VALUE_BYTES: usize = 64;
/// Eras in which new keys fill the limit once. Each may cost a scan.
const ERAS_PER_LIMIT: u64 = 8;
/// An entry has one byte for its era. So eviction clears eras of this age, and none begins while
/// one has the highest age.
const AGE_MAX: u64 = 192;

/// Twice the era of an entry, and one more if it is short.
pub(crate) type Rank = u64;

/// Whether the promise holds for an entry.
#[inline(always)]
pub(crate) fn is_short(table: &EntryTable, handle: Handle) -> bool {
    let cell = table.arena.cell(handle);
    match entry::kind(cell) {
        EntryKind::Inline | EntryKind::Packed => entry::payload(cell).len() <= SHORT_VALUE_BYTES,
        EntryKind::Object | EntryKind::Compressed => is_short_elsewhere(table, handle),
    }
}

/// A short value is outside of its entry's payload if it is compressed, or has a long key.
#[inline(never)]
fn is_short_elsewhere(table: &EntryTable, handle: Handle) -> bool {
    let bytes = match table.string(handle) {
        Some(string) => Some(string.len()),
        None => match table.compressed_hash(handle) {
            Some(hash) => Some(hash.plain_bytes()),
            None => table
                .object_value(handle)
                .and_then(|value| value.packed())
                .map(|(_, bytes)| bytes.len()),
        },
    };
    bytes.is_some_and(|bytes| bytes <= SHORT_VALUE_BYTES)
}

/// The eras of the shards whose keys are ordered together. The default has no shards, and promises
/// nothing.
#[derive(Debug, Default)]
pub(crate) struct Eras {
    shards: ShardSet,
    /// It is later than the era of `lowest`, so that clearing never meets new accesses.
    current: AtomicU64,
    /// No evictable entry has a lower rank.
    lowest: AtomicU64,
    is_clearing: AtomicBool,
    /// The atomics change only under this lock, which comes after those of the shards.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    era_bytes: u64,
    filled_bytes: u64,
    /// Clearing goes on until this rank is the lowest.
    wanted: Rank,
    /// The shards that have cleared the lowest rank, and the lowest one that they still have.
    done: ShardSet,
    next: Option<Rank>,
}

impl Eras {
    /// The eras of each shard. A database of a cluster has its own, because it evicts alone when it
    /// outgrows its node.
    pub(crate) fn of_shards(map: &ShardMap) -> Box<[Arc<Self>]> {
        let new = |shards| {
            Arc::new(Self {
                shards,
                current: AtomicU64::new(1),
                ..Self::default()
            })
        };
        let hashed = vec![new(ShardSet::of_range(0..map.hash_shards())); map.hash_shards()];
        hashed
            .into_iter()
            .chain((map.hash_shards()..map.shards()).map(|shard| new(ShardSet::of(shard))))
            .collect()
    }

    pub(crate) fn has_shards(&self) -> bool {
        !self.shards.is_empty()
    }

    pub(crate) fn set_limit(&self, limit_bytes: u64) {
        self.state.lock().era_bytes = limit_bytes / ERAS_PER_LIMIT;
    }

    /// The byte for an entry that is accessed now.
    #[inline(always)]
    pub(crate) fn now(&self) -> u8 {
        self.current.load(Relaxed) as u8
    }

    /// The lowest rank of an entry whose era has this byte.
    #[inline]
    pub(crate) fn first_rank(&self, era: u8) -> Rank {
        let current = self.current.load(Relaxed);
        2 * current.saturating_sub((current as u8).wrapping_sub(era).into())
    }

    pub(crate) fn rank(&self, table: &EntryTable, handle: Handle) -> Rank {
        self.first_rank(entry::era(table.arena.cell(handle))) + Rank::from(is_short(table, handle))
    }

    /// The rank that is cleared next. A short entry may be evicted if it has no higher one.
    #[inline]
    pub(crate) fn lowest(&self) -> Rank {
        self.lowest.load(Relaxed)
    }

    /// The byte of the oldest era whose clearing has not begun.
    pub(crate) fn oldest_whole(&self) -> u8 {
        (self.lowest() / 2 + 1) as u8
    }

    #[inline]
    pub(crate) fn is_clearing(&self) -> bool {
        self.is_clearing.load(Relaxed)
    }

    /// Counts the bytes of new keys.
    pub(crate) fn fill(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.filled_bytes += bytes as u64;
        let current = self.current.load(Relaxed);
        if state.filled_bytes >= state.era_bytes && current - self.lowest() / 2 < u8::MAX.into() {
            state.filled_bytes = 0;
            self.current.store(current + 1, Relaxed);
            drop(state);
            self.clear_below(2 * current.saturating_sub(AGE_MAX));
        }
    }

    /// Lets the next evictions clear all ranks below this one.
    #[cold]
    pub(crate) fn clear_below(&self, rank: Rank) {
        let mut state = self.state.lock();
        state.wanted = state.wanted.max(rank);
        self.is_clearing
            .store(state.wanted > self.lowest(), Relaxed);
    }

    /// Ends the clearing at a change of the policy.
    pub(crate) fn cancel_clearing(&self) {
        self.state.lock().wanted = 0;
        self.is_clearing.store(false, Relaxed);
    }

    /// The shards that may still have entries of the lowest rank.
    pub(crate) fn pending(&self) -> ShardSet {
        self.shards.without(self.state.lock().done)
    }

    /// Records that some shards have cleared the rank `cleared`, and have no entry below `next`.
    pub(crate) fn report(&self, shards: ShardSet, cleared: Rank, next: Rank) {
        let mut state = self.state.lock();
        if cleared != self.lowest() || state.wanted <= cleared {
            return;
        }
        let next = state.next.map_or(next, |other| other.min(next));
        state.next = Some(next);
        state.done |= shards;
        if self.shards.without(state.done).is_empty() {
            state.done = ShardSet::EMPTY;
            state.next = None;
            let lowest = next.min(state.wanted);
            self.current.fetch_max(lowest / 2 + 1, Relaxed);
            self.lowest.store(lowest, Relaxed);
            self.is_clearing.store(state.wanted > lowest, Relaxed);
        }
    }
}

/// The progress of one database in the scan of its arena.
#[derive(Debug, Default)]
pub(crate) struct RankScan {
    /// No entry has a lower rank.
    pub(crate) lowest: Rank,
    /// The same for the entries before the cursor; `None` between two scans.
    seen: Option<Rank>,
    slab: usize,
    cell: usize,
}

impl RankScan {
    /// Cells that one step visits at most.
    const STEP_CELLS: usize = 64;

    /// Whether an entry that moves may get behind the cursor.
    #[inline]
    pub(crate) fn is_running(&self) -> bool {
        self.seen.is_some()
    }

    /// Records an entry that the scan may not visit.
    pub(crate) fn include(&mut self, rank: Rank) {
        self.lowest = self.lowest.min(rank);
        self.seen = self.seen.map(|seen| seen.min(rank));
    }

    /// Visits some cells, and adds their number to `visited`. Returns an entry with at most the
    /// rank `cleared`, which the caller must remove or [include](Self::include).
    pub(crate) fn step(
        &mut self,
        table: &EntryTable,
        eras: &Eras,
        cleared: Rank,
        visited: &mut usize,
    ) -> Option<Handle> {
        // Entries that are added or accessed during the scan have at least this rank.
        let seen = self.seen.get_or_insert_with(|| eras.first_rank(eras.now()));
        *visited += 1;
        if self.slab >= table.arena.slab_count() {
            *self = Self {
                lowest: *seen,
                ..Self::default()
            };
            return None;
        }
        let eras_of_cells = table
            .arena
            .header_bytes(self.slab, self.cell, entry::ERA_AT);
        let cells = eras_of_cells.len().min(Self::STEP_CELLS);
        // Nearly all entries are too young to matter, which their byte alone shows.
        let current = eras.current.load(Relaxed);
        let age_min = current - (*seen).saturating_sub(1).max(cleared) / 2;
        for (offset, era) in eras_of_cells.take(cells).enumerate() {
            if u64::from((current as u8).wrapping_sub(era)) < age_min {
                continue;
            }
            let Some(handle) = table.arena.used_cell(self.slab, self.cell + offset) else {
                continue;
            };
            let rank = eras.rank(table, handle);
            if rank <= cleared {
                self.cell += offset + 1;
                *visited += offset;
                return Some(handle);
            }
            *seen = rank.min(*seen);
        }
        *visited += cells;
        self.cell += cells;
        if cells < Self::STEP_CELLS {
            self.slab += 1;
            self.cell = 0;
        }
        None
    }
}
