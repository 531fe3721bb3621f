//! Output buffer of a connection: copied bytes in one reusable buffer, and shared values inserted
//! between them.
//!
//! Pending output is read as slices for a vectored write, and removed from the front once sent.
//! Copied bytes are only appended, and move at most once. The buffer does not interpret its
//! content. It only knows where its writer has noted an error, and that note stays with the error
//! when output is cut or moved.

use crate::limits::{REPLY_MOVE_MAX_BYTES, REPLY_RETAINED_BYTES};
use bytes::Bytes;
use std::collections::VecDeque;
use std::io::IoSlice;

/// A buffer grows to its limit at once if that is at most this many times larger.
const LAST_STEP_FACTOR: usize = 8;
/// Slices to copy per step of [`Output::take_into`].
const TAKEN_SLICES_MAX: usize = 64;

/// A position in the output. Valid until earlier output is removed or a header is inserted before
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OutputMark {
    /// Position in the copied bytes since the connection began.
    copied: u64,
    /// Number of shared segments before the mark since the connection began.
    shared: u64,
}

/// A shared value that belongs before the copied byte at `at`.
#[derive(Debug)]
struct SharedSegment {
    at: u64,
    bytes: Bytes,
    owner: Owner,
}

/// Who pays for the memory of a shared value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owner {
    Output,
    Store,
    /// As `Store`, after [`Output::lend_stored`].
    Lender,
    /// It counts once for all clients that receive it.
    Recipients,
}

impl SharedSegment {
    fn stored_bytes(&self) -> usize {
        if self.owner == Owner::Output {
            0
        } else {
            self.bytes.len()
        }
    }
}

/// The pending output of a connection.
#[derive(Debug, Default)]
pub struct Output {
    /// Copied bytes. Those before `head` are sent.
    copied: Vec<u8>,
    head: usize,
    /// Copied bytes removed from the front of `copied` since the connection began.
    dropped: u64,
    /// Shared values in order. The first `shared_head` bytes of the first one are sent.
    shared: VecDeque<SharedSegment>,
    shared_head: usize,
    /// Unsent bytes of shared values.
    shared_pending: usize,
    /// Length of the shared values that are counted elsewhere, mostly by the store.
    stored_bytes: usize,
    /// Shared values sent since the connection began.
    shared_dropped: u64,
    /// Positions of the error lines that are not taken yet, ascending and counted as in
    /// [`OutputMark`].
    errors: Vec<u64>,
    /// Bound of the pending bytes for [`Output::make_room`]; 0 for none.
    pub limit_bytes: usize,
    /// A lower bound, which holds while `is_read`; 0 for none.
    pub(crate) read_limit_bytes: usize,
    pub(crate) is_read: bool,
    /// Output was left out because of that bound, so the rest must not be sent.
    pub is_truncated: bool,
    /// The length of what was left out.
    pub(crate) omitted_bytes: usize,
}

impl Output {
    /// Appends a copy of `bytes`.
    #[inline]
    pub fn extend(&mut self, bytes: &[u8]) {
        self.copied.extend_from_slice(bytes);
    }

    /// Reserves capacity for copied bytes. Beyond the limit it returns false, and the caller leaves
    /// them out.
    #[inline]
    pub fn make_room(&mut self, additional_bytes: usize) -> bool {
        // `extend` may have doubled the capacity beyond the limit. No limit wraps around to the
        // largest one.
        let end = self.copied.capacity().min(self.limit_bytes.wrapping_sub(1));
        self.copied.len() + additional_bytes <= end || self.grow(additional_bytes)
    }

    /// Returns the room below the limit. If these bytes exceed it, the output is truncated instead.
    pub(crate) fn room_for(&mut self, additional_bytes: usize) -> Option<usize> {
        let limit_bytes = if self.is_read && self.read_limit_bytes != 0 {
            self.read_limit_bytes
        } else {
            self.limit_bytes
        };
        let room = Some(limit_bytes)
            .filter(|limit| *limit != 0)
            .unwrap_or(usize::MAX);
        let room = room.saturating_sub(self.copied.len() - self.head);
        self.is_truncated |= additional_bytes > room;
        if self.is_truncated {
            self.omitted_bytes += additional_bytes;
        }
        (!self.is_truncated).then_some(room)
    }

    #[cold]
    fn grow(&mut self, additional_bytes: usize) -> bool {
        if let Some(room) = self.room_for(additional_bytes) {
            // Growth needs the old and the new buffer at once. So the last step comes early, and
            // its untouched pages cost nothing.
            let length = self.copied.len();
            let step = if length > room / LAST_STEP_FACTOR {
                room
            } else {
                length.max(additional_bytes)
            };
            self.copied.reserve_exact(step);
        }
        !self.is_truncated
    }

    /// The buffer of copied bytes. Callers may only append.
    pub(crate) fn tail(&mut self) -> &mut Vec<u8> {
        &mut self.copied
    }

    /// Notes that an error line begins `offset` bytes after the present end. The caller copies it
    /// next.
    pub(crate) fn note_error(&mut self, offset: usize) {
        self.errors.push(self.mark().copied + offset as u64);
    }

    /// Whether [`Output::take_errors`] has work.
    #[inline]
    pub fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    /// Visits the noted errors once, each as its line without `-` and line end. Call it before they
    /// are sent.
    pub fn take_errors(&mut self, mut visit: impl FnMut(&[u8])) {
        for at in std::mem::take(&mut self.errors) {
            let Some(at) = at.checked_sub(self.dropped) else {
                continue;
            };
            let rest = self.copied.get(at as usize + 1..).unwrap_or_default();
            visit(&rest[..memchr::memchr(b'\r', rest).unwrap_or(rest.len())]);
        }
    }

    /// The index in `errors` of the first one at or behind `mark`.
    fn first_error_since(&self, mark: OutputMark) -> usize {
        self.errors.partition_point(|&at| at < mark.copied)
    }

    /// The current end of the output.
    #[inline]
    pub fn mark(&self) -> OutputMark {
        OutputMark {
            copied: self.dropped + self.copied.len() as u64,
            shared: self.shared_dropped + self.shared.len() as u64,
        }
    }

    /// The start of the pending output.
    pub fn start(&self) -> OutputMark {
        OutputMark {
            copied: self.dropped + self.head as u64,
            shared: self.shared_dropped,
        }
    }

    /// Removes the output since `mark`, none of which may be sent.
    ///
    /// # Panics
    /// If [`Output::advance`] has passed `mark`.
    pub fn truncate_to(&mut self, mark: OutputMark) {
        let (copied_at, shared) = self.position(mark);
        assert!(copied_at >= self.head, "the reply is partly sent");
        self.copied.truncate(copied_at);
        self.errors.truncate(self.first_error_since(mark));
        for segment in self.shared.drain(shared..) {
            self.shared_pending -= segment.bytes.len();
            self.stored_bytes -= segment.stored_bytes();
        }
    }

    /// Number of bytes written since `mark`.
    #[inline]
    pub fn bytes_since(&self, mark: OutputMark) -> usize {
        let (copied_at, shared) = self.position(mark);
        let linked = self.shared.range(shared..);
        self.copied.len() - copied_at + linked.map(|segment| segment.bytes.len()).sum::<usize>()
    }

    /// Number of unsent bytes.
    #[inline]
    pub fn pending_bytes(&self) -> usize {
        self.copied.len() - self.head + self.shared_pending
    }

    /// Whether all output is sent.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.pending_bytes() == 0
    }

    /// Memory in use: the capacity for copied bytes, and the shared values.
    #[cfg(test)]
    pub(crate) fn allocated_bytes(&self) -> usize {
        self.copied.capacity() + self.shared_pending
    }

    /// The memory of the output, without the values that are counted elsewhere. Sent bytes count
    /// until their buffer is freed.
    pub fn memory_bytes(&self) -> usize {
        let shared_bytes = self.shared_pending + self.shared_head - self.stored_bytes;
        self.copied.len() + shared_bytes + self.shared.len() * size_of::<SharedSegment>()
    }

    /// All pending output, if it has no shared value.
    #[inline]
    pub fn contiguous(&self) -> Option<&[u8]> {
        self.shared.is_empty().then(|| &self.copied[self.head..])
    }

    /// Fills `slices` with pending output in order, without empty slices. Returns the number of
    /// slices filled.
    pub fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        self.slices_within(usize::MAX, slices)
    }

    /// Like [`Output::slices`], with at most `max_bytes` bytes.
    pub fn slices_within<'a>(&'a self, max_bytes: usize, slices: &mut [IoSlice<'a>]) -> usize {
        let mut filled = 0;
        let mut bytes_left = max_bytes;
        let mut put = |piece: &'a [u8]| {
            let piece = &piece[..piece.len().min(bytes_left)];
            if piece.is_empty() {
                return bytes_left > 0;
            }
            let Some(slot) = slices.get_mut(filled) else {
                return false;
            };
            *slot = IoSlice::new(piece);
            bytes_left -= piece.len();
            filled += 1;
            true
        };
        let mut at = self.head;
        let mut skip = self.shared_head;
        for segment in &self.shared {
            let end = (segment.at - self.dropped) as usize;
            if !put(&self.copied[at..end]) || !put(&segment.bytes[skip..]) {
                return filled;
            }
            at = end;
            skip = 0;
        }
        put(&self.copied[at..]);
        filled
    }

    /// Removes the first `sent` pending bytes. Frees capacity beyond
    /// [`REPLY_RETAINED_BYTES`] once all output is sent.
    ///
    /// # Panics
    /// If fewer bytes are pending.
    #[inline]
    pub fn advance(&mut self, sent: usize) {
        let copied = if self.shared.is_empty() {
            sent
        } else {
            self.advance_shared(sent)
        };
        self.head += copied;
        assert!(self.head <= self.copied.len(), "more sent than pending");
        self.reclaim();
    }

    /// Advances up to the end of the last shared segment that was reached. Returns the rest of
    /// `sent`.
    #[inline(never)]
    fn advance_shared(&mut self, mut sent: usize) -> usize {
        while let Some(segment) = self.shared.front() {
            let before = (segment.at - self.dropped) as usize - self.head;
            let step = before.min(sent);
            self.head += step;
            sent -= step;
            if sent == 0 {
                break;
            }
            let rest = segment.bytes.len() - self.shared_head;
            let step = rest.min(sent);
            sent -= step;
            self.shared_pending -= step;
            self.shared_head += step;
            if step < rest {
                break;
            }
            self.stored_bytes -= segment.stored_bytes();
            self.shared.pop_front();
            self.shared_dropped += 1;
            self.shared_head = 0;
        }
        sent
    }

    /// Moves all pending output to the end of `into`. Swaps the buffers instead of copying if
    /// `into` is empty and no output is shared.
    pub fn take_into(&mut self, into: &mut Vec<u8>) {
        self.errors.clear();
        if self.shared.is_empty() && self.head == 0 && into.is_empty() {
            std::mem::swap(&mut self.copied, into);
            self.dropped += into.len() as u64;
            self.copied.shrink_to(REPLY_RETAINED_BYTES);
            return;
        }
        into.reserve(self.pending_bytes());
        while !self.is_empty() {
            let mut slices = [IoSlice::new(&[]); TAKEN_SLICES_MAX];
            let filled = self.slices(&mut slices);
            let before = into.len();
            for slice in &slices[..filled] {
                into.extend_from_slice(slice);
            }
            self.advance(into.len() - before);
        }
    }

    /// Frees all memory if nothing is pending. For idle connections.
    pub fn release(&mut self) {
        if self.is_empty() {
            self.reclaim();
            self.copied = Vec::new();
            self.shared = VecDeque::new();
        }
    }

    /// Reuses the space of sent bytes: at once if all are sent, otherwise when they are more than
    /// half.
    fn reclaim(&mut self) {
        if self.is_empty() {
            self.dropped += self.copied.len() as u64;
            self.copied.clear();
            self.copied.shrink_to(REPLY_RETAINED_BYTES);
            self.head = 0;
        } else if self.head > REPLY_RETAINED_BYTES && self.head > self.copied.len() / 2 {
            self.copied.drain(..self.head);
            self.copied
                .shrink_to(self.copied.len() + REPLY_RETAINED_BYTES);
            self.dropped += self.head as u64;
            self.head = 0;
        }
    }

    /// Converts `mark` to indexes into `copied` and `shared`.
    fn position(&self, mark: OutputMark) -> (usize, usize) {
        (
            (mark.copied - self.dropped) as usize,
            (mark.shared - self.shared_dropped) as usize,
        )
    }

    /// Appends bytes without copying them.
    pub fn append_shared(&mut self, bytes: Bytes) {
        self.push_segment(bytes, Owner::Output);
    }

    /// As [`Self::append_shared`], for a whole value of the store, which has counted its memory.
    pub(crate) fn append_stored(&mut self, bytes: Bytes) {
        self.stored_bytes += bytes.len();
        self.push_segment(bytes, Owner::Store);
    }

    /// As [`Self::append_shared`], for a message that counts once for all its recipients.
    pub(crate) fn append_message(&mut self, bytes: Bytes) {
        self.stored_bytes += bytes.len();
        self.push_segment(bytes, Owner::Recipients);
    }

    fn push_segment(&mut self, bytes: Bytes, owner: Owner) {
        self.shared_pending += bytes.len();
        self.shared.push_back(SharedSegment {
            at: self.dropped + self.copied.len() as u64,
            bytes,
            owner,
        });
    }

    /// Replaces each value of the store by the same bytes from `lend`. That happens once, and again
    /// after the value was [appended](Self::append) to another output.
    pub fn lend_stored(&mut self, mut lend: impl FnMut(Bytes) -> Bytes) {
        if self.stored_bytes == 0 {
            return;
        }
        for segment in self
            .shared
            .iter_mut()
            .rev()
            .take_while(|segment| segment.owner != Owner::Lender)
        {
            if segment.owner == Owner::Store {
                segment.bytes = lend(std::mem::take(&mut segment.bytes));
                segment.owner = Owner::Lender;
            }
        }
    }

    /// Removes the output since `mark`, none of which may be sent, and returns it.
    ///
    /// # Panics
    /// If [`Output::advance`] has passed `mark`.
    pub fn split_off(&mut self, mark: OutputMark) -> Self {
        let (copied_at, shared) = self.position(mark);
        assert!(copied_at >= self.head, "the reply is partly sent");
        let mut rest = Self::default();
        if self.copied.len() - copied_at > REPLY_RETAINED_BYTES.max(copied_at) {
            // A copy would take the memory of a long reply twice, so that keeps the buffer.
            let earlier = self.copied.drain(..copied_at).collect();
            rest.copied = std::mem::replace(&mut self.copied, earlier);
        } else {
            rest.copied = self.copied.split_off(copied_at);
        }
        let first_error = self.first_error_since(mark);
        rest.errors
            .extend(self.errors.drain(first_error..).map(|at| at - mark.copied));
        for segment in self.shared.drain(shared..) {
            self.shared_pending -= segment.bytes.len();
            self.stored_bytes -= segment.stored_bytes();
            rest.shared_pending += segment.bytes.len();
            rest.stored_bytes += segment.stored_bytes();
            rest.shared.push_back(SharedSegment {
                at: segment.at - mark.copied,
                ..segment
            });
        }
        rest
    }

    /// Appends the pending output of `other`, none of which may be sent.
    pub fn append(&mut self, other: Self) {
        debug_assert!(other.head == 0 && other.shared_head == 0 && other.dropped == 0);
        let base = self.dropped + self.copied.len() as u64;
        if other.copied.len() > self.copied.capacity() {
            // A copy would take the memory of a long reply twice, so its buffer replaces this one.
            let earlier = std::mem::replace(&mut self.copied, other.copied);
            insert(&mut self.copied, 0, &earlier);
        } else {
            self.copied.extend_from_slice(&other.copied);
        }
        self.errors.extend(other.errors.iter().map(|at| base + at));
        self.shared_pending += other.shared_pending;
        self.stored_bytes += other.stored_bytes;
        for mut segment in other.shared {
            segment.at += base;
            // `lend_stored` stops at the last lent value, and earlier ones may not be lent yet.
            if segment.owner == Owner::Lender {
                segment.owner = Owner::Store;
            }
            self.shared.push_back(segment);
        }
    }

    /// Inserts `header` at `mark`. Moves the bytes behind it if they are few, otherwise inserts the
    /// header as a shared segment.
    pub(crate) fn insert_header(&mut self, mark: OutputMark, header: &[u8]) {
        let (copied_at, shared) = self.position(mark);
        if self.copied.len() - copied_at > REPLY_MOVE_MAX_BYTES {
            let bytes = Bytes::copy_from_slice(header);
            self.shared_pending += bytes.len();
            let at = mark.copied;
            self.shared.insert(
                shared,
                SharedSegment {
                    at,
                    bytes,
                    owner: Owner::Output,
                },
            );
            return;
        }
        insert(&mut self.copied, copied_at, header);
        let first_error = self.first_error_since(mark);
        for at in &mut self.errors[first_error..] {
            *at += header.len() as u64;
        }
        for segment in self.shared.range_mut(shared..) {
            segment.at += header.len() as u64;
        }
    }
}

/// Inserts a few bytes at `at`.
fn insert(into: &mut Vec<u8>, at: usize, bytes: &[u8]) {
    let end = into.len();
    into.resize(end + bytes.len(), 0);
    into.copy_within(at..end, at + bytes.len());
    into[at..at + bytes.len()].copy_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use crate::limits::REPLY_RETAINED_BYTES;
    use crate::reply::{Proto, Reply};
    use bytes::Bytes;
    use larder_base::limits::SHARED_REPLY_MIN;
    use proptest::prelude::{prop_assert_eq, proptest};
    use std::io::IoSlice;

    fn pending(reply: &Reply) -> Vec<u8> {
        let mut slices = [IoSlice::new(&[]); 64];
        let filled = reply.slices(&mut slices);
        let bytes: Vec<u8> = slices[..filled].iter().flat_map(|s| s.to_vec()).collect();
        assert_eq!(bytes.len(), reply.pending_bytes());
        bytes
    }

    #[test]
    fn output_since_a_mark_can_be_removed() {
        let mut reply = Reply::new(Proto::Resp2);
        reply.ok();
        let mark = reply.mark();
        reply.bulk_shared(Bytes::from(vec![0; SHARED_REPLY_MIN]));
        reply.integer(5);
        assert_eq!(reply.bytes_since(mark), SHARED_REPLY_MIN + 8 + 2 + 4);
        reply.truncate_to(mark);
        assert_eq!(pending(&reply), b"+OK\r\n");
        reply.advance(5);
        let mark = reply.mark();
        reply.ok();
        reply.truncate_to(mark);
        assert!(reply.is_empty());
    }

    #[test]
    fn all_pending_output_can_be_taken() {
        let mut reply = Reply::default();
        let mut taken = Vec::new();
        reply.integer(1);
        reply.take_into(&mut taken);
        reply.integer(2);
        let mark = reply.mark();
        reply.integer(3);
        reply.truncate_to(mark);
        reply.bulk_shared(Bytes::from(vec![b'x'; 70_000]));
        reply.advance(1);
        reply.take_into(&mut taken);
        assert!(reply.is_empty());
        assert_eq!(taken.len(), 4 + 3 + 8 + 70_000 + 2);
        assert!(taken.starts_with(b":1\r\n2\r\n$70000\r\nxx") && taken.ends_with(b"xx\r\n"));
        reply.integer(4);
        assert_eq!(pending(&reply), b":4\r\n");
    }

    #[test]
    fn memory_of_a_huge_reply_is_freed() {
        let mut reply = Reply::new(Proto::Resp2);
        reply.bulk(&vec![0; 10 * REPLY_RETAINED_BYTES]);
        reply.advance(reply.pending_bytes());
        assert!(reply.allocated_bytes() <= 2 * REPLY_RETAINED_BYTES);
        reply.ok();
        reply.release();
        assert_eq!(pending(&reply), b"+OK\r\n");
        reply.advance(5);
        reply.release();
        assert_eq!(reply.allocated_bytes(), 0);
    }

    #[test]
    fn a_buffer_that_never_drains_does_not_grow() {
        let mut reply = Reply::new(Proto::Resp2);
        reply.bulk(&[0; 1000]);
        for _ in 0..10_000 {
            reply.bulk(&[0; 1000]);
            reply.advance(1009);
        }
        assert!(reply.allocated_bytes() < 8 * REPLY_RETAINED_BYTES);
    }

    #[test]
    fn a_part_of_the_output_can_be_kept_back() {
        let mut reply = Reply::new(Proto::Resp2);
        reply.ok();
        reply.bulk_shared(Bytes::from(vec![b'x'; SHARED_REPLY_MIN]));
        let all = pending(&reply);
        for kept_bytes in [0, 1, 2, 3, SHARED_REPLY_MIN, all.len() - 1, all.len()] {
            let mut slices = [IoSlice::new(&[]); 8];
            let filled = reply.slices_within(all.len() - kept_bytes, &mut slices);
            let sent: Vec<u8> = slices[..filled]
                .iter()
                .flat_map(|slice| slice.to_vec())
                .collect();
            assert_eq!(sent, all[..all.len() - kept_bytes]);
        }
        reply.advance(2);
        let start = reply.start();
        assert_eq!(reply.bytes_since(start), reply.pending_bytes());
        reply.integer(7);
        assert_eq!(
            reply.bytes_since(start),
            reply.pending_bytes(),
            "later output is behind the start"
        );
    }

    proptest! {
        /// The bytes arrive in order, regardless of how they are written and sent.
        #[test]
        fn pieces_are_sent_in_order(sizes in proptest::collection::vec((0usize..40_000, 0usize..60_000), 1..20)) {
            let mut reply = Reply::new(Proto::Resp3);
            let mut expected = Vec::new();
            let mut sent = Vec::new();
            for (number, (size, send)) in sizes.into_iter().enumerate() {
                let value = Bytes::from(vec![number as u8; size]);
                expected.extend_from_slice(format!("${size}\r\n").as_bytes());
                expected.extend_from_slice(&value);
                expected.extend_from_slice(b"\r\n");
                reply.bulk_shared(value);
                let send = send.min(reply.pending_bytes());
                sent.extend_from_slice(&pending(&reply)[..send]);
                reply.advance(send);
            }
            sent.extend_from_slice(&pending(&reply));
            reply.advance(reply.pending_bytes());
            prop_assert_eq!(sent, expected);
            prop_assert_eq!(reply.pending_bytes(), 0);
        }
    }
}
