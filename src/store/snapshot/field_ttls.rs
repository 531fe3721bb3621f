//! The hashes with field TTLs. They decide the RDB version of a snapshot, and a refusal names them.

use std::fmt;

use larder_base::text::counted;

/// Keys that are named, and the bytes of a name that are shown.
const NAMES_MAX: usize = 10;
const NAME_MAX_BYTES: usize = 100;

/// A number of hashes with field TTLs, and the names of the first. The text is a clause:
/// `hash fields have a TTL in "a", "b" and 5 other keys`.
#[derive(Clone, Debug, Default)]
pub struct FieldTtlKeys {
    count: usize,
    names: Vec<String>,
}

impl FieldTtlKeys {
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Counts a key.
    pub fn add(&mut self, key: &[u8]) {
        self.add_all(1, std::iter::once(key));
    }

    /// Counts this number of keys. It reads only as many as it names.
    pub(super) fn add_all<'k>(&mut self, count: usize, keys: impl Iterator<Item = &'k [u8]>) {
        self.count += count;
        let room = NAMES_MAX - self.names.len();
        self.names.extend(keys.take(room).map(quoted));
    }

    /// The text for the log, which may have to be without names.
    pub fn for_log(&self, hides_names: bool) -> String {
        if hides_names {
            return format!(
                "hash fields have a TTL in {}",
                counted(self.count as u64, "key")
            );
        }
        self.to_string()
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.names.extend(other.names);
        self.names.truncate(NAMES_MAX);
    }
}

/// A key as printable text on one line.
fn quoted(key: &[u8]) -> String {
    let rest = if key.len() > NAME_MAX_BYTES {
        "..."
    } else {
        ""
    };
    format!(
        "\"{}\"{rest}",
        key[..key.len().min(NAME_MAX_BYTES)].escape_ascii()
    )
}

impl fmt::Display for FieldTtlKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "hash fields have a TTL in {}", self.names.join(", "))?;
        match self.count - self.names.len() {
            0 => Ok(()),
            1 => write!(f, " and 1 other key"),
            others => write!(f, " and {others} other keys"),
        }
    }
}
