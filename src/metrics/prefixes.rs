//! The series of the prefix rules. They are written as text, so that they end with their rule.

use crate::catalog::{self, Metric};
use crate::text::{HistogramSeries, TextPage};
use larder_base::rules::counts::RuleCounts;
use larder_base::rules::definition::RuleScope;

/// One prefix rule at one moment.
#[derive(Clone, Debug, Default)]
pub struct PrefixSample {
    pub scope: RuleScope,
    /// Since the rule was created.
    pub counts: RuleCounts,
    pub keys: u64,
    pub bytes: u64,
}

type ValueOf = fn(&PrefixSample) -> u64;

const NUMBERS: [(&Metric, ValueOf); 10] = [
    (&catalog::PREFIX_HITS, |rule| rule.counts.hits),
    (&catalog::PREFIX_MISSES, |rule| rule.counts.misses),
    (&catalog::PREFIX_FILLS, |rule| rule.counts.fills),
    (&catalog::PREFIX_WAITS, |rule| rule.counts.waits),
    (&catalog::PREFIX_VAIN_WAITS, |rule| rule.counts.vain_waits),
    (&catalog::PREFIX_EARLY_REFRESHES, |rule| rule.counts.early_refreshes),
    (&catalog::PREFIX_REFUSED_FILLS, |rule| rule.counts.refused_fills),
    (&catalog::PREFIX_UNREAD_EVICTIONS, |rule| rule.counts.unread_evictions),
    (&catalog::PREFIX_KEYS, |rule| rule.keys),
    (&catalog::PREFIX_BYTES, |rule| rule.bytes),
];

/// Appends the families of the rules, if there are any.
pub(super) fn append(page: &mut TextPage, rules: &[PrefixSample]) {
    if rules.is_empty() {
        return;
    }
    for (metric, value_of) in NUMBERS {
        page.family(metric);
        for rule in rules {
            let [prefix, db] = labels(&rule.scope);
            page.number(metric, &[&prefix, &db], value_of(rule) as f64);
        }
    }
    page.family(&catalog::PREFIX_LOAD_DURATION);
    for rule in rules {
        let RuleCounts { costs, cost_sum_ms, .. } = rule.counts;
        let loads = costs.iter().sum();
        if loads == 0 {
            continue;
        }
        // The last bucket has no bound.
        let bucket = |at: usize| ((1u64 << at) as f64 / 1e3, costs[..=at].iter().sum());
        let buckets: Vec<(f64, u64)> = (0..costs.len() - 1).map(bucket).collect();
        let series = HistogramSeries { buckets: &buckets, count: loads, sum: cost_sum_ms as f64 / 1e3 };
        let [prefix, db] = labels(&rule.scope);
        page.histogram(&catalog::PREFIX_LOAD_DURATION, &[&prefix, &db], series);
    }
}

/// A prefix may have any bytes. Their escapes keep the labels of two rules apart.
fn labels(scope: &RuleScope) -> [String; 2] {
    [scope.prefix.escape_ascii().to_string(), scope.db.map_or_else(|| "all".to_owned(), |db| db.to_string())]
}
