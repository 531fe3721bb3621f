//! The *age* of a key is the time since its rank. Unlike ranks, ages can be compared between nodes,
//! whatever their clocks say.

use super::clock::TICK_MS;
use super::queue::{NO_RANK, Rank};
use super::report_tree::QUEUES;
use crate::keyspace::Keyspace;
use crate::shard_set::ShardSet;

impl Keyspace {
    /// No key that this node may evict in these shards is older; `None` if there is no such key. It
    /// takes no lock.
    pub fn oldest_age_ms(&self, shards: ShardSet, now_ms: u64) -> Option<u64> {
        let bounds_of = |shard| QUEUES.map(|queue| self.reports.of(queue).of_shard(shard).bound);
        // The bound of a queue that is being rebuilt is 0, and says nothing.
        let oldest = shards
            .into_iter()
            .flat_map(bounds_of)
            .filter(|bound| *bound != 0)
            .min()?;

        // The clock of an idle node has stood still.
        self.clock.follow(now_ms);
        (self.evicts() && oldest != NO_RANK)
            .then(|| self.clock.now().saturating_sub(oldest) * TICK_MS)
    }

    /// Whether this node has a key that it may evict.
    pub(super) fn has_victim(&self) -> bool {
        self.evicts() && self.lowest_bound() != NO_RANK
    }

    /// Whether a write should be retried later, because it would evict a spared key, while other
    /// primaries are about to evict older ones.
    #[inline]
    pub fn awaits_older_victims(&self) -> bool {
        self.has_only_keys_after(self.unspared_rank_max()) && self.ledger.expects_relief()
    }

    /// The highest rank that is not [spared](crate::memory::ledger::Ledger::spared_age_ms).
    #[inline]
    pub(crate) fn unspared_rank_max(&self) -> Rank {
        match self.ledger.spared_age_ms() {
            0 => NO_RANK,
            age_ms => self.clock.now().saturating_sub(age_ms / TICK_MS),
        }
    }

    /// Whether there are keys that may be evicted, but none up to this rank.
    #[inline]
    pub(crate) fn has_only_keys_after(&self, rank: Rank) -> bool {
        rank != NO_RANK && (rank + 1..NO_RANK).contains(&self.lowest_bound())
    }

    fn lowest_bound(&self) -> Rank {
        let bounds = QUEUES.map(|queue| self.reports.of(queue).of_all().bound);
        bounds.into_iter().fold(NO_RANK, Rank::min)
    }
}
