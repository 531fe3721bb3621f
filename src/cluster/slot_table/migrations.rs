//! Migrations in the slot table: their start, commit and cancellation.

use super::entries::SlotEntry;
use super::validate::InvalidTable;
use super::{ChangeError, MembershipState, SlotMigration, SlotRange, SlotTable};
use crate::base::limits::MIGRATIONS_MAX;
use crate::cluster::id::NodeId;
use crate::cluster::slot_set::SlotSet;

impl SlotTable {
    /// Slots of the migrations that `is_selected` accepts.
    pub fn migrating_slots(&self, is_selected: impl Fn(&SlotMigration) -> bool) -> SlotSet {
        let selected = self.migrations.iter().filter(|migration| is_selected(migration));
        SlotSet::from_ranges(&selected.map(|migration| (migration.start, migration.end)).collect::<Vec<_>>())
    }

    /// Whether a migration is running.
    pub fn has_migration(&self, id: u64) -> bool {
        self.migrations.iter().any(|migration| migration.id == id)
    }

    /// Whether slots are about to pause and go to a replica, by a migration or because their owner drains.
    pub fn has_hand_over(&self) -> bool {
        let is_hand_over = |migration: &SlotMigration| {
            self.in_sync(migration.start).any(|replica| replica.id == migration.target)
        };
        let mut draining = self.members.iter().filter(|member| member.state == MembershipState::Draining);
        self.migrations.iter().any(is_hand_over)
            || draining.any(|member| self.owned_slots(member.id).intersects(&self.slots_with_successor()))
    }

    pub(super) fn start_migration(
        &mut self,
        start: u16,
        end: u16,
        source: NodeId,
        target: NodeId,
    ) -> Result<(), ChangeError> {
        if self.migrations.len() >= MIGRATIONS_MAX {
            return Err(ChangeError::TooManyMigrations);
        }
        if start > end || end as usize >= self.unit_count() || source == target {
            return Err(ChangeError::NotMigratable);
        }
        let source_index = self.index_of(source).ok_or(ChangeError::Stale)?;
        let target_index = self.index_of(target).ok_or(ChangeError::Stale)?;

        let is_migrating = self.migrations.iter().any(|other| other.start <= end && start <= other.end);
        if is_migrating
            || !SlotSet::from_ranges(&[(start, end)]).is_subset(&self.owned_slots(source))
            || self.members[target_index].state != MembershipState::Active
        {
            return Err(ChangeError::NotMigratable);
        }
        self.migrations.push(SlotMigration {
            id: self.version + 1,
            start,
            end,
            source,
            source_incarnation: self.members[source_index].incarnation,
            target,
            target_incarnation: self.members[target_index].incarnation,
            completes_copy: (start..=end).all(|slot| self.completes_copy(slot, target_index)),
        });

        Ok(())
    }

    pub(super) fn commit_migration(&mut self, id: u64) -> Result<(), ChangeError> {
        let migration = self.take_migration(id)?;
        let target = self.current_index(migration.target, migration.target_incarnation)?;
        // A completed copy has keys that all other copies lack.
        let keeps_copies = self.replicas > 0 && !migration.completes_copy;
        let change = |_, range: &mut SlotRange| {
            let slot = SlotEntry::from(&*range).handed_to(target as u16, keeps_copies, self.version + 1);
            *range = slot.to_range(range.start, range.end);
            true
        };
        if let Some(ranges) = self.edited_ranges(&[(migration.start, migration.end)], change) {
            self.set_ranges(ranges);
        }
        Ok(())
    }

    pub(super) fn take_migration(&mut self, id: u64) -> Result<SlotMigration, ChangeError> {
        let at = self
            .migrations
            .iter()
            .position(|migration| migration.id == id)
            .ok_or(ChangeError::UnknownMigration)?;
        Ok(self.migrations.remove(at))
    }

    pub(super) fn cancel_migrations_of(&mut self, id: NodeId) {
        self.migrations.retain(|migration| migration.source != id && migration.target != id);
    }

    pub(super) fn validate_migrations(&self) -> Result<(), InvalidTable> {
        if self.migrations.len() > MIGRATIONS_MAX {
            return Err(InvalidTable("there are too many migrations".to_owned()));
        }
        let mut moving = vec![false; self.unit_count()];
        for migration in &self.migrations {
            for slot in migration.start..=migration.end {
                let owned = self.owner(slot).is_some_and(|owner| owner.id == migration.source);
                let twice =
                    moving.get_mut(slot as usize).is_none_or(|moving| std::mem::replace(moving, true));
                if !owned || twice {
                    return Err(InvalidTable(format!(
                        "the source of migration {} does not own slot {slot}, or the slot migrates twice",
                        migration.id
                    )));
                }
            }
            if self.current_member(migration.target, migration.target_incarnation).is_none() {
                return Err(InvalidTable(format!(
                    "the target of migration {} is not a member",
                    migration.id
                )));
            }
        }
        Ok(())
    }
}
