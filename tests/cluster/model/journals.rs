//! A model of the journals of one slot with two keys on three nodes. A node that returns gets only
//! the keys that it or its primary has changed since a checkpoint that both have.
//!
//! Simplifications:
//! - Any node may take over at any time, so every write may be an unacknowledged one. The model of
//!   the [replicas](super::replicas) decides which node may.
//! - Each record has a whole key. Keys expire on all nodes alike, unless a clock is set.
//! - The states of a copy are reduced to what it receives. The model of the [copies](super::copies)
//!   has them all.

use stateright::{Model, Property};

const NODES: usize = 3;
const KEYS: usize = 2;
/// All nodes have the first checkpoint at the start.
const CHECKPOINTS_MAX: usize = 2;
/// Bounds the sum of the changes and the faults.
const EVENTS_MAX: u8 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    NamesOfPrimaryCount,
    NamesOfReplicaCount,
    EvictionsAreJournaled,
    AppliedRecordsAreJournaled,
    CopiedKeysAreJournaled,
    /// Without a common checkpoint, a first copy begins with an empty slot.
    UnknownCopyIsCleared,
    NoCheckpointWhileDetached,
    NoCheckpointWithLostKey,
    /// A replica gets no checkpoint from before the end of its first copy.
    NoCheckpointDuringCopy,
    NoHandOverWithLostKey,
    FlushDropsJournal,
    OverflowDropsCheckpoints,
    IncompleteLoadDropsJournal,
    ClockStepVoidsCheckpoints,
}

impl Rule {
    pub const ALL: [Self; 14] = [
        Self::NamesOfPrimaryCount,
        Self::NamesOfReplicaCount,
        Self::EvictionsAreJournaled,
        Self::AppliedRecordsAreJournaled,
        Self::CopiedKeysAreJournaled,
        Self::UnknownCopyIsCleared,
        Self::NoCheckpointWhileDetached,
        Self::NoCheckpointWithLostKey,
        Self::NoCheckpointDuringCopy,
        Self::NoHandOverWithLostKey,
        Self::FlushDropsJournal,
        Self::OverflowDropsCheckpoints,
        Self::IncompleteLoadDropsJournal,
        Self::ClockStepVoidsCheckpoints,
    ];
}

pub struct Journals {
    /// The rule that is left out, to show that the model would notice.
    pub without: Option<Rule>,
}

/// A set of keys, as bits.
type Names = u8;
/// `None` if the key does not exist.
type Value = Option<u8>;

fn names_where(condition: impl Fn(usize) -> bool) -> Names {
    (0..KEYS)
        .filter(|key| condition(*key))
        .map(|key| 1 << key)
        .sum()
}

fn keys_in(names: Names) -> impl Iterator<Item = usize> {
    (0..KEYS).filter(move |key| names & (1 << key) != 0)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Record {
    Key(usize, Value),
    Flush,
    Checkpoint(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Role {
    Primary,
    Outdated,
    /// A first copy has yet to send these keys.
    Partial(Names),
    Complete,
    Detached,
    /// It gets the log again, but has not been repaired.
    Resumed,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    role: Role,
    values: [Value; KEYS],
    /// For each checkpoint that the node has, the keys that it has changed since.
    journal: [Option<Names>; CHECKPOINTS_MAX],
    lost: Names,
    /// The part of the primary's log that the node has yet to apply.
    stream: Vec<Record>,
}

impl Node {
    fn set(&mut self, key: usize, value: Value, is_journaled: bool) {
        self.values[key] = value;
        if is_journaled {
            for names in self.journal.iter_mut().flatten() {
                *names |= 1 << key;
            }
        }
    }

    fn end_stream(&mut self, role: Role) {
        self.role = role;
        self.lost = 0;
        self.stream.clear();
    }

    fn is_detached(&self) -> bool {
        matches!(self.role, Role::Detached | Role::Resumed)
    }

    fn has_caught_up(&self) -> bool {
        self.role == Role::Complete && self.stream.is_empty()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The primary is the first one.
    nodes: [Node; NODES],
    checkpoints: usize,
    writes: u8,
    events: u8,
}

impl State {
    fn log(&mut self, record: Record) {
        for node in &mut self.nodes {
            match (&mut node.role, record) {
                (Role::Complete | Role::Resumed, _) => node.stream.push(record),
                (Role::Partial(unsent), Record::Key(key, _)) => *unsent |= 1 << key,
                (Role::Partial(_), Record::Flush) => node.end_stream(Role::Outdated),
                _ => {}
            }
        }
    }

    /// Unlike an eviction, a write removes the detached copies from the in-sync set.
    fn log_write(&mut self, record: Record) {
        for node in self.nodes.iter_mut().filter(|node| node.is_detached()) {
            node.end_stream(Role::Outdated);
        }
        self.log(record);
    }

    fn log_again(&mut self, names: Names) {
        for key in keys_in(names) {
            self.log(Record::Key(key, self.nodes[0].values[key]));
        }
    }

    fn unequal_keys(&self, one: usize, other: usize) -> Names {
        names_where(|key| self.nodes[one].values[key] != self.nodes[other].values[key])
    }
}

/// A change of a key, or a fault of a node. Only the first key is evicted, lost or expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Write {
        key: usize,
    },
    Evict,
    Flush,
    Overflow(usize),
    /// Ends a stream, or interrupts a first copy.
    Cut(usize),
    Stop(usize),
    LoseKey(usize),
    LoseKeyInLoad(usize),
    StepClock(usize),
    FailOver(usize),
    HandOver(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Event(Event),
    Checkpoint,
    Apply(usize),
    /// The next step towards a complete copy with all keys.
    Heal(usize),
}

impl Journals {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn drop_journal(&self, node: &mut Node, rule: Rule) {
        if self.has(rule) {
            node.journal.fill(None);
        }
    }

    fn flush(&self, node: &mut Node) {
        node.values.fill(None);
        self.drop_journal(node, Rule::FlushDropsJournal);
    }

    /// The keys in which two nodes may differ; `None` without a common checkpoint.
    fn differences(&self, primary: &Node, replica: &Node) -> Option<Names> {
        let (of_primary, of_replica) = (0..CHECKPOINTS_MAX)
            .rev()
            .find_map(|id| primary.journal[id].zip(replica.journal[id]))?;
        Some(match self.without {
            Some(Rule::NamesOfPrimaryCount) => of_replica,
            Some(Rule::NamesOfReplicaCount) => of_primary,
            _ => of_primary | of_replica,
        })
    }

    fn add_checkpoint(&self, state: &mut State) {
        let id = state.checkpoints;
        state.checkpoints += 1;
        state.nodes[0].journal[id] = Some(0);
        state.log(Record::Checkpoint(id));

        for node in &mut state.nodes {
            if matches!(node.role, Role::Partial(_)) && !self.has(Rule::NoCheckpointDuringCopy) {
                node.stream.push(Record::Checkpoint(id));
            }
        }
    }

    fn apply(&self, node: &mut Node) {
        match node.stream.remove(0) {
            Record::Key(key, value) => {
                node.set(key, value, self.has(Rule::AppliedRecordsAreJournaled));
                node.lost &= !(1 << key);
            }
            Record::Flush => self.flush(node),
            Record::Checkpoint(_) if node.lost != 0 && self.has(Rule::NoCheckpointWithLostKey) => {}
            Record::Checkpoint(id) => node.journal[id] = Some(0),
        }
    }

    fn heal(&self, state: &mut State, number: usize) {
        let differences = self.differences(&state.nodes[0], &state.nodes[number]);
        let values = state.nodes[0].values;
        let node = &mut state.nodes[number];
        match node.role {
            Role::Outdated => {
                if differences.is_none() && self.has(Rule::UnknownCopyIsCleared) {
                    self.flush(node);
                }
                let stored = names_where(|key| values[key].is_some());
                node.role = Role::Partial(differences.unwrap_or(stored));
            }
            Role::Partial(unsent) => match keys_in(unsent).next() {
                Some(key) => {
                    node.set(key, values[key], self.has(Rule::CopiedKeysAreJournaled));
                    node.role = Role::Partial(unsent & !(1 << key));
                }
                None => node.role = Role::Complete,
            },
            Role::Detached => node.role = Role::Resumed,
            Role::Resumed => {
                node.role = Role::Complete;
                // Without a common checkpoint, checksums find the keys.
                state.log_again(differences.unwrap_or(state.unequal_keys(0, number)));
            }
            Role::Complete | Role::Primary => {
                let lost = node.lost;
                state.log_again(lost);
            }
        }
    }

    fn execute(&self, state: &mut State, event: Event) {
        state.events += 1;
        let nodes = &mut state.nodes;
        match event {
            Event::Write { key } => {
                state.writes += 1;
                nodes[0].set(key, Some(state.writes), true);
                state.log_write(Record::Key(key, Some(state.writes)));
            }
            Event::Evict => {
                nodes[0].set(0, None, self.has(Rule::EvictionsAreJournaled));
                state.log(Record::Key(0, None));
            }
            Event::Flush => {
                self.flush(&mut nodes[0]);
                state.log_write(Record::Flush);
            }
            Event::Overflow(number) => {
                for names in nodes[number].journal.iter_mut().flatten() {
                    *names = 0;
                }
                self.drop_journal(&mut nodes[number], Rule::OverflowDropsCheckpoints);
            }
            Event::Cut(number) => nodes[number].end_stream(Role::Outdated),
            Event::Stop(number) => nodes[number].end_stream(Role::Detached),
            Event::LoseKey(number) => {
                nodes[number].set(0, None, true);
                nodes[number].lost |= 1;
            }
            Event::LoseKeyInLoad(number) => {
                nodes[number].values[0] = None;
                self.drop_journal(&mut nodes[number], Rule::IncompleteLoadDropsJournal);
            }
            Event::StepClock(number) => {
                nodes[number].values[0] = None;
                self.drop_journal(&mut nodes[number], Rule::ClockStepVoidsCheckpoints);
            }
            Event::FailOver(number) => {
                nodes.swap(0, number);
                for node in nodes.iter_mut() {
                    node.end_stream(Role::Outdated);
                }
                nodes[0].role = Role::Primary;
            }
            Event::HandOver(number) => {
                nodes.swap(0, number);
                nodes[0].end_stream(Role::Primary);
                nodes[number].role = Role::Complete;
                for node in nodes {
                    if matches!(node.role, Role::Partial(_)) || !node.stream.is_empty() {
                        node.end_stream(Role::Outdated);
                    }
                }
            }
        }
    }

    fn events(&self, state: &State) -> Vec<Event> {
        let mut events = vec![Event::Evict, Event::Flush];
        events.extend((0..KEYS).map(|key| Event::Write { key }));
        events.extend((0..NODES).map(Event::Overflow));

        for (number, node) in state.nodes.iter().enumerate().skip(1) {
            let may_own = node.lost == 0 || !self.has(Rule::NoHandOverWithLostKey);
            let candidates = [
                (Event::Cut(number), node.role != Role::Outdated),
                (Event::Stop(number), node.has_caught_up()),
                (Event::LoseKey(number), node.role == Role::Complete),
                (Event::LoseKeyInLoad(number), node.role == Role::Detached),
                (Event::StepClock(number), node.role == Role::Outdated),
                (Event::FailOver(number), true),
                (Event::HandOver(number), node.has_caught_up() && may_own),
            ];
            events.extend(
                candidates
                    .into_iter()
                    .filter_map(|(event, is_possible)| is_possible.then_some(event)),
            );
        }
        events
    }
}

impl Model for Journals {
    type State = State;
    type Action = Action;

    /// The third node is a replica, or has just ceased to be one.
    fn init_states(&self) -> Vec<State> {
        let node = |role| Node {
            role,
            values: [Some(0); KEYS],
            journal: std::array::from_fn(|id| (id == 0).then_some(0)),
            lost: 0,
            stream: Vec::new(),
        };
        Vec::from([Role::Complete, Role::Outdated].map(|third| State {
            nodes: [Role::Primary, Role::Complete, third].map(node),
            checkpoints: 1,
            writes: 0,
            events: 0,
        }))
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.events < EVENTS_MAX {
            actions.extend(self.events(state).into_iter().map(Action::Event));
        }

        let must_wait =
            self.has(Rule::NoCheckpointWhileDetached) && state.nodes.iter().any(Node::is_detached);
        if state.checkpoints < CHECKPOINTS_MAX && !must_wait {
            actions.push(Action::Checkpoint);
        }

        for (number, node) in state.nodes.iter().enumerate().skip(1) {
            if node.stream.is_empty() || matches!(node.role, Role::Partial(_)) {
                actions.push(Action::Heal(number));
            } else {
                actions.push(Action::Apply(number));
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Event(event) => self.execute(&mut state, event),
            Action::Checkpoint => self.add_checkpoint(&mut state),
            Action::Apply(number) => self.apply(&mut state.nodes[number]),
            Action::Heal(number) => self.heal(&mut state, number),
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("a complete copy equals its primary", |_, state: &State| {
                state.nodes.iter().enumerate().all(|(number, node)| {
                    !node.has_caught_up() || state.unequal_keys(0, number) & !node.lost == 0
                })
            }),
            // This finds a wrong journal without the further faults that lead to its use. A missing
            // rule must lead to a wrong copy, though.
            Property::always(
                "any two nodes differ only in journaled keys",
                |model: &Self, state: &State| {
                    model.without.is_some()
                        || [(0, 1), (0, 2), (1, 2)].into_iter().all(|(one, other)| {
                            model
                                .differences(&state.nodes[one], &state.nodes[other])
                                .is_none_or(|names| state.unequal_keys(one, other) & !names == 0)
                        })
                },
            ),
            Property::sometimes(
                "only an unacknowledged write is to be undone",
                |model: &Self, state: &State| {
                    let [primary, replica, _] = &state.nodes;
                    replica.role == Role::Outdated
                        && primary.values == [Some(0); KEYS]
                        && replica.values[0] == Some(1)
                        && model.differences(primary, replica) == Some(1)
                },
            ),
        ]
    }
}
