//! Rebalances, from a sequence of slot tables.

use std::collections::BTreeMap;

use crate::events::event::{Event, EventKind};
use crate::events::key_estimates::KeyEstimates;
use larder_base::clock::{UnixTime, millis};
use larder_base::text::duration;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::{SlotTable, TableVersion};

/// A rebalance in progress.
struct Rebalance {
    /// The latest epoch before the rebalance. It identifies the rebalance, also for a node that has
    /// missed some tables.
    id: TableVersion,
    began_at: UnixTime,
    /// The slots that were about to move at any time.
    planned: SlotSet,
    /// The slots of each member at the begin.
    origins: BTreeMap<NodeId, SlotSet>,
}

impl Rebalance {
    /// The event of the end, at a table without migrations. A slot has moved only if another member
    /// has it now, with its keys.
    fn end(&self, table: &SlotTable, keys: &KeyEstimates, now: UnixTime) -> Event {
        let with_keys = table.slots_where(|range| range.continues != TableVersion::NONE);
        let mut moved = self.planned.intersection(&with_keys);
        for (id, slots) in &self.origins {
            moved = moved.without(&slots.intersection(&table.owned_slots(*id)));
        }
        let cancelled = self.planned.without(&moved);

        let took = duration(millis(now.since(self.began_at)));
        let moved = keys.describe(table, &moved, "");
        let text = if cancelled.is_empty() {
            format!("the rebalance moved {moved} in {took}")
        } else {
            let cancelled = keys.describe(table, &cancelled, "");
            format!("the rebalance was cancelled for {cancelled}; it moved {moved} in {took}")
        };
        let id = format!("rebalanced-{}", self.id);
        Event::new(id, now, EventKind::RebalanceEnded, text)
    }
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

    /// The event between two tables, if there is one.
    pub fn change(
        &mut self,
        before: &SlotTable,
        after: &SlotTable,
        keys: &KeyEstimates,
        now: UnixTime,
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
            return Some(self.rebalance.take()?.end(after, keys, now));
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
        let text = format!(
            "a rebalance began to move {}",
            keys.describe(after, &moving, "")
        );
        self.rebalance = Some(Rebalance {
            id,
            began_at: now,
            planned: moving,
            origins: after
                .members
                .iter()
                .map(|member| (member.id, after.owned_slots(member.id)))
                .collect(),
        });
        Some(Event::new(
            format!("rebalance-{id}"),
            now,
            EventKind::RebalanceBegan,
            text,
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{KeyEstimates, SlotWatch};
    use larder_base::clock::UnixTime;
    use larder_cluster_rules::node_removal::KeyCount;
    use larder_cluster_rules::slot_table::examples::{
        commit, fail, member, migrate, new_cluster, settle,
    };
    use larder_cluster_rules::slot_table::{SlotTable, TableChange};

    #[test]
    fn slots_that_stay_or_come_back_have_not_moved() {
        let keys = KeyEstimates::from_runs(&[]);
        let mut watch = SlotWatch::default();
        let before = new_cluster(1, 1);
        let mut joined = before.clone();
        commit(&mut joined, &TableChange::Join(member(1)));
        assert!(
            watch
                .change(&before, &joined, &keys, UnixTime::ZERO)
                .is_some()
        );

        let mut after = joined.clone();
        let first = &joined.migrations()[0];
        migrate(&mut after, first.start, first.target);
        fail(&mut after, &[1]);
        let end = watch.change(&joined, &after, &keys, UnixTime::from_millis(2000));
        assert_eq!(
            end.expect("an event").text,
            "the rebalance was cancelled for 8,192 slots; it moved 0 slots in 2 s"
        );
    }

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
        let mut tell = |at_ms: u64, change: fn(&mut SlotTable)| {
            let before = table.clone();
            change(&mut table);
            watch
                .change(&before, &table, &keys, UnixTime::from_millis(at_ms))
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
