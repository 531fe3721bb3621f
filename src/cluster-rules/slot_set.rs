//! Sets of slots, as bitmaps of 2 KiB. Messages and the slot table have them as ranges.

use std::iter::from_fn;
use std::sync::atomic::{AtomicU64, Ordering};

use larder_base::slot::{ALL_SLOTS_COUNT, SLOT_COUNT, Slot};

const WORDS: usize = ALL_SLOTS_COUNT.div_ceil(64);

/// Set of hash slots and database slots, with one bit for each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotSet([u64; WORDS]);

impl Default for SlotSet {
    fn default() -> Self {
        Self([0; WORDS])
    }
}

/// A set that one task replaces, and that commands read without a lock. A replacement is atomic for
/// each slot.
#[derive(Debug)]
pub struct SharedSlotSet(Box<[AtomicU64]>);

impl Default for SharedSlotSet {
    fn default() -> Self {
        Self((0..WORDS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl SharedSlotSet {
    /// Removes all other slots than these.
    pub(crate) fn retain(&self, slots: &SlotSet) {
        for (word, bits) in self.0.iter().zip(&slots.0) {
            word.fetch_and(*bits, Ordering::AcqRel);
        }
    }

    /// Adds these slots.
    pub(crate) fn insert_all(&self, slots: &SlotSet) {
        for (word, bits) in self.0.iter().zip(&slots.0) {
            word.fetch_or(*bits, Ordering::AcqRel);
        }
    }

    /// Removes these slots.
    pub(crate) fn remove_all(&self, slots: &SlotSet) {
        for (word, bits) in self.0.iter().zip(&slots.0) {
            word.fetch_and(!*bits, Ordering::AcqRel);
        }
    }

    /// Whether the set has no slot.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|word| word.load(Ordering::Acquire) == 0)
    }

    /// Adds a slot. Returns false if the set has it already.
    pub fn insert(&self, slot: Slot) -> bool {
        let bit = 1 << (slot.number() % 64);
        self.0[usize::from(slot.number()) / 64].fetch_or(bit, Ordering::AcqRel) & bit == 0
    }

    /// Removes a slot.
    pub fn remove(&self, slot: Slot) {
        let bit = 1 << (slot.number() % 64);
        self.0[usize::from(slot.number()) / 64].fetch_and(!bit, Ordering::AcqRel);
    }

    /// Replaces the slots.
    pub fn store(&self, slots: &SlotSet) {
        for (word, bits) in self.0.iter().zip(&slots.0) {
            word.store(*bits, Ordering::Release);
        }
    }

    /// The present slots.
    pub fn load(&self) -> SlotSet {
        SlotSet(std::array::from_fn(|at| self.0[at].load(Ordering::Acquire)))
    }

    /// Whether the set has a slot.
    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        let number = slot.number();
        self.0[usize::from(number) / 64].load(Ordering::Acquire) >> (number % 64) & 1 != 0
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = Self::default();
        for slot in slots {
            set.insert(slot);
        }
        set
    }
}

impl SlotSet {
    /// Set of all slots, also those of databases.
    pub fn all() -> Self {
        Self::from_ranges(&[(0, ALL_SLOTS_COUNT as u16 - 1)])
    }

    /// Set of the 16,384 slots of the spread database.
    pub fn hash_slots() -> Self {
        Self::from_ranges(&[(0, SLOT_COUNT as u16 - 1)])
    }

    /// The hash slots of this set.
    pub fn hash_part(&self) -> Self {
        self.intersection(&Self::hash_slots())
    }

    /// The database slots of this set.
    pub fn database_part(&self) -> Self {
        self.without(&Self::hash_slots())
    }

    /// Set of inclusive ranges. Numbers that are no slots are ignored.
    pub fn from_ranges(ranges: &[(u16, u16)]) -> Self {
        let mut set = Self::default();
        for &(start, end) in ranges {
            set.insert_range(start, end);
        }
        set
    }

    /// The slots as ascending, inclusive ranges.
    pub fn to_ranges(&self) -> Vec<(u16, u16)> {
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        for number in self.numbers() {
            match ranges.last_mut() {
                Some(last) if last.1 + 1 == number => last.1 = number,
                _ => ranges.push((number, number)),
            }
        }
        ranges
    }

    /// Adds the slots from `start` to `end`, inclusive.
    pub fn insert_range(&mut self, start: u16, end: u16) {
        let start = usize::from(start);
        let end = usize::from(end).min(ALL_SLOTS_COUNT - 1);
        for (at, word) in self.0[..=end / 64].iter_mut().enumerate().skip(start / 64) {
            let from = u64::MAX << start.saturating_sub(at * 64);
            let to = u64::MAX >> (at * 64 + 63).saturating_sub(end);
            *word |= from & to;
        }
    }

    /// Slots that are in either set.
    pub fn union(&self, other: &Self) -> Self {
        self.combined(other, |own, others| own | others)
    }

    /// Slots that are in both sets.
    pub fn intersection(&self, other: &Self) -> Self {
        self.combined(other, |own, others| own & others)
    }

    /// Slots that are not in the other set.
    pub fn without(&self, other: &Self) -> Self {
        self.combined(other, |own, others| own & !others)
    }

    /// Whether the other set has all these slots.
    pub fn is_subset(&self, other: &Self) -> bool {
        self.without(other).is_empty()
    }

    fn combined(&self, other: &Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        let mut set = self.clone();
        for word in 0..WORDS {
            set.0[word] = combine(set.0[word], other.0[word]);
        }
        set
    }

    /// Adds a slot, if it is missing.
    pub fn insert(&mut self, slot: Slot) {
        self.0[slot.number() as usize / 64] |= 1 << (slot.number() % 64);
    }

    /// Removes a slot, if it is in the set.
    pub fn remove(&mut self, slot: Slot) {
        self.0[slot.number() as usize / 64] &= !(1 << (slot.number() % 64));
    }

    /// Whether the slot is in the set.
    pub fn contains(&self, slot: Slot) -> bool {
        self.0[slot.number() as usize / 64] >> (slot.number() % 64) & 1 != 0
    }

    /// Number of slots in the set.
    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether the set contains no slot.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    /// Whether the two sets share a slot.
    pub fn intersects(&self, other: &Self) -> bool {
        self.0
            .iter()
            .zip(&other.0)
            .any(|(own, others)| own & others != 0)
    }

    /// Slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        self.numbers().filter_map(Slot::new)
    }

    fn numbers(&self) -> impl Iterator<Item = u16> + '_ {
        self.0.iter().enumerate().flat_map(|(word, bits)| {
            let mut left = *bits;
            from_fn(move || {
                let bit = left.trailing_zeros();
                left &= left.checked_sub(1)?;
                Some((word * 64) as u16 + bit as u16)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{ALL_SLOTS_COUNT, SlotSet};

    #[test]
    fn ranges_survive_a_round_trip() {
        let ranges = [(0, 0), (2, 63), (65, 128), (191, 16_383)];
        assert_eq!(SlotSet::from_ranges(&ranges).to_ranges(), ranges);
        let invalid = [(16_380, u16::MAX), (9, 3), (20_000, 20_001)];
        assert_eq!(
            SlotSet::from_ranges(&invalid).to_ranges(),
            [(16_380, ALL_SLOTS_COUNT as u16 - 1)]
        );
    }
}
