//! A pass over all shards that allocates the memory of objects and of arenas anew.
//!
//! The store does not know the slabs of the general allocator. Its caller decides when a pass is
//! needed, and for which size classes. A pass changes no entry, so it records no access, and
//! neither observers nor cursors notice it.

use std::collections::VecDeque;
use std::time::Duration;

use crate::keyspace::Keyspace;
use crate::memory::size_class::size_class;
use crate::value::relocator::{Relocator, WalkCursor};

/// The work under one hold of a shard's lock, in copied bytes. It takes less than a millisecond.
pub const STEP_BYTES: usize = 128 * 1024;

/// The progress of a pass.
#[derive(Debug)]
pub struct RelocationPass {
    classes: Vec<usize>,
    /// The unfinished shards, which take turns.
    walks: VecDeque<ShardWalk>,
    work_bytes: u64,
}

#[derive(Debug)]
struct ShardWalk {
    shard: usize,
    cursor: WalkCursor,
}

impl RelocationPass {
    /// Begins a pass that moves all allocations in the size classes of `sizes`, which must ascend.
    pub fn new(keyspace: &Keyspace, sizes: &[usize]) -> Self {
        let walks = (0..keyspace.shards()).map(|shard| ShardWalk {
            shard,
            cursor: WalkCursor::default(),
        });
        Self {
            classes: sizes.iter().copied().map(size_class).collect(),
            walks: walks.collect(),
            work_bytes: 0,
        }
    }

    pub fn is_finished(&self) -> bool {
        self.walks.is_empty()
    }

    /// The work so far. That of a whole pass is about the size of the data, or less.
    pub fn work_bytes(&self) -> u64 {
        self.work_bytes
    }

    /// Runs a step in the next shard that is free within `wait`. Returns false if there is none.
    /// The caller may hold locks.
    pub fn step(&mut self, keyspace: &Keyspace, wait: Duration) -> bool {
        for _ in 0..self.walks.len() {
            let Some(mut walk) = self.walks.pop_front() else {
                break;
            };
            let Some(mut shard) = keyspace.try_lock_for(walk.shard, wait) else {
                self.walks.push_back(walk);
                continue;
            };
            let mut relocator = Relocator::new(&self.classes, &mut walk.cursor, STEP_BYTES);
            let mut dbs: Vec<_> = shard.dbs_mut().collect();
            let outcome = relocator.each(dbs.len(), |relocator, at| {
                let db = &mut *dbs[at];
                let before_bytes = db.table.objects.bytes();
                let outcome = relocator.each(3, |relocator, part| match part {
                    0 => db.table.objects.relocate(relocator),
                    1 => db.table.arena.relocate(relocator),
                    _ => db.table.index.arena.relocate(relocator),
                });
                db.has_changed |= db.table.objects.bytes() != before_bytes;
                outcome
            });
            self.work_bytes += relocator.work_bytes() as u64;
            if outcome.is_err() {
                self.walks.push_back(walk);
            }
            return true;
        }
        false
    }
}

#[cfg(test)]
mod tests;
