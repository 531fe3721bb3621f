//! The memory that the gateway holds for a client: requests until they are answered, and replies
//! from their first bytes until the connection has them. It is part of the client's share of
//! `maxmemory-clients`.
//!
//! The node that builds a reply keeps it within the bound for one reply. The gateway makes room for
//! a long one as it does for a long request. A reply that finds none is dropped while it arrives,
//! and its request gets an error. So the link stays usable for the other clients.

use std::cell::RefCell;
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_base::limits::READ_BYTES;
use larder_command::core::gateway_link::PROVISIONAL;
use larder_config::Config;
use larder_config::store::ConfigReader;
use larder_hub::Hub;
use larder_hub::clients::{Client, flag};
use larder_resp::reply::Reply;

/// Replies up to this length are never dropped, so a client always learns the result of a write.
const SHORT_REPLY_BYTES: usize = 1024;

/// The client that pays for some memory.
pub(crate) struct Account {
    hub: Arc<Hub>,
    client: Arc<Client>,
    /// Replies arrive in the tasks of upstreams, which have no access to the worker's snapshot.
    config: RefCell<ConfigReader>,
}

impl Account {
    pub(crate) fn new(hub: &Arc<Hub>, client: &Arc<Client>) -> Rc<Self> {
        Rc::new(Self {
            hub: Arc::clone(hub),
            client: Arc::clone(client),
            config: RefCell::new(hub.config.reader()),
        })
    }

    /// Passes the present configuration to `read`. It takes a lock only after a change.
    fn with_config<T>(&self, read: impl FnOnce(&Config) -> T) -> T {
        let mut config = self.config.borrow_mut();
        config.refresh();
        read(config.snapshot())
    }

    /// The sum of all charges.
    pub(crate) fn bytes(&self) -> usize {
        self.client.gateway_bytes.load(Ordering::Relaxed)
    }

    /// The bound for one reply; 0 for none.
    pub(crate) fn reply_limit_bytes(&self) -> usize {
        if self.client.has(flag::NO_EVICT) {
            return 0;
        }
        self.with_config(Config::request_limit_bytes) as usize
    }

    /// Makes room for further bytes of replies, and for a copy of all of them if they will be
    /// copied. That may evict keys, this client or others. Returns false if the bytes must be
    /// dropped. The caller holds no lock.
    pub(crate) fn make_room(&self, bytes: usize, is_copied: bool) -> bool {
        if bytes <= SHORT_REPLY_BYTES {
            return true;
        }
        let held_bytes = self.bytes();
        let copy_bytes = if is_copied { held_bytes + bytes } else { 0 };
        let limit_bytes = self.reply_limit_bytes();

        // `reserve` uses a sum that all workers share and would contend for, so ordinary replies
        // skip it.
        let is_ordinary = bytes <= READ_BYTES && held_bytes + bytes + copy_bytes <= limit_bytes;
        let has_room = is_ordinary || limit_bytes == 0 || self.reserve(bytes + copy_bytes);
        has_room && !self.client.is_killed()
    }

    #[cold]
    fn reserve(&self, bytes: usize) -> bool {
        // A reservation may evict keys, which would be in vain for a client that has been evicted
        // itself.
        let has_room = !self.client.is_killed()
            && self.with_config(|config| self.hub.reserve_for_client(&self.client, bytes, config));
        self.client.reserved_bytes.store(0, Ordering::Relaxed);
        has_room
    }

    /// Lets other clients be evicted first, until the client has received its replies.
    pub(crate) fn await_removed(&self) {
        self.client.set(flag::AWAITS_REMOVED, true);
    }

    /// Updates the client's share at once, which may evict it or others. Otherwise its connection
    /// does that when it waits. The caller holds no lock.
    pub(crate) fn report(&self) {
        self.with_config(|config| self.hub.count_client_memory(&self.client, config));
    }
}

/// Bytes that count for a client until this value is dropped.
#[derive(Default)]
pub(crate) struct Charge {
    account: Option<Rc<Account>>,
    bytes: usize,
    /// See [`Client::gateway_shared_bytes`].
    shared_bytes: usize,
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

    /// The bytes that it counts.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts what `append` adds to an output that must wait, and returns its length. Values and
    /// messages that clients share count once, as they do in the output of a connection.
    pub(crate) fn add_output(
        &mut self,
        account: &Rc<Account>,
        output: &mut Reply,
        append: impl FnOnce(&mut Reply),
    ) -> usize {
        let length_before = output.pending_bytes();
        let memory_before = output.memory_bytes();
        append(output);
        output.lend_stored(|value| account.hub.clients.memory.lent_values.lend(value));

        let length = output.pending_bytes() - length_before;
        let memory_bytes = output.memory_bytes() - memory_before;
        self.add(account, memory_bytes);
        if length > memory_bytes {
            self.shared_bytes += length - memory_bytes;
            account
                .client
                .gateway_shared_bytes
                .fetch_add(length - memory_bytes, Ordering::Relaxed);
        }
        length
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if let Some(account) = &self.account {
            let client = &account.client;
            client
                .gateway_bytes
                .fetch_sub(self.bytes, Ordering::Relaxed);
            if self.shared_bytes != 0 {
                client
                    .gateway_shared_bytes
                    .fetch_sub(self.shared_bytes, Ordering::Relaxed);
            }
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

    /// Removes the mark of a provisional reply, which no client could parse.
    #[inline]
    pub(crate) fn make_final(&mut self) {
        if self.starts_with(PROVISIONAL) {
            self.bytes.drain(..PROVISIONAL.len());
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
