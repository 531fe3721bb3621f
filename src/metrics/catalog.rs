//! The catalogue of metrics: name, kind, labels and help text of each. To add a metric, add a row here, a line
//! to [`exporter`](super::exporter), and its value to the sample in `app/metrics_endpoint.rs`.
//!
//! Names follow Prometheus's conventions: the prefix `larder_`, or `process_` for the metrics that every client
//! library exports; base units (seconds, bytes); `_total` on counters only.

/// Type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

impl Kind {
    /// The name in the text format.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// A metric family as Prometheus defines it: series that differ only in their labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metric {
    pub name: &'static str,
    pub kind: Kind,
    /// Names of the labels, in the order in which series give their values.
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

macro_rules! catalog {
    ($( $constant:ident = $kind:ident $name:literal [$($label:literal),*] $help:literal; )+) => {
        $(
            #[doc = $help]
            pub const $constant: Metric =
                Metric { name: $name, kind: Kind::$kind, labels: &[$($label),*], help: $help };
        )+
        /// All metrics, in the order of the documentation.
        pub const METRICS: &[Metric] = &[$( $constant ),+];
    };
}

catalog! {
    BUILD_INFO = Gauge "larder_build_info" ["version"] "Always 1; the label has the running version.";
    NODE_INFO = Gauge "larder_node_info" ["node"] "Always 1; the label has the name of this node.";
    START_TIME = Gauge "process_start_time_seconds" [] "Start time of the process since the Unix epoch.";
    READY = Gauge "larder_ready" [] "Whether the server is ready, as /readyz reports: 1 or 0.";
    HEALTH = Gauge "larder_health" ["verdict"]
        "1 for this node's verdict on its cluster, or a single server's on itself: ok, degraded or down. 0 for the others.";
    SURVIVABLE_FAILURES = Gauge "larder_health_survivable_failures" []
        "Further nodes that may fail before the cluster has no quorum; 0 for a single server.";
    HITS = Counter "larder_keyspace_hits_total" [] "Lookups of keys that exist.";
    MISSES = Counter "larder_keyspace_misses_total" [] "Lookups of keys that do not exist.";
    EVICTED = Counter "larder_evicted_keys_total" ["policy"]
        "Keys evicted because maxmemory was reached, by eviction policy.";
    EXPIRED = Counter "larder_expired_keys_total" [] "Keys expired.";
    PURGED = Counter "larder_purged_keys_total" [] "Keys that PURGE has removed from this node's slots.";
    PREFIX_HITS = Counter "larder_prefix_hits_total" ["prefix", "db"]
        "Lookups of keys that exist, by prefix rule. A rule without a database has the db all.";
    PREFIX_MISSES = Counter "larder_prefix_misses_total" ["prefix", "db"]
        "Lookups of keys that do not exist, by prefix rule.";
    PREFIX_FILLS = Counter "larder_prefix_fills_total" ["prefix", "db"]
        "Writes that have ended a fill lease, by prefix rule.";
    PREFIX_WAITS = Counter "larder_prefix_waits_total" ["prefix", "db"]
        "Reads that have waited for a fill, by prefix rule.";
    PREFIX_VAIN_WAITS = Counter "larder_prefix_vain_waits_total" ["prefix", "db"]
        "Reads that have waited for a fill in vain, by prefix rule.";
    PREFIX_EARLY_REFRESHES = Counter "larder_prefix_early_refreshes_total" ["prefix", "db"]
        "Reads that were chosen to reload a key before its TTL has ended, by prefix rule.";
    PREFIX_REFUSED_FILLS = Counter "larder_prefix_refused_fills_total" ["prefix", "db"]
        "Writes with a fill lease that was no longer valid, by prefix rule.";
    PREFIX_UNREAD_EVICTIONS = Counter "larder_prefix_unread_evictions_total" ["prefix", "db"]
        "Keys that were evicted before any command had accessed them, by prefix rule.";
    PREFIX_KEYS = Gauge "larder_prefix_keys" ["prefix", "db"] "Keys by prefix rule, estimated from a sample.";
    PREFIX_BYTES = Gauge "larder_prefix_bytes" ["prefix", "db"]
        "Memory of the keys by prefix rule, estimated from a sample.";
    PREFIX_LOAD_DURATION = Histogram "larder_prefix_load_duration_seconds" ["prefix", "db"]
        "Time between a miss and its fill, by prefix rule.";
    KEYS = Gauge "larder_database_keys" ["db"] "Keys per logical database.";
    EXPIRING_KEYS = Gauge "larder_database_expiring_keys" ["db"] "Keys with a TTL per logical database.";
    MEMORY_USED = Gauge "larder_memory_used_bytes" [] "Memory used that counts towards maxmemory.";
    MEMORY_PINNED = Gauge "larder_memory_pinned_bytes" []
        "Memory of the keys with the rule EVICT no. Their writes fail above half of maxmemory.";
    MEMORY_DATABASES = Gauge "larder_memory_databases_bytes" []
        "Memory of the databases 1 to 15 on a cluster node, including copies. Above half of maxmemory, they give way to other keys.";
    MEMORY_MAX = Gauge "larder_memory_max_bytes" [] "Value of maxmemory; 0 for no limit.";
    MEMORY_RESERVED = Gauge "larder_memory_reserved_bytes" []
        "Part of maxmemory withheld from data for clients, or because resident memory exceeds its target.";
    RESIDENT_MEMORY = Gauge "process_resident_memory_bytes" [] "Resident memory of the process.";
    CPU = Counter "process_cpu_seconds_total" [] "User and system CPU time spent by the process.";
    OPEN_FDS = Gauge "process_open_fds" [] "Open file descriptors of the process.";
    MAX_FDS = Gauge "process_max_fds" [] "Maximum number of open file descriptors.";
    CLIENTS = Gauge "larder_connected_clients" [] "Connected clients.";
    CLIENTS_LIMIT = Gauge "larder_connected_clients_limit" [] "Value of maxclients.";
    BLOCKED = Gauge "larder_blocked_clients" []
        "Clients blocked by a blocking command, CLIENT PAUSE or an own script that runs for long.";
    ACCEPTED = Counter "larder_connections_accepted_total" [] "Connections accepted.";
    REJECTED = Counter "larder_connections_rejected_total" []
        "Connections rejected because of maxclients or protected mode.";
    CONNECTIONS_MOVED = Counter "larder_connections_moved_total" [] "Busy connections moved from a loaded worker to an idle one.";
    CLIENTS_DISCONNECTED = Counter "larder_clients_disconnected_total" ["reason"]
        "Clients disconnected for exceeding a buffer limit: unread replies (output), unprocessed requests \
         (query) or maxmemory-clients (memory).";
    FAILED_LOGINS = Counter "larder_failed_logins_total" [] "Logins with a wrong password or an unknown or disabled user.";
    CERTIFICATE_EXPIRY = Gauge "larder_certificate_expiry_timestamp_seconds" ["parameter"]
        "Expiry of a certificate in use since the Unix epoch, by the parameter with its file. Of several CAs, the last to \
         expire.";
    RELOAD_FAILED = Gauge "larder_reload_failed" ["files"]
        "Whether the last reload of certificates, passwords, users or cluster_secret has failed, so that the previous \
         contents are in use: 1 or 0.";
    RECEIVED = Counter "larder_network_received_bytes_total" [] "Bytes read from clients.";
    SENT = Counter "larder_network_sent_bytes_total" [] "Bytes written to clients.";
    ERROR_REPLIES = Counter "larder_error_replies_total" []
        "Errors that the clients of this node got, also through its gateway, and those that its scripts caught.";
    COMMANDS = Counter "larder_commands_total" ["command"] "Calls per command.";
    COMMANDS_FAILED = Counter "larder_commands_failed_total" ["command"]
        "Calls per command that returned an error.";
    COMMANDS_REJECTED = Counter "larder_commands_rejected_total" ["command"]
        "Calls per command that were rejected before execution.";
    COMMAND_DURATION = Histogram "larder_command_duration_seconds" ["command"]
        "Execution time per command, without network time.";
    WORKER_BUSY = Counter "larder_worker_busy_seconds_total" ["worker"]
        "Time per worker spent on requests; the rate is its utilisation, from 0 to 1.";
    WORKER_COMMANDS = Counter "larder_worker_commands_total" ["worker"] "Commands executed per worker.";
    WORKER_CONNECTIONS = Gauge "larder_worker_connections" ["worker"] "Connections per worker.";
    TRACKING_CLIENTS = Gauge "larder_tracking_clients" [] "Clients with CLIENT TRACKING enabled.";
    TRACKING_KEYS = Gauge "larder_tracking_keys" [] "Keys in the invalidation table of CLIENT TRACKING.";
    TRACKING_ITEMS = Gauge "larder_tracking_items" [] "Pairs of key and client in the invalidation table.";
    TRACKING_PREFIXES = Gauge "larder_tracking_prefixes" []
        "Prefixes tracked by clients in broadcasting mode.";
    TRACKING_BYTES = Gauge "larder_tracking_bytes" []
        "Memory of the invalidation table.";
    SLOWLOG_LENGTH = Gauge "larder_slowlog_length" [] "Entries in the slow log.";
    SNAPSHOTS = Counter "larder_snapshots_total" ["result"] "Attempts to save a snapshot in dir: saved or failed.";
    SNAPSHOT_RUNNING = Gauge "larder_snapshot_running" [] "Whether a snapshot is being saved in dir: 1 or 0.";
    SNAPSHOT_TIME = Gauge "larder_snapshot_last_success_timestamp_seconds" []
        "End of the last successful snapshot since the Unix epoch; 0 before the first.";
    SNAPSHOT_DURATION = Gauge "larder_snapshot_last_duration_seconds" [] "Duration of the last attempt to save a snapshot.";
    SNAPSHOT_SIZE = Gauge "larder_snapshot_size_bytes" [] "Size of the last snapshot that this process has saved.";
    UNSAVED_CHANGES = Gauge "larder_snapshot_unsaved_changes" [] "Changes since the start of the last successful snapshot.";
    LOADED_KEYS = Counter "larder_snapshot_load_keys_total" ["result"]
        "Keys of the snapshot at the start: loaded, expired or skipped.";
    DAMAGED_SECTIONS = Counter "larder_snapshot_damaged_sections_total" []
        "Sections of the snapshot at the start whose keys were lost to a wrong checksum.";
    SCRIPTS = Counter "larder_scripts_total" ["kind"]
        "Scripts (EVAL, EVALSHA and their variants: script) and functions (FCALL: function) executed.";
    SCRIPTS_ABORTED = Counter "larder_scripts_aborted_total" ["reason"]
        "Scripts and functions aborted by SCRIPT KILL or FUNCTION KILL (killed), or over lua-memory-limit \
         (memory).";
    SCRIPTS_OVER_THRESHOLD = Gauge "larder_scripts_over_threshold" []
        "Scripts and functions that have been running for longer than busy-reply-threshold.";
    SCRIPTS_RUNNING_MAX = Gauge "larder_scripts_running_max_seconds" []
        "Running time of the oldest running script or function; 0 if none.";
    SCRIPTS_CACHED = Gauge "larder_scripts_cached" [] "Scripts in the script cache.";
    FUNCTIONS = Gauge "larder_functions" [] "Functions in loaded libraries.";
    SCRIPTS_MEMORY = Gauge "larder_scripts_memory_bytes" ["part"]
        "Memory for scripts and functions: Lua interpreters (interpreters) \
         and source code (texts).";
    PUBSUB_CHANNELS = Gauge "larder_pubsub_channels" ["kind"]
        "Channels (channel), patterns (pattern) and shard channels (shard) with at least one subscriber.";
    PUBSUB_CLIENTS = Gauge "larder_pubsub_clients" [] "Clients with at least one subscription.";
    PUBSUB_PUBLISHED = Counter "larder_pubsub_published_messages_total" []
        "Messages published to this node's subscribers, including keyspace events, even without any \
         subscriber.";
    PUBSUB_DELIVERED = Counter "larder_pubsub_delivered_messages_total" []
        "Messages queued to subscribers, counted once per recipient.";
    PUBSUB_DROPPED = Counter "larder_pubsub_dropped_clients_total" []
        "Subscribers disconnected because they read their messages too slowly.";
    CLUSTER_MEMBERS = Gauge "larder_cluster_members" []
        "Nodes in the slot table, also those that are down (cluster nodes only, like all metrics below).";
    CLUSTER_MEMBERS_DOWN = Gauge "larder_cluster_members_down" []
        "Nodes that the slot table lists as failed or stopped.";
    CLUSTER_NODE_DOWN = Gauge "larder_cluster_node_down" ["node"]
        "1 for the name of each member that is down or unreachable from this node, until it returns, is replaced or is \
         drained. Other members have no series.";
    CLUSTER_LINK_BROKEN = Gauge "larder_cluster_link_broken" ["from", "to"]
        "1 for the names of two running members if the first cannot reach the cluster-port of the second. Other links \
         have no series.";
    CLUSTER_MEMBERS_ALIVE = Gauge "larder_cluster_members_alive" []
        "Nodes that gossip reports as alive, including this one.";
    CLUSTER_LEASE_HELD = Gauge "larder_cluster_lease_held" []
        "Whether this node holds a lease and serves its slots: 1 or 0.";
    CLUSTER_IS_LEADER = Gauge "larder_cluster_is_leader" []
        "Whether this node is the cluster leader: 1 or 0.";
    CLUSTER_TERM = Gauge "larder_cluster_term" [] "Current raft term.";
    CLUSTER_VERSION = Gauge "larder_cluster_table_version" [] "Version of this node's slot table.";
    CLUSTER_RECOVERIES = Gauge "larder_cluster_recoveries" []
        "Number of recoveries from quorum loss by an operator.";
    CLUSTER_SLOTS = Gauge "larder_cluster_slots_owned" [] "Slots owned by this node.";
    CLUSTER_LEASE_REMAINING = Gauge "larder_cluster_lease_remaining_seconds" []
        "Time until this node's lease expires unless it is renewed.";
    CLUSTER_LEASE_RENEWALS = Counter "larder_cluster_lease_renewals_total" ["result"]
        "Lease renewals of this node: granted, or refused (including unanswered).";
    CLUSTER_LEASE_EXPIRATIONS = Counter "larder_cluster_lease_expirations_total" []
        "Leases of this node that expired.";
    CLUSTER_LEASES_GRANTED = Counter "larder_cluster_leases_granted_total" []
        "Leases granted by this node as leader, including its own.";
    CLUSTER_NODES_FAILED = Counter "larder_cluster_nodes_failed_total" []
        "Nodes that this node declared dead as leader; their slots were reassigned.";
    CLUSTER_ELECTIONS_WON = Counter "larder_cluster_leader_elections_won_total" []
        "Leader elections that this node won.";
    CLUSTER_REDIRECTS = Counter "larder_cluster_redirects_total" []
        "Commands answered with a MOVED redirect.";
    CLUSTER_ERRORS = Counter "larder_cluster_errors_total" ["code"]
        "Commands of clients answered with CROSSSLOT or CLUSTERDOWN, also by the gateway.";
    CLUSTER_PAUSED = Counter "larder_cluster_commands_paused_total" []
        "Commands delayed by the final pause of a slot migration.";
    CLUSTER_PAUSE = Histogram "larder_cluster_migration_pause_seconds" []
        "Duration of the final pause of a slot migration, until the slots are served again.";
    CLUSTER_MISPLACED = Gauge "larder_cluster_slots_misplaced" []
        "Slots in the whole cluster that still have to migrate to their assigned node.";
    CLUSTER_COPIED = Gauge "larder_cluster_slots_copied" []
        "Slots of other nodes of which this node is a replica in sync.";
    CLUSTER_UNDER_REPLICATED = Gauge "larder_cluster_slots_under_replicated" []
        "Slots in the whole cluster with fewer replicas in sync than cluster-replicas, or than there are other \
         nodes.";
    CLUSTER_REPLICAS = Gauge "larder_cluster_replicas" []
        "Nodes that have copies of this node's slots.";
    CLUSTER_REPLICA_LAG = Gauge "larder_cluster_replica_lag_seconds" []
        "Age of the oldest change that a replica of this node has not applied.";
    CLUSTER_REPLICA_PRESSURE = Gauge "larder_cluster_replica_pressure_bytes" []
        "Memory above maxmemory that this node, as a replica, asks other nodes to free.";
    CLUSTER_MIGRATING = Gauge "larder_cluster_migrations_active" []
        "Slot migrations in progress in the whole cluster.";
    CLUSTER_MIGRATIONS = Counter "larder_cluster_migrations_total" ["outcome"]
        "Slot migrations with this node as source: committed or cancelled.";
    CLUSTER_MIGRATED_KEYS = Counter "larder_cluster_migrated_keys_total" []
        "Keys that this node has copied to others, in slot migrations and for new replicas.";
    CLUSTER_MIGRATED_BYTES = Counter "larder_cluster_migrated_bytes_total" []
        "Bytes that this node has copied to others, in slot migrations and for new replicas.";
    CLUSTER_DIVERGED_SLOTS = Counter "larder_cluster_diverged_slots_total" []
        "Copies of this node's slots that had a wrong checksum and were replaced.";
    CLUSTER_LAST_LOSS = Gauge "larder_cluster_last_loss_timestamp_seconds" []
        "Unix time at which the cluster last lost slots or databases, as far as this node knows; 0 for never.";
    CLUSTER_SLOTS_LOST = Counter "larder_cluster_slots_lost_total" []
        "Hash slots that started empty on this node, because their last copy was lost.";
    CLUSTER_KEYS_LOST = Counter "larder_cluster_keys_lost_total" []
        "Estimate of the keys in the lost slots and databases that started empty on this node.";
    CLUSTER_DATABASES_LOST = Counter "larder_cluster_databases_lost_total" []
        "Databases from 1 to 15 that started empty on this node, because their last copy was lost.";
    CLUSTER_GOSSIP_MESSAGES = Counter "larder_cluster_gossip_messages_total" ["direction"]
        "Gossip messages sent or received.";
    CLUSTER_GOSSIP_BYTES = Counter "larder_cluster_gossip_bytes_total" ["direction"]
        "Gossip bytes sent or received.";
    CLUSTER_PUBSUB = Counter "larder_cluster_pubsub_forwarded_messages_total" ["outcome"]
        "Published messages forwarded between nodes: sent, received, dropped (node unreachable or too slow) \
         or refused (queue full, or sender not a member).";
    GATEWAY_REQUESTS = Counter "larder_gateway_requests_total" ["where"]
        "Gateway requests, or parts of one: executed on this node (local) or sent to another (remote).";
    GATEWAY_RETRIES = Counter "larder_gateway_retries_total" []
        "Gateway requests, or parts of one, that were retried because their slot had moved or a node was \
         unreachable.";
    GATEWAY_REPLICA_READS = Counter "larder_gateway_replica_reads_total" []
        "Gateway reads, or parts of one, that replicas answered because their primary did not.";
    GATEWAY_SPLIT_TRANSACTIONS = Counter "larder_gateway_split_transactions_total" []
        "Transactions with keys of several slots that the gateway ran as one transaction for each slot.";
    GATEWAY_ERRORS = Counter "larder_gateway_errors_total" []
        "Gateway requests, or parts of one, that failed because no node was reachable or a connection was \
         lost.";
    GATEWAY_UPSTREAMS = Gauge "larder_gateway_upstream_connections" []
        "Open gateway connections to other nodes.";
    CLUSTER_PEER_ERRORS = Counter "larder_cluster_peer_errors_total" ["reason"]
        "Connections and messages from other nodes that were rejected, by reason, such as a wrong secret \
         (wrong_secret) or another cluster (wrong_cluster).";
}

#[cfg(test)]
mod tests {
    use super::{Kind, METRICS};
    use std::collections::HashSet;

    #[test]
    fn names_are_unique_documented_and_by_convention() {
        let mut seen = HashSet::new();
        for metric in METRICS {
            assert!(seen.insert(metric.name), "{} twice", metric.name);
            let is_prefixed = ["larder_", "process_"].iter().any(|prefix| metric.name.starts_with(prefix));
            assert!(is_prefixed, "{}", metric.name);
            assert!(metric.name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_'));
            assert_eq!(metric.name.ends_with("_total"), metric.kind == Kind::Counter, "{}", metric.name);
            assert!(metric.help.ends_with('.') && metric.help.len() > 10, "{}", metric.name);
        }
    }
}
