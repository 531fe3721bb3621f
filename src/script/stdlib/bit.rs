//! `bit`: operations on 32-bit integers, with the results and errors of Lua BitOp 1.0.2, as in
//! Redis.
//!
//! Arguments are rounded to the nearest integer, halves to even, and taken modulo 2^32. Results are
//! signed.

use crate::lua::{Functions, Result, Stack};

/// An operation on two numbers.
type Operation = fn(u32, u32) -> u32;

const FUNCTIONS: &Functions = &[
    ("tobit", |stack| change(stack, |bits| bits)),
    ("bnot", |stack| change(stack, |bits| !bits)),
    ("bswap", |stack| change(stack, u32::swap_bytes)),
    ("tohex", to_hex),
    ("band", |stack| fold(stack, |left, right| left & right)),
    ("bor", |stack| fold(stack, |left, right| left | right)),
    ("bxor", |stack| fold(stack, |left, right| left ^ right)),
    ("lshift", |stack| shift(stack, |bits, by| bits << by)),
    ("rshift", |stack| shift(stack, |bits, by| bits >> by)),
    ("arshift", |stack| {
        shift(stack, |bits, by| (bits.cast_signed() >> by).cast_unsigned())
    }),
    ("rol", |stack| shift(stack, u32::rotate_left)),
    ("ror", |stack| shift(stack, u32::rotate_right)),
];

/// Pushes the library's table.
pub(crate) fn open(stack: &mut Stack<'_>) -> Result {
    stack.push_library(FUNCTIONS).map(drop)
}

fn push_signed(stack: &mut Stack<'_>, bits: u32) -> Result {
    stack.push_number(bits.cast_signed().into())
}

/// The lowest 32 bits of a number, rounded to an integer.
fn bits_of(number: f64) -> u32 {
    /// 2^52 + 2^51. Adding it to a number leaves the integer part in the lowest bits.
    const ALIGNED: f64 = 6_755_399_441_055_744.0;
    (number + ALIGNED).to_bits() as u32
}

fn bits(stack: &mut Stack<'_>, position: usize) -> Result<u32> {
    stack.number(position).map(bits_of)
}

fn change(stack: &mut Stack<'_>, operation: fn(u32) -> u32) -> Result {
    let result = operation(bits(stack, 1)?);
    push_signed(stack, result)
}

fn shift(stack: &mut Stack<'_>, operation: Operation) -> Result {
    let result = operation(bits(stack, 1)?, bits(stack, 2)? & 31);
    push_signed(stack, result)
}

fn fold(stack: &mut Stack<'_>, operation: Operation) -> Result {
    let mut result = bits(stack, 1)?;
    for position in (2..=stack.argument_count()).rev() {
        result = operation(result, bits(stack, position)?);
    }
    push_signed(stack, result)
}

/// `bit.tohex`: the second argument is the number of digits; a negative one selects upper case.
fn to_hex(stack: &mut Stack<'_>) -> Result {
    const DIGITS_MAX: usize = 8;
    let value = bits(stack, 1)?;
    let width = if stack.argument_count() < 2 {
        DIGITS_MAX as i32
    } else {
        bits(stack, 2)?.cast_signed()
    };
    let digits = if width < 0 {
        format!("{value:08X}")
    } else {
        format!("{value:08x}")
    };
    let shown = (width.unsigned_abs() as usize).min(DIGITS_MAX);
    stack.push_string(&digits[DIGITS_MAX - shown..])
}

#[cfg(test)]
mod tests {
    use super::bits_of;
    use proptest::{prop_assert_eq, proptest};

    proptest! {
        #[test]
        fn integers_are_taken_modulo_two_to_the_32(number in -(1_i64 << 51)..(1_i64 << 51)) {
            prop_assert_eq!(bits_of(number as f64), number as u32);
        }
    }
}
