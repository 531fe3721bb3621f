//! The store's part of PURGE: removes the matching keys of a database in bounded steps.
//!
//! A walk visits slots in ascending order, and the buckets of a slot by their hashes. So it meets every entry that
//! exists throughout the walk, whatever happens between two steps.

use crate::attributes::CacheTag;
use crate::db::Db;
use crate::index::KeyHash;
use crate::local_slot::LocalSlot;
use crate::memory::arena::Handle;
use larder_base::glob;

/// A step ends with the bucket in which it has examined this many entries. If it removes them all, that takes about
/// 20 µs.
const ENTRIES_PER_STEP: usize = 128;
/// Keys with a tag that a step removes. They lie far apart, so each takes longer.
const TAGGED_PER_STEP: usize = 32;
/// Prefetched bytes of an entry: header, expiration and most keys.
const KEY_PREFETCH_BYTES: usize = 64;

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

impl Db {
    /// Stops the fills that began before a purge. Call it before the first step: a fill is then either refused, or
    /// early enough to be removed.
    pub fn revoke_purged_fills(&mut self, target: &PurgeTarget) {
        match target {
            PurgeTarget::Prefix(prefix) => self.revoke_fill_leases(|key| key.starts_with(prefix)),
            PurgeTarget::Pattern(pattern) => {
                self.revoke_fill_leases(|key| glob::matches(pattern, key, false))
            }
            PurgeTarget::Tags(tags) => {
                for tag in tags {
                    self.revoke_tagged_fills(tag);
                }
            }
        }
    }

    /// Runs one step of a purge. Returns the next position, or `None` at the end.
    pub fn purge_step(
        &mut self,
        target: &PurgeTarget,
        from: PurgeCursor,
        now_ms: u64,
        visitor: PurgeVisitor<impl Fn(LocalSlot) -> bool, impl FnMut(&[u8])>,
    ) -> Option<PurgeCursor> {
        let from = PurgeCursor { has_begun: true, ..from };
        match target {
            PurgeTarget::Prefix(prefix) => {
                self.purge_matching(|key| key.starts_with(prefix), from, now_ms, visitor)
            }
            PurgeTarget::Pattern(pattern) => {
                self.purge_matching(|key| glob::matches(pattern, key, false), from, now_ms, visitor)
            }
            PurgeTarget::Tags(tags) => {
                let slot = CacheTag::new(tags.get(from.tag)?)
                    .and_then(|tag| self.purge_tag(tag, from.slot, TAGGED_PER_STEP, now_ms, visitor));
                let next = match slot {
                    Some(slot) => PurgeCursor { slot, ..from },
                    None => PurgeCursor { tag: from.tag + 1, slot: LocalSlot::FIRST, ..from },
                };
                (next.tag < tags.len()).then_some(next)
            }
        }
    }

    fn purge_matching(
        &mut self,
        matches: impl Fn(&[u8]) -> bool,
        mut next: PurgeCursor,
        now_ms: u64,
        mut visitor: PurgeVisitor<impl Fn(LocalSlot) -> bool, impl FnMut(&[u8])>,
    ) -> Option<PurgeCursor> {
        let mut examined = 0;
        while examined < ENTRIES_PER_STEP {
            let slot = self.index.next_occupied(next.slot)?;
            let hash = if slot == next.slot { next.hash } else { 0 };
            next = PurgeCursor { slot: slot.next(), hash: 0, ..next };
            if !(visitor.enter_slot)(slot) {
                examined += 1;
                continue;
            }
            let mut handles = std::mem::take(&mut self.handle_buffer);
            handles.clear();
            if let Some(hash) = self.index.scan_whole_bucket(slot, hash, &mut handles) {
                next = PurgeCursor { slot, hash, ..next };
            }
            // A bucket may be empty.
            examined += handles.len().max(1);
            self.prefetch_keys(&handles);
            for &handle in &handles {
                if matches(self.key_of(handle)) {
                    self.purge_entry(slot, handle, now_ms, &mut visitor.on_removed);
                }
            }
            self.handle_buffer = handles;
        }
        Some(next)
    }

    /// Prefetches the keys of entries, so that their cache misses overlap.
    pub(super) fn prefetch_keys(&self, handles: &[Handle]) {
        for &handle in handles {
            self.prefetch_entry_bytes(handle, KEY_PREFETCH_BYTES);
        }
    }

    /// Removes an entry as DEL does. A stale one is removed too, and so is an expired one, because a replica's clock
    /// may be late.
    fn purge_entry(
        &mut self,
        slot: LocalSlot,
        handle: Handle,
        now_ms: u64,
        on_removed: &mut impl FnMut(&[u8]),
    ) {
        let key = self.key_of(handle);
        let hashed = KeyHash { slot, hash: self.shard_map.hash(key) };
        if self.index.find(hashed, |other| other == handle).is_none() {
            return;
        }
        let found = self.found(handle);
        if self.is_fresh(found, now_ms) {
            on_removed(key);
        }
        self.remove(hashed, found);
    }
}
