//! Command lines and files that were written for Redis 8 and Valkey 9.

use std::collections::BTreeMap;
use std::fs;
use std::net::ToSocketAddrs;
use std::path::Path;
use std::process::Command;

use larder::config::param;
use support::program::named_as_redis;
use support::server::{Server, wait_until};
use support::tool;
use tempfile::TempDir;

use crate::server::config::{larder, served, value};

/// The names and values of CONFIG GET *.
fn parameters_of(server: &Server) -> Vec<(String, String)> {
    let reply = server.connect().line("CONFIG GET *");
    reply
        .items()
        .chunks(2)
        .map(|pair| (pair[0].text(), pair[1].text()))
        .collect()
}

fn write(dir: &Path, name: &str, text: &str) -> String {
    let path = dir.join(name);
    fs::write(&path, text).expect("a file");
    path.display().to_string()
}

/// Starts Larder by a link with the name of Redis's program, and waits for the end of its load.
fn start_as_redis(dir: &Path, flags: &[&str]) -> Server {
    let own = ["--bind", "127.0.0.1", "--dir", dir.to_str().expect("UTF-8")];
    let server = Server::start_program(&named_as_redis(dir), &[&own, flags].concat());
    wait_until("the keys are loaded", || {
        server.connect().line("PING").to_string() == "PONG"
    });
    server
}

#[test]
fn each_parameter_of_redis_and_valkey_is_taken_noted_or_refused() {
    let (Some(redis), Some(valkey)) = (Server::start_redis(&[]), Server::start_valkey(&[])) else {
        return;
    };
    let parameters = [parameters_of(&redis), parameters_of(&valkey)].concat();
    assert!(parameters.len() > 400, "{}", parameters.len());
    for (name, default) in parameters {
        let flag = format!("--{name}");
        let store = served(&[&flag, &default], &[])
            .unwrap_or_else(|why| panic!("{flag} {default:?}: {why}"));
        let is_taken = param::find(&name).is_some_and(|param| param.effective);
        let is_renamed = [
            "commandlog-execution-slower-than",
            "commandlog-slow-execution-max-len",
        ]
        .contains(&&*name);
        let said = [store.warnings(), store.notes()].concat().join("\n");
        assert!(
            is_taken || is_renamed || said.contains(&name),
            "{flag} is ignored in silence"
        );
        if let Err(why) = served(&[&flag, "7"], &[]) {
            assert!(
                !why.contains("unknown parameter") && why.lines().count() == 1,
                "{why}"
            );
        }
    }
}

#[test]
fn the_defaults_are_those_of_redis() {
    let dir = TempDir::new().expect("a folder");
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let expected = BTreeMap::from_iter(parameters_of(&redis));
    let set_by_harness = ["bind", "dir", "port"];

    let mut different = Vec::new();
    for (name, value) in parameters_of(&start_as_redis(dir.path(), &[])) {
        let is_different = expected.get(&name).is_some_and(|other| *other != value);
        if is_different && !set_by_harness.contains(&&*name) {
            different.push(name);
        }
    }
    // Larder's cluster has its own way to detect failures.
    assert_eq!(different, ["cluster-node-timeout"]);
}

#[test]
fn a_full_server_delivers_each_job_that_it_has_accepted() {
    const JOBS: usize = 1_000;
    let dir = TempDir::new().expect("a folder");
    let server = start_as_redis(dir.path(), &["--maxmemory", "32mb"]);
    let mut client = server.connect();
    let job = "j".repeat(40_000);

    let accepted = (0..JOBS)
        .take_while(|_| !client.cmd(&["LPUSH", "queue", &job]).is_error())
        .count();
    client.check("LLEN queue", &accepted.to_string());
    assert!((1..JOBS).contains(&accepted), "{accepted}");
    assert_eq!(
        client.line(&format!("LPOP queue {JOBS}")).items().len(),
        accepted
    );
}

#[test]
fn common_command_lines_start_the_server() {
    let mut found = "localhost:0".to_socket_addrs().expect("the name resolves");
    let localhost = match found.any(|address| address.is_ipv6()) {
        true => "127.0.0.1 -::1",
        false => "127.0.0.1",
    };
    for (line, name, expected) in [
        (&["--requirepass pw"][..], "requirepass", "pw"),
        (
            &["--requirepass \"a b\"", "--maxmemory 1mb"],
            "requirepass",
            "a b",
        ),
        (&["--save 60 1 --maxmemory 64Mi"], "maxmemory", "67108864"),
        (
            &["/usr/local/bin/redis-server", "--bind", "localhost"],
            "bind",
            localhost,
        ),
        (
            &["valkey-server", "--log-format", "legacy", "--hz", "1000"],
            "logformat",
            "text",
        ),
        (
            &["--maxmemory-policy", "allkeys-lrm"],
            "maxmemory-policy",
            "allkeys-lru",
        ),
        (
            &["--notify-keyspace-events", "KEAoc"],
            "notify-keyspace-events",
            "AKE",
        ),
        (
            &["--daemonize", "yes", "--daemonize", "no", "-p", "7000"],
            "port",
            "7000",
        ),
        (
            &["--bind", "0.0.0.0", "--bind", "127.0.0.1"],
            "bind",
            "127.0.0.1",
        ),
        (&["--databases", "1000"], "databases", "16"),
        (
            &["--cluster-bus-port-protected-mode", "no", "--port", "7000"],
            "port",
            "7000",
        ),
        (
            &["--tls-protocols", "TLSv1.1 TLSv1.3"],
            "tls-protocols",
            "TLSv1.3",
        ),
    ] {
        let store = served(line, &[]).unwrap_or_else(|why| panic!("{line:?}: {why}"));
        assert_eq!(value(&store, name), expected, "{line:?}");
    }
}

#[test]
fn a_setting_that_protects_the_server_is_never_ignored() {
    for (name, text, cure) in [
        ("rename-command", "FLUSHALL x", "-flushall"),
        ("tls-ciphers", "HIGH", "remove the parameter"),
        ("tls-ca-cert-dir", "/etc/ssl", "tls-ca-cert-file"),
        ("unixsocketgroup", "web", "setgid"),
        ("shutdown-on-sigint", "nosave", "save-on-shutdown"),
        ("daemonize", "yes", "foreground"),
        ("gateway-default-database", "1", "cluster-spread-database"),
        ("include", "/missing.conf", "cannot read"),
    ] {
        let why = served(&[&format!("--{name}"), text], &[]).expect_err(name);
        assert!(
            why.starts_with(&format!("--{name}")) && why.contains(cure),
            "{why}"
        );
    }
    let why = served(&["--min-slaves-to-write", "1"], &[]).expect_err("a single server");
    assert!(
        why.contains("min-replicas-to-write: ") && why.contains("use a cluster"),
        "{why}"
    );
}

#[test]
fn no_message_has_a_secret() {
    let dir = TempDir::new().expect("a folder");
    let files = [
        "requirepass a hush",
        "requirepass \"hush",
        "requirepass = hush",
        "tls-key-file-pass hush",
    ];
    let files: Vec<String> = (0..)
        .zip(files)
        .map(|(at, text)| write(dir.path(), &format!("{at}.conf"), text))
        .collect();
    let mut lines: Vec<Vec<&str>> = vec![
        vec!["--requirpass hush"],
        vec!["--requirpass=hush"],
        vec!["--requirepass", "a", "hush"],
        vec!["--requirepass \"hush"],
        vec!["redis-server --requirepass hush"],
        vec!["--port 1 --requirepass hush --port x"],
        vec!["--tls-key-file-pass", "hush"],
        vec!["--maxmemory", "1gb --requirepass hush"],
        vec!["--save", "60", "1", "requirepass", "hush"],
        vec!["--requirepass:hush"],
        vec![
            "--port",
            "0",
            "--metrics-port",
            "0",
            "--user",
            "ann",
            "on",
            "hush",
        ],
        vec!["--replicaof", "redis://:hush@primary"],
        vec!["import", ":hush@primary:6379"],
        vec!["cli", "-u", "http://:hush@primary"],
    ];
    lines.extend(files.iter().map(|file| vec![file.as_str()]));
    for line in lines {
        let output = larder(&line);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(1) && !said.contains("hush"),
            "{line:?}: {said}"
        );
    }
}

#[test]
fn the_disk_gets_what_redis_would_write() {
    let redis_points = "3600 1 300 100 60 10000";
    for (line, expected) in [
        ("", ["", "", "yes"]),
        ("redis-server", [".", redis_points, "yes"]),
        ("redis-server --save", [".", "", "no"]),
        ("redis-server --save '' --dir /d", ["/d", "", "no"]),
        ("--dir /d --save --save-on-shutdown yes", ["/d", "", "yes"]),
        ("--save 60 1 --save 10 5", [".", "60 1 10 5", "yes"]),
        ("redis-server --save --appendonly yes", [".", "60 1", "yes"]),
        (
            "redis-server --appendonly yes --appendonly no",
            [".", redis_points, "yes"],
        ),
        (
            "redis-server --shutdown-on-sigterm nosave now",
            [".", redis_points, "no"],
        ),
        ("redis-server --cluster-enabled yes", [".", "", "yes"]),
        ("redis-server --cluster-seeds cache", ["", "", "yes"]),
    ] {
        let store = served(&line.split_whitespace().collect::<Vec<_>>(), &[]).expect(line);
        assert_eq!(
            ["dir", "save", "save-on-shutdown"].map(|name| value(&store, name)),
            expected,
            "{line}"
        );
    }
    let store = served(&["redis-server"], &[]).expect("no flags");
    store.set(&[(b"save", b"")]).expect("no save points");
    assert_eq!(value(&store, "save-on-shutdown"), "no");
    let store = served(&["--appendonly", "yes"], &[]).expect("a flag");
    store.set(&[(b"save", b"")]).expect("no save points");
    assert_eq!(
        ["save", "save-on-shutdown"].map(|name| value(&store, name)),
        ["60 1", "yes"]
    );
}

#[test]
fn a_quoted_rule_stays_one_rule() {
    let server = Server::start(&["--user", "ann", "on", ">my nopass", "(+get ~a)"]);
    let mut client = server.connect();
    assert!(client.line("AUTH ann my").is_error());
    client.check_all("AUTH ann \"my nopass\" => OK\nGET a => nil");
    assert!(served(&["--user", "ann", "~a nopass"], &[]).is_err());
}

#[test]
fn keys_survive_a_restart_unless_save_is_empty() {
    let dir = TempDir::new().expect("a folder");
    // The harness passes `--save ""` to programs with this name.
    let mut server = start_as_redis(dir.path(), &[]);
    server.connect().check("SET session secret", "OK");
    assert!(server.terminate().success() && !dir.path().join("dump.rdb").exists());

    let mut server = start_as_redis(dir.path(), &["--appendonly yes"]);
    server.connect().check("SET key value", "OK");
    assert!(server.terminate().success());
    start_as_redis(dir.path(), &["--appendonly yes"])
        .connect()
        .check("GET key", "\"value\"");
}

#[test]
fn an_append_only_file_that_is_ahead_of_the_snapshot_ends_the_start() {
    let dir = TempDir::new().expect("a folder");
    let flags = [
        "--appendonly",
        "yes",
        "--dir",
        dir.path().to_str().expect("UTF-8"),
    ];
    let Some(mut redis) = Server::start_redis(&flags) else {
        return;
    };
    redis.connect().check("SET key value", "OK");
    assert!(redis.terminate().success());
    let why = served(&flags, &[]).expect_err("the keys are in that file only");
    assert!(
        why.contains("appendonlydir may have changes") && why.contains("SHUTDOWN SAVE"),
        "{why}"
    );

    let mut redis = Server::start_program("redis-server", &flags);
    wait_until("Redis has loaded", || {
        redis.connect().line("PING").to_string() == "PONG"
    });
    redis.connect().send_line("SHUTDOWN SAVE");
    assert!(redis.wait_exit().success());
    let server = start_as_redis(dir.path(), &["--appendonly", "yes"]);
    server.connect().check("GET key", "\"value\"");
    assert!(
        server.output().contains("is no longer kept up to date"),
        "{}",
        server.output()
    );
}

#[test]
fn a_redis_conf_is_read_and_converted_with_its_includes() {
    let dir = TempDir::new().expect("a folder");
    let folder = dir.path().display();
    fs::create_dir(dir.path().join("conf.d")).expect("a folder");
    write(
        dir.path(),
        "conf.d/1.conf",
        "requirepass first\nuser ann on >a\n",
    );
    write(
        dir.path(),
        "conf.d/.2.conf",
        "requirepass \"the second\"\r\nuser bob on >b\n",
    );
    let text = format!(
        "# Redis\nbind 0.0.0.0\nactiverehashing yes\nhz 10\ndir {folder}\nlogfile redis.log\npidfile /run/redis.pid\n\
         include conf.d/[!2].conf\ninclude conf.d/.*.conf\ninclude missing/*.conf\n"
    );
    let path = write(dir.path(), "redis.conf", &text);
    let read = served(&[&path], &[]).expect("a redis.conf");
    assert_eq!(value(&read, "requirepass"), "the second");
    assert_eq!(value(&read, "user"), "ann on >a\nbob on >b");
    assert_eq!(value(&read, "logfile"), format!("{folder}/redis.log"));

    let converted = larder(&["--import-config", &path]);
    let toml = write(
        dir.path(),
        "larder.toml",
        &String::from_utf8_lossy(&converted.stdout),
    );
    assert_eq!(
        *served(&[&toml], &[]).expect("the converted file").load(),
        *read.load()
    );
    let notes = String::from_utf8_lossy(&converted.stderr).replace(&path, "");
    let replaced = format!("{folder}/conf.d/.2.conf:1: requirepass: this replaces the password");
    let beginnings = [
        ":7: pidfile is ignored",
        &replaced,
        "Larder needs none of these",
    ];
    assert_eq!(notes.lines().count(), beginnings.len(), "{notes}");
    assert!(
        notes
            .lines()
            .zip(beginnings)
            .all(|(line, start)| line.starts_with(start)),
        "{notes}"
    );
    assert!(notes.ends_with("activerehashing, hz\n"), "{notes}");

    write(dir.path(), "conf.d/3.conf", "include redis.conf\n");
    assert!(served(&[&path], &[]).is_err_and(|why| why.contains("include itself")));
    write(dir.path(), "conf.d/3.conf", "rename-command CONFIG \"\"\n");
    assert_eq!(larder(&["--import-config", &path]).status.code(), Some(1));
}

#[test]
fn the_files_that_redis_and_valkey_rewrite_are_read() {
    for program in ["redis-server", "valkey-server"] {
        if !tool::is_installed(program, &["--version"]) {
            return;
        }
        let dir = TempDir::new().expect("a folder");
        let path = write(dir.path(), "redis.conf", "");
        let socket = dir.path().join("socket");
        let mut command = Command::new(program);
        command
            .args([&path, "--port", "0", "--logfile", "log", "--unixsocket"])
            .arg(&socket)
            .current_dir(&dir);
        let _server = tool::Background::start(&mut command);
        let cli = |line: &str| {
            let words = [
                &["cli", "-s", socket.to_str().expect("UTF-8")][..],
                &Vec::from_iter(line.split(' ')),
            ];
            larder(&words.concat()).status.success()
        };
        wait_until("the server listens", || cli("PING"));
        assert!(cli("ACL SETUSER app on >secret ~app:* +@all -failover"));
        assert!(cli("CONFIG SET maxmemory 100mb") && cli("CONFIG REWRITE"));
        let store = served(&[&path], &[]).unwrap_or_else(|why| panic!("{program}: {why}"));
        assert_eq!(value(&store, "maxmemory"), "104857600");
        let users = store
            .load()
            .user
            .0
            .iter()
            .map(|line| format!("--user={line}"))
            .collect::<Vec<_>>();
        let server = Server::start(&users.iter().map(String::as_str).collect::<Vec<_>>());
        server.connect().check("AUTH app secret", "OK");
    }
}
