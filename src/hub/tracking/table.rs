//! One shard's part of the tracking table: keys and the clients that may have cached them. The
//! oldest keys are removed first.
//!
//! Entries live in chunks that never move. An index finds them by hash, and a linked list keeps
//! their order of creation. Clients are numbers. Those of disconnected clients are removed when a
//! list of readers would have to grow, or with the entry.
//!
//! A key of up to [`INLINE_MAX`] bytes with one reader costs one cache line, and 5 to 11 bytes in
//! the index. Longer keys are allocated separately, and each further reader takes four bytes. The
//! index has `INDEX_PARTS` parts that grow separately, which bounds the pause of a resize.

use std::ops::Range;

use ahash::RandomState;
use hashbrown::HashTable;
use smallvec::SmallVec;

/// Entries per chunk.
const CHUNK_ENTRIES: usize = 256;
/// Parts of the index.
const INDEX_PARTS: usize = 16;
/// Index that marks the end of a list.
const NONE: u32 = u32::MAX;
/// Initial capacity for further readers.
const READERS_MIN: usize = 3;

/// Longest key that is stored inline.
pub(crate) const INLINE_MAX: usize = 30;

/// The bytes of a key.
#[derive(Debug)]
pub(crate) enum KeyName {
    /// Length and content.
    Inline(u8, [u8; INLINE_MAX]),
    Heap(Box<[u8]>),
}

impl KeyName {
    fn new(key: &[u8]) -> Self {
        let mut bytes = [0; INLINE_MAX];
        match bytes.get_mut(..key.len()) {
            Some(front) => {
                front.copy_from_slice(key);
                Self::Inline(key.len() as u8, bytes)
            }
            None => Self::Heap(key.into()),
        }
    }

    /// The bytes of the key.
    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Inline(length, bytes) => bytes.get(..usize::from(*length)).unwrap_or(bytes),
            Self::Heap(bytes) => bytes,
        }
    }

    fn heap_bytes(&self) -> usize {
        match self {
            Self::Inline(..) => 0,
            Self::Heap(bytes) => bytes.len(),
        }
    }
}

/// A chunk of entries; removed ones can be dropped on another thread.
pub(crate) type EntryChunk = Box<[TrackedKey]>;
/// Tracking ids of clients.
pub(crate) type Readers = SmallVec<u32, 2>;

/// Further readers, in ascending order. Boxed, since few keys have any.
#[derive(Debug)]
struct OtherReaders(Vec<u32>);

/// An entry: a key and its readers.
#[derive(Debug)]
pub(crate) struct TrackedKey {
    key: KeyName,
    /// Ascending over all shards.
    age: u64,
    other_readers: Option<Box<OtherReaders>>,
    first_reader: u32,
    /// Neighbours in the list by age.
    older: u32,
    younger: u32,
    slot: u16,
    used: bool,
}

const _: () = assert!(size_of::<TrackedKey>() == 64);

impl TrackedKey {
    fn vacant() -> Self {
        Self {
            key: KeyName::new(&[]),
            age: 0,
            other_readers: None,
            first_reader: 0,
            older: NONE,
            younger: NONE,
            slot: 0,
            used: false,
        }
    }

    fn readers(&self) -> Readers {
        let more = self
            .other_readers
            .iter()
            .flat_map(|more| more.0.iter().copied());
        std::iter::once(self.first_reader).chain(more).collect()
    }

    fn items(&self) -> usize {
        1 + self.other_readers.as_ref().map_or(0, |more| more.0.len())
    }

    /// Memory outside the entry.
    fn heap_bytes(&self) -> usize {
        let more = self.other_readers.as_ref().map_or(0, |more| {
            size_of::<Vec<u32>>() + more.0.capacity() * size_of::<u32>()
        });
        self.key.heap_bytes() + more
    }
}

/// Change of a table's size by one call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CountDelta {
    pub keys: isize,
    /// Pairs of key and client.
    pub items: isize,
}

/// An entry removed from the table.
#[derive(Debug)]
pub(crate) struct RemovedKey {
    pub key: KeyName,
    pub readers: Readers,
}

/// One shard's part of the table.
#[derive(Debug)]
pub(crate) struct TrackingTable {
    hasher: RandomState,
    index: [HashTable<u32>; INDEX_PARTS],
    chunks: Vec<EntryChunk>,
    /// First free entry; they are linked by `younger`.
    free: u32,
    oldest: u32,
    youngest: u32,
    keys: usize,
    items: usize,
    /// Memory outside the entries.
    heap_bytes: usize,
    /// Next entry of the sweep.
    hand: u32,
}

impl TrackingTable {
    pub(crate) fn new(hasher: RandomState) -> Self {
        Self {
            hasher,
            index: Default::default(),
            chunks: Vec::new(),
            free: NONE,
            oldest: NONE,
            youngest: NONE,
            keys: 0,
            items: 0,
            heap_bytes: 0,
            hand: 0,
        }
    }

    pub(crate) fn keys(&self) -> usize {
        self.keys
    }

    /// Number of pairs of key and client.
    pub(crate) fn items(&self) -> usize {
        self.items
    }

    /// Memory of the table, without the allocator's overhead.
    pub(crate) fn bytes(&self) -> usize {
        let index: usize = self.index.iter().map(HashTable::allocation_size).sum();
        self.chunks.len() * CHUNK_ENTRIES * size_of::<TrackedKey>() + index + self.heap_bytes
    }

    /// As [`Self::bytes`], without the room for further keys.
    pub(crate) fn used_bytes(&self) -> usize {
        self.keys * (size_of::<TrackedKey>() + size_of::<u64>()) + self.heap_bytes
    }

    /// The age of the oldest entry.
    pub(crate) fn oldest_age(&self) -> Option<u64> {
        (self.oldest != NONE).then(|| self.entry(self.oldest).age)
    }

    fn entry(&self, at: u32) -> &TrackedKey {
        entry_in(&self.chunks, at)
    }

    fn entry_mut(&mut self, at: u32) -> &mut TrackedKey {
        &mut self.chunks[at as usize / CHUNK_ENTRIES][at as usize % CHUNK_ENTRIES]
    }

    fn index_part(hash: u64) -> usize {
        (hash >> 32) as usize % INDEX_PARTS
    }

    fn find(&self, key: &[u8], hash: u64) -> Option<u32> {
        self.index[Self::index_part(hash)]
            .find(hash, |&at| self.entry(at).key.bytes() == key)
            .copied()
    }

    /// Records that a client has read a key. `age` numbers a new key; `is_gone` detects
    /// disconnected clients.
    pub(crate) fn track(
        &mut self,
        key: &[u8],
        slot: u16,
        reader: u32,
        age: impl FnOnce() -> u64,
        is_gone: impl Fn(u32) -> bool,
    ) -> CountDelta {
        let hash = self.hasher.hash_one(key);
        if let Some(at) = self.find(key, hash) {
            return self.add_reader(at, reader, is_gone);
        }

        let Some(at) = self.allocate_entry() else {
            return CountDelta::default();
        };
        let older = self.youngest;
        let age = age();
        let entry = self.entry_mut(at);
        let key = KeyName::new(key);
        let heap_bytes = key.heap_bytes();
        *entry = TrackedKey {
            key,
            age,
            first_reader: reader,
            older,
            slot,
            used: true,
            ..TrackedKey::vacant()
        };
        self.heap_bytes += heap_bytes;

        match older {
            NONE => self.oldest = at,
            older => self.entry_mut(older).younger = at,
        }
        self.youngest = at;

        let hash_of = |&at: &u32| self.hasher.hash_one(entry_in(&self.chunks, at).key.bytes());
        self.index[Self::index_part(hash)].insert_unique(hash, at, hash_of);

        self.keys += 1;
        self.items += 1;
        CountDelta { keys: 1, items: 1 }
    }

    fn add_reader(&mut self, at: u32, reader: u32, is_gone: impl Fn(u32) -> bool) -> CountDelta {
        let entry = self.entry_mut(at);
        if entry.first_reader == reader {
            return CountDelta::default();
        }
        let before = (entry.items(), entry.heap_bytes());
        let fresh = || Box::new(OtherReaders(Vec::with_capacity(READERS_MIN)));
        let more = &mut entry.other_readers.get_or_insert_with(fresh).0;
        let Err(place) = more.binary_search(&reader) else {
            return CountDelta::default();
        };
        if more.len() < more.capacity() {
            more.insert(place, reader);
        } else {
            more.retain(|&known| !is_gone(known));
            let place = more.partition_point(|&known| known < reader);
            more.insert(place, reader);
        }
        let items = entry.items() as isize - before.0 as isize;
        self.heap_bytes = self.heap_bytes + self.entry(at).heap_bytes() - before.1;
        self.items = self.items.saturating_add_signed(items);
        CountDelta { keys: 0, items }
    }

    /// Takes a free entry, from a new chunk if needed. `None` if all indexes are in use.
    fn allocate_entry(&mut self) -> Option<u32> {
        if self.free == NONE {
            let start = self.chunks.len() * CHUNK_ENTRIES;
            let end = u32::try_from(start + CHUNK_ENTRIES)
                .ok()
                .filter(|&end| end < NONE)?;
            let mut chunk: Vec<TrackedKey> =
                (0..CHUNK_ENTRIES).map(|_| TrackedKey::vacant()).collect();
            for (entry, next) in chunk.iter_mut().zip(start as u32 + 1..end) {
                entry.younger = next;
            }
            self.chunks.push(chunk.into_boxed_slice());
            self.free = start as u32;
        }
        let at = self.free;
        self.free = self.entry(at).younger;
        Some(at)
    }

    /// Removes a key, if it is there.
    pub(crate) fn take(&mut self, key: &[u8]) -> Option<RemovedKey> {
        if self.keys == 0 {
            return None;
        }
        let hash = self.hasher.hash_one(key);
        let is_it = |&at: &u32| entry_in(&self.chunks, at).key.bytes() == key;
        let (at, _) = self.index[Self::index_part(hash)]
            .find_entry(hash, is_it)
            .ok()?
            .remove();
        Some(self.unlink(at))
    }

    /// Removes the oldest key.
    pub(crate) fn take_oldest(&mut self) -> Option<RemovedKey> {
        (self.oldest != NONE).then(|| self.remove(self.oldest))
    }

    /// Number of chunks. Entries stay in their chunk.
    pub(crate) fn chunks(&self) -> usize {
        self.chunks.len()
    }

    /// Removes every key in these chunks whose slot `is_lost`.
    pub(crate) fn take_slots(
        &mut self,
        chunks: Range<usize>,
        is_lost: impl Fn(u16) -> bool,
    ) -> Vec<RemovedKey> {
        let end = chunks.end.min(self.chunks.len()) * CHUNK_ENTRIES;
        let mut taken = Vec::new();
        for at in chunks.start * CHUNK_ENTRIES..end {
            let entry = self.entry(at as u32);
            if entry.used && is_lost(entry.slot) {
                taken.push(self.remove(at as u32));
            }
        }
        taken
    }

    /// Checks the next `count` entries. Removes disconnected readers, and keys without any reader
    /// left. Returns the change.
    pub(crate) fn sweep(&mut self, count: usize, is_gone: impl Fn(u32) -> bool) -> CountDelta {
        let before = (self.keys, self.items);
        let end = self.capacity();
        for _ in 0..count.min(end) {
            if self.hand as usize >= end {
                self.hand = 0;
            }
            let at = self.hand;
            self.hand += 1;
            if self.entry(at).used {
                self.remove_disconnected(at, &is_gone);
            }
        }
        CountDelta {
            keys: self.keys as isize - before.0 as isize,
            items: self.items as isize - before.1 as isize,
        }
    }

    /// Number of entries, including the free ones.
    pub(crate) fn capacity(&self) -> usize {
        self.chunks.len() * CHUNK_ENTRIES
    }

    fn remove_disconnected(&mut self, at: u32, is_gone: &impl Fn(u32) -> bool) {
        let entry = self.entry_mut(at);
        let before = (entry.items(), entry.heap_bytes());
        if let Some(more) = &mut entry.other_readers {
            more.0.retain(|&known| !is_gone(known));
        }

        if is_gone(entry.first_reader) {
            match entry.other_readers.as_mut().and_then(|more| more.0.pop()) {
                Some(other) => entry.first_reader = other,
                None => {
                    // `remove` subtracts the rest, which is the first reader.
                    entry.other_readers = None;
                    self.heap_bytes = self.heap_bytes + self.entry(at).heap_bytes() - before.1;
                    self.items -= before.0 - 1;
                    self.remove(at);
                    return;
                }
            }
        }

        if entry
            .other_readers
            .as_ref()
            .is_some_and(|more| more.0.is_empty())
        {
            entry.other_readers = None;
        }
        let items = entry.items();
        self.heap_bytes = self.heap_bytes + self.entry(at).heap_bytes() - before.1;
        self.items -= before.0 - items;
    }

    /// Empties the table. The caller can drop the entries on another thread.
    pub(crate) fn take_all(&mut self) -> Vec<EntryChunk> {
        let chunks = std::mem::take(&mut self.chunks);
        *self = Self::new(self.hasher.clone());
        chunks
    }

    fn remove(&mut self, at: u32) -> RemovedKey {
        let hash = self.hasher.hash_one(self.entry(at).key.bytes());
        if let Ok(found) = self.index[Self::index_part(hash)].find_entry(hash, |&other| other == at)
        {
            found.remove();
        }
        self.unlink(at)
    }

    /// Frees an entry that is already removed from the index.
    fn unlink(&mut self, at: u32) -> RemovedKey {
        self.heap_bytes -= self.entry(at).heap_bytes();
        let vacant = TrackedKey {
            younger: self.free,
            ..TrackedKey::vacant()
        };
        let entry = std::mem::replace(self.entry_mut(at), vacant);
        self.free = at;
        match entry.older {
            NONE => self.oldest = entry.younger,
            older => self.entry_mut(older).younger = entry.younger,
        }
        match entry.younger {
            NONE => self.youngest = entry.older,
            younger => self.entry_mut(younger).older = entry.older,
        }
        self.keys -= 1;
        self.items -= entry.items();
        let readers = entry.readers();
        RemovedKey {
            key: entry.key,
            readers,
        }
    }

    /// Checks all links and sums, for tests.
    #[cfg(test)]
    pub(crate) fn validate(&self) {
        let mut at = self.oldest;
        let mut older = NONE;
        let mut age = 0;
        let mut keys = 0;
        let mut items = 0;
        let mut heap_bytes = 0;
        while at != NONE {
            let entry = self.entry(at);
            assert!(entry.used && entry.older == older && (keys == 0 || entry.age > age));
            let key = entry.key.bytes();
            assert_eq!(self.find(key, self.hasher.hash_one(key)), Some(at));
            assert!(
                entry
                    .other_readers
                    .as_ref()
                    .is_none_or(|more| more.0.is_sorted() && !more.0.contains(&entry.first_reader))
            );
            keys += 1;
            items += entry.items();
            heap_bytes += entry.heap_bytes();
            age = entry.age;
            older = at;
            at = entry.younger;
        }

        assert_eq!(self.youngest, older);
        assert_eq!(
            (self.keys, self.items, self.heap_bytes),
            (keys, items, heap_bytes)
        );
        assert_eq!(self.index.iter().map(HashTable::len).sum::<usize>(), keys);
        let used = self
            .chunks
            .iter()
            .flatten()
            .filter(|entry| entry.used)
            .count();
        assert_eq!(used, keys);
    }
}

/// As [`TrackingTable::entry`], for callers that have borrowed the index.
fn entry_in(chunks: &[EntryChunk], at: u32) -> &TrackedKey {
    &chunks[at as usize / CHUNK_ENTRIES][at as usize % CHUNK_ENTRIES]
}
