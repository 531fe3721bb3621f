//! The streams of changes from this node, one for each replica, and the replication logs that they
//! read.
//!
//! The control thread and the replication threads share them. Steps that must not be apart, such as
//! the begin of a log and the hold of its changesets, run under one hold of the lock. It is taken
//! before that of any shard.
//!
//! The streams *rest* while all are open and their replicas have every sealed changeset. No timer
//! checks them then.
//!
//! - `logs`: begins, seals and ends the logs, and bounds the backlog
//! - `messages`: opens streams, builds their messages, and handles the responses
//! - `copies`: continues a first copy with the log

mod copies;
mod logs;
mod messages;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::futures::Notified;
use tokio::sync::{Mutex as AsyncMutex, Notify, watch};

pub use self::logs::UnsealedShards;
use crate::replication::lag::SealHistory;
use crate::replication::stream::{Reach, Stream};
use larder_base::lock::OuterMutex;
use larder_cluster::id::{NodeId, NodeProcess};
use larder_cluster::slot_set::SlotSet;
use larder_hub::Hub;
use larder_store::shard_set::ShardSet;

/// A replica that makes progress may lag by this many times the time that one without progress has.
const LAG_PER_STALL: u32 = 4;
/// A replica without progress counts as silent after this part of the time until it is stalled.
const SILENCES_PER_STALL: u32 = 4;

/// The streams of this node; see the module.
pub struct ReplicaStreams {
    hub: Arc<Hub>,
    state: OuterMutex<StreamsState>,
    /// False while the streams rest. It changes under the lock.
    is_active: watch::Sender<bool>,
    /// Notified when a replica has applied changesets.
    progress: Notify,
}

/// The first copies of this node as a whole.
#[derive(Clone, Copy, Default)]
pub(crate) struct CopyWork {
    /// The plan has replicas that are not in sync yet.
    pub(crate) is_planned: bool,
    /// A batch is under way. After a failed one, none is for a while.
    pub(crate) is_running: bool,
}

struct StreamsState {
    copy_work: CopyWork,
    streams: BTreeMap<NodeId, (Stream, Arc<Notify>)>,
    /// Numbers of the first copies in progress, by replica.
    copies: BTreeMap<NodeId, u64>,
    /// First copies that the log continues already, by replica.
    joining: BTreeMap<NodeId, SlotSet>,
    /// A node receives one first copy at a time from this one.
    copy_turns: BTreeMap<NodeId, Arc<AsyncMutex<()>>>,
    /// For each shard, the bytes of its backlog.
    backlog: Vec<usize>,
    /// Shards with sealed changesets, as bits.
    unreleased: ShardSet,
    /// For each shard, the number of the first changeset that is not sealed.
    sealed: Vec<u64>,
    history: SealHistory,
    logged: SlotSet,
    /// Slots for which replies wait for replicas, perhaps for lost ones.
    awaited: SlotSet,
    /// Number of the latest stream or first copy.
    last_number: u64,
}

impl StreamsState {
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

impl ReplicaStreams {
    /// Creates the state of a node without replicas.
    pub fn new(hub: Arc<Hub>) -> Self {
        let state = StreamsState {
            copy_work: CopyWork::default(),
            streams: BTreeMap::new(),
            copies: BTreeMap::new(),
            joining: BTreeMap::new(),
            copy_turns: BTreeMap::new(),
            backlog: vec![0; hub.keyspace.shards()],
            unreleased: ShardSet::EMPTY,
            sealed: vec![0; hub.keyspace.shards()],
            history: SealHistory::default(),
            logged: SlotSet::default(),
            awaited: SlotSet::default(),
            last_number: 0,
        };
        Self {
            hub,
            state: OuterMutex::new(state),
            is_active: watch::Sender::new(false),
            progress: Notify::new(),
        }
    }

    /// A number that is higher than those of all earlier streams, first copies and checkpoints.
    pub fn next_number(&self) -> u64 {
        self.state.lock().next_number()
    }

    pub(crate) fn copy_work(&self) -> CopyWork {
        self.state.lock().copy_work
    }

    pub(crate) fn set_copy_work(&self, work: CopyWork) {
        self.state.lock().copy_work = work;
    }

    /// Follows whether the streams are active; false while they rest.
    pub fn subscribe_to_activity(&self) -> watch::Receiver<bool> {
        self.is_active.subscribe()
    }

    /// Begins or ends the rest of the streams.
    fn update_activity(&self, state: &mut StreamsState) {
        let is_active = !state.unreleased.is_empty()
            || self.hub.replication.is_lagging()
            || state.streams.values().any(|(stream, _)| !stream.is_whole());
        if is_active == *self.is_active.borrow() {
            return;
        }
        // The time of a rest is no stall of a replica.
        if is_active {
            let now = self.hub.run_time();
            for (stream, _) in state.streams.values_mut() {
                stream.progress_at = now;
            }
        }
        self.is_active.send_replace(is_active);
    }

    /// Ends the streams to all other processes than these, and returns those that have no stream
    /// yet.
    pub fn set_replicas(&self, replicas: &[NodeProcess]) -> Vec<NodeProcess> {
        let mut state = self.state.lock();
        let now = self.hub.run_time();
        let before = state.streams.len();
        state.streams.retain(|id, (stream, wake)| {
            let is_current = replicas.contains(&NodeProcess {
                id: *id,
                incarnation: stream.incarnation,
            });
            if !is_current {
                // The next process of this node must not inherit the progress. The task of the
                // stream is woken so that it ends.
                self.hub.replication.forget(*id);
                wake.notify_one();
            }
            is_current
        });
        if state.streams.len() < before {
            self.end_unused_logs(&mut state);
        }
        let is_new = |replica: &&NodeProcess| !state.streams.contains_key(&replica.id);
        let added: Vec<NodeProcess> = replicas.iter().filter(is_new).copied().collect();
        for &NodeProcess { id, incarnation } in &added {
            let stream = Stream::new(incarnation, self.hub.keyspace.shards(), now);
            state.streams.insert(id, (stream, Arc::default()));
        }
        self.update_activity(&mut state);
        added
    }

    /// Runs `with` on the stream to a process, and reports the changesets that it has applied.
    /// `None` without a stream.
    fn with_stream<R>(
        &self,
        to: NodeProcess,
        with: impl FnOnce((&mut Stream, &[u64], &Notify)) -> R,
    ) -> Option<R> {
        self.with_locked_stream(&mut self.state.lock(), to, with)
    }

    /// As [`Self::with_stream`], for the holder of the lock.
    fn with_locked_stream<R>(
        &self,
        state: &mut StreamsState,
        to: NodeProcess,
        with: impl FnOnce((&mut Stream, &[u64], &Notify)) -> R,
    ) -> Option<R> {
        let StreamsState {
            streams, sealed, ..
        } = &mut *state;
        let (stream, wake) = streams
            .get_mut(&to.id)
            .filter(|(stream, _)| stream.incarnation == to.incarnation)?;
        let result = with((stream, sealed, wake));
        // Progress is reported under the lock, so a late report cannot follow the `forget` of its
        // node.
        let applied = stream.take_applied();
        if !applied.is_empty() {
            self.progress.notify_waiters();
        }
        for (shard, changeset) in applied {
            self.hub.replication.record_applied(to.id, shard, changeset);
        }
        self.update_activity(state);
        Some(result)
    }

    /// Completes when a replica has applied further changesets since this call.
    pub fn progress(&self) -> Notified<'_> {
        self.progress.notified()
    }

    /// Waits until no changes are on their way to a replica for which replies wait.
    pub(crate) async fn wait_for_responses(&self) {
        loop {
            let progress = self.progress();
            let is_awaited =
                |stream: &Stream| stream.has_changes_in_flight() && !stream.counted.is_empty();
            if !self
                .state
                .lock()
                .streams
                .values()
                .any(|(stream, _)| is_awaited(stream))
            {
                return;
            }
            progress.await;
        }
    }

    /// The processes to which this node has streams.
    pub fn replicas(&self) -> Vec<NodeProcess> {
        self.state
            .lock()
            .streams
            .iter()
            .map(|(id, (stream, _))| NodeProcess {
                id: *id,
                incarnation: stream.incarnation,
            })
            .collect()
    }

    /// Whether a node knows that it needs no copy of this node's slots.
    pub(crate) fn is_idle(&self, to: NodeProcess) -> bool {
        let is_idle = |stream: &Stream| {
            stream.is_open && stream.slots.is_empty() && stream.counted.is_empty()
        };
        let is_copying = self.state.lock().copies.contains_key(&to.id);
        self.with_stream(to, |(stream, ..)| is_idle(stream) && !is_copying)
            .unwrap_or(true)
    }

    /// Slots of which a replica has a copy that follows the changes.
    pub fn slots(&self, to: NodeProcess) -> SlotSet {
        self.with_stream(to, |(stream, ..)| stream.slots.clone())
            .unwrap_or_default()
    }

    /// Slots for which replies wait for a replica.
    pub(crate) fn counted_slots(&self, to: NodeProcess) -> SlotSet {
        self.with_stream(to, |(stream, ..)| stream.counted.clone())
            .unwrap_or_default()
    }

    /// Sets the slots for which replies wait for a replica. Call it after each change of them, and
    /// of its copies.
    pub(crate) fn set_counted(&self, to: NodeProcess, counted: &SlotSet) {
        let shard_map = self.hub.keyspace.shard_map();
        self.with_stream(to, |(stream, _, wake)| {
            stream.set_counted(counted, |slot| shard_map.shard_of(slot));
            let earlier = std::mem::replace(&mut stream.counted, counted.clone());
            if !earlier.is_subset(&counted.union(&stream.slots)) {
                // The next stream tells the replica that it can drop its copy.
                stream.close();
                wake.notify_one();
            }
        });
    }

    /// Removes slots from the stream to a replica, which then drops its copies.
    pub fn remove_slots(&self, to: NodeProcess, removed: &SlotSet) {
        let is_changed = self.with_stream(to, |(stream, _, wake)| {
            let is_changed = stream.slots.intersects(removed);
            if is_changed {
                // Only the request that opens a stream names its slots, so the replica learns of
                // this from the next one.
                stream.remove_slots(&self.hub.keyspace, removed);
                stream.close();
                wake.notify_one();
            }
            is_changed
        });
        if is_changed == Some(true) {
            self.end_unused_logs(&mut self.state.lock());
        }
    }

    /// Whether a replica has made no progress for this long although there are changes, cannot be
    /// reached, or lags by `LAG_PER_STALL` times as long.
    pub(crate) fn is_stalled(&self, to: NodeProcess, limit: Duration) -> bool {
        let is_stalled = self.with_stream(to, |(stream, sealed, _)| {
            let now = self.hub.run_time();
            let is_awaited = *self.is_active.borrow() && stream.awaits_replica();
            // A replica that has everything cannot make progress, and must not count as stalled for
            // that.
            if !is_awaited {
                stream.progress_at = now;
            }

            let idle = now.since(stream.progress_at);
            stream.is_silent = idle > limit / SILENCES_PER_STALL;
            let lags = stream.lag(sealed, now) > LAG_PER_STALL * limit;
            is_awaited && lags || idle > limit || stream.reach == Reach::Gone
        });
        is_stalled.unwrap_or(true)
    }

    /// Whether a replica is silent, or one of its responses has taken longer than this since the
    /// last call.
    pub(crate) fn has_been_slow(&self, to: NodeProcess, limit: Duration) -> bool {
        self.with_stream(to, |(stream, ..)| {
            std::mem::take(&mut stream.longest_wait) > limit || stream.is_silent
        })
        .unwrap_or(false)
    }

    /// Whether the port of a replica refuses connections, or it has no stream.
    pub(crate) fn is_gone(&self, to: NodeProcess) -> bool {
        self.with_stream(to, |(stream, ..)| stream.reach == Reach::Gone)
            .unwrap_or(true)
    }

    /// Records why the stream to a replica has not opened.
    pub(crate) fn set_reach(&self, to: NodeProcess, reach: Reach) {
        self.with_stream(to, |(stream, ..)| stream.reach = stream.reach.max(reach));
        self.publish_unresponsive();
    }

    /// Makes writes wait before they run, in the slots whose replies would wait for a replica that
    /// does not respond.
    pub(crate) fn publish_unresponsive(&self) {
        let state = self.state.lock();
        let mut slots = SlotSet::default();
        for (stream, _) in state.streams.values() {
            if stream.is_silent || stream.reach != Reach::Connected {
                slots = slots.union(&stream.counted);
            }
        }
        self.hub.replication.set_unresponsive(&slots);
    }

    /// Age of the oldest change that a replica has not applied.
    pub(crate) fn lag(&self) -> Duration {
        let StreamsState {
            streams, sealed, ..
        } = &mut *self.state.lock();
        let now = self.hub.run_time();
        streams
            .values_mut()
            .map(|(stream, _)| stream.lag(sealed, now))
            .max()
            .unwrap_or_default()
    }

    /// Whether all replicas for which replies in these slots wait have the slots, and have applied
    /// these changesets.
    pub(crate) fn counted_have_applied(&self, slots: &SlotSet, changesets: &[u64]) -> bool {
        self.state.lock().streams.values().all(|(stream, _)| {
            let counted = stream.counted.intersection(slots);
            counted.is_empty()
                || counted.is_subset(&stream.slots)
                    && stream.is_open
                    && stream.has_applied(changesets)
        })
    }

    /// Whether a replica has applied these changesets, one for each shard.
    pub(crate) fn has_applied(&self, to: NodeProcess, changesets: &[u64]) -> bool {
        self.with_stream(to, |(stream, ..)| {
            stream.is_open && stream.has_applied(changesets)
        })
        .unwrap_or(false)
    }
}
