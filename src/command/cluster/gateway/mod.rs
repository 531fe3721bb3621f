//! The gateway's place in the dispatch of a command. The crate `gateway` has all that happens to a
//! request which does not run here at once.
//!
//! - `admit` runs a command here if this node serves all its keys, at no extra cost.
//! - `hold` decides how long a command waits if no node can execute it.
//! - `parts` has the destinations and the arguments of a request's parts.
//! - `messages` applies the gateway's control information at the other end of a link.
//! - `reservations` keeps other clients out of the slots of a request that has several.
//!
//! Commands without a merge rule need keys of a single slot.
//!
//! The whole databases have one slot each, so their commands run whole on one node.
//!
//! Subscriptions, also those to shard channels, belong to the node that the client is connected to.
//! Every gateway node receives all published messages. PUBSUB combines the subscriptions of all
//! nodes.
//!
//! A request without a key, and one that publishes, first waits for the forwarded writes of its
//! connection. A blocking command first waits until all forwarded commands have replied. If its
//! keys are elsewhere, it uses a connection of its own.

mod hold;
mod messages;
mod parts;
mod reservations;

pub use crate::cluster::gateway::hold::Hold;
pub(crate) use crate::cluster::gateway::hold::hold_for_this_node;
pub use crate::cluster::gateway::messages::handle_message;
pub use crate::cluster::gateway::parts::{PartTarget, SplitArgs};
pub use crate::dispatch::route::may_have_effects;

use crate::agreed;
use crate::core::context::WorkerLocal;
use crate::core::registry::Command;
use crate::core::session::Session;
use crate::core::spec::handling::{GatewayRule, MultiRule, NodeMerge, TransferRule};
use crate::data::keyspace::{existing_database, parse_database_number};
use crate::dispatch::route::{
    AdmitError, DataScope, admit_without_data, data_scope, needs_lease, needs_one_node, publishes,
    runs_any,
};
use larder_base::num::parse_i64;
use larder_base::slot::Slot;
use larder_base::wait::Wait;
use larder_cluster_rules::routing::SlotLocation;
use larder_config::Config;
use larder_hub::cluster::counters::increment;
use larder_resp::args::Args;
use larder_resp::error::Error;

/// Returns the slot of the session's watched keys.
fn watched_slot(worker: &WorkerLocal, session: &Session) -> Option<Slot> {
    session.remote_watched_slot().or_else(|| {
        session
            .watched
            .first()
            .map(|watched| worker.hub.keyspace.map_of(watched.db).slot_of(&watched.key))
    })
}

/// Decides for a gateway client whether a command runs here, retries or is forwarded.
/// [`route::admit`](crate::dispatch::route::admit) decides for all others.
pub(crate) fn admit(
    worker: &mut WorkerLocal,
    session: &mut Session,
    command: &'static Command,
    args: Args<'_>,
) -> Result<Option<Slot>, AdmitError> {
    match command.spec.gateway {
        GatewayRule::Select => return admit_select(worker, session, args),
        GatewayRule::Rejected => return Err(Error::err(covers_one_node(&command.full_name)).into()),
        GatewayRule::OneNode => return Err(concerns_one_node(worker, command).into()),
        _ => {}
    }

    let rule = command.spec.multi;
    if let Some(transaction) = &session.transaction {
        // The node of a transaction depends on all its commands, so only EXEC is routed.
        if rule == MultiRule::Queue {
            check_keys(worker, session, command, args)?;
            return admit_queued(worker, session.db, command, args);
        }
        if transaction.aborted || rule != MultiRule::Exec {
            return Ok(None);
        }
    } else if rule == MultiRule::Exec {
        return Ok(None);
    }

    if session.has_pending_writes() && follows_writes(worker, session, command, args) {
        return Err(AdmitError::Wait(Wait::Forwarded));
    }
    // The pipeline cannot hold this transaction, because it needs the link that watches its keys.
    if rule == MultiRule::Exec && session.remote_watched_slot().is_some() {
        hold_without_lease(worker, session)?;
    }

    // A later check rejects commands that a subscriber may not send.
    if command.spec.changes_subscriptions() || session.subscriber_only() {
        return Ok(None);
    }

    let slot = match data_scope(worker, session, command, args) {
        Ok(DataScope::Slot(slot)) => slot,
        Ok(DataScope::Nothing | DataScope::Node) if concerns_all_nodes(command, args) => {
            return Err(AdmitError::Remote(None));
        }
        Ok(DataScope::Nothing | DataScope::Node)
            if rule == MultiRule::Exec && session.remote_watched_slot().is_some() =>
        {
            return Err(AdmitError::Remote(None));
        }
        Ok(DataScope::Nothing | DataScope::Node) => {
            if needs_lease(session, command) {
                hold_without_lease(worker, session)?;
            }
            return admit_without_data(worker, session, command, args);
        }
        Err(_)
            if matches!(
                command.spec.gateway,
                GatewayRule::EachSlot(_) | GatewayRule::TwoSlots(_)
            ) =>
        {
            return Err(AdmitError::Remote(None));
        }
        Err(_) if rule == MultiRule::Exec && may_split_transaction(worker, session) => {
            return Err(AdmitError::Remote(None));
        }
        Err(_) => return Err(Error::GatewayCrossSlot.into()),
    };

    if matches!(rule, MultiRule::Exec | MultiRule::Watch) {
        if watched_slot(worker, session).is_some_and(|watched| watched != slot) {
            return Err(Error::GatewayCrossSlot.into());
        }
        if session.remote_watched_slot().is_some() {
            return Err(AdmitError::Remote(Some(slot)));
        }
    }

    match command.spec.gateway {
        GatewayRule::TwoSlots(rule) if names_other_database(rule, args, session.db) => {
            Err(AdmitError::Remote(None))
        }
        // A purge of a database takes a link also to this node, so that it is repeated if the
        // database moves.
        GatewayRule::WholeCluster => {
            admit_here(worker, session, slot).and(Err(AdmitError::Remote(Some(slot))))
        }
        _ => admit_here(worker, session, slot),
    }
}

/// Holds a request in its session's input while this node has no lease.
fn hold_without_lease(worker: &WorkerLocal, session: &mut Session) -> Result<(), AdmitError> {
    if worker.hub.may_forward_writes(worker.state.has_lease) {
        return Ok(());
    }
    hold_for_this_node(&worker.hub, session)?;
    Err(AdmitError::Wait(Wait::Outage))
}

/// Returns whether a request must wait for all earlier writes of its connection. Those with keys
/// keep their order only within a slot. But a message may announce a write of any slot, and a
/// request without a key may depend on any.
fn follows_writes(
    worker: &mut WorkerLocal,
    session: &Session,
    command: &Command,
    args: Args<'_>,
) -> bool {
    // MULTI and CLIENT CACHING only prepare the next requests, and pipelines are full of them.
    if command.spec.multi == MultiRule::Begin || command.spec.keeps_caching {
        return false;
    }
    let has_keys = |scope| !matches!(scope, Ok(DataScope::Nothing | DataScope::Node));
    runs_any(session, command, publishes)
        || command.spec.changes_subscriptions()
        // The usual request has one key, whose slot need not be computed here.
        || command.spec.only_key(args) == 0 && !has_keys(data_scope(worker, session, command, args))
}

/// The reason why the gateway rejects a command on all keys of its node.
#[cold]
pub(crate) fn covers_one_node(name: &str) -> String {
    format!(
        "{} is not allowed through the gateway: it would cover the keys of only one node. For a snapshot of \
         all keys, run `larder export FILE` with this host and port",
        name.to_ascii_uppercase()
    )
}

/// The error for a command about one process.
#[cold]
fn concerns_one_node(worker: &WorkerLocal, command: &Command) -> Error {
    let name = command.full_name.replace('|', " ").to_ascii_uppercase();
    let view = worker.hub.cluster.router.view();
    let example = view.table.member(view.node_id).map(|own| {
        let address = &own.client_address;
        format!(", such as {}:{}", address.host, address.port)
    });
    Error::err(format_args!(
        "{name} is not allowed through the gateway: it concerns one node. Send it to the port of \
         that node{}",
        example.unwrap_or_default()
    ))
}

/// Rejects a command after MULTI if it needs keys of several slots together, before any part can
/// run.
fn check_keys(
    worker: &mut WorkerLocal,
    session: &Session,
    command: &'static Command,
    args: Args<'_>,
) -> Result<(), Error> {
    if data_scope(worker, session, command, args).is_ok() {
        return Ok(());
    }
    match command.spec.gateway {
        GatewayRule::EachSlot(merge) => SplitArgs::of(command, merge, args).map(drop),
        _ => Err(Error::GatewayCrossSlot),
    }
}

/// Returns whether a request names a database other than `db`, or an invalid one.
fn names_other_database(rule: TransferRule, args: Args<'_>, db: usize) -> bool {
    let is_other = |text: &[u8]| parse_i64(text) != Some(db as i64);
    if rule == TransferRule::Move {
        return is_other(&args[2]);
    }
    let options = args.from_index(3);
    let mut pairs = options.iter().zip(options.iter().skip(1));
    pairs.any(|(name, value)| name.eq_ignore_ascii_case(b"db") && is_other(value))
}

/// Returns whether a request without a slot needs the replies of other nodes.
fn concerns_all_nodes(command: &Command, args: Args<'_>) -> bool {
    match command.spec.gateway {
        // Clients and probes send INFO without arguments, which must not depend on other nodes.
        GatewayRule::AllNodes(NodeMerge::Keyspace) => {
            args.len() == 2 && args[1].eq_ignore_ascii_case(b"keyspace")
        }
        // One node changes the agreed parameters for all.
        GatewayRule::AllNodes(NodeMerge::Settings) => !args
            .from_index(2)
            .iter()
            .step_by(2)
            .all(agreed::is_parameter),
        GatewayRule::AllNodes(_)
        | GatewayRule::AllSlots(_)
        | GatewayRule::AllDatabases
        | GatewayRule::WholeCluster => true,
        _ => false,
    }
}

/// Returns whether a transaction over several slots may run in parts. After WATCH, it must be
/// atomic.
fn may_split_transaction(worker: &mut WorkerLocal, session: &Session) -> bool {
    worker.state.config().gateway_split_transactions
        && session.db == worker.hub.keyspace.spread().number()
        && watched_slot(worker, session).is_none()
}

/// Admits a command that MULTI queues. EXEC may run it on another node, over a shared link, so
/// commands about the connection are rejected. So are those about a single node in the spread
/// database, which has no node of its own.
fn admit_queued(
    worker: &WorkerLocal,
    db: usize,
    command: &Command,
    args: Args<'_>,
) -> Result<Option<Slot>, AdmitError> {
    let spec = command.spec;
    if let GatewayRule::TwoSlots(rule) = spec.gateway
        && names_other_database(rule, args, db)
    {
        return Err(Error::KeyToOtherNode.into());
    }

    let is_whole = db != worker.hub.keyspace.spread().number();
    if is_whole && (spec.whole_database || spec.follows_database) {
        return Ok(None);
    }
    if !spec.changes_subscriptions()
        && (spec.has_routing_args() || spec.gateway == GatewayRule::AnyNode)
    {
        return Ok(None);
    }

    if spec.covers_database() {
        return Err(needs_one_node(command, "transaction").into());
    }
    let name = command.full_name.to_ascii_uppercase();
    let way_out = if spec.follows_database {
        ", or use another database"
    } else {
        ""
    };
    Err(Error::err(format_args!(
        "{name} is not allowed in a transaction through the gateway: EXEC may run on another node. Send it outside \
         the transaction{way_out}"
    ))
    .into())
}

/// Rejects an invalid SELECT before it runs or is queued, so that the connection
/// [closes](closes_after_rejection).
fn admit_select(
    worker: &mut WorkerLocal,
    session: &Session,
    args: Args<'_>,
) -> Result<Option<Slot>, AdmitError> {
    let number = parse_database_number(&args[1])?;
    let db = existing_database(worker.state.config(), session, number)?;
    if session.transaction.is_some() && number != session.db as i64 {
        return Err(Error::SelectOtherNode.into());
    }
    if db != session.db && session.has_pending_writes() {
        return Err(AdmitError::Wait(Wait::Forwarded));
    }
    Ok(None)
}

/// Returns whether a gateway client that has sent this rejected request must be disconnected. Some
/// clients ignore a failed SELECT, and would then write to the wrong database and flush it. So
/// would a link, whose requests follow at once.
pub(crate) fn closes_after_rejection(
    config: &Config,
    session: &Session,
    command: &Command,
    args: Args<'_>,
) -> bool {
    let named_database = || existing_database(config, session, parse_i64(args.get(1)?)?).ok();
    command.spec.gateway == GatewayRule::Select && named_database() != Some(session.db)
}

#[inline]
fn admit_here(
    worker: &mut WorkerLocal,
    session: &mut Session,
    slot: Slot,
) -> Result<Option<Slot>, AdmitError> {
    let cluster = &worker.hub.cluster;
    if cluster.router.serves(slot) {
        if session
            .forwarded
            .as_ref()
            .is_some_and(|order| !order.admits_here(slot))
        {
            return Err(AdmitError::Wait(Wait::Forwarded));
        }
        if worker.state.has_lease {
            worker.state.touched_data = true;
            return Ok(Some(slot));
        }
    } else if let SlotLocation::Remote(_) = cluster
        .router
        .locate(worker.state.routing.current(&cluster.router), slot)
    {
        return Err(AdmitError::Remote(Some(slot)));
    }
    Err(hold_for_slot(worker, session, slot))
}

/// Leaves a request that no node can execute now to the pipeline, which holds it.
#[cold]
pub(crate) fn hold_for_slot(worker: &WorkerLocal, session: &mut Session, slot: Slot) -> AdmitError {
    // Only this session can check the keys that it watches here. In the pipeline, its EXEC would
    // fail as after a change.
    if session.watched.is_empty() {
        increment(&worker.hub.cluster.counters.commands_paused);
        return AdmitError::Remote(Some(slot));
    }
    worker.hub.cluster.request_placement(slot);
    let held = hold::hold_request(&worker.hub, session, PartTarget::Slot(slot));
    held.map_or_else(AdmitError::Rejected, |()| AdmitError::Wait(Wait::Outage))
}
