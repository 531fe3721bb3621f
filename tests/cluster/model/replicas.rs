//! A model of a slot with one primary and its replicas. Writes, replies, changes of the in-sync
//! members, hand-overs and failures happen in any order. Messages are delayed, repeated and lost.
//! The model shows that the rules of replication are sufficient, and that each one is necessary.
//!
//! Simplifications:
//! - The log is one list of tables, and a node applies only the newest one. Raft itself is not
//!   modelled.
//! - A dead node has lost its lease, and a member that applies the table has one. The model of the
//!   leases shows that this is safe.
//! - The slot has one key. Each write replaces its value by a larger number.
//! - A primary executes a write only after the reply to the last one.

use std::collections::BTreeSet;
use std::mem::take;

use stateright::{Model, Property};

const NODES_MAX: usize = 3;

/// The rules of replication. The model is checked with all of them, and without each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A reply waits until all in-sync members have the write.
    WaitForAll,
    /// The primary reads its lease again when a reply that has waited leaves.
    LeaseAtReply,
    /// A replica accepts writes only from the primary and epoch that its own table names, in their
    /// order (R5).
    FenceStream,
    /// The primary waits for a lost replica until the table no longer lists it (R6).
    WaitUntilShrunk,
    /// The primary waits for a new replica before it proposes it as in sync (R7).
    WaitBeforeGrow,
    /// A replica has all writes before it is proposed as in sync.
    SyncBeforeGrow,
    /// Only an in-sync member takes over a slot with its keys.
    InSyncOnly,
    /// A proposal is void if the table has decided on the slot since.
    KnownDecision,
    /// The primary pauses the slot before it proposes a hand-over.
    HoldBeforeHandOver,
    /// A pause with a proposed hand-over ends only by a later decision.
    ResumeByLog,
    /// A promoted replica starts without in-sync members.
    AloneAfterPromotion,
    /// A hand-over waits until all in-sync members have every write, because they stay in sync
    /// (R16).
    AllEqualAtHandOver,
    /// The new owner waits for these members from its first write on (R16).
    WaitAfterHandOver,
    /// A node that has missed the table with a hand-over still keeps its copy if a later table says
    /// so.
    TrustTheTable,
    /// A new owner applies the writes that it has acknowledged and queued before it serves the
    /// slot.
    DrainBeforeServing,
}

pub struct Replicas {
    /// Rule to leave out, to show that it is necessary.
    pub without: Option<Rule>,
    pub nodes: usize,
    /// Replicas in sync at the start, as bits. Node 0 is the primary.
    pub in_sync: u8,
    /// Largest number of tables in the log.
    pub tables: usize,
    pub writes: u8,
    /// Largest number of restarts.
    pub crashes: u8,
    /// Largest number of live nodes that are declared dead.
    pub deaths: u8,
    /// Slow commands lock the shards of the replicas, which acknowledge a write before they apply
    /// it.
    pub has_slow_commands: bool,
}

/// One version of the slot table. Its version is its position in the log, from 1 on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Table {
    owner: usize,
    epoch: u8,
    /// The epoch whose keys the owner has taken over; 0 if the slot started empty.
    continues: u8,
    /// Bits of the in-sync members, without the owner.
    in_sync: u8,
    /// The version of the last decision on the owner or the in-sync members.
    decided_at: u8,
    incarnation: [u8; NODES_MAX],
    members: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Pause {
    None,
    Paused,
    /// A hand-over was proposed after the decision of this version.
    Proposed(u8),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Node {
    incarnation: u8,
    /// The newest version that the node knows; 0 for none.
    version: u8,
    is_leased: bool,
    /// The epoch in which the node owns the slot; 0 for none.
    epoch: u8,
    /// The epoch of which the node has a complete copy; 0 for none.
    follows: u8,
    value: u8,
    /// The last write that the node has acknowledged, and not applied; 0 for none.
    queued: u8,
    /// Bits of the replicas for which replies wait: the in-sync members, and those that will be.
    waits_for: u8,
    /// The last write that each replica has confirmed.
    applied: [Option<u8>; NODES_MAX],
    /// The write without a reply; 0 for none.
    unanswered: u8,
    pause: Pause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    /// The content of the slot after a write, or as the first copy.
    Content {
        to: usize,
        incarnation: u8,
        epoch: u8,
        value: u8,
        is_first: bool,
    },
    Applied {
        by: usize,
        epoch: u8,
        value: u8,
    },
    Grow {
        known: u8,
        replica: usize,
        incarnation: u8,
    },
    Shrink {
        known: u8,
        replica: usize,
    },
    HandOver {
        known: u8,
        replica: usize,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    log: Vec<Table>,
    nodes: [Node; NODES_MAX],
    wire: BTreeSet<Message>,
    writes: u8,
    /// The last acknowledged write; 0 after the slot started empty.
    acknowledged: u8,
    crashes: u8,
    deaths: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Apply(usize),
    Write(usize),
    Reply(usize),
    /// The primary sends the first copy to a node.
    Attach(usize, usize),
    Propose(usize, Message),
    Hold(usize),
    Resume(usize),
    Receive(usize, Message),
    /// A slow command ends, and the node applies its queue.
    Drain(usize),
    /// The leader accepts or refuses a proposal.
    Decide(Message),
    /// A proposal changes nothing but the version of the decision, to end a pause.
    Confirm,
    Crash(usize),
    DeclareDead(usize),
    Join(usize),
}

fn has(bits: u8, node: usize) -> bool {
    bits >> node & 1 != 0
}

impl State {
    fn version(&self) -> u8 {
        self.log.len() as u8
    }

    fn newest(&self) -> Table {
        self.log[self.log.len() - 1]
    }

    fn known(&self, node: usize) -> Option<Table> {
        usize::from(self.nodes[node].version)
            .checked_sub(1)
            .map(|index| self.log[index])
    }

    /// The table by which `node` owns the slot.
    fn owned(&self, node: usize) -> Option<Table> {
        let this = &self.nodes[node];
        self.known(node).filter(|table| {
            table.owner == node
                && table.incarnation[node] == this.incarnation
                && table.epoch == this.epoch
        })
    }

    fn acknowledge(&mut self, node: usize) {
        self.acknowledged = self
            .acknowledged
            .max(take(&mut self.nodes[node].unanswered));
    }

    fn serves(&self, node: usize) -> bool {
        let this = &self.nodes[node];
        this.is_leased
            && this.pause == Pause::None
            && this.queued == 0
            && self.owned(node).is_some()
    }
}

impl Replicas {
    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn primary_actions(&self, state: &State, node: usize, table: Table, actions: &mut Vec<Action>) {
        let this = &state.nodes[node];
        let serves = state.serves(node);
        if serves && this.unanswered == 0 && state.writes < self.writes {
            actions.push(Action::Write(node));
        }
        let is_applied = |other: usize| {
            !has(this.waits_for, other) || this.applied[other] >= Some(this.unanswered)
        };
        if this.unanswered != 0
            && (this.is_leased || !self.keeps(Rule::LeaseAtReply))
            && ((0..self.nodes).all(is_applied) || !self.keeps(Rule::WaitForAll))
        {
            actions.push(Action::Reply(node));
        }
        if serves && table.in_sync != 0 {
            actions.push(Action::Hold(node));
        }
        let may_resume = match this.pause {
            Pause::None => false,
            Pause::Paused => true,
            Pause::Proposed(known) => table.decided_at > known || !self.keeps(Rule::ResumeByLog),
        };
        if may_resume {
            actions.push(Action::Resume(node));
        }
        for replica in (0..self.nodes).filter(|other| *other != node && has(table.members, *other))
        {
            self.replica_actions(state, node, table, replica, actions);
        }
    }

    /// Adds the actions of the primary `node` that concern one replica.
    fn replica_actions(
        &self,
        state: &State,
        node: usize,
        table: Table,
        replica: usize,
        actions: &mut Vec<Action>,
    ) {
        let this = &state.nodes[node];
        let known = table.decided_at;
        let waits = has(this.waits_for, replica);
        let has_all = this.applied[replica] >= Some(this.value);
        let mut proposals = Vec::new();
        if has(table.in_sync, replica) {
            proposals.push(Message::Shrink { known, replica });
            let is_equal = |other: usize| {
                !has(table.in_sync, other) || this.applied[other] >= Some(this.value)
            };
            let are_equal = (0..self.nodes).all(is_equal) || !self.keeps(Rule::AllEqualAtHandOver);
            if this.pause != Pause::None && has_all && are_equal
                || !self.keeps(Rule::HoldBeforeHandOver)
            {
                proposals.push(Message::HandOver { known, replica });
            }
        } else {
            if !waits && this.is_leased {
                actions.push(Action::Attach(node, replica));
            }
            if (has_all || !self.keeps(Rule::SyncBeforeGrow))
                && (waits || !self.keeps(Rule::WaitBeforeGrow))
            {
                let incarnation = table.incarnation[replica];
                proposals.push(Message::Grow {
                    known,
                    replica,
                    incarnation,
                });
            }
        }
        let new = proposals
            .into_iter()
            .filter(|proposal| !state.wire.contains(proposal));
        actions.extend(new.map(|proposal| Action::Propose(node, proposal)));
    }

    /// Whether `to` accepts the content of the slot.
    fn accepts(&self, state: &State, message: Message) -> bool {
        let Message::Content {
            to,
            incarnation,
            epoch,
            value,
            is_first,
        } = message
        else {
            return false;
        };
        let this = &state.nodes[to];
        let is_fenced = self.keeps(Rule::FenceStream);
        let is_primary = state
            .known(to)
            .is_some_and(|table| table.epoch == epoch && table.owner != to);
        let is_next = (this.follows == epoch && value > this.value.max(this.queued))
            || (this.follows != epoch && is_first && this.queued == 0);
        this.incarnation == incarnation
            && (is_primary || !is_fenced && this.epoch == 0)
            && (is_next || !is_fenced && value != this.value)
    }

    /// The table after an accepted proposal; `None` if it must be refused.
    fn decide(&self, state: &State, proposal: Message) -> Option<Table> {
        let mut table = state.newest();
        let version = state.version() + 1;
        let (Message::Grow { known, replica, .. }
        | Message::Shrink { known, replica }
        | Message::HandOver { known, replica }) = proposal
        else {
            return None;
        };
        if known != table.decided_at && self.keeps(Rule::KnownDecision)
            || !has(table.members, replica)
        {
            return None;
        }
        match proposal {
            Message::Grow { incarnation, .. } if incarnation != table.incarnation[replica] => {
                return None;
            }
            Message::Grow { .. } if replica != table.owner => table.in_sync |= 1 << replica,
            Message::Shrink { .. } => table.in_sync &= !(1 << replica),
            Message::HandOver { .. } if has(table.in_sync, replica) => {
                let in_sync = table.in_sync & !(1 << replica) | 1 << table.owner;
                table = Table {
                    owner: replica,
                    epoch: version,
                    continues: table.epoch,
                    in_sync,
                    ..table
                };
            }
            _ => return None,
        }
        Some(Table {
            decided_at: version,
            ..table
        })
    }

    fn leader_actions(&self, state: &State, actions: &mut Vec<Action>) {
        let table = state.newest();
        let has_room = state.log.len() < self.tables;
        let proposals = state.wire.iter().filter(|message| {
            !matches!(message, Message::Content { .. } | Message::Applied { .. })
        });
        let possible =
            proposals.filter(|message| has_room || self.decide(state, **message).is_none());
        actions.extend(possible.map(|message| Action::Decide(*message)));
        if !has_room {
            return;
        }
        if state.nodes[table.owner].pause == Pause::Proposed(table.decided_at) {
            actions.push(Action::Confirm);
        }
        for node in 0..self.nodes {
            let is_alive = table.incarnation[node] == state.nodes[node].incarnation;
            let others = table.members & !(1 << node);
            if !has(table.members, node) {
                actions.push(Action::Join(node));
            } else if (state.deaths < self.deaths || !is_alive)
                && (others != 0 || table.owner != node)
            {
                actions.push(Action::DeclareDead(node));
            }
        }
    }

    /// Applies the newest table. The owner of a new epoch continues with its copy, or starts with
    /// an empty slot.
    fn apply(&self, state: &mut State, node: usize) {
        let table = state.newest();
        let is_growing = |replica: usize| {
            state.wire.iter().any(|message| match *message {
                Message::Grow {
                    known,
                    replica: other,
                    ..
                } => other == replica && state.log[usize::from(known) - 1].epoch == table.epoch,
                _ => false,
            })
        };
        let growing: [bool; NODES_MAX] = std::array::from_fn(is_growing);
        let version = state.version();
        let this = &mut state.nodes[node];
        let is_current = table.incarnation[node] == this.incarnation;
        this.version = version;
        this.is_leased = has(table.members, node) && is_current;
        let copy = this.epoch.max(this.follows);
        let is_next = copy == table.continues || self.keeps(Rule::TrustTheTable);
        let is_continued = table.continues != 0 && copy != 0 && copy != table.epoch && is_next;
        if table.owner != node || !is_current {
            if is_continued && is_current && has(table.in_sync, node) {
                this.follows = table.epoch;
                state.wire.insert(Message::Applied {
                    by: node,
                    epoch: table.epoch,
                    value: this.value.max(this.queued),
                });
            }

            this.epoch = 0;
            this.unanswered = 0;
            this.pause = Pause::None;
            if this.follows != table.epoch && self.keeps(Rule::FenceStream) {
                this.follows = 0;
            }
            return;
        }
        if this.epoch != table.epoch {
            if !is_continued {
                this.value = 0;
            }
            if !is_continued || !self.keeps(Rule::DrainBeforeServing) {
                this.queued = 0;
            }
            this.epoch = table.epoch;
            this.unanswered = 0;
            this.pause = Pause::None;
            this.waits_for = if self.keeps(Rule::WaitAfterHandOver) {
                table.in_sync
            } else {
                0
            };
            // A replica confirms its copy when it has seen this table.
            this.applied = [None; NODES_MAX];
        } else {
            let is_attaching = |replica: usize| growing[replica] || this.applied[replica].is_none();
            let dropped = (0..self.nodes).filter(|replica| !is_attaching(*replica));
            let dropped = dropped.fold(0u8, |bits, replica| bits | 1 << replica);
            this.waits_for = this.waits_for & !dropped | table.in_sync;
        }
        this.follows = 0;
    }

    fn write(state: &mut State, node: usize) {
        let Some(table) = state.known(node) else {
            return;
        };
        state.writes += 1;
        let value = state.writes;
        let this = &mut state.nodes[node];
        this.value = value;
        this.unanswered = value;
        for to in (0..NODES_MAX).filter(|to| has(this.waits_for, *to)) {
            let incarnation = table.incarnation[to];
            let content = Message::Content {
                to,
                incarnation,
                epoch: table.epoch,
                value,
                is_first: false,
            };
            state.wire.insert(content);
        }
    }

    fn attach(&self, state: &mut State, node: usize, to: usize) {
        let Some(table) = state.known(node) else {
            return;
        };
        let this = &mut state.nodes[node];
        this.applied[to] = Some(0);
        if self.keeps(Rule::WaitBeforeGrow) {
            this.waits_for |= 1 << to;
            this.applied[to] = None;
        }
        let incarnation = table.incarnation[to];
        let value = this.value;
        state.wire.insert(Message::Content {
            to,
            incarnation,
            epoch: table.epoch,
            value,
            is_first: true,
        });
    }

    fn propose(&self, state: &mut State, node: usize, proposal: Message) {
        let this = &mut state.nodes[node];
        match proposal {
            Message::Grow { replica, .. } => {
                this.applied[replica] = this.applied[replica].max(Some(0))
            }
            Message::Shrink { replica, .. } if !self.keeps(Rule::WaitUntilShrunk) => {
                this.waits_for &= !(1 << replica);
            }
            Message::HandOver { known, .. } if self.keeps(Rule::HoldBeforeHandOver) => {
                this.pause = Pause::Proposed(known);
            }
            _ => {}
        }
        state.wire.insert(proposal);
    }

    fn receive(&self, state: &mut State, node: usize, message: Message) {
        let this = &mut state.nodes[node];
        match message {
            Message::Content {
                epoch,
                value,
                is_first,
                ..
            } => {
                this.follows = epoch;
                if self.has_slow_commands && !is_first {
                    this.queued = value;
                } else {
                    this.value = value;
                    this.queued = 0;
                }
                state.wire.insert(Message::Applied {
                    by: node,
                    epoch,
                    value,
                });
            }
            Message::Applied { by, value, .. } => {
                this.applied[by] = Some(value);
                state.wire.remove(&message);
            }
            _ => {}
        }
    }

    /// Removes a node. An in-sync member takes over its slot with the keys, or another member
    /// without them.
    fn declare_dead(&self, state: &mut State, node: usize) {
        let mut table = state.newest();
        let version = state.version() + 1;
        if table.incarnation[node] == state.nodes[node].incarnation {
            state.nodes[node].is_leased = false;
            state.deaths += 1;
        }
        table.members &= !(1 << node);
        table.in_sync &= !(1 << node);
        table.decided_at = version;
        if table.owner == node {
            let copies = if self.keeps(Rule::InSyncOnly) {
                table.in_sync
            } else {
                table.members
            };
            let successors = if copies == 0 { table.members } else { copies };
            table.owner = successors.ilog2() as usize;
            table.continues = if copies == 0 { 0 } else { table.epoch };
            table.epoch = version;
            table.in_sync &= !(1 << table.owner);
            if self.keeps(Rule::AloneAfterPromotion) {
                table.in_sync = 0;
            }
            if copies == 0 {
                state.acknowledged = 0;
            }
        }
        state.log.push(table);
    }
}

impl Model for Replicas {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let members = (1 << self.nodes) - 1;
        let incarnation = [0; NODES_MAX];
        let in_sync = self.in_sync;
        let table = Table {
            owner: 0,
            epoch: 1,
            continues: 0,
            in_sync,
            decided_at: 1,
            incarnation,
            members,
        };
        let node = |number: usize| Node {
            incarnation: 0,
            version: 1,
            is_leased: true,
            epoch: u8::from(number == 0),
            follows: u8::from(has(in_sync, number)),
            value: 0,
            queued: 0,
            waits_for: if number == 0 { in_sync } else { 0 },
            applied: [Some(0); NODES_MAX],
            unanswered: 0,
            pause: Pause::None,
        };
        let nodes = std::array::from_fn(node);
        let wire = BTreeSet::new();
        vec![State {
            log: vec![table],
            nodes,
            wire,
            writes: 0,
            acknowledged: 0,
            crashes: 0,
            deaths: 0,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for node in 0..self.nodes {
            if state.nodes[node].version < state.version() {
                actions.push(Action::Apply(node));
            }
            if let Some(table) = state.owned(node) {
                self.primary_actions(state, node, table, actions);
            }
            if state.nodes[node].queued != 0 {
                actions.push(Action::Drain(node));
            }
            if state.crashes < self.crashes {
                actions.push(Action::Crash(node));
            }
        }
        for &message in &state.wire {
            match message {
                Message::Content { to, .. } if self.accepts(state, message) => {
                    actions.push(Action::Receive(to, message));
                }
                Message::Applied { by, epoch, value } => {
                    let is_news = |node: &usize| {
                        let this = &state.nodes[*node];
                        *node != by && this.epoch == epoch && this.applied[by] < Some(value)
                    };
                    let receivers = (0..self.nodes).filter(is_news);
                    actions.extend(receivers.map(|node| Action::Receive(node, message)));
                }
                _ => {}
            }
        }
        self.leader_actions(state, actions);
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        let version = state.version() + 1;
        match action {
            Action::Apply(node) => self.apply(&mut state, node),
            Action::Write(node) => Self::write(&mut state, node),
            Action::Reply(node) => state.acknowledge(node),
            Action::Attach(node, to) => self.attach(&mut state, node, to),
            Action::Propose(node, proposal) => self.propose(&mut state, node, proposal),
            Action::Hold(node) => state.nodes[node].pause = Pause::Paused,
            Action::Resume(node) => state.nodes[node].pause = Pause::None,
            Action::Receive(node, message) => self.receive(&mut state, node, message),
            Action::Drain(node) => state.nodes[node].value = take(&mut state.nodes[node].queued),
            Action::Decide(proposal) => {
                state.wire.remove(&proposal);
                state.log.extend(self.decide(last, proposal));
                let former = last.newest().owner;
                if state.newest().owner != former {
                    // A reply that waits at the former owner may leave at any time from now on.
                    state.acknowledge(former);
                }
            }
            Action::Confirm => state.log.push(Table {
                decided_at: version,
                ..state.newest()
            }),
            Action::Crash(node) => {
                state.crashes += 1;
                state.nodes[node] = Node {
                    incarnation: state.nodes[node].incarnation + 1,
                    version: 0,
                    is_leased: false,
                    epoch: 0,
                    follows: 0,
                    value: 0,
                    queued: 0,
                    waits_for: 0,
                    applied: [Some(0); NODES_MAX],
                    unanswered: 0,
                    pause: Pause::None,
                };
            }
            Action::DeclareDead(node) => self.declare_dead(&mut state, node),
            Action::Join(node) => {
                let mut table = state.newest();
                table.members |= 1 << node;
                table.incarnation[node] = state.nodes[node].incarnation;
                state.log.push(table);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "two owners never serve the slot",
                |model: &Replicas, state: &State| {
                    (0..model.nodes).filter(|node| state.serves(*node)).count() < 2
                },
            ),
            Property::always(
                "an acknowledged write is not lost",
                |model: &Replicas, state: &State| {
                    let has_all = |node: usize| state.nodes[node].value >= state.acknowledged;
                    (0..model.nodes).all(|node| !state.serves(node) || has_all(node))
                },
            ),
            // The real stream sends differences, so such a replica would diverge for good.
            Property::always(
                "no replica has a write that its primary lacks",
                |_: &Replicas, state: &State| {
                    let is_ahead = |replica: &Node, primary: &Node| {
                        primary.epoch != 0
                            && replica.follows == primary.epoch
                            && replica.value.max(replica.queued) > primary.value.max(primary.queued)
                    };
                    !state
                        .nodes
                        .iter()
                        .any(|replica| state.nodes.iter().any(|primary| is_ahead(replica, primary)))
                },
            ),
            Property::sometimes(
                "a promoted replica serves an acknowledged write",
                |_: &Replicas, state: &State| {
                    state.deaths > 0
                        && state.acknowledged > 0
                        && state.newest().continues != 0
                        && state.serves(state.newest().owner)
                },
            ),
            Property::sometimes("a hand-over completes", |_: &Replicas, state: &State| {
                state.deaths == 0
                    && state.crashes == 0
                    && state.newest().continues != 0
                    && state.serves(state.newest().owner)
            }),
            Property::sometimes(
                "a lost replica is in sync again",
                |model: &Replicas, state: &State| {
                    let table = state.newest();
                    // The table removes the replica, accepts it as a member, and lists it in sync.
                    model.tables < 4 || state.deaths > 0 && table.epoch == 1 && table.in_sync != 0
                },
            ),
        ]
    }
}
