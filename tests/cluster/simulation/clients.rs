//! Clients that write, read and delete one number per key, and follow redirections. Each number is higher
//! than all before it.
//!
//! A command takes effect at once or not at all, so that the expected value is always known. It is the last
//! number written, or nothing if a process was declared dead since the key was last seen. If that process
//! lives on, the number may come back, but only until the next write or deletion.
//!
//! With replicas, a death may also undo the writes that the replicas did not have yet, and no others.

use larder::base::rng::Rng;

use crate::case_of;
use crate::host::Host;

/// Number of keys, spread over the slots.
pub const KEYS: usize = 48;
/// Largest number of redirections for one command.
const HOPS: usize = 3;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Delete,
    Write,
    Read,
}

#[derive(Default)]
struct Expected {
    /// The last number written; `None` after a deletion.
    number: Option<u64>,
    /// The key was missing when it was last read, but was not deleted.
    is_missing: bool,
    /// The number of dead processes when the key was last read or changed.
    deaths: u64,
    /// Earlier values that a replica may still have. Empty without replicas.
    replaced: Vec<Option<u64>>,
}

impl Expected {
    /// Accepts an earlier number if a death may have undone the writes since.
    fn undo_to(&mut self, shown: Option<u64>, deaths: u64) {
        if shown.is_some() && (self.is_missing || deaths > self.deaths) && self.replaced.contains(&shown) {
            self.number = shown;
        }
    }
}

pub struct Clients {
    keys: [Expected; KEYS],
    next: u64,
    /// Whether a replica may take a slot over.
    pub has_replicas: bool,
    rng: Rng,
    /// Number of commands answered with data or executed.
    pub answered: u64,
    /// Number of keys that were found missing and did not come back.
    pub lost: u64,
}

impl Clients {
    /// Clients of an empty cluster.
    pub fn new(seed: u64) -> Self {
        Self {
            keys: std::array::from_fn(|_| Expected::default()),
            next: 0,
            has_replicas: false,

            rng: Rng::seeded(seed),
            answered: 0,
            lost: 0,
        }
    }

    /// Whether a replica may still have an earlier value of a key.
    pub fn has_unreplicated_write(&self, key: usize) -> bool {
        !self.keys[key].replaced.is_empty()
    }

    /// Records that the primary of a key and all its in-sync replicas have this value.
    pub fn note_replicated(&mut self, key: usize, value: Option<u64>, deaths: u64) {
        let expected = &mut self.keys[key];
        expected.undo_to(value, deaths);
        if value == expected.number && (value.is_some() || deaths == expected.deaths) {
            expected.replaced.clear();
        }
    }

    /// Runs one command on some node. `deaths` is the number of processes that were
    /// declared dead according to all tables so far.
    pub fn act(&mut self, hosts: &[Host], deaths: u64) {
        let number = self.rng.below(KEYS as u64) as usize;
        let kind =
            case_of(self.rng.below(5), &[Kind::Delete, Kind::Write, Kind::Write, Kind::Read, Kind::Read]);
        self.run(hosts, deaths, number, kind);
    }

    /// Reads all keys, for which nodes must answer.
    pub fn read_all(&mut self, hosts: &[Host], deaths: u64) {
        let before = self.answered;
        for number in 0..KEYS {
            self.run(hosts, deaths, number, Kind::Read);
        }
        assert_eq!(self.answered - before, KEYS as u64, "some keys are not served");
    }

    fn run(&mut self, hosts: &[Host], deaths: u64, number: usize, kind: Kind) {
        let key = format!("key:{number}");
        let any = self.rng.below(hosts.len() as u64) as usize;
        self.next += 1;
        let value = self.next.to_string();
        let words = match kind {
            Kind::Delete => vec!["DEL", &key],
            Kind::Write => vec!["SET", &key, &value],
            Kind::Read => vec!["GET", &key],
        };
        let Some((reply, name)) = ask(hosts, any, &words) else { return };
        self.answered += 1;
        let expected = &mut self.keys[number];
        if kind != Kind::Read {
            let is_done = if kind == Kind::Delete { reply.starts_with(':') } else { reply == "+OK\r\n" };
            assert!(is_done, "{words:?} on {name}: {reply:?}");
            let mut replaced = std::mem::take(&mut expected.replaced);
            if self.has_replicas {
                replaced.push(expected.number);
            }
            let number = (kind == Kind::Write).then_some(self.next);
            *expected = Expected { number, is_missing: false, deaths, replaced };
            return;
        }
        let shown: Option<u64> = match reply.as_str() {
            "$-1\r\n" => None,
            _ => Some(reply.split("\r\n").nth(1).and_then(|text| text.parse().ok()).expect("a number")),
        };
        let is_missing = shown.is_none() && expected.number.is_some();
        let may_be_missing = expected.is_missing || deaths > expected.deaths;
        expected.undo_to(shown, deaths);
        assert!(
            shown == expected.number || is_missing && may_be_missing,
            "S6: {key} shows {shown:?} on {name} and not {:?}, after {} deaths in {deaths}",
            expected.number,
            deaths - expected.deaths
        );
        self.lost += u64::from(is_missing);
        self.lost -= u64::from(expected.is_missing);
        expected.is_missing = is_missing;
        expected.deaths = deaths;
    }
}

/// The reply of the node that serves the key, and that node's address. `None` if no node serves it.
pub fn ask<'a>(hosts: &'a [Host], first: usize, words: &[&str]) -> Option<(String, &'a str)> {
    let mut host = &hosts[first];
    for _ in 0..HOPS {
        let reply = host.ask(words)?;
        match reply.strip_prefix("-MOVED ") {
            Some(rest) => {
                let address = rest.split_whitespace().nth(1).expect("an address");
                host = hosts.iter().find(|host| host.address == address).expect("a node's address");
            }
            None if reply.starts_with("-CLUSTERDOWN ") => return None,
            None => return Some((reply, &host.name)),
        }
    }
    None
}
