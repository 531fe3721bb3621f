//! Converts encoded replies of commands to Lua values.
//!
//! The bytes come from this server's reply writer. Malformed bytes become nil and never cause a
//! panic. Depth is bounded.

use crate::failure::push_error_table;
use crate::lua::{Result, Stack, Value};
use larder_base::num::{parse_f64, parse_i64};

/// Deepest nesting that is read. No command's reply comes near it.
const DEPTH_MAX: usize = 64;

/// Pushes the value of one reply. An error becomes its table.
pub(crate) fn push_reply(stack: &mut Stack<'_>, bytes: &[u8]) -> Result {
    ReplyReader { bytes, at: 0 }.value(stack, 0)
}

struct ReplyReader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> ReplyReader<'a> {
    /// The rest of the line, without `\r\n`.
    fn line(&mut self) -> &'a [u8] {
        let rest = self.bytes.get(self.at..).unwrap_or_default();
        // Most lines have a few digits, for which a call of `memchr` costs more than it saves.
        let len = rest
            .iter()
            .position(|&byte| byte == b'\r')
            .unwrap_or(rest.len());
        self.at += len + 2;
        &rest[..len]
    }

    fn number(&mut self) -> i64 {
        parse_i64(self.line()).unwrap_or(0)
    }

    /// The next `len` bytes; skips the `\r\n` behind them.
    fn bulk(&mut self, len: usize) -> &'a [u8] {
        let rest = self.bytes.get(self.at..).unwrap_or_default();
        self.at = self.at.saturating_add(len).saturating_add(2);
        rest.get(..len).unwrap_or(rest)
    }

    fn value(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result {
        let Some(kind) = self.bytes.get(self.at) else {
            return stack.push_nil();
        };
        self.at += 1;
        if depth > DEPTH_MAX {
            self.at = self.bytes.len();
            return stack.push_nil();
        }

        match kind {
            b'$' => match usize::try_from(self.number()) {
                Ok(len) => stack.push_string(self.bulk(len)),
                Err(_) => stack.push_boolean(false),
            },
            // Lua 5.1 has no integers.
            b':' => stack.push_number(self.number() as f64),
            b'+' => push_wrapped(stack, "ok", |stack| stack.push_string(self.line())),
            b'-' => push_error_table(stack, self.line(), true),
            b'*' | b'>' => match usize::try_from(self.number()) {
                Ok(len) => self.array(stack, len, depth),
                Err(_) => stack.push_boolean(false),
            },
            b'%' => push_wrapped(stack, "map", |stack| self.pairs(stack, depth, true)),
            b'~' => push_wrapped(stack, "set", |stack| self.pairs(stack, depth, false)),
            b'_' => {
                self.line();
                stack.push_nil()
            }
            b'#' => stack.push_boolean(self.line() == b"t"),
            b',' => {
                let value = parse_f64(self.line()).unwrap_or(f64::NAN);
                push_wrapped(stack, "double", |stack| stack.push_number(value))
            }
            b'(' => push_wrapped(stack, "big_number", |stack| stack.push_string(self.line())),
            b'=' => push_wrapped(stack, "verbatim_string", |stack| self.verbatim(stack)),
            b'|' => {
                // An attribute precedes the reply that it describes.
                self.pairs(stack, depth, true)?;
                stack.pop(1);
                self.value(stack, depth + 1)
            }
            _ => stack.push_nil(),
        }
    }

    fn array(&mut self, stack: &mut Stack<'_>, len: usize, depth: usize) -> Result {
        // An element takes at least 3 bytes, so malformed lengths reserve no more than the reply
        // could hold.
        let table = stack.push_table(len.min(self.bytes.len() / 3), 0)?;
        for at in (1..=i32::MAX).take(len) {
            if self.at >= self.bytes.len() {
                break;
            }
            self.value(stack, depth + 1)?;
            stack.set_element(table, at)?;
        }
        Ok(())
    }

    /// A map, or a set as a table whose values are true.
    fn pairs(&mut self, stack: &mut Stack<'_>, depth: usize, is_map: bool) -> Result {
        let table = stack.push_table(0, 0)?;
        for _ in 0..self.number() {
            if self.at >= self.bytes.len() {
                break;
            }

            self.value(stack, depth + 1)?;
            if is_map {
                self.value(stack, depth + 1)?;
            } else {
                stack.push_boolean(true)?;
            }

            // Lua refuses nil as a key.
            if stack.get(table + 1) == Value::Nil {
                stack.pop(2);
            } else {
                stack.set(table)?;
            }
        }
        Ok(())
    }

    fn verbatim(&mut self, stack: &mut Stack<'_>) -> Result {
        let len = usize::try_from(self.number()).unwrap_or(0);
        let bytes = self.bulk(len);
        let (format, text) = bytes.split_at(bytes.len().min(3));
        let text = text.strip_prefix(b":").unwrap_or(text);

        let table = stack.push_table(0, 0)?;
        stack.set_field(table, "string", |stack| stack.push_string(text))?;
        stack.set_field(table, "format", |stack| stack.push_string(format))
    }
}

/// Pushes a table with one field.
pub(crate) fn push_wrapped<'a>(
    stack: &mut Stack<'a>,
    field: &str,
    push: impl FnOnce(&mut Stack<'a>) -> Result,
) -> Result {
    let table = stack.push_table(0, 1)?;
    stack.set_field(table, field, push)
}
