//! Format strings of `struct`, and the encoding of numbers. Knows no Lua.
//!
//! Sizes and alignments follow the C library, even where they are unusual. Integers may have 32
//! bytes, of which 8 count. Sizes that are not powers of two are aligned as the C code does it.

const INTEGER_BYTES_MAX: usize = 32;
/// The alignment that `!` sets without a number.
const ALIGNMENT_DEFAULT: usize = 8;

/// An error in a format string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FormatError {
    /// A number is too large.
    #[error("integral size overflow")]
    Overflow,
    /// The integer size is too large.
    #[error("integral size {0} is larger than limit of {INTEGER_BYTES_MAX}")]
    Size(usize),
    /// The alignment is not a power of two.
    #[error("alignment {0} is not a power of 2")]
    Alignment(usize),
    /// The letter has no meaning.
    #[error("invalid format option '{}'", char::from(*.0))]
    Option(u8),
}

/// The type of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ItemKind {
    Integer {
        is_signed: bool,
    },
    /// A float of 4 bytes.
    Single,
    /// A float of 8 bytes.
    Double,
    /// A byte without a value.
    Padding,
    /// A string of the item's size. Size 0 means the whole string when packing, and the previous
    /// value when unpacking.
    Bytes,
    /// A string that ends with a NUL.
    Terminated,
    /// Not an item: byte order, alignment, a space, or an unknown letter.
    Control(u8),
}

/// One item of a format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FormatItem {
    pub kind: ItemKind,
    /// Bytes of the item, without padding.
    pub size: usize,
    /// Number of padding bytes before the item.
    pub padding: usize,
}

/// Parses a format string.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Format<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    /// Parses `text` up to its first NUL.
    pub(crate) fn new(text: &'a [u8]) -> Self {
        let end = memchr::memchr(0, text).unwrap_or(text.len());
        Self {
            rest: &text[..end],
            is_big_endian: false,
            alignment: 1,
        }
    }

    /// The next item; `position` is the number of bytes before it. The caller passes an
    /// [`ItemKind::Control`] to [`Self::control`], or ignores it.
    ///
    /// # Errors
    /// [`FormatError::Overflow`], [`FormatError::Size`]
    pub(crate) fn next(&mut self, position: usize) -> Result<Option<FormatItem>, FormatError> {
        let Some((letter, rest)) = self.rest.split_first() else {
            return Ok(None);
        };
        self.rest = rest;
        let (kind, size) = match letter {
            b'b' | b'B' => (integer(*letter), 1),
            b'h' | b'H' => (integer(*letter), 2),
            b'l' | b'L' | b'T' => (integer(*letter), 8),
            b'i' | b'I' => {
                let size = self.number(4)?;
                if size > INTEGER_BYTES_MAX {
                    return Err(FormatError::Size(size));
                }
                (integer(*letter), size)
            }
            b'f' => (ItemKind::Single, 4),
            b'd' => (ItemKind::Double, 8),
            b'x' => (ItemKind::Padding, 1),
            b'c' => (ItemKind::Bytes, self.number(1)?),
            b's' => (ItemKind::Terminated, 0),
            _ => (ItemKind::Control(*letter), 0),
        };
        Ok(Some(FormatItem {
            kind,
            size,
            padding: self.padding(position, kind, size),
        }))
    }

    /// Applies an [`ItemKind::Control`].
    ///
    /// # Errors
    /// [`FormatError::Overflow`], [`FormatError::Alignment`], [`FormatError::Option`]
    pub(crate) fn control(&mut self, letter: u8) -> Result<(), FormatError> {
        match letter {
            b' ' => {}
            b'>' => self.is_big_endian = true,
            b'<' => self.is_big_endian = false,
            b'!' => {
                let alignment = self.number(ALIGNMENT_DEFAULT)?;
                if !alignment.is_power_of_two() {
                    return Err(FormatError::Alignment(alignment));
                }
                self.alignment = alignment;
            }
            _ => return Err(FormatError::Option(letter)),
        }
        Ok(())
    }

    /// The number at the start of the rest, or `default` if there is none.
    fn number(&mut self, default: usize) -> Result<usize, FormatError> {
        if !self.rest.first().is_some_and(u8::is_ascii_digit) {
            return Ok(default);
        }
        let mut number = 0_i32;
        while let Some((digit, rest)) = self.rest.split_first()
            && digit.is_ascii_digit()
        {
            let grown = number
                .checked_mul(10)
                .and_then(|tens| tens.checked_add(i32::from(digit - b'0')));
            number = grown.ok_or(FormatError::Overflow)?;
            self.rest = rest;
        }
        Ok(number.unsigned_abs() as usize)
    }

    fn padding(&self, position: usize, kind: ItemKind, size: usize) -> usize {
        if size == 0 || kind == ItemKind::Bytes {
            return 0;
        }
        let mask = size.min(self.alignment) - 1;
        (mask + 1).wrapping_sub(position & mask) & mask
    }

    /// Appends an integer of `size` bytes.
    pub(crate) fn write_integer(&self, number: f64, size: usize, out: &mut Vec<u8>) {
        let little = integer_bits(number).to_le_bytes();
        let byte = |at: usize| little.get(at).copied().unwrap_or(0);
        if self.is_big_endian {
            out.extend((0..size).rev().map(byte));
        } else {
            out.extend((0..size).map(byte));
        }
    }

    /// Decodes an integer of any size.
    pub(crate) fn read_integer(&self, bytes: &[u8], is_signed: bool) -> f64 {
        let push = |sum: u64, byte: &u8| sum << 8 | u64::from(*byte);
        let bits = if self.is_big_endian {
            bytes.iter().fold(0, push)
        } else {
            bytes.iter().rev().fold(0, push)
        };
        if !is_signed {
            return bits as f64;
        }
        // The shift wraps at 64 as on x86-64, so integers above 8 bytes have an unusual sign bit.
        let sign = u64::MAX.wrapping_shl((bytes.len() as u32).wrapping_mul(8).wrapping_sub(1));
        let bits = if bits & sign != 0 { bits | sign } else { bits };
        bits.cast_signed() as f64
    }

    /// Appends a float of 4 bytes.
    pub(crate) fn write_single(&self, number: f64, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.reordered((number as f32).to_le_bytes()));
    }

    /// Decodes a float; `None` unless `bytes` has 4 bytes.
    pub(crate) fn read_single(&self, bytes: &[u8]) -> Option<f64> {
        let bytes = self.reordered(bytes.try_into().ok()?);
        Some(f64::from(f32::from_le_bytes(bytes)))
    }

    /// Appends a float of 8 bytes.
    pub(crate) fn write_double(&self, number: f64, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.reordered(number.to_le_bytes()));
    }

    /// Decodes a float; `None` unless `bytes` has 8 bytes.
    pub(crate) fn read_double(&self, bytes: &[u8]) -> Option<f64> {
        let bytes = self.reordered(bytes.try_into().ok()?);
        Some(f64::from_le_bytes(bytes))
    }

    /// Converts between little-endian bytes and the byte order of the format.
    fn reordered<const N: usize>(&self, mut bytes: [u8; N]) -> [u8; N] {
        if self.is_big_endian {
            bytes.reverse();
        }
        bytes
    }
}

fn integer(letter: u8) -> ItemKind {
    ItemKind::Integer {
        is_signed: letter.is_ascii_lowercase(),
    }
}

/// Converts a number to 64 bits as C does on x86-64.
fn integer_bits(number: f64) -> u64 {
    const LIMIT: f64 = 18_446_744_073_709_551_616.0;
    if number.is_nan() {
        1 << 63
    } else if number < 0.0 {
        (number as i64).cast_unsigned()
    } else if number < LIMIT {
        number as u64
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::{Format, FormatError, FormatItem, ItemKind};
    use proptest::{prop_assert, prop_assert_eq, proptest};

    /// All items of a format, and their total size.
    fn items(text: &[u8]) -> Result<(Vec<FormatItem>, usize), FormatError> {
        let mut format = Format::new(text);
        let mut position = 0_usize;
        let mut items = Vec::new();
        while let Some(item) = format.next(position)? {
            if let ItemKind::Control(letter) = item.kind {
                format.control(letter)?;
            }
            position += item.padding + item.size;
            items.push(item);
        }
        Ok((items, position))
    }

    #[test]
    fn formats_are_laid_out_as_c_does() {
        for (text, end) in [
            ("bhlTd", 1 + 2 + 8 + 8 + 8),
            ("!bhlTd", 1 + 1 + 2 + 4 + 8 + 8 + 8),
            ("!2bl", 1 + 1 + 8),
            ("!4 > bi8", 1 + 3 + 8),
            ("ii3c5c", 4 + 3 + 5 + 1),
            ("b\0l", 1),
        ] {
            assert_eq!(items(text.as_bytes()).unwrap().1, end, "{text}");
        }
        assert_eq!(items(b"i99999999999"), Err(FormatError::Overflow));
        assert_eq!(items(b"i33"), Err(FormatError::Size(33)));
        assert_eq!(items(b"!3"), Err(FormatError::Alignment(3)));
        assert_eq!(items(b"!0"), Err(FormatError::Alignment(0)));
        assert_eq!(items(b"z"), Err(FormatError::Option(b'z')));
    }

    proptest! {
        #[test]
        fn integers_come_back(number: i32, size in 4..9_usize, is_big: bool) {
            let mut format = Format::new(b"");
            format.control(if is_big { b'>' } else { b'<' }).unwrap();
            let mut out = Vec::new();
            format.write_integer(f64::from(number), size, &mut out);
            prop_assert_eq!(out.len(), size);
            prop_assert_eq!(format.read_integer(&out, true), f64::from(number));
            let unsigned = f64::from(number.cast_unsigned());
            format.write_integer(unsigned, size, &mut out);
            prop_assert_eq!(format.read_integer(&out[size..], false), unsigned);
        }

        #[test]
        fn floats_come_back(bits: u64, is_big: bool) {
            let mut format = Format::new(b"");
            format.control(if is_big { b'>' } else { b'<' }).unwrap();
            let number = f64::from_bits(bits);
            let mut out = Vec::new();
            format.write_double(number, &mut out);
            let back = format.read_double(&out).unwrap();
            prop_assert!(back == number || back.is_nan() && number.is_nan());
            out.clear();
            format.write_single(number, &mut out);
            let back = format.read_single(&out).unwrap();
            prop_assert!(back == f64::from(number as f32) || back.is_nan() && number.is_nan());
        }

        #[test]
        fn any_format_ends(text: Vec<u8>) {
            let _ = items(&text);
        }
    }
}
