//! The changes of a large stream in bounded steps, for a Redis that replicates this server.
//!
//! Entries come before the groups, because Redis lets only an entry that exists become pending. So
//! the replica lacks the pending IDs whose entries were deleted before, as after Redis's own
//! rewrite of an append-only file.

use std::collections::BTreeMap;

use crate::value::dirty_elements::TrackerId;
use crate::value::stream::{ConsumerGroup, Direction, DirtyItem, Stream, StreamId, StreamMeta};

/// Approximate bytes of the edits of one step.
const STEP_BYTES: usize = 128 * 1024;
/// Bytes of an edit beside its fields and values.
const EDIT_BYTES: usize = 128;

/// A change of the replica's copy.
#[derive(Debug)]
pub enum StreamEdit {
    /// An entry with its fields and values in turns.
    Add(StreamId, Vec<Vec<u8>>),
    Delete(StreamId),
    /// Removes the entries before this one, or else all.
    Trim(Option<StreamId>),
    Meta(StreamMeta),
    /// A change of the group with this name.
    Group(Box<[u8]>, GroupEdit),
}

#[derive(Debug)]
pub enum GroupEdit {
    Create,
    Destroy,
    Position {
        last_id: StreamId,
        entries_read: Option<u64>,
    },
    AddConsumer(Box<[u8]>),
    RemoveConsumer(Box<[u8]>),
    Claim {
        id: StreamId,
        consumer: Box<[u8]>,
        delivery_ms: u64,
        deliveries: u64,
    },
    Acknowledge(StreamId),
}

/// What the replica has of a stream, apart from the changes that its tracker has recorded. The
/// default is an empty copy.
#[derive(Debug, Default)]
pub(super) struct StreamCopy {
    /// It has the entries up to this ID.
    last_id: StreamId,
    /// Its groups, each with the ID from which it lacks the pending entries, if it does.
    groups: BTreeMap<Box<[u8]>, Option<StreamId>>,
}

/// The edits of one step.
#[derive(Default)]
pub(super) struct StreamStep {
    pub(super) edits: Vec<StreamEdit>,
    pub(super) bytes: usize,
    /// Whether the copy equals the stream after them.
    pub(super) is_done: bool,
}

impl StreamStep {
    fn has_room(&self) -> bool {
        self.bytes < STEP_BYTES
    }

    fn push(&mut self, edit: StreamEdit) {
        self.bytes += EDIT_BYTES;
        self.edits.push(edit);
    }

    fn push_to_group(&mut self, name: &[u8], edit: GroupEdit) {
        self.push(StreamEdit::Group(name.into(), edit));
    }
}

impl StreamCopy {
    /// A copy that equals the stream.
    pub(super) fn of(stream: &Stream) -> Self {
        Self {
            last_id: stream.entries().meta().last_id,
            groups: stream
                .groups()
                .map(|(name, _)| (name.into(), None))
                .collect(),
        }
    }

    /// Takes the next edits.
    pub(super) fn step(&mut self, stream: &mut Stream, tracker: TrackerId) -> StreamStep {
        let mut step = StreamStep::default();
        let deleted = self.take_removals(stream, tracker, &mut step);
        let has_all_entries = self.add_entries(stream, &mut step);

        let mut moved_groups = Vec::new();
        for place in 0..stream.groups_len() {
            if self.follow_group(stream, tracker, place, has_all_entries, &mut step) {
                moved_groups.push(place);
            }
        }

        // An entry may have become pending just before its removal.
        let entries = stream.entries();
        for id in deleted {
            step.push(StreamEdit::Delete(id));
        }
        step.push(StreamEdit::Trim(
            (entries.length() > 0).then_some(entries.meta().first_id),
        ));
        if !has_all_entries {
            return step;
        }

        // Redis bounds the counter of a group by that of its stream.
        step.push(StreamEdit::Meta(*entries.meta()));
        for (name, group) in moved_groups
            .into_iter()
            .filter_map(|at| stream.nth_group(at))
        {
            let position = GroupEdit::Position {
                last_id: group.last_id(),
                entries_read: group.entries_read(),
            };
            step.push_to_group(name, position);
        }

        step.is_done =
            self.groups.values().all(Option::is_none) && stream.changed_len(tracker) == Some(0);
        step
    }

    /// Destroys the removed groups, and returns the deleted entries. The tracker's bound limits
    /// both.
    fn take_removals(
        &mut self,
        stream: &mut Stream,
        tracker: TrackerId,
        step: &mut StreamStep,
    ) -> Vec<StreamId> {
        let mut deleted = Vec::new();
        while let Some(dirty) = stream.take_dirty(tracker) {
            match dirty {
                DirtyItem::Deleted(id) if id <= self.last_id => deleted.push(id),
                DirtyItem::Name(name) if self.groups.remove(&name).is_some() => {
                    step.push_to_group(&name, GroupEdit::Destroy);
                }
                _ => {}
            }
        }
        deleted
    }

    /// Adds the next new entries. Returns whether the copy then has all.
    fn add_entries(&mut self, stream: &Stream, step: &mut StreamStep) -> bool {
        let entries = stream.entries();
        let Some(first) = self.last_id.next() else {
            return true;
        };

        let mut cursor = entries.cursor(first, StreamId::MAX, Direction::Forward);
        let end_bytes = step.bytes + STEP_BYTES / 2;
        while let Some(id) = cursor.next_id() {
            if step.bytes >= end_bytes {
                return false;
            }
            let words = std::iter::from_fn(|| cursor.pair()).flat_map(<[_; 2]>::from);
            let words = Vec::from_iter(words.map(|word| word.to_vec()));
            step.bytes += words.iter().map(Vec::len).sum::<usize>();
            step.push(StreamEdit::Add(id, words));
            self.last_id = id;
        }

        self.last_id = entries.meta().last_id;
        true
    }

    /// Adds the changes of the group at a place in the order of names. Returns whether the copy
    /// needs its position.
    fn follow_group(
        &mut self,
        stream: &mut Stream,
        tracker: TrackerId,
        place: usize,
        has_all_entries: bool,
        step: &mut StreamStep,
    ) -> bool {
        let is_known = |(name, _)| self.groups.contains_key(name);
        let is_new = !stream.nth_group(place).is_some_and(is_known);
        // A new group is sent as it is then, so its earlier changes only fill the tracker.
        let takes_changes = is_new || has_all_entries;
        let changes = std::iter::from_fn(|| stream.take_dirty_of_group(place, tracker));
        let changes = Vec::from_iter(changes.take(if takes_changes { usize::MAX } else { 0 }));
        let Some((name, group)) = stream.nth_group(place).filter(|_| has_all_entries) else {
            return false;
        };

        if is_new {
            step.push_to_group(name, GroupEdit::Create);
            for consumer in group.consumers() {
                step.push_to_group(name, GroupEdit::AddConsumer(consumer.name().into()));
            }
            self.groups.insert(name.into(), Some(StreamId::MIN));
        } else {
            for edit in changes.iter().filter_map(|change| edit_of(group, change)) {
                step.push_to_group(name, edit);
            }
        }

        if let Some(lacking) = self.groups.get_mut(name) {
            *lacking = lacking.and_then(|from| add_pending(name, group, from, step));
        }
        is_new || changes.contains(&DirtyItem::GroupMeta)
    }
}

/// Adds the pending entries of a group from an ID on. Returns the first for which there is no room.
fn add_pending(
    name: &[u8],
    group: &ConsumerGroup,
    from: StreamId,
    step: &mut StreamStep,
) -> Option<StreamId> {
    for (id, _) in group.pending_from(from) {
        if !step.has_room() {
            return Some(id);
        }
        step.push_to_group(name, pending_edit(group, id));
    }
    None
}

/// The edit for a changed consumer or pending entry.
fn edit_of(group: &ConsumerGroup, change: &DirtyItem) -> Option<GroupEdit> {
    match change {
        DirtyItem::Id(id) => Some(pending_edit(group, *id)),
        DirtyItem::Name(name) => Some(match group.find_consumer(name) {
            Some(_) => GroupEdit::AddConsumer(name.clone()),
            None => GroupEdit::RemoveConsumer(name.clone()),
        }),
        DirtyItem::GroupMeta | DirtyItem::Deleted(_) => None,
    }
}

fn pending_edit(group: &ConsumerGroup, id: StreamId) -> GroupEdit {
    let claim = group.nack(id).and_then(|nack| {
        Some(GroupEdit::Claim {
            id,
            consumer: group.consumer(nack.consumer)?.name().into(),
            delivery_ms: nack.delivery_ms,
            deliveries: nack.deliveries,
        })
    });
    claim.unwrap_or(GroupEdit::Acknowledge(id))
}
