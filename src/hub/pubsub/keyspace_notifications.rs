//! Keyspace notifications: publishes keyspace events to this node's subscribers.
//!
//! An event is published to `__keyspace@<db>__:<key>` and `__keyevent@<db>__:<event>`, as
//! `notify-keyspace-events` selects. While no subscription matches such a channel, no events are
//! recorded.
//!
//! In a cluster, the events also go to the other nodes whose gateways
//! [want them](super::event_demand). A subscriber at the client port gets only those of its own
//! node, as in Redis Cluster, and knows the spread database by the number 0.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::clients::{Client, flag};
use crate::pubsub::PubSub;
use crate::pubsub::keyspace_events::{EventDispatcher, KeyspaceEvent};
use larder_base::clock::{Clock, UnixTime};
use larder_base::num::IntegerText;
use larder_config::choices::KeyspaceEvents;
use larder_config::store::ConfigStore;
use larder_store::keyspace::Keyspace;

/// Creates the pub/sub service and connects it with the keyspace events.
pub fn create_pubsub(
    config: &Arc<ConfigStore>,
    keyspace: &Arc<Keyspace>,
    events: &Arc<EventDispatcher>,
    clock: &Clock,
    workers: usize,
) -> Arc<PubSub> {
    let weak_events = Arc::downgrade(events);
    let weak_keyspace = Arc::downgrade(keyspace);
    let hook = Box::new(move |has_subscribers| {
        if let (Some(events), Some(keyspace)) = (weak_events.upgrade(), weak_keyspace.upgrade()) {
            events.set_has_subscribers(&keyspace, has_subscribers);
        }
    });
    let pubsub = Arc::new(PubSub::new(hook, workers));
    let publisher = Arc::clone(&pubsub);
    let config = Arc::clone(config);
    let clock = clock.clone();
    events.add_listener(Box::new(move |change| {
        publish(&publisher, &config, clock.unix_time(), change)
    }));
    pubsub
}

fn publish(pubsub: &PubSub, config: &ConfigStore, now: UnixTime, change: &KeyspaceEvent) {
    let config = config.load();
    let enabled = config.notify_keyspace_events.0;
    let limits = &config.client_output_buffer_limit;
    let event = change.name.as_bytes();
    let key = &*change.key;
    let spread = config.spread_database().number();
    let has_one_number = spread == 0 || change.db != spread && change.db != 0;

    for (bit, prefix, name, message) in [
        (KeyspaceEvents::KEYSPACE, &b"__keyspace@"[..], key, event),
        (KeyspaceEvents::KEYEVENT, &b"__keyevent@"[..], event, key),
    ] {
        if enabled & bit != 0 {
            let channel_of = |db: usize| {
                let mut channel: SmallVec<u8, 128> = SmallVec::new();
                channel.extend_from_slice_copy(prefix);
                channel.extend_from_slice_copy(IntegerText::new().format(db as i64));
                channel.extend_from_slice_copy(b"__:");
                channel.extend_from_slice_copy(name);
                channel
            };

            let channel = channel_of(change.db);
            let is_receiver = |client: &Client| has_one_number || client.has(flag::GATEWAY);
            pubsub.publish_to(is_receiver, &channel, message, limits, now);
            pubsub.forward.publish_event(&channel, message);
            if !has_one_number && change.db == spread {
                let is_receiver = |client: &Client| !client.has(flag::GATEWAY);
                pubsub.publish_to(is_receiver, &channel_of(0), message, limits, now);
            }
        }
    }
}
