//! Node identity: the node id and the incarnation of the process.
//!
//! With a data directory, both survive restarts. The id is drawn once. The incarnation grows at each
//! start, and is in the file before any other node learns of it. Without the file the node gets a new id: it
//! must never vote under an id whose votes it has forgotten.
//!
//! The incarnation is at least the Unix time of the start. With a mere count, a directory from a backup would repeat an
//! incarnation, and the cluster would take its old snapshot for the memory of that process (R15).

use std::path::Path;

use crate::base::format::FormatLevels;
use crate::base::rng::Rng;
use crate::cluster::id::NodeId;

use super::state_file::StateFileError;
use super::storage::{RaftStorage, WriteMode};

/// Opens the Raft storage of the node; [`RaftStorage::identity`] returns the identity. Blocks, so call it
/// only at startup.
///
/// # Errors
/// The directory is in use, not writable, or has an invalid state file. The text says what to do.
pub fn open(
    dir: Option<&Path>,
    mode: WriteMode,
    known: FormatLevels,
    wall_ms: u64,
    rng: &mut Rng,
) -> Result<RaftStorage, StateFileError> {
    let new_id = NodeId::random(rng);
    match dir {
        Some(dir) => RaftStorage::open_directory(dir, mode, known, new_id, wall_ms),
        None => Ok(RaftStorage::in_memory(new_id)),
    }
}
