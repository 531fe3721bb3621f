//! The snapshots of a cluster node with `save`. A slot that has lost its last copy starts from the
//! newest one that has it.
//!
//! So a file that would end while it has the newest keys of some slot is *kept* for a while, under
//! another name: an RDB file whose successor lacks some of its slots, and a loaded restart file.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tracing::warn;

use crate::load::{self, Scope};
use larder_base::clock::BootTime;
use larder_base::file::{open, remove, with_suffix};
use larder_base::sort::ColdSort;
use larder_base::text::{counted, duration};
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::snapshots::SavedSlots;
use larder_hub::Hub;
use larder_hub::events::losses;

/// Follows the name of the RDB file in that of a kept one, and precedes a Unix time.
const KEPT_INFIX: &str = ".kept-";
/// The end of the name of a restart file.
const RESTART_EXTENSION: &str = "restart";
/// Kept files of one node. The slots of older ones have had the most time to be saved elsewhere.
const KEPT_MAX: usize = 2;
/// Kept files go when all slots have been served for so long, beyond two leases. A dead owner
/// counts as serving until its lease has expired.
const KEPT_TIME: Duration = Duration::from_secs(60);

/// An open snapshot. It stays the same when a later one takes its name.
struct NodeSnapshot {
    path: PathBuf,
    file: File,
    bytes: u64,
    saved: SavedSlots,
}

impl NodeSnapshot {
    /// `None` if the file is missing, or not of this cluster.
    fn open(hub: &Hub, path: PathBuf) -> Option<Self> {
        let present =
            Some(hub.cluster.router.view().table.cluster).filter(|it| it.is_bootstrapped());
        let cluster = present.or_else(|| hub.process.stored_cluster.get().copied())?;

        let file = open(&path).ok()?;
        let bytes = file.metadata().ok()?.len();
        let saved = load::saved_slots(&file, bytes, cluster)?;
        Some(Self {
            path,
            file,
            bytes,
            saved,
        })
    }

    /// The RDB file and the kept files, the newest first.
    fn all(hub: &Hub) -> Vec<Self> {
        let paths = rdb_path(hub).into_iter().chain(kept_paths(hub));
        let mut all = Vec::from_iter(paths.filter_map(|path| Self::open(hub, path)));
        all.cold_sort_by_key(|snapshot| Reverse(snapshot.saved.saved_s));
        all
    }

    fn slots(&self) -> SlotSet {
        SlotSet::from_ranges(&self.saved.slots)
    }
}

/// `None` unless this server is a node with `dir`.
fn rdb_path(hub: &Hub) -> Option<PathBuf> {
    let paths = hub.config.load().snapshot_paths();
    Some(paths.filter(|_| hub.cluster.is_enabled())?.rdb)
}

/// The kept files, the latest first.
fn kept_paths(hub: &Hub) -> Vec<PathBuf> {
    let Some(rdb) = rdb_path(hub) else {
        return Vec::new();
    };

    let start = with_suffix(&rdb, KEPT_INFIX)
        .into_os_string()
        .into_encoded_bytes();
    let entries = rdb.parent().and_then(|dir| fs::read_dir(dir).ok());
    let paths = entries
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let mut kept = Vec::from_iter(
        paths.filter(|path| path.as_os_str().as_encoded_bytes().starts_with(&start)),
    );
    kept.cold_sort_by_key(|path| Reverse(path.clone()));
    kept
}

fn is_restart_file(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == RESTART_EXTENSION)
}

fn remove_kept(path: &Path) {
    if let Err(error) = remove(path) {
        warn!("cannot remove {}: {error}", path.display());
    }
}

/// Removes the kept files that newer ones make needless, and tells the hub which slots the files of
/// a node have now.
pub(crate) fn publish(hub: &Hub) {
    let rdb = rdb_path(hub);
    let mut newer = SlotSet::default();
    let mut kept = 0;
    let mut saved = Vec::new();
    for snapshot in NodeSnapshot::all(hub) {
        if Some(&snapshot.path) != rdb.as_ref() {
            if kept == KEPT_MAX || snapshot.slots().is_subset(&newer) {
                remove_kept(&snapshot.path);
                continue;
            }
            kept += 1;
        }
        newer = newer.union(&snapshot.slots());
        saved.push(snapshot.saved);
    }
    *hub.process.saved_slots.lock() = saved;
}

/// Gives a snapshot of a node with `save` a second name, before it loses its first.
pub(crate) fn keep(hub: &Hub, path: &Path) {
    let Some(rdb) = rdb_path(hub).filter(|_| hub.config.load().keeps_snapshots()) else {
        return;
    };

    let mut kept = with_suffix(&rdb, &format!("{KEPT_INFIX}{}", hub.clock.wall_ms()));
    if *path != rdb {
        kept.add_extension(RESTART_EXTENSION);
    }
    if let Err(error) = fs::hard_link(path, &kept) {
        warn!("cannot keep {}: {error}", path.display());
    }
}

/// Whether slots that have lost their last copy would start from the RDB file.
pub(crate) fn may_restore_rdb_file(hub: &Hub) -> bool {
    hub.config.load().keeps_snapshots()
        && rdb_path(hub).is_some_and(|path| NodeSnapshot::open(hub, path).is_some())
}

/// Keeps the RDB file if it has other slots than those of the snapshot that is about to replace it.
pub(crate) fn keep_unless_within(hub: &Hub, slots: &SlotSet) {
    if let Some(old) = rdb_path(hub).and_then(|path| NodeSnapshot::open(hub, path))
        && !old.slots().is_subset(slots)
    {
        keep(hub, &old.path);
    }
}

/// Loads each slot from the newest snapshot that has it, and records that. No command may use these
/// slots meanwhile.
pub fn restore(hub: &Arc<Hub>, slots: &SlotSet) {
    let mut rest = slots.clone();
    for snapshot in NodeSnapshot::all(hub) {
        let own = rest.intersection(&snapshot.slots());
        if own.is_empty() {
            continue;
        }
        rest = rest.without(&own);

        hub.persistence.status().load = Default::default();
        let scope = Scope {
            is_restart_file: is_restart_file(&snapshot.path),
            slots: Some(&own),
        };
        let loaded = load::load(hub, &snapshot.file, snapshot.bytes, scope);
        let status = hub.persistence.status().load;
        let is_whole =
            loaded.error.is_none() && loaded.skipped.total() + status.damaged_sections == 0;

        let age = duration(
            hub.clock
                .wall_ms()
                .saturating_sub(snapshot.saved.saved_s * 1000),
        );
        let source = if is_whole {
            "snapshot"
        } else {
            "damaged snapshot"
        };
        let keys = counted(status.keys, "key");
        losses::record_restore(
            hub,
            &own,
            &format!("with {keys} from a {source} that was {age} old"),
        );
    }
}

/// What a node does about its snapshots besides the conditions of `save`. Ask it once a second.
#[derive(Default)]
pub(crate) struct SnapshotCare {
    served: SlotSet,
    kept: Vec<PathBuf>,
    all_served_since: Option<BootTime>,
}

impl SnapshotCare {
    /// Whether the node has gained slots since its last snapshot, and that has come to rest. Their
    /// former owner keeps them only for a while.
    pub(crate) fn has_unsaved_slots(&mut self, hub: &Hub) -> bool {
        // Until its first lease, a process has the slots of its predecessor without their keys.
        let is_leased = hub.cluster.router.is_leased(hub.clock.boot_time());
        if !hub.cluster.is_enabled() || !is_leased || !hub.config.load().keeps_snapshots() {
            return false;
        }

        let served = hub.cluster.router.served();
        let is_at_rest = std::mem::replace(&mut self.served, served.clone()) == served;
        is_at_rest && !served.is_subset(&hub.persistence.status().save.slots)
    }

    /// Removes the kept files when no slot should need them any more.
    pub(crate) fn remove_kept_files(&mut self, hub: &Hub) {
        if hub.process.saved_slots.lock().is_empty() {
            return;
        }

        let config = hub.config.load();
        let now = hub.clock.boot_time();
        let view = hub.cluster.router.view();
        let earlier = std::mem::replace(&mut self.kept, kept_paths(hub));
        let is_saved = || {
            view.table
                .owned_slots(view.node_id)
                .is_subset(&hub.persistence.status().save.slots)
        };
        let is_calm = !earlier.is_empty()
            && earlier == self.kept
            && hub.cluster.router.is_leased(now)
            && view.table.unserved_slots().is_empty()
            && (is_saved() || !config.keeps_snapshots());
        self.all_served_since = is_calm.then(|| self.all_served_since.unwrap_or(now));

        let wait = KEPT_TIME + 2 * config.node_timeout();
        if self
            .all_served_since
            .is_some_and(|since| now >= since + wait)
        {
            for path in &self.kept {
                remove_kept(path);
            }
            publish(hub);
        }
    }
}
