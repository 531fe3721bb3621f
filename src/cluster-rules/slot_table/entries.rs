//! Slots during a change of the table: a copy of its range for each, or only the ranges that the
//! change affects.

use super::in_sync::NO_REPLICAS;
use super::{SlotRange, SlotTable, TableVersion};
use crate::slot_placement::NO_OWNER;
use larder_base::limits::REPLICAS_MAX;
use larder_base::slot::SLOT_COUNT;

/// The state of a slot that has never had an owner. Its bounds have no meaning.
pub(super) const UNOWNED: SlotRange = SlotRange {
    start: 0,
    end: 0,
    owner: NO_OWNER,
    target: NO_OWNER,
    epoch: TableVersion::NONE,
    continues: TableVersion::NONE,
    has_lost_keys: false,
    in_sync: NO_REPLICAS,
    decided_at: TableVersion::NONE,
};

impl SlotRange {
    /// The slots after a failover to `owner`. They keep their keys if that member is in sync, and
    /// start empty otherwise.
    pub(crate) fn assigned_to(self, owner: u16, version: TableVersion) -> Self {
        let continues = if self.in_sync.contains(&owner) {
            self.epoch
        } else {
            TableVersion::NONE
        };
        Self {
            owner,
            epoch: version,
            continues,
            // Both are `NONE` for slots that have never had an owner, so those lose nothing.
            has_lost_keys: continues != self.epoch,
            in_sync: NO_REPLICAS,
            decided_at: version,
            ..self
        }
    }

    /// The slots after a hand-over to an in-sync member. All copies are equal then, so with
    /// `keeps_copies` the former owner and the other replicas are in sync.
    pub(crate) fn handed_to(
        mut self,
        owner: u16,
        keeps_copies: bool,
        version: TableVersion,
    ) -> Self {
        let assigned = self.assigned_to(owner, version);
        self.remove_replica(usize::from(owner), version);
        self.add_replica(self.owner);
        if keeps_copies {
            Self {
                in_sync: self.in_sync,
                ..assigned
            }
        } else {
            assigned
        }
    }

    /// Adds an in-sync member, unless all places are taken.
    pub(crate) fn add_replica(&mut self, index: u16) {
        if !self.in_sync.contains(&index) && self.in_sync[REPLICAS_MAX - 1] == NO_OWNER {
            self.in_sync[REPLICAS_MAX - 1] = index;
            self.in_sync.sort_unstable();
        }
    }

    /// Removes the member with this index from the in-sync members.
    pub(crate) fn remove_replica(&mut self, index: usize, version: TableVersion) {
        if let Some(place) = self
            .in_sync
            .iter_mut()
            .find(|known| usize::from(**known) == index)
        {
            *place = NO_OWNER;
            self.in_sync.sort_unstable();
            self.decided_at = version;
        }
    }

    /// The same state for the slots from `start` to `end`.
    pub(super) fn with_bounds(self, start: u16, end: u16) -> Self {
        Self { start, end, ..self }
    }

    /// Whether the two differ at most in their bounds.
    fn has_same_state(&self, other: &Self) -> bool {
        self.with_bounds(other.start, other.end) == *other
    }
}

impl SlotTable {
    /// Length of an array with an element for each hash slot, and for each database up to the last
    /// used one.
    pub(crate) fn all_slots_count(&self) -> usize {
        self.ranges
            .last()
            .map_or(0, |last| usize::from(last.end) + 1)
            .max(SLOT_COUNT)
    }

    /// An array with the `value` of its range for each slot, and `unused` where there is no range.
    pub(super) fn per_slot<T: Clone>(&self, unused: T, value: impl Fn(&SlotRange) -> T) -> Vec<T> {
        let mut slots = vec![unused; self.all_slots_count()];
        for range in &self.ranges {
            slots[range.numbers()].fill(value(range));
        }
        slots
    }

    /// A copy of its range for each slot.
    pub(crate) fn slots(&self) -> Vec<SlotRange> {
        self.per_slot(UNOWNED, |range| *range)
    }

    /// Takes the state of each slot from the changed result of [`Self::slots`]. Unused databases
    /// stay unused.
    pub(super) fn set_slots(&mut self, slots: &[SlotRange]) {
        let mut ranges = Vec::new();
        let mut start = 0;
        for same in slots[..SLOT_COUNT].chunk_by(SlotRange::has_same_state) {
            let next = start + same.len() as u16;
            ranges.push(same[0].with_bounds(start, next - 1));
            start = next;
        }
        for range in self.database_ranges() {
            ranges.push(slots[usize::from(range.start)]);
        }
        self.set_ranges(ranges);
    }

    /// Changes the slots of each range in the same way.
    pub(super) fn edit_all(&mut self, change: impl Fn(&mut SlotRange)) {
        let mut ranges = std::mem::take(&mut self.ranges);
        for range in &mut ranges {
            change(range);
        }
        self.set_ranges(ranges);
    }

    /// Changes the indices of members after one was inserted or removed. `number` must keep their
    /// order.
    pub(super) fn renumber_members(&mut self, number: impl Fn(u16) -> u16) {
        self.edit_all(|slot| {
            for index in slot
                .in_sync
                .iter_mut()
                .chain([&mut slot.owner, &mut slot.target])
            {
                if *index != NO_OWNER {
                    *index = number(*index);
                }
            }
        });
    }

    /// Replaces the ranges, and merges adjacent ones of hash slots.
    pub(super) fn set_ranges(&mut self, ranges: Vec<SlotRange>) {
        self.ranges = ranges;
        self.ranges.dedup_by(|next, last| {
            let is_same = !next.is_database() && next.has_same_state(last);
            if is_same {
                last.end = next.end;
            }
            is_same
        });
    }

    /// Changes the slots of `parts`, which are ascending, without a look at all others. `change`
    /// gets slots of a part with the same state, and returns whether it has changed them. The
    /// result is `None` if it has changed none.
    pub(super) fn edited_ranges(
        &self,
        parts: &[(u16, u16)],
        mut change: impl FnMut(&mut SlotRange) -> bool,
    ) -> Option<Vec<SlotRange>> {
        let mut ranges = Vec::with_capacity(self.ranges.len() + 2 * parts.len());
        let mut is_changed = false;
        for range in &self.ranges {
            let mut rest = *range;
            let first = parts.partition_point(|(_, end)| *end < range.start);
            let affected = parts[first..].iter().take_while(|part| part.0 <= range.end);
            for &(start, end) in affected {
                if rest.start < start {
                    ranges.push(SlotRange {
                        end: start - 1,
                        ..rest
                    });
                }
                let mut piece = SlotRange {
                    start: start.max(rest.start),
                    end: end.min(range.end),
                    ..rest
                };
                rest.start = piece.end + 1;
                is_changed |= change(&mut piece);
                ranges.push(piece);
            }
            if rest.start <= range.end {
                ranges.push(rest);
            }
        }
        is_changed.then_some(ranges)
    }
}
