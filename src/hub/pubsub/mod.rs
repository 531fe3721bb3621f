//! Pub/sub: subscriptions to channels, patterns and shard channels, and the delivery of messages.
//!
//! A message is encoded once per protocol and matching pattern, but all patterns share a long
//! payload. It is queued to each subscriber under the lock of that channel alone. So a client gets
//! no message after its unsubscription, and other channels are not delayed. The first few
//! subscribers are woken directly, the others through their workers' queues
//! ([`crate::clients::wake_queue`]). The cost of a subscription does not depend on the number of
//! subscribers.
//!
//! Locks here are leaves, except for that of a client's outbox, so messages may be delivered while
//! a shard of the store is locked. The exception are subscriptions that enable keyspace events
//! ([`PubSub::may_match_events`]). A [`Client`] counts its subscriptions, and its session knows
//! their names.
//!
//! - `channels`, `patterns`: subscribers by channel and by pattern
//! - `departure`: disconnects the subscribers of a node that has left its cluster
//! - `slot_loss`: ends subscriptions to shard channels of lost slots
//! - [`event_demand`]: whether the gateway's clients want the keyspace events of other nodes
//! - [`forward`]: messages from and to other nodes
//! - [`subscriber_counts`]: the numbers of subscribers on the other nodes
//! - [`keyspace_events`]: changes of keys, and their listeners
//! - [`keyspace_notifications`]: publishes these changes

mod channels;
mod departure;
pub mod event_demand;
pub mod forward;
pub mod keyspace_events;
pub mod keyspace_notifications;
mod patterns;
mod slot_loss;
pub mod subscriber_counts;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use smallvec::SmallVec;

use crate::clients::encoded_message::{EncodedMessage, encode_bulk};
use crate::clients::wake_queue::WakeQueue;
use crate::clients::{Client, OutputBufferLimit, PushOutcome, flag};
use crate::pubsub::channels::{Channels, SubscriberSet, SubscriptionTable};
use crate::pubsub::event_demand::EventDemand;
use crate::pubsub::forward::ForwardQueues;
use crate::pubsub::subscriber_counts::SubscriberCounts;
use larder_base::clock::UnixTime;
use larder_base::limits::SHARED_REPLY_MIN;
use larder_base::lock::Mutex;
use larder_base::slot::{Slot, slot_of};
use larder_config::types::OutputLimits;
use patterns::Patterns;

/// Subscribers of a message that are woken at once. A task of their worker wakes the others.
const WAKE_DIRECT_MAX: usize = 8;

/// Kind of a subscription. The number is the index into [`Client::subscriptions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum SubscriptionKind {
    Channel,
    Pattern,
    /// A channel that belongs to the slot of its name.
    Shard,
}

impl SubscriptionKind {
    /// All kinds, by number.
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];
}

/// Prefixes of the channels of keyspace notifications.
const EVENT_CHANNELS: [&[u8]; 2] = [b"__keyspace@", b"__keyevent@"];

/// A channel and its subscribers.
pub type ChannelSubscribers = (Box<[u8]>, Vec<Arc<Client>>);

/// Called with true when the first subscription matches channels of keyspace notifications, and
/// with false after the last one has ended.
pub type EventSubscriberHook = Box<dyn Fn(bool) + Send + Sync>;

/// All subscriptions, and the delivery of messages.
#[derive(Default)]
pub struct PubSub {
    /// Published messages from and to other nodes.
    pub forward: ForwardQueues,
    pub event_demand: EventDemand,
    pub subscriber_counts: SubscriberCounts,
    channels: Channels,
    patterns: Patterns,
    shard_channels: Channels,
    /// Number of subscriptions that match channels of keyspace notifications.
    event_subscriptions: Mutex<usize>,
    event_hook: Option<EventSubscriberHook>,
    /// Indexed by worker.
    wake_queues: Box<[WakeQueue]>,
    /// See [`Self::has_departed`].
    has_departed: AtomicBool,
    clients: AtomicUsize,
    pub counts: PubSubCounts,
}

/// Message counts since the start.
#[derive(Debug, Default)]
pub struct PubSubCounts {
    /// Messages passed to this node's subscribers, even without any.
    pub published: AtomicU64,
    /// Messages queued to subscribers, once per recipient.
    pub delivered: AtomicU64,
    /// Subscribers disconnected because they read too slowly.
    pub dropped: AtomicU64,
}

impl PubSub {
    /// A service without subscriptions, with one wake queue per worker. `switch` enables and
    /// disables keyspace events.
    pub fn new(hook: EventSubscriberHook, workers: usize) -> Self {
        let wake_queues = std::iter::repeat_with(WakeQueue::default)
            .take(workers)
            .collect();
        let forward = ForwardQueues::new(workers);
        Self {
            forward,
            event_hook: Some(hook),
            wake_queues,
            ..Self::default()
        }
    }

    /// The wake queue of a worker.
    pub fn wake_queue(&self, worker: usize) -> Option<&WakeQueue> {
        self.wake_queues.get(worker)
    }

    /// Subscribes a client; false if it was subscribed already.
    pub fn subscribe(&self, kind: SubscriptionKind, name: &[u8], client: &Arc<Client>) -> bool {
        let is_new = self.table(kind).subscribe(name, client);
        if is_new {
            if client.adjust_subscriptions(kind as usize, true) {
                self.clients.fetch_add(1, Ordering::Relaxed);
            }
            self.subscriber_counts.count(kind, name, true);
            self.track_event_subscription(kind, name, client, true);
        }
        is_new
    }

    /// Ends a subscription; false if there was none. No message is queued for it afterwards.
    pub fn unsubscribe(&self, kind: SubscriptionKind, name: &[u8], client: &Client) -> bool {
        let was_there = self.table(kind).unsubscribe(name, client.id);
        if was_there {
            if client.adjust_subscriptions(kind as usize, false) {
                self.clients.fetch_sub(1, Ordering::Relaxed);
            }
            self.subscriber_counts.count(kind, name, false);
            self.track_event_subscription(kind, name, client, false);
        }
        was_there
    }

    /// Queues a message to the subscribers of the channel and of all matching patterns.
    ///
    /// Returns the number of deliveries; a client with several matching subscriptions counts for
    /// each.
    pub fn publish(
        &self,
        channel: &[u8],
        message: &[u8],
        limits: &OutputLimits,
        now: UnixTime,
    ) -> usize {
        self.publish_to(|_| true, channel, message, limits, now)
    }

    /// As [`Self::publish`], only to the subscribers for which `is_receiver` is true.
    pub fn publish_to(
        &self,
        is_receiver: impl Fn(&Client) -> bool + Copy,
        channel: &[u8],
        message: &[u8],
        limits: &OutputLimits,
        now: UnixTime,
    ) -> usize {
        let limit = limits.pubsub.into();
        let mut receivers = 0;
        if let Some(set) = self.channels.find(channel) {
            let elements: [&[u8]; 3] = [b"message", channel, message];
            receivers += self.send(
                &set,
                is_receiver,
                &EncodedMessage::new(&elements),
                limit,
                now,
            );
        }
        if self.patterns.any() {
            let mut matching: SmallVec<Arc<SubscriberSet>, 8> = SmallVec::new();
            self.patterns.collect_matching(channel, &mut matching);
            let is_shared = matching.len() > 1 && message.len() >= SHARED_REPLY_MIN;
            let payload = is_shared.then(|| encode_bulk(message));
            for set in matching {
                let elements: [&[u8]; 4] = [b"pmessage", set.name(), channel, message];
                let encoded = match &payload {
                    Some(payload) => EncodedMessage::new(&elements[..3]).with_tail(payload.clone()),
                    None => EncodedMessage::new(&elements),
                };
                receivers += self.send(&set, is_receiver, &encoded, limit, now);
            }
        }
        self.record_delivery(receivers);
        receivers
    }

    /// Queues a message to the subscribers of a shard channel and returns their number.
    pub fn publish_shard(
        &self,
        channel: &[u8],
        message: &[u8],
        limits: &OutputLimits,
        now: UnixTime,
    ) -> usize {
        let Some(set) = self.shard_channels.find(channel) else {
            self.record_delivery(0);
            return 0;
        };
        let elements: [&[u8]; 3] = [b"smessage", channel, message];
        let receivers = self.send(
            &set,
            |_| true,
            &EncodedMessage::new(&elements),
            limits.pubsub.into(),
            now,
        );
        self.record_delivery(receivers);
        receivers
    }

    fn send(
        &self,
        set: &SubscriberSet,
        is_receiver: impl Fn(&Client) -> bool,
        message: &EncodedMessage<'_>,
        limit: OutputBufferLimit,
        now: UnixTime,
    ) -> usize {
        let mut receivers = 0;
        let mut direct_wakes = WAKE_DIRECT_MAX;
        let mut batches: SmallVec<Vec<Arc<Client>>, 8> = SmallVec::new();
        set.for_each_member(|client| {
            match is_receiver(client).then(|| client.push_message(message, limit, now)) {
                None | Some(PushOutcome::Disconnected | PushOutcome::LimitExceeded) => {}
                Some(PushOutcome::Queued) => receivers += 1,
                Some(PushOutcome::NeedsWake) => {
                    receivers += 1;
                    let worker = client.worker.load(Ordering::Relaxed);
                    if direct_wakes > 0 || worker >= self.wake_queues.len() {
                        direct_wakes = direct_wakes.saturating_sub(1);
                        return client.wake_for_outbox();
                    }
                    batches.resize_with(self.wake_queues.len(), Vec::new);
                    batches[worker].push(Arc::clone(client));
                }
            }
        });
        for (queue, batch) in self.wake_queues.iter().zip(batches) {
            if !batch.is_empty() {
                queue.push(batch);
            }
        }
        receivers
    }

    /// Counts a subscriber that was disconnected because it reads too slowly.
    pub fn record_dropped_client(&self) {
        self.counts.dropped.fetch_add(1, Ordering::Relaxed);
    }

    fn record_delivery(&self, receivers: usize) {
        self.counts.published.fetch_add(1, Ordering::Relaxed);
        if receivers > 0 {
            self.counts
                .delivered
                .fetch_add(receivers as u64, Ordering::Relaxed);
        }
    }

    /// Number of clients with at least one subscription.
    pub fn clients(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }

    /// Number of channels or patterns of a kind with subscribers.
    pub fn len(&self, kind: SubscriptionKind) -> usize {
        match kind {
            SubscriptionKind::Channel => self.channels.len(),
            SubscriptionKind::Pattern => self.patterns.len(),
            SubscriptionKind::Shard => self.shard_channels.len(),
        }
    }

    /// Whether there are no subscriptions.
    pub fn is_empty(&self) -> bool {
        SubscriptionKind::ALL
            .iter()
            .all(|&kind| self.len(kind) == 0)
    }

    /// The channels or shard channels with subscribers, in no particular order. Empty for patterns.
    pub fn active_names(&self, kind: SubscriptionKind) -> Vec<Box<[u8]>> {
        match kind {
            SubscriptionKind::Channel => self.channels.names(),
            SubscriptionKind::Pattern => Vec::new(),
            SubscriptionKind::Shard => self.shard_channels.names(),
        }
    }

    /// Number of subscribers of a channel or pattern.
    pub fn subscribers(&self, kind: SubscriptionKind, name: &[u8]) -> usize {
        self.table(kind).find(name).map_or(0, |set| set.len())
    }

    /// The shard channels of the slots for which `is_asked` is true, with their subscribers.
    pub fn shard_channels(&self, is_affected: impl Fn(Slot) -> bool) -> Vec<ChannelSubscribers> {
        let mut names = self.shard_channels.names();
        names.retain(|name| is_affected(slot_of(name)));
        let with_subscribers = |name: Box<[u8]>| {
            let mut subscribers = Vec::new();
            if let Some(set) = self.shard_channels.find(&name) {
                set.for_each_member(|client| subscribers.push(Arc::clone(client)));
            }
            (name, subscribers)
        };
        names.into_iter().map(with_subscribers).collect()
    }

    fn table(&self, kind: SubscriptionKind) -> &dyn SubscriptionTable {
        match kind {
            SubscriptionKind::Channel => &self.channels,
            SubscriptionKind::Pattern => &self.patterns,
            SubscriptionKind::Shard => &self.shard_channels,
        }
    }

    /// Whether a subscription to this name can match channels of keyspace notifications.
    /// Subscribing and unsubscribing may then enable or disable events, so the caller must not hold
    /// a shard lock.
    pub fn may_match_events(&self, kind: SubscriptionKind, name: &[u8]) -> bool {
        match kind {
            SubscriptionKind::Channel => EVENT_CHANNELS.iter().any(|begin| name.starts_with(begin)),
            SubscriptionKind::Pattern => EVENT_CHANNELS
                .iter()
                .any(|begin| patterns::may_match(name, begin)),
            SubscriptionKind::Shard => false,
        }
    }

    /// Counts the subscriptions that match channels of keyspace notifications.
    fn track_event_subscription(
        &self,
        kind: SubscriptionKind,
        name: &[u8],
        client: &Client,
        more: bool,
    ) {
        let Some(hook) = &self.event_hook else { return };
        if !self.may_match_events(kind, name) {
            return;
        }
        if client.has(flag::GATEWAY) {
            self.event_demand.count_subscription(more);
        }
        // Calling the hook under the lock keeps its calls in order.
        let mut count = self.event_subscriptions.lock();
        *count = if more {
            *count + 1
        } else {
            count.saturating_sub(1)
        };
        if *count == usize::from(more) {
            hook(more);
        }
    }
}

#[cfg(test)]
mod tests;
