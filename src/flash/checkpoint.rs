//! The checkpoint, which a snapshot keeps beside its locations, and the renumbering of these in the next run.
//!
//! Living records lie in at most two laps. The older one becomes lap 0 of the new ring, and the younger one lap 1.

use std::fmt;

use crate::disk::BLOCK_BYTES;
use crate::ring::Location;

/// The first word of the text, which names its format.
const FORMAT: &str = "ring2";

/// The state of the ring at the end of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Checkpoint {
    pub(crate) run_id: u64,
    pub(crate) hash_seed: u64,
    pub(crate) ring_bytes: u64,
    pub(crate) floor: u64,
    /// A multiple of the block size.
    pub(crate) head: u64,
}

impl Checkpoint {
    /// `None` unless the text describes a possible ring.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut words = text.strip_prefix(FORMAT)?.strip_prefix(' ')?.split(' ');
        let mut number = || words.next()?.parse::<u64>().ok();
        let parsed = Self {
            run_id: number()?,
            hash_seed: number()?,
            ring_bytes: number()?,
            floor: number()?,
            head: number()?,
        };
        let is_valid = words.next().is_none()
            && parsed.ring_bytes > 0
            && parsed.ring_bytes.is_multiple_of(BLOCK_BYTES as u64)
            && parsed.head.is_multiple_of(BLOCK_BYTES as u64)
            && parsed.head.checked_sub(parsed.floor)? <= parsed.ring_bytes;
        is_valid.then_some(parsed)
    }
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{FORMAT} {} {} {} {} {}",
            self.run_id, self.hash_seed, self.ring_bytes, self.floor, self.head
        )
    }
}

/// Translates the locations of the last run into those of this one.
#[derive(Clone, Copy, Debug)]
pub struct Rebase {
    pub(crate) old: Checkpoint,
    pub(crate) ring_bytes: u64,
    /// The start of the ring that both the old and the new file have.
    pub(crate) kept_bytes: u64,
}

impl Rebase {
    /// The same record in this run. The order of positions stays, and the result may lie below the new floor.
    /// `None`: the record is beyond a smaller file or below the old floor, or the location is invalid.
    pub fn apply(&self, old: Location) -> Option<Location> {
        if old.position < self.old.floor || !old.is_possible(self.old.ring_bytes, self.old.head) {
            return None;
        }
        let is_kept = old.position % self.old.ring_bytes + u64::from(old.length) <= self.kept_bytes;
        is_kept.then(|| Location { position: self.renumber(old.position), ..old })
    }

    /// Translates a position from the old floor to the old head. Offsets beyond the new ring become its end.
    pub(crate) fn renumber(&self, position: u64) -> u64 {
        let younger_lap = self.old.head.saturating_sub(1) / self.old.ring_bytes * self.old.ring_bytes;
        // The old positions span at most two laps of the ring. They keep their offsets in the file, and become the
        // first and the second lap of the new ring.
        match position.checked_sub(younger_lap) {
            Some(offset) => self.ring_bytes + offset.min(self.ring_bytes),
            None => (position % self.old.ring_bytes).min(self.ring_bytes),
        }
    }
}
