//! Reads numbers as C's `strtod` does.

/// Integers with this many digits are exact doubles.
const EXACT_DIGITS: usize = 15;

/// C's `isspace`.
pub(crate) const fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// The number that Lua converts a string to. Spaces may surround it, and a NUL ends the string.
pub(crate) fn parse_whole(text: &[u8]) -> Option<f64> {
    let text = &text[text.iter().position(|byte| !is_space(*byte))?..];
    let (value, length) = parse_prefix(text)?;
    let next = text[length..].iter().find(|byte| !is_space(**byte));
    matches!(next, None | Some(0)).then_some(value)
}

/// The number at the start of `text`, and its length in bytes. Accepts decimal and hexadecimal
/// numbers, infinities and NaN, but no leading space.
pub(crate) fn parse_prefix(text: &[u8]) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(text.first(), Some(b'+' | b'-')));
    let is_negative = text.first() == Some(&b'-');
    let unsigned = text.get(sign..)?;
    let (value, length) = read_hexadecimal(unsigned)
        .or_else(|| read_decimal(unsigned))
        .or_else(|| read_word(unsigned))?;
    Some((if is_negative { -value } else { value }, sign + length))
}

fn starts_with_word(text: &[u8], word: &[u8]) -> bool {
    text.get(..word.len())
        .is_some_and(|head| head.eq_ignore_ascii_case(word))
}

/// `inf`, `infinity`, `nan` or `nan(payload)`, in any case of letters.
fn read_word(text: &[u8]) -> Option<(f64, usize)> {
    if starts_with_word(text, b"infinity") {
        return Some((f64::INFINITY, 8));
    }
    if starts_with_word(text, b"inf") {
        return Some((f64::INFINITY, 3));
    }
    if !starts_with_word(text, b"nan") {
        return None;
    }
    let rest = text.get(3..).unwrap_or_default();
    let payload = rest.strip_prefix(b"(").map(|inside| {
        let length = inside
            .iter()
            .take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_')
            .count();
        (length, inside.get(length) == Some(&b')'))
    });
    match payload {
        Some((length, true)) => Some((f64::NAN, 3 + 1 + length + 1)),
        _ => Some((f64::NAN, 3)),
    }
}

fn digits_at(text: &[u8], at: usize) -> usize {
    text.get(at..)
        .unwrap_or_default()
        .iter()
        .take_while(|byte| byte.is_ascii_digit())
        .count()
}

fn read_decimal(text: &[u8]) -> Option<(f64, usize)> {
    let whole = digits_at(text, 0);
    let mut end = whole;
    let mut digits = whole;
    if text.get(end) == Some(&b'.') {
        let fraction = digits_at(text, end + 1);
        digits += fraction;
        end += 1 + fraction;
    }
    if digits == 0 {
        return None;
    }
    end += exponent_length(text, end, *b"eE");

    if end == whole && whole <= EXACT_DIGITS {
        let add_digit = |sum: i64, digit: &u8| sum * 10 + i64::from(digit - b'0');
        return Some((text[..end].iter().fold(0, add_digit) as f64, end));
    }
    let text = std::str::from_utf8(text.get(..end)?).ok()?;
    Some((text.parse().ok()?, end))
}

/// Length of the exponent at `at`; 0 if no digit follows the letter.
fn exponent_length(text: &[u8], at: usize, letters: [u8; 2]) -> usize {
    if !text.get(at).is_some_and(|letter| letters.contains(letter)) {
        return 0;
    }
    let sign = usize::from(matches!(text.get(at + 1), Some(b'+' | b'-')));
    match digits_at(text, at + 1 + sign) {
        0 => 0,
        digits => 1 + sign + digits,
    }
}

/// A hexadecimal number. `0x` without a digit is not one: C reads the decimal 0 before the `x`.
fn read_hexadecimal(text: &[u8]) -> Option<(f64, usize)> {
    let digits = text
        .strip_prefix(b"0x")
        .or_else(|| text.strip_prefix(b"0X"))
        .and_then(read_hex_digits)?;
    let end = 2 + digits.length;
    let length = exponent_length(text, end, *b"pP");
    let exponent = if length > 0 {
        clamped_integer(text.get(end + 1..end + length)?)
    } else {
        0
    };
    // The lowest bit is far below the rounding position, and stands for all lost digits.
    let mantissa = digits.mantissa | u128::from(digits.is_inexact);
    Some((
        scaled(mantissa as f64, digits.exponent + exponent),
        end + length,
    ))
}

/// Hexadecimal digits before rounding: `mantissa × 2^exponent`.
#[derive(Default)]
struct HexDigits {
    mantissa: u128,
    exponent: i64,
    /// Digits that the mantissa has no room for are not all zero.
    is_inexact: bool,
    /// Length of the digits with their point, in bytes.
    length: usize,
}

/// Reads the hexadecimal digits at the start of `text`, with an optional point. `None` if there is
/// no digit.
fn read_hex_digits(text: &[u8]) -> Option<HexDigits> {
    let mut read = HexDigits::default();
    let mut after_point = false;
    let mut has_digit = false;
    for &byte in text {
        if let Some(digit) = char::from(byte).to_digit(16) {
            has_digit = true;
            read.exponent -= if after_point { 4 } else { 0 };
            if read.mantissa.leading_zeros() >= 4 {
                read.mantissa = read.mantissa << 4 | u128::from(digit);
            } else {
                read.is_inexact |= digit != 0;
                read.exponent += 4;
            }
        } else if byte == b'.' && !after_point {
            after_point = true;
        } else {
            break;
        }
        read.length += 1;
    }
    has_digit.then_some(read)
}

/// A decimal integer with a sign, limited to a size that no exponent needs.
fn clamped_integer(text: &[u8]) -> i64 {
    const EXPONENT_CAP: i64 = 1_000_000_000_000;
    let is_negative = text.first() == Some(&b'-');
    let digits = text.iter().filter(|byte| byte.is_ascii_digit());
    let size = digits.fold(0_i64, |sum, digit| {
        (sum * 10 + i64::from(digit - b'0')).min(EXPONENT_CAP)
    });
    if is_negative { -size } else { size }
}

/// `mantissa × 2^exponent`, in steps of which only the last can overflow or underflow.
fn scaled(mantissa: f64, exponent: i64) -> f64 {
    /// Beyond this exponent every 128-bit mantissa becomes infinite or zero.
    const EXPONENT_MAX: i64 = 2_300;
    const STEP: i64 = 500;
    let mut value = mantissa;
    let mut left = exponent.clamp(-EXPONENT_MAX, EXPONENT_MAX);
    while left != 0 {
        let step = left.clamp(-STEP, STEP);
        value *= 2_f64.powi(step as i32);
        left -= step;
    }
    value
}

#[cfg(test)]
mod tests {
    use super::parse_prefix;
    use crate::convert::number_format::NumberText;
    use proptest::{prop_assert_eq, proptest};

    #[test]
    fn numbers_are_read_as_in_c() {
        for (text, value, length) in [
            ("0", 0.0, 1),
            ("-0x10", -16.0, 5),
            ("0x1.8p1z", 3.0, 7),
            ("0x", 0.0, 1),
            ("0x.8", 0.5, 4),
            ("0xffffffffffffffffff", 4722366482869645213695.0, 20),
            (
                "0x1.000000000000080000000000000000000000001",
                1.0000000000000002,
                43,
            ),
            ("1.", 1.0, 2),
            ("1.5e", 1.5, 3),
            ("1.5e+", 1.5, 3),
            ("1.5e+2,", 150.0, 6),
            ("+.5", 0.5, 3),
            ("1e999", f64::INFINITY, 5),
            ("-inFx", f64::NEG_INFINITY, 4),
            ("infinity", f64::INFINITY, 8),
            ("0x1p-1074", 5e-324, 9),
            ("0x1p99999999999", f64::INFINITY, 15),
        ] {
            assert_eq!(
                parse_prefix(text.as_bytes()),
                Some((value, length)),
                "{text}"
            );
        }
        for text in ["", "-", "+", ".", "e5", "-.e5", "x", "in"] {
            assert_eq!(parse_prefix(text.as_bytes()), None, "{text}");
        }
        assert_eq!(
            parse_prefix(b"nan(a_1)b").map(|(value, length)| (value.is_nan(), length)),
            Some((true, 8))
        );
        assert_eq!(
            parse_prefix(b"-nan(a").map(|(value, length)| (value.is_nan(), length)),
            Some((true, 4))
        );
    }

    proptest! {
        #[test]
        fn seventeen_digits_identify_a_double(bits: u64) {
            let value = f64::from_bits(bits);
            let text = NumberText::with_digits(value, 17).as_ref().to_vec();
            let (parsed, length) = parse_prefix(&text).unwrap();
            prop_assert_eq!(length, text.len());
            prop_assert_eq!(parsed.is_nan(), value.is_nan());
            if !value.is_nan() {
                prop_assert_eq!(parsed.to_bits(), value.to_bits());
            }
        }

        #[test]
        fn any_text_is_read_or_refused(text: Vec<u8>) {
            if let Some((_, length)) = parse_prefix(&text) {
                prop_assert_eq!(length.min(text.len()), length);
            }
        }
    }
}
