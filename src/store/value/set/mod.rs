//! Sets: an intset, a listpack or a hash table of members.
//!
//! A set of integers starts as an intset. The first other member converts it to a listpack if the
//! set is small and its members are short. Beyond the thresholds, it becomes a hash table and stays
//! one. The conversions, and the names that OBJECT ENCODING returns, are those of Redis 7.2.

use std::collections::HashSet;

use super::intset::{INTS_MAX, IntBuf, Ints};
use super::listpack::{Element, Pack, PackBuf};
use super::{Collection, PackedEncoding, Thresholds, ValueType};
use crate::cpu;
use crate::memory::size_class::size_class;
use crate::value::dirty_elements::DirtyElements;
use crate::value::hash_table::{ElementTable, element_hash};
use crate::value::relocator::{Paused, Relocator};
use crate::value::small_bytes::SmallBytes;
use larder_base::num::{IntegerText, parse_i64};
use larder_base::rng::Rng;

/// [`SetRef::sample`] draws random members from a table only for less than a third of them.
/// Otherwise it iterates over all members once.
const SAMPLE_WALK_SHARE: usize = 3;

/// The members of a large set.
#[derive(Debug, Default)]
pub struct MemberTable {
    table: ElementTable<SmallBytes>,
    /// Heap memory of long members.
    text_bytes: usize,
    pub(super) dirty_elements: DirtyElements,
}

impl Clone for MemberTable {
    fn clone(&self) -> Self {
        let mut copy = Self::default();
        for text in self.table.iter() {
            copy.insert(element_hash(text), text.clone());
        }
        copy
    }
}

impl MemberTable {
    fn insert(&mut self, hash: u64, text: SmallBytes) {
        self.text_bytes += text.heap_bytes();
        self.dirty_elements.mark_dirty(&text);
        self.table.insert(hash, text, |text| element_hash(text));
    }

    fn add(&mut self, member: &[u8]) -> bool {
        let hash = element_hash(member);
        if self.table.get(hash, |text| **text == *member).is_some() {
            return false;
        }
        self.insert(hash, SmallBytes::from(member));
        true
    }

    fn take(&mut self, hash: u64, is_it: impl Fn(&SmallBytes) -> bool) -> Option<SmallBytes> {
        let text = self.table.remove(hash, is_it, |text| element_hash(text))?;
        self.text_bytes -= text.heap_bytes();
        self.dirty_elements.mark_dirty(&text);
        Some(text)
    }

    fn pop(&mut self, rng: &mut Rng) -> Option<SmallBytes> {
        let text = self.table.random(rng)?;
        let hash = element_hash(text);
        let place = std::ptr::from_ref(text).addr();
        self.take(hash, |text| std::ptr::from_ref(text).addr() == place)
    }
}

/// An owned set, for writing.
#[derive(Clone, Debug)]
pub enum Set {
    Ints(IntBuf),
    Packed(PackBuf),
    Table(Box<MemberTable>),
}

impl Default for Set {
    fn default() -> Self {
        Self::Ints(IntBuf::default())
    }
}

impl Set {
    pub fn new() -> Self {
        Self::default()
    }

    /// Borrows the set for reading.
    #[inline]
    pub fn as_ref(&self) -> SetRef<'_> {
        match self {
            Self::Ints(ints) => SetRef::Ints(ints.as_ints()),
            Self::Packed(buf) => SetRef::Packed(buf.as_pack()),
            Self::Table(members) => SetRef::Table(members),
        }
    }

    /// Prefetches one more level on the path to the member with this hash. Call it with `step` 0,
    /// 1, … until it returns false.
    #[inline]
    pub fn prefetch(&self, hash: u64, step: usize) -> bool {
        match (self, step) {
            (Self::Table(members), 0) => {
                cpu::prefetch_value(&**members);
                true
            }
            (Self::Table(members), step) => members.table.prefetch(hash, step - 1),
            _ => false,
        }
    }

    /// Chooses the encoding for `count` members to add, as Redis does: a set that would exceed the
    /// thresholds becomes a table at once. `first` is the first of them.
    pub fn prepare_for(&mut self, count: usize, first: &[u8], thresholds: &Thresholds) {
        let fits = match self {
            Self::Ints(ints) if ints.as_ints().is_empty() => {
                if count <= thresholds.set_max_intset_entries && parse_i64(first).is_some() {
                    true
                } else if count <= thresholds.set_max_listpack_entries {
                    *self = Self::Packed(PackBuf::new());
                    true
                } else {
                    false
                }
            }
            Self::Ints(_) => count <= thresholds.set_max_intset_entries,
            Self::Packed(_) => count <= thresholds.set_max_listpack_entries,
            Self::Table(_) => true,
        };
        if !fits {
            self.make_table();
        }
    }

    /// Adds a member. Returns false if it exists.
    #[inline]
    pub fn add(&mut self, member: &[u8], thresholds: &Thresholds) -> bool {
        match self {
            Self::Table(members) => members.add(member),
            Self::Ints(_) => match parse_i64(member) {
                Some(value) => self.add_int(value, thresholds),
                None => {
                    self.convert_from_intset(member, thresholds);
                    self.add(member, thresholds)
                }
            },
            Self::Packed(buf) => {
                let pack = buf.as_pack();
                if pack.find(member, 0).is_some() {
                    return false;
                }
                let fits = pack.len() < thresholds.set_max_listpack_entries
                    && member.len() <= thresholds.set_max_listpack_value
                    && buf.has_room(member.len());
                if fits {
                    buf.push_back(member);
                    return true;
                }
                self.make_table();
                self.add(member, thresholds)
            }
        }
    }

    /// Like [`add`](Self::add), but avoids formatting and parsing integers.
    #[inline]
    pub fn add_element(&mut self, element: Element<'_>, thresholds: &Thresholds) -> bool {
        match (&self, element) {
            (Self::Ints(_), Element::Int(value)) => self.add_int(value, thresholds),
            (_, element) => element.with_bytes(|member| self.add(member, thresholds)),
        }
    }

    fn add_int(&mut self, value: i64, thresholds: &Thresholds) -> bool {
        let Self::Ints(ints) = self else {
            return self.add(IntegerText::new().format(value), thresholds);
        };
        let added = ints.insert(value);
        let most = thresholds.set_max_intset_entries.min(INTS_MAX - 1);
        if added && ints.as_ints().len() > most {
            self.make_table();
        }
        added
    }

    /// Converts an intset for a member that is not an integer.
    fn convert_from_intset(&mut self, member: &[u8], thresholds: &Thresholds) {
        let Self::Ints(ints) = self else { return };
        let ints = ints.as_ints();
        let length = |value: i64| Element::Int(value).len();
        let longest = length(ints.get(0)).max(length(ints.get(ints.len().saturating_sub(1))));
        let fits = ints.len() < thresholds.set_max_listpack_entries
            && member.len().max(longest) <= thresholds.set_max_listpack_value;
        if !fits {
            return self.make_table();
        }
        let mut buf = PackBuf::new();
        for value in ints.iter() {
            buf.push_back_int(value);
        }
        *self = Self::Packed(buf);
    }

    fn make_table(&mut self) {
        if matches!(self, Self::Table(_)) {
            return;
        }
        let mut members = Box::<MemberTable>::default();
        for element in self.as_ref().iter() {
            element.with_bytes(|member| {
                members.insert(element_hash(member), SmallBytes::from(member))
            });
        }
        *self = Self::Table(members);
    }

    /// Removes a member. Returns false if it does not exist.
    #[inline]
    pub fn remove(&mut self, member: &[u8]) -> bool {
        match self {
            Self::Table(members) => members
                .take(element_hash(member), |text| **text == *member)
                .is_some(),
            Self::Ints(ints) => parse_i64(member).is_some_and(|value| ints.remove(value)),
            Self::Packed(buf) => {
                let Some(at) = buf.as_pack().find(member, 0) else {
                    return false;
                };
                buf.remove(at, 1);
                true
            }
        }
    }

    /// Passes a random member to `emit` and removes it. Returns false if the set is empty.
    pub fn pop(&mut self, rng: &mut Rng, emit: impl FnOnce(Element<'_>)) -> bool {
        let len = self.as_ref().len();
        let index = rng.below(len as u64) as usize;
        match self {
            _ if len == 0 => return false,
            Self::Table(members) => match members.pop(rng) {
                Some(text) => emit(Element::Bytes(&text)),
                None => return false,
            },
            Self::Ints(ints) => {
                emit(Element::Int(ints.as_ints().get(index)));
                ints.remove_at(index);
            }
            Self::Packed(buf) => {
                let pack = buf.as_pack();
                let Some(at) = pack.seek(index as i64) else {
                    return false;
                };
                emit(pack.get(at));
                buf.remove(at, 1);
            }
        }
        true
    }

    /// Converts a set of integers back to an intset if the thresholds allow it. For the results of
    /// SINTERSTORE and others.
    pub fn restore_intset(&mut self, thresholds: &Thresholds) {
        let len = self.as_ref().len();
        if matches!(self, Self::Ints(_)) || len > thresholds.set_max_intset_entries {
            return;
        }
        let mut ints = IntBuf::default();
        if self
            .as_ref()
            .iter()
            .all(|element| element.as_int().is_some_and(|value| ints.insert(value)))
        {
            *self = Self::Ints(ints);
        }
    }

    /// Moves the allocations to new memory.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) -> Result<(), Paused> {
        match self {
            Self::Ints(ints) => ints.relocate(relocator),
            Self::Packed(buf) => buf.relocate(relocator),
            Self::Table(members) => {
                relocator.boxed(members, Box::default);
                members.table.relocate(relocator, SmallBytes::relocate)?;
            }
        }
        Ok(())
    }
}

/// Validates a listpack as a set: its members are distinct.
pub(super) fn is_set(pack: Pack<'_>) -> bool {
    let mut seen = HashSet::new();
    pack.iter().all(|element| seen.insert(element.to_vec()))
}

/// A borrowed set, for reading.
#[derive(Clone, Copy, Debug)]
pub enum SetRef<'a> {
    Ints(Ints<'a>),
    Packed(Pack<'a>),
    Table(&'a MemberTable),
}

impl<'a> SetRef<'a> {
    /// Number of members.
    #[inline]
    pub fn len(self) -> usize {
        match self {
            Self::Ints(ints) => ints.len(),
            Self::Packed(pack) => pack.len(),
            Self::Table(members) => members.table.len(),
        }
    }

    /// Whether there are no members.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Whether `member` is in the set.
    #[inline]
    pub fn contains(self, member: &[u8]) -> bool {
        match self {
            Self::Table(members) => members
                .table
                .get(element_hash(member), |text| **text == *member)
                .is_some(),
            Self::Ints(ints) => parse_i64(member).is_some_and(|value| ints.find(value).is_ok()),
            Self::Packed(pack) => pack.find(member, 0).is_some(),
        }
    }

    /// Like [`contains`](Self::contains), but avoids formatting and parsing integers.
    #[inline]
    pub fn contains_element(self, element: Element<'_>) -> bool {
        match (self, element) {
            (Self::Ints(ints), Element::Int(value)) => ints.find(value).is_ok(),
            (_, element) => element.with_bytes(|member| self.contains(member)),
        }
    }

    /// All members: integers ascending, others in no order.
    pub fn iter(self) -> impl Iterator<Item = Element<'a>> + Clone {
        let (ints, pack, members) = match self {
            Self::Ints(ints) => (Some(ints), None, None),
            Self::Packed(pack) => (None, Some(pack), None),
            Self::Table(members) => (None, None, Some(members)),
        };
        let ints = ints
            .into_iter()
            .flat_map(|ints| ints.iter().map(Element::Int));
        let pack = pack.into_iter().flat_map(Pack::iter);
        let members = members.into_iter().flat_map(|members| members.table.iter());
        ints.chain(pack)
            .chain(members.map(|text| Element::Bytes(text)))
    }

    /// Picks a random member, with nearly equal probabilities.
    pub fn random(self, rng: &mut Rng) -> Option<Element<'a>> {
        let index = rng.below(self.len() as u64) as usize;
        match self {
            Self::Ints(ints) => (!ints.is_empty()).then(|| Element::Int(ints.get(index))),
            Self::Packed(pack) => pack.seek(index as i64).map(|at| pack.get(at)),
            Self::Table(members) => members.table.random(rng).map(|text| Element::Bytes(text)),
        }
    }

    /// Calls `emit` for `count` distinct random members, or for all if there are fewer. Returns how
    /// many there were.
    pub fn sample(self, count: usize, rng: &mut Rng, mut emit: impl FnMut(Element<'a>)) -> usize {
        let len = self.len();
        if let Self::Table(members) = self
            && count < len / SAMPLE_WALK_SHARE
        {
            let mut seen = HashSet::with_capacity(count);
            while seen.len() < count {
                let Some(text) = members.table.random(rng) else {
                    break;
                };
                if seen.insert(std::ptr::from_ref(text).addr()) {
                    emit(Element::Bytes(text));
                }
            }
            return seen.len();
        }
        // Selection sampling: each remaining member is chosen with probability `wanted / left`.
        let mut wanted = count.min(len);
        for (passed, element) in self.iter().enumerate() {
            if wanted == 0 {
                break;
            }
            if rng.below((len - passed.min(len - 1)) as u64) < wanted as u64 {
                emit(element);
                wanted -= 1;
            }
        }
        count.min(len) - wanted
    }

    /// One step of an SSCAN iteration: calls `emit` for about `count` members from `cursor` on (0
    /// at the start). Returns the next cursor, 0 at the end. Intsets and listpacks are returned in
    /// one step.
    pub fn scan(self, cursor: u64, count: usize, mut emit: impl FnMut(Element<'_>)) -> u64 {
        match self {
            Self::Table(members) => members.table.scan(
                cursor,
                count,
                |text| element_hash(text),
                |text| emit(Element::Bytes(text)),
            ),
            _ => {
                for member in self.iter() {
                    emit(member);
                }
                0
            }
        }
    }
}

impl Collection for Set {
    type Ref<'a> = SetRef<'a>;
    const TYPE: ValueType = ValueType::Set;

    #[inline]
    fn is_empty(&self) -> bool {
        match self {
            Self::Ints(ints) => ints.as_ints().is_empty(),
            Self::Packed(buf) => buf.as_pack().is_empty(),
            Self::Table(members) => members.table.is_empty(),
        }
    }

    #[inline]
    fn heap_bytes(&self) -> usize {
        match self {
            Self::Ints(ints) => ints.capacity_bytes(),
            Self::Packed(buf) => buf.capacity_bytes(),
            Self::Table(members) => {
                size_class(size_of::<MemberTable>())
                    + members.table.heap_bytes()
                    + members.text_bytes
                    + members.dirty_elements.heap_bytes()
            }
        }
    }

    #[inline]
    fn packed(&self) -> Option<(PackedEncoding, &[u8])> {
        match self {
            Self::Ints(ints) => Some((PackedEncoding::Intset, ints.bytes())),
            Self::Packed(buf) => Some((PackedEncoding::Set, buf.as_pack().bytes())),
            Self::Table(_) => None,
        }
    }

    #[inline]
    fn into_packed(self) -> Option<Vec<u8>> {
        match self {
            Self::Ints(ints) => Some(ints.into_vec()),
            Self::Packed(buf) => Some(buf.into_vec()),
            Self::Table(_) => None,
        }
    }

    #[inline]
    fn from_packed(encoding: PackedEncoding, bytes: Vec<u8>) -> Self {
        if encoding == PackedEncoding::Intset {
            Self::Ints(IntBuf::from_vec(bytes))
        } else {
            Self::Packed(PackBuf::from_vec(bytes))
        }
    }

    fn shrink(&mut self) {
        match self {
            Self::Ints(ints) => ints.shrink(),
            Self::Packed(buf) => buf.shrink(),
            Self::Table(_) => {}
        }
    }

    fn encoding(reference: SetRef<'_>) -> &'static str {
        match reference {
            SetRef::Ints(_) => "intset",
            SetRef::Packed(_) => "listpack",
            SetRef::Table(_) => "hashtable",
        }
    }
}

#[cfg(test)]
mod tests;
