//! Errors of operations on the consensus itself: start, recovery and changes of the voters.

use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_table::ChangeError;

/// Reason that an operation on the consensus failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConsensusError {
    /// This node is the leader, so there is nothing to recover from.
    #[error("this node is the leader")]
    IsLeader,
    #[error("this node is not the leader")]
    NotLeader,
    #[error("this node was not elected leader in time")]
    NotElected,
    /// The slot table belongs to no cluster.
    #[error("this node has no slot table of a cluster")]
    NoCluster,
    #[error("the cluster is bootstrapped already")]
    AlreadyBootstrapped,
    /// Another node has recovered the cluster.
    #[error("another node has recovered the cluster")]
    AlreadyRecovered,
    #[error("too many recoveries; bootstrap a new cluster")]
    TooManyRecoveries,
    #[error("the slot table is invalid: {0}")]
    InvalidTable(String),
    #[error("the slot table cannot be recovered: {0}")]
    Rejected(ChangeError),
    #[error("the list of voters is empty")]
    NoVoters,
    #[error("no quorum of voters responds")]
    NoQuorum,
    /// Another change of the voters is in progress.
    #[error("another change of the voters is in progress")]
    Busy,
    /// No other voter is up to date enough to lead.
    #[error("no other voter is up to date enough to lead")]
    NoSuccessor,
    /// These nodes did not catch up with the log in time.
    #[error("{} did not catch up with the log", .0.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", "))]
    NotCaughtUp(Vec<NodeId>),
    /// This node did not take over the leadership in time.
    #[error("{0} did not take over the leadership")]
    NotTakenOver(NodeId),
    /// An error of openraft.
    #[error("raft failed: {0}")]
    Raft(String),
}

impl ConsensusError {
    /// Wraps an error of openraft.
    pub(crate) fn raft(error: impl ToString) -> Self {
        Self::Raft(error.to_string())
    }
}
