//! Slot ownership: holds the current slot table, and serves the slots that it gives to this node.
//!
//! A slot is served when the table gives it to this node *and* its keys belong to that ownership.
//! That is the case in three situations: this node had a complete copy, the slot was empty when it
//! came, or this node has owned it in the same epoch. All other keys in a slot are stale. They are
//! purged in small steps, and the slot is not served before that.
//!
//! An absent node keeps the slots that wait for it, and lacks only the lease to serve them (R13).
//! The keys of a slot that it has lost never become its own again: they only shorten the next copy
//! (R14).
//!
//! A replica of a slot has a hidden copy, too, which [`replica_slots`](super::replica_slots) keeps.
//! It serves the slot with these keys if the table says that the new owner continues with them. If
//! it has lost that copy, it *withholds* the slot and gives it back to an in-sync member, if need
//! be after that one's return. Only a slot without a present or awaited in-sync member starts
//! empty, which is reported.
//!
//! A lost slot is withdrawn first. Clients learn of the new owner only when no command runs in the
//! slot any more. [`crate::slots::client_notices`] then notifies clients that block, subscribe or
//! cache there.
//!
//! One lock guards all changes. It is never held across an await, and is taken before the lock of
//! any shard. Replication threads change the keys of copies without it, under a
//! [claim](super::claim).
//!
//! So the installation of a table may wait for a slow command. The Raft thread only *receives*
//! tables and extends the lease, which needs neither that lock nor a shard.

use std::sync::Arc;

use tokio::sync::{Notify, watch};

use crate::slots::client_notices::SlotLossNotifier;
use crate::slots::copies::{Claims, Copies};
use crate::slots::eviction_delay::EvictionDelay;
use larder_base::invariant;
use larder_base::lock::OuterMutex;
use larder_base::slot::{ALL_SLOTS_COUNT, Slot};
use larder_base::wait::WakeEvent;
use larder_cluster_rules::id::{ClusterId, NodeProcess};
use larder_cluster_rules::lease::{Lease, takes_nothing_from};
use larder_cluster_rules::routing::RoutingView;
use larder_cluster_rules::saved_node::SavedNode;
use larder_cluster_rules::slot_copy_states::{LocalCopy, LocalEvent};
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::in_sync::NO_REPLICAS;
use larder_cluster_rules::slot_table::{Member, SlotRange, SlotTable, TableVersion};
use larder_hub::Hub;
use larder_store::replication::slots::{PURGED_PER_STEP, SlotRole};

/// Maximum number of empty slots in one purge step.
const DIRTY_SLOTS_PER_STEP: usize = 256;

/// The current slot table and the slots that this node serves; see the module.
pub struct SlotOwnership {
    pub(super) hub: Arc<Hub>,
    /// Id and incarnation of this node.
    pub(super) process: NodeProcess,
    /// The cluster that this node belonged to before its start, if any.
    known_cluster: ClusterId,
    pub(super) state: OuterMutex<OwnershipState>,
    pub(super) claims: Claims,
    table: watch::Sender<Arc<SlotTable>>,
    /// See [`Self::newest`]. The lease changes under its lock, so that a lease of an earlier
    /// generation is never extended after its end.
    newest: watch::Sender<Arc<SlotTable>>,
    pub(super) has_dirty_slots: Notify,
    pub(super) wants_snapshot: Notify,
    /// See [`Self::subscribe_to_changes`].
    pub(super) changes: watch::Sender<()>,
    loss_notifier: Arc<SlotLossNotifier>,
    /// The state and the slots for the snapshot, once this node has stopped.
    pub(super) stopped: watch::Sender<Option<(SavedNode, SlotSet)>>,
}

/// Conditions of the slots. Each is a set of its own, not a state per slot. A migration pauses,
/// resumes and ends many slots at once. A lost slot may be dirty here while another node serves it.
pub(super) struct OwnershipState {
    pub(super) view: Arc<RoutingView>,
    /// For each slot the epoch of the ownership that its keys belong to; `NONE` without one.
    pub(super) epochs: Vec<TableVersion>,
    pub(super) copies: Copies,
    /// Slots that may have stale keys.
    pub(super) dirty: SlotSet,
    /// Slots in the pause of a copy or hand-over from this node.
    paused: SlotSet,
    /// Paused slots of which all in-sync members have every write.
    replicated: SlotSet,
    /// Slots that arrived with in-sync replicas. They are served when their changes reach these
    /// replicas.
    pub(super) unlogged: UnloggedSlots,
    /// See [`SlotOwnership::take_unannounced_losses`].
    pub(super) unannounced_losses: SlotSet,
    /// See [`SlotOwnership::withheld`].
    pub(super) withheld: SlotSet,
    /// The incarnation whose snapshot this process has restored, until a table lists this process.
    pub(super) predecessor: Option<u64>,
    pub(super) eviction_delay: EvictionDelay,
    pub(super) loads: SnapshotLoads,
}

impl OwnershipState {
    pub(super) fn taken_over(&self) -> SlotSet {
        all_slots()
            .filter(|slot| self.epochs[usize::from(slot.number())] != TableVersion::NONE)
            .collect()
    }
}

/// The slots that [start from a snapshot](super::snapshot_loads), by their progress.
#[derive(Default)]
pub(super) struct SnapshotLoads {
    pub(super) wanted: SlotSet,
    /// No other keys may enter these, whoever owns them meanwhile.
    pub(super) running: SlotSet,
    /// These are about to be taken over.
    pub(super) done: SlotSet,
}

/// Slots that arrived with in-sync replicas, and whose log has not begun.
#[derive(Clone, Default)]
pub struct UnloggedSlots {
    pub all: SlotSet,
    /// Those with the same keys as their replicas. This node has lost its copy of the others.
    pub continued: SlotSet,
}

impl SlotOwnership {
    /// Creates the state of a node without keys. With a bootstrapped `known_cluster`, tables of
    /// other clusters are refused: a restarted member must not follow a foreign cluster that
    /// answers first. `process` is the node's id and incarnation.
    pub fn new(hub: Arc<Hub>, process: NodeProcess, known_cluster: ClusterId) -> Self {
        let state = OwnershipState {
            view: Arc::new(RoutingView::new(Arc::default(), process.id)),
            epochs: vec![TableVersion::NONE; ALL_SLOTS_COUNT],
            copies: Copies::default(),
            dirty: SlotSet::default(),
            paused: SlotSet::default(),
            replicated: SlotSet::default(),
            unlogged: UnloggedSlots::default(),
            unannounced_losses: SlotSet::default(),
            withheld: SlotSet::default(),
            predecessor: None,
            eviction_delay: EvictionDelay::default(),
            loads: SnapshotLoads::default(),
        };
        Self {
            hub,
            process,
            known_cluster,
            state: OuterMutex::new(state),
            claims: Claims::default(),
            table: watch::Sender::new(Arc::default()),
            newest: watch::Sender::new(Arc::default()),
            has_dirty_slots: Notify::new(),
            wants_snapshot: Notify::new(),
            changes: watch::Sender::new(()),
            loss_notifier: Arc::default(),
            stopped: watch::Sender::new(None),
        }
    }

    /// The current slot table.
    pub fn table(&self) -> Arc<SlotTable> {
        Arc::clone(&self.table.borrow())
    }

    /// Follows the current slot table.
    pub fn subscribe(&self) -> watch::Receiver<Arc<SlotTable>> {
        self.table.subscribe()
    }

    /// Follows the changes of the copies and of the [unlogged](Self::unlogged) slots.
    pub(crate) fn subscribe_to_changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Notifies clients of lost slots.
    pub fn loss_notifier(&self) -> &Arc<SlotLossNotifier> {
        &self.loss_notifier
    }

    /// The latest table that this node has received. It may still wait for its installation.
    pub(crate) fn newest(&self) -> Arc<SlotTable> {
        Arc::clone(&self.newest.borrow())
    }

    /// Follows the [newest](Self::newest) table.
    pub(crate) fn subscribe_to_newest(&self) -> watch::Receiver<Arc<SlotTable>> {
        self.newest.subscribe()
    }

    /// Makes a table the newest one if it is later and of the same cluster. Returns whether it is.
    /// A table of a later generation ends the lease of this node, and one with another spread
    /// database ends its process.
    pub(crate) fn receive(&self, table: &Arc<SlotTable>) -> bool {
        self.newest.send_if_modified(|newest| {
            if !is_successor(table, newest, self.known_cluster) {
                return false;
            }
            if let Err(reason) = table.check_spread(self.hub.keyspace.spread()) {
                self.hub.shutdown_signal.fail(reason.to_string());
                return false;
            }
            if table.generation > newest.generation {
                // The lease is from a leader before the recovery, and the present one does not know
                // of it.
                self.hub.cluster.router.end_lease();
            }
            *newest = Arc::clone(table);
            true
        })
    }

    /// Puts a granted lease into effect. Returns false if it has to wait for the installation of
    /// its table (R3), or is of another generation.
    pub(crate) fn extend_lease(&self, lease: Lease) -> bool {
        let cluster = &self.hub.cluster;
        let newest = self.newest.borrow();
        let Some(end) = lease.end(newest.full_version()) else {
            return false;
        };

        let installed = self.table();
        if installed.full_version() < lease.table {
            if !takes_nothing_from(self.process, &installed, &newest) {
                return false;
            }
            // Neither reads from an outdated copy nor the links of a dead node (R19) may outlast
            // the present lease.
            cluster
                .router
                .retain_copies(&newest.in_sync_slots(self.process.id));
            for dead in newest.deaths_since(&installed) {
                cluster.fences.close(dead, self.process);
            }
        }

        self.hub.extend_lease(end);
        true
    }

    /// Installs the tables that this node receives. Run it on the control thread.
    pub(crate) async fn install_forever(self: Arc<Self>) {
        let mut received = self.subscribe_to_newest();
        self.install_newest();
        while received.changed().await.is_ok() {
            self.install_newest();
        }
    }

    /// [Installs](Self::install) the newest table, unless that has happened.
    pub(crate) fn install_newest(&self) {
        self.install(self.newest());
    }

    /// Installs a slot table if it is later than the current one and of the same cluster. Returns
    /// whether it was installed.
    ///
    /// Call it on the control thread only. The tasks there rely on one table between two awaits.
    pub fn install(&self, table: Arc<SlotTable>) -> bool {
        self.receive(&table);
        let mut state = self.state.lock();
        if !is_successor(&table, &state.view.table, self.known_cluster) {
            return false;
        }

        self.hub
            .settings_installer
            .install(&self.hub, &state.view.table, &table);
        self.hub.choose_sentinel_master(&table);
        let router = &self.hub.cluster.router;
        let view = Arc::new(RoutingView::new(Arc::clone(&table), self.process.id));

        // The keys of a stopped node stay as they are, because its snapshot is being saved. It only
        // redirects clients.
        if router.is_stopped() {
            router.install_view(Arc::clone(&view));
            state.view = view;
            self.table.send_replace(table);
            self.hub.clients.sleepers.wake(WakeEvent::SlotsChanged);
            return true;
        }

        let earlier = Arc::clone(&state.view.table);
        state.eviction_delay.follow(&earlier, &table);
        self.drop_flushed_copies(&mut state);

        let lost = self.revoke(&mut state, &table);
        // Commands in the lost slots must end before the new view redirects clients to the next
        // owner.
        self.stop_serving(&lost);
        // The next owner may lack writes whose replies are still held, so these replies must never
        // be sent.
        if !lost.is_subset(&state.replicated) {
            self.hub.replication.record_lost_slots();
        }

        // DBSIZE and SCAN must not show stale keys until they are purged.
        self.hub.keyspace.hide_slots(lost.iter());
        if !lost.is_empty() {
            // Other nodes will change these keys without this one noticing, so no watch or fill
            // lease may outlast the loss.
            for slot in lost.iter() {
                self.hub.keyspace.count_slot_loss(slot);
            }
            self.hub
                .keyspace
                .forget_fill_leases(|slot| lost.contains(slot));
        }

        router.set_has_paused_slots(!state.paused.is_empty());
        router.install_view(Arc::clone(&view));
        self.hub
            .cluster
            .record_table(&view, self.hub.clock.unix_time());
        let before = std::mem::replace(&mut state.view, view);
        for dead in table.deaths_since(&before.table) {
            self.hub.cluster.fences.close(dead, self.process);
        }

        // The copies are adjusted first, because `acquire` takes each complete one for the keys of
        // its slot.
        self.carry_copies_over(&mut state, &before.table, &lost);
        self.begin_new_databases(&mut state, &before.table);
        self.serve_acquired(&mut state);
        self.end_restore(&mut state);
        self.publish_copies(&mut state);

        if !state.dirty.is_empty() {
            self.has_dirty_slots.notify_one();
        }

        self.table.send_replace(table);
        drop(state);
        self.hub.clients.sleepers.wake(WakeEvent::SlotsChanged);
        if !lost.is_empty() {
            self.loss_notifier.notify_lost(&lost);
        }
        true
    }

    /// Returns the slots that this node has lost, also if it owns them again in another epoch.
    fn revoke(&self, state: &mut OwnershipState, table: &SlotTable) -> SlotSet {
        let mut lost = SlotSet::default();
        let mut present = vec![TableVersion::NONE; ALL_SLOTS_COUNT];
        for range in table.owned_ranges(self.process.id) {
            present[range.numbers()].fill(range.epoch);
        }
        for (slot, epoch) in all_slots().zip(present) {
            let own = &mut state.epochs[usize::from(slot.number())];
            // With another epoch, a different node may have served the slot in between, and the
            // keys here are stale (R14).
            if *own != TableVersion::NONE && *own != epoch {
                *own = TableVersion::NONE;
                state.paused.remove(slot);
                state.unlogged.all.remove(slot);
                state.unlogged.continued.remove(slot);
                state.unannounced_losses.remove(slot);
                lost.insert(slot);
            }
        }
        lost
    }

    /// Serves the slots that [`Self::acquire`] returns.
    pub(super) fn serve_acquired(&self, state: &mut OwnershipState) {
        let cluster = &self.hub.cluster;
        let slots = self.acquire(state);
        let arrived = slots.without(&cluster.router.served());
        cluster.reservations.note_arrival(&arrived);
        cluster.router.serve(&slots);
    }

    /// Takes over slots whose keys are in place: empty ones, and those of which this node has a
    /// complete copy. Returns all slots that this node may serve.
    pub(super) fn acquire(&self, state: &mut OwnershipState) -> SlotSet {
        if self.hub.cluster.router.is_stopped() {
            return SlotSet::default();
        }

        let view = Arc::clone(&state.view);
        let mut ready = SlotSet::default();
        let busy = state
            .dirty
            .union(&self.claims.read(&state.copies))
            .union(&state.loads.running);
        let saved = self
            .saved_slots()
            .without(&state.loads.done)
            .without(&state.loads.running);
        state.loads.wanted = SlotSet::default();

        // The withheld slots are determined again below. Those that have another owner now were
        // given back.
        let reassigned =
            std::mem::take(&mut state.withheld).without(&view.table.owned_slots(self.process.id));
        self.apply(state, &reassigned, LocalEvent::GiveBack);
        let given_back = state
            .copies
            .states
            .slots(|copy| copy == LocalCopy::GivenBack);
        let complete = state.copies.states.slots(LocalCopy::is_complete);

        let mut arrived = Vec::new();
        // A table that lists an earlier process of this node gives it nothing to serve, unless it
        // has that one's snapshot.
        let has_keys = view.table.lists(self.process) || state.predecessor.is_some();
        let may_serve = |member: &Member| member.is_present() || member.is_awaited();
        for range in view.table.owned_ranges(self.process.id) {
            for slot in (range.start..=range.end).filter_map(Slot::new) {
                if state.epochs[usize::from(slot.number())] != range.epoch {
                    let lacks_copy = has_keys
                        && range.continues != TableVersion::NONE
                        && !complete.contains(slot);
                    // Served empty, the slot would make its replicas drop the last keys (R18). But
                    // if it was given back and has come here again, no in-sync member had the keys,
                    // and it would circle for ever.
                    if lacks_copy
                        && view.table.in_sync_members(range).any(may_serve)
                        && !given_back.contains(slot)
                    {
                        state.withheld.insert(slot);
                        continue;
                    }

                    if (lacks_copy || has_keys && range.has_lost_keys) && saved.contains(slot) {
                        state.loads.wanted.insert(slot);
                        continue;
                    }

                    // Stale keys must be purged first, and a claim may be in the middle of an
                    // atomic batch. The end of either calls this function again.
                    if busy.contains(slot) {
                        continue;
                    }
                    arrived.push((slot, range));
                } else {
                    ready.insert(slot);
                }
            }
        }

        if !state.loads.wanted.is_empty() {
            self.wants_snapshot.notify_one();
        }

        self.apply(
            state,
            &arrived.iter().map(|(slot, _)| *slot).collect(),
            LocalEvent::TakeOver,
        );
        let mut taken = SlotSet::default();
        for (slot, range) in arrived {
            // A forbidden transition has the keys purged first.
            if !state.dirty.contains(slot) {
                Self::take_over(state, slot, range, complete.contains(slot));
                taken.insert(slot);
            }
        }

        // With replicas, the keys stay hidden until `serve_logged`, so that none is evicted before
        // the log has begun. The replicas would keep such a key, and a later DEL would find nothing
        // to log. Such slots come from a hand-over. A failover leaves no in-sync replica, so its
        // slots are shown and served at once.
        let shown = taken.intersection(&complete).without(&state.unlogged.all);
        self.hub.keyspace.show_slots(shown.iter());

        ready
            .union(&taken)
            .without(&state.paused)
            .without(&state.unlogged.all)
    }

    fn take_over(state: &mut OwnershipState, slot: Slot, range: &SlotRange, has_copy: bool) {
        state.epochs[usize::from(slot.number())] = range.epoch;
        // A recovery may return a slot to an owner that has given its keys away since.
        if !has_copy
            && (range.continues != TableVersion::NONE
                || state.view.table.predates_recovery(range.epoch))
        {
            state.unannounced_losses.insert(slot);
        }
        if range.in_sync != NO_REPLICAS {
            state.unlogged.all.insert(slot);
            if has_copy {
                state.unlogged.continued.insert(slot);
            }
        }
    }

    /// The slots that this node has begun to serve empty since the last call, although the table
    /// says that they keep their keys.
    pub fn take_unannounced_losses(&self) -> SlotSet {
        let mut state = self.state.lock();
        // A table that lists an earlier process of this node gives it nothing to serve.
        if state.view.table.is_current(self.process) {
            std::mem::take(&mut state.unannounced_losses)
        } else {
            SlotSet::default()
        }
    }

    /// The slots that this node owns without the keys that the table expects here, while an in-sync
    /// member has them. They are not served.
    pub fn withheld(&self) -> SlotSet {
        self.state.lock().withheld.clone()
    }

    /// The slots of this node whose keys are in place.
    pub(crate) fn taken_over(&self) -> SlotSet {
        self.state.lock().taken_over()
    }

    /// The slots that wait for [`Self::serve_logged`].
    pub fn unlogged(&self) -> UnloggedSlots {
        self.state.lock().unlogged.clone()
    }

    /// Serves slots that arrived with in-sync replicas. Replies to their writes must wait for these
    /// replicas.
    pub fn serve_logged(&self, slots: &SlotSet) {
        let mut state = self.state.lock();
        invariant::check(
            state.unlogged.continued.is_subset(&state.unlogged.all),
            "a slot that is still hidden is not served",
        );
        self.hub
            .keyspace
            .show_slots(state.unlogged.continued.intersection(slots).iter());
        // Another thread may have taken further slots over since these were read.
        state.unlogged.all = state.unlogged.all.without(slots);
        state.unlogged.continued = state.unlogged.continued.without(slots);
        self.serve_acquired(&mut state);
        self.publish_copies(&mut state);
        drop(state);
        self.hub.clients.sleepers.wake(WakeEvent::SlotsChanged);
    }

    /// Waits until some slots have stale keys.
    pub(crate) async fn wait_for_dirty_slots(&self) {
        self.has_dirty_slots.notified().await;
    }

    /// Purges some stale keys. Returns whether there are more.
    pub fn purge_dirty_some(&self) -> bool {
        let mut state = self.state.lock();
        let claimed = self.claims.read(&state.copies);
        let dirty: Vec<Slot> = state
            .dirty
            .without(&claimed)
            .iter()
            .take(DIRTY_SLOTS_PER_STEP)
            .collect();
        let mut has_own = false;
        for slot in dirty {
            let was_empty = self.hub.keyspace.purge_slot(slot, 0);
            if !was_empty && !self.hub.keyspace.purge_slot(slot, PURGED_PER_STEP) {
                break;
            }
            state.dirty.remove(slot);
            self.hub.keyspace.show_slots([slot]);
            has_own |= state.view.is_local(slot);
            // Empty slots are cheap, but a step removes the keys of only one slot, because it holds
            // the lock.
            if !was_empty {
                break;
            }
        }
        // The end of a claim wakes the purge again.
        let has_more = !state.dirty.is_subset(&claimed);
        if has_own {
            self.serve_acquired(&mut state);
            self.changes.send_replace(());
            drop(state);
            self.hub.clients.sleepers.wake(WakeEvent::SlotsChanged);
        }
        has_more
    }

    /// Pauses slots: after the call no command runs in them, and none starts. Returns false if one
    /// of them is not served here.
    pub fn pause(&self, slots: &SlotSet) -> bool {
        let mut state = self.state.lock();
        if !slots.is_subset(&self.hub.cluster.router.served()) {
            return false;
        }
        state.paused = state.paused.union(slots);
        self.hub.cluster.router.set_has_paused_slots(true);
        self.stop_serving(slots);
        // An eviction is a change, too, and the next owner must have all changes.
        self.suspend_eviction(slots, true);
        true
    }

    /// Records that all in-sync members have every write of paused slots, so that none is lost with
    /// the slots.
    pub fn note_replicated(&self, slots: &SlotSet) {
        let mut state = self.state.lock();
        state.replicated = state.replicated.union(slots);
    }

    /// Ends the pause of slots. This node serves those that it still owns.
    pub(crate) fn resume(&self, slots: &SlotSet) {
        let mut state = self.state.lock();
        state.paused = state.paused.without(slots);
        state.replicated = state.replicated.without(slots);
        self.hub
            .cluster
            .router
            .set_has_paused_slots(!state.paused.is_empty());
        // Another thread may pause the slots again as soon as the lock is free.
        self.suspend_eviction(slots, false);
        self.serve_acquired(&mut state);
        self.hub.clients.sleepers.wake(WakeEvent::SlotsChanged);
        drop(state);
        self.loss_notifier.notify_resumed(slots);
    }

    fn suspend_eviction(&self, slots: &SlotSet, is_paused: bool) {
        self.hub.keyspace.with_slots(slots.iter(), |_, db, number| {
            SlotRole::new(db, number).set_paused(is_paused);
        });
    }

    /// Withdraws slots, and waits until no command runs in them. A command checks its slot under
    /// the lock of its shard, so the next holder of the lock is outside.
    pub(super) fn stop_serving(&self, slots: &SlotSet) {
        if slots.is_empty() {
            return;
        }
        self.hub.cluster.router.stop_serving(slots);
        let layout = self.hub.keyspace.shard_map();
        let shards = layout.shards_of(slots.iter());
        for shard in shards {
            drop(self.hub.keyspace.lock(shard));
        }
    }
}

/// Whether `table` may replace `current`: it is later, and of the same cluster. The first table
/// must be of the known cluster, if there is one.
fn is_successor(table: &SlotTable, current: &SlotTable, known_cluster: ClusterId) -> bool {
    let own = if current.cluster.is_bootstrapped() {
        current.cluster
    } else {
        known_cluster
    };
    table.cluster.is_bootstrapped()
        && (!own.is_bootstrapped() || own == table.cluster)
        && table.full_version() > current.full_version()
}

fn all_slots() -> impl Iterator<Item = Slot> {
    (0..ALL_SLOTS_COUNT as u16).filter_map(Slot::new)
}

#[cfg(test)]
mod tests {
    use super::is_successor;
    use larder_cluster_rules::id::ClusterId;
    use larder_cluster_rules::slot_table::{SlotTable, TableChange, TableVersion};

    fn table(cluster: u128, version: u64) -> SlotTable {
        let mut table = SlotTable::default();
        table
            .apply(&TableChange::Bootstrap {
                cluster: ClusterId(cluster),
                spread: Default::default(),
                members: Vec::new(),
                replicas: 0,
            })
            .expect("the first change");
        table.version = TableVersion(version);
        table
    }

    #[test]
    fn only_a_later_table_of_the_same_cluster_is_installed() {
        let replaces =
            |new: &SlotTable, old: &SlotTable| is_successor(new, old, ClusterId::default());
        let none = SlotTable::default();
        assert!(!replaces(&none, &none), "no cluster");
        assert!(replaces(&table(1, 5), &none));
        assert!(replaces(&table(1, 6), &table(1, 5)));
        assert!(!replaces(&table(1, 5), &table(1, 5)) && !replaces(&table(1, 4), &table(1, 5)));
        assert!(!replaces(&table(2, 9), &table(1, 5)), "another cluster");
    }

    #[test]
    fn the_first_table_is_of_the_known_cluster() {
        let none = SlotTable::default();
        assert!(
            !is_successor(&table(2, 9), &none, ClusterId(1)),
            "another cluster"
        );
        assert!(is_successor(&table(1, 5), &none, ClusterId(1)));
    }
}
