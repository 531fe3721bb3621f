//! Slot ownership: holds the current slot table, and serves the slots that it gives to this node.
//!
//! A slot is served when the table gives it to this node *and* its keys belong to that ownership. That is the
//! case in three situations: a completed migration brought the keys, the slot was empty when it came, or this
//! node has owned it in the same epoch. All other keys in a slot are stale. They are purged in small steps, and
//! the slot is not served before that.
//!
//! A node that was declared dead while it lived keeps the keys of its slots, hidden, as long as the table names
//! this [copy](crate::cluster::slot_table::absent). A migration completes the copy when the slot returns. For
//! that, the interim owner records from its first command on which keys it removes.
//!
//! A replica of a slot has a hidden copy, too, which [`followed`](super::followed) keeps. It serves the slot with
//! these keys if the table says that the new owner continues with them.
//!
//! A lost slot is withdrawn first. Clients learn of the new owner only when no command runs in the slot any
//! more. [`crate::peer::slots::client_notices`] then notifies clients that block, subscribe or cache there.
//!
//! One lock guards all changes. It is never held across an await, and is taken before the lock of any shard.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use tokio::sync::{Notify, watch};

use crate::base::lock::Mutex;
use crate::base::slot::{SLOT_COUNT, Slot};
use crate::cluster::id::{ClusterId, NodeId};
use crate::cluster::routing::{RoutingView, SlotSet};
use crate::cluster::slot_table::{SlotRange, SlotTable};
use crate::hub::Hub;
use crate::peer::slots::client_notices::SlotLossNotifier;
use crate::store::migration::export::PURGED_PER_STEP;

/// Maximum number of empty slots in one purge step.
const DIRTY_SLOTS_PER_STEP: usize = 256;

/// The current slot table and the slots that this node serves; see the module.
pub struct SlotOwnership {
    pub(super) hub: Arc<Hub>,
    /// Id and incarnation of this node.
    pub(super) process: (NodeId, u64),
    /// The cluster that this node belonged to before its start, if any.
    known_cluster: ClusterId,
    pub(super) state: Mutex<OwnershipState>,
    table: watch::Sender<Arc<SlotTable>>,
    pub(super) has_dirty_slots: Notify,
    loss_notifier: Arc<SlotLossNotifier>,
}

/// Conditions of the slots. Each is a set of its own, not a state per slot. A migration pauses, resumes and ends
/// many slots at once. A lost slot may be dirty here while another node serves it.
pub(super) struct OwnershipState {
    pub(super) view: Arc<RoutingView>,
    /// For each slot the epoch of the ownership that its keys belong to; 0 for none.
    pub(super) epochs: Vec<u64>,
    /// For each lost slot the epoch to which its old copy belongs; 0 for none. An import may have replaced some of
    /// the keys by later ones.
    pub(super) kept: Vec<u64>,
    /// For each slot the copy that this node has as a replica.
    pub(super) followed: Vec<FollowedCopy>,
    /// Slots in which a replicated unit was applied in part. They are neither served nor purged before its end.
    pub(super) in_unit: SlotSet,
    /// Slots that may have stale keys.
    pub(super) dirty: SlotSet,
    /// Slots in the final pause of a migration or hand-over from this node.
    paused: SlotSet,
    /// Paused slots of which all in-sync members have every write.
    replicated: SlotSet,
    /// Migrations to this node, by id.
    importing: BTreeMap<u64, ImportingSlots>,
    /// Whether slots record their removals, for an old copy on another node.
    records_removals: bool,
}

/// Copy of a slot that this node has as a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FollowedCopy {
    /// Epoch of the primary's ownership; 0 for no copy.
    pub epoch: u64,
    /// Whether the copy has all keys, so that changes can follow.
    pub is_complete: bool,
}

struct ImportingSlots {
    slots: Vec<Slot>,
    complete: bool,
}

impl OwnershipState {
    pub(super) fn is_importing(&self, slot: Slot) -> bool {
        self.importing.values().any(|import| import.slots.contains(&slot))
    }

    /// Drops the copies of slots that have another owner or epoch now, or that migrate to this node. An owner that
    /// continues with its copy keeps it.
    fn revoke_followed(&mut self, is_recovery: bool) {
        let Self { view, followed, dirty, importing, .. } = self;
        let table = &view.table;
        for (slot, copy) in all_slots().zip(followed).filter(|(_, copy)| copy.epoch != 0) {
            let is_valid =
                table.range_containing(slot.number()).is_some_and(|range| match view.is_local(slot) {
                    true => copy.is_complete && range.continues == copy.epoch,
                    false => range.epoch == copy.epoch && !migrates_to(table, view.node_id, slot),
                });
            if is_recovery || !is_valid {
                *copy = FollowedCopy::default();
                if !importing.values().any(|import| import.slots.contains(&slot)) {
                    dirty.insert(slot);
                }
            }
        }
    }
}

impl SlotOwnership {
    /// Creates the state of a node without keys. With a bootstrapped `known_cluster`, tables of other
    /// clusters are refused: a restarted member must not follow a foreign cluster that answers first. `process`
    /// is the node's id and incarnation.
    pub fn new(hub: Arc<Hub>, process: (NodeId, u64), known_cluster: ClusterId) -> Self {
        let state = OwnershipState {
            view: Arc::new(RoutingView::new(Arc::default(), process.0)),
            epochs: vec![0; SLOT_COUNT],
            kept: vec![0; SLOT_COUNT],
            followed: vec![FollowedCopy::default(); SLOT_COUNT],
            in_unit: SlotSet::default(),
            dirty: SlotSet::default(),
            paused: SlotSet::default(),
            replicated: SlotSet::default(),
            importing: BTreeMap::new(),
            records_removals: false,
        };
        Self {
            hub,
            process,
            known_cluster,
            state: Mutex::new(state),
            table: watch::Sender::new(Arc::default()),
            has_dirty_slots: Notify::new(),
            loss_notifier: Arc::default(),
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

    /// Notifies clients of lost slots.
    pub fn loss_notifier(&self) -> &Arc<SlotLossNotifier> {
        &self.loss_notifier
    }

    /// Installs a slot table if it is later than the current one and of the same cluster. Returns whether it
    /// was installed. A table of a later generation ends the lease of this node.
    pub fn install(&self, table: Arc<SlotTable>) -> bool {
        let mut state = self.state.lock();
        if !is_successor(&table, &state.view.table, self.known_cluster) {
            return false;
        }
        let router = &self.hub.cluster.router;
        if table.generation > state.view.table.generation {
            router.end_lease();
        }
        let view = Arc::new(RoutingView::new(Arc::clone(&table), self.process.0));
        let paused = state.paused.clone();
        let lost = self.revoke(&mut state, &view);
        self.stop_serving(&lost);
        // Another migration may have followed a failover.
        let is_own = |id: u64| state.view.table.migrations.iter().any(|migration| migration.id == id);
        let has_migrated = |slot: Slot| {
            let range = table.range_containing(slot.number());
            state.replicated.contains(slot)
                || paused.contains(slot) && range.is_some_and(|range| is_own(range.migration_id))
        };
        if !lost.iter().all(has_migrated) {
            self.hub.replication.record_failover();
        }
        // DBSIZE and SCAN must not show stale keys until they are purged.
        lost.iter().for_each(|slot| self.hub.keyspace.hide_slot(slot));
        if !lost.is_empty() {
            self.hub.keyspace.invalidate_watched(|slot| lost.contains(slot));
        }
        router.set_has_paused_slots(!state.paused.is_empty());
        router.install_view(Arc::clone(&view));
        self.hub.cluster.record_table(&view, self.hub.clock.wall_ms());
        let is_recovery = view.table.generation != state.view.table.generation;
        state.view = view;
        state.revoke_followed(is_recovery);
        self.update_copy_reads(&state);
        self.finish_imports(&mut state);
        self.end_needless_records(&mut state);
        router.serve(&self.acquire(&mut state));
        if !state.dirty.is_empty() {
            self.has_dirty_slots.notify_one();
        }
        self.table.send_replace(table);
        drop(state);
        self.hub.cluster.wake_waiting_clients();
        if !lost.is_empty() {
            self.loss_notifier.notify_lost(&lost);
        }
        true
    }

    /// Returns the slots whose keys no longer belong to their ownership. They become dirty, except for those of
    /// which the table names the copy of this process.
    fn revoke(&self, state: &mut OwnershipState, view: &RoutingView) -> SlotSet {
        let (id, incarnation) = self.process;
        let mut lost = SlotSet::default();
        let mut present = vec![0; SLOT_COUNT];
        for range in view.table.owned_ranges(id) {
            present[range.start as usize..=range.end as usize].fill(range.epoch);
        }
        // A recovery may continue from an older table, which does not know all later owners.
        let is_recovery = view.table.generation != state.view.table.generation;
        for (slot, epoch) in all_slots().zip(present) {
            let number = slot.number() as usize;
            if state.epochs[number] != 0 && state.epochs[number] != epoch {
                state.kept[number] = std::mem::take(&mut state.epochs[number]);
                state.paused.remove(slot);
                lost.insert(slot);
            }
            let kept = state.kept[number];
            if kept == 0 {
                continue;
            }
            let valid = match epoch {
                0 => view.table.kept_epoch(slot.number(), id, incarnation),
                // No other process has served the slot since.
                epoch => Some(epoch),
            };
            if is_recovery || valid != Some(kept) {
                state.kept[number] = 0;
                if !state.is_importing(slot) {
                    state.dirty.insert(slot);
                }
            }
        }
        lost
    }

    /// Removes imports whose migrations have ended. Their keys are stale, unless this node owns the slots now. An
    /// old copy stays valid: the next migration sends the keys that have changed since, and the removals, again.
    fn finish_imports(&self, state: &mut OwnershipState) {
        let OwnershipState { view, importing, epochs, kept, dirty, .. } = state;
        let table = &view.table;
        importing.retain(|id, import| {
            if table.migrations.iter().any(|migration| migration.id == *id) {
                return true;
            }
            self.hub.cluster.router.set_importing(&to_slot_set(&import.slots), false);
            for &slot in &import.slots {
                let range = table
                    .range_containing(slot.number())
                    .filter(|range| range.migration_id == *id && view.is_local(slot));
                match range {
                    Some(range) if import.complete => {
                        epochs[slot.number() as usize] = range.epoch;
                        self.hub.keyspace.show_slot(slot);
                    }
                    _ if kept[slot.number() as usize] != 0 => {}
                    _ => dirty.insert(slot),
                }
            }
            false
        });
    }

    /// Ends the record of removals in slots of which no other process has an old copy any more.
    fn end_needless_records(&self, state: &mut OwnershipState) {
        let view = &state.view;
        if state.records_removals {
            let has_copy = |slot: Slot| view.is_local(slot) && view.table.has_old_copy(slot.number());
            self.hub.keyspace.retain_removals(has_copy);
            state.records_removals = !view.table.absent.is_empty();
        }
    }

    /// Takes over slots whose keys are in place: empty ones, those that no process has served since this one, and
    /// those of which this node was an in-sync replica. Returns all slots that this node may serve.
    pub(super) fn acquire(&self, state: &mut OwnershipState) -> SlotSet {
        let mut ready = SlotSet::default();
        let (view, keyspace) = (Arc::clone(&state.view), &self.hub.keyspace);
        let slots_of =
            |range: SlotRange| (range.start..=range.end).filter_map(Slot::new).map(move |slot| (slot, range));
        for (slot, range) in view.table.owned_ranges(self.process.0).copied().flat_map(slots_of) {
            let number = slot.number() as usize;
            let is_new = state.epochs[number] != range.epoch;
            let is_ready = !state.dirty.contains(slot) && !state.in_unit.contains(slot);
            if is_new && is_ready && !state.is_importing(slot) {
                state.epochs[number] = range.epoch;
                let is_followed = std::mem::take(&mut state.followed[number]).epoch != 0;
                let is_kept = std::mem::take(&mut state.kept[number]) != 0;
                if is_kept || is_followed {
                    keyspace.show_slot(slot);
                }
                if range.old_copy.is_some() && !is_kept {
                    keyspace.record_removals(slot);
                    state.records_removals = true;
                }
            }
            if state.epochs[number] == range.epoch && !state.paused.contains(slot) {
                ready.insert(slot);
            }
        }
        ready
    }

    /// Waits until some slots have stale keys.
    pub async fn wait_for_dirty_slots(&self) {
        self.has_dirty_slots.notified().await;
    }

    /// Purges some stale keys. Returns whether there are more.
    pub fn purge_dirty_some(&self) -> bool {
        let mut state = self.state.lock();
        let in_unit = &state.in_unit;
        let dirty = state.dirty.iter().filter(|slot| !in_unit.contains(*slot));
        let dirty: Vec<Slot> = dirty.take(DIRTY_SLOTS_PER_STEP).collect();
        let mut has_own = false;
        for slot in dirty {
            let was_empty = self.hub.keyspace.purge_slot(slot, 0);
            if !was_empty && !self.hub.keyspace.purge_slot(slot, PURGED_PER_STEP) {
                break;
            }
            state.dirty.remove(slot);
            self.hub.keyspace.show_slot(slot);
            has_own |= state.view.is_local(slot);
            if !was_empty {
                break;
            }
        }
        // The end of a unit wakes the purge again.
        let has_more = state.dirty.iter().any(|slot| !state.in_unit.contains(slot));
        if has_own {
            self.hub.cluster.router.serve(&self.acquire(&mut state));
            drop(state);
            self.hub.cluster.wake_waiting_clients();
        }
        has_more
    }

    /// Pauses slots: after the call no command runs in them, and none starts. Returns false if one of them is
    /// not served here.
    pub fn pause(&self, slots: &SlotSet) -> bool {
        let mut state = self.state.lock();
        let served = self.hub.cluster.router.served();
        if !slots.iter().all(|slot| served.contains(slot)) {
            return false;
        }
        slots.iter().for_each(|slot| state.paused.insert(slot));
        self.hub.cluster.router.set_has_paused_slots(true);
        self.stop_serving(slots);
        true
    }

    /// Records that all in-sync members have every write of paused slots, so that none is lost with the slots.
    pub fn note_replicated(&self, slots: &SlotSet) {
        let mut state = self.state.lock();
        slots.iter().for_each(|slot| state.replicated.insert(slot));
    }

    /// Ends the pause of slots. This node serves those that it still owns.
    pub fn resume(&self, slots: &SlotSet) {
        let mut state = self.state.lock();
        for slot in slots.iter() {
            state.paused.remove(slot);
            state.replicated.remove(slot);
        }
        self.hub.cluster.router.set_has_paused_slots(!state.paused.is_empty());
        self.hub.cluster.router.serve(&self.acquire(&mut state));
        drop(state);
        self.hub.cluster.wake_waiting_clients();
        self.loss_notifier.notify_resumed(slots);
    }

    /// Registers the import of a migration and returns its slots, or `None` if the current table has no such
    /// migration to this node. Also returns whether the import completes an old copy of all its slots, which the
    /// source must allow by `completes_copy`. Otherwise, [`Self::purge_import_some`] must empty the slots before
    /// any key is imported.
    pub fn begin_import(&self, id: u64, completes_copy: bool) -> Option<(Vec<Slot>, bool)> {
        let mut state = self.state.lock();
        let migration = state.view.table.migrations.iter().find(|migration| migration.id == id).copied()?;
        if migration.target != self.process.0 {
            return None;
        }
        let slots: Vec<Slot> = (migration.start..=migration.end).filter_map(Slot::new).collect();
        let has_copy = slots.iter().all(|slot| state.kept[slot.number() as usize] != 0);
        let resumes = completes_copy && has_copy;
        for &slot in &slots {
            // From here on the import purges the slot.
            state.dirty.remove(slot);
            if !resumes {
                state.kept[slot.number() as usize] = 0;
            }
        }
        state.importing.insert(id, ImportingSlots { slots: slots.clone(), complete: false });
        Some((slots, resumes))
    }

    /// Purges some stale keys from the slots of an import. Returns whether the slots are empty and ready, or
    /// `None` if there is no such import.
    pub fn purge_import_some(&self, id: u64) -> Option<bool> {
        let state = self.state.lock();
        let import = state.importing.get(&id).filter(|import| !import.complete)?;
        let keyspace = &self.hub.keyspace;
        // The rest of a replicated unit would bring stale keys back.
        let purge = |slot: Slot| !state.in_unit.contains(slot) && keyspace.purge_slot(slot, PURGED_PER_STEP);
        let is_empty = import.slots.iter().all(|&slot| purge(slot));
        if is_empty {
            import.slots.iter().for_each(|&slot| keyspace.show_slot(slot));
        }
        Some(is_empty)
    }

    /// Sets whether an import is complete. Only then are its slots served with the imported keys, once the
    /// table gives them to this node. Returns false if there is no such import.
    pub fn set_import_complete(&self, id: u64, complete: bool) -> bool {
        match self.state.lock().importing.get_mut(&id) {
            Some(import) => {
                if import.complete != complete {
                    import.complete = complete;
                    self.hub.cluster.router.set_importing(&to_slot_set(&import.slots), complete);
                }
                true
            }
            None => false,
        }
    }

    /// Withdraws slots, and waits until no command runs in them. A command checks its slot under the lock of
    /// its shard, so the next holder of the lock is outside.
    fn stop_serving(&self, slots: &SlotSet) {
        if slots.is_empty() {
            return;
        }
        self.hub.cluster.router.stop_serving(slots);
        let layout = self.hub.keyspace.shard_map();
        let shards = slots.iter().fold(0u64, |shards, slot| shards | 1 << layout.shard_of(slot));
        for shard in (0..layout.shards()).filter(|shard| shards >> shard & 1 != 0) {
            drop(self.hub.keyspace.lock(shard));
        }
    }
}

/// Whether `table` may replace `current`: it is later, and of the same cluster. The first table must be of
/// the known cluster, if there is one.
fn is_successor(table: &SlotTable, current: &SlotTable, known_cluster: ClusterId) -> bool {
    let own = if current.cluster.is_bootstrapped() { current.cluster } else { known_cluster };
    table.cluster.is_bootstrapped()
        && (!own.is_bootstrapped() || own == table.cluster)
        && table.full_version() > current.full_version()
}

/// Whether a slot migrates to this target.
pub(super) fn migrates_to(table: &SlotTable, target: NodeId, slot: Slot) -> bool {
    let has_slot = |range: RangeInclusive<u16>| range.contains(&slot.number());
    table.migrations.iter().any(|other| other.target == target && has_slot(other.start..=other.end))
}

fn to_slot_set(slots: &[Slot]) -> SlotSet {
    let mut set = SlotSet::default();
    slots.iter().for_each(|slot| set.insert(*slot));
    set
}

fn all_slots() -> impl Iterator<Item = Slot> {
    (0..SLOT_COUNT as u16).filter_map(Slot::new)
}

#[cfg(test)]
mod tests {
    use super::is_successor;
    use crate::cluster::id::ClusterId;
    use crate::cluster::slot_table::{SlotTable, TableChange};

    fn table(cluster: u128, version: u64) -> SlotTable {
        let mut table = SlotTable::default();
        table
            .apply(&TableChange::Bootstrap { cluster: ClusterId(cluster), members: Vec::new(), replicas: 0 })
            .expect("the first change");
        table.version = version;
        table
    }

    #[test]
    fn only_a_later_table_of_the_same_cluster_is_installed() {
        let replaces = |new: &SlotTable, old: &SlotTable| is_successor(new, old, ClusterId::default());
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
        assert!(!is_successor(&table(2, 9), &none, ClusterId(1)), "another cluster");
        assert!(is_successor(&table(1, 5), &none, ClusterId(1)));
    }
}
