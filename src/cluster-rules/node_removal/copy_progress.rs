//! The progress of the copies by which a cluster heals or rebalances, from a sequence of slot
//! tables. Hand-overs do not count, because they copy nothing.

use std::sync::Arc;
use std::time::Duration;

use super::Situation;
use crate::slot_set::SlotSet;
use crate::slot_table::SlotTable;
use larder_base::clock::{UnixTime, millis};
use larder_base::text::{count, counted, duration, time_of_day};

/// The progress since the work began, or since the members last changed.
#[derive(Clone, Debug, Default)]
pub struct CopyProgress {
    table: Arc<SlotTable>,
    /// `None` before the first table.
    pub started_at: Option<UnixTime>,
    /// The number of hash slots that needed a copy at the start.
    total: u64,
    /// The slots that still need one, and the time of their last change.
    pending: SlotSet,
    changed_at: UnixTime,
    /// Whether the missing replicas do not fit, and whether the nodes may evict keys for them.
    lacks_room: bool,
    evicts: bool,
}

impl CopyProgress {
    /// Takes note of the next table.
    pub fn record(&mut self, table: &Arc<SlotTable>, now: UnixTime) {
        let pending = slots_to_copy(table);
        let left = pending.hash_part().len() as u64;
        let has_new_work = left > self.total || self.pending.is_empty() && !pending.is_empty();
        if has_new_work || !self.table.is_placed() || self.table.members != table.members {
            self.started_at = Some(now);
            self.total = left;
        }

        if pending != self.pending {
            self.pending = pending;
            self.changed_at = now;
        }
        self.table = Arc::clone(table);
    }

    /// Adds what the memory of the nodes means for the remaining copies.
    pub fn with_room(self, situation: &Situation<'_>, evicts: bool) -> Self {
        Self {
            lacks_room: !self.pending.is_empty() && situation.lacks_room_for_replicas(),
            evicts,
            ..self
        }
    }

    /// Whether full nodes refuse the copies, because a missing node may return.
    fn is_waiting(&self, now: UnixTime) -> bool {
        self.lacks_room && self.table.awaits_node(now)
    }

    /// The time that the remaining hash slots take at the rate so far. `None` without a rate, if
    /// that time has passed without progress, and while the copies lack room.
    ///
    /// It does not count down between two tables, because each change of the health status makes
    /// the nodes collect a new overview.
    pub fn time_left(&self, now: UnixTime) -> Option<Duration> {
        let copied = self.copied().filter(|_| !self.lacks_room)?;
        let elapsed_ms = millis(self.changed_at.since(self.started_at?));
        let left_ms = elapsed_ms.saturating_mul(self.total - copied) / copied;
        let left = Duration::from_secs(left_ms.div_ceil(1_000));
        (now.since(self.changed_at) < left).then_some(left)
    }

    /// Extends a line by the progress, if there is any, as in
    /// `; 100 of 400 slots copied, about 3 s left`.
    pub fn append_to(&self, line: &mut String, now: UnixTime) {
        if self.is_waiting(now) {
            return self.append_wait(line, now);
        }

        let Some(copied) = self.copied() else {
            return;
        };
        let total = counted(self.total, "slot");
        line.push_str(&format!("; {} of {total} copied", count(copied)));

        if let Some(left) = self.time_left(now) {
            line.push_str(&format!(", about {} left", duration(millis(left))));
            // A database is one slot of any size, so the rate says nothing about it.
            if let databases @ 1.. = self.pending.database_part().len() as u64 {
                let databases = counted(databases, "database");
                line.push_str(&format!(", plus the time for {databases}"));
            }
        }
        if self.table.awaits_node(now) {
            line.push_str(", probably without evictions");
        }
    }

    fn append_wait(&self, line: &mut String, now: UnixTime) {
        line.push_str("; the nodes are too full for new replicas, and wait for the missing node");
        if !self.evicts {
            return line.push_str("; their policy allows no evictions");
        }

        // After the deadline, the wait lasts while that node saves or loads its keys.
        let deadline = self.table.node_awaited_until();
        if now < deadline {
            line.push_str(&format!(" until {} UTC", time_of_day(deadline.as_millis())));
        }
        line.push_str("; then they evict keys");
    }

    /// The number of hash slots that are done, while others are not. The single slot that each new
    /// node gets first is no start yet.
    fn copied(&self) -> Option<u64> {
        let left = self.pending.hash_part().len() as u64;
        let copied = self.total - left;
        (left > 0 && copied > self.table.members.len() as u64).then_some(copied)
    }
}

/// The slots that lack a replica, or whose next owner lacks their keys.
fn slots_to_copy(table: &SlotTable) -> SlotSet {
    table
        .slots_where(|range| range.owner != range.target && !range.in_sync.contains(&range.target))
        .union(&table.under_replicated_slots())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::{CopyProgress, UnixTime};
    use crate::slot_table::examples::{new_cluster, settle};

    #[test]
    fn new_replicas_are_progress_without_any_hand_over() {
        let shown = |progress: &CopyProgress, now| {
            let mut line = String::new();
            progress.append_to(&mut line, now);
            line
        };
        let bare = new_cluster(2, 1);
        let mut half = bare.clone();
        for range in half.ranges.iter_mut().filter(|range| range.owner == 0) {
            range.in_sync[0] = 1;
        }
        let mut whole = bare.clone();
        settle(&mut whole);
        let [bare, half, whole] = [bare, half, whole].map(Arc::new);

        // The second round has the same members, and must not count the time since the first.
        let mut progress = CopyProgress::default();
        for start in [0, 3_600_000].map(UnixTime::from_millis) {
            progress.record(&bare, start);
            assert_eq!(shown(&progress, start), "");

            progress.record(&half, start + Duration::from_secs(20));
            assert_eq!(
                shown(&progress, start + Duration::from_secs(21)),
                "; 8,192 of 16,384 slots copied, about 20 s left"
            );
            assert_eq!(
                shown(&progress, start + Duration::from_secs(50)),
                "; 8,192 of 16,384 slots copied"
            );

            progress.record(&whole, start + Duration::from_secs(60));
            assert_eq!(shown(&progress, start + Duration::from_secs(60)), "");
        }
    }
}
