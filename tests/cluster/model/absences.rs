//! A model of two nodes that pause, crash, stop and return, while a client appends to a list (R6,
//! R13 to R15). The slot table, the leader's placement and the choice of hand-overs are the
//! production code.
//!
//! Simplifications:
//! - Other nodes provide the quorum. The model follows one slot, which has one key.
//! - `leases.rs` covers the leases. Here a running node always has the newest table, and only a
//!   node that does not run is declared dead.
//! - `replicas.rs` covers the replication. Here a write, a copy and a hand-over are one step each.
//!
//! Each exploration is complete within its number of faults.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use larder_base::clock::UnixTime;
use larder_base::lock::Mutex;
use larder_base::slot::Slot;
use larder_cluster_rules::id::{ClusterId, NodeId, NodeProcess};
use larder_cluster_rules::rebalance;
use larder_cluster_rules::slot_table::in_sync::ReplicaChange;
use larder_cluster_rules::slot_table::{
    Member, MembershipState, NewAbsence, SlotRange, SlotTable, TableChange, TableVersion,
};
use stateright::{Model, Property};

const SLOT: u16 = 0;
const NODES: [usize; 2] = [0, 1];
/// Length of the list at the start, plus the number of appends.
const ELEMENTS: u8 = 2;

/// The rules for absent members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// R6: a member that stops stays in sync.
    KeepStoppedCopies,
    /// R6: the primary removes it before the first write.
    RemoveBeforeWrite,
    /// R13: a slot without another copy waits for its member.
    Wait,
    /// R14: a copy replaces the old keys of its target. Otherwise they are merged by key: an old
    /// key stays unless the source has written or deleted it.
    NoMerge,
    /// R14: a node purges its old keys before it serves a slot that starts empty.
    PurgeBeforeServing,
    /// R15: a node stops serving and replicating before it saves its snapshot.
    StopBeforeSnapshot,
    /// R15: only the snapshot of the process that the table lists is valid.
    LastSnapshotOnly,
}

#[derive(Clone, Copy)]
pub struct Absences {
    /// Rule to leave out, to show that it is necessary.
    pub without: Option<Rule>,
    pub replicas: u8,
    /// Largest number of pauses, crashes and stops.
    pub faults: u8,
}

/// A slot table with its digest, by which states are told apart.
#[derive(Clone, Debug, PartialEq)]
struct Table(Arc<SlotTable>, u64);

impl Table {
    /// Replaces the members' versions by their ranks and resets those of the slots, so that
    /// histories with the same outcome lead to one state.
    fn new(mut table: SlotTable) -> Self {
        let mut versions: Vec<&mut TableVersion> = Vec::new();
        for member in &mut table.members {
            versions.push(&mut member.joined_at);
            versions.extend(member.absence.as_mut().map(|absence| &mut absence.version));
        }
        let distinct: BTreeSet<TableVersion> = versions.iter().map(|version| **version).collect();
        for version in versions {
            *version = TableVersion(distinct.range(..=*version).count() as u64);
        }
        table.version = TableVersion(distinct.len() as u64);
        // No proposal is late here, so the versions that refuse late ones make no difference.
        table.size = Default::default();
        table.unplaced_since = table.unplaced_since.and(Some(TableVersion::NONE));
        for range in &mut table.ranges {
            range.decided_at = TableVersion::NONE;
            range.has_lost_keys = false;
            range.epoch = TableVersion::FIRST;
            let is_continued = range.start == SLOT && range.continues != TableVersion::NONE;
            range.continues = TableVersion(u64::from(is_continued));
        }
        let digest = table.digest();
        Self(Arc::new(table), digest)
    }
}

impl Hash for Table {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.1.hash(hasher);
    }
}

/// The result of the leader's placement, by the digest of a table. It visits all slots, and many
/// states share a table.
static PLACED: Mutex<BTreeMap<u64, SlotTable>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Running,
    Paused,
    /// It has begun to save its snapshot.
    Stopped,
    Down,
}

/// The epoch of which keys are a complete copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Epoch {
    Current,
    /// The node has not seen the table that has ended it.
    Earlier,
    /// The keys are old.
    #[default]
    None,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Keys {
    list: Vec<u8>,
    epoch: Epoch,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    phase: Phase,
    incarnation: u64,
    /// The process whose snapshot it has loaded, until it joins.
    predecessor: Option<u64>,
    keys: Keys,
    /// The last snapshot, and the process that has saved it. The model never deletes it.
    snapshot: Option<(u64, Keys)>,
    /// For the check only: it has kept the list, and its wait has not ended. It has missed no
    /// write, and no chance of one unless it has stopped.
    is_holder: bool,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct State {
    table: Table,
    nodes: [Node; 2],
    /// The acknowledged elements since the slot has last started empty.
    list: Vec<u8>,
    appended: u8,
    faults: u8,
    /// The slot has started empty while a node was a holder.
    has_lost_early: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Append,
    Pause(usize),
    Wake(usize),
    Crash(usize),
    AnnounceRestart(usize),
    Stop(usize),
    Start { node: usize, loads: bool },
    Join(usize),
    DeclareAbsent(&'static [usize]),
    EndWait(usize),
    Place,
    Copy,
    HandOver,
}

fn member(node: usize, incarnation: u64) -> Member {
    let process = NodeProcess {
        id: NodeId([node as u8; 20]),
        incarnation,
    };
    let member = Member::new(process, ([10, 0, 0, node as u8], 1).into());
    Member {
        name: node.to_string(),
        has_dir: true,
        ..member
    }
}

impl State {
    fn range(&self) -> SlotRange {
        *self.table.0.range_containing(SLOT).expect("a range")
    }

    fn member(&self, node: usize) -> &Member {
        &self.table.0.members[node]
    }

    fn is_in_sync(&self, node: usize) -> bool {
        self.range().in_sync.contains(&(node as u16))
    }

    fn is_listed(&self, node: usize) -> bool {
        self.member(node).is_present()
            && self.member(node).incarnation == self.nodes[node].incarnation
    }

    fn begin_fault(&mut self, node: usize, phase: Phase) -> Option<()> {
        self.faults = self.faults.checked_sub(1)?;
        (std::mem::replace(&mut self.nodes[node].phase, phase) == Phase::Running).then_some(())
    }

    /// Applies a change, unless the table refuses it.
    fn apply(&mut self, change: &TableChange) -> Option<()> {
        let mut table = SlotTable::clone(&self.table.0);
        table.apply(change).ok()?;
        self.set_table(table);
        Some(())
    }

    fn set_table(&mut self, table: SlotTable) {
        let before = self.range();
        let is_same_epoch = table
            .range_containing(SLOT)
            .is_some_and(|range| range.epoch == before.epoch);
        self.table = Table::new(table);
        if is_same_epoch {
            return;
        }
        for Node { keys, snapshot, .. } in &mut self.nodes {
            let all = snapshot.iter_mut().map(|(_, saved)| saved).chain([keys]);
            for keys in all.filter(|keys| keys.epoch == Epoch::Current) {
                keys.epoch = Epoch::Earlier;
            }
        }
        if self.range().continues == TableVersion::NONE {
            self.has_lost_early |= self.nodes.iter().any(|node| node.is_holder);
            self.list.clear();
        }
    }

    fn place(&mut self) -> Option<()> {
        let Table(table, digest) = &self.table;
        table.unplaced_since?;
        let place = || {
            let mut placed = SlotTable::clone(table);
            placed
                .apply(&TableChange::Place(rebalance::place(table)))
                .expect("the leader's placement");
            placed
        };
        let placed = PLACED.lock().entry(*digest).or_insert_with(place).clone();
        self.set_table(placed);
        Some(())
    }

    fn set_in_sync(&mut self, owner: usize, joins: bool) -> Option<()> {
        let NodeProcess { id, incarnation } = self.member(owner).process();
        let replica = self.member(1 - owner);
        let slots = vec![(SLOT, SLOT)];
        let changes = vec![ReplicaChange {
            replica: replica.id,
            replica_incarnation: replica.incarnation,
            joins,
            slots,
        }];
        self.apply(&TableChange::SetInSync {
            id,
            incarnation,
            changes,
            known: self.table.0.version,
        })
    }
}

impl Absences {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// Whether a node has a lease, and executes commands and replicated writes.
    fn is_working(&self, state: &State, node: usize) -> bool {
        let phase = state.nodes[node].phase;
        let runs = phase == Phase::Running
            || phase == Phase::Stopped && !self.has(Rule::StopBeforeSnapshot);
        runs && state.is_listed(node)
    }

    /// The node that serves the slot.
    fn server(&self, state: &State) -> Option<usize> {
        NODES
            .into_iter()
            .find(|node| usize::from(state.range().owner) == *node && self.is_working(state, *node))
    }

    /// Installs the table at a running node, as `SlotOwnership::install` does.
    fn install(&self, state: &mut State, node: usize) {
        let range = state.range();
        let is_owner = usize::from(range.owner) == node;
        let is_in_sync = state.is_in_sync(node);
        let is_served = state.table.0.owner(SLOT).is_some_and(Member::is_present);
        let is_working = self.is_working(state, node);
        let has_stopped =
            state.member(node).is_restarting() && state.nodes[node].phase == Phase::Stopped;
        let Node {
            phase,
            keys,
            is_holder,
            ..
        } = &mut state.nodes[node];
        let stays = !is_served || has_stopped && keys.epoch == Epoch::Current;
        *is_holder = if is_owner || is_in_sync {
            *is_holder || is_working
        } else {
            *is_holder && stays
        };
        if *phase != Phase::Running {
            return;
        }
        let is_valid = keys.epoch == Epoch::Current
            || keys.epoch == Epoch::Earlier && range.continues != TableVersion::NONE;
        if is_owner && !is_valid && self.has(Rule::PurgeBeforeServing) {
            keys.list.clear();
        }
        keys.epoch = if is_owner || is_in_sync && is_valid {
            Epoch::Current
        } else {
            Epoch::None
        };
    }

    fn append(&self, state: &mut State) -> Option<()> {
        let owner = self.server(state).filter(|_| state.appended < ELEMENTS)?;
        let other = 1 - owner;
        state.appended += 1;
        // A primary has no stream to an absent member.
        if state.is_in_sync(other) && state.member(other).is_present() {
            self.is_working(state, other).then_some(())?;
            state.nodes[other].keys.list.push(state.appended);
        } else {
            state.nodes[other].is_holder = false;
            if state.is_in_sync(other) && self.has(Rule::RemoveBeforeWrite) {
                state.set_in_sync(owner, false)?;
            }
        }
        state.nodes[owner].keys.list.push(state.appended);
        state.list.push(state.appended);
        Some(())
    }

    fn copy(&self, state: &mut State) -> Option<()> {
        let owner = self.server(state)?;
        let other = 1 - owner;
        let is_wanted = self.replicas > 0 || usize::from(state.range().target) == other;
        (is_wanted && !state.is_in_sync(other) && self.is_working(state, other)).then_some(())?;
        let mut keys = state.nodes[owner].keys.clone();
        if keys.list.is_empty() && !self.has(Rule::NoMerge) {
            keys.list = state.nodes[other].keys.list.clone();
        }
        state.nodes[other].keys = keys;
        state.set_in_sync(owner, true)
    }

    fn hand_over(&self, state: &mut State) -> Option<()> {
        let owner = self
            .server(state)
            .filter(|owner| self.is_working(state, 1 - owner))?;
        let hand_overs =
            rebalance::hand_overs(&state.table.0, state.member(owner), &BTreeSet::new());
        let (to, _) = hand_overs
            .iter()
            .find(|(_, slots)| Slot::new(SLOT).is_some_and(|slot| slots.contains(slot)))?;
        let NodeProcess { id, incarnation } = state.member(owner).process();
        let known = state.table.0.version;
        state.apply(&TableChange::HandOver {
            id,
            incarnation,
            to: to.id,
            slots: vec![(SLOT, SLOT)],
            known,
        })
    }

    fn start(&self, state: &mut State, node: usize, loads: bool) -> Option<()> {
        let listed = state.member(node).incarnation;
        let node = &mut state.nodes[node];
        matches!(node.phase, Phase::Stopped | Phase::Down).then_some(())?;
        let snapshot = if loads {
            Some(node.snapshot.clone()?)
        } else {
            None
        };
        node.predecessor = snapshot.as_ref().map(|(saved, _)| {
            if self.has(Rule::LastSnapshotOnly) {
                *saved
            } else {
                listed
            }
        });
        node.keys = snapshot.map(|(_, keys)| keys).unwrap_or_default();
        node.is_holder &= loads;
        node.phase = Phase::Running;
        node.incarnation += 1;
        Some(())
    }

    fn declare_absent(&self, state: &mut State, nodes: &[usize]) -> Option<()> {
        let wait_s = u32::from(self.has(Rule::Wait));
        let absence = |node: &usize| {
            let &Member {
                id,
                joined_at,
                state: membership,
                ..
            } = state.member(*node);
            // Without the rule, a stop counts as a failure, which ends the member's copies.
            let membership = if self.has(Rule::KeepStoppedCopies) {
                membership
            } else {
                MembershipState::Active
            };
            let is_silent = state.member(*node).is_present() && !self.is_working(state, *node);
            is_silent.then_some(NewAbsence {
                id,
                joined_at,
                state: membership,
                since: UnixTime::ZERO,
                wait_s,
                has_failed: true,
            })
        };
        let absences = nodes.iter().map(absence).collect::<Option<_>>()?;
        let mut table = SlotTable::clone(&state.table.0);
        table.apply(&TableChange::SetAbsent(absences)).ok()?;
        // Even then the member has announced its restart, by which the check knows that it holds a
        // snapshot.
        for node in nodes {
            table.members[*node].state = state.member(*node).state;
        }
        state.set_table(table);
        Some(())
    }

    /// Executes an action; `None` if it is not possible.
    fn execute(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Append => self.append(state)?,
            Action::Pause(node) => state.begin_fault(node, Phase::Paused)?,
            Action::Wake(node) => (std::mem::replace(&mut state.nodes[node].phase, Phase::Running)
                == Phase::Paused)
                .then_some(())?,
            Action::Crash(node) => {
                state.begin_fault(node, Phase::Down)?;
                state.nodes[node].keys = Keys::default();
                state.nodes[node].is_holder = false;
            }
            Action::AnnounceRestart(node) => {
                (state.faults > 0 && self.is_working(state, node)).then_some(())?;
                let NodeProcess { id, incarnation } = state.member(node).process();
                state.apply(&TableChange::SetMemberState {
                    id,
                    incarnation,
                    state: MembershipState::Restarting,
                })?
            }
            Action::Stop(node) => {
                state.begin_fault(node, Phase::Stopped)?;
                let node = &mut state.nodes[node];
                node.snapshot = Some((
                    node.predecessor.unwrap_or(node.incarnation),
                    node.keys.clone(),
                ));
            }
            Action::Start { node, loads } => self.start(state, node, loads)?,
            Action::Join(node) => {
                (state.nodes[node].phase == Phase::Running && !state.is_listed(node))
                    .then_some(())?;
                let member = member(node, state.nodes[node].incarnation);
                let change = match state.nodes[node].predecessor.take() {
                    Some(predecessor) => TableChange::Resume {
                        member,
                        predecessor,
                    },
                    None => TableChange::Join(member),
                };
                state.apply(&change)?
            }
            Action::DeclareAbsent(nodes) => self.declare_absent(state, nodes)?,
            Action::EndWait(node) => {
                let absence = state.member(node).absence?.version;
                state.nodes[node].is_holder = false;
                state.apply(&TableChange::EndWait {
                    id: state.member(node).id,
                    absence,
                    forgets: false,
                })?
            }
            Action::Place => state.place()?,
            Action::Copy => self.copy(state)?,
            Action::HandOver => self.hand_over(state)?,
        }
        for node in NODES {
            self.install(state, node);
        }
        Some(())
    }

    /// Whether a node serves the first element after all faults, and the state has this property.
    fn has_kept_the_list(&self, state: &State, is_so: impl Fn(usize) -> bool) -> bool {
        state.faults == 0 && state.list.first() == Some(&1) && self.server(state).is_some_and(is_so)
    }
}

impl Model for Absences {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let node = Node {
            phase: Phase::Running,
            incarnation: 1,
            predecessor: None,
            keys: Keys::default(),
            snapshot: None,
            is_holder: false,
        };
        let mut table = SlotTable::default();
        let members = NODES.map(|node| member(node, 1)).to_vec();
        let bootstrap = TableChange::Bootstrap {
            cluster: ClusterId(1),
            spread: Default::default(),
            members,
            replicas: self.replicas,
        };
        table.apply(&bootstrap).expect("the first change");
        let mut state = State {
            table: Table::new(table),
            nodes: [node.clone(), node],
            list: Vec::new(),
            appended: 0,
            faults: self.faults,
            has_lost_early: false,
        };
        for action in [Action::Place, Action::Append, Action::Copy] {
            self.execute(&mut state, action);
        }
        assert_eq!(
            (self.server(&state), state.is_in_sync(1)),
            (Some(0), self.replicas > 0)
        );
        vec![state]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        actions.extend([
            Action::Append,
            Action::Place,
            Action::Copy,
            Action::HandOver,
        ]);
        actions.extend([&[0][..], &[1], &NODES].map(Action::DeclareAbsent));
        for node in NODES {
            actions.extend([
                Action::Pause(node),
                Action::Wake(node),
                Action::Crash(node),
                Action::Stop(node),
            ]);
            actions.extend([false, true].map(|loads| Action::Start { node, loads }));
            actions.extend([
                Action::AnnounceRestart(node),
                Action::Join(node),
                Action::EndWait(node),
            ]);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        self.execute(&mut next, action)?;
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(
                "the served list is complete, and has no old element",
                |model, state| {
                    model
                        .server(state)
                        .is_none_or(|owner| state.nodes[owner].keys.list == state.list)
                },
            ),
            Property::<Self>::always(
                "a slot starts empty only after the wait, or without a copy",
                |_, state| !state.has_lost_early,
            ),
            Property::<Self>::sometimes(
                "the list survives a restart of both nodes",
                |model, state| {
                    model.has_kept_the_list(state, |_| {
                        state.nodes.iter().all(|node| node.incarnation > 1)
                    })
                },
            ),
            Property::<Self>::sometimes(
                "the list survives an absence of its owner",
                |model, state| {
                    model.has_kept_the_list(state, |owner| {
                        state.nodes[owner].incarnation == 1
                            && state.member(owner).joined_at > state.member(1 - owner).joined_at
                    })
                },
            ),
            Property::<Self>::sometimes(
                "a slot that has started empty migrates back",
                |model, state| {
                    model.server(state) == Some(0)
                        && state.list == [ELEMENTS]
                        && state.range().continues != TableVersion::NONE
                },
            ),
        ]
    }
}
