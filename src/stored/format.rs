//! The stored formats with their versions. A node's state is in MessagePack with the names of its
//! fields, so that a reader can fill in those that a file lacks.

use std::borrow::Cow;

use rmp_serde::config::BytesMode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::older;

/// The first version of each [`StateFormat`] that is in MessagePack.
const FIRST_NAMED_VERSION: u16 = 2;

/// The restart file, with its values, dictionaries and journals. Its header ends with the version.
/// Version 1 is the same without compressed elements.
pub const RESTART_FILE: Format = Format::new("restart file", 2);
/// The rules of `PREFIX SET`, one on each line. From version 2 on, the first line is `#version N`.
pub const PREFIX_RULES: Format = Format::new("prefix.rules", 1);
/// The auxiliary field in which a node's last snapshot has its slot table.
pub const SAVED_NODE: StateFormat = StateFormat::new("node in a snapshot", 2, older::saved_node);
pub const RAFT_STATE: StateFormat = StateFormat::new("cluster.state", 2, older::raft_state);
pub const CLUSTER_ID: StateFormat = StateFormat::new("cluster.id", 2, older::cluster_id);
pub const PROMISE: StateFormat = StateFormat::new("cluster.promise", 2, older::promise);
pub const USERS: StateFormat = StateFormat::new("cluster.users", 2, older::users);
pub const LOSSES: StateFormat = StateFormat::new("cluster.losses", 2, older::losses);

pub const ALL: [Format; 8] = [
    RESTART_FILE,
    PREFIX_RULES,
    SAVED_NODE.format,
    RAFT_STATE.format,
    CLUSTER_ID.format,
    PROMISE.format,
    USERS.format,
    LOSSES.format,
];

/// Data has a later version of its format than this program reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a later version of Larder has written it, in version {found} of its format, and this one reads up to version \
    {known}; start the later version"
)]
pub struct NewerVersion {
    found: u16,
    known: u16,
}

/// Reason that intact bytes cannot be read. They may be the only copy, so no text advises to remove
/// them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    #[error(transparent)]
    Newer(#[from] NewerVersion),
    #[error(
        "it is intact, but this version of Larder cannot read it ({0}). Start the version that has written it. Or \
        keep the directories of all nodes as they are, start a new cluster on empty ones, and run `larder import \
        DIR...` with the old ones: that brings back the keys, functions, users and prefix rules"
    )]
    Unknown(String),
}

/// A kind of stored data.
#[derive(Clone, Copy, Debug)]
pub struct Format {
    pub name: &'static str,
    /// The version that this program writes.
    pub version: u16,
}

impl Format {
    const fn new(name: &'static str, version: u16) -> Self {
        Self { name, version }
    }

    /// Checks the version of stored data.
    ///
    /// # Errors
    /// It is later than this program's.
    pub fn check(self, found: u16) -> Result<(), NewerVersion> {
        if found <= self.version {
            return Ok(());
        }
        Err(NewerVersion {
            found,
            known: self.version,
        })
    }
}

/// A format that holds one value of a type that serde encodes.
#[derive(Clone, Copy, Debug)]
pub struct StateFormat {
    pub format: Format,
    convert_first_version: older::Conversion,
}

impl StateFormat {
    const fn new(name: &'static str, version: u16, convert: older::Conversion) -> Self {
        Self {
            format: Format::new(name, version),
            convert_first_version: convert,
        }
    }

    /// Encodes a value in this program's version.
    pub fn encode(self, value: &impl Serialize) -> Vec<u8> {
        let mut bytes = Vec::new();
        // The values of settings would otherwise be arrays of numbers, of up to twice the size.
        let mut serializer = rmp_serde::Serializer::new(&mut bytes)
            .with_struct_map()
            .with_bytes(BytesMode::ForceIterables);
        value
            .serialize(&mut serializer)
            .expect("derived serializers cannot fail in memory");
        bytes
    }

    /// Decodes a value of this or any earlier version. Never panics, whatever the bytes.
    ///
    /// # Errors
    /// The version is a later one, or the bytes do not fit it.
    pub fn decode<T: DeserializeOwned>(self, version: u16, bytes: &[u8]) -> Result<T, Unreadable> {
        self.format.check(version)?;

        let named = if version < FIRST_NAMED_VERSION {
            let unknown = || Unreadable::Unknown("its format is that of an early build".to_owned());
            Cow::Owned((self.convert_first_version)(bytes).ok_or_else(unknown)?)
        } else {
            Cow::Borrowed(bytes)
        };
        rmp_serde::from_slice(&named).map_err(|error| Unreadable::Unknown(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use serde::{Deserialize, Serialize};

    use super::{USERS, Unreadable};

    #[derive(Serialize)]
    struct Before {
        dropped: bool,
        kept: Vec<u8>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct After {
        #[serde(default)]
        added: u32,
        kept: Vec<u8>,
    }

    #[test]
    fn fields_come_and_go_without_a_conversion() {
        let kept = vec![0, 200, 255];
        let bytes = USERS.encode(&Before {
            dropped: true,
            kept: kept.clone(),
        });
        let version = USERS.format.version;

        assert_eq!(USERS.decode(version, &bytes), Ok(After { added: 0, kept }));
        assert_matches!(
            USERS.decode::<After>(version + 1, &bytes),
            Err(Unreadable::Newer(_))
        );
    }
}
