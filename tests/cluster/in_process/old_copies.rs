//! A node that is declared dead while it lives. It returns with its keys, except those that the interim owner
//! has changed.

use std::sync::Arc;

use larder::base::slot::{Slot, slot_of};
use larder::cluster::generation::Generation;
use larder::cluster::id::{ClusterId, NodeProcess};
use larder::cluster::slot_set::SlotSet;
use larder::cluster::slot_table::{Member, SlotTable, TableChange};
use larder::peer::slots::ownership::SlotOwnership;

use crate::migration_target::copy_slot;
use crate::nodes::{Node, bootstrapped_table, member, start_node};
use crate::support::client::Client;
use crate::support::server::wait_until;

/// A node that follows slot tables as in production. The test migrates its slots.
struct Process {
    node: Node,
    ownership: Arc<SlotOwnership>,
    client: Client,
}

impl Process {
    fn start(number: u8) -> Self {
        let node = start_node(number);
        let ownership = Arc::new(SlotOwnership::new(
            Arc::clone(&node.hub),
            NodeProcess { id: node.id, incarnation: 1 },
            ClusterId::default(),
        ));
        node.hub.cluster.router.extend_lease(u64::MAX - 1);
        let client = node.connect(false);
        Self { node, ownership, client }
    }

    fn member(&self, number: u8) -> Member {
        member(number, self.node.address.port())
    }

    /// Installs a table and purges all stale keys.
    fn install(&self, table: &SlotTable) {
        self.ownership.install(Arc::new(table.clone()));
        while self.ownership.purge_dirty_some() {}
    }

    /// Sends a slot to the target of a migration.
    fn send(&self, target: &Self, slot: Slot) {
        copy_slot(self.node.id, &self.node.hub, &target.node.hub, &target.ownership, slot);
    }
}

/// Two nodes, and a slot of the first. Its keys are `{tag}kept`, `{tag}deleted` and so on, all with value `old`.
struct Scene {
    table: SlotTable,
    own: Process,
    other: Process,
    slot: Slot,
    tag: String,
}

const KEYS: [&str; 6] = ["kept", "awaited", "deleted", "overwritten", "expired", "deleted later"];

impl Scene {
    fn new() -> Self {
        let own = Process::start(0);
        let other = Process::start(1);
        let table = bootstrapped_table(vec![own.member(0), other.member(1)]);
        let is_own = |tag: &String| {
            let owner = table.owner(slot_of(tag.as_bytes()).number());
            owner.is_some_and(|owner| owner.id == own.node.id)
        };
        let tag = (0..).map(|number| format!("tag{number}")).find(is_own).expect("it owns slots");
        let slot = slot_of(tag.as_bytes());
        let mut scene = Self { table, own, other, slot, tag };
        scene.own.install(&scene.table);
        scene.other.install(&scene.table);
        for key in KEYS {
            let key = scene.key(key);
            assert_eq!(scene.own.client.cmd(&["SET", &key, "old"]).text(), "OK");
        }
        scene
    }

    fn key(&self, name: &str) -> String {
        format!("{{{}}}{name}", self.tag)
    }

    fn change(&mut self, change: &TableChange) -> u64 {
        self.table.apply(change).expect("a change that fits")
    }

    /// Declares the first node dead. Only the other one hears of it.
    fn declare_dead(&mut self) {
        let id = self.own.node.id;
        self.change(&TableChange::Leave { id, incarnation: 1 });
        self.other.install(&self.table);
    }

    /// Starts to migrate the slot to the first node, which is a member again.
    fn start_return(&mut self) -> u64 {
        let start = self.slot.number();
        let end = self.slot.number();
        let source = self.other.node.id;
        let target = self.own.node.id;
        let id = self.change(&TableChange::StartMigration { start, end, source, target });
        self.own.install(&self.table);
        self.other.install(&self.table);
        id
    }

    /// Migrates the slot to the first node.
    fn return_slot(&mut self) {
        let id = self.start_return();
        self.other.send(&self.own, self.slot);
        self.change(&TableChange::CommitMigration { id });
        self.other.install(&self.table);

        self.own.install(&self.table);
    }

    #[track_caller]
    fn check(&mut self, name: &str, value: &str) {
        let key = self.key(name);
        assert_eq!(self.own.client.cmd(&["GET", &key]).to_string(), value, "{name}");
    }
}

#[test]
fn keys_that_clients_invalidate_without_del_do_not_return() {
    let mut scene = Scene::new();
    let string = "SET @ old";
    let hash = "HSET @ field old";
    let cases = [
        (string, "GETDEL @", 0),
        (string, "EXPIRE @ 0", 0),
        (string, "PEXPIREAT @ 1", 0),
        (string, "GETEX @ PXAT 1", 0),
        (hash, "HGETDEL @ FIELDS 1 field", 0),
        (hash, "HEXPIRE @ 0 FIELDS 1 field", 0),
        (hash, "HGETEX @ PXAT 1 FIELDS 1 field", 0),
        (string, "EXPIRE @ 600", 1),
        (string, "GETEX @ EX 600", 1),
        (hash, "HEXPIRE @ 600 FIELDS 1 field", 1),
        ("RPUSH @ old", "LPOP @", 1),
    ];
    let keys: Vec<String> = (0..cases.len()).map(|number| scene.key(&number.to_string())).collect();
    for (key, (create, ..)) in keys.iter().zip(cases) {
        assert!(!scene.own.client.line(&create.replace('@', key)).is_error());
    }
    scene.declare_dead();
    for (key, (_, line, _)) in keys.iter().zip(cases) {
        assert!(!scene.other.client.line(&line.replace('@', key)).is_error(), "{line}");
    }
    scene.change(&TableChange::Join(scene.own.member(0)));
    scene.return_slot();
    for (key, (_, line, exists)) in keys.iter().zip(cases) {
        assert_eq!(scene.own.client.cmd(&["EXISTS", key]).integer(), exists, "{line}");
    }
}

#[test]
fn a_returned_node_has_all_keys_that_were_not_changed() {
    let mut scene = Scene::new();
    scene.declare_dead();
    let [awaited, deleted, overwritten, expired, later] =
        ["awaited", "deleted", "overwritten", "expired", "deleted later"].map(|name| scene.key(name));
    let client = &mut scene.other.client;
    // The interim owner has none of the keys.
    assert_eq!(client.cmd(&["DEL", &deleted]).integer(), 0);
    assert_eq!(client.cmd(&["SET", &overwritten, "new"]).text(), "OK");
    assert_eq!(client.cmd(&["SET", &expired, "new", "PX", "1"]).text(), "OK");
    let mut waiting = scene.other.node.connect(false);
    waiting.send(&["BLPOP", &awaited, "0"]);
    wait_until("a blocked client", || client.line("INFO clients").text().contains("blocked_clients:1\r\n"));
    // The node learns of its death and its return by one table.
    scene.change(&TableChange::Join(scene.own.member(0)));

    // A first migration is cancelled after all keys were sent.
    let id = scene.start_return();
    scene.other.send(&scene.own, scene.slot);
    scene.own.ownership.release_copies(scene.other.node.id, &SlotSet::default());
    scene.change(&TableChange::CancelMigration { id });
    scene.own.install(&scene.table);
    scene.other.install(&scene.table);
    let client = &mut scene.other.client;
    assert_eq!(client.cmd(&["DEL", &later]).integer(), 0);
    assert_eq!(client.cmd(&["DEL", &overwritten]).integer(), 1);

    scene.return_slot();
    for name in &["kept", "awaited"] {
        scene.check(name, "\"old\"");
    }
    for name in &["deleted", "overwritten", "expired", "deleted later"] {
        scene.check(name, "nil");
    }
    // The returned node is an owner like any other: keys of its next absence return as well.
    let written = scene.key("written");
    assert_eq!(scene.own.client.cmd(&["SET", &written, "later"]).text(), "OK");
    scene.declare_dead();
    scene.change(&TableChange::Join(scene.own.member(0)));
    scene.return_slot();
    scene.check("written", "\"later\"");
    scene.check("kept", "\"old\"");
    scene.check("deleted", "nil");
}

/// FLUSHALL deletes the keys of the absent node, too.
#[test]
fn a_flush_during_the_absence_deletes_all_keys() {
    let mut scene = Scene::new();
    scene.declare_dead();
    let written = scene.key("written");
    scene.other.client.check("FLUSHALL", "OK");
    assert_eq!(scene.other.client.cmd(&["SET", &written, "new"]).text(), "OK");
    scene.change(&TableChange::Join(scene.own.member(0)));
    scene.return_slot();
    for name in &KEYS {
        scene.check(name, "nil");
    }
    scene.check("written", "\"new\"");
}

/// A restarted interim owner does not know the deletions of the process before it.
#[test]
fn a_restart_of_the_interim_owner_ends_the_copy() {
    let mut scene = Scene::new();
    scene.declare_dead();
    let deleted = scene.key("deleted");
    assert_eq!(scene.other.client.cmd(&["DEL", &deleted]).integer(), 0);
    let restarted = Member { incarnation: 2, ..scene.other.member(1) };
    scene.change(&TableChange::Join(restarted));
    scene.change(&TableChange::Join(scene.own.member(0)));
    scene.return_slot();
    for name in &KEYS {
        scene.check(name, "nil");
    }
}

/// The recovered table may be older than the failover. The changes of the interim owner are then unknown.
#[test]
fn a_recovery_ends_the_copy() {
    let mut scene = Scene::new();
    let table = Box::new(scene.table.clone());
    scene.declare_dead();
    scene.own.install(&scene.table);
    scene.change(&TableChange::Recover { generation: Generation(1), table });
    scene.own.install(&scene.table);
    scene.own.node.hub.cluster.router.extend_lease(u64::MAX - 1);
    for name in &KEYS {
        scene.check(name, "nil");
    }
}
