//! Writer of Prometheus's text format, for histograms counted elsewhere and counters with fractions. The metrics
//! crate accepts neither.

use crate::catalog::Metric;
use crate::histogram::Distribution;
use std::fmt::Write;

/// Bucket bounds of duration histograms, as powers of two of a microsecond: each one up to 1 s, then 4 s and 17 s.
const POWERS: [u32; 23] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 22, 24];

/// The numbers of one series of a histogram.
#[derive(Clone, Copy, Debug)]
pub struct HistogramSeries<'a> {
    /// Ascending bounds, each with the number of values up to it.
    pub buckets: &'a [(f64, u64)],
    pub count: u64,
    pub sum: f64,
}

/// A page under construction.
#[derive(Debug, Default)]
pub struct TextPage {
    text: String,
}

impl TextPage {
    /// Continues an existing page.
    pub fn after(text: String) -> Self {
        Self { text }
    }

    pub fn finish(self) -> String {
        self.text
    }

    /// Starts a metric family; its series must follow directly.
    pub fn family(&mut self, metric: &Metric) {
        self.line(format_args!("# HELP {} {}", metric.name, metric.help));
        self.line(format_args!("# TYPE {} {}", metric.name, metric.kind.name()));
    }

    /// Writes a series of a counter or gauge. `values` are the label values, in the family's order.
    pub fn number(&mut self, metric: &Metric, values: &[&str], number: f64) {
        let labels = labels(metric, values, None);
        self.line(format_args!("{}{labels} {number}", metric.name));
    }

    /// Writes a series of a duration histogram.
    pub fn durations(&mut self, metric: &Metric, values: &[&str], durations: &Distribution) {
        let buckets = POWERS.map(|power| ((1u64 << power) as f64 / 1e6, durations.count_below_power(power)));
        let series = HistogramSeries {
            buckets: &buckets,
            count: durations.count(),
            sum: durations.sum_ns as f64 / 1e9,
        };
        self.histogram(metric, values, series);
    }

    /// Writes a series of any histogram.
    pub fn histogram(&mut self, metric: &Metric, values: &[&str], series: HistogramSeries<'_>) {
        let HistogramSeries { buckets, count, sum } = series;
        for (bound, below) in buckets {
            let labels = labels(metric, values, Some(&bound.to_string()));
            self.line(format_args!("{}_bucket{labels} {below}", metric.name));
        }
        let all = labels(metric, values, Some("+Inf"));
        self.line(format_args!("{}_bucket{all} {count}", metric.name));
        let labels = labels(metric, values, None);
        self.line(format_args!("{}_sum{labels} {sum}", metric.name));
        self.line(format_args!("{}_count{labels} {count}", metric.name));
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        let _ = self.text.write_fmt(line);
        self.text.push('\n');
    }
}

/// `page` with its families sorted by name, and series of counters and gauges by label.
///
/// Numeric labels sort as numbers, so database 10 follows 9. Histogram buckets keep their order, as the format
/// requires.
pub fn sorted(page: &str) -> String {
    let mut families: Vec<Vec<&str>> = Vec::new();
    for line in page.lines().filter(|line| !line.is_empty()) {
        match families.last_mut() {
            Some(family) if !line.starts_with("# HELP ") => family.push(line),
            _ => families.push(vec![line]),
        }
    }
    families.sort_unstable_by_key(|family| family[0]);
    for family in &mut families {
        let head = family.iter().take_while(|line| line.starts_with('#')).count();
        if !family[..head].iter().any(|line| line.ends_with(" histogram")) {
            family[head..].sort_unstable_by_key(|line| {
                let value = line.split('"').nth(1).unwrap_or_default();
                (value.parse::<u64>().ok(), value)
            });
        }
    }
    families.concat().into_iter().flat_map(|line| [line, "\n"]).collect()
}

fn labels(metric: &Metric, values: &[&str], bound: Option<&str>) -> String {
    let own = metric.labels.iter().copied().zip(values.iter().copied());
    let pairs: Vec<String> = own
        .chain(bound.map(|bound| ("le", bound)))
        .map(|(label, value)| format!("{label}=\"{}\"", escaped(value)))
        .collect();
    if pairs.is_empty() { String::new() } else { format!("{{{}}}", pairs.join(",")) }
}

fn escaped(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::{TextPage, sorted};
    use crate::catalog::{COMMAND_DURATION, WORKER_BUSY};
    use crate::histogram::{Distribution, Histogram};

    #[test]
    fn a_histogram_is_cumulative_and_ends_with_all() {
        let histogram = Histogram::default();
        for ns in [500, 3_000, 3_000_000_000] {
            histogram.record(ns);
        }
        let mut durations = Distribution::default();
        histogram.add_to(&mut durations);
        let mut page = TextPage::default();
        page.family(&COMMAND_DURATION);
        page.durations(&COMMAND_DURATION, &["client|list"], &durations);
        let text = page.finish();
        for line in [
            "# TYPE larder_command_duration_seconds histogram",
            "larder_command_duration_seconds_bucket{command=\"client|list\",le=\"0.000001\"} 1",
            "larder_command_duration_seconds_bucket{command=\"client|list\",le=\"0.000004\"} 2",
            "larder_command_duration_seconds_bucket{command=\"client|list\",le=\"1.048576\"} 2",
            "larder_command_duration_seconds_bucket{command=\"client|list\",le=\"4.194304\"} 3",
            "larder_command_duration_seconds_bucket{command=\"client|list\",le=\"+Inf\"} 3",
            "larder_command_duration_seconds_sum{command=\"client|list\"} 3.0000035",
            "larder_command_duration_seconds_count{command=\"client|list\"} 3",
        ] {
            assert!(text.lines().any(|known| known == line), "{line} not in\n{text}");
        }
    }

    #[test]
    fn families_are_sorted_by_name_and_their_series_by_label() {
        let page = "# HELP b B.\n# TYPE b gauge\nb{n=\"10\"} 1\nb{n=\"9\"} 2\n\n# HELP a A.\n# TYPE a histogram\n\
                    a{le=\"2\"} 1\na{le=\"+Inf\"} 1\n# HELP aa C.\n# TYPE aa counter\naa{c=\"set\"} 1\naa{c=\"get\"} 1\n";
        let expected = "# HELP a A.\n# TYPE a histogram\na{le=\"2\"} 1\na{le=\"+Inf\"} 1\n# HELP aa C.\n# TYPE aa counter\n\
                        aa{c=\"get\"} 1\naa{c=\"set\"} 1\n# HELP b B.\n# TYPE b gauge\nb{n=\"9\"} 2\nb{n=\"10\"} 1\n";
        assert_eq!(sorted(page), expected);
    }

    #[test]
    fn label_values_are_escaped() {
        let mut page = TextPage::default();
        page.number(&WORKER_BUSY, &["a\"b\\c\n"], 0.25);
        assert_eq!(page.finish(), "larder_worker_busy_seconds_total{worker=\"a\\\"b\\\\c\\n\"} 0.25\n");
    }
}
