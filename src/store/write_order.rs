//! The order of writes that have waited on their way to the owner of their keys (R22 in `src/cluster/README.md`).
//!
//! Each write has an [`Arrival`]: the time at which it entered the cluster. Each shard of a cluster node remembers its latest
//! writes in a [`WriteHistory`]. For a write that has waited, the history finds what [`Later`] arrivals have done to its key,
//! and [`fate`] decides what becomes of it. `tests/cluster/model/late_writes.rs` explores this code.
//!
//! Times are in ms on this node's monotonic clock. They are signed, because a write may be older than the process.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::index::KeyHash;
use crate::local_slot::LocalSlot;

/// Writes that a shard remembers, in 32 bytes each.
pub const REMEMBERED_WRITES: usize = 2048;
/// Arrivals that are at most this far apart have no order. It allows one stamp for many writes, and for the latency of a link.
pub const PRECISION_MS: i64 = 10;
/// Time that a change may take to reach a replica. Without it, each write in flight at a crash would seem to be overtaken.
const REPLICATION_DELAY_MS: i64 = 500;

/// The way in which a write has waited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Wait {
    /// This is its first attempt.
    #[default]
    None,
    /// It is sent again without a failure, as during a migration.
    Delayed,
    /// It was held during an outage.
    Held,
    /// It is an invalidation whose client has left.
    Abandoned,
    /// It is a deletion in place of an abandoned invalidation that cannot run. So it may only evict its keys.
    Eviction,
    /// As `Eviction`, for all keys of its slot.
    SlotEviction,
}

impl Wait {
    /// Whether nobody waits for the reply.
    pub fn is_abandoned(self) -> bool {
        matches!(self, Self::Abandoned | Self::Eviction | Self::SlotEviction)
    }
}

/// The time at which a node has read a write from its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Arrival {
    /// Identifies that node; 0 for this one.
    pub gateway: u32,
    /// By the clock of that node, wrapping. So no error of an estimate can reorder the writes of one connection.
    pub gateway_ms: u32,
    pub estimated_ms: i64,
    /// The write has certainly arrived by this time, also if the clocks run at different rates.
    pub latest_ms: i64,
    pub wait: Wait,
}

/// What a write has done to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// It has replaced the value without looking at it.
    Overwritten,
    Deleted,
    /// It was a deletion, and found no key. An application has invalidated a value that is being loaded.
    FoundMissing,
    /// Nothing of an earlier value is left, but the write has depended on the state of the key, like `SET NX`.
    Created,
    /// It has changed a part of the value.
    Edited,
}

impl Effect {
    fn is_deletion(self) -> bool {
        matches!(self, Self::Deleted | Self::FoundMissing)
    }
}

/// What has happened to a key through the writes that have arrived after some write, but have run before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Later {
    Nothing,
    /// One of them has replaced the whole value in this way.
    Replaced(Effect),
    /// The value may have parts from before and after that write, or their order is unknown.
    Mixed {
        has_deletion: bool,
    },
    /// A flush or purge may have covered the key.
    Purged,
    /// The slot has had such writes, whose keys are not known.
    Forgotten {
        has_deletion: bool,
    },
}

/// The writes that differ in their fate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WriteKind {
    /// An unconditional SET or one of its variants.
    Overwrite,
    /// DEL or UNLINK.
    Deletion,
    Other,
}

/// What becomes of a write of one key. Keys that the eviction policy or a rule protects are never evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Run,
    /// It counts as done just before the later write, and leaves the key alone.
    Skip,
    /// It does not run, and the key is evicted.
    Evict,
    /// It runs, and then the key is evicted. It may be the fill that a later deletion was meant for.
    EvictAfterwards,
    /// The same, but only if it creates the key.
    EvictIfCreated,
}

/// The table. `is_cache` is true in database 0. The other databases have queues, whose loss is more than a miss.
pub fn fate(wait: Wait, kind: WriteKind, later: Later, is_cache: bool) -> Fate {
    use Effect::{Deleted, FoundMissing, Overwritten};
    use Later::{Forgotten, Mixed, Nothing, Purged, Replaced};
    use WriteKind::{Other, Overwrite};
    if wait.is_abandoned() {
        return match later {
            Nothing if wait == Wait::Abandoned => Fate::Run,
            Replaced(_) => Fate::Skip,
            Mixed { .. } if !is_cache => Fate::Skip,
            Nothing | Mixed { .. } | Purged | Forgotten { .. } => Fate::Evict,
        };
    }
    // The client still waits, so any order is linearizable. But a fill must not outlive a later deletion.
    match (wait, kind, later) {
        (Wait::Delayed | Wait::Held, Overwrite, Replaced(Overwritten | Deleted | FoundMissing)) => Fate::Skip,
        (Wait::Held, Overwrite, Purged) | (Wait::Held, Other, Replaced(FoundMissing)) => Fate::EvictIfCreated,
        (Wait::Held, Overwrite, Mixed { has_deletion: true } | Forgotten { has_deletion: true })
            if is_cache =>
        {
            Fate::EvictAfterwards
        }
        _ => Fate::Run,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Write {
    hash: u64,
    ran_ms: i64,
    /// From its estimated arrival until it ran.
    waited_ms: u32,
    gateway: u32,
    gateway_ms: u32,
    slot: u16,
    effect: Effect,
    is_abandoned: bool,
}

impl Write {
    fn arrived_ms(&self) -> i64 {
        self.ran_ms - i64::from(self.waited_ms)
    }

    /// Whether it has arrived after another write; `None` if that is unknown, and matters.
    fn is_after(&self, other: &Arrival) -> Option<bool> {
        let has_same_gateway = self.gateway == other.gateway;
        let ahead_ms = if has_same_gateway {
            self.gateway_ms.wrapping_sub(other.gateway_ms).cast_signed().into()
        } else {
            self.arrived_ms() - other.estimated_ms
        };
        if ahead_ms > PRECISION_MS {
            // A wrong estimate must not let an acknowledged write lose against one that was complete before it began.
            return (other.wait.is_abandoned() || self.ran_ms > other.latest_ms).then_some(true);
        }
        // A client may write again right after it has left. But a gateway delivers its abandoned writes in order.
        let may_be_successor = other.wait.is_abandoned() && !(self.is_abandoned && has_same_gateway);
        if may_be_successor && ahead_ms >= -PRECISION_MS { None } else { Some(false) }
    }
}

/// The latest arrivals among the writes of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct SlotTimes {
    any_ms: i64,
    forgotten_ms: i64,
    forgotten_deletion_ms: i64,
}

const NEVER: SlotTimes =
    SlotTimes { any_ms: i64::MIN, forgotten_ms: i64::MIN, forgotten_deletion_ms: i64::MIN };

/// The latest writes of a shard, in the order in which they have run. It allocates nothing before the first one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WriteHistory {
    writes: VecDeque<Write>,
    writes_max: usize,
    /// By [`LocalSlot`].
    slots: Vec<SlotTimes>,
    slot_count: usize,
    purged_ms: i64,
}

impl WriteHistory {
    /// An empty history for a shard with `slot_count` slots.
    pub fn new(writes_max: usize, slot_count: usize) -> Self {
        Self { writes: VecDeque::new(), writes_max, slots: Vec::new(), slot_count, purged_ms: i64::MIN }
    }

    #[inline]
    fn times_mut(&mut self, index: usize) -> &mut SlotTimes {
        if self.slots.is_empty() {
            self.slots = vec![NEVER; self.slot_count];
        }
        &mut self.slots[index]
    }

    fn times(&self, slot: LocalSlot) -> SlotTimes {
        self.slots.get(slot.index()).copied().unwrap_or(NEVER)
    }

    /// Records a write that runs now. It has no `effect` if it leaves the value as it is.
    #[inline]
    pub fn record(&mut self, key: KeyHash, effect: Option<Effect>, arrival: &Arrival, now_ms: i64) {
        let times = self.times_mut(key.slot.index());
        times.any_ms = times.any_ms.max(arrival.estimated_ms);
        let Some(effect) = effect else { return };
        if self.writes.len() == self.writes_max
            && let Some(oldest) = self.writes.pop_front()
        {
            self.forget(oldest.slot.into(), oldest.arrived_ms(), oldest.effect.is_deletion());
        }
        self.writes.push_back(Write {
            hash: key.hash,
            ran_ms: now_ms,
            waited_ms: (now_ms - arrival.estimated_ms).clamp(0, u32::MAX.into()) as u32,
            gateway: arrival.gateway,
            gateway_ms: arrival.gateway_ms,
            slot: key.slot.index() as u16,
            effect,
            is_abandoned: arrival.wait.is_abandoned(),
        });
    }

    #[inline]
    fn forget(&mut self, slot_index: usize, arrived_ms: i64, is_deletion: bool) {
        let times = self.times_mut(slot_index);
        times.forgotten_ms = times.forgotten_ms.max(arrived_ms);
        if is_deletion {
            times.forgotten_deletion_ms = times.forgotten_deletion_ms.max(arrived_ms);
        }
    }

    /// Records that changes of a slot arrive from its primary. This node may become the next owner, without their history.
    #[inline]
    pub fn record_replicated(&mut self, slot: LocalSlot, now_ms: i64) {
        self.forget(slot.index(), now_ms - REPLICATION_DELAY_MS, true);
    }

    /// Records a flush or purge.
    pub fn record_purge(&mut self, arrival: &Arrival) {
        self.purged_ms = self.purged_ms.max(arrival.estimated_ms);
    }

    /// Whether a write to the slot has run that has arrived after this time.
    pub fn has_write_after(&self, slot: LocalSlot, time_ms: i64) -> bool {
        let times = self.times(slot);
        times.any_ms.max(times.forgotten_ms).max(self.purged_ms) > time_ms + PRECISION_MS
    }

    /// What the writes after an arrival have done to a key. This visits all remembered writes that have run since.
    pub fn later(&self, key: KeyHash, arrival: &Arrival) -> Later {
        let times = self.times(key.slot);
        let after_ms = arrival.estimated_ms + PRECISION_MS;
        let mut has_deletion = times.forgotten_deletion_ms > after_ms;
        let mut has_earlier_part = false;
        let mut is_mixed = false;
        let since = self.writes.iter().rev().take_while(|write| write.ran_ms >= arrival.estimated_ms);
        for write in since.filter(|write| write.hash == key.hash) {
            let replaces = match write.effect {
                Effect::Edited => false,
                // It would have had another result after a write whose client is about to get OK.
                Effect::Created => arrival.wait.is_abandoned(),
                Effect::Overwritten | Effect::Deleted | Effect::FoundMissing => true,
            };
            match write.is_after(arrival) {
                Some(false) => has_earlier_part |= write.effect != Effect::FoundMissing,
                Some(true) if replaces && !has_earlier_part => return Later::Replaced(write.effect),
                Some(true) | None => {
                    is_mixed = true;
                    has_deletion |= write.effect.is_deletion();
                }
            }
        }
        if is_mixed {
            Later::Mixed { has_deletion }
        } else if self.purged_ms > after_ms {
            Later::Purged
        } else if times.forgotten_ms > after_ms {
            Later::Forgotten { has_deletion }
        } else {
            Later::Nothing
        }
    }
}
