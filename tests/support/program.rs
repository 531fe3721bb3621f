//! The program under test.

use std::env;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use crate::paths::in_repository;
use crate::tool;

/// The absolute path of the program under test: `LARDER_TEST_PROGRAM`, or else the program that
/// cargo has built together with the running test.
pub fn larder_path() -> &'static str {
    static PATH: LazyLock<String> =
        LazyLock::new(|| env::var("LARDER_TEST_PROGRAM").unwrap_or_else(|_| built_by_cargo()));
    &PATH
}

/// The path of a link in `dir` by which the program under test runs under Redis's name.
pub fn named_as_redis(dir: &Path) -> String {
    let link = dir.join("redis-server");
    if !link.exists() {
        symlink(larder_path(), &link).expect("a link");
    }
    link.display().to_string()
}

/// Writes a script to `dir` that runs the program under test with `tests/support/NAME.c` preloaded.
/// Returns its path.
pub fn with_library(name: &str, dir: &Path) -> String {
    let library = dir.join(format!("{name}.so"));
    let mut compiler = Command::new("cc");
    compiler
        .args(["-shared", "-fPIC", "-o"])
        .arg(&library)
        .arg(in_repository(&format!("tests/support/{name}.c")));
    let built = tool::run(&mut compiler, b"");
    assert!(built.status.success(), "{}", built.all());

    let server = larder_path();
    let script = dir.join("start");
    let text = format!("#!/bin/sh\nLD_PRELOAD={library:?} exec {server:?} \"$@\"\n");
    tool::write_script(&script, &text);
    script.display().to_string()
}

/// Cargo's folder for the files that tests keep between runs, by default `target/tmp`.
pub fn kept_files() -> PathBuf {
    let program = PathBuf::from(built_by_cargo());
    let profile_folder = program.parent().expect("a folder such as target/debug");
    profile_folder.with_file_name("tmp")
}

fn built_by_cargo() -> String {
    // Two packages build the server. Cargo sets the variable only for that of the running test.
    env::var("CARGO_BIN_EXE_larder")
        .or_else(|_| env::var("CARGO_BIN_EXE_larder-under-test"))
        .expect("cargo test or cargo nextest has started this test")
}
