//! The tables `KEYS` and `ARGV` of a run.
//!
//! A function gets two new tables as parameters. Scripts share the global tables `KEYS` and `ARGV`, which are
//! cleared and filled before each run; this saves a tenth of a short script's time. Scripts cannot notice the
//! reuse: only the return value outlives a run, and it is written before the next run. Tables that a script
//! cannot see are not filled.
//!
//! Changes that a script made to the tables are undone. Their capacity cannot be reset, and clearing a table
//! scans all of it, so the tables are replaced every 64 runs.

use mlua::{Either, Error, Function, IntoLua, Lua, LuaString, Table};

use crate::resp::args::Args;
use crate::script::bytecode;

/// Runs that share the same tables.
const RUNS_MAX: u32 = 64;
/// Most strings in a shared table. A run with more gets a table of its own.
const KEPT_MAX: usize = 64;

/// Words in a script's source that let it reach globals without naming them.
const INDIRECT_ACCESS: [&[u8]; 3] = [b"_G", b"env", b"load"];

/// The tables that a script can see: those that its source names, or both if it may reach globals indirectly.
/// Other tables are not filled, and keep an earlier run's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VisibleTables {
    keys: bool,
    argv: bool,
}

impl VisibleTables {
    /// The tables that a script with this source can see.
    pub fn from_source(source: &[u8]) -> Self {
        let has = |word: &[u8]| memchr::memmem::find(source, word).is_some();
        let all = INDIRECT_ACCESS.into_iter().any(has);
        Self { keys: all || has(b"KEYS"), argv: all || has(b"ARGV") }
    }

    /// The tables that a function has parameters for.
    pub fn from_function(function: &Function) -> Self {
        // A function with `...`, or one not written in Lua, sees both.
        let named = bytecode::parameter_count(&function.dump(true)).unwrap_or(u8::MAX);
        Self { keys: named > 0, argv: named > 1 }
    }
}

/// One of the two shared tables.
struct ArgumentTable {
    name: &'static str,
    table: Table,
    /// A run may have changed the table since it was last cleared.
    is_dirty: bool,
    /// A run with many strings got a table of its own instead.
    is_replaced: bool,
}

impl ArgumentTable {
    fn new(lua: &Lua, globals: &Table, name: &'static str) -> Result<Self, Error> {
        let table = lua.create_table()?;
        globals.raw_set(name, &table)?;
        Ok(Self { name, table, is_dirty: false, is_replaced: false })
    }

    /// Whether the table can be cleared and filled again.
    fn is_reusable(&self) -> bool {
        !self.is_replaced && self.table.metatable().is_none()
    }

    fn fill(&mut self, lua: &Lua, globals: &Table, words: Args<'_>) -> Result<(), Error> {
        if std::mem::replace(&mut self.is_dirty, true) {
            self.table.clear()?;
        }
        if words.len() > KEPT_MAX {
            self.is_replaced = true;
            return globals.raw_set(self.name, sequence(lua, words)?);
        }
        for (at, word) in words.iter().enumerate() {
            self.table.raw_seti(at + 1, string(word))?;
        }
        Ok(())
    }
}

/// The tables `KEYS` and `ARGV` of an interpreter for scripts.
pub struct KeysArgv {
    globals: Table,
    keys: ArgumentTable,
    argv: ArgumentTable,
    runs: u32,
}

impl KeysArgv {
    /// Creates empty tables and adds them to `globals`.
    ///
    /// # Errors
    /// Out of memory.
    pub fn new(lua: &Lua, globals: &Table) -> Result<Self, Error> {
        let keys = ArgumentTable::new(lua, globals, "KEYS")?;
        let argv = ArgumentTable::new(lua, globals, "ARGV")?;
        Ok(Self { globals: globals.clone(), keys, argv, runs: 0 })
    }

    /// Fills the tables that the script can see, and undoes earlier runs' changes to them.
    ///
    /// # Errors
    /// Out of memory.
    pub fn fill(
        &mut self,
        lua: &Lua,
        visible: VisibleTables,
        keys: Args<'_>,
        argv: Args<'_>,
    ) -> Result<(), Error> {
        self.runs += 1;
        let is_usable = |row: &ArgumentTable, is_visible: bool| !is_visible || row.is_reusable();
        let are_usable = is_usable(&self.keys, visible.keys) && is_usable(&self.argv, visible.argv);
        if !are_usable || self.runs >= RUNS_MAX {
            self.renew(lua)?;
        }
        if visible.keys {
            self.keys.fill(lua, &self.globals, keys)?;
        }
        if visible.argv {
            self.argv.fill(lua, &self.globals, argv)?;
        }
        Ok(())
    }

    /// Replaces both tables with new ones.
    ///
    /// # Errors
    /// Out of memory.
    pub fn renew(&mut self, lua: &Lua) -> Result<(), Error> {
        *self = Self::new(lua, &self.globals)?;
        Ok(())
    }
}

/// The parameters of a function: `None` for each table that it cannot see.
///
/// # Errors
/// Out of memory.
pub fn function_tables(
    lua: &Lua,
    visible: VisibleTables,
    keys: Args<'_>,
    argv: Args<'_>,
) -> Result<(Option<Table>, Option<Table>), Error> {
    let keys = if visible.keys { Some(sequence(lua, keys)?) } else { None };
    let argv = if visible.argv { Some(sequence(lua, argv)?) } else { None };
    Ok((keys, argv))
}

/// A table with one string for each word.
fn sequence(lua: &Lua, words: Args<'_>) -> Result<Table, Error> {
    lua.create_sequence_from(words.iter().map(string))
}

/// A Lua string. mlua takes UTF-8 directly, and other bytes through a wrapper.
fn string(word: &[u8]) -> Either<&str, impl IntoLua> {
    match str::from_utf8(word) {
        Ok(text) => Either::Left(text),
        Err(_) => Either::Right(LuaString::wrap(word)),
    }
}

#[cfg(test)]
mod tests {
    use super::VisibleTables;
    use mlua::{Function, Lua};

    #[test]
    fn functions_see_the_tables_they_have_parameters_for() {
        let lua = Lua::new();
        let visible = |source: &str| {
            let function: Function = lua.load(source).eval().expect("it is a function");
            let VisibleTables { keys, argv } = VisibleTables::from_function(&function);
            (keys, argv)
        };
        assert_eq!(visible("return function() return 1 end"), (false, false));
        assert_eq!(visible("local up = {} return function(keys) return up, keys end"), (true, false));
        assert_eq!(visible("return function(keys, argv) return argv end"), (true, true));
        assert_eq!(visible("return function(keys, argv, more) return more end"), (true, true));
        assert_eq!(visible("return function(...) return ... end"), (true, true));
        assert_eq!(visible("return function(keys, ...) return arg end"), (true, true));
        assert_eq!(visible("return print"), (true, true));
    }

    #[test]
    fn scripts_see_the_tables_their_source_names() {
        let visible = |source: &str| {
            let VisibleTables { keys, argv } = VisibleTables::from_source(source.as_bytes());
            (keys, argv)
        };
        assert_eq!(visible("return redis.call('GET', KEYS[1])"), (true, false));
        assert_eq!(visible("return ARGV[1]"), (false, true));
        assert_eq!(visible("return 1"), (false, false));
        assert_eq!(visible("return _G['KE' .. 'YS']"), (true, true));
        assert_eq!(visible("return loadstring(x)()"), (true, true));
        assert_eq!(visible("return getfenv()"), (true, true));
    }
}
