//! Observers of one database: WATCH, blocked clients, keyspace events, client-side caching, slot
//! migration, replication, snapshots and fill leases.
//!
//! Migrations record dirty keys ([`crate::replication::dirty_keys`]), and slots that are arriving
//! stay hidden until this node owns them. All of this hangs on one pointer, the
//! [`super::registry::ObserverRegistry`]. It is null if there are no observers, so a change then
//! costs a single test.
//!
//! Entries of a hidden slot are neither counted, listed nor chosen at random. Their expirations are
//! not counted either, because the slot's owner does that. They may be evicted, unless this node is
//! a replica of the slot. Invariant: `hidden_entries` and `hidden_with_ttl` are sums over the
//! hidden slots. For slots that were not empty when they were hidden, the number with an expiration
//! is an estimate.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ahash::RandomState;

use crate::key_observers::change::{Cause, Change, Edit, KeyState};
use crate::key_observers::events::{KeyEvent, KeyEventWithKey};
use crate::key_observers::fill_leases::FillLeases;
use crate::key_observers::invalidation::ModifiedKeys;
use crate::local_slot::LocalSlot;
use crate::replication::dirty_keys::{DIRTY_KEY_SETS_MAX, DirtyKeys};
use crate::replication::journal::Journals;
use crate::replication::log::ReplicationLog;
use crate::snapshot::open_slot::OpenSlot;
use crate::snapshot::pending_keys::PendingKeys;

/// Bit of a slot's flags: the slot is hidden.
pub(super) const HIDDEN: u8 = 1 << 7;
/// Bit of a slot's flags: this node is a replica of the slot. Only hidden slots have it.
pub(super) const REPLICA: u8 = 1 << 5;
/// Bit of a slot's flags: the slot is being handed over. An eviction would make its copies differ.
pub(super) const PAUSED: u8 = 1 << 4;
/// The lower bits of a slot's flags: the number of its dirty-key set plus one, or 0.
pub(super) const DIRTY_KEY_SET: u8 = PAUSED - 1;

/// Memory of a watched or blocking key beyond its own bytes: allocations and map entry.
pub(super) const OBSERVED_KEY_BYTES: usize = 96;

const _: () = assert!(DIRTY_KEY_SETS_MAX <= DIRTY_KEY_SET as usize);
const _: () = assert!(size_of::<Option<Box<Observers>>>() == size_of::<usize>());

/// A key on which clients block.
#[derive(Debug, Default)]
pub(super) struct BlockingKey {
    pub(super) clients: usize,
    /// The key is in `ready_keys`.
    pub(super) has_changed: bool,
}

/// The observers of one database in one shard; see the module.
#[derive(Debug, Default)]
pub(crate) struct Observers {
    /// Flags of transactions, which a change of the key sets.
    pub(super) watched: HashMap<Box<[u8]>, Vec<Arc<AtomicBool>>, RandomState>,
    /// Keys on which clients block, and those of them that were modified, in order.
    pub(super) blocking_keys: HashMap<Box<[u8]>, BlockingKey, RandomState>,
    pub(super) ready_keys: Vec<Box<[u8]>>,
    /// Memory of `watched` and `blocking_keys` in bytes.
    pub(super) observed_bytes: usize,
    /// `None` unless a client has recently begun to load a key.
    pub(super) fill_leases: Option<Box<FillLeases>>,
    /// Keyspace events.
    pub(crate) events_enabled: bool,
    pub(super) events: Vec<KeyEventWithKey>,
    pub(crate) modified_keys_enabled: bool,
    pub(super) modified_keys: ModifiedKeys,
    /// One byte for each slot, see [`HIDDEN`]; empty until a slot has a flag.
    pub(super) slot_flags: Vec<u8>,
    pub(crate) dirty_keys: [Option<Box<DirtyKeys>>; DIRTY_KEY_SETS_MAX],
    /// Hidden slots, each with its number of entries that have an expiration.
    pub(super) hidden: HashMap<LocalSlot, usize, RandomState>,
    pub(super) hidden_entries: usize,
    pub(super) hidden_with_ttl: usize,
    /// Number of slots of which this node is a replica.
    pub(super) replica_slots: usize,
    /// Number of the slots that are being handed over.
    pub(super) paused_slots: usize,
    /// `None` if no other node is a replica of these slots.
    pub(crate) log: Option<Box<ReplicationLog>>,
    /// `None` until a slot is replicated.
    pub(crate) journals: Option<Box<Journals>>,
    /// The slot that a snapshot has saved in part.
    pub(crate) open_slot: Option<Box<OpenSlot>>,
    /// `None` unless a Redis replicates this server ([`crate::snapshot::changed_keys`]).
    pub(crate) changed_keys: Option<Box<PendingKeys>>,
}

impl Observers {
    pub(super) fn is_idle(&self) -> bool {
        !self.events_enabled
            && !self.modified_keys_enabled
            && self.watched.is_empty()
            && self.blocking_keys.is_empty()
            && self.fill_leases.is_none()
            && self.hidden.is_empty()
            && self.log.is_none()
            && self.journals.is_none()
            && self.open_slot.is_none()
            && self.changed_keys.is_none()
            && self.dirty_keys.iter().all(Option::is_none)
    }

    pub(super) fn flags_of(&self, slot: LocalSlot) -> u8 {
        self.slot_flags.get(slot.index()).copied().unwrap_or(0)
    }

    pub(super) fn flags_mut(&mut self, slot: LocalSlot, slots: usize) -> &mut u8 {
        if self.slot_flags.is_empty() {
            self.slot_flags.resize(slots, 0);
        }
        &mut self.slot_flags[slot.index()]
    }

    pub(super) fn bytes(&self) -> usize {
        let sets = self
            .dirty_keys
            .iter()
            .flatten()
            .map(|set| set.bytes())
            .chain(self.changed_keys.iter().map(|keys| keys.names.bytes()))
            .sum::<usize>();
        let log = self.log.as_ref().map_or(0, |log| log.bytes());
        let fill_leases = self
            .fill_leases
            .as_ref()
            .map_or(0, |fill_leases| fill_leases.bytes());
        let journals = self
            .journals
            .as_ref()
            .map_or(0, |journals| journals.counted_bytes());
        self.slot_flags.capacity() + sets + log + journals + fill_leases + self.observed_bytes
    }

    /// Makes the clients that block on a key run their commands again.
    #[inline]
    pub(super) fn wake_blocked(&mut self, key: &[u8]) {
        if let Some(blocking) = self.blocking_keys.get_mut(key)
            && !std::mem::replace(&mut blocking.has_changed, true)
        {
            self.ready_keys.push(key.into());
        }
    }

    /// As [`Self::wake_blocked`], for all keys that `is_changed` accepts.
    pub(super) fn wake_blocked_where(&mut self, is_changed: impl Fn(&[u8]) -> bool) {
        for (key, blocking) in &mut self.blocking_keys {
            if !blocking.has_changed && is_changed(key) {
                blocking.has_changed = true;
                self.ready_keys.push(key.clone());
            }
        }
    }

    /// Sets the flags of the watched keys that `is_changed` accepts.
    pub(super) fn invalidate_watched(&self, is_changed: impl Fn(&[u8]) -> bool) {
        for (_, flags) in self.watched.iter().filter(|(key, _)| is_changed(key)) {
            for flag in flags {
                flag.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Notifies the observers of a change, except the log, which `Db::notify_observers` writes.
    /// Returns whether memory usage may have changed.
    #[inline]
    pub(crate) fn notify(&mut self, change: &Change<'_>) -> bool {
        if change.edit == Edit::Unwatched {
            return self.notify_except_watchers(change);
        }
        if let Some(flags) = self.watched.get(change.key) {
            for flag in flags {
                flag.store(true, Ordering::Relaxed);
            }
        }
        let recorded = self.modified_keys_enabled && self.flags_of(change.slot) & HIDDEN == 0;
        if recorded {
            self.modified_keys
                .push(change.key, !change.cause.is_write());
        }
        recorded | self.notify_except_watchers(change)
    }

    /// Like [`Observers::notify`], without WATCH and client-side caching.
    fn notify_except_watchers(&mut self, change: &Change<'_>) -> bool {
        let &Change {
            slot,
            key,
            before,
            after,
            cause,
            ..
        } = change;
        self.wake_blocked(key);
        // Expiry and eviction say nothing about the source of the value, so a fill remains valid.
        if let Some(fill_leases) = &mut self.fill_leases
            && cause.is_write()
        {
            fill_leases.end(key);
        }

        let flags = self.flags_of(slot);
        // The owner of a hidden slot publishes its events.
        let mut has_grown = false;
        if self.events_enabled
            && flags & HIDDEN == 0
            && let Some(event) = event_of(change)
        {
            self.events.push((event, key.into()));
            has_grown = true;
        }

        if flags & HIDDEN != 0
            // Most changes at a replica overwrite a key, and need not look its slot up.
            && before != after
            && let Some(with_ttl) = self.hidden.get_mut(&slot)
        {
            self.hidden_entries += usize::from(after != KeyState::Absent);
            self.hidden_entries -= usize::from(before != KeyState::Absent);
            let with_ttl_before = *with_ttl;
            *with_ttl = (with_ttl_before + usize::from(after == KeyState::Volatile))
                .saturating_sub(usize::from(before == KeyState::Volatile));
            self.hidden_with_ttl = self.hidden_with_ttl + *with_ttl - with_ttl_before;
        }

        // A Redis that replicates this node gets only the node's own slots.
        if flags & HIDDEN == 0
            && let Some(keys) = &mut self.changed_keys
        {
            keys.record(slot, key);
            has_grown = true;
        }
        if let Some(number) = usize::from(flags & DIRTY_KEY_SET).checked_sub(1)
            && let Some(Some(set)) = self.dirty_keys.get_mut(number)
        {
            set.record(key);
            has_grown = true;
        }
        // Each node removes expired keys by itself.
        if cause != Cause::Expiry
            && let Some(journals) = &mut self.journals
        {
            has_grown |= journals.record(slot, key);
        }
        has_grown
    }
}

/// The keyspace event of a change, unless commands publish that themselves.
fn event_of(change: &Change<'_>) -> Option<KeyEvent> {
    match change.cause {
        Cause::Write | Cause::Rename => {
            (change.before == KeyState::Absent).then_some(KeyEvent::New)
        }
        // A stale entry has had its event at the end of its TTL.
        _ if change.edit == Edit::Unwatched => None,
        Cause::Expiry => Some(KeyEvent::Expired),
        Cause::Eviction => Some(KeyEvent::Evicted),
    }
}
