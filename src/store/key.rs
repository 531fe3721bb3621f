//! A key with its derived slot, shard and hash, computed once for each command.
//!
//! On a single server, each shard has the same hash slots of every database. On a cluster node,
//! these *hash shards* have the spread database only. Behind them, each whole database has a shard
//! of its own, with one slot. So one lock and one replication log cover all that a transaction can
//! do there.

use std::ops::Range;

use std::hash::{BuildHasher, Hasher};

use ahash::RandomState;

use super::index::KeyHash;
use super::local_slot::LocalSlot;
use super::memory::arena::Handle;
use super::shard_set::ShardSet;
use larder_base::limits::DATABASES_MAX;
use larder_base::slot::{SLOT_COUNT, Slot, SpreadDatabase, slot_of};

/// The distribution of one database's keys over slots and shards. Every map of a keyspace converts
/// all slots and shards, also those of other databases.
#[derive(Clone, Debug)]
pub struct ShardMap {
    hasher: RandomState,
    shard_bits: u32,
    has_database_shards: bool,
    spread: SpreadDatabase,
    /// The slot of all keys; `None` if they are spread over the hash slots.
    database_slot: Option<Slot>,
}

impl ShardMap {
    /// Distributes keys over `2^shard_bits` shards. Hashes are seeded from the operating system's
    /// entropy, so clients cannot construct collisions.
    pub fn new(shard_bits: u32) -> Self {
        Self {
            hasher: RandomState::new(),
            shard_bits,
            has_database_shards: false,
            spread: SpreadDatabase::default(),
            database_slot: None,
        }
    }

    /// Like [`ShardMap::new`], with fixed hash seeds for tests and reproducible measurements.
    pub fn seeded(shard_bits: u32, seed: u64) -> Self {
        let hasher = RandomState::with_seeds(seed, !seed, seed.rotate_left(17), 0x6c61_7264);
        Self {
            hasher,
            ..Self::new(shard_bits)
        }
    }

    /// Adds a shard for each whole database, as a cluster node has.
    #[must_use]
    pub fn with_databases(self, spread: SpreadDatabase) -> Self {
        Self {
            has_database_shards: true,
            spread,
            ..self
        }
    }

    /// Whether each shard has only one database, as on a cluster node.
    pub(crate) fn has_database_shards(&self) -> bool {
        self.has_database_shards
    }

    /// The database that the hash shards of a cluster node have; 0 on a single server.
    #[inline]
    pub fn spread(&self) -> SpreadDatabase {
        self.spread
    }

    /// The map of a database. On a single server, all databases have the same one.
    #[must_use]
    pub fn of_database(&self, db: usize) -> Self {
        let database_slot = if self.has_database_shards {
            self.spread.slot_of_database(db)
        } else {
            None
        };
        Self {
            database_slot,
            ..self.clone()
        }
    }

    /// The map of the keys in a shard.
    #[must_use]
    pub fn of_shard(&self, shard: usize) -> Self {
        self.of_database(self.database_of_shard(shard))
    }

    /// The only database of a cluster node's shard; 0 on a single server.
    pub fn database_of_shard(&self, shard: usize) -> usize {
        let first = self.slot_at(shard, LocalSlot::FIRST);
        first.map_or(0, |slot| self.spread.database_of(slot))
    }

    /// The slot of all keys of this database; `None` if they are spread over the hash slots.
    #[inline]
    pub fn database_slot(&self) -> Option<Slot> {
        self.database_slot
    }

    /// Number of all shards, of all databases.
    pub fn shards(&self) -> usize {
        self.hash_shards()
            + if self.has_database_shards {
                DATABASES_MAX - 1
            } else {
                0
            }
    }

    /// Number of the shards with hash slots, which come first; a power of two.
    #[inline]
    pub fn hash_shards(&self) -> usize {
        1 << self.shard_bits
    }

    /// The shards that have the keys of this database.
    pub fn database_shards(&self) -> Range<usize> {
        match self.database_slot {
            Some(slot) => self.shard_of(slot)..self.shard_of(slot) + 1,
            None => 0..self.hash_shards(),
        }
    }

    /// One of the shards of this database. Successive numbers select them in turn.
    pub fn any_shard(&self, number: u64) -> usize {
        let shards = self.database_shards();
        shards.start + (number % shards.len() as u64) as usize
    }

    /// The [shards of this database](Self::database_shards), as a set.
    pub fn database_set(&self) -> ShardSet {
        ShardSet::of_range(self.database_shards())
    }

    /// Number of slots in each shard of this database.
    pub fn slots_per_shard(&self) -> usize {
        if self.database_slot.is_some() {
            1
        } else {
            SLOT_COUNT >> self.shard_bits
        }
    }

    /// All slots in a shard of this database, ascending.
    pub fn local_slots(&self) -> impl Iterator<Item = LocalSlot> + Clone + use<> {
        (0..self.slots_per_shard()).map(LocalSlot::from_index)
    }

    /// The slot of a key of this database.
    #[inline]
    pub fn slot_of(&self, bytes: &[u8]) -> Slot {
        self.database_slot.unwrap_or_else(|| slot_of(bytes))
    }

    /// Computes slot, shard and hash of a key of this database.
    #[inline(never)]
    pub fn key<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        self.key_inline(bytes)
    }

    /// As [`ShardMap::key`], without a call and a copy of the result; for the loops that hash the
    /// keys of requests.
    #[inline(always)]
    pub fn key_inline<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        let hash = self.hash(bytes);
        if let Some(slot) = self.database_slot {
            let hashed = KeyHash {
                slot: LocalSlot::FIRST,
                hash,
            };
            return Key {
                bytes,
                slot,
                shard: self.shard_of(slot),
                hashed,
                probable_entry: Handle::NONE,
            };
        }
        let slot = slot_of(bytes);
        Key {
            bytes,
            slot,
            shard: self.shard_of(slot),
            hashed: KeyHash {
                slot: self.slot_in_shard(slot),
                hash,
            },
            probable_entry: Handle::NONE,
        }
    }

    /// The shard of a slot. Neighbouring hash slots lie in different shards, so a node with a
    /// contiguous range uses all shards.
    #[inline]
    pub fn shard_of(&self, slot: Slot) -> usize {
        let last = self.hash_shards() - 1;
        if slot.is_hash_slot() {
            slot.number() as usize & last
        } else {
            last + usize::from(slot.number()) - (SLOT_COUNT - 1)
        }
    }

    /// The shards of some slots.
    pub fn shards_of(&self, slots: impl Iterator<Item = Slot>) -> ShardSet {
        slots.map(|slot| self.shard_of(slot)).collect()
    }

    /// The slot's number within its shard.
    #[inline]
    pub fn slot_in_shard(&self, slot: Slot) -> LocalSlot {
        if slot.is_hash_slot() {
            LocalSlot::from_index(usize::from(slot.number()) >> self.shard_bits)
        } else {
            LocalSlot::FIRST
        }
    }

    /// The slot with a number within a shard: the reverse of [`ShardMap::slot_in_shard`] and
    /// [`ShardMap::shard_of`]. `None` behind the shard's last slot.
    pub fn slot_at(&self, shard: usize, slot: LocalSlot) -> Option<Slot> {
        if shard >= self.hash_shards() {
            let number = u16::try_from(SLOT_COUNT + shard - self.hash_shards()).ok()?;
            return Slot::new(number).filter(|_| slot == LocalSlot::FIRST);
        }
        let number = slot.index().checked_shl(self.shard_bits)? | shard;
        Slot::new(u16::try_from(number).ok()?).filter(|slot| slot.is_hash_slot())
    }

    /// The key's 64-bit hash.
    #[inline(always)]
    pub fn hash(&self, bytes: &[u8]) -> u64 {
        // `hash_one` does the same, but is not inlined.
        let mut hasher = self.hasher.build_hasher();
        hasher.write_usize(bytes.len());
        hasher.write(bytes);
        hasher.finish()
    }
}

/// A key and its derived values.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    pub bytes: &'a [u8],
    pub slot: Slot,
    pub shard: usize,
    /// Hash and slot for the shard's index.
    pub hashed: KeyHash,
    /// The entry that a prefetch has found, without a lock that still holds. So it may be gone, or
    /// belong to another key.
    pub(super) probable_entry: Handle,
}
