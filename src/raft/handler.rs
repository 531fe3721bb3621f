//! Incoming Raft messages: passed to openraft in their generation, or refused.

use std::error::Error;

use super::network::{ELECTION_IN_PROGRESS, RaftReply, RaftRequest, decode_message, encode_reply};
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
            let reply = self.dispatch(body).await;
            encode_reply(&reply.unwrap_or_else(|reason| RaftReply::Refused(reason.to_string())))
        })
    }

    /// An error is the reason to refuse the message.
    async fn dispatch(&self, body: &[u8]) -> Result<RaftReply, Box<dyn Error + Send + Sync>> {
        let message = decode_message(body)?;
        if message.to != self.id() {
            return Err("the message is for another node".into());
        }

        if message.generation > self.generation() && message.request.is_from_leader() {
            self.join_generation(message.generation).await?;
        }
        if message.generation != self.generation() {
            return Err(format!("the message is of generation {}", message.generation).into());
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
                let appended = self.with_rng_seed(raft.append_entries(append)).await?;
                RaftReply::Append(appended.map_err(StreamAppendError::from))
            }
            RaftRequest::PreVote(vote) => {
                let response = self.with_rng_seed(raft.pre_vote(vote)).await;
                // Checked afterwards, because the request may have waited for the write of a vote.
                let pause = self.shared.timing.election_timeout_min();
                if self.shared.storage.has_voted_within(pause) {
                    return Err(ELECTION_IN_PROGRESS.into());
                }
                vote_reply(response?)
            }
            RaftRequest::Vote(vote) => vote_reply(self.with_rng_seed(raft.vote(vote)).await?),
            RaftRequest::Snapshot { vote, meta, table } => {
                let snapshot = to_raft_snapshot(StoredSnapshot { meta, table });
                let installing = self.with_rng_seed(raft.install_full_snapshot(vote, snapshot));
                RaftReply::Snapshot(installing.await?)
            }
            RaftRequest::Transfer(transfer) => {
                let taking = self.with_rng_seed(raft.handle_transfer_leader(transfer));
                RaftReply::Transfer(taking.await?)
            }
        };

        // The message of a leader is noted, unless this node knows a later leader.
        let is_late = matches!(
            reply,
            RaftReply::Append(Err(StreamAppendError::HigherVote(_)))
        );
        if is_from_leader && !is_late {
            self.shared.contact.notify_one();
        }
        Ok(reply)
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
