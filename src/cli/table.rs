//! Tables of text, which can be fitted to the width of a terminal.

use unicode_width::UnicodeWidthStr;

/// The space between two columns.
const GAP: &str = "  ";
/// Width down to which a column is cut before another one is left out.
const CUT_WIDTH_MIN: usize = 18;

/// A table with one row for each item. It is built column by column, the most important first.
pub(crate) struct Table<'a, T> {
    items: &'a [T],
    columns: Vec<Column>,
}

struct Column {
    /// The title, and a cell for each item.
    cells: Vec<String>,
    is_right_aligned: bool,
}

impl<'a, T> Table<'a, T> {
    /// A table without columns.
    pub(crate) fn new(items: &'a [T]) -> Self {
        Self {
            items,
            columns: Vec::new(),
        }
    }

    /// Adds a column of texts, unless all are empty.
    pub(crate) fn left(self, title: &str, cell: impl Fn(&T) -> String) -> Self {
        self.with_column(title, cell, false)
    }

    /// Adds a column of numbers, unless all are empty.
    pub(crate) fn right(self, title: &str, cell: impl Fn(&T) -> String) -> Self {
        self.with_column(title, cell, true)
    }

    fn with_column(
        mut self,
        title: &str,
        cell: impl Fn(&T) -> String,
        is_right_aligned: bool,
    ) -> Self {
        let mut cells = vec![title.to_owned()];
        cells.extend(self.items.iter().map(cell));
        if cells[1..].iter().any(|cell| !cell.is_empty()) {
            self.columns.push(Column {
                cells,
                is_right_aligned,
            });
        }
        self
    }

    /// The whole table, each line with its end.
    pub(crate) fn text(&self) -> String {
        self.text_within(usize::MAX)
    }

    /// As [`Self::text`], but fitted to `max_width`.
    pub(crate) fn text_within(&self, max_width: usize) -> String {
        self.lines(max_width)
            .iter()
            .map(|line| format!("{}\n", line.trim_end()))
            .collect()
    }

    /// The titles and the rows, all of the same width. To stay within `max_width`, it cuts long
    /// texts, and then leaves out the last columns.
    fn lines(&self, max_width: usize) -> Vec<String> {
        let widths = self.widths(max_width);
        let line = |row: usize| {
            let cells = self.columns.iter().zip(&widths).map(|(column, width)| {
                let text = cut(&column.cells[row], *width);
                let padding = " ".repeat(width.saturating_sub(text.width()));
                if column.is_right_aligned {
                    padding + &text
                } else {
                    text + &padding
                }
            });
            cells.collect::<Vec<_>>().join(GAP)
        };
        (0..=self.items.len()).map(line).collect()
    }

    /// The widths of the columns that fit.
    fn widths(&self, max_width: usize) -> Vec<usize> {
        let total = |widths: &[usize]| {
            widths.iter().sum::<usize>() + GAP.len() * widths.len().saturating_sub(1)
        };
        let widest = |column: &Column| {
            column
                .cells
                .iter()
                .map(|cell| cell.width())
                .max()
                .unwrap_or(0)
        };
        let wanted: Vec<usize> = self.columns.iter().map(widest).collect();
        let mut widths: Vec<usize> = wanted
            .iter()
            .map(|width| CUT_WIDTH_MIN.min(*width))
            .collect();
        while widths.len() > 1 && total(&widths) > max_width {
            widths.pop();
        }
        let mut spare = max_width.saturating_sub(total(&widths));
        for (width, wanted) in widths.iter_mut().zip(wanted) {
            let added = spare.min(wanted - *width);
            *width += added;
            spare -= added;
        }
        widths
    }
}

/// The longest start of a text that takes at most `width` cells. A Chinese character takes two.
fn start_within(text: &str, width: usize) -> &str {
    let mut used = 0;
    for (at, char) in text.char_indices() {
        used += char.encode_utf8(&mut [0; 4]).width();
        if used > width {
            return &text[..at];
        }
    }
    text
}

/// A text in at most `width` cells. If it was longer, it ends with `…`.
fn cut(text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_owned();
    }
    format!("{}…", start_within(text, width.saturating_sub(1)))
}

#[cfg(test)]
mod tests {
    use super::Table;

    #[test]
    fn a_narrow_table_cuts_texts_and_then_omits_columns() {
        let keys = ["商品:1", "session:0123456789abcdef"];
        let table = Table::new(&keys)
            .left("key", |key| key.to_string())
            .left("zone", |_| String::new())
            .right("bytes", |key| key.len().to_string());
        assert_eq!(
            table.text(),
            "key                       bytes\n商品:1                        8\nsession:0123456789abcdef     24\n"
        );
        assert_eq!(table.lines(26)[2], "session:0123456789…     24");
        assert_eq!(table.lines(24)[2], "session:0123456789abcdef");
    }
}
