//! Slots during a change of the table: one entry for each, or only the ranges that the change
//! affects.

use super::in_sync::NO_REPLICAS;
use super::{SlotRange, SlotTable};
use crate::slot_placement::NO_OWNER;
use larder_base::limits::REPLICAS_MAX;
use larder_base::slot::SLOT_COUNT;

/// Slot with the fields of its [`SlotRange`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct SlotEntry {
    pub owner: u16,
    pub target: u16,
    pub epoch: u64,
    pub continues: u64,
    pub in_sync: [u16; REPLICAS_MAX],
    pub decided_at: u64,
}

pub(super) const UNOWNED: SlotEntry = SlotEntry {
    owner: NO_OWNER,
    target: NO_OWNER,
    epoch: 0,
    continues: 0,
    in_sync: NO_REPLICAS,
    decided_at: 0,
};

impl From<&SlotRange> for SlotEntry {
    fn from(range: &SlotRange) -> Self {
        let SlotRange {
            owner,
            target,
            epoch,
            continues,
            in_sync,
            decided_at,
            ..
        } = *range;
        Self {
            owner,
            target,
            epoch,
            continues,
            in_sync,
            decided_at,
        }
    }
}

impl SlotEntry {
    /// Slot after a failover to `owner`. It keeps its keys if that member is in sync, and starts
    /// empty otherwise.
    pub(crate) fn assigned_to(self, owner: u16, version: u64) -> Self {
        let continues = if self.in_sync.contains(&owner) {
            self.epoch
        } else {
            0
        };
        Self {
            owner,
            target: self.target,
            epoch: version,
            continues,
            in_sync: NO_REPLICAS,
            decided_at: version,
        }
    }

    /// Slot after a hand-over to an in-sync member. All copies are equal then, so with
    /// `keeps_copies` the former owner and the other replicas are in sync.
    pub(crate) fn handed_to(mut self, owner: u16, keeps_copies: bool, version: u64) -> Self {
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
    pub(crate) fn remove_replica(&mut self, index: usize, version: u64) {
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

    pub(crate) fn to_range(self, start: u16, end: u16) -> SlotRange {
        let Self {
            owner,
            target,
            epoch,
            continues,
            in_sync,
            decided_at,
        } = self;
        SlotRange {
            start,
            end,
            owner,
            target,
            epoch,
            continues,
            in_sync,
            decided_at,
        }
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

    pub(crate) fn slots(&self) -> Vec<SlotEntry> {
        let mut slots = vec![UNOWNED; self.all_slots_count()];
        for range in &self.ranges {
            slots[range.numbers()].fill(SlotEntry::from(range));
        }
        slots
    }

    /// Replaces the entries that [`Self::slots`] has returned. Unused databases stay unused.
    pub(super) fn set_slots(&mut self, slots: &[SlotEntry]) {
        let mut ranges = Vec::new();
        let mut start = 0;
        for same in slots[..SLOT_COUNT].chunk_by(|left, right| left == right) {
            let next = start + same.len() as u16;
            ranges.push(same[0].to_range(start, next - 1));
            start = next;
        }
        for range in self.database_ranges() {
            ranges.push(slots[usize::from(range.start)].to_range(range.start, range.end));
        }
        self.set_ranges(ranges);
    }

    /// Changes the slots of each range in the same way.
    pub(super) fn edit_all(&mut self, change: impl Fn(&mut SlotEntry)) {
        let edited = |range: &SlotRange| {
            let mut slot = SlotEntry::from(range);
            change(&mut slot);
            slot.to_range(range.start, range.end)
        };
        self.set_ranges(self.ranges.iter().map(edited).collect());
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
            let is_same = !next.is_database() && SlotEntry::from(&*next) == SlotEntry::from(&*last);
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
