//! RENAME, COPY and MOVE: entries that change their key or database.
//!
//! Moving a long value does not copy it, and copying one shares its bytes.

use smallvec::SmallVec;

use super::db::{Db, ExpiryUpdate, Found, NewString};
use super::key::Key;
use super::value::Value;
use super::value::dirty_elements::Tracker;
use crate::store::memory::arena::ArenaFull;

/// A value with its expiration, detached from any key.
#[derive(Debug)]
pub struct DetachedEntry {
    payload: DetachedValue,
    expires_at_ms: Option<u64>,
    raw: bool,
}

/// Proof that a database has room for one more entry.
#[derive(Debug)]
pub struct Room(());

/// Most arena blocks that one more entry may need, including its place in the index.
const ENTRY_BLOCKS_MAX: usize = 64;

#[derive(Debug)]
enum DetachedValue {
    Inline(SmallVec<[u8; 64]>),
    Value(Value),
}

impl Db {
    /// Copies an entry's value and expiration. Long strings are shared.
    pub fn copy_out(&self, found: Found) -> DetachedEntry {
        let payload = if self.is_inline(found) {
            DetachedValue::Inline(self.string(found).into())
        } else {
            DetachedValue::Value(self.copy_value(found))
        };
        DetachedEntry { payload, expires_at_ms: self.expires_at_ms(found), raw: self.is_raw(found) }
    }

    /// Checks that [`Db::attach`] will find room here, before the source entry is removed.
    ///
    /// # Errors
    /// The database is full, or nearly so.
    pub fn room(&self) -> Result<Room, ArenaFull> {
        let left = self.arena.blocks_left().min(self.index.blocks_left());
        if left < ENTRY_BLOCKS_MAX { Err(ArenaFull) } else { Ok(Room(())) }
    }

    /// Uses up all arena blocks.
    #[cfg(test)]
    pub fn exhaust(&mut self) {
        self.arena.exhaust();
    }

    /// Removes an entry and returns its value and expiration. Only small values are copied. `_` proves that the
    /// destination has [room](Db::room).
    pub fn detach(&mut self, key: &Key<'_>, found: Found, _: Room) -> DetachedEntry {
        let expires_at_ms = self.expires_at_ms(found);
        let raw = self.is_raw(found);
        let detached = match self.take_value(found) {
            Some(mut value) => {
                // Changes are tracked by key, and the key changes.
                for tracker in Tracker::ALL {
                    value.stop_tracking(tracker);
                }
                DetachedEntry { payload: DetachedValue::Value(value), expires_at_ms, raw }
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
        let expiry = detached.expires_at_ms.map_or(ExpiryUpdate::Clear, ExpiryUpdate::At);
        match detached.payload {
            DetachedValue::Inline(bytes) => {
                self.set_string(key, found, NewString { bytes: &bytes, raw: detached.raw }, expiry, now_ms)
            }
            DetachedValue::Value(value @ Value::Str(_)) => {
                self.set_object(key, found, value, detached.expires_at_ms, detached.raw, now_ms)
            }
            DetachedValue::Value(value) => self.set_value(key, found, value, expiry, now_ms),
        }
    }
}
