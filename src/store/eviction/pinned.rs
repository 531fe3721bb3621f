//! Pinned keys: those with the rule `EVICT no`.
//!
//! The rules alone decide whether a key may be evicted, so a change of them holds at once, also for
//! existing keys. The header of a pinned entry names [`Queue::Pinned`](crate::entry::Queue), which
//! only counts bytes. After a change of the rules, the queue rebuild corrects the headers, and with
//! them the count.
//!
//! Pinned keys may fill a share of `maxmemory`. The copies of other nodes' keys count, too, so a
//! replica has as much less room for pinned keys of its own. Only commands check the share: a
//! replica evicts for whatever its primary has accepted.
//!
//! Compression treats the share as it treats the limit: a write at the share waits for a training,
//! and then sweeps. Until both have ended, pinned keys may exceed the share a little.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::state::PinnedTotal;
use crate::keyspace::{BACKGROUND_LOCK_WAIT, Keyspace, UNPUBLISHED_BYTES_MAX};
use crate::memory::reclaimer::slices_for;
use crate::shard::Shard;
use larder_cache_policy::prefix_rules::lookup::RuleSet;

impl Keyspace {
    /// Replaces the rules of every database. Calls must not overlap, and the caller holds no lock.
    pub fn set_rules(&self, rules: &Arc<RuleSet>) {
        let has_rule = rules.all().iter().any(|rule| rule.options.is_pinned);
        self.pinned.has_rule.store(has_rule, Ordering::Relaxed);
        for number in 0..self.shards() {
            let mut shard = self.lock(number);
            shard.rules = Some(Arc::clone(rules));
            if has_rule {
                shard.published_pinned_bytes.get_or_insert(0);
            }
            for index in 0..shard.dbs.len() {
                shard.pass_rules(index);
            }
        }
        self.compression.follow_rules(rules);
    }

    /// Memory of the pinned keys in bytes, including copies. Each shard's part may be off by a KiB.
    pub fn pinned_bytes(&self) -> u64 {
        self.pinned
            .bytes
            .load(Ordering::Relaxed)
            .max(0)
            .cast_unsigned()
    }

    /// Whether pinned keys would exceed their share with `added_bytes` more. Without eviction they
    /// have no share.
    #[inline]
    pub fn fills_pinned_share(&self, added_bytes: usize) -> bool {
        self.pinned.has_rule.load(Ordering::Relaxed)
            && self.pinned_excess_bytes(added_bytes as u64) > 0
    }

    /// As [`Self::fills_pinned_share`], but with the tolerance for compression. Such a write must
    /// be refused.
    #[inline]
    pub fn exceeds_pinned_share(&self, added_bytes: usize) -> bool {
        self.pinned.has_rule.load(Ordering::Relaxed) && self.exceeds_share(added_bytes as u64, 0)
    }

    /// Whether pinned keys may grow by `bytes`. `earlier_bytes` is the growth of the transaction or
    /// script, if any, so far.
    #[inline]
    pub fn has_pinned_room(&self, bytes: usize, earlier_bytes: Option<usize>) -> bool {
        if !self.exceeds_pinned_share(bytes) {
            return true;
        }
        // A single command can fail without harm. Only a transaction or script gets some slack, so
        // that it can end.
        let budget = self.ledger.budget();
        earlier_bytes
            .is_some_and(|earlier_bytes| earlier_bytes + bytes <= budget.allowance() as usize)
            && !self.exceeds_share(bytes as u64, budget.last_eighth())
    }

    fn exceeds_share(&self, added_bytes: u64, slack_bytes: i64) -> bool {
        // The end of a sweep frees memory, so the work is checked before the bytes.
        let tolerated_bytes = if self.compression.has_work() {
            self.ledger.budget().allowance()
        } else {
            0
        };
        self.pinned_excess_bytes(added_bytes) > tolerated_bytes.max(slack_bytes)
    }

    /// Runs a part of the sweep, if there is one, for a write that
    /// [fills the share](Self::fills_pinned_share). The caller must hold no lock.
    pub fn sweep_for_pinned(&self, added_bytes: usize) {
        let excess_bytes = || self.pinned_excess_bytes(added_bytes as u64);
        let lock = |shard| self.try_lock_for(shard, BACKGROUND_LOCK_WAIT);
        self.hurry_sweep();
        self.sweep_for(0, slices_for(added_bytes), &excess_bytes, &lock);
    }

    /// The bytes of pinned keys above their share, with `added_bytes` more; 0 if they fit or have
    /// no share.
    fn pinned_excess_bytes(&self, added_bytes: u64) -> i64 {
        if !self.evicts() {
            return 0;
        }
        let share_bytes = self.ledger.budget().share().cast_unsigned();
        let excess_bytes = self
            .pinned_bytes()
            .saturating_add(added_bytes)
            .saturating_sub(share_bytes);
        i64::try_from(excess_bytes).unwrap_or(i64::MAX)
    }
}

impl Shard {
    /// Gives the database at an index of `dbs` the rules for its number.
    pub(crate) fn pass_rules(&mut self, index: usize) {
        if let (Some(rules), Some(db)) = (&self.rules, &mut self.dbs[index]) {
            let rules = rules.of_db(self.first_db + index);
            self.touched_dbs |= 1 << index;
            db.has_changed = true;
            db.eviction.set_rules(&db.table, rules);
            db.compressor.set_rules(rules);
        }
    }

    /// Corrects the total by the change of this shard's pinned bytes, unless that is small.
    #[inline(never)]
    pub(crate) fn publish_pinned_bytes(&mut self, total: &PinnedTotal) {
        let bytes = self
            .dbs()
            .map(|(_, db)| db.eviction.pinned_bytes())
            .sum::<usize>() as i64;
        let change = bytes - self.published_pinned_bytes.unwrap_or(0);
        if change.abs() >= UNPUBLISHED_BYTES_MAX || change != 0 && bytes == 0 {
            total.bytes.fetch_add(change, Ordering::Relaxed);
            self.published_pinned_bytes = Some(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::db::{ExpiryUpdate, NewString};
    use crate::eviction::tests::evict_all;
    use crate::key::ShardMap;
    use crate::keyspace::Keyspace;
    use larder_cache_policy::eviction_policy::Policy;
    use larder_cache_policy::prefix_rules::definition::parse_lines;
    use larder_cache_policy::prefix_rules::lookup::{Rule, RuleSet};

    const NOW_MS: u64 = 1_800_000_000_000;
    const KEYS: usize = 2000;

    fn set_rules(keyspace: &Keyspace, text: &str) -> Arc<RuleSet> {
        let rule = |(scope, options)| Rule {
            scope,
            options,
            is_configured: true,
            stats: Arc::default(),
        };
        let rules = Arc::new(RuleSet::new(
            parse_lines(text)
                .expect("rules")
                .into_iter()
                .map(rule)
                .collect(),
        ));
        keyspace.set_rules(&rules);
        rules
    }

    fn write(keyspace: &Keyspace, prefix: &str, value: &[u8]) {
        for number in 0..KEYS {
            let name = format!("{prefix}{number}");
            let key = keyspace.shard_map().key(name.as_bytes());
            let mut shard = keyspace.lock(0);
            let found = shard.db(0).find(&key, NOW_MS);
            let expiry = ExpiryUpdate::At(NOW_MS + 1000 + number as u64);
            shard
                .db(0)
                .set_string(
                    &key,
                    found,
                    NewString {
                        bytes: value,
                        raw: false,
                    },
                    expiry,
                    NOW_MS,
                )
                .expect("room");
        }
    }

    #[test]
    fn no_policy_evicts_a_key_while_its_rule_exists() {
        for policy in [
            Policy::AllkeysLru,
            Policy::AllkeysLfu,
            Policy::AllkeysRandom,
            Policy::VolatileLru,
            Policy::VolatileRandom,
            Policy::VolatileTtl,
        ] {
            let keyspace = Keyspace::new(ShardMap::seeded(0, 1), policy, 0, 1, NOW_MS);
            write(&keyspace, "old:", b"value");
            let rules = set_rules(&keyspace, "\"\" EVICT no\ncache:");
            write(&keyspace, "new:", b"value");
            write(&keyspace, "cache:", &[b'v'; 100]);
            write(&keyspace, "new:", &[b'v'; 1000]);
            assert_eq!(evict_all(&keyspace, 0), 2 * KEYS, "{policy:?}");
            assert_eq!(
                rules.all()[1].stats.unread_evictions.get(),
                KEYS as u64,
                "{policy:?}"
            );
            assert!(keyspace.pinned_bytes() > 1000 * KEYS as u64);
            set_rules(&keyspace, "old: EVICT no");
            assert_eq!(evict_all(&keyspace, 0), KEYS, "{policy:?}");
            assert!((20 * KEYS as u64..100 * KEYS as u64).contains(&keyspace.pinned_bytes()));
            drop(keyspace.lock(0).take_db(0));
            assert_eq!(keyspace.pinned_bytes(), 0);
        }
    }

    #[test]
    fn swapped_databases_get_the_rules_of_their_new_numbers() {
        let keyspace = Keyspace::new(ShardMap::seeded(0, 1), Policy::AllkeysLru, 0, 1, NOW_MS);
        set_rules(
            &keyspace,
            "a DB 0 EVICT no\nb DB 1 EVICT no\nc DB 1 EVICT no",
        );
        for prefix in ["a", "b", "c"] {
            write(&keyspace, prefix, b"value");
        }
        keyspace.lock(0).swap_dbs(0, 1, NOW_MS);
        assert_eq!(evict_all(&keyspace, 1), 2 * KEYS);
    }
}
