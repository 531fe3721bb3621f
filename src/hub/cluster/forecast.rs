//! The inputs of the [forecast](larder_cluster::forecast), as this process knows them.

use std::fs;
use std::os::unix::fs::MetadataExt;

use rustix::fs::statvfs;

use crate::Hub;
use crate::cluster::{NodeState, NodeStatus, node_memory};
use crate::mailboxes::persistence::Ending;
use larder_cluster::forecast::{KeyCount, Obstacle, Situation, Step};
use larder_cluster::id::NodeId;
use larder_cluster::slot_table::{Member, MembershipState, SlotTable};
use larder_config::redis::Dialect;

const DRAIN_UNFINISHED: &str = "the drain has not finished, so the node keeps its keys and goes on; check the other nodes \
    and cluster-drain-timeout, or use UPGRADE FORCE";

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

    /// Aborts an upgrade whose drain has ended too early, unless it is forced. A signal cannot be refused in this way,
    /// because its sender would kill the process.
    pub fn cancel_upgrade_that_loses_keys(&self) {
        let view = self.cluster.router.view();
        let may_cancel = |ending| matches!(ending, Ending::Upgrade { is_forced: false, .. });
        let ending = self.persistence.status().ending;
        if !may_cancel(ending)
            || self.keeps_keys_at_shutdown()
            || view.table.owned_slots(view.node_id).is_empty()
            || self.forecast(Step::Discard(view.node_id)).is_none()
        {
            return;
        }
        let mut status = self.persistence.status();
        // A signal may have changed the ending since.
        if may_cancel(status.ending) && self.shutdown_signal.abort() {
            status.ending = Ending::Configured;
            status.upgrade = Some(Err(DRAIN_UNFINISHED.to_owned()));
            drop(status);
            tracing::warn!("no upgrade: {DRAIN_UNFINISHED}");
        }
    }

    /// The reason why a rollout must still wait for this cluster node: it does not serve, or its start is not complete.
    pub fn reason_to_wait(&self) -> Option<String> {
        let status = self.cluster.status();
        match status.state(self.cluster.router.is_leased(self.clock.boot_ns())) {
            (NodeState::Serving, _) => status.awaited.map(|awaited| awaited.to_string()),
            (state, "") => Some(state.name().to_owned()),
            (state, reason) => Some(format!("{}: {reason}", state.name())),
        }
    }

    /// The free space on the disk of `dir`; `None` if the system cannot tell, as without `dir`.
    pub fn free_disk_bytes(&self) -> Option<u64> {
        let disk = statvfs(self.config.load().dir.as_str()).ok()?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// Whether the end of this process writes the RDB file, and not the restart file. Redis's name promises that, and so does
    /// SHUTDOWN SAVE of a single server.
    pub fn ends_with_rdb_file(&self) -> bool {
        let ending = self.persistence.status().ending;
        match ending {
            Ending::Upgrade { .. } => false,
            Ending::Save if !self.cluster.is_enabled() => true,
            // A whole flash tier takes long, so it is written only where Redis would save: with save points.
            _ if self.keyspace.has_flash() && self.config.load().save.0.is_empty() => false,
            _ => self.config.dialect() == Dialect::Redis,
        }
    }

    /// About the most that the file of a stop takes, without the values on the flash tier.
    pub fn final_snapshot_bytes(&self) -> u64 {
        if self.ends_with_rdb_file() { self.keyspace.plain_bytes() } else { self.keyspace.used_bytes() }
    }

    /// Whether `dir` has room for all keys. It logs a warning if not.
    fn has_room_for_snapshot(&self) -> bool {
        let config = self.config.load();
        let free_bytes = self.free_disk_bytes().unwrap_or(0);
        // The new snapshot takes the place of an earlier one, which a node would never load.
        let earlier =
            config.snapshot_path().and_then(|path| fs::metadata(path).ok()).filter(|file| file.nlink() == 1);
        let free_bytes = free_bytes.saturating_add(earlier.map_or(0, |file| file.len()));
        let has_room = free_bytes >= self.final_snapshot_bytes();
        if !has_room {
            tracing::warn!("{} has no room for a snapshot; draining instead", config.dir);
        }
        has_room
    }
}
