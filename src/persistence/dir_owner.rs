//! Of the single servers that share a `dir`, only the one that has started last may save the
//! restart file. So after a rolling update, the old server leaves no outdated keys for a start.
//!
//! A start replaces an empty *owner file*, and keeps the new one open. A server may save as long as
//! the name leads to its file. The file stays after the server's end, because the keys of an
//! earlier server are outdated then, too.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use larder_base::file::{create, open};
use larder_hub::Hub;

/// Takes `dir` at the start, even from a running server. One that saves only on command leaves it
/// to its present owner, and saves beside that.
pub fn take(hub: &Hub) {
    let Some(path) = owner_path(hub) else {
        return;
    };

    // The start has checked that it can write there, and each snapshot reports a later fault.
    let file = if hub.config.load().saves_unasked() {
        let _ = fs::remove_file(&path);
        create(&path)
    } else {
        open(&path)
    };
    *hub.persistence.owner_file.lock() = file.ok();
}

/// Makes sure that this server may save the restart file. Without an owner file, any may.
///
/// # Errors
/// Another server has taken `dir` since the start of this one.
pub(crate) fn check(hub: &Hub) -> io::Result<()> {
    let Some(path) = owner_path(hub) else {
        return Ok(());
    };
    let Ok(named) = fs::symlink_metadata(&path) else {
        return Ok(());
    };

    // No other file can get the number of one that is open.
    let own = hub.persistence.owner_file.lock();
    let opened = own.as_ref().map(File::metadata).and_then(Result::ok);
    if opened.is_some_and(|opened| opened.ino() == named.ino()) {
        return Ok(());
    }
    Err(io::Error::other(
        "a later server has taken the directory; give each its own dir",
    ))
}

/// Whether a later server has taken `dir`, and still runs. It holds a lock on its owner file.
pub(crate) fn has_successor(hub: &Hub) -> bool {
    let named = owner_path(hub).and_then(|path| open(&path).ok());
    let is_locked = |file: File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
    check(hub).is_err() && named.is_some_and(is_locked)
}

/// `None` without `dir`, and for a cluster node, whose slot table decides on its snapshot.
fn owner_path(hub: &Hub) -> Option<PathBuf> {
    let paths = hub.config.load().snapshot_paths()?;
    (!hub.cluster.is_enabled()).then_some(paths.owner)
}
