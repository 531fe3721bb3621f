//! Fields of a large hash: one record per field in a hash table, and an ordered index of expiration
//! times.
//!
//! A record holds field, value and expiration time in one [`SmallBytes`]: no allocation if short, a
//! single one otherwise. Its layout:
//!
//! ```text
//! head    1 to 5 bytes, 7 bits each, lowest first: 4 × length of the field,
//!         + 1 if the field has a TTL, + 2 if the value is compressed
//! expiry  8 bytes, little-endian Unix ms; only with a TTL
//! field
//! value
//! ```
//!
//! Invariant: `expiries` holds (expiration time, hash of the field) for exactly the fields with a
//! TTL.

use std::collections::BTreeSet;

use crate::memory::size_class::size_class;
use crate::value::compressed::{CompressedElements, NewForm};
use crate::value::dirty_elements::DirtyElements;
use crate::value::hash_table::{ElementTable, element_hash};
use crate::value::listpack::Element;
use crate::value::relocator::{Paused, Relocator};
use crate::value::small_bytes::SmallBytes;
use larder_base::rng::Rng;

/// Memory per expiration time in a `BTreeSet` whose nodes are two thirds full, as usual.
const EXPIRY_NODE_BYTES: usize = 28;
/// The size classes of the leaves and the inner nodes of that set.
const EXPIRY_NODE_SIZES: [usize; 2] = [192, 320];
/// Expiration times that move to new memory together.
const RELOCATED_EXPIRIES_MAX: usize = 512;
/// Random fields to try before a linear search for one that has not expired.
const RANDOM_TRIES: usize = 64;
const EXPIRY_WIDTH: usize = size_of::<u64>();
/// Longest head: the length of a field takes 30 bits.
const HEAD_MAX: usize = 5;
/// The flags in the low bits of a head.
const HAS_TTL: u8 = 1;
const IS_COMPRESSED: u8 = 2;
const FLAG_BITS: u32 = 2;

/// A field of a hash, borrowed from its record.
#[derive(Clone, Copy, Debug)]
pub struct Field<'a> {
    pub name: &'a [u8],
    pub value: Element<'a>,
    pub expires_at_ms: Option<u64>,
}

impl Field<'_> {
    /// Whether the field's TTL has passed, so that readers must not see it.
    #[inline]
    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        is_expired(self.expires_at_ms, now_ms)
    }
}

/// Whether a field with this expiration time has expired.
#[inline]
pub(super) fn is_expired(expires_at_ms: Option<u64>, now_ms: u64) -> bool {
    expires_at_ms.is_some_and(|expires_at_ms| expires_at_ms <= now_ms)
}

#[derive(Clone, Debug)]
struct FieldRecord(SmallBytes);

impl FieldRecord {
    /// A record with a plain value.
    fn new(name: &[u8], value: &[u8], expires_at_ms: Option<u64>) -> Self {
        let mut head = [0; HEAD_MAX];
        let mut rest = (name.len() as u64) << FLAG_BITS | u64::from(expires_at_ms.is_some());
        let mut len = 0;
        for byte in &mut head {
            *byte = rest as u8 & 0x7f;
            rest >>= 7;
            len += 1;
            if rest == 0 {
                break;
            }
            *byte |= 0x80;
        }
        let expiry = expires_at_ms.unwrap_or(0).to_le_bytes();
        let expiry = if expires_at_ms.is_some() {
            &expiry[..]
        } else {
            &[]
        };
        Self(SmallBytes::concat(&[&head[..len], expiry, name, value]))
    }

    /// Returns the length of the field's name, whether it has a TTL, and the offset behind the
    /// head.
    #[inline]
    fn head(&self) -> (usize, bool, usize) {
        let mut head = 0;
        for (at, &byte) in self.0.iter().take(HEAD_MAX).enumerate() {
            head |= usize::from(byte & 0x7f) << (7 * at);
            if byte < 0x80 {
                return (head >> FLAG_BITS, head as u8 & HAS_TTL != 0, at + 1);
            }
        }
        (0, false, 0)
    }

    #[inline]
    fn name(&self) -> &[u8] {
        let (len, has_ttl, start) = self.head();
        let start = start + if has_ttl { EXPIRY_WIDTH } else { 0 };
        &self.0[start..start + len]
    }

    #[inline]
    fn expires_at_ms(&self) -> Option<u64> {
        let (_, has_ttl, _) = self.head();
        if has_ttl { self.parts().2 } else { None }
    }

    #[inline]
    fn is_compressed(&self) -> bool {
        self.0[0] & IS_COMPRESSED != 0
    }

    /// The name, the stored bytes of the value, and the expiration time.
    #[inline]
    fn parts(&self) -> (&[u8], &[u8], Option<u64>) {
        let (len, has_ttl, start) = self.head();
        let (expiry, rest) = self.0[start..].split_at(if has_ttl { EXPIRY_WIDTH } else { 0 });
        let (name, value) = rest.split_at(len);
        (name, value, expiry.try_into().ok().map(u64::from_le_bytes))
    }

    #[inline]
    fn field<'a>(&'a self, compressed: &'a CompressedElements) -> Field<'a> {
        let (name, stored, expires_at_ms) = self.parts();
        let value = if self.is_compressed() {
            compressed.element(stored)
        } else {
            Element::Bytes(stored)
        };
        Field {
            name,
            value,
            expires_at_ms,
        }
    }

    /// Takes a record that is about to go out of the sums of its table.
    #[inline]
    fn release(&self, record_bytes: &mut usize, compressed: &mut CompressedElements) {
        *record_bytes -= self.0.heap_bytes();
        if self.is_compressed() {
            compressed.remove(self.parts().1);
        }
    }

    /// Overwrites value and expiration time in place. Returns false if the new record has another
    /// length or form.
    fn overwrite(&mut self, value: &[u8], expires_at_ms: Option<u64>) -> bool {
        let (len, has_ttl, start) = self.head();
        if self.is_compressed() {
            return false;
        }
        let value_at = start + len + if has_ttl { EXPIRY_WIDTH } else { 0 };
        if has_ttl != expires_at_ms.is_some() || self.0.len() != value_at + value.len() {
            return false;
        }
        if let Some(expires_at_ms) = expires_at_ms {
            self.0[start..start + EXPIRY_WIDTH].copy_from_slice(&expires_at_ms.to_le_bytes());
        }
        self.0[value_at..].copy_from_slice(value);
        true
    }
}

fn hash(record: &FieldRecord) -> u64 {
    element_hash(record.name())
}

/// Expiration times in ascending order, each with the hash of its field. Allocates nothing while
/// empty.
#[derive(Clone, Debug, Default)]
#[expect(
    clippy::box_collection,
    reason = "most hashes have none, and a pointer is less than a set"
)]
struct FieldExpiries(Option<Box<BTreeSet<(u64, u64)>>>);

impl FieldExpiries {
    fn first(&self) -> Option<(u64, u64)> {
        self.0.as_ref()?.first().copied()
    }

    fn count_until(&self, now_ms: u64) -> usize {
        self.0
            .as_ref()
            .map_or(0, |times| times.range(..=(now_ms, u64::MAX)).count())
    }

    fn insert(&mut self, expires_at_ms: u64, hashed: u64) {
        self.0
            .get_or_insert_default()
            .insert((expires_at_ms, hashed));
    }

    fn remove(&mut self, expires_at_ms: u64, hashed: u64) {
        let Some(times) = &mut self.0 else { return };
        times.remove(&(expires_at_ms, hashed));
        if times.is_empty() {
            self.0 = None;
        }
    }

    fn heap_bytes(&self) -> usize {
        let tree = size_class(size_of::<BTreeSet<(u64, u64)>>());
        self.0
            .as_ref()
            .map_or(0, |times| tree + times.len() * EXPIRY_NODE_BYTES)
    }

    /// A `BTreeSet` hides its nodes. But the removal of a run of times frees most of theirs, and
    /// its insertion allocates new ones.
    fn relocate(&mut self, relocator: &mut Relocator<'_>) -> Result<(), Paused> {
        let Some(times) = &mut self.0 else {
            return Ok(());
        };
        relocator.boxed(times, Box::default);
        let mut from = (relocator.resume(), relocator.resume());
        while EXPIRY_NODE_SIZES
            .into_iter()
            .any(|bytes| relocator.selects(bytes))
        {
            relocator.add_work(times.len().min(RELOCATED_EXPIRIES_MAX) * EXPIRY_NODE_BYTES);
            if times.len() <= RELOCATED_EXPIRIES_MAX {
                **times = BTreeSet::clone(times);
                break;
            }
            let mut rest = times.range(from..).copied();
            let run: Vec<_> = rest.by_ref().take(RELOCATED_EXPIRIES_MAX).collect();
            let next = rest.next();
            for time in &run {
                times.remove(time);
            }
            times.extend(run);
            let Some(next) = next else { break };
            if relocator.is_exhausted() {
                return Err(relocator.pause(&[next.0, next.1]));
            }
            from = next;
        }
        Ok(())
    }
}

/// Fields by name, with an index of expiration times.
#[derive(Clone, Debug, Default)]
pub struct FieldTable {
    records: ElementTable<FieldRecord>,
    expiries: FieldExpiries,
    /// Heap memory of all records.
    record_bytes: usize,
    pub(super) compressed: CompressedElements,
    /// Names of changed fields, while a migration tracks them.
    pub(crate) dirty_elements: DirtyElements,
}

impl FieldTable {
    /// Number of fields, expired ones included.
    pub fn fields(&self) -> usize {
        self.records.len()
    }

    /// Number of expired fields. Linear in the result.
    pub(crate) fn expired_fields(&self, now_ms: u64) -> usize {
        self.expiries.count_until(now_ms)
    }

    /// Earliest expiration time, which may have passed.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        self.expiries
            .first()
            .map(|(expires_at_ms, _)| expires_at_ms)
    }

    /// Heap memory, this struct included.
    pub fn heap_bytes(&self) -> usize {
        size_class(size_of::<Self>())
            + self.records.heap_bytes()
            + self.record_bytes
            + self.compressed.heap_bytes()
            + self.expiries.heap_bytes()
            + self.dirty_elements.heap_bytes()
    }

    /// Finds a field, expired or not.
    #[inline]
    pub fn get(&self, name: &[u8]) -> Option<Field<'_>> {
        let record = self
            .records
            .get(element_hash(name), |record| record.name() == name)?;
        Some(record.field(&self.compressed))
    }

    /// Sets the value of a field. `update` maps the present expiration time to the new one; a new
    /// or expired field has none. Returns whether the field is new or had expired.
    pub fn set(
        &mut self,
        name: &[u8],
        value: &[u8],
        now_ms: u64,
        update: impl FnOnce(Option<u64>) -> Option<u64>,
    ) -> bool {
        let hashed = element_hash(name);
        self.dirty_elements.mark_dirty(name);
        let Some(record) = self.records.get_mut(hashed, |record| record.name() == name) else {
            let expires_at_ms = update(None);
            let record = FieldRecord::new(name, value, expires_at_ms);
            self.record_bytes += record.0.heap_bytes();
            self.records.insert(hashed, record, hash);
            self.reindex_expiry(hashed, None, expires_at_ms);
            return true;
        };
        let before_ms = record.expires_at_ms();
        let is_new = is_expired(before_ms, now_ms);
        let expires_at_ms = update(if is_new { None } else { before_ms });
        if !record.overwrite(value, expires_at_ms) {
            record.release(&mut self.record_bytes, &mut self.compressed);
            *record = FieldRecord::new(name, value, expires_at_ms);
            self.record_bytes += record.0.heap_bytes();
        }
        self.reindex_expiry(hashed, before_ms, expires_at_ms);
        is_new
    }

    fn reindex_expiry(&mut self, hashed: u64, before_ms: Option<u64>, expires_at_ms: Option<u64>) {
        if before_ms != expires_at_ms {
            if let Some(expires_at_ms) = before_ms {
                self.expiries.remove(expires_at_ms, hashed);
            }
            if let Some(expires_at_ms) = expires_at_ms {
                self.expiries.insert(expires_at_ms, hashed);
            }
        }
    }

    /// Sets or removes the expiration time of a field. Returns false if the field does not exist.
    pub fn set_expiry(&mut self, name: &[u8], expires_at_ms: Option<u64>) -> bool {
        let hashed = element_hash(name);
        let Some(record) = self.records.get_mut(hashed, |record| record.name() == name) else {
            return false;
        };
        let (_, stored, before_ms) = record.parts();
        if before_ms == expires_at_ms {
            return true;
        }

        // The value keeps its form, because `HPERSIST` runs in a full memory.
        let mut new = FieldRecord::new(name, stored, expires_at_ms);
        new.0[0] |= record.0[0] & IS_COMPRESSED;
        self.record_bytes = self.record_bytes + new.0.heap_bytes() - record.0.heap_bytes();
        *record = new;
        self.dirty_elements.mark_dirty(name);
        self.reindex_expiry(hashed, before_ms, expires_at_ms);
        true
    }

    /// Gives the value of a field the form that `convert` returns, if any.
    pub(super) fn convert_value(
        &mut self,
        name: &[u8],
        convert: impl FnOnce(Element<'_>) -> Option<NewForm>,
    ) {
        let hashed = element_hash(name);
        let Some(record) = self.records.get_mut(hashed, |record| record.name() == name) else {
            return;
        };
        let field = record.field(&self.compressed);
        let expires_at_ms = field.expires_at_ms;
        let new = match convert(field.value) {
            None => return,
            Some(NewForm::Plain(plain)) => FieldRecord::new(name, &plain, expires_at_ms),
            Some(NewForm::Compressed { stored, dictionary }) => {
                self.compressed.add(&stored, dictionary);
                let mut new = FieldRecord::new(name, &stored, expires_at_ms);
                new.0[0] |= IS_COMPRESSED;
                new
            }
        };

        record.release(&mut self.record_bytes, &mut self.compressed);
        self.record_bytes += new.0.heap_bytes();
        *record = new;
    }

    /// Removes a field. Returns whether it was still alive, or `None` if it does not exist.
    pub fn remove(&mut self, name: &[u8], now_ms: u64) -> Option<bool> {
        let hashed = element_hash(name);
        let record = self
            .records
            .remove(hashed, |record| record.name() == name, hash)?;
        record.release(&mut self.record_bytes, &mut self.compressed);
        self.dirty_elements.mark_dirty(name);
        let field = record.field(&self.compressed);
        if let Some(expires_at_ms) = field.expires_at_ms {
            self.expiries.remove(expires_at_ms, hashed);
        }
        Some(!field.is_expired(now_ms))
    }

    /// Removes up to `max` expired fields, the earliest first. Returns their number; fields that
    /// share both hash and expiration time may exceed `max`.
    pub fn expire(&mut self, now_ms: u64, max: usize, mut each: impl FnMut(&[u8])) -> usize {
        let mut removed = 0;
        while removed < max
            && let Some((expires_at_ms, hashed)) = self.expiries.first()
            && expires_at_ms <= now_ms
        {
            self.expiries.remove(expires_at_ms, hashed);
            let is_it = |record: &FieldRecord| record.expires_at_ms() == Some(expires_at_ms);
            // Removes several fields only if they share hash and expiration time.
            while let Some(record) = self.records.remove(hashed, is_it, hash) {
                record.release(&mut self.record_bytes, &mut self.compressed);
                self.dirty_elements.mark_dirty(record.name());
                each(record.name());
                removed += 1;
            }
        }
        removed
    }

    /// All fields in no order, expired ones included.
    pub fn iter(&self) -> impl Iterator<Item = Field<'_>> {
        self.records
            .iter()
            .map(|record| record.field(&self.compressed))
    }

    /// Picks a random field that has not expired, with nearly equal probabilities.
    pub fn random(&self, rng: &mut Rng, now_ms: u64) -> Option<Field<'_>> {
        for _ in 0..RANDOM_TRIES {
            let field = self.records.random(rng)?.field(&self.compressed);
            if !field.is_expired(now_ms) {
                return Some(field);
            }
        }
        self.iter().find(|field| !field.is_expired(now_ms))
    }

    /// One step of an HSCAN iteration that skips expired fields: see [`ElementTable::scan`].
    pub fn scan(
        &self,
        cursor: u64,
        count: usize,
        now_ms: u64,
        mut emit: impl FnMut(Field<'_>),
    ) -> u64 {
        self.records.scan(cursor, count, hash, |record| {
            let field = record.field(&self.compressed);
            if !field.is_expired(now_ms) {
                emit(field);
            }
        })
    }

    /// Moves the allocations to new memory.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) -> Result<(), Paused> {
        relocator.each(2, |relocator, part| match part {
            0 => self
                .records
                .relocate(relocator, |record, relocator| record.0.relocate(relocator)),
            _ => self.expiries.relocate(relocator),
        })
    }

    /// Recounts all sums and the index of expiration times.
    #[cfg(test)]
    pub fn validate(&self) {
        self.records.validate(hash);
        self.compressed
            .validate(self.iter().map(|field| field.value));
        let expiry = self
            .iter()
            .filter_map(|field| Some((field.expires_at_ms?, element_hash(field.name))));
        assert_eq!(
            expiry.collect::<BTreeSet<_>>(),
            *self.expiries.0.clone().unwrap_or_default()
        );
        assert!(
            self.expiries
                .0
                .as_ref()
                .is_none_or(|times| !times.is_empty())
        );
        assert_eq!(
            self.records
                .iter()
                .map(|record| record.0.heap_bytes())
                .sum::<usize>(),
            self.record_bytes
        );
    }
}
