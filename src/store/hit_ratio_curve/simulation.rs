//! One simulated cache: the eviction policy on a sample of the keys, with the same share of the
//! memory.
//!
//! The sample has the keys whose hash is below a bound. A full table lowers the bound, as in SHARDS
//! (Waldspurger et al., FAST 2015). So a larger simulated cache samples fewer of its keys, and all
//! are about equally exact.

use super::key_table::{KeyId, Place, TABLE_BYTES_PER_KEY, Table};
use crate::entry::{FREQUENCY_MAX, Queue};
use crate::eviction::ghost::GhostQueue;
use crate::eviction::s3fifo;
use larder_cache_policy::eviction_policy::Policy;

/// Most memory for each key of the table's capacity. Ghosts take up to 4.5 bytes while they are
/// resized.
pub(super) const BYTES_PER_KEY: usize = TABLE_BYTES_PER_KEY + 5;
/// At most one key in 32 is sampled, which bounds the mean cost of a request.
const HASH_BOUND_MAX: u64 = u64::MAX / 32;
/// A full table loses this part of its sample.
const SHRINK_DIVISOR: u64 = 16;
/// A sample that fills less than this part of its table is less exact than it could be.
const SPARSE_DIVISOR: usize = 8;
/// An entry counts with at most this part of the memory. The real cache is far larger, and not
/// emptied by one entry.
const ENTRY_SHARE_DIVISOR: usize = 16;
/// Places that one call of [`Simulation::expire`] examines.
const EXPIRED_PER_TICK: usize = 1024;

/// A key's entry in the real cache.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stored {
    pub bytes: usize,
    /// Unix time; `u64::MAX` without a TTL.
    pub expires_at_ms: u64,
    /// The TTL that a fill of the key gives.
    pub ttl_seconds: u16,
    pub is_evictable: bool,
}

/// The circumstances of a read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Read {
    pub now_ms: u64,
    pub is_real_hit: bool,
    pub counts_access: bool,
}

/// The simulated cache; see the module.
#[derive(Debug)]
pub(super) struct Simulation {
    table: Table,
    /// Under LRU, only the small queue is used, and there are no frequencies or ghosts.
    is_lfu: bool,
    ghosts: GhostQueue,
    hash_bound: u64,
    /// The memory for the entries of all keys, sampled or not.
    room_bytes: f64,
    /// The number of keys at the last eviction, and the room at that time; `None` before the first.
    when_full: Option<(usize, f64)>,
    /// The place at which [`Self::expire`] continues.
    next_expired: usize,
}

impl Simulation {
    /// Creates an empty cache that samples up to `keys` keys.
    pub(crate) fn new(keys: usize, policy: Policy) -> Self {
        Self {
            table: Table::new(keys),
            is_lfu: policy.is_lfu(),
            ghosts: GhostQueue::default(),
            hash_bound: HASH_BOUND_MAX,
            room_bytes: 0.0,
            when_full: None,
            next_expired: 0,
        }
    }

    /// The keys with a lower hash are sampled.
    #[inline]
    pub(crate) fn hash_bound(&self) -> u64 {
        self.hash_bound
    }

    /// Sets the memory for the entries of all keys, sampled or not.
    pub(crate) fn set_room(&mut self, bytes: f64) {
        self.room_bytes = bytes;
        // A node that has only copies, as one that joins, has no room. Its evictions say nothing
        // about the size of keys.
        if self
            .when_full
            .is_some_and(|(_, room_bytes)| bytes > 2.0 * room_bytes)
        {
            self.when_full = None;
        }
    }

    /// The number of keys that fit into about the present room; `None` if it has not been full.
    pub(crate) fn keys_when_full(&self) -> Option<usize> {
        self.when_full.map(|(keys, _)| keys)
    }

    /// The number of real keys that each sampled key represents.
    pub(crate) fn weight(&self) -> f64 {
        u64::MAX as f64 / self.hash_bound.max(1) as f64
    }

    fn keys(&self) -> usize {
        self.table.keys()
    }

    /// Whether the table could hold a far larger sample, because keys have become fewer since it
    /// was full.
    pub(crate) fn is_sparse(&self) -> bool {
        self.hash_bound < HASH_BOUND_MAX && self.keys() < self.table.capacity() / SPARSE_DIVISOR
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.table.heap_bytes() + self.ghosts.bytes()
    }

    /// The TTL of a key's last write; `None` if the key is unknown.
    pub(crate) fn ttl_seconds(&mut self, id: KeyId) -> Option<u16> {
        self.table
            .find(id)
            .map(|place| self.table.entry(place).ttl_seconds)
    }

    /// Reads a key, and returns whether it was found.
    #[inline]
    pub(crate) fn read(&mut self, id: KeyId, read: Read) -> bool {
        let Some(place) = self.find(id, read.now_ms) else {
            return false;
        };
        if read.counts_access {
            self.touch(place);
        }
        let entry = self.table.entry(place);
        // The key may be gone in a way that no simulation sees, such as PURGE. So only the first
        // real miss counts as a hit.
        let was_missed = std::mem::replace(&mut entry.awaits_fill, !read.is_real_hit);
        read.is_real_hit || !was_missed
    }

    /// Writes a key as the real cache has it now.
    pub(crate) fn write(&mut self, id: KeyId, stored: Stored, now_ms: u64) {
        let Some(place) = self.find(id, now_ms) else {
            return self.insert(id, stored);
        };
        let entry = self.table.entry(place);
        if std::mem::take(&mut entry.awaits_fill) {
            return;
        }
        if stored.is_evictable == (entry.queue() == Queue::Pinned) {
            self.table.requeue(
                place,
                if stored.is_evictable {
                    Queue::Small
                } else {
                    Queue::Pinned
                },
            );
        }
        self.touch(place);
        self.update(place, stored);
    }

    #[inline]
    fn touch(&mut self, place: Place) {
        let entry = self.table.entry(place);
        if self.is_lfu {
            entry.frequency = (entry.frequency + 1).min(FREQUENCY_MAX);
        } else {
            let queue = entry.queue();
            self.table.requeue(place, queue);
        }
    }

    /// Adds a key that this cache does not have.
    pub(crate) fn insert(&mut self, id: KeyId, stored: Stored) {
        while id.hash < self.hash_bound && self.keys() == self.table.capacity() {
            self.hash_bound = self.hash_bound / SHRINK_DIVISOR * (SHRINK_DIVISOR - 1);
            let bound = self.hash_bound;
            self.table
                .remove_matching(0..usize::MAX, |entry| entry.id().hash >= bound);
        }
        if id.hash >= self.hash_bound {
            return;
        }
        let queue = if stored.is_evictable {
            s3fifo::first_queue(&mut self.ghosts, id.hash)
        } else {
            Queue::Pinned
        };
        let place = self.table.insert(id, queue);
        self.update(place, stored);
    }

    pub(crate) fn remove(&mut self, id: KeyId) {
        if let Some(place) = self.table.find(id) {
            self.table.remove(place);
        }
    }

    pub(crate) fn remove_database(&mut self, db: u8) {
        self.table
            .remove_matching(0..usize::MAX, |entry| entry.id().db == db);
    }

    /// Removes some of the expired keys, as active expiry does.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        let end = self.next_expired + EXPIRED_PER_TICK;
        self.table.remove_matching(self.next_expired..end, |entry| {
            entry.expires_at_ms <= now_ms
        });
        self.next_expired = if end < self.table.capacity() { end } else { 0 };
    }

    /// Finds a key, and removes it if it has expired.
    #[inline]
    fn find(&mut self, id: KeyId, now_ms: u64) -> Option<Place> {
        let place = self.table.find(id)?;
        if self.table.entry(place).expires_at_ms > now_ms {
            return Some(place);
        }
        self.table.remove(place);
        None
    }

    /// Sets the TTL and the size of an entry, and evicts for it.
    fn update(&mut self, place: Place, stored: Stored) {
        let entry = self.table.entry(place);
        entry.expires_at_ms = stored.expires_at_ms;
        entry.ttl_seconds = stored.ttl_seconds;
        if entry.bytes() == stored.bytes {
            return;
        }
        let room_bytes = (self.room_bytes / self.weight()) as usize;
        self.table.resize(
            place,
            stored.bytes.min(room_bytes / ENTRY_SHARE_DIVISOR).max(1),
        );
        while self.table.entry_bytes() > room_bytes {
            self.when_full = Some((self.keys(), self.room_bytes));
            if !self.evict() {
                // The real cache would refuse the write.
                if self.table.entry(place).queue() == Queue::Pinned {
                    self.table.remove(place);
                }
                return;
            }
        }
    }

    /// Evicts one entry; false if there is none to evict. Each entry that stays loses frequency, so
    /// this ends.
    fn evict(&mut self) -> bool {
        loop {
            let queue = s3fifo::next_queue(
                self.table.queued_bytes(Queue::Small),
                self.table.queued_bytes(Queue::Main),
            );
            let Some(place) = self.table.oldest(queue) else {
                return false;
            };
            let entry = self.table.entry(place);
            let Some(kept) = s3fifo::kept_frequency(queue, entry.frequency) else {
                let hash = entry.id().hash;
                self.table.remove(place);
                if self.is_lfu {
                    s3fifo::remember_evicted(
                        &mut self.ghosts,
                        queue,
                        hash,
                        self.table.queued_keys(),
                    );
                }
                return true;
            };
            entry.frequency = kept;
            self.table.requeue(place, Queue::Main);
        }
    }
}
