//! Recovery of a shard after a panic: all of its keys are removed before its lock is released.
//!
//! A command that panics under a shard's lock may leave index, queues and memory totals
//! inconsistent, and later commands would work on damaged data. The store is a cache, so the shard
//! starts over empty. The damaged databases are only dropped: reading them could panic again, and a
//! second panic ends the process.

use std::sync::atomic::Ordering;

use super::db::Db;
use super::keyspace::guard::ShardGuard;
use super::shard::Shard;
use crate::memory::stats::MemoryUsage;

impl ShardGuard<'_> {
    /// Empties the shard if any database was accessed mutably. Transactions, blocked clients,
    /// client-side caches and migrations see a flush. Call it where a panic was caught under the
    /// lock. A lock that a panic releases does this itself.
    #[cold]
    pub fn clear_after_panic(&mut self) {
        if self.touched_dbs == 0 && self.unpublished_usage == MemoryUsage::default() {
            return;
        }
        let shared = self.shared;
        let published = MemoryUsage {
            bytes: shared.used.load(Ordering::Relaxed),
            reusable: shared.reusable.load(Ordering::Relaxed),
        };
        let damaged = self.replace_databases();
        // The damaged databases may report wrong memory usage, so the published values are
        // subtracted.
        self.unpublished_usage = MemoryUsage::default() - published;
        self.exact = true;
        for db in damaged {
            self.keyspace.dropper.drop_db(db);
        }
        tracing::error!(
            shard = self.number(),
            "removed all keys of a shard after a panic during a write; please report the panic"
        );
    }
}

impl Shard {
    /// Replaces all databases with empty ones and returns the old ones.
    #[expect(
        clippy::vec_box,
        reason = "the shard holds boxes, and a damaged database is not copied"
    )]
    fn replace_databases(&mut self) -> Vec<Box<Db>> {
        let mut damaged = Vec::new();
        for number in 0..self.dbs.len() {
            let Some(mut taken) = self.dbs[number].take() else {
                continue;
            };
            self.note_dropped(&taken);
            self.removals = self.removals + taken.removals;
            self.allocate_tables(number);
            if let Some(observers) = taken.observers.take() {
                let db = self.db(number);
                db.adopt_observers(observers, None, 0);
                db.observers.note_loss();
            }
            damaged.push(taken);
        }
        damaged
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use crate::db::{ExpiryUpdate, NewString};
    use crate::key::ShardMap;
    use crate::keyspace::Keyspace;
    use larder_cache_policy::eviction_policy::Policy;

    const NOW_MS: u64 = 1_800_000_000_000;
    const DBS: usize = 2;

    fn keyspace() -> Keyspace {
        Keyspace::new(ShardMap::seeded(1, 1), Policy::AllkeysLru, 0, 1, NOW_MS)
    }

    fn set(keyspace: &Keyspace, db: usize, name: &[u8]) {
        let key = keyspace.shard_map().key(name);
        let mut shard = keyspace.lock(key.shard);
        let found = shard.db(db).find(&key, NOW_MS);
        let value = NewString {
            bytes: b"value",
            raw: false,
        };
        shard
            .db(db)
            .set_string(&key, found, value, ExpiryUpdate::At(NOW_MS + 1000), NOW_MS)
            .expect("room");
    }

    fn filled() -> Keyspace {
        let keyspace = keyspace();
        for number in 0..1000 {
            set(&keyspace, number % DBS, number.to_string().as_bytes());
        }
        keyspace
    }

    fn entries(keyspace: &Keyspace, shard: usize) -> usize {
        keyspace.lock(shard).dbs().map(|(_, db)| db.entries()).sum()
    }

    #[test]
    fn a_half_changed_shard_is_cleared_at_release() {
        let keyspace = filled();
        for shard in 0..keyspace.shards() {
            keyspace.lock(shard).set_modified_keys_enabled(true);
        }
        let key = keyspace.shard_map().key(b"17");
        let shard = key.shard;
        let db = 17 % DBS;
        let flag = Arc::new(AtomicBool::new(false));
        keyspace
            .lock(shard)
            .db(db)
            .observers_mut()
            .watch(b"17", Arc::clone(&flag));
        keyspace
            .lock(shard)
            .db(db)
            .observers_mut()
            .add_blocked_client(b"17");
        let others = entries(&keyspace, 1 - shard);
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            let (_untouched, mut guard) = match shard {
                0 => (None, keyspace.lock(0)),
                _ => (Some(keyspace.lock(0)), keyspace.lock(1)),
            };
            let found = guard.db(db).find(&key, NOW_MS).expect("it was stored");
            guard.db(db).table.arena.free(found.handle);
            panic!("the entry is free, and still in the index");
        }));
        assert!(outcome.is_err() && flag.load(Ordering::Relaxed));
        assert_eq!(
            (entries(&keyspace, shard), entries(&keyspace, 1 - shard)),
            (0, others)
        );
        assert!(
            keyspace.take_modified_keys().is_overflowed(),
            "any key may have changed"
        );
        let mut changed = Vec::new();
        keyspace.lock(shard).take_ready_keys(&mut changed);
        assert_eq!(changed, [(db, Box::from(&b"17"[..]))]);

        set(&keyspace, db, b"17");
        for number in 0..keyspace.shards() {
            let mut guard = keyspace.lock(number);
            for (_, db) in guard.dbs() {
                db.validate();
            }
            let used: usize = guard.dbs().map(|(_, db)| db.used_bytes()).sum();
            assert_eq!(
                keyspace.shards[number].used.load(Ordering::Relaxed),
                used as i64
            );
            guard.exact = true;
        }
        assert_eq!(
            keyspace.counted_bytes(),
            keyspace.used_bytes() - keyspace.reusable_bytes()
        );
    }

    #[test]
    fn a_panic_caught_under_the_lock_leaves_an_empty_shard() {
        let keyspace = filled();
        let mut guard = keyspace.lock(0);
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            guard.db(0).table.index.allocate_tables();
            panic!("like a command called by a script");
        }));
        guard.clear_after_panic();
        assert!(outcome.is_err() && guard.dbs().all(|(_, db)| db.entries() == 0));
        let used: usize = guard.dbs().map(|(_, db)| db.used_bytes()).sum();
        drop(guard);
        assert_eq!(keyspace.shards[0].used.load(Ordering::Relaxed), used as i64);
    }

    /// A connection dropped by an unwinding thread removes its watched keys, and must not clear the
    /// shard.
    #[test]
    fn a_lock_taken_during_unwinding_clears_nothing() {
        struct SetsKey<'a>(&'a Keyspace);
        impl Drop for SetsKey<'_> {
            fn drop(&mut self) {
                set(self.0, 0, b"late");
            }
        }
        let keyspace = filled();
        let before = keyspace.entries(0);
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            let _sets_key = SetsKey(&keyspace);
            panic!("no lock is held");
        }));
        assert!(outcome.is_err());
        assert_eq!(keyspace.entries(0), before + 1);
    }
}
