//! Converts encoded replies of commands to Lua values.
//!
//! The bytes come from this server's reply writer. Malformed bytes become nil and never cause a
//! panic. Depth is bounded.

use mlua::{Error, Lua, LuaString, Table, Value};

use crate::readonly_tables::error_table;
use larder_base::num::{parse_f64, parse_i64};

/// Deepest nesting that is read. No command's reply comes near it.
const DEPTH_MAX: usize = 64;

/// A reply as a Lua value. The caller raises or returns errors.
pub(crate) enum LuaReply {
    Value(Value),
    /// The line of an error reply, without `-`.
    Error(Vec<u8>),
}

/// Strings that most replies need, kept to avoid a look-up for each reply.
pub(crate) struct CommonStrings {
    /// The field name of a status reply.
    ok: LuaString,
    ok_status: LuaString,
}

impl CommonStrings {
    /// Creates the strings in an interpreter.
    ///
    /// # Errors
    /// Out of memory.
    pub(crate) fn new(lua: &Lua) -> Result<Self, Error> {
        Ok(Self {
            ok: lua.create_string("ok")?,
            ok_status: lua.create_string("OK")?,
        })
    }
}

/// Converts one reply.
///
/// # Errors
/// Out of memory.
pub(crate) fn read_reply(
    lua: &Lua,
    bytes: &[u8],
    common: &CommonStrings,
) -> Result<LuaReply, Error> {
    let mut reader = ReplyReader {
        lua,
        bytes,
        at: 0,
        common,
    };
    if bytes.first() == Some(&b'-') {
        reader.at = 1;
        return Ok(LuaReply::Error(reader.line().to_vec()));
    }
    reader.value(0).map(LuaReply::Value)
}

struct ReplyReader<'a> {
    lua: &'a Lua,
    bytes: &'a [u8],
    at: usize,
    common: &'a CommonStrings,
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

    fn string(&mut self, bytes: &[u8]) -> Result<Value, Error> {
        self.lua.create_string(bytes).map(Value::String)
    }

    /// A table with one field.
    fn wrapped(&mut self, field: &str, value: Value) -> Result<Value, Error> {
        let table = self.lua.create_table()?;
        table.raw_set(field, value)?;
        Ok(Value::Table(table))
    }

    fn value(&mut self, depth: usize) -> Result<Value, Error> {
        let Some(kind) = self.bytes.get(self.at) else {
            return Ok(Value::Nil);
        };
        self.at += 1;
        if depth > DEPTH_MAX {
            self.at = self.bytes.len();
            return Ok(Value::Nil);
        }

        match kind {
            b'$' => match usize::try_from(self.number()) {
                Ok(len) => {
                    let bytes = self.bulk(len);
                    self.string(bytes)
                }
                Err(_) => Ok(Value::Boolean(false)),
            },
            // Lua 5.1 has no integers.
            b':' => Ok(Value::Number(self.number() as f64)),
            b'+' => self.status(),
            b'-' => {
                let line = self.line();
                error_table(self.lua, line, true).map(Value::Table)
            }
            b'*' | b'>' => match usize::try_from(self.number()) {
                Ok(len) => self.array(len, depth),
                Err(_) => Ok(Value::Boolean(false)),
            },
            b'%' => self.map_or_set(depth, true),
            b'~' => self.map_or_set(depth, false),
            b'_' => {
                self.line();
                Ok(Value::Nil)
            }
            b'#' => Ok(Value::Boolean(self.line() == b"t")),
            b',' => {
                let value = parse_f64(self.line()).unwrap_or(f64::NAN);
                self.wrapped("double", Value::Number(value))
            }
            b'(' => {
                let text = self.line();
                let text = self.string(text)?;
                self.wrapped("big_number", text)
            }
            b'=' => {
                let len = usize::try_from(self.number()).unwrap_or(0);
                let bytes = self.bulk(len);
                self.verbatim(bytes)
            }
            b'|' => {
                // An attribute precedes the reply that it describes.
                self.map_or_set(depth, true)?;
                self.value(depth + 1)
            }
            _ => Ok(Value::Nil),
        }
    }

    fn status(&mut self) -> Result<Value, Error> {
        let line = self.line();
        let common = self.common;
        let table = match line {
            b"OK" => self
                .lua
                .create_table_from([(&common.ok, &common.ok_status)]),
            _ => self
                .lua
                .create_table_from([(&common.ok, self.lua.create_string(line)?)]),
        };
        table.map(Value::Table)
    }

    fn array(&mut self, len: usize, depth: usize) -> Result<Value, Error> {
        // An element takes at least 3 bytes, so malformed lengths reserve no more than the reply
        // could hold.
        let table = self
            .lua
            .create_table_with_capacity(len.min(self.bytes.len() / 3), 0)?;
        for index in 1..=len {
            if self.at >= self.bytes.len() {
                break;
            }
            let value = self.value(depth + 1)?;
            table.raw_seti(index, value)?;
        }
        Ok(Value::Table(table))
    }

    /// A map, or a set as a table whose values are true.
    fn map_or_set(&mut self, depth: usize, is_map: bool) -> Result<Value, Error> {
        let len = self.number().max(0);
        let table = self.lua.create_table()?;
        for _ in 0..len {
            if self.at >= self.bytes.len() {
                break;
            }
            let key = self.value(depth + 1)?;
            let value = if is_map {
                self.value(depth + 1)?
            } else {
                Value::Boolean(true)
            };
            put(&table, key, value)?;
        }
        self.wrapped(if is_map { "map" } else { "set" }, Value::Table(table))
    }

    fn verbatim(&mut self, bytes: &[u8]) -> Result<Value, Error> {
        let (format, text) = bytes.split_at(bytes.len().min(3));
        let table = self.lua.create_table()?;
        let text = self.string(text.strip_prefix(b":").unwrap_or(text))?;
        table.raw_set("string", text)?;
        let format = self.string(format)?;
        table.raw_set("format", format)?;
        self.wrapped("verbatim_string", Value::Table(table))
    }
}

/// Sets a field, unless its key is nil or NaN, which Lua refuses.
fn put(table: &Table, key: Value, value: Value) -> Result<(), Error> {
    match key {
        Value::Nil => Ok(()),
        Value::Number(number) if number.is_nan() => Ok(()),
        key => table.raw_set(key, value),
    }
}
