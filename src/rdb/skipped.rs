//! Counts the keys that a load or an import leaves out, by reason.

use std::collections::BTreeMap;
use std::fmt;

/// Reasons with a count of their own. A file chooses the names of types and databases.
const REASONS_MAX: usize = 32;

/// Numbers of keys by reason. The text lists them: `3 (type ReJSON-RL), 1 (database 20)`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SkippedKeys(BTreeMap<String, u64>);

impl SkippedKeys {
    pub fn add(&mut self, reason: &str, keys: u64) {
        if keys > 0 {
            let has_room = self.0.len() < REASONS_MAX || self.0.contains_key(reason);
            *self
                .0
                .entry(if has_room { reason } else { "other reasons" }.to_owned())
                .or_default() += keys;
        }
    }

    /// Adds the counts of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (reason, keys) in &other.0 {
            self.add(reason, *keys);
        }
    }

    pub fn total(&self) -> u64 {
        self.0.values().sum()
    }
}

impl fmt::Display for SkippedKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts: Vec<String> = self
            .0
            .iter()
            .map(|(reason, keys)| format!("{keys} ({reason})"))
            .collect();
        f.write_str(&counts.join(", "))
    }
}
