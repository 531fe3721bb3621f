//! The COMMAND family, and HELP for every container: the command table in Redis's reply formats.
//!
//! Clients find keys with these replies (redis-py, go-redis), and redis-cli checks their types. The
//! formats are therefore exact: ten elements per command, names and map keys as bulk strings, flags
//! and categories as simple strings.

use crate::core::context::Cx;
use crate::core::key_positions;
use crate::core::registry::{self, Command};
use crate::core::spec::arg::Arg;
use crate::core::spec::category::{self, Categories};
use crate::core::spec::flags::{FLAG_NAMES, LOADING, NO_MANDATORY_KEYS, STALE};
use crate::core::spec::handling::{GatewayRule, SentinelRule};
use crate::core::spec::key_spec::{BeginSearch, FindKeys, KEY_FLAG_NAMES, KeyFlags, KeySpec};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::elements::checked_pattern;
use crate::reply_parts::{write_integer, write_strings, write_text};
use larder_base::glob;
use larder_hub::clients::flag;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[row("command", info_all)
    .subcommands(SUBCOMMANDS)
    .arity(-1)
    .tips(&["nondeterministic_output_order"])
    .since("2.8.13")
    .complexity("O(N) where N is the number of commands.")
    .summary("Returns the arity, flags, keys, categories and subcommands of all commands.")
    .reply(Schema::Array(&DESCRIPTION))
    .finish()];

const SUBCOMMANDS: &[Spec] = &[
    row("count", count)
        .arity(2)
        .since("2.8.13")
        .complexity("O(1).")
        .summary("Returns the number of commands, without subcommands.")
        .reply(Schema::Integer)
        .finish(),
    row("info", info)
        .arity(-2)
        .tips(&["nondeterministic_output_order"])
        .since("2.8.13")
        .complexity("O(N) where N is the number of commands requested.")
        .summary(
            "Returns information about the given commands, or all. An unknown name gives null.",
        )
        .history(&[("7.0.0", "The command names became optional.")])
        .args(&[Arg::string("command-name").optional().multiple()])
        .reply(Schema::Array(&Schema::OneOf(&[DESCRIPTION, Schema::Null])))
        .finish(),
    row("docs", docs)
        .arity(-2)
        .tips(&["nondeterministic_output_order"])
        .since("7.0.0")
        .complexity("O(N) where N is the number of commands requested.")
        .summary("Returns the documentation of the given commands, or of all.")
        .args(&[Arg::string("command-name").optional().multiple()])
        .reply(Schema::Map(&Schema::Bulk, &DOCUMENTATION))
        .finish(),
    row("list", list)
        .arity(-2)
        .tips(&["nondeterministic_output_order"])
        .since("7.0.0")
        .complexity("O(N) where N is the number of commands.")
        .summary(
            "Returns the names of all commands and subcommands, or of those that match a filter.",
        )
        .args(&[Arg::one_of(
            "filterby",
            &[
                Arg::string("module-name").token("MODULE"),
                Arg::string("category").token("ACLCAT"),
                Arg::pattern("pattern").token("PATTERN"),
            ],
        )
        .token("FILTERBY")
        .optional()])
        .reply(Schema::Array(&Schema::Bulk))
        .finish(),
    row("getkeys", get_keys)
        .arity(-3)
        .since("2.8.13")
        .complexity("O(N) where N is the number of arguments.")
        .summary("Returns the keys in a complete command.")
        .args(&FULL_COMMAND)
        .reply(Schema::Array(&Schema::Bulk))
        .finish(),
    row("getkeysandflags", get_keys_and_flags)
        .arity(-3)
        .since("7.0.0")
        .complexity("O(N) where N is the number of arguments.")
        .summary("Returns the keys in a complete command, with their access flags.")
        .args(&FULL_COMMAND)
        .reply(Schema::Array(&Schema::Tuple(&[
            Schema::Bulk,
            Schema::Set(&Schema::Simple),
        ])))
        .finish(),
    Spec {
        sentinel: SentinelRule::ByPermission,
        ..help_row("5.0.0", CommandGroup::Server, category::CONNECTION)
    },
];

/// A command in COMMAND: name, arity, flags, first key, last key, step, categories, tips, key
/// specs, subcommands.
const DESCRIPTION: Schema = Schema::Tuple(&[
    Schema::Bulk,
    Schema::Integer,
    Schema::Set(&Schema::Simple),
    Schema::Integer,
    Schema::Integer,
    Schema::Integer,
    Schema::Set(&Schema::Simple),
    Schema::Set(&Schema::Bulk),
    Schema::Set(&Schema::Map(&Schema::Bulk, &Schema::Any)),
    // The subcommands. Redis writes an empty list as a set.
    Schema::OneOf(&[Schema::Array(&Schema::Any), Schema::Set(&Schema::Any)]),
]);

/// A command in COMMAND DOCS, as a map of its documented properties.
const DOCUMENTATION: Schema = Schema::Map(&Schema::Bulk, &Schema::Any);

const FULL_COMMAND: [Arg; 2] = [
    Arg::string("command"),
    Arg::string("arg").optional().multiple(),
];

/// The row of COMMAND or of one of its subcommands.
const fn row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .flags(LOADING | STALE)
        .categories_exactly(category::CONNECTION)
        .sentinel(SentinelRule::ByPermission)
        .group(CommandGroup::Server)
        .gateway(GatewayRule::AnyNode)
}

/// Returns the HELP subcommand of a container, with the group and categories of its siblings.
pub(crate) const fn help_row(
    since: &'static str,
    group: CommandGroup,
    categories: Categories,
) -> Spec {
    Spec::new("help", help)
        .arity(2)
        .flags(LOADING | STALE)
        .categories_exactly(categories)
        .group(group)
        .since(since)
        .gateway(GatewayRule::Shared)
        .complexity("O(1).")
        .summary("Lists the subcommands.")
        .reply(Schema::Array(&Schema::Simple))
        .finish()
}

/// Replies with the syntax and the summary of each subcommand of `args[0]`.
pub(crate) fn help(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let Some(entry) = registry::table().find(&args[0]) else {
        return Err(Error::InvalidCommand);
    };
    let name = entry.full_name.to_ascii_uppercase();
    let mut lines = vec![format!(
        "{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"
    )];
    for sub in registry::table().subcommands(entry) {
        let syntax = sub.syntax().unwrap_or_default();
        let own = syntax.strip_prefix(&name).unwrap_or(&syntax);
        lines.push(own.trim_start().to_owned());
        lines.push(format!("    {}", sub.spec.summary));
    }
    cx.reply.array(lines.len());
    for line in &lines {
        cx.reply.simple(line);
    }
    Ok(())
}

/// Those of the commands that the session's port serves.
fn served<'a>(cx: &Cx<'_>, entries: impl Iterator<Item = &'a Command>) -> Vec<&'a Command> {
    let is_sentinel = cx.session.client.has(flag::SENTINEL_PORT);
    let is_served = |spec: &Spec| !is_sentinel || spec.sentinel != SentinelRule::Unknown;
    entries
        .filter(|entry| is_served(entry.spec) || entry.spec.subcommands.iter().any(is_served))
        .collect()
}

fn info_all(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let entries = served(cx, registry::table().commands());
    cx.reply.array(entries.len());
    for entry in entries {
        write_info(cx.reply, entry);
    }
    Ok(())
}

fn count(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let count = served(cx, registry::table().commands()).len();
    cx.reply.integer(count as i64);
    Ok(())
}

fn info(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if args.len() == 2 {
        return info_all(cx, args);
    }
    cx.reply.array(args.len() - 2);
    for name in args.iter().skip(2) {
        match registry::table().find_full(name) {
            Some(entry) => write_info(cx.reply, entry),
            None => cx.reply.null(),
        }
    }
    Ok(())
}

fn docs(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let selected: Vec<&Command> = if args.len() == 2 {
        served(cx, registry::table().commands())
    } else {
        let names = args.iter().skip(2);
        names
            .filter_map(|name| registry::table().find_full(name))
            .collect()
    };
    write_docs_map(cx.reply, selected.len(), selected.into_iter());
    Ok(())
}

fn list(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let filter = ListFilter::parse(args)?;
    let entries = served(cx, registry::table().all().iter()).into_iter();
    let names: Vec<&str> = entries
        .filter(|entry| filter.matches(entry))
        .map(|entry| entry.full_name.as_str())
        .collect();
    write_strings(cx.reply, &names);
    Ok(())
}

/// The filter of COMMAND LIST.
enum ListFilter<'a> {
    All,
    /// Commands of a module: none, as modules are not supported.
    Module,
    /// Commands of a category, which is 0 if unknown.
    Category(Categories),
    Pattern(&'a [u8]),
}

impl<'a> ListFilter<'a> {
    fn parse(args: Args<'a>) -> Result<Self, Error> {
        if args.len() == 2 {
            return Ok(Self::All);
        }
        let (Some(word), Some(kind), Some(value), None) =
            (args.get(2), args.get(3), args.get(4), args.get(5))
        else {
            return Err(Error::Syntax);
        };
        if !word.eq_ignore_ascii_case(b"filterby") {
            return Err(Error::Syntax);
        }
        match kind.to_ascii_lowercase().as_slice() {
            b"module" => Ok(Self::Module),
            b"aclcat" => Ok(Self::Category(category::by_name(value).unwrap_or(0))),
            b"pattern" => Ok(Self::Pattern(checked_pattern(value)?)),
            _ => Err(Error::Syntax),
        }
    }

    fn matches(&self, entry: &Command) -> bool {
        match self {
            Self::All => true,
            Self::Module => false,
            Self::Category(bits) => entry.spec.categories & bits != 0,
            Self::Pattern(pattern) => glob::matches(pattern, entry.full_name.as_bytes(), true),
        }
    }
}

fn get_keys(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let request = args.from_index(2);
    let found = request_keys(request)?;
    cx.reply.array(found.len());
    for (at, _) in found {
        cx.reply.bulk(&request[at]);
    }
    Ok(())
}

fn get_keys_and_flags(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let request = args.from_index(2);
    let found = request_keys(request)?;
    cx.reply.array(found.len());
    for (at, flags) in found {
        cx.reply.array(2);
        cx.reply.bulk(&request[at]);
        write_key_flags(cx.reply, flags);
    }
    Ok(())
}

/// Returns the positions and flags of the keys in `request`.
fn request_keys(request: Args<'_>) -> Result<Vec<(usize, KeyFlags)>, Error> {
    let Ok(entry) = registry::table().resolve_name(request) else {
        return Err(Error::InvalidCommand);
    };
    if !entry.spec.has_keys() {
        return Err(Error::NoKeyArguments);
    }
    if !entry.spec.accepts(request.len()) {
        return Err(Error::InvalidCommandArity);
    }
    let mut found = Vec::new();
    let all = key_positions::for_each_key(entry.spec, request, |at, flags| found.push((at, flags)));
    if all.is_err() {
        found.clear();
    }
    if found.is_empty() && !entry.spec.has(NO_MANDATORY_KEYS) {
        return Err(Error::InvalidCommandArguments);
    }
    Ok(found)
}

/// Writes a command as COMMAND describes it: exactly ten elements.
fn write_info(reply: &mut Reply, entry: &Command) {
    let spec = entry.spec;
    reply.array(10);
    reply.bulk_str(&entry.full_name);
    reply.integer(i64::from(spec.arity));

    let flags = FLAG_NAMES.iter().filter(|(bit, _)| spec.has(*bit));
    write_names(reply, flags.map(|(_, name)| *name), "");
    reply.integer(i64::from(spec.legacy_keys.first));
    reply.integer(i64::from(spec.legacy_keys.last));
    reply.integer(i64::from(spec.legacy_keys.step));
    let categories = category::NAMES.iter();
    let categories = categories.filter(|(bit, _)| spec.categories & bit != 0);
    write_names(reply, categories.map(|(_, name)| *name), "@");

    reply.set(spec.tips.len());
    for tip in spec.tips {
        reply.bulk_str(tip);
    }
    reply.set(spec.key_specs.len());
    for rule in spec.key_specs {
        write_key_spec(reply, rule);
    }

    let subcommands = registry::table().subcommands(entry);
    if subcommands.is_empty() {
        // Redis writes an empty list as a set.
        reply.set(0);
        return;
    }
    reply.array(subcommands.len());
    for subcommand in subcommands {
        write_info(reply, subcommand);
    }
}

/// Writes a set of simple strings, each with `prefix`.
fn write_names(reply: &mut Reply, names: impl Iterator<Item = &'static str> + Clone, prefix: &str) {
    reply.set(names.clone().count());
    for name in names {
        for part in ["+", prefix, name, "\r\n"] {
            reply.raw(part.as_bytes());
        }
    }
}

fn write_key_flags(reply: &mut Reply, flags: KeyFlags) {
    let set = KEY_FLAG_NAMES.iter();
    let set = set.filter(|(bit, _)| flags & bit != 0);
    write_names(reply, set.map(|(_, name)| *name), "");
}

fn write_key_spec(reply: &mut Reply, rule: &KeySpec) {
    reply.map(if rule.notes.is_empty() { 3 } else { 4 });
    if !rule.notes.is_empty() {
        write_text(reply, "notes", rule.notes);
    }
    reply.bulk_str("flags");
    write_key_flags(reply, rule.flags);

    reply.bulk_str("begin_search");
    reply.map(2);
    match rule.begin_search {
        BeginSearch::Index(index) => {
            write_rule(reply, "index", &[("index", index)]);
        }
        BeginSearch::Keyword { word, start_from } => {
            write_text(reply, "type", "keyword");
            reply.bulk_str("spec");
            reply.map(2);
            write_text(reply, "keyword", word);
            write_integer(reply, "startfrom", i64::from(start_from));
        }
        BeginSearch::Unknown => write_rule(reply, "unknown", &[]),
    }

    reply.bulk_str("find_keys");
    reply.map(2);
    match rule.find_keys {
        FindKeys::Range {
            last_key,
            step,
            limit,
        } => write_rule(
            reply,
            "range",
            &[("lastkey", last_key), ("keystep", step), ("limit", limit)],
        ),
        FindKeys::KeyNum {
            key_num_index,
            first_key,
            step,
        } => write_rule(
            reply,
            "keynum",
            &[
                ("keynumidx", key_num_index),
                ("firstkey", first_key),
                ("keystep", step),
            ],
        ),
        FindKeys::Unknown => write_rule(reply, "unknown", &[]),
    }
}

/// Writes the fields `type` and `spec` of one half of a key spec.
fn write_rule(reply: &mut Reply, kind: &str, numbers: &[(&str, i32)]) {
    write_text(reply, "type", kind);
    reply.bulk_str("spec");
    reply.map(numbers.len());
    for (name, number) in numbers {
        write_integer(reply, name, i64::from(*number));
    }
}

fn write_docs_map<'a>(reply: &mut Reply, len: usize, entries: impl Iterator<Item = &'a Command>) {
    reply.map(len);
    for entry in entries {
        reply.bulk_str(&entry.full_name);
        write_docs(reply, entry);
    }
}

fn write_docs(reply: &mut Reply, entry: &Command) {
    let spec = entry.spec;
    let deprecated = !spec.deprecated_since.is_empty();
    let replaced = !spec.replaced_by.is_empty();
    let marked = deprecated || spec.system;
    let optional = [
        marked,
        deprecated,
        replaced,
        !spec.history.is_empty(),
        !spec.args.is_empty(),
        !spec.subcommands.is_empty(),
    ];

    reply.map(4 + optional.iter().filter(|&&present| present).count());
    write_text(reply, "summary", spec.summary);
    write_text(reply, "since", spec.since);
    write_text(reply, "group", spec.group.name());
    write_text(reply, "complexity", spec.complexity);

    if marked {
        reply.bulk_str("doc_flags");
        let marks = [(deprecated, "deprecated"), (spec.system, "syscmd")];
        write_set_names(reply, &marks);
    }
    if deprecated {
        write_text(reply, "deprecated_since", spec.deprecated_since);
    }
    if replaced {
        write_text(reply, "replaced_by", spec.replaced_by);
    }

    if !spec.history.is_empty() {
        reply.bulk_str("history");
        reply.set(spec.history.len());
        for (version, change) in spec.history {
            reply.array(2);
            write_text(reply, version, change);
        }
    }

    if !spec.args.is_empty() {
        write_args(reply, spec.args);
    }
    if !spec.subcommands.is_empty() {
        reply.bulk_str("subcommands");
        let subcommands = registry::table().subcommands(entry);
        write_docs_map(reply, subcommands.len(), subcommands.iter());
    }
}

/// Writes the set of the names whose mark is true, as simple strings.
fn write_set_names(reply: &mut Reply, marks: &[(bool, &str)]) {
    let present = marks.iter().filter(|(present, _)| *present);
    reply.set(present.clone().count());
    for (_, name) in present {
        reply.simple(name);
    }
}

/// Writes the field `arguments`: a tree.
fn write_args(reply: &mut Reply, args: &[Arg]) {
    reply.bulk_str("arguments");
    reply.array(args.len());
    for arg in args {
        write_arg(reply, arg);
    }
}

fn write_arg(reply: &mut Reply, arg: &Arg) {
    let texts = [
        ("token", arg.token),
        ("summary", arg.summary),
        ("since", arg.since),
    ];
    let marks = [
        (arg.optional, "optional"),
        (arg.multiple, "multiple"),
        (arg.multiple_token, "multiple_token"),
    ];
    let marked = marks.iter().any(|(present, _)| *present);
    let texts = texts.iter().filter(|(_, text)| !text.is_empty());
    // Only arguments without parts have a text to display.
    let whole = !arg.args.is_empty();

    let pairs = 3 + texts.clone().count() + usize::from(arg.key_spec_index.is_some());
    reply.map(pairs + usize::from(marked));
    write_text(reply, "name", arg.name);
    write_text(reply, "type", arg.kind.name());
    if !whole {
        write_text(reply, "display_text", arg.display_text());
    }

    if let Some(index) = arg.key_spec_index {
        write_integer(reply, "key_spec_index", index as i64);
    }
    for (name, text) in texts {
        write_text(reply, name, text);
    }
    if marked {
        reply.bulk_str("flags");
        write_set_names(reply, &marks);
    }
    if whole {
        write_args(reply, arg.args);
    }
}
