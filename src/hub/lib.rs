//! The services that all connections of a process share. It has no sockets and no commands.
//!
//! ```text
//! clients/         connected clients, their outboxes, blocked clients
//! pubsub/          subscriptions, keyspace notifications, queue of messages for other nodes
//! tracking/        client-side caching: tracked keys and invalidations
//! scripting/       script cache, function libraries, running scripts
//! cluster/         routing, node status and counters of the cluster
//! security/        users, certificates, ACL LOG and the audit log
//! stats/           the workers' counters, and the statistics of INFO, SLOWLOG, LATENCY and HOTKEYS
//! events/          the log of events for operators
//! overview/        the types of the overview, and the mailbox through which viewers ask for it
//! cache/           prefix rules, running purges, and the shapes of keys under GUARD
//! memory/          the memory of the process beside its data, and the allocator
//! mailboxes/       requests to the threads for snapshots, replication and shutdown, and their progress
//! replication      the progress of the replicas, and the rule that releases a held reply
//! health           the health status of this server or its cluster
//! process          identity of this process
//! ```
#![warn(unreachable_pub)]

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
pub mod replication;
pub mod scripting;
pub mod security;
pub mod stats;
pub mod thresholds;
pub mod tracking;

use std::sync::Arc;

use larder_base::clock::Clock;
use larder_config::store::ConfigStore;
use larder_store::keyspace::Keyspace;
use larder_store::staging::Staging;

/// Handles to all shared services. A method that needs several of them is in the module of its
/// subject.
pub struct Hub {
    pub config: Arc<ConfigStore>,
    pub clock: Clock,
    pub keyspace: Arc<Keyspace>,
    /// The large collections that clients have sent in part.
    pub staging: Staging,
    pub keyspace_events: Arc<pubsub::keyspace_events::EventDispatcher>,
    pub rules: cache::rules::Rules,
    pub key_shapes: cache::key_shapes::KeyShapes,
    pub clients: clients::Clients,
    pub write_order: clients::write_order::WriteOrder,
    pub pubsub: Arc<pubsub::PubSub>,
    pub tracking: tracking::Tracking,
    pub scripting: scripting::Scripting,
    pub purges: cache::purge::PurgeQueue,
    pub overviews: overview::service::OverviewService,
    /// Empty without cluster support.
    pub cluster: cluster::ClusterHandle,
    pub settings_installer: &'static dyn cluster::settings::SettingsInstaller,
    pub sentinel: cluster::sentinel::Sentinel,
    pub replication: replication::Replication,
    pub persistence: mailboxes::persistence::Persistence,
    pub security: security::Security,
    pub stats: stats::Stats,
    pub events: events::EventLog,
    pub process: process::ProcessState,
    pub shutdown_signal: mailboxes::shutdown_signal::ShutdownSignal,
}
