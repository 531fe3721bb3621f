//! Lists and large hashes, whose elements are compressed one by one.

use support::client::Client;
use support::data::start_loaded;
use support::documents::{
    FEW, Kind, SMALL_LIMIT_BYTES, SMALL_SERVER, Shape, count, info, wait_until_compressed,
};
use support::files::directory;
use support::frame::Frame;
use support::limits::peak_bytes;
use support::server::{Server, wait_until};

use super::EAGER;

const NO_EVICTION: &[&str] = &["--maxmemory-policy", "noeviction"];

#[test]
fn each_shape_gains_most_of_what_strings_gain() {
    let stored = |shape: Shape| {
        let server = Server::start(&[SMALL_SERVER, NO_EVICTION].concat());
        let mut client = server.connect();
        let written = shape.fill(&mut client, Kind::Order);
        shape.verify(&mut client, Kind::Order, 0..written);
        written
    };

    let strings = stored(Shape::Strings);
    assert!(strings * Kind::Order.value(0).len() > 4 * SMALL_LIMIT_BYTES);
    for shape in Shape::COLLECTIONS {
        let elements = stored(shape);
        assert!(
            elements * 10 >= strings * 7,
            "{shape:?}: {elements} against {strings}"
        );
    }
}

#[test]
fn a_full_server_restarts_and_can_be_drained() {
    // With `save`, the keys return from `dump.rdb`, which has no dictionary.
    let snapshots = ["--save", "3600 1"].as_slice();
    for (shape, save) in [
        (Shape::OneList, [].as_slice()),
        (Shape::OneList, snapshots),
        (Shape::OneHash, &[]),
        (Shape::OneHash, snapshots),
        (Shape::ShortLists, &[]),
        (Shape::ShortLists, snapshots),
        (Shape::Hashes, &[]),
        (Shape::Hashes, snapshots),
    ] {
        let (_dir, dir) = directory();
        let flags = [SMALL_SERVER, NO_EVICTION, &["--dir", &dir], save].concat();
        let mut server = start_loaded(&flags);
        let written = shape.fill(&mut server.connect(), Kind::Order);
        assert!(server.terminate().success(), "{}", server.output());

        let server = start_loaded(&flags);
        let mut client = server.connect();
        let peak_bytes = count(&mut client, "used_memory_peak");
        assert!(
            peak_bytes < SMALL_LIMIT_BYTES * 3 / 2,
            "{shape:?} with {save:?} took {peak_bytes} bytes\n{}",
            server.output()
        );
        shape.drain(&mut client, Kind::Order, 0..written);
        client.check("DBSIZE", "0");
        wait_until("no element is counted", || {
            count(&mut client, "compressed_values") == 0
        });
    }
}

#[test]
fn a_new_dictionary_replaces_the_old_one_in_all_elements() {
    for shape in [Shape::OneList, Shape::OneHash, Shape::ShortLists] {
        let server = Server::start(EAGER);
        let mut client = server.connect();
        shape.write(&mut client, Kind::Order, 0..FEW);
        wait_until("elements are compressed", || {
            count(&mut client, "compressed_values") > FEW / 2
        });

        // A new exemption replaces the dictionary, whatever the gain.
        let first = info(&mut client, "compression_dictionary");
        client.check("PREFIX SET secret: COMPRESS no", "OK");
        wait_until("one new dictionary is left", || {
            info(&mut client, "compression_dictionary") != first
                && count(&mut client, "compression_dictionaries") == 1
        });
        wait_until_compressed(&mut client, FEW);
        shape.verify(&mut client, Kind::Order, 0..FEW);

        client.check("PREFIX SET order: COMPRESS no", "OK");
        wait_until_compressed(&mut client, 0);
        shape.verify(&mut client, Kind::Order, 0..FEW);
    }
}

#[test]
fn one_long_list_is_found_among_many_small_keys() {
    let server = Server::start(&["--maxmemory", "64mb", "--compression", "no"]);
    let mut client = server.connect();
    let script = "for n = 1, 200000 do redis.call('SET', 'counter:' .. n, n) end";
    client.cmd(&["EVAL", script, "0"]);
    Shape::OneList.write(&mut client, Kind::Order, 0..2 * FEW);
    client.check("CONFIG SET compression yes", "OK");
    wait_until_compressed(&mut client, 2 * FEW);
}

/// Each line runs on a short list `s`, a long one `l` and a hash `h` of orders. `$n` is an order.
const CASES: &str = "
    LRANGE s 0 -1; LRANGE l 100 130; LINDEX l -7; LPOS l $50; LPOS s $3 RANK -1; LLEN l
    SORT s ALPHA DESC; SORT l BY nosort LIMIT 20 3; SORT s ALPHA STORE copy; LRANGE copy 0 -1
    LPOP s; RPOP l 30; LMOVE l s LEFT RIGHT; RPOPLPUSH s s; BLPOP l 0; LMPOP 1 l RIGHT COUNT 2
    LSET s 1 $9; LSET l 70 short; LINSERT l BEFORE $60 $1; LINSERT s AFTER $9 x; LREM l 0 $1
    RPUSH s $1 $2 $3 $4 $5 $6 $7 $8; OBJECT ENCODING s; LTRIM s 0 2; OBJECT ENCODING s
    COPY l copy REPLACE; RENAME copy other; LTRIM other 5 8; OBJECT ENCODING other; DUMP s
    HGET h 5; HMGET h 6 none 7; HSTRLEN h 8; HEXISTS h 9; HINCRBY h 10 1; HINCRBYFLOAT h 10 1
    HEXPIREAT h 9000000000 FIELDS 1 11; HGET h 11; HPERSIST h FIELDS 1 11; HGETDEL h FIELDS 1 12
    HSET h 13 new; HSETNX h 14 new; HDEL h 15; HGETEX h PERSIST FIELDS 1 16; HLEN h
    DEBUG DIGEST-VALUE s l h other; OBJECT ENCODING s; OBJECT ENCODING l; OBJECT ENCODING h";

#[test]
fn replies_are_the_same_as_with_plain_elements() {
    let fill = |client: &mut Client| {
        for number in 0..FEW {
            let value = Kind::Order.value(number);
            client.cmd(&["RPUSH", "l", &value]);
            client.cmd(&["HSET", "h", &number.to_string(), &value]);
            if number < 5 {
                client.cmd(&["RPUSH", "s", &value]);
            }
        }
    };
    let servers = [(); 2].map(|()| Server::start(&["--compression", "no"]));
    let [mut plain, mut compressed] = servers.each_ref().map(Server::connect);
    fill(&mut plain);
    fill(&mut compressed);
    compressed.check("CONFIG SET compression yes", "OK");
    wait_until_compressed(&mut compressed, 2 * FEW + 5);

    for text in CASES.trim().split([';', '\n']) {
        let words: Vec<String> = text
            .split_whitespace()
            .map(|word| match word.strip_prefix('$') {
                Some(number) => Kind::Order.value(number.parse().expect("a number")),
                None => word.to_owned(),
            })
            .collect();
        assert_eq!(compressed.cmd(&words), plain.cmd(&words), "{text}");
    }
}

#[test]
fn a_pop_whose_reply_exceeds_the_limit_removes_nothing() {
    let server = Server::start(&[EAGER, &["--maxmemory-clients", "1mb"]].concat());
    let mut client = server.connect();
    Shape::OneList.write(&mut client, Kind::Order, 0..FEW);
    wait_until("the list is shorter than the limit of a reply", || {
        client.line("MEMORY USAGE order:0").integer() < 1 << 20
    });

    let refusal = client.line(&format!("LPOP order:0 {FEW}")).to_string();
    assert!(refusal.contains("maxmemory-clients"), "{refusal}");
    client.check("LLEN order:0", &FEW.to_string());
}

#[test]
fn a_dump_that_would_exceed_the_limit_of_a_reply_is_not_built() {
    for shape in [Shape::OneList, Shape::OneHash] {
        let server = Server::start(&[SMALL_SERVER, NO_EVICTION].concat());
        let mut client = server.connect();
        shape.fill(&mut client, Kind::Order);
        let peak_before = peak_bytes(server.pid());

        let refusal = client.line("DUMP order:0").to_string();
        assert!(refusal.contains("maxmemory-clients"), "{shape:?}");
        assert!(peak_bytes(server.pid()) < peak_before + SMALL_LIMIT_BYTES);
    }
}

#[test]
fn a_bitmap_stays_plain_without_its_mark() {
    let server = Server::start(EAGER);
    let mut client = server.connect();
    Kind::Order.write(&mut client, 0..FEW);
    wait_until_compressed(&mut client, FEW);

    for percent in [0, 1, 10, 25, 90] {
        let script = "for bit = 0, 399999 do \
            redis.call('SETBIT', KEYS[1], bit, math.random(100) <= tonumber(ARGV[1]) and 1 or 0) end";
        client.cmd(&["EVAL", script, "1", "bits", &percent.to_string()]);
        let Frame::Bulk(dump) = client.line("DUMP bits") else {
            panic!("no payload");
        };
        let restore = [&b"RESTORE"[..], b"moved", b"0", &dump, b"REPLACE"];
        assert_eq!(client.cmd(&restore).text(), "OK");
        assert!(
            client.line("MEMORY USAGE moved").integer() >= 50_000,
            "{percent} %"
        );
    }

    // The users of one range of numbers are active, and no others.
    let mut dense_middle = vec![0; 100_000];
    rand::fill(&mut dense_middle[40_000..60_000]);
    client.cmd(&[&b"SET"[..], b"moved", &dense_middle]);
    assert!(client.line("MEMORY USAGE moved").integer() >= 100_000);

    // Java's strings in UTF-16 have many zeros, too, and go on shrinking.
    let text = support::documents::long_page(0, 30_000);
    let wide: Vec<u8> = text.bytes().flat_map(|byte| [0, byte]).collect();
    client.cmd(&[&b"SET"[..], b"wide", &wide]);
    assert!(client.line("MEMORY USAGE wide").integer() < 30_000);
}
