//! Blocked clients: runs their commands again when a key changes.
//!
//! [`wait`](crate::dispatch::block_client) describes how a client blocks. The worker that changes
//! one of its keys runs the [`ParkedCommand`] again. It does so before it sends its own reply, so
//! the order equals Redis's: keys by time of change, then clients by time of arrival.

use crate::acl;
use crate::acl::check::AclRequest;
use crate::core::context::WorkerLocal;
use crate::core::registry::Command;
use crate::core::session::{RunMode, Session};
use crate::core::wait::blocked::TimeoutReply;
use crate::dispatch::path::Path;
use crate::dispatch::run::{AdmittedRequest, CommandOutcome, run};
use larder_base::slot::Slot;
use larder_base::wait::{RetryReason, Wait};
use larder_hub::Hub;
use larder_hub::clients::blocked::{WaitKind, WaitState, Waiter};
use larder_hub::clients::signal;
use larder_resp::args::OwnedArgs;
use larder_resp::reply::Reply;

/// A blocked client's request, with all that is needed to run it again.
pub struct ParkedCommand {
    pub session: Session,
    pub reply: Reply,
    pub args: OwnedArgs,
    pub command: &'static Command,
    /// Slot of the keys; `None` outside a cluster.
    pub slot: Option<Slot>,
    pub on_timeout: TimeoutReply,
}

/// Removes a client from all queues. No lock may be held.
pub fn leave_queues(hub: &Hub, waiter: &Waiter) {
    hub.clients.blocked.remove(waiter);
    for (db, name) in &waiter.keys {
        hub.keyspace.with_key(*db, name, |db, _| {
            db.observers_mut().remove_blocked_client(name)
        });
    }
}

/// Runs the commands of clients that wait for changed keys, including keys that these commands
/// change. No lock may be held.
#[cold]
pub fn serve_blocked_clients(worker: &mut WorkerLocal) {
    // The change may have taken long, as in EXEC, so the served clients need the current time.
    let batch_ms = worker.state.now_ms;
    worker.state.now_ms = worker.state.clock.wall_ms().max(batch_ms);
    while let Some(key) = worker.state.ready_keys.pop_front() {
        worker.state.serving_key = Some(key.1.clone());
        for waits_for in WaitKind::ALL {
            let mut after = 0;
            while let Some(waiter) = worker
                .hub
                .clients
                .blocked
                .next_waiter(&key, waits_for, after)
            {
                if !serve_blocked_client(worker, &waiter) && waits_for.is_interchangeable() {
                    break;
                }
                after = waiter.ticket;
            }
        }
    }
    worker.state.serving_key = None;
    worker.state.now_ms = batch_ms;
}

/// Runs a blocked client's request again. Returns false if it stays in the queue.
fn serve_blocked_client(worker: &mut WorkerLocal, waiter: &Waiter) -> bool {
    let mut state = waiter.lock_state();
    let occupant = match &mut *state {
        WaitState::Registering => {
            *state = WaitState::KeyChanged;
            return false;
        }
        WaitState::Waiting(occupant) => occupant,
        _ => return true,
    };
    let Some(parked) = occupant.downcast_mut::<ParkedCommand>() else {
        return true;
    };
    parked.session.run_mode = RunMode::Rerun;
    let outcome = rerun(worker, parked);
    parked.session.run_mode = RunMode::Direct;
    // The key may not change again and wake this client, so it waits for the reservation to end.
    if outcome == CommandOutcome::Retry(RetryReason::Wait(Wait::Reservation)) {
        drop(state);
        waiter.request_retry();
        return true;
    }
    if outcome != CommandOutcome::Done {
        return false;
    }
    if let WaitState::Waiting(occupant) = std::mem::replace(&mut *state, WaitState::Finished) {
        *state = WaitState::Served(occupant);
    }
    drop(state);
    leave_queues(&worker.hub, waiter);
    waiter.client.signal(signal::RESUME);
    true
}

/// Runs a parked request again.
pub fn rerun(worker: &mut WorkerLocal, parked: &mut ParkedCommand) -> CommandOutcome {
    let ParkedCommand {
        session,
        reply,
        args,
        command,
        slot,
        ..
    } = parked;
    if let Err(error) = acl::check::check(
        &worker.hub,
        &worker.state,
        session,
        AclRequest::top_level(command, args.as_args()),
    ) {
        if let Some(row) = worker.state.stats.command(command.id) {
            row.reject();
        }
        session.end_request();
        reply.error(&error);
        return CommandOutcome::Done;
    }
    let args = args.as_args();
    let request = AdmittedRequest {
        path: Path::General,
        command,
        args: &args,
        slot: *slot,
    };
    let outcome = run(worker, session, reply, request);
    session.take_reservation();
    if !matches!(outcome, CommandOutcome::Retry(_)) {
        session.end_request();
    }
    worker.state.pending_wait = None;
    outcome
}
