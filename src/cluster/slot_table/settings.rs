//! Settings that all nodes share: texts by name, which Raft replicates and stores with the slot table.
//!
//! Each kind of setting is one field of the table with one [`TableChange`](super::TableChange). A change is a
//! compare-and-set on the version of its kind.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ChangeError;

/// Names and texts of one kind. Each version of the table carries them to each node.
pub const SETTINGS_MAX_BYTES: usize = 64 * 1024;

/// One group of replicated settings, such as the ACL users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgreedSettings {
    /// Version of the table that has changed them last.
    pub version: u64,
    /// Texts by name.
    pub entries: BTreeMap<String, String>,
}

/// A compare-and-set update of some entries in one group of settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingChanges {
    /// `None` removes the entry.
    pub entries: Vec<(String, Option<String>)>,
    /// Version of the settings from which these texts were derived.
    pub known: u64,
}

impl AgreedSettings {
    /// Applies changes as part of the table's `version`.
    pub(super) fn apply(&mut self, changes: &SettingChanges, version: u64) -> Result<(), ChangeError> {
        let mut entries = self.entries.clone();
        for (name, text) in &changes.entries {
            match text {
                Some(text) => entries.insert(name.clone(), text.clone()),
                None => entries.remove(name),
            };
        }
        // A proposal is repeated if its outcome is unknown.
        if entries == self.entries && !changes.entries.is_empty() {
            return Err(ChangeError::NoChange);
        }
        if changes.known != self.version {
            return Err(ChangeError::Outdated);
        }
        if changes.entries.is_empty() {
            return Err(ChangeError::NoChange);
        }
        if entries.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>() > SETTINGS_MAX_BYTES {
            return Err(ChangeError::SettingsTooLarge);
        }
        *self = Self { version, entries };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{AgreedSettings, ChangeError, SETTINGS_MAX_BYTES, SettingChanges};

    #[test]
    fn a_change_needs_the_latest_version_and_room() {
        let set = |text: &str, known| SettingChanges {
            entries: vec![("ann".to_owned(), Some(text.to_owned()))],
            known,
        };
        let mut settings = AgreedSettings::default();
        assert_eq!(settings.apply(&set("on", 0), 5), Ok(()));
        assert_eq!(settings.apply(&set("on", 0), 6), Err(ChangeError::NoChange));
        assert_eq!(settings.apply(&set("off", 0), 6), Err(ChangeError::Outdated));
        assert_eq!(
            settings.apply(&set(&"x".repeat(SETTINGS_MAX_BYTES), 5), 6),
            Err(ChangeError::SettingsTooLarge)
        );
        assert_eq!((settings.version, settings.entries["ann"].as_str()), (5, "on"));
    }
}
