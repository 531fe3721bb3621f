//! The backlog of a share: seals the logs of its shards, releases the changesets that all replicas
//! have, and bounds the others.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::share::Share;
use crate::task_yield::LOCK_WAIT;
use larder_store::keyspace::guard::ShardGuard;
use larder_store::replication::changeset::ChangesetNumber;
use larder_store::shard_set::ShardSet;

/// Replicas lag once the backlog exceeds its bound divided by this, because a bulk load can fill it
/// within milliseconds.
const LAGGING_BACKLOG_DIVISOR: usize = 4;
/// Wait for a shard that has been locked for long. Each retry keeps the worker for this time.
const RETRY_WAIT: Duration = Duration::from_micros(20);

/// The sealed changesets that the log of one shard keeps.
#[derive(Clone, Copy, Default)]
pub(super) struct Backlog {
    /// The earlier changesets are released.
    first: ChangesetNumber,
    bytes: usize,
}

/// Shards whose work a turn has left.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeftShards {
    /// Shards with a long atomic batch. Continue after the other tasks have run.
    pub(crate) unfinished: ShardSet,
    /// Shards that a script has reserved, or that a long command has locked. Try again later.
    pub(crate) locked: ShardSet,
    /// Shards with a large collection to encode. Seal them on another thread, and then here.
    pub(crate) long: ShardSet,
}

impl Share {
    /// Seals the changes of these shards, and their reads if `has_reads`.
    pub(crate) fn seal(&mut self, shards: ShardSet, has_reads: bool, left: &mut LeftShards) {
        let keyspace = &self.hub.keyspace;
        for shard in shards {
            // Waiting for one shard would delay all clients of this worker. In a reserved shard a
            // script is under way, and a changeset would end in the middle of its changes.
            let is_retry = left.locked.contains(shard);
            let wait = if is_retry { RETRY_WAIT } else { LOCK_WAIT };
            let guard = keyspace.try_lock_for(shard, wait);
            let Some(mut guard) = guard.filter(|_| !keyspace.is_reserved(shard)) else {
                left.locked.insert(shard);
                continue;
            };
            left.locked.remove(shard);

            if has_reads {
                guard.log_accesses();
            }
            if guard.is_slow_to_seal() {
                left.long.insert(shard);
            } else if guard.seal().is_some_and(|changeset| !changeset.ends_batch) {
                left.unfinished.insert(shard);
            }

            // Another thread may have sealed changesets, and the log may have dropped its changes.
            if let Some(open) = guard.open_changeset()
                && open > self.first_unsealed[shard]
            {
                self.first_unsealed[shard] = open;
                self.unreleased.insert(shard);
                self.has_sealed = true;
            }
            self.totals.count_backlog(&mut self.backlogs[shard], &guard);
        }
    }

    /// Records that a shard logs further slots from the changeset `first` on.
    pub(super) fn note_logged(&mut self, shard: usize, first: ChangesetNumber) {
        // Another thread may have sealed the earlier changesets just now.
        self.first_unsealed[shard] = self.first_unsealed[shard].max(first);
        self.unreleased.insert(shard);
        self.wake_worker();
    }

    /// Releases the changesets that no replica needs any more.
    pub(crate) fn trim_backlogs(&mut self, left: &mut LeftShards) {
        for shard in self.unreleased.without(left.locked) {
            let end = self.first_unsealed[shard];
            let needed = self.first_needed(shard).min().unwrap_or(end);
            if needed > self.backlogs[shard].first && !self.release_before(shard, needed) {
                left.locked.insert(shard);
            } else if needed >= end {
                self.unreleased.remove(shard);
            }
        }

        self.bound_backlog();
        self.update_lagging();
    }

    /// For each stream with slots in a shard, the first changeset that it may still need.
    fn first_needed(&self, shard: usize) -> impl Iterator<Item = ChangesetNumber> {
        self.streams()
            .filter_map(move |stream| stream.first_needed(shard))
    }

    /// Drops the changesets of a shard before this one. Returns false if the shard is locked.
    fn release_before(&mut self, shard: usize, changeset: ChangesetNumber) -> bool {
        let Some(mut guard) = self.hub.keyspace.try_lock_for(shard, LOCK_WAIT) else {
            return false;
        };
        guard.release_changesets(changeset);

        let backlog = &mut self.backlogs[shard];
        backlog.first = backlog.first.max(changeset);
        self.totals.count_backlog(backlog, &guard);
        true
    }

    /// If the backlog of the node is too long, the shard with the largest one drops the changesets
    /// that only its slowest replica needs. That replica loses its copies, and the others keep
    /// theirs.
    fn bound_backlog(&mut self) {
        let total_bytes = self.totals.backlog_bytes.load(Ordering::Relaxed);
        if total_bytes <= self.hub.keyspace.backlog_bytes_max() {
            return;
        }

        let bytes_of = |shard: &usize| self.backlogs[*shard].bytes;
        let Some(shard) = self.unreleased.into_iter().max_by_key(bytes_of) else {
            return;
        };
        // The largest one is at least the mean. So a smaller one means that another share has the
        // fault, and the replicas here may have kept up.
        if bytes_of(&shard) < total_bytes / self.backlogs.len() {
            return;
        }

        let slowest = self.first_needed(shard).min();
        let others = self
            .first_needed(shard)
            .filter(|first| Some(*first) > slowest);
        let kept = others.min().unwrap_or(self.first_unsealed[shard]);
        self.release_before(shard, kept);
    }

    /// Makes SETs of new keys wait while a replica that counts lags, or has lost its copy.
    fn update_lagging(&mut self) {
        let now = self.hub.clock.mono_time();
        self.history.record(&self.first_unsealed, now);
        let due = self.history.due_changesets(now);
        let is_backlog_long = self.totals.backlog_bytes.load(Ordering::Relaxed)
            > self.hub.keyspace.backlog_bytes_max() / LAGGING_BACKLOG_DIVISOR;

        // A replica that is still receiving its first copy does not count, and must not slow the
        // clients.
        let mut counted = self.streams().filter(|stream| stream.is_counted());
        let lags = counted.any(|stream| {
            is_backlog_long || stream.lacks_slots() || !stream.has_applied(self.unreleased, due)
        });
        drop(counted);

        // Without a log, there is no position for which a write could wait.
        self.is_lagging = lags && self.totals.has_logs.load(Ordering::Relaxed);
        self.hub
            .replication
            .set_lagging(self.number, self.is_lagging);
    }
}

impl super::Totals {
    /// Takes the present length of a shard's backlog.
    fn count_backlog(&self, backlog: &mut Backlog, shard: &ShardGuard<'_>) {
        let bytes = shard.backlog_bytes();
        // All workers read the total, so it is written only for a change.
        if bytes != backlog.bytes {
            let growth = bytes.wrapping_sub(backlog.bytes);
            self.backlog_bytes.fetch_add(growth, Ordering::Relaxed);
            backlog.bytes = bytes;
        }
    }
}
