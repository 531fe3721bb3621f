//! The ways in from a running Redis: `larder import` into a server or a cluster, and REPLICAOF.

use std::process::Command;

use support::data::{
    assert_equal, contents, fill_all_types, fill_with_noise, info, larder, larder_command,
    pipeline, wait_for_info, wait_for_writes, while_writing,
};
use support::files::directory;
use support::program::larder_path;
use support::server::{Server, reserve_port, wait_until};
use support::tool;
use support::transfer::{NO_DELAY, RunningImport, import_under_load, url};

#[test]
fn an_import_has_every_acknowledged_write_despite_a_lost_connection() {
    let Some(redis) =
        Server::start_redis(&[&NO_DELAY[..], &["--repl-backlog-size", "64mb"]].concat())
    else {
        return;
    };
    let server = Server::start(&[]);
    let expected = import_under_load(&redis, server.address(), || {
        redis.connect().check("CLIENT KILL TYPE replica", "1")
    });
    assert_equal(&contents(&mut server.connect(), 1), &expected);
    server.connect().check("FCALL answer 0", "42");
    assert_eq!(info(&mut redis.connect(), "sync_full"), "1");
}

#[test]
fn a_url_selects_user_database_and_tls() {
    if !tool::is_installed("openssl", &["version"]) {
        return;
    }
    let (_dir, dir) = directory();
    let port = reserve_port().to_string();
    let certificate = format!("{dir}/certificate");
    let key = format!("{dir}/key");
    let request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    assert!(
        tool::run(
            Command::new("openssl").args(request.split(' ')).args([
                "-out",
                &certificate,
                "-keyout",
                &key
            ]),
            b""
        )
        .status
        .success()
    );
    let tls = [
        "--tls-port",
        &port,
        "--tls-cert-file",
        &certificate,
        "--tls-key-file",
        &key,
        "--tls-auth-clients",
        "no",
    ];
    let Some(redis) =
        Server::start_redis(&[&NO_DELAY[..], &tls, &["--repl-diskless-sync", "no"]].concat())
    else {
        return;
    };
    let setup = [
        "SET zero 0",
        "SELECT 5",
        "SET five 5",
        "ACL SETUSER ann on >p@ss ~* +@all",
        "ACL SETUSER default off",
    ];
    pipeline(&mut redis.connect(), setup.map(String::from));
    let server = Server::start(&[]);
    let mut import = larder_command(
        server.address(),
        &[
            "import",
            &format!("rediss://ann:p%40ss@127.0.0.1:{port}/5"),
            "--cut-over",
        ],
    );
    let untrusted = tool::run(&mut import, b"").all();
    assert!(
        untrusted.contains("tls-ca-cert-file") && !untrusted.contains("p%40ss"),
        "{untrusted}"
    );
    let output = tool::run(import.env("SSL_CERT_FILE", &certificate), b"");
    assert!(output.status.success(), "{}", output.all());
    server.connect().check_all("GET five => \"5\"\nDBSIZE => 1");
}

#[test]
fn an_import_stops_if_the_target_is_too_small() {
    let Some(redis) = Server::start_redis(&NO_DELAY) else {
        return;
    };
    fill_with_noise(&mut redis.connect(), 100_000);
    let server = Server::start(&["--maxmemory", "6mb", "--maxmemory-policy", "noeviction"]);
    let output = larder(
        server.address(),
        &["import", &url(redis.address()), "--cut-over"],
    );
    assert!(
        !output.status.success() && output.all().contains("the target is too small"),
        "{}",
        output.all()
    );
    redis.connect().check("SET still writable", "OK");
}

#[test]
fn a_live_import_goes_on_beside_evictions_and_builds_on_no_evicted_key() {
    let Some(redis) = Server::start_redis(&NO_DELAY) else {
        return;
    };
    let mut source = redis.connect();
    source.check_all(
        "SET counter 5 => OK\nRPUSH list a b => 2\nSET token a EX 9000 => OK\nSET idle 1 => OK",
    );
    source.check(
        "EVAL \"for n = 1, 90000 do redis.call('SADD', 'large', 'member:' .. n) end\" 0",
        "nil",
    );
    let server = Server::start(&["--maxmemory", "12mb", "--maxmemory-policy", "allkeys-lru"]);
    let mut import = RunningImport::start(server.address(), &[&url(redis.address())]);
    import.wait_for("following its changes");

    let mut target = server.connect();
    fill_with_noise(&mut target, 200_000);
    target.check("EXISTS counter list token idle large", "0");
    source.check_all("INCR counter => 6\nRPUSH list c => 3\nSET token b KEEPTTL => OK");
    let output = import.cut_over();

    assert!(output.status.success(), "{}", output.all());
    for part in [
        "3 keys are equal",
        "has evicted",
        "2 of them among those compared",
    ] {
        assert!(output.stdout.contains(part), "{}", output.all());
    }
    target.check_all("GET counter => \"6\"\nLLEN list => 3\nPERSIST token => 1");
}

#[test]
fn flushes_and_swaps_of_the_source_are_repeated() {
    let Some(redis) = Server::start_redis(&NO_DELAY) else {
        return;
    };
    let server = Server::start(&["--replicaof", "127.0.0.1", &redis.port()]);
    let mut source = redis.connect();
    let mut client = server.connect();
    wait_for_info(&mut client, "master_link_status", "up");
    for (round, command) in ["SWAPDB 0 1", "FLUSHDB", "FLUSHALL"]
        .into_iter()
        .enumerate()
    {
        pipeline(
            &mut source,
            [
                format!("SET before:{round} 1"),
                command.to_owned(),
                format!("SET after:{round} 1"),
            ],
        );
        wait_until("the last write arrives", || {
            client.line(&format!("EXISTS after:{round}")).integer() == 1
        });
        assert_equal(
            &contents(&mut server.connect(), 2),
            &contents(&mut redis.connect(), 2),
        );
    }
}

/// The target is suspended while the key expires there, as a long lag would do it.
#[test]
fn a_key_that_the_source_has_prolonged_in_time_is_not_lost() {
    let Some(redis) = Server::start_redis(&NO_DELAY) else {
        return;
    };
    let server = Server::start(&["--replicaof", "127.0.0.1", &redis.port()]);
    let mut source = redis.connect();
    let mut client = server.connect();
    wait_for_info(&mut client, "master_link_status", "up");
    wait_until("the source prolongs the key", || {
        pipeline(
            &mut source,
            ["SET session 1 PX 1500", "SET clock 1 PX 1500"].map(String::from),
        );
        wait_until("the key arrives", || {
            client.line("EXISTS clock").integer() == 1 || source.line("EXISTS clock").integer() == 0
        });
        server.signal("STOP");
        let is_prolonged = source.line("EXPIRE session 100000").integer() == 1;
        wait_until("the first TTL ends", || {
            source.line("EXISTS clock").integer() == 0
        });
        server.signal("CONT");
        is_prolonged
    });
    wait_until("the key is back", || {
        client.line("TTL session").integer() > 1_000
    });
}

#[test]
fn replicaof_follows_redis_until_no_one() {
    let Some(redis) = Server::start_redis(&NO_DELAY) else {
        return;
    };
    let server = Server::start(&["--masterauth", "secret"]);
    let mut source = redis.connect();
    let mut client = server.connect();
    fill_all_types(&mut source);
    pipeline(
        &mut source,
        ["SELECT 1", "SET other database", "MOVE other 2", "SELECT 0"].map(String::from),
    );
    client.check("SET replaced 1", "OK");
    while_writing(redis.address(), |writes| {
        wait_for_writes(writes);
        source.check("CONFIG SET requirepass secret", "OK");
        client.check(&format!("REPLICAOF 127.0.0.1 {}", redis.port()), "OK");
        let refusal = client.line("SET a 1").to_string();
        assert!(
            refusal.starts_with("-READONLY") || refusal.starts_with("-LOADING"),
            "{refusal}"
        );
        wait_for_info(&mut client, "master_link_status", "up");
        client.check(
            "SET a 1",
            "-READONLY You can't write against a read only replica.",
        );
        wait_for_writes(writes);
    });
    pipeline(
        &mut source,
        ["SELECT 2", "MOVE other 1", "SELECT 0", "SET last 1"].map(String::from),
    );
    source.check("WAIT 1 30000", "1");
    assert_equal(&contents(&mut client, 3), &contents(&mut source, 3));
    assert!(
        client
            .line("EVAL \"return redis.call('set', 'a', 1)\" 0")
            .to_string()
            .starts_with("-READONLY")
    );
    assert_eq!(client.line("ROLE").items()[3].text(), "connected");
    client.check_all("REPLICAOF NO ONE => OK\nSET a 1 => OK\nGET last => \"1\"");
    wait_for_info(&mut source, "connected_slaves", "0");
}

#[test]
fn a_redis_conf_is_checked_line_by_line() {
    let (_dir, dir) = directory();
    let path = format!("{dir}/redis.conf");
    std::fs::write(
        &path,
        "save 900 1\nsave 60 100\nappendonly yes\nmaxmemory-policy noeviction\npidfile /run/redis\n",
    )
    .expect("a file");
    let checked = tool::run(
        Command::new(larder_path()).args(["--check-config", &path]),
        b"",
    )
    .all();
    let lines: Vec<&str> = checked
        .lines()
        .skip(1)
        .map(|line| line.trim_start_matches(&path))
        .collect();
    assert!(
        lines[0].starts_with(":5: pidfile is ignored")
            && lines[1].starts_with(":3: appendonly: there is no append-only file")
            && lines[2].starts_with(": correct"),
        "{checked}"
    );
    let converted = tool::run(
        Command::new(larder_path()).args(["--import-config", &path]),
        b"",
    )
    .all();
    assert!(
        converted.contains("save = \"900 1 60 100 60 1\""),
        "{converted}"
    );
}
