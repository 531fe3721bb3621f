//! Values of each type give way to larger ones, and scattered survivors keep their slabs in use.
//! Resident memory still peaks within 1.25 times `maxmemory` and 32 MB, and settles within 1.15
//! times and 32 MB.

use std::thread;

use support::client::{Client, encode};
use support::server::{Server, wait_until};

use support::limits::{CODE_MAX_BYTES, MEGABYTE, peak_bytes, status_bytes};

/// With a much smaller limit, the 32 MB would hide the waste.
const LIMIT_BYTES: usize = 160 * MEGABYTE;
const PEAK_MAX_BYTES: usize = LIMIT_BYTES * 125 / 100 + 32 * MEGABYTE;
const SETTLED_MAX_BYTES: usize = LIMIT_BYTES * 115 / 100 + 32 * MEGABYTE;
const OLD_ELEMENT_BYTES: usize = 1100;
const NEW_ELEMENT_BYTES: usize = 10_000;
/// One of this many old keys survives.
const SURVIVOR_SHARE: usize = 4;
const WRITERS: usize = 2;
const BATCH_REQUESTS: usize = 64;

struct Kind {
    name: &'static str,
    /// The request that adds an element.
    request: &'static str,
    key_bytes: usize,
}

const KINDS: [Kind; 6] = [
    // A long key keeps its string outside of the store's own slabs.
    Kind {
        name: "strings",
        request: "SET key element",
        key_bytes: 300,
    },
    Kind {
        name: "hashes",
        request: "HSET key element 1",
        key_bytes: 10,
    },
    Kind {
        name: "lists",
        request: "RPUSH key element",
        key_bytes: 10,
    },
    Kind {
        name: "sets",
        request: "SADD key element",
        key_bytes: 10,
    },
    Kind {
        name: "sorted sets",
        request: "ZADD key 1 element",
        key_bytes: 10,
    },
    Kind {
        name: "streams",
        request: "XADD key * field element",
        key_bytes: 10,
    },
];

struct Writer<'a> {
    client: Client,
    kind: &'a Kind,
    number: usize,
    /// The elements of each filling go to this many keys in turn.
    keys_max: usize,
    old_keys: usize,
}

impl Writer<'_> {
    fn key(&self, round: usize, number: usize) -> String {
        format!(
            "{}:{round}:{number}{}",
            self.number,
            "k".repeat(self.kind.key_bytes)
        )
    }

    /// Adds elements until the memory is full. Returns the number of keys.
    fn fill(&mut self, round: usize, element_bytes: usize) -> usize {
        let padding = "v".repeat(element_bytes);
        let mut elements = 0;
        let mut is_full = false;
        while !is_full {
            let mut requests = Vec::new();
            for number in elements..elements + BATCH_REQUESTS {
                let key = self.key(round, number % self.keys_max);
                let element = format!("{number}{padding}");
                let words = self.kind.request.split(' ').map(|word| match word {
                    "key" => key.as_str(),
                    "element" => element.as_str(),
                    other => other,
                });
                requests.extend(encode(&words.collect::<Vec<_>>()));
            }
            self.client.send_raw(&requests);
            elements += BATCH_REQUESTS;
            for _ in 0..BATCH_REQUESTS {
                let reply = self.client.reply();
                assert!(
                    !reply.is_error() || reply.to_string().contains("OOM"),
                    "{reply}"
                );
                is_full |= reply.is_error();
            }
        }
        elements.min(self.keys_max)
    }

    /// Round 0 writes the old keys. Each later one replaces a share of them.
    fn run_round(&mut self, round: usize) {
        if round == 0 {
            self.old_keys = self.fill(round, OLD_ELEMENT_BYTES);
            return;
        }
        let keys: Vec<_> = (round..self.old_keys)
            .step_by(SURVIVOR_SHARE)
            .map(|number| self.key(0, number))
            .collect();
        for batch in keys.chunks(BATCH_REQUESTS) {
            assert!(
                !self
                    .client
                    .cmd(&[&["DEL".to_owned()], batch].concat())
                    .is_error()
            );
        }
        self.fill(round, NEW_ELEMENT_BYTES);
    }
}

fn check_bounds(kinds: &[Kind], keys_max: usize) {
    let mut faults = Vec::new();
    for kind in kinds {
        // An eviction would remove the survivors.
        let flags = format!(
            "--maxmemory {LIMIT_BYTES} --maxmemory-policy noeviction --threads {WRITERS} --compression no"
        );
        let server = Server::start(&flags.split(' ').collect::<Vec<_>>());
        let mut writers: Vec<_> = (0..WRITERS)
            .map(|number| Writer {
                client: server.connect(),
                kind,
                number,
                keys_max,
                old_keys: 0,
            })
            .collect();
        for round in 0..SURVIVOR_SHARE {
            thread::scope(|scope| {
                for writer in &mut writers {
                    scope.spawn(move || writer.run_round(round));
                }
            });
        }
        let peak_bytes = peak_bytes(server.pid());
        let outcome = format!("{} peak at {} MB", kind.name, peak_bytes / MEGABYTE);
        println!("{outcome}");
        if peak_bytes > PEAK_MAX_BYTES {
            faults.push(outcome);
            continue;
        }
        wait_until(
            &format!("the resident memory of {} settles", kind.name),
            || status_bytes(server.pid(), "RssAnon:") + CODE_MAX_BYTES <= SETTLED_MAX_BYTES,
        );
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
#[ignore = "nightly: a slow variant of its neighbour"]
fn many_small_keys_stay_within_the_bounds() {
    check_bounds(&KINDS, usize::MAX);
}

#[test]
fn a_few_huge_collections_stay_within_the_bounds() {
    check_bounds(&KINDS[1..], SURVIVOR_SHARE);
}

/// With many shards and databases, each arena has few entries of a size, and keeps them in mixed
/// slabs.
#[test]
fn the_survivors_among_rare_sizes_stay_within_the_bounds() {
    const DATABASES: usize = 8;
    const KEYS: usize = LIMIT_BYTES / DATABASES / 11_000;
    const NEW_BYTES: usize = 100_000;
    let flags = format!("--maxmemory {LIMIT_BYTES} --threads 5 --compression no");
    let server = Server::start(&flags.split(' ').collect::<Vec<_>>());
    let mut client = server.connect();
    let mut run_in_each_database = |lines: Vec<String>| {
        for database in 0..DATABASES {
            client.check(&format!("SELECT {database}"), "OK");
            for line in &lines {
                client.line(line).integer();
            }
        }
    };

    let set_old = |number| format!("SETRANGE old:{number} {} x", 8200 + number % 2000);
    run_in_each_database((0..KEYS).map(set_old).collect());
    let delete = |number| format!("DEL old:{number}");
    run_in_each_database((0..KEYS).step_by(2).map(delete).collect());
    let set_new = |number| format!("SETRANGE new:{number} {NEW_BYTES} x");
    let new_keys = LIMIT_BYTES / DATABASES / 2 / NEW_BYTES;
    run_in_each_database((0..new_keys).map(set_new).collect());

    wait_until("the resident memory settles", || {
        status_bytes(server.pid(), "RssAnon:") + CODE_MAX_BYTES <= SETTLED_MAX_BYTES
    });
}
