//! First copies to the replicas that the plan adds, and the slots for which no replica has room.

use std::sync::Arc;
use std::time::Duration;

use super::InSyncSets;
use crate::replication::copy_batches::EndedBatch;
use crate::replication::error::TransferError;
use crate::replication::primary::CopyWork;
use larder_cluster_rules::id::NodeProcess;
use larder_cluster_rules::slot_copy_states::CopyState;
use larder_cluster_rules::slot_set::SlotSet;
use larder_config::choices::EvictionPolicy;

/// Concurrent first copies from this node.
const COPIES_MAX: usize = 2;
/// Time for which the plan avoids a node that has refused even a one-slot batch for lack of memory.
const OUT_OF_MEMORY: Duration = Duration::from_secs(10);

impl InSyncSets {
    /// Copies slots to replicas that should have them.
    pub(super) fn start_copies(&mut self) {
        // Until the slots are placed, the plan rests on targets that do not reflect the present
        // members.
        if !self.table.is_placed() {
            return;
        }

        let hub = self.node.hub();
        let streams = self.node.streams();
        // A slot can have only one export at a time, so its copies to several replicas take turns.
        let mut free = hub.cluster.router.served();
        for replica in self.replicas.values_mut() {
            replica.batches.cancel_unless(&replica.planned_joins);
            free = free.without(replica.batches.current());

            // The plan must not go back to a full node while a long copy to another one runs.
            if !replica.batches.current().database_part().is_empty() {
                for (_, until) in self
                    .out_of_memory
                    .iter_mut()
                    .filter(|(id, _)| **id != replica.process.id)
                {
                    *until = hub.clock.mono_time() + OUT_OF_MEMORY;
                }
            }
        }

        let at_risk = self.table.under_replicated_slots();
        for (&process, replica) in &mut self.replicas {
            if self.copies.len() >= COPIES_MAX || replica.is_stalled() {
                continue;
            }

            let missing = replica
                .planned_joins
                .without(&streams.slots(process))
                .intersection(&replica.states.slots(CopyState::may_be_replaced));
            let mut missing = missing.intersection(&free);

            // Copies come before balance. But a full node may accept only the slots that it should
            // own, and each refusal delays the next copy.
            if missing.intersects(&at_risk) && !self.out_of_memory.contains_key(&process.id) {
                missing = missing.intersection(&at_risk);
            }
            let due = self.table.slots_due_to(process.id);
            if missing.intersects(&due) {
                missing = missing.intersection(&due);
            }

            let Some(slots) = replica.batches.begin(&missing, hub.clock.mono_time()) else {
                continue;
            };
            free = free.without(&slots);
            let batch = replica.batches.run(Arc::clone(&self.node), process);
            let copying = async move { (process, batch.await) };
            self.copies
                .spawn_on(copying, self.node.threads().sending(process.id));
        }

        streams.set_copy_work(CopyWork {
            is_planned: self
                .replicas
                .values()
                .any(|replica| !replica.planned_joins.is_empty()),
            is_running: !self.copies.is_empty(),
        });
    }

    /// Takes the result of a batch. This changes no `CopyState`: the next `update_counted` finds
    /// the copied slots in the streams.
    pub(super) fn end_copy(&mut self, process: NodeProcess, batch: EndedBatch) {
        let Some(replica) = self.replicas.get_mut(&process) else {
            return;
        };
        let now = self.node.clock().mono_time();
        // A refused batch is halved first. Only a node without room for a single slot is left out
        // of the plan.
        if matches!(batch.result, Err(TransferError::NoRoom)) && batch.slots.len() == 1 {
            self.out_of_memory.insert(process.id, now + OUT_OF_MEMORY);
            self.planned = None;
        }
        replica.batches.end(process.id, batch, now);
    }

    /// Tells the commands which slots get no new replica for lack of memory.
    pub(super) fn publish_uncopied(&self) {
        let hub = self.node.hub();
        // A node that evicts refuses copies only for some minutes, in which its cluster must stay
        // writable.
        let is_refusal_final = hub.config.load().maxmemory_policy == EvictionPolicy::NoEviction;
        let mut held = SlotSet::default();
        let mut awaiting = SlotSet::default();
        let mut arriving = SlotSet::default();
        for (process, replica) in &self.replicas {
            let in_sync = replica.states.slots(CopyState::is_in_sync);
            awaiting = awaiting.union(&replica.planned_joins);
            if hub.replication.is_full(process.id) {
                // It may drop these copies, and no write must get through before the next plan.
                awaiting = awaiting.union(&in_sync);
                continue;
            }
            held = held.union(&in_sync);
            if !(is_refusal_final && self.out_of_memory.contains_key(&process.id)) {
                arriving = arriving.union(&replica.planned_joins);
            }
        }
        hub.replication
            .set_uncopied(&awaiting.without(&arriving), &awaiting.without(&held));
    }
}
