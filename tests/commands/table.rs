//! The command table: consistency of every row. Every exception states its reason, and an
//! unnecessary one fails the test. `oracle::introspection` compares the table with that of Redis.

use larder::command::core::context::Cx;
use larder::command::core::key_positions;
use larder::command::core::spec::arg::{Arg, ArgType};
use larder::command::core::spec::category;
use larder::command::core::spec::flags::{
    DENYOOM, MOVABLEKEYS, NO_MANDATORY_KEYS, READONLY, WRITE,
};
use larder::command::core::spec::handling::GatewayRule;
use larder::command::core::spec::key_spec::{
    BeginSearch, FindKeys, KeySpec, NOT_KEY, OW, RO, RW, UPDATE, VARIABLE_FLAGS,
};
use larder::command::core::spec::{CommandGroup, Spec};
use larder::command::families;
use larder::resp::args::{Args, OwnedArgs};
use larder::resp::error::Error;
use larder::resp::reply_schema::Schema;
use std::collections::HashSet;
use std::process::Command;
use support::server::Server;
use support::tool::{self, is_installed};

/// Write commands that are allowed when memory is full, because they free memory or add none.
const WRITES_WITHOUT_DENYOOM: &str = "
    del unlink expire pexpire expireat pexpireat persist rename renamenx move getdel getex flushdb
    flushall swapdb migrate xdel xtrim xreadgroup xgroup|setid xgroup|destroy xgroup|delconsumer xack
    xclaim xautoclaim zrem zremrangebyrank zremrangebyscore zremrangebylex zpopmin zpopmax zmpop
    bzpopmin bzpopmax bzmpop srem smove spop lrem ltrim lpop rpop lmpop blpop brpop blmpop hdel hgetdel
    hgetex hpersist function|delete function|flush purge|prefix purge|match purge|tag
    getlease unlease delex delifeq
";

/// Commands with the flag `readonly` that change a key, and how.
const READS_THAT_CHANGE: &[(&str, &str)] = &[(
    "pfcount",
    "keeps the count in the value, to have it the next time",
)];

/// Commands whose arity differs from the minimum of their argument tree, and why.
const ARITY_EXCEPTIONS: &[(&str, &str)] = &[("quit", "anything may follow; it is not read")];

/// Reports all errors at once.
#[track_caller]
pub fn report(complaints: Vec<String>) {
    assert!(complaints.is_empty(), "\n{}", complaints.join("\n"));
}

#[test]
fn each_family_has_rows_in_the_wide_benchmark() {
    let rows: String = include_str!("../bench/wide/rows.py")
        .split_whitespace()
        .collect();
    let commands = families::table().all().iter();
    let groups: HashSet<&str> = commands.map(|entry| entry.spec.group.name()).collect();

    let missing = groups
        .into_iter()
        .filter(|group| !rows.contains(&format!("add(\"{group}\",")));
    report(
        missing
            .map(|group| format!("tests/bench/wide/rows.py has no row of {group}"))
            .collect(),
    );
}

#[test]
fn names_are_unique_and_found_in_any_case() {
    let mut seen = HashSet::new();
    for (at, entry) in families::table().all().iter().enumerate() {
        let name = entry.full_name.as_str();
        assert_eq!(entry.id, at);
        assert!(seen.insert(name), "{name} twice");
        let is_safe = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c);
        assert!(entry.spec.name.chars().all(is_safe), "{name}");
        let found = families::table()
            .find_full(name.to_ascii_uppercase().as_bytes())
            .map(|found| found.id);
        assert_eq!(found, Some(entry.id), "{name}");
    }
    assert_eq!(seen.len(), families::table().count());
}

#[test]
fn similar_names_are_not_found() {
    for name in [
        "",
        "comman",
        "commandd",
        "comm\u{1}nd",
        "command|",
        "|count",
        "command|count|",
        "command|nosuch",
        "@",
    ] {
        assert!(
            families::table().find_full(name.as_bytes()).is_none(),
            "{name:?}"
        );
    }
    // Upper and lower case differ in one bit. Other bytes that differ in that bit must not match.
    for entry in families::table().all() {
        for at in 0..entry.spec.name.len() {
            for bit in [0x20, 0x40, 0x80] {
                let mut name = entry.full_name.to_ascii_uppercase().into_bytes();
                let offset = name.len() - entry.spec.name.len();
                name[offset + at] ^= bit;
                let same = name.eq_ignore_ascii_case(entry.full_name.as_bytes());
                assert_eq!(
                    families::table()
                        .find_full(&name)
                        .is_some_and(|found| found.id == entry.id),
                    same
                );
            }
        }
    }
}

#[test]
fn summaries_are_sentences() {
    let mut bad = Vec::new();
    for entry in families::table().all() {
        let spec = entry.spec;
        let history = spec.history.iter().map(|(_, change)| *change);
        for text in [spec.summary, spec.complexity].into_iter().chain(history) {
            let starts = text.starts_with(|c: char| c.is_ascii_uppercase() || c == '`');
            let one_line = text.chars().all(|c| !c.is_control()) && text.trim() == text;
            if !starts || !text.ends_with('.') || !one_line {
                bad.push(format!("{}: '{text}'", entry.full_name));
            }
        }
        let versions = spec
            .history
            .iter()
            .map(|(version, _)| *version)
            .chain([spec.since]);
        for version in versions {
            let numbers = version
                .split('.')
                .filter(|part| part.parse::<u16>().is_ok())
                .count();
            if numbers != 3 || version.split('.').count() != 3 {
                bad.push(format!("{}: version '{version}'", entry.full_name));
            }
        }
    }
    report(bad);
}

/// The smallest and largest number of words for `args`; `None` means no limit.
fn words(args: &[Arg]) -> (usize, Option<usize>) {
    let mut least = 0;
    let mut most = Some(0);
    for arg in args {
        let (low, high) = words_of(arg);
        least += low;
        most = most.zip(high).map(|(sum, high)| sum + high);
    }
    (least, most)
}

fn words_of(arg: &Arg) -> (usize, Option<usize>) {
    let (low, high) = match arg.kind {
        ArgType::PureToken => (0, Some(0)),
        ArgType::Block => words(arg.args),
        ArgType::OneOf => {
            let parts: Vec<_> = arg.args.iter().map(words_of).collect();
            let low = parts.iter().map(|part| part.0).min().unwrap_or(0);
            let high = parts
                .iter()
                .map(|part| part.1)
                .try_fold(0, |most, high| Some(most.max(high?)));
            (low, high)
        }
        _ => (1, Some(1)),
    };
    let token = usize::from(!arg.token.is_empty());
    let low = if arg.optional { 0 } else { low + token };
    let high = if arg.multiple {
        None
    } else {
        high.map(|high| high + token)
    };
    (low, high)
}

#[test]
fn arity_matches_the_argument_tree() {
    let mut bad = Vec::new();
    for entry in families::table().all() {
        let spec = entry.spec;
        let name = entry.full_name.as_str();
        let (low, high) = words(spec.args);
        let own = if entry.parent.is_some() { 2 } else { 1 };
        let fixed = high == Some(low);
        let least = if spec.handler.is_none() { 2 } else { own + low };
        let expected = if fixed && spec.subcommands.is_empty() {
            least as i32
        } else {
            -(least as i32)
        };
        let excepted = ARITY_EXCEPTIONS.iter().any(|(except, _)| *except == name);
        if (spec.arity == expected) == excepted {
            bad.push(format!(
                "{name}: arity {}, arguments say {expected}",
                spec.arity
            ));
        }
    }
    report(bad);
}

fn for_each_arg(args: &'static [Arg], visit: &mut impl FnMut(&'static Arg)) {
    for arg in args {
        visit(arg);
        for_each_arg(arg.args, visit);
    }
}

#[test]
fn argument_trees_are_well_formed() {
    let mut bad = Vec::new();
    for entry in families::table().all() {
        for_each_arg(entry.spec.args, &mut |arg| {
            let nested = matches!(arg.kind, ArgType::OneOf | ArgType::Block);
            let complaint =
                if arg.name.is_empty() || arg.name.chars().any(|c| c.is_ascii_uppercase()) {
                    "its name is empty or not lower case"
                } else if nested == arg.args.is_empty() {
                    "a oneof or block has parts, others have none"
                } else if arg.kind == ArgType::PureToken && arg.token.is_empty() {
                    "a pure token needs its token"
                } else if arg.multiple_token && arg.token.is_empty() {
                    "multiple_token without token"
                } else if (arg.kind == ArgType::Key) != arg.key_spec_index.is_some() {
                    "keys, and only keys, have a key spec"
                } else if arg
                    .key_spec_index
                    .is_some_and(|index| index >= entry.spec.key_specs.len())
                {
                    "its key spec does not exist"
                } else {
                    return;
                };
            bad.push(format!(
                "{}: argument '{}': {complaint}",
                entry.full_name, arg.name
            ));
        });
        // Every key spec needs an argument in the documentation.
        for (index, rule) in entry.spec.key_specs.iter().enumerate() {
            // Channels with key specs are not keys.
            let mut shown = rule.find_keys == FindKeys::Unknown || rule.has(NOT_KEY);
            for_each_arg(entry.spec.args, &mut |arg| {
                shown |= arg.key_spec_index == Some(index)
            });
            if !shown {
                bad.push(format!(
                    "{}: no argument shows key spec {index}",
                    entry.full_name
                ));
            }
        }
    }
    report(bad);
}

#[test]
fn flags_match_key_specs() {
    let mut bad = Vec::new();
    for entry in families::table().all() {
        let spec = entry.spec;
        let name = entry.full_name.as_str();
        let mut complain = |text: &str| bad.push(format!("{name}: {text}"));
        let excepted = WRITES_WITHOUT_DENYOOM
            .split_whitespace()
            .any(|known| known == name);
        if spec.has(WRITE) && spec.has(DENYOOM) == excepted {
            complain("a write has DENYOOM or is a listed exception, not both");
        }
        let writes = spec
            .key_specs
            .iter()
            .any(|rule| !rule.has(RO) && !rule.has(VARIABLE_FLAGS));
        let changes = READS_THAT_CHANGE.iter().any(|(known, _)| *known == name);
        if spec.has(READONLY) && writes != changes {
            complain("a read-only command changes a key");
        }
        for (at, rule) in spec.key_specs.iter().enumerate() {
            if rule.has(NOT_KEY) {
                continue;
            }
            let optional = spec
                .args
                .iter()
                .any(|arg| arg.optional && arg.key_spec_index == Some(at));
            if let BeginSearch::Index(index) = rule.begin_search
                && index >= spec.arity.abs()
                && !spec.has(NO_MANDATORY_KEYS)
                && !optional
            {
                complain("a key stands behind what the arity guarantees");
            }
        }
        if spec.replaced_by.is_empty() != spec.deprecated_since.is_empty() {
            complain("deprecated commands, and only they, say what replaces them");
        }
        let both = spec.categories & category::FAST != 0 && spec.categories & category::SLOW != 0;
        if both || spec.categories & (category::FAST | category::SLOW) == 0 {
            complain("a command is either fast or slow");
        }
    }
    for name in WRITES_WITHOUT_DENYOOM.split_whitespace() {
        if families::table().find_full(name.as_bytes()).is_none() {
            bad.push(format!(
                "{name}: there is no such command; remove the exception"
            ));
        }
    }
    report(bad);
}

fn handler(_: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    Ok(())
}

const fn row(keys: &'static [KeySpec]) -> Spec {
    Spec::new("row", handler)
        .arity(-2)
        .keys(keys)
        .group(CommandGroup::Generic)
        .gateway(GatewayRule::Shared)
        .since("1.0.0")
        .complexity("O(1).")
        .summary("A row.")
        .reply(Schema::Ok)
        .finish()
}

/// Key specs like those of MSET, EVAL, RENAME, ZUNIONSTORE, XREAD, GEORADIUS, a command without
/// keys, and OBJECT FREQ.
const LAYOUTS: &[(Spec, [i32; 3], bool)] = &[
    (
        row(&[KeySpec::range(1, -1, 2).flags(OW | UPDATE)]),
        [1, -1, 2],
        false,
    ),
    (
        row(&[KeySpec::key_num(2, 0, 1, 1).flags(RW)]),
        [0, 0, 0],
        true,
    ),
    (
        row(&[KeySpec::at(1).flags(RW), KeySpec::at(2).flags(OW)]),
        [1, 2, 1],
        false,
    ),
    (
        row(&[
            KeySpec::at(1).flags(OW),
            KeySpec::key_num(2, 0, 1, 1).flags(RO),
        ]),
        [1, 1, 1],
        true,
    ),
    (
        row(&[KeySpec::keyword("STREAMS", 1)
            .find_range(-1, 1, 2)
            .flags(RO)]),
        [0, 0, 0],
        true,
    ),
    (
        row(&[
            KeySpec::at(1).flags(RO),
            KeySpec::keyword("STORE", 6).find_range(0, 1, 0).flags(OW),
        ]),
        [1, 1, 1],
        true,
    ),
    (row(&[]), [0, 0, 0], false),
    (row(&[KeySpec::at(2).flags(RO)]), [2, 2, 1], false),
];

#[test]
fn first_last_and_step_match_key_specs() {
    for (at, (spec, legacy, movable)) in LAYOUTS.iter().enumerate() {
        let keys = spec.legacy_keys;
        assert_eq!([keys.first, keys.last, keys.step], *legacy, "layout {at}");
        assert_eq!(spec.has(MOVABLEKEYS), *movable, "layout {at}");
    }
    let single: Vec<usize> = LAYOUTS.iter().map(|(spec, _, _)| spec.single_key).collect();
    assert_eq!(single, [0, 0, 0, 0, 0, 0, 0, 2]);
}

/// The keys of `request` according to the specs of `layout`, or `malformed`.
fn keys_of(layout: usize, request: &str) -> String {
    let words: Vec<&str> = request.split(' ').collect();
    let owned = OwnedArgs::from_slices(&words);
    let mut found = Vec::new();
    match key_positions::for_each_key(&LAYOUTS[layout].0, owned.as_args(), |at, _| {
        found.push(words[at])
    }) {
        Ok(()) => found.join(" "),
        Err(key_positions::MalformedKeys) => "malformed".to_owned(),
    }
}

#[test]
fn key_specs_find_keys() {
    for (layout, request, expected) in [
        (0, "mset a 1 b 2", "a b"),
        (0, "mset a 1 b", "a b"),
        (1, "eval s 2 a b c", "a b"),
        (1, "eval s 3 a b", "malformed"),
        (1, "eval s 0", "malformed"),
        (1, "eval s -1 a", "malformed"),
        (1, "eval s 9223372036854775807 a", "malformed"),
        (1, "eval s x a", "malformed"),
        (1, "eval s", "malformed"),
        (2, "rename a b", "a b"),
        (2, "rename a", "malformed"),
        (3, "zunionstore d 2 a b weights 1 2", "d a b"),
        (4, "xread count 1 streams a b 1 2", "a b"),
        (4, "xread STREAMS streams 1", "streams"),
        (4, "xread count 1 a b", "malformed"),
        (4, "xread streams", "malformed"),
        (5, "georadius k 1 2 3 m store d", "k d"),
        (6, "ping a", ""),
        (7, "object freq k", "k"),
    ] {
        assert_eq!(keys_of(layout, request), expected, "{request}");
    }
    let one = OwnedArgs::from_slices(&["get", "k"]);
    assert_eq!(
        key_positions::first_routing_arg(&LAYOUTS[2].0, one.as_args()),
        None
    );
    assert_eq!(
        key_positions::first_routing_arg(&LAYOUTS[0].0, one.as_args()),
        Some(1)
    );
}

fn resolve(request: &[&str]) -> String {
    match families::table().resolve(OwnedArgs::from_slices(request).as_args()) {
        Ok(entry) => entry.full_name.clone(),
        Err(error) => error.to_string(),
    }
}

#[test]
fn unknown_commands_return_the_errors_of_redis() {
    for (request, expected) in [
        (&["Command"][..], "command"),
        (&["command", "COUNT"], "command|count"),
        (
            &["command", "count", "x"],
            "ERR wrong number of arguments for 'command|count' command",
        ),
        (
            &["command", "nosuch"],
            "ERR unknown subcommand 'nosuch'. Try COMMAND HELP.",
        ),
        (
            &["foo", "a", "b"],
            "ERR unknown command 'foo', with args beginning with: 'a' 'b' ",
        ),
        (
            &["command|count"],
            "ERR unknown command 'command|count', with args beginning with: ",
        ),
        (&[""], "ERR unknown command '', with args beginning with: "),
    ] {
        assert_eq!(resolve(request), expected, "{request:?}");
    }
}

#[test]
fn redis_cli_shows_command_documentation() {
    if !is_installed("redis-cli", &["--version"]) {
        return;
    }
    let server = Server::start(&[]);
    let shown = tool::run(
        Command::new("redis-cli").args(["-p", &server.port()]),
        b"help command getkeys\n",
    );
    let entry = families::table()
        .find_full(b"command|getkeys")
        .expect("a row");
    assert!(shown.status.success(), "{}", shown.all());
    assert!(shown.stdout.contains(entry.spec.summary), "{}", shown.all());
}
