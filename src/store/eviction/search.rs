//! The choice of the shard and the database to evict from, as if all had the same queues.
//!
//! The [reports](super::reports) have the bounds and sizes of all queues. The search locks the
//! shard with the lowest bound, and evicts there up to the lowest bound of the others. Under load,
//! many entries have the same rank. Among equal shards the search prefers the writer's own or a
//! near one, so writers seldom meet, and reports seldom change. The random policies and
//! [`volatile-ttl`](super::sampling) draw the shard by its size instead.
//!
//! A slice may find no victim, because the entries that it examines were all accessed. The write
//! then proceeds, and later slices continue the work. A write has a slice for each 256 bytes, so
//! under LRU the excess stays below a byte for each entry of the cache.

use std::sync::atomic::Ordering::Relaxed;

use super::queue::{BLOCK_CELLS, LAST_RANK, NO_RANK, Rank};
use super::report_tree::{Choice, Report};
use super::s3fifo;
use super::sampling::{DrawnEntry, SAMPLES_PER_VICTIM, Samples};
use super::victims::{Due, EvictionSlice, Evictor};
use crate::entry::Queue;
use crate::keyspace::Keyspace;
use crate::keyspace::guard::ShardGuard;
use crate::shard::Shard;
use crate::shard_set::ShardSet;
use larder_base::rng::Rng;
use larder_cache_policy::eviction_policy::Policy;

/// Chooses the index of the first report with the lowest bound, or with `rng` a random one by its
/// size. `None` if all are empty.
#[inline]
fn choose(reports: impl Iterator<Item = (usize, Report)>, rng: Option<&mut Rng>) -> Option<Choice> {
    let reports = reports.filter(|(_, report)| report.bound != NO_RANK);
    let mut chosen = None;
    let mut rank_max = NO_RANK;
    if let Some(rng) = rng {
        let mut total = 0;
        for (index, report) in reports {
            total += report.bytes as u64;
            if rng.below(total) < report.bytes as u64 {
                chosen = Some(index);
            }
        }
    } else {
        let mut lowest = NO_RANK;
        for (index, report) in reports {
            rank_max = rank_max.min(report.bound.max(lowest));
            if report.bound < lowest {
                lowest = report.bound;
                chosen = Some(index);
            }
        }
    }
    chosen.map(|index| Choice { index, rank_max })
}

impl Shard {
    /// The database that is next.
    #[inline]
    fn next_db(&mut self, queue: Queue) -> Option<Choice> {
        self.renew_db_reports();
        let reports = self.db_reports.of(queue).iter().copied().enumerate();
        choose(reports, self.policy.draws_keys().then_some(&mut self.rng))
    }

    /// Evicts the entries that are due in any database, until the slice ends.
    #[inline]
    fn evict(&mut self, due: Due, slice: &mut EvictionSlice) {
        while let Some(choice) = self.next_db(due.queue) {
            self.touched_dbs |= 1 << choice.index;
            self.unreported_dbs |= 1 << choice.index;
            if let Some(db) = &mut self.dbs[choice.index] {
                let rank_max = due.rank_max.min(choice.rank_max);
                Evictor::new(db).evict(Due { rank_max, ..due }, &mut self.rng, slice);
            }

            if !slice.is_open() || choice.rank_max > due.rank_max.min(LAST_RANK) {
                break;
            }
            // This ends the slice even if no database gives up a victim.
            slice.examined += BLOCK_CELLS;
        }
    }

    /// Adds the samples of a random database. Returns whether it has found any.
    fn sample(&mut self, shard: usize, samples: &mut Samples) -> bool {
        let earlier_samples = samples.len();
        if let Some(choice) = self.next_db(Queue::Small)
            && let Some(db) = &self.dbs[choice.index]
        {
            for _ in 0..SAMPLES_PER_VICTIM.min(db.expiry.entries()) {
                if let Some(handle) = db.draw_victim(&mut self.rng)
                    && let Some(deadline_ms) = db.table.deadline_ms(handle)
                {
                    samples.push(DrawnEntry {
                        deadline_ms,
                        shard,
                        db: choice.index,
                        handle,
                    });
                }
            }
        }
        samples.len() > earlier_samples
    }

    /// A step of `volatile-ttl`: evicts the victim if there is one, and else draws samples.
    #[inline(never)]
    fn evict_or_sample(
        &mut self,
        shard: usize,
        victim: Option<DrawnEntry>,
        samples: &mut Samples,
        slice: &mut EvictionSlice,
    ) {
        if let Some(victim) = victim {
            self.touched_dbs |= 1 << victim.db;
            if let Some(db) = &mut self.dbs[victim.db] {
                Evictor::new(db).evict_sample(victim, slice);
            }
        } else if !self.sample(shard, samples) {
            // A rebuild is pending, or only the queue finds the few keys that may be evicted.
            self.evict(Due::ANY, slice);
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
    /// The shards that are searched, unless these are all.
    subset: Option<ShardSet>,
    /// A script or a long command holds a shard, which has left the search.
    has_skipped_shards: bool,
    /// A slice has found no victim, and the bound on memory cannot wait.
    is_urgent: bool,
    /// The search ends when all keys have higher ranks.
    pub(crate) rank_max: Rank,
}

impl<'a> VictimSearch<'a> {
    /// A search in all shards, for a write of `added_bytes` to the shard `own`.
    #[inline]
    pub(crate) fn new(keyspace: &'a Keyspace, own: usize, added_bytes: i64) -> Self {
        Self {
            keyspace,
            own,
            added_bytes,
            subset: None,
            has_skipped_shards: false,
            is_urgent: false,
            rank_max: NO_RANK,
        }
    }

    /// Whether the search has skipped busy shards.
    pub(crate) fn has_skipped_shards(&self) -> bool {
        self.has_skipped_shards
    }

    /// Does one slice of work to free `bytes`. Returns the bytes of the evicted entries, or `None`
    /// if no shard has one that is due, or the next one is in a busy shard. `lock` returns `None`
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
        let mut samples = Samples::new();
        while slice.is_open() {
            let victim = self.victim_of(&mut samples);
            let next = victim.map(|victim| (victim.shard, Due::ANY));
            let next = next.or_else(|| self.next_shard());
            let Some((number, mut due)) =
                next.filter(|_| !keyspace.has_only_keys_after(self.rank_max))
            else {
                return (slice.victims > 0).then_some(slice.freed_bytes as i64);
            };
            // A script may reserve the shard at any time. Only the lock's holder knows for sure.
            let is_free = || !keyspace.is_reserved(number);
            let guard = if is_free() { lock(number) } else { None };
            let Some(mut shard) = guard.filter(|_| is_free()) else {
                self.skip(number);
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

            // The other policies take young keys by design, for as long as there are old ones.
            if self.rank_max < due.rank_max && shard.policy.is_lru() {
                due.rank_max = self.rank_max;
            }
            if shard.policy == Policy::VolatileTtl {
                shard.evict_or_sample(number, victim, &mut samples, &mut slice);
            } else {
                shard.evict(due, &mut slice);
            }
            shard.needs_report = true;
            // This ends the slice even if other threads take all victims first.
            slice.examined += BLOCK_CELLS;
        }

        // S3-FIFO may give each entry three more turns before it finds a victim.
        self.is_urgent |= slice.victims == 0 && self.is_at_bound();
        Some(slice.freed_bytes as i64)
    }

    /// Leaves a busy shard out from now on.
    #[cold]
    fn skip(&mut self, shard: usize) {
        let shards = self.subset.unwrap_or_else(|| self.keyspace.all_shards());
        self.subset = Some(shards.without(ShardSet::of(shard)));
        self.has_skipped_shards = true;
    }

    /// Once there are enough samples, gives them to the pool in exchange for a victim.
    #[inline]
    fn victim_of(&self, samples: &mut Samples) -> Option<DrawnEntry> {
        if samples.len() < SAMPLES_PER_VICTIM {
            return None;
        }

        let is_searched = |shard| self.subset.is_none_or(|shards| shards.contains(shard));
        let pool = &self.keyspace.reports.pool;
        let victim = pool.lock().exchange(samples, is_searched);
        samples.clear();
        victim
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
            let tree = self.keyspace.reports.of(queue);
            match self.subset {
                None => tree.of_all().bytes,
                Some(shards) => shards
                    .into_iter()
                    .map(|shard| tree.of_shard(shard).bytes)
                    .sum(),
            }
        };
        let queue = s3fifo::next_queue(bytes(Queue::Small), bytes(Queue::Main));
        // Another thread may empty that queue meanwhile.
        [queue, Queue::Small, Queue::Main]
            .into_iter()
            .find_map(|queue| self.next_shard_of(queue))
    }

    fn next_shard_of(&self, queue: Queue) -> Option<(usize, Due)> {
        let reports = &self.keyspace.reports;
        let tree = reports.of(queue);
        let mut rng = reports
            .draws_keys
            .load(Relaxed)
            .then(|| Rng::seeded(reports.draws.fetch_add(1, Relaxed)));

        let Choice { index, rank_max } = match (self.subset, rng.as_mut()) {
            (None, None) => tree.lowest(self.own),
            (None, Some(rng)) => tree.draw(rng),
            (Some(shards), rng) => {
                let report = |shard| (shard, tree.of_shard(shard));
                choose(shards.into_iter().map(report), rng)
            }
        }?;
        Some((index, Due { queue, rank_max }))
    }
}
