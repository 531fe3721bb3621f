//! A snapshot that an append-only file beside it has outdated is never served.

use std::fs::{self, File};
use std::time::{Duration, SystemTime};

use support::server::{Server, wait_until};
use support::tool;

use crate::server::redis_names::Installation;

/// Writes of all types, with each kind of state that only an exact comparison covers.
const WRITES: [&str; 15] = [
    "SET text old EX 5000",
    "INCR counter",
    "RPUSH list a b c",
    "SADD set a 1",
    "ZADD ranks 1.5 a 2 b",
    "PFADD visitors a b c",
    "HSET hash a 1 b 2",
    "HEXPIRE hash 5000 FIELDS 1 a",
    "XADD stream * a 1",
    "XADD stream MAXLEN ~ 100 * b 2",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group ann COUNT 1 STREAMS stream >",
    "XREADGROUP GROUP group ann STREAMS stream 0",
    "EVAL \"redis.call('SELECT', 3) redis.call('SET', 'a', 1) redis.call('LPUSH', 'b', 1)\" 0",
    "FUNCTION LOAD \"#!lua name=l\\nredis.register_function('f', function() return 1 end)\"",
];

/// Starts Redis or Valkey in the folder of an installation, and writes keys to the base and the
/// increment of its file.
fn start_with_keys(program: &str, installation: &Installation) -> Server {
    let dir = installation.path("");
    let flags = [
        "--appendonly",
        "yes",
        "--aof-timestamp-enabled",
        "yes",
        "--dir",
        &dir.to_string_lossy(),
    ];
    let server = Server::start_program(program, &flags);
    let mut client = server.connect();
    wait_until("the server has started", || {
        !client.line("SET first 1").is_error()
    });
    for (at, line) in WRITES.iter().enumerate() {
        assert!(!client.line(line).is_error(), "{line}");
        if at == 2 {
            client.line("BGREWRITEAOF");
            wait_until("the base is written", || {
                client
                    .line("INFO persistence")
                    .text()
                    .contains("aof_rewrite_in_progress:0")
            });
        }
    }
    server
}

#[test]
fn a_write_just_before_the_last_snapshot_is_served() {
    for program in ["redis-server", "valkey-server"] {
        if !tool::is_installed(program, &["--version"]) {
            return;
        }
        let installation = Installation::new();
        let mut peer = start_with_keys(program, &installation);
        peer.connect().send_raw(b"SET last 1\r\nSHUTDOWN SAVE\r\n");
        assert!(peer.wait_exit().success());
        // The second start has Larder's own snapshot.
        for last in ["2", "3"] {
            let mut server = installation.start(&format!("{program} --appendonly yes"));
            server.connect().check("INCR last", last);
            assert!(server.terminate().success());
        }
    }
}

#[test]
fn a_write_just_after_the_beginning_of_the_snapshot_ends_the_start() {
    if !tool::is_installed("redis-server", &["--version"]) {
        return;
    }
    for write in [
        "INCR counter",
        "EXPIRE text 9000",
        "HEXPIRE hash 9000 FIELDS 1 a",
        "XREADGROUP GROUP group ann STREAMS stream >",
        "FUNCTION FLUSH",
    ] {
        let installation = Installation::new();
        let redis = start_with_keys("redis-server", &installation);
        let mut client = redis.connect();
        client.send_raw(format!("BGSAVE\r\n{write}\r\n").as_bytes());
        assert!(
            !client.reply().is_error() && !client.reply().is_error(),
            "{write}"
        );
        wait_until("the snapshot is saved", || {
            client
                .line("INFO persistence")
                .text()
                .contains("rdb_bgsave_in_progress:0")
        });
        drop(redis);
        // Without `appendonly yes`, the snapshot is just as outdated.
        for line in ["redis-server --appendonly yes", "larder --dir ."] {
            let why = installation.refusal(line);
            assert!(
                why.contains("changes that ./dump.rdb lacks") && !why.contains("replayed"),
                "{write}: {why}"
            );
        }
        fs::remove_dir_all(installation.path("appendonlydir")).expect("a folder");
        installation
            .start("redis-server --appendonly yes")
            .connect()
            .check("GET text", "\"old\"");
    }
}

#[test]
fn the_single_file_of_an_older_redis_counts_too() {
    let installation = Installation::new();
    let Some(redis) = Server::start_redis(&["--dir", &installation.path("").to_string_lossy()])
    else {
        return;
    };
    redis.connect().check_all("SET key old => OK\nSAVE => OK");
    let snapshot = fs::read(installation.path("dump.rdb")).expect("a snapshot");
    let saved = fs::metadata(installation.path("dump.rdb"))
        .and_then(|file| file.modified())
        .expect("a time");
    let write_log = |commands: &str| {
        let path = installation.path("appendonly.aof");
        fs::write(&path, [&snapshot, commands.as_bytes()].concat()).expect("a file");
        File::open(path)
            .and_then(|file| file.set_modified(saved - Duration::from_secs(2)))
            .expect("a time");
    };
    write_log("*2\r\n$3\r\nDEL\r\n$3\r\nkey\r\n");
    assert!(
        installation
            .refusal("redis-server")
            .contains("appendonly.aof has changes")
    );
    write_log("*2\r\n$8\r\nJSON.DEL\r\n$3\r\nkey\r\n");
    assert!(
        installation
            .refusal("redis-server")
            .contains("its command JSON.DEL fails")
    );
    // A crash has cut the last command.
    write_log("*2\r\n$3\r\nDEL\r\n$3\r\nk");
    installation
        .start("redis-server")
        .connect()
        .check("GET key", "\"old\"");
}

/// Gives the append-only file the time that a later copy of the folder would have.
fn touch_log(installation: &Installation) {
    let later = SystemTime::now() + Duration::from_secs(60);
    for entry in fs::read_dir(installation.path("appendonlydir"))
        .expect("a folder")
        .flatten()
    {
        File::open(entry.path())
            .and_then(|file| file.set_modified(later))
            .expect("a time");
    }
}

#[test]
fn a_newer_file_ends_no_start_with_the_same_keys() {
    if !tool::is_installed("redis-server", &["--version"]) {
        return;
    }
    let installation = Installation::new();
    let mut redis = start_with_keys("redis-server", &installation);
    redis.connect().send_line("SHUTDOWN SAVE");
    assert!(redis.wait_exit().success());
    touch_log(&installation);
    let mut server = installation.start("redis-server");
    server.connect().check_all("INCR counter => 2\nSAVE => OK");
    assert!(server.terminate().success());
    // Redis would overwrite the newer keys.
    let why = installation.refusal("redis-server");
    assert!(
        why.contains("which Larder has saved; if the folder was only copied, remove"),
        "{why}"
    );
}
