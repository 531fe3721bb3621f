//! Chooses the values to spill, by the CLOCK algorithm: a *hand* goes round all entries, and spills the long values that have
//! not been used since its last laps.
//!
//! Spilling comes before eviction for as long as it pays. The hand gets a *debt* for the memory that it passes, and pays it with
//! the memory that it frees. At the highest debt, memory is full of stubs, short keys and values in use, so the policy evicts.
//! That pays a part of the debt, and the hand moves on.

use crate::shard_set::ShardSet;

/// Spilling pays while it frees one part in this many of the memory that the hand passes.
const YIELD_DIVISOR: i64 = 8;

/// The reason why a value stays in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The policy or a rule does not let its key be evicted.
    Protected,
    Short,
    /// It expires soon.
    Expiring,
    /// It is a collection, and no compressed hash.
    Collection,
    /// It or its key is too long.
    Form,
}

/// The memory that the hand has passed in its last laps, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Survey {
    pub(super) all_bytes: i64,
    pub(super) bytes_by_obstacle: [i64; Obstacle::Form as usize + 1],
}

impl Survey {
    /// The part of the memory with this obstacle; 0 until memory has been full.
    pub fn percent(&self, obstacle: Obstacle) -> u8 {
        (self.bytes_by_obstacle[obstacle as usize] * 100 / self.all_bytes.max(1)) as u8
    }

    pub(super) fn counts(&mut self) -> impl Iterator<Item = &mut i64> {
        self.bytes_by_obstacle.iter_mut().chain([&mut self.all_bytes])
    }
}

/// The state of the hand that all shards share. Each database has its own position, so a writer mostly spills in its own shard.
#[derive(Debug, Default)]
pub(super) struct Hand {
    pub(super) lap: u64,
    /// The shards that have completed this lap.
    pub(super) done: ShardSet,
    pub(super) debt_bytes: i64,
    pub(super) survey: Survey,
}

impl Hand {
    /// The first shard from `own` on that has not completed the lap. Begins the next lap if there is none.
    pub(super) fn next_shard(&mut self, shards: ShardSet, own: usize) -> usize {
        shards.without(self.done).next_from(own).unwrap_or_else(|| {
            self.lap += 1;
            self.done = ShardSet::EMPTY;
            for bytes in self.survey.counts() {
                *bytes /= 2;
            }
            own
        })
    }

    pub(super) fn pay(&mut self, freed_bytes: i64) {
        self.debt_bytes = (self.debt_bytes - YIELD_DIVISOR * freed_bytes).max(0);
    }
}
