//! The numbers of subscribers on the other nodes, so that PUBLISH at a gateway can count the whole
//! cluster without asking anybody.
//!
//! A task of the node announces each change to the other members. At a gateway, the reply to a
//! subscription or its end waits for that, so a PUBLISH that follows the reply counts exactly.
//!
//! Bound: one entry for each node and topic. The locks are leaves.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64;

use super::SubscriptionKind;
use larder_base::glob;
use larder_base::lock::{Mutex, RwLock};
use larder_cluster_rules::id::NodeProcess;

/// What clients subscribe to. A channel may have a name of any length, so its hash stands for it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Topic {
    Channel(u64),
    Shard(u64),
    Pattern(Vec<u8>),
}

impl Topic {
    fn of(kind: SubscriptionKind, name: &[u8]) -> Self {
        match kind {
            SubscriptionKind::Channel => Self::Channel(xxh3_64(name)),
            SubscriptionKind::Shard => Self::Shard(xxh3_64(name)),
            SubscriptionKind::Pattern => Self::Pattern(name.to_vec()),
        }
    }
}

/// The number of a node's subscribers of one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicCount {
    pub topic: Topic,
    pub subscribers: u32,
}

/// Tells a node of the subscribers of another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriberNotice {
    /// Higher for each later notice of the same process.
    pub number: u64,
    /// The receiver forgets all earlier counts of the sender.
    pub is_first: bool,
    pub counts: Vec<TopicCount>,
}

/// See the module.
#[derive(Debug, Default)]
pub struct SubscriberCounts {
    is_enabled: AtomicBool,
    own: Mutex<OwnCounts>,
    has_changed: Notify,
    /// The number of own changes that all reachable members know.
    announced: AtomicU64,
    others: RwLock<BTreeMap<NodeProcess, NodeCounts>>,
}

#[derive(Debug, Default)]
struct OwnCounts {
    counts: BTreeMap<Topic, u32>,
    changed: BTreeSet<Topic>,
    changes: u64,
}

#[derive(Debug, Default)]
struct NodeCounts {
    /// That of the last notice.
    number: u64,
    channels: HashMap<Topic, u32, ahash::RandomState>,
    /// Each message must be matched against all of them, as in Redis.
    patterns: HashMap<Topic, u32, ahash::RandomState>,
}

impl SubscriberCounts {
    /// Begins to count, before the first client connects. A single server does not.
    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Counts a subscription of this node that has begun or ended.
    pub(super) fn count(&self, kind: SubscriptionKind, name: &[u8], has_begun: bool) {
        if !self.is_enabled.load(Ordering::Relaxed) {
            return;
        }
        let topic = Topic::of(kind, name);

        let mut own = self.own.lock();
        let count = own.counts.entry(topic.clone()).or_default();
        *count = count.saturating_add_signed(if has_begun { 1 } else { -1 });
        if *count == 0 {
            own.counts.remove(&topic);
        }
        own.changed.insert(topic);
        own.changes += 1;
        drop(own);
        self.has_changed.notify_one();
    }

    /// The number of this node's changes so far.
    pub fn changes(&self) -> u64 {
        self.own.lock().changes
    }

    /// The number of those that all reachable members know.
    pub fn announced(&self) -> u64 {
        self.announced.load(Ordering::Acquire)
    }

    /// Sets [`Self::announced`].
    pub fn set_announced(&self, changes: u64) {
        self.announced.store(changes, Ordering::Release);
    }

    /// Waits until there may be changes to take. For one task.
    pub async fn wait_for_change(&self) {
        self.has_changed.notified().await;
    }

    /// The counts that have changed since the last call.
    pub fn take_changed(&self) -> Vec<TopicCount> {
        let mut own = self.own.lock();
        let changed = mem::take(&mut own.changed);
        let with_count = |topic| TopicCount {
            subscribers: own.counts.get(&topic).copied().unwrap_or(0),
            topic,
        };
        changed.into_iter().map(with_count).collect()
    }

    /// All counts of this node.
    pub fn all(&self) -> Vec<TopicCount> {
        let own = self.own.lock();
        let counts = own.counts.iter().map(|(topic, count)| TopicCount {
            topic: topic.clone(),
            subscribers: *count,
        });
        counts.collect()
    }

    /// Applies the notice of another node. Returns false if its first one is unknown here, or a
    /// later one has overtaken it.
    pub fn receive(&self, from: NodeProcess, notice: SubscriberNotice) -> bool {
        let mut others = self.others.write();
        let last_number = others.get(&from).map(|known| known.number);
        if last_number.map_or(!notice.is_first, |last| notice.number <= last) {
            return false;
        }

        let node = others.entry(from).or_default();
        if notice.is_first {
            *node = NodeCounts::default();
        }
        node.number = notice.number;
        for TopicCount { topic, subscribers } in notice.counts {
            let table = match topic {
                Topic::Pattern(_) => &mut node.patterns,
                Topic::Channel(_) | Topic::Shard(_) => &mut node.channels,
            };
            if subscribers == 0 {
                table.remove(&topic);
            } else {
                table.insert(topic, subscribers);
            }
        }
        true
    }

    /// Forgets the subscribers of the processes that are no members any more.
    pub fn retain_nodes(&self, is_member: impl Fn(NodeProcess) -> bool) {
        self.others.write().retain(|process, _| is_member(*process));
    }

    /// The number of different patterns on all nodes.
    pub fn patterns(&self) -> usize {
        let first = Topic::Pattern(Vec::new());
        let own = self.own.lock();
        let mut patterns: BTreeSet<Topic> =
            own.counts.range(first..).map(|it| it.0.clone()).collect();
        drop(own);

        for node in self.others.read().values() {
            patterns.extend(node.patterns.keys().cloned());
        }
        patterns.len()
    }

    /// The deliveries that a message to a channel or a shard channel causes on the other nodes.
    pub fn receivers(&self, kind: SubscriptionKind, channel: &[u8]) -> usize {
        let topic = Topic::of(kind, channel);
        let matches = |pattern: &Topic| matches!(pattern, Topic::Pattern(text) if glob::matches(text, channel, false));

        let mut receivers = 0;
        for node in self.others.read().values() {
            receivers += node.channels.get(&topic).copied().unwrap_or(0);
            if kind == SubscriptionKind::Channel {
                let matching = node.patterns.iter().filter(|entry| matches(entry.0));
                receivers += matching.map(|entry| entry.1).sum::<u32>();
            }
        }
        receivers as usize
    }
}
