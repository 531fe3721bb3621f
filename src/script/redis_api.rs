//! The table `redis` (`redis.call`, `redis.log`, …), through which scripts and functions use the
//! server.

use sha1::{Digest, Sha1};

use crate::convert::call_arguments::{self, make_room};
use crate::convert::resp_to_lua::{push_reply, push_wrapped};
use crate::engine::LuaEnvironment;
use crate::failure::{push_error_table, raise_reply};
use crate::host::ScriptLogLevel;
use crate::host_bridge::{Exchange, KEPT_BUFFER_MAX_BYTES};
use crate::lua::{Error, Functions, Result, Stack, Value};
use larder_base::version::RedisVersion;
use larder_resp::reply::Proto;

/// All bits that `redis.set_repl` accepts.
const REPL_ALL: u32 = 3;
/// A long reply's values are likely to take up to this many times its bytes.
const HEAP_BYTES_PER_REPLY_BYTE: usize = 3;
/// Longest line of `redis.log`. The rest is replaced by [`LOG_CUT_MARK`].
const LOG_LINE_MAX_BYTES: usize = 4096;
const LOG_CUT_MARK: &[u8] = b"...";
const WRONG_TYPE: &[u8] = b"ERR wrong number or type of arguments";

const FUNCTIONS: &Functions = &[
    ("call", |stack| with_exchange(stack, run_command)),
    ("pcall", |stack| match with_exchange(stack, run_command) {
        // The error table is the result.
        Err(Error::Raised) if stack.last() == Value::Table => Ok(()),
        outcome => outcome,
    }),
    ("acl_check_cmd", |stack| with_exchange(stack, check_command)),
    ("setresp", set_resp),
    ("set_repl", set_repl),
    ("log", log),
    ("status_reply", |stack| match only_string(stack) {
        Some(_) => push_wrapped(stack, "ok", |stack| stack.push_copy(1)),
        None => push_error_table(stack, WRONG_TYPE, false),
    }),
    ("error_reply", |stack| match only_string(stack) {
        Some(text) => push_error_table(stack, &error_line(text), false),
        None => push_error_table(stack, WRONG_TYPE, false),
    }),
    ("sha1hex", |stack| {
        if stack.argument_count() != 1 {
            return Err(raise_reply(stack, "wrong number of arguments"));
        }
        let text = stack.coerce_string(1)?.unwrap_or_default();
        stack.push_string(sha1_hex(text))
    }),
];

/// The members that only EVAL has.
const SCRIPT_FUNCTIONS: &Functions = &[
    ("replicate_commands", |stack| stack.push_boolean(true)),
    ("breakpoint", |stack| stack.push_boolean(false)),
    ("debug", |_| Ok(())),
];

const CONSTANTS: &[(&str, u32)] = &[
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", REPL_ALL),
];

/// Pushes the table.
pub(crate) fn open(
    stack: &mut Stack<'_>,
    environment: LuaEnvironment,
    version: RedisVersion,
) -> Result {
    let api = stack.push_library(FUNCTIONS)?;
    if environment == LuaEnvironment::Scripts {
        stack.set_functions(api, SCRIPT_FUNCTIONS, &[])?;
    }

    let version_number = [("REDIS_VERSION_NUM", version.number())];
    for (name, number) in CONSTANTS.iter().chain(&version_number) {
        stack.set_field(api, name, |stack| stack.push_number(f64::from(*number)))?;
    }
    stack.set_field(api, "REDIS_VERSION", |stack| {
        stack.push_string(version.to_string())
    })
}

/// Calls `work` with the call's arguments as a request.
#[inline]
fn with_exchange(
    stack: &mut Stack<'_>,
    work: impl FnOnce(&mut Stack<'_>, &mut Exchange) -> Result,
) -> Result {
    let mut exchange = stack.context().bridge.exchange.borrow_mut();
    let outcome =
        call_arguments::stage(stack, &mut exchange).and_then(|()| work(stack, &mut exchange));
    exchange.clear();
    outcome
}

/// Runs a command and pushes its reply. An error reply is raised.
fn run_command(stack: &mut Stack<'_>, exchange: &mut Exchange) -> Result {
    let context = stack.context();
    context.count_long_step()?;
    context.bridge.call(exchange, context.heap.room_bytes())?;

    let reply = &exchange.reply;
    if reply.len() <= KEPT_BUFFER_MAX_BYTES {
        push_reply(stack, reply)?;
    } else {
        // A long reply takes its part of the limit until its values exist.
        make_room(stack, reply.len() * HEAP_BYTES_PER_REPLY_BYTE)?;
        context
            .heap
            .with_buffer_counted(reply.len(), || push_reply(stack, reply))?;
    }
    (!reply.starts_with(b"-")).ok_or(Error::Raised)
}

fn check_command(stack: &mut Stack<'_>, exchange: &mut Exchange) -> Result {
    stack.context().count_long_step()?;
    match stack.context().bridge.may_call(exchange)? {
        Some(is_allowed) => stack.push_boolean(is_allowed),
        None => Err(raise_reply(
            stack,
            "Invalid command passed to redis.acl_check_cmd()",
        )),
    }
}

/// The only argument as `lua_tonumber` reads it, which makes other values 0. `refusal` is the error
/// for another number of arguments.
fn only_integer(stack: &mut Stack<'_>, refusal: &str) -> Result<i64> {
    if stack.argument_count() != 1 {
        return Err(raise_reply(stack, refusal));
    }
    Ok(stack.coerce_number(1)?.unwrap_or(0.0) as i64)
}

fn only_string<'a>(stack: &Stack<'a>) -> Option<&'a [u8]> {
    match stack.argument(1)? {
        Value::String(text) if stack.argument_count() == 1 => Some(text),
        _ => None,
    }
}

fn set_resp(stack: &mut Stack<'_>) -> Result {
    let proto = match only_integer(stack, "redis.setresp() requires one argument.")? {
        2 => Proto::Resp2,
        3 => Proto::Resp3,
        _ => return Err(raise_reply(stack, "RESP version must be 2 or 3.")),
    };
    stack.context().bridge.set_resp(proto)
}

fn set_repl(stack: &mut Stack<'_>) -> Result {
    let flags = only_integer(stack, "redis.set_repl() requires two arguments.")?;
    if flags & !i64::from(REPL_ALL) != 0 {
        return Err(raise_reply(
            stack,
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ));
    }
    Ok(())
}

fn log(stack: &mut Stack<'_>) -> Result {
    if stack.argument_count() < 2 {
        return Err(raise_reply(
            stack,
            "redis.log() requires two arguments or more.",
        ));
    }

    let level = match stack.coerce_number(1)?.map(|level| level as i64) {
        Some(0) => ScriptLogLevel::Debug,
        Some(1) => ScriptLogLevel::Verbose,
        Some(2) => ScriptLogLevel::Notice,
        Some(3) => ScriptLogLevel::Warning,
        Some(_) => return Err(raise_reply(stack, "Invalid log level.")),
        None => {
            return Err(raise_reply(
                stack,
                "First argument must be a number (log level).",
            ));
        }
    };

    let line = log_line(stack)?;
    stack.context().count_long_step()?;
    stack.context().bridge.log(level, &line)
}

/// Joins the strings and numbers behind the log level.
fn log_line(stack: &mut Stack<'_>) -> Result<Vec<u8>> {
    let mut line = Vec::new();
    for position in 2..=stack.argument_count() {
        let Some(text) = stack.coerce_string(position)? else {
            continue;
        };
        if position > 2 {
            line.push(b' ');
        }

        line.extend(text.iter().take(LOG_LINE_MAX_BYTES + 1));
        if line.len() > LOG_LINE_MAX_BYTES {
            line.truncate(LOG_LINE_MAX_BYTES);
            line.extend_from_slice(LOG_CUT_MARK);
            break;
        }
    }
    Ok(line)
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
