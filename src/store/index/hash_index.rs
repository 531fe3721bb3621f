//! The hash index of one database in one shard: hash slot → buckets → entry handles.
//!
//! Every hash slot has its own table. Counting and listing a slot's keys costs only what it
//! returns, and a slot can be moved or dropped as a whole. A table is a *bucket*: a packed,
//! unordered array of (16-bit tag, handle). A full bucket is split by the next bit of the hash,
//! under a directory (extendible hashing, Fagin 1979). An insertion therefore moves at most
//! `BUCKET_MAX` entries. When the directory doubles, it also copies four bytes for each directory
//! entry.
//!
//! Buckets live in an arena of their own, whose size classes let them grow in steps of a sixteenth.
//! The index takes about 6.5 bytes an entry at any size, where jemalloc's classes would take 8.5.
//!
//! A scan visits (slot, hash prefix, tag) in ascending order, which depends on the key alone. It
//! returns every entry that exists throughout the scan, whatever splits or merges happen
//! ([`super::position`]).
//!
//! The index stores neither keys nor hashes: operations that split buckets take a function from
//! handle to hash.

use crate::cpu;
use crate::index::bucket::{Bucket, BucketOwner, BucketView, ShrinkMode, spare_capacity};
use crate::local_slot::LocalSlot;
use crate::memory::arena::{Arena, ArenaFull, Handle};
use crate::memory::sparse_slabs::DefragState;

/// Entries of a bucket before it is split; a compromise between the costs of searching and
/// splitting.
const BUCKET_MAX: usize = 128;
/// Two sibling buckets are merged if they hold at most this many entries together.
const MERGE_MAX: usize = 64;
/// Defragmentation starts once the free bytes exceed this share of the memory and this minimum.
const SPARSE_SHARE: usize = 24;
const SPARSE_MIN_BYTES: usize = 16 * 1024;
/// Dependent cache lines on the way through a directory.
pub(super) const PATH_STEPS: usize = 3;
/// Deepest directory, of a slot with a billion entries. A bucket at this depth grows up to the
/// largest arena cell.
pub(super) const DEPTH_MAX: u8 = 24;

/// The bucket length that marks a [`SlotEntries`] as a directory.
const DIRECTORY: u16 = u16::MAX;

/// A key's hash slot and hash, computed once for each command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyHash {
    pub slot: LocalSlot,
    /// The key's 64-bit hash: the high bits choose the bucket, the low 16 are the tag.
    pub hash: u64,
}

impl KeyHash {
    #[inline]
    pub(crate) fn tag(self) -> u16 {
        self.hash as u16
    }

    /// The owner of the bucket at a branch of the key's slot.
    #[inline]
    fn owner(self, branch: u32) -> BucketOwner {
        BucketOwner {
            slot: self.slot,
            branch,
        }
    }
}

/// The first `depth` bits of a hash, right-aligned.
#[inline]
pub(super) fn hash_prefix(hash: u64, depth: u8) -> u64 {
    hash.unbounded_shr(u64::BITS - u32::from(depth))
}

/// The location of an entry, valid until the index next changes.
#[derive(Clone, Copy, Debug)]
struct EntryLocation {
    branch: u32,
    bucket: Bucket,
    at: usize,
}

/// A change counter, with which debug builds detect the use of an entry that was found before a
/// change. Zero-sized in release builds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Version(#[cfg(debug_assertions)] u64);

impl Version {
    #[inline]
    fn advance(&mut self) {
        #[cfg(debug_assertions)]
        {
            self.0 += 1;
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Branch {
    pub(super) bucket: Bucket,
    pub(super) depth: u8,
}

/// The directory of a hash slot with more entries than one bucket holds.
#[derive(Debug, Default)]
pub(super) struct SlotDirectory {
    /// `2^depth` branch numbers, indexed by the hash's top bits.
    map: Vec<u32>,
    depth: u8,
    pub(super) branches: Vec<Branch>,
    vacant: Vec<u32>,
    entries: usize,
}

impl SlotDirectory {
    fn at(&self, hash: u64) -> usize {
        hash_prefix(hash, self.depth) as usize
    }

    pub(super) fn branch(&self, hash: u64) -> u32 {
        self.map[self.at(hash)]
    }

    fn bytes(&self) -> usize {
        self.map.capacity() * size_of::<u32>() + self.branches.capacity() * size_of::<Branch>()
    }

    fn insert(
        &mut self,
        arena: &mut Arena,
        key: KeyHash,
        handle: Handle,
        hash_of: &mut impl FnMut(Handle) -> u64,
    ) -> Result<(), ArenaFull> {
        loop {
            let number = self.branch(key.hash);
            let branch = &mut self.branches[number as usize];
            if branch.bucket.len() < BUCKET_MAX || branch.depth == DEPTH_MAX {
                branch
                    .bucket
                    .push(arena, key.owner(number), key.tag(), handle)?;
                self.entries += 1;
                return Ok(());
            }
            // All entries may agree in the next bit, so the bucket of the key can be full again
            // after a split.
            self.split(arena, key, hash_of)?;
        }
    }

    /// Splits the branch that covers the key once.
    fn split(
        &mut self,
        arena: &mut Arena,
        key: KeyHash,
        hash_of: &mut impl FnMut(Handle) -> u64,
    ) -> Result<(), ArenaFull> {
        let number = self.branch(key.hash);
        let Branch { bucket: old, depth } = self.branches[number as usize];
        debug_assert!(depth < DEPTH_MAX && depth <= self.depth);

        // A tag holds only the low bits of a hash, so the bit that decides an entry's side needs
        // the whole hash.
        let upper = |hash: u64| hash >> (63 - depth) & 1 == 1;
        let sides: Vec<bool> = old
            .entries(arena)
            .map(|(_, handle)| upper(hash_of(handle)))
            .collect();
        let highs = sides.iter().filter(|&&high| high).count();

        // A bucket records its branch, so the sibling's number is needed for the allocation. It
        // leaves `vacant` only once nothing can fail.
        let sibling = self
            .vacant
            .last()
            .copied()
            .unwrap_or(self.branches.len() as u32);
        let low_owner = key.owner(number);
        let high_owner = key.owner(sibling);

        // Both halves are allocated before anything changes, so a full arena leaves the old bucket
        // in place.
        let mut low = Bucket::with_room(
            arena,
            low_owner,
            sides.len() - highs + spare_capacity(BUCKET_MAX / 2),
        )?;
        let Ok(mut high) =
            Bucket::with_room(arena, high_owner, highs + spare_capacity(BUCKET_MAX / 2))
        else {
            arena.free(low.handle);
            return Err(ArenaFull);
        };

        for (at, &is_high) in sides.iter().enumerate() {
            let (tag, handle) = old.entry(arena, at);
            let (side, owner) = if is_high {
                (&mut high, high_owner)
            } else {
                (&mut low, low_owner)
            };
            side.push(arena, owner, tag, handle)?;
        }
        arena.free(old.handle);

        // Only one place of the directory refers to the branch, and the halves need one each.
        if depth == self.depth {
            self.map = self
                .map
                .iter()
                .flat_map(|&number| [number, number])
                .collect();
            self.depth += 1;
        }

        self.branches[number as usize] = Branch {
            bucket: low,
            depth: depth + 1,
        };
        self.vacant.pop();
        let branch = Branch {
            bucket: high,
            depth: depth + 1,
        };
        match self.branches.get_mut(sibling as usize) {
            Some(vacant) => *vacant = branch,
            None => self.branches.push(branch),
        }

        // The upper half of the branch's directory range now refers to the sibling.
        let span = 1usize << (self.depth - depth);
        let start = self.at(key.hash) & !(span - 1);
        self.map[start + span / 2..start + span].fill(sibling);
        Ok(())
    }

    /// Merges the branch that covers the key with its sibling if both are small.
    fn merge(&mut self, arena: &mut Arena, key: KeyHash) {
        let at = self.at(key.hash);
        let number = self.map[at];
        let Branch { bucket, depth } = self.branches[number as usize];
        if depth == 0 {
            return;
        }

        let span = 1usize << (self.depth - depth);
        let sibling = self.map[(at & !(span - 1)) ^ span];
        let other = self.branches[sibling as usize];
        let together = bucket.len() + other.bucket.len();
        // A deeper sibling has only a part of the other half of the range.
        if other.depth != depth || together > MERGE_MAX {
            return;
        }

        let owner = key.owner(number);
        let mut merged = bucket;
        // A merge only saves memory, so a removal does not fail for lack of room.
        if together > 0
            && merged
                .resize(arena, owner, together + spare_capacity(together))
                .is_err()
        {
            return;
        }

        for at in 0..other.bucket.len() {
            let (tag, handle) = other.bucket.entry(arena, at);
            let pushed = merged.push(arena, owner, tag, handle);
            debug_assert!(pushed.is_ok(), "the merged bucket has room for both");
        }
        if other.bucket.handle != Handle::NONE {
            arena.free(other.bucket.handle);
        }

        self.branches[number as usize] = Branch {
            bucket: merged,
            depth: depth - 1,
        };
        self.branches[sibling as usize].bucket = Bucket::EMPTY;
        let start = at & !(2 * span - 1);
        self.map[start..start + 2 * span].fill(number);
        self.vacant.push(sibling);
    }
}

/// The entries of one hash slot: a bucket, or the number of a directory.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlotEntries {
    pub(super) bucket: Bucket,
}

impl SlotEntries {
    const EMPTY: Self = Self {
        bucket: Bucket::EMPTY,
    };

    pub(super) fn directory(self) -> Option<usize> {
        (self.bucket.len == DIRECTORY).then_some(self.bucket.handle.bits() as usize)
    }

    fn of_directory(number: usize) -> Self {
        Self {
            bucket: Bucket {
                handle: Handle::from_bits(number as u32),
                len: DIRECTORY,
            },
        }
    }
}

/// The index of one database in one shard.
#[derive(Debug, Default)]
pub struct Index {
    pub(crate) arena: Arena,
    tables: Vec<SlotEntries>,
    pub(super) directories: Vec<SlotDirectory>,
    vacant_directories: Vec<u32>,
    directory_bytes: usize,
    defrag: DefragState,
    /// Reused buffer for the buckets to move.
    moves: Vec<Handle>,
    /// One bit for each hash slot, set if it has entries.
    occupied: Vec<u64>,
    entries: usize,
    version: Version,
}

const _: () = assert!(size_of::<SlotEntries>() == 8);

impl Index {
    /// Creates an index of `slots` hash slots. Memory is allocated by the first insertion or
    /// [`Index::allocate_tables`].
    pub fn new(slots: usize) -> Self {
        Self {
            occupied: vec![0; slots.div_ceil(64)],
            ..Self::default()
        }
    }

    /// Allocates the slot tables in advance.
    #[inline]
    pub(crate) fn allocate_tables(&mut self) {
        if self.tables.is_empty() {
            self.tables
                .resize(self.occupied.len() * 64, SlotEntries::EMPTY);
        }
    }

    /// Number of entries in all slots.
    pub fn entries(&self) -> usize {
        self.entries
    }

    /// Heap memory in bytes.
    pub fn bytes(&self) -> usize {
        self.arena.touched_bytes()
            + self.directory_bytes
            + self.tables.capacity() * size_of::<SlotEntries>()
            + self.directories.capacity() * size_of::<SlotDirectory>()
    }

    /// Number of entries in a slot.
    pub fn slot_len(&self, slot: LocalSlot) -> usize {
        match self.table(slot).directory() {
            Some(number) => self.directories[number].entries,
            None => self.table(slot).bucket.len(),
        }
    }

    /// The first slot from `slot` on with entries.
    pub(crate) fn next_occupied(&self, slot: LocalSlot) -> Option<LocalSlot> {
        let mut word = slot.index() / 64;
        let mut bits = self.occupied.get(word)? & (u64::MAX << (slot.index() % 64));
        while bits == 0 {
            word += 1;
            bits = *self.occupied.get(word)?;
        }
        Some(LocalSlot::from_index(
            word * 64 + bits.trailing_zeros() as usize,
        ))
    }

    #[inline]
    pub(super) fn table(&self, slot: LocalSlot) -> SlotEntries {
        self.tables
            .get(slot.index())
            .copied()
            .unwrap_or(SlotEntries::EMPTY)
    }

    /// Branch number and bucket that cover a key.
    #[inline(always)]
    fn bucket_of(&self, key: KeyHash) -> (u32, Bucket) {
        let table = self.table(key.slot);
        match table.directory() {
            None => (BucketOwner::NO_BRANCH, table.bucket),
            Some(number) => {
                let directory = &self.directories[number];
                let branch = directory.branch(key.hash);
                (branch, directory.branches[branch as usize].bucket)
            }
        }
    }

    /// The entry with this hash for which `is_it` returns true.
    #[inline]
    pub fn find(&self, key: KeyHash, is_it: impl FnMut(Handle) -> bool) -> Option<Handle> {
        let (_, handle) = self.bucket_view(key).find(key.tag(), is_it)?;
        Some(handle)
    }

    /// The location of an entry, which must be in the index.
    #[inline]
    fn locate(&self, key: KeyHash, handle: Handle) -> EntryLocation {
        let (branch, bucket) = self.bucket_of(key);
        let found = bucket
            .view(&self.arena)
            .find(key.tag(), |other| other == handle);
        let (at, _) = found.expect("an entry is in the index under the hash of its key");
        EntryLocation { branch, bucket, at }
    }

    /// Prefetches the bucket that [`Index::find`] reads, and returns it.
    #[inline(always)]
    pub(crate) fn prefetch(&self, key: KeyHash) -> BucketView<'_> {
        let view = self.bucket_view(key);
        view.prefetch();
        view
    }

    /// The bucket that [`Index::find`] reads, without a read of it.
    #[inline(always)]
    pub(super) fn bucket_view(&self, key: KeyHash) -> BucketView<'_> {
        self.bucket_of(key).1.view(&self.arena)
    }

    /// Prefetches the next cache line on the way to a key's bucket, and at last the bucket. Returns
    /// whether another step follows, which is never so after step [`PATH_STEPS`].
    #[inline(always)]
    pub(super) fn prefetch_step(&self, key: KeyHash, step: usize) -> bool {
        let has_more = step < PATH_STEPS && self.table(key.slot).directory().is_some();
        if has_more {
            self.prefetch_path(key, step);
        } else {
            self.prefetch(key);
        }
        has_more
    }

    /// Prefetches what [`Index::remove`] reads for these keys. Each step runs for all keys before
    /// the next one.
    pub(crate) fn prefetch_removals(&self, keys: &[KeyHash]) {
        // Without directories, the buckets are small: the tags and the handles share their few
        // cache lines.
        if self.directories.is_empty() {
            for key in keys {
                self.prefetch(*key);
            }
            return;
        }
        for step in 0..PATH_STEPS {
            for key in keys {
                self.prefetch_path(*key, step);
            }
        }
        for key in keys {
            self.prefetch_tags(*key);
        }
        for key in keys {
            self.prefetch_handle(*key);
        }
    }

    /// Prefetches the directory lines that [`Index::prefetch`] reads, one of [`PATH_STEPS`]
    /// dependent steps at a time.
    #[inline]
    fn prefetch_path(&self, key: KeyHash, step: usize) {
        let Some(number) = self.table(key.slot).directory() else {
            return;
        };
        let directory = &self.directories[number];
        match step {
            0 => cpu::prefetch_value(directory),
            1 => cpu::prefetch_start(&directory.map[directory.at(key.hash)]),
            _ => cpu::prefetch_start(&directory.branches[directory.branch(key.hash) as usize]),
        }
    }

    /// Prefetches what [`Index::remove`] reads, except the entry's own handle.
    #[inline]
    fn prefetch_tags(&self, key: KeyHash) {
        let (branch, bucket) = self.bucket_of(key);
        bucket.prefetch_tags(&self.arena, key.owner(branch));
    }

    /// Prefetches the handle that is probably the key's: the first with its tag.
    #[inline]
    fn prefetch_handle(&self, key: KeyHash) {
        let (_, bucket) = self.bucket_of(key);
        if let Some((at, _)) = bucket.view(&self.arena).find(key.tag(), |_| true) {
            bucket.prefetch_handle(&self.arena, at);
        }
    }

    /// Changes whenever the index does.
    #[inline]
    pub(crate) fn version(&self) -> Version {
        self.version
    }

    /// Adds an entry, which must not be in the index.
    pub fn insert(
        &mut self,
        key: KeyHash,
        handle: Handle,
        mut hash_of: impl FnMut(Handle) -> u64,
    ) -> Result<(), ArenaFull> {
        self.allocate_tables();
        self.version.advance();

        let arena = &mut self.arena;
        let table = &mut self.tables[key.slot.index()];
        match table.directory() {
            None if table.bucket.len() < BUCKET_MAX => {
                let owner = key.owner(BucketOwner::NO_BRANCH);
                table.bucket.push(arena, owner, key.tag(), handle)?;
            }
            None => {
                self.make_directory(key)?;
                return self.insert(key, handle, hash_of);
            }
            Some(number) => {
                let directory = &mut self.directories[number];
                let before = directory.bytes();
                // A split may have grown the directory although the insertion then fails.
                let inserted = directory.insert(arena, key, handle, &mut hash_of);
                self.directory_bytes = self.directory_bytes + directory.bytes() - before;
                inserted?;
            }
        }

        self.entries += 1;
        self.occupied[key.slot.index() / 64] |= 1 << (key.slot.index() % 64);
        Ok(())
    }

    /// Puts a directory above a slot's only bucket.
    fn make_directory(&mut self, key: KeyHash) -> Result<(), ArenaFull> {
        let mut bucket = self.tables[key.slot.index()].bucket;
        let owner = key.owner(0);
        bucket.resize(&mut self.arena, owner, bucket.len())?;

        let directory = SlotDirectory {
            map: vec![0],
            depth: 0,
            entries: bucket.len(),
            branches: vec![Branch { bucket, depth: 0 }],
            vacant: Vec::new(),
        };
        self.directory_bytes += directory.bytes();

        let number = match self.vacant_directories.pop() {
            Some(number) => {
                self.directories[number as usize] = directory;
                number as usize
            }
            None => {
                self.directories.push(directory);
                self.directories.len() - 1
            }
        };
        self.tables[key.slot.index()] = SlotEntries::of_directory(number);
        Ok(())
    }

    /// Replaces the handle of an entry.
    pub fn replace(&mut self, key: KeyHash, old: Handle, new: Handle) {
        let place = self.locate(key, old);
        self.version.advance();
        place.bucket.set(&mut self.arena, place.at, key.tag(), new);
    }

    /// Removes an entry.
    pub(crate) fn remove(&mut self, key: KeyHash, handle: Handle, mode: ShrinkMode) {
        let place = self.locate(key, handle);
        self.version.advance();
        self.entries -= 1;

        let arena = &mut self.arena;
        let table = &mut self.tables[key.slot.index()];
        let owner = key.owner(place.branch);
        let emptied = match table.directory() {
            None => {
                table.bucket.swap_remove(arena, owner, place.at, mode);
                table.bucket.len == 0
            }
            Some(number) => {
                let directory = &mut self.directories[number];
                directory.entries -= 1;
                let bucket = &mut directory.branches[place.branch as usize].bucket;
                bucket.swap_remove(arena, owner, place.at, mode);
                // Of two buckets that fit together, one is at most half of that size. Other
                // removals need not read the sibling.
                if bucket.len() <= MERGE_MAX / 2 {
                    directory.merge(arena, key);
                }

                let emptied = directory.entries == 0;
                if emptied {
                    self.directory_bytes -= directory.bytes();
                    *directory = SlotDirectory::default();
                    self.vacant_directories.push(number as u32);
                    *table = SlotEntries::EMPTY;
                }
                emptied
            }
        };

        if emptied {
            self.occupied[key.slot.index() / 64] &= !(1 << (key.slot.index() % 64));
        }
    }

    /// All handles of a slot, unordered.
    pub(crate) fn handles(&self, slot: LocalSlot) -> impl Iterator<Item = Handle> + '_ {
        let table = self.table(slot);
        let directory = table.directory().map(|number| &self.directories[number]);
        let one = directory.is_none().then_some(table.bucket);
        let many = directory
            .into_iter()
            .flat_map(|directory| directory.branches.iter().map(|branch| branch.bucket));
        one.into_iter()
            .chain(many)
            .flat_map(|bucket| bucket.entries(&self.arena).map(|(_, handle)| handle))
    }

    /// A random handle of the slot, roughly uniform; `None` if the slot is empty.
    pub fn sample(&self, slot: LocalSlot, random: u64) -> Option<Handle> {
        let table = self.table(slot);
        let bucket = match table.directory() {
            None => table.bucket,
            Some(number) => {
                let directory = &self.directories[number];
                let start = random as usize % directory.map.len();
                (0..directory.map.len())
                    .map(|step| directory.map[(start + step) % directory.map.len()])
                    .map(|number| directory.branches[number as usize].bucket)
                    .find(|bucket| bucket.len > 0)?
            }
        };
        let at = (random >> 32).checked_rem(bucket.len() as u64)?;
        Some(bucket.handle(&self.arena, at as usize))
    }

    /// Whether so much memory is free that buckets should be moved together. Free memory
    /// accumulates because hash slots grow in step and leave one size class after another.
    pub(crate) fn is_sparse(&self) -> bool {
        self.arena.free_bytes() > (self.arena.touched_bytes() / SPARSE_SHARE).max(SPARSE_MIN_BYTES)
    }

    /// Moves a bounded number of buckets out of a sparse slab. Returns whether there was anything
    /// worth moving.
    pub(crate) fn defrag_slice(&mut self) -> bool {
        let mut moves = std::mem::take(&mut self.moves);
        let worthwhile = self.defrag.next_moves(&mut self.arena, &mut moves);
        let moved_all = moves.iter().all(|&cell| self.relocate(cell));
        self.defrag.finish_slice(&mut self.arena, moved_all);
        self.moves = moves;
        worthwhile
    }

    /// Moves a bucket within the arena; false if there is no room.
    fn relocate(&mut self, old: Handle) -> bool {
        let owner = BucketOwner::read(&self.arena, old);
        let arena = &mut self.arena;
        let table = &mut self.tables[owner.slot.index()];
        let bucket = match table.directory() {
            None => &mut table.bucket,
            Some(number) => &mut self.directories[number].branches[owner.branch as usize].bucket,
        };
        debug_assert_eq!(bucket.handle, old);
        // The bucket keeps its size class. Otherwise buckets of one class would start new slabs in
        // many.
        let room = bucket
            .capacity(arena)
            .min(bucket.len() + 1 + spare_capacity(bucket.len()));
        bucket.resize(arena, owner, room).is_ok()
    }

    /// Recounts everything; for tests.
    #[cfg(test)]
    pub fn validate(&self, mut hash_of: impl FnMut(Handle) -> u64) {
        let mut entries = 0;
        let mut buckets = 0;
        for (index, table) in self.tables.iter().enumerate() {
            let slot = LocalSlot::from_index(index);
            let occupied = self.occupied[index / 64] >> (index % 64) & 1 == 1;
            assert_eq!(occupied, self.slot_len(slot) > 0);
            assert_eq!(self.handles(slot).count(), self.slot_len(slot));
            entries += self.slot_len(slot);

            let Some(number) = table.directory() else {
                buckets += usize::from(table.bucket.handle != Handle::NONE);
                continue;
            };
            let directory = &self.directories[number];
            buckets += directory
                .branches
                .iter()
                .filter(|branch| branch.bucket.handle != Handle::NONE)
                .count();

            for (number, branch) in directory.branches.iter().enumerate() {
                for (tag, handle) in branch.bucket.entries(&self.arena) {
                    let hash = hash_of(handle);
                    assert_eq!(tag, hash as u16);
                    assert_eq!(
                        directory.branch(hash) as usize,
                        number,
                        "entry in the wrong branch"
                    );
                }
            }
        }

        assert_eq!(entries, self.entries);
        assert_eq!(buckets, self.arena.live_count());
        assert_eq!(
            self.directories
                .iter()
                .map(SlotDirectory::bytes)
                .sum::<usize>(),
            self.directory_bytes
        );
    }
}
