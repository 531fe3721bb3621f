//! The recent measurements of the links between members.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Limits, Measurement};
use crate::id::{NodeId, NodeProcess};
use crate::slot_table::links::{BROKEN_LINKS_MAX, Link};
use crate::slot_table::{Member, SlotTable};

/// Time for which a measurement counts. It is shorter than the leader's observation, so that a
/// single slow round makes nobody sick.
const WINDOW_MS: u64 = 3_000;
/// Measurements that are kept of one link. Fewer arrive in that time.
const ROUNDS_MAX: usize = 16;
/// A slow link takes more than this many times as long as the typical one.
const SLOW_FACTOR: u64 = 4;
/// Answers in one round that show a link to be good. A lossy one may give fewer by luck.
const GOOD_ANSWERS_MIN: u32 = 8;

struct Round {
    reported_ms: u64,
    measurement: Measurement,
}

#[derive(Default)]
struct MeasuredLink {
    /// Oldest first; never empty.
    rounds: VecDeque<Round>,
    /// Time of the first of the latest rounds that have had no answer.
    silent_since_ms: Option<u64>,
}

/// The links that have been measured within the window.
#[derive(Default)]
pub(super) struct MeasuredLinks(BTreeMap<Link, MeasuredLink>);

/// The mean of the answered round trips; `None` without any.
fn mean_ns<'a>(rounds: impl IntoIterator<Item = &'a Round>) -> Option<u64> {
    let mut answers = 0;
    let mut total_ns = 0_u64;
    for Round { measurement, .. } in rounds {
        answers += u64::from(measurement.answers);
        total_ns = total_ns.saturating_add(measurement.total_ns);
    }
    total_ns.checked_div(answers)
}

impl MeasuredLinks {
    /// Adds a measurement, if both of its ends are present members.
    pub(super) fn record(
        &mut self,
        table: &SlotTable,
        from: NodeProcess,
        measurement: Measurement,
        now_ms: u64,
    ) {
        let is_member = |end: NodeProcess| table.current_member(end.id, end.incarnation).is_some();
        if !is_member(from) || !is_member(measurement.to) {
            return;
        }

        let link = Link {
            from: from.id,
            to: measurement.to.id,
        };
        let link = self.0.entry(link).or_default();
        link.silent_since_ms = match measurement.answers {
            0 => link.silent_since_ms.or(Some(now_ms)),
            _ => None,
        };
        if link.rounds.len() == ROUNDS_MAX {
            link.rounds.pop_front();
        }
        link.rounds.push_back(Round {
            reported_ms: now_ms,
            measurement,
        });
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        self.0.retain(|_, link| {
            link.rounds
                .retain(|round| now_ms < round.reported_ms + WINDOW_MS);
            !link.rounds.is_empty()
        });
    }

    pub(super) fn has_measured(&self, id: NodeId) -> bool {
        self.0.keys().any(|link| link.has_end(id))
    }

    fn between_present(&self, table: &SlotTable) -> impl Iterator<Item = (&Link, &MeasuredLink)> {
        let is_present = |id| table.member(id).is_some_and(Member::is_present);
        self.0
            .iter()
            .filter(move |(link, _)| is_present(link.from) && is_present(link.to))
    }

    /// The rounds of both ends of a link, because a round trip passes both directions.
    fn rounds(&self, link: Link) -> impl Iterator<Item = &Round> {
        [link, link.reversed()]
            .into_iter()
            .filter_map(|link| self.0.get(&link))
            .flat_map(|link| &link.rounds)
    }

    /// The links that are much slower than the typical one, in both directions. That is the median
    /// of each member's fastest link, which a sick minority does not change.
    pub(super) fn slow(&self, table: &SlotTable) -> BTreeSet<Link> {
        let mut times_ns = BTreeMap::new();
        let mut fastest_ns = BTreeMap::new();
        for (&link, _) in self.between_present(table) {
            let Some(time_ns) = mean_ns(self.rounds(link)) else {
                continue;
            };
            for link in [link, link.reversed()] {
                times_ns.insert(link, time_ns);
                let fastest_ns = fastest_ns.entry(link.from).or_insert(time_ns);
                *fastest_ns = time_ns.min(*fastest_ns);
            }
        }

        let mut fastest_ns = Vec::from_iter(fastest_ns.into_values());
        fastest_ns.sort_unstable();
        let typical_ns = fastest_ns.get(fastest_ns.len() / 2).copied().unwrap_or(0);
        let limit_ns = typical_ns
            .saturating_mul(SLOW_FACTOR)
            .max(Limits::of_table(table).slow_ns);
        times_ns.retain(|_, time_ns| *time_ns > limit_ns);
        times_ns.into_keys().collect()
    }

    /// The links that are slow, or whose last round had no answer.
    pub(super) fn bad(&self, table: &SlotTable) -> BTreeSet<Link> {
        let mut bad = self.slow(table);
        bad.extend(self.broken(table, 0));
        bad
    }

    /// The links that have had no answer for this long, or since the table has listed them.
    pub(super) fn broken(&self, table: &SlotTable, observation_ms: u64) -> BTreeSet<Link> {
        let mut broken = table.diagnosis().broken;
        for (link, measured) in self.between_present(table) {
            let Some(since_ms) = measured.silent_since_ms else {
                broken.remove(link);
                continue;
            };
            let is_late = |round: &Round| round.reported_ms >= since_ms + observation_ms;
            if measured.rounds.back().is_some_and(is_late) && broken.len() < BROKEN_LINKS_MAX {
                broken.insert(*link);
            }
        }
        broken
    }

    /// Whether a member has a link that is far from slow, or about as fast as the best one between
    /// the others. A mistake costs replicas, so the last round must agree with the whole window.
    pub(super) fn has_good_link(&self, id: NodeId, slow_ns: u64) -> bool {
        let others = self.0.keys().filter(|link| !link.has_end(id));
        let others_ns = others.filter_map(|link| mean_ns(self.rounds(*link))).min();
        let limit_ns = (slow_ns / SLOW_FACTOR).max(others_ns.unwrap_or(0).saturating_mul(2));

        let mut own = self.0.iter().filter(|(link, _)| link.from == id);
        own.any(|(&link, measured)| {
            let last = measured.rounds.back();
            let last = last.filter(|last| last.measurement.answers >= GOOD_ANSWERS_MIN);
            let is_fast = |time_ns: u64| time_ns <= limit_ns;
            mean_ns(last).is_some_and(is_fast)
                && mean_ns(self.rounds(link)).is_some_and(is_fast)
                && !self.rounds(link).any(|round| round.measurement.has_failed)
        })
    }
}
