//! Backoff for failed slot migrations, kept in memory by the leader.
//!
//! Slots whose migration was cancelled wait, each time twice as long, and are then retried in halves. So one
//! slot that cannot migrate delays its neighbours for a few attempts only. A pair of nodes without a successful
//! migration waits as well, whichever slots failed: a target without memory refuses all of them. A new leader
//! starts without this knowledge. Times are milliseconds of any monotonic clock.

use super::id::NodeId;
use crate::cluster::slot_table::{SlotMigration, SlotTable};

/// First wait after a failure.
const BACKOFF_MIN_MS: u64 = 100;
/// Longest waits of slots and of node pairs.
const SLOTS_BACKOFF_MAX_MS: u64 = 30_000;
const PAIR_BACKOFF_MAX_MS: u64 = 5_000;
/// Failures are forgotten when no retry has failed for so long.
const FORGET_AFTER_MS: u64 = 60_000;
/// Maximum number of failed slot ranges. The oldest are dropped first.
const ABORTED_MAX: usize = 1024;

/// Running migrations, and failed ones with the time of their next attempt.
#[derive(Debug, Default)]
pub struct MigrationBackoff {
    active: Vec<SlotMigration>,
    aborted: Vec<AbortedMigration>,
    pairs: Vec<StalledPair>,
}

/// Slots whose last migration was cancelled.
#[derive(Clone, Copy, Debug)]
struct AbortedMigration {
    start: u16,
    end: u16,
    failures: u32,
    retry_at_ms: u64,
}

/// Source and target without a successful migration since the last failure.
#[derive(Clone, Copy, Debug)]
struct StalledPair {
    source: NodeId,
    target: NodeId,
    failures: u32,
    retry_at_ms: u64,
}

fn backoff_ms(failures: u32, longest_ms: u64) -> u64 {
    (BACKOFF_MIN_MS << failures.min(16)).min(longest_ms)
}

impl MigrationBackoff {
    /// Compares with the next slot table. A known migration that is neither running nor committed has failed,
    /// unless one of its two processes is gone.
    pub fn update(&mut self, table: &SlotTable, now_ms: u64) {
        let (newer, known): (Vec<SlotMigration>, Vec<SlotMigration>) =
            self.active.drain(..).partition(|migration| migration.id > table.version);
        let ended: Vec<SlotMigration> =
            known.into_iter().filter(|migration| !table.migrations.contains(migration)).collect();
        self.active = newer;
        self.active.extend(&table.migrations);
        for migration in ended {
            let SlotMigration { start, end, source, target, .. } = migration;
            let failures = self.remove_range(start, end);
            let is_alive = |id, incarnation| table.current_member(id, incarnation).is_some();
            let is_new = table.range_containing(start).is_some_and(|range| range.epoch > migration.id);
            let has_arrived = is_new && table.owner(start).is_some_and(|owner| owner.id == target);
            if has_arrived {
                self.pairs.retain(|pair| (pair.source, pair.target) != (source, target));
            } else if is_alive(source, migration.source_incarnation)
                && is_alive(target, migration.target_incarnation)
            {
                let retry_at_ms = now_ms + backoff_ms(failures, SLOTS_BACKOFF_MAX_MS);
                self.aborted.push(AbortedMigration { start, end, failures: failures + 1, retry_at_ms });
                self.record_stalled_pair(source, target, now_ms);
            }
        }
        self.aborted.retain(|failed| now_ms < failed.retry_at_ms + FORGET_AFTER_MS);
        self.pairs.retain(|pair| now_ms < pair.retry_at_ms + FORGET_AFTER_MS);
        let surplus = self.aborted.len().saturating_sub(ABORTED_MAX);
        self.aborted.drain(..surplus);
    }

    /// Records a migration when it starts. It may end before the leader sees a table that contains it.
    pub fn record_started(&mut self, migration: SlotMigration) {
        self.active.push(migration);
    }

    /// Removes slots from the failed ranges. Returns the highest number of failures among them.
    fn remove_range(&mut self, start: u16, end: u16) -> u32 {
        let mut failures = 0;
        let mut remaining = Vec::new();
        self.aborted.retain(|known| {
            let is_disjoint = known.end < start || end < known.start;
            if !is_disjoint {
                failures = failures.max(known.failures);
                if known.start < start {
                    remaining.push(AbortedMigration { end: start - 1, ..*known });
                }
                if end < known.end {
                    remaining.push(AbortedMigration { start: end + 1, ..*known });
                }
            }
            is_disjoint
        });
        self.aborted.append(&mut remaining);
        failures
    }

    fn record_stalled_pair(&mut self, source: NodeId, target: NodeId, now_ms: u64) {
        let known = self.pairs.iter_mut().find(|pair| (pair.source, pair.target) == (source, target));
        let failures = known.as_ref().map_or(0, |pair| pair.failures);
        let pair = StalledPair {
            source,
            target,
            failures: failures + 1,
            retry_at_ms: now_ms + backoff_ms(failures, PAIR_BACKOFF_MAX_MS),
        };
        match known {
            Some(known) => *known = pair,
            None => self.pairs.push(pair),
        }
    }

    /// Whether migrations between these nodes must wait.
    pub fn is_backing_off(&self, source: NodeId, target: NodeId, now_ms: u64) -> bool {
        self.pairs
            .iter()
            .any(|pair| (pair.source, pair.target) == (source, target) && now_ms < pair.retry_at_ms)
    }

    /// Maximum number of slots to migrate together from this one on; 0 if it must wait.
    pub fn batch_limit(&self, slot: u16, now_ms: u64) -> usize {
        match self.aborted.iter().find(|failed| (failed.start..=failed.end).contains(&slot)) {
            Some(failed) if now_ms < failed.retry_at_ms => 0,
            Some(failed) => {
                let half = usize::from(failed.end - failed.start + 1).div_ceil(2);
                half.min(usize::from(failed.end - slot + 1))
            }
            None => {
                let next = self.aborted.iter().map(|failed| failed.start).filter(|start| *start > slot).min();
                next.map_or(usize::MAX, |next| usize::from(next - slot))
            }
        }
    }

    /// Whether a failed migration may be waiting for its next attempt.
    pub fn has_pending(&self) -> bool {
        !self.aborted.is_empty() || !self.pairs.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{MigrationBackoff, PAIR_BACKOFF_MAX_MS, SLOTS_BACKOFF_MAX_MS};
    use crate::cluster::rebalance::plan;
    use crate::cluster::slot_table::tests::{member, table_of};
    use crate::cluster::slot_table::{SlotTable, TableChange};

    fn apply(
        table: &mut SlotTable,
        change: &TableChange,
        backoff: &mut MigrationBackoff,
        now_ms: u64,
    ) -> u64 {
        let version = table.apply(change).expect("a change");
        backoff.update(table, now_ms);
        version
    }

    /// Starts all planned migrations. Cancels those with a stuck slot and commits the others.
    fn run_planned(
        table: &mut SlotTable,
        backoff: &mut MigrationBackoff,
        now_ms: u64,
        is_stuck: impl Fn(u16) -> bool,
    ) -> usize {
        let planned = plan(table, &BTreeSet::new(), backoff, now_ms);
        let mut started = Vec::new();
        for &(start, end, source, target) in &planned {
            started.push((
                start,
                end,
                apply(table, &TableChange::StartMigration { start, end, source, target }, backoff, now_ms),
            ));
        }
        for (start, end, id) in started {
            let change = match (start..=end).any(&is_stuck) {
                true => TableChange::CancelMigration { id },
                false => TableChange::CommitMigration { id },
            };
            apply(table, &change, backoff, now_ms);
        }
        planned.len()
    }

    #[test]
    fn a_stuck_slot_does_not_block_others() {
        let mut table = SlotTable::clone(&table_of(2));
        let mut backoff = MigrationBackoff::default();
        apply(&mut table, &TableChange::Join(member(2)), &mut backoff, 0);
        let target_owners = table.target_owners();
        let stuck =
            (0..16384u16).find(|slot| table.owners()[*slot as usize] != target_owners[*slot as usize]);
        let stuck = stuck.expect("slots to migrate") + 50;
        let mut now_ms = 0;
        while table
            .owners()
            .iter()
            .zip(table.target_owners())
            .filter(|(owner, target)| **owner != *target)
            .count()
            > 1
        {
            run_planned(&mut table, &mut backoff, now_ms, |slot| slot == stuck);
            now_ms += 100;
            assert!(now_ms < 60_000, "other slots wait for the stuck one");
        }
        assert_ne!(table.owners()[stuck as usize], table.target_owners()[stuck as usize]);
        // The stuck slot migrates as soon as it can.
        for _ in 0..=SLOTS_BACKOFF_MAX_MS / 100 {
            run_planned(&mut table, &mut backoff, now_ms, |_| false);
            now_ms += 100;
        }
        assert_eq!(table.owners(), table.target_owners());
    }

    #[test]
    fn a_target_that_refuses_all_migrations_is_retried_rarely() {
        let mut table = SlotTable::clone(&table_of(2));
        let mut backoff = MigrationBackoff::default();
        apply(&mut table, &TableChange::Join(member(2)), &mut backoff, 0);
        let started: usize =
            (0..600).map(|number| run_planned(&mut table, &mut backoff, number * 100, |_| true)).sum();
        let limit = 2 * 2 * (60_000 / PAIR_BACKOFF_MAX_MS as usize + 8);
        assert!((10..=limit).contains(&started), "{started} migrations started in a minute");
        assert!(backoff.has_pending());
    }

    #[test]
    fn a_dead_member_causes_no_backoff() {
        let mut table = SlotTable::clone(&table_of(2));
        let mut backoff = MigrationBackoff::default();
        apply(&mut table, &TableChange::Join(member(2)), &mut backoff, 0);
        let (start, end, source, target) = plan(&table, &BTreeSet::new(), &backoff, 0)[0];
        apply(&mut table, &TableChange::StartMigration { start, end, source, target }, &mut backoff, 0);
        let incarnation = table.member(target).expect("a member").incarnation;
        apply(&mut table, &TableChange::Leave { id: target, incarnation }, &mut backoff, 0);
        assert!(!backoff.has_pending());
    }

    #[test]
    fn a_migration_that_ends_before_the_next_table_counts() {
        let mut table = SlotTable::clone(&table_of(2));
        let mut backoff = MigrationBackoff::default();
        apply(&mut table, &TableChange::Join(member(2)), &mut backoff, 0);
        let (start, end, source, target) = plan(&table, &BTreeSet::new(), &backoff, 0)[0];
        let before = table.clone();
        let id = table
            .apply(&TableChange::StartMigration { start, end, source, target })
            .expect("a planned migration");
        backoff.record_started(table.migrations[0]);
        backoff.update(&before, 0);
        assert!(!backoff.has_pending(), "the table does not contain the migration yet");
        table.apply(&TableChange::CancelMigration { id }).expect("a running migration");
        backoff.update(&table, 0);
        assert!(backoff.is_backing_off(source, target, 0) && backoff.batch_limit(start, 0) == 0);
    }
}
