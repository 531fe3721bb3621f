//! The HTTP port of a running server. Each request for `/metrics` collects the counters of all parts into one
//! sample.
//!
//! Collecting reads the workers' counters without a lock. It locks one shard at a time, to add a few numbers. With prefix rules,
//! it also examines a sample of the entries.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::page_access::PageAccess;
use larder_base::lock::Mutex;
use larder_base::os::{OS, OperatingSystem};
use larder_base::rng::Rng;
use larder_base::rules::lookup::Rule;
use larder_cluster::health::Verdict;
use larder_cluster::slot_table::{Member, SlotTable};
use larder_command::cluster::{owned_slot_count, reachable_member_count};
use larder_command::core::registry;
use larder_config::Config;
use larder_config::choices::EvictionPolicy;
use larder_hub::Hub;
use larder_hub::cluster::{NodeState, NodeStatus};
use larder_hub::pubsub::{PubSub, SubscriptionKind};
use larder_hub::security::Security;
use larder_hub::security::denials::DenialReason;
use larder_metrics::exporter::{
    ClusterSample, DatabaseSample, Exporter, MetricsSample, PubSubSample, ScriptSample, SecuritySample,
    SnapshotSample, WorkerSample,
};
use larder_metrics::prefixes::PrefixSample;
use larder_metrics::workers::Totals;
use larder_server::net::http::{HttpServer, HttpSources, MetricsRenderer, NotReady, OverviewSource};
use larder_server::net::listener::BoundListener;
use larder_store::keyspace::Keyspace;

/// Serves the bound HTTP port. Call it once the server accepts clients.
pub fn start(hub: &Arc<Hub>, bound: Vec<BoundListener>) -> anyhow::Result<Option<HttpServer>> {
    let for_readiness = Arc::clone(hub);
    let for_tls = Arc::clone(hub);
    let sources = HttpSources {
        metrics: page(hub),
        overview: overview_source(hub),
        readiness: Arc::new(move || readiness(&for_readiness)),
        tls: Arc::new(move || for_tls.security.tls.read().clone()),
    };
    HttpServer::start(bound, sources)
}

fn overview_source(hub: &Arc<Hub>) -> OverviewSource {
    let hub = Arc::clone(hub);
    let access = PageAccess::default();
    Arc::new(move |viewer| {
        let hub = Arc::clone(&hub);
        let shows_names = access.shows_names(&hub, &viewer);
        Box::pin(async move {
            let has_names = shows_names?;
            Ok(hub.overview().await.json(has_names))
        })
    })
}

/// Readiness for `/readyz`; the error is the reason.
///
/// A server is not ready while it loads a snapshot or shuts down. A cluster node is not ready before it has received its share of the
/// slots for the first time, without a lease, and while it drains. So a rolling update waits for the keys, the voters and
/// the replicas of all slots. A gateway is not ready either while a broken link keeps it from serving all slots.
pub fn readiness(hub: &Hub) -> Result<(), NotReady> {
    if hub.shutdown_signal.requested().is_some() {
        return Err(NotReady("stopping".to_owned()));
    }
    if let Some(progress) = hub.persistence.load_progress(hub.clock.wall_ms()) {
        return Err(NotReady(progress));
    }
    if !hub.cluster.is_enabled() {
        // A replica whose link has failed for good serves outdated keys.
        return hub.persistence.replication_failure().map_or(Ok(()), |reason| Err(NotReady(reason)));
    }
    let vitals = hub.cluster.status();
    match vitals.state(hub.cluster.router.is_leased(hub.clock.boot_ns())) {
        (NodeState::Serving, _) if hub.cluster.is_gateway_cut_off() => Err(NotReady(hub.health().reason)),
        _ => hub.reason_to_wait().map_or(Ok(()), |reason| Err(NotReady(reason))),
    }
}

/// A renderer that samples `hub` at each call.
pub fn page(hub: &Arc<Hub>) -> MetricsRenderer {
    let ledger = Arc::new(Mutex::new(EvictionsByPolicy::default()));
    let keyspace = Arc::clone(&hub.keyspace);
    let for_changes = Arc::clone(&ledger);
    hub.config.on_change(Box::new(move |before: &Config, after: &Config| {
        if before.maxmemory_policy != after.maxmemory_policy {
            for_changes.lock().attribute(keyspace.removals().evicted, before.maxmemory_policy);
        }
        Ok(())
    }));
    let names: Arc<[String]> = registry::table().all().iter().map(|entry| entry.full_name.clone()).collect();
    let hub = Arc::clone(hub);
    let exporter = Exporter::new();
    Arc::new(move || exporter.render(&sample(&hub, &ledger, &names)))
}

fn sample(hub: &Hub, ledger: &Mutex<EvictionsByPolicy>, names: &Arc<[String]>) -> MetricsSample {
    let config = hub.config.load();
    let removals = hub.keyspace.removals();
    let evicted = {
        let mut ledger = ledger.lock();
        ledger.attribute(removals.evicted, config.maxmemory_policy);
        ledger.by_policy.clone()
    };
    let totals = Totals::of(hub.stats.threads());
    let health = hub.health();
    MetricsSample {
        node_name: hub.node_name(),
        start_time_seconds: hub.process.started_ms as f64 / 1e3,
        ready: readiness(hub).is_ok(),
        verdicts: Verdict::ALL.map(|verdict| (verdict.name(), verdict == health.verdict)).into(),
        survivable_failures: health.survivable_failures as u64,
        scripts: scripts(hub, &totals, names),
        totals,
        command_names: Arc::clone(names),
        workers: hub.stats.workers.iter().map(|stats| WorkerSample::of(stats)).collect(),
        databases: databases(&hub.keyspace, config.databases as usize),
        evicted: evicted.into_iter().map(|(policy, count)| (policy.name(), count)).collect(),
        expired: removals.expired,
        purged: hub.purges.removed.load(Ordering::Relaxed),
        prefixes: prefixes(hub),
        memory_used_bytes: hub.keyspace.used_bytes(),
        memory_pinned_bytes: hub.keyspace.pinned_bytes(),
        memory_databases_bytes: hub.keyspace.all_databases_bytes(),
        memory_limit_bytes: hub.keyspace.limit_bytes(),
        memory_reserved_bytes: hub.keyspace.reserved_bytes(),
        memory_resident_bytes: OS.resident_bytes(),
        cpu: OS.cpu_seconds(),
        open_fds: OS.open_fds(),
        max_fds: OS.max_fds(),
        clients_max: config.maxclients,
        clients_blocked: hub.clients.blocked_count() as u64,
        clients_evicted: hub.clients.memory.evicted(),
        slowlog_len: hub.stats.slowlog.entries() as u64,
        security: security(&hub.security),
        snapshots: snapshots(hub),
        pubsub: pubsub(&hub.pubsub),
        tracking: hub.tracking.totals(),
        cluster: hub.cluster.is_enabled().then(|| cluster(hub)),
    }
}

fn prefixes(hub: &Hub) -> Vec<PrefixSample> {
    let rules = hub.rules.load();
    let of_rule = |rule: &Arc<Rule>| PrefixSample {
        scope: rule.scope.clone(),
        counts: rule.stats.counts(),
        keys: 0,
        bytes: 0,
    };
    let mut samples: Vec<PrefixSample> = rules.all().iter().map(of_rule).collect();
    if samples.is_empty() {
        return samples;
    }
    // The seed is fixed, so the estimates change only with the keys.
    hub.keyspace.sample_entries(&mut Rng::seeded(1), |entry| {
        if let Some(rule) = rules.find(entry.db, entry.key)
            && let Ok(at) = samples.binary_search_by(|sample| sample.scope.cmp(&rule.scope))
        {
            samples[at].keys += entry.weight;
            samples[at].bytes += entry.weight * entry.bytes;
        }
    });
    samples
}

/// Scripts and functions. The numbers of executions are the call counts of their commands.
fn scripts(hub: &Hub, totals: &Totals, names: &[String]) -> ScriptSample {
    let calls = |wanted: &[&str]| {
        let rows = names.iter().zip(&totals.commands);
        rows.filter(|(name, _)| wanted.contains(&name.as_str())).map(|(_, row)| row.calls).sum()
    };
    let took_ns = |began_ns: u64| hub.clock.mono_ns().saturating_sub(began_ns);
    let libraries = hub.scripting.functions.current();
    ScriptSample {
        scripts: calls(&["eval", "evalsha", "eval_ro", "evalsha_ro"]),
        functions: calls(&["fcall", "fcall_ro"]),
        over_threshold: hub.scripting.running.over_threshold() as u64,
        longest_seconds: hub
            .scripting
            .running
            .oldest_start_ns()
            .map_or(0.0, |began_ns| took_ns(began_ns) as f64 / 1e9),
        cached: hub.scripting.cache.len() as u64,
        loaded: libraries.functions() as u64,
        interpreter_bytes: hub.scripting.cache.interpreter_bytes()
            + hub.scripting.functions.interpreter_bytes(),
        text_bytes: hub.scripting.cache.bytes() + libraries.bytes() as u64,
    }
}

fn security(security: &Security) -> SecuritySample {
    let failed_logins = security.denials.lock().totals[DenialReason::Auth as usize];
    let expiries = security.certificate_expiries();
    SecuritySample {
        failed_logins,
        certificate_expiries: expiries.iter().map(|expiry| (expiry.parameter, expiry.at_ms / 1000)).collect(),
        failed_reloads: security.reloads.failures(),
    }
}

fn snapshots(hub: &Hub) -> SnapshotSample {
    let changes = hub.stats.changes();
    let status = hub.persistence.status();
    let save = &status.save;
    let load = &status.load;
    SnapshotSample {
        successes: save.successes,
        failures: save.failures,
        is_running: save.running.is_some(),
        succeeded_seconds: save.succeeded_ms as f64 / 1e3,
        duration_seconds: save
            .last_attempt
            .map_or(0.0, |(from_ms, to_ms)| to_ms.saturating_sub(from_ms) as f64 / 1e3),
        bytes: save.file_bytes,
        unsaved_changes: changes.saturating_sub(save.saved_changes),
        loaded_keys: [load.keys, load.expired_keys, load.skipped_keys],
        damaged_sections: load.damaged_sections,
    }
}

fn pubsub(pubsub: &PubSub) -> PubSubSample {
    let counts = pubsub.counts();
    PubSubSample {
        names: SubscriptionKind::ALL.map(|kind| pubsub.len(kind) as u64),
        clients: pubsub.clients() as u64,
        published: counts.published,
        delivered: counts.delivered,
        dropped: counts.dropped,
    }
}

fn cluster(hub: &Hub) -> ClusterSample {
    let view = hub.cluster.router.view();
    let vitals = hub.cluster.status();
    let now_ns = hub.clock.boot_ns();
    let left_ns = hub.cluster.router.lease_until_ns().saturating_sub(now_ns);
    ClusterSample {
        members: view.table.members.len() as u64,
        members_down: (view.table.members.len() - view.table.present().count()) as u64,
        down_names: down_names(&view.table, &vitals),
        broken_links: view
            .table
            .broken_links()
            .iter()
            .map(|link| [link.from.name.clone(), link.to.name.clone()])
            .collect(),
        members_alive: reachable_member_count(&view.table, &vitals) as u64,
        serving: left_ns > 0,
        is_leader: vitals.leader == Some(vitals.node_id),
        term: vitals.term,
        version: view.table.version,
        generation: view.table.recoveries().into(),
        slots_owned: owned_slot_count(&view.table, view.node_id).into(),
        last_loss_seconds: hub.events.last_loss_ms().unwrap_or(0) / 1000,
        lease_seconds: left_ns as f64 / 1e9,
        slots_to_move: view.table.misplaced_slots().len() as u64,
        slots_copied: view.table.in_sync_slots(view.node_id).hash_part().len() as u64,
        slots_under_replicated: view.table.under_replicated() as u64,
        replicas: hub.replication.nodes() as u64,
        pressure_bytes: hub.keyspace.pressure_bytes(),
        replica_lag_seconds: vitals.replica_lag_ms as f64 / 1e3,
        migrations_active: view.table.migrations().len() as u64,
        slot_pauses: hub.cluster.pause_times(),
        counters: [
            hub.cluster.counters.samples(),
            hub.cluster.gateway.samples(),
            hub.pubsub.forward.counts.samples(),
        ]
        .concat(),
        gateway_upstreams: hub.cluster.gateway_upstreams.load(Ordering::Relaxed),
        dropped: vitals.dropped.clone(),
    }
}

/// Without a quorum the slot table cannot record a failure, so gossip counts, too.
fn down_names(table: &SlotTable, status: &NodeStatus) -> BTreeSet<String> {
    let is_down = |member: &&Member| match member.absence {
        _ if member.id == status.node_id => false,
        Some(absence) => !absence.is_replaced,
        None => !status.peers.iter().any(|peer| peer.id == member.id && peer.alive),
    };
    table.members.iter().filter(is_down).map(|member| member.name.clone()).collect()
}

/// All databases, including empty ones, so that an emptied database reports 0 and not its last number.
fn databases(keyspace: &Keyspace, count: usize) -> Vec<DatabaseSample> {
    let mut databases: Vec<DatabaseSample> =
        (0..count).map(|number| DatabaseSample { number, keys: 0, expiring: 0 }).collect();
    for shard in 0..keyspace.shards() {
        for (number, db) in keyspace.lock(shard).dbs() {
            if let Some(sum) = databases.get_mut(number) {
                sum.keys += db.entries() as u64;
                sum.expiring += db.entries_with_ttl() as u64;
            }
        }
    }
    databases
}

/// Evicted keys by policy. The store has one count only, and the policy can change between samples.
#[derive(Debug, Default)]
struct EvictionsByPolicy {
    by_policy: Vec<(EvictionPolicy, u64)>,
    attributed: u64,
}

impl EvictionsByPolicy {
    /// Attributes the evictions since the last call to `policy`. `total` is the store's count.
    fn attribute(&mut self, total: u64, policy: EvictionPolicy) {
        let new = total.saturating_sub(self.attributed);
        self.attributed = self.attributed.max(total);
        match self.by_policy.iter_mut().find(|(known, _)| *known == policy) {
            Some((_, count)) => *count += new,
            None => self.by_policy.push((policy, new)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{EvictionsByPolicy, page};
    use larder_config::Config;
    use larder_config::choices::EvictionPolicy;
    use larder_config::store::ConfigStore;
    use std::sync::Arc;

    #[test]
    fn evictions_are_attributed_to_the_policy_of_their_time() {
        let mut ledger = EvictionsByPolicy::default();
        ledger.attribute(0, EvictionPolicy::AllKeysLru);
        ledger.attribute(10, EvictionPolicy::AllKeysLru);
        ledger.attribute(15, EvictionPolicy::VolatileTtl);
        ledger.attribute(15, EvictionPolicy::AllKeysLru);
        ledger.attribute(16, EvictionPolicy::AllKeysLru);
        assert_eq!(ledger.by_policy, [(EvictionPolicy::AllKeysLru, 11), (EvictionPolicy::VolatileTtl, 5)]);
    }

    #[test]
    fn the_page_of_an_idle_server_is_complete() {
        let hub = super::super::build(Arc::new(ConfigStore::new(Config::default(), None)));
        let page = page(&hub);
        hub.config.set(&[(b"maxmemory-policy", b"noeviction")]).expect("a policy");
        let text = page();
        for line in [
            "larder_evicted_keys_total{policy=\"allkeys-lru\"} 0",
            "larder_evicted_keys_total{policy=\"noeviction\"} 0",
            "larder_database_keys{db=\"15\"} 0",
            "larder_connected_clients 0",
            "larder_connected_clients_limit 10000",
        ] {
            assert!(text.lines().any(|known| known == line), "{line} not in\n{text}");
        }
    }
}
