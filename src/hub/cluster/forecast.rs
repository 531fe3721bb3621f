//! The inputs of the [forecast](crate::cluster::forecast), as this process knows them.

use std::fs;
use std::os::unix::fs::MetadataExt;

use rustix::fs::statvfs;

use crate::cluster::forecast::{KeyCount, Obstacle, Situation, Step};
use crate::cluster::id::NodeId;
use crate::cluster::slot_table::{Member, MembershipState, SlotTable};
use crate::hub::Hub;
use crate::hub::cluster::{NodeStatus, node_memory};

impl NodeStatus {
    /// The members of a table that this node does not hear.
    pub fn unreachable(&self, table: &SlotTable) -> Vec<NodeId> {
        let members = table.members.iter().map(|member| member.id);
        members.filter(|id| *id != self.node_id && !self.reachable.contains(id)).collect()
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
    /// The obstacle to a step that is about to begin. It uses the present size of this node instead of the announced
    /// one, so the caller must hold no lock of a shard.
    pub fn forecast(&self, step: Step) -> Option<Obstacle> {
        let status = self.cluster.status();
        let view = self.cluster.router.view();
        let mut sizes = status.sizes.clone();
        let own = sizes.entry(status.node_id).or_default();
        own.memory = node_memory(&self.keyspace);
        if let Some(keys) = self.keyspace.entries_unless_busy(0) {
            let slots = view.table.owned_slots(status.node_id).hash_part().len() as u64;
            own.key_count = KeyCount { keys, slots };
        }
        Situation { sizes: &sizes, ..status.situation(&view.table) }.forecast(step)
    }

    /// The step that the end of this process is for its cluster. It `saves` its keys or not, in memory or else in `dir`.
    pub fn step_of_shutdown(&self, saves: bool, is_in_memory: bool) -> Step {
        let config = self.config.load();
        let view = self.cluster.router.view();
        let id = view.node_id;
        let is_draining = |own: &Member| own.state == MembershipState::Draining;
        let can_return = saves
            && view.table.member(id).is_some_and(|own| !is_draining(own))
            && (is_in_memory || self.has_room_for_snapshot());
        // Without a successor, a drain ends with all slots in the snapshot, too.
        if can_return && (config.cluster_restart_grace > 0 || !view.table.has_successor_for(id)) {
            Step::Restart(id)
        } else if config.cluster_drain_timeout > 0 {
            Step::Drain(id)
        } else {
            Step::Discard(id)
        }
    }

    /// Whether `dir` has room for all keys. It logs a warning if not.
    fn has_room_for_snapshot(&self) -> bool {
        let config = self.config.load();
        let free_bytes =
            statvfs(config.dir.as_str()).map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        // The new snapshot takes the place of an earlier one, which a node would never load.
        let earlier =
            config.snapshot_path().and_then(|path| fs::metadata(path).ok()).filter(|file| file.nlink() == 1);
        let free_bytes = free_bytes.saturating_add(earlier.map_or(0, |file| file.len()));
        let has_room = free_bytes >= self.keyspace.used_bytes();
        if !has_room {
            tracing::warn!("{} has no room for a snapshot; draining instead", config.dir);
        }
        has_room
    }
}
