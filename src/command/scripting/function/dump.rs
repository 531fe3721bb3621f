//! FUNCTION DUMP and FUNCTION RESTORE. The payload format is Redis's, so libraries can move between
//! Redis and Larder.
//!
//! RESTORE runs every library of the payload before it registers any: it restores all or none.

use std::collections::HashSet;

use crate::core::context::Cx;
use crate::scripting::function::manage::{conflict_error, with_cache};
use crate::scripting::function::shared;
use larder_hub::scripting::functions::{Library, LibraryError, RestorePolicy};
use larder_rdb::expansion;
use larder_rdb::function_dump::{self, InvalidFunctionDump};
use larder_resp::args::Args;
use larder_resp::error::Error;

/// FUNCTION DUMP. Never fails.
pub(crate) fn dump(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let all = cx.hub.scripting.functions.current();
    cx.reply.bulk(&function_dump::write(
        all.iter().map(|library| &library.source[..]),
    ));
    Ok(())
}

/// FUNCTION RESTORE.
///
/// # Errors
/// The payload is invalid, a library fails to load, or a name exists already and the policy keeps
/// it.
pub(crate) fn restore(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let policy = match args.get(3) {
        _ if args.len() > 4 => return Err(Error::bad_subcommand("function", &args[1])),
        None => RestorePolicy::Append,
        Some(word) => policy(word)?,
    };
    if expansion::of_functions(&args[2]) as u64 > cx.worker.config().lua_limit_bytes() {
        return Err(Error::Fixed(
            "ERR The libraries of the payload are too large: raise lua-memory-limit",
        ));
    }
    let sources = function_dump::read(&args[2]).map_err(refusal_error)?;
    if cx.hub.cluster.is_enabled() {
        shared::add(cx, &sources, policy, false)?;
        cx.reply.ok();
        return Ok(());
    }
    let libraries = describe_all(cx, &sources)?;
    cx.hub
        .scripting
        .functions
        .restore(libraries, policy)
        .map_err(|conflict| conflict_error(conflict, false))?;
    cx.data.dirty += 1;
    cx.reply.ok();
    Ok(())
}

fn policy(word: &[u8]) -> Result<RestorePolicy, Error> {
    match word.to_ascii_lowercase().as_slice() {
        b"flush" => Ok(RestorePolicy::Flush),
        b"append" => Ok(RestorePolicy::Append),
        b"replace" => Ok(RestorePolicy::Replace),
        _ => Err(Error::Fixed(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
        )),
    }
}

fn refusal_error(error: InvalidFunctionDump) -> Error {
    Error::Fixed(match error {
        InvalidFunctionDump::Footer => "ERR DUMP payload version or checksum are wrong",
        InvalidFunctionDump::Prerelease => "ERR Pre-GA function format not supported",
        InvalidFunctionDump::UnexpectedType => "ERR given type is not a function",
        InvalidFunctionDump::Source => "ERR Failed loading library payload",
    })
}

/// Runs libraries to learn their functions. Their names, and those of their functions, must be
/// unique.
pub(super) fn describe_all(cx: &mut Cx<'_>, sources: &[Vec<u8>]) -> Result<Vec<Library>, Error> {
    let mut all = Vec::with_capacity(sources.len());
    let mut names = HashSet::new();
    let mut functions = HashSet::new();
    for source in sources {
        let new = with_cache(cx, |cx, cache| cache.describe(cx, source))?;
        if !names.insert(new.name.clone()) {
            return Err(conflict_error(LibraryError::Library(new.name), true));
        }
        let mut own = new.functions.iter().map(|function| &function.name);
        if let Some(twice) = own.find(|name| !functions.insert(name.to_ascii_lowercase())) {
            return Err(conflict_error(LibraryError::Function(twice.clone()), true));
        }
        all.push(new);
    }
    Ok(all)
}
