//! The code that reads the whole command table: COMMAND, ACL rules, and the redaction of passwords.
//!
//! These are no unit tests, because the table refers to all handlers. A unit test that used it
//! would make the compiler generate all their code a second time.

use larder::command::acl::{lacking, rules::parse};
use larder::command::core::spec::category;
use larder::command::dispatch::redact::is_secret;
use larder::command::families;
use larder::config::choices::InitialChannels;
use larder::resp::args::OwnedArgs;
use proptest::prelude::*;
use support::frame::Frame;
use support::server::{Server, both_protocols};

#[test]
fn every_description_has_the_declared_schema() {
    // The client compares each reply with the schema of its command.
    both_protocols(&[], |_, client| {
        for entry in families::table().all() {
            let reply = client.cmd(&["COMMAND", "INFO", &entry.full_name]);
            assert_eq!(reply.items()[0].items().len(), 10, "{}", entry.full_name);
        }
    });
}

/// The entries of a RESP3 map, whose keys must be bulk strings for redis-cli.
fn pairs(map: &Frame) -> Vec<(String, &Frame)> {
    let Frame::Map(pairs) = map else {
        panic!("not a map: {map}")
    };
    assert!(
        pairs.iter().all(|(key, _)| matches!(key, Frame::Bulk(_))),
        "{map}"
    );
    pairs
        .iter()
        .map(|(key, value)| (key.text(), value))
        .collect()
}

fn check_arguments(command: &str, arguments: &Frame) {
    let Frame::Array(arguments) = arguments else {
        panic!("{command}: {arguments} is no array")
    };
    for (field, value) in arguments.iter().flat_map(pairs) {
        let fits = match field.as_str() {
            "arguments" => {
                check_arguments(command, value);
                true
            }
            "flags" => {
                matches!(value, Frame::Set(_))
                    && value
                        .items()
                        .iter()
                        .all(|flag| matches!(flag, Frame::Simple(_)))
            }
            "key_spec_index" => matches!(value, Frame::Integer(_)),
            _ => matches!(value, Frame::Bulk(_)),
        };
        assert!(fits, "{command}: {field} is {value}");
    }
}

#[test]
fn command_docs_have_the_fields_that_redis_cli_checks() {
    let server = Server::start(&[]);
    let all = server.connect().hello3().line("COMMAND DOCS");

    let mut documented = 0;
    let mut waiting = vec![&all];
    while let Some(map) = waiting.pop() {
        for (name, value) in pairs(map) {
            documented += 1;
            let fields = pairs(value);
            for (field, mandatory) in fields
                .iter()
                .zip(["summary", "since", "group", "complexity"])
            {
                assert_eq!(field.0, mandatory, "{name}");
            }
            for (field, value) in fields {
                match field.as_str() {
                    "subcommands" => waiting.push(value),
                    "arguments" => check_arguments(&name, value),
                    _ => {}
                }
            }
        }
    }
    assert_eq!(documented, families::table().count());
}

#[test]
fn command_list_filters_by_category_pattern_and_module() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    let all = families::table().all();
    let connection = all
        .iter()
        .filter(|entry| entry.spec.categories & category::CONNECTION != 0);

    for (filter, count) in [
        ("", all.len()),
        ("FilterBy aclcat CONNECTION", connection.count()),
        ("filterby aclcat nosuch", 0),
        ("filterby aclcat @connection", 0),
        ("filterby pattern COMMAND|getkeys*", 2),
        ("filterby module json", 0),
    ] {
        let reply = client.line(&format!("COMMAND LIST {filter}"));
        assert_eq!(reply.items().len(), count, "{filter}");
    }

    for filter in [
        "filterby",
        "filterby nosuch x",
        "filterby pattern x y",
        "without pattern x",
    ] {
        client.check(&format!("COMMAND LIST {filter}"), "-ERR syntax error");
    }
}

#[test]
fn no_lacking_command_or_category_exists() {
    for name in lacking::NAMES.split(' ') {
        match name.strip_prefix('@') {
            Some(own) => assert!(category::by_name(own.as_bytes()).is_none(), "{name}"),
            None => assert!(
                families::table().find_full(name.as_bytes()).is_none(),
                "{name}"
            ),
        }
    }
}

#[test]
fn passwords_are_found() {
    for (request, expected) in [
        ("AUTH pass", &[1][..]),
        ("auth user pass", &[1, 2]),
        ("hello 3 AUTH user pass SETNAME x", &[3, 4]),
        ("config set maxmemory 1gb RequirePass pass", &[5]),
        ("config get requirepass", &[]),
        ("migrate h 1 k 0 9 AUTH2 user pass KEYS a", &[7, 8]),
        ("migrate h 1 k 0 9 AUTH pass", &[7]),
        ("get auth", &[]),
    ] {
        let words: Vec<&str> = request.split(' ').collect();
        let owned = OwnedArgs::from_slices(&words);
        let spec = families::table()
            .resolve_name(owned.as_args())
            .expect("a known command")
            .spec;
        let found: Vec<usize> = (0..words.len())
            .filter(|&at| is_secret(spec, owned.as_args(), at))
            .collect();
        assert_eq!(found, expected, "{request}");
    }
}

const ACL_WORDS: &[&str] = &[
    "on",
    "off",
    "nopass",
    ">a",
    ">b",
    "reset",
    "~*",
    "%R~*",
    "%W~*",
    "~a*",
    "%R~b",
    "%W~b",
    "~x)",
    "resetkeys",
    "&*",
    "&c",
    "resetchannels",
    "+@all",
    "-@all",
    "+@read",
    "-@dangerous",
    "+get",
    "-get",
    "+select|0",
    "-select",
    "+failover",
    "-@array",
    "+config",
    "-config|set",
    "+config|get",
    "(+set",
    "~s*)",
    "(%R~r +get)",
    "()",
    "clearselectors",
];

proptest! {
    /// Files and the slot table keep users in this form.
    #[test]
    fn the_text_form_creates_the_same_user(words in prop::collection::vec(prop::sample::select(ACL_WORDS), 0..10)) {
        families::table();
        if let Ok(user) = parse("ann", &words.join(" "), InitialChannels::None) {
            prop_assert_eq!(parse("ann", &user.to_string(), InitialChannels::All), Ok(user));
        }
    }
}
