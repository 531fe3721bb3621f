//! Expiration of hash fields (HEXPIRE): an index of hashes by their next field expiration.
//!
//! Code that stores, edits, moves or removes an entry must update this index:
//! [`next_field_expiry_ms`] before the change, [`FieldExpiry::update`] after it. For entries that
//! are no hashes, this costs one look at the entry's kind.

use crate::entry::{self, EntryKind};
use crate::entry_table::EntryTable;
use crate::expiry::by_time::ExpiryIndex;
use crate::memory::arena::Handle;
use crate::memory::object::ObjectTable;
use crate::value::hash::HashRef;
use crate::value::listpack::Pack;
use crate::value::{PackedEncoding, Value};

/// When the first field of an entry's hash expires, in Unix ms; `None` if no field does.
#[inline(always)]
pub(crate) fn next_field_expiry_ms(table: &EntryTable, handle: Handle) -> Option<u64> {
    let cell = table.arena.cell(handle);
    // Each write of a string comes here, and should not pay for a call.
    if entry::kind(cell) == EntryKind::Inline {
        None
    } else {
        next_field_expiry_in(cell, &table.objects)
    }
}

fn next_field_expiry_in(cell: &[u8], objects: &ObjectTable) -> Option<u64> {
    match entry::kind(cell) {
        EntryKind::Inline | EntryKind::Compressed => None,
        EntryKind::Packed => {
            let (encoding, bytes) = entry::packed(cell);
            if encoding != PackedEncoding::HashWithTtl {
                return None;
            }
            HashRef::WithTtl(Pack::from_trusted(bytes)).next_expiry_ms()
        }
        EntryKind::Object => match &objects.get(entry::object_number(cell))?.value {
            Value::Hash(hash) => hash.as_ref().next_expiry_ms(),
            _ => None,
        },
    }
}

/// The hashes with an expiring field in one database of one shard.
#[derive(Debug, Default)]
pub(crate) struct FieldExpiry {
    pub(crate) index: ExpiryIndex,
    /// Their number in each slot; empty until the first one.
    pub(crate) by_slot: Vec<u32>,
}

impl FieldExpiry {
    /// Follows an entry that was stored, edited or moved. `old_ms` is what [`next_field_expiry_ms`]
    /// returned for `old` before the change. Returns whether the index has changed.
    #[inline]
    pub(crate) fn update(
        &mut self,
        table: &EntryTable,
        old: Handle,
        old_ms: Option<u64>,
        new: Handle,
    ) -> bool {
        let new_ms = next_field_expiry_ms(table, new);
        let has_moved = (old_ms, new_ms) != (None, None) && (old, old_ms) != (new, new_ms);
        if has_moved {
            self.reschedule(table, old, old_ms, new, new_ms);
        }
        has_moved
    }

    #[cold]
    fn reschedule(
        &mut self,
        table: &EntryTable,
        old: Handle,
        old_ms: Option<u64>,
        new: Handle,
        new_ms: Option<u64>,
    ) {
        if old_ms.is_some() != new_ms.is_some() {
            self.by_slot.resize(table.shard_map.slots_per_shard(), 0);
            let count = &mut self.by_slot[table.slot(new).index()];
            *count = *count + u32::from(new_ms.is_some()) - u32::from(old_ms.is_some());
        }

        if let Some(old_ms) = old_ms {
            self.index.remove(old_ms, old);
        }
        if let Some(new_ms) = new_ms {
            self.index.insert(new_ms, new, |handle| {
                next_field_expiry_ms(table, handle).unwrap_or(0)
            });
        }
    }

    /// Forgets an entry that is about to lose its value.
    #[inline]
    pub(crate) fn remove(&mut self, table: &EntryTable, handle: Handle) {
        if let Some(expires_at_ms) = next_field_expiry_ms(table, handle) {
            self.reschedule(table, handle, Some(expires_at_ms), handle, None);
        }
    }

    /// Checks the index against the used cells; for tests.
    #[cfg(test)]
    pub(crate) fn validate(&self, table: &EntryTable, handles: impl Iterator<Item = Handle>) {
        self.index.validate(|handle| {
            next_field_expiry_ms(table, handle).expect("a field with an expiration")
        });
        let with_ttl = handles
            .filter(|&handle| next_field_expiry_ms(table, handle).is_some())
            .count();
        assert_eq!(with_ttl, self.index.entries());
        assert_eq!(with_ttl, self.by_slot.iter().sum::<u32>() as usize);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::db::collections::EditOutcome;
    use crate::db::{Db, ExpiryUpdate};
    use crate::expiry::active::ActiveExpiry;
    use crate::key::ShardMap;
    use crate::key_observers::events::KeyEvent;
    use crate::memory::defrag::Defragmenter;
    use crate::replication::slots::SlotRole;
    use crate::value::edit::Editor;
    use crate::value::hash::Hash;
    use crate::value::{Thresholds, ValueRef};
    use larder_base::rng::Rng;
    use larder_cache_policy::eviction_policy::Policy;

    const START_MS: u64 = 1_800_000_000_000;

    type Model = BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, u64>>;

    fn edit<R>(
        db: &mut Db,
        name: &[u8],
        now_ms: u64,
        run: impl FnOnce(&mut Editor<'_, Hash>) -> R,
    ) -> R {
        let shard_map = db.table.shard_map.clone();
        let key = shard_map.key(name);
        let found = db.find(&key, now_ms);
        db.edit_value::<Hash, _>(&key, found, now_ms, |hash| EditOutcome::changed(run(hash)))
            .expect("room")
            .0
    }

    fn compare(db: &Db, model: &Model, now_ms: u64) {
        db.validate();
        let shard_map = db.table.shard_map.clone();
        let alive = |fields: &BTreeMap<Vec<u8>, u64>| {
            fields
                .values()
                .filter(|&&expires_at_ms| expires_at_ms > now_ms)
                .count()
        };
        for (name, fields) in model {
            let found = db.peek(&shard_map.key(name));
            let seen = found.map_or(0, |found| match db.collection(found) {
                Some(ValueRef::Hash(hash)) => hash.len(now_ms),
                _ => 0,
            });
            assert_eq!(seen, alive(fields), "{name:?}");
        }
    }

    fn step(db: &mut Db, model: &mut Model, rng: &mut Rng, now_ms: u64) {
        let shard_map = db.table.shard_map.clone();
        let name = match rng.below(60) {
            number @ 0..10 => format!("{{long}}{number}{}", "x".repeat(300)).into_bytes(),
            number => format!("key:{number}").into_bytes(),
        };
        let key = shard_map.key(&name);
        let found = db.find(&key, now_ms);
        let field = format!("f{}", rng.below(40)).into_bytes();
        let expires_at_ms = now_ms + 1 + rng.below(3000);
        let limits = Thresholds {
            hash_max_listpack_entries: 20,
            ..Thresholds::default()
        };
        match rng.below(12) {
            0..4 => {
                let (expiry, field_expires_at_ms) = match rng.below(3) {
                    0 => (ExpiryUpdate::At(expires_at_ms), expires_at_ms),
                    _ => (ExpiryUpdate::Clear, u64::MAX),
                };
                let value = vec![b'v'; rng.below(60) as usize];
                edit(db, &name, now_ms, |hash| {
                    hash.set(&field, &value, expiry, &limits, now_ms)
                });
                model
                    .entry(name)
                    .or_default()
                    .insert(field, field_expires_at_ms);
            }
            4..6 => {
                edit(db, &name, now_ms, |hash| {
                    let is_seen = hash.as_ref().expires_at_ms(&field, now_ms).is_some();
                    is_seen && hash.set_expiry(&field, Some(expires_at_ms))
                });
                if let Some(present) = model
                    .get_mut(&name)
                    .and_then(|fields| fields.get_mut(&field))
                {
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
                let detached = if is_moved {
                    db.detach(&key, found, room)
                } else {
                    db.copy_out(found)
                };
                let fields = model.get(&name).cloned().unwrap_or_default();
                if is_moved {
                    model.remove(&name);
                }
                let to = shard_map.key(&other);
                let present = db.find(&to, now_ms);
                db.attach(&to, present, detached.expect("a hash"), true, now_ms)
                    .expect("room");
                model.insert(other, fields);
            }
            10 => {
                if let Some(found) = found {
                    let expires_at_ms = (rng.below(2) == 0).then_some(now_ms + 1_000_000_000);
                    db.set_expiry(&key, found, expires_at_ms).expect("room");
                }
            }
            _ => {
                Defragmenter::new(db).defrag_slice(true);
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
                    ActiveExpiry::new(&mut db).expire_fields(now_ms, 1 + rng.below(30) as usize);
                }
                if at % 100 == 0 {
                    compare(&db, &model, now_ms);
                }
                db.garbage.clear();
            }
            while ActiveExpiry::new(&mut db).expire_fields(u64::MAX - 1, 100) {
                db.garbage.clear();
            }
            db.validate();
            assert_eq!(db.hashes_with_field_ttl(), 0);
            let lasting = |fields: &&BTreeMap<Vec<u8>, u64>| {
                fields
                    .values()
                    .any(|&expires_at_ms| expires_at_ms == u64::MAX)
            };
            assert_eq!(db.entries(), model.values().filter(lasting).count());
        }
    }

    #[test]
    fn field_expiry_raises_events() {
        let mut db = Db::new(ShardMap::seeded(0, 1), Policy::NoEviction, START_MS);
        db.observers_mut().set_events_enabled(true);
        for (name, field, expiry) in [
            (&b"stays"[..], &b"a"[..], ExpiryUpdate::Clear),
            (b"stays", b"b", ExpiryUpdate::At(START_MS + 1)),
            (b"goes", b"a", ExpiryUpdate::At(START_MS + 2)),
            // Its slot's owner reports the expiration.
            (b"hidden", b"a", ExpiryUpdate::At(START_MS + 1)),
        ] {
            edit(&mut db, name, START_MS, |hash| {
                hash.set(field, b"v", expiry, &Thresholds::default(), START_MS)
            });
        }
        db.observers.take_events();
        let slot = db.table.shard_map.key(b"hidden").hashed.slot;
        SlotRole::new(&mut db, slot).hide();
        assert!(!ActiveExpiry::new(&mut db).expire_fields(START_MS + 2, 100));
        let events = db.observers.take_events();
        let events: Vec<(KeyEvent, &[u8])> =
            events.iter().map(|(event, key)| (*event, &**key)).collect();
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
        let shard_map = db.table.shard_map.clone();
        for name in 0..40 {
            let name = format!("key:{name}").into_bytes();
            edit(&mut db, &name, START_MS, |hash| {
                for field in 0..10 {
                    let field = format!("f{field}");
                    let expiry = ExpiryUpdate::At(START_MS + 10);
                    hash.set(
                        field.as_bytes(),
                        b"v",
                        expiry,
                        &Thresholds::default(),
                        START_MS,
                    );
                }
            });
            let key = shard_map.key(&name);
            let found = db.peek(&key).expect("the hash");
            db.set_value(
                &key,
                Some(found),
                db.copy_value(found).expect("a hash"),
                ExpiryUpdate::Keep,
                START_MS,
            )
            .expect("room");
        }
        assert!(!ActiveExpiry::new(&mut db).expire_fields(START_MS + 9, 100));
        assert_eq!(db.entries(), 40);
        assert!(ActiveExpiry::new(&mut db).expire_fields(START_MS + 10, 35));
        assert_eq!((db.entries(), db.removals.expired_fields), (37, 35));
        let mut slices = 0;
        while ActiveExpiry::new(&mut db).expire_fields(START_MS + 10, 1000) {
            slices += 1;
        }
        assert!(slices >= 2, "{slices}");
        assert_eq!((db.entries(), db.removals.expired_fields), (0, 400));
        db.validate();
    }
}
