//! Every command has a test that checks its reply.

use larder::command::families;
use std::collections::BTreeSet;
use support::pages::{files, read};

/// Tests and tools that send commands without a check of each reply.
const WITHOUT_CHECKS: &[&str] = &[
    "tests/commands/coverage.rs",
    "tests/commands/oracle/",
    "tests/server/clients.rs",
    "tests/repo/tidy/",
    "tests/bench/",
    "tests/fuzz/",
    "tests/support/",
];

#[test]
fn every_command_has_a_test() {
    let tests = files("tests", ".rs")
        .into_iter()
        .filter(|file| checks_replies(file));
    let lines: BTreeSet<String> = tests.flat_map(|file| command_lines(&read(&file))).collect();
    let found: Vec<String> = families::table()
        .all()
        .iter()
        .filter(|entry| entry.spec.handler.is_some())
        .map(|entry| entry.full_name.replace('|', " ").to_ascii_uppercase())
        .filter(|name| !has_command(&lines, name))
        .collect();
    assert!(found.is_empty(), "commands without a test: {found:#?}");
}

#[test]
fn violations_are_found() {
    let sends =
        |text: &str, name: &str| has_command(&command_lines(text).into_iter().collect(), name);
    assert!(sends("client.check(\"SET k v\", \"OK\");", "SET"));
    assert!(sends("client.cmd(&[\"CLIENT\", \"ID\"]);", "CLIENT ID"));
    assert!(sends("&[\n    \"CLIENT\",\n    \"ID\",\n]", "CLIENT ID"));
    assert!(sends("    SET k v => OK", "SET"));
    assert!(!sends("client.check(\"SETNX k v\", \"1\");", "SET"));
}

fn checks_replies(file: &str) -> bool {
    !WITHOUT_CHECKS.iter().any(|other| file.starts_with(other))
}

/// All that may be a command line in `text`, in upper case: the rest of a line after a quote, and
/// each line of a script.
fn command_lines(text: &str) -> Vec<String> {
    // The words of an array are on one line, or each on its own.
    let lines: Vec<&str> = text.lines().map(str::trim_start).collect();
    let one_line = lines.join("\n").replace("\", \"", " ");
    let own_lines = one_line.replace("\",\n\"", " ");

    // Strings on their own lines may also be whole commands, so both readings count.
    let mut found = Vec::new();
    for line in one_line.lines().chain(own_lines.lines()) {
        let line = line.to_ascii_uppercase();
        found.extend(
            line.match_indices('"')
                .map(|(at, _)| line[at + 1..].to_owned()),
        );
        found.push(line);
    }
    found
}

/// Whether one of the `lines` begins with the command `name`.
fn has_command(lines: &BTreeSet<String>, name: &str) -> bool {
    let continues_name = |next: char| next.is_ascii_alphanumeric() || matches!(next, '_' | '|');
    let mut rests = lines
        .range(name.to_owned()..)
        .map_while(|line| line.strip_prefix(name));
    rests.any(|rest| !rest.starts_with(continues_name))
}
