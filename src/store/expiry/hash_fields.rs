//! Expiration of hash fields (HEXPIRE): an index of hashes by their next field expiration, and bounded removal.
//!
//! Code that stores, edits, moves or removes an entry must update this index: [`Db::next_field_expiry_ms`] before
//! the change, [`Db::reindex_fields`] after it. For entries that are no hashes, this costs one look at the entry's
//! kind.

use crate::collections::{EditOutcome, KeyOutcome};
use crate::db::Db;
use crate::entry::{self, EntryKind};
use crate::expiry::{ExpiryIndex, Selection};
use crate::memory::arena::{Arena, Handle};
use crate::memory::object::ObjectTable;
use crate::observe::events::KeyEvent;
use crate::value::hash::{Hash, HashRef};
use crate::value::{Collection, PackedEncoding, Value};

/// Hashes that one slice visits at most.
const HASHES_PER_SLICE: usize = 16;

/// Result of one step of the search for a hash with expired fields.
enum Search {
    Found(Handle),
    /// The step has found none, but the next one may.
    Continues,
    Ended,
}

/// When the first field of an entry's hash expires, in Unix ms; `None` if no field does.
#[inline(always)]
fn next_field_expiry_ms(arena: &Arena, objects: &ObjectTable, handle: Handle) -> Option<u64> {
    let cell = arena.cell(handle);
    // Each write of a string comes here, and should not pay for a call.
    if entry::kind(cell) == EntryKind::Inline { None } else { next_field_expiry_in(cell, objects) }
}

fn next_field_expiry_in(cell: &[u8], objects: &ObjectTable) -> Option<u64> {
    match entry::kind(cell) {
        EntryKind::Inline => None,
        EntryKind::Packed => {
            let (encoding, bytes) = entry::packed(cell);
            (encoding == PackedEncoding::HashWithTtl)
                .then(|| Hash::packed_reference(encoding, bytes))
                .and_then(HashRef::next_expiry_ms)
        }
        EntryKind::Object => match &objects.get(entry::object_number(cell))?.value {
            Value::Hash(hash) => hash.as_ref().next_expiry_ms(),
            _ => None,
        },
    }
}

impl Db {
    /// When the first field of an entry's hash expires, in Unix ms; `None` if no field does.
    #[inline]
    pub(crate) fn next_field_expiry_ms(&self, handle: Handle) -> Option<u64> {
        next_field_expiry_ms(&self.arena, &self.objects, handle)
    }

    /// Number of hashes with an expiring field.
    pub fn hashes_with_field_ttl(&self) -> usize {
        self.field_expiry.entries()
    }

    /// Updates the index for an entry that was stored, edited or moved. `old_ms` is what
    /// [`Db::next_field_expiry_ms`] returned for `old` before the change.
    #[inline]
    pub(crate) fn reindex_fields(&mut self, old: Handle, old_ms: Option<u64>, new: Handle) {
        let new_ms = self.next_field_expiry_ms(new);
        if (old_ms, new_ms) != (None, None) && (old, old_ms) != (new, new_ms) {
            self.move_in_field_index(old, old_ms, new, new_ms);
        }
    }

    #[cold]
    fn move_in_field_index(&mut self, old: Handle, old_ms: Option<u64>, new: Handle, new_ms: Option<u64>) {
        self.has_changed = true;
        self.unindex_fields(old, old_ms);
        let Self { arena, objects, field_expiry, .. } = self;
        if let Some(new_ms) = new_ms {
            field_expiry
                .insert(new_ms, new, |handle| next_field_expiry_ms(arena, objects, handle).unwrap_or(0));
        }
    }

    /// Removes an entry from the index. `expires_at_ms` is the result of [`Db::next_field_expiry_ms`].
    #[inline]
    pub(crate) fn unindex_fields(&mut self, handle: Handle, expires_at_ms: Option<u64>) {
        if let Some(expires_at_ms) = expires_at_ms {
            self.has_changed = true;
            self.field_expiry.remove(expires_at_ms, handle);
        }
    }

    /// Removes about `max` expired fields at most, and keys whose last field expired. Returns whether more remain.
    pub fn expire_fields(&mut self, now_ms: u64, max: usize) -> bool {
        self.expire_found_fields(now_ms, max, |db| {
            let expiry_of = |handle| db.next_field_expiry_ms(handle).unwrap_or(0);
            db.field_expiry.first_expired(now_ms, expiry_of).map_or(Search::Ended, Search::Found)
        })
    }

    /// As [`Db::expire_fields`], but keeps fields in followed slots until `delay_ms` after their expiration.
    pub(crate) fn expire_fields_by_role(&mut self, now_ms: u64, delay_ms: u64, max: usize) -> bool {
        self.expire_fields(now_ms.saturating_sub(delay_ms), max)
            || self.expire_found_fields(now_ms, max, |db| db.search_own_hash(now_ms))
    }

    /// Looks for a hash with an expired field outside the followed slots, in one set of the index.
    fn search_own_hash(&mut self, now_ms: u64) -> Search {
        let is_own = |&handle: &Handle| {
            self.next_field_expiry_ms(handle).is_some_and(|expires_at_ms| expires_at_ms <= now_ms)
                && !self.is_handle_followed(handle)
        };
        let Selection { bound, next, .. } = self.field_expiry.selection(now_ms);
        if let Some(handle) = self.field_expiry.sets.get(&bound).and_then(|set| set.iter().find(is_own)) {
            return Search::Found(handle);
        }
        let Some(next) = next else { return Search::Ended };
        self.field_expiry.selected_from = next;
        Search::Continues
    }

    fn expire_found_fields(&mut self, now_ms: u64, max: usize, search: impl Fn(&mut Self) -> Search) -> bool {
        let mut left = max;
        for _ in 0..HASHES_PER_SLICE {
            let handle = match search(self) {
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
        let key: Box<[u8]> = self.key_of(handle).into();
        let key = self.shard_map.key(&key);
        let Some(found) = self.peek(&key) else { return 0 };
        let (clock, frequency) = {
            let cell = self.arena.cell(handle);
            (entry::access_clock(cell), entry::frequency(cell))
        };
        let edited = self.edit_value::<Hash, _>(&key, Some(found), now_ms, |hash| {
            let removed = hash.expire_fields(now_ms, max);
            EditOutcome::changed_if(removed > 0, removed)
        });
        let Ok((removed, outcome)) = edited else { return 0 };
        // Expiry is no access, so the previous access statistics are restored.
        if let Some(found) = self.peek(&key) {
            let cell = self.arena.cell_mut(self.handle(found));
            entry::touch(cell, clock);
            entry::set_frequency(cell, frequency);
        }
        // In a hidden slot, the slot's owner counts and publishes them.
        if !self.is_hidden(key.hashed.slot) {
            self.removals.expired_fields += removed as u64;
            self.record_event(KeyEvent::FieldsExpired, key.bytes);
            if outcome == KeyOutcome::Removed {
                self.record_event(KeyEvent::LastFieldExpired, key.bytes);
            }
        }
        removed
    }

    #[cfg(test)]
    pub(crate) fn validate_fields(&self, handles: impl Iterator<Item = Handle>) {
        self.field_expiry
            .validate(|handle| self.next_field_expiry_ms(handle).expect("a field with an expiration"));
        let with_ttl = handles.filter(|&handle| self.next_field_expiry_ms(handle).is_some()).count();
        assert_eq!(with_ttl, self.field_expiry.entries());
    }
}

impl ExpiryIndex {
    /// All entries.
    pub(crate) fn handles(&self) -> impl Iterator<Item = Handle> {
        self.sets.values().flat_map(|set| set.iter())
    }

    /// An entry that expired by `now_ms`, from the first non-empty set.
    fn first_expired(&self, now_ms: u64, expiry_of: impl Fn(Handle) -> u64) -> Option<Handle> {
        self.first_set(now_ms)?.find(|&handle| expiry_of(handle) <= now_ms)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::collections::EditOutcome;
    use crate::db::{Db, ExpiryUpdate};
    use crate::eviction::policy::Policy;
    use crate::key::ShardMap;
    use crate::observe::events::KeyEvent;
    use crate::value::hash::{FieldExpiryUpdate, Hash};
    use crate::value::{Thresholds, ValueRef};
    use larder_base::rng::Rng;

    const START_MS: u64 = 1_800_000_000_000;

    type Model = BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, u64>>;

    fn edit<R>(db: &mut Db, name: &[u8], now_ms: u64, run: impl FnOnce(&mut Hash) -> R) -> R {
        let shard_map = db.shard_map.clone();
        let key = shard_map.key(name);
        let found = db.find(&key, now_ms);
        db.edit_value::<Hash, _>(&key, found, now_ms, |hash| EditOutcome::changed(run(hash))).expect("room").0
    }

    fn compare(db: &Db, model: &Model, now_ms: u64) {
        db.validate();
        let shard_map = db.shard_map.clone();
        let alive = |fields: &BTreeMap<Vec<u8>, u64>| {
            fields.values().filter(|&&expires_at_ms| expires_at_ms > now_ms).count()
        };
        for (name, fields) in model {
            let found = db.peek(&shard_map.key(name));
            let seen = found.map_or(0, |found| match db.value(found) {
                ValueRef::Hash(hash) => hash.len(now_ms),
                _ => 0,
            });
            assert_eq!(seen, alive(fields), "{name:?}");
        }
    }

    fn step(db: &mut Db, model: &mut Model, rng: &mut Rng, now_ms: u64) {
        let shard_map = db.shard_map.clone();
        let name = match rng.below(60) {
            number @ 0..10 => format!("{{long}}{number}{}", "x".repeat(300)).into_bytes(),
            number => format!("key:{number}").into_bytes(),
        };
        let key = shard_map.key(&name);
        let found = db.find(&key, now_ms);
        let field = format!("f{}", rng.below(40)).into_bytes();
        let expires_at_ms = now_ms + 1 + rng.below(3000);
        let limits = Thresholds { hash_max_listpack_entries: 20, ..Thresholds::default() };
        match rng.below(12) {
            0..4 => {
                let (expiry, field_expires_at_ms) = match rng.below(3) {
                    0 => (FieldExpiryUpdate::At(expires_at_ms), expires_at_ms),
                    _ => (FieldExpiryUpdate::Clear, u64::MAX),
                };
                let value = vec![b'v'; rng.below(60) as usize];
                edit(db, &name, now_ms, |hash| hash.set(&field, &value, expiry, &limits, now_ms));
                model.entry(name).or_default().insert(field, field_expires_at_ms);
            }
            4..6 => {
                edit(db, &name, now_ms, |hash| {
                    let is_seen = hash.as_ref().expires_at_ms(&field, now_ms).is_some();
                    is_seen && hash.set_expiry(&field, Some(expires_at_ms))
                });
                if let Some(present) = model.get_mut(&name).and_then(|fields| fields.get_mut(&field)) {
                    *present = expires_at_ms;
                }
            }
            6..8 => {
                edit(db, &name, now_ms, |hash| hash.remove(&field, now_ms));
                model.get_mut(&name).map(|fields| fields.remove(&field));
            }
            8 => {
                if let Some(found) = found {
                    db.remove(key.hashed, found);
                }
                model.remove(&name);
            }
            9 => {
                let Some(found) = found else { return };
                let other = format!("key:{}", rng.below(60)).into_bytes();
                let is_moved = rng.below(2) == 0;
                let room = db.room().expect("room");
                let detached = if is_moved { db.detach(&key, found, room) } else { db.copy_out(found) };
                let fields = model.get(&name).cloned().unwrap_or_default();
                if is_moved {
                    model.remove(&name);
                }
                let to = shard_map.key(&other);
                let present = db.find(&to, now_ms);
                db.attach(&to, present, detached, now_ms).expect("room");
                model.insert(other, fields);
            }
            10 => {
                if let Some(found) = found {
                    let expires_at_ms = (rng.below(2) == 0).then_some(now_ms + 1_000_000_000);
                    db.set_expiry(&key, found, expires_at_ms).expect("room");
                }
            }
            _ => {
                db.defrag_slice(true);
            }
        }
        for fields in model.values_mut() {
            fields.retain(|_, expires_at_ms| *expires_at_ms > now_ms);
        }
    }

    #[test]
    fn random_operations_keep_the_index_consistent() {
        for seed in 0..5 {
            let mut rng = Rng::seeded(seed);
            let mut db = Db::new(ShardMap::seeded(0, seed), Policy::AllkeysLru, START_MS);
            let mut model = Model::new();
            let mut now_ms = START_MS;
            for at in 0..1500u64 {
                now_ms += rng.below(10);
                step(&mut db, &mut model, &mut rng, now_ms);
                if at % 50 == 0 {
                    db.expire_fields(now_ms, 1 + rng.below(30) as usize);
                }
                if at % 100 == 0 {
                    compare(&db, &model, now_ms);
                }
                db.garbage.clear();
            }
            while db.expire_fields(u64::MAX - 1, 100) {
                db.garbage.clear();
            }
            db.validate();
            assert_eq!(db.hashes_with_field_ttl(), 0);
            let lasting = |fields: &&BTreeMap<Vec<u8>, u64>| {
                fields.values().any(|&expires_at_ms| expires_at_ms == u64::MAX)
            };
            assert_eq!(db.entries(), model.values().filter(lasting).count());
        }
    }

    #[test]
    fn field_expiry_raises_events() {
        let mut db = Db::new(ShardMap::seeded(0, 1), Policy::NoEviction, START_MS);
        db.set_events_enabled(true);
        for (name, field, expiry) in [
            (&b"stays"[..], &b"a"[..], FieldExpiryUpdate::Clear),
            (b"stays", b"b", FieldExpiryUpdate::At(START_MS + 1)),
            (b"goes", b"a", FieldExpiryUpdate::At(START_MS + 2)),
            // Its slot's owner reports the expiration.
            (b"hidden", b"a", FieldExpiryUpdate::At(START_MS + 1)),
        ] {
            edit(&mut db, name, START_MS, |hash| {
                hash.set(field, b"v", expiry, &Thresholds::default(), START_MS)
            });
        }
        db.take_events();
        db.hide_slot(db.shard_map.key(b"hidden").hashed.slot);
        assert!(!db.expire_fields(START_MS + 2, 100));
        let events = db.take_events();
        let events: Vec<(KeyEvent, &[u8])> = events.iter().map(|(event, key)| (*event, &**key)).collect();
        assert_eq!(
            events,
            [
                (KeyEvent::FieldsExpired, &b"stays"[..]),
                (KeyEvent::FieldsExpired, b"goes"),
                (KeyEvent::LastFieldExpired, b"goes")
            ]
        );
    }

    #[test]
    fn a_slice_removes_a_bounded_number_of_fields() {
        let mut db = Db::new(ShardMap::seeded(0, 1), Policy::NoEviction, START_MS);
        let shard_map = db.shard_map.clone();
        for name in 0..40 {
            let name = format!("key:{name}").into_bytes();
            edit(&mut db, &name, START_MS, |hash| {
                for field in 0..10 {
                    let field = format!("f{field}");
                    let expiry = FieldExpiryUpdate::At(START_MS + 10);
                    hash.set(field.as_bytes(), b"v", expiry, &Thresholds::default(), START_MS);
                }
            });
            let key = shard_map.key(&name);
            let found = db.peek(&key).expect("the hash");
            db.set_value(&key, Some(found), db.copy_value(found), ExpiryUpdate::Keep, START_MS)
                .expect("room");
        }
        assert!(!db.expire_fields(START_MS + 9, 100));
        assert_eq!(db.entries(), 40);
        assert!(db.expire_fields(START_MS + 10, 35));
        assert_eq!((db.entries(), db.removals.expired_fields), (37, 35));
        let mut slices = 0;
        while db.expire_fields(START_MS + 10, 1000) {
            slices += 1;
        }
        assert!(slices >= 2, "{slices}");
        assert_eq!((db.entries(), db.removals.expired_fields), (0, 400));
        db.validate();
    }
}
