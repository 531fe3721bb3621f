//! Type parameters of openraft, with short names for its types. Code outside this crate uses only
//! [`super::Consensus`].

use std::fmt;

use openraft::EmptyNode;
use openraft::type_config::alias;
use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt_tokio::TokioRuntime;
use serde::{Deserialize, Serialize};

use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_table::{ChangeResult, TableChange};

use crate::state_machine::TableStateMachine;

/// The tokio runtime with election timeouts from a seed, so that simulations are reproducible.
pub(super) type RaftRuntime = DeterministicRng<TokioRuntime>;

openraft::declare_raft_types!(
    /// Types of the Raft log and of the runtime.
    pub TypeConfig:
        D = Proposal,
        R = ProposalResponse,
        NodeId = NodeId,
        Node = EmptyNode,
        AsyncRuntime = RaftRuntime,
);

pub(super) type Raft = openraft::Raft<TypeConfig, TableStateMachine>;
pub(super) type LogId = alias::LogIdOf<TypeConfig>;
pub(super) type Vote = alias::VoteOf<TypeConfig>;
pub(super) type Entry = alias::EntryOf<TypeConfig>;
pub(super) type Membership = alias::StoredMembershipOf<TypeConfig>;
pub(super) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
/// A time of the runtime, on which openraft's timers run.
pub(super) type RaftInstant = alias::InstantOf<TypeConfig>;
pub(super) type Metrics = openraft::RaftMetrics<TypeConfig>;

/// A slot table change as a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal(pub TableChange);

impl fmt::Display for Proposal {
    /// Writes only the kind of the change. A table or a list of members is too long for a log line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match &self.0 {
            TableChange::Bootstrap { .. } => "bootstrap",
            TableChange::Join(_) => "join",
            TableChange::Leave { .. } => "leave",
            TableChange::SetMemberState { .. } => "set member state",
            TableChange::SetReplicas(_) => "set replicas",
            TableChange::SetInSync { .. } => "set in-sync members",
            TableChange::HandOver { .. } => "hand over slots",
            TableChange::Batch(_) => "batch",
            TableChange::Recover { .. } => "recover",
            TableChange::SetAbsent(_) => "set absent",
            TableChange::EndWait { .. } => "end wait",
            TableChange::Place(_) => "place",
            TableChange::SetSettings(_) => "set settings",
            TableChange::Diagnose(_) => "diagnose",
            TableChange::PlaceDatabase(_) => "place database",
            TableChange::MoveDatabase { .. } => "move database",
            TableChange::Resume { .. } => "resume",
        })
    }
}

/// Result of an applied log entry; `None` for entries that do not change the table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposalResponse(pub Option<ChangeResult>);
