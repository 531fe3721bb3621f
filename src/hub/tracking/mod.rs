//! Client tracking: the server side of client-side caching. It knows the keys that clients may have
//! cached, and sends invalidations when they change.
//!
//! In default mode, the table remembers which client has read which key
//! ([`Tracking::record_read`]). In broadcasting mode, a client gets all changes under its prefixes.
//! After a command, its thread collects the changed keys under the shard locks
//! ([`Tracking::collect`]), which removes them from the table. It sends the invalidations after the
//! locks are released ([`Tracking::send_invalidations`]). Changes without a command, such as
//! expiry, eviction and slot migration, wait in the store
//! ([`larder_store::key_observers::invalidation`]) for the next command or a worker's periodic
//! maintenance.
//!
//! No invalidation is missed. A read is recorded under its shard's lock, after the read. A later
//! change is noted under the same lock, so it is collected after the read was recorded. The thread
//! that collects it removes the key from the table and sends the invalidation. A client may get an
//! invalidation for a change that it has already seen, which is harmless.
//!
//! The table has at most `tracking-table-max-keys` keys, and a quarter of `maxmemory-clients`.
//! Beyond that the oldest are removed and invalidated.
//! Disconnected clients are removed immediately in broadcasting mode. In default mode they are
//! removed when a key changes, or by a sweep ([`Tracking::maintain`]). While no client tracks,
//! changes are not noted, and a command pays one relaxed load.
//!
//! Locks are leaves and never nested, except that `clients_by_id` may be locked within a shard's
//! table. The caller may hold a shard lock of the store.
//!
//! - `table`: the tracked keys of one shard
//! - `prefixes`: prefixes of clients in broadcasting mode
//! - `invalidation`: encodes and delivers invalidations
//! - `background`: the invalidations that no command sends
//! - `slot_loss`: invalidations after a slot loss
//! - [`other_nodes`]: keys that gateway clients have read on other nodes

mod background;
mod invalidation;
pub mod other_nodes;
mod prefixes;
mod slot_loss;
mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};

use ahash::RandomState;

use crate::clients::{Client, Clients, flag};
use crate::tracking::invalidation::Broadcast;
use crate::tracking::other_nodes::Feeds;
use larder_base::lock::{Mutex, RwLock};
use larder_store::key::Key;
use larder_store::key_observers::invalidation::{ModifiedKey, ModifiedKeys};
use larder_store::keyspace::Keyspace;
use larder_store::shard::Shard;
use prefixes::Prefixes;
use table::{CountDelta, EntryChunk, RemovedKey, TrackingTable};

pub use crate::tracking::invalidation::DeliveryContext;
pub use crate::tracking::slot_loss::SlotLoss;

/// Minimum number of keys that one command removes from a table over its limit; more than most
/// commands read.
const EVICTED_PER_COMMAND: usize = 64;
/// Maximum number of keys that one maintenance step removes from a table over its limit.
const EVICTED_PER_TICK: usize = 4096;
/// Entries per shard that one maintenance step checks for disconnected clients.
const SWEPT_PER_TICK: usize = 256;
/// Retired chunks that one maintenance step frees.
const FREED_CHUNKS_PER_TICK: usize = 16;
/// Capacity that is kept for the next command.
const KEPT_CAPACITY: usize = 1024;
/// Estimated memory of a prefix beside its bytes, in each of the two tables that have it.
const PREFIX_BYTES: usize = 100;
/// Age of an empty table.
const NO_AGE: u64 = u64::MAX;

/// Prefixes of one client, in order.
type PrefixList = BTreeSet<Box<[u8]>>;

/// Options of CLIENT TRACKING.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackingOptions {
    /// Id of the client that receives the invalidations; 0 for the client itself.
    pub redirect: u64,
    /// Invalidations for all keys with a prefix, not only for those that the client has read.
    pub bcast: bool,
    /// No invalidations for the client's own changes.
    pub noloop: bool,
}

/// Invalidations that are not sent yet.
#[derive(Debug, Default)]
pub struct PendingInvalidations {
    /// All keys are invalid.
    all: bool,
    /// Keys that were in the table.
    keys: Vec<InvalidatedKey>,
    /// Changed keys, for clients in broadcasting mode.
    changed: ModifiedKeys,
}

/// A key that was removed from the table.
#[derive(Debug)]
struct InvalidatedKey {
    removed: RemovedKey,
    /// The server changed it without a command.
    by_server: bool,
    /// Position among the changes of one command.
    sequence: u32,
}

impl PendingInvalidations {
    /// Whether there is nothing to send.
    #[inline]
    pub fn is_empty(&self) -> bool {
        !self.all && self.keys.is_empty() && self.changed.is_empty()
    }

    /// Marks all keys as invalid.
    pub fn invalidate_all(&mut self) {
        self.all = true;
    }
}

#[derive(Debug)]
#[repr(align(128))]
struct TrackingShard {
    table: Mutex<TrackingTable>,
    /// Entries that the sweep must still check since a client has disconnected.
    unswept: AtomicUsize,
    /// Its part of [`Tracking::used_bytes`]; written under the lock of the table.
    used_bytes: AtomicUsize,
}

/// The size of client tracking at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackingTotals {
    pub clients: u64,
    /// Keys in the invalidation table.
    pub keys: u64,
    /// Pairs of key and client in the table.
    pub items: u64,
    /// Prefixes in broadcasting mode.
    pub prefixes: u64,
    /// Memory of the table.
    pub bytes: u64,
}

/// The state of client tracking.
#[derive(Debug, Default)]
pub struct Tracking {
    /// Indexed by shard of the store.
    shards: Box<[TrackingShard]>,
    /// Age of the oldest key by shard; written under the lock of its table.
    oldest: Box<[AtomicU64]>,
    next_age: AtomicU64,
    keys: AtomicUsize,
    items: AtomicUsize,
    used_bytes: AtomicUsize,
    /// Bound of `used_bytes`; 0 for none.
    max_bytes: AtomicUsize,
    /// Clients with tracking enabled, and those of them in broadcasting mode.
    clients: AtomicUsize,
    broadcast_clients: AtomicUsize,
    /// Number of times that tracking was enabled, and the value of it at which tracking was last
    /// found unused.
    enabled_epoch: AtomicU64,
    disabled_epoch: AtomicU64,
    /// Connected clients that have ever enabled tracking, by tracking id.
    clients_by_id: RwLock<HashMap<u32, Arc<Client>, RandomState>>,
    last_id: AtomicU32,
    prefixes: RwLock<Prefixes>,
    /// Prefixes by client id.
    prefixes_by_client: Mutex<HashMap<u64, PrefixList, RandomState>>,
    /// Removed entries, freed in small steps.
    retired_chunks: Mutex<Vec<EntryChunk>>,
    /// Invalidations of other nodes.
    pub feeds: Feeds,
}

impl Tracking {
    /// A table for as many `shards` as the store has, without clients.
    pub fn new(shards: usize) -> Self {
        let hasher = RandomState::new();
        let part = |_| TrackingShard {
            table: Mutex::new(TrackingTable::new(hasher.clone())),
            unswept: AtomicUsize::new(0),
            used_bytes: AtomicUsize::new(0),
        };
        Self {
            shards: (0..shards).map(part).collect(),
            oldest: (0..shards).map(|_| AtomicU64::new(NO_AGE)).collect(),
            ..Self::default()
        }
    }

    /// Whether any client tracks; one relaxed load.
    #[inline]
    pub fn any(&self) -> bool {
        self.clients.load(Ordering::Relaxed) != 0
    }

    /// Whether [`maintain`](Self::maintain) has work.
    #[inline]
    pub(crate) fn needs_maintenance(&self) -> bool {
        self.enabled_epoch.load(Ordering::Relaxed) != self.disabled_epoch.load(Ordering::Relaxed)
            || !self.retired_chunks.lock().is_empty()
    }

    /// Current totals for INFO and metrics. O(shards).
    pub fn totals(&self) -> TrackingTotals {
        TrackingTotals {
            clients: self.clients.load(Ordering::Relaxed) as u64,
            keys: self.keys.load(Ordering::Relaxed) as u64,
            items: self.items.load(Ordering::Relaxed) as u64,
            prefixes: self.prefixes.read().len() as u64,
            bytes: self
                .shards
                .iter()
                .map(|part| part.table.lock().bytes() as u64)
                .sum(),
        }
    }

    /// Enables tracking for a client or changes its options; returns its tracking id.
    ///
    /// Afterwards the caller must make every shard note its changes
    /// ([`Shard::set_modified_keys_enabled`]).
    pub fn start(&self, client: &Arc<Client>, options: TrackingOptions) -> u32 {
        let number = self.tracking_id_of(client);
        client
            .tracking_redirect
            .store(options.redirect, Ordering::Relaxed);
        client.set(flag::TRACKING_BROKEN, false);
        client.set(flag::TRACKING_NOLOOP, options.noloop);
        if options.bcast && !client.has(flag::TRACKING_BCAST) {
            client.set(flag::TRACKING_BCAST, true);
            self.broadcast_clients.fetch_add(1, Ordering::SeqCst);
        }
        if !client.has(flag::TRACKING) {
            client.set(flag::TRACKING, true);
            self.clients.fetch_add(1, Ordering::SeqCst);
        }
        self.enabled_epoch.fetch_add(1, Ordering::SeqCst);
        number
    }

    /// The client's tracking id, assigned at the first call.
    fn tracking_id_of(&self, client: &Arc<Client>) -> u32 {
        let known = client.tracking_id.load(Ordering::Relaxed);
        if known != 0 {
            return known;
        }
        let mut followers = self.clients_by_id.write();
        // Ids wrap around after four billion, so skip those in use.
        let number = loop {
            let number = self.last_id.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
            if number != 0 && !followers.contains_key(&number) {
                break number;
            }
        };
        followers.insert(number, Arc::clone(client));
        client.tracking_id.store(number, Ordering::Relaxed);
        number
    }

    /// Tracks a prefix for a client in broadcasting mode.
    pub fn add_prefix(&self, client: &Arc<Client>, prefix: &[u8]) {
        if self.prefixes.write().add(prefix, client) {
            self.prefixes_by_client
                .lock()
                .entry(client.id)
                .or_default()
                .insert(prefix.into());
            client
                .prefix_bytes
                .fetch_add(PREFIX_BYTES + prefix.len(), Ordering::Relaxed);
        }
    }

    /// The prefixes of a client in broadcasting mode, in order.
    pub fn prefixes_of(&self, client: &Client) -> Vec<Box<[u8]>> {
        self.prefixes_by_client
            .lock()
            .get(&client.id)
            .into_iter()
            .flatten()
            .cloned()
            .collect()
    }

    /// Disables tracking for a client. Its keys stay in the table and count again if it returns to
    /// default mode, as in Redis.
    pub fn stop(&self, client: &Client) {
        if client.has(flag::TRACKING_BCAST) {
            let prefixes = self
                .prefixes_by_client
                .lock()
                .remove(&client.id)
                .unwrap_or_default();
            client.prefix_bytes.store(0, Ordering::Relaxed);
            let mut known = self.prefixes.write();
            for prefix in &prefixes {
                known.remove(prefix, client);
            }
            self.broadcast_clients.fetch_sub(1, Ordering::SeqCst);
        }
        if client.has(flag::TRACKING) {
            self.clients.fetch_sub(1, Ordering::SeqCst);
        }
        let all =
            flag::TRACKING | flag::TRACKING_BCAST | flag::TRACKING_BROKEN | flag::TRACKING_NOLOOP;
        client.set(all, false);
    }

    /// Removes a disconnected client.
    pub fn remove_client(&self, client: &Client) {
        let number = client.tracking_id.swap(0, Ordering::Relaxed);
        if number == 0 {
            return;
        }
        self.stop(client);
        self.clients_by_id.write().remove(&number);
        for part in &self.shards {
            let entries = part.table.lock().capacity();
            part.unswept.store(entries, Ordering::Relaxed);
        }
    }

    fn is_disconnected(&self, number: u32) -> bool {
        !self.clients_by_id.read().contains_key(&number)
    }

    /// Records that a client has read a key. Call it under the lock of the key's shard, after the
    /// read.
    pub fn record_read(&self, number: u32, key: &Key<'_>) {
        let Some(part) = self.shards.get(key.shard) else {
            return;
        };
        let age = || self.next_age.fetch_add(1, Ordering::Relaxed);
        let is_gone = |number| self.is_disconnected(number);
        let delta = {
            let mut table = part.table.lock();
            let delta = table.track(key.bytes, key.slot.number(), number, age, is_gone);
            self.publish(key.shard, &table);
            delta
        };
        self.adjust_counts(delta);
    }

    /// Removes some of the oldest keys if the table exceeds `max_keys`; 0 for no limit.
    #[inline]
    pub fn enforce_limit(&self, max_keys: usize, into: &mut PendingInvalidations) {
        if self.is_over_limit(max_keys) {
            self.evict_oldest(max_keys, EVICTED_PER_COMMAND, into);
        }
    }

    /// Memory of the tracked keys.
    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Bounds the memory of the tracked keys; 0 for no limit.
    pub(crate) fn set_max_bytes(&self, bytes: usize) {
        self.max_bytes.store(bytes, Ordering::Relaxed);
    }

    #[inline]
    fn is_over_limit(&self, max_keys: usize) -> bool {
        let max_bytes = self.max_bytes.load(Ordering::Relaxed);
        max_keys != 0 && self.keys.load(Ordering::Relaxed) > max_keys
            || max_bytes != 0 && self.used_bytes() > max_bytes
    }

    /// Publishes the size and the oldest age of a table after a change, under its lock.
    fn publish(&self, shard: usize, table: &TrackingTable) {
        let published = &self.shards[shard].used_bytes;
        let bytes = table.used_bytes();
        if published.load(Ordering::Relaxed) != bytes {
            let before = published.swap(bytes, Ordering::Relaxed);
            self.used_bytes
                .fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
        let age = table.oldest_age().unwrap_or(NO_AGE);
        if self.oldest[shard].load(Ordering::Relaxed) != age {
            self.oldest[shard].store(age, Ordering::Relaxed);
        }
    }

    fn adjust_counts(&self, delta: CountDelta) {
        // Adding a negative number in two's complement subtracts it.
        if delta.keys != 0 {
            self.keys.fetch_add(delta.keys as usize, Ordering::Relaxed);
        }
        if delta.items != 0 {
            self.items
                .fetch_add(delta.items as usize, Ordering::Relaxed);
        }
    }

    fn subtract_removed(&self, removed: &RemovedKey) {
        self.adjust_counts(CountDelta {
            keys: -1,
            items: -(removed.readers.len() as isize),
        });
    }

    /// Removes at most `count` of the oldest keys while the table exceeds `max_keys`. Returns
    /// whether it still does.
    fn evict_oldest(&self, max_keys: usize, count: usize, into: &mut PendingInvalidations) -> bool {
        for _ in 0..count {
            if !self.is_over_limit(max_keys) {
                return false;
            }
            let ages = self.oldest.iter().map(|age| age.load(Ordering::Relaxed));
            let Some((shard, _)) = ages.enumerate().min_by_key(|(_, age)| *age) else {
                return false;
            };
            let removed = {
                let mut table = self.shards[shard].table.lock();
                let removed = table.take_oldest();
                self.publish(shard, &table);
                removed
            };
            let Some(removed) = removed else { return false };
            self.subtract_removed(&removed);
            into.keys.push(InvalidatedKey {
                removed,
                by_server: true,
                sequence: 0,
            });
        }
        self.is_over_limit(max_keys)
    }

    /// Collects the keys that changed since the shard was locked. Call it under that lock.
    #[inline]
    pub fn collect(
        &self,
        number: usize,
        shard: &mut Shard,
        modified: &mut ModifiedKeys,
        into: &mut PendingInvalidations,
    ) {
        shard.take_modified_keys(modified);
        if !modified.is_empty() {
            self.process_modified_keys(
                modified,
                |change, into| self.take_changed(number, change, into),
                into,
            );
        }
    }

    /// Collects the keys that changed without a command.
    pub fn collect_pending(&self, keyspace: &Keyspace, into: &mut PendingInvalidations) {
        let mut modified = keyspace.take_modified_keys();
        self.process_modified_keys(
            &mut modified,
            |change, into| self.take_named(keyspace, change, into),
            into,
        );
    }

    fn process_modified_keys(
        &self,
        modified: &mut ModifiedKeys,
        take: impl Fn(ModifiedKey<'_>, &mut PendingInvalidations),
        into: &mut PendingInvalidations,
    ) {
        into.all |= modified.is_overflowed();
        if self.keys.load(Ordering::Relaxed) != 0 {
            for change in modified.iter() {
                take(change, into);
            }
        }
        if self.broadcast_clients.load(Ordering::SeqCst) != 0 {
            into.changed.append(modified);
            into.all |= into.changed.is_overflowed();
        }
        modified.clear();
    }

    /// As [`Self::take_changed`], for a key whose database is unknown. As in Redis, its name counts
    /// in all of them.
    fn take_named(
        &self,
        keyspace: &Keyspace,
        change: ModifiedKey<'_>,
        into: &mut PendingInvalidations,
    ) {
        let shard_map = keyspace.shard_map();
        self.take_changed(
            shard_map.shard_of(shard_map.slot_of(change.key)),
            change,
            into,
        );
        for shard in shard_map.hash_shards()..shard_map.shards() {
            if self.oldest[shard].load(Ordering::Relaxed) != NO_AGE {
                self.take_changed(shard, change, into);
            }
        }
    }

    /// Moves a changed key from the table to the invalidations.
    fn take_changed(&self, shard: usize, change: ModifiedKey<'_>, into: &mut PendingInvalidations) {
        let Some(part) = self.shards.get(shard) else {
            return;
        };
        let removed = {
            let mut table = part.table.lock();
            let removed = table.take(change.key);
            if removed.is_some() {
                self.publish(shard, &table);
            }
            removed
        };
        if let Some(removed) = removed {
            self.subtract_removed(&removed);
            into.keys.push(InvalidatedKey {
                removed,
                by_server: change.by_server,
                sequence: change.sequence,
            });
        }
    }

    /// Sends the invalidations and empties `invalid`. `author` is the client whose command made the
    /// changes; with NOLOOP it gets none of them.
    pub fn send_invalidations(
        &self,
        invalid: &mut PendingInvalidations,
        author: Option<u64>,
        delivery: &mut DeliveryContext<'_>,
    ) {
        let PendingInvalidations { all, keys, changed } = invalid;
        if std::mem::take(all) {
            keys.clear();
            changed.clear();
            return self.invalidate_all(delivery);
        }
        keys.sort_by_key(|key| key.sequence);
        for InvalidatedKey {
            removed, by_server, ..
        } in keys.drain(..)
        {
            for number in &removed.readers {
                // A separate statement releases the lock before the message is sent.
                let client = self.clients_by_id.read().get(number).map(Arc::clone);
                let Some(client) = client.filter(|client| client.has(flag::TRACKING)) else {
                    continue;
                };
                let is_own_change =
                    author == Some(client.id) && client.has(flag::TRACKING_NOLOOP) && !by_server;
                if !client.has(flag::TRACKING_BCAST) && !is_own_change {
                    delivery.invalidate_key(&client, removed.key.bytes());
                }
            }
        }
        if !changed.is_empty() {
            self.broadcast(changed, author, flag::TRACKING_BCAST, delivery);
            changed.clear();
        }
        if keys.capacity() > KEPT_CAPACITY {
            *keys = Vec::new();
        }
    }

    /// Clears the table, then invalidates all keys of every client. In this order, a concurrent
    /// read causes at most a redundant invalidation.
    fn invalidate_all(&self, delivery: &mut DeliveryContext<'_>) {
        self.clear();
        let mut followers: Vec<Arc<Client>> =
            self.clients_by_id.read().values().map(Arc::clone).collect();
        followers.sort_unstable_by_key(|client| client.id);
        for client in followers.iter().filter(|client| client.has(flag::TRACKING)) {
            delivery.invalidate_all(client);
        }
    }

    /// Clears the table without invalidations.
    pub fn clear(&self) {
        if self.keys.load(Ordering::Relaxed) != 0 {
            for (number, part) in self.shards.iter().enumerate() {
                self.clear_shard(number, &mut part.table.lock());
            }
        }
    }

    fn clear_shard(&self, number: usize, table: &mut TrackingTable) {
        self.adjust_counts(CountDelta {
            keys: -(table.keys() as isize),
            items: -(table.items() as isize),
        });
        let chunks = table.take_all();
        self.publish(number, table);
        if !chunks.is_empty() {
            self.retired_chunks.lock().extend(chunks);
        }
    }

    /// Sends invalidations to clients in broadcasting mode with one of the flags: one message per
    /// prefix, with its keys in order and without duplicates.
    fn broadcast(
        &self,
        changed: &ModifiedKeys,
        author: Option<u64>,
        flags: u32,
        delivery: &mut DeliveryContext<'_>,
    ) {
        let mut broadcasts = Vec::new();
        {
            let prefixes = self.prefixes.read();
            let mut found: Vec<(&[u8], &[u8], bool)> = Vec::new();
            for ModifiedKey { key, by_server, .. } in changed.iter() {
                prefixes.for_each_matching(key, |prefix| found.push((prefix, key, by_server)));
            }
            // Changes by the server sort first among those of the same key, so deduplication keeps
            // them.
            found.sort_unstable_by_key(|&(prefix, key, by_server)| (prefix, key, !by_server));
            found.dedup_by_key(|&mut (prefix, key, _)| (prefix, key));
            for keys in found.chunk_by(|one, other| one.0 == other.0) {
                let (prefix, ..) = keys[0];
                let clients = prefixes
                    .clients(prefix)
                    .iter()
                    .filter(|client| client.has(flags))
                    .map(Arc::clone)
                    .collect();
                let keys = keys
                    .iter()
                    .map(|&(_, key, by_server)| (key, by_server))
                    .collect();
                broadcasts.push(Broadcast { clients, keys });
            }
        }
        for broadcast in &broadcasts {
            delivery.broadcast(broadcast, author);
        }
    }

    /// One step of a worker's share of the maintenance. It enforces `max_keys`, removes
    /// disconnected clients and frees removed entries. If no client tracks any more, it stops
    /// noting changes.
    pub fn maintain(
        &self,
        keyspace: &Keyspace,
        worker: usize,
        workers: usize,
        max_keys: usize,
        into: &mut PendingInvalidations,
    ) {
        self.evict_oldest(max_keys, EVICTED_PER_TICK, into);
        for (number, part) in self
            .shards
            .iter()
            .enumerate()
            .skip(worker)
            .step_by(workers.max(1))
        {
            let unswept = part.unswept.load(Ordering::Relaxed);
            if unswept > 0 {
                part.unswept
                    .store(unswept.saturating_sub(SWEPT_PER_TICK), Ordering::Relaxed);
                let mut table = part.table.lock();
                let delta = table.sweep(SWEPT_PER_TICK, |number| self.is_disconnected(number));
                self.publish(number, &table);
                drop(table);
                self.adjust_counts(delta);
            }
        }
        let retired: Vec<EntryChunk> = {
            let mut retired = self.retired_chunks.lock();
            let rest = retired.len().saturating_sub(FREED_CHUNKS_PER_TICK);
            retired.split_off(rest)
        };
        drop(retired);
        self.stop_observing(keyspace);
    }

    /// Stops noting changes if no client tracks. [`start`](Self::start) first counts the client,
    /// then enables each shard. So the later of the two at a shard sees the effect of the other.
    fn stop_observing(&self, keyspace: &Keyspace) {
        let epoch = self.enabled_epoch.load(Ordering::SeqCst);
        if self.any() || self.disabled_epoch.load(Ordering::SeqCst) == epoch {
            return;
        }
        for number in 0..keyspace.shards() {
            // The next tick tries again.
            let Some(mut shard) = keyspace.try_lock(number) else {
                return;
            };
            if self.clients.load(Ordering::SeqCst) != 0 {
                return;
            }
            shard.set_modified_keys_enabled(false);
            if let Some(part) = self.shards.get(number) {
                self.clear_shard(number, &mut part.table.lock());
            }
        }
        self.disabled_epoch.store(epoch, Ordering::SeqCst);
    }
}

/// The client that receives the invalidations of `client`, and whether it is another one. `None` if
/// that has disconnected.
fn redirect_target(clients: &Clients, client: &Arc<Client>) -> Option<(Arc<Client>, bool)> {
    match client.tracking_redirect.load(Ordering::Relaxed) {
        0 => Some((Arc::clone(client), false)),
        id => Some((
            clients
                .get(id)
                .filter(|target| !target.has(flag::CLOSING) && !target.is_killed())?,
            true,
        )),
    }
}
