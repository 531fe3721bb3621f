//! Flags that scripts and functions declare, such as `no-writes`.

use serde::{Deserialize, Serialize};

/// A set of flags. The slot table stores their bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptFlags(u8);

impl ScriptFlags {
    /// The script does not write, and may run where writes are forbidden.
    pub const NO_WRITES: Self = Self(1);
    /// The script may run, and may write, when memory is over `maxmemory`.
    pub const ALLOW_OOM: Self = Self(1 << 1);
    /// The script may run on stale data. It has no effect: nodes never serve stale data.
    const ALLOW_STALE: Self = Self(1 << 2);
    /// The script must not run in a cluster.
    pub const NO_CLUSTER: Self = Self(1 << 3);
    /// The script may use keys of several slots.
    pub const ALLOW_CROSS_SLOT_KEYS: Self = Self(1 << 4);
    /// The script has no shebang line, and so keeps the rules of Redis 6. It has no name that a
    /// script could use.
    pub const EVAL_COMPAT: Self = Self(1 << 5);

    const NAMES: [(Self, &'static str); 5] = [
        (Self::NO_WRITES, "no-writes"),
        (Self::ALLOW_OOM, "allow-oom"),
        (Self::ALLOW_STALE, "allow-stale"),
        (Self::NO_CLUSTER, "no-cluster"),
        (Self::ALLOW_CROSS_SLOT_KEYS, "allow-cross-slot-keys"),
    ];

    /// The flag with this name, which is in lower case.
    pub fn from_name(name: &[u8]) -> Option<Self> {
        Self::NAMES
            .iter()
            .find(|(_, known)| name == known.as_bytes())
            .map(|(flag, _)| *flag)
    }

    /// Adds the flags of `other`.
    pub fn add(&mut self, other: Self) {
        self.0 |= other.0;
    }

    /// Whether every flag of `other` is set.
    pub fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The names of the flags in the set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMES
            .into_iter()
            .filter(move |(flag, _)| self.has(*flag))
            .map(|(_, name)| name)
    }
}

#[cfg(test)]
mod tests {
    use super::ScriptFlags;

    #[test]
    fn flags_have_names() {
        let mut flags = ScriptFlags::from_name(b"allow-oom").unwrap();
        flags.add(ScriptFlags::NO_WRITES);
        assert!(flags.has(ScriptFlags::ALLOW_OOM) && !flags.has(ScriptFlags::NO_CLUSTER));
        assert_eq!(
            flags.names().collect::<Vec<_>>(),
            ["no-writes", "allow-oom"]
        );
        assert_eq!(ScriptFlags::from_name(b"allow"), None);
    }
}
