//! The MessagePack writer behind `cmsgpack.pack`: writes each value in its shortest form.
//!
//! Tables nested deeper than 16 levels are written as nil, as in Redis. This ends tables that
//! contain themselves, and bounds the recursion of the writer.
//!
//! Results of `rmp` are dropped, because writing to a vector cannot fail.

use rmp::encode;

use super::super::check_output;
use crate::convert::number_format::to_i64;
use crate::lua::{Result, Stack, Value};

const NESTING_MAX: usize = 16;

/// Appends the value of a slot, which lies `level` tables deep.
pub(super) fn value(stack: &mut Stack<'_>, slot: usize, level: usize, out: &mut Vec<u8>) -> Result {
    stack.context().count_steps(1)?;
    match stack.get(slot) {
        Value::String(text) => write_text(text, out),
        Value::Boolean(is_true) => out.push(if is_true { 0xc3 } else { 0xc2 }),
        Value::Number(number) => write_number(number, out),
        Value::Table if level < NESTING_MAX => table(stack, slot, level, out)?,
        _ => out.push(0xc0),
    }
    check_output(stack, out.len())
}

fn table(stack: &mut Stack<'_>, table: usize, level: usize, out: &mut Vec<u8>) -> Result {
    if let Some(length) = array_length(stack, table)? {
        encode::write_array_len(out, length.cast_unsigned()).ok();
        for at in 1..=length {
            stack.push_element(table, at)?;
            value(stack, stack.top(), level + 1, out)?;
            stack.pop(1);
        }
        return Ok(());
    }

    // Most maps have a header of one byte, which saves a walk to count their pairs.
    let start = out.len();
    out.push(0);
    let mut count = 0_u32;
    let mut walk = stack.start_walk(table)?;
    while stack.next_pair(&mut walk) {
        value(stack, walk.key, level + 1, out)?;
        value(stack, walk.key + 1, level + 1, out)?;
        count += 1;
    }

    let mut header = [0; 5];
    let mut rest = &mut header[..];
    encode::write_map_len(&mut rest, count).ok();
    let unused = rest.len();
    out.splice(
        start..=start,
        header[..header.len() - unused].iter().copied(),
    );
    Ok(())
}

/// The length of a table whose keys are 1, 2, … without a gap.
fn array_length(stack: &mut Stack<'_>, table: usize) -> Result<Option<i32>> {
    let mut count = 0;
    let mut highest = 0;
    let mut walk = stack.start_walk(table)?;
    while stack.next_pair(&mut walk) {
        stack.context().count_steps(1)?;
        match stack.get(walk.key) {
            Value::Number(at) if at >= 1.0 && f64::from(at as i32) == at => {
                highest = highest.max(at as i32);
                count += 1;
            }
            _ => {
                stack.end_walk(walk);
                return Ok(None);
            }
        }
    }
    Ok((count == highest).then_some(count))
}

/// Appends a string with its header.
pub(super) fn write_text(text: &[u8], out: &mut Vec<u8>) {
    // The interpreter's strings are shorter than 4 GiB. Redis writes the lowest 32 bits, too.
    encode::write_str_len(out, text.len() as u32).ok();
    out.extend_from_slice(text);
}

/// Appends a number: as an integer if it is one, else in single precision if that is exact.
pub(super) fn write_number(number: f64, out: &mut Vec<u8>) {
    let integer = to_i64(number);
    let single = number as f32;
    if integer as f64 == number {
        encode::write_sint(out, integer).ok();
    } else if f64::from(single) == number {
        encode::write_f32(out, single).ok();
    } else {
        encode::write_f64(out, number).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::super::read::{MsgpackItem, MsgpackReader};
    use super::{write_number, write_text};
    use proptest::{prop_assert, prop_assert_eq, proptest};

    fn number(value: f64) -> Vec<u8> {
        let mut out = Vec::new();
        write_number(value, &mut out);
        out
    }

    #[test]
    fn numbers_take_the_shortest_form() {
        for (value, length) in [
            (0.0, 1),
            (-0.0, 1),
            (127.0, 1),
            (128.0, 2),
            (255.0, 2),
            (256.0, 3),
            (65536.0, 5),
            (4294967296.0, 9),
            (-32.0, 1),
            (-33.0, 2),
            (-128.0, 2),
            (-129.0, 3),
            (-32769.0, 5),
            (-2147483649.0, 9),
            (0.5, 5),
            (0.1, 9),
            (1e300, 9),
            (f64::INFINITY, 5),
            (f64::NAN, 9),
            (9223372036854775808.0, 5),
        ] {
            assert_eq!(number(value).len(), length, "{value}");
        }
    }

    proptest! {
        #[test]
        fn numbers_come_back(bits: u64, integer: i64) {
            for value in [f64::from_bits(bits), integer as f64, (integer >> 33) as f64] {
                let written = number(value);
                let back = match MsgpackReader::new(&written).next_item() {
                    Ok(MsgpackItem::Integer(integer)) => integer as f64,
                    Ok(MsgpackItem::Number(back)) => back,
                    other => panic!("{other:?}"),
                };
                prop_assert!(back == value || back.is_nan() && value.is_nan());
            }
        }

        #[test]
        fn texts_come_back(text: Vec<u8>, times in 0..900_usize) {
            let text = text.repeat(times % 9);
            let mut written = Vec::new();
            write_text(&text, &mut written);
            let mut reader = MsgpackReader::new(&written);
            prop_assert_eq!(reader.next_item(), Ok(MsgpackItem::Text(&text)));
            prop_assert_eq!(reader.remaining_bytes(), 0);
        }
    }
}
