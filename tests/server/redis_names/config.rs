//! CONFIG agrees with a start under Redis's name.

use std::fs;
use std::process::Command;

use support::client::Client;
use support::server::{Server, has_redis, wait_until};
use support::tool;

use crate::server::redis_names::Installation;

fn value(client: &mut Client, name: &str) -> String {
    client.cmd(&["CONFIG", "GET", name]).items()[1].text()
}

#[test]
fn the_directory_is_absolute() {
    let installation = Installation::new();
    fs::create_dir(installation.path("data")).expect("a folder");
    for (line, folder) in [
        ("redis-server", ""),
        ("valkey-server --dir ./data/", "data"),
    ] {
        let expected = fs::canonicalize(installation.path(folder)).expect("a folder");
        assert_eq!(
            value(&mut installation.start(line).connect(), "dir"),
            expected.to_string_lossy()
        );
    }
}

#[test]
fn config_set_takes_and_ignores_what_a_start_does() {
    let installation = Installation::new();
    let server = installation.start("redis-server");
    let mut client = server.connect();
    client.check_all(
        "CONFIG SET replica-priority 10 auto-aof-rewrite-percentage 0 rdbcompression no activedefrag yes => OK
         CONFIG SET oom-score-adj yes maxmemory-policy volatile-lrm commandlog-execution-slower-than 7 => OK
         CONFIG SET min-replicas-to-write 0 => OK",
    );
    assert_eq!(value(&mut client, "maxmemory-policy"), "volatile-lru");
    assert_eq!(value(&mut client, "slowlog-log-slower-than"), "7");
    assert!(
        server
            .output()
            .contains("CONFIG SET oom-score-adj is ignored: "),
        "{}",
        server.output()
    );
    let refused = client
        .line("CONFIG SET timeout 5 min-replicas-to-write 1")
        .to_string();
    assert!(
        refused.contains("'min-replicas-to-write') - a single server"),
        "{refused}"
    );
    assert_eq!(value(&mut client, "timeout"), "0");

    let (Some(redis), Some(valkey)) = (Server::start_redis(&[]), Server::start_valkey(&[])) else {
        return;
    };
    for peer in [redis, valkey] {
        for pair in peer.connect().line("CONFIG GET *").items().chunks(2) {
            let reply = client
                .cmd(&["CONFIG", "SET", &pair[0].text(), &pair[1].text()])
                .to_string();
            assert!(!reply.contains("Unknown option"), "{reply}");
        }
    }
}

#[test]
fn a_rewritten_redis_conf_keeps_its_other_lines_and_serves_both_programs() {
    let installation = Installation::new();
    let kept = [
        "# The limit.\n",
        "rdbcompression no\n",
        "databases 64\n",
        "include more.conf\n",
    ];
    let text = format!(
        "maxmemory 1mb\ntimeout 1\n{}MAXMEMORY 200mb\nuser old on",
        kept.concat()
    );
    installation.write("redis.conf", &text);
    installation.write("more.conf", "timeout 200\nsave 5 5\n");
    let password = "a \"b\"\\\nport 1 é";
    let server = installation.start("redis-server redis.conf --maxclients 77");
    let mut client = server.connect();
    client.check_all(
        "CONFIG SET maxmemory 100mb timeout 300 save \"900 1\" => OK
         ACL SETUSER app on >secret ~a'b:* +@read => OK
         ACL DELUSER old => 1",
    );
    assert_eq!(
        client
            .cmd(&["CONFIG", "SET", "requirepass", password])
            .to_string(),
        "OK"
    );
    client.check("CONFIG REWRITE", "OK");
    let written = fs::read_to_string(installation.path("redis.conf")).expect("a file");
    assert!(
        written.contains(&format!("{}maxmemory 104857600\n", kept.concat())),
        "{written}"
    );
    client.check("CONFIG REWRITE", "OK");
    assert_eq!(
        fs::read_to_string(installation.path("redis.conf")).expect("a file"),
        written
    );

    let check = |client: &mut Client| {
        assert_eq!(client.cmd(&["AUTH", password]).to_string(), "OK");
        let values = ["maxmemory", "timeout", "save", "maxclients"].map(|name| value(client, name));
        assert_eq!(values, ["104857600", "300", "900 1", "77"]);
        client.check_all(
            "ACL USERS => [\"app\", \"default\"]\nAUTH app secret => OK\nGET a'b:1 => nil",
        );
    };
    // It takes the directory, so the first server stops without a snapshot only while it runs.
    let successor = installation.start("redis-server redis.conf");
    check(&mut successor.connect());
    if has_redis() {
        // The file has the port of the first server, and the flags that the harness gives to
        // Larder.
        let address = server.address();
        let mut server = server;
        server.terminate();
        drop(successor);
        installation.write("redis.conf", &written.replace("metrics-port 0\n", ""));
        let mut command = Command::new("redis-server");
        let _redis = tool::Background::start(
            command
                .args(["redis.conf", "--logfile", "log"])
                .current_dir(installation.path("")),
        );
        let is_ready = |mut client: Client| client.line("PING").to_string().starts_with("-NOAUTH");
        wait_until("Redis listens", || {
            Client::connect(address).is_ok_and(is_ready)
        });
        check(&mut Client::connect(address).expect("a connection"));
    }
}

#[test]
fn a_rewrite_has_the_primary_and_never_defines_a_user_twice() {
    let installation = Installation::new();
    installation.write("redis.conf", "");
    let server = installation.start("redis-server redis.conf --user ann on");
    let mut client = server.connect();
    let text = || fs::read_to_string(installation.path("redis.conf")).expect("a file");
    client
        .check_all("REPLICAOF 127.0.0.1 1 => OK\nCONFIG SET save \"\" => OK\nCONFIG REWRITE => OK");
    assert!(
        text().contains("replicaof 127.0.0.1 1\n") && text().contains("save \"\"\n"),
        "{}",
        text()
    );
    client.check_all("REPLICAOF NO ONE => OK\nCONFIG REWRITE => OK\nACL SETUSER bob on => OK");
    assert!(
        ["replicaof", "user", "save-on-shutdown"]
            .iter()
            .all(|name| !text().contains(name)),
        "{}",
        text()
    );
    assert!(
        client
            .line("CONFIG REWRITE")
            .to_string()
            .contains("--user would still define some")
    );
}

#[test]
fn a_rewrite_keeps_the_password_that_commands_have_set_or_removed() {
    let installation = Installation::new();
    let line = "REDIS_PASSWORD=old redis-server redis.conf --save ''";
    installation.write("redis.conf", "");
    let server = installation.start(line);
    server
        .connect()
        .check_all("AUTH old => OK\nCONFIG SET requirepass new => OK\nCONFIG REWRITE => OK");
    let server = installation.start(line);
    server
        .connect()
        .check_all("AUTH new => OK\nCONFIG SET requirepass \"\" => OK\nCONFIG REWRITE => OK");
    installation
        .start("redis-server redis.conf")
        .connect()
        .check("GET key", "nil");
}
