//! The changes of a large collection in bounded steps, for a Redis that replicates this server.
//!
//! A [tracker](crate::value::dirty_elements) has the changes since the replica got the collection.
//! Without one, the replica's copy is cleared and filled again, while a new tracker records what
//! changes meanwhile.

use crate::snapshot::stream_edits::{StreamCopy, StreamEdit};
use crate::value::dirty_elements::{Tracker, TrackerId};
use crate::value::list::Splice;
use crate::value::rdb::{self, CollectionDelta, Dialect, PartStart};
use crate::value::{Value, ValueType};

/// Approximate bytes of a list that one step takes.
const LIST_STEP_BYTES: usize = 128 * 1024;

/// A change of the replica's copy.
#[derive(Debug)]
pub enum CollectionEdit {
    /// Removes all elements.
    Clear,
    Splice(Splice),
    /// Removes these fields or members.
    Remove(ValueType, Vec<Box<[u8]>>),
    /// Adds or replaces the fields or members of this hash, set or sorted set.
    Add(Value),
    Stream(StreamEdit),
}

/// What the replica has of a large collection.
#[derive(Debug)]
pub(crate) struct TrackedCopy {
    tracker: TrackerId,
    stream: StreamCopy,
}

impl TrackedCopy {
    /// Starts to track a value that the replica has; `None` if it is no large collection.
    pub(crate) fn of(value: &mut Value) -> Option<Self> {
        let tracker = rdb::needs_parts(value).then(|| value.track_changes(Tracker::Redis))??;
        let stream = match value {
            Value::Stream(stream) => StreamCopy::of(stream),
            _ => StreamCopy::default(),
        };
        Some(Self { tracker, stream })
    }

    /// Whether its tracker has recorded all changes of this value.
    pub(super) fn follows(&self, value: &mut Value) -> bool {
        value.changed_len(self.tracker).is_some()
    }
}

/// The progress of the scan that fills an empty copy of a hash, set or sorted set.
#[derive(Debug, Default)]
enum Scan {
    #[default]
    Done,
    Begun(Option<PartStart>),
}

/// The edits of one collection, from the first step until the copy equals it.
#[derive(Debug, Default)]
pub(super) struct EditSteps {
    scan: Scan,
    /// Approximate bytes of the edits so far.
    pub(super) bytes: usize,
    /// The edits of the latest step.
    pub(super) edits: Vec<CollectionEdit>,
}

impl EditSteps {
    /// Begins with an empty copy, and returns it; `None` if the value is no large collection.
    pub(super) fn start_over(&mut self, value: &mut Value) -> Option<TrackedCopy> {
        let mut copy = TrackedCopy::of(value)?;
        self.scan = Scan::Done;
        match value {
            Value::List(list) => list.chunks_mut()?.clear_copy(copy.tracker),
            Value::Stream(_) => copy.stream = StreamCopy::default(),
            _ => self.scan = Scan::Begun(None),
        }

        self.edits.push(CollectionEdit::Clear);
        Some(copy)
    }

    /// Takes the next edits. Returns whether the copy then equals the value.
    pub(super) fn step(&mut self, value: &mut Value, copy: &mut TrackedCopy) -> bool {
        let tracker = copy.tracker;
        if let Value::Stream(stream) = value {
            let step = copy.stream.step(stream, tracker);
            self.bytes += step.bytes;
            self.edits
                .extend(step.edits.into_iter().map(CollectionEdit::Stream));
            return step.is_done;
        }

        if let Value::List(list) = value {
            // A busy queue changes at its front in each step, which must not starve its back.
            let end = self.bytes + LIST_STEP_BYTES;
            while self.bytes < end
                && let Some(chunks) = list.chunks_mut()
                && let Some(splice) = chunks.take_splice(tracker, LIST_STEP_BYTES)
            {
                self.bytes += splice.added.iter().map(|it| it.len() + 1).sum::<usize>();
                self.edits.push(CollectionEdit::Splice(splice));
            }
        } else {
            self.add_changed_elements(value, tracker);
            self.add_part(value);
        }

        matches!(self.scan, Scan::Done) && value.changed_len(tracker) == Some(0)
    }

    fn add_changed_elements(&mut self, value: &mut Value, tracker: TrackerId) {
        let mut delta = Vec::new();
        rdb::encode_delta(value, tracker, Dialect::Internal, &mut delta);
        self.bytes += delta.len();

        if let Ok(CollectionDelta::Elements { removed, present }) = CollectionDelta::decode(&delta)
        {
            if !removed.is_empty() {
                let of_type = value.value_type();
                self.edits.push(CollectionEdit::Remove(of_type, removed));
            }
            self.edits.extend(present.map(CollectionEdit::Add));
        }
    }

    fn add_part(&mut self, value: &mut Value) {
        let Scan::Begun(from) = std::mem::take(&mut self.scan) else {
            return;
        };
        let mut part = Vec::new();
        if let Some(next) = rdb::encode_part(value, Dialect::Internal, from, &mut part) {
            self.scan = Scan::Begun(Some(next));
        }

        // The last part may be empty.
        self.bytes += part.len();
        self.edits
            .extend(Value::decode(&part).map(CollectionEdit::Add));
    }
}
