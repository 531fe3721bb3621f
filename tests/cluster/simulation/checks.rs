//! Invariants of every step, and the conditions of a healthy cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder::base::slot::{SLOT_COUNT, Slot, slot_of};
use larder::cluster_node::node::Node;
use larder::cluster_rules::id::{ClusterId, NodeId, NodeProcess};
use larder::cluster_rules::slot_set::SlotSet;
use larder::cluster_rules::slot_table::{FullVersion, SlotRange, SlotTable, TableVersion};
use larder::hub::replication::WritePosition;
use larder::raft::RaftStatus;
use larder::store::db::Db;
use larder::store::index::ScanPosition;
use larder::store::replication::digest::{CopyRepair, SlotChecksum};

use crate::current_copies::CurrentCopies;
use crate::host::Host;

/// Everything observed so far.
#[derive(Default)]
pub struct Seen {
    /// The digest of every version of the slot table.
    digests: BTreeMap<FullVersion, u64>,
    /// All clusters that any node has ever belonged to.
    clusters: Vec<ClusterId>,
    /// The last table of each node.
    shown: BTreeMap<String, Arc<SlotTable>>,
    newest: Arc<SlotTable>,
    /// Processes that have left after they had given all their slots away.
    left: BTreeSet<NodeProcess>,
    /// Number of times that a process has ceased to be a present member in another way.
    pub deaths: u64,
    /// For each slot, the number of times that it has started empty after it had an owner.
    empty_starts: BTreeMap<Slot, u64>,
    /// The account for S11, if the script reports its writes and faults to it.
    pub copies: Option<CurrentCopies>,
    /// Whether the nodes are full, so that copies may lack keys, and slots may lack copies.
    pub are_nodes_full: bool,
}

impl Seen {
    /// Checks the invariants between two steps.
    pub fn look(&mut self, hosts: &[Host]) {
        let mut served: Vec<(&Host, SlotSet)> = Vec::new();
        for host in hosts {
            let Some(node) = host.node() else { continue };
            let diverged = node
                .hub()
                .cluster
                .counters
                .diverged_slots
                .load(Ordering::Relaxed);
            assert_eq!(diverged, 0, "S2: a replica of {} has diverged", host.name);
            if node.local().has_left() && !node.hub().cluster.router.is_stopped() {
                self.left.insert(node.process());
            }
            let table = node.ownership().table();
            let before = self.shown.insert(host.name.clone(), Arc::clone(&table));
            if before.is_none_or(|before| !Arc::ptr_eq(&before, &table)) {
                self.take(&table, hosts);
            }
            let Some(own) = host.served() else { continue };
            for (other, slots) in &served {
                assert!(
                    !own.intersects(slots),
                    "S1: {} and {} serve the same slots",
                    host.name,
                    other.name
                );
            }
            served.push((host, own));
        }
    }

    fn take(&mut self, table: &Arc<SlotTable>, hosts: &[Host]) {
        if !table.cluster.is_bootstrapped() {
            return;
        }
        let digest = table.digest();
        let known = *self.digests.entry(table.full_version()).or_insert(digest);
        assert_eq!(
            known,
            digest,
            "S3: two tables of version {:?}",
            table.full_version()
        );
        if !self.clusters.contains(&table.cluster) {
            self.clusters.push(table.cluster);
        }
        assert!(
            self.clusters.len() < 2,
            "S6: two clusters: {:?}",
            self.clusters
        );
        if table.full_version() > self.newest.full_version() {
            let before = std::mem::replace(&mut self.newest, Arc::clone(table));
            let gone = before.present().map(|member| member.process());
            let gone = gone.filter(|process| {
                table
                    .current_member(process.id, process.incarnation)
                    .is_none()
            });
            self.deaths += gone.filter(|process| !self.left.contains(process)).count() as u64;
            let is_recovery = table.generation != before.generation;
            if let Some(copies) = &mut self.copies {
                copies.follow(&before, table, hosts);
            }
            let is_new = |range: &&SlotRange| {
                range.continues == TableVersion::NONE
                    && (range.epoch > before.version || is_recovery)
            };
            for range in table.ranges.iter().filter(is_new) {
                let earlier = before
                    .ranges
                    .iter()
                    .filter(|old| old.start <= range.end && range.start <= old.end);
                for old in earlier
                    .filter(|old| old.epoch != TableVersion::NONE && old.epoch != range.epoch)
                {
                    assert!(
                        is_recovery || !may_return(&before, old, hosts),
                        "S5: {old:?} has started empty"
                    );
                    for slot in
                        (old.start.max(range.start)..=old.end.min(range.end)).filter_map(Slot::new)
                    {
                        *self.empty_starts.entry(slot).or_default() += 1;
                    }
                }
            }
        }
    }

    /// Number of times that a slot has started empty after it had an owner.
    pub fn empty_starts(&self, slot: Slot) -> u64 {
        self.empty_starts.get(&slot).copied().unwrap_or(0)
    }

    /// Checks S2 for a key: once no reply would wait for its last write, all in-sync replicas have
    /// that write. Returns the machine of its primary then.
    pub fn replicated_primary<'a>(&self, hosts: &'a [Host], key: &str) -> Option<&'a Host> {
        self.replicated_primary_of(hosts, slot_of(key.as_bytes()))
    }

    /// As [`Seen::replicated_primary`], for a slot of any database.
    pub fn replicated_primary_of<'a>(&self, hosts: &'a [Host], slot: Slot) -> Option<&'a Host> {
        let host = hosts
            .iter()
            .find(|host| host.served().is_some_and(|served| served.contains(slot)))?;
        let primary = host.node()?;
        let hub = primary.hub();
        let shard_map = primary.hub().keyspace.shard_map();
        let shard = shard_map.shard_of(slot);
        let changeset = hub
            .keyspace
            .lock(shard)
            .last_change(shard_map.slot_in_shard(slot))
            .unwrap_or_default();
        let mut writes = vec![WritePosition {
            slot: Some(slot),
            shard: shard as u8,
            changeset,
        }];
        hub.replication.drop_applied(&mut writes);
        if hub.replication.is_active() && !writes.is_empty() {
            return None;
        }
        // A detached copy stays in sync although it misses evictions. It must still have each key
        // that its primary has.
        let misses_evictions = self.are_nodes_full && hub.replication.is_detached(slot);
        let has_writes = |replica: &Node| {
            if misses_evictions {
                key_checksums(&primary, slot).is_subset(&key_checksums(replica, slot))
            } else {
                slot_checksum(&primary, slot) == slot_checksum(replica, slot)
            }
        };
        let is_in_sync = |node: &Arc<Node>| {
            self.newest
                .in_sync(slot.number())
                .any(|member| member.process() == node.process())
        };
        let describe = |node: &Node| {
            let view = node.hub().cluster.router.view();
            let range = view
                .table
                .ranges
                .iter()
                .find(|range| slot.number() <= range.end);
            let keys = node.hub().keyspace.slot_len(slot);
            format!(
                "{} ({keys} keys in {range:?} of version {})",
                node.id().short(),
                view.table.version
            )
        };
        for replica in hosts.iter().filter_map(Host::node).filter(is_in_sync) {
            assert!(
                has_writes(&replica)
                    || self.are_nodes_full && replica.hub().keyspace.slot_len(slot) == 0,
                "S2: {slot:?} of {} differs on {} at version {}",
                describe(&primary),
                describe(&replica),
                self.newest.version
            );
        }
        Some(host)
    }

    /// The newest table that any node has shown.
    pub fn newest(&self) -> &Arc<SlotTable> {
        &self.newest
    }

    /// Whether the newest table lists a present member as sick.
    pub fn has_sick_member(&self) -> bool {
        self.newest.present().any(|member| member.is_sick())
    }

    /// The first condition that a healthy cluster would meet and this one does not.
    pub fn missing(&self, hosts: &[Host]) -> Option<String> {
        let nodes: Vec<_> = hosts
            .iter()
            .filter(|host| host.is_up())
            .map(Host::node)
            .collect();
        let Some(nodes) = nodes.into_iter().collect::<Option<Vec<_>>>() else {
            return Some("a node has not started".to_owned());
        };
        let table = &self.newest;
        let ids: BTreeSet<NodeId> = nodes.iter().map(|node| node.id()).collect();
        let members: BTreeSet<NodeId> = table.present().map(|member| member.id).collect();
        if ids != members {
            let outside = nodes.iter().filter(|node| !members.contains(&node.id()));
            let states: Vec<String> = outside.map(|node| describe(node)).collect();
            return Some(format!(
                "of {} nodes {} are members; outside: {states:?}",
                ids.len(),
                members.len()
            ));
        }
        if !table.is_placed() || !table.misplaced_slots().is_empty() {
            return Some(format!(
                "slots are misplaced; migrations {:?} in {table:?}",
                table.migrations()
            ));
        }
        if table.under_replicated() > 0 && !self.are_nodes_full {
            return Some(format!("{} slots lack replicas", table.under_replicated()));
        }
        let statuses = nodes
            .iter()
            .map(|node| node.consensus().status().borrow().clone());
        let leading: Vec<RaftStatus> = statuses.filter(|status| status.is_leader).collect();
        if leading.len() != 1 || leading[0].is_joint {
            return Some(format!(
                "there is no single leader with stable voters: {leading:?}"
            ));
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
            if !routes.is_leased(node.clock().boot_time()) {
                return Some(format!(
                    "{} has no lease: {}",
                    node.id().short(),
                    node.local().status_reason()
                ));
            }
            served += routes.served().len();
        }
        (served != SLOT_COUNT + table.database_ranges().len())
            .then(|| format!("{served} slots are served"))
    }
}

/// Whether the owner or an in-sync replica of a range still has its keys, and has not been silent
/// for too long (S5).
fn may_return(table: &SlotTable, range: &SlotRange, hosts: &[Host]) -> bool {
    let mut holders = table.in_sync_members(range).chain(table.owner(range.start));
    holders.any(|holder| {
        hosts
            .iter()
            .any(|host| host.must_be_awaited(holder.process()))
    })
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

fn finish_checksum(mut checksum: SlotChecksum, db: &Db, now_ms: u64) -> u64 {
    while !checksum.is_complete() {
        checksum.step(db, now_ms);
    }
    checksum.sum
}

/// The checksum of all keys that a node has in a slot.
fn slot_checksum(node: &Node, slot: Slot) -> u64 {
    let now_ms = node.clock().wall_ms();
    node.hub().keyspace.with_slot(slot, |db, number| {
        finish_checksum(SlotChecksum::new(number, 0), db, now_ms)
    })
}

/// The name and the checksum of each key that a node has in a slot.
pub fn key_checksums(node: &Node, slot: Slot) -> BTreeSet<(Vec<u8>, u64)> {
    let now_ms = node.clock().wall_ms();
    node.hub().keyspace.with_slot(slot, |db, number| {
        let mut names = Vec::new();
        let mut next = Some(ScanPosition::default());
        while let Some(from) = next {
            next = CopyRepair::new(db).sample_keys(number, from, &mut names);
        }
        let with_checksum = |name: Vec<u8>| {
            let checksum = finish_checksum(SlotChecksum::of_key(db, &name, 0, now_ms), db, now_ms);
            (name, checksum)
        };
        names.into_iter().map(with_checksum).collect()
    })
}
