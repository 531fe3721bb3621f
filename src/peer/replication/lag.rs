//! Finds the changesets that a replica must have applied, or else lags so much that SETs of new
//! keys wait for it.
//!
//! Only the clock of the primary matters, so a replica that sends no acknowledgement lags, too.

use std::collections::VecDeque;

/// Age of a change that a replica lacks, from which SETs of new keys wait.
const LAG_MAX_MS: u64 = 100;
/// Shortest time between two samples.
const SAMPLE_MS: u64 = 5;

/// The last sealed changeset of each shard at recent times, oldest first.
#[derive(Debug, Default)]
pub(crate) struct SealHistory(VecDeque<Sample>);

#[derive(Debug)]
struct Sample {
    /// On the monotonic clock.
    taken_ns: u64,
    changesets: Vec<u64>,
}

impl SealHistory {
    /// Takes a sample. `sealed` has the next changeset of each shard.
    pub(crate) fn record(&mut self, sealed: &[u64], now_ns: u64) {
        let changesets = || sealed.iter().map(|end| end.saturating_sub(1));
        let is_outdated = |last: &Sample| {
            now_ns >= last.taken_ns + SAMPLE_MS * 1_000_000
                && !changesets().eq(last.changesets.iter().copied())
        };
        if self.0.back().is_none_or(is_outdated) {
            self.0.push_back(Sample {
                taken_ns: now_ns,
                changesets: changesets().collect(),
            });
        }
        while self.0.get(1).is_some_and(|next| next.is_due(now_ns)) {
            self.0.pop_front();
        }
    }

    /// For each shard the last changeset that was sealed `LAG_MAX_MS` ago; empty if there is no
    /// such sample.
    pub(crate) fn due_changesets(&self, now_ns: u64) -> &[u64] {
        self.0
            .front()
            .filter(|first| first.is_due(now_ns))
            .map_or(&[], |first| &first.changesets)
    }
}

impl Sample {
    fn is_due(&self, now_ns: u64) -> bool {
        now_ns >= self.taken_ns + LAG_MAX_MS * 1_000_000
    }
}

#[cfg(test)]
mod tests {
    use super::{LAG_MAX_MS, SAMPLE_MS, SealHistory};

    #[test]
    fn changesets_are_due_after_the_longest_lag() {
        let mut history = SealHistory::default();
        let steps = LAG_MAX_MS / SAMPLE_MS;
        for changeset in 0..10 * steps {
            let now_ns = changeset * SAMPLE_MS * 1_000_000;
            history.record(&[changeset + 1], now_ns);
            assert_eq!(
                history.due_changesets(now_ns),
                changeset.checked_sub(steps).as_slice()
            );
            assert!(history.0.len() as u64 <= steps + 1);
        }
    }
}
