//! A bucket of the hash index: a packed, unordered array of (16-bit tag, handle) in one arena cell.
//!
//! ```text
//! 0  mark: 1 for the only bucket of a hash slot, 2 for one of several     1–2  number of the hash slot
//! then, with mark 2, four bytes: number of the branch in the hash slot's directory
//! then the tags, two bytes each, up to the bucket's capacity; then the handles, four bytes each
//! ```
//! Tags are contiguous, so a search compares a few cache lines. The head names the bucket's owner,
//! so buckets can be relocated. In a small cache a hash slot holds a handful of entries, and every
//! byte of overhead matters. The head is therefore short, and small buckets have little spare
//! capacity.

use smallvec::SmallVec;

use crate::cpu::{self, TAGS_PER_MATCH};
use crate::local_slot::LocalSlot;
use crate::memory::arena::{Arena, ArenaFull, CELL_BYTES_MAX, Handle};

/// Bytes of an entry in a bucket: tag and handle.
const BUCKET_ENTRY_BYTES: usize = 6;
/// Bytes before the tags: mark (the arena requires a non-zero byte), slot number and branch number.
const HEAD_ONE_BYTES: usize = 3;
const HEAD_BRANCH_BYTES: usize = 7;
const MARK_ONE: u8 = 1;
const MARK_BRANCH: u8 = 2;
/// Entries from which a bucket is allocated with spare capacity.
const SPARE_ROOM_MIN: usize = 16;
/// After removals a bucket keeps room for this part of its entries, up to the maximum. In a full
/// cache each write removes one key and adds another, and would otherwise move both their buckets.
const CHURN_DIVISOR: usize = 4;
const CHURN_MAX: usize = 3;

/// The place in the index that refers to a bucket.
#[derive(Clone, Copy)]
pub(crate) struct BucketOwner {
    pub(crate) slot: LocalSlot,
    /// Number of the branch in the slot's directory, or [`BucketOwner::NO_BRANCH`].
    pub(crate) branch: u32,
}

const _: () = assert!(larder_base::slot::SLOT_COUNT <= 1 << u16::BITS);

/// A packed array of (tag, handle) in the arena: head, `capacity` tags, `capacity` handles.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bucket {
    /// The bucket's cell in the arena.
    pub(crate) handle: Handle,
    pub(crate) len: u16,
}

/// How soon a removal releases unused capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShrinkMode {
    /// Shrinks the bucket soon; for single removals.
    Eager,
    /// Shrinks the bucket once more than half of it is unused; for mass removals, in which the next
    /// ones would shrink it again.
    Lazy,
}

impl BucketOwner {
    /// Marks the only bucket of a hash slot.
    pub(crate) const NO_BRANCH: u32 = u32::MAX;

    /// Reads the owner of the bucket at `cell`.
    pub(crate) fn read(arena: &Arena, cell: Handle) -> Self {
        let bytes = arena.cell(cell);
        let slot = LocalSlot::from_le_bytes([bytes[1], bytes[2]]);
        let branch = match bytes[0] {
            MARK_ONE => Self::NO_BRANCH,
            _ => u32::from_le_bytes([bytes[3], bytes[4], bytes[5], bytes[6]]),
        };
        Self { slot, branch }
    }

    fn head_bytes(self) -> usize {
        if self.branch == Self::NO_BRANCH {
            HEAD_ONE_BYTES
        } else {
            HEAD_BRANCH_BYTES
        }
    }

    fn write(self, cell: &mut [u8]) {
        cell[1..3].copy_from_slice(&self.slot.to_le_bytes());
        if self.branch == Self::NO_BRANCH {
            cell[0] = MARK_ONE;
        } else {
            cell[0] = MARK_BRANCH;
            cell[3..HEAD_BRANCH_BYTES].copy_from_slice(&self.branch.to_le_bytes());
        }
    }
}

impl Bucket {
    /// An empty bucket, without memory.
    pub(crate) const EMPTY: Self = Self {
        handle: Handle::NONE,
        len: 0,
    };

    pub(crate) fn len(self) -> usize {
        self.len as usize
    }

    /// Entries that fit without reallocation.
    pub(crate) fn capacity(self, arena: &Arena) -> usize {
        capacity_of(arena.cell(self.handle))
    }

    /// Allocates an empty bucket for `entries`.
    pub(crate) fn with_room(
        arena: &mut Arena,
        owner: BucketOwner,
        entries: usize,
    ) -> Result<Self, ArenaFull> {
        let bytes = owner.head_bytes() + BUCKET_ENTRY_BYTES * rounded_capacity(entries);
        if bytes > CELL_BYTES_MAX {
            return Err(ArenaFull);
        }
        let cell = arena.allocate_bucket(bytes)?;
        owner.write(arena.cell_mut(cell));
        Ok(Self {
            handle: cell,
            len: 0,
        })
    }

    /// The bucket's bytes, without a read of them.
    #[inline(always)]
    pub(crate) fn view(self, arena: &Arena) -> BucketView<'_> {
        BucketView {
            cell: if self.len == 0 {
                &[]
            } else {
                arena.cell(self.handle)
            },
            len: self.len(),
        }
    }

    /// Prefetches the tags and the last handle: all that a removal reads except the entry's own
    /// handle. This takes half as many cache lines as the whole bucket.
    #[inline]
    pub(crate) fn prefetch_tags(self, arena: &Arena, owner: BucketOwner) {
        if self.len == 0 {
            return;
        }
        let cell = arena.cell(self.handle);
        // `owner` tells the length of the head, which is not in the cache yet.
        let head = owner.head_bytes();
        cpu::prefetch_all(&cell[..head + 2 * self.len()]);
        let room = (cell.len() - head) / BUCKET_ENTRY_BYTES;
        cpu::prefetch_start(&cell[head + 2 * room + 4 * (self.len() - 1)]);
    }

    /// Prefetches the handle at a position.
    #[inline]
    pub(crate) fn prefetch_handle(self, arena: &Arena, at: usize) {
        let cell = arena.cell(self.handle);
        cpu::prefetch_start(&cell[head_of(cell) + 2 * capacity_of(cell) + 4 * at]);
    }

    /// The entry at a position.
    pub(crate) fn entry(self, arena: &Arena, at: usize) -> (u16, Handle) {
        let cell = arena.cell(self.handle);
        (tag_in(cell, at), handle_in(cell, at))
    }

    pub(crate) fn handle(self, arena: &Arena, at: usize) -> Handle {
        handle_in(arena.cell(self.handle), at)
    }

    #[inline]
    pub(crate) fn set(self, arena: &mut Arena, at: usize, tag: u16, handle: Handle) {
        let cell = arena.cell_mut(self.handle);
        let head = head_of(cell);
        let handle_at = head + 2 * capacity_of(cell) + 4 * at;
        cell[head + 2 * at..][..2].copy_from_slice(&tag.to_le_bytes());
        cell[handle_at..][..4].copy_from_slice(&handle.bits().to_le_bytes());
    }

    pub(crate) fn entries(self, arena: &Arena) -> impl Iterator<Item = (u16, Handle)> + '_ {
        let cell = self.view(arena).cell;
        (0..self.len()).map(|at| (tag_in(cell, at), handle_in(cell, at)))
    }

    /// Moves the bucket to a new allocation for `entries`.
    pub(crate) fn resize(
        &mut self,
        arena: &mut Arena,
        owner: BucketOwner,
        entries: usize,
    ) -> Result<(), ArenaFull> {
        let mut resized = Self::with_room(arena, owner, entries)?;
        if self.handle != Handle::NONE {
            let tags = 2 * self.len();
            let handles = 4 * self.len();
            let old = arena.cell(self.handle);
            let from = head_of(old);
            let mut copied: SmallVec<u8, 1024> = SmallVec::from(&old[from..from + tags]);
            let from = from + 2 * capacity_of(old);
            copied.extend_from_slice_copy(&old[from..from + handles]);

            let new = arena.cell_mut(resized.handle);
            let to = head_of(new);
            new[to..to + tags].copy_from_slice(&copied[..tags]);
            let to = to + 2 * capacity_of(new);
            new[to..to + handles].copy_from_slice(&copied[tags..tags + handles]);
            arena.free(self.handle);
        }

        resized.len = self.len;
        *self = resized;
        Ok(())
    }

    pub(crate) fn push(
        &mut self,
        arena: &mut Arena,
        owner: BucketOwner,
        tag: u16,
        handle: Handle,
    ) -> Result<(), ArenaFull> {
        if self.handle == Handle::NONE || self.len() == capacity_of(arena.cell(self.handle)) {
            self.resize(arena, owner, self.len() + 1 + spare_capacity(self.len()))?;
        }
        self.len += 1;
        self.set(arena, self.len() - 1, tag, handle);
        Ok(())
    }

    pub(crate) fn swap_remove(
        &mut self,
        arena: &mut Arena,
        owner: BucketOwner,
        at: usize,
        mode: ShrinkMode,
    ) {
        let cell = arena.cell_mut(self.handle);
        let last = self.len() - 1;
        let head = head_of(cell);
        let capacity = capacity_of(cell);
        let handles = head + 2 * capacity;
        cell.copy_within(head + 2 * last..head + 2 * last + 2, head + 2 * at);
        cell.copy_within(handles + 4 * last..handles + 4 * last + 4, handles + 4 * at);
        self.len -= 1;

        let churn = (last / CHURN_DIVISOR).min(CHURN_MAX);
        let kept = match mode {
            ShrinkMode::Eager => 3 * spare_capacity(last) + 1 + churn,
            ShrinkMode::Lazy => last + 1,
        };
        if self.len == 0 {
            arena.free(self.handle);
            *self = Self::EMPTY;
        } else if capacity - last > kept {
            // If the arena is full, the larger bucket remains in use.
            let _ = self.resize(arena, owner, last + spare_capacity(last) + churn / 2);
        }
    }
}

/// A bucket whose place in the arena is known.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BucketView<'a> {
    cell: &'a [u8],
    len: usize,
}

impl BucketView<'_> {
    #[inline(always)]
    pub(crate) fn prefetch(self) {
        cpu::prefetch(self.cell);
    }

    /// The first entry with this tag for which `is_it` returns true: its position and handle.
    #[inline(always)]
    pub(crate) fn find(
        self,
        tag: u16,
        mut is_it: impl FnMut(Handle) -> bool,
    ) -> Option<(usize, Handle)> {
        let Self { cell, len } = self;
        if cell.is_empty() {
            return None;
        }

        let body = cell.get(head_of(cell)..)?;
        let (handles, _) = body
            .get(2 * (body.len() / BUCKET_ENTRY_BYTES)..)?
            .as_chunks();
        let handle_at = |at: usize| {
            handles
                .get(at)
                .map(|bytes| Handle::from_bits(u32::from_le_bytes(*bytes)))
        };

        // A bucket of less than six entries is too short for one comparison of sixteen tags.
        if body.len() < 2 * TAGS_PER_MATCH {
            for (at, other) in body.as_chunks().0.iter().take(len).enumerate() {
                if u16::from_le_bytes(*other) == tag && is_it(handle_at(at)?) {
                    return Some((at, handle_at(at)?));
                }
            }
            return None;
        }

        let mut base = 0;
        while base < len {
            // The handles follow the tags, so the last comparison stays within the cell.
            let mut hits = cpu::matches(body.get(2 * base..)?.first_chunk()?, tag);
            while hits != 0 {
                let at = base + hits.trailing_zeros() as usize;
                // The comparison also covers spare tags and handles, which match by chance. Hits
                // ascend, so none is left.
                if at >= len {
                    return None;
                }
                let handle = handle_at(at)?;
                if is_it(handle) {
                    return Some((at, handle));
                }
                hits &= hits - 1;
            }
            base += TAGS_PER_MATCH;
        }
        None
    }
}

/// Rounds a capacity up. With half as many sizes, the buckets of a full cache move less often, and
/// leave fewer free cells.
fn rounded_capacity(entries: usize) -> usize {
    match entries {
        0..4 => entries,
        4..32 => entries.next_multiple_of(2),
        _ => entries.next_multiple_of(4),
    }
}

/// Spare capacity for a bucket of `entries`.
pub(crate) fn spare_capacity(entries: usize) -> usize {
    entries / SPARE_ROOM_MIN
}

#[inline]
fn head_of(cell: &[u8]) -> usize {
    if cell[0] == MARK_ONE {
        HEAD_ONE_BYTES
    } else {
        HEAD_BRANCH_BYTES
    }
}

#[inline]
fn capacity_of(cell: &[u8]) -> usize {
    (cell.len() - head_of(cell)) / BUCKET_ENTRY_BYTES
}

#[inline]
fn tag_in(cell: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes_at(cell, head_of(cell) + 2 * at))
}

#[inline]
fn handle_in(cell: &[u8], at: usize) -> Handle {
    let at = head_of(cell) + 2 * capacity_of(cell) + 4 * at;
    Handle::from_bits(u32::from_le_bytes(bytes_at(cell, at)))
}

/// Reads `N` bytes with a single bounds check.
#[inline]
fn bytes_at<const N: usize>(cell: &[u8], at: usize) -> [u8; N] {
    let mut bytes = [0; N];
    bytes.copy_from_slice(&cell[at..at + N]);
    bytes
}
