//! Styled lines: the palette, and ways to wrap, stack and join them.
//!
//! The colors are those of the terminal's own theme, so they suit light and dark backgrounds. A
//! color never carries a meaning alone.

use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};

use crate::table::{Table, cut, start_within, width_of};

pub(crate) const NORMAL: Style = Style::new();
pub(crate) const STRONG: Style = Style::new().add_modifier(Modifier::BOLD);
pub(crate) const FAINT: Style = Style::new().add_modifier(Modifier::DIM);
pub(crate) const ACCENT: Style = Style::new().fg(Color::Cyan);
pub(crate) const GOOD: Style = Style::new().fg(Color::Green);
pub(crate) const WARNING: Style = Style::new().fg(Color::Yellow);
pub(crate) const BAD: Style = Style::new().fg(Color::Red);

/// Width of the word before a text, with its gap, as in `larder status`.
pub(crate) const LABEL_WIDTH: usize = 9;

/// A part of the screen.
pub(crate) type Lines = Vec<Line<'static>>;

/// A text in lines of at most `width` cells. The first line begins with `lead`, and the others are
/// indented as far.
pub(crate) fn wrapped(lead: Span<'static>, text: &str, style: Style, width: usize) -> Lines {
    let indent = Span::raw(" ".repeat(lead.width()));
    // Two cells hold any character, so that each line makes progress.
    let room = width.saturating_sub(lead.width()).max(2);
    let mut lines = Lines::new();
    let mut rest = text;
    while !rest.is_empty() {
        let mut part = start_within(rest, room);
        if part.len() < rest.len() && !rest[part.len()..].starts_with(' ') {
            part = part.rsplit_once(' ').map_or(part, |(words, _)| words);
        }
        let start = if lines.is_empty() {
            lead.clone()
        } else {
            indent.clone()
        };
        lines.push(Line::from(vec![
            start,
            Span::styled(part.to_owned(), style),
        ]));
        rest = rest[part.len()..].trim_start_matches(' ');
    }
    lines
}

/// A wrapped text after a word such as `next`.
pub(crate) fn labelled(label: &str, text: &str, style: Style, width: usize) -> Lines {
    wrapped(
        Span::styled(format!("{label:<LABEL_WIDTH$}"), FAINT),
        text,
        style,
        width,
    )
}

/// A wrapped text.
pub(crate) fn paragraph(text: &str, style: Style, width: usize) -> Lines {
    wrapped(Span::raw(""), text, style, width)
}

/// A title above some lines.
pub(crate) fn section(title: &str, mut body: Lines) -> Lines {
    body.insert(0, Span::styled(title.to_owned(), STRONG).into());
    body
}

/// A table with faint titles. `style_of` gives the style of the item with an index.
pub(crate) fn table<T>(
    table: &Table<'_, T>,
    width: usize,
    style_of: impl Fn(usize) -> Style,
) -> Lines {
    let rows = table.lines(width).into_iter().enumerate();
    rows.map(|(row, text)| Span::styled(text, row.checked_sub(1).map_or(FAINT, &style_of)).into())
        .collect()
}

/// The parts that are not empty, with an empty line between two.
pub(crate) fn stacked(parts: impl IntoIterator<Item = Lines>) -> Lines {
    let parts: Vec<Lines> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    parts.join(&Line::default())
}

/// Two parts side by side. The right one begins at `column`.
pub(crate) fn beside(mut left: Lines, right: Lines, column: usize) -> Lines {
    left.resize(left.len().max(right.len()), Line::default());
    for (line, added) in left.iter_mut().zip(right) {
        line.push_span(" ".repeat(column.saturating_sub(line.width())));
        line.extend(added.spans);
    }
    left
}

/// As many of the items as fit in `width` cells, and the number of the others. The first one is cut
/// if need be.
pub(crate) fn listed(items: &[String], width: usize) -> String {
    let first = |shown: usize| match items.len() - shown {
        0 => items.join(", "),
        others => format!("{} and {others} more", items[..shown].join(", ")),
    };
    let mut text = first(items.len().min(1));
    for longer in (2..=items.len())
        .map(first)
        .take_while(|longer| width_of(longer) <= width)
    {
        text = longer;
    }
    cut(&text, width)
}
