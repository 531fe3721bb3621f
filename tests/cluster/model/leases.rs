//! A model of two nodes that own two slots by leases. Table changes, leases and one slot migration
//! happen in any order. Messages are delayed and lost, clocks differ, the leader changes and a node
//! restarts. The model shows that the lease rules are sufficient, and that each one is necessary.
//!
//! Simplifications:
//! - The log is one list of tables, and the current leader appends to it at once. Raft itself is
//!   not modelled.
//! - A new leader knows the earliest time that the model of the [succession](super::succession)
//!   allows.
//! - A node applies any later table at any time.
//! - Time is counted in ticks. A lease lasts two, and a slow clock may add one. The model of the
//!   [times](super::lease_times) checks the production code for that.
//!
//! Actions without effect are omitted, which reduces the number of states a hundredfold. These are
//! lease requests of a node whose lease began in the current tick, and messages of a migration that
//! no node can know any more.

use std::collections::BTreeSet;

use stateright::{Model, Property};

/// Length of a lease in ticks, counted from its request.
const LEASE: u8 = 2;
/// Largest number of ticks that a slow clock adds to a lease.
const CLOCK_LAG: u8 = 1;
/// Largest number of tables in the log.
const TABLES_MAX: usize = 5;
/// Largest number of writes.
const WRITES_MAX: u8 = 2;

/// The lease rules. The model is checked with all of them, and without each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A node serves a slot only with a valid lease.
    LeaseCheck,
    /// The leader waits for the end of a lease and a margin for its clock before it declares a node
    /// dead (R4).
    Margin,
    /// The holder counts its lease from the time of its request (R1).
    StampAtSend,
    /// A leader confirms its leadership after the request arrived, and only then grants (R2).
    ConfirmedGrant,
    /// A lease comes with the leader's table, which the node applies first (R3).
    TableInGrant,
    /// A new leader assumes that every node has a lease from the last confirmation of an earlier
    /// leader (R4).
    NewLeaderWaits,
    /// A slot that arrives without a migration starts empty, even if old keys are left.
    ClearBeforeServe,
    /// The source pauses a slot before it sends the keys that the migration commits.
    HoldBeforeCommit,
    /// The source resumes a paused slot only when the log says that the migration is cancelled.
    ResumeByLog,
    /// The table names processes: a restarted node owns no slots of its previous process (R8).
    Incarnation,
}

pub struct Leases {
    /// Rule to leave out, to show that it is necessary.
    pub without: Option<Rule>,
    /// Length of a run in ticks of the clock.
    pub ticks: u8,
    /// Largest number of restarts.
    pub restarts: u8,
    pub moves: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Move {
    /// The version that started it.
    id: u8,
    slot: usize,
    from: usize,
}

/// One version of the slot table. Its number is its index in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Table {
    owner: [usize; 2],
    /// The version that assigned each slot to its owner.
    epoch: [u8; 2],
    /// The migration that brought each slot; 0 if the slot arrived empty.
    by_move: [u8; 2],
    moving: Option<Move>,
    /// The process of each node that the table refers to.
    incarnation: [u8; 2],
}

/// The state of a lease request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Renewal {
    None,
    Sent {
        at: u8,
    },
    Arrived {
        at: u8,
        leader: u8,
    },
    /// With the newest version at that time.
    Granted {
        at: u8,
        version: u8,
    },
}

/// The content of a slot on a node, and the epoch to which it belongs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Kept {
    epoch: u8,
    value: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Node {
    incarnation: u8,
    /// The newest version that the node knows; 0 for none.
    version: u8,
    /// The start of its lease.
    lease: Option<u8>,
    renewal: Renewal,
    kept: [Kept; 2],
    /// Keys that a migration has delivered but not committed: the migration's id and the value.
    staged: Option<(u8, u8)>,
    /// The migration for which the node has paused its slot.
    held: Option<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    /// The keys of a slot.
    Keys { id: u8, value: u8 },
    /// The target has all keys of this migration.
    Commit { id: u8 },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    now: u8,
    leader: u8,
    log: Vec<Table>,
    /// The time of the last grant to each node that the current leader knows or assumes.
    granted: [u8; 2],
    /// The latest request that the first leader has granted. Its last confirmation was no earlier.
    confirmed: u8,
    nodes: [Node; 2],
    /// All messages ever sent. Each may arrive at any time, repeatedly, or never.
    wire: BTreeSet<Message>,
    writes: u8,
    /// The last acknowledged write of each slot; 0 after the slot started empty.
    acknowledged: [u8; 2],
    restarts: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Tick,
    NewLeader,
    Request(usize),
    LoseRequest(usize),
    /// The request arrives at the leader with this number, which may have been replaced.
    Arrive(usize, u8),
    Grant(usize),
    Renew(usize),
    Apply(usize, u8),
    Write(usize, usize),
    /// Starts to migrate a slot to the other node.
    BeginMove(usize),
    Hold(usize),
    SendKeys(usize),
    ReceiveKeys(usize, Message),
    ProposeCommit(usize),
    Commit(u8),
    Cancel,
    ResumeByTimeout(usize),
    /// The leader declares a node dead.
    DeclareDead(usize),
    Restart(usize),
    Rejoin(usize),
}

impl Leases {
    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn has_lease(&self, state: &State, node: usize) -> bool {
        let valid = |from: u8| state.now < from + LEASE + CLOCK_LAG;
        !self.keeps(Rule::LeaseCheck) || state.nodes[node].lease.is_some_and(valid)
    }

    fn is_meant(&self, state: &State, table: &Table, node: usize) -> bool {
        !self.keeps(Rule::Incarnation) || table.incarnation[node] == state.nodes[node].incarnation
    }

    /// Whether `node` answers commands for `slot` now.
    fn serves(&self, state: &State, node: usize, slot: usize) -> bool {
        let Some(table) = state.known(node) else {
            return false;
        };
        let holds = |mv: Move| mv.slot == slot && state.nodes[node].held == Some(mv.id);
        table.owner[slot] == node
            && self.is_meant(state, table, node)
            && self.has_lease(state, node)
            && !table.moving.is_some_and(holds)
    }

    /// Time between a grant and the moment when the leader may declare the node dead.
    fn patience(&self) -> u8 {
        LEASE
            + if self.keeps(Rule::Margin) {
                CLOCK_LAG
            } else {
                0
            }
    }

    fn renewal_actions(&self, state: &State, node: usize, actions: &mut Vec<Action>) {
        // A second lease from the same tick would not last longer.
        let is_fresh = self.keeps(Rule::StampAtSend) && state.nodes[node].lease == Some(state.now);
        match state.nodes[node].renewal {
            Renewal::None if state.nodes[node].version > 0 && !is_fresh => {
                actions.push(Action::Request(node))
            }
            Renewal::None => {}
            Renewal::Sent { .. } => {
                actions.extend((0..=state.leader).map(|leader| Action::Arrive(node, leader)));
                actions.push(Action::LoseRequest(node));
            }
            Renewal::Arrived { leader, .. } => {
                let leads = leader == state.leader || !self.keeps(Rule::ConfirmedGrant);
                if leads && self.is_meant(state, state.newest(), node) {
                    actions.push(Action::Grant(node));
                } else {
                    actions.push(Action::LoseRequest(node));
                }
            }
            Renewal::Granted { .. } => actions.push(Action::Renew(node)),
        }
    }

    fn node_actions(&self, state: &State, node: usize, actions: &mut Vec<Action>) {
        let this = &state.nodes[node];
        self.renewal_actions(state, node, actions);
        actions.extend(
            (this.version + 1..=state.version()).map(|version| Action::Apply(node, version)),
        );
        for slot in 0..2 {
            if state.writes < WRITES_MAX && self.serves(state, node, slot) {
                actions.push(Action::Write(node, slot));
            }
        }
        if let Some(mv) = state.known(node).and_then(|table| table.moving) {
            let holds = this.held == Some(mv.id);
            if mv.from == node && !holds && self.serves(state, node, mv.slot) {
                actions.push(Action::Hold(node));
            }
            if mv.from == node && (holds || !self.keeps(Rule::HoldBeforeCommit)) {
                actions.push(Action::SendKeys(node));
            }
            if mv.from == node && holds && !self.keeps(Rule::ResumeByLog) {
                actions.push(Action::ResumeByTimeout(node));
            }
            if mv.from != node {
                let keys = state
                    .wire
                    .iter()
                    .filter(|message| matches!(message, Message::Keys { id, .. } if *id == mv.id));
                actions.extend(keys.map(|&message| Action::ReceiveKeys(node, message)));
                if this.staged.is_some_and(|(id, _)| id == mv.id) {
                    actions.push(Action::ProposeCommit(node));
                }
            }
        }
        if state.restarts < self.restarts {
            actions.push(Action::Restart(node));
        }
    }

    fn leader_actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.leader < 1 {
            actions.push(Action::NewLeader);
        }
        if state.log.len() >= TABLES_MAX {
            return;
        }
        let table = state.newest();
        for node in 0..2 {
            let overdue = state.now >= state.granted[node] + self.patience();
            if overdue && table.owner.contains(&node) {
                actions.push(Action::DeclareDead(node));
            }
            if table.incarnation[node] != state.nodes[node].incarnation {
                actions.push(Action::Rejoin(node));
            }
        }
        match table.moving {
            None if self.moves => actions.extend((0..2).map(Action::BeginMove)),
            None => {}
            Some(mv) => {
                actions.push(Action::Cancel);
                if state.wire.contains(&Message::Commit { id: mv.id }) {
                    actions.push(Action::Commit(mv.id));
                }
            }
        }
    }

    /// Applies a later table. Each new slot has the keys of its migration, or starts empty.
    fn apply(&self, state: &mut State, node: usize, version: u8) {
        let table = state.log[usize::from(version) - 1];
        let this = &mut state.nodes[node];
        this.version = version;
        for slot in 0..2 {
            if table.owner[slot] != node || this.kept[slot].epoch == table.epoch[slot] {
                continue;
            }
            this.kept[slot].epoch = table.epoch[slot];
            match this.staged {
                Some((id, value)) if id == table.by_move[slot] => this.kept[slot].value = value,
                _ if self.keeps(Rule::ClearBeforeServe) => this.kept[slot].value = 0,
                _ => {}
            }
        }
        let current = table.moving.map(|mv| mv.id);
        this.held = this.held.filter(|&id| Some(id) == current);
        this.staged = this.staged.filter(|&(id, _)| Some(id) == current);
    }

    fn renew(&self, state: &mut State, action: Action) {
        let now = state.now;
        match action {
            Action::Request(node) => {
                state.nodes[node].renewal = Renewal::Sent { at: now };
            }
            Action::Arrive(node, leader) => {
                if let Renewal::Sent { at } = state.nodes[node].renewal {
                    state.nodes[node].renewal = Renewal::Arrived { at, leader };
                }
            }
            Action::Grant(node) => {
                if let Renewal::Arrived { at, leader } = state.nodes[node].renewal {
                    state.nodes[node].renewal = Renewal::Granted {
                        at,
                        version: state.version(),
                    };
                    // A replaced leader's record has no effect.
                    if leader == state.leader {
                        state.granted[node] = now;
                    }
                    // The last leader has no successor, so its times would only multiply the
                    // states.
                    if state.leader == 0 {
                        state.confirmed = state.confirmed.max(at);
                    }
                }
            }
            Action::Renew(node) => {
                if let Renewal::Granted { at, version } = state.nodes[node].renewal {
                    if self.keeps(Rule::TableInGrant) && version > state.nodes[node].version {
                        self.apply(state, node, version);
                    }
                    let this = &mut state.nodes[node];
                    let from = if self.keeps(Rule::StampAtSend) {
                        at
                    } else {
                        now
                    };
                    this.lease = this.lease.max(Some(from));
                    this.renewal = Renewal::None;
                }
            }
            _ => {}
        }
    }
}

impl State {
    fn version(&self) -> u8 {
        self.log.len() as u8
    }

    fn newest(&self) -> &Table {
        &self.log[self.log.len() - 1]
    }

    fn known(&self, node: usize) -> Option<&Table> {
        usize::from(self.nodes[node].version)
            .checked_sub(1)
            .map(|index| &self.log[index])
    }

    /// Assigns all slots of `node` to the other one, empty, and cancels their migration.
    fn reassign_slots(&mut self, node: usize) {
        let mut table = *self.newest();
        let version = self.version() + 1;
        for slot in 0..2 {
            if table.owner[slot] == node {
                table.owner[slot] = 1 - node;
                table.epoch[slot] = version;
                table.by_move[slot] = 0;
                self.acknowledged[slot] = 0;
            }
        }
        table.moving = None;
        table.incarnation[node] = self.nodes[node].incarnation;
        self.log.push(table);
    }

    /// Drops messages of past migrations, once no node has or can receive the table of that
    /// migration.
    fn forget_messages(&mut self, may_restart: bool) {
        let current = self.newest().moving.map(|mv| mv.id);
        let first_known = |node: usize| match may_restart {
            true => 0,
            false => usize::from(self.nodes[node].version).saturating_sub(1),
        };
        let may_receive = |id: u8, node: usize| {
            let mut moves = self.log[first_known(node)..]
                .iter()
                .filter_map(|table| table.moving);
            moves.any(|mv| mv.id == id && mv.from != node)
        };
        let mut wire = std::mem::take(&mut self.wire);
        wire.retain(|message| match *message {
            Message::Keys { id, .. } => (0..2).any(|node| may_receive(id, node)),
            Message::Commit { id } => Some(id) == current,
        });
        self.wire = wire;
    }

    fn change(&mut self, change: impl FnOnce(&mut Table, u8)) {
        let mut table = *self.newest();
        change(&mut table, self.version() + 1);
        self.log.push(table);
    }

    fn move_a_slot(&mut self, action: Action) {
        match action {
            Action::BeginMove(slot) => self.change(|table, version| {
                table.moving = Some(Move {
                    id: version,
                    slot,
                    from: table.owner[slot],
                });
            }),
            Action::Hold(node) => {
                self.nodes[node].held = self
                    .known(node)
                    .and_then(|table| table.moving)
                    .map(|mv| mv.id);
            }
            Action::SendKeys(node) => {
                if let Some(mv) = self.known(node).and_then(|table| table.moving) {
                    let value = self.nodes[node].kept[mv.slot].value;
                    self.wire.insert(Message::Keys { id: mv.id, value });
                }
            }
            Action::ReceiveKeys(node, Message::Keys { id, value }) => {
                self.nodes[node].staged = Some((id, value));
            }
            Action::ProposeCommit(node) => {
                if let Some((id, _)) = self.nodes[node].staged {
                    self.wire.insert(Message::Commit { id });
                }
            }
            Action::Commit(_) => self.change(|table, version| {
                if let Some(mv) = table.moving.take() {
                    table.owner[mv.slot] = 1 - mv.from;
                    table.epoch[mv.slot] = version;
                    table.by_move[mv.slot] = mv.id;
                }
            }),
            Action::Cancel => self.change(|table, _| table.moving = None),
            Action::ResumeByTimeout(node) => self.nodes[node].held = None,
            _ => {}
        }
    }
}

impl Model for Leases {
    type State = State;
    type Action = Action;

    /// Node 0 owns both slots, and both nodes have new leases.
    fn init_states(&self) -> Vec<State> {
        let table = Table {
            owner: [0, 0],
            epoch: [1, 1],
            by_move: [0, 0],
            moving: None,
            incarnation: [0, 0],
        };
        let node = Node {
            incarnation: 0,
            version: 1,
            lease: Some(0),
            renewal: Renewal::None,
            kept: [Kept::default(); 2],
            staged: None,
            held: None,
        };
        let mut owner = node;
        owner.kept = [Kept { epoch: 1, value: 0 }; 2];
        vec![State {
            now: 0,
            leader: 0,
            log: vec![table],
            granted: [0, 0],
            confirmed: 0,
            nodes: [owner, node],
            wire: BTreeSet::new(),
            writes: 0,
            acknowledged: [0, 0],
            restarts: 0,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.now < self.ticks {
            actions.push(Action::Tick);
        }
        for node in 0..2 {
            self.node_actions(state, node, actions);
        }
        self.leader_actions(state, actions);
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Tick => state.now += 1,
            Action::NewLeader => {
                state.leader += 1;
                let confirmed = std::mem::take(&mut state.confirmed);
                state.granted = if self.keeps(Rule::NewLeaderWaits) {
                    [confirmed; 2]
                } else {
                    [0; 2]
                };
            }
            Action::LoseRequest(node) => state.nodes[node].renewal = Renewal::None,
            Action::Apply(node, version) => self.apply(&mut state, node, version),
            Action::Write(node, slot) => {
                state.writes += 1;
                state.nodes[node].kept[slot].value = state.writes;
                state.acknowledged[slot] = state.writes;
            }
            Action::DeclareDead(node) | Action::Rejoin(node) => state.reassign_slots(node),
            Action::Restart(node) => {
                state.restarts += 1;
                state.nodes[node] = Node {
                    incarnation: state.nodes[node].incarnation + 1,
                    version: 0,
                    lease: None,
                    renewal: Renewal::None,
                    kept: [Kept::default(); 2],
                    staged: None,
                    held: None,
                };
            }
            Action::Request(_) | Action::Arrive(..) | Action::Grant(_) | Action::Renew(_) => {
                self.renew(&mut state, action);
            }
            _ => state.move_a_slot(action),
        }
        let may_restart = state.restarts < self.restarts;
        state.forget_messages(may_restart);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "never two owners serve one slot",
                |model: &Leases, state: &State| {
                    (0..2).all(|slot| !(0..2).all(|node| model.serves(state, node, slot)))
                },
            ),
            Property::always(
                "no read is older than what was acknowledged",
                |model: &Leases, state: &State| {
                    (0..2).all(|node| {
                        (0..2).all(|slot| {
                            let value = state.nodes[node].kept[slot].value;
                            !model.serves(state, node, slot) || value == state.acknowledged[slot]
                        })
                    })
                },
            ),
            Property::sometimes(
                "a survivor serves what it was given",
                |model: &Leases, state: &State| {
                    let is_given = state.newest().epoch[0] > 1 && state.newest().by_move[0] == 0;
                    // In a shorter run no lease expires.
                    model.ticks < LEASE + CLOCK_LAG || model.serves(state, 1, 0) && is_given
                },
            ),
            Property::sometimes(
                "a move brings a slot's value",
                |model: &Leases, state: &State| {
                    let is_moved = state.newest().by_move[0] > 0 && state.acknowledged[0] > 0;
                    !model.moves || model.serves(state, 1, 0) && is_moved
                },
            ),
        ]
    }
}
