//! The tag index: the entries of each cache tag in one database of one shard.
//!
//! It is a sorted set with one link for each tag of each entry, also in hidden slots. A link has
//! only the hash of the tag, and the entry has its name. So a tag needs no record of its own, and
//! is gone with its last entry.
//!
//! Invariant (`Db::validate` checks it): the links are exactly those of the entries in the arena.

use std::collections::BTreeSet;

use crate::entry;
use crate::entry_table::EntryTable;
use crate::key::ShardMap;
use crate::local_slot::LocalSlot;
use crate::memory::arena::Handle;
use crate::string_attributes::{CacheTag, TAG_LINK_BYTES};

/// An entry has a tag with this hash. Links of one tag are sorted by slot, so a purge can skip a
/// slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TagLink {
    hash: u32,
    pub(super) slot: LocalSlot,
    pub(super) handle: Handle,
}

impl TagLink {
    fn new(shard_map: &ShardMap, tag: CacheTag<'_>, slot: LocalSlot, handle: Handle) -> Self {
        Self {
            hash: shard_map.hash(tag.name()) as u32,
            slot,
            handle,
        }
    }

    /// The place before the links of a tag in a slot.
    pub(super) fn start(shard_map: &ShardMap, tag: CacheTag<'_>, slot: LocalSlot) -> Self {
        Self::new(shard_map, tag, slot, LOWEST_HANDLE)
    }

    /// The place behind this link.
    pub(super) fn behind(self) -> Self {
        Self {
            handle: Handle::from_bits(self.handle.bits() + 1),
            ..self
        }
    }

    /// The place behind all links of this tag and slot.
    pub(super) fn behind_slot(self) -> Self {
        Self {
            slot: self.slot.next(),
            handle: LOWEST_HANDLE,
            ..self
        }
    }
}

/// No handle sorts before this one.
const LOWEST_HANDLE: Handle = Handle::from_bits(0);

/// The tag index of one database in one shard, and the number of its stale marks.
#[derive(Debug, Default)]
pub(crate) struct AttributeIndex {
    links: BTreeSet<TagLink>,
    pub(crate) stale_entries: usize,
}

impl AttributeIndex {
    /// Heap memory in bytes.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.links.len() * TAG_LINK_BYTES
    }

    /// Whether any entry has a stale mark.
    #[inline]
    pub(crate) fn has_stale_entries(&self) -> bool {
        self.stale_entries > 0
    }

    /// Counts the new mark of a linked entry.
    pub(crate) fn count_stale_mark(&mut self) {
        self.stale_entries += 1;
    }

    /// The first link from a place on, among those with the same hash.
    pub(super) fn next_link(&self, from: TagLink) -> Option<TagLink> {
        self.links
            .range(from..)
            .next()
            .copied()
            .filter(|link| link.hash == from.hash)
    }

    /// Adds the tags of an entry that was written or moved to the index, and counts its stale mark.
    #[inline(never)]
    pub(crate) fn link(&mut self, table: &EntryTable, slot: LocalSlot, handle: Handle) {
        let cell = table.arena.cell(handle);
        self.stale_entries += usize::from(entry::is_marked_stale(cell));
        for tag in entry::attributes(cell).tags() {
            self.links
                .insert(TagLink::new(&table.shard_map, tag, slot, handle));
        }
    }

    /// Reverts [`Self::link`], before the entry's cell is overwritten or freed.
    #[inline(never)]
    pub(crate) fn unlink(&mut self, table: &EntryTable, slot: LocalSlot, handle: Handle) {
        let cell = table.arena.cell(handle);
        self.stale_entries -= usize::from(entry::is_marked_stale(cell));
        for tag in entry::attributes(cell).tags() {
            self.links
                .remove(&TagLink::new(&table.shard_map, tag, slot, handle));
        }
    }

    /// Checks the tag index and the number of stale marks against the used cells; for tests.
    #[cfg(test)]
    pub(crate) fn validate(&self, table: &EntryTable, used: impl Iterator<Item = Handle>) {
        let mut links = BTreeSet::new();
        let mut marked = 0;
        for handle in used {
            marked += usize::from(entry::is_marked_stale(table.arena.cell(handle)));
            for tag in table.attributes(handle).tags() {
                links.insert(TagLink::new(
                    &table.shard_map,
                    tag,
                    table.key_hash(handle).slot,
                    handle,
                ));
            }
        }
        assert_eq!((&links, marked), (&self.links, self.stale_entries));
    }
}
