//! The RDB files of a cluster node with `save`. A slot that has lost its last copy starts from the
//! newest one that has it.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tracing::warn;

use crate::load;
use larder_base::clock::BootTime;
use larder_base::file::{open, remove};
use larder_base::sort::ColdSort;
use larder_base::text::{counted, duration};
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::snapshots::SavedSlots;
use larder_config::persistence::SnapshotPaths;
use larder_hub::Hub;
use larder_hub::events::losses;

/// The file of a crash goes when all slots have been served for so long, beyond two leases. A dead
/// owner counts as serving until its lease has expired.
const RECOVERY_TIME: Duration = Duration::from_secs(60);

/// An open snapshot. It stays the same when a later one takes its name.
struct NodeSnapshot {
    file: File,
    bytes: u64,
    saved: SavedSlots,
}

impl NodeSnapshot {
    /// `None` if the file is missing, or does not name its slots.
    fn open(path: &Path) -> Option<Self> {
        let file = open(path).ok()?;
        let bytes = file.metadata().ok()?.len();
        let saved = load::saved_slots(&file, bytes)?;
        Some(Self { file, bytes, saved })
    }

    /// All snapshots in `dir`, the newest first.
    fn all(hub: &Hub) -> Vec<Self> {
        let paths = hub.config.load().snapshot_paths();
        let paths = paths
            .iter()
            .flat_map(|it| [&it.outdated, &it.recovery, &it.rdb]);
        let mut all = Vec::from_iter(paths.filter_map(|path| Self::open(path)));
        all.cold_sort_by_key(|snapshot| snapshot.saved.saved_s);
        all.reverse();
        all
    }
}

/// Tells the hub which slots the files of a node have now.
pub(crate) fn publish(hub: &Hub) {
    if hub.cluster.is_enabled() {
        let all = NodeSnapshot::all(hub).into_iter();
        *hub.process.saved_slots.lock() = all.map(|snapshot| snapshot.saved).collect();
    }
}

/// Gives the RDB file that a crash has left a second name. The next snapshot replaces the first,
/// and may lack slots that still wait for another node. The file of a crash just before stays.
pub(crate) fn keep_for_recovery(paths: &SnapshotPaths) {
    if !paths.recovery.exists()
        && let Err(error) = fs::hard_link(&paths.rdb, &paths.recovery)
    {
        warn!("cannot keep {}: {error}", paths.recovery.display());
    }
}

/// Loads each slot from the newest snapshot that has it, and records that. No command may use these
/// slots meanwhile.
pub fn restore(hub: &Arc<Hub>, slots: &SlotSet) {
    let mut rest = slots.clone();
    for NodeSnapshot { file, bytes, saved } in NodeSnapshot::all(hub) {
        let own = rest.intersection(&SlotSet::from_ranges(&saved.slots));
        if own.is_empty() {
            continue;
        }
        rest = rest.without(&own);

        hub.persistence.status().load = Default::default();
        let loaded = load::load(hub, &file, bytes, load::Scope::Slots(&own));
        let status = hub.persistence.status().load;
        let is_whole =
            loaded.error.is_none() && loaded.skipped.total() + status.damaged_sections == 0;

        let age = duration(hub.clock.wall_ms().saturating_sub(saved.saved_s * 1000));
        let snapshot = if is_whole {
            "snapshot"
        } else {
            "damaged snapshot"
        };
        let keys = counted(status.keys, "key");
        losses::record_restore(
            hub,
            &own,
            &format!("with {keys} from a {snapshot} that was {age} old"),
        );
    }
}

/// What a node does about its snapshots besides the conditions of `save`. Ask it once a second.
#[derive(Default)]
pub(crate) struct SnapshotCare {
    served: SlotSet,
    all_served_since: Option<BootTime>,
}

impl SnapshotCare {
    /// Whether the node has gained slots since its last snapshot, and that has come to rest. Their
    /// former owner leaves them out of its next one.
    pub(crate) fn has_unsaved_slots(&mut self, hub: &Hub) -> bool {
        // Until its first lease, a process has the slots of its predecessor without their keys.
        let is_leased = hub.cluster.router.is_leased(hub.clock.boot_time());
        if !hub.cluster.is_enabled() || !is_leased || !hub.config.load().keeps_snapshots() {
            return false;
        }

        let served = hub.cluster.router.served();
        let is_at_rest = std::mem::replace(&mut self.served, served.clone()) == served;
        let saved = hub.persistence.status().save.slots.clone();
        is_at_rest && !served.is_subset(&saved)
    }

    /// Removes the file of a crash when no slot can need it any more.
    pub(crate) fn end_recovery(&mut self, hub: &Hub) {
        let config = hub.config.load();
        let paths = config.snapshot_paths().filter(|_| hub.cluster.is_enabled());
        let Some(paths) = paths.filter(|paths| paths.recovery.exists()) else {
            return;
        };

        let now = hub.clock.boot_time();
        let view = hub.cluster.router.view();
        let saved = hub.persistence.status().save.slots.clone();
        let is_calm = hub.cluster.router.is_leased(now)
            && view.table.unserved_slots().is_empty()
            && (view.table.owned_slots(view.node_id).is_subset(&saved)
                || !config.keeps_snapshots());
        self.all_served_since = is_calm.then(|| self.all_served_since.unwrap_or(now));

        let wait = RECOVERY_TIME + 2 * config.node_timeout();
        if self
            .all_served_since
            .take_if(|since| now >= *since + wait)
            .is_some()
        {
            if let Err(error) = remove(&paths.recovery) {
                warn!("cannot remove {}: {error}", paths.recovery.display());
            }
            publish(hub);
        }
    }
}
