//! Checks between command lookup and execution. Their order is Redis's and decides which error the
//! client sees. They change no data except by eviction.

mod joining;
pub(crate) mod missing_database;

use crate::acl;
use crate::acl::check::{AclRequest, DenialContext};
use crate::cluster::gateway;
use crate::core::context::WorkerLocal;
use crate::core::registry::Command;
use crate::core::session::Session;
use crate::core::spec::CommandGroup;
use crate::core::spec::flags::{ALLOW_BUSY, DENYOOM, NO_MULTI};
use crate::data::{growth, string};
use crate::dispatch::eviction::evict;
use crate::dispatch::path::Path;
use crate::dispatch::route::{self, AdmitError};
use crate::dispatch::{acks, restrictions};
use larder_base::slot::Slot;
use larder_cache_policy::memory_budget::{Budget, SMALL_WRITE_BYTES};
use larder_hub::Hub;
use larder_resp::args::Args;
use larder_resp::error::Error;

/// Runs all checks. Returns the slot of the command's keys, or `None` outside a cluster.
///
/// # Errors
/// The command is rejected, must be retried, or runs on another node.
#[inline(always)]
pub(crate) fn check(
    worker: &mut WorkerLocal,
    session: &mut Session,
    path: Path,
    command: &'static Command,
    args: &Args<'_>,
) -> Result<Option<Slot>, AdmitError> {
    if path.meets(|| !acl::check::is_unrestricted(&worker.state, session)) {
        let name = if session.transaction.is_some() {
            "multi"
        } else {
            "toplevel"
        };
        let request = AclRequest {
            command,
            args: *args,
            context: DenialContext { name, command },
        };
        acl::check::check(&worker.hub, &worker.state, session, request)?;
    }

    // These conditions are rare, so one flag stands for all of them.
    let is_restricted = path.meets(|| worker.state.is_restricted);
    if is_restricted {
        missing_database::check(&worker.hub, session, command, *args)?;
        restrictions::check(worker, session, command, *args)?;
        joining::check(worker, session, command, *args)?;
        acks::check_request(worker, session, command, *args)?;
    }

    let slot = if !worker.state.is_cluster_member {
        None
    } else if path.meets(|| session.via_gateway()) {
        gateway::admit(worker, session, command, *args)?
    } else {
        route::admit(worker, session, command, *args)?
    };
    if let Some(slot) = slot
        && is_restricted
        && acks::awaits_replica(worker, session, command, *args, slot)
    {
        return Err(hold_write(worker, session, slot));
    }

    // This follows the routing, so that a request for another node evicts nothing here.
    if command.spec.has(DENYOOM) {
        check_memory(worker, session, command, *args)?;
    }

    if path.meets(|| session.subscriber_only()) {
        check_subscriber(command)?;
    }
    let is_in_transaction = path.meets(|| session.transaction.is_some());
    let running = &worker.hub.scripting.running;
    if path
        .meets(|| running.any_over_threshold() && (is_in_transaction || !command.spec.has_keys()))
    {
        check_busy_script(worker, session, command)?;
    }
    if is_in_transaction && command.spec.has(NO_MULTI) {
        return Err(Error::NotInTransaction.into());
    }
    Ok(slot)
}

/// Lets a write wait in the place where it is dropped if its client leaves.
#[cold]
fn hold_write(worker: &WorkerLocal, session: &mut Session, slot: Slot) -> AdmitError {
    if session.via_gateway() {
        gateway::hold_for_slot(worker, session, slot)
    } else if route::waits_at_gateway(session) {
        route::record_refusal(session, Some(slot));
        Error::ClusterDown.into()
    } else {
        route::retry_or_reject(&worker.hub, session)
    }
}

/// Evicts keys for a command that may use more memory, or rejects the command.
#[inline]
fn check_memory(
    worker: &mut WorkerLocal,
    session: &Session,
    command: &Command,
    args: Args<'_>,
) -> Result<(), AdmitError> {
    if is_on_other_node(&worker.hub, session.db) {
        return Ok(());
    }

    let bytes = args.span_bytes();
    if bytes >= SMALL_WRITE_BYTES {
        make_room_for_large(worker, session, command, args)?;
    } else if worker.hub.keyspace.ledger.is_full() {
        evict(worker, session.db, command, args, 0)?;
    }

    worker.hub.process.resident.count_write(
        &worker.hub.keyspace,
        &mut worker.state.turnover,
        bytes,
    );
    Ok(())
}

/// Evicts keys for a large request, and claims its memory. Rejects it if that would pass the
/// ceiling.
#[inline(never)]
fn make_room_for_large(
    worker: &mut WorkerLocal,
    session: &Session,
    command: &Command,
    args: Args<'_>,
) -> Result<(), AdmitError> {
    // An internal session applies the writes of a primary, and a refusal would lose one.
    let element_bytes = if session.is_internal() {
        0
    } else {
        growth::element_bytes(command, args)
    };
    let wanted_bytes = args.span_bytes() + element_bytes;

    // A queued command claims its memory when it is copied.
    let needs_claim = !session.is_internal()
        && session.transaction.is_none()
        && !string::keeps_input(&worker.state, command, args);
    if needs_claim {
        // A write that would not even fit into an empty cache must cost no further key.
        let empty = Budget {
            data: wanted_bytes as i64,
            ..worker.hub.keyspace.ledger.budget()
        };
        growth::check_claim(empty, wanted_bytes)?;
    }

    evict(worker, session.db, command, args, wanted_bytes)?;
    let keyspace = &worker.hub.keyspace;
    if element_bytes > keyspace.ledger.budget().room_for_write(0, false) as usize {
        return Err(Error::OutOfMemory.into());
    }

    if needs_claim {
        let reclaimer = Some(keyspace.reclaimer(0));
        growth::claim(
            &worker.hub,
            &mut worker.state.growth,
            wanted_bytes,
            reclaimer,
        )?;
    }
    Ok(())
}

/// Returns whether this node does not serve a database. A gateway still queues the commands of its
/// transactions.
#[inline]
fn is_on_other_node(hub: &Hub, db: usize) -> bool {
    hub.keyspace
        .map_of(db)
        .database_slot()
        .is_some_and(|slot| !hub.cluster.router.serves(slot))
}

/// While a script exceeds its time limit, rejects commands without keys, so that operators notice
/// and can kill it. Commands in a transaction are rejected too. Other commands run unless the
/// script has locked their shards. In a cluster, only scripts in the session's database count.
#[cold]
fn check_busy_script(
    worker: &WorkerLocal,
    session: &Session,
    command: &Command,
) -> Result<(), Error> {
    // Another node's gateway sends these commands when it connects.
    let is_link = session.link().is_some() && command.spec.group == CommandGroup::Connection;
    if command.spec.has(ALLOW_BUSY) || is_link {
        return Ok(());
    }

    let shard_map = worker.hub.keyspace.map_of(session.db);
    worker
        .hub
        .scripting
        .running
        .busy_error_in(shard_map)
        .map_or(Ok(()), Err)
}

/// Rejects commands of RESP2 subscribers, who cannot tell other replies from messages.
#[cold]
fn check_subscriber(command: &Command) -> Result<(), Error> {
    if command.spec.for_subscribers || command.spec.changes_subscriptions() {
        return Ok(());
    }
    Err(Error::err(format_args!(
        "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed \
         in this context",
        command.full_name
    )))
}
