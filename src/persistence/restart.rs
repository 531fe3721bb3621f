//! The snapshot at the start and at the end of a process.
//!
//! A stop writes the *restart file*, which has the stored bytes and is only for Larder. All other
//! snapshots are RDB files. A single server loads the RDB file if there is one, and otherwise the
//! restart file. Without `save`, that serves only one start.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, bail};
use tracing::{info, warn};

use crate::dir_owner;
use crate::file::{self, ReplacingFile};
use crate::jobs::JobRunner;
use crate::load::{self, Scope};
use crate::node_snapshots;
use crate::save::{Recipient, SaveOptions};
use larder_base::file::{create, create_directory, is_missing, open, remove, with_suffix};
use larder_base::text::{counted, duration, human_memory};
use larder_cluster_rules::saved_node::SavedNode;
use larder_cluster_rules::slot_set::SlotSet;
use larder_config::Config;
use larder_hub::Hub;
use larder_hub::mailboxes::persistence::{Restriction, SavePace};
use larder_rdb::item::FormatError;
use larder_rdb::reader::ReadError;

/// A snapshot to be loaded.
pub struct Snapshot {
    file: File,
    bytes: u64,
    is_restart_file: bool,
    path: PathBuf,
    /// The restart file, if it lies beside an RDB file that takes its place.
    replaced: Option<PathBuf>,
    /// The state of the cluster node that has saved it at its shutdown; `None` for a single server.
    pub node: Option<SavedNode>,
}

/// The state that an earlier process of this node has saved with the keys that are loaded now.
pub struct RestoredNode {
    pub node: SavedNode,
    pub file: LoadedFile,
}

/// The file of a snapshot that was read at the start.
pub struct LoadedFile {
    path: PathBuf,
}

impl LoadedFile {
    /// Warns that keys of the file were not loaded. It gets a second name, so that the next
    /// snapshot does not destroy them.
    pub fn keep(&self, problem: &str) {
        keep(&self.path, None, problem);
    }

    /// Removes a file with which no process can start any more. With `save`, it stays under another
    /// name until the node has newer snapshots.
    ///
    /// The system frees its blocks when the returned handle is closed. That takes about a second
    /// for each gigabyte.
    pub fn remove(self, hub: &Hub) -> Option<File> {
        node_snapshots::keep(hub, &self.path);
        let handle = File::open(&self.path).ok();
        if let Err(error) = remove(&self.path) {
            warn!("cannot remove {}: {error}", self.path.display());
        }
        node_snapshots::publish(hub);
        handle
    }
}

/// See [`LoadedFile::keep`]. `opened` is the file, if it is open.
fn keep(path: &Path, opened: Option<&File>, problem: &str) {
    let name = path.display();
    match keep_original(path, opened) {
        Ok(original) => warn!(
            "{name}: {problem}; the file stays as {}",
            original.display()
        ),
        Err(error) => warn!("{name}: {problem}; no copy of the file can be kept: {error}"),
    }
}

/// Gives a file a second name, and returns that. The first kept file stays until an operator
/// removes it. Later ones replace each other, so that repeated crashes cannot fill the disk.
fn keep_original(path: &Path, opened: Option<&File>) -> io::Result<PathBuf> {
    let inode = opened
        .map_or_else(|| fs::metadata(path), File::metadata)?
        .ino();
    let first = with_suffix(path, ".original");
    let original = match fs::metadata(&first) {
        Ok(kept) if kept.ino() != inode => with_suffix(path, ".original.2"),
        _ => first,
    };
    // The link fails if an earlier one cannot be removed.
    let _ = fs::remove_file(&original);
    if fs::hard_link(path, &original).is_err() {
        match opened {
            // A write during the load has removed the name, or the file system has no hard links.
            Some(mut file) => {
                io::copy(&mut file, &mut create(&original)?)?;
            }
            // This also works for a file of another user, which can be neither linked nor read.
            None => fs::rename(path, &original)?,
        }
    }
    Ok(original)
}

/// Opens the snapshot in `dir`. Commands get LOADING from now on.
///
/// # Errors
/// No snapshot could be saved in `dir`, or the one in it cannot be opened or has an unknown format.
pub fn find_snapshot(hub: &Hub, config: &Config) -> anyhow::Result<Option<Snapshot>> {
    if config.dir.is_empty() && !config.save.0.is_empty() {
        warn!("save is ignored, because there is no directory for snapshots; set --dir");
    }

    let Some(paths) = config.snapshot_paths() else {
        return Ok(None);
    };
    let path = file::current_path(&paths, config.is_clustered()).to_owned();

    // A cluster node creates and checks the directory with its state.
    if !config.is_clustered() && config.saves_unasked() {
        check_writable(&paths.rdb).map_err(|why| {
            let dir = std::path::absolute(&config.dir).unwrap_or_default();
            anyhow!(
                "dir: cannot write to {}: {why}; give this user the directory, or turn snapshots off with --save \"\"",
                dir.display()
            )
        })?;
    }

    let replaced = (path == paths.rdb && paths.restart.exists()).then(|| paths.restart.clone());
    // Even a missing file counts, because a predecessor may save it until this server takes `dir`.
    if replaced.is_none() && !config.is_clustered() {
        *hub.persistence.restart_file.lock() = Some(paths.restart);
    }

    let file = match open(&path) {
        Ok(file) => file,
        Err(error) if is_missing(&error) => return Ok(None),
        Err(error) => bail!(
            "{}: cannot open the snapshot: {error}; let this user read it",
            path.display()
        ),
    };

    let bytes = file.metadata().map_or(0, |metadata| metadata.len());
    let node = load::inspect(hub, &file, bytes).with_context(|| path.display().to_string())?;
    hub.persistence
        .begin_load(bytes.max(1), hub.clock.unix_time());
    Ok(Some(Snapshot {
        file,
        bytes,
        is_restart_file: path != paths.rdb,
        path,
        replaced,
        node,
    }))
}

/// The error of a start that cannot load all of an intact file.
fn refusal(snapshot: &Snapshot, problem: &str) -> anyhow::Error {
    // A write during the load removes the restart file.
    if !snapshot.path.exists() {
        keep(&snapshot.path, Some(&snapshot.file), problem);
    }
    anyhow!(
        "{}: {problem}. Let the server that has written it save it without that, or raise `databases` if that is \
        too low. To go on with the other keys, start on an empty dir, and run `larder import` with this file",
        snapshot.path.display()
    )
}

/// The error of a start with a damaged RDB file, while there is a restart file, too. That may be
/// the only good snapshot, and the next stop would overwrite it.
fn conflict(rdb: &Path, restart: &Path, problem: &str) -> anyhow::Error {
    anyhow!(
        "{}: {problem}; remove it to load {}, or remove that file to start all the same",
        rdb.display(),
        restart.display()
    )
}

/// Removes a restart file beside the RDB file that this start has loaded, so that it cannot become
/// the current snapshot again.
fn remove_replaced(rdb: &Path, restart: &Path) {
    let name = restart.display();
    match remove(restart) {
        Ok(_) => warn!("removed {name}, because {} takes its place", rdb.display()),
        Err(error) => warn!("cannot remove {name}: {error}"),
    }
}

/// Checks that a file can be created beside `path`. A full disk passes, because it may have room
/// again later.
fn check_writable(path: &Path) -> io::Result<()> {
    create_directory(path.parent().unwrap_or(path))?;
    match ReplacingFile::create(
        &with_suffix(path, &format!(".{}", std::process::id())),
        SavePace::Full,
    ) {
        Err(error) if error.kind() != io::ErrorKind::StorageFull => Err(error),
        _ => Ok(()),
    }
}

/// Loads the snapshot and logs the result. Returns the state of the cluster node that has saved it.
///
/// # Errors
/// The file is intact but cannot be loaded whole, or is damaged and hides a restart file.
pub fn load(hub: &Arc<Hub>, snapshot: Option<Snapshot>) -> anyhow::Result<Option<RestoredNode>> {
    node_snapshots::publish(hub);
    let Some(snapshot) = snapshot else {
        return Ok(None);
    };
    if hub.cluster.is_enabled() && snapshot.node.is_none() {
        if !snapshot.is_restart_file && node_snapshots::may_restore_rdb_file(hub) {
            return Ok(None);
        }

        let problem = "it is not from a node's shutdown, so its keys may be outdated; `larder import` loads them all the same";
        keep(&snapshot.path, Some(&snapshot.file), problem);
        return Ok(None);
    }

    let name = snapshot.path.display();
    info!("loading {name} ({})", human_memory(snapshot.bytes));
    let scope = Scope {
        is_restart_file: snapshot.is_restart_file,
        slots: None,
    };
    let loaded = load::load(hub, &snapshot.file, snapshot.bytes, scope);
    let status = hub.persistence.status().load;
    let seconds = hub.clock.unix_time().since(status.started_at).as_secs_f64();
    let evicted = hub.keyspace.removals().evicted;
    let age = loaded.saved_seconds.map_or_else(
        || "unknown".to_owned(),
        |saved| duration((status.started_at.as_millis() / 1000).saturating_sub(saved) * 1000),
    );
    info!(
        "loaded {} in {seconds:.2} s; {} had expired, {evicted} were evicted; the snapshot's age is {age}",
        counted(status.keys, "key"),
        status.expired_keys
    );

    let read_keys = status.keys + status.expired_keys + loaded.skipped.total();
    let lost = loaded.saved_keys.map(|keys| {
        format!(
            ", which had {}",
            counted(keys.saturating_sub(read_keys), "key")
        )
    });
    let is_intact = status.damaged_sections == 0
        && matches!(
            loaded.error,
            None | Some(ReadError::Format(FormatError::UnknownType(_)))
        );
    let problems = [
        loaded
            .error
            .map(|reason| format!("cannot read all of it: {reason}")),
        (status.damaged_sections > 0).then(|| {
            format!(
                "damaged sections: {}{}",
                status.damaged_sections,
                lost.unwrap_or_default()
            )
        }),
        (loaded.skipped.total() > 0).then(|| format!("skipped keys: {}", loaded.skipped)),
    ];
    let problems: Vec<String> = problems.into_iter().flatten().collect();
    let problem = problems.join("; ");

    match &snapshot.replaced {
        Some(restart) if problem.is_empty() => remove_replaced(&snapshot.path, restart),
        None if problem.is_empty() => {}
        _ if is_intact => return Err(refusal(&snapshot, &problem)),
        Some(restart) => return Err(conflict(&snapshot.path, restart, &problem)),
        None => keep(&snapshot.path, Some(&snapshot.file), &problem),
    }

    // The removal is quick while the file is open, because its blocks are freed only afterwards.
    hub.retire_restart_file();
    let file = LoadedFile {
        path: snapshot.path,
    };
    Ok(snapshot.node.map(|node| RestoredNode { node, file }))
}

/// Serves all keys.
pub fn end_load(hub: &Hub) {
    hub.persistence.set(Restriction::Loading, false);
}

/// Saves the snapshot of a server that shuts down, if one is wanted. One that has preceded the
/// shutdown is repeated only if it lacks a write, such as that of a long script or of a primary.
///
/// `node` is the state of a cluster node that has stopped serving. `wait_for_clients` returns when
/// the last connection has ended.
///
/// # Errors
/// One line for the operator.
pub fn end(
    hub: &Hub,
    node: Option<(SavedNode, SlotSet)>,
    jobs: JobRunner,
    wait_for_clients: impl FnOnce(),
) -> anyhow::Result<()> {
    let progress = |keys| {
        hub.persistence.status().final_saved_keys = Some(keys);
        Ok(())
    };
    let options = SaveOptions {
        pace: SavePace::Full,
        node: node.as_ref(),
        progress: &progress,
    };

    let save_file = || {
        let has_keys = !hub.persistence.has(Restriction::Loading)
            && hub.cluster.is_enabled() == node.is_some();
        let is_saved = hub.persistence.status().final_changes == Some(hub.stats.changes());
        if !has_keys || is_saved || !hub.keeps_keys_at_shutdown() {
            return Ok(());
        }

        let recipient = if hub.ends_with_rdb_file() {
            Recipient::Anyone
        } else {
            Recipient::Successor
        };
        let is_forced = || hub.persistence.status().is_forced;
        let is_replaced = || recipient == Recipient::Successor && dir_owner::has_successor(hub);
        match file::save(hub, recipient, options) {
            Err(reason) if is_forced() || is_replaced() => {
                warn!("{reason:#}; exiting without it");
                Ok(())
            }
            saved => saved,
        }
    };

    // A node saves while it still redirects clients, because its supervisor may not wait for both.
    if node.is_some() {
        jobs.stop();
        let saved = save_file();
        wait_for_clients();
        return saved;
    }

    // Clients may write until their connections end, and the snapshot must have those writes.
    wait_for_clients();
    jobs.stop();
    save_file()
}
