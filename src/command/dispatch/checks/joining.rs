//! Holds commands back between the start of a cluster node and its first lease.
//!
//! The node may not know the cluster's users yet, or only outdated ones. So a client that the
//! cluster has locked out may be able to log in. It can ask for the node's state, as probes and
//! `larder cluster status` do, and recover a cluster without a quorum. It cannot change the node,
//! and learns no keys, messages or commands of others.

use std::time::Duration;

use crate::cluster::gateway::hold_for_this_node;
use crate::core::context::WorkerLocal;
use crate::core::registry::Command;
use crate::core::session::Session;
use crate::core::spec::CommandGroup;
use crate::core::spec::flags::ADMIN;
use crate::dispatch::route::{self, AdmitError, DataScope};
use larder_base::wait::Wait;
use larder_hub::clients::flag;
use larder_hub::mailboxes::persistence::Restriction;
use larder_resp::args::Args;
use larder_resp::error::Error;

/// Longest wait of a command without data for the first lease. In a healthy cluster, clients see no
/// error.
const WAIT_MAX: Duration = Duration::from_secs(3);

const NOT_JOINED: Error = Error::Fixed(
    "CLUSTERDOWN This node has not joined its cluster yet, so it cannot confirm your permissions; \
    try again later, or use admin-port",
);

/// Checks that a command need not wait for the cluster's users.
///
/// # Errors
/// The command must be retried, or has waited too long and gets CLUSTERDOWN.
#[cold]
pub(crate) fn check(
    worker: &mut WorkerLocal,
    session: &mut Session,
    command: &Command,
    args: Args<'_>,
) -> Result<(), AdmitError> {
    // If the node has joined during this batch, the permissions were checked against the earlier
    // users.
    let has_current_users = !worker.hub.persistence.has(Restriction::Joining)
        && worker.state.users_version == worker.hub.security.users.version();
    // Another node's gateway has checked its clients, and only this machine reaches `admin-port`.
    let is_trusted = session.link().is_some() || session.client.has(flag::ADMIN_PORT);
    if has_current_users || is_trusted || !worker.state.is_cluster_member {
        return Ok(());
    }
    let spec = command.spec;
    if !matches!(
        route::data_scope(worker, session, command, args),
        Ok(DataScope::Nothing)
    ) {
        // This node serves no data without a lease, but the gateway would forward the command.
        if !session.via_gateway() {
            return Ok(());
        }
        hold_for_this_node(&worker.hub, session)?;
        return Err(AdmitError::Wait(Wait::Outage));
    }
    let has_effects =
        spec.has(ADMIN) || matches!(spec.group, CommandGroup::PubSub | CommandGroup::Scripting);
    if !has_effects || spec.runs_while_joining {
        return Ok(());
    }
    let may_wait = session.note_retry(worker.hub.run_time()) < WAIT_MAX;
    Err(if may_wait {
        AdmitError::Wait(Wait::Joining)
    } else {
        NOT_JOINED.into()
    })
}
