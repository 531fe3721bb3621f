//! The results that the reader of a metric may return: one value, or several series with their
//! labels.

use std::sync::atomic::{AtomicU64, Ordering};

use larder_cache_policy::prefix_rules::counts::RuleCounts;
use larder_hub::stats::histogram::Distribution;

/// Bucket bounds of duration histograms, as powers of two of a microsecond: each one up to 1 s,
/// then 4 s and 17 s.
const POWERS: [u32; 23] = [
    0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 22, 24,
];

/// The value of one series. All series of a metric have the same variant.
#[derive(Debug)]
pub(crate) enum Value {
    Integer(u64),
    Float(f64),
    Histogram(Histogram),
}

/// Observations that are already counted in buckets.
#[derive(Debug)]
pub(crate) struct Histogram {
    /// Ascending bounds, each with the number of values up to it.
    pub buckets: Vec<(f64, u64)>,
    pub count: u64,
    pub sum: f64,
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Integer(number)
    }
}

impl From<usize> for Value {
    fn from(number: usize) -> Self {
        Self::Integer(number as u64)
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Self {
        Self::Float(number)
    }
}

impl From<bool> for Value {
    fn from(is_true: bool) -> Self {
        Self::Integer(is_true.into())
    }
}

impl From<&AtomicU64> for Value {
    fn from(counter: &AtomicU64) -> Self {
        counter.load(Ordering::Relaxed).into()
    }
}

impl From<&Distribution> for Value {
    fn from(durations: &Distribution) -> Self {
        let bucket = |power: u32| {
            (
                (1u64 << power) as f64 / 1e6,
                durations.count_below_power(power),
            )
        };
        Self::Histogram(Histogram {
            buckets: POWERS.map(bucket).into(),
            count: durations.count(),
            sum: ns_as_seconds(durations.sum_ns),
        })
    }
}

/// The histogram of the times between a miss and its fill.
pub(crate) fn load_durations(counts: &RuleCounts) -> Value {
    let costs = &counts.costs;
    let bucket = |at: usize| (ms_as_seconds(1 << at), costs[..=at].iter().sum());
    Value::Histogram(Histogram {
        // The last bucket has no bound.
        buckets: (0..costs.len() - 1).map(bucket).collect(),
        count: costs.iter().sum(),
        sum: ms_as_seconds(counts.cost_sum_ms),
    })
}

pub(crate) fn ms_as_seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}

pub(crate) fn ns_as_seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

/// One series of a metric.
#[derive(Debug)]
pub(crate) struct Series {
    /// The values of the labels, in the order of the metric's row.
    pub labels: Vec<String>,
    pub value: Value,
}

impl Series {
    pub(crate) fn new(labels: impl IntoIterator<Item: ToString>, value: impl Into<Value>) -> Self {
        Self {
            labels: labels.into_iter().map(|label| label.to_string()).collect(),
            value: value.into(),
        }
    }
}

/// The series of a metric with one label, from pairs of that label's value and a number.
pub(crate) fn by_label<L: ToString, V: Into<Value>>(
    pairs: impl IntoIterator<Item = (L, V)>,
) -> Vec<Series> {
    pairs
        .into_iter()
        .map(|(label, value)| Series::new([label], value))
        .collect()
}

/// The series without those histograms that have counted nothing, each of which would take about
/// twenty lines.
pub(crate) fn without_empty(mut all: Vec<Series>) -> Vec<Series> {
    all.retain(|series| !matches!(series.value, Value::Histogram(Histogram { count: 0, .. })));
    all
}

/// The result of a reader.
pub(crate) trait IntoSeries {
    fn into_series(self) -> Vec<Series>;
}

impl IntoSeries for Vec<Series> {
    fn into_series(self) -> Vec<Series> {
        self
    }
}

/// A metric without labels has one series.
impl<V: Into<Value>> IntoSeries for V {
    fn into_series(self) -> Vec<Series> {
        vec![Series {
            labels: Vec::new(),
            value: self.into(),
        }]
    }
}
