//! Arguments and errors of native functions, as Lua's auxiliary library has them.

use super::{Error, Functions, Result, Stack, Value};
use crate::convert::number_format::{NumberText, to_i64};
use crate::convert::number_parse;
use crate::failure;

impl<'a> Stack<'a> {
    /// Whether the argument at `position` is nil or missing.
    pub(crate) fn is_nil(&self, position: usize) -> bool {
        matches!(self.argument(position), None | Some(Value::Nil))
    }

    /// The string at `position`, or that of a number. `None` for other values.
    #[inline]
    pub(crate) fn coerce_string(&mut self, position: usize) -> Result<Option<&'a [u8]>> {
        if let Some(Value::Number(number)) = self.argument(position) {
            self.push_string(NumberText::of(number))?;
            self.replace(position);
        }

        Ok(match self.argument(position) {
            Some(Value::String(text)) => Some(text),
            _ => None,
        })
    }

    /// The string argument at `position`; numbers are converted.
    #[inline]
    pub(crate) fn string(&mut self, position: usize) -> Result<&'a [u8]> {
        if let Some(Value::String(text)) = self.argument(position) {
            return Ok(text);
        }
        self.coerce_string(position)?
            .ok_or_else(|| self.bad_type(position, "string"))
    }

    /// The number at `position`, or that in a string. `None` for other values.
    #[inline]
    pub(crate) fn coerce_number(&self, position: usize) -> Result<Option<f64>> {
        match self.argument(position) {
            Some(Value::Number(number)) => Ok(Some(number)),
            Some(Value::String(text)) => {
                // A call can have thousands of arguments, each of them megabytes of digits.
                self.context().count_steps(1)?;
                Ok(number_parse::parse_whole(text))
            }
            _ => Ok(None),
        }
    }

    /// The number argument at `position`; strings are converted.
    #[inline]
    pub(crate) fn number(&mut self, position: usize) -> Result<f64> {
        self.coerce_number(position)?
            .ok_or_else(|| self.bad_type(position, "number"))
    }

    /// The number argument at `position`, truncated to an integer.
    #[inline]
    pub(crate) fn integer(&mut self, position: usize) -> Result<i64> {
        self.number(position).map(to_i64)
    }

    /// As [`Self::integer`], with a default for nil.
    #[inline]
    pub(crate) fn integer_or(&mut self, position: usize, default: i64) -> Result<i64> {
        if self.is_nil(position) {
            Ok(default)
        } else {
            self.integer(position)
        }
    }

    /// The number argument at `position`, truncated and limited to 32 bits.
    pub(crate) fn clamped_integer(&mut self, position: usize) -> Result<i64> {
        Ok((self.number(position)? as i32).into())
    }

    /// Checks that the argument at `position` is a table.
    #[inline]
    pub(crate) fn check_table(&mut self, position: usize) -> Result {
        match self.argument(position) {
            Some(Value::Table) => Ok(()),
            _ => Err(self.bad_type(position, "table")),
        }
    }

    /// Checks that there is an argument at `position`.
    pub(crate) fn check_any(&mut self, position: usize) -> Result {
        if position > self.argument_count() {
            return Err(self.bad(position, "value expected"));
        }
        Ok(())
    }

    /// An error with this text alone.
    #[cold]
    pub(crate) fn raise(&mut self, text: impl AsRef<[u8]>) -> Error {
        self.push_string(text).err().unwrap_or(Error::Raised)
    }

    /// An error that begins with the position of the calling line.
    #[cold]
    pub(crate) fn fail(&mut self, text: impl AsRef<[u8]>) -> Error {
        let position = failure::caller(self);
        self.raise([position.as_bytes(), text.as_ref()].concat())
    }

    /// An error about the argument at `position`, as `luaL_argerror` words it.
    #[cold]
    pub(crate) fn bad(&mut self, position: usize, why: &str) -> Error {
        // Lua names a function as its caller does. A call from C gives no name.
        let frame = self.frame(0);
        let is_method = frame.as_ref().is_some_and(|frame| frame.is_method);
        let name = frame.and_then(|frame| frame.name);
        let name = name.as_deref().unwrap_or("?");

        match position.cast_signed() - isize::from(is_method) {
            0 if is_method => self.fail(format!("calling '{name}' on bad self ({why})")),
            position => self.fail(format!("bad argument #{position} to '{name}' ({why})")),
        }
    }

    /// The error for an argument that is not of the type `expected`.
    #[cold]
    pub(crate) fn bad_type(&mut self, position: usize, expected: &str) -> Error {
        let found = self.argument(position).map_or("no value", Value::type_name);
        self.bad(position, &format!("{expected} expected, got {found}"))
    }

    /// Pushes a field of a table.
    #[inline]
    pub(crate) fn push_field(&mut self, table: usize, name: impl AsRef<[u8]>) -> Result {
        self.push_string(name)?;
        self.look_up(table);
        Ok(())
    }

    /// Sets a field of a table to the value that `push` pushes.
    #[inline]
    pub(crate) fn set_field(
        &mut self,
        table: usize,
        name: &str,
        push: impl FnOnce(&mut Self) -> Result,
    ) -> Result {
        self.push_string(name)?;
        push(self)?;
        self.set(table)
    }

    /// Adds functions to a table. Each keeps the values of the slots `upvalues`.
    pub(crate) fn set_functions(
        &mut self,
        table: usize,
        functions: &Functions,
        upvalues: &[usize],
    ) -> Result {
        for (name, native) in functions {
            self.set_field(table, name, |stack| stack.push_function(*native, upvalues))?;
        }
        Ok(())
    }

    /// Pushes a table of functions without upvalues, and returns its slot.
    pub(crate) fn push_library(&mut self, functions: &Functions) -> Result<usize> {
        let table = self.push_table(0, 0)?;
        self.set_functions(table, functions, &[])?;
        Ok(table)
    }
}
