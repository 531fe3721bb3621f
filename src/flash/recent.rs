//! A direct-mapped table of recently read records. A value that returns to the disk unchanged needs no second write.

use crate::ring::Location;

/// A record's location, and a second hash of its bytes with a secret seed. Without that, a client could build a value
/// with the hash of another client's value, which would then be replaced by it.
#[derive(Clone, Copy)]
pub(crate) struct Recent {
    pub(crate) location: Location,
    pub(crate) seeded_hash: u64,
}

pub(crate) struct RecentReads {
    slots: Vec<Option<Recent>>,
}

impl RecentReads {
    pub(crate) fn new(memory_bytes: usize) -> Self {
        Self { slots: vec![None; memory_bytes / size_of::<Option<Recent>>()] }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of_val(self.slots.as_slice())
    }

    /// The only slot in which a record with this hash can be.
    pub(crate) fn slot(&mut self, hash: u64) -> &mut Option<Recent> {
        let index = (hash % self.slots.len() as u64) as usize;
        &mut self.slots[index]
    }
}
