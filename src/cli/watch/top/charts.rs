//! Charts from block characters: the history of the load with marks for events, and the curve of
//! the advice.

use std::ops::Range;

use ratatui::style::{Color, Style};
use ratatui::text::{Line, Span};

use crate::table::Table;
use crate::watch::top::lines::{self, ACCENT, BAD, FAINT, GOOD, Lines, NORMAL, STRONG, WARNING};
use larder_base::text::{count, duration, size};
use larder_hub::events::Event;
use larder_hub::overview::model::{CurvePoint, Load, Overview, Series};

/// Bars from no eighth of a cell to all eight.
const BARS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// Widths of the name and the present value before a chart, and of the scale after it.
const NAME_WIDTH: usize = 9;
const VALUE_WIDTH: usize = 12;
const SCALE_WIDTH: usize = 14;
/// Width of a bar of the curve for a hit ratio of 100 %.
const CURVE_WIDTH_MAX: usize = 50;
/// Lines of the charts for requests, hit ratio, evictions, p99, errors and memory, from small
/// terminals to large ones.
const HEIGHTS: [[usize; 6]; 5] = [
    [1, 1, 1, 1, 1, 1],
    [2, 2, 1, 2, 1, 1],
    [3, 3, 1, 3, 1, 2],
    [5, 4, 2, 3, 2, 3],
    [6, 5, 2, 5, 2, 4],
];

/// The time that the history covers at least.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Period {
    Minute,
    Hour,
}

/// One measure over time.
struct Chart {
    name: &'static str,
    present: String,
    /// One for each cell; `None` where nothing was measured.
    values: Vec<Option<f64>>,
    /// The value of a full bar.
    top: f64,
    /// The text after the chart.
    scale: String,
    style: Style,
}

impl Chart {
    /// A chart whose highest value fills it.
    fn new(
        name: &'static str,
        present: f64,
        values: Vec<Option<f64>>,
        text: fn(f64) -> String,
    ) -> Self {
        let top = values.iter().flatten().copied().fold(present, f64::max);
        let scale = if top > 0.0 {
            format!("max {}", text(top))
        } else {
            String::new()
        };
        Self {
            name,
            present: text(present),
            values,
            top,
            scale,
            style: ACCENT,
        }
    }

    fn lines(&self, height: usize) -> Lines {
        // The last eighth stays empty, to part the chart from the one above.
        let full = (8 * height - 1) as f64;
        let line = |row: usize| {
            let is_last = row + 1 == height;
            let cell = |value: &Option<f64>| match *value {
                Some(value) if value > 0.0 => {
                    let eighths = (value / self.top * full).round().clamp(1.0, full) as usize;
                    let bar = BARS[eighths.saturating_sub(8 * (height - 1 - row)).min(8)];
                    Span::styled(bar.to_string(), self.style)
                }
                Some(_) if is_last => Span::styled("_", FAINT),
                _ => Span::raw(" "),
            };
            let shown = |text| if is_last { text } else { "" };
            let mut line = Line::from(vec![
                Span::raw(format!("{:<NAME_WIDTH$}", shown(self.name))),
                Span::styled(format!("{:>VALUE_WIDTH$} ", shown(&self.present)), STRONG),
            ]);
            line.extend(self.values.iter().map(cell));
            line.push_span(Span::styled(format!(" {}", shown(&self.scale)), FAINT));
            line
        };
        (0..height).map(line).collect()
    }
}

/// The division of a series into the cells of a chart. The last cell has the newest step.
struct Timeline<'a> {
    series: &'a Series,
    cells: u64,
    cell_ms: u64,
}

impl<'a> Timeline<'a> {
    fn new(overview: &'a Overview, period: Period, cells: usize) -> Self {
        let (series, period_ms) = match period {
            Period::Minute => (&overview.recent, 60_000_u64),
            Period::Hour => (&overview.hour, 3_600_000),
        };
        let cells = cells as u64;
        Self {
            series,
            cells,
            cell_ms: period_ms
                .div_ceil(cells)
                .next_multiple_of(series.step_ms.max(1)),
        }
    }

    /// The begin of a step, as a Unix time.
    fn time_of(&self, step: usize) -> u64 {
        self.series
            .start_ms
            .saturating_add(self.series.step_ms.saturating_mul(step as u64))
    }

    /// The cell of a Unix time; `None` if that is too long ago. Cells begin at multiples of their
    /// duration, so that a bar keeps its height while it moves to the left.
    fn cell_of(&self, at_ms: u64) -> Option<usize> {
        let newest_ms = self.time_of(self.series.requests.len().saturating_sub(1));
        let age = (newest_ms / self.cell_ms).saturating_sub(at_ms / self.cell_ms);
        (self.cells - 1).checked_sub(age).map(|cell| cell as usize)
    }

    /// Computes a value from the steps of each cell that has some.
    fn values(&self, value: impl Fn(Range<usize>) -> Option<f64>) -> Vec<Option<f64>> {
        let mut steps: Vec<Option<Range<usize>>> = vec![None; self.cells as usize];
        for step in 0..self.series.requests.len() {
            if let Some(cell) = self.cell_of(self.time_of(step)) {
                steps[cell].get_or_insert(step..step).end = step + 1;
            }
        }
        steps.into_iter().map(|steps| value(steps?)).collect()
    }

    fn per_second(&self, counts: &[u64]) -> Vec<Option<f64>> {
        let step_seconds = self.series.step_ms.max(1) as f64 / 1e3;
        self.values(|steps| {
            Some(sum(counts.get(steps.clone())?) / steps.len() as f64 / step_seconds)
        })
    }

    fn highest(&self, numbers: &[u64]) -> Vec<Option<f64>> {
        self.values(|steps| {
            numbers
                .get(steps)?
                .iter()
                .max()
                .map(|number| *number as f64)
        })
    }

    fn hit_ratios(&self) -> Vec<Option<f64>> {
        self.values(|steps| {
            let hits = sum(self.series.hits.get(steps.clone())?);
            let misses = sum(self.series.misses.get(steps)?);
            Load {
                hits,
                misses,
                ..Load::default()
            }
            .hit_ratio()
        })
    }

    /// The line below the charts, with `!` for a warning and `^` for another event.
    fn axis(&self, events: &[Event]) -> Line<'static> {
        let mut cells = vec![Span::styled("─", FAINT); self.cells as usize];
        for event in events {
            match self.cell_of(event.at_ms).map(|cell| &mut cells[cell]) {
                Some(cell) if event.is_warning => *cell = Span::styled("!", BAD.patch(STRONG)),
                Some(cell) if cell.content != "!" => *cell = Span::styled("^", STRONG),
                _ => {}
            }
        }
        let start = format!("{} ago", duration(self.cells.saturating_mul(self.cell_ms)));
        let mut line = Line::from(Span::styled(
            format!("{:<NAME_WIDTH$}{start:>VALUE_WIDTH$} ", "events"),
            FAINT,
        ));
        line.extend(cells);
        line.push_span(Span::styled(" now", FAINT));
        line
    }
}

fn sum(numbers: &[u64]) -> f64 {
    numbers.iter().map(|number| *number as f64).sum()
}

/// The charts above one axis of time. They grow as far as `height` lines allow, from one line each.
pub(crate) fn history(overview: &Overview, period: Period, width: usize, height: usize) -> Lines {
    let cells = width
        .saturating_sub(NAME_WIDTH + VALUE_WIDTH + SCALE_WIDTH + 2)
        .max(1);
    let timeline = Timeline::new(overview, period, cells);
    let series = timeline.series;
    let total = &overview.total;
    let rates =
        |name, present, counts| Chart::new(name, present, timeline.per_second(counts), rate);
    let ratios = timeline.hit_ratios();
    let lowest_ratio = ratios.iter().flatten().copied().reduce(f64::min);
    let hit_ratio = Chart {
        name: "hit ratio",
        present: percent(total.hit_ratio()),
        values: ratios,
        top: 1.0,
        scale: lowest_ratio
            .map(|ratio| format!("min {}", percent(Some(ratio))))
            .unwrap_or_default(),
        style: GOOD,
    };
    let p99 = Chart::new(
        "p99",
        total.p99_us as f64,
        timeline.highest(&series.p99_us),
        |us| latency(us as u64),
    );
    let used = timeline.highest(&series.used_bytes);
    let mut memory = Chart::new("memory", total.used_bytes as f64, used, |bytes| {
        size(bytes as u64)
    });
    if total.limit_bytes > 0 {
        memory.top = memory.top.max(total.limit_bytes as f64);
        memory.scale = format!("limit {}", size(total.limit_bytes));
    }
    let charts = [
        rates("requests", total.requests, &series.requests),
        hit_ratio,
        Chart {
            style: WARNING,
            ..rates("evictions", total.evictions, &series.evictions)
        },
        Chart {
            style: Style::new().fg(Color::Magenta),
            ..p99
        },
        Chart {
            style: BAD,
            ..rates("errors", total.errors, &series.errors)
        },
        Chart {
            style: Style::new().fg(Color::Blue),
            ..memory
        },
    ];
    let heights = HEIGHTS
        .into_iter()
        .rfind(|heights| heights.iter().sum::<usize>() <= height)
        .unwrap_or(HEIGHTS[0]);
    let mut lines: Lines = charts
        .iter()
        .zip(heights)
        .flat_map(|(chart, height)| chart.lines(height))
        .collect();
    lines.push(timeline.axis(&overview.events));
    lines
}

/// The predicted hit ratio for each size of the memory, with a bar.
pub(crate) fn curve(points: &[CurvePoint], width: usize) -> Lines {
    if points.is_empty() {
        return Lines::new();
    }
    let is_present = |point: &CurvePoint| point.factor == 1.0;
    let present = points.iter().find(|point| is_present(point));
    let change = |point: &CurvePoint| match present {
        Some(_) if is_present(point) => "now".to_owned(),
        Some(present) => format!("{:+.1}", (point.hit_ratio - present.hit_ratio) * 100.0),
        None => String::new(),
    };
    let table = Table::new(points)
        .right("memory", |point| size(point.limit_bytes))
        .right("hit ratio", |point| percent(Some(point.hit_ratio)))
        .right("points", change);
    let rows = lines::table(&table, width, |at| {
        if is_present(&points[at]) {
            STRONG
        } else {
            NORMAL
        }
    });
    let column = rows.first().map_or(0, Line::width) + 2;
    let cells = width.saturating_sub(column).min(CURVE_WIDTH_MAX);
    let mut bars = vec![Line::default()];
    for point in points {
        let filled = (point.hit_ratio.clamp(0.0, 1.0) * cells as f64).round() as usize;
        let bar = Span::styled(
            "■".repeat(filled),
            if is_present(point) { GOOD } else { ACCENT },
        );
        bars.push(Line::from(vec![
            bar,
            Span::styled("·".repeat(cells - filled), FAINT),
        ]));
    }
    lines::beside(rows, bars, column)
}

/// A number per second, as in `12,400/s`. A rare thing has a decimal, so that it does not pass for
/// none.
pub(crate) fn rate(per_second: f64) -> String {
    if per_second > 0.0 && per_second < 0.95 {
        format!("{:.1}/s", per_second.max(0.1))
    } else {
        format!("{}/s", count(per_second.round() as u64))
    }
}

/// A share from 0 to 1, as in `97.3 %`; a dash for none.
pub(crate) fn percent(share: Option<f64>) -> String {
    share.map_or_else(|| "-".to_owned(), |share| format!("{:.1} %", share * 100.0))
}

/// The time of a command, as in `85 µs` or `1.2 ms`.
pub(crate) fn latency(us: u64) -> String {
    match us {
        0 => "-".to_owned(),
        1..1000 => format!("{us} µs"),
        1000..10_000 => format!("{:.1} ms", us as f64 / 1e3),
        _ => duration(us / 1000),
    }
}
