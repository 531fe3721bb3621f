//! The locks of several shards that a command holds.

use smallvec::SmallVec;

use crate::store::keyspace::{Keyspace, ShardGuard};

/// Guards in the ascending order of their shards, which is also the order of locking. So two commands cannot deadlock.
#[derive(Debug, Default)]
pub struct ShardGuards<'a> {
    guards: SmallVec<[ShardGuard<'a>; 4]>,
    /// One bit for each locked shard. The position of a guard is the number of lower bits.
    mask: u64,
}

impl<'a> ShardGuards<'a> {
    /// Locks the shards whose bits are set.
    pub fn lock(keyspace: &'a Keyspace, mask: u64) -> Self {
        Self { guards: keyspace.lock_set(mask), mask }
    }

    /// One bit for each locked shard.
    pub fn mask(&self) -> u64 {
        self.mask
    }

    /// Adds the guard of another shard, which was locked without waiting.
    pub fn insert(&mut self, guard: ShardGuard<'a>) {
        self.mask |= 1 << guard.number();
        self.guards.insert(self.position(guard.number()), guard);
    }

    /// The guard of a shard, if it is locked.
    pub fn get(&self, shard: usize) -> Option<&ShardGuard<'a>> {
        self.guards.get(self.position(shard)).filter(|guard| guard.number() == shard)
    }

    /// The guard of a shard, if it is locked.
    #[inline(never)]
    pub fn get_mut(&mut self, shard: usize) -> Option<&mut ShardGuard<'a>> {
        let position = self.position(shard);
        self.guards.get_mut(position).filter(|guard| guard.number() == shard)
    }

    /// All guards, in the order of their shards.
    pub fn all_mut(&mut self) -> &mut [ShardGuard<'a>] {
        &mut self.guards
    }

    fn position(&self, shard: usize) -> usize {
        (self.mask & ((1 << shard) - 1)).count_ones() as usize
    }
}
