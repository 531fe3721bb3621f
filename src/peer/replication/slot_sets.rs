//! Sets of slots as ranges, for messages and for changes of the slot table.

use crate::base::slot::Slot;
use crate::cluster::routing::SlotSet;

/// The ascending ranges of a set: first and last slots.
pub fn to_ranges(slots: &SlotSet) -> Vec<(u16, u16)> {
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    for slot in slots.iter() {
        match ranges.last_mut() {
            Some(last) if last.1 + 1 == slot.number() => last.1 = slot.number(),
            _ => ranges.push((slot.number(), slot.number())),
        }
    }
    ranges
}

/// The slots of ranges. Numbers that are no slots are ignored.
pub fn from_ranges(ranges: &[(u16, u16)]) -> SlotSet {
    to_set(ranges.iter().flat_map(|&(start, end)| (start..=end).map_while(Slot::new)))
}

/// The set of some slots.
pub fn to_set(slots: impl IntoIterator<Item = Slot>) -> SlotSet {
    let mut set = SlotSet::default();
    slots.into_iter().for_each(|slot| set.insert(slot));
    set
}

#[cfg(test)]
mod tests {
    use super::{from_ranges, to_ranges};

    #[test]
    fn ranges_survive_a_round_trip() {
        let ranges = [(0, 0), (2, 9), (11, 16_383)];
        assert_eq!(to_ranges(&from_ranges(&ranges)), ranges);
        assert_eq!(to_ranges(&from_ranges(&[(16_380, u16::MAX), (9, 3)])), [(16_380, 16_383)]);
    }
}
