//! Bounds the log in bytes. openraft counts only entries, and a client decides how large a change
//! of settings is.
//!
//! Each voter drops the applied entries as soon as its log has [`RAFT_SNAPSHOT_BYTES`]. Entries
//! that cannot be committed stay, so the leader also holds back proposals while its log is too
//! long. Settings are held back first, which leaves room for the changes of a failover. A follower
//! has no more entries than the leader, except for those that it is about to drop.

use openraft::ServerState;

use crate::limits::{RAFT_ENTRY_MAX_BYTES, RAFT_LOG_FULL_BYTES, RAFT_SNAPSHOT_BYTES};
use larder_cluster_rules::slot_table::TableChange;
use larder_cluster_rules::slot_table::settings::SETTINGS_MAX_BYTES;

use crate::Consensus;
use crate::storage::RaftStorage;
use crate::types::{LogId, Metrics, Raft};

const _: () = assert!(SETTINGS_MAX_BYTES < RAFT_ENTRY_MAX_BYTES);

/// The state for which a snapshot or a purge was last requested.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Compaction {
    applied: Option<LogId>,
    snapshot: Option<LogId>,
}

impl Compaction {
    /// Takes the next step towards a short log. Call it after each change of the metrics.
    pub(crate) async fn advance(&mut self, raft: &Raft, metrics: &Metrics, storage: &RaftStorage) {
        let present = Self {
            applied: metrics.last_applied,
            snapshot: metrics.snapshot,
        };
        // Each request makes openraft report its metrics, so a repeated one would cause a busy
        // loop.
        if present == *self || storage.log_bytes() < RAFT_SNAPSHOT_BYTES {
            return;
        }
        // The requests fail only if Raft has stopped, which the metrics show.
        if let Some(snapshot) = present.snapshot {
            let _ = raft.trigger().purge_log(snapshot.index).await;
        }
        if present.applied > present.snapshot {
            let _ = raft.trigger().snapshot().await;
        }
        *self = present;
    }
}

impl Consensus {
    /// Waits for at most a commit timeout until the log has room for `change`, or this node no
    /// longer leads. Returns whether one of them has happened.
    pub(crate) async fn wait_for_room(&self, change: &TableChange) -> bool {
        let full_bytes = match change {
            TableChange::SetSettings(_) => RAFT_SNAPSHOT_BYTES,
            _ => RAFT_LOG_FULL_BYTES,
        };
        let storage = &self.shared.storage;
        self.wait_for_metrics(|metrics| {
            metrics.state != ServerState::Leader || storage.log_bytes() < full_bytes
        })
        .await
    }
}
