//! Publish and subscribe.
//!
//! - `publish`: PUBLISH and SPUBLISH.
//! - `subscribe`: SUBSCRIBE, UNSUBSCRIBE and their variants.
//! - `inspect`: PUBSUB.
//!
//! `hub::pubsub` delivers messages to the clients' outboxes, which the connections' tasks write
//! out. [`deliver_queued`] writes an outbox earlier where the order matters: before the reply to
//! UNSUBSCRIBE.

pub(crate) mod inspect;
pub(crate) mod publish;
pub(crate) mod subscribe;

use std::sync::Arc;

use crate::core::session::{ReplyMode, Session};
use larder_hub::Hub;
use larder_resp::error::Error;
use larder_resp::reply::Reply;

/// The error of a node that [has departed](larder_hub::pubsub::PubSub::has_departed).
const DEPARTED: Error = Error::Fixed(
    "CLUSTERDOWN This node has left its cluster, so it exchanges no messages with the others; use another node",
);

/// Ends all subscriptions of a session without a reply.
pub(crate) fn unsubscribe_all(hub: &Hub, session: &mut Session) {
    let client = Arc::clone(&session.client);
    session
        .subscriptions
        .unsubscribe_up_to(hub, &client, usize::MAX);
    client
        .subscribed_bytes
        .store(0, std::sync::atomic::Ordering::Relaxed);
}

/// Returns the buffer for push messages, which CLIENT REPLY does not suppress.
pub(crate) fn push_reply<'a>(session: &'a mut Session, reply: &'a mut Reply) -> &'a mut Reply {
    if session.reply_mode == ReplyMode::On {
        return reply;
    }
    let proto = reply.proto();
    let pushed = session.pending_pushes.get_or_insert_default();
    pushed.set_proto(proto);
    pushed
}

/// Writes the messages queued for the client, so that they precede the handler's reply.
pub(crate) fn deliver_queued(session: &mut Session, reply: &mut Reply) {
    if session.client.outbox_bytes() == 0 {
        return;
    }
    let client = Arc::clone(&session.client);
    let out = push_reply(session, reply);
    client.drain_outbox(|frame| out.raw_message(frame));
}
