//! The numbers by which a primary and its replica refer to what has passed between them.

use serde::{Deserialize, Serialize};

use larder_store::transfer::changeset::ChangesetNumber;

/// A changeset of a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesetId {
    /// The shard of the primary whose log has it.
    pub shard: u8,
    pub number: ChangesetNumber,
}
