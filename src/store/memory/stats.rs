//! Memory and removal statistics of a database. Every figure is a sum of counters; nothing iterates
//! over entries.

/// Removals since a database was created, for INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RemovalStats {
    pub expired: u64,
    pub evicted: u64,
    /// Hash fields removed by their own expiration.
    pub expired_fields: u64,
}

/// Memory usage of a database in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemoryUsage {
    /// Resident memory, including free cells.
    pub bytes: i64,
    /// Free cells, which new entries use before memory grows.
    pub reusable: i64,
}

impl std::ops::Add for RemovalStats {
    type Output = Self;
    fn add(self, other: Self) -> Self {
        Self {
            expired: self.expired + other.expired,
            evicted: self.evicted + other.evicted,
            expired_fields: self.expired_fields + other.expired_fields,
        }
    }
}

impl std::ops::Sub for RemovalStats {
    type Output = Self;
    /// Removals since `other`.
    fn sub(self, other: Self) -> Self {
        Self {
            expired: self.expired.saturating_sub(other.expired),
            evicted: self.evicted.saturating_sub(other.evicted),
            expired_fields: self.expired_fields.saturating_sub(other.expired_fields),
        }
    }
}

impl std::ops::Add for MemoryUsage {
    type Output = Self;
    fn add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes + other.bytes,
            reusable: self.reusable + other.reusable,
        }
    }
}

impl std::ops::Sub for MemoryUsage {
    type Output = Self;
    fn sub(self, other: Self) -> Self {
        Self {
            bytes: self.bytes - other.bytes,
            reusable: self.reusable - other.reusable,
        }
    }
}
