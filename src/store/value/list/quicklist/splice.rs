//! Changes of a quicklist, for a copy that only Redis's commands on lists can edit.
//!
//! Those are fast at both ends. So new chunks at the front are sent from the inside out, and a copy
//! that differs much in its middle is cut off there.

use std::ops::Range;

use super::edit::{CopyState, KeptRange};
use super::{ListChunk, QuickList};
use crate::value::dirty_elements::TrackerId;

/// Most elements that a splice replaces in the middle. Each takes a command.
const REPLACED_MAX: usize = 8192;
/// Most elements that a splice adds in the middle. Redis searches the list for each of them.
const INSERTED_MAX: usize = 16;

/// Replaces some elements of a list. In its middle, at least one is removed.
#[derive(Debug, PartialEq, Eq)]
pub struct Splice {
    /// Length of the list before the splice.
    pub len: usize,
    pub removed: Range<usize>,
    pub added: Vec<Vec<u8>>,
}

/// The first difference between a list and its copy.
struct Gap {
    /// Number of kept ranges before it.
    place: usize,
    /// The chunks that the copy lacks.
    chunks: Range<usize>,
    /// The elements that the copy has instead.
    outdated: Range<usize>,
}

impl CopyState {
    /// `None` if the copy equals the list, which has this number of chunks.
    fn first_gap(&self, chunk_count: usize) -> Option<Gap> {
        let mut chunk = 0;
        let mut element = 0;
        for place in 0..=self.kept.len() {
            let next = self.kept.get(place);
            let gap = Gap {
                place,
                chunks: chunk..next.map_or(chunk_count, |next| next.chunks.start),
                outdated: element..next.map_or(self.len, |next| next.first),
            };
            if !gap.chunks.is_empty() || !gap.outdated.is_empty() {
                return Some(gap);
            }

            let next = next?;
            chunk = next.chunks.end;
            element = next.first + next.elements;
        }
        None
    }

    /// Notes that the copy has replaced the elements of a gap with those of its chunks.
    fn fill(&mut self, gap: Gap, elements: usize) {
        self.len = self.len - gap.outdated.len() + elements;
        for later in &mut self.kept[gap.place..] {
            later.first = later.first - gap.outdated.len() + elements;
        }

        if elements > 0 {
            let filled = KeptRange {
                chunks: gap.chunks,
                first: gap.outdated.start,
                elements,
            };
            self.kept.insert(gap.place, filled);
        }

        self.kept.dedup_by(|next, last| {
            let is_adjacent =
                last.chunks.end == next.chunks.start && last.first + last.elements == next.first;
            if is_adjacent {
                last.chunks.end = next.chunks.end;
                last.elements += next.elements;
            }
            is_adjacent
        });
    }
}

/// The number of chunks that begin within `bytes`.
fn count_within<'a>(chunks: impl Iterator<Item = &'a ListChunk>, bytes: usize) -> usize {
    let starts = chunks.scan(0, |end, chunk| {
        *end += chunk.plain_len();
        Some(*end - chunk.plain_len())
    });
    starts.take_while(|start| *start < bytes).count()
}

impl QuickList {
    /// Notes that the copy of a tracker is empty.
    pub(crate) fn clear_copy(&mut self, id: TrackerId) {
        if let Some(copy) = self.trackers.get_mut(id) {
            *copy = CopyState::default();
        }
    }

    /// Takes the next splice for the copy of a tracker, with about `bytes` of elements at most.
    /// `None` if the copy equals the list, or if the tracker does not track it.
    pub(crate) fn take_splice(&mut self, id: TrackerId, bytes: usize) -> Option<Splice> {
        let copy = self.trackers.get_mut(id)?;
        let mut gap = copy.first_gap(self.chunks.len())?;
        let lacking = self.chunks.range(gap.chunks.clone());

        let is_at_back = gap.place == copy.kept.len();
        if !is_at_back && gap.place == 0 {
            gap.chunks.start = gap.chunks.end - count_within(lacking.rev(), bytes);
        } else {
            let replaced = gap.outdated.len();
            let is_small = (1..=REPLACED_MAX).contains(&replaced)
                && count_within(lacking.clone(), bytes) == lacking.len()
                && lacking.map(ListChunk::count).sum::<usize>() <= replaced + INSERTED_MAX;
            if is_at_back || !is_small {
                copy.kept.truncate(gap.place);
                gap.outdated.end = copy.len;
                let rest = self.chunks.range(gap.chunks.start..);
                gap.chunks.end = gap.chunks.start + count_within(rest, bytes);
            }
        }

        let chunks = self.chunks.range(gap.chunks.clone());
        let elements = chunks.flat_map(|chunk| chunk.as_ref(&self.compressed).elements());
        let splice = Splice {
            len: copy.len,
            removed: gap.outdated.clone(),
            added: elements.map(|element| element.to_vec()).collect(),
        };
        copy.fill(gap, splice.added.len());
        Some(splice)
    }
}
