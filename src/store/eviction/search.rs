//! The choice of the shard and the database to evict from, as if all had the same queues.
//!
//! The [reports](super::reports) have the bounds and sizes of all queues. The search locks the
//! shard with the lowest bound, and evicts there up to the lowest bound of the others. Among equal
//! ones it prefers the writer's shard. Under load, many entries have the same rank, so a writer
//! usually stays in its shard, and reports seldom change. A random policy draws the shard by its
//! size instead.
//!
//! A slice may find no victim, because the entries that it examines were all accessed. The write
//! then proceeds, and later slices continue the work. A write has a slice for each 256 bytes, so
//! under LRU the excess stays below a byte for each entry of the cache.

use std::sync::atomic::Ordering::Relaxed;

use super::queue::{BLOCK_CELLS, NO_RANK, Rank};
use super::s3fifo;
use super::victims::{Due, EvictionSlice, Evictor};
use crate::entry::Queue;
use crate::keyspace::Keyspace;
use crate::keyspace::guard::ShardGuard;
use crate::shard::Shard;
use crate::shard_set::ShardSet;
use larder_base::rng::Rng;

/// A queue in a shard, or in one of its databases.
#[derive(Clone, Copy)]
struct Candidate {
    /// The number of the shard, or the index of the database.
    index: usize,
    bound: Rank,
    bytes: usize,
}

/// Chooses the first candidate with the lowest bound, or with `rng` a random one. Lowers
/// `due.rank_max` to the rank at which another one is next. `None` if all are empty.
#[inline]
fn choose(
    candidates: impl Iterator<Item = Candidate>,
    rng: Option<&mut Rng>,
    due: &mut Due,
) -> Option<usize> {
    let mut chosen = None;
    if let Some(rng) = rng {
        let mut total = 0;
        for candidate in candidates.filter(|candidate| candidate.bound != NO_RANK) {
            let weight = candidate.bytes as u64 + 1;
            total += weight;
            if rng.below(total) < weight {
                chosen = Some(candidate.index);
            }
        }
        return chosen;
    }

    let mut lowest = NO_RANK;
    for candidate in candidates {
        due.rank_max = due.rank_max.min(candidate.bound.max(lowest));
        if candidate.bound < lowest {
            lowest = candidate.bound;
            chosen = Some(candidate.index);
        }
    }
    chosen
}

impl Shard {
    /// Evicts from the database that is next.
    #[inline]
    fn evict(&mut self, mut due: Due, slice: &mut EvictionSlice) {
        let queue = due.queue;
        let candidates = self.dbs.iter().enumerate().filter_map(|(index, db)| {
            let eviction = &db.as_ref()?.eviction;
            Some(Candidate {
                index,
                bound: eviction.bound(queue),
                bytes: eviction.queued_bytes(queue),
            })
        });
        let rng = self.policy.is_random().then_some(&mut self.rng);

        if let Some(index) = choose(candidates, rng, &mut due)
            && let Some(db) = &mut self.dbs[index]
        {
            self.touched_dbs |= 1 << index;
            Evictor::new(db).evict(due, &mut self.rng, slice);
        }
    }
}

/// The search for victims on behalf of one write.
pub(crate) struct VictimSearch<'a> {
    keyspace: &'a Keyspace,
    /// The writer's shard.
    own: usize,
    /// What the write will add.
    added_bytes: i64,
    /// The shards that are searched.
    shards: ShardSet,
    /// Those of them that a script or a long command holds.
    busy: ShardSet,
    /// A slice has found no victim, and the bound on memory cannot wait.
    is_urgent: bool,
}

impl<'a> VictimSearch<'a> {
    #[inline]
    pub(crate) fn new(
        keyspace: &'a Keyspace,
        own: usize,
        shards: ShardSet,
        added_bytes: i64,
    ) -> Self {
        Self {
            keyspace,
            own,
            added_bytes,
            shards,
            busy: ShardSet::EMPTY,
            is_urgent: false,
        }
    }

    /// Whether the search has skipped busy shards.
    pub(crate) fn has_skipped_shards(&self) -> bool {
        !self.busy.is_empty()
    }

    /// Does one slice of work to free `bytes`. Returns the bytes of the evicted entries, or `None`
    /// if no shard has an evictable one, or the next one is in a busy shard. `lock` returns `None`
    /// for a busy shard.
    pub(crate) fn run_slice(
        &mut self,
        bytes: i64,
        lock: &dyn Fn(usize) -> Option<ShardGuard<'a>>,
    ) -> Option<i64> {
        let keyspace = self.keyspace;
        if !keyspace.evicts() {
            return None;
        }

        let mut slice = EvictionSlice {
            wanted_bytes: bytes as usize,
            is_urgent: self.is_urgent,
            ..EvictionSlice::default()
        };
        while slice.is_open() {
            let Some((number, due)) = self.next_shard() else {
                return (slice.victims > 0).then_some(slice.freed_bytes as i64);
            };
            // A script may reserve the shard at any time. Only the lock's holder knows for sure.
            let is_free = || !keyspace.is_reserved(number);
            let guard = if is_free() { lock(number) } else { None };
            let Some(mut shard) = guard.filter(|_| is_free()) else {
                self.busy.insert(number);
                // The order waits for a busy shard, but the bound on memory does not.
                if self.is_at_bound() {
                    continue;
                }
                return None;
            };

            // The caller reads the totals next, and would evict again for bytes that were not
            // published.
            shard.exact = true;
            // Excess free cells are recovered by emptying slabs, not by evicting more.
            if keyspace.ledger.is_fragmented() && shard.defrag_if_sparse() {
                return Some(slice.freed_bytes as i64);
            }

            shard.evict(due, &mut slice);
            shard.needs_report = true;
            // This ends the slice even if other threads take all victims first.
            slice.examined += BLOCK_CELLS;
        }

        // S3-FIFO may give each entry three more turns before it finds a victim.
        self.is_urgent |= slice.victims == 0 && self.is_at_bound();
        Some(slice.freed_bytes as i64)
    }

    /// Whether the write would take the data beyond the overdraft.
    #[cold]
    fn is_at_bound(&self) -> bool {
        let budget = self.keyspace.ledger.budget();
        budget.data + self.added_bytes > budget.data_max()
    }

    /// The shard that is next, and its entries that are due; `None` if no shard has any.
    #[inline]
    fn next_shard(&self) -> Option<(usize, Due)> {
        if !self.keyspace.reports.is_lfu.load(Relaxed) {
            return self.next_shard_of(Queue::Small);
        }

        let bytes = |queue| {
            self.candidates(queue)
                .map(|candidate| candidate.bytes)
                .sum()
        };
        let queue = s3fifo::next_queue(bytes(Queue::Small), bytes(Queue::Main));
        // Another thread may empty that queue meanwhile.
        [queue, Queue::Small, Queue::Main]
            .into_iter()
            .find_map(|queue| self.next_shard_of(queue))
    }

    fn next_shard_of(&self, queue: Queue) -> Option<(usize, Due)> {
        let reports = &self.keyspace.reports;
        let mut rng = reports
            .is_random
            .load(Relaxed)
            .then(|| Rng::seeded(reports.draws.fetch_add(1, Relaxed)));
        let mut due = Due {
            queue,
            rank_max: NO_RANK,
        };
        let number = choose(self.candidates(queue), rng.as_mut(), &mut due)?;

        let bound = |shard: usize| reports.of(queue)[shard].bound.load(Relaxed);
        let is_own_next =
            rng.is_none() && bound(self.own) == bound(number) && !self.busy.contains(self.own);
        Some((if is_own_next { self.own } else { number }, due))
    }

    /// A queue in each shard that is not busy.
    #[inline]
    fn candidates(&self, queue: Queue) -> impl Iterator<Item = Candidate> {
        let reports = self.keyspace.reports.of(queue);
        self.shards
            .without(self.busy)
            .into_iter()
            .map(|index| Candidate {
                index,
                bound: reports[index].bound.load(Relaxed),
                bytes: reports[index].bytes.load(Relaxed),
            })
    }
}
