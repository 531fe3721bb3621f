//! The catalogue of metrics. Each is one row: its kind, name, labels and help text, and the reader
//! of its value.
//!
//! To add a metric, add a row, and update the handbook's table as `tests/README.md` describes. A
//! reader gets the [`Scrape`], and returns a number, or a series for each value of its labels,
//! usually with [`by_label`].
//!
//! Names follow Prometheus's conventions: the prefix `larder_`, or `process_` for the metrics that
//! every client library exports; base units (seconds, bytes); `_total` on counters only.

use crate::exporter::scrape::Scrape;
use crate::exporter::series::{
    IntoSeries, Series, Value, by_label, load_durations, ms_as_seconds, ns_as_seconds,
    without_empty,
};
use crate::readiness::readiness;
use larder_base::clock::millis;
use larder_base::os::{OS, OperatingSystem};
use larder_cluster_rules::health::HealthStatus;
use larder_command::cluster::{owned_slot_count, reachable_member_count};
use larder_hub::pubsub::SubscriptionKind;
use larder_hub::scripting::Scripting;
use larder_hub::security::denials::DenialReason;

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

/// The servers that have a metric.
#[derive(Clone, Copy, Debug)]
enum Presence {
    Always,
    /// Those with at least one prefix rule.
    WithRules,
    InCluster,
}

/// A metric family as Prometheus defines it: series that differ only in their labels.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    pub name: &'static str,
    pub kind: Kind,
    /// Names of the labels, in the order in which series give their values.
    pub labels: &'static [&'static str],
    pub help: &'static str,
    presence: Presence,
    reader: fn(&Scrape<'_>) -> Vec<Series>,
}

impl Metric {
    /// The present series; `None` if this server does not have the metric.
    pub(super) fn read(&self, now: &Scrape<'_>) -> Option<Vec<Series>> {
        let is_present = match self.presence {
            Presence::Always => true,
            Presence::WithRules => !now.rules.is_empty(),
            Presence::InCluster => now.hub.cluster.is_enabled(),
        };
        is_present.then(|| (self.reader)(now))
    }
}

macro_rules! catalog {
    ($( $presence:ident {
        $( $kind:ident $name:literal [$($label:literal),*] $help:literal |$now:pat_param| $value:expr; )+
    } )+) => {
        /// All metrics, in the order of the documentation.
        pub const METRICS: &[Metric] = &[$($( Metric {
            name: $name,
            kind: Kind::$kind,
            labels: &[$($label),*],
            help: $help,
            presence: Presence::$presence,
            reader: |$now| IntoSeries::into_series($value),
        }, )+)+];
    };
}

catalog! {
    Always {
        Gauge "larder_build_info" ["version"]
            "Always 1; the label has the running version."
            |_| by_label([(env!("CARGO_PKG_VERSION"), 1.0)]);
        Gauge "larder_node_info" ["node"]
            "Always 1; the label has the name of this node."
            |now| by_label([(now.hub.node_name(), 1.0)]);
        Gauge "process_start_time_seconds" []
            "Start time of the process since the Unix epoch."
            |now| ms_as_seconds(now.hub.process.started_at.as_millis());
        Gauge "larder_ready" []
            "Whether the server is ready, as /readyz reports: 1 or 0."
            |now| readiness(now.hub).is_ok();
        Gauge "larder_health" ["status"]
            "1 for the health status of the cluster as this node sees it, or of a single server: ok, degraded or down. 0 for the others."
            |now| by_label(HealthStatus::ALL.map(|status| (status.name(), status == now.health.status)));
        Gauge "larder_health_survivable_failures" []
            "Further nodes that may fail without a loss of the quorum or of keys; 0 for a single server."
            |now| now.health.survivable_failures;
        Counter "larder_keyspace_hits_total" []
            "Lookups of keys that exist."
            |now| now.totals.keyspace_hits;
        Counter "larder_keyspace_misses_total" []
            "Lookups of keys that do not exist."
            |now| now.totals.keyspace_misses;
        Counter "larder_evicted_keys_total" ["policy"]
            "Keys evicted because maxmemory was reached, by eviction policy."
            |now| by_label(now.evicted.iter().map(|(policy, keys)| (policy.name(), *keys)));
        Counter "larder_expired_keys_total" []
            "Keys expired."
            |now| now.expired;
        Counter "larder_purged_keys_total" []
            "Keys that PURGE has removed from this node's slots."
            |now| &now.hub.purges.removed;
    }
    WithRules {
        Counter "larder_prefix_hits_total" ["prefix", "db"]
            "Lookups of keys that exist, by prefix rule. A rule without a database has the db all."
            |now| now.by_rule(|rule| rule.counts.hits);
        Counter "larder_prefix_misses_total" ["prefix", "db"]
            "Lookups of keys that do not exist, by prefix rule."
            |now| now.by_rule(|rule| rule.counts.misses);
        Counter "larder_prefix_fills_total" ["prefix", "db"]
            "Writes that have ended a fill lease, by prefix rule."
            |now| now.by_rule(|rule| rule.counts.fills);
        Counter "larder_prefix_waits_total" ["prefix", "db"]
            "Reads that have waited for a fill, by prefix rule."
            |now| now.by_rule(|rule| rule.counts.waits);
        Counter "larder_prefix_wait_timeouts_total" ["prefix", "db"]
            "Waits for a fill that have ended without one, by prefix rule."
            |now| now.by_rule(|rule| rule.counts.wait_timeouts);
        Counter "larder_prefix_early_refreshes_total" ["prefix", "db"]
            "Reads that were chosen to reload a key before its TTL has ended, by prefix rule."
            |now| now.by_rule(|rule| rule.counts.early_refreshes);
        Counter "larder_prefix_refused_fills_total" ["prefix", "db"]
            "Writes with a fill lease that was no longer valid, by prefix rule."
            |now| now.by_rule(|rule| rule.counts.refused_fills);
        Counter "larder_prefix_unread_evictions_total" ["prefix", "db"]
            "Keys that were evicted before any command had accessed them, by prefix rule."
            |now| now.by_rule(|rule| rule.counts.unread_evictions);
        Gauge "larder_prefix_keys" ["prefix", "db"]
            "Keys by prefix rule, estimated from a sample."
            |now| now.by_rule(|rule| rule.keys);
        Gauge "larder_prefix_bytes" ["prefix", "db"]
            "Memory of the keys by prefix rule, estimated from a sample."
            |now| now.by_rule(|rule| rule.bytes);
        Histogram "larder_prefix_load_duration_seconds" ["prefix", "db"]
            "Time between a miss and its fill, by prefix rule."
            |now| without_empty(now.by_rule(|rule| load_durations(&rule.counts)));
    }
    Always {
        Gauge "larder_database_keys" ["db"]
            "Keys per logical database."
            |now| now.by_database(|counts| counts.keys);
        Gauge "larder_database_expiring_keys" ["db"]
            "Keys with a TTL per logical database."
            |now| now.by_database(|counts| counts.expiring);
        Gauge "larder_memory_used_bytes" []
            "Memory used that counts towards maxmemory."
            |now| now.hub.keyspace.used_bytes();
        Gauge "larder_memory_plain_bytes" []
            "Memory that the keys would use without compression. An RDB file is at most about as large."
            |now| now.hub.keyspace.plain_bytes();
        Gauge "larder_memory_pinned_bytes" []
            "Memory of the keys that the policy or EVICT no keeps while others are evicted, including copies. Writes fail when they fill maxmemory."
            |now| now.hub.keyspace.pinned_bytes();
        Gauge "larder_memory_databases_unevictable_bytes" []
            "Memory that may not be evicted in all databases but the spread one, on a cluster node and including copies."
            |now| now.unevictable_databases_bytes;
        Gauge "larder_memory_max_bytes" []
            "Value of maxmemory; 0 for no limit."
            |now| now.hub.keyspace.limit_bytes();
        Gauge "larder_memory_clients_bytes" []
            "Memory of clients, held requests and Lua, which may come on top of maxmemory."
            |now| now.hub.clients_bytes();
        Gauge "larder_compressed_values" []
            "Strings, hashes and elements that are compressed, including copies."
            |now| now.compression.values;
        Gauge "larder_compressed_plain_bytes" []
            "Length of the compressed values, as clients read them."
            |now| now.compression.plain_bytes;
        Gauge "larder_compressed_stored_bytes" []
            "Length of the compressed values, as they are stored."
            |now| now.compression.stored_bytes;
        Gauge "larder_compression_dictionary_bytes" []
            "Memory of the dictionaries for compression. It is part of the used memory."
            |now| now.compression.dictionary_bytes;
        Counter "larder_compression_trainings_total" []
            "Trainings of a dictionary."
            |now| now.compression.trainings;
        Counter "larder_compression_failed_trainings_total" []
            "Trainings of a dictionary that have failed. The log has the cause."
            |now| now.compression.failed_trainings;
        Counter "larder_compression_cpu_seconds_total" []
            "CPU time spent to compress and expand values and to train dictionaries, estimated from a sample."
            |now| ns_as_seconds(now.compression.cpu_ns);
        Counter "larder_compression_unreadable_values_total" []
            "Compressed values that did not expand, and were treated as missing."
            |now| now.compression.unreadable_values;
        Gauge "process_resident_memory_bytes" []
            "Resident memory of the process."
            |_| OS.resident_bytes();
        Counter "process_cpu_seconds_total" []
            "User and system CPU time spent by the process."
            |_| {
                let cpu = OS.cpu_seconds();
                cpu.user + cpu.system
            };
        Gauge "process_open_fds" []
            "Open file descriptors of the process."
            |_| OS.open_fds();
        Gauge "process_max_fds" []
            "Maximum number of open file descriptors."
            |_| OS.max_fds();
        Gauge "larder_connected_clients" []
            "Connected clients."
            |now| now.totals.connections();
        Gauge "larder_connected_clients_limit" []
            "Value of maxclients."
            |now| now.hub.config.load().maxclients;
        Gauge "larder_blocked_clients" []
            "Clients blocked by a blocking command, CLIENT PAUSE or an own script that runs for long."
            |now| now.hub.clients.blocked_count();
        Counter "larder_connections_accepted_total" []
            "Connections accepted."
            |now| now.totals.connections_opened;
        Counter "larder_connections_rejected_total" []
            "Connections rejected because of maxclients or protected mode."
            |now| now.totals.connections_rejected;
        Counter "larder_connections_moved_total" []
            "Busy connections moved from a loaded worker to an idle one."
            |now| now.totals.connections_moved_out;
        Counter "larder_clients_disconnected_total" ["reason"]
            "Clients disconnected for exceeding a buffer limit: unread replies (output), unprocessed requests \
             (query) or maxmemory-clients (memory)."
            |now| by_label([
                ("output", now.totals.output_limit_closed),
                ("query", now.totals.query_limit_closed),
                ("memory", now.hub.clients.memory.evicted()),
            ]);
        Counter "larder_failed_logins_total" []
            "Logins with a wrong password or an unknown or disabled user."
            |now| now.hub.security.denials.lock().totals[DenialReason::Auth as usize];
        Gauge "larder_certificate_expiry_timestamp_seconds" ["parameter"]
            "Expiry of a certificate in use since the Unix epoch, by the parameter with its file. Of several CAs, the last to \
             expire."
            |now| {
                let expiries = now.hub.security.certificate_expiries();
                by_label(expiries.iter().map(|expiry| (expiry.parameter, expiry.at_ms / 1000)))
            };
        Gauge "larder_reload_failed" ["files"]
            "Whether the last reload of certificates, passwords, users or cluster_secret has failed, so that the previous \
             contents are in use: 1 or 0."
            |now| by_label(now.hub.security.reloads.failures());
        Counter "larder_network_received_bytes_total" []
            "Bytes read from clients."
            |now| now.totals.net_input_bytes;
        Counter "larder_network_sent_bytes_total" []
            "Bytes written to clients."
            |now| now.totals.net_output_bytes;
        Counter "larder_error_replies_total" []
            "Errors that the clients of this node got, also through its gateway, and those that its scripts caught."
            |now| now.totals.error_replies;
        Counter "larder_commands_total" ["command"]
            "Calls per command."
            |now| now.by_command(|command| command.calls);
        Counter "larder_commands_failed_total" ["command"]
            "Calls per command that returned an error."
            |now| now.by_command(|command| command.failed);
        Counter "larder_commands_rejected_total" ["command"]
            "Calls per command that were rejected before execution."
            |now| now.by_command(|command| command.rejected);
        Histogram "larder_command_duration_seconds" ["command"]
            "Execution time per command, without network time."
            |now| without_empty(now.by_command(|command| Value::from(&command.latency)));
        Counter "larder_worker_busy_seconds_total" ["worker"]
            "Time per worker spent on requests; the rate is its utilisation, from 0 to 1."
            |now| now.by_worker(|worker| ns_as_seconds(worker.busy_ns.get()));
        Counter "larder_worker_commands_total" ["worker"]
            "Commands executed per worker."
            |now| now.by_worker(|worker| worker.commands_processed.get());
        Gauge "larder_worker_connections" ["worker"]
            "Connections per worker."
            |now| now.by_worker(|worker| worker.connections());
        Gauge "larder_tracking_clients" []
            "Clients with CLIENT TRACKING enabled."
            |now| now.tracking.clients;
        Gauge "larder_tracking_keys" []
            "Keys in the invalidation table of CLIENT TRACKING."
            |now| now.tracking.keys;
        Gauge "larder_tracking_items" []
            "Pairs of key and client in the invalidation table."
            |now| now.tracking.items;
        Gauge "larder_tracking_prefixes" []
            "Prefixes tracked by clients in broadcasting mode."
            |now| now.tracking.prefixes;
        Gauge "larder_tracking_bytes" []
            "Memory of the invalidation table."
            |now| now.tracking.bytes;
        Gauge "larder_slowlog_length" []
            "Entries in the slow log."
            |now| now.hub.stats.slowlog.entries();
        Counter "larder_snapshots_total" ["result"]
            "Attempts to save a snapshot in dir: saved or failed."
            |now| by_label([("saved", now.save.successes), ("failed", now.save.failures)]);
        Gauge "larder_snapshot_running" []
            "Whether a snapshot is being saved in dir: 1 or 0."
            |now| now.save.running.is_some();
        Gauge "larder_snapshot_last_success_timestamp_seconds" []
            "End of the last successful snapshot since the Unix epoch; 0 before the first."
            |now| ms_as_seconds(now.save.succeeded_at.as_millis());
        Gauge "larder_snapshot_last_duration_seconds" []
            "Duration of the last attempt to save a snapshot."
            |now| ms_as_seconds(now.save.last_attempt.map_or(0, |(from, to)| millis(to.since(from))));
        Gauge "larder_snapshot_size_bytes" []
            "Size of the last snapshot that this process has saved."
            |now| now.save.file_bytes;
        Gauge "larder_snapshot_unsaved_changes" []
            "Changes since the start of the last successful snapshot."
            |now| now.totals.keys_changed.saturating_sub(now.save.saved_changes);
        Counter "larder_snapshot_load_keys_total" ["result"]
            "Keys of the snapshot at the start: loaded, expired or skipped."
            |now| by_label([
                ("loaded", now.load.keys),
                ("expired", now.load.expired_keys),
                ("skipped", now.load.skipped_keys),
            ]);
        Counter "larder_snapshot_damaged_sections_total" []
            "Sections of the snapshot at the start whose keys were lost to a wrong checksum."
            |now| now.load.damaged_sections;
        Counter "larder_scripts_total" ["kind"]
            "Scripts (EVAL, EVALSHA and their variants: script) and functions (FCALL: function) executed."
            |now| by_label([
                ("script", now.calls_of(&["eval", "evalsha", "eval_ro", "evalsha_ro"])),
                ("function", now.calls_of(&["fcall", "fcall_ro"])),
            ]);
        Counter "larder_scripts_aborted_total" ["reason"]
            "Scripts and functions aborted by SCRIPT KILL or FUNCTION KILL (killed), or over lua-memory-limit \
             (memory)."
            |now| by_label([
                ("killed", now.totals.scripts_killed),
                ("memory", now.totals.scripts_out_of_memory),
            ]);
        Gauge "larder_scripts_over_threshold" []
            "Scripts and functions that have been running for longer than busy-reply-threshold."
            |now| now.hub.scripting.running.over_threshold();
        Gauge "larder_scripts_running_max_seconds" []
            "Running time of the oldest running script or function; 0 if none."
            |now| {
                let began = now.hub.scripting.running.oldest_start();
                ns_as_seconds(began.map_or(0, |began| now.hub.clock.mono_time().since(began).as_nanos() as u64))
            };
        Gauge "larder_scripts_cached" []
            "Scripts in the script cache."
            |now| now.hub.scripting.cache.len();
        Gauge "larder_functions" []
            "Functions in loaded libraries."
            |now| now.hub.scripting.functions.current().functions();
        Gauge "larder_scripts_memory_bytes" ["part"]
            "Memory for scripts and functions: Lua interpreters (interpreters) \
             and source code (texts)."
            |now| {
                let Scripting { cache, functions, .. } = &now.hub.scripting;
                by_label([
                    ("interpreters", cache.interpreter_bytes() + functions.interpreter_bytes()),
                    ("texts", cache.bytes() + functions.current().bytes() as u64),
                ])
            };
        Gauge "larder_pubsub_channels" ["kind"]
            "Channels (channel), patterns (pattern) and shard channels (shard) with at least one subscriber."
            |now| by_label([
                ("channel", now.hub.pubsub.len(SubscriptionKind::Channel)),
                ("pattern", now.hub.pubsub.len(SubscriptionKind::Pattern)),
                ("shard", now.hub.pubsub.len(SubscriptionKind::Shard)),
            ]);
        Gauge "larder_pubsub_clients" []
            "Clients with at least one subscription."
            |now| now.hub.pubsub.clients();
        Counter "larder_pubsub_published_messages_total" []
            "Messages published to this node's subscribers, including keyspace events, even without any \
             subscriber."
            |now| &now.hub.pubsub.counts.published;
        Counter "larder_pubsub_delivered_messages_total" []
            "Messages queued to subscribers, counted once per recipient."
            |now| &now.hub.pubsub.counts.delivered;
        Counter "larder_pubsub_dropped_clients_total" []
            "Subscribers disconnected because they read their messages too slowly."
            |now| &now.hub.pubsub.counts.dropped;
    }
    InCluster {
        Gauge "larder_cluster_members" []
            "Nodes in the slot table, also those that are down (cluster nodes only, like all metrics below)."
            |now| now.view.table.members.len();
        Gauge "larder_cluster_members_down" []
            "Nodes that the slot table lists as failed or stopped."
            |now| now.view.table.members.len() - now.view.table.present().count();
        Gauge "larder_cluster_node_down" ["node"]
            "1 for the name of each member that is down or unreachable from this node, until it returns, is replaced or is \
             drained. Other members have no series."
            |now| by_label(now.down_names().into_iter().map(|name| (name, 1.0)));
        Gauge "larder_cluster_node_sick" ["node", "reason"]
            "1 for the name of each member that has stepped aside, because it is slow or cut_off. Other members have no series."
            |now| now.sick_members().into_iter().map(|labels| Series::new(labels, 1.0)).collect::<Vec<_>>();
        Gauge "larder_cluster_link_broken" ["from", "to"]
            "1 for the names of two running members if the first cannot reach the cluster-port of the second. Other paths \
             have no series."
            |now| now.broken_paths().into_iter().map(|names| Series::new(names, 1.0)).collect::<Vec<_>>();
        Gauge "larder_cluster_members_alive" []
            "Nodes that gossip reports as alive, including this one."
            |now| reachable_member_count(&now.view.table, &now.status);
        Gauge "larder_cluster_lease_held" []
            "Whether this node holds a lease and serves its slots: 1 or 0."
            |now| !now.lease_left.is_zero();
        Gauge "larder_cluster_is_leader" []
            "Whether this node is the cluster leader: 1 or 0."
            |now| now.status.leader == Some(now.status.node_id);
        Gauge "larder_cluster_term" []
            "Current raft term."
            |now| now.status.term;
        Gauge "larder_cluster_table_version" []
            "Version of this node's slot table."
            |now| now.view.table.version.0;
        Gauge "larder_cluster_recoveries" []
            "Number of recoveries from quorum loss by an operator."
            |now| u64::from(now.view.table.recoveries());
        Gauge "larder_cluster_slots_owned" []
            "Slots owned by this node."
            |now| u64::from(owned_slot_count(&now.view.table, now.view.node_id));
        Gauge "larder_cluster_lease_remaining_seconds" []
            "Time until this node's lease expires unless it is renewed."
            |now| ns_as_seconds(now.lease_left.as_nanos() as u64);
        Counter "larder_cluster_lease_renewals_total" ["result"]
            "Lease renewals of this node: granted, or refused (including unanswered)."
            |now| by_label([
                ("granted", &now.hub.cluster.counters.leases_granted),
                ("refused", &now.hub.cluster.counters.leases_refused),
            ]);
        Counter "larder_cluster_lease_expirations_total" []
            "Leases of this node that expired."
            |now| &now.hub.cluster.counters.leases_expired;
        Counter "larder_cluster_leases_granted_total" []
            "Leases granted by this node as leader, including its own."
            |now| &now.hub.cluster.counters.leases_issued;
        Counter "larder_cluster_nodes_failed_total" []
            "Nodes that this node declared dead as leader; their slots were reassigned."
            |now| &now.hub.cluster.counters.nodes_failed;
        Counter "larder_cluster_leader_elections_won_total" []
            "Leader elections that this node won."
            |now| &now.hub.cluster.counters.elections_won;
        Counter "larder_cluster_redirects_total" []
            "Commands answered with a MOVED redirect."
            |now| now.totals.redirects;
        Counter "larder_cluster_errors_total" ["code"]
            "Commands of clients answered with CROSSSLOT or CLUSTERDOWN, also by the gateway. CROSSSLOT includes the commands of scripts on keys of another slot."
            |now| by_label([
                ("CROSSSLOT", &now.hub.cluster.counters.crossslot_errors),
                ("CLUSTERDOWN", &now.hub.cluster.counters.clusterdown_errors),
            ]);
        Counter "larder_cluster_commands_paused_total" []
            "Commands delayed by the final pause of a slot migration."
            |now| &now.hub.cluster.counters.commands_paused;
        Histogram "larder_cluster_migration_pause_seconds" []
            "Duration of the final pause of a slot migration, until the slots are served again."
            |now| &now.hub.cluster.pause_times();
        Gauge "larder_cluster_slots_misplaced" []
            "Slots in the whole cluster that still have to migrate to their assigned node."
            |now| now.view.table.misplaced_slots().len();
        Gauge "larder_cluster_slots_copied" []
            "Slots of other nodes of which this node is a replica in sync."
            |now| now.view.table.in_sync_slots(now.view.node_id).hash_part().len();
        Gauge "larder_cluster_slots_under_replicated" []
            "Slots in the whole cluster with fewer replicas in sync than cluster-replicas, or than there are other \
             nodes."
            |now| now.view.table.under_replicated();
        Gauge "larder_cluster_replicas" []
            "Nodes that have copies of this node's slots."
            |now| now.hub.replication.nodes();
        Gauge "larder_cluster_replica_lag_seconds" []
            "Age of the oldest change that a replica of this node has not applied."
            |now| ms_as_seconds(millis(now.status.replica_lag));
        Gauge "larder_cluster_replica_pressure_bytes" []
            "Memory above maxmemory that this node, as a replica, asks other nodes to free."
            |now| now.hub.total_pressure_bytes();
        Gauge "larder_cluster_migrations_active" []
            "Slot migrations in progress in the whole cluster."
            |now| now.view.table.migrations().len();
        Counter "larder_cluster_migrations_total" ["outcome"]
            "Slot migrations with this node as source: committed or cancelled."
            |now| by_label([
                ("committed", &now.hub.cluster.counters.migrations_committed),
                ("cancelled", &now.hub.cluster.counters.migrations_cancelled),
            ]);
        Counter "larder_cluster_migrated_keys_total" []
            "Keys that this node has copied to others, in slot migrations and for new replicas."
            |now| &now.hub.cluster.counters.migrated_keys;
        Counter "larder_cluster_migrated_bytes_total" []
            "Bytes that this node has copied to others, in slot migrations and for new replicas."
            |now| &now.hub.cluster.counters.migrated_bytes;
        Counter "larder_cluster_unfit_changes_total" []
            "Keys that this replica has asked for as a whole, because a change did not fit its copy."
            |now| &now.hub.cluster.counters.unfit_changes;
        Counter "larder_cluster_diverged_slots_total" []
            "Copies of this node's slots that had a wrong checksum and were replaced."
            |now| &now.hub.cluster.counters.diverged_slots;
        Gauge "larder_cluster_last_loss_timestamp_seconds" []
            "Unix time at which the cluster last lost slots or databases, as far as this node knows; 0 for never."
            |now| now.hub.events.last_loss().unwrap_or_default().as_millis() / 1000;
        Counter "larder_cluster_slots_lost_total" []
            "Hash slots that started empty on this node, because their last copy was lost."
            |now| &now.hub.cluster.counters.slots_lost;
        Counter "larder_cluster_keys_lost_total" []
            "Estimate of the keys in the lost slots and databases that started empty on this node."
            |now| &now.hub.cluster.counters.keys_lost;
        Counter "larder_cluster_databases_lost_total" []
            "Whole databases that started empty on this node, because their last copy was lost."
            |now| &now.hub.cluster.counters.databases_lost;
        Counter "larder_cluster_gossip_messages_total" ["direction"]
            "Gossip messages sent or received."
            |now| by_label([
                ("sent", &now.hub.cluster.counters.gossip_sent_messages),
                ("received", &now.hub.cluster.counters.gossip_received_messages),
            ]);
        Counter "larder_cluster_gossip_bytes_total" ["direction"]
            "Gossip bytes sent or received."
            |now| by_label([
                ("sent", &now.hub.cluster.counters.gossip_sent_bytes),
                ("received", &now.hub.cluster.counters.gossip_received_bytes),
            ]);
        Counter "larder_cluster_pubsub_forwarded_messages_total" ["outcome"]
            "Published messages forwarded between nodes: sent, received, dropped (node unreachable or too slow) \
             or refused (queue full, or sender not a member)."
            |now| by_label([
                ("sent", &now.hub.pubsub.forward.counts.sent),
                ("received", &now.hub.pubsub.forward.counts.received),
                ("dropped", &now.hub.pubsub.forward.counts.dropped),
                ("refused", &now.hub.pubsub.forward.counts.refused),
            ]);
        Counter "larder_gateway_requests_total" ["where"]
            "Gateway requests, or parts of one: executed on this node (local) or sent to another (remote)."
            |now| by_label([("local", now.totals.gateway_local), ("remote", now.totals.gateway_remote)]);
        Counter "larder_gateway_retries_total" []
            "Gateway requests, or parts of one, that were retried because their slot had moved or a node was \
             unreachable."
            |now| &now.hub.cluster.gateway.retries;
        Counter "larder_gateway_split_transactions_total" []
            "Transactions with keys of several slots that the gateway ran as one transaction for each slot."
            |now| &now.hub.cluster.gateway.split_transactions;
        Counter "larder_gateway_errors_total" []
            "Gateway requests, or parts of one, that failed because no node was reachable or a connection was \
             lost."
            |now| &now.hub.cluster.gateway.errors;
        Gauge "larder_gateway_upstream_connections" []
            "Open gateway connections to other nodes."
            |now| &now.hub.cluster.gateway_upstreams;
        Counter "larder_cluster_peer_errors_total" ["reason"]
            "Connections and messages from other nodes that were rejected, by reason, such as a wrong secret \
             (wrong_secret) or another cluster (wrong_cluster)."
            |now| by_label(now.status.dropped.iter().copied());
    }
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
            let is_prefixed = ["larder_", "process_"]
                .iter()
                .any(|prefix| metric.name.starts_with(prefix));
            assert!(is_prefixed, "{}", metric.name);
            assert!(
                metric
                    .name
                    .bytes()
                    .all(|byte| byte.is_ascii_lowercase() || byte == b'_')
            );
            assert_eq!(
                metric.name.ends_with("_total"),
                metric.kind == Kind::Counter,
                "{}",
                metric.name
            );
            assert!(
                metric.help.ends_with('.') && metric.help.len() > 10,
                "{}",
                metric.name
            );
        }
    }
}
