//! Moves databases from crowded nodes to a node that has joined since, one at a time.
//!
//! After the hand-over, the plan of the replicas drops one of the former holders. The new owner
//! ends up with less than any of them had, so the moves come to an end.

use crate::slot_table::{Member, SlotRange, SlotTable, TableChange};

/// The next move, if the databases are at rest. `bytes_of` is the size of a database, if it is
/// known. `limit_of` is the memory of a member, or 0 for no limit.
pub fn next_move(
    table: &SlotTable,
    bytes_of: impl Fn(&SlotRange) -> Option<u64>,
    limit_of: impl Fn(&Member) -> u64,
) -> Option<TableChange> {
    let ranges = table.database_ranges();
    let is_at_rest = |range: &SlotRange| {
        let replicas = table.in_sync_members(range).count();
        range.owner == range.target && replicas == usize::from(table.replicas)
    };
    if !ranges.iter().all(is_at_rest) || !table.unserved_slots().is_empty() {
        return None;
    }

    let sized = ranges.iter().map(|range| Some((range, bytes_of(range)?)));
    let sized: Vec<(&SlotRange, u64)> = sized.collect::<Option<_>>()?;
    let holds = |member: &Member, range| table.holders(range).any(|it| it.id == member.id);
    let load_of = |member: &Member| {
        let held = sized.iter().filter(|(range, _)| holds(member, range));
        held.fold(0, |sum: u64, (_, bytes)| sum.saturating_add(*bytes))
    };
    let is_crowded_by =
        |member: &Member, load: u64| (1..load.saturating_mul(2)).contains(&limit_of(member));

    let move_of = |&(range, bytes): &(_, u64)| {
        let range: &SlotRange = range;
        let least_load = table.holders(range).map(load_of).min()?;
        let is_new = |member: &&Member| member.accepts_slots() && member.joined_at > range.epoch;
        let others = table.members.iter().filter(|member| !holds(member, range));
        let target = others.filter(is_new).min_by_key(|member| load_of(member))?;

        let load = load_of(target).saturating_add(bytes);
        let is_relief = table
            .holders(range)
            .any(|it| is_crowded_by(it, load_of(it)))
            && load < least_load
            && !(1..load).contains(&limit_of(target));
        is_relief.then_some((bytes, range.start, target.id))
    };
    let (_, slot, to) = sized.iter().filter_map(move_of).max()?;
    Some(TableChange::MoveDatabase { slot, to })
}
