//! The estimated keys of each slot, for the texts of events.
//!
//! A node knows only its own keys, and those of a failed node are gone with it. So each node
//! announces its numbers of keys, and the others estimate that those of the spread database are
//! spread evenly over its hash slots.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use larder_base::slot::{ALL_SLOTS_COUNT, Slot};
use larder_base::text::counted;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::node_removal::KeyCount;
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::SlotTable;

/// Consecutive slots with the same estimate.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeyRun {
    pub slots: usize,
    pub keys_per_slot: f32,
}

/// See the module. An estimate of 0 may only mean that the owner has announced no count.
pub struct KeyEstimates(Vec<f32>);

impl KeyEstimates {
    /// Continues with the result of [`Self::to_runs`]. Slots behind the last run have no estimate.
    pub fn from_runs(runs: &[KeyRun]) -> Self {
        let known = runs
            .iter()
            .flat_map(|run| std::iter::repeat_n(run.keys_per_slot, run.slots));
        Self(
            known
                .chain(std::iter::repeat(0.0))
                .take(ALL_SLOTS_COUNT)
                .collect(),
        )
    }

    /// All estimates, from slot 0 on.
    pub fn to_runs(&self) -> Vec<KeyRun> {
        let runs = self.0.chunk_by(|left, right| left == right);
        runs.map(|run| KeyRun {
            slots: run.len(),
            keys_per_slot: run[0],
        })
        .collect()
    }

    /// Records the keys that a member has announced for the spread database and for the other
    /// `databases`, by their numbers. Counts are left out if the slots of the member have changed
    /// since then.
    pub fn note(
        &mut self,
        table: &SlotTable,
        id: NodeId,
        count: KeyCount,
        databases: &BTreeMap<usize, u64>,
    ) {
        let owned = table.owned_slots(id);
        let hash_slots = owned.hash_part();
        if hash_slots.len() as u64 == count.slots {
            self.set(&hash_slots, count.keys as f32 / count.slots as f32);
        }
        for slot in owned.database_part().iter() {
            if let Some(keys) = databases.get(&table.spread.database_of(slot)) {
                self.0[usize::from(slot.number())] = *keys as f32;
            }
        }
    }

    /// Sets the estimate of each of these slots.
    pub fn set(&mut self, slots: &SlotSet, keys_per_slot: f32) {
        for slot in slots.iter() {
            self.0[usize::from(slot.number())] = keys_per_slot;
        }
    }

    /// The estimate for all these slots.
    pub fn sum(&self, slots: impl Iterator<Item = Slot>) -> u64 {
        slots
            .map(|slot| f64::from(self.0[usize::from(slot.number())]))
            .sum::<f64>()
            .round() as u64
    }

    /// Slots as in `5 slots with about 1,200 keys and database 1 with about 30 keys`. Those without
    /// an estimate are followed by `if_unknown`.
    pub fn describe(&self, table: &SlotTable, slots: &SlotSet, if_unknown: &str) -> String {
        let with_keys = |subject: String, keys: u64| match keys {
            0 => format!("{subject}{if_unknown}"),
            keys => format!("{subject} with about {}", counted(two_digits(keys), "key")),
        };
        let hash_slots = slots.hash_part();
        let mut parts = Vec::new();
        if !hash_slots.is_empty() || slots.is_empty() {
            parts.push(with_keys(
                counted(hash_slots.len() as u64, "slot"),
                self.sum(hash_slots.iter()),
            ));
        }
        for slot in slots.database_part().iter() {
            parts.push(with_keys(
                format!("database {}", table.spread.database_of(slot)),
                self.sum([slot].into_iter()),
            ));
        }
        parts.join(" and ")
    }
}

/// Rounds an estimate to its first two digits.
fn two_digits(number: u64) -> u64 {
    let unit = 10u64.pow(number.max(1).ilog10().saturating_sub(1));
    number.saturating_add(unit / 2) / unit * unit
}
