//! Random requests over several slots, and the check that one order of them explains all replies.
//!
//! The reply to INCR or GET of a counter is its version. Each request thus has a known place in the
//! history of each of its counters, and these places must not form a cycle.

use std::collections::BTreeMap;

use crate::frame::Frame;

/// Keys of one kind. Each is in a slot of its own.
const KEYS: u64 = 4;
/// Counters that MGET reads, and counters that single commands increment. MGET may see two single
/// writes in either order, so these are apart.
const COUNTERS: [&str; 2] = ["read", "single"];
/// Makes the key that RENAME passes on. It must run before all others.
pub const SETUP: &str = "SET token:0 v";

/// One request, or a transaction.
pub struct Request {
    pub lines: Vec<String>,
    check: Check,
}

enum Check {
    /// The counters whose versions the reply has, and whether it has raised each.
    Versions(Vec<(String, bool)>),
    /// The reply is one of these.
    OneOf(&'static [&'static str]),
    /// All elements of the reply are equal.
    Equal,
}

impl Request {
    /// The request that `below`, which returns random numbers, chooses.
    pub fn random(mut below: impl FnMut(u64) -> u64) -> Self {
        let all = |prefix: &str, suffix: &str| {
            let keys = (0..KEYS).map(|number| format!(" {prefix}:{number}{suffix}"));
            keys.collect::<String>()
        };
        let line = |line: String, check| Self {
            lines: vec![line],
            check,
        };

        let first = below(KEYS);
        let second = (first + 1 + below(KEYS - 1)) % KEYS;
        match below(12) {
            0 => {
                let value = format!(" {}", below(1_000_000));
                line(
                    format!("MSET{}", all("twin", &value)),
                    Check::OneOf(&["OK"]),
                )
            }
            1 => line(format!("DEL{}", all("twin", "")), Check::OneOf(&["0", "4"])),
            2 => line(format!("MGET{}", all("twin", "")), Check::Equal),
            3 => line(format!("EXISTS{}", all("token", "")), Check::OneOf(&["1"])),
            4 => line(
                format!("RENAME token:{first} token:{second}"),
                Check::OneOf(&["OK", "-ERR no such key"]),
            ),
            5 => {
                let keys = (0..KEYS).map(|number| (format!("read:{number}"), false));
                let check = Check::Versions(keys.collect());
                line(format!("MGET{}", all("read", "")), check)
            }
            6 => {
                let key = format!("single:{first}");
                line(format!("INCR {key}"), Check::Versions(vec![(key, true)]))
            }
            _ => {
                let prefix = COUNTERS[below(2) as usize];
                let uses = [first, second].map(|key| (format!("{prefix}:{key}"), below(3) > 0));
                let commands = uses
                    .iter()
                    .map(|(key, writes)| format!("{} {key}", if *writes { "INCR" } else { "GET" }));
                let lines = ["MULTI".to_owned()].into_iter().chain(commands);
                Self {
                    lines: lines.chain(["EXEC".to_owned()]).collect(),
                    check: Check::Versions(uses.to_vec()),
                }
            }
        }
    }
}

/// The requests that have seen one version of a counter.
#[derive(Default)]
struct Version {
    writer: Option<usize>,
    readers: Vec<usize>,
}

/// The replies of all clients.
#[derive(Default)]
pub struct History {
    counters: BTreeMap<String, BTreeMap<i64, Version>>,
    /// The requests with counters, and their replies.
    requests: Vec<String>,
}

impl History {
    /// Records the reply to the last line of a request.
    pub fn record(&mut self, request: &Request, reply: &Frame) {
        let shown = format!("{} => {reply}", request.lines.join(", "));
        let uses = match &request.check {
            Check::OneOf(allowed) => {
                return assert!(allowed.contains(&&*reply.to_string()), "{shown}");
            }
            Check::Equal => {
                let values = reply.items();
                return assert!(values.iter().all(|value| *value == values[0]), "{shown}");
            }
            Check::Versions(uses) => uses,
        };

        let values = match reply {
            Frame::Array(values) => values,
            single => std::slice::from_ref(single),
        };
        assert_eq!(values.len(), uses.len(), "{shown}");
        let number = self.requests.len();
        for ((key, writes), value) in uses.iter().zip(values) {
            let value = match value {
                Frame::Null => 0,
                Frame::Integer(value) => *value,
                other => other.text().parse().unwrap_or_else(|_| panic!("{shown}")),
            };
            let versions = self.counters.entry(key.clone()).or_default();
            let version = versions.entry(value).or_default();
            if *writes {
                assert_eq!(version.writer.replace(number), None, "{shown}");
            } else {
                version.readers.push(number);
            }
        }
        self.requests.push(shown);
    }

    /// The number of recorded requests with counters.
    pub fn checked_requests(&self) -> usize {
        self.requests.len()
    }

    /// Panics unless the requests have a serial order.
    pub fn check(&self) {
        let mut successors = vec![Vec::new(); self.requests.len()];
        let mut predecessors = vec![0; self.requests.len()];
        for versions in self.counters.values() {
            let mut earlier: &[usize] = &[];
            let steps = versions
                .values()
                .flat_map(|version| [version.writer.as_slice(), &version.readers]);
            for step in steps.filter(|step| !step.is_empty()) {
                for before in earlier {
                    successors[*before].extend(step);
                }
                for after in step {
                    predecessors[*after] += earlier.len();
                }
                earlier = step;
            }
        }

        let mut ready = Vec::from_iter((0..predecessors.len()).filter(|at| predecessors[*at] == 0));
        while let Some(request) = ready.pop() {
            for &next in &successors[request] {
                predecessors[next] -= 1;
                if predecessors[next] == 0 {
                    ready.push(next);
                }
            }
        }

        let unordered = self.requests.iter().zip(predecessors).filter(|it| it.1 > 0);
        let first: Vec<&String> = unordered.map(|it| it.0).take(8).collect();
        assert!(first.is_empty(), "a cycle begins among {first:#?}");
    }
}
