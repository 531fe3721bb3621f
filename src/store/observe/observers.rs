//! Observers of one database: WATCH, blocked clients, keyspace events, client-side caching, slot migration,
//! replication, snapshots and fill leases.
//!
//! Migrations record dirty keys ([`crate::transfer::dirty_keys`]), and slots that are being imported stay
//! hidden until this node owns them. All of this hangs on one pointer in [`crate::db::Db`]. It is null if
//! there are no observers, so a change then costs a single test.
//!
//! Entries of a hidden slot are neither counted, listed nor chosen at random. Their expirations are not counted
//! either, because the slot's owner does that. They may be evicted, unless this node is a replica of the slot.
//! Invariant: `hidden_entries` and `hidden_with_ttl` are sums over the hidden slots. For slots that were not empty
//! when they were hidden, the number with an expiration is an estimate.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ahash::RandomState;

use crate::capture::open_slot::OpenSlot;
use crate::local_slot::LocalSlot;
use crate::observe::change::{Change, Edit, KeyState};
use crate::observe::events::{KeyEvent, KeyEventWithKey};
use crate::observe::fill_leases::FillLeases;
use crate::observe::invalidation::ModifiedKeys;
use crate::transfer::dirty_keys::{DIRTY_KEY_SETS_MAX, DirtyKeys};
use crate::transfer::log::ReplicationLog;

/// Bit of a slot's flags: the slot is hidden.
pub(super) const HIDDEN: u8 = 1 << 7;
/// Bit of a slot's flags: this node is a replica of the slot. Only hidden slots have it.
pub(super) const FOLLOWED: u8 = 1 << 5;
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
    /// Keyspace events, and the cause of the next removal.
    pub(super) events_enabled: bool,
    pub(super) events: Vec<KeyEventWithKey>,
    pub(super) removal_cause: Option<KeyEvent>,
    pub(super) modified_keys_enabled: bool,
    pub(super) modified_keys: ModifiedKeys,
    /// One byte for each slot, see [`HIDDEN`]; empty until a slot has a flag.
    pub(super) slot_flags: Vec<u8>,
    pub(super) dirty_keys: [Option<Box<DirtyKeys>>; DIRTY_KEY_SETS_MAX],
    /// Hidden slots, each with its number of entries that have an expiration.
    pub(super) hidden: HashMap<LocalSlot, usize, RandomState>,
    pub(super) hidden_entries: usize,
    pub(super) hidden_with_ttl: usize,
    /// Number of slots of which this node is a replica.
    pub(super) followed_slots: usize,
    /// `None` if no other node is a replica of these slots.
    pub(crate) log: Option<Box<ReplicationLog>>,
    /// The slot that a snapshot has saved in part.
    pub(crate) open_slot: Option<Box<OpenSlot>>,
    /// `None` unless a Redis replicates this server ([`crate::capture::changed_keys`]).
    pub(crate) changed_keys: Option<Box<DirtyKeys>>,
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
            .chain([&self.changed_keys])
            .flatten()
            .map(|set| set.bytes())
            .sum::<usize>();
        let log = self.log.as_ref().map_or(0, |log| log.bytes());
        let leases = self.fill_leases.as_ref().map_or(0, |leases| leases.bytes());
        self.slot_flags.capacity() + sets + log + leases + self.observed_bytes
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

    /// Notifies all observers of a change. Returns whether memory usage may have changed.
    #[inline]
    pub(super) fn notify(&mut self, change: &Change<'_>) -> bool {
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
            self.modified_keys.push(change.key, self.removal_cause.is_some());
        }
        recorded | self.notify_except_watchers(change)
    }

    /// Like [`Observers::notify`], without WATCH and client-side caching.
    fn notify_except_watchers(&mut self, change: &Change<'_>) -> bool {
        let &Change { slot, key, before, after, edit, .. } = change;
        self.wake_blocked(key);
        // Only expiry and eviction have a cause.
        if let Some(leases) = &mut self.fill_leases
            && self.removal_cause.is_none()
        {
            leases.end(key);
        }
        // A stale entry has had its event at the end of its TTL.
        let cause = self.removal_cause.take().filter(|_| edit != Edit::Unwatched);
        let flags = self.flags_of(slot);
        // The owner of a hidden slot publishes its events.
        let has_event =
            self.events_enabled && flags & HIDDEN == 0 && self.record_event(cause, key, before, after);
        if flags & HIDDEN != 0
            && let Some(with_ttl) = self.hidden.get_mut(&slot)
        {
            self.hidden_entries += usize::from(after != KeyState::Absent);
            self.hidden_entries -= usize::from(before != KeyState::Absent);
            let with_ttl_before = *with_ttl;
            *with_ttl = (with_ttl_before + usize::from(after == KeyState::Volatile))
                .saturating_sub(usize::from(before == KeyState::Volatile));
            self.hidden_with_ttl = self.hidden_with_ttl + *with_ttl - with_ttl_before;
        }
        let changed_keys = self.changed_keys.as_mut().filter(|_| flags & HIDDEN == 0);
        let is_followed = changed_keys.map(|keys| keys.record(key)).is_some();
        has_event | is_followed | self.record_dirty_key(slot, key)
    }

    /// Records a key for the migration of its slot, if there is one. Returns whether it did.
    fn record_dirty_key(&mut self, slot: LocalSlot, key: &[u8]) -> bool {
        let number = usize::from(self.flags_of(slot) & DIRTY_KEY_SET).checked_sub(1);
        let set = number.and_then(|number| self.dirty_keys.get_mut(number)?.as_deref_mut());
        set.map(|set| set.record(key)).is_some()
    }

    /// Records the event of a change, if there is one. Returns whether it did.
    fn record_event(
        &mut self,
        cause: Option<KeyEvent>,
        key: &[u8],
        before: KeyState,
        after: KeyState,
    ) -> bool {
        let event = match (before, after) {
            (KeyState::Absent, KeyState::Absent) => None,
            (KeyState::Absent, _) => Some(KeyEvent::New),
            _ => cause,
        };
        self.events.extend(event.map(|event| (event, key.into())));
        event.is_some()
    }
}
