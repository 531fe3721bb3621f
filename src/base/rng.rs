//! The only source of random numbers. Seedable, so that a failing test can print its seed; not for
//! secrets.

/// The xorshift64* generator (Vigna, 2016).
#[derive(Clone, Debug)]
pub struct Rng {
    state: u64,
}

impl Rng {
    /// A generator whose sequence depends on `seed` alone.
    pub fn seeded(seed: u64) -> Self {
        // Xorshift never leaves state 0, so the lowest bit is set.
        let mixed = (seed ^ 0x9E37_79B9_7F4A_7C15).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        Self { state: mixed | 1 }
    }

    /// A generator seeded from the operating system's entropy, through std's hash keys.
    pub fn from_entropy() -> Self {
        use std::hash::{BuildHasher, RandomState};
        Self::seeded(RandomState::new().hash_one(0x6c61_7264_6572u64))
    }

    /// The next 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.state ^= self.state >> 12;
        self.state ^= self.state << 25;
        self.state ^= self.state >> 27;
        self.state.wrapping_mul(0x2545_F491_4F6C_DD1D)
    }

    /// A number in `0..bound`; 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.next_u64()) * u128::from(bound)) >> 64) as u64
    }

    /// The index of one of the `weights`, with a probability in proportion to it; 0 if all are 0.
    pub fn weighted_index(&mut self, weights: impl Iterator<Item = u64> + Clone) -> usize {
        let mut left = self.below(weights.clone().sum());
        for (index, weight) in weights.enumerate() {
            if left < weight {
                return index;
            }
            left -= weight;
        }
        0
    }
}

/// Fills `bytes` from the system's generator, for secrets that no seed may repeat. `None` if it
/// fails.
pub fn fill_secret(bytes: &mut [u8]) -> Option<()> {
    ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), bytes).ok()
}
