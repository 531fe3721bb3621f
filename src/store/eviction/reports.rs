//! Each shard publishes a *report* with the bounds and sizes of its queues, for the
//! [search](super::search). A reported bound may be too low, which costs the search one needless
//! lock.
//!
//! A shard keeps such a report of each of its databases, too. So eviction reads only the databases
//! that have changed, and those that it evicts from.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use super::queue::NO_RANK;
use super::report_tree::{QUEUES, Report, ReportTree, place};
use super::sampling::Pool;
use crate::entry::Queue;
use crate::shard::Shard;
use larder_base::limits::DATABASES_MAX;
use larder_base::lock::Mutex;
use larder_cache_policy::eviction_policy::Policy;

/// What the search knows of the shards without their locks.
#[derive(Debug)]
pub(crate) struct Reports {
    trees: [ReportTree; QUEUES.len()],
    pub(super) is_lfu: AtomicBool,
    pub(super) draws_keys: AtomicBool,
    /// Seeds the draws of shards.
    pub(super) draws: AtomicU64,
    /// No other lock is taken under this one.
    pub(super) pool: Mutex<Pool>,
}

impl Reports {
    pub(crate) fn new(shards: usize, policy: Policy) -> Self {
        Self {
            trees: QUEUES.map(|_| ReportTree::new(shards)),
            is_lfu: policy.is_lfu().into(),
            draws_keys: policy.draws_keys().into(),
            draws: AtomicU64::new(0),
            pool: Mutex::default(),
        }
    }

    pub(crate) fn set_policy(&self, policy: Policy) {
        self.is_lfu.store(policy.is_lfu(), Relaxed);
        self.draws_keys.store(policy.draws_keys(), Relaxed);
    }

    #[inline]
    pub(super) fn of(&self, queue: Queue) -> &ReportTree {
        &self.trees[place(queue)]
    }

    /// Publishes the present state of a shard.
    #[inline(never)]
    pub(crate) fn renew(&self, number: usize, shard: &mut Shard) {
        shard.unreported_dbs |= shard.touched_dbs;
        shard.renew_db_reports();
        for (tree, reports) in self.trees.iter().zip(&shard.db_reports.0) {
            tree.set(
                number,
                reports.iter().copied().fold(Report::EMPTY, Report::merge),
            );
        }
    }
}

impl Shard {
    /// Renews the reports of the databases that may have changed since their last one.
    #[inline]
    pub(super) fn renew_db_reports(&mut self) {
        let mut changed = std::mem::take(&mut self.unreported_dbs);
        while changed != 0 {
            let index = changed.trailing_zeros() as usize % DATABASES_MAX;
            changed &= changed - 1;

            for queue in QUEUES {
                let report = self.dbs[index].as_ref().map_or(Report::EMPTY, |db| {
                    let bound = db.eviction.bound(queue);
                    // A queue that is empty until its rebuild can be drawn, too.
                    let bytes = db.eviction.queued_bytes(queue) + usize::from(bound != NO_RANK);
                    Report { bound, bytes }
                });
                self.db_reports.0[place(queue)][index] = report;
            }
        }
    }
}
