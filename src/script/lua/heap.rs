//! The books of an interpreter's memory: its size, its limit, and its largest block.

use std::cell::Cell;

/// Blocks from this size on are counted by their size class.
const LARGE_BLOCK_BYTES: usize = 32 << 10;
/// One operation allocates at most this many times the largest block, beside the bytes that it is
/// asked for. The worst case is a table whose array moves into its hash part, which takes ten.
const GROWTH_MAX: usize = 16;
/// A table with a larger block may reach 2^26 entries, at which Lua raises an error.
const SURE_BLOCK_MAX_BYTES: usize = 256 << 20;

pub(crate) struct Heap {
    used_bytes: Cell<usize>,
    limit_bytes: Cell<usize>,
    /// Up to this size of the heap, no operation fails.
    sure_bytes: Cell<usize>,
    /// The number of large blocks, by the logarithm of their size.
    large_blocks: [Cell<u32>; usize::BITS as usize],
    block_max_bytes: Cell<usize>,
}

impl Heap {
    /// An empty heap without a limit.
    pub(crate) fn new() -> Self {
        Self {
            used_bytes: Cell::new(0),
            limit_bytes: Cell::new(usize::MAX),
            sure_bytes: Cell::new(0),
            large_blocks: [const { Cell::new(0) }; _],
            block_max_bytes: Cell::new(LARGE_BLOCK_BYTES),
        }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes.get()
    }

    pub(crate) fn limit_bytes(&self) -> usize {
        self.limit_bytes.get()
    }

    /// The bytes that the limit leaves.
    pub(crate) fn room_bytes(&self) -> usize {
        self.limit_bytes().saturating_sub(self.used_bytes())
    }

    /// No block is larger than this.
    pub(crate) fn block_max_bytes(&self) -> usize {
        self.block_max_bytes.get()
    }

    pub(crate) fn set_limit(&self, limit_bytes: usize) {
        self.limit_bytes.set(limit_bytes);
        self.sure_bytes.set(match self.block_max_bytes() {
            bytes @ ..=SURE_BLOCK_MAX_BYTES => limit_bytes.saturating_sub(bytes * GROWTH_MAX),
            _ => 0,
        });
    }

    /// Runs `work` while a buffer outside of the heap takes its part of the limit.
    pub(crate) fn with_buffer_counted<R>(
        &self,
        buffer_bytes: usize,
        work: impl FnOnce() -> R,
    ) -> R {
        let limit_bytes = self.limit_bytes();
        self.set_limit(limit_bytes.saturating_sub(buffer_bytes));
        let outcome = work();
        self.set_limit(limit_bytes);
        outcome
    }

    /// Whether one operation of the C API, for a new value of this size, cannot fail.
    #[inline]
    pub(crate) fn surely_has_room(&self, bytes: usize) -> bool {
        self.used_bytes().saturating_add(bytes) < self.sure_bytes.get()
    }

    /// Books a block's change of size, unless it would grow beyond the limit.
    #[inline]
    pub(super) fn try_resize(&self, old_bytes: usize, new_bytes: usize) -> bool {
        let used_bytes = (self.used_bytes() - old_bytes).saturating_add(new_bytes);
        if new_bytes > old_bytes && used_bytes > self.limit_bytes() {
            return false;
        }
        self.used_bytes.set(used_bytes);
        true
    }

    /// Whether a change of size needs [`Self::count_large_block`].
    #[inline]
    pub(super) fn is_large(old_bytes: usize, new_bytes: usize) -> bool {
        old_bytes.max(new_bytes) >= LARGE_BLOCK_BYTES
    }

    pub(super) fn count_large_block(&self, old_bytes: usize, new_bytes: usize) {
        if old_bytes >= LARGE_BLOCK_BYTES {
            self.large_blocks[old_bytes.ilog2() as usize].update(|count| count - 1);
        }
        if new_bytes >= LARGE_BLOCK_BYTES {
            self.large_blocks[new_bytes.ilog2() as usize].update(|count| count + 1);
        }

        let class = self.large_blocks.iter().rposition(|count| count.get() > 0);
        self.block_max_bytes
            .set(class.map_or(LARGE_BLOCK_BYTES, |class| 2 << class));
        self.set_limit(self.limit_bytes());
    }
}
