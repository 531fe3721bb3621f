//! A key with its derived slot, shard and hash, computed once for each command.

use ahash::RandomState;

use super::index::KeyHash;
use super::local_slot::LocalSlot;
use crate::base::slot::{SLOT_COUNT, Slot, slot_of};

/// The distribution of keys over shards; equal for all shards of a keyspace.
#[derive(Clone, Debug)]
pub struct ShardMap {
    hasher: RandomState,
    shard_bits: u32,
}

impl ShardMap {
    /// Distributes keys over `2^shard_bits` shards. Hashes are seeded from the operating system's entropy, so
    /// clients cannot construct collisions.
    pub fn new(shard_bits: u32) -> Self {
        Self { hasher: RandomState::new(), shard_bits }
    }

    /// Like [`ShardMap::new`], with fixed hash seeds for tests and reproducible measurements.
    pub fn seeded(shard_bits: u32, seed: u64) -> Self {
        Self { hasher: RandomState::with_seeds(seed, !seed, seed.rotate_left(17), 0x6c61_7264), shard_bits }
    }

    /// A power of two.
    pub fn shards(&self) -> usize {
        1 << self.shard_bits
    }

    /// Number of hash slots in each shard.
    pub fn slots_per_shard(&self) -> usize {
        SLOT_COUNT >> self.shard_bits
    }

    /// All slots of a shard, ascending.
    pub fn local_slots(&self) -> impl Iterator<Item = LocalSlot> + Clone + use<> {
        (0..self.slots_per_shard()).map(LocalSlot::from_index)
    }

    /// Computes slot, shard and hash of a key.
    #[inline]
    pub fn key<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        let slot = slot_of(bytes);
        let hashed = KeyHash { slot: self.slot_in_shard(slot), hash: self.hash(bytes) };
        Key { bytes, slot, shard: self.shard_of(slot), hashed }
    }

    /// The shard of a slot. Neighbouring slots lie in different shards, so a node with a contiguous range uses all
    /// shards.
    #[inline]
    pub fn shard_of(&self, slot: Slot) -> usize {
        slot.number() as usize & (self.shards() - 1)
    }

    /// The shards of some slots, as bits.
    pub fn shards_of(&self, slots: impl Iterator<Item = Slot>) -> u64 {
        slots.fold(0, |shards, slot| shards | 1 << self.shard_of(slot))
    }

    /// The slot's number within its shard.
    #[inline]
    pub fn slot_in_shard(&self, slot: Slot) -> LocalSlot {
        LocalSlot::from_index(usize::from(slot.number()) >> self.shard_bits)
    }

    /// The slot with a number within a shard: the reverse of [`ShardMap::slot_in_shard`] and
    /// [`ShardMap::shard_of`]. `None` behind the last slot.
    pub fn slot_at(&self, shard: usize, slot: LocalSlot) -> Option<Slot> {
        let number = slot.index().checked_shl(self.shard_bits)? | shard;
        Slot::new(u16::try_from(number).ok()?)
    }

    /// The key's 64-bit hash.
    #[inline]
    pub fn hash(&self, bytes: &[u8]) -> u64 {
        self.hasher.hash_one(bytes)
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
}
