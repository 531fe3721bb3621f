//! The locks of the shards that a command holds.

use smallvec::SmallVec;

use crate::store::keyspace::Keyspace;
use crate::store::shard::Shard;
use crate::store::shard::guard::{ShardGuard, SharedGuard};
use crate::store::shard::set::ShardSet;

/// The lock of one shard.
#[derive(Debug)]
pub enum ShardLock<'a> {
    Exclusive(ShardGuard<'a>),
    /// The command reads only [hot keys](crate::command::dispatch::locks::hot_reads) there.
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
    pub fn shard(&self) -> &Shard {
        match self {
            Self::Exclusive(guard) => guard,
            Self::Shared(guard) => guard,
        }
    }
}

/// Locks in the ascending order of their shards, which is also the order of locking. So two commands cannot deadlock.
#[derive(Debug, Default)]
pub enum LockedShards<'a> {
    #[default]
    None,
    One(ShardLock<'a>),
    Many(SmallVec<[ShardLock<'a>; 4]>),
}

impl<'a> LockedShards<'a> {
    /// Locks some shards. Those that are also in `shared` get a shared lock.
    pub fn lock(keyspace: &'a Keyspace, shards: ShardSet, shared: ShardSet) -> Self {
        let mut locks = SmallVec::with_capacity(shards.into_iter().count());
        for shard in shards {
            locks.push(if shared.contains(shard) {
                ShardLock::Shared(keyspace.lock_shared(shard))
            } else {
                ShardLock::Exclusive(keyspace.lock(shard))
            });
        }
        if locks.is_empty() { Self::None } else { Self::Many(locks) }
    }

    /// The locked shards.
    pub fn shards(&self) -> ShardSet {
        self.all().iter().map(ShardLock::number).collect()
    }

    /// Adds the guard of another shard, which was locked without waiting.
    pub fn insert(&mut self, guard: ShardGuard<'a>) {
        let mut locks = match std::mem::take(self) {
            Self::None => SmallVec::new(),
            Self::One(lock) => SmallVec::from_iter([lock]),
            Self::Many(locks) => locks,
        };
        let position = locks.partition_point(|lock| lock.number() < guard.number());
        locks.insert(position, ShardLock::Exclusive(guard));
        *self = Self::Many(locks);
    }

    /// The lock of a shard, if it is held.
    #[inline(always)]
    pub fn get(&self, shard: usize) -> Option<&ShardLock<'a>> {
        match self {
            Self::One(lock) if lock.number() == shard => Some(lock),
            Self::Many(locks) => locks.get(position(locks, shard)),
            _ => None,
        }
    }

    /// As [`Self::get`], for changes.
    #[inline(always)]
    pub fn get_mut(&mut self, shard: usize) -> Option<&mut ShardLock<'a>> {
        match self {
            Self::One(lock) if lock.number() == shard => Some(lock),
            Self::Many(locks) => {
                let position = position(locks, shard);
                locks.get_mut(position)
            }
            _ => None,
        }
    }

    /// The guards of the exclusively locked shards, which are the only ones that the command can have changed.
    pub fn exclusive(&mut self) -> impl Iterator<Item = &mut ShardGuard<'a>> {
        let locks = match self {
            Self::None => &mut [],
            Self::One(lock) => std::slice::from_mut(lock),
            Self::Many(locks) => locks.as_mut_slice(),
        };
        locks.iter_mut().filter_map(|lock| match lock {
            ShardLock::Exclusive(guard) => Some(guard),
            ShardLock::Shared(_) => None,
        })
    }

    fn all(&self) -> &[ShardLock<'a>] {
        match self {
            Self::None => &[],
            Self::One(lock) => std::slice::from_ref(lock),
            Self::Many(locks) => locks,
        }
    }
}

/// The position of a shard's lock, or one behind all locks.
#[inline(never)]
fn position(locks: &[ShardLock<'_>], shard: usize) -> usize {
    locks.binary_search_by_key(&shard, ShardLock::number).unwrap_or(locks.len())
}
