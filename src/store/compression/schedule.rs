//! Decides when to train, from the values that were written since the last training.
//!
//! Amounts are measured in *fillings*: writes whose stored bytes add up to the used memory. The
//! writes are divided into *windows* of an eighth of a filling. If a window differs much from the
//! one before, the values have *drifted*.

/// Windows in a filling.
const WINDOWS: u64 = 8;
/// Two windows differ if one of their measures does so by this factor.
const DRIFT_FACTOR: f64 = 1.125;
/// Least time before a training that has no particular reason.
const ROUTINE_PAUSE_MS: u64 = 60_000;
/// Least time before a training for other values. It doubles with each drift that brings no better
/// dictionary, up to the routine pause.
const PAUSE_MIN_MS: u64 = 250;

/// Sums over the written values that may be compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Written {
    pub(super) values: u64,
    /// Those of them that do not look like text.
    pub(super) binary_values: u64,
    pub(super) plain_bytes: u64,
    pub(super) stored_bytes: u64,
}

impl Written {
    #[inline]
    pub(super) fn add_value(&mut self, plain_bytes: usize, stored_bytes: usize, is_binary: bool) {
        self.values += 1;
        self.binary_values += u64::from(is_binary);
        self.plain_bytes += plain_bytes as u64;
        self.stored_bytes += stored_bytes as u64;
    }

    /// The ratio, the mean length, and 1 plus the share of binary values. A change of the
    /// application changes one of them.
    fn measures(self) -> [f64; 3] {
        let quotient = |dividend: u64, divisor: u64| dividend as f64 / divisor.max(1) as f64;
        [
            quotient(self.plain_bytes, self.stored_bytes),
            quotient(self.plain_bytes, self.values),
            1.0 + quotient(self.binary_values, self.values),
        ]
    }

    fn differs_from(self, other: Self) -> bool {
        let mut pairs = self.measures().into_iter().zip(other.measures());
        pairs.any(|(own, other)| own.max(other) > own.min(other) * DRIFT_FACTOR)
    }

    pub(super) fn add(&mut self, other: Self) {
        self.values += other.values;
        self.binary_values += other.binary_values;
        self.plain_bytes += other.plain_bytes;
        self.stored_bytes += other.stored_bytes;
    }
}

/// The result of a training.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Adopted,
    /// The training has failed, or its dictionary is no better.
    Rejected,
    TooFewValues,
}

/// The state of the decision; see the module.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// The Unix time of the last training; `None` before the first.
    trained_ms: Option<u64>,
    /// The writes since the last training, and those of them in the present window.
    written: Written,
    window: Written,
    /// The last window with the present dictionary.
    last_window: Option<Written>,
    has_drifted: bool,
    /// The last sample may have had few of the newest kind of values, so another training follows
    /// after half a filling.
    has_follow_up: bool,
    /// Drifts in a row that brought no better dictionary.
    false_drifts: u32,
    /// The used memory above which a training that had too few values is repeated.
    retry_bytes: Option<u64>,
    /// The plain size of the data at the last training; `None` if that has failed.
    sampled_bytes: Option<u64>,
}

impl Schedule {
    /// Counts further writes of a keyspace with `used_bytes`.
    pub(super) fn add(&mut self, written: Written, used_bytes: u64) {
        self.written.add(written);
        self.window.add(written);
        if self.window.stored_bytes > used_bytes / WINDOWS {
            let window = std::mem::take(&mut self.window);
            self.has_drifted |= self
                .last_window
                .replace(window)
                .is_some_and(|last| last.differs_from(window));
        }
    }

    /// Whether the dictionary is missing or outdated, as far as the writes show.
    pub(super) fn is_needed(&self, used_bytes: u64) -> bool {
        self.trained_ms.is_none()
            || self.has_drifted
            || self.has_grown(used_bytes)
            || self.has_follow_up && self.written.stored_bytes > used_bytes / 2
    }

    /// Notes the plain size of the data that the last training has seen.
    pub(super) fn set_sampled_bytes(&mut self, plain_bytes: u64) {
        self.sampled_bytes = Some(plain_bytes);
    }

    /// Whether that size has changed by a window since. This also shows values that the
    /// dictionary cannot shrink at all, of which few are tried and counted.
    pub(super) fn has_unsampled(&self, plain_bytes: u64, used_bytes: u64) -> bool {
        self.sampled_bytes
            .is_some_and(|sampled| plain_bytes.abs_diff(sampled) > used_bytes / WINDOWS)
    }

    fn has_grown(&self, used_bytes: u64) -> bool {
        self.retry_bytes.is_some_and(|bytes| used_bytes > bytes)
    }

    /// Whether a training should begin in the background.
    pub(super) fn is_due(&self, used_bytes: u64, now_ms: u64) -> bool {
        let Some(trained_ms) = self.trained_ms else {
            return true;
        };
        // This needs no pause, because the memory can grow by a window only a few dozen times.
        if self.has_grown(used_bytes) {
            return true;
        }
        let passed_ms = now_ms.abs_diff(trained_ms);
        if passed_ms >= ROUTINE_PAUSE_MS {
            // Values can become fit for compression without a write, as when the last field TTL of
            // a hash ends.
            return self.is_needed(used_bytes)
                || self.retry_bytes.is_some()
                || self.written.stored_bytes > used_bytes;
        }
        self.is_needed(used_bytes) && passed_ms >= PAUSE_MIN_MS << self.false_drifts.min(u8::BITS)
    }

    /// Asks for another training when the memory has grown by a window from `used_bytes`. The last
    /// one found too few values, but clients may have written enough while it ran.
    pub(super) fn retry_after_growth(&mut self, used_bytes: u64) {
        self.retry_bytes = Some(used_bytes + used_bytes / WINDOWS);
    }

    /// Asks for another training, because the writes since the last one were not counted.
    pub(super) fn assume_drift(&mut self) {
        self.has_drifted = true;
    }

    /// Begins with the dictionary of an earlier process, so that only later changes of the values
    /// cause a training.
    pub(super) fn resume(&mut self, now_ms: u64) {
        *self = Self {
            trained_ms: Some(now_ms),
            sampled_bytes: Some(0),
            ..Self::default()
        };
    }

    /// Notes the end of a training that began at about `now_ms`.
    pub(super) fn finish(&mut self, outcome: Outcome, now_ms: u64) {
        let is_adopted = outcome == Outcome::Adopted;
        *self = Self {
            trained_ms: Some(now_ms),
            last_window: match outcome {
                Outcome::Adopted => None,
                Outcome::Rejected => self.last_window,
                // Any window differs from an empty one.
                Outcome::TooFewValues => Some(Written::default()),
            },
            has_follow_up: is_adopted || self.has_drifted,
            false_drifts: match (is_adopted, self.has_drifted) {
                (false, true) => self.false_drifts.saturating_add(1),
                (false, false) => self.false_drifts.saturating_sub(1),
                (true, _) => 0,
            },
            ..Self::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::{Outcome, ROUTINE_PAUSE_MS, Schedule, WINDOWS, Written};

    const USED_BYTES: u64 = 8000;

    /// Writes one window in each second, trains when the schedule says so, and returns the seconds
    /// of the trainings.
    fn trainings(
        seconds: u64,
        plain_bytes: impl Fn(u64) -> u64,
        is_adopted: impl Fn(u64) -> bool,
    ) -> Vec<u64> {
        let mut schedule = Schedule::default();
        let mut due = Vec::new();
        for second in 0..seconds {
            let stored_bytes = USED_BYTES / WINDOWS + 1;
            let written = Written {
                values: 10,
                binary_values: 0,
                plain_bytes: plain_bytes(second),
                stored_bytes,
            };
            schedule.add(written, USED_BYTES);
            if schedule.is_due(USED_BYTES, second * 1000) {
                let outcome = if is_adopted(second) {
                    Outcome::Adopted
                } else {
                    Outcome::Rejected
                };
                schedule.finish(outcome, second * 1000);
                due.push(second);
            }
        }
        due
    }

    #[test]
    fn steady_writes_cause_one_training_a_minute() {
        let minute = ROUTINE_PAUSE_MS / 1000;
        assert_eq!(
            trainings(150, |_| 4000, |second| second == 0),
            [0, 4, 4 + minute, 4 + 2 * minute]
        );
    }

    #[test]
    fn a_drift_causes_a_training_at_once_and_another_after_half_a_filling() {
        let plain_bytes = |second| if second < 20 { 4000 } else { 1300 };
        assert_eq!(
            trainings(50, plain_bytes, |second| second % 20 == 0),
            [0, 4, 20, 24]
        );
    }

    #[test]
    fn values_that_always_change_do_not_keep_a_core_busy() {
        let due = trainings(600, |second| 2000 + second % 2 * 2000, |second| second == 0);
        assert!(due.len() < 20, "{due:?}");
    }
}
