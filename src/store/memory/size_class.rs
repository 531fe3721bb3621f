//! The general allocator's size classes, by which the store counts heap memory.

/// The size of jemalloc's pages. On ARM64 it is built for pages of up to this size.
const PAGE_BYTES: usize = if cfg!(target_arch = "aarch64") {
    64 * 1024
} else {
    4096
};
/// From this size on, jemalloc allocates whole pages, and does not round up to the class.
const LARGE_BYTES: usize = 4 * PAGE_BYTES;

/// The memory of one allocation that has exactly this size, such as a long string. It is at most
/// [`size_class`].
#[inline]
pub const fn allocated_bytes(bytes: usize) -> usize {
    if bytes < LARGE_BYTES {
        size_class(bytes)
    } else {
        bytes.next_multiple_of(PAGE_BYTES)
    }
}

/// jemalloc's size class for `bytes`: four classes for each doubling, and 16 bytes apart up to 128.
/// Collections grow in these steps.
#[inline]
pub const fn size_class(bytes: usize) -> usize {
    if bytes <= 128 {
        return bytes.next_multiple_of(16);
    }
    let step = bytes.next_power_of_two() / 8;
    // The compiler does not see that the step is a power of two, and would divide.
    (bytes + step - 1) & !(step - 1)
}
