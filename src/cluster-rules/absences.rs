//! Waits for absent members: their length, and their end (R13).
//!
//! Every node measures the waits, so that they survive a change of leader. Time without a lease
//! does not count: no member can return while there is no quorum. Nor does the time in which a
//! member saves or loads its snapshot.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::generation::Generation;
use super::id::{NodeId, NodeProcess};
use crate::slot_table::{
    Member, MembershipState, NewAbsence, SlotTable, TableChange, TableVersion,
};
use larder_base::clock::{RunTime, UnixTime};

/// Time after the end of an outage within which a leader finds the members that have not returned
/// from it, in multiples of the shortest outage.
const AFTERMATH_FACTOR: u32 = 3;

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

/// The progress of a member's restart. Later states compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SnapshotProgress {
    Saving { keys: u64 },
    Loading { bytes: u64 },
}

/// The wait for one member.
#[derive(Clone, Copy, Debug)]
struct Wait {
    /// The version of its absence.
    version: TableVersion,
    /// The time from which it counts.
    since: RunTime,
    /// The operator of a recovery has declared that the member will not return.
    is_lost: bool,
}

/// The begins of the absences and the last outage, as this node has seen them.
#[derive(Debug, Default)]
pub struct Absences {
    outage_min: Duration,
    /// `None` without a cluster.
    generation: Option<Generation>,
    /// Whether this node has had no lease since the last recovery.
    is_recovering: bool,
    /// Last time at which that was so.
    recovery_at: Option<RunTime>,
    /// Last time with a lease, or without a cluster; `None` for a restarted process before its
    /// first lease.
    leased_at: Option<RunTime>,
    /// Last time at which this node had been without a lease for longer than `outage_min`.
    outage_at: Option<RunTime>,
    waits: BTreeMap<NodeId, Wait>,
    /// The furthest progress that each listed process has reported.
    progress: BTreeMap<NodeProcess, SnapshotProgress>,
}

impl Absences {
    /// The state of a process that has just started. A longer time than `outage_min` without a
    /// lease is an outage. It must be at least as long as a lease.
    pub fn new(outage_min: Duration) -> Self {
        Self {
            outage_min,
            ..Self::default()
        }
    }

    /// Records the current table, and whether this node has a lease. Call it several times during a
    /// lease.
    pub fn update(&mut self, table: &SlotTable, is_leased: bool, now: RunTime) {
        self.is_recovering |= self
            .generation
            .is_some_and(|known| known != table.generation);
        self.generation = table.cluster.is_bootstrapped().then_some(table.generation);
        // The time until the first lease of a new cluster or generation is no outage, however long
        // it is.
        if self.generation.is_none() || self.is_recovering {
            self.leased_at = Some(now);
            self.outage_at = None;
            self.recovery_at = self.is_recovering.then_some(now);
            self.waits.clear();
        }
        if self
            .leased_at
            .is_none_or(|leased_at| now > leased_at + self.outage_min)
        {
            self.outage_at = Some(now);
            self.waits.clear();
        }
        if is_leased {
            self.leased_at = Some(now);
            self.is_recovering = false;
        }
        let known = std::mem::take(&mut self.waits);
        for member in table.members.iter().filter(|member| member.is_awaited()) {
            let version = member
                .absence
                .map_or(TableVersion::NONE, |absence| absence.version);
            let new = Wait {
                version,
                since: now,
                is_lost: self.follows(self.recovery_at, now),
            };
            let wait = known.get(&member.id).filter(|wait| wait.version == version);
            self.waits.insert(member.id, wait.copied().unwrap_or(new));
        }
        self.progress
            .retain(|process, _| table.member(process.id).map(Member::process) == Some(*process));
    }

    /// Whether the members that are found missing now have been missing since an outage or a
    /// recovery.
    fn follows(&self, event: Option<RunTime>, now: RunTime) -> bool {
        event.is_some_and(|event| now < event + AFTERMATH_FACTOR * self.outage_min)
    }

    /// Begins the wait for a process again if its snapshot has made progress, and those for the
    /// owners of its copies. A process that fails during each load gets no further than before, so
    /// its wait ends.
    pub fn note_progress(
        &mut self,
        table: &SlotTable,
        process: NodeProcess,
        progress: SnapshotProgress,
        now: RunTime,
    ) {
        if self.progress.get(&process) >= Some(&progress) {
            return;
        }
        self.progress.insert(process, progress);
        let copies = table.in_sync_slots(process.id);
        for (id, wait) in &mut self.waits {
            if *id == process.id || table.owned_slots(*id).intersects(&copies) {
                wait.since = now;
            }
        }
    }

    /// The absence of a member whose lease has expired.
    pub fn begin(
        &self,
        member: &Member,
        grace: Grace,
        now: RunTime,
        unix_time: UnixTime,
    ) -> NewAbsence {
        // Without a quorum, a node cannot announce its restart.
        let follows_outage = self.follows(self.outage_at, now);
        let state = match member.state {
            MembershipState::Active if follows_outage && member.has_dir => {
                MembershipState::Restarting
            }
            state => state,
        };
        let wait_s = if state == MembershipState::Restarting {
            grace.with_snapshot_s()
        } else {
            grace.failure_s
        };
        NewAbsence {
            id: member.id,
            joined_at: member.joined_at,
            state,
            since: unix_time,
            wait_s,
            has_failed: true,
        }
    }

    /// The change that ends a wait whose time is over, if there is one.
    pub fn ended_wait(&self, table: &SlotTable, grace: Grace, now: RunTime) -> Option<TableChange> {
        self.waits.iter().find_map(|(&id, wait)| {
            let absence = table.member(id)?.absence?;
            let wait_s = if wait.is_lost {
                absence.wait_s.min(grace.failure_s)
            } else {
                absence.wait_s
            };
            let is_over =
                absence.wait_s > 0 && now >= wait.since + Duration::from_secs(wait_s.into());
            is_over.then_some(TableChange::EndWait {
                id,
                absence: wait.version,
                forgets: false,
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{
        Absences, Generation, Grace, Member, MembershipState, RunTime, SlotTable, SnapshotProgress,
        TableChange, UnixTime,
    };
    use crate::slot_table::examples::{absent, commit, end_of_wait, fail, member, new_cluster};

    const LEASE_MS: u64 = 2_000;
    const ROUND_MS: u64 = 100;
    const GRACE: Grace = Grace {
        failure_s: 10,
        restart_s: 30,
    };

    struct Leader {
        table: SlotTable,
        absences: Absences,
        now: RunTime,
    }

    impl Leader {
        /// A process that has started before its cluster of three.
        fn new() -> Self {
            let mut absences = Absences::new(Duration::from_millis(LEASE_MS));
            absences.update(&SlotTable::default(), false, RunTime::ZERO);
            let mut leader = Self {
                table: new_cluster(3, 0),
                absences,
                now: RunTime::ZERO,
            };
            leader.pass(ROUND_MS, true);
            leader
        }

        fn pass(&mut self, ms: u64, is_leased: bool) {
            for _ in 0..ms / ROUND_MS {
                self.now += Duration::from_millis(ROUND_MS);
                self.absences.update(&self.table, is_leased, self.now);
            }
        }

        /// Time with a lease until a wait ends.
        fn remaining_ms(&mut self) -> Option<u64> {
            (0..60_000).step_by(ROUND_MS as usize).find(|_| {
                self.pass(ROUND_MS, true);
                self.absences
                    .ended_wait(&self.table, GRACE, self.now)
                    .is_some()
            })
        }

        fn wait_s(&self, member: &Member) -> u32 {
            self.absences
                .begin(member, GRACE, self.now, UnixTime::ZERO)
                .wait_s
        }
    }

    #[test]
    fn a_wait_ends_once_and_after_its_time() {
        let mut leader = Leader::new();
        fail(&mut leader.table, &[1]);
        assert_eq!(leader.remaining_ms(), Some(10_000));
        let end = end_of_wait(&leader.table, 1);
        assert_eq!(
            leader
                .absences
                .ended_wait(&leader.table, GRACE, leader.now)
                .as_ref(),
            Some(&end)
        );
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
        assert_eq!(
            leader.wait_s(&Member {
                state: MembershipState::Restarting,
                ..member(1)
            }),
            30
        );
        assert_eq!(
            Grace {
                restart_s: 0,
                ..GRACE
            }
            .with_snapshot_s(),
            10
        );
    }

    #[test]
    fn a_member_with_a_directory_that_is_missing_after_an_outage_is_restarting() {
        for has_restarted in [false, true] {
            let mut leader = Leader::new();
            match has_restarted {
                true => leader.absences = Absences::new(Duration::from_millis(LEASE_MS)),
                false => leader.pass(2 * LEASE_MS, false),
            }
            leader.pass(2 * LEASE_MS, true);
            assert_eq!(leader.wait_s(&member(1)), 30);
            assert_eq!(
                leader.wait_s(&Member {
                    has_dir: false,
                    ..member(1)
                }),
                10
            );
            leader.pass(2 * LEASE_MS, true);
            assert_eq!(leader.wait_s(&member(1)), 10);
        }
    }

    #[test]
    fn a_member_that_is_missing_after_a_recovery_has_failed() {
        for has_restarted in [false, true] {
            let mut leader = Leader::new();
            let stop = absent(&leader.table, &[2], MembershipState::Restarting, 30);
            commit(&mut leader.table, &stop);
            if has_restarted {
                leader.absences = Absences::new(Duration::from_millis(LEASE_MS));
            }
            leader.pass(60_000, false);
            leader.table.generation = Generation(1);
            leader.pass(2 * LEASE_MS, false);
            leader.pass(LEASE_MS, true);
            assert_eq!(leader.wait_s(&member(1)), 10);
            assert_eq!(leader.remaining_ms(), Some(10_000 - LEASE_MS));
        }
    }

    #[test]
    fn a_restarting_node_is_expected_back_until_its_wait_ends() {
        let much_later = UnixTime::from_millis(3_600_000);
        let mut table = new_cluster(3, 0);
        let restart = absent(&table, &[1], MembershipState::Restarting, 30);
        commit(&mut table, &restart);
        assert!(table.awaits_node(much_later));

        let end = end_of_wait(&table, 1);
        commit(&mut table, &end);
        assert!(!table.awaits_node(much_later));
    }

    #[test]
    fn only_the_time_without_new_progress_counts() {
        for (next, remaining_ms) in [(6, 9_900), (5, 1_900), (1, 1_900)] {
            let mut leader = Leader::new();
            fail(&mut leader.table, &[1]);
            for bytes in [5, next] {
                leader.pass(8_000, true);
                let progress = SnapshotProgress::Loading { bytes };
                leader.absences.note_progress(
                    &leader.table,
                    member(1).process(),
                    progress,
                    leader.now,
                );
            }
            assert_eq!(leader.remaining_ms(), Some(remaining_ms));
        }
    }
}
