//! Fresh, stale and expired entries.
//!
//! An entry with a stale window stays in the index after its TTL, for GETLEASE alone. To all observers, the key
//! expires at its TTL. The entry is then *marked*, and moves within the expiry index to the end of its window. Its
//! later removal is no event. So the *deadline* of an entry, its place in the expiry index, is its expiration until
//! it is marked, and the end of its window afterwards.
//!
//! The mark is the state of one node. An entry that arrives from another node or a snapshot has none.

use crate::attributes::{Freshness, window_end_ms};
use crate::db::{Db, Found};
use crate::entry;
use crate::index::KeyHash;
use crate::index::bucket::ShrinkMode;
use crate::key::Key;
use crate::memory::arena::Handle;
use crate::observe::change::{Change, Edit, KeyState};
use crate::observe::events::KeyEvent;

/// The deadline of the entry in a cell, in Unix ms; `None` if it has no expiration.
#[inline]
pub(crate) fn deadline_ms(cell: &[u8], origin_ms: u64) -> Option<u64> {
    let expires_at_ms = entry::expires_at_ms(cell, origin_ms)?;
    if entry::is_marked_stale(cell) {
        return Some(window_end_ms(expires_at_ms, entry::attributes(cell).stale_seconds()));
    }
    Some(expires_at_ms)
}

impl Db {
    #[inline(always)]
    pub(crate) fn freshness(&self, handle: Handle, now_ms: u64) -> Freshness {
        Freshness::of(
            self.handle_expires_at_ms(handle),
            || self.attributes_at(handle).stale_seconds(),
            now_ms,
        )
    }

    /// Whether an entry is neither stale nor expired.
    #[inline(always)]
    pub fn is_fresh(&self, found: Found, now_ms: u64) -> bool {
        self.freshness(self.handle(found), now_ms) == Freshness::Fresh
    }

    /// Finds the key's entry if it is fresh. An expired entry is not removed.
    #[cold]
    pub fn peek_live(&self, key: &Key<'_>, now_ms: u64) -> Option<Found> {
        self.peek(key).filter(|&found| self.is_fresh(found, now_ms))
    }

    /// Finds the key's entry if it is stale.
    pub fn peek_stale(&self, key: &Key<'_>, now_ms: u64) -> Option<Found> {
        self.peek(key).filter(|found| self.freshness(found.handle, now_ms) == Freshness::Stale)
    }

    /// Finds the key's entry if it is fresh or stale, as a copy of the slot needs it.
    pub(crate) fn peek_unexpired(&self, key: &Key<'_>, now_ms: u64) -> Option<Found> {
        self.peek(key).filter(|found| self.freshness(found.handle, now_ms) != Freshness::Expired)
    }

    /// Removes the stale entry of a key for which [`Db::find`] has returned `None`, if there is one.
    #[inline]
    pub fn remove_stale(&mut self, key: &Key<'_>) {
        if self.stale_entries > 0 {
            self.remove_marked(key);
        }
    }

    #[inline(never)]
    fn remove_marked(&mut self, key: &Key<'_>) {
        if let Some(found) = self.peek(key)
            && entry::is_marked_stale(self.arena.cell(found.handle))
        {
            self.remove(key.hashed, found);
        }
    }

    #[inline]
    pub(crate) fn deadline_ms(&self, handle: Handle) -> Option<u64> {
        deadline_ms(self.arena.cell(handle), self.expiry_origin_ms)
    }

    /// Marks or removes an entry that is not fresh, ahead of the active expiry.
    #[cold]
    pub(crate) fn expire_found(&mut self, hashed: KeyHash, found: Found, now_ms: u64) {
        if let Some(deadline_ms) = self.deadline_ms(found.handle)
            && deadline_ms <= now_ms
        {
            self.expiry.remove(deadline_ms, found.handle);
            self.pass_deadline(hashed, found, now_ms, ShrinkMode::Eager);
        }
    }

    /// Marks or removes an entry whose deadline has passed, and which is no longer in the expiry index.
    pub(crate) fn pass_deadline(&mut self, hashed: KeyHash, found: Found, now_ms: u64, mode: ShrinkMode) {
        let handle = self.handle(found);
        let ends_ttl = !entry::is_marked_stale(self.arena.cell(handle));
        // In a hidden slot, the slot's owner counts the key.
        self.removals.expired += u64::from(ends_ttl && !self.is_hidden(hashed.slot));
        self.set_removal_cause(KeyEvent::Expired);
        if ends_ttl && self.freshness(handle, now_ms) == Freshness::Stale {
            self.mark_stale(hashed, handle);
        } else {
            self.remove_unscheduled(hashed, found, mode);
        }
    }

    fn mark_stale(&mut self, hashed: KeyHash, handle: Handle) {
        entry::mark_stale(self.arena.cell_mut(handle));
        self.stale_entries += 1;
        self.has_changed = true;
        self.reschedule_expiry(handle, None, handle, self.deadline_ms(handle));
        if self.observers.is_some() {
            let key: Box<[u8]> = self.key_of(handle).into();
            self.notify_change(Change {
                slot: hashed.slot,
                key: &key,
                before: KeyState::Volatile,
                after: KeyState::Volatile,
                entry: Some(handle),
                edit: Edit::Expiry,
            });
        }
    }
}
