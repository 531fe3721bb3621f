//! Requests of several gateways that reserve slots at two nodes, whose [`ReservationQueues`] are
//! the production code. Slots 0 and 1 are on the first node, and slot 2 is on the second.
//!
//! A request that waits sleeps until a queue names it, so a missed wake-up shows as a deadlock.

use larder_base::slot::Slot;
use larder_cluster_rules::reservations::{ReservationId, ReservationQueues, Sharing};
use stateright::{Model, Property};

const NODES: usize = 2;

#[derive(Clone, Copy, Debug)]
pub enum Actor {
    /// A write over these slots, at a gateway of its own.
    Transaction(&'static [usize]),
    /// A read of these slots that reserves none.
    SplitRead(&'static [usize]),
    /// A write of one slot.
    Plain(usize),
    /// It keeps the transactions out of these slots of the first node for a while.
    HandOver(&'static [usize]),
}

/// A fault in the code around the queues, to show that the model would notice it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// After a conflict, a transaction keeps what it has got.
    KeepAfterConflict,
    /// It waits for the nodes in the order of its keys.
    WaitInAnyOrder,
    /// A part runs as soon as its own node has granted it.
    RunEarly,
    /// A split read replies whatever the age of the writes that it has met.
    IgnoreAge,
}

pub struct Reservations {
    pub actors: &'static [Actor],
    pub mistake: Option<Mistake>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Progress {
    has_begun: bool,
    /// The nodes that the first try has asked, and those that have granted their slots.
    is_asked: [bool; NODES],
    is_granted: [bool; NODES],
    has_conflict: bool,
    is_waiting_in_order: bool,
    places: [Option<ReservationId>; NODES],
    /// The parts of a split read wait at each node on their own.
    is_asleep: [bool; NODES],
    has_run: [bool; 3],
    /// The slots in which a transaction has ended since a split read began.
    has_recent_write: [bool; 3],
    /// A split read has met one of these, so its result is discarded.
    is_torn: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    queues: [ReservationQueues; NODES],
    actors: Vec<Progress>,
    /// The actors that have run in each slot.
    history: [Vec<usize>; 3],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Try { actor: usize, node: usize },
    GiveBack(usize),
    Wait(usize),
    Run { actor: usize, slot: usize },
}

fn node_of(slot: usize) -> usize {
    slot / 2
}

fn slot(number: usize) -> Slot {
    Slot::new(number as u16).expect("a slot")
}

impl Actor {
    fn slots(&self) -> &[usize] {
        match self {
            Self::Transaction(slots) | Self::SplitRead(slots) | Self::HandOver(slots) => slots,
            Self::Plain(slot) => std::slice::from_ref(slot),
        }
    }

    fn slots_at(&self, node: usize) -> Vec<Slot> {
        let own = self.slots().iter().filter(|own| node_of(**own) == node);
        own.map(|own| slot(*own)).collect()
    }

    /// In the order of its keys.
    fn nodes(&self) -> Vec<usize> {
        let mut nodes = Vec::from_iter(self.slots().iter().map(|own| node_of(*own)));
        nodes.dedup();
        nodes
    }
}

impl State {
    /// Joins the queues unless the actor has done so. Returns whether it is granted.
    fn poll(&mut self, actor: usize, node: usize, slots: &[Slot], sharing: Sharing) -> bool {
        let queues = &mut self.queues[node];
        let own = &mut self.actors[actor];
        let id = *own.places[node].get_or_insert_with(|| queues.join(slots, sharing));
        own.is_asleep[node] = queues.blocker(id, slots).is_some();
        !own.is_asleep[node]
    }

    fn leave(&mut self, actor: usize, number: usize) {
        let node = node_of(number);
        let Some(id) = self.actors[actor].places[node] else {
            return;
        };
        let mut granted = Vec::new();
        self.queues[node].leave(id, slot(number), &mut granted);
        for other in &mut self.actors {
            other.is_asleep[node] &= !other.places[node].is_some_and(|id| granted.contains(&id));
        }
    }
}

impl Reservations {
    fn makes(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    fn is_done(&self, state: &State, actor: usize) -> bool {
        let mut slots = self.actors[actor].slots().iter();
        slots.all(|slot| state.actors[actor].has_run[*slot])
    }

    fn run(&self, state: &mut State, actor: usize, number: usize) {
        let kind = self.actors[actor];
        let node = node_of(number);
        state.actors[actor].has_begun = true;

        let slots = match kind {
            Actor::HandOver(_) => kind.slots_at(node),
            _ => vec![slot(number)],
        };
        let must_queue = match kind {
            Actor::Transaction(_) => false,
            Actor::HandOver(_) => true,
            Actor::SplitRead(_) | Actor::Plain(_) => state.queues[node].is_reserved(slot(number)),
        };
        if must_queue && !state.poll(actor, node, &slots, Sharing::Shared) {
            return;
        }

        state.history[number].push(actor);
        state.leave(actor, number);
        let own = &mut state.actors[actor];
        own.has_run[number] = true;
        own.is_torn |= own.has_recent_write[number] && !self.makes(Mistake::IgnoreAge);

        if matches!(kind, Actor::Transaction(_)) {
            for (other, kind) in state.actors.iter_mut().zip(self.actors) {
                other.has_recent_write[number] |=
                    other.has_begun && matches!(kind, Actor::SplitRead(_));
            }
        }
    }

    fn transaction_steps(&self, state: &State, actor: usize, steps: &mut Vec<Step>) -> bool {
        let own = &state.actors[actor];
        let nodes = self.actors[actor].nodes();
        if own.is_waiting_in_order {
            if !own.is_asleep.contains(&true) && nodes.iter().any(|node| !own.is_granted[*node]) {
                steps.push(Step::Wait(actor));
            }
        } else {
            let unasked = nodes.iter().filter(|node| !own.is_asked[**node]);
            steps.extend(unasked.map(|&node| Step::Try { actor, node }));
            if own.has_conflict {
                steps.push(Step::GiveBack(actor));
            }
        }
        nodes.iter().all(|node| own.is_granted[*node])
    }

    /// Whether one order of the actors explains the histories of all slots.
    fn is_serializable(&self, state: &State) -> bool {
        let counts = |actor: &usize| match self.actors[*actor] {
            Actor::HandOver(_) => false,
            Actor::SplitRead(_) => self.is_done(state, *actor) && !state.actors[*actor].is_torn,
            Actor::Transaction(_) | Actor::Plain(_) => true,
        };
        let mut histories = state
            .history
            .each_ref()
            .map(|all| Vec::from_iter(all.iter().copied().filter(counts)));

        // An actor can come first if nobody precedes it in any slot.
        while histories.iter().any(|history| !history.is_empty()) {
            let is_first = |actor: &usize| {
                let mut positions = histories
                    .iter()
                    .filter_map(|all| all.iter().position(|it| it == actor));
                positions.all(|at| at == 0)
            };
            let mut heads = histories.iter().filter_map(|all| all.first().copied());
            let Some(first) = heads.find(is_first) else {
                return false;
            };
            for history in &mut histories {
                history.retain(|actor| *actor != first);
            }
        }
        true
    }
}

impl Model for Reservations {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            actors: vec![Progress::default(); self.actors.len()],
            ..State::default()
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        for (actor, kind) in self.actors.iter().enumerate() {
            let own = &state.actors[actor];
            let has_all = !matches!(kind, Actor::Transaction(_))
                || self.transaction_steps(state, actor, steps);
            for &slot in kind.slots() {
                let is_early = self.makes(Mistake::RunEarly) && own.is_granted[node_of(slot)];
                if !own.has_run[slot] && !own.is_asleep[node_of(slot)] && (has_all || is_early) {
                    steps.push(Step::Run { actor, slot });
                }
            }
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        match step {
            Step::Try { actor, node } => {
                let slots = self.actors[actor].slots_at(node);
                let is_granted = state.queues[node].are_free(&slots)
                    && state.poll(actor, node, &slots, Sharing::Exclusive);
                let own = &mut state.actors[actor];
                own.is_asked[node] = true;
                own.is_granted[node] = is_granted;
                own.has_conflict |= !is_granted;
            }
            Step::GiveBack(actor) => {
                if !self.makes(Mistake::KeepAfterConflict) {
                    for &slot in self.actors[actor].slots() {
                        state.leave(actor, slot);
                    }
                    state.actors[actor].places = [None; NODES];
                    state.actors[actor].is_granted = [false; NODES];
                }
                state.actors[actor].is_waiting_in_order = true;
            }
            Step::Wait(actor) => {
                let mut nodes = self.actors[actor].nodes();
                if !self.makes(Mistake::WaitInAnyOrder) {
                    nodes.sort_unstable();
                }
                let is_granted = state.actors[actor].is_granted;
                let node = nodes.into_iter().find(|node| !is_granted[*node])?;
                let slots = self.actors[actor].slots_at(node);
                state.actors[actor].is_granted[node] =
                    state.poll(actor, node, &slots, Sharing::Exclusive);
            }
            Step::Run { actor, slot } => self.run(&mut state, actor, slot),
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("the history is serializable", Self::is_serializable),
            // No step leads back, so it is enough that no state is stuck.
            Property::always("each request ends", |model: &Self, state: &State| {
                let mut steps = Vec::new();
                model.actions(state, &mut steps);
                !steps.is_empty()
                    || (0..model.actors.len()).all(|actor| model.is_done(state, actor))
            }),
            Property::sometimes("a transaction waits", |_, state: &State| {
                let mut actors = state.actors.iter();
                actors.any(|own| own.is_waiting_in_order && own.is_asleep.contains(&true))
            }),
        ]
    }
}
