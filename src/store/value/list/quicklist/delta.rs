//! Incremental copies of a quicklist for slot migration: each delta sends only the chunks that changed.
//!
//! Each chunk remembers its position in the copy until it changes. A delta walks the chunks in order and says
//! which chunks of the copy to keep, skip or add. The copy drops all others. A delta carries a limited number of
//! new chunks; the copy is incomplete until a later delta has sent the rest.
//!
//! Invariants:
//! - Positions ascend along the list; `unchanged_chunks` is the number of chunks that have one.
//! - A delta applies only to the copy that received all deltas before it. Its header identifies both.

use std::collections::vec_deque::IntoIter;

use super::{ListChunk, QuickList};
use crate::value::dirty_elements::TrackerId;
use crate::value::list::quicklist::edit::ListEdit;
use crate::value::listpack::{Pack, PackBuf};

/// A delta may hold at least this many new bytes per chunk of the list. The cost of walking a long list then stays
/// in proportion to the data sent.
const NEW_BYTES_PER_CHUNK: usize = 8;

/// The trackers of a list; usually none, so that a change costs one branch. Cloning a list resets them.
#[derive(Debug, Default)]
pub(super) struct ListTrackers(pub(super) Option<Box<TrackerStates>>);

#[derive(Debug, Default)]
pub(super) struct TrackerStates {
    copy: CopyState,
    /// Changes for the replication log.
    pub(super) edit: Option<ListEdit>,
}

/// State of the tracked copy, at the source, or of the copy itself, at the target.
#[derive(Clone, Copy, Debug, Default)]
struct CopyState {
    tracker: Option<TrackerId>,
    /// Deltas created or applied so far.
    deltas: u64,
    /// Chunks in the copy after the last delta.
    copy_chunks: u32,
    /// Chunks in the copy that have not changed since.
    unchanged_chunks: u32,
}

impl Clone for ListTrackers {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// Order of a delta. The target rejects it if an earlier one is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeltaHeader {
    pub tracker: TrackerId,
    /// Number of deltas before this one.
    pub number: u64,
}

/// One instruction of a delta, which counts chunks, or of an edit, which counts elements.
#[derive(Clone, Copy, Debug)]
pub enum DeltaStep<'a> {
    /// Drop this much of the copy.
    Skip(usize),
    /// Keep this much of the copy.
    Keep(usize),
    Add(Pack<'a>),
}

impl CopyState {
    /// Whether this list is the copy.
    fn is_target(&self) -> bool {
        self.deltas > 0 && self.copy_chunks == 0
    }
}

impl TrackerStates {
    fn is_idle(&self) -> bool {
        self.copy.tracker.is_none() && self.edit.is_none()
    }
}

impl QuickList {
    /// Records that a chunk is about to change.
    #[inline]
    pub(super) fn mark_changed(&mut self, number: usize) {
        if self.trackers.0.is_some() {
            self.mark_tracked_chunk(number);
        }
    }

    /// Records that a chunk is about to be removed.
    #[inline]
    pub(super) fn mark_removed(&mut self, number: usize) {
        if self.trackers.0.is_some() && number < self.chunks.len() {
            self.mark_tracked_chunk(number);
            let edit = self.trackers.0.as_mut().and_then(|states| states.edit.as_mut());
            if let Some(edit) = edit {
                edit.remove(number);
            }
        }
    }

    /// Records that a chunk is about to be inserted.
    #[inline]
    pub(super) fn mark_inserted(&mut self, number: usize) {
        let Self { chunks, trackers, .. } = self;
        if let Some(edit) = trackers.0.as_mut().and_then(|states| states.edit.as_mut()) {
            edit.insert(chunks, number);
        }
    }

    #[cold]
    fn mark_tracked_chunk(&mut self, number: usize) {
        let Self { chunks, trackers, .. } = self;
        let Some(states) = &mut trackers.0 else { return };
        if let Some(edit) = &mut states.edit {
            edit.exclude(chunks, number);
        }
        if let Some(chunk) = chunks.get_mut(number)
            && std::mem::take(&mut chunk.copy_position) != 0
        {
            states.copy.unchanged_chunks = states.copy.unchanged_chunks.saturating_sub(1);
        }
        // An edited copy accepts no further deltas.
        if states.copy.is_target() {
            self.edit_copy_state(|_| CopyState::default());
        }
    }

    fn copy_state(&self) -> CopyState {
        self.trackers.0.as_ref().map_or_else(CopyState::default, |states| states.copy)
    }

    fn edit_copy_state(&mut self, edit: impl FnOnce(CopyState) -> CopyState) {
        let states = self.trackers.0.get_or_insert_default();
        states.copy = edit(states.copy);
        self.release_idle_trackers();
    }

    pub(super) fn release_idle_trackers(&mut self) {
        self.trackers.0.take_if(|states| states.is_idle());
    }

    /// Starts tracking for a new copy, which is empty. Ends tracking for the previous one.
    pub fn track_copy(&mut self) -> TrackerId {
        for chunk in &mut self.chunks {
            chunk.copy_position = 0;
        }
        let tracker = TrackerId::unique();
        self.edit_copy_state(|_| CopyState { tracker: Some(tracker), ..CopyState::default() });
        tracker
    }

    /// Stops tracking; the copy can no longer be updated.
    pub fn stop_tracking_copy(&mut self) {
        if self.trackers.0.is_some() {
            self.edit_copy_state(|_| CopyState::default());
        }
    }

    /// The tracker of the current copy, if there is one.
    pub fn copy_tracker(&self) -> Option<TrackerId> {
        self.copy_state().tracker
    }

    /// Number of chunks to add to or drop from the copy. `None` if `tracker` does not track this list.
    pub fn changed_chunks(&self, tracker: TrackerId) -> Option<usize> {
        let CopyState { tracker: current, copy_chunks, unchanged_chunks: unchanged, .. } = self.copy_state();
        let changed = self.chunks.len() - unchanged as usize + (copy_chunks - unchanged) as usize;
        (current == Some(tracker)).then_some(changed)
    }

    /// Creates the next delta and passes its steps to `visit`. New chunks take about `bytes`, or more for a very
    /// long list. Returns `None` if the list is not tracked.
    pub fn next_delta(&mut self, bytes: usize, mut visit: impl FnMut(DeltaStep<'_>)) -> Option<DeltaHeader> {
        let state = self.copy_state();
        let header = DeltaHeader { tracker: state.tracker?, number: state.deltas };
        let mut left = bytes.max(self.chunks.len() * NEW_BYTES_PER_CHUNK);
        let mut position = 0;
        let mut last_position = 0;
        let mut kept = 0;
        for chunk in &mut self.chunks {
            let is_known = chunk.copy_position != 0;
            if !is_known && left == 0 {
                continue;
            }
            let skipped = if is_known { chunk.copy_position - 1 - last_position } else { 0 };
            if kept > 0 && (skipped > 0 || !is_known) {
                visit(DeltaStep::Keep(std::mem::take(&mut kept)));
            }
            if is_known {
                if skipped > 0 {
                    visit(DeltaStep::Skip(skipped as usize));
                }
                last_position = chunk.copy_position;
                kept += 1;
            } else {
                let pack = chunk.pack.as_pack();
                left = left.saturating_sub(pack.bytes().len());
                visit(DeltaStep::Add(pack));
            }
            position += 1;
            chunk.copy_position = position;
        }
        if kept > 0 {
            visit(DeltaStep::Keep(kept));
        }
        self.edit_copy_state(|state| CopyState {
            deltas: header.number + 1,
            copy_chunks: position,
            unchanged_chunks: position,
            ..state
        });
        Some(header)
    }

    /// Starts applying a delta. Returns `None`, and changes nothing, if it is not the next one for this copy. The
    /// first delta replaces the whole list.
    pub fn begin_delta(&mut self, header: DeltaHeader) -> Option<DeltaApplier<'_>> {
        let state = self.copy_state();
        let is_next = state.tracker == Some(header.tracker) && state.deltas == header.number;
        if !is_next && header.number > 0 {
            return None;
        }
        let old = std::mem::take(self);
        self.edit_copy_state(|_| CopyState {
            tracker: Some(header.tracker),
            deltas: header.number + 1,
            ..CopyState::default()
        });
        let rest = if is_next { old.chunks } else { Default::default() };
        Some(DeltaApplier { rest: rest.into_iter(), copy: self })
    }
}

/// Applies a delta: moves chunks from the old copy to the new one.
#[derive(Debug)]
pub struct DeltaApplier<'q> {
    rest: IntoIter<ListChunk>,
    copy: &'q mut QuickList,
}

impl DeltaApplier<'_> {
    /// Drops the next `count` chunks of the old copy. Returns false if there are fewer.
    pub fn skip(&mut self, count: usize) -> bool {
        count == 0 || self.rest.nth(count - 1).is_some()
    }

    /// Keeps the next `count` chunks of the old copy. Returns false if there are fewer.
    pub fn keep(&mut self, count: usize) -> bool {
        if count > self.rest.len() {
            return false;
        }
        for chunk in self.rest.by_ref().take(count) {
            self.copy.put_chunk(usize::MAX, chunk);
        }
        true
    }

    pub fn add(&mut self, pack: PackBuf) {
        self.copy.push_chunk(pack);
    }
}
