//! Snapshots, exports and DUMP payloads of compressed values are plain, and fit into a server again. Its own snapshots have
//! its dictionary.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::data::{larder, start_loaded, wait_for_info};
use crate::snapshots::directory;
use crate::support::compression::NEVER;
use crate::support::documents::{FEW, Kind, SMALL_LIMIT_BYTES, SMALL_SERVER, count, wait_until_compressed};
use crate::support::frame::Frame;
use crate::support::server::{Server, steady};
use larder::base::rng::Rng;
use larder::persistence::save::SLOTS_FIELD;
use larder::store::compression::snapshot::DICTIONARY_FIELD;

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
        assert!(keys * Kind::Order.value(0).len() > 2 * SMALL_LIMIT_BYTES, "only {keys} keys fit");
        Self { server, written, keys }
    }

    #[track_caller]
    fn assert_kept_by(&self, other: &Server) {
        let kept = Kind::Order.verify(&mut other.connect(), 0..self.written);
        assert!(kept * 100 >= self.keys * 99, "{kept} of {} keys\n{}", self.keys, other.output());
    }
}

#[test]
fn a_full_server_keeps_its_keys_over_a_restart() {
    let (_dir, dir) = directory();
    let mut full = FullServer::start(&["--dir", &dir]);
    assert!(full.server.terminate().success(), "{}", full.server.output());
    let restarted = start_loaded(&[SMALL_SERVER, &["--dir", &dir]].concat());
    full.assert_kept_by(&restarted);
    assert_eq!(count(&mut restarted.connect(), "compression_trainings"), 0, "{}", restarted.output());
}

/// The load frees many pages, which must not count as memory that the keys need. A smaller limit returns them at once.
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
        assert_eq!(client.cmd(&[b"SET", number.to_string().as_bytes(), &value]).text(), "OK");
    }
    assert!(count(&mut client, "evicted_keys") > 0);
    let keys = steady("the number of keys", || client.line("DBSIZE").integer());
    assert!(server.terminate().success(), "{}", server.output());

    let restarted = start_loaded(&flags);
    let mut client = restarted.connect();
    let kept = steady("the number of keys", || client.line("DBSIZE").integer());
    assert!(kept * 100 >= keys * 99, "{kept} of {keys} keys\n{}", restarted.output());
}

fn has_field(snapshot: &[u8], name: &str) -> bool {
    snapshot.windows(name.len()).any(|bytes| bytes == name.as_bytes())
}

/// The snapshot that a replica gets, up to its last field.
fn replicated_snapshot(server: &Server) -> Vec<u8> {
    let mut stream = TcpStream::connect(server.address()).expect("a connection");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
    stream.write_all(b"REPLCONF capa eof\r\n").expect("a request");
    let mut reader = BufReader::new(&stream);
    // The server may refuse a snapshot while a reply is unsent.
    reader.read_line(&mut String::new()).expect("a reply");
    (&stream).write_all(b"PSYNC ? -1\r\n").expect("a request");
    let mut snapshot = Vec::new();
    let last_letter = *SLOTS_FIELD.as_bytes().last().expect("a name");
    while !snapshot.ends_with(SLOTS_FIELD.as_bytes()) {
        assert!(
            reader.read_until(last_letter, &mut snapshot).expect("more bytes") > 0,
            "the snapshot ends early"
        );
    }
    snapshot
}

#[test]
fn only_the_next_process_gets_the_dictionary_and_only_until_a_flush() {
    let (_dir, dir) = directory();
    let server = start_loaded(&["--dir", &dir, "--save", "", "--compression", "yes"]);
    let mut client = server.connect();
    Kind::Order.write(&mut client, 0..FEW);
    wait_until_compressed(&mut client, FEW);
    let is_saved = || has_field(&fs::read(format!("{dir}/dump.rdb")).expect("a file"), DICTIONARY_FIELD);
    client.check("SAVE", "OK");
    assert!(is_saved());
    assert!(!has_field(&replicated_snapshot(&server), DICTIONARY_FIELD));
    client.check_all("FLUSHALL => OK\nSAVE => OK");
    assert!(!is_saved());
}

#[test]
fn a_full_server_keeps_its_keys_through_export_and_import() {
    let (_dir, dir) = directory();
    let file = format!("{dir}/dump.rdb");
    let full = FullServer::start(&[]);
    let exported = larder(full.server.address(), &["export", &file]);
    assert!(exported.status.success(), "{}", exported.all());
    let target = start_loaded(SMALL_SERVER);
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
    let Frame::Bulk(payload) = client.cmd(&["DUMP", &Kind::Order.key(0)]) else { panic!("no payload") };

    let plain = Server::start(&[&NEVER[..], &["--dir", &dir]].concat());
    wait_for_info(&mut plain.connect(), "loading", "0");
    assert_eq!(count(&mut plain.connect(), "compressed_values"), 0);
    for reader in [Some(plain), Server::start_redis(&["--dir", &dir])].into_iter().flatten() {
        let mut client = reader.connect();
        wait_for_info(&mut client, "loading", "0");
        assert_eq!(Kind::Order.verify(&mut client, 0..FEW), FEW);
        assert_eq!(client.cmd(&[&b"RESTORE"[..], b"restored", b"0", &payload]).text(), "OK");
        assert_eq!(client.line("GET restored").text(), Kind::Order.value(0));
    }
}
