//! The leader's judgement on clusters in which every member measures every path.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Judge, Measurement};
use crate::replica_placement::Partners;
use crate::slot_table::examples::{commit, emptied_since, fail, member, replicated, run_primaries};
use crate::slot_table::{SlotTable, TableChange};
use larder_base::clock::RunTime;

const ROUND_MS: u64 = 500;

struct Scene {
    table: SlotTable,
    judge: Judge,
    now: RunTime,
    /// The members that the last round has found well.
    well: Vec<u8>,
    /// The members whose own probes are late by 80 ms.
    pausing: Vec<u8>,
}

impl Scene {
    fn new(members: u8, replicas: u8) -> Self {
        Self {
            table: replicated(members, replicas),
            judge: Judge::default(),
            now: RunTime::ZERO,
            well: Vec::new(),
            pausing: Vec::new(),
        }
    }

    /// Lets some seconds pass with these round trips, and returns the sick members.
    fn run(&mut self, seconds: u64, round_trip_ms: impl Fn([u8; 2]) -> Option<u64>) -> Vec<u8> {
        let all = 0..self.table.members.len() as u8;
        for _ in 0..seconds * 1_000 / ROUND_MS {
            self.now += Duration::from_millis(ROUND_MS);
            self.well.clear();
            for from in all.clone() {
                let measure = |to: u8| {
                    let time_ms = round_trip_ms([from, to]);
                    Measurement {
                        to: member(to).process(),
                        answers: time_ms.map_or(0, |_| 10),
                        total_ns: time_ms.unwrap_or(0) * 10_000_000,
                        own_delay_ns: u64::from(self.pausing.contains(&from)) * 80_000_000,
                        has_failed: time_ms.is_none(),
                    }
                };
                let report = Vec::from_iter(all.clone().filter(|to| *to != from).map(measure));
                let process = member(from).process();
                if self
                    .judge
                    .report(&self.table, process, &report, self.now)
                    .is_well
                {
                    self.well.push(from);
                }
            }
            if let Some(diagnosis) = self.judge.diagnose(&self.table, self.now) {
                commit(&mut self.table, &TableChange::Diagnose(diagnosis));
            }
        }

        let sick = self.table.diagnosis().sick;
        all.filter(|number| sick.contains_key(&member(*number).process()))
            .collect()
    }
}

fn slow_at(slow: &[u8]) -> impl Fn([u8; 2]) -> Option<u64> {
    |ends| {
        let is_slow = ends.iter().any(|end| slow.contains(end));
        Some(if is_slow { 200 } else { 1 })
    }
}

#[test]
fn a_slow_member_may_remove_no_replica_and_steps_aside_with_its_keys() {
    let mut scene = Scene::new(3, 1);
    let version = scene.table.version;
    assert!(scene.run(1, slow_at(&[0])).is_empty());
    assert_eq!(scene.well, [1, 2]);

    assert_eq!(scene.run(10, slow_at(&[0])), [0]);
    run_primaries(&mut scene.table, &BTreeSet::new());
    assert_eq!(scene.table.slot_counts(), [0, 8192, 8192]);
    assert!(scene.table.in_sync_slots(member(0).id).is_empty());
    assert!(emptied_since(&scene.table, version).is_empty());
}

#[test]
fn equally_slow_members_stay_although_each_has_a_lucky_path() {
    // Members that pause at similar times have short round trips.
    let round_trip_ms = |[from, to]: [u8; 2]| match from.abs_diff(to) {
        1 => Some(2),
        _ if from.max(to) < 5 => Some(20),
        _ => Some(60),
    };
    assert_eq!(Scene::new(9, 1).run(20, round_trip_ms), []);
}

#[test]
fn a_member_that_pauses_is_slow_only_if_the_others_do_not() {
    let mut scene = Scene::new(3, 1);
    scene.pausing = vec![0, 1, 2];
    assert_eq!(scene.run(20, slow_at(&[2])), []);
    scene.pausing = vec![2];
    assert_eq!(scene.run(20, slow_at(&[2])), [2]);
}

#[test]
fn a_silence_of_few_round_trips_breaks_no_path() {
    let lossy = |ends| (ends != [1, 0]).then_some(300);
    let mut scene = Scene::new(5, 1);
    assert_eq!(scene.run(15, lossy), []);
    assert_eq!(scene.run(10, lossy), [0]);
}

#[test]
fn only_one_of_a_minority_steps_aside() {
    assert_eq!(Scene::new(5, 1).run(20, slow_at(&[1, 3])), [1]);
    assert!(Scene::new(5, 1).run(20, slow_at(&[1, 2, 3])).is_empty());
    assert!(Scene::new(4, 1).run(20, slow_at(&[1, 2])).is_empty());

    let mut scene = Scene::new(3, 1);
    assert!(scene.run(20, |_| Some(200)).is_empty());
    assert_eq!(scene.well, [0, 1, 2]);

    assert_eq!(scene.run(20, slow_at(&[0])), [0]);
    assert_eq!(scene.run(10, slow_at(&[1])), [1]);
    fail(&mut scene.table, &[2]);
    assert!(scene.run(1, slow_at(&[1])).is_empty());
}

#[test]
fn each_relapse_delays_the_return() {
    let mut scene = Scene::new(3, 1);
    for wait_s in [10, 100, 1_000] {
        assert_eq!(scene.run(60, slow_at(&[2])), [2]);
        assert_eq!(scene.run(wait_s, slow_at(&[])), [2]);
        assert!(scene.run(5, slow_at(&[])).is_empty());
    }
}

#[test]
fn a_sickness_outlasts_an_absence_and_a_leader() {
    let mut scene = Scene::new(3, 1);
    scene.run(10, slow_at(&[2]));
    fail(&mut scene.table, &[2]);
    scene.judge = Judge::default();
    assert_eq!(scene.run(60, slow_at(&[])), [2]);

    commit(&mut scene.table, &TableChange::Join(member(2)));
    assert_eq!(scene.run(1, slow_at(&[])), [2]);
}

#[test]
fn a_sick_member_that_has_died_makes_way_for_the_next() {
    let mut scene = Scene::new(4, 1);
    assert_eq!(scene.run(10, slow_at(&[2])), [2]);
    fail(&mut scene.table, &[2]);
    assert_eq!(scene.run(10, slow_at(&[3])), [3]);
}

#[test]
fn the_member_with_the_most_broken_paths_steps_aside() {
    let sick =
        |cut: &[[u8; 2]]| Scene::new(5, 1).run(10, |ends| (!cut.contains(&ends)).then_some(1));
    assert_eq!(sick(&[[3, 0]]), [0], "its port may be closed");
    assert_eq!(sick(&[[3, 0], [3, 1]]), [3]);
    assert_eq!(sick(&[[3, 0], [3, 1], [4, 2]]), [2, 3]);
}

#[test]
fn slots_go_around_a_broken_path() {
    for replicas in 0..=2 {
        let mut scene = Scene::new(3, replicas);
        let version = scene.table.version;
        assert_eq!(scene.run(10, |ends| ends.contains(&2).then_some(1)), [1]);

        let table = &mut scene.table;
        for change in table.replica_plan(&[], Partners::Two).changes(member(1).id) {
            assert!(!change.joins || change.replica == member(2).id);
        }
        run_primaries(table, &BTreeSet::new());
        assert_eq!(table.slot_counts(), [8192, 0, 8192]);
        assert!(emptied_since(table, version).is_empty() && table.under_replicated() == 0);

        fail(table, &[1]);
        commit(table, &TableChange::Join(member(1)));
        assert!(table.broken_paths().is_empty(), "an absence ends the paths");
    }
}
