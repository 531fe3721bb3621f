//! The LRU policies evict in the order of the last use. Two tests compare them with an exact model,
//! and two show what applications need that order for.

use std::collections::BTreeMap;

use larder::base::rng::Rng;
use support::client::{Client, encode};
use support::documents::count;
use support::frame::Frame;
use support::invalidated_pages::{check_under_flood, for_numbers, publish_and_invalidate};
use support::nightly::seed;
use support::server::{Server, wait_until};

const FLAGS: &[&str] = &["--maxmemory", "8mb", "--shards", "4", "--threads", "2"];

/// For each type, a command that writes a key, and those that use it and change nothing.
const TYPES: [(&str, &[&str]); 8] = [
    (
        "SET K V",
        &["GET K", "SET K 1 NX", "SETNX K 1", "SETBIT K 0 0"],
    ),
    ("INCR K", &["GET K", "TOUCH K", "MSETNX K 1", "RENAME K K"]),
    ("HSET K name V visits 1", &["HGET K visits", "HDEL K other"]),
    ("RPUSH K V", &["LLEN K", "EXPIRE K 10000"]),
    ("SADD K V", &["SCARD K", "SMOVE K other other"]),
    ("ZADD K 1 V", &["ZSCORE K other"]),
    ("PFADD K first", &["PFCOUNT K", "PFADD K first"]),
    // A script's memory is freed after its end.
    (
        "EVAL return(redis.call('APPEND',KEYS[1],ARGV[1])) 1 K V",
        &["STRLEN K"],
    ),
];

fn pipeline(client: &mut Client, lines: &[String]) -> Vec<Frame> {
    let request = |line: &String| encode(&line.split(' ').collect::<Vec<_>>());
    client.send_raw(&lines.iter().map(request).collect::<Vec<_>>().concat());
    lines.iter().map(|_| client.receive()).collect()
}

/// Random traffic, and an exact record of the uses. A round writes about 3 % of the memory.
struct Model {
    rng: Rng,
    round: u64,
    next_key: u64,
    /// Whether a key has the hash tag, and so lies in one shard with all others that have it.
    is_tagged: fn(u64) -> bool,
    /// For each key that existed at the last check or was used since, the round of its last use.
    last_use: BTreeMap<u64, u64>,
}

impl Model {
    /// A command on a key, after that for its database. Some of the keys share a hash tag, and
    /// the second database is far smaller than the first.
    fn lines(&self, key: u64, command: &str) -> [String; 2] {
        let tag = if (self.is_tagged)(key) { "{tag}" } else { "" };
        let select = format!("SELECT {}", u8::from(key.is_multiple_of(13)));
        [select, command.replace(" K", &format!(" {tag}{key}"))]
    }

    /// From one byte to 32 KB of text that can be compressed.
    fn value(&mut self) -> String {
        let bits = self.rng.below(16);
        let length = 1 + self.rng.below(1 << bits) as usize;
        let mut text = String::new();
        while text.len() < length {
            text += &format!("<li>item-{:x}</li>", self.rng.next_u64());
        }
        text.truncate(length);
        text
    }

    fn write(&mut self, key: u64, lines: &mut Vec<String>) {
        let (command, _) = TYPES[key as usize % TYPES.len()];
        let command = command.replace(" V", &format!(" {}", self.value()));
        lines.extend(self.lines(key, &command));
        lines.extend(self.lines(key, "EXPIRE K 10000"));
        self.last_use.insert(key, self.round);
    }

    fn play_round(&mut self, client: &mut Client) {
        self.round += 1;
        let mut lines = Vec::new();
        // The oldest keys may be evicted before their use arrives, so the model leaves them alone.
        // It counts them in keys, because few keys may be left of each early round.
        let mut rounds = Vec::from_iter(self.last_use.values().copied());
        rounds.sort_unstable();
        let round_min = rounds.get(rounds.len() / 5).map_or(0, |round| round + 1);
        let known = self
            .last_use
            .iter()
            .filter(|&(_, &round)| round >= round_min);
        let known: Vec<u64> = known.map(|(&key, _)| key).collect();
        for _ in 0..known.len().min(200) {
            // Low numbers are more popular.
            let among = self.rng.below(known.len() as u64);
            let key = known[self.rng.below(among) as usize];
            if self.rng.below(20) == 0 {
                self.write(key, &mut lines);
            } else {
                let (_, uses) = TYPES[key as usize % TYPES.len()];
                let command = uses[self.rng.below(uses.len() as u64) as usize];
                lines.extend(self.lines(key, command));
                self.last_use.insert(key, self.round);
            }
        }
        for _ in 0..150 {
            self.next_key += 1;
            self.write(self.next_key, &mut lines);
        }

        for (line, reply) in lines.iter().zip(pipeline(client, &lines)) {
            assert!(!reply.is_error(), "{line:.60}: {reply}");
        }
        self.check(client);
    }

    fn oldest_round(&self) -> u64 {
        self.last_use.values().copied().min().unwrap_or(0)
    }

    /// No evicted key was used later than one that is left, except for the ties between one round
    /// and the next.
    fn check(&mut self, client: &mut Client) {
        let lines = ["MULTI", "SELECT 0", "KEYS *", "SELECT 1", "KEYS *", "EXEC"];
        let reply = pipeline(client, &lines.map(String::from))[5].to_string();
        let mut evicted = std::mem::take(&mut self.last_use);
        for key in reply
            .split(|letter: char| !letter.is_ascii_digit())
            .flat_map(str::parse)
        {
            self.last_use
                .insert(key, evicted.remove(&key).expect("no key returns"));
        }

        let oldest = self.oldest_round();
        for (key, round) in evicted {
            assert!(
                round <= oldest + 1,
                "in round {}, key {key} of round {round} has gone before one of round {oldest}",
                self.round
            );
        }
    }

    /// Plays until all present keys are evicted or used again.
    fn turn_over(&mut self, client: &mut Client) {
        let start = self.round + 1;
        while self.oldest_round() <= start {
            self.play_round(client);
        }
    }
}

fn compare_with_the_model(flags: &[&str], is_tagged: fn(u64) -> bool) -> (Server, Client) {
    let flags = [FLAGS, flags].concat();
    let mut first = Server::start(&[&flags[..], &["--dir", "."]].concat());
    let mut client = first.connect();
    let mut model = Model {
        rng: Rng::seeded(seed()),
        round: 0,
        next_key: 0,
        is_tagged,
        last_use: BTreeMap::new(),
    };
    for _ in 0..10 {
        model.turn_over(&mut client);
    }

    // Maintenance evicts for a lower limit. Each step stays within the overdraft, an eighth of the
    // limit. Beyond it, eviction does not wait for a shard whose worker is preempted.
    for limit_kb in [7680, 7168, 6656, 6144] {
        client.check(&format!("CONFIG SET maxmemory {limit_kb}kb"), "OK");
        wait_until("the excess is evicted", || {
            count(&mut client, "used_memory") <= limit_kb << 10
        });
    }
    model.check(&mut client);

    assert!(first.terminate().success());
    let dir = first.dir().display().to_string();
    let second = Server::start(&[&flags[..], &["--dir", &dir]].concat());
    let mut client = second.connect();
    wait_until("the keys are loaded", || count(&mut client, "loading") == 0);
    model.turn_over(&mut client);
    (second, client)
}

#[test]
fn keys_are_evicted_in_the_order_of_their_last_use() {
    let is_tagged = |key: u64| key.is_multiple_of(11);
    let volatile = ["--maxmemory-policy", "volatile-lru", "--compression", "no"];
    compare_with_the_model(&volatile, is_tagged);
    let (_server, mut client) = compare_with_the_model(&[], is_tagged);
    assert!(count(&mut client, "compressed_values") > 100);
}

#[test]
fn the_order_holds_if_one_of_many_shards_has_most_keys() {
    let flags = ["--shards", "32", "--compression", "no"];
    compare_with_the_model(&flags, |key| !key.is_multiple_of(5));
}

/// Reads pages of 3.5 KB with falling popularity, and stores those that are missing, until they
/// have filled this part of the memory.
fn browse(client: &mut Client, rng: &mut Rng, percent: usize) {
    let page = "x".repeat(3500);
    let mut stored_bytes = 0;
    while stored_bytes < (8 << 20) / 100 * percent {
        let keys: Vec<u64> = (0..100).map(|_| rng.below(1 << 14).pow(4) >> 42).collect();
        let reads: Vec<String> = keys.iter().map(|key| format!("STRLEN {key}")).collect();
        let missing = keys
            .iter()
            .zip(pipeline(client, &reads))
            .filter(|(_, length)| length.integer() == 0);
        let writes: Vec<String> = missing
            .map(|(key, _)| format!("SET {key} {page}"))
            .collect();
        stored_bytes += pipeline(client, &writes).len() * page.len();
    }
}

fn long_full_cache(rng: &mut Rng) -> (Server, Client) {
    let server = Server::start(&[FLAGS, &["--compression", "no"]].concat());
    let mut client = server.connect();
    browse(&mut client, rng, 1000);
    (server, client)
}

#[test]
fn new_sessions_stay_while_half_of_the_memory_turns_over() {
    let mut rng = Rng::seeded(1);
    let (_server, mut client) = long_full_cache(&mut rng);
    for_numbers(
        &mut client,
        &format!("SET session:# {}", "s".repeat(120)),
        50,
    );

    browse(&mut client, &mut rng, 50);
    assert_eq!(for_numbers(&mut client, "EXISTS session:#", 50), [1; 50]);
}

#[test]
fn the_counters_of_drupal_outlive_the_pages_that_they_have_invalidated() {
    let (_server, mut client) = long_full_cache(&mut Rng::seeded(1));
    // The default policy never evicts a counter.
    client.check("CONFIG SET maxmemory-policy allkeys-lru", "OK");
    publish_and_invalidate(&mut client);
    check_under_flood(&mut client);
}
