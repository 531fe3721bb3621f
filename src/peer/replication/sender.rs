//! Sender: the turns in which a worker replicates a share of the shards.
//!
//! It seals the logs, encrypts and sends their changesets, and reads the acknowledgements, all on
//! the worker's thread. A reply that waits for a replica wakes it. It then runs behind the
//! connections that are ready, so all their writes share a message.
//!
//! [`log_signals`](larder_store::keyspace::log_signals) says which worker takes the next turn. The
//! timers and the sockets in use follow the turns to that worker's thread.
//!
//! Changes for which no reply waits leave at most once in `GATHER`, and reads once a second.
//!
//! A turn must never keep its worker. It waits for no socket, and for a lock only briefly. It
//! sends a few messages to each replica, and another thread encodes large collections.

use std::future::poll_fn;
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, ThreadId};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Sleep, sleep, sleep_until};

use crate::node::Node;
use crate::replication::streams::LeftShards;
use crate::replication::streams::share::{RESTING_CHECK, Share};
use crate::task_yield::LOCK_WAIT;
use larder_base::clock::MonoTime;
use larder_base::lock::OuterMutex;
use larder_store::keyspace::Keyspace;
use larder_store::keyspace::log_signals::LogSignals;
use larder_store::shard_set::ShardSet;

/// Shortest time between two changesets if no reply waits for them. A longer time spreads the fixed
/// cost of a message over more writes, but a crash loses more of them.
const GATHER: Duration = Duration::from_millis(3);
/// Time between two changesets with the reads, which replicas need for the order of eviction. It is
/// shorter than [`RESTING_CHECK`], so that each check of a share at rest sends them.
const READS_PERIOD: Duration = RESTING_CHECK.saturating_sub(Duration::from_millis(100));
/// Full messages for each replica in one turn. They keep the worker for about a millisecond.
const MESSAGES_PER_TURN: usize = 4;

/// The senders of all shares of a node.
pub(crate) struct Senders(Box<[OuterMutex<Sender>]>);

impl Senders {
    pub(crate) fn new(node: &Node) -> Self {
        let numbers = 0..node.streams().share_count();
        let senders = numbers.map(|number| Sender::new(&node.hub().keyspace, number));
        Self(senders.map(OuterMutex::new).collect())
    }

    /// Takes the turns of a worker, unless there are more workers than shares.
    pub(crate) async fn serve(&self, node: &Node, worker: usize) {
        if worker >= self.0.len() {
            return;
        }

        let signals = &node.hub().keyspace.log_signals;
        let thread = thread::current().id();
        let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        signals.register(worker, &waker);

        loop {
            let mut unfinished = Vec::new();
            poll_fn(|_| {
                for number in signals.take_due(worker) {
                    if self.0[number].lock().turn(node, thread).is_ready() {
                        unfinished.push(number);
                    }
                }
                if unfinished.is_empty() {
                    Poll::Pending
                } else {
                    Poll::Ready(())
                }
            })
            .await;

            // The runtime polls the sockets, and serves the clients.
            yield_now().await;
            for number in unfinished {
                signals.wake(number);
            }
        }
    }
}

/// Wakes the worker that serves a share by then.
struct ShareWaker {
    signals: Arc<LogSignals>,
    share: usize,
}

impl Wake for ShareWaker {
    fn wake(self: Arc<Self>) {
        self.signals.wake(self.share);
    }
}

struct Sender {
    /// The number of its share.
    number: usize,
    shards: ShardSet,
    /// For all sockets and timers of the share.
    waker: Waker,
    /// The thread of the last turn, whose runtime has the timers.
    thread: Option<ThreadId>,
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

impl Sender {
    fn new(keyspace: &Keyspace, number: usize) -> Self {
        let signals = Arc::clone(&keyspace.log_signals);
        let is_own = |shard: &usize| signals.share_of(*shard) == number;
        Self {
            number,
            shards: (0..keyspace.shards()).filter(is_own).collect(),
            waker: Waker::from(Arc::new(ShareWaker {
                signals,
                share: number,
            })),
            thread: None,
            left: LeftShards::default(),
            long_seal: None,
            pause: None,
            next_check: None,
            sealed_at: MonoTime::ZERO,
            reads_sealed_at: MonoTime::ZERO,
            payload: Vec::new(),
        }
    }

    /// Does the work that is due. Is ready if more is left; otherwise the share is woken for it.
    fn turn(&mut self, node: &Node, thread: ThreadId) -> Poll<()> {
        let signals = &node.hub().keyspace.log_signals;
        let signal = signals.of_share(self.number);
        let waker = self.waker.clone();
        let cx = &mut Context::from_waker(&waker);

        // The last thread may be in a long command by now, or may have ended.
        if self.thread.replace(thread) != Some(thread) {
            let check = self.next_check.as_mut().map(|check| &mut check.timer);
            for timer in self.pause.iter_mut().chain(check) {
                timer.set(sleep_until(timer.deadline()));
            }
        }

        let has_paused = self.pause.take_if(|pause| is_over(pause, cx)).is_some();
        let Some(mut share) = node.streams().try_lock_share(self.number) else {
            return self.pause_for(LOCK_WAIT, cx);
        };

        // Acknowledgements come first, because they make room for messages, and because the check
        // must not miss one that has arrived.
        let mut has_more = share.receive(thread, cx);
        let check = self
            .next_check
            .take_if(|check| is_over(&mut check.timer, cx));
        if check.is_some() {
            share.check();
            // A share that is never idle again must not stay with the worker of a first burst.
            signals.send_home(self.number);
        }

        let now = node.clock().mono_time();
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

        has_more |= (0..MESSAGES_PER_TURN)
            .all(|_| share.send(thread, cx, &mut self.payload, &mut self.left));
        share.publish_progress();
        share.release(&mut self.left);
        has_more |= self.plan_check(&mut share, cx);
        signal.set_idle(!has_more && share.is_idle());
        drop(share);

        if has_more || !self.left.unfinished.is_empty() || self.start_long_seal(node) {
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
    fn start_long_seal(&mut self, node: &Node) -> bool {
        if self.long_seal.is_some() || self.left.long.is_empty() {
            return false;
        }

        let shards = take(&mut self.left.long);
        let keyspace = Arc::clone(&node.hub().keyspace);
        let threads = node.threads().replication(self.number);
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
        let period = share.check_period();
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

    use super::*;
    use larder_store::eviction::policy::Policy;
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
