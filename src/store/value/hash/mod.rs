//! Hashes: field-value pairs with an optional TTL for each field.
//!
//! A small hash is a listpack of fields and values. Once a field gets a TTL, the listpack holds
//! triples of field, value and expiration time (Unix ms, 0 for none). Triples are sorted by
//! expiration time, those without one last. A large hash is a [`FieldTable`]. A hash never converts
//! back to a smaller encoding.
//!
//! Readers pass the current time and do not see expired fields; [`Hash::expire_fields`] removes
//! them.

use std::collections::HashSet;

use smallvec::SmallVec;

pub use crate::value::hash::field_table::{Field, FieldTable};

use super::listpack::{Element, Pack, PackBuf, PackOffset};
use super::{Collection, PackedEncoding, Thresholds, ValueType};
use crate::value::ExpiryUpdate;
use crate::value::hash::field_table::is_expired;
use crate::value::hash_table::element_hash;
use crate::value::relocator::{Paused, Relocator};
use larder_base::num::IntegerText;
use larder_base::rng::Rng;

/// Listpack elements per field, without and with an expiration time.
const PAIR: usize = 2;
const TRIPLE: usize = 3;
/// [`HashRef::sample`] draws random fields from a table only for less than a third of them.
/// Otherwise it iterates over all fields once.
const SAMPLE_WALK_SHARE: usize = 3;

/// An owned hash, for writing.
#[derive(Clone, Debug)]
pub enum Hash {
    /// Listpack of field, value.
    Packed(PackBuf),
    /// Listpack of field, value, expiration time.
    WithTtl(PackBuf),
    Table(Box<FieldTable>),
}

/// A borrowed hash, for reading.
#[derive(Clone, Copy, Debug)]
pub enum HashRef<'a> {
    Packed(Pack<'a>),
    WithTtl(Pack<'a>),
    Table(&'a FieldTable),
}

impl Default for Hash {
    fn default() -> Self {
        Self::new()
    }
}

impl Hash {
    /// Creates an empty hash in a listpack.
    pub fn new() -> Self {
        Self::Packed(PackBuf::new())
    }

    /// Borrows the hash for reading.
    #[inline]
    pub fn as_ref(&self) -> HashRef<'_> {
        match self {
            Self::Packed(buf) => HashRef::Packed(buf.as_pack()),
            Self::WithTtl(buf) => HashRef::WithTtl(buf.as_pack()),
            Self::Table(table) => HashRef::Table(table),
        }
    }

    /// Sets the value of a field. Returns true if the field is new; an expired field counts as new.
    pub fn set(
        &mut self,
        name: &[u8],
        value: &[u8],
        expiry: ExpiryUpdate,
        thresholds: &Thresholds,
        now_ms: u64,
    ) -> bool {
        let longest = thresholds.hash_max_listpack_value;
        if name.len() > longest || value.len() > longest {
            self.make_table();
        }
        match self {
            Self::Packed(_) | Self::WithTtl(_) => {
                self.set_packed(name, value, expiry, thresholds, now_ms)
            }
            Self::Table(table) => table.set(name, value, now_ms, |present_ms| {
                expiry.resolve(|| present_ms)
            }),
        }
    }

    fn set_packed(
        &mut self,
        name: &[u8],
        value: &[u8],
        expiry: ExpiryUpdate,
        thresholds: &Thresholds,
        now_ms: u64,
    ) -> bool {
        if matches!(expiry, ExpiryUpdate::At(_)) {
            self.make_with_ttl();
        }

        let read = self.as_ref();
        let found = read.find_packed(name);
        let width = read.width();
        let (Self::Packed(buf) | Self::WithTtl(buf)) = &*self else {
            return false;
        };

        let fits = buf.has_room(name.len() + value.len())
            && (found.is_some()
                || buf.as_pack().len() / width < thresholds.hash_max_listpack_entries);
        if !fits {
            self.make_table();
            return self.set(name, value, expiry, thresholds, now_ms);
        }

        match (self, found) {
            (Self::Packed(buf), Some(PackedField { value_at, .. })) => {
                buf.replace(value_at, value);
                false
            }
            (Self::Packed(buf), None) => {
                buf.push_back(name);
                buf.push_back(value);
                true
            }
            (Self::WithTtl(buf), Some(place)) => {
                // Readers do not see an expired field, so it counts as new and has no TTL to keep.
                let is_new = is_expired(place.expires_at_ms, now_ms);
                let expires_at_ms =
                    expiry.resolve(|| if is_new { None } else { place.expires_at_ms });

                // The triples are sorted by expiration time, so a field with another time must
                // move.
                if expires_at_ms == place.expires_at_ms {
                    buf.replace(place.value_at, value);
                } else {
                    buf.remove(place.at, TRIPLE);
                    insert_with_ttl(buf, name, value, expires_at_ms);
                }
                is_new
            }
            (Self::WithTtl(buf), None) => {
                insert_with_ttl(buf, name, value, expiry.resolve(|| None));
                true
            }
            (Self::Table(_), _) => false,
        }
    }

    /// Sets the expiration time of a field (Unix ms, not 0) or removes it. Returns false if the
    /// field does not exist.
    pub fn set_expiry(&mut self, name: &[u8], expires_at_ms: Option<u64>) -> bool {
        // At time 0 no field has expired.
        self.update_expiry(name, 0, |_| expires_at_ms)
    }

    /// As [`Self::set_expiry`], with the time that `update` returns for the present one. The field
    /// is searched only once. Returns false if it does not exist or has expired.
    pub fn update_expiry(
        &mut self,
        name: &[u8],
        now_ms: u64,
        update: impl FnOnce(Option<u64>) -> Option<u64>,
    ) -> bool {
        let found = self.as_ref().find_packed(name);
        let present = match &*self {
            Self::Table(table) => table.get(name).map(|field| field.expires_at_ms),
            _ => found.map(|place| place.expires_at_ms),
        };
        let Some(present_ms) = present.filter(|present_ms| !is_expired(*present_ms, now_ms)) else {
            return false;
        };

        let expires_at_ms = update(present_ms);
        if expires_at_ms != present_ms {
            self.move_field(name, found, expires_at_ms);
        }
        true
    }

    /// Gives a field another expiration time. `found` is its place in a listpack.
    fn move_field(&mut self, name: &[u8], found: Option<PackedField>, expires_at_ms: Option<u64>) {
        match (&mut *self, found) {
            (Self::Table(table), _) => _ = table.set_expiry(name, expires_at_ms),
            (Self::WithTtl(buf), Some(place)) => {
                let value = buf.as_pack().get(place.value_at);
                let value = value.with_bytes(|bytes| SmallVec::<u8, 64>::from(bytes));
                buf.remove(place.at, TRIPLE);
                insert_with_ttl(buf, name, &value, expires_at_ms);
            }
            _ => {
                self.make_with_ttl();
                self.set_expiry(name, expires_at_ms);
            }
        }
    }

    /// Removes a field. Returns whether it was still alive, or `None` if it does not exist.
    pub fn remove(&mut self, name: &[u8], now_ms: u64) -> Option<bool> {
        let read = self.as_ref();
        let found = read.find_packed(name);
        let width = read.width();
        match self {
            Self::Table(table) => table.remove(name, now_ms),
            Self::Packed(buf) | Self::WithTtl(buf) => {
                let place = found?;
                buf.remove(place.at, width);
                Some(!is_expired(place.expires_at_ms, now_ms))
            }
        }
    }

    /// Removes up to `max` expired fields, the earliest first. Passes their names to `each`, and
    /// returns their number.
    pub(crate) fn expire_fields(
        &mut self,
        now_ms: u64,
        max: usize,
        mut each: impl FnMut(&[u8]),
    ) -> usize {
        match self {
            Self::Packed(_) => 0,
            Self::WithTtl(buf) => {
                let pack = buf.as_pack();
                let count = expired_triples(pack, now_ms).min(max);
                for name in pack.iter().step_by(TRIPLE).take(count) {
                    name.with_bytes(&mut each);
                }
                if count > 0
                    && let Some(first) = pack.first()
                {
                    buf.remove(first, count * TRIPLE);
                }
                count
            }
            Self::Table(table) => table.expire(now_ms, max, each),
        }
    }

    /// Shifts every expiration time by `by_ms`, but never to 0. Corrects the clock difference to
    /// the node that sent the hash.
    pub(crate) fn shift_expiry(&mut self, by_ms: i64) {
        let later = |expires_at_ms: u64| expires_at_ms.saturating_add_signed(by_ms).max(1);
        match self {
            Self::Packed(_) => {}
            Self::WithTtl(buf) => {
                let mut shifted = PackBuf::new();
                HashRef::WithTtl(buf.as_pack()).for_each_field(|name, value, expires_at_ms| {
                    shifted.push_back_element(name);
                    shifted.push_back_element(value);
                    shifted
                        .push_back(IntegerText::new().format_u64(expires_at_ms.map_or(0, later)));
                });
                *buf = shifted;
            }
            Self::Table(table) if table.next_expiry_ms().is_none() => {}
            Self::Table(table) => {
                let timed: Vec<(Box<[u8]>, u64)> = table
                    .iter()
                    .filter_map(|field| Some((field.name.into(), field.expires_at_ms?)))
                    .collect();
                for (name, expires_at_ms) in timed {
                    table.set_expiry(&name, Some(later(expires_at_ms)));
                }
            }
        }
    }

    /// Converts a listpack of pairs to one of triples.
    fn make_with_ttl(&mut self) {
        let Self::Packed(buf) = self else { return };
        let mut timed = PackBuf::new();
        let mut elements = buf.as_pack().iter();
        while let (Some(name), Some(value)) = (elements.next(), elements.next()) {
            timed.push_back_element(name);
            timed.push_back_element(value);
            timed.push_back_int(0);
        }
        *self = Self::WithTtl(timed);
    }

    fn make_table(&mut self) {
        if matches!(self, Self::Table(_)) {
            return;
        }
        let mut table = Box::<FieldTable>::default();
        self.as_ref().for_each_field(|name, value, expires_at_ms| {
            name.with_bytes(|name| {
                value.with_bytes(|value| table.set(name, value, 0, |_| expires_at_ms))
            });
        });
        *self = Self::Table(table);
    }

    /// Moves the allocations to new memory.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) -> Result<(), Paused> {
        match self {
            Self::Packed(buf) | Self::WithTtl(buf) => buf.relocate(relocator),
            Self::Table(table) => {
                relocator.boxed(table, Box::default);
                table.relocate(relocator)?;
            }
        }
        Ok(())
    }
}

impl Collection for Hash {
    type Ref<'a> = HashRef<'a>;
    const TYPE: ValueType = ValueType::Hash;

    /// True only if expired fields are gone as well.
    #[inline]
    fn is_empty(&self) -> bool {
        match self {
            Self::Packed(buf) | Self::WithTtl(buf) => buf.as_pack().is_empty(),
            Self::Table(table) => table.fields() == 0,
        }
    }

    #[inline]
    fn heap_bytes(&self) -> usize {
        match self {
            Self::Packed(buf) | Self::WithTtl(buf) => buf.capacity_bytes(),
            Self::Table(table) => table.heap_bytes(),
        }
    }

    #[inline]
    fn packed(&self) -> Option<(PackedEncoding, &[u8])> {
        match self {
            Self::Packed(buf) => Some((PackedEncoding::Hash, buf.as_pack().bytes())),
            Self::WithTtl(buf) => Some((PackedEncoding::HashWithTtl, buf.as_pack().bytes())),
            Self::Table(_) => None,
        }
    }

    #[inline]
    fn into_packed(self) -> Option<Vec<u8>> {
        match self {
            Self::Packed(buf) | Self::WithTtl(buf) => Some(buf.into_vec()),
            Self::Table(_) => None,
        }
    }

    #[inline]
    fn from_packed(encoding: PackedEncoding, bytes: Vec<u8>) -> Self {
        let buf = PackBuf::from_vec(bytes);
        if encoding == PackedEncoding::HashWithTtl {
            Self::WithTtl(buf)
        } else {
            Self::Packed(buf)
        }
    }

    fn shrink(&mut self) {
        if let Self::Packed(buf) | Self::WithTtl(buf) = self {
            buf.shrink();
        }
    }

    fn encoding(reference: HashRef<'_>) -> &'static str {
        match reference {
            HashRef::Packed(_) => "listpack",
            HashRef::WithTtl(_) => "listpackex",
            HashRef::Table(_) => "hashtable",
        }
    }
}

/// Position of a field in a listpack.
#[derive(Clone, Copy, Debug)]
struct PackedField {
    at: PackOffset,
    value_at: PackOffset,
    expires_at_ms: Option<u64>,
}

/// Decodes the expiration time of a listpack element; 0 stands for none.
fn expiry_of(element: Element<'_>) -> Option<u64> {
    element
        .as_int()
        .and_then(|expires_at_ms| u64::try_from(expires_at_ms).ok())
        .filter(|&expires_at_ms| expires_at_ms > 0)
}

/// Number of expired fields; they are at the front of the listpack.
fn expired_triples(pack: Pack<'_>, now_ms: u64) -> usize {
    let expiry = pack.iter().skip(TRIPLE - 1).step_by(TRIPLE);
    expiry
        .take_while(|&element| is_expired(expiry_of(element), now_ms))
        .count()
}

/// Inserts a field behind all that expire earlier or at the same time.
fn insert_with_ttl(buf: &mut PackBuf, name: &[u8], value: &[u8], expires_at_ms: Option<u64>) {
    let later = expires_at_ms.and_then(|expires_at_ms| {
        let pack = buf.as_pack();
        let mut at = pack.first();
        while let Some(field) = at {
            let expiry_at = pack.next(field).and_then(|value| pack.next(value))?;
            if expiry_of(pack.get(expiry_at)).is_none_or(|other_ms| other_ms > expires_at_ms) {
                break;
            }
            at = pack.next(expiry_at);
        }
        at
    });

    let mut text = IntegerText::new();
    let expiry = text.format_u64(expires_at_ms.unwrap_or(0));
    match later {
        Some(at) => {
            let at = buf.insert_before(at, name);
            let at = buf.insert_after(at, value);
            buf.insert_after(at, expiry);
        }
        None => {
            for text in [name, value, expiry] {
                buf.push_back(text);
            }
        }
    }
}

impl<'a> HashRef<'a> {
    /// Number of fields that have not expired.
    pub fn len(self, now_ms: u64) -> usize {
        match self {
            Self::Packed(pack) => pack.len() / PAIR,
            Self::WithTtl(pack) => pack.len() / TRIPLE - expired_triples(pack, now_ms),
            Self::Table(table) => table.fields() - table.expired_fields(now_ms),
        }
    }

    /// Whether no field is left that has not expired.
    pub fn is_empty(self, now_ms: u64) -> bool {
        self.len(now_ms) == 0
    }

    /// Earliest expiration time of any field, which may have passed.
    pub fn next_expiry_ms(self) -> Option<u64> {
        match self {
            Self::Packed(_) => None,
            Self::WithTtl(pack) => pack.iter().nth(TRIPLE - 1).and_then(expiry_of),
            Self::Table(table) => table.next_expiry_ms(),
        }
    }

    /// The value of a field, or `None` if it does not exist or has expired.
    #[inline]
    pub fn get(self, name: &[u8], now_ms: u64) -> Option<Element<'a>> {
        match self {
            Self::Packed(pack) => {
                let at = pack.find(name, PAIR - 1)?;
                Some(pack.get(pack.next(at)?))
            }
            Self::WithTtl(pack) => {
                let place = self.find_packed(name)?;
                (!is_expired(place.expires_at_ms, now_ms)).then(|| pack.get(place.value_at))
            }
            Self::Table(table) => {
                let field = table.get(name).filter(|field| !field.is_expired(now_ms))?;
                Some(field.value)
            }
        }
    }

    /// Expiration time of a field; `Some(None)` if it has no TTL. `None` if the field does not
    /// exist or has expired.
    pub fn expires_at_ms(self, name: &[u8], now_ms: u64) -> Option<Option<u64>> {
        let expires_at_ms = match self {
            Self::Packed(_) | Self::WithTtl(_) => self.find_packed(name)?.expires_at_ms,
            Self::Table(table) => table.get(name)?.expires_at_ms,
        };
        (!is_expired(expires_at_ms, now_ms)).then_some(expires_at_ms)
    }

    /// Calls `each` with the name and value of every field that has not expired.
    #[inline]
    pub fn for_each_unexpired(self, now_ms: u64, mut each: impl FnMut(Element<'a>, Element<'a>)) {
        match self {
            Self::Packed(pack) => {
                let mut elements = pack.iter();
                while let (Some(name), Some(value)) = (elements.next(), elements.next()) {
                    each(name, value);
                }
            }
            _ => self.for_each_field(|name, value, expires_at_ms| {
                if !is_expired(expires_at_ms, now_ms) {
                    each(name, value);
                }
            }),
        }
    }

    /// Calls `each` with the name, value and expiration time (Unix ms) of every field, expired ones
    /// included.
    pub fn for_each_field(self, mut each: impl FnMut(Element<'a>, Element<'a>, Option<u64>)) {
        match self {
            Self::Packed(pack) => {
                let mut elements = pack.iter();
                while let (Some(name), Some(value)) = (elements.next(), elements.next()) {
                    each(name, value, None);
                }
            }
            Self::WithTtl(pack) => {
                let mut elements = pack.iter();
                while let (Some(name), Some(value), Some(expiry)) =
                    (elements.next(), elements.next(), elements.next())
                {
                    each(name, value, expiry_of(expiry));
                }
            }
            Self::Table(table) => {
                for field in table.iter() {
                    each(Element::Bytes(field.name), field.value, field.expires_at_ms);
                }
            }
        }
    }

    /// Picks a random field that has not expired.
    pub fn random(self, rng: &mut Rng, now_ms: u64) -> Option<(Element<'a>, Element<'a>)> {
        match self {
            Self::Packed(pack) | Self::WithTtl(pack) => {
                let width = self.width();
                let len = self.len(now_ms);
                let expiry = pack.len() / width - len;
                let index = expiry + rng.below(len as u64) as usize;
                if len == 0 {
                    return None;
                }
                let at = pack.seek((index * width) as i64)?;
                Some((pack.get(at), pack.get(pack.next(at)?)))
            }
            Self::Table(table) => {
                let field = table.random(rng, now_ms)?;
                Some((Element::Bytes(field.name), field.value))
            }
        }
    }

    /// Calls `each` with `count` distinct random fields that have not expired, or with all if there
    /// are fewer.
    pub fn sample(
        self,
        count: usize,
        rng: &mut Rng,
        now_ms: u64,
        mut each: impl FnMut(Element<'a>, Element<'a>),
    ) {
        let len = self.len(now_ms);
        let count = count.min(len);
        if let Self::Table(table) = self
            && count < len / SAMPLE_WALK_SHARE
        {
            let mut seen = HashSet::with_capacity(count);
            while seen.len() < count {
                let Some(field) = table.random(rng, now_ms) else {
                    return;
                };
                if seen.insert(element_hash(field.name)) {
                    each(Element::Bytes(field.name), field.value);
                }
            }
            return;
        }

        // Selection sampling: each remaining field is chosen with probability `wanted / left`.
        let mut left = len as u64;
        let mut wanted = count as u64;
        self.for_each_unexpired(now_ms, |name, value| {
            if rng.below(left) < wanted {
                each(name, value);
                wanted -= 1;
            }
            left = left.saturating_sub(1);
        });
    }

    /// One step of an HSCAN iteration over fields that have not expired: see
    /// [`ElementTable::scan`](crate::value::hash_table::ElementTable::scan). A listpack is returned
    /// in one step.
    pub fn scan(
        self,
        cursor: u64,
        count: usize,
        now_ms: u64,
        mut emit: impl FnMut(Element<'_>, Element<'_>),
    ) -> u64 {
        self.scan_fields(cursor, count, |name, value, expires_at_ms| {
            if !is_expired(expires_at_ms, now_ms) {
                emit(name, value);
            }
        })
    }

    /// Like [`scan`](Self::scan), but includes expired fields and passes expiration times (Unix
    /// ms).
    pub(crate) fn scan_fields(
        self,
        cursor: u64,
        count: usize,
        mut emit: impl FnMut(Element<'_>, Element<'_>, Option<u64>),
    ) -> u64 {
        match self {
            Self::Packed(_) | Self::WithTtl(_) => {
                self.for_each_field(emit);
                0
            }
            // At time 0 no field has expired, so the table returns all.
            Self::Table(table) => table.scan(cursor, count, 0, |field| {
                emit(Element::Bytes(field.name), field.value, field.expires_at_ms);
            }),
        }
    }

    /// Listpack elements per field.
    #[inline]
    fn width(self) -> usize {
        if matches!(self, Self::WithTtl(_)) {
            TRIPLE
        } else {
            PAIR
        }
    }

    /// Finds a field in a listpack, expired or not.
    #[inline]
    fn find_packed(self, name: &[u8]) -> Option<PackedField> {
        let (Self::Packed(pack) | Self::WithTtl(pack)) = self else {
            return None;
        };
        let at = pack.find(name, self.width() - 1)?;
        let value_at = pack.next(at)?;
        let expires_at_ms = match self {
            Self::WithTtl(_) => expiry_of(pack.get(pack.next(value_at)?)),
            _ => None,
        };
        Some(PackedField {
            at,
            value_at,
            expires_at_ms,
        })
    }
}

/// Validates a listpack as a hash: complete fields, no duplicates and, with TTLs, ascending
/// expiration times.
pub(super) fn is_hash(pack: Pack<'_>, with_ttl: bool) -> bool {
    let hash = if with_ttl {
        HashRef::WithTtl(pack)
    } else {
        HashRef::Packed(pack)
    };

    if !pack.len().is_multiple_of(hash.width()) {
        return false;
    }

    let mut names = HashSet::new();
    let mut last_ms = 0;
    let mut valid = true;
    hash.for_each_field(|name, _, expires_at_ms| {
        let order_ms = expires_at_ms.unwrap_or(u64::MAX);
        valid &= names.insert(name.to_vec()) && order_ms >= last_ms;
        last_ms = order_ms;
    });

    let mut expiry = pack.iter().skip(TRIPLE - 1).step_by(TRIPLE);
    valid
        && (!with_ttl
            || expiry.all(
                |element| matches!(element, Element::Int(expires_at_ms) if expires_at_ms >= 0),
            ))
}

mod convert;
mod field_table;
mod flat;
#[cfg(test)]
mod tests;
