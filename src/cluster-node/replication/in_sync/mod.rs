//! In-sync members of this node's slots: copies slots to new replicas, proposes replicas as in
//! sync, and removes replicas that have fallen behind.
//!
//! [`CopyState`] decides what an event means for each copy. This module reports the events, and
//! makes the streams, the replies and the proposals follow the states.
//!
//! - `first_copies`: starts the first copies to new replicas
//! - `proposals`: proposes the replicas that join and leave the in-sync members
//! - `detached`: keeps the copies of stopped nodes in sync, and compares them after a restart

mod detached;
mod first_copies;
mod proposals;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::proposals::update_ready;
use crate::node::Node;
use crate::replication::attach::keep_attached;
use crate::replication::copy_batches::{CopyBatches, EndedBatch};
use crate::replication::primary::ReplicaStreams;
use crate::slots::copies::report_forbidden;
use larder_base::clock::{MonoTime, RunTime};
use larder_base::invariant;
use larder_cluster_rules::id::{NodeId, NodeProcess};
use larder_cluster_rules::replica_placement::Partners;
use larder_cluster_rules::slot_copy_states::{CopyEvent, CopyState, CopyStates, TableFacts};
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::in_sync::ReplicaChange;
use larder_cluster_rules::slot_table::{FullVersion, SlotTable};
use larder_store::replication::changeset::ChangesetNumber;

/// Time between two checks while there is work, and between two proposals of this node.
const PERIOD: Duration = Duration::from_millis(100);
/// Time without a new slot table before the replicas are planned, unless `PERIOD` has passed. A
/// plan takes milliseconds. New tables come in bursts during hand-overs, whose paused clients would
/// wait for each plan.
const SETTLE: Duration = Duration::from_millis(20);

/// Keeps the in-sync members of this node's slots as the slot table wants them.
pub(crate) async fn run(node: Arc<Node>) {
    let mut tables = node.ownership().subscribe();
    let mut copies = node.ownership().subscribe_to_changes();
    let mut activity = node.streams().subscribe_to_activity();
    let mut sets = InSyncSets::new(Arc::clone(&node));
    loop {
        sets.follow_tables(&mut tables).await;
        // Both signals are cleared before the step, so a change during the step ends the next wait.
        copies.mark_unchanged();
        let is_active = *activity.borrow_and_update();
        sets.step();
        let has_work = sets.table.replicas > 0 || !sets.replicas.is_empty();
        let is_at_rest = !is_active && sets.is_settled();
        let next_check = async {
            // A node at rest sets no timer, so that an idle cluster needs no CPU time for these
            // checks.
            if is_at_rest {
                tokio::select! {
                    biased;
                    _ = copies.changed() => {}
                    _ = activity.changed() => {}
                }
            }
            sleep(PERIOD).await;
        };
        tokio::select! {
            biased;
            // A new table comes first, because it may take the slots from a copy or comparison that
            // has just ended.
            changed = tables.changed() => if changed.is_err() { return },
            Some(Ok((process, result))) = sets.copies.join_next() => sets.end_copy(process, result),
            Some(Ok((process, result))) = sets.comparisons.join_next() => sets.end_comparison(process, result),
            Some(_) = sets.proposal.join_next() => {}
            () = node.hub().replication.wait_for_missed() => {}
            () = next_check, if has_work => {}
        }
    }
}

/// The replicas of this node's slots.
struct InSyncSets {
    node: Arc<Node>,
    table: Arc<SlotTable>,
    /// Slots of this process in that table.
    owned: SlotSet,
    /// Slots of which this node should be a replica; `None` until the plan for that table is known.
    planned: Option<SlotSet>,
    replicas: BTreeMap<NodeProcess, ReplicaCopies>,
    copies: JoinSet<(NodeProcess, EndedBatch)>,
    /// At most one for each replica, with the slots that may still differ; `None` if the comparison
    /// has failed.
    comparisons: JoinSet<(NodeProcess, Option<SlotSet>)>,
    /// Nodes that the plan avoids, each until some time.
    out_of_memory: BTreeMap<NodeId, MonoTime>,
    /// At most one.
    proposal: JoinSet<()>,
    /// Table version on which the last proposal was based.
    proposed_on: FullVersion,
    /// Time of the last proposal.
    proposed_at: MonoTime,
}

/// The copies at a node that replicates own slots, or should.
#[derive(Default)]
struct ReplicaCopies {
    process: NodeProcess,
    states: CopyStates<CopyState>,
    /// See [`SlotTable::uncompared_slots`].
    uncompared: SlotSet,
    /// Slots whose in-sync members it should join, and leave.
    planned_joins: SlotSet,
    leaves: SlotSet,
    /// The counted slots, as the commands know them.
    published: SlotSet,
    /// The changesets of [`CopyEvent::LogsMarked`], one for each shard.
    mark: Vec<ChangesetNumber>,
    /// The hash slots that writes have missed since it last had no detached copy.
    missed_slots: usize,
    /// The task of a comparison runs, although that may be void by now.
    is_comparing: bool,
    failed_comparisons: u32,
    /// The first of the latest steps that have found its stream stalled.
    stalled_since: Option<RunTime>,
    batches: CopyBatches,
}

impl ReplicaCopies {
    fn new(process: &NodeProcess) -> Self {
        Self {
            process: *process,
            ..Self::default()
        }
    }

    fn is_stalled(&self) -> bool {
        self.stalled_since.is_some()
    }

    /// Slots that its stream should have.
    fn used(&self) -> SlotSet {
        self.states
            .slots(|state| state.may_be_in_sync() || state.is_resumed())
            .union(&self.planned_joins)
    }

    /// The proposal that it joins or leaves the in-sync members of some slots.
    fn change(&self, joins: bool, slots: &SlotSet) -> ReplicaChange {
        ReplicaChange {
            replica: self.process.id,
            replica_incarnation: self.process.incarnation,
            joins,
            slots: slots.to_ranges(),
        }
    }

    /// Executes [`CopyStates::apply`].
    fn apply_by<const N: usize>(
        &mut self,
        streams: &ReplicaStreams,
        facts: [&SlotSet; N],
        event_of: impl Fn([bool; N]) -> Option<CopyEvent>,
    ) {
        let effects = self.states.apply(facts, event_of);
        report_forbidden(self.process.id, &effects.forbidden);
        if !effects.cleanup.is_empty() {
            streams.remove_slots(self.process, &effects.cleanup);
        }
    }

    /// Applies one event to some slots.
    fn apply(&mut self, streams: &ReplicaStreams, slots: &SlotSet, event: CopyEvent) {
        self.apply_by(streams, [slots], |[is_selected]| {
            is_selected.then_some(event)
        });
    }

    /// Applies one event to all slots.
    fn apply_to_all(&mut self, streams: &ReplicaStreams, event: CopyEvent) {
        self.apply_by(streams, [], |[]| Some(event));
    }
}

impl InSyncSets {
    fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            table: Arc::default(),
            owned: SlotSet::default(),
            planned: None,
            replicas: BTreeMap::new(),
            copies: JoinSet::new(),
            comparisons: JoinSet::new(),
            out_of_memory: BTreeMap::new(),
            proposal: JoinSet::new(),
            proposed_on: FullVersion::default(),
            proposed_at: MonoTime::ZERO,
        }
    }

    /// Whether the in-sync members are those of the plan, so that only a change can call for
    /// another step.
    fn is_settled(&self) -> bool {
        let is_settled = |(process, replica): (&NodeProcess, &ReplicaCopies)| {
            let pending = replica
                .planned_joins
                .union(&replica.leaves)
                .union(&replica.uncompared);
            let is_at_rest = match self.table.current_member(process.id, process.incarnation) {
                Some(_) => {
                    replica.states.any(CopyState::is_in_sync)
                        && !replica.states.any(CopyState::is_detached)
                        && !replica.is_stalled()
                }
                None => replica.ending_slots().is_empty(),
            };
            pending.is_empty()
                && !replica.states.any(|state| state == CopyState::Proposed)
                && is_at_rest
        };
        !self.node.hub().replication.lacks_room()
            && self.out_of_memory.is_empty()
            && self.replicas.iter().all(is_settled)
    }

    /// Applies new slot tables until none has arrived for `SETTLE`, `PERIOD` has passed, or a
    /// write misses a copy.
    async fn follow_tables(&mut self, tables: &mut watch::Receiver<Arc<SlotTable>>) {
        let deadline = self.node.clock().mono_time() + PERIOD;
        let mut has_missed = false;
        loop {
            // Each way out passes here, because the next step needs the newest table. With an
            // earlier one, it would serve the slots that have just arrived without a log, and their
            // replies would wait for no replica (R16).
            let table = tables.borrow_and_update().clone();
            if !self.follow_table(table) || has_missed || self.node.clock().mono_time() >= deadline
            {
                return;
            }
            tokio::select! {
                biased;
                () = self.node.hub().replication.wait_for_missed() => has_missed = true,
                _ = timeout(SETTLE, tables.changed()) => {}
            }
        }
    }

    /// Takes the in-sync members from a slot table, and drops the slots with a new epoch. Returns
    /// false if the table is not new.
    fn follow_table(&mut self, table: Arc<SlotTable>) -> bool {
        if table.full_version() == self.table.full_version() {
            return false;
        }

        let before = std::mem::replace(&mut self.table, Arc::clone(&table));
        let id = self.node.id();
        let owned = table
            .current_member(id, self.node.incarnation())
            .map(|_| table.owned_slots(id))
            .unwrap_or_default();

        let is_recovery = table.generation != before.generation;
        // This task does not see every table, so a slot may have left and returned. Only its epoch
        // shows that. A recovery may go back to an older table, so all slots count as changed then.
        let unchanged = table
            .slots_where(|range| range.epoch <= before.version && !is_recovery)
            .intersection(&owned)
            .intersection(&self.owned);
        let changed = self.owned.union(&owned).without(&unchanged);

        // WAIT may still ask for the writes of a slot that has left, so the number of its replicas
        // is recorded before `update_streams` changes them.
        for slot in changed.iter() {
            self.node.hub().replication.record_new_owner(slot);
        }

        // A slot may arrive with in-sync members that this node has never planned. They need an
        // entry before the next loop, which gives their copies a state.
        for member in table
            .owned_ranges(id)
            .flat_map(|range| table.in_sync_members(range))
        {
            self.replicas
                .entry(member.process())
                .or_insert_with_key(ReplicaCopies::new);
        }

        let undecided = table.slots_where(|range| range.decided_at <= self.proposed_on.version);
        for (process, replica) in &mut self.replicas {
            let member = table.current_member(process.id, process.incarnation);
            let own = member.map(|_| owned.clone()).unwrap_or_default();
            // A stopped member is no current one, but the table keeps its copies in sync.
            let listed = if table.lists(*process) {
                table.in_sync_slots(process.id).intersection(&owned)
            } else {
                SlotSet::default()
            };

            // The event below makes an unlisted copy `NoCopy`, so this check comes before it.
            if !replica
                .states
                .slots(CopyState::is_detached)
                .is_subset(&listed)
            {
                // The next stream tells the member that it can drop these copies.
                self.node.streams().close(*process);
            }

            let is_present = member.is_some();
            replica.apply_by(
                self.node.streams(),
                [&listed, &unchanged, &undecided],
                |[is_listed, is_same_epoch, is_undecided]| {
                    Some(CopyEvent::Table(TableFacts {
                        is_listed,
                        is_same_epoch,
                        is_undecided,
                        is_present,
                    }))
                },
            );

            replica.uncompared = member
                .map(|member| table.uncompared_slots(member))
                .unwrap_or_default()
                .intersection(&own);
            replica.planned_joins = replica
                .planned_joins
                .intersection(&unchanged)
                .intersection(&own);

            // A copy belongs to one epoch (R5). If it continues in the next one, `update_streams`
            // adopts it again.
            self.node.streams().remove_slots(*process, &changed);
        }

        // Slots that have arrived with replicas are not served before `update_streams`, so it does
        // not wait for the next plan.
        self.owned = owned;
        self.planned = None;
        self.update_streams();

        // A recovered table may list a copy that this node has removed, and that has missed writes
        // since. `note_writes` marks only detached slots, so it follows `update_streams`, which
        // determines those.
        if is_recovery && before.cluster.is_bootstrapped() {
            self.node.hub().replication.note_writes(|_| true);
        }
        true
    }

    fn plan(&mut self) -> SlotSet {
        let partners = if self.node.hub().config.load().cluster_announce_replicas {
            Partners::One
        } else {
            Partners::Two
        };
        let out_of_memory = Vec::from_iter(self.out_of_memory.keys().copied());
        let plan = self.table.replica_plan(&out_of_memory, partners);

        for replica in self.replicas.values_mut() {
            replica.planned_joins = SlotSet::default();
            replica.leaves = SlotSet::default();
        }
        for change in plan.changes(self.node.id()) {
            let replica = self
                .replicas
                .entry(change.process())
                .or_insert_with_key(ReplicaCopies::new);
            let slots = if change.joins {
                &mut replica.planned_joins
            } else {
                &mut replica.leaves
            };
            *slots = SlotSet::from_ranges(&change.slots).intersection(&self.owned);
        }
        plan.slots_of(self.node.id())
    }

    fn step(&mut self) {
        let now = self.node.clock().mono_time();
        let avoided = self.out_of_memory.len();
        self.out_of_memory.retain(|_, until| now < *until);
        // A plan takes milliseconds, so it is kept until the table or the avoided nodes change.
        if self.planned.is_none() || self.out_of_memory.len() < avoided {
            self.planned = Some(self.plan());
        }
        if let Some(planned) = &self.planned {
            self.node
                .ownership()
                .set_planned_copies(&self.table, planned);
        }

        // A new replica is counted only in the slots that it should join, so the streams follow the
        // plan. It can become ready only after it is counted (R7).
        self.update_streams();
        for (process, replica) in &mut self.replicas {
            self.node
                .streams()
                .remove_slots(*process, &SlotSet::all().without(&replica.used()));
            update_ready(self.node.streams(), replica);
        }

        // The proposal reports the copies that are ready or must leave, so it follows all steps
        // that find them.
        self.advance_detached_copies();
        self.publish_uncopied();
        self.start_copies();
        self.propose();
    }

    /// Opens and ends streams, and serves the slots that arrived with their replicas.
    fn update_streams(&mut self) {
        let node = Arc::clone(&self.node);
        // Another thread may take further slots over at any time. They are read once, so that the
        // last step serves only slots that all other steps have seen.
        let unlogged = node.ownership().unlogged();

        // Detaching finds the writes that a copy lacks by the progress of its stream. It comes
        // first, because `set_processes` forgets that progress when it ends the stream.
        self.detach_copies(&unlogged);

        // `adopt` skips a replica without streams, so they are created before it. An unused stream
        // stays until it has told its node to drop the last copies.
        let is_needed = |process: &NodeProcess, replica: &ReplicaCopies| {
            self.table.is_current(*process)
                && (!replica.used().is_empty()
                    || replica.states.any(CopyState::is_detached)
                    || !replica.is_stalled() && !node.streams().is_idle(*process))
        };
        let processes: Vec<NodeProcess> = self
            .replicas
            .iter()
            .filter(|(process, replica)| is_needed(process, replica))
            .map(|(process, _)| *process)
            .collect();
        for process in node.streams().set_processes(&processes) {
            tokio::spawn(keep_attached(Arc::clone(&node), process));
        }

        // A reply waits for a position in the log, so new slots need their log before their first
        // write.
        if !unlogged.all.is_empty() {
            // If this node has lost its own copy of a slot, the replicas have other keys and must
            // not continue with them.
            let continued = |(process, replica): (&NodeProcess, &ReplicaCopies)| {
                (
                    *process,
                    replica
                        .states
                        .slots(CopyState::is_in_sync)
                        .intersection(&unlogged.continued),
                )
            };
            let replicas: Vec<(NodeProcess, SlotSet)> =
                self.replicas.iter().map(continued).collect();
            debug_assert!(
                replicas
                    .iter()
                    .all(|(to, slots)| slots.is_empty() || processes.contains(to)),
                "a replica whose copies continue has streams"
            );
            node.streams()
                .adopt(&unlogged.all.intersection(&self.owned), &replicas);
        }

        // An in-sync copy whose slot is not in the stream is taken for lost. So the replicas are
        // counted after `adopt` has added the new slots.
        self.update_counted();

        // `update_counted` needs the entry of a replica to end the wait for it, so entries are
        // removed only afterwards. A stopped member keeps its entry without a stream, because
        // writes must still find its copies. The result of a comparison must find the entry that
        // started it, and not a later one with other slots.
        self.replicas.retain(|process, replica| {
            let is_kept = processes.contains(process)
                || replica.states.any(CopyState::is_detached)
                || replica.is_comparing;
            debug_assert!(
                is_kept || replica.published.is_empty(),
                "no reply waits for a replica without an entry"
            );
            is_kept
        });

        // This admits the first write to the new slots, whose reply must wait for their replicas
        // (R16). So it comes last, when they have their log and their replicas are counted.
        if !unlogged.all.is_empty() {
            debug_assert!(
                self.replicas
                    .values()
                    .all(|replica| !replica.states.any(|state| state == CopyState::Inherited)),
                "inherited copies are counted before their slots are served"
            );
            node.ownership().serve_logged(&unlogged.all);
        }
    }

    /// Makes replies wait for each replica in its in-sync slots, and in those that it should join
    /// and has a copy of.
    fn update_counted(&mut self) {
        let streams = self.node.streams();
        let replication = &self.node.hub().replication;
        let limits = self.node.limits();
        let mut changed = SlotSet::default();
        let mut awaited = SlotSet::default();
        for (process, replica) in &mut self.replicas {
            // A delay does not show which end of the stream is sick, so it raises a suspicion,
            // which the probes examine.
            let is_stalled = streams.detect_stall(*process, limits.stall);
            let since = replica.stalled_since.unwrap_or(self.node.run_time());
            replica.stalled_since = is_stalled.then_some(since);
            if streams.take_slowness(*process, limits.slow) || is_stalled {
                self.node.suspicions.add_own(process.id);
            }

            let attached = streams.slots(*process);
            // Replies wait for this replica although it has lost a copy (R6). A new copy at once
            // would probably be lost in the same way.
            if !replica
                .states
                .slots(CopyState::may_be_in_sync)
                .is_subset(&attached)
            {
                replica.batches.note_loss(self.node.clock().mono_time());
            }
            replica.apply_by(
                streams,
                [&replica.planned_joins.clone(), &attached],
                |[is_planned, is_in_stream]| {
                    Some(CopyEvent::Stream {
                        is_in_stream,
                        is_stalled,
                        is_planned,
                    })
                },
            );

            // Each slot is published by a call of its own, so only the changed ones are collected.
            let counted = replica.states.slots(CopyState::is_counted);
            streams.set_counted(*process, &counted);
            changed = changed
                .union(&counted.without(&replica.published))
                .union(&replica.published.without(&counted));
            awaited = awaited.union(&counted);
            replica.published = counted;
        }

        invariant::check(
            awaited.is_subset(&self.owned),
            "replies wait only for the replicas of own slots",
        );

        // Commands note their writes only while this is set. So it is set as soon as the slots
        // should have replicas, before the first one counts.
        replication.set_active(
            !awaited.is_empty() || self.table.replicas > 0 && self.table.present().count() > 1,
        );

        // All replicas of a slot are published at once, so this follows the loop over them.
        let mut nodes: Vec<NodeId> = Vec::new();
        for slot in changed.iter() {
            nodes.clear();
            nodes.extend(
                self.replicas
                    .iter()
                    .filter(|(_, replica)| replica.published.contains(slot))
                    .map(|(process, _)| process.id),
            );
            replication.set_replicas(slot, &nodes);
        }

        // This may end the log of a slot. A reply waits for a position in that log, so the wait has
        // to end first.
        streams.set_awaited(awaited);
        streams.publish_unresponsive();
    }
}
