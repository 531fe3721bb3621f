//! The numbers by which a primary and its replica refer to what has passed between them.

use serde::{Deserialize, Serialize};

use larder_store::number_type;
use larder_store::replication::changeset::ChangesetNumber;

number_type! {
    /// Names an attachment, from 1. Each later one of the same process has a higher number.
    AttachmentNumber
}

number_type! {
    /// Names a first copy, from 1. Each later one of the same process has a higher number.
    CopyNumber
}

number_type! {
    /// The place of a message within its stream or first copy, from 0.
    MessageNumber
}

impl CopyNumber {
    /// Whether the copy began after an attachment was requested. A process takes both kinds of
    /// number from one counter.
    pub(crate) fn began_after(self, attachment: AttachmentNumber) -> bool {
        self.0 > attachment.0
    }
}

/// A changeset of a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesetId {
    /// The shard of the primary whose log has it.
    pub shard: u8,
    pub number: ChangesetNumber,
}
