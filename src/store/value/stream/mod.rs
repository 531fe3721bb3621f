//! Streams: entries ordered by ID, and the consumer groups that read them.
//!
//! ```text
//! id       entry IDs and their text
//! node     one listpack of entries, in Redis's layout
//! entries  all nodes, counters and metadata
//! cursor   iteration over a range of entries
//! trim     XTRIM
//! group    consumer groups and pending entries
//! id_map   ordered map by ID, which holds nodes and pending entries
//! delta    tracking of changes during a migration
//! ```
//!
//! A stream has no packed encoding. It remains when its last entry is deleted, because its metadata
//! and groups are still needed. Its size is maintained on every change, so [`Stream::heap_bytes`]
//! is O(1).

pub(crate) mod cursor;
mod delta;
pub(crate) mod entries;
pub(crate) mod group;
pub(crate) mod id;
pub(crate) mod id_map;
#[cfg(test)]
mod model;
pub(crate) mod node;
pub(crate) mod trim;

pub use crate::value::stream::delta::DirtyItem;
pub use crate::value::stream::entries::{NewId, StreamAddError, StreamEntries, StreamMeta};
pub use cursor::{Direction, EntryCursor};
pub use group::{Consumer, ConsumerGroup, ConsumerId, LoadedConsumer, Nack};
pub use id::{ID_BYTES, IdText, StreamId};
pub use trim::{Trim, TrimStrategy};

use crate::memory::size_class::size_class;
use crate::value::listpack::PackBuf;
use crate::value::relocator::{Paused, Relocator};
use crate::value::{Collection, PackedEncoding, ValueType};
use std::fmt;

/// Nodes to examine for [`Stream::radix_nodes`].
const RADIX_SAMPLE_NODES: usize = 4096;

/// A stream with its consumer groups.
#[derive(Default)]
pub struct Stream {
    entries: StreamEntries,
    /// Ordered by name.
    groups: Vec<(Box<[u8]>, Box<ConsumerGroup>)>,
    /// Heap memory of the groups and their names.
    groups_bytes: usize,
}

impl fmt::Debug for Stream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Stream")
            .field("entries", &self.entries)
            .field("groups", &self.groups)
            .finish()
    }
}

impl Clone for Stream {
    fn clone(&self) -> Self {
        let groups = self.groups.clone();
        // Clones have no spare capacity.
        let groups_bytes = groups
            .iter()
            .map(|(name, group)| group_bytes(name, group))
            .sum();
        Self {
            entries: self.entries.clone(),
            groups,
            groups_bytes,
        }
    }
}

fn group_bytes(name: &[u8], group: &ConsumerGroup) -> usize {
    size_class(name.len()) + size_class(size_of::<ConsumerGroup>()) + group.heap_bytes()
}

impl Stream {
    /// Creates a stream from entries, without groups.
    pub(crate) fn from_entries(entries: StreamEntries) -> Self {
        Self {
            entries,
            ..Self::default()
        }
    }

    /// Appends the entries of a later part, and takes its metadata and groups. Returns false if its
    /// IDs do not follow the present ones.
    pub(crate) fn append(&mut self, later: Self) -> bool {
        self.groups = later.groups;
        self.groups_bytes = later.groups_bytes;
        self.entries.append(later.entries)
    }

    /// Heap memory, this struct excluded. O(1).
    pub fn heap_bytes(&self) -> usize {
        let table =
            size_class(self.groups.capacity() * size_of::<(Box<[u8]>, Box<ConsumerGroup>)>());
        self.entries.heap_bytes() + table + self.groups_bytes
    }

    pub fn entries(&self) -> &StreamEntries {
        &self.entries
    }

    /// The entries, for writing.
    pub fn entries_mut(&mut self) -> &mut StreamEntries {
        &mut self.entries
    }

    /// Number of groups.
    pub fn groups_len(&self) -> usize {
        self.groups.len()
    }

    /// All groups, ordered by name.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &ConsumerGroup)> {
        self.groups.iter().map(|(name, group)| (&**name, &**group))
    }

    /// Position of a name in `groups`, or where it would be inserted.
    fn position(&self, name: &[u8]) -> Result<usize, usize> {
        self.groups
            .binary_search_by(|(known, _)| (**known).cmp(name))
    }

    /// Finds a group by name.
    pub fn group(&self, name: &[u8]) -> Option<&ConsumerGroup> {
        let at = self.position(name).ok()?;
        self.groups.get(at).map(|(_, group)| &**group)
    }

    /// Adds a group. Returns false if the name exists.
    pub fn add_group(&mut self, name: &[u8], mut group: ConsumerGroup) -> bool {
        let Err(at) = self.position(name) else {
            return false;
        };
        if group
            .dirty_elements
            .start_trackers_of(&self.entries.dirty_elements)
        {
            group.mark_all_dirty();
        }
        self.groups_bytes += group_bytes(name, &group);
        if self.groups.capacity() == 0 {
            self.groups.reserve_exact(1);
        }
        self.groups.insert(at, (name.into(), Box::new(group)));
        true
    }

    /// The groups from `name` on, ordered by name.
    pub(crate) fn groups_from(&self, name: &[u8]) -> impl Iterator<Item = (&[u8], &ConsumerGroup)> {
        let (Ok(from) | Err(from)) = self.position(name);
        self.groups().skip(from)
    }

    /// The group at a position in the order of names.
    pub(crate) fn nth_group(&self, at: usize) -> Option<(&[u8], &ConsumerGroup)> {
        self.groups.get(at).map(|(name, group)| (&**name, &**group))
    }

    /// Removes a group with its pending entries. Returns false if it does not exist.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        let Ok(at) = self.position(name) else {
            return false;
        };
        let (name, group) = self.groups.remove(at);
        self.entries.dirty_elements.mark_name(&name);
        self.groups_bytes -= group_bytes(&name, &group);
        if self.groups.is_empty() {
            self.groups = Vec::new();
        }
        true
    }

    /// Calls `edit` with the entries and the group `name`. Returns `None` if there is no such
    /// group.
    pub fn edit_group<R>(
        &mut self,
        name: &[u8],
        edit: impl FnOnce(&StreamEntries, &mut ConsumerGroup) -> R,
    ) -> Option<R> {
        let at = self.position(name).ok()?;
        self.edit_nth_group(at, edit)
    }

    /// Adds `by_ms` to the times of all consumer groups. IDs stay as they are.
    pub(crate) fn shift_times(&mut self, by_ms: i64) {
        for (_, group) in &mut self.groups {
            group.shift_times(by_ms);
        }
    }

    fn edit_nth_group<R>(
        &mut self,
        at: usize,
        edit: impl FnOnce(&StreamEntries, &mut ConsumerGroup) -> R,
    ) -> Option<R> {
        let (_, group) = self.groups.get_mut(at)?;
        let before_bytes = group.heap_bytes();
        let result = edit(&self.entries, group);
        self.groups_bytes = self.groups_bytes - before_bytes + group.heap_bytes();
        Some(result)
    }

    /// Number of entries that the group has not read yet, as XINFO GROUPS reports. `None` if
    /// deletions make it unknown.
    pub fn lag(&self, group: &ConsumerGroup) -> Option<i64> {
        let StreamMeta {
            first_id,
            max_deleted_id,
            entries_added,
            ..
        } = *self.entries.meta();
        if entries_added == 0 || self.entries.length() == 0 {
            return Some(0);
        }
        if group.last_id() < first_id && max_deleted_id < first_id {
            return i64::try_from(self.entries.length()).ok();
        }
        let entries_read = match group.entries_read() {
            Some(entries_read) if !self.entries.has_gap_from(group.last_id()) => entries_read,
            _ => self.entries.count_up_to(group.last_id())?,
        };
        // After a wrong ENTRIESREAD or ENTRIESADDED, the group may count more entries than the
        // stream.
        i64::try_from(entries_added.saturating_sub(entries_read)).ok()
    }

    /// Number of nodes that Redis's radix tree would need, as XINFO STREAM reports. Exact up to
    /// 4096 listpack nodes, extrapolated beyond.
    pub fn radix_nodes(&self) -> u64 {
        let total = self.entries.nodes_len() as u64;
        let sampled = total.min(RADIX_SAMPLE_NODES as u64);
        if total == 0 {
            return 1;
        }
        let keys = self
            .entries
            .nodes()
            .take(RADIX_SAMPLE_NODES)
            .map(|(master, _)| master.to_bytes());
        radix_nodes(keys) * total / sampled
    }

    /// Moves the allocations to new memory.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) -> Result<(), Paused> {
        relocator.vec(&mut self.groups);
        relocator.each(1 + self.groups.len(), |relocator, part| {
            if part == 0 {
                return self.entries.nodes.relocate(relocator, PackBuf::relocate);
            }
            let (name, group) = &mut self.groups[part - 1];
            relocator.slice(name);
            relocator.boxed(group, Box::default);
            group.relocate(relocator)
        })
    }

    /// Recounts all sums and checks the order.
    #[cfg(test)]
    pub fn validate(&self) {
        self.entries.validate();
        for (_, group) in &self.groups {
            group.validate();
        }
        assert!(self.groups.is_sorted_by(|a, b| a.0 < b.0));
        let groups_bytes: usize = self
            .groups
            .iter()
            .map(|(name, group)| group_bytes(name, group))
            .sum();
        assert_eq!(groups_bytes, self.groups_bytes);
    }
}

impl Collection for Box<Stream> {
    type Ref<'a> = &'a Stream;
    const TYPE: ValueType = ValueType::Stream;

    /// Always false: a stream remains without entries.
    fn is_empty(&self) -> bool {
        false
    }

    #[inline]
    fn heap_bytes(&self) -> usize {
        size_class(size_of::<Stream>()) + Stream::heap_bytes(self)
    }

    fn packed(&self) -> Option<(PackedEncoding, &[u8])> {
        None
    }

    fn into_packed(self) -> Option<Vec<u8>> {
        None
    }

    fn from_packed(_: PackedEncoding, _: Vec<u8>) -> Self {
        Self::default()
    }

    /// Does nothing: streams are never packed.
    fn shrink(&mut self) {}

    fn encoding(_: &Stream) -> &'static str {
        "stream"
    }
}

/// Counts the nodes of a compressed radix tree over ascending keys. There is one node for each
/// key's end, for each byte where keys diverge, and for each run of bytes between those.
fn radix_nodes(keys: impl Iterator<Item = [u8; 16]>) -> u64 {
    // Depths at which keys diverge, on the path to the last key.
    let mut forks: Vec<usize> = Vec::new();
    let mut nodes = 0;
    let mut last: Option<[u8; 16]> = None;
    let stretch = |from: Option<usize>, to: usize| u64::from(to > from.map_or(0, |from| from + 1));
    for key in keys {
        if let Some(last) = last {
            let common = last.iter().zip(&key).take_while(|(a, b)| a == b).count();
            // The path to the last key cannot change below `common` any more.
            let mut below = key.len();
            while let Some(fork) = forks.pop_if(|fork| *fork >= common) {
                nodes += stretch(Some(fork), below);
                below = fork;
            }
            if below != common {
                nodes += stretch(Some(common), below) + 1;
            }
            forks.push(common);
        }
        nodes += 1;
        last = Some(key);
    }
    let mut below = 16;
    while let Some(fork) = forks.pop() {
        nodes += stretch(Some(fork), below);
        below = fork;
    }
    nodes + stretch(None, below)
}
