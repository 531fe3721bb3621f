//! Lease of this node: requested every quarter of its length, and valid from the time of the
//! request (R1).
//!
//! It is valid only with the slot table that the leader had when it granted it, or a later one of
//! the same generation (R3). A response includes that table if this node has another one. The
//! renewals go on while the table waits for its installation, so the leader sees that this node is
//! alive.
//!
//! A request goes to the leader, or through another voter if the leader is unreachable (R11). After
//! a request without a response, all paths are used at once for a while: both connections to the
//! leader, and a relay. A lost packet delays everything behind it on its connection, sometimes for
//! longer than a lease, but rarely on all connections. With a fifth of all packets lost, one path
//! at a time is not enough. The connection for bulk data is used only until the lease expires.
//!
//! Slow responses are still useful: requests overlap, and a late lease counts from its own request.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::node::Node;
use crate::rpc::message::{LeaseRequest, RpcRequest, RpcResponse, voters_digest};
use crate::tick;
use larder_base::clock::BootTime;
use larder_cluster_rules::lease::Lease;
use larder_hub::cluster::counters::increment;

/// Maximum number of slot tables received during one attempt.
const TABLES_PER_RENEWAL: usize = 8;
/// Maximum number of concurrent attempts. During an election, each twentieth of a lease may start a
/// round, and a response after a whole lease is useless. With less room, the attempts at a silent
/// leader would keep out those at its successor.
const ATTEMPTS_MAX: usize = 20 * RenewalPath::ALL.len();
/// Rounds that use all paths after a missing response: half a minute by default.
const REDUNDANT_ROUNDS: u32 = 256;

/// Path of a lease request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RenewalPath {
    /// To the leader, or through another voter if the leader is unreachable.
    Direct,
    /// Through another voter.
    Relayed,
    /// Like [`RenewalPath::Direct`], over the connection for bulk data.
    Bulk,
}

impl RenewalPath {
    const ALL: [Self; 3] = [Self::Direct, Self::Relayed, Self::Bulk];
}

/// Renews the lease as long as the node runs.
pub(crate) async fn renew_forever(node: Arc<Node>) {
    let lease = node.local().lease();
    let (deferred, leases) = watch::channel(None);
    node.threads()
        .control()
        .spawn(apply_deferred(Arc::clone(&node), leases));

    let mut attempts = JoinSet::new();
    let mut redundant_rounds = 0_u32;
    let mut had_lease = false;
    loop {
        let began = node.boot_time();
        // Finished attempts have had their effect.
        while attempts.try_join_next().is_some() {}

        let paths: &[RenewalPath] = if redundant_rounds == 0 {
            &[RenewalPath::Direct]
        } else if node.hub().cluster.router.is_leased(began) {
            &RenewalPath::ALL
        } else {
            // This node may be able to send but not to receive, and then each request that arrives
            // delays its failover. An idle connection begins to time out only when it is used, so
            // each guess at the leader would add seconds.
            &[RenewalPath::Direct, RenewalPath::Relayed]
        };
        redundant_rounds = redundant_rounds.saturating_sub(1);
        for path in paths.iter().take(ATTEMPTS_MAX - attempts.len()) {
            attempts.spawn(renew(Arc::clone(&node), lease, *path, deferred.clone()));
        }

        let Some(is_granted) = await_renewal(&mut attempts, lease).await else {
            redundant_rounds = REDUNDANT_ROUNDS;
            continue;
        };
        if is_granted && !had_lease {
            // Missing responses from the time without a leader say nothing about the network.
            redundant_rounds = 0;
            had_lease = true;
        }

        let counters = &node.hub().cluster.counters;
        increment(if is_granted {
            &counters.leases_granted
        } else {
            &counters.leases_refused
        });

        let took = node.boot_time().since(began);
        // A refused request is repeated soon: there may be a new leader by then.
        let period = if is_granted { lease / 4 } else { lease / 20 };
        tick::about(period.saturating_sub(took).max(Duration::from_millis(5))).await;
    }
}

/// Returns whether an attempt was granted, or `None` without a response within a quarter of a
/// lease. After a refusal it waits a little for the other attempts.
async fn await_renewal(attempts: &mut JoinSet<bool>, lease: Duration) -> Option<bool> {
    let mut limit = lease / 4;
    loop {
        match timeout(limit, attempts.join_next()).await {
            Ok(Some(Ok(true))) => return Some(true),
            Ok(Some(_)) => limit = lease / 20,
            Ok(None) => return Some(false),
            Err(_) => return (limit < lease / 4).then_some(false),
        }
    }
}

/// Puts the leases into effect that have to wait for the control thread.
async fn apply_deferred(node: Arc<Node>, mut leases: watch::Receiver<Option<Lease>>) {
    let hub = node.hub();
    while leases.changed().await.is_ok() {
        let lease = *leases.borrow_and_update();
        node.ownership().install_newest();

        let table = node.ownership().table();
        if let Some(lease) = lease
            && lease.end(table.full_version()).is_some()
        {
            hub.settings_installer.confirm(hub, &table);
            node.ownership().extend_lease(lease);
        }
    }
}

/// Requests the lease once. Returns whether it was granted.
async fn renew(
    node: Arc<Node>,
    lease: Duration,
    path: RenewalPath,
    deferred: watch::Sender<Option<Lease>>,
) -> bool {
    let tables = node.tables();
    for _ in 0..TABLES_PER_RENEWAL {
        let requested_at = node.boot_time();
        let version = node.ownership().newest().full_version();
        let request = LeaseRequest {
            id: node.id(),
            incarnation: node.incarnation(),
            table_version: version,
            voters_digest: voters_digest(&tables.leader_hint.voters()),
        };

        let Ok(Some((response, payload))) =
            timeout(lease, send_request(&node, request, path)).await
        else {
            return false;
        };

        tables.receive_payload(&payload);

        match response {
            RpcResponse::LeaseGranted {
                lease_ns,
                table_version,
                voters,
            } => {
                if let Some(voters) = voters {
                    tables.leader_hint.set_voters(voters);
                }

                let newest = node.ownership().newest().full_version();
                let granted = Lease {
                    requested_at,
                    duration: Duration::from_nanos(lease_ns),
                    table: table_version,
                };
                if granted.end(newest).is_some() {
                    // The first lease of a process or generation confirms the agreed settings,
                    // which may lock shards.
                    let is_first = node.hub().cluster.router.lease_until() == BootTime::ZERO;
                    if is_first || !node.ownership().extend_lease(granted) {
                        deferred.send_replace(Some(granted));
                    }
                    return true;
                }
            }
            RpcResponse::StaleTable => {}
            RpcResponse::UnknownMember => {
                node.local().request_registration();
                return false;
            }
            _ => return false,
        }
    }
    false
}

/// Sends a lease request over `path`. Returns the response and its payload, or `None` without a
/// usable response.
async fn send_request(
    node: &Arc<Node>,
    request: LeaseRequest,
    path: RenewalPath,
) -> Option<(RpcResponse, Vec<u8>)> {
    let tables = node.tables();
    let leader = tables.probable_leader()?;
    if leader == node.id() {
        return Some(node.handle_lease_request(request).await);
    }

    let timeout = node.local().lease();
    let message = RpcRequest::RenewLease(request);
    let direct = match path {
        RenewalPath::Direct => Some(node.rpc().call(leader, &message, &[], timeout).await),
        RenewalPath::Bulk => Some(node.rpc().call_bulk(leader, &message, &[], timeout).await),
        RenewalPath::Relayed => None,
    };

    let reply = match direct {
        Some(Ok(reply)) => reply,
        failed => {
            if let Some(Err(error)) = failed {
                tracing::debug!("lease request to the leader failed: {error}");
                tables.leader_hint.set_leader(leader, None);
            }
            let relay = tables.next_relay(leader)?;
            let reply = node.rpc().call(relay, &message, &[], timeout).await.ok()?;
            if matches!(reply.response, RpcResponse::LeaseGranted { .. }) {
                tables.leader_hint.set_relay(relay);
            }
            reply
        }
    };

    if let RpcResponse::NotLeader(hint) = reply.response {
        tables.leader_hint.set_leader(leader, hint);
        return None;
    }
    Some((reply.response, reply.payload))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::task::JoinSet;
    use tokio::time::{sleep, timeout};

    use super::await_renewal;

    /// Result of attempts, each with a duration in ms and an outcome. It must be known within
    /// `within_ms`.
    async fn result_of(attempts_ms: &[(u64, bool)], within_ms: u64) -> Option<bool> {
        let mut attempts = JoinSet::new();
        for &(after_ms, granted) in attempts_ms {
            attempts.spawn(async move {
                sleep(Duration::from_millis(after_ms)).await;
                granted
            });
        }
        let outcome = await_renewal(&mut attempts, Duration::from_millis(2_000));
        timeout(Duration::from_millis(within_ms), outcome)
            .await
            .expect("the result is known in time")
    }

    #[tokio::test(start_paused = true)]
    async fn one_granted_attempt_is_enough() {
        assert_eq!(result_of(&[(10, true)], 15).await, Some(true));
        assert_eq!(
            result_of(&[(10, false), (60, true), (9_000, true)], 65).await,
            Some(true)
        );
        assert_eq!(result_of(&[(10, false)], 15).await, Some(false));
        assert_eq!(
            result_of(&[(10, false), (9_000, true)], 115).await,
            Some(false),
            "a refusal shortens the wait"
        );
        assert_eq!(result_of(&[(700, true), (9_000, true)], 505).await, None);
    }
}
