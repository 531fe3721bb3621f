//! The locks of the shards that a command holds.

use std::cell::Cell;

use larder_store::keyspace::Keyspace;
use larder_store::keyspace::guard::{ShardGuard, SharedGuard};
use larder_store::shard::Shard;
use larder_store::shard_set::ShardSet;

/// Positions that [`LockedShards`] remembers. With more shards, some locks must be searched.
const POSITIONS_MAX: usize = 32;

thread_local! {
    /// The empty list of this thread's last command with several locks. The next one so allocates
    /// nothing.
    static SPARE_LIST: Cell<Vec<ShardLock<'static>>> = const { Cell::new(Vec::new()) };
}

/// The lock of one shard.
#[derive(Debug)]
pub(crate) enum ShardLock<'a> {
    Exclusive(ShardGuard<'a>),
    /// The command reads only [hot keys](crate::dispatch::locks::hot_reads) there.
    Shared(SharedGuard<'a>),
}

impl ShardLock<'_> {
    #[inline(always)]
    fn number(&self) -> usize {
        match self {
            Self::Exclusive(guard) => guard.number(),
            Self::Shared(guard) => guard.number(),
        }
    }

    /// The shard, for reading.
    #[inline(always)]
    pub(crate) fn shard(&self) -> &Shard {
        match self {
            Self::Exclusive(guard) => guard,
            Self::Shared(guard) => guard,
        }
    }
}

/// The locks of a command: that of its only key, or a list.
#[derive(Debug, Default)]
pub(crate) struct LockedShards<'a> {
    only: Option<ShardLock<'a>>,
    /// In the ascending order of their shards, which is also the order of locking. So two commands
    /// cannot deadlock. An empty list has no allocation.
    list: Vec<ShardLock<'a>>,
    /// The probable position of a shard's lock in the list, by the remainder of the shard's number.
    positions: [u8; POSITIONS_MAX],
}

impl<'a> LockedShards<'a> {
    /// Takes over the lock of a command that holds none yet.
    #[inline(always)]
    pub(crate) fn hold(&mut self, lock: ShardLock<'a>) {
        debug_assert!(self.is_empty());
        self.only = Some(lock);
    }

    /// Locks some shards, after the release of all present locks. Those that are also in `shared`
    /// get a shared lock.
    pub(crate) fn lock(&mut self, keyspace: &'a Keyspace, shards: ShardSet, shared: ShardSet) {
        self.release();
        if shards.is_empty() {
            return;
        }
        self.list = SPARE_LIST.take();
        for shard in shards {
            self.positions[shard % POSITIONS_MAX] = self.list.len() as u8;
            self.list.push(if shared.contains(shard) {
                ShardLock::Shared(keyspace.lock_shared(shard))
            } else {
                ShardLock::Exclusive(keyspace.lock(shard))
            });
        }
    }

    /// Releases all locks.
    #[inline(always)]
    pub(crate) fn release(&mut self) {
        self.only = None;
        if !self.list.is_empty() {
            self.release_list();
        }
    }

    #[inline(never)]
    fn release_list(&mut self) {
        self.list.clear();
        // Collecting the items of a vector keeps its allocation, and here ends the lifetime in its
        // type.
        SPARE_LIST.set(
            std::mem::take(&mut self.list)
                .into_iter()
                .map_while(|_| None)
                .collect(),
        );
    }

    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.only.is_none() && self.list.is_empty()
    }

    /// The locked shards.
    pub(crate) fn shards(&self) -> ShardSet {
        self.only
            .iter()
            .chain(&self.list)
            .map(ShardLock::number)
            .collect()
    }

    /// Adds the guard of another shard, which was locked without waiting.
    pub(crate) fn insert(&mut self, guard: ShardGuard<'a>) {
        if self.list.is_empty() {
            self.list = SPARE_LIST.take();
            self.list.extend(self.only.take());
        }
        let position = self
            .list
            .partition_point(|lock| lock.number() < guard.number());
        self.list.insert(position, ShardLock::Exclusive(guard));
    }

    /// The lock of a shard, if it is held.
    #[inline(always)]
    pub(crate) fn get(&self, shard: usize) -> Option<&ShardLock<'a>> {
        match &self.only {
            Some(lock) => (lock.number() == shard).then_some(lock),
            None => self.list.get(self.position(shard)),
        }
    }

    /// As [`Self::get`], for changes.
    #[inline(always)]
    pub(crate) fn get_mut(&mut self, shard: usize) -> Option<&mut ShardLock<'a>> {
        if self.only.is_some() {
            return self.only.as_mut().filter(|lock| lock.number() == shard);
        }
        let position = self.position(shard);
        self.list.get_mut(position)
    }

    /// The guards of the exclusively locked shards, which are the only ones that the command can
    /// have changed.
    pub(crate) fn exclusive(&mut self) -> impl Iterator<Item = &mut ShardGuard<'a>> {
        self.only
            .iter_mut()
            .chain(&mut self.list)
            .filter_map(|lock| match lock {
                ShardLock::Exclusive(guard) => Some(guard),
                ShardLock::Shared(_) => None,
            })
    }

    /// The position of a shard's lock in the list, or the length of the list.
    #[inline(always)]
    fn position(&self, shard: usize) -> usize {
        let probable = usize::from(self.positions[shard % POSITIONS_MAX]);
        if self
            .list
            .get(probable)
            .is_some_and(|lock| lock.number() == shard)
        {
            probable
        } else {
            self.search(shard)
        }
    }

    #[inline(never)]
    fn search(&self, shard: usize) -> usize {
        self.list
            .binary_search_by_key(&shard, ShardLock::number)
            .unwrap_or(self.list.len())
    }
}
