//! Ages of the slot owners. They delay the share of a new node until clients know the node.
//!
//! Some clients refresh their slot table only every few seconds, and ignore nodes without slots. A
//! command on a slot that has moved to a node unknown to them waits or fails. So a new node first
//! gets a single slot, and its share after `cluster-join-delay`. Its age counts from that first
//! slot, which makes it visible.
//!
//! Every node measures the ages, so that they survive a change of leader. For owners that a process
//! finds at its start, they count from there. No node waits while all owners are new: clients of a
//! cluster that was just created, or whose nodes have all restarted, know none of them.
//!
//! A member that loses all its slots keeps its age for `cluster-join-delay`, because clients still
//! know it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::id::NodeId;
use crate::slot_table::{Member, SlotTable};
use larder_base::clock::BootTime;

/// Times since which members own slots.
#[derive(Debug, Default)]
pub struct OwnerAges {
    owners: BTreeMap<NodeId, Age>,
}

#[derive(Clone, Copy, Debug)]
struct Age {
    since: BootTime,
    /// The time from which the member has no slots.
    until: Option<BootTime>,
}

impl OwnerAges {
    /// Records the owners of the current table. Clients forget a node without slots after
    /// `delay`.
    pub fn update(&mut self, table: &SlotTable, delay: Duration, now: BootTime) {
        self.owners
            .retain(|_, age| now <= *age.until.get_or_insert(now) + delay);
        for (member, _) in table
            .members
            .iter()
            .zip(table.slot_counts())
            .filter(|(_, slots)| *slots > 0)
        {
            self.owners
                .entry(member.id)
                .or_insert(Age {
                    since: now,
                    until: None,
                })
                .until = None;
        }
    }

    /// Members that clients may not know yet, because they have owned slots for less than
    /// `delay`. None if there is no older member that can own slots.
    pub fn newcomers(&self, table: &SlotTable, delay: Duration, now: BootTime) -> BTreeSet<NodeId> {
        if delay.is_zero() {
            return BTreeSet::new();
        }
        let is_new = |member: &&Member| {
            let age = self.owners.get(&member.id);
            age.is_none_or(|age| now < age.since + delay)
        };
        let (new, known): (Vec<&Member>, Vec<&Member>) = table
            .members
            .iter()
            .filter(|member| member.accepts_slots())
            .partition(is_new);
        if known.is_empty() {
            BTreeSet::new()
        } else {
            new.iter().map(|member| member.id).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::collection::vec;
    use proptest::proptest as property;

    use super::{BootTime, OwnerAges};
    use crate::slot_table::examples::{commit, lose, member, new_state, run_primaries, table_of};
    use crate::slot_table::{Member, MembershipState, SlotTable, TableChange};

    const DELAY: Duration = Duration::from_secs(6);
    /// Period of the primaries' rounds.
    const ROUND: Duration = Duration::from_millis(500);

    /// A cluster that executes its plans at once.
    struct Cluster {
        table: SlotTable,
        ages: OwnerAges,
        now: BootTime,
    }

    impl Cluster {
        /// A cluster of `count` nodes that clients know.
        fn of(count: u8) -> Self {
            let mut cluster = Self {
                table: table_of(count),
                ages: OwnerAges::default(),
                now: BootTime::ZERO,
            };
            cluster.pass(DELAY + ROUND);
            cluster
        }

        fn apply(&mut self, change: &TableChange) {
            commit(&mut self.table, change);
        }

        fn drain(&mut self, number: u8) {
            self.apply(&new_state(&self.table, number, MembershipState::Draining));
        }

        /// Advances the time. No member may get a second slot from an active node before clients
        /// know it.
        fn pass(&mut self, time: Duration) {
            let until = self.now + time;
            while self.now < until {
                self.now += ROUND;
                self.ages.update(&self.table, DELAY, self.now);
                let newcomers = self.ages.newcomers(&self.table, DELAY, self.now);
                let before = self.table.clone();
                run_primaries(&mut self.table, &newcomers);
                let of_active = before
                    .slots_where(|range| before.owner(range.start).is_some_and(Member::is_active));
                for id in newcomers {
                    let owned = before.owned_slots(id);
                    let received = self
                        .table
                        .owned_slots(id)
                        .without(&owned)
                        .intersection(&of_active)
                        .len();
                    assert!(
                        received <= usize::from(owned.is_empty()),
                        "{received} slots to a new member"
                    );
                }
            }
        }

        fn slots_of(&self, number: u8) -> u32 {
            self.table.slot_counts()[self.table.index_of(member(number).id).expect("a member")]
        }
    }

    #[test]
    fn a_new_member_has_one_slot_until_clients_know_it() {
        let mut cluster = Cluster::of(3);
        cluster.apply(&TableChange::Join(member(3)));
        cluster.pass(ROUND);
        assert_eq!(cluster.slots_of(3), 1);
        // Another new member does not wait for the first one, and the other way round.
        cluster.apply(&TableChange::Join(member(4)));
        cluster.pass(DELAY);
        assert_eq!((cluster.slots_of(3), cluster.slots_of(4)), (1, 1));
        cluster.pass(ROUND);
        assert!(cluster.slots_of(3) >= 3276 && cluster.slots_of(4) == 1);
        cluster.pass(ROUND);
        assert_eq!(cluster.table.misplaced_slots().len(), 0);
    }

    #[test]
    fn the_first_members_get_their_share_at_once() {
        let mut cluster = Cluster {
            table: table_of(1),
            ages: OwnerAges::default(),
            now: BootTime::ZERO,
        };
        cluster.pass(ROUND);
        cluster.apply(&TableChange::Join(member(1)));
        cluster.apply(&TableChange::Join(member(2)));
        cluster.pass(ROUND);
        assert_eq!(cluster.table.misplaced_slots().len(), 0);
    }

    #[test]
    fn a_member_that_was_absent_briefly_gets_its_slots_back_at_once() {
        for (absent_for, slots) in [(DELAY - ROUND, 5461), (DELAY + ROUND, 1)] {
            let mut cluster = Cluster::of(3);
            lose(&mut cluster.table, 1);
            cluster.pass(absent_for);
            cluster.apply(&TableChange::Join(member(1)));
            cluster.pass(ROUND);
            let returned = cluster.slots_of(1);
            assert!(
                (slots..=slots + 1).contains(&returned),
                "{returned} slots after {absent_for:?}"
            );
        }
    }

    #[test]
    fn a_drain_does_not_wait_for_clients() {
        for count in [1, 3] {
            let mut cluster = Cluster::of(count);
            cluster.apply(&TableChange::Join(member(count)));
            cluster.pass(ROUND);
            assert_eq!(cluster.slots_of(count), 1);
            cluster.drain(0);
            cluster.pass(ROUND);
            assert_eq!(cluster.slots_of(0), 0, "{count} members before the join");
        }
    }

    property! {
        #![proptest_config(proptest::prelude::ProptestConfig::with_cases(16))]
        #[test]
        fn all_members_get_their_share_in_the_end(events in vec((0..3u8, 0..8u8, 0..20u32), 1..12)) {
            let mut cluster = Cluster::of(2);
            for (kind, number, rounds) in events {
                let listed = cluster.table.current_member(member(number).id, 1);
                // The last active member stays.
                let may_go = listed.is_some_and(|listed| cluster.table.has_successor_for(listed.id));
                match kind {
                    0 if listed.is_none() => cluster.apply(&TableChange::Join(member(number))),
                    1 if may_go => lose(&mut cluster.table, number),
                    2 if may_go && listed.is_some_and(Member::is_active) => cluster.drain(number),
                    _ => {}
                }
                cluster.pass(rounds * ROUND);
            }
            cluster.pass(DELAY + 2 * ROUND);
            assert_eq!(cluster.table.misplaced_slots().len(), 0);
        }
    }
}
