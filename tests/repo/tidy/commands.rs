//! Every command has a test that checks its reply.

use super::scan::is_name;
use super::{Source, assert_none, sources};
use larder::command::families;
use std::collections::BTreeSet;

/// Tests and tools that send commands without a check of each reply.
const WITHOUT_CHECKS: &[&str] = &[
    "tests/commands/oracle/",
    "tests/server/clients.rs",
    "tests/repo/tidy/",
    "tests/bench/",
    "tests/fuzz/",
    "tests/support/",
];

#[test]
fn every_command_has_a_test() {
    let tests = sources().into_iter().filter(checks_replies);
    let lines: BTreeSet<String> = tests.flat_map(|source| command_lines(&source.text)).collect();
    let found = families::table()
        .all()
        .iter()
        .filter(|entry| entry.spec.handler.is_some())
        .map(|entry| entry.full_name.replace('|', " ").to_ascii_uppercase())
        .filter(|name| !has_command(&lines, name))
        .collect();
    assert_none("commands without a test:", found);
}

#[test]
fn violations_are_found() {
    let sends = |text: &str, name: &str| has_command(&command_lines(text).into_iter().collect(), name);
    assert!(sends("client.check(\"SET k v\", \"OK\");", "SET"));
    assert!(sends("client.cmd(&[\"CLIENT\", \"ID\"]);", "CLIENT ID"));
    assert!(sends("    SET k v => OK", "SET"));
    assert!(!sends("client.check(\"SETNX k v\", \"1\");", "SET"));
}

fn checks_replies(source: &Source) -> bool {
    source.path.starts_with("tests/") && !WITHOUT_CHECKS.iter().any(|other| source.path.starts_with(other))
}

/// All that may be a command line in `text`, in upper case: the rest of a line after a quote, and each line of a script.
fn command_lines(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for line in text.to_ascii_uppercase().replace("\", \"", " ").lines() {
        found.push(line.trim_start().to_owned());
        found.extend(line.match_indices('"').map(|(at, _)| line[at + 1..].to_owned()));
    }
    found
}

/// Whether one of the `lines` begins with the command `name`.
fn has_command(lines: &BTreeSet<String>, name: &str) -> bool {
    let mut rests = lines.range(name.to_owned()..).map_while(|line| line.strip_prefix(name));
    rests.any(|rest| !rest.bytes().next().is_some_and(|byte| is_name(byte) || byte == b'|'))
}
