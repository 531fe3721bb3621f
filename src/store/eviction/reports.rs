//! Each shard publishes a *report* with the bounds and sizes of its queues, for the
//! [search](super::search). A reported bound may be too low, which costs the search one needless
//! lock.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use super::policy::Policy;
use super::queue::{NO_RANK, Rank};
use crate::entry::Queue;
use crate::shard::Shard;

/// A reported size may be off by the true one divided by this, which saves writes to shared memory.
const SIZE_ERROR_DIVISOR: usize = 64;

/// What the search knows of the shards without their locks.
#[derive(Debug)]
pub(crate) struct Reports {
    /// By shard.
    small: Box<[Report]>,
    main: Box<[Report]>,
    pub(super) is_lfu: AtomicBool,
    pub(super) is_random: AtomicBool,
    /// Seeds the draws of shards.
    pub(super) draws: AtomicU64,
}

/// One queue in all databases of a shard. Only the holder of the shard's lock writes it.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) bound: AtomicU64,
    pub(super) bytes: AtomicUsize,
}

impl Report {
    #[inline]
    fn renew(&self, bound: Rank, bytes: usize) {
        if self.bound.load(Relaxed) != bound {
            self.bound.store(bound, Relaxed);
        }
        if self.bytes.load(Relaxed).abs_diff(bytes) > bytes / SIZE_ERROR_DIVISOR {
            self.bytes.store(bytes, Relaxed);
        }
    }
}

impl Reports {
    pub(crate) fn new(shards: usize, policy: Policy) -> Self {
        let reports = || {
            (0..shards)
                .map(|_| Report {
                    bound: NO_RANK.into(),
                    bytes: 0.into(),
                })
                .collect()
        };
        Self {
            small: reports(),
            main: reports(),
            is_lfu: policy.is_lfu().into(),
            is_random: policy.is_random().into(),
            draws: AtomicU64::new(0),
        }
    }

    pub(crate) fn set_policy(&self, policy: Policy) {
        self.is_lfu.store(policy.is_lfu(), Relaxed);
        self.is_random.store(policy.is_random(), Relaxed);
    }

    #[inline]
    pub(super) fn of(&self, queue: Queue) -> &[Report] {
        if queue == Queue::Main {
            &self.main
        } else {
            &self.small
        }
    }

    /// Publishes the present state of a shard.
    #[inline(never)]
    pub(crate) fn renew(&self, number: usize, shard: &Shard) {
        const QUEUES: [Queue; 2] = [Queue::Small, Queue::Main];
        let mut bounds = [NO_RANK; 2];
        let mut bytes = [0; 2];
        for db in shard.dbs.iter().flatten() {
            for (at, queue) in QUEUES.into_iter().enumerate() {
                bounds[at] = bounds[at].min(db.eviction.bound(queue));
                bytes[at] += db.eviction.queued_bytes(queue);
            }
        }

        for (at, queue) in QUEUES.into_iter().enumerate() {
            self.of(queue)[number].renew(bounds[at], bytes[at]);
        }
    }
}
