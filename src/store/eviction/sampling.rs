//! Random keys for the random policies, and Redis's sampling for `volatile-ttl`.
//!
//! For each victim, `volatile-ttl` draws five keys with a TTL. They join a *pool*, which keeps the
//! best of the earlier samples. The key in the pool that expires first is the victim. So victims
//! come from about the fifth of the keys that expire first, in whatever shards and databases these
//! are. But one key among many is seldom drawn, and so a lock with a short TTL usually survives. An
//! exact order would evict each lock at once.

use smallvec::SmallVec;

use crate::db::Db;
use crate::entry::{self, Queue};
use crate::memory::arena::Handle;
use larder_base::rng::Rng;

/// Samples for each victim: the default of Redis's `maxmemory-samples`.
pub(super) const SAMPLES_PER_VICTIM: usize = 5;
/// Samples that the pool keeps, as in Redis.
const POOL_MAX: usize = 16;
/// Entries that are drawn to find one that may be evicted.
const DRAWN_MAX: usize = 16;
/// A draw from the arena takes about as long as a walk past this many entries of the expiry index.
const WALKED_PER_DRAW: usize = 4096;

/// An entry that was drawn. It may be gone by now, and its cell may have another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DrawnEntry {
    /// In Unix ms.
    pub(super) deadline_ms: u64,
    pub(super) shard: usize,
    /// The index of its database in the shard.
    pub(super) db: usize,
    pub(super) handle: Handle,
}

/// The samples for one victim. They come from several databases only if the first has too few keys.
pub(super) type Samples = SmallVec<DrawnEntry, { 2 * SAMPLES_PER_VICTIM }>;

/// The samples that expire first, in that order.
#[derive(Debug, Default)]
pub(super) struct Pool(SmallVec<DrawnEntry, { POOL_MAX + 2 * SAMPLES_PER_VICTIM }>);

impl Pool {
    /// Adds new samples, and takes the first one from a shard that `is_searched` accepts.
    pub(super) fn exchange(
        &mut self,
        samples: &[DrawnEntry],
        is_searched: impl Fn(usize) -> bool,
    ) -> Option<DrawnEntry> {
        let pool = &mut self.0;
        for sample in samples {
            if !pool.contains(sample) {
                let at = pool.partition_point(|other| other.deadline_ms <= sample.deadline_ms);
                pool.insert(at, *sample);
            }
        }

        let first = pool.iter().position(|sample| is_searched(sample.shard));
        let victim = first.map(|at| pool.remove(at));
        pool.truncate(POOL_MAX);
        victim
    }
}

impl Db {
    /// A random entry that may be evicted, if a few draws find one.
    pub(super) fn draw_victim(&self, rng: &mut Rng) -> Option<Handle> {
        let draw = |_| {
            if self.eviction.policy.is_volatile() {
                self.draw_volatile(rng)
            } else {
                self.table.arena.sample(rng)
            }
        };
        (0..DRAWN_MAX)
            .filter_map(draw)
            .find(|&handle| self.may_evict_drawn(handle))
    }

    /// Whether a drawn entry still exists, and may be evicted now.
    pub(super) fn may_evict_drawn(&self, handle: Handle) -> bool {
        // Until the rebuild has ended, the queue may have entries that do not belong there.
        self.eviction.rebuild.is_empty()
            && self.table.arena.peek(handle).map(entry::queue) == Some(Queue::Small)
            && !self.observers.is_paused_entry(&self.table, handle)
    }

    /// The expiration of a random visible entry that has one, if a few draws find such an entry.
    pub fn random_expires_at_ms(&self, rng: &mut Rng) -> Option<u64> {
        let handle = (0..DRAWN_MAX)
            .filter_map(|_| self.draw_volatile(rng))
            .find(|&handle| !self.observers.is_hidden(self.table.slot(handle)))?;
        self.table.expires_at_ms(handle)
    }

    /// A random entry with an expiration, whatever that is; `None` if the draws have missed.
    fn draw_volatile(&self, rng: &mut Rng) -> Option<Handle> {
        let volatile = self.expiry.entries();
        let draws = self.table.index.entries().checked_div(volatile)?;

        // The arena takes many draws if few keys have a TTL, and the expiry index a long walk if
        // many have one. The cheaper way grows only with the square root of the number of keys.
        if volatile <= draws * WALKED_PER_DRAW {
            return self.expiry.get(rng.below(volatile as u64) as usize);
        }
        (0..draws)
            .filter_map(|_| self.table.arena.sample(rng))
            .find(|&handle| self.table.expires_at_ms(handle).is_some())
    }
}
