//! The file and the budget of the flash tier, and the parameters that it cannot be combined with.

use std::path::{Path, PathBuf};

use crate::Config;

/// Name of the tier's file.
const FILE_NAME: &str = "larder.flash";
/// The default budget is this many times the size of the file. With one, values that were never read could not fill it.
const DAILY_FILLINGS: u64 = 2;

impl Config {
    /// The file of the flash tier; `None` without a tier.
    pub fn flash_path(&self) -> Option<PathBuf> {
        let dir = if self.flash_dir.is_empty() { &self.dir } else { &self.flash_dir };
        (self.flash_size != 0 && !dir.is_empty()).then(|| Path::new(dir).join(FILE_NAME))
    }

    /// The bytes that the flash tier may write in a day.
    pub fn flash_daily_bytes(&self) -> u64 {
        match self.flash_daily_writes {
            0 => self.flash_size.saturating_mul(DAILY_FILLINGS),
            bytes => bytes,
        }
    }

    /// The reason why this server cannot have the flash tier that it asks for, if it cannot.
    pub(super) fn flash_mistake(&self) -> Option<&'static str> {
        if self.flash_size == 0 {
            None
        } else if self.is_clustered() {
            Some("flash-size: a cluster node cannot have a flash tier; remove it, or run a single server")
        } else {
            self.flash_path().is_none().then_some("flash-size: requires dir or flash-dir, for its file")
        }
    }
}
