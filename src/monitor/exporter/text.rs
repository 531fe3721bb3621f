//! Writes metrics in Prometheus's text format, version 0.0.4.
//!
//! `metrics-exporter-prometheus` formats every line. Its recorder is not used, because that takes neither histograms that
//! were counted elsewhere nor counters with fractions, and keeps a series after its subject is gone.

use metrics::{Key, Label};
use metrics_exporter_prometheus::LabelSet;
use metrics_exporter_prometheus::formatting::{write_help_line, write_metric_line, write_type_line};

use crate::exporter::catalog::Metric;
use crate::exporter::series::{Series, Value};

/// The label `le` of a line that is no bucket.
const NO_BOUND: Option<(&str, f64)> = None;

/// Appends a metric with its series, ordered by their first label. Numbers sort as numbers, so database 10 follows 9.
pub(crate) fn write_metric(page: &mut String, metric: &Metric, mut all: Vec<Series>) {
    let name = metric.name;
    write_help_line(page, name, None, None, metric.help);
    write_type_line(page, name, None, None, metric.kind.name());
    all.sort_by_cached_key(|series| {
        series.labels.first().map(|label| (label.parse::<u64>().ok(), label.clone()))
    });
    for series in all {
        let labels = label_set(metric, &series.labels);
        match series.value {
            Value::Number(number) => write_metric_line(page, name, None, &labels, NO_BOUND, number, None),
            Value::Histogram { buckets, count, sum } => {
                for (bound, below) in buckets {
                    write_metric_line(page, name, Some("bucket"), &labels, Some(("le", bound)), below, None);
                }
                write_metric_line(page, name, Some("bucket"), &labels, Some(("le", "+Inf")), count, None);
                write_metric_line(page, name, Some("sum"), &labels, NO_BOUND, sum, None);
                write_metric_line(page, name, Some("count"), &labels, NO_BOUND, count, None);
            }
        }
    }
}

fn label_set(metric: &Metric, values: &[String]) -> LabelSet {
    debug_assert_eq!(metric.labels.len(), values.len(), "{}", metric.name);
    let mut labels = Vec::new();
    for (name, value) in metric.labels.iter().zip(values) {
        // The formatter takes a backslash before a quote or another backslash for an escape, and would drop it.
        labels.push(Label::new(*name, value.replace('\\', "\\\\")));
    }
    LabelSet::from_key_and_global(&Key::from_parts(metric.name, labels), &Default::default())
}

#[cfg(test)]
mod tests {
    use super::write_metric;
    use crate::exporter::catalog::METRICS;
    use crate::exporter::series::{Series, by_label};
    use larder_hub::stats::histogram::{Distribution, Histogram};

    /// The lines of these series, without help and type.
    fn lines(name: &str, series: Vec<Series>) -> Vec<String> {
        let mut page = String::new();
        write_metric(&mut page, METRICS.iter().find(|metric| metric.name == name).expect("a row"), series);
        page.lines().skip(2).map(str::to_owned).collect()
    }

    #[test]
    fn a_histogram_is_cumulative_and_ends_with_all() {
        let histogram = Histogram::default();
        for ns in [500, 3_000, 3_000_000_000] {
            histogram.record(ns);
        }
        let mut durations = Distribution::default();
        histogram.add_to(&mut durations);
        let lines = lines("larder_command_duration_seconds", by_label([("client|list", &durations)]));
        for line in [
            "larder_command_duration_seconds_bucket{command=\"client|list\",le=\"0.000001\"} 1",
            "larder_command_duration_seconds_bucket{command=\"client|list\",le=\"0.000004\"} 2",
            "larder_command_duration_seconds_bucket{command=\"client|list\",le=\"1.048576\"} 2",
            "larder_command_duration_seconds_bucket{command=\"client|list\",le=\"4.194304\"} 3",
            "larder_command_duration_seconds_bucket{command=\"client|list\",le=\"+Inf\"} 3",
            "larder_command_duration_seconds_sum{command=\"client|list\"} 3.0000035",
            "larder_command_duration_seconds_count{command=\"client|list\"} 3",
        ] {
            assert!(lines.iter().any(|known| known == line), "{line} not in {lines:?}");
        }
    }

    #[test]
    fn series_are_sorted_by_label() {
        assert_eq!(
            lines("larder_database_keys", by_label([(10, 1.0), (9, 2.0)])),
            ["larder_database_keys{db=\"9\"} 2", "larder_database_keys{db=\"10\"} 1"]
        );
        assert_eq!(
            lines("larder_commands_total", by_label([("set", 1.0), ("get", 2.0)])),
            ["larder_commands_total{command=\"get\"} 2", "larder_commands_total{command=\"set\"} 1"]
        );
    }

    #[test]
    fn label_values_are_escaped() {
        assert_eq!(
            lines("larder_node_info", by_label([("a\"b\\c\\\"d\\\\e\\\n", 0.25)])),
            [r#"larder_node_info{node="a\"b\\c\\\"d\\\\e\\\n"} 0.25"#]
        );
    }
}
