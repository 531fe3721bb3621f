//! Finds the changesets that a replica must have applied, or else lags so much that SETs of new
//! keys wait for it.
//!
//! Only the clock of the primary matters, so a replica that sends no acknowledgement lags, too.

use std::collections::VecDeque;
use std::time::Duration;

use larder_base::clock::MonoTime;
use larder_store::replication::changeset::ChangesetNumber;

/// Age of a change that a replica lacks, from which SETs of new keys wait.
const LAG_MAX: Duration = Duration::from_millis(100);
/// Shortest time between two samples.
const SAMPLE: Duration = Duration::from_millis(5);

/// The last sealed changeset of each shard at recent times, oldest first.
#[derive(Debug, Default)]
pub(crate) struct SealHistory(VecDeque<Sample>);

#[derive(Debug)]
struct Sample {
    taken_at: MonoTime,
    changesets: Vec<ChangesetNumber>,
}

impl SealHistory {
    /// Takes a sample. `first_unsealed` has the next changeset of each shard.
    pub(crate) fn record(&mut self, first_unsealed: &[ChangesetNumber], now: MonoTime) {
        let changesets = || first_unsealed.iter().map(|end| end.previous());
        let is_outdated = |last: &Sample| {
            now >= last.taken_at + SAMPLE && !changesets().eq(last.changesets.iter().copied())
        };
        if self.0.back().is_none_or(is_outdated) {
            self.0.push_back(Sample {
                taken_at: now,
                changesets: changesets().collect(),
            });
        }
        while self.0.get(1).is_some_and(|next| next.is_due(now)) {
            self.0.pop_front();
        }
    }

    /// For each shard the last changeset that was sealed `LAG_MAX` ago; empty if there is no
    /// such sample.
    pub(crate) fn due_changesets(&self, now: MonoTime) -> &[ChangesetNumber] {
        self.0
            .front()
            .filter(|first| first.is_due(now))
            .map_or(&[], |first| &first.changesets)
    }
}

impl Sample {
    fn is_due(&self, now: MonoTime) -> bool {
        now >= self.taken_at + LAG_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::{ChangesetNumber, LAG_MAX, SAMPLE, SealHistory};
    use larder_base::clock::{MonoTime, millis};

    #[test]
    fn changesets_are_due_after_the_longest_lag() {
        let mut history = SealHistory::default();
        let steps = millis(LAG_MAX) / millis(SAMPLE);
        for changeset in 0..10 * steps {
            let now = MonoTime::ZERO + SAMPLE * changeset as u32;
            history.record(&[ChangesetNumber(changeset + 1)], now);
            assert_eq!(
                history.due_changesets(now),
                changeset.checked_sub(steps).map(ChangesetNumber).as_slice()
            );
            assert!(history.0.len() as u64 <= steps + 1);
        }
    }
}
