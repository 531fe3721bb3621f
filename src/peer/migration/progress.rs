//! Progress of the slot migrations from or to this node, for `CLUSTER GETSLOTMIGRATIONS`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::base::lock::Mutex;
use crate::cluster::slot_table::SlotTable;

/// The running slot migrations from or to this node.
#[derive(Default)]
pub struct ProgressRegistry {
    active: Mutex<BTreeMap<u64, Progress>>,
}

/// Progress of a slot migration from or to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Number of copied keys.
    pub keys: u64,
    /// Number of copied bytes.
    pub bytes: u64,
    /// Start of the migration, in Unix ms.
    pub began_ms: u64,
}

impl ProgressRegistry {
    /// Progress of all migrations, by id.
    pub fn progress(&self) -> BTreeMap<u64, Progress> {
        self.active.lock().clone()
    }

    /// Adds a migration. Returns false if it is running already.
    pub fn begin(&self, id: u64, began_ms: u64) -> bool {
        match self.active.lock().entry(id) {
            Entry::Vacant(entry) => {
                entry.insert(Progress { keys: 0, bytes: 0, began_ms });
                true
            }
            Entry::Occupied(_) => false,
        }
    }

    /// Adds copied keys and bytes.
    pub fn record(&self, id: u64, keys: u64, bytes: u64) {
        if let Some(progress) = self.active.lock().get_mut(&id) {
            progress.keys += keys;
            progress.bytes += bytes;
        }
    }

    /// Removes the migrations that the slot table no longer lists.
    pub fn remove_ended(&self, table: &SlotTable) {
        self.active.lock().retain(|id, _| table.has_migration(*id));
    }
}
