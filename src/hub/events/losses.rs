//! Slots that lose their keys, and the record of such losses.
//!
//! Every node sees in the slot table which slots start empty. The new owner also reports the slots
//! that it serves empty although the table says that their keys continue.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::events::event::{Event, EventKind};
use crate::events::key_estimates::KeyRun;
use larder_base::clock::{UnixTime, millis};
use larder_base::text::{counted, duration};
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::{SlotTable, TableVersion};

/// Time for which a loss of keys is shown to operators.
const LOSS_SHOWN: Duration = Duration::from_secs(24 * 3600);

/// The state that a node keeps over a restart, to report earlier losses and to count the keys of
/// later ones. Its JSON form is a file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LossRecord {
    pub keys: Vec<KeyRun>,
    /// The latest events about lost keys, the oldest first.
    pub losses: Vec<Event>,
}

/// Finds the losses in a sequence of slot tables.
#[derive(Default)]
pub struct LossWatch {
    /// The earliest epoch of a hash slot in any table. The first placement starts all slots empty,
    /// too, and loses none.
    first_epoch: Option<TableVersion>,
}

impl LossWatch {
    /// Notes that this node has restarted. It may have served keys by a table that it does not see
    /// again. So from now on, a slot that starts empty is a loss, and never the first placement.
    pub fn note_restart(&mut self) {
        self.first_epoch = Some(TableVersion::FIRST);
    }

    /// The used slots that have started empty after the version `since`, by the version that has
    /// caused it.
    pub fn losses(
        &mut self,
        before: &SlotTable,
        after: &SlotTable,
        since: TableVersion,
    ) -> BTreeMap<TableVersion, SlotSet> {
        let epochs = after
            .hash_ranges()
            .iter()
            .map(|range| range.epoch)
            .filter(|epoch| *epoch != TableVersion::NONE);
        self.first_epoch = epochs.chain(self.first_epoch).min();
        let mut losses: BTreeMap<TableVersion, SlotSet> = BTreeMap::new();
        for range in after
            .ranges
            .iter()
            .filter(|range| range.epoch > since && range.continues == TableVersion::NONE)
        {
            let was_used = match range.is_database() {
                true => before.range_containing(range.start).is_some(),
                false => Some(range.epoch) > self.first_epoch,
            };
            if was_used {
                losses
                    .entry(range.epoch)
                    .or_default()
                    .insert_range(range.start, range.end);
            }
        }
        // A recovery may continue from a table that is older than a database.
        let forgotten = before.used_databases().without(&after.used_databases());
        if !forgotten.is_empty() && after.version > since {
            let lost = losses.entry(after.version).or_default();
            *lost = lost.union(&forgotten);
        }
        losses
    }
}

/// One line on the latest loss of the last day among the events, which are ordered by time.
pub fn describe_recent(events: &[Event], now: UnixTime) -> Option<String> {
    let age = |event: &Event| now.since(event.at());
    let mut losses = events
        .iter()
        .filter(|event| event.kind == EventKind::KeysLost && age(event) < LOSS_SHOWN);
    let latest = losses.next_back()?;
    let mut finding = format!("{} ago, {}", duration(millis(age(latest))), latest.text);
    if let earlier @ 1.. = losses.count() as u64 {
        finding += &format!("; {} before that", counted(earlier, "more time"));
    }
    Some(finding)
}

#[cfg(test)]
mod tests {
    use super::LossWatch;
    use larder_cluster_rules::slot_table::examples::{fail, lose, member, new_cluster, replicated};
    use larder_cluster_rules::slot_table::{SlotTable, TableVersion};

    #[test]
    fn only_used_slots_without_a_copy_are_lost() {
        let first = new_cluster(2, 0);
        let mut watch = LossWatch::default();
        assert!(
            watch
                .losses(&SlotTable::default(), &first, TableVersion::NONE)
                .is_empty()
        );
        let mut second = first.clone();
        lose(&mut second, 1);
        let lost = first.owned_slots(member(1).id);
        assert!(
            watch
                .losses(&first, &second, first.version)
                .into_values()
                .eq([lost.clone()])
        );
        let at_start = LossWatch::default().losses(&SlotTable::default(), &second, first.version);
        assert!(
            at_start.into_values().eq([lost]),
            "the first table of a process shows it, too"
        );

        let first = replicated(2, 1);
        let mut second = first.clone();
        fail(&mut second, &[1]);
        assert!(
            LossWatch::default()
                .losses(&first, &second, first.version)
                .is_empty()
        );
    }

    #[test]
    fn a_restarted_node_finds_a_total_loss_without_the_table_before_it() {
        let mut table = new_cluster(1, 0);
        let placed_at = table.version;
        table.version = placed_at.next();
        for range in &mut table.ranges {
            range.epoch = table.version;
        }

        let losses = |mut watch: LossWatch| watch.losses(&SlotTable::default(), &table, placed_at);
        let lost = table.owned_slots(member(0).id).hash_part();
        let mut restarted = LossWatch::default();
        restarted.note_restart();
        assert!(losses(restarted).into_values().eq([lost]));
        assert!(
            losses(LossWatch::default()).is_empty(),
            "to a new node, it is the first placement"
        );
    }
}
