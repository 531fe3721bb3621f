//! The memory of each client, and the sum over all. [`crate::memory::clients`] keeps it within its
//! bound.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use crate::clients::lent_values::LentValues;
use crate::clients::{Client, flag};
use larder_base::lock::Mutex;

/// Estimate for a subscription or a watched key, without its name.
const ITEM_BYTES: usize = 200;
/// A link may always add a reply of the limit divided by this.
const LINK_REPLY_SHARE: usize = 64;
/// Smaller shares of the gateway are left to the periodic check, so that ordinary requests cause no
/// report.
const GATEWAY_REPORT_MIN_BYTES: usize = 16 * 1024;
/// Value of a share for a client that has disconnected.
const GONE: usize = usize::MAX;

/// A part of the sum that has a bound of its own.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Part {
    /// See [`ClientMemory::lasting_bytes`].
    Lasting,
    All,
}

/// The sum over all clients.
#[derive(Debug, Default)]
pub struct ClientMemory {
    /// Wraps below zero for a moment if two threads report the same client.
    total_bytes: AtomicUsize,
    /// The part of the sum that belongs to no single client.
    shared_bytes: AtomicUsize,
    /// The part of the sum for the unsent replies of links.
    link_reply_bytes: AtomicUsize,
    /// See [`Self::lasting_bytes`]; without `shared_bytes`.
    lasting_bytes: AtomicUsize,
    /// The part of the sum for values that only replies keep alive.
    pub lent_values: LentValues,
    /// The part of the sum for long messages, each of which counts once.
    pub(super) messages: LentValues,
    /// The memory of the threads' Lua interpreters and hot values as of the last tick. It is in the
    /// ledger, but not in the sum.
    pub(crate) threads_bytes: AtomicU64,
    /// The long changes that are arriving from primaries. They are in flight, but not in the sum
    /// either.
    pub(crate) arriving_bytes: Arc<AtomicUsize>,
    pub(crate) awaits_victims: AtomicBool,
    pub(crate) evicted: AtomicU64,
    /// Held by the thread that evicts clients, or that decides whether to grant a reservation.
    pub(crate) eviction: Mutex<()>,
}

impl ClientMemory {
    /// Number of evicted clients.
    pub fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }

    /// The sum.
    pub fn bytes(&self) -> u64 {
        read_sum(&self.total_bytes) as u64
            + (self.lent_values.orphaned_bytes() + self.message_bytes()) as u64
    }

    /// The memory of the long messages that some client has yet to receive.
    pub fn message_bytes(&self) -> usize {
        self.messages.orphaned_bytes()
    }

    /// The part of the sum that is not in flight, such as subscriptions and watched keys. No key is
    /// evicted for it.
    pub(crate) fn lasting_bytes(&self) -> i64 {
        read_sum(&self.lasting_bytes) as i64
            + (self.shared_bytes.load(Ordering::Relaxed) + self.message_bytes()) as i64
    }

    /// Replaces the part of the sum that belongs to no single client.
    pub(crate) fn set_shared_bytes(&self, bytes: usize) {
        let before = self.shared_bytes.swap(bytes, Ordering::Relaxed);
        self.total_bytes
            .fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Whether evicted clients have yet to free their buffers. Other connections yield to them, at
    /// most until the timer's next tick.
    #[inline]
    pub fn awaits_victims(&self) -> bool {
        self.awaits_victims.load(Ordering::Relaxed)
    }

    /// Updates the client's share of the sum, and returns it. Clients with CLIENT NO-EVICT have
    /// none.
    pub(crate) fn count(&self, client: &Client) -> usize {
        let lasting_bytes = client.lasting_bytes();
        let bytes = if client.has(flag::NO_EVICT) {
            0
        } else {
            lasting_bytes + client.buffer_bytes()
        };
        let lasting_bytes = if client.has(flag::LASTING_BUFFERS) {
            bytes
        } else {
            lasting_bytes.min(bytes)
        };

        replace_share(
            &self.lasting_bytes,
            &client.counted_lasting_bytes,
            lasting_bytes,
        );
        replace_share(&self.total_bytes, &client.counted_bytes, bytes);
        if client.has(flag::LINK) {
            replace_share(
                &self.link_reply_bytes,
                &client.counted_reply_bytes,
                client.reply_bytes(),
            );
        }
        bytes
    }

    /// The most by which the end of a client lowers a part of the sum.
    pub(crate) fn freed_by(&self, client: &Client, part: Part) -> i64 {
        let (counted, orphaned_bytes) = match part {
            Part::Lasting => (&client.counted_lasting_bytes, 0),
            Part::All => (&client.counted_bytes, self.lent_values.orphaned_bytes()),
        };
        let counted_once_bytes = orphaned_bytes + self.messages_of(client) as usize;
        (read_share(counted) + client.shared_bytes().min(counted_once_bytes)) as i64
    }

    /// The part of [`Self::freed_by`] that may be messages, which other clients await, too.
    pub(crate) fn messages_of(&self, client: &Client) -> i64 {
        if !client.has(flag::GOT_LONG_MESSAGE) {
            return 0;
        }
        client.shared_bytes().min(self.message_bytes()) as i64
    }

    /// The longest reply that a link may add now.
    #[inline]
    pub fn link_reply_room(&self, limit_bytes: usize) -> usize {
        let unsent_bytes = read_sum(&self.link_reply_bytes);
        limit_bytes
            .saturating_sub(unsent_bytes)
            .max(limit_bytes.div_ceil(LINK_REPLY_SHARE))
    }

    /// Removes a client from the sum for good.
    pub(super) fn release(&self, client: &Client) {
        replace_share(&self.link_reply_bytes, &client.counted_reply_bytes, GONE);
        replace_share(&self.total_bytes, &client.counted_bytes, GONE);
        replace_share(&self.lasting_bytes, &client.counted_lasting_bytes, GONE);
        self.awaits_victims.store(false, Ordering::Relaxed);
    }
}

/// The value of a sum, or 0 while it has wrapped below zero.
#[inline]
fn read_sum(sum: &AtomicUsize) -> usize {
    sum.load(Ordering::Relaxed).cast_signed().max(0) as usize
}

/// A client's share of a sum.
fn read_share(share: &AtomicUsize) -> usize {
    Some(share.load(Ordering::Relaxed))
        .filter(|bytes| *bytes != GONE)
        .unwrap_or(0)
}

/// Replaces a client's share of a sum.
fn replace_share(sum: &AtomicUsize, share: &AtomicUsize, bytes: usize) {
    let replace = |counted| (counted != GONE && counted != bytes).then_some(bytes);
    let Ok(before) = share.try_update(Ordering::Relaxed, Ordering::Relaxed, replace) else {
        return;
    };
    sum.fetch_add(
        if bytes == GONE { 0 } else { bytes }.wrapping_sub(before),
        Ordering::Relaxed,
    );
}

impl Client {
    /// The client's share of the sum.
    pub(crate) fn counted_bytes(&self) -> usize {
        read_share(&self.counted_bytes)
    }

    /// Whether the gateway holds enough for the client to report it, or may have reported it
    /// before.
    #[inline]
    pub fn has_gateway_share(&self) -> bool {
        self.gateway_bytes.load(Ordering::Relaxed) >= GATEWAY_REPORT_MIN_BYTES
            || self.counted_bytes.load(Ordering::Relaxed) != 0
    }

    /// Whether it is a link that may serve several clients. One that watches keys has only one.
    pub(crate) fn is_shared_link(&self) -> bool {
        self.has(flag::LINK) && self.watched_keys.load(Ordering::Relaxed) == 0
    }

    /// Memory of the buffers, the transaction, the forwarded requests, the subscriptions and the
    /// watched keys.
    pub fn memory_bytes(&self) -> usize {
        self.buffer_bytes() + self.lasting_bytes()
    }

    /// The memory of its requests and their replies.
    pub(crate) fn buffer_bytes(&self) -> usize {
        let buffers = [
            &self.query_bytes,
            &self.query_free_bytes,
            &self.queued_bytes,
            &self.gateway_bytes,
            &self.reserved_bytes,
            &self.listed_bytes,
            &self.output_memory_bytes,
        ];
        buffers
            .iter()
            .map(|bytes| bytes.load(Ordering::Relaxed))
            .sum()
    }

    /// The memory of the channels and keys that it has registered for, and of its short messages.
    fn lasting_bytes(&self) -> usize {
        // The session has a name, and so has the table that finds the client by it.
        let names = [
            &self.subscribed_bytes,
            &self.watched_bytes,
            &self.blocked_bytes,
            &self.prefix_bytes,
        ];
        let items = self.subscriptions.iter().chain([&self.watched_keys]);
        items
            .map(|count| count.load(Ordering::Relaxed) as usize * ITEM_BYTES)
            .sum::<usize>()
            + names
                .iter()
                .map(|bytes| 2 * bytes.load(Ordering::Relaxed))
                .sum::<usize>()
            + self.outbox.memory_bytes()
    }

    /// The unsent values and messages that are not its own memory. It is 0 with CLIENT NO-EVICT.
    fn shared_bytes(&self) -> usize {
        if self.has(flag::NO_EVICT) {
            return 0;
        }
        (self.unsent_bytes() as usize).saturating_sub(self.reply_bytes())
            + self.gateway_shared_bytes.load(Ordering::Relaxed)
    }

    fn reply_bytes(&self) -> usize {
        self.outbox.memory_bytes()
            + self.output_memory_bytes.load(Ordering::Relaxed)
            + self.listed_bytes.load(Ordering::Relaxed)
    }
}
