//! Hand-over: makes replicas the owners of slots. A migration ends with it, and a draining node hands over all slots
//! with in-sync replicas at once.
//!
//! Commands on the slots wait until all replicas have the last changes, which takes some milliseconds. All copies are
//! equal then, so they stay in sync with the new owner (R16). Once the change is proposed, only a decision in the slot
//! table ends the pause: until then this node cannot know whether it still owns the slots.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use crate::cluster::id::NodeProcess;
use crate::cluster::slot_set::SlotSet;
use crate::cluster::slot_table::{MembershipState, SlotTable, TableChange};
use crate::peer::node::Node;
use crate::peer::replication::error::TransferError;
use crate::peer::rpc::message::{RpcRequest, RpcResponse};
use crate::peer::slots::pause::Pause;
use crate::peer::table_client::SubmitError;

/// Longest pause before the change is proposed.
pub const PAUSE_MAX_MS: u64 = 400;
/// Longest wait for the replicas before the pause.
const CATCH_UP_MAX_MS: u64 = 1_000;
/// Pause before a retry.
const RETRY_MS: u64 = 20;
/// Longest time between two attempts of a draining node.
const ATTEMPT_MS: u64 = 200;

/// A hand-over of this node's slots.
pub struct HandOver<'a> {
    node: &'a Node,
    /// The new owners with their slots.
    successors: BTreeMap<NodeProcess, SlotSet>,
    slots: SlotSet,
}

impl<'a> HandOver<'a> {
    /// The streams to the `successors` must have their slots.
    pub fn new(node: &'a Node, successors: BTreeMap<NodeProcess, SlotSet>) -> Self {
        let slots = successors.values().fold(SlotSet::default(), |all, slots| all.union(slots));
        Self { node, successors, slots }
    }

    /// A hand-over in which the slot table will choose the new owners among the in-sync replicas, as in a failover.
    pub fn to_any_replica(node: &'a Node, slots: SlotSet) -> Self {
        Self { node, successors: BTreeMap::new(), slots }
    }

    /// The slots of all successors.
    pub fn slots(&self) -> &SlotSet {
        &self.slots
    }

    /// Pauses the slots, and [prepares](Self::prepare) the commit.
    ///
    /// # Errors
    /// This node serves the slots again.
    pub async fn pause(&self) -> Result<Pause<'_>, TransferError> {
        // The pause is short only if the replicas have almost all changes before it.
        let caught_up = timeout(Duration::from_millis(CATCH_UP_MAX_MS), self.wait_for_replicas()).await;
        caught_up.map_err(|_| TransferError::ReplicaBehind)??;
        self.prepare(Pause::begin(self.node.ownership(), &self.slots).ok_or(TransferError::SlotsInUse)?).await
    }

    /// Waits until all replicas have every change, and the successors are ready to serve the slots.
    ///
    /// # Errors
    /// This node serves the slots again.
    pub async fn prepare<'p>(&self, pause: Pause<'p>) -> Result<Pause<'p>, TransferError> {
        let limit = Duration::from_millis(PAUSE_MAX_MS);
        let table = self.node.ownership().table().full_version();
        let requests = self.successors.iter().map(|(successor, slots)| {
            let to = successor.id;
            let request = RpcRequest::PrepareHandOver { slots: slots.to_ranges(), table };
            async move {
                match self.node.rpc().call(to, &request, &[], 2 * limit).await?.response {
                    RpcResponse::Done => Ok(()),
                    other => Err(TransferError::from(other)),
                }
            }
        });
        let requests: Vec<_> = requests.collect();
        let prepared = async {
            try_join_all(requests).await?;
            self.wait_for_replicas().await
        };
        timeout(limit, prepared).await.map_err(|_| TransferError::ReplicaBehind)??;
        Ok(pause)
    }

    /// Waits until the successors and all replicas that may be in sync have the changes until now.
    async fn wait_for_replicas(&self) -> Result<(), TransferError> {
        let streams = self.node.streams();
        let positions = streams.log_positions(&self.slots);
        loop {
            if !self.successors.iter().all(|(to, slots)| slots.is_subset(&streams.slots(*to))) {
                return Err(TransferError::CopyLost);
            }
            if self.successors.keys().all(|to| streams.has_applied(*to, &positions))
                && streams.counted_have_applied(&self.slots, &positions)
            {
                return Ok(());
            }
            self.node.hub().replication.flush_requests().notify_one();
            // The slot table may also release a replica.
            let _ = timeout(Duration::from_millis(RETRY_MS), streams.progress()).await;
        }
    }

    /// Proposes the change until the slot table shows a decision, and ends the pause.
    ///
    /// # Errors
    /// This node keeps some of the slots, or was declared dead.
    pub async fn commit(
        &self,
        pause: Pause<'_>,
        change: TableChange,
        is_decided: impl Fn(&SlotTable) -> bool,
    ) -> Result<(), TransferError> {
        let ownership = self.node.ownership();
        let tables = self.node.tables();
        ownership.note_replicated(&self.slots);
        while !is_decided(&ownership.table()) {
            match tables.submit(change.clone()).await {
                Ok(version) => tables.wait_for_version(version).await,
                // There was another decision, which the slot table will show.
                Err(SubmitError::Rejected(_)) => tables.refresh().await,
                Err(SubmitError::NoLeader) => sleep(Duration::from_millis(RETRY_MS)).await,
            }
        }
        drop(pause);
        let table = ownership.table();
        let has_arrived = |(to, slots): (&NodeProcess, &SlotSet)| slots.is_subset(&table.owned_slots(to.id));
        self.successors.iter().all(has_arrived).then_some(()).ok_or(TransferError::Outdated)
    }
}

/// Hands over the slots of this node whenever it drains.
pub async fn run(node: Arc<Node>) {
    let mut tables = node.ownership().subscribe();
    let is_draining = |table: &Arc<SlotTable>| {
        let own = table.current_member(node.id(), node.incarnation());
        own.is_some_and(|own| own.state == MembershipState::Draining)
    };
    while tables.wait_for(is_draining).await.is_ok() {
        let table = node.ownership().table();
        let hand_over = HandOver::new(&node, successors(&node, &table));
        let count = hand_over.slots.len();
        if count > 0 {
            match drain(&hand_over, &table).await {
                Ok(()) => tracing::info!("handed {count} slots over to their replicas"),
                Err(error) => tracing::info!("cannot hand over {count} slots yet: {error}"),
            }
        }
        let _ = timeout(Duration::from_millis(ATTEMPT_MS), tables.changed()).await;
    }
}

/// The in-sync members that can take own slots over. A slot goes to the member that the placement names, if possible.
fn successors(node: &Node, table: &SlotTable) -> BTreeMap<NodeProcess, SlotSet> {
    let own = node.hub().cluster.router.served().without(&table.migrating_slots(|_| true));
    let mut successors = BTreeMap::<NodeProcess, SlotSet>::new();
    let mut targets = None;
    for slot in own.intersection(&table.slots_with_successor()).iter() {
        let target = targets.get_or_insert_with(|| table.target_owners())[usize::from(slot.number())];
        let target = table.members.get(usize::from(target)).map(|member| member.id);
        let replicas = table.in_sync(slot.number()).filter(|member| member.accepts_slots());
        if let Some(member) = replicas.min_by_key(|member| Some(member.id) != target) {
            successors.entry(member.process()).or_default().insert(slot);
        }
    }
    successors
}

async fn drain(hand_over: &HandOver<'_>, table: &SlotTable) -> Result<(), TransferError> {
    let mut slots = Vec::new();
    for (to, set) in &hand_over.successors {
        slots.extend(set.to_ranges().into_iter().map(|(start, end)| (start, end, to.id)));
    }
    slots.sort_unstable();
    let node = hand_over.node;
    let known = table.version;
    let change = TableChange::HandOver { id: node.id(), incarnation: node.incarnation(), slots, known };
    let is_decided = |table: &SlotTable| {
        let undecided = table.slots_where(|range| range.decided_at <= known);
        !hand_over.slots.intersection(&table.owned_slots(node.id())).intersects(&undecided)
    };
    hand_over.commit(hand_over.pause().await?, change, is_decided).await
}
