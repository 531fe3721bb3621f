//! Decides whether this node may run a command: its keys or shard channels share a slot, the node
//! serves that slot, and its lease is valid. Without a lease, the command waits for the next one.
//!
//! In a whole database, all keys share the database's slot, and so do the commands on all of
//! its keys.
//!
//! The check runs twice. The first one rejects most requests before any lock is taken. The second
//! one runs under the locks, because a slot may have moved in between (see
//! [`SlotRouter`](larder_cluster_rules::routing::SlotRouter)). Outside a cluster neither runs.

use crate::core::context::{WorkerLocal, WorkerState};
use crate::core::gateway_link::Refusal;
use crate::core::key_positions;
use crate::core::registry::Command;
use crate::core::session::Session;
use crate::core::spec::flags::{BLOCKING, MAY_REPLICATE, PUBSUB, READONLY, WRITE};
use crate::core::spec::handling::{GatewayRule, MultiRule};
use crate::core::spec::{CommandGroup, Spec};
use larder_base::limits::MIGRATION_PAUSE_MAX;
use larder_base::slot::{Slot, slot_of};
use larder_base::wait::Wait;
use larder_cluster_rules::routing::SlotLocation;
use larder_hub::Hub;
use larder_hub::cluster::counters::increment;
use larder_hub::cluster::stalls::LeaseState;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;

/// Reason why a command does not run now.
#[derive(Debug)]
pub enum AdmitError {
    Rejected(Error),
    /// The command must wait, and then runs again.
    Wait(Wait),
    /// The gateway must run the command on other nodes: on the owner of a slot, if all its keys
    /// share one.
    Remote(Option<Slot>),
}

impl From<Error> for AdmitError {
    fn from(error: Error) -> Self {
        Self::Rejected(error)
    }
}

/// Checks that the command may run here. Returns the slot of its keys, if it has any.
#[inline]
pub fn admit(
    worker: &mut WorkerLocal,
    session: &mut Session,
    command: &Command,
    args: Args<'_>,
) -> Result<Option<Slot>, AdmitError> {
    if !worker.state.is_cluster_member {
        return Ok(None);
    }

    let slot = match data_scope(worker, session, command, args) {
        Ok(DataScope::Nothing) => return admit_without_data(worker, session, command, args),
        Ok(DataScope::Node) if covers_cluster(session, command) => {
            return Err(AdmitError::Remote(None));
        }
        Ok(DataScope::Node) => None,
        Ok(DataScope::Slot(slot)) => Some(slot),
        Err(error) => return Err(error.into()),
    };
    if let (Some(link), Some(slot)) = (session.link(), slot)
        && let Some(error) = link.ordering_error(slot)
    {
        return Err(error.into());
    }

    // A node that has stopped for good serves no slot, but knows the new owners.
    let is_stopped = || worker.hub.cluster.router.is_stopped();
    if slot.is_none() && is_stopped() {
        return Err(Error::ClusterDown.into());
    }
    if !worker.state.has_lease {
        return Err(match slot {
            Some(slot) if is_stopped() => {
                not_served_here(&worker.hub, &mut worker.state, session, slot)
            }
            _ => await_lease(worker, session, slot),
        });
    }

    worker.state.touched_data = true;
    if slot.is_none()
        && changes_all_keys(command)
        && worker.hub.cluster.router.is_ownership_changing()
    {
        return Err(retry_or_reject(&worker.hub, session));
    }

    match slot {
        Some(slot)
            if !worker.hub.cluster.router.serves(slot)
                && !reads_replica(&worker.hub, session, command, slot) =>
        {
            Err(not_served_here(
                &worker.hub,
                &mut worker.state,
                session,
                slot,
            ))
        }
        _ => Ok(slot),
    }
}

/// Lets a command wait for the next lease, or rejects it if the node has waited long enough.
#[cold]
fn await_lease(worker: &WorkerLocal, session: &mut Session, slot: Option<Slot>) -> AdmitError {
    if waits_at_gateway(session) || worker.lease_state(session) == LeaseState::GivenUp {
        record_refusal(session, slot);
        return Error::ClusterDown.into();
    }
    AdmitError::Wait(Wait::Lease)
}

/// Whether a request that cannot run now is refused, so that its gateway holds it and may find
/// another owner. A link that watches keys waits here, because only its session can check them.
pub(crate) fn waits_at_gateway(session: &Session) -> bool {
    session.link().is_some() && session.watched.is_empty()
}

/// Whether a command, or the transaction that it executes, has a command of some kind. A command
/// that is only queued does not count.
pub(crate) fn runs_any(session: &Session, command: &Command, kind: fn(&Spec) -> bool) -> bool {
    match &session.transaction {
        None => kind(command.spec),
        Some(transaction) => command.spec.multi == MultiRule::Exec && transaction.has_any(kind),
    }
}

/// Returns whether a command may write or publish. Scripts count, because their specs do not say
/// whether they write.
pub fn may_have_effects(command: &Command) -> bool {
    let spec = command.spec;
    !spec.has(READONLY) && (spec.has_keys() || spec.flags & (WRITE | MAY_REPLICATE) != 0)
}

/// Whether a command publishes a message.
pub(crate) fn publishes(spec: &Spec) -> bool {
    spec.has(PUBSUB | MAY_REPLICATE)
}

/// Whether a command needs a lease even if it names no data. The other nodes refuse the messages of
/// a node that was declared dead, and a script may publish, or use any key.
pub(crate) fn needs_lease(session: &Session, command: &Command) -> bool {
    runs_any(session, command, |spec| {
        publishes(spec) || spec.script.is_some()
    })
}

/// Admits a command that names no data. A node that has left its cluster sends publications to a
/// member.
pub(crate) fn admit_without_data(
    worker: &mut WorkerLocal,
    session: &mut Session,
    command: &Command,
    args: Args<'_>,
) -> Result<Option<Slot>, AdmitError> {
    if needs_lease(session, command) {
        if !worker.hub.may_forward_writes(worker.state.has_lease) {
            return Err(await_lease(worker, session, None));
        }
        worker.state.touched_data |= worker.state.has_lease;
    }

    let must_leave = worker.hub.pubsub.has_departed()
        && runs_any(session, command, publishes)
        && (session.transaction.is_none() || session.via_gateway());
    if !must_leave {
        return Ok(None);
    }

    // Cluster clients choose the node by the channel. The gateway takes one node for all, which
    // keeps their order.
    let slot = args
        .get(1)
        .filter(|_| !session.via_gateway())
        .map_or(Slot::FIRST, slot_of);
    Err(not_served_here(
        &worker.hub,
        &mut worker.state,
        session,
        slot,
    ))
}

/// Returns whether this node sends a client's command to the owners of all slots.
fn covers_cluster(session: &Session, command: &Command) -> bool {
    // Later checks reject the command in a transaction, and from a subscriber.
    command.spec.gateway == GatewayRule::WholeCluster
        && session.link().is_none()
        && session.transaction.is_none()
        && !session.subscriber_only()
}

/// Returns whether a command may read from this node's copy of a slot that another node serves.
/// After READONLY, the client accepts outdated values. A gateway checks itself whether it may use
/// the answer.
///
/// Transactions run at the primary. So do commands whose client caches the keys.
#[cold]
pub(crate) fn reads_replica(hub: &Hub, session: &Session, command: &Command, slot: Slot) -> bool {
    session.reads_replicas
        && may_read_copy(command.spec)
        && session.transaction.is_none()
        && !session.caching.on
        && !hub.keyspace.has_copy_losses()
        && hub.cluster.router.has_copy(slot)
}

/// Returns whether a replica can answer a command. Scripts need the primary. So do commands that
/// wait for changes, PFCOUNT, which caches its result in the value, and commands without keys,
/// which do not see a copy.
fn may_read_copy(spec: &Spec) -> bool {
    spec.has(READONLY)
        && spec.has_keys()
        && !spec.has(BLOCKING)
        && !spec.has(MAY_REPLICATE)
        && spec.group != CommandGroup::Scripting
}

/// On a link from another node's gateway, later requests to the slot are rejected until the gateway
/// has read this error.
pub(crate) fn record_refusal(session: &mut Session, slot: Option<Slot>) {
    if let (Some(link), Some(slot)) = (session.link_mut(), slot) {
        link.record_refusal(slot);
    }
}

/// Returns why a command does not run, given that this node does not serve its slot.
#[cold]
pub(crate) fn not_served_here(
    hub: &Hub,
    worker: &mut WorkerState,
    session: &mut Session,
    slot: Slot,
) -> AdmitError {
    let reason = not_served_reason(hub, worker, session, slot);
    if matches!(reason, AdmitError::Rejected(_)) {
        record_refusal(session, Some(slot));
    }
    reason
}

fn not_served_reason(
    hub: &Hub,
    worker: &mut WorkerState,
    session: &mut Session,
    slot: Slot,
) -> AdmitError {
    let router = &hub.cluster.router;
    match router.locate(worker.routing.current(router), slot) {
        SlotLocation::Remote(_) if session.via_gateway() => AdmitError::Remote(Some(slot)),
        SlotLocation::Remote(address) => {
            if session.link().is_some() {
                worker.stats.link_redirects.add(1);
            }
            let (host, port) = address.endpoint_for(session.network);
            AdmitError::Rejected(Error::moved(slot.number(), host, port))
        }
        SlotLocation::Unassigned => AdmitError::Rejected(Error::SlotNotServed),
        SlotLocation::Unplaced => {
            hub.cluster.request_placement(slot);
            match retry_or_reject(hub, session) {
                AdmitError::Rejected(_) => AdmitError::Rejected(Error::DatabaseNotPlaced),
                retry => retry,
            }
        }
        // The slot may be served again by now, so the next try decides.
        SlotLocation::Paused | SlotLocation::Local => retry_or_reject(hub, session),
    }
}

/// Returns whether a command changes all keys of the node. Such a command waits while [slots change
/// owners](larder_cluster_rules::routing::SlotRouter::is_ownership_changing).
#[inline]
pub(crate) fn changes_all_keys(command: &Command) -> bool {
    let spec = command.spec;
    // SCRIPT and FUNCTION subcommands change no keys.
    spec.has(WRITE)
        && !spec.has_keys()
        && spec.group != CommandGroup::Scripting
        && spec.gateway != GatewayRule::WholeCluster
}

/// Returns whether a command of a transaction or script changes all keys of several slots, and so
/// must wait as for [`changes_all_keys`]. `is_spread` says that it runs in the spread database.
pub(crate) fn changes_all_slots(command: &Command, is_spread: bool) -> bool {
    changes_all_keys(command) && (is_spread || !command.spec.whole_database)
}

/// Retries a command, or rejects it after the longest pause. `execute` resets the start of the
/// pause after the reply.
#[cold]
pub(crate) fn retry_or_reject(hub: &Hub, session: &mut Session) -> AdmitError {
    let counters = &hub.cluster.counters;
    if session.retrying_since().is_none() {
        increment(&counters.commands_paused);
    }
    if session.note_retry(hub.run_time()) < MIGRATION_PAUSE_MAX {
        return AdmitError::Wait(Wait::Slot);
    }
    AdmitError::Rejected(Error::SlotNotServed)
}

/// The gateway's error for a command on keys of all nodes within a `script` or `transaction`.
pub(crate) fn needs_one_node(command: &Command, within: &str) -> Error {
    let name = command.full_name.to_ascii_uppercase();
    let way_out = if command.spec.whole_database {
        "use"
    } else {
        "use FLUSHDB in"
    };
    Error::err(format_args!(
        "{name} is not allowed in a {within} through the gateway: it concerns the keys of all nodes. Send it outside \
         the {within}, or {way_out} another database"
    ))
}

/// Returns whether an error tells the client to redirect or retry. EXEC returns such errors
/// unchanged.
pub(crate) fn is_redirect(error: &Error) -> bool {
    matches!(
        error,
        Error::CrossSlot
            | Error::GatewayCrossSlot
            | Error::ClusterDown
            | Error::SlotNotServed
            | Error::DatabaseNotPlaced
            | Error::HoldEnded(_)
            | Error::SlotBusy
            | Error::Moved { .. }
    )
}

/// Writes the error of a request. A link gets a [`Refusal`] instead, if the error is one. Do not
/// use it for commands within a transaction or script, which has run in part.
#[cold]
pub(crate) fn write_error(hub: &Hub, session: &mut Session, reply: &mut Reply, error: &Error) {
    if let Some(link) = session.link_mut()
        && let Some(refusal) = Refusal::of(hub, error)
    {
        if let Some(active) = &mut link.active_reservation {
            active.has_refusal = true;
        }
        return refusal.write(reply);
    }
    reply.error(error);
}

/// Data that a command accesses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DataScope {
    Nothing,
    /// Data, but no named key.
    Node,
    /// Keys or shard channels of one slot, or a whole database.
    Slot(Slot),
}

/// Returns the data that a command accesses, or an error if its keys are in several slots.
pub(crate) fn data_scope(
    worker: &mut WorkerLocal,
    session: &Session,
    command: &Command,
    args: Args<'_>,
) -> Result<DataScope, Error> {
    let spec = command.spec;
    if let Some(slot) = worker.hub.keyspace.map_of(session.db).database_slot()
        && uses_database(session, spec)
    {
        return Ok(DataScope::Slot(slot));
    }

    let only_key = spec.only_key(args);
    if only_key != 0 {
        let bytes = args.get(only_key).unwrap_or_default();
        return Ok(DataScope::Slot(
            worker
                .lookahead
                .slot(session.db, bytes)
                .unwrap_or_else(|| slot_of(bytes)),
        ));
    }

    let mut slots = TouchedSlots::default();
    if spec.multi == MultiRule::Exec {
        let Some(transaction) = &session.transaction else {
            return Ok(DataScope::Nothing);
        };
        for (command, args) in &transaction.queue {
            slots.visit(command.spec, args.as_args());
        }
    } else {
        slots.visit(spec, args);
    }

    match slots.first {
        _ if slots.is_cross_slot => Err(Error::CrossSlot),
        Some(slot) => Ok(DataScope::Slot(slot)),
        None if slots.touches_data => Ok(DataScope::Node),
        None => Ok(DataScope::Nothing),
    }
}

/// Returns whether the command or its transaction uses the session's whole database. In a
/// transaction, shard channels count as its keys, and commands such as INFO concern its node.
fn uses_database(session: &Session, spec: &Spec) -> bool {
    let needs_slot =
        |spec: &Spec| spec.uses_database() || spec.has_routing_args() || spec.follows_database;
    match &session.transaction {
        Some(transaction) if spec.multi == MultiRule::Exec => transaction.has_any(needs_slot),
        Some(_) => needs_slot(spec),
        None => spec.uses_database(),
    }
}

#[derive(Default)]
struct TouchedSlots {
    first: Option<Slot>,
    is_cross_slot: bool,
    touches_data: bool,
}

impl TouchedSlots {
    fn visit(&mut self, spec: &Spec, args: Args<'_>) {
        self.touches_data |= spec.has(READONLY) || spec.has(WRITE);
        if !spec.has_routing_args() {
            return;
        }

        let first = self.first;
        let was_cross_slot = self.is_cross_slot;
        let visited = key_positions::for_each_routing_arg(spec, args, |at, _| {
            let slot = slot_of(&args[at]);
            self.is_cross_slot |= *self.first.get_or_insert(slot) != slot;
        });
        if visited.is_err() {
            // The command will return a syntax error.
            self.first = first;
            self.is_cross_slot = was_cross_slot;
        }
    }
}
