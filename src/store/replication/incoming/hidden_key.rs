//! What the records of another node do to one key, under the lock of its shard.

use crate::db::collections::{EditError, EditOutcome, KeyOutcome};
use crate::db::hyperloglog::RaiseError;
use crate::db::put::NewValue;
use crate::db::{Db, Found};
use crate::entry::{AccessStats, Metadata};
use crate::key::Key;
use crate::replication::incoming::ApplyError;
use crate::replication::record::EntryMeta;
use crate::string_attributes::{Attributes, Freshness};
use crate::value::edit::{self, Editable, RegisterEdit, Replay, StringEdit};
use crate::value::hash::Hash;
use crate::value::list::List;
use crate::value::set::Set;
use crate::value::stream::Stream;
use crate::value::zset::SortedSet;
use crate::value::{Value, ValueType};

/// An entry that has arrived. A collection is decoded before the lock is taken.
pub(super) struct IncomingEntry<'a> {
    pub meta: EntryMeta,
    pub attributes: Attributes<'a>,
    pub value: NewValue<'a>,
}

impl IncomingEntry<'_> {
    /// Gives a compressed value [the form](Db::new_value_of) that its key takes by now.
    fn for_key(mut self, db: &Db, key: &Key<'_>) -> Option<Self> {
        if let NewValue::Compressed(value) = self.value {
            self.value = db.new_value_of(key, value)?;
        }
        Some(self)
    }
}

/// A key of a hidden slot in a locked database. Records change nothing else.
pub(super) struct HiddenKey<'a> {
    db: &'a mut Db,
    key: &'a Key<'a>,
}

impl<'a> HiddenKey<'a> {
    /// Fails unless the slot is hidden. The node may have become its owner since the record was
    /// decoded.
    pub(super) fn new(db: &'a mut Db, key: &'a Key<'a>) -> Result<Self, ApplyError> {
        if !db.observers.is_hidden(key.hashed.slot) {
            return Err(ApplyError::UnexpectedSlot(key.slot));
        }
        Ok(Self { db, key })
    }

    /// Takes the value out of the entry; `None` if the key does not exist.
    pub(super) fn take_value(self) -> Option<Value> {
        let Self { db, key } = self;
        let found = db.peek(key)?;
        db.take_value(found).or_else(|| db.copy_value(found))
    }

    /// Stores an incoming value, or removes the key.
    pub(super) fn put(
        self,
        incoming: Option<IncomingEntry<'_>>,
        now_ms: u64,
    ) -> Result<(), ApplyError> {
        let Self { db, key } = self;
        if let Some(journals) = db.observers.journals_mut() {
            journals.note_whole(key.hashed.slot, key.bytes);
        }

        let found = db.peek(key);
        let is_live = |entry: &IncomingEntry<'_>| {
            let stale_seconds = || entry.attributes.stale_seconds();
            Freshness::of(entry.meta.expires_at_ms, stale_seconds, now_ms) != Freshness::Expired
        };
        // The next change from a primary may prolong the TTL, so a replica removes expired keys
        // late.
        let live = incoming
            .filter(|entry| is_live(entry) || db.observers.is_replica_slot(key.hashed.slot))
            .and_then(|entry| entry.for_key(db, key));
        let Some(entry) = live else {
            if let Some(found) = found {
                db.remove(key.hashed, found);
            }
            return Ok(());
        };

        let meta = entry.meta;
        let metadata = Metadata {
            expires_at_ms: meta.expires_at_ms,
            raw: meta.raw,
            attributes: entry.attributes,
        };

        // Most entries are replaced in their cell, so the next look-up need not search the index.
        let key = &Key {
            probable_entry: found.map_or(key.probable_entry, |found| db.handle(found)),
            ..*key
        };

        let stats = AccessStats {
            queue: meta.queue,
            frequency: meta.frequency,
            accessed_ms: meta.accessed_ms,
        };
        db.put_transferred(key, found, entry.value, metadata, stats, now_ms)?;
        db.sweep_after_edit();
        Ok(())
    }

    /// Takes the entry of another key of the slot, or a copy of it. Without one, it removes the key
    /// and returns false.
    pub(super) fn take_over(
        self,
        old_key: &[u8],
        is_copy: bool,
        now_ms: u64,
    ) -> Result<bool, ApplyError> {
        let Self { db, key } = self;
        let old_key = db.table.shard_map.key(old_key);
        if old_key.slot != key.slot {
            return Err(ApplyError::UnexpectedSlot(old_key.slot));
        }

        let room = db.room()?;
        let detached = db.peek(&old_key).and_then(|found| {
            if is_copy {
                db.copy_out(found)
            } else {
                db.detach(&old_key, found, room)
            }
        });
        let Some(detached) = detached else {
            return Self { db, key }.put(None, now_ms).map(|()| false);
        };

        if let Some(journals) = db.observers.journals_mut() {
            journals.note_whole(key.hashed.slot, key.bytes);
        }
        db.attach(key, db.peek(key), detached, false, now_ms)?;
        Ok(true)
    }

    /// Repeats an edit. If it does not fit, it removes the key and returns false. The lock is held
    /// meanwhile, so no client sees a part of it.
    pub(super) fn edit(
        mut self,
        edit: &[u8],
        replay: Replay<'_>,
        accessed_ms: u64,
        now_ms: u64,
    ) -> Result<bool, ApplyError> {
        let Some(found) = self.db.peek(self.key) else {
            return Ok(false);
        };
        let key = &Key {
            probable_entry: self.db.handle(found),
            ..*self.key
        };

        let fits = match edit::type_of(edit) {
            Some(ValueType::String) => self.edit_string(found, edit, now_ms)?,
            Some(ValueType::List) => self.repeat::<List>(found, edit, replay, now_ms)?,
            Some(ValueType::Set) => self.repeat::<Set>(found, edit, replay, now_ms)?,
            Some(ValueType::SortedSet) => self.repeat::<SortedSet>(found, edit, replay, now_ms)?,
            Some(ValueType::Hash) => self.repeat::<Hash>(found, edit, replay, now_ms)?,
            Some(ValueType::Stream) => self.repeat::<Box<Stream>>(found, edit, replay, now_ms)?,
            None => false,
        };

        // An edit that has emptied the value does not fit, because the primary sends a removal.
        let db = self.db;
        let Some(found) = db.peek(key) else {
            return Ok(false);
        };
        if !fits {
            db.remove(key.hashed, found);
            return Ok(false);
        }

        db.set_stamp(
            db.handle(found),
            db.table.clock.stamp_at(accessed_ms, now_ms),
        );
        db.sweep_after_edit();
        Ok(true)
    }

    fn repeat<T: Editable>(
        &mut self,
        found: Found,
        edit: &[u8],
        replay: Replay<'_>,
        now_ms: u64,
    ) -> Result<bool, ApplyError> {
        let edited = self
            .db
            .edit_value::<T, _>(self.key, Some(found), now_ms, |value| {
                EditOutcome::changed(value.repeat(edit, replay))
            });
        match edited {
            // A damaged value is evicted, and its edit then creates a new one.
            Ok((fits, outcome)) => Ok(fits && outcome == KeyOutcome::Changed),
            Err(EditError::WrongType) => Ok(false),
            Err(EditError::Full) => Err(ApplyError::OutOfMemory),
        }
    }

    fn edit_string(&mut self, found: Found, edit: &[u8], now_ms: u64) -> Result<bool, ApplyError> {
        let Some(present) = self.db.string(found).map(|string| string.len()) else {
            return Ok(false);
        };
        if let Some(edit) = RegisterEdit::decode(edit) {
            return self.raise_registers(found, &edit, now_ms);
        }

        let Self { db, key } = self;
        let Some(StringEdit { writes, length }) = StringEdit::decode(edit, present) else {
            return Ok(false);
        };

        let in_place = (length == present).then(|| {
            db.edit_in_place(key, found, now_ms, |string| {
                for (offset, bytes) in &writes {
                    string.write(*offset, bytes);
                }
                1
            })
        });
        if in_place.flatten().is_some() {
            return Ok(true);
        }

        let Some(found) = db.expand(key, found)? else {
            return Ok(false);
        };
        db.edit_string(key, Some(found), now_ms, |string| {
            for (offset, bytes) in &writes {
                string.write_at(*offset, bytes);
            }
        })?;
        Ok(true)
    }

    fn raise_registers(
        &mut self,
        found: Found,
        edit: &RegisterEdit,
        now_ms: u64,
    ) -> Result<bool, ApplyError> {
        let Self { db, key } = self;
        let changes =
            match db.raise_registers(key, Some(found), edit.raises.iter().copied(), now_ms) {
                Ok(changes) => changes,
                Err(RaiseError::Corrupt) => return Ok(false),
                Err(RaiseError::Full) => return Err(ApplyError::OutOfMemory),
            };

        let length = db
            .peek(key)
            .and_then(|found| Some(db.string(found)?.len() as u64));
        Ok(changes == edit.raises.len() as u64 && length == Some(edit.length))
    }

    /// Counts a read of an incoming entry. The key may have been removed or written since.
    pub(super) fn count_access(self, accessed_ms: u64, now_ms: u64) {
        let Self { db, key } = self;
        let Some(found) = db.peek(key) else { return };

        let handle = db.handle(found);
        let last_ms = accessed_ms.max(db.table.accessed_ms(handle));
        db.touch(found, now_ms);
        db.set_stamp(handle, db.table.clock.stamp_at(last_ms, now_ms));
    }

    /// Counts an access to an incoming entry, and sets its expiration. Returns false if the key
    /// does not exist.
    pub(super) fn set_expiry(
        self,
        expires_at_ms: Option<u64>,
        accessed_ms: u64,
        now_ms: u64,
    ) -> Result<bool, ApplyError> {
        let Self { db, key } = self;
        let Some(found) = db.peek(key) else {
            return Ok(false);
        };
        db.touch(found, now_ms);
        db.set_stamp(
            db.handle(found),
            db.table.clock.stamp_at(accessed_ms, now_ms),
        );
        if db.expires_at_ms(found) != expires_at_ms {
            db.set_expiry(key, found, expires_at_ms)?;
        }
        Ok(true)
    }
}
