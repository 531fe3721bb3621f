//! The state that a cluster node saves with its keys at a shutdown. With it, the next process
//! continues like one that was suspended (R15). Slots are given as inclusive ranges.

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::slot_set::SlotSet;
use crate::slot_table::{SlotRange, SlotTable, TableVersion};
use larder_base::format::{FormatLevels, UnknownLevel};

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedNode {
    pub id: NodeId,
    /// The last process that the cluster knows, and whose keys these are.
    pub incarnation: u64,
    /// The last table that the process has followed. It names the slots that the process owned.
    pub table: SlotTable,
    /// Slots of which it was a replica with all keys, and own ones of which all in-sync members had
    /// every write.
    pub complete: Vec<(u16, u16)>,
    /// Slots with other copies. They only shorten the next copy. Own slots among them were withheld
    /// for lack of a copy.
    pub outdated: Vec<(u16, u16)>,
}

impl SavedNode {
    /// The slots of this snapshot that have started empty since, by the `table` that lists the next
    /// process.
    pub fn lost_slots(&self, table: &SlotTable) -> SlotSet {
        let emptied = table.slots_where(|range| {
            range.epoch > self.table.version && range.continues == TableVersion::NONE
        });
        let held = SlotSet::from_ranges(&self.complete).union(&self.table.owned_slots(self.id));
        held.intersection(&emptied)
            .without(&table.in_sync_slots(self.id))
    }

    /// Its own slots that `table` does not show to continue. A table knows only the last change of
    /// the owner, so a slot that has moved twice may have started empty or not.
    pub fn untraced_slots(&self, table: &SlotTable) -> SlotSet {
        let is_own = |range: &SlotRange| table.index_of(self.id) == Some(usize::from(range.owner));
        let mut untraced = SlotSet::default();
        for saved in self.table.owned_ranges(self.id) {
            let continued = table.slots_where(|range| {
                range.continues == saved.epoch || range.epoch == saved.epoch && is_own(range)
            });
            untraced = untraced
                .union(&SlotSet::from_ranges(&[(saved.start, saved.end)]).without(&continued));
        }
        untraced.without(&table.in_sync_slots(self.id))
    }

    /// The format level, a colon and hexadecimal digits, because tools print the auxiliary fields
    /// of a file.
    pub fn encode(&self) -> String {
        let bytes = postcard::to_vec(self).unwrap_or_default();
        let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        // The table has no level before the bootstrap.
        let level = self.table.level.max(FormatLevels::default().oldest);
        format!("{level}:{digits}")
    }

    /// The reverse of [`Self::encode`]; `None` for invalid text.
    ///
    /// # Errors
    /// The text has a level that is not among the `known` ones.
    pub fn decode(text: &[u8], known: FormatLevels) -> Result<Option<Self>, UnknownLevel> {
        let Some((level, digits)) = str::from_utf8(text)
            .ok()
            .and_then(|text| text.split_once(':'))
        else {
            return Ok(None);
        };
        let Ok(level) = level.parse() else {
            return Ok(None);
        };
        known.check(level)?;
        let byte = |digits: &[u8]| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        let bytes: Option<Vec<u8>> = digits.as_bytes().chunks(2).map(byte).collect();
        let node = bytes.and_then(|bytes| postcard::from_bytes::<Self>(&bytes).ok());
        Ok(node.filter(|node| node.table.validate().is_ok()))
    }
}

#[cfg(test)]
mod tests {
    use super::{FormatLevels, SavedNode, UnknownLevel};
    use crate::slot_table::examples::{lose, member, replicated};

    fn saved() -> SavedNode {
        let table = replicated(2, 1);
        SavedNode {
            id: member(1).id,
            incarnation: 3,
            table,
            complete: vec![(0, 9)],
            outdated: vec![(20, 29)],
        }
    }

    #[test]
    fn only_this_release_and_the_next_read_a_saved_node() {
        let node = saved();
        let level = node.table.level;
        let decode = |known| SavedNode::decode(node.encode().as_bytes(), known);
        for release in [level, level + 1] {
            assert_eq!(
                decode(FormatLevels::of_release(release)),
                Ok(Some(node.clone()))
            );
        }
        let known = FormatLevels::of_release(level + 2);
        assert_eq!(decode(known), Err(UnknownLevel { level, known }));
    }

    #[test]
    fn only_slots_that_no_copy_continues_are_lost() {
        for replicas in [0, 1] {
            let mut table = replicated(3, replicas);
            let node = SavedNode {
                id: member(1).id,
                table: table.clone(),
                ..SavedNode::default()
            };
            assert!(node.lost_slots(&table).is_empty());
            lose(&mut table, 1);
            let expected = if replicas == 0 {
                node.table.owned_slots(node.id).len()
            } else {
                0
            };
            assert_eq!(node.lost_slots(&table).len(), expected);
        }
    }

    #[test]
    fn invalid_text_is_no_saved_node() {
        let mut node = saved();
        let text = node.encode();
        node.table.members.clear();
        for text in [
            "",
            "00",
            "x:00",
            &text[..text.len() - 2],
            &text.replace('0', "é"),
            &node.encode(),
        ] {
            assert_eq!(
                SavedNode::decode(text.as_bytes(), FormatLevels::default()),
                Ok(None),
                "{text}"
            );
        }
    }

    #[test]
    fn a_node_that_stops_before_the_bootstrap_can_start_again() {
        let text = SavedNode::default().encode();
        assert!(SavedNode::decode(text.as_bytes(), FormatLevels::default()).is_ok());
    }
}
