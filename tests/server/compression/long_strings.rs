//! Strings of 128 KB and more: which of them shrink, and which commands leave their form alone.

use larder::store::compression::STRING_BYTES_MAX;
use support::client::Client;
use support::documents::{Kind, count, long_page, wait_until_compressed};
use support::limits::MEGABYTE;
use support::server::{Server, wait_until};

use super::with_compressed;

#[track_caller]
fn set(client: &mut Client, key: &str, value: &str) {
    assert_eq!(client.cmd(&["SET", key, value]).text(), "OK");
}

#[track_caller]
fn assert_value(client: &mut Client, key: &str, value: &str) {
    assert!(client.cmd(&["GET", key]).text() == value, "{key} differs");
}

fn memory_bytes(client: &mut Client, key: &str) -> usize {
    client.cmd(&["MEMORY", "USAGE", key]).integer() as usize
}

#[test]
fn strings_shrink_up_to_the_longest_length_and_read_back_exactly() {
    let (_server, mut client) = with_compressed(Kind::Order);
    let text = long_page(0, STRING_BYTES_MAX + 1);
    for length in [
        (128 << 10) - 1,
        128 << 10,
        MEGABYTE,
        STRING_BYTES_MAX,
        STRING_BYTES_MAX + 1,
    ] {
        set(&mut client, "k", &text[..length]);
        assert_value(&mut client, "k", &text[..length]);
        client.check("STRLEN k", &length.to_string());
        assert_eq!(
            client.line("GETRANGE k -9 -1").text(),
            text[length - 9..length]
        );

        let bytes = memory_bytes(&mut client, "k");
        assert_eq!(
            bytes < length / 2,
            length <= STRING_BYTES_MAX,
            "{length} bytes take {bytes}"
        );
    }
}

#[test]
fn slow_readers_of_a_popular_page_share_it() {
    const READERS: usize = 40;
    const READS: usize = 3;
    let server = Server::start(&[
        "--maxmemory",
        "256mb",
        "--compression",
        "yes",
        "--threads",
        "1",
    ]);
    let mut client = server.connect();
    let page = long_page(0, STRING_BYTES_MAX);
    set(&mut client, "page", &page);
    wait_until_compressed(&mut client, 1);
    for _ in 0..READS {
        assert_value(&mut client, "page", &page);
    }

    let mut readers = [(); READERS].map(|()| {
        let mut reader = Client::connect_with_small_segments(server.address()).expect("a client");
        reader.send(&["GET", "page"]);
        reader
    });
    wait_until("all have their reply", || {
        count(&mut client, "keyspace_hits") == READS + READERS
    });
    assert!(count(&mut client, "mem_ledger_clients") < 4 * STRING_BYTES_MAX);
    for reader in &mut readers {
        assert!(reader.receive().text() == page);
    }
}

#[test]
fn a_small_cache_with_only_long_strings_holds_more_than_its_limit() {
    const KEYS: usize = 32;
    let server = Server::start(&["--maxmemory", "16mb", "--compression", "auto"]);
    let mut client = server.connect();
    let text = long_page(0, MEGABYTE + KEYS);
    let value = |number: usize| &text[number..][..MEGABYTE];
    for number in 0..KEYS {
        set(&mut client, &number.to_string(), value(number));
    }

    assert_eq!(count(&mut client, "evicted_keys"), 0, "{}", server.output());
    wait_until_compressed(&mut client, KEYS);
    for number in 0..KEYS {
        assert_value(&mut client, &number.to_string(), value(number));
    }
}

#[test]
fn a_long_string_stays_compressed_under_another_key_unless_that_is_exempt() {
    const LINES: &str = "STRLEN k; TYPE k; OBJECT ENCODING k; EXPIRE k 9000; PERSIST k; INCR k; \
        INCRBYFLOAT k 1; SET k new NX; GETBIT k 7; DUMP k; RENAME k other; COPY other k; \
        RENAME k timed:k; RENAME timed:k k";
    let (_server, mut client) = with_compressed(Kind::Order);
    client.check("PREFIX SET timed: TTL 9000", "OK");
    let value = long_page(0, MEGABYTE);
    set(&mut client, "k", &value);
    for line in LINES.split(';') {
        client.line(line);
    }
    set(&mut client, "timed:new", &value);
    assert!(client.line("TTL timed:new").integer() > 0);

    for key in ["k", "other", "timed:new"] {
        assert_value(&mut client, key, &value);
        assert!(memory_bytes(&mut client, key) < MEGABYTE / 2, "{key}");
    }

    client.check_all("PREFIX SET secret: COMPRESS no => OK\nRENAME k secret:k => OK");
    assert_value(&mut client, "secret:k", &value);
    assert!(memory_bytes(&mut client, "secret:k") >= MEGABYTE);
}

#[test]
fn renamed_strings_become_plain_only_as_far_as_there_is_room() {
    const KEYS: usize = 100;
    let (_server, mut client) = with_compressed(Kind::Order);
    client.check_all(
        "CONFIG SET maxmemory-policy noeviction => OK\nPREFIX SET plain: COMPRESS no => OK",
    );
    let value = long_page(0, MEGABYTE);
    for number in 0..KEYS {
        set(&mut client, &number.to_string(), &value);
    }
    for number in 0..KEYS {
        client.check(&format!("RENAME {number} plain:{number}"), "OK");
    }
    assert!(count(&mut client, "used_memory") < 64 * MEGABYTE);

    client.check("CONFIG SET maxmemory 256mb", "OK");
    for key in (0..KEYS).map(|number| format!("plain:{number}")) {
        wait_until("it is plain", || {
            memory_bytes(&mut client, &key) >= MEGABYTE
        });
        assert_value(&mut client, &key, &value);
    }
}

#[test]
fn strings_that_commands_on_parts_have_made_stay_plain() {
    let (_server, mut client) = with_compressed(Kind::Order);
    let value = long_page(0, MEGABYTE);
    for key in ["page", "edited"] {
        set(&mut client, key, &value);
    }
    assert!(!client.cmd(&["APPEND", "log", &value]).is_error());
    client.check_all(
        "
        SETBIT bits 8388607 1            => 0
        SETRANGE range 1048575 x         => 1048576
        BITFIELD field SET u8 8388600 1  => [0]
        BITOP OR union page bits         => 1048576
        COPY bits copy                   => 1
        SETRANGE edited 0 x              => 1048576
        ",
    );

    for key in ["log", "bits", "range", "field", "union", "copy", "edited"] {
        assert!(memory_bytes(&mut client, key) >= MEGABYTE, "{key}");
    }
    assert!(memory_bytes(&mut client, "page") < MEGABYTE / 2);
}
