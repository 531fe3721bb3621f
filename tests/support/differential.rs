//! Random commands with short TTLs, and the comparison of two servers that have both received them.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use larder::base::rng::Rng;

use crate::client::{Client, encode};
use crate::data::rounds;
use crate::frame::Frame;
use crate::nightly;
use crate::server::{Server, wait_until};

/// A TTL is one of these, in ms. Only the last one outlasts the test.
const TTLS_MS: [u64; 7] = [1, 2, 3, 5, 20, 100, LASTING_MS];
const LASTING_MS: u64 = 36_000_000;
/// The databases that the workload uses.
pub const DATABASES: usize = 2;
const ROUNDS: usize = 12;
const BATCHES_PER_ROUND: usize = 8;
const COMMANDS_PER_BATCH: usize = 25;
/// The prefixes of the keys, by type, and the number of keys of each in a round.
const TYPES: [&str; 9] = [
    "text", "number", "bits", "hll", "list", "set", "zset", "hash", "stream",
];
const KEYS_PER_TYPE: u64 = 2;

/// `$TYPE` stands for a key of this type, `$key` for any key, `$n` for a small number and `$ttl` or
/// `$fieldttl` for a TTL. A semicolon separates commands.
const COMMANDS: &[&str] = &[
    "SET $text $n",
    "SET $text $n PX $ttl",
    "SET $text $n NX PX $ttl",
    "SET $text $n XX KEEPTTL",
    "APPEND $text $n",
    "SETRANGE $text $n x",
    "GETEX $text PX $ttl",
    "GETDEL $text",
    "MSET $text $n $number $n",
    "MSETNX $text $n $number $n",
    "PSETEX $number $ttl $n",
    "INCR $number",
    "INCRBYFLOAT $number $n",
    "SETBIT $bits $n 1",
    "BITFIELD $bits INCRBY u8 8 $n",
    "BITOP OR $bits $bits $text",
    "PFADD $hll $n",
    "PFCOUNT $hll",
    "PFMERGE $hll $hll",
    "RPUSH $list $n $n",
    "LPUSHX $list $n",
    "LPOP $list",
    "LREM $list 1 $n",
    "LMOVE $list $list LEFT RIGHT",
    "LMPOP 2 $list $list RIGHT",
    "SORT $set BY $number* STORE $list",
    "SADD $set $n $n",
    "SPOP $set",
    "SMOVE $set $set $n",
    "SUNIONSTORE $set $set $set",
    "ZADD $zset $n $n $n $n",
    "ZINCRBY $zset 1 $n",
    "ZPOPMIN $zset",
    "ZUNIONSTORE $zset 2 $zset $set",
    "ZRANGESTORE $zset $zset 0 1",
    "HSET $hash $n $n $n $n",
    "HSETNX $hash $n $n",
    "HINCRBY $hash $n 1",
    "HDEL $hash $n",
    "XADD $stream * f $n",
    "XADD $stream MAXLEN 3 * f $n",
    "XTRIM $stream MAXLEN ~ 1",
    "XGROUP CREATE $stream group 0 MKSTREAM",
    "XREADGROUP GROUP group reader$n COUNT 1 STREAMS $stream >",
    "PEXPIRE $key $ttl",
    "PEXPIRE $key $ttl",
    "PEXPIRE $key $ttl",
    "PEXPIRE $key $ttl GT",
    "PEXPIRE $key $ttl NX",
    "PERSIST $key",
    "DEL $key $key",
    "RENAME $list $list",
    "RENAMENX $number $number",
    "COPY $hash $hash REPLACE",
    "COPY $key $key DB 1",
    "MOVE $key 1",
    "MULTI;INCR $number;PEXPIRE $number $ttl;RPUSH $list $n;EXEC",
    "EVAL return{redis.call('incr',KEYS[1]),redis.call('pexpire',KEYS[1],$ttl)} 1 $number",
    "HPEXPIRE $hash $fieldttl FIELDS 2 $n $n",
    "HPEXPIRE $hash $fieldttl XX FIELDS 2 $n $n",
    "HSETEX $hash PX $fieldttl FIELDS 1 $n $n",
    "HGETEX $hash PX $fieldttl FIELDS 1 $n",
    "HPERSIST $hash FIELDS 1 $n",
];

/// The TTLs that a workload gives to hash fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FieldTtls {
    /// Only TTLs that outlast the test. With expired fields, Valkey 9.1 differs from its own
    /// replicas after HSETNX, and its process for snapshots may crash.
    Lasting,
    Any,
}

/// Writes random commands of all types. Each round has keys of its own, so that no later command
/// hides a difference.
pub struct Workload {
    pub client: Client,
    rng: Rng,
    field_ttls: FieldTtls,
    round: usize,
}

impl Workload {
    pub fn new(source: &Server, field_ttls: FieldTtls) -> Self {
        Self {
            client: source.connect(),
            rng: Rng::seeded(nightly::seed()),
            field_ttls,
            round: 0,
        }
    }

    pub fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.rng.below(from.len() as u64) as usize]
    }

    pub fn fill(&mut self, template: &str) -> String {
        let mut parts = template.split('$');
        let mut line = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (name, rest) = part.split_at(
                part.find(|c: char| !c.is_ascii_lowercase())
                    .unwrap_or(part.len()),
            );
            line += &match name {
                "n" => self.rng.below(4).to_string(),
                "fieldttl" if self.field_ttls == FieldTtls::Lasting => LASTING_MS.to_string(),
                "ttl" | "fieldttl" => self.pick(&TTLS_MS).to_string(),
                _ => {
                    let prefix = if name == "key" {
                        self.pick(&TYPES)
                    } else {
                        name
                    };
                    let number = self.rng.below(KEYS_PER_TYPE);
                    self.key(prefix, number)
                }
            };
            line += rest;
        }
        line
    }

    /// The keys of every second round share a slot, so that a cluster can repeat commands on
    /// several of them.
    pub fn key(&self, prefix: &str, number: u64) -> String {
        match self.round % 2 {
            0 => format!("{prefix}:{{{}}}:{number}", self.round),
            _ => format!("{prefix}:{}:{number}", self.round),
        }
    }

    /// Commands may fail, for example on a missing key.
    pub fn send(&mut self, lines: &[String]) {
        let commands = lines.iter().flat_map(|line| line.split(';'));
        let requests: Vec<Vec<u8>> = commands
            .map(|line| encode(&Vec::from_iter(line.split(' '))))
            .collect();
        self.client.send_raw(&requests.concat());
        for _ in requests {
            self.client.receive();
        }
    }

    /// Runs some rounds. At its end, a round prolongs the keys that have not expired.
    pub fn run(&mut self) {
        for _ in 0..rounds(ROUNDS) {
            self.round += 1;
            for _ in 0..BATCHES_PER_ROUND {
                // The shortest TTLs end between two batches.
                thread::sleep(Duration::from_millis(1));
                let mut lines = Vec::new();
                for _ in 0..COMMANDS_PER_BATCH {
                    let template = self.pick(COMMANDS);
                    lines.push(self.fill(template));
                }
                self.send(&lines);
            }
            let keys = TYPES
                .iter()
                .flat_map(|prefix| (0..KEYS_PER_TYPE).map(|number| self.key(prefix, number)));
            let lines: Vec<String> = keys
                .map(|key| format!("PEXPIRE {key} {LASTING_MS} XX"))
                .collect();
            self.send(&lines);
        }
    }
}

/// For each database and key: its value, the time at which it expires, and the same for its fields.
pub type LastingKeys = BTreeMap<(usize, String), String>;

/// The commands that read a key of any type. Those for other types fail.
const READS: [&str; 9] = [
    "PEXPIRETIME KEY",
    "GET KEY",
    "LRANGE KEY 0 -1",
    "ZRANGE KEY 0 -1 WITHSCORES",
    "XRANGE KEY - +",
    "XPENDING KEY group",
    // Unlike SMEMBERS, it returns a set in a defined order.
    "SORT_RO KEY ALPHA",
    "HGETALL KEY",
    // These are all fields of the workload.
    "HPEXPIRETIME KEY FIELDS 4 0 1 2 3",
];

/// The keys and fields that outlast the test. It reads them with ordinary commands, and so needs no
/// decoder of Larder.
pub fn lasting_keys(client: &mut Client, databases: usize) -> LastingKeys {
    let now_seconds: i64 = client.line("TIME").items()[0]
        .text()
        .parse()
        .expect("a number");
    let horizon_ms = now_seconds * 1000 + LASTING_MS as i64 / 2;
    let mut found = LastingKeys::new();
    for db in 0..databases {
        client.check(&format!("SELECT {db}"), "OK");
        let keys: Vec<String> = client
            .line("KEYS *")
            .items()
            .iter()
            .map(Frame::text)
            .collect();
        for keys in keys.chunks(200) {
            let lines = keys
                .iter()
                .flat_map(|key| READS.map(|template| template.replace("KEY", key)));
            client.send_raw(&Vec::from_iter(
                lines.flat_map(|line| encode(&Vec::from_iter(line.split(' ')))),
            ));
            for key in keys {
                let replies = READS.map(|_| client.receive());
                found.extend(describe(&replies, horizon_ms).map(|text| ((db, key.clone()), text)));
            }
        }
    }
    client.check("SELECT 0", "OK");
    found
}

/// The state of a key by the replies to [`READS`]; `None` if no part of it lasts until the horizon.
fn describe(replies: &[Frame; READS.len()], horizon_ms: i64) -> Option<String> {
    let is_lasting =
        |expires_at: &Frame| expires_at.integer() == -1 || expires_at.integer() > horizon_ms;
    let [expires_at, values @ .., fields, field_times] = replies;
    if !is_lasting(expires_at) {
        return None;
    }
    let mut parts = Vec::new();
    if fields.is_error() {
        parts.extend(
            values
                .iter()
                .filter(|reply| !reply.is_error())
                .map(Frame::to_string),
        );
    } else {
        for (field, value) in fields.pairs() {
            let expires_at = &field_times.items()[field.text().parse::<usize>().expect("a number")];
            parts.extend(
                is_lasting(expires_at).then(|| format!("{field} {value} until {expires_at}")),
            );
        }
        parts.sort();
    }
    (!parts.is_empty()).then(|| format!("{} until {expires_at}", parts.join(", ")))
}

#[track_caller]
pub fn assert_same(what: &str, found: &LastingKeys, expected: &LastingKeys) {
    let differing = expected
        .keys()
        .chain(found.keys())
        .filter(|key| found.get(*key) != expected.get(*key));
    let differing: Vec<_> = differing
        .take(5)
        .map(|key| (key, found.get(key), expected.get(key)))
        .collect();
    assert!(
        differing.is_empty() && !expected.is_empty(),
        "{what}, seed {}: {differing:#?}",
        nightly::seed()
    );
}

/// Waits until replicas have all commands that the source has run.
pub fn wait_for_replicas(source: &Server, replicas: &[&Server]) {
    let mark = source.connect().line("INCR mark").integer();
    for replica in replicas {
        let mut client = replica.connect();
        wait_until("the replica has all commands", || {
            client.line("GET mark").to_string() == format!("\"{mark}\"")
        });
    }
}
