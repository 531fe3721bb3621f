//! The copies that one replica has of a primary's slots. Each slot is in exactly one [state](CopyState).

mod state;

use std::collections::BTreeMap;

use crate::slot_set::SlotSet;

pub use state::{CopyEvent, CopyState, ForbiddenTransition, Liveness, TableFacts};

/// The slots in each state that has any.
#[derive(Clone, Debug)]
pub struct CopyStates(BTreeMap<CopyState, Box<SlotSet>>);

/// What the primary must do after an event.
#[derive(Debug, Default)]
#[must_use]
pub struct Effects {
    /// Slots to take out of the replica's stream.
    pub leaving_stream: SlotSet,
    /// Transitions to report. Their slots are in the state of [`ForbiddenTransition::fallback`].
    pub forbidden: Vec<ForbiddenTransition>,
}

impl Default for CopyStates {
    fn default() -> Self {
        Self(BTreeMap::from([(CopyState::Absent, Box::new(SlotSet::all()))]))
    }
}

impl CopyStates {
    /// The slots in the selected states.
    pub fn slots(&self, is_selected: impl Fn(CopyState) -> bool) -> SlotSet {
        let mut selected = self.0.iter().filter(|(state, _)| is_selected(**state)).map(|(_, slots)| &**slots);
        let first = selected.next().cloned().unwrap_or_default();
        selected.fold(first, |all, slots| all.union(slots))
    }

    /// Whether any slot is in a selected state.
    pub fn any(&self, is_selected: impl Fn(CopyState) -> bool) -> bool {
        self.0.keys().any(|state| is_selected(*state))
    }

    /// Applies an event to each slot. `event_of` learns which of the sets of `facts` have the slot, and may leave it out.
    pub fn apply<const N: usize>(
        &mut self,
        facts: [&SlotSet; N],
        event_of: impl Fn([bool; N]) -> Option<CopyEvent>,
    ) -> Effects {
        let mut effects = Effects::default();
        let mut moved = Vec::new();
        for (&from, slots) in &mut self.0 {
            for case in 0..1_usize << N {
                let are_true = std::array::from_fn(|fact| case >> fact & 1 != 0);
                let Some(next) =
                    event_of(are_true).map(|event| from.next(event)).filter(|next| *next != Ok(from))
                else {
                    continue;
                };
                let Some(part) = select(slots, facts, are_true) else { continue };
                let to = next.unwrap_or_else(ForbiddenTransition::fallback);
                effects.forbidden.extend(next.err());
                if next.is_err() || from.leaves_stream(to) {
                    effects.leaving_stream = effects.leaving_stream.union(&part);
                }
                **slots = slots.without(&part);
                moved.push((to, part));
            }
        }
        for (to, part) in moved {
            let slots = self.0.entry(to).or_default();
            **slots = slots.union(&part);
        }
        self.0.retain(|_, slots| !slots.is_empty());
        effects
    }
}

/// Those of the slots that are in exactly the sets of `facts` which `are_true` names; `None` if there are none.
fn select<const N: usize>(slots: &SlotSet, facts: [&SlotSet; N], are_true: [bool; N]) -> Option<SlotSet> {
    let mut part = slots.clone();
    for (fact, is_true) in facts.into_iter().zip(are_true) {
        part = if is_true { part.intersection(fact) } else { part.without(fact) };
        if part.is_empty() {
            return None;
        }
    }
    Some(part)
}

#[cfg(test)]
mod tests {
    use super::{CopyEvent, CopyState, CopyStates, ForbiddenTransition, SlotSet};

    #[test]
    fn a_forbidden_transition_ends_only_the_stream_of_its_slots() {
        let range = |start, end| SlotSet::from_ranges(&[(start, end)]);
        let mut states = CopyStates::default();
        let stream = |[is_attached, is_planned]: [bool; 2]| {
            Some(CopyEvent::Stream { is_attached, is_stalled: false, is_planned })
        };
        assert_eq!(states.apply([&range(0, 9), &range(5, 20)], stream).forbidden, []);
        let effects = states.apply([&range(5, 6)], |[is_selected]| is_selected.then_some(CopyEvent::Propose));
        assert_eq!(
            effects.forbidden,
            [ForbiddenTransition { from: CopyState::Counted, to: CopyState::Proposed }]
        );
        assert_eq!(effects.leaving_stream, range(5, 6));
        assert_eq!(states.slots(CopyState::may_be_in_sync), range(5, 6));
        assert_eq!(states.slots(CopyState::is_counted), range(5, 9));
    }
}
