//! The RDB versions that Larder writes. They differ only in hashes with field TTLs, for which Redis
//! and Valkey each have an encoding that the other refuses.

use crate::item::HEADER_BYTES;
use larder_store::value::rdb::Dialect;

/// An RDB version, named after the first release that reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RdbVersion {
    /// Version 10, which has no field TTLs. Each Valkey reads it, too.
    Redis70,
    /// Version 12.
    Redis74,
    /// Version 80.
    Valkey9,
}

impl RdbVersion {
    /// The first bytes of a file.
    pub fn header(self) -> &'static [u8; HEADER_BYTES] {
        match self {
            Self::Redis70 => b"REDIS0010",
            Self::Redis74 => b"REDIS0012",
            Self::Valkey9 => b"VALKEY080",
        }
    }

    /// The encoding of values.
    pub fn dialect(self) -> Dialect {
        if self == Self::Valkey9 {
            Dialect::Valkey
        } else {
            Dialect::Redis
        }
    }

    /// Whether it can hold a hash with field TTLs.
    pub fn has_field_ttls(self) -> bool {
        self != Self::Redis70
    }

    /// The servers that read it, for users.
    pub fn readers(self) -> &'static str {
        match self {
            Self::Redis70 => "Redis 7.0 and later, and Valkey",
            Self::Redis74 => "Redis 7.4 and later",
            Self::Valkey9 => "Valkey 9 and later",
        }
    }
}
