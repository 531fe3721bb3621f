//! Keyspace events: changes by commands, expiry and eviction, and their delivery to listeners.
//!
//! Command handlers report events without knowing the listeners. Without listeners, or with an
//! empty `notify-keyspace-events`, a change costs one check.
//!
//! Delivery takes time per subscriber, so it follows after the shards are unlocked. A command takes
//! a ticket from each shard's queue under the shard's lock, and delivers when its turn comes. So
//! events of a key arrive in the order of its changes. No thread waits for its turn while it holds
//! a shard lock. A listener must not block, and must not lock a shard.

use std::iter::repeat_with;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use smallvec::SmallVec;

use larder_base::limits::SHARDS_MAX;
use larder_base::lock::{Condvar, Mutex, RwLock};
use larder_config::choices::KeyspaceEvents;
use larder_store::key_observers::events::{KeyEvent, ShardEvent};
use larder_store::keyspace::Keyspace;
use larder_store::keyspace::guard::ShardGuard;
use larder_store::shard_set::ShardSet;

/// Event classes of `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum EventClass {
    /// Commands for any type.
    Generic = KeyspaceEvents::GENERIC,
    String = KeyspaceEvents::STRING,
    List = KeyspaceEvents::LIST,
    Set = KeyspaceEvents::SET,
    Hash = KeyspaceEvents::HASH,
    Zset = KeyspaceEvents::ZSET,
    Expired = KeyspaceEvents::EXPIRED,
    Evicted = KeyspaceEvents::EVICTED,
    Stream = KeyspaceEvents::STREAM,
    /// Reads of missing keys.
    Miss = KeyspaceEvents::MISS,
    New = KeyspaceEvents::NEW,
}

/// A change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyspaceEvent {
    pub class: EventClass,
    /// Redis's name of the event, such as `hset`, `del` or `expired`.
    pub name: &'static str,
    pub db: usize,
    pub key: Box<[u8]>,
}

impl From<ShardEvent> for KeyspaceEvent {
    fn from(event: ShardEvent) -> Self {
        let (class, name) = match event.kind {
            KeyEvent::New => (EventClass::New, "new"),
            KeyEvent::Expired => (EventClass::Expired, "expired"),
            KeyEvent::Evicted => (EventClass::Evicted, "evicted"),
            KeyEvent::FieldsExpired => (EventClass::Hash, "hexpired"),
            KeyEvent::LastFieldExpired => (EventClass::Generic, "del"),
        };
        Self {
            class,
            name,
            db: event.db,
            key: event.key,
        }
    }
}

/// Classes of the events that the store reports without a command.
pub const STORE_CLASSES: u32 = EventClass::New as u32
    | EventClass::Expired as u32
    | EventClass::Evicted as u32
    | EventClass::Hash as u32
    | EventClass::Generic as u32;

/// Called for each event.
pub type EventListener = Box<dyn Fn(&KeyspaceEvent) + Send + Sync>;

/// Delivery queue of one shard.
#[derive(Default)]
struct Queue {
    /// Tickets issued so far; changes under the shard's lock.
    taken: AtomicU64,
    /// Number of finished deliveries.
    ended: Mutex<u64>,
    next: Condvar,
}

/// Tickets in the queues of several shards. Dropping them lets the next delivery proceed, even
/// after a panic.
struct Places<'a> {
    queues: &'a [Queue],
    taken: SmallVec<(usize, u64), 1>,
}

impl Places<'_> {
    fn wait(&self) {
        for &(shard, place) in &self.taken {
            let queue = &self.queues[shard];
            let mut ended = queue.ended.lock();
            while *ended != place {
                queue.next.wait(&mut ended);
            }
        }
    }
}

impl Drop for Places<'_> {
    fn drop(&mut self) {
        for &(shard, _) in &self.taken {
            *self.queues[shard].ended.lock() += 1;
            self.queues[shard].next.notify_all();
        }
    }
}

/// Events that are delivered on drop. Drop it after the shards are unlocked and before another one
/// is locked.
#[must_use = "dropping it immediately delivers under the shard locks"]
pub struct Delivery<'a> {
    events: &'a EventDispatcher,
    changes: Vec<KeyspaceEvent>,
    places: Places<'a>,
}

impl Drop for Delivery<'_> {
    fn drop(&mut self) {
        self.places.wait();
        self.events.publish(&self.changes);
    }
}

/// The inputs from which the enabled event classes follow.
#[derive(Default)]
struct Interest {
    configured_classes: u32,
    /// Whether any client can receive events.
    has_subscribers: bool,
    /// Whether the gateway of another node wants events.
    has_remote_receivers: bool,
}

/// The listeners and the enabled event classes.
pub struct EventDispatcher {
    /// Bits of [`KeyspaceEvents`]; 0 without listeners.
    enabled_classes: AtomicU32,
    listeners: RwLock<Vec<EventListener>>,
    /// Its lock serialises changes of the enabled classes.
    interest: Mutex<Interest>,
    /// Indexed by shard.
    queues: Box<[Queue]>,
}

impl Default for EventDispatcher {
    fn default() -> Self {
        Self {
            enabled_classes: AtomicU32::default(),
            listeners: RwLock::default(),
            interest: Mutex::default(),
            queues: repeat_with(Queue::default).take(SHARDS_MAX).collect(),
        }
    }
}

impl EventDispatcher {
    /// The event classes with a possible receiver.
    #[inline]
    pub fn enabled_classes(&self) -> u32 {
        self.enabled_classes.load(Ordering::Relaxed)
    }

    /// Applies `notify-keyspace-events`.
    pub fn configure(&self, keyspace: &Keyspace, events: KeyspaceEvents) {
        self.update(keyspace, |interest| interest.configured_classes = events.0);
    }

    /// Adds a listener and enables the configured event classes for it.
    pub fn subscribe(&self, keyspace: &Keyspace, listener: EventListener) {
        self.add_listener(listener);
        self.set_has_subscribers(keyspace, true);
    }

    /// Adds a listener. It gets events while [`set_has_subscribers`](Self::set_has_subscribers) was
    /// last called with true.
    pub(crate) fn add_listener(&self, listener: EventListener) {
        self.listeners.write().push(listener);
    }

    /// Sets whether any client can receive events.
    pub(crate) fn set_has_subscribers(&self, keyspace: &Keyspace, has_subscribers: bool) {
        self.update(keyspace, |interest| {
            interest.has_subscribers = has_subscribers
        });
    }

    /// Sets whether the gateway of another node wants events. If so, they are recorded also without
    /// a subscriber here.
    pub fn set_has_remote_receivers(&self, keyspace: &Keyspace, has_receivers: bool) {
        self.update(keyspace, |interest| {
            interest.has_remote_receivers = has_receivers
        });
    }

    fn update(&self, keyspace: &Keyspace, change: impl FnOnce(&mut Interest)) {
        let mut interest = self.interest.lock();
        change(&mut interest);
        let enabled = if interest.has_subscribers || interest.has_remote_receivers {
            interest.configured_classes
        } else {
            0
        };
        let before = self.enabled_classes.swap(enabled, Ordering::Relaxed);
        if (before ^ enabled) & STORE_CLASSES != 0 {
            keyspace.set_events_enabled(enabled & STORE_CLASSES != 0);
        }
    }

    /// Delivers the events that the store recorded outside of commands. The caller must hold no
    /// shard lock.
    pub fn publish_store_events(&self, keyspace: &Keyspace) {
        for number in keyspace.take_shards_with_events() {
            self.unlock_and_publish(keyspace.lock(number), Vec::new());
        }
    }

    /// Unlocks a shard, and delivers the events that the store has recorded there, followed by
    /// `later`. The caller must hold no other shard lock.
    pub(crate) fn unlock_and_publish(&self, mut shard: ShardGuard<'_>, later: Vec<KeyspaceEvent>) {
        let enabled = self.enabled_classes();
        let events = shard.take_events().into_iter().map(KeyspaceEvent::from);
        let events = events
            .filter(|event| enabled & event.class as u32 != 0)
            .chain(later)
            .collect();
        let delivery = self.queue(ShardSet::of(shard.number()), events);
        drop(shard);
        drop(delivery);
    }

    /// Queues the events of a command for delivery. The caller holds the locks of `shards`.
    pub fn queue(&self, shards: ShardSet, changes: Vec<KeyspaceEvent>) -> Delivery<'_> {
        let mut taken = SmallVec::new();
        for shard in shards {
            taken.push((
                shard,
                self.queues[shard].taken.fetch_add(1, Ordering::Relaxed),
            ));
        }
        Delivery {
            events: self,
            changes,
            places: Places {
                queues: &self.queues,
                taken,
            },
        }
    }

    fn publish(&self, changes: &[KeyspaceEvent]) {
        let listeners = self.listeners.read();
        for change in changes {
            for listener in listeners.iter() {
                listener(change);
            }
        }
    }
}
