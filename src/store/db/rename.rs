//! RENAME, COPY and MOVE: entries that change their key or database.
//!
//! Moving a long value does not copy it, and copying one shares its bytes. A compressed value keeps
//! its stored form, until the sweep finds room to give it the one that its new key takes.

use std::sync::Arc;

use super::put::{NewValue, Put};
use super::{Db, Found};
use crate::compression::values::Head;
use crate::compression::{DetachedValue, Dictionary};
use crate::entry::MetadataBuf;
use crate::key::Key;
use crate::key_observers::change::Cause;
use crate::memory::arena::ArenaFull;
use crate::replication::log::RECORDED_KEY_BYTES_MAX;
use crate::replication::record::Record;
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
    /// Present if replicas get the entry from their own copy of it.
    origin: Option<Origin>,
}

/// The key from which an entry comes.
#[derive(Debug)]
struct Origin {
    key: Box<[u8]>,
    /// The memory of the entry, if that key keeps it.
    copied_bytes: Option<usize>,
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
        Some(DetachedEntry {
            value,
            metadata,
            origin: None,
        })
    }

    /// As [`Self::copy_out`], for an entry that is [attached](Self::attach) to `new_key` next, in a
    /// database with the same number. Replicas then copy it themselves, if they can.
    pub fn copy_for(
        &self,
        key: &Key<'_>,
        found: Found,
        new_key: &Key<'_>,
    ) -> Option<DetachedEntry> {
        let origin = self.origin(key, new_key, Some(self.entry_bytes(found)));
        Some(DetachedEntry {
            origin,
            ..self.copy_out(found)?
        })
    }

    /// The origin of an entry, if replicas have it and also have the slot of the new key.
    fn origin(
        &self,
        key: &Key<'_>,
        new_key: &Key<'_>,
        copied_bytes: Option<usize>,
    ) -> Option<Origin> {
        let is_known = self.observers.log()?.has_sent(key.hashed.slot, key.bytes);
        let is_near = key.slot == new_key.slot && new_key.bytes.len() <= RECORDED_KEY_BYTES_MAX;
        (is_known && is_near).then(|| Origin {
            key: key.bytes.into(),
            copied_bytes,
        })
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
        self.detach_with(key, found, None)
    }

    /// As [`Self::detach`], for an entry that is [attached](Self::attach) to `new_key` next, in a
    /// database with the same number. Replicas then rename it themselves, if they can.
    pub fn detach_for(
        &mut self,
        key: &Key<'_>,
        found: Found,
        new_key: &Key<'_>,
        _: Room,
    ) -> Option<DetachedEntry> {
        self.detach_with(key, found, self.origin(key, new_key, None))
    }

    fn detach_with(
        &mut self,
        key: &Key<'_>,
        found: Found,
        origin: Option<Origin>,
    ) -> Option<DetachedEntry> {
        let detached = match self.take_value(found) {
            Some(mut value) => {
                // Changes are tracked by key, and the key changes.
                for tracker in Tracker::ALL {
                    value.stop_tracking(tracker);
                }
                Some(DetachedEntry {
                    value: StoredValue::Plain(value),
                    metadata: self.metadata(found).into(),
                    origin: None,
                })
            }
            None => self.copy_out(found),
        };

        // A damaged value gets no new key, so replicas need the removal.
        let cause = match (&detached, &origin) {
            (Some(_), Some(_)) => Cause::Rename,
            _ => Cause::Write,
        };
        self.remove_entry(key.hashed, self.handle(found), cause);
        detached.map(|detached| DetachedEntry { origin, ..detached })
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
        let write = match detached.origin {
            Some(_) => self.described_write_at(now_ms),
            None => self.write_at(now_ms),
        };
        let put = Put::new(key, found, metadata, write);

        match detached.value {
            StoredValue::Plain(value) => self.put_value(&put, NewValue::Decoded(value))?,
            StoredValue::Compressed {
                head,
                ref content,
                ref dictionary,
            } => {
                let value = DetachedValue {
                    head,
                    content,
                    dictionary,
                };
                self.put_value(&put, NewValue::Compressed(value))?;
                self.convert_key(key, may_grow);
            }
        }

        if let Some(origin) = &detached.origin
            && let Some(mut writer) = self.log_writer()
        {
            writer.add_transfer(key, &origin.record(key.bytes));
        }
        Ok(())
    }
}

impl Origin {
    fn record<'a>(&'a self, new_key: &'a [u8]) -> Record<'a> {
        let key = &self.key;
        match self.copied_bytes {
            Some(bytes) => Record::Copy {
                key,
                new_key,
                bytes,
            },
            None => Record::Rename { key, new_key },
        }
    }
}
