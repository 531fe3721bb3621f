//! Files of Redis load in Larder, and Larder's in Redis. A damaged file never prevents the start.
//!
//! `LARDER_TEST_RDB_FILES` names a folder with further files, such as the test files of an RDB
//! parser.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use larder::app;
use larder::base::clock::UnixTime;
use larder::base::crc64::crc64;
use larder::base::slot::slot_of;
use larder::base::text::counted;
use larder::config::Config;
use larder::config::store::ConfigStore;
use larder::hub::mailboxes::persistence::Restriction;
use larder::resp::args::OwnedArgs;
use support::data::{
    assert_equal, contents, fill_all_types, fill_strings, info, larder, start_loaded, wait_for_info,
};
use support::embedded::EmbeddedServer;
use support::files::directory;
use support::program::{larder_path, named_as_redis};
use support::server::{Server, reserve_port};
use support::tool;

#[test]
fn redis_loads_and_accepts_our_file() {
    let (_dir, dir) = directory();
    let server = start_loaded(&["--dir", &dir]);
    let mut client = server.connect();
    fill_all_types(&mut client);
    client.check_all("SELECT 1 => OK\nSET other database => OK");
    let expected = contents(&mut client, 2);
    client.check("SAVE", "OK");
    let Some(redis) = Server::start_redis(&["--dir", &dir]) else {
        return;
    };
    let mut client = redis.connect();
    wait_for_info(&mut client, "loading", "0");
    assert_equal(&contents(&mut client, 2), &expected);
    client.check("FCALL answer 0", "42");
    if !tool::is_installed("redis-check-rdb", &["--version"]) {
        return;
    }
    let checked = tool::run(
        Command::new("redis-check-rdb").arg(format!("{dir}/dump.rdb")),
        b"",
    );
    assert!(
        checked.status.success() && checked.all().contains("Checksum OK"),
        "{}",
        checked.all()
    );
}

/// Files before version 5 have no checksum. Old servers also wrote TTLs in seconds, zipmaps and
/// ziplists.
#[test]
fn a_file_in_the_oldest_encodings_is_loaded() {
    let items: [&[u8]; 6] = [
        b"REDIS0003\xfe\x00",
        b"\xfd\x00\xff\xff\x7f\x00\x04text\x01a",
        b"\xfd\x01\x00\x00\x00\x00\x07expired\x01a",
        b"\x09\x04hash\x07\x01\x01f\x01\x00v\xff",
        b"\x0a\x04list\x0e\x0e\x00\x00\x00\x0a\x00\x00\x00\x01\x00\x00\x01a\xff",
        b"\x03\x04zset\x01\x01m\x031.5\xff",
    ];
    let (_dir, dir) = directory();
    std::fs::write(format!("{dir}/dump.rdb"), items.concat()).expect("a file");
    let server = start_loaded(&["--dir", &dir]);
    let mut client = server.connect();
    client.check_all(
        "DBSIZE => 4\nEXPIRETIME text => 2147483392\nHSTRLEN hash f => 1\nLPOS list a => 0",
    );
    client.check("ZCOUNT zset 1.5 1.5", "1");
}

#[test]
fn a_file_of_redis_is_loaded_at_the_start_and_by_import() {
    let (_dir, dir) = directory();
    let Some(redis) = Server::start_redis(&["--dir", &dir]) else {
        return;
    };
    let mut client = redis.connect();
    fill_all_types(&mut client);
    // Only later versions know these commands.
    let has_field_ttls = !client
        .line("HEXPIRE hash:medium 100000 FIELDS 1 field:1")
        .is_error();
    let has_arrays = !client
        .line("ARINSERT array a 1 1.5 a-longer-element")
        .is_error();
    client.line("XADD events IDMP producer first * field value");
    client.check("SAVE", "OK");
    client.line("DEL array");
    let expected = contents(&mut client, 1);
    let imported = Server::start(&[]);
    let output = larder(imported.address(), &["import", &format!("{dir}/dump.rdb")]).stdout;
    assert!(
        output.starts_with(&format!(
            "imported {}\n",
            counted(expected.len() as u64, "key")
        )),
        "{output}"
    );
    assert_eq!(
        output.contains("skipped keys: 1 (type array)"),
        has_arrays,
        "{output}"
    );

    // A start loads a file whole or not at all.
    client.check("SAVE", "OK");
    let loaded = start_loaded(&["--dir", &dir]);
    for server in [loaded, imported] {
        let mut client = server.connect();
        assert_equal(&contents(&mut client, 1), &expected);
        client.check("FCALL answer 0", "42");
        assert_eq!(
            client.line("HTTL hash:medium FIELDS 1 field:1").items()[0].integer() > 0,
            has_field_ttls
        );
    }
}

/// Flips a bit in the middle of a snapshot, and returns the damaged bytes.
fn damage(dir: &str) -> Vec<u8> {
    let path = Path::new(dir).join("dump.rdb");
    let mut bytes = fs::read(&path).expect("a snapshot");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(path, &bytes).expect("a file");
    bytes
}

#[test]
fn a_damaged_section_costs_only_its_keys() {
    let (_dir, dir) = directory();
    let mut server = start_loaded(&["--dir", &dir, "--rdbcompression", "no"]);
    let mut client = server.connect();
    fill_strings(&mut client, 50_000, 'a');
    client.send_line("SHUTDOWN SAVE");
    assert!(server.wait_exit().success());
    let damaged = damage(&dir);
    let mut server = start_loaded(&["--dir", &dir]);
    let mut client = server.connect();
    assert!(
        (39_000..50_000).contains(&client.line("DBSIZE").integer()),
        "{}",
        server.output()
    );
    assert_eq!(info(&mut client, "rdb_last_load_sections_damaged"), "1");
    assert!(server.terminate().success());
    assert!(fs::read(format!("{dir}/dump.rdb.original")).is_ok_and(|original| original == damaged));
}

#[test]
fn no_key_of_a_damaged_file_of_redis_is_loaded() {
    let (_dir, dir) = directory();
    let Some(redis) = Server::start_redis(&["--dir", &dir, "--rdbcompression", "no"]) else {
        return;
    };
    fill_strings(&mut redis.connect(), 10_000, 'a');
    redis.connect().check("SAVE", "OK");
    damage(&dir);
    let server = start_loaded(&["--dir", &dir]);
    assert!(
        server
            .output()
            .contains("cannot read all of it: its checksum is wrong"),
        "{}",
        server.output()
    );
    assert!(
        !larder(server.address(), &["import", &format!("{dir}/dump.rdb")])
            .status
            .success()
    );
    server.connect().check("DBSIZE", "0");
}

/// An interrupted copy leaves such a file. Its end must not pass for `rdbchecksum no`.
#[test]
fn no_key_of_a_file_that_ends_in_zeros_is_loaded() {
    let (_dir, dir) = directory();
    let items = b"\x00\x01a\x011\x00\x01b\x08half";
    for header in [b"REDIS0003", b"REDIS0011"] {
        fs::write(
            format!("{dir}/dump.rdb"),
            [header, &items[..], &[0; 100]].concat(),
        )
        .expect("a file");
        let server = start_loaded(&["--dir", &dir]);
        server.connect().check("DBSIZE", "0");
        assert!(server.output().contains("the file stays as"));
    }
}

#[test]
fn under_each_name_an_intact_file_is_loaded_whole_or_ends_the_start() {
    let (folder, dir) = directory();
    let program = named_as_redis(folder.path());
    let path = folder.path().join("dump.rdb");
    let flags = ["--bind", "127.0.0.1", "--dir", &dir];
    let unreadable: [(&[u8], &str); 3] = [
        (b"\x1e\x01h\x00\x00", "unknown RDB type 30"),
        (
            b"\x07\x01j\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x00",
            "1 (type ReJSON-RL)",
        ),
        (b"\xfe\x14\x00\x01b\x012", "1 (database 20)"),
    ];
    for (item, problem) in unreadable {
        let mut file = [b"REDIS0015\x00\x01a\x011", item, b"\xff"].concat();
        file.extend(crc64(&file).to_le_bytes());
        fs::write(&path, &file).expect("a file");
        for program in [&program, larder_path()] {
            let ended = tool::run(
                Command::new(program).args(flags).args([
                    "--port",
                    &reserve_port().to_string(),
                    "--metrics-port",
                    "0",
                ]),
                b"",
            );
            let log = ended.all();
            assert_eq!(ended.status.code(), Some(1), "{log}");
            assert!(
                log.contains(problem) && log.contains("`larder import`"),
                "{log}"
            );
            assert!(fs::read(&path).is_ok_and(|found| found == file));
        }

        *file.last_mut().expect("a checksum") ^= 1;
        fs::write(&path, &file).expect("a file");
        let server = Server::start_program(&program, &flags);
        wait_for_info(&mut server.connect(), "loading", "0");
        server.connect().check("DBSIZE", "0");
    }
}

/// The load itself is too short to be observed, so the test sets its progress.
#[test]
fn only_loaded_keys_are_served_during_a_load() {
    let hub = app::build(Arc::new(ConfigStore::new(Config::default(), None)));
    let mut server = EmbeddedServer::on(Arc::clone(&hub));
    let mut fails =
        |line: &str| server.run(&OwnedArgs::from_slices(&Vec::from_iter(line.split(' '))));
    assert!(slot_of(b"b") < slot_of(b"c") && slot_of(b"c") < slot_of(b"a") && !fails("SET a 1"));
    hub.persistence.begin_load(1_000, UnixTime::ZERO);
    hub.persistence.set_loaded_slots(slot_of(b"c").number());
    for line in ["INFO", "GET b", "SET b 1", "GET a", "MGET a b"] {
        assert!(!fails(line), "{line}");
    }
    let refused = [
        "PING",
        "GET c",
        "SET c 1",
        "DEL a",
        "MGET b c",
        "DBSIZE",
        "FLUSHALL",
        "SORT b BY *",
        "EVAL return 1 b",
    ];
    for line in &refused {
        assert!(fails(line), "{line}");
    }
    assert!(
        larder::monitor::readiness(&hub)
            .is_err_and(|reason| reason.0.starts_with("loading the snapshot: 0 %"))
    );
    hub.persistence.set(Restriction::Loading, false);
    assert!(!fails("PING") && !fails("GET c") && !fails("DBSIZE"));
}

/// The seeds of the fuzz target have the encodings of old and new versions.
#[test]
fn each_file_loads_or_is_refused_with_a_reason() {
    let seeds = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/seeds/rdb_file");
    let folders = [seeds.clone()]
        .into_iter()
        .chain(std::env::var_os("LARDER_TEST_RDB_FILES").map(Into::into));
    for path in folders
        .flat_map(|folder| fs::read_dir(folder).expect("a folder"))
        .map(|file| file.expect("a file").path())
    {
        let (_dir, dir) = directory();
        fs::copy(&path, format!("{dir}/dump.rdb")).expect("a copy");
        let target = Server::start(&[]);
        let imported = larder(target.address(), &["import", &format!("{dir}/dump.rdb")]);
        println!("{}: {}", path.display(), imported.all());
        let is_seed = path.starts_with(&seeds);

        match imported.status.code() {
            Some(0) => {
                let server = start_loaded(&["--dir", &dir]);
                let keys = info(&mut server.connect(), "rdb_last_load_keys_loaded");
                let log = server.output();
                assert!(
                    !is_seed || keys != "0" && !log.contains("dump.rdb: "),
                    "{log}"
                );
            }
            // The import has skipped keys.
            Some(2) => {
                let flags = ["--dir", &dir, "--port", "0", "--metrics-port", "0"];
                let ended = tool::run(Command::new(larder_path()).args(flags), b"");
                let log = ended.all();
                assert_eq!(ended.status.code(), Some(1), "{log}");
                assert!(!is_seed || log.contains("skipped keys: 1 (type"), "{log}");
                assert!(!is_seed || target.connect().line("DBSIZE").integer() > 0);
            }
            _ => assert!(!is_seed && !imported.stderr.is_empty()),
        }
    }
}
