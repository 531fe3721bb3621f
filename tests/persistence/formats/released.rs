//! The samples of the last release tag stay as they are. Without this test, regenerating them would
//! hide a changed format.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use larder::base::format::{FormatLevels, RELEASE_LEVEL};
use support::formats::level_folder;
use support::paths::repository;
use support::tool;

/// The output of git; `None` if it fails.
fn git(repository: &Path, arguments: &[&str]) -> Option<Vec<u8>> {
    // A hook of git sets these variables, which would select its repository.
    let mut command = Command::new("git");
    command.env_remove("GIT_DIR").env_remove("GIT_INDEX_FILE");
    let output = command
        .args(arguments)
        .current_dir(repository)
        .output()
        .expect("git runs");
    output.status.success().then_some(output.stdout)
}

fn git_lines(repository: &Path, arguments: &[&str]) -> Option<BTreeSet<String>> {
    Some(
        String::from_utf8_lossy(&git(repository, arguments)?)
            .lines()
            .map(str::to_owned)
            .collect(),
    )
}

/// The part of a sample that must not change. The meaning of a message follows the names in the
/// code, so only its bytes count.
fn frozen_part(path: &str, contents: Vec<u8>) -> Vec<u8> {
    if !path.contains("/messages/") {
        return contents;
    }
    let text = String::from_utf8_lossy(&contents);
    Vec::from_iter(text.lines().filter_map(|line| line.split(' ').next()))
        .join("\n")
        .into_bytes()
}

/// The samples of a level that were changed, added or removed since the last release tag; none if
/// that lacks the level.
fn changed_samples(repository: &Path, level: u16) -> Vec<String> {
    let tags = git_lines(
        repository,
        &["describe", "--tags", "--match", "v*", "--abbrev=0"],
    );
    let Some(tag) = tags.and_then(|mut tags| tags.pop_first()) else {
        return Vec::new();
    };
    let folder = level_folder(level);
    let released =
        git_lines(repository, &["ls-tree", "-r", "--name-only", &tag, &folder]).expect("a tag");
    if released.is_empty() {
        return Vec::new();
    }
    let present = git_lines(repository, &["ls-files", "--cached", "--others", &folder])
        .expect("a repository");
    let has_changed = |path: &&String| {
        let then = git(
            repository,
            &["cat-file", "blob", &format!("{tag}:./{path}")],
        );
        let now = fs::read(repository.join(path)).ok();
        then.map(|contents| frozen_part(path, contents))
            != now.map(|contents| frozen_part(path, contents))
    };
    released
        .union(&present)
        .filter(has_changed)
        .cloned()
        .collect()
}

#[test]
fn the_samples_of_the_last_release_are_unchanged() {
    if !tool::is_installed("git", &["--version"]) {
        return;
    }
    for level in FormatLevels::default().oldest..=RELEASE_LEVEL {
        let changed = changed_samples(repository(), level);
        assert!(
            changed.is_empty(),
            "level {level} is released, but these samples differ from the tag's: {changed:#?}\n\
             Restore them, and raise RELEASE_LEVEL; src/base/format.rs has the rules."
        );
    }
}

#[test]
fn only_a_release_tag_freezes_samples() {
    if !tool::is_installed("git", &["--version"]) {
        return;
    }
    let folder = tempfile::tempdir().expect("a directory");
    let repository = folder.path();
    let run = |line: &str| git(repository, &Vec::from_iter(line.split(' '))).expect("git succeeds");
    let path = |level, name: &str| format!("{}/{name}", level_folder(level));
    let write = |level, name: &str, contents: &str| {
        let path = repository.join(path(level, name));
        fs::create_dir_all(path.parent().expect("a parent")).expect("a folder");
        fs::write(path, contents).expect("a file");
    };
    for name in [
        "changed",
        "kept",
        "removed",
        "messages/changed",
        "messages/renamed",
    ] {
        write(1, name, "00 Old\n");
    }
    run("init");
    run("add .");
    run(
        "-c user.name=test -c user.email=test@example.com commit --no-gpg-sign --no-verify --message first",
    );
    write(1, "added", "00 New\n");
    write(1, "changed", "00 New\n");
    write(1, "messages/changed", "01 Old\n");
    write(1, "messages/renamed", "00 New\n");
    write(2, "added", "00 New\n");
    fs::remove_file(repository.join(path(1, "removed"))).expect("a file");

    run("tag --no-sign experiment");
    assert!(changed_samples(repository, 1).is_empty());
    run("tag --no-sign v1.0.0");
    let expected = ["added", "changed", "messages/changed", "removed"].map(|name| path(1, name));
    assert_eq!(changed_samples(repository, 1), expected);
    assert!(changed_samples(repository, 2).is_empty());
}
