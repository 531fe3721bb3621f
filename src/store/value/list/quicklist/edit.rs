//! Changes of a quicklist, for another node that has a copy of it.
//!
//! Some ranges of chunks count as unchanged, and the chunks between them are sent. An edit refers
//! to numbers of elements only. So it applies to any list with the same elements, however they are
//! distributed over chunks.
//!
//! An edit may carry only some of the new chunks. The copy then lacks the others until a later edit
//! brings them. A migration sends a large list in this way.

use std::collections::VecDeque;
use std::ops::Range;

use super::{ChunkRef, ListChunk, NewChunk, QuickList};
use crate::value::compressed::CompressedElements;
use crate::value::dirty_elements::{Tracker, TrackerId};

/// Most ranges of unchanged chunks. Beyond it, the shortest one is sent again.
const RANGES_MAX: usize = 1024;

/// One instruction of an edit. Its numbers count elements.
#[derive(Clone, Copy, Debug)]
pub(crate) enum EditStep<'a> {
    /// Drop this much of the copy.
    Skip(usize),
    /// Keep this much of the copy.
    Keep(usize),
    Add(ChunkRef<'a>),
}

/// Chunks that a copy has, and that have not changed since it got them.
#[derive(Clone, Debug)]
pub(super) struct KeptRange {
    /// Present numbers of the chunks.
    pub(super) chunks: Range<usize>,
    /// Number of their first element in the copy.
    pub(super) first: usize,
    pub(super) elements: usize,
}

/// The state of a copy after the last edit.
#[derive(Debug, Default)]
pub(in crate::value) struct CopyState {
    /// Number of elements in the copy.
    pub(super) len: usize,
    /// In order, and none is empty.
    pub(super) kept: Vec<KeptRange>,
}

impl CopyState {
    /// Notes that the copy continues with these chunks.
    fn append(&mut self, chunks: Range<usize>, elements: usize) {
        match self.kept.last_mut() {
            _ if elements == 0 => {}
            Some(last) if last.chunks.end == chunks.start => {
                last.chunks.end = chunks.end;
                last.elements += elements;
            }
            _ => self.kept.push(KeptRange {
                chunks,
                first: self.len,
                elements,
            }),
        }
        self.len += elements;
    }

    /// Adds chunks to the copy until `left_bytes` are used up.
    fn add(
        &mut self,
        chunks: &VecDeque<ListChunk>,
        compressed: &CompressedElements,
        numbers: Range<usize>,
        left_bytes: &mut usize,
        visit: &mut impl FnMut(EditStep<'_>),
    ) {
        for number in numbers {
            if *left_bytes == 0 {
                return;
            }
            let chunk = &chunks[number];
            *left_bytes = left_bytes.saturating_sub(chunk.plain_len());
            visit(EditStep::Add(chunk.as_ref(compressed)));
            self.append(number..number + 1, chunk.count());
        }
    }

    /// Position in `kept` of the range that has a chunk.
    fn range_of(&self, number: usize) -> Option<usize> {
        let at = self.kept.partition_point(|kept| kept.chunks.end <= number);
        self.kept.get(at)?.chunks.contains(&number).then_some(at)
    }

    /// Excludes a chunk that is about to change.
    fn exclude(&mut self, chunks: &VecDeque<ListChunk>, number: usize) {
        if let Some(at) = self.range_of(number) {
            self.split(chunks, at, number..number + 1);
        }
    }

    /// Adapts the ranges before a chunk is inserted.
    fn insert(&mut self, chunks: &VecDeque<ListChunk>, number: usize) {
        if let Some(at) = self.range_of(number) {
            self.split(chunks, at, number..number);
        }
        for kept in self
            .kept
            .iter_mut()
            .filter(|kept| kept.chunks.start >= number)
        {
            kept.chunks = kept.chunks.start + 1..kept.chunks.end + 1;
        }
    }

    /// Adapts the ranges before excluded chunks are removed.
    fn remove(&mut self, numbers: &Range<usize>) {
        for kept in self
            .kept
            .iter_mut()
            .filter(|kept| kept.chunks.start >= numbers.end)
        {
            kept.chunks = kept.chunks.start - numbers.len()..kept.chunks.end - numbers.len();
        }
    }

    /// Removes `cut` from the range at `at`.
    fn split(&mut self, chunks: &VecDeque<ListChunk>, at: usize, cut: Range<usize>) {
        let KeptRange {
            chunks: Range { start, end },
            first,
            elements,
        } = self.kept[at].clone();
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
            KeptRange {
                chunks: start..cut.start,
                first,
                elements: before,
            },
            KeptRange {
                chunks: cut.end..end,
                first: first + before + removed,
                elements: behind,
            },
        ];
        self.kept
            .splice(at..=at, parts.into_iter().filter(|part| part.elements > 0));
        while self.kept.len() > RANGES_MAX
            && let Some(shortest) = (0..self.kept.len()).min_by_key(|&at| self.kept[at].elements)
        {
            self.kept.remove(shortest);
        }
    }
}

impl QuickList {
    /// Records that a chunk is about to change.
    #[inline]
    pub(super) fn mark_changed(&mut self, number: usize) {
        if self.trackers.is_tracked() {
            self.exclude_chunk(number);
        }
    }

    #[cold]
    fn exclude_chunk(&mut self, number: usize) {
        for copy in self.trackers.iter_mut() {
            copy.exclude(&self.chunks, number);
        }
    }

    /// Records that chunks are about to be removed.
    pub(super) fn mark_removed(&mut self, numbers: Range<usize>) {
        for copy in self.trackers.iter_mut() {
            for number in numbers.clone() {
                copy.exclude(&self.chunks, number);
            }
            copy.remove(&numbers);
        }
    }

    /// Records that a chunk is about to be inserted.
    pub(super) fn mark_inserted(&mut self, number: usize) {
        for copy in self.trackers.iter_mut() {
            copy.insert(&self.chunks, number);
        }
    }

    /// Starts tracking for a copy that has the whole list. This replaces the previous tracker with
    /// the same purpose.
    pub fn track_changes(&mut self, tracker: Tracker) -> TrackerId {
        let id = TrackerId::unique();
        let mut copy = CopyState::default();
        copy.append(0..self.chunks.len(), self.len);
        self.trackers.start_with(tracker, id, copy);
        id
    }

    /// Notes that the copy of [`Tracker::Copy`] has only the first chunk, and returns that chunk.
    /// `None` if there is no such tracker.
    pub(crate) fn begin_copy(&mut self) -> Option<ChunkRef<'_>> {
        let copy = self
            .trackers
            .get_mut(self.trackers.tracker(Tracker::Copy)?)?;
        let first = self.chunks.front()?;
        *copy = CopyState::default();
        copy.append(0..1, first.count());
        Some(first.as_ref(&self.compressed))
    }

    /// Number of chunks that a copy lacks, plus one if it has elements to drop. `None` if the
    /// tracker does not track this list.
    pub(crate) fn changed_len(&self, id: TrackerId) -> Option<usize> {
        let copy = self.trackers.get(id)?;
        let kept_chunks: usize = copy.kept.iter().map(|kept| kept.chunks.len()).sum();
        let kept_elements: usize = copy.kept.iter().map(|kept| kept.elements).sum();
        Some(self.chunks.len() - kept_chunks + usize::from(kept_elements < copy.len))
    }

    /// Passes the steps of the next edit to `visit`, with about `bytes` of new chunks at most.
    /// Elements behind the last step are dropped. Returns the length of the copy before this edit,
    /// or `None` if the tracker does not track this list.
    pub(crate) fn take_edit(
        &mut self,
        id: TrackerId,
        mut bytes: usize,
        mut visit: impl FnMut(EditStep<'_>),
    ) -> Option<usize> {
        let copy = self.trackers.get_mut(id)?;
        let old = std::mem::take(copy);
        let mut next_chunk = 0;
        let mut next_element = 0;
        for KeptRange {
            chunks,
            first,
            elements,
        } in old.kept
        {
            copy.add(
                &self.chunks,
                &self.compressed,
                next_chunk..chunks.start,
                &mut bytes,
                &mut visit,
            );
            if first > next_element {
                visit(EditStep::Skip(first - next_element));
            }
            visit(EditStep::Keep(elements));
            next_chunk = chunks.end;
            next_element = first + elements;
            copy.append(chunks, elements);
        }
        copy.add(
            &self.chunks,
            &self.compressed,
            next_chunk..self.chunks.len(),
            &mut bytes,
            &mut visit,
        );
        Some(old.len)
    }

    /// Starts applying an edit. Returns `None`, and changes nothing, if the list has another length
    /// than the source expects.
    pub(crate) fn begin_edit(&mut self, old_len: usize) -> Option<EditApplier<'_>> {
        (self.len == old_len).then_some(EditApplier {
            list: self,
            position: 0,
        })
    }

    /// The chunk that begins with the element at `index`. Splits a chunk if necessary.
    fn boundary(&mut self, index: usize) -> usize {
        let Some((number, inner)) = self.locate(index) else {
            return self.chunks.len();
        };
        match self.chunks[number].seek(inner) {
            Some(at) if inner > 0 => {
                self.split_chunk(number, at);
                number + 1
            }
            _ => number,
        }
    }
}

/// Applies an edit in place.
#[derive(Debug)]
pub(crate) struct EditApplier<'q> {
    list: &'q mut QuickList,
    /// Number of elements that are up to date.
    position: usize,
}

impl EditApplier<'_> {
    /// Drops the next `count` elements. Returns false if there are fewer.
    pub(crate) fn skip(&mut self, count: usize) -> bool {
        let fits = count <= self.list.len - self.position;
        if fits {
            self.list.remove_range(self.position, count);
        }
        fits
    }

    /// Keeps the next `count` elements. Returns false if there are fewer.
    pub(crate) fn keep(&mut self, count: usize) -> bool {
        let fits = count <= self.list.len - self.position;
        self.position += if fits { count } else { 0 };
        fits
    }

    /// Inserts a chunk.
    pub(crate) fn add(&mut self, chunk: NewChunk) {
        let number = self.list.boundary(self.position);
        let before = self.list.len;
        let chunk = chunk.adopt(&mut self.list.compressed);
        self.list.put_chunk(number, chunk);
        self.position += self.list.len - before;
    }

    /// Drops the elements behind the last step.
    pub(crate) fn finish(self) {
        self.list.remove_range(self.position, usize::MAX);
    }
}
