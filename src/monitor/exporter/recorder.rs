//! Gives the numbers of one scrape to `metrics-exporter-prometheus`, which renders them in
//! Prometheus's text format.
//!
//! Each scrape has a recorder of its own, so a series disappears with its subject, such as a
//! deleted prefix rule.
//!
//! The recorder cannot take a histogram that was counted elsewhere. It stores each observation,
//! also in `record_many`, so a scrape would cost time and memory for every command since the start.
//! Histograms therefore go directly to the functions with which the recorder writes its own.

use std::fmt::Display;

use metrics::{Key, Label, Level, Metadata, Recorder};
use metrics_exporter_prometheus::formatting::{
    write_help_line, write_metric_line, write_type_line,
};
use metrics_exporter_prometheus::{LabelSet, PrometheusBuilder};

use crate::exporter::catalog::{Kind, Metric};
use crate::exporter::series::{Histogram, Series, Value};
use larder_base::sort::ColdSort;

/// The origin of a series, which Prometheus's recorder ignores.
const METADATA: Metadata<'static> = Metadata::new(module_path!(), Level::INFO, None);

/// The page with these metrics, ordered by name and labels.
pub(crate) fn render<'a>(metrics: impl IntoIterator<Item = (&'a Metric, Vec<Series>)>) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    let mut texts = Vec::new();
    for (metric, mut all) in metrics {
        match metric.kind {
            Kind::Counter => {
                recorder.describe_counter(metric.name.into(), None, metric.help.into())
            }
            Kind::Gauge => recorder.describe_gauge(metric.name.into(), None, metric.help.into()),
            Kind::Histogram => all.sort_unstable_by(|left, right| left.labels.cmp(&right.labels)),
        }

        let mut histograms = String::new();
        for series in &all {
            let key = key(metric, &series.labels);
            match series.value {
                Value::Integer(count) if metric.kind == Kind::Counter => {
                    recorder.register_counter(&key, &METADATA).absolute(count);
                }
                Value::Integer(number) => {
                    recorder.register_gauge(&key, &METADATA).set(number as f64)
                }
                Value::Float(number) => recorder.register_gauge(&key, &METADATA).set(number),
                Value::Histogram(ref histogram) => {
                    write_histogram(&mut histograms, &key, histogram)
                }
            }
        }

        // The recorder describes only the metrics of which it has a series.
        if metric.kind == Kind::Histogram || all.is_empty() {
            texts.push(description(metric) + &histograms);
        }
    }

    // The recorder's counters are integers, so one of seconds is a gauge to it. Only counters are
    // named `_total`.
    let recorded = recorder
        .handle()
        .render()
        .replace("_total gauge\n", "_total counter\n");
    // The recorder's order changes with each scrape, so its text is sorted here. It writes an empty
    // line after each metric.
    texts.extend(recorded.split_terminator("\n\n").map(with_sorted_lines));
    texts.cold_sort();
    texts.concat()
}

fn key(metric: &Metric, values: &[String]) -> Key {
    debug_assert_eq!(metric.labels.len(), values.len(), "{}", metric.name);
    let mut labels = Vec::new();
    for (name, value) in metric.labels.iter().zip(values) {
        // The library takes a backslash before a quote or another backslash for an escape, and
        // would drop it.
        labels.push(Label::new(*name, value.replace('\\', "\\\\")));
    }
    Key::from_parts(metric.name, labels)
}

fn description(metric: &Metric) -> String {
    let mut text = String::new();
    write_help_line(&mut text, metric.name, None, None, metric.help);
    write_type_line(&mut text, metric.name, None, None, metric.kind.name());
    text
}

fn write_histogram(text: &mut String, key: &Key, histogram: &Histogram) {
    let name = key.name();
    let labels = LabelSet::from_key_and_global(key, &Default::default());
    let mut write_line = |suffix, bound: Option<&dyn Display>, value: &dyn Display| {
        let bound = bound.map(|bound| ("le", bound));
        write_metric_line(text, name, Some(suffix), &labels, bound, value, None);
    };
    for (bound, below) in &histogram.buckets {
        write_line("bucket", Some(bound), below);
    }
    write_line("bucket", Some(&"+Inf"), &histogram.count);

    write_line("sum", None, &histogram.sum);
    write_line("count", None, &histogram.count);
}

/// Sorts the lines of one metric. `# HELP` and `# TYPE` sort before every name.
fn with_sorted_lines(text: &str) -> String {
    let mut lines: Vec<&str> = text.split('\n').collect();
    lines.cold_sort();
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::render;
    use crate::exporter::catalog::METRICS;
    use crate::exporter::series::{self, IntoSeries, Series, Value, by_label};
    use larder_hub::stats::histogram::{Distribution, Histogram};

    /// The lines of these series, without help and type.
    fn lines(name: &str, series: Vec<Series>) -> Vec<String> {
        let page = render([(
            METRICS
                .iter()
                .find(|metric| metric.name == name)
                .expect("a row"),
            series,
        )]);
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
        let lines = lines(
            "larder_command_duration_seconds",
            by_label([("client|list", &durations)]),
        );
        for line in [
            "larder_command_duration_seconds_bucket{command=\"client|list\",le=\"0.000001\"} 1",
            "larder_command_duration_seconds_bucket{command=\"client|list\",le=\"0.000004\"} 2",
            "larder_command_duration_seconds_bucket{command=\"client|list\",le=\"1.048576\"} 2",
            "larder_command_duration_seconds_bucket{command=\"client|list\",le=\"4.194304\"} 3",
            "larder_command_duration_seconds_bucket{command=\"client|list\",le=\"+Inf\"} 3",
            "larder_command_duration_seconds_sum{command=\"client|list\"} 3.0000035",
            "larder_command_duration_seconds_count{command=\"client|list\"} 3",
        ] {
            assert!(
                lines.iter().any(|known| known == line),
                "{line} not in {lines:?}"
            );
        }
    }

    #[test]
    fn the_cost_of_a_histogram_does_not_depend_on_its_count() {
        let histogram = series::Histogram {
            buckets: vec![(1.0, u64::MAX)],
            count: u64::MAX,
            sum: 0.5,
        };
        let lines = lines(
            "larder_cluster_migration_pause_seconds",
            Value::Histogram(histogram).into_series(),
        );
        assert_eq!(
            lines[3],
            format!("larder_cluster_migration_pause_seconds_count {}", u64::MAX)
        );
    }

    #[test]
    fn series_are_sorted_by_label() {
        assert_eq!(
            lines("larder_database_keys", by_label([(2, 1.0), (1, 2.0)])),
            [
                "larder_database_keys{db=\"1\"} 2",
                "larder_database_keys{db=\"2\"} 1"
            ]
        );
        assert_eq!(
            lines(
                "larder_commands_total",
                by_label([("set", 1u64), ("get", 2)])
            ),
            [
                "larder_commands_total{command=\"get\"} 2",
                "larder_commands_total{command=\"set\"} 1"
            ]
        );
    }

    #[test]
    fn label_values_are_escaped() {
        assert_eq!(
            lines(
                "larder_node_info",
                by_label([("a\"b\\c\\\"d\\\\e\\\n", 0.25)])
            ),
            [r#"larder_node_info{node="a\"b\\c\\\"d\\\\e\\\n"} 0.25"#]
        );
    }
}
