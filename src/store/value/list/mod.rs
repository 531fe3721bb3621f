//! Lists: strings in insertion order, pushed and popped at both ends.
//!
//! A list is a single listpack within the limit of `list-max-listpack-size`, and a [`quicklist`] of
//! such chunks beyond. It converts before it exceeds the limit, and back once it has shrunk to half
//! of it, as in Redis 7.2 and later.
//!
//! A single listpack with [compressed](crate::value::compressed) elements is a quicklist that
//! stands for it: it keeps one chunk, converts at the same sizes, and reports the same encoding.
//!
//! An empty list is valid here; the caller removes the key.

use crate::cpu;
use crate::value::compressed::Converter;
use crate::value::list::quicklist::{QuickList, QuickListIter};
use crate::value::listpack::{self, Element, Needle, Pack, PackBuf};
use crate::value::relocator::{Paused, Relocator};
use crate::value::{Collection, PackedEncoding, Thresholds, ValueType};

/// Byte limit of a chunk if `list-max-listpack-size` counts elements.
const COUNTED_BYTES_MAX: usize = 8192;
/// Byte limit of a chunk for `list-max-listpack-size` from -1 to -5.
const CHUNK_BYTES_BY_LEVEL: [usize; 5] = [4096, 8192, 16_384, 32_768, 65_536];

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListEnd {
    Left,
    Right,
}

/// An owned list, for writing.
#[derive(Clone, Debug)]
pub enum List {
    /// A single listpack.
    Packed(PackBuf),
    /// A sequence of listpacks.
    Chunks(Box<QuickList>),
}

/// A borrowed list, for reading.
#[derive(Clone, Copy, Debug)]
pub enum ListRef<'a> {
    Packed(Pack<'a>),
    Chunks(&'a QuickList),
}

/// Chunks of these sizes would occupy allocator pages singly or in pairs, with a header of 128
/// bytes per page run. One eighth smaller, they share a run of seven pages, which saves 1 % for
/// elements of 24 bytes.
const SINGLE_PAGE_BYTES: [usize; 3] = [4096, 8192, 16_384];

/// Limits that `list-max-listpack-size` sets for a single listpack, and for each chunk of a
/// quicklist.
#[derive(Clone, Copy, Debug)]
pub(in crate::value) struct ChunkLimit {
    bytes: usize,
    /// Limit in a quicklist, at most `bytes`.
    chunk_bytes: usize,
    count: usize,
}

impl ChunkLimit {
    /// For the chunk of a quicklist that stands for a single listpack.
    const NONE: Self = Self {
        bytes: usize::MAX,
        chunk_bytes: usize::MAX,
        count: usize::MAX,
    };

    fn of(thresholds: &Thresholds) -> Self {
        let size = thresholds.list_max_listpack_size;
        if size < 0 {
            let level = usize::try_from(size.unsigned_abs() - 1)
                .unwrap_or(usize::MAX)
                .min(CHUNK_BYTES_BY_LEVEL.len() - 1);
            Self::new(CHUNK_BYTES_BY_LEVEL[level], usize::MAX)
        } else {
            Self::new(
                COUNTED_BYTES_MAX,
                usize::try_from(size).unwrap_or(usize::MAX).max(1),
            )
        }
    }

    fn new(bytes: usize, count: usize) -> Self {
        let chunk_bytes = if SINGLE_PAGE_BYTES.contains(&bytes) {
            bytes / 8 * 7
        } else {
            bytes
        };
        Self {
            bytes,
            chunk_bytes,
            count,
        }
    }

    /// Whether a single listpack may hold this much.
    fn allows(self, bytes: usize, count: usize) -> bool {
        bytes <= self.bytes && count <= self.count
    }

    /// Whether a chunk of `old_bytes` may grow to this much. One that is longer than usual may fill
    /// up its allocation: the first chunk was the whole list before the conversion.
    fn allows_chunk(self, bytes: usize, count: usize, old_bytes: usize) -> bool {
        self.allows(bytes, count) && (bytes <= self.chunk_bytes || old_bytes > self.chunk_bytes)
    }

    fn halved(self) -> Self {
        Self {
            bytes: self.bytes / 2,
            chunk_bytes: self.chunk_bytes / 2,
            count: self.count / 2,
        }
    }
}

impl Default for List {
    fn default() -> Self {
        Self::new()
    }
}

impl List {
    pub fn new() -> Self {
        Self::Packed(PackBuf::new())
    }

    /// Creates a list from chunks. The result is a single listpack if it fits the limit.
    pub(crate) fn from_chunks(quicklist: QuickList, thresholds: &Thresholds) -> Self {
        let mut list = Self::Chunks(Box::new(quicklist));
        list.pack(ChunkLimit::of(thresholds));
        list
    }

    /// The list of a single listpack after a conversion; `None` if no element has changed its form.
    pub(crate) fn converted(pack: Pack<'_>, converter: &mut dyn Converter) -> Option<Self> {
        Some(Self::Chunks(Box::new(QuickList::converted(
            pack, converter,
        )?)))
    }

    /// The quicklist, if the list has converted to one.
    pub fn chunks_mut(&mut self) -> Option<&mut QuickList> {
        match self {
            Self::Chunks(quicklist) if !quicklist.is_listpack => Some(quicklist),
            _ => None,
        }
    }

    /// Converts the list to a quicklist, even if it is short, and edits it.
    pub(crate) fn edit_chunks<R>(&mut self, edit: impl FnOnce(&mut QuickList) -> R) -> R {
        let mut quicklist = std::mem::take(self).into_chunks();
        quicklist.is_listpack = false;
        let result = edit(&mut quicklist);
        *self = Self::Chunks(quicklist);
        result
    }

    fn into_chunks(self) -> Box<QuickList> {
        match self {
            Self::Chunks(quicklist) => quicklist,
            Self::Packed(buf) => {
                let mut quicklist = Box::new(QuickList::default());
                quicklist.push_chunk(buf);
                quicklist
            }
        }
    }

    /// Borrows the list for reading.
    #[inline]
    pub fn as_ref(&self) -> ListRef<'_> {
        match self {
            Self::Packed(buf) => ListRef::Packed(buf.as_pack()),
            Self::Chunks(quicklist) => ListRef::Chunks(quicklist),
        }
    }

    /// Prefetches one more level on the path to both ends. Call it with `step` 0, 1, … until it
    /// returns false.
    #[inline]
    pub(crate) fn prefetch_ends(&self, step: usize) -> bool {
        match (self, step) {
            (Self::Packed(buf), _) => {
                buf.prefetch_front();
                buf.prefetch_back();
                false
            }
            (Self::Chunks(quicklist), 0) => {
                cpu::prefetch_value(&**quicklist);
                true
            }
            (Self::Chunks(quicklist), step) => quicklist.prefetch_ends(step - 1),
        }
    }

    /// Pushes elements one by one, so the last one becomes the outermost.
    #[inline]
    pub fn push<'t>(
        &mut self,
        end: ListEnd,
        texts: impl Iterator<Item = &'t [u8]> + Clone,
        thresholds: &Thresholds,
    ) {
        let (count, bytes) = texts.clone().fold((0, 0), |(count, bytes), text| {
            (count + 1, bytes + text.len())
        });
        let limit = self.split_if_needed(count, bytes, ChunkLimit::of(thresholds));
        match (self, end) {
            (Self::Packed(buf), ListEnd::Left) => {
                for text in texts {
                    buf.push_front(text);
                }
            }
            (Self::Packed(buf), ListEnd::Right) => {
                for text in texts {
                    buf.push_back(text);
                }
            }
            (Self::Chunks(quicklist), end) => {
                for text in texts {
                    quicklist.push(end, text, limit);
                }
            }
        }
    }

    /// Passes the element at one end to `emit` and removes it. Returns false if the list is empty.
    #[inline]
    pub fn take(
        &mut self,
        end: ListEnd,
        thresholds: &Thresholds,
        emit: impl FnOnce(Element<'_>),
    ) -> bool {
        let (taken, is_short) = match self {
            Self::Packed(buf) => (take_end(buf, end, emit), false),
            Self::Chunks(quicklist) => (quicklist.take(end, emit), quicklist.is_short()),
        };
        if is_short {
            self.repack_if_small(thresholds);
        }
        taken
    }

    /// Removes up to `count` elements from one end.
    #[inline]
    pub fn pop(&mut self, end: ListEnd, count: usize, thresholds: &Thresholds) {
        let start = match end {
            ListEnd::Left => 0,
            ListEnd::Right => self.as_ref().len().saturating_sub(count),
        };
        self.remove_range(start, count, thresholds);
    }

    /// Removes up to `count` elements, starting at index `start`.
    pub(crate) fn remove_range(&mut self, start: usize, count: usize, thresholds: &Thresholds) {
        match self {
            Self::Packed(buf) => {
                if let Some(at) = buf.as_pack().seek(start as i64) {
                    buf.remove(at, count);
                }
            }
            Self::Chunks(quicklist) => quicklist.remove_range(start, count),
        }
        self.repack_if_small(thresholds);
    }

    /// Removes all but `count` elements from index `start` on.
    pub fn trim(&mut self, start: usize, count: usize, thresholds: &Thresholds) {
        let end = start.saturating_add(count);
        self.remove_range(end, usize::MAX, thresholds);
        self.remove_range(0, start, thresholds);
    }

    /// Replaces the element at `index`; negative indexes count from the tail. Returns false if it
    /// does not exist.
    pub fn set(&mut self, index: i64, text: &[u8], thresholds: &Thresholds) -> bool {
        let limit = self.split_if_needed(1, text.len(), ChunkLimit::of(thresholds));
        let found = match self {
            Self::Packed(buf) => match buf.as_pack().seek(index) {
                Some(at) => {
                    buf.replace(at, text);
                    true
                }
                None => false,
            },
            Self::Chunks(quicklist) => quicklist.set(index, text, limit),
        };
        self.repack_if_small(thresholds);
        found
    }

    /// Inserts `text` to the left or right of the first element equal to `pivot`. Returns false if
    /// there is none.
    pub fn insert(
        &mut self,
        pivot: &[u8],
        side: ListEnd,
        text: &[u8],
        thresholds: &Thresholds,
    ) -> bool {
        let limit = self.split_if_needed(1, text.len(), ChunkLimit::of(thresholds));
        match self {
            Self::Packed(buf) => {
                let Some(at) = buf.as_pack().find(pivot, 0) else {
                    return false;
                };
                match side {
                    ListEnd::Left => buf.insert_before(at, text),
                    ListEnd::Right => buf.insert_after(at, text),
                };
                true
            }
            Self::Chunks(quicklist) => quicklist.insert(pivot, side, text, limit),
        }
    }

    /// Removes up to `count` elements equal to `text`, starting from one end. Returns how many were
    /// removed.
    pub fn remove(
        &mut self,
        text: &[u8],
        from: ListEnd,
        count: usize,
        thresholds: &Thresholds,
    ) -> usize {
        let removed = match self {
            Self::Packed(buf) => {
                let wanted = Needle::of(text);
                remove_from(buf, from, count, |element| wanted.matches(element))
            }
            Self::Chunks(quicklist) => {
                quicklist.remove(text, from, count, ChunkLimit::of(thresholds))
            }
        };
        self.repack_if_small(thresholds);
        removed
    }

    /// Converts to a quicklist if elements of `bytes` in total would exceed the limit. Returns the
    /// limit for their chunks.
    #[inline]
    fn split_if_needed(&mut self, count: usize, bytes: usize, limit: ChunkLimit) -> ChunkLimit {
        match self {
            Self::Packed(buf)
                if !limit.allows(buf.bytes_len() + bytes, buf.as_pack().len() + count) =>
            {
                *self = Self::Chunks(std::mem::take(self).into_chunks());
            }
            Self::Chunks(quicklist) if quicklist.is_listpack => {
                if quicklist.is_single_chunk_within(limit, count, bytes) {
                    return ChunkLimit::NONE;
                }
                quicklist.is_listpack = false;
            }
            _ => {}
        }
        limit
    }

    /// Converts back to a single listpack if a removal left one chunk within half the limit.
    #[inline]
    fn repack_if_small(&mut self, thresholds: &Thresholds) {
        if matches!(self, Self::Chunks(_)) {
            self.pack(ChunkLimit::of(thresholds).halved());
        }
    }

    /// Converts to a single listpack if there is only one chunk and it is within `limit`.
    fn pack(&mut self, limit: ChunkLimit) {
        if let Self::Chunks(quicklist) = self
            && let Some(buf) = quicklist.take_single_chunk(limit)
        {
            *self = Self::Packed(buf);
        }
    }

    /// Moves the allocations to new memory.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) -> Result<(), Paused> {
        match self {
            Self::Packed(buf) => buf.relocate(relocator),
            Self::Chunks(quicklist) => {
                relocator.boxed(quicklist, Box::default);
                quicklist.relocate(relocator)?;
            }
        }
        Ok(())
    }
}

/// Passes the element at one end to `emit` and removes it. Returns false if the pack is empty.
#[inline]
fn take_end(buf: &mut PackBuf, end: ListEnd, emit: impl FnOnce(Element<'_>)) -> bool {
    match end {
        ListEnd::Left => buf.take_front(emit),
        ListEnd::Right => buf.take_back(emit),
    }
}

/// Removes up to `count` elements that `selects` accepts, starting from one end. Returns how many
/// were removed.
fn remove_from(
    buf: &mut PackBuf,
    from: ListEnd,
    count: usize,
    mut selects: impl FnMut(Element<'_>) -> bool,
) -> usize {
    let mut removed = 0;
    let mut next = match from {
        ListEnd::Left => buf.as_pack().first(),
        ListEnd::Right => buf.as_pack().last(),
    };
    while let Some(at) = next
        && removed < count
    {
        let pack = buf.as_pack();
        let found = selects(pack.get(at));
        // Removing an element does not move the ones before it.
        let before = if from == ListEnd::Right {
            pack.prev(at)
        } else {
            None
        };
        let behind = if found {
            removed += 1;
            buf.remove(at, 1)
        } else {
            pack.next(at)
        };
        next = if from == ListEnd::Right {
            before
        } else {
            behind
        };
    }
    removed
}

impl<'a> ListRef<'a> {
    /// Number of elements. Linear for a single listpack of 65535 or more.
    #[inline]
    pub fn len(self) -> usize {
        match self {
            Self::Packed(pack) => pack.len(),
            Self::Chunks(quicklist) => quicklist.len(),
        }
    }

    /// Whether there are no elements.
    #[inline]
    pub fn is_empty(self) -> bool {
        match self {
            Self::Packed(pack) => pack.is_empty(),
            Self::Chunks(quicklist) => quicklist.len() == 0,
        }
    }

    /// The element at `index`; negative indexes count from the tail.
    pub fn get(self, index: i64) -> Option<Element<'a>> {
        match self {
            Self::Packed(pack) => pack.seek(index).map(|at| pack.get(at)),
            Self::Chunks(quicklist) => quicklist.get(index),
        }
    }

    /// All elements in order, from either end.
    #[inline]
    pub fn iter(self) -> ListIter<'a> {
        match self {
            Self::Packed(pack) => ListIter::Packed(pack.iter()),
            Self::Chunks(quicklist) => ListIter::Chunks(quicklist.iter()),
        }
    }

    /// The elements from index `start` on. Skips whole chunks before it.
    #[inline]
    pub fn iter_from(self, start: usize) -> ListIter<'a> {
        match self {
            Self::Packed(pack) => match pack.seek(start as i64) {
                Some(at) => ListIter::Packed(pack.iter_from(at)),
                None => ListIter::Packed(Pack::from_trusted(b"").iter()),
            },
            Self::Chunks(quicklist) => ListIter::Chunks(quicklist.iter_from(start)),
        }
    }

    /// Calls `visit` for up to `count` elements from index `start` on. An iterator takes twice as
    /// long per element, which matters for long replies.
    #[inline]
    pub fn visit(self, start: usize, count: usize, mut visit: impl FnMut(Element<'a>)) {
        match self {
            Self::Packed(pack) => {
                if let Some(at) = pack.seek(start as i64) {
                    pack.visit(at, count, visit);
                }
            }
            Self::Chunks(quicklist) => quicklist.visit(start, count, &mut visit),
        }
    }

    /// Number of listpacks.
    pub(crate) fn pack_count(self) -> usize {
        match self {
            Self::Packed(_) => 1,
            Self::Chunks(quicklist) => quicklist.chunk_count(),
        }
    }

    /// The listpacks from the number `first` on.
    pub(crate) fn chunks_from(self, first: usize) -> impl Iterator<Item = quicklist::ChunkRef<'a>> {
        (first..self.pack_count()).map(move |number| match self {
            Self::Packed(pack) => quicklist::ChunkRef::plain(pack),
            Self::Chunks(quicklist) => quicklist.chunk(number),
        })
    }
}

impl Collection for List {
    type Ref<'a> = ListRef<'a>;
    const TYPE: ValueType = ValueType::List;

    #[inline]
    fn is_empty(&self) -> bool {
        self.as_ref().is_empty()
    }

    #[inline]
    fn heap_bytes(&self) -> usize {
        match self {
            Self::Packed(buf) => buf.capacity_bytes(),
            Self::Chunks(quicklist) => quicklist.heap_bytes(),
        }
    }

    #[inline]
    fn packed(&self) -> Option<(PackedEncoding, &[u8])> {
        match self {
            Self::Packed(buf) => Some((PackedEncoding::List, buf.as_pack().bytes())),
            Self::Chunks(_) => None,
        }
    }

    #[inline]
    fn into_packed(self) -> Option<Vec<u8>> {
        match self {
            Self::Packed(buf) => Some(buf.into_vec()),
            Self::Chunks(_) => None,
        }
    }

    #[inline]
    fn from_packed(_: PackedEncoding, bytes: Vec<u8>) -> Self {
        Self::Packed(PackBuf::from_vec(bytes))
    }

    fn shrink(&mut self) {
        if let Self::Packed(buf) = self {
            buf.shrink();
        }
    }

    fn encoding(reference: ListRef<'_>) -> &'static str {
        match reference {
            ListRef::Chunks(quicklist) if !quicklist.is_listpack => "quicklist",
            _ => "listpack",
        }
    }
}

/// Elements of a list in order, from either end.
#[derive(Clone, Debug)]
pub enum ListIter<'a> {
    Packed(listpack::PackIter<'a>),
    Chunks(QuickListIter<'a>),
}

impl<'a> Iterator for ListIter<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        match self {
            Self::Packed(iter) => iter.next(),
            Self::Chunks(iter) => iter.next(),
        }
    }
}

impl DoubleEndedIterator for ListIter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Self::Packed(iter) => iter.next_back(),
            Self::Chunks(iter) => iter.next_back(),
        }
    }
}

pub(crate) mod quicklist;
pub use quicklist::Splice;
#[cfg(test)]
mod tests;
