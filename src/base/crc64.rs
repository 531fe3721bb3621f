//! CRC-64 of a DUMP payload, which RESTORE verifies.

use crc::{CRC_64_REDIS, Crc, Table};

static REDIS: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Computes the checksum that Redis appends to a DUMP payload.
pub fn crc64(bytes: &[u8]) -> u64 {
    REDIS.checksum(bytes)
}

/// Continues the checksum `sum` of earlier bytes. The checksum of no bytes is 0.
pub fn continue_crc64(sum: u64, bytes: &[u8]) -> u64 {
    // The algorithm is reflected, and the crate reflects the initial value once more.
    let mut digest = REDIS.digest_with_initial(sum.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::crc64;

    #[test]
    fn the_checksum_matches_redis() {
        assert_eq!(crc64(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(crc64(b""), 0);
    }
}
