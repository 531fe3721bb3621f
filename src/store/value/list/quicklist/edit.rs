//! Changes of a quicklist since the last block of the replication log.
//!
//! Some ranges of chunks count as unchanged, and the chunks between them are sent. An edit refers to numbers of
//! elements only. So it applies to any list with the same elements, however they are distributed over chunks.

use std::collections::VecDeque;
use std::ops::Range;

use super::{DeltaStep, ListChunk, QuickList};
use crate::value::dirty_elements::TrackerId;
use crate::value::listpack::PackBuf;

/// Most ranges of unchanged chunks. Beyond it, the shortest one is sent again.
const RANGES_MAX: usize = 8;

/// Chunks that have not changed since a tracker started.
#[derive(Clone, Debug)]
struct KeptRange {
    /// Present numbers of the chunks.
    chunks: Range<usize>,
    /// Number of their first element when the tracker started.
    first: usize,
    elements: usize,
}

/// The changes since a tracker started.
#[derive(Debug)]
pub(super) struct ListEdit {
    tracker: TrackerId,
    /// Length of the list when the tracker started.
    old_len: usize,
    /// In order.
    kept: Vec<KeptRange>,
}

impl ListEdit {
    /// Excludes a chunk that is about to change.
    pub(super) fn exclude(&mut self, chunks: &VecDeque<ListChunk>, number: usize) {
        if let Some(at) = self.kept.iter().position(|kept| kept.chunks.contains(&number)) {
            self.split(chunks, at, number..number + 1);
        }
    }

    /// Adapts the ranges before a chunk is inserted.
    pub(super) fn insert(&mut self, chunks: &VecDeque<ListChunk>, number: usize) {
        let is_inside = |kept: &KeptRange| kept.chunks.start < number && number < kept.chunks.end;
        if let Some(at) = self.kept.iter().position(is_inside) {
            self.split(chunks, at, number..number);
        }
        for kept in self.kept.iter_mut().filter(|kept| kept.chunks.start >= number) {
            kept.chunks = kept.chunks.start + 1..kept.chunks.end + 1;
        }
    }

    /// Adapts the ranges before an excluded chunk is removed.
    pub(super) fn remove(&mut self, number: usize) {
        for kept in self.kept.iter_mut().filter(|kept| kept.chunks.start > number) {
            kept.chunks = kept.chunks.start - 1..kept.chunks.end - 1;
        }
    }

    /// Removes `cut` from the range at `at`.
    fn split(&mut self, chunks: &VecDeque<ListChunk>, at: usize, cut: Range<usize>) {
        let KeptRange { chunks: Range { start, end }, first, elements } = self.kept[at].clone();
        let count = |range: Range<usize>| chunks.range(range).map(ListChunk::count).sum::<usize>();
        let removed = count(cut.clone());
        // Only the shorter side is counted: most lists change at their ends.
        let before = if cut.start - start < end - cut.end {
            count(start..cut.start)
        } else {
            elements - removed - count(cut.end..end)
        };
        let behind = elements - removed - before;
        let parts = [
            KeptRange { chunks: start..cut.start, first, elements: before },
            KeptRange { chunks: cut.end..end, first: first + before + removed, elements: behind },
        ];
        self.kept.splice(at..=at, parts.into_iter().filter(|part| part.elements > 0));
        if self.kept.len() > RANGES_MAX {
            let shortest = (0..self.kept.len()).min_by_key(|&at| self.kept[at].elements);
            if let Some(at) = shortest {
                self.kept.remove(at);
            }
        }
    }
}

impl QuickList {
    /// Starts tracking for the replication log.
    pub fn track_edit(&mut self) -> TrackerId {
        let tracker = TrackerId::unique();
        self.start_edit(tracker);
        tracker
    }

    fn start_edit(&mut self, tracker: TrackerId) {
        let all = KeptRange { chunks: 0..self.chunks.len(), first: 0, elements: self.len };
        let edit = ListEdit { tracker, old_len: self.len, kept: vec![all] };
        self.trackers.0.get_or_insert_default().edit = Some(edit);
    }

    /// Stops tracking for the replication log.
    pub fn stop_tracking_edit(&mut self) {
        if let Some(states) = &mut self.trackers.0 {
            states.edit = None;
            self.release_idle_trackers();
        }
    }

    /// The tracker of the replication log, if there is one.
    pub fn edit_tracker(&self) -> Option<TrackerId> {
        self.trackers.0.as_ref()?.edit.as_ref().map(|edit| edit.tracker)
    }

    /// Whether the list has changed since this tracker started. `None` if it does not track the list.
    pub fn is_edited(&self, tracker: TrackerId) -> Option<bool> {
        let edit = self.trackers.0.as_ref()?.edit.as_ref().filter(|edit| edit.tracker == tracker)?;
        let is_whole =
            |kept: &KeptRange| kept.elements == edit.old_len && kept.chunks == (0..self.chunks.len());
        Some(!edit.kept.first().is_some_and(is_whole))
    }

    /// Passes the changes since this tracker started to `visit`, in numbers of elements, and starts it again.
    /// Elements behind the last step are dropped. Returns the length of the list before these changes, or `None`
    /// if the tracker does not track the list.
    pub fn take_edit(&mut self, tracker: TrackerId, mut visit: impl FnMut(DeltaStep<'_>)) -> Option<usize> {
        let edit = self.trackers.0.as_mut()?.edit.take_if(|edit| edit.tracker == tracker)?;
        let mut next_chunk = 0;
        let mut next_element = 0;
        for KeptRange { chunks, first, elements } in edit.kept {
            self.visit_chunks(next_chunk..chunks.start, &mut visit);
            if first > next_element {
                visit(DeltaStep::Skip(first - next_element));
            }
            visit(DeltaStep::Keep(elements));
            next_chunk = chunks.end;
            next_element = first + elements;
        }
        self.visit_chunks(next_chunk..self.chunks.len(), &mut visit);
        self.start_edit(tracker);
        Some(edit.old_len)
    }

    fn visit_chunks(&self, chunks: Range<usize>, visit: &mut impl FnMut(DeltaStep<'_>)) {
        for chunk in self.chunks.range(chunks) {
            visit(DeltaStep::Add(chunk.pack.as_pack()));
        }
    }

    /// Starts applying an edit. Returns `None`, and changes nothing, if the list has another length than the
    /// source had before the edit.
    pub fn begin_edit(&mut self, old_len: usize) -> Option<EditApplier<'_>> {
        (self.len == old_len).then_some(EditApplier { list: self, position: 0 })
    }

    /// The chunk that begins with the element at `index`. Splits a chunk if necessary.
    fn boundary(&mut self, index: usize) -> usize {
        let Some((number, inner)) = self.locate(index) else { return self.chunks.len() };
        let offset = self.chunks.get(number).and_then(|chunk| chunk.pack.as_pack().seek(inner as i64));
        let Some(offset) = offset else { return number };
        if inner == 0 {
            return number;
        }
        if let Some(behind) = self.edit_chunk(number, |chunk| chunk.split_off(offset)) {
            self.len -= behind.count();
            self.put_chunk(number + 1, behind);
        }
        number + 1
    }
}

/// Applies an edit in place.
#[derive(Debug)]
pub struct EditApplier<'q> {
    list: &'q mut QuickList,
    /// Number of elements that are up to date.
    position: usize,
}

impl EditApplier<'_> {
    /// Drops the next `count` elements. Returns false if there are fewer.
    pub fn skip(&mut self, count: usize) -> bool {
        let fits = count <= self.list.len - self.position;
        if fits {
            self.list.remove_range(self.position, count);
        }
        fits
    }

    /// Keeps the next `count` elements. Returns false if there are fewer.
    pub fn keep(&mut self, count: usize) -> bool {
        let fits = count <= self.list.len - self.position;
        self.position += if fits { count } else { 0 };
        fits
    }

    /// Inserts the elements of a listpack.
    pub fn add(&mut self, pack: PackBuf) {
        let number = self.list.boundary(self.position);
        let before = self.list.len;
        self.list.put_chunk(number, ListChunk::of(pack));
        self.position += self.list.len - before;
    }

    /// Drops the elements behind the last step.
    pub fn finish(self) {
        self.list.remove_range(self.position, usize::MAX);
    }
}
