//! The times of leases. The leader's `LeaseTable` and the holder's `Lease` are the production code,
//! with real durations.
//!
//! Two members have different timeouts, and their clocks are slow. Responses are delayed, and the
//! leader pauses, is interrupted or replaced. Time jumps by half a lease, or to the next moment at
//! which the leader would act. This shows what the model of the [leases](super::leases) counts in
//! ticks: a lease has ended at its holder when the leader declares that node dead.

use std::sync::Arc;

use larder_cluster::lease::{Lease, LeaseTable};
use larder_cluster::slot_table::SlotTable;
use larder_cluster::slot_table::examples::new_cluster;
use stateright::{Model, Property};

/// The leader's own timeout, and that of the first member.
const LEASE_NS: u64 = 2_000_000_000;
const STEPS_MAX: u8 = 9;

pub struct LeaseTimes {
    table: Arc<SlotTable>,
    /// The leader's clock is this much faster than those of the members.
    drift_percent: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Holder {
    /// The time of a request that is granted, and whose response is under way.
    requested_ns: Option<u64>,
    end_ns: u64,
    is_dead: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    steps: u8,
    now_ns: u64,
    last_grant_ns: u64,
    leader: LeaseTable,
    holders: [Holder; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    WaitUntil(u64),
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

    fn holder_ns(&self, state: &State) -> u64 {
        state.now_ns * 100 / (100 + self.drift_percent)
    }
}

impl Model for LeaseTimes {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let leader = LeaseTable::begin(&self.table, LEASE_NS, 0);
        vec![State {
            steps: 0,
            now_ns: 0,
            last_grant_ns: 0,
            leader,
            holders: Default::default(),
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.steps == STEPS_MAX {
            return;
        }
        actions.extend(
            state
                .leader
                .next_expiry_ns(state.now_ns)
                .map(Action::WaitUntil),
        );
        actions.push(Action::WaitUntil(state.now_ns + LEASE_NS / 2));
        actions.extend([Action::Pause, Action::Interrupt, Action::Expire]);
        // Raft commits a death before the next leader grants a lease, or never.
        if state.holders.iter().all(|holder| !holder.is_dead) {
            actions.push(Action::NewLeader);
        }
        actions.extend((0..2).flat_map(|node| [Action::Grant(node), Action::Respond(node)]));
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        let now_ns = state.now_ns;
        state.steps += 1;
        match action {
            Action::WaitUntil(end_ns) => state.now_ns = end_ns,
            Action::Pause => {
                state.now_ns += LEASE_NS;
                state.leader.record_pause(LEASE_NS);
            }
            Action::Interrupt => state.leader.restart_timeouts(now_ns),
            Action::NewLeader => {
                state.leader = LeaseTable::begin(&self.table, LEASE_NS, now_ns);
                state.leader.inherit(state.last_grant_ns, now_ns);
            }
            Action::Grant(node) => {
                if state.leader.grant(&self.table.members[node], now_ns) {
                    state.last_grant_ns = now_ns;
                    state.holders[node].requested_ns = Some(self.holder_ns(last));
                }
            }
            Action::Respond(node) => {
                let holder = &mut state.holders[node];
                let lease = Lease {
                    requested_ns: holder.requested_ns.take()?,
                    duration_ns: self.table.members[node].lease_ns(),
                    table: self.table.full_version(),
                };
                holder.end_ns = lease.end_ns(lease.table)?;
            }
            Action::Expire => {
                for member in state.leader.expire(now_ns) {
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
                    .all(|holder| !holder.is_dead || holder.end_ns <= model.holder_ns(state))
            }),
            Property::sometimes("both die after a lease", |_, state: &State| {
                state
                    .holders
                    .iter()
                    .all(|holder| holder.is_dead && holder.end_ns > 0)
            }),
        ]
    }
}
