//! Compression comes before each kind of eviction, and never takes the room of writes.

use support::documents::{FEW, Kind, SMALL_SERVER, count, info, noise, wait_until_compressed};
use support::server::{Server, steady, wait_until};

use crate::server::compression::with_compressed;

#[test]
fn a_lower_limit_evicts_nothing_that_fits_compressed() {
    const KEYS: usize = 25_000;
    let server = Server::start(&["--maxmemory", "64mb"]);
    let mut client = server.connect();
    Kind::Order.write(&mut client, 0..KEYS);
    client.check("CONFIG SET maxmemory 10mb", "OK");
    Kind::Order.write(&mut client, KEYS..KEYS + FEW);
    wait_until("the data fits", || {
        count(&mut client, "used_memory") < 10 << 20
    });
    assert_eq!(Kind::Order.verify(&mut client, 0..KEYS + FEW), KEYS + FEW);
}

#[test]
fn a_large_value_evicts_nothing_that_fits_compressed() {
    const KEYS: usize = 26_000;
    let server = Server::start(&["--maxmemory", "32mb"]);
    let mut client = server.connect();
    client.check("SELECT 3", "OK");
    Kind::Order.write(&mut client, 0..KEYS);
    assert_eq!(
        server
            .connect()
            .cmd(&["SET", "large", &noise(0, 15 << 20)])
            .text(),
        "OK"
    );
    wait_until_compressed(&mut client, KEYS);
    assert_eq!(count(&mut client, "evicted_keys"), 0);
}

#[test]
fn a_script_begins_compression_when_it_needs_the_room() {
    const SCRIPT: &str = "for i = 1, 4000 do redis.call('SET', i, ARGV[1]) end return 1";
    let server = Server::start(SMALL_SERVER);
    let mut client = server.connect();
    Kind::Order.write(&mut client, 0..2 * FEW);
    wait_until("the dictionary is ready", || {
        info(&mut client, "compression_state") == "ready"
    });
    assert_eq!(
        client
            .cmd(&["EVAL", SCRIPT, "0", &Kind::Order.value(0).repeat(8)])
            .to_string(),
        "1"
    );
    wait_until_compressed(&mut client, 3 * FEW);
}

#[test]
fn copies_evict_nothing_before_the_first_training() {
    let server = Server::start(SMALL_SERVER);
    let mut client = server.connect();
    client.cmd(&["SET", "page", &Kind::Page.value(0).repeat(150)]);
    for number in 0..200 {
        client.check(&format!("COPY page {number}"), "1");
    }
    client.check("DBSIZE", "201");
}

#[test]
fn a_new_exemption_leaves_room_for_writes_and_goes_on_when_there_is_more() {
    const KEYS: usize = 20_000;
    let server = Server::start(&[SMALL_SERVER, &["--maxmemory-policy", "noeviction"]].concat());
    let mut client = server.connect();
    Kind::Order.write(&mut client, 0..KEYS);
    wait_until_compressed(&mut client, KEYS);
    client.check("PREFIX SET order: COMPRESS no", "OK");
    wait_until("values wait for room", || {
        count(&mut client, "compression_lacking_bytes") > 4 << 20
    });
    steady("the compressed values", || {
        count(&mut client, "compressed_values") as i64
    });
    Kind::Order.write(&mut client, KEYS..KEYS + 500);
    client.check("CONFIG SET maxmemory 32mb", "OK");
    wait_until("all values are plain", || {
        count(&mut client, "compressed_values") + count(&mut client, "compression_lacking_bytes")
            == 0
    });
    assert_eq!(Kind::Order.verify(&mut client, 0..KEYS), KEYS);
}

#[test]
fn a_value_counts_as_at_least_a_64th_of_its_plain_size() {
    let (_server, mut client) = with_compressed(Kind::Order);
    let script = "local v = string.rep('ab', 65000) for i = 1, 2000 do redis.call('SET', i, v) end";
    assert!(!client.cmd(&["EVAL", script, "0"]).is_error());
    assert!(count(&mut client, "used_memory") > 2000 * 130_000 / 64);
}
