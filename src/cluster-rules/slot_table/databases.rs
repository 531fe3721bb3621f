//! Databases in the slot table. Each has a range of its own behind those of the hash slots, from
//! its first use on. [`databases`](crate::databases) chooses their places.

use serde::{Deserialize, Serialize};

use super::entries::UNOWNED;
use super::{ChangeError, SlotRange, SlotTable, TableVersion};
use crate::id::NodeId;
use crate::slot_set::SlotSet;
use larder_base::slot::Slot;
use larder_base::slot::SpreadDatabase;

/// The place of a database at its first use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewDatabase {
    /// Number of the database's slot.
    pub slot: u16,
    pub owner: NodeId,
    /// They are in sync from the start, because all copies are empty. So the first write waits for
    /// them, too.
    pub replicas: Vec<NodeId>,
    /// Version of the table on which it is based.
    pub known: TableVersion,
}

/// A node is configured with another spread database than its cluster has. Its keys would get
/// other numbers, so it must not take part.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "cluster-spread-database is {own} on this node, but its cluster was formed with {holds}, which \
     cannot change; set it to {holds}, or form a new cluster and import the keys"
)]
pub struct OtherSpread {
    own: SpreadDatabase,
    holds: SpreadDatabase,
}

impl SlotTable {
    /// Checks that a node with this `cluster-spread-database` may follow the table.
    ///
    /// # Errors
    /// The cluster has another value.
    pub fn check_spread(&self, own: SpreadDatabase) -> Result<(), OtherSpread> {
        if self.cluster.is_bootstrapped() && self.spread != own {
            return Err(OtherSpread {
                own,
                holds: self.spread,
            });
        }
        Ok(())
    }

    /// The ranges of the slots 0 to 16,383.
    pub fn hash_ranges(&self) -> &[SlotRange] {
        &self.ranges[..self.ranges.partition_point(|range| !range.is_database())]
    }

    /// One range for each database that has been used, ascending.
    pub fn database_ranges(&self) -> &[SlotRange] {
        &self.ranges[self.hash_ranges().len()..]
    }

    /// Slots of the databases that have been used. All other databases are empty.
    pub fn used_databases(&self) -> SlotSet {
        self.database_ranges()
            .iter()
            .filter_map(|range| Slot::new(range.start))
            .collect()
    }

    /// Whether this is the slot of a database that has never been used.
    pub fn is_unused_database(&self, slot: Slot) -> bool {
        !slot.is_hash_slot() && self.range_containing(slot.number()).is_none()
    }

    /// Executes [`PlaceDatabase`](super::TableChange::PlaceDatabase).
    pub(super) fn place_database(&mut self, new: &NewDatabase) -> Result<(), ChangeError> {
        let slot = Slot::new(new.slot).filter(|slot| !slot.is_hash_slot());
        if !self.is_unused_database(slot.ok_or(ChangeError::InvalidPlacement)?) {
            return Err(ChangeError::NoChange);
        }
        // Two nodes may have chosen the same owner for different databases.
        if self
            .database_ranges()
            .iter()
            .any(|range| range.epoch > new.known)
        {
            return Err(ChangeError::Outdated);
        }
        let owner = self
            .accepting_index(new.owner)
            .ok_or(ChangeError::Outdated)?;
        let mut range = SlotRange {
            target: owner,
            ..UNOWNED.with_bounds(new.slot, new.slot)
        }
        .assigned_to(owner, self.version.next());
        for replica in new.replicas.iter().filter(|replica| **replica != new.owner) {
            range.add_replica(
                self.accepting_index(*replica)
                    .ok_or(ChangeError::Outdated)?,
            );
        }
        let at = self.ranges.partition_point(|range| range.end < new.slot);
        self.ranges.insert(at, range);
        Ok(())
    }

    /// Executes [`MoveDatabase`](super::TableChange::MoveDatabase).
    pub(super) fn move_database(&mut self, slot: u16, to: NodeId) -> Result<(), ChangeError> {
        let target = self.accepting_index(to).ok_or(ChangeError::NoTarget)?;
        let range = self
            .ranges
            .iter_mut()
            .find(|range| range.is_database() && range.start == slot);
        let range = range.ok_or(ChangeError::InvalidPlacement)?;
        if range.target == target {
            return Err(ChangeError::NoChange);
        }
        range.target = target;
        Ok(())
    }

    /// Index of a member, if it accepts slots.
    fn accepting_index(&self, id: NodeId) -> Option<u16> {
        self.index_of(id)
            .filter(|at| self.members[*at].accepts_slots())
            .map(|at| at as u16)
    }
}
