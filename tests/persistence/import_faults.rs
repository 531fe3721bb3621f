//! An import is right, or it fails and says why: with lag, few permissions, TLS, and sources that
//! change or attack.

use std::io::Write;
use std::net::TcpListener;
use std::process::Command;

use support::data::{fill_strings, info, larder, larder_command, pipeline, wait_for_info};
use support::differential::{assert_same, lasting_keys, wait_for_replicas};
use support::files::directory;
use support::frame::Frame;
use support::sample_data::LIBRARY;
use support::server::{Server, reserve_port, wait_until};
use support::tool;
use support::transfer::{
    NO_DELAY, REPLICATION_LOGIN, REPLICATION_USER, RunningImport, assert_fails, replication_url,
    url,
};

/// A Redis with the user of [`REPLICATION_USER`].
fn start_source() -> Option<Server> {
    let source = Server::start_redis(&NO_DELAY)?;
    source.connect().check(REPLICATION_USER, "OK");
    Some(source)
}

/// A Larder that follows the stream of `source`.
fn start_replica(source: &Server, flags: &[&str]) -> Server {
    let replica = Server::start(&[&["--replicaof", "127.0.0.1", &source.port()], flags].concat());
    wait_for_info(&mut replica.connect(), "master_link_status", "up");
    wait_for_replicas(source, &[&replica]);
    replica
}

#[test]
fn keys_of_redis_whose_ttl_is_shorter_than_the_lag_keep_their_values() {
    if let Some(source) = Server::start_redis(&NO_DELAY) {
        follow_with_lag(source);
    }
}

#[test]
fn keys_of_valkey_whose_ttl_is_shorter_than_the_lag_keep_their_values() {
    if let Some(source) = Server::start_valkey(&NO_DELAY) {
        follow_with_lag(source);
    }
}

/// The clocks of the targets are an hour ahead, which has the effect of that lag.
fn follow_with_lag(source: Server) {
    source.connect().check(REPLICATION_USER, "OK");
    let replica = start_replica(&source, &REPLICATION_LOGIN);
    let server = Server::start(&[]);
    let mut import = RunningImport::start(
        server.address(),
        &[&replication_url(source.address()), "--pause", "0"],
    );
    import.wait_for("following its changes");
    let targets = [&replica, &server];
    wait_for_replicas(&source, &targets);
    for target in targets {
        target.connect().advance_clock(3_600_000);
    }
    let short = [
        "SET n 5 EX 900",
        "SET gone 1 EX 900",
        "HSET h a 1 b 2",
        "HEXPIRE h 900 FIELDS 1 a",
        "SADD s a",
        "EXPIRE s 900",
    ];
    pipeline(&mut source.connect(), short.map(String::from));
    wait_for_replicas(&source, &targets);
    for target in targets {
        target
            .connect()
            .check_all("EXISTS n s gone => 0\nHEXISTS h a => 0");
    }
    let later = [
        "INCR n",
        "EXPIRE n 90000",
        "HINCRBY h a 1",
        "HPERSIST h FIELDS 1 a",
        "SUNIONSTORE computed s",
    ];
    pipeline(&mut source.connect(), later.map(String::from));
    wait_for_replicas(&source, &targets);
    import.finish();
    replica.connect().check("REPLICAOF NO ONE", "OK");
    for target in targets {
        let mut client = target.connect();
        client.check_all("GET n => \"6\"\nHGET h a => \"2\"\nSCARD computed => 1");
        wait_for_info(&mut client, "expired_keys", "2");
    }
}

#[test]
fn expired_keys_stay_until_the_last_import_source_has_left() {
    let server = Server::start_with_stopped_clock(&[]);
    let mut reader = server.connect();
    let mut sources = [server.connect(), server.connect(), server.connect()];
    for source in &mut sources {
        source.check_all("CLIENT IMPORT-SOURCE ON => OK\nCLIENT IMPORT-SOURCE ON => OK");
    }
    reader.check("SET k v PX 1", "OK");
    reader.advance_clock(10);
    sources[0].check_all("CLIENT IMPORT-SOURCE OFF => OK\nEXISTS k => 0");
    sources[1].check_all("RESET => RESET\nEXISTS k => 0");
    reader.check("EXISTS k", "0");
    sources[2].check("GET k", "\"v\"");
    drop(sources);
    wait_for_info(&mut reader, "expired_keys", "1");
}

#[test]
fn a_missing_permission_is_named() {
    let Some(source) = start_source() else { return };
    let replica = start_replica(&source, &REPLICATION_LOGIN);
    let server = Server::start(&[]);
    let url = replication_url(source.address());
    assert_fails(
        &larder(server.address(), &["import", &url, "--cut-over"]),
        "use --pause 0",
    );
    let mut import = RunningImport::start(server.address(), &[&url, "--pause", "0"]);
    import.wait_for("following its changes");
    // Larder lacks this command.
    source
        .connect()
        .check_all("XADD k 1-1 f v => \"1-1\"\nXDELEX k IDS 1 1-1 => [1]");
    assert_fails(&import.cut_over(), "+dump");
    wait_for_replicas(&source, &[&replica]);
    replica.connect().check_all("TYPE k => stream\nXLEN k => 0");
    assert!(replica.output().contains("+dump"), "{}", replica.output());
}

#[test]
fn a_replica_whose_link_has_failed_is_not_healthy() {
    let Some(source) = start_source() else { return };
    let replica = start_replica(&source, &["--maxmemory", "6mb", "--compression", "no"]);
    assert!(larder(replica.address(), &["healthcheck"]).status.success());
    source
        .connect()
        .check("DEBUG POPULATE 100 key 200000", "OK");
    source.connect().check("DEBUG CHANGE-REPL-ID", "OK");
    source.connect().check("CLIENT KILL TYPE replica", "1");
    wait_until("the link fails", || {
        !info(&mut replica.connect(), "master_link_error").is_empty()
    });
    assert_fails(
        &larder(replica.address(), &["healthcheck"]),
        "the target is too small",
    );
}

#[test]
fn an_import_fails_if_its_snapshot_is_cut() {
    let Some(source) = start_source() else { return };
    let mut admin = source.connect();
    admin.check("DEBUG POPULATE 1000 key 20000", "OK");
    admin.check(
        "CONFIG SET rdbcompression no rdb-key-save-delay 100000",
        "OK",
    );
    let server = Server::start(&[]);
    let import = RunningImport::start(server.address(), &[&url(source.address())]);
    wait_until("the first keys arrive", || {
        server.connect().line("DBSIZE").integer() > 0
    });
    admin.check("CONFIG SET rdb-key-save-delay 0", "OK");
    admin.check("CLIENT KILL TYPE replica", "1");
    assert_fails(
        &import.cut_over(),
        "cannot continue after a lost connection",
    );
}

#[test]
fn the_comparison_covers_all_keys_or_names_its_share() {
    let Some(source) = start_source() else { return };
    fill_strings(&mut source.connect(), 5_000, 'a');
    for url in [url(source.address()), replication_url(source.address())] {
        let server = Server::start(&[]);
        let mut import = RunningImport::start(
            server.address(),
            &[&url, "--pause", "0", "--compare", "600"],
        );
        import.wait_for("following its changes");
        server.connect().check("SET key:1234 other", "OK");
        assert_fails(&import.cut_over(), "the key 'key:1234' differs");
        let partial = larder(
            server.address(),
            &[
                "import",
                &url,
                "--cut-over",
                "--pause",
                "0",
                "--compare",
                "0",
            ],
        );
        assert!(
            partial.status.success() && partial.stdout.contains(" % of all"),
            "{}",
            partial.all()
        );
    }
}

/// One self-signed certificate without a host name serves as CA, server and client.
#[test]
fn a_source_with_the_default_tls_settings_is_followed() {
    if !tool::is_installed("openssl", &["version"]) {
        return;
    }
    let (_dir, dir) = directory();
    let create = |name: &str| {
        let [certificate, key] = ["crt", "key"].map(|ending| format!("{dir}/{name}.{ending}"));
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test";
        let mut openssl = Command::new("openssl");
        let created = tool::run(
            openssl
                .args(request.split(' '))
                .args(["-out", &certificate, "-keyout", &key]),
            b"",
        );
        assert!(created.status.success(), "{}", created.all());
        (certificate, key)
    };
    let (certificate, key) = create("own");
    let (other, _) = create("other");
    let port = reserve_port().to_string();
    let files = [
        "--tls-cert-file",
        &certificate,
        "--tls-key-file",
        &key,
        "--tls-ca-cert-file",
        &certificate,
    ];
    let Some(source) =
        Server::start_redis(&[&NO_DELAY[..], &["--tls-port", &port], &files].concat())
    else {
        return;
    };
    let replica = Server::start(
        &[
            &[
                "--replicaof",
                "127.0.0.1",
                &port,
                "--tls-replication",
                "yes",
            ],
            &files[..],
        ]
        .concat(),
    );
    wait_for_replicas(&source, &[&replica]);

    let server = Server::start(&[]);
    let mut import = larder_command(
        server.address(),
        &[
            "import",
            &format!("rediss://127.0.0.1:{port}"),
            "--cut-over",
        ],
    );
    import
        .env("LARDER_TLS_CERT_FILE", &certificate)
        .env("LARDER_TLS_KEY_FILE", &key);
    assert_fails(
        &tool::run(import.env("LARDER_TLS_CA_CERT_FILE", &other), b""),
        "tls-ca-cert-file",
    );
    let output = tool::run(import.env("LARDER_TLS_CA_CERT_FILE", &certificate), b"");
    assert!(
        output.stdout.contains("1 key is equal, and none differs"),
        "{}",
        output.all()
    );

    let mut estimate = Command::new(import.get_program());
    estimate.args([
        "estimate",
        &format!("rediss://127.0.0.1:{port}"),
        "--source-cacert",
        &certificate,
    ]);
    let output = tool::run(
        estimate
            .env("LARDER_TLS_CERT_FILE", &certificate)
            .env("LARDER_TLS_KEY_FILE", &key),
        b"",
    );
    assert!(
        output.stdout.contains("when the cache is warm"),
        "{}",
        output.all()
    );
}

#[test]
fn the_stream_cannot_administer_the_target() {
    let Some(source) = start_source() else { return };
    let script = "EVAL \"return redis.call('SET', 'scripted', 1)\" 1 k".to_owned();
    let migrate = format!("MIGRATE 127.0.0.1 {} mark 1 1000", source.port());
    for (command, name) in [(script, "EVAL"), (migrate, "MIGRATE")] {
        let server = Server::start(&[]);
        let mut import = RunningImport::start(server.address(), &[&url(source.address())]);
        import.wait_for("following its changes");
        source
            .connect()
            .check("DEBUG REPLICATE CONFIG SET requirepass stolen", "OK");
        wait_for_replicas(&source, &[&server]);
        source
            .connect()
            .check(&format!("DEBUG REPLICATE {command}"), "OK");
        assert_fails(&import.cut_over(), &format!("the source ran {name}"));
        server.connect().check("EXISTS scripted", "0");
    }
}

#[test]
fn a_huge_reply_of_the_source_is_not_decoded() {
    const LINES: usize = 2_000_000;
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
    let address = listener.local_addr().expect("an address");
    let answer = || {
        let (mut socket, _) = listener.accept().expect("a connection");
        // The reader may close the connection before the end.
        let _ = socket.write_all(format!("*{LINES}\r\n{}", "+\r\n".repeat(LINES)).as_bytes());
        socket
    };
    let server = Server::start(&[]);
    let import = RunningImport::start(server.address(), &[&url(address)]);
    let socket = answer();
    // The end of the stream answers all further requests.
    socket
        .shutdown(std::net::Shutdown::Write)
        .expect("an open socket");
    assert_fails(&import.cut_over(), "the reply exceeds 1048576 lines");
    server
        .connect()
        .check(&format!("REPLICAOF 127.0.0.1 {}", address.port()), "OK");
    let _socket = answer();
    wait_until("the reply is refused", || {
        server.output().contains("the reply exceeds 65536 bytes")
    });
}

#[test]
fn a_replica_follows_messages_restored_functions_and_swaps() {
    let Some(source) = start_source() else { return };
    let replica = start_replica(&source, &[]);
    let mut admin = source.connect();
    let mut subscriber = replica.connect();
    subscriber.line("SUBSCRIBE news");
    admin.check("PUBLISH news today", "0");
    assert_eq!(subscriber.receive().items()[2].text(), "today");

    admin.cmd(&["FUNCTION", "LOAD", LIBRARY]);
    let Frame::Bulk(payload) = admin.line("FUNCTION DUMP") else {
        panic!("no payload")
    };
    admin.check("FUNCTION FLUSH", "OK");
    assert!(
        !admin
            .cmd(&[&b"FUNCTION"[..], b"RESTORE", &payload])
            .is_error()
    );
    wait_for_replicas(&source, &[&replica]);
    assert!(
        replica
            .connect()
            .line("FUNCTION LIST")
            .to_string()
            .contains("answers")
    );

    // Larder lacks XDELEX, and copies its key by value.
    pipeline(
        &mut admin,
        [
            "XADD s 1-1 f v",
            "XDELEX s IDS 1 1-1",
            "MSETEX 1 k v EX 90000",
            "DEL mark",
            "SWAPDB 0 1",
            "SET mark 100",
        ]
        .map(String::from),
    );
    wait_for_replicas(&source, &[&replica]);
    wait_for_info(&mut replica.connect(), "master_link_status", "up");
    assert_same(
        "the replica",
        &lasting_keys(&mut replica.connect(), 2),
        &lasting_keys(&mut admin, 2),
    );
}

#[test]
fn a_file_with_commands_after_its_snapshot_is_refused() {
    let (_dir, dir) = directory();
    let path = format!("{dir}/appendonly.aof");
    let snapshot = b"REDIS0009\xfe\x00\x00\x01k\x01v\xff\0\0\0\0\0\0\0\0";
    let server = Server::start(&[]);
    std::fs::write(
        &path,
        [&snapshot[..], b"*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n"].concat(),
    )
    .expect("a file");
    assert_fails(
        &larder(server.address(), &["import", &path]),
        "bytes after the end",
    );
    server.connect().check("DBSIZE", "0");
    std::fs::write(&path, snapshot).expect("a file");
    assert_eq!(
        larder(server.address(), &["import", &path]).stdout,
        "imported 1 key\n"
    );
}

#[test]
fn a_wrong_target_or_source_is_refused_before_any_write() {
    let Some(source) = Server::start_redis(&NO_DELAY) else {
        return;
    };
    source.connect().check_all("SELECT 3 => OK\nSET k v => OK");
    let replica = start_replica(&source, &[]);
    let server = Server::start(&[]);
    let redis = url(source.address());
    let refused = |target: &Server, words: &[&str], reason: &str| {
        assert_fails(
            &larder(
                target.address(),
                &[&["import", "--cut-over"], words].concat(),
            ),
            reason,
        );
    };
    refused(&source, &[&redis], "is not a Larder server");
    refused(&server, &[&url(server.address())], "is also the source");
    refused(&server, &[&url(replica.address())], "is a replica");
    refused(
        &server,
        &[&redis, &url(replica.address())],
        "nodes of one cluster",
    );
    refused(
        &server,
        &[&format!("{redis}/1"), &format!("{redis}/2")],
        "different databases",
    );
    let mut client = server.connect();
    client.check("ACL SETUSER default -select", "OK");
    refused(&server, &[&redis], "refuses SELECT");
    client.check("DBSIZE", "0");
}

#[test]
fn a_skipped_key_loses_its_old_value_and_changes_the_exit_code() {
    let Some(source) = Server::start_redis(&NO_DELAY) else {
        return;
    };
    source.connect().check("SET k old", "OK");
    let server = Server::start(&[]);
    let mut import = RunningImport::start(server.address(), &[&url(source.address())]);
    import.wait_for("following its changes");
    source
        .connect()
        .check_all("ARSET array 0 x => 1\nRENAME array k => OK");
    let output = import.cut_over();
    assert!(
        output.status.code() == Some(2) && output.stdout.contains("skipped keys"),
        "{}",
        output.all()
    );
    server.connect().check("EXISTS k", "0");
}

#[test]
fn a_replica_stops_at_an_eviction_that_short_commands_cause() {
    let Some(source) = Server::start_redis(&NO_DELAY) else {
        return;
    };
    let replica = start_replica(&source, &["--maxmemory", "8mb"]);
    pipeline(
        &mut source.connect(),
        (0..40).map(|number| format!("SETRANGE key:{number} 500000 x")),
    );
    wait_until("the link fails", || {
        info(&mut replica.connect(), "master_link_error").contains("too small")
    });
}
