//! Names of the elements that changed in a large collection since another node received it.
//!
//! Sets, hashes and sorted sets in their large form carry a [`DirtyElements`], and so do streams.
//! It is empty and costs one branch per change until
//! [`start_tracking`](Trackers::start_tracking). The [`Trackers`] of a list record chunks
//! instead (`list/quicklist/edit.rs`).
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
    /// A migration or the first copy to a replica, until its end.
    Copy,
    /// A Redis that replicates this server, until its connection ends.
    Redis,
}

impl Tracker {
    pub const ALL: [Self; 2] = [Self::Copy, Self::Redis];
}

/// The trackers of a collection, each with its record of the changes. There are usually none, so
/// that a change costs one branch. A clone has none.
#[derive(Debug, Default)]
pub(crate) struct Trackers<T>(Option<Box<[Option<Tracked<T>>; Tracker::ALL.len()]>>);

/// Changed element names, one set for each tracker.
pub(crate) type DirtyElements = Trackers<DirtyKeys>;

#[derive(Debug)]
struct Tracked<T> {
    id: TrackerId,
    changes: T,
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

impl<T> Clone for Trackers<T> {
    fn clone(&self) -> Self {
        Self(None)
    }
}

impl<T> Trackers<T> {
    /// Starts tracking with this record. It replaces the previous tracker with the same purpose.
    pub(crate) fn start_with(&mut self, tracker: Tracker, id: TrackerId, changes: T) {
        self.0.get_or_insert_default()[tracker as usize] = Some(Tracked { id, changes });
    }

    /// The current tracker with this purpose, if there is one.
    pub(crate) fn tracker(&self, tracker: Tracker) -> Option<TrackerId> {
        Some(self.0.as_ref()?[tracker as usize].as_ref()?.id)
    }

    /// Whether there is any tracker.
    #[inline]
    pub(crate) fn is_tracked(&self) -> bool {
        self.0.is_some()
    }

    /// The record of a tracker; `None` if that does not track the collection.
    pub(crate) fn get(&self, id: TrackerId) -> Option<&T> {
        let mut trackers = self.0.as_ref()?.iter().flatten();
        Some(&trackers.find(|tracked| tracked.id == id)?.changes)
    }

    /// Like [`get`](Self::get), but mutable.
    pub(crate) fn get_mut(&mut self, id: TrackerId) -> Option<&mut T> {
        let mut trackers = self.0.as_mut()?.iter_mut().flatten();
        Some(&mut trackers.find(|tracked| tracked.id == id)?.changes)
    }

    /// The records of all trackers.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        let places = self.0.iter_mut().flat_map(|trackers| trackers.iter_mut());
        places.flatten().map(|tracked| &mut tracked.changes)
    }

    /// Ends a tracker and frees its record.
    pub(crate) fn stop_tracking(&mut self, tracker: Tracker) {
        if let Some(trackers) = &mut self.0 {
            trackers[tracker as usize] = None;
            self.release_idle();
        }
    }

    /// Frees the memory if no tracker is left.
    fn release_idle(&mut self) {
        self.0
            .take_if(|trackers| trackers.iter().all(Option::is_none));
    }
}

impl DirtyElements {
    /// Records that an element was added, changed or removed. Does nothing if the collection is not
    /// tracked.
    #[inline]
    pub(crate) fn mark_dirty(&mut self, name: &[u8]) {
        if self.0.is_some() {
            self.record(name, &Tracker::ALL);
        }
    }

    /// As [`Self::mark_dirty`], for some of the trackers.
    #[cold]
    pub(crate) fn record(&mut self, name: &[u8], purposes: &[Tracker]) {
        let Some(trackers) = &mut self.0 else { return };
        for purpose in purposes {
            let tracker = &mut trackers[*purpose as usize];
            if let Some(tracked) = tracker {
                tracked.changes.record(name);
                if tracked.changes.is_overflowed() {
                    *tracker = None;
                }
            }
        }
        self.release_idle();
    }

    /// Starts tracking with an empty set. The previous tracker with the same purpose, if any, loses
    /// its names.
    pub(crate) fn start_tracking(&mut self, tracker: Tracker, id: TrackerId) {
        self.start_with(tracker, id, DirtyKeys::default());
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

    /// Number of recorded names that [`take`](Self::take) has not removed. `None` unless every
    /// change since the tracker started was recorded.
    pub(crate) fn changed_len(&self, id: TrackerId) -> Option<usize> {
        self.get(id).map(DirtyKeys::len)
    }

    /// Removes and returns one name. Each changed name is recorded once.
    pub(crate) fn take(&mut self, id: TrackerId) -> Option<Box<[u8]>> {
        self.get_mut(id)?.take(1).keys.pop()
    }

    /// Heap memory of the trackers and their names.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |trackers| {
            size_of_val(&**trackers)
                + trackers
                    .iter()
                    .flatten()
                    .map(|tracked| tracked.changes.bytes())
                    .sum::<usize>()
        })
    }
}
