//! The times of leases. The leader's `LeaseTable` and the holder's `Lease` are the production code,
//! with real durations.
//!
//! Two members have different timeouts, and their clocks are slow. Responses are delayed, and the
//! leader pauses, is interrupted or replaced. Time jumps by half a lease, or to the next moment at
//! which the leader would act. This shows what the model of the [leases](super::leases) counts in
//! ticks: a lease has ended at its holder when the leader declares that node dead.

use std::sync::Arc;
use std::time::Duration;

use larder_base::clock::{BootTime, RunTime};
use larder_cluster_rules::lease::{Lease, LeaseTable};
use larder_cluster_rules::slot_table::SlotTable;
use larder_cluster_rules::slot_table::examples::new_cluster;
use stateright::{Model, Property};

/// The leader's own timeout, and that of the first member.
const LEASE: Duration = Duration::from_secs(2);
const STEPS_MAX: u8 = 9;

pub struct LeaseTimes {
    table: Arc<SlotTable>,
    /// The leader's clock is this much faster than those of the members.
    drift_percent: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Holder {
    /// The time of a request that is granted, and whose response is under way.
    requested_at: Option<BootTime>,
    end: BootTime,
    is_dead: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    steps: u8,
    now: BootTime,
    /// The leader's time, without its pauses.
    run_time: RunTime,
    last_grant_at: BootTime,
    leader: LeaseTable,
    holders: [Holder; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Wait(Duration),
    Pause,
    Interrupt,
    NewLeader,
    Grant(usize),
    Respond(usize),
    Expire,
}

impl LeaseTimes {
    pub fn new(drift_percent: u64) -> Self {
        let mut table = new_cluster(2, 0);
        table.members[1].lease_ms *= 2;
        Self {
            table: Arc::new(table),
            drift_percent,
        }
    }

    fn holder_time(&self, state: &State) -> BootTime {
        BootTime::from_nanos(state.now.as_nanos() * 100 / (100 + self.drift_percent))
    }
}

impl Model for LeaseTimes {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let leader = LeaseTable::begin(&self.table, LEASE, RunTime::ZERO);
        vec![State {
            steps: 0,
            now: BootTime::ZERO,
            run_time: RunTime::ZERO,
            last_grant_at: BootTime::ZERO,
            leader,
            holders: Default::default(),
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.steps == STEPS_MAX {
            return;
        }
        let expiry = state.leader.next_expiry(state.run_time);
        actions.extend(expiry.map(|at| Action::Wait(at.since(state.run_time))));
        actions.push(Action::Wait(LEASE / 2));
        actions.extend([Action::Pause, Action::Interrupt, Action::Expire]);
        // Raft commits a death before the next leader grants a lease, or never.
        if state.holders.iter().all(|holder| !holder.is_dead) {
            actions.push(Action::NewLeader);
        }
        actions.extend((0..2).flat_map(|node| [Action::Grant(node), Action::Respond(node)]));
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        let now = state.run_time;
        state.steps += 1;
        match action {
            Action::Wait(time) => {
                state.now += time;
                state.run_time += time;
            }
            Action::Pause => state.now += LEASE,
            Action::Interrupt => state.leader.restart_timeouts(now),
            Action::NewLeader => {
                state.leader = LeaseTable::begin(&self.table, LEASE, now);
                let age = state.now.since(state.last_grant_at);
                state.leader.inherit(now - age, now);
            }
            Action::Grant(node) => {
                if state.leader.grant(&self.table.members[node], now) {
                    state.last_grant_at = state.now;
                    state.holders[node].requested_at = Some(self.holder_time(last));
                }
            }
            Action::Respond(node) => {
                let holder = &mut state.holders[node];
                let lease = Lease {
                    requested_at: holder.requested_at.take()?,
                    duration: self.table.members[node].lease(),
                    table: self.table.full_version(),
                };
                holder.end = lease.end(lease.table)?;
            }
            Action::Expire => {
                for member in state.leader.expire(now) {
                    state.holders[self.table.index_of(member.id)?].is_dead = true;
                }
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("a dead node has no lease", |model: &Self, state: &State| {
                state
                    .holders
                    .iter()
                    .all(|holder| !holder.is_dead || holder.end <= model.holder_time(state))
            }),
            Property::sometimes("both die after a lease", |_, state: &State| {
                state
                    .holders
                    .iter()
                    .all(|holder| holder.is_dead && holder.end > BootTime::ZERO)
            }),
        ]
    }
}
