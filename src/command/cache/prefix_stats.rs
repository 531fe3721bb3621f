//! PREFIX STATS and PREFIX RESETSTAT: the use of this node's keys, by rule and by sampled prefix.
//!
//! A rule has counters. The reads of other prefixes come from the sample of the requests. Keys and
//! bytes of both come from a sample of the entries, which is taken for each reply. GUARD counts its
//! waits for both.
//!
//! The stored size of a value shows how much it resembles other values. So a user who may not read
//! all keys gets plain sizes and no ratio.

use std::collections::BTreeMap;

use crate::acl::check::key_reader;
use crate::core::context::Cx;
use crate::reply_parts::{write_optional, write_strings, write_text};
use larder_cache_policy::prefix_rules::counts::{RuleCounts, cost_percentile_ms};
use larder_cache_policy::prefix_rules::definition::RuleScope;
use larder_cache_policy::prefix_rules::lookup::RuleSet;
use larder_hub::cache::key_shapes::PrefixWaits;
use larder_hub::stats::top::Name;
use larder_hub::stats::usage::prefix_of;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;

/// Rows for the most used prefixes without a rule, and for those with the most time lost in wait
/// timeouts.
const SAMPLED_ROWS_MAX: usize = 32;
const WAITING_ROWS_MAX: usize = 32;
/// Largest keys in a row.
const LARGEST_KEYS_MAX: usize = 3;

/// The numbers of a rule or of a sampled prefix.
#[derive(Debug, Default)]
struct Row {
    scope: RuleScope,
    /// Otherwise `counts` has only the waits, and estimates of hits and misses.
    is_rule: bool,
    counts: RuleCounts,
    keys: u64,
    bytes: u64,
    /// The same if all values were plain; 0 if the user may not learn the difference.
    plain_bytes: u64,
    /// Sizes and names, the largest first.
    largest: Vec<(u64, Box<[u8]>)>,
    stopped_shapes: Vec<Name>,
}

impl Row {
    fn offer_largest(&mut self, key: &[u8], bytes: u64) {
        let at = self.largest.partition_point(|(larger, _)| *larger >= bytes);
        if at < LARGEST_KEYS_MAX && self.largest.iter().all(|(_, known)| **known != *key) {
            self.largest.insert(at, (bytes, key.into()));
            self.largest.truncate(LARGEST_KEYS_MAX);
        }
    }
}

/// The rows of a reply: those of the rules, and then the others by their use.
struct Report<'a> {
    rules: &'a RuleSet,
    rows: Vec<Row>,
    rule_rows: BTreeMap<RuleScope, usize>,
    sampled_rows: BTreeMap<RuleScope, usize>,
}

impl Report<'_> {
    fn add(&mut self, scope: RuleScope, is_rule: bool, counts: RuleCounts) {
        let places = if is_rule {
            &mut self.rule_rows
        } else {
            &mut self.sampled_rows
        };
        places.insert(scope.clone(), self.rows.len());
        self.rows.push(Row {
            scope,
            is_rule,
            counts,
            ..Row::default()
        });
    }

    /// Adds the work of GUARD to the row of its prefix, which may be new.
    fn add_waits(&mut self, waits: PrefixWaits) {
        let scope = RuleScope {
            prefix: waits.prefix[..].into(),
            db: Some(waits.db),
        };
        if !self.sampled_rows.contains_key(&scope) {
            self.add(scope.clone(), false, RuleCounts::default());
        }
        let row = &mut self.rows[self.sampled_rows[&scope]];
        row.counts.waits = waits.counts.waits;
        row.counts.wait_timeouts = waits.counts.wait_timeouts;
        row.counts.timed_out_wait_ms = waits.counts.timed_out_wait_ms;
        row.stopped_shapes = waits.stopped_shapes;
    }

    /// Visits the row of a key's rule, and that of its prefix.
    fn for_rows_of(&mut self, db: usize, key: &[u8], mut visit: impl FnMut(&mut Row)) {
        let of_rule = self
            .rules
            .find(db, key)
            .and_then(|rule| self.rule_rows.get(&rule.scope));
        let of_prefix = self.sampled_rows.get(&RuleScope {
            prefix: prefix_of(key)[..].into(),
            db: Some(db),
        });
        for &at in of_rule.into_iter().chain(of_prefix) {
            visit(&mut self.rows[at]);
        }
    }
}

pub(super) fn stats(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if args.len() > 3 {
        return Err(Error::wrong_arity("prefix|stats"));
    }

    let wanted = args.get(2).unwrap_or_default();
    let may_read = key_reader(cx.hub, cx.session);
    let rules = cx.hub.rules.load();
    let mut report = Report {
        rules: &rules,
        rows: Vec::new(),
        rule_rows: BTreeMap::new(),
        sampled_rows: BTreeMap::new(),
    };

    for rule in rules
        .all()
        .iter()
        .filter(|rule| rule.scope.prefix.starts_with(wanted))
    {
        report.add(rule.scope.clone(), true, rule.stats.counts_since_reset());
    }

    let mut waiting = cx.hub.key_shapes.prefixes(cx.unix_time());
    // A prefix reveals a part of the names of keys, so a user sees only those that it may read.
    let is_shown = |prefix: &[u8]| prefix.starts_with(wanted) && may_read(prefix);
    waiting.retain(|waits| is_shown(&waits.prefix));
    waiting.truncate(WAITING_ROWS_MAX);

    let mut sampled = cx.hub.stats.usage.prefixes();
    sampled.retain(|used| {
        let has_rule = rules
            .find(used.db, &used.name)
            .is_some_and(|rule| *rule.scope.prefix == *used.name);
        let has_waits = waiting
            .iter()
            .any(|waits| waits.db == used.db && waits.prefix == used.name);
        (!has_rule || has_waits) && is_shown(&used.name)
    });

    for used in sampled.into_iter().take(SAMPLED_ROWS_MAX) {
        let counts = RuleCounts {
            hits: used.details.hits,
            misses: used.details.misses,
            ..RuleCounts::default()
        };
        report.add(
            RuleScope {
                prefix: used.name[..].into(),
                db: Some(used.db),
            },
            false,
            counts,
        );
    }

    for mut waits in waiting {
        waits.stopped_shapes.retain(|shape| may_read(shape));
        report.add_waits(waits);
    }

    // `add_sizes` adds only to rows that exist, so it follows the last new row.
    let has_all_keys = add_sizes(cx, &mut report, may_read);

    cx.reply.array(report.rows.len());
    for row in &report.rows {
        write_row(cx.reply, row, has_all_keys);
    }
    Ok(())
}

/// Adds keys, bytes and the largest keys to the rows. Returns whether the sample had all keys.
fn add_sizes(cx: &mut Cx<'_>, report: &mut Report<'_>, may_read: impl Fn(&[u8]) -> bool) -> bool {
    let keyspace = &cx.hub.keyspace;
    let shows_stored = crate::acl::check::sees_stored_sizes(cx.hub, cx.session);
    let has_all_keys = keyspace.sample_entries(&mut cx.worker.rng, |entry| {
        let bytes = if shows_stored {
            entry.bytes
        } else {
            entry.plain_bytes
        };
        report.for_rows_of(entry.db, entry.key, |row| {
            row.keys += entry.weight;
            row.bytes += entry.weight * bytes;
            if shows_stored {
                // The plain size lacks the unused end of the cell, which a plain entry has, too.
                row.plain_bytes += entry.weight * entry.plain_bytes.max(bytes);
            }
            if may_read(entry.key) {
                row.offer_largest(entry.key, bytes);
            }
        });
    });

    // A sample misses most of the few very large keys, but those that are in use matter most.
    let hot_keys = cx.hub.stats.usage.hot_keys(cx.worker.clock.mono_time());
    for hot in hot_keys.iter().filter(|hot| may_read(&hot.name)) {
        let size = keyspace.with_key(hot.db, &hot.name, |db, key| {
            let found = db
                .peek_live(key, cx.now_ms)
                .filter(|_| cx.hub.cluster.router.serves(key.slot))?;
            Some(if shows_stored {
                db.entry_bytes(found)
            } else {
                db.plain_entry_bytes(found)
            })
        });
        if let Some(bytes) = size.flatten() {
            report.for_rows_of(hot.db, &hot.name, |row| {
                row.offer_largest(&hot.name, bytes as u64)
            });
        }
    }

    has_all_keys
}

fn write_row(reply: &mut Reply, row: &Row, has_all_keys: bool) {
    let counts = &row.counts;
    let of_rule = |count: u64| row.is_rule.then_some(count);
    let numbers = [
        ("hits", Some(counts.hits)),
        ("misses", Some(counts.misses)),
        ("keys", Some(row.keys)),
        ("bytes", Some(row.bytes)),
        ("unread_evictions", of_rule(counts.unread_evictions)),
        ("fills", of_rule(counts.fills)),
        ("waits", Some(counts.waits)),
        ("wait_timeouts", Some(counts.wait_timeouts)),
        ("timed_out_wait_ms", Some(counts.timed_out_wait_ms)),
        ("early_refreshes", of_rule(counts.early_refreshes)),
        ("refused_fills", of_rule(counts.refused_fills)),
        ("load_p50_ms", cost_percentile_ms(&counts.costs, 50)),
        ("load_p99_ms", cost_percentile_ms(&counts.costs, 99)),
    ];

    reply.map(numbers.len() + 7);
    write_text(reply, "prefix", &row.scope.prefix);
    write_optional(reply, "db", row.scope.db.map(|db| db as u64));
    write_text(reply, "source", if row.is_rule { "rule" } else { "sample" });
    for (name, number) in numbers {
        write_optional(reply, name, number);
    }

    reply.bulk_str("compression_ratio");
    match row.plain_bytes {
        0 => reply.null(),
        plain_bytes => reply.bulk_str(&format!("{:.2}", plain_bytes as f64 / row.bytes as f64)),
    }
    reply.bulk_str("stopped_shapes");
    write_strings(reply, &row.stopped_shapes);
    reply.bulk_str("largest_keys");
    reply.map(row.largest.len());
    for (bytes, key) in &row.largest {
        reply.bulk(key);
        reply.integer(*bytes as i64);
    }

    let reads: &[&str] = if row.is_rule {
        &[]
    } else {
        &["hits", "misses"]
    };
    let sizes: &[&str] = if has_all_keys {
        &[]
    } else {
        &["keys", "bytes", "compression_ratio", "largest_keys"]
    };

    reply.bulk_str("estimated");
    reply.array(reads.len() + sizes.len());
    for name in reads.iter().chain(sizes) {
        reply.bulk_str(name);
    }
}

pub(super) fn reset(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    for rule in cx.hub.rules.load().all() {
        rule.stats.reset();
    }
    cx.hub.stats.usage.reset_prefixes();
    cx.hub.key_shapes.reset_counts();
    cx.reply.ok();
    Ok(())
}
