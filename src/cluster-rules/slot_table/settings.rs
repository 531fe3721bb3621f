//! Settings that all nodes share: values by kind and name, which Raft replicates and stores with
//! the slot table.
//!
//! A change is a compare-and-set on the version of its kind. The table does not interpret kinds or
//! values, so a new kind needs no new format.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{ChangeError, SlotTable, TableVersion};

/// Names and values of all kinds. A new node receives them with its first table, in one message.
/// The commands divide this room among the kinds.
pub const SETTINGS_MAX_BYTES: usize = 640 * 1024;

/// The settings of one kind, such as the ACL users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgreedSettings {
    /// Version of the table that has changed them last.
    pub version: TableVersion,
    /// Values by name. All versions of the table share them.
    pub entries: BTreeMap<String, Arc<[u8]>>,
}

impl AgreedSettings {
    /// Size of the names and values.
    pub fn bytes(&self) -> usize {
        self.entries
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum()
    }
}

/// A compare-and-set update of some settings of one kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingChanges {
    pub kind: String,
    /// `None` removes the entry. Without entries, the change only checks the version.
    pub entries: Vec<(String, Option<Arc<[u8]>>)>,
    /// Version of the settings from which these values were derived.
    pub known: TableVersion,
}

impl SlotTable {
    /// The settings of a kind; empty and of version 0 if they were never changed.
    pub fn settings_of(&self, kind: &str) -> &AgreedSettings {
        static NONE: AgreedSettings = AgreedSettings {
            version: TableVersion::NONE,
            entries: BTreeMap::new(),
        };
        self.settings.get(kind).map_or(&NONE, Arc::as_ref)
    }

    /// The settings of a kind after a change, without a check of its version.
    pub fn changed_settings(&self, changes: &SettingChanges) -> AgreedSettings {
        let mut changed = self.settings_of(&changes.kind).clone();
        for (name, value) in &changes.entries {
            match value {
                Some(value) => changed.entries.insert(name.clone(), Arc::clone(value)),
                None => changed.entries.remove(name),
            };
        }
        changed
    }

    /// Executes [`SetSettings`](super::TableChange::SetSettings).
    pub(super) fn set_settings(&mut self, changes: &SettingChanges) -> Result<(), ChangeError> {
        let present = self.settings_of(&changes.kind);
        let changed = self.changed_settings(changes);
        // A proposal is repeated if its outcome is unknown.
        let is_repeated = changed == *present && !changes.entries.is_empty();
        if changes.known != present.version && !is_repeated {
            return Err(ChangeError::Outdated);
        }
        if changed == *present {
            return Err(ChangeError::NoChange);
        }
        // This comes last, because an outdated change may fit once it is derived again.
        let others = self
            .settings
            .iter()
            .filter(|(kind, _)| **kind != changes.kind);
        if changed.bytes() + others.map(|(_, other)| other.bytes()).sum::<usize>()
            > SETTINGS_MAX_BYTES
        {
            return Err(ChangeError::SettingsTooLarge);
        }
        let changed = AgreedSettings {
            version: self.version.next(),
            ..changed
        };
        self.settings
            .insert(changes.kind.clone(), Arc::new(changed));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{ChangeError, SETTINGS_MAX_BYTES, SettingChanges};
    use crate::slot_table::examples::table_of;
    use crate::slot_table::{TableChange, TableVersion};

    fn set(kind: &str, text: Option<&str>, known: TableVersion) -> TableChange {
        let entries = vec![("ann".to_owned(), text.map(|text| text.as_bytes().into()))];
        TableChange::SetSettings(SettingChanges {
            kind: kind.to_owned(),
            entries,
            known,
        })
    }

    #[test]
    fn a_change_needs_the_latest_version_and_room() {
        let mut table = table_of(1);
        let version = table
            .apply(&set("users", Some("on"), TableVersion::NONE))
            .expect("the first change");
        assert_eq!(
            table.apply(&set("users", Some("on"), TableVersion::NONE)),
            Err(ChangeError::NoChange)
        );
        assert_eq!(
            table.apply(&set("users", Some("off"), TableVersion::NONE)),
            Err(ChangeError::Outdated)
        );
        let large = "x".repeat(SETTINGS_MAX_BYTES);
        assert_eq!(
            table.apply(&set("users", Some(&large), version)),
            Err(ChangeError::SettingsTooLarge)
        );
        assert_eq!(
            table.apply(&set("users", Some(&large), TableVersion::NONE)),
            Err(ChangeError::Outdated)
        );
        let users = table.settings_of("users");
        assert_eq!(
            (users.version, &*users.entries["ann"]),
            (version, &b"on"[..])
        );
    }

    #[test]
    fn kinds_have_their_own_versions_and_share_the_room() {
        let mut table = table_of(1);
        let half = "x".repeat(SETTINGS_MAX_BYTES / 2);
        let users = table
            .apply(&set("users", Some(&half), TableVersion::NONE))
            .expect("room");
        assert_eq!(
            table.apply(&set("later", Some(&half), TableVersion::NONE)),
            Err(ChangeError::SettingsTooLarge)
        );
        let later = table
            .apply(&set("later", Some("on"), TableVersion::NONE))
            .expect("a kind that was never changed");
        table
            .apply(&set("users", None, users))
            .expect("no later change of this kind");
        assert!(table.settings_of("users").entries.is_empty());
        assert_eq!(
            table.apply(&set("users", Some("on"), TableVersion::NONE)),
            Err(ChangeError::Outdated)
        );
        table
            .apply(&set("later", Some(&half), later))
            .expect("room after the removal");
    }
}
