//! The cost of GUARD: the wait timeouts for each prefix, and the shapes of keys for which it has
//! stopped waiting.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::overview::advice::rule_prefix;
use larder_base::sort::ColdSort;
use larder_base::text::{counted, duration, printable};
use larder_hub::Hub;
use larder_hub::cache::key_shapes::STOPPED_SHAPES_MAX;
use larder_hub::overview::keys::ROWS_MAX;
use larder_hub::overview::model::{Advice, SuggestedRule, WaitRow};

/// Prefixes that the advice describes.
const DESCRIBED_ROWS_MAX: usize = 5;
/// An exemption from GUARD is suggested after this many waits, if all have timed out. GUARD usually
/// stops sooner.
const WAIT_TIMEOUTS_MIN: u64 = 20;

/// The rows of this node.
pub(crate) fn own_rows(hub: &Hub) -> Vec<WaitRow> {
    let rules = hub.rules.load();
    let mut rows = Vec::new();
    for waits in hub.key_shapes.prefixes(hub.clock.unix_time()) {
        if rows.len() < ROWS_MAX
            && rules
                .find(waits.db, &waits.prefix)
                .is_some_and(|rule| rule.options.guard)
        {
            rows.push(WaitRow {
                prefix: printable(&waits.prefix),
                db: waits.db,
                waits: waits.counts.waits,
                wait_timeouts: waits.counts.wait_timeouts,
                timed_out_wait_ms: waits.counts.timed_out_wait_ms,
                stopped_shapes: waits
                    .stopped_shapes
                    .iter()
                    .map(|shape| printable(shape))
                    .collect(),
            });
        }
    }
    rows
}

/// The sums of the rows of all nodes, those with the most time lost in wait timeouts first.
pub(crate) fn merge<'a>(rows: impl Iterator<Item = &'a WaitRow>) -> Vec<WaitRow> {
    let mut sums: BTreeMap<(usize, &str), WaitRow> = BTreeMap::new();
    for row in rows {
        let empty = || WaitRow {
            prefix: row.prefix.clone(),
            db: row.db,
            ..WaitRow::default()
        };
        let sum = sums.entry((row.db, &row.prefix)).or_insert_with(empty);
        sum.waits = sum.waits.saturating_add(row.waits);
        sum.wait_timeouts = sum.wait_timeouts.saturating_add(row.wait_timeouts);
        sum.timed_out_wait_ms = sum.timed_out_wait_ms.saturating_add(row.timed_out_wait_ms);
        for shape in &row.stopped_shapes {
            if sum.stopped_shapes.len() < STOPPED_SHAPES_MAX && !sum.stopped_shapes.contains(shape)
            {
                sum.stopped_shapes.push(shape.clone());
            }
        }
    }
    let mut sums: Vec<WaitRow> = sums.into_values().collect();
    sums.cold_sort_by_key(|row| Reverse((row.timed_out_wait_ms, row.stopped_shapes.len())));
    sums.truncate(ROWS_MAX);
    sums
}

/// Adds the prefixes with wait timeouts or stopped shapes to the advice.
pub(crate) fn add_advice(advice: &mut Advice, rows: &[WaitRow]) {
    let costly = rows
        .iter()
        .filter(|row| row.wait_timeouts > 0 || !row.stopped_shapes.is_empty());
    for row in costly.take(DESCRIBED_ROWS_MAX) {
        advice.waits.push(describe(row));
        let is_useless = row.wait_timeouts >= WAIT_TIMEOUTS_MIN && row.wait_timeouts == row.waits;
        // A rule for the start of a prefix would also exempt other keys.
        if is_useless && rule_prefix(&row.prefix) == Some(&row.prefix) {
            advice.rules.push(SuggestedRule {
                reason: format!(
                    "No wait for \"{}\" has ended in a fill. If these keys are not cached from a source, exempt them.",
                    row.prefix
                ),
                command: format!("PREFIX SET \"{}\" DB {} GUARD no", row.prefix, row.db),
            });
        }
    }
}

fn describe(row: &WaitRow) -> String {
    let mut keys = if row.prefix.is_empty() {
        "Keys without a prefix".into()
    } else {
        format!("Keys with \"{}\"", row.prefix)
    };
    if row.db != 0 {
        keys += &format!(" in database {}", row.db);
    }
    let mut text = match row.wait_timeouts {
        0 => format!("{keys} had no wait timeout."),
        wait_timeouts => format!(
            "{keys} had {} in {}. That took {}.",
            counted(wait_timeouts, "wait timeout"),
            counted(row.waits, "wait"),
            duration(row.timed_out_wait_ms)
        ),
    };
    if !row.stopped_shapes.is_empty() {
        text += &format!(
            " GUARD has stopped waiting for \"{}\".",
            row.stopped_shapes.join("\", \"")
        );
    }
    text
}
