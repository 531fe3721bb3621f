//! HyperLogLog: estimates the number of distinct elements from 16384 registers, with a standard
//! error of 0.81 %.
//!
//! The value is a string in Redis's format, byte for byte: `HYLL`, the encoding (1 byte), three
//! zero bytes, the cached count (8 bytes, highest bit set if stale), and the registers. These are
//! dense (six bits each) or [`sparse`].
//!
//! Clients can write arbitrary bytes to a string, so all input is validated while reading and never
//! causes a panic.

pub mod sparse;
mod unpacked;

pub use unpacked::Registers;

use std::ops::Range;

use crate::value::edit::Editor;

/// Number of registers. The lowest 14 bits of an element's hash select one.
pub const REGISTERS: usize = 1 << INDEX_BITS;
/// Length of a dense HyperLogLog, header included.
pub(crate) const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * REGISTER_BITS / 8;
/// Length of the header before the registers.
pub const HEADER_BYTES: usize = 16;

const INDEX_BITS: u32 = 14;
const REGISTER_BITS: usize = 6;
const REGISTER_MAX: u8 = (1 << REGISTER_BITS) - 1;
/// Hash bits in which trailing zeros are counted.
const RANK_BITS: usize = 64 - INDEX_BITS as usize;
const MAGIC: &[u8] = b"HYLL";
const ENCODING_AT: usize = 4;
const COUNT_AT: usize = 8;
/// Byte whose highest bit marks the cached count as stale.
const STALE_AT: usize = 15;
const STALE: u8 = 1 << 7;
const HASH_SEED: u64 = 0xadc8_3b19;
/// Elements that PFSELFTEST adds.
const SELF_TEST_ELEMENTS: u64 = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HllEncoding {
    /// Six bits per register.
    Dense,
    /// Run-length encoded.
    Sparse,
}

impl HllEncoding {
    /// The name that PFDEBUG ENCODING returns.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Dense => "dense",
            Self::Sparse => "sparse",
        }
    }
}

/// The registers of a HyperLogLog are invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CorruptHll;

/// The number of registers with each value.
type Histogram = [u32; REGISTER_MAX as usize + 1];

/// Detects the encoding from the header; `None` if the string is not a HyperLogLog.
pub fn encoding(bytes: &[u8]) -> Option<HllEncoding> {
    if bytes.len() < HEADER_BYTES || !bytes.starts_with(MAGIC) {
        return None;
    }
    match bytes.get(ENCODING_AT)? {
        0 if bytes.len() == DENSE_BYTES => Some(HllEncoding::Dense),
        1 => Some(HllEncoding::Sparse),
        _ => None,
    }
}

/// Creates an empty, sparse HyperLogLog.
pub fn empty() -> Vec<u8> {
    let mut bytes = vec![0; HEADER_BYTES];
    bytes[..MAGIC.len()].copy_from_slice(MAGIC);
    bytes[ENCODING_AT] = 1;
    sparse::push_run(&mut bytes, 0, REGISTERS);
    bytes
}

/// The cached count, unless it is stale.
pub fn cached_count(bytes: &[u8]) -> Option<u64> {
    let count = u64::from_le_bytes(bytes.get(COUNT_AT..HEADER_BYTES)?.try_into().ok()?);
    (count >> 63 == 0).then_some(count)
}

/// Encodes a count for the header. Returns its offset and bytes.
pub fn encode_cached_count(count: u64) -> (usize, [u8; 8]) {
    (COUNT_AT, count.to_le_bytes())
}

/// Marks the cached count as stale.
pub fn invalidate(bytes: &mut [u8]) {
    if let Some(byte) = bytes.get_mut(STALE_AT) {
        *byte |= STALE;
    }
}

/// The register that an element selects, and the minimum value that it requires.
#[inline]
pub fn register_for(element: &[u8]) -> (usize, u8) {
    let hash = murmur64a(element, HASH_SEED);
    let index = hash as usize & (REGISTERS - 1);
    let rest = hash >> INDEX_BITS | 1 << RANK_BITS;
    (index, rest.trailing_zeros() as u8 + 1)
}

/// Raises a register to at least `value`. Returns whether it changed. Converts to the dense
/// encoding if the sparse one would exceed `sparse_max` bytes or cannot represent the value.
///
/// # Errors
/// [`CorruptHll`] if the registers are invalid.
pub fn raise(
    bytes: &mut Vec<u8>,
    index: usize,
    value: u8,
    sparse_max: usize,
) -> Result<bool, CorruptHll> {
    if encoding(bytes) == Some(HllEncoding::Dense) {
        return Ok(raise_dense(bytes, index, value));
    }
    match sparse::raise(bytes, index, value, sparse_max)? {
        sparse::RaiseOutcome::Unchanged => Ok(false),
        sparse::RaiseOutcome::Changed => {
            invalidate(bytes);
            Ok(true)
        }
        sparse::RaiseOutcome::NeedsDense => {
            to_dense(bytes)?;
            Ok(raise_dense(bytes, index, value))
        }
    }
}

/// Raises a register of a dense HyperLogLog. Returns whether it changed. The cached count is not
/// invalidated.
#[inline]
pub fn raise_dense(bytes: &mut [u8], index: usize, value: u8) -> bool {
    let pair = bytes.get_mut(place_of(index)).unwrap_or_default();
    raise_in_pair(pair, index, value)
}

/// Adds elements to a stored dense HyperLogLog, and returns how many have changed it.
pub fn add_dense<'a>(
    string: &mut Editor<'_, [u8]>,
    elements: impl Iterator<Item = &'a [u8]>,
) -> u64 {
    let mut changes = 0;
    for (index, value) in elements.map(register_for) {
        let raise = |pair: &mut [u8]| raise_in_pair(pair, index, value);
        changes += u64::from(string.change(place_of(index), raise));
    }

    if changes > 0 && cached_count(string).is_some() {
        string.write(STALE_AT, &[string[STALE_AT] | STALE]);
    }
    changes
}

/// The bytes of a dense HyperLogLog that have a register: two, or one at the end.
#[inline]
fn place_of(index: usize) -> Range<usize> {
    let start = HEADER_BYTES + index * REGISTER_BITS / 8;
    start..DENSE_BYTES.min(start + 2)
}

/// As [`raise_dense`], in the bytes at the register's [place](place_of).
#[inline]
fn raise_in_pair(pair: &mut [u8], index: usize, value: u8) -> bool {
    let shift = index * REGISTER_BITS % 8;
    let byte = |at: usize| pair.get(at).copied().unwrap_or(0);
    let bits = u16::from_le_bytes([byte(0), byte(1)]);
    if (bits >> shift) as u8 & REGISTER_MAX >= value {
        return false;
    }

    let others = bits & !(u16::from(REGISTER_MAX) << shift);
    let bits = others | u16::from(value & REGISTER_MAX) << shift;
    for (byte, new) in pair.iter_mut().zip(bits.to_le_bytes()) {
        *byte = new;
    }
    true
}

/// Converts to the dense encoding. Returns false if it was dense already.
///
/// # Errors
/// [`CorruptHll`] if the registers are invalid.
pub fn to_dense(bytes: &mut Vec<u8>) -> Result<bool, CorruptHll> {
    if encoding(bytes) == Some(HllEncoding::Dense) {
        return Ok(false);
    }
    let mut dense = vec![0; DENSE_BYTES];
    if let (Some(to), Some(from)) = (dense.get_mut(..HEADER_BYTES), bytes.get(..HEADER_BYTES)) {
        to.copy_from_slice(from);
    }
    dense[ENCODING_AT] = 0;
    sparse::walk(bytes, |index, value| {
        _ = raise_dense(&mut dense, index, value)
    })?;
    *bytes = dense;
    Ok(true)
}

/// Merges a HyperLogLog into `into`: each register becomes the maximum of both.
///
/// # Errors
/// [`CorruptHll`] if the registers are invalid.
pub fn merge(into: &mut Registers, bytes: &[u8]) -> Result<(), CorruptHll> {
    if encoding(bytes) == Some(HllEncoding::Dense) {
        unpacked::merge(into, &bytes[HEADER_BYTES..]);
        return Ok(());
    }
    sparse::walk(bytes, |index, value| into[index] = value.max(into[index]))
}

/// Estimates the number of distinct elements, ignoring the cached count.
///
/// # Errors
/// [`CorruptHll`] if the registers are invalid.
pub fn count(bytes: &[u8]) -> Result<u64, CorruptHll> {
    if encoding(bytes) == Some(HllEncoding::Dense) {
        return Ok(count_registers(&*registers(bytes)?));
    }

    let mut histogram = [0; _];
    sparse::walk(bytes, |_, value| histogram[usize::from(value)] += 1)?;
    histogram[0] = REGISTERS as u32 - histogram.iter().sum::<u32>();
    Ok(estimate(&histogram))
}

/// Estimates the number of distinct elements from merged registers.
pub fn count_registers(registers: &Registers) -> u64 {
    estimate(&unpacked::histogram(registers))
}

/// Raises all registers as [`raise`] would one by one. `merged` must include the present ones.
///
/// # Errors
/// [`CorruptHll`] if the registers are invalid.
pub fn raise_all(
    bytes: &mut Vec<u8>,
    merged: &Registers,
    sparse_max: usize,
) -> Result<(), CorruptHll> {
    if encoding(bytes) == Some(HllEncoding::Sparse) {
        let present = registers(bytes)?;
        for index in (0..REGISTERS).filter(|index| merged[*index] > present[*index]) {
            raise(bytes, index, merged[index], sparse_max)?;
        }
    } else {
        unpacked::pack(merged, &mut bytes[HEADER_BYTES..]);
    }
    Ok(())
}

/// Decodes all registers.
///
/// # Errors
/// [`CorruptHll`] if the registers are invalid.
pub fn registers(bytes: &[u8]) -> Result<Box<Registers>, CorruptHll> {
    let mut all = Box::<Registers>::default();
    merge(&mut all, bytes)?;
    Ok(all)
}

/// Estimates the cardinality from the number of registers with each value. This is the improved raw
/// estimator of Otmar Ertl ("New cardinality estimation algorithms for HyperLogLog sketches",
/// 2017), which needs no bias tables.
fn estimate(histogram: &Histogram) -> u64 {
    /// 1 / (2 ln 2)
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    const ALL: f64 = REGISTERS as f64;
    let at = |value: usize| f64::from(histogram[value]);
    let mut z = ALL * tau((ALL - at(RANK_BITS + 1)) / ALL);
    for value in (1..=RANK_BITS).rev() {
        z = (z + at(value)) * 0.5;
    }
    z += ALL * sigma(at(0) / ALL);
    (ALPHA * ALL * ALL / z).round() as u64
}

fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let mut y = 1.0;
    let mut z = x;
    loop {
        x *= x;
        let before = z;
        z += x * y;
        y += y;
        if z == before {
            return z;
        }
    }
}

fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let mut y = 1.0;
    let mut z = 1.0 - x;
    loop {
        x = x.sqrt();
        let before = z;
        y *= 0.5;
        z -= (1.0 - x) * (1.0 - x) * y;
        if z == before {
            return z / 3.0;
        }
    }
}

/// MurmurHash64A by Austin Appleby, in its little-endian variant.
fn murmur64a(bytes: &[u8], seed: u64) -> u64 {
    const M: u64 = 0xc6a4_a793_5bd1_e995;
    const R: u32 = 47;
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(M);
    let (words, rest) = bytes.as_chunks();
    for &word in words {
        let mut word = u64::from_le_bytes(word).wrapping_mul(M);
        word ^= word >> R;
        hash = (hash ^ word.wrapping_mul(M)).wrapping_mul(M);
    }
    if !rest.is_empty() {
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(last)).wrapping_mul(M);
    }
    hash ^= hash >> R;
    hash = hash.wrapping_mul(M);
    hash ^ hash >> R
}

/// Implements PFSELFTEST: checks that both encodings agree and that estimates are within bounds.
/// Takes some milliseconds.
pub fn self_test() -> bool {
    let mut sparse = empty();
    let mut dense = empty();
    let mut unpacked = Registers::default();
    if to_dense(&mut dense).is_err() {
        return false;
    }
    for number in 0..SELF_TEST_ELEMENTS {
        let (index, value) = register_for(&number.to_le_bytes());
        let raised = raise(&mut sparse, index, value, usize::MAX);
        if raised != Ok(raise_dense(&mut dense, index, value)) {
            return false;
        }
        unpacked[index] = unpacked[index].max(value);
        let seen = number + 1;
        if seen.is_power_of_two() || seen == SELF_TEST_ELEMENTS {
            let counts = (count(&sparse), count(&dense), count_registers(&unpacked));
            let (Ok(of_sparse), Ok(of_dense), of_unpacked) = counts else {
                return false;
            };
            // About six standard errors, and a margin for small counts.
            let allowed = seen / 20 + 2;
            if of_sparse != of_dense
                || of_dense != of_unpacked
                || of_unpacked.abs_diff(seen) > allowed
            {
                return false;
            }
        }
    }
    true
}

#[cfg(test)]
mod tests;
