//! The state that a cluster node saves with its keys at a shutdown. With it, the next process continues like one that
//! was suspended (R17). Slots are given as inclusive ranges.

use serde::{Deserialize, Serialize};

use crate::cluster::id::NodeId;
use crate::cluster::slot_table::SlotTable;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedNode {
    pub id: NodeId,
    /// The last process that the cluster knows, and whose keys these are.
    pub incarnation: u64,
    /// The last table that the process has installed. It names the slots that the process owned.
    pub table: SlotTable,
    /// Slots with valid old copies, and the epochs of these.
    pub kept: Vec<(u16, u64)>,
    /// Slots of which it was a replica with all keys.
    pub complete: Vec<(u16, u16)>,
    /// Slots with other copies. They only shorten the next copy.
    pub outdated: Vec<(u16, u16)>,
    /// Slots of which it was the interim owner with a complete record of removals.
    pub recording: Vec<(u16, u16)>,
    /// The names in this record.
    pub removals: Vec<Vec<u8>>,
}

impl SavedNode {
    /// Hexadecimal text, because tools print the auxiliary fields of a file.
    pub fn encode(&self) -> String {
        postcard::to_allocvec(self).unwrap_or_default().iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// The reverse of [`Self::encode`]; `None` for invalid text.
    pub fn decode(text: &[u8]) -> Option<Self> {
        let byte = |digits: &[u8]| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        let bytes: Vec<u8> = text.chunks(2).map(byte).collect::<Option<_>>()?;
        postcard::from_bytes::<Self>(&bytes).ok().filter(|node| node.table.validate().is_ok())
    }
}
