//! Witnesses: the members whose statements show that the answer of a replica may go to a client
//! (R19, R20).
//!
//! A primary acknowledges writes without a replica as soon as the voters have removed that one from
//! the in-sync set. The replica and the gateway may learn of it much later. But a quorum has that
//! change in its log, and any two quorums share a voter. So a table is still the newest one if a
//! quorum has nothing beyond it. No leader is needed.

use serde::{Deserialize, Serialize};

use super::{SlotTable, TableVersion};
use crate::id::NodeId;
use larder_base::slot::Slot;

/// The state of a member at some time after it was asked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statement {
    /// `None` while its log has an entry that it has not applied, or the voters are being replaced.
    pub log_end: Option<LogEnd>,
    /// Slots of which it has a copy, complete or not, as ascending ranges.
    pub copies: Vec<(u16, u16)>,
}

/// The result of all entries in a member's Raft log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    pub table: TableVersion,
    /// Ascending.
    pub voters: Vec<NodeId>,
}

impl SlotTable {
    /// Whether no later table was committed before the witnesses were asked (R19).
    ///
    /// They must be a quorum of the voters that they name themselves. A change of those voters
    /// would have needed one of them.
    pub fn is_newest_by<'a>(&self, statement_of: impl Fn(NodeId) -> Option<&'a Statement>) -> bool {
        let log_end = |id: NodeId| statement_of(id)?.log_end.as_ref();
        self.members
            .iter()
            .filter_map(|member| log_end(member.id))
            .any(|end| {
                let agreeing = end
                    .voters
                    .iter()
                    .filter(|voter| log_end(**voter) == Some(end));
                end.table == self.full_version() && 2 * agreeing.count() > end.voters.len()
            })
    }

    /// Whether only the in-sync members have a copy of the slot (R20). Another copy may join them,
    /// and then take over without a write that a client has read from them. A copy that begins
    /// later has that write.
    pub fn has_all_copies_in_sync_by<'a>(
        &self,
        slot: Slot,
        statement_of: impl Fn(NodeId) -> Option<&'a Statement>,
    ) -> bool {
        let number = slot.number();
        let is_listed = |id: NodeId| {
            self.in_sync(number)
                .chain(self.owner(number))
                .any(|listed| listed.id == id)
        };
        let has_no_copy = |statement: &Statement| {
            !statement
                .copies
                .iter()
                .any(|(start, end)| (*start..=*end).contains(&number))
        };
        self.present()
            .all(|member| is_listed(member.id) || statement_of(member.id).is_some_and(has_no_copy))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{LogEnd, Statement};
    use crate::id::NodeId;
    use crate::slot_table::TableVersion;
    use crate::slot_table::examples::replicated;
    use larder_base::slot::Slot;

    #[test]
    fn a_table_needs_a_quorum_of_the_voters_that_its_witnesses_name() {
        let table = replicated(5, 1);
        let ids: Vec<NodeId> = table.members.iter().map(|member| member.id).collect();
        let statement = |table: TableVersion, voters: &[NodeId]| Statement {
            log_end: Some(LogEnd {
                table,
                voters: voters.to_vec(),
            }),
            copies: Vec::new(),
        };
        let same = statement(table.full_version(), &ids[..3]);
        let is_newest = |second: NodeId, statement: &Statement| {
            let statements = BTreeMap::from([(ids[0], &same), (second, statement)]);
            table.is_newest_by(|id| statements.get(&id).copied())
        };
        assert!(is_newest(ids[1], &same));
        assert!(!is_newest(ids[3], &same), "a member without a vote");
        assert!(
            !is_newest(ids[1], &Statement::default()),
            "an entry that is not applied"
        );
        assert!(
            !is_newest(ids[1], &statement(table.full_version(), &ids)),
            "other voters"
        );
        let later = statement(
            TableVersion {
                version: table.version + 1,
                ..table.full_version()
            },
            &ids[..3],
        );
        assert!(!is_newest(ids[1], &later));
        assert!(!table.is_newest_by(|_| Some(&later)));
    }

    #[test]
    fn each_other_member_must_state_that_it_has_no_copy() {
        let table = replicated(3, 1);
        let slot = Slot::new(7).expect("a slot");
        let listed: Vec<NodeId> = table
            .in_sync(7)
            .chain(table.owner(7))
            .map(|member| member.id)
            .collect();
        let by_third_member = |statement: Option<&Statement>| {
            table.has_all_copies_in_sync_by(slot, |id| statement.filter(|_| !listed.contains(&id)))
        };
        assert!(by_third_member(Some(&Statement {
            log_end: None,
            copies: vec![(0, 6), (8, 9)]
        })));
        assert!(!by_third_member(Some(&Statement {
            log_end: None,
            copies: vec![(7, 7)]
        })));
        assert!(!by_third_member(None));
    }
}
