//! The ACL users that all nodes share. The table keeps their rules as text, with hashes in place of passwords.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ChangeError;

/// Names and rules of all users. Each version of the table carries them to each node.
pub const USERS_MAX_BYTES: usize = 64 * 1024;

/// The users of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgreedUsers {
    /// Version of the table that has changed them last.
    pub version: u64,
    /// Rules by name. Empty rules hide a user that a node has in its `aclfile`.
    pub rules: BTreeMap<String, String>,
}

/// New rules for some users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserChanges {
    /// `None` removes the entry.
    pub rules: Vec<(String, Option<String>)>,
    /// Version of the users from which these rules were derived.
    pub known: u64,
}

impl AgreedUsers {
    /// Executes [`SetUsers`](super::TableChange::SetUsers) as part of the table's `version`.
    pub(super) fn apply(&mut self, changes: &UserChanges, version: u64) -> Result<(), ChangeError> {
        let mut rules = self.rules.clone();
        for (name, text) in &changes.rules {
            match text {
                Some(text) => rules.insert(name.clone(), text.clone()),
                None => rules.remove(name),
            };
        }
        // A proposal is repeated if its outcome is unknown.
        if rules == self.rules && !changes.rules.is_empty() {
            return Err(ChangeError::NoChange);
        }
        if changes.known != self.version {
            return Err(ChangeError::Outdated);
        }
        if changes.rules.is_empty() {
            return Err(ChangeError::NoChange);
        }
        if rules.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>() > USERS_MAX_BYTES {
            return Err(ChangeError::TooManyUsers);
        }
        *self = Self { version, rules };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{AgreedUsers, ChangeError, USERS_MAX_BYTES, UserChanges};

    #[test]
    fn a_change_needs_the_latest_users_and_room() {
        let set =
            |text: &str, known| UserChanges { rules: vec![("ann".to_owned(), Some(text.to_owned()))], known };
        let mut users = AgreedUsers::default();
        assert_eq!(users.apply(&set("on", 0), 5), Ok(()));
        assert_eq!(users.apply(&set("on", 0), 6), Err(ChangeError::NoChange));
        assert_eq!(users.apply(&set("off", 0), 6), Err(ChangeError::Outdated));
        assert_eq!(users.apply(&set(&"x".repeat(USERS_MAX_BYTES), 5), 6), Err(ChangeError::TooManyUsers));
        assert_eq!((users.version, users.rules["ann"].as_str()), (5, "on"));
    }
}
