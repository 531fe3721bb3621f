//! The locks of a shard: exclusive for nearly all commands, and shared for reads that change
//! nothing.

use std::ops::{Deref, DerefMut};
use std::thread::panicking;

use super::{Keyspace, SharedShard};
use crate::key_observers::invalidation::ModifiedKeys;
use crate::memory::object::Object;
use crate::memory::stats::MemoryUsage;
use crate::shard::Shard;
use larder_base::lock::{RwLockReadGuard, RwLockWriteGuard};

/// An exclusively locked shard. Its release publishes the shard's memory usage and drops removed
/// values.
#[derive(Debug)]
pub struct ShardGuard<'a> {
    pub(crate) keyspace: &'a Keyspace,
    pub(crate) shared: &'a SharedShard,
    shard: Option<RwLockWriteGuard<'a, Shard>>,
    number: usize,
    /// Correct the totals however small the difference is.
    pub(crate) exact: bool,
    /// The thread was already unwinding when it took the lock.
    was_panicking: bool,
}

impl<'a> ShardGuard<'a> {
    #[inline(always)]
    pub(crate) fn new(
        keyspace: &'a Keyspace,
        number: usize,
        shared: &'a SharedShard,
        shard: RwLockWriteGuard<'a, Shard>,
    ) -> Self {
        let was_panicking = panicking();
        Self {
            keyspace,
            shared,
            shard: Some(shard),
            number,
            exact: false,
            was_panicking,
        }
    }

    pub fn number(&self) -> usize {
        self.number
    }
}

impl Deref for ShardGuard<'_> {
    type Target = Shard;
    #[inline]
    fn deref(&self) -> &Shard {
        self.shard
            .as_deref()
            .expect("a guard holds its shard until its release")
    }
}

impl DerefMut for ShardGuard<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Shard {
        self.shard
            .as_deref_mut()
            .expect("a guard holds its shard until its release")
    }
}

impl Drop for ShardGuard<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        if panicking() && !self.was_panicking {
            self.clear_after_panic();
        }
        if self.exact || self.is_changed() {
            self.release_changed();
        } else {
            self.touched_dbs = 0;
        }
    }
}

impl ShardGuard<'_> {
    /// Publishes the shard's memory usage while it stays locked, and returns its growth in bytes.
    /// Removed values are dropped at once, because a script could replace them faster than the
    /// background thread drops them.
    pub fn publish_usage(&mut self) -> i64 {
        self.publish_growth(&mut Vec::new())
    }

    /// As [`Self::publish_usage`], but adds the removed values to `garbage`.
    pub(crate) fn publish_growth(&mut self, garbage: &mut Vec<Object>) -> i64 {
        if !self.is_changed() {
            return 0;
        }
        // The release must still announce the changes.
        self.exact = true;
        let delta = self.publish_changes(garbage);
        delta.bytes - delta.reusable
    }

    #[inline(always)]
    fn publish_changes(&mut self, garbage: &mut Vec<Object>) -> MemoryUsage {
        let delta = self.take_deltas(garbage);
        if std::mem::take(&mut self.needs_report) {
            self.keyspace.reports.renew(self.number, self);
        }
        self.keyspace.publish(self.shared, delta, self.exact);
        delta
    }

    /// Publishes the shard's memory usage, releases the lock and drops removed values.
    #[inline(never)]
    fn release_changed(&mut self) {
        let mut garbage = Vec::new();
        self.publish_changes(&mut garbage);
        if self.events_enabled && self.trim_events() {
            self.keyspace.shards_with_events.insert(self.number);
        }
        if self.has_log && self.has_news_for_replicas() {
            self.keyspace.log_signals.announce(self.number);
        }
        if self.modified_keys_enabled {
            let mut modified = ModifiedKeys::default();
            self.take_modified_keys(&mut modified);
            self.keyspace.pending_modified_keys.add(&mut modified);
        }
        self.touched_dbs = 0;
        self.shard = None;
        for object in garbage {
            self.keyspace.dropper.drop_object(object);
        }
    }
}

/// A shard that is locked for reading. Other readers may hold it at the same time.
#[derive(Debug)]
pub struct SharedGuard<'a> {
    shard: RwLockReadGuard<'a, Shard>,
    number: usize,
}

impl<'a> SharedGuard<'a> {
    #[inline]
    pub(crate) fn new(number: usize, shard: RwLockReadGuard<'a, Shard>) -> Self {
        Self { shard, number }
    }

    pub fn number(&self) -> usize {
        self.number
    }
}

impl Deref for SharedGuard<'_> {
    type Target = Shard;
    #[inline]
    fn deref(&self) -> &Shard {
        &self.shard
    }
}

#[cfg(test)]
mod tests {
    use std::ptr::from_ref;

    use crate::key::ShardMap;
    use crate::keyspace::Keyspace;
    use larder_cache_policy::eviction_policy::Policy;

    #[test]
    fn the_fields_of_every_command_share_the_cache_line_of_the_lock() {
        let keyspace = Keyspace::new(ShardMap::new(1), Policy::NoEviction, 0, 1, 0);
        let shard = keyspace.lock(1);
        let line = from_ref(shard.shared).addr();
        for address in [
            from_ref(&shard.touched_dbs).addr(),
            from_ref(&shard.dbs[0]).addr(),
        ] {
            assert!(address - line < 64, "{}", address - line);
        }
    }
}
