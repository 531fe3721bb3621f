//! Compiled scripts and functions by number.

use mlua::{Error, Lua, Table, Value};

use crate::engine::CompiledCode;

/// Functions that Rust code refers to. The first ones that an application uses get a place each.
const REFERRED_MAX: usize = 8;

/// Compiled code in a Lua table. Rust code can refer to some 8,000 Lua values at a time, and the
/// arguments of a call need these references. Only the functions that ran last have one, which
/// saves them the look-up.
pub struct CodeTable {
    functions: Table,
    next: i64,
    /// Each function has one possible place, by its number.
    recent: [Option<(i64, CompiledCode)>; REFERRED_MAX],
}

impl CodeTable {
    /// An empty table.
    ///
    /// # Errors
    /// Out of memory.
    pub fn new(lua: &Lua) -> Result<Self, Error> {
        Ok(Self {
            functions: lua.create_table()?,
            next: 0,
            recent: Default::default(),
        })
    }

    /// Adds code and returns its number.
    ///
    /// # Errors
    /// Out of memory.
    pub fn add(&mut self, code: CompiledCode) -> Result<i64, Error> {
        self.next += 1;
        self.functions.raw_set(self.next, code.function)?;
        Ok(self.next)
    }

    /// The code with this number, ready for [`Engine::run`](super::Engine::run); `None` if it was
    /// removed.
    pub fn get(&mut self, number: i64) -> Option<CompiledCode> {
        let place = &mut self.recent[number as usize % REFERRED_MAX];
        if let Some((found, code)) = place
            && *found == number
        {
            return Some(code.clone());
        }
        let code = CompiledCode {
            function: self.functions.raw_get(number).ok()?,
        };
        *place = Some((number, code.clone()));
        Some(code)
    }

    /// Removes the code with this number.
    pub fn remove(&mut self, number: i64) {
        self.recent[number as usize % REFERRED_MAX] = None;
        // Setting a field to nil allocates nothing, so it cannot fail.
        let _ = self.functions.raw_set(number, Value::Nil);
    }

    /// The number of functions, including removed ones.
    pub fn added(&self) -> usize {
        self.next as usize
    }
}
