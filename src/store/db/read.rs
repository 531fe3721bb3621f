//! Look-ups of keys, and all that an entry tells. Commands read stored strings only through this
//! file.

use std::borrow::Cow;
use std::rc::Rc;

use super::{Db, Found, StoredString};
use crate::compression::codec::BLOCK_BYTES_MAX;
use crate::compression::values::CompressedValues;
use crate::entry::{self, EntryContent, EntryKind, Metadata, Queue};
use crate::entry_table::ValueBuffer;
use crate::eviction::clock::AccessClock;
use crate::key::Key;
use crate::memory::arena::Handle;
use crate::memory::object::ObjectTable;
use crate::string_attributes::{Attributes, Freshness};
use crate::value::hash::{Hash, HashRef};
use crate::value::{ValueRef, ValueType};

/// A fresh entry that a read has found.
#[derive(Clone, Copy, Debug)]
pub struct ReadEntry<'a> {
    pub found: Found,
    /// The read has found the highest frequency and the present access clock, and so has changed
    /// nothing.
    pub is_hot: bool,
    cell: &'a [u8],
    objects: &'a ObjectTable,
    compressed_values: &'a CompressedValues,
}

impl<'a> ReadEntry<'a> {
    /// The entry's string; `None` if the value has another type.
    #[inline(always)]
    pub fn string(self) -> Option<StoredString<'a>> {
        StoredString::of(self.cell, self.objects, self.compressed_values)
    }
}

/// A hash that a client reads.
#[derive(Debug)]
pub enum PlainHash<'a> {
    Stored(HashRef<'a>),
    /// The store has it compressed.
    Expanded(Rc<Hash>),
}

impl PlainHash<'_> {
    /// Borrows the fields.
    #[inline]
    pub fn fields(&self) -> HashRef<'_> {
        match self {
            Self::Stored(hash) => *hash,
            Self::Expanded(hash) => Hash::as_ref(hash),
        }
    }
}

impl Db {
    /// Finds the key's entry, even an expired one.
    #[inline(always)]
    pub fn peek(&self, key: &Key<'_>) -> Option<Found> {
        self.table.peek(key).map(|handle| self.found(handle))
    }

    /// Finds the key's entry if it is fresh. An expired entry is removed. A stale one stays, until
    /// a write replaces it.
    #[inline(always)]
    pub fn find(&mut self, key: &Key<'_>, now_ms: u64) -> Option<Found> {
        let found = self.peek(key)?;
        if self.is_fresh(found, now_ms) {
            return Some(found);
        }
        self.expire_found(key.hashed, found, now_ms);
        None
    }

    /// Finds the key's entry if it is fresh. An expired entry is not removed.
    #[cold]
    pub fn peek_live(&self, key: &Key<'_>, now_ms: u64) -> Option<Found> {
        self.peek(key).filter(|&found| self.is_fresh(found, now_ms))
    }

    /// Finds the key's entry if it is stale.
    pub fn peek_stale(&self, key: &Key<'_>, now_ms: u64) -> Option<Found> {
        self.peek(key)
            .filter(|found| self.table.freshness(found.handle, now_ms) == Freshness::Stale)
    }

    /// Finds the key's entry if it is fresh, and if [`Db::touch`] would change nothing.
    pub fn peek_touched(&self, key: &Key<'_>, now_ms: u64) -> Option<Found> {
        self.table.clock.follow(now_ms);
        let is_touched = |found: &Found| {
            let cell = self.table.arena.cell(found.handle);
            entry::is_touched(cell, self.table.clock.stamp_after_access(cell))
        };
        self.peek(key)
            .filter(|found| self.is_fresh(*found, now_ms) && is_touched(found))
    }

    /// Records an access: frequency and stamp.
    pub fn touch(&mut self, found: Found, now_ms: u64) {
        let handle = self.handle(found);
        let cell = self.table.arena.cell_mut(handle);
        let is_logged = self.observers.is_active() && is_news_to_replicas(&self.table.clock, cell);
        self.table.clock.follow(now_ms);
        self.table.clock.touch(cell);
        if is_logged {
            self.log_access(handle);
        }
    }

    /// [`Db::find`] and [`Db::touch`] in one step. Passes the entry to `with`.
    #[inline(always)]
    pub fn read<R>(
        &mut self,
        key: &Key<'_>,
        now_ms: u64,
        with: impl FnOnce(ReadEntry<'_>) -> R,
    ) -> Option<R> {
        let mut found = self.found(key.probable_entry);
        let cell = match self.table.arena.peek_mut(found.handle) {
            Some(cell) if entry::holds_key(cell, key.bytes) => cell,
            _ => {
                found.handle = self.table.search(key)?;
                self.table.arena.cell_mut(found.handle)
            }
        };
        if entry::expires_at_ms(cell, self.table.expiry_origin_ms)
            .is_some_and(|expires_at_ms| expires_at_ms <= now_ms)
        {
            self.expire_found(key.hashed, found, now_ms);
            return None;
        }
        let is_logged = self.observers.is_active() && is_news_to_replicas(&self.table.clock, cell);
        self.table.clock.follow(now_ms);
        let is_hot = !self.table.clock.touch(cell);
        let result = with(ReadEntry {
            found,
            is_hot,
            cell,
            objects: &self.table.objects,
            compressed_values: &self.table.compressed_values,
        });
        if is_logged {
            self.log_access(found.handle);
        }
        Some(result)
    }

    /// As [`Db::read`], for an entry that was found in another way. It records no access.
    pub fn read_entry(&self, found: Found) -> ReadEntry<'_> {
        ReadEntry {
            found,
            is_hot: false,
            cell: self.table.arena.cell(self.handle(found)),
            objects: &self.table.objects,
            compressed_values: &self.table.compressed_values,
        }
    }

    /// The key of an entry.
    #[inline]
    pub fn key(&self, found: Found) -> &[u8] {
        self.table.key(self.handle(found))
    }

    /// The type of an entry's value.
    #[inline(always)]
    pub fn value_type(&self, found: Found) -> ValueType {
        self.table.value_type(self.handle(found))
    }

    /// Borrows the value without counting an access; `None` if it is a string, or a compressed
    /// [hash](Self::hash).
    #[inline]
    pub fn collection(&self, found: Found) -> Option<ValueRef<'_>> {
        self.table.collection(self.handle(found))
    }

    /// The hash that an entry holds; `None` if the value has another type, or is damaged.
    #[inline]
    pub fn hash(&self, found: Found) -> Option<PlainHash<'_>> {
        match self.collection(found) {
            Some(ValueRef::Hash(hash)) => Some(PlainHash::Stored(hash)),
            _ => self
                .table
                .compressed_hash(self.handle(found))?
                .read_hash()
                .map(PlainHash::Expanded),
        }
    }

    /// Borrows a value of any type. A compressed one is expanded into `buffer`; `None` if it is
    /// damaged.
    #[inline]
    pub fn plain_value<'a>(
        &'a self,
        found: Found,
        buffer: &'a mut ValueBuffer,
    ) -> Option<ValueRef<'a>> {
        self.table.plain_value(self.handle(found), buffer)
    }

    /// The string that an entry holds; `None` if the value has another type.
    #[inline(always)]
    pub fn string(&self, found: Found) -> Option<StoredString<'_>> {
        self.table.string(self.handle(found))
    }

    /// The bytes of an entry's string; `None` if the value has another type, or is damaged.
    #[inline]
    pub fn plain_string(&self, found: Found) -> Option<Cow<'_, [u8]>> {
        self.string(found)?.plain()
    }

    /// Whether the string was edited in place, so that OBJECT ENCODING reports `raw`.
    pub fn is_raw(&self, found: Found) -> bool {
        entry::is_raw(self.table.arena.cell(self.handle(found)))
    }

    /// The attributes of an entry.
    #[inline]
    pub fn attributes(&self, found: Found) -> Attributes<'_> {
        self.table.attributes(self.handle(found))
    }

    /// The expiration, encoding and attributes of an entry.
    #[inline]
    pub fn metadata(&self, found: Found) -> Metadata<'_> {
        self.table.metadata(self.handle(found))
    }

    /// Whether an entry is neither stale nor expired.
    #[inline(always)]
    pub fn is_fresh(&self, found: Found, now_ms: u64) -> bool {
        self.table.is_fresh(self.handle(found), now_ms)
    }

    /// When the entry's TTL ends, in Unix ms.
    #[inline]
    pub fn expires_at_ms(&self, found: Found) -> Option<u64> {
        self.table.expires_at_ms(self.handle(found))
    }

    /// Records an access for LRU, and leaves the frequency as it is.
    pub fn reset_idle_time(&mut self, found: Found, now_ms: u64) {
        let handle = self.handle(found);
        let cell = self.table.arena.cell_mut(handle);
        let is_logged = self.observers.is_active() && self.table.clock.enters_era(cell);
        self.table.clock.follow(now_ms);
        entry::set_stamp(cell, self.table.clock.stamp_after_access(cell));
        if is_logged {
            self.log_access(handle);
        }
    }

    /// Unix time of the last access, in milliseconds.
    pub fn accessed_ms(&self, found: Found) -> u64 {
        self.table.accessed_ms(self.handle(found))
    }

    /// Seconds since the last access. It wraps after 199 days.
    pub fn idle_seconds(&self, found: Found, now_ms: u64) -> u64 {
        self.table.idle_seconds(self.handle(found), now_ms)
    }

    /// Accesses since eviction last examined the entry, 0 to 3.
    pub fn frequency(&self, found: Found) -> u8 {
        entry::frequency(self.table.arena.cell(self.handle(found)))
    }

    /// Memory of an entry in bytes: cell, object, and its share of the indexes.
    pub fn entry_bytes(&self, found: Found) -> usize {
        let expiry = if self.expires_at_ms(found).is_some() {
            size_of::<Handle>()
        } else {
            0
        };
        self.table.footprint(self.handle(found)) + 6 + expiry + self.attributes(found).index_bytes()
    }

    /// As [`Db::entry_bytes`], if the value were not compressed. It tells nothing about the
    /// dictionary.
    pub fn plain_entry_bytes(&self, found: Found) -> usize {
        let handle = self.handle(found);
        let mut flat = Vec::new();
        let length = match (
            self.table.compressed(handle),
            self.string(found),
            self.collection(found),
        ) {
            (Some(compressed), ..) => compressed.plain_bytes(),
            (_, Some(string), _) => string.len(),
            (.., Some(ValueRef::Hash(hash)))
                if self.compressor.is_on() && hash.flatten(BLOCK_BYTES_MAX, &mut flat) =>
            {
                flat.len()
            }
            _ => return self.entry_bytes(found),
        };
        // The size of a cell would show whether the value has shrunk, so it counts for none that
        // might.
        let content = EntryContent {
            kind: EntryKind::Inline,
            key: self.key(found),
            payload: &[],
            metadata: self.metadata(found),
        };
        let plain_bytes = content.bytes(self.table.expiry_origin_ms) + length;
        self.entry_bytes(found) - self.table.footprint(handle) + plain_bytes
    }
}

/// Whether the next access is the first one of a new entry, or the first in this era.
#[inline(always)]
fn is_news_to_replicas(clock: &AccessClock, cell: &[u8]) -> bool {
    entry::frequency(cell) == 0 && entry::queue(cell) != Queue::Main || clock.enters_era(cell)
}
