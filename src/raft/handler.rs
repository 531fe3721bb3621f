//! Incoming Raft messages: passed to openraft in their generation, or refused.

use super::network::{
    ELECTION_IN_PROGRESS, RaftMessage, RaftReply, RaftRequest, decode_message, encode_reply,
};
use super::{Consensus, ConsensusError};
use crate::state_file::StoredSnapshot;
use crate::state_machine::to_raft_snapshot;
use futures_util::future::BoxFuture;
use larder_cluster_rules::generation::Generation;
use openraft::raft::StreamAppendError;

impl Consensus {
    /// Handles a message from the [`super::RaftTransport`] of another node, and returns the
    /// response. Any bytes get a response.
    pub fn handle<'a>(&'a self, body: &'a [u8]) -> BoxFuture<'a, Vec<u8>> {
        Box::pin(async move {
            let reply = match decode_message(body) {
                Ok(message) => self
                    .dispatch(message)
                    .await
                    .unwrap_or_else(RaftReply::Refused),
                Err(error) => RaftReply::Refused(error.to_string()),
            };
            encode_reply(&reply)
        })
    }

    async fn dispatch(&self, message: RaftMessage) -> Result<RaftReply, String> {
        if message.to != self.id() {
            return Err("the message is for another node".to_owned());
        }

        if message.generation > self.generation() && message.request.is_from_leader() {
            self.join_generation(message.generation)
                .await
                .map_err(|error| error.to_string())?;
        }
        if message.generation != self.generation() {
            return Err(format!(
                "the message is of generation {}",
                message.generation
            ));
        }

        let raft = self.raft();
        let is_from_leader = message.request.is_from_leader();
        let leadership = message.request.leadership();

        // The contact is recorded before openraft sees the message, and `vote_reply` reads it after
        // openraft has voted. So no vote misses a contact (rule R4).
        let contacts = &self.shared.leader_contacts;
        if is_from_leader {
            contacts.record(leadership);
        }
        let vote_reply = |response| RaftReply::Vote {
            response,
            contact_age_ns: contacts.age_except(leadership).as_nanos() as u64,
        };

        let reply = match message.request {
            RaftRequest::Append(append) => {
                let appended = self.with_rng_seed(raft.append_entries(append)).await;
                appended.map(|result| RaftReply::Append(result.map_err(StreamAppendError::from)))
            }
            RaftRequest::PreVote(vote) => {
                let response = self.with_rng_seed(raft.pre_vote(vote)).await;
                // Checked afterwards, because the request may have waited for the write of a vote.
                let pause = self.shared.timing.election_timeout_min();
                if self.shared.storage.has_voted_within(pause) {
                    return Err(ELECTION_IN_PROGRESS.to_owned());
                }
                response.map(vote_reply)
            }
            RaftRequest::Vote(vote) => self.with_rng_seed(raft.vote(vote)).await.map(vote_reply),
            RaftRequest::Snapshot { vote, meta, table } => {
                let snapshot = to_raft_snapshot(StoredSnapshot { meta, table });
                let installed = self
                    .with_rng_seed(raft.install_full_snapshot(vote, snapshot))
                    .await;
                return self.note_leader_message(
                    is_from_leader,
                    installed
                        .map(RaftReply::Snapshot)
                        .map_err(|error| error.to_string()),
                );
            }
            RaftRequest::Transfer(transfer) => {
                let taken = self
                    .with_rng_seed(raft.handle_transfer_leader(transfer))
                    .await;
                return taken
                    .map(RaftReply::Transfer)
                    .map_err(|error| error.to_string());
            }
        };

        self.note_leader_message(is_from_leader, reply.map_err(|error| error.to_string()))
    }

    /// Notes a message of a leader, unless this node knows a later leader.
    fn note_leader_message(
        &self,
        is_from_leader: bool,
        reply: Result<RaftReply, String>,
    ) -> Result<RaftReply, String> {
        let is_late = matches!(
            &reply,
            Err(_) | Ok(RaftReply::Append(Err(StreamAppendError::HigherVote(_))))
        );
        if is_from_leader && !is_late {
            self.shared.contact.notify_one();
        }
        reply
    }

    /// Joins a later generation, which a leader or a slot table has announced. Votes in earlier
    /// generations become void. An earlier or the current generation changes nothing.
    ///
    /// # Errors
    /// The state of this node cannot be written.
    pub fn join_generation(
        &self,
        generation: Generation,
    ) -> BoxFuture<'_, Result<(), ConsensusError>> {
        Box::pin(async move {
            let _replacing = self.shared.replace_lock.lock().await;
            if generation <= self.generation() {
                return Ok(());
            }
            self.replace_core(generation, None).await
        })
    }
}
