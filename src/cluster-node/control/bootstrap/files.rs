//! Files of the bootstrap in the data directory: the promise to another node, and the id of the
//! cluster.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use larder_base::file::{self, FILE_MODE};
use larder_cluster_rules::bootstrap::PersistedState;
use larder_cluster_rules::id::ClusterId;

const PROMISE_FILE: &str = "cluster.promise";
const CLUSTER_FILE: &str = "cluster.id";

/// Reason that a file of the bootstrap cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapFileError {
    #[error("{0}: {1}")]
    Io(PathBuf, io::Error),
    #[error("{0} is invalid: remove the data directory")]
    Invalid(PathBuf),
}

/// Reads the promise of an earlier process of this node.
///
/// # Errors
/// The file cannot be read or is invalid.
pub(crate) fn load_promise(dir: Option<&Path>) -> Result<PersistedState, BootstrapFileError> {
    let Some((path, bytes)) = read_file(dir, PROMISE_FILE)? else {
        return Ok(PersistedState::default());
    };
    postcard::from_bytes(&bytes).map_err(|_| BootstrapFileError::Invalid(path))
}

/// Saves the promise. It must be on disk before another node gets it.
///
/// # Errors
/// The file cannot be written.
pub(crate) fn save_promise(
    dir: Option<&Path>,
    promise: PersistedState,
) -> Result<(), BootstrapFileError> {
    let bytes = postcard::to_vec(&promise).map_err(io::Error::other);
    write_file(dir, PROMISE_FILE, bytes)
}

/// Reads the cluster id that an earlier process of this node has saved.
///
/// # Errors
/// The file cannot be read or is invalid.
pub(crate) fn load_cluster_id(dir: Option<&Path>) -> Result<Option<ClusterId>, BootstrapFileError> {
    let Some((path, bytes)) = read_file(dir, CLUSTER_FILE)? else {
        return Ok(None);
    };
    let text = String::from_utf8_lossy(&bytes);
    match u128::from_str_radix(text.trim(), 16) {
        Ok(cluster) if cluster != 0 => Ok(Some(ClusterId(cluster))),
        _ => Err(BootstrapFileError::Invalid(path)),
    }
}

/// Saves the id of the cluster that this node belongs to.
///
/// # Errors
/// The file cannot be written.
pub(crate) fn save_cluster_id(
    dir: Option<&Path>,
    cluster: ClusterId,
) -> Result<(), BootstrapFileError> {
    write_file(dir, CLUSTER_FILE, Ok(format!("{cluster}\n").into_bytes()))
}

/// Reads a file with its path. Returns `None` without a data directory or file.
fn read_file(
    dir: Option<&Path>,
    name: &str,
) -> Result<Option<(PathBuf, Vec<u8>)>, BootstrapFileError> {
    let Some(path) = dir.map(|dir| dir.join(name)) else {
        return Ok(None);
    };
    match fs::read(&path) {
        Ok(bytes) => Ok(Some((path, bytes))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(BootstrapFileError::Io(path, error)),
    }
}

/// Replaces a small file atomically. Blocks, which is acceptable as it happens rarely.
fn write_file(
    dir: Option<&Path>,
    name: &str,
    content: io::Result<Vec<u8>>,
) -> Result<(), BootstrapFileError> {
    let Some(dir) = dir else { return Ok(()) };
    let path = dir.join(name);
    let written = content.and_then(|bytes| file::replace(&path, &bytes, FILE_MODE));
    written.map_err(|error| BootstrapFileError::Io(path, error))
}

#[cfg(test)]
mod tests {
    use super::{
        BootstrapFileError, PROMISE_FILE, load_cluster_id, load_promise, save_cluster_id,
        save_promise,
    };
    use larder_cluster_rules::bootstrap::PersistedState;
    use larder_cluster_rules::id::ClusterId;

    #[test]
    fn saved_files_are_loaded() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = Some(dir.path());
        assert_eq!(
            load_promise(dir).expect("no file"),
            PersistedState::default()
        );
        save_promise(dir, PersistedState::default()).expect("written");
        assert_eq!(load_promise(dir).expect("read"), PersistedState::default());
        assert_eq!(
            load_promise(None).expect("no directory"),
            PersistedState::default()
        );

        assert_eq!(load_cluster_id(dir).expect("no file"), None);
        save_cluster_id(dir, ClusterId(77)).expect("written");
        assert_eq!(load_cluster_id(dir).expect("read"), Some(ClusterId(77)));
    }

    #[test]
    fn an_invalid_file_is_an_error() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join(PROMISE_FILE), [9; 40]).expect("written");
        assert!(matches!(
            load_promise(Some(dir.path())),
            Err(BootstrapFileError::Invalid(_))
        ));
    }
}
