//! Tells the other members [how many subscribers](larder_hub::pubsub::subscriber_counts) this node
//! has.
//!
//! A member gets all counts when one of the two nodes joins or returns, and after a notice has
//! failed. From then on it gets only the changed ones. A cluster without gateways sends nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;

use crate::node::Node;
use crate::rpc::message::{RpcRequest, RpcResponse};
use crate::tick;
use larder_base::clock::MonoTime;
use larder_base::wait::WakeEvent;
use larder_cluster_rules::id::{NodeId, NodeProcess};
use larder_cluster_rules::slot_table::{Member, SlotTable, TableVersion};
use larder_hub::pubsub::subscriber_counts::{SubscriberNotice, TopicCount};

/// Pause after a failed notice, in which no subscriber waits for that member.
const RETRY: Duration = Duration::from_millis(500);
/// With the longest patterns, a notice still fits into a control message.
const COUNTS_PER_NOTICE: usize = 200;

/// What a member knows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Knowledge {
    /// All counts, for as long as it and this node have joined at these versions.
    Complete([TableVersion; 2]),
    Failed {
        retry_at: MonoTime,
    },
}

struct Announcer {
    node: Arc<Node>,
    last_number: AtomicU64,
}

/// Keeps the present members informed as long as the node runs.
pub(crate) async fn announce(node: Arc<Node>) {
    let mut tables = node.ownership().subscribe();
    let announcer = Announcer {
        node,
        last_number: AtomicU64::new(0),
    };
    let hub = announcer.node.hub();
    let counts = &hub.pubsub.subscriber_counts;

    let mut members = BTreeMap::new();
    loop {
        let table = Arc::clone(&tables.borrow_and_update());
        counts.retain_nodes(|process| table.is_current(process));

        // The number is read first, so that it covers no change that is missing.
        let changes = counts.changes();
        members = announcer
            .inform_all(&table, &members, &counts.take_changed())
            .await;
        counts.set_announced(changes);
        hub.clients.sleepers.wake(WakeEvent::SubscribersAnnounced);

        let has_failed = |known: &Knowledge| matches!(known, Knowledge::Failed { .. });
        let must_repeat = members.values().any(has_failed);
        tokio::select! {
            biased;
            changed = tables.changed() => if changed.is_err() { return },
            () = counts.wait_for_change() => {}
            () = tick::within(RETRY), if must_repeat => {}
        }
    }
}

/// Applies the notice of another process.
pub(crate) fn receive(node: &Node, from: NodeProcess, notice: SubscriberNotice) -> RpcResponse {
    let counts = &node.hub().pubsub.subscriber_counts;
    if node.ownership().table().is_current(from) && counts.receive(from, notice) {
        RpcResponse::Done
    } else {
        RpcResponse::UnknownMember
    }
}

impl Announcer {
    /// Sends each member what it lacks. Returns what they know then.
    async fn inform_all(
        &self,
        table: &SlotTable,
        before: &BTreeMap<NodeId, Knowledge>,
        changed: &[TopicCount],
    ) -> BTreeMap<NodeId, Knowledge> {
        let process = self.node.process();
        let has_gateway = |member: &Member| member.client_address.gateway_port != 0;
        let Some(own) = table
            .current_member(process.id, process.incarnation)
            .filter(|_| table.present().any(has_gateway))
        else {
            return BTreeMap::new();
        };

        let others = table.present().filter(|member| member.id != own.id);
        let informed = others.map(|member| async move {
            let complete = Knowledge::Complete([own.joined_at, member.joined_at]);
            let known = before.get(&member.id).copied();
            let knowledge = self.inform(member.id, known, complete, changed).await;
            (member.id, knowledge)
        });
        join_all(informed).await.into_iter().collect()
    }

    async fn inform(
        &self,
        id: NodeId,
        known: Option<Knowledge>,
        complete: Knowledge,
        changed: &[TopicCount],
    ) -> Knowledge {
        let clock = self.node.clock();
        let counts = &self.node.hub().pubsub.subscriber_counts;
        let is_informed = match known {
            Some(known) if known == complete => self.send_counts(id, changed).await,
            Some(failed @ Knowledge::Failed { retry_at }) if clock.mono_time() < retry_at => {
                return failed;
            }
            // The first notice is empty, so that an unreachable member costs no copy of all counts.
            _ => self.send(id, true, &[]).await && self.send_counts(id, &counts.all()).await,
        };

        if is_informed {
            complete
        } else {
            Knowledge::Failed {
                retry_at: clock.mono_time() + RETRY,
            }
        }
    }

    async fn send_counts(&self, id: NodeId, counts: &[TopicCount]) -> bool {
        for chunk in counts.chunks(COUNTS_PER_NOTICE) {
            if !self.send(id, false, chunk).await {
                return false;
            }
        }
        true
    }

    async fn send(&self, id: NodeId, is_first: bool, counts: &[TopicCount]) -> bool {
        let request = RpcRequest::Subscribers(SubscriberNotice {
            number: self.last_number.fetch_add(1, Ordering::Relaxed) + 1,
            is_first,
            counts: counts.to_vec(),
        });
        let timeout = self.node.local().patience() / 4;
        let response = self.node.rpc().ask(id, &request, timeout).await;
        matches!(response, Ok(RpcResponse::Done))
    }
}
