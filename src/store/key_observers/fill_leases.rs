//! The fill leases of one database in one shard: for each key, the client that loads its value from
//! the source.
//!
//! GETLEASE and GUARD open fill leases, and `command::cache` decides what they mean for a reply.
//! This table sees to it that each write or deletion of the key ends the fill lease. Expiry and
//! eviction do not, because they say nothing about the source. The table exists only while it has
//! fill leases, counts as used memory, and is not replicated.
//!
//! A fill lease stays in the table for a while after its end, because GUARD learns from the
//! requests that follow.
//!
//! Bounds: `FillLeases::open` for the fill leases, and `PURGED_TAGS_MAX`. To forget a fill lease is
//! safe: a fill with its token is refused, and no reader waits for it.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use ahash::RandomState;

/// Memory of a fill lease beyond the bytes of its key, with the slack of the maps.
const FILL_LEASE_BYTES: usize = 320;
/// A group may have this part of the table's memory even if the others leave none.
const GROUP_PARTS_MAX: usize = 16;
/// The oldest fill leases of a full group among which a connection looks for one of its own to give
/// up.
const SEARCHED_FILL_LEASES_MAX: usize = 64;
/// Purged tags that a table remembers. Fills with tags are refused if their fill lease is older
/// than all of them.
const PURGED_TAGS_MAX: usize = 4096;
/// Time for which a fill lease without a fill is remembered after its end.
const UNFILLED_MEMORY_MS: u64 = 10_000;
/// Fill leases of a group that one slice of maintenance removes.
const FORGOTTEN_PER_SLICE: usize = 64;

/// The connection of a client, also if it ends at the gateway of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionId {
    /// Identifies the node to which the client is connected; 0 for this one. A link would not do,
    /// because the requests of one client take several.
    pub node: u64,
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
    /// Whether the period lasts at this time. Workers read the clock at different moments, so a
    /// time shortly before the start counts. A clock that is set back further ends the period.
    pub fn lasts(self, now_ms: u64) -> bool {
        now_ms.abs_diff(self.start_ms) < self.length_ms
    }

    /// The end in Unix ms.
    pub fn end_ms(self) -> u64 {
        self.start_ms + self.length_ms
    }
}

/// The way in which a client got its fill lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grant {
    /// GETLEASE has returned this random number, which the fill must present.
    Token(u64),
    /// Under GUARD, a read has missed.
    Miss,
    /// Under REFRESH, a read got nil shortly before the key expires.
    EarlyRefresh,
}

/// The parts of a fill lease that stay as they were at its start.
#[derive(Clone, Copy, Debug)]
pub struct FillLeaseTerms {
    pub grant: Grant,
    pub holder: ConnectionId,
    /// Identifies the holder's user.
    pub user: u64,
    pub period: Period,
    /// Time from the start for which readers under GUARD wait for the fill.
    pub wait_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FillLeaseState {
    /// The key has not changed since the grant. The time of the fill lease may be over.
    Unfilled,
    /// Only unconditional SETs have followed. Clients that have missed together all write, so each
    /// of these is a fill.
    Filled,
    /// Any other write or a deletion has followed, or UNLEASE.
    Ended,
}

/// The signs so far of whether it pays to wait for the fill of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    None,
    /// Another connection than the holder has missed the key, and has not waited.
    SecondMiss,
    /// After that, this connection has filled the key soon enough for a waiting reader.
    FilledBy(ConnectionId),
    /// GUARD has learned from this fill lease. Each one counts once.
    Used,
}

/// The last fill lease of a key.
#[derive(Clone, Copy, Debug)]
pub struct FillLease {
    pub terms: FillLeaseTerms,
    /// As the period of the terms, for the last client that has missed the key. Those that do not
    /// wait load it, too.
    pub last_load: Period,
    /// Unix ms since which the key has been loaded. A slow load outlasts several fill leases.
    pub loading_since_ms: u64,
    pub evidence: Evidence,
    /// Number of readers under GUARD that have begun to wait, and the sum of their times of arrival
    /// after the start.
    pub waiters: u64,
    pub arrivals_ms: u64,
    /// Those of them whose wait has ended.
    pub ended_waiters: u64,
    state: FillLeaseState,
    /// Position among the fill leases and purged tags of the table.
    serial: u64,
}

impl FillLease {
    /// Whether the holder may still fill the key, and no other client should load it.
    pub fn is_open(&self, now_ms: u64) -> bool {
        self.state == FillLeaseState::Unfilled && self.terms.period.lasts(now_ms)
    }

    /// Whether a miss has opened the fill lease, and the key has not changed since. The time of the
    /// fill lease may be over.
    pub fn is_unfilled_miss(&self) -> bool {
        self.terms.grant == Grant::Miss && self.state == FillLeaseState::Unfilled
    }

    /// Whether a write without a token is a fill.
    pub fn accepts_unconditional_fill(&self, now_ms: u64) -> bool {
        !self.group().has_tokens
            && self.state != FillLeaseState::Ended
            && self.last_load.lasts(now_ms)
    }

    /// Records that the write which has just ended the fill lease was an unconditional fill.
    /// Further ones may follow.
    pub fn record_unconditional_fill(&mut self) {
        self.state = FillLeaseState::Filled;
    }

    /// Whether the fill lease still matters. The table may keep one for longer.
    pub fn is_remembered(&self, now_ms: u64) -> bool {
        let memory_ms = if self.is_unfilled_miss() {
            UNFILLED_MEMORY_MS
        } else {
            0
        };
        Period {
            length_ms: self.last_load.length_ms + memory_ms,
            ..self.last_load
        }
        .lasts(now_ms)
    }

    fn group(&self) -> LeaseGroupId {
        LeaseGroupId {
            user: self.terms.user,
            has_tokens: matches!(self.terms.grant, Grant::Token(_)),
        }
    }
}

/// The fill leases that may displace each other: those of one user, either with a token or without.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LeaseGroupId {
    user: u64,
    has_tokens: bool,
}

#[derive(Debug, Default)]
struct LeaseGroup {
    by_serial: BTreeMap<u64, Arc<[u8]>>,
    bytes: usize,
}

/// A tag that was purged while the table had fill leases.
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
    /// No group is empty.
    groups: BTreeMap<LeaseGroupId, LeaseGroup>,
    /// Memory of all groups.
    bytes: usize,
    last_serial: u64,
    /// Oldest first. The tags of a value are unknown until its fill, so a purge cannot find the
    /// fill leases that it revokes.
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

    pub(super) fn get(&self, key: &[u8]) -> Option<&FillLease> {
        self.by_key.get(key)
    }

    pub(super) fn get_mut(&mut self, key: &[u8]) -> Option<&mut FillLease> {
        self.by_key.get_mut(key)
    }

    pub(super) fn keys_where(&self, matches: impl Fn(&[u8]) -> bool) -> Vec<Arc<[u8]>> {
        self.by_key
            .keys()
            .filter(|key| matches(key))
            .cloned()
            .collect()
    }

    /// Opens a fill lease, which replaces the last one of the key.
    ///
    /// A group may have as much memory as is still free of `bytes_max`, so a flood leaves half of
    /// it to others. Beyond that, a new fill lease displaces old ones of its own group, and never
    /// those of another.
    pub(super) fn open(
        &mut self,
        key: &[u8],
        terms: FillLeaseTerms,
        bytes_max: usize,
    ) -> &mut FillLease {
        self.remove(key);
        let fill_lease = FillLease {
            terms,
            last_load: terms.period,
            loading_since_ms: terms.period.start_ms,
            evidence: Evidence::None,
            waiters: 0,
            arrivals_ms: 0,
            ended_waiters: 0,
            state: FillLeaseState::Unfilled,
            serial: self.next_serial(),
        };
        while let Some(displaced) = self.displaced_by(&fill_lease, bytes_max) {
            self.remove(&displaced);
        }
        let key = Arc::<[u8]>::from(key);
        let group = self.groups.entry(fill_lease.group()).or_default();
        group.by_serial.insert(fill_lease.serial, Arc::clone(&key));
        group.bytes += FILL_LEASE_BYTES + key.len();
        self.bytes += FILL_LEASE_BYTES + key.len();
        self.by_key.entry(key).or_insert(fill_lease)
    }

    /// The key of a fill lease that must go before a new one is added, if there is one.
    fn displaced_by(&self, new: &FillLease, bytes_max: usize) -> Option<Arc<[u8]>> {
        let allowed_bytes = bytes_max
            .saturating_sub(self.bytes)
            .max(bytes_max / GROUP_PARTS_MAX);
        let group = self
            .groups
            .get(&new.group())
            .filter(|group| group.bytes >= allowed_bytes)?;
        // Many applications have only one user, so a connection that floods the table pays for that
        // itself.
        let mut oldest = group.by_serial.values().take(SEARCHED_FILL_LEASES_MAX);
        let own = oldest.find(|key| {
            self.get(key)
                .is_some_and(|old| old.terms.holder == new.terms.holder)
        });
        own.or(group.by_serial.values().next()).cloned()
    }

    /// Removes some of the fill leases that no longer matter. Returns whether there may be more.
    pub(super) fn forget_slice(&mut self, now_ms: u64) -> bool {
        let is_old = |key: &&Arc<[u8]>| {
            self.get(key)
                .is_some_and(|fill_lease| !fill_lease.is_remembered(now_ms))
        };
        let mut forgotten = Vec::new();
        for group in self.groups.values() {
            forgotten.extend(
                group
                    .by_serial
                    .values()
                    .take(FORGOTTEN_PER_SLICE)
                    .take_while(is_old)
                    .cloned(),
            );
        }
        for key in &forgotten {
            self.remove(key);
        }
        forgotten.len() >= FORGOTTEN_PER_SLICE
    }

    /// Ends a fill lease, and forgets it unless readers have waited for it.
    pub(super) fn close(&mut self, key: &[u8]) {
        self.end(key);
        if self
            .get(key)
            .is_some_and(|fill_lease| fill_lease.waiters == 0)
        {
            self.remove(key);
        }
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

    /// Whether the tag with this hash may have been purged since a fill lease was opened.
    pub(super) fn is_purged_since(&self, fill_lease: &FillLease, hash: u64) -> bool {
        let mut later = self
            .purged_tags
            .iter()
            .rev()
            .take_while(|purged| purged.serial > fill_lease.serial);
        self.dropped_tag_serial > fill_lease.serial || later.any(|purged| purged.hash == hash)
    }

    /// Ends the fill lease of a key that is written or deleted. Returns whether the key has one.
    #[inline(never)]
    pub(super) fn end(&mut self, key: &[u8]) -> bool {
        let Some(fill_lease) = self.by_key.get_mut(key) else {
            return false;
        };
        fill_lease.state = FillLeaseState::Ended;
        true
    }

    /// Ends all fill leases, because the database was replaced.
    pub(super) fn end_all(&mut self) {
        for fill_lease in self.by_key.values_mut() {
            fill_lease.state = FillLeaseState::Ended;
        }
    }

    fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        let Some(fill_lease) = self.by_key.remove(key) else {
            return;
        };
        let Some(group) = self.groups.get_mut(&fill_lease.group()) else {
            return;
        };
        group.by_serial.remove(&fill_lease.serial);
        group.bytes -= FILL_LEASE_BYTES + key.len();
        self.bytes -= FILL_LEASE_BYTES + key.len();
        if group.by_serial.is_empty() {
            self.groups.remove(&fill_lease.group());
        }
    }
}
