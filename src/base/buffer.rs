//! Work on byte buffers that must be fast also in crates with a low level of optimization.

/// Sets the length of a buffer, and fills its new part with zeros.
///
/// Below level 2, a crate takes generic code from its dependencies if they have it. It would get a `Vec::resize` that writes
/// one byte at a time from an unoptimized one.
#[inline(never)]
pub fn resize_with_zeros(buffer: &mut Vec<u8>, length: usize) {
    buffer.resize(length, 0);
}
