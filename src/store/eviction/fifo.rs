//! A FIFO queue of entries without links: four bytes an entry here, and one in the entry's header.
//!
//! The queue is a list of *segments*, oldest first. A segment is an array of entry handles in
//! insertion order. An entry's header names its queue and segment. Removing an entry only changes
//! its header: its handle stays in the segment as a *stale* one, which readers recognize by the
//! header and skip. An entry that moves to another cell gets a new handle at the end of its
//! segment. Its position thus changes by at most a thirty-second of the queue.
//!
//! Linked lists would take eight bytes an entry, and each removal would wait for the memory of both
//! neighbours.
//!
//! Invariants: every queued entry has an unconsumed handle in the segment that its header names.
//! `live` counts a segment's entries, and only the youngest segment may be empty. There are at most
//! [`SEGMENTS_MAX`] segments. A cell that is reused within the same segment may have a *duplicate*
//! handle, which ages its entry once. A segment's stale handles number at most half of its entries,
//! plus [`STALE_MIN`] and its duplicates.

use crate::entry::{self, Queue};
use crate::memory::arena::{Arena, Handle};

/// Least capacity of a segment, in handles.
const SEGMENT_HANDLES_MIN: usize = 64;
/// A new segment is sized for this share of the queue.
const SEGMENT_SHARE: usize = 32;
/// Most segments: a header has one byte for the segment number.
const SEGMENTS_MAX: usize = 250;
const NO_SEGMENT: u8 = u8::MAX;
/// Stale handles that a segment may always have.
const STALE_MIN: usize = 32;
/// How many handles ahead entries are prefetched while a segment is read.
const PREFETCH_DISTANCE: usize = 16;

const _: () = assert!(SEGMENTS_MAX <= NO_SEGMENT as usize);

#[derive(Debug)]
struct FifoSegment {
    handles: Vec<Handle>,
    /// Handles at the front that were already read.
    consumed: usize,
    /// Entries whose header names this segment.
    live: usize,
    /// Handles after which the next segment begins.
    target: usize,
    /// Surplus handles after the last pruning: duplicates that have not become stale.
    duplicates: usize,
    /// Neighbours by segment number: the next older and the next younger.
    older: u8,
    younger: u8,
}

impl FifoSegment {
    /// An empty segment that becomes the youngest.
    fn new(target: usize, older: u8) -> Self {
        Self {
            handles: Vec::new(),
            consumed: 0,
            live: 0,
            target,
            duplicates: 0,
            older,
            younger: NO_SEGMENT,
        }
    }

    fn bytes(&self) -> usize {
        self.handles.capacity() * size_of::<Handle>()
    }

    fn remaining(&self) -> usize {
        self.handles.len() - self.consumed
    }

    fn push(&mut self, handle: Handle) {
        let len = self.handles.len();
        if len == self.handles.capacity() {
            // Grows to the target at most, then in small steps: spare capacity of hundreds of
            // segments adds up.
            let more = if len < self.target {
                len.max(SEGMENT_HANDLES_MIN / 4).min(self.target - len)
            } else {
                len / 16 + 16
            };
            self.handles.reserve_exact(more);
        }
        self.handles.push(handle);
    }

    /// Removes stale handles if there are many.
    fn prune_if_stale(&mut self, arena: &Arena, holds: impl Fn(&[u8]) -> bool) {
        if self.remaining() > self.live + self.live / 2 + STALE_MIN + self.duplicates {
            let mut kept = 0;
            let from = self.consumed;
            for at in from..self.handles.len() {
                if let Some(&ahead) = self.handles.get(at + PREFETCH_DISTANCE) {
                    arena.prefetch(ahead);
                }
                let handle = self.handles[at];
                if arena.peek(handle).is_some_and(&holds) {
                    self.handles[kept] = handle;
                    kept += 1;
                }
            }
            self.handles.truncate(kept);
            self.consumed = 0;
            if self.handles.capacity() > kept + kept / 4 {
                self.handles.shrink_to(kept + kept / 16);
            }
            // Pruning cannot remove duplicates. Without this allowance, each further removal would
            // prune again.
            self.duplicates = kept.saturating_sub(self.live);
        }
    }
}

/// A FIFO queue of entries; see the module.
#[derive(Debug)]
pub(crate) struct Fifo {
    /// The queue's name in entry headers.
    queue: Queue,
    /// By segment number. Vacant segments hold no handles.
    segments: Vec<FifoSegment>,
    /// Unused segment numbers.
    vacant: Vec<u8>,
    oldest: u8,
    youngest: u8,
    entries: usize,
    handle_bytes: usize,
}

impl Fifo {
    pub(crate) fn new(queue: Queue) -> Self {
        let segments = Vec::new();
        let vacant = Vec::new();
        Self {
            queue,
            segments,
            vacant,
            oldest: NO_SEGMENT,
            youngest: NO_SEGMENT,
            entries: 0,
            handle_bytes: 0,
        }
    }

    pub(crate) fn entries(&self) -> usize {
        self.entries
    }

    /// Heap memory in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.handle_bytes
            + self.segments.capacity() * size_of::<FifoSegment>()
            + self.vacant.capacity()
    }

    /// Appends an entry that is in no queue.
    pub(crate) fn push(&mut self, arena: &mut Arena, handle: Handle) {
        if self
            .segments
            .get(self.youngest as usize)
            .is_none_or(|segment| segment.handles.len() >= segment.target)
        {
            self.add_segment(arena);
        }
        self.entries += 1;
        self.add_to_segment(arena, handle, self.youngest);
    }

    /// Moves the entry that was just pushed forward, so that about `position` entries are before
    /// it.
    pub(crate) fn move_last(&mut self, arena: &mut Arena, mut position: usize) {
        // A queue that begins with such entries first needs segments to sort them into.
        if self.segments.len() - self.vacant.len() < SEGMENT_SHARE {
            return self.add_segment(arena);
        }
        // The work on a segment grows with its size, so a full one passes the entry on.
        let live_max = 4 * (self.entries / SEGMENT_SHARE).max(SEGMENT_HANDLES_MIN);
        let mut segment_id = self.oldest;
        while segment_id != self.youngest {
            let segment = &self.segments[segment_id as usize];
            if position < segment.live && segment.live < live_max {
                break;
            }
            position = position.saturating_sub(segment.live);
            segment_id = segment.younger;
        }
        let youngest = &mut self.segments[self.youngest as usize];
        let Some(handle) = youngest.handles.pop() else {
            return;
        };
        youngest.live -= 1;
        self.add_to_segment(arena, handle, segment_id);
        // An insertion would move the rest of the segment. This way, the displaced entry only stays
        // a little longer.
        let FifoSegment {
            handles, consumed, ..
        } = &mut self.segments[segment_id as usize];
        let last = handles.len() - 1;
        handles.swap((*consumed + position).min(last), last);
    }

    #[inline(always)]
    fn add_to_segment(&mut self, arena: &mut Arena, handle: Handle, segment_id: u8) {
        let cell = arena.cell_mut(handle);
        entry::set_queue(cell, self.queue);
        entry::set_segment_id(cell, segment_id);
        self.edit_segment(segment_id, |segment| {
            segment.live += 1;
            segment.push(handle);
        });
    }

    /// Follows an entry of this queue that moved to another cell with its header.
    pub(crate) fn relocated(&mut self, arena: &Arena, handle: Handle) {
        let queue = self.queue;
        let segment_id = entry::segment_id(arena.cell(handle));
        self.edit_segment(segment_id, |segment| {
            segment.push(handle);
            segment.prune_if_stale(arena, |cell| belongs_to(cell, queue, segment_id));
        });
    }

    /// Removes an entry from this queue.
    pub(crate) fn remove(&mut self, arena: &mut Arena, handle: Handle) {
        let cell = arena.cell_mut(handle);
        let queue = self.queue;
        let segment_id = entry::segment_id(cell);
        debug_assert_eq!(entry::queue(cell), queue);
        // This makes the handle in the segment stale, without a search for it.
        entry::set_queue(cell, Queue::None);
        self.entries -= 1;
        self.edit_segment(segment_id, |segment| {
            segment.live -= 1;
            if segment.live == 0 {
                segment.handles = Vec::new();
                segment.consumed = 0;
                segment.duplicates = 0;
            } else {
                segment.prune_if_stale(arena, |cell| belongs_to(cell, queue, segment_id));
            }
        });
        // The youngest segment stays although it is empty, because the next entry goes there.
        if segment_id != self.youngest && self.segments[segment_id as usize].live == 0 {
            self.remove_segment(segment_id);
        }
    }

    /// Reads the oldest entry. The caller must remove it from the queue at once, because its handle
    /// is consumed.
    pub(crate) fn oldest(&mut self, arena: &Arena) -> Option<Handle> {
        let queue = self.queue;
        let segment_id = self.oldest;
        let segment = self.segments.get_mut(segment_id as usize)?;
        while let Some(&handle) = segment.handles.get(segment.consumed) {
            if let Some(&ahead) = segment.handles.get(segment.consumed + PREFETCH_DISTANCE) {
                arena.prefetch(ahead);
            }
            segment.consumed += 1;
            if arena
                .peek(handle)
                .is_some_and(|cell| belongs_to(cell, queue, segment_id))
            {
                return Some(handle);
            }
        }
        debug_assert_eq!(segment.live, 0, "an entry has no handle");
        None
    }

    /// Adds the youngest segment. If all numbers are in use, the two smallest neighbours are merged
    /// first.
    fn add_segment(&mut self, arena: &mut Arena) {
        if self.vacant.is_empty() && self.segments.len() == SEGMENTS_MAX {
            self.merge_smallest(arena);
        }
        let segment = FifoSegment::new(
            (self.entries / SEGMENT_SHARE).max(SEGMENT_HANDLES_MIN),
            self.youngest,
        );
        let segment_id = match self.vacant.pop() {
            Some(segment_id) => {
                self.segments[segment_id as usize] = segment;
                segment_id
            }
            None => {
                self.segments.push(segment);
                (self.segments.len() - 1) as u8
            }
        };
        match self.segments.get_mut(self.youngest as usize) {
            Some(before) => before.younger = segment_id,
            None => self.oldest = segment_id,
        }
        self.youngest = segment_id;
    }

    /// Unlinks a segment without entries.
    fn remove_segment(&mut self, segment_id: u8) {
        let FifoSegment { older, younger, .. } = self.segments[segment_id as usize];
        match self.segments.get_mut(older as usize) {
            Some(segment) => segment.younger = younger,
            None => self.oldest = younger,
        }
        match self.segments.get_mut(younger as usize) {
            Some(segment) => segment.older = older,
            None => self.youngest = older,
        }
        self.edit_segment(segment_id, |segment| segment.handles = Vec::new());
        self.vacant.push(segment_id);
    }

    fn merge_smallest(&mut self, arena: &mut Arena) {
        let left = |segment_id: u8| self.segments[segment_id as usize].remaining();
        let row = std::iter::successors(Some(self.oldest), |&segment_id| {
            Some(self.segments[segment_id as usize].younger)
        });
        let row =
            row.take_while(|&segment_id| self.segments[segment_id as usize].younger != NO_SEGMENT);
        let Some(segment_id) = row.min_by_key(|&segment_id| {
            left(segment_id) + left(self.segments[segment_id as usize].younger)
        }) else {
            return;
        };
        let into = self.segments[segment_id as usize].younger;
        let mut handles = std::mem::take(&mut self.segments[segment_id as usize].handles);
        self.handle_bytes -= handles.capacity() * size_of::<Handle>();
        handles.drain(..std::mem::take(&mut self.segments[segment_id as usize].consumed));
        handles.retain(|&handle| {
            let stays = arena
                .peek(handle)
                .is_some_and(|cell| belongs_to(cell, self.queue, segment_id));
            if stays {
                entry::set_segment_id(arena.cell_mut(handle), into);
            }
            stays
        });
        let live = std::mem::take(&mut self.segments[segment_id as usize].live);
        self.edit_segment(into, |segment| {
            handles.extend_from_slice(&segment.handles[segment.consumed..]);
            segment.consumed = 0;
            segment.live += live;
            segment.handles = handles;
        });
        self.remove_segment(segment_id);
    }

    fn edit_segment(&mut self, segment_id: u8, change: impl FnOnce(&mut FifoSegment)) {
        let Some(segment) = self.segments.get_mut(segment_id as usize) else {
            debug_assert!(false, "an entry names an unknown segment");
            return;
        };
        let before = segment.bytes();
        change(segment);
        self.handle_bytes = self.handle_bytes + segment.bytes() - before;
    }

    /// Recounts everything and returns the entries; for tests.
    #[cfg(test)]
    pub(crate) fn validate(&self, arena: &Arena) -> Vec<Handle> {
        let mut all = Vec::new();
        assert_eq!(
            self.handle_bytes,
            self.segments.iter().map(FifoSegment::bytes).sum::<usize>()
        );
        let mut segment_id = self.oldest;
        let mut older = NO_SEGMENT;
        let mut seen = 0;
        while let Some(segment) = self.segments.get(segment_id as usize) {
            assert_eq!(segment.older, older);
            assert!(segment.live > 0 || segment_id == self.youngest);
            let valid = |&&handle: &&Handle| {
                arena
                    .peek(handle)
                    .is_some_and(|cell| belongs_to(cell, self.queue, segment_id))
            };
            let mut handles: Vec<Handle> = segment.handles[segment.consumed..]
                .iter()
                .filter(valid)
                .copied()
                .collect();
            handles.sort_unstable();
            handles.dedup();
            assert_eq!(handles.len(), segment.live);
            all.extend(handles);
            older = segment_id;
            segment_id = segment.younger;
            seen += 1;
        }
        assert_eq!(
            (older, seen + self.vacant.len()),
            (self.youngest, self.segments.len())
        );
        assert_eq!(all.len(), self.entries);
        all
    }
}

fn belongs_to(cell: &[u8], queue: Queue, segment_id: u8) -> bool {
    entry::queue(cell) == queue && entry::segment_id(cell) == segment_id
}

#[cfg(test)]
mod tests {
    use super::{Fifo, SEGMENTS_MAX, STALE_MIN};
    use crate::entry::{self, Queue};
    use crate::memory::arena::{Arena, Handle};
    use larder_base::rng::Rng;

    /// Allocates an entry that is in no queue, with the number at its end.
    fn entry_of(arena: &mut Arena, number: u32) -> Handle {
        let handle = arena.allocate(20).expect("room");
        let cell = arena.cell_mut(handle);
        entry::reset(cell, 0);
        cell[0] |= 1;
        cell[16..20].copy_from_slice(&number.to_le_bytes());
        handle
    }

    fn number_of(arena: &Arena, handle: Handle) -> u32 {
        u32::from_le_bytes(arena.cell(handle)[16..20].try_into().expect("four bytes"))
    }

    fn drain(fifo: &mut Fifo, arena: &mut Arena) -> Vec<u32> {
        let mut numbers = Vec::new();
        while let Some(handle) = fifo.oldest(arena) {
            fifo.remove(arena, handle);
            numbers.push(number_of(arena, handle));
        }
        numbers
    }

    #[test]
    fn entries_leave_in_insertion_order() {
        let mut arena = Arena::default();
        let mut fifo = Fifo::new(Queue::Main);
        let mut rng = Rng::seeded(1);
        let handles: Vec<Handle> = (0..30_000)
            .map(|number| entry_of(&mut arena, number))
            .collect();
        let mut expected = Vec::new();
        for (number, &handle) in handles.iter().enumerate() {
            fifo.push(&mut arena, handle);
            if number % 3 != 0 {
                fifo.remove(&mut arena, handle);
            } else {
                expected.push(number as u32);
            }
        }
        fifo.validate(&arena);
        // The cells are not freed, so there are no duplicates.
        expected.retain(|&number| {
            let stays = rng.below(4) > 0;
            if !stays {
                fifo.remove(&mut arena, handles[number as usize]);
            }
            stays
        });
        fifo.validate(&arena);
        let handles: usize = fifo
            .segments
            .iter()
            .map(super::FifoSegment::remaining)
            .sum();
        assert!(
            handles <= expected.len() * 3 / 2 + fifo.segments.len() * STALE_MIN,
            "{handles} handles"
        );
        assert_eq!(drain(&mut fifo, &mut arena), expected);
        assert_eq!((fifo.entries(), fifo.validate(&arena).len()), (0, 0));
    }

    /// A few permanent entries keep many segments alive: these are merged in order.
    #[test]
    fn permanent_entries_do_not_use_up_the_segments() {
        let mut arena = Arena::default();
        let mut fifo = Fifo::new(Queue::Small);
        let mut rng = Rng::seeded(2);
        let mut permanent = Vec::new();
        let mut temporary = Vec::new();
        for number in 0..200_000u32 {
            let handle = entry_of(&mut arena, number);
            fifo.push(&mut arena, handle);
            if number % 500 == 0 {
                permanent.push(number);
            } else {
                temporary.push(handle);
            }
            if temporary.len() > 2000 {
                let gone = temporary.swap_remove(rng.below(2000) as usize);
                fifo.remove(&mut arena, gone);
                arena.free(gone);
            }
            if number % 20_000 == 0 {
                fifo.validate(&arena);
            }
        }
        assert_eq!(fifo.segments.len(), SEGMENTS_MAX);
        let handles: usize = fifo
            .segments
            .iter()
            .map(super::FifoSegment::remaining)
            .sum();
        assert!(
            handles < 2 * (fifo.entries() + SEGMENTS_MAX * STALE_MIN),
            "{handles} handles for {}",
            fifo.entries()
        );
        for handle in temporary {
            fifo.remove(&mut arena, handle);
            arena.free(handle);
        }
        fifo.validate(&arena);
        assert_eq!(drain(&mut fifo, &mut arena), permanent);
    }

    #[test]
    fn a_relocated_entry_keeps_its_position_roughly() {
        let mut arena = Arena::default();
        let mut fifo = Fifo::new(Queue::Main);
        let mut rng = Rng::seeded(3);
        let mut handles: Vec<Handle> = (0..10_000)
            .map(|number| entry_of(&mut arena, number))
            .collect();
        for &handle in &handles {
            fifo.push(&mut arena, handle);
        }
        for _ in 0..100_000 {
            let at = rng.below(handles.len() as u64) as usize;
            let old = handles[at];
            let new = arena.allocate(20).expect("room");
            let header = entry::header(arena.cell(old));
            let number = number_of(&arena, old);
            entry::copy_access_stats(arena.cell_mut(new), &header);
            let cell = arena.cell_mut(new);
            cell[0] |= 1;
            cell[16..20].copy_from_slice(&number.to_le_bytes());
            arena.free(old);
            fifo.relocated(&arena, new);
            handles[at] = new;
        }
        fifo.validate(&arena);
        let numbers = drain(&mut fifo, &mut arena);
        assert_eq!(numbers.len(), handles.len());
        let off = |(at, &number): (usize, &u32)| (number as usize).abs_diff(at);
        let worst = numbers.iter().enumerate().map(off).max();
        assert!(
            worst < Some(handles.len() / 16),
            "an entry is {worst:?} places from where it was"
        );
    }
}
