//! Broken links: running members that cannot connect to each other, and the members that step aside
//! for them.
//!
//! Each member reports the peers that it cannot reach, as agreed settings of the kind `links`. So
//! all nodes know the same links, also those that receive no gossip. A report holds until one of
//! its two members is absent or restarts.
//!
//! One rule heals the cluster: the member with the most broken links takes a weight of 0, until no
//! link is left between the others. Its slots and copies then migrate as for any such member. Where
//! the direct link is broken, they go by way of a third member.

use std::collections::BTreeMap;

use super::settings::SettingChanges;
use super::{Member, SlotTable};
use crate::id::NodeId;
use crate::slot_set::SlotSet;

/// The kind of the settings. A name is that of a link, and its value the table version on which the
/// report was based.
const KIND: &str = "links";
/// Most links in the table. They take less than 7 KB, which the budget of the agreed parameters has
/// to spare.
const LINKS_MAX: usize = 128;

/// A present member that cannot connect to the `cluster-port` of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokenLink<'a> {
    pub from: &'a Member,
    pub to: &'a Member,
    /// Tells this failure of the link from earlier ones.
    pub version: u64,
}

impl BrokenLink<'_> {
    /// Whether a member is at one of its ends.
    pub fn has_end(&self, id: NodeId) -> bool {
        self.from.id == id || self.to.id == id
    }

    /// Identifies the link between these two processes.
    pub fn name(&self) -> String {
        link_name(self.from, self.to)
    }
}

/// A member since its last join or return.
fn end_name(member: &Member) -> String {
    format!("{}.{}", member.id.short(), member.joined_at)
}

fn link_name(from: &Member, to: &Member) -> String {
    format!("{}>{}", end_name(from), end_name(to))
}

impl SlotTable {
    /// The reported links between present members.
    pub fn broken_links(&self) -> Vec<BrokenLink<'_>> {
        let entries = &self.settings_of(KIND).entries;
        if entries.is_empty() {
            return Vec::new();
        }
        let members: BTreeMap<String, &Member> = self
            .present()
            .map(|member| (end_name(member), member))
            .collect();
        let mut links = Vec::new();
        for (name, value) in entries {
            if let Some((from, to)) = name.split_once('>')
                && let (Some(&from), Some(&to)) = (members.get(from), members.get(to))
                && let Some(version) = value.first_chunk()
            {
                links.push(BrokenLink {
                    from,
                    to,
                    version: u64::from_le_bytes(*version),
                });
            }
        }
        links
    }

    /// Whether a member has reported that it cannot reach another one.
    pub fn is_link_broken(&self, from: NodeId, to: NodeId) -> bool {
        let entries = &self.settings_of(KIND).entries;
        let present = |id| self.member(id).filter(|member| member.is_present());
        !entries.is_empty()
            && present(from)
                .zip(present(to))
                .is_some_and(|(from, to)| entries.contains_key(&link_name(from, to)))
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

    /// The change by which a member reports that it cannot reach exactly these peers; `None` if the
    /// table says so. It also removes the reports that no longer hold.
    pub fn link_report(&self, from: &Member, unreachable: &[&Member]) -> Option<SettingChanges> {
        let settings = self.settings_of(KIND);
        let others = self
            .broken_links()
            .into_iter()
            .filter(|link| link.from.id != from.id);
        let own = unreachable.iter().map(|to| link_name(from, to));
        let wanted: Vec<String> = others
            .map(|link| link.name())
            .chain(own)
            .take(LINKS_MAX)
            .collect();
        let mut entries = Vec::new();
        for name in settings
            .entries
            .keys()
            .filter(|name| !wanted.contains(name))
        {
            entries.push((name.clone(), None));
        }
        for name in wanted
            .into_iter()
            .filter(|name| !settings.entries.contains_key(name))
        {
            entries.push((name, Some(self.version.to_le_bytes().as_slice().into())));
        }
        (!entries.is_empty()).then(|| SettingChanges {
            kind: KIND.to_owned(),
            entries,
            known: settings.version,
        })
    }

    /// The members without which no broken link is left. Each has the most of the remaining links.
    /// Among equals, it is one that accepts no slots anyway, so that the choice stays; and then one
    /// that others cannot reach.
    pub fn members_at_fault(&self) -> Vec<NodeId> {
        let mut links = self.broken_links();
        let mut chosen = Vec::new();
        loop {
            let rank = |member: &&Member| {
                let all = links.iter().filter(|link| link.has_end(member.id)).count();
                let incoming = links.iter().filter(|link| link.to.id == member.id).count();
                (all, !member.accepts_slots(), incoming, member.id)
            };
            let ends = links.iter().flat_map(|link| [link.from, link.to]);
            let Some(worst) = ends.max_by_key(rank) else {
                return chosen;
            };
            links.retain(|link| !link.has_end(worst.id));
            chosen.push(worst.id);
        }
    }

    /// Whether a member is at fault, and reaches another one that can take its slots.
    pub fn must_step_aside(&self, id: NodeId) -> bool {
        let at_fault = self.members_at_fault();
        let can_take_over = |other: &Member| {
            other.accepts_slots()
                && !at_fault.contains(&other.id)
                && !self.is_link_broken(id, other.id)
        };
        at_fault.contains(&id) && self.members.iter().any(can_take_over)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{Member, SlotTable};
    use crate::slot_table::TableChange;
    use crate::slot_table::examples::{
        commit, emptied_since, fail, member, replicated, run_primaries,
    };

    fn report(table: &mut SlotTable, from: u8, unreachable: &[u8]) {
        let listed = |number: u8| table.member(member(number).id).expect("a member");
        let unreachable: Vec<&Member> = unreachable.iter().copied().map(listed).collect();
        let changes = table
            .link_report(listed(from), &unreachable)
            .expect("a new report");
        commit(table, &TableChange::SetSettings(changes));
    }

    #[test]
    fn the_member_with_the_most_broken_links_is_at_fault() {
        let mut table = replicated(5, 1);
        report(&mut table, 3, &[0]);
        assert_eq!(
            table.members_at_fault(),
            [member(0).id],
            "its port may be closed"
        );
        report(&mut table, 3, &[0, 1]);
        assert_eq!(table.members_at_fault(), [member(3).id]);
        report(&mut table, 4, &[2]);
        assert_eq!(table.members_at_fault(), [member(3).id, member(2).id]);
        fail(&mut table, &[3]);
        commit(&mut table, &TableChange::Join(member(3)));
        assert_eq!(
            table.members_at_fault(),
            [member(2).id],
            "an absence ends the reports"
        );
    }

    #[test]
    fn slots_go_around_a_broken_link() {
        for replicas in 0..=2 {
            let mut table = replicated(3, replicas);
            let version = table.version;
            report(&mut table, 0, &[1]);
            report(&mut table, 1, &[0]);
            assert!(table.must_step_aside(member(1).id) && !table.must_step_aside(member(0).id));
            commit(
                &mut table,
                &TableChange::Join(Member {
                    weight: 0,
                    ..member(1)
                }),
            );
            let changes = table.replica_plan(&[]).changes(member(1).id);
            assert!(
                changes
                    .iter()
                    .all(|change| !change.joins || change.replica == member(2).id)
            );
            run_primaries(&mut table, &BTreeSet::new());
            assert_eq!(table.slot_counts(), [8192, 0, 8192]);
            assert!(emptied_since(&table, version).is_empty() && table.under_replicated() == 0);
        }
    }
}
