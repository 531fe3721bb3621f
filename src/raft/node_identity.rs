//! Node identity: the node id and the incarnation of the process.
//!
//! With a data directory, both survive restarts. The id is drawn once. The incarnation grows at
//! each start, and is in the file before any other node learns of it. Without the file the node
//! gets a new id: it must never vote under an id whose votes it has forgotten. The only member of a
//! cluster is the exception.
//!
//! The incarnation is at least the Unix time of the start. With a mere count, a directory from a
//! backup would repeat an incarnation, and the cluster would take its old snapshot for the memory
//! of that process (R15).

use std::path::Path;

use larder_base::clock::UnixTime;
use larder_base::rng::Rng;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::saved_node::SavedNode;
use larder_stored::format::RAFT_STATE;

use super::state_file::{StateFile, StateFileError, StoredState};
use super::storage::{RaftStorage, WriteMode};

/// Opens the Raft storage of the node; [`RaftStorage::identity`] returns the identity. Blocks, so
/// call it only at startup.
///
/// # Errors
/// The directory is in use, not writable, or has an invalid state file. The text says what to do.
pub fn open(
    dir: Option<&Path>,
    mode: WriteMode,
    now: UnixTime,
    rng: &mut Rng,
) -> Result<RaftStorage, StateFileError> {
    let new_id = NodeId::random(rng);
    match dir {
        Some(dir) => RaftStorage::open_directory(dir, mode, new_id, now.as_millis()),
        None => Ok(RaftStorage::in_memory(new_id)),
    }
}

/// Writes a missing state file from the snapshot of a node that was the only member of its cluster.
/// No other node has seen its votes, and none could admit it as a new member. Blocks, so call it
/// only at startup, before [`open`].
///
/// # Errors
/// As for [`open`].
pub fn restore_only_member(dir: &Path, saved: &SavedNode) -> Result<(), StateFileError> {
    if !saved.was_only_member() {
        return Ok(());
    }
    let (file, None) = StateFile::open(dir)? else {
        return Ok(());
    };
    let mut state = StoredState {
        node: saved.id,
        incarnation: saved.incarnation,
        generation: saved.table.generation,
        ..StoredState::default()
    };
    state.become_only_voter(saved.table.clone());
    tracing::warn!(
        "{}: the state file is missing; this node continues from its snapshot",
        dir.display()
    );
    file.write(&RAFT_STATE.encode_file(&state))
}
