//! The prediction of hit ratios against the real store, its memory, and `larder advise`.

#[path = "../bench/curve/replay.rs"]
mod replay;
#[path = "../bench/traces.rs"]
mod traces;

use std::process::Command;

use larder::cache_policy::eviction_policy::Policy;
use larder::hub::overview::model::Advice;
use larder::store::db::{ExpiryUpdate, NewString};
use larder::store::hit_ratio_curve::SampledKey;
use larder::store::hit_ratio_curve::forecast::{FACTORS, Obstacle, ReadTotals};
use larder::store::key::ShardMap;
use larder::store::keyspace::Keyspace;
use replay::{ACCEPTED_POINTS, Workload, replay};
use support::client::Client;
use support::program::larder_path;
use support::server::{Server, wait_until};
use support::tool;
use traces::{Random, SPECS, Trace};

const NOW_MS: u64 = 1_800_000_000_000;

/// A short form of `tests/bench/curve`, for the smallest and the largest size.
fn assert_predicted(name: &str) {
    const LIMIT_BYTES: u64 = 128 << 20;
    let spec = SPECS
        .iter()
        .find(|spec| spec.name == name)
        .expect("the trace exists");
    let trace: Vec<u32> = Trace::new(spec).take(600_000).collect();
    let workload = Workload {
        trace: &trace,
        value_bytes: 2500,
        ttl_ms: None,
    };
    let present = replay(workload, LIMIT_BYTES, 1);
    assert!(
        present.simulation_bytes as u64 <= LIMIT_BYTES / 200,
        "{} bytes",
        present.simulation_bytes
    );
    for at in [0, FACTORS.len() - 1] {
        let measured =
            replay(workload, (LIMIT_BYTES as f64 * FACTORS[at]) as u64, 0).hit_ratio * 100.0;
        let predicted = present.predictions[0].hit_ratios[at] * 100.0;
        assert!(
            (measured - present.hit_ratio * 100.0).abs() > ACCEPTED_POINTS,
            "a flat curve would pass"
        );
        assert!(
            (predicted - measured).abs() <= ACCEPTED_POINTS,
            "{predicted} for {measured} at {at}"
        );
    }
}

#[test]
fn zipf_is_predicted() {
    assert_predicted("zipf-0.99");
}

#[test]
#[ignore = "nightly: a slow variant of its neighbour"]
fn drift_is_predicted() {
    assert_predicted("drifting");
}

#[test]
#[ignore = "nightly: a slow variant of its neighbour"]
fn scans_are_predicted() {
    assert_predicted("scan");
}

/// A keyspace whose simulations get made-up hashes, all for the same real entry.
struct Simulated {
    keyspace: Keyspace,
    reads: ReadTotals,
    now_ms: u64,
}

impl Simulated {
    fn new(limit_bytes: u64) -> Self {
        let keyspace = Keyspace::new(
            ShardMap::seeded(0, 1),
            Policy::AllkeysLru,
            limit_bytes,
            1,
            NOW_MS,
        );
        let new = NewString {
            bytes: &[b'v'; 100],
            raw: false,
        };
        let stored = keyspace.with_key(0, b"k", |db, key| {
            db.set_string(key, None, new, ExpiryUpdate::Clear, NOW_MS)
        });
        assert_eq!(stored.map(|result| result.is_ok()), Some(true));
        let mut simulated = Self {
            keyspace,
            reads: ReadTotals::default(),
            now_ms: NOW_MS,
        };
        simulated.advance(0);
        simulated
    }

    fn advance(&mut self, ms: u64) {
        self.now_ms += ms;
        self.keyspace.tick_curve(self.reads, self.now_ms);
    }

    fn write(&self, hash: u64) {
        let sampled = SampledKey {
            db: 0,
            hash,
            now_ms: self.now_ms,
        };
        self.keyspace.with_key(0, b"k", |db, key| {
            self.keyspace
                .curve
                .write(sampled, db, db.peek(key).expect("the entry stays"));
        });
    }

    /// Reads a sampled key, which stands for 32.
    fn read(&mut self, hash: u64, is_hit: bool) {
        let sampled = SampledKey {
            db: 0,
            hash,
            now_ms: self.now_ms,
        };
        self.keyspace.with_key(0, b"k", |db, key| {
            self.keyspace
                .curve
                .read(sampled, db, db.peek(key).filter(|_| is_hit), true);
        });
        self.reads.hits += 32 * u64::from(is_hit);
        self.reads.misses += 32 * u64::from(!is_hit);
    }
}

#[test]
fn the_simulations_grow_with_use_up_to_their_bound() {
    for (limit_bytes, bound_bytes) in [(32 << 20, (32 << 20) / 200), (17 << 30, 850_000)] {
        let simulated = Simulated::new(limit_bytes);
        assert!(simulated.keyspace.curve.bytes() < 4096);
        let mut random = Random::seeded(1);
        let mut most_bytes = 0;
        for _ in 0..300_000 {
            simulated.write(random.bits() / 32);
            most_bytes = most_bytes.max(simulated.keyspace.curve.bytes());
        }
        assert!(
            (bound_bytes / 2..=bound_bytes).contains(&most_bytes),
            "{most_bytes} bytes"
        );
    }
}

#[test]
fn old_reads_fade_and_a_new_limit_begins_again() {
    let mut simulated = Simulated::new(1 << 30);
    for is_hit in [false, true, true, true] {
        for _ in 0..60_000 {
            simulated.read(1, is_hit);
        }
        simulated.advance(0);
        simulated.advance(5 * 60 * 1000);
    }
    // The misses were a quarter of the reads, and were halved three times more often than the last
    // hits.
    let hit_ratio = simulated
        .keyspace
        .curve
        .predict()
        .expect("there were enough reads")
        .hit_ratios[0];
    assert!((hit_ratio - 14.0 / 15.0).abs() < 0.001, "{hit_ratio}");
    for (limit_bytes, obstacle) in [
        (2 << 30, Obstacle::FewReads),
        (1 << 20, Obstacle::SmallLimit),
        (0, Obstacle::NoLimit),
    ] {
        simulated.keyspace.set_limit_bytes(limit_bytes);
        simulated.advance(0);
        assert_eq!(simulated.keyspace.curve.predict(), Err(obstacle));
        assert_eq!(
            simulated.keyspace.curve.samples(1),
            obstacle == Obstacle::FewReads
        );
        // Another thread may have found its key sampled before the tick.
        simulated.write(1);
    }
}

#[test]
fn a_moment_without_room_does_not_end_the_predictions() {
    let limit_bytes = 1 << 30;
    let mut simulated = Simulated::new(limit_bytes);
    for (copy_bytes, hash) in [(simulated.keyspace.ledger.budget().data, 1), (0, 2)] {
        simulated.keyspace.ledger.set_copies(copy_bytes);
        simulated.advance(0);
        simulated.write(hash);
    }
    for _ in 0..3000 {
        simulated.read(2, true);
    }
    simulated.advance(0);
    assert_eq!(simulated.keyspace.curve.predict().err(), None);
}

fn advise(server: &Server, flags: &[&str]) -> String {
    let mut command = Command::new(larder_path());
    let finished = tool::run(
        command.args(["advise", "-p", &server.port()]).args(flags),
        b"",
    );
    assert!(finished.status.success(), "{}", finished.all());
    finished.stdout
}

fn advice(server: &Server) -> Advice {
    serde_json::from_str(&advise(server, &["--json"])).expect("the output is JSON")
}

/// Sends one command for each hundred of the keys `page:0` to `page:9999`, with a value after each
/// key if there is one.
fn for_pages(client: &mut Client, name: &str, value: Option<&str>) {
    for hundred in 0..100 {
        let mut arguments = vec![name.to_owned()];
        for number in hundred * 100..(hundred + 1) * 100 {
            arguments.push(format!("page:{number}"));
            arguments.extend(value.map(str::to_owned));
        }
        assert!(!client.cmd(&arguments).is_error());
    }
}

#[test]
fn advise_says_what_less_memory_would_cost() {
    let server = Server::start(&["--maxmemory", "128mb", "--maxmemory-policy", "allkeys-lru"]);
    let mut client = server.connect();
    wait_until("the reason for no curve", || {
        advise(&server, &[]).contains("too few reads")
    });
    // The keys take 50 MB, so a quarter of the limit is too small for them.
    for_pages(&mut client, "MSET", Some(&"v".repeat(5000)));
    wait_until("a curve", || {
        for_pages(&mut client, "EXISTS", None);
        !advice(&server).curve.is_empty()
    });
    let ratios: Vec<f64> = advice(&server)
        .curve
        .iter()
        .map(|point| point.hit_ratio)
        .collect();
    assert!(
        ratios[0] < 0.9 && ratios[2..].iter().all(|&ratio| ratio > 0.999),
        "{ratios:?}"
    );
    let text = advise(&server, &[]);
    for part in [
        "is 100.0 % with 128 MB.\n",
        " less would cost ",
        "would gain nothing.\n",
        "100.0 %    now\n",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn advise_says_what_compression_would_gain_while_it_is_off() {
    let server = Server::start(&["--maxmemory", "8mb", "--compression", "no"]);
    let mut client = server.connect();
    assert!(!advise(&server, &[]).contains("compression"));
    for_pages(
        &mut client,
        "MSET",
        Some(&"<li>a row of a page</li>".repeat(20)),
    );
    wait_until("an estimate", || {
        advise(&server, &[]).contains("Set `compression` to `auto`.")
    });
    client.check("CONFIG SET compression auto", "OK");
    wait_until("the end of that advice", || {
        !advise(&server, &[]).contains("compression")
    });
}

#[test]
fn advise_says_which_memory_does_not_shrink_and_warns_of_mixed_users() {
    let server = Server::start(&[
        "--maxmemory",
        "16mb",
        "--prefix-rule",
        "session: COMPRESS no",
    ]);
    let mut client = server.connect();
    let mut value = [0; 1000];
    for number in 0..3000 {
        rand::fill(&mut value[..]);
        client.cmd(&[b"SET", format!("zipped:{number}").as_bytes(), &value]);
        client.cmd(&[b"SET", format!("session:{number}").as_bytes(), &value]);
        for half in [b"a", b"b"] {
            client.cmd(&[&b"SADD"[..], b"seen", &[&value[..], half].concat()]);
        }
    }
    client.check("ACL SETUSER shop on nopass ~shop:* +@all", "OK");
    wait_until("an estimate", || {
        advise(&server, &[]).contains("does not shrink")
    });
    let text = advise(&server, &[]);
    for (reason, percent) in [
        ("sorted sets", 50),
        ("client has compressed", 25),
        ("exempts", 25),
    ] {
        let line = text
            .lines()
            .find(|line| line.contains(reason))
            .unwrap_or_else(|| panic!("{text}"));
        let shown: u32 = line
            .split(' ')
            .nth(1)
            .and_then(|word| word.parse().ok())
            .expect("a number");
        assert!(shown.abs_diff(percent) <= 8, "{text}");
    }
    assert!(text.contains("does not separate users"), "{text}");
}

#[test]
fn advise_finds_one_string_that_is_too_long_among_many_keys() {
    let server = Server::start(&["--maxmemory", "64mb", "--compression", "yes"]);
    let mut client = server.connect();
    client.check("DEBUG POPULATE 20000", "OK");
    client.check("SETRANGE huge 29999999 x", "30000000");
    wait_until("the string is found", || {
        advise(&server, &[]).contains("strings of more than 2 MB")
    });
    assert!(!advise(&server, &[]).contains("sorted sets"));
}

#[test]
fn advise_suggests_rules_that_the_server_accepts() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    for_pages(&mut client, "MSET", Some("v"));
    let mut round = 0;
    wait_until("two rules", || {
        round += 1;
        // The key `polled:1` is missed as often, but never filled.
        for line in [
            "GET polled:1",
            "GET page:none",
            &format!("GET hot:{round}"),
            &format!("SETEX hot:{round} 99 v"),
        ] {
            for _ in 0..100 {
                assert!(!client.line(line).is_error());
            }
        }
        advice(&server).rules.len() >= 2
    });
    let mut commands: Vec<String> = advice(&server)
        .rules
        .into_iter()
        .map(|rule| rule.command)
        .collect();
    commands.sort();
    assert_eq!(
        commands,
        [
            "PREFIX SET \"hot:\" GUARD yes",
            "PREFIX SET \"page:\" TTL 86400"
        ]
    );
    let line = format!(
        "\n  larder cli -h 127.0.0.1 -p {} PREFIX SET \"hot:\" GUARD yes\n",
        server.port()
    );
    assert!(advise(&server, &[]).contains(&line));
    for command in commands {
        assert!(!client.line(&command).is_error(), "{command}");
    }
    wait_until("the end of the advice for GUARD", || {
        !advise(&server, &[]).contains("GUARD")
    });
}
