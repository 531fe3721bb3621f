//! A node that is declared dead while it lives. It serves its keys again if its slots have
//! waited (R13), and never otherwise (R14).

use std::sync::Arc;

use larder::base::clock::BootTime;
use larder::base::slot::{Slot, slot_of};
use larder::cache_policy::eviction_policy::Policy;
use larder::cluster_node::slots::ownership::SlotOwnership;
use larder::cluster_rules::generation::Generation;
use larder::cluster_rules::id::{ClusterId, NodeProcess};
use larder::cluster_rules::slot_table::in_sync::ReplicaChange;
use larder::cluster_rules::slot_table::{Member, SlotTable, TableChange};
use larder::store::keyspace::PendingWork;

use crate::in_process::migration_target::copy_slot;
use crate::in_process::nodes::{
    Node, bootstrapped_table, commit, declare_dead, member, migrate, start_node,
};
use support::client::Client;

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
            NodeProcess {
                id: node.id,
                incarnation: 1,
            },
            ClusterId::default(),
        ));
        node.hub
            .cluster
            .router
            .extend_lease(BootTime::from_nanos(u64::MAX - 1));
        let client = node.connect(false);
        Self {
            node,
            ownership,
            client,
        }
    }

    fn member(&self, number: u8) -> Member {
        member(number, self.node.address.port())
    }

    /// Installs a table and purges all stale keys.
    fn install(&self, table: &SlotTable) {
        self.ownership.install(Arc::new(table.clone()));
        while self.ownership.purge_dirty_some() {}
    }
}

/// Two nodes, and a slot of the first. It has the list `@list`, and the strings `@kept` and
/// `@deleted`.
struct Scene {
    table: SlotTable,
    own: Process,
    other: Process,
    slot: Slot,
    /// Stands for `@` in commands.
    tag: String,
}

impl Scene {
    fn new() -> Self {
        let own = Process::start(0);
        let other = Process::start(1);
        let table = bootstrapped_table(vec![own.member(0), other.member(1)]);
        let is_own = |tag: &String| {
            table
                .owned_slots(own.node.id)
                .contains(slot_of(tag.as_bytes()))
        };
        let tag = (0..)
            .map(|number| format!("{{tag{number}}}"))
            .find(is_own)
            .expect("it owns slots");
        let slot = slot_of(tag.as_bytes());
        let mut scene = Self {
            table,
            own,
            other,
            slot,
            tag,
        };
        scene.install();
        scene.check_own("MSET @kept old @deleted old", "OK");
        scene.check_own("RPUSH @list a b", "2");
        scene
    }

    fn install(&self) {
        self.own.install(&self.table);
        self.other.install(&self.table);
    }

    /// Declares the first node dead. Only the other one hears of it.
    fn declare_dead(&mut self, wait_s: u32) {
        declare_dead(&mut self.table, self.own.node.id, wait_s);
        self.other.install(&self.table);
    }

    /// The first node learns of its death and its return by one table.
    fn rejoin(&mut self) {
        commit(&mut self.table, &TableChange::Join(self.own.member(0)));
        self.install();
    }

    #[track_caller]
    fn check_own(&mut self, line: &str, reply: &str) {
        self.own.client.check(&line.replace('@', &self.tag), reply);
    }

    #[track_caller]
    fn check_other(&mut self, line: &str, reply: &str) {
        self.other
            .client
            .check(&line.replace('@', &self.tag), reply);
    }
}

#[test]
fn slots_answer_with_an_error_until_their_node_returns_with_all_keys() {
    let mut scene = Scene::new();
    scene.declare_dead(10);
    for line in ["GET @kept", "DEL @deleted", "RPUSH @list c"] {
        let reply = scene
            .other
            .client
            .line(&line.replace('@', &scene.tag))
            .to_string();
        assert!(reply.contains("CLUSTERDOWN"), "{line}: {reply}");
    }
    let nodes = scene.other.client.line("CLUSTER NODES").text();
    assert!(
        nodes
            .lines()
            .next()
            .is_some_and(|line| line.contains(" master,fail - ")),
        "{nodes}"
    );
    scene.rejoin();
    scene.check_own("EXISTS @kept @deleted", "2");
    scene.check_own("RPUSH @list c", "3");
}

#[test]
fn an_owner_reports_the_slots_that_start_empty_against_the_table() {
    let mut scene = Scene::new();
    assert!(scene.own.ownership.take_unannounced_losses().is_empty());
    // The table lists the other node as in sync with one slot, of which it has no copy.
    let slots = vec![(scene.slot.number(), scene.slot.number())];
    let changes = vec![ReplicaChange {
        replica: scene.other.node.id,
        replica_incarnation: 1,
        joins: true,
        slots,
    }];
    let known = scene.table.version;
    commit(
        &mut scene.table,
        &TableChange::SetInSync {
            id: scene.own.node.id,
            incarnation: 1,
            changes,
            known,
        },
    );
    scene.install();
    scene.declare_dead(0);
    scene.check_other("EXISTS @kept", "0");
    assert!(
        scene
            .other
            .ownership
            .take_unannounced_losses()
            .iter()
            .eq([scene.slot])
    );
    assert!(scene.other.ownership.take_unannounced_losses().is_empty());
}

#[test]
fn no_key_returns_to_a_slot_that_has_started_empty() {
    for replicas in [0, 1] {
        let mut scene = Scene::new();
        if replicas > 0 {
            commit(&mut scene.table, &TableChange::SetReplicas(replicas));
        }
        scene.declare_dead(0);
        scene.check_other("DEL @deleted", "0");
        scene.check_other("RPUSH @list c", "1");
        scene.rejoin();
        let Scene {
            table,
            own,
            other,
            slot,
            ..
        } = &mut scene;
        copy_slot(
            other.node.id,
            &other.node.hub,
            &own.node.hub,
            &own.ownership,
            *slot,
        );
        migrate(table, &[(slot.number(), slot.number())], own.node.id);
        scene.install();
        scene
            .own
            .ownership
            .serve_logged(&scene.own.ownership.unlogged().all);
        scene.check_own("EXISTS @kept @deleted", "0");
        scene.check_own("LRANGE @list 0 -1", "[\"c\"]");
    }
}

/// Its replicas would keep such a key, and a later DEL would find nothing to log.
#[test]
fn a_new_owner_evicts_no_key_before_its_log_has_begun() {
    let mut scene = Scene::new();
    commit(&mut scene.table, &TableChange::SetReplicas(1));
    scene.install();
    let Scene {
        table,
        own,
        other,
        slot,
        ..
    } = &mut scene;
    copy_slot(
        own.node.id,
        &own.node.hub,
        &other.node.hub,
        &other.ownership,
        *slot,
    );
    migrate(table, &[(slot.number(), slot.number())], other.node.id);
    other.install(table);
    assert!(other.ownership.unlogged().continued.contains(*slot));
    let hub = &other.node.hub;
    let keys_after_eviction = || {
        for shard in 0..hub.keyspace.shards() {
            while hub.keyspace.maintain(shard, hub.clock.wall_ms(), true) != PendingWork::None {}
        }
        let _ = hub
            .keyspace
            .reclaimer(hub.keyspace.shard_map().shard_of(*slot))
            .before_write(0);
        hub.keyspace.slot_len(*slot)
    };
    hub.keyspace.set_policy(Policy::AllkeysLru);
    hub.keyspace.set_limit_bytes(1);
    assert_eq!(keys_after_eviction(), 3);
    other
        .ownership
        .serve_logged(&other.ownership.unlogged().all);
    assert_eq!(keys_after_eviction(), 0);
}

/// The node misses the tables in which another one owns its slots, and gets them back empty.
#[test]
fn no_key_returns_if_the_next_owner_dies_too() {
    let mut scene = Scene::new();
    scene.declare_dead(0);
    scene.check_other("DEL @deleted", "0");
    declare_dead(&mut scene.table, scene.other.node.id, 0);
    scene.rejoin();
    scene.check_own("EXISTS @kept @deleted @list", "0");
}

/// The recovered table may be older than the failover. The changes of the next owner are then
/// unknown.
#[test]
fn no_key_returns_with_a_recovery() {
    let mut scene = Scene::new();
    let table = Box::new(scene.table.clone());
    scene.declare_dead(0);
    scene.install();
    commit(
        &mut scene.table,
        &TableChange::Recover {
            generation: Generation(1),
            table,
        },
    );
    scene.install();
    scene
        .own
        .node
        .hub
        .cluster
        .router
        .extend_lease(BootTime::from_nanos(u64::MAX - 1));
    scene.check_own("EXISTS @kept @deleted @list", "0");
}
