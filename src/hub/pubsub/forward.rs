//! Published messages between the nodes of a cluster: PUBLISH on this node reaches the subscribers
//! of all others.
//!
//! Publishers append to one outgoing queue, which keeps the order of each publisher. Messages from
//! one node are all delivered by the same worker, in order. They travel in batches, so a message
//! needs neither an allocation nor a frame of its own. Without other nodes a publisher pays one
//! relaxed load. SPUBLISH only goes to nodes with a gateway, whose clients may subscribe to shard
//! channels of any slot. Keyspace events only go to the gateways that
//! [want them](super::event_demand).
//!
//! No thread waits for room: a full queue drops the message for the other nodes and counts it. Each
//! queue holds at most [`PUBSUB_QUEUE_BYTES`], including record headers. A batch holds
//! [`PUBSUB_BATCH_BYTES`] or a single message of at most [`PUBSUB_MESSAGE_MAX_BYTES`]. The locks
//! are leaves.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use larder_base::limits::PEER_PUBLISH_MAX_BYTES;
use larder_base::lock::Mutex;

/// Header of a record: the lengths of channel and message, 4 bytes each.
const RECORD_HEADER_BYTES: usize = 8;
/// Longest published message, channel included, that is sent to other nodes. The rest is reserved
/// for headers.
const PUBSUB_MESSAGE_MAX_BYTES: usize = PEER_PUBLISH_MAX_BYTES - 1024;
/// Published messages sent in one batch. A longer message is sent alone.
const PUBSUB_BATCH_BYTES: usize = 64 * 1024;
/// Published messages queued for sending, or for delivery by one worker.
const PUBSUB_QUEUE_BYTES: usize = 64 * 1024 * 1024;

const _: () = assert!(
    PUBSUB_BATCH_BYTES < PUBSUB_MESSAGE_MAX_BYTES && PUBSUB_MESSAGE_MAX_BYTES <= PUBSUB_QUEUE_BYTES
);

/// Forwarded messages since the start.
#[derive(Debug, Default)]
pub struct ForwardCounts {
    /// Queued to connections, once per target node.
    pub sent: AtomicU64,
    /// Received from other nodes.
    pub received: AtomicU64,
    /// Lost because a node was unreachable or too slow, once per target node.
    pub dropped: AtomicU64,
    /// Received but not delivered: the queue was full, the sender is not a member, or the message
    /// was late.
    pub refused: AtomicU64,
}

/// Kind of the channels in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    /// Regular channels, which all nodes share.
    Cluster,
    Shard,
    /// Channels of keyspace notifications, which only the clients of a gateway get from other
    /// nodes.
    Events,
}

/// Records that are sent together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    pub scope: Scope,
    pub messages: u64,
    /// Read them with [`Records`].
    pub records: Vec<u8>,
}

/// The outgoing queue, and an inbox per worker.
#[derive(Debug, Default)]
pub struct ForwardQueues {
    /// Whether there are other nodes.
    has_peers: AtomicBool,
    /// Whether some of them have a gateway.
    has_gateways: AtomicBool,
    /// Whether some of these gateways want keyspace events.
    has_event_receivers: AtomicBool,
    outgoing: SharedQueue<Batch>,
    /// Indexed by worker.
    inboxes: Box<[SharedQueue<(Scope, Bytes)>]>,
    pub counts: ForwardCounts,
}

#[derive(Debug)]
struct BoundedQueue<T> {
    items: VecDeque<T>,
    bytes: usize,
}

/// A queue that one task empties.
#[derive(Debug)]
struct SharedQueue<T> {
    queue: Mutex<BoundedQueue<T>>,
    /// Notified when the queue is no longer empty.
    ready: Notify,
}

impl<T> Default for SharedQueue<T> {
    fn default() -> Self {
        let items = VecDeque::new();
        Self {
            queue: Mutex::new(BoundedQueue { items, bytes: 0 }),
            ready: Notify::new(),
        }
    }
}

impl<T> SharedQueue<T> {
    /// Waits for the next item, whose bytes `size` gives. It is cancel safe.
    async fn next(&self, size: impl Fn(&T) -> usize) -> T {
        loop {
            {
                let mut queue = self.queue.lock();
                if let Some(item) = queue.items.pop_front() {
                    queue.bytes -= size(&item);
                    return item;
                }
            }
            self.ready.notified().await;
        }
    }
}

impl ForwardQueues {
    /// Queues for a node without peers, with one inbox per worker.
    pub fn new(workers: usize) -> Self {
        Self {
            inboxes: (0..workers).map(|_| SharedQueue::default()).collect(),
            ..Self::default()
        }
    }

    /// Forwards a message to the subscribers of `channel` on all other nodes.
    #[inline]
    pub fn publish(&self, channel: &[u8], message: &[u8]) {
        if self.has_peers() {
            self.enqueue(Scope::Cluster, channel, message);
        }
    }

    /// Forwards a message to the gateways' subscribers of a shard channel.
    #[inline]
    pub fn publish_shard(&self, channel: &[u8], message: &[u8]) {
        if self.has_gateways.load(Ordering::Relaxed) {
            self.enqueue(Scope::Shard, channel, message);
        }
    }

    /// Forwards a keyspace notification to the gateways that want it.
    pub(super) fn publish_event(&self, channel: &[u8], message: &[u8]) {
        if self.has_event_receivers.load(Ordering::Relaxed) {
            self.enqueue(Scope::Events, channel, message);
        }
    }

    fn enqueue(&self, scope: Scope, channel: &[u8], message: &[u8]) {
        let length = RECORD_HEADER_BYTES + channel.len() + message.len();
        if length > PUBSUB_MESSAGE_MAX_BYTES {
            self.counts.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let was_empty = {
            let mut queue = self.outgoing.queue.lock();
            if queue.bytes + length > PUBSUB_QUEUE_BYTES {
                drop(queue);
                self.counts.dropped.fetch_add(1, Ordering::Relaxed);
                return;
            }
            let was_empty = queue.items.is_empty();
            queue.bytes += length;
            match queue.items.back_mut() {
                Some(last)
                    if last.scope == scope && last.records.len() + length <= PUBSUB_BATCH_BYTES =>
                {
                    last.append(channel, message);
                }
                _ => {
                    let mut batch = Batch::new(scope);
                    batch.append(channel, message);
                    queue.items.push_back(batch);
                }
            }
            was_empty
        };
        if was_empty {
            self.outgoing.ready.notify_one();
        }
    }

    /// Sets whether there are other nodes, and whether some of them have a gateway.
    pub fn set_peers(&self, others: bool, gateways: bool) {
        self.has_peers.store(others, Ordering::Relaxed);
        self.has_gateways.store(gateways, Ordering::Relaxed);
    }

    /// Whether this node exchanges messages with other nodes.
    #[inline]
    pub fn has_peers(&self) -> bool {
        self.has_peers.load(Ordering::Relaxed)
    }

    /// Sets whether the gateway of another node wants keyspace events.
    pub fn set_has_event_receivers(&self, has_receivers: bool) {
        self.has_event_receivers
            .store(has_receivers, Ordering::Relaxed);
    }

    /// Waits for the next batch for other nodes. For a single task; cancel safe.
    pub async fn next_outgoing(&self) -> Batch {
        self.outgoing.next(|batch| batch.records.len()).await
    }

    /// Queues records from another node for delivery; false if there is no room.
    ///
    /// `number` selects the worker that delivers them. Pass the same one for all records of a node,
    /// to keep their order.
    pub fn receive(&self, number: u64, scope: Scope, records: Bytes) -> bool {
        let Some(at) = number.checked_rem(self.inboxes.len() as u64) else {
            return false;
        };
        let inbox = &self.inboxes[at as usize];
        {
            let mut queue = inbox.queue.lock();
            if queue.bytes + records.len() > PUBSUB_QUEUE_BYTES {
                return false;
            }
            queue.bytes += records.len();
            queue.items.push_back((scope, records));
        }
        inbox.ready.notify_one();
        true
    }

    /// Waits for records in this worker's inbox. For a single task of the worker; cancel safe.
    /// Never completes for a worker without an inbox.
    pub async fn next_incoming(&self, worker: usize) -> (Scope, Bytes) {
        let Some(inbox) = self.inboxes.get(worker) else {
            return std::future::pending().await;
        };
        inbox.next(|(_, records)| records.len()).await
    }
}

impl Batch {
    fn new(scope: Scope) -> Self {
        Self {
            scope,
            messages: 0,
            records: Vec::new(),
        }
    }

    fn append(&mut self, channel: &[u8], message: &[u8]) {
        // Both lengths are far below 4 GiB, since longer messages are dropped before.
        self.records
            .extend_from_slice(&(channel.len() as u32).to_le_bytes());
        self.records
            .extend_from_slice(&(message.len() as u32).to_le_bytes());
        self.records.extend_from_slice(channel);
        self.records.extend_from_slice(message);
        self.messages += 1;
    }
}

/// Iterates over records as channel and message. Stops at invalid bytes: the sender is
/// authenticated, but may run another version.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    rest: &'a [u8],
}

impl<'a> Records<'a> {
    /// Reads records from another node.
    pub fn new(records: &'a [u8]) -> Self {
        Self { rest: records }
    }

    /// The bytes that are not read yet.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let (channel_len, rest) = self.rest.split_first_chunk::<4>()?;
        let (message_len, rest) = rest.split_first_chunk::<4>()?;
        let (channel, rest) = rest.split_at_checked(u32::from_le_bytes(*channel_len) as usize)?;
        let (message, rest) = rest.split_at_checked(u32::from_le_bytes(*message_len) as usize)?;
        self.rest = rest;
        Some((channel, message))
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::sync::atomic::Ordering;
    use std::task::{Context, Poll, Waker};

    use bytes::Bytes;

    use super::{
        Batch, ForwardQueues, PUBSUB_BATCH_BYTES, PUBSUB_MESSAGE_MAX_BYTES, PUBSUB_QUEUE_BYTES,
        RECORD_HEADER_BYTES, Records, Scope,
    };
    use larder_base::rng::Rng;

    /// Polls a future once; `None` if it is pending.
    fn now<T>(future: impl Future<Output = T>) -> Option<T> {
        match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(value) => Some(value),
            Poll::Pending => None,
        }
    }

    fn open() -> ForwardQueues {
        let queues = ForwardQueues::new(2);
        queues.set_peers(true, false);
        queues
    }

    #[test]
    fn messages_are_forwarded_only_to_existing_peers() {
        let queues = ForwardQueues::new(2);
        queues.publish(b"c", b"m");
        assert_eq!(now(queues.next_outgoing()), None);
        queues.set_peers(true, false);
        queues.publish(b"c", b"m");
        queues.publish_shard(b"c", b"m");
        assert_eq!(
            now(queues.next_outgoing()).map(|batch| (batch.scope, batch.messages)),
            Some((Scope::Cluster, 1))
        );
        assert_eq!(now(queues.next_outgoing()), None, "there is no gateway");
        queues.set_peers(true, true);
        queues.publish(b"c", b"m");
        queues.publish_shard(b"c", b"m");
        assert_eq!(
            now(queues.next_outgoing()).map(|batch| batch.scope),
            Some(Scope::Cluster)
        );
        assert_eq!(
            now(queues.next_outgoing()).map(|batch| batch.scope),
            Some(Scope::Shard),
            "in a batch of its own"
        );
    }

    #[test]
    fn messages_keep_their_order_in_few_batches() {
        let queues = open();
        for number in 0..50_000u32 {
            queues.publish(b"channel", &number.to_be_bytes());
        }
        let mut next = 0u32;
        let mut batches = 0;
        while let Some(Batch {
            messages, records, ..
        }) = now(queues.next_outgoing())
        {
            assert!(records.len() <= PUBSUB_BATCH_BYTES);
            let mut read = Records::new(&records);
            let before = next;
            for (channel, message) in &mut read {
                assert_eq!(
                    (channel, message),
                    (&b"channel"[..], &next.to_be_bytes()[..])
                );
                next += 1;
            }
            assert!(read.rest().is_empty() && u64::from(next - before) == messages);
            batches += 1;
        }
        assert_eq!(next, 50_000);
        let bytes = 50_000 * (RECORD_HEADER_BYTES + 7 + 4);
        assert!(
            batches <= bytes / PUBSUB_BATCH_BYTES + 1,
            "{batches} batches for {bytes} bytes"
        );
    }

    #[test]
    fn messages_beyond_the_limits_are_dropped_and_counted() {
        let queues = open();
        let dropped = || queues.counts.dropped.load(Ordering::Relaxed);
        let longest = vec![0; PUBSUB_MESSAGE_MAX_BYTES - RECORD_HEADER_BYTES - 1];
        queues.publish(b"cc", &longest);
        assert_eq!((dropped(), now(queues.next_outgoing())), (1, None));
        let room = PUBSUB_QUEUE_BYTES / PUBSUB_MESSAGE_MAX_BYTES;
        for _ in 0..room + 2 {
            queues.publish(b"c", &longest);
        }
        assert_eq!(dropped(), 3, "two had no room");
        assert_eq!(
            std::iter::from_fn(|| now(queues.next_outgoing())).count(),
            room
        );
        queues.publish(b"c", &longest);
        assert_eq!(dropped(), 3, "there is room again");
    }

    #[test]
    fn an_inbox_keeps_order_and_its_bound() {
        let queues = open();
        let receive = |number, records: Bytes| queues.receive(number, Scope::Cluster, records);
        let first = Bytes::from_static(b"first");
        assert!(receive(2, first.clone()) && queues.receive(2, Scope::Shard, first.clone()));
        assert_eq!(now(queues.next_incoming(1)), None, "2 is worker 0's");
        assert_eq!(
            now(queues.next_incoming(0)),
            Some((Scope::Cluster, first.clone()))
        );
        assert_eq!(
            now(queues.next_incoming(0)),
            Some((Scope::Shard, first.clone()))
        );
        assert_eq!(now(queues.next_incoming(0)), None);
        assert_eq!(
            now(queues.next_incoming(7)),
            None,
            "there is no such worker"
        );
        let large = Bytes::from(vec![0; PUBSUB_QUEUE_BYTES]);
        assert!(receive(1, large) && !receive(1, first.clone()));
        assert!(receive(0, first.clone()), "the other inbox has room");
        assert!(now(queues.next_incoming(1)).is_some() && receive(1, first));
        assert!(!ForwardQueues::new(0).receive(1, Scope::Cluster, Bytes::new()));
    }

    #[test]
    fn invalid_records_do_not_panic() {
        let mut rng = Rng::seeded(7);
        let mut batch = Batch::new(Scope::Cluster);
        batch.append(b"news", b"hello");
        batch.append(b"", b"");
        assert_eq!(
            Records::new(&batch.records).collect::<Vec<_>>(),
            [(&b"news"[..], &b"hello"[..]), (b"", b"")]
        );
        for length in 0..batch.records.len() {
            let whole = Records::new(&batch.records[..length]).count();
            assert_eq!(
                whole,
                usize::from(length >= RECORD_HEADER_BYTES + 9),
                "cut to {length} bytes"
            );
        }
        for _ in 0..2_000 {
            let mut bytes = batch.records.clone();
            let at = rng.below(bytes.len() as u64) as usize;
            bytes[at] = rng.next_u64() as u8;
            let read: usize = Records::new(&bytes)
                .map(|(c, m)| c.len() + m.len() + RECORD_HEADER_BYTES)
                .sum();
            assert!(read <= bytes.len());
        }
    }
}
