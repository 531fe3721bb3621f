//! FUNCTION LIST and FUNCTION STATS.

use crate::core::context::Cx;
use crate::data::elements::checked_pattern;
use crate::reply_parts::{write_integer, write_strings, write_text};
use larder_base::clock::millis;
use larder_base::glob;
use larder_hub::scripting::functions::{Function, Library};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;

/// The engine's name in replies.
const ENGINE: &[u8] = b"LUA";

/// FUNCTION LIST.
///
/// # Errors
/// An argument is unknown or repeated, or the pattern is too long.
pub(crate) fn list(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let mut pattern = None;
    let mut with_source = false;
    let mut rest = args.from_index(2).iter();
    while let Some(word) = rest.next() {
        if !with_source && word.eq_ignore_ascii_case(b"withcode") {
            with_source = true;
        } else if pattern.is_none() && word.eq_ignore_ascii_case(b"libraryname") {
            let name = rest
                .next()
                .ok_or(Error::Fixed("ERR library name argument was not given"))?;
            pattern = Some(checked_pattern(name)?);
        } else {
            return Err(Error::err(format_args!(
                "Unknown argument {}",
                String::from_utf8_lossy(word)
            )));
        }
    }
    let libraries = cx.hub.scripting.functions.current();
    let is_wanted = |library: &&std::sync::Arc<Library>| {
        pattern.is_none_or(|pattern| glob::matches(pattern, library.name.as_bytes(), true))
    };
    cx.reply.array(libraries.iter().filter(is_wanted).count());
    for library in libraries.iter().filter(is_wanted) {
        write_library(cx.reply, library, with_source);
    }
    Ok(())
}

fn write_library(reply: &mut Reply, library: &Library, with_source: bool) {
    reply.map(if with_source { 4 } else { 3 });
    write_text(reply, "library_name", &library.name);
    write_text(reply, "engine", ENGINE);
    reply.bulk(b"functions");
    reply.array(library.functions.len());
    for function in &library.functions {
        write_function(reply, function);
    }
    if with_source {
        write_text(reply, "library_code", &library.source);
    }
}

fn write_function(reply: &mut Reply, function: &Function) {
    reply.map(3);
    write_text(reply, "name", &function.name);
    reply.bulk(b"description");
    match &function.description {
        Some(description) => reply.bulk(description),
        None => reply.null(),
    }
    reply.bulk(b"flags");
    reply.set(function.flags.names().count());
    for name in function.flags.names() {
        reply.simple(name);
    }
}

/// FUNCTION STATS. Never fails.
pub(crate) fn stats(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let libraries = cx.hub.scripting.functions.current();
    cx.reply.map(2);
    cx.reply.bulk(b"running_script");
    match cx.hub.scripting.running.longest_running_function() {
        None => cx.reply.null(),
        Some(run) => {
            let took = cx.worker.clock.mono_time().since(run.started_at);
            cx.reply.map(3);
            write_text(cx.reply, "name", &run.name);
            cx.reply.bulk(b"command");
            write_strings(cx.reply, &run.command);
            write_integer(cx.reply, "duration_ms", millis(took) as i64);
        }
    }
    cx.reply.bulk(b"engines");
    cx.reply.map(1);
    cx.reply.bulk(ENGINE);
    cx.reply.map(2);
    write_integer(cx.reply, "libraries_count", libraries.len() as i64);
    write_integer(cx.reply, "functions_count", libraries.functions() as i64);
    Ok(())
}
