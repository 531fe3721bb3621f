//! The store's part of PURGE: removes the matching keys of a database in bounded steps.
//!
//! A walk visits slots in ascending order, and the buckets of a slot by their hashes. So it meets
//! every entry that exists throughout the walk, whatever happens between two steps.

use crate::db::Db;
use crate::index::KeyHash;
use crate::index::cache_tags::TagLink;
use crate::key_observers::change::Cause;
use crate::local_slot::LocalSlot;
use crate::memory::arena::Handle;
use crate::string_attributes::CacheTag;
use larder_base::glob;

/// A step ends with the bucket in which it has examined this many entries. If it removes them all,
/// that takes about 20 µs.
const ENTRIES_PER_STEP: usize = 128;
/// Keys with a tag that a step removes. They lie far apart, so each takes longer.
const TAGGED_PER_STEP: usize = 32;

/// The keys that a purge removes.
#[derive(Debug)]
pub enum PurgeTarget {
    Prefix(Box<[u8]>),
    /// A [glob pattern](glob).
    Pattern(Box<[u8]>),
    /// The keys with any of these cache tags. The tag index finds them without a walk.
    Tags(Box<[Box<[u8]>]>),
}

/// The position at which a purge continues in one database. The default is the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PurgeCursor {
    /// A step may end at the position of the start.
    has_begun: bool,
    /// Number of the tags that are done.
    tag: usize,
    slot: LocalSlot,
    /// The lowest hash of the slot that was not examined.
    hash: u64,
}

/// The caller's part in a step.
pub struct PurgeVisitor<S, R> {
    /// Returns whether the entries of a slot may be removed. Otherwise the purge skips them.
    pub enter_slot: S,
    /// Gets each removed key that had not expired.
    pub on_removed: R,
}

impl PurgeTarget {
    /// Stops the fills that began before a purge. Call it before the first step: a fill is then
    /// either refused, or early enough to be removed.
    pub fn revoke_fills(&self, db: &mut Db) {
        let mut fill_leases = db.fill_leases();
        match self {
            Self::Prefix(prefix) => fill_leases.revoke(|key| key.starts_with(prefix)),
            Self::Pattern(pattern) => fill_leases.revoke(|key| glob::matches(pattern, key, false)),
            Self::Tags(tags) => {
                for tag in tags {
                    fill_leases.revoke_tagged(tag);
                }
            }
        }
    }

    /// Runs one step of a purge. Returns the next position, or `None` at the end.
    pub fn purge_step(
        &self,
        db: &mut Db,
        from: PurgeCursor,
        now_ms: u64,
        visitor: PurgeVisitor<impl Fn(LocalSlot) -> bool, impl FnMut(&[u8])>,
    ) -> Option<PurgeCursor> {
        let from = PurgeCursor {
            has_begun: true,
            ..from
        };
        let mut step = PurgeStep {
            db,
            now_ms,
            visitor,
        };

        match self {
            Self::Prefix(prefix) => step.purge_matching(|key| key.starts_with(prefix), from),
            Self::Pattern(pattern) => {
                step.purge_matching(|key| glob::matches(pattern, key, false), from)
            }
            Self::Tags(tags) => {
                let slot = match CacheTag::new(tags.get(from.tag)?) {
                    Some(tag) => step.purge_tag(tag, from.slot, TAGGED_PER_STEP),
                    None => None,
                };
                let next = match slot {
                    Some(slot) => PurgeCursor { slot, ..from },
                    None => PurgeCursor {
                        tag: from.tag + 1,
                        slot: LocalSlot::FIRST,
                        ..from
                    },
                };
                (next.tag < tags.len()).then_some(next)
            }
        }
    }
}

/// One step of a purge in one database.
pub(crate) struct PurgeStep<'a, S, R> {
    pub(crate) db: &'a mut Db,
    pub(crate) now_ms: u64,
    pub(crate) visitor: PurgeVisitor<S, R>,
}

impl<S: Fn(LocalSlot) -> bool, R: FnMut(&[u8])> PurgeStep<'_, S, R> {
    fn purge_matching(
        &mut self,
        matches: impl Fn(&[u8]) -> bool,
        mut next: PurgeCursor,
    ) -> Option<PurgeCursor> {
        let mut examined = 0;
        while examined < ENTRIES_PER_STEP {
            let slot = self.db.table.index.next_occupied(next.slot)?;
            let hash = if slot == next.slot { next.hash } else { 0 };
            next = PurgeCursor {
                slot: slot.next(),
                hash: 0,
                ..next
            };

            // A skipped slot counts as work, so that a step is bounded even if it enters no slot.
            if !(self.visitor.enter_slot)(slot) {
                examined += 1;
                continue;
            }

            // A removal reorders a bucket and may merge it, so the handles are copied first.
            let mut handles = std::mem::take(&mut self.db.handle_buffer);
            handles.clear();
            if let Some(hash) = self
                .db
                .table
                .index
                .scan_whole_bucket(slot, hash, &mut handles)
            {
                next = PurgeCursor { slot, hash, ..next };
            }

            // A bucket may be empty.
            examined += handles.len().max(1);
            self.db.table.prefetch_keys(&handles);
            for &handle in &handles {
                if matches(self.db.table.key(handle)) {
                    self.purge_entry(slot, handle);
                }
            }
            self.db.handle_buffer = handles;
        }
        Some(next)
    }

    /// Removes about `max` entries with a tag, also stale ones, from the visible slots that the
    /// visitor enters. It begins at the slot `from`, and returns the slot for the next call, or
    /// `None` at the end.
    pub(crate) fn purge_tag(
        &mut self,
        tag: CacheTag<'_>,
        from: LocalSlot,
        max: usize,
    ) -> Option<LocalSlot> {
        let mut next = TagLink::start(&self.db.table.shard_map, tag, from);
        let mut examined = 0;
        let mut has_removed = false;
        // The next call starts at the beginning of a slot, because defragmentation changes handles.
        // So this one must not end among the links of another tag with the same hash, unless it has
        // made progress.
        while examined < max || (!has_removed && next.slot == from) {
            examined += 1;
            let link = self.db.attribute_index.next_link(next)?;
            if !(self.visitor.enter_slot)(link.slot) || self.db.observers.is_hidden(link.slot) {
                next = link.behind_slot();
                continue;
            }

            next = link.behind();
            if self
                .db
                .table
                .attributes(link.handle)
                .tags()
                .any(|own| own == tag)
            {
                self.purge_entry(link.slot, link.handle);
                has_removed = true;
            }
        }
        Some(next.slot)
    }

    /// Removes an entry as DEL does. A stale one is removed too, and so is an expired one, because
    /// a replica's clock may be late.
    fn purge_entry(&mut self, slot: LocalSlot, handle: Handle) {
        let table = &self.db.table;
        let key = table.key(handle);
        let hashed = KeyHash {
            slot,
            hash: table.shard_map.hash(key),
        };
        if table.is_fresh(handle, self.now_ms) {
            (self.visitor.on_removed)(key);
        }
        self.db.remove_entry(hashed, handle, Cause::Write);
    }
}
