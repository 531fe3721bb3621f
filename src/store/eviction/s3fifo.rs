//! The decisions of S3-FIFO (Yang et al., SOSP 2023), which is the algorithm of the LFU policies.
//!
//! A new key joins the small queue, which has a tenth of the memory. It moves to the main queue if
//! it is accessed twice before it becomes the head. Otherwise it is evicted, and leaves a ghost. A
//! key that returns while it has a ghost joins the main queue at once. There, each access buys
//! another turn, up to three.
//!
//! The simulations of [`curve`](crate::hit_ratio_curve) have other queues, and make the same
//! decisions.

use super::ghost::GhostQueue;
use crate::entry::Queue;

/// The small queue has the bytes of both queues divided by this.
const SMALL_DIVISOR: usize = 10;
/// Accesses with which an entry moves from the small to the main queue.
const PROMOTING_FREQUENCY: u8 = 2;

/// The queue whose head is examined next.
#[inline]
pub(crate) fn next_queue(small_bytes: usize, main_bytes: usize) -> Queue {
    if small_bytes * SMALL_DIVISOR >= small_bytes + main_bytes {
        Queue::Small
    } else {
        Queue::Main
    }
}

/// The frequency with which the head of a queue moves to the end of the main queue; `None` if it is
/// evicted.
#[inline]
pub(crate) fn kept_frequency(queue: Queue, frequency: u8) -> Option<u8> {
    if queue == Queue::Small {
        (frequency >= PROMOTING_FREQUENCY).then_some(0)
    } else {
        frequency.checked_sub(1)
    }
}

/// The queue of a new key with this hash.
#[inline]
pub(crate) fn first_queue(ghosts: &mut GhostQueue, hash: u64) -> Queue {
    if ghosts.take(hash) {
        Queue::Main
    } else {
        Queue::Small
    }
}

/// Records an eviction from a queue. `entries` is the number that is left in both.
#[inline]
pub(crate) fn remember_evicted(ghosts: &mut GhostQueue, queue: Queue, hash: u64, entries: usize) {
    if queue == Queue::Small {
        ghosts.resize(entries - entries / SMALL_DIVISOR);
        ghosts.insert(hash);
    }
}
