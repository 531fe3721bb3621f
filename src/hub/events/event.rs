//! An event, and the merge of the logs of several nodes.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use larder_base::clock::UnixTime;
use larder_base::sort::ColdSort;

/// Maximum number of events about nodes and their slots in the event log.
const NODE_EVENTS_MAX: usize = 100;
/// The same for each other kind of event. The limits are separate, so no client can push the
/// failure of a node out of the log.
const EVENTS_PER_KIND_MAX: usize = 25;

/// The kind of an event. The JSON form is in snake case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// A process has started.
    Started,
    Joined,
    Left,
    /// A node has stopped for a restart.
    Stopped,
    Failed,
    /// A node is a member again, as a new process or as the same one.
    Restarted,
    RebalanceBegan,
    RebalanceEnded,
    KeysLost,
    QuorumLost,
    QuorumBack,
    /// An operator has recovered the cluster.
    Recovered,
    Flushed,
    Purged,
    /// A parameter, a rule or a user has changed.
    Changed,
    /// The server has begun or ceased to evict keys soon after their write.
    EvictingYoungKeys,
    ClientCutOff,
    /// A node cannot reach another one that runs.
    #[serde(rename = "link_broken")]
    PathBroken,
    #[serde(rename = "link_restored")]
    PathRestored,
    /// The leader has found a node sick.
    SteppedAside,
    WellAgain,
}

impl EventKind {
    /// Whether the log bounds this kind separately: it can come in floods, or is too important to
    /// be displaced by others.
    fn has_own_limit(self) -> bool {
        matches!(
            self,
            Self::KeysLost
                | Self::QuorumLost
                | Self::QuorumBack
                | Self::Flushed
                | Self::Purged
                | Self::Changed
                | Self::EvictingYoungKeys
                | Self::ClientCutOff
                | Self::PathBroken
                | Self::PathRestored
        )
    }
}

/// One line of the event log. Its `Display` text has the details.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Identifies the event in the whole cluster: all nodes that record the same event give it the
    /// same id.
    pub id: String,
    /// Unix time.
    pub at_ms: u64,
    pub kind: EventKind,
    /// Whether it needs attention. Routine work never does.
    pub is_warning: bool,
    /// Name of the node that it is about; empty for the whole cluster.
    pub node: String,
    /// One line without a final period, which includes the name of the node. It names no key,
    /// client or user.
    pub text: String,
    /// The names of keys, clients and users that belong to it; may be empty. Viewers show it after
    /// the text.
    pub details: String,
}

impl Event {
    /// An event of the whole cluster that is no warning, and has no details.
    pub fn new(id: String, at: UnixTime, kind: EventKind, text: String) -> Self {
        Self {
            id,
            at_ms: at.as_millis(),
            kind,
            is_warning: false,
            node: String::new(),
            text,
            details: String::new(),
        }
    }

    /// Sets whether it needs attention.
    pub fn warning_if(self, is_warning: bool) -> Self {
        Self { is_warning, ..self }
    }

    /// Sets the name of the node that it is about.
    pub fn about(self, node: String) -> Self {
        Self { node, ..self }
    }

    /// The time at which it has happened.
    pub fn at(&self) -> UnixTime {
        UnixTime::from_millis(self.at_ms)
    }
}

impl fmt::Display for Event {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.details.as_str() {
            "" => out.write_str(&self.text),
            details => write!(out, "{} ({details})", self.text),
        }
    }
}

/// One bounded log from the events of several: each id once, the oldest first.
pub fn merge<'a>(events: impl Iterator<Item = &'a Event>) -> Vec<Event> {
    let mut events: Vec<(usize, &Event)> = events.enumerate().collect();
    // Several nodes record the same event. One that has missed a slot table has fewer details, so
    // the longest text stays.
    events.cold_sort_by_key(|(_, event)| (Reverse(event.text.len()), event.at_ms));
    let mut ids = HashSet::new();
    events.retain(|&(_, event)| ids.insert(&event.id));
    events.cold_sort_by_key(|&(position, event)| Reverse((event.at_ms, position)));
    let mut kept: HashMap<Option<EventKind>, usize> = HashMap::new();
    let mut merged = Vec::new();
    for (_, event) in events {
        let kind = Some(event.kind).filter(|kind| kind.has_own_limit());
        let count = kept.entry(kind).or_default();
        if *count < kind.map_or(NODE_EVENTS_MAX, |_| EVENTS_PER_KIND_MAX) {
            *count += 1;
            merged.push(event.clone());
        }
    }
    merged.reverse();
    merged
}

#[cfg(test)]
mod tests {
    use super::{EVENTS_PER_KIND_MAX, Event, EventKind, NODE_EVENTS_MAX, merge};
    use larder_base::clock::UnixTime;

    #[test]
    fn each_id_stays_once_with_its_longest_text() {
        let event = |id: &str, at_ms, text: &str| {
            Event::new(
                id.into(),
                UnixTime::from_millis(at_ms),
                EventKind::Left,
                text.into(),
            )
        };
        let logs = [
            event("b", 5, "b"),
            event("c", 7, "c"),
            event("b", 7, "b later"),
            event("a", 1, "a"),
        ];
        let texts: Vec<String> = merge(logs.iter())
            .into_iter()
            .map(|event| event.text)
            .collect();
        assert_eq!(texts, ["a", "c", "b later"]);
    }

    #[test]
    fn frequent_events_displace_only_their_own_kind() {
        let kind = |number| match number {
            0..200 => EventKind::Failed,
            200 => EventKind::Flushed,
            _ => EventKind::Purged,
        };
        let event = |number: u64| {
            Event::new(
                number.to_string(),
                UnixTime::from_millis(number),
                kind(number),
                String::new(),
            )
        };
        let merged = merge((0..1000).map(event).collect::<Vec<_>>().iter());
        assert_eq!(merged.len(), NODE_EVENTS_MAX + 1 + EVENTS_PER_KIND_MAX);
        assert_eq!(
            [
                merged[0].at_ms,
                merged[NODE_EVENTS_MAX].at_ms,
                merged[merged.len() - 1].at_ms
            ],
            [100, 200, 999]
        );
    }
}
