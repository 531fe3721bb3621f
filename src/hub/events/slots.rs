//! Rebalances, and slots that lose their keys, from a sequence of slot tables.
//!
//! A node knows only its own keys, and those of a failed node are gone with it. So each node announces its number of
//! keys, and the others estimate that it is spread evenly over its hash slots.

use std::collections::BTreeMap;

use crate::base::slot::SLOT_COUNT;
use crate::base::text::{counted, duration};
use crate::cluster::forecast::KeyCount;
use crate::cluster::id::NodeId;
use crate::cluster::slot_set::SlotSet;
use crate::cluster::slot_table::SlotTable;
use crate::hub::events::event::{Event, EventKind};

/// A rebalance in progress.
struct Rebalance {
    /// The latest epoch before the rebalance. It identifies the rebalance, also for a node that has missed some tables.
    id: u64,
    /// Unix time.
    began_ms: u64,
    /// The slots that were about to move at any time.
    planned: SlotSet,
}

/// The rebalance in progress, and the estimated keys of each hash slot.
pub struct SlotWatch {
    rebalance: Option<Rebalance>,
    /// A rebalance runs whose begin this process has not seen. It would give its events other ids than the other nodes.
    has_missed_begin: bool,
    keys_of_slots: Vec<f32>,
}

impl Default for SlotWatch {
    fn default() -> Self {
        Self { rebalance: None, has_missed_begin: false, keys_of_slots: vec![0.0; SLOT_COUNT] }
    }
}

impl SlotWatch {
    /// Records the number of keys that a member has announced, unless its slots have changed since then.
    pub fn note_keys(&mut self, table: &SlotTable, id: NodeId, count: KeyCount) {
        let ranges = || table.owned_ranges(id).filter(|range| !range.is_database());
        if ranges().map(|range| range.numbers().count() as u64).sum::<u64>() == count.slots {
            for range in ranges() {
                self.keys_of_slots[range.numbers()].fill(count.keys as f32 / count.slots as f32);
            }
        }
    }

    /// Starts from the first table that this process sees, which gives no events.
    pub fn start_at(&mut self, table: &SlotTable) {
        self.rebalance = None;
        self.has_missed_begin = !table.migrations().is_empty();
    }

    /// The events between two tables. `now_ms` is the Unix time.
    pub fn changes(&mut self, before: &SlotTable, after: &SlotTable, now_ms: u64) -> Vec<Event> {
        let mut events = self.losses(before, after, now_ms);
        // Targets that were computed for another table are outdated.
        if after.is_placed() {
            events.extend(self.follow_rebalance(before, after, now_ms));
        }
        events
    }

    /// One event for each placement that has started used slots empty.
    fn losses(&mut self, before: &SlotTable, after: &SlotTable, now_ms: u64) -> Vec<Event> {
        let mut by_epoch: BTreeMap<u64, SlotSet> = BTreeMap::new();
        for range in after.ranges.iter().filter(|range| range.epoch > before.version && range.continues == 0)
        {
            by_epoch.entry(range.epoch).or_default().insert_range(range.start, range.end);
        }
        let mut events = Vec::new();
        for (epoch, slots) in by_epoch {
            let lost = slots.intersection(&before.slots_where(|range| range.epoch != 0));
            if lost.is_empty() {
                continue;
            }
            let text = format!("the cluster lost {}, because no node had a copy", self.describe(&lost));
            let event = Event::new(format!("lost-{epoch}"), now_ms, EventKind::KeysLost, text);
            events.push(Event { is_warning: true, ..event });
            for slot in lost.hash_part().iter() {
                self.keys_of_slots[usize::from(slot.number())] = 0.0;
            }
        }
        events
    }

    fn follow_rebalance(&mut self, before: &SlotTable, after: &SlotTable, now_ms: u64) -> Option<Event> {
        let mut moving = SlotSet::default();
        for migration in after.migrations() {
            moving.insert_range(migration.start, migration.end);
        }
        if self.has_missed_begin {
            self.has_missed_begin = !moving.is_empty();
            return None;
        }
        if moving.is_empty() {
            let Rebalance { id, began_ms, planned } = self.rebalance.take()?;
            let moved = self.describe(&planned.intersection(&after.slots_where(|range| range.epoch > id)));
            let text =
                format!("the rebalance moved {moved} in {}", duration(now_ms.saturating_sub(began_ms)));
            return Some(Event::new(format!("rebalanced-{id}"), now_ms, EventKind::RebalanceEnded, text));
        }
        if let Some(rebalance) = &mut self.rebalance {
            rebalance.planned = rebalance.planned.union(&moving);
            return None;
        }
        let id = before.ranges.iter().map(|range| range.epoch).max().unwrap_or_default();
        let text = format!("a rebalance began to move {}", self.describe(&moving));
        self.rebalance = Some(Rebalance { id, began_ms: now_ms, planned: moving });
        Some(Event::new(format!("rebalance-{id}"), now_ms, EventKind::RebalanceBegan, text))
    }

    /// Slots as in `5 slots with about 1,200 keys and database 1`.
    fn describe(&self, slots: &SlotSet) -> String {
        let hash_slots = slots.hash_part();
        let keys: f64 =
            hash_slots.iter().map(|slot| f64::from(self.keys_of_slots[usize::from(slot.number())])).sum();
        let mut parts = Vec::new();
        if !hash_slots.is_empty() || slots.is_empty() {
            let slots = counted(hash_slots.len() as u64, "slot");
            // An estimate of 0 is left out, because it may only mean that the owner has announced no count.
            parts.push(match keys.round() as u64 {
                0 => slots,
                keys => format!("{slots} with about {}", counted(two_digits(keys), "key")),
            });
        }
        parts.extend(slots.database_part().iter().map(|slot| format!("database {}", slot.database())));
        parts.join(" and ")
    }
}

/// Rounds an estimate to its first two digits.
fn two_digits(number: u64) -> u64 {
    let unit = 10u64.pow(number.max(1).ilog10().saturating_sub(1));
    number.saturating_add(unit / 2) / unit * unit
}

#[cfg(test)]
mod tests {
    use super::SlotWatch;
    use crate::cluster::forecast::KeyCount;
    use crate::cluster::slot_table::tests::{commit, fail, lose, member, new_cluster, replicated, settle};
    use crate::cluster::slot_table::{SlotTable, TableChange};

    fn tell(
        watch: &mut SlotWatch,
        table: &mut SlotTable,
        now_ms: u64,
        change: impl FnOnce(&mut SlotTable),
    ) -> String {
        let before = table.clone();
        change(table);
        watch.changes(&before, table, now_ms).into_iter().map(|event| event.text).collect()
    }

    #[test]
    fn a_rebalance_has_a_begin_and_an_end() {
        let mut table = new_cluster(1, 0);
        let mut watch = SlotWatch::default();
        watch.note_keys(&table, member(0).id, KeyCount { keys: 24_680, slots: 16_384 });
        watch.note_keys(&table, member(0).id, KeyCount { keys: 7, slots: 5 });
        let told = tell(&mut watch, &mut table, 1000, |table| commit(table, &TableChange::Join(member(1))));
        assert_eq!(told, "a rebalance began to move 8,192 slots with about 12,000 keys");
        assert_eq!(tell(&mut watch, &mut table, 2000, |_| {}), "");
        let told = tell(&mut watch, &mut table, 3500, |table| drop(settle(table)));
        assert_eq!(told, "the rebalance moved 8,192 slots with about 12,000 keys in 2.5 s");
    }

    #[test]
    fn only_slots_without_a_copy_are_lost() {
        let mut table = new_cluster(2, 0);
        let mut watch = SlotWatch::default();
        assert_eq!(watch.changes(&SlotTable::default(), &table, 0), []);
        watch.note_keys(&table, member(1).id, KeyCount { keys: 500, slots: 8192 });
        let told = tell(&mut watch, &mut table, 0, |table| lose(table, 1));
        assert_eq!(told, "the cluster lost 8,192 slots with about 500 keys, because no node had a copy");
        assert_eq!(tell(&mut watch, &mut replicated(2, 1), 0, |table| fail(table, &[1])), "");
    }
}
