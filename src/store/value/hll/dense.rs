//! Loops over all registers of a HyperLogLog. They work on bytes without branches, so that the
//! compiler can use the vector instructions of each processor.
//!
//! In the dense encoding, four registers take three bytes, lowest bits first.

use multiversion::multiversion;

use super::{Histogram, REGISTER_MAX, Registers};

/// Counters that are kept side by side. Each sees few enough registers to fit into a byte.
const LANES: usize = 128;

/// Raises each register to the one in the dense encoding.
#[multiversion(targets("x86_64+avx2"))]
pub(super) fn merge(into: &mut Registers, dense: &[u8]) {
    for (four, &[a, b, c]) in into
        .as_chunks_mut::<4>()
        .0
        .iter_mut()
        .zip(dense.as_chunks().0)
    {
        four[0] = four[0].max(a & REGISTER_MAX);
        four[1] = four[1].max((a >> 6 | b << 2) & REGISTER_MAX);
        four[2] = four[2].max((b >> 4 | c << 4) & REGISTER_MAX);
        four[3] = four[3].max(c >> 2);
    }
}

/// Raises each register to that of `other`, and writes all in the dense encoding.
#[multiversion(targets("x86_64+avx2"))]
pub(super) fn raise_and_pack(registers: &mut Registers, other: &Registers, dense: &mut [u8]) {
    for (register, other) in registers.iter_mut().zip(other) {
        *register = (*register).max(*other);
    }
    for (three, &[a, b, c, d]) in dense
        .as_chunks_mut()
        .0
        .iter_mut()
        .zip(registers.as_chunks().0)
    {
        *three = [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
    }
}

/// Counts the registers with each value, in one pass for each value that can occur. That is faster
/// than one pass that adds to a counter in memory for each register.
#[multiversion(targets("x86_64+avx2"))]
pub(super) fn histogram(registers: &Registers) -> Histogram {
    let mut histogram = [0; _];
    let highest = registers
        .iter()
        .fold(0, |highest, value| highest.max(*value));

    for (value, count) in (0..=highest).zip(&mut histogram) {
        let mut lanes = [0_u8; LANES];
        for chunk in registers.as_chunks::<LANES>().0 {
            for (lane, register) in lanes.iter_mut().zip(chunk) {
                *lane = lane.wrapping_add(u8::from(*register == value));
            }
        }
        *count = lanes.into_iter().map(u32::from).sum();
    }
    histogram
}
