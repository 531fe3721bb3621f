//! Pauses: the next request waits in the input, and is tried again.
//!
//! It waits for the end of CLIENT PAUSE, for a slot, a lease or a script, or for its turn in the
//! [order of writes](larder_hub::clients::write_order) after a stall. Meanwhile the connection
//! reads on, to notice when the client leaves. The request is dropped then, unless the session says
//! that it `outlasts_client`.

use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use tokio::time::sleep;

use super::{Connection, NextStep, TurnBudget};
use crate::connection::scratch::{ClientGuard, Scratch};
use larder_base::clock::MonoTime;
use larder_base::limits::RETRY_INTERVAL;
use larder_cluster::routing::RoutingView;
use larder_cluster::slot_set::SlotSet;
use larder_command::core::context::WorkerLocal;
use larder_command::core::session::Session;
use larder_command::dispatch::execute::{WriteTarget, write_target};
use larder_hub::Hub;
use larder_hub::clients::write_order::{OVERDUE_AFTER, Overdue, Ticket};
use larder_resp::args::Args;

/// Writes of a connection that wait, and that run even if their client leaves.
pub(super) struct WaitingWrites {
    since: MonoTime,
    /// The routing view at that time.
    pub(super) view: Arc<RoutingView>,
    ticket: Option<Ticket>,
    overdue: Option<Overdue>,
    /// The connection has noticed that its client has left.
    is_abandoned: bool,
}

impl Connection {
    /// Delays the next request for this time.
    pub(super) fn pause_for(&mut self, duration: Duration) {
        self.pause = Some(Box::pin(sleep(duration)));
        let ClientGuard {
            context, client, ..
        } = &self.guard;
        context.hub.clients.set_blocked(client, true);
    }

    /// Delays the next request until something changes that requests wait for.
    #[cold]
    pub(super) fn pause_until_retry(&mut self) {
        self.pause_for(RETRY_INTERVAL);
        let hub = &self.guard.context.hub;
        hub.cluster.wake_when_resumed(&self.guard.client);

        if self.movable.session.outlasts_client {
            let now = hub.clock.mono_time();
            let waiting = self
                .waiting
                .get_or_insert_with(|| WaitingWrites::new(hub, now));
            if now >= waiting.since + OVERDUE_AFTER {
                waiting.overdue.get_or_insert_with(|| Overdue::new(hub));
            }
        }
    }

    /// Whether a pause still delays the next request.
    pub(super) fn is_paused(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(timer) = &mut self.pause else {
            return false;
        };
        if timer.as_mut().poll(cx).is_pending() {
            return true;
        }
        // CLIENT PAUSE may have been extended. That is checked before the request is executed.
        self.end_pause();
        false
    }

    pub(super) fn end_pause(&mut self) {
        if self.pause.take().is_some() {
            self.movable.session.outlasts_client = false;
            let hub = &self.guard.context.hub;
            hub.clients.set_blocked(&self.guard.client, false);
        }
    }

    /// Reads on while a request waits for its retry, to notice when the client leaves.
    #[cold]
    pub(super) fn read_while_paused(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
        budget: &mut TurnBudget,
    ) -> NextStep {
        if self.is_leaving() {
            if !self.movable.session.outlasts_client {
                return NextStep::Close;
            }
            // The write may have waited only for its turn, which has come now.
            if let Some(waiting) = &mut self.waiting
                && !waiting.is_abandoned
            {
                waiting.is_abandoned = true;
                self.end_pause();
                return NextStep::Continue;
            }
        }

        if self.is_unauthenticated() {
            NextStep::Wait
        } else {
            self.read_while_waiting(cx, scratch, budget)
        }
    }

    /// Ends a turn of a connection that has waiting writes, or whose client has left. In the latter
    /// case, the later writes of other connections wait for the unfinished ones of this one.
    #[cold]
    pub(super) fn update_waiting_writes(&mut self, next: &NextStep) {
        // The ticket outlasts any pause. With a new one for each retry, the rounds would never end.
        let has_input = self.waiting.is_some()
            && (self.pause.is_some() || matches!(next, NextStep::Yield) && self.has_request());
        let slots = match &self.pipeline {
            _ if !self.movable.input_ended => SlotSet::default(),
            // A client that does not read its replies could otherwise stop all writes for good.
            _ if has_input && self.movable.unsent.is_none() => SlotSet::all(),
            Some(pipeline) => pipeline.written_slots(),
            None => SlotSet::default(),
        };

        if !has_input && slots.is_empty() {
            self.waiting = None;
        } else if self.movable.input_ended {
            let hub = &self.guard.context.hub;
            let waiting = self
                .waiting
                .get_or_insert_with(|| WaitingWrites::new(hub, hub.clock.mono_time()));
            let overdue = waiting.overdue.get_or_insert_with(|| Overdue::new(hub));
            overdue.hold_up(slots);
        }
    }
}

/// Whether a request is a write whose turn has not come. The connection must pause then.
#[cold]
#[inline(never)]
pub(super) fn must_wait_for_turn(
    waiting: &mut Option<Box<WaitingWrites>>,
    worker: &mut WorkerLocal,
    session: &mut Session,
    args: Args<'_>,
) -> bool {
    let Some(WriteTarget { slot }) = write_target(worker, session, args) else {
        return false;
    };

    let order = &worker.hub.write_order;
    let waiting =
        waiting.get_or_insert_with(|| WaitingWrites::new(&worker.hub, worker.state.mono_time()));
    let ticket = waiting.ticket.get_or_insert_with(|| order.ticket());
    // This comes before the test, so that no wake-up is missed.
    worker.hub.cluster.wake_when_resumed(&session.client);

    // The gateway of a link has ordered its writes. If they waited for those that this node has
    // forwarded, two nodes could wait for each other.
    let may_run = match session.link() {
        Some(_) => order.has_passed_round(*ticket),
        None => order.may_run(ticket, slot),
    };
    session.outlasts_client = !may_run;
    !may_run
}

impl WaitingWrites {
    fn new(hub: &Hub, since: MonoTime) -> Box<Self> {
        Box::new(Self {
            since,
            view: hub.cluster.router.view(),
            ticket: None,
            overdue: None,
            is_abandoned: false,
        })
    }
}
