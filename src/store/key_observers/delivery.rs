//! Delivery of keyspace events and modified keys. Commands take them from their shards. A
//! background task takes what other background work leaves there (events) or in the keyspace
//! (modified keys).

use crate::db::Db;
use crate::key_observers::events::ShardEvent;
use crate::key_observers::invalidation::ModifiedKeys;
use crate::keyspace::Keyspace;
use crate::shard::Shard;
use crate::shard_set::ShardSet;

impl Shard {
    /// Enables or disables the recording of events.
    fn set_events_enabled(&mut self, on: bool) {
        self.events_enabled = on;
        for db in self.dbs_mut() {
            db.observers_mut().set_events_enabled(on);
        }
    }

    /// Takes the recorded events with their database numbers.
    pub fn take_events(&mut self) -> Vec<ShardEvent> {
        let events_of = |(number, db): (usize, &mut Option<Box<Db>>)| {
            let events = db
                .as_mut()
                .map_or_else(Vec::new, |db| db.observers.take_events());
            events.into_iter().map(move |(kind, key)| ShardEvent {
                db: number,
                kind,
                key,
            })
        };
        (self.first_db..)
            .zip(&mut self.dbs)
            .flat_map(events_of)
            .collect()
    }

    /// Limits the events that wait for the next command or background task. Returns whether there
    /// are any.
    pub(crate) fn trim_events(&mut self) -> bool {
        let mut has_events = false;
        for db in self.dbs.iter_mut().flatten() {
            has_events |= db.observers.trim_events();
        }
        has_events
    }

    /// Enables or disables the recording of modified keys.
    pub fn set_modified_keys_enabled(&mut self, on: bool) {
        if self.modified_keys_enabled != on {
            self.modified_keys_enabled = on;
            for db in self.dbs_mut() {
                db.observers_mut().set_modified_keys_enabled(on);
            }
        }
    }

    /// Moves the keys modified since the lock was taken into `into`. All databases share one list,
    /// as in Redis.
    #[inline]
    pub fn take_modified_keys(&mut self, into: &mut ModifiedKeys) {
        let mut touched = if self.modified_keys_enabled {
            self.touched_dbs
        } else {
            0
        };
        while touched != 0 {
            let number = touched.trailing_zeros() as usize;
            touched &= touched - 1;
            if let Some(Some(db)) = self.dbs.get_mut(number) {
                db.observers.take_modified_keys(into);
            }
        }
    }
}

impl Keyspace {
    /// Enables or disables the recording of events.
    pub fn set_events_enabled(&self, on: bool) {
        for number in 0..self.shards() {
            self.lock(number).set_events_enabled(on);
        }
    }

    /// Takes the shards with events of background work.
    pub fn take_shards_with_events(&self) -> ShardSet {
        self.shards_with_events.take(ShardSet::ALL)
    }

    /// Whether a shard has events of background work.
    #[inline]
    pub fn has_events(&self) -> bool {
        !self.shards_with_events.load().is_empty()
    }

    /// Takes the modified keys that were not taken under a shard's lock.
    pub fn take_modified_keys(&self) -> ModifiedKeys {
        self.pending_modified_keys.take()
    }

    /// Whether such keys are queued.
    #[inline]
    pub fn has_modified_keys(&self) -> bool {
        self.pending_modified_keys.is_pending()
    }
}
