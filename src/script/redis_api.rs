//! The table `redis` (`redis.call`, `redis.log`, …), through which scripts and functions use the
//! server.

use std::rc::Rc;

use mlua::{Error, Lua, LuaString, MultiValue, Table, Value, Variadic};
use sha1::{Digest, Sha1};

use crate::callback;
use crate::convert::call_arguments;
use crate::convert::resp_to_lua::{self, CommonStrings, LuaReply};
use crate::failure::RaisedError;
use crate::host::ScriptLogLevel;
use crate::host_bridge::HostBridge;
use crate::readonly_tables::error_table;
use larder_base::version::RedisVersion;
use larder_resp::reply::Proto;

/// All bits that `redis.set_repl` accepts.
const REPL_ALL: i64 = 3;

/// Creates the table. `functions` leaves out the members that only EVAL has.
///
/// # Errors
/// Out of memory.
pub fn table(lua: &Lua, bridge: &Rc<HostBridge>, functions: bool) -> Result<Table, Error> {
    let api = lua.create_table()?;
    add_commands(lua, bridge, &api)?;
    add_settings(lua, bridge, &api)?;
    add_values(lua, &api)?;

    for (level, name) in ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"]
        .into_iter()
        .enumerate()
    {
        api.raw_set(name, level)?;
    }
    for (name, bits) in [
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", REPL_ALL),
    ] {
        api.raw_set(name, bits)?;
    }

    if !functions {
        api.raw_set(
            "replicate_commands",
            callback::create(lua, |_, ()| Ok(true))?,
        )?;
        api.raw_set("breakpoint", callback::create(lua, |_, ()| Ok(false))?)?;
        api.raw_set("debug", callback::create(lua, |_, ()| Ok(()))?)?;
    }
    Ok(api)
}

/// Adds the version that the server reports to the table.
///
/// # Errors
/// Out of memory.
pub fn add_version(api: &Table, version: RedisVersion) -> Result<(), Error> {
    api.raw_set("REDIS_VERSION", version.to_string())?;
    api.raw_set("REDIS_VERSION_NUM", version.number())
}

fn add_commands(lua: &Lua, bridge: &Rc<HostBridge>, api: &Table) -> Result<(), Error> {
    let common = Rc::new(CommonStrings::new(lua)?);
    let own = Rc::clone(bridge);
    let strings = Rc::clone(&common);
    let call = callback::create_for_command(lua, move |lua, values| {
        match command(lua, &own, &strings, &values)? {
            LuaReply::Value(value) => Ok(value),
            LuaReply::Error(line) => Err(RaisedError::Reply {
                line,
                from_command: true,
            }
            .into()),
        }
    })?;
    api.raw_set("call", call)?;

    let own = Rc::clone(bridge);
    let pcall = callback::create_for_command(lua, move |lua, values| {
        let table = match command(lua, &own, &common, &values) {
            Ok(LuaReply::Value(value)) => return Ok(value),
            Ok(LuaReply::Error(line)) => error_table(lua, &line, true)?,
            Err(error) => match RaisedError::find(&error) {
                Some(RaisedError::Reply { line, from_command }) => {
                    error_table(lua, line, *from_command)?
                }
                _ => return Err(error),
            },
        };
        Ok(Value::Table(table))
    })?;
    api.raw_set("pcall", pcall)?;

    let own = Rc::clone(bridge);
    let may_call = callback::create_for_command(lua, move |lua, values| {
        call_arguments::stage(lua, &own, &values)?;
        let answer = own.may_call();
        own.release_buffers();
        match answer? {
            Some(allowed) => Ok(allowed),
            None => Err(RaisedError::err(
                "Invalid command passed to redis.acl_check_cmd()",
            )),
        }
    })?;
    api.raw_set("acl_check_cmd", may_call)
}

/// Runs a command and converts its reply.
fn command(
    lua: &Lua,
    bridge: &Rc<HostBridge>,
    common: &CommonStrings,
    values: &MultiValue,
) -> Result<LuaReply, Error> {
    let converted = call_arguments::stage(lua, bridge, values).and_then(|()| {
        bridge.call(lua)?;
        let reply = bridge.reply.borrow();
        bridge.with_room(lua, reply.len(), || {
            resp_to_lua::read_reply(lua, &reply, common)
        })
    });
    bridge.release_buffers();
    converted
}

/// Adds `setresp`, `set_repl` and `log`.
fn add_settings(lua: &Lua, bridge: &Rc<HostBridge>, api: &Table) -> Result<(), Error> {
    let own = Rc::clone(bridge);
    let set_resp = callback::create(lua, move |lua, args: Variadic<Value>| {
        let [version] = &args[..] else {
            return Err(RaisedError::err("redis.setresp() requires one argument."));
        };
        let proto = match number(lua, version)? as i64 {
            2 => Proto::Resp2,
            3 => Proto::Resp3,
            _ => return Err(RaisedError::err("RESP version must be 2 or 3.")),
        };
        own.set_resp(proto)
    })?;
    api.raw_set("setresp", set_resp)?;

    let set_repl = callback::create(lua, |lua, args: Variadic<Value>| {
        let [flags] = &args[..] else {
            return Err(RaisedError::err("redis.set_repl() requires two arguments."));
        };
        if number(lua, flags)? as i64 & !REPL_ALL != 0 {
            return Err(RaisedError::err(
                "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
            ));
        }
        Ok(())
    })?;
    api.raw_set("set_repl", set_repl)?;

    let own = Rc::clone(bridge);
    let log = callback::create(lua, move |lua, args: Variadic<Value>| {
        let [level, _, ..] = &args[..] else {
            return Err(RaisedError::err(LOG_ARGUMENTS));
        };

        let Some(level) = lua.coerce_number(level.clone())? else {
            return Err(RaisedError::err(
                "First argument must be a number (log level).",
            ));
        };
        let level = match level as i64 {
            0 => ScriptLogLevel::Debug,
            1 => ScriptLogLevel::Verbose,
            2 => ScriptLogLevel::Notice,
            3 => ScriptLogLevel::Warning,
            _ => return Err(RaisedError::err("Invalid log level.")),
        };

        let line = log_line(lua, &args[1..])?;
        if own.is_open() {
            own.log(level, &line)
        } else {
            Ok(())
        }
    })?;
    api.raw_set("log", log)
}

const LOG_ARGUMENTS: &str = "redis.log() requires two arguments or more.";

/// Longest line of `redis.log`. The rest is replaced by [`LOG_CUT_MARK`].
const LOG_LINE_MAX_BYTES: usize = 4096;
const LOG_CUT_MARK: &[u8] = b"...";

/// Joins the strings and numbers among `words`.
fn log_line(lua: &Lua, words: &[Value]) -> Result<Vec<u8>, Error> {
    let mut line = Vec::new();
    for (at, word) in words.iter().enumerate() {
        let Some(text) = lua.coerce_string(word.clone())? else {
            continue;
        };
        if at > 0 {
            line.push(b' ');
        }
        line.extend(text.as_bytes().iter().take(LOG_LINE_MAX_BYTES + 1));
        if line.len() > LOG_LINE_MAX_BYTES {
            line.truncate(LOG_LINE_MAX_BYTES);
            line.extend_from_slice(LOG_CUT_MARK);
            break;
        }
    }
    Ok(line)
}

/// Reads a number as `lua_tonumber` does: other values are 0.
fn number(lua: &Lua, value: &Value) -> Result<f64, Error> {
    Ok(lua.coerce_number(value.clone())?.unwrap_or(0.0))
}

/// Adds `status_reply`, `error_reply` and `sha1hex`, which need no host.
fn add_values(lua: &Lua, api: &Table) -> Result<(), Error> {
    let status = callback::create(lua, |lua, args: Variadic<Value>| match only_string(&args) {
        Some(text) => {
            let table = lua.create_table()?;
            table.raw_set("ok", text)?;
            Ok(table)
        }
        None => error_table(lua, WRONG_TYPE, false),
    })?;
    api.raw_set("status_reply", status)?;
    let error = callback::create(lua, |lua, args: Variadic<Value>| match only_string(&args) {
        Some(text) => error_table(lua, &error_line(&text.as_bytes()), false),
        None => error_table(lua, WRONG_TYPE, false),
    })?;
    api.raw_set("error_reply", error)?;
    let sha1 = callback::create(lua, |lua, args: Variadic<Value>| {
        let [text] = &args[..] else {
            return Err(RaisedError::err("wrong number of arguments"));
        };
        let text = lua.coerce_string(text.clone())?;
        lua.create_string(text.map_or_else(|| sha1_hex(b""), |text| sha1_hex(&text.as_bytes())))
    })?;
    api.raw_set("sha1hex", sha1)
}

const WRONG_TYPE: &[u8] = b"ERR wrong number or type of arguments";

fn only_string(args: &[Value]) -> Option<&LuaString> {
    match args {
        [Value::String(text)] => Some(text),
        _ => None,
    }
}

/// The line of `redis.error_reply(text)`: a text of one word gets the code `ERR`.
fn error_line(text: &[u8]) -> Vec<u8> {
    let trimmed = |text: &'_ [u8]| -> Vec<u8> {
        let is_end = |byte: &u8| matches!(byte, b'\r' | b'\n');
        let start = text
            .iter()
            .position(|byte| !is_end(byte))
            .unwrap_or(text.len());
        let end = text
            .iter()
            .rposition(|byte| !is_end(byte))
            .map_or(start, |at| at + 1);
        text[start..end].to_vec()
    };
    let text = trimmed(text.strip_prefix(b"-").unwrap_or(text));
    let (code, message) = match memchr::memchr(b' ', &text) {
        Some(at) => (&text[..at], &text[at + 1..]),
        None => (&b"ERR"[..], &text[..]),
    };
    [code, b" ", &trimmed(message)].concat()
}

/// The SHA1 of `bytes` in lower-case hexadecimal.
pub fn sha1_hex(bytes: &[u8]) -> [u8; 40] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut text = [0; 40];
    for (pair, byte) in text.as_chunks_mut().0.iter_mut().zip(Sha1::digest(bytes)) {
        *pair = [
            DIGITS[usize::from(byte >> 4)],
            DIGITS[usize::from(byte & 15)],
        ];
    }
    text
}
