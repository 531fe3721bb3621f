//! Waits for absent members: their length, and their end (R13).
//!
//! Every node measures the waits, so that they survive a change of leader. Time without a lease does not count: no
//! member can return while there is no quorum. Times are milliseconds of any monotonic clock.

use std::collections::BTreeMap;

use super::generation::Generation;
use super::id::NodeId;
use crate::cluster::slot_table::{Member, MembershipState, NewAbsence, SlotTable, TableChange};

/// Leases after the end of an outage within which a leader finds the members that have not returned from it.
const OUTAGE_LEASES: u64 = 3;

/// The times for which slots without another copy wait for their member, in seconds.
#[derive(Clone, Copy, Debug)]
pub struct Grace {
    /// `cluster-failure-grace`.
    pub failure_s: u32,
    /// `cluster-restart-grace`.
    pub restart_s: u32,
}

impl Grace {
    /// The wait for a node that saves its keys. It is never shorter than after a crash.
    pub fn with_snapshot_s(self) -> u32 {
        self.restart_s.max(self.failure_s)
    }
}

/// The begins of the absences and the last outage, as this node has seen them.
#[derive(Debug)]
pub struct Absences {
    lease_ms: u64,
    generation: Generation,
    /// Last time with a lease, or without a cluster; `None` for a restarted process before its first lease.
    leased_ms: Option<u64>,
    /// Last time at which this node had been without a lease for longer than a lease lasts.
    outage_ms: Option<u64>,
    /// The version of each absence, and the time from which its wait counts.
    waiting_since: BTreeMap<NodeId, (u64, u64)>,
}

impl Absences {
    /// The state of a process with leases of this length that has just started.
    pub fn new(lease_ms: u64) -> Self {
        let generation = Generation::default();
        Self { lease_ms, generation, leased_ms: None, outage_ms: None, waiting_since: BTreeMap::new() }
    }

    /// Records the current table, and whether this node has a lease. Call it several times during a lease.
    pub fn update(&mut self, table: &SlotTable, is_leased: bool, now_ms: u64) {
        // The operator of a recovery has declared that the missing nodes will not return.
        let is_recovered = std::mem::replace(&mut self.generation, table.generation) != table.generation;
        if !table.cluster.is_bootstrapped() || is_recovered && self.leased_ms.is_some() {
            self.leased_ms = Some(now_ms);
            self.outage_ms = None;
        }
        if self.leased_ms.is_none_or(|leased_ms| now_ms > leased_ms + self.lease_ms) {
            self.outage_ms = Some(now_ms);
            self.waiting_since.clear();
        }
        if is_leased {
            self.leased_ms = Some(now_ms);
        }
        let known = std::mem::take(&mut self.waiting_since);
        for member in table.members.iter().filter(|member| member.is_awaited()) {
            let version = member.absence.map_or(0, |absence| absence.version);
            let since = known.get(&member.id).filter(|(known, _)| *known == version);
            self.waiting_since.insert(member.id, since.copied().unwrap_or((version, now_ms)));
        }
    }

    /// The absence of a member whose lease has expired. `wall_ms` is the Unix time.
    pub fn begin(&self, member: &Member, grace: Grace, now_ms: u64, wall_ms: u64) -> NewAbsence {
        // Without a quorum, a node cannot announce its restart.
        let follows_outage =
            self.outage_ms.is_some_and(|outage_ms| now_ms < outage_ms + OUTAGE_LEASES * self.lease_ms);
        let state = match member.state {
            MembershipState::Active if follows_outage && member.has_dir => MembershipState::Restarting,
            state => state,
        };
        let wait_s =
            if state == MembershipState::Restarting { grace.with_snapshot_s() } else { grace.failure_s };
        NewAbsence { id: member.id, joined_at: member.joined_at, state, since_ms: wall_ms, wait_s }
    }

    /// The change that ends a wait whose time is over, if there is one.
    pub fn ended_wait(&self, table: &SlotTable, now_ms: u64) -> Option<TableChange> {
        self.waiting_since.iter().find_map(|(&id, &(version, since_ms))| {
            let absence = table.member(id)?.absence?;
            let is_over = absence.wait_s > 0 && now_ms >= since_ms + u64::from(absence.wait_s) * 1_000;
            is_over.then_some(TableChange::EndWait { id, absence: version, forgets: false })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Absences, Generation, Grace, Member, MembershipState, SlotTable, TableChange};
    use crate::cluster::slot_table::tests::{commit, end_of_wait, fail, member, new_cluster};

    const LEASE_MS: u64 = 2_000;
    const ROUND_MS: u64 = 100;
    const GRACE: Grace = Grace { failure_s: 10, restart_s: 30 };

    struct Leader {
        table: SlotTable,
        absences: Absences,
        now_ms: u64,
    }

    impl Leader {
        /// A process that has started before its cluster of three.
        fn new() -> Self {
            let mut absences = Absences::new(LEASE_MS);
            absences.update(&SlotTable::default(), false, 0);
            let mut leader = Self { table: new_cluster(3, 0), absences, now_ms: 0 };
            leader.pass(ROUND_MS, true);
            leader
        }

        fn pass(&mut self, ms: u64, is_leased: bool) {
            for _ in 0..ms / ROUND_MS {
                self.now_ms += ROUND_MS;
                self.absences.update(&self.table, is_leased, self.now_ms);
            }
        }

        /// Time with a lease until a wait ends.
        fn remaining_ms(&mut self) -> Option<u64> {
            (0..60_000).step_by(ROUND_MS as usize).find(|_| {
                self.pass(ROUND_MS, true);
                self.absences.ended_wait(&self.table, self.now_ms).is_some()
            })
        }

        fn wait_s(&self, member: &Member) -> u32 {
            self.absences.begin(member, GRACE, self.now_ms, 0).wait_s
        }
    }

    #[test]
    fn a_wait_ends_once_and_after_its_time() {
        let mut leader = Leader::new();
        fail(&mut leader.table, &[1]);
        assert_eq!(leader.remaining_ms(), Some(10_000));
        let end = end_of_wait(&leader.table, 1);
        assert_eq!(leader.absences.ended_wait(&leader.table, leader.now_ms).as_ref(), Some(&end));
        commit(&mut leader.table, &end);
        assert_eq!(leader.remaining_ms(), None);
    }

    #[test]
    fn each_absence_has_its_own_wait() {
        let mut leader = Leader::new();
        fail(&mut leader.table, &[1]);
        leader.pass(8_000, true);
        commit(&mut leader.table, &TableChange::Join(member(1)));
        fail(&mut leader.table, &[1]);
        assert_eq!(leader.remaining_ms(), Some(10_000));
    }

    #[test]
    fn a_wait_starts_again_after_an_outage() {
        for (outage_ms, remaining_ms) in [(1_000, 1_000), (60_000, 10_000)] {
            let mut leader = Leader::new();
            fail(&mut leader.table, &[1]);
            leader.pass(8_000, true);
            leader.pass(outage_ms, false);
            assert_eq!(leader.remaining_ms(), Some(remaining_ms));
        }
    }

    #[test]
    fn a_restart_is_awaited_longer_than_a_failure() {
        let leader = Leader::new();
        assert_eq!(leader.wait_s(&member(1)), 10);
        assert_eq!(leader.wait_s(&Member { state: MembershipState::Restarting, ..member(1) }), 30);
        assert_eq!(Grace { restart_s: 0, ..GRACE }.with_snapshot_s(), 10);
    }

    #[test]
    fn a_member_with_a_directory_that_is_missing_after_an_outage_is_restarting() {
        for has_restarted in [false, true] {
            let mut leader = Leader::new();
            match has_restarted {
                true => leader.absences = Absences::new(LEASE_MS),
                false => leader.pass(2 * LEASE_MS, false),
            }
            leader.pass(2 * LEASE_MS, true);
            assert_eq!(leader.wait_s(&member(1)), 30);
            assert_eq!(leader.wait_s(&Member { has_dir: false, ..member(1) }), 10);
            leader.pass(2 * LEASE_MS, true);
            assert_eq!(leader.wait_s(&member(1)), 10);
        }
    }

    #[test]
    fn a_member_that_is_missing_after_a_recovery_has_failed() {
        let mut leader = Leader::new();
        leader.pass(60_000, false);
        leader.table.generation = Generation(1);
        leader.pass(LEASE_MS, true);
        assert_eq!(leader.wait_s(&member(1)), 10);
    }
}
