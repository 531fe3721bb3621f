//! Finds the blocks that a replica must have applied, or else lags so much that plain writes wait for it.
//!
//! Only the clock of the primary matters, so a replica that sends no acknowledgement lags, too.

use std::collections::VecDeque;

/// Age of a change that a replica lacks, from which plain writes wait.
const LAG_MAX_MS: u64 = 100;
/// Shortest time between two samples.
const SAMPLE_MS: u64 = 5;

/// The last sealed block of each shard at recent times, oldest first.
#[derive(Debug, Default)]
pub(crate) struct SealHistory(VecDeque<Sample>);

#[derive(Debug)]
struct Sample {
    /// On the monotonic clock.
    taken_ns: u64,
    blocks: Vec<u64>,
}

impl SealHistory {
    /// Takes a sample. `sealed` has the next block of each shard.
    pub(crate) fn record(&mut self, sealed: &[u64], now_ns: u64) {
        let blocks = || sealed.iter().map(|end| end.saturating_sub(1));
        let is_outdated = |last: &Sample| {
            now_ns >= last.taken_ns + SAMPLE_MS * 1_000_000 && !blocks().eq(last.blocks.iter().copied())
        };
        if self.0.back().is_none_or(is_outdated) {
            self.0.push_back(Sample { taken_ns: now_ns, blocks: blocks().collect() });
        }
        while self.0.get(1).is_some_and(|next| next.is_due(now_ns)) {
            self.0.pop_front();
        }
    }

    /// For each shard the last block that was sealed `LAG_MAX_MS` ago; empty if there is no such sample.
    pub(crate) fn due_blocks(&self, now_ns: u64) -> &[u64] {
        self.0.front().filter(|first| first.is_due(now_ns)).map_or(&[], |first| &first.blocks)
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
    fn blocks_are_due_after_the_longest_lag() {
        let mut history = SealHistory::default();
        let steps = LAG_MAX_MS / SAMPLE_MS;
        for block in 0..10 * steps {
            let now_ns = block * SAMPLE_MS * 1_000_000;
            history.record(&[block + 1], now_ns);
            assert_eq!(history.due_blocks(now_ns), block.checked_sub(steps).as_slice());
            assert!(history.0.len() as u64 <= steps + 1);
        }
    }
}
