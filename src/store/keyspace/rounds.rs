//! The choice of the shard to evict from. It follows the worth of keys, however unevenly hash tags
//! spread them.
//!
//! The small queues of all shards advance at the same pace, and so do the main queues. An entry
//! therefore has about the same time to be accessed in every shard, as if there were one pair of
//! queues. No clock is needed for that: in each *round* of a queue, every shard has a *quota* of an
//! eighth of the bytes in its queue. Each entry that eviction examines counts, whether it stays or
//! not. So a shard of hot keys spends its quota and loses nothing. The next round begins once all
//! shards have spent theirs. Replica slots are in no queue, and add nothing to a quota.
//!
//! A writer evicts in its own shard while the quota lasts, and writes no shared state. Then the
//! share of all small queues together selects the queue, and the writer turns to a shard that has
//! some quota left for it.
//!
//! The other policies use only the rounds of the small queue, with quotas for all evictable
//! entries. Random eviction thus takes the same part of every shard. For `volatile-ttl`, a round
//! also has a *deadline*, and only entries that expire by then are evicted. Each shard proposes one
//! for the next round, and the earliest wins.
//!
//! The shared state is only a hint. A race may cost a shard one round, or grant it one more.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use crate::eviction::decisions::{MAIN, SMALL};
use crate::eviction::policy::Policy;
use crate::eviction::s3fifo::{EvictionSlice, Stop};
use crate::eviction::victims::Evictor;
use crate::keyspace::Keyspace;
use crate::keyspace::guard::ShardGuard;
use crate::shard::Shard;
use crate::shard_set::{AtomicShardSet, ShardSet};

/// Rounds in which eviction passes once through a queue. With more, writers would leave their own
/// shard more often.
const ROUNDS_PER_PASS: i64 = 8;

/// The present rounds of both queues; see the module.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct Rounds {
    /// Round 0 has no quotas, so all shards report before the first eviction.
    numbers: [AtomicU64; 2],
    /// The shards that have spent their quota.
    spent: [AtomicShardSet; 2],
    deadline_ms: AtomicU64,
    reports: Box<[Report]>,
}

/// The state that a shard last published for writers that do not hold its lock.
#[derive(Debug, Default)]
struct Report {
    /// Bytes by which its small queues exceed their share; negative if they are below.
    small_surplus_bytes: AtomicI64,
    proposed_deadline_ms: AtomicU64,
}

/// A shard's quota for one queue.
#[derive(Debug, Default)]
pub(crate) struct Quota {
    round: u64,
    /// Negative if the last entry was larger than the rest of the quota.
    bytes: i64,
}

impl Quota {
    pub(crate) fn spend(&mut self, bytes: i64) {
        self.bytes -= bytes;
    }
}

impl Rounds {
    pub(crate) fn new(shards: usize) -> Self {
        Self {
            numbers: Default::default(),
            spent: Default::default(),
            deadline_ms: AtomicU64::new(0),
            reports: (0..shards).map(|_| Report::default()).collect(),
        }
    }

    /// Publishes how far a shard's small queues are from their share.
    pub(crate) fn report_surplus(&self, shard: &ShardGuard<'_>) {
        let surplus: f64 = shard
            .dbs()
            .map(|(_, db)| db.eviction.queues.small_surplus_bytes())
            .sum();
        let surplus = if shard.policy.uses_queues() {
            surplus as i64
        } else {
            0
        };
        self.reports[shard.number()]
            .small_surplus_bytes
            .store(surplus, Ordering::Relaxed);
    }

    fn reports_of(&self, shards: ShardSet) -> impl Iterator<Item = &Report> {
        shards.into_iter().map(|shard| &self.reports[shard])
    }

    /// Those of some shards that have quota left for a queue. Begins the next round if there are
    /// none.
    fn unspent(&self, queue: usize, shards: ShardSet) -> ShardSet {
        let unspent = shards.without(self.spent[queue].load());
        if !unspent.is_empty() {
            return unspent;
        }
        let proposals = self
            .reports_of(shards)
            .map(|report| report.proposed_deadline_ms.load(Ordering::Relaxed));
        self.deadline_ms
            .store(proposals.min().unwrap_or(0), Ordering::Relaxed);
        self.numbers[queue].fetch_add(1, Ordering::Relaxed);
        self.spent[queue].take(ShardSet::ALL);
        shards
    }

    /// Evicts about `bytes` from a shard, within its quotas. Returns the freed bytes.
    #[inline]
    fn evict(&self, shard: &mut ShardGuard<'_>, bytes: i64, slice: &mut EvictionSlice) -> i64 {
        for queue in [SMALL, MAIN] {
            let round = self.numbers[queue].load(Ordering::Relaxed);
            if shard.quotas[queue].round != round {
                shard.renew_quota(queue, round);
                self.report_surplus(shard);
            }
        }
        let shard: &mut Shard = shard;
        if shard.policy.uses_queues() {
            slice.quota_bytes = [shard.quotas[SMALL].bytes, shard.quotas[MAIN].bytes];
            let freed = shard.evict_bytes(bytes, slice);
            shard.quotas[SMALL].bytes = slice.quota_bytes[SMALL];
            shard.quotas[MAIN].bytes = slice.quota_bytes[MAIN];
            return freed;
        }
        if shard.quotas[SMALL].bytes <= 0 {
            slice.stop = Some(Stop::Quota(SMALL));
            return 0;
        }
        // A replica that draws no entry of its own takes one from either queue.
        slice.queue = None;
        slice.deadline_ms = self.deadline_ms.load(Ordering::Relaxed);
        let freed = shard.evict_bytes(bytes.min(shard.quotas[SMALL].bytes), slice);
        shard.quotas[SMALL].bytes -= freed;
        freed
    }

    /// Notes that a shard has nothing more to evict from a queue in this round.
    fn mark_spent(&self, shard: &mut ShardGuard<'_>, queue: usize, stop: Option<Stop>) {
        if shard.policy == Policy::VolatileTtl {
            // The deadline must admit the victim that the shard has refused, or the next round
            // would evict nothing.
            let refused_ms = if let Some(Stop::Deadline(expires_at_ms)) = stop {
                expires_at_ms
            } else {
                0
            };
            let proposed_ms = shard
                .early_expiry_ms()
                .map_or(u64::MAX, |early_ms| early_ms.max(refused_ms));
            self.reports[shard.number()]
                .proposed_deadline_ms
                .store(proposed_ms, Ordering::Relaxed);
        }
        self.spent[queue].insert(shard.number());
    }
}

impl Shard {
    #[cold]
    fn renew_quota(&mut self, queue: usize, round: u64) {
        let queued = self.dbs().map(|(_, db)| db.eviction.queues.queued_bytes());
        let uses_queues = self.policy.uses_queues();
        let queued = queued.map(|bytes| {
            if uses_queues {
                bytes[queue]
            } else {
                bytes[SMALL] + bytes[MAIN]
            }
        });
        let queued_bytes = queued.sum::<usize>() as i64;
        // The debt of a huge entry protects the others for one pass at most.
        let debt = self.quotas[queue].bytes.clamp(-queued_bytes, 0);
        // The quota is never 0, because the queues may lack entries during their rebuild.
        self.quotas[queue] = Quota {
            round,
            bytes: debt + queued_bytes / ROUNDS_PER_PASS + 1,
        };
    }

    /// A Unix time by which the next few victims of `volatile-ttl` expire; `None` if none was
    /// found.
    fn early_expiry_ms(&mut self) -> Option<u64> {
        self.dbs
            .iter_mut()
            .flatten()
            .filter_map(|db| Evictor::new(db).early_expiry_ms(&mut self.rng))
            .min()
    }
}

/// The search for victims on behalf of one write.
pub(crate) struct VictimSearch<'a> {
    keyspace: &'a Keyspace,
    /// The writer's shard.
    own: usize,
    /// Whether the writer's shard has no victim within its quota.
    is_own_spent: bool,
    /// The shards that a script or a long command holds.
    busy: ShardSet,
    /// The shards that have no evictable entry in each queue.
    empty: [ShardSet; 2],
    /// The shards in which a slice found only entries that were accessed.
    hot: ShardSet,
}

impl<'a> VictimSearch<'a> {
    #[inline]
    pub(crate) fn new(keyspace: &'a Keyspace, own: usize) -> Self {
        let busy = keyspace.reserved_shards();
        Self {
            keyspace,
            own,
            is_own_spent: false,
            busy,
            empty: [ShardSet::EMPTY; 2],
            hot: ShardSet::EMPTY,
        }
    }

    /// Whether the search has skipped busy shards.
    pub(crate) fn has_skipped_shards(&self) -> bool {
        !self.busy.is_empty()
    }

    /// Does one slice of work to free `bytes`. Returns the bytes of the evicted entries, or `None`
    /// if no shard has an evictable one. `lock` returns `None` for a busy shard.
    ///
    /// A slice that finds only accessed entries evicts one of them if it `is_last`, or if no other
    /// shard is left.
    #[inline]
    pub(crate) fn run_slice(
        &mut self,
        bytes: i64,
        is_last: bool,
        lock: &impl Fn(usize) -> Option<ShardGuard<'a>>,
    ) -> Option<i64> {
        let keyspace = self.keyspace;
        let mut examined = 0;
        loop {
            let mut slice = EvictionSlice {
                examined,
                ..EvictionSlice::default()
            };
            let mut number = self.own;
            if self.is_own_spent || self.busy.contains(self.own) {
                let queue = self.next_queue()?;
                number = self.next_shard(queue)?;
                slice.queue = Some(queue);
            }
            let mut shard = match lock(number) {
                // A script may have reserved the shard since the search began. Only the lock's
                // holder knows for sure.
                Some(shard) if !keyspace.is_reserved(number) => shard,
                _ => {
                    self.busy.insert(number);
                    continue;
                }
            };
            // The caller reads the totals next, and would evict again for bytes that were not
            // published.
            shard.exact = true;
            // Excess free cells are recovered by emptying slabs, not by evicting more.
            if keyspace.ledger.is_fragmented() && shard.defrag_if_sparse() {
                return Some(0);
            }
            if shard.eras.is_clearing() {
                drop(shard);
                return self.clear_slice(number, bytes, lock);
            }
            slice.spares_accessed = !is_last
                && !self
                    .open_shards()
                    .without(self.hot | ShardSet::of(number))
                    .is_empty();
            let queue = slice.queue;
            let freed = keyspace.rounds.evict(&mut shard, bytes, &mut slice);
            if queue.is_some() || slice.evicted == 0 {
                self.note_outcome(&mut shard, queue, &slice);
            }
            if slice.evicted > 0 || slice.is_exhausted() {
                return Some(freed);
            }
            // The next shard continues the same slice, which bounds the work of one call.
            examined = slice.examined;
        }
    }

    /// As [`Self::run_slice`], while the [eras](crate::eviction::eras) of the shard `first` are
    /// being cleared.
    #[cold]
    fn clear_slice(
        &mut self,
        first: usize,
        bytes: i64,
        lock: &dyn Fn(usize) -> Option<ShardGuard<'a>>,
    ) -> Option<i64> {
        let keyspace = self.keyspace;
        let eras = &keyspace.eras[first];
        let mut slice = EvictionSlice::default();
        while eras.is_clearing() && slice.count_examined() {
            let rank = eras.lowest();
            let Some(number) = eras.pending().without(self.busy).next_from(first) else {
                // The order waits for busy shards, but the bound on memory does not.
                let budget = keyspace.ledger.budget();
                if budget.data <= budget.data_max() {
                    return None;
                }
                eras.report(self.busy, rank, rank + 1);
                continue;
            };
            let Some(mut shard) = lock(number).filter(|_| !keyspace.is_reserved(number)) else {
                self.busy.insert(number);
                continue;
            };
            shard.exact = true;
            let freed = shard.clear_rank(bytes, &mut slice);
            if slice.evicted > 0 {
                return Some(freed);
            }
        }
        Some(0)
    }

    /// Records what a slice has shown about a shard. `queue` is the one that the search had
    /// selected, if any.
    #[cold]
    fn note_outcome(
        &mut self,
        shard: &mut ShardGuard<'_>,
        queue: Option<usize>,
        slice: &EvictionSlice,
    ) {
        let rounds = &self.keyspace.rounds;
        let number = shard.number();
        rounds.report_surplus(shard);
        self.is_own_spent = true;
        if slice.evicted > 0 {
            return;
        }
        // The shard still has quota, so it is only avoided by this search, and stays in the round.
        if slice.is_exhausted() {
            self.hot.insert(number);
            return;
        }
        let queue = match (queue, slice.stop) {
            (Some(queue), _) | (None, Some(Stop::Quota(queue))) => queue,
            (None, _) => SMALL,
        };
        rounds.mark_spent(shard, queue, slice.stop);
        // No bound has ended the slice, so the shard has run out of entries.
        if slice.stop.is_none() {
            self.empty[queue].insert(number);
            // A slice that was free to choose the queue has found both empty.
            if slice.queue.is_none() {
                self.empty[MAIN].insert(number);
                self.empty[SMALL].insert(number);
            }
        }
    }

    /// The shards that may have a victim.
    #[inline]
    fn open_shards(&self) -> ShardSet {
        self.keyspace
            .all_shards()
            .without(self.busy | self.empty[SMALL] & self.empty[MAIN])
    }

    /// The queue to evict from, as S3-FIFO would choose it over all shards; `None` if no shard has
    /// a victim.
    #[cold]
    fn next_queue(&self) -> Option<usize> {
        let open = self.open_shards();
        let reports = self.keyspace.rounds.reports_of(open);
        let surplus: i64 = reports
            .map(|report| report.small_surplus_bytes.load(Ordering::Relaxed))
            .sum();
        let order = if surplus >= 0 {
            [SMALL, MAIN]
        } else {
            [MAIN, SMALL]
        };
        order
            .into_iter()
            .find(|&queue| !open.without(self.empty[queue]).is_empty())
    }

    /// The first shard from the writer's on that has quota left for the queue of
    /// [`Self::next_queue`].
    #[cold]
    fn next_shard(&self, queue: usize) -> Option<usize> {
        let open = self.open_shards().without(self.empty[queue]);
        let cold = open.without(self.hot);
        self.keyspace
            .rounds
            .unspent(queue, if cold.is_empty() { open } else { cold })
            .next_from(self.own)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::ops::Range;

    use crate::db::ExpiryUpdate;
    use crate::eviction::policy::Policy;
    use crate::eviction::victims::Evictor;
    use crate::keyspace::Keyspace;
    use crate::transfer::slots::SlotRole;
    use crate::transfer::tests::{START_MS, keyspace, set};
    use larder_base::slot::slot_of;

    const VALUE: [u8; 4096] = [b'v'; 4096];
    const HOUR_MS: u64 = 3_600_000;
    const QUEUE_POLICIES: [Policy; 4] = [
        Policy::AllkeysLru,
        Policy::AllkeysLfu,
        Policy::VolatileLru,
        Policy::VolatileLfu,
    ];

    /// A keyspace with room for 6,000 to 8,000 keys.
    fn cache(shard_bits: u32, policy: Policy) -> Keyspace {
        let keyspace = keyspace(shard_bits, policy, 1);
        keyspace.set_limit_bytes(32 << 20);
        keyspace
    }

    /// Writes keys as a client does. Each expires a millisecond after the one before.
    fn write(keyspace: &Keyspace, prefix: &str, numbers: Range<u64>, ttl_ms: u64) {
        for number in numbers {
            let name = format!("{prefix}{number}");
            let shard = keyspace.shard_map().key(name.as_bytes()).shard;
            keyspace
                .reclaimer(shard)
                .before_write(VALUE.len())
                .expect("a key can be evicted");
            set(
                keyspace,
                name.as_bytes(),
                &VALUE,
                ExpiryUpdate::At(START_MS + ttl_ms + number),
                START_MS,
            );
        }
    }

    /// Reads keys, and returns how many exist.
    fn read(keyspace: &Keyspace, prefix: &str, numbers: Range<u64>) -> usize {
        let mut hits = 0;
        for number in numbers {
            let name = format!("{prefix}{number}");
            let key = keyspace.shard_map().key(name.as_bytes());
            let mut shard = keyspace.lock(key.shard);
            if let Some(found) = shard.db(0).find(&key, START_MS) {
                shard.db(0).touch(found, START_MS);
                hits += 1;
            }
        }
        hits
    }

    /// Reads 3,000 hot keys and adds 1,000 cold ones, twelve times. Returns the number of hot keys
    /// that are left.
    fn hot_keys_left(keyspace: &Keyspace, hot: &str, cold: &str) -> usize {
        write(keyspace, hot, 0..3000, HOUR_MS);
        for step in 0..12 {
            read(keyspace, hot, 0..3000);
            write(keyspace, cold, step * 1000..(step + 1) * 1000, HOUR_MS);
        }
        assert!(keyspace.removals().evicted > 6000);
        read(keyspace, hot, 0..3000)
    }

    #[test]
    fn a_hot_hash_tag_outlasts_cold_keys() {
        for shard_bits in [3, 6] {
            for policy in QUEUE_POLICIES {
                let keyspace = cache(shard_bits, policy);
                assert_eq!(
                    hot_keys_left(&keyspace, "{hot}", "cold"),
                    3000,
                    "{policy:?}, {shard_bits} bits"
                );
            }
        }
    }

    #[test]
    fn a_cold_hash_tag_is_evicted_before_hot_keys() {
        for shard_bits in [3, 6] {
            for policy in QUEUE_POLICIES {
                let keyspace = cache(shard_bits, policy);
                assert_eq!(
                    hot_keys_left(&keyspace, "hot", "{cold}"),
                    3000,
                    "{policy:?}, {shard_bits} bits"
                );
            }
        }
    }

    #[test]
    fn a_hash_tag_that_has_become_cold_gives_way() {
        let keyspace = cache(3, Policy::AllkeysLru);
        hot_keys_left(&keyspace, "{former}", "cold");
        // These keys fit only without most of the tag.
        for _ in 0..20 {
            for number in 0..6000 {
                if read(&keyspace, "new", number..number + 1) == 0 {
                    write(&keyspace, "new", number..number + 1, HOUR_MS);
                }
            }
        }
        let hits = read(&keyspace, "new", 0..6000);
        assert!(hits > 5700, "{hits} hits");
    }

    #[test]
    fn copies_do_not_displace_the_keys_of_their_shard() {
        let keyspace = cache(3, Policy::AllkeysLru);
        keyspace.set_replica_slot(slot_of(b"{copy}"), true);
        write(&keyspace, "{copy}", 0..2000, HOUR_MS);
        write(&keyspace, "own", 0..12_000, HOUR_MS);
        assert_eq!(read(&keyspace, "own", 10_000..12_000), 2000);
        assert!(keyspace.slot_len(slot_of(b"{copy}")) >= 2000);
    }

    fn take_over(keyspace: &Keyspace, tag: &str) {
        keyspace.with_slot(slot_of(tag.as_bytes()), |db, slot| {
            SlotRole::new(db, slot).show();
            while Evictor::new(db).rebuild_queues_slice() {}
            db.validate();
        });
    }

    #[test]
    fn keys_that_were_taken_over_leave_with_the_own_keys_of_their_age() {
        let keyspace = cache(0, Policy::AllkeysLru);
        keyspace.set_replica_slot(slot_of(b"{copy}"), true);
        for number in 0..3000 {
            for name in [format!("{{copy}}{number}"), format!("own{number}")] {
                set(
                    &keyspace,
                    name.as_bytes(),
                    &VALUE,
                    ExpiryUpdate::Clear,
                    START_MS + 10 * number,
                );
            }
        }
        take_over(&keyspace, "{copy}");
        write(&keyspace, "new", 0..4500, HOUR_MS);
        for prefix in ["own", "{copy}"] {
            assert_eq!(read(&keyspace, prefix, 0..500), 0, "{prefix}");
            assert_eq!(read(&keyspace, prefix, 2500..3000), 500, "{prefix}");
        }
    }

    #[test]
    fn slots_that_arrive_one_after_the_other_lose_keys_alike() {
        let keyspace = cache(0, Policy::AllkeysLru);
        let tags = ["{a}", "{b}", "{c}", "{d}"];
        for tag in tags {
            keyspace.set_replica_slot(slot_of(tag.as_bytes()), true);
            write(&keyspace, tag, 0..1500, HOUR_MS);
            take_over(&keyspace, tag);
        }
        write(&keyspace, "new", 0..4500, HOUR_MS);
        let left = tags.map(|tag| read(&keyspace, tag, 0..1500));
        assert!(
            left.iter()
                .all(|keys| *keys < 1200 && keys.abs_diff(left[0]) < 150),
            "{left:?}"
        );
    }

    #[test]
    fn random_eviction_takes_the_same_part_of_a_hash_tag() {
        for policy in [Policy::AllkeysRandom, Policy::VolatileRandom] {
            let keyspace = cache(3, policy);
            write(&keyspace, "{tag}", 0..3000, HOUR_MS);
            write(&keyspace, "untagged", 0..3000, HOUR_MS);
            write(&keyspace, "new", 0..5000, HOUR_MS);
            let tagged = read(&keyspace, "{tag}", 0..3000);
            let untagged = read(&keyspace, "untagged", 0..3000);
            assert!(
                untagged < 2500 && tagged.abs_diff(untagged) < 400,
                "{policy:?}: {tagged} and {untagged}"
            );
        }
    }

    #[test]
    fn volatile_ttl_evicts_the_earliest_keys_of_all_shards() {
        for shard_bits in [3, 6] {
            for (lasting, brief) in [("{lasting}", "brief"), ("lasting", "{brief}")] {
                let keyspace = cache(shard_bits, Policy::VolatileTtl);
                write(&keyspace, lasting, 0..3000, 2 * HOUR_MS);
                write(&keyspace, brief, 0..12_000, HOUR_MS);
                assert_eq!(read(&keyspace, lasting, 0..3000), 3000);
                assert_eq!(read(&keyspace, brief, 0..6000), 0);
            }
        }
    }

    #[test]
    fn a_writer_usually_evicts_in_its_own_shard() {
        for policy in [
            Policy::AllkeysLru,
            Policy::AllkeysRandom,
            Policy::VolatileTtl,
        ] {
            let keyspace = keyspace(3, policy, 1);
            keyspace.set_limit_bytes(8 << 20);
            let foreign_locks = Cell::new(0);
            for number in 0..150_000 {
                let name = number.to_string();
                let own = keyspace.shard_map().key(name.as_bytes()).shard;
                let lock = |shard| {
                    foreign_locks.set(foreign_locks.get() + u64::from(shard != own));
                    Some(keyspace.lock(shard))
                };
                keyspace
                    .reclaimer(own)
                    .down_to(keyspace.ledger.budget().limit - 100, 100, lock)
                    .expect("a key can be evicted");
                set(
                    &keyspace,
                    name.as_bytes(),
                    &VALUE[..100],
                    ExpiryUpdate::At(START_MS + 1 + number),
                    START_MS,
                );
            }
            let evicted = keyspace.removals().evicted;
            assert!(
                foreign_locks.get() < evicted / 4,
                "{policy:?}: {} locks for {evicted}",
                foreign_locks.get()
            );
        }
    }
}
