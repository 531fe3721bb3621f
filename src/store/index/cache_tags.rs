//! The tag index: the entries of each cache tag in one database of one shard.
//!
//! It is a sorted set with one link for each tag of each entry, also in hidden slots. A link has only the hash of
//! the tag, and the entry has its name. So a tag needs no record of its own, and is gone with its last entry.
//!
//! Invariant (`Db::validate` checks it): the links are exactly those of the entries in the arena.

use std::collections::BTreeSet;

use crate::attributes::{CacheTag, TAG_LINK_BYTES};
use crate::db::Db;
use crate::entry;
use crate::index::purge::PurgeVisitor;
use crate::key::ShardMap;
use crate::local_slot::LocalSlot;
use crate::memory::arena::Handle;

/// An entry has a tag with this hash. Links of one tag are sorted by slot, so a purge can skip a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct TagLink {
    hash: u32,
    slot: LocalSlot,
    handle: Handle,
}

impl TagLink {
    fn new(shard_map: &ShardMap, tag: CacheTag<'_>, slot: LocalSlot, handle: Handle) -> Self {
        Self { hash: shard_map.hash(tag.name()) as u32, slot, handle }
    }
}

/// No handle sorts before this one.
const LOWEST_HANDLE: Handle = Handle::from_bits(0);

/// The tag index of one database in one shard.
#[derive(Debug, Default)]
pub(crate) struct TagIndex {
    links: BTreeSet<TagLink>,
}

impl TagIndex {
    /// Heap memory in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.links.len() * TAG_LINK_BYTES
    }
}

impl Db {
    /// Adds the tags of an entry that was written or moved to the index, and counts its stale mark.
    #[inline(never)]
    pub(crate) fn link_attributes(&mut self, slot: LocalSlot, handle: Handle) {
        let cell = self.arena.cell(handle);
        self.has_changed = true;
        self.stale_entries += usize::from(entry::is_marked_stale(cell));
        for tag in entry::attributes(cell).tags() {
            self.tags.links.insert(TagLink::new(&self.shard_map, tag, slot, handle));
        }
    }

    /// Reverts [`Db::link_attributes`], before the entry's cell is overwritten or freed.
    #[inline(never)]
    pub(crate) fn unlink_attributes(&mut self, slot: LocalSlot, handle: Handle) {
        let cell = self.arena.cell(handle);
        self.has_changed = true;
        self.stale_entries -= usize::from(entry::is_marked_stale(cell));
        for tag in entry::attributes(cell).tags() {
            self.tags.links.remove(&TagLink::new(&self.shard_map, tag, slot, handle));
        }
    }

    /// Removes about `max` entries with a tag, also stale ones, from the visible slots that the visitor enters.
    /// It begins at the slot `from`, and returns the slot for the next call, or `None` at the end.
    pub fn purge_tag(
        &mut self,
        tag: CacheTag<'_>,
        from: LocalSlot,
        max: usize,
        now_ms: u64,
        mut visitor: PurgeVisitor<impl Fn(LocalSlot) -> bool, impl FnMut(&[u8])>,
    ) -> Option<LocalSlot> {
        let mut next = TagLink::new(&self.shard_map, tag, from, LOWEST_HANDLE);
        let mut examined = 0;
        let mut has_removed = false;
        // The next call starts at the beginning of a slot, because defragmentation changes handles. So this one must
        // not end among the links of another tag with the same hash, unless it has made progress.
        while examined < max || (!has_removed && next.slot == from) {
            examined += 1;
            let link = *self.tags.links.range(next..).next().filter(|link| link.hash == next.hash)?;
            if !(visitor.enter_slot)(link.slot) || self.is_hidden(link.slot) {
                next = TagLink { slot: link.slot.next(), handle: LOWEST_HANDLE, ..link };
                continue;
            }
            next = TagLink { handle: Handle::from_bits(link.handle.bits() + 1), ..link };
            if self.attributes_at(link.handle).tags().any(|own| own == tag)
                && let Some((hashed, found)) = self.find_by_handle(link.handle)
            {
                if self.is_fresh(found, now_ms) {
                    (visitor.on_removed)(self.key(found));
                }
                self.remove(hashed, found);
                has_removed = true;
            }
        }
        Some(next.slot)
    }

    /// Checks the tag index and the number of stale marks against the used cells; for tests.
    #[cfg(test)]
    pub(crate) fn validate_attributes(&self, used: impl Iterator<Item = Handle>) {
        let mut links = BTreeSet::new();
        let mut marked = 0;
        for handle in used {
            marked += usize::from(entry::is_marked_stale(self.arena.cell(handle)));
            for tag in self.attributes_at(handle).tags() {
                links.insert(TagLink::new(&self.shard_map, tag, self.key_hash(handle).slot, handle));
            }
        }
        assert_eq!((&links, marked), (&self.tags.links, self.stale_entries));
    }
}
