//! The hash slots by owner. Each node has a lane from the first slot to the last, which is filled
//! where it owns them.

use ratatui::text::{Line, Span};

use crate::table::Table;
use crate::watch::top::lines::{self, ACCENT, BAD, FAINT, Lines, NORMAL, WARNING};
use larder_base::slot::SLOT_COUNT;
use larder_hub::overview::model::{Condition, NodeRow, Overview, SlotRun};

/// The least width of a lane, with the gap before it. It has room for the title.
const LANE_WIDTH_MIN: usize = 24;
const GAP: &str = "  ";

/// A table of the nodes, in the colors of their states.
pub(crate) fn node_lines(overview: &Overview, table: &Table<'_, NodeRow>, width: usize) -> Lines {
    lines::table(table, width, |node| match overview.nodes[node].condition {
        Condition::Up => NORMAL,
        Condition::Starting | Condition::Waiting | Condition::Draining | Condition::Restarting => {
            WARNING
        }
        Condition::Unreachable | Condition::Down => BAD,
    })
}

/// As [`node_lines`], with a lane after each node, and one for the slots that have no owner.
pub(crate) fn with_lanes(overview: &Overview, table: &Table<'_, NodeRow>, width: usize) -> Lines {
    if overview.slots.is_empty() || width < 2 * LANE_WIDTH_MIN {
        return node_lines(overview, table, width);
    }
    let mut rows = node_lines(overview, table, width - LANE_WIDTH_MIN);
    let column = rows.first().map_or(0, Line::width) + GAP.len();
    let cells = width.saturating_sub(column);
    let title = format!(
        "slot 0{:>1$}",
        SLOT_COUNT - 1,
        cells.saturating_sub("slot 0".len())
    );
    let mut lanes = vec![Span::styled(title, FAINT).into()];
    lanes.extend((0..overview.nodes.len()).map(|node| lane(&overview.slots, Some(node), cells)));
    if overview.slots.iter().any(|run| run.owner.is_none()) {
        rows.push(Span::styled("no owner", BAD).into());
        lanes.push(lane(&overview.slots, None, cells));
    }
    lines::beside(rows, lanes, column)
}

/// The lane of a node, or of the slots without an owner. Each cell stands for some hundred slots.
fn lane(runs: &[SlotRun], node: Option<usize>, cells: usize) -> Line<'static> {
    let cell = |cell: usize| {
        let start = cell * SLOT_COUNT / cells;
        let end = (cell + 1) * SLOT_COUNT / cells;
        let mut owned = 0;
        let first = runs.partition_point(|run| usize::from(run.end) < start);
        for run in runs[first..]
            .iter()
            .take_while(|run| usize::from(run.start) < end)
        {
            if run.target.is_some() && run.target == node {
                return Span::styled("+", WARNING);
            }
            if run.target.is_some() && run.owner == node {
                return Span::styled(">", WARNING);
            }
            if run.owner == node {
                owned += end
                    .min(usize::from(run.end) + 1)
                    .saturating_sub(start.max(run.start.into()));
            }
        }
        let style = if node.is_some() { ACCENT } else { BAD };
        match owned {
            0 => Span::styled("·", FAINT),
            _ if 2 * owned < end - start => Span::styled("▪", style),
            _ => Span::styled("■", style),
        }
    };
    (0..cells).map(cell).collect()
}
