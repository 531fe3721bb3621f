//! Slots that lose their keys, and the record of such losses.
//!
//! Every node sees in the slot table which slots start empty. The new owner also reports the slots
//! that it serves empty although the table says that their keys continue.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Hub;
use crate::events::event::{Event, EventKind};
use crate::events::key_estimates::KeyRun;
use larder_base::clock::{UnixTime, millis};
use larder_base::text::{counted, duration};
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::{SlotTable, TableVersion};

/// Time for which a loss of keys is shown to operators.
const LOSS_SHOWN: Duration = Duration::from_secs(24 * 3600);
/// The start of the id of an event about slots that have started from a snapshot.
const RESTORE_ID: &str = "restored-";
/// Such events that one line names.
const RESTORES_SHOWN: usize = 6;

/// The state that a node keeps over a restart, to report earlier losses and to count the keys of
/// later ones. Its JSON form is a file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LossRecord {
    pub keys: Vec<KeyRun>,
    /// The latest events about lost keys, the oldest first.
    pub losses: Vec<Event>,
}

/// The slots that have lost their keys after the version `since`, by the version that has caused
/// it. The node may have skipped tables between `before` and `after`.
pub fn lost_slots(
    before: &SlotTable,
    after: &SlotTable,
    since: TableVersion,
) -> BTreeMap<TableVersion, SlotSet> {
    let mut losses: BTreeMap<TableVersion, SlotSet> = BTreeMap::new();
    for range in &after.ranges {
        if range.has_lost_keys && range.epoch > since {
            let lost = losses.entry(range.epoch).or_default();
            lost.insert_range(range.start, range.end);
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

/// Records that this node has started slots from a snapshot. `source` describes that.
pub fn record_restore(hub: &Hub, slots: &SlotSet, source: &str) {
    let spread = hub.keyspace.spread();
    let databases = slots.database_part();
    let databases = databases
        .iter()
        .map(|slot| format!("database {}", spread.database_of(slot)));
    let hashed = slots.hash_part().len() as u64;
    let hashed = (hashed > 0).then(|| counted(hashed, "slot"));
    let names = Vec::from_iter(hashed.into_iter().chain(databases)).join(" and ");

    let event = hub.own_event(EventKind::KeysLost, |node| {
        format!("{node} restored {names} {source}")
    });
    hub.events.record(Event {
        id: format!("{RESTORE_ID}{}", event.id),
        is_warning: true,
        ..event
    });
}

/// One line on the latest loss of the last day among the events, which are ordered by time. It
/// names the latest restores, too.
pub fn describe_recent(events: &[Event], now: UnixTime) -> Option<String> {
    let age = |event: &Event| now.since(event.at());
    let recent = events
        .iter()
        .filter(|event| event.kind == EventKind::KeysLost && age(event) < LOSS_SHOWN);
    let (mut restores, mut losses): (Vec<_>, Vec<_>) =
        recent.partition(|event| event.id.starts_with(RESTORE_ID));
    let describe = |event: &Event| format!("{} ago, {}", duration(millis(age(event))), event.text);

    let mut finding = describe(losses.pop().or_else(|| restores.pop())?);
    if let earlier @ 1.. = losses.len() as u64 {
        finding += &format!("; {} before that", counted(earlier, "more time"));
    }
    for restore in &restores[restores.len().saturating_sub(RESTORES_SHOWN)..] {
        finding += &format!("; {}", describe(restore));
    }
    Some(finding)
}

#[cfg(test)]
mod tests {
    use super::lost_slots;
    use larder_base::slot::SLOT_COUNT;
    use larder_cluster_rules::slot_table::examples::{
        commit, fail, lose, member, new_cluster, replicated,
    };
    use larder_cluster_rules::slot_table::{
        Member, NewDatabase, SlotTable, TableChange, TableVersion,
    };

    #[test]
    fn only_used_slots_without_a_copy_are_lost() {
        let first = new_cluster(2, 0);
        assert!(lost_slots(&SlotTable::default(), &first, TableVersion::NONE).is_empty());

        let mut second = first.clone();
        lose(&mut second, 1);
        let lost = first.owned_slots(member(1).id);
        let found = lost_slots(&first, &second, first.version);
        assert!(found.into_values().eq([lost.clone()]));
        let at_start = lost_slots(&SlotTable::default(), &second, first.version);
        assert!(
            at_start.into_values().eq([lost]),
            "the first table of a process shows it, too"
        );

        let first = replicated(2, 1);
        let mut second = first.clone();
        fail(&mut second, &[1]);
        assert!(lost_slots(&first, &second, first.version).is_empty());
    }

    #[test]
    fn a_total_loss_is_found_without_the_table_before_it() {
        let mut table = new_cluster(1, 0);
        let database = NewDatabase {
            slot: SLOT_COUNT as u16,
            owner: member(0).id,
            replicas: Vec::new(),
            known: table.version,
        };
        commit(&mut table, &TableChange::PlaceDatabase(database));
        let unseen = SlotTable::default();
        assert!(lost_slots(&unseen, &table, TableVersion::NONE).is_empty());

        let owned = table.owned_slots(member(0).id);
        let known = table.version;
        let restarted = Member {
            incarnation: 2,
            ..member(0)
        };
        commit(&mut table, &TableChange::Join(restarted));
        assert_eq!(owned.database_part().len(), 1);
        assert!(lost_slots(&unseen, &table, known).into_values().eq([owned]));
    }
}
