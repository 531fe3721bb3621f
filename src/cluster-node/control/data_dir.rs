//! The node's files in the data directory, apart from the Raft state: the id of its cluster, and
//! its promise to another node. [`check`] reads all files before the start changes one.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use larder_cluster_rules::bootstrap::PersistedState;
use larder_cluster_rules::id::ClusterId;
use larder_cluster_rules::saved_node::SavedNode;
use larder_cluster_rules::slot_table::SlotTable;
use larder_raft::read_state_file;
use larder_stored::file::FileError;
use larder_stored::format::{CLUSTER_ID, PROMISE, RAFT_STATE};

/// The contents of `cluster.id`.
#[derive(Serialize, Deserialize)]
pub struct SavedClusterId {
    cluster: ClusterId,
}

/// Reason that a node cannot continue from its data directory.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
        "{0} is missing, although the directory has other files of a node. Put it back. Or start this node on an \
        empty directory, and it joins the other nodes as a new one. If there are none, `larder import DIR` copies \
        the data of this directory into a new server"
    )]
    Missing(PathBuf),
}

/// Checks that a node can continue from a data directory, and changes nothing. `saved` is the state
/// in its snapshot. Returns the last slot table that the node has stored, which may be empty.
///
/// # Errors
/// A file cannot be read. Or one is missing, without which the node would discard its keys or could
/// never join.
pub fn check(dir: &Path, saved: Option<&SavedNode>) -> Result<SlotTable, DataDirError> {
    let state = read_state_file(dir)?;
    let cluster = load_cluster_id(Some(dir))?;
    if cluster.is_none() {
        load_promise(Some(dir))?;
    }

    let saved = saved.filter(|saved| saved.table.cluster.is_bootstrapped());
    let was_member = cluster.is_some() || saved.is_some();
    // The only member of a cluster rebuilds its state from the snapshot.
    if state.is_none() && was_member && !saved.is_some_and(SavedNode::was_only_member) {
        return Err(DataDirError::Missing(RAFT_STATE.path(dir)));
    }
    let node = state.as_ref().map(|state| state.node);
    if cluster.is_none() && saved.is_some_and(|saved| node != Some(saved.id)) {
        return Err(DataDirError::Missing(CLUSTER_ID.path(dir)));
    }

    Ok(match saved {
        Some(saved) => saved.table.clone(),
        None => state.map_or_default(|state| state.latest_table()),
    })
}

/// Reads the promise of an earlier process of this node.
pub(crate) fn load_promise(dir: Option<&Path>) -> Result<PersistedState, FileError> {
    let promise = dir.map_or(Ok(None), |dir| PROMISE.read(dir))?;
    Ok(promise.unwrap_or_default())
}

/// Saves the promise. It must be on disk before another node gets it. Blocks, which is acceptable
/// as it happens rarely.
pub(crate) fn save_promise(dir: Option<&Path>, promise: PersistedState) -> Result<(), FileError> {
    dir.map_or(Ok(()), |dir| PROMISE.write(dir, &promise))
}

/// Reads the cluster id that an earlier process of this node has saved.
fn load_cluster_id(dir: Option<&Path>) -> Result<Option<ClusterId>, FileError> {
    let saved: Option<SavedClusterId> = dir.map_or(Ok(None), |dir| CLUSTER_ID.read(dir))?;
    Ok(saved.map(|saved| saved.cluster))
}

/// Returns the cluster of an earlier process of this node. A process that stopped just as it joined
/// has named it only in its snapshot, so the id is saved now. [`check`] must have accepted `saved`.
pub(crate) fn recover_cluster_id(
    dir: Option<&Path>,
    saved: Option<&SavedNode>,
) -> Result<Option<ClusterId>, FileError> {
    if let Some(cluster) = load_cluster_id(dir)? {
        return Ok(Some(cluster));
    }

    let cluster = saved.map(|saved| saved.table.cluster);
    let Some(cluster) = cluster.filter(|cluster| cluster.is_bootstrapped()) else {
        return Ok(None);
    };
    save_cluster_id(dir, cluster)?;
    Ok(Some(cluster))
}

/// Saves the id of the cluster that this node belongs to.
pub(crate) fn save_cluster_id(dir: Option<&Path>, cluster: ClusterId) -> Result<(), FileError> {
    dir.map_or(Ok(()), |dir| {
        CLUSTER_ID.write(dir, &SavedClusterId { cluster })
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::{load_cluster_id, load_promise, save_cluster_id, save_promise};
    use larder_cluster_rules::bootstrap::PersistedState;
    use larder_cluster_rules::id::ClusterId;
    use larder_stored::file::FileError;
    use larder_stored::format::PROMISE;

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
        std::fs::write(PROMISE.path(dir.path()), [9; 40]).expect("written");
        assert_matches!(load_promise(Some(dir.path())), Err(FileError::Invalid(..)));
    }
}
