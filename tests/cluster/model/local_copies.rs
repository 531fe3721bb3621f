//! A model of one slot at a node that is a replica or the owner, in turn. The states and their
//! transitions are the production code.
//!
//! The model knows which keys the node really has. Any table may follow any other, because a node
//! need not see all of them.

use larder_cluster_rules::slot_copy_states::{LocalCopy, LocalEvent, StateMachine};
use stateright::{Model, Property};

pub struct LocalCopies;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Keys {
    #[default]
    None,
    /// The present primary is sending the others.
    Some,
    All,
    /// The slot may have had writes that this node will never get.
    Stale,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Role {
    #[default]
    Unlisted,
    InSync,
    Owner,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    copy: LocalCopy,
    keys: Keys,
    role: Role,
    serves: bool,
    /// The node has agreed to a hand-over that may still happen.
    has_agreed: bool,
    has_forbidden_transition: bool,
    has_lost_keys: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    SameEpoch {
        role: Role,
        is_expected: bool,
    },
    NewEpoch {
        role: Role,
        continues: bool,
    },
    Event(LocalEvent),
    /// The next process has the snapshot of this one.
    Restart,
}

impl State {
    fn apply(&mut self, event: LocalEvent) {
        let Ok(next) = self.copy.next(event) else {
            self.has_forbidden_transition = true;
            return;
        };
        if self.copy.needs_cleanup(event, next) {
            self.has_lost_keys |= self.keys != Keys::Stale;
            self.keys = Keys::None;
        }
        self.copy = next;
    }

    fn miss_writes(&mut self) {
        self.has_agreed = false;
        if self.keys != Keys::None {
            self.keys = Keys::Stale;
        }
    }

    fn begin_epoch(&mut self, role: Role, continues: bool) {
        let is_continued = continues && role != Role::Unlisted;
        if !is_continued || self.keys == Keys::Some {
            self.miss_writes();
        }
        let was_withheld = self.role == Role::Owner && self.keys == Keys::None;
        let was_owner = std::mem::take(&mut self.serves);
        self.has_agreed = false;
        self.role = role;
        self.apply(LocalEvent::NewEpoch {
            is_continued,
            was_owner,
        });
        if role == Role::Owner {
            self.apply(LocalEvent::Purge);
        } else if was_withheld {
            self.apply(LocalEvent::GiveBack);
        }
    }

    /// Does what happens to the keys together with an event.
    fn execute(&mut self, event: LocalEvent) {
        match event {
            LocalEvent::BeginCopy => self.keys = Keys::Some,
            LocalEvent::EndCopy if self.keys == Keys::Some => self.keys = Keys::All,
            LocalEvent::ExpectHandOver => self.has_agreed = self.keys == Keys::All,
            LocalEvent::Release { is_in_sync: false } | LocalEvent::Discard => self.miss_writes(),
            LocalEvent::TakeOver => {
                self.serves = true;
                if self.keys == Keys::None {
                    self.keys = Keys::All;
                }
            }
            _ => {}
        }
        self.apply(event);
    }
}

impl Model for LocalCopies {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for role in [Role::Unlisted, Role::InSync, Role::Owner] {
            actions.extend([false, true].map(|continues| Action::NewEpoch { role, continues }));
            if (role == Role::Owner) == (state.role == Role::Owner) {
                actions.extend(
                    [false, role == Role::InSync]
                        .map(|is_expected| Action::SameEpoch { role, is_expected }),
                );
            }
        }
        let is_in_sync = state.role == Role::InSync;
        let events = [
            (LocalEvent::BeginCopy, state.role == Role::Unlisted),
            (LocalEvent::EndCopy, true),
            (LocalEvent::ExpectHandOver, is_in_sync),
            (
                LocalEvent::Release { is_in_sync },
                state.role != Role::Owner,
            ),
            (LocalEvent::Discard, !state.serves),
            (LocalEvent::Purge, true),
            (LocalEvent::TakeOver, state.role == Role::Owner),
        ];
        actions.extend(
            events
                .into_iter()
                .filter_map(|(event, is_possible)| is_possible.then_some(Action::Event(event))),
        );
        if state.copy.is_stored() {
            actions.push(Action::Restart);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::SameEpoch { role, is_expected } => {
                state.role = role;
                state.has_agreed &= is_expected;
                state.apply(LocalEvent::SameEpoch { is_expected });
            }
            Action::NewEpoch { role, continues } => state.begin_epoch(role, continues),
            Action::Event(event) => state.execute(event),
            Action::Restart => {
                if state.keys == Keys::Some {
                    state.miss_writes();
                }
                state.has_agreed = false;
                state.copy = LocalCopy::default();
                state.apply(LocalEvent::Adopt {
                    is_complete: last.copy.is_complete(),
                });
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no stale or partial keys are served", |_, state: &State| {
                !state.serves || state.keys == Keys::All
            }),
            Property::always(
                "exactly a copy with all keys is complete",
                |_, state: &State| {
                    state.copy.is_complete() == (state.keys == Keys::All && !state.serves)
                },
            ),
            Property::always("only stale keys are purged", |_, state: &State| {
                !state.has_lost_keys
            }),
            Property::always("no keys are forgotten", |_, state: &State| {
                state.serves || state.copy.is_stored() == (state.keys != Keys::None)
            }),
            Property::always(
                "commands wait exactly during a hand-over",
                |_, state: &State| state.has_agreed == (state.copy == LocalCopy::Arriving),
            ),
            Property::always("no transition is forbidden", |_, state: &State| {
                !state.has_forbidden_transition
            }),
            Property::sometimes(
                "a slot that comes back is recognized",
                |_, state: &State| state.role == Role::Owner && state.copy == LocalCopy::GivenBack,
            ),
        ]
    }
}
