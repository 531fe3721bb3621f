//! The totals of a cluster, which INFO shows at a gateway. Each node announces its part by gossip
//! and keeps the sum of the others, so INFO waits for no node.
//!
//! Keys and memory are sums over the present members. Counters must not fall when a process ends,
//! because monitoring tools would take that for a reset and count the rest again. So a node adds
//! up their growth. It also takes over a higher total that another node announces, so that a new
//! process shows the same history as the old ones. That counts nothing twice: gossip delivers a
//! total no earlier than the counters from which it was made.

use std::array;
use std::collections::BTreeMap;

use crate::Hub;
use larder_base::limits::DATABASES_MAX;
use larder_cluster_rules::id::NodeProcess;
use larder_config::container;
use larder_store::keyspace::{BACKGROUND_LOCK_WAIT, Keyspace};
use larder_store::memory::stats::RemovalStats;

/// Hits, misses, evicted keys, expired keys and expired fields.
pub type Counters = [u64; 5];
/// Bytes: used, at the peak, of overhead, of the system, and the limit, which may be [`NO_LIMIT`].
pub type Memory = [u64; 5];
/// The keys of a database, those with a TTL, and the hashes with a field that has one.
pub type Keys = [u64; 3];

/// The limit of a node without `maxmemory`, and so of any sum that includes it.
pub const NO_LIMIT: u64 = u64::MAX;

/// The numbers of a node, or a sum of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeTotals {
    /// Since the start of the process. CONFIG RESETSTAT does not change them.
    pub counters: Counters,
    pub memory: Memory,
    /// By their number, without the copies of other nodes' keys.
    pub databases: [Keys; DATABASES_MAX],
}

impl NodeTotals {
    /// The numbers of this node; `None` while a long command holds a shard.
    pub fn measure(hub: &Hub) -> Option<Self> {
        let mut databases = [Keys::default(); DATABASES_MAX];
        let mut removals = RemovalStats::default();
        let mut overhead_bytes = 0;
        for number in 0..hub.keyspace.shards() {
            let shard = hub.keyspace.try_lock_for(number, BACKGROUND_LOCK_WAIT)?;
            removals = removals + shard.removals();
            for (number, db) in shard.dbs() {
                let keys = [
                    db.entries(),
                    db.entries_with_ttl(),
                    db.hashes_with_field_ttl(),
                ];
                databases[number] = add(databases[number], keys.map(|count| count as u64));
                overhead_bytes += db.overhead_bytes() as u64;
            }
        }

        let reads = hub.stats.reads();
        Some(Self {
            counters: counters(reads.hits, reads.misses, removals),
            memory: memory(&hub.keyspace, overhead_bytes),
            databases,
        })
    }
}

/// Puts a node's counters in their order.
pub fn counters(hits: u64, misses: u64, gone: RemovalStats) -> Counters {
    [
        hits,
        misses,
        gone.evicted,
        gone.expired,
        gone.expired_fields,
    ]
}

/// The memory of this node.
pub fn memory(keyspace: &Keyspace, overhead_bytes: u64) -> Memory {
    let limit = keyspace.limit_bytes();
    [
        keyspace.counted_bytes(),
        keyspace.peak_bytes(),
        overhead_bytes,
        *container::INITIAL_MEMORY_BYTES,
        if limit == 0 { NO_LIMIT } else { limit },
    ]
}

/// Adds number by number. The sums saturate.
pub fn add<const N: usize>(left: [u64; N], right: [u64; N]) -> [u64; N] {
    array::from_fn(|at| left[at].saturating_add(right[at]))
}

fn growth(before: Counters, after: Counters) -> Counters {
    array::from_fn(|at| after[at].saturating_sub(before[at]))
}

/// What another process has announced.
pub struct Announcement<'a> {
    pub process: NodeProcess,
    /// Whether it is a present member.
    pub is_member: bool,
    pub totals: &'a NodeTotals,
    /// The counters of the whole cluster, as that process knows them.
    pub cluster_counters: Counters,
}

/// The sum of all other nodes; see the module.
#[derive(Debug, Default)]
pub struct OtherNodes {
    /// Its counters include those of the processes that have ended.
    pub sum: NodeTotals,
    /// Whether another node has been heard, or there is none. Until then, the counters lack the
    /// cluster's history.
    pub is_known: bool,
    counters_at_reset: Counters,
    last_seen: BTreeMap<NodeProcess, Counters>,
}

impl OtherNodes {
    /// Takes the latest announcements. `own` are the counters that this node has announced.
    pub fn update(&mut self, own: Counters, announcements: &[Announcement<'_>]) {
        let before = std::mem::take(&mut self.last_seen);
        let mut sum = NodeTotals {
            counters: self.sum.counters,
            ..NodeTotals::default()
        };
        for other in announcements {
            // What a process has counted before it is first seen comes with its total, below.
            if let Some(&last) = before.get(&other.process) {
                sum.counters = add(sum.counters, growth(last, other.totals.counters));
            }
            self.last_seen.insert(other.process, other.totals.counters);

            if other.is_member {
                sum.memory = add(sum.memory, other.totals.memory);
                sum.databases =
                    array::from_fn(|db| add(sum.databases[db], other.totals.databases[db]));
            }
        }

        for other in announcements {
            let without_own = growth(own, other.cluster_counters);
            sum.counters = array::from_fn(|at| sum.counters[at].max(without_own[at]));
        }
        self.sum = sum;
    }

    /// For CONFIG RESETSTAT. It concerns only what this node shows.
    pub fn reset(&mut self) {
        self.counters_at_reset = self.sum.counters;
    }

    /// The counters since the last [`Self::reset`], once they are known.
    pub fn recent_counters(&self) -> Option<Counters> {
        self.is_known
            .then(|| growth(self.counters_at_reset, self.sum.counters))
    }
}

#[cfg(test)]
mod tests {
    use super::{Announcement, NodeTotals, OtherNodes};
    use larder_cluster_rules::id::{NodeId, NodeProcess};

    /// Updates with each process's incarnation, own count and total. Returns the count of all.
    fn update(others: &mut OtherNodes, own: u64, processes: &[[u64; 3]]) -> u64 {
        let totals_of = |[_, count, _]: &[u64; 3]| NodeTotals {
            counters: [*count; 5],
            ..NodeTotals::default()
        };
        let totals: Vec<NodeTotals> = processes.iter().map(totals_of).collect();
        let mut announcements = Vec::new();
        for (&[incarnation, _, total], totals) in processes.iter().zip(&totals) {
            announcements.push(Announcement {
                process: NodeProcess {
                    id: NodeId::default(),
                    incarnation,
                },
                is_member: true,
                totals,
                cluster_counters: [total; 5],
            });
        }
        others.update([own; 5], &announcements);
        own + others.sum.counters[0]
    }

    #[test]
    fn counts_outlast_their_process_and_count_once() {
        let mut others = OtherNodes::default();
        for (what, processes, expected) in [
            ("start", &[[1, 0, 0], [2, 0, 0]][..], 5),
            ("growth", &[[1, 10, 10], [2, 20, 20]], 35),
            ("agreement", &[[1, 10, 35], [2, 20, 35]], 35),
            ("one is forgotten", &[[1, 10, 35]], 35),
            ("it returns", &[[1, 10, 35], [2, 20, 35]], 35),
            ("it restarts", &[[1, 10, 35], [3, 0, 0]], 35),
            ("a peer has seen more of it", &[[1, 10, 37], [3, 0, 0]], 37),
            ("its successor counts", &[[1, 11, 38], [3, 2, 39]], 40),
        ] {
            assert_eq!(update(&mut others, 5, processes), expected, "{what}");
        }

        let mut new_node = OtherNodes::default();
        assert_eq!(update(&mut new_node, 0, &[[1, 11, 40], [3, 2, 40]]), 40);
    }
}
