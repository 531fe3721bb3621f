//! Collections whose plain form is several times `maxmemory`. The nightly run has eight times the
//! limit, and a queue of ten times that.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::client::Client;
use crate::data::pipeline;
use crate::documents::{Kind, Shape, count, info, noise};
use crate::limits::MEGABYTE;
use crate::nightly::is_nightly;
use crate::server::{SetOnDrop, wait_until};

/// Documents for each megabyte of the limit. Their plain form is three times the limit.
const DOCUMENTS_PER_MEGABYTE: usize = 4_500;

pub fn limit_bytes() -> usize {
    MEGABYTE * if is_nightly() { 64 } else { 8 }
}

/// The value of `maxmemory`.
pub fn limit() -> String {
    limit_bytes().to_string()
}

/// The resident memory that the handbook promises for the limit.
pub fn promised_peak_bytes() -> usize {
    limit_bytes() + limit_bytes() / 4 + 32 * MEGABYTE
}

/// What a database has.
#[derive(Clone, Copy, Debug)]
pub enum Filling {
    Queue,
    Hash,
    /// Two queues and a hash that share no text, and one large key of each other type.
    Unlike,
    /// A queue of ten times the limit, which takes most of it.
    FullQueue,
}

impl Filling {
    pub fn write(self, client: &mut Client) {
        let documents = limit_bytes() / MEGABYTE * DOCUMENTS_PER_MEGABYTE;
        let collections: &[_] = match self {
            Self::Queue => &[(Shape::OneList, Kind::Order, documents)],
            Self::Hash => &[(Shape::OneHash, Kind::Page, documents)],
            Self::FullQueue => {
                let jobs = 10 * limit_bytes() / uniform_job(0).len();
                assert!(push_jobs(client, uniform_job, jobs));
                &[]
            }
            Self::Unlike => {
                let members = 0..documents / 12;
                for command in ["SADD set", "ZADD sorted 1", "XADD stream * job"] {
                    pipeline(
                        client,
                        members.clone().map(|n| format!("{command} {n:x<90}")),
                    );
                }
                &[
                    (Shape::OneList, Kind::Order, documents / 4),
                    (Shape::OneList, Kind::Page, documents / 4),
                    (Shape::OneHash, Kind::Session, documents / 8),
                ]
            }
        };

        for (shape, kind, elements) in collections {
            shape.write(client, *kind, 0..*elements);
        }
    }
}

/// A job that shrinks to less than a tenth.
fn uniform_job(number: usize) -> String {
    noise(number, 20) + &Kind::Order.value(0).repeat(2)
}

/// A job of which little but digits is left after the dictionary's matches.
pub fn job_with_numbers(number: usize) -> String {
    let section = |at: usize| {
        let order = (number * 31 + at) * 7_919 % 1_000_003;
        format!("Section {at} of your order {order} has been shipped to the address on file. ")
    };
    (0..10).map(section).collect()
}

/// Pushes jobs to `queue` until one is refused, `most` at most. Returns whether none was.
pub fn push_jobs(client: &mut Client, job: fn(usize) -> String, most: usize) -> bool {
    const BATCH: usize = 50;
    (0..most).step_by(BATCH).all(|first| {
        let numbers = first..most.min(first + BATCH);
        for number in numbers.clone() {
            client.send(&["RPUSH", "queue", &job(number)]);
        }
        numbers.filter(|_| client.reply().is_error()).count() == 0
    })
}

/// Adds an element to each named collection but the streams, and removes it again. Without
/// declared keys, it cannot wait for a snapshot.
const EDIT_ALL: &str = "
    local edits = {
        list = {{'LPUSH', 'x'}, {'RPUSH', 'x'}, {'LPOP'}, {'RPOP'}},
        hash = {{'HSET', 'x', 'y'}, {'HDEL', 'x'}},
        set = {{'SADD', 'x'}, {'SREM', 'x'}},
        zset = {{'ZADD', 0, 'x'}, {'ZREM', 'x'}},
    }
    for _, key in ipairs(ARGV) do
        for _, edit in ipairs(edits[redis.call('TYPE', key).ok] or {}) do
            redis.call(edit[1], key, unpack(edit, 2))
        end
    end
    return 1";

/// Runs `work` while a client edits these keys with [`EDIT_ALL`]. No edit may fail.
pub fn while_editing<R>(
    server: SocketAddr,
    db: usize,
    keys: &BTreeMap<String, String>,
    work: impl FnOnce() -> R,
) -> R {
    let is_over = AtomicBool::new(false);
    let mut client = Client::connect(server).expect("a connection");
    client.check(&format!("SELECT {db}"), "OK");
    let mut words = vec!["EVAL", EDIT_ALL, "0"];
    words.extend(keys.keys().map(String::as_str));

    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                assert_eq!(client.cmd(&words).to_string(), "1");
                thread::sleep(Duration::from_millis(2));
            }
        });
        let _end = SetOnDrop(&is_over);
        work()
    })
}

/// The memory of the keys once no training or sweep runs.
pub fn settled_bytes(client: &mut Client) -> usize {
    let mut is_resting = false;

    // An idle server sweeps with a small share of its time, so only a standstill is a failure.
    while !is_resting {
        let before = info(client, "compression_cpu_seconds");
        wait_until("compression rests", || {
            is_resting = !["training", "sweeping"].contains(&&*info(client, "compression_state"));
            is_resting || info(client, "compression_cpu_seconds") != before
        });
    }
    count(client, "used_memory_dataset")
}

/// As [`settled_bytes`], after a sweep. Without it, the latest writes stay plain.
pub fn compressed_bytes(client: &mut Client) -> usize {
    client.check("CONFIG SET compression yes", "OK");
    settled_bytes(client)
}

/// The digest of each key in the selected database.
pub fn digests(client: &mut Client) -> BTreeMap<String, String> {
    let keys = client.line("KEYS *");
    let with_digest = |key: String| {
        let digest = client.cmd(&["DEBUG", "DIGEST-VALUE", &key]);
        assert!(!digest.is_error(), "{digest}");
        (key, digest.to_string())
    };
    keys.items()
        .iter()
        .map(|key| key.text())
        .map(with_digest)
        .collect()
}
