//! Replica slots: the hidden copies that this node has as a replica, or as the target of a
//! migration.
//!
//! A copy belongs to one epoch of one primary's ownership (R5). It passes into the next epoch if
//! the slot table says that the new owner continues with those keys, and names this node as the
//! owner or as in sync. Otherwise it ends.
//!
//! An ended copy stays as long as this node is likely to replicate the slot again. Then its keys
//! are purged.

use std::sync::Arc;

use crate::slots::copies::{CopiesOf, Revision, report_forbidden};
use crate::slots::ownership::{OwnershipState, SlotOwnership};
use larder_cluster_rules::id::{NodeId, NodeProcess};
use larder_cluster_rules::slot_copy_states::{LocalCopy, LocalEvent};
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::{SlotTable, TableVersion};

impl SlotOwnership {
    /// Adjusts the copies to a new slot table. This node has owned the `lost` slots.
    pub(super) fn carry_copies_over(
        &self,
        state: &mut OwnershipState,
        before: &SlotTable,
        lost: &SlotSet,
    ) {
        let table = Arc::clone(&state.view.table);
        let id = self.process.id;
        let mut unchanged = SlotSet::default();
        let mut continued = SlotSet::default();
        for range in &table.ranges {
            let earlier =
                &before.ranges[before.ranges.partition_point(|old| old.end < range.start)..];
            for old in earlier.iter().take_while(|old| old.start <= range.end) {
                let start = old.start.max(range.start);
                let end = old.end.min(range.end);
                if old.epoch == range.epoch {
                    unchanged.insert_range(start, end);
                } else if range.continues != TableVersion::NONE {
                    // This node may have missed a hand-over, so the epoch of its copy may be an
                    // earlier one.
                    continued.insert_range(start, end);
                }
            }
        }

        let owned = table.owned_slots(id);
        let in_sync = table.in_sync_slots(id);
        // A recovery may continue from an older table, which does not know all later owners and
        // replicas.
        if table.generation != before.generation {
            let is_agreed = in_sync
                .union(&owned)
                .intersection(&before.in_sync_slots(id));
            unchanged = unchanged.intersection(&is_agreed);
            continued = continued.intersection(&is_agreed);
        }

        // Only the owner and the in-sync members are known to have the keys with which the new
        // epoch begins.
        let continued = continued.intersection(&owned.union(&in_sync));
        self.hub
            .keyspace
            .set_replica_slots(lost.intersection(&continued).iter(), true);

        let facts = [
            &unchanged.without(lost),
            &continued,
            lost,
            &expected_slots(&table, id),
        ];
        self.apply_by(
            state,
            facts,
            |[is_unchanged, is_continued, was_owner, is_expected]| {
                Some(if is_unchanged {
                    LocalEvent::SameEpoch { is_expected }
                } else {
                    LocalEvent::NewEpoch {
                        is_continued,
                        was_owner,
                    }
                })
            },
        );

        self.purge_needless(state);
    }

    /// Begins the copies of the databases that were unused `before`, if this process is their owner
    /// or in sync. It has acknowledged no write there yet, so an empty copy is complete, and the
    /// log of the owner continues it.
    pub(super) fn begin_new_databases(&self, state: &mut OwnershipState, before: &SlotTable) {
        let table = Arc::clone(&state.view.table);
        let id = self.process.id;
        if !table.is_current(self.process) {
            return;
        }
        let held = table.owned_slots(id).union(&table.in_sync_slots(id));
        let new = table
            .used_databases()
            .without(&before.used_databases())
            .intersection(&held);
        let keyspace = &self.hub.keyspace;
        // A recovery may have made a database unused again. Its old keys are no valid copy.
        let empty: SlotSet = new
            .without(&self.claims.read(&state.copies))
            .iter()
            .filter(|slot| keyspace.slot_len(*slot) == 0)
            .collect();
        self.make_replica_slots(state, &empty, LocalEvent::Adopt { is_complete: true });
    }

    /// Begins copies with the keys that the slots have, and cancels their purge.
    pub(super) fn make_replica_slots(
        &self,
        state: &mut OwnershipState,
        slots: &SlotSet,
        event: LocalEvent,
    ) {
        self.hub.keyspace.set_replica_slots(slots.iter(), true);
        state.dirty = state.dirty.without(slots);
        self.apply(state, slots, event);
    }

    /// Executes [`CopyStates::apply`](larder_cluster_rules::slot_copy_states::CopyStates::apply).
    fn apply_by<const N: usize>(
        &self,
        state: &mut OwnershipState,
        facts: [&SlotSet; N],
        event_of: impl Fn([bool; N]) -> Option<LocalEvent>,
    ) {
        let effects = state.copies.states.apply(facts, event_of);
        report_forbidden(self.process.id, &effects.forbidden);
        if !effects.cleanup.is_empty() {
            state.dirty = state.dirty.union(&effects.cleanup);
            self.has_dirty_slots.notify_one();
        }
    }

    /// Applies one event to some slots.
    pub(super) fn apply(&self, state: &mut OwnershipState, slots: &SlotSet, event: LocalEvent) {
        self.apply_by(state, [slots], |[is_selected]| is_selected.then_some(event));
    }

    /// Reports that no primary sends the changes of these slots any more.
    pub(super) fn release(&self, state: &mut OwnershipState, slots: &SlotSet) {
        let in_sync = state.view.table.in_sync_slots(self.process.id);
        self.apply_by(state, [slots, &in_sync], |[is_selected, is_in_sync]| {
            is_selected.then_some(LocalEvent::Release { is_in_sync })
        });
        self.purge_needless(state);
    }

    /// Purges the outdated copies of this node's own slots. Without replicas, a further copy of any
    /// other slot is unlikely, too.
    fn purge_needless(&self, state: &mut OwnershipState) {
        let table = &state.view.table;
        let needless = if table.replicas == 0 {
            SlotSet::all()
        } else {
            table.owned_slots(self.process.id)
        };
        self.apply(state, &needless, LocalEvent::Purge);
    }

    /// Tells the router which copies clients may read, and which slots are about to be served here.
    /// Call it after each change of the copies.
    pub(super) fn publish_copies(&self, state: &mut OwnershipState) {
        let router = &self.hub.cluster.router;
        self.claims.invalidate(&state.copies);
        self.changes.send_replace(());
        self.publish_readable_copies(state);
        // FLUSHALL waits for these slots. They have no log here yet, so their replicas would miss
        // it.
        let arriving = state
            .copies
            .states
            .slots(|copy| copy == LocalCopy::Arriving)
            .union(&state.unlogged.all)
            .union(&state.withheld)
            .union(&state.loads.wanted)
            .union(&state.loads.running);
        router.set_arriving(&arriving, true);
        router.set_arriving(&SlotSet::all().without(&arriving), false);
    }

    /// Tells the router which copies clients may read.
    pub(super) fn publish_readable_copies(&self, state: &OwnershipState) {
        let copies = &state.copies;
        let in_sync = state.view.table.in_sync_slots(self.process.id);
        let readable = copies
            .states
            .slots(LocalCopy::is_complete)
            .intersection(&in_sync)
            .without(&copies.in_batch);
        self.hub.cluster.router.set_copies(&readable);
    }

    /// Ends all copies in a database if the store has dropped some of their keys.
    pub(super) fn drop_flushed_copies(&self, state: &mut OwnershipState) {
        if !self.hub.keyspace.has_copy_losses() {
            return;
        }
        // Until now, the losses themselves have kept clients from reading the copies.
        self.hub.cluster.router.set_copies(&SlotSet::default());
        let databases = self.hub.keyspace.take_copy_losses();
        let replica_slots = state.copies.states.slots(LocalCopy::is_current);
        let lost = replica_slots
            .iter()
            .filter(|slot| databases >> self.hub.keyspace.spread().database_of(*slot) & 1 != 0)
            .collect();
        self.discard(state, &lost);
    }

    fn discard(&self, state: &mut OwnershipState, slots: &SlotSet) {
        self.apply(state, slots, LocalEvent::Discard);
        self.publish_copies(state);
    }

    /// Sets the slots of which this node should be a replica by the plan for `table`, and purges
    /// the outdated copies of others. A node that returns keeps them all until its slots are back,
    /// because the plan changes until then.
    pub fn set_planned_copies(&self, table: &SlotTable, planned: &SlotSet) {
        self.hub.set_planned_copies(table, planned);
        let mut state = self.state.lock();
        state.copies.planned = planned.clone();
        let NodeProcess { id, incarnation } = self.process;
        let Some(member) = table.current_member(id, incarnation) else {
            return;
        };

        // The plan avoids sick nodes and broken paths, but the copies are needed again afterwards.
        let is_avoided = member.is_sick() || !table.broken_paths().is_empty();
        let may_return = is_avoided && table.awaits_node(self.hub.clock.unix_time());
        if table.is_placed() && !may_return && table.slots_due_to(id).is_empty() {
            self.apply(
                &mut state,
                &SlotSet::all().without(planned),
                LocalEvent::Purge,
            );
        }
    }

    /// Additional memory for copies of slots with about `bytes`. They replace the keys that this
    /// node has there.
    pub fn copy_growth_bytes(&self, slots: &SlotSet, bytes: u64) -> u64 {
        bytes.saturating_sub(self.hub.keyspace.slots_bytes(slots.iter()))
    }

    /// Whether this node takes copies of slots that need `growth_bytes`. If they do not fit, it
    /// purges the outdated copies that it will not need, and the primary tries again. After the
    /// [eviction delay](super::eviction_delay), any copy may displace keys.
    ///
    /// Slots of which this node still has a copy may do so at once, because they have fitted
    /// before. A copy that it has discarded counts as new. The slots that it should own may do so,
    /// too, if they belong to its first share or their owner is about to stop. Other slots move
    /// only to even out the shares after a node has left, and that node may return.
    ///
    /// A database may displace keys, too, up to a part of the memory: it may hold a queue, which is
    /// no cache.
    pub fn admits_copies(&self, slots: &SlotSet, growth_bytes: u64) -> bool {
        let mut state = self.state.lock();
        let keyspace = &self.hub.keyspace;
        let copies = &state.copies;
        let stored = copies.states.slots(LocalCopy::is_stored);

        // The mean size of a hash slot says nothing about a database.
        let databases_bytes = keyspace.all_databases_bytes();
        let missing = copies
            .planned
            .hash_part()
            .len()
            .saturating_sub(stored.hash_part().len()) as u64;
        let held = stored
            .union(&state.view.table.owned_slots(self.process.id))
            .hash_part();
        let planned_bytes = keyspace.counted_bytes().saturating_sub(databases_bytes)
            / held.len().max(1) as u64
            * missing;

        let budget = keyspace.ledger.budget();
        if budget.admits_copy(
            growth_bytes.try_into().unwrap_or(i64::MAX),
            planned_bytes.cast_signed(),
        ) {
            return true;
        }

        keyspace.require_compression();
        // Without eviction, no wait makes room for the copy.
        if keyspace.evicts()
            && state
                .eviction_delay
                .record_refusal(self.hub.clock.mono_time())
            && !state.view.table.awaits_node(self.hub.clock.unix_time())
        {
            return true;
        }

        let needless = SlotSet::all().without(slots).without(&state.copies.planned);
        self.apply(&mut state, &needless, LocalEvent::Purge);

        let table = &state.view.table;
        let mut due = table.slots_due_to(self.process.id);
        if self.hub.cluster.status().has_first_share() {
            due = due.intersection(&slots_of_stopping_owners(table));
        }
        if databases_bytes.saturating_add(growth_bytes) <= budget.share().cast_unsigned() {
            due = due.union(&table.used_databases());
        }
        // Stale keys make room when they are purged, so no valid key is displaced before that.
        state.dirty.is_empty() && slots.is_subset(&stored.union(&due))
    }

    /// Begins copies of a primary's slots, with the keys that they have.
    ///
    /// Returns false if the current table names another primary for a slot or lists this node as in
    /// sync, or if this node has stopped.
    pub fn begin_copies(&self, primary: NodeId, slots: &SlotSet) -> bool {
        let mut state = self.state.lock();
        self.drop_flushed_copies(&mut state);
        let table = &state.view.table;
        // An in-sync copy may take over at any moment, so a new copy must not replace it.
        let busy = table
            .in_sync_slots(self.process.id)
            .union(&self.claims.read(&state.copies))
            .union(&state.loads.running);
        if primary == self.process.id
            || self.hub.cluster.router.is_stopped()
            || !slots.is_subset(&table.owned_slots(primary).without(&busy))
        {
            return false;
        }
        self.make_replica_slots(&mut state, slots, LocalEvent::BeginCopy);
        self.publish_copies(&mut state);
        true
    }

    /// A number that changes whenever the result of [`Self::copies_of`] may. It takes no lock
    /// unless the store has lost copies.
    pub fn copies_revision(&self) -> Revision {
        if self.hub.keyspace.has_copy_losses() {
            self.drop_flushed_copies(&mut self.state.lock());
        }
        self.claims.revision()
    }

    /// The copies of the slots that a node owns by the current table.
    pub fn copies_of(&self, primary: NodeId) -> CopiesOf {
        self.present_copies(&mut self.state.lock(), primary)
    }

    pub(super) fn present_copies(&self, state: &mut OwnershipState, primary: NodeId) -> CopiesOf {
        self.drop_flushed_copies(state);
        let replica_slots = state
            .copies
            .states
            .slots(LocalCopy::is_current)
            .intersection(&state.view.table.owned_slots(primary));
        CopiesOf {
            revision: self.claims.revision(),
            complete: state
                .copies
                .states
                .slots(LocalCopy::is_complete)
                .intersection(&replica_slots),
            replica_slots,
        }
    }

    /// Marks copies as complete: their first copy has ended, and the stream brings the rest. This
    /// node may take the slots over only once the table lists it as in sync.
    pub fn complete_copies(&self, slots: &SlotSet) {
        let mut state = self.state.lock();
        self.apply(&mut state, slots, LocalEvent::EndCopy);
        self.publish_copies(&mut state);
    }

    /// Ends the copies of a primary's slots except the `kept` ones, because it does not send their
    /// changes any more. Copies also stay while this node may still become their owner.
    pub fn release_copies(&self, primary: NodeId, kept: &SlotSet) {
        let mut state = self.state.lock();
        let replica_slots = self.present_copies(&mut state, primary).replica_slots;
        self.release(&mut state, &replica_slots.without(kept));
        self.publish_copies(&mut state);
    }

    /// Ends copies that are damaged or do not fit, and purges their keys.
    pub fn discard_copies(&self, slots: &SlotSet) {
        // A change may be half applied, and the next copy may begin before the purge.
        self.hub.keyspace.forget_journals(slots.iter());
        self.discard(&mut self.state.lock(), slots);
    }

    /// Prepares to take slots over from their primary: commands on them wait here, and so does
    /// FLUSHALL. Returns false if this node lacks a complete copy, or if the current table gives no
    /// reason for the hand-over.
    pub(crate) fn expect_hand_over(&self, primary: NodeId, slots: &SlotSet) -> bool {
        let has_copies = || slots.is_subset(&self.copies_of(primary).complete);
        if !has_copies() || !slots.is_subset(&expected_slots(&self.table(), self.process.id)) {
            return false;
        }
        let mut state = self.state.lock();
        self.apply(&mut state, slots, LocalEvent::ExpectHandOver);
        self.publish_copies(&mut state);
        drop(state);
        // A FLUSHALL that has begun may still drop the copies. This waits for its end, and then
        // they are checked again.
        self.stop_serving(slots);
        has_copies()
    }
}

/// Slots that may be handed over to a node: its copies of slots that it should own, or whose owner
/// is about to stop.
fn expected_slots(table: &SlotTable, id: NodeId) -> SlotSet {
    let due = table.slots_due_to(id).without(&table.unserved_slots());
    due.union(&slots_of_stopping_owners(table))
        .intersection(&table.in_sync_slots(id))
}

/// Slots whose owner drains, restarts or has stepped aside, and is still present.
fn slots_of_stopping_owners(table: &SlotTable) -> SlotSet {
    table.slots_where(|range| {
        table
            .owner(range.start)
            .is_some_and(|owner| owner.is_present() && !owner.accepts_slots())
    })
}
