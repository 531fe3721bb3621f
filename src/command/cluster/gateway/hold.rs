//! Decides how long the gateway holds a request that no node can execute now, and words the error
//! after that time.
//!
//! A request is held for `gateway-hold-timeout`, in which stalls of this node do not count. If one
//! has waited that long for a node, the outage is no failover. The other requests for that node
//! then fail at once, or else each request of a pipeline or a page would wait for the whole time.

use super::PartTarget;
use crate::core::session::Session;
use larder_base::clock::RunTime;
use larder_base::limits::MIGRATION_PAUSE_MAX;
use larder_cluster_rules::routing::{RoutingView, SlotLocation};
use larder_hub::Hub;
use larder_hub::cluster::counters::increment;
use larder_hub::mailboxes::persistence::Restriction;
use larder_resp::error::Error;

/// A request that has found no node to execute it.
#[derive(Clone, Copy, Debug)]
pub struct Hold {
    pub target: PartTarget,
    /// Time at which its wait began.
    pub since: RunTime,
}

impl Hold {
    /// Checks that the request may wait on.
    ///
    /// # Errors
    /// CLUSTERDOWN, with the slot and the node that it waits for.
    #[cold]
    pub fn check(self, hub: &Hub, now: RunTime) -> Result<(), Error> {
        let router = &hub.cluster.router;
        let view = router.view();
        let timeout = hub.config.load().gateway_hold();
        let waited = now.since(self.since);
        let location = self.target.slot().map(|slot| router.locate(&view, slot));
        let is_serving = router.is_leased(hub.clock.boot_time());

        let error = match location {
            Some(SlotLocation::Unplaced) => Error::DatabaseNotPlaced,
            Some(SlotLocation::Paused | SlotLocation::Local) if is_serving => {
                self.error(hub, &view)
            }
            _ => {
                let node = self.target.member(&view).map(|member| member.id);
                let outages = &hub.cluster.gateway_outages;
                if waited < timeout && !outages.lasts(node, self.since) {
                    return Ok(());
                }
                outages.record(node, now);
                return Err(self.error(hub, &view));
            }
        };

        // A migration or a placement is no outage, and must cause no error whatever the timeout.
        if waited < timeout.max(MIGRATION_PAUSE_MAX) {
            Ok(())
        } else {
            Err(error)
        }
    }

    /// As [`Self::check`], for a forwarded request, whose error counts as one of the gateway.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub fn check_and_count(self, hub: &Hub, now: RunTime) -> Result<(), Error> {
        self.check(hub, now)
            .inspect_err(|_| increment(&hub.cluster.gateway.errors))
    }

    fn error(self, hub: &Hub, view: &RoutingView) -> Error {
        let subject = match self.target.slot() {
            Some(slot) if slot.is_hash_slot() => format!("Slot {}", slot.number()),
            Some(slot) => format!("Database {}", view.table.spread.database_of(slot)),
            None => "The command".to_owned(),
        };

        let is_starting =
            hub.persistence.has(Restriction::Loading) || hub.persistence.has(Restriction::Joining);
        let has_lease = hub.cluster.router.is_leased(hub.clock.boot_time());
        let awaited = match self.target.member(view) {
            _ if is_starting => "this node, which has not joined its cluster yet".to_owned(),
            None => "a node to serve it".to_owned(),
            Some(member)
                if member.is_present()
                    && member.id != view.node_id
                    && !hub.may_forward_writes(has_lease) =>
            {
                format!("node {} and for this node, which has no lease", member.name)
            }
            Some(member) => {
                let state = if !member.is_present() {
                    "is down"
                } else if member.id != view.node_id {
                    "is unreachable or has no lease"
                } else if !has_lease {
                    "has no lease"
                } else if self
                    .target
                    .slot()
                    .is_some_and(|slot| hub.replication.is_unresponsive(slot))
                {
                    "cannot reach its replica"
                } else {
                    "has paused it"
                };
                format!("node {}, which {state}", member.name)
            }
        };

        Error::HoldEnded(format!(
            "CLUSTERDOWN {subject} waits for {awaited}; see larder cluster status"
        ))
    }
}

/// Holds the session's request in its input. The caller must arrange the retry.
///
/// # Errors
/// As [`Hold::check`].
#[cold]
pub(crate) fn hold_request(
    hub: &Hub,
    session: &mut Session,
    target: PartTarget,
) -> Result<(), Error> {
    if session.retrying_since().is_none() {
        increment(&hub.cluster.counters.commands_paused);
    }
    let now = hub.run_time();
    let since = *session.waiting_mut().since.get_or_insert(now);
    Hold { target, since }.check(hub, now)
}

/// As [`hold_request`], for a request that waits until this node serves.
#[cold]
pub(crate) fn hold_for_this_node(hub: &Hub, session: &mut Session) -> Result<(), Error> {
    hold_request(
        hub,
        session,
        PartTarget::Node(hub.cluster.router.view().node_id),
    )
}
