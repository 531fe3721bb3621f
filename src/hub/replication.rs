//! Progress of the replicas, and the rule that releases the held reply to a write.
//!
//! **A reply may leave when each replica that counts for its slot has applied the changeset with
//! the write, and no detached copy has missed it.** `ShardProgress::is_applied` is that rule.
//!
//! Each shard numbers the changesets of its replication log, and a replica acknowledges them in
//! order. The replicas of a slot that count are those in sync, and new ones before this node
//! proposes them as in sync (R7 in `src/cluster-rules/README.md`).
//!
//! A *detached* copy is in sync, but gets no changes, as that of a stopped member. The first write
//! to its slot *misses* it, and replies in that slot then wait until the slot table no longer lists
//! it (R6).
//!
//! While no node replicates slots of this one, this costs one relaxed load for each command.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use ahash::RandomState;
use futures_util::future::BoxFuture;
use smallvec::SmallVec;
use tokio::sync::{Notify, SetOnce};

use crate::clients::{Client, signal};
use larder_base::limits::SENDERS_MAX;
use larder_base::lock::{Mutex, MutexGuard, RwLock};
use larder_base::slot::Slot;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_set::{SharedSlotSet, SlotSet};
use larder_store::key::ShardMap;
use larder_store::keyspace::Keyspace;
use larder_store::keyspace::log_signals::LogSignals;
use larder_store::replication::changeset::ChangesetNumber;

/// Shorter lists of writes may have several for one slot, because sorting costs more than it saves.
pub const DEDUPLICATED_WRITES_MIN: usize = 512;

/// Position of a write in the replication log of its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WritePosition {
    /// `None` if the write changed all slots of the shard.
    pub slot: Option<Slot>,
    pub shard: u8,
    /// Number of the changeset that has the write.
    pub changeset: ChangesetNumber,
}

/// Makes the task with which the worker of this number sends changes to the replicas.
pub type MakeSender = Box<dyn Fn(usize) -> BoxFuture<'static, ()> + Send + Sync>;

/// Replication state that all connections share.
pub struct Replication {
    is_active: AtomicBool,
    /// One bit for each sender that has a replica that lags.
    lagging: AtomicU32,
    /// Slots for which replies would wait for a replica that does not respond, and whether there
    /// are any.
    unresponsive: SharedSlotSet,
    has_unresponsive: AtomicBool,
    /// Whether `shortage` has any entry.
    lacks_room: AtomicBool,
    shortage: RwLock<Shortage>,
    failovers: AtomicU32,
    shard_map: ShardMap,
    shards: Box<[SharedProgress]>,
    log_signals: Arc<LogSignals>,
    make_sender: SetOnce<MakeSender>,
    /// Slots with a detached copy.
    detached: SharedSlotSet,
    has_missed: Notify,
}

const _: () = assert!(SENDERS_MAX <= u32::BITS as usize);

/// Aligned, so that workers that write to different shards share no cache line.
#[repr(align(128))]
struct SharedProgress(Mutex<ShardProgress>);

impl SharedProgress {
    fn lock(&self) -> MutexGuard<'_, ShardProgress> {
        self.0.lock()
    }
}

/// The replicas that have no memory for this node's writes.
#[derive(Debug, Default)]
struct Shortage {
    /// Nodes that would drop their copies if these grew further.
    full_nodes: Vec<NodeId>,
    /// Slots whose new replicas have had no room for a copy.
    uncopied: SlotSet,
}

/// The replicas of some slots. Few sets are in use, so the check of a write stays within the
/// processor's cache.
#[derive(Debug, Default)]
struct ReplicaSet {
    nodes: SmallVec<NodeId, 1>,
    /// Number of slots with these replicas. A set without slots is free.
    slots: usize,
    /// The last changeset that all nodes have applied.
    applied: Option<ChangesetNumber>,
}

/// Progress of all replicas in one shard.
#[derive(Debug)]
struct ShardProgress {
    /// For each node the last changeset that it has applied.
    applied: HashMap<NodeId, ChangesetNumber, RandomState>,
    /// The replicas that count, for each slot that has any, as an index into `sets`. Each write is
    /// looked up here, so it is a list indexed by `LocalSlot`. The list is empty until a slot has a
    /// replica.
    set_of_slot: Vec<Option<u16>>,
    shard_map: ShardMap,
    sets: Vec<ReplicaSet>,
    /// Number of replicas that slots had when they left this node. WAIT may still ask for their
    /// writes.
    departed: HashMap<Slot, u8, RandomState>,
    /// Slots in which a write has missed a detached copy.
    missed: HashSet<Slot, RandomState>,
    /// Clients that wait for a write, by id.
    waiting: HashMap<u64, (WritePosition, Arc<Client>), RandomState>,
}

impl Replication {
    /// The state of a node without replicas.
    pub fn new(shard_map: &ShardMap, log_signals: Arc<LogSignals>) -> Self {
        let progress = |shard| ShardProgress {
            applied: HashMap::default(),
            set_of_slot: Vec::new(),
            shard_map: shard_map.of_shard(shard),
            sets: Vec::new(),
            departed: HashMap::default(),
            missed: HashSet::default(),
            waiting: HashMap::default(),
        };
        Self {
            is_active: AtomicBool::new(false),
            lagging: AtomicU32::new(0),
            unresponsive: SharedSlotSet::default(),
            has_unresponsive: AtomicBool::new(false),
            lacks_room: AtomicBool::new(false),
            shortage: RwLock::default(),
            failovers: AtomicU32::new(0),
            shard_map: shard_map.clone(),
            shards: (0..shard_map.shards())
                .map(|shard| SharedProgress(Mutex::new(progress(shard))))
                .collect(),
            log_signals,
            make_sender: SetOnce::new(),
            detached: SharedSlotSet::default(),
            has_missed: Notify::new(),
        }
    }

    /// Whether other nodes replicate slots of this node.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Sets whether the slots of this node have replicas, or should have some. Set it before the
    /// first replica counts. It stays set while a copy is detached.
    pub fn set_active(&self, is_active: bool) {
        self.is_active.store(
            is_active || !self.detached.load().is_empty(),
            Ordering::Relaxed,
        );
    }

    /// Whether a replica whose acknowledgements are required lags so far that even SETs of new keys
    /// wait for them.
    #[inline]
    pub fn is_lagging(&self) -> bool {
        self.lagging.load(Ordering::Relaxed) != 0
    }

    /// Sets whether a replica lags in the shards of one sender.
    pub fn set_lagging(&self, sender: usize, is_lagging: bool) {
        let bit = 1 << sender;
        // Each command reads this cache line, so it is written only for a change.
        if (self.lagging.load(Ordering::Relaxed) & bit != 0) != is_lagging {
            self.lagging.fetch_xor(bit, Ordering::Relaxed);
        }
    }

    /// Whether [`Self::is_unresponsive`] may be true for some slot.
    #[inline]
    pub fn has_unresponsive(&self) -> bool {
        self.has_unresponsive.load(Ordering::Relaxed)
    }

    /// Whether a write to the slot cannot be acknowledged soon, because a replica that counts does
    /// not respond.
    pub fn is_unresponsive(&self, slot: Slot) -> bool {
        self.unresponsive.contains(slot)
    }

    /// Sets the slots of [`Self::is_unresponsive`]. Calls must not overlap.
    pub fn set_unresponsive(&self, slots: &SlotSet) {
        if self.has_unresponsive() || !slots.is_empty() {
            self.unresponsive.store(slots);
            self.has_unresponsive
                .store(!slots.is_empty(), Ordering::Relaxed);
        }
    }

    /// Whether [`Self::has_room`] may be false for some slot.
    #[inline]
    pub fn lacks_room(&self) -> bool {
        self.lacks_room.load(Ordering::Relaxed)
    }

    /// Whether one of the in-sync `replicas` of a slot has room for more. Without any, it is
    /// whether a new one may have.
    pub fn has_room(&self, slot: Slot, replicas: impl Iterator<Item = NodeId>) -> bool {
        let shortage = self.shortage.read();
        let has_room = replicas
            .map(|node| !shortage.full_nodes.contains(&node))
            .max();
        has_room.unwrap_or(!shortage.uncopied.contains(slot))
    }

    /// Whether a replica has reported that it is full.
    pub fn is_full(&self, node: NodeId) -> bool {
        self.lacks_room() && self.shortage.read().full_nodes.contains(&node)
    }

    /// Sets [`Self::is_full`].
    pub fn set_full(&self, node: NodeId, is_full: bool) {
        if self.is_full(node) != is_full {
            self.change_shortage(|shortage| {
                shortage.full_nodes.retain(|other| *other != node);
                if is_full {
                    shortage.full_nodes.push(node);
                }
            });
        }
    }

    /// Records that the new replicas of the `refused` slots have no room. Slots stay in that state
    /// as long as they are `awaiting` a replica, so that an attempt at another node does not admit
    /// writes before it has succeeded.
    pub fn set_uncopied(&self, refused: &SlotSet, awaiting: &SlotSet) {
        if self.lacks_room() || !refused.is_empty() {
            self.change_shortage(|shortage| {
                shortage.uncopied = shortage.uncopied.union(refused).intersection(awaiting)
            });
        }
    }

    fn change_shortage(&self, change: impl FnOnce(&mut Shortage)) {
        let mut shortage = self.shortage.write();
        change(&mut shortage);
        self.lacks_room.store(
            !shortage.full_nodes.is_empty() || !shortage.uncopied.is_empty(),
            Ordering::Relaxed,
        );
    }

    /// Forgets the progress of a node that is no replica any more.
    pub fn forget(&self, node: NodeId) {
        self.set_full(node, false);
        for shard in &self.shards {
            let mut progress = shard.lock();
            progress.applied.remove(&node);
            progress.update_sets();
        }
    }

    /// Sets the replicas of a slot that count. Replies to its writes wait for all of them.
    pub fn set_replicas(&self, slot: Slot, nodes: &[NodeId]) {
        let mut progress = self.shards[self.shard_map.shard_of(slot)].lock();
        let has_fewer = progress
            .replicas(slot)
            .is_some_and(|set| set.nodes.iter().any(|node| !nodes.contains(node)));
        progress.set_replicas(slot, nodes);
        if has_fewer {
            progress.wake_ready();
        }
    }

    /// Sets the slots with a detached copy, and releases the replies that wait in others.
    pub fn set_detached(&self, slots: &SlotSet) {
        if self.detached.load() == *slots {
            return;
        }
        self.detached.store(slots);
        self.set_active(self.is_active());
        for shard in &self.shards {
            let mut progress = shard.lock();
            progress.missed.retain(|slot| slots.contains(*slot));
            progress.wake_ready();
        }
    }

    /// Whether a slot has a detached copy.
    #[inline]
    pub fn is_detached(&self, slot: Slot) -> bool {
        self.detached.contains(slot)
    }

    /// Records a write command on a slot. Returns whether it has missed a detached copy. Expiry and
    /// eviction miss none, but a command that changes nothing does: it may delete a key that only
    /// the copy still has.
    #[inline]
    pub fn note_write(&self, slot: Slot) -> bool {
        self.is_detached(slot) && self.note_missed(slot)
    }

    /// Records that a write to a slot has not reached its detached copy. Returns false if there is
    /// no such copy any more.
    #[cold]
    fn note_missed(&self, slot: Slot) -> bool {
        let mut progress = self.shards[self.shard_map.shard_of(slot)].lock();
        // The copy may have left since the first check, and then no call would release the slot.
        let is_detached = self.is_detached(slot);
        if is_detached && progress.missed.insert(slot) {
            self.has_missed.notify_one();
        }
        is_detached
    }

    /// As [`Self::note_write`], for all slots that `is_written` accepts.
    pub fn note_writes(&self, is_written: impl Fn(Slot) -> bool) {
        for slot in self.detached.load().iter().filter(|slot| is_written(*slot)) {
            self.note_missed(slot);
        }
    }

    /// The position for which a write to all slots of a shard waits. `changeset` is that of the
    /// shard's log, if it has one.
    pub fn position_of_shard(
        &self,
        shard: usize,
        changeset: Option<ChangesetNumber>,
    ) -> Option<WritePosition> {
        let has_missed = || !self.shards[shard].lock().missed.is_empty();
        let changeset = changeset.or_else(|| has_missed().then_some(ChangesetNumber::START))?;
        Some(WritePosition {
            slot: None,
            shard: shard as u8,
            changeset,
        })
    }

    /// The slots in which a write has missed a detached copy.
    pub fn missed(&self) -> SlotSet {
        let mut missed = SlotSet::default();
        for shard in &self.shards {
            for slot in &shard.lock().missed {
                missed.insert(*slot);
            }
        }
        missed
    }

    /// Waits until a slot is added to [`Self::missed`]. For one task.
    pub async fn wait_for_missed(&self) {
        self.has_missed.notified().await;
    }

    /// Those of the slots with a change that a replica that counts, or a detached copy, may lack.
    pub fn unreplicated(&self, keyspace: &Keyspace, slots: &SlotSet) -> SlotSet {
        let mut last_changes = Vec::new();
        keyspace.with_shards_of(slots.iter(), |slot, shard, local| {
            last_changes.push((slot, shard.last_logged_change(local)));
        });

        let mut unreplicated = SlotSet::default();
        for (slot, changeset) in last_changes {
            let shard = self.shard_map.shard_of(slot);
            let at = changeset.map(|changeset| WritePosition {
                slot: Some(slot),
                shard: shard as u8,
                changeset,
            });
            let progress = self.shards[shard].lock();
            if at.map_or(progress.missed.contains(&slot), |at| {
                !progress.is_applied(at)
            }) {
                unreplicated.insert(slot);
            }
        }
        unreplicated
    }

    /// Records that a slot has a new epoch, at this node or another. Call it before its replicas
    /// change.
    pub fn record_new_owner(&self, slot: Slot) {
        let mut progress = self.shards[self.shard_map.shard_of(slot)].lock();
        match progress.replicas(slot).map(|set| set.nodes.len()) {
            Some(replicas) => progress.departed.insert(slot, replicas as u8),
            None => progress.departed.remove(&slot),
        };
    }

    /// Records that a node has applied all changesets of a shard up to this one, as far as they
    /// have changes for it.
    pub fn record_applied(&self, node: NodeId, shard: u8, changeset: ChangesetNumber) {
        let Some(shard) = self.shards.get(usize::from(shard)) else {
            return;
        };
        let mut progress = shard.lock();
        if !progress.has_changeset(&node, changeset) {
            progress.applied.insert(node, changeset);
            progress.update_sets();
            progress.wake_ready();
        }
    }

    /// Signals [`signal::RESUME`] to the client as soon as all replicas have a write. It also makes
    /// the shard's sender send at once. A client waits for one write of each shard at a time.
    pub fn wake_when_applied(&self, at: WritePosition, client: &Arc<Client>) {
        let mut progress = self.progress_at(at);
        if progress.is_applied(at) {
            client.signal(signal::RESUME);
        } else {
            progress.waiting.insert(client.id, (at, Arc::clone(client)));
            drop(progress);
            self.log_signals.hurry(usize::from(at.shard));
        }
    }

    /// Removes the writes that all replicas have. A long list keeps only the last write of each
    /// slot. Returns the removed write that the fewest replicas have.
    pub fn drop_applied(&self, writes: &mut Vec<WritePosition>) -> Option<WritePosition> {
        writes.sort_unstable_by_key(|at| at.shard);
        let mut locked = None;
        let mut rarest = None;
        writes.retain(|&at| {
            drop(locked.take_if(|(shard, _)| *shard != at.shard));
            let (_, progress) = locked.get_or_insert_with(|| (at.shard, self.progress_at(at)));
            if !progress.is_applied(at) {
                return true;
            }
            let copies = progress.copies(at);
            if rarest.is_none_or(|(fewest, _)| copies < fewest) {
                rarest = Some((copies, at));
            }
            false
        });
        drop(locked);

        if writes.len() >= DEDUPLICATED_WRITES_MIN {
            writes.sort_unstable_by_key(|at| (at.shard, at.slot, Reverse(at.changeset)));
            writes.dedup_by_key(|at| (at.shard, at.slot));
        }
        rarest.map(|(_, at)| at)
    }

    /// Whether all replicas that count have a write.
    pub fn is_applied(&self, at: WritePosition) -> bool {
        self.progress_at(at).is_applied(at)
    }

    /// Number of replicas that have a write.
    pub fn copies(&self, at: WritePosition) -> usize {
        self.progress_at(at).copies(at)
    }

    /// Number of nodes that replicate slots of this node.
    pub fn nodes(&self) -> usize {
        let mut nodes: HashSet<NodeId> = HashSet::new();
        for shard in &self.shards {
            nodes.extend(shard.lock().used_sets().flat_map(|set| &set.nodes));
        }
        nodes.len()
    }

    /// Gives the workers their senders. Only the first call has an effect.
    pub fn start_senders(&self, make_sender: MakeSender) {
        let _ = self.make_sender.set(make_sender);
    }

    /// Sends the changes of a worker's share of the shards to the replicas, once the node has
    /// started. Each worker of a cluster node runs this, and one thread at a time.
    pub async fn run_sender(&self, worker: usize) {
        let make_sender = self.make_sender.wait().await;
        make_sender(worker).await;
    }

    /// Number of times that this process lost slots without a hand-over. Another node may then have
    /// served them without the writes that were not acknowledged before.
    #[inline]
    pub fn failovers(&self) -> u32 {
        self.failovers.load(Ordering::Acquire)
    }

    /// Records that this process has lost slots without a hand-over. No command may run in them any
    /// more. Clients that wait for replicas are disconnected, because the fate of their writes is
    /// unknown.
    pub fn record_lost_slots(&self) {
        self.failovers.fetch_add(1, Ordering::AcqRel);
        self.wake_all();
    }

    /// Signals [`signal::RESUME`] to all clients that wait for replicas. Without a lease, their
    /// replies then wait for the next one, and they are disconnected if that wait is given up.
    pub fn wake_all(&self) {
        for shard in &self.shards {
            for (_, (_, client)) in shard.lock().waiting.drain() {
                client.signal(signal::RESUME);
            }
        }
    }

    fn progress_at(&self, at: WritePosition) -> MutexGuard<'_, ShardProgress> {
        self.shards[usize::from(at.shard)].lock()
    }
}

impl ShardProgress {
    fn replicas(&self, slot: Slot) -> Option<&ReplicaSet> {
        let index = (*self
            .set_of_slot
            .get(self.shard_map.slot_in_shard(slot).index())?)?;
        self.sets.get(usize::from(index))
    }

    fn used_sets(&self) -> impl Iterator<Item = &ReplicaSet> {
        self.sets.iter().filter(|set| set.slots > 0)
    }

    fn set_replicas(&mut self, slot: Slot, nodes: &[NodeId]) {
        let number = self.shard_map.slot_in_shard(slot).index();
        if let Some(index) = self.set_of_slot.get_mut(number).and_then(Option::take) {
            self.sets[usize::from(index)].slots -= 1;
        }
        if nodes.is_empty() {
            return;
        }
        let index = self
            .sets
            .iter()
            .position(|set| *set.nodes == *nodes)
            .unwrap_or_else(|| self.add_set(nodes));
        self.sets[index].slots += 1;
        self.set_of_slot
            .resize(self.shard_map.slots_per_shard(), None);
        self.set_of_slot[number] = Some(index as u16);
    }

    /// Returns the index of a new set. It replaces a free one, so there are never more sets than
    /// slots.
    fn add_set(&mut self, nodes: &[NodeId]) -> usize {
        let index = self
            .sets
            .iter()
            .position(|set| set.slots == 0)
            .unwrap_or(self.sets.len());
        if index == self.sets.len() {
            self.sets.push(ReplicaSet::default());
        }
        self.sets[index].nodes = SmallVec::from(nodes);
        self.update_sets();
        index
    }

    fn update_sets(&mut self) {
        for set in &mut self.sets {
            set.applied = set
                .nodes
                .iter()
                .map(|node| self.applied.get(node).copied())
                .min()
                .flatten();
        }
    }

    fn has_changeset(&self, node: &NodeId, changeset: ChangesetNumber) -> bool {
        self.applied
            .get(node)
            .is_some_and(|applied| *applied >= changeset)
    }

    /// Whether a reply to this write may leave; see the module.
    fn is_applied(&self, at: WritePosition) -> bool {
        let have_write = |set: &ReplicaSet| set.applied >= Some(at.changeset);
        match at.slot {
            Some(slot) => {
                self.replicas(slot).is_none_or(have_write) && !self.missed.contains(&slot)
            }
            None => self.used_sets().all(have_write) && self.missed.is_empty(),
        }
    }

    fn copies(&self, at: WritePosition) -> usize {
        let count = |set: &ReplicaSet| {
            if set.applied >= Some(at.changeset) {
                set.nodes.len()
            } else {
                set.nodes
                    .iter()
                    .filter(|node| self.has_changeset(node, at.changeset))
                    .count()
            }
        };

        match at.slot {
            Some(slot) => match self.replicas(slot) {
                Some(set) => count(set),
                None => self.departed.get(&slot).copied().map_or(0, usize::from),
            },
            None => self.used_sets().map(count).min().unwrap_or(0),
        }
    }

    /// Wakes the clients whose writes are applied.
    fn wake_ready(&mut self) {
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.retain(|_, (at, client)| {
            let is_applied = self.is_applied(*at);
            if is_applied {
                client.signal(signal::RESUME);
            }
            !is_applied
        });
        self.waiting = waiting;
    }
}
