//! Stops serving at a shutdown, and restores the state of the slots in the next process (R15).
//!
//! The restored process installs the saved table first, and later ones as its predecessor would
//! have. It gets no lease before a table lists it, and that table says which of its keys are still
//! valid.

use std::sync::Arc;

use crate::slots::copies::Copies;
use crate::slots::ownership::{OwnershipState, SlotOwnership};
use larder_base::slot::Slot;
use larder_base::wait::WakeEvent;
use larder_cluster_rules::saved_node::SavedNode;
use larder_cluster_rules::slot_copy_states::{LocalCopy, LocalEvent};
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::TableVersion;

impl SlotOwnership {
    /// Stops serving and replicating for good, so that no command or primary changes a key any
    /// more. The state for the next process goes to [`Self::stopped`]. A second call does nothing.
    pub fn stop(&self) {
        let mut state = self.state.lock();
        let router = &self.hub.cluster.router;
        if router.is_stopped() {
            return;
        }

        router.set_stopped();
        self.stop_serving(&SlotSet::all());
        self.drop_flushed_copies(&mut state);

        let table = Arc::clone(&state.view.table);
        let owned = table.owned_slots(self.process.id);
        let copies = &state.copies;
        // A copy with half of an atomic batch is like one that has missed changes.
        let complete = copies
            .states
            .slots(LocalCopy::is_complete)
            .without(&copies.in_batch)
            .without(&owned);
        let others = copies.states.slots(LocalCopy::is_stored).without(&owned);
        let slots = state.taken_over().union(&others);
        let unloaded = state
            .loads
            .wanted
            .union(&state.loads.running)
            .intersection(&owned);
        let missing = state.withheld.union(&unloaded);
        let node = SavedNode {
            id: self.process.id,
            incarnation: state.predecessor.unwrap_or(self.process.incarnation),
            table: (*table).clone(),
            complete: complete.union(&self.replicated_slots(&state)).to_ranges(),
            outdated: others.without(&complete).union(&missing).to_ranges(),
        };

        state.copies = Copies::default();
        state.unlogged = Default::default();
        state.withheld = SlotSet::default();
        self.publish_copies(&mut state);
        drop(state);

        self.hub.clients.sleepers.wake(WakeEvent::SlotsChanged);
        self.loss_notifier().notify_lost(&SlotSet::all());
        self.stopped.send_replace(Some((node, slots)));
    }

    /// The slots of this node of which all in-sync members have every write.
    fn replicated_slots(&self, state: &OwnershipState) -> SlotSet {
        // An absent process has forgotten the progress of its replicas.
        let is_present = state.view.table.is_current(self.process);
        if !is_present && state.predecessor.is_none() {
            return SlotSet::default();
        }
        let slots = state
            .taken_over()
            .without(&state.unlogged.all.without(&state.unlogged.continued));
        slots.without(
            &self
                .hub
                .replication
                .unreplicated(&self.hub.keyspace, &slots),
        )
    }

    /// Waits for [`Self::stop`], and for the changes that were being applied then. Returns the
    /// state for the next process, and the slots whose keys belong to it.
    pub async fn stopped(&self) -> Option<(SavedNode, SlotSet)> {
        let stopped = self
            .stopped
            .subscribe()
            .wait_for(Option::is_some)
            .await
            .ok()?
            .clone();
        self.wait_for_claims().await;
        stopped
    }

    /// Takes over the state of an earlier process whose keys are loaded. Call it before any other
    /// table is installed. If the state is that of another node or cluster, it purges the keys, and
    /// there is no [`Self::predecessor`].
    pub fn restore(&self, saved: &SavedNode) {
        let keyspace = &self.hub.keyspace;
        let owned = saved.table.owned_slots(saved.id);
        let is_own = saved.id == self.process.id && saved.incarnation < self.process.incarnation;
        let is_restored = is_own && self.install(Arc::new(saved.table.clone()));

        let mut state = self.state.lock();
        let others = if is_restored {
            SlotSet::all().without(&owned)
        } else {
            SlotSet::all()
        };
        let stale = SlotSet::from_iter(keyspace.slots_with_keys(others.iter()));
        keyspace.hide_slots(stale.iter());
        state.dirty = state.dirty.union(&stale);
        self.has_dirty_slots.notify_one();
        if !is_restored {
            return;
        }

        state.predecessor = Some(saved.incarnation);
        // The keys of its own slots come from the snapshot, and not from copies.
        state.unannounced_losses = SlotSet::default();
        state.withheld = SlotSet::from_ranges(&saved.outdated).intersection(&owned);
        for slot in state.withheld.iter().collect::<Vec<Slot>>() {
            state.epochs[usize::from(slot.number())] = TableVersion::NONE;
            state.unlogged.all.remove(slot);
        }

        // The table that lists this process may have any copy in sync, and commands run before the
        // streams know of it.
        let unreplicated = owned
            .without(&SlotSet::from_ranges(&saved.complete))
            .without(&state.withheld);
        self.hub.replication.set_detached(&SlotSet::all());
        self.hub
            .replication
            .note_writes(|slot| unreplicated.contains(slot));

        let complete = SlotSet::from_ranges(&saved.complete).intersection(&others);
        let outdated = SlotSet::from_ranges(&saved.outdated).intersection(&others);
        self.make_replica_slots(
            &mut state,
            &complete,
            LocalEvent::Adopt { is_complete: true },
        );
        self.make_replica_slots(
            &mut state,
            &outdated,
            LocalEvent::Adopt { is_complete: false },
        );
        self.publish_copies(&mut state);
    }

    /// The incarnation whose snapshot this process has restored; `None` once the slot table lists
    /// this process.
    pub fn predecessor(&self) -> Option<u64> {
        self.state.lock().predecessor
    }

    /// Ends the restored copies when a table lists this process, because no primary sends their
    /// changes. Those that are still in sync stay until their primary removes or compares them.
    pub(super) fn end_restore(&self, state: &mut OwnershipState) {
        let table = Arc::clone(&state.view.table);
        if state.predecessor.is_some() && table.lists(self.process) {
            state.predecessor = None;
            self.release(state, &SlotSet::all());
        }
    }
}
