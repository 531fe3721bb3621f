//! A single server saves its keys and finds them again: at a shutdown, on request, by `save`, and
//! after crashes.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use larder::base::rng::Rng;
use support::data::{
    assert_equal, contents, fill_all_types, fill_strings, fill_with_noise, info, pipeline, rounds,
    start_loaded, wait_for_info,
};
use support::documents::noise;
use support::files::directory;
use support::frame::Frame;
use support::http;
use support::server::{Server, reserve_port, wait_until};
use support::tool;

fn keys(server: &Server) -> i64 {
    server.connect().line("DBSIZE").integer()
}

#[test]
fn a_restart_keeps_keys_functions_and_access_counts() {
    let (_dir, dir) = directory();
    let flags = ["--dir", &dir, "--maxmemory-policy", "allkeys-lfu"];
    let mut server = start_loaded(&flags);
    let mut client = server.connect();
    fill_all_types(&mut client);
    let more = [
        "HEXPIRE hash:small 100000 FIELDS 1 field:1",
        "HEXPIRE hash:large 100000 FIELDS 1 field:1",
        "SELECT 2",
        "SET other database",
        "SELECT 0",
    ];
    pipeline(&mut client, more.map(String::from));
    let expected = contents(&mut client, 3);
    pipeline(
        &mut client,
        ["SET cold 1", "SET hot 1", "GET hot", "GET hot"].map(String::from),
    );
    let frequencies = ["hot", "cold"].map(|key| client.cmd(&["OBJECT", "FREQ", key]));
    assert!(server.terminate().success(), "{}", server.output());

    // The number of shards is no part of the file.
    let server = start_loaded(&[&flags[..], &["--shards", "2"]].concat());
    let mut client = server.connect();
    assert_eq!(
        ["hot", "cold"].map(|key| client.cmd(&["OBJECT", "FREQ", key])),
        frequencies
    );
    assert_ne!(frequencies[0], frequencies[1]);
    client.check("DEL hot cold", "2");
    assert_equal(&contents(&mut client, 3), &expected);
    client.check("FCALL answer 0", "42");
    for size in ["small", "large"] {
        let ttls = client.line(&format!("HTTL hash:{size} FIELDS 2 field:1 field:2"));
        assert!(
            ttls.items()[0].integer() > 0 && ttls.items()[1].integer() == -1,
            "{ttls}"
        );
    }
}

#[test]
fn a_shutdown_saves_only_if_wanted() {
    for (setting, command, kept) in [
        ("yes", "SHUTDOWN", 1),
        ("yes", "SHUTDOWN NOSAVE", 0),
        ("no", "SHUTDOWN", 0),
        ("no", "SHUTDOWN SAVE NOW", 1),
    ] {
        let (_dir, dir) = directory();
        let mut server = start_loaded(&["--dir", &dir, "--save-on-shutdown", setting]);
        let mut client = server.connect();
        client.check("SET a 1", "OK");
        client.send_line(command);
        assert!(server.wait_exit().success());
        assert_eq!(
            keys(&start_loaded(&["--dir", &dir])),
            kept,
            "{setting}, {command}"
        );
    }
}

#[test]
fn commands_and_metrics_report_each_snapshot() {
    let (_dir, dir) = directory();
    let metrics_port = reserve_port();
    let server = start_loaded(&[
        "--dir",
        &dir,
        "--metrics-port",
        &metrics_port.to_string(),
        "--save-max-rate",
        "1000",
    ]);
    let mut client = server.connect();
    fill_strings(&mut client, 5_000, 'a');
    assert_eq!(info(&mut client, "rdb_changes_since_last_save"), "5000");
    client.check("BGSAVE", "Background saving started");
    assert_eq!(info(&mut client, "rdb_bgsave_in_progress"), "1");
    client.check("SAVE", "-ERR Background save already in progress");
    client.check("CONFIG SET save-max-rate 0", "OK");
    wait_for_info(&mut client, "rdb_saves", "1");
    client.check("SET a 1", "OK");
    assert_eq!(info(&mut client, "rdb_changes_since_last_save"), "1");
    client.check("SAVE", "OK");
    assert_eq!(
        ["rdb_changes_since_last_save", "rdb_saves"].map(|field| info(&mut client, field)),
        ["0", "2"]
    );
    assert_eq!(
        client.line("LASTSAVE").integer().to_string(),
        info(&mut client, "rdb_last_save_time")
    );
    let (_, page) = http::get(([127, 0, 0, 1], metrics_port).into(), "/metrics").expect("a page");
    let bytes = fs::metadata(Path::new(&dir).join("dump.rdb"))
        .expect("a file")
        .len();
    for line in [
        "larder_snapshots_total{result=\"saved\"} 2".to_owned(),
        format!("larder_snapshot_size_bytes {bytes}"),
    ] {
        assert!(page.lines().any(|found| found == line), "{line}");
    }
}

#[test]
fn save_points_and_flushall_start_snapshots() {
    let (_dir, dir) = directory();
    let saved_keys = || {
        let (_copy, copy) = directory();
        fs::copy(format!("{dir}/dump.rdb"), format!("{copy}/dump.rdb")).expect("a snapshot");
        keys(&start_loaded(&["--dir", &copy]))
    };

    let server = start_loaded(&["--dir", &dir, "--save", "1", "3"]);
    let mut client = server.connect();
    fill_strings(&mut client, 3, 'a');
    wait_for_info(&mut client, "rdb_saves", "1");
    assert_eq!(saved_keys(), 3);
    client.check("CONFIG SET save \"3600 1000\"", "OK");
    client.check("FLUSHALL", "OK");
    assert_eq!(info(&mut client, "rdb_saves"), "2");
    assert_eq!(saved_keys(), 0);
}

/// Each round changes all values, so a mixture of two snapshots would show.
#[test]
fn the_last_complete_snapshot_survives_a_crash_at_any_moment() {
    const KEYS: usize = 10_000;
    let (_dir, dir) = directory();
    let mut rng = Rng::seeded(1);
    let mut interrupted = 0;
    let flags = ["--dir", &dir, "--save-max-rate", "10mb"];
    let mut server = start_loaded(&flags);
    fill_strings(&mut server.connect(), KEYS, 'a');
    server.connect().check("SAVE", "OK");
    for (round, letter) in (0..rounds(8)).zip(('b'..='z').cycle()) {
        let mut client = server.connect();
        let before = client.line("GET key:0").text();
        fill_strings(&mut client, KEYS, letter);
        // The first snapshot takes long enough to be interrupted for certain.
        client.check(
            &format!(
                "CONFIG SET save-max-rate {}",
                if round == 0 { "1000" } else { "10mb" }
            ),
            "OK",
        );
        client.check("BGSAVE", "Background saving started");
        thread::sleep(Duration::from_millis(rng.below(200)));
        drop(server);
        server = start_loaded(&flags);
        let names: Vec<String> = ["MGET".to_owned()]
            .into_iter()
            .chain((0..KEYS).map(|number| format!("key:{number}")))
            .collect();
        let values = server.connect().cmd(&names);
        let first = values.items()[0].text();
        assert!(
            values.items().iter().all(|value| value.text() == first),
            "round {round}"
        );
        assert!(
            first == before || first.starts_with(letter),
            "round {round}"
        );
        interrupted += usize::from(first == before);
    }
    assert!(interrupted > 0);
}

/// A transaction moves money between keys of one large slot, and appends to a large list there.
#[test]
fn a_slot_is_consistent_although_clients_write_it() {
    const ACCOUNTS: u64 = 20_000;
    let (_dir, dir) = directory();
    let server = start_loaded(&["--dir", &dir, "--save-max-rate", "2mb"]);
    let mut client = server.connect();
    let mut rng = Rng::seeded(2);
    let account = |number| {
        [
            format!("SET {{bank}}{number} 100"),
            format!("RPUSH {{bank}}log an-earlier-transfer-{number}"),
        ]
    };
    pipeline(&mut client, (0..ACCOUNTS).flat_map(account));
    client.check("SET {bank}transfers 0", "OK");
    client.check("BGSAVE", "Background saving started");
    while info(&mut client, "rdb_bgsave_in_progress") == "1" {
        let transfer = |_| {
            let [from, to] = [rng.below(ACCOUNTS), rng.below(ACCOUNTS)];
            [
                "MULTI",
                &format!("DECR {{bank}}{from}"),
                &format!("INCR {{bank}}{to}"),
                "INCR {bank}transfers",
                "RPUSH {bank}log x",
                "EXEC",
            ]
            .map(String::from)
        };
        pipeline(&mut client, (0..20).flat_map(transfer));
    }
    assert_eq!(info(&mut client, "rdb_last_bgsave_status"), "ok");
    let loaded = start_loaded(&["--dir", &dir]);
    let mut client = loaded.connect();
    let number = |value: &Frame| value.text().parse::<u64>().expect("a number");
    let names: Vec<String> = ["MGET".to_owned()]
        .into_iter()
        .chain((0..ACCOUNTS).map(|number| format!("{{bank}}{number}")))
        .collect();
    assert_eq!(
        client.cmd(&names).items().iter().map(number).sum::<u64>(),
        100 * ACCOUNTS
    );
    assert_eq!(
        client.line("LLEN {bank}log").integer() as u64,
        ACCOUNTS + number(&client.line("GET {bank}transfers"))
    );
}

/// A write to a large collection waits until the snapshot has that key.
#[test]
fn a_client_that_leaves_while_its_write_waits_for_a_snapshot_loses_no_write() {
    const ELEMENTS: i64 = 50_000;
    const WRITERS_MAX: i64 = 200;
    let (_dir, dir) = directory();
    let server = start_loaded(&["--dir", &dir, "--save-max-rate", "1mb"]);
    let mut client = server.connect();
    let mut rng = Rng::seeded(3);
    let push = |_| format!("RPUSH log {:x}{:x}", rng.next_u64(), rng.next_u64());
    pipeline(&mut client, (0..ELEMENTS).map(push));

    client.check("BGSAVE", "Background saving started");
    let mut writers = 0;
    while writers < WRITERS_MAX && info(&mut client, "rdb_bgsave_in_progress") == "1" {
        let mut writer = server.connect();
        writer.check("PING", "PONG");
        writer.send_raw(b"RPUSH log x\r\n");
        writers += 1;
    }

    wait_until("all writes have run", || {
        client.line("LLEN log").integer() == ELEMENTS + writers
    });
}

#[test]
fn a_write_waits_for_a_slow_snapshot_if_there_is_no_room_for_the_old_value() {
    let server = Server::start(&["--maxmemory", "32mb", "--maxmemory-policy", "noeviction"]);
    let mut client = server.connect();
    for field in 0..3_700 {
        client.cmd(&["HSET", "hash", &field.to_string(), &noise(field, 8_000)]);
    }

    // This reader stops within the hash.
    let mut reader = TcpStream::connect(server.address()).expect("a connection");
    let request = b"REPLCONF capa eof\r\nREPLCONF rdb-only 1\r\nSYNC\r\n";
    reader.write_all(request).expect("a request");
    reader
        .read_exact(&mut vec![0; 1 << 20])
        .expect("a snapshot");

    let mut writer = server.connect();
    writer.send_line("HSET hash new value");
    thread::sleep(Duration::from_secs(2));
    client.check("HEXISTS hash new", "0");

    drop(reader);
    writer.expect("1");
}

#[test]
fn a_failed_snapshot_is_reported_and_harms_no_other() {
    let (_dir, dir) = directory();
    let data = format!("{dir}/data");
    let mut server = start_loaded(&["--dir", &data]);
    let mut client = server.connect();
    client.check("SET a 1", "OK");
    client.check("SAVE", "OK");
    fs::rename(&data, format!("{dir}/moved")).expect("a rename");
    let error = client.line("SAVE").to_string();
    assert!(
        error.starts_with(&format!(
            "-ERR cannot save the snapshot {data}/dump.rdb: No such file"
        )),
        "{error}"
    );
    assert_eq!(info(&mut client, "rdb_last_bgsave_status"), "err");
    client.check("SET b 2", "OK");
    assert_eq!(server.terminate().code(), Some(1), "{}", server.output());
    assert_eq!(keys(&start_loaded(&["--dir", &format!("{dir}/moved")])), 1);
    Server::start(&[]).connect().check(
        "BGSAVE",
        "-ERR there is no directory for snapshots: start the server with --dir",
    );
}

/// Writes a script into `dir` that runs a shell line and then the server, in a mount namespace.
/// Returns its path.
fn with_mounts(dir: &str, line: &str) -> String {
    let script = format!("{dir}/larder");
    let larder = support::program::larder_path();
    let text = format!(
        "#!/bin/sh\nexec unshare -rm sh -c '{line} && exec \"$0\" \"$@\"' {larder} \"$@\"\n"
    );
    tool::write_script(Path::new(&script), &text);
    script
}

/// The server has a file system of 1 MB.
#[test]
fn a_full_disk_is_reported() {
    if !tool::is_installed("unshare", &["-rm", "true"]) {
        return;
    }
    let (_dir, dir) = directory();
    // A limit of the file size stands in for a quota, which needs a file system of the host.
    for (options, blocks, reason) in [
        ("size=1m", "unlimited", "No space left on device"),
        ("rw", "1000", "File too large"),
    ] {
        let mount = format!("mkdir -p {dir}/disk && mount -t tmpfs -o {options} none {dir}/disk");
        let script = with_mounts(&dir, &format!("{mount} && ulimit -f {blocks}"));
        let server = Server::start_program(
            &script,
            &["--dir", &format!("{dir}/disk"), "--metrics-port", "0"],
        );
        let mut client = server.connect();
        fill_with_noise(&mut client, 20_000);
        let error = client.line("SAVE").to_string();
        assert!(error.contains(reason), "{error}");
        client.check(
            "SHUTDOWN SAVE",
            "-ERR Errors trying to SHUTDOWN. Check logs.",
        );
        client.check("DBSIZE", "20000");
        client.check("FLUSHALL", "OK");
        // The failed attempt has left no file.
        client.check("SAVE", "OK");
    }
}

#[test]
fn a_read_only_directory_fails_the_start() {
    if !tool::is_installed("unshare", &["-rm", "true"]) {
        return;
    }
    let (_dir, dir) = directory();
    let script = with_mounts(
        &dir,
        &format!("mkdir {dir}/disk && mount -t tmpfs -o ro none {dir}/disk"),
    );
    let flags = [
        "--dir",
        &format!("{dir}/disk"),
        "--port",
        "0",
        "--metrics-port",
        "0",
    ];
    let ended = tool::run(Command::new(script).args(flags), b"");
    let reason = format!("cannot write to {dir}/disk: Read-only file system");
    assert!(
        ended.status.code() == Some(1) && ended.all().contains(&reason),
        "{}",
        ended.all()
    );
}

#[test]
fn a_load_drops_expired_keys_and_respects_maxmemory() {
    let (_dir, dir) = directory();
    let server = start_loaded(&["--dir", &dir]);
    let mut client = server.connect();
    fill_with_noise(&mut client, 100_000);
    wait_until("a key is saved before it expires", || {
        client.check("SET brief 1 PX 3000", "OK");
        client.check("SAVE", "OK");
        client.line("EXISTS brief").integer() == 1
    });
    wait_until("the key expires", || {
        client.line("EXISTS brief").integer() == 0
    });
    let start = |policy| {
        start_loaded(&[
            "--dir",
            &dir,
            "--maxmemory",
            "6mb",
            "--maxmemory-policy",
            policy,
        ])
    };

    let small = start("allkeys-lru");
    let mut client = small.connect();
    assert_eq!(info(&mut client, "rdb_last_load_keys_expired"), "1");
    let kept = keys(&small);
    let lost = info(&mut client, "evicted_keys")
        .parse::<i64>()
        .expect("a number");
    assert!(
        (10_000..60_000).contains(&kept) && lost >= 40_000,
        "{kept} keys, {lost} lost"
    );

    for policy in ["noeviction", "volatile-lru"] {
        let small = start(policy);
        assert_eq!(keys(&small), 100_000, "{policy}");
        assert!(small.connect().line("SET one more").is_error());
    }
}
