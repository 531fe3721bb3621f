//! Rebalance: plans the migrations that lead from the current owners to those of the placement.
//!
//! It is a pure function of the table, and only the leader acts on it. A migration has few slots, so that the
//! final pause is short. Few migrations run at the same time, so that they take only a part of each node's
//! capacity.
//!
//! In a cluster with replicas, the target of a migration is an in-sync replica already, unless the source drains. Such
//! a migration copies nothing, so it may have any number of slots.
//!
//! A returned member still has a copy of some slots and needs only their changes. A migration completes such
//! copies or replaces all keys, so it never has slots of both kinds.

use std::collections::BTreeSet;

use super::id::NodeId;
use crate::base::limits::{MIGRATION_SLOTS_MAX, MIGRATIONS_MAX, MIGRATIONS_PER_NODE};
use crate::cluster::migration_backoff::MigrationBackoff;
use crate::cluster::placement::NO_OWNER;
use crate::cluster::slot_table::{Member, MembershipState, SlotTable};

/// The work that a misplaced slot needs from a migration.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Transfer {
    /// The primary acts without a migration: it attaches the target as a replica, or drains to a replica.
    None,
    HandOver,
    CompleteCopy,
    Copy,
}

impl Transfer {
    fn of(table: &SlotTable, slot: u16, target: u16) -> Self {
        let is_draining = table.owner(slot).is_some_and(|owner| owner.state == MembershipState::Draining);
        if is_draining && table.in_sync(slot).any(Member::accepts_slots) {
            Self::None
        } else if table.range_containing(slot).is_some_and(|range| range.in_sync.contains(&target)) {
            Self::HandOver
        } else if table.completes_copy(slot, usize::from(target)) {
            Self::CompleteCopy
        } else if is_draining || table.replicas == 0 {
            Self::Copy
        } else {
            Self::None
        }
    }
}

/// Migrations to start now as (first slot, last slot, source, target), without those that must wait after
/// failures.
///
/// [Newcomers](crate::cluster::owner_ages::OwnerAges::newcomers) get a single slot, and their share when they are
/// known. Only the slots of draining members do not wait.
pub fn plan(
    table: &SlotTable,
    newcomers: &BTreeSet<NodeId>,
    backoff: &MigrationBackoff,
    now_ms: u64,
) -> Vec<(u16, u16, NodeId, NodeId)> {
    let mut free = MIGRATIONS_MAX.saturating_sub(table.migrations.len());
    if free == 0 {
        return Vec::new();
    }
    let owners = table.owners();
    let target_owners = table.target_owners();
    let moving = |slot: u16| table.migrations.iter().any(|other| (other.start..=other.end).contains(&slot));
    let mut running = vec![0; table.members.len()];
    for migration in &table.migrations {
        for id in [migration.source, migration.target] {
            if let Some(index) = table.index_of(id) {
                running[index] += 1;
            }
        }
    }
    let slot_counts = table.slot_counts();
    let mut planned = Vec::new();
    let mut slot = 0;
    while slot < owners.len() && free > 0 {
        let owner = owners[slot];
        let new_owner = target_owners[slot];
        if owner == new_owner || owner == NO_OWNER || new_owner == NO_OWNER || moving(slot as u16) {
            slot += 1;
            continue;
        }
        let limit = backoff.batch_limit(slot as u16, now_ms);
        let transfer = Transfer::of(table, slot as u16, new_owner);
        let longest = if transfer == Transfer::HandOver { owners.len() } else { MIGRATION_SLOTS_MAX };
        let length = (slot..owners.len())
            .take(limit.clamp(1, longest))
            .take_while(|next| (owners[*next], target_owners[*next]) == (owner, new_owner))
            .take_while(|next| {
                !moving(*next as u16) && Transfer::of(table, *next as u16, new_owner) == transfer
            })
            .count();
        let start = slot as u16;
        let end = (slot + length - 1) as u16;
        slot += length;
        if limit == 0 || transfer == Transfer::None {
            continue;
        }
        let source = owner as usize;
        let target = new_owner as usize;
        let is_limited = newcomers.contains(&table.members[target].id)
            && table.members[source].state == MembershipState::Active;
        if is_limited && (slot_counts[target] > 0 || running[target] > 0) {
            continue;
        }
        let end = if is_limited { start } else { end };
        if backoff.is_backing_off(table.members[source].id, table.members[target].id, now_ms) {
            continue;
        }
        if running[source] >= MIGRATIONS_PER_NODE || running[target] >= MIGRATIONS_PER_NODE {
            continue;
        }
        running[source] += 1;
        running[target] += 1;
        free -= 1;
        planned.push((start, end, table.members[source].id, table.members[target].id));
    }
    planned
}

/// Number of slots whose owner differs from the placement.
pub fn misplaced(table: &SlotTable) -> usize {
    table.owners().iter().zip(table.target_owners()).filter(|(owner, target)| **owner != *target).count()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::id::NodeId;
    use super::{MigrationBackoff, misplaced};
    use crate::base::limits::{MIGRATION_SLOTS_MAX, MIGRATIONS_PER_NODE};
    use crate::cluster::slot_table::tests::{finish_migrations, member, table_of};
    use crate::cluster::slot_table::{SlotTable, TableChange};

    fn planned_migrations(table: &SlotTable) -> Vec<(u16, u16, NodeId, NodeId)> {
        super::plan(table, &BTreeSet::new(), &MigrationBackoff::default(), 0)
    }

    #[test]
    fn a_new_member_gets_its_share_in_small_migrations() {
        let mut table = table_of(3);
        assert!(planned_migrations(&table).is_empty() && misplaced(&table) == 0);
        table.apply(&TableChange::Join(member(3))).expect("a new member");
        assert_eq!(misplaced(&table), 4096);
        let planned = planned_migrations(&table);
        assert!(!planned.is_empty() && planned.len() <= MIGRATIONS_PER_NODE);
        for (start, end, _, target) in planned {
            assert!((end - start) as usize <= MIGRATION_SLOTS_MAX);
            assert_eq!(target, member(3).id);
        }
        finish_migrations(&mut table);
        assert_eq!(table.slot_counts(), [4096; 4]);
    }

    #[test]
    fn slots_with_a_copy_at_the_target_migrate_apart_from_others() {
        let mut table = table_of(2);
        let source = member(0).id;
        let target = member(1).id;
        let other = member(2).id;
        let migrate = |table: &mut SlotTable, (start, end, source, target)| {
            let begin = TableChange::StartMigration { start, end, source, target };
            let id = table.apply(&begin).expect("a possible migration");
            table.apply(&TableChange::CommitMigration { id }).expect("a running migration");
        };
        table.apply(&TableChange::Leave { id: target, incarnation: 1 }).expect("a member");
        let has_copy = |table: &SlotTable, slot: u16| table.kept_epoch(slot, target, 1).is_some();
        let outdated = 1 + (0..).find(|slot| has_copy(&table, *slot)).expect("a copy");
        table.apply(&TableChange::Join(member(2))).expect("a new member");
        migrate(&mut table, (outdated, outdated, source, other));
        migrate(&mut table, (outdated, outdated, other, source));
        table.apply(&TableChange::Leave { id: other, incarnation: 1 }).expect("a member");

        table.apply(&TableChange::Join(member(1))).expect("the same process");
        while let Some(&planned) = planned_migrations(&table).first() {
            let (start, end, ..) = planned;
            let copies = (start..=end).filter(|slot| has_copy(&table, *slot)).count();
            assert!(copies == 0 || copies == usize::from(end - start) + 1, "{start}-{end}: {copies} copies");
            migrate(&mut table, planned);
        }
        assert_eq!(table.owner(outdated).expect("an owner").id, target, "the slot is between the others");
    }

    #[test]
    fn migrating_slots_are_not_planned_again() {
        let mut table = table_of(2);
        table.apply(&TableChange::Join(member(2))).expect("a new member");
        while let Some(&(start, end, source, target)) = planned_migrations(&table).first() {
            table
                .apply(&TableChange::StartMigration { start, end, source, target })
                .expect("a planned migration");
            table.validate().expect("a valid table");
        }
        assert!(!table.migrations.is_empty());
    }
}
