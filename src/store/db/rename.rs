//! RENAME, COPY and MOVE: entries that change their key or database.
//!
//! Moving a long value does not copy it, and copying one shares its bytes. A compressed value keeps
//! its stored form, until the sweep finds room to give it the one that its new key takes.

use std::sync::Arc;

use super::put::NewValue;
use super::{Db, Found};
use crate::compression::values::Head;
use crate::compression::{DetachedValue, Dictionary};
use crate::entry::MetadataBuf;
use crate::key::Key;
use crate::memory::arena::ArenaFull;
use crate::value::Value;
use crate::value::dirty_elements::Tracker;

/// A value in the form that its entry had.
#[derive(Debug)]
enum StoredValue {
    Plain(Value),
    Compressed {
        head: Head,
        content: Box<[u8]>,
        dictionary: Arc<Dictionary>,
    },
}

/// A value with its metadata, detached from any key.
#[derive(Debug)]
pub struct DetachedEntry {
    value: StoredValue,
    metadata: MetadataBuf,
}

/// Proof that a database has room for one more entry.
#[derive(Debug)]
pub struct Room(());

/// Most arena slabs that one more entry may need, including its place in the index.
const ENTRY_SLABS_MAX: usize = 64;

impl Db {
    /// Copies an entry's value and metadata. Long strings are shared.
    pub fn copy_out(&self, found: Found) -> Option<DetachedEntry> {
        let value = match self.table.compressed(self.handle(found)) {
            Some(compressed) => StoredValue::Compressed {
                head: compressed.head(),
                content: compressed.content().into(),
                dictionary: Arc::clone(compressed.dictionary()),
            },
            None => StoredValue::Plain(self.copy_value(found)?),
        };
        let metadata = self.metadata(found).into();
        Some(DetachedEntry { value, metadata })
    }

    /// Gives a string without an expiration that of a rule, and marks it as such.
    pub fn set_rule_expiry(
        &mut self,
        key: &Key<'_>,
        found: Found,
        expires_at_ms: u64,
        now_ms: u64,
    ) -> Result<(), ArenaFull> {
        let Some(mut entry) = self.copy_out(found) else {
            return Ok(());
        };
        entry.metadata.expires_at_ms = Some(expires_at_ms);
        entry.metadata.attributes = entry.metadata.attributes.with_rule_ttl();

        // A new expiration alone would not bring the mark to the replicas.
        self.attach(key, Some(found), entry, false, now_ms)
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
            .min(self.table.index.arena.slabs_left());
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
    /// proves that the destination has [room](Db::room).
    pub fn detach(&mut self, key: &Key<'_>, found: Found, _: Room) -> Option<DetachedEntry> {
        self.detach_keeping(key, found, None)
    }

    /// As [`Self::detach`], for an entry that is [attached](Self::attach) to `new_key` next, in a
    /// database with the same number. Replicas then rename a large collection themselves.
    pub fn detach_for(
        &mut self,
        key: &Key<'_>,
        found: Found,
        new_key: &Key<'_>,
        _: Room,
    ) -> Option<DetachedEntry> {
        let handle = self.handle(found);
        let writer = self.log_writer();
        let is_logged = writer.is_some_and(|mut writer| writer.add_rename(key, handle, new_key));
        self.detach_keeping(key, found, is_logged.then_some(Tracker::Log))
    }

    fn detach_keeping(
        &mut self,
        key: &Key<'_>,
        found: Found,
        kept: Option<Tracker>,
    ) -> Option<DetachedEntry> {
        let detached = match self.take_value(found) {
            Some(mut value) => {
                // Changes are tracked by key, and the key changes.
                for tracker in Tracker::ALL.into_iter().filter(|it| Some(*it) != kept) {
                    value.stop_tracking(tracker);
                }
                Some(DetachedEntry {
                    value: StoredValue::Plain(value),
                    metadata: self.metadata(found).into(),
                })
            }
            None => self.copy_out(found),
        };
        self.remove(key.hashed, found);
        detached
    }

    /// Stores a detached value under a key, replacing any present one. A compressed value whose
    /// form does not suit that key is converted at once if it `may_grow`, or else by a later sweep.
    pub fn attach(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        detached: DetachedEntry,
        may_grow: bool,
        now_ms: u64,
    ) -> Result<(), ArenaFull> {
        let metadata = detached.metadata.as_metadata();
        let compressed = match detached.value {
            StoredValue::Plain(value) => {
                return self.put(key, found, NewValue::Decoded(value), metadata, now_ms);
            }
            StoredValue::Compressed {
                head,
                ref content,
                ref dictionary,
            } => DetachedValue {
                head,
                content,
                dictionary,
            },
        };

        let value = NewValue::Compressed(compressed);
        self.put(key, found, value, metadata, now_ms)?;
        self.convert_key(key, may_grow);
        Ok(())
    }
}
