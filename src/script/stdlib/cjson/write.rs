//! The JSON writer behind `cjson.encode`. It keeps one frame for each open table and does not
//! recurse.

use smallvec::SmallVec;

use super::super::{DEPTH_MAX, OUTPUT_FIRST_BYTES, check_output};
use super::find_byte;
use super::settings::{Setting, Settings};
use crate::convert::number_format::NumberText;
use crate::lua::{Error, Result, Stack, Value, Walk};

/// A table that is being written.
enum EncodedTable {
    Array {
        table: usize,
        written: i32,
        length: i32,
    },
    Object {
        walk: Walk,
        is_first: bool,
    },
}

/// Removes the value on top, and returns its JSON text.
///
/// # Errors
/// The value contains something that JSON cannot express, or exceeds a limit.
pub(super) fn pop_as_json(stack: &mut Stack<'_>, settings: Settings) -> Result<Vec<u8>> {
    let mut writer = JsonWriter {
        stack,
        settings,
        out: Vec::with_capacity(OUTPUT_FIRST_BYTES),
        open: SmallVec::new(),
    };

    writer.value()?;
    while writer.push_next()? {
        writer.value()?;
    }
    Ok(writer.out)
}

struct JsonWriter<'a, 's> {
    stack: &'a mut Stack<'s>,
    settings: Settings,
    out: Vec<u8>,
    open: SmallVec<EncodedTable, 8>,
}

impl JsonWriter<'_, '_> {
    /// Brings the next value of the open tables to the top, and closes those that have none.
    fn push_next(&mut self) -> Result<bool> {
        while let Some(open) = self.open.last_mut() {
            match open {
                EncodedTable::Array {
                    table,
                    written,
                    length,
                } => {
                    if written < length {
                        if *written > 0 {
                            self.out.push(b',');
                        }
                        *written += 1;
                        self.stack.push_element(*table, *written)?;
                        return Ok(true);
                    }
                    self.out.push(b']');
                }
                EncodedTable::Object { walk, is_first } => {
                    if self.stack.next_pair(walk) {
                        if !std::mem::take(is_first) {
                            self.out.push(b',');
                        }
                        let key = walk.key;
                        self.key(key)?;
                        return Ok(true);
                    }
                    self.out.push(b'}');
                }
            }
            self.stack.pop(1);
            self.open.pop();
        }
        Ok(false)
    }

    /// Writes and removes the value on top, or opens it if it is a table.
    fn value(&mut self) -> Result {
        let context = self.stack.context();
        context.count_steps(1)?;

        let max_bytes = context.bridge.output_max_bytes.get();
        match self.stack.last() {
            Value::Table => return self.open_table(),
            Value::String(text) => write_string(text, &mut self.out, max_bytes),
            Value::Number(number) => self.number(number)?,
            Value::Boolean(true) => self.out.extend_from_slice(b"true"),
            Value::Boolean(false) => self.out.extend_from_slice(b"false"),
            Value::Nil | Value::Null => self.out.extend_from_slice(b"null"),
            other => return Err(self.refuse(other.type_name(), "type not supported")),
        }
        self.stack.pop(1);
        check_output(self.stack, self.out.len())
    }

    fn number(&mut self, number: f64) -> Result {
        match self.settings.number(Setting::EncodeInvalidNumbers) {
            0 if !number.is_finite() => return Err(self.refuse("number", "must not be NaN or Inf")),
            1 if number.is_nan() => self.out.extend_from_slice(b"nan"),
            2 if !number.is_finite() => self.out.extend_from_slice(b"null"),
            _ => {
                let digits = self.settings.number(Setting::NumberPrecision);
                let text = NumberText::with_digits(number, digits);
                self.out.extend_from_slice(text.as_ref());
            }
        }
        Ok(())
    }

    fn key(&mut self, slot: usize) -> Result {
        let max_bytes = self.stack.context().bridge.output_max_bytes.get();
        match self.stack.get(slot) {
            Value::String(text) => write_string(text, &mut self.out, max_bytes),
            Value::Number(number) => {
                self.out.push(b'"');
                self.number(number)?;
                self.out.push(b'"');
            }
            other => {
                return Err(self.refuse(other.type_name(), "table key must be a number or string"));
            }
        }
        self.out.push(b':');
        check_output(self.stack, self.out.len())
    }

    fn open_table(&mut self) -> Result {
        let depth = self.open.len() + 1;
        if depth > self.settings.number(Setting::EncodeMaxDepth).min(DEPTH_MAX) {
            let text = format!("Cannot serialise, excessive nesting ({depth})");
            return Err(self.stack.fail(text));
        }

        let table = self.stack.top();
        let length = self.array_length(table)?;
        if length > 0 {
            self.out.push(b'[');
            self.open.push(EncodedTable::Array {
                table,
                written: 0,
                length,
            });
        } else {
            self.out.push(b'{');
            self.open.push(EncodedTable::Object {
                walk: self.stack.start_walk(table)?,
                is_first: true,
            });
        }
        Ok(())
    }

    /// The highest index if all keys are positive integers. A table without a positive length is
    /// written as an object.
    fn array_length(&mut self, table: usize) -> Result<i32> {
        let mut highest = 0;
        let mut items = 0;
        let mut walk = self.stack.start_walk(table)?;
        while self.stack.next_pair(&mut walk) {
            self.stack.context().count_steps(1)?;
            let index = match self.stack.get(walk.key) {
                Value::Number(index) if index >= 1.0 && index.trunc() == index => index,
                _ => {
                    self.stack.end_walk(walk);
                    return Ok(0);
                }
            };

            items += 1;
            if index > f64::from(highest) {
                // As in Redis, an index beyond 32 bits makes the length negative.
                highest = i32::try_from(index as i64).unwrap_or(i32::MIN);
            }
        }

        let ratio = self.settings.number(Setting::SparseRatio);
        let dense_max = (items * ratio).max(self.settings.number(Setting::SparseSafe));
        if ratio == 0 || highest.max(0) as usize <= dense_max {
            Ok(highest)
        } else if self.settings.is_on(Setting::SparseConvert) {
            Ok(0)
        } else {
            Err(self.refuse("table", "excessively sparse array"))
        }
    }

    fn refuse(&mut self, kind: &str, why: &str) -> Error {
        self.stack.fail(format!("Cannot serialise {kind}: {why}"))
    }
}

/// Appends a string. Escapes can make it six times as long, so it ends early beyond `max_bytes`.
fn write_string(text: &[u8], out: &mut Vec<u8>, max_bytes: usize) {
    const PART_BYTES: usize = 64 << 10;
    out.push(b'"');
    for part in text.chunks(PART_BYTES) {
        write_escaped(part, out);
        if out.len() > max_bytes {
            return;
        }
    }
    out.push(b'"');
}

/// Appends `text` as a JSON string. Bytes that are not valid UTF-8 are copied.
fn write_escaped(text: &[u8], out: &mut Vec<u8>) {
    let mut rest = text;
    while let Some(unescaped) = find_byte(rest, is_escaped) {
        let (before, behind) = rest.split_at(unescaped);
        out.extend_from_slice(before);
        let (escaped, behind) = behind.split_first().unwrap_or((&0, &[]));
        write_escape(*escaped, out);
        rest = behind;
    }
    out.extend_from_slice(rest);
}

fn is_escaped(byte: u8) -> bool {
    (byte < 32) | (byte == b'"') | (byte == b'/') | (byte == b'\\') | (byte == 127)
}

fn write_escape(byte: u8, out: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let letter = match byte {
        8 => b'b',
        b'\t' => b't',
        b'\n' => b'n',
        12 => b'f',
        b'\r' => b'r',
        b'"' | b'/' | b'\\' => byte,
        _ => {
            out.extend_from_slice(b"\\u00");
            out.push(DIGITS[usize::from(byte >> 4)]);
            out.push(DIGITS[usize::from(byte & 15)]);
            return;
        }
    };
    out.extend_from_slice(&[b'\\', letter]);
}
