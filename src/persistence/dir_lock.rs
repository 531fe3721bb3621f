//! Of the single servers that share a snapshot, only the one that has started last may save it. So
//! after a rolling update, the old server leaves no outdated keys for the next start of the new.
//!
//! A start replaces the lock file with one of its own, and holds the lock until the process ends.
//! After that, an earlier server may save again: its keys are then the only ones in use.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tracing::warn;

use larder_base::file::create;
use larder_hub::Hub;

/// Removes the lock file when it is dropped, unless another server has replaced that.
#[must_use]
pub struct DirLock<'a>(&'a Hub);

impl<'a> DirLock<'a> {
    /// Takes `dir` at the start, even from a running server. One that saves only on command leaves
    /// it to the others.
    pub fn take(hub: &'a Hub) -> Self {
        if let Some(path) = lock_path(hub)
            && hub.config.load().saves_unasked()
            && claim(hub).is_err()
        {
            warn!(
                "another server holds {}, and saves no snapshot while this one runs; if both are \
                 to stay, give each its own dir",
                path.display()
            );
            // After a failure the other server keeps the lock, which each snapshot reports.
            let _ = fs::remove_file(&path).and_then(|()| claim(hub));
        }
        Self(hub)
    }
}

impl Drop for DirLock<'_> {
    fn drop(&mut self) {
        if let Some(path) = lock_path(self.0)
            && is_at(self.0.persistence.dir_lock.lock().as_ref(), &path)
        {
            // A file that stays does no harm, because its lock ends with the process.
            let _ = fs::remove_file(path);
        }
    }
}

/// Makes sure that this server may save, and takes the lock if it is free.
///
/// # Errors
/// Another server holds the lock.
pub(crate) fn claim(hub: &Hub) -> io::Result<()> {
    let Some(path) = lock_path(hub) else {
        return Ok(());
    };
    let mut own = hub.persistence.dir_lock.lock();
    if is_at(own.as_ref(), &path) {
        return Ok(());
    }

    match create(&path) {
        Ok(file) => *own = Some(file),
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
            return Err(io::Error::other(
                "another running server has taken the directory; give each its own dir",
            ));
        }
        // The snapshot reports a fault of the disk itself, and may succeed without the lock.
        Err(_) => {}
    }
    Ok(())
}

/// `None` without `dir`, and for a cluster node, whose slot table decides on its snapshot.
fn lock_path(hub: &Hub) -> Option<PathBuf> {
    let paths = hub.config.load().snapshot_paths()?;
    (!hub.cluster.is_enabled()).then_some(paths.lock)
}

/// Whether `path` still names this open file.
fn is_at(file: Option<&File>, path: &Path) -> bool {
    let Some(Ok(opened)) = file.map(File::metadata) else {
        return false;
    };
    fs::metadata(path).is_ok_and(|named| named.ino() == opened.ino())
}
