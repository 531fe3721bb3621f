//! Rebalances, from a sequence of slot tables.

use crate::events::event::{Event, EventKind};
use crate::events::key_estimates::KeyEstimates;
use larder_base::text::duration;
use larder_cluster::slot_set::SlotSet;
use larder_cluster::slot_table::SlotTable;

/// A rebalance in progress.
struct Rebalance {
    /// The latest epoch before the rebalance. It identifies the rebalance, also for a node that has
    /// missed some tables.
    id: u64,
    /// Unix time.
    began_ms: u64,
    /// The slots that were about to move at any time.
    planned: SlotSet,
}

/// The rebalance in progress.
#[derive(Default)]
pub struct SlotWatch {
    rebalance: Option<Rebalance>,
    /// A rebalance runs whose begin this process has not seen. It would give its events other ids
    /// than the other nodes.
    has_missed_begin: bool,
}

impl SlotWatch {
    /// Starts from the first table that this process sees, which gives no events.
    pub fn start_at(&mut self, table: &SlotTable) {
        self.rebalance = None;
        self.has_missed_begin = !table.migrations().is_empty();
    }

    /// The event between two tables, if there is one. `now_ms` is the Unix time.
    pub fn change(
        &mut self,
        before: &SlotTable,
        after: &SlotTable,
        keys: &KeyEstimates,
        now_ms: u64,
    ) -> Option<Event> {
        // Targets that were computed for another table are outdated.
        if !after.is_placed() {
            return None;
        }
        let mut moving = SlotSet::default();
        for migration in after.migrations() {
            moving.insert_range(migration.start, migration.end);
        }
        if self.has_missed_begin {
            self.has_missed_begin = !moving.is_empty();
            return None;
        }
        if moving.is_empty() {
            let Rebalance {
                id,
                began_ms,
                planned,
            } = self.rebalance.take()?;
            let moved = keys.describe(
                &planned.intersection(&after.slots_where(|range| range.epoch > id)),
                "",
            );
            let text = format!(
                "the rebalance moved {moved} in {}",
                duration(now_ms.saturating_sub(began_ms))
            );
            return Some(Event::new(
                format!("rebalanced-{id}"),
                now_ms,
                EventKind::RebalanceEnded,
                text,
            ));
        }
        if let Some(rebalance) = &mut self.rebalance {
            rebalance.planned = rebalance.planned.union(&moving);
            return None;
        }
        let id = before
            .ranges
            .iter()
            .map(|range| range.epoch)
            .max()
            .unwrap_or_default();
        let text = format!("a rebalance began to move {}", keys.describe(&moving, ""));
        self.rebalance = Some(Rebalance {
            id,
            began_ms: now_ms,
            planned: moving,
        });
        Some(Event::new(
            format!("rebalance-{id}"),
            now_ms,
            EventKind::RebalanceBegan,
            text,
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{KeyEstimates, SlotWatch};
    use larder_cluster::forecast::KeyCount;
    use larder_cluster::slot_table::examples::{commit, member, new_cluster, settle};
    use larder_cluster::slot_table::{SlotTable, TableChange};

    #[test]
    fn a_rebalance_has_a_begin_and_an_end() {
        let mut table = new_cluster(1, 0);
        let mut keys = KeyEstimates::from_runs(&[]);
        keys.note(
            &table,
            member(0).id,
            KeyCount {
                keys: 24_680,
                slots: 16_384,
            },
            &BTreeMap::new(),
        );
        keys.note(
            &table,
            member(0).id,
            KeyCount { keys: 7, slots: 5 },
            &BTreeMap::new(),
        );
        let mut watch = SlotWatch::default();
        let mut tell = |now_ms: u64, change: fn(&mut SlotTable)| {
            let before = table.clone();
            change(&mut table);
            watch
                .change(&before, &table, &keys, now_ms)
                .map(|event| event.text)
                .unwrap_or_default()
        };
        let told = tell(1000, |table| commit(table, &TableChange::Join(member(1))));
        assert_eq!(
            told,
            "a rebalance began to move 8,192 slots with about 12,000 keys"
        );
        assert_eq!(tell(2000, |_| {}), "");
        let told = tell(3500, |table| drop(settle(table)));
        assert_eq!(
            told,
            "the rebalance moved 8,192 slots with about 12,000 keys in 2.5 s"
        );
    }
}
