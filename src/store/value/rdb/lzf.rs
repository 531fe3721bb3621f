//! LZF decompression, for strings that Redis compressed. Larder never compresses.
//!
//! A control byte below 32 is followed by that many literal bytes plus one. Any other control byte begins a back
//! reference. It holds a length of three bits, extended by a byte if all are set, and a distance of thirteen bits.
//! The reference copies two bytes more than its length.

/// Upper bound of the expansion per input byte.
pub(super) const EXPANSION_MAX: usize = 132;

/// Decompresses `bytes`. Returns `None` unless the result is exactly `length` bytes long.
pub(crate) fn decompress(mut bytes: &[u8], length: usize) -> Option<Vec<u8>> {
    // Rejects a wrong length before allocating it.
    if length > bytes.len().saturating_mul(EXPANSION_MAX) {
        return None;
    }
    let mut out: Vec<u8> = Vec::with_capacity(length);
    while let Some((&control, rest)) = bytes.split_first() {
        bytes = rest;
        if control < 32 {
            let (literal, rest) = bytes.split_at_checked(usize::from(control) + 1)?;
            out.extend_from_slice(literal);
            bytes = rest;
        } else {
            let mut count = usize::from(control >> 5) + 2;
            if control >> 5 == 7 {
                let (&more, rest) = bytes.split_first()?;
                count += usize::from(more);
                bytes = rest;
            }
            let (&low, rest) = bytes.split_first()?;
            bytes = rest;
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

#[cfg(test)]
mod tests {
    use super::decompress;

    #[test]
    fn compressed_bytes_are_restored() {
        assert_eq!(decompress(b"\x00a", 1).as_deref(), Some(&b"a"[..]));
        assert_eq!(decompress(b"\x02abc\x20\x02", 6).as_deref(), Some(&b"abcabc"[..]));
        // A single byte, repeated by an overlapping reference.
        assert_eq!(decompress(b"\x00a\xe0\x5b\x00", 101).as_deref(), Some(&[b'a'; 101][..]));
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
