//! The entries of a stream: nodes ordered by ID, and metadata that outlives deleted entries.
//!
//! New entries get IDs greater than the last one; any entry can be deleted. The strings of one
//! entry stay below 1 GiB in total. A node accepts entries up to the limits of [`Thresholds`].

use crate::value::Thresholds;
use crate::value::dirty_elements::{DirtyElements, Tracker};
use crate::value::listpack::{Pack, PackBuf, PackOffset};
use crate::value::stream::cursor::{Direction, EntryCursor};
use crate::value::stream::id::StreamId;
use crate::value::stream::id_map::IdMap;
use crate::value::stream::node::{self, NodeHeader, StreamEntryHeader};
use std::fmt;

/// Limit for a node, and for the strings of one entry.
const NODE_BYTES_MAX: usize = 1 << 30;

/// How to choose the ID of a new entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewId {
    /// `*`: the current time, or the successor of the last ID if the clock is not ahead of it.
    Auto {
        now_ms: u64,
    },
    /// `<ms>-*`: the next free sequence number in that millisecond.
    AutoSequence(u64),
    Explicit(StreamId),
}

/// Reason why XADD failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamAddError {
    /// The last ID is the greatest possible one.
    Exhausted,
    /// The ID is not greater than the last one.
    NotGreater,
    /// The strings exceed [`NODE_BYTES_MAX`].
    TooLarge,
}

/// Counters and IDs of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamMeta {
    /// The last ID ever added, even if its entry was deleted.
    pub last_id: StreamId,
    /// The first ID of a present entry; `0-0` if there is none.
    pub first_id: StreamId,
    /// The greatest ID deleted by XDEL, not by trimming; `0-0` if there is none.
    pub max_deleted_id: StreamId,
    /// Number of entries ever added.
    pub entries_added: u64,
}

/// The entries and metadata of a stream.
#[derive(Default)]
pub struct StreamEntries {
    pub(super) nodes: IdMap<PackBuf>,
    pub(super) meta: StreamMeta,
    pub(super) length: u64,
    /// Heap memory of the nodes' listpacks.
    pub(super) packs_bytes: usize,
    /// All entries of the first node up to this element are deleted. Deleting the oldest entries
    /// one by one need not scan them each time. The ID is that of the node.
    pub(super) deleted_prefix: Option<(StreamId, PackOffset)>,
    /// Changed nodes and names of removed groups, while a migration tracks the stream.
    pub(super) dirty_elements: DirtyElements,
}

impl fmt::Debug for StreamEntries {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("StreamEntries")
            .field("meta", &self.meta)
            .field("nodes", &self.nodes)
            .finish()
    }
}

impl Clone for StreamEntries {
    fn clone(&self) -> Self {
        let nodes = self.nodes.clone();
        // Clones have no spare capacity.
        let packs_bytes = nodes.iter().map(|(_, node)| node.capacity_bytes()).sum();
        Self {
            nodes,
            packs_bytes,
            dirty_elements: DirtyElements::default(),
            ..*self
        }
    }
}

impl StreamEntries {
    /// Loads nodes in ascending order and recomputes the first ID. Returns `None` if a node is
    /// invalid, overlaps another one or exceeds `last_id`.
    pub(crate) fn from_nodes(
        nodes: impl IntoIterator<Item = (StreamId, PackBuf)>,
        meta: StreamMeta,
    ) -> Option<Self> {
        let mut entries = Self {
            meta,
            ..Self::default()
        };
        let mut before = None;
        for (master, node) in nodes {
            let pack = node.as_pack();
            if !node::check(pack, master) || before.is_some_and(|before| before >= master) {
                return None;
            }
            before = node::last_id(pack, master).or(Some(master));
            let live = NodeHeader::read(pack)?.live;
            if live == 0 {
                // Redis may keep nodes whose entries are all deleted.
                continue;
            }
            entries.length += live;
            entries.packs_bytes += node.capacity_bytes();
            entries.nodes.insert(master, node);
        }
        entries.update_first();
        (entries.last_entry_id().unwrap_or_default() <= meta.last_id).then_some(entries)
    }

    /// Appends the nodes of a later part, and takes its metadata. Returns false if its IDs do not
    /// follow the present ones.
    pub(super) fn append(&mut self, mut later: Self) -> bool {
        let last_node = self.nodes.last().and_then(|at| self.nodes.at(at));
        let last_id = last_node.and_then(|(master, node)| node::last_id(node.as_pack(), master));
        let next_id = later.nodes().next().map(|(master, _)| master);
        if next_id.is_some() && next_id <= last_id
            || self.last_entry_id() > Some(later.meta.last_id)
        {
            return false;
        }

        while let Some((master, node)) = later.nodes.pop_first() {
            self.nodes.insert(master, node);
        }
        self.length += later.length;
        self.packs_bytes += later.packs_bytes;
        self.meta = later.meta;
        self.update_first();
        true
    }

    /// Number of entries.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Counters and IDs.
    pub fn meta(&self) -> &StreamMeta {
        &self.meta
    }

    /// Number of nodes.
    pub fn nodes_len(&self) -> usize {
        self.nodes.len()
    }

    /// The nodes with their master IDs, ascending.
    pub fn nodes(&self) -> impl Iterator<Item = (StreamId, &PackBuf)> {
        self.nodes.iter()
    }

    /// The nodes from the first master ID not less than `master` on.
    pub(crate) fn nodes_from(
        &self,
        master: StreamId,
    ) -> impl Iterator<Item = (StreamId, &PackBuf)> {
        self.nodes.iter_from(master)
    }

    /// Heap memory. O(1).
    pub fn heap_bytes(&self) -> usize {
        self.packs_bytes + self.nodes.heap_bytes() + self.dirty_elements.heap_bytes()
    }

    /// Iterates over the entries from `start` to `end`, both included.
    pub fn cursor(&self, start: StreamId, end: StreamId, direction: Direction) -> EntryCursor<'_> {
        EntryCursor::new(&self.nodes, start, end, direction)
    }

    /// Iterates over the single entry `id`, if it exists.
    pub fn cursor_at(&self, id: StreamId) -> EntryCursor<'_> {
        self.cursor(id, id, Direction::Forward)
    }

    /// The smallest ID of a present entry.
    fn first_entry_id(&self) -> Option<StreamId> {
        self.cursor(StreamId::MIN, StreamId::MAX, Direction::Forward)
            .next_id()
    }

    /// The greatest ID of a present entry. [`StreamMeta::last_id`] may be greater.
    pub fn last_entry_id(&self) -> Option<StreamId> {
        self.cursor(StreamId::MIN, StreamId::MAX, Direction::Backward)
            .next_id()
    }

    /// Adds an entry with at least one field-value pair. Returns its ID.
    ///
    /// # Errors
    /// [`StreamAddError`] if the ID or the size is invalid. The stream is unchanged then.
    pub fn add<'p>(
        &mut self,
        id: NewId,
        pairs: impl ExactSizeIterator<Item = (&'p [u8], &'p [u8])> + Clone,
        bounds: &Thresholds,
    ) -> Result<StreamId, StreamAddError> {
        let id = self.resolve_id(id)?;
        let texts_bytes: usize = pairs
            .clone()
            .map(|(field, value)| field.len() + value.len())
            .sum();
        if texts_bytes > NODE_BYTES_MAX {
            return Err(StreamAddError::TooLarge);
        }
        self.push(id, pairs, texts_bytes, bounds);
        self.length += 1;
        self.meta.entries_added = self.meta.entries_added.wrapping_add(1);
        self.meta.last_id = id;
        if self.length == 1 {
            self.meta.first_id = id;
        }
        Ok(id)
    }

    /// Determines the ID of a new entry.
    fn resolve_id(&self, id: NewId) -> Result<StreamId, StreamAddError> {
        let last_id = self.meta.last_id;
        let behind_last = last_id.next().ok_or(StreamAddError::Exhausted)?;
        let id = match id {
            NewId::Auto { now_ms } if now_ms > last_id.ms => StreamId::new(now_ms, 0),
            NewId::Auto { .. } => behind_last,
            NewId::AutoSequence(ms) if ms != last_id.ms => StreamId::new(ms, 0),
            NewId::AutoSequence(ms) if ms == behind_last.ms => behind_last,
            NewId::AutoSequence(_) => return Err(StreamAddError::NotGreater),
            NewId::Explicit(id) => id,
        };
        if id > last_id {
            Ok(id)
        } else {
            Err(StreamAddError::NotGreater)
        }
    }

    /// Appends an entry to the last node, or to a new one if that is full.
    fn push<'p>(
        &mut self,
        id: StreamId,
        pairs: impl ExactSizeIterator<Item = (&'p [u8], &'p [u8])> + Clone,
        texts_bytes: usize,
        bounds: &Thresholds,
    ) {
        if let Some((master, node)) = self.nodes.last().and_then(|last| self.nodes.at_mut(last))
            && let Some(header) = NodeHeader::read(node.as_pack())
            && has_room(node, &header, texts_bytes, bounds)
        {
            self.dirty_elements.mark_id(master);
            let before_bytes = node.capacity_bytes();
            let before_len = node.bytes_len();
            let same = node::has_fields(node.as_pack(), &header, pairs.clone());
            node::set_counts(node, header.live + 1, header.deleted);
            let moved = node.bytes_len() != before_len;
            node::push_entry(node, master, id, same, pairs);
            self.packs_bytes = self.packs_bytes - before_bytes + node.capacity_bytes();
            if moved {
                self.deleted_prefix = None;
            }
            return;
        }
        let mut node = node::with_head(pairs.clone());
        node::push_entry(&mut node, id, id, true, pairs);
        self.packs_bytes += node.capacity_bytes();
        self.dirty_elements.mark_id(id);
        self.nodes.insert(id, node);
    }

    /// Deletes an entry. Returns false if it does not exist.
    pub fn delete(&mut self, id: StreamId) -> bool {
        let position = self.nodes.floor(id);
        let deleted_prefix = self.deleted_prefix;
        let Some((master, node)) = position.and_then(|position| self.nodes.at_mut(position)) else {
            return false;
        };
        let Some((header, _, entry)) = find(node, master, deleted_prefix, |entry| entry.id >= id)
        else {
            return false;
        };
        if entry.id != id || entry.is_deleted() {
            return false;
        }
        self.dirty_elements.mark_id(master);
        self.dirty_elements.mark_deleted(id);
        let before_bytes = node.capacity_bytes();
        let before_len = node.bytes_len();
        if header.live <= 1 {
            self.nodes.remove(master);
            self.packs_bytes -= before_bytes;
            self.deleted_prefix = None;
        } else {
            node::flag_deleted(node, &entry);
            node::set_counts(node, header.live - 1, header.deleted + 1);
            self.packs_bytes = self.packs_bytes - before_bytes + node.capacity_bytes();
            if node.bytes_len() != before_len {
                self.deleted_prefix = None;
            }
        }
        self.length -= 1;
        self.meta.max_deleted_id = self.meta.max_deleted_id.max(id);
        if id == self.meta.first_id || self.length == 0 {
            self.update_first();
        }
        true
    }

    /// Recomputes the first ID.
    pub(super) fn update_first(&mut self) {
        let first = self.first_live();
        self.deleted_prefix = first.map(|(master, end, _)| (master, end));
        self.meta.first_id = match first {
            Some((_, _, id)) => id,
            None => self.first_entry_id().unwrap_or_default(),
        };
    }

    /// Finds the first entry that is not deleted, if it is in the first node. Returns the node's
    /// master ID, the last element before the entry, and the entry's ID.
    fn first_live(&self) -> Option<(StreamId, PackOffset, StreamId)> {
        let (master, node) = self.nodes.at(self.nodes.first()?)?;
        let is_live = |entry: &StreamEntryHeader| !entry.is_deleted();
        let (_, end, entry) = find(node, master, self.deleted_prefix, is_live)?;
        Some((master, end, entry.id))
    }

    /// Sets the metadata for XSETID. The last ID may be less than those of deleted entries. These
    /// are removed then, so that the next entry stays in order.
    pub fn set_meta(
        &mut self,
        last_id: StreamId,
        entries_added: Option<u64>,
        max_deleted_id: Option<StreamId>,
    ) {
        // A Redis replica gets the entries behind its last ID, and would miss the next ones.
        if last_id < self.meta.last_id {
            self.dirty_elements.stop_tracking(Tracker::Redis);
        }

        if last_id < self.meta.last_id
            && let Some((master, node)) = self.nodes.last().and_then(|last| self.nodes.at_mut(last))
        {
            let before_bytes = node.capacity_bytes();
            if node::drop_deleted_behind(node, master, last_id) {
                self.dirty_elements.mark_id(master);
                self.packs_bytes = self.packs_bytes - before_bytes + node.capacity_bytes();
                self.deleted_prefix = None;
            }
        }
        self.meta.last_id = last_id;
        if let Some(entries_added) = entries_added {
            self.meta.entries_added = entries_added;
        }
        if let Some(max_deleted_id) = max_deleted_id {
            self.meta.max_deleted_id = max_deleted_id;
        }
    }

    /// Whether XDEL deleted an entry at or behind `id`, with entries present before it. The number
    /// of entries behind `id` cannot be derived from the counters then.
    pub(crate) fn has_gap_from(&self, id: StreamId) -> bool {
        let StreamMeta {
            first_id,
            max_deleted_id,
            ..
        } = self.meta;
        self.length > 0
            && max_deleted_id != StreamId::MIN
            && first_id <= max_deleted_id
            && id <= max_deleted_id
    }

    /// Number of entries ever added up to `id`, if the counters determine it.
    pub(crate) fn count_up_to(&self, id: StreamId) -> Option<u64> {
        let StreamMeta {
            last_id,
            first_id,
            max_deleted_id,
            entries_added,
        } = self.meta;
        if entries_added == 0 {
            return Some(0);
        }
        if id == last_id || self.length == 0 && id < last_id {
            return Some(entries_added);
        }
        let unbroken = max_deleted_id == StreamId::MIN || max_deleted_id < first_id;
        if id > last_id || id > first_id || !unbroken {
            return None;
        }
        // XSETID and RESTORE can set a counter below the number of entries.
        let removed = entries_added.saturating_sub(self.length);
        Some(if id == first_id { removed + 1 } else { removed })
    }

    #[cfg(test)]
    pub(super) fn validate(&self) {
        let reloaded = Self::from_nodes(
            self.nodes
                .iter()
                .map(|(master, node)| (master, node.clone())),
            self.meta,
        );
        let reloaded = reloaded.expect("every node is sound");
        assert_eq!(reloaded.length, self.length);
        assert_eq!(
            self.first_entry_id().unwrap_or_default(),
            self.meta.first_id
        );
        let packs_bytes: usize = self
            .nodes
            .iter()
            .map(|(_, node)| node.capacity_bytes())
            .sum();
        assert_eq!(packs_bytes, self.packs_bytes);
        self.nodes.validate();
        if let Some((_, prefix_end)) = self.deleted_prefix {
            let without_prefix = Self {
                deleted_prefix: None,
                ..self.clone()
            };
            let (_, end, _) = without_prefix
                .first_live()
                .expect("the first node is not empty");
            assert!(prefix_end <= end);
            assert_eq!(self.first_live(), without_prefix.first_live());
        }
    }
}

/// Whether another entry fits the node within the limits.
fn has_room(node: &PackBuf, header: &NodeHeader, texts_bytes: usize, bounds: &Thresholds) -> bool {
    let max_bytes = match bounds.stream_node_max_bytes {
        0 => NODE_BYTES_MAX,
        bytes => bytes.min(NODE_BYTES_MAX),
    };
    let max_entries = match bounds.stream_node_max_entries {
        0 => u64::MAX,
        entries => entries as u64,
    };
    node.bytes_len() + texts_bytes < max_bytes && header.live + header.deleted < max_entries
}

/// The last element of the header, or of the deleted entries known to follow it.
pub(super) fn first_entry_end(
    pack: Pack<'_>,
    master: StreamId,
    header: &NodeHeader,
    deleted_prefix: Option<(StreamId, PackOffset)>,
) -> Option<PackOffset> {
    match deleted_prefix {
        Some((known, end)) if known == master => Some(end),
        _ => header.end(pack),
    }
}

/// Finds the first entry of a node that `accepts` takes, behind the `deleted_prefix`. Returns the
/// node's header, the last element before the entry, and the entry.
fn find(
    node: &PackBuf,
    master: StreamId,
    deleted_prefix: Option<(StreamId, PackOffset)>,
    accepts: impl Fn(&StreamEntryHeader) -> bool,
) -> Option<(NodeHeader, PackOffset, StreamEntryHeader)> {
    let pack = node.as_pack();
    let header = NodeHeader::read(pack)?;
    let mut end = first_entry_end(pack, master, &header, deleted_prefix)?;
    loop {
        let entry = StreamEntryHeader::read(pack, master, &header, pack.next(end)?)?;
        if accepts(&entry) {
            return Some((header, end, entry));
        }
        end = entry.end(pack)?;
    }
}
