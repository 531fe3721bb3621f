//! Clients blocked by a command such as BLPOP: their queues per key, and the state needed to run
//! each command again.
//!
//! A thread that changes a key runs the commands waiting for it before its own reply leaves, in the
//! order in which they were blocked (`command/dispatch/blocking.rs`). The blocked client's task
//! only takes the result. A [`WaitState`] belongs to the thread that holds its lock.
//!
//! Lock order: state, then shard, then registry. The registry locks no state.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use ahash::RandomState;
use dashmap::DashMap;

use crate::clients::{Client, signal};
use larder_base::lock::{Mutex, MutexGuard};
use larder_store::shard_set::ShardSet;

/// Conditions that a blocked client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitKind {
    /// A non-empty list.
    List = 0,
    /// A non-empty sorted set.
    SortedSet = 1,
    /// New entries of a stream; each client waits for its own.
    Stream = 2,
    /// Entries of a stream that are new to a consumer group. Removal of the group ends the wait,
    /// too.
    StreamGroup = 3,
    /// The end of another client's fill lease.
    Fill = 4,
}

impl WaitKind {
    pub const ALL: [Self; 5] = [
        Self::List,
        Self::SortedSet,
        Self::Stream,
        Self::StreamGroup,
        Self::Fill,
    ];

    /// Whether a client of this kind that finds no data proves that there is none for the others.
    pub fn is_interchangeable(self) -> bool {
        matches!(self, Self::List | Self::SortedSet)
    }
}

/// Database number and name of a key.
pub type BlockedKey = (usize, Box<[u8]>);

/// Reason why a client was unblocked without data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnblockReason {
    /// As after its timeout.
    Timeout,
    /// With an error reply.
    Error,
    /// To run its command again, because its keys may have moved.
    Retry,
}

/// State of a blocked client, with the data needed to run its command.
pub enum WaitState {
    /// The client is being registered.
    Registering,
    /// A key changed during the registration; the client must run its command again.
    KeyChanged,
    Waiting(Box<dyn Any + Send>),
    /// Another thread runs the request.
    Offloaded,
    /// The command has succeeded; its reply is included.
    Served(Box<dyn Any + Send>),
    Unblocked(Box<dyn Any + Send>, UnblockReason),
    /// The client is no longer blocked.
    Finished,
}

/// A client in the queues of the keys that it waits for.
pub struct Waiter {
    /// Position in the queues; the lowest is served first.
    pub ticket: u64,
    pub client: Arc<Client>,
    pub kind: WaitKind,
    /// Without duplicates.
    pub keys: Vec<BlockedKey>,
    /// The shards that the command locks, including those of keys that it would change.
    shards: ShardSet,
    state: Mutex<WaitState>,
}

impl Waiter {
    /// A client whose request another thread runs. It waits for no key and is in no queue.
    pub fn for_offload(client: &Arc<Client>) -> Arc<Self> {
        Self::without_keys(0, client, WaitState::Registering)
    }

    fn without_keys(ticket: u64, client: &Arc<Client>, state: WaitState) -> Arc<Self> {
        Arc::new(Self {
            ticket,
            client: Arc::clone(client),
            kind: WaitKind::List,
            keys: Vec::new(),
            shards: ShardSet::EMPTY,
            state: Mutex::new(state),
        })
    }

    /// Takes the request, on the thread that runs it. `None` if the client is no longer waiting.
    pub fn take_for_offload(&self) -> Option<Box<dyn Any + Send>> {
        let mut state = self.state.lock();
        match std::mem::replace(&mut *state, WaitState::Offloaded) {
            WaitState::Waiting(request) => Some(request),
            other => {
                *state = other;
                None
            }
        }
    }

    /// Returns the request. If it is `done` it includes the reply, otherwise the client runs it
    /// again.
    ///
    /// If the client has disconnected, the request is handed back.
    pub fn finish_offload(
        &self,
        request: Box<dyn Any + Send>,
        done: bool,
    ) -> Option<Box<dyn Any + Send>> {
        let mut state = self.state.lock();
        if !matches!(*state, WaitState::Offloaded) {
            return Some(request);
        }
        *state = if done {
            WaitState::Served(request)
        } else {
            WaitState::Unblocked(request, UnblockReason::Retry)
        };
        drop(state);
        self.client.signal(signal::RESUME);
        None
    }

    /// Locks the state, to serve the client.
    pub fn lock_state(&self) -> MutexGuard<'_, WaitState> {
        self.state.lock()
    }

    /// Starts to wait with the data for running the command again.
    ///
    /// # Errors
    /// A key changed during the registration. The data is handed back, and the client must run its
    /// command again.
    pub fn park(&self, request: Box<dyn Any + Send>) -> Result<(), Box<dyn Any + Send>> {
        let mut state = self.state.lock();
        if matches!(*state, WaitState::KeyChanged) {
            *state = WaitState::Finished;
            return Err(request);
        }
        *state = WaitState::Waiting(request);
        Ok(())
    }

    /// The final state, if the wait has ended.
    pub fn take_result(&self) -> Option<WaitState> {
        let mut state = self.state.lock();
        match *state {
            WaitState::Served(_) | WaitState::Unblocked(..) => {
                Some(std::mem::replace(&mut *state, WaitState::Finished))
            }
            _ => None,
        }
    }

    /// Takes the state and ends the wait, finished or not.
    pub fn take_state(&self) -> WaitState {
        std::mem::replace(&mut *self.state.lock(), WaitState::Finished)
    }

    /// Makes the client run its command again, because its keys may have moved.
    pub fn request_retry(&self) {
        let mut state = self.state.lock();
        if matches!(*state, WaitState::Registering) {
            *state = WaitState::KeyChanged;
            return;
        }
        drop(state);
        self.unblock(UnblockReason::Retry);
    }

    /// Unblocks the client. Returns whether it was still waiting.
    pub fn unblock(&self, why: UnblockReason) -> bool {
        self.unblock_locked(self.state.lock(), why)
    }

    /// [`unblock`](Self::unblock) for a caller that holds shard locks. A client whose command runs
    /// at this moment counts as served.
    pub fn try_unblock(&self, why: UnblockReason) -> bool {
        self.state
            .try_lock()
            .is_some_and(|state| self.unblock_locked(state, why))
    }

    fn unblock_locked(&self, mut state: MutexGuard<'_, WaitState>, why: UnblockReason) -> bool {
        if !matches!(*state, WaitState::Waiting(_)) {
            return false;
        }
        if let WaitState::Waiting(request) = std::mem::replace(&mut *state, WaitState::Finished) {
            *state = WaitState::Unblocked(request, why);
        }
        drop(state);
        self.client.signal(signal::RESUME);
        true
    }
}

type KeyQueues = [BTreeMap<u64, Arc<Waiter>>; WaitKind::ALL.len()];

/// All blocked clients. `count` excludes those that wait for no key of this node.
#[derive(Default)]
pub struct BlockedClients {
    by_key: DashMap<BlockedKey, KeyQueues, RandomState>,
    by_client: DashMap<u64, Arc<Waiter>, RandomState>,
    last_ticket: AtomicU64,
    count: AtomicUsize,
}

impl BlockedClients {
    /// Whether a client waits for a key of this node.
    #[inline]
    pub fn any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// Queues a client for its keys, at the end or at its former position `number`.
    ///
    /// The caller holds the locks of the `shards` that the command needs.
    pub fn register(
        &self,
        client: &Arc<Client>,
        kind: WaitKind,
        keys: Vec<BlockedKey>,
        shards: ShardSet,
        ticket: Option<u64>,
    ) -> Arc<Waiter> {
        let ticket = ticket.unwrap_or_else(|| self.last_ticket.fetch_add(1, Ordering::Relaxed) + 1);
        let client = Arc::clone(client);
        let state = Mutex::new(WaitState::Registering);
        let waiter = Arc::new(Waiter {
            ticket,
            client,
            kind,
            keys,
            shards,
            state,
        });
        for key in &waiter.keys {
            let mut queues = self.by_key.entry(key.clone()).or_default();
            queues[kind as usize].insert(ticket, Arc::clone(&waiter));
        }
        self.by_client.insert(waiter.client.id, Arc::clone(&waiter));
        self.count.fetch_add(1, Ordering::Relaxed);
        waiter
    }

    /// Registers a client that is blocked on another node, so that CLIENT UNBLOCK finds it. It is
    /// in no queue here.
    pub fn register_remote(&self, client: &Arc<Client>) -> Arc<Waiter> {
        let ticket = self.last_ticket.fetch_add(1, Ordering::Relaxed) + 1;
        let waiter = Waiter::without_keys(ticket, client, WaitState::Waiting(Box::new(())));
        self.by_client.insert(waiter.client.id, Arc::clone(&waiter));
        waiter
    }

    /// Wakes the clients that wait for no key of this node, so that they check their permissions
    /// again.
    pub(crate) fn wake_remote(&self) {
        let remote = self
            .by_client
            .iter()
            .filter(|waiter| waiter.keys.is_empty());
        for waiter in remote {
            waiter.client.signal(signal::RESUME);
        }
    }

    /// Removes a client from all queues.
    pub fn remove(&self, waiter: &Waiter) {
        for key in &waiter.keys {
            if let Some(mut queues) = self.by_key.get_mut(key) {
                queues[waiter.kind as usize].remove(&waiter.ticket);
            }
            self.by_key
                .remove_if(key, |_, queues| queues.iter().all(BTreeMap::is_empty));
        }
        let is_known = |_: &u64, known: &Arc<Waiter>| known.ticket == waiter.ticket;
        let was_known = self
            .by_client
            .remove_if(&waiter.client.id, is_known)
            .is_some();
        // Clients without keys are not counted.
        if was_known && !waiter.keys.is_empty() {
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// The next client after `after` that waits for the key.
    pub fn next_waiter(&self, key: &BlockedKey, kind: WaitKind, after: u64) -> Option<Arc<Waiter>> {
        let queues = self.by_key.get(key)?;
        queues[kind as usize]
            .range(after + 1..)
            .next()
            .map(|(_, waiter)| Arc::clone(waiter))
    }

    /// Number of keys with blocked clients, and how many of these keys have clients that removal of
    /// the key unblocks. O(keys).
    pub fn key_counts(&self) -> (usize, usize) {
        let mut all = 0;
        let mut notified = 0;
        for queues in &self.by_key {
            all += 1;
            notified += usize::from(!queues.value()[WaitKind::StreamGroup as usize].is_empty());
        }
        (all, notified)
    }

    /// The wait of the client with this id, if it is blocked.
    pub fn waiter_of(&self, id: u64) -> Option<Arc<Waiter>> {
        self.by_client
            .get(&id)
            .map(|waiter| Arc::clone(waiter.value()))
    }

    /// All clients whose commands need one of the shards in this bit set.
    pub fn waiters_on_shards(&self, shards: ShardSet) -> Vec<Arc<Waiter>> {
        let matching = self
            .by_client
            .iter()
            .filter(|entry| entry.value().shards.intersects(shards));
        matching.map(|entry| Arc::clone(entry.value())).collect()
    }

    /// All clients that wait at this node for a key whose database and name pass `is_affected`. A
    /// client with several such keys is repeated.
    pub fn waiters_on_keys(&self, is_affected: impl Fn(usize, &[u8]) -> bool) -> Vec<Arc<Waiter>> {
        if !self.any() {
            return Vec::new();
        }
        let mut waiters = Vec::new();
        for entry in &self.by_key {
            let ((db, name), queues) = entry.pair();
            if is_affected(*db, name) {
                waiters.extend(queues.iter().flat_map(BTreeMap::values).cloned());
            }
        }
        waiters
    }
}
