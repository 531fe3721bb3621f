//! Intsets: sorted arrays of distinct integers of one width, in Redis's format byte for byte.
//!
//! The format is the width (u32: 2, 4 or 8), the count (u32) and the integers, all little-endian.
//! The width grows with the first integer that needs it and never shrinks. An empty buffer is a
//! valid, empty intset.
//!
//! [`Ints`] reads borrowed bytes; [`IntBuf`] owns and edits them. Invalid bytes never cause a
//! panic.

use crate::memory::size_class::size_class;
use crate::value::relocator::Relocator;

const HEADER_BYTES: usize = 8;
/// Most integers, as in Redis: the array stays within 8 GiB.
pub(crate) const INTS_MAX: usize = 1 << 30;

/// A borrowed intset: sorted integers of equal width, in Redis's format.
#[derive(Clone, Copy, Debug)]
pub struct Ints<'a> {
    width: usize,
    /// The integers without the header.
    rows: &'a [u8],
}

impl<'a> Ints<'a> {
    /// Wraps `bytes` without validation. An incomplete last integer is ignored.
    #[inline]
    pub(crate) fn from_trusted(bytes: &'a [u8]) -> Self {
        let width = match bytes.first() {
            Some(2) => 2,
            Some(4) => 4,
            _ => 8,
        };
        let rows = bytes.get(HEADER_BYTES..).unwrap_or_default();
        Self {
            width,
            rows: &rows[..rows.len() - rows.len() % width],
        }
    }

    /// Validates an untrusted intset, which must not be empty.
    pub(crate) fn from_untrusted(bytes: &'a [u8]) -> Option<Self> {
        let width = u32::from_le_bytes(bytes.get(..4)?.try_into().ok()?) as usize;
        let count = u32::from_le_bytes(bytes.get(4..HEADER_BYTES)?.try_into().ok()?) as usize;
        let rows = bytes.len() - HEADER_BYTES;
        if !matches!(width, 2 | 4 | 8) || count == 0 || count.checked_mul(width) != Some(rows) {
            return None;
        }
        let ints = Self::from_trusted(bytes);
        ints.iter()
            .is_sorted_by(|one, next| one < next)
            .then_some(ints)
    }

    /// Copies the intset, header included.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + self.rows.len());
        bytes.extend_from_slice(&(self.width as u32).to_le_bytes());
        bytes.extend_from_slice(&(self.len() as u32).to_le_bytes());
        bytes.extend_from_slice(self.rows);
        bytes
    }

    /// Number of integers.
    #[inline]
    pub fn len(self) -> usize {
        self.rows.len() / self.width
    }

    /// Whether there are no integers.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.rows.is_empty()
    }

    /// The integer at `index`, or 0 beyond the end.
    #[inline]
    pub fn get(self, index: usize) -> i64 {
        let at = index * self.width;
        self.rows.get(at..at + self.width).map_or(0, read)
    }

    /// Binary search: the index of `value`, or where it would be inserted.
    #[inline]
    pub fn find(self, value: i64) -> Result<usize, usize> {
        let mut low = 0;
        let mut high = self.len();
        // Integers are often added in ascending order.
        if high > 0 && value > self.get(high - 1) {
            return Err(high);
        }
        while low < high {
            let middle = (low + high) / 2;
            match self.get(middle).cmp(&value) {
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// All integers in ascending order.
    #[inline]
    pub fn iter(self) -> impl DoubleEndedIterator<Item = i64> + ExactSizeIterator + Clone {
        self.rows.chunks_exact(self.width).map(read)
    }
}

#[inline]
fn read(bytes: &[u8]) -> i64 {
    match *bytes {
        [a, b] => i64::from(i16::from_le_bytes([a, b])),
        [a, b, c, d] => i64::from(i32::from_le_bytes([a, b, c, d])),
        _ => bytes.try_into().map_or(0, i64::from_le_bytes),
    }
}

fn width_of(value: i64) -> usize {
    if i16::try_from(value).is_ok() {
        2
    } else if i32::try_from(value).is_ok() {
        4
    } else {
        8
    }
}

/// An owned intset, in the same format as [`Ints`].
#[derive(Clone, Debug, Default)]
pub struct IntBuf(Vec<u8>);

impl IntBuf {
    /// Wraps `bytes` without validation.
    #[inline]
    pub(crate) fn from_vec(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    /// Borrows the intset for reading.
    #[inline]
    pub(crate) fn as_ints(&self) -> Ints<'_> {
        Ints::from_trusted(&self.0)
    }

    /// The encoded intset; empty if no integer was ever added.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the encoded intset without copying it.
    #[inline]
    pub fn into_vec(self) -> Vec<u8> {
        self.0
    }

    /// Heap memory of the buffer.
    #[inline]
    pub(crate) fn capacity_bytes(&self) -> usize {
        size_class(self.0.capacity())
    }

    pub fn shrink(&mut self) {
        self.0.shrink_to(size_class(self.0.len()));
    }

    /// Adds an integer. Returns false if it exists or the set has [`INTS_MAX`] integers.
    pub fn insert(&mut self, value: i64) -> bool {
        let Err(at) = self.as_ints().find(value) else {
            return false;
        };
        if self.as_ints().len() >= INTS_MAX {
            return false;
        }
        if self.0.is_empty() {
            self.0
                .extend_from_slice(&(width_of(value) as u32).to_le_bytes());
            self.0.extend_from_slice(&0u32.to_le_bytes());
        }
        let width = self.as_ints().width;
        if width_of(value) > width {
            self.widen(width, width_of(value));
        }
        let width = width.max(width_of(value));
        self.reserve(width);
        let from = HEADER_BYTES + at * width;
        let end = self.0.len();
        self.0.resize(end + width, 0);
        self.0.copy_within(from..end, from + width);
        self.0[from..from + width].copy_from_slice(&value.to_le_bytes()[..width]);
        self.write_count();
        true
    }

    /// Removes an integer. Returns false if it does not exist.
    pub fn remove(&mut self, value: i64) -> bool {
        match self.as_ints().find(value) {
            Ok(at) => {
                self.remove_at(at);
                true
            }
            Err(_) => false,
        }
    }

    /// Removes the integer at `index`, if there is one.
    pub(crate) fn remove_at(&mut self, index: usize) {
        let ints = self.as_ints();
        let count = ints.len();
        let width = ints.width;
        if index >= count {
            return;
        }
        let from = HEADER_BYTES + index * width;
        let end = HEADER_BYTES + count * width;
        self.0.copy_within(from + width..end, from);
        self.0.truncate(end - width);
        self.write_count();
    }

    /// Re-encodes all integers with a greater width.
    fn widen(&mut self, from: usize, to: usize) {
        let count = self.as_ints().len();
        let mut wide = Vec::with_capacity(size_class(HEADER_BYTES + (count + 1) * to));
        wide.extend_from_slice(&(to as u32).to_le_bytes());
        wide.extend_from_slice(&(count as u32).to_le_bytes());
        for row in self.0[HEADER_BYTES..].chunks_exact(from) {
            wide.extend_from_slice(&read(row).to_le_bytes()[..to]);
        }
        self.0 = wide;
    }

    /// Reserves capacity for one more integer, rounded up to a size class.
    fn reserve(&mut self, width: usize) {
        let needed = self.0.len() + width;
        if needed > self.0.capacity() {
            self.0.reserve_exact(size_class(needed) - self.0.len());
        }
    }

    fn write_count(&mut self) {
        let count = self.as_ints().len() as u32;
        if let Some(place) = self.0.get_mut(4..HEADER_BYTES) {
            place.copy_from_slice(&count.to_le_bytes());
        }
    }

    /// Moves the bytes to new memory.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) {
        relocator.vec(&mut self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::{IntBuf, Ints};
    use larder_base::rng::Rng;
    use std::collections::BTreeSet;

    #[test]
    fn intsets_match_ordered_sets() {
        let mut rng = Rng::seeded(5);
        for round in 0..60 {
            let mut ints = IntBuf::default();
            let mut model = BTreeSet::new();
            let spread: u64 = [40, 1 << 16, 1 << 40][round % 3];
            for _ in 0..300 {
                let value = rng.below(spread) as i64 - (spread / 2) as i64;
                if rng.below(3) == 0 {
                    assert_eq!(ints.remove(value), model.remove(&value));
                } else {
                    assert_eq!(ints.insert(value), model.insert(value));
                }
                assert_eq!(ints.as_ints().find(value).is_ok(), model.contains(&value));
            }
            assert!(ints.as_ints().iter().eq(model.iter().copied()));
            assert_eq!(ints.as_ints().len(), model.len());
            assert_eq!(
                Ints::from_untrusted(ints.bytes()).is_some(),
                !model.is_empty()
            );
            assert_eq!(
                Ints::from_trusted(&ints.as_ints().to_bytes()).rows,
                ints.as_ints().rows
            );
            ints.shrink();
            assert!(ints.capacity_bytes() >= ints.bytes().len());
            while !ints.as_ints().is_empty() {
                let first = ints.as_ints().get(0);
                ints.remove_at(0);
                assert!(model.remove(&first));
            }
            assert!(model.is_empty());
        }
    }

    #[test]
    fn the_format_matches_redis() {
        let mut ints = IntBuf::default();
        assert!(ints.bytes().is_empty() && ints.as_ints().is_empty());
        for value in [5, -1, 256] {
            ints.insert(value);
        }
        assert_eq!(ints.bytes(), b"\x02\0\0\0\x03\0\0\0\xff\xff\x05\0\0\x01");
        ints.insert(70_000);
        assert_eq!(
            ints.bytes(),
            b"\x04\0\0\0\x04\0\0\0\xff\xff\xff\xff\x05\0\0\0\0\x01\0\0\x70\x11\x01\0"
        );
        ints.insert(i64::MIN);
        assert_eq!(
            ints.as_ints().iter().collect::<Vec<_>>(),
            [i64::MIN, -1, 5, 256, 70_000]
        );
        assert_eq!(ints.as_ints().get(99), 0);
    }

    #[test]
    fn invalid_bytes_are_rejected() {
        for bytes in [
            &b""[..],
            b"\x02\0\0\0\0\0\0\0",
            b"\x03\0\0\0\x01\0\0\0\x01\x02\x03",
            b"\x02\0\0\0\x02\0\0\0\x01\0",
            b"\x02\0\0\0\x02\0\0\0\x02\0\x01\0",
            b"\x02\0\0\0\x02\0\0\0\x01\0\x01\0",
            b"\x02\0\0\0\xff\xff\xff\xff\x01\0",
        ] {
            assert!(Ints::from_untrusted(bytes).is_none(), "{bytes:x?}");
        }
        assert!(Ints::from_untrusted(b"\x02\0\0\0\x02\0\0\0\x01\0\x02\0").is_some());
    }
}
