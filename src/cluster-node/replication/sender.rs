//! Sender: the task with which a worker replicates its share of the shards.
//!
//! It seals the logs, encrypts and sends their changesets, and reads the acknowledgements, all on
//! the worker's thread. A change of a log wakes it, and a reply that waits for a replica hurries
//! it. It runs behind the connections that are ready, so all their writes share a message.
//!
//! Changes for which no reply waits leave at most once in `GATHER`, and reads once a second.
//!
//! The task must never keep its worker. It waits for no socket, and for a lock only briefly, except
//! in the rare repair of a key that a replica has lost. A turn sends a few messages to each
//! replica, and another thread encodes large collections.

use std::future::poll_fn;
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Sleep, sleep};

use crate::node::Node;
use crate::replication::primary::LeftShards;
use crate::replication::primary::share::{RESTING_CHECK, Share};
use crate::task_yield::LOCK_WAIT;
use larder_base::clock::MonoTime;
use larder_store::keyspace::Keyspace;
use larder_store::shard_set::ShardSet;

/// Shortest time between two changesets if no reply waits for them. A longer time spreads the fixed
/// cost of a message over more writes, but a crash loses more of them.
const GATHER: Duration = Duration::from_millis(3);
/// Time between two changesets with the reads, which replicas need for the order of eviction. It is
/// shorter than [`RESTING_CHECK`], so that each check of a share at rest sends them.
const READS_PERIOD: Duration = RESTING_CHECK.saturating_sub(Duration::from_millis(100));
/// Full messages for each replica in one turn. They keep the worker for about a millisecond.
const MESSAGES_PER_TURN: usize = 16;

/// Replicates the share of a worker, if it has one.
pub(crate) async fn send_changes(node: Arc<Node>, worker: usize) {
    if worker >= node.streams().share_count() {
        return;
    }

    let keyspace = &node.hub().keyspace;
    let is_own = |shard: &usize| keyspace.log_signals.reader_of(*shard) == worker;
    let shards: ShardSet = (0..keyspace.shards()).filter(is_own).collect();
    let mut sender = Sender {
        node: &node,
        number: worker,
        shards,
        is_new: true,
        // An earlier thread of this worker may have left any shard unsealed.
        left: LeftShards {
            unfinished: shards,
            ..LeftShards::default()
        },
        long_seal: None,
        pause: None,
        next_check: None,
        sealed_at: MonoTime::ZERO,
        reads_sealed_at: MonoTime::ZERO,
        payload: Vec::new(),
    };

    loop {
        poll_fn(|cx| sender.turn(cx)).await;
        // The runtime polls the sockets, and serves the clients.
        yield_now().await;
    }
}

struct Sender<'a> {
    node: &'a Node,
    /// The number of the worker, and of its share.
    number: usize,
    shards: ShardSet,
    /// It has had no turn yet.
    is_new: bool,
    left: LeftShards,
    long_seal: Option<LongSeal>,
    /// Runs while changes gather, or a lock is taken.
    pause: Option<Pin<Box<Sleep>>>,
    next_check: Option<Check>,
    sealed_at: MonoTime,
    reads_sealed_at: MonoTime,
    payload: Vec<u8>,
}

/// Shards that another thread seals.
struct LongSeal {
    shards: ShardSet,
    task: JoinHandle<()>,
}

struct Check {
    period: Duration,
    timer: Pin<Box<Sleep>>,
}

impl Sender<'_> {
    /// Does the work that is due. Is ready if more is left; otherwise the task is woken for it.
    fn turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let signals = &self.node.hub().keyspace.log_signals;
        let signal = signals.of_reader(self.number);
        if self.is_new {
            signal.register(cx.waker());
        }

        let has_paused = self.pause.take_if(|pause| is_over(pause, cx)).is_some();
        let Some(mut share) = self.node.streams().try_lock_share(self.number) else {
            return self.pause_for(LOCK_WAIT, cx);
        };
        if take(&mut self.is_new) {
            share.move_links();
        }

        // Acknowledgements come first, because they make room for messages, and because the check
        // must not miss one that has arrived.
        let mut has_more = share.receive(cx);
        let check = self
            .next_check
            .take_if(|check| is_over(&mut check.timer, cx));
        if check.is_some() {
            share.check();
        }

        let now = self.node.clock().mono_time();
        let has_reads = check.is_some() && now >= self.reads_sealed_at + READS_PERIOD;
        let mut shards = take(&mut self.left.unfinished) | self.finish_long_seal(cx);
        if has_reads {
            self.reads_sealed_at = now;
            self.payload = Vec::new();
            shards |= self.shards;
        }

        let has_gathered = has_paused || now >= self.sealed_at + GATHER;
        if signal.is_urgent() || signal.has_changes() && (has_gathered || has_reads) {
            self.sealed_at = now;
            shards |= signal.take_changed();
        }
        if has_paused {
            shards |= self.left.locked;
        }
        self.seal(&mut share, shards, has_reads);

        has_more |=
            (0..MESSAGES_PER_TURN).all(|_| share.send(cx, &mut self.payload, &mut self.left));
        share.publish_progress();
        share.trim_backlogs(&mut self.left);
        has_more |= self.plan_check(&mut share, cx);
        drop(share);

        if has_more || !self.left.unfinished.is_empty() || self.start_long_seal() {
            Poll::Ready(())
        } else if !self.left.locked.is_empty() {
            self.pause_for(LOCK_WAIT, cx)
        } else if signal.has_changes() {
            self.pause_for((self.sealed_at + GATHER).since(now), cx)
        } else {
            self.pause = None;
            Poll::Pending
        }
    }

    /// Seals these shards, except those that wait for another thread to do so.
    fn seal(&mut self, share: &mut Share, shards: ShardSet, has_reads: bool) {
        let running = self.long_seal.as_ref().map(|seal| seal.shards);
        let busy = self.left.long | running.unwrap_or_default();
        // They are sealed again afterwards, so they need no timer.
        self.left.locked = self.left.locked.without(busy);
        share.seal(shards.without(busy), has_reads, &mut self.left);
    }

    /// Lets another thread seal the shards with large collections. Returns whether one has begun.
    fn start_long_seal(&mut self) -> bool {
        if self.long_seal.is_some() || self.left.long.is_empty() {
            return false;
        }

        let shards = take(&mut self.left.long);
        let keyspace = Arc::clone(&self.node.hub().keyspace);
        let threads = self.node.threads().replication(self.number);
        let task = threads.spawn_blocking(move || seal_batches(&keyspace, shards));
        self.long_seal = Some(LongSeal { shards, task });
        true
    }

    /// The shards whose seal on another thread has just ended.
    fn finish_long_seal(&mut self, cx: &mut Context<'_>) -> ShardSet {
        // After a panic there, the shard is empty, and its log is sealed like any other.
        let has_ended = |seal: &mut LongSeal| seal.task.poll_unpin(cx).is_ready();
        let ended = self.long_seal.take_if(has_ended);
        ended.map_or(ShardSet::EMPTY, |seal| seal.shards)
    }

    /// Sets the timer for the next check. Returns whether that is due already.
    fn plan_check(&mut self, share: &mut Share, cx: &mut Context<'_>) -> bool {
        let period = share.update_activity();
        if period == self.next_check.as_ref().map(|check| check.period) {
            return false;
        }

        self.next_check = period.map(|period| {
            share.expect_check(period);
            let timer = Box::pin(sleep(period));
            Check { period, timer }
        });
        let check = self.next_check.as_mut();
        check.is_some_and(|check| is_over(&mut check.timer, cx))
    }

    /// Asks for a turn after this time, unless a pause is under way already.
    fn pause_for(&mut self, time: Duration, cx: &mut Context<'_>) -> Poll<()> {
        let pause = self.pause.get_or_insert_with(|| Box::pin(sleep(time)));
        pause.as_mut().poll(cx)
    }
}

/// Whether a timer has expired. Otherwise it wakes the task then.
fn is_over(timer: &mut Pin<Box<Sleep>>, cx: &mut Context<'_>) -> bool {
    timer.as_mut().poll(cx).is_ready()
}

/// Encodes all pending changes of these shards. Skips a shard that a command or script has locked:
/// waiting for its lock would delay the replication of all other shards.
fn seal_batches(keyspace: &Keyspace, shards: ShardSet) {
    for shard in shards {
        while let Some(mut guard) = keyspace.try_lock_for(shard, LOCK_WAIT) {
            let is_reserved = keyspace.is_reserved(shard);
            if is_reserved || guard.seal().is_none_or(|changeset| changeset.ends_batch) {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::thread;

    use super::*;
    use larder_cache_policy::eviction_policy::Policy;
    use larder_store::key::ShardMap;

    #[test]
    fn sealing_does_not_wait_for_a_locked_shard() {
        let keyspace = Keyspace::new(ShardMap::new(3), Policy::NoEviction, 0, 1, 0);
        let (report, has_returned) = channel();
        thread::scope(|scope| {
            let _command = keyspace.lock(0);
            scope.spawn(|| {
                seal_batches(&keyspace, ShardSet::of_range(0..2));
                report.send(())
            });
            assert_eq!(has_returned.recv_timeout(Duration::from_secs(30)), Ok(()));
        });
    }
}
