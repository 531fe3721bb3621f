//! Digests of values and databases, for DEBUG DIGEST and DIGEST-VALUE.
//!
//! Equal contents have equal digests, whatever their encoding. They differ from Redis's digests.

use larder_store::db::{Db, Found};
use larder_store::entry_table::ValueBuffer;
use larder_store::value::digest::{of_bytes, of_value};

/// A digest, of which 160 bits are shown.
pub(crate) type ValueDigest = [u64; 3];

/// Returns the digest of an entry: database number, name, value, and whether it expires.
pub(crate) fn of_entry(
    db: &Db,
    found: Found,
    number: usize,
    name: &[u8],
    now_ms: u64,
) -> ValueDigest {
    let flags = [number as u8, u8::from(db.expires_at_ms(found).is_some())];
    let mut buffer = ValueBuffer::default();
    let Some(value) = db.plain_value(found, &mut buffer) else {
        return ValueDigest::default();
    };
    [1, 2, 3].map(|seed| {
        let value = of_value(value, seed, now_ms);
        of_bytes(seed, of_bytes(seed, value, name), &flags)
    })
}

/// Formats a digest as 40 hexadecimal digits.
pub(crate) fn hex(digest: ValueDigest) -> String {
    format!(
        "{:016x}{:016x}{:08x}",
        digest[0], digest[1], digest[2] as u32
    )
}

/// Combines two digests, independently of their order.
pub(crate) fn add(sum: &mut ValueDigest, digest: ValueDigest) {
    for (sum, part) in sum.iter_mut().zip(digest) {
        *sum ^= part;
    }
}
