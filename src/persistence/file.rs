//! Replaces a snapshot file. The new one is written beside it, synced and renamed, so a crash or a
//! full disk never harms the last one.
//!
//! `dir` has one current snapshot. `README.md` says why that holds after a kill at any step.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::dir_owner;
use crate::node_snapshots;
use crate::save::{Recipient, SaveOptions, write_snapshot};
use larder_base::file::{create, remove, sync_directory_of, with_suffix};
use larder_base::os::{OS, OperatingSystem};
use larder_base::text::counted;
use larder_base::text::human_memory;
use larder_config::persistence::SnapshotPaths;
use larder_hub::Hub;
use larder_hub::mailboxes::persistence::{Restriction, SavePace};

/// Bytes after which a background snapshot syncs its file and drops it from the page cache. Dirty
/// pages count towards a container's memory.
const SYNC_BYTES: usize = 16 << 20;
/// Bytes after which any other save syncs. The last sync shows no progress to those who wait for
/// the node, so it must not have gigabytes to write.
const FULL_SPEED_SYNC_BYTES: usize = 512 << 20;
/// Attempts of a snapshot that SWAPDB or the first TTL of a hash field interrupts.
const ATTEMPTS: usize = 3;
/// The kind of error with which `progress` cancels a snapshot. That does not count as an attempt.
pub(crate) const CANCELLED: io::ErrorKind = io::ErrorKind::ConnectionAborted;

/// A file that replaces another when it is complete. Dropping it before removes it.
#[derive(Debug)]
pub struct ReplacingFile {
    file: File,
    path: PathBuf,
    /// `None` after the rename.
    temporary: Option<PathBuf>,
    pace: SavePace,
    unsynced_bytes: usize,
}

impl ReplacingFile {
    /// Creates `path` with the suffix `.tmp`, for its owner only. It replaces the remains of a
    /// crash.
    ///
    /// # Errors
    /// The file cannot be created, or another process writes it.
    pub fn create(path: &Path, pace: SavePace) -> io::Result<Self> {
        let temporary = with_suffix(path, ".tmp");
        let file = create(&temporary)?;
        Ok(Self {
            file,
            path: path.to_owned(),
            temporary: Some(temporary),
            pace,
            unsynced_bytes: 0,
        })
    }

    /// Syncs the file, and gives it its name.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn commit(self) -> io::Result<()> {
        self.commit_if(|| Ok(()))
    }

    /// As [`Self::commit`], with a last check after the sync, which may take long.
    fn commit_if(mut self, check: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.file.sync_all()?;
        check()?;
        if let Some(temporary) = &self.temporary {
            fs::rename(temporary, &self.path)?;
        }
        self.temporary = None;
        sync_directory_of(&self.path)
    }
}

impl Write for ReplacingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(&bytes[..bytes.len().min(SYNC_BYTES)])?;
        self.unsynced_bytes += written;
        let is_background = self.pace == SavePace::Background;
        let max_bytes = if is_background {
            SYNC_BYTES
        } else {
            FULL_SPEED_SYNC_BYTES
        };
        if self.unsynced_bytes >= max_bytes {
            self.unsynced_bytes = 0;
            self.file.sync_data()?;
            if is_background {
                OS.drop_cached_pages(&self.file);
            }
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for ReplacingFile {
    fn drop(&mut self) {
        // The next attempt replaces a file that cannot be removed.
        if let Some(temporary) = &self.temporary {
            let _ = fs::remove_file(temporary);
        }
    }
}

/// The file that a start loads, which may be missing.
pub fn current_path(paths: &SnapshotPaths, is_node: bool) -> &Path {
    // A node starts only with the snapshot of its shutdown, so a backup must not hide that one.
    let is_replaced = paths.rdb.exists() && !is_node;
    if paths.restart.exists() && !is_replaced {
        &paths.restart
    } else {
        &paths.rdb
    }
}

/// Renames the RDB file, if there is one. That makes a new restart file the current snapshot.
fn outdate_rdb_file(paths: &SnapshotPaths) -> io::Result<()> {
    let name = paths.rdb.display();
    match fs::rename(&paths.rdb, &paths.outdated) {
        Ok(()) => {
            tracing::info!(
                "renamed {name} to {}, because the restart file has newer keys",
                paths.outdated.display()
            );
            sync_directory_of(&paths.rdb)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(io::Error::other(format!(
            "cannot rename the older {name}: {error}; remove it before the next start"
        ))),
    }
}

/// Saves the RDB file or the restart file in `dir`, if there is one, and reports it in the status
/// and the log. A cancelled snapshot is no error, and its request stays in the status.
///
/// # Errors
/// One line for the operator. The last snapshot is unchanged.
pub fn save(hub: &Hub, recipient: Recipient, options: SaveOptions<'_>) -> anyhow::Result<()> {
    let config = hub.config.load();
    let Some(paths) = config.snapshot_paths() else {
        return Ok(());
    };
    let path = if recipient == Recipient::Successor {
        &paths.restart
    } else {
        &paths.rdb
    };

    // The counts are taken before the walk, because the file may lack any change or flush that
    // comes during it.
    let started_at = hub.clock.unix_time();
    let changes = hub.stats.changes();
    let total_keys = (0..hub.config.load().databases as usize)
        .map(|db| hub.keyspace.entries(db) as u64)
        .sum();
    let flushes = {
        let save = &mut hub.persistence.status().save;
        save.total_keys = total_keys;
        save.flushes
    };

    // As in Redis, any server may save the RDB file.
    let check_owner = || match recipient {
        Recipient::Successor => dir_owner::check(hub),
        _ => Ok(()),
    };
    let attempt = || {
        check_owner()?;
        // So `dir` never needs room for three snapshots. A file that stays does no other harm.
        let _ = remove(&paths.outdated);

        let mut file = ReplacingFile::create(path, options.pace)?;
        let saved = write_snapshot(hub, &mut file, recipient, options)?;
        node_snapshots::keep_unless_within(hub, &saved.slots);
        // Another server may have started in the meantime.
        file.commit_if(check_owner)?;

        if recipient == Recipient::Successor {
            outdate_rdb_file(&paths)?;
        } else if !hub.cluster.is_enabled() || options.node.is_some() {
            // A running node keeps its restart file until the cluster has decided on its keys.
            remove(&paths.restart)?;
        }
        Ok(saved)
    };

    let is_interrupted = |error: &io::Error| error.kind() == io::ErrorKind::Interrupted;
    let mut result = attempt();
    for _ in 1..ATTEMPTS {
        if result.as_ref().is_err_and(is_interrupted) {
            result = attempt();
        }
    }

    // An earlier snapshot of a node must not take the room of the one of its shutdown.
    let result = match result {
        Err(error) if options.node.is_some() && error.kind() == io::ErrorKind::StorageFull => {
            fs::remove_file(&paths.rdb)
                .map_err(|_| error)
                .and_then(|()| attempt())
        }
        Err(error) if error.kind() == CANCELLED => return Ok(()),
        result => result,
    };

    node_snapshots::publish(hub);
    let ended_at = hub.clock.unix_time();
    let shown = path.display();
    let result = result.with_context(|| format!("cannot save the snapshot {shown}"));
    if let Ok(saved) = &result {
        let seconds = ended_at.since(started_at).as_secs_f64();
        tracing::info!(
            "saved {} ({}) in {shown} in {seconds:.2} s",
            counted(saved.keys, "key"),
            human_memory(saved.bytes)
        );
    }

    let save = &mut hub.persistence.status().save;
    // A FLUSHALL during this snapshot waits for the next one.
    let is_outdated = save.flushes > flushes && !hub.persistence.has(Restriction::Loading);
    save.running = save
        .running
        .filter(|(_, pace)| is_outdated && *pace == SavePace::Full);
    save.attempted_flushes = flushes;
    save.last_attempt = Some((started_at, ended_at));
    save.error = result.as_ref().err().map(|error| format!("{error:#}"));
    save.failures += u64::from(result.is_err());

    let saved = result?;
    save.succeeded_at = ended_at;
    save.saved_changes = changes;
    save.file_bytes = saved.bytes;
    save.slots = saved.slots;
    save.successes += 1;
    Ok(())
}
