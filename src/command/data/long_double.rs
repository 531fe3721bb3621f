//! Decimal addition of INCRBYFLOAT and HINCRBYFLOAT, with Redis's rounding.
//!
//! Redis computes in the x87 `long double` (64 bits of mantissa) and prints 17 decimals without
//! trailing zeros. That rounding is visible in replies: 5 + 1000000.1 = 1000005.10000000000002274.
//! `rustc_apfloat` parses and adds in that format on every CPU. This file adapts its syntax to that
//! of C's `strtold`, and prints the decimals, because the library cannot round to a number of them.
//! Infinity and NaN are never results: an infinite operand or sum is an error. The cost is bounded
//! by [`DOUBLE_TEXT_MAX`] and [`SIGNIFICANT_DIGITS_MAX`].

use std::borrow::Cow;
use std::cmp::Ordering;

use rustc_apfloat::ieee::{Double, X87DoubleExtended};
use rustc_apfloat::{Float, FloatConvert, Round, Status};

use larder_base::num::DOUBLE_TEXT_MAX;

/// Decimals that Redis prints.
const DECIMALS: u32 = 17;
/// Most decimal digits before the point of a finite value.
const INTEGER_DIGITS_MAX: usize = 4_933;
/// Decimal digits that the library gets. For 5,000 digits close to the middle between two values,
/// it would need 40 ms. Only a number that equals that middle in all of these digits can be rounded
/// otherwise than by Redis.
const SIGNIFICANT_DIGITS_MAX: usize = 800;
/// The highest of the format's 80 bits. Below it are 15 bits of exponent and 64 bits of mantissa.
const SIGN_BIT: u128 = 1 << 79;

/// A finite number in the x87 format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LongDouble {
    /// Not the library's type, because that cannot be built in a constant.
    bits: u128,
}

/// Why two texts cannot be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecimalAddError {
    NotAFloat,
    /// An operand is infinite, or the sum is out of range.
    Infinite,
}

/// A parsed number. There is no NaN: Redis refuses it as an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParsedDecimal {
    Finite(LongDouble),
    /// Infinity of either sign.
    Infinite,
}

/// Adds two decimal texts and formats the sum as Redis does.
///
/// # Errors
/// [`DecimalAddError::NotAFloat`] if [`parse`] rejects either text, [`DecimalAddError::Infinite`]
/// if an operand or the sum is infinite.
pub fn add_decimals(left: &[u8], right: &[u8]) -> Result<String, DecimalAddError> {
    let left = parse(left).ok_or(DecimalAddError::NotAFloat)?;
    let right = parse(right).ok_or(DecimalAddError::NotAFloat)?;
    let (ParsedDecimal::Finite(left), ParsedDecimal::Finite(right)) = (left, right) else {
        return Err(DecimalAddError::Infinite);
    };
    let sum = left.checked_add(right).ok_or(DecimalAddError::Infinite)?;
    Ok(sum.text())
}

/// Parses a number: an optional sign, digits with an optional point, and an optional exponent.
/// Hexadecimal numbers (`0x` before the digits, `p` before the exponent) and infinities are
/// accepted. Returns `None` for anything else, including spaces, overflow and underflow to zero.
pub fn parse(text: &[u8]) -> Option<ParsedDecimal> {
    if text.len() >= DOUBLE_TEXT_MAX {
        return None;
    }
    let text = str::from_utf8(text).ok()?;
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    if unsigned.eq_ignore_ascii_case("inf") || unsigned.eq_ignore_ascii_case("infinity") {
        return Some(ParsedDecimal::Infinite);
    }
    let text = if unsigned.starts_with("0x") || unsigned.starts_with("0X") {
        with_binary_exponent(text)
    } else if text.ends_with(['e', 'E', '+', '-']) {
        // The library would take an exponent without digits for 0.
        return None;
    } else {
        with_bounded_digits(text)
    };
    let parsed = X87DoubleExtended::from_str_r(&text, Round::NearestTiesToEven).ok()?;
    if parsed.value.is_zero() && parsed.status.contains(Status::INEXACT) {
        return None;
    }
    LongDouble::finite(parsed.value).map(ParsedDecimal::Finite)
}

/// A hexadecimal number with an exponent, which the library requires.
fn with_binary_exponent(text: &str) -> Cow<'_, str> {
    if text.contains(['p', 'P']) {
        text.into()
    } else {
        format!("{text}p0").into()
    }
}

/// Replaces the digits after the first [`SIGNIFICANT_DIGITS_MAX`] by zeros, to bound the time of
/// parsing. If one of them was not zero, the first becomes a 1 (a sticky digit), so that a number
/// just above a rounding tie still rounds up.
fn with_bounded_digits(text: &str) -> Cow<'_, str> {
    if text.len() <= SIGNIFICANT_DIGITS_MAX {
        return text.into();
    }
    let mut bytes = text.as_bytes().to_vec();
    let mantissa = bytes
        .iter_mut()
        .take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
    let significant = mantissa
        .filter(|byte| byte.is_ascii_digit())
        .skip_while(|digit| **digit == b'0');
    let mut excess = significant.skip(SIGNIFICANT_DIGITS_MAX);
    if let Some(first) = excess.next() {
        let mut is_inexact = *first != b'0';
        for digit in excess {
            is_inexact |= *digit != b'0';
            *digit = b'0';
        }
        *first = b'0' + u8::from(is_inexact);
    }
    String::from_utf8_lossy(&bytes).into_owned().into()
}

/// The order of numbers, in which -0 is below 0.
impl Ord for LongDouble {
    fn cmp(&self, other: &Self) -> Ordering {
        let order = self.bits.cmp(&other.bits);
        if (self.bits | other.bits) & SIGN_BIT == 0 {
            order
        } else {
            order.reverse()
        }
    }
}

impl PartialOrd for LongDouble {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl LongDouble {
    pub const ZERO: Self = Self { bits: 0 };
    /// The largest finite number.
    pub const MAX: Self = Self {
        bits: 0x7ffe_ffff_ffff_ffff_ffff,
    };

    fn finite(value: X87DoubleExtended) -> Option<Self> {
        value.is_finite().then(|| Self {
            bits: value.to_bits(),
        })
    }

    fn value(self) -> X87DoubleExtended {
        X87DoubleExtended::from_bits(self.bits)
    }

    /// The number with the other sign.
    pub const fn negated(self) -> Self {
        Self {
            bits: self.bits ^ SIGN_BIT,
        }
    }

    /// The nearest double, or infinity. Only zero becomes zero, because a timeout of zero means
    /// none.
    pub fn to_f64(self) -> f64 {
        let value = self.value();
        let mut double: Double = value.convert(&mut false).value;
        if double.is_zero() && !value.is_zero() {
            double = Double::SMALLEST.copy_sign(double);
        }
        f64::from_bits(double.to_bits() as u64)
    }

    /// The sum, rounded to nearest even; `None` if it is out of range.
    pub fn checked_add(self, other: Self) -> Option<Self> {
        Self::finite((self.value() + other.value()).value)
    }

    /// Formats 17 decimals, rounded half to even, without trailing zeros or a trailing point, and
    /// never `-0`.
    pub fn text(self) -> String {
        let value = self.value();
        if value.is_zero() {
            return "0".to_owned();
        }
        let Ok(fraction_bits @ 1..) = u32::try_from(63 - value.ilogb()) else {
            // An integer. This width and precision make the library print all digits, and no
            // exponent.
            return format!("{value:INTEGER_DIGITS_MAX$.INTEGER_DIGITS_MAX$}");
        };
        let unit = 10u128.pow(DECIMALS);
        // The product of the mantissa stays below 2^121.
        let scaled = u128::from(self.bits as u64) * unit;
        let kept = scaled.checked_shr(fraction_bits).unwrap_or(0);
        let rest = scaled - kept.checked_shl(fraction_bits).unwrap_or(0);
        let half = 1u128.checked_shl(fraction_bits - 1).unwrap_or(u128::MAX);
        let up = rest > half || (rest == half && kept & 1 == 1);
        let rounded = kept + u128::from(up);
        let sign = if value.is_negative() && rounded != 0 {
            "-"
        } else {
            ""
        };
        let mut text = format!(
            "{sign}{}.{:0width$}",
            rounded / unit,
            rounded % unit,
            width = DECIMALS as usize
        );
        text.truncate(text.trim_end_matches('0').trim_end_matches('.').len());
        text
    }
}

#[cfg(test)]
mod tests {
    use super::{
        DecimalAddError, LongDouble, ParsedDecimal, SIGNIFICANT_DIGITS_MAX, add_decimals, parse,
    };
    use larder_base::clock::Clock;
    use larder_base::rng::Rng;
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;
    use std::process::{Child, Command, Stdio};

    fn added(left: &str, right: &str) -> String {
        match add_decimals(left.as_bytes(), right.as_bytes()) {
            Ok(text) => text,
            Err(DecimalAddError::NotAFloat) => "not a float".to_owned(),
            Err(DecimalAddError::Infinite) => "infinite".to_owned(),
        }
    }

    /// Sums that redis-server 7.0.15 printed on x86-64.
    const REDIS_SUMS: &[(&str, &str, &str)] = &[
        ("3.0", "1.1", "4.1"),
        ("10.50", "0.1", "10.6"),
        ("5.0e3", "2.0e2", "5200"),
        ("5", "1000000.1", "1000005.10000000000002274"),
        ("0", "1e30", "1000000000000000000024696061952"),
        ("1", "-1", "0"),
        ("-1", "-0.5", "-1.5"),
        ("0", "-1e-30", "0"),
        ("0", "1e-4950", "0"),
        ("10.6", "-5", "5.6"),
        ("+1", ".5", "1.5"),
        ("5.", "0", "5"),
        ("1", "1e-400", "1"),
        ("-0.5", "-1e-70", "-0.5"),
        ("0", "1.9e-4951", "0"),
        ("1", "0x10", "17"),
        ("0", "-0xAp+1", "-20"),
        ("0", "0X1.8P-3", "0.1875"),
        ("0", "0x1p-16445", "0"),
        ("0", "0x1.01p-16446", "0"),
        ("0", "0x0p99999", "0"),
        ("0", "0x10000000000000000000000000000000000000001p-160", "1"),
        ("0", "0x1.0000000000000001p63", "9223372036854775808"),
        (
            "0",
            "0x1.000000000000000100000000000000000000000000000001p63",
            "9223372036854775809",
        ),
        ("0", "0x1.0000000000000003p63", "9223372036854775810"),
    ];

    #[test]
    fn known_sums() {
        for &(left, right, sum) in REDIS_SUMS {
            assert_eq!(added(left, right), sum, "{left} + {right}");
        }
    }

    #[test]
    fn invalid_numbers_are_rejected() {
        for text in [
            "",
            " 1",
            "1 ",
            "abc",
            "1e",
            "1e+",
            "e1",
            ".",
            "1.2.3",
            "nan",
            "snan",
            "1e5000",
            "1e-4960",
            "1.8e-4951",
            "1.8225997659412373e-4951",
            "1.2e4932",
            "--1",
        ] {
            assert_eq!(added("1", text), "not a float", "{text}");
        }
        for text in [
            "0x",
            "0x.",
            "0x1p",
            "0xg",
            "0x1.2.3",
            "0x-1",
            "0x1p16384",
            "0x1p-16446",
        ] {
            assert_eq!(added("1", text), "not a float", "{text}");
        }
        assert_eq!(added("1", "inf"), "infinite");
        assert_eq!(added("1", "-Infinity"), "infinite");
        assert_eq!(added("1e4932", "9e4931"), "infinite");
    }

    #[test]
    fn numbers_up_to_the_length_limit_are_added() {
        let long = format!("0.{}1", "0".repeat(5000));
        assert_eq!(added("1", &long), "not a float");
        let long = format!("0.1{}1", "0".repeat(5000));
        assert_eq!(added("1", &long), "1.1");
        assert_eq!(added("1", &"1".repeat(6000)), "not a float");
    }

    #[test]
    fn a_digit_beyond_the_significant_ones_breaks_a_tie() {
        let tie = format!(
            "9223372036854775808.5{}",
            "0".repeat(2 * SIGNIFICANT_DIGITS_MAX)
        );
        assert_eq!(added("0", &tie), "9223372036854775808");
        assert_eq!(added("0", &format!("{tie}1")), "9223372036854775809");
        assert_eq!(added("0", &format!("{tie}e1")), "92233720368547758088");
    }

    fn finite(text: &str) -> LongDouble {
        let Some(ParsedDecimal::Finite(number)) = parse(text.as_bytes()) else {
            panic!("{text}")
        };
        number
    }

    #[test]
    fn numbers_are_ordered() {
        let ascending = [
            "-1e4932", "-2", "-1e-4940", "-0", "0", "1e-4940", "1e-400", "2", "1e4932",
        ]
        .map(finite);
        assert!(ascending.is_sorted_by(|low, high| low < high));
        assert_eq!(finite("0xffffffffffffffffp16320"), LongDouble::MAX);
    }

    #[test]
    fn small_numbers_keep_their_value_or_sign_as_doubles() {
        assert_eq!(finite("1e-100").to_f64(), 1e-100);
        assert!(finite("1e-400").to_f64() > 0.0);
        assert!(finite("-1e-400").to_f64() < 0.0);
    }

    #[test]
    fn sums_of_doubles_that_fit_are_exact() {
        let mut rng = Rng::seeded(7);
        for _ in 0..2000 {
            let left = rng.below(1 << 40) as i64;
            let right = rng.below(1 << 40) as i64 - (1 << 39);
            let text = |value: i64| format!("{:.10}", value as f64 / 16.0);
            let expected = (left + right) as f64 / 16.0;
            assert_eq!(added(&text(left), &text(right)), expected.to_string());
        }
    }

    /// Longest time for redis-server to start listening.
    const START_LIMIT_NS: u64 = 10_000_000_000;

    /// Stops the server when the test ends, even by a panic.
    struct RedisServer(Child);

    impl Drop for RedisServer {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }

    /// Compares with the installed redis-server: `cargo test --lib long_double -- --ignored`.
    #[test]
    #[ignore = "needs redis-server"]
    fn sums_equal_those_of_redis() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("redis.sock");
        let child = Command::new("redis-server")
            .args(["--port", "0", "--save", "", "--unixsocket"])
            .arg(&path)
            .stdout(Stdio::null())
            .spawn()
            .expect("redis-server starts");
        let _server = RedisServer(child);
        let mut stream = connect(&path);
        let mut rng = Rng::seeded(11);
        for _ in 0..20_000 {
            let left = random_number(&mut rng);
            let right = random_number(&mut rng);
            write!(stream, "SET k {left}\r\nINCRBYFLOAT k {right}\r\n").expect("written");
            assert_eq!(read_line(&mut stream), "+OK");
            let header = read_line(&mut stream);
            let expected = match header.as_bytes() {
                [b'$', ..] => read_line(&mut stream),
                _ => "not a float".to_owned(),
            };
            assert_eq!(added(&left, &right), expected, "{left} + {right}");
        }
    }

    fn connect(path: &std::path::Path) -> UnixStream {
        let clock = Clock::system();
        loop {
            match UnixStream::connect(path) {
                Ok(stream) => return stream,
                Err(error) => assert!(clock.mono_ns() < START_LIMIT_NS, "{error}"),
            }
            std::thread::yield_now();
        }
    }

    fn read_line(stream: &mut UnixStream) -> String {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).expect("a reply");
            line.push(byte[0]);
        }
        String::from_utf8(line).expect("text").trim_end().to_owned()
    }

    fn random_number(rng: &mut Rng) -> String {
        let sign = ["", "-"][rng.below(2) as usize];
        let limit = 10u64.pow(rng.below(20) as u32);
        let whole = rng.below(limit);
        match rng.below(4) {
            0 => format!("{sign}{whole}"),
            1 => format!("{sign}{whole}.{}", rng.below(limit)),
            2 => format!(
                "{sign}{whole}.{}e{}",
                rng.below(limit),
                rng.below(60) as i64 - 30
            ),
            _ => format!("{sign}{whole}e{}", rng.below(10_200) as i64 - 5100),
        }
    }
}
