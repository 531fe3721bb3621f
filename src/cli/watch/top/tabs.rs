//! The tabs: which sections each has, and where they stand in a narrow and in a wide terminal.

use crate::watch::report::{self, measured};
use crate::watch::top::charts::{self, Period, rate};
use crate::watch::top::lines::{
    LABEL_WIDTH, Lines, WARNING, beside, labelled, listed, section, stacked,
};
use crate::watch::top::{sections, slots};
use larder_base::text::count;
use larder_client::endpoint::Endpoint;
use larder_hub::overview::model::Overview;

/// The least width for two columns.
const WIDE: usize = 140;
/// Width of the right column of the first tab.
const SIDE_WIDTH: usize = 54;
const COLUMN_GAP: usize = 3;
/// Lines that the first tab keeps for the events before its charts grow.
const EVENT_LINES: usize = 8;
/// Lines that it keeps for them before it shows the hot keys and the advice.
const EVENT_LINES_MIN: usize = 2;
/// The least lines of a section in the right column: its title, the titles of the columns, and
/// three rows.
const SIDE_LINES_MIN: usize = 5;

/// The input of a tab.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub overview: &'a Overview,
    pub endpoint: &'a Endpoint,
    pub period: Period,
    pub width: usize,
    /// The visible lines. A tab with more can be scrolled.
    pub height: usize,
}

/// A page of the screen.
pub(crate) struct Tab {
    pub name: &'static str,
    pub lines: fn(View<'_>) -> Lines,
}

/// The tabs in the order of their keys.
pub(crate) const TABS: [Tab; 6] = [
    Tab {
        name: "Overview",
        lines: first,
    },
    Tab {
        name: "Nodes",
        lines: nodes,
    },
    Tab {
        name: "Keys",
        lines: keys,
    },
    Tab {
        name: "Clients",
        lines: clients,
    },
    Tab {
        name: "Events",
        lines: |view| sections::events(view.overview, view.width),
    },
    Tab {
        name: "Advice",
        lines: advice,
    },
];

/// A function of [`sections`].
type Section = fn(&Overview, usize) -> Lines;

fn first(view: View<'_>) -> Lines {
    let View {
        overview,
        width,
        height,
        ..
    } = view;
    if width < WIDE {
        return main_column(view, sections::highlights(overview, width));
    }
    let main_width = width - SIDE_WIDTH - COLUMN_GAP;
    let facts: [Section; 2] = [sections::compression, sections::gain_and_cost_of_guard];
    let facts = facts.map(|fact| fact(overview, main_width)).concat();
    let main = main_column(
        View {
            width: main_width,
            ..view
        },
        facts,
    );
    let memory = sections::memory_advice(overview, SIDE_WIDTH);
    let tables: [Section; 3] = [
        sections::hot_keys,
        sections::prefixes,
        sections::slow_commands,
    ];
    let share = (height.saturating_sub(memory.len()) / tables.len())
        .saturating_sub(1)
        .max(SIDE_LINES_MIN);
    let tables = tables.map(|table| {
        table(overview, SIDE_WIDTH)
            .into_iter()
            .take(share)
            .collect()
    });
    let mut side = stacked(tables.into_iter().chain([memory]));
    side.truncate(height);
    beside(main, side, main_width + COLUMN_GAP)
}

/// The charts, the nodes, some `facts`, and as many events as fit.
fn main_column(view: View<'_>, facts: Lines) -> Lines {
    let View {
        overview,
        endpoint,
        period,
        width,
        height,
    } = view;
    let table = report::named_nodes(&overview.nodes)
        .right("memory", measured(report::memory))
        .right("requests", measured(|load| rate(load.requests)))
        .right("keys", measured(|load| count(load.keys)))
        .left("zone", |node| node.zone.clone());
    let mut nodes = slots::with_lanes(overview, &table, width);
    let moving = listed(
        &report::migrations(overview),
        width.saturating_sub(LABEL_WIDTH),
    );
    nodes.extend(labelled("moving", &moving, WARNING, width));
    nodes.extend(sections::absences(overview, width));
    let welcome = sections::welcome(overview, endpoint, width);
    let spare = height.saturating_sub(welcome.len() + nodes.len() + facts.len() + EVENT_LINES);
    let charts = charts::history(overview, period, width, spare);
    let mut lines = stacked([welcome, charts, nodes]);
    // Where the lines are scarce, the newest events matter more than the facts, which the other
    // tabs repeat.
    let mut events = sections::event_lines(overview, width);
    if lines.len() + facts.len() + 2 + events.len().min(EVENT_LINES_MIN) <= height {
        lines = stacked([lines, facts]);
    }
    events.truncate(height.saturating_sub(lines.len() + 1).max(1));
    stacked([lines, events])
}

fn nodes(view: View<'_>) -> Lines {
    let View {
        overview, width, ..
    } = view;
    let table = slots::node_lines(overview, &report::node_table(overview), width);
    let mut parts = [
        section(
            "Nodes",
            [table, sections::absences(overview, width)].concat(),
        ),
        sections::node_load(overview, width),
        [
            sections::placement(overview, width),
            sections::migrations(overview, width),
        ]
        .concat(),
        sections::checks(overview, width),
    ];
    // The header sends the user here for a failed check, so that must be visible without scrolling.
    if overview.checks.iter().any(|check| !check.is_ok) {
        parts.rotate_right(1);
    }
    stacked(parts)
}

fn keys(view: View<'_>) -> Lines {
    let View {
        overview, width, ..
    } = view;
    stacked([
        pair(view, sections::hot_keys, sections::largest_keys),
        sections::prefixes(overview, width),
        sections::gain_and_cost_of_guard(overview, width),
    ])
}

fn clients(view: View<'_>) -> Lines {
    pair(view, sections::clients, sections::slow_commands)
}

fn advice(view: View<'_>) -> Lines {
    pair(view, sections::memory_advice, sections::rules)
}

/// Two sections side by side if the terminal is wide, and otherwise one above the other.
fn pair(view: View<'_>, left: Section, right: Section) -> Lines {
    let View {
        overview, width, ..
    } = view;
    if width < WIDE {
        return stacked([left(overview, width), right(overview, width)]);
    }
    let half = (width - COLUMN_GAP) / 2;
    beside(
        left(overview, half),
        right(overview, half),
        half + COLUMN_GAP,
    )
}

/// The sections of `--once` after the summary.
pub(crate) fn report(overview: &Overview, endpoint: &Endpoint, width: usize) -> Lines {
    let head = [
        sections::total,
        sections::gain_and_cost_of_guard,
        sections::migrations,
    ]
    .map(|part| part(overview, width));
    let rest: [Section; 10] = [
        sections::node_load,
        sections::hot_keys,
        sections::prefixes,
        sections::largest_keys,
        sections::slow_commands,
        sections::clients,
        sections::checks,
        sections::memory_advice,
        sections::rules,
        sections::events,
    ];
    let start = [head.concat(), sections::welcome(overview, endpoint, width)];
    stacked(
        start
            .into_iter()
            .chain(rest.map(|part| part(overview, width))),
    )
}
