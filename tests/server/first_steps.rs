//! The texts that a new user meets first: each says what is the case, and what to do next.

use std::fs;

use tempfile::TempDir;

use crate::config::larder;
use crate::support::overview::overview_when;
use crate::support::server::{Server, reserve_port, wait_until};

/// Both outputs of a subcommand.
fn said(words: &[&str]) -> String {
    let output = larder(words);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn each_tool_says_that_a_redis_is_not_a_larder() {
    let Some(redis) = Server::start_redis(&[]) else { return };
    let dir = TempDir::new().expect("a folder");
    let file = dir.path().join("dump.rdb").display().to_string();
    let source = Server::start(&[]);
    source.connect().check("SET key value", "OK");
    let exported = said(&["export", &file, "-p", &source.port()]);
    assert!(exported.starts_with("exported 1 key ("), "{exported}");
    let snapshot = fs::read(&file).expect("the file");
    let expected =
        format!("larder: {} is not a Larder server; name one with --host and --port\n", redis.address());
    for words in [
        &["status"][..],
        &["top"],
        &["advise"],
        &["events"],
        &["upgrade"],
        &["import", &file],
        &["export", &file],
        &["cluster", "status"],
        &["cluster", "wait"],
        &["cluster", "drain", "a"],
        &["cluster", "undrain"],
        &["cluster", "recover", "--force"],
        &["cluster", "replicas", "1"],
        &["cluster", "move-database", "1", "a"],
        &["cluster", "config", "set", "timeout", "1"],
    ] {
        assert_eq!(said(&[words, &["-p", &redis.port()]].concat()), expected, "{words:?}");
    }
    redis.connect().check("DBSIZE", "0");
    assert_eq!(fs::read(&file).expect("the file"), snapshot);
}

#[test]
fn the_command_that_top_suggests_connects() {
    let server = Server::start(&["--requirepass", "secret"]);
    let report = said(&["top", "-p", &server.port(), "-a", "secret"]);
    let (_, rest) = report.split_once(" larder cli ").expect("a command");
    let flags = rest.lines().next().expect("a line").replace("PASSWORD", "secret");
    assert_eq!(said(&Vec::from_iter(format!("cli {flags} PING").split(' '))), "PONG\n");
}
