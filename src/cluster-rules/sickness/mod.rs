//! Sick members: the leader's judgement on the paths that the nodes have measured.
//!
//! A node cannot tell a slow peer from a fault of its own, so it only reports its round trips. A
//! path is *bad* if it does not answer, or is much slower than the others. The member with the most
//! bad paths is the *suspect*, and so on until no bad path is left. One that stays a suspect is
//! *sick*, and steps aside. If a minority does not explain the bad paths, nobody is a suspect.
//! At most one member is aside for slowness.

mod paths;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::paths::MeasuredPaths;
use crate::id::{NodeId, NodeProcess};
use crate::slot_table::paths::{Diagnosis, NodePath};
use crate::slot_table::{Member, Sickness, SlotTable};
use larder_base::clock::RunTime;
use larder_base::sort::ColdSort;

/// Shortest time for which a fault lasts before the leader records it.
const OBSERVATION_MIN: Duration = Duration::from_secs(4);
/// Shortest time without progress after which a stream is stalled.
const STALL_MIN: Duration = Duration::from_secs(1);
/// No round trip below the node timeout divided by this is slow: 25 ms by default.
const SLOW_DIVISOR: u32 = 28;
/// A broken path is silent for at least this many typical round trips. On a network that loses
/// packets everywhere, TCP may double its wait for a retransmission six times.
const SILENT_ROUND_TRIPS: u32 = 64;
/// Time for which a sick member must be well before its first return.
const FIRST_RETURN: Duration = Duration::from_secs(10);
/// That time grows by this factor with each relapse. Some faults show only under load.
const RELAPSE_FACTOR: u32 = 10;
/// Its bound. A member that has been well for this long starts anew.
const RETURN_MAX: Duration = Duration::from_secs(3_600);

/// The limits that follow from `cluster-node-timeout`.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// A longer round trip is slow, unless the others are similar.
    pub slow: Duration,
    /// A stream without progress for this long is stalled.
    pub stall: Duration,
    /// Time for which a fault lasts before the leader records it. A crash looks like a broken path
    /// at first, so this is longer than any failover.
    pub observation: Duration,
}

impl Limits {
    /// The limits for this node timeout.
    pub fn of(timeout: Duration) -> Self {
        Self {
            slow: timeout / SLOW_DIVISOR,
            stall: (timeout / 2).max(STALL_MIN),
            observation: (timeout * 5 / 2).max(OBSERVATION_MIN),
        }
    }

    fn of_table(table: &SlotTable) -> Self {
        Self::of(table.present().map(Member::lease).max().unwrap_or_default())
    }
}

/// The result of one round of probes to one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measurement {
    pub to: NodeProcess,
    /// Number of answered probes.
    pub answers: u32,
    /// Sum of their round trips.
    pub total_ns: u64,
    /// The longest time by which the prober itself was late for a probe.
    pub own_delay_ns: u64,
    /// The round has ended with a probe that got no answer.
    pub has_failed: bool,
}

/// The leader's answer to a report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The reporter has a path that is as good as any, so it is not the cause of a stalled stream.
    pub is_well: bool,
    /// The members that it should go on probing.
    pub suspects: Vec<NodeId>,
}

/// What the leader knows of a member that has been a suspect.
struct Case {
    is_suspect: bool,
    /// Time of the last change of `is_suspect`.
    since: RunTime,
    /// Whether the table listed it as sick at the last diagnosis.
    was_sick: bool,
    return_after: Duration,
}

/// The state of the leader's judgement; see the module.
#[derive(Default)]
pub struct Judge {
    paths: MeasuredPaths,
    cases: BTreeMap<NodeProcess, Case>,
}

impl Judge {
    /// Records the measurements of a member.
    pub fn report(
        &mut self,
        table: &SlotTable,
        from: NodeProcess,
        measurements: &[Measurement],
        now: RunTime,
    ) -> Finding {
        for measurement in measurements {
            self.paths.record(table, from, *measurement, now);
        }
        self.paths.expire(now);

        let slow = Limits::of_table(table).slow;
        Finding {
            is_well: self.paths.has_good_path(from.id, slow),
            suspects: self.suspects(table),
        }
    }

    /// Drops the measurements. Call it while this node cannot judge: without a quorum, it would
    /// not learn that a silent member is dead.
    pub fn adjourn(&mut self, now: RunTime) {
        self.paths = MeasuredPaths::default();
        for case in self.cases.values_mut() {
            case.since = now;
        }
    }

    /// The sick members and broken paths that the table should list; `None` if it does.
    pub fn diagnose(&mut self, table: &SlotTable, now: RunTime) -> Option<Diagnosis> {
        self.paths.expire(now);
        self.update_cases(table, now);

        let observation = Limits::of_table(table).observation;
        let retransmissions = self.paths.typical(table).saturating_mul(SILENT_ROUND_TRIPS);
        let broken = self.paths.broken(table, observation.max(retransmissions));
        let slow = self.paths.slow(table);
        let mut sick = Vec::new();
        for member in &table.members {
            let Some(case) = self.cases.get(&member.process()) else {
                continue;
            };
            let lasted = now.since(case.since);
            let sickness = match member.sickness {
                Some(_) if !case.is_suspect && lasted >= case.return_after => continue,
                None if !member.is_active() || !case.is_suspect || lasted < observation => {
                    continue;
                }
                Some(known) => known,
                None if slow.iter().any(|path| path.has_end(member.id)) => Sickness::Slow,
                None if broken.iter().any(|path| path.has_end(member.id)) => Sickness::CutOff,
                // A silent path is about to count as broken, or to answer again.
                None => continue,
            };
            sick.push((case.is_suspect, member, sickness));
        }

        // At the bound, a member that is sick now comes before one that has failed, or that waits
        // for its return.
        sick.cold_sort_by_key(|(is_suspect, member, _)| {
            (!member.is_present(), !is_suspect, !member.is_sick())
        });
        // A slow member loses its copies at once, and a crash needs them.
        let mut slow_members = 0;
        sick.retain(|(_, _, sickness)| {
            slow_members += usize::from(*sickness == Sickness::Slow);
            *sickness != Sickness::Slow || slow_members == 1
        });
        sick.truncate(sick_max(table));

        let diagnosis = Diagnosis {
            sick: sick
                .into_iter()
                .map(|(_, member, sickness)| (member.process(), sickness))
                .collect(),
            broken,
        };
        (diagnosis != table.diagnosis()).then_some(diagnosis)
    }

    fn update_cases(&mut self, table: &SlotTable, now: RunTime) {
        let suspects = self.suspects(table);
        for member in &table.members {
            let is_named = suspects.contains(&member.id);
            if !is_named && !member.is_sick() && !self.cases.contains_key(&member.process()) {
                continue;
            }
            let case = self.cases.entry(member.process()).or_insert(Case {
                is_suspect: true,
                since: now,
                was_sick: false,
                return_after: FIRST_RETURN,
            });

            if case.was_sick && !member.is_sick() && !case.is_suspect {
                case.return_after = (case.return_after * RELAPSE_FACTOR).min(RETURN_MAX);
                case.since = now;
            }
            case.was_sick = member.is_sick();

            // Only measurements end a sickness. An absence ends no suspicion either, because a
            // member that loses packets may lose its lease again and again.
            let is_suspect = is_named
                || member.is_sick() && !self.paths.has_measured(member.id)
                || case.is_suspect && !member.is_present();
            if is_suspect != case.is_suspect {
                case.is_suspect = is_suspect;
                case.since = now;
            }
        }

        self.cases.retain(|process, case| {
            let is_open = case.is_suspect || case.was_sick;
            table.lists(*process) && (is_open || now < case.since + RETURN_MAX)
        });
    }

    /// The members without which no bad path is left. Among those with equally many, it takes one
    /// that accepts no slots anyway, so that the choice stays; and then one that others cannot
    /// reach.
    fn suspects(&self, table: &SlotTable) -> Vec<NodeId> {
        let mut bad = self.paths.bad(table);
        let mut suspects = Vec::new();
        while !bad.is_empty() {
            let rank = |member: &&Member| {
                let all = bad.iter().filter(|path| path.has_end(member.id)).count();
                let incoming = bad.iter().filter(|path| path.to == member.id).count();
                (all, !member.accepts_slots(), incoming, member.id)
            };
            let worst = table.present().max_by_key(rank);
            let Some(worst) = worst.filter(|_| suspects.len() < sick_max(table)) else {
                return Vec::new();
            };
            bad.retain(|path: &NodePath| !path.has_end(worst.id));
            suspects.push(worst.id);
        }
        suspects
    }
}

/// The largest minority of the members with a weight. A failed one does not count, so a sick member
/// returns when the cluster needs it.
fn sick_max(table: &SlotTable) -> usize {
    if !table.members.iter().any(Member::accepts_slots) {
        return 0;
    }
    let counts = |member: &&Member| {
        member.weight > 0 && (member.is_active() || member.is_restarting() || member.is_sick())
    };
    table
        .members
        .iter()
        .filter(counts)
        .count()
        .saturating_sub(1)
        / 2
}
