//! `bit`: operations on 32-bit integers, with the results and errors of Lua BitOp 1.0.2, as in
//! Redis.
//!
//! Arguments are rounded to the nearest integer, halves to even, and taken modulo 2^32. Results are
//! signed.

use super::args::{CallArgs, function};
use mlua::{Lua, Result, Table};

/// An operation on two numbers.
type Operation = fn(u32, u32) -> u32;

/// Creates the library's table.
///
/// # Errors
/// Out of memory.
pub fn open(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("tobit", function(lua, |args| Ok(signed(bits(args, 1)?)))?)?;
    table.raw_set("bnot", function(lua, |args| Ok(signed(!bits(args, 1)?)))?)?;
    table.raw_set(
        "bswap",
        function(lua, |args| Ok(signed(bits(args, 1)?.swap_bytes())))?,
    )?;
    table.raw_set("tohex", function(lua, to_hex)?)?;
    let folds: [(&str, Operation); 3] = [
        ("band", |left, right| left & right),
        ("bor", |left, right| left | right),
        ("bxor", |left, right| left ^ right),
    ];
    for (name, operation) in folds {
        table.raw_set(name, function(lua, move |args| fold(args, operation))?)?;
    }
    let shifts: [(&str, Operation); 5] = [
        ("lshift", |bits, by| bits << by),
        ("rshift", |bits, by| bits >> by),
        ("arshift", |bits, by| {
            (bits.cast_signed() >> by).cast_unsigned()
        }),
        ("rol", u32::rotate_left),
        ("ror", u32::rotate_right),
    ];
    for (name, operation) in shifts {
        let shift = move |args: &CallArgs<'_>| {
            let value = bits(args, 1)?;
            Ok(signed(operation(value, bits(args, 2)? & 31)))
        };
        table.raw_set(name, function(lua, shift)?)?;
    }
    Ok(table)
}

fn signed(bits: u32) -> i64 {
    i64::from(bits.cast_signed())
}

/// The lowest 32 bits of a number, rounded to an integer.
fn bits_of(number: f64) -> u32 {
    /// 2^52 + 2^51. Adding it to a number leaves the integer part in the lowest bits.
    const ALIGNED: f64 = 6_755_399_441_055_744.0;
    (number + ALIGNED).to_bits() as u32
}

fn bits(args: &CallArgs<'_>, position: usize) -> Result<u32> {
    args.number(position).map(bits_of)
}

fn fold(args: &CallArgs<'_>, operation: Operation) -> Result<i64> {
    let mut result = bits(args, 1)?;
    for position in (2..=args.count()).rev() {
        result = operation(result, bits(args, position)?);
    }
    Ok(signed(result))
}

/// `bit.tohex`: the second argument is the number of digits; a negative one selects upper case.
fn to_hex(args: &CallArgs<'_>) -> Result<String> {
    const DIGITS_MAX: usize = 8;
    let value = bits(args, 1)?;
    let width = if args.count() < 2 {
        DIGITS_MAX as i32
    } else {
        bits(args, 2)?.cast_signed()
    };
    let digits = if width < 0 {
        format!("{value:08X}")
    } else {
        format!("{value:08x}")
    };
    let shown = (width.unsigned_abs() as usize).min(DIGITS_MAX);
    Ok(digits[DIGITS_MAX - shown..].to_owned())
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
