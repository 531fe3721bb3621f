//! Versions of the slot table. They also date what a change has made, such as an epoch or a join.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::generation::Generation;

/// Version of a slot table: counts its changes. It continues after a recovery, with a jump.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TableVersion(pub u64);

impl TableVersion {
    /// Before the bootstrap. No change makes it, so it also stands for "never".
    pub const NONE: Self = Self(0);
    /// Made by the bootstrap.
    pub const FIRST: Self = Self(1);
    /// Later than that of any table.
    pub const MAX: Self = Self(u64::MAX);

    /// The version that the next change makes.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for TableVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for TableVersion {
    /// Shows the bare number, as the frozen sample of the gossip metadata has it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// Version of a slot table across recoveries. Later tables compare greater.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct FullVersion {
    pub generation: Generation,
    pub version: TableVersion,
}
