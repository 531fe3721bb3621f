//! The copies of slots, as state machines. Each slot is in exactly one state.
//!
//! - `state`: a replica's copy, as its primary knows it
//! - `local`: this node's own copy
//! - `machine`: what both have in common

mod local;
mod machine;
mod state;

use std::collections::BTreeMap;

use crate::slot_set::SlotSet;
use larder_base::invariant;
use larder_base::slot::ALL_SLOTS_COUNT;

pub use local::{LocalCopy, LocalEvent};
pub use machine::{ForbiddenTransition, StateMachine};
pub use state::{CopyEvent, CopyState, Liveness, TableFacts};

/// The slots in each state that has any.
#[derive(Clone, Debug)]
pub struct CopyStates<State>(BTreeMap<State, Box<SlotSet>>);

/// What the node must do after an event.
#[derive(Debug, Default)]
#[must_use]
pub struct Effects<State> {
    /// Slots that [need a cleanup](StateMachine::needs_cleanup).
    pub cleanup: SlotSet,
    /// Transitions to report. Their slots are in the state of [`StateMachine::fallback`].
    pub forbidden: Vec<ForbiddenTransition<State>>,
}

impl<State: StateMachine> Default for CopyStates<State> {
    fn default() -> Self {
        Self(BTreeMap::from([(
            State::default(),
            Box::new(SlotSet::all()),
        )]))
    }
}

impl<State: StateMachine> CopyStates<State> {
    /// The slots in the selected states.
    pub fn slots(&self, is_selected: impl Fn(State) -> bool) -> SlotSet {
        let mut selected = self
            .0
            .iter()
            .filter(|(state, _)| is_selected(**state))
            .map(|(_, slots)| &**slots);
        let first = selected.next().cloned().unwrap_or_default();
        selected.fold(first, |all, slots| all.union(slots))
    }

    /// Whether any slot is in a selected state.
    pub fn any(&self, is_selected: impl Fn(State) -> bool) -> bool {
        self.0.keys().any(|state| is_selected(*state))
    }

    /// Applies an event to each slot. `event_of` learns which of the sets of `facts` have the slot,
    /// and may leave it out.
    pub fn apply<const N: usize>(
        &mut self,
        facts: [&SlotSet; N],
        event_of: impl Fn([bool; N]) -> Option<State::Event>,
    ) -> Effects<State> {
        let mut effects = Effects::default();
        // The slots join their new states after the loop, or the event could apply to them a second
        // time.
        let mut moved = Vec::new();
        for (&from, slots) in &mut self.0 {
            for case in 0..1_usize << N {
                let are_true = std::array::from_fn(|fact| case >> fact & 1 != 0);
                let Some(event) = event_of(are_true) else {
                    continue;
                };
                let next = from.next(event);
                if next == Ok(from) {
                    continue;
                }
                let Some(part) = select(slots, facts, are_true) else {
                    continue;
                };

                let to = next.unwrap_or(from.fallback());
                effects.forbidden.extend(next.err());
                if next.is_err() || from.needs_cleanup(event, to) {
                    effects.cleanup = effects.cleanup.union(&part);
                }
                **slots = slots.without(&part);
                moved.push((to, part));
            }
        }

        if moved.is_empty() {
            return effects;
        }
        for (to, part) in moved {
            let slots = self.0.entry(to).or_default();
            **slots = slots.union(&part);
        }
        self.0.retain(|_, slots| !slots.is_empty());

        let slot_count: usize = self.0.values().map(|slots| slots.len()).sum();
        invariant::check(
            slot_count == ALL_SLOTS_COUNT,
            "each slot is in exactly one state",
        );
        effects
    }
}

/// Those of the slots that are in exactly the sets of `facts` which `are_true` names; `None` if
/// there are none.
fn select<const N: usize>(
    slots: &SlotSet,
    facts: [&SlotSet; N],
    are_true: [bool; N],
) -> Option<SlotSet> {
    let mut part = slots.clone();
    for (fact, is_true) in facts.into_iter().zip(are_true) {
        part = if is_true {
            part.intersection(fact)
        } else {
            part.without(fact)
        };
        if part.is_empty() {
            return None;
        }
    }
    Some(part)
}

#[cfg(test)]
mod tests {
    use super::{
        CopyEvent, CopyState, CopyStates, ForbiddenTransition, LocalCopy, LocalEvent, SlotSet,
    };

    #[test]
    fn a_partial_copy_is_purged_instead_of_served() {
        let mut states = CopyStates::<LocalCopy>::default();
        let partial = SlotSet::from_ranges(&[(5, 9)]);
        let begin = |[is_selected]: [bool; 1]| is_selected.then_some(LocalEvent::BeginCopy);
        assert!(states.apply([&partial], begin).cleanup.is_empty());
        let effects = states.apply([], |[]| Some(LocalEvent::TakeOver));
        assert_eq!((effects.forbidden.len(), effects.cleanup), (1, partial));
        assert!(!states.any(LocalCopy::is_stored));
    }

    #[test]
    fn a_forbidden_transition_ends_only_the_stream_of_its_slots() {
        let range = |start, end| SlotSet::from_ranges(&[(start, end)]);
        let mut states = CopyStates::<CopyState>::default();
        let stream = |[is_in_stream, is_planned]: [bool; 2]| {
            Some(CopyEvent::Stream {
                is_in_stream,
                is_stalled: false,
                is_planned,
            })
        };
        assert_eq!(
            states
                .apply([&range(0, 9), &range(5, 20)], stream)
                .forbidden,
            []
        );
        let effects = states.apply([&range(5, 6)], |[is_selected]| {
            is_selected.then_some(CopyEvent::Propose)
        });
        assert_eq!(
            effects.forbidden,
            [ForbiddenTransition {
                from: CopyState::Counted,
                to: CopyState::Proposed
            }]
        );
        assert_eq!(effects.cleanup, range(5, 6));
        assert_eq!(states.slots(CopyState::may_be_in_sync), range(5, 6));
        assert_eq!(states.slots(CopyState::is_counted), range(5, 9));
    }
}
