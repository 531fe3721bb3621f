//! Clients take large amounts of memory from the ledger before they use them, and wait in a shortage.
//!
//! A client that finds room goes on, also past those that wait. Of the others, the one that has waited longest has the *turn*: it may
//! grow whatever the others hold, and keys are evicted for it at the ceiling. So half-read requests never block each other for good.
//!
//! While a client waits, those that hold memory must make progress, or are disconnected. The next ones in the queue may have stalled,
//! too, so for a while after that the latest client comes first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::Hub;
use crate::clients::{Client, flag, signal};
use larder_base::budget::{Budget, PROGRESS_MS, progress_bytes};
use larder_base::limits::READ_BYTES;
use larder_base::lock::Mutex;
use larder_config::Config;

/// The most copies of its request that a command asks for: one in a transaction or the gateway, and one in the heap of a script.
pub const REQUEST_COPIES_MAX: usize = 2;

/// The answer to a request for memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grant {
    Granted,
    /// The client gets [`signal::RESUME`] when it should ask again.
    Later,
    /// The memory is full, and no key may be evicted.
    Refused,
}

/// What a client needs memory for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A buffer that fills as its bytes arrive. No key is evicted for its empty part, so the turn must ask again before each read.
    Input,
    /// The reply of the next request, or the copies of its arguments.
    Reply,
}

impl Purpose {
    /// The room with which a client may take `bytes` without the turn. Input leaves room for its copies, or complete requests
    /// would fill the memory while they wait for that.
    fn needed_room(self, bytes: usize) -> i64 {
        match self {
            Self::Input => ((1 + REQUEST_COPIES_MAX) * bytes) as i64,
            Self::Reply => bytes as i64,
        }
    }
}

/// The clients that wait for memory or have the turn.
#[derive(Debug, Default)]
pub struct Admissions {
    queue: Mutex<Queue>,
    has_waiters: AtomicBool,
    /// The last progress of the clients that hold memory, by their ids. It is empty unless there is a shortage.
    progress: Mutex<BTreeMap<u64, Progress>>,
}

#[derive(Debug, Default)]
struct Queue {
    /// By the numbers of their tickets. A client has at most one.
    waiters: BTreeMap<u64, Waiter>,
    /// The ticket that has the turn, or gets it next.
    head: Option<u64>,
    /// Monotonic time at which a stalled client was last found, if that was recently.
    stalled_ms: Option<u64>,
    /// No waiter wants less.
    least_bytes: i64,
}

impl Queue {
    /// Records what a ticket waits for, if anything.
    fn set_wanted(&mut self, number: u64, bytes: Option<i64>) {
        self.least_bytes = self.least_bytes.min(bytes.unwrap_or(i64::MAX));
        if let Some(waiter) = self.waiters.get_mut(&number) {
            waiter.wanted_bytes = bytes;
            waiter.offered_bytes = 0;
        }
    }

    /// The waiters in the order in which they are served.
    fn in_order(&mut self) -> impl Iterator<Item = (&u64, &mut Waiter)> {
        let is_reversed = self.stalled_ms.is_some();
        let mut waiters = self.waiters.iter_mut();
        std::iter::from_fn(move || if is_reversed { waiters.next_back() } else { waiters.next() })
    }
}

#[derive(Debug)]
struct Waiter {
    client: Arc<Client>,
    /// `None` once it has been woken, or has got the memory.
    wanted_bytes: Option<i64>,
    /// The room for which it has been woken, until it asks again. Others would be woken for it in vain.
    offered_bytes: i64,
}

#[derive(Clone, Copy, Debug)]
struct Progress {
    mono_ms: u64,
    moved_bytes: u64,
}

/// A client's place in the queue. Dropping it ends the wait or the turn.
pub struct Ticket {
    hub: Arc<Hub>,
    client: Arc<Client>,
    number: u64,
    /// The client's memory and number of commands when it began to wait.
    first_bytes: usize,
    first_commands: u64,
    /// Monotonic time at which it was first at the head of the queue.
    head_since_ms: Option<u64>,
    /// Monotonic time at which no key could first be evicted for it.
    refused_since_ms: Option<u64>,
    /// The client has been told to wait since the last [`Self::is_needed`].
    is_waiting: bool,
}

impl Admissions {
    /// Whether a client waits for memory, or has the turn.
    #[inline]
    pub fn is_shortage(&self) -> bool {
        self.has_waiters.load(Relaxed)
    }

    /// Wakes the client whose turn it is, and those that fit into the room.
    pub(super) fn wake(&self, mut room_bytes: i64) {
        if !self.is_shortage() {
            return;
        }
        let mut queue = self.queue.lock();
        if let Some(head) = queue.head.and_then(|number| queue.waiters.get_mut(&number))
            && head.wanted_bytes.take().is_some()
        {
            head.client.signal(signal::RESUME);
        }
        let least_bytes = queue.least_bytes;
        for (_, waiter) in queue.in_order() {
            if room_bytes < least_bytes {
                break;
            }
            if let Some(bytes) = waiter.wanted_bytes.take_if(|bytes| *bytes <= room_bytes) {
                waiter.offered_bytes = bytes;
                waiter.client.signal(signal::RESUME);
            }
            room_bytes -= waiter.offered_bytes;
        }
    }
}

impl Ticket {
    fn new(hub: &Arc<Hub>, client: &Arc<Client>) -> Self {
        let admissions = &hub.process.admissions;
        let mut queue = admissions.queue.lock();
        let number = queue.waiters.last_key_value().map_or(0, |(last, _)| last + 1);
        if queue.head.is_none() {
            queue.head = Some(number);
            queue.least_bytes = i64::MAX;
        }
        queue
            .waiters
            .insert(number, Waiter { client: Arc::clone(client), wanted_bytes: None, offered_bytes: 0 });
        admissions.has_waiters.store(true, Relaxed);
        Self {
            hub: Arc::clone(hub),
            client: Arc::clone(client),
            number,
            first_bytes: client.memory_bytes(),
            first_commands: client.commands.get(),
            head_since_ms: None,
            refused_since_ms: None,
            is_waiting: false,
        }
    }

    /// Whether the client may grow whatever the others hold.
    pub fn has_turn(&self) -> bool {
        self.client.turn_bytes.load(Relaxed) != 0
    }

    /// Sets the memory of the turn, and `empty_bytes` more for a new input buffer.
    fn set_turn(&self, bytes: usize, empty_bytes: usize) {
        self.client.turn_bytes.store(bytes + empty_bytes, Relaxed);
        self.hub
            .keyspace
            .ledger
            .set_turn(bytes.saturating_sub(self.client.query_free_bytes.load(Relaxed)) as i64);
    }

    /// Follows the client's memory as it falls. The turn lasts until that fits beside the others, or is back where it was.
    fn keeps_turn(&self, config: &Config) -> bool {
        let bytes = self.client.memory_bytes();
        // A client that streams requests always has the start of the next one, and room for one more read.
        let usual_bytes = self.first_bytes.max(2 * READ_BYTES);
        let is_back = self.client.commands.get() != self.first_commands && bytes <= usual_bytes;
        let room_bytes = self.hub.client_bounds(config).room.max(READ_BYTES as i64);
        self.set_turn(bytes.clamp(1, self.client.turn_bytes.load(Relaxed)), 0);
        let input_bytes = self.client.query_bytes.load(Relaxed) + self.client.query_free_bytes.load(Relaxed);
        let copied_bytes = if input_bytes > 2 * READ_BYTES { REQUEST_COPIES_MAX * input_bytes } else { 0 };
        !is_back && (bytes + copied_bytes) as i64 > room_bytes
    }

    /// Whether the client still waits or needs its turn. Its connection asks at the end of each poll.
    pub fn is_needed(&mut self, config: &Config) -> bool {
        std::mem::take(&mut self.is_waiting) || self.has_turn() && self.keeps_turn(config)
    }

    /// Whether the head of the queue should wait, because `wanted_bytes` more would cost keys.
    fn spares_keys(&mut self, queue: &Queue, wanted_bytes: usize) -> bool {
        let hub = &self.hub;
        let budget = hub.keyspace.ledger.budget();
        let lacking_bytes =
            budget.data + budget.clients + budget.turn + wanted_bytes as i64 - budget.ceiling();
        if lacking_bytes <= 0 {
            return false;
        }
        // Clients that do not wait will probably free their memory soon.
        let waiting_bytes: usize = queue.waiters.values().map(|waiter| waiter.client.counted_bytes()).sum();
        let will_be_freed = lacking_bytes <= hub.clients.memory.bytes().cast_signed() - waiting_bytes as i64;
        let mono_ms = hub.clock.mono_ms();
        let is_patient = mono_ms < *self.head_since_ms.get_or_insert(mono_ms) + PROGRESS_MS;
        will_be_freed && is_patient || hub.clients.paused(hub.clock.wall_ms()).is_some()
    }

    /// Takes the turn, or extends it, for `wanted_bytes` more.
    fn ask(&mut self, wanted_bytes: usize, purpose: Purpose) -> Grant {
        let hub = Arc::clone(&self.hub);
        let empty_bytes = if purpose == Purpose::Input { wanted_bytes } else { 0 };
        let margin_bytes = hub.keyspace.ledger.budget().margin() as usize;
        let evicted_bytes = (self.client.memory_bytes() + wanted_bytes).saturating_sub(margin_bytes);
        let awaits_training = hub.keyspace.awaits_training(evicted_bytes);
        let mut queue = hub.process.admissions.queue.lock();
        self.is_waiting = awaits_training
            || queue.head != Some(self.number)
            || self.spares_keys(&queue, wanted_bytes - empty_bytes);
        queue.set_wanted(self.number, self.is_waiting.then_some(purpose.needed_room(wanted_bytes)));
        drop(queue);
        if self.is_waiting {
            return Grant::Later;
        }
        self.set_turn(self.client.memory_bytes() + wanted_bytes - empty_bytes, empty_bytes);
        hub.count_client_memory(&self.client, &hub.config.load());
        match hub.keyspace.reclaimer(hub.keyspace.shard_map().any_shard(self.client.id)).for_clients() {
            Ok(_) => Grant::Granted,
            Err(_) => self.wait_without_victim(purpose.needed_room(wanted_bytes)),
        }
    }

    /// Lets the turn wait although no key may be evicted, if other clients or the primaries of the copies can free what it lacks.
    fn wait_without_victim(&mut self, wanted_bytes: i64) -> Grant {
        let hub = &self.hub;
        let budget = hub.keyspace.ledger.budget();
        let passing_bytes = budget.clients + budget.excess().clamp(0, budget.copies);
        let mono_ms = hub.clock.mono_ms();
        // Within that time, the clients that have stalled are disconnected.
        let deadline_ms = *self.refused_since_ms.get_or_insert(mono_ms) + 2 * PROGRESS_MS;
        if budget.data - budget.data_max() > passing_bytes || mono_ms >= deadline_ms {
            return Grant::Refused;
        }
        self.is_waiting = true;
        hub.process.admissions.queue.lock().set_wanted(self.number, Some(wanted_bytes));
        Grant::Later
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if self.has_turn() {
            self.set_turn(0, 0);
        }
        let admissions = &self.hub.process.admissions;
        let mut queue = admissions.queue.lock();
        queue.waiters.remove(&self.number);
        if queue.head == Some(self.number) {
            let next = queue.in_order().next().map(|(number, _)| *number);
            queue.head = next;
        }
        admissions.has_waiters.store(!queue.waiters.is_empty(), Relaxed);
        drop(queue);
        admissions.wake(0);
    }
}

impl Hub {
    /// Takes `wanted_bytes` more for a client, which keeps its `ticket` between the calls. The caller holds no lock.
    ///
    /// `CLIENT NO-EVICT` exempts a client, and a waiting link would delay all its clients. One without the password gets no
    /// place in the queue: its requests are small, and it is evicted first.
    pub fn take_memory(
        self: &Arc<Self>,
        client: &Arc<Client>,
        ticket: &mut Option<Ticket>,
        wanted_bytes: usize,
        purpose: Purpose,
    ) -> Grant {
        if client.has(flag::NO_EVICT | flag::LINK | flag::STRANGER)
            || client.memory_bytes() + wanted_bytes <= READ_BYTES
        {
            return Grant::Granted;
        }
        let config = self.config.load();
        ticket.take_if(|ticket| ticket.has_turn() && !ticket.keeps_turn(&config));
        self.count_client_memory(client, &config);
        // The room is negative in a shortage. It counts as 0, so that a client which asks for no more bytes does not queue.
        if !ticket.as_ref().is_some_and(Ticket::has_turn)
            && purpose.needed_room(wanted_bytes) <= self.client_bounds(&config).room.max(0)
        {
            *ticket = None;
            return Grant::Granted;
        }
        ticket.get_or_insert_with(|| Ticket::new(self, client)).ask(wanted_bytes, purpose)
    }

    /// Takes a buffer out of the client's turn, because it becomes a value. If it counted twice, the value could be evicted for itself.
    #[cold]
    pub fn hand_over_input(&self, client: &Client, bytes: usize) {
        let turn_bytes = client.turn_bytes.load(Relaxed);
        if turn_bytes != 0 {
            self.keyspace.ledger.set_turn(turn_bytes.saturating_sub(bytes) as i64);
        }
    }

    /// Disconnects the clients that have stalled, as far as other clients or keys need their memory. The timer calls it.
    pub(super) fn evict_stalled_clients(&self, config: &Config) {
        let admissions = &self.process.admissions;
        let mut progress = admissions.progress.lock();
        let known = std::mem::take(&mut *progress);
        let mono_ms = self.clock.mono_ms();
        let mut queue = admissions.queue.lock();
        queue.stalled_ms.take_if(|stalled_ms| mono_ms > *stalled_ms + 2 * PROGRESS_MS);
        let waiting: BTreeMap<u64, i64> = queue
            .waiters
            .values()
            .filter_map(|waiter| Some((waiter.client.id, waiter.wanted_bytes?)))
            .collect();
        let displaced_bytes = Budget { turn: 0, ..self.keyspace.ledger.budget() }.displaced();
        if queue.waiters.is_empty() && displaced_bytes == 0 {
            return;
        }
        drop(queue);
        let mut stalled = Vec::new();
        for client in self.clients.list() {
            let bytes = client.memory_bytes().max(client.unsent_bytes() as usize);
            let is_served = client.has(flag::BLOCKED) || client.gateway_bytes.load(Relaxed) != 0;
            let awaits_server = waiting.contains_key(&client.id) || is_served && client.unsent_bytes() == 0;
            if bytes <= READ_BYTES || client.has(flag::LINK | flag::AWAITS_SERVER) || awaits_server {
                continue;
            }
            let moved_bytes = client.net_input_bytes.get() + client.net_output_bytes.get();
            let earlier =
                known.get(&client.id).filter(|last| moved_bytes < last.moved_bytes + progress_bytes(bytes));
            let last = earlier.copied().unwrap_or(Progress { mono_ms, moved_bytes });
            progress.insert(client.id, last);
            if mono_ms - last.mono_ms < PROGRESS_MS || waiting.is_empty() && displaced_bytes == 0 {
                continue;
            }
            admissions.queue.lock().stalled_ms = Some(mono_ms);
            if client.turn_bytes.load(Relaxed) != 0 {
                self.evict_client(&client, bytes);
            } else {
                stalled.push(client);
            }
        }
        self.evict_clients(stalled, waiting.values().sum::<i64>() - self.client_bounds(config).room);
    }
}
