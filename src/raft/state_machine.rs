//! The slot table as openraft's state machine: applies committed changes in order and publishes
//! each version.
//!
//! Applying a change is a pure function, so all voters have the same table at the same log entry.
//! The published version never goes back within a process, even when Raft restarts in a later
//! generation.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias;
use openraft::{EntryPayload, OptionalSend};
use tokio::sync::watch;

use larder_cluster_rules::generation::Generation;
use larder_cluster_rules::slot_table::SlotTable;

use super::storage::{RaftStorage, TableSnapshotBuilder};
use super::types::{LogId, Membership, ProposalResponse, SnapshotMeta, TypeConfig};
use crate::state_file::StoredSnapshot;

/// openraft's snapshot type for the slot table.
pub(super) type RaftSnapshot = alias::SnapshotOf<TypeConfig, Arc<SlotTable>>;

/// The slot table and the last log entry applied to it.
pub(crate) struct TableStateMachine {
    storage: RaftStorage,
    generation: Generation,
    table: Arc<SlotTable>,
    applied: Option<LogId>,
    voters: Membership,
    published: watch::Sender<Arc<SlotTable>>,
}

impl TableStateMachine {
    /// Creates an empty table, which openraft fills from `storage`. `published` receives each
    /// version.
    pub(super) fn new(storage: RaftStorage, published: watch::Sender<Arc<SlotTable>>) -> Self {
        let generation = storage.generation();
        Self {
            storage,
            generation,
            table: Arc::default(),
            applied: None,
            voters: Membership::default(),
            published,
        }
    }

    fn publish(&self) {
        self.published.send_if_modified(|published| {
            let is_newer = published.full_version() < self.table.full_version();
            if is_newer {
                *published = Arc::clone(&self.table);
            }
            is_newer
        });
    }
}

/// Converts a stored snapshot to openraft's type.
pub(super) fn to_raft_snapshot(stored: StoredSnapshot) -> RaftSnapshot {
    RaftSnapshot {
        meta: stored.meta,
        snapshot: stored.table,
    }
}

impl RaftStateMachine<TypeConfig> for TableStateMachine {
    type SnapshotData = Arc<SlotTable>;
    type SnapshotBuilder = TableSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), io::Error> {
        Ok((self.applied, self.voters.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied = Some(entry.log_id);
            let outcome = match entry.payload {
                EntryPayload::Blank => None,
                EntryPayload::Normal(proposal) => {
                    Some(Arc::make_mut(&mut self.table).apply(&proposal.0))
                }
                EntryPayload::Membership(voters) => {
                    self.voters = Membership::new(self.applied, voters);
                    None
                }
            };
            // Published first: the proposer finds its change in the table when the response
            // arrives.
            self.publish();
            if let Some(responder) = responder {
                responder.send(ProposalResponse(outcome));
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        let meta = SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.voters.clone(),
        };
        let stored = StoredSnapshot {
            meta,
            table: Arc::clone(&self.table),
        };
        TableSnapshotBuilder {
            storage: self.storage.clone(),
            generation: self.generation,
            snapshot: stored,
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        table: Arc<SlotTable>,
    ) -> Result<(), io::Error> {
        let is_kept = self.storage.read(|state| {
            state
                .snapshot
                .as_ref()
                .is_some_and(|stored| stored.meta == *meta)
        });
        if !is_kept {
            let stored = StoredSnapshot {
                meta: meta.clone(),
                table: Arc::clone(&table),
            };
            self.storage
                .store_snapshot_durably(self.generation, stored)
                .await?;
        }
        self.table = table;
        self.applied = meta.last_log_id;
        self.voters = meta.last_membership.clone();
        self.publish();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        Ok(self
            .storage
            .read(|state| state.snapshot.clone())
            .map(to_raft_snapshot))
    }
}
