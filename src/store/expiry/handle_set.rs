//! A small unordered set of handles, with three bytes each until a handle needs four.
//!
//! Four bytes are needed once a database has more than 4096 slabs in one shard, about 250 MB. Until
//! then the expiry index is a quarter smaller. Sizes are counted in the allocator's size classes,
//! and the capacity stays near the length: a set that shrank by a quarter can release the rest.

use crate::memory::arena::Handle;
use crate::memory::size_class::size_class;

/// Bytes of a narrow handle.
const NARROW: usize = 3;
const WIDE: usize = 4;
const NARROW_MAX: u32 = 1 << 24;
/// Smallest allocation.
const GROWTH_MIN_BYTES: usize = 32;
/// Capacity up to which the allocator's size classes are coarse.
const COARSE_BYTES: usize = 128;

// A full set, narrow or wide, exactly fills a size class.
const _: () = assert!(size_class(HandleSet::MAX * NARROW) == HandleSet::MAX * NARROW);
const _: () = assert!(size_class(HandleSet::MAX * WIDE) == HandleSet::MAX * WIDE);

/// A packed set of handles.
#[derive(Debug, Default)]
pub(crate) struct HandleSet {
    bytes: Vec<u8>,
    wide: bool,
}

impl HandleSet {
    /// Largest capacity that growth allocates in advance.
    pub(crate) const MAX: usize = 256;

    pub(crate) fn from_slice(handles: &[Handle]) -> Self {
        let wide = handles.iter().any(|handle| handle.bits() >= NARROW_MAX);
        let mut set = Self {
            bytes: Vec::new(),
            wide,
        };
        set.bytes
            .reserve_exact(size_class(handles.len() * set.width()));
        for &handle in handles {
            set.push(handle);
        }
        set
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() / self.width()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Allocated bytes, by the allocator's size class.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        size_class(self.bytes.capacity())
    }

    /// The handle at a position.
    pub(crate) fn get(&self, at: usize) -> Handle {
        read(&self.bytes[at * self.width()..][..self.width()])
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Handle> + '_ {
        self.bytes.chunks_exact(self.width()).map(read)
    }

    /// Adds a handle, which must not be in the set. Returns the growth of
    /// [`HandleSet::heap_bytes`].
    #[inline]
    pub(crate) fn push(&mut self, handle: Handle) -> usize {
        let must_widen = handle.bits() >= NARROW_MAX && !self.wide;
        let is_full = self.bytes.len() + self.width() > self.bytes.capacity();
        let grown_bytes = if must_widen || is_full {
            self.make_room(must_widen)
        } else {
            0
        };
        let bytes = handle.bits().to_le_bytes();
        // Each branch copies a constant length, which needs no call of `memcpy`.
        if self.wide {
            self.bytes.extend_from_slice(&bytes);
        } else {
            self.bytes.extend_from_slice(&bytes[..NARROW]);
        }
        grown_bytes
    }

    /// Makes room for one more handle. Returns the growth of [`HandleSet::heap_bytes`].
    #[cold]
    fn make_room(&mut self, must_widen: bool) -> usize {
        let before = self.heap_bytes();
        if must_widen {
            let handles: Vec<Handle> = self.iter().collect();
            self.wide = true;
            self.bytes.clear();
            self.bytes.reserve_exact(size_class(handles.len() * WIDE));
            self.bytes.extend(
                handles
                    .iter()
                    .flat_map(|handle| handle.bits().to_le_bytes()),
            );
        }
        let width = self.width();
        let wanted = self.bytes.len() + width;
        if wanted > self.bytes.capacity() {
            let grown = (self.bytes.len() + self.bytes.len() / 4)
                .clamp(GROWTH_MIN_BYTES, Self::MAX * width);
            self.bytes
                .reserve_exact(size_class(grown.max(wanted)) - self.bytes.len());
        }
        self.heap_bytes() - before
    }

    /// Removes a handle; false if it is absent.
    #[inline]
    pub(crate) fn remove(&mut self, handle: Handle) -> bool {
        if self.wide {
            self.remove_of_width::<WIDE>(handle)
        } else {
            self.remove_of_width::<NARROW>(handle)
        }
    }

    #[inline]
    fn remove_of_width<const WIDTH: usize>(&mut self, handle: Handle) -> bool {
        let (handles, _) = self.bytes.as_chunks::<WIDTH>();
        // Handles differ most in their lowest byte, and `memchr` compares a whole vector register
        // at a time.
        let candidates = memchr::memchr_iter(handle.bits() as u8, &self.bytes);
        let found = candidates
            .map(|byte| byte / WIDTH)
            .find(|&at| read(&handles[at]) == handle);
        let Some(at) = found else { return false };
        let (handles, _) = self.bytes.as_chunks_mut::<WIDTH>();
        let last = handles.len() - 1;
        handles[at] = handles[last];
        self.bytes.truncate(last * WIDTH);
        true
    }

    /// Whether [`HandleSet::shrink_to_fit`] would release memory: a quarter is unused, or half
    /// where size classes are coarse.
    pub(crate) fn is_sparse(&self) -> bool {
        let used = self.bytes.len();
        let room = self.bytes.capacity();
        room > GROWTH_MIN_BYTES
            && used
                <= if room <= COARSE_BYTES {
                    room / 2
                } else {
                    room / 4 * 3
                }
    }

    /// Releases capacity beyond the length's size class.
    pub(crate) fn shrink_to_fit(&mut self) {
        self.bytes.shrink_to(size_class(self.bytes.len()));
    }

    /// Moves the last `count` handles, which must exist, into `out`. The capacity stays.
    pub(crate) fn take_last(&mut self, count: usize, out: &mut Vec<Handle>) {
        let from = self.bytes.len() - count * self.width();
        out.extend(self.bytes[from..].chunks_exact(self.width()).map(read));
        self.bytes.truncate(from);
    }

    /// Removes the handles for which `keep` is false.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(Handle) -> bool) {
        let width = self.width();
        let mut kept = 0;
        for at in (0..self.bytes.len()).step_by(width) {
            if keep(read(&self.bytes[at..at + width])) {
                // A loop over bytes: for so few, a call of memcpy costs more.
                for byte in at..at + width {
                    self.bytes[kept] = self.bytes[byte];
                    kept += 1;
                }
            }
        }
        self.bytes.truncate(kept);
    }

    /// Removes all handles and releases the memory.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    #[inline]
    fn width(&self) -> usize {
        if self.wide { WIDE } else { NARROW }
    }
}

/// Decodes a narrow or a wide handle. Copying a slice of unknown length would call `memcpy`.
#[inline]
fn read(bytes: &[u8]) -> Handle {
    let highest = bytes.get(NARROW).copied().unwrap_or(0);
    Handle::from_bits(u32::from_le_bytes([bytes[0], bytes[1], bytes[2], highest]))
}

#[cfg(test)]
mod tests {
    use super::{HandleSet, NARROW_MAX};
    use crate::memory::arena::Handle;

    fn numbers(set: &HandleSet) -> Vec<u32> {
        let mut numbers: Vec<u32> = set.iter().map(Handle::bits).collect();
        numbers.sort_unstable();
        numbers
    }

    /// The bytes of 0x030201 also stand across the first two handles.
    #[test]
    fn bytes_of_neighbouring_handles_are_no_handle() {
        let mut set = HandleSet::from_slice(&[0x02_01_09, 0x09_09_03].map(Handle::from_bits));
        assert!(!set.remove(Handle::from_bits(0x03_02_01)));
        set.push(Handle::from_bits(0x03_02_01));
        assert!(set.remove(Handle::from_bits(0x03_02_01)));
        assert_eq!(numbers(&set), [0x02_01_09, 0x09_09_03]);
    }

    #[test]
    fn a_wide_handle_widens_the_whole_set() {
        let mut set = HandleSet::default();
        for number in 0..256 {
            set.push(Handle::from_bits(number));
        }
        assert_eq!((set.len(), set.heap_bytes()), (256, 768));
        let wide = [NARROW_MAX - 1, NARROW_MAX, u32::MAX - 1];
        for &number in &wide {
            set.push(Handle::from_bits(number));
        }
        assert_eq!(numbers(&set), (0..256).chain(wide).collect::<Vec<u32>>());
        assert!(
            set.remove(Handle::from_bits(NARROW_MAX)) && !set.remove(Handle::from_bits(NARROW_MAX))
        );
        set.retain(|handle| handle.bits() % 2 == 1);
        assert_eq!(set.len(), 129);
        assert!(set.is_sparse());
        set.shrink_to_fit();
        assert!(set.heap_bytes() <= 640, "{}", set.heap_bytes());
        assert_eq!(
            HandleSet::from_slice(&[Handle::from_bits(NARROW_MAX)])
                .get(0)
                .bits(),
            NARROW_MAX
        );
        set.clear();
        assert_eq!((set.is_empty(), set.heap_bytes()), (true, 0));
    }
}
