//! Snapshots, exports and DUMP payloads of compressed values are plain, and fit into a server
//! again. Its restart file has the stored bytes, with their dictionary.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use larder::base::rng::Rng;
use larder::base::text::counted;
use larder::persistence::save::SLOTS_FIELD;
use larder::store::compression::STRING_BYTES_MAX;
use larder::store::compression::dictionary_exchange::DICTIONARY_FIELD;
use support::client::encode;
use support::compression::NEVER;
use support::data::{larder, start_loaded, wait_for_info};
use support::documents::{
    FEW, Kind, SMALL_LIMIT_BYTES, SMALL_SERVER, count, long_page, noise, wait_until_compressed,
};
use support::files::directory;
use support::frame::Frame;
use support::server::{Server, has_redis, steady};
use support::tool;

/// A server that has evicted compressed orders for a while.
struct FullServer {
    server: Server,
    written: usize,
    keys: usize,
}

impl FullServer {
    fn start(flags: &[&str]) -> Self {
        let server = start_loaded(&[SMALL_SERVER, flags].concat());
        let mut client = server.connect();
        let first_round = Kind::Order.fill(&mut client);
        let written = first_round + first_round / 4;
        Kind::Order.write(&mut client, first_round..written);
        let keys = client.line("DBSIZE").integer() as usize;
        assert!(
            keys * Kind::Order.value(0).len() > 2 * SMALL_LIMIT_BYTES,
            "only {keys} keys fit"
        );
        Self {
            server,
            written,
            keys,
        }
    }

    #[track_caller]
    fn assert_kept_by(&self, other: &Server) {
        let kept = Kind::Order.verify(&mut other.connect(), 0..self.written);
        assert!(
            kept * 100 >= self.keys * 99,
            "{kept} of {} keys\n{}",
            self.keys,
            other.output()
        );
    }
}

#[test]
fn a_full_server_keeps_its_keys_over_a_restart() {
    let (_dir, dir) = directory();
    let mut full = FullServer::start(&["--dir", &dir]);
    assert!(
        full.server.terminate().success(),
        "{}",
        full.server.output()
    );
    let restarted = start_loaded(&[SMALL_SERVER, &["--dir", &dir]].concat());
    full.assert_kept_by(&restarted);
    assert_eq!(
        count(&mut restarted.connect(), "compression_trainings"),
        0,
        "{}",
        restarted.output()
    );
}

/// The load frees many pages, which must not count as memory that the keys need. A smaller limit
/// returns them at once.
#[test]
fn a_full_server_keeps_values_that_do_not_shrink_after_a_restart() {
    let (_dir, dir) = directory();
    let flags = ["--maxmemory", "48mb", "--threads", "4", "--dir", &dir];
    let mut server = start_loaded(&flags);
    let mut client = server.connect();
    let mut rng = Rng::seeded(1);
    for number in 0..600 {
        let mut value = vec![0; 20_000 + rng.below(180_000) as usize];
        rand::fill(&mut value[..]);
        assert_eq!(
            client
                .cmd(&[b"SET", number.to_string().as_bytes(), &value])
                .text(),
            "OK"
        );
    }
    assert!(count(&mut client, "evicted_keys") > 0);
    let keys = steady("the number of keys", || client.line("DBSIZE").integer());
    assert!(server.terminate().success(), "{}", server.output());

    let restarted = start_loaded(&flags);
    let mut client = restarted.connect();
    let kept = steady("the number of keys", || client.line("DBSIZE").integer());
    assert!(
        kept * 100 >= keys * 99,
        "{kept} of {keys} keys\n{}",
        restarted.output()
    );
}

/// Keys that are written in the order of their expirations fill the expiry index best. A load has
/// them in another order.
#[test]
fn a_full_server_with_a_common_ttl_loses_no_key_in_a_restart() {
    const BATCH: usize = 500;
    const KEYS_PER_MS: usize = 10;
    let (_dir, dir) = directory();
    let flags = [
        &NEVER[..],
        &["--maxmemory", "16mb", "--threads", "1", "--dir", &dir],
    ]
    .concat();
    let mut server = start_loaded(&flags);
    let mut client = server.connect();
    let value = "v".repeat(40);
    let mut numbers = 0..;
    while count(&mut client, "evicted_keys") == 0 {
        let mut requests = Vec::new();
        for number in numbers.by_ref().take(BATCH) {
            let key = format!("flight:{number:07}");
            let expires_at_ms = (9_000_000_000_000 + number / KEYS_PER_MS).to_string();
            requests.extend(encode(&["SET", &key, &value, "PXAT", &expires_at_ms]));
        }
        client.send_raw(&requests);
        for _ in 0..BATCH {
            client.expect("OK");
        }
    }
    let keys = steady("the number of keys", || client.line("DBSIZE").integer());
    assert!(server.terminate().success(), "{}", server.output());

    let restarted = start_loaded(&flags);
    let mut client = restarted.connect();
    let kept = steady("the number of keys", || client.line("DBSIZE").integer());
    assert_eq!(kept, keys, "{}", restarted.output());
}

#[test]
fn long_strings_keep_their_form_over_a_restart_and_their_bytes_in_a_snapshot() {
    const LENGTHS: [usize; 4] = [(128 << 10) - 1, 128 << 10, 1 << 20, STRING_BYTES_MAX];
    const BITMAP_BYTES: i64 = 1 << 20;
    let (_dir, dir) = directory();
    let flags = ["--dir", &dir, "--compression", "yes"];
    let server = start_loaded(&flags);
    let mut client = server.connect();
    Kind::Order.write(&mut client, 0..FEW);
    wait_until_compressed(&mut client, FEW);
    let text = long_page(0, STRING_BYTES_MAX);
    for length in LENGTHS {
        let reply = client.cmd(&["SET", &length.to_string(), &text[..length]]);
        assert_eq!(reply.text(), "OK");
    }
    client.check_all("SETBIT bits 8388607 1 => 0\nBITOP NOT inverse bits => 1048576\nSAVE => OK");
    let (_other_dir, other_dir) = directory();
    fs::copy(format!("{dir}/dump.rdb"), format!("{other_dir}/dump.rdb")).expect("a snapshot");

    // The bitmaps take 2 MB of the file, and the plain pages would take more than 3 MB.
    let file_bytes = stop(server, &dir).len();
    assert!(file_bytes < 4 << 20, "{file_bytes} bytes");
    let restarted = start_loaded(&flags);
    let mut client = restarted.connect();
    wait_until_compressed(&mut client, FEW + LENGTHS.len());
    for key in ["bits", "inverse"] {
        assert!(client.cmd(&["MEMORY", "USAGE", key]).integer() >= BITMAP_BYTES);
    }

    let from_snapshot = start_loaded(&["--dir", &other_dir]);
    for mut client in [client, from_snapshot.connect()] {
        for length in LENGTHS {
            let value = client.cmd(&["GET", &length.to_string()]).text();
            assert!(value == text[..length], "{length} bytes differ");
        }
    }
}

fn has_field(snapshot: &[u8], name: &str) -> bool {
    snapshot
        .windows(name.len())
        .any(|bytes| bytes == name.as_bytes())
}

/// The snapshot that a replica gets, up to its last field.
fn replicated_snapshot(server: &Server) -> Vec<u8> {
    let mut stream = TcpStream::connect(server.address()).expect("a connection");
    stream
        .set_read_timeout(Some(Duration::from_secs(60)))
        .expect("a timeout");
    stream
        .write_all(b"REPLCONF capa eof\r\n")
        .expect("a request");
    let mut reader = BufReader::new(&stream);
    // The server may refuse a snapshot while a reply is unsent.
    reader.read_line(&mut String::new()).expect("a reply");
    (&stream).write_all(b"PSYNC ? -1\r\n").expect("a request");
    let mut snapshot = Vec::new();
    let last_letter = *SLOTS_FIELD.as_bytes().last().expect("a name");
    while !snapshot.ends_with(SLOTS_FIELD.as_bytes()) {
        assert!(
            reader
                .read_until(last_letter, &mut snapshot)
                .expect("more bytes")
                > 0,
            "the snapshot ends early"
        );
    }
    snapshot
}

/// Stops a server, and returns its restart file.
fn stop(mut server: Server, dir: &str) -> Vec<u8> {
    assert!(server.terminate().success(), "{}", server.output());
    fs::read(format!("{dir}/dump.rdb.restart")).expect("a restart file")
}

#[test]
fn only_the_next_process_gets_the_dictionary_and_only_until_a_flush() {
    let (_dir, dir) = directory();
    let flags = ["--dir", &dir, "--compression", "yes"];
    let server = start_loaded(&flags);
    let mut client = server.connect();
    Kind::Order.write(&mut client, 0..FEW);
    wait_until_compressed(&mut client, FEW);
    client.check("SAVE", "OK");
    assert!(!has_field(
        &fs::read(format!("{dir}/dump.rdb")).expect("a file"),
        DICTIONARY_FIELD
    ));
    assert!(!has_field(&replicated_snapshot(&server), DICTIONARY_FIELD));
    assert!(has_field(&stop(server, &dir), DICTIONARY_FIELD));
    let server = start_loaded(&flags);
    server.connect().check("FLUSHALL SYNC", "OK");
    assert!(!has_field(&stop(server, &dir), DICTIONARY_FIELD));
}

#[test]
fn the_dictionary_has_no_short_secret_of_one_key() {
    const KEYS: usize = 20_000;
    /// These stay, because a dictionary without values is not saved.
    const OTHERS: usize = 3_000;
    let secret = |number: usize| {
        format!(
            "{number},\"reset_code\":\"{}\"",
            100_000 + Rng::seeded(number as u64).below(900_000)
        )
    };
    let (_dir, dir) = directory();
    let mut server = start_loaded(&["--dir", &dir, "--compression", "yes"]);
    let mut client = server.connect();
    for number in 0..KEYS + OTHERS {
        let value = format!(
            "{{\"user_id\":{},\"purpose\":\"password_reset\",\"channel\":\"email\",\"attempts\":0}}",
            secret(number)
        );
        client.cmd(&["SET", &Kind::Order.key(number), &value]);
    }
    wait_until_compressed(&mut client, KEYS + OTHERS);
    Kind::Order.call_each(&mut client, 0..KEYS, "DEL", &[]);
    assert!(server.terminate().success());
    let path = format!("{dir}/dump.rdb.restart");
    let text = String::from_utf8_lossy(&fs::read(path).expect("a file")).into_owned();
    assert!(text.contains("password_reset"));
    assert_eq!(
        (0..KEYS)
            .filter(
                |number| memchr::memmem::find(text.as_bytes(), secret(*number).as_bytes())
                    .is_some()
            )
            .count(),
        0
    );
}

#[test]
fn a_restart_copies_stored_bytes_and_flags_and_drops_no_key_without_eviction() {
    const KEYS: usize = 15_000;
    let (_dir, dir) = directory();
    let flags = [
        SMALL_SERVER,
        &["--dir", &dir, "--maxmemory-policy", "noeviction"],
    ]
    .concat();
    let server = start_loaded(&flags);
    let mut client = server.connect();
    client.check("SETBIT bitmap 800000 1", "0");
    Kind::Order.write_hashes(&mut client, 0..KEYS);
    Kind::Page.write(&mut client, 0..KEYS);
    let refused = (0..).find(|number| {
        client
            .cmd(&["SET", &number.to_string(), &noise(*number, 700)])
            .is_error()
    });
    let keys = (1 + 2 * KEYS + refused.expect("a limit")).to_string();
    let restart_file = stop(server, &dir);
    assert!(restart_file.len() < SMALL_LIMIT_BYTES * 6 / 5);

    let imported = start_loaded(&NEVER);
    let output = larder(
        imported.address(),
        &["import", &format!("{dir}/dump.rdb.restart")],
    );
    assert!(output.status.success(), "{}", output.all());
    let smaller = start_loaded(&[&flags[..], &["--maxmemory", "4mb"]].concat());
    // The file has served its one start.
    fs::write(format!("{dir}/dump.rdb.restart"), restart_file).expect("a file");
    for server in [start_loaded(&flags), smaller, imported] {
        let mut client = server.connect();
        client.check("DBSIZE", &keys);
        assert_eq!(
            Kind::Order.verify_hashes(&mut client, 0..KEYS)
                + Kind::Page.verify(&mut client, 0..KEYS),
            2 * KEYS
        );
        assert!(client.line("MEMORY USAGE bitmap").integer() > 100_000);
    }
}

#[test]
fn a_damaged_restart_file_costs_its_damaged_part_and_redis_refuses_the_file() {
    let (_dir, dir) = directory();
    let flags = [SMALL_SERVER, &["--dir", &dir]].concat();
    let server = start_loaded(&flags);
    Kind::Order.write(&mut server.connect(), 0..8 * FEW);
    let intact = stop(server, &dir);
    if has_redis() {
        let checked = tool::run(
            Command::new("redis-check-rdb").arg(format!("{dir}/dump.rdb.restart")),
            b"",
        );
        assert!(
            checked.all().contains("Wrong signature"),
            "{}",
            checked.all()
        );
    }
    // The header, the dictionary, and some keys.
    for (at, lost_range) in [(1, 0..1), (5000, 0..1), (intact.len() / 2, 1..4 * FEW)] {
        let mut damaged = intact.clone();
        damaged[at] ^= 1;
        fs::write(format!("{dir}/dump.rdb.restart"), damaged).expect("a file");
        let server = start_loaded(&flags);
        let lost = 8 * FEW - Kind::Order.verify(&mut server.connect(), 0..8 * FEW);
        assert!(lost_range.contains(&lost), "byte {at} costs {lost} keys");
        assert!(
            server
                .output()
                .contains(&format!("which had {}", counted(lost as u64, "key"))),
            "{}",
            server.output()
        );
    }
}

#[test]
fn rdbcompression_shrinks_each_type_and_redis_reads_the_result() {
    const READS: [&str; 7] = [
        "GET short",
        "GET long",
        "HGET hash 7",
        "LRANGE list 0 -1",
        "SCARD set",
        "ZRANGE zset 0 -1",
        "XRANGE stream - +",
    ];
    let (_dir, dir) = directory();
    let server = start_loaded(&["--dir", &dir]);
    let mut client = server.connect();
    for number in 0..200 {
        let value = Kind::Page.value(number).repeat(4);
        client.cmd(&["SET", "short", &value]);
        client.cmd(&["APPEND", "long", &value]);
        client.cmd(&["HSET", "hash", &number.to_string(), &value]);
        client.cmd(&["RPUSH", "list", &value]);
        client.cmd(&["SADD", "set", &value]);
        client.cmd(&["ZADD", "zset", &number.to_string(), &value]);
        client.cmd(&["XADD", "stream", "*", "page", &value]);
    }
    let [plain_bytes, bytes] = ["no", "yes"].map(|setting| {
        client.check_all(&format!(
            "CONFIG SET rdbcompression {setting} => OK\nSAVE => OK"
        ));
        fs::metadata(format!("{dir}/dump.rdb"))
            .expect("a file")
            .len()
    });
    assert!(bytes < plain_bytes / 4, "{bytes} and {plain_bytes} bytes");
    for reader in [
        Some(start_loaded(&["--dir", &dir])),
        Server::start_redis(&["--dir", &dir]),
    ]
    .into_iter()
    .flatten()
    {
        let mut other = reader.connect();
        wait_for_info(&mut other, "loading", "0");
        assert!(
            READS
                .iter()
                .all(|line| other.line(line) == client.line(line))
        );
    }
}

#[test]
fn a_full_server_keeps_its_keys_through_export_and_import() {
    let (_dir, dir) = directory();
    let file = format!("{dir}/dump.rdb");
    let full = FullServer::start(&[]);
    let exported = larder(full.server.address(), &["export", &file]);
    assert!(exported.status.success(), "{}", exported.all());

    // Each server trains on a random sample, so two ratios differ by up to 2 %. An import fails at
    // the first eviction.
    let limit = (SMALL_LIMIT_BYTES * 103 / 100).to_string();
    let target = start_loaded(&[SMALL_SERVER, &["--maxmemory", &limit]].concat());
    let imported = larder(target.address(), &["import", &file]);
    assert!(imported.status.success(), "{}", imported.all());
    full.assert_kept_by(&target);
}

#[test]
fn a_new_server_evicts_nothing_until_its_whole_limit_is_used() {
    const LIMIT_BYTES: usize = 16 << 20;
    let server = start_loaded(&[&NEVER[..], &["--maxmemory", &LIMIT_BYTES.to_string()]].concat());
    let mut client = server.connect();
    // One command is faster than any adjustment of the reserve.
    let value = "v".repeat(64 << 10);
    let keys = LIMIT_BYTES * 96 / 100 / value.len();
    let script = "for i = 1, ARGV[1] do redis.call('SET', i, ARGV[2]) end";
    client.cmd(&["EVAL", script, "0", &keys.to_string(), &value]);
    client.check("SET one more", "OK");
    assert_eq!(count(&mut client, "evicted_keys"), 0, "{}", server.output());
    assert_eq!(client.line("DBSIZE").integer() as usize, keys + 1);
}

#[test]
fn servers_without_compression_read_snapshots_and_payloads() {
    let (_dir, dir) = directory();
    let server = start_loaded(&["--dir", &dir, "--compression", "yes"]);
    let mut client = server.connect();
    Kind::Order.write(&mut client, 0..FEW);
    wait_until_compressed(&mut client, FEW);
    client.check("SAVE", "OK");
    let Frame::Bulk(payload) = client.cmd(&["DUMP", &Kind::Order.key(0)]) else {
        panic!("no payload")
    };

    let plain = Server::start(&[&NEVER[..], &["--dir", &dir]].concat());
    wait_for_info(&mut plain.connect(), "loading", "0");
    assert_eq!(count(&mut plain.connect(), "compressed_values"), 0);
    for reader in [Some(plain), Server::start_redis(&["--dir", &dir])]
        .into_iter()
        .flatten()
    {
        let mut client = reader.connect();
        wait_for_info(&mut client, "loading", "0");
        assert_eq!(Kind::Order.verify(&mut client, 0..FEW), FEW);
        assert_eq!(
            client
                .cmd(&[&b"RESTORE"[..], b"restored", b"0", &payload])
                .text(),
            "OK"
        );
        assert_eq!(client.line("GET restored").text(), Kind::Order.value(0));
    }
}
