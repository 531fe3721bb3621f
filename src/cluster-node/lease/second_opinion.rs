//! A member is declared dead only if a majority of the voters agrees (R12).
//!
//! A leader that loses packets misses the renewals of healthy members. If it declared them dead, it
//! would be left with the only copy of its keys. Such members also send their requests through
//! other voters (R11), so these know better. The leader asks them, which takes one round trip.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};

use crate::rpc::client::RpcClient;
use crate::rpc::message::{RpcRequest, RpcResponse};
use larder_base::clock::RunTime;
use larder_base::limits::CLUSTER_NODES_MAX;
use larder_base::lock::Mutex;
use larder_cluster_rules::id::{NodeId, NodeProcess};

/// The time of each process's last lease request at this node.
#[derive(Default)]
pub(crate) struct SignsOfLife(Mutex<BTreeMap<NodeProcess, RunTime>>);

impl SignsOfLife {
    /// Records a request. If the table is full, it forgets the process that is silent the longest.
    pub(crate) fn record(&self, sender: NodeProcess, now: RunTime) {
        let mut times = self.0.lock();
        times.insert(sender, now);
        if times.len() > CLUSTER_NODES_MAX
            && let Some((&oldest, _)) = times.iter().min_by_key(|(_, time)| **time)
        {
            times.remove(&oldest);
        }
    }

    /// The processes that have sent a request after `since`.
    pub(crate) fn since(&self, since: RunTime) -> Vec<NodeProcess> {
        self.0
            .lock()
            .iter()
            .filter(|(_, time)| **time > since)
            .map(|(sender, _)| *sender)
            .collect()
    }
}

/// The voters' opinion on members whose leases have expired.
pub(super) enum Opinion {
    /// A majority has no sign of life from any of them.
    Dead,
    /// No majority says so. These voters know that one is alive, and the rest may be silent.
    Unconfirmed { objectors: Vec<NodeId> },
}

/// Asks the voters other than the leader, until they make a majority with it. A request within the
/// last `lease` would have prevented the expiry, if it had reached the leader.
pub(super) async fn ask(
    rpc: &RpcClient,
    other_voters: &[NodeId],
    expired: &[NodeProcess],
    lease: Duration,
) -> Opinion {
    let request = &RpcRequest::GetAlive {
        within_ns: lease.as_nanos() as u64,
    };
    let call = |voter| async move { (voter, rpc.ask(voter, request, lease).await) };
    let mut calls: FuturesUnordered<_> = other_voters.iter().copied().map(call).collect();

    let mut needed = other_voters.len().div_ceil(2);
    let mut objectors = Vec::new();
    while needed > 0 {
        let Some((voter, response)) = calls.next().await else {
            return Opinion::Unconfirmed { objectors };
        };
        let Ok(RpcResponse::Alive(alive)) = response else {
            continue;
        };
        if expired.iter().any(|process| alive.contains(process)) {
            objectors.push(voter);
        } else {
            needed -= 1;
        }
    }
    Opinion::Dead
}
