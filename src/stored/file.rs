//! The small files in which a cluster node keeps its state. Each is replaced as a whole, and has
//! its own version. So a crash during an upgrade leaves some old and some new files, which all
//! open.
//!
//! A file has [`MAGIC`], its version (u16, little endian), the value, and the FNV-1a hash of all
//! that (u64, little endian).

use std::io;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::format::{StateFormat, Unreadable};
use crate::older;
use larder_base::file::{self, FILE_MODE};
use larder_base::hash::fnv1a;

const MAGIC: &[u8; 8] = b"LARDERCS";
/// Largest file that is read. The Raft state is the largest, and has a few megabytes.
const FILE_MAX_BYTES: usize = 64 << 20;

/// Reason that the contents of a file are refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidFile {
    #[error(
        "it is damaged. Start this node on an empty directory, and it joins the other nodes as a new one. If there \
        are none, `larder import DIR` copies the data of this directory into a new server"
    )]
    Damaged,
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
}

/// Reason that a file cannot be used, with its path.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("{0}: {1}")]
    Io(PathBuf, io::Error),
    #[error("{0}: {1}")]
    Invalid(PathBuf, InvalidFile),
}

/// The contents of a file with a version and an encoded value.
pub fn frame(version: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = [MAGIC, &version.to_le_bytes()[..], value].concat();
    bytes.extend_from_slice(&fnv1a(&bytes).to_le_bytes());
    bytes
}

impl StateFormat {
    /// The path of the file in a data directory.
    pub fn path(self, dir: &Path) -> PathBuf {
        dir.join(self.format.name)
    }

    /// The contents of the file for a value.
    pub fn encode_file(self, value: &impl Serialize) -> Vec<u8> {
        frame(self.format.version, &self.encode(value))
    }

    /// The value in the contents of a file. Never panics, whatever the bytes.
    ///
    /// # Errors
    /// The file is damaged, or has a format that this program does not read.
    pub fn decode_file<T: DeserializeOwned>(self, bytes: &[u8]) -> Result<T, InvalidFile> {
        let Some((version, rest)) = bytes
            .strip_prefix(MAGIC)
            .and_then(<[u8]>::split_first_chunk)
        else {
            // Without a checksum, only the decoder can notice damage.
            let value = self.decode(older::UNFRAMED_VERSION, bytes);
            return value.map_err(|_| InvalidFile::Damaged);
        };

        // A later version may have another checksum.
        let version = u16::from_le_bytes(*version);
        self.format.check(version).map_err(Unreadable::Newer)?;

        let (value, sum) = rest.split_last_chunk().ok_or(InvalidFile::Damaged)?;
        if fnv1a(&bytes[..bytes.len() - sum.len()]).to_le_bytes() != *sum {
            return Err(InvalidFile::Damaged);
        }
        Ok(self.decode(version, value)?)
    }

    /// Reads the file in a data directory. Returns `None` if there is none.
    ///
    /// # Errors
    /// The file cannot be read, or its contents are refused.
    pub fn read<T: DeserializeOwned>(self, dir: &Path) -> Result<Option<T>, FileError> {
        let path = self.path(dir);
        match file::read(&path, FILE_MAX_BYTES) {
            Ok(bytes) => match self.decode_file(&bytes) {
                Ok(value) => Ok(Some(value)),
                Err(reason) => Err(FileError::Invalid(path, reason)),
            },
            Err(error) if file::is_missing(&error) => Ok(None),
            Err(error) => Err(FileError::Io(path, error)),
        }
    }

    /// Replaces the file in a data directory. It then survives a power failure. Blocks.
    ///
    /// # Errors
    /// Those of the system.
    pub fn write(self, dir: &Path, value: &impl Serialize) -> Result<(), FileError> {
        let path = self.path(dir);
        file::replace(&path, &self.encode_file(value), FILE_MODE)
            .map_err(|error| FileError::Io(path, error))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::{InvalidFile, frame};
    use crate::format::{RAFT_STATE, Unreadable};

    #[test]
    fn damage_is_told_from_an_unknown_format() {
        let decode = |bytes: &[u8]| RAFT_STATE.decode_file::<String>(bytes);
        let sound = RAFT_STATE.encode_file(&"value");
        assert_eq!(decode(&sound), Ok("value".to_owned()));

        for length in 0..sound.len() {
            assert_eq!(decode(&sound[..length]), Err(InvalidFile::Damaged));
        }
        let mut flipped = sound.clone();
        flipped[12] ^= 1;
        assert_eq!(decode(&flipped), Err(InvalidFile::Damaged));

        let own = RAFT_STATE.format.version;
        for version in 1..=own {
            assert_matches!(
                decode(&frame(version, &[0xc1])),
                Err(InvalidFile::Unreadable(Unreadable::Unknown(_)))
            );
        }
        assert_matches!(
            decode(&frame(own + 1, &RAFT_STATE.encode(&"value"))),
            Err(InvalidFile::Unreadable(Unreadable::Newer(_)))
        );
    }
}
