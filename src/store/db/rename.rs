//! RENAME, COPY and MOVE: entries that change their key or database.
//!
//! Moving a long value does not copy it, and copying one shares its bytes. A compressed value is
//! compressed again, because the rule of its new key may differ.

use super::put::NewValue;
use super::{Db, Found};
use crate::attributes::AttributesBuf;
use crate::entry::Metadata;
use crate::key::Key;
use crate::memory::arena::ArenaFull;
use crate::value::Value;
use crate::value::dirty_elements::Tracker;

/// A value with its [`Metadata`], detached from any key.
#[derive(Debug)]
pub struct DetachedEntry {
    value: NewValue<'static>,
    expires_at_ms: Option<u64>,
    raw: bool,
    attributes: AttributesBuf,
}

impl DetachedEntry {
    fn new(value: Value, metadata: Metadata<'_>) -> Self {
        let Metadata {
            expires_at_ms,
            raw,
            attributes,
        } = metadata;
        Self {
            value: NewValue::Decoded(value),
            expires_at_ms,
            raw,
            attributes: attributes.into(),
        }
    }
}

/// Proof that a database has room for one more entry.
#[derive(Debug)]
pub struct Room(());

/// Most arena slabs that one more entry may need, including its place in the index.
const ENTRY_SLABS_MAX: usize = 64;

impl Db {
    /// Copies an entry's value and metadata. Long strings are shared. `None` if the value is
    /// damaged.
    pub fn copy_out(&self, found: Found) -> Option<DetachedEntry> {
        Some(DetachedEntry::new(
            self.copy_value(found)?,
            self.metadata(found),
        ))
    }

    /// Checks that [`Db::attach`] will find room here, before the source entry is removed.
    ///
    /// # Errors
    /// The database is full, or nearly so.
    pub fn room(&self) -> Result<Room, ArenaFull> {
        let left = self
            .table
            .arena
            .slabs_left()
            .min(self.table.index.slabs_left());
        if left < ENTRY_SLABS_MAX {
            Err(ArenaFull)
        } else {
            Ok(Room(()))
        }
    }

    /// Uses up all arena slabs.
    #[cfg(any(test, feature = "test-util"))]
    pub fn exhaust(&mut self) {
        self.table.arena.exhaust();
    }

    /// Removes an entry and returns its value and metadata. Only small values are copied. `_`
    /// proves that the destination has [room](Db::room). `None` if the value was damaged.
    pub fn detach(&mut self, key: &Key<'_>, found: Found, _: Room) -> Option<DetachedEntry> {
        let detached = match self.take_value(found) {
            Some(mut value) => {
                // Changes are tracked by key, and the key changes.
                for tracker in Tracker::ALL {
                    value.stop_tracking(tracker);
                }
                Some(DetachedEntry::new(value, self.metadata(found)))
            }
            None => self.copy_out(found),
        };
        self.remove(key.hashed, found);
        detached
    }

    /// Stores a detached value under a key, replacing any present one.
    pub fn attach(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        detached: DetachedEntry,
        now_ms: u64,
    ) -> Result<(), ArenaFull> {
        let DetachedEntry {
            value,
            expires_at_ms,
            raw,
            attributes,
        } = detached;
        let metadata = Metadata {
            expires_at_ms,
            raw,
            attributes: attributes.as_attributes(),
        };
        self.put(key, found, value, metadata, now_ms)
    }
}
