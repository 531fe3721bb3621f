//! The queues in which requests wait for the slots of one node.
//!
//! A gateway *reserves* all slots of a request before the first part runs, which is two-phase
//! locking. A request joins the queues of all its slots on a node at once, and is *granted* when
//! nothing before it conflicts. So the requests of a node have one order, and none starves. A
//! gateway that has to wait asks the nodes in the order of their ids, which rules out a deadlock.
//!
//! `tests/cluster/model/reservations.rs` explores this code. Bound: one place for each slot of a
//! request.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use larder_base::slot::Slot;

/// Names the places of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReservationId(u64);

/// Whom a request keeps out of its slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Sharing {
    /// All others. It is a request over several slots.
    Exclusive,
    /// Only the exclusive ones. It is an ordinary request that has met one, or a hand-over.
    Shared,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Place {
    id: ReservationId,
    sharing: Sharing,
}

impl Place {
    fn is_exclusive(&self) -> bool {
        self.sharing == Sharing::Exclusive
    }
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReservationQueues {
    /// No queue is empty.
    queues: BTreeMap<Slot, SmallVec<Place, 1>>,
    last_id: u64,
}

impl ReservationQueues {
    /// Whether an exclusive request for these slots would be granted at once.
    pub fn are_free(&self, slots: &[Slot]) -> bool {
        slots.iter().all(|slot| !self.queues.contains_key(slot))
    }

    /// Whether an ordinary request must join the queue of this slot.
    pub fn is_reserved(&self, slot: Slot) -> bool {
        self.queue(slot).iter().any(Place::is_exclusive)
    }

    /// Puts a request at the end of the queues of `slots`, which must be distinct.
    pub fn join(&mut self, slots: &[Slot], sharing: Sharing) -> ReservationId {
        self.last_id += 1;
        let id = ReservationId(self.last_id);
        for slot in slots {
            let queue = self.queues.entry(*slot).or_default();
            queue.push(Place { id, sharing });
        }
        id
    }

    /// A request for which this one waits in one of its `slots`; `None` if it is granted.
    pub fn blocker(&self, id: ReservationId, slots: &[Slot]) -> Option<ReservationId> {
        slots.iter().find_map(|slot| {
            let queue = self.queue(*slot);
            let at = queue.iter().position(|place| place.id == id)?;
            let conflicts = |earlier: &&Place| earlier.is_exclusive() || queue[at].is_exclusive();
            Some(queue[..at].iter().find(conflicts)?.id)
        })
    }

    /// Takes a request out of one queue, and adds those to `granted` that need not wait there any
    /// more. Returns false if it was not in that queue.
    pub fn leave(
        &mut self,
        id: ReservationId,
        slot: Slot,
        granted: &mut Vec<ReservationId>,
    ) -> bool {
        let Some(queue) = self.queues.get_mut(&slot) else {
            return false;
        };
        let Some(at) = queue.iter().position(|place| place.id == id) else {
            return false;
        };
        let left = queue.remove(at);

        match queue.first() {
            None => drop(self.queues.remove(&slot)),
            Some(first) if at == 0 && first.is_exclusive() => granted.push(first.id),
            Some(_) if left.is_exclusive() && !queue[..at].iter().any(Place::is_exclusive) => {
                let shared = queue[at..].iter().take_while(|place| !place.is_exclusive());
                granted.extend(shared.map(|place| place.id));
            }
            Some(_) => {}
        }
        true
    }

    fn queue(&self, slot: Slot) -> &[Place] {
        self.queues.get(&slot).map_or(&[], |queue| queue)
    }
}
