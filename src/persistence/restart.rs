//! The snapshot at the start and at the end of a process.

use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::anyhow;
use tracing::{error, info, warn};

use crate::cluster::saved_node::SavedNode;
use crate::cluster::slot_set::SlotSet;
use crate::config::Config;
use crate::config::types::human_memory;
use crate::hub::Hub;
use crate::hub::persistence::{Ending, Restriction, SavePace};
use crate::persistence::file::{self, with_suffix};
use crate::persistence::load::{self, Loaded};
use crate::persistence::save::SaveOptions;
use crate::persistence::upgrade::{self, Program};

/// A snapshot to be loaded.
pub struct Snapshot {
    file: File,
    bytes: u64,
    /// `None` if it is in memory.
    path: Option<PathBuf>,
}

/// Opens the snapshot that an upgrade has passed on, or else the one in `dir`. Commands get LOADING from now on.
pub fn find_snapshot(hub: &Hub, config: &Config, inherited: Option<File>) -> Option<Snapshot> {
    if config.dir.is_empty() && !config.save.0.is_empty() {
        warn!("save is ignored, because there is no directory for snapshots; set --dir");
    }
    // A failure shows at the first snapshot, with its reason. A cluster node creates the directory with its state.
    if config.snapshot_path().is_some() && !config.is_clustered() {
        let _ = fs::create_dir_all(&config.dir);
    }
    let (file, path) = match (inherited, config.snapshot_path()) {
        (Some(file), _) => (file, None),
        (None, path) => match File::open(path.as_ref()?) {
            Ok(file) => (file, path),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => {
                error!("cannot open the snapshot {}: {error}; starting without its keys", path?.display());
                return None;
            }
        },
    };
    let bytes = file.metadata().map_or(0, |metadata| metadata.len());
    hub.persistence.begin_load(bytes.max(1), hub.clock.wall_ms());
    Some(Snapshot { file, bytes, path })
}

/// Loads the snapshot and logs the result. Returns the state of the cluster node that has saved it.
pub fn load(hub: &Arc<Hub>, snapshot: Option<Snapshot>) -> Option<SavedNode> {
    let Snapshot { file, bytes, path } = snapshot?;
    let name =
        path.as_ref().map_or_else(|| "the snapshot in memory".to_owned(), |path| path.display().to_string());
    info!("loading {name} ({})", human_memory(bytes));
    // A cluster node must not remove a key before it has restored its record of removals.
    hub.keyspace.set_active_expire(!hub.cluster.is_enabled());
    let Loaded { node, skipped, error, is_outdated, .. } = load::load(hub, &file, bytes);
    let status = hub.persistence.status().load;
    let seconds = hub.clock.wall_ms().saturating_sub(status.started_ms) as f64 / 1e3;
    let evicted = hub.keyspace.removals().evicted;
    if is_outdated {
        warn!(
            "{name} is not from a node's shutdown, so its keys may be outdated; `larder import` loads them all the same"
        );
    } else {
        info!(
            "loaded {} keys in {seconds:.2} s; {} had expired, {evicted} were evicted",
            status.keys, status.expired_keys
        );
    }
    let problems: Vec<String> = [
        error.map(|reason| format!("cannot read all of it: {reason}")),
        (status.damaged_sections > 0).then(|| format!("damaged sections: {}", status.damaged_sections)),
        (skipped.total() > 0).then(|| format!("skipped keys: {skipped}")),
    ]
    .into_iter()
    .flatten()
    .collect();
    if !problems.is_empty() {
        warn!("{name}: {}{}", problems.join("; "), path.and_then(keep_original).unwrap_or_default());
    }
    // The old value of a key that is missing here must not return from another node.
    let has_all_keys = problems.is_empty() && evicted == 0;
    node.map(|node| if has_all_keys { node } else { SavedNode { recording: Vec::new(), ..node } })
}

/// Gives a file a second name, so that the next snapshot does not destroy the keys that were not loaded. Returns the end
/// of the sentence for the log.
fn keep_original(path: PathBuf) -> Option<String> {
    let original = with_suffix(&path, ".original");
    // The link fails if an earlier one cannot be removed.
    let _ = fs::remove_file(&original);
    fs::hard_link(path, &original).ok()?;
    Some(format!("; the file stays as {}", original.display()))
}

/// Serves all keys.
pub fn end_load(hub: &Hub) {
    hub.keyspace.set_active_expire(true);
    hub.persistence.set(Restriction::Loading, false);
}

/// Saves the snapshot of a server that has stopped, if one is wanted. An upgrade then replaces this process.
///
/// # Errors
/// One line for the operator.
pub fn end(
    hub: &Hub,
    node: Option<(SavedNode, SlotSet)>,
    program: &Program,
    listeners: Vec<TcpListener>,
) -> anyhow::Result<()> {
    let has_keys = !hub.persistence.has(Restriction::Loading) && hub.cluster.is_enabled() == node.is_some();
    let options = SaveOptions { pace: SavePace::Full, node: node.as_ref(), progress: &|_| Ok(()) };
    let saves = has_keys && hub.keeps_keys_at_shutdown();
    let ending = hub.persistence.status().ending;
    let save_file = || match hub.config.load().snapshot_path().filter(|_| saves) {
        Some(path) => file::save(hub, &path, options),
        None => Ok(()),
    };
    let Ending::Upgrade { through_memory } = ending else { return save_file() };
    let in_memory =
        (saves && through_memory).then(|| upgrade::save_in_memory(hub, options)).and_then(|saved| {
            saved
                .inspect_err(|error| {
                    error!("cannot save the snapshot in memory: {error}; restarting instead")
                })
                .ok()
        });
    // A failed save must not prevent the restart.
    let save_or_log = || save_file().unwrap_or_else(|reason| error!("{reason:#}"));
    let is_in_memory = in_memory.is_some();
    if !is_in_memory {
        save_or_log();
    }
    // The old binary may reject the new configuration and exit, which would lose the snapshot in memory.
    let on_failure = || is_in_memory.then(save_or_log).unwrap_or_default();
    Err(anyhow!("cannot restart: {}", program.replace_this_process(in_memory, listeners, on_failure)))
}
