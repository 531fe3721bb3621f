//! One key has most of the memory, as a queue has while its workers are down.

use std::fs;

use support::client::Client;
use support::data::{fill_strings, info, larder, start_loaded};
use support::documents::{count, noise};
use support::files::directory;
use support::limits::{MEGABYTE, peak_bytes};
use support::server::{Server, wait_until};

const ELEMENT_BYTES: usize = 1_000;
const ELEMENTS: usize = 40_000;
/// What a load may take beside the keys: its buffers, and the rounding of the allocator.
const SLACK_BYTES: usize = 16 * MEGABYTE;

/// LZF shortens it by about a quarter.
fn element(number: usize) -> String {
    format!("{:x<ELEMENT_BYTES$}", noise(number, ELEMENT_BYTES * 3 / 4))
}

/// Runs `command` once for each element. A `#` stands for the number of the element.
fn fill(client: &mut Client, command: &str) {
    const PIPELINE: usize = 100;
    for first in (0..ELEMENTS).step_by(PIPELINE) {
        for number in first..first + PIPELINE {
            let line = command.replace('#', &number.to_string());
            let element = element(number);
            client.send(&Vec::from_iter(line.split(' ').chain([&*element])));
        }
        for _ in 0..PIPELINE {
            assert!(!client.reply().is_error());
        }
    }
}

/// Checks the starts from Larder's two files and from that of Redis. `length` is the command that
/// measures the key.
fn assert_starts_within_its_memory(fill: impl Fn(&mut Client), length: &str) {
    let empty_bytes = peak_bytes(start_loaded(&[]).pid());
    let (_dir, dir) = directory();
    let flags = ["--dir", &dir, "--compression", "no"];
    let mut server = start_loaded(&flags);
    let mut client = server.connect();
    fill(&mut client);
    let max_bytes = empty_bytes + count(&mut client, "used_memory_dataset") + SLACK_BYTES;
    let expected = [length, "DEBUG DIGEST"].map(|line| client.line(line).to_string());

    let start = |file: &str| {
        let server = start_loaded(&flags);
        let bytes = peak_bytes(server.pid());
        assert!(
            bytes <= max_bytes,
            "{file}: {} of {} MB",
            bytes / MEGABYTE,
            max_bytes / MEGABYTE
        );
        let found = [length, "DEBUG DIGEST"].map(|line| server.connect().line(line).to_string());
        assert_eq!(found, expected, "{file}");
        server
    };

    assert!(server.terminate().success());
    start("the restart file").connect().check("SAVE", "OK");
    start("dump.rdb");

    fs::remove_file(format!("{dir}/dump.rdb")).expect("a snapshot");
    if let Some(redis) = Server::start_redis(&["--dir", &dir]) {
        fill(&mut redis.connect());
        redis.connect().check("SAVE", "OK");
        start("the file of Redis");
    }
}

#[test]
fn a_start_needs_a_list_only_once() {
    assert_starts_within_its_memory(|client| fill(client, "RPUSH key"), "LLEN key");
}

#[test]
fn a_start_needs_a_stream_only_once() {
    assert_starts_within_its_memory(|client| fill(client, "XADD key 1-# job"), "XLEN key");
}

#[test]
fn a_start_needs_a_hash_only_once() {
    assert_starts_within_its_memory(|client| fill(client, "HSET key #"), "HLEN key");
}

#[test]
fn a_start_needs_a_set_only_once() {
    assert_starts_within_its_memory(|client| fill(client, "SADD key"), "SCARD key");
}

/// Its members are short, so that any list of them would show.
#[test]
fn a_start_needs_a_sorted_set_only_once() {
    let script = "for n = ARGV[1], ARGV[1] + 999 do redis.call('ZADD', KEYS[1], n, n) end";
    let fill = |client: &mut Client| {
        for first in (0..500_000).step_by(1_000) {
            assert!(
                !client
                    .cmd(&["EVAL", script, "1", "key", &first.to_string()])
                    .is_error()
            );
        }
    };
    assert_starts_within_its_memory(fill, "ZCARD key");
}

/// The zeros take less than a megabyte in an RDB file.
#[test]
fn a_start_needs_a_string_only_once() {
    let zeros = "\0".repeat(ELEMENTS * ELEMENT_BYTES);
    for string in [(0..ELEMENTS).map(element).collect(), zeros] {
        let fill =
            |client: &mut Client| assert_eq!(client.cmd(&["SET", "key", &string]).text(), "OK");
        assert_starts_within_its_memory(fill, "STRLEN key");
    }
}

#[test]
fn a_queue_that_exceeds_maxmemory_is_loaded_if_it_cannot_be_evicted() {
    let (_dir, dir) = directory();
    let server = start_loaded(&["--dir", &dir, "--rdbcompression", "no"]);
    let mut client = server.connect();
    fill(&mut client, "RPUSH jobs");
    fill(&mut client, "RPUSH jobs");
    fill_strings(&mut client, 1_000, 'a');
    client.check("SAVE", "OK");

    for policy in ["noeviction", "volatile-lru"] {
        let flags = [
            "--dir",
            &dir,
            "--maxmemory",
            "64mb",
            "--maxmemory-policy",
            policy,
            "--compression",
            "no",
        ];
        let small = start_loaded(&flags);
        let mut client = small.connect();
        client.check("DBSIZE", "1001");
        assert_eq!(client.line("LLEN jobs").integer(), 2 * ELEMENTS as i64);
        assert!(client.line("RPUSH jobs more").to_string().contains("OOM"));
    }
}

/// Database 0 keeps the slot open, while database 1 has a part of it to save.
#[test]
fn flushes_of_one_database_fail_no_snapshot_and_no_export() {
    let (_dir, dir) = directory();
    let server = start_loaded(&["--dir", &dir]);
    let mut client = server.connect();
    fill(&mut client, "RPUSH {a}jobs");
    let mut flusher = server.connect();
    flusher.check("SELECT 1", "OK");
    // The key exists whenever the snapshot opens its slot.
    let mut flush = || {
        flusher.check_all("MULTI => OK\nFLUSHDB => QUEUED\nSET {a}page 1 => QUEUED");
        assert!(!flusher.line("EXEC").is_error());
    };
    flush();

    assert!(!client.line("BGSAVE").is_error());
    while info(&mut client, "rdb_bgsave_in_progress") == "1" {
        flush();
    }
    assert_eq!(info(&mut client, "rdb_last_bgsave_status"), "ok");

    let file = format!("{dir}/dump.rdb");
    let address = server.address();
    let export = std::thread::spawn(move || larder(address, &["export", &file]));
    while !export.is_finished() {
        flush();
    }
    let exported = export.join().expect("no panic");
    assert!(exported.status.success(), "{}", exported.all());
    let length = start_loaded(&["--dir", &dir])
        .connect()
        .line("LLEN {a}jobs");
    assert_eq!(length.integer(), ELEMENTS as i64);
}

#[test]
fn a_flush_during_a_snapshot_does_not_copy_the_key() {
    for flush in [r#"EVAL "return redis.call('FLUSHALL')" 0"#, "FLUSHALL"] {
        let (_dir, dir) = directory();
        let server = start_loaded(&["--dir", &dir, "--save-max-rate", "10mb"]);
        let mut client = server.connect();
        client.check("SELECT 1", "OK");
        fill(&mut client, "RPUSH jobs");
        let max_bytes = peak_bytes(server.pid()) + SLACK_BYTES;

        assert!(!client.line("BGSAVE").is_error());
        wait_until("the snapshot has begun the key", || {
            let file = fs::metadata(format!("{dir}/dump.rdb.tmp"));
            file.is_ok_and(|file| file.len() > MEGABYTE as u64)
                || info(&mut client, "rdb_saves") == "1"
        });
        server.connect().check(flush, "OK");
        wait_until("the snapshot has ended", || {
            info(&mut client, "rdb_saves") == "1"
        });
        assert!(peak_bytes(server.pid()) <= max_bytes, "{flush}");
    }
}
