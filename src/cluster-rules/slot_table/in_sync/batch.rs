//! Proposals of several primaries that make one version of the slot table.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ReplicaChange;
use crate::id::{NodeId, NodeProcess};
use crate::slot_table::{ChangeError, SlotTable, TableChange, TableVersion};

/// At most one proposal of each kind for each primary, because a decision voids only the proposals
/// of later versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    in_sync: BTreeMap<NodeId, InSyncProposal>,
    hand_overs: BTreeMap<NodeId, HandOverProposal>,
}

/// See [`TableChange::SetInSync`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct InSyncProposal {
    incarnation: u64,
    changes: Vec<ReplicaChange>,
    known: TableVersion,
}

/// See [`TableChange::HandOver`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct HandOverProposal {
    incarnation: u64,
    to: NodeId,
    slots: Vec<(u16, u16)>,
    known: TableVersion,
}

impl Batch {
    /// Adds a change. Returns it instead if it is of another kind, or its primary has such a
    /// proposal here already.
    pub fn add(&mut self, change: TableChange) -> Option<TableChange> {
        match change {
            TableChange::SetInSync {
                id,
                incarnation,
                changes,
                known,
            } if !self.in_sync.contains_key(&id) => {
                let proposal = InSyncProposal {
                    incarnation,
                    changes,
                    known,
                };
                self.in_sync.insert(id, proposal);
            }
            TableChange::HandOver {
                id,
                incarnation,
                to,
                slots,
                known,
            } if !self.hand_overs.contains_key(&id) => {
                let proposal = HandOverProposal {
                    incarnation,
                    to,
                    slots,
                    known,
                };
                self.hand_overs.insert(id, proposal);
            }
            other => return Some(other),
        }
        None
    }

    /// Whether commands may wait for it, because their slots are paused.
    pub fn has_hand_over(&self) -> bool {
        !self.hand_overs.is_empty()
    }

    /// Whether replies may wait for it, because it removes a replica.
    pub fn has_removal(&self) -> bool {
        self.in_sync
            .values()
            .flat_map(|proposal| &proposal.changes)
            .any(|change| !change.joins)
    }
}

impl SlotTable {
    /// Succeeds if any proposal does.
    pub(crate) fn apply_batch(&mut self, batch: &Batch) -> Result<(), ChangeError> {
        let mut result = Err(ChangeError::NoChange);
        for (&id, proposal) in &batch.in_sync {
            let primary = NodeProcess {
                id,
                incarnation: proposal.incarnation,
            };
            result = result.or(self.set_in_sync(primary, &proposal.changes, proposal.known));
        }

        // These come last. An outdated proposal of a new owner would otherwise count as a part of
        // the same decision.
        for (&id, proposal) in &batch.hand_overs {
            let primary = NodeProcess {
                id,
                incarnation: proposal.incarnation,
            };
            let outcome = self.hand_over(primary, proposal.to, &proposal.slots, proposal.known);
            result = result.or(outcome);
        }

        result
    }
}
