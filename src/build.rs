//! Build script: sets `BUILD_COMMIT` in release builds, for `larder --version` and INFO.
//!
//! Set `BUILD_COMMIT` yourself where there is no repository, as in an image build. Development
//! builds have none, so that a commit causes no rebuild.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=src/build.rs");
    println!("cargo::rerun-if-env-changed=BUILD_COMMIT");
    let is_set = env::var("BUILD_COMMIT").is_ok_and(|commit| !commit.is_empty());
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    if !is_set && is_release && Path::new(".git").exists() {
        name_commit();
    }
}

fn name_commit() {
    // Changes to these files rebuild the program anyway and can make the working tree dirty or
    // clean.
    for path in ["src", "Cargo.toml", "Cargo.lock"] {
        println!("cargo::rerun-if-changed={path}");
    }
    // Each commit and checkout appends to the reflog.
    if let Some(log) =
        git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|log| Path::new(log).exists())
    {
        println!("cargo::rerun-if-changed={log}");
    }
    if let Some(commit) = git(&["describe", "--always", "--dirty", "--tags"]) {
        println!("cargo::rustc-env=BUILD_COMMIT={commit}");
    }
}

/// The output of a git command; `None` if it fails or git is missing.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output
        .status
        .success()
        .then(|| text.trim().to_owned())
        .filter(|text| !text.is_empty())
}
