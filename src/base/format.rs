//! Format levels: the versions of all that nodes send to each other and keep in their directories.
//!
//! Each release has a level, and also reads the level before it. A cluster writes the highest level
//! that all its members read, so a release runs beside the previous one. Until the last node is
//! upgraded, each can go back.
//!
//! # Changing a format
//!
//! `tests/persistence/formats` keeps samples of each level. Its tests fail if a sample reads
//! differently, or if the program writes other bytes or a further variant.
//!
//! **While no release tag has the samples of [`RELEASE_LEVEL`], that level may change.** Change the
//! type, keep no old form of that level, and regenerate its samples as the failing test says.
//!
//! **A release tag freezes the level.** A test compares its samples with those of the last tag. To
//! change a format then:
//!
//! 1. Raise [`RELEASE_LEVEL`].
//! 2. Keep reading the old form. postcard writes neither names nor defaults, so any change of a
//!    type's fields is a new form. Add a variant at the end of its enum, and leave the old variant
//!    as it is.
//! 3. Write the new form only if the slot table has the new level. Until then, the previous release
//!    must read everything. `tests/cluster/e2e/mixed_releases.rs` runs a cluster of that release
//!    and this build.
//! 4. Some formats name no level: `cluster.users`, `cluster.promise`, `cluster.id`,
//!    `cluster.losses`, `prefix.rules`, and the snapshot of a single server. Put new data beside
//!    the old form: in another file, or in an auxiliary field of the snapshot. The greeting and the
//!    handshake come before the levels are known, and never change.
//! 5. Add the samples of the new level. Delete the samples and the forms of a level when the
//!    program no longer reads it.
//!
//! The same holds for the checksums of keys, which nodes compare, and for an update of openraft or
//! chitchat that changes their messages.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The newest level of this release.
pub const RELEASE_LEVEL: u16 = 1;

/// The levels that a program reads. The text form is `1-2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormatLevels {
    pub oldest: u16,
    /// Inclusive.
    pub newest: u16,
}

impl Default for FormatLevels {
    /// The levels of this release.
    fn default() -> Self {
        Self::of_release(RELEASE_LEVEL)
    }
}

impl FormatLevels {
    /// The levels of a release with this newest level.
    pub fn of_release(newest: u16) -> Self {
        Self {
            oldest: newest.saturating_sub(1).max(1),
            newest,
        }
    }

    /// Whether the program reads this level.
    pub fn contains(self, level: u16) -> bool {
        (self.oldest..=self.newest).contains(&level)
    }

    /// Whether two programs have a level in common.
    pub fn overlaps(self, other: Self) -> bool {
        self.oldest <= other.newest && other.oldest <= self.newest
    }

    /// Checks that the program reads a level.
    ///
    /// # Errors
    /// It does not.
    pub fn check(self, level: u16) -> Result<(), UnknownLevel> {
        if self.contains(level) {
            Ok(())
        } else {
            Err(UnknownLevel { level, known: self })
        }
    }
}

impl fmt::Display for FormatLevels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.oldest, self.newest)
    }
}

impl FromStr for FormatLevels {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (oldest, newest) = text.split_once('-').unwrap_or((text, text));
        Ok(Self {
            oldest: oldest.parse()?,
            newest: newest.parse()?,
        })
    }
}

/// A file has a level that this program does not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "it has format level {level}, but this release reads levels {known}; start a release that reads level {level}"
)]
pub struct UnknownLevel {
    pub level: u16,
    pub known: FormatLevels,
}

#[cfg(test)]
mod tests {
    use super::FormatLevels;

    #[test]
    fn a_release_runs_beside_the_previous_one_and_reads_no_later_level() {
        let third = FormatLevels::of_release(3);
        assert_eq!(
            [1, 2, 3, 4].map(|level| third.contains(level)),
            [false, true, true, false]
        );
        let overlaps = [1, 2, 3, 4, 5].map(|level| third.overlaps(FormatLevels::of_release(level)));
        assert_eq!(overlaps, [false, true, true, true, false]);
        assert!(!FormatLevels::of_release(1).contains(0));
        let error = third.check(9).expect_err("a later level").to_string();
        assert!(
            error.contains("level 9") && error.contains("levels 2-3"),
            "{error}"
        );
    }

    #[test]
    fn levels_are_read_from_their_text() {
        assert_eq!("2-3".parse(), Ok(FormatLevels::of_release(3)));
        assert_eq!("1".parse(), Ok(FormatLevels::of_release(1)));
        for text in ["", "-", "1-", "1-2-3", "70000"] {
            assert!(text.parse::<FormatLevels>().is_err(), "{text}");
        }
    }
}
