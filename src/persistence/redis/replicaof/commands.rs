//! Sorts the commands of a source's stream by their effect.
//!
//! The target runs them with the operator's permissions, and the source is untrusted. So it gets
//! only commands that change keys or functions, and published messages.

use larder_base::num::parse_i64;
use larder_command::core::key_positions;
use larder_command::core::spec::flags::{BLOCKING, WRITE};
use larder_command::core::spec::{CommandGroup, Spec};
use larder_command::families;
use larder_resp::args::{Args, OwnedArgs};

/// Commands by which a Redis Cluster removes the keys of whole slots. They name no key.
const SLOT_COMMANDS: [&str; 3] = ["trimslots", "sflush", "cluster"];

/// The effect of a command.
#[derive(Debug)]
pub(crate) enum Effect<'a> {
    /// It changes some of these keys, and may read the others. There is at least one.
    Keys(Vec<&'a [u8]>),
    /// FLUSHDB, FLUSHALL or SWAPDB.
    Databases,
    Functions,
    Message,
    /// The target must not run it, and its changes are unknown.
    Refused,
    /// It changes no data.
    None,
    /// Larder does not know the command, or would wait for it. The source knows its keys.
    Unknown,
}

pub(crate) fn is_among(names: &[&str], args: Args<'_>) -> bool {
    names
        .iter()
        .any(|name| args[0].eq_ignore_ascii_case(name.as_bytes()))
}

/// The name of a command for a message.
pub(crate) fn name_of(args: Args<'_>) -> String {
    const NAME_MAX_BYTES: usize = 32;
    args[0][..args[0].len().min(NAME_MAX_BYTES)]
        .to_ascii_uppercase()
        .escape_ascii()
        .to_string()
}

fn spec_of(args: Args<'_>) -> Option<&'static Spec> {
    families::table()
        .resolve(args)
        .ok()
        .map(|command| command.spec)
}

pub(crate) fn effect_of(args: Args<'_>) -> Effect<'_> {
    // MIGRATE would make the target connect to any address. Redis sends DEL in its place.
    if is_among(&SLOT_COMMANDS, args) || is_among(&["migrate"], args) {
        return Effect::Refused;
    }
    let Some(spec) = spec_of(args).filter(|spec| !spec.has(BLOCKING)) else {
        return Effect::Unknown;
    };
    // A script can run any command. Redis 5 and later send its effects instead.
    if spec.script.is_some() {
        return Effect::Refused;
    }
    if is_among(&["publish", "spublish"], args) {
        return Effect::Message;
    }
    if is_among(&["flushdb", "flushall", "swapdb"], args) {
        return Effect::Databases;
    }
    // PFCOUNT counts as a read, but stores its result in the value.
    if !spec.has(WRITE) && !is_among(&["pfcount"], args) {
        return Effect::None;
    }
    if spec.group == CommandGroup::Scripting {
        return Effect::Functions;
    }
    let mut found = Vec::new();
    match key_positions::for_each_key(spec, args, |at, _| found.extend(args.get(at))) {
        Ok(()) if found.is_empty() => Effect::Refused,
        Ok(()) => Effect::Keys(found),
        Err(_) => Effect::Unknown,
    }
}

/// Whether the command reads keys that it does not name, as SORT with a pattern does.
pub(crate) fn has_hidden_keys(args: Args<'_>) -> bool {
    spec_of(args)
        .and_then(|spec| spec.hidden_keys)
        .is_some_and(|has_hidden_keys| has_hidden_keys(args))
}

/// Whether a write could leave a wrong value, and not just none, if one of its keys were missing.
pub(crate) fn builds_on_value(args: Args<'_>) -> bool {
    if is_among(&["set"], args) {
        return args
            .iter()
            .skip(3)
            .any(|it| it.eq_ignore_ascii_case(b"keepttl"));
    }
    !is_among(&["mset", "del", "unlink", "pexpireat", "persist"], args)
}

/// The database to which MOVE or COPY writes a key, if the command names one.
pub(crate) fn destination_db(args: Args<'_>) -> Option<u64> {
    let at = if is_among(&["move"], args) {
        2
    } else if is_among(&["copy"], args) {
        // Of several such options, the last one counts.
        (3..args.len()).rfind(|at| args[*at].eq_ignore_ascii_case(b"db"))? + 1
    } else {
        return None;
    };
    u32::try_from(parse_i64(args.get(at)?)?).ok().map(u64::from)
}

/// One command for each key, if the command changes several keys independently.
pub(crate) fn split_by_key(args: Args<'_>) -> Option<Vec<OwnedArgs>> {
    let words: Vec<&[u8]> = args.iter().skip(1).collect();
    // The source sends MSETNX only if it has succeeded.
    let (name, words_per_key): (&[u8], _) = if is_among(&["mset", "msetnx"], args) {
        (b"SET", 2)
    } else if is_among(&["del", "unlink"], args) && words.len() > 1 {
        (&args[0], 1)
    } else {
        return None;
    };
    Some(
        words
            .chunks(words_per_key)
            .map(|own| OwnedArgs::from_slices(&[&[name], own].concat()))
            .collect(),
    )
}
