//! Entry point for requests: looks up the command, checks it, and queues it inside MULTI or
//! [runs](run) it.
//!
//! Synchronous. On return, the reply is in `reply`, and the session says whether to close the
//! connection.

pub use crate::dispatch::run::CommandOutcome;

use std::sync::atomic::Ordering;

use crate::cluster::gateway;
use crate::core::context::WorkerLocal;
use crate::core::registry::{self, Command};
use crate::core::session::{Closing, ReplyMode, Session};
use crate::core::spec::flags::DENYOOM;
use crate::core::spec::handling::MultiRule;
use crate::data::growth;
use crate::dispatch::locks::reserved_slots;
use crate::dispatch::path::Path;
use crate::dispatch::route::{self, AdmitError};
use crate::dispatch::run::{AdmittedRequest, run};
use crate::dispatch::write_targets::write_target;
use crate::dispatch::{blocking, checks};
use crate::{pubsub, transaction};
use larder_base::limits::READ_BYTES;
use larder_base::wait::RetryReason;
use larder_hub::Hub;
use larder_hub::clients::PauseKind;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::output::OutputMark;
use larder_resp::reply::Reply;

/// Runs a request and writes its reply.
#[inline(never)]
pub fn execute(
    worker: &mut WorkerLocal,
    session: &mut Session,
    reply: &mut Reply,
    args: Args<'_>,
) -> CommandOutcome {
    execute_inline(worker, session, reply, Path::General, &args)
}

/// As [`execute`], without a call; for the loop over a connection's requests. On this path the
/// arguments are passed by reference, because each step would copy them otherwise.
#[inline(always)]
pub fn execute_inline(
    worker: &mut WorkerLocal,
    session: &mut Session,
    reply: &mut Reply,
    path: Path,
    args: &Args<'_>,
) -> CommandOutcome {
    let suppressed_from = path
        .meets(|| session.reply_mode != ReplyMode::On)
        .then(|| begin_suppression(session, reply));
    let outcome = dispatch(worker, session, reply, path, args);
    if let Some(mark) = suppressed_from.filter(|_| outcome == CommandOutcome::Done) {
        end_suppression(session, reply, mark);
    }
    deliver_queued(session, reply, outcome);
    match outcome {
        CommandOutcome::Retry(_) => {}
        CommandOutcome::Offload => prepare_offload(session),
        _ => session.end_request(),
    }
    if path.meets(|| session.caching.has_override) {
        end_caching_override(session, *args, outcome);
    }
    outcome
}

/// Forgets the waits of a script that begins anew on its thread, except for its turn in its slot.
#[cold]
fn prepare_offload(session: &mut Session) {
    let place = session.take_reservation();
    session.end_request();
    if place.is_some() {
        session.waiting_mut().reservation = place;
    }
}

/// Prepares a request whose reply CLIENT REPLY may drop. Returns the start of that reply.
#[cold]
fn begin_suppression(session: &mut Session, reply: &Reply) -> OutputMark {
    if session.reply_mode == ReplyMode::SkipNext {
        session.reply_mode = ReplyMode::Skip;
    }
    reply.mark()
}

/// Drops the reply that begins at `mark`, unless its request has turned replies on.
#[cold]
fn end_suppression(session: &mut Session, reply: &mut Reply, mark: OutputMark) {
    // CLIENT REPLY ON is always answered, and so is RESET if replies were off. All other replies
    // are dropped, including that to a second CLIENT REPLY SKIP.
    match session.reply_mode {
        ReplyMode::On => {}
        ReplyMode::Skip => {
            reply.truncate_to(mark);
            session.reply_mode = ReplyMode::On;
        }
        ReplyMode::Off | ReplyMode::SkipNext => reply.truncate_to(mark),
    }
    if let Some(pushed) = session.pending_pushes.take() {
        reply.append(*pushed);
    }
}

/// Writes messages queued for the client, including those that its own command has caused. They
/// follow the command's reply.
#[inline]
fn deliver_queued(session: &Session, reply: &mut Reply, outcome: CommandOutcome) {
    if session.client.outbox_bytes() != 0 {
        write_outbox(session, reply, outcome);
    }
}

#[cold]
fn write_outbox(session: &Session, reply: &mut Reply, outcome: CommandOutcome) {
    if outcome == CommandOutcome::Done && session.closing.is_none() {
        session
            .client
            .drain_outbox(|frame| reply.raw_message(frame));
    }
}

/// Ends the effect of CLIENT CACHING after one command other than CLIENT, or after one transaction.
/// A blocked command reads again later, so its connection does this at the end of the wait.
#[cold]
fn end_caching_override(session: &mut Session, args: Args<'_>, outcome: CommandOutcome) {
    let keeps_caching = || {
        registry::table()
            .find(&args[0])
            .is_some_and(|command| command.spec.keeps_caching)
    };
    if outcome == CommandOutcome::Done && session.transaction.is_none() && !keeps_caching() {
        session.caching.has_override = false;
    }
}

/// Checks a request during a CLIENT PAUSE of this kind. Returns whether it must wait.
///
/// A paused request must not keep slots reserved, because their readers would wait with it. So the
/// parts of a reservation run: nobody could see its slots since before the pause.
///
/// # Errors
/// It must wait on another link, or the parts behind it would.
pub fn is_paused(
    worker: &mut WorkerLocal,
    session: &mut Session,
    args: Args<'_>,
    kind: PauseKind,
) -> Result<bool, Error> {
    let Ok(command) = registry::table().resolve(args) else {
        return Ok(false);
    };
    let hub = &worker.hub;
    let is_concerned = kind == PauseKind::All
        || transaction::is_paused(hub, command, args)
        || transaction::is_exec_paused(hub, command, session);

    match session.link() {
        _ if !is_concerned => Ok(false),
        Some(link) if link.active_reservation.is_some() => Ok(false),
        Some(link) if link.is_shared && !link.reservations.is_empty() => {
            match write_target(worker, session, args).zip(session.link_mut()) {
                Some((target, link)) => Err(link.record_busy(target.slot)),
                // A write of a transaction is only queued.
                None => Ok(kind == PauseKind::All),
            }
        }
        _ => Ok(true),
    }
}

/// Answers a request with an error, in place of [`execute`].
#[cold]
pub fn refuse(
    worker: &mut WorkerLocal,
    session: &mut Session,
    reply: &mut Reply,
    args: Args<'_>,
    error: Error,
) {
    let start = begin_suppression(session, reply);
    let command = registry::table().resolve_name(args).ok();
    reject(worker, session, reply, command, args, error);
    end_suppression(session, reply, start);
    session.end_request();
}

#[inline(always)]
fn dispatch(
    worker: &mut WorkerLocal,
    session: &mut Session,
    reply: &mut Reply,
    path: Path,
    args: &Args<'_>,
) -> CommandOutcome {
    let resolved = match path {
        Path::Fast(command) => Ok(command),
        Path::General => worker.state.recent_commands.resolve(args),
    };
    let command = match resolved {
        Ok(command) => command,
        // A known command with a wrong number of arguments counts as rejected.
        Err(error) => {
            reject(
                worker,
                session,
                reply,
                registry::table().resolve_name(*args).ok(),
                *args,
                error,
            );
            return CommandOutcome::Done;
        }
    };

    let slot = match checks::check(worker, session, path, command, args) {
        Ok(slot) => slot,
        Err(AdmitError::Wait(wait)) => return CommandOutcome::Retry(RetryReason::Wait(wait)),
        Err(AdmitError::Remote(slot)) => return CommandOutcome::Remote(slot),
        Err(AdmitError::Rejected(error)) => {
            reject(worker, session, reply, Some(command), *args, error);
            return CommandOutcome::Done;
        }
    };

    if path.meets(|| session.transaction.is_some()) && command.spec.multi == MultiRule::Queue {
        match queue(worker, session, command, *args) {
            Ok(()) => reply.simple("QUEUED"),
            Err(error) => reject(worker, session, reply, Some(command), *args, error),
        }
        return CommandOutcome::Done;
    }

    let outcome = run(
        worker,
        session,
        reply,
        AdmittedRequest {
            path,
            command,
            args,
            slot,
        },
    );

    if path.meets(|| session.link().is_some()) && outcome == CommandOutcome::Done {
        reserved_slots::release_after_part(session, slot);
    }

    // As in Redis, blocked clients are served before the next request can take their data. Their
    // commands use the same worker, so the wait of this one is set aside meanwhile.
    if !worker.state.ready_keys.is_empty() {
        let pending_wait = worker.state.pending_wait.take();
        blocking::serve_blocked_clients(worker);
        worker.state.pending_wait = pending_wait;
    }

    if matches!(outcome, CommandOutcome::Blocked | CommandOutcome::Offload) {
        worker.state.waiting_command = Some((command, slot));
        session
            .client
            .blocked_bytes
            .store(args.total_bytes(), Ordering::Relaxed);
    }
    outcome
}

/// Adds a copy of a command to the session's transaction, unless there is no room for it.
#[inline(never)]
fn queue(
    worker: &mut WorkerLocal,
    session: &mut Session,
    command: &'static Command,
    args: Args<'_>,
) -> Result<(), Error> {
    /// Memory of a queued command beside its arguments, and of an argument beside its bytes.
    const COMMAND_BYTES: usize = 96;
    const ARG_BYTES: usize = 8;

    let is_internal = session.is_internal();
    let Session {
        transaction: Some(transaction),
        client,
        ..
    } = session
    else {
        return Ok(());
    };

    let added_bytes = COMMAND_BYTES + args.len() * ARG_BYTES + args.total_bytes();
    let bytes = client.queued_bytes.load(Ordering::Relaxed) + added_bytes;
    if bytes as u64 > worker.state.config().client_query_buffer_limit {
        return Err(Error::Fixed(
            "ERR the transaction exceeds client-query-buffer-limit",
        ));
    }

    // An internal session applies the writes of a primary, and a refusal would lose one.
    if added_bytes > READ_BYTES && !is_internal {
        // Only a write may evict more keys than those that give way to its request.
        let keyspace = &worker.hub.keyspace;
        let reclaimer = command.spec.has(DENYOOM).then(|| keyspace.reclaimer(0));
        growth::claim(
            &worker.hub,
            &mut worker.state.growth,
            added_bytes,
            reclaimer,
        )?;
        transaction.queue.push((command, args.to_owned()));
        growth::release(&worker.hub, &mut worker.state.growth);
    } else {
        transaction.queue.push((command, args.to_owned()));
    }

    client.queued_bytes.store(bytes, Ordering::Relaxed);
    client
        .queued_commands
        .store(transaction.queue.len() as i32, Ordering::Relaxed);
    Ok(())
}

/// Rejects a request before it runs. Inside MULTI, this aborts the transaction.
#[cold]
fn reject(
    worker: &mut WorkerLocal,
    session: &mut Session,
    reply: &mut Reply,
    command: Option<&Command>,
    args: Args<'_>,
    error: Error,
) {
    growth::release(&worker.hub, &mut worker.state.growth);
    if let Some(command) = command {
        if let Some(row) = worker.state.stats.command(command.id) {
            row.reject();
        }
        if session.serves_gateway()
            && gateway::closes_after_rejection(worker.state.config(), session, command, args)
        {
            session.closing.get_or_insert(Closing::AfterReply);
        }
        if command.spec.multi == MultiRule::Exec {
            transaction::discard(&worker.hub, session);
            if route::is_redirect(&error) {
                return route::write_error(&worker.hub, session, reply, &error);
            }
            return reply.error(&Error::exec_aborted_by(&error));
        }
    }

    // As in Redis, a rejected command makes the EXEC of its transaction fail.
    let is_link = session.link().is_some();
    if let Some(transaction) = &mut session.transaction {
        if is_link && !transaction.aborted {
            transaction.rejection = Some(Box::new(error.clone()));
        }
        transaction.aborted = true;
    }

    route::write_error(&worker.hub, session, reply, &error);
}

/// Counts a blocked command whose wait has ended without data.
pub fn record_timeout(worker: &mut WorkerLocal, command: &Command, has_failed: bool) {
    let tracks_latency = worker.state.config().latency_tracking;
    let stats = &worker.state.stats;
    stats.commands_processed.add(1);
    if let Some(row) = stats.command(command.id) {
        row.record(0, tracks_latency);
        if has_failed {
            row.fail();
        }
    }
}

/// Releases all that refers to the session, when its connection closes. No lock may be held.
pub fn close_session(hub: &Hub, session: &mut Session) {
    transaction::discard(hub, session);
    pubsub::unsubscribe_all(hub, session);
    hub.tracking.remove_client(&session.client);
    hub.set_import_source(&session.client, false);

    session.take_reservation();
    if let Some(link) = session.link_mut() {
        link.reservations.clear();
        link.active_reservation = None;
    }
}
