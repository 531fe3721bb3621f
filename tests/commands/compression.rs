//! Commands give the same replies for compressed strings as for plain ones, and clients do not
//! notice a sweep.

use support::client::Client;
use support::compression::{ALWAYS, NEVER};
use support::documents::{FEW, Kind, wait_until_compressed};
use support::frame::Frame;
use support::line;
use support::server::Server;

/// Lengths of values, up to both sides of the longest that has a dictionary.
const LENGTHS: [usize; 5] = [700, 20_000, 70_000, (128 << 10) - 1, 130 << 10];

/// Each line starts with the same value in `k` and `twin`. `$value` stands for that value.
const CASES: &str = r#"
    GET k; MGET k none twin; STRLEN k; TYPE k; OBJECT ENCODING k; DUMP k; DEBUG DIGEST-VALUE k
    GETEX k EXAT 9000000000; EXPIRETIME k; GET k; GETEX k PERSIST
    EXPIREAT k 9000000000; GET k; PERSIST k
    GETDEL k
    GETSET k new
    SET k new GET
    SET k new NX GET; SETNX k new; MSETNX k new
    SET k $value EXAT 9000000000; SET k $value KEEPTTL GET; EXPIRETIME k
    MSET k $value copy $value; GET copy
    GETRANGE k 10 99; GETRANGE k -50 -1
    SUBSTR k 0 -1
    APPEND k tail; APPEND k $value
    SETRANGE k 5 patch
    SETRANGE k 140000 end
    INCR k
    INCRBYFLOAT k 0.5
    INCREX k
    APPEND copy $value; OBJECT ENCODING copy; GET copy
    GETBIT k 1001
    SETBIT k 1001 1
    BITCOUNT k
    BITPOS k 1 20
    BITFIELD k GET u16 80 INCRBY u8 800 3
    BITFIELD_RO k GET i32 160
    BITOP XOR copy k twin short; GET copy
    BITOP NOT k k
    PFCOUNT k
    PFCOUNT k twin
    PFADD k another; PFCOUNT k
    PFMERGE copy k twin; PFCOUNT copy
    LCS k short; LCS short k IDX
    DIGEST k
    SET k new IFEQ $value
    SET k new IFEQ other; SET k new IFNE $value
    SET k new IFDNE 0000000000000000 GET
    DELEX k IFEQ other; DELEX twin IFEQ $value; EXISTS twin
    RPUSH list short k; SORT list BY * ALPHA GET # GET *; SORT list BY nosort GET * STORE copy; LRANGE copy 0 -1
    RPUSH list k; SORT list BY *
    COPY k copy; APPEND copy tail; GET copy
    COPY k k DB 1; SELECT 1; GETDEL k; SELECT 0
    RENAME k copy; GET copy; OBJECT ENCODING copy; RENAMENX copy k
    MOVE k 1; SELECT 1; GETDEL k; SELECT 0
    LPUSH k element; HGET k field
    EVAL "return redis.call('GET', KEYS[1])" 1 k
    EVAL "redis.call('SET', KEYS[1], ARGV[1] .. 'x') return redis.call('GET', KEYS[1])" 1 k $value
    MULTI; GET k; SET copy $value; GET copy; APPEND k tail; STRLEN twin; EXEC
"#;

/// Orders, one after the other, of exactly this length.
fn text_of(length: usize) -> Vec<u8> {
    (0..)
        .flat_map(|number| Kind::Order.value(number).into_bytes())
        .take(length)
        .collect()
}

/// Texts of all lengths, numbers, the empty string, and a sparse and a dense HyperLogLog.
fn values(plain: &mut Client) -> Vec<Vec<u8>> {
    let mut values = LENGTHS.map(text_of).to_vec();
    values.extend(["", "12345", "1.25"].map(|text| text.as_bytes().to_vec()));
    for elements in [100, 3_000] {
        let elements: Vec<String> = (0..elements).map(|number| number.to_string()).collect();
        plain.check(&format!("PFADD counter {}", elements.join(" ")), "1");
        let Frame::Bulk(bytes) = plain.line("GET counter") else {
            panic!("no HyperLogLog")
        };
        values.push(bytes);
    }
    values
}

/// Runs all cases with all values, on this server and on one without compression.
fn compare_with_plain(client: &mut Client) {
    let plain = Server::start(&NEVER);
    let mut plain = plain.connect();
    for value in values(&mut plain) {
        for case in CASES.trim().lines() {
            let lines = format!(
                "DEL copy list; SET short status; SET k $value; SET twin $value; {case}; GET k; OBJECT ENCODING k"
            );
            for text in lines.split(';') {
                let mut command = line::split(text);
                for word in command
                    .iter_mut()
                    .filter(|word| word.as_slice() == b"$value")
                {
                    word.clone_from(&value);
                }
                let expected = plain.cmd(&command);
                let reply = client.cmd(&command);
                assert!(
                    reply == expected,
                    "`{text}` in `{case}` with {} bytes\n  expected: {:.300}\n  got:      {:.300}",
                    value.len(),
                    expected.to_string(),
                    reply.to_string()
                );
            }
        }
    }
}

#[test]
fn replies_are_the_same_with_a_trained_dictionary() {
    let server = Server::start(&["--compression", "yes"]);
    let mut client = server.connect();
    Kind::Order.write(&mut client, 0..FEW);
    wait_until_compressed(&mut client, FEW);
    for length in LENGTHS {
        assert_eq!(
            client.cmd(&[&b"SET"[..], b"k", &text_of(length)]).text(),
            "OK"
        );
        let bytes = client.line("MEMORY USAGE k").integer() as usize;
        assert!(bytes < length, "{length} bytes take {bytes}");
    }
    compare_with_plain(&mut client);
}

#[test]
fn replies_are_the_same_if_every_string_is_compressed() {
    let server = Server::start(&ALWAYS);
    compare_with_plain(&mut server.connect());
}

#[test]
fn a_sweep_is_no_change_for_watch_tracking_and_notifications() {
    let server = Server::start(&[&NEVER[..], &["--notify-keyspace-events", "AKE"]].concat());
    let mut client = server.connect();
    Kind::Order.write(&mut client, 0..FEW);
    client.check("EXPIREAT order:1 9000000000", "1");
    let mut tracker = server.connect().hello3();
    tracker.check("CLIENT TRACKING ON", "OK");
    assert_eq!(Kind::Order.verify(&mut tracker, 0..100), 100);
    let mut subscriber = server.connect();
    subscriber.send_line("PSUBSCRIBE __keyevent*");
    subscriber.receive();
    client.check("WATCH order:0 order:1", "OK");

    client.check("CONFIG SET compression yes", "OK");
    wait_until_compressed(&mut client, FEW);
    client.check_all(
        "
        MULTI              => OK
        EXPIRETIME order:1 => QUEUED
        DEL order:7        => QUEUED
        EXEC               => [9000000000, 1]
        ",
    );
    // A message about the sweep would precede those about the deletion.
    assert_eq!(
        tracker.receive().to_string(),
        r#">["invalidate", ["order:7"]]"#
    );
    subscriber.expect(r#"["pmessage", "__keyevent*", "__keyevent@0__:del", "order:7"]"#);
}
