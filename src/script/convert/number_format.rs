//! Doubles as text, for commands and as C's `printf("%.<digits>g")` writes them, and as integers,
//! as C converts them.

use larder_base::num::{self, DoubleText};

/// Significant digits that identify every double.
const DIGITS_MAX: usize = 17;
/// Significant digits with which Lua shows a number.
const LUA_DIGITS: usize = 14;
/// Integers below `INTEGERS_BELOW[n]` have at most `n` digits.
const INTEGERS_BELOW: [u64; DIGITS_MAX + 1] = {
    let mut all = [1; _];
    let mut at = 1;
    while at < all.len() {
        all[at] = all[at - 1] * 10;
        at += 1;
    }
    all
};

/// The text of a double.
#[derive(Default)]
pub(crate) struct NumberText {
    bytes: [u8; 32],
    len: usize,
}

impl AsRef<[u8]> for NumberText {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl NumberText {
    /// As Lua converts a number to a string.
    #[inline]
    pub(crate) fn of(value: f64) -> Self {
        Self::with_digits(value, LUA_DIGITS)
    }

    /// As Redis 7.4 passes a number from a script to a command. Integers up to 2^62 have no
    /// exponent. Others have the fewest digits that identify them.
    pub(crate) fn of_argument(value: f64) -> Self {
        let mut text = Self::default();
        if value.is_nan() && value.is_sign_negative() {
            text.push(b"-");
        }
        // Adding zero removes the sign of a negative zero.
        text.push(DoubleText::new().format(value + 0.0));
        text
    }

    /// In the format `%.<digits>g`. `digits` is limited to 1 to 17.
    pub(crate) fn with_digits(value: f64, digits: usize) -> Self {
        let digits = digits.clamp(1, DIGITS_MAX);
        let mut text = Self::default();
        if value.is_sign_negative() {
            text.push(b"-");
        }

        let size = value.abs();
        let integer = size as u64;
        if integer as f64 == size && integer < INTEGERS_BELOW[digits] {
            // Most numbers are integers that fit, and need no rounding.
            text.push(itoa::Buffer::new().format(integer).as_bytes());
        } else if size.is_finite() {
            text.push_rounded(size, digits);
        } else {
            text.push(if size.is_nan() { b"nan" } else { b"inf" });
        }
        text
    }

    fn push(&mut self, bytes: &[u8]) {
        self.bytes[self.len..][..bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    fn push_zeros(&mut self, count: usize) {
        self.push(&[b'0'; DIGITS_MAX][..count]);
    }

    fn push_rounded(&mut self, size: f64, digits: usize) {
        let (mantissa, scale) =
            round_shortest(size, digits).unwrap_or_else(|| round_exactly(size, digits));
        let mut buffer = itoa::Buffer::new();
        let all = buffer.format(mantissa);
        let exponent = scale + all.len() as i32 - 1;
        let significant = all.trim_end_matches('0').as_bytes();

        if exponent < -4 || exponent >= digits as i32 {
            self.push_fixed(significant, 1);
            self.push(if exponent < 0 { b"e-" } else { b"e+" });
            self.push_zeros(usize::from(exponent.abs() < 10));
            self.push(itoa::Buffer::new().format(exponent.abs()).as_bytes());
        } else if exponent < 0 {
            self.push(b"0.");
            self.push_zeros(exponent.unsigned_abs() as usize - 1);
            self.push(significant);
        } else {
            self.push_fixed(significant, exponent as usize + 1);
        }
    }

    /// Appends digits, of which `whole` come before the point.
    fn push_fixed(&mut self, digits: &[u8], whole: usize) {
        let (before, after) = digits.split_at(whole.min(digits.len()));
        self.push(before);
        self.push_zeros(whole - before.len());
        if !after.is_empty() {
            self.push(b".");
            self.push(after);
        }
    }
}

fn parse_digits(digits: &[u8]) -> u64 {
    let digits = digits.iter().filter(|byte| byte.is_ascii_digit());
    digits.fold(0, |sum, digit| sum * 10 + u64::from(digit - b'0'))
}

/// Rounds a positive number to `mantissa × 10^scale`, from its shortest digits, which are quick to
/// find. A tie between two results has at most 15 digits, so it cannot lie between a normal double
/// and its shortest digits. If those are the tie, only the exact value can decide.
fn round_shortest(size: f64, digits: usize) -> Option<(u64, i32)> {
    if digits > LUA_DIGITS || !size.is_normal() {
        return None;
    }

    let (shortest, count, scale) = num::shortest_digits(size);
    let (kept, dropped) = shortest[..count].split_at(count.min(digits));
    let is_up = dropped.first().is_some_and(|digit| *digit >= b'5');
    let mantissa = parse_digits(kept) + u64::from(is_up);
    (dropped != b"5").then_some((mantissa, scale + dropped.len() as i32))
}

#[cold]
fn round_exactly(size: f64, digits: usize) -> (u64, i32) {
    let text = format!("{size:.*e}", digits - 1);
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let scale = exponent.parse::<i32>().unwrap_or(0) - (digits as i32 - 1);
    (parse_digits(mantissa.as_bytes()), scale)
}

/// Truncates a double as C does on x86-64: NaN and values out of range become `i64::MIN`.
pub(crate) fn to_i64(value: f64) -> i64 {
    if (-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0).contains(&value) {
        value as i64
    } else {
        i64::MIN
    }
}

#[cfg(test)]
mod tests {
    use super::{NumberText, round_exactly, round_shortest};
    use proptest::{prop_assert_eq, proptest};

    proptest! {
        #[test]
        fn both_ways_round_alike(bits: u64, short in 1..100_000_u32, digits in 1..15_usize) {
            let value_of = |(mantissa, scale)| format!("{mantissa}e{scale}").parse::<f64>();
            for size in [f64::from_bits(bits >> 1), f64::from(short) / 1000.0] {
                if let Some(rounded) = round_shortest(size, digits) {
                    prop_assert_eq!(value_of(rounded), value_of(round_exactly(size, digits)));
                }
            }
        }
    }

    #[test]
    fn arguments_match_redis_7_4() {
        let cases = [
            (3.0, "3"),
            (-0.0, "0"),
            (1e17, "100000000000000000"),
            (9007199254740993.0, "9007199254740992"),
            (9223372036854775807.0, "9223372036854776000"),
            (1e18, "1000000000000000000"),
            (1e19, "1e+19"),
            (1e21, "1e+21"),
            (0.1, "0.1"),
            (19.99, "19.99"),
            (1.0 / 3.0, "0.3333333333333333"),
            (1e-7, "1e-7"),
            (1700000000.123, "1700000000.123"),
            (1700000000123.5, "1700000000123.5"),
            (f64::NEG_INFINITY, "-inf"),
            (-f64::NAN, "-nan"),
        ];
        for (value, text) in cases {
            let out = NumberText::of_argument(value).as_ref().to_vec();
            assert_eq!(String::from_utf8_lossy(&out), text, "{value:?}");
        }
    }

    #[test]
    fn doubles_match_c() {
        let cases = [
            (0.1, 17, "0.10000000000000001"),
            (0.1, 14, "0.1"),
            (1.0, 17, "1"),
            (-0.0, 17, "-0"),
            (1e15, 17, "1000000000000000"),
            (1e16, 17, "10000000000000000"),
            (1e16, 14, "1e+16"),
            (123456789012345678.0, 17, "1.2345678901234568e+17"),
            (1e100, 17, "1e+100"),
            (1e-5, 17, "1.0000000000000001e-05"),
            (1e-4, 14, "0.0001"),
            (0.00012345, 14, "0.00012345"),
            (1.5, 1, "2"),
            (9.99, 2, "10"),
            (1e14, 14, "1e+14"),
            (99999999999999.0, 14, "99999999999999"),
            (7.16938473625184, 14, "7.1693847362518"),
            (-15.5, 14, "-15.5"),
            (1.0 / 3.0, 14, "0.33333333333333"),
            (1.0 / 3.0, 3, "0.333"),
            (999.5, 3, "1e+03"),
            (1234.0, 3, "1.23e+03"),
            (f64::INFINITY, 14, "inf"),
            (f64::NEG_INFINITY, 14, "-inf"),
            (f64::NAN, 14, "nan"),
        ];
        for (value, digits, text) in cases {
            let out = NumberText::with_digits(value, digits).as_ref().to_vec();
            assert_eq!(
                String::from_utf8_lossy(&out),
                text,
                "{value:?} with {digits}"
            );
        }
    }
}
