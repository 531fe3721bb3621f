//! A model of two nodes that own one slot in turn. A node is declared dead while it lives, and keeps its memory.
//! When it returns, the slot migrates back onto its old copy. The model shows that the rules for such copies are
//! sufficient, and that each one is necessary.
//!
//! Simplifications:
//! - The slot has one key. Each write stores a greater value.
//! - `leases.rs` covers the leases. Here a node without a lease gets one together with the newest table.
//! - A node installs only the newest table, at any time.
//! - A migration sends the key once while clients write, and again after the pause if it has changed since.
//!
//! Each exploration is complete within its bounds: [`Returns`], and one deletion or eviction.

use std::collections::BTreeSet;

use stateright::{Model, Property};

/// The rules for copies of absent nodes. The interim owner is the node that owns the slot after the absent one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The interim owner records the names of keys that it removes.
    RecordRemovals,
    /// It records the absent keys that clients delete, too.
    RecordMissedDeletes,
    /// The record begins before the first command.
    RecordBeforeServing,
    /// The record is the same after a cancelled migration, with the removals of that time.
    RecordOutlivesMigration,
    /// A migration completes a copy only if the record is complete. Otherwise it replaces the copy.
    ReplaceWithoutRecord,
    /// A copy is valid for one interim owner. A second failover ends it.
    OneOwnerSince,
    /// A copy is valid for one process of the interim owner. A restart ends it (R8).
    OneProcessSince,
    /// A node purges an outdated copy before an import begins, and never during the import.
    PurgeBeforeImport,
    /// The source pauses a slot before it sends the last changes.
    PauseBeforeCommit,
}

pub struct Returns {
    /// Rule to leave out, to show that it is necessary.
    pub without: Option<Rule>,
    /// Largest number of versions of the slot table.
    pub tables: u8,
    /// Largest number of writes, including the one before the start.
    pub writes: u8,
    pub restarts: u8,
}

/// Keys that a node had when it was declared dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct OldCopy {
    node: usize,
    incarnation: u8,
    epoch: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Migration {
    /// The version that started it.
    id: u8,
    source: usize,
}

/// One version of the slot table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Table {
    owner: Option<usize>,
    /// The version that assigned the slot to its owner.
    epoch: u8,
    /// The migration that brought the slot; 0 if the slot arrived without one.
    by_migration: u8,
    old_copy: Option<OldCopy>,
    migration: Option<Migration>,
    /// The process of each node that the table refers to.
    incarnation: [u8; 2],
    is_member: [bool; 2],
}

impl Table {
    /// Epoch of the keys that a process may keep without owning the slot.
    fn kept_epoch(&self, node: usize, incarnation: u8) -> Option<u8> {
        let copy = self.old_copy.filter(|copy| (copy.node, copy.incarnation) == (node, incarnation));
        copy.map(|copy| copy.epoch)
    }

    /// Id of the running migration; 0 for none.
    fn migration_id(&self) -> u8 {
        self.migration.map_or(0, |migration| migration.id)
    }
}

/// Keys that a migration has brought, by its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Import {
    None,
    Receiving(u8),
    Complete(u8),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Node {
    incarnation: u8,
    /// The newest table that the node knows.
    table: Option<Table>,
    has_lease: bool,
    /// The epoch in which the node owns the slot; 0 if it does not.
    epoch: u8,
    /// The epoch of the copy that it keeps; 0 for none.
    kept_epoch: u8,
    /// 0 if the key is absent.
    value: u8,
    /// The record of the interim owner, if it has one: whether the key is in it.
    removals: Option<bool>,
    import: Import,
    /// The migration for which the node has paused the slot; 0 for none.
    paused: u8,
    /// The migration for which it has sent the key; 0 for none.
    sent: u8,
    has_changed_since: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    /// The key's value, or whether the record has it. `completes`: all other keys of the copy are valid.
    Key { id: u8, value: u8, is_removed: bool, completes: bool },
    /// The last message of a migration, with the value if it has changed since the first.
    Change { id: u8, value: Option<u8> },
}

impl Message {
    fn id(self) -> u8 {
        match self {
            Self::Key { id, .. } | Self::Change { id, .. } => id,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    version: u8,
    newest: Table,
    nodes: [Node; 2],
    /// Messages of migrations that a node still knows. Each may arrive at any time, or never.
    wire: BTreeSet<Message>,
    /// The migration whose target has all keys; 0 for none.
    ready: u8,
    writes: u8,
    has_removed: bool,
    /// The value of the last write; 0 after a deletion.
    latest: u8,
    /// The value that the owner must have; 0 if the key may be absent.
    required: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Install(usize),
    Write(usize),
    Delete(usize),
    Evict(usize),
    /// The record has no room for another name, and ends.
    LoseRecord(usize),
    /// The record begins too late, without [`Rule::RecordBeforeServing`].
    BeginRecord(usize),
    Pause(usize),
    SendKey(usize),
    SendChange(usize),
    Receive(usize, Message),
    Restart(usize),
    DeclareDead(usize),
    Join(usize),
    BeginMigration,
    Commit,
    Cancel,
    /// The table forgets an old copy after some time.
    Forget,
}

impl Returns {
    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn client_actions(&self, state: &State, node: usize, actions: &mut Vec<Action>) {
        let this = &state.nodes[node];
        if !state.serves(node) {
            return;
        }
        if state.writes < self.writes {
            actions.push(Action::Write(node));
        }
        if !state.has_removed {
            actions.push(Action::Delete(node));
            if this.value != 0 {
                actions.push(Action::Evict(node));
            }
        }
        if this.removals.is_some() && this.sent == 0 {
            actions.push(Action::LoseRecord(node));
        }
        let has_copy = this.table.is_some_and(|table| table.old_copy.is_some());
        if !self.keeps(Rule::RecordBeforeServing) && has_copy && this.removals.is_none() {
            actions.push(Action::BeginRecord(node));
        }
    }

    fn migration_actions(&self, state: &State, node: usize, actions: &mut Vec<Action>) {
        let this = &state.nodes[node];
        let Some((table, migration)) = this.table.and_then(|table| Some((table, table.migration?))) else {
            return;
        };
        if migration.source != node {
            let is_next = |message: &Message| match message {
                Message::Key { id, .. } => *id == migration.id && this.import == Import::None,
                Message::Change { id, .. } => *id == migration.id && this.import == Import::Receiving(*id),
            };
            // Without a lease, a target refuses all messages.
            let received = state.wire.iter().filter(|message| this.has_lease && is_next(message));
            actions.extend(received.map(|&message| Action::Receive(node, message)));
            return;
        }
        if state.serves(node) {
            actions.push(Action::Pause(node));
        }
        if this.epoch == table.epoch {
            if this.sent == 0 {
                actions.push(Action::SendKey(node));
            } else if this.paused != 0 || !self.keeps(Rule::PauseBeforeCommit) {
                actions.push(Action::SendChange(node));
            }
        }
    }

    fn table_actions(&self, state: &State, actions: &mut Vec<Action>) {
        let table = &state.newest;
        if state.version >= self.tables {
            return;
        }
        for node in 0..2 {
            let is_current = table.incarnation[node] == state.nodes[node].incarnation;
            if table.is_member[node] {
                actions.push(Action::DeclareDead(node));
            }
            if !table.is_member[node] || !is_current {
                actions.push(Action::Join(node));
            }
        }
        if table.migration.is_some() {
            actions.push(Action::Cancel);
            if state.ready == table.migration_id() {
                actions.push(Action::Commit);
            }
        } else if table.owner.is_some() && table.is_member == [true; 2] {
            actions.push(Action::BeginMigration);
        }
        if table.old_copy.is_some() {
            actions.push(Action::Forget);
        }
    }

    /// Installs the newest table, and renews the lease with it.
    fn install(&self, state: &mut State, node: usize) {
        let table = state.newest;
        let this = &mut state.nodes[node];
        let is_current = table.incarnation[node] == this.incarnation;
        if table.owner == Some(node) && is_current {
            self.acquire(this, &table);
        } else {
            self.revoke(this, &table, node);
        }
        let id = table.migration_id();
        if !matches!(this.import, Import::Receiving(of) | Import::Complete(of) if of == id) {
            this.import = Import::None;
        }
        this.paused = if this.paused == id { id } else { 0 };
        if this.sent != id {
            this.sent = 0;
            this.has_changed_since = false;
        }
        this.has_lease = table.is_member[node] && is_current;
        this.table = Some(table);
    }

    /// Takes over the slot: with the keys of a migration, with the own keys if no other node has owned the slot
    /// since, or empty.
    fn acquire(&self, this: &mut Node, table: &Table) {
        if this.epoch != table.epoch {
            let is_migrated = table.by_migration != 0 && this.import == Import::Complete(table.by_migration);
            this.removals = None;
            if !is_migrated && this.kept_epoch != table.epoch {
                this.value = 0;
                let records = table.old_copy.is_some() && self.keeps(Rule::RecordBeforeServing);
                this.removals = records.then_some(false);
            }
            this.epoch = table.epoch;
            this.kept_epoch = 0;
        } else if table.old_copy.is_none() {
            this.removals = None;
        }
    }

    /// Keeps the keys as a copy while the table names it, and purges them otherwise.
    fn revoke(&self, this: &mut Node, table: &Table, node: usize) {
        let epoch = this.epoch.max(this.kept_epoch);
        let is_kept = epoch != 0 && table.kept_epoch(node, this.incarnation) == Some(epoch);
        let is_importing = match this.import {
            Import::None => false,
            Import::Receiving(id) | Import::Complete(id) => id == table.migration_id(),
        };
        if !(is_kept || is_importing && self.keeps(Rule::PurgeBeforeImport)) {
            this.value = 0;
        }
        this.kept_epoch = if is_kept { epoch } else { 0 };
        this.epoch = 0;
        this.removals = None;
    }

    /// Removes the key by a command or an eviction. `is_found`: the node has it.
    fn remove(&self, this: &mut Node, is_found: bool) {
        let rule = if is_found { Rule::RecordRemovals } else { Rule::RecordMissedDeletes };
        let is_migrating = this.sent != 0;
        if self.keeps(rule) && (!is_migrating || self.keeps(Rule::RecordOutlivesMigration)) {
            this.removals = this.removals.map(|_| true);
        }
        this.has_changed_since |= is_migrating && (is_found || self.keeps(rule));
        this.value = 0;
    }

    fn send_key(&self, state: &mut State, node: usize) {
        let this = &mut state.nodes[node];
        let Some(table) = this.table else { return };
        let target = 1 - node;
        let has_copy = table.kept_epoch(target, table.incarnation[target]).is_some();
        let has_record = this.removals.is_some() || !self.keeps(Rule::ReplaceWithoutRecord);
        this.sent = table.migration_id();
        state.wire.insert(Message::Key {
            id: this.sent,
            value: this.value,
            is_removed: this.removals == Some(true),
            completes: has_copy && has_record,
        });
        if !self.keeps(Rule::RecordOutlivesMigration) {
            this.removals = this.removals.map(|_| false);
        }
    }

    fn declare_dead(&self, state: &mut State, node: usize) {
        let other = 1 - node;
        state.nodes[node].has_lease = false;
        let is_owner = state.newest.owner == Some(node);
        state.change(|table, version| {
            table.is_member[node] = false;
            table.migration = None;
            if is_owner {
                let copy = OldCopy { node, incarnation: table.incarnation[node], epoch: table.epoch };
                let older = table.old_copy.filter(|_| !self.keeps(Rule::OneOwnerSince));
                table.old_copy = older.or(Some(copy));
                table.owner = table.is_member[other].then_some(other);
                table.epoch = version;
                table.by_migration = 0;
            }
        });
        if is_owner {
            state.required = 0;
        }
    }

    /// Adds a node, or a new process of a member. A slot without an owner continues its epoch if its last owner
    /// returns.
    fn join(&self, state: &mut State, node: usize) {
        let incarnation = state.nodes[node].incarnation;
        state.change(|table, version| {
            let is_new = table.incarnation[node] != incarnation;
            table.is_member[node] = true;
            table.incarnation[node] = incarnation;
            if is_new {
                table.migration = None;
                table.old_copy = table.old_copy.filter(|copy| copy.node != node);
            }
            if is_new && table.owner == Some(node) {
                table.epoch = version;
                table.by_migration = 0;
                table.old_copy = table.old_copy.filter(|_| !self.keeps(Rule::OneProcessSince));
            }
            if table.owner.is_none() {
                table.owner = Some(node);
                table.epoch = version;
                if let Some(epoch) = table.kept_epoch(node, incarnation) {
                    table.epoch = epoch;
                    table.old_copy = None;
                }
            }
        });
    }
}

impl State {
    /// Whether `node` answers commands for the slot now.
    fn serves(&self, node: usize) -> bool {
        let this = &self.nodes[node];
        this.has_lease
            && this.paused == 0
            && this.table.is_some_and(|table| {
                table.owner == Some(node)
                    && table.incarnation[node] == this.incarnation
                    && table.epoch == this.epoch
            })
    }

    /// The key's value at each node that serves the slot.
    fn served_values(&self) -> impl Iterator<Item = u8> + '_ {
        (0..2).filter(move |node| self.serves(*node)).map(move |node| self.nodes[node].value)
    }

    fn change(&mut self, change: impl FnOnce(&mut Table, u8)) {
        self.version += 1;
        change(&mut self.newest, self.version);
    }

    fn receive(&mut self, node: usize, message: Message) {
        let this = &mut self.nodes[node];
        match message {
            Message::Key { id, value, is_removed, completes } => {
                if !completes {
                    this.kept_epoch = 0;
                }
                if value != 0 || is_removed || this.kept_epoch == 0 {
                    this.value = value;
                }
                this.import = Import::Receiving(id);
            }
            Message::Change { id, value } => {
                this.value = value.unwrap_or(this.value);
                this.import = Import::Complete(id);
                self.ready = id;
            }
        }
    }

    /// Drops messages of migrations that are in no node's slot table.
    fn forget_messages(&mut self) {
        let known = self.nodes.iter().filter_map(|node| node.table).chain([self.newest]);
        let ids: Vec<u8> = known.map(|table| table.migration_id()).collect();
        self.wire.retain(|message| ids.contains(&message.id()));
        if self.ready != self.newest.migration_id() {
            self.ready = 0;
        }
    }
}

impl Model for Returns {
    type State = State;
    type Action = Action;

    /// Node 0 owns the slot with the first value.
    fn init_states(&self) -> Vec<State> {
        let table = Table {
            owner: Some(0),
            epoch: 1,
            by_migration: 0,
            old_copy: None,
            migration: None,
            incarnation: [0; 2],
            is_member: [true; 2],
        };
        let node = Node { table: Some(table), has_lease: true, ..new_process(0) };
        vec![State {
            version: 1,
            newest: table,
            nodes: [Node { epoch: 1, value: 1, ..node }, node],
            wire: BTreeSet::new(),
            ready: 0,
            writes: 1,
            has_removed: false,
            latest: 1,
            required: 1,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let restarts: u8 = state.nodes.iter().map(|node| node.incarnation).sum();
        for node in 0..2 {
            if state.nodes[node].table != Some(state.newest) {
                actions.push(Action::Install(node));
            }
            if restarts < self.restarts {
                actions.push(Action::Restart(node));
            }
            self.client_actions(state, node, actions);
            self.migration_actions(state, node, actions);
        }
        self.table_actions(state, actions);
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Install(node) => self.install(&mut state, node),
            Action::Write(node) => {
                state.writes += 1;
                state.latest = state.writes;
                state.required = state.writes;
                let this = &mut state.nodes[node];
                this.value = state.writes;
                this.has_changed_since |= this.sent != 0;
            }
            Action::Delete(node) | Action::Evict(node) => {
                if matches!(action, Action::Delete(_)) {
                    state.latest = 0;
                }
                state.has_removed = true;
                state.required = 0;
                let is_found = state.nodes[node].value != 0;
                self.remove(&mut state.nodes[node], is_found);
            }
            Action::LoseRecord(node) => state.nodes[node].removals = None,
            Action::BeginRecord(node) => state.nodes[node].removals = Some(false),
            Action::Pause(node) => {
                let table = state.nodes[node].table;
                state.nodes[node].paused = table.map_or(0, |table| table.migration_id());
            }
            Action::SendKey(node) => self.send_key(&mut state, node),
            Action::SendChange(node) => {
                let Node { sent: id, value, has_changed_since, .. } = state.nodes[node];
                state.wire.insert(Message::Change { id, value: has_changed_since.then_some(value) });
            }
            Action::Receive(node, message) => state.receive(node, message),
            Action::Restart(node) => {
                state.nodes[node] = new_process(state.nodes[node].incarnation + 1);
                state.required = 0;
            }
            Action::DeclareDead(node) => self.declare_dead(&mut state, node),
            Action::Join(node) => self.join(&mut state, node),
            Action::BeginMigration => state.change(|table, version| {
                table.migration = table.owner.map(|source| Migration { id: version, source });
            }),
            Action::Commit => state.change(|table, version| {
                if let Some(Migration { id, source }) = table.migration.take() {
                    table.owner = Some(1 - source);
                    table.epoch = version;
                    table.by_migration = id;
                    table.old_copy = None;
                }
            }),
            Action::Cancel => state.change(|table, _| table.migration = None),
            Action::Forget => state.change(|table, _| table.old_copy = None),
        }
        state.forget_messages();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("never two nodes serve the slot", |_: &Returns, state: &State| {
                state.served_values().count() <= 1
            }),
            Property::always("no overwritten or deleted value returns", |_: &Returns, state: &State| {
                state.served_values().all(|value| value == 0 || value == state.latest)
            }),
            Property::always("a migration loses no key", |_: &Returns, state: &State| {
                state.served_values().all(|value| state.required == 0 || value == state.required)
            }),
            Property::sometimes(
                "a node has its old value after a migration",
                |_: &Returns, state: &State| {
                    let is_migrated = state.newest.by_migration != 0 && state.required == 0;
                    is_migrated && state.served_values().any(|value| value != 0)
                },
            ),
        ]
    }
}

/// A process without keys.
fn new_process(incarnation: u8) -> Node {
    Node {
        incarnation,
        table: None,
        has_lease: false,
        epoch: 0,
        kept_epoch: 0,
        value: 0,
        removals: None,
        import: Import::None,
        paused: 0,
        sent: 0,
        has_changed_since: false,
    }
}
