//! Keys of every type and encoding, a load of writes, and the comparison of two servers by key.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use larder::base::rng::Rng;
use larder::store::value::digest::of_value;
use larder::store::value::{Thresholds, rdb};

use crate::client::{Client, encode};
use crate::documents::noise;
use crate::frame::Frame;
use crate::program::larder_path;
use crate::sample_data::LIBRARY;
use crate::server::{Server, SetOnDrop, wait_until};
use crate::tool::{self, Finished};

/// Elements of a collection that takes several steps of a snapshot.
const LARGE: usize = 30_000;

/// For each database and key: the digest of the value, whether it expires, and the pending entries
/// of a stream.
pub type Contents = BTreeMap<(usize, Vec<u8>), (u64, bool, String)>;

/// `LARDER_TEST_ROUNDS`, or the default.
pub fn rounds(default: usize) -> usize {
    std::env::var("LARDER_TEST_ROUNDS").map_or(default, |rounds| rounds.parse().expect("a number"))
}

/// A field of INFO; empty if it is missing.
pub fn info(client: &mut Client, field: &str) -> String {
    let text = client.line("INFO").text();
    text.lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))
        .unwrap_or_default()
        .to_owned()
}

#[track_caller]
pub fn wait_for_info(client: &mut Client, field: &str, value: &str) {
    wait_until(&format!("{field} is {value}"), || {
        info(client, field) == value
    });
}

/// Starts Larder, and waits until it has loaded its snapshot.
pub fn start_loaded(flags: &[&str]) -> Server {
    let server = Server::start(flags);
    wait_for_info(&mut server.connect(), "loading", "0");
    server
}

/// Runs a subcommand of `larder` on a server.
pub fn larder(server: SocketAddr, words: &[&str]) -> Finished {
    tool::run(&mut larder_command(server, words), b"")
}

pub fn larder_command(server: SocketAddr, words: &[&str]) -> Command {
    let mut command = Command::new(larder_path());
    command.args(words).args([
        "-h",
        &server.ip().to_string(),
        "-p",
        &server.port().to_string(),
    ]);
    command
}

/// Runs commands in pipelines. None may fail.
pub fn pipeline(client: &mut Client, commands: impl IntoIterator<Item = String>) {
    run_requests(
        client,
        commands
            .into_iter()
            .map(|line| encode(&Vec::from_iter(line.split(' ')))),
    );
}

fn run_requests(client: &mut Client, requests: impl Iterator<Item = Vec<u8>>) {
    for batch in Vec::from_iter(requests).chunks(1_000) {
        client.send_raw(&batch.concat());
        for reply in batch.iter().map(|_| client.receive()) {
            assert!(!reply.is_error(), "{reply}");
        }
    }
}

/// Sets `key:0` and so on to values of 100 bytes.
pub fn fill_strings(client: &mut Client, keys: usize, letter: char) {
    let value = letter.to_string().repeat(100);
    pipeline(
        client,
        (0..keys).map(|number| format!("SET key:{number} {value}")),
    );
}

/// As [`fill_strings`], with values that a full cache cannot compress.
pub fn fill_with_noise(client: &mut Client, keys: usize) {
    run_requests(
        client,
        (0..keys).map(|number| encode(&["SET", &format!("key:{number}"), &noise(number, 100)])),
    );
}

/// Stores small and large values of every type that Redis 7.0 has in database 0, and a function.
pub fn fill_all_types(client: &mut Client) {
    let small = [
        "SET text hello",
        "SET number -1234567",
        "SET expiring soon EX 100000",
        "SETRANGE long 300000 end",
        "SADD integers 1 2 70000",
        "PFADD hyperloglog a b c",
        "GEOADD places 13.4 52.5 berlin",
        "ZADD infinite -inf low inf high",
    ];
    pipeline(client, small.map(String::from));
    for (size, count) in [("small", 3), ("medium", 600), ("large", LARGE)] {
        let element = |n: usize| {
            [
                format!("RPUSH list:{size} element:{n}"),
                format!("SADD set:{size} member:{n}"),
                format!("HSET hash:{size} field:{n} {n}"),
                format!("ZADD zset:{size} {n}.5 member:{n}"),
                format!("XADD stream:{size} {}-1 field value:{n}", n + 1),
            ]
        };
        pipeline(client, (0..count).flat_map(element));
        let group = [
            format!("XGROUP CREATE stream:{size} group 0"),
            format!("XREADGROUP GROUP group ann COUNT 2 STREAMS stream:{size} >"),
        ];
        pipeline(client, group);
    }
    fill_strings(client, 2_000, 'v');
    assert_eq!(client.cmd(&["FUNCTION", "LOAD", LIBRARY]).text(), "answers");
}

/// Fields of a packed hash, of a table, and of one that takes several steps of a snapshot.
const HASH_SIZES: [usize; 3] = [3, 600, 9_000];

/// Stores `prefix:3` and two larger hashes, in which two of three fields have a TTL.
pub fn fill_field_ttls(client: &mut Client, prefix: &str) {
    for size in HASH_SIZES {
        pipeline(
            client,
            (0..size).map(|n| format!("HSET {prefix}:{size} field:{n} value:{n:030}")),
        );
        let expire = |n| {
            format!(
                "HPEXPIREAT {prefix}:{size} {} FIELDS 1 field:{n}",
                9_000_000_000_000 - n
            )
        };
        pipeline(client, (0..size).filter(|n| n % 3 != 0).map(expire));
    }
}

/// The expiration times of all fields of [`fill_field_ttls`].
pub fn field_ttls(client: &mut Client, prefix: &str) -> Vec<i64> {
    let mut times = Vec::new();
    for size in HASH_SIZES {
        let fields: String = (0..size).map(|n| format!(" field:{n}")).collect();
        let reply = client.line(&format!(
            "HPEXPIRETIME {prefix}:{size} FIELDS {size}{fields}"
        ));
        times.extend(reply.items().iter().map(Frame::integer));
    }
    times
}

/// The keys of the first databases of a server or node.
pub fn contents(client: &mut Client, databases: usize) -> Contents {
    let mut found = Contents::new();
    for db in 0..databases {
        client.check(&format!("SELECT {db}"), "OK");
        for key in client.line("KEYS *").items() {
            let Frame::Bulk(key) = key else {
                panic!("{key}")
            };
            let Frame::Bulk(dump) = client.cmd(&[&b"DUMP"[..], key]) else {
                continue;
            };
            let value = rdb::decode(&dump[..dump.len() - 10], &Thresholds::default())
                .expect("a valid payload");
            let pending = if key.starts_with(b"stream") {
                client.cmd(&[&b"XPENDING"[..], key, b"group"]).to_string()
            } else {
                String::new()
            };
            found.insert(
                (db, key.to_vec()),
                (
                    of_value(value.as_ref(), 1, 0),
                    client.cmd(&[&b"PTTL"[..], key]).integer() > 0,
                    pending,
                ),
            );
        }
    }
    client.check("SELECT 0", "OK");
    found
}

#[track_caller]
pub fn assert_equal(found: &Contents, expected: &Contents) {
    let differing = expected
        .keys()
        .chain(found.keys())
        .filter(|key| found.get(*key) != expected.get(*key));
    let differing: Vec<_> = differing
        .take(5)
        .map(|key| {
            (
                key.0,
                key.1.escape_ascii().to_string(),
                found.get(key),
                expected.get(key),
            )
        })
        .collect();
    assert!(
        differing.is_empty() && !expected.is_empty(),
        "{} and {} keys: {differing:?}",
        found.len(),
        expected.len()
    );
}

/// A random write. Some use several slots, and none can be repeated without a different result.
fn random_write(rng: &mut Rng) -> Vec<String> {
    let a = rng.below(300);
    let b = rng.below(300);
    let n = rng.below(1_000);
    let line = match rng.below(14) {
        0 => format!("INCR counter:{a}"),
        1 => format!("APPEND text:{a} {n}"),
        2 => format!("RPUSH queue:{a} {n}"),
        3 => format!("LPOP queue:{a}"),
        4 => format!("LMOVE queue:{a} queue:{b} LEFT RIGHT"),
        5 => format!("HINCRBY hash:{a} {} 1", n % 9),
        6 => format!("SADD set:{a} {n}"),
        7 => format!("SPOP set:{a}"),
        8 => format!("DEL key:{n} text:{a}"),
        9 => format!("MSET key:{n} {a} text:{b} {n}"),
        10 => format!("EXPIRE counter:{a} 100000"),
        11 => format!("ZINCRBY zset:large 1 member:{n}"),
        12 => format!("MULTI;INCR counter:{a};DECR counter:{b};EXEC"),
        _ => format!("EVAL return(redis.call('incr',KEYS[1])) 1 script:{a}"),
    };
    line.split(';').map(String::from).collect()
}

/// Runs `work` while a client writes. `work` gets the number of writes so far. The writer ends with
/// it, or when the server closes its connection.
pub fn while_writing<R>(server: SocketAddr, work: impl FnOnce(&AtomicU64) -> R) -> R {
    let is_over = AtomicBool::new(false);
    let writes = AtomicU64::new(0);
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut client = Client::connect(server).expect("a connection");
            let mut rng = Rng::seeded(1);
            while !is_over.load(Ordering::Relaxed) {
                let lines: Vec<String> = (0..20).flat_map(|_| random_write(&mut rng)).collect();
                let requests: Vec<Vec<u8>> = lines
                    .iter()
                    .map(|line| encode(&Vec::from_iter(line.split(' '))))
                    .collect();
                if client.try_send_raw(&requests.concat()).is_err()
                    || lines.iter().any(|_| client.try_receive().is_err())
                {
                    return;
                }
                writes.fetch_add(lines.len() as u64, Ordering::Relaxed);
                thread::sleep(std::time::Duration::from_millis(1));
            }
        });
        let _end = SetOnDrop(&is_over);
        work(&writes)
    })
}

/// Waits until the writer of [`while_writing`] has made some thousand further writes.
pub fn wait_for_writes(writes: &AtomicU64) {
    let before = writes.load(Ordering::Relaxed);
    wait_until("the client writes", || {
        writes.load(Ordering::Relaxed) > before + 5_000
    });
}
