//! Read-only tables, which Lua 5.1 lacks. Scripts see an empty front table whose metatable reads
//! from the real one, the backing table, and refuses writes. Functions that bypass metatables are
//! replaced.
//!
//! A script must never reach a backing table: every later script would see its changes.

use std::rc::Rc;

use mlua::{Error, Function, Lua, Table, Value, Variadic};

use crate::failure::RaisedError;
use crate::host_bridge::HostBridge;
use crate::{c_api, callback};

/// Redis's error for a write to a read-only table.
const READ_ONLY: &str = "Attempt to modify a readonly table";

/// The read-only tables of an interpreter and their backing tables.
#[derive(Clone)]
pub(crate) struct ReadonlyTables {
    /// Maps each front table to its backing table. Scripts must not reach it.
    pub backing: Table,
    write: Function,
}

impl ReadonlyTables {
    /// A registry without tables.
    ///
    /// # Errors
    /// Out of memory.
    pub(crate) fn new(lua: &Lua) -> Result<Self, Error> {
        let write = callback::create(lua, |lua, ()| -> Result<(), Error> {
            Err(RaisedError::at_caller(lua, READ_ONLY))
        })?;
        Ok(Self {
            backing: lua.create_table()?,
            write,
        })
    }

    /// Creates a read-only front table for `table`. `missing` is called for absent keys;
    /// `getmetatable` returns `shown`.
    ///
    /// # Errors
    /// Out of memory.
    pub(crate) fn protect(
        &self,
        lua: &Lua,
        table: &Table,
        missing: Option<&Function>,
        shown: Value,
    ) -> Result<Table, Error> {
        if let Some(missing) = missing {
            let backing = lua.create_table()?;
            backing.raw_set("__index", missing)?;
            table.set_metatable(Some(backing))?;
        }
        let front = lua.create_table()?;
        let metatable = lua.create_table()?;
        metatable.raw_set("__index", table)?;
        metatable.raw_set("__newindex", &self.write)?;
        metatable.raw_set("__metatable", shown)?;
        front.set_metatable(Some(metatable))?;
        self.backing.raw_set(&front, table)?;
        Ok(front)
    }

    fn backing_table(&self, table: &Table) -> Result<Option<Table>, Error> {
        self.backing.raw_get(table)
    }

    /// Adds replacements for `rawset`, `rawget`, `setmetatable` and `pairs`, which bypass
    /// metatables.
    ///
    /// # Errors
    /// Out of memory.
    pub(crate) fn add_functions(
        &self,
        lua: &Lua,
        next: &Function,
        globals: &Table,
    ) -> Result<(), Error> {
        let readonly = self.clone();
        let raw_set = callback::create(lua, move |lua, args: Variadic<Value>| {
            let table = table_argument(lua, &args, "rawset")?;
            let key = any_argument(lua, &args, 1, "rawset")?;
            let value = any_argument(lua, &args, 2, "rawset")?;

            if readonly.backing_table(&table)?.is_some() {
                return Err(RaisedError::text(READ_ONLY));
            }

            match key {
                Value::Nil => return Err(RaisedError::text("table index is nil")),
                Value::Number(number) if number.is_nan() => {
                    return Err(RaisedError::text("table index is NaN"));
                }
                _ => {}
            }
            table.raw_set(key, value)?;
            Ok(table)
        })?;

        let readonly = self.clone();
        let raw_get = callback::create(lua, move |lua, args: Variadic<Value>| {
            let table = table_argument(lua, &args, "rawget")?;
            let key = any_argument(lua, &args, 1, "rawget")?;
            let table = readonly.backing_table(&table)?.unwrap_or(table);
            table.raw_get::<Value>(key)
        })?;

        let readonly = self.clone();
        let set_metatable = callback::create(lua, move |lua, args: Variadic<Value>| {
            let table = table_argument(lua, &args, "setmetatable")?;
            let metatable = match args.get(1) {
                Some(Value::Nil) => None,
                Some(Value::Table(metatable)) => Some(metatable.clone()),
                _ => {
                    return Err(RaisedError::bad_argument(
                        lua,
                        2,
                        "setmetatable",
                        "nil or table expected",
                    ));
                }
            };

            if readonly.backing_table(&table)?.is_some() {
                return Err(RaisedError::text(READ_ONLY));
            }
            if let Some(present) = table.metatable()
                && present.raw_get::<Value>("__metatable")? != Value::Nil
            {
                return Err(RaisedError::at_caller(
                    lua,
                    "cannot change a protected metatable",
                ));
            }

            table.set_metatable(metatable)?;
            Ok(table)
        })?;

        let readonly = self.clone();
        let original_next = next.clone();
        let pairs = callback::create(lua, move |lua, args: Variadic<Value>| {
            let table = table_argument(lua, &args, "pairs")?;
            let Some(backing) = readonly.backing_table(&table)? else {
                return Ok((original_next.clone(), table, Value::Nil));
            };
            // Only the iterator holds the backing table.
            let next = original_next.clone();
            let walk = callback::create(lua, move |_, (_, key): (Value, Value)| {
                next.call::<(Value, Value)>((&backing, key))
            })?;
            Ok((walk, table, Value::Nil))
        })?;

        globals.raw_set("rawset", raw_set)?;
        globals.raw_set("rawget", raw_get)?;
        globals.raw_set("setmetatable", set_metatable)?;
        globals.raw_set("pairs", pairs)
    }
}

/// The first argument of `function`, which must be a table.
fn table_argument(lua: &Lua, args: &[Value], function: &str) -> Result<Table, Error> {
    match args.first() {
        Some(Value::Table(table)) => Ok(table.clone()),
        _ => Err(bad_type(lua, args, 0, function, "table")),
    }
}

/// The argument of `function` at `index`, which may have any type but must not be missing.
fn any_argument<'a>(
    lua: &Lua,
    args: &'a [Value],
    index: usize,
    function: &str,
) -> Result<&'a Value, Error> {
    args.get(index)
        .ok_or_else(|| RaisedError::bad_argument(lua, index + 1, function, "value expected"))
}

/// The error for an argument of `function` at `index` that is missing, or not of the type
/// `expected`.
pub(crate) fn bad_type(
    lua: &Lua,
    args: &[Value],
    index: usize,
    function: &str,
    expected: &str,
) -> Error {
    let got = args.get(index).map_or("no value", type_name);
    let why = format!("{expected} expected, got {got}");
    RaisedError::bad_argument(lua, index + 1, function, &why)
}

/// A value's type as Lua names it.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) | Value::Error(_) => "userdata",
        other => other.type_name(),
    }
}

/// Two converters for errors that scripts catch: the first returns what `pcall` returns, the second
/// the error value itself. Each error must pass one of them on its way to a script, because mlua's
/// errors are userdata.
///
/// # Errors
/// Out of memory.
pub(crate) fn create_catchers(
    lua: &Lua,
    bridge: &Rc<HostBridge>,
) -> Result<(Function, Function), Error> {
    let own = Rc::clone(bridge);
    let text = callback::create(lua, move |lua, error: Value| {
        let value = caught_value(lua, &own, error)?;
        let Value::Table(table) = &value else {
            return Ok(value);
        };
        Ok(match table.raw_get::<Value>("err")? {
            text @ (Value::String(_) | Value::Number(_) | Value::Integer(_)) => text,
            _ => value,
        })
    })?;
    let own = Rc::clone(bridge);
    let value = callback::create(lua, move |lua, error: Value| caught_value(lua, &own, error))?;
    Ok((text, value))
}

/// The string or table that Redis would raise in the place of an error of mlua. Other errors are
/// the script's own values.
///
/// # Errors
/// The script must end, or is out of memory.
fn caught_value(lua: &Lua, bridge: &HostBridge, value: Value) -> Result<Value, Error> {
    bridge.count_error(&value);
    bridge.checkpoint(lua)?;
    let Value::Error(error) = value else {
        return Ok(value);
    };
    match RaisedError::find(&error) {
        Some(RaisedError::Text(text)) => lua.create_string(text).map(Value::String),
        Some(RaisedError::Reply { line, from_command }) => {
            error_table(lua, line, *from_command).map(Value::Table)
        }
        Some(RaisedError::Stop) | None => lua.create_string(first_line(&error)).map(Value::String),
    }
}

/// The table that represents an error reply in scripts.
///
/// # Errors
/// Out of memory.
pub(crate) fn error_table(lua: &Lua, line: &[u8], from_command: bool) -> Result<Table, Error> {
    let table = lua.create_table()?;
    table.raw_set("err", lua.create_string(line)?)?;
    if from_command {
        table.raw_set("ignore_error_stats_update", true)?;
    }
    Ok(table)
}

/// The first line of an error that the interpreter or mlua raised.
pub(crate) fn first_line(error: &Error) -> String {
    full_message(error)
        .lines()
        .next()
        .unwrap_or_default()
        .to_owned()
}

/// The full text of an error that the interpreter or mlua raised.
pub(crate) fn full_message(mut error: &Error) -> String {
    while let Error::CallbackError { cause, .. } = error {
        error = cause;
    }
    match error {
        Error::RuntimeError(text) | Error::MemoryError(text) => text.clone(),
        Error::SyntaxError { message, .. } => message.clone(),
        Error::StackError => c_api::TOO_MANY_VALUES.to_string_lossy().into_owned(),
        other => other.to_string(),
    }
}
