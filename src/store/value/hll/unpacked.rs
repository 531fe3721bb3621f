//! Registers with one byte each, and the loops over all of them. These have no branches, so that
//! the compiler can use the vector instructions of each processor.

use std::ops::{Index, IndexMut};

use multiversion::multiversion;

use super::{Histogram, REGISTER_MAX, REGISTERS};

/// In the dense encoding, each group of four registers takes three bytes, lowest bits first.
const GROUPS: usize = REGISTERS / 4;
/// Counters that are kept side by side. Each sees few enough registers to fit into a byte.
const LANES: usize = 128;

/// The first registers of all groups, then the second ones, and so on. In the order of their
/// numbers, a merge would take more than twice as long.
#[derive(Debug, PartialEq, Eq)]
pub struct Registers([[u8; GROUPS]; 4]);

impl Default for Registers {
    fn default() -> Self {
        Self([[0; GROUPS]; 4])
    }
}

impl Index<usize> for Registers {
    type Output = u8;

    #[inline]
    fn index(&self, index: usize) -> &u8 {
        &self.0[index % 4][index / 4]
    }
}

impl IndexMut<usize> for Registers {
    #[inline]
    fn index_mut(&mut self, index: usize) -> &mut u8 {
        &mut self.0[index % 4][index / 4]
    }
}

/// Raises each register to the one in the dense encoding.
#[multiversion(targets("x86_64+avx2"))]
pub(super) fn merge(into: &mut Registers, dense: &[u8]) {
    let [first, second, third, fourth] = &mut into.0;
    for (at, &[a, b, c]) in dense.as_chunks().0[..GROUPS].iter().enumerate() {
        first[at] = first[at].max(a & REGISTER_MAX);
        second[at] = second[at].max((a >> 6 | b << 2) & REGISTER_MAX);
        third[at] = third[at].max((b >> 4 | c << 4) & REGISTER_MAX);
        fourth[at] = fourth[at].max(c >> 2);
    }
}

/// Writes the registers in the dense encoding.
#[multiversion(targets("x86_64+avx2"))]
pub(super) fn pack(registers: &Registers, dense: &mut [u8]) {
    let [first, second, third, fourth] = &registers.0;
    for (at, group) in dense.as_chunks_mut().0[..GROUPS].iter_mut().enumerate() {
        *group = [
            first[at] | second[at] << 6,
            second[at] >> 2 | third[at] << 4,
            third[at] >> 4 | fourth[at] << 2,
        ];
    }
}

/// Counts the registers with each value, in one pass for each value that can occur. That is faster
/// than one pass that adds to a counter in memory for each register.
#[multiversion(targets("x86_64+avx2"))]
pub(super) fn histogram(registers: &Registers) -> Histogram {
    let all = registers.0.as_flattened();
    let highest = all.iter().fold(0, |highest, value| highest.max(*value));

    let mut histogram = [0; _];
    for (value, count) in (0..=highest).zip(&mut histogram) {
        let mut lanes = [0_u8; LANES];
        for chunk in all.as_chunks::<LANES>().0 {
            for (lane, register) in lanes.iter_mut().zip(chunk) {
                *lane = lane.wrapping_add(u8::from(*register == value));
            }
        }
        *count = lanes.into_iter().map(u32::from).sum();
    }
    histogram
}
