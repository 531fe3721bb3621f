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
//! The client may leave its new connection, too. Its write then waits only for the connections with
//! an earlier [`Place`], so no two wait for each other. Nothing waits in normal operation.
//!
//! Bounds: one entry for each connection and worker. A write waits no longer than the command or
//! the request before it, as in Redis. Clients that leave at once wait for no reply, so the
//! listeners [slow them down](Hub::keep_up_with_left_clients).

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::Hub;
use crate::clients::{Client, signal};
use larder_base::clock::MonoTime;
use larder_base::lock::Mutex;
use larder_base::slot::Slot;
use larder_base::wait::WakeEvent;
use larder_cluster_rules::slot_set::SlotSet;

/// A worker's turn or a waiting write is overdue after this time. Clients have longer timeouts.
pub const OVERDUE_AFTER: Duration = Duration::from_millis(50);
/// With this many clients whose writes hold up others, the listeners accept no further ones.
const LEFT_MAX: usize = 16;
/// If none of these writes has ended for this long, they wait for a failure to pass.
const STUCK_AFTER: Duration = Duration::from_millis(250);

/// See the module.
#[derive(Debug)]
pub struct WriteOrder {
    /// Whether writes need a ticket. Each change of `state` updates it.
    is_enforced: AtomicBool,
    state: Mutex<OrderState>,
    /// The number of the last round that was asked for.
    requested: watch::Sender<u64>,
    /// The writes of a client that has left have ended.
    left_ended: Notify,
}

#[derive(Debug, Default)]
struct OrderState {
    /// The last round that each worker has finished.
    finished: Vec<u64>,
    /// The round that ends the last stall of a worker.
    stall_round: u64,
    /// The number of [`Overdue`] values.
    overdue: usize,
    /// What the clients that have left may still write.
    left: BTreeMap<Place, LeftWrites>,
    /// When the last of them was removed.
    left_ended_at: Option<MonoTime>,
    next_number: u64,
}

impl OrderState {
    /// The last round that all workers have finished.
    fn finished_round(&self) -> u64 {
        self.finished.iter().copied().min().unwrap_or(u64::MAX)
    }

    fn next_place(&mut self, round: u64) -> Place {
        let number = self.next_number;
        self.next_number += 1;
        Place { round, number }
    }
}

#[derive(Debug)]
struct LeftWrites {
    slots: Box<SlotSet>,
    /// The clients that wait for these writes, by their ids.
    followers: HashMap<u64, Arc<Client>>,
}

impl LeftWrites {
    fn wake_followers(self) {
        for client in self.followers.into_values() {
            client.signal(signal::RESUME);
        }
    }
}

/// When the requests of a connection began to wait, relative to those of others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    round: u64,
    number: u64,
}

/// What a write waits for.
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
            state: Mutex::new(OrderState {
                finished: vec![0; workers],
                ..OrderState::default()
            }),
            requested: watch::Sender::new(0),
            left_ended: Notify::new(),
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

    /// The place of requests that begin to wait now.
    pub fn place(&self) -> Place {
        self.state.lock().next_place(*self.requested.borrow())
    }

    /// The place of requests that were under way when their client left. Its next write may already
    /// have a ticket at another worker, so they go before all whose round has not ended.
    pub fn early_place(&self) -> Place {
        let mut state = self.state.lock();
        let round = state.finished_round();
        state.next_place(round)
    }

    /// Whether all workers have finished the ticket's round.
    pub fn has_passed_round(&self, ticket: Ticket) -> bool {
        self.state.lock().finished_round() >= ticket.round
    }

    /// Whether a write that has [passed its round](Self::has_passed_round) may run. If not, the
    /// client is woken when that may have changed. Without a `slot`, the write may concern any.
    /// `left_at` is the place of a client that has left.
    pub fn may_run(
        &self,
        ticket: &mut Ticket,
        slot: Option<Slot>,
        left_at: Option<Place>,
        client: &Arc<Client>,
    ) -> bool {
        let mut state = self.state.lock();
        let first_later = *ticket.first_later.get_or_insert(state.next_number);
        let mut earlier = match left_at {
            Some(place) => state.left.range_mut(..place),
            None => state.left.range_mut(..),
        };

        // Each client follows the last one before it, so the end of one does not wake them all.
        let Some((_, last)) = earlier.rfind(|(place, writes)| {
            place.number < first_later && slot.is_none_or(|slot| writes.slots.contains(slot))
        }) else {
            return true;
        };
        last.followers.insert(client.id, Arc::clone(client));
        false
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

    fn change<T>(&self, change: impl FnOnce(&mut OrderState) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        let is_enforced = state.overdue > 0 || state.finished_round() < state.stall_round;
        self.is_enforced.store(is_enforced, Ordering::Release);
        result
    }
}

impl Hub {
    /// Records that a worker has looked at all its sockets since this round was asked for.
    pub fn finish_round(&self, worker: usize, round: u64) {
        let is_last = self.write_order.change(|state| {
            let earlier = std::mem::replace(&mut state.finished[worker], round);
            state.finished_round() > earlier
        });
        if is_last {
            self.clients.sleepers.wake(WakeEvent::RoundEnded);
        }
    }

    /// Waits while the writes of many clients that have left are being worked off. Such clients
    /// could otherwise arrive faster than their writes end, and each later write would wait longer.
    /// Redis has this limit by its single thread.
    pub async fn keep_up_with_left_clients(&self) {
        let order = &self.write_order;
        while order.is_enforced() {
            let ended = order.left_ended.notified();
            let since_progress = order.change(|state| {
                let ended_at = state.left_ended_at.filter(|_| state.left.len() >= LEFT_MAX);
                ended_at.map(|at| self.clock.mono_time().since(at))
            });

            let Some(patience) = since_progress.and_then(|since| STUCK_AFTER.checked_sub(since))
            else {
                return;
            };
            if timeout(patience, ended).await.is_err() {
                return;
            }
        }
    }
}

/// A request that has waited for so long that its client may leave at any moment, or whose client
/// has left. Writes need a ticket until it is dropped.
pub struct Overdue {
    hub: Arc<Hub>,
    /// Set while it holds up later writes.
    place: Option<Place>,
}

impl Overdue {
    /// Records such a request.
    pub fn new(hub: &Arc<Hub>) -> Self {
        hub.write_order.change(|state| state.overdue += 1);
        Self {
            hub: Arc::clone(hub),
            place: None,
        }
    }

    /// Lets the later writes in these slots wait, because the client has left. Each call has the
    /// same `place`.
    pub fn hold_up(&mut self, place: Place, slots: SlotSet) {
        self.place = Some(place);
        let mut state = self.hub.write_order.state.lock();
        let known = state.left.get(&place);
        if known.is_some_and(|writes| *writes.slots == slots) {
            return;
        }

        let writes = LeftWrites {
            slots: Box::new(slots),
            followers: HashMap::new(),
        };
        let replaced = state.left.insert(place, writes);
        drop(state);
        if let Some(writes) = replaced {
            writes.wake_followers();
        }
    }
}

impl Drop for Overdue {
    fn drop(&mut self) {
        let removed = self.hub.write_order.change(|state| {
            state.overdue -= 1;
            let removed = state.left.remove(&self.place?);
            state.left_ended_at = Some(self.hub.clock.mono_time());
            removed
        });
        if let Some(writes) = removed {
            self.hub.write_order.left_ended.notify_waiters();
            writes.wake_followers();
        }
    }
}
