//! The leader's [diagnosis](crate::sickness): the members that are sick, and the broken paths.
//!
//! A sick member accepts no slots, so its slots and copies migrate. Where the direct path is
//! broken, they go by way of a third member. A path is no longer listed once one of its ends has
//! been absent or has restarted.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{ChangeError, Member, Sickness, SlotTable, TableVersion};
use crate::id::{NodeId, NodeProcess};
use crate::slot_set::SlotSet;

/// Most broken paths in the table. They take less than 7 KB.
pub(crate) const BROKEN_PATHS_MAX: usize = 128;

/// The way from one member to another, over the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodePath {
    pub from: NodeId,
    pub to: NodeId,
}

impl NodePath {
    /// Whether a member is at one of its ends.
    pub fn has_end(&self, id: NodeId) -> bool {
        self.from == id || self.to == id
    }

    pub(crate) fn reversed(self) -> Self {
        Self {
            from: self.to,
            to: self.from,
        }
    }
}

/// All sick members and all broken paths.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    pub sick: BTreeMap<NodeProcess, Sickness>,
    pub broken: BTreeSet<NodePath>,
}

/// A present member that cannot connect to the `cluster-port` of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokenPath<'a> {
    pub from: &'a Member,
    pub to: &'a Member,
    /// Tells this failure of the path from earlier ones.
    pub version: TableVersion,
}

impl SlotTable {
    /// The broken paths between present members.
    pub fn broken_paths(&self) -> Vec<BrokenPath<'_>> {
        let paths = self.broken_since.keys();
        paths.filter_map(|path| self.broken_path(*path)).collect()
    }

    /// Whether a member cannot reach another one.
    pub fn is_path_broken(&self, from: NodeId, to: NodeId) -> bool {
        self.broken_path(NodePath { from, to }).is_some()
    }

    fn broken_path(&self, path: NodePath) -> Option<BrokenPath<'_>> {
        let version = *self.broken_since.get(&path)?;
        let has_stayed = |end: &&Member| end.is_present() && end.joined_at < version;
        Some(BrokenPath {
            from: self.member(path.from).filter(has_stayed)?,
            to: self.member(path.to).filter(has_stayed)?,
            version,
        })
    }

    /// The slots that the gateway of a member cannot serve, because its paths to their owners are
    /// broken.
    pub(crate) fn slots_cut_off_from(&self, id: NodeId) -> SlotSet {
        self.slots_where(|range| {
            self.member_at(range.owner)
                .is_some_and(|owner| self.is_path_broken(id, owner.id))
        })
    }

    /// Whether the member has a gateway that cannot serve all slots for a broken path.
    pub fn is_gateway_cut_off(&self, id: NodeId) -> bool {
        let is_cut_off = |path: &BrokenPath<'_>| {
            path.from.id == id
                && path.from.client_address.gateway_port != 0
                && self.owned_ranges(path.to.id).next().is_some()
        };
        self.broken_paths().iter().any(is_cut_off)
    }

    /// The diagnosis that holds.
    pub fn diagnosis(&self) -> Diagnosis {
        let sickness = |member: &Member| Some((member.process(), member.sickness?));
        let paths = self.broken_since.keys().copied();
        Diagnosis {
            sick: self.members.iter().filter_map(sickness).collect(),
            broken: paths
                .filter(|path| self.broken_path(*path).is_some())
                .collect(),
        }
    }

    /// Executes [`Diagnose`](super::TableChange::Diagnose).
    pub(super) fn set_diagnosis(&mut self, diagnosis: &Diagnosis) -> Result<(), ChangeError> {
        let before = self.diagnosis();
        if *diagnosis == before {
            return Err(ChangeError::NoChange);
        }

        let mut broken_since = BTreeMap::new();
        for path in diagnosis.broken.iter().take(BROKEN_PATHS_MAX) {
            let known = self.broken_path(*path);
            broken_since.insert(
                *path,
                known.map_or(self.version.next(), |known| known.version),
            );
        }
        self.broken_since = broken_since;

        if diagnosis.sick != before.sick {
            for member in &mut self.members {
                member.sickness = diagnosis.sick.get(&member.process()).copied();
            }
            self.sickness_version = self.version.next();
            self.note_changed_members();
        }
        Ok(())
    }
}
