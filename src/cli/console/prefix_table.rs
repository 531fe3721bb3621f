//! The reply to PREFIX STATS as a table, for a terminal. As a list, each prefix would fill a
//! screen.

use rustix::termios::tcgetwinsize;

use crate::console::render::contents;
use crate::table::Table;
use larder_base::text::{count, printable, size};
use larder_resp::reply_framing::split_elements;

/// The fields with numbers, the most important first. One that no row has gets no column.
const NUMBERS: [&str; 10] = [
    "hits",
    "misses",
    "keys",
    "bytes",
    "waits",
    "wait_timeouts",
    "timed_out_wait_ms",
    "fills",
    "load_p50_ms",
    "load_p99_ms",
];
/// The field that gets a column only if compression saves memory.
const RATIO: &str = "compression_ratio";
const NOTE: &str =
    "Some numbers are estimates. `larder cli --no-raw` prints all fields, and says which.\n";

/// The names and the encoded values of one prefix, in turns.
type Row<'a> = Vec<&'a [u8]>;

/// The table for a reply to the command `words`. `None` for other commands, for an error, and if
/// there are no rows.
pub(super) fn render(reply: &[u8], words: &[Vec<u8>]) -> Option<String> {
    let [command, subcommand, ..] = words else {
        return None;
    };
    if !command.eq_ignore_ascii_case(b"prefix") || !subcommand.eq_ignore_ascii_case(b"stats") {
        return None;
    }

    let rows: Vec<Row<'_>> = split_elements(reply)?
        .into_iter()
        .map(split_elements)
        .collect::<Option<_>>()?;
    if rows.is_empty() {
        return None;
    }

    let mut table = Table::new(&rows)
        .left("prefix", |row| format!("\"{}\"", text(row, "prefix")))
        .right("db", |row| text(row, "db"))
        .left("source", |row| text(row, "source"));
    for field in NUMBERS {
        let format = if field == "bytes" { size } else { count };
        table = table.right(field, |row| {
            let value = text(row, field);
            value.parse().map_or(value, format)
        });
    }
    if rows
        .iter()
        .any(|row| text(row, RATIO).parse().is_ok_and(|ratio: f64| ratio > 1.0))
    {
        table = table.right(RATIO, |row| text(row, RATIO));
    }

    let width = match tcgetwinsize(std::io::stdout()) {
        Ok(size) if size.ws_col > 0 => size.ws_col.into(),
        _ => usize::MAX,
    };
    Some(table.text_within(width) + NOTE)
}

/// The value of a field; empty if it is null or absent.
fn text(row: &Row<'_>, field: &str) -> String {
    let (pairs, _) = row.as_chunks();
    pairs
        .iter()
        .find(|[name, _]| contents(name) == field.as_bytes())
        .map(|[_, value]| printable(contents(value)))
        .unwrap_or_default()
}
