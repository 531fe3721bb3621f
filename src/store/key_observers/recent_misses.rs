//! The keys that were missed lately, to recognize a stampede: several clients miss one key, and all
//! fill it.
//!
//! Misses alone are no stampede, because clients may ask for a key that does not exist at all. So a
//! write that finds its key already filled takes the repeated misses.

/// Keys that a database of a shard remembers. A key of a stampede is missed often, so it soon gets
/// a place.
const KEYS: usize = 128;
/// Longest time from the first miss to the fills.
const LOAD_MAX_MS: u32 = 5_000;

#[derive(Clone, Copy, Debug, Default)]
struct MissedKey {
    /// The high half of the key's hash.
    tag: u32,
    /// The low half of the Unix time of the first miss.
    since_ms: u32,
    /// Misses after the first.
    repeats: u32,
}

impl MissedKey {
    #[inline]
    fn is_recent(&self, now_ms: u64) -> bool {
        // The time of another thread may be slightly behind.
        ((now_ms as u32).wrapping_sub(self.since_ms))
            .cast_signed()
            .unsigned_abs()
            <= LOAD_MAX_MS
    }
}

/// A table of fixed size, in which a key's hash selects one place.
#[derive(Debug)]
pub struct RecentMisses {
    keys: [MissedKey; KEYS],
}

impl Default for RecentMisses {
    fn default() -> Self {
        Self {
            keys: [MissedKey::default(); KEYS],
        }
    }
}

impl RecentMisses {
    /// Notes a miss of the key with this hash. It displaces no key with repeated misses.
    #[inline]
    pub fn note(&mut self, hash: u64, now_ms: u64) {
        let missed = &mut self.keys[hash as usize % KEYS];
        let tag = (hash >> 32) as u32;
        if missed.tag != tag && missed.repeats == 0 || !missed.is_recent(now_ms) {
            *missed = MissedKey {
                tag,
                since_ms: now_ms as u32,
                repeats: 0,
            };
        } else if missed.tag == tag {
            missed.repeats = missed.repeats.saturating_add(1);
        }
    }

    /// Takes up to `writes` repeated misses of a key that is filled again. Returns whether it had
    /// any.
    pub fn take_repeats(&mut self, hash: u64, writes: u64, now_ms: u64) -> bool {
        let missed = &mut self.keys[hash as usize % KEYS];
        let has_repeats =
            missed.tag == (hash >> 32) as u32 && missed.repeats > 0 && missed.is_recent(now_ms);
        if has_repeats {
            missed.repeats = u64::from(missed.repeats).saturating_sub(writes) as u32;
        }
        has_repeats
    }
}

#[cfg(test)]
mod tests {
    use super::{LOAD_MAX_MS, RecentMisses};

    const NOW_MS: u64 = 1_800_000_000_000;
    const HOT: u64 = 7 << 32;

    #[test]
    fn each_miss_after_the_first_is_taken_once_while_it_is_recent() {
        let mut misses = RecentMisses::default();
        misses.note(HOT, NOW_MS);
        assert!(!misses.take_repeats(HOT, 1, NOW_MS));
        misses.note(HOT, NOW_MS + 1);
        misses.note(HOT, NOW_MS - 1);
        // This key has the same place.
        misses.note(8 << 32, NOW_MS);
        assert!(!misses.take_repeats(8 << 32, 1, NOW_MS));
        assert!(!misses.take_repeats(HOT, 1, NOW_MS + u64::from(LOAD_MAX_MS) + 1));
        assert_eq!(
            [(); 3].map(|()| misses.take_repeats(HOT, 1, NOW_MS + 50)),
            [true, true, false]
        );
    }
}
