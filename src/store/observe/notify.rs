//! Notification of a database's observers. Every change of a key passes through here.
//!
//! Without observers, a change costs one test.

use crate::db::{Db, Found};
use crate::key::Key;
use crate::observe::change::{Change, Edit, KeyState};
use crate::observe::events::KeyEvent;

impl Db {
    /// Notifies the observers that an entry was created, replaced or removed.
    #[inline]
    pub(crate) fn notify_change(&mut self, change: Change<'_>) {
        if self.observers.is_some() {
            self.notify_observers(&change);
        }
    }

    #[inline(never)]
    fn notify_observers(&mut self, change: &Change<'_>) {
        let Some(observers) = &mut self.observers else { return };
        let is_logged = observers.log.as_ref().is_some_and(|log| log.has_slot(change.slot));
        // Replicas remove expired keys on their own.
        let is_expiry = observers.removal_cause == Some(KeyEvent::Expired);
        self.has_changed |= observers.notify(change);
        if is_logged && !is_expiry {
            self.log_change(change);
        }
    }

    /// Notifies the observers that an entry was edited in place. Its expiration is the same as before.
    #[inline]
    pub(crate) fn notify_edit(&mut self, key: &Key<'_>, found: Found, edit: Edit) {
        if self.observers.is_some() {
            self.notify_observed_edit(key, found, edit);
        }
    }

    #[cold]
    fn notify_observed_edit(&mut self, key: &Key<'_>, found: Found, edit: Edit) {
        let state = KeyState::of(self.expires_at_ms(found));
        let slot = key.hashed.slot;
        let entry = Some(self.handle(found));
        self.notify_change(Change { slot, key: key.bytes, before: state, after: state, entry, edit });
    }
}
