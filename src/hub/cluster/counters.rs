//! Counters of the cluster and of the gateway, over all workers. Those that ordinary requests change are in
//! [`WorkerStats`](larder_metrics::workers::WorkerStats) instead, so that workers do not write to the same memory.

use std::sync::atomic::{AtomicU64, Ordering};

use larder_metrics::counters;

counters! {
    /// Cluster counters since the start.
    pub struct ClusterCounters {
        /// Lease renewals of this node.
        leases_granted = CLUSTER_LEASE_RENEWALS ["granted"];
        /// Lease requests of this node that were refused or not answered.
        leases_refused = CLUSTER_LEASE_RENEWALS ["refused"];
        /// Expired leases of this node.
        leases_expired = CLUSTER_LEASE_EXPIRATIONS [];
        /// Leases granted by this node as leader.
        leases_issued = CLUSTER_LEASES_GRANTED [];
        /// Nodes that this node declared dead as leader.
        nodes_failed = CLUSTER_NODES_FAILED [];
        /// Leader elections won by this node.
        elections_won = CLUSTER_ELECTIONS_WON [];
        /// Commands answered with CROSSSLOT.
        crossslot_errors = CLUSTER_ERRORS ["CROSSSLOT"];
        /// Commands answered with CLUSTERDOWN.
        clusterdown_errors = CLUSTER_ERRORS ["CLUSTERDOWN"];
        /// Commands delayed by the final pause of a slot migration.
        commands_paused = CLUSTER_PAUSED [];
        /// Hand-overs of slots from this node.
        migrations_committed = CLUSTER_MIGRATIONS ["committed"];
        /// Hand-overs from this node that have failed, and are repeated.
        migrations_cancelled = CLUSTER_MIGRATIONS ["cancelled"];
        /// Keys sent by migrations and to new replicas.
        migrated_keys = CLUSTER_MIGRATED_KEYS [];
        /// Bytes sent by migrations and to new replicas.
        migrated_bytes = CLUSTER_MIGRATED_BYTES [];
        /// Copies of own slots whose checksum differed.
        diverged_slots = CLUSTER_DIVERGED_SLOTS [];
        /// Hash slots that this node has taken over without their keys.
        slots_lost = CLUSTER_SLOTS_LOST [];
        /// Estimate of the keys of those slots and of the lost databases.
        keys_lost = CLUSTER_KEYS_LOST [];
        /// Databases that this node has taken over without their keys.
        databases_lost = CLUSTER_DATABASES_LOST [];
        gossip_sent_messages = CLUSTER_GOSSIP_MESSAGES ["sent"];
        gossip_received_messages = CLUSTER_GOSSIP_MESSAGES ["received"];
        gossip_sent_bytes = CLUSTER_GOSSIP_BYTES ["sent"];
        gossip_received_bytes = CLUSTER_GOSSIP_BYTES ["received"];
    }
}

counters! {
    /// Counters of the gateway since the start.
    pub struct GatewayCounters {
        /// Requests, or parts of one, retried because their slot had moved or a node was unreachable.
        retries = GATEWAY_RETRIES [];
        /// Reads, or parts of one, that replicas have answered.
        replica_reads = GATEWAY_REPLICA_READS [];
        /// Transactions that ran as one transaction for each slot.
        split_transactions = GATEWAY_SPLIT_TRANSACTIONS [];
        /// Requests, or parts of one, that failed.
        errors = GATEWAY_ERRORS [];
    }
}

/// Adds one to a counter.
pub fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
