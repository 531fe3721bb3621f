//! The memory of each client, and the sum over all. [`crate::memory::clients`] keeps it within its bound.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use crate::clients::lent_values::LentValues;
use crate::clients::{Client, flag};
use larder_base::lock::Mutex;

/// Estimate for a subscription or a watched key, without its name.
const ITEM_BYTES: usize = 200;
/// A link may always add a reply of the limit divided by this.
const LINK_REPLY_SHARE: usize = 64;
/// Smaller shares of the gateway are left to the periodic check, so that ordinary requests cause no report.
const GATEWAY_REPORT_MIN_BYTES: usize = 16 * 1024;
/// Value of a share for a client that has disconnected.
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
    /// The part of the sum for requests in flight, without the lent values.
    in_flight_bytes: AtomicUsize,
    /// The requests and replies that are on their way from or to another node, also those of the turn.
    pub(crate) relayed_bytes: AtomicUsize,
    /// The part of the sum for values that only replies keep alive.
    pub lent_values: LentValues,
    /// The memory of the threads' Lua interpreters and hot values as of the last tick. It is in the ledger, but not in the sum.
    pub(crate) threads_bytes: AtomicU64,
    /// The long changes that are arriving from primaries. They are in flight, but not in the sum either.
    pub(crate) arriving_bytes: Arc<AtomicUsize>,
    pub(crate) awaits_victims: AtomicBool,
    pub(crate) evicted: AtomicU64,
    pub(crate) eviction: Mutex<()>,
}

impl ClientMemory {
    /// Number of evicted clients.
    pub fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }

    /// The sum.
    pub fn bytes(&self) -> u64 {
        self.total_bytes.load(Ordering::Relaxed).cast_signed().max(0) as u64
            + self.lent_values.orphaned_bytes() as u64
    }

    /// The part of the sum for requests that have begun to run, and for their replies.
    pub(crate) fn in_flight_bytes(&self) -> i64 {
        self.in_flight_bytes.load(Ordering::Relaxed).cast_signed().max(0) as i64
            + self.lent_values.orphaned_bytes() as i64
    }

    /// Replaces the part of the sum that belongs to no single client.
    pub(crate) fn set_shared_bytes(&self, bytes: usize) {
        let before = self.shared_bytes.swap(bytes, Ordering::Relaxed);
        self.total_bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Whether evicted clients have yet to free their buffers. Other connections yield to them, at most until the timer's next tick.
    #[inline]
    pub fn awaits_victims(&self) -> bool {
        self.awaits_victims.load(Ordering::Relaxed)
    }

    /// Updates the client's share of the sum, and returns it. Clients with CLIENT NO-EVICT have none, and the memory of a turn is
    /// counted apart.
    pub(crate) fn count(&self, client: &Client) -> usize {
        let own_bytes = client.memory_bytes().saturating_sub(client.turn_bytes.load(Ordering::Relaxed));
        let bytes = if client.has(flag::NO_EVICT) { 0 } else { own_bytes };
        replace_share(
            &self.in_flight_bytes,
            &client.counted_in_flight_bytes,
            client.in_flight_bytes().min(bytes),
        );
        replace_share(&self.relayed_bytes, &client.counted_relayed_bytes, client.relayed_bytes());
        replace_share(&self.total_bytes, &client.counted_bytes, bytes);
        if client.has(flag::LINK) {
            replace_share(&self.link_reply_bytes, &client.counted_reply_bytes, client.reply_bytes());
        }
        bytes
    }

    /// The most by which the end of a client lowers the sum.
    pub(crate) fn freed_by(&self, client: &Client) -> i64 {
        let unsent_bytes = if client.has(flag::NO_EVICT) { 0 } else { client.unsent_bytes() as usize };
        let stored_bytes = unsent_bytes.saturating_sub(client.reply_bytes());
        (client.counted_bytes() + stored_bytes.min(self.lent_values.orphaned_bytes())) as i64
    }

    /// The longest reply that a link may add now.
    #[inline]
    pub fn link_reply_room(&self, limit_bytes: usize) -> usize {
        let unsent_bytes = self.link_reply_bytes.load(Ordering::Relaxed).cast_signed().max(0).cast_unsigned();
        limit_bytes.saturating_sub(unsent_bytes).max(limit_bytes.div_ceil(LINK_REPLY_SHARE))
    }

    /// Removes a client from the sum for good.
    pub(super) fn release(&self, client: &Client) {
        replace_share(&self.link_reply_bytes, &client.counted_reply_bytes, GONE);
        replace_share(&self.total_bytes, &client.counted_bytes, GONE);
        replace_share(&self.in_flight_bytes, &client.counted_in_flight_bytes, GONE);
        replace_share(&self.relayed_bytes, &client.counted_relayed_bytes, GONE);
        self.awaits_victims.store(false, Ordering::Relaxed);
    }
}

/// Replaces a client's share of a sum.
fn replace_share(sum: &AtomicUsize, share: &AtomicUsize, bytes: usize) {
    let replace = |counted| (counted != GONE && counted != bytes).then_some(bytes);
    let Ok(before) = share.fetch_update(Ordering::Relaxed, Ordering::Relaxed, replace) else { return };
    sum.fetch_add(if bytes == GONE { 0 } else { bytes }.wrapping_sub(before), Ordering::Relaxed);
}

impl Client {
    /// The client's share of the sum.
    pub(crate) fn counted_bytes(&self) -> usize {
        Some(self.counted_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes != GONE).unwrap_or(0)
    }

    /// Whether the gateway holds enough for the client to report it, or may have reported it before.
    #[inline]
    pub fn has_gateway_share(&self) -> bool {
        self.gateway_bytes.load(Ordering::Relaxed) >= GATEWAY_REPORT_MIN_BYTES
            || self.counted_bytes.load(Ordering::Relaxed) != 0
    }

    /// Whether it is a link that may serve several clients. One that watches keys has only one.
    pub(crate) fn is_shared_link(&self) -> bool {
        self.has(flag::LINK) && self.watched_keys.load(Ordering::Relaxed) == 0
    }

    /// Memory of the buffers, the transaction, the forwarded requests, the subscriptions and the watched keys.
    pub fn memory_bytes(&self) -> usize {
        let buffers = [&self.query_bytes, &self.query_free_bytes, &self.queued_bytes, &self.gateway_bytes];
        // The session has a name, and so has the table that finds the client by it.
        let names = [&self.subscribed_bytes, &self.watched_bytes, &self.blocked_bytes, &self.prefix_bytes];
        let items = self.subscriptions.iter().chain([&self.watched_keys]);
        buffers.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum::<usize>()
            + items.map(|count| count.load(Ordering::Relaxed) as usize * ITEM_BYTES).sum::<usize>()
            + names.iter().map(|bytes| 2 * bytes.load(Ordering::Relaxed)).sum::<usize>()
            + self.reserved_bytes.load(Ordering::Relaxed)
            + self.reply_bytes()
    }

    /// The memory of its requests that have begun to run. Those of a link have begun at its gateway.
    fn in_flight_bytes(&self) -> usize {
        if self.has(flag::PUBSUB | flag::MONITOR | flag::STRANGER) {
            return 0;
        }
        self.relayed_bytes()
            + self.reserved_bytes.load(Ordering::Relaxed)
            + self.output_memory_bytes.load(Ordering::Relaxed)
    }

    fn relayed_bytes(&self) -> usize {
        let bytes = |account: &AtomicUsize| account.load(Ordering::Relaxed);
        let mut sum = bytes(&self.gateway_bytes);
        if self.has(flag::LINK) {
            sum += bytes(&self.query_bytes) + bytes(&self.query_free_bytes) + bytes(&self.queued_bytes);
        }
        sum
    }

    fn reply_bytes(&self) -> usize {
        self.outbox_bytes() + self.output_memory_bytes.load(Ordering::Relaxed)
    }
}
