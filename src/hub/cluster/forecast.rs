//! The inputs of the [forecast](larder_cluster_rules::node_removal), as this process knows
//! them.

use std::fs;
use std::os::unix::fs::MetadataExt;

use rustix::fs::statvfs;

use crate::Hub;
use crate::cluster::{NodeStatus, node_memory};
use crate::mailboxes::persistence::Ending;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::node_removal::{KeyCount, Obstacle, Situation, Step};
use larder_cluster_rules::slot_table::{MembershipState, SlotTable};
use larder_config::redis::Dialect;

impl NodeStatus {
    /// The members of a table that this node does not hear.
    pub fn unreachable(&self, table: &SlotTable) -> Vec<NodeId> {
        let members = table.members.iter().map(|member| member.id);
        members
            .filter(|id| *id != self.node_id && !self.reachable.contains(id))
            .collect()
    }

    /// The situation of a cluster with this table.
    pub fn situation<'a>(&'a self, table: &'a SlotTable) -> Situation<'a> {
        Situation {
            table,
            voters: &self.voters,
            are_voters_changing: self.are_voters_changing,
            unreachable: self.unreachable(table),
            unable_to_vote: &self.unable_to_vote,
            sizes: &self.sizes,
        }
    }
}

impl Hub {
    /// The obstacle to a step that is about to begin. It uses the present size of this node instead
    /// of the announced one, so the caller must hold no lock of a shard.
    pub fn forecast(&self, step: Step) -> Option<Obstacle> {
        let status = self.cluster.status();
        let view = self.cluster.router.view();
        let mut sizes = status.sizes.clone();
        let own = sizes.entry(status.node_id).or_default();
        own.memory = node_memory(&self.keyspace);
        if let Some(keys) = self
            .keyspace
            .entries_unless_busy(view.table.spread.number())
        {
            let slots = view.table.owned_slots(status.node_id).hash_part().len() as u64;
            own.key_count = KeyCount { keys, slots };
        }
        Situation {
            sizes: &sizes,
            ..status.situation(&view.table)
        }
        .forecast(step)
    }

    /// Whether the requested shutdown is a restart for the cluster: the node saves its keys, and
    /// its slots may wait for it. Otherwise it drains.
    pub fn returns_after_shutdown(&self) -> bool {
        let view = self.cluster.router.view();
        let id = view.node_id;
        let can_return = self.keeps_keys_at_shutdown()
            && view
                .table
                .member(id)
                .is_some_and(|own| own.state != MembershipState::Draining)
            && self.has_room_for_snapshot();

        // Without a successor, a drain ends with all slots in the snapshot, too.
        can_return
            && (self.config.load().cluster_restart_grace > 0 || !view.table.has_successor_for(id))
    }

    /// The free space on the disk of `dir`; `None` if the system cannot tell, as without `dir`.
    pub fn free_disk_bytes(&self) -> Option<u64> {
        let disk = statvfs(self.config.load().dir.as_str()).ok()?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// Whether the end of this process writes the RDB file, and not the restart file. Redis's name
    /// promises that, and so does SHUTDOWN SAVE of a single server.
    pub fn ends_with_rdb_file(&self) -> bool {
        let ending = self.persistence.status().ending;
        match ending {
            Ending::Save if !self.cluster.is_enabled() => true,
            _ => self.config.dialect() == Dialect::Redis,
        }
    }

    /// About the most that the file of a stop takes.
    pub fn final_snapshot_bytes(&self) -> u64 {
        if self.ends_with_rdb_file() {
            self.keyspace.plain_bytes()
        } else {
            self.keyspace.used_bytes()
        }
    }

    /// Whether `dir` has room for all keys. It logs a warning if not.
    fn has_room_for_snapshot(&self) -> bool {
        let config = self.config.load();
        let free_bytes = self.free_disk_bytes().unwrap_or(0);
        // The new snapshot takes the place of earlier ones, which a node would never load.
        let earlier_bytes = config
            .snapshot_paths()
            .into_iter()
            .flat_map(|paths| [paths.rdb, paths.outdated])
            .filter_map(|path| fs::metadata(path).ok())
            .filter(|file| file.nlink() == 1)
            .map(|file| file.len())
            .sum();
        let free_bytes = free_bytes.saturating_add(earlier_bytes);
        let has_room = free_bytes >= self.final_snapshot_bytes();
        if !has_room {
            tracing::warn!(
                "{} has no room for a snapshot; draining instead",
                config.dir
            );
        }
        has_room
    }
}
