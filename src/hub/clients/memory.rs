//! `maxmemory-clients`: the sum of the memory of all clients, and their eviction: first those that have not
//! authenticated, then the largest ones.
//!
//! A connection reports its size whenever it waits with a buffer. The workers' periodic checks report the rest, and
//! the memory that clients share: cached scripts and tracked keys. Those have bounds of their own, because no
//! eviction of a client frees them.

use std::cmp::Reverse;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crate::base::lock::Mutex;
use crate::hub::clients::{Client, Clients, flag};

/// Estimate for a subscription or a watched key, without its name.
const ITEM_BYTES: usize = 200;
/// Value of [`Client::counted_bytes`] for a client that is being disconnected.
const GONE: usize = usize::MAX;

/// The sum over all clients.
#[derive(Debug, Default)]
pub struct ClientMemory {
    /// Wraps below zero for a moment if two threads report the same client.
    total_bytes: AtomicUsize,
    /// The part of the sum that belongs to no single client.
    shared_bytes: AtomicUsize,
    evicted: AtomicU64,
    eviction: Mutex<()>,
}

impl ClientMemory {
    /// Number of evicted clients.
    pub fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }

    /// The sum.
    pub fn bytes(&self) -> u64 {
        self.total_bytes.load(Ordering::Relaxed).cast_signed().max(0) as u64
    }

    /// Replaces the part of the sum that belongs to no single client.
    pub fn set_shared_bytes(&self, bytes: usize) {
        let before = self.shared_bytes.swap(bytes, Ordering::Relaxed);
        self.total_bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }

    fn exceeds(&self, limit_bytes: u64) -> bool {
        limit_bytes != 0 && self.bytes() > limit_bytes
    }

    /// Replaces the client's share of the sum. Returns the earlier share.
    fn count(&self, client: &Client, bytes: usize) -> usize {
        let replace = |counted| (counted != GONE && counted != bytes).then_some(bytes);
        let Ok(before) = client.counted_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, replace)
        else {
            return 0;
        };
        self.total_bytes
            .fetch_add(if bytes == GONE { 0 } else { bytes }.wrapping_sub(before), Ordering::Relaxed);
        before
    }

    /// Removes a client from the sum for good. Returns its share.
    pub(super) fn release(&self, client: &Client) -> usize {
        self.count(client, GONE)
    }
}

impl Client {
    /// Memory of the buffers, the transaction, the subscriptions and the watched keys.
    pub fn memory_bytes(&self) -> usize {
        let buffers = [&self.query_bytes, &self.query_free_bytes, &self.queued_bytes];
        // The session has a name, and so has the table that finds the client by it.
        let names = [&self.subscribed_bytes, &self.watched_bytes, &self.blocked_bytes, &self.prefix_bytes];
        let items = self.subscriptions.iter().chain([&self.watched_keys]);
        buffers.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum::<usize>()
            + items.map(|count| count.load(Ordering::Relaxed) as usize * ITEM_BYTES).sum::<usize>()
            + names.iter().map(|bytes| 2 * bytes.load(Ordering::Relaxed)).sum::<usize>()
            + self.unsent_bytes() as usize
    }
}

impl Clients {
    /// Updates the client's share of the sum, and evicts clients while the sum exceeds `limit_bytes`; 0 for no limit.
    /// Returns whether the client has a share. Clients with CLIENT NO-EVICT have none. `on_evicted` gets each evicted
    /// client and its bytes.
    pub fn count_memory(
        &self,
        client: &Client,
        limit_bytes: u64,
        on_evicted: impl Fn(&Client, usize),
    ) -> bool {
        let bytes = if client.has(flag::NO_EVICT) { 0 } else { client.memory_bytes() };
        self.memory.count(client, bytes);
        if self.memory.exceeds(limit_bytes) {
            self.evict(limit_bytes, on_evicted);
        }
        bytes != 0
    }

    #[cold]
    fn evict(&self, limit_bytes: u64, on_evicted: impl Fn(&Client, usize)) {
        let Some(_alone) = self.memory.eviction.try_lock() else { return };
        // Killed clients are not listed, and free their memory in a moment.
        self.for_each_killed(|client| _ = self.memory.release(client));
        let mut clients = self.list();
        clients.retain(|client| client.counted_bytes.load(Ordering::Relaxed) != 0);
        clients.sort_by_cached_key(|client| {
            Reverse((client.has(flag::STRANGER), client.counted_bytes.load(Ordering::Relaxed)))
        });
        for client in clients.iter().take_while(|_| self.memory.exceeds(limit_bytes)) {
            on_evicted(client, self.memory.release(client));
            self.evict_client(client);
        }
    }

    /// Disconnects a client because of `maxmemory-clients`.
    pub fn evict_client(&self, client: &Client) {
        self.memory.evicted.fetch_add(1, Ordering::Relaxed);
        client.kill();
    }
}
