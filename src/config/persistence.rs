//! Value types of the parameters for snapshots and for replication from Redis.

use std::path::{Path, PathBuf};

use crate::Config;
use crate::error::InvalidValue;
use crate::param::ValueKind;
use crate::types::Value;
use larder_base::file::with_suffix;

/// A name without a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileName(pub String);

impl Value for FileName {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        if text.contains('/') || matches!(text, "" | "." | "..") {
            return Err(InvalidValue::expected("a file name, not a path"));
        }
        Ok(Self(text.to_owned()))
    }

    fn print(&self, _: &ValueKind) -> String {
        self.0.clone()
    }

    fn expects(_: &ValueKind) -> String {
        String::from("a file name without a directory")
    }
}

/// The conditions of `save`: pairs of seconds and changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavePoints(pub Vec<(u64, u64)>);

impl SavePoints {
    /// Whether one of the conditions is met, by the seconds and changes since the last snapshot.
    pub fn is_reached(&self, seconds: u64, changes: u64) -> bool {
        self.0
            .iter()
            .any(|point| seconds >= point.0 && changes >= point.1)
    }
}

impl Value for SavePoints {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let mut points = Vec::new();
        for pair in words.chunks(2) {
            match (pair[0].parse(), pair.get(1).map(|word| word.parse())) {
                (Ok(seconds @ 1..), Some(Ok(changes))) => points.push((seconds, changes)),
                _ => return Err(InvalidValue::new("Invalid save parameters")),
            }
        }
        Ok(Self(points))
    }

    fn print(&self, _: &ValueKind) -> String {
        let pairs: Vec<String> = self
            .0
            .iter()
            .map(|(seconds, changes)| format!("{seconds} {changes}"))
            .collect();
        pairs.join(" ")
    }

    fn expects(_: &ValueKind) -> String {
        String::from("pairs of seconds and changes, such as `3600 1 300 100`")
    }
}

/// The address of another server, or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostAndPort(pub Option<(String, u16)>);

impl Value for HostAndPort {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        let invalid = || InvalidValue::expected("a host and a port");
        Ok(Self(
            match text.split_whitespace().collect::<Vec<_>>()[..] {
                [] => None,
                [no, one] if no.eq_ignore_ascii_case("no") && one.eq_ignore_ascii_case("one") => {
                    None
                }
                [host, port] => Some((host.to_owned(), port.parse().map_err(|_| invalid())?)),
                _ => return Err(invalid()),
            },
        ))
    }

    fn print(&self, _: &ValueKind) -> String {
        self.0
            .as_ref()
            .map_or_else(String::new, |(host, port)| format!("{host} {port}"))
    }

    fn expects(_: &ValueKind) -> String {
        String::from("a host and a port, such as `redis.example.com 6379`")
    }
}

/// The names that a snapshot can have in `dir`.
#[derive(Debug)]
pub struct SnapshotPaths {
    pub rdb: PathBuf,
    /// The file that a stop writes for the next process.
    pub restart: PathBuf,
    /// The RDB file after a restart file has taken its place. No start loads it.
    pub outdated: PathBuf,
    /// An empty file, made by the single server that may save the restart file.
    pub owner: PathBuf,
}

impl SnapshotPaths {
    /// The paths that belong to an RDB file.
    pub fn beside(rdb: PathBuf) -> Self {
        Self {
            restart: with_suffix(&rdb, ".restart"),
            outdated: with_suffix(&rdb, ".outdated"),
            owner: with_suffix(&rdb, ".owner"),
            rdb,
        }
    }
}

impl Config {
    /// Whether `save` has a condition, and the snapshots a directory.
    pub fn keeps_snapshots(&self) -> bool {
        !self.dir.is_empty() && !self.save.0.is_empty()
    }

    /// `None` without `dir`.
    pub fn snapshot_paths(&self) -> Option<SnapshotPaths> {
        if self.dir.is_empty() {
            return None;
        }
        let rdb = Path::new(&self.dir).join(&self.dbfilename.0);
        Some(SnapshotPaths::beside(rdb))
    }
}
