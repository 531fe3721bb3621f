//! The ways back to Redis: a Redis as a replica, `redis-cli --rdb`, and `larder export`.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use support::client::Client;
use support::data::{
    assert_equal, contents, field_ttls, fill_all_types, fill_field_ttls, fill_strings, info,
    larder, start_loaded, wait_for_info, wait_for_writes, while_writing,
};
use support::files::directory;
use support::server::{Server, reserve_port, wait_until};
use support::tool;
use support::transfer::follow;

/// The magic word and the RDB version of the `dump.rdb` in a directory.
fn header(dir: &str) -> String {
    fs::read(format!("{dir}/dump.rdb")).expect("a file")[..9]
        .escape_ascii()
        .to_string()
}

/// Sends the commands of a replica with further options of REPLCONF. Returns the reply to PSYNC.
fn introduce(client: &mut Client, options: &str) -> String {
    client.check(&format!("REPLCONF capa eof capa psync2 {options}"), "OK");
    client.send_line("PSYNC ? -1");
    client.reply().to_string()
}

#[test]
fn redis_replicates_a_server_under_load() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let server = Server::start(&[]);
    let mut client = server.connect();
    let mut replica = redis.connect();
    fill_all_types(&mut client);
    while_writing(server.address(), |writes| {
        replica.check(&format!("REPLICAOF 127.0.0.1 {}", server.port()), "OK");
        wait_for_info(&mut replica, "master_link_status", "up");
        wait_for_writes(writes);
    });
    client.check_all("SELECT 1 => OK\nSET other database => OK");
    let expected = contents(&mut client, 2);
    wait_until("the replica has all changes", || {
        contents(&mut replica, 2) == expected
    });
    assert!(
        replica
            .line("FUNCTION LIST")
            .to_string()
            .contains("answers")
    );
    assert!(
        info(&mut client, "slave0")
            .starts_with(&format!("ip=127.0.0.1,port={},state=online", redis.port()))
    );
    server.connect().check(
        "PSYNC ? -1",
        "-ERR snapshots are sent without a length: send REPLCONF CAPA EOF first",
    );
    server
        .connect()
        .check("REPLCONF listening-port 1 capa eof", "OK");

    client.check_all("FUNCTION FLUSH => OK\nFLUSHALL => OK\nSET after flush => OK");
    wait_until("the replica has a new snapshot", || {
        replica.line("DBSIZE").to_string() == "1"
    });
    assert!(replica.line("FUNCTION LIST").items().is_empty());
    replica.check("REPLICAOF NO ONE", "OK");
    wait_for_info(&mut client, "connected_slaves", "0");
}

#[test]
fn redis_cli_fetches_a_snapshot() {
    if !tool::is_installed("redis-cli", &["--version"]) {
        return;
    }
    let server = Server::start(&[]);
    let (_dir, dir) = directory();
    fill_all_types(&mut server.connect());
    let fetched = tool::run(
        Command::new("redis-cli").args(["-p", &server.port(), "--rdb", &format!("{dir}/dump.rdb")]),
        b"",
    );
    assert!(fetched.status.success(), "{}", fetched.all());
    assert_equal(
        &contents(&mut start_loaded(&["--dir", &dir]).connect(), 1),
        &contents(&mut server.connect(), 1),
    );
}

#[test]
fn replicas_get_field_ttls_in_the_snapshot_and_after_it() {
    for peer in [Server::start_redis(&[]), Server::start_valkey(&[])]
        .into_iter()
        .flatten()
    {
        let server = Server::start(&[]);
        let mut client = server.connect();
        fill_field_ttls(&mut client, "before");
        let mut replica = follow(&peer, server.address());
        fill_field_ttls(&mut client, "after");
        client.check("WAIT 1 0", "1");
        for prefix in ["before", "after"] {
            assert_eq!(
                field_ttls(&mut replica, prefix),
                field_ttls(&mut client, prefix)
            );
        }
        assert_equal(&contents(&mut replica, 1), &contents(&mut client, 1));
    }
}

/// Without this capability, Redis 8 introduces itself as Redis 7.0 does. That one would skip the
/// hash and stay connected.
#[test]
fn the_first_field_ttl_brings_an_unknown_replica_a_snapshot_of_a_later_version() {
    let (_dir, dir) = directory();
    let flags = ["--repl-rdb-channel", "no", "--dir", &dir];
    let Some(redis) = Server::start_redis(&flags) else {
        return;
    };
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.check("HSET session user ada token 1", "2");
    let mut replica = follow(&redis, server.address());
    assert_eq!(header(&dir), "REDIS0010");
    client.check("HPEXPIREAT session 9000000000000 FIELDS 1 token", "[1]");
    let mut expiry = || {
        replica
            .line("HPEXPIRETIME session FIELDS 1 token")
            .to_string()
    };
    wait_until("the replica has the TTL", || expiry() == "[9000000000000]");
    assert_eq!(header(&dir), "REDIS0012");
    let warning = "must be Redis 7.4 or later, because hash fields have a TTL in \"session\"";
    wait_until("the log names the key", || {
        server.output().contains(warning)
    });
}

#[test]
fn valkey_8_is_refused_with_the_names_of_the_hashes_that_it_cannot_load() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.check("HSET session user ada token 1", "2");
    let mut replica = server.connect();
    assert!(introduce(&mut replica, "version 8.1.3").contains("FULLRESYNC"));
    replica.send_line("REPLCONF ACK 0");
    wait_until("the replica is online", || {
        info(&mut client, "slave0").contains("state=online")
    });
    client.check("HPEXPIREAT session 9000000000000 FIELDS 1 token", "[1]");
    wait_for_info(&mut client, "connected_slaves", "0");
    assert_eq!(
        introduce(&mut server.connect(), "version 8.1.3"),
        "-NOMASTERLINK hash fields have a TTL in \"session\": use Valkey 9 or later, or remove these TTLs with \
         HPERSIST"
    );
    client.check("HPERSIST session FIELDS 1 token", "[1]");
    assert!(introduce(&mut server.connect(), "version 8.1.3").contains("FULLRESYNC"));
}

/// Redis 7.0 and 7.2 close the connection at the header, and connect again at once.
#[test]
fn an_unknown_replica_that_has_not_loaded_field_ttls_is_refused_with_their_keys() {
    let server = Server::start(&[]);
    server
        .connect()
        .check_all("HSET session token 1 => 1\nHEXPIRE session 100000 FIELDS 1 token => [1]");
    assert!(introduce(&mut server.connect(), "").contains("FULLRESYNC"));
    let refusal =
        "-NOMASTERLINK hash fields have a TTL in \"session\", and the last snapshot was not loaded";
    wait_until("the replica is refused", || {
        introduce(&mut server.connect(), "").starts_with(refusal)
    });
}

#[test]
fn a_refused_replica_tells_its_clients() {
    let primary = Server::start(&[]);
    primary.connect().check("SET key value", "OK");
    let first = Server::start(&[]);
    let mut of_first = follow(&first, primary.address());
    let second = Server::start(&[]);
    let mut client = second.connect();
    let replicate = format!("REPLICAOF 127.0.0.1 {}", primary.port());
    let is_refused = |client: &mut Client, line: &str| {
        let reply = client.line(line).to_string();
        reply.starts_with("-MASTERDOWN") && reply.contains("has a replica already")
    };

    client.check(&replicate, "OK");
    wait_until("it is refused", || is_refused(&mut client, "PING"));
    for line in ["GET key", "DBSIZE", "EVAL \"return 1\" 0"] {
        assert!(is_refused(&mut client, line), "{line}");
    }
    assert!(info(&mut client, "master_link_error").contains("has a replica already"));
    assert!(!larder(second.address(), &["healthcheck"]).status.success());

    client.check_all("REPLICAOF NO ONE => OK\nPING => PONG\nDBSIZE => 0");
    client.check(&replicate, "OK");
    wait_until("it is refused again", || is_refused(&mut client, "PING"));

    of_first.check("REPLICAOF NO ONE", "OK");
    wait_for_info(&mut client, "master_link_status", "up");
    client.check_all("PING => PONG\nGET key => \"value\"");
}

/// After a refusal with ERR, Redis would send SYNC, and could then wait forever for the end of the
/// snapshot.
#[test]
fn a_second_replica_waits_for_the_end_of_the_first() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let server = Server::start(&[]);
    let mut first = server.connect();
    assert!(introduce(&mut first, "").contains("FULLRESYNC"));
    let mut second = redis.connect();
    second.check(&format!("REPLICAOF 127.0.0.1 {}", server.port()), "OK");
    wait_until("Redis logs the refusal", || {
        redis.output().contains("has a replica already")
    });
    drop(first);
    wait_for_info(&mut second, "master_link_status", "up");
    assert!(
        !redis.output().contains("Retrying with SYNC"),
        "{}",
        redis.output()
    );
}

#[test]
fn an_export_has_field_ttls_in_the_format_of_its_reader() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    let (_dir, dir) = directory();
    let file = format!("{dir}/dump.rdb");
    let export = |flags: &[&str]| larder(server.address(), &[&["export", &file], flags].concat());
    client.check("SET plain value", "OK");
    assert!(export(&["--for", "valkey"]).status.success());
    assert_eq!(header(&dir), "REDIS0010");

    fill_field_ttls(&mut client, "hash");
    let refused = export(&[]);
    assert!(!refused.status.success());
    for text in [
        "\"hash:3\"",
        "\"hash:600\"",
        "\"hash:9000\"",
        "--for valkey",
    ] {
        assert!(refused.stderr.contains(text), "{}", refused.all());
    }
    assert_eq!(header(&dir), "REDIS0010", "the earlier file stays");

    let start_peer = [Server::start_redis, Server::start_valkey];
    for ((reader, version), start_peer) in [("redis", "REDIS0012"), ("valkey", "VALKEY080")]
        .into_iter()
        .zip(start_peer)
    {
        let exported = export(&["--for", reader]);
        assert!(
            exported.stdout.contains("exported 4 keys"),
            "{}",
            exported.all()
        );
        assert_eq!(header(&dir), version);
        for loader in start_peer(&["--dir", &dir])
            .into_iter()
            .chain([Server::start(&["--dir", &dir])])
        {
            let mut loaded = loader.connect();
            wait_for_info(&mut loaded, "loading", "0");
            assert_eq!(
                field_ttls(&mut loaded, "hash"),
                field_ttls(&mut client, "hash")
            );
            assert_equal(&contents(&mut loaded, 1), &contents(&mut client, 1));
        }
    }
}

#[test]
fn a_snapshot_names_the_lowest_version_that_holds_its_keys() {
    let (_dir, dir) = directory();
    let server = Server::start(&["--dir", &dir]);
    let mut client = server.connect();
    for (command, version) in [
        ("HSET session token 1", "REDIS0010"),
        ("HEXPIRE session 100000 FIELDS 1 token", "REDIS0012"),
        ("HPERSIST session FIELDS 1 token", "REDIS0010"),
    ] {
        client.line(command);
        client.check("SAVE", "OK");
        assert_eq!(header(&dir), version, "{command}");
    }
}

#[test]
fn a_snapshot_starts_again_if_it_meets_the_first_field_ttl() {
    let (_dir, dir) = directory();
    let server = Server::start(&["--dir", &dir, "--save-max-rate", "1kb"]);
    let mut client = server.connect();
    fill_strings(&mut client, 20_000, 'v');
    client.line("BGSAVE");
    wait_until("the snapshot has begun", || {
        info(&mut client, "current_save_keys_processed") != "0"
    });
    // The slot of this key is the last one.
    client.check("HSET {39296} token 1", "1");
    client.check_all(
        "HEXPIRE {39296} 100000 FIELDS 1 token => [1]\nCONFIG SET save-max-rate 0 => OK",
    );
    wait_for_info(&mut client, "rdb_bgsave_in_progress", "0");
    assert_eq!(header(&dir), "REDIS0012");
}

#[test]
fn subscribers_of_a_replica_get_messages_after_the_writes_before_them() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let server = Server::start(&[]);
    let mut client = server.connect();
    let mut replica = follow(&redis, server.address());
    let mut subscriber = redis.connect();
    subscriber.check("SUBSCRIBE news", r#"["subscribe", "news", 1]"#);
    subscriber.check("SSUBSCRIBE local", r#"["ssubscribe", "local", 1]"#);
    fill_strings(&mut client, 20_000, 'v');
    client.check_all("PUBLISH news filled => 0\nSPUBLISH local too => 0");
    subscriber.expect(r#"["message", "news", "filled"]"#);
    replica.check("DBSIZE", "20000");
    subscriber.expect(r#"["smessage", "local", "too"]"#);
}

#[test]
fn wait_counts_a_redis_replica_when_it_has_the_writes() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let server = Server::start(&[]);
    let mut client = server.connect();
    let mut replica = follow(&redis, server.address());
    fill_strings(&mut client, 20_000, 'v');
    client.check("WAIT 1 0", "1");
    replica.check("DBSIZE", "20000");
    redis.signal("STOP");
    // The signal takes effect a little later.
    wait_until("a stopped replica does not count", || {
        client.line("INCR counter");
        client.line("WAIT 1 100").integer() == 0
    });
    client.send_line("WAIT 1 0");
    redis.signal("KILL");
    client.expect("0");
}

#[test]
fn hello_names_the_role() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    for (primary, role) in [("127.0.0.1 1", "replica"), ("NO ONE", "master")] {
        client.check(&format!("REPLICAOF {primary}"), "OK");
        let hello = client.line("HELLO").to_string();
        assert!(hello.contains(&format!("\"role\", \"{role}\"")), "{hello}");
    }
}

#[test]
fn the_gateway_of_a_single_server_has_all_keys_and_exports_them() {
    let port = reserve_port();
    let server = Server::start(&["--gateway-port", &port.to_string()]);
    fill_strings(&mut server.connect(), 100, 'x');
    let (_dir, dir) = directory();
    let gateway = SocketAddr::new(server.address().ip(), port);
    let output = larder(gateway, &["export", &format!("{dir}/dump.rdb")]);
    assert!(
        output.stdout.starts_with("exported 100 keys"),
        "{}",
        output.all()
    );
}
