//! The nodes and their slots in the overview: the slot table, completed by the reports of the nodes
//! that answer.

use std::sync::Arc;

use larder_base::slot::SLOT_COUNT;
use larder_base::text::{counted, duration};
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_table::{Member, MembershipState, SlotRange, SlotTable};
use larder_hub::overview::model::{Condition, DatabaseRow, NodeRow, SlotRun};
use larder_hub::overview::report::Report;

/// The inputs for the rows of the members.
pub(crate) struct ClusterSources<'a> {
    pub table: &'a SlotTable,
    pub leader: Option<NodeId>,
    /// The reports of the nodes that have answered.
    pub current: &'a [Arc<Report>],
    /// The last reports of processes that have not answered.
    pub former: &'a [Arc<Report>],
    /// Unix time.
    pub now_ms: u64,
}

/// The row of a node by its own report.
pub(crate) fn reported_row(report: &Report) -> NodeRow {
    NodeRow {
        name: report.name.clone(),
        zone: report.zone.clone(),
        version: report.version.clone(),
        condition: report.condition,
        waits_for: report.waits_for.clone(),
        started_ms: Some(report.started_ms),
        load: Some(report.load),
        compression: report.storage.compression,
        ..NodeRow::default()
    }
}

/// The row of a member.
pub(crate) fn member_row(member: &Member, sources: &ClusterSources<'_>) -> NodeRow {
    let table = sources.table;
    let known = match sources.current.iter().find(|report| report.id == member.id) {
        Some(report) => reported_row(report),
        None => {
            let former = sources.former.iter().rfind(|report| report.id == member.id);
            let version = former
                .map(|report| report.version.clone())
                .unwrap_or_default();
            NodeRow {
                version,
                condition: Condition::Unreachable,
                ..NodeRow::default()
            }
        }
    };

    let mut row = NodeRow {
        name: member.name.clone(),
        id: member.id.to_string(),
        address: format!(
            "{}:{}",
            member.client_address.name_or_host(),
            member.client_address.port
        ),
        zone: member.zone.clone(),
        is_leader: sources.leader == Some(member.id),
        down_since_ms: member.absence.map(|absence| absence.since.as_millis()),
        slots: table.owned_slots(member.id).hash_part().len() as u32,
        replica_slots: table.in_sync_slots(member.id).hash_part().len() as u32,
        ..known
    };

    // A node that is about to return knows more than the table, which still has it as absent.
    if matches!(row.condition, Condition::Starting | Condition::Waiting) {
        return row;
    }
    if member.is_restarting() {
        row.condition = Condition::Restarting;
    } else if !member.is_present() {
        row.condition = Condition::Down;
    } else if member.state == MembershipState::Draining && row.load.is_some() {
        row.condition = Condition::Draining;
    }

    if row.waits_for.is_empty() {
        row.waits_for = awaited_by_table(member, row.slots, sources);
    }
    row
}

/// The reason why a member with this many slots waits, as far as the slot table shows it.
fn awaited_by_table(member: &Member, slots: u32, sources: &ClusterSources<'_>) -> String {
    let Some(absence) = member.absence else {
        return match sources.table.slots_due_to(member.id).len() as u64 {
            0 => String::new(),
            due => format!("{} from other nodes", counted(due, "slot")),
        };
    };
    let left_ms = (absence.since + absence.wait())
        .as_millis()
        .saturating_sub(sources.now_ms);
    if slots == 0 || left_ms == 0 {
        return "its restart".to_owned();
    }
    format!(
        "its restart; in {}, its {} start empty",
        duration(left_ms.next_multiple_of(1000)),
        counted(slots.into(), "slot")
    )
}

/// The owners and targets of the slots.
pub(crate) struct Layout<'a> {
    table: &'a SlotTable,
    /// The position in the rows of each member of the table.
    positions: Vec<Option<usize>>,
}

impl<'a> Layout<'a> {
    pub(crate) fn new(table: &'a SlotTable, rows: &[NodeRow]) -> Self {
        let position = |member: &Member| {
            let id = member.id.to_string();
            rows.iter().position(|row| row.id == id)
        };
        Self {
            table,
            positions: table.members.iter().map(position).collect(),
        }
    }

    /// The runs of the hash slots. Before the bootstrap, there is one without an owner.
    pub(crate) fn slot_runs(&self) -> Vec<SlotRun> {
        let mut runs: Vec<SlotRun> = Vec::new();
        for run in self
            .table
            .hash_ranges()
            .iter()
            .map(|range| self.run_of(range))
        {
            match runs.last_mut() {
                Some(last) if last.owner == run.owner && last.target == run.target => {
                    last.end = run.end
                }
                _ => runs.push(run),
            }
        }

        if runs.is_empty() {
            runs.push(SlotRun {
                start: 0,
                end: (SLOT_COUNT - 1) as u16,
                owner: None,
                target: None,
            });
        }
        runs
    }

    pub(crate) fn databases(&self) -> Vec<DatabaseRow> {
        let mut rows = Vec::new();
        for slot in self.table.used_databases().iter() {
            if let Some(range) = self.table.range_containing(slot.number()) {
                let SlotRun { owner, target, .. } = self.run_of(range);
                rows.push(DatabaseRow {
                    db: self.table.spread.database_of(slot),
                    owner,
                    target,
                });
            }
        }
        rows
    }

    fn run_of(&self, range: &SlotRange) -> SlotRun {
        let position = |member: u16| self.positions.get(usize::from(member)).copied().flatten();
        let owner = position(range.owner);
        // The share of an absent member stays reserved for it, but does not move.
        let moves = range.target != range.owner
            && self
                .table
                .members
                .get(usize::from(range.target))
                .is_some_and(Member::accepts_slots);
        SlotRun {
            start: range.start,
            end: range.end,
            owner,
            target: position(range.target).filter(|_| moves),
        }
    }
}
