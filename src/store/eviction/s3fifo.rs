//! S3-FIFO eviction (Yang et al., SOSP 2023) with an adaptive share of the small queue.
//!
//! An access only raises the entry's two-bit frequency: no list changes. A key that returns after
//! its eviction from the small queue shows that this queue was too small; from the main queue, that
//! it was too large. The small queue's target share adapts accordingly, as in ARC (Megiddo and
//! Modha, FAST 2003). Sizes are in bytes, and entries much larger than the mean need more accesses
//! to stay. On twenty traces, this misses 2 % more than the best of thirteen policies chosen per
//! trace. Sampled LRU misses 18 % more.
//!
//! An entry costs 5.1 to 6.5 bytes for its queue position (`fifo`), half a byte for queue and
//! frequency, and 2.3 bytes of ghosts once entries were evicted. Each shard has its own queues.
//! That costs at most 0.3 % more misses, or 1 to 3 % in shards of fewer than a hundred entries.
//! `tests/bench/policy.rs` compares this code with the simulation behind these figures.
//! `keyspace/rounds.rs` keeps the queues of all shards in step.

use super::ages::AgeSample;
use super::decisions::{Candidate, Decisions, MAIN, SMALL};
use super::eras::{Eras, Rank, is_short};
use super::fifo::Fifo;
use crate::entry::{self, Queue};
use crate::memory::arena::{Arena, Handle};
use crate::table::EntryTable;

/// Entries that one slice of eviction examines at most, for all its victims together.
pub(crate) const CANDIDATES_MAX: usize = 1024;

/// Estimated bytes of a pinned entry in the index and the expiry index.
const PINNED_INDEX_BYTES: usize = 12;

/// Bounds and progress of one slice of eviction, under one hold of a shard's lock. By default, only
/// the number of examined entries is bounded.
#[derive(Debug)]
pub struct EvictionSlice {
    /// Entries examined and kept.
    pub(crate) examined: usize,
    pub evicted: usize,
    /// Bytes that the next eviction frees, as far as one batch of victims goes. With 0 it has one
    /// victim.
    pub(crate) wanted_bytes: usize,
    /// The only queue to evict from; `None` leaves the choice to the share of the small queue.
    pub(crate) queue: Option<usize>,
    /// Bytes of entries that the slice may still examine in each queue.
    pub(crate) quota_bytes: [i64; 2],
    /// `volatile-ttl` evicts no entry that expires later than this Unix time.
    pub(crate) deadline_ms: u64,
    /// Whether an exhausted slice rather evicts nothing than an entry that was accessed.
    pub(crate) spares_accessed: bool,
    /// The rank that the slice clears, in place of the choice of the queues.
    pub(crate) cleared_rank: Option<Rank>,
    /// The bound that has ended the slice.
    pub(crate) stop: Option<Stop>,
}

/// A bound that ends a slice although entries may be evicted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stop {
    /// The quota of this queue is spent.
    Quota(usize),
    /// The next victim expires at this Unix time, after the deadline.
    Deadline(u64),
    /// The next victims are those of the lowest [rank](super::eras), in any shard.
    Clearing,
}

impl Default for EvictionSlice {
    fn default() -> Self {
        Self {
            examined: 0,
            evicted: 0,
            wanted_bytes: 0,
            queue: None,
            quota_bytes: [i64::MAX; 2],
            deadline_ms: u64::MAX,
            spares_accessed: false,
            cleared_rank: None,
            stop: None,
        }
    }
}

impl EvictionSlice {
    /// Whether the slice has examined as many entries as it may.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.examined >= CANDIDATES_MAX
    }

    /// Ends the slice after its next victim.
    pub(crate) fn exhaust(&mut self) {
        self.examined = CANDIDATES_MAX;
    }

    /// Ends the slice, so that its caller tries again with the next step of clearing.
    pub(crate) fn stop_for_clearing(&mut self) {
        self.exhaust();
        self.stop = Some(Stop::Clearing);
    }

    /// Counts an entry that is kept; false if the slice may examine no more.
    pub(crate) fn count_examined(&mut self) -> bool {
        if self.is_exhausted() {
            return false;
        }
        self.examined += 1;
        true
    }
}

/// A queue and the total bytes of its entries.
#[derive(Debug)]
struct SizedFifo {
    fifo: Fifo,
    bytes: usize,
}

impl SizedFifo {
    fn new(queue: Queue) -> Self {
        Self {
            fifo: Fifo::new(queue),
            bytes: 0,
        }
    }
}

/// The eviction state of one database in one shard: queues, ghosts and adaptive share.
#[derive(Debug)]
pub(crate) struct S3Fifo {
    small: SizedFifo,
    main: SizedFifo,
    decisions: Decisions,
    /// Memory of the entries in [`Queue::Pinned`].
    pinned_bytes: usize,
}

impl S3Fifo {
    /// Creates empty queues, for standard S3-FIFO if `is_share_fixed`.
    pub(crate) fn new(is_share_fixed: bool) -> Self {
        Self {
            small: SizedFifo::new(Queue::Small),
            main: SizedFifo::new(Queue::Main),
            decisions: Decisions::new(is_share_fixed),
            pinned_bytes: 0,
        }
    }

    /// Switches between the adaptive and the fixed share.
    pub(crate) fn set_share_fixed(&mut self, fixed: bool) {
        self.decisions.set_share_fixed(fixed);
    }

    /// Number of entries in both queues.
    pub(crate) fn entries(&self) -> usize {
        self.small.fifo.entries() + self.main.fifo.entries()
    }

    /// Memory of the pinned entries in bytes.
    pub(crate) fn pinned_bytes(&self) -> usize {
        self.pinned_bytes
    }

    /// Bytes of the entries in the small and in the main queue.
    pub(crate) fn queued_bytes(&self) -> [usize; 2] {
        [self.small.bytes, self.main.bytes]
    }

    /// Bytes by which the small queue exceeds its target share; negative if it is below.
    pub(crate) fn small_surplus_bytes(&self) -> f64 {
        self.decisions.small_surplus_bytes(self.queued_bytes())
    }

    /// Heap memory of queues and ghosts in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let queues = self.small.fifo.bytes() + self.main.fifo.bytes();
        queues + self.decisions.bytes()
    }

    /// Adds a new entry of `bytes`: to the main queue if a ghost remembers its key, else to the
    /// small one.
    pub(crate) fn admit(&mut self, arena: &mut Arena, handle: Handle, hash: u64, bytes: usize) {
        let queue = self.decisions.admit(hash, self.entries());
        self.push(arena, queue, handle, bytes);
    }

    /// Removes an entry from its queue, if it is in one.
    pub(crate) fn remove(&mut self, arena: &mut Arena, handle: Handle, bytes: usize) {
        let Some(queue) = self.queue_mut(entry::queue(arena.cell(handle))) else {
            if entry::queue(arena.cell(handle)) == Queue::Pinned {
                self.pinned_bytes -= bytes + PINNED_INDEX_BYTES;
                entry::set_queue(arena.cell_mut(handle), Queue::None);
            }
            return;
        };
        queue.bytes -= bytes;
        queue.fifo.remove(arena, handle);
    }

    /// Follows an entry that moved to another cell with its header, and whose size may have
    /// changed.
    pub(crate) fn relocated(
        &mut self,
        arena: &Arena,
        to: Handle,
        bytes_before: usize,
        bytes: usize,
    ) {
        let Some(queue) = self.queue_mut(entry::queue(arena.cell(to))) else {
            // No queue has a handle of the entry, but it may count as pinned.
            return self.resized(arena, to, bytes_before, bytes);
        };
        queue.bytes = queue.bytes + bytes - bytes_before;
        queue.fifo.relocated(arena, to);
    }

    /// Updates the size of an entry that changed in place.
    pub(crate) fn resized(
        &mut self,
        arena: &Arena,
        handle: Handle,
        bytes_before: usize,
        bytes: usize,
    ) {
        if let Some(queue) = self.queue_mut(entry::queue(arena.cell(handle))) {
            queue.bytes = queue.bytes + bytes - bytes_before;
        } else if entry::queue(arena.cell(handle)) == Queue::Pinned {
            self.pinned_bytes = self.pinned_bytes + bytes - bytes_before;
        }
    }

    /// Chooses the next victim. The caller must remove it, and then calls
    /// [`S3Fifo::remember_evicted`].
    ///
    /// Returns `None` once the slice is exhausted or has spent its quota. An exhausted slice that
    /// has evicted nothing takes the next entry whatever its frequency, unless it spares such
    /// entries.
    ///
    /// With `eras`, a short entry is a victim only at the lowest rank. If another one is due, the
    /// slice ends, and clearing begins.
    pub(crate) fn next_victim(
        &mut self,
        table: &mut EntryTable,
        eras: Option<&Eras>,
        slice: &mut EvictionSlice,
    ) -> Option<Handle> {
        let mean = (self.small.bytes + self.main.bytes) / self.entries().max(1);
        loop {
            // This check comes before `oldest`, which consumes the entry's position.
            if slice.is_exhausted() && (slice.evicted > 0 || slice.spares_accessed) {
                return None;
            }
            let from_small = match slice.queue {
                Some(queue) => queue == SMALL,
                None => self.decisions.examines_small(self.queued_bytes()),
            };
            let index = if from_small { SMALL } else { MAIN };
            let queue = if from_small {
                &mut self.small
            } else {
                &mut self.main
            };
            // An empty queue must not report a spent quota: the search would return to it in the
            // next round.
            if slice.quota_bytes[index] <= 0 && queue.fifo.entries() > 0 {
                slice.stop = Some(Stop::Quota(index));
                return None;
            }
            let handle = queue.fifo.oldest(&table.arena)?;
            let bytes = table.footprint(handle);
            // A kept entry counts, too. So a shard of hot keys spends its quota without losing any.
            slice.quota_bytes[index] -= bytes as i64;
            let cell = table.arena.cell(handle);
            let frequency = entry::frequency(cell);
            if let Some(eras) = eras.filter(|_| is_short(table, handle)) {
                let rank = eras.first_rank(entry::era(cell)) + 1;
                if rank <= eras.lowest() {
                    return Some(handle);
                }
                self.keep(&mut table.arena, handle, bytes, 0);
                let is_due = frequency == 0 && !from_small;
                if is_due || !slice.count_examined() {
                    // A slice that has found only accessed entries takes the oldest ones instead.
                    eras.clear_below(if is_due { rank } else { eras.lowest() + 1 });
                    slice.stop_for_clearing();
                    return None;
                }
                continue;
            }
            let candidate = Candidate {
                is_in_small: from_small,
                frequency,
                bytes,
            };
            let kept = self.decisions.kept_frequency(candidate, mean);
            let Some(kept) = kept else {
                return Some(handle);
            };
            // The slice has no victim yet and may examine no more entries, so this one goes
            // although it was accessed.
            if !slice.count_examined() {
                return Some(handle);
            }
            self.keep(&mut table.arena, handle, bytes, kept);
        }
    }

    /// Moves a candidate to the end of the main queue.
    fn keep(&mut self, arena: &mut Arena, handle: Handle, bytes: usize, frequency: u8) {
        self.remove(arena, handle, bytes);
        entry::set_frequency(arena.cell_mut(handle), frequency);
        self.push(arena, Queue::Main, handle, bytes);
    }

    /// Adds an evicted key to the ghosts of its former queue.
    pub(crate) fn remember_evicted(&mut self, queue: Queue, hash: u64) {
        self.decisions.remember_evicted(queue, hash, self.entries());
    }

    /// Appends an entry that is in no queue.
    pub(crate) fn push(&mut self, arena: &mut Arena, queue: Queue, handle: Handle, bytes: usize) {
        debug_assert_eq!(
            entry::queue(arena.cell(handle)),
            Queue::None,
            "an entry is in one queue at most"
        );
        // Pinned entries are never examined, so they need no order, and only their bytes are
        // counted.
        if queue == Queue::Pinned {
            self.pinned_bytes += bytes + PINNED_INDEX_BYTES;
            entry::set_queue(arena.cell_mut(handle), queue);
        }
        let Some(queue) = self.queue_mut(queue) else {
            return;
        };
        queue.bytes += bytes;
        queue.fifo.push(arena, handle);
    }

    /// Moves the entry that has just joined the small queue to the place of its age.
    pub(super) fn place_by_age(&mut self, arena: &mut Arena, handle: Handle, ages: &mut AgeSample) {
        let position = ages.position(
            entry::access_clock(arena.cell(handle)),
            self.small.fifo.entries(),
        );
        self.small.fifo.move_last(arena, position);
    }

    fn queue_mut(&mut self, queue: Queue) -> Option<&mut SizedFifo> {
        match queue {
            Queue::None | Queue::Pinned => None,
            Queue::Small => Some(&mut self.small),
            Queue::Main => Some(&mut self.main),
        }
    }

    /// Recounts both queues and returns the number of entries; for tests.
    #[cfg(test)]
    pub(crate) fn validate(
        &self,
        arena: &Arena,
        footprint: impl Fn(&Arena, Handle) -> usize,
    ) -> usize {
        for queue in [&self.small, &self.main] {
            let bytes: usize = queue
                .fifo
                .validate(arena)
                .iter()
                .map(|&handle| footprint(arena, handle))
                .sum();
            assert_eq!(bytes, queue.bytes);
        }
        let used = (0..arena.slab_count()).flat_map(|slab| arena.used_cells(slab, 0));
        let pinned = used.filter(|&handle| entry::queue(arena.cell(handle)) == Queue::Pinned);
        let pinned_bytes: usize = pinned
            .map(|handle| footprint(arena, handle) + PINNED_INDEX_BYTES)
            .sum();
        assert_eq!(pinned_bytes, self.pinned_bytes);
        self.entries()
    }
}
