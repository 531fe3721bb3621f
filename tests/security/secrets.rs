//! Secrets stay hidden, come from files, and change without a loss.

use support::cluster::SECRET;
use support::files::write;
use support::server::{Server, wait_until};

use crate::security::refused_start;

#[test]
fn config_get_hides_secrets() {
    let server = Server::start(&[
        "--requirepass",
        "hush-1",
        "--cluster-secret",
        "hush-2",
        "--masterauth",
        "hush-3",
    ]);
    let mut client = server.connect();
    client.check("AUTH hush-1", "OK");
    assert!(!client.line("CONFIG GET *").to_string().contains("hush"));
    client.check("CONFIG GET requirepass", r#"["requirepass", "(hidden)"]"#);
    client.check("CONFIG SET requirepass (hidden)", "OK");
    server.connect().check("AUTH hush-1", "OK");
    assert!(
        server.output().contains("--requirepass is visible") && !server.output().contains("hush")
    );
}

#[test]
fn a_password_follows_its_file() {
    let dir = tempfile::tempdir().expect("a folder");
    let path = write(dir.path(), "password", "");
    assert!(refused_start(&["--requirepass-file", &path]).contains("is empty"));
    write(dir.path(), "password", "hush-1\n");
    let config = write(dir.path(), "larder.toml", "");
    let server = Server::start(&["--config", &config, "--requirepass-file", &path]);
    let mut client = server.connect();
    client.check_all("AUTH hush-1 => OK\nCONFIG REWRITE => OK");
    assert!(std::fs::read_to_string(config).is_ok_and(|text| !text.contains("hush")));
    write(dir.path(), "password", "hush-2\n");
    wait_until("the new password works", || {
        !server.connect().line("AUTH hush-2").is_error()
    });
    write(dir.path(), "password", "");
    wait_until("the empty file is reported", || {
        server
            .output()
            .contains("the previous contents stay in use")
    });
    assert!(
        ["PING", "AUTH hush-1"]
            .iter()
            .all(|line| server.connect().line(line).is_error())
    );
    client.check("PING", "PONG");
}

#[test]
fn no_aclfile_opens_a_server_with_a_password() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = Server::start(&[
        "--aclfile",
        &write(dir.path(), "users", ""),
        "--requirepass",
        "hush",
    ]);
    write(dir.path(), "users", "user default on nopass ~* +@all");
    let mut client = server.connect();
    client.check_all("AUTH hush => OK\nACL LOAD => OK");
    assert!(
        server
            .connect()
            .line("GET key")
            .to_string()
            .contains("NOAUTH")
    );
    server.connect().check("AUTH hush", "OK");
    assert_eq!(
        client.cmd(&["CONFIG", "SET", "requirepass", ""]).text(),
        "OK"
    );
    server.connect().check("GET key", "nil");
}

#[test]
fn a_missing_secret_and_the_placeholder_are_refused_outside_loopback() {
    let flags = [
        "--bind",
        "0.0.0.0",
        "--cluster-enabled",
        "yes",
        "--cluster-port",
        "1",
        "--cluster-secret",
        "change-me",
    ];
    assert!(refused_start(&flags[..6]).contains("cluster-secret: required"));
    assert!(refused_start(&flags).contains("must have at least 16 characters"));
    let accepted = [
        &flags[..7],
        &[SECRET, "--cluster-secret-accepted", "change-me"],
    ]
    .concat();
    assert!(refused_start(&accepted).contains("cluster-secret-accepted: must have at least 16"));
}
