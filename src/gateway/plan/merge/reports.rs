//! Merges the reports of all nodes, such as SLOWLOG GET, into that of one server.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{read_bulk, read_integer, read_integers};
use larder_base::sort::ColdSort;
use larder_command::core::spec::handling::ReportMerge;
use larder_resp::reply::Reply;
use larder_resp::reply_framing::split_elements;

/// Entries that SLOWLOG GET and ACL LOG return without a count.
const LOG_COUNT_DEFAULT: i64 = 10;
/// Length of `largest_keys` in PREFIX STATS.
const LARGEST_KEYS_MAX: usize = 3;

/// Writes the merged report. Returns `None` if a part has an unexpected form.
pub(super) fn write(
    report: ReportMerge,
    count: Option<i64>,
    parts: &[&[u8]],
    reply: &mut Reply,
) -> Option<()> {
    match report {
        ReportMerge::Lines => {
            let texts: Option<Vec<&[u8]>> = parts.iter().map(|part| text(part)).collect();
            reply.verbatim("txt", &texts?.concat());
        }
        ReportMerge::Earliest => reply.integer(read_integers(parts)?.into_iter().min()?),
        ReportMerge::Longest => reply.relay(parts.iter().max_by_key(|part| part.len())?),
        // That is the reply to ACL LOG RESET.
        ReportMerge::Log if parts.first()?.starts_with(b"+") => reply.ok(),
        ReportMerge::Log => {
            let mut entries = all_elements(parts)?;
            entries.cold_sort_by_key(|entry| Reverse(log_time(entry)));
            let count = usize::try_from(count.unwrap_or(LOG_COUNT_DEFAULT));
            entries.truncate(count.unwrap_or(usize::MAX));
            write_array(reply, &entries);
        }
        ReportMerge::SpikeHistory => {
            let mut samples = all_elements(parts)?;
            samples.cold_sort_by_key(|sample| number_at(sample, 0));
            write_array(reply, &samples);
        }
        ReportMerge::LatestSpikes => latest_spikes(parts, reply)?,
        ReportMerge::Histograms => histograms(parts, reply)?,
        ReportMerge::Prefixes => prefixes(parts, reply)?,
    }
    Some(())
}

/// The text of a bulk or verbatim string.
fn text(part: &[u8]) -> Option<&[u8]> {
    let format_bytes = if part.starts_with(b"=") { 4 } else { 0 };
    read_bulk(part)?.get(format_bytes..)
}

/// The elements of several arrays or maps.
fn all_elements<'a>(parts: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
    let elements: Option<Vec<_>> = parts.iter().map(|part| split_elements(part)).collect();
    Some(elements?.concat())
}

fn write_array(reply: &mut Reply, elements: &[&[u8]]) {
    reply.array(elements.len());
    for element in elements {
        reply.raw(element);
    }
}

fn number_at(array: &[u8], at: usize) -> Option<i64> {
    read_integer(split_elements(array)?.get(at)?)
}

/// The value of a map's field.
fn field<'a>(map: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let elements = split_elements(map)?;
    let mut pairs = elements.as_chunks().0.iter();
    let [_, value] = pairs.find(|[key, _]| read_bulk(key) == Some(name.as_bytes()))?;
    Some(value)
}

/// The time of an entry of ACL LOG or of SLOWLOG GET.
fn log_time(entry: &[u8]) -> Option<i64> {
    field(entry, "timestamp-last-updated").map_or_else(|| number_at(entry, 1), read_integer)
}

/// Each row has an event, the time and the length of its last spike, and its longest one.
fn latest_spikes(parts: &[&[u8]], reply: &mut Reply) -> Option<()> {
    let mut events: BTreeMap<&[u8], Vec<&[u8]>> = BTreeMap::new();
    for row in all_elements(parts)? {
        let name = *split_elements(row)?.first()?;
        events.entry(name).or_default().push(row);
    }

    reply.array(events.len());
    for (name, rows) in events {
        let latest = rows.iter().max_by_key(|row| number_at(row, 1))?;
        reply.array(4);
        reply.raw(name);
        reply.integer(number_at(latest, 1)?);
        reply.integer(number_at(latest, 2)?);
        reply.integer(rows.iter().filter_map(|row| number_at(row, 3)).max()?);
    }
    Some(())
}

/// A histogram has the calls up to each bound, and lacks the bounds at which they do not rise.
fn histograms(parts: &[&[u8]], reply: &mut Reply) -> Option<()> {
    let mut commands: BTreeMap<&[u8], BTreeMap<i64, i64>> = BTreeMap::new();
    for [name, histogram] in all_elements(parts)?.as_chunks().0 {
        let buckets = commands.entry(name).or_default();
        let mut earlier_calls = 0;
        for [bound, calls] in split_elements(field(histogram, "histogram_usec")?)?
            .as_chunks()
            .0
        {
            let calls = read_integer(calls)?;
            *buckets.entry(read_integer(bound)?).or_default() += calls - earlier_calls;
            earlier_calls = calls;
        }
    }

    reply.map(commands.len());
    for (name, buckets) in commands {
        reply.raw(name);
        reply.map(2);
        reply.bulk_str("calls");
        reply.integer(buckets.values().sum());
        reply.bulk_str("histogram_usec");
        reply.map(buckets.len());

        let mut calls = 0;
        for (bound, added) in buckets {
            calls += added;
            reply.integer(bound);
            reply.integer(calls);
        }
    }
    Some(())
}

/// Merges the rows of PREFIX STATS that have the same prefix, database and source.
fn prefixes(parts: &[&[u8]], reply: &mut Reply) -> Option<()> {
    let name_of = |row| ["prefix", "db", "source"].map(|name| field(row, name));
    let mut groups: Vec<Vec<&[u8]>> = Vec::new();
    let mut places = BTreeMap::new();
    for row in all_elements(parts)? {
        let place = *places.entry(name_of(row)).or_insert(groups.len());
        groups.resize_with(groups.len().max(place + 1), Vec::new);
        groups[place].push(row);
    }

    reply.array(groups.len());
    for rows in &groups {
        let fields = split_elements(rows[0])?;
        reply.map(fields.len() / 2);
        for [name, first] in fields.as_chunks().0 {
            reply.raw(name);
            prefix_field(str::from_utf8(read_bulk(name)?).ok()?, first, rows, reply)?;
        }
    }
    Some(())
}

/// Writes one field of the merged `rows`, whose `first` one has this value.
fn prefix_field(name: &str, first: &[u8], rows: &[&[u8]], reply: &mut Reply) -> Option<()> {
    let values: Vec<&[u8]> = rows.iter().filter_map(|row| field(row, name)).collect();
    let numbers = values.iter().filter_map(|value| read_integer(value));
    let number = match name {
        "prefix" | "db" | "source" => None,
        "load_p50_ms" | "load_p99_ms" => numbers.max(),
        "stopped_shapes" | "estimated" => {
            let mut seen = BTreeSet::new();
            let mut names = all_elements(&values)?;
            names.retain(|name| seen.insert(*name));
            write_array(reply, &names);
            return Some(());
        }
        "largest_keys" => {
            let mut keys = all_elements(&values)?.as_chunks::<2>().0.to_vec();
            keys.cold_sort_by_key(|[_, bytes]| Reverse(read_integer(bytes)));
            keys.truncate(LARGEST_KEYS_MAX);
            reply.map(keys.len());
            reply.raw(&keys.concat().concat());
            return Some(());
        }
        "compression_ratio" => {
            match mean_ratio(rows) {
                Some(ratio) => reply.bulk_str(&format!("{ratio:.2}")),
                None => reply.null(),
            }
            return Some(());
        }
        _ => numbers.reduce(|sum, number| sum + number),
    };

    match number {
        Some(number) => reply.integer(number),
        None => reply.raw(first),
    }
    Some(())
}

/// The ratio of the plain bytes of all rows to their stored bytes.
fn mean_ratio(rows: &[&[u8]]) -> Option<f64> {
    let sizes = |row: &&[u8]| {
        let ratio = str::from_utf8(read_bulk(field(row, "compression_ratio")?)?).ok()?;
        let stored = read_integer(field(row, "bytes")?)? as f64;
        Some([ratio.parse::<f64>().ok()? * stored, stored])
    };
    let add = |sum: [f64; 2], row: [f64; 2]| [sum[0] + row[0], sum[1] + row[1]];
    let [plain, stored] = rows.iter().filter_map(sizes).reduce(add)?;
    Some(plain / stored)
}
