//! The services that all connections of a process share. It has no sockets and no commands.
//!
//! ```text
//! clients/         connected clients, their outboxes, blocked clients
//! pubsub/          subscriptions, keyspace notifications, queue of messages for other nodes
//! tracking/        client-side caching: tracked keys and invalidations
//! scripting/       script cache, function libraries, running scripts
//! cluster/         routing, node status and counters of the cluster
//! security/        users, certificates, ACL LOG and the audit log
//! stats/           statistics of INFO, SLOWLOG and LATENCY
//! events/          the log of events for operators
//! overview/        the state of the server or cluster, for the page and the command line
//! cache/           prefix rules, running purges, and the shapes of keys under GUARD
//! memory/          the memory of the process beside its data
//! mailboxes/       requests to the threads for snapshots, replication and shutdown, and their progress
//! health           the verdict on this server or its cluster
//! process          identity of this process
//! ```

pub mod cache;
pub mod clients;
pub mod cluster;
pub mod events;
mod health;
pub mod mailboxes;
pub mod memory;
pub mod overview;
pub mod process;
pub mod pubsub;
pub mod scripting;
pub mod security;
pub mod stats;
pub mod tracking;

use std::sync::Arc;

use crate::mailboxes::persistence::Ending;
use larder_base::clock::Clock;
use larder_base::slot::Slot;
use larder_config::store::ConfigStore;
use larder_store::keyspace::Keyspace;

/// Handles to all shared services.
pub struct Hub {
    pub config: Arc<ConfigStore>,
    pub clock: Clock,
    pub keyspace: Arc<Keyspace>,
    pub keyspace_events: Arc<pubsub::keyspace_events::EventDispatcher>,
    pub rules: cache::rules::Rules,
    pub key_shapes: cache::key_shapes::KeyShapes,
    pub clients: clients::Clients,
    pub pubsub: Arc<pubsub::PubSub>,
    pub tracking: tracking::Tracking,
    pub scripting: scripting::Scripting,
    pub purges: cache::purge::PurgeQueue,
    pub overviews: overview::service::OverviewService,
    /// Empty without cluster support.
    pub cluster: cluster::ClusterHandle,
    pub settings_installer: &'static dyn cluster::settings::SettingsInstaller,
    pub sentinel: cluster::sentinel::Sentinel,
    pub replication: mailboxes::replication::Replication,
    pub persistence: mailboxes::persistence::Persistence,
    pub security: security::Security,
    pub stats: stats::Stats,
    pub events: events::EventLog,
    pub process: process::ProcessState,
    pub shutdown_signal: mailboxes::shutdown_signal::ShutdownSignal,
}

impl Hub {
    /// The name of this server for operators: `node-name`, or else the host's name and the port.
    pub fn node_name(&self) -> String {
        self.config.load().own_name(self.process.client_port.get().copied())
    }

    /// Writes an event of a client to the audit log.
    pub fn audit(
        &self,
        client: &clients::Client,
        event: security::audit::AuditEvent,
        text: impl std::fmt::Display,
    ) {
        self.security.audit.record(self.config.load().audit_log, self.clock.wall_ms(), client, event, text);
    }

    /// Whether the requested shutdown ends with a snapshot for the next process.
    pub fn keeps_keys_at_shutdown(&self) -> bool {
        let config = self.config.load();
        let is_wanted = match self.persistence.status().ending {
            // A node without `dir` restarts as a new one, which cannot use the keys.
            Ending::Upgrade { through_memory: true, .. } if !self.cluster.is_enabled() => return true,
            Ending::Upgrade { .. } | Ending::Save => true,
            Ending::Configured => config.save_on_shutdown,
            Ending::NoSave => false,
        };
        is_wanted && !config.dir.is_empty()
    }

    /// Counts the memory that clients share, adjusts the headroom, and warns if an import causes evictions. Call it from one thread, a few times
    /// per second.
    pub fn check_memory(&self) {
        self.keyspace.tick_curve(self.stats.reads(), self.clock.wall_ms());
        let share_bytes = self.config.load().shared_limit_bytes();
        self.tracking.set_max_bytes(share_bytes as usize);
        // One large script may exceed the share until the next one arrives. Other clients must not be evicted for it.
        let script_bytes =
            self.scripting.cache.bytes().min(if share_bytes == 0 { u64::MAX } else { share_bytes });
        self.clients.memory.set_shared_bytes(self.tracking.used_bytes() + script_bytes as usize);
        let scripting::Scripting { cache, functions, .. } = &self.scripting;
        let lua_bytes =
            cache.interpreter_bytes() + functions.interpreter_bytes() + functions.current().bytes() as u64;
        let evicted =
            self.process.memory_headroom.adjust(&self.keyspace, self.clients.memory.bytes() + lua_bytes);
        self.record_evictions(evicted);
        if let Some(warning) = self.process.import_monitor.check(evicted, self.clock.wall_ms()) {
            tracing::warn!("{warning}");
        }
    }

    /// Updates a client's share of `maxmemory-clients`, which may evict it or others. Returns whether it has a share.
    pub fn update_client_share(&self, client: &clients::Client, limit_bytes: u64) -> bool {
        self.clients.count_memory(client, limit_bytes, |evicted, bytes| {
            self.record_cut_off(evicted, events::action::Cause::ClientsMemory, bytes);
        })
    }

    /// As [`Self::update_client_share`], and evicts some keys if the clients take memory that the data has used. The
    /// caller holds no lock.
    pub fn count_client_memory(&self, client: &clients::Client, limit_bytes: u64) -> bool {
        let has_share = self.update_client_share(client, limit_bytes);
        let keyspace = &self.keyspace;
        if self.process.memory_headroom.reserve_for_clients(keyspace, self.clients.memory.bytes())
            && keyspace.is_over_limit()
            && self.clients.paused(self.clock.wall_ms()).is_none()
        {
            // The reserve never causes an error.
            let _ = keyspace.evict_for(keyspace.shard_map().any_shard(client.id), 0);
        }
        has_share
    }

    /// Follows the maintenance of a worker's shards: publishes its events, and does that worker's share of the work for
    /// client tracking.
    ///
    /// Costs almost nothing while no client subscribes to events or tracks. The caller holds no lock.
    pub fn finish_maintenance(&self, worker: usize, now_ms: u64) {
        if self.keyspace.has_events() {
            self.keyspace_events.publish_store_events(&self.keyspace);
        }
        if !self.tracking.needs_maintenance() {
            return;
        }
        let max_keys = self.config.load().tracking_table_max_keys;
        let mut pending = tracking::PendingInvalidations::default();
        self.tracking.collect_pending(&self.keyspace, &mut pending);
        self.tracking.maintain(
            &self.keyspace,
            worker,
            self.stats.workers.len(),
            usize::try_from(max_keys).unwrap_or(usize::MAX),
            &mut pending,
        );
        self.with_delivery(now_ms, |delivery| self.tracking.send_invalidations(&mut pending, None, delivery));
    }

    /// Sends the invalidations of keys that were changed outside of commands. The caller holds no lock.
    pub fn send_background_invalidations(&self, now_ms: u64) {
        if self.keyspace.has_modified_keys() {
            let mut pending = tracking::PendingInvalidations::default();
            self.tracking.collect_pending(&self.keyspace, &mut pending);
            self.with_delivery(now_ms, |delivery| {
                self.tracking.send_invalidations(&mut pending, None, delivery)
            });
        }
    }

    /// Performs one bounded step of the invalidations after a slot loss; returns whether more steps follow.
    ///
    /// Start only when no command runs on these slots any more. The caller holds no shard lock.
    pub fn invalidate_lost_slots(
        &self,
        is_lost: impl Fn(Slot) -> bool,
        progress: &mut tracking::SlotLoss,
    ) -> bool {
        if self.tracking.take_lost_keys(is_lost, progress) {
            return true;
        }
        let mut more = false;
        self.with_delivery(self.clock.wall_ms(), |delivery| {
            more = self.tracking.notify_slot_loss(progress, delivery)
        });
        more
    }

    /// Invalidates all keys of all tracking clients, because this node may miss later changes.
    pub fn invalidate_all_caches(&self) {
        if self.tracking.any() {
            let mut pending = tracking::PendingInvalidations::default();
            pending.invalidate_all();
            let now_ms = self.clock.wall_ms();
            self.with_delivery(now_ms, |delivery| {
                self.tracking.send_invalidations(&mut pending, None, delivery)
            });
        }
    }

    /// Invalidates keys that have changed on another node, for clients of the gateway.
    pub fn relay_invalidations(&self, kind: tracking::other_nodes::FeedKind, keys: &[&[u8]]) {
        self.with_delivery(self.clock.wall_ms(), |delivery| {
            self.tracking.relay(&self.keyspace, kind, keys, delivery);
        });
    }

    /// Invalidates all keys of the gateway clients in broadcasting mode.
    pub fn invalidate_gateway_broadcasts(&self) {
        self.with_delivery(self.clock.wall_ms(), |delivery| {
            self.tracking.invalidate_gateway_broadcasts(delivery);
        });
    }

    fn with_delivery(&self, now_ms: u64, run: impl FnOnce(&mut tracking::DeliveryContext<'_>)) {
        let limits = self.config.load().client_output_buffer_limit;
        run(&mut tracking::DeliveryContext {
            clients: &self.clients,
            users: &self.security.users,
            limits,
            now_ms,
            current_client: None,
        });
    }
}
