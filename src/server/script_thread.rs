//! Script thread: runs long scripts one after another, so that they do not block a worker.
//!
//! It receives [`Waiter`]s in which connections have parked session and request
//! (`connection::offload`). The request starts from the beginning and may run for any time. If one
//! exceeds `busy-reply-threshold`, the clients behind it get the error BUSY.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::thread;

use tracing::error;

use larder_base::limits::RETRY_INTERVAL;
use larder_cluster_rules::routing::SlotLocation;
use larder_command::core::context::WorkerLocal;
use larder_command::core::session::RunMode;
use larder_command::dispatch::blocking::{self, ParkedCommand};
use larder_command::dispatch::execute::{self, CommandOutcome};
use larder_hub::Hub;
use larder_hub::clients::blocked::Waiter;
use larder_store::shard_set::ShardSet;

/// Runs the scripts from `requests` until all senders are gone.
pub(crate) fn run(hub: Arc<Hub>, requests: Receiver<Arc<Waiter>>) {
    let mut worker = WorkerLocal::for_script_thread(Arc::clone(&hub));
    let requests = Rc::new(requests);
    let waiting = Rc::clone(&requests);
    worker.state.client_release = Some(Rc::new(move || {
        reject_queued_requests(&hub, &waiting);
        None
    }));
    while let Ok(waiter) = requests.recv() {
        // A panic must not end the thread. Its client is disconnected, because part of the script
        // may have run.
        if catch_unwind(AssertUnwindSafe(|| serve(&mut worker, &waiter))).is_err() {
            error!("a script of {} panicked", waiter.client.peer);
            waiter.client.kill();
        }
        worker.hub.scripting.running.note_served();
    }
}

/// Replies BUSY to all waiting requests.
fn reject_queued_requests(hub: &Hub, requests: &Receiver<Arc<Waiter>>) {
    // `busy-reply-threshold` may be 0, for no such error.
    let Some(busy) = hub.scripting.running.busy_error(ShardSet::ALL) else {
        return;
    };
    while let Ok(waiter) = requests.try_recv() {
        hub.scripting.running.note_served();
        let Some(mut parked) = take_request(&waiter) else {
            continue;
        };
        parked.reply.error(&busy);
        return_request(hub, &waiter, parked, true);
    }
}

fn take_request(waiter: &Waiter) -> Option<Box<ParkedCommand>> {
    waiter.take_for_offload()?.downcast().ok()
}

/// Returns the request to its connection. If it is `done`, it includes the reply.
fn return_request(hub: &Hub, waiter: &Waiter, parked: Box<ParkedCommand>, done: bool) {
    let abandoned = waiter
        .finish_offload(parked, done)
        .and_then(|request| request.downcast::<ParkedCommand>().ok());
    if let Some(mut parked) = abandoned {
        execute::close_session(hub, &mut parked.session);
    }
}

fn serve(worker: &mut WorkerLocal, waiter: &Waiter) {
    let Some(mut parked) = take_request(waiter) else {
        return;
    };
    parked.session.run_mode = RunMode::Offloaded;
    worker.refresh_now();
    let mut is_done = true;
    // Another script may have the script lock or a declared key, or the slot may be about to
    // migrate.
    while matches!(
        blocking::rerun(worker, &mut parked),
        CommandOutcome::Retry(_)
    ) && !waiter.client.is_killed()
    {
        if slot_has_moved(&worker.hub, &parked) {
            is_done = false;
            break;
        }
        thread::sleep(RETRY_INTERVAL);
        worker.refresh_now();
    }
    if !worker.state.ready_keys.is_empty() {
        blocking::serve_blocked_clients(worker);
    }
    parked.session.run_mode = RunMode::Direct;
    return_request(&worker.hub, waiter, parked, is_done);
}

/// Whether a gateway client's slot has migrated before the request ran. The gateway then forwards
/// the request.
fn slot_has_moved(hub: &Hub, parked: &ParkedCommand) -> bool {
    let router = &hub.cluster.router;
    let is_remote = |slot| matches!(router.locate(&router.view(), slot), SlotLocation::Remote(_));
    parked.session.via_gateway() && parked.slot.is_some_and(is_remote)
}
