//! Placement of the whole databases. Each is one slot, but it may be as large as thousands of
//! hash slots. So it has no part in the shares of the nodes, and these rules apply instead:
//!
//! - At its first use, a database goes to the member with the fewest databases. So it does when its
//!   owner drains.
//! - It stays there when other nodes join, unless its nodes need [`relief`]. After a failover it
//!   stays with the new owner, and after a restart it returns.
//! - Its replicas go to other zones, and to the members with the fewest copies of databases. They
//!   stay there, too.
//!
//! [`load`] lowers the share of hash slots of a node with large databases.

pub mod load;
pub mod relief;

use std::cmp::Reverse;

use super::id::NodeId;
use crate::rebalance::heir;
use crate::slot_placement::{Candidate, NO_OWNER};
use crate::slot_table::in_sync::NO_REPLICAS;
use crate::slot_table::{
    Assignment, Member, MembershipState, NewDatabase, Placement, SlotRange, SlotTable,
};
use larder_base::limits::REPLICAS_MAX;
use larder_base::slot::{ALL_SLOTS_COUNT, SLOT_COUNT, Slot};
use larder_base::sort::ColdSort;

/// The owner and the replicas for an unused database. The owner is `wanted`, or else the member
/// with the fewest databases. `None` if there is no such member that accepts slots.
pub fn first_placement(
    table: &SlotTable,
    slot: Slot,
    wanted: Option<NodeId>,
) -> Option<NewDatabase> {
    let owner = match wanted {
        Some(id) => table
            .index_of(id)
            .filter(|at| table.members[*at].accepts_slots())? as u16,
        None => with_fewest_databases(table, table.database_ranges(), &NO_REPLICAS)?,
    };

    let mut owners = [NO_OWNER; ALL_SLOTS_COUNT - SLOT_COUNT];
    let mut present = [NO_REPLICAS; ALL_SLOTS_COUNT - SLOT_COUNT];
    for range in table.database_ranges() {
        owners[usize::from(range.start) - SLOT_COUNT] = range.target;
        present[usize::from(range.start) - SLOT_COUNT] = range.in_sync;
    }
    let at = usize::from(slot.number()).checked_sub(SLOT_COUNT)?;
    owners[at] = owner;

    let candidates = table.candidates(Member::accepts_slots);
    let replicas = place_replicas(
        &owners,
        &candidates,
        usize::from(table.replicas),
        &present,
        &[],
        |_, _| false,
    )[at];

    let id_of = |index: u16| table.member_at(index).map(|member| member.id);
    Some(NewDatabase {
        slot: slot.number(),
        owner: id_of(owner)?,
        replicas: replicas.into_iter().filter_map(id_of).collect(),
        known: table.version,
    })
}

/// Adds the new owners and targets of databases to the leader's placement.
pub(super) fn extend_placement(table: &SlotTable, placement: &mut Placement) {
    let mut ranges = table.database_ranges().to_vec();
    for (at, before) in table.database_ranges().iter().enumerate() {
        let assignment = |member: u16| Assignment {
            start: before.start,
            end: before.end,
            member,
        };
        if let Some(owner) = next_owner(table, &ranges, before) {
            placement.owners.push(assignment(owner));
            ranges[at].owner = owner;
            if !table
                .member_at(before.owner)
                .is_some_and(Member::is_restarting)
            {
                ranges[at].target = owner;
            }
        }

        let target = next_target(table, &ranges, &ranges[at]);
        ranges[at].target = target;
        // An operator may move the database before the placement is applied, so an unchanged target
        // is left out.
        if target != before.target && target != NO_OWNER {
            placement.targets.push(assignment(target));
        }
    }
}

/// The new owner of a database that no node serves; `None` if it is served or must wait.
fn next_owner(table: &SlotTable, all: &[SlotRange], range: &SlotRange) -> Option<u16> {
    if table.is_served(range.owner) {
        None
    } else if table.has_valid_copy(range) {
        Some(heir(table, range, range.target)).filter(|heir| *heir != NO_OWNER)
    } else {
        with_fewest_databases(table, all, &NO_REPLICAS)
    }
}

/// The member that should own a database.
fn next_target(table: &SlotTable, all: &[SlotRange], range: &SlotRange) -> u16 {
    let must_leave = table.member_at(range.owner).is_some_and(|owner| {
        owner.is_present() && (owner.state == MembershipState::Draining || owner.share() == 0)
    });
    // A drain must not wait for a member that restarts.
    let is_fit = |target: &Member| target.accepts_slots() || target.is_restarting() && !must_leave;
    if table.member_at(range.target).is_some_and(is_fit) {
        range.target
    } else if must_leave {
        with_fewest_databases(table, all, &range.in_sync).unwrap_or(range.owner)
    } else {
        range.owner
    }
}

/// The member that accepts slots and is the target of the fewest databases. Ties go to one of the
/// `preferred` members, then to the one with the fewest replicas of databases, then to the largest.
fn with_fewest_databases(table: &SlotTable, all: &[SlotRange], preferred: &[u16]) -> Option<u16> {
    let rank = |(index, member): &(u16, &Member)| {
        let owned = all.iter().filter(|range| range.target == *index).count();
        let copied = all
            .iter()
            .filter(|range| range.in_sync.contains(index))
            .count();
        (
            owned,
            !preferred.contains(index),
            copied,
            Reverse(member.weight),
        )
    };
    let fit = (0..)
        .zip(&table.members)
        .filter(|(_, member)| member.accepts_slots());
    fit.min_by_key(rank).map(|(index, _)| index)
}

/// As [`replica_placement::place_replicas`](super::replica_placement::place_replicas), for
/// databases. Candidates that are `out_of_memory` get new replicas last. Among equal ones, one that
/// `has_returned` since the last decision on the database comes first, because it probably has its
/// keys.
pub(super) fn place_replicas(
    owners: &[u16],
    candidates: &[Candidate],
    count: usize,
    present: &[[u16; REPLICAS_MAX]],
    out_of_memory: &[u16],
    has_returned: impl Fn(usize, u16) -> bool,
) -> Vec<[u16; REPLICAS_MAX]> {
    let zone = |index: u16| {
        candidates
            .get(usize::from(index))
            .map(|candidate| candidate.zone)
    };

    let mut placed = present.to_vec();
    for (at, &owner) in owners.iter().enumerate() {
        // `placed` begins with the present replicas, so that those of the later databases count as
        // copies in the ranks.
        placed[at] = NO_REPLICAS;
        if owner == NO_OWNER {
            continue;
        }

        for place in 0..count.min(REPLICAS_MAX) {
            let holders = placed[at].into_iter().chain([owner]);
            let rank = |index: &u16| {
                let shares_zone = holders.clone().any(|holder| zone(holder) == zone(*index));
                let is_new = !present[at].contains(index);
                let copies = owners
                    .iter()
                    .chain(placed.iter().flatten())
                    .filter(|other| *other == index);
                (
                    shares_zone,
                    is_new,
                    is_new && out_of_memory.contains(index),
                    copies.count(),
                    !has_returned(at, *index),
                )
            };
            let is_possible = |index: &u16| {
                candidates[usize::from(*index)].weight > 0 && !placed[at].contains(index)
            };

            let others = (owner + 1..candidates.len() as u16).chain(0..owner);
            placed[at][place] = others
                .filter(is_possible)
                .min_by_key(rank)
                .unwrap_or(NO_OWNER);
        }

        placed[at].cold_sort();
    }
    placed
}

#[cfg(test)]
mod tests;
