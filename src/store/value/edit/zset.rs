//! The edits of a sorted set.
//!
//! ```text
//! 1 add           member · score (8 bytes, little-endian)
//! 2 remove        member
//! 3 remove ranks  first rank · number of members
//! ```

use std::ops::Range;

use super::{Editable, Editor, Replay};
use crate::value::Thresholds;
use crate::value::rdb::{MalformedValue, RdbReader, require};
use crate::value::zset::{AddOptions, SortedSet, ZaddOutcome};

const ADD: u8 = 1;
const REMOVE: u8 = 2;
const REMOVE_RANKS: u8 = 3;

impl Editor<'_, SortedSet> {
    /// See [`SortedSet::add`].
    #[inline]
    pub fn add(
        &mut self,
        member: &[u8],
        score: f64,
        options: AddOptions,
        thresholds: &Thresholds,
    ) -> ZaddOutcome {
        let outcome = self.value.add(member, score, options, thresholds);
        if let ZaddOutcome::New(score) | ZaddOutcome::Updated(score) = outcome
            && let Some(record) = &mut self.record
        {
            record.put(ADD).put_text(member);
            record.bytes.extend(score.to_le_bytes());
        }
        outcome
    }

    /// See [`SortedSet::remove`].
    #[inline]
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let is_removed = self.value.remove(member);
        self.record_if(is_removed, |record| _ = record.put(REMOVE).put_text(member));
        is_removed
    }

    /// See [`SortedSet::remove_ranks`].
    pub fn remove_ranks(&mut self, span: Range<usize>) -> usize {
        let first = span.start;
        let count = self.value.remove_ranks(span);
        self.record_if(count > 0, |record| {
            record.count_work(count).put(REMOVE_RANKS);
            record.put_count(first).put_count(count);
        });
        count
    }
}

impl Editable for SortedSet {
    fn common_length(&self) -> Option<usize> {
        Some(self.len())
    }

    fn repeat(
        &mut self,
        operation: u8,
        reader: &mut RdbReader<'_>,
        replay: Replay<'_>,
    ) -> Result<(), MalformedValue> {
        match operation {
            ADD => {
                let member = reader.take_with_length()?;
                let score = f64::from_le_bytes(reader.array()?);
                require(!score.is_nan())?;
                self.add(member, score, AddOptions::default(), replay.thresholds);
                Ok(())
            }
            REMOVE => require(self.remove(reader.take_with_length()?)),
            REMOVE_RANKS => {
                let first = reader.length()?;
                let count = reader.length()?;
                require(self.remove_ranks(first..first.saturating_add(count)) == count)
            }
            _ => Err(MalformedValue),
        }
    }
}
