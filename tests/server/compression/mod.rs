//! Compression on one server: when it begins, how much more fits, what turns it off, and what sizes
//! reveal.

mod elements;
mod erasure;
mod hashes;
mod long_strings;
mod room;

use std::ops::Range;
use std::os::unix::fs::symlink;

use support::client::{Client, encode};
use support::compression::NEVER;
use support::documents::{
    FEW, Kind, SMALL_LIMIT_BYTES, SMALL_SERVER, count, info, session, token, wait_until_compressed,
};
use support::frame::Frame;
use support::program::larder_path;
use support::server::{Server, steady, wait_until};

/// Flags of a server that compresses at once, and has room for all documents of a test.
const EAGER: &[&str] = &["--maxmemory", "64mb", "--compression", "yes"];

/// A server with compressed documents, and a client of it.
fn with_compressed(kind: Kind) -> (Server, Client) {
    let server = Server::start(EAGER);
    let mut client = server.connect();
    kind.write(&mut client, 0..FEW);
    wait_until_compressed(&mut client, FEW);
    (server, client)
}

/// The mean MEMORY USAGE of those documents that exist.
fn mean_bytes(client: &mut Client, kind: Kind, numbers: Range<usize>) -> usize {
    let replies = numbers.map(|number| client.cmd(&["MEMORY", "USAGE", &kind.key(number)]));
    let sizes: Vec<i64> = replies
        .filter(|reply| *reply != Frame::Null)
        .map(|size| size.integer())
        .collect();
    assert!(!sizes.is_empty(), "all of these documents are evicted");
    sizes.iter().sum::<i64>() as usize / sizes.len()
}

fn is_compressed(client: &mut Client, kind: Kind, number: usize) -> bool {
    mean_bytes(client, kind, number..number + 1) < kind.value(number).len()
}

#[test]
fn auto_trains_at_half_of_the_limit_and_compresses_near_it() {
    let server = Server::start(SMALL_SERVER);
    let mut client = server.connect();
    Kind::Order.write(&mut client, 0..FEW);
    assert_eq!(
        steady(
            "the number of trainings",
            || count(&mut client, "compression_trainings") as i64
        ),
        0
    );
    assert_eq!(info(&mut client, "compression_state"), "waiting");
    assert_eq!(count(&mut client, "compressed_values"), 0);

    // These take two thirds of the limit, so the training does not wait for a full cache.
    Kind::Order.write(&mut client, FEW..2 * FEW);
    wait_until("the dictionary is ready", || {
        info(&mut client, "compression_state") == "ready"
    });
    Kind::Order.write(&mut client, 0..FEW);
    assert_eq!(
        steady(
            "the compressed values",
            || count(&mut client, "compressed_values") as i64
        ),
        0
    );
    let written = Kind::Order.fill(&mut client);
    let held = Kind::Order.verify(&mut client, 0..written);

    let plain = Server::start(&[SMALL_SERVER, &NEVER].concat());
    let mut plain = plain.connect();
    Kind::Order.fill(&mut plain);
    let held_plain = plain.line("DBSIZE").integer() as usize;
    assert!(
        held * 2 >= held_plain * 5,
        "{held} keys with compression, {held_plain} without"
    );
    assert_eq!(count(&mut client, "compression_unreadable_values"), 0);
}

#[test]
fn no_read_and_no_failed_write_makes_a_value_plain() {
    const LINES: &str = "GETRANGE k 0 0; GETBIT k 7; BITCOUNT k; BITPOS k 1; BITFIELD_RO k GET u8 0; BITFIELD k GET u8 0; \
        BITOP NOT result k; DEL result; PFCOUNT k; PFCOUNT k k; PFMERGE result k; DEL result; INCR k; SETBIT k 0 2; \
        SETRANGE k 9999999999 x; SETRANGE k 400000000 x; PFADD k";
    let (_server, mut client) = with_compressed(Kind::Order);
    client.check_all("PFADD counter a b c => 1\nPFDEBUG TODENSE counter => 1");
    let Frame::Bulk(counter) = client.line("GET counter") else {
        panic!("no HyperLogLog")
    };
    for (value, mode) in [
        (Kind::Order.value(0).into_bytes(), "yes"),
        (counter.clone(), "yes"),
        (counter, "no"),
    ] {
        assert_eq!(client.cmd(&[&b"SET"[..], b"k", &value]).text(), "OK");
        client.check(&format!("CONFIG SET compression {mode}"), "OK");
        for line in LINES.split(';') {
            client.line(line);
            let bytes = client.line("MEMORY USAGE k").integer() as usize;
            assert!(
                bytes < value.len(),
                "{} bytes take {bytes} after `{line}`",
                value.len()
            );
        }
    }
}

#[test]
fn noeviction_refuses_no_write_that_fits_compressed() {
    let server = Server::start(&[SMALL_SERVER, &["--maxmemory-policy", "noeviction"]].concat());
    let mut client = server.connect();
    let keys = SMALL_LIMIT_BYTES * 5 / 2 / Kind::Order.value(0).len();
    // One pipeline fills the second half of the memory faster than a training ends.
    client.send_raw(&Kind::Order.requests(0..keys));
    for _ in 0..keys {
        client.expect("OK");
    }
    assert_eq!(Kind::Order.verify(&mut client, 0..keys), keys);
}

#[test]
fn pinned_keys_are_refused_only_if_they_do_not_fit_compressed() {
    const ELEMENT_BYTES: usize = 50_000;
    let server = Server::start(&[SMALL_SERVER, &["--prefix-rule", "order: EVICT no"]].concat());
    let mut client = server.connect();
    let keys = 2 * SMALL_LIMIT_BYTES / Kind::Order.value(0).len();
    client.send_raw(&Kind::Order.requests(0..keys));
    for _ in 0..keys {
        client.expect("OK");
    }
    assert_eq!(Kind::Order.verify(&mut client, 0..keys), keys);

    // Sets do not shrink.
    let members = SMALL_LIMIT_BYTES / ELEMENT_BYTES;
    let mut replies = (0..members).map(|number| {
        let member = format!("{number:0>ELEMENT_BYTES$}");
        client.cmd(&["SADD", "order:set", &member])
    });
    let refusal = replies
        .find(|reply| reply.is_error())
        .expect("the memory is used up")
        .to_string();
    assert!(refusal.starts_with("-OOM "), "{refusal}");
    assert_eq!(Kind::Order.verify(&mut client, 0..keys), keys);
}

#[test]
fn the_ratio_recovers_within_two_fillings_of_other_values() {
    /// Pages between two measurements.
    const STEP: usize = 2_000;
    /// The newest pages, which are measured.
    const MEASURED: usize = 200;
    let (_reference, mut reference) = with_compressed(Kind::Page);
    let best_bytes = mean_bytes(&mut reference, Kind::Page, FEW - MEASURED..FEW);
    let has_recovered = |client: &mut Client, written: usize| {
        mean_bytes(client, Kind::Page, written - MEASURED..written) * 4 <= best_bytes * 5
    };

    let server = Server::start(SMALL_SERVER);
    let mut client = server.connect();
    Kind::Order.fill(&mut client);
    let mut written = 0;
    while written + STEP <= 2 * SMALL_LIMIT_BYTES / best_bytes {
        Kind::Page.write(&mut client, written..written + STEP);
        written += STEP;
        if has_recovered(&mut client, written) {
            break;
        }
    }
    // On a busy machine, the training may end after the writes.
    wait_until("pages are as small as on a server without orders", || {
        has_recovered(&mut client, written)
    });
    assert!(Kind::Page.verify(&mut client, 0..written) > 0);
    Kind::Order.verify(&mut client, 0..FEW);
}

#[test]
fn a_rule_keeps_its_keys_plain() {
    let server = Server::start(&[EAGER, &["--prefix-rule", "session: COMPRESS no"]].concat());
    let mut client = server.connect();
    Kind::Session.write(&mut client, 0..FEW);
    Kind::Order.write(&mut client, 0..FEW);
    wait_until_compressed(&mut client, FEW);
    Kind::Session.write(&mut client, FEW..FEW + 1);
    assert!(is_compressed(&mut client, Kind::Order, 0));
    assert!(!is_compressed(&mut client, Kind::Session, 0));
    assert!(!is_compressed(&mut client, Kind::Session, FEW));

    client.check("PREFIX SET order: COMPRESS no", "OK");
    wait_until("the new rule has expanded the orders", || {
        count(&mut client, "compressed_values") == 0
    });
    assert_eq!(Kind::Order.verify(&mut client, 0..FEW), FEW);
}

/// The MEMORY USAGE of a copy of a session, with its own token and with a wrong one.
fn guess(client: &mut Client, number: usize) -> [i64; 2] {
    let requests = [number, number + FEW].map(|guessed| {
        let set = encode(&["SET", "guess", &session(number, &token(guessed))]);
        [set, encode(&["MEMORY", "USAGE", "guess"])].concat()
    });
    client.send_raw(&requests.concat());
    requests.map(|_| {
        client.expect("OK");
        client.reply().integer()
    })
}

#[test]
fn memory_usage_does_not_confirm_a_guessed_token() {
    /// A token in the dictionary would save about twice as much. The rounding of sizes explains
    /// less.
    const NOISE_BYTES: i64 = 32;
    let (server, mut client) = with_compressed(Kind::Session);
    // The dictionary has room for only a few of the sessions, so all are tried.
    for number in 0..FEW {
        let [right, wrong] = guess(&mut client, number);
        assert!(
            wrong < Kind::Session.value(number).len() as i64,
            "session {number} is plain"
        );
        assert!(
            right + NOISE_BYTES >= wrong,
            "session {number}: {right} and {wrong} bytes"
        );
    }

    client.check("ACL SETUSER guest on nopass ~guess +@all", "OK");
    let mut guest = server.connect();
    guest.check("AUTH guest any", "OK");
    let plain = Server::start(&NEVER);
    let mut plain = plain.connect();
    for number in (0..FEW).step_by(40) {
        let [plain_bytes, _] = guess(&mut plain, number);
        let [right, wrong] = guess(&mut guest, number);
        assert_eq!(right, wrong, "session {number}");
        // A plain entry may lie in a cell that is a sixteenth too large.
        assert!(
            (right..=right + right / 16).contains(&plain_bytes),
            "{right} and {plain_bytes} bytes"
        );
    }
}

#[test]
fn a_restricted_user_sees_no_exact_sum_of_stored_bytes() {
    let (server, mut client) = with_compressed(Kind::Session);
    client.check("ACL SETUSER guest on nopass ~guess +@all", "OK");
    let mut guest = server.connect();
    guest.check("AUTH guest any", "OK");
    for field in [
        "used_memory",
        "used_memory_peak",
        "mem_reusable_bytes",
        "compressed_stored_bytes",
        "allocator_allocated",
    ] {
        assert_eq!(count(&mut guest, field) % (1 << 20), 0, "{field}");
    }
    for pair in guest.line("MEMORY STATS").items().chunks(2) {
        if ["total.allocated", "reusable.bytes"].contains(&pair[0].text().as_str()) {
            assert_eq!(pair[1].integer() % (1 << 20), 0, "{}", pair[0]);
        }
    }
}

#[test]
fn flushall_drops_the_dictionaries() {
    let (_server, mut client) = with_compressed(Kind::Order);
    assert!(count(&mut client, "compression_dictionaries") > 0);
    client.check("FLUSHALL", "OK");
    wait_until("the dictionaries are dropped", || {
        let fields = [
            "compression_dictionaries",
            "compression_dictionary_bytes",
            "compressed_values",
        ];
        fields.map(|field| count(&mut client, field)) == [0; 3]
    });
    Kind::Order.write(&mut client, 0..1);
    assert!(!is_compressed(&mut client, Kind::Order, 0));

    Kind::Order.write(&mut client, 1..FEW);
    wait_until_compressed(&mut client, FEW);
}

#[test]
fn config_set_turns_compression_on_and_off() {
    let server = Server::start(&[EAGER, &NEVER].concat());
    let mut client = server.connect();
    Kind::Order.write(&mut client, 0..FEW);
    assert_eq!(info(&mut client, "compression_state"), "off");
    client.check("CONFIG SET compression yes", "OK");
    wait_until_compressed(&mut client, FEW);

    client.check("CONFIG SET compression no", "OK");
    wait_until("compression is off", || {
        info(&mut client, "compression_state") == "off"
    });
    Kind::Order.write(&mut client, FEW..FEW + 1);
    assert!(is_compressed(&mut client, Kind::Order, 0));
    assert!(!is_compressed(&mut client, Kind::Order, FEW));
    assert_eq!(Kind::Order.verify(&mut client, 0..FEW + 1), FEW + 1);

    client.check("CONFIG SET compression yes", "OK");
    Kind::Order.write(&mut client, FEW..2 * FEW);
    wait_until("new values are compressed again", || {
        Kind::Order.write(&mut client, FEW..FEW + 1);
        is_compressed(&mut client, Kind::Order, FEW)
    });
    assert_eq!(Kind::Order.verify(&mut client, 0..2 * FEW), 2 * FEW);
}

#[test]
fn the_default_is_auto_except_under_the_names_of_redis() {
    let folder = tempfile::tempdir().expect("a folder");
    for (name, default) in [
        ("larder", "auto"),
        ("redis-server", "no"),
        ("valkey-server", "no"),
    ] {
        let link = folder.path().join(name);
        symlink(larder_path(), &link).expect("a link");
        let server = Server::start_program(link.to_str().expect("UTF-8"), &["--bind", "127.0.0.1"]);
        server.connect().check(
            "CONFIG GET compression",
            &format!("[\"compression\", \"{default}\"]"),
        );
    }
}
