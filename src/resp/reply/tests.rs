//! The encoding of each kind of reply, in RESP2 and RESP3.

use super::{Proto, Reply, SHORT_MAX};
use crate::error::Error;
use crate::limits::REPLY_MOVE_MAX_BYTES;
use bytes::Bytes;
use larder_base::limits::SHARED_REPLY_MIN;
use std::io::IoSlice;

fn pending(reply: &Reply) -> Vec<u8> {
    let mut slices = [IoSlice::new(&[]); 64];
    let filled = reply.slices(&mut slices);
    let bytes: Vec<u8> = slices[..filled].iter().flat_map(|s| s.to_vec()).collect();
    assert_eq!(bytes.len(), reply.pending_bytes());
    bytes
}

/// Checks the output of `write` in both protocol versions.
fn check(write: impl Fn(&mut Reply), resp2: &str, resp3: &str) {
    for (proto, expected) in [(Proto::Resp2, resp2), (Proto::Resp3, resp3)] {
        let mut reply = Reply::new(proto);
        write(&mut reply);
        let found = pending(&reply);
        assert_eq!(found.escape_ascii().to_string(), expected, "{proto:?}");
    }
}

#[test]
fn scalars() {
    let same = |write: fn(&mut Reply), text| check(write, text, text);
    same(Reply::ok, r"+OK\r\n");
    same(|reply| reply.simple("PONG"), r"+PONG\r\n");
    same(|reply| reply.integer(0), r":0\r\n");
    same(|reply| reply.integer(10), r":10\r\n");
    same(|reply| reply.integer(999), r":999\r\n");
    same(|reply| reply.integer(1000), r":1000\r\n");
    same(|reply| reply.integer(-1), r":-1\r\n");
    same(
        |reply| reply.integer(i64::MIN),
        r":-9223372036854775808\r\n",
    );
    same(|reply| reply.bulk(b"a\0b"), r"$3\r\na\x00b\r\n");
    same(|reply| reply.bulk(b""), r"$0\r\n\r\n");
    for length in 0..=SHORT_MAX + 1 {
        let text: String = (0..length)
            .map(|at| char::from(b'a' + at as u8 % 26))
            .collect();
        check(
            |reply| {
                reply.bulk(text.as_bytes());
                reply.ok();
            },
            &format!(r"${length}\r\n{text}\r\n+OK\r\n"),
            &format!(r"${length}\r\n{text}\r\n+OK\r\n"),
        );
    }
    same(|reply| reply.bulk_integer(-120), r"$4\r\n-120\r\n");
    same(
        |reply| reply.bulk_display(format_args!("{}-{}", 1, 2)),
        r"$3\r\n1-2\r\n",
    );
    same(
        |reply| reply.error(&Error::Syntax),
        r"-ERR syntax error\r\n",
    );
    same(
        |reply| reply.error(&Error::Custom("ERR a\r\nb".into())),
        r"-ERR a  b\r\n",
    );
    check(Reply::null, r"$-1\r\n", r"_\r\n");
    check(Reply::null_array, r"*-1\r\n", r"_\r\n");
    check(|reply| reply.boolean(true), r":1\r\n", r"#t\r\n");
    check(|reply| reply.boolean(false), r":0\r\n", r"#f\r\n");
    check(|reply| reply.double(1.5), r"$3\r\n1.5\r\n", r",1.5\r\n");
    check(
        |reply| reply.double(f64::INFINITY),
        r"$3\r\ninf\r\n",
        r",inf\r\n",
    );
    check(
        |reply| reply.verbatim("txt", b"hi"),
        r"$2\r\nhi\r\n",
        r"=6\r\ntxt:hi\r\n",
    );
}

#[test]
fn aggregates() {
    check(|reply| reply.array(12), r"*12\r\n", r"*12\r\n");
    check(|reply| reply.map(7), r"*14\r\n", r"%7\r\n");
    check(|reply| reply.set(2), r"*2\r\n", r"~2\r\n");
    check(|reply| reply.push(3), r"*3\r\n", r">3\r\n");
}

#[test]
fn deferred_aggregates_nest() {
    let write = |reply: &mut Reply| {
        let outer = reply.deferred_array();
        reply.integer(1);
        let inner = reply.deferred_array();
        reply.integer(2);
        reply.integer(3);
        reply.close_map(inner, 1);
        let empty = reply.deferred_array();
        reply.close_set(empty, 0);
        reply.close_array(outer, 3);
    };
    check(
        write,
        r"*3\r\n:1\r\n*2\r\n:2\r\n:3\r\n*0\r\n",
        r"*3\r\n:1\r\n%1\r\n:2\r\n:3\r\n~0\r\n",
    );
}

#[test]
fn long_deferred_aggregates_are_not_moved() {
    let mut reply = Reply::new(Proto::Resp2);
    let big = Bytes::from(vec![b'v'; SHARED_REPLY_MIN]);
    let long = vec![b'x'; REPLY_MOVE_MAX_BYTES];
    reply.ok();
    let outer = reply.deferred_array();
    let inner = reply.deferred_array();
    reply.bulk_shared(big.clone());
    reply.bulk(&long);
    reply.close_array(inner, 2);
    reply.ok();
    reply.close_array(outer, 2);
    let mut expected = b"+OK\r\n*2\r\n*2\r\n$16384\r\n".to_vec();
    expected.extend_from_slice(&big);
    expected.extend_from_slice(b"\r\n$16384\r\n");
    expected.extend_from_slice(&long);
    expected.extend_from_slice(b"\r\n+OK\r\n");
    assert!(pending(&reply) == expected);
}
