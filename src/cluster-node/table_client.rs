//! Client for the cluster's slot table: submits changes to the leader, and fetches and receives
//! newer tables.
//!
//! Each node can submit changes. The Raft leader commits them, and sends the new table to all
//! members. A node that missed a table learns of it by gossip or with its next lease, and fetches
//! it.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::gossip::membership::Gossip;
use crate::leader_hint::LeaderHint;
use crate::rpc::abridged;
use crate::rpc::batches::Batches;
use crate::rpc::client::RpcClient;
use crate::rpc::message::{RpcRequest, RpcResponse};
use crate::slots::ownership::SlotOwnership;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_table::{
    ChangeError, FullVersion, SlotTable, TableChange, TableVersion,
};
use larder_hub::Hub;
use larder_raft::{Consensus, ProposeError};

/// Time limit for finding the leader.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a retry.
const RETRY: Duration = Duration::from_millis(20);
/// Time for a committed table to arrive, before this node asks for it.
const ARRIVAL: Duration = RETRY.saturating_mul(10);

/// Reason that a submitted change has no new table version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// The slot table does not allow the change.
    #[error("{0}")]
    Rejected(ChangeError),
    /// No leader responded in time. The change may still be committed.
    #[error("no leader responded; the change may still be applied")]
    NoLeader,
}

/// Submits changes and receives tables; see the module.
pub struct TableClient {
    pub(super) own_id: NodeId,
    pub(super) hub: Arc<Hub>,
    pub(super) rpc: Arc<RpcClient>,
    pub(super) gossip: Gossip,
    pub(super) consensus: Consensus,
    pub(super) ownership: Arc<SlotOwnership>,
    /// The hint that finds the leader.
    pub(super) leader_hint: LeaderHint,
    pub(super) batches: Arc<Batches>,
}

impl TableClient {
    /// Returns the leader that Raft knows, or else the hint, or else any node that may know more.
    pub(crate) fn probable_leader(&self) -> Option<NodeId> {
        let leader = self.consensus.status().borrow().leader;
        leader.or_else(|| {
            self.leader_hint.leader_or_any(|| {
                let members = self.member_ids();
                let view = self.gossip.view().borrow().clone();
                if members.is_empty() {
                    view.alive().map(|peer| peer.id).collect()
                } else {
                    members
                }
            })
        })
    }

    /// Returns a node that may relay a request to `leader`.
    pub(crate) fn next_relay(&self, leader: NodeId) -> Option<NodeId> {
        self.leader_hint.next_relay(leader, || self.member_ids())
    }

    fn member_ids(&self) -> Vec<NodeId> {
        self.ownership
            .newest()
            .present()
            .map(|member| member.id)
            .collect()
    }

    fn remote_leader(&self) -> Option<NodeId> {
        self.probable_leader()
            .filter(|leader| *leader != self.own_id)
    }

    /// Submits a change to the leader, wherever it is. Returns the version of the slot table that
    /// includes the change.
    ///
    /// # Errors The change was rejected, or its outcome is unknown.
    pub async fn submit(&self, change: TableChange) -> Result<TableVersion, SubmitError> {
        let deadline = self.hub.run_time() + SUBMIT_TIMEOUT;
        while self.hub.run_time() < deadline {
            // A former voter may campaign for ever without knowing it. So this node proposes only
            // as the leader.
            if self.consensus.status().borrow().is_leader {
                match self.batches.propose(&self.consensus, change.clone()).await {
                    Ok(result) => return result.map_err(SubmitError::Rejected),
                    Err(ProposeError::Lost | ProposeError::Timeout) => {
                        return Err(SubmitError::NoLeader);
                    }
                    Err(ProposeError::NotLeader { leader }) => {
                        self.leader_hint.set_leader(self.own_id, leader)
                    }
                }
            }
            if let Some(leader) = self.remote_leader() {
                match self.send_proposal(leader, &change).await {
                    Some(RpcResponse::Proposed(result)) => {
                        return result.map_err(SubmitError::Rejected);
                    }
                    Some(RpcResponse::NotLeader(hint)) => self.leader_hint.set_leader(leader, hint),
                    Some(_) => return Err(SubmitError::NoLeader),
                    None => self.leader_hint.set_leader(leader, None),
                }
            }
            sleep(RETRY).await;
        }
        Err(SubmitError::NoLeader)
    }

    /// Like [`Self::submit`], but returns `None` if the slot table has the change already.
    pub(crate) async fn ensure(
        &self,
        change: TableChange,
    ) -> Result<Option<TableVersion>, SubmitError> {
        match self.submit(change).await {
            Err(SubmitError::Rejected(ChangeError::NoChange)) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Sends a change to the leader, or through another voter if the leader is unreachable (R11). A
    /// primary keeps its lease in that case, and its replies would wait for the leader's replicas
    /// until the path is back.
    async fn send_proposal(&self, leader: NodeId, change: &TableChange) -> Option<RpcResponse> {
        let request = RpcRequest::Propose(change.clone());
        match self.rpc.ask(leader, &request, RESPONSE_TIMEOUT).await {
            Ok(response) => return Some(response),
            Err(error) => tracing::debug!("cannot submit a slot table change: {error}"),
        }
        let relay = self.leader_hint.relay().filter(|relay| *relay != leader)?;
        let request = RpcRequest::RelayProposal(change.clone());
        self.rpc.ask(relay, &request, RESPONSE_TIMEOUT).await.ok()
    }

    /// Waits until this node has a table of `version` or later. Stops waiting soon, as the table
    /// may never arrive.
    pub(crate) async fn wait_for_version(&self, version: TableVersion) {
        let mut tables = self.ownership.subscribe();
        let wait = tables.wait_for(|table| table.version >= version);
        if timeout(ARRIVAL, wait).await.is_err() {
            self.refresh().await;
        }
    }

    /// Sends this node's table to the present members, and waits until each has it or has failed to
    /// respond. Those get it with their next lease.
    pub(crate) async fn share(&self) {
        let table = self.ownership.table();
        let encoded: Arc<[u8]> = abridged::encode(&table, Some(table.full_version())).into();
        let limit = RESPONSE_TIMEOUT;
        let mut requests = JoinSet::new();
        for id in table
            .present()
            .map(|member| member.id)
            .filter(|id| *id != self.own_id)
        {
            let rpc = Arc::clone(&self.rpc);
            let encoded = Arc::clone(&encoded);
            let table = Arc::clone(&table);
            requests.spawn(async move {
                let reply = rpc.call(id, &RpcRequest::ShareTable, &encoded, limit).await;
                // The member lacks some of the settings.
                if reply.is_ok_and(|reply| reply.response == RpcResponse::Malformed) {
                    let whole = abridged::encode(&table, None);
                    drop(rpc.call(id, &RpcRequest::ShareTable, &whole, limit).await);
                }
            });
        }
        requests.join_all().await;
    }

    /// Asks the probable leader for a newer table.
    pub(crate) async fn refresh(&self) {
        if let Some(leader) = self.remote_leader() {
            self.fetch(leader, self.ownership.newest().full_version())
                .await;
        }
        sleep(RETRY).await;
    }

    /// Asks a node for a table later than `newer_than`, and [receives](Self::receive) it.
    pub(crate) async fn fetch(&self, from: NodeId, newer_than: FullVersion) {
        let request = RpcRequest::FetchTable { newer_than };
        match self.rpc.call(from, &request, &[], RESPONSE_TIMEOUT).await {
            Ok(reply) if reply.response == RpcResponse::Table => {
                self.receive_payload(&reply.payload);
            }
            Ok(_) => {}
            Err(error) => tracing::debug!("cannot fetch a newer slot table: {error}"),
        }
    }

    /// Decodes a table from another node. An [abridged] one is completed from the table of this
    /// node.
    pub fn decode(&self, payload: &[u8]) -> Option<Arc<SlotTable>> {
        abridged::decode(payload, &self.ownership.newest()).map(Arc::new)
    }

    /// Decodes and [receives](Self::receive) a table. Returns false if the payload is no table.
    pub(crate) fn receive_payload(&self, payload: &[u8]) -> bool {
        let Some(table) = self.decode(payload) else {
            return false;
        };
        self.receive(&table);
        true
    }

    /// Takes a table if it is later than the newest one. The control thread installs it as soon as
    /// it can.
    pub(crate) fn receive(&self, table: &Arc<SlotTable>) {
        let before = self.ownership.newest();
        if self.ownership.receive(table) {
            self.update_addresses(&before, table);
            if table.generation > before.generation {
                self.leader_hint.clear();
            }
        }
    }

    /// Takes over the addresses that have changed in the table, and those of members that gossip
    /// does not see. For all others gossip is more up to date.
    fn update_addresses(&self, before: &SlotTable, table: &SlotTable) {
        let view = self.gossip.view().borrow().clone();
        for member in &table.members {
            let has_changed = before
                .member(member.id)
                .is_some_and(|known| known.peer_address != member.peer_address);
            let is_alive = view.peers.get(&member.id).is_some_and(|peer| peer.alive);
            if has_changed || !is_alive {
                self.rpc.set_address(member.id, member.peer_address);
            }
        }
    }
}
