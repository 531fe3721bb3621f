//! The number of a slot within its shard.

/// A slot's number within its shard. A shard's tables are indexed by it, and only `ShardMap`
/// converts it from and to a `Slot`. As the end of a range or the position of a scan, it may lie
/// behind the shard's last slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LocalSlot(u32);

impl LocalSlot {
    /// The first slot of every shard.
    pub const FIRST: Self = Self(0);

    /// The slot at an index of a table that has an element for each slot of a shard.
    #[inline]
    pub const fn from_index(index: usize) -> Self {
        Self(index as u32)
    }

    /// The slot's index in such a table.
    #[inline]
    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// The following slot of the same shard.
    #[inline]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Reads the result of [`LocalSlot::to_le_bytes`].
    #[inline]
    pub(super) const fn from_le_bytes(bytes: [u8; 2]) -> Self {
        Self(u16::from_le_bytes(bytes) as u32)
    }

    /// The slot as buckets and the changesets of the replication log store it.
    #[inline]
    pub(super) const fn to_le_bytes(self) -> [u8; 2] {
        (self.0 as u16).to_le_bytes()
    }
}
