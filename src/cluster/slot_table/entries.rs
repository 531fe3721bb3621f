//! Slots during a change of the table: one entry for each, or only the ranges that the change affects.

use super::absent::OldCopy;
use super::in_sync::NO_REPLICAS;
use super::{SlotRange, SlotTable};
use crate::base::limits::REPLICAS_MAX;
use crate::base::slot::SLOT_COUNT;
use crate::cluster::placement::NO_OWNER;

/// Slot with the fields of its [`SlotRange`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct SlotEntry {
    pub owner: u16,
    pub epoch: u64,
    pub continues: u64,
    pub in_sync: [u16; REPLICAS_MAX],
    pub decided_at: u64,
    pub old_copy: Option<OldCopy>,
}

pub(super) const UNOWNED: SlotEntry = SlotEntry {
    owner: NO_OWNER,
    epoch: 0,
    continues: 0,
    in_sync: NO_REPLICAS,
    decided_at: 0,
    old_copy: None,
};

impl From<&SlotRange> for SlotEntry {
    fn from(range: &SlotRange) -> Self {
        let SlotRange { owner, epoch, continues, in_sync, decided_at, old_copy, .. } = *range;
        Self { owner, epoch, continues, in_sync, decided_at, old_copy }
    }
}

impl SlotEntry {
    /// Slot that a member receives, empty, at a table version.
    pub fn assigned_to(owner: u16, version: u64) -> Self {
        Self { owner, epoch: version, decided_at: version, ..UNOWNED }
    }

    /// Slot after the loss of its owner. Its in-sync members stay, and one of them will own it.
    pub fn without_owner(self) -> Self {
        let continues = if self.has_replicas() { self.epoch } else { 0 };
        Self { continues, in_sync: self.in_sync, ..UNOWNED }
    }

    /// Slot after a hand-over to `target`. All copies are equal then, so with `keeps_copies` the former owner and
    /// the other replicas are in sync.
    pub fn handed_to(mut self, target: u16, keeps_copies: bool, version: u64) -> Self {
        self.remove_replica(usize::from(target), version);
        self.add_replica(self.owner);
        let in_sync = if keeps_copies { self.in_sync } else { NO_REPLICAS };
        Self { continues: self.epoch, in_sync, ..Self::assigned_to(target, version) }
    }

    /// Adds an in-sync member, unless all places are taken.
    pub fn add_replica(&mut self, index: u16) {
        if !self.in_sync.contains(&index) && self.in_sync[REPLICAS_MAX - 1] == NO_OWNER {
            self.in_sync[REPLICAS_MAX - 1] = index;
            self.in_sync.sort_unstable();
        }
    }

    pub fn has_replicas(&self) -> bool {
        self.in_sync != NO_REPLICAS
    }

    /// Removes the member with this index from the in-sync members.
    pub fn remove_replica(&mut self, index: usize, version: u64) {
        if let Some(place) = self.in_sync.iter_mut().find(|known| usize::from(**known) == index) {
            *place = NO_OWNER;
            self.in_sync.sort_unstable();
            self.decided_at = version;
        }
    }

    pub fn to_range(self, start: u16, end: u16) -> SlotRange {
        let Self { owner, epoch, continues, in_sync, decided_at, old_copy } = self;
        SlotRange { start, end, owner, epoch, continues, in_sync, decided_at, old_copy }
    }
}

/// Changes the indices of members after one was inserted or removed. `number` must keep their order.
pub(super) fn renumber_members(slots: &mut [SlotEntry], number: impl Fn(u16) -> u16) {
    for slot in slots {
        for index in slot.in_sync.iter_mut().chain([&mut slot.owner]).filter(|index| **index != NO_OWNER) {
            *index = number(*index);
        }
    }
}

impl SlotTable {
    /// Number of units of placement: the slots, and [databases](crate::base::slot::UNITS_MAX) if the ranges go on.
    pub fn unit_count(&self) -> usize {
        self.ranges.last().map_or(0, |last| usize::from(last.end) + 1).max(SLOT_COUNT)
    }

    pub(super) fn slots(&self) -> Vec<SlotEntry> {
        let mut slots = Vec::with_capacity(self.unit_count());
        for range in &self.ranges {
            slots.extend((range.start..=range.end).map(|_| SlotEntry::from(range)));
        }
        slots.resize(self.unit_count(), UNOWNED);
        slots
    }

    pub(super) fn set_slots(&mut self, slots: &[SlotEntry]) {
        let mut next = 0;
        let ranges = slots.chunk_by(|left, right| left == right).map(|same| {
            let start = next;
            next += same.len() as u16;
            same[0].to_range(start, next - 1)
        });
        self.set_ranges(ranges.collect());
    }

    /// Replaces the ranges, forgets outdated copies of absent members, and merges adjacent ranges.
    pub(super) fn set_ranges(&mut self, ranges: Vec<SlotRange>) {
        self.ranges = ranges;
        self.forget_outdated_copies();
        self.ranges.dedup_by(|next, last| {
            let is_same = SlotEntry::from(&*next) == SlotEntry::from(&*last);
            if is_same {
                last.end = next.end;
            }
            is_same
        });
    }

    /// Changes the slots of `parts`, which are ascending, without a look at all others. `change` gets the index
    /// of the part and slots of it with the same state, and returns whether it has changed them. The result is
    /// `None` if it has changed none.
    pub(super) fn edited_ranges(
        &self,
        parts: &[(u16, u16)],
        mut change: impl FnMut(usize, &mut SlotRange) -> bool,
    ) -> Option<Vec<SlotRange>> {
        let mut ranges = Vec::with_capacity(self.ranges.len() + 2 * parts.len());
        let mut is_changed = false;
        for range in &self.ranges {
            let mut rest = *range;
            let first = parts.partition_point(|(_, end)| *end < range.start);
            let affected = parts.iter().enumerate().skip(first).take_while(|(_, part)| part.0 <= range.end);
            for (index, &(start, end)) in affected {
                if rest.start < start {
                    ranges.push(SlotRange { end: start - 1, ..rest });
                }
                let mut piece = SlotRange { start: start.max(rest.start), end: end.min(range.end), ..rest };
                rest.start = piece.end + 1;
                is_changed |= change(index, &mut piece);
                ranges.push(piece);
            }
            if rest.start <= range.end {
                ranges.push(rest);
            }
        }
        is_changed.then_some(ranges)
    }
}
