//! Tells the other members whether this node's gateway
//! [wants their keyspace events](larder_hub::pubsub::event_demand).
//!
//! A node sends its events to each gateway that has not declined them. So a member that joins,
//! restarts or returns from an absence withholds none while it has yet to hear from the others.
//! This needs no leader, and sends no message while the members and the demand stay the same.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::node::Node;
use crate::rpc::message::{DemandNotice, RpcRequest, RpcResponse};
use crate::tick;
use larder_base::wait::WakeEvent;
use larder_cluster_rules::id::NodeId;

/// Period of the checks for the end of a demand, and of the attempts to reach a member that has not
/// responded.
const CHECK: Duration = Duration::from_millis(500);

/// Keeps the present members informed as long as the node runs, if it has a gateway.
pub(crate) async fn announce(node: Arc<Node>) {
    if node.local().properties().client_address.gateway_port == 0 {
        return;
    }

    let demand = &node.hub().pubsub.event_demand;
    let mut tables = node.ownership().subscribe();
    let mut informed: BTreeMap<NodeId, DemandNotice> = BTreeMap::new();
    for number in 0..u64::MAX {
        let table = Arc::clone(&tables.borrow_and_update());
        let is_wanted = demand.begin_announcement(node.clock().mono_time());
        informed.retain(|id, notice| {
            notice.is_wanted == is_wanted
                && table
                    .member(*id)
                    .is_some_and(|member| member.joined_at == notice.receiver_joined_at)
        });

        let mut requests = JoinSet::new();
        for member in table
            .present()
            .filter(|member| member.id != node.id() && !informed.contains_key(&member.id))
        {
            let notice = DemandNotice {
                number,
                receiver_joined_at: member.joined_at,
                is_wanted,
            };
            requests.spawn(inform(Arc::clone(&node), member.id, notice));
        }

        let outcomes = requests.join_all().await;
        let must_repeat = outcomes.contains(&None);
        informed.extend(outcomes.into_iter().flatten());
        if is_wanted {
            demand.set_announced();
            node.hub().clients.sleepers.wake(WakeEvent::EventsConfirmed);
        }

        tokio::select! {
            biased;
            changed = tables.changed() => if changed.is_err() { return },
            () = demand.wait_for_rise() => {}
            () = tick::within(CHECK), if is_wanted || must_repeat => {}
        }
    }
}

/// Sends a notice to a member. Returns both if the member has put the notice into effect.
async fn inform(
    node: Arc<Node>,
    id: NodeId,
    notice: DemandNotice,
) -> Option<(NodeId, DemandNotice)> {
    let timeout = node.local().patience() / 4;
    let request = RpcRequest::EventDemand(notice);
    let response = node.rpc().ask(id, &request, timeout).await.ok()?;
    (response == RpcResponse::Done).then_some((id, notice))
}
