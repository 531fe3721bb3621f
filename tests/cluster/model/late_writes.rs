//! Writes to one key of database 0 that reach its owner in any order (R22). The history and the
//! fates are the production code.
//!
//! The writes arrive one after another, at two gateways. Each then waits in a socket, or is held by
//! an outage. Its client either waits, or gives up before the next write arrives. The owner may
//! forget writes, and may change.

use larder_store::index::KeyHash;
use larder_store::local_slot::LocalSlot;
use larder_store::write_order::{
    Arrival, Effect, Fate, Later, Wait, WriteHistory, WriteKind, fate,
};
use stateright::{Model, Property};

const WRITES: usize = 3;
const KEY: KeyHash = KeyHash {
    slot: LocalSlot::FIRST,
    hash: 1,
};
/// Time between two arrivals.
const STEP_MS: i64 = 1_000;
/// The part of a value that stems from before all writes.
const OLD: u8 = 1 << WRITES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The owner refuses a write from a socket if its key has had a later one.
    Refusal,
    /// The gateway delivers an abandoned invalidation.
    Delivery,
    /// A write that has waited meets its fate.
    History,
    /// A forgotten write may have been one of this key.
    MissIfForgotten,
    /// A new owner knows when the slot has last changed.
    InheritedDoubt,
}

pub struct LateWrites {
    pub without: Option<Rule>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Write {
    /// `Other` appends to the value.
    kind: WriteKind,
    /// How it waits if the owner does not take it at once.
    wait: Wait,
    is_abandoned: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    writes: Vec<Write>,
    /// The writes that have ended, those that have taken effect, and those of which the value has
    /// parts, as bits.
    ended: u8,
    applied: u8,
    value: u8,
    history: WriteHistory,
    changed_ms: i64,
    may_change_owner: bool,
    has_overtaken: bool,
    has_stale_fill: bool,
    has_needless_miss: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    Arrive(Write),
    Deliver(usize),
    ChangeOwner,
}

impl State {
    /// The writes after this one that have taken effect.
    fn later_writes(&self, number: usize) -> impl Iterator<Item = Write> {
        (number + 1..self.writes.len())
            .filter(|later| self.applied & 1 << later != 0)
            .map(|later| self.writes[later])
    }

    fn run(&mut self, number: usize, arrival: &Arrival) {
        let write = self.writes[number];
        self.has_overtaken |= write.is_abandoned && self.later_writes(number).count() > 0;
        let is_invalidated = self
            .later_writes(number)
            .any(|later| later.kind == WriteKind::Deletion);
        self.has_stale_fill |=
            write.wait != Wait::Delayed && write.kind == WriteKind::Overwrite && is_invalidated;
        let effect = match (write.kind, self.value) {
            (WriteKind::Overwrite, _) => Effect::Overwritten,
            (WriteKind::Deletion, 0) => Effect::FoundMissing,
            (WriteKind::Deletion, _) => Effect::Deleted,
            (WriteKind::Other, 0) => Effect::Created,
            (WriteKind::Other, _) => Effect::Edited,
        };
        self.value = match write.kind {
            WriteKind::Overwrite => 1 << number,
            WriteKind::Deletion => 0,
            WriteKind::Other => self.value | 1 << number,
        };
        self.applied |= 1 << number;
        self.changed_ms = self.writes.len() as i64 * STEP_MS;
        self.history.record(KEY, effect, arrival, self.changed_ms);
    }
}

impl LateWrites {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn deliver(&self, state: &mut State, number: usize) {
        let write = state.writes[number];
        let arrived_ms = (number as i64 + 1) * STEP_MS;
        let is_refused = self.has(Rule::Refusal) && state.history.has_write_after(KEY, arrived_ms);
        let wait = match write {
            Write {
                wait: Wait::Delayed,
                ..
            } if !is_refused => Wait::None,
            Write {
                is_abandoned: true, ..
            } => Wait::Abandoned,
            Write { wait, .. } => wait,
        };
        if wait == Wait::Abandoned && (write.kind == WriteKind::Other || !self.has(Rule::Delivery))
        {
            return;
        }
        let arrival = Arrival {
            gateway: number as u32 % 2,
            gateway_ms: arrived_ms as u32,
            estimated_ms: arrived_ms,
            latest_ms: arrived_ms,
            wait,
        };
        let later = match state.history.later(KEY, &arrival) {
            Later::Forgotten { .. } if !self.has(Rule::MissIfForgotten) => Later::Nothing,
            _ if !self.has(Rule::History) => Later::Nothing,
            later => later,
        };
        match fate(wait, write.kind, later, true) {
            Fate::Run => return state.run(number, &arrival),
            Fate::EvictIfCreated if state.value != 0 => return state.run(number, &arrival),
            Fate::Skip => {}
            Fate::Evict | Fate::EvictAfterwards | Fate::EvictIfCreated => state.value = 0,
        }
        state.has_needless_miss |=
            state.may_change_owner && state.later_writes(number).count() == 0;
    }
}

impl Model for LateWrites {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut states = Vec::new();
        for value in [0, OLD] {
            for remembered in [1, WRITES] {
                states.push(State {
                    writes: Vec::new(),
                    ended: 0,
                    applied: 0,
                    value,
                    history: WriteHistory::new(remembered, 1),
                    changed_ms: 0,
                    may_change_owner: true,
                    has_overtaken: false,
                    has_stale_fill: false,
                    has_needless_miss: false,
                });
            }
        }
        states
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.writes.len() < WRITES {
            for kind in [WriteKind::Overwrite, WriteKind::Deletion, WriteKind::Other] {
                for wait in [Wait::Delayed, Wait::Held, Wait::Queued] {
                    actions.extend([false, true].map(|is_abandoned| {
                        Action::Arrive(Write {
                            kind,
                            wait,
                            is_abandoned,
                        })
                    }));
                }
            }
        }
        actions.extend(
            (0..state.writes.len())
                .filter(|number| state.ended & 1 << number == 0)
                .map(Action::Deliver),
        );
        if state.may_change_owner {
            actions.push(Action::ChangeOwner);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Arrive(write) => state.writes.push(write),
            Action::Deliver(number) => {
                state.ended |= 1 << number;
                self.deliver(&mut state, number);
            }
            Action::ChangeOwner => {
                state.may_change_owner = false;
                state.history = WriteHistory::new(WRITES, 1);
                if self.has(Rule::InheritedDoubt) {
                    state.history.record_replicated(KEY.slot, state.changed_ms);
                }
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "no abandoned write overtakes a later one",
                |_: &Self, state: &State| !state.has_overtaken,
            ),
            Property::always(
                "no held fill outlives a later deletion",
                |_: &Self, state: &State| !state.has_stale_fill,
            ),
            Property::always(
                "a write that nothing has overtaken runs",
                |_: &Self, state: &State| !state.has_needless_miss,
            ),
            Property::always(
                "an invalidation ends the old value",
                |_: &Self, state: &State| {
                    let mut ended = state
                        .writes
                        .iter()
                        .enumerate()
                        .filter(|(number, _)| state.ended & 1 << number != 0);
                    state.value & OLD == 0 || ended.all(|(_, write)| write.kind == WriteKind::Other)
                },
            ),
            Property::sometimes(
                "the last write stays although it came first",
                |_: &Self, state: &State| {
                    state.ended == OLD - 1
                        && state.applied == 1 << (WRITES - 1)
                        && state.value == state.applied
                },
            ),
        ]
    }
}
