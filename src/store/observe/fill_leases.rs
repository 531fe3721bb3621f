//! The fill leases of one database in one shard: for each key, the client that loads its value from the source.
//!
//! GETLEASE and GUARD open leases, and `command::cache` decides what they mean for a reply. This table sees to it that
//! each write or deletion of the key ends the lease. Expiry and eviction do not, because they say nothing about the
//! source. The table exists only while it has leases, counts as used memory, and is not replicated.
//!
//! A lease stays in the table for a while after its end, because GUARD treats a key by the fate of its last lease.
//!
//! Bounds: those of [`fill_registry`](super::fill_registry), and `PURGED_TAGS_MAX`. To forget a lease is always safe: its
//! fill is refused.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use ahash::RandomState;

/// Memory of a lease beyond the bytes of its key, with the slack of the maps.
const LEASE_BYTES: usize = 256;
/// Purged tags that a table remembers. Fills with tags are refused if their lease is older than all of them.
const PURGED_TAGS_MAX: usize = 4096;
/// Time for which a lease without a fill is remembered after its end.
const UNFILLED_MEMORY_MS: u64 = 10_000;
/// Leases that one slice of maintenance removes.
const FORGOTTEN_PER_SLICE: usize = 64;

/// The connection of a client, also if it ends at the gateway of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionId {
    /// Id of the connection to this node: that of the client, or a gateway's link.
    pub local: u64,
    /// Id of the client at the node to which it is connected.
    pub client: u64,
}

/// A stretch of wall-clock time.
#[derive(Clone, Copy, Debug)]
pub struct Period {
    /// Unix ms.
    pub start_ms: u64,
    pub length_ms: u64,
}

impl Period {
    /// Whether the period lasts at this time. Workers read the clock at different moments, so a time shortly before the
    /// start counts. A clock that is set back further ends the period.
    pub fn lasts(self, now_ms: u64) -> bool {
        now_ms.abs_diff(self.start_ms) < self.length_ms
    }

    /// The end in Unix ms.
    pub fn end_ms(self) -> u64 {
        self.start_ms + self.length_ms
    }
}

/// The way in which a client got its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grant {
    /// GETLEASE has returned this random number, which the fill must present.
    Token(u64),
    /// Under GUARD, a read has missed.
    Miss,
    /// Under GUARD, a read got nil shortly before the key expires.
    EarlyRefresh,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaseState {
    /// The key has not changed since the grant. The time of the lease may be over.
    Unfilled,
    /// Only plain writes have followed. Clients that have missed together all write, so each of these is a fill.
    Filled,
    /// Any other write or a deletion has followed, or UNLEASE.
    Ended,
}

/// A deletion of the key while a client was loading it.
#[derive(Clone, Copy, Debug)]
struct Deletion {
    by: ConnectionId,
    /// The time in which that client's fill is expected.
    during: Period,
}

/// The last lease of a key.
#[derive(Clone, Copy, Debug)]
pub struct FillLease {
    pub grant: Grant,
    pub holder: ConnectionId,
    pub period: Period,
    /// As `period`, for the last client that has missed the key. After a wait for a slow load, several clients load it.
    last_load: Period,
    /// Unix ms since which the key has been loaded. A slow load outlasts several leases.
    pub loading_since_ms: u64,
    /// An earlier lease has run out without a fill, and the key has not been written since.
    pub follows_unfilled: bool,
    state: LeaseState,
    /// Later leases inherit it, because the outdated fill may still come.
    deletion: Option<Deletion>,
    /// Position among the leases and purged tags of the table.
    serial: u64,
}

impl FillLease {
    /// Whether the holder may still fill the key, and no other client should load it.
    pub fn is_open(&self, now_ms: u64) -> bool {
        self.state == LeaseState::Unfilled && self.period.lasts(now_ms)
    }

    /// Whether a miss has opened the lease, and its time is over without a fill.
    pub fn has_run_out(&self, now_ms: u64) -> bool {
        self.grant == Grant::Miss && self.state == LeaseState::Unfilled && !self.period.lasts(now_ms)
    }

    /// Whether a write without a token is a fill under GUARD.
    pub fn accepts_plain_fill(&self, now_ms: u64) -> bool {
        !matches!(self.grant, Grant::Token(_))
            && self.state != LeaseState::Ended
            && self.last_load.lasts(now_ms)
    }

    /// Whether this connection may write a value that it has loaded before another one deleted the key.
    pub fn may_be_outdated(&self, writer: ConnectionId, now_ms: u64) -> bool {
        self.deletion.is_some_and(|deletion| deletion.by != writer && deletion.during.lasts(now_ms))
    }

    fn is_remembered(&self, now_ms: u64) -> bool {
        let memory_ms = if self.has_run_out(now_ms) { UNFILLED_MEMORY_MS } else { 0 };
        let remembered = Period { length_ms: self.last_load.length_ms + memory_ms, ..self.last_load };
        remembered.lasts(now_ms) || self.deletion.is_some_and(|deletion| deletion.during.lasts(now_ms))
    }
}

/// A tag that was purged while the table had leases.
#[derive(Clone, Copy, Debug)]
struct PurgedTag {
    serial: u64,
    /// Two tags with the same hash cost a refused fill.
    hash: u64,
}

/// The table; see the module.
#[derive(Debug, Default)]
pub(super) struct FillLeases {
    by_key: HashMap<Arc<[u8]>, FillLease, RandomState>,
    by_serial: BTreeMap<u64, Arc<[u8]>>,
    /// Memory of the leases.
    bytes: usize,
    last_serial: u64,
    /// Oldest first. The tags of a value are unknown until its fill, so a purge cannot find the leases that it revokes.
    purged_tags: VecDeque<PurgedTag>,
    /// Serial of the last tag that `purged_tags` has dropped.
    dropped_tag_serial: u64,
}

impl FillLeases {
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.purged_tags.capacity() * size_of::<PurgedTag>()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<FillLease> {
        self.by_key.get(key).copied()
    }

    pub(super) fn keys_where(&self, matches: impl Fn(&[u8]) -> bool) -> Vec<Arc<[u8]>> {
        self.by_key.keys().filter(|key| matches(key)).cloned().collect()
    }

    /// Opens a lease, which replaces the last one of the key.
    pub(super) fn open(&mut self, key: &[u8], grant: Grant, holder: ConnectionId, period: Period) {
        let now_ms = period.start_ms;
        let last = self.remove(key).filter(|last| last.is_remembered(now_ms));
        let run_out = last.filter(|last| last.has_run_out(now_ms));
        let lease = FillLease {
            grant,
            holder,
            period,
            last_load: period,
            loading_since_ms: run_out
                .filter(|_| grant == Grant::Miss)
                .map_or(now_ms, |last| last.loading_since_ms),
            follows_unfilled: run_out.is_some() || last.is_some_and(|last| last.follows_unfilled),
            state: LeaseState::Unfilled,
            deletion: last.and_then(|last| last.deletion).filter(|deletion| deletion.during.lasts(now_ms)),
            serial: self.next_serial(),
        };
        self.bytes += LEASE_BYTES + key.len();
        let key = Arc::<[u8]>::from(key);
        self.by_serial.insert(lease.serial, Arc::clone(&key));
        self.by_key.insert(key, lease);
    }

    /// Drops the oldest leases until the others take at most `bytes_max`. The newest one stays.
    pub(super) fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max && self.by_key.len() > 1 && self.remove_oldest(|_| true) {}
    }

    /// Removes some of the leases that no longer matter. Returns whether there may be more.
    pub(super) fn forget_slice(&mut self, now_ms: u64) -> bool {
        (0..FORGOTTEN_PER_SLICE).all(|_| self.remove_oldest(|lease| !lease.is_remembered(now_ms)))
    }

    pub(super) fn record_further_load(&mut self, key: &[u8], now_ms: u64) {
        if let Some(lease) = self.by_key.get_mut(key) {
            lease.last_load.start_ms = now_ms;
        }
    }

    pub(super) fn record_plain_fill(&mut self, key: &[u8]) {
        if let Some(lease) = self.by_key.get_mut(key) {
            lease.state = LeaseState::Filled;
        }
    }

    /// Ends a lease, and forgets it unless it remembers a deletion.
    pub(super) fn close(&mut self, key: &[u8]) {
        self.record_change(key);
        if self.get(key).is_some_and(|lease| lease.deletion.is_none()) {
            self.remove(key);
        }
    }

    /// Ends the lease of a key that a client deletes. Returns whether the key has one.
    pub(super) fn record_deletion(&mut self, key: &[u8], by: ConnectionId) -> bool {
        let Some(lease) = self.by_key.get_mut(key) else { return false };
        let earlier = lease.deletion.map(|deletion| deletion.during);
        let own = (lease.state == LeaseState::Unfilled).then_some(lease.last_load);
        let during = earlier.into_iter().chain(own).max_by_key(|period| period.end_ms());
        lease.deletion = during.map(|during| Deletion { by, during });
        lease.state = LeaseState::Ended;
        true
    }

    pub(super) fn record_purged_tag(&mut self, hash: u64) {
        if self.purged_tags.len() == PURGED_TAGS_MAX
            && let Some(dropped) = self.purged_tags.pop_front()
        {
            self.dropped_tag_serial = dropped.serial;
        }
        let serial = self.next_serial();
        self.purged_tags.push_back(PurgedTag { serial, hash });
    }

    /// Whether the tag with this hash may have been purged since a lease was opened.
    pub(super) fn is_purged_since(&self, lease: &FillLease, hash: u64) -> bool {
        let mut later = self.purged_tags.iter().rev().take_while(|purged| purged.serial > lease.serial);
        self.dropped_tag_serial > lease.serial || later.any(|purged| purged.hash == hash)
    }

    /// Ends the lease of a key that has changed.
    #[inline(never)]
    pub(super) fn record_change(&mut self, key: &[u8]) {
        if let Some(lease) = self.by_key.get_mut(key) {
            lease.state = LeaseState::Ended;
            lease.follows_unfilled = false;
        }
    }

    /// Ends all leases, because the database was replaced.
    pub(super) fn end_all(&mut self) {
        for lease in self.by_key.values_mut() {
            lease.state = LeaseState::Ended;
        }
    }

    fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<FillLease> {
        let lease = self.by_key.remove(key)?;
        self.by_serial.remove(&lease.serial);
        self.bytes -= LEASE_BYTES + key.len();
        Some(lease)
    }

    /// Removes the oldest lease if `is_removable` returns true for it. Returns whether it did.
    fn remove_oldest(&mut self, is_removable: impl FnOnce(&FillLease) -> bool) -> bool {
        let Some(key) = self.by_serial.values().next().map(Arc::clone) else { return false };
        self.by_key.get(&key).is_some_and(is_removable) && self.remove(&key).is_some()
    }
}
