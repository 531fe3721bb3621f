//! The leader's [diagnosis](crate::sickness): the members that are sick, and the broken links.
//!
//! A sick member accepts no slots, so its slots and copies migrate. Where the direct link is
//! broken, they go by way of a third member. A link is no longer listed once one of its ends has
//! been absent or has restarted.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{ChangeError, Member, Sickness, SlotTable};
use crate::id::{NodeId, NodeProcess};
use crate::slot_set::SlotSet;

/// Most broken links in the table. They take less than 7 KB.
pub(crate) const BROKEN_LINKS_MAX: usize = 128;

/// The connections that one member opens to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Link {
    pub from: NodeId,
    pub to: NodeId,
}

impl Link {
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

/// All sick members and all broken links.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    pub sick: BTreeMap<NodeProcess, Sickness>,
    pub broken: BTreeSet<Link>,
}

/// A present member that cannot connect to the `cluster-port` of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokenLink<'a> {
    pub from: &'a Member,
    pub to: &'a Member,
    /// Tells this failure of the link from earlier ones.
    pub version: u64,
}

impl SlotTable {
    /// The broken links between present members.
    pub fn broken_links(&self) -> Vec<BrokenLink<'_>> {
        let links = self.broken_since.keys();
        links.filter_map(|link| self.broken_link(*link)).collect()
    }

    /// Whether a member cannot reach another one.
    pub fn is_link_broken(&self, from: NodeId, to: NodeId) -> bool {
        self.broken_link(Link { from, to }).is_some()
    }

    fn broken_link(&self, link: Link) -> Option<BrokenLink<'_>> {
        let version = *self.broken_since.get(&link)?;
        let has_stayed = |end: &&Member| end.is_present() && end.joined_at < version;
        Some(BrokenLink {
            from: self.member(link.from).filter(has_stayed)?,
            to: self.member(link.to).filter(has_stayed)?,
            version,
        })
    }

    /// The slots that the gateway of a member cannot serve, because its links to their owners are
    /// broken.
    pub(crate) fn slots_cut_off_from(&self, id: NodeId) -> SlotSet {
        let mut slots = SlotSet::default();
        for link in self
            .broken_links()
            .into_iter()
            .filter(|link| link.from.id == id)
        {
            slots = slots.union(&self.owned_slots(link.to.id));
        }
        slots
    }

    /// Whether the member has a gateway that cannot serve all slots for a broken link.
    pub fn is_gateway_cut_off(&self, id: NodeId) -> bool {
        let is_cut_off = |link: &BrokenLink<'_>| {
            link.from.id == id
                && link.from.client_address.gateway_port != 0
                && self.owned_ranges(link.to.id).next().is_some()
        };
        self.broken_links().iter().any(is_cut_off)
    }

    /// The diagnosis that holds.
    pub fn diagnosis(&self) -> Diagnosis {
        let sickness = |member: &Member| Some((member.process(), member.sickness?));
        let links = self.broken_since.keys().copied();
        Diagnosis {
            sick: self.members.iter().filter_map(sickness).collect(),
            broken: links
                .filter(|link| self.broken_link(*link).is_some())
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
        for link in diagnosis.broken.iter().take(BROKEN_LINKS_MAX) {
            let known = self.broken_link(*link);
            broken_since.insert(*link, known.map_or(self.version + 1, |known| known.version));
        }
        self.broken_since = broken_since;

        if diagnosis.sick != before.sick {
            for member in &mut self.members {
                member.sickness = diagnosis.sick.get(&member.process()).copied();
            }
            self.sickness_version = self.version + 1;
            self.note_changed_members();
        }
        Ok(())
    }
}
