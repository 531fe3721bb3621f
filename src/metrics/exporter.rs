//! The Prometheus page, rendered from one [`MetricsSample`] per request.
//!
//! Counters and gauges go through a private recorder of `metrics-exporter-prometheus`.
//! [`text`](crate::text) appends what that crate cannot express: the workers' histograms, seconds
//! with fractions, and series that can disappear. No recorder is installed globally, and no command calls this module.

use crate::catalog::{self, Kind, METRICS, Metric};
use crate::counters::CounterSample;
use crate::histogram::Distribution;
use crate::prefixes::{self, PrefixSample};
use crate::text::{TextPage, sorted};
use crate::workers::{Totals, WorkerStats};
use larder_base::os::CpuSeconds;
use metrics::{Key, Label, Level, Metadata, Recorder};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Metadata that the crate requires per registration and does not use.
const ORIGIN: Metadata<'static> = Metadata::new("larder", Level::INFO, None);

/// One logical database at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseSample {
    pub number: usize,
    pub keys: u64,
    /// Keys with a TTL.
    pub expiring: u64,
}

/// One worker at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkerSample {
    /// Nanoseconds spent on requests since the start.
    pub busy_ns: u64,
    /// Since the start.
    pub commands: u64,
    /// Currently open.
    pub connections: u64,
}

impl WorkerSample {
    /// The current numbers of `stats`.
    pub fn of(stats: &WorkerStats) -> Self {
        Self {
            busy_ns: stats.busy_ns.get(),
            commands: stats.commands_processed.get(),
            connections: stats.connections(),
        }
    }
}

/// CLIENT TRACKING at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackingSample {
    pub clients: u64,
    /// Keys in the invalidation table.
    pub keys: u64,
    /// Pairs of key and client in the table.
    pub items: u64,
    /// Prefixes in broadcasting mode.
    pub prefixes: u64,
    /// Memory of the table.
    pub bytes: u64,
}

/// Snapshots at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct SnapshotSample {
    pub successes: u64,
    pub failures: u64,
    pub is_running: bool,
    /// Seconds since the Unix epoch; 0 before the first snapshot.
    pub succeeded_seconds: f64,
    pub duration_seconds: f64,
    pub bytes: u64,
    pub unsaved_changes: u64,
    /// Keys of the snapshot at the start: loaded, expired and skipped.
    pub loaded_keys: [u64; 3],
    pub damaged_sections: u64,
}

/// All numbers of the page at one moment.
#[derive(Clone, Debug, Default)]
pub struct MetricsSample {
    pub node_name: String,
    /// Seconds since the Unix epoch.
    pub start_time_seconds: f64,
    /// The result of `/readyz`.
    pub ready: bool,
    /// Each verdict on the health, and whether it applies.
    pub verdicts: Vec<(&'static str, bool)>,
    pub survivable_failures: u64,
    /// The workers' counters since the start. CONFIG RESETSTAT does not reset them, because Prometheus's counters
    /// must only grow.
    pub totals: Totals,
    /// Command names by dense id, as in `totals.commands`; subcommands as `client|list`.
    pub command_names: Arc<[String]>,
    pub workers: Vec<WorkerSample>,
    /// Logical databases that have had keys.
    pub databases: Vec<DatabaseSample>,
    /// Evicted keys by policy name.
    pub evicted: Vec<(&'static str, u64)>,
    pub expired: u64,
    pub purged: u64,
    pub prefixes: Vec<PrefixSample>,
    /// Counted towards maxmemory.
    pub memory_used_bytes: u64,
    /// The part of it for keys with the rule `EVICT no`.
    pub memory_pinned_bytes: u64,
    /// The part for the databases 1 to 15 of a cluster node.
    pub memory_databases_bytes: u64,
    /// `maxmemory`; 0 for no limit.
    pub memory_limit_bytes: u64,
    /// Part of maxmemory withheld from data.
    pub memory_reserved_bytes: u64,
    pub memory_resident_bytes: u64,
    pub cpu: CpuSeconds,
    pub open_fds: u64,
    pub max_fds: u64,
    pub clients_max: u64,
    /// Blocked by a command, CLIENT PAUSE or a long-running script of their own.
    pub clients_blocked: u64,
    pub clients_evicted: u64,
    pub slowlog_len: u64,
    pub security: SecuritySample,
    pub scripts: ScriptSample,
    pub snapshots: SnapshotSample,
    pub pubsub: PubSubSample,
    pub tracking: TrackingSample,
    /// `None` without cluster support.
    pub cluster: Option<ClusterSample>,
}

/// Logins, certificates and reloads at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SecuritySample {
    /// Since the start.
    pub failed_logins: u64,
    /// The parameter of each certificate, and its expiry in seconds since the Unix epoch.
    pub certificate_expiries: Vec<(&'static str, u64)>,
    /// Each kind of file, and whether its last reload has failed.
    pub failed_reloads: Vec<(&'static str, bool)>,
}

/// Scripts and functions at one moment. [`Totals`] counts the aborted ones.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ScriptSample {
    /// Executed since the start.
    pub scripts: u64,
    /// Executed since the start.
    pub functions: u64,
    /// Running for longer than `busy-reply-threshold`.
    pub over_threshold: u64,
    /// Running time of the oldest one; 0 if none runs.
    pub longest_seconds: f64,
    /// Entries of the script cache.
    pub cached: u64,
    /// Functions of all libraries.
    pub loaded: u64,
    pub interpreter_bytes: u64,
    pub text_bytes: u64,
}

/// Pub/sub at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PubSubSample {
    /// Subscribed channels, patterns and shard channels.
    pub names: [u64; 3],
    /// Clients with at least one subscription.
    pub clients: u64,
    /// Messages since the start.
    pub published: u64,
    /// Messages queued since the start, once per recipient.
    pub delivered: u64,
    /// Subscribers disconnected since the start for reading too slowly.
    pub dropped: u64,
}

/// One node's view of its cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterSample {
    /// Nodes in the slot table.
    pub members: u64,
    /// Members that are absent.
    pub members_down: u64,
    /// Names of the members that are absent or unreachable. Two nodes with one name must not give two series.
    pub down_names: BTreeSet<String>,
    /// Names of a member, and of another one that it cannot reach.
    pub broken_links: BTreeSet<[String; 2]>,
    /// Nodes that gossip reports as alive, including this one.
    pub members_alive: u64,
    /// Whether the node holds a lease and serves its slots.
    pub serving: bool,
    pub is_leader: bool,
    pub term: u64,
    /// Version of the slot table.
    pub version: u64,
    /// Generation of the slot table.
    pub generation: u64,
    pub slots_owned: u64,
    /// Unix time; 0 without a loss.
    pub last_loss_seconds: u64,
    /// Time until the lease expires.
    pub lease_seconds: f64,
    /// Misplaced slots in the whole cluster.
    pub slots_to_move: u64,
    /// Slots of which this node is a replica in sync.
    pub slots_copied: u64,
    /// Slots in the whole cluster without enough replicas in sync.
    pub slots_under_replicated: u64,
    /// Nodes that replicate slots of this one.
    pub replicas: u64,
    /// Bytes that this node, as a replica, asks others to free.
    pub pressure_bytes: u64,
    /// Longest time without progress of a replica that lacks changes.
    pub replica_lag_seconds: f64,
    /// In the whole cluster.
    pub migrations_active: u64,
    /// Duration of the final pauses, with this node as source.
    pub slot_pauses: Distribution,
    pub counters: Vec<CounterSample>,
    /// Open connections of the gateway to other nodes.
    pub gateway_upstreams: u64,
    /// Rejected connections and messages of other nodes, by reason.
    pub dropped: Vec<(&'static str, u64)>,
}

/// Renders pages with its own recorder.
pub struct Exporter {
    recorder: PrometheusRecorder,
    handle: PrometheusHandle,
}

impl std::fmt::Debug for Exporter {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Exporter")
    }
}

impl Default for Exporter {
    fn default() -> Self {
        Self::new()
    }
}

impl Exporter {
    /// An exporter with the catalogue's help texts.
    pub fn new() -> Self {
        let recorder = PrometheusBuilder::new().build_recorder();
        for metric in METRICS {
            let name = metric.name.into();
            let help = metric.help.into();
            match metric.kind {
                Kind::Counter => recorder.describe_counter(name, None, help),
                Kind::Gauge => recorder.describe_gauge(name, None, help),
                Kind::Histogram => recorder.describe_histogram(name, None, help),
            }
        }
        let handle = recorder.handle();
        Self { recorder, handle }
    }

    /// The page in Prometheus's text format, version 0.0.4.
    pub fn render(&self, sample: &MetricsSample) -> String {
        self.set_server(sample);
        self.set_traffic(&sample.totals);
        self.set_scripts(sample);
        self.set_pubsub(&sample.pubsub);
        self.set_security(&sample.security);
        self.set_commands(sample);
        if let Some(cluster) = &sample.cluster {
            self.set_cluster(cluster, &sample.totals);
        }
        let mut page = TextPage::after(self.handle.render());
        append_names(&mut page, sample);
        append_expiries(&mut page, &sample.security);
        append_seconds(&mut page, sample);
        append_durations(&mut page, sample);
        prefixes::append(&mut page, &sample.prefixes);
        sorted(&page.finish())
    }

    fn set_server(&self, sample: &MetricsSample) {
        self.gauge(&catalog::BUILD_INFO, &[env!("CARGO_PKG_VERSION")], 1.0);
        self.gauge(&catalog::START_TIME, &[], sample.start_time_seconds);
        self.gauge(&catalog::OPEN_FDS, &[], sample.open_fds as f64);
        self.gauge(&catalog::MAX_FDS, &[], sample.max_fds as f64);
        self.gauge(&catalog::READY, &[], f64::from(u8::from(sample.ready)));
        for (verdict, applies) in &sample.verdicts {
            self.gauge(&catalog::HEALTH, &[verdict], f64::from(u8::from(*applies)));
        }
        self.gauge(&catalog::SURVIVABLE_FAILURES, &[], sample.survivable_failures as f64);
        self.snapshots(&sample.snapshots);
        for database in &sample.databases {
            let number = database.number.to_string();
            self.gauge(&catalog::KEYS, &[&number], database.keys as f64);
            self.gauge(&catalog::EXPIRING_KEYS, &[&number], database.expiring as f64);
        }
        for (policy, count) in &sample.evicted {
            self.counter(&catalog::EVICTED, &[policy], *count);
        }
        self.counter(&catalog::EXPIRED, &[], sample.expired);
        self.counter(&catalog::PURGED, &[], sample.purged);
        self.gauge(&catalog::MEMORY_USED, &[], sample.memory_used_bytes as f64);
        self.gauge(&catalog::MEMORY_PINNED, &[], sample.memory_pinned_bytes as f64);
        self.gauge(&catalog::MEMORY_DATABASES, &[], sample.memory_databases_bytes as f64);
        self.gauge(&catalog::MEMORY_MAX, &[], sample.memory_limit_bytes as f64);
        self.gauge(&catalog::MEMORY_RESERVED, &[], sample.memory_reserved_bytes as f64);
        self.gauge(&catalog::RESIDENT_MEMORY, &[], sample.memory_resident_bytes as f64);
        self.gauge(&catalog::CLIENTS_LIMIT, &[], sample.clients_max as f64);
        self.gauge(&catalog::BLOCKED, &[], sample.clients_blocked as f64);
        self.counter(&catalog::CLIENTS_DISCONNECTED, &["memory"], sample.clients_evicted);
        self.gauge(&catalog::SLOWLOG_LENGTH, &[], sample.slowlog_len as f64);
        for (metric, number) in [
            (&catalog::TRACKING_CLIENTS, sample.tracking.clients),
            (&catalog::TRACKING_KEYS, sample.tracking.keys),
            (&catalog::TRACKING_ITEMS, sample.tracking.items),
            (&catalog::TRACKING_PREFIXES, sample.tracking.prefixes),
            (&catalog::TRACKING_BYTES, sample.tracking.bytes),
        ] {
            self.gauge(metric, &[], number as f64);
        }
    }

    fn set_traffic(&self, totals: &Totals) {
        self.gauge(&catalog::CLIENTS, &[], totals.connections() as f64);
        for (metric, count) in [
            (&catalog::HITS, totals.keyspace_hits),
            (&catalog::MISSES, totals.keyspace_misses),
            (&catalog::ACCEPTED, totals.connections_opened),
            (&catalog::REJECTED, totals.connections_rejected),
            (&catalog::CONNECTIONS_MOVED, totals.connections_moved_out),
            (&catalog::RECEIVED, totals.net_input_bytes),
            (&catalog::SENT, totals.net_output_bytes),
            (&catalog::ERROR_REPLIES, totals.error_replies),
        ] {
            self.counter(metric, &[], count);
        }
        self.counter(&catalog::CLIENTS_DISCONNECTED, &["output"], totals.output_limit_closed);
        self.counter(&catalog::CLIENTS_DISCONNECTED, &["query"], totals.query_limit_closed);
    }

    fn set_scripts(&self, sample: &MetricsSample) {
        let scripts = &sample.scripts;
        let totals = &sample.totals;
        self.counter(&catalog::SCRIPTS, &["script"], scripts.scripts);
        self.counter(&catalog::SCRIPTS, &["function"], scripts.functions);
        self.counter(&catalog::SCRIPTS_ABORTED, &["killed"], totals.scripts_killed);
        self.counter(&catalog::SCRIPTS_ABORTED, &["memory"], totals.scripts_out_of_memory);
        self.gauge(&catalog::SCRIPTS_OVER_THRESHOLD, &[], scripts.over_threshold as f64);
        self.gauge(&catalog::SCRIPTS_RUNNING_MAX, &[], scripts.longest_seconds);
        self.gauge(&catalog::SCRIPTS_CACHED, &[], scripts.cached as f64);
        self.gauge(&catalog::FUNCTIONS, &[], scripts.loaded as f64);
        self.gauge(&catalog::SCRIPTS_MEMORY, &["interpreters"], scripts.interpreter_bytes as f64);
        self.gauge(&catalog::SCRIPTS_MEMORY, &["texts"], scripts.text_bytes as f64);
    }

    fn set_pubsub(&self, pubsub: &PubSubSample) {
        for (kind, count) in ["channel", "pattern", "shard"].into_iter().zip(pubsub.names) {
            self.gauge(&catalog::PUBSUB_CHANNELS, &[kind], count as f64);
        }
        self.gauge(&catalog::PUBSUB_CLIENTS, &[], pubsub.clients as f64);
        self.counter(&catalog::PUBSUB_PUBLISHED, &[], pubsub.published);
        self.counter(&catalog::PUBSUB_DELIVERED, &[], pubsub.delivered);
        self.counter(&catalog::PUBSUB_DROPPED, &[], pubsub.dropped);
    }

    fn set_security(&self, security: &SecuritySample) {
        self.counter(&catalog::FAILED_LOGINS, &[], security.failed_logins);
        for (files, has_failed) in &security.failed_reloads {
            self.gauge(&catalog::RELOAD_FAILED, &[files], f64::from(u8::from(*has_failed)));
        }
    }

    fn set_commands(&self, sample: &MetricsSample) {
        for (name, row) in sample.command_names.iter().zip(&sample.totals.commands) {
            if row.is_used() {
                self.counter(&catalog::COMMANDS, &[name], row.calls);
                self.counter(&catalog::COMMANDS_FAILED, &[name], row.failed);
                self.counter(&catalog::COMMANDS_REJECTED, &[name], row.rejected);
            }
        }
        for (number, worker) in sample.workers.iter().enumerate() {
            let number = number.to_string();
            self.counter(&catalog::WORKER_COMMANDS, &[&number], worker.commands);
            self.gauge(&catalog::WORKER_CONNECTIONS, &[&number], worker.connections as f64);
        }
    }

    fn set_cluster(&self, cluster: &ClusterSample, totals: &Totals) {
        for (metric, number) in [
            (&catalog::CLUSTER_MEMBERS, cluster.members),
            (&catalog::CLUSTER_MEMBERS_DOWN, cluster.members_down),
            (&catalog::CLUSTER_MEMBERS_ALIVE, cluster.members_alive),
            (&catalog::CLUSTER_LEASE_HELD, cluster.serving.into()),
            (&catalog::CLUSTER_IS_LEADER, cluster.is_leader.into()),
            (&catalog::CLUSTER_TERM, cluster.term),
            (&catalog::CLUSTER_VERSION, cluster.version),
            (&catalog::CLUSTER_RECOVERIES, cluster.generation),
            (&catalog::CLUSTER_SLOTS, cluster.slots_owned),
            (&catalog::CLUSTER_MISPLACED, cluster.slots_to_move),
            (&catalog::CLUSTER_COPIED, cluster.slots_copied),
            (&catalog::CLUSTER_UNDER_REPLICATED, cluster.slots_under_replicated),
            (&catalog::CLUSTER_REPLICAS, cluster.replicas),
            (&catalog::CLUSTER_REPLICA_PRESSURE, cluster.pressure_bytes),
            (&catalog::CLUSTER_MIGRATING, cluster.migrations_active),
            (&catalog::CLUSTER_LAST_LOSS, cluster.last_loss_seconds),
            (&catalog::GATEWAY_UPSTREAMS, cluster.gateway_upstreams),
        ] {
            self.gauge(metric, &[], number as f64);
        }
        self.gauge(&catalog::CLUSTER_LEASE_REMAINING, &[], cluster.lease_seconds);
        self.gauge(&catalog::CLUSTER_REPLICA_LAG, &[], cluster.replica_lag_seconds);
        for (reason, count) in &cluster.dropped {
            self.counter(&catalog::CLUSTER_PEER_ERRORS, &[reason], *count);
        }
        self.counter(&catalog::CLUSTER_REDIRECTS, &[], totals.redirects);
        self.counter(&catalog::GATEWAY_REQUESTS, &["local"], totals.gateway_local);
        self.counter(&catalog::GATEWAY_REQUESTS, &["remote"], totals.gateway_remote);
        for sample in &cluster.counters {
            self.counter(sample.metric, sample.labels, sample.count);
        }
    }

    fn snapshots(&self, sample: &SnapshotSample) {
        self.counter(&catalog::SNAPSHOTS, &["saved"], sample.successes);
        self.counter(&catalog::SNAPSHOTS, &["failed"], sample.failures);
        self.gauge(&catalog::SNAPSHOT_RUNNING, &[], f64::from(u8::from(sample.is_running)));
        self.gauge(&catalog::SNAPSHOT_TIME, &[], sample.succeeded_seconds);
        self.gauge(&catalog::SNAPSHOT_DURATION, &[], sample.duration_seconds);
        self.gauge(&catalog::SNAPSHOT_SIZE, &[], sample.bytes as f64);
        self.gauge(&catalog::UNSAVED_CHANGES, &[], sample.unsaved_changes as f64);
        for (result, keys) in ["loaded", "expired", "skipped"].into_iter().zip(sample.loaded_keys) {
            self.counter(&catalog::LOADED_KEYS, &[result], keys);
        }
        self.counter(&catalog::DAMAGED_SECTIONS, &[], sample.damaged_sections);
    }

    fn counter(&self, metric: &Metric, values: &[&str], count: u64) {
        self.recorder.register_counter(&key(metric, values), &ORIGIN).absolute(count);
    }

    fn gauge(&self, metric: &Metric, values: &[&str], number: f64) {
        self.recorder.register_gauge(&key(metric, values), &ORIGIN).set(number);
    }
}

fn key(metric: &Metric, values: &[&str]) -> Key {
    debug_assert_eq!(metric.labels.len(), values.len(), "{}", metric.name);
    let pairs = metric.labels.iter().zip(values);
    let labels: Vec<Label> = pairs.map(|(label, value)| Label::new(*label, String::from(*value))).collect();
    Key::from_parts(metric.name, labels)
}

fn append_names(page: &mut TextPage, sample: &MetricsSample) {
    page.family(&catalog::NODE_INFO);
    page.number(&catalog::NODE_INFO, &[&sample.node_name], 1.0);
    if let Some(cluster) = &sample.cluster {
        page.family(&catalog::CLUSTER_NODE_DOWN);
        for name in &cluster.down_names {
            page.number(&catalog::CLUSTER_NODE_DOWN, &[name], 1.0);
        }
        page.family(&catalog::CLUSTER_LINK_BROKEN);
        for [from, to] in &cluster.broken_links {
            page.number(&catalog::CLUSTER_LINK_BROKEN, &[from, to], 1.0);
        }
    }
}

fn append_expiries(page: &mut TextPage, security: &SecuritySample) {
    page.family(&catalog::CERTIFICATE_EXPIRY);
    for (parameter, seconds) in &security.certificate_expiries {
        page.number(&catalog::CERTIFICATE_EXPIRY, &[parameter], *seconds as f64);
    }
}

fn append_seconds(page: &mut TextPage, sample: &MetricsSample) {
    page.family(&catalog::CPU);
    page.number(&catalog::CPU, &[], sample.cpu.user + sample.cpu.system);
    page.family(&catalog::WORKER_BUSY);
    for (number, worker) in sample.workers.iter().enumerate() {
        page.number(&catalog::WORKER_BUSY, &[&number.to_string()], worker.busy_ns as f64 / 1e9);
    }
}

fn append_durations(page: &mut TextPage, sample: &MetricsSample) {
    page.family(&catalog::COMMAND_DURATION);
    let rows = sample.command_names.iter().zip(&sample.totals.commands);
    let mut rows: Vec<_> = rows.filter(|(_, row)| !row.latency.is_empty()).collect();
    rows.sort_unstable_by_key(|(name, _)| *name);
    for (name, row) in rows {
        page.durations(&catalog::COMMAND_DURATION, &[name], &row.latency);
    }
    if let Some(cluster) = &sample.cluster {
        page.family(&catalog::CLUSTER_PAUSE);
        page.durations(&catalog::CLUSTER_PAUSE, &[], &cluster.slot_pauses);
    }
}
