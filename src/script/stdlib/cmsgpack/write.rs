//! The MessagePack writer behind `cmsgpack.pack`: writes each value in its shortest form.
//!
//! Tables nested deeper than 16 levels are written as nil, as in Redis. This ends tables that
//! contain themselves, and bounds the recursion of the writer.
//!
//! Results of `rmp` are dropped, because writing to a vector cannot fail.

use super::super::TOO_LONG;
use super::super::args::{CallArgs, CallError, StepCounter, for_each_pair};
use crate::convert::number_format::to_i64;
use mlua::{Table, Value};
use rmp::encode;

const NESTING_MAX: usize = 16;

/// Writes one call's result.
pub(super) struct MsgpackWriter<'a> {
    pub out: Vec<u8>,
    max_bytes: usize,
    steps: StepCounter<'a>,
}

impl<'a> MsgpackWriter<'a> {
    /// A writer for the call `args`.
    pub(super) fn new(args: &CallArgs<'a>) -> Self {
        Self {
            out: Vec::new(),
            max_bytes: args.output_max(),
            steps: args.steps(),
        }
    }

    /// Appends `value`, which lies `level` tables deep.
    ///
    /// # Errors
    /// The output exceeds its limit, or memory is short.
    pub(super) fn value(&mut self, value: &Value, level: usize) -> Result<(), CallError> {
        self.steps.step()?;
        match value {
            Value::String(text) => write_text(&text.as_bytes(), &mut self.out),
            Value::Boolean(is_true) => self.out.push(if *is_true { 0xc3 } else { 0xc2 }),
            Value::Integer(number) => write_number(*number as f64, &mut self.out),
            Value::Number(number) => write_number(*number, &mut self.out),
            Value::Table(table) if level < NESTING_MAX => self.table(table, level)?,
            _ => self.out.push(0xc0),
        }
        if self.out.len() > self.max_bytes {
            Err(CallError::Text(TOO_LONG.to_owned()))
        } else {
            Ok(())
        }
    }

    fn table(&mut self, table: &Table, level: usize) -> Result<(), CallError> {
        let mut count = 0_u32;
        let mut highest = 0_i32;
        let mut is_array = true;
        table.for_each(|key: Value, _: Value| {
            self.steps.step()?;
            count = count.saturating_add(1);
            match key {
                Value::Integer(index) if (1..=i64::from(i32::MAX)).contains(&index) => {
                    highest = highest.max(index as i32);
                }
                _ => is_array = false,
            }
            Ok(())
        })?;
        if is_array && i64::from(highest) == i64::from(count) {
            encode::write_array_len(&mut self.out, count).ok();
            for index in 1..=i64::from(count) {
                self.value(&table.raw_get(index)?, level + 1)?;
            }
            return Ok(());
        }
        encode::write_map_len(&mut self.out, count).ok();
        for_each_pair(table, |key, value| {
            self.value(key, level + 1)?;
            self.value(value, level + 1)
        })
    }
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
