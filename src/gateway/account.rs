//! The memory that the gateway holds for a client: requests until they are answered, and replies
//! from their first bytes until the connection has them. It is part of the client's share of
//! `maxmemory-clients`.
//!
//! A reply that does not fit is dropped while it arrives, and its request gets an error. So the
//! link stays usable for the other clients. Short replies always fit.

use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_hub::Hub;
use larder_hub::clients::{Client, flag};

/// Replies up to this length are never dropped, so a client always learns the result of a write.
pub(crate) const SHORT_REPLY_BYTES: usize = 1024;

/// The client that pays for some memory.
pub(crate) struct Account {
    hub: Arc<Hub>,
    client: Arc<Client>,
}

impl Account {
    pub(crate) fn new(hub: &Arc<Hub>, client: &Arc<Client>) -> Rc<Self> {
        Rc::new(Self {
            hub: Arc::clone(hub),
            client: Arc::clone(client),
        })
    }

    /// The sum of all charges.
    pub(crate) fn bytes(&self) -> usize {
        self.client.gateway_bytes.load(Ordering::Relaxed)
    }

    /// The longest further reply that fits. Replies that will be copied may fill only half of the
    /// limit.
    pub(crate) fn room_bytes(&self, is_copied: bool) -> usize {
        if self.client.is_killed() {
            return SHORT_REPLY_BYTES;
        }
        let limit_bytes = self.hub.forwarded_limit_bytes(&self.hub.config.load());
        if limit_bytes == 0 || self.client.has(flag::NO_EVICT) {
            return usize::MAX;
        }
        let max_bytes = if is_copied {
            limit_bytes / 2
        } else {
            limit_bytes
        };
        max_bytes
            .saturating_sub(self.bytes())
            .max(SHORT_REPLY_BYTES)
    }

    /// As [`Self::room_bytes`], for a reply of this node. That is built at once, before any other
    /// client can give way.
    pub(crate) fn local_room_bytes(&self, is_copied: bool) -> usize {
        let room_bytes = self.room_bytes(is_copied);
        if !is_copied || room_bytes == usize::MAX {
            return room_bytes;
        }
        room_bytes
            .min(self.hub.reply_limit_bytes(&self.hub.config.load()) / 2)
            .max(SHORT_REPLY_BYTES)
    }

    /// Updates the client's share at once, which may evict it or others. Otherwise its connection
    /// does that when it waits. The caller holds no lock.
    pub(crate) fn report(&self) {
        self.hub
            .count_client_memory(&self.client, &self.hub.config.load());
    }
}

/// Bytes that count for a client until this value is dropped.
#[derive(Default)]
pub(crate) struct Charge {
    account: Option<Rc<Account>>,
    bytes: usize,
}

impl Charge {
    pub(crate) fn new(account: &Rc<Account>, bytes: usize) -> Self {
        let mut charge = Self::default();
        charge.add(account, bytes);
        charge
    }

    /// Counts more bytes, always for the same client.
    pub(crate) fn add(&mut self, account: &Rc<Account>, bytes: usize) {
        self.account.get_or_insert_with(|| Rc::clone(account));
        self.bytes += bytes;
        account
            .client
            .gateway_bytes
            .fetch_add(bytes, Ordering::Relaxed);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if let Some(account) = &self.account {
            account
                .client
                .gateway_bytes
                .fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

/// The reply to a part, with its charge.
#[derive(Default)]
pub(crate) struct PartReply {
    pub bytes: Vec<u8>,
    _charge: Charge,
}

impl PartReply {
    pub(crate) fn new(account: &Rc<Account>, bytes: Vec<u8>) -> Self {
        Self {
            _charge: Charge::new(account, bytes.len()),
            bytes,
        }
    }

    /// A short reply of the gateway itself, which the charge of its request covers.
    pub(crate) fn short(bytes: impl Into<Vec<u8>>) -> Self {
        Self {
            bytes: bytes.into(),
            _charge: Charge::default(),
        }
    }
}

impl Deref for PartReply {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}
