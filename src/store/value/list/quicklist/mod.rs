//! Quicklist: a long list as a sequence of listpacks, each within the limit of
//! `list-max-listpack-size`.
//!
//! An element too large for the limit gets a chunk of its own. Index access walks the chunk counts
//! from the nearer end, then the elements of one chunk.
//!
//! Invariants: no chunk is empty; `len` and `pack_bytes` are sums over all chunks; `count` is the
//! number of elements in its pack; with `is_listpack`, there is one chunk and no tracker.

mod chunk;
mod chunk_pack;
mod convert;
mod edit;
mod splice;

pub(crate) use crate::value::list::quicklist::chunk::{ChunkRef, NewChunk};
pub(crate) use crate::value::list::quicklist::edit::{EditApplier, EditStep};
pub use crate::value::list::quicklist::splice::Splice;

use super::{ChunkLimit, ListEnd, take_end};
use crate::cpu;
use crate::memory::size_class::size_class;
use crate::value::compressed::CompressedElements;
use crate::value::dirty_elements::Trackers;
use crate::value::list::quicklist::chunk::{ListChunk, decode};
use crate::value::list::quicklist::edit::CopyState;
use crate::value::listpack::{self, Element, Needle, Pack, PackBuf, PackOffset};
use crate::value::relocator::{Paused, Relocator};
use std::collections::VecDeque;
use std::ops::Range;

/// A list of several listpacks.
#[derive(Clone, Debug, Default)]
pub struct QuickList {
    chunks: VecDeque<ListChunk>,
    len: usize,
    /// Heap memory of the packs.
    pack_bytes: usize,
    pub(in crate::value) trackers: Trackers<CopyState>,
    compressed: CompressedElements,
    /// The list would be a single listpack if its elements were plain.
    pub(super) is_listpack: bool,
}

impl QuickList {
    /// Number of elements.
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no elements.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Heap memory of the list, this struct included.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        size_class(size_of::<Self>())
            + size_class(self.chunks.capacity() * size_of::<ListChunk>())
            + self.pack_bytes
            + self.compressed.heap_bytes()
    }

    /// Appends a chunk. An empty one is ignored.
    pub(crate) fn push_chunk(&mut self, chunk: impl Into<NewChunk>) {
        let chunk = chunk.into().adopt(&mut self.compressed);
        self.put_chunk(self.chunks.len(), chunk);
    }

    /// Lets clones share the present chunks. Each is copied when it changes.
    pub(crate) fn share_chunks(&mut self) {
        for chunk in &mut self.chunks {
            chunk.pack.share();
        }
    }

    /// Ends that sharing after the clones have gone. It takes memory that is not counted.
    pub(crate) fn reclaim_chunks(&mut self) {
        for chunk in &mut self.chunks {
            chunk.pack.reclaim();
        }
    }

    pub(super) fn chunk_count(&self) -> usize {
        self.chunks.len()
    }

    pub(super) fn chunk(&self, number: usize) -> ChunkRef<'_> {
        self.chunks[number].as_ref(&self.compressed)
    }

    /// Whether there is only one chunk, which is within `limit` with `count` more elements of
    /// `bytes` in total.
    pub(super) fn is_single_chunk_within(
        &self,
        limit: ChunkLimit,
        count: usize,
        bytes: usize,
    ) -> bool {
        self.chunks.len() == 1 && limit.allows(self.chunks[0].plain_len() + bytes, self.len + count)
    }

    /// Removes and returns the only chunk if it is within `limit`. Returns an empty pack if there
    /// is no chunk. A converted chunk stays, and the list then stands for a single listpack.
    pub(super) fn take_single_chunk(&mut self, limit: ChunkLimit) -> Option<PackBuf> {
        if self.chunks.is_empty() {
            return Some(PackBuf::new());
        }
        if !self.is_single_chunk_within(limit, 0, 0) {
            return None;
        }
        if self.chunks[0].is_converted() {
            self.is_listpack = true;
            self.trackers = Trackers::default();
            return None;
        }
        self.take_chunk(0).map(|chunk| chunk.pack.into_own())
    }

    /// Prefetches one more level on the path to both ends. Call it with `step` 0, 1, … until it
    /// returns false.
    #[inline]
    pub(super) fn prefetch_ends(&self, step: usize) -> bool {
        let front = self.chunks.front();
        let back = self.chunks.back();
        if step == 0 {
            for node in front.into_iter().chain(back) {
                cpu::prefetch_value(node);
            }
            return true;
        }
        if let Some(front) = front {
            front.pack.prefetch_front();
        }
        if let Some(back) = back {
            back.pack.prefetch_back();
        }
        false
    }

    /// Whether all elements are in one chunk.
    #[inline]
    pub(super) fn is_short(&self) -> bool {
        self.chunks.len() <= 1
    }

    /// Passes the element at one end to `emit` and removes it. Returns false if the list is empty.
    #[inline]
    pub(super) fn take(&mut self, end: ListEnd, emit: impl FnOnce(Element<'_>)) -> bool {
        let outer = self.end_chunk(end);
        let left = self.edit_chunk(outer, |chunk, compressed| {
            if chunk.is_converted() {
                chunk.take_converted(end, compressed, emit)?;
            } else if !take_end(&mut chunk.pack, end, emit) {
                return None;
            }
            chunk.count -= 1;
            Some(chunk.count)
        });
        let Some(Some(left)) = left else { return false };
        self.len -= 1;
        if left == 0 {
            self.take_chunk(outer);
        }
        true
    }

    /// Number of the chunk at one end; an invalid number if the list is empty.
    #[inline]
    fn end_chunk(&self, end: ListEnd) -> usize {
        match end {
            ListEnd::Left => 0,
            ListEnd::Right => self.chunks.len().wrapping_sub(1),
        }
    }

    /// Calls `visit` for up to `count` elements from index `start` on.
    #[inline]
    pub(super) fn visit<'a>(
        &'a self,
        start: usize,
        count: usize,
        visit: &mut impl FnMut(Element<'a>),
    ) {
        let Some((number, mut inner)) = self.locate(start) else {
            return;
        };
        let mut left = count;
        for chunk in self.chunks.range(number..) {
            let pack = chunk.pack.as_pack();
            let Some(at) = pack.seek(inner as i64) else {
                return;
            };
            let count = left.min(chunk.count() - inner);
            left -= if chunk.is_converted() {
                pack.visit(at, count, |stored| visit(decode(stored, &self.compressed)))
            } else {
                pack.visit(at, count, &mut *visit)
            };
            if left == 0 {
                return;
            }
            inner = 0;
        }
    }

    /// Pushes an element at one end.
    #[inline]
    pub(super) fn push(&mut self, end: ListEnd, text: &[u8], limit: ChunkLimit) {
        let outer = self.end_chunk(end);
        let added = self.edit_chunk(outer, |chunk, _| {
            if !chunk.fits(text.len(), limit) {
                return false;
            }
            chunk.store(text, |pack, text| match end {
                ListEnd::Left => pack.push_front(text),
                ListEnd::Right => pack.push_back(text),
            });
            chunk.count += 1;
            true
        });
        if added == Some(true) {
            self.len += 1;
        } else {
            let at = if end == ListEnd::Left {
                0
            } else {
                self.chunks.len()
            };
            self.put_chunk(at, ListChunk::single(text));
        }
    }

    /// The element at `index`; negative indexes count from the tail.
    pub(super) fn get(&self, index: i64) -> Option<Element<'_>> {
        let (number, inner) = self.locate_signed(index)?;
        let chunk = self.chunks.get(number)?;
        let pack = chunk.pack.as_pack();
        let stored = pack.get(pack.seek(inner as i64)?);
        Some(chunk.element(stored, &self.compressed))
    }

    /// As [`Self::locate`]; negative indexes count from the tail.
    fn locate_signed(&self, index: i64) -> Option<(usize, usize)> {
        let origin = if index < 0 { self.len as i64 } else { 0 };
        self.locate(usize::try_from(origin + index).ok()?)
    }

    /// Finds the chunk that holds an index, and the index within it.
    fn locate(&self, index: usize) -> Option<(usize, usize)> {
        if index >= self.len {
            return None;
        }
        if index <= self.len / 2 {
            let mut left = index;
            for (number, chunk) in self.chunks.iter().enumerate() {
                if left < chunk.count() {
                    return Some((number, left));
                }
                left -= chunk.count();
            }
        } else {
            let mut first = self.len;
            for (number, chunk) in self.chunks.iter().enumerate().rev() {
                first -= chunk.count();
                if index >= first {
                    return Some((number, index - first));
                }
            }
        }
        None
    }

    pub(super) fn iter(&self) -> QuickListIter<'_> {
        let nothing = ChunkIter {
            stored: Pack::from_trusted(b"").iter(),
            compressed: None,
        };
        QuickListIter {
            list: self,
            next: 0,
            end: self.chunks.len(),
            front: nothing.clone(),
            back: nothing,
        }
    }

    #[inline]
    fn iter_chunk(&self, number: usize) -> Option<ChunkIter<'_>> {
        let chunk = self.chunks.get(number)?;
        Some(ChunkIter {
            stored: chunk.pack.as_pack().iter(),
            compressed: chunk.is_converted().then_some(&self.compressed),
        })
    }

    /// The elements from index `start` on.
    pub(super) fn iter_from(&self, start: usize) -> QuickListIter<'_> {
        let mut iter = self.iter();
        if let Some((number, inner)) = self.locate(start)
            && let Some(front) = self.iter_chunk(number)
        {
            let pack = self.chunks[number].pack.as_pack();
            iter.next = number + 1;
            if let Some(at) = pack.seek(inner as i64) {
                iter.front = ChunkIter {
                    stored: pack.iter_from(at),
                    ..front
                };
            }
        } else {
            iter.next = iter.end;
        }
        iter
    }

    /// Replaces the element at `index`. Returns false if it does not exist.
    pub(super) fn set(&mut self, index: i64, text: &[u8], limit: ChunkLimit) -> bool {
        let Some((number, inner)) = self.locate_signed(index) else {
            return false;
        };
        let replaced = self.edit_chunk(number, |chunk, compressed| {
            let at = chunk.seek(inner)?;
            let fits = chunk.count == 1 || chunk.fits(text.len(), limit);
            chunk.release(at, 1, compressed);
            if fits {
                chunk.store(text, |pack, text| _ = pack.replace(at, text));
                return Some(true);
            }
            chunk.pack.remove(at, 1);
            chunk.count -= 1;
            Some(false)
        });

        match replaced.flatten() {
            None => return false,
            Some(true) => {}
            Some(false) => {
                self.len -= 1;
                let at = self.chunks[number].seek(inner);
                self.insert_into(number, at, text, limit);
            }
        }
        true
    }

    /// Inserts `text` next to the first element equal to `pivot`. Returns false if there is none.
    pub(super) fn insert(
        &mut self,
        pivot: &[u8],
        side: ListEnd,
        text: &[u8],
        limit: ChunkLimit,
    ) -> bool {
        for (number, chunk) in self.chunks.iter().enumerate() {
            if let Some(pivot_at) = chunk.find(pivot, &self.compressed) {
                let at = match side {
                    ListEnd::Left => Some(pivot_at),
                    ListEnd::Right => chunk.pack.as_pack().next(pivot_at),
                };
                self.insert_into(number, at, text, limit);
                return true;
            }
        }
        false
    }

    /// Removes up to `count` elements equal to `text`, starting from one end. Returns how many were
    /// removed.
    pub(super) fn remove(
        &mut self,
        text: &[u8],
        from: ListEnd,
        count: usize,
        limit: ChunkLimit,
    ) -> usize {
        let wanted = Needle::of(text);
        let mut removed = 0;
        let mut left = self.chunks.len();
        let mut number = self.end_chunk(from);

        while left > 0 && removed < count {
            left -= 1;
            // An edit counts as a change of the chunk, which would then be sent to the replicas.
            let chunk = self.chunks.get(number);
            let has_match = chunk.is_some_and(|chunk| chunk.find(text, &self.compressed).is_some());

            let remove_matches = |chunk: &mut ListChunk, compressed: &mut CompressedElements| {
                chunk.remove(wanted, from, count - removed, compressed)
            };
            let here = if has_match {
                self.edit_chunk(number, remove_matches).unwrap_or(0)
            } else {
                0
            };
            removed += here;
            self.len -= here;

            let gone = here > 0 && self.drop_if_empty(number);
            // Chunks that lost elements may merge. The neighbour that takes part was searched
            // before.
            let joined = here > 0
                && !gone
                && match from {
                    ListEnd::Left => number > 0 && self.join(number - 1, limit),
                    ListEnd::Right => self.join(number, limit),
                };

            // After a removal of this chunk or a merge with its left neighbour, the chunk to its
            // right has this number.
            number = match from {
                ListEnd::Left if gone || joined => number,
                ListEnd::Left => number + 1,
                ListEnd::Right => number.wrapping_sub(1),
            };
        }
        removed
    }

    /// Removes up to `count` elements, starting at index `start`.
    pub(super) fn remove_range(&mut self, start: usize, count: usize) {
        let mut left = count.min(self.len.saturating_sub(start));
        let Some((mut number, mut inner)) = self.locate(start) else {
            return;
        };

        // Only the first and the last chunk can keep elements. Those between them go in one pass.
        let first_emptied = number + usize::from(inner > 0);
        let mut emptied = 0;
        while left > 0 {
            let removed = self.edit_chunk(number, |chunk, compressed| {
                let here = left.min(chunk.count() - inner);
                if let Some(at) = chunk.seek(inner) {
                    chunk.release(at, here, compressed);
                    if here < chunk.count() {
                        chunk.pack.remove(at, here);
                    }
                }
                chunk.count -= here as u32;
                here
            });

            let Some(removed) = removed else {
                break;
            };
            left -= removed;
            self.len -= removed;
            emptied += usize::from(self.chunks[number].count == 0);
            number += 1;
            inner = 0;
        }

        if emptied > 0 {
            self.remove_chunks(first_emptied..first_emptied + emptied);
        }
    }

    /// Inserts an element before the one at `at` in a chunk, or at the chunk's end.
    fn insert_into(
        &mut self,
        number: usize,
        at: Option<PackOffset>,
        text: &[u8],
        limit: ChunkLimit,
    ) {
        let chunk = &self.chunks[number];
        let first = chunk.pack.as_pack().first();
        let here = chunk.fits(text.len(), limit);

        match at {
            Some(at) if here => {
                self.add_element(number, text, |pack, text| _ = pack.insert_before(at, text));
            }
            None if here => self.add_element(number, text, PackBuf::push_back),
            Some(at) if Some(at) != first => {
                self.split_chunk(number, at);
                self.insert_between(number + 1, text, limit);
                self.join(number + 1, limit);
                if let Some(before) = number.checked_sub(1) {
                    self.join(before, limit);
                }
            }
            Some(_) => self.insert_between(number, text, limit),
            None => self.insert_between(number + 1, text, limit),
        }
    }

    /// Inserts an element at the start of chunk `number`: into it, into the chunk before, or as a
    /// new chunk.
    fn insert_between(&mut self, number: usize, text: &[u8], limit: ChunkLimit) {
        let fits =
            |chunk: Option<&ListChunk>| chunk.is_some_and(|chunk| chunk.fits(text.len(), limit));
        let before = number.wrapping_sub(1);
        if fits(self.chunks.get(before)) {
            self.add_element(before, text, PackBuf::push_back);
        } else if fits(self.chunks.get(number)) {
            self.add_element(number, text, PackBuf::push_front);
        } else {
            self.put_chunk(number, ListChunk::single(text));
        }
    }

    /// Moves the element at `at` and all behind it to a new chunk.
    fn split_chunk(&mut self, number: usize, at: PackOffset) {
        if let Some(behind) =
            self.edit_chunk(number, |chunk, compressed| chunk.split_off(at, compressed))
        {
            self.len -= behind.count();
            self.put_chunk(number + 1, behind);
        }
    }

    /// Merges a chunk with the next one if both fit the limit together.
    fn join(&mut self, number: usize, limit: ChunkLimit) -> bool {
        let (Some(one), Some(other)) = (self.chunks.get(number), self.chunks.get(number + 1))
        else {
            return false;
        };
        let bytes = one.plain_len() + other.plain_len();
        if !limit.allows_chunk(bytes, one.count() + other.count(), one.plain_len()) {
            return false;
        }
        if let Some(other) = self.take_chunk(number + 1) {
            self.len += other.count();
            self.edit_chunk(number, |chunk, compressed| chunk.append(other, compressed));
        }
        true
    }

    /// Adds one element to a chunk.
    fn add_element(&mut self, number: usize, text: &[u8], how: impl FnOnce(&mut PackBuf, &[u8])) {
        self.edit_chunk(number, |chunk, _| {
            chunk.store(text, how);
            chunk.count += 1;
        });
        self.len += 1;
    }

    fn put_chunk(&mut self, number: usize, chunk: ListChunk) {
        if chunk.count > 0 {
            self.len += chunk.count();
            self.pack_bytes += chunk.pack.capacity_bytes();
            let number = number.min(self.chunks.len());
            self.mark_inserted(number);
            self.follow_insertion(number);
            self.chunks.insert(number, chunk);
        }
    }

    fn take_chunk(&mut self, number: usize) -> Option<ListChunk> {
        self.chunks.get(number)?;
        self.remove_chunks(number..number + 1)
    }

    /// Removes consecutive chunks, and returns the last one.
    fn remove_chunks(&mut self, numbers: Range<usize>) -> Option<ListChunk> {
        self.mark_removed(numbers.clone());
        self.follow_removal(numbers.clone());

        let mut last = None;
        for chunk in self.chunks.drain(numbers) {
            self.len -= chunk.count();
            self.pack_bytes -= chunk.pack.capacity_bytes();
            last = Some(chunk);
        }
        if self.chunks.len() * 4 <= self.chunks.capacity() {
            self.chunks.shrink_to(self.chunks.len() * 2);
        }
        last
    }

    fn drop_if_empty(&mut self, number: usize) -> bool {
        let empty = self
            .chunks
            .get(number)
            .is_some_and(|chunk| chunk.count == 0);
        if empty {
            self.take_chunk(number);
        }
        empty
    }

    /// Edits a chunk and updates `pack_bytes`. The caller updates `len`.
    #[inline]
    fn edit_chunk<R>(
        &mut self,
        number: usize,
        how: impl FnOnce(&mut ListChunk, &mut CompressedElements) -> R,
    ) -> Option<R> {
        self.mark_changed(number);
        let chunk = self.chunks.get_mut(number)?;
        let before = chunk.pack.capacity();
        let result = how(chunk, &mut self.compressed);
        let after = chunk.pack.capacity();
        if after != before {
            self.pack_bytes = self.pack_bytes - size_class(before) + size_class(after);
        }
        Some(result)
    }

    /// Moves the allocations to new memory.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) -> Result<(), Paused> {
        relocator.deque(&mut self.chunks);
        relocator.each(self.chunks.len(), |relocator, at| {
            self.chunks[at].pack.relocate(relocator);
            Ok(())
        })
    }

    /// Recounts all sums and validates every pack.
    #[cfg(test)]
    pub(super) fn validate(&self) {
        for chunk in &self.chunks {
            chunk.validate(&self.compressed);
        }
        self.compressed.validate(self.iter());
        assert!(!self.is_listpack || self.chunks.len() == 1);
        assert_eq!(
            self.chunks.iter().map(ListChunk::count).sum::<usize>(),
            self.len
        );
        assert_eq!(
            self.chunks
                .iter()
                .map(|chunk| chunk.pack.capacity_bytes())
                .sum::<usize>(),
            self.pack_bytes
        );
    }
}

/// Elements of one chunk.
#[derive(Clone, Debug)]
struct ChunkIter<'a> {
    stored: listpack::PackIter<'a>,
    /// Present if the chunk is converted.
    compressed: Option<&'a CompressedElements>,
}

impl<'a> ChunkIter<'a> {
    #[inline]
    fn take(&mut self, end: ListEnd) -> Option<Element<'a>> {
        let stored = match end {
            ListEnd::Left => self.stored.next()?,
            ListEnd::Right => self.stored.next_back()?,
        };
        Some(
            self.compressed
                .map_or(stored, |compressed| decode(stored, compressed)),
        )
    }
}

/// Elements of a quicklist in order, from either end.
#[derive(Clone, Debug)]
pub struct QuickListIter<'a> {
    list: &'a QuickList,
    /// Chunks in `next..end` are not iterated yet. `front` and `back` hold the rest of the chunks
    /// around them.
    next: usize,
    end: usize,
    front: ChunkIter<'a>,
    back: ChunkIter<'a>,
}

impl<'a> Iterator for QuickListIter<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        loop {
            if let Some(element) = self.front.take(ListEnd::Left) {
                return Some(element);
            }
            if self.next >= self.end {
                return self.back.take(ListEnd::Left);
            }
            self.front = self.list.iter_chunk(self.next)?;
            self.next += 1;
        }
    }
}

impl DoubleEndedIterator for QuickListIter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(element) = self.back.take(ListEnd::Right) {
                return Some(element);
            }
            if self.next >= self.end {
                return self.front.take(ListEnd::Right);
            }
            self.end -= 1;
            self.back = self.list.iter_chunk(self.end)?;
        }
    }
}
