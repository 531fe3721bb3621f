//! The slots that gateways have reserved at this node, and the requests that wait for them.
//! [`larder_cluster_rules::reservations`] decides their order.
//!
//! A command tests one bit under the lock of its shard. The parts of the request that has set the
//! bit need that lock, too, so a command that has missed the bit has ended before they begin.
//!
//! The lock here is a leaf.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tracing::warn;

use crate::clients::{Client, signal};
use larder_base::clock::{Clock, MonoTime, RunTime};
use larder_base::lock::Mutex;
use larder_base::slot::{ALL_SLOTS_COUNT, Slot};
use larder_cluster_rules::reservations::{ReservationId, ReservationQueues, Sharing};
use larder_cluster_rules::slot_set::{SharedSlotSet, SlotSet};

/// A link is closed if others wait for slots that it has had for this long. Its gateway still has a
/// lease then, but hangs or cannot reach this node.
const HELD_MAX: Duration = Duration::from_secs(10);

/// See the module.
#[derive(Debug)]
pub struct SlotReservations {
    /// The slots for which an ordinary request must join the queue.
    reserved: SharedSlotSet,
    /// For each slot, the [`MonoTime`] at which the last isolated write has ended there. A single
    /// server has none.
    written_at: Box<[AtomicU64]>,
    clock: Clock,
    state: Mutex<ReservationState>,
}

#[derive(Debug, Default)]
struct ReservationState {
    queues: ReservationQueues,
    clients: HashMap<ReservationId, Requester, ahash::RandomState>,
}

#[derive(Debug)]
struct Requester {
    client: Arc<Client>,
    /// When an exclusive request got its slots. [`HELD_MAX`] counts from then.
    granted_at: Option<RunTime>,
}

impl SlotReservations {
    pub(super) fn new(clock: Clock, is_clustered: bool) -> Self {
        let slots = if is_clustered { ALL_SLOTS_COUNT } else { 0 };
        Self {
            reserved: SharedSlotSet::default(),
            written_at: (0..slots).map(|_| AtomicU64::new(0)).collect(),
            clock,
            state: Mutex::default(),
        }
    }

    /// Whether an ordinary request must wait for its turn in this slot. Call it under the lock of
    /// the slot's shard.
    #[inline]
    pub fn is_reserved(&self, slot: Slot) -> bool {
        self.reserved.contains(slot)
    }

    /// Joins the queues of distinct slots. The `client` is woken when it may be granted.
    pub fn join(
        self: &Arc<Self>,
        slots: Vec<Slot>,
        sharing: Sharing,
        client: Option<&Arc<Client>>,
    ) -> SlotReservation {
        self.add(&mut self.state.lock(), slots, sharing, client)
    }

    /// Reserves distinct slots exclusively, unless the client would have to wait.
    pub fn try_reserve(
        self: &Arc<Self>,
        slots: Vec<Slot>,
        client: &Arc<Client>,
    ) -> Option<SlotReservation> {
        let mut state = self.state.lock();
        let are_free = state.queues.are_free(&slots);
        are_free.then(|| self.add(&mut state, slots, Sharing::Exclusive, Some(client)))
    }

    fn add(
        self: &Arc<Self>,
        state: &mut ReservationState,
        slots: Vec<Slot>,
        sharing: Sharing,
        client: Option<&Arc<Client>>,
    ) -> SlotReservation {
        let id = state.queues.join(&slots, sharing);
        if let Some(client) = client {
            let requester = Requester {
                client: Arc::clone(client),
                granted_at: None,
            };
            state.clients.insert(id, requester);
        }
        if sharing == Sharing::Exclusive {
            for slot in &slots {
                self.reserved.insert(*slot);
            }
        }

        SlotReservation {
            all: Arc::clone(self),
            id,
            sharing,
            slots,
            has_written: false,
        }
    }

    /// The time since an isolated write may last have changed a slot.
    pub fn write_age(&self, slot: Slot) -> Duration {
        let written_at = self.written_at[usize::from(slot.number())].load(Ordering::Acquire);
        self.clock
            .mono_time()
            .since(MonoTime::from_nanos(written_at))
    }

    /// Records slots that are about to be served. Their last owner may just have written them.
    pub fn note_arrival(&self, slots: &SlotSet) {
        self.note_write(slots.iter());
    }

    fn note_write(&self, slots: impl Iterator<Item = Slot>) {
        let now_ns = self.clock.mono_ns();
        for slot in slots {
            self.written_at[usize::from(slot.number())].store(now_ns, Ordering::Release);
        }
    }
}

/// The places of one request in the queues of its slots. They end with the value.
#[derive(Debug)]
pub struct SlotReservation {
    all: Arc<SlotReservations>,
    id: ReservationId,
    sharing: Sharing,
    slots: Vec<Slot>,
    /// Parts that may write have begun.
    pub has_written: bool,
}

impl SlotReservation {
    /// The slots that it has asked for.
    pub fn slots(&self) -> &[Slot] {
        &self.slots
    }

    /// Whether its turn has come. If not, this closes a link that has kept it waiting for too long.
    pub fn is_granted(&self, now: RunTime) -> bool {
        let mut state = self.all.state.lock();
        let Some(blocker) = state.queues.blocker(self.id, &self.slots) else {
            if self.sharing == Sharing::Exclusive
                && let Some(own) = state.clients.get_mut(&self.id)
            {
                own.granted_at.get_or_insert(now);
            }
            return true;
        };

        let is_overdue = |holder: &&Requester| {
            holder.granted_at.is_some_and(|at| now > at + HELD_MAX) && !holder.client.is_killed()
        };
        let overdue = state.clients.get(&blocker).filter(is_overdue);
        let link = overdue.map(|holder| Arc::clone(&holder.client));
        drop(state);
        if let Some(link) = link {
            warn!(
                "closing the link from {}: its gateway has reserved slots for more than {} s",
                link.peer,
                HELD_MAX.as_secs()
            );
            link.kill();
        }
        false
    }

    /// Ends the reservation of one slot, whose part has run.
    pub fn release(&self, slot: Slot) {
        let next = self.leave(&[slot], &mut self.all.state.lock());
        wake(&next);
    }

    /// Leaves the queues of some slots. Returns the clients to wake.
    fn leave(&self, slots: &[Slot], state: &mut ReservationState) -> Vec<Arc<Client>> {
        let mut granted = Vec::new();
        for &slot in slots {
            if !state.queues.leave(self.id, slot, &mut granted) {
                continue;
            }
            // A reader that finds the slot free must find this time, too.
            if self.has_written {
                self.all.note_write([slot].into_iter());
            }
            if self.sharing == Sharing::Exclusive && !state.queues.is_reserved(slot) {
                self.all.reserved.remove(slot);
            }
        }

        let requesters = granted.iter().filter_map(|id| state.clients.get(id));
        requesters.map(|next| Arc::clone(&next.client)).collect()
    }
}

impl Drop for SlotReservation {
    fn drop(&mut self) {
        let mut state = self.all.state.lock();
        state.clients.remove(&self.id);
        let next = self.leave(&self.slots, &mut state);
        drop(state);
        wake(&next);
    }
}

fn wake(clients: &[Arc<Client>]) {
    for client in clients {
        client.signal(signal::RESUME);
    }
}
