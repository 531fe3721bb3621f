//! The place in the small queue for an entry that becomes evictable long after its write, as a copy
//! does at a failover.
//!
//! At the end of the queue, such entries would outlive all of the node's own keys, however old they
//! are. Their slots would also grow at the cost of the others, and no longer fit when they move
//! back. So they are placed by their age. A queue has no times, but the rank of an age in a sample
//! tells the part of the queue that is older.

use smallvec::SmallVec;

use crate::entry::{self, Queue};
use crate::memory::arena::Arena;
use larder_base::rng::Rng;

/// Entries that are drawn for a sample.
const DRAWN: usize = 128;

/// The access clocks of random entries that have not been read.
pub(super) struct AgeSample {
    clocks: SmallVec<[u16; DRAWN]>,
    rng: Rng,
}

impl AgeSample {
    pub(super) fn draw(arena: &Arena, mut rng: Rng) -> Self {
        let cells = (0..DRAWN)
            .filter_map(|_| arena.sample(&mut rng))
            .map(|handle| arena.cell(handle));
        let unread =
            cells.filter(|cell| entry::frequency(cell) == 0 && entry::queue(cell) != Queue::Main);
        Self {
            clocks: unread.map(entry::access_clock).collect(),
            rng,
        }
    }

    /// Estimates how many of the `queued` entries are older than one with this clock. Among those
    /// of its second, the place is random.
    pub(super) fn position(&mut self, clock: u16, queued: usize) -> usize {
        // The clock wraps, so the sign of the difference gives the order.
        let older = self
            .clocks
            .iter()
            .filter(|&&other| clock.wrapping_sub(other).cast_signed() > 0)
            .count();
        let equal = self.clocks.iter().filter(|&&other| other == clock).count();
        let offset = self.rng.below(((equal + 1) * queued) as u64) as usize;
        (older * queued + offset) / (self.clocks.len() + 1)
    }
}
