//! Active expiry: removes expired keys and hash fields before a command finds them. Slices are
//! bounded because they run under the shard's lock.
//!
//! A replica removes the expired keys of its primary's slots on its own, which saves their removals
//! in the stream. It does so late: until then the primary may have prolonged a key, and that change
//! may still be on its way.

use crate::db::Db;
use crate::db::collections::{EditOutcome, KeyOutcome};
use crate::entry;
use crate::entry_table::REMOVALS_MAX;
use crate::expiry::by_time::Search;
use crate::expiry::hash_fields::next_field_expiry_ms;
use crate::index::bucket::ShrinkMode;
use crate::key_observers::events::KeyEvent;
use crate::memory::arena::Handle;
use crate::value::hash::Hash;

/// Expired entries removed under one hold of a shard's lock: about 10 µs. More would not stay in
/// the cache between the steps of `EntryTable::prepare_removals`.
pub(crate) const EXPIRED_PER_SLICE: usize = REMOVALS_MAX;
/// Hashes that one slice visits at most.
const HASHES_PER_SLICE: usize = 16;

/// Removes the expired keys and hash fields of a database.
pub(crate) struct ActiveExpiry<'a> {
    db: &'a mut Db,
}

impl<'a> ActiveExpiry<'a> {
    #[inline]
    pub(crate) fn new(db: &'a mut Db) -> Self {
        Self { db }
    }

    /// Removes up to `max` expired entries, or marks them as stale, and returns their number.
    pub(crate) fn expire(&mut self, now_ms: u64, max: usize) -> usize {
        let mut expired = std::mem::take(&mut self.db.handle_buffer);
        expired.clear();
        let expiry_of = |handle| self.db.table.deadline_ms(handle).unwrap_or(0);
        self.db
            .expiry
            .take_expired(now_ms, max, &mut expired, expiry_of);
        let count = expired.len();
        self.remove_expired(expired, count == max, now_ms);
        count
    }

    /// As [`Self::expire`], but keeps the entries of replica slots. Returns whether more remain.
    pub(crate) fn expire_own(&mut self, now_ms: u64, max: usize) -> bool {
        let mut expired = std::mem::take(&mut self.db.handle_buffer);
        expired.clear();
        let table = &self.db.table;
        let is_own = |handle| {
            table
                .deadline_ms(handle)
                .is_some_and(|deadline_ms| deadline_ms <= now_ms)
                && !self.db.observers.is_replica_entry(table, handle)
        };
        let has_more = self
            .db
            .expiry
            .take_selected(now_ms, max, &mut expired, is_own);
        self.remove_expired(expired, has_more, now_ms);
        has_more
    }

    /// Removes expired entries, which are no longer in the expiry index.
    fn remove_expired(&mut self, expired: Vec<Handle>, has_more: bool, now_ms: u64) {
        self.db.has_changed |= !expired.is_empty();
        let mode = if has_more {
            ShrinkMode::Lazy
        } else {
            ShrinkMode::Eager
        };
        for batch in expired.chunks(EXPIRED_PER_SLICE) {
            let hashes = self.db.table.prepare_removals(batch.iter().copied());
            for (&handle, &hashed) in batch.iter().zip(&hashes) {
                self.db.pass_deadline(hashed, handle, now_ms, mode);
            }
        }
        self.db.handle_buffer = expired;
    }

    /// Removes about `max` expired fields at most, and keys whose last field expired. Returns
    /// whether more remain.
    pub(crate) fn expire_fields(&mut self, now_ms: u64, max: usize) -> bool {
        self.expire_found_fields(now_ms, max, |db| {
            let expiry_of = |handle| next_field_expiry_ms(&db.table, handle).unwrap_or(0);
            db.field_expiry
                .index
                .first_expired(now_ms, expiry_of)
                .map_or(Search::Ended, Search::Found)
        })
    }

    /// As [`Self::expire_fields`], but keeps fields in replica slots until `delay_ms` after their
    /// expiration.
    pub(crate) fn expire_fields_by_role(&mut self, now_ms: u64, delay_ms: u64, max: usize) -> bool {
        self.expire_fields(now_ms.saturating_sub(delay_ms), max)
            || self.expire_found_fields(now_ms, max, |db| Self::search_own_hash(db, now_ms))
    }

    /// Looks for a hash with an expired field outside the replica slots, in one set of the index.
    fn search_own_hash(db: &mut Db, now_ms: u64) -> Search {
        let table = &db.table;
        db.field_expiry.index.find_selected(now_ms, |handle| {
            next_field_expiry_ms(table, handle).is_some_and(|expires_at_ms| expires_at_ms <= now_ms)
                && !db.observers.is_replica_entry(table, handle)
        })
    }

    fn expire_found_fields(
        &mut self,
        now_ms: u64,
        max: usize,
        search: impl Fn(&mut Db) -> Search,
    ) -> bool {
        let mut left = max;
        for _ in 0..HASHES_PER_SLICE {
            let handle = match search(self.db) {
                Search::Found(handle) => handle,
                Search::Continues => return true,
                Search::Ended => return false,
            };
            let removed = self.expire_fields_of(handle, now_ms, left);
            left = left.saturating_sub(removed);
            // Without room for the edited entry, the next slice tries again.
            if removed == 0 {
                return false;
            }
            if left == 0 {
                break;
            }
        }
        true
    }

    fn expire_fields_of(&mut self, handle: Handle, now_ms: u64, max: usize) -> usize {
        let key: Box<[u8]> = self.db.table.key(handle).into();
        let key = self.db.table.shard_map.key(&key);
        let Some(found) = self.db.peek(&key) else {
            return 0;
        };
        let cell = self.db.table.arena.cell(handle);
        let stamp = entry::stamp(cell);
        let frequency = entry::frequency(cell);
        let edited = self
            .db
            .edit_value::<Hash, _>(&key, Some(found), now_ms, |hash| {
                let removed = hash.expire_fields(now_ms, max);
                EditOutcome::changed_if(removed > 0, removed)
            });
        let Ok((removed, outcome)) = edited else {
            return 0;
        };
        // Expiry is no access, so the previous access statistics are restored.
        if let Some(found) = self.db.peek(&key) {
            let cell = self.db.table.arena.cell_mut(found.handle);
            entry::set_frequency(cell, frequency);
            self.db.set_stamp(found.handle, stamp);
        }
        // In a hidden slot, the slot's owner counts and publishes them.
        if !self.db.observers.is_hidden(key.hashed.slot) {
            self.db.removals.expired_fields += removed as u64;
            self.db
                .observers
                .record_event(KeyEvent::FieldsExpired, key.bytes);
            if outcome == KeyOutcome::Removed {
                self.db
                    .observers
                    .record_event(KeyEvent::LastFieldExpired, key.bytes);
            }
        }
        removed
    }
}
