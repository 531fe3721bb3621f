//! Decimal addition of INCRBYFLOAT and HINCRBYFLOAT, with Redis's rounding.
//!
//! Redis computes in the x87 `long double` (64 bits of mantissa) and prints 17 decimals without trailing zeros.
//! That rounding is visible in replies: 5 + 1000000.1 = 1000005.10000000000002274. This file therefore implements
//! the format in integers and rounds each step to nearest even. Infinity and NaN are never results: an infinite
//! operand or sum is an error. The cost is bounded by the length of the text ([`DOUBLE_TEXT_MAX`]).

use std::cmp::Ordering;

use crate::num::DOUBLE_TEXT_MAX;

/// Decimals that Redis prints.
const DECIMALS: u32 = 17;
/// Largest binary exponent of a finite value `m × 2^e`, m < 2^64.
const EXPONENT_MAX: i32 = 16_384 - 64;
/// Exponents beyond this overflow or underflow whatever the digits are: a text has at most 5,120 digits, of four
/// bits each if they are hexadecimal.
const TEXT_EXPONENT_MAX: i32 = 40_000;
/// Most decimal digits before the point of a finite value.
const MAGNITUDE_MAX: i32 = 4_933;
/// A value with more zeros behind its point prints as 0 and changes no printed sum.
const MAGNITUDE_TINY: i32 = -60;
/// Like [`MAGNITUDE_TINY`], for powers of two.
const BINARY_MAGNITUDE_TINY: i32 = -300;
/// Half of the smallest value of the format is 2 to this power.
const BINARY_MAGNITUDE_MIN: i32 = -16_446;
/// Replaces every tiny value: 2^-300.
const TINY: (u64, i32) = (1 << 63, -363);
/// Half of the smallest value of the format is 0.1822… × 10 to this power. Smaller values underflow.
const MAGNITUDE_MIN: i32 = -4_950;
/// The leading digits of that half.
const UNDERFLOW_DIGITS: [u8; 16] = [1, 8, 2, 2, 5, 9, 9, 7, 6, 5, 9, 4, 1, 2, 3, 7];
/// Digits used in the computation. Of further ones, only whether any is non-zero matters.
const DIGITS_MAX: usize = 800;
/// Spare low bits while adding: the larger mantissa is shifted up by this much inside a `u128`.
const GUARD_BITS: u32 = 62;

/// A finite number `±mantissa × 2^exponent` with 64 bits of mantissa (top bit set unless zero).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LongDouble {
    negative: bool,
    mantissa: u64,
    exponent: i32,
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
/// [`DecimalAddError::NotAFloat`] if [`parse`] rejects either text, [`DecimalAddError::Infinite`] if an operand or
/// the sum is infinite.
pub fn add_decimals(left: &[u8], right: &[u8]) -> Result<String, DecimalAddError> {
    let left = parse(left).ok_or(DecimalAddError::NotAFloat)?;
    let right = parse(right).ok_or(DecimalAddError::NotAFloat)?;
    let (ParsedDecimal::Finite(left), ParsedDecimal::Finite(right)) = (left, right) else {
        return Err(DecimalAddError::Infinite);
    };
    let sum = left.checked_add(right).ok_or(DecimalAddError::Infinite)?;
    Ok(sum.text())
}

/// Parses a number: an optional sign, digits with an optional point, and an optional exponent. Hexadecimal numbers
/// (`0x` before the digits, `p` before the exponent) and infinities are accepted. Returns `None` for anything
/// else, including spaces, overflow and underflow to zero.
pub fn parse(text: &[u8]) -> Option<ParsedDecimal> {
    if text.len() >= DOUBLE_TEXT_MAX {
        return None;
    }
    let (negative, body) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        rest => (false, rest),
    };
    if body.eq_ignore_ascii_case(b"inf") || body.eq_ignore_ascii_case(b"infinity") {
        return Some(ParsedDecimal::Infinite);
    }
    let (mantissa, exponent) = if let [b'0', b'x' | b'X', digits @ ..] = body {
        read_hexadecimal(digits)?
    } else {
        let (digits, scale) = split_decimal(body)?;
        to_binary(&digits, scale)?
    };
    Some(ParsedDecimal::Finite(LongDouble { negative, mantissa, exponent }))
}

/// The significant digits (values 0–9, no leading or trailing zero) and the power of ten of the last one.
fn split_decimal(body: &[u8]) -> Option<(Vec<u8>, i32)> {
    let end = body.iter().position(|byte| byte.eq_ignore_ascii_case(&b'e')).unwrap_or(body.len());
    let mut scale = match body.get(end + 1..) {
        Some(exponent) => parse_exponent(exponent)?,
        None => 0,
    };
    let mut digits = Vec::with_capacity(end);
    let mut after_point = false;
    let mut any = false;
    for &byte in &body[..end] {
        match byte {
            b'.' if !after_point => after_point = true,
            b'0'..=b'9' => {
                any = true;
                scale -= i32::from(after_point);
                if byte != b'0' || !digits.is_empty() {
                    digits.push(byte - b'0');
                }
            }
            _ => return None,
        }
    }
    while digits.last() == Some(&0) {
        digits.pop();
        scale += 1;
    }
    if digits.len() > DIGITS_MAX {
        scale += (digits.len() - DIGITS_MAX - 1) as i32;
        digits.truncate(DIGITS_MAX);
        digits.push(1);
    }
    any.then_some((digits, scale))
}

/// Hexadecimal digits before rounding: `mantissa × 2^exponent`.
pub struct HexDigits {
    pub mantissa: u128,
    pub exponent: i64,
    /// Digits that the mantissa has no room for are not all zero.
    pub is_inexact: bool,
    /// Length of the digits with their point, in bytes.
    pub length: usize,
}

/// Reads the hexadecimal digits at the start of `text`, with an optional point. `None` if there is no digit.
pub fn read_hex_digits(text: &[u8]) -> Option<HexDigits> {
    let mut read = HexDigits { mantissa: 0, exponent: 0, is_inexact: false, length: 0 };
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

/// Parses hexadecimal digits with an optional point and binary exponent, rounded to 64 bits of mantissa.
fn read_hexadecimal(body: &[u8]) -> Option<(u64, i32)> {
    let HexDigits { mantissa: value, exponent, is_inexact: lost, length } = read_hex_digits(body)?;
    let exponent = exponent as i32
        + match &body[length..] {
            [] => 0,
            [b'p' | b'P', exponent @ ..] => parse_exponent(exponent)?,
            _ => return None,
        };
    if value == 0 {
        return Some((0, 0));
    }
    let zeros = value.leading_zeros();
    let top = value << zeros;
    let exponent = exponent - zeros as i32;
    let magnitude = exponent + 127;
    let underflows = magnitude == BINARY_MAGNITUDE_MIN && top.is_power_of_two() && !lost;
    if magnitude < BINARY_MAGNITUDE_MIN || underflows {
        None
    } else if magnitude < BINARY_MAGNITUDE_TINY {
        Some(TINY)
    } else {
        round(top, exponent, lost)
    }
}

/// Parses a decimal exponent, clamped to ±[`TEXT_EXPONENT_MAX`], beyond which the outcome does not change.
fn parse_exponent(text: &[u8]) -> Option<i32> {
    let (negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        rest => (false, rest),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let magnitude =
        digits.iter().fold(0i32, |value, byte| (value * 10 + i32::from(byte - b'0')).min(TEXT_EXPONENT_MAX));
    Some(if negative { -magnitude } else { magnitude })
}

/// `digits × 10^scale` rounded to 64 bits of mantissa; `None` on overflow or underflow to zero.
fn to_binary(digits: &[u8], scale: i32) -> Option<(u64, i32)> {
    if digits.is_empty() {
        return Some((0, 0));
    }
    let magnitude = scale + digits.len() as i32;
    if magnitude > MAGNITUDE_MAX || (magnitude, digits) < (MAGNITUDE_MIN, &UNDERFLOW_DIGITS[..]) {
        return None;
    }
    if magnitude < MAGNITUDE_TINY {
        return Some(TINY);
    }
    let mut number = BigNatural::from_digits(digits);
    let mut exponent = 0;
    let mut inexact = false;
    if scale >= 0 {
        number.multiply_by_power_of_ten(scale as u32);
    } else {
        // Enough extra low bits for a quotient of at least 66 bits: 10^n < 2^(3.33 n).
        let extra = 66 + (scale.unsigned_abs() * 10).div_ceil(3);
        number.shift_left(extra);
        exponent = -(extra as i32);
        inexact = number.divide_by_power_of_ten(scale.unsigned_abs());
    }
    let (top, dropped, lost) = number.top_bits();
    round(top, exponent + dropped, inexact || lost)
}

/// Rounds 128 bits (the top one set) times `2^exponent` to 64 bits, half to even. `sticky` means that non-zero
/// bits were cut off below. Returns `None` if the result is out of range.
fn round(top: u128, exponent: i32, sticky: bool) -> Option<(u64, i32)> {
    let kept = top >> 64;
    let rest = top << 64;
    let half = 1u128 << 127;
    let up = rest > half || (rest == half && (sticky || kept & 1 == 1));
    let mut mantissa = kept + u128::from(up);
    let mut exponent = exponent + 64;
    if mantissa >> 64 != 0 {
        mantissa >>= 1;
        exponent += 1;
    }
    (exponent <= EXPONENT_MAX).then_some((mantissa as u64, exponent))
}

/// The order of numbers, in which -0 is below 0.
impl Ord for LongDouble {
    fn cmp(&self, other: &Self) -> Ordering {
        let magnitude = |number: &Self| (number.mantissa != 0, number.exponent, number.mantissa);
        let order = magnitude(self).cmp(&magnitude(other));
        other.negative.cmp(&self.negative).then(if self.negative { order.reverse() } else { order })
    }
}

impl PartialOrd for LongDouble {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl LongDouble {
    pub const ZERO: Self = Self { negative: false, mantissa: 0, exponent: 0 };
    /// The largest finite number.
    pub const MAX: Self = Self { negative: false, mantissa: u64::MAX, exponent: EXPONENT_MAX };

    /// The number with the other sign.
    pub const fn negated(self) -> Self {
        Self { negative: !self.negative, ..self }
    }

    /// The nearest double, or infinity.
    pub fn to_f64(self) -> f64 {
        // Two steps: a single power would overflow or underflow near the ends of the range.
        let half = self.exponent / 2;
        let magnitude = self.mantissa as f64 * 2f64.powi(half) * 2f64.powi(self.exponent - half);
        if self.negative { -magnitude } else { magnitude }
    }

    /// The sum, rounded to nearest even; `None` if it is out of range.
    pub fn checked_add(self, other: Self) -> Option<Self> {
        if self.mantissa == 0 || other.mantissa == 0 {
            return Some(if self.mantissa == 0 { other } else { self });
        }
        let (large, small) = if (self.exponent, self.mantissa) >= (other.exponent, other.mantissa) {
            (self, other)
        } else {
            (other, self)
        };
        let distance = large.exponent.abs_diff(small.exponent);
        let high = u128::from(large.mantissa) << GUARD_BITS;
        let full = u128::from(small.mantissa) << GUARD_BITS;
        let low = full.checked_shr(distance).unwrap_or(0);
        // The lowest bit, far below the rounding position, records whether bits were shifted out.
        let low = low | u128::from(low.checked_shl(distance).unwrap_or(0) != full);
        let sum = if large.negative == small.negative { high + low } else { high - low };
        if sum == 0 {
            return Some(Self::ZERO);
        }
        let zeros = sum.leading_zeros();
        let exponent = large.exponent - GUARD_BITS as i32 - zeros as i32;
        let (mantissa, exponent) = round(sum << zeros, exponent, false)?;
        Some(Self { negative: large.negative, mantissa, exponent })
    }

    /// Formats 17 decimals, rounded half to even, without trailing zeros or a trailing point, and never `-0`.
    pub fn text(self) -> String {
        let mut text = if self.exponent >= 0 {
            let mut number = BigNatural::from(u128::from(self.mantissa));
            number.shift_left(self.exponent as u32);
            number.into_decimal()
        } else {
            self.text_with_decimals()
        };
        if text.contains('.') {
            text.truncate(text.trim_end_matches('0').trim_end_matches('.').len());
        }
        if self.negative && text != "0" {
            text.insert(0, '-');
        }
        text
    }

    fn text_with_decimals(self) -> String {
        let unit = 10u128.pow(DECIMALS);
        // The product stays below 2^121.
        let scaled = u128::from(self.mantissa) * unit;
        let shift = self.exponent.unsigned_abs();
        let kept = scaled.checked_shr(shift).unwrap_or(0);
        let rest = scaled - kept.checked_shl(shift).unwrap_or(0);
        let half = 1u128.checked_shl(shift - 1).unwrap_or(u128::MAX);
        let up = rest > half || (rest == half && kept & 1 == 1);
        let rounded = kept + u128::from(up);
        format!("{}.{:0width$}", rounded / unit, rounded % unit, width = DECIMALS as usize)
    }
}

/// An arbitrary-precision natural number: 32-bit limbs, least significant first, no zero limb at the top.
struct BigNatural {
    limbs: Vec<u32>,
}

/// Decimal digits of a limb.
const LIMB_DECIMALS: u32 = 9;

impl From<u128> for BigNatural {
    fn from(value: u128) -> Self {
        let mut number = Self { limbs: (0..4).map(|limb| (value >> (32 * limb)) as u32).collect() };
        number.trim();
        number
    }
}

impl BigNatural {
    fn from_digits(digits: &[u8]) -> Self {
        let mut number = Self { limbs: Vec::new() };
        for chunk in digits.chunks(LIMB_DECIMALS as usize) {
            let value = chunk.iter().fold(0, |value, &digit| value * 10 + u32::from(digit));
            number.multiply_add(10u32.pow(chunk.len() as u32), value);
        }
        number
    }

    fn trim(&mut self) {
        while self.limbs.last() == Some(&0) {
            self.limbs.pop();
        }
    }

    fn multiply_add(&mut self, factor: u32, addend: u32) {
        let mut carry = u64::from(addend);
        for limb in &mut self.limbs {
            let product = u64::from(*limb) * u64::from(factor) + carry;
            *limb = product as u32;
            carry = product >> 32;
        }
        if carry != 0 {
            self.limbs.push(carry as u32);
        }
    }

    /// Divides in place and returns the remainder.
    fn divide(&mut self, divisor: u32) -> u32 {
        let mut remainder = 0u64;
        for limb in self.limbs.iter_mut().rev() {
            let dividend = remainder << 32 | u64::from(*limb);
            *limb = (dividend / u64::from(divisor)) as u32;
            remainder = dividend % u64::from(divisor);
        }
        self.trim();
        remainder as u32
    }

    fn multiply_by_power_of_ten(&mut self, power: u32) {
        for step in power_steps(power) {
            self.multiply_add(10u32.pow(step), 0);
        }
    }

    /// Divides in place, rounding down. Returns whether the remainder was non-zero.
    fn divide_by_power_of_ten(&mut self, power: u32) -> bool {
        let mut inexact = false;
        for step in power_steps(power) {
            inexact |= self.divide(10u32.pow(step)) != 0;
        }
        inexact
    }

    fn shift_left(&mut self, bits: u32) {
        self.multiply_add(1 << (bits % 32), 0);
        let zeros = std::iter::repeat_n(0, (bits / 32) as usize);
        if !self.limbs.is_empty() {
            self.limbs.splice(0..0, zeros);
        }
    }

    /// The top 128 bits (top bit set), the number of bits below them (negative if there are fewer than 128), and
    /// whether any of those is set.
    fn top_bits(&self) -> (u128, i32, bool) {
        let zeros = self.limbs.last().map_or(0, |limb| limb.leading_zeros());
        let total = 32 * self.limbs.len() as i32 - zeros as i32;
        let mut descending = self.limbs.iter().rev().copied();
        let mut bits = 0u128;
        for _ in 0..4 {
            bits = bits << 32 | u128::from(descending.next().unwrap_or(0));
        }
        // The fifth limb fills the room that the first one's leading zeros leave.
        let fifth = u64::from(descending.next().unwrap_or(0)) << zeros;
        let bits = bits << zeros | u128::from(fifth >> 32);
        let lost = fifth as u32 != 0 || descending.any(|limb| limb != 0);
        (bits, total - 128, lost)
    }

    fn into_decimal(mut self) -> String {
        let mut chunks = Vec::new();
        while !self.limbs.is_empty() {
            chunks.push(self.divide(10u32.pow(LIMB_DECIMALS)));
        }
        let mut text = chunks.pop().unwrap_or(0).to_string();
        for chunk in chunks.iter().rev() {
            text.push_str(&format!("{chunk:09}"));
        }
        text
    }
}

fn power_steps(power: u32) -> impl Iterator<Item = u32> {
    let whole = std::iter::repeat_n(LIMB_DECIMALS, (power / LIMB_DECIMALS) as usize);
    whole.chain(Some(power % LIMB_DECIMALS).filter(|&rest| rest > 0))
}

#[cfg(test)]
mod tests {
    use super::{DecimalAddError, add_decimals};
    use crate::clock::Clock;
    use crate::rng::Rng;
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
        ("0", "0x1.000000000000000100000000000000000000000000000001p63", "9223372036854775809"),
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
            "e1",
            ".",
            "1.2.3",
            "nan",
            "1e5000",
            "1e-4960",
            "1.8e-4951",
            "1.2e4932",
            "--1",
        ] {
            assert_eq!(added("1", text), "not a float", "{text}");
        }
        for text in ["0x", "0x.", "0x1p", "0xg", "0x1.2.3", "0x-1", "0x1p16384", "0x1p-16446"] {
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
            2 => format!("{sign}{whole}.{}e{}", rng.below(limit), rng.below(60) as i64 - 30),
            _ => format!("{sign}{whole}e{}", rng.below(10_200) as i64 - 5100),
        }
    }
}
