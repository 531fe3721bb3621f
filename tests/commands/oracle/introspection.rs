//! The command table and introspection commands, compared with redis-server.
//!
//! Every exception states its reason. An unnecessary exception fails the test.

use crate::commands::table::report;
use larder::command::core::key_positions;
use larder::command::core::registry;
use larder::command::core::spec::arg::{Arg, ArgType};
use larder::command::core::spec::category;
use larder::command::core::spec::flags::{ADMIN, FLAG_NAMES, NOSCRIPT};
use larder::command::core::spec::key_spec::{BeginSearch, FindKeys, KEY_FLAG_NAMES, KeySpec};
use larder::command::families;
use larder::resp::args::OwnedArgs;
use std::collections::BTreeSet;
use support::client::Client;
use support::frame::Frame;
use support::server::Server;

/// Known differences from Redis: the command, the field and the reason.
const DIFFERENCES_FROM_REDIS: &[(&str, &str, &str)] = &[
    (
        "monitor",
        "flags",
        "a feed cannot start within EXEC: refused when queued, not when run",
    ),
    (
        "wait",
        "flags",
        "it is repeated until the replicas have the writes, and is no blocking command",
    ),
    ("waitaof", "flags", "it never blocks, as there are no files"),
    (
        "hexpire",
        "flags",
        "an expiration takes memory, so it is refused in a full cache, as in Redis 7.4",
    ),
    ("hpexpire", "flags", "as for HEXPIRE"),
    ("hexpireat", "flags", "as for HEXPIRE"),
    ("hpexpireat", "flags", "as for HEXPIRE"),
    (
        "httl",
        "tips",
        "Redis 8 marks the reply as nondeterministic",
    ),
    ("hpttl", "tips", "as for HTTL"),
    ("subscribe", "flags", "Redis 8 refuses it in a full cache"),
    ("psubscribe", "flags", "as for SUBSCRIBE"),
    ("ssubscribe", "flags", "as for SUBSCRIBE"),
    (
        "acl|setuser",
        "tips",
        "one node changes the users of the whole cluster",
    ),
    ("acl|deluser", "tips", "as for ACL SETUSER"),
    ("acl|save", "tips", "as for ACL SETUSER"),
    ("cluster|nodes", "flags", "Redis 8 allows it during a load"),
    ("cluster|info", "flags", "as for CLUSTER NODES"),
    ("cluster|myid", "flags", "as for CLUSTER NODES"),
    ("cluster|myshardid", "flags", "as for CLUSTER NODES"),
    ("cluster|keyslot", "flags", "as for CLUSTER NODES"),
    ("cluster|links", "flags", "as for CLUSTER NODES"),
    ("cluster|replicas", "flags", "as for CLUSTER NODES"),
    ("cluster|slaves", "flags", "as for CLUSTER NODES"),
    (
        "cluster|count-failure-reports",
        "flags",
        "as for CLUSTER NODES",
    ),
];

/// Whether a field of COMMAND INFO may differ from that of Redis.
fn may_differ(command: &str, field: &str) -> bool {
    DIFFERENCES_FROM_REDIS
        .iter()
        .any(|(name, what, _)| *name == command && *what == field)
}

/// The fields of COMMAND INFO as text.
struct CommandFacts {
    fields: [(&'static str, String); 6],
}

fn set(items: impl Iterator<Item = String>) -> String {
    let items: BTreeSet<String> = items.collect();
    items.into_iter().collect::<Vec<_>>().join(" ")
}

fn ours(entry: &registry::Command) -> CommandFacts {
    let spec = entry.spec;
    let flags = FLAG_NAMES
        .iter()
        .filter(|(bit, _)| spec.has(*bit))
        .map(|(_, name)| (*name).to_owned());
    let categories = category::NAMES
        .iter()
        .filter(|(bit, _)| spec.categories & bit != 0);
    let keys = spec.legacy_keys;
    let rules: Vec<String> = spec.key_specs.iter().map(rule).collect();
    CommandFacts {
        fields: [
            ("arity", spec.arity.to_string()),
            ("flags", set(flags)),
            (
                "keys",
                format!("{} {} {}", keys.first, keys.last, keys.step),
            ),
            (
                "categories",
                set(categories.map(|(_, name)| format!("@{name}"))),
            ),
            ("tips", set(spec.tips.iter().map(|tip| (*tip).to_owned()))),
            ("key specs", rules.join(" ")),
        ],
    }
}

fn rule(rule: &KeySpec) -> String {
    let flags = KEY_FLAG_NAMES.iter().filter(|(bit, _)| rule.has(*bit));
    let flags: Vec<&str> = flags.map(|(_, name)| *name).collect();
    let begin = match rule.begin_search {
        BeginSearch::Index(index) => format!(r#""index", "spec": {{"index": {index}}}"#),
        BeginSearch::Keyword { word, start_from } => {
            format!(r#""keyword", "spec": {{"keyword": "{word}", "startfrom": {start_from}}}"#)
        }
        BeginSearch::Unknown => r#""unknown", "spec": {}"#.to_owned(),
    };
    let find = match rule.find_keys {
        FindKeys::Range {
            last_key,
            step,
            limit,
        } => {
            format!(
                r#""range", "spec": {{"lastkey": {last_key}, "keystep": {step}, "limit": {limit}}}"#
            )
        }
        FindKeys::KeyNum {
            key_num_index,
            first_key,
            step,
        } => format!(
            r#""keynum", "spec": {{"keynumidx": {key_num_index}, "firstkey": {first_key}, "keystep": {step}}}"#
        ),
        FindKeys::Unknown => r#""unknown", "spec": {}"#.to_owned(),
    };
    let flags = flags.join(", ");
    format!(
        r#"{{"flags": ~[{flags}], "begin_search": {{"type": {begin}}}, "find_keys": {{"type": {find}}}}}"#
    )
}

fn theirs(reply: &Frame) -> CommandFacts {
    let items = reply.items();
    let texts = |frame: &Frame| set(frame.items().iter().map(Frame::text));
    let rules = items[8].items().iter().map(|rule| {
        let pairs = rule
            .pairs()
            .into_iter()
            .filter(|(name, _)| name.text() != "notes");
        Frame::Map(pairs.collect()).to_string()
    });
    CommandFacts {
        fields: [
            ("arity", items[1].integer().to_string()),
            ("flags", texts(&items[2])),
            (
                "keys",
                format!(
                    "{} {} {}",
                    items[3].integer(),
                    items[4].integer(),
                    items[5].integer()
                ),
            ),
            ("categories", texts(&items[6])),
            ("tips", texts(&items[7])),
            ("key specs", rules.collect::<Vec<_>>().join(" ")),
        ],
    }
}

#[test]
fn command_info_matches_redis() {
    let Some(server) = Server::start_redis(&[]) else {
        return;
    };
    let mut client = server.connect().hello3();
    let mut differing = BTreeSet::new();
    let mut bad = Vec::new();
    let mut known = BTreeSet::new();
    for entry in families::table().all() {
        let name = entry.full_name.as_str();
        let reply = client.cmd(&["command", "info", name]);
        let reply = &reply.items()[0];
        if *reply == Frame::Null {
            // An import replays the scripts of its source with the operator's permissions.
            if entry.spec.has(ADMIN) && !entry.spec.has(NOSCRIPT) {
                bad.push(format!(
                    "{name}: an administrative command of Larder needs NOSCRIPT"
                ));
            }
            continue;
        }
        known.insert(name);
        for ((field, our), (_, their)) in ours(entry).fields.iter().zip(&theirs(reply).fields) {
            if our == their {
                continue;
            }
            differing.insert((name, *field));
            if !may_differ(name, field) {
                bad.push(format!(
                    "{name}: {field}\n  ours:   {our}\n  redis:  {their}"
                ));
            }
        }
    }
    assert!(
        known.len() > 5,
        "Redis knows only {known:?} of our commands"
    );
    for (name, field, _) in DIFFERENCES_FROM_REDIS {
        if !differing.contains(&(*name, *field)) {
            bad.push(format!(
                "{name}: {field} does not differ: remove the exception"
            ));
        }
    }
    report(bad);
}

/// A request generated from an argument tree, with all options or only the required arguments. All
/// numbers are 1.
fn sample(args: &[Arg], all: bool, request: &mut Vec<String>) {
    for arg in args {
        if arg.optional && !all {
            continue;
        }
        if !arg.token.is_empty() {
            request.push(arg.token.to_owned());
        }
        match arg.kind {
            ArgType::PureToken => {}
            ArgType::OneOf => sample(&arg.args[..1], all, request),
            ArgType::Block => sample(arg.args, all, request),
            ArgType::Integer | ArgType::Double | ArgType::UnixTime => request.push("1".to_owned()),
            ArgType::String | ArgType::Key | ArgType::Pattern => {
                request.push(format!("a{}", request.len()))
            }
        }
    }
}

/// Keys and flags in the form of COMMAND GETKEYSANDFLAGS, or `none`.
fn our_keys(request: &[String]) -> String {
    let owned = OwnedArgs::from_slices(request);
    let args = owned.as_args();
    let Ok(entry) = families::table().resolve_name(args) else {
        return "unknown".to_owned();
    };
    let mut found = Vec::new();
    let all = key_positions::for_each_key(entry.spec, args, |at, flags| {
        let names = KEY_FLAG_NAMES.iter().filter(|(bit, _)| flags & bit != 0);
        found.push(format!(
            "{} {}",
            request[at],
            set(names.map(|(_, name)| (*name).to_owned()))
        ));
    });
    if all.is_err() || found.is_empty() {
        "none".to_owned()
    } else {
        found.join(", ")
    }
}

fn redis_keys(client: &mut Client, request: &[String]) -> String {
    let mut words = vec!["command".to_owned(), "getkeysandflags".to_owned()];
    words.extend_from_slice(request);
    let reply = client.cmd(&words);
    if reply.is_error() || reply.items().is_empty() {
        return "none".to_owned();
    }
    let key = |pair: &Frame| {
        let pair = pair.items();
        format!(
            "{} {}",
            pair[0].text(),
            set(pair[1].items().iter().map(Frame::text))
        )
    };
    reply.items().iter().map(key).collect::<Vec<_>>().join(", ")
}

#[test]
fn command_getkeys_matches_redis() {
    let Some(server) = Server::start_redis(&[]) else {
        return;
    };
    let mut client = server.connect().hello3();
    let mut bad = Vec::new();
    for entry in families::table().all() {
        let described = client.cmd(&["command", "info", &entry.full_name]);
        let unlike = ["arity", "key specs"]
            .iter()
            .any(|field| may_differ(&entry.full_name, field));
        if described.items()[0] == Frame::Null || entry.spec.handler.is_none() || unlike {
            continue;
        }
        for all in [false, true] {
            let mut request: Vec<String> = entry.full_name.split('|').map(str::to_owned).collect();
            sample(entry.spec.args, all, &mut request);
            // Redis 8 lists the destination of a PFMERGE without sources. Larder, like Redis 7.4,
            // finds a range missing.
            if request == ["pfmerge", "a1"] {
                continue;
            }
            let our = our_keys(&request);
            let their = redis_keys(&mut client, &request);
            if our != their {
                bad.push(format!(
                    "{}\n  ours:  {our}\n  redis: {their}",
                    request.join(" ")
                ));
            }
        }
    }
    report(bad);
}

/// Requests with identical replies on both servers.
const ASKED_OF_BOTH: &[&str] = &[
    "command info get nosuch mset client|id",
    "command info copy",
    "command info watch exec",
    "command info command|count",
    "command info object|freq",
    "command docs nosuch",
    "command list filterby aclcat nosuch",
    "command list filterby module json",
    "command list filterby pattern command|getkeysand*",
    "command list filterby nosuch x",
    "command list filterby aclcat",
    "command nosuch",
    "command count 3",
    "command getkeys nosuch a",
    "command getkeys ping a",
    "command getkeys client id",
    "command getkeys client nosuch",
    "command getkeys get a",
    "command getkeys get a b",
    "command getkeys mset a b c d",
    "command getkeys object freq a",
    "command getkeys lcs a b len",
    "command getkeysandflags set a b get",
    "command getkeysandflags set a b",
    "command getkeysandflags rename a b",
    "command getkeysandflags flushall async",
    "command getkeys migrate h 1 k 0 9 copy replace",
    "command getkeys migrate h 1 k 0 9 keys a b",
    "command getkeys memory usage k samples 5",
    "role",
    "wait 0 0",
    "wait 0 -1",
    "wait 0 x",
    "acl whoami",
    "acl users",
    "acl list",
    "acl getuser default",
    "acl getuser nosuch",
    "acl cat nosuch",
    "acl cat geo x",
    "cluster info",
    "slowlog get -2",
    "slowlog get x",
    "slowlog get 1 2",
    "latency history nosuch",
    "latency graph nosuch",
    "latency reset nosuch",
    "latency histogram nosuch",
    "memory usage nosuch",
    "memory usage nosuch samples -1",
    "memory usage nosuch samples x",
    "memory usage nosuch samples",
    "memory purge",
    "debug protocol string",
    "debug protocol double",
    "debug protocol bignum",
    "debug protocol null",
    "debug protocol set",
    "debug protocol map",
    "debug protocol verbatim",
    "debug protocol true",
    "debug protocol nosuch",
    "debug object nosuch",
    "debug error mine",
    "debug set-active-expire 1",
    "debug sleep 0",
    "lolwut version x",
];

#[test]
fn introspection_replies_match_redis() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let ours = Server::start(&[]);
    let mut bad = Vec::new();
    for resp3 in [false, true] {
        let connect = |server: &Server| {
            if resp3 {
                server.connect().hello3()
            } else {
                server.connect()
            }
        };
        let mut our = connect(&ours);
        let mut their = connect(&redis);
        for line in ASKED_OF_BOTH {
            let replies = (our.line(line), their.line(line));
            // The bytes also distinguish the kinds of null.
            if our.last_raw() != their.last_raw() {
                bad.push(format!(
                    "{line} (RESP3: {resp3})\n  ours:  {}\n  redis: {}",
                    replies.0, replies.1
                ));
            }
        }
    }
    report(bad);
}
