//! Clients that write, read and delete one number per key, and follow redirections. Each number is higher
//! than all before it.
//!
//! A command takes effect at once or not at all, so that the expected value is always known. It is the last
//! number written, or nothing if a process was declared dead since the key was last seen. If that process
//! lives on, the number may come back, but only until the next write or deletion.
//!
//! With replicas, the key may instead have one of the numbers from just before the death. These writes do not wait
//! for the replicas.

use larder::base::rng::Rng;

use crate::STEP_MS;
use crate::host::Host;

/// Number of keys, spread over the slots.
pub const KEYS: usize = 48;
/// Largest number of redirections for one command.
const HOPS: usize = 3;
/// Time before a death in which its node may have written without its replicas: its lease, and the time until a
/// leader is sure that the lease has ended.
const LOSS_MS: u64 = 10_000;

#[derive(Default)]
struct Expected {
    /// The last number written; `None` after a deletion.
    number: Option<u64>,
    /// The key was missing when it was last read, but was not deleted.
    is_missing: bool,
    /// The number of dead processes when the key was last read or changed.
    deaths: u64,
    /// Earlier values, each with the step that replaced it. Empty without replicas.
    replaced: Vec<(Option<u64>, u64)>,
}

pub struct Clients {
    keys: [Expected; KEYS],
    next: u64,
    /// Whether a replica may take a slot over.
    pub has_replicas: bool,
    /// The step of each death.
    died: Vec<u64>,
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
            died: Vec::new(),
            rng: Rng::seeded(seed),
            answered: 0,
            lost: 0,
        }
    }

    /// Runs one command on some node, at a step of the simulation. `deaths` is the number of processes that were
    /// declared dead according to all tables so far.
    pub fn act(&mut self, hosts: &[Host], deaths: u64, step: u64) {
        self.died.resize(deaths as usize, step);
        let number = self.rng.below(KEYS as u64) as usize;
        let key = format!("key:{number}");
        let kind = self.rng.below(5);
        let any = self.rng.below(hosts.len() as u64) as usize;
        self.next += 1;
        let value = self.next.to_string();
        let words = match kind {
            0 => vec!["DEL", &key],
            1 | 2 => vec!["SET", &key, &value],
            _ => vec!["GET", &key],
        };
        let Some((reply, name)) = ask(hosts, any, &words) else { return };
        self.answered += 1;
        let expected = &mut self.keys[number];
        // Deaths since the key was last seen may have undone the write that replaced a value.
        let recent = &self.died[expected.deaths as usize..];
        let may_return = |at: u64| recent.iter().any(|died| at + LOSS_MS / STEP_MS >= *died);
        if kind < 3 {
            let is_done = if kind == 0 { reply.starts_with(':') } else { reply == "+OK\r\n" };
            assert!(is_done, "{words:?} on {name}: {reply:?}");
            let mut replaced = std::mem::take(&mut expected.replaced);
            if self.has_replicas {
                replaced.iter_mut().filter(|(_, at)| may_return(*at)).for_each(|(_, at)| *at = step);
                replaced.retain(|(_, at)| *at + LOSS_MS / STEP_MS >= step);
                replaced.push((expected.number, step));
            }
            let number = (kind != 0).then_some(self.next);
            *expected = Expected { number, is_missing: false, deaths, replaced };
            return;
        }
        let shown: Option<u64> = match reply.as_str() {
            "$-1\r\n" => None,
            _ => Some(reply.split("\r\n").nth(1).and_then(|text| text.parse().ok()).expect("a number")),
        };
        let is_missing = shown.is_none() && expected.number.is_some();
        let may_be_missing = expected.is_missing || deaths > expected.deaths;
        let is_earlier = |(number, at): &(Option<u64>, u64)| *number == shown && may_return(*at);
        let earlier = expected.replaced.iter().position(is_earlier);
        let earlier = earlier.filter(|_| shown != expected.number && !is_missing);
        if let Some(earlier) = earlier {
            expected.replaced.truncate(earlier);
            expected.number = shown;
        }
        assert!(
            shown == expected.number || is_missing && may_be_missing,
            "S6: {key} shows {shown:?} on {name} and not {:?}, after {} deaths in {deaths}",
            expected.number,
            deaths - expected.deaths
        );
        self.lost += u64::from(is_missing);
        self.lost -= u64::from(expected.is_missing);
        (expected.is_missing, expected.deaths) = (is_missing, deaths);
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
