//! Random commands with short TTLs run on a source during its snapshot and its stream. A real replica and Larder follow
//! it, and must end equal. The same holds for real replicas that follow Larder.
//!
//! `LARDER_TEST_ROUNDS` makes the workload longer.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use larder::base::rng::Rng;

use crate::data::{fill_strings, info, rounds, wait_for_info};
use crate::database_transfers::{GATEWAY, gateway};
use crate::from_redis::{NO_DELAY, REPLICATION_LOGIN, REPLICATION_USER, RunningImport, replication_url, url};
use crate::support::client::{Client, encode};
use crate::support::cluster::Cluster;
use crate::support::frame::Frame;
use crate::support::nightly;
use crate::support::server::{Server, wait_until};

/// A TTL is one of these, in ms. Only the last one outlasts the test.
const TTLS_MS: [u64; 7] = [1, 2, 3, 5, 20, 100, LASTING_MS];
const LASTING_MS: u64 = 36_000_000;
/// The databases that the workload uses.
const DATABASES: usize = 2;
const ROUNDS: usize = 12;
const BATCHES_PER_ROUND: usize = 8;
const COMMANDS_PER_BATCH: usize = 25;
/// The prefixes of the keys, by type, and the number of keys of each in a round.
const TYPES: [&str; 9] = ["text", "number", "bits", "hll", "list", "set", "zset", "hash", "stream"];
const KEYS_PER_TYPE: u64 = 2;

/// `$TYPE` stands for a key of this type, `$key` for any key, `$n` for a small number and `$ttl` or `$fieldttl` for
/// a TTL. A semicolon separates commands.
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
    /// Only TTLs that outlast the test. With expired fields, Valkey 9.1 differs from its own replicas after HSETNX, and
    /// its process for snapshots may crash.
    Lasting,
    Any,
}

/// Writes random commands of all types. Each round has keys of its own, so that no later command hides a difference.
pub struct Workload {
    client: Client,
    rng: Rng,
    field_ttls: FieldTtls,
    round: usize,
}

impl Workload {
    pub fn new(source: &Server, field_ttls: FieldTtls) -> Self {
        Self { client: source.connect(), rng: Rng::seeded(nightly::seed()), field_ttls, round: 0 }
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.rng.below(from.len() as u64) as usize]
    }

    fn fill(&mut self, template: &str) -> String {
        let mut parts = template.split('$');
        let mut line = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (name, rest) =
                part.split_at(part.find(|c: char| !c.is_ascii_lowercase()).unwrap_or(part.len()));
            line += &match name {
                "n" => self.rng.below(4).to_string(),
                "fieldttl" if self.field_ttls == FieldTtls::Lasting => LASTING_MS.to_string(),
                "ttl" | "fieldttl" => self.pick(&TTLS_MS).to_string(),
                _ => {
                    let prefix = if name == "key" { self.pick(&TYPES) } else { name };
                    let number = self.rng.below(KEYS_PER_TYPE);
                    self.key(prefix, number)
                }
            };
            line += rest;
        }
        line
    }

    /// The keys of every second round share a slot, so that a cluster can repeat commands on several of them.
    fn key(&self, prefix: &str, number: u64) -> String {
        match self.round % 2 {
            0 => format!("{prefix}:{{{}}}:{number}", self.round),
            _ => format!("{prefix}:{}:{number}", self.round),
        }
    }

    /// Commands may fail, for example on a missing key.
    fn send(&mut self, lines: &[String]) {
        let commands = lines.iter().flat_map(|line| line.split(';'));
        let requests: Vec<Vec<u8>> = commands.map(|line| encode(&Vec::from_iter(line.split(' ')))).collect();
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
            let keys =
                TYPES.iter().flat_map(|prefix| (0..KEYS_PER_TYPE).map(|number| self.key(prefix, number)));
            let lines: Vec<String> = keys.map(|key| format!("PEXPIRE {key} {LASTING_MS} XX")).collect();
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

/// The keys and fields that outlast the test. It reads them with ordinary commands, and so needs no decoder of Larder.
pub fn lasting_keys(client: &mut Client, databases: usize) -> LastingKeys {
    let now_seconds: i64 = client.line("TIME").items()[0].text().parse().expect("a number");
    let horizon_ms = now_seconds * 1000 + LASTING_MS as i64 / 2;
    let mut found = LastingKeys::new();
    for db in 0..databases {
        client.check(&format!("SELECT {db}"), "OK");
        let keys: Vec<String> = client.line("KEYS *").items().iter().map(Frame::text).collect();
        for keys in keys.chunks(200) {
            let lines = keys.iter().flat_map(|key| READS.map(|template| template.replace("KEY", key)));
            client.send_raw(&Vec::from_iter(lines.flat_map(|line| encode(&Vec::from_iter(line.split(' '))))));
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
    let is_lasting = |expires_at: &Frame| expires_at.integer() == -1 || expires_at.integer() > horizon_ms;
    let [expires_at, values @ .., fields, field_times] = replies;
    if !is_lasting(expires_at) {
        return None;
    }
    let mut parts = Vec::new();
    if fields.is_error() {
        parts.extend(values.iter().filter(|reply| !reply.is_error()).map(Frame::to_string));
    } else {
        for (field, value) in fields.pairs() {
            let expires_at = &field_times.items()[field.text().parse::<usize>().expect("a number")];
            parts.extend(is_lasting(expires_at).then(|| format!("{field} {value} until {expires_at}")));
        }
        parts.sort();
    }
    (!parts.is_empty()).then(|| format!("{} until {expires_at}", parts.join(", ")))
}

#[track_caller]
pub fn assert_same(what: &str, found: &LastingKeys, expected: &LastingKeys) {
    let differing = expected.keys().chain(found.keys()).filter(|key| found.get(*key) != expected.get(*key));
    let differing: Vec<_> = differing.take(5).map(|key| (key, found.get(key), expected.get(key))).collect();
    assert!(differing.is_empty() && !expected.is_empty(), "{what}, seed {}: {differing:#?}", nightly::seed());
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

/// A real replica is the control. REPLICAOF and imports into a server and into a cluster share a slow snapshot. All but
/// the last have only the permissions of a replica.
fn follow_from(start: impl Fn(&[&str]) -> Option<Server>, field_ttls: FieldTtls) {
    let Some(source) = start(&NO_DELAY) else { return };
    let mut admin = source.connect();
    let mut workload = Workload::new(&source, field_ttls);
    let cluster = Cluster::start(2, GATEWAY);
    let server = Server::start(&[]);
    admin.check(REPLICATION_USER, "OK");
    fill_strings(&mut admin, 100, 'v');
    workload.run();
    cluster.wait_ok();

    let port = source.port();
    let replica_flags = [&["--replicaof", "127.0.0.1", &port], &REPLICATION_LOGIN[..]].concat();
    let Some(control) = start(&replica_flags) else { return };
    wait_for_replicas(&source, &[&control]);
    // The next snapshot waits for the three other followers.
    admin.check("CONFIG SET repl-diskless-sync-delay 600 repl-diskless-sync-max-replicas 3", "OK");
    admin.check("CONFIG SET rdb-key-save-delay 2000", "OK");
    let replica = Server::start(&replica_flags);
    let restricted = [&replication_url(source.address()), "--pause", "0", "--compare", "600"];
    let mut imports = [
        RunningImport::start(server.address(), &restricted),
        RunningImport::start(cluster.address(0), &[&url(source.address()), "--compare", "600"]),
    ];
    wait_until("the snapshot begins", || info(&mut admin, "total_forks") == "2");
    admin.check("CONFIG SET repl-diskless-sync-delay 0 rdb-key-save-delay 0", "OK");
    workload.run();
    for import in &mut imports {
        import.wait_for("following its changes");
    }
    workload.run();
    wait_for_replicas(&source, &[&control, &replica]);
    assert_eq!(info(&mut admin, "sync_full"), "4", "{}", replica.output());
    let [into_server, into_cluster] = imports;
    into_server.finish();
    into_cluster.finish();

    let mut expected = lasting_keys(&mut admin, DATABASES);
    assert_same("REPLICAOF", &lasting_keys(&mut replica.connect(), DATABASES), &expected);
    assert_same("the server", &lasting_keys(&mut server.connect(), DATABASES), &expected);
    assert_same("the cluster", &lasting_keys(&mut gateway(&cluster), DATABASES), &expected);
    expected.retain(|(db, _), _| *db == 0);
    // A replica of Redis 8.8 ignores HPERSIST for a field that has expired by its own clock, and so loses the field.
    let mut found = lasting_keys(&mut control.connect(), 1);
    for keys in [&mut found, &mut expected] {
        keys.retain(|(_, key), _| field_ttls != FieldTtls::Any || !key.starts_with("hash"));
    }
    assert_same("the control", &found, &expected);
}

#[test]
#[ignore = "nightly"]
fn larder_follows_redis_as_its_replica_does() {
    follow_from(Server::start_redis, FieldTtls::Any);
}

#[test]
#[ignore = "nightly"]
fn larder_follows_valkey_as_its_replica_does() {
    follow_from(Server::start_valkey, FieldTtls::Lasting);
}

#[test]
fn an_import_stays_right_while_both_sides_close_its_connections() {
    let Some(source) = Server::start_redis(&[&NO_DELAY[..], &["--repl-backlog-size", "64mb"]].concat())
    else {
        return;
    };
    let server = Server::start(&[]);
    let mut import = RunningImport::start(server.address(), &[&url(source.address()), "--compare", "600"]);
    let mut workload = Workload::new(&source, FieldTtls::Any);
    import.wait_for("following its changes");
    workload.run();
    source.connect().check("CLIENT KILL TYPE replica", "1");
    // The commands wait in the backlog, and their keys expire at the target.
    workload.run();
    server.connect().line("CLIENT KILL TYPE normal");
    import.wait_for("following its changes");
    workload.run();
    workload.client.line("CLIENT KILL TYPE normal");
    workload.run();
    import.finish();
    let expected = lasting_keys(&mut source.connect(), DATABASES);
    assert_same("the server", &lasting_keys(&mut server.connect(), DATABASES), &expected);
}

fn follow_larder(replica: &Server, field_ttls: FieldTtls) {
    let source = Server::start(&[]);
    let mut client = replica.connect();
    let mut workload = Workload::new(&source, field_ttls);
    workload.run();
    client.check(&format!("REPLICAOF 127.0.0.1 {}", source.port()), "OK");
    workload.run();
    wait_for_info(&mut client, "master_link_status", "up");
    workload.run();
    let expected = lasting_keys(&mut source.connect(), DATABASES);
    // Larder sends changed keys in any order, so no single key shows that all have arrived.
    wait_until("the replica has the same keys", || lasting_keys(&mut client, DATABASES) == expected);
    let mut admin = source.connect();
    wait_until("the replica has removed the expired keys", || client.line("DBSIZE") == admin.line("DBSIZE"));
}

#[test]
fn redis_follows_larder() {
    if let Some(replica) = Server::start_redis(&[]) {
        follow_larder(&replica, FieldTtls::Any);
    }
}

#[test]
fn valkey_follows_larder() {
    if let Some(replica) = Server::start_valkey(&[]) {
        follow_larder(&replica, FieldTtls::Lasting);
    }
}
