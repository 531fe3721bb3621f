//! The snapshot of a cluster node: the reports of its progress, the fate of the file after the
//! load, and the slots that start from it after a crash.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;

use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::cluster::{new_runtime, settings};
use larder_base::slot::Slot;
use larder_base::text::counted;
use larder_cluster_node::node::Node;
use larder_cluster_node::slots::progress::{self, REPORT_PERIOD};
use larder_cluster_rules::absences::SnapshotProgress;
use larder_cluster_rules::saved_node::SavedNode;
use larder_cluster_rules::slot_set::SlotSet;
use larder_hub::Hub;
use larder_persistence::node_snapshots;
use larder_persistence::restart::{LoadedFile, RestoredNode};

/// A thread that tells the other nodes of the progress of a snapshot, until the value is dropped.
pub(crate) struct ProgressReports {
    _is_needed: oneshot::Sender<()>,
}

impl ProgressReports {
    /// Reports the load of the snapshot of `saved`. `clients` are the addresses that serve clients.
    pub(crate) fn of_load(
        hub: &Arc<Hub>,
        clients: &[SocketAddr],
        saved: SavedNode,
    ) -> Option<Self> {
        Self::start(hub, clients, saved, |hub| SnapshotProgress::Loading {
            bytes: hub.persistence.status().load.loaded_bytes,
        })
    }

    /// Reports the save at a shutdown.
    pub(crate) fn of_save(
        hub: &Arc<Hub>,
        clients: &[SocketAddr],
        saved: SavedNode,
    ) -> Option<Self> {
        Self::start(hub, clients, saved, |hub| SnapshotProgress::Saving {
            keys: hub.persistence.status().final_saved_keys.unwrap_or(0),
        })
    }

    fn start(
        hub: &Arc<Hub>,
        clients: &[SocketAddr],
        saved: SavedNode,
        progress: fn(&Hub) -> SnapshotProgress,
    ) -> Option<Self> {
        let (is_needed, released) = oneshot::channel();
        let hub = Arc::clone(hub);
        let clients = clients.to_vec();
        let report = async move {
            // Most snapshots need no report, and no connection.
            sleep(REPORT_PERIOD).await;
            let config = settings(&hub.config.load(), &clients)?;
            progress::report(&hub, &config, &saved, progress).await;
            anyhow::Ok(())
        };
        let warn = |error: anyhow::Error| {
            tracing::warn!("the other nodes do not learn the progress of the snapshot: {error:#}");
        };
        let run = move || {
            let until_released = async {
                tokio::select! {
                    biased;
                    _ = released => Ok(()),
                    result = report => result,
                }
            };
            new_runtime()
                .and_then(|runtime| runtime.block_on(until_released))
                .unwrap_or_else(warn);
        };
        let spawned = thread::Builder::new()
            .name("larder-progress".to_owned())
            .spawn(run);
        spawned.map_err(|error| warn(error.into())).ok()?;
        Some(Self {
            _is_needed: is_needed,
        })
    }
}

/// Loads the slots that start from a snapshot, as long as the node runs.
pub(crate) async fn restore_lost_slots(node: Arc<Node>) {
    loop {
        let load = node.ownership().next_snapshot_load().await;
        let hub = Arc::clone(node.hub());
        let slots = load.slots.clone();
        // A panic has been printed, and the slots have the keys until then.
        let _ = spawn_blocking(move || node_snapshots::restore(&hub, &slots)).await;
        node.ownership().end_snapshot_load(&load);
    }
}

/// A snapshot whose keys are loaded, before the cluster has decided on them.
pub(crate) struct LoadedSnapshot {
    node: SavedNode,
    file: LoadedFile,
    /// The number of keys in each slot.
    keys: Vec<(Slot, u64)>,
}

impl LoadedSnapshot {
    /// Call it before the node starts, because that purges keys.
    pub(crate) fn new(hub: &Hub, restored: RestoredNode) -> Self {
        let RestoredNode { node, file } = restored;
        let keys = SlotSet::all()
            .iter()
            .map(|slot| (slot, hub.keyspace.slot_len(slot) as u64))
            .collect();
        Self { node, file, keys }
    }

    /// Removes the file once the slot table lists this process: no later process can use it, and
    /// the next one needs its room. A file with keys that the cluster has not taken is kept.
    pub(crate) async fn release(self, node: Arc<Node>) {
        if node.ownership().predecessor().is_none() {
            return self
                .file
                .keep("it belongs to another node or cluster, so its keys are discarded");
        }
        let mut tables = node.ownership().subscribe();
        while node.ownership().predecessor().is_some() {
            if tables.changed().await.is_err() {
                return;
            }
        }
        // After a stop, the file may be the next snapshot.
        if node.hub().cluster.router.is_stopped() {
            return;
        }
        let table = node.ownership().table();
        let lost = self.keys_in(&self.node.lost_slots(&table));
        let untraced = self.keys_in(&self.node.untraced_slots(&table));
        if lost > 0 {
            self.file.keep(&format!(
                "the cluster did not take {} of it, because their slots went on without this node; \
                `larder import` loads the file, also over newer values",
                counted(lost, "key")
            ));
        } else if untraced > 0 {
            self.file.keep(&format!(
                "the slots of {} have moved twice since; the file is needless unless `larder status` reports lost keys",
                counted(untraced, "key")
            ));
        } else {
            // This thread must go on installing slot tables.
            let handle = self.file.remove(node.hub());
            spawn_blocking(move || drop(handle));
        }
    }

    fn keys_in(&self, slots: &SlotSet) -> u64 {
        self.keys
            .iter()
            .filter(|(slot, _)| slots.contains(*slot))
            .map(|(_, keys)| keys)
            .sum()
    }
}
