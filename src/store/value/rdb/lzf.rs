//! LZF, by which RDB files compress their strings. Its only established crate is deprecated.
//!
//! A control byte below 32 is followed by that many literal bytes plus one. Any other control byte
//! begins a back reference. It holds a length of three bits, extended by a byte if all are set, and
//! a distance of thirteen bits. The reference copies two bytes more than its length.

use std::cell::RefCell;
use std::io::BufRead;

use super::read::read_pieces;

/// Upper bound of the expansion per input byte.
pub(super) const EXPANSION_MAX: usize = 132;

/// No reference crosses the end of a block, so the blocks of a string can be compressed one by one.
pub(super) const BLOCK_BYTES: usize = 1 << u16::BITS;
const LITERALS_MAX: usize = 32;
const DISTANCE_MAX: usize = 1 << 13;
/// The format allows three bytes. Such a match saves next to nothing, and four are one comparison.
const MATCH_MIN: usize = 4;
const MATCH_MAX: usize = 2 + 7 + 255;
/// After this many bytes without a match, the search takes longer steps. So random data costs
/// little.
const MISSES_PER_STEP: usize = 64;

thread_local! {
    /// The last position of each hash of four bytes. It is cleared only as far as a block needs
    /// it.
    static POSITIONS: RefCell<Vec<u16>> = RefCell::default();
}

/// Appends the compressed form of `bytes`, which may be a 32nd longer.
pub(super) fn compress(bytes: &[u8], out: &mut Vec<u8>) {
    for block in bytes.chunks(BLOCK_BYTES) {
        POSITIONS.with_borrow_mut(|positions| compress_block(block, positions, out));
    }
}

fn compress_block(block: &[u8], positions: &mut Vec<u16>, out: &mut Vec<u8>) {
    positions.clear();
    positions.resize(2 * block.len().min(DISTANCE_MAX).next_power_of_two(), 0);
    let shift = u32::BITS - positions.len().ilog2();

    let mut done = 0;
    let mut at = 0;
    while let Some(word) = word_at(block, at) {
        // This is Fibonacci hashing.
        let hash = word.wrapping_mul(0x9E37_79B1) >> shift;
        let earlier = usize::from(std::mem::replace(&mut positions[hash as usize], at as u16));
        if word_at(block, earlier) != Some(word) || !(1..=DISTANCE_MAX).contains(&(at - earlier)) {
            at += 1 + (at - done) / MISSES_PER_STEP;
            continue;
        }

        let pairs = block[at..].iter().zip(&block[earlier..]).take(MATCH_MAX);
        let length = MATCH_MIN
            + pairs
                .skip(MATCH_MIN)
                .take_while(|(own, other)| own == other)
                .count();

        put_literals(&block[done..at], out);
        let [high, low] = ((at - earlier - 1) as u16).to_be_bytes();
        match length - 2 {
            count @ ..7 => out.extend_from_slice(&[(count as u8) << 5 | high, low]),
            count => out.extend_from_slice(&[7 << 5 | high, (count - 7) as u8, low]),
        }
        at += length;
        done = at;
    }
    put_literals(&block[done..], out);
}

fn word_at(block: &[u8], at: usize) -> Option<u32> {
    let bytes = block.get(at..at + MATCH_MIN)?;
    Some(u32::from_le_bytes(bytes.try_into().ok()?))
}

fn put_literals(bytes: &[u8], out: &mut Vec<u8>) {
    for literals in bytes.chunks(LITERALS_MAX) {
        out.push(literals.len() as u8 - 1);
        out.extend_from_slice(literals);
    }
}

/// Decompresses all of `input`, which has `input_bytes`. Returns `None` unless the result is
/// exactly `length` bytes long.
pub(super) fn decompress(
    mut input: impl BufRead,
    input_bytes: usize,
    length: usize,
) -> Option<Vec<u8>> {
    // The length is untrusted, so one that the input cannot reach is not allocated.
    if length > input_bytes.saturating_mul(EXPANSION_MAX) {
        return None;
    }

    let mut out = Vec::new();
    out.try_reserve_exact(length).ok()?;
    while let Some(control) = next_byte(&mut input) {
        if control < 32 {
            read_pieces(&mut input, usize::from(control) + 1, |literal| {
                out.extend_from_slice(literal)
            })?;
        } else {
            let mut count = usize::from(control >> 5) + 2;
            if control >> 5 == 7 {
                count += usize::from(next_byte(&mut input)?);
            }

            let low = next_byte(&mut input)?;
            let distance = (usize::from(control & 0x1F) << 8 | usize::from(low)) + 1;
            let mut from = out.len().checked_sub(distance)?;
            if out.len() + count > length {
                return None;
            }

            // A reference may overlap its own output.
            while count > 0 {
                let part = count.min(out.len() - from);
                out.extend_from_within(from..from + part);
                from += part;
                count -= part;
            }
        }

        if out.len() > length {
            return None;
        }
    }
    (out.len() == length).then_some(out)
}

fn next_byte(input: &mut impl BufRead) -> Option<u8> {
    let byte = *input.fill_buf().ok()?.first()?;
    input.consume(1);
    Some(byte)
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;

    use super::compress;

    /// Also checks that the input may come in any pieces.
    fn decompress(bytes: &[u8], length: usize) -> Option<Vec<u8>> {
        let whole = super::decompress(bytes, bytes.len(), length);
        let pieces = std::io::BufReader::with_capacity(3, bytes);
        assert_eq!(super::decompress(pieces, bytes.len(), length), whole);
        whole
    }

    #[test]
    fn any_bytes_survive_compression() {
        let mut rng = Rng::seeded(1);
        for letters in [1, 2, 16, 256] {
            for length in (0..300).chain([8193, 65_535, 65_537, 200_000]) {
                let bytes: Vec<u8> = (0..length).map(|_| rng.below(letters) as u8).collect();
                let mut compressed = Vec::new();
                compress(&bytes, &mut compressed);
                assert_eq!(decompress(&compressed, length), Some(bytes));
            }
        }
    }

    #[test]
    fn compressed_bytes_are_restored() {
        assert_eq!(decompress(b"\x00a", 1).as_deref(), Some(&b"a"[..]));
        assert_eq!(
            decompress(b"\x02abc\x20\x02", 6).as_deref(),
            Some(&b"abcabc"[..])
        );
        // A single byte, repeated by an overlapping reference.
        assert_eq!(
            decompress(b"\x00a\xe0\x5b\x00", 101).as_deref(),
            Some(&[b'a'; 101][..])
        );
        let broken: [(&[u8], usize); 8] = [
            (b"\x02ab", 3),
            (b"\x00a\x20", 4),
            (b"\x00a\xe0", 4),
            (b"\x00a\x20\x01", 4),
            (b"\x00a", 2),
            (b"\x01ab", 1),
            (b"\x00a\xe0\xff\x00", 5),
            (b"", usize::MAX),
        ];
        for (bytes, length) in broken {
            assert_eq!(decompress(bytes, length), None, "{bytes:x?}");
        }
    }
}
