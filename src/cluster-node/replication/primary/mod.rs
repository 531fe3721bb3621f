//! The streams of changes from this node to its replicas: their slots, and their progress.
//!
//! Each worker sends the changes of its *share* of the shards, so a replica has one stream from
//! each share. A request *attaches* the replica: it names the slots, and opens all these streams.
//! If one of them ends, the replica is attached anew.
//!
//! What holds for a replica as a whole is under one lock, which no write passes. Each share has a
//! lock of its own, which is taken after that one, and before that of any shard.
//!
//! - `attachments`: opens and closes the streams of a replica
//! - `joining`: continues a first copy with the log
//! - `logs`: begins and ends the logs
//! - `share`: the streams of one share, and the turns in which its worker serves them
//! - `backlog`: seals the logs of a share, and releases and bounds their changesets

mod attachments;
mod backlog;
mod joining;
mod logs;
pub(super) mod share;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use tokio::sync::futures::Notified;
use tokio::sync::{Mutex as AsyncMutex, Notify, watch};

pub(crate) use self::attachments::Reach;
pub(crate) use self::backlog::LeftShards;
use self::share::Share;
use crate::replication::stream::{Stream, StreamSlots};
use crate::rpc::numbers::{AttachmentNumber, CopyNumber};
use crate::task_yield::LOCK_WAIT;
use larder_base::limits::SENDERS_MAX;
use larder_base::lock::{MutexGuard, OuterMutex};
use larder_cluster_rules::id::{NodeId, NodeProcess};
use larder_cluster_rules::slot_set::SlotSet;
use larder_hub::Hub;
use larder_store::compression::DictionaryName;
use larder_store::replication::changeset::ChangesetNumber;

/// A replica that makes progress may lag by this many times the time that one without progress has.
const LAG_PER_STALL: u32 = 4;
/// A replica without progress counts as silent after this part of the time until it is stalled.
const SILENCES_PER_STALL: u32 = 4;

/// The streams of this node; see the module.
pub struct ReplicaStreams {
    hub: Arc<Hub>,
    state: OuterMutex<StreamsState>,
    shares: Box<[LockedShare]>,
    totals: Arc<Totals>,
}

/// Aligned, so that no two workers share a cache line.
#[repr(align(128))]
struct LockedShare(OuterMutex<Share>);

/// What the shares have in common.
#[derive(Default)]
struct Totals {
    /// Whether any slot is logged.
    has_logs: AtomicBool,
    backlog_bytes: AtomicUsize,
    /// The number of shares that do not rest. It changes under the lock of `is_active`.
    active_shares: AtomicUsize,
    is_active: watch::Sender<bool>,
    /// See [`ReplicaStreams::progress`].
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

#[derive(Default)]
struct StreamsState {
    copy_work: CopyWork,
    replicas: BTreeMap<NodeId, Replica>,
    /// Numbers of the first copies in progress, by replica.
    copies: BTreeMap<NodeId, CopyNumber>,
    /// First copies that the log continues already, by replica.
    joining: BTreeMap<NodeId, SlotSet>,
    /// A node receives one first copy at a time from this one.
    copy_turns: BTreeMap<NodeId, Arc<AsyncMutex<()>>>,
    logged: SlotSet,
    /// Slots for which replies wait for replicas, perhaps for lost ones.
    awaited: SlotSet,
    /// Number of the latest attachment or first copy.
    last_number: u64,
}

/// A process to which each share has a stream.
#[derive(Default)]
struct Replica {
    process: NodeProcess,
    /// Slots of which it has a complete copy.
    slots: SlotSet,
    /// Slots for which replies wait for it. It keeps its copies of them, also without further
    /// changes.
    counted: SlotSet,
    /// The attachment that was requested last; `None` if that request is outdated.
    opening: Option<AttachmentNumber>,
    reach: Reach,
    /// It has made no progress for so long that it may be suspended.
    is_silent: bool,
    /// Notified when one of its streams closes.
    closed: Arc<Notify>,
}

impl StreamsState {
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn replica(&mut self, process: NodeProcess) -> Option<&mut Replica> {
        self.replicas
            .get_mut(&process.id)
            .filter(|replica| replica.process == process)
    }
}

impl ReplicaStreams {
    /// Creates the state of a node without replicas, and divides the shards among its workers.
    pub fn new(hub: Arc<Hub>) -> Self {
        let workers = hub.stats.workers.len();
        let count = workers.min(hub.keyspace.shards()).clamp(1, SENDERS_MAX);
        hub.keyspace.log_signals.set_readers(count);

        let totals = Arc::default();
        let shares = (0..count)
            .map(|number| Share::new(Arc::clone(&hub), Arc::clone(&totals), number))
            .map(|share| LockedShare(OuterMutex::new(share)))
            .collect();
        Self {
            hub,
            state: OuterMutex::default(),
            shares,
            totals,
        }
    }

    /// Number of shares. The first workers have one each.
    pub(crate) fn share_count(&self) -> usize {
        self.shares.len()
    }

    /// Locks a share for its worker, which must not wait while another thread waits for a shard.
    pub(crate) fn try_lock_share(&self, number: usize) -> Option<MutexGuard<'_, Share>> {
        self.shares[number].0.try_lock_for(LOCK_WAIT)
    }

    /// Locks the shares one after another.
    fn each_share(&self) -> impl Iterator<Item = MutexGuard<'_, Share>> {
        self.shares.iter().map(|share| share.0.lock())
    }

    /// Locks the share that has a shard.
    fn share_of(&self, shard: usize) -> MutexGuard<'_, Share> {
        let number = self.hub.keyspace.log_signals.reader_of(shard);
        self.shares[number].0.lock()
    }

    /// Changes each stream to a replica.
    fn change_streams(&self, replica: &Replica, mut change: impl FnMut(&mut Stream)) {
        for mut share in self.each_share() {
            share.change_stream(replica.process.id, &mut change);
        }
    }

    /// Whether something holds for all streams to a replica.
    fn all_streams(&self, replica: &Replica, holds: impl Fn(&Stream) -> bool) -> bool {
        self.each_share()
            .all(|share| share.stream(replica.process.id).is_some_and(&holds))
    }

    /// The slots of a replica, in the form that its streams need.
    fn stream_slots(&self, replica: &Replica) -> StreamSlots {
        let shard_map = self.hub.keyspace.shard_map();
        StreamSlots::new(shard_map, &replica.slots, &replica.counted)
    }

    /// Gives the streams to a replica its present slots.
    fn publish_slots(&self, replica: &Replica) {
        let slots = self.stream_slots(replica);
        self.change_streams(replica, |stream| stream.set_slots(slots.clone()));
    }

    /// Runs `with` on a replica; `None` if this node has no streams to that process.
    fn with_replica<R>(&self, to: NodeProcess, with: impl FnOnce(&mut Replica) -> R) -> Option<R> {
        self.state.lock().replica(to).map(with)
    }

    /// A number that is higher than those of all earlier attachments, first copies and checkpoints.
    pub fn next_number(&self) -> u64 {
        self.state.lock().next_number()
    }

    pub(crate) fn copy_work(&self) -> CopyWork {
        self.state.lock().copy_work
    }

    pub(crate) fn set_copy_work(&self, work: CopyWork) {
        self.state.lock().copy_work = work;
    }

    /// Watches whether any worker has had changes to replicate lately, or has a stream that is
    /// closed or lacks slots. [`share`] has the details.
    pub fn subscribe_to_activity(&self) -> watch::Receiver<bool> {
        self.totals.is_active.subscribe()
    }

    /// Ends the streams to all other processes than these, and returns those that have no streams
    /// yet.
    pub fn set_processes(&self, processes: &[NodeProcess]) -> Vec<NodeProcess> {
        let mut state = self.state.lock();
        let is_former = |_: &NodeId, replica: &mut Replica| !processes.contains(&replica.process);
        let former: Vec<(NodeId, Replica)> = state.replicas.extract_if(.., is_former).collect();
        for (id, replica) in &former {
            for mut share in self.each_share() {
                share.remove_stream(*id);
            }
            // The next process of this node must not inherit the progress. No share can report any
            // now.
            self.hub.replication.forget(*id);
            // The task that attaches the replica ends.
            replica.closed.notify_one();
        }
        if !former.is_empty() {
            self.end_unused_logs(&mut state);
        }

        let is_new = |process: &&NodeProcess| !state.replicas.contains_key(&process.id);
        let added: Vec<NodeProcess> = processes.iter().filter(is_new).copied().collect();
        for &process in &added {
            let replica = Replica {
                process,
                ..Replica::default()
            };
            for mut share in self.each_share() {
                share.add_stream(process.id, Arc::clone(&replica.closed));
            }
            state.replicas.insert(process.id, replica);
        }
        added
    }

    /// Completes when a replica has applied further changesets since this call.
    pub fn progress(&self) -> Notified<'_> {
        let progress = self.totals.progress.notified();
        for mut share in self.each_share() {
            share.report_next_progress();
        }
        progress
    }

    /// Sends the changes that gather in the logs at once.
    pub(crate) fn flush(&self) {
        for shard in 0..self.hub.keyspace.shards() {
            self.hub.keyspace.log_signals.hurry(shard);
        }
    }

    /// The processes to which this node has streams.
    pub fn replicas(&self) -> Vec<NodeProcess> {
        let replicas = &self.state.lock().replicas;
        replicas.values().map(|replica| replica.process).collect()
    }

    /// Whether a node knows that it needs no copy of this node's slots.
    pub(crate) fn is_idle(&self, to: NodeProcess) -> bool {
        let mut state = self.state.lock();
        let is_copying = state.copies.contains_key(&to.id);
        state.replica(to).is_none_or(|replica| {
            !is_copying
                && replica.slots.is_empty()
                && replica.counted.is_empty()
                && self.all_streams(replica, Stream::is_open)
        })
    }

    /// The dictionary that a replica has named last.
    pub(crate) fn dictionary_of(&self, to: NodeProcess) -> Option<DictionaryName> {
        self.shares[0].0.lock().stream(to.id)?.replica_dictionary
    }

    /// Slots of which a replica has a copy that follows the changes.
    pub fn slots(&self, to: NodeProcess) -> SlotSet {
        self.with_replica(to, |replica| replica.slots.clone())
            .unwrap_or_default()
    }

    /// Slots for which replies wait for a replica.
    pub(crate) fn counted_slots(&self, to: NodeProcess) -> SlotSet {
        self.with_replica(to, |replica| replica.counted.clone())
            .unwrap_or_default()
    }

    /// Sets the slots for which replies wait for a replica.
    pub(crate) fn set_counted(&self, to: NodeProcess, counted: &SlotSet) {
        self.with_replica(to, |replica| {
            if replica.counted == *counted {
                return;
            }
            let earlier = std::mem::replace(&mut replica.counted, counted.clone());
            self.publish_slots(replica);
            if !earlier.is_subset(&counted.union(&replica.slots)) {
                // The next attachment tells the replica that it can drop its copy.
                self.close_streams(replica);
            }
        });
    }

    /// Removes slots from the streams to a replica, which then drops its copies.
    pub fn remove_slots(&self, to: NodeProcess, removed: &SlotSet) {
        let mut state = self.state.lock();
        if let Some(replica) = state.replica(to)
            && replica.slots.intersects(removed)
        {
            // Only an attachment names the slots, so the replica learns of this from the next one.
            self.close_streams(replica);
            replica.slots = replica.slots.without(removed);
            self.publish_slots(replica);
            self.end_unused_logs(&mut state);
        }
    }

    /// Whether a replica has made no progress for this long although there are changes, cannot be
    /// reached, or lags by `LAG_PER_STALL` times as long. It also records whether the replica is
    /// silent, which [`Self::take_slowness`] and [`Self::publish_unresponsive`] read.
    pub(crate) fn detect_stall(&self, to: NodeProcess, limit: Duration) -> bool {
        let is_stalled = self.with_replica(to, |replica| {
            let mut silence = Duration::ZERO;
            let mut lag = Duration::ZERO;
            for mut share in self.each_share() {
                if let Some(delay) = share.measure_delay(to.id) {
                    silence = silence.max(delay.silence);
                    lag = lag.max(delay.lag);
                }
            }

            replica.is_silent = silence > limit / SILENCES_PER_STALL;
            silence > limit || lag > LAG_PER_STALL * limit || replica.reach == Reach::Gone
        });
        is_stalled.unwrap_or(true)
    }

    /// Whether the last [`Self::detect_stall`] has found a replica silent, or one of its
    /// acknowledgements has taken longer than this since the last call.
    pub(crate) fn take_slowness(&self, to: NodeProcess, limit: Duration) -> bool {
        let was_slow = self.with_replica(to, |replica| {
            let waits = self
                .each_share()
                .map(|mut share| share.take_longest_wait(to.id));
            waits.max() > Some(limit) || replica.is_silent
        });
        was_slow.unwrap_or(false)
    }

    /// Makes writes wait before they run, in the slots whose replies would wait for a replica that
    /// does not respond.
    pub(crate) fn publish_unresponsive(&self) {
        let state = self.state.lock();
        let mut slots = SlotSet::default();
        for replica in state.replicas.values() {
            if replica.is_silent || replica.reach != Reach::Connected {
                slots = slots.union(&replica.counted);
            }
        }
        self.hub.replication.set_unresponsive(&slots);
    }

    /// Age of the oldest change that a replica has not applied.
    pub(crate) fn measure_lag(&self) -> Duration {
        let lags = self.each_share().map(|mut share| share.measure_lag());
        lags.max().unwrap_or_default()
    }

    /// Whether all replicas for which replies in these slots wait have the slots, and have applied
    /// these changesets.
    pub(crate) fn counted_have_applied(
        &self,
        slots: &SlotSet,
        changesets: &[ChangesetNumber],
    ) -> bool {
        self.state.lock().replicas.values().all(|replica| {
            let counted = replica.counted.intersection(slots);
            counted.is_empty()
                || counted.is_subset(&replica.slots) && self.is_applied_by(replica, changesets)
        })
    }

    /// Whether a replica has applied these changesets, one for each shard.
    pub(crate) fn has_applied(&self, to: NodeProcess, changesets: &[ChangesetNumber]) -> bool {
        self.with_replica(to, |replica| self.is_applied_by(replica, changesets))
            .unwrap_or(false)
    }

    fn is_applied_by(&self, replica: &Replica, changesets: &[ChangesetNumber]) -> bool {
        self.all_streams(replica, |stream| {
            stream.is_open() && stream.has_applied(0..changesets.len(), changesets)
        })
    }
}
