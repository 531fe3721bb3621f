//! The memory of all clients together (`maxmemory-clients`).
//!
//! A connection reports its size whenever it waits with a buffer, and the workers' periodic checks
//! report the rest. The timer reports what clients share: cached scripts and tracked keys. Those
//! have bounds of their own.
//!
//! Nobody waits for memory. Above the ceiling, keys are evicted for the requests and replies *in
//! flight*, up to half of what the node can evict. The rest is *lasting* memory, such as unread
//! messages. Beyond the margin it may only borrow free memory, and its own holders are evicted when
//! that runs out.
//!
//! If the sum passes its bound all the same, clients are evicted: first those that have not
//! authenticated, then the largest ones, among which stalled clients weigh more. Those that await
//! the long reply of a write come last, because they cannot ask for it again.
//!
//! The eviction of a link from a gateway would fail the requests of all its clients. So the replies
//! of all links together are limited before they are built, and links are spared until they alone
//! exceed the limit by half.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::Hub;
use crate::clients::memory::Part;
use crate::clients::{Client, flag};
use crate::events::action::Cause;
use larder_base::limits::READ_BYTES;
use larder_cache_policy::memory_budget::Budget;
use larder_config::Config;
use larder_config::buffer_limits::{ClientsLimit, ScriptsLimit};

/// In the order of eviction, the buffers of a client count once more for each such time without
/// traffic. Otherwise many stalled clients would stay, and each larger request would be closed.
/// A slow reader seems idle for about as long, while it empties the kernel's buffer.
const STALL_MS: i64 = 1_000;

/// The present bounds for clients, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct ClientBounds {
    /// For the sum, unless keys are evicted.
    max: i64,
    /// What they may still take until connections stop reading ahead. It may be negative.
    pub room: i64,
    /// For one request or reply.
    pub request_max: i64,
}

/// The memory of a primary's change that arrives in parts, or waits for a shard. It counts until
/// this value is dropped.
#[derive(Debug, Default)]
pub struct ArrivingChange {
    account: Option<Arc<AtomicUsize>>,
    bytes: usize,
}

impl ArrivingChange {
    /// Counts more bytes, for which keys are evicted at the ceiling. The caller holds no shard.
    pub fn add(&mut self, hub: &Hub, bytes: usize) {
        let account = self
            .account
            .get_or_insert_with(|| Arc::clone(&hub.clients.memory.arriving_bytes));
        account.fetch_add(bytes, Relaxed);
        self.bytes += bytes;
        hub.balance_clients(&hub.config.load());
        hub.process.resident.count_incoming(&hub.keyspace, bytes);
    }

    /// The bytes that it counts.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for ArrivingChange {
    fn drop(&mut self) {
        if let Some(account) = &self.account {
            account.fetch_sub(self.bytes, Relaxed);
        }
    }
}

impl Hub {
    /// The memory of clients, held requests and Lua in the ledger.
    pub fn clients_bytes(&self) -> u64 {
        self.keyspace.ledger.budget().clients.cast_unsigned()
    }

    /// The sum of all [`ArrivingChange`] values.
    pub fn arriving_bytes(&self) -> usize {
        self.clients.memory.arriving_bytes.load(Relaxed)
    }

    /// The present bounds for clients.
    pub fn client_bounds(&self, config: &Config) -> ClientBounds {
        let clients = self.clients.memory.bytes().cast_signed();
        let request_max = Budget::of(config.request_limit_bytes()).limit;
        if config.maxmemory_clients == ClientsLimit::Auto {
            // Lua has its own bound, and no client is evicted for it.
            let budget = Budget {
                clients,
                ..self.keyspace.ledger.budget()
            };
            return ClientBounds {
                max: budget.clients_max(),
                room: budget.room_for_clients(),
                request_max,
            };
        }
        let max = Budget::of(config.clients_limit_bytes()).limit;
        ClientBounds {
            max,
            room: max / 2 - clients,
            request_max,
        }
    }

    /// The most heap for a script that begins now.
    #[inline]
    pub fn heap_limit_bytes(&self, config: &Config) -> usize {
        let limit_bytes = config.lua_limit_bytes() as usize;
        if config.lua_memory_limit != ScriptsLimit::default() {
            return limit_bytes;
        }
        // The ledger may still have the heap of the last script.
        let budget = Budget {
            clients: self.clients.memory.bytes().cast_signed(),
            ..self.keyspace.ledger.budget()
        };
        limit_bytes.min(budget.heap_max() as usize)
    }

    /// Updates a client's share of the sum, which may evict it or others. Returns whether it has a
    /// share. The caller holds no lock.
    pub fn count_client_memory(&self, client: &Client, config: &Config) -> bool {
        let before = client.counted_bytes();
        let bytes = self.clients.memory.count(client);
        if bytes != before {
            self.balance_clients(config);
        }
        bytes != 0
    }

    /// Makes room for a long request or reply before it is allocated, which may evict keys, this
    /// client or others. The connection clears [`Client::reserved_bytes`] once it has the buffer.
    /// The caller holds no lock.
    ///
    /// Returns false, and reserves nothing, if the client would not fit even alone.
    #[cold]
    pub fn reserve_for_client(&self, client: &Client, bytes: usize, config: &Config) -> bool {
        // The reservation counts before it is granted, so that keys are evicted for it. While it
        // may still be refused, no other thread must evict this client or others because of it.
        let memory = &self.clients.memory;
        let wanted_bytes = client.memory_bytes().saturating_add(bytes);
        let may_be_refused = wanted_bytes > self.client_bounds(config).max as usize;
        let no_evictions = may_be_refused.then(|| memory.eviction.lock());

        client.reserved_bytes.store(bytes, Relaxed);
        let own_bytes = memory.count(client) as i64;
        let mut max_bytes = if client.has(flag::LASTING_BUFFERS) {
            self.client_bounds(config).max
        } else {
            self.make_room_for_clients(config)
        };
        if client.has(flag::AWAITS_REMOVED) {
            max_bytes += self.extra_for_removed(max_bytes, config);
        }
        let is_granted = own_bytes <= max_bytes || client.has(flag::LINK);
        if !is_granted {
            client.reserved_bytes.store(0, Relaxed);
            memory.count(client);
        }
        drop(no_evictions);

        self.balance_clients(config);
        if is_granted {
            self.process.resident.count_incoming(&self.keyspace, bytes);
        }
        is_granted
    }

    /// Takes a client's input buffer out of the ledger, because it becomes a value or a forwarded
    /// request. If it counted twice, that could be evicted for itself. The caller may hold shards.
    #[cold]
    pub fn hand_over_input(&self, client: &Client, config: &Config) {
        if client.counted_bytes() > READ_BYTES {
            client.query_bytes.store(0, Relaxed);
            client.query_free_bytes.store(0, Relaxed);
            self.clients.memory.count(client);
            self.publish_clients(config);
        }
    }

    /// Evicts keys or clients if the sum exceeds its bound.
    pub(super) fn balance_clients(&self, config: &Config) {
        let memory = &self.clients.memory;
        memory.lent_values.find_orphans();
        let max_bytes = self.make_room_for_clients(config);

        let margin = self.keyspace.ledger.budget().margin();
        if memory.lasting_bytes() > margin {
            let in_flight = memory.bytes().cast_signed() - memory.lasting_bytes();
            let lasting_max = margin.max(self.client_bounds(config).max - in_flight);
            self.evict_largest(Part::Lasting, lasting_max, config);
        }
        self.evict_largest(Part::All, max_bytes, config);
    }

    /// The bytes beyond `max_bytes` that the replies of writes may take together. Such a reply may
    /// be the only copy of its data, so one of the greatest length fits even if no key gives way.
    fn extra_for_removed(&self, max_bytes: i64, config: &Config) -> i64 {
        (self.client_bounds(config).request_max - max_bytes).max(0)
    }

    /// Writes the sum to the ledger.
    fn publish_clients(&self, config: &Config) {
        let memory = &self.clients.memory;
        let bytes = memory.bytes().cast_signed();
        let threads_bytes =
            memory.threads_bytes.load(Relaxed) + self.scripting.script_lock.heap_bytes() as u64;
        let arriving = memory.arriving_bytes.load(Relaxed) as i64;
        // An explicit limit is what the operator allows to clients, whatever their requests.
        let in_flight = if config.maxmemory_clients == ClientsLimit::Auto {
            (bytes - memory.lasting_bytes()).max(0)
        } else {
            0
        };
        self.keyspace.ledger.set_clients(
            bytes + threads_bytes.cast_signed() + arriving,
            in_flight + arriving,
        );
    }

    /// Publishes the sum, and evicts keys for its part in flight. Returns the bound that then holds
    /// for the sum.
    fn make_room_for_clients(&self, config: &Config) -> i64 {
        self.publish_clients(config);
        let budget = self.keyspace.ledger.budget();
        let has_room = budget.in_flight <= READ_BYTES as i64 || self.evict_keys_for_clients();

        if has_room && config.maxmemory_clients == ClientsLimit::Auto {
            budget.clients_max_by_eviction()
        } else {
            self.client_bounds(config).max
        }
    }

    /// Brings the ledger below the ceiling. Returns false if no key may be evicted.
    fn evict_keys_for_clients(&self) -> bool {
        if self.clients.paused(self.clock.unix_time()).is_some() {
            return false;
        }
        let Ok(freed_bytes) = self.keyspace.reclaimer(0).for_clients() else {
            return false;
        };
        // The pages of the keys must return to the system as fast as the buffers take new ones.
        self.process
            .resident
            .count_incoming(&self.keyspace, freed_bytes as usize);
        true
    }

    /// Evicts the holders of a part of the sum, if that exceeds `max_bytes`.
    fn evict_largest(&self, part: Part, max_bytes: i64, config: &Config) {
        let memory = &self.clients.memory;
        let excess = || match part {
            Part::Lasting => memory.lasting_bytes() - max_bytes,
            Part::All => memory.bytes().cast_signed() - max_bytes,
        };
        if excess() <= 0 {
            return;
        }
        let Some(_alone) = memory.eviction.try_lock() else {
            return;
        };

        let freed_by = |client: &Arc<Client>| memory.freed_by(client, part);
        let mut clients = self.clients.list();
        let links = clients.iter().filter(|client| client.is_shared_link());
        let link_bytes = links.map(freed_by).sum::<i64>();
        let mut excess_bytes = excess();
        // The end of a shared link would hit all the clients that it serves. So these links are
        // spared, unless they alone exceed the bound by more than half.
        if link_bytes <= max_bytes + max_bytes / 2 {
            clients.retain(|client| !client.is_shared_link());
            excess_bytes -= link_bytes;
        }

        let awaiting = clients
            .iter()
            .filter(|client| client.has(flag::AWAITS_REMOVED));
        let removed_bytes = awaiting.map(freed_by).sum::<i64>();
        excess_bytes -= removed_bytes.min(self.extra_for_removed(max_bytes, config));
        // Earlier victims count until their buffers are freed, but need no successors.
        excess_bytes -= self.clients.killed().iter().map(freed_by).sum::<i64>();

        clients.retain(|client| excess_bytes > 0 && freed_by(client) > 0);
        let now = self.clock.unix_time();
        clients.sort_by_cached_key(|client| {
            let mut bytes = freed_by(client);
            // Otherwise one writer that reads no replies would cost all small clients first.
            let is_large = bytes > READ_BYTES as i64;
            let can_repeat = !client.has(flag::AWAITS_REMOVED);
            // With an explicit limit, a stall does not count, as in Redis.
            if config.maxmemory_clients == ClientsLimit::Auto {
                let buffered = client.buffer_bytes() as i64 + client.unsent_bytes() as i64;
                let idle_ms = client.idle_time(now).as_millis() as i64;
                bytes += buffered.min(bytes).saturating_mul(idle_ms) / STALL_MS;
            }
            Reverse((client.has(flag::STRANGER), is_large, can_repeat, bytes))
        });

        // The bytes that count for several of these clients, because they await the same messages.
        let messages = clients.iter().map(|client| memory.messages_of(client));
        let mut repeated_bytes = (messages.sum::<i64>() - memory.message_bytes() as i64).max(0);
        for (rank, client) in clients.iter().enumerate() {
            if excess_bytes <= 0 {
                break;
            }
            // A message goes only with its last recipient, and the next client may be one.
            let next_bytes = clients
                .get(rank + 1)
                .map_or(0, |next| memory.messages_of(next));
            let awaited_bytes = next_bytes
                .min(memory.messages_of(client))
                .min(repeated_bytes);
            repeated_bytes -= awaited_bytes;
            excess_bytes -= freed_by(client) - awaited_bytes;
            memory.awaits_victims.store(true, Relaxed);
            self.evict_client(client, client.memory_bytes());
        }
    }

    /// Disconnects a client with this many bytes because of `maxmemory-clients`, and logs it.
    pub fn evict_client(&self, client: &Client, bytes: usize) {
        self.count_client_eviction(client, bytes);
        client.kill();
    }

    /// As [`Self::evict_client`], for a connection that closes itself.
    pub fn count_client_eviction(&self, client: &Client, bytes: usize) {
        // A connection that is closing itself may still be killed for the memory that it holds.
        if client.mark_evicted() {
            self.record_cut_off(client, Cause::ClientsMemory, bytes);
            self.clients.memory.evicted.fetch_add(1, Relaxed);
        }
    }
}
