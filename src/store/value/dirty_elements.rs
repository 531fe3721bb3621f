//! Names of the elements that changed in a large collection since another node received it.
//!
//! Sets, hashes and sorted sets in their large form carry a [`DirtyElements`], and so do streams.
//! It is empty and costs one branch per change until
//! [`start_tracking`](DirtyElements::start_tracking). Lists track changes on their own
//! (`list/quicklist/edit.rs`).
//!
//! Only names are recorded; the sender looks up the current elements. A collection that is replaced
//! or copied is not tracked. A tracker also ends when its names exceed the bounds of `DirtyKeys`.
//! The collection is then sent as a whole.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::replication::dirty_keys::DirtyKeys;

/// The purpose of a tracker. A collection has at most one of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tracker {
    /// The replication log, until it seals its open changeset.
    Log,
    /// A migration or the first copy to a replica, until its end.
    Copy,
}

impl Tracker {
    pub const ALL: [Self; 2] = [Self::Log, Self::Copy];
}

/// Changed element names, one set for each tracker.
#[derive(Debug, Default)]
pub struct DirtyElements(Option<Box<[Option<TrackedNames>; Tracker::ALL.len()]>>);

#[derive(Debug)]
struct TrackedNames {
    id: TrackerId,
    names: DirtyKeys,
}

/// Identifies a tracker of a collection, unique within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrackerId(NonZeroU64);

impl TrackerId {
    /// Creates an identifier that no other tracker of this process has had.
    pub fn unique() -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);
        let number = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        Self(NonZeroU64::new(number).unwrap_or(NonZeroU64::MIN))
    }
}

impl Clone for DirtyElements {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl DirtyElements {
    /// A set that tracks nothing.
    pub const fn new() -> Self {
        Self(None)
    }

    /// Records that an element was added, changed or removed. Does nothing if the collection is not
    /// tracked.
    #[inline]
    pub(crate) fn mark_dirty(&mut self, name: &[u8]) {
        if self.0.is_some() {
            self.record(name);
        }
    }

    #[cold]
    fn record(&mut self, name: &[u8]) {
        let Some(trackers) = &mut self.0 else { return };
        for tracker in trackers.iter_mut() {
            if let Some(tracked) = tracker {
                tracked.names.record(name);
                if tracked.names.is_overflowed() {
                    *tracker = None;
                }
            }
        }
        self.release_idle();
    }

    /// Frees the memory if no tracker is left.
    fn release_idle(&mut self) {
        if self
            .0
            .as_ref()
            .is_some_and(|trackers| trackers.iter().all(Option::is_none))
        {
            self.0 = None;
        }
    }

    /// Starts tracking with an empty set. The previous tracker with the same purpose, if any, loses
    /// its names.
    pub(crate) fn start_tracking(&mut self, tracker: Tracker, id: TrackerId) {
        self.0.get_or_insert_default()[tracker as usize] = Some(TrackedNames {
            id,
            names: DirtyKeys::default(),
        });
    }

    /// Starts all trackers of another set here, with empty sets. Returns whether there are any.
    pub(crate) fn start_trackers_of(&mut self, other: &Self) -> bool {
        for tracker in Tracker::ALL {
            if let Some(id) = other.tracker(tracker) {
                self.start_tracking(tracker, id);
            }
        }
        self.is_tracked()
    }

    /// The current tracker with this purpose, if there is one.
    pub(crate) fn tracker(&self, tracker: Tracker) -> Option<TrackerId> {
        let tracked = self.0.as_ref()?[tracker as usize].as_ref();
        tracked.map(|tracked| tracked.id)
    }

    /// Whether there is any tracker.
    #[inline]
    pub(crate) fn is_tracked(&self) -> bool {
        self.0.is_some()
    }

    /// Number of recorded names that [`take`](Self::take) has not removed. `None` unless every
    /// change since the tracker started was recorded.
    pub(crate) fn changed_len(&self, id: TrackerId) -> Option<usize> {
        let mut trackers = self.0.as_ref()?.iter().flatten();
        trackers
            .find(|tracked| tracked.id == id)
            .map(|tracked| tracked.names.len())
    }

    /// Removes and returns one name. Each changed name is recorded once.
    pub fn take(&mut self, id: TrackerId) -> Option<Box<[u8]>> {
        let mut trackers = self.0.as_mut()?.iter_mut().flatten();
        trackers
            .find(|tracked| tracked.id == id)?
            .names
            .take(1)
            .keys
            .pop()
    }

    /// Heap memory of the trackers and their names.
    pub fn heap_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |trackers| {
            size_of_val(&**trackers)
                + trackers
                    .iter()
                    .flatten()
                    .map(|tracked| tracked.names.bytes())
                    .sum::<usize>()
        })
    }

    /// Ends a tracker and frees its names.
    pub(crate) fn stop_tracking(&mut self, tracker: Tracker) {
        if let Some(trackers) = &mut self.0 {
            trackers[tracker as usize] = None;
            self.release_idle();
        }
    }
}
