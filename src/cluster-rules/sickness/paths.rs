//! The recent measurements of the paths between members.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::{Limits, Measurement};
use crate::id::{NodeId, NodeProcess};
use crate::slot_table::paths::{BROKEN_PATHS_MAX, NodePath};
use crate::slot_table::{Member, SlotTable};
use larder_base::clock::RunTime;
use larder_base::sort::ColdSort;

/// Time for which a measurement counts. It is shorter than the leader's observation, so that a
/// single slow round makes nobody sick.
const WINDOW: Duration = Duration::from_secs(3);
/// Measurements that are kept of one path. Fewer arrive in that time.
const ROUNDS_MAX: usize = 16;
/// A slow path takes more than this many times as long as the typical one.
const SLOW_FACTOR: u32 = 4;
/// Answers in one round that show a path to be good. A lossy one may give fewer by luck.
const GOOD_ANSWERS_MIN: u32 = 8;

struct Round {
    reported_at: RunTime,
    measurement: Measurement,
}

#[derive(Default)]
struct MeasuredPath {
    /// Oldest first; never empty.
    rounds: VecDeque<Round>,
    /// Time of the first of the latest rounds that have had no answer.
    silent_since: Option<RunTime>,
}

/// The paths that have been measured within the window.
#[derive(Default)]
pub(super) struct MeasuredPaths(BTreeMap<NodePath, MeasuredPath>);

/// The mean of the answered round trips; `None` without any.
fn mean<'a>(rounds: impl IntoIterator<Item = &'a Round>) -> Option<Duration> {
    let mut answers = 0;
    let mut total_ns = 0_u64;
    for Round { measurement, .. } in rounds {
        answers += u64::from(measurement.answers);
        total_ns = total_ns.saturating_add(measurement.total_ns);
    }
    total_ns.checked_div(answers).map(Duration::from_nanos)
}

/// The lower one of two middle times, and zero without any.
fn median(mut times: Vec<Duration>) -> Duration {
    times.cold_sort();
    let middle = times.len().saturating_sub(1) / 2;
    times.get(middle).copied().unwrap_or_default()
}

impl MeasuredPaths {
    /// Adds a measurement, if both of its ends are present members.
    pub(super) fn record(
        &mut self,
        table: &SlotTable,
        from: NodeProcess,
        measurement: Measurement,
        now: RunTime,
    ) {
        let is_member = |end: NodeProcess| table.current_member(end.id, end.incarnation).is_some();
        if !is_member(from) || !is_member(measurement.to) {
            return;
        }

        let path = NodePath {
            from: from.id,
            to: measurement.to.id,
        };
        let path = self.0.entry(path).or_default();
        path.silent_since = match measurement.answers {
            0 => path.silent_since.or(Some(now)),
            _ => None,
        };
        if path.rounds.len() == ROUNDS_MAX {
            path.rounds.pop_front();
        }
        path.rounds.push_back(Round {
            reported_at: now,
            measurement,
        });
    }

    pub(super) fn expire(&mut self, now: RunTime) {
        self.0.retain(|_, path| {
            path.rounds.retain(|round| now < round.reported_at + WINDOW);
            !path.rounds.is_empty()
        });
    }

    pub(super) fn has_measured(&self, id: NodeId) -> bool {
        self.0.keys().any(|path| path.has_end(id))
    }

    fn between_present(
        &self,
        table: &SlotTable,
    ) -> impl Iterator<Item = (&NodePath, &MeasuredPath)> {
        let is_present = |id| table.member(id).is_some_and(Member::is_present);
        self.0
            .iter()
            .filter(move |(path, _)| is_present(path.from) && is_present(path.to))
    }

    /// The rounds of both ends of a path, because a round trip passes both directions.
    fn rounds(&self, path: NodePath) -> impl Iterator<Item = &Round> {
        [path, path.reversed()]
            .into_iter()
            .filter_map(|path| self.0.get(&path))
            .flat_map(|path| &path.rounds)
    }

    /// The mean round trip of each answered path, in both directions.
    fn times(&self, table: &SlotTable) -> BTreeMap<NodePath, Duration> {
        let mut times = BTreeMap::new();
        for (&path, _) in self.between_present(table) {
            if let Some(time) = mean(self.rounds(path)) {
                times.extend([(path, time), (path.reversed(), time)]);
            }
        }
        times
    }

    /// The median of each member's median round trip, which a sick minority does not change. The
    /// fastest paths would not do, because among equally slow members each one has a lucky path.
    pub(super) fn typical(&self, table: &SlotTable) -> Duration {
        let mut by_member = BTreeMap::<NodeId, Vec<Duration>>::new();
        for (path, time) in self.times(table) {
            by_member.entry(path.from).or_default().push(time);
        }
        median(by_member.into_values().map(median).collect())
    }

    /// The median of the times for which the members themselves keep pausing.
    fn typical_own_delay(&self, table: &SlotTable) -> Duration {
        let mut by_member = BTreeMap::<NodeId, Duration>::new();
        for (path, measured) in self.between_present(table) {
            let rounds = measured.rounds.iter();
            let delays = rounds.map(|round| Duration::from_nanos(round.measurement.own_delay_ns));
            // On a slow path, the prober's pauses fall into the round trips and do not show.
            let longest = by_member.entry(path.from).or_default();
            *longest = median(delays.collect()).max(*longest);
        }
        median(by_member.into_values().collect())
    }

    /// The paths that are much slower than the typical one, in both directions.
    pub(super) fn slow(&self, table: &SlotTable) -> BTreeSet<NodePath> {
        // Members that pause at the same times have fast paths to each other. One that pauses just
        // as long at other times is not slower than they are.
        let typical = self.typical(table).max(self.typical_own_delay(table));
        let limit = typical.saturating_mul(SLOW_FACTOR);
        let limit = limit.max(Limits::of_table(table).slow);
        let mut times = self.times(table);
        times.retain(|_, time| *time > limit);
        times.into_keys().collect()
    }

    /// The paths that are slow, or whose last round had no answer.
    pub(super) fn bad(&self, table: &SlotTable) -> BTreeSet<NodePath> {
        let mut bad = self.slow(table);
        bad.extend(self.broken(table, Duration::ZERO));
        bad
    }

    /// The paths that have had no answer for this long, or since the table has listed them.
    pub(super) fn broken(&self, table: &SlotTable, observation: Duration) -> BTreeSet<NodePath> {
        let mut broken = table.diagnosis().broken;
        for (path, measured) in self.between_present(table) {
            let Some(since) = measured.silent_since else {
                broken.remove(path);
                continue;
            };
            let is_late = |round: &Round| round.reported_at >= since + observation;
            if measured.rounds.back().is_some_and(is_late) && broken.len() < BROKEN_PATHS_MAX {
                broken.insert(*path);
            }
        }
        broken
    }

    /// Whether a member has a path that is far from slow, or about as fast as the best one between
    /// the others. A mistake costs replicas, so the last round must agree with the whole window.
    pub(super) fn has_good_path(&self, id: NodeId, slow: Duration) -> bool {
        let others = self.0.keys().filter(|path| !path.has_end(id));
        let others = others.filter_map(|path| mean(self.rounds(*path))).min();
        let limit = (slow / SLOW_FACTOR).max(others.unwrap_or_default().saturating_mul(2));

        let mut own = self.0.iter().filter(|(path, _)| path.from == id);
        own.any(|(&path, measured)| {
            let last = measured.rounds.back();
            let last = last.filter(|last| last.measurement.answers >= GOOD_ANSWERS_MIN);
            let is_fast = |time: Duration| time <= limit;
            mean(last).is_some_and(is_fast)
                && mean(self.rounds(path)).is_some_and(is_fast)
                && !self.rounds(path).any(|round| round.measurement.has_failed)
        })
    }
}
