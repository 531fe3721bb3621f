//! The JSON writer behind `cjson.encode`. It keeps one frame for each open table and does not
//! recurse.
//!
//! A table without nested tables is written in one `for_each`. Other tables are walked step by
//! step, because a nested `for_each` would use the native stack.

use super::super::args::{CallArgs, CallError, StepCounter, for_each_pair};
use super::super::{DEPTH_MAX, TOO_LONG};
use super::{CjsonSettings, InvalidNumbers};
use crate::convert::number_format::format_g;
use crate::readonly_tables::type_name;
use mlua::{Function, Table, Value};

/// A table that is being written.
enum TableFrame {
    Array {
        table: Table,
        next: i32,
        length: i32,
    },
    Object {
        table: Table,
        key: Value,
        is_first: bool,
    },
}

/// The result of a first pass over a table.
struct TableLayout {
    /// The highest index if all keys are positive integers. The table is written as an array if
    /// this is at least 1.
    length: Option<i32>,
    holds_tables: bool,
}

/// Writes one JSON text.
pub(super) struct JsonWriter<'a> {
    settings: CjsonSettings,
    /// Lua's function `next`, which ignores metamethods.
    next: &'a Function,
    out: Vec<u8>,
    max_bytes: usize,
    steps: StepCounter<'a>,
    frames: Vec<TableFrame>,
}

impl<'a> JsonWriter<'a> {
    /// A writer for the call `args`.
    pub(super) fn new(args: &CallArgs<'a>, settings: CjsonSettings, next: &'a Function) -> Self {
        let max_bytes = args.output_max();
        let steps = args.steps();
        Self {
            settings,
            next,
            out: Vec::new(),
            max_bytes,
            steps,
            frames: Vec::new(),
        }
    }

    /// Returns the JSON text of `value`.
    ///
    /// # Errors
    /// The value contains something that JSON cannot express, or exceeds a limit.
    pub(super) fn text_of(mut self, value: &Value) -> Result<Vec<u8>, CallError> {
        self.value(value)?;
        while let Some(frame) = self.frames.last_mut() {
            match frame {
                TableFrame::Array { next, length, .. } if *next >= *length => {
                    self.out.push(b']');
                    self.frames.pop();
                }
                TableFrame::Array { table, next, .. } => {
                    *next += 1;
                    if *next > 1 {
                        self.out.push(b',');
                    }
                    let value: Value = table.raw_get(i64::from(*next))?;
                    self.value(&value)?;
                }
                TableFrame::Object { .. } => self.next_pair()?,
            }
        }
        Ok(self.out)
    }

    fn next_pair(&mut self) -> Result<(), CallError> {
        let Some(TableFrame::Object {
            table,
            key,
            is_first,
        }) = self.frames.last_mut()
        else {
            return Ok(());
        };
        let (next, value): (Value, Value) = self.next.call((&*table, std::mem::take(key)))?;
        if next.is_nil() {
            self.out.push(b'}');
            self.frames.pop();
            return Ok(());
        }
        if !std::mem::take(is_first) {
            self.out.push(b',');
        }
        key.clone_from(&next);
        self.key(&next)?;
        self.value(&value)
    }

    fn value(&mut self, value: &Value) -> Result<(), CallError> {
        self.steps.step()?;
        match value {
            Value::Table(table) => return self.table(table),
            Value::String(text) => self.string(&text.as_bytes())?,
            Value::Integer(number) => self.number(*number as f64, value)?,
            Value::Number(number) => self.number(*number, value)?,
            Value::Boolean(true) => self.out.extend_from_slice(b"true"),
            Value::Boolean(false) => self.out.extend_from_slice(b"false"),
            Value::Nil => self.out.extend_from_slice(b"null"),
            Value::LightUserData(pointer) if pointer.0.is_null() => {
                self.out.extend_from_slice(b"null")
            }
            _ => return Err(unsupported_value(value, "type not supported")),
        }
        if self.out.len() > self.max_bytes {
            Err(CallError::Text(TOO_LONG.to_owned()))
        } else {
            Ok(())
        }
    }

    /// Writes a string. Escapes can make it six times as long, so the limit is checked for each
    /// part.
    fn string(&mut self, text: &[u8]) -> Result<(), CallError> {
        const PART_BYTES: usize = 64 << 10;
        self.out.push(b'"');
        for part in text.chunks(PART_BYTES) {
            write_escaped(part, &mut self.out);
            if self.out.len() > self.max_bytes {
                return Err(CallError::Text(TOO_LONG.to_owned()));
            }
        }
        self.out.push(b'"');
        Ok(())
    }

    fn number(&mut self, number: f64, value: &Value) -> Result<(), CallError> {
        match self.settings.encode_invalid_numbers {
            _ if number.is_finite() => {}
            InvalidNumbers::Reject => {
                return Err(unsupported_value(value, "must not be NaN or Inf"));
            }
            InvalidNumbers::Accept if number.is_nan() => {
                self.out.extend_from_slice(b"nan");
                return Ok(());
            }
            InvalidNumbers::Accept => {}
            InvalidNumbers::Null => {
                self.out.extend_from_slice(b"null");
                return Ok(());
            }
        }
        format_g(number, self.settings.encode_number_precision, &mut self.out);
        Ok(())
    }

    fn key(&mut self, key: &Value) -> Result<(), CallError> {
        match key {
            Value::String(text) => self.string(&text.as_bytes())?,
            Value::Integer(_) | Value::Number(_) => {
                self.out.push(b'"');
                self.value(key)?;
                self.out.push(b'"');
            }
            _ => {
                return Err(unsupported_value(
                    key,
                    "table key must be a number or string",
                ));
            }
        }
        self.out.push(b':');
        Ok(())
    }

    fn table(&mut self, table: &Table) -> Result<(), CallError> {
        let depth = self.frames.len() + 1;
        if depth > self.settings.encode_max_depth.min(DEPTH_MAX) {
            return Err(CallError::Text(format!(
                "Cannot serialise, excessive nesting ({depth})"
            )));
        }

        let layout = self.inspect_table(table)?;
        if let Some(length) = layout.length.filter(|length| *length > 0) {
            self.out.push(b'[');
            self.frames.push(TableFrame::Array {
                table: table.clone(),
                next: 0,
                length,
            });
            return Ok(());
        }

        self.out.push(b'{');
        if layout.holds_tables {
            self.frames.push(TableFrame::Object {
                table: table.clone(),
                key: Value::Nil,
                is_first: true,
            });
            return Ok(());
        }

        let mut is_first = true;
        for_each_pair(table, |key, value| {
            if !std::mem::take(&mut is_first) {
                self.out.push(b',');
            }
            self.key(key)?;
            self.value(value)
        })?;

        self.out.push(b'}');
        Ok(())
    }

    fn inspect_table(&mut self, table: &Table) -> Result<TableLayout, CallError> {
        let mut highest = 0_i32;
        let mut items = 0_i64;
        let mut is_array = true;
        let mut holds_tables = false;
        table.for_each(|key: Value, value: Value| {
            self.steps.step()?;
            holds_tables |= value.is_table();

            let index = match key {
                Value::Integer(index) => index as f64,
                Value::Number(index) => index,
                _ => 0.0,
            };
            if index < 1.0 || index.trunc() != index {
                is_array = false;
                return Ok(());
            }

            items += 1;
            if index > f64::from(highest) {
                // As in Redis, an index beyond 32 bits makes the length negative, and the table an
                // object.
                highest = if index <= f64::from(i32::MAX) {
                    index as i32
                } else {
                    i32::MIN
                };
            }
            Ok(())
        })?;

        if !is_array {
            return Ok(TableLayout {
                length: None,
                holds_tables,
            });
        }

        let CjsonSettings {
            encode_sparse_ratio: ratio,
            encode_sparse_safe: safe,
            ..
        } = self.settings;
        let is_sparse =
            ratio > 0 && i64::from(highest) > items * i64::from(ratio) && highest > safe;
        if is_sparse && !self.settings.encode_sparse_convert {
            return Err(CallError::Text(
                "Cannot serialise table: excessively sparse array".to_owned(),
            ));
        }

        Ok(TableLayout {
            length: (!is_sparse).then_some(highest),
            holds_tables,
        })
    }
}

fn unsupported_value(value: &Value, reason: &str) -> CallError {
    CallError::Text(format!("Cannot serialise {}: {reason}", type_name(value)))
}

/// Appends `text` as a JSON string. Bytes that are not valid UTF-8 are copied.
pub(super) fn write_escaped(text: &[u8], out: &mut Vec<u8>) {
    let mut rest = text;
    while let Some(unescaped) = rest.iter().position(|byte| is_escaped(*byte)) {
        let (before, behind) = rest.split_at(unescaped);
        out.extend_from_slice(before);
        let (escaped, behind) = behind.split_first().unwrap_or((&0, &[]));
        write_escape(*escaped, out);
        rest = behind;
    }
    out.extend_from_slice(rest);
}

fn is_escaped(byte: u8) -> bool {
    matches!(byte, 0..=31 | b'"' | b'/' | b'\\' | 127)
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
