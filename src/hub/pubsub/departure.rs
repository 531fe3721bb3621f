//! Departure: a node that has left its cluster, or has stopped for a restart, exchanges no messages
//! with the others.
//!
//! Its subscribers would wait in silence. So it disconnects them, and they subscribe again at
//! another node.

use std::sync::atomic::{Ordering, fence};

use super::{PubSub, SubscriptionKind};
use crate::clients::{Client, Clients, flag, signal};

impl PubSub {
    /// Whether this node no longer exchanges messages with its cluster.
    #[inline]
    pub fn has_departed(&self) -> bool {
        self.has_departed.load(Ordering::Relaxed)
    }

    /// Sets [`Self::has_departed`], and disconnects the subscribers at a departure.
    pub fn set_departed(&self, has_departed: bool, clients: &Clients) {
        if self.has_departed.swap(has_departed, Ordering::Relaxed) || !has_departed {
            return;
        }
        // A client that subscribes now is either listed here, or sees the departure in
        // `close_if_departed`.
        fence(Ordering::SeqCst);
        for client in clients
            .list()
            .iter()
            .filter(|client| awaits_messages(client))
        {
            client.signal(signal::CLOSE);
        }
    }

    /// Disconnects a client that subscribes or has just subscribed, if this node has departed.
    /// Returns whether it has.
    pub fn close_if_departed(&self, client: &Client) -> bool {
        fence(Ordering::SeqCst);
        let has_departed = self.has_departed();
        if has_departed {
            client.signal(signal::CLOSE);
        }
        has_departed
    }
}

/// Whether a client depends on the messages of other nodes. Shard channels of cluster clients end
/// with their slots, and the messages of `sentinel-port` come from this node.
fn awaits_messages(client: &Client) -> bool {
    let has =
        |kind: SubscriptionKind| client.subscriptions[kind as usize].load(Ordering::Relaxed) > 0;
    let has_shard_channels = client.has(flag::GATEWAY) && has(SubscriptionKind::Shard);
    !client.has(flag::SENTINEL_PORT)
        && (has(SubscriptionKind::Channel) || has(SubscriptionKind::Pattern) || has_shard_channels)
}
