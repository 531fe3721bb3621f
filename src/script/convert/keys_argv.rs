//! The tables `KEYS` and `ARGV`, which are new for each run.

use mlua::{Either, Error, IntoLua, Lua, LuaString, Table};

use larder_resp::args::Args;

/// A table with one string for each word.
///
/// # Errors
/// Out of memory.
pub(crate) fn sequence(lua: &Lua, words: Args<'_>) -> Result<Table, Error> {
    lua.create_sequence_from(words.iter().map(string))
}

/// A Lua string. mlua takes UTF-8 directly, and other bytes through a wrapper.
fn string(word: &[u8]) -> Either<&str, impl IntoLua> {
    match str::from_utf8(word) {
        Ok(text) => Either::Left(text),
        Err(_) => Either::Right(LuaString::wrap(word)),
    }
}
