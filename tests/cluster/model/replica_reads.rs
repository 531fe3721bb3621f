//! A model of the gateway's reads from replicas. The primary may be alive behind cut links: it goes
//! on writing, removes replicas and adds others, while the gateway and the replicas still have an
//! earlier table.
//!
//! Node 0 is the primary, and all three nodes vote. The model knows no clocks, so any lease may
//! still be valid, and it needs no leader for a read. The judgement of the witnesses is the
//! production code.
//!
//! Simplifications:
//! - The log is one list of tables. A proposal may reach each voter at any time or never.
//! - The primary has lost its lease when a failover is proposed. The model of the leases shows that
//!   this is safe.
//! - The slot has one key. Each write replaces its value by a larger number, so a key that is
//!   missing has value 0.
//! - One write and one read are in progress at a time.
//! - The witnesses make their statements at one moment. A later statement can only know more.

use larder_base::slot::Slot;
use larder_cluster::id::{NodeId, NodeProcess};
use larder_cluster::slot_table::in_sync::NO_REPLICAS;
use larder_cluster::slot_table::witnesses::{LogEnd, Statement};
use larder_cluster::slot_table::{Member, SlotRange, SlotTable, TableVersion};
use larder_config::choices::WriteAcks;
use stateright::{Model, Property};

const NODES: usize = 3;
const REPLICAS: [usize; 2] = [1, 2];
const WRITES_MAX: u8 = 2;
const TABLES_MAX: usize = 3;

/// The conditions for the answer of a replica. The model is checked with all of them, and without
/// each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// No replica answers with `cluster-write-acks none`.
    WritesWait,
    /// The gateway asks only replicas that its table lists as in sync.
    InSyncOnly,
    /// A replica answers only from a complete copy.
    CompleteCopy,
    /// A quorum confirms the gateway's table. The word of the replica, with its lease, is not
    /// enough.
    Quorum,
    /// A voter confirms nothing while its log has an entry that it has not applied.
    SettledLog,
    /// The witnesses are asked after the replicas have answered.
    WitnessesLast,
    /// With `all`, each in-sync replica gives the same answer.
    SameAnswers,
    /// With `all`, no other member has a copy.
    NoOtherCopy,
}

#[derive(Clone, Copy)]
pub struct ReplicaReads {
    /// Rule to leave out, to show that it is necessary.
    pub without: Option<Rule>,
    pub acks: WriteAcks,
    /// Replicas in sync at the start, as bits.
    pub in_sync: u8,
    /// Whether a replica may lose its copy, as if its memory were full.
    pub drops_copies: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Table {
    owner: usize,
    /// Bits of the in-sync members, without the owner.
    in_sync: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Node {
    /// Position of the last table in its log, and of the last one that it has applied.
    stored: usize,
    applied: usize,
    /// `None` without a complete copy.
    value: Option<u8>,
}

/// A read of the gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Read {
    /// Position of the gateway's table.
    table: usize,
    /// [`State::promised`] at its begin.
    promised: u8,
    /// The first answer, and the bits of the replicas that have given it.
    answer: Option<u8>,
    answered: u8,
    is_confirmed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    log: Vec<Table>,
    nodes: [Node; NODES],
    /// Bits of the replicas for which the replies of node 0 wait.
    waits_for: u8,
    writes: u8,
    /// Whether the last write is a deletion or a lock without a reply.
    is_unanswered: bool,
    /// No later read may return less: the last acknowledged deletion or lock, and with `all` any
    /// value that a client has seen.
    promised: u8,
    read: Option<Read>,
    has_outdated_read: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// An unconditional SET, which only `all` makes wait.
    Set,
    /// A deletion or a lock.
    Invalidate,
    Acknowledge,
    Replicate(usize),
    /// The primary sends a first copy, and waits for the replica from now on.
    Copy(usize),
    DropCopy(usize),
    ProposeGrow(usize),
    ProposeShrink(usize),
    ProposeFailover(usize),
    Store(usize),
    Apply(usize),
    ReadOwner(usize),
    /// The gateway begins a read with the table at this position.
    Begin(usize),
    Answer(usize),
    Confirm,
    Finish,
}

fn has(bits: u8, node: usize) -> bool {
    bits >> node & 1 != 0
}

impl Table {
    /// The slot table of this version. The slot has the number 0.
    fn to_slot_table(self, version: usize) -> SlotTable {
        let member = |number| {
            Member::new(
                NodeProcess {
                    id: NodeId([number; _]),
                    incarnation: 1,
                },
                ([10, 0, 0, number], 1).into(),
            )
        };
        let mut in_sync = NO_REPLICAS;
        for (place, replica) in in_sync
            .iter_mut()
            .zip((0..NODES).filter(|node| has(self.in_sync, *node)))
        {
            *place = replica as u16;
        }
        let owner = self.owner as u16;
        SlotTable {
            version: version as u64,
            members: (0..NODES as u8).map(member).collect(),
            ranges: vec![SlotRange {
                start: 0,
                end: 0,
                owner,
                target: owner,
                epoch: 0,
                continues: 0,
                in_sync,
                decided_at: 0,
            }],
            ..SlotTable::default()
        }
    }
}

impl State {
    /// Position of the last table that a quorum has stored.
    fn committed(&self) -> usize {
        let mut stored = self.nodes.map(|node| node.stored);
        stored.sort_unstable();
        stored[NODES / 2]
    }

    fn newest(&self) -> Table {
        self.log[self.log.len() - 1]
    }

    fn known(&self, node: usize) -> Table {
        self.log[self.nodes[node].applied]
    }

    /// The node that serves the slot, if any.
    fn server(&self) -> Option<usize> {
        Some(self.newest().owner).filter(|owner| self.known(*owner).owner == *owner)
    }

    /// Whether the replicas for which the owner waits have all its writes.
    fn is_replicated(&self, owner: usize) -> bool {
        let has_all = |replica: usize| self.nodes[replica].value >= self.nodes[0].value;
        owner != 0
            || REPLICAS
                .into_iter()
                .filter(|replica| has(self.waits_for, *replica))
                .all(has_all)
    }

    fn propose(&mut self, owner: usize, in_sync: u8) {
        self.log.push(Table { owner, in_sync });
    }
}

impl ReplicaReads {
    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn owner_actions(&self, state: &State, owner: usize, actions: &mut Vec<Action>) {
        let is_replicated = state.is_replicated(owner);
        if !state.is_unanswered && state.writes < WRITES_MAX {
            actions.push(Action::Invalidate);
            actions.extend((self.acks != WriteAcks::All).then_some(Action::Set));
        }
        if state.is_unanswered && (is_replicated || self.acks == WriteAcks::None) {
            actions.push(Action::Acknowledge);
        }
        if is_replicated && self.acks == WriteAcks::All {
            actions.push(Action::ReadOwner(owner));
        }
    }

    /// Adds the actions that concern a replica of node 0.
    fn replica_actions(&self, state: &State, replica: usize, actions: &mut Vec<Action>) {
        let value = state.nodes[replica].value;
        let is_awaited = has(state.waits_for, replica);
        if is_awaited
            && value.is_some()
            && value < state.nodes[0].value
            && state.known(replica).owner == 0
        {
            actions.push(Action::Replicate(replica));
        }
        if state.newest().owner != 0 {
            return;
        }
        actions.extend((self.drops_copies && value.is_some()).then_some(Action::DropCopy(replica)));
        actions.extend((!is_awaited).then_some(Action::Copy(replica)));
        if state.log.len() == TABLES_MAX || state.committed() + 1 < state.log.len() {
            return;
        }
        let is_in_sync = has(state.newest().in_sync, replica);
        if is_in_sync && value.is_some() {
            actions.push(Action::ProposeFailover(replica));
        }
        // The table ignores a proposal that is based on an earlier decision.
        if state.nodes[0].applied == state.committed() && is_awaited {
            actions.push(if is_in_sync {
                Action::ProposeShrink(replica)
            } else {
                Action::ProposeGrow(replica)
            });
        }
    }

    fn read_actions(&self, state: &State, read: Read, actions: &mut Vec<Action>) {
        let table = state.log[read.table];
        let is_all = self.acks == WriteAcks::All;
        let needs_each = is_all && self.keeps(Rule::SameAnswers);
        let has_answers = read.answer.is_some()
            && (!needs_each || read.answered & table.in_sync == table.in_sync);
        for replica in REPLICAS {
            let is_asked = has(table.in_sync, replica) || !self.keeps(Rule::InSyncOnly);
            let value = state.nodes[replica].value;
            let has_copy = has(state.known(replica).in_sync, replica)
                && (value.is_some() || !self.keeps(Rule::CompleteCopy));
            let agrees = read.answer.is_none_or(|answer| Some(answer) == value);
            if is_asked && has_copy && agrees && !has_answers {
                actions.push(Action::Answer(replica));
            }
        }
        if (has_answers || !self.keeps(Rule::WitnessesLast)) && self.is_confirmed(state, read) {
            actions.push(Action::Confirm);
        }
        if has_answers && read.is_confirmed {
            actions.push(Action::Finish);
        }
    }

    /// Whether the statements of the witnesses allow a read now.
    fn is_confirmed(&self, state: &State, read: Read) -> bool {
        let table = state.log[read.table].to_slot_table(read.table);
        let statements: [Statement; NODES] = std::array::from_fn(|number| {
            let node = state.nodes[number];
            // Without the rule, a replica that has answered is a quorum by itself.
            let is_alone = !self.keeps(Rule::Quorum) && has(read.answered, number);
            let voters = if is_alone {
                &table.members[number..=number]
            } else {
                &table.members
            };
            let log_end = LogEnd {
                table: TableVersion {
                    version: node.applied as u64,
                    ..TableVersion::default()
                },
                voters: voters.iter().map(|voter| voter.id).collect(),
            };
            let is_settled = node.stored == node.applied || !self.keeps(Rule::SettledLog);
            Statement {
                log_end: is_settled.then_some(log_end),
                copies: Vec::from_iter(node.value.map(|_| (0, 0))),
            }
        });
        let statement_of = |id| statements.get(table.index_of(id)?);
        let allows_others = self.acks != WriteAcks::All || !self.keeps(Rule::NoOtherCopy);
        table.is_newest_by(statement_of)
            && (allows_others
                || table.has_all_copies_in_sync_by(Slot::new(0).expect("a slot"), statement_of))
    }

    /// Ends a read that has returned `value`, and had to return at least `promised`.
    fn observe(&self, state: &mut State, value: u8, promised: u8) {
        state.has_outdated_read |= value < promised;
        if self.acks == WriteAcks::All {
            state.promised = state.promised.max(value);
        }
    }
}

impl Model for ReplicaReads {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let node = |number: usize| Node {
            stored: 0,
            applied: 0,
            value: has(self.in_sync | 1, number).then_some(0),
        };
        vec![State {
            log: vec![Table {
                owner: 0,
                in_sync: self.in_sync,
            }],
            nodes: std::array::from_fn(node),
            waits_for: self.in_sync,
            writes: 0,
            is_unanswered: false,
            promised: 0,
            read: None,
            has_outdated_read: false,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if let Some(owner) = state.server() {
            self.owner_actions(state, owner, actions);
        }
        for replica in REPLICAS {
            self.replica_actions(state, replica, actions);
        }
        for (number, node) in state.nodes.iter().enumerate() {
            actions.extend((node.stored + 1 < state.log.len()).then_some(Action::Store(number)));
            actions.extend(
                (node.applied < state.committed().min(node.stored))
                    .then_some(Action::Apply(number)),
            );
        }
        match state.read {
            Some(read) => self.read_actions(state, read, actions),
            None if self.acks == WriteAcks::None && self.keeps(Rule::WritesWait) => {}
            None => actions.extend((0..=state.committed()).map(Action::Begin)),
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        let in_sync = state.newest().in_sync;
        match action {
            Action::Set | Action::Invalidate => {
                state.writes += 1;
                state.nodes[last.server()?].value = Some(state.writes);
                state.is_unanswered = action == Action::Invalidate;
            }
            Action::Acknowledge => {
                state.is_unanswered = false;
                state.promised = state.writes;
            }
            Action::Replicate(replica) => {
                state.nodes[replica].value = last.nodes[replica].value.map(|value| value + 1)
            }
            Action::Copy(replica) => {
                state.nodes[replica].value = state.nodes[0].value;
                state.waits_for |= 1 << replica;
            }
            Action::DropCopy(replica) => state.nodes[replica].value = None,
            Action::ProposeGrow(replica) => state.propose(0, in_sync | 1 << replica),
            Action::ProposeShrink(replica) => state.propose(0, in_sync & !(1 << replica)),
            Action::ProposeFailover(replica) => {
                state.propose(replica, 0);
                state.is_unanswered = false;
            }
            Action::Store(node) => state.nodes[node].stored += 1,
            Action::Apply(node) => {
                state.nodes[node].applied += 1;
                if node == 0 {
                    state.waits_for &= !(last.known(0).in_sync & !state.known(0).in_sync);
                }
            }
            Action::ReadOwner(owner) => {
                self.observe(&mut state, last.nodes[owner].value?, last.promised)
            }
            Action::Begin(table) => {
                let promised = state.promised;
                state.read = Some(Read {
                    table,
                    promised,
                    answer: None,
                    answered: 0,
                    is_confirmed: false,
                });
            }
            Action::Answer(replica) => {
                let read = state.read.as_mut()?;
                read.answer = Some(last.nodes[replica].value.unwrap_or(0));
                read.answered |= 1 << replica;
            }
            Action::Confirm => state.read.as_mut()?.is_confirmed = true,
            Action::Finish => {
                let read = state.read.take()?;
                self.observe(&mut state, read.answer?, read.promised);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no read is outdated", |_: &Self, state: &State| {
                !state.has_outdated_read
            }),
            Property::sometimes(
                "a replica returns an acknowledged write",
                |model: &Self, state: &State| {
                    model.acks == WriteAcks::None
                        || state
                            .read
                            .is_some_and(|read| read.is_confirmed && read.promised > 0)
                },
            ),
        ]
    }
}
