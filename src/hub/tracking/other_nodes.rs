//! Keys that gateway clients have read on other nodes.
//!
//! The gateway opens *feeds*: connections that receive the invalidations of another node. One feed
//! is for the keys that were read there, and one for the prefixes of clients in broadcasting mode.
//! Before the gateway forwards a read, it records the keys in this node's table. With the request
//! it names the feed, for which the other node then tracks the keys.
//!
//! No invalidation is missed. While a feed is not connected, changes remain unknown. So all keys
//! are invalidated after it was opened and after it was lost. A read is recorded before the feed is
//! looked up, so one of both sees it.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

use super::{PendingInvalidations, Tracking};
use crate::clients::{Client, flag};
use crate::tracking::invalidation::DeliveryContext;
use larder_base::lock::RwLock;
use larder_store::key_observers::invalidation::{ModifiedKey, ModifiedKeys};
use larder_store::keyspace::Keyspace;

/// Keys whose invalidations a feed receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FeedKind {
    /// Those that gateway clients have read.
    ReadKeys,
    /// Those with the prefixes of clients in broadcasting mode.
    Prefixes,
}

impl FeedKind {
    pub const ALL: [Self; 2] = [Self::ReadKeys, Self::Prefixes];
}

/// The feeds from other nodes.
#[derive(Debug, Default)]
pub struct Feeds {
    /// Client ids that the feeds for read keys have on the other nodes, by the node's peer address.
    ids: RwLock<HashMap<SocketAddr, u64>>,
    /// A client has read a key of another node.
    has_reads: AtomicBool,
    wake: Notify,
}

impl Feeds {
    /// The client id of the feed from a node. Opens the feeds if there is none. Call it after
    /// [`Tracking::record_read`].
    pub fn id_for_read(&self, address: SocketAddr) -> Option<u64> {
        let id = self.ids.read().get(&address).copied();
        if id.is_none() && !self.has_reads.swap(true, Ordering::AcqRel) {
            self.open_missing();
        }
        id
    }

    /// Opens feeds that are missing.
    pub fn open_missing(&self) {
        self.wake.notify_one();
    }

    /// Waits for the next [`open_missing`](Self::open_missing).
    pub async fn requested(&self) {
        self.wake.notified().await;
    }

    /// Announces an open feed for read keys. The caller then invalidates all keys.
    pub fn add(&self, address: SocketAddr, id: u64) {
        self.ids.write().insert(address, id);
    }

    /// As [`add`](Self::add), unless there is a feed from this node. Returns whether there was
    /// none.
    pub fn add_missing(&self, address: SocketAddr, id: u64) -> bool {
        let is_missing = !self.ids.read().contains_key(&address);
        if is_missing {
            self.add(address, id);
        }
        is_missing
    }

    /// Removes a lost feed for read keys, unless another one has replaced it. The caller then
    /// invalidates all keys.
    pub fn remove(&self, address: SocketAddr, id: u64) {
        let mut ids = self.ids.write();
        if ids.get(&address) == Some(&id) {
            ids.remove(&address);
        }
    }
}

impl Tracking {
    /// Whether clients need the feeds of this kind.
    pub fn needs_feeds(&self, kind: FeedKind) -> bool {
        if kind == FeedKind::Prefixes {
            return !self.gateway_prefixes().is_empty();
        }
        let has_reads = &self.feeds.has_reads;
        // A client that has read a key before the swap is counted, so the second check sees it.
        if !self.any() && has_reads.swap(false, Ordering::AcqRel) && self.any() {
            has_reads.store(true, Ordering::Release);
        }
        has_reads.load(Ordering::Acquire)
    }

    /// Prefixes that cover those of all gateway clients in broadcasting mode, without overlap.
    pub fn gateway_prefixes(&self) -> Vec<Box<[u8]>> {
        self.prefixes.read().cover(flag::GATEWAY)
    }

    /// Whether a client that tracks may have this key in its cache.
    ///
    /// The table cannot tell, because an invalidation removes the record of a read some time before
    /// the client has the message.
    pub fn may_have_cached(&self, client: &Client, key: &[u8]) -> bool {
        if !client.has(flag::TRACKING_BCAST) {
            return true;
        }
        let by_client = self.prefixes_by_client.lock();
        let mut prefixes = by_client.get(&client.id).into_iter().flatten();
        prefixes.any(|prefix| key.starts_with(prefix))
    }

    /// Sends invalidations of keys that have changed on another node.
    pub fn relay(
        &self,
        keyspace: &Keyspace,
        kind: FeedKind,
        keys: &[&[u8]],
        delivery: &mut DeliveryContext<'_>,
    ) {
        if kind == FeedKind::ReadKeys {
            let mut pending = PendingInvalidations::default();
            for (key, sequence) in keys.iter().zip(0..) {
                let change = ModifiedKey {
                    key,
                    by_server: false,
                    sequence,
                };
                self.take_named(keyspace, change, &mut pending);
            }
            return self.send_invalidations(&mut pending, None, delivery);
        }
        let mut changed = ModifiedKeys::default();
        for key in keys {
            changed.push(key, false);
        }
        if changed.is_overflowed() {
            return self.invalidate_all_of(kind, delivery);
        }
        self.broadcast(&changed, None, flag::GATEWAY, delivery);
    }

    /// Invalidates all keys of the gateway clients that depend on feeds of this kind.
    ///
    /// The records of their reads stay. Removing them takes many steps, and a client's own write in
    /// that time would reply without an invalidation.
    pub fn invalidate_all_of(&self, kind: FeedKind, delivery: &mut DeliveryContext<'_>) {
        let mut clients: Vec<_> = self.clients_by_id.read().values().cloned().collect();
        clients.retain(|client| {
            client.has(flag::GATEWAY)
                && client.has(flag::TRACKING)
                && client.has(flag::TRACKING_BCAST) == (kind == FeedKind::Prefixes)
        });
        for client in &clients {
            delivery.invalidate_all(client);
        }
    }
}
