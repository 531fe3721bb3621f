//! The values that a client's keys in one slot may have. Usually there is just one possibility.
//!
//! - A reply must be that of a possible state, and rules out the others.
//! - The writes without a reply run in their order, up to any point. They are over when a later
//!   write is acknowledged.
//! - A failover may undo the writes since the last one whose reply has waited for the replicas.
//! - A slot that has started empty has no keys.

use std::collections::BTreeSet;

use super::requests::{Command, Values};
use crate::frame::Frame;

/// Number of possible states beyond which a client should stop writing these keys.
const STATES_MAX: usize = 1_000;

/// Counts of the events in which a slot may lose writes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Losses {
    pub failovers: u64,
    pub empty_starts: u64,
}

#[derive(Clone, Debug)]
pub struct SlotModel {
    is_spread: bool,
    /// The states before the `unanswered` writes.
    possible: BTreeSet<Values>,
    /// The states that a replica may have.
    replicated: BTreeSet<Values>,
    /// The parts of requests that were left on the last connection.
    unanswered: Vec<Vec<Command>>,
    /// The losses that `possible` accounts for.
    pub losses: Losses,
}

impl SlotModel {
    /// The model of keys that do not exist yet.
    pub fn new(is_spread: bool) -> Self {
        Self {
            is_spread,
            possible: BTreeSet::from([Values::default()]),
            replicated: BTreeSet::from([Values::default()]),
            unanswered: Vec::new(),
            losses: Losses::default(),
        }
    }

    pub fn has_unanswered(&self) -> bool {
        !self.unanswered.is_empty()
    }

    /// Whether further writes could make the model too large. In a long outage, each failed `MSET`
    /// adds states, and no reply rules any out.
    pub fn has_too_many_states(&self) -> bool {
        self.possible.len() > STATES_MAX
    }

    /// Records a part whose reply will never be read.
    pub fn leave(&mut self, part: Vec<Command>) {
        if writes(&part) {
            self.unanswered.push(part);
        }
    }

    /// Records a part that has run or not, and will not run later.
    pub fn doubt(&mut self, part: &[Command], now: Losses) {
        for mut values in self.states(now) {
            run(part, &mut values);
            self.possible.insert(values.clone());
            self.replicated.insert(values);
        }
    }

    /// Records a part that has run. The error has the possible states if `accepts` takes the
    /// replies of none.
    pub fn confirm(
        &mut self,
        part: &[Command],
        now: Losses,
        accepts: impl Fn(&[Frame]) -> bool,
    ) -> Result<(), BTreeSet<Values>> {
        let states = self.states(now);
        let mut matching = states.clone();
        matching.retain(|values| accepts(&run(part, &mut values.clone())));
        if matching.is_empty() {
            return Err(states);
        }

        // A read does not wait for the unanswered writes, so they may still run after it.
        if writes(part) || !self.has_unanswered() {
            self.unanswered.clear();
            self.replicated.extend(states);
            self.advance(matching, part);
        }
        Ok(())
    }

    /// Runs a part in each of these states, and drops all others.
    fn advance(&mut self, states: BTreeSet<Values>, part: &[Command]) {
        if states
            .iter()
            .all(|before| self.awaits_replicas(part, before))
        {
            self.replicated.clear();
        }
        self.possible.clear();
        for mut values in states {
            run(part, &mut values);
            self.possible.insert(values.clone());
            self.replicated.insert(values);
        }
    }

    /// Whether the part changes a key, other than by creating a string in the spread database.
    fn awaits_replicas(&self, part: &[Command], before: &Values) -> bool {
        let mut after = before.clone();
        run(part, &mut after);
        for (old, new) in before.strings.iter().zip(&mut after.strings) {
            if self.is_spread && old.is_none() {
                *new = None;
            }
        }
        after != *before
    }

    /// All states that the next request may find.
    fn states(&self, now: Losses) -> BTreeSet<Values> {
        let mut model = self.clone();
        let mut states = model.after_losses(now);
        for part in &self.unanswered {
            model.advance(model.after_losses(now), part);
            states.extend(model.after_losses(now));
        }
        states
    }

    fn after_losses(&self, now: Losses) -> BTreeSet<Values> {
        let mut states = self.possible.clone();
        if now.failovers != self.losses.failovers {
            states.extend(self.replicated.iter().cloned());
        }
        if now.empty_starts != self.losses.empty_starts {
            states.insert(Values::default());
        }
        states
    }
}

fn writes(part: &[Command]) -> bool {
    part.iter().any(|command| command.is_write())
}

fn run(part: &[Command], values: &mut Values) -> Vec<Frame> {
    part.iter().map(|command| command.run(values)).collect()
}
