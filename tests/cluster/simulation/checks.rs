//! Invariants of every step, and the conditions of a healthy cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder::base::slot::{SLOT_COUNT, slot_of};
use larder::cluster::id::{ClusterId, NodeId};
use larder::cluster::slot_set::SlotSet;
use larder::cluster::slot_table::{SlotTable, TableVersion};
use larder::hub::replication::WritePosition;
use larder::peer::node::Node;
use larder::peer::raft::RaftStatus;

use crate::host::Host;

/// Everything observed so far.
#[derive(Default)]
pub struct Seen {
    /// The digest of every version of the slot table.
    digests: BTreeMap<TableVersion, u64>,
    /// All clusters that any node has ever belonged to.
    clusters: Vec<ClusterId>,
    /// The last table of each node.
    shown: BTreeMap<String, Arc<SlotTable>>,
    newest: Arc<SlotTable>,
    /// The processes in the newest table.
    processes: BTreeSet<(NodeId, u64)>,
    /// Processes that left after they had migrated all their keys.
    left: BTreeSet<(NodeId, u64)>,
    /// Number of processes that left the table in another way, with their keys.
    pub deaths: u64,
}

impl Seen {
    /// Checks the invariants between two steps.
    pub fn look(&mut self, hosts: &[Host]) {
        let mut served: Vec<(&Host, SlotSet)> = Vec::new();
        for host in hosts {
            let Some(node) = host.node() else { continue };
            let diverged = node.hub().cluster.counters.diverged_slots.load(Ordering::Relaxed);
            assert_eq!(diverged, 0, "S2: a replica of {} has diverged", host.name);
            if node.local().has_left() {
                self.left.insert((node.id(), node.incarnation()));
            }
            let table = node.ownership().table();
            let before = self.shown.insert(host.name.clone(), Arc::clone(&table));
            if before.is_none_or(|before| !Arc::ptr_eq(&before, &table)) {
                self.take(&table);
            }
            let Some(own) = host.served() else { continue };
            for (other, slots) in &served {
                assert!(!own.intersects(slots), "S1: {} and {} serve the same slots", host.name, other.name);
            }
            served.push((host, own));
        }
    }

    fn take(&mut self, table: &Arc<SlotTable>) {
        if !table.cluster.is_bootstrapped() {
            return;
        }
        let digest = table.digest();
        let known = *self.digests.entry(table.full_version()).or_insert(digest);
        assert_eq!(known, digest, "S5: two tables of version {:?}", table.full_version());
        if !self.clusters.contains(&table.cluster) {
            self.clusters.push(table.cluster);
        }
        assert!(self.clusters.len() < 2, "S8: two clusters: {:?}", self.clusters);
        if table.full_version() > self.newest.full_version() {
            self.newest = Arc::clone(table);
            let processes: BTreeSet<_> =
                table.members.iter().map(|member| (member.id, member.incarnation)).collect();
            let gone = self.processes.difference(&processes);
            self.deaths += gone.filter(|process| !self.left.contains(process)).count() as u64;
            self.processes = processes;
        }
    }

    /// Checks S2 for a key: once no reply would wait for its last write, all in-sync replicas have that write.
    /// Returns the value then.
    pub fn replicated_value(&self, hosts: &[Host], key: &str) -> Option<Option<u64>> {
        let slot = slot_of(key.as_bytes());
        let nodes = hosts.iter().filter_map(Host::node);
        let serves = |node: &Arc<Node>| {
            let router = &node.hub().cluster.router;
            router.serves(slot) && router.is_leased(node.clock().boot_ns())
        };
        let primary = nodes.clone().find(serves)?;
        let hub = primary.hub();
        let shard_map = primary.hub().keyspace.shard_map();
        let shard = shard_map.shard_of(slot);
        let block = hub.keyspace.lock(shard).last_change(shard_map.slot_in_shard(slot)).unwrap_or(0);
        let mut writes = vec![WritePosition { slot: Some(slot), shard: shard as u8, block }];
        hub.replication.drop_applied(&mut writes);
        if hub.replication.is_active() && !writes.is_empty() {
            return None;
        }
        let value = |node: &Node| -> Option<u64> {
            let key = node.hub().keyspace.shard_map().key(key.as_bytes());
            node.hub().keyspace.with_slot(slot, |db, _| {
                db.peek(&key)
                    .map(|found| String::from_utf8_lossy(db.string(found)).parse().expect("a number"))
            })
        };
        let is_in_sync = |node: &Arc<Node>| {
            self.newest
                .in_sync(slot.number())
                .any(|member| (member.id, member.incarnation) == (node.id(), node.incarnation()))
        };
        for replica in nodes.filter(is_in_sync) {
            assert_eq!(
                value(&replica),
                value(&primary),
                "S2: {key} of {} on {} at version {}",
                primary.id().short(),
                replica.id().short(),
                self.newest.version
            );
        }
        Some(value(&primary))
    }

    /// The newest table that any node has shown.
    pub fn newest(&self) -> &Arc<SlotTable> {
        &self.newest
    }

    /// The first condition that a healthy cluster would meet and this one does not.
    pub fn missing(&self, hosts: &[Host]) -> Option<String> {
        let nodes: Vec<_> = hosts.iter().filter(|host| host.is_up()).map(Host::node).collect();
        let Some(nodes) = nodes.into_iter().collect::<Option<Vec<_>>>() else {
            return Some("a node has not started".to_owned());
        };
        let table = &self.newest;
        let ids: BTreeSet<NodeId> = nodes.iter().map(|node| node.id()).collect();
        let members: BTreeSet<NodeId> = table.members.iter().map(|member| member.id).collect();
        if ids != members {
            let outside = nodes.iter().filter(|node| !members.contains(&node.id()));
            let states: Vec<String> = outside.map(|node| describe(node)).collect();
            return Some(format!(
                "of {} nodes {} are members; outside: {states:?}",
                ids.len(),
                members.len()
            ));
        }
        if !table.migrations.is_empty() || table.owners() != table.target_owners() {
            let sources = nodes.iter().map(|node| {
                let status = node.consensus().status().borrow().clone();
                format!(
                    "{} at {} sends {:?} receives {:?}, leader {:?} or {:?}, of {status:?}",
                    node.id().short(),
                    node.hub().clock.wall_ms(),
                    node.exports().progress(),
                    node.receiver().imports().progress(),
                    node.tables().probable_leader().map(|id| id.short()),
                    node.tables().leader_hint().leader().map(|id| id.short()),
                )
            });
            let sources: Vec<String> = sources.collect();
            return Some(format!(
                "slots are misplaced; migrations {:?}; nodes {sources:#?}",
                table.migrations
            ));
        }
        if table.under_replicated() > 0 {
            return Some(format!("{} slots lack replicas", table.under_replicated()));
        }
        let statuses = nodes.iter().map(|node| node.consensus().status().borrow().clone());
        let leading: Vec<RaftStatus> = statuses.filter(|status| status.is_leader).collect();
        if leading.len() != 1 || leading[0].is_joint {
            return Some(format!("there is no single leader with stable voters: {leading:?}"));
        }
        let mut served = 0;
        for node in &nodes {
            let stamp = node.ownership().table().full_version();
            if stamp != table.full_version() {
                return Some(format!(
                    "{} is at version {stamp:?} of {:?}",
                    node.id().short(),
                    table.full_version()
                ));
            }
            let routes = &node.hub().cluster.router;
            if !routes.is_leased(node.clock().boot_ns()) {
                return Some(format!("{} has no lease: {}", node.id().short(), node.local().status_reason()));
            }
            served += routes.served().len();
        }
        (served != SLOT_COUNT).then(|| format!("{served} slots are served"))
    }
}

/// The state of a node that is not a member.
fn describe(node: &Node) -> String {
    let status = node.hub().cluster.status();
    let peers = status.peers.iter().filter(|peer| peer.alive).count();
    let table = node.ownership().table();
    format!(
        "{} {} ({}), sees {peers}, leader {:?}, knows {:?} of {}",
        node.id().short(),
        status.state.name(),
        node.local().status_reason(),
        status.leader.map(|leader| leader.short()),
        table.full_version(),
        table.cluster
    )
}
