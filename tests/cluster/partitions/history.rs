//! Checks whether the clients' observations are linearizable, with one register per key.
//!
//! Every value is written once, so that a read identifies its write. A deleted or overwritten value
//! never returns. The zones are those of Gibbons and Korach ("Testing shared memories", 1997). A
//! value existed from the first end of an operation that saw it until the last start of one. Two
//! values never exist at once.
//!
//! A key may be missing although no client deleted it: its node was declared dead. It may come back
//! with that node. So a node that finds a key missing never finds the old value itself, unless
//! another node answered for the key in between.

use std::collections::{BTreeMap, BTreeSet};

/// The end of an operation without a reply.
pub const NEVER: u64 = u64::MAX;

/// One command that a node answered with data, or did not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observation {
    pub key: usize,
    /// The node that answered.
    pub node: usize,
    /// Whether the command wrote the value or deleted the key; otherwise it read the value.
    pub wrote: bool,
    /// The value; `None` if the key did not exist, or does not exist after a deletion.
    pub value: Option<u64>,
    /// When the command was sent, in ns.
    pub sent_ns: u64,
    /// When the reply arrived, in ns; [`NEVER`] for a write with an unknown result.
    pub answered_ns: u64,
}

/// An interval in which a value existed throughout, or one that contains all operations on it.
#[derive(Clone, Copy, Debug)]
struct Zone {
    value: Option<u64>,
    first_end: u64,
    last_start: u64,
}

impl Zone {
    fn of(value: Option<u64>, seen: &[&Observation]) -> Zone {
        let first_end = seen
            .iter()
            .map(|seen| seen.answered_ns)
            .min()
            .unwrap_or(NEVER);
        let last_start = seen.iter().map(|seen| seen.sent_ns).max().unwrap_or(0);
        Zone {
            value,
            first_end,
            last_start,
        }
    }

    /// Whether the value existed throughout the interval.
    fn is_forward(&self) -> bool {
        self.first_end < self.last_start
    }
}

/// Observations that no register allows; empty if the history is linearizable.
pub fn violations(history: &[Observation]) -> Vec<String> {
    let mut found = Vec::new();
    for (key, seen) in by_key(history) {
        let mut values: BTreeMap<u64, Vec<&Observation>> = BTreeMap::new();
        let mut zones = Vec::new();
        for one in &seen {
            match one.value {
                Some(value) => values.entry(value).or_default().push(one),
                None if one.wrote => zones.push(Zone::of(None, &[one])),
                None => {}
            }
        }
        for (value, seen) in values {
            match seen.iter().find(|one| one.wrote) {
                None => found.push(format!("key {key}: {value} was never written: {seen:?}")),
                Some(write) => {
                    let early = seen
                        .iter()
                        .find(|one| !one.wrote && one.answered_ns < write.sent_ns);
                    found.extend(
                        early.map(|one| format!("key {key}: {value} read before written: {one:?}")),
                    );
                }
            }
            zones.push(Zone::of(Some(value), &seen));
        }
        found.extend(unexplained_returns(&seen).map(|(missing, back)| {
            format!("key {key}: {back:?} although the same node answered before it {missing:?}")
        }));
        found.extend(overlapping_zones(&zones).map(|(zone, other)| {
            format!(
                "key {key}: {other:?} was there while {zone:?} was: {:?}",
                observations_of(&seen, &zone, &other)
            )
        }));
    }
    found
}

/// Reads that miss a key which certainly existed before, in a history without deletions.
pub fn lost_keys(history: &[Observation]) -> Vec<String> {
    let mut found = Vec::new();
    for seen in by_key(history).into_values() {
        let exists_ns = seen
            .iter()
            .filter(|one| one.value.is_some())
            .map(|one| one.answered_ns)
            .min()
            .unwrap_or(NEVER);
        let missing = seen
            .iter()
            .filter(|one| one.value.is_none() && one.sent_ns > exists_ns);
        found.extend(missing.map(|one| format!("the key is lost: {one:?}")));
    }
    found
}

/// Pairs of zones whose values would have to exist at the same time.
fn overlapping_zones(zones: &[Zone]) -> impl Iterator<Item = (Zone, Zone)> {
    let (mut forward, backward): (Vec<Zone>, Vec<Zone>) =
        zones.iter().partition(|zone| zone.is_forward());
    forward.sort_by_key(|zone| zone.first_end);
    let beside: Vec<(Zone, Zone)> = forward
        .windows(2)
        .filter(|pair| pair[1].first_end < pair[0].last_start)
        .map(|pair| (pair[0], pair[1]))
        .collect();
    let within = backward.into_iter().filter_map(move |zone| {
        let after = forward.partition_point(|one| one.first_end < zone.last_start);
        let around = forward[..after].last()?;
        (zone.first_end < around.last_start).then_some((*around, zone))
    });
    beside.into_iter().chain(within)
}

/// Pairs of consecutive reads by one node: it finds a key missing, and then a value from before.
fn unexplained_returns(seen: &[Observation]) -> impl Iterator<Item = (Observation, Observation)> {
    let mut answered: Vec<Observation> = seen
        .iter()
        .filter(|one| one.answered_ns != NEVER)
        .copied()
        .collect();
    answered.sort_by_key(|one| one.sent_ns);
    let mut first_seen: BTreeMap<u64, u64> = BTreeMap::new();
    for one in &answered {
        let first_end = one
            .value
            .map(|value| first_seen.entry(value).or_insert(NEVER));
        if let Some(first_end) = first_end {
            *first_end = one.answered_ns.min(*first_end);
        }
    }
    let pairs: Vec<(Observation, Observation)> =
        answered.windows(2).map(|pair| (pair[0], pair[1])).collect();
    pairs.into_iter().filter(move |(missing, back)| {
        let is_older = || {
            back.value
                .is_some_and(|value| first_seen[&value] < missing.sent_ns)
        };
        let is_missing = missing.value.is_none() && !missing.wrote;
        is_missing && missing.node == back.node && missing.answered_ns < back.sent_ns && is_older()
    })
}

fn observations_of(seen: &[Observation], zone: &Zone, other: &Zone) -> Vec<Observation> {
    let is_of = |one: &&Observation| {
        one.value == zone.value || one.value.is_some() && one.value == other.value
    };
    seen.iter().filter(is_of).copied().collect()
}

/// Keys for which a node answered after another node had replaced it. The history must cover a time
/// in which each key changes its owner at most once.
pub fn stale_answers(history: &[Observation]) -> Vec<String> {
    let mut found = Vec::new();
    for (key, seen) in by_key(history) {
        let answered: Vec<Observation> = seen
            .into_iter()
            .filter(|one| one.answered_ns != NEVER)
            .collect();
        let nodes: BTreeSet<usize> = answered.iter().map(|one| one.node).collect();
        for node in nodes {
            let own = || answered.iter().filter(|one| one.node == node);
            let first_end = own().map(|one| one.answered_ns).min().unwrap_or(NEVER);
            let last = own().max_by_key(|one| one.sent_ns);
            let between = answered.iter().find(|one| {
                let ended_before = last.is_some_and(|last| one.answered_ns < last.sent_ns);
                one.node != node && first_end < one.sent_ns && ended_before
            });
            found.extend(
                between.map(|one| format!("key {key}: {last:?} although before it {one:?}")),
            );
        }
    }
    found
}

fn by_key(history: &[Observation]) -> BTreeMap<usize, Vec<Observation>> {
    let mut keys: BTreeMap<usize, Vec<Observation>> = BTreeMap::new();
    for seen in history {
        keys.entry(seen.key).or_default().push(*seen);
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::{NEVER, Observation, stale_answers, violations};

    fn wrote(node: usize, value: u64, sent_ns: u64, answered_ns: u64) -> Observation {
        Observation {
            key: 0,
            node,
            wrote: true,
            value: Some(value),
            sent_ns,
            answered_ns,
        }
    }

    fn read(node: usize, value: Option<u64>, sent_ns: u64, answered_ns: u64) -> Observation {
        Observation {
            key: 0,
            node,
            wrote: false,
            value,
            sent_ns,
            answered_ns,
        }
    }

    fn deleted(node: usize, sent_ns: u64, answered_ns: u64) -> Observation {
        Observation {
            key: 0,
            node,
            wrote: true,
            value: None,
            sent_ns,
            answered_ns,
        }
    }

    #[test]
    fn linearizable_histories_pass() {
        for history in [
            vec![],
            vec![
                read(0, None, 0, 1),
                wrote(0, 1, 2, 3),
                read(0, Some(1), 4, 5),
                wrote(0, 2, 6, 7),
            ],
            // The owner crashed, and the next one starts empty.
            vec![
                wrote(0, 1, 0, 1),
                read(1, None, 2, 3),
                wrote(1, 2, 4, 5),
                read(1, Some(2), 6, 7),
            ],
            // The owner was declared dead, and came back with its keys.
            vec![
                wrote(0, 1, 0, 1),
                read(1, None, 2, 3),
                read(0, Some(1), 4, 5),
            ],
            // A deletion without a reply may never take effect.
            vec![
                wrote(0, 1, 0, 1),
                deleted(1, 2, NEVER),
                read(0, Some(1), 4, 5),
            ],
            // Concurrent writes, read in either order.
            vec![
                wrote(0, 1, 0, 10),
                wrote(0, 2, 0, 10),
                read(0, Some(1), 11, 12),
            ],
            // A write without a reply may take effect late, or never.
            vec![
                wrote(0, 1, 0, NEVER),
                wrote(0, 2, 1, 2),
                read(0, Some(2), 3, 4),
                read(0, Some(1), 5, 6),
            ],
            vec![
                wrote(0, 1, 0, NEVER),
                wrote(0, 2, 1, 2),
                read(0, Some(2), 3, 4),
            ],
        ] {
            assert_eq!(violations(&history), Vec::<String>::new(), "{history:?}");
        }
    }

    #[test]
    fn violations_are_found() {
        for history in [
            // An overwritten value returns.
            vec![wrote(0, 1, 0, 1), wrote(1, 2, 2, 3), read(0, Some(1), 4, 5)],
            // A deleted value returns.
            vec![wrote(0, 1, 0, 1), deleted(1, 2, 3), read(0, Some(1), 4, 5)],
            // A value returns although its slot did not move.
            vec![
                wrote(0, 1, 0, 1),
                read(0, None, 2, 3),
                read(0, Some(1), 4, 5),
            ],
            // Two nodes own the key.
            vec![
                wrote(0, 1, 0, 1),
                wrote(1, 2, 0, 1),
                read(0, Some(1), 2, 3),
                read(1, Some(2), 2, 3),
                read(0, Some(1), 4, 5),
                read(1, Some(2), 4, 5),
            ],
            // A value that was never written, and one read before its write.
            vec![read(0, Some(7), 0, 1)],
            vec![read(0, Some(1), 0, 1), wrote(0, 1, 2, 3)],
            // A write without a reply replaced the value, which then returns.
            vec![
                wrote(0, 1, 0, 1),
                wrote(0, 2, 2, NEVER),
                read(0, Some(2), 3, 4),
                read(0, Some(1), 5, 6),
            ],
        ] {
            assert_ne!(violations(&history), Vec::<String>::new(), "{history:?}");
        }
    }

    #[test]
    fn answers_of_a_replaced_owner_are_found() {
        let handed_over = vec![
            read(0, None, 0, 1),
            read(1, None, 2, 3),
            read(1, None, 4, 5),
        ];
        assert_eq!(stale_answers(&handed_over), Vec::<String>::new());
        let at_once = vec![
            read(0, None, 0, 1),
            read(1, None, 2, 6),
            read(0, None, 4, 5),
        ];
        assert_eq!(stale_answers(&at_once), Vec::<String>::new());
        let back = vec![
            read(0, None, 0, 1),
            read(1, None, 2, 3),
            read(0, None, 4, 5),
        ];
        assert_ne!(stale_answers(&back), Vec::<String>::new());
    }
}
