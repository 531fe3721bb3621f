//! Whether the server is ready, for `/readyz`, the metrics and systemd.

use larder_hub::Hub;
use larder_hub::cluster::NodeState;

/// The reason why the server accepts no requests, in one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NotReady(pub String);

/// Readiness for `/readyz`; the error is the reason.
///
/// A server is not ready while it loads a snapshot or shuts down. A cluster node is not ready
/// before it has received its share of the slots for the first time, without a lease, and while it
/// drains. So a rolling update waits for the keys, the voters and the replicas of all slots. A
/// gateway is not ready either while a broken path keeps it from serving all slots, nor is a node
/// that has stepped aside because it is slow.
pub fn readiness(hub: &Hub) -> Result<(), NotReady> {
    if hub.shutdown_signal.requested().is_some() {
        return Err(NotReady("stopping".to_owned()));
    }
    if let Some(progress) = hub.persistence.load_progress(hub.clock.unix_time()) {
        return Err(NotReady(progress));
    }
    if !hub.cluster.is_enabled() {
        // A replica that is refused, or whose link has failed for good, has outdated keys.
        return hub
            .persistence
            .refusal()
            .or_else(|| hub.persistence.replication_failure())
            .map_or(Ok(()), |reason| Err(NotReady(reason)));
    }
    let view = hub.cluster.router.view();
    let is_slow = view
        .table
        .member(view.node_id)
        .is_some_and(|own| own.is_slow());
    let vitals = hub.cluster.status();
    match vitals.state(hub.cluster.router.is_leased(hub.clock.boot_time())) {
        (NodeState::Serving, _) if is_slow || hub.cluster.is_gateway_cut_off() => {
            Err(NotReady(hub.health().reason))
        }
        (NodeState::Serving, _) => vitals
            .awaited
            .map_or(Ok(()), |awaited| Err(NotReady(awaited.to_string()))),
        (state, "") => Err(NotReady(state.name().to_owned())),
        (state, reason) => Err(NotReady(format!("{}: {reason}", state.name()))),
    }
}
