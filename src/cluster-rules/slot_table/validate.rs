//! Checks a slot table from another node or from a file.

use crate::slot_table::{NO_OWNER, SlotTable};
use larder_base::limits::CLUSTER_NODES_MAX;
use larder_base::slot::{ALL_SLOTS_COUNT, SLOT_COUNT};

/// The first invariant that a slot table violates.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidTable(pub String);

impl SlotTable {
    /// Checks the invariants in the documentation of [`slot_table`](super).
    ///
    /// # Errors
    /// Describes the first violation.
    pub fn validate(&self) -> Result<(), InvalidTable> {
        if !self.members.is_sorted_by(|a, b| a.id < b.id) || self.members.len() > CLUSTER_NODES_MAX
        {
            return Err(InvalidTable(
                "the members are not sorted by id, or there are too many".to_owned(),
            ));
        }
        let mut next = 0usize;
        for range in &self.ranges {
            let start = usize::from(range.start);
            let end = usize::from(range.end);
            let fits = match next < SLOT_COUNT {
                true => start == next && (start..SLOT_COUNT).contains(&end),
                false => start == end && (next..ALL_SLOTS_COUNT).contains(&start),
            };
            if !fits {
                return Err(InvalidTable(format!(
                    "the slot range {}-{} should start at {next}",
                    range.start, range.end
                )));
            }
            let is_unknown =
                |index: u16| index != NO_OWNER && usize::from(index) >= self.members.len();
            if is_unknown(range.owner) || is_unknown(range.target) {
                return Err(InvalidTable(format!(
                    "the owner or target of the slot range {}-{} is not a member",
                    range.start, range.end
                )));
            }
            next = end + 1;
        }
        if next < SLOT_COUNT && !self.ranges.is_empty() {
            return Err(InvalidTable(format!(
                "the slots from {next} on are missing"
            )));
        }
        self.validate_in_sync()
    }
}
