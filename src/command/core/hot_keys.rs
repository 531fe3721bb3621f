//! The keys that a worker probably reads under a [shared lock](crate::dispatch::locks::hot_reads).

use std::cell::Cell;

/// Keys that a worker remembers at most.
const HOT_KEYS_MAX: usize = 256;

/// Fingerprints of the keys whose last read by this worker changed nothing. A new one replaces the
/// one in its place.
#[derive(Debug)]
pub struct HotKeys([Cell<u32>; HOT_KEYS_MAX]);

impl Default for HotKeys {
    fn default() -> Self {
        Self([const { Cell::new(0) }; HOT_KEYS_MAX])
    }
}

impl HotKeys {
    /// Whether the key with this hash is probably hot.
    #[inline(always)]
    pub fn contains(&self, hash: u64) -> bool {
        self.place(hash).get() == hash as u32
    }

    #[inline]
    pub fn insert(&self, hash: u64) {
        self.place(hash).set(hash as u32);
    }

    pub fn remove(&self, hash: u64) {
        self.place(hash).set(0);
    }

    #[inline(always)]
    fn place(&self, hash: u64) -> &Cell<u32> {
        &self.0[(hash >> u32::BITS) as usize % HOT_KEYS_MAX]
    }
}
