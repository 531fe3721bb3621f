//! The order of writes after a stall: those of clients that have left go first.
//!
//! A client that times out closes its connection, and writes again on another one. Redis has one
//! queue for all connections, so the old write runs first. Here it may wait at a stalled worker, or
//! in a link of the gateway, and would then undo the new write after that was acknowledged.
//!
//! Nobody knows in which order requests have reached the sockets of a stalled worker. But the
//! client has closed its old connection before it sent the new write. So while anything on this
//! node is overdue, a write takes a [`Ticket`], and waits for two things:
//!
//! 1. Each worker has looked at its sockets once more, which is a *round*. It has then noticed each
//!    client that had left before, and has started its requests.
//! 2. The requests that those clients have left behind in the write's slot are done.
//!
//! The requests of clients that have left never wait here. Nothing waits in normal operation.
//!
//! Bounds: one entry for each connection and worker. A write waits no longer than the command or
//! the request before it, as in Redis.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use crate::Hub;
use crate::clients::sleepers::WakeEvent;
use larder_base::lock::Mutex;
use larder_base::slot::Slot;
use larder_cluster::slot_set::SlotSet;

/// A worker's turn or a waiting write is overdue after this time. Clients have longer timeouts.
pub const OVERDUE_AFTER: Duration = Duration::from_millis(50);

/// See the module.
#[derive(Debug)]
pub struct WriteOrder {
    /// Whether writes need a ticket. Each change of `state` updates it.
    is_enforced: AtomicBool,
    state: Mutex<State>,
    /// The number of the last round that was asked for.
    requested: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct State {
    /// The last round that each worker has finished.
    finished: Vec<u64>,
    /// The round that ends the last stall of a worker.
    stall_round: u64,
    /// What is overdue, by its number, with the slots in which later writes wait for it.
    overdue: BTreeMap<u64, Option<Box<SlotSet>>>,
    next_number: u64,
}

impl State {
    fn has_finished(&self, round: u64) -> bool {
        self.finished.iter().all(|finished| *finished >= round)
    }
}

/// The place of a write that waits.
#[derive(Clone, Copy, Debug)]
pub struct Ticket {
    round: u64,
    /// The first number that was not given out when the round had ended. The write does not wait
    /// for later ones, or a stream of short connections could starve it.
    first_later: Option<u64>,
}

impl WriteOrder {
    /// The order for this number of workers.
    pub fn new(workers: usize) -> Self {
        Self {
            is_enforced: AtomicBool::new(false),
            state: Mutex::new(State {
                finished: vec![0; workers],
                ..State::default()
            }),
            requested: watch::Sender::new(0),
        }
    }

    /// Whether writes need a ticket.
    #[inline]
    pub fn is_enforced(&self) -> bool {
        self.is_enforced.load(Ordering::Acquire)
    }

    /// Records that a worker is or was in a long turn. Writes need a ticket until it has caught up.
    #[cold]
    pub fn note_stall(&self) {
        self.change(|state| state.stall_round = self.request_round());
    }

    /// A ticket for a write that has been read.
    pub fn ticket(&self) -> Ticket {
        Ticket {
            round: self.request_round(),
            first_later: None,
        }
    }

    /// Whether all workers have finished the ticket's round.
    pub fn has_passed_round(&self, ticket: Ticket) -> bool {
        self.state.lock().has_finished(ticket.round)
    }

    /// Whether a write that has [passed its round](Self::has_passed_round) may run. Without a
    /// `slot`, it may concern any.
    pub fn may_run(&self, ticket: &mut Ticket, slot: Option<Slot>) -> bool {
        let state = self.state.lock();
        let first_later = *ticket.first_later.get_or_insert(state.next_number);
        let earlier = state.overdue.range(..first_later);
        !earlier
            .filter_map(|(_, slots)| slots.as_ref())
            .any(|slots| slot.is_none_or(|slot| slots.contains(slot)))
    }

    /// Follows the rounds that the workers must do.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.requested.subscribe()
    }

    fn request_round(&self) -> u64 {
        let mut round = 0;
        self.requested.send_modify(|last| {
            *last += 1;
            round = *last;
        });
        round
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        let is_enforced = !state.overdue.is_empty() || !state.has_finished(state.stall_round);
        self.is_enforced.store(is_enforced, Ordering::Release);
        result
    }
}

impl Hub {
    /// Records that a worker has looked at all its sockets since this round was asked for.
    pub fn finish_round(&self, worker: usize, round: u64) {
        let is_last = self.write_order.change(|state| {
            let earlier = std::mem::replace(&mut state.finished[worker], round);
            state.has_finished(earlier + 1)
        });
        if is_last {
            self.clients.sleepers.wake(WakeEvent::TurnCame);
        }
    }
}

/// A request that has waited for so long that its client may leave at any moment, or whose client
/// has left. Writes need a ticket until it is dropped.
pub struct Overdue {
    hub: Arc<Hub>,
    number: u64,
}

impl Overdue {
    /// Records such a request.
    pub fn new(hub: &Arc<Hub>) -> Self {
        let number = hub.write_order.change(|state| {
            state.next_number += 1;
            state.overdue.insert(state.next_number - 1, None);
            state.next_number - 1
        });
        Self {
            hub: Arc::clone(hub),
            number,
        }
    }

    /// Lets the later writes in these slots wait, because the client has left.
    pub fn hold_up(&self, slots: SlotSet) {
        let mut state = self.hub.write_order.state.lock();
        state.overdue.insert(self.number, Some(Box::new(slots)));
    }
}

impl Drop for Overdue {
    fn drop(&mut self) {
        let order = &self.hub.write_order;
        if let Some(Some(_)) = order.change(|state| state.overdue.remove(&self.number)) {
            self.hub.clients.sleepers.wake(WakeEvent::TurnCame);
        }
    }
}
