//! Incremental copies of a stream at other nodes: tracks changed nodes, groups, consumers and
//! pending entries.
//!
//! One set of dirty elements belongs to the entries, and one to each group. They record names only;
//! the present state is looked up when it is sent. A removed group is recorded with the entries,
//! and a new group is recorded completely. The target therefore removes a group before it receives
//! another one of the same name.
//!
//! The target accepts items in any order; later ones replace earlier ones.

use super::group::ConsumerGroup;
use super::id::{ID_BYTES, StreamId};
use super::node::{self, NodeHeader};
use super::{Stream, group_bytes};
use crate::value::dirty_elements::{DirtyElements, Tracker, TrackerId};
use crate::value::listpack::PackBuf;
use crate::value::stream::entries::{StreamEntries, StreamMeta};

const ID: u8 = 0;
const NAME: u8 = 1;
const DELETED: u8 = 2;

/// A changed part of a stream or group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DirtyItem {
    /// The last ID and the read counter of a group.
    GroupMeta,
    /// Master ID of a changed node, or ID of a changed pending entry.
    Id(StreamId),
    /// Name of a removed group, or of a changed consumer.
    Name(Box<[u8]>),
    /// A deleted entry. Only [`Tracker::Redis`] records it, because Redis takes no nodes.
    Deleted(StreamId),
}

impl DirtyItem {
    fn from_name(name: &[u8]) -> Self {
        let id_of = |id| StreamId::from_bytes(id).expect("a whole ID follows its tag");
        match name.split_first() {
            Some((&ID, id)) => Self::Id(id_of(id)),
            Some((&DELETED, id)) => Self::Deleted(id_of(id)),
            Some((_, name)) => Self::Name(name.into()),
            None => Self::GroupMeta,
        }
    }
}

fn tagged(tag: u8, id: StreamId) -> [u8; 1 + ID_BYTES] {
    let mut name = [tag; 1 + ID_BYTES];
    name[1..].copy_from_slice(&id.to_bytes());
    name
}

impl DirtyElements {
    pub(super) fn mark_group(&mut self) {
        self.mark_dirty(b"");
    }

    #[inline]
    pub(super) fn mark_id(&mut self, id: StreamId) {
        if self.is_tracked() {
            self.mark_dirty(&tagged(ID, id));
        }
    }

    #[inline]
    pub(super) fn mark_deleted(&mut self, id: StreamId) {
        if self.is_tracked() {
            self.record(&tagged(DELETED, id), &[Tracker::Redis]);
        }
    }

    pub(super) fn mark_name(&mut self, name: &[u8]) {
        if self.is_tracked() {
            self.mark_dirty(&[&[NAME], name].concat());
        }
    }
}

impl Stream {
    /// Starts tracking changes. Replaces the previous tracker with the same purpose, if any.
    pub fn track_changes(&mut self, tracker: Tracker) -> TrackerId {
        let id = TrackerId::unique();
        self.entries.dirty_elements.start_tracking(tracker, id);
        self.edit_dirty_elements(|dirty| dirty.start_tracking(tracker, id));
        id
    }

    /// Ends a tracker, and forgets the changes that were not sent.
    pub(crate) fn stop_tracking(&mut self, tracker: Tracker) {
        self.entries.dirty_elements.stop_tracking(tracker);
        self.edit_dirty_elements(|dirty| dirty.stop_tracking(tracker));
    }

    fn edit_dirty_elements(&mut self, edit: impl Fn(&mut DirtyElements)) {
        for (name, group) in &mut self.groups {
            self.groups_bytes -= group_bytes(name, group);
            edit(&mut group.dirty_elements);
            self.groups_bytes += group_bytes(name, group);
        }
    }

    /// Number of changes not taken yet. `None` unless every change since this tracker started was
    /// recorded.
    pub(crate) fn changed_len(&self, id: TrackerId) -> Option<usize> {
        let groups = self.groups.iter().map(|(_, group)| &group.dirty_elements);
        groups
            .chain([&self.entries.dirty_elements])
            .map(|dirty| dirty.changed_len(id))
            .sum()
    }

    /// Takes a changed node or the name of a removed group. If a new group has that name, it is
    /// recorded completely again.
    pub(crate) fn take_dirty(&mut self, id: TrackerId) -> Option<DirtyItem> {
        let dirty = DirtyItem::from_name(&self.entries.dirty_elements.take(id)?);
        if let DirtyItem::Name(name) = &dirty {
            self.edit_group(name, |_, group| group.mark_all_dirty());
        }
        Some(dirty)
    }

    /// Takes a change of the group at this position in the order of names.
    pub(crate) fn take_dirty_of_group(&mut self, index: usize, id: TrackerId) -> Option<DirtyItem> {
        let dirty = self.edit_nth_group(index, |_, group| group.dirty_elements.take(id))?;
        dirty.map(|name| DirtyItem::from_name(&name))
    }
}

impl ConsumerGroup {
    /// Records the group, all consumers and all pending entries as changed.
    pub(super) fn mark_all_dirty(&mut self) {
        let mut dirty = std::mem::take(&mut self.dirty_elements);
        dirty.mark_group();
        for consumer in self.consumers() {
            dirty.mark_name(consumer.name());
        }
        for (id, _) in self.pending_from(StreamId::MIN) {
            dirty.mark_id(id);
        }
        self.dirty_elements = dirty;
    }
}

impl StreamEntries {
    /// The node with this master ID.
    pub fn node(&self, master: StreamId) -> Option<&PackBuf> {
        self.nodes.get(master)
    }

    /// Inserts a received node. Removes nodes that it overlaps, because they are older. Returns
    /// false, and changes nothing, if the node is invalid.
    pub(crate) fn put_node(&mut self, master: StreamId, node: PackBuf) -> bool {
        let live = NodeHeader::read(node.as_pack()).map_or(0, |header| header.live);
        if live == 0 || !node::check(node.as_pack(), master) {
            return false;
        }
        let last_id = node::last_id(node.as_pack(), master).unwrap_or(master);
        let next = |entries: &Self| entries.nodes_from(master).next().map(|(other, _)| other);
        while let Some(other) = next(self).filter(|other| *other <= last_id) {
            self.remove_node(other);
        }
        if let Some((other, before)) = self
            .nodes
            .floor(master)
            .and_then(|place| self.nodes.at(place))
            && node::last_id(before.as_pack(), other).is_some_and(|last| last >= master)
        {
            self.remove_node(other);
        }
        self.length += live;
        self.packs_bytes += node.capacity_bytes();
        self.nodes.insert(master, node);
        true
    }

    /// Removes a node if it exists.
    pub(crate) fn remove_node(&mut self, master: StreamId) {
        self.deleted_prefix = None;
        if let Some(node) = self.nodes.remove(master) {
            self.length -= NodeHeader::read(node.as_pack()).map_or(0, |header| header.live);
            self.packs_bytes -= node.capacity_bytes();
        }
    }

    /// Replaces the metadata by that of the source, except the first ID, which is recomputed. The
    /// last ID stays at least that of the last entry, because outdated nodes may still be present.
    pub(crate) fn replace_meta(&mut self, meta: StreamMeta) {
        let last_id = meta.last_id.max(self.last_entry_id().unwrap_or_default());
        self.meta = StreamMeta { last_id, ..meta };
        self.update_first();
    }
}
