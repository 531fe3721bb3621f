//! The numbers that several metrics share, read once for each page, and the readers that are too
//! long for a row.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::exporter::evictions::EvictionsByPolicy;
use crate::exporter::series::{Series, Value, by_label};
use larder_base::lock::Mutex;
use larder_cluster_rules::health::Health;
use larder_cluster_rules::routing::RoutingView;
use larder_cluster_rules::slot_table::Member;
use larder_command::admin::info::census::{Census, DatabaseCounts};
use larder_command::core::registry;
use larder_config::choices::EvictionPolicy;
use larder_hub::Hub;
use larder_hub::cache::rules::RuleUsage;
use larder_hub::cluster::NodeStatus;
use larder_hub::mailboxes::persistence::{LoadStatus, SaveStatus};
use larder_hub::stats::workers::{CommandTotals, Totals, WorkerStats};
use larder_hub::tracking::TrackingTotals;
use larder_store::compression::CompressionStats;

/// The input of every reader. A number that only one metric needs is not here: its row reads it
/// from `hub`.
pub(crate) struct Scrape<'a> {
    pub hub: &'a Hub,
    /// By their number, including empty ones, so that an emptied database reports 0 and not its
    /// last number.
    pub databases: Vec<DatabaseCounts>,
    pub unevictable_databases_bytes: u64,
    pub rules: Vec<RuleUsage>,
    pub evicted: Vec<(EvictionPolicy, u64)>,
    pub expired: u64,
    /// The workers' counters since the start. CONFIG RESETSTAT does not reset them, because
    /// Prometheus's counters must only grow.
    pub totals: Totals,
    pub health: Health,
    pub tracking: TrackingTotals,
    pub compression: CompressionStats,
    pub save: SaveStatus,
    pub load: LoadStatus,
    /// Empty for a single server, as is `status`.
    pub view: Arc<RoutingView>,
    pub status: Arc<NodeStatus>,
    pub lease_left: Duration,
}

impl<'a> Scrape<'a> {
    /// Reads the shared numbers. It locks one shard at a time.
    pub(crate) fn new(hub: &'a Hub, evictions: &Mutex<EvictionsByPolicy>) -> Self {
        // A script may hold a shard for long. These come first, so that the other numbers do not
        // age during that wait.
        let Census {
            databases,
            removals,
            ..
        } = Census::of(&hub.keyspace);
        let unevictable_databases_bytes = hub.keyspace.unevictable_databases_bytes();
        let rules = hub.rules.usage();
        let policy = hub.config.load().maxmemory_policy;
        let evicted = {
            let mut evictions = evictions.lock();
            evictions.attribute(removals.evicted, policy);
            evictions.by_policy.clone()
        };
        let save = hub.persistence.status().save.clone();
        let load = hub.persistence.status().load;
        Self {
            hub,
            databases: databases[..hub.config.load().databases as usize].to_vec(),
            unevictable_databases_bytes,
            rules,
            evicted,
            expired: removals.expired,
            totals: hub.stats.totals(),
            health: hub.health(),
            tracking: hub.tracking.totals(),
            compression: hub.keyspace.compression_stats(),
            save,
            load,
            view: hub.cluster.router.view(),
            status: hub.cluster.status(),
            lease_left: hub
                .cluster
                .router
                .lease_until()
                .since(hub.clock.boot_time()),
        }
    }

    /// A series for each database.
    pub(crate) fn by_database(&self, read: fn(&DatabaseCounts) -> u64) -> Vec<Series> {
        by_label(self.databases.iter().map(read).enumerate())
    }

    /// A series for each worker.
    pub(crate) fn by_worker<V: Into<Value>>(&self, read: fn(&WorkerStats) -> V) -> Vec<Series> {
        let workers = self.hub.stats.workers.iter();
        by_label(workers.map(|stats| read(stats)).enumerate())
    }

    /// A series for each prefix rule, with the labels `prefix` and `db`.
    pub(crate) fn by_rule<V: Into<Value>>(&self, read: fn(&RuleUsage) -> V) -> Vec<Series> {
        let mut all = Vec::new();
        for rule in &self.rules {
            // A prefix may have any bytes. Their escapes keep the labels of two rules apart.
            let prefix = rule.scope.prefix.escape_ascii().to_string();
            let db = rule
                .scope
                .db
                .map_or_else(|| "all".to_owned(), |db| db.to_string());
            all.push(Series::new([prefix, db], read(rule)));
        }
        all
    }

    /// A series for each command that was used; subcommands as `client|list`.
    pub(crate) fn by_command<V: Into<Value>>(&self, read: fn(&CommandTotals) -> V) -> Vec<Series> {
        let used = self.commands().filter(|(_, totals)| totals.is_used());
        by_label(used.map(|(name, totals)| (name, read(totals))))
    }

    /// The sum of the calls of these commands.
    pub(crate) fn calls_of(&self, names: &[&str]) -> u64 {
        self.commands()
            .filter(|(name, _)| names.contains(name))
            .map(|(_, totals)| totals.calls)
            .sum()
    }

    fn commands(&self) -> impl Iterator<Item = (&str, &CommandTotals)> {
        registry::table()
            .all()
            .iter()
            .map(|command| command.full_name.as_str())
            .zip(&self.totals.commands)
    }

    /// The names of the members that are absent or unreachable. Two nodes with one name must not
    /// give two series.
    pub(crate) fn down_names(&self) -> BTreeSet<&str> {
        let is_down = |member: &&Member| match member.absence {
            _ if member.id == self.status.node_id => false,
            Some(absence) => !absence.is_replaced,
            // Without a quorum the slot table cannot record a failure, so gossip counts, too.
            None => !self
                .status
                .peers
                .iter()
                .any(|peer| peer.id == member.id && peer.alive),
        };
        self.view
            .table
            .members
            .iter()
            .filter(is_down)
            .map(|member| member.name.as_str())
            .collect()
    }

    /// The name and the sickness of each sick member, each pair once.
    pub(crate) fn sick_members(&self) -> BTreeSet<[&str; 2]> {
        let members = self.view.table.members.iter();
        members
            .filter_map(|member| Some([member.name.as_str(), member.sickness?.name()]))
            .collect()
    }

    /// The names of a member and of another one that it cannot reach, each pair once.
    pub(crate) fn broken_paths(&self) -> BTreeSet<[&str; 2]> {
        let paths = self.view.table.broken_paths().into_iter();
        paths
            .map(|path| [path.from.name.as_str(), path.to.name.as_str()])
            .collect()
    }
}
