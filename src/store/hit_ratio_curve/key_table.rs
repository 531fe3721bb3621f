//! The keys of one simulation: a hash table with chains, whose entries are also linked into the two
//! queues.

use crate::entry::Queue;

/// The position of an entry in its table.
pub(super) type Place = u16;
const NOWHERE: Place = Place::MAX;
/// Entries for which a table first allocates memory.
const FIRST_ENTRIES: usize = 64;

/// Memory of a table for each entry of its capacity.
pub(super) const TABLE_BYTES_PER_KEY: usize = size_of::<Entry>() + size_of::<Place>();

/// A key, known by its hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeyId {
    pub hash: u64,
    pub db: u8,
}

/// A key in a simulated cache.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    hash: u64,
    db: u8,
    /// Unix time; `u64::MAX` without a TTL.
    pub expires_at_ms: u64,
    /// The TTL that the last write gave, at most 18 hours.
    pub ttl_seconds: u16,
    pub frequency: u8,
    /// The real cache has missed the key, so its next write is a fill that this cache would not
    /// have needed.
    pub awaits_fill: bool,
    bytes: u32,
    /// `Pinned` for every entry that may not be evicted, and `None` for a free place.
    queue: Queue,
    older: Place,
    younger: Place,
    /// The next entry of the same bucket, or the next free place.
    next: Place,
}

impl Entry {
    pub(crate) fn id(&self) -> KeyId {
        KeyId {
            hash: self.hash,
            db: self.db,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes as usize
    }

    pub(crate) fn queue(&self) -> Queue {
        self.queue
    }
}

/// The ends and the size of a queue.
#[derive(Clone, Copy, Debug)]
struct Ends {
    oldest: Place,
    youngest: Place,
    entries: usize,
    bytes: usize,
}

/// The sampled keys of one simulated cache. Their number is bounded, and memory is allocated as
/// they arrive.
#[derive(Debug)]
pub(super) struct Table {
    capacity: usize,
    entries: Vec<Entry>,
    /// Empty until the first insertion.
    buckets: Vec<Place>,
    free: Place,
    /// Indexed by [`Queue`]. The first is not used.
    queues: [Ends; 4],
}

impl Table {
    /// Creates a table for up to `capacity` entries, which must be fewer than 65,535.
    pub(crate) fn new(capacity: usize) -> Self {
        let empty = Ends {
            oldest: NOWHERE,
            youngest: NOWHERE,
            entries: 0,
            bytes: 0,
        };
        Self {
            capacity,
            entries: Vec::new(),
            buckets: Vec::new(),
            free: NOWHERE,
            queues: [empty; 4],
        }
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }

    /// Number of all entries.
    pub(crate) fn keys(&self) -> usize {
        self.queues.iter().map(|ends| ends.entries).sum()
    }

    /// The simulated memory of all entries.
    pub(crate) fn entry_bytes(&self) -> usize {
        self.queues.iter().map(|ends| ends.bytes).sum()
    }

    /// Number of the entries that may be evicted.
    pub(crate) fn queued_keys(&self) -> usize {
        self.queues[Queue::Small as usize].entries + self.queues[Queue::Main as usize].entries
    }

    /// The simulated memory of a queue.
    pub(crate) fn queued_bytes(&self, queue: Queue) -> usize {
        self.queues[queue as usize].bytes
    }

    /// The real memory of this table.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.entries.capacity() * size_of::<Entry>() + self.buckets.capacity() * size_of::<Place>()
    }

    #[inline]
    pub(crate) fn find(&self, id: KeyId) -> Option<Place> {
        let mut place = *self.buckets.get(self.bucket_of(id.hash))?;
        loop {
            let entry = self.entries.get(usize::from(place))?;
            if entry.id() == id {
                return Some(place);
            }
            place = entry.next;
        }
    }

    #[inline]
    pub(crate) fn entry(&mut self, place: Place) -> &mut Entry {
        &mut self.entries[usize::from(place)]
    }

    pub(crate) fn oldest(&self, queue: Queue) -> Option<Place> {
        Some(self.queues[queue as usize].oldest).filter(|&place| place != NOWHERE)
    }

    /// Appends a key without size and TTL to a queue. The key must be new, and the table not full.
    pub(crate) fn insert(&mut self, id: KeyId, queue: Queue) -> Place {
        if self.buckets.is_empty() {
            self.buckets = vec![NOWHERE; self.capacity];
        }
        let bucket = self.bucket_of(id.hash);
        let entry = Entry {
            hash: id.hash,
            db: id.db,
            expires_at_ms: u64::MAX,
            ttl_seconds: 0,
            frequency: 0,
            awaits_fill: false,
            bytes: 0,
            queue,
            older: NOWHERE,
            younger: NOWHERE,
            next: self.buckets[bucket],
        };
        let place = self.store(entry);
        self.buckets[bucket] = place;
        self.link(place, queue);
        place
    }

    pub(crate) fn resize(&mut self, place: Place, bytes: usize) {
        let entry = &mut self.entries[usize::from(place)];
        let ends = &mut self.queues[entry.queue as usize];
        ends.bytes -= entry.bytes();
        entry.bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        ends.bytes += entry.bytes();
    }

    /// Moves an entry to the end of a queue.
    pub(crate) fn requeue(&mut self, place: Place, queue: Queue) {
        self.unlink(place);
        self.link(place, queue);
    }

    pub(crate) fn remove(&mut self, place: Place) {
        self.unlink(place);
        let Entry { hash, next, .. } = *self.entry(place);
        let bucket = self.bucket_of(hash);
        let mut before = self.buckets[bucket];
        if before == place {
            self.buckets[bucket] = next;
        } else {
            while self.entry(before).next != place {
                before = self.entry(before).next;
            }
            self.entry(before).next = next;
        }
        self.entry(place).queue = Queue::None;
        self.entry(place).next = std::mem::replace(&mut self.free, place);
    }

    /// Removes the matching entries at some places. The range may exceed the table.
    pub(crate) fn remove_matching(
        &mut self,
        places: std::ops::Range<usize>,
        matches: impl Fn(&Entry) -> bool,
    ) {
        for at in places.start..places.end.min(self.entries.len()) {
            if self.entries[at].queue != Queue::None && matches(&self.entries[at]) {
                self.remove(at as Place);
            }
        }
    }

    /// The high bits of a sampled hash are zero, so the low ones select the bucket.
    #[inline]
    fn bucket_of(&self, hash: u64) -> usize {
        ((u64::from(hash as u32) * self.buckets.len() as u64) >> 32) as usize
    }

    /// Puts an entry into a free place, or into a new one.
    fn store(&mut self, entry: Entry) -> Place {
        let place = self.free;
        if let Some(free) = self.entries.get_mut(usize::from(place)) {
            self.free = std::mem::replace(free, entry).next;
            return place;
        }
        let len = self.entries.len();
        if len == self.entries.capacity() {
            self.entries
                .reserve_exact(len.max(FIRST_ENTRIES).min(self.capacity - len));
        }
        self.entries.push(entry);
        len as Place
    }

    fn link(&mut self, place: Place, queue: Queue) {
        let entry = &mut self.entries[usize::from(place)];
        let ends = &mut self.queues[queue as usize];
        let older = std::mem::replace(&mut ends.youngest, place);
        entry.queue = queue;
        entry.older = older;
        entry.younger = NOWHERE;
        ends.entries += 1;
        ends.bytes += entry.bytes();
        match self.entries.get_mut(usize::from(older)) {
            Some(neighbour) => neighbour.younger = place,
            None => ends.oldest = place,
        }
    }

    fn unlink(&mut self, place: Place) {
        let entry = *self.entry(place);
        let ends = &mut self.queues[entry.queue as usize];
        ends.entries -= 1;
        ends.bytes -= entry.bytes();
        match self.entries.get_mut(usize::from(entry.older)) {
            Some(neighbour) => neighbour.younger = entry.younger,
            None => ends.oldest = entry.younger,
        }
        match self.entries.get_mut(usize::from(entry.younger)) {
            Some(neighbour) => neighbour.older = entry.older,
            None => ends.youngest = entry.older,
        }
    }
}
