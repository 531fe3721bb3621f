//! Ages of the slot owners. They delay the share of a new node until clients know the node.
//!
//! Some clients refresh their slot table only every few seconds, and ignore nodes without slots. A command on a
//! slot that has moved to a node unknown to them waits or fails. So a new node first gets a single slot, and its
//! share after `cluster-join-delay`. Its age counts from that first slot, which makes it visible.
//!
//! Every node measures the ages, so that they survive a change of leader. For owners that a process finds at its
//! start, they count from there. No node waits while all owners are new: clients of a cluster that was just
//! created, or whose nodes have all restarted, know none of them.
//!
//! A member that loses all its slots keeps its age for `cluster-join-delay`, because clients still know it.

use std::collections::{BTreeMap, BTreeSet};

use super::id::NodeId;
use crate::cluster::slot_table::{Member, SlotTable};

/// Times since which members own slots, in milliseconds of any monotonic clock.
#[derive(Debug, Default)]
pub struct OwnerAges {
    owners: BTreeMap<NodeId, Age>,
}

#[derive(Clone, Copy, Debug)]
struct Age {
    since_ms: u64,
    /// The time from which the member has no slots.
    until_ms: Option<u64>,
}

impl OwnerAges {
    /// Records the owners of the current table. Clients forget a node without slots after `delay_ms`.
    pub fn update(&mut self, table: &SlotTable, delay_ms: u64, now_ms: u64) {
        self.owners.retain(|_, age| now_ms <= age.until_ms.get_or_insert(now_ms).saturating_add(delay_ms));
        for (member, _) in table.members.iter().zip(table.slot_counts()).filter(|(_, slots)| *slots > 0) {
            self.owners.entry(member.id).or_insert(Age { since_ms: now_ms, until_ms: None }).until_ms = None;
        }
    }

    /// Members that clients may not know yet, because they have owned slots for less than `delay_ms`. None if
    /// there is no older member that can own slots.
    pub fn newcomers(&self, table: &SlotTable, delay_ms: u64, now_ms: u64) -> BTreeSet<NodeId> {
        if delay_ms == 0 {
            return BTreeSet::new();
        }
        let is_new = |member: &&Member| {
            let age = self.owners.get(&member.id);
            age.is_none_or(|age| now_ms < age.since_ms.saturating_add(delay_ms))
        };
        let (new, known): (Vec<&Member>, Vec<&Member>) =
            table.members.iter().filter(|member| member.accepts_slots()).partition(is_new);
        if known.is_empty() { BTreeSet::new() } else { new.iter().map(|member| member.id).collect() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::proptest as property;

    use super::{ABSENT_KEPT_MS, OwnerAges};
    use crate::cluster::migration_backoff::MigrationBackoff;
    use crate::cluster::rebalance::{misplaced, plan};
    use crate::cluster::slot_table::tests::{member, table_of};
    use crate::cluster::slot_table::{MembershipState, SlotTable, TableChange};

    const DELAY_MS: u64 = 6_000;
    /// Period of the leader's rounds.
    const ROUND_MS: u64 = 500;

    /// A leader that executes its plans at once.
    struct Leader {
        table: SlotTable,
        ages: OwnerAges,
        now_ms: u64,
    }

    impl Leader {
        /// Leads a cluster of `count` nodes that clients know.
        fn of(count: u8) -> Self {
            let mut leader = Self { table: table_of(count), ages: OwnerAges::default(), now_ms: 0 };
            leader.pass(DELAY_MS + ROUND_MS);
            leader
        }

        fn apply(&mut self, change: &TableChange) {
            self.table.apply(change).expect("a change");
        }

        fn drain(&mut self, number: u8) {
            let state = MembershipState::Draining;
            self.apply(&TableChange::SetMemberState { id: member(number).id, incarnation: 1, state });
        }

        /// Advances the time. No member may get a second slot from an active node before clients know it.
        fn pass(&mut self, ms: u64) {
            let until_ms = self.now_ms + ms;
            while self.now_ms < until_ms {
                self.now_ms += ROUND_MS;
                self.ages.update(&self.table, DELAY_MS, self.now_ms);
                while let Some(removed_at) = self.ages.outdated_removal(self.now_ms) {
                    self.apply(&TableChange::ForgetAbsent { removed_at });
                    self.ages.update(&self.table, DELAY_MS, self.now_ms);
                }
                let newcomers = self.ages.newcomers(&self.table, DELAY_MS, self.now_ms);
                loop {
                    let planned = plan(&self.table, &newcomers, &MigrationBackoff::default(), self.now_ms);
                    for &(start, end, source, target) in &planned {
                        let is_draining =
                            self.table.member(source).expect("a member").state == MembershipState::Draining;
                        let owned = self.table.owned_ranges(target).count();
                        assert!(
                            is_draining || !newcomers.contains(&target) || (owned == 0 && start == end),
                            "{start}-{end} to a new member"
                        );
                        let id = self
                            .table
                            .apply(&TableChange::StartMigration { start, end, source, target })
                            .expect("a planned migration");
                        self.apply(&TableChange::CommitMigration { id });
                    }
                    if planned.is_empty() {
                        break;
                    }
                }
            }
        }

        fn slots_of(&self, number: u8) -> u32 {
            self.table.slot_counts()[self.table.index_of(member(number).id).expect("a member")]
        }
    }

    #[test]
    fn a_new_member_has_one_slot_until_clients_know_it() {
        let mut leader = Leader::of(3);
        leader.apply(&TableChange::Join(member(3)));
        leader.pass(ROUND_MS);
        assert_eq!(leader.slots_of(3), 1);
        // Another new member does not wait for the first one, and the other way round.
        leader.apply(&TableChange::Join(member(4)));
        leader.pass(DELAY_MS);
        assert_eq!((leader.slots_of(3), leader.slots_of(4)), (1, 1));
        leader.pass(ROUND_MS);
        assert!(leader.slots_of(3) >= 3276 && leader.slots_of(4) == 1);
        leader.pass(ROUND_MS);
        assert_eq!(misplaced(&leader.table), 0);
    }

    #[test]
    fn the_first_members_get_their_share_at_once() {
        let mut leader = Leader { table: table_of(1), ages: OwnerAges::default(), now_ms: 0 };
        leader.pass(ROUND_MS);
        leader.apply(&TableChange::Join(member(1)));
        leader.apply(&TableChange::Join(member(2)));
        leader.pass(ROUND_MS);
        assert_eq!(misplaced(&leader.table), 0);
    }

    #[test]
    fn a_member_that_was_absent_briefly_gets_its_slots_back_at_once() {
        for (absent_ms, slots) in [(DELAY_MS - ROUND_MS, 5461), (DELAY_MS + ROUND_MS, 1)] {
            let mut leader = Leader::of(3);
            let id = member(1).id;
            leader.apply(&TableChange::Leave { id, incarnation: 1 });
            leader.pass(absent_ms);
            leader.apply(&TableChange::Join(member(1)));
            leader.pass(ROUND_MS);
            let returned = leader.slots_of(1);
            assert!((slots..=slots + 1).contains(&returned), "{returned} slots after {absent_ms} ms");
        }
    }

    #[test]
    fn copies_of_an_absent_member_are_dropped_in_the_end() {
        let mut leader = Leader::of(3);
        leader.apply(&TableChange::Leave { id: member(1).id, incarnation: 1 });
        leader.pass(ABSENT_KEPT_MS);
        assert_eq!(leader.table.absent.len(), 1);
        leader.pass(ROUND_MS);
        assert!(leader.table.absent.is_empty());
    }

    #[test]
    fn a_drain_does_not_wait_for_clients() {
        for count in [1, 3] {
            let mut leader = Leader::of(count);
            leader.apply(&TableChange::Join(member(count)));
            leader.pass(ROUND_MS);
            assert_eq!(leader.slots_of(count), 1);
            leader.drain(0);
            leader.pass(ROUND_MS);
            assert_eq!(leader.slots_of(0), 0, "{count} members before the join");
        }
    }

    property! {
        #![proptest_config(proptest::prelude::ProptestConfig::with_cases(16))]
        #[test]
        fn all_members_get_their_share_in_the_end(events in vec((0..3u8, 0..8u8, 0..20u64), 1..12)) {
            let mut leader = Leader::of(2);
            for (kind, number, rounds) in events {
                let id = member(number).id;
                let change = match kind {
                    0 => TableChange::Join(member(number)),
                    1 => TableChange::Leave { id, incarnation: 1 },
                    _ => TableChange::SetMemberState { id, incarnation: 1, state: MembershipState::Draining },
                };
                // The last member stays.
                if leader.table.members.len() > 1 || kind == 0 {
                    let _ = leader.table.apply(&change);
                }
                leader.pass(rounds * ROUND_MS);
            }
            leader.pass(DELAY_MS + 2 * ROUND_MS);
            assert_eq!(misplaced(&leader.table), 0);
        }
    }
}
