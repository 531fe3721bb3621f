//! Pinned keys: those that the policy keeps, and those with the rule `EVICT no`.
//!
//! The header of a pinned entry names [`Queue::Pinned`](crate::entry::Queue), which only counts
//! bytes. After a change of the rules or the policy, the queue rebuild corrects the headers, and
//! with them the count. Pinned keys may fill all of `maxmemory`.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use crate::keyspace::Keyspace;
use crate::shard::Shard;
use larder_cache_policy::prefix_rules::lookup::RuleSet;

impl Keyspace {
    /// Replaces the rules of every database. Calls must not overlap, and the caller holds no lock.
    pub fn set_rules(&self, rules: &Arc<RuleSet>) {
        for number in 0..self.shards() {
            let mut shard = self.lock(number);
            shard.rules = Some(Arc::clone(rules));
            for index in 0..shard.dbs.len() {
                shard.pass_rules(index);
            }
        }
        self.compression.follow_rules(rules);
    }

    /// Memory of the pinned keys in bytes, including copies, at the last maintenance of each shard.
    pub fn pinned_bytes(&self) -> u64 {
        self.pinned_bytes.load(Ordering::Relaxed).cast_unsigned()
    }

    /// Whether the memory is full, and no key may be evicted.
    pub fn refuses_writes(&self) -> bool {
        let budget = self.ledger.budget();
        if !self.evicts() {
            return budget.excess() > 0;
        }
        // Under these policies, the write that would pass the limit is refused already.
        budget.is_at_level() && !self.has_victim() && self.ledger.evictable_copies() == 0
    }

    /// Whether eviction can free a good part of a full memory. Otherwise writes may soon be
    /// refused.
    pub fn has_keys_to_spare(&self) -> bool {
        let budget = self.ledger.budget();
        self.evicts() && self.pinned_bytes().cast_signed() < budget.pinned_warning()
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

    /// Corrects the total by the change of this shard's pinned bytes.
    pub(crate) fn publish_pinned_bytes(&mut self, total: &AtomicI64) {
        let of_dbs = self.dbs().map(|(_, db)| db.eviction.pinned_bytes());
        let bytes = of_dbs.sum::<usize>() as i64;
        let earlier = std::mem::replace(&mut self.published_pinned_bytes, bytes);
        if bytes != earlier {
            total.fetch_add(bytes - earlier, Ordering::Relaxed);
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

    fn pinned_bytes(keyspace: &Keyspace) -> u64 {
        keyspace.maintain(0, NOW_MS, false);
        keyspace.pinned_bytes()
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
            Policy::VolatileOrStringLru,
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
            assert!(pinned_bytes(&keyspace) > 1000 * KEYS as u64);
            set_rules(&keyspace, "old: EVICT no");
            assert_eq!(evict_all(&keyspace, 0), KEYS, "{policy:?}");
            assert!((20 * KEYS as u64..100 * KEYS as u64).contains(&pinned_bytes(&keyspace)));
            drop(keyspace.lock(0).take_db(0));
            assert_eq!(pinned_bytes(&keyspace), 0);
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
