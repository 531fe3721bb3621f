//! A model of one replica's copy of one slot. The states and their transitions are the production
//! code. The model adds the writes, the stream, the proposals and the stops of the replica, in any
//! order.
//!
//! Simplifications:
//! - The primary may just have received the slot, but then keeps it. The model of the
//!   [replicas](super::replicas) has several owners.
//! - The slot has one key. Each write replaces its value by a larger number, and follows the reply
//!   to the last one.

use std::collections::BTreeSet;

use larder_cluster_rules::slot_copy_states::{
    CopyEvent, CopyState, Liveness, StateMachine, TableFacts,
};
use stateright::{Model, Property};

const WRITES_MAX: u8 = 1;
const VERSIONS_MAX: u8 = 4;

/// Replaces each transition from the first state to the second by one to the third, to show that
/// the model would notice.
pub type Mistake = [CopyState; 3];

pub struct Copies {
    pub mistake: Option<Mistake>,
    pub scenario: Scenario,
}

/// The first state, and the rarer events. All of them in one exploration would take minutes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    NewReplica,
    /// The replica is new, and a recovery of the cluster may begin another epoch.
    Recovery,
    /// The replica is in sync, and may announce its stops.
    Restarts,
    /// The primary is about to see the table that hands it the slot, with the replica in sync.
    HandOver,
}

/// The progress of a hand-over at the new primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Arrival {
    Announced,
    TakenOver,
    Served,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Table {
    version: u8,
    decided_at: u8,
    is_listed: bool,
    is_absent: bool,
    is_stopping: bool,
    /// The version of the last recovery.
    epoch: u8,
    /// The version at which the replica has last returned, as a new process.
    joined_at: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Proposal {
    joins: bool,
    known: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Replica {
    is_in_stream: bool,
    value: u8,
    /// The last write of the stream that it has confirmed.
    applied: u8,
    /// It has missed a write, so the changes of the stream do not bring it up to date.
    has_gap: bool,
    /// It has a key that the primary has evicted.
    has_surplus: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    copy: CopyState,
    arrival: Arrival,
    table: Table,
    /// The primary's table.
    known: Table,
    proposals: BTreeSet<Proposal>,
    proposed_on: u8,
    written: u8,
    acknowledged: u8,
    mark: u8,
    /// Present during a comparison: whether its stream has lasted since its begin.
    comparison: Option<bool>,
    replica: Replica,
    has_forbidden_transition: bool,
    /// The primary has seen that a new or stopping replica gets no changes, and still counts it.
    waits_in_vain: bool,
    /// A change of another slot has changed the state.
    is_disturbed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Write,
    Reply,
    Evict,
    Replicate,
    LoseStream,
    BeginCopy,
    EndCopy,
    /// The primary looks at the newest table, and at the stream.
    Observe {
        is_stalled: bool,
    },
    Event(CopyEvent),
    ProposeRemoval,
    Decide(Proposal),
    /// The table decides on another replica of the slot.
    DecideOther,
    /// The table changes in another slot.
    ChangeOtherSlot,
    AnnounceStop,
    Stop,
    Return,
    TakeOver,
    Recover,
}

impl State {
    fn end_stream(&mut self) {
        self.replica.is_in_stream = false;
        self.replica.has_gap |= self.replica.applied < self.written;
        self.comparison = self.comparison.map(|_| false);
    }

    fn propose(&mut self, joins: bool) {
        self.proposed_on = self.known.version;
        self.proposals.insert(Proposal {
            joins,
            known: self.known.version,
        });
    }

    fn decide(&mut self) {
        self.table.version += 1;
        self.table.decided_at = self.table.version;
    }

    /// Whether the process that the primary knows is running.
    fn reaches_replica(&self) -> bool {
        !self.table.is_absent && self.table.joined_at == self.known.joined_at
    }
}

impl Copies {
    fn apply(&self, state: &mut State, event: CopyEvent) {
        let from = state.copy;
        match (from.next(event), self.mistake) {
            (Ok(to), Some([first, second, wrong])) if [from, to] == [first, second] => {
                state.copy = wrong
            }
            (Ok(to), _) => state.copy = to,
            (Err(_), _) => state.has_forbidden_transition = true,
        }
        if from.needs_cleanup(event, state.copy) {
            state.end_stream();
        }
    }

    fn observe(&self, state: &mut State, is_stalled: bool) {
        let table = state.table;
        // The primary has a separate state for each process.
        if table.joined_at != state.known.joined_at {
            state.copy = CopyState::NoCopy;
            state.comparison = None;
        }
        let before = std::mem::replace(&mut state.known, table);
        if before != table {
            let is_undecided = table.decided_at <= state.proposed_on;
            let facts = TableFacts {
                is_listed: table.is_listed,
                is_same_epoch: table.epoch == before.epoch,
                is_undecided,
                is_present: !table.is_absent,
            };
            let copy = state.copy;
            self.apply(state, CopyEvent::Table(facts));
            state.is_disturbed |= state.copy != copy
                && table
                    == Table {
                        version: table.version,
                        ..before
                    };
            if !facts.is_same_epoch {
                state.end_stream();
            }
        }
        let liveness = match table {
            Table {
                is_absent: true, ..
            } => Liveness::Stopped,
            Table {
                is_stopping: true, ..
            } => Liveness::Stopping,
            _ => Liveness::Running,
        };
        let is_continued = state.arrival == Arrival::TakenOver && table.joined_at == 0;
        let is_in_stream = state.replica.is_in_stream || is_continued;
        let is_taken_over = state.arrival != Arrival::Announced;
        self.apply(
            state,
            CopyEvent::Member {
                liveness,
                is_in_stream,
                is_taken_over,
            },
        );
        if state.arrival == Arrival::TakenOver {
            state.arrival = Arrival::Served;
            state.replica.is_in_stream = state.copy.is_in_sync();
        }
        let is_in_stream = state.replica.is_in_stream;
        if state.replica.applied < state.written {
            self.apply(state, CopyEvent::Write);
        }
        self.apply(
            state,
            CopyEvent::Stream {
                is_in_stream,
                is_stalled,
                is_planned: !table.is_listed,
            },
        );
        let may_be_listed =
            table.is_listed || state.proposals.iter().any(|proposal| proposal.joins);
        let is_needless = if may_be_listed {
            table.is_listed && table.is_stopping && !is_in_stream
        } else {
            is_stalled || !is_in_stream
        };
        state.waits_in_vain |= is_needless && state.copy.is_counted();
    }

    /// Does what the primary does together with an event.
    fn execute(&self, state: &mut State, event: CopyEvent) {
        match event {
            CopyEvent::LogsMarked => state.mark = state.written,
            CopyEvent::Propose => state.propose(true),
            CopyEvent::Resume => state.replica.is_in_stream = true,
            CopyEvent::BeginComparison => state.comparison = Some(state.replica.is_in_stream),
            CopyEvent::EndComparison { is_equal } => {
                let is_repaired = state.comparison.take() == Some(true) && is_equal;
                state.replica.has_surplus &= !is_repaired;
            }
            _ => {}
        }
        self.apply(state, event);
    }
}

impl Model for Copies {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let is_in_sync = self.scenario == Scenario::Restarts;
        let is_hand_over = self.scenario == Scenario::HandOver;
        let known = Table {
            is_listed: is_in_sync,
            ..Table::default()
        };
        vec![State {
            copy: if is_in_sync {
                CopyState::InSync
            } else {
                CopyState::NoCopy
            },
            arrival: if is_hand_over {
                Arrival::Announced
            } else {
                Arrival::Served
            },
            table: Table {
                is_listed: is_in_sync || is_hand_over,
                ..known
            },
            known,
            proposals: BTreeSet::new(),
            proposed_on: 0,
            written: 0,
            acknowledged: 0,
            mark: 0,
            comparison: None,
            replica: Replica {
                is_in_stream: is_in_sync,
                ..Replica::default()
            },
            has_forbidden_transition: false,
            waits_in_vain: false,
            is_disturbed: false,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let State {
            copy,
            replica,
            table,
            comparison,
            ..
        } = state;
        let is_served = state.arrival == Arrival::Served;
        let is_awaited = copy.is_detached() || copy.is_counted() && replica.applied < state.written;
        let may_copy =
            is_served && copy.may_be_replaced() && !replica.is_in_stream && state.reaches_replica();
        let has_room = table.version < VERSIONS_MAX;
        let candidates = [
            (
                Action::Write,
                is_served && state.acknowledged == state.written && state.written < WRITES_MAX,
            ),
            (Action::Reply, !is_awaited),
            (Action::Evict, is_served && !replica.is_in_stream),
            (Action::Replicate, replica.is_in_stream),
            (Action::LoseStream, replica.is_in_stream),
            (Action::BeginCopy, may_copy),
            (Action::EndCopy, may_copy),
            (Action::Observe { is_stalled: false }, true),
            (Action::Observe { is_stalled: true }, true),
            (
                Action::ProposeRemoval,
                copy.may_be_in_sync() || copy.is_detached(),
            ),
            (Action::DecideOther, has_room),
            (Action::ChangeOtherSlot, has_room),
            (Action::TakeOver, state.arrival == Arrival::Announced),
            (
                Action::Recover,
                has_room && self.scenario == Scenario::Recovery && !table.is_listed,
            ),
            (
                Action::AnnounceStop,
                has_room
                    && self.scenario == Scenario::Restarts
                    && !table.is_absent
                    && !table.is_stopping,
            ),
            (Action::Stop, has_room && !table.is_absent),
            (Action::Return, has_room && table.is_absent),
        ];
        let events = [
            (CopyEvent::LogsMarked, *copy != CopyState::CatchingUp),
            (CopyEvent::MarkReached, replica.applied >= state.mark),
            (
                CopyEvent::Propose,
                copy.may_be_proposed() && replica.is_in_stream,
            ),
            (
                CopyEvent::Resume,
                is_served && *copy == CopyState::Detached && state.reaches_replica(),
            ),
            (CopyEvent::Suspend, true),
            (CopyEvent::Stop, true),
            (CopyEvent::Loss, true),
            (
                CopyEvent::BeginComparison,
                copy.is_resumed() && comparison.is_none(),
            ),
            (
                CopyEvent::EndComparison { is_equal: false },
                comparison.is_some(),
            ),
            (
                CopyEvent::EndComparison { is_equal: true },
                comparison.is_some() && replica.is_in_stream,
            ),
        ];
        let events = events.map(|(event, is_possible)| (Action::Event(event), is_possible));
        actions.extend(
            candidates
                .into_iter()
                .chain(events)
                .filter_map(|(action, is_possible)| is_possible.then_some(action)),
        );
        actions.extend(
            state
                .proposals
                .iter()
                .filter(|_| has_room)
                .map(|proposal| Action::Decide(*proposal)),
        );
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Write => {
                state.written += 1;
                state.replica.has_gap |= !state.replica.is_in_stream;
                self.apply(&mut state, CopyEvent::Write);
            }
            Action::Reply => state.acknowledged = state.written,
            Action::Evict => state.replica.has_surplus = true,
            Action::Replicate => {
                state.replica.applied = state.written;
                if !state.replica.has_gap {
                    state.replica.value = state.written;
                }
            }
            Action::LoseStream => state.end_stream(),
            Action::BeginCopy => {
                state.replica = Replica {
                    has_gap: true,
                    ..Replica::default()
                }
            }
            Action::EndCopy => {
                state.replica = Replica {
                    is_in_stream: true,
                    value: state.written,
                    applied: state.written,
                    ..Replica::default()
                };
            }
            Action::Observe { is_stalled } => self.observe(&mut state, is_stalled),
            Action::Event(event) => self.execute(&mut state, event),
            Action::ProposeRemoval => state.propose(false),
            Action::Decide(Proposal { joins: true, .. }) if state.table.is_absent => return None,
            Action::Decide(proposal) => {
                state.table.is_listed = proposal.joins;
                state.decide();
            }
            Action::DecideOther => state.decide(),
            Action::ChangeOtherSlot => state.table.version += 1,
            Action::TakeOver => state.arrival = Arrival::TakenOver,
            // It may go back to an older table, so it does not look like a decision.
            Action::Recover => {
                state.table.version += 1;
                state.table.epoch = state.table.version;
            }
            Action::AnnounceStop => {
                state.table.version += 1;
                state.table.is_stopping = true;
            }
            Action::Stop => {
                state.end_stream();
                state.table.version += 1;
                state.table.is_absent = true;
                state.table.is_stopping = false;
            }
            Action::Return => {
                state.table.version += 1;
                state.table.is_absent = false;
                state.table.joined_at = state.table.version;
            }
        }
        // The table ignores the others.
        let Table {
            decided_at,
            joined_at,
            epoch,
            ..
        } = state.table;
        state
            .proposals
            .retain(|proposal| proposal.known >= decided_at.max(joined_at).max(epoch));
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "an in-sync member has each acknowledged write",
                |_, state: &State| {
                    !state.table.is_listed || state.replica.value >= state.acknowledged
                },
            ),
            Property::always(
                "a counted copy with a stream has no key that its primary lacks",
                |_, state: &State| {
                    !(state.copy.is_counted()
                        && state.replica.is_in_stream
                        && state.replica.has_surplus)
                },
            ),
            Property::always(
                "a new or stopping replica that gets no changes delays no reply",
                |_, state: &State| !state.waits_in_vain,
            ),
            Property::always(
                "a stopped member is neither counted nor compared",
                |_, state: &State| {
                    !state.known.is_absent || !state.copy.is_counted() && !state.copy.is_resumed()
                },
            ),
            Property::always("only a stop detaches a copy", |_, state: &State| {
                let Table {
                    is_absent,
                    is_stopping,
                    joined_at,
                    ..
                } = state.known;
                !state.copy.is_detached() || is_absent || is_stopping || joined_at > 0
            }),
            Property::always(
                "changes of other slots change no state",
                |_, state: &State| !state.is_disturbed,
            ),
            Property::always("no transition is forbidden", |_, state: &State| {
                !state.has_forbidden_transition
            }),
            Property::sometimes(
                "a copy is in sync after a restart, without a proposal",
                |_, state: &State| {
                    state.copy == CopyState::InSync
                        && state.replica.is_in_stream
                        && state.known.joined_at > state.known.decided_at
                },
            ),
            Property::sometimes("a new copy is in sync", |_, state: &State| {
                state.copy == CopyState::InSync && state.known.decided_at > 0 && state.mark > 0
            }),
        ]
    }
}
