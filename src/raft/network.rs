//! Raft messages: openraft's requests and responses, encoded with postcard and carried by a
//! [`RaftTransport`].
//!
//! A message names its sender, its receiver and the Raft generation. A message that is malformed,
//! inconsistent, or meant for another node or generation is refused and never reaches openraft.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, StreamAppendError,
    StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::TypeConfigExt;
use openraft::{EmptyNode, Instant, OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use postcard::{DeserializerError, UnexpectedEnd};
use serde::{Deserialize, Serialize};

use crate::limits::{RAFT_LOG_BATCH, RAFT_MESSAGE_MAX_BYTES};
use larder_cluster_rules::generation::{Generation, Term};
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_table::SlotTable;

use super::types::{LogId, SnapshotMeta, TypeConfig, Vote};
use crate::RaftInner;
use crate::leader_contacts::Leadership;
use crate::state_file::{TERM_AND_INDEX_MAX, is_in_range, is_valid_entry};
use crate::state_machine::RaftSnapshot;

/// Speed at which a long message still arrives before its timeout.
const SLOW_PATH_BYTES_PER_MS: usize = 1024;
/// Least time for a voter to store entries or a snapshot. If its disk takes longer, the leader
/// sends them again, and the voter answers when they are stored.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for a voter to store its vote. A request for it is not repeated within a term, and a late
/// vote still counts. The wait does not delay the next election.
const VOTE_TIMEOUT: Duration = Duration::from_secs(600);
/// Reason that a voter takes no part in a pre-vote.
pub(super) const ELECTION_IN_PROGRESS: &str = "an election is in progress";

/// Future of the response to a Raft message, see [`RaftTransport::call`].
pub type TransportFuture = Pin<Box<dyn Future<Output = Result<Vec<u8>, TransportError>> + Send>>;

/// Any reason that a Raft message got no response.
pub(crate) type TransportError = Box<dyn std::error::Error + Send + Sync>;

/// Carries Raft messages to other nodes.
pub trait RaftTransport: Send + Sync + 'static {
    /// Delivers `body` to [`super::Consensus::handle`] on node `to`, and returns the response
    /// within `timeout`. After an error the message may have been handled or not.
    fn call(&self, to: NodeId, body: Vec<u8>, timeout: Duration) -> TransportFuture;
}

/// A request with its sender, receiver and generation.
#[derive(Serialize, Deserialize)]
pub struct RaftMessage {
    /// Log entries and terms are comparable only within a generation.
    pub generation: Generation,
    pub from: NodeId,
    pub to: NodeId,
    pub request: RaftRequest,
}

/// A request to another voter.
#[derive(Serialize, Deserialize)]
pub enum RaftRequest {
    Append(AppendEntriesRequest<TypeConfig>),
    PreVote(VoteRequest<TypeConfig>),
    Vote(VoteRequest<TypeConfig>),
    Snapshot {
        vote: Vote,
        meta: SnapshotMeta,
        table: Arc<SlotTable>,
    },
    Transfer(TransferLeaderRequest<TypeConfig>),
}

/// Response to the request in a [`RaftMessage`].
#[derive(Serialize, Deserialize)]
pub enum RaftReply {
    /// It has no hint for a conflict, because the log is short enough for the leader to search it.
    Append(StreamAppendResult<TypeConfig>),
    Vote {
        response: VoteResponse<TypeConfig>,
        /// Time since the last contact with an earlier leader of which the voter knows (R4).
        contact_age_ns: u64,
    },
    Snapshot(SnapshotResponse<TypeConfig>),
    Transfer(TransferLeaderResponse<TypeConfig>),
    /// The request had no effect, for this reason.
    Refused(String),
}

impl RaftRequest {
    /// Whether only a leader sends this request.
    pub(crate) fn is_from_leader(&self) -> bool {
        matches!(self, Self::Append(_) | Self::Snapshot { .. })
    }

    /// openraft's name for the request.
    fn kind(&self) -> RPCTypes {
        match self {
            Self::Append(_) => RPCTypes::AppendEntries,
            Self::PreVote(_) | Self::Vote(_) => RPCTypes::Vote,
            Self::Snapshot { .. } => RPCTypes::InstallSnapshot,
            Self::Transfer(_) => RPCTypes::TransferLeader,
        }
    }

    /// The time that the receiver gets for its disk; `None` if it has nothing to write.
    fn write_timeout(&self) -> Option<Duration> {
        match self {
            Self::PreVote(_) => None,
            Self::Append(append) if append.entries.is_empty() => None,
            Self::Append(_) | Self::Snapshot { .. } | Self::Transfer(_) => Some(STORE_TIMEOUT),
            Self::Vote(_) => Some(VOTE_TIMEOUT),
        }
    }

    /// The leadership that the sender has or asks for.
    pub(crate) fn leadership(&self) -> Leadership {
        let vote = match self {
            Self::Append(append) => &append.vote,
            Self::Vote(request) | Self::PreVote(request) => &request.vote,
            Self::Snapshot { vote, .. } => vote,
            Self::Transfer(request) => request.from_leader(),
        };
        (Term(vote.leader_id.term), vote.leader_id.node_id)
    }

    /// Whether the request is consistent. openraft relies on that.
    fn is_valid(&self, from: NodeId) -> bool {
        match self {
            Self::Append(append) => {
                let mut last = append.prev_log_id;
                for entry in &append.entries {
                    let next = last.map_or(0, |last| last.index.saturating_add(1));
                    let follows = entry.log_id.index == next && Some(entry.log_id) > last;
                    let is_valid = follows
                        && is_valid_entry(entry)
                        && entry.log_id.leader_id <= append.vote.leader_id;
                    if !is_valid {
                        return false;
                    }
                    last = Some(entry.log_id);
                }

                let knows = |id: &Option<LogId>| {
                    id.is_none_or(|id| is_in_range(&id) && id.leader_id <= append.vote.leader_id)
                };
                is_leader_vote(&append.vote, from)
                    && append.entries.len() <= RAFT_LOG_BATCH
                    && knows(&append.prev_log_id)
                    && knows(&append.leader_commit)
            }
            Self::Vote(request) | Self::PreVote(request) => {
                !request.vote.committed
                    && request.vote.leader_id.term <= TERM_AND_INDEX_MAX
                    && request.vote.leader_id.node_id == from
                    && request.last_log_id.is_none_or(|id| is_in_range(&id))
            }
            Self::Snapshot { vote, meta, table } => {
                is_leader_vote(vote, from)
                    && meta
                        .last_log_id
                        .is_some_and(|id| is_in_range(&id) && id.leader_id <= vote.leader_id)
                    && *meta.last_membership.log_id() <= meta.last_log_id
                    && table.validate().is_ok()
            }
            Self::Transfer(request) => is_leader_vote(request.from_leader(), from),
        }
    }
}

fn is_leader_vote(vote: &Vote, node: NodeId) -> bool {
    vote.committed && vote.leader_id.term <= TERM_AND_INDEX_MAX && vote.leader_id.node_id == node
}

/// Reason that a Raft message is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The message has so many bytes.
    #[error("the message is too long: {0} bytes")]
    TooLong(usize),
    #[error("the message cannot be decoded: {0}")]
    Undecodable(DeserializerError<UnexpectedEnd, Infallible>),
    /// The parts of the message contradict each other.
    #[error("the message is inconsistent")]
    Inconsistent,
}

/// Decodes a message. Never panics, whatever the bytes.
///
/// # Errors
/// The bytes are not a message, or the message is inconsistent.
pub(super) fn decode_message(body: &[u8]) -> Result<RaftMessage, MessageError> {
    if body.len() > RAFT_MESSAGE_MAX_BYTES {
        return Err(MessageError::TooLong(body.len()));
    }
    let (message, rest): (RaftMessage, _) =
        postcard::take_from_bytes(body).map_err(MessageError::Undecodable)?;
    if !rest.is_empty() || !message.request.is_valid(message.from) {
        return Err(MessageError::Inconsistent);
    }
    Ok(message)
}

/// Checks whether a voter would accept `body`. Never panics, whatever the bytes.
///
/// # Errors
/// The reason to refuse the message.
pub fn check(body: &[u8]) -> Result<(), MessageError> {
    decode_message(body).map(|_| ())
}

pub(super) fn encode_reply(reply: &RaftReply) -> Vec<u8> {
    postcard::to_vec(reply).unwrap_or_default()
}

/// Creates a client for each other voter.
pub(super) struct PeerClientFactory {
    pub shared: Arc<RaftInner>,
    pub generation: Generation,
}

impl RaftNetworkFactory<TypeConfig> for PeerClientFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, _node: &EmptyNode) -> PeerClient {
        PeerClient {
            shared: Arc::clone(&self.shared),
            generation: self.generation,
            to: target,
        }
    }
}

/// Sends Raft requests to one voter.
pub(super) struct PeerClient {
    shared: Arc<RaftInner>,
    generation: Generation,
    to: NodeId,
}

type NetworkError = RPCError<TypeConfig>;

impl PeerClient {
    async fn call(
        &self,
        request: RaftRequest,
        option: &RPCOption,
    ) -> Result<RaftReply, NetworkError> {
        let message = RaftMessage {
            generation: self.generation,
            from: self.shared.id,
            to: self.to,
            request,
        };
        let body = postcard::to_vec(&message).map_err(unreachable_error)?;

        // An entry that never arrives in time would keep all later ones from being committed.
        let transmission = Duration::from_millis((body.len() / SLOW_PATH_BYTES_PER_MS) as u64);
        let write_timeout = message.request.write_timeout();
        // The next heartbeat waits for this one. So the followers of a leader that gets no answers
        // in time hear it too rarely, and elect another.
        let timeout = write_timeout
            .unwrap_or(self.shared.timing.node_timeout())
            .max(option.soft_ttl())
            .max(transmission);

        let began = TypeConfig::now();
        let reply =
            tokio::time::timeout(timeout, self.shared.transport.call(self.to, body, timeout)).await;
        let Ok(reply) = reply else {
            return Err(Timeout {
                action: message.request.kind(),
                id: self.shared.id,
                target: self.to,
                timeout,
            }
            .into());
        };

        let answer = reply.map_err(unreachable_error)?;
        // The time of a request with a write includes the voter's disk, so it is no round trip.
        if write_timeout.is_none() {
            self.shared.round_trips.record(self.to, began.elapsed());
        }

        match postcard::from_bytes(&answer) {
            Ok(RaftReply::Refused(reason)) => Err(unreachable_error(reason)),
            Ok(reply) => Ok(reply),
            Err(error) => Err(unreachable_error(format!("invalid reply: {error}"))),
        }
    }

    /// The vote that makes this leader step down, when the voter has answered with a higher one.
    ///
    /// If that vote names this node, it is for another process with a copy of this node's directory
    /// (rule R17). openraft would adopt it, and lead that term without an election. So it is
    /// replaced by an uncommitted vote for the voter, in the same term.
    fn deposing_vote(&self, higher: Vote) -> Vote {
        if higher.leader_id.node_id == self.shared.id {
            Vote::new(higher.leader_id.term, self.to)
        } else {
            higher
        }
    }
}

/// Reports every failure except a timeout as unreachable: openraft then waits before the next
/// attempt.
fn unreachable_error(reason: impl ToString) -> NetworkError {
    Unreachable::new(&io::Error::other(reason.to_string())).into()
}

fn unexpected_reply() -> NetworkError {
    unreachable_error("unexpected reply")
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = Arc<SlotTable>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, NetworkError> {
        match self.call(RaftRequest::Append(rpc), &option).await? {
            RaftReply::Append(Err(StreamAppendError::HigherVote(higher))) => Ok(Err(
                StreamAppendError::HigherVote(self.deposing_vote(higher)).into(),
            )),
            RaftReply::Append(reply) => Ok(reply.map_err(AppendError::from)),
            _ => Err(unexpected_reply()),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, NetworkError> {
        match self.call(RaftRequest::Vote(rpc), &option).await? {
            RaftReply::Vote {
                response,
                contact_age_ns,
            } => {
                // Only the voters of the quorum matter. One that refuses may still hear a leader
                // that has no quorum.
                if response.vote_granted {
                    self.shared
                        .leader_contacts
                        .record_age(Duration::from_nanos(contact_age_ns));
                }
                Ok(response)
            }
            _ => Err(unexpected_reply()),
        }
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, NetworkError> {
        let pause = self.shared.timing.election_timeout_min();
        if self.shared.storage.has_voted_within(pause) {
            return Err(unreachable_error(ELECTION_IN_PROGRESS));
        }
        match self.call(RaftRequest::PreVote(rpc), &option).await? {
            RaftReply::Vote { response, .. } => Ok(response),
            _ => Err(unexpected_reply()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let request = RaftRequest::Snapshot {
            vote,
            meta: snapshot.meta,
            table: snapshot.snapshot,
        };
        match self.call(request, &option).await? {
            RaftReply::Snapshot(reply) if reply.vote > vote => {
                Ok(SnapshotResponse::new(self.deposing_vote(reply.vote)))
            }
            RaftReply::Snapshot(reply) => Ok(reply),
            _ => Err(unexpected_reply().into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, NetworkError> {
        match self.call(RaftRequest::Transfer(rpc), &option).await? {
            RaftReply::Transfer(reply) => Ok(reply),
            _ => Err(unexpected_reply()),
        }
    }
}
