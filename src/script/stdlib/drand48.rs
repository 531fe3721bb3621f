//! The random number generator of Redis's scripts: equal seeds give equal numbers on both servers.

/// A 48-bit linear congruential generator, as C's `drand48`. Each number uses the upper 31 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Drand48(u64);

const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
const MASK: u64 = (1 << 48) - 1;
/// The lower 16 bits of a seeded state.
const SEED_LOW: u64 = 0x330E;
/// The modulus that Redis applies, `REDIS_LRAND48_MAX`.
const RANGE: u64 = i32::MAX as u64;

impl Drand48 {
    /// The generator after `math.randomseed(seed)`.
    pub(crate) fn new(seed: u32) -> Self {
        Self(u64::from(seed) << 16 | SEED_LOW)
    }

    /// The next number in [0, 1).
    pub(crate) fn next_fraction(&mut self) -> f64 {
        self.0 = self.0.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & MASK;
        ((self.0 >> 17) % RANGE) as f64 / RANGE as f64
    }
}

#[cfg(test)]
mod tests {
    use super::Drand48;

    #[test]
    fn a_seed_gives_the_numbers_that_redis_gives() {
        let mut random = Drand48::new(1);
        assert_eq!(
            format!("{:.14}", random.next_fraction()),
            "0.04163034448476"
        );
        assert_eq!((random.next_fraction() * 10.0).floor() + 1.0, 5.0);
        assert_eq!((random.next_fraction() * 4.0).floor() + 5.0, 8.0);
    }
}
