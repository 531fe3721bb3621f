//! Arguments of library functions, checked with the error texts of Lua's own libraries.

use super::{InterruptCheck, OUTPUT_MAX_BYTES, OutputMax};
use crate::callback;
use crate::convert::number_format::to_i64;
use crate::readonly_tables::type_name;
use mlua::{Error, Function, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Table, Value};
use std::rc::Rc;

/// The arguments of one call from a script.
pub struct CallArgs<'a> {
    lua: &'a Lua,
    values: MultiValue,
}

/// An error raised where the stack does not show the caller. [`Self::into_lua_error`] adds the
/// position.
pub(super) enum CallError {
    Text(String),
    Lua(Error),
}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        Self::Lua(error)
    }
}

impl CallError {
    /// The error for the call `args`.
    pub(super) fn into_lua_error(self, args: &CallArgs<'_>) -> Error {
        match self {
            Self::Text(text) => args.fail(&text),
            Self::Lua(error) => error,
        }
    }
}

/// As [`Table::for_each`], for a `visit` that fails with a [`CallError`].
///
/// # Errors
/// The first one of `visit`, or memory is short.
pub(super) fn for_each_pair(
    table: &Table,
    mut visit: impl FnMut(&Value, &Value) -> std::result::Result<(), CallError>,
) -> std::result::Result<(), CallError> {
    let mut problem = None;
    let walked = table.for_each(|key: Value, value: Value| {
        visit(&key, &value).map_err(|error| {
            problem = Some(error);
            // Ends the walk; `problem` has the error.
            Error::StackError
        })
    });
    match problem {
        Some(error) => Err(error),
        None => Ok(walked?),
    }
}

/// Counts a call's steps, and regularly checks whether the script must end.
pub(super) struct StepCounter<'a> {
    lua: &'a Lua,
    remaining: u32,
}

impl StepCounter<'_> {
    /// Steps between two checks. One step can scan a whole table.
    const STEPS_PER_CHECK: u32 = 64;

    /// Counts one step.
    ///
    /// # Errors
    /// The script must end.
    #[inline]
    pub(super) fn step(&mut self) -> Result<()> {
        self.remaining -= 1;
        if self.remaining == 0 {
            self.check_interrupt()
        } else {
            Ok(())
        }
    }

    #[cold]
    fn check_interrupt(&mut self) -> Result<()> {
        self.remaining = Self::STEPS_PER_CHECK;
        check_interrupt(self.lua)
    }
}

/// Fails if the script must end.
fn check_interrupt(lua: &Lua) -> Result<()> {
    let check = lua
        .app_data_ref::<InterruptCheck>()
        .map(|check| Rc::clone(&check.0));
    check.map_or(Ok(()), |check| check(lua))
}

/// Creates a Lua function.
///
/// # Errors
/// Out of memory.
pub(super) fn function<R: IntoLuaMulti>(
    lua: &Lua,
    run: impl Fn(&CallArgs<'_>) -> Result<R> + 'static,
) -> Result<Function> {
    callback::create(lua, move |lua, values: MultiValue| {
        run(&CallArgs { lua, values })
    })
}

impl<'a> CallArgs<'a> {
    /// The interpreter that made the call.
    pub(crate) fn lua(&self) -> &'a Lua {
        self.lua
    }

    /// A step counter for this call.
    pub(super) fn steps(&self) -> StepCounter<'a> {
        StepCounter {
            lua: self.lua,
            remaining: StepCounter::STEPS_PER_CHECK,
        }
    }

    /// A checkpoint for a call that takes long.
    ///
    /// # Errors
    /// The script must end.
    pub(super) fn check_interrupt(&self) -> Result<()> {
        check_interrupt(self.lua)
    }

    /// Most bytes that the call may produce.
    pub(crate) fn output_max(&self) -> usize {
        self.lua
            .app_data_ref::<OutputMax>()
            .map_or(OUTPUT_MAX_BYTES, |max| max.0)
    }

    /// The number of arguments, trailing nils included.
    pub fn count(&self) -> usize {
        self.values.len()
    }

    /// All arguments in order, nils included.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Value> {
        self.values.iter()
    }

    /// The argument at `position`, counted from 1.
    pub fn get(&self, position: usize) -> Option<&Value> {
        self.values.get(position.checked_sub(1)?)
    }

    /// Whether the argument at `position` is nil or missing.
    pub(crate) fn is_nil(&self, position: usize) -> bool {
        matches!(self.get(position), None | Some(Value::Nil))
    }

    /// The string at `position`; numbers are converted.
    ///
    /// # Errors
    /// The argument has another type.
    pub fn string(&self, position: usize) -> Result<LuaString> {
        match self.get(position) {
            Some(Value::String(text)) => Ok(text.clone()),
            Some(number @ (Value::Integer(_) | Value::Number(_))) => self
                .lua
                .coerce_string(number.clone())?
                .ok_or_else(|| self.bad_type(position, "string")),
            _ => Err(self.bad_type(position, "string")),
        }
    }

    /// The number at `position`; strings are converted. `None` for other values.
    ///
    /// # Errors
    /// Lua's stack is full, or the script must end.
    fn to_number(&self, position: usize) -> Result<Option<f64>> {
        match self.get(position) {
            Some(Value::Integer(number)) => Ok(Some(*number as f64)),
            Some(Value::Number(number)) => Ok(Some(*number)),
            Some(Value::String(text)) => {
                // A call can have thousands of arguments, each of them megabytes of digits.
                self.check_interrupt()?;
                self.lua.coerce_number(Value::String(text.clone()))
            }
            _ => Ok(None),
        }
    }

    /// The number at `position`.
    ///
    /// # Errors
    /// The argument is not a number.
    pub fn number(&self, position: usize) -> Result<f64> {
        self.to_number(position)?
            .ok_or_else(|| self.bad_type(position, "number"))
    }

    /// The number at `position`, truncated to an integer.
    ///
    /// # Errors
    /// The argument is not a number.
    pub fn integer(&self, position: usize) -> Result<i64> {
        Ok(to_i64(self.number(position)?))
    }

    /// The number at `position`, truncated to an integer, or `default` for nil.
    ///
    /// # Errors
    /// The argument is not a number.
    pub(crate) fn integer_or(&self, position: usize, default: i64) -> Result<i64> {
        if self.is_nil(position) {
            Ok(default)
        } else {
            self.integer(position)
        }
    }

    /// An error about the argument at `position`, as Lua's `luaL_argerror` words it.
    pub(crate) fn bad(&self, position: usize, text: &str) -> Error {
        // Lua names a function as its caller does. A call from C gives no name.
        let named = self.lua.inspect_stack(0, |debug| {
            let names = debug.names();
            (
                names.name.map(|name| name.into_owned()),
                names.name_what == Some("method"),
            )
        });
        let (name, is_method) = named.unwrap_or_default();
        let name = name.as_deref().unwrap_or("?");
        if !is_method {
            return self.fail(&format!("bad argument #{position} to '{name}' ({text})"));
        }
        match position {
            1 => self.fail(&format!("calling '{name}' on bad self ({text})")),
            _ => self.fail(&format!(
                "bad argument #{} to '{name}' ({text})",
                position.wrapping_sub(1)
            )),
        }
    }

    /// The error for an argument that is not of the type `expected`.
    fn bad_type(&self, position: usize, expected: &str) -> Error {
        let found = self.get(position).map_or("no value", type_name);
        self.bad(position, &format!("{expected} expected, got {found}"))
    }

    /// An error with the position of the calling script line. Inside a callback of
    /// [`mlua::Table::for_each`], which is a call of its own, use `CallError` instead.
    pub fn fail(&self, text: &str) -> Error {
        let place = self.lua.inspect_stack(1, |debug| {
            let line = debug.current_line()?;
            let source = debug.source().short_src.map(|name| name.into_owned())?;
            Some(format!("{source}:{line}: "))
        });
        let place = place.flatten().unwrap_or_default();
        Error::RuntimeError(format!("{place}{text}"))
    }
}
