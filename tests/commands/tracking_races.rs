//! Client-side caching with concurrent readers and writers. In the end, every cached value equals
//! the server's.

use super::tracking::tracking;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use support::client::Client;
use support::frame::Frame;
use support::server::{Server, wait_until};

/// A client's copies of the replies to GET, by key.
type Cache = HashMap<String, Frame>;

/// Applies the invalidation messages that the client has received.
fn invalidate(client: &mut Client, cache: &mut Cache) {
    for push in client.pushes.drain(..) {
        match &push.items()[1] {
            Frame::Null => cache.clear(),
            Frame::Array(names) => {
                for name in names {
                    cache.remove(&name.text());
                }
            }
            _ => panic!("{push}"),
        }
    }
}

/// Reads keys through a local cache and applies invalidation messages until `done`.
fn read_through(
    mut client: Client,
    keys: usize,
    seed: usize,
    done: &AtomicBool,
) -> (Client, Cache) {
    let mut cache = Cache::new();
    let mut number = seed;
    let mut hits = 0;
    while !done.load(Ordering::Relaxed) {
        number = number
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        let name = format!("key:{}", (number >> 33) % keys);
        if cache.contains_key(&name) && hits < 3 {
            hits += 1;
            continue;
        }
        hits = 0;
        let value = client.line(&format!("GET {name}"));
        // Messages that arrived before the reply are older than the reply.
        invalidate(&mut client, &mut cache);
        cache.insert(name, value);
    }
    (client, cache)
}

#[test]
fn caches_converge_to_the_state_of_the_server() {
    const KEYS: usize = 64;
    const WRITES: usize = 1_500;
    let server = Arc::new(Server::start(&[
        "--threads",
        "4",
        "--tracking-table-max-keys",
        "50",
    ]));
    let done = Arc::new(AtomicBool::new(false));
    let left = Arc::new(AtomicUsize::new(3));
    let modes = ["", "", "BCAST PREFIX key:", "OPTOUT"];
    let readers: Vec<_> = modes
        .iter()
        .enumerate()
        .map(|(seed, mode)| {
            let client = tracking(&server, mode);
            let done = Arc::clone(&done);
            thread::spawn(move || read_through(client, KEYS, seed, &done))
        })
        .collect();
    let writers: Vec<_> = (0..3)
        .map(|seed: usize| {
            let server = Arc::clone(&server);
            let done = Arc::clone(&done);
            let left = Arc::clone(&left);
            thread::spawn(move || {
                let mut client = server.connect();
                for number in 0..WRITES {
                    let key = (number * 31 + seed * 7) % KEYS;
                    let next = (key + 13) % KEYS;
                    match number % 9 {
                        0 => client.line(&format!("DEL key:{key}")),
                        1 => client.line(&format!("MSET key:{key} a{number} key:{next} b{seed}")),
                        2 => client.line(&format!("SET key:{key} {number} PX 3")),
                        3 if number % 200 == 3 => client.line("FLUSHALL"),
                        _ => client.line(&format!("SET key:{key} {seed}.{number}")),
                    };
                }
                if left.fetch_sub(1, Ordering::AcqRel) == 1 {
                    // All expiring keys must be gone before the comparison.
                    wait_until("no key has a TTL", || {
                        client.line("INFO keyspace").text().contains("expires=0")
                    });
                    done.store(true, Ordering::Relaxed);
                }
            })
        })
        .collect();
    for writer in writers {
        writer.join().expect("a writer");
    }
    let mut caches: Vec<_> = readers
        .into_iter()
        .map(|reader| reader.join().expect("a reader"))
        .collect();
    let mut client = server.connect();
    for (mode, (reader, cache)) in modes.iter().zip(&mut caches) {
        // The message for the last expired key may still be on its way.
        wait_until(
            &format!("the cache of mode {mode:?} has the server's values"),
            || {
                reader.check("PING", "PONG");
                invalidate(reader, cache);
                cache
                    .iter()
                    .all(|(name, value)| client.line(&format!("GET {name}")) == *value)
            },
        );
    }
    assert!(
        caches.iter().any(|(_, cache)| !cache.is_empty()),
        "all caches are empty"
    );
}
