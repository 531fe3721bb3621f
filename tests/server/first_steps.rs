//! The texts that a new user meets first: each says what is the case, and what to do next.

use std::fs;
use std::process::Command;

use support::overview::overview_when;
use support::program::larder_path;
use support::server::{Server, reserve_port, wait_until};
use support::tool;
use tempfile::TempDir;

use crate::server::config::larder;

/// Both outputs of a subcommand.
fn said(words: &[&str]) -> String {
    let output = larder(words);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn each_tool_says_that_a_redis_is_not_a_larder() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let dir = TempDir::new().expect("a folder");
    let file = dir.path().join("dump.rdb").display().to_string();
    let source = Server::start(&[]);
    source.connect().check("SET key value", "OK");
    let exported = said(&["export", &file, "-p", &source.port()]);
    assert!(exported.starts_with("exported 1 key ("), "{exported}");
    let snapshot = fs::read(&file).expect("the file");
    let expected = format!(
        "larder: {} is not a Larder server; name one with --host and --port\n",
        redis.address()
    );
    for words in [
        &["status"][..],
        &["advise"],
        &["events"],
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
        assert_eq!(
            said(&[words, &["-p", &redis.port()]].concat()),
            expected,
            "{words:?}"
        );
    }
    redis.connect().check("DBSIZE", "0");
    assert_eq!(fs::read(&file).expect("the file"), snapshot);
}

#[test]
fn the_password_comes_from_the_flag_or_from_the_variable_of_redis_cli() {
    let server = Server::start(&["--requirepass", "secret"]);
    let run = |words: &[&str], variable: &str| {
        let mut command = Command::new(larder_path());
        command.args(words).args(["-p", &server.port()]);
        tool::run(command.env("REDISCLI_AUTH", variable), b"")
    };

    let refused = run(&["status"], "");
    assert!(
        refused.status.code() == Some(1) && refused.stderr.contains("with -a"),
        "{}",
        refused.all()
    );
    for accepted in [
        run(&["status"], "secret"),
        run(&["status", "-a", "secret"], "wrong"),
    ] {
        assert!(accepted.status.success(), "{}", accepted.all());
    }
}

#[test]
fn the_help_and_the_log_lead_to_guard_and_to_the_page() {
    let help = said(&["--help"]);
    assert!(
        help.contains("--guard") && help.contains("live page"),
        "{help}"
    );
    let port = reserve_port().to_string();
    let server = Server::start(&["--metrics-port", &port]);
    wait_until("the log has the start", || {
        server.output().contains("ready to serve")
    });
    assert!(
        server
            .output()
            .contains(&format!("http://127.0.0.1:{port}/ ")),
        "{}",
        server.output()
    );
}

#[test]
fn config_set_names_the_command_that_changes_an_immutable_parameter() {
    let server = Server::start(&[]);
    for (setting, command) in [
        ("guard yes", "GUARD yes"),
        ("prefix-rule a", "PREFIX SET"),
        ("user a", "ACL SETUSER"),
        ("cluster-replicas 2", "CLUSTER SET-REPLICAS"),
    ] {
        let reply = server
            .connect()
            .line(&format!("CONFIG SET {setting}"))
            .to_string();
        assert!(
            reply.contains("immutable config; use ") && reply.contains(command),
            "{reply}"
        );
    }
}

#[test]
fn a_quiet_server_has_no_hot_key_and_says_how_full_it_is() {
    let server = Server::start(&["--maxmemory", "256mb"]);
    let mut client = server.connect();
    client.cmd(&["SET", "key", &"v".repeat(26 << 20)]);
    client.check_all("STRLEN other => 0\nEXISTS key => 1\nGET other => nil");
    let seen = overview_when(&mut client, "the key is seen", |seen| {
        !seen.largest_keys.is_empty()
    });
    assert_eq!(seen.hot_keys, []);
    let advice = || said(&["advise", "-p", &server.port()]);
    wait_until("the reads are counted", || {
        advice().contains("It has had 3 reads in the last hour.")
    });
    let text = advice();
    let percent = text
        .strip_prefix("The cache is ")
        .and_then(|rest| rest.split_once(" % full: "));
    assert!(
        percent.is_some_and(|(number, _)| (10..20).contains(&number.parse().unwrap_or(0))),
        "{text}"
    );
    assert!(
        text.contains(" of 256 MB. More memory would gain nothing now.\n"),
        "{text}"
    );
}
