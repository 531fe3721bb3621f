//! The order of writes that have waited on their way to the owner of their keys (R22 in
//! `src/cluster/README.md`).
//!
//! Each write has an [`Arrival`]: the time at which it entered the cluster. Each shard of a cluster
//! node remembers its latest writes in a [`WriteHistory`]. For a write that has waited, the history
//! finds what [`Later`] arrivals have done to its key, and [`fate`] decides what becomes of it.
//! `tests/cluster/model/late_writes.rs` explores this code.
//!
//! Times are in ms on this node's monotonic clock. They are signed, because a write may be older
//! than the process.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::index::KeyHash;
use crate::local_slot::LocalSlot;

/// Writes that a shard remembers, in 32 bytes each.
pub const REMEMBERED_WRITES: usize = 2048;
/// Groups of keys for which a shard keeps the times of forgotten writes, in 16 bytes each.
const HASH_GROUPS: usize = 256;
/// Arrivals that are at most this far apart have no order. It allows one stamp for many writes, and
/// for the latency of a link.
pub const PRECISION_MS: i64 = 10;
/// Time that a change may take to reach a replica. Without it, each write in flight at a crash
/// would seem to be overtaken.
const REPLICATION_DELAY_MS: i64 = 500;

/// The way in which a write has waited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Wait {
    /// It runs like any other write.
    #[default]
    None,
    /// It is sent again without a failure, as during a migration. All earlier requests of its
    /// client were done when it arrived.
    Delayed,
    /// It was held during an outage. All earlier requests of its client were done when it arrived.
    Held,
    /// It was held behind earlier requests of its client. It cannot be skipped, because that would
    /// place it before them.
    Queued,
    /// It is an invalidation whose client has left.
    Abandoned,
    /// It is a deletion in place of an abandoned invalidation that cannot run. So it may only evict
    /// its keys.
    Eviction,
}

impl Wait {
    /// Whether nobody waits for the reply.
    pub fn is_abandoned(self) -> bool {
        matches!(self, Self::Abandoned | Self::Eviction)
    }
}

/// The time at which a node has read a write from its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Arrival {
    /// Identifies that node; 0 for this one.
    pub gateway: u32,
    /// By the clock of that node, wrapping. So no error of an estimate can reorder the writes of
    /// one connection.
    pub gateway_ms: u32,
    pub estimated_ms: i64,
    /// The write has arrived by this time. It allows for a stall of the gateway if the write is
    /// abandoned, and otherwise for clocks that run at different rates.
    pub latest_ms: i64,
    pub wait: Wait,
}

/// What a write has done to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// It has replaced the value without looking at it.
    Overwritten,
    Deleted,
    /// It was a deletion, and found no key. An application has invalidated a value that is being
    /// loaded.
    FoundMissing,
    /// Nothing of an earlier value is left, but the write has depended on the state of the key,
    /// like `SET NX`.
    Created,
    /// It has changed a part of the value.
    Edited,
    /// It has changed only the TTL.
    Touched,
}

impl Effect {
    fn is_deletion(self) -> bool {
        matches!(self, Self::Deleted | Self::FoundMissing)
    }
}

/// What has happened to a key through the writes that have arrived after some write, but have run
/// before it.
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
    /// The key may have had such writes, which are not remembered.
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

/// What becomes of a write of one key. Keys that the eviction policy or a rule protects are never
/// evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Run,
    /// It counts as done just before the later write, and leaves the key alone.
    Skip,
    /// It does not run, and the key is evicted.
    Evict,
    /// It runs, and then the key is evicted. It may be the fill that a later deletion was meant
    /// for.
    EvictAfterwards,
    /// The same, but only if it creates the key.
    EvictIfCreated,
}

/// The table. `is_cache` is true in database 0. In the other databases, a mere doubt costs no write
/// whose client waits.
pub fn fate(wait: Wait, kind: WriteKind, later: Later, is_cache: bool) -> Fate {
    use Effect::{Deleted, FoundMissing, Overwritten};
    use Later::{Forgotten, Mixed, Nothing, Purged, Replaced};
    use Wait::{Delayed, Held, Queued};
    use WriteKind::{Other, Overwrite};
    if wait.is_abandoned() {
        return match later {
            Nothing if wait == Wait::Abandoned => Fate::Run,
            Replaced(_) => Fate::Skip,
            Nothing | Mixed { .. } | Purged | Forgotten { .. } => Fate::Evict,
        };
    }
    // The client still waits, so any order is linearizable. But a fill must not outlive a later
    // deletion.
    match (wait, kind, later) {
        (Delayed | Held, Overwrite, Replaced(Overwritten | Deleted | FoundMissing)) => Fate::Skip,
        (Queued, Overwrite, Replaced(Deleted | FoundMissing)) => Fate::EvictAfterwards,
        (Held | Queued, Overwrite, Purged) | (Held | Queued, Other, Replaced(FoundMissing)) => {
            Fate::EvictIfCreated
        }
        (
            Held | Queued,
            Overwrite,
            Mixed { has_deletion: true } | Forgotten { has_deletion: true },
        ) if is_cache => Fate::EvictAfterwards,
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
            self.gateway_ms
                .wrapping_sub(other.gateway_ms)
                .cast_signed()
                .into()
        } else {
            self.arrived_ms() - other.estimated_ms
        };
        if ahead_ms > PRECISION_MS {
            // An abandoned write yields only to a later arrival. For one that will get OK, it is
            // enough that the other was not complete before it began, and no error of an estimate
            // can falsify that.
            let time_ms = if other.wait.is_abandoned() {
                self.arrived_ms()
            } else {
                self.ran_ms
            };
            return (time_ms > other.latest_ms).then_some(true);
        }
        // A client may write again right after it has left. But a gateway delivers its abandoned
        // writes in order.
        let may_be_successor =
            other.wait.is_abandoned() && !(self.is_abandoned && has_same_gateway);
        if may_be_successor && ahead_ms >= -PRECISION_MS {
            None
        } else {
            Some(false)
        }
    }
}

/// The latest arrivals among the forgotten writes of some keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ForgottenTimes {
    write_ms: i64,
    deletion_ms: i64,
}

const NEVER: ForgottenTimes = ForgottenTimes {
    write_ms: i64::MIN,
    deletion_ms: i64::MIN,
};

/// The latest writes of a shard, in the order in which they have run. It allocates nothing before
/// the first one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WriteHistory {
    writes: VecDeque<Write>,
    writes_max: usize,
    /// A forgotten write leaves its time with its slot and with its hash. Each rules out most other
    /// keys where the other does not: after a failover, and in a database.
    by_slot: Vec<ForgottenTimes>,
    by_hash: Vec<ForgottenTimes>,
    /// For each slot, the latest time at which another owner may have written it.
    replicated_ms: Vec<i64>,
    slot_count: usize,
    purged_ms: i64,
    /// The latest arrival. It spares the search while a single link works off its backlog.
    latest_ms: i64,
}

impl WriteHistory {
    /// An empty history for a shard with `slot_count` slots.
    pub fn new(writes_max: usize, slot_count: usize) -> Self {
        Self {
            writes: VecDeque::new(),
            writes_max,
            by_slot: Vec::new(),
            by_hash: Vec::new(),
            replicated_ms: Vec::new(),
            slot_count,
            purged_ms: i64::MIN,
            latest_ms: i64::MIN,
        }
    }

    /// The latest arrivals among the writes that may have been of this key, and are not remembered.
    fn forgotten(&self, key: KeyHash, wait: Wait) -> ForgottenTimes {
        let of_slot = self.by_slot.get(key.slot.index()).unwrap_or(&NEVER);
        let of_hash = self
            .by_hash
            .get(key.hash as usize % HASH_GROUPS)
            .unwrap_or(&NEVER);
        // The client of an abandoned write may have written again at the last owner, just before
        // the slot came here.
        let delay_ms = if wait.is_abandoned() {
            0
        } else {
            REPLICATION_DELAY_MS
        };
        let replicated_ms = self
            .replicated_ms
            .get(key.slot.index())
            .map_or(i64::MIN, |at_ms| at_ms.saturating_sub(delay_ms));
        ForgottenTimes {
            write_ms: of_slot.write_ms.min(of_hash.write_ms).max(replicated_ms),
            deletion_ms: of_slot
                .deletion_ms
                .min(of_hash.deletion_ms)
                .max(replicated_ms),
        }
    }

    /// Records a write that runs now.
    #[inline]
    pub fn record(&mut self, key: KeyHash, effect: Effect, arrival: &Arrival, now_ms: i64) {
        self.latest_ms = self.latest_ms.max(arrival.estimated_ms);
        if self.writes.len() == self.writes_max
            && let Some(oldest) = self.writes.pop_front()
        {
            self.forget(oldest);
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
    fn forget(&mut self, write: Write) {
        if self.by_slot.is_empty() {
            self.by_slot = vec![NEVER; self.slot_count];
            self.by_hash = vec![NEVER; HASH_GROUPS];
        }
        for times in [
            &mut self.by_slot[usize::from(write.slot)],
            &mut self.by_hash[write.hash as usize % HASH_GROUPS],
        ] {
            times.write_ms = times.write_ms.max(write.arrived_ms());
            if write.effect.is_deletion() {
                times.deletion_ms = times.deletion_ms.max(write.arrived_ms());
            }
        }
    }

    /// Records that changes of a slot arrive from its primary. This node may become the next owner,
    /// without their history.
    #[inline]
    pub fn record_replicated(&mut self, slot: LocalSlot, now_ms: i64) {
        self.replicated_ms.resize(self.slot_count, i64::MIN);
        self.replicated_ms[slot.index()] = now_ms;
    }

    /// Records a flush or purge.
    pub fn record_purge(&mut self, arrival: &Arrival) {
        self.purged_ms = self.purged_ms.max(arrival.estimated_ms);
    }

    /// The writes of a key that have run since a time, newest first. This visits all remembered
    /// writes of that period.
    fn writes_since(&self, key: KeyHash, time_ms: i64) -> impl Iterator<Item = &Write> {
        self.writes
            .iter()
            .rev()
            .take_while(move |write| write.ran_ms >= time_ms)
            .filter(move |write| write.hash == key.hash)
    }

    /// Whether a write of the key may have run that has arrived after this time.
    pub fn has_write_after(&self, key: KeyHash, time_ms: i64) -> bool {
        let after_ms = time_ms + PRECISION_MS;
        self.forgotten(key, Wait::None).write_ms.max(self.purged_ms) > after_ms
            || self.latest_ms > after_ms
                && self
                    .writes_since(key, after_ms)
                    .any(|write| write.arrived_ms() > after_ms)
    }

    /// What the writes after an arrival have done to a key.
    pub fn later(&self, key: KeyHash, arrival: &Arrival) -> Later {
        let times = self.forgotten(key, arrival.wait);
        let after_ms = arrival.estimated_ms + PRECISION_MS;
        let mut has_deletion = times.deletion_ms > after_ms;
        let mut has_earlier_part = false;
        let mut is_mixed = false;
        for write in self.writes_since(key, arrival.estimated_ms) {
            let replaces = match write.effect {
                Effect::Touched => continue,
                Effect::Edited => false,
                // It would have had another result after a write whose client is about to get OK.
                Effect::Created => arrival.wait.is_abandoned(),
                // The search goes on for a deletion, because the write will run.
                Effect::Overwritten => arrival.wait != Wait::Queued,
                Effect::Deleted | Effect::FoundMissing => true,
            };
            match write.is_after(arrival) {
                Some(false) => has_earlier_part |= write.effect != Effect::FoundMissing,
                Some(true) if replaces && !has_earlier_part => {
                    return Later::Replaced(write.effect);
                }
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
        } else if times.write_ms > after_ms {
            Later::Forgotten { has_deletion }
        } else {
            Later::Nothing
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_abandoned_write_may_be_overtaken_just_before_a_hand_over() {
        let key = KeyHash {
            slot: LocalSlot::FIRST,
            hash: 1,
        };
        let mut history = WriteHistory::new(1, 1);
        history.record_replicated(key.slot, 100);
        let later = |wait| {
            history.later(
                key,
                &Arrival {
                    gateway: 0,
                    gateway_ms: 0,
                    estimated_ms: 0,
                    latest_ms: 0,
                    wait,
                },
            )
        };
        assert_eq!(
            later(Wait::Abandoned),
            Later::Forgotten { has_deletion: true }
        );
        assert_eq!(later(Wait::Held), Later::Nothing);
    }

    #[test]
    fn a_forgotten_deletion_casts_doubt_only_on_keys_with_its_slot_and_hash() {
        let key = |slot, hash| KeyHash {
            slot: LocalSlot::from_index(slot),
            hash,
        };
        let at = |time_ms: i64| Arrival {
            gateway: 0,
            gateway_ms: time_ms as u32,
            estimated_ms: time_ms,
            latest_ms: time_ms,
            wait: Wait::Held,
        };
        let mut history = WriteHistory::new(1, 2);
        for _ in 0..2 {
            history.record(key(0, 1), Effect::Deleted, &at(100), 100);
        }
        let later = |key| history.later(key, &at(0));
        assert_eq!(
            later(key(0, 1 + HASH_GROUPS as u64)),
            Later::Forgotten { has_deletion: true }
        );
        assert_eq!(
            [later(key(0, 2)), later(key(1, 1 + HASH_GROUPS as u64))],
            [Later::Nothing; 2]
        );
    }
}
