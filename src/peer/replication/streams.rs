//! The streams of changes from this node, one for each replica, and the replication logs that they read.
//!
//! The control thread and the replication threads share them. Steps that must not be apart, such as the begin of a log and
//! the hold of its blocks, run under one hold of the lock. It is taken before that of any shard.
//!
//! The streams *rest* while all are open and their replicas have every sealed block. No timer checks them then.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::futures::Notified;
use tokio::sync::{Mutex as AsyncMutex, Notify, watch};

use crate::replication::error::TransferError;
use crate::replication::lag::SealHistory;
use crate::replication::stream::Stream;
use crate::rpc::message::{self, REPLICA_IS_FULL, RpcRequest, RpcResponse};
use crate::task_yield::LOCK_WAIT;
use larder_base::lock::Mutex;
use larder_base::slot::Slot;
use larder_cluster::id::{NodeId, NodeProcess};
use larder_cluster::slot_set::SlotSet;
use larder_hub::Hub;
use larder_store::local_slot::LocalSlot;
use larder_store::shard_set::ShardSet;
use larder_store::transfer::import::LostKey;
use larder_store::transfer::log::SealCost;

/// A stream without a response for this long is opened again, because messages were lost.
const RESPONSE_TIMEOUT_MS: u64 = 1_000;

/// A replica that makes progress may lag by this many times the time that one without progress has.
const LAG_PER_STALL: u64 = 4;
/// Time between two steps from which this node counts as suspended. Unless the streams rest, it seals several
/// times in it.
const SUSPENDED_MS: u64 = 100;

/// Replicas lag once the backlog exceeds its bound divided by this, because a bulk load can fill it within milliseconds.
const LAGGING_BACKLOG_SHARE: usize = 4;

/// The streams of this node; see the module.
pub struct ReplicaStreams {
    hub: Arc<Hub>,
    state: Mutex<StreamsState>,
    /// False while the streams rest. It changes under the lock.
    is_active: watch::Sender<bool>,
    /// Notified when a replica has applied blocks.
    progress: Notify,
}

struct StreamsState {
    streams: BTreeMap<NodeId, (Stream, Arc<Notify>)>,
    /// Numbers of the first copies in progress, by replica.
    copies: BTreeMap<NodeId, u64>,
    /// First copies that the log continues already, by replica.
    joining: BTreeMap<NodeId, SlotSet>,
    /// A node receives one first copy at a time from this one.
    copy_turns: BTreeMap<NodeId, Arc<AsyncMutex<()>>>,
    /// For each shard, the bytes of its backlog.
    backlog: Vec<usize>,
    /// Shards with sealed blocks, as bits.
    unreleased: ShardSet,
    /// For each shard, the number of the first block that is not sealed.
    sealed: Vec<u64>,
    history: SealHistory,
    logged: SlotSet,
    /// Slots for which replies wait for replicas, perhaps for lost ones.
    awaited: SlotSet,
    /// Number of the latest stream or first copy.
    last_number: u64,
    /// Time of the last step, on the monotonic clock.
    seen_ns: u64,
}

impl StreamsState {
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Records that slots are logged from the blocks in `first` on: shards and numbers.
    fn note_logged(&mut self, slots: &SlotSet, first: &[(usize, u64)]) {
        for &(shard, first) in first {
            self.sealed[shard] = self.sealed[shard].max(first);
        }
        self.logged = self.logged.union(slots);
        // Earlier blocks may have been sealed just now.
        for (_, wake) in self.streams.values() {
            wake.notify_one();
        }
    }
}

/// Shards that were not sealed completely, as bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnsealedShards {
    /// Shards with a long unit. Continue after a short pause.
    pub unfinished: ShardSet,
    /// Shards that a script has reserved, or that a long command has locked.
    pub reserved: ShardSet,
    /// Shards with a large collection to encode. Seal them on another thread. The next call publishes their blocks.
    pub long: ShardSet,
}

impl UnsealedShards {
    /// All these shards.
    pub fn all(self) -> ShardSet {
        self.unfinished | self.reserved | self.long
    }
}

impl ReplicaStreams {
    /// Creates the state of a node without replicas.
    pub fn new(hub: Arc<Hub>) -> Self {
        let state = StreamsState {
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
            seen_ns: 0,
        };
        Self { hub, state: Mutex::new(state), is_active: watch::Sender::new(false), progress: Notify::new() }
    }

    /// A number that is higher than those of all earlier streams and first copies.
    pub fn next_number(&self) -> u64 {
        self.state.lock().next_number()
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
        // The time of a rest is neither a suspension of this node nor a stall of a replica.
        if is_active {
            state.seen_ns = self.hub.clock.mono_ns();
            for (stream, _) in state.streams.values_mut() {
                stream.progress_ns = state.seen_ns;
            }
        }
        self.is_active.send_replace(is_active);
    }

    /// Returns the time. Leaves out the time in which this node was suspended, or all replicas would seem to be lost.
    fn note_time(&self, state: &mut StreamsState) -> u64 {
        let now_ns = self.hub.clock.mono_ns();
        let paused_ns = now_ns.saturating_sub(std::mem::replace(&mut state.seen_ns, now_ns));
        if paused_ns > SUSPENDED_MS * 1_000_000 && *self.is_active.borrow() {
            for (stream, _) in state.streams.values_mut() {
                stream.excuse(paused_ns, now_ns);
            }
        }
        now_ns
    }

    /// Ends the streams to all other processes than these, and returns those that have no stream yet.
    pub fn set_replicas(&self, replicas: &[NodeProcess]) -> Vec<NodeProcess> {
        let mut state = self.state.lock();
        let now_ns = self.hub.clock.mono_ns();
        let before = state.streams.len();
        state.streams.retain(|id, (stream, wake)| {
            let is_current = replicas.contains(&NodeProcess { id: *id, incarnation: stream.incarnation });
            if !is_current {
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
            let stream = Stream::new(incarnation, self.hub.keyspace.shards(), now_ns);
            state.streams.insert(id, (stream, Arc::default()));
        }
        self.update_activity(&mut state);
        added
    }

    /// Runs `with` on the stream to a process, and reports the blocks that it has applied. `None` without a
    /// stream.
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
        let StreamsState { streams, sealed, .. } = &mut *state;
        let (stream, wake) =
            streams.get_mut(&to.id).filter(|(stream, _)| stream.incarnation == to.incarnation)?;
        let result = with((stream, sealed, wake));
        let applied = stream.take_applied();
        if !applied.is_empty() {
            self.progress.notify_waiters();
        }
        for (shard, block) in applied {
            self.hub.replication.record_applied(to.id, shard, block);
        }
        self.update_activity(state);
        Some(result)
    }

    /// Completes when a replica has applied further blocks since this call.
    pub fn progress(&self) -> Notified<'_> {
        self.progress.notified()
    }

    /// The processes to which this node has streams.
    pub fn replicas(&self) -> Vec<NodeProcess> {
        self.state
            .lock()
            .streams
            .iter()
            .map(|(id, (stream, _))| NodeProcess { id: *id, incarnation: stream.incarnation })
            .collect()
    }

    /// The signal that there may be changes to send. `None` once the stream has ended for good.
    pub fn wake_signal(&self, to: NodeProcess) -> Option<Arc<Notify>> {
        let state = self.state.lock();
        let (_, wake) =
            state.streams.get(&to.id).filter(|(stream, _)| stream.incarnation == to.incarnation)?;
        Some(Arc::clone(wake))
    }

    /// Ends the present stream to a replica. Returns the request that opens the next one, and its number.
    pub fn reopen(&self, to: NodeProcess) -> Option<(u64, RpcRequest)> {
        let mut state = self.state.lock();
        let stream = state.next_number();
        let copy = state.copies.get(&to.id).copied().unwrap_or(0);
        let joining = state.joining.get(&to.id).cloned().unwrap_or_default();
        let table = self.hub.cluster.router.view().table.full_version();
        self.with_locked_stream(&mut state, to, |(current, ..)| {
            current.close();
            current.opening = stream;
            let kept = current.counted.union(&joining).to_ranges();
            (stream, RpcRequest::Attach { stream, slots: current.slots.to_ranges(), kept, copy, table })
        })
    }

    /// Opens a stream if the replica has accepted the request. Returns whether it has.
    pub fn open(&self, to: NodeProcess, number: u64, response: &RpcResponse) -> bool {
        let RpcResponse::Attached { slots, blocks, credit, missing } = response else { return false };
        let slots = SlotSet::from_ranges(slots);
        let credit = *credit as usize;
        // Blocks do not count as applied before these keys have arrived.
        self.repair(to, missing);
        self.with_stream(to, |(stream, ..)| {
            // The response knows nothing of slots that were added since the request.
            if stream.opening == number {
                stream.open(number, &slots, blocks, credit);
                stream.forget_unused_shards(&self.hub.keyspace);
                stream.known_missing = missing.len() as u64;
            }
        });
        self.end_unused_logs(&mut self.state.lock());
        true
    }

    /// Ends the present stream to a replica. Its task opens the next one.
    pub fn close(&self, to: NodeProcess) {
        self.with_stream(to, |(stream, _, wake)| {
            stream.close();
            wake.notify_one();
        });
    }

    /// Number of the present stream to a replica; `None` while none is open.
    pub fn open_stream(&self, to: NodeProcess) -> Option<u64> {
        self.with_stream(to, |(stream, ..)| stream.is_open.then_some(stream.number))?
    }

    /// Whether a node knows that it needs no copy of this node's slots.
    pub fn is_idle(&self, to: NodeProcess) -> bool {
        let is_idle =
            |stream: &Stream| stream.is_open && stream.slots.is_empty() && stream.counted.is_empty();
        let is_copying = self.state.lock().copies.contains_key(&to.id);
        self.with_stream(to, |(stream, ..)| is_idle(stream) && !is_copying).unwrap_or(true)
    }

    /// Replaces `out` with the next message for a replica. Returns false if there is none. A stream without responses is
    /// closed instead.
    pub fn next_message(&self, to: NodeProcess, out: &mut Vec<u8>) -> bool {
        let keyspace = &self.hub.keyspace;
        let mut state = self.state.lock();
        let now_ns = self.note_time(&mut state);
        self.with_locked_stream(&mut state, to, |(stream, sealed, _)| {
            let is_overdue = |since_ns: u64| now_ns > since_ns + RESPONSE_TIMEOUT_MS * 1_000_000;
            if stream.awaits_response_since().is_some_and(is_overdue) {
                stream.close();
                return false;
            }
            let Stream { number, next_sequence: sequence, known_missing, .. } = *stream;
            let request = RpcRequest::Blocks {
                stream: number,
                sequence,
                now_ms: self.hub.clock.wall_ms(),
                known_missing,
            };
            out.clear();
            out.extend(message::encode(&request, &[]));
            stream.next_message(keyspace, sealed, now_ns, out)
        })
        .unwrap_or(false)
    }

    /// Handles [`RpcRequest::Applied`]. Other notifications are ignored.
    pub fn receive_applied(&self, from: NodeProcess, notification: &RpcRequest, payload: &[u8]) {
        let RpcRequest::Applied {
            stream,
            messages,
            credit,
            missing,
            first_missing,
            pressure_bytes,
            is_refused,
        } = notification
        else {
            return;
        };
        if self.open_stream(from) != Some(*stream) {
            return;
        }
        self.hub.keyspace.add_pressure(*pressure_bytes);
        let known = self.with_stream(from, |(stream, ..)| {
            // Clients must be refused before the replies that wait for these messages make them send more.
            self.hub.replication.set_full(from.id, payload == REPLICA_IS_FULL);
            let end = first_missing.saturating_add(missing.len() as u64);
            let known = stream.known_missing;
            stream.known_missing = known.max(end);
            known.saturating_sub(*first_missing) as usize
        });
        // The messages do not count as applied before these keys have arrived.
        self.repair(from, missing.get(known.unwrap_or(0)..).unwrap_or_default());
        let now_ns = self.hub.clock.mono_ns();
        self.with_stream(from, |(stream, _, wake)| {
            // The response to a heartbeat leaves nothing to send.
            if *is_refused || stream.has_changes_in_flight() {
                wake.notify_one();
            }
            if *is_refused {
                // The replica may have ended copies after it applied their changes. The next stream shows which.
                stream.close();
            } else {
                stream.record_applied(*messages, *credit as usize, now_ns);
            }
        });
    }

    /// Sends keys that a replica has lost as a whole. Until they arrive, blocks do not count as applied.
    pub fn repair(&self, to: NodeProcess, missing: &[LostKey]) {
        for lost in missing {
            let Some(slot) = Slot::new(lost.slot) else { continue };
            let key = self.hub.keyspace.map_of(slot.database()).key(&lost.name);
            let mut shard = self.hub.keyspace.lock(key.shard);
            shard.log_key(&key);
            let block = shard.log_position().unwrap_or(0);
            drop(shard);
            self.with_stream(to, |(stream, ..)| stream.note_repair(key.shard, block));
        }
    }

    /// Seals the changes of these shards, and wakes the tasks that send them.
    pub fn seal(&self, shards: ShardSet) -> UnsealedShards {
        let mut state = self.state.lock();
        let keyspace = &self.hub.keyspace;
        self.note_time(&mut state);
        let StreamsState { streams, sealed, backlog, unreleased, .. } = &mut *state;
        // Applied blocks are released here, too.
        let shards = shards | *unreleased;
        let mut unsealed = UnsealedShards::default();
        let mut has_changes = false;
        for shard in shards {
            let guard = keyspace.try_lock_for(shard, LOCK_WAIT);
            let Some(mut guard) = guard.filter(|_| !keyspace.is_reserved(shard)) else {
                unsealed.reserved.insert(shard);
                continue;
            };
            if guard.seal_cost() > SealCost::Low {
                unsealed.long.insert(shard);
            } else if guard.seal().is_some_and(|block| !block.ends_unit) {
                unsealed.unfinished.insert(shard);
            }
            // Another thread may have sealed blocks, and the log may have dropped its changes.
            let end = guard.open_block();
            if end > sealed[shard] {
                sealed[shard] = end;
                has_changes = true;
            }
            let needed =
                streams.values().filter_map(|(stream, _)| stream.first_needed(shard)).min().unwrap_or(end);
            guard.release_blocks(needed);
            backlog[shard] = guard.backlog_bytes();
            let is_too_long = backlog.iter().sum::<usize>() > keyspace.backlog_bytes_max();
            if is_too_long && backlog.iter().all(|bytes| *bytes <= backlog[shard]) {
                // Only the slowest replica loses its copies.
                let others = streams.values().filter_map(|(stream, _)| stream.first_needed(shard));
                guard.release_blocks(others.filter(|first| *first > needed).min().unwrap_or(end));
                backlog[shard] = guard.backlog_bytes();
            }
            if needed < end { unreleased.insert(shard) } else { unreleased.remove(shard) }
        }
        if has_changes {
            for (_, wake) in streams.values() {
                wake.notify_one();
            }
        }
        self.update_lagging(&mut state);
        self.update_activity(&mut state);
        unsealed
    }

    /// Makes plain writes wait while a replica that counts lags, or has lost its copy.
    fn update_lagging(&self, state: &mut StreamsState) {
        let now_ns = self.hub.clock.mono_ns();
        state.history.record(&state.sealed, now_ns);
        let due = state.history.due_blocks(now_ns);
        let is_backlog_long = state.backlog.iter().sum::<usize>()
            > self.hub.keyspace.backlog_bytes_max() / LAGGING_BACKLOG_SHARE;
        let lags = |stream: &Stream| {
            !stream.counted.is_empty()
                && (is_backlog_long || !stream.has_applied(due) || !stream.counted.is_subset(&stream.slots))
        };
        // Without a log, there is no position for which a write could wait.
        let is_lagging = state.streams.values().any(|(stream, _)| lags(stream)) && !state.logged.is_empty();
        self.hub.replication.set_lagging(is_lagging);
    }

    /// The lock that a first copy to a node holds.
    pub fn copy_turn(&self, to: NodeId) -> Arc<AsyncMutex<()>> {
        let turns = &mut self.state.lock().copy_turns;
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        Arc::clone(turns.entry(to).or_default())
    }

    /// Begins the log of slots that this node has taken over, or that have a detached copy. The `replicas` have every write
    /// in their slots, so their streams continue without a copy.
    pub fn adopt(&self, slots: &SlotSet, replicas: &[(NodeProcess, SlotSet)]) {
        let keyspace = &self.hub.keyspace;
        let mut state = self.state.lock();
        let mut first = Vec::new();
        for (shard, numbers) in self.by_shard(slots) {
            first.push((shard, keyspace.lock(shard).log_slots(&numbers)));
        }
        state.note_logged(slots, &first);
        for (to, slots) in replicas.iter().filter(|(_, slots)| !slots.is_empty()) {
            let shards = keyspace.shard_map().shards_of(slots.iter());
            self.with_locked_stream(&mut state, *to, |(stream, ..)| {
                stream.adopt(slots, first.iter().copied().filter(|(shard, _)| shards.contains(*shard)))
            });
        }
    }

    /// The shards of some slots, each with the numbers that the slots have there.
    fn by_shard(&self, slots: &SlotSet) -> impl Iterator<Item = (usize, Vec<LocalSlot>)> + use<> {
        let shard_map = self.hub.keyspace.shard_map();
        let mut shards = vec![Vec::new(); shard_map.shards()];
        for slot in slots.iter() {
            shards[shard_map.shard_of(slot)].push(shard_map.slot_in_shard(slot));
        }
        shards.into_iter().enumerate().filter(|(_, numbers)| !numbers.is_empty())
    }

    /// Records the begin of a first copy, and returns its number.
    pub fn begin_copy(&self, to: NodeProcess) -> u64 {
        let mut state = self.state.lock();
        let number = state.next_number();
        state.copies.insert(to.id, number);
        number
    }

    /// Continues a first copy with the log of a shard. `hand_to_log` begins the log and returns its first block, which the
    /// stream holds with all later ones until the slots have joined. Returns false if `hand_to_log` has failed.
    pub fn hold(
        &self,
        to: NodeProcess,
        slots: &SlotSet,
        shard: usize,
        hand_to_log: impl FnOnce() -> Option<u64>,
    ) -> bool {
        let mut state = self.state.lock();
        let Some(first) = hand_to_log() else { return false };
        self.with_locked_stream(&mut state, to, |(stream, ..)| stream.hold(shard, first));
        state.joining.insert(to.id, slots.clone());
        state.note_logged(slots, &[(shard, first)]);
        true
    }

    /// Adds slots to a stream after their first copy, which the replica completed during the stream `number`. Returns
    /// false while the replica lacks earlier blocks.
    ///
    /// # Errors
    /// The stream has ended for good, or `check_table` has failed. That runs under the lock, so the slots cannot join
    /// after a later table has removed them.
    pub fn join(
        &self,
        to: NodeProcess,
        number: Option<u64>,
        slots: &SlotSet,
        check_table: impl FnOnce() -> Result<(), TransferError>,
    ) -> Result<bool, TransferError> {
        let shard_map = self.hub.keyspace.shard_map();
        let mut state = self.state.lock();
        check_table()?;
        let has_joined = self.with_locked_stream(&mut state, to, |(stream, _, wake)| {
            // The process may have left the slot table and returned since, and its new stream holds nothing.
            let is_held = slots.iter().all(|slot| stream.is_held(shard_map.shard_of(slot)));
            wake.notify_one();
            let has_joined = is_held.then(|| stream.join(slots))?;
            if has_joined && !(stream.is_open && number == Some(stream.number)) {
                // The next stream shows whether the replica still has the copy.
                stream.close();
            }
            Some(has_joined)
        });
        let has_joined = has_joined.flatten().ok_or(TransferError::CopyLost)?;
        if has_joined {
            state.joining.remove(&to.id);
        }
        Ok(has_joined)
    }

    /// Records the end of a first copy. If it has not joined, the replica drops it when the next stream opens.
    pub fn end_copy(&self, to: NodeProcess, has_joined: bool) {
        let mut state = self.state.lock();
        state.copies.remove(&to.id);
        if has_joined {
            return;
        }
        self.with_locked_stream(&mut state, to, |(stream, _, wake)| {
            stream.release();
            stream.close();
            wake.notify_one();
        });
        if state.joining.remove(&to.id).is_some() {
            self.end_unused_logs(&mut state);
        }
    }

    /// Slots of which a replica has a copy that follows the changes.
    pub fn slots(&self, to: NodeProcess) -> SlotSet {
        self.with_stream(to, |(stream, ..)| stream.slots.clone()).unwrap_or_default()
    }

    /// Slots for which replies wait for a replica.
    pub fn counted_slots(&self, to: NodeProcess) -> SlotSet {
        self.with_stream(to, |(stream, ..)| stream.counted.clone()).unwrap_or_default()
    }

    /// Sets the slots for which replies wait for a replica. Call it after each change of them, and of its
    /// copies.
    pub fn set_counted(&self, to: NodeProcess, counted: &SlotSet) {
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

    /// Whether a replica has made no progress for this long although there are changes, cannot be reached, or lags by
    /// `LAG_PER_STALL` times as long.
    pub fn is_stalled(&self, to: NodeProcess, limit_ns: u64) -> bool {
        let mut state = self.state.lock();
        let now_ns = self.note_time(&mut state);
        let is_stalled = self.with_locked_stream(&mut state, to, |(stream, sealed, _)| {
            if !*self.is_active.borrow() || stream.is_open && !stream.is_behind(sealed) {
                stream.progress_ns = now_ns;
            }
            stream.lag_ns(sealed, now_ns) > LAG_PER_STALL * limit_ns
                || now_ns.saturating_sub(stream.progress_ns) > limit_ns
        });
        is_stalled.unwrap_or(true)
    }

    /// Age of the oldest change that a replica has not applied.
    pub fn lag_ns(&self) -> u64 {
        let StreamsState { streams, sealed, .. } = &mut *self.state.lock();
        let now_ns = self.hub.clock.mono_ns();
        streams.values_mut().map(|(stream, _)| stream.lag_ns(sealed, now_ns)).max().unwrap_or(0)
    }

    /// For each shard of these slots, the block that has all changes until now; 0 for other shards.
    pub fn log_positions(&self, slots: &SlotSet) -> Vec<u64> {
        let keyspace = &self.hub.keyspace;
        let shards = keyspace.shard_map().shards_of(slots.iter());
        let position = |shard| shards.contains(shard).then(|| keyspace.lock(shard).log_position()).flatten();
        (0..keyspace.shards()).map(|shard: usize| position(shard).unwrap_or(0)).collect()
    }

    /// Whether all replicas for which replies in these slots wait have the slots, and have applied these blocks.
    pub fn counted_have_applied(&self, slots: &SlotSet, blocks: &[u64]) -> bool {
        self.state.lock().streams.values().all(|(stream, _)| {
            let counted = stream.counted.intersection(slots);
            counted.is_empty()
                || counted.is_subset(&stream.slots) && stream.is_open && stream.has_applied(blocks)
        })
    }

    /// Whether a replica has applied these blocks, one for each shard.
    pub fn has_applied(&self, to: NodeProcess, blocks: &[u64]) -> bool {
        self.with_stream(to, |(stream, ..)| stream.is_open && stream.has_applied(blocks)).unwrap_or(false)
    }

    /// Sets the slots for which replies wait for replicas. Their changes are logged at least as long, because a
    /// reply waits for a position in the log.
    pub fn set_awaited(&self, slots: SlotSet) {
        let mut state = self.state.lock();
        state.awaited = slots;
        self.end_unused_logs(&mut state);
    }

    /// Ends the logs of slots that no replica follows any more.
    fn end_unused_logs(&self, state: &mut StreamsState) {
        let StreamsState { streams, joining, logged, awaited, .. } = state;
        let used = streams.values().map(|(stream, _)| &stream.slots).chain(joining.values());
        let unused = used.fold(logged.without(awaited), |unused, used| unused.without(used));
        for (shard, numbers) in self.by_shard(&unused) {
            self.hub.keyspace.lock(shard).unlog_slots(&numbers);
        }
        *logged = logged.without(&unused);
    }
}
