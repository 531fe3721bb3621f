//! `maxmemory-clients`: the sum of the memory of all clients, and their eviction: first those that have not
//! authenticated, then the largest ones.
//!
//! A connection reports its size whenever it waits with a buffer. The workers' periodic checks report the rest, and
//! the memory that clients share: cached scripts and tracked keys. Those have bounds of their own, because no
//! eviction of a client frees them. Admitted requests have their own bound, too (`admission`), and are not in the sum.
//!
//! The eviction of a link from a gateway would fail the requests of all its clients. So the replies of all links together
//! are limited before they are built, and links are spared until they alone exceed the limit by half.

use std::cmp::Reverse;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crate::clients::{Client, Clients, flag};
use larder_base::lock::Mutex;

/// Estimate for a subscription or a watched key, without its name.
const ITEM_BYTES: usize = 200;
/// A link may always add a reply of the limit divided by this.
const LINK_REPLY_SHARE: usize = 64;
/// Smaller shares of the gateway are left to the periodic check, so that ordinary requests cause no report.
const GATEWAY_REPORT_MIN_BYTES: usize = 16 * 1024;
/// Value of [`Client::counted_bytes`] for a client that is being disconnected.
const GONE: usize = usize::MAX;

/// The sum over all clients.
#[derive(Debug, Default)]
pub struct ClientMemory {
    /// Wraps below zero for a moment if two threads report the same client.
    total_bytes: AtomicUsize,
    /// The part of the sum that belongs to no single client.
    shared_bytes: AtomicUsize,
    /// The part of the sum for the unsent replies of links.
    link_reply_bytes: AtomicUsize,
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
    pub(crate) fn set_shared_bytes(&self, bytes: usize) {
        let before = self.shared_bytes.swap(bytes, Ordering::Relaxed);
        self.total_bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }

    fn exceeds(&self, limit_bytes: u64) -> bool {
        limit_bytes != 0 && self.bytes() > limit_bytes
    }

    /// The longest reply that a link may add now.
    #[inline]
    pub fn link_reply_room(&self, limit_bytes: usize) -> usize {
        let unsent_bytes = self.link_reply_bytes.load(Ordering::Relaxed).cast_signed().max(0).cast_unsigned();
        limit_bytes.saturating_sub(unsent_bytes).max(limit_bytes.div_ceil(LINK_REPLY_SHARE))
    }

    /// Removes a client from the sum for good. Returns its share.
    pub(super) fn release(&self, client: &Client) -> usize {
        replace_share(&self.link_reply_bytes, &client.counted_reply_bytes, GONE);
        replace_share(&self.total_bytes, &client.counted_bytes, GONE)
    }
}

/// Replaces a client's share of a sum. Returns the earlier share.
fn replace_share(sum: &AtomicUsize, share: &AtomicUsize, bytes: usize) -> usize {
    let replace = |counted| (counted != GONE && counted != bytes).then_some(bytes);
    let Ok(before) = share.fetch_update(Ordering::Relaxed, Ordering::Relaxed, replace) else { return 0 };
    sum.fetch_add(if bytes == GONE { 0 } else { bytes }.wrapping_sub(before), Ordering::Relaxed);
    before
}

impl Client {
    /// Whether the client was evicted or has disconnected.
    pub fn is_gone(&self) -> bool {
        self.counted_bytes.load(Ordering::Relaxed) == GONE
    }

    /// Whether the gateway holds enough for the client to report it, or may have reported it before.
    #[inline]
    pub fn has_gateway_share(&self) -> bool {
        self.gateway_bytes.load(Ordering::Relaxed) >= GATEWAY_REPORT_MIN_BYTES
            || self.counted_bytes.load(Ordering::Relaxed) != 0
    }

    /// Whether it is a link that may serve several clients. One that watches keys has only one.
    fn is_shared_link(&self) -> bool {
        self.has(flag::LINK) && self.watched_keys.load(Ordering::Relaxed) == 0
    }

    /// Memory of the buffers, the transaction, the forwarded requests, the subscriptions, the watched keys and the reads from
    /// the flash tier.
    pub fn memory_bytes(&self) -> usize {
        let buffers = [&self.query_bytes, &self.query_free_bytes, &self.queued_bytes, &self.gateway_bytes];
        // The session has a name, and so has the table that finds the client by it.
        let names = [&self.subscribed_bytes, &self.watched_bytes, &self.blocked_bytes, &self.prefix_bytes];
        let items = self.subscriptions.iter().chain([&self.watched_keys]);
        buffers.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum::<usize>()
            + items.map(|count| count.load(Ordering::Relaxed) as usize * ITEM_BYTES).sum::<usize>()
            + names.iter().map(|bytes| 2 * bytes.load(Ordering::Relaxed)).sum::<usize>()
            + self.cold_read_bytes.load(Ordering::Relaxed)
            + self.reply_bytes()
    }

    fn reply_bytes(&self) -> usize {
        self.unsent_bytes() as usize + self.output_sent_bytes.load(Ordering::Relaxed)
    }
}

impl Clients {
    /// Updates the client's share of the sum, and evicts clients while the sum exceeds `limit_bytes`; 0 for no limit.
    /// Returns whether the client has a share. Clients with CLIENT NO-EVICT have none. `on_evicted` gets each evicted
    /// client and its bytes.
    pub(crate) fn count_memory(
        &self,
        client: &Client,
        limit_bytes: u64,
        on_evicted: impl Fn(&Client, usize),
    ) -> bool {
        let own_bytes = client.memory_bytes().saturating_sub(client.admitted_input_bytes());
        let bytes = if client.has(flag::NO_EVICT) { 0 } else { own_bytes };
        replace_share(&self.memory.total_bytes, &client.counted_bytes, bytes);
        if client.has(flag::LINK) {
            replace_share(&self.memory.link_reply_bytes, &client.counted_reply_bytes, client.reply_bytes());
        }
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
        let links = clients.iter().filter(|client| client.is_shared_link());
        let shares = links.map(|link| link.counted_bytes.load(Ordering::Relaxed));
        let link_bytes = shares.filter(|bytes| *bytes != GONE).sum::<usize>() as u64;
        let mut max_bytes = limit_bytes;
        if link_bytes <= limit_bytes + limit_bytes / 2 {
            clients.retain(|client| !client.is_shared_link());
            max_bytes += link_bytes;
        }
        clients.sort_by_cached_key(|client| {
            Reverse((client.has(flag::STRANGER), client.counted_bytes.load(Ordering::Relaxed)))
        });
        for client in clients.iter().take_while(|_| self.memory.exceeds(max_bytes)) {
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
