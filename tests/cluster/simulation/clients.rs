//! Clients that read and change keys of several [kinds](crate::values), flush nodes, and follow
//! redirections.
//!
//! A command takes effect at once or not at all, so the expected value is always known. There are
//! three exceptions (S4):
//! - A key is missing after its slot has started empty, and its earlier values never return.
//! - The death of a process may undo the writes that the replicas did not have yet, and no others.
//! - Full nodes may evict a key at any time.

use larder::base::rng::Rng;
use larder::base::slot::slot_of;

use crate::case_of;
use crate::checks::Seen;
use crate::host::Host;
use crate::values::{Kind, Value};

/// Number of keys, spread over the slots.
pub const KEYS: usize = 50;
/// Largest number of redirections for one command.
const HOPS: usize = 3;
/// One of so many commands flushes a node.
const FLUSH_ODDS: u64 = 1_500;
/// Length of the values that keep nodes full.
const FILLER_BYTES: usize = 4_000;

#[derive(Default)]
struct Expected {
    value: Value,
    /// Earlier values that a replica may still have.
    replaced: Vec<Value>,
    /// [`Seen::deaths`] when the key was last read.
    deaths: u64,
    /// [`Seen::empty_starts`] of its slot at that time.
    empty_starts: u64,
}

impl Expected {
    fn set(&mut self, value: Value) {
        self.replaced
            .push(std::mem::replace(&mut self.value, value));
    }
}

pub struct Clients {
    keys: [Expected; KEYS],
    next: u64,
    /// Whether the clients write more than the nodes can hold.
    pub fills_nodes: bool,
    /// Whether the clients flush nodes, which removes the keys of scripts, too.
    pub flushes: bool,
    rng: Rng,
    /// Number of commands answered with data or executed.
    pub answered: u64,
    /// Number of keys that were found missing.
    pub lost: u64,
}

/// The name of a key.
pub fn key(number: usize) -> String {
    format!("key:{number}")
}

impl Clients {
    /// Clients of an empty cluster.
    pub fn new(seed: u64) -> Self {
        let keys = std::array::from_fn(|_| Expected::default());
        Self {
            keys,
            next: 0,
            fills_nodes: false,
            flushes: false,
            rng: Rng::seeded(seed),
            answered: 0,
            lost: 0,
        }
    }

    /// Whether a replica may still have an earlier value of a key.
    pub fn has_unreplicated_write(&self, number: usize) -> bool {
        !self.keys[number].replaced.is_empty()
    }

    /// Records that the primary of a key and all its in-sync replicas have the same value.
    pub fn note_replicated(&mut self, primary: &Host, seen: &Seen, number: usize) {
        if self.read(primary, seen, number) {
            self.keys[number].replaced.clear();
        }
    }

    /// Runs one command on some node.
    pub fn act(&mut self, hosts: &[Host], seen: &Seen) {
        let first = self.rng.below(hosts.len() as u64) as usize;
        let number = self.rng.below(KEYS as u64) as usize;
        self.next += 1;
        if self.fills_nodes {
            self.fill(hosts, first);
        }
        if self.flushes && self.rng.below(FLUSH_ODDS) == 0 {
            return self.flush(&hosts[first], seen);
        }
        let key = key(number);
        let Some(host) = primary(hosts, first, &key).filter(|host| self.read(host, seen, number))
        else {
            return;
        };
        self.answered += 1;
        let kind = case_of(number as u64, &Kind::ALL);
        let expected = &mut self.keys[number];
        let choice = self.rng.next_u64();
        let write = kind.write(&key, &expected.value, self.next, &mut Rng::seeded(choice));
        let after_eviction = kind.write(&key, &Value::new(), self.next, &mut Rng::seeded(choice));
        let words: Vec<&str> = write.words.iter().map(String::as_str).collect();
        let Some(reply) = host.ask(&words) else {
            let node = host.node().expect("the node has just answered");
            let hub = node.hub();
            assert!(
                hub.replication.is_unresponsive(slot_of(key.as_bytes()))
                    || hub.keyspace.awaits_older_victims(),
                "{words:?} waits on {}, whose replicas respond and which expects no evictions",
                host.name
            );
            // The client gives the write up, which must have changed nothing.
            self.read(host, seen, number);
            return;
        };
        // A node that is full of copies has no key to evict. One that evicts may choose this key
        // just before the write.
        if self.fills_nodes {
            let shown = kind
                .read(&key, |words| host.ask(words))
                .expect("the node has just answered");
            let is_possible = [
                &write.result,
                &expected.value,
                &after_eviction.result,
                &Value::new(),
            ]
            .contains(&&shown);
            assert!(
                is_possible,
                "S4: {key} shows {shown:?} on {} after {words:?}",
                host.name
            );
            expected.set(Value::new());
            return expected.set(shown);
        }
        assert!(
            !reply.starts_with('-'),
            "{words:?} on {}: {reply:?}",
            host.name
        );
        expected.set(write.result);
        self.read(host, seen, number);
    }

    /// Writes a large value that no client reads.
    pub fn fill(&mut self, hosts: &[Host], first: usize) {
        let key = format!("filler:{}", self.rng.next_u64());
        ask(hosts, first, &["SET", &key, &"x".repeat(FILLER_BYTES)]);
    }

    fn flush(&mut self, host: &Host, seen: &Seen) {
        let Some(served) = host.served() else { return };
        let own: Vec<usize> = (0..KEYS)
            .filter(|number| served.contains(slot_of(key(*number).as_bytes())))
            .collect();
        for number in &own {
            self.read(host, seen, *number);
        }
        if host
            .ask(&["FLUSHALL"])
            .is_some_and(|reply| reply == "+OK\r\n")
        {
            for number in own {
                self.keys[number].set(Value::new());
            }
        }
    }

    /// Reads all keys, for which nodes must answer.
    pub fn read_all(&mut self, hosts: &[Host], seen: &Seen) {
        let first = hosts
            .iter()
            .position(Host::is_leased)
            .expect("a node serves");
        for number in 0..KEYS {
            let is_read = primary(hosts, first, &key(number))
                .is_some_and(|host| self.read(host, seen, number));
            assert!(is_read, "{} is not served", key(number));
        }
    }

    /// Reads a key at its primary, and checks its value. Returns whether the node has answered.
    fn read(&mut self, host: &Host, seen: &Seen, number: usize) -> bool {
        let key = key(number);
        let Some(shown) = case_of(number as u64, &Kind::ALL).read(&key, |words| host.ask(words))
        else {
            return false;
        };
        let expected = &mut self.keys[number];
        let empty_starts = seen.empty_starts(slot_of(key.as_bytes()));
        let has_started_empty =
            std::mem::replace(&mut expected.empty_starts, empty_starts) != empty_starts;
        let has_death = std::mem::replace(&mut expected.deaths, seen.deaths) != seen.deaths;
        let is_valid = match shown.is_empty() {
            true if has_started_empty || self.fills_nodes => true,
            // A recovery may continue from a table in which the slot has never started empty.
            false if has_started_empty && seen.newest().recoveries() == 0 => false,
            _ => shown == expected.value || has_death && expected.replaced.contains(&shown),
        };
        assert!(
            is_valid,
            "S4: {key} shows {shown:?} on {} and not {:?}; death: {has_death}, empty start: {has_started_empty}",
            host.name, expected.value
        );
        if shown != expected.value {
            self.lost += u64::from(shown.is_empty());
            expected.set(shown);
        }
        if has_started_empty {
            expected.replaced.clear();
        }
        true
    }
}

/// The machine that serves a key.
pub fn primary<'a>(hosts: &'a [Host], first: usize, key: &str) -> Option<&'a Host> {
    let (_, name) = ask(hosts, first, &["EXISTS", key])?;
    hosts.iter().find(|host| host.name == name)
}

/// The reply of the node that serves the key, and that node's address. `None` if no node serves it.
pub fn ask<'a>(hosts: &'a [Host], first: usize, words: &[&str]) -> Option<(String, &'a str)> {
    let mut host = &hosts[first];
    for _ in 0..HOPS {
        let reply = host.ask(words)?;
        match reply.strip_prefix("-MOVED ") {
            Some(rest) => {
                let address = rest.split_whitespace().nth(1).expect("an address");
                host = hosts
                    .iter()
                    .find(|host| host.address == address)
                    .expect("a node's address");
            }
            None if reply.starts_with("-CLUSTERDOWN ") => return None,
            None => return Some((reply, &host.name)),
        }
    }
    None
}
