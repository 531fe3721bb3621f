//! The append-only file that a Redis has left in `dir`. Larder cannot load it, and must not serve older keys instead.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::bail;

use crate::base::file;
use crate::config::Config;
use crate::config::redis::disk::AppendOnly;
use crate::persistence::redis::follow::source::ITEM_MAX_BYTES;
use crate::rdb::item::Item;
use crate::rdb::reader::BatchReader;

/// Most files of an append-only directory whose times are compared. Redis has three to five.
const FILES_MAX: usize = 1024;

/// Checks that the snapshot has all changes of the append-only file, if there is one. Returns a warning in that case.
///
/// # Errors
/// The server would start with outdated keys, or without any.
pub fn check(request: &AppendOnly, config: &Config) -> anyhow::Result<Option<String>> {
    let Some(snapshot) = config.snapshot_path() else { return Ok(None) };
    let Some((written, path)) = last_write(request, Path::new(&config.dir)) else { return Ok(None) };
    let path = path.display();
    // Redis flushes the append-only file before it begins the snapshot of its shutdown.
    if latest_begin(&snapshot).is_some_and(|begun| begun >= written) {
        return Ok(Some(format!(
            "{path} is no longer kept up to date, so a Redis with appendonly yes would load old keys from it; remove it"
        )));
    }
    bail!(
        "{}: {path} may have changes that {} lacks, and Larder reads only snapshots; start Redis once more and stop it \
         with SHUTDOWN SAVE, or remove {path} to start without those changes",
        request.place,
        snapshot.display()
    )
}

/// The time of the last write to the directory of Redis 7 or the single file of Redis 6, and the path of that.
fn last_write(request: &AppendOnly, dir: &Path) -> Option<(SystemTime, PathBuf)> {
    let directory = dir.join(&request.directory);
    let entries = fs::read_dir(&directory).into_iter().flatten().flatten().take(FILES_MAX);
    // The manifest has no keys, and Redis 8 writes it after the snapshot of its shutdown.
    let paths =
        entries.map(|entry| entry.path()).filter(|path| path.extension().is_none_or(|end| end != "manifest"));
    let in_directory = paths.filter_map(|path| modified(&path)).max();
    let file = dir.join(&request.file);
    in_directory.map(|time| (time, directory)).max(modified(&file).map(|time| (time, file)))
}

/// The latest time at which a snapshot can have begun. The time of its file is not enough: that is the end of the save,
/// or the time of a copy.
fn latest_begin(snapshot: &Path) -> Option<SystemTime> {
    let batch = BatchReader::open(file::open(snapshot).ok()?, ITEM_MAX_BYTES).ok()?.next_batch().ok()??;
    let seconds = batch.items().find_map(|item| match item {
        Ok((_, Item::Aux(name, value))) if *name == *b"ctime" => {
            str::from_utf8(&value).ok()?.parse::<u32>().ok()
        }
        _ => None,
    })?;
    // The field is rounded down to a second.
    Some(modified(snapshot)?.min(UNIX_EPOCH + Duration::from_secs(u64::from(seconds) + 1)))
}

fn modified(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).and_then(|metadata| metadata.modified()).ok()
}
