//! A connection's part in the [order of writes](larder_hub::clients::write_order).
//!
//! There is one rule: a connection whose client has left holds up the later writes in the slots
//! that it may still change, wherever its requests wait.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;

use tokio::time::{Sleep, sleep};

use super::{Connection, ConnectionState, NextStep, exceeds};
use larder_base::limits::READ_BYTES;
use larder_base::wait::{Wait, WakeEvent};
use larder_cluster_rules::routing::RoutingView;
use larder_cluster_rules::slot_set::SlotSet;
use larder_command::core::context::WorkerLocal;
use larder_command::core::session::Session;
use larder_command::dispatch::write_targets::{InputWrites, WriteTarget, write_target};
use larder_gateway::Pipeline;
use larder_hub::Hub;
use larder_hub::clients::write_order::{OVERDUE_AFTER, Overdue, Place, Ticket};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_store::shard_set::ShardSet;

/// Present while requests of a connection wait that run even if their client leaves.
pub(super) struct WaitingWrites {
    /// Ends when the client may be about to give up.
    overdue_timer: Pin<Box<Sleep>>,
    /// The routing view when the wait began.
    pub(super) view: Arc<RoutingView>,
    place: Place,
    ticket: Option<Ticket>,
    overdue: Option<Overdue>,
    /// The writes that were in the input when the client left.
    left_writes: Option<Box<InputWrites>>,
}

/// Whether a request may run now.
pub(super) enum Turn {
    Come,
    Awaited(Wait),
    /// It waits for a script that is over `busy-reply-threshold`, and gets this error.
    Busy(Error),
}

impl WaitingWrites {
    pub(super) fn new(hub: &Hub) -> Box<Self> {
        Box::new(Self {
            overdue_timer: Box::pin(sleep(OVERDUE_AFTER)),
            view: hub.cluster.router.view(),
            place: hub.write_order.place(),
            ticket: None,
            overdue: None,
            left_writes: None,
        })
    }
}

impl Connection {
    /// Whether the client has left. It counts as gone once the server reads no further request,
    /// because the end of its input would then go unnoticed.
    #[inline]
    pub(super) fn has_left(&self) -> bool {
        self.movable.input_ended || self.movable.state != ConnectionState::Open
    }

    /// Ends a turn of a connection that has waiting requests, or whose client has left.
    #[cold]
    pub(super) fn update_waiting_writes(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerLocal,
        next: &NextStep,
    ) {
        if self.has_left() {
            return self.hold_up_later_writes(worker);
        }

        if self.pause.is_none() && self.offloaded_slots().is_none() {
            // The ticket lasts for all that was read. With a new one for each turn, the rounds
            // would never end.
            if !(matches!(next, NextStep::Yield) && self.has_request()) {
                self.waiting = None;
            }
            return;
        }

        // The client may leave at any moment now, and another worker may get its next write before
        // this one has noticed that.
        let has_become_overdue = self.waiting.as_mut().is_some_and(|waiting| {
            waiting.overdue.is_none() && waiting.overdue_timer.as_mut().poll(cx).is_ready()
        });
        if has_become_overdue
            && !self.drops_requests()
            && self.may_write(worker)
            && let Some(waiting) = &mut self.waiting
        {
            waiting.overdue = Some(Overdue::new(&worker.hub));
        }
    }

    /// Ends a connection whose client takes no more replies. Writes that the gateway has forwarded
    /// will still run, so it stays until then, to hold up the later ones.
    #[cold]
    pub(super) fn end_after_write_error(&mut self) {
        let has_writes =
            self.movable.session.has_pending_writes() || self.pipeline_is(Pipeline::has_claims);
        if self.pipeline_is(Pipeline::is_blocked) || !has_writes {
            self.movable.state = ConnectionState::Aborted;
            return;
        }

        self.movable.unsent = None;
        self.movable.held = None;
        self.movable.input_ended = true;
        self.movable.state = ConnectionState::Closing;
    }

    /// Whether an unfinished request may write. This is asked after each retry, so a long input is
    /// not searched.
    fn may_write(&self, worker: &WorkerLocal) -> bool {
        let input = self.runnable_input(worker);
        input.len() > READ_BYTES
            || !self.slots_in_flight().is_empty()
            || !InputWrites::find(&worker.hub, &self.movable.session, input)
                .slots
                .is_empty()
    }

    fn hold_up_later_writes(&mut self, worker: &WorkerLocal) {
        let hub = &worker.hub;
        let mut slots = self.slots_in_flight();
        let earlier = self.waiting.take();
        let input = self.runnable_input(worker);
        if input.is_empty() && slots.is_empty() {
            return;
        }

        let mut waiting = earlier.unwrap_or_else(|| {
            let mut waiting = WaitingWrites::new(hub);
            waiting.place = hub.write_order.early_place();
            waiting
        });
        if !input.is_empty() {
            let find = || Box::new(InputWrites::find(hub, &self.movable.session, input));
            let writes = waiting.left_writes.get_or_insert_with(find);
            if input.len() > writes.later_bytes {
                slots = slots.union(&writes.slots);
            }
        }

        if slots.is_empty() {
            waiting.overdue = None;
        } else {
            let overdue = waiting.overdue.get_or_insert_with(|| Overdue::new(hub));
            overdue.hold_up(waiting.place, slots);
        }
        self.waiting = Some(waiting);
    }

    /// The slots that the requests at the script thread and at other nodes may change.
    fn slots_in_flight(&self) -> SlotSet {
        let offloaded = self.offloaded_slots().cloned().unwrap_or_default();
        match &self.pipeline {
            Some(pipeline) => offloaded.union(&pipeline.claimed_slots()),
            None => offloaded,
        }
    }

    /// The requests that have not started. It is empty for a client without the password, and for
    /// one that does not read its replies, because neither shall stop the writes of all others.
    fn runnable_input(&self, worker: &WorkerLocal) -> &[u8] {
        let unsent = self.movable.unsent.as_ref();
        let unsent_bytes = unsent.map_or(0, |unsent| unsent.pending_bytes());
        let is_stuck = exceeds(unsent_bytes, self.high_watermark(worker.state.config()));
        let is_open = self.movable.state == ConnectionState::Open;

        if is_open && self.has_request() && !is_stuck && !self.is_unauthenticated() {
            &self.movable.input[self.movable.consumed..]
        } else {
            &[]
        }
    }

    /// The slots that the script at the script thread may change, if there is one.
    pub(super) fn offloaded_slots(&self) -> Option<&SlotSet> {
        self.movable.blocked.as_ref()?.offloaded_slots.as_deref()
    }
}

/// Takes a ticket for a request that writes, and checks it.
#[cold]
#[inline(never)]
pub(super) fn check_turn(
    waiting: &mut Option<Box<WaitingWrites>>,
    worker: &mut WorkerLocal,
    session: &Session,
    args: Args<'_>,
) -> Turn {
    let Some(WriteTarget { slot }) = write_target(worker, session, args) else {
        return Turn::Come;
    };

    let hub = &worker.hub;
    let order = &hub.write_order;
    // The ticket comes first, so that the place of a new wait is in its round.
    let ticket = waiting.as_ref().and_then(|waiting| waiting.ticket);
    let ticket = ticket.unwrap_or_else(|| order.ticket());
    let waiting = waiting.get_or_insert_with(|| WaitingWrites::new(hub));
    let ticket = waiting.ticket.insert(ticket);

    // During a shutdown, a worker that has ended would never finish the round.
    if !order.has_passed_round(*ticket) && !hub.shutdown_signal.is_closing() {
        // The round may end just before the client is listed, so it is tested again.
        let sleepers = &hub.clients.sleepers;
        sleepers.add(WakeEvent::RoundEnded, &session.client);
        if !order.has_passed_round(*ticket) {
            return Turn::Awaited(Wait::Round);
        }
    }
    // The gateway of a link has ordered its writes. If they waited for those that this node has
    // forwarded, two nodes could wait for each other.
    let left_at = waiting.left_writes.is_some().then_some(waiting.place);
    if session.link().is_some() || order.may_run(ticket, slot, left_at, &session.client) {
        return Turn::Come;
    }
    let busy = hub.scripting.running.busy_error(ShardSet::ALL);
    busy.map_or(Turn::Awaited(Wait::Turn), Turn::Busy)
}
