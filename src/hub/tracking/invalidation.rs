//! Invalidation messages of client-side caching: encoding and delivery.
//!
//! RESP3 clients get `invalidate` pushes. RESP2 clients get messages on the channel
//! `__redis__:invalidate`. They get them only for invalidations redirected from another client, and
//! only with a subscription: no other RESP2 client expects messages without a request. If the
//! target of a redirection has disconnected, the tracking client is notified.
//!
//! The client whose command is running gets its messages directly after the reply, all others
//! through their outboxes. Messages for many clients are encoded once per protocol.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::redirect_target;
use crate::clients::encoded_message::{write_bulk, write_header};
use crate::clients::{Client, Clients, OutputBufferLimit, flag};
use crate::security::users::Users;
use larder_base::clock::UnixTime;
use larder_config::types::OutputLimits;
use larder_resp::reply::Reply;

/// Maximum number of keys in one message after a slot loss.
const KEYS_PER_MESSAGE: usize = 256;

/// Estimated size of a message without its keys, and of each key.
const FRAME_BYTES: usize = 64;
const KEY_BYTES: usize = 40;

/// Clients and limits for the delivery of invalidations.
pub struct DeliveryContext<'a> {
    pub clients: &'a Clients,
    pub users: &'a Users,
    pub limits: OutputLimits,
    pub now: UnixTime,
    /// Id and reply of the client whose command is running.
    pub current_client: Option<(u64, &'a mut Reply)>,
}

/// Changed keys under one prefix, and the clients that track it.
pub(super) struct Broadcast<'a> {
    pub clients: Vec<Arc<Client>>,
    /// In order. The flag marks keys that the server changed without a command, for instance by
    /// expiry.
    pub keys: Vec<(&'a [u8], bool)>,
}

/// Format of an invalidation: a RESP3 push, or a RESP2 message of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InvalidationFormat {
    Push,
    Message,
}

impl InvalidationFormat {
    fn header(self) -> &'static [u8] {
        match self {
            Self::Push => b">2\r\n$10\r\ninvalidate\r\n",
            Self::Message => b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n",
        }
    }

    fn all_keys_frame(self) -> Bytes {
        let null: &[u8] = match self {
            Self::Push => b"_\r\n",
            Self::Message => b"$-1\r\n",
        };
        [self.header(), null].concat().into()
    }

    fn keys_frame<'k>(self, keys: impl ExactSizeIterator<Item = &'k [u8]>) -> Bytes {
        let mut frame = Vec::with_capacity(FRAME_BYTES + keys.len() * KEY_BYTES);
        frame.extend_from_slice(self.header());
        write_header(&mut frame, b'*', keys.len() as i64);
        for key in keys {
            write_bulk(&mut frame, key);
        }
        frame.into()
    }
}

impl DeliveryContext<'_> {
    pub(crate) fn invalidate_key(&mut self, client: &Arc<Client>, key: &[u8]) {
        self.send(client, |form| form.keys_frame([key].into_iter()));
    }

    /// Sends several messages if there are more than `KEYS_PER_MESSAGE` keys.
    pub(crate) fn invalidate_keys(&mut self, client: &Arc<Client>, keys: &[Arc<[u8]>]) {
        for keys in keys.chunks(KEYS_PER_MESSAGE) {
            self.send(client, |form| {
                form.keys_frame(keys.iter().map(|key| &**key))
            });
        }
    }

    /// Sends the null message, which empties the client's cache.
    pub(crate) fn invalidate_all(&mut self, client: &Arc<Client>) {
        self.send(client, InvalidationFormat::all_keys_frame);
    }

    /// Invalidates the changed keys under a prefix for all clients that track it. A client gets
    /// only the names of keys that its user may read.
    pub(super) fn broadcast(&mut self, broadcast: &Broadcast<'_>, author: Option<u64>) {
        let Broadcast { clients, keys } = broadcast;
        // The message with all keys is encoded on demand, once per format.
        let mut frames: [Option<Bytes>; 2] = [None, None];
        let mut shared_frame = |form: InvalidationFormat| {
            let encode = || form.keys_frame(keys.iter().map(|(key, _)| *key));
            frames[form as usize].get_or_insert_with(encode).clone()
        };
        for client in clients {
            let is_author = author == Some(client.id) && client.has(flag::TRACKING_NOLOOP);
            let user = client
                .has(flag::READS_SOME_KEYS)
                .then(|| self.users.get(&client.user_name()).unwrap_or_default());
            if !is_author && user.is_none() {
                self.send(client, &mut shared_frame);
                continue;
            }
            let wanted = keys
                .iter()
                .filter(|(_, by_server)| *by_server || !is_author)
                .map(|(key, _)| *key);
            let own: Vec<&[u8]> = wanted
                .filter(|key| user.as_ref().is_none_or(|user| user.reads_key(key)))
                .collect();
            if !own.is_empty() {
                self.send(client, |form| form.keys_frame(own.iter().copied()));
            }
        }
    }

    fn send(&mut self, client: &Arc<Client>, encode: impl FnOnce(InvalidationFormat) -> Bytes) {
        let Some((target, is_other)) = redirect_target(self.clients, client) else {
            return self.report_broken_redirect(client);
        };
        let form = |protocol: u8| match protocol {
            3.. => Some(InvalidationFormat::Push),
            _ => (is_other && target.has(flag::PUBSUB)).then_some(InvalidationFormat::Message),
        };
        if form(target.protocol.load(Ordering::Relaxed)).is_some() {
            // The target may have changed its protocol before the frame is queued.
            let frame = |protocol| form(protocol).map_or_else(Bytes::new, encode);
            self.deliver(&target, frame);
        }
    }

    /// Notifies a client that the target of its redirection has disconnected.
    fn report_broken_redirect(&mut self, client: &Arc<Client>) {
        client.set(flag::TRACKING_BROKEN, true);
        if client.protocol.load(Ordering::Relaxed) > 2 {
            let id = client.tracking_redirect.load(Ordering::Relaxed);
            let text = format!(">2\r\n$21\r\ntracking-redir-broken\r\n:{id}\r\n");
            let text = Bytes::from(text);
            self.deliver(
                client,
                |protocol| if protocol > 2 { text } else { Bytes::new() },
            );
        }
    }

    fn deliver(&mut self, target: &Arc<Client>, frame: impl FnOnce(u8) -> Bytes) {
        if let Some((id, reply)) = &mut self.current_client
            && *id == target.id
        {
            return reply.raw_shared(frame(target.protocol.load(Ordering::Relaxed)));
        }
        let limit = limit_of(target, &self.limits);
        target.push_with(frame, limit, self.now);
    }
}

/// The output buffer limit for invalidations. A client in broadcasting mode without any limit gets
/// that of subscribers, because its requests do not bound the number of messages.
fn limit_of(target: &Client, limits: &OutputLimits) -> OutputBufferLimit {
    let limit = target.output_limit(limits);
    if limit.hard_bytes == 0 && limit.soft_bytes == 0 && target.has(flag::TRACKING_BCAST) {
        return limits.pubsub.into();
    }
    limit
}
