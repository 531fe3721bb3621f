//! Hash slots of Redis Cluster: CRC16 (XMODEM) of a key's hash tag, modulo 16384. Shards, slot
//! ownership and multi-key commands depend on this rule, so it must equal Redis's exactly.
//!
//! In a cluster, only the [`SpreadDatabase`] has hash slots. Each other database is *whole*: it is
//! one *database slot*, and so lives on one node.

use std::fmt;

use crc::{CRC_16_XMODEM, Crc, Table};
use serde::{Deserialize, Serialize};

use crate::limits::DATABASES_MAX;

/// Number of hash slots; fixed by the cluster protocol.
pub const SLOT_COUNT: usize = 16_384;

/// Number of all slots: the hash slots, and behind them those of the whole databases.
pub const ALL_SLOTS_COUNT: usize = SLOT_COUNT + DATABASES_MAX - 1;

const _: () = assert!(
    ALL_SLOTS_COUNT < u16::MAX as usize,
    "all formats have 16 bits for a slot"
);

/// A hash slot or a database slot, always below [`ALL_SLOTS_COUNT`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(u16);

impl Slot {
    /// The hash slot 0.
    pub const FIRST: Self = Self(0);

    /// The slot with this number; `None` from [`ALL_SLOTS_COUNT`] on.
    pub const fn new(number: u16) -> Option<Self> {
        if (number as usize) < ALL_SLOTS_COUNT {
            Some(Self(number))
        } else {
            None
        }
    }

    /// The slot's number: `0..16384` for a hash slot, and a higher one for a database slot.
    pub const fn number(self) -> u16 {
        self.0
    }

    /// Whether the slot is a part of the spread database.
    pub const fn is_hash_slot(self) -> bool {
        (self.0 as usize) < SLOT_COUNT
    }
}

/// The one database of a cluster that is spread over the hash slots: `cluster-spread-database`.
///
/// A database has the same number in requests, in the store and in files. Only its slots depend on
/// this value, and only these methods convert between the two.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpreadDatabase(u8);

impl SpreadDatabase {
    /// The database with this number; `None` from [`DATABASES_MAX`] on.
    pub fn new(db: u64) -> Option<Self> {
        (db < DATABASES_MAX as u64).then_some(Self(db as u8))
    }

    /// The number of the database.
    #[inline]
    pub fn number(self) -> usize {
        usize::from(self.0)
    }

    /// The slot of a whole database; `None` for the spread one, and for an invalid number.
    pub fn slot_of_database(self, db: usize) -> Option<Slot> {
        let place = self.swap(db);
        (1..DATABASES_MAX)
            .contains(&place)
            .then(|| Slot((SLOT_COUNT - 1 + place) as u16))
    }

    /// The database that has the keys of a slot.
    pub fn database_of(self, slot: Slot) -> usize {
        self.swap(usize::from(slot.0).saturating_sub(SLOT_COUNT - 1))
    }

    /// The slot of a key of the database `db`.
    pub fn slot_in(self, db: usize, key: &[u8]) -> Slot {
        self.slot_of_database(db).unwrap_or_else(|| slot_of(key))
    }

    /// Converts between a database and its place in the order of the slots. The spread database
    /// comes first, and database 0 takes the place that it leaves.
    fn swap(self, number: usize) -> usize {
        match number {
            0 => self.number(),
            _ if number == self.number() => 0,
            _ => number,
        }
    }
}

impl fmt::Display for SpreadDatabase {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// The part of `key` that is hashed: the bytes between the first `{` and the next `}`, or the whole
/// key if there are none.
fn hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = memchr::memchr(b'{', key) else {
        return key;
    };
    match memchr::memchr(b'}', &key[open + 1..]) {
        Some(length) if length > 0 => &key[open + 1..open + 1 + length],
        _ => key,
    }
}

/// Whether eight bytes contain a `{`. Calling `memchr` takes twice as long as the checksum of a
/// short key.
#[inline(always)]
fn has_brace(word: &[u8; 8]) -> bool {
    const ONES: u64 = u64::MAX / 255;
    const HIGHS: u64 = ONES << 7;
    const BRACES: u64 = ONES * b'{' as u64;
    let equal_is_zero = u64::from_le_bytes(*word) ^ BRACES;
    equal_is_zero.wrapping_sub(ONES) & !equal_is_zero & HIGHS != 0
}

/// The hash slot of `key`. In a cluster, this is its slot only in the spread database.
#[inline(always)]
pub fn slot_of(key: &[u8]) -> Slot {
    let crc = crc16::<true>(key).unwrap_or_else(|| crc16_of_tag(key));
    Slot(crc & (SLOT_COUNT as u16 - 1))
}

#[inline(never)]
fn crc16_of_tag(key: &[u8]) -> u16 {
    crc16::<false>(hash_tag(key)).unwrap_or_default()
}

/// CRC16/XMODEM (polynomial 0x1021, initial value 0), eight bytes a step. The crate `crc` needs 60
/// to 85 % more instructions for keys of 8 to 15 bytes. With `STOPS_AT_BRACE` it is `None` for
/// bytes with a `{`, so that a key without a hash tag is read only once.
#[inline(always)]
fn crc16<const STOPS_AT_BRACE: bool>(bytes: &[u8]) -> Option<u16> {
    let mut crc = 0;
    let (words, mut rest) = bytes.as_chunks::<8>();
    for word in words {
        if STOPS_AT_BRACE && has_brace(word) {
            return None;
        }
        crc = crc_step(crc, word);
    }
    if let Some((four, after)) = rest.split_first_chunk::<4>() {
        if STOPS_AT_BRACE && has_brace(&u64::from(u32::from_le_bytes(*four)).to_le_bytes()) {
            return None;
        }
        crc = crc_step(crc, four);
        rest = after;
    }
    for &byte in rest {
        if STOPS_AT_BRACE && byte == b'{' {
            return None;
        }
        crc = (crc << 8) ^ TABLES[0][((crc >> 8) as u8 ^ byte) as usize];
    }
    Some(crc)
}

/// Continues a CRC with two to eight bytes.
#[inline(always)]
fn crc_step<const BYTES: usize>(crc: u16, bytes: &[u8; BYTES]) -> u16 {
    let [high, low] = crc.to_be_bytes();
    let mut next = TABLES[BYTES - 1][usize::from(bytes[0] ^ high)]
        ^ TABLES[BYTES - 2][usize::from(bytes[1] ^ low)];
    for at in 2..BYTES {
        next ^= TABLES[BYTES - 1 - at][usize::from(bytes[at])];
    }
    next
}

/// `TABLES[n][b]` is the CRC of byte `b` followed by `n` zero bytes.
static TABLES: [[u16; 256]; 8] = *Crc::<u16, Table<16>>::new(&CRC_16_XMODEM)
    .table()
    .first_chunk()
    .expect("there are sixteen tables");

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{DATABASES_MAX, SpreadDatabase, crc16, hash_tag, slot_of};

    #[test]
    fn no_two_databases_share_a_slot() {
        for spread in (0..).map_while(SpreadDatabase::new) {
            let mut slots = BTreeSet::new();
            for db in 0..DATABASES_MAX {
                let slot = spread.slot_in(db, b"key");
                assert_eq!(spread.database_of(slot), db);
                assert_eq!(slot.is_hash_slot(), db == spread.number());
                assert!(slots.insert(slot));
            }
            assert_eq!(spread.slot_of_database(DATABASES_MAX), None);
        }
    }

    #[test]
    fn crc_matches_the_published_check_value() {
        assert_eq!(crc16::<false>(b"123456789"), Some(0x31C3));
    }

    #[test]
    fn slots_match_an_independent_implementation() {
        for key in [
            "",
            "a",
            "foo",
            "{user1000}.following",
            "foo{}{bar}",
            "foo{{bar}}zap",
            "foo{bar}{zap}",
            "key:000000000042",
            "1234567{89}",
            "12345678{9}0123456789",
            "12345678901234567890123{}",
        ] {
            assert_eq!(
                slot_of(key.as_bytes()).number(),
                redis_protocol::redis_keyslot(key.as_bytes()),
                "{key}"
            );
        }
    }

    #[test]
    fn an_empty_hash_tag_is_ignored() {
        assert_eq!(hash_tag(b"foo{}{bar}"), b"foo{}{bar}");
        assert_eq!(hash_tag(b"foo{bar}{zap}"), b"bar");
        assert_eq!(hash_tag(b"foo{bar"), b"foo{bar");
    }
}
