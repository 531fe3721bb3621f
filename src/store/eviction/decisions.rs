//! The decisions of [S3-FIFO](super::s3fifo), apart from its queues. The simulations of
//! [`curve`](crate::curve) have other queues, and make the same decisions.

use super::ghost::GhostQueue;
use crate::entry::Queue;

const SHARE_MIN: f64 = 0.01;
const SHARE_MAX: f64 = 0.90;
const SHARE_START: f64 = 0.10;

/// Index of the small queue in arrays with a value for each queue.
pub(crate) const SMALL: usize = 0;
/// Index of the main queue.
pub(crate) const MAIN: usize = 1;

/// The oldest entry of a queue, which eviction examines.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub is_in_small: bool,
    pub frequency: u8,
    pub bytes: usize,
}

/// The ghosts and the adaptive share of one pair of queues.
#[derive(Debug)]
pub(crate) struct Decisions {
    small_ghost: GhostQueue,
    main_ghost: GhostQueue,
    /// Target share of the small queue, in bytes.
    small_share: f64,
    /// Standard S3-FIFO for the LFU policies: the share is fixed, and new entries need a second
    /// access to stay.
    is_share_fixed: bool,
}

impl Decisions {
    /// Starts without ghosts, for standard S3-FIFO if `is_share_fixed`.
    pub(crate) fn new(is_share_fixed: bool) -> Self {
        Self {
            small_ghost: GhostQueue::default(),
            main_ghost: GhostQueue::default(),
            small_share: SHARE_START,
            is_share_fixed,
        }
    }

    /// Switches between the adaptive and the fixed share.
    pub(crate) fn set_share_fixed(&mut self, fixed: bool) {
        self.is_share_fixed = fixed;
        if fixed {
            self.small_share = SHARE_START;
        }
    }

    /// Heap memory of the ghosts in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.small_ghost.bytes() + self.main_ghost.bytes()
    }

    /// The queue of a new entry: the main queue if a ghost remembers its key, else the small one.
    /// `entries` is the number in both queues.
    #[inline]
    pub(crate) fn admit(&mut self, hash: u64, entries: usize) -> Queue {
        if self.small_ghost.take(hash) {
            self.adapt_small_share(
                self.main_ghost.entries(),
                self.small_ghost.entries(),
                1.0,
                entries,
            );
            Queue::Main
        } else if self.main_ghost.take(hash) {
            self.adapt_small_share(
                self.small_ghost.entries(),
                self.main_ghost.entries(),
                -1.0,
                entries,
            );
            Queue::Main
        } else {
            Queue::Small
        }
    }

    /// Bytes by which the small queue exceeds its target share; negative if it is below.
    #[inline]
    pub(crate) fn small_surplus_bytes(&self, queued_bytes: [usize; 2]) -> f64 {
        queued_bytes[SMALL] as f64
            - self.small_share * (queued_bytes[SMALL] + queued_bytes[MAIN]) as f64
    }

    /// Whether the next candidate comes from the small queue.
    #[inline]
    pub(crate) fn examines_small(&self, queued_bytes: [usize; 2]) -> bool {
        queued_bytes[SMALL] > 0 && self.small_surplus_bytes(queued_bytes) >= 0.0
    }

    /// The frequency with which a candidate moves to the end of the main queue; `None` if it is
    /// evicted. Entries above the mean size need more accesses to stay, and so do new entries in
    /// standard S3-FIFO.
    #[inline]
    pub(crate) fn kept_frequency(&self, candidate: Candidate, mean_bytes: usize) -> Option<u8> {
        let Candidate {
            is_in_small,
            frequency,
            bytes,
        } = candidate;
        let by_size = if bytes <= 2 * mean_bytes {
            1
        } else if bytes <= 8 * mean_bytes {
            2
        } else {
            3
        };
        let needed = if self.is_share_fixed && is_in_small {
            by_size.max(2)
        } else {
            by_size
        };
        let rest = frequency.checked_sub(needed)?;
        Some(if is_in_small { 0 } else { rest })
    }

    /// Adds an evicted key to the ghosts of its former queue. `entries` is the number left in both
    /// queues.
    #[inline]
    pub(crate) fn remember_evicted(&mut self, queue: Queue, hash: u64, entries: usize) {
        let (ghost, remembered) = match queue {
            Queue::Small => (&mut self.small_ghost, entries * 3 / 4),
            Queue::Main => (&mut self.main_ghost, entries / 4),
            Queue::None | Queue::Pinned => return,
        };
        ghost.resize(remembered);
        ghost.insert(hash);
    }

    fn adapt_small_share(&mut self, other: usize, own: usize, sign: f64, entries: usize) {
        if self.is_share_fixed {
            return;
        }
        let step = (other as f64 / own.max(1) as f64).max(1.0) / entries.max(1) as f64;
        self.small_share = (self.small_share + sign * step).clamp(SHARE_MIN, SHARE_MAX);
    }
}
