//! Delivery of messages published on other nodes. A task of each worker sends them to local
//! subscribers, in the order of arrival and in small batches, so that other clients are not
//! delayed.

use std::rc::Rc;

use tokio::task::yield_now;

use crate::connection::scratch::WorkerContext;
use crate::limits::{PUBSUB_DELIVERY_MESSAGES, PUBSUB_DELIVERY_SUBSCRIBERS};
use larder_hub::Hub;
use larder_hub::clients::flag;
use larder_hub::pubsub::forward::{Records, Scope};

/// Delivers the messages in a worker's queue for as long as the worker runs.
pub(crate) async fn deliver(context: Rc<WorkerContext>) {
    let hub = &context.hub;
    loop {
        let partly_delivered = context.undelivered.take();
        let (scope, messages) = match partly_delivered {
            Some(rest) => rest,
            None => hub.pubsub.forward.next_incoming(context.index).await,
        };
        let started_ns = hub.clock.mono_ns();
        let mut records = Records::new(&messages);
        if deliver_some(hub, scope, &mut records) {
            // If another thread replaces this one in between, it finds the rest.
            context
                .undelivered
                .replace(Some((scope, messages.slice_ref(records.rest()))));
        }
        context
            .stats
            .borrow()
            .busy_ns
            .add(hub.clock.mono_ns().saturating_sub(started_ns));
        yield_now().await;
    }
}

/// Delivers one batch. Returns whether more messages may be left.
fn deliver_some(hub: &Hub, scope: Scope, records: &mut Records<'_>) -> bool {
    let limits = hub.config.load().client_output_buffer_limit;
    let now = hub.clock.unix_time();
    let mut receivers = 0;
    for _ in 0..PUBSUB_DELIVERY_MESSAGES {
        // An invalid record also ends the batch.
        let Some((channel, message)) = records.next() else {
            return false;
        };
        receivers += match scope {
            Scope::Cluster => {
                hub.persistence
                    .replica_feed
                    .publish("PUBLISH", channel, message);
                hub.pubsub.publish(channel, message, &limits, now)
            }
            Scope::Events => hub.pubsub.publish_to(
                |client| client.has(flag::GATEWAY),
                channel,
                message,
                &limits,
                now,
            ),
            Scope::Shard => hub.pubsub.publish_shard(channel, message, &limits, now),
        };
        if receivers >= PUBSUB_DELIVERY_SUBSCRIBERS {
            break;
        }
    }
    true
}
