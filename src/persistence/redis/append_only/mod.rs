//! The append-only file that a Redis has left in `dir`. Larder does not serve its keys, and must
//! not serve older ones instead.
//!
//! The times of the files prove only that a snapshot which began well after the last write is
//! current. A write just after the fork of BGSAVE is not in the snapshot, and one just before
//! SHUTDOWN SAVE is. Both may be older than every time that the snapshot and its file record, and a
//! copy of the folder has new times. So in all other cases the keys of both files are compared.
//!
//! - `contents`: loads either file into a scratch server, and computes a digest of its keys

mod contents;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{anyhow, bail, ensure};
use tracing::info;

use crate::file::current_path;
use crate::redis::replicaof::source::ITEM_MAX_BYTES;
use crate::save::TIME_FIELD;
use larder_base::clock::Clock;
use larder_base::file;
use larder_config::Config;
use larder_config::choices::EvictionPolicy;
use larder_config::redis::disk::AppendOnly;
use larder_hub::Hub;
use larder_rdb::item::Item;
use larder_rdb::reader::BatchReader;

/// Most files of an append-only directory whose times are compared. Redis has three to five.
const FILES_MAX: usize = 1024;
/// Longest time that Redis's child process may need from the fork to reading the clock for its
/// snapshot.
const FORK_SECONDS: u64 = 10;

/// A snapshot with an append-only file beside it.
struct Files {
    snapshot: PathBuf,
    /// The directory of Redis 7, or the single file of Redis 6.
    log: PathBuf,
    /// The time of the last write to the latter.
    written: SystemTime,
}

/// The times between which a snapshot has begun.
struct Beginning {
    /// `None` for Larder's own snapshot. Its server has checked the append-only file at its start.
    earliest: Option<SystemTime>,
    latest: SystemTime,
}

/// Refuses the cases in which [`check_keys`] has no snapshot of Redis to compare. Returns a warning
/// if there is an append-only file.
///
/// # Errors
/// The server would start with outdated keys, or without any.
pub fn check_times(names: &AppendOnly, config: &Config) -> anyhow::Result<Option<String>> {
    let Some(files) = Files::find(names, config) else {
        return Ok(None);
    };
    let Some(begun) = beginning(&files.snapshot) else {
        return Err(files.refusal(names, "may have changes that"));
    };
    // The usual advice would make Redis overwrite all that Larder has saved since it took over.
    if begun.earliest.is_none() && begun.latest < files.written {
        let log = files.log.display();
        bail!(
            "dir: {log} is newer than {}, which Larder has saved; if the folder was only copied, remove {log}; if a Redis \
             has run here since, stop it with SHUTDOWN SAVE, which replaces that snapshot",
            files.snapshot.display()
        );
    }
    Ok(Some(format!(
        "{} is no longer kept up to date, so a Redis with appendonly yes would load old keys from it; remove it",
        files.log.display()
    )))
}

/// Checks that both files have the same keys, unless their times prove it. `new_hub` builds a
/// server without sockets.
///
/// # Errors
/// The server would start with outdated keys, or the files cannot be compared.
pub fn check_keys(
    names: &AppendOnly,
    config: &Config,
    new_hub: impl Fn(Config, Clock) -> Arc<Hub>,
) -> anyhow::Result<()> {
    let Some(files) = Files::find(names, config) else {
        return Ok(());
    };
    if beginning(&files.snapshot)
        .and_then(|begun| begun.earliest)
        .is_none_or(|earliest| files.written < earliest)
    {
        return Ok(());
    }
    info!(
        "comparing the keys of {} and {}",
        files.snapshot.display(),
        files.log.display()
    );
    // Keys must not be evicted, and must not expire: the commands of the file rely on those that
    // Redis had.
    let scratch = Config {
        maxmemory_policy: EvictionPolicy::NoEviction,
        ..Config::default()
    };
    let digest =
        |paths: &[PathBuf]| contents::digest(&new_hub(scratch.clone(), Clock::manual(1)), paths);
    let are_equal = || {
        anyhow::Ok(digest(&files.parts(names)?)? == digest(std::slice::from_ref(&files.snapshot))?)
    };
    let why = match are_equal() {
        Ok(true) => return Ok(()),
        Ok(false) => "has changes that".to_owned(),
        Err(why) => format!("cannot be replayed ({why:#}), and may have changes that"),
    };
    Err(files.refusal(names, &why))
}

impl Files {
    fn find(names: &AppendOnly, config: &Config) -> Option<Self> {
        let snapshot = current_path(&config.snapshot_paths()?, config.is_clustered()).to_owned();
        // Without `appendonly yes`, only outdated keys would do harm. A cluster node loads no
        // snapshot of a Redis.
        if names.request.is_none() && (config.is_clustered() || !snapshot.exists()) {
            return None;
        }
        let (written, log) = last_write(names, Path::new(&config.dir))?;
        Some(Self {
            snapshot,
            log,
            written,
        })
    }

    fn refusal(&self, names: &AppendOnly, relation: &str) -> anyhow::Error {
        let place = names.request.as_deref().unwrap_or("dir");
        let log = self.log.display();
        anyhow!(
            "{place}: {log} {relation} {} lacks, and Larder reads only snapshots; start Redis once more with appendonly yes \
             and stop it {} idle seconds later with SHUTDOWN SAVE, or remove {log} to start without those changes",
            self.snapshot.display(),
            FORK_SECONDS + 2
        )
    }

    /// The files that Redis would load, in its order.
    fn parts(&self, names: &AppendOnly) -> anyhow::Result<Vec<PathBuf>> {
        if !self.log.is_dir() {
            return Ok(vec![self.log.clone()]);
        }
        let manifest =
            larder_config::file::contents(&self.log.join(format!("{}.manifest", names.file)))?;
        let mut parts = Vec::new();
        // The base comes first, then the increments. Files of the type `h` are history.
        for kind in ["b", "i"] {
            for line in manifest.lines() {
                let words: Vec<&str> = line.split_whitespace().collect();
                let value = |key: &str| {
                    words
                        .as_chunks()
                        .0
                        .iter()
                        .find(|[name, _]| *name == key)
                        .map(|&[_, value]| value)
                };
                if value("type") == Some(kind) {
                    parts.extend(value("file").map(|name| self.log.join(name)));
                }
            }
        }
        ensure!(!parts.is_empty(), "its manifest names no file");
        Ok(parts)
    }
}

/// The time of the last write to the directory of Redis 7 or the single file of Redis 6, and the
/// path of that.
fn last_write(names: &AppendOnly, dir: &Path) -> Option<(SystemTime, PathBuf)> {
    let directory = dir.join(&names.directory);
    let entries = fs::read_dir(&directory)
        .into_iter()
        .flatten()
        .flatten()
        .take(FILES_MAX);
    // The manifest has no keys, and Redis 8 writes it after the snapshot of its shutdown.
    let paths = entries
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_none_or(|end| end != "manifest"));
    let in_directory = paths.filter_map(|path| modified(&path)).max();
    let file = dir.join(&names.file);
    in_directory
        .map(|time| (time, directory))
        .max(modified(&file).map(|time| (time, file)))
}

/// Reads the time in a snapshot. The time of its file is not enough: that is the end of the save,
/// or the time of a copy.
fn beginning(snapshot: &Path) -> Option<Beginning> {
    let batch = BatchReader::open(file::open(snapshot).ok()?, ITEM_MAX_BYTES)
        .ok()?
        .next_batch()
        .ok()??;
    let field = |wanted: &str| {
        batch.items().find_map(|item| match item {
            Ok((_, Item::Aux(name, value))) if *name == *wanted.as_bytes() => Some(value),
            _ => None,
        })
    };
    let seconds = u64::from(
        str::from_utf8(&field(TIME_FIELD)?)
            .ok()?
            .parse::<u32>()
            .ok()?,
    );
    let time = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
    Some(Beginning {
        earliest: field("larder-ver")
            .is_none()
            .then(|| time(seconds.saturating_sub(FORK_SECONDS))),
        // The field is rounded down to a second.
        latest: modified(snapshot)?.min(time(seconds + 1)),
    })
}

fn modified(path: &Path) -> Option<SystemTime> {
    fs::metadata(path)
        .and_then(|metadata| metadata.modified())
        .ok()
}
