//! The layout of a mixed slab, whose cells have different sizes and no gaps between them.
//!
//! ```text
//! start and end of each cell, two bytes each · the used cells, in the order of their arrival
//! ```
//! A free cell has no bytes. Removing a cell shifts the later ones, which keep their numbers, and
//! so their handles. The slab's memory follows its length through the general allocator's size
//! classes, so only that allocator can leave gaps. A [pass](super::relocation) closes them.

use std::ops::Range;

use super::size_class::size_class;

/// Cells of a mixed slab.
pub(super) const CELLS: usize = 16;
/// A slab takes no further cell that would make it longer, because each change may copy all of it.
/// This is the largest size class that jemalloc serves from its bins.
const BYTES_MAX: usize = 14 * 1024;
const OFFSET_BYTES: usize = size_of::<u16>();
const PLACE_BYTES: usize = 2 * OFFSET_BYTES;
const HEAD_BYTES: usize = CELLS * PLACE_BYTES;

/// A slab whose cells are all free.
pub(super) fn empty() -> Vec<u8> {
    vec![0; HEAD_BYTES]
}

/// The place of a cell in the slab. It is empty if the cell is free, or if there is no such cell.
#[inline]
pub(super) fn range(slab: &[u8], cell: usize) -> Range<usize> {
    let (places, _) = slab[..HEAD_BYTES].as_chunks::<PLACE_BYTES>();
    let place = places.get(cell).copied().unwrap_or_default();
    let start = u16::from_le_bytes([place[0], place[1]]);
    let end = u16::from_le_bytes([place[2], place[3]]);
    start.into()..end.into()
}

fn set_range(slab: &mut [u8], cell: usize, range: Range<usize>) {
    let place = &mut slab[cell * PLACE_BYTES..][..PLACE_BYTES];
    place[..OFFSET_BYTES].copy_from_slice(&(range.start as u16).to_le_bytes());
    place[OFFSET_BYTES..].copy_from_slice(&(range.end as u16).to_le_bytes());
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
pub(super) fn fit(slab: &Vec<u8>, bytes: usize) -> Option<Fit> {
    let length = slab.len() + bytes;
    let capacity = size_class(length);
    (length <= BYTES_MAX).then(|| Fit {
        added_bytes: capacity - slab.capacity(),
        unused_bytes: capacity - length,
    })
}

/// Gives `bytes` with undefined contents to a free cell, which must exist. Returns its number.
pub(super) fn add(slab: &mut Vec<u8>, bytes: usize) -> usize {
    let cell = (0..CELLS)
        .find(|&cell| range(slab, cell).is_empty())
        .expect("the slab has a free cell");
    let start = slab.len();
    let end = start + bytes;

    slab.reserve_exact(size_class(end) - start);
    slab.resize(end, 0);
    set_range(slab, cell, start..end);
    cell
}

/// Frees a used cell, and returns its size in bytes.
pub(super) fn remove(slab: &mut Vec<u8>, cell: usize) -> usize {
    let removed = range(slab, cell);
    debug_assert!(!removed.is_empty(), "the cell is free already");
    set_range(slab, cell, 0..0);

    for other in 0..CELLS {
        let Range { start, end } = range(slab, other);
        if start >= removed.end {
            set_range(slab, other, start - removed.len()..end - removed.len());
        }
    }
    let bytes = slab.drain(removed).len();
    slab.shrink_to(size_class(slab.len()));
    bytes
}
