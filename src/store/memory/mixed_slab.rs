//! The layout of a mixed slab, whose cells have different sizes and no gaps between them.
//!
//! ```text
//! the end of each cell, two bytes each · cell 0 · cell 1 · …
//! ```
//! A free cell has no bytes. Adding or removing a cell shifts the later ones, which keep their
//! numbers, and so their handles. The slab's memory follows its length through the general
//! allocator's size classes, so it never needs defragmentation.

use std::ops::Range;

use super::size_class::size_class;

/// Cells of a mixed slab.
pub(super) const CELLS: usize = 16;
/// A slab takes no further cell that would make it longer, because each change may copy all of it.
/// This is the largest size class that jemalloc serves from its bins.
const BYTES_MAX: usize = 14 * 1024;
const END_BYTES: usize = size_of::<u16>();
const HEAD_BYTES: usize = CELLS * END_BYTES;

/// A slab whose cells are all free.
pub(super) fn empty() -> Vec<u8> {
    (HEAD_BYTES as u16).to_le_bytes().repeat(CELLS)
}

#[inline]
fn end(slab: &[u8], cell: usize) -> usize {
    let at = cell * END_BYTES;
    u16::from_le_bytes([slab[at], slab[at + 1]]).into()
}

/// The place of a cell in the slab. It is empty if the cell is free, or if there is no such cell.
#[inline]
pub(super) fn range(slab: &[u8], cell: usize) -> Range<usize> {
    match cell {
        0 => HEAD_BYTES..end(slab, 0),
        1..CELLS => end(slab, cell - 1)..end(slab, cell),
        _ => 0..0,
    }
}

/// How well a new cell suits a slab; less is better. The best is one that needs no more memory, and
/// leaves the least of it unused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fit {
    added_bytes: usize,
    unused_bytes: usize,
}

/// The fit of a new cell of `bytes`; `None` if the slab would become too long.
#[inline]
pub(super) fn fit(slab: &[u8], bytes: usize) -> Option<Fit> {
    let length = slab.len() + bytes;
    let capacity = size_class(length);
    (length <= BYTES_MAX).then(|| Fit {
        added_bytes: capacity - size_class(slab.len()),
        unused_bytes: capacity - length,
    })
}

/// Gives `bytes` with undefined contents to a free cell, which must exist. Returns its number.
pub(super) fn add(slab: &mut Vec<u8>, bytes: usize) -> usize {
    // The last free cell has the fewest bytes behind it.
    let cell = (0..CELLS)
        .rfind(|&cell| range(slab, cell).is_empty())
        .expect("the slab has a free cell");
    let start = end(slab, cell);
    let length = slab.len();

    slab.reserve_exact(size_class(length + bytes) - length);
    slab.resize(length + bytes, 0);
    slab.copy_within(start..length, start + bytes);
    shift_ends(slab, cell, bytes as i16);
    cell
}

/// Frees a used cell, and returns its size in bytes.
pub(super) fn remove(slab: &mut Vec<u8>, cell: usize) -> usize {
    let place = range(slab, cell);
    let bytes = slab.drain(place).len();
    debug_assert_ne!(bytes, 0, "the cell is free already");

    shift_ends(slab, cell, -(bytes as i16));
    slab.shrink_to(size_class(slab.len()));
    bytes
}

/// Moves the end of `cell` and of all later ones.
fn shift_ends(slab: &mut [u8], cell: usize, by_bytes: i16) {
    let (ends, _) = slab[..HEAD_BYTES].as_chunks_mut::<END_BYTES>();
    for end in &mut ends[cell..] {
        *end = u16::from_le_bytes(*end)
            .wrapping_add_signed(by_bytes)
            .to_le_bytes();
    }
}
