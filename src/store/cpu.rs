//! Cache prefetching and SIMD tag comparison: the only unsafe code of the store. No function here
//! may read or write through a pointer.
//!
//! *Prefetch.* A look-up waits for two or three cache lines, one after the other: 60 % of the CPU
//! time of a pipelined GET on a million keys. The look-ups of a batch are independent, so their
//! lines can load in parallel (see [`super::keyspace::Keyspace::prefetch_batch`]). Ordinary loads
//! would not work: they must complete before the next locked instruction, and every shard lock is
//! one. Safety: a prefetch has no visible effect, and even an invalid address causes no fault.
//!
//! *Comparison of sixteen tags.* It takes less than 20 instructions, and a compiled loop some 70.
//! Safety: SSE2 is part of every x86-64 processor and NEON of every ARMv8 one, and the operands are
//! values, not addresses.

/// Tags in one comparison.
pub(super) const TAGS_PER_MATCH: usize = 16;
/// Size of a cache line.
const LINE_BYTES: usize = 64;

/// Prefetches the cache lines of `bytes`. If `bytes` is not aligned to a line, the last line may be
/// missing.
#[inline(always)]
pub(super) fn prefetch(bytes: &[u8]) {
    // Many buckets and entries have only one line, for which the setup of the loop would cost more
    // than the prefetch.
    prefetch_line(bytes.as_ptr());
    let mut at = LINE_BYTES;
    while at < bytes.len() {
        prefetch_line(bytes.as_ptr().wrapping_add(at));
        at += LINE_BYTES;
    }
}

/// Prefetches all cache lines of `bytes`, whatever its alignment.
#[inline(always)]
pub(super) fn prefetch_all(bytes: &[u8]) {
    prefetch(bytes);
    if let Some(last) = bytes.last() {
        prefetch_start(last);
    }
}

/// Prefetches the first cache line of a value.
#[inline(always)]
pub(super) fn prefetch_start<T>(value: &T) {
    prefetch_line(std::ptr::from_ref(value).cast());
}

/// Prefetches the first and the last cache line of a value.
#[inline(always)]
pub(super) fn prefetch_value<T>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    prefetch_line(start);
    prefetch_line(start.wrapping_add(size_of::<T>().saturating_sub(1)));
}

#[inline(always)]
#[allow(unsafe_code)]
fn prefetch_line(line: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch has no observable effect, whatever the address; SSE is part of x86-64.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(line.cast());
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: a prefetch has no observable effect, whatever the address; `prfm` is part of every
    // ARMv8 processor.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) line, options(nostack, readonly, preserves_flags));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = line;
}

/// Compares sixteen tags (two bytes each, little-endian) with `tag`: bit `n` is set if tag `n` is
/// equal.
#[cfg(target_arch = "x86_64")]
#[inline(always)]
#[allow(unsafe_code)]
pub(super) fn matches(tags: &[u8; 2 * TAGS_PER_MATCH], tag: u16) -> u32 {
    use std::arch::x86_64::{
        _mm_cmpeq_epi16, _mm_movemask_epi8, _mm_packs_epi16, _mm_set_epi64x, _mm_set1_epi16,
    };
    let (words, _) = tags.as_chunks();
    let [a, b, c, d] = [0, 1, 2, 3].map(|at| i64::from_le_bytes(words[at]));
    // SAFETY: the instructions are SSE2, a part of x86-64, and their operands are values.
    let found = unsafe {
        let wanted = _mm_set1_epi16(tag.cast_signed());
        let low = _mm_cmpeq_epi16(_mm_set_epi64x(b, a), wanted);
        let high = _mm_cmpeq_epi16(_mm_set_epi64x(d, c), wanted);
        _mm_movemask_epi8(_mm_packs_epi16(low, high))
    };
    found.cast_unsigned()
}

/// Compares sixteen tags (two bytes each, little-endian) with `tag`: bit `n` is set if tag `n` is
/// equal.
#[cfg(all(target_arch = "aarch64", target_endian = "little"))]
#[inline(always)]
#[allow(unsafe_code)]
pub(super) fn matches(tags: &[u8; 2 * TAGS_PER_MATCH], tag: u16) -> u32 {
    use std::arch::aarch64::{
        vaddvq_u16, vandq_u16, vceqq_u16, vcombine_u16, vcreate_u16, vdupq_n_u16,
    };
    let (words, _) = tags.as_chunks();
    let [a, b, c, d] = [0, 1, 2, 3].map(|at| u64::from_le_bytes(words[at]));
    // SAFETY: the instructions are NEON, a part of ARMv8, and their operands are values.
    unsafe {
        let vector = |low, high| vcombine_u16(vcreate_u16(low), vcreate_u16(high));
        // NEON cannot gather one bit of each lane. So each equal lane keeps its own bit, and the
        // lanes are added.
        let bits = vector(0x0008_0004_0002_0001, 0x0080_0040_0020_0010);
        let equal = |tags| {
            u32::from(vaddvq_u16(vandq_u16(
                vceqq_u16(tags, vdupq_n_u16(tag)),
                bits,
            )))
        };
        equal(vector(a, b)) | equal(vector(c, d)) << 8
    }
}

/// Compares sixteen tags (two bytes each, little-endian) with `tag`: bit `n` is set if tag `n` is
/// equal.
#[cfg(not(any(
    target_arch = "x86_64",
    all(target_arch = "aarch64", target_endian = "little")
)))]
#[inline]
pub(super) fn matches(tags: &[u8; 2 * TAGS_PER_MATCH], tag: u16) -> u32 {
    let (pairs, _) = tags.as_chunks();
    let hit = |(lane, pair): (usize, &[u8; 2])| u32::from(u16::from_le_bytes(*pair) == tag) << lane;
    pairs.iter().enumerate().map(hit).sum()
}

#[cfg(test)]
mod tests {
    use super::{TAGS_PER_MATCH, matches};
    use larder_base::rng::Rng;

    #[test]
    fn equal_tags_set_their_bits() {
        let mut rng = Rng::seeded(21);
        for _ in 0..2000 {
            let tags: [u16; TAGS_PER_MATCH] = std::array::from_fn(|_| 0x7FFE + rng.below(4) as u16);
            let bytes: Vec<u8> = tags.iter().flat_map(|tag| tag.to_le_bytes()).collect();
            for wanted in [0, 0x7FFE, 0x7FFF, 0x8000, 0x8001, 0xFFFF] {
                let expected = (0..TAGS_PER_MATCH)
                    .filter(|&lane| tags[lane] == wanted)
                    .map(|lane| 1u32 << lane)
                    .sum::<u32>();
                assert_eq!(
                    matches(bytes.first_chunk().expect("sixteen tags"), wanted),
                    expected
                );
            }
        }
    }
}
