//! `cargo test` and the system tests ask for the same features of each crate, so that they share
//! one build.

use super::assert_none;
use super::paths::repository;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

/// For each crate that these arguments of cargo select, its lists of features. A crate that a macro
/// uses, too, may have two.
fn features_of(selection: &[&str]) -> BTreeMap<String, BTreeSet<String>> {
    let mut command = Command::new(env!("CARGO"));
    command
        .args([
            "tree", "--locked", "--prefix", "none", "--format", "{p}|{f}",
        ])
        .args(selection);
    let output = command
        .current_dir(repository())
        .output()
        .expect("cargo runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let mut found: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        if let Some((name, features)) = line.trim_end_matches(" (*)").split_once('|') {
            found
                .entry(name.to_owned())
                .or_default()
                .insert(features.to_owned());
        }
    }
    found
}

#[test]
fn the_system_tests_share_the_build_of_cargo_test() {
    let ordinary = features_of(&[]);
    assert!(ordinary.len() > 100, "{ordinary:?}");
    let mut found = Vec::new();
    for (name, features) in features_of(&["--package", "larder-system-tests"]) {
        if let Some(others) = ordinary.get(&name)
            && !features.is_subset(others)
        {
            found.push(format!("{name}: {features:?} and {others:?}"));
        }
    }
    assert_none(
        "crates with two sets of features; ask for both in tests/features/Cargo.toml:",
        found,
    );
}
