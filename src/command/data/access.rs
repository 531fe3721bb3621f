//! Typed access to values for command handlers, and the keyspace events of their changes.
//!
//! Access to a value of another type fails with `WRONGTYPE`. A handler that needs several values
//! first looks up all keys ([`Data::get_value`]), which may remove expired ones. It then borrows
//! the values together ([`Data::peek_value`]).

use crate::core::context::Cx;
use crate::core::database::Data;
use crate::core::spec::key_spec::KeySpec;
use crate::data::growth;
use larder_hub::pubsub::keyspace_events::{self, EventClass, KeyspaceEvent};
use larder_hub::thresholds::thresholds;
use larder_resp::error::Error;
use larder_store::db::collections::{EditError, EditOutcome, KeyOutcome};
use larder_store::db::{ExpiryUpdate, PlainHash};
use larder_store::key::Key;
use larder_store::value::edit::{Editable, Editor};
use larder_store::value::{Thresholds, Typed, Value, ValueType};

/// The key of most commands: the first argument. Each command adds its flags.
pub(super) const KEY: KeySpec = KeySpec::at(1);

/// Whether an edit creates a missing key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CreateMissing {
    Yes,
    No,
}

/// The reply to an edit that the store has refused.
pub(super) fn edit_error(error: EditError) -> Error {
    match error {
        EditError::WrongType => Error::WrongType,
        EditError::Full => Error::OutOfMemory,
    }
}

impl Cx<'_> {
    /// Deletes a key, counts the change and records `del`. Returns whether the key existed. Stops
    /// its fills in any case.
    #[inline]
    pub(crate) fn delete_key(&mut self, key: &Key<'_>) -> bool {
        self.record_deletion(key);
        let found = self.data.find_for_update(key);
        if let Some(found) = found {
            self.data.db(key).remove(key.hashed, found);
            self.data.dirty += 1;
            self.data.notify(EventClass::Generic, "del", key.bytes);
        }
        found.is_some()
    }

    /// Stores the result of a command, replacing any other value of the key. Deletes the key if the
    /// result is `None`.
    ///
    /// Counts one change and records `event` or `del`.
    ///
    /// # Errors
    /// `OOM` if the store has no room for the result.
    pub(crate) fn store_result(
        &mut self,
        key: &Key<'_>,
        result: Option<Value>,
        class: EventClass,
        event: &'static str,
    ) -> Result<(), Error> {
        let Some(value) = result else {
            self.delete_key(key);
            return Ok(());
        };
        let found = self.data.find_for_update(key);
        growth::check_value(self, key, found, &value)?;
        let now_ms = self.data.now_ms();
        let stored = self
            .data
            .db(key)
            .set_value(key, found, value, ExpiryUpdate::Clear, now_ms);
        stored.map_err(|_| Error::OutOfMemory)?;
        self.data.dirty += 1;
        self.data.notify(class, event, key.bytes);
        Ok(())
    }

    /// Edits the value under a key. With [`CreateMissing::Yes`], a missing key starts with an empty
    /// value.
    ///
    /// A value that is empty afterwards is removed. Returns the result of `edit` and what became of
    /// the key, or `None` if there was no key to edit.
    ///
    /// # Errors
    /// `WRONGTYPE`, or `OOM` if the store has no room for another entry. An error changes nothing.
    #[inline]
    pub(crate) fn edit<T: Editable, R>(
        &mut self,
        key: &Key<'_>,
        create: CreateMissing,
        edit: impl FnOnce(&mut Editor<'_, T>, &Thresholds) -> EditOutcome<R>,
    ) -> Result<Option<(R, KeyOutcome)>, Error> {
        let thresholds = self.thresholds();
        self.data
            .edit(key, create, |value| edit(value, &thresholds))
    }

    /// Returns the configured limits of compact encodings.
    pub fn thresholds(&mut self) -> Thresholds {
        thresholds(self.worker.config())
    }
}

impl Data<'_> {
    /// Like [`Cx::edit`], for edits that write removed elements to the reply, or that need no
    /// thresholds.
    ///
    /// # Errors
    /// As for [`Cx::edit`]. The caller must then truncate the reply.
    #[inline]
    pub(crate) fn edit<T: Editable, R>(
        &mut self,
        key: &Key<'_>,
        create: CreateMissing,
        edit: impl FnOnce(&mut Editor<'_, T>) -> EditOutcome<R>,
    ) -> Result<Option<(R, KeyOutcome)>, Error> {
        let now_ms = self.now_ms();
        let keeps_expired = self.keeps_expired;
        let db = self.db(key);
        let found = if keeps_expired {
            db.peek_live(key, now_ms)
        } else {
            db.find(key, now_ms)
        };
        if found.is_none() && create == CreateMissing::No {
            return Ok(None);
        }
        let edited = db.edit_value(key, found, now_ms, edit);
        edited.map(Some).map_err(edit_error)
    }

    /// Returns a key's value for reading. Counts as a hit or miss, and as an access.
    ///
    /// # Errors
    /// `WRONGTYPE` if the value has another type.
    #[inline]
    pub(crate) fn get_value<T: Typed>(
        &mut self,
        key: &Key<'_>,
    ) -> Result<Option<T::Ref<'_>>, Error> {
        let Some(found) = self.get(key) else {
            return Ok(None);
        };
        self.read_db(key)
            .collection(found)
            .and_then(T::of_ref)
            .map(Some)
            .ok_or(Error::WrongType)
    }

    /// As [`Self::get_value`], for a hash, which may be compressed. A damaged one counts as
    /// missing.
    ///
    /// # Errors
    /// `WRONGTYPE` if the value has another type.
    #[inline]
    pub(crate) fn get_hash(&mut self, key: &Key<'_>) -> Result<Option<PlainHash<'_>>, Error> {
        let Some(found) = self.get(key) else {
            return Ok(None);
        };
        let db = self.read_db(key);
        match db.hash(found) {
            None if db.value_type(found) != ValueType::Hash => Err(Error::WrongType),
            hash => Ok(hash),
        }
    }

    /// Returns a key's value unless it has expired, without counting an access. Look the key up
    /// first.
    ///
    /// # Errors
    /// `WRONGTYPE` if the value has another type.
    pub(crate) fn peek_value<T: Typed>(&self, key: &Key<'_>) -> Result<Option<T::Ref<'_>>, Error> {
        let Some(db) = self.existing_db(key) else {
            return Ok(None);
        };
        let Some(found) = db.peek_live(key, self.now_ms()) else {
            return Ok(None);
        };
        db.collection(found)
            .and_then(T::of_ref)
            .map(Some)
            .ok_or(Error::WrongType)
    }

    /// Records the event of an edit, and `del` if the key was deleted with its last element.
    #[inline]
    pub(super) fn notify_edit(
        &mut self,
        class: EventClass,
        event: &'static str,
        key: &Key<'_>,
        key_outcome: KeyOutcome,
    ) {
        self.notify(class, event, key.bytes);
        if key_outcome == KeyOutcome::Removed {
            self.notify(EventClass::Generic, "del", key.bytes);
        }
    }

    /// Records a keyspace event in the database of the session.
    #[inline]
    pub fn notify(&mut self, class: EventClass, event: &'static str, key: &[u8]) {
        self.notify_in(self.db, class, event, key);
    }

    /// Records a keyspace event in a given database.
    #[inline]
    pub(crate) fn notify_in(
        &mut self,
        db: usize,
        class: EventClass,
        event: &'static str,
        key: &[u8],
    ) {
        if self.event_classes & class as u32 != 0 {
            self.events.push(KeyspaceEvent {
                class,
                name: event,
                db,
                key: key.into(),
            });
        }
    }

    /// Takes all keyspace events of the command, those of the store first. Disabled classes have
    /// none.
    pub(crate) fn take_events(&mut self) -> Vec<KeyspaceEvent> {
        self.insert_store_events(0);
        std::mem::take(&mut self.events)
    }

    /// Moves the store's events before those that the command has recorded, which start at index
    /// `at`.
    pub(crate) fn insert_store_events(&mut self, at: usize) {
        let enabled = self.event_classes;
        if enabled & keyspace_events::STORE_CLASSES == 0 {
            return;
        }
        let mut store_events = Vec::new();
        self.for_each_locked(|_, shard| store_events.extend(shard.take_events()));
        if store_events.is_empty() {
            return;
        }
        let events = store_events.into_iter().map(KeyspaceEvent::from);
        // The command may have published earlier events.
        let at = at.min(self.events.len());
        drop(self.events.splice(
            at..at,
            events.filter(|event| enabled & event.class as u32 != 0),
        ));
    }
}
