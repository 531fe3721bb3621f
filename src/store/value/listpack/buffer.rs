//! An owned, editable listpack.
//!
//! Elements can be inserted and removed anywhere. Free space lies before and behind the pack, so a
//! list used as a queue or stack does not move its elements. Capacities are size classes of the
//! allocator.
//!
//! Invariant: the pack is `bytes[start..]`, from the header to 0xFF, and the bytes before `start`
//! are free. Or `bytes` is empty and stands for a pack without elements.

use super::{
    BACK_BYTES_MAX, COUNT_UNKNOWN, END, Element, HEADER_BYTES, PACK_BYTES_MAX, Pack, PackOffset,
    element_len, encode_back_len,
};
use crate::cpu;
use crate::memory::size_class::size_class;
use crate::value::relocator::Relocator;
use larder_base::num::parse_i64;

/// Longest encoding before the content of an element: one byte and an 8-byte integer.
const FRONT_BYTES_MAX: usize = 9;

/// Bytes to prefetch at either end of a pack. From the front on, the hardware prefetcher continues.
const FRONT_PREFETCH_BYTES: usize = 256;
const BACK_PREFETCH_BYTES: usize = 64;

const EMPTY: [u8; HEADER_BYTES + 1] = [HEADER_BYTES as u8 + 1, 0, 0, 0, 0, 0, END];

/// Smaller packs keep no free space in front; pushing to the front moves them.
const FRONT_ROOM_MIN_BYTES: usize = 1024;
/// Smaller allocations are not shrunk, because later edits may need the space again.
const SHRINK_MIN_BYTES: usize = 2048;

/// An owned listpack, which may have spare room at both ends.
#[derive(Default)]
pub struct PackBuf {
    bytes: Vec<u8>,
    /// Offset of the pack in `bytes`.
    start: u32,
}

impl Clone for PackBuf {
    fn clone(&self) -> Self {
        Self::from_pack(self.as_pack())
    }
}

impl std::fmt::Debug for PackBuf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.as_pack().iter()).finish()
    }
}

/// An encoded element: header, content, and the length that allows reading backwards.
pub(super) struct Encoded<'a> {
    front: [u8; FRONT_BYTES_MAX],
    front_len: usize,
    content: &'a [u8],
    back: [u8; BACK_BYTES_MAX],
    back_len: usize,
}

impl<'a> Encoded<'a> {
    #[inline]
    pub(super) fn of(element: Element<'a>) -> Self {
        match element {
            Element::Int(value) => Self::integer(value),
            Element::Bytes(bytes) => {
                parse_i64(bytes).map_or_else(|| Self::string(bytes), Self::integer)
            }
            Element::Compressed(_) => unreachable!("a listpack takes the text of such an element"),
        }
    }

    fn string(content: &'a [u8]) -> Self {
        let len = content.len();
        let mut front = [0; FRONT_BYTES_MAX];
        let front_len = match len {
            0..64 => {
                front[0] = 0x80 | len as u8;
                1
            }
            64..4096 => {
                front[0] = 0xE0 | (len >> 8) as u8;
                front[1] = len as u8;
                2
            }
            _ => {
                front[0] = 0xF0;
                front[1..5].copy_from_slice(&(len as u32).to_le_bytes());
                5
            }
        };

        Self::new(front, front_len, content)
    }

    fn integer(value: i64) -> Self {
        let mut front = [0; FRONT_BYTES_MAX];
        let mut wide = |mark: u8, width: usize| {
            front[0] = mark;
            front[1..=width].copy_from_slice(&value.to_le_bytes()[..width]);
            1 + width
        };

        let front_len = match value {
            0..=127 => {
                front[0] = value as u8;
                1
            }
            -4096..=4095 => {
                front[0] = 0xC0 | (value >> 8) as u8 & 0x1F;
                front[1] = value as u8;
                2
            }
            -0x8000..=0x7FFF => wide(0xF1, 2),
            -0x80_0000..=0x7F_FFFF => wide(0xF2, 3),
            -0x8000_0000..=0x7FFF_FFFF => wide(0xF3, 4),
            _ => wide(0xF4, 8),
        };

        Self::new(front, front_len, b"")
    }

    #[inline]
    fn new(front: [u8; FRONT_BYTES_MAX], front_len: usize, content: &'a [u8]) -> Self {
        let (back, back_len) = encode_back_len(front_len + content.len());
        Self {
            front,
            front_len,
            content,
            back,
            back_len,
        }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.front_len + self.content.len() + self.back_len
    }

    /// Appends the element. `front` and `back` have one byte each in most cases, which a push
    /// handles fastest.
    #[inline]
    fn append_to(&self, to: &mut Vec<u8>) {
        let front = &self.front[..self.front_len];
        let back = &self.back[..self.back_len];
        match front {
            [one] => to.push(*one),
            more => to.extend_from_slice(more),
        }
        if !self.content.is_empty() {
            to.extend_from_slice(self.content);
        }
        match back {
            [one] => to.push(*one),
            more => to.extend_from_slice(more),
        }
    }

    /// Writes the element to the start of `to`, which must be long enough.
    #[inline]
    fn write(&self, to: &mut [u8]) {
        let (front, rest) = to.split_at_mut(self.front_len);
        let (content, back) = rest.split_at_mut(self.content.len());
        front.copy_from_slice(&self.front[..self.front_len]);
        content.copy_from_slice(self.content);
        back[..self.back_len].copy_from_slice(&self.back[..self.back_len]);
    }
}

/// Appends elements to a pack and updates its header only once.
pub struct Appender<'b> {
    buf: &'b mut PackBuf,
    added: isize,
}

impl Appender<'_> {
    #[inline]
    pub fn push(&mut self, text: &[u8]) {
        self.push_element(Element::Bytes(text));
    }

    #[inline]
    pub(crate) fn push_int(&mut self, value: i64) {
        self.push_element(Element::Int(value));
    }

    #[inline]
    fn push_element(&mut self, element: Element<'_>) {
        self.buf.append_uncounted(&Encoded::of(element));
        self.added += 1;
    }
}

impl PackBuf {
    /// Creates an empty pack without allocating.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty pack that can grow to `bytes` without a reallocation.
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        let mut buf = Self::new();
        buf.materialize(bytes.saturating_sub(EMPTY.len()));
        buf
    }

    /// Wraps `bytes` without validation. Fewer bytes than a header make an empty pack.
    pub(crate) fn from_vec(bytes: Vec<u8>) -> Self {
        if bytes.len() <= HEADER_BYTES {
            Self::new()
        } else {
            Self { bytes, start: 0 }
        }
    }

    pub(crate) fn from_pack(pack: Pack<'_>) -> Self {
        let mut bytes = Vec::with_capacity(size_class(pack.bytes().len()));
        bytes.extend_from_slice(pack.bytes());
        Self::from_vec(bytes)
    }

    /// Borrows the pack for reading.
    #[inline]
    pub(crate) fn as_pack(&self) -> Pack<'_> {
        match self.bytes.get(self.start as usize..) {
            Some(bytes) if !bytes.is_empty() => Pack::from_trusted(bytes),
            _ => Pack::from_trusted(&EMPTY),
        }
    }

    /// Returns the encoded pack without free space before it.
    pub fn into_vec(mut self) -> Vec<u8> {
        self.materialize(0);
        if self.start > 0 {
            self.bytes.drain(..self.start as usize);
        }
        self.bytes
    }

    /// Length of the encoded pack in bytes.
    #[inline]
    pub(crate) fn bytes_len(&self) -> usize {
        if self.bytes.is_empty() {
            EMPTY.len()
        } else {
            self.bytes.len() - self.start as usize
        }
    }

    /// Heap memory of the pack, rounded up to its size class.
    #[inline]
    pub(crate) fn capacity_bytes(&self) -> usize {
        size_class(self.bytes.capacity())
    }

    /// Prefetches the header and the first elements.
    #[inline]
    pub(crate) fn prefetch_front(&self) {
        let bytes = self.as_pack().bytes();
        cpu::prefetch(&bytes[..bytes.len().min(FRONT_PREFETCH_BYTES)]);
    }

    /// Prefetches the header and the last elements.
    #[inline]
    pub(crate) fn prefetch_back(&self) {
        let bytes = self.as_pack().bytes();
        cpu::prefetch(&bytes[..bytes.len().min(HEADER_BYTES)]);
        cpu::prefetch(&bytes[bytes.len().saturating_sub(BACK_PREFETCH_BYTES)..]);
    }

    /// Capacity requested from the allocator, in bytes.
    #[inline]
    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Whether an element of `len` bytes fits within [`PACK_BYTES_MAX`].
    pub fn has_room(&self, len: usize) -> bool {
        self.bytes_len()
            .saturating_add(len)
            .saturating_add(FRONT_BYTES_MAX + BACK_BYTES_MAX)
            <= PACK_BYTES_MAX
    }

    #[inline]
    pub fn push_back(&mut self, text: &[u8]) {
        self.push_back_element(Element::Bytes(text));
    }

    #[inline]
    pub(crate) fn push_back_int(&mut self, value: i64) {
        self.push_back_element(Element::Int(value));
    }

    #[inline]
    pub(crate) fn push_back_element(&mut self, element: Element<'_>) {
        self.append_uncounted(&Encoded::of(element));
        self.update_header(1);
    }

    /// Appends all elements that `add` passes to the appender.
    #[inline]
    pub(crate) fn push_back_all(&mut self, add: impl FnOnce(&mut Appender<'_>)) {
        let mut appender = Appender {
            buf: self,
            added: 0,
        };
        add(&mut appender);
        let added = appender.added;
        self.update_header(added);
    }

    /// Appends an element without updating the header.
    #[inline]
    fn append_uncounted(&mut self, encoded: &Encoded<'_>) {
        if self.has_spare(encoded.len()) {
            self.bytes.pop();
            encoded.append_to(&mut self.bytes);
            self.bytes.push(END);
        } else {
            self.splice(self.as_pack().end(), 0, encoded);
        }
    }

    /// Whether `more` bytes fit behind the pack without reallocation.
    #[inline]
    fn has_spare(&self, more: usize) -> bool {
        !self.bytes.is_empty() && self.bytes.capacity() - self.bytes.len() >= more
    }

    #[inline]
    pub fn push_front(&mut self, text: &[u8]) {
        let encoded = Encoded::of(Element::Bytes(text));
        let behind = self.start as usize + HEADER_BYTES;
        match (self.start as usize).checked_sub(encoded.len()) {
            Some(start) if behind <= self.bytes.len() => {
                self.bytes.copy_within(self.start as usize..behind, start);
                encoded.write(&mut self.bytes[start + HEADER_BYTES..behind]);
                self.start = start as u32;
            }
            _ => self.splice(HEADER_BYTES, 0, &encoded),
        }
        self.update_header(1);
    }

    /// Passes the last element to `emit` and removes it. Returns false if the pack is empty.
    #[inline]
    pub(crate) fn take_back(&mut self, emit: impl FnOnce(Element<'_>)) -> bool {
        let pack = self.as_pack();
        let Some(at) = pack.last() else { return false };
        emit(pack.get(at));
        let end = self.start as usize + at.offset();
        self.bytes.truncate(end + 1);
        if let Some(last) = self.bytes.get_mut(end) {
            *last = END;
        }
        self.update_header(-1);
        self.shrink_if_sparse();
        true
    }

    /// Passes the first element to `emit` and removes it. Returns false if the pack is empty.
    #[inline]
    pub(crate) fn take_front(&mut self, emit: impl FnOnce(Element<'_>)) -> bool {
        let pack = self.as_pack();
        let Some(at) = pack.first() else { return false };
        let elements = pack.encoded_from(HEADER_BYTES);
        let Some(removed) = element_len(elements).filter(|removed| *removed <= elements.len())
        else {
            return false;
        };
        emit(pack.get(at));
        // Only the header moves, because the space before a pack may be free.
        let start = self.start as usize;
        self.bytes
            .copy_within(start..start + HEADER_BYTES, start + removed);
        self.start += removed as u32;
        self.update_header(-1);
        self.shrink_if_sparse();
        true
    }

    /// Inserts a string before the element at `at`. Returns the offset of the new element.
    pub(crate) fn insert_before(&mut self, at: PackOffset, text: &[u8]) -> PackOffset {
        self.insert_before_element(at, Element::Bytes(text))
    }

    /// Inserts an element before the one at `at`. Returns the offset of the new element.
    pub(crate) fn insert_before_element(
        &mut self,
        at: PackOffset,
        element: Element<'_>,
    ) -> PackOffset {
        let offset = at.offset().clamp(HEADER_BYTES, self.as_pack().end());
        self.splice(offset, 0, &Encoded::of(element));
        self.update_header(1);
        PackOffset::of(offset)
    }

    /// Inserts a string behind the element at `at`. Returns the offset of the new element.
    pub(crate) fn insert_after(&mut self, at: PackOffset, text: &[u8]) -> PackOffset {
        let end = self.as_pack().end();
        let behind = self.as_pack().next(at).map_or(end, PackOffset::offset);
        self.insert_before(PackOffset::of(behind), text)
    }

    /// Replaces the element at `at` by a string. Returns the offset of the new element.
    pub fn replace(&mut self, at: PackOffset, text: &[u8]) -> PackOffset {
        self.replace_element(at, Element::Bytes(text))
    }

    /// Replaces the element at `at` by an integer. Returns the offset of the new element.
    pub(crate) fn replace_int(&mut self, at: PackOffset, value: i64) -> PackOffset {
        self.replace_element(at, Element::Int(value))
    }

    /// Replaces the element at `at`. Returns the offset of the new element.
    fn replace_element(&mut self, at: PackOffset, element: Element<'_>) -> PackOffset {
        let rest = self
            .as_pack()
            .bytes()
            .get(at.offset()..)
            .unwrap_or_default();
        let Some(removed) = element_len(rest) else {
            return at;
        };
        let encoded = Encoded::of(element);
        if encoded.len() == removed {
            let from = self.start as usize + at.offset();
            if let Some(place) = self.bytes.get_mut(from..from + removed) {
                encoded.write(place);
            }
            return at;
        }
        self.splice(at.offset(), removed, &encoded);
        self.update_header(0);
        self.shrink_if_sparse();
        at
    }

    /// Removes up to `count` elements, starting at `at`. Returns the offset of the element behind
    /// them, if there is one.
    pub fn remove(&mut self, at: PackOffset, count: usize) -> Option<PackOffset> {
        let (to, removed) = self.as_pack().skip(at, count);
        self.remove_bytes(at.offset(), to, removed);
        (at.offset() < self.as_pack().end()).then_some(at)
    }

    /// Removes the element at `at` and all behind it.
    pub fn truncate(&mut self, at: PackOffset) {
        self.remove(at, usize::MAX);
    }

    /// Moves the element at `at` and all behind it to a new pack.
    pub fn split_off(&mut self, at: PackOffset) -> Self {
        let mut behind = Self::new();
        let (to, count) = self.as_pack().skip(at, usize::MAX);
        let elements = self.as_pack().bytes().get(at.offset()..to);
        behind.append_bytes(elements.unwrap_or_default(), count);
        self.remove_bytes(at.offset(), to, count);
        behind
    }

    /// Appends all elements of another pack.
    pub fn append(&mut self, other: Pack<'_>) {
        self.append_bytes(other.encoded_from(HEADER_BYTES), other.len());
    }

    #[inline]
    fn append_bytes(&mut self, elements: &[u8], count: usize) {
        let end = self.as_pack().end();
        if self.has_spare(elements.len()) {
            self.bytes.pop();
            self.bytes.extend_from_slice(elements);
            self.bytes.push(END);
        } else if let Some(gap) = self.open_gap(end, 0, elements.len()) {
            gap.copy_from_slice(elements);
        }
        self.update_header(count as isize);
    }

    /// Replaces `removed` bytes by an element. The caller updates the header.
    fn splice(&mut self, at: usize, removed: usize, element: &Encoded<'_>) {
        if let Some(gap) = self.open_gap(at, removed, element.len()) {
            element.write(gap);
        }
    }

    /// Removes a range of bytes that holds `removed` elements.
    fn remove_bytes(&mut self, from: usize, to: usize, removed: usize) {
        if to > from {
            self.open_gap(from, to - from, 0);
            self.update_header(-(removed as isize));
            self.shrink_if_sparse();
        }
    }

    /// Replaces `removed` bytes by a gap of `added` bytes. Moves the shorter side of the pack if
    /// that side has room.
    fn open_gap(&mut self, at: usize, removed: usize, added: usize) -> Option<&mut [u8]> {
        self.materialize(added);
        let start = self.start as usize;
        let len = self.bytes_len();
        let tail = len.checked_sub(at + removed)?;
        let head_is_shorter = at < tail;

        if added <= removed {
            let less = removed - added;
            if head_is_shorter {
                self.bytes.copy_within(start..start + at, start + less);
                self.start += less as u32;
            } else {
                let end = self.bytes.len();
                self.bytes
                    .copy_within(start + at + removed..end, start + at + added);
                self.bytes.truncate(end - less);
            }
        } else {
            let more = added - removed;
            let room_behind = self.bytes.capacity() - self.bytes.len();
            let free_in_front = head_is_shorter && Self::keeps_room_in_front(at, len);
            if start >= more && (head_is_shorter || room_behind < more) {
                self.bytes.copy_within(start..start + at, start - more);
                self.start -= more as u32;
            } else if room_behind >= more && !free_in_front {
                self.open_gap_behind(at + removed, more);
            } else if start + room_behind >= more {
                // The free space suffices, but it is on the wrong side or divided between both.
                self.shift(free_in_front);
                return self.open_gap(at, removed, added);
            } else {
                self.grow(len + more, free_in_front);
                return self.open_gap(at, removed, added);
            }
        }

        let from = self.start as usize + at;
        self.bytes.get_mut(from..from + added)
    }

    /// Allocates the header of a pack that has no buffer yet, with room for `added` bytes.
    #[inline]
    fn materialize(&mut self, added: usize) {
        if self.bytes.is_empty() {
            self.bytes.reserve_exact(size_class(EMPTY.len() + added));
            self.bytes.extend_from_slice(&EMPTY);
        }
    }

    fn keeps_room_in_front(at: usize, len: usize) -> bool {
        at == HEADER_BYTES && len >= FRONT_ROOM_MIN_BYTES
    }

    /// Moves the bytes from `at` on back by `more`, which must fit the capacity.
    fn open_gap_behind(&mut self, at: usize, more: usize) {
        let from = self.start as usize + at;
        let end = self.bytes.len();
        self.bytes.resize(end + more, 0);
        self.bytes.copy_within(from..end, from + more);
    }

    /// Moves the pack so that all free space is on one side.
    fn shift(&mut self, free_in_front: bool) {
        let len = self.bytes_len();
        let start = self.start as usize;
        let end = self.bytes.len();
        if free_in_front {
            let capacity = self.bytes.capacity();
            self.bytes.resize(capacity, 0);
            self.bytes.copy_within(start..end, capacity - len);
            self.start = (capacity - len) as u32;
        } else {
            self.bytes.copy_within(start..end, 0);
            self.bytes.truncate(len);
            self.start = 0;
        }
    }

    /// Reallocates to the size class for `needed` bytes, with all free space on one side.
    fn grow(&mut self, needed: usize, free_in_front: bool) {
        let capacity = size_class(needed);
        if free_in_front {
            let mut bytes = Vec::with_capacity(capacity);
            bytes.resize(capacity - self.bytes_len(), 0);
            bytes.extend_from_slice(self.as_pack().bytes());
            self.start = (capacity - self.bytes_len()) as u32;
            self.bytes = bytes;
        } else {
            if self.start > 0 {
                self.shift(false);
            }
            self.bytes
                .reserve_exact(capacity.saturating_sub(self.bytes.len()));
        }
    }

    /// Shrinks the allocation once less than half of it is used.
    #[inline]
    fn shrink_if_sparse(&mut self) {
        let capacity = self.bytes.capacity();
        let len = self.bytes_len();
        if len * 2 <= capacity && capacity > SHRINK_MIN_BYTES && size_class(len) * 2 <= capacity {
            self.shrink();
        }
    }

    /// Moves the pack to the front of its allocation and frees the rest.
    pub fn shrink(&mut self) {
        self.materialize(0);
        self.shift(false);
        self.bytes.shrink_to(size_class(self.bytes.len()));
    }

    /// Writes the header: the length in bytes, and the number of elements changed by `change`.
    #[inline]
    fn update_header(&mut self, change: isize) {
        let total = (self.bytes_len() as u32).to_le_bytes();
        let header = self.bytes.get_mut(self.start as usize..);
        let Some(header) = header.and_then(<[u8]>::first_chunk_mut::<HEADER_BYTES>) else {
            return;
        };
        let [total_place @ .., low, high] = header;
        *total_place = total;
        let count = u16::from_le_bytes([*low, *high]);
        if count != COUNT_UNKNOWN {
            let count = usize::from(count)
                .saturating_add_signed(change)
                .min(usize::from(COUNT_UNKNOWN));
            [*low, *high] = (count as u16).to_le_bytes();
        }
    }

    /// Moves the bytes to new memory.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) {
        relocator.vec(&mut self.bytes);
    }
}
