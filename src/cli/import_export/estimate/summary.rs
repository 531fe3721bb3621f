//! From the measured keys to all keys of the source, by the estimator of Horvitz and Thompson, and
//! the table of the prefixes.

use std::collections::BTreeMap;

use anyhow::bail;

use super::scale::{Measured, Tally};
use crate::table::Table;
use larder_base::text::{count, counted, printable, size};
use larder_store::compression::STRING_BYTES_MAX;

/// With less data, the fixed memory of a server and its dictionary would decide the result.
const PLAIN_BYTES_MIN: u64 = 4 << 20;
/// The largest standard error of the total, and of a prefix with a row of its own, as parts of
/// their bytes.
const TOTAL_ERROR_MAX: f64 = 0.05;
const ROW_ERROR_MAX: f64 = 0.2;
/// A sample that explains less of the source's memory has missed large keys.
const EXPLAINED_SHARE_MIN: f64 = 0.85;
/// Keys that were not measured are mentioned if they may take more than this part of the estimate.
const UNMEASURED_SHARE_MAX: f64 = 0.1;
/// The least share of the memory for which a prefix is listed. A rare prefix may be private, such
/// as an email address.
const ROW_SHARE_MIN: f64 = 0.01;
const ROWS_MAX: usize = 15;
/// The width in characters of the bar of a prefix that takes all of the estimated memory.
const BAR_COLUMNS: f64 = 20.0;
pub(super) const LARGER_SAMPLE: &str = "raise --seconds, or name an RDB file";

/// The keys that were measured, and what they stand for.
pub(super) struct Sample {
    pub measured: Measured,
    /// For each stratum, the number of keys for which each measured one stands. It is infinite if
    /// there is none.
    pub weights: Vec<f64>,
    /// The memory of all data by the source's INFO; 0 if the sample cannot be compared with it.
    pub source_bytes: u64,
    /// The source is a cluster, whose SCAN returns all keys of a hash tag or none.
    pub is_by_slot: bool,
    /// Sentences on the limits of the result.
    pub notes: Vec<String>,
}

/// The estimates for some prefixes.
#[derive(Default)]
struct Row {
    title: String,
    keys: f64,
    source_bytes: f64,
    bytes: f64,
    unread_bytes: f64,
    long_bytes: f64,
    variance: f64,
}

impl Row {
    fn titled(title: &str) -> Self {
        Self {
            title: title.to_owned(),
            ..Self::default()
        }
    }

    fn of(tally: &Tally, weight: f64) -> Self {
        Self {
            title: String::new(),
            keys: weight * tally.keys as f64,
            source_bytes: weight * tally.source_bytes,
            bytes: weight * tally.bytes,
            unread_bytes: weight * tally.unread_bytes,
            long_bytes: weight * tally.long_bytes,
            variance: weight * (weight - 1.0) * tally.squared_bytes,
        }
    }

    fn add(&mut self, other: &Self) {
        self.keys += other.keys;
        self.source_bytes += other.source_bytes;
        self.bytes += other.bytes;
        self.unread_bytes += other.unread_bytes;
        self.long_bytes += other.long_bytes;
        self.variance += other.variance;
    }

    fn error(&self) -> f64 {
        self.variance.sqrt() / self.bytes
    }
}

impl Sample {
    /// The line on the keys that an import would leave out, if there are any.
    pub(super) fn skipped_line(&self) -> Option<String> {
        let skipped = &self.measured.skipped;
        (skipped.total() > 0)
            .then(|| format!("Of the keys that were read, an import would skip: {skipped}\n"))
    }

    /// The memory in all and by prefix.
    ///
    /// # Errors
    /// The sample is not fair.
    pub(super) fn summary(&self) -> anyhow::Result<String> {
        let mut rows = self.rows();
        let mut total = Row::default();
        for row in &rows {
            total.add(row);
        }
        self.check(&total)?;

        let dictionary = Row {
            bytes: self.measured.dictionary_bytes as f64,
            ..Row::titled("(dictionary)")
        };
        total.add(&dictionary);
        rows.push(dictionary);
        rows.retain(|row| row.bytes > 0.0);

        let keys = counted(total.keys.round() as u64, "key");
        let bound = if total.unread_bytes > UNMEASURED_SHARE_MAX * total.bytes {
            "at most "
        } else {
            ""
        };
        let mut text = format!(
            "Larder would need {bound}about {} for {keys}.",
            size(total.bytes as u64)
        );
        if total.source_bytes > 0.0 {
            let factor = total.source_bytes / total.bytes;
            text += &format!(
                " They take {} now, {factor:.1} times as much.",
                size(total.source_bytes as u64)
            );
        }

        let if_known = |number: f64, text: fn(u64) -> String| {
            if number > 0.0 {
                text(number.round() as u64)
            } else {
                String::new()
            }
        };
        let table = Table::new(&rows)
            .left("prefix", |row| row.title.clone())
            .right("keys", |row| if_known(row.keys, count))
            .right("now", |row| if_known(row.source_bytes, size))
            .right("in Larder", |row| if_known(row.bytes, size))
            .left("", |row| {
                "█".repeat((BAR_COLUMNS * row.bytes / total.bytes).round() as usize)
            });
        let measured = counted(
            self.measured.groups.values().map(|tally| tally.keys).sum(),
            "key",
        );
        text += &format!(
            "\n\n{}\nMeasured on {measured}, with compression. In the image, or started as redis-server, Larder needs `compression auto`.\n\
             In a cluster, each replica takes as much again.\n",
            table.text()
        );

        if total.long_bytes > 0.0 {
            text += &format!(
                "About {} of the estimate is in values of more than {}, which are too long to be compressed.\n",
                size(total.long_bytes as u64),
                size(STRING_BYTES_MAX as u64)
            );
        }
        let missed_bytes = self.source_bytes as f64 - total.source_bytes;
        if !self.is_whole() && missed_bytes > UNMEASURED_SHARE_MAX * total.bytes {
            text += &format!(
                "The sample may have missed large keys with about {}. To count them, {LARGER_SAMPLE}.\n",
                size(missed_bytes as u64)
            );
        }
        for note in &self.notes {
            text += &format!("{note}\n");
        }
        Ok(text)
    }

    fn is_whole(&self) -> bool {
        self.weights.iter().all(|weight| *weight <= 1.0)
    }

    fn check(&self, total: &Row) -> anyhow::Result<()> {
        let is_whole = self.is_whole();
        if self.measured.plain_bytes < PLAIN_BYTES_MIN {
            let next = if is_whole {
                "try again when the cache is warm"
            } else {
                LARGER_SAMPLE
            };
            bail!(
                "a fair sample needs {} of keys and values; {next}",
                size(PLAIN_BYTES_MIN)
            );
        }

        if self.weights.iter().any(|weight| weight.is_infinite()) {
            bail!("some databases were not sampled in time; {LARGER_SAMPLE}");
        }
        let misses_keys =
            !is_whole && total.source_bytes < EXPLAINED_SHARE_MIN * self.source_bytes as f64;
        if misses_keys || total.error() > TOTAL_ERROR_MAX {
            bail!(
                "a few large keys take much of it, and the sample has too few of them; {LARGER_SAMPLE}"
            );
        }
        Ok(())
    }

    /// The largest prefixes, and one row for all others.
    fn rows(&self) -> Vec<Row> {
        let mut prefixes = BTreeMap::new();
        let mut others = Row::titled("(others)");
        for (group, tally) in &self.measured.groups {
            let weight = self.weights[group.stratum];
            let is_random =
                |prefix: &&Vec<u8>| !(self.is_by_slot && weight > 1.0 && prefix.contains(&b'{'));
            let row = match group.prefix.as_ref().filter(is_random) {
                Some(prefix) => {
                    let title = if prefix.is_empty() {
                        "(no prefix)"
                    } else {
                        &printable(prefix)
                    };
                    prefixes.entry(prefix).or_insert_with(|| Row::titled(title))
                }
                None => &mut others,
            };
            row.add(&Row::of(tally, weight));
        }

        let mut candidates: Vec<Row> = prefixes.into_values().collect();
        candidates.sort_by(|left, right| right.bytes.total_cmp(&left.bytes));
        let all_bytes = others.bytes + candidates.iter().map(|row| row.bytes).sum::<f64>();
        let mut rows = Vec::new();
        for row in candidates {
            if rows.len() < ROWS_MAX
                && row.error() <= ROW_ERROR_MAX
                && row.bytes >= ROW_SHARE_MIN * all_bytes
            {
                rows.push(row);
            } else {
                others.add(&row);
            }
        }
        rows.push(others);
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::{Measured, Sample, Tally};
    use crate::import_export::estimate::scale::Group;

    /// A tenth of the keys of a source: 10,240 of 1 KB, and one of `large_bytes`. The source needs
    /// twice as much for each.
    fn sample(large_bytes: f64, source_bytes: u64) -> Sample {
        let mut measured = Measured {
            plain_bytes: 20 << 20,
            ..Measured::default()
        };
        for (prefix, keys, each_bytes) in [("{small}:", 10_240, 1024.0), ("large:", 1, large_bytes)]
        {
            let bytes = keys as f64 * each_bytes;
            let tally = Tally {
                keys,
                source_bytes: 2.0 * bytes,
                bytes,
                squared_bytes: bytes * each_bytes,
                unread_bytes: 0.0,
                long_bytes: 0.0,
            };
            measured.groups.insert(
                Group {
                    stratum: 0,
                    prefix: Some(prefix.into()),
                },
                tally,
            );
        }
        Sample {
            measured,
            weights: vec![10.0],
            source_bytes,
            is_by_slot: false,
            notes: Vec::new(),
        }
    }

    #[test]
    fn a_sample_stands_for_all_keys_unless_large_ones_decide() {
        let text = sample(1024.0, 200 << 20).summary().expect("a fair sample");
        assert!(
            text.contains("about 100 MB for 102,410 keys. They take 200 MB now, 2.0 times"),
            "{text}"
        );
        assert!(
            text.contains("{small}:") && !text.contains("large:"),
            "one key says nothing of its prefix"
        );
        let of_cluster = Sample {
            is_by_slot: true,
            ..sample(1024.0, 0)
        }
        .summary()
        .expect("a fair sample");
        assert!(
            !of_cluster.contains("{small}:"),
            "it has all keys of that hash tag, and not a tenth"
        );
        let with_gap = sample(1024.0, 220 << 20).summary().expect("a fair sample");
        assert!(
            with_gap.contains("missed large keys with about 20 MB") && !text.contains("missed"),
            "{with_gap}"
        );
        let whole = Sample {
            weights: vec![1.0],
            ..sample(1024.0, 0)
        }
        .summary()
        .expect("all keys");
        assert!(!whole.contains("large:"), "a tiny prefix may be private");
        assert!(
            sample(5e6, 0).summary().is_err(),
            "it has met a large key by chance"
        );
        assert!(
            sample(1024.0, 400 << 20).summary().is_err(),
            "it has missed the large keys"
        );
    }
}
