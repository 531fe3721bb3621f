//! Counters of the cluster and of the gateway, over all workers. Those that ordinary requests
//! change are in [`WorkerStats`](crate::stats::workers::WorkerStats) instead, so that workers do
//! not write to the same memory.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! cluster_counters {
    ($( $(#[$doc:meta])* $name:ident; )+) => {
        /// Cluster counters since the start.
        #[derive(Debug, Default)]
        pub struct ClusterCounters {
            $( $(#[$doc])* pub $name: AtomicU64, )+
        }

        impl ClusterCounters {
            /// The name and the present value of each counter, for INFO and CLUSTER INFO.
            pub fn by_name(&self) -> Vec<(&'static str, u64)> {
                vec![$( (stringify!($name), self.$name.load(Ordering::Relaxed)), )+]
            }
        }
    };
}

cluster_counters! {
    /// Lease renewals of this node.
    leases_granted;
    /// Lease requests of this node that were refused or not answered.
    leases_refused;
    /// Expired leases of this node.
    leases_expired;
    /// Leases granted by this node as leader.
    leases_issued;
    /// Nodes that this node declared dead as leader.
    nodes_failed;
    /// Leader elections won by this node.
    elections_won;
    /// Commands answered with CROSSSLOT, and commands of scripts that were refused because their
    /// keys are in another slot.
    crossslot_errors;
    /// Commands answered with CLUSTERDOWN.
    clusterdown_errors;
    /// Commands delayed by the final pause of a slot migration.
    commands_paused;
    /// Hand-overs of slots from this node.
    migrations_committed;
    /// Hand-overs from this node that have failed, and are repeated.
    migrations_cancelled;
    /// Keys sent by migrations and to new replicas.
    migrated_keys;
    /// Bytes sent by migrations and to new replicas.
    migrated_bytes;
    /// Keys that this replica has asked for as a whole, because a change did not fit its copy.
    unfit_changes;
    /// Copies of own slots whose checksum differed.
    diverged_slots;
    /// Hash slots that this node has taken over without their keys.
    slots_lost;
    /// Estimate of the keys of those slots and of the lost databases.
    keys_lost;
    /// Databases that this node has taken over without their keys.
    databases_lost;
    gossip_sent_messages;
    gossip_received_messages;
    gossip_sent_bytes;
    gossip_received_bytes;
}

/// Counters of the gateway since the start.
#[derive(Debug, Default)]
pub struct GatewayCounters {
    /// Requests, or parts of one, retried because their slot had moved or a node was unreachable.
    pub retries: AtomicU64,
    /// Transactions that ran as one transaction for each slot.
    pub split_transactions: AtomicU64,
    /// Requests, or parts of one, that failed.
    pub errors: AtomicU64,
}

/// Adds one to a counter.
pub fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
