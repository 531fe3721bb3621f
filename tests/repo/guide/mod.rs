//! The examples of the caching guide work: on one server, through the gateway and with a cluster
//! client.
//!
//! The files beside this one check the examples of each language, and print `ok`.

use std::env;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use support::cluster::Cluster;
use support::pages::{blocks, read};
use support::paths::in_repository;
use support::server::Server;
use support::tool;

pub const PAGE: &str = "docs/guides/caching.md";
const GATEWAY_PORT: u16 = 6380;
/// The flags that the guide recommends.
const FLAGS: &[&str] = &[
    "--guard",
    "yes",
    "--prefix-rule",
    "page: REFRESH yes JITTER 10",
];

fn examples(language: &str) -> String {
    blocks(&read(PAGE), language).join("\n")
}

#[track_caller]
fn succeed(command: &mut Command, input: &str) -> String {
    let finished = tool::run(command, input.as_bytes());
    assert!(finished.status.success(), "{command:?}: {}", finished.all());
    finished.stdout
}

/// Runs the checks of a program, which gets `script` as its input.
#[track_caller]
fn check(program: impl AsRef<Path>, script: &str) {
    let server = Server::start(FLAGS);
    let cluster = Cluster::start(
        3,
        &[FLAGS, &["--gateway-port", &GATEWAY_PORT.to_string()]].concat(),
    );
    cluster.wait_ok();
    let gateway = SocketAddr::new(cluster.address(0).ip(), GATEWAY_PORT);
    for (kind, address) in [
        ("single", server.address()),
        ("single", gateway),
        ("cluster", cluster.address(0)),
    ] {
        let mut command = Command::new(program.as_ref());
        // The first argument makes an interpreter read its input.
        command
            .args(["-", kind])
            .env("CACHE_URL", format!("redis://{address}"));
        assert_eq!(succeed(&mut command, script), "ok\n");
    }
}

#[test]
fn python_examples_work() {
    let python = env::var("LARDER_TEST_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    if tool::is_installed(&python, &["-c", "import redis"]) {
        check(
            python,
            &(examples("python") + &read("tests/repo/guide/check.py")),
        );
    }
}

#[test]
fn node_examples_work() {
    if tool::is_installed("node", &["-e", "require('ioredis')"]) {
        check(
            "node",
            &(examples("js") + &read("tests/repo/guide/check.js")),
        );
    }
}

#[test]
#[ignore = "nightly"]
fn go_examples_work() {
    if !tool::is_installed("go", &["version"]) {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    fs::write(folder.path().join("guide.go"), examples("go")).expect("a file");
    fs::write(
        folder.path().join("check.go"),
        read("tests/repo/guide/check.go"),
    )
    .expect("a file");
    // The module and the settings are those of the Go clients, so `.ci/run nightly` has compiled
    // go-redis already.
    let mut build = Command::new("go");
    build
        .current_dir(in_repository("tests/cluster/clients/go"))
        .env("CGO_ENABLED", "0")
        .env("GOTOOLCHAIN", "auto");
    build
        .args(["build", "-o"])
        .args(["check", "guide.go", "check.go"].map(|name| folder.path().join(name)));
    succeed(&mut build, "");
    check(folder.path().join("check"), "");
}
