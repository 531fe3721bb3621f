//! `cargo deny` accepts the dependencies by the rules of `.deny.toml`: their licences, their
//! sources, and RustSec's advisories where that database can be reached.

use std::io::{Write, stderr};
use std::process::Command;
use std::time::Duration;
use support::paths::repository;
use support::tool;

/// Longest wait for the database of advisories.
const FETCH_LIMIT: Duration = Duration::from_secs(30);

fn deny(arguments: &[&str]) -> Option<Command> {
    let mut command = Command::new("cargo-deny");
    command
        .arg("--locked")
        .args(arguments)
        .current_dir(repository());
    tool::is_installed("cargo-deny", &["--version"]).then_some(command)
}

#[track_caller]
fn check(arguments: &[&str]) {
    let Some(mut command) = deny(arguments) else {
        return;
    };
    let finished = tool::run(&mut command, b"");
    assert!(finished.status.success(), "{}", finished.all());
}

#[test]
fn licences_and_sources_are_allowed() {
    check(&["check", "licenses", "bans", "sources"]);
}

#[test]
fn no_dependency_has_a_known_vulnerability() {
    let Some(mut fetch) = deny(&["fetch", "db"]) else {
        return;
    };
    if tool::run_for(&mut fetch, b"", FETCH_LIMIT).is_ok_and(|finished| finished.status.success()) {
        check(&["check", "advisories"]);
    } else {
        let _ = writeln!(
            stderr(),
            "SKIPPED: RustSec's database cannot be reached from here"
        );
    }
}
