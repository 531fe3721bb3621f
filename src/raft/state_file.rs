//! State file `cluster.state`: the node id and the Raft state of a voter, in one small file.
//!
//! The file is replaced as a whole: new file, fsync, rename, fsync of the directory. So a crash
//! leaves either the old or the new version. With a file that it cannot read, the node refuses to
//! start and reports the reason. The directory is locked while the file is open, so two processes
//! never share a node id. A second file reserves some space, which the node uses when the disk is
//! full.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::EntryPayload;
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use serde::{Deserialize, Serialize};

use crate::limits::RAFT_LOG_MAX;
use larder_base::file;
use larder_cluster_rules::generation::Generation;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_table::{SlotTable, TableChange};
use larder_stored::file::{FileError, InvalidFile};
use larder_stored::format::{RAFT_STATE, Unreadable};

use super::types::{Entry, LogId, Membership, SnapshotMeta, Vote};

/// Name of the file in the data directory.
pub const STATE_FILE: &str = RAFT_STATE.format.name;
/// Name of the new version until it replaces the old one.
const STATE_FILE_NEW: &str = "cluster.state.new";
/// Name of the file that reserves space for the new version.
const RESERVE_FILE: &str = "cluster.reserve";
/// Space that it reserves beyond the size of the state file.
const RESERVE_BYTES: u64 = 256 * 1024;

/// Highest valid index and term.
pub(super) const TERM_AND_INDEX_MAX: u64 = u64::MAX / 2;

/// Reason that the data directory or its state file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StateFileError {
    #[error("data directory {0}: {1}")]
    Directory(PathBuf, io::Error),
    /// Another process has locked the directory.
    #[error("data directory {0}: another Larder process uses this directory")]
    Locked(PathBuf),
    #[error(transparent)]
    File(#[from] FileError),
}

/// The slot table at a log entry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoredSnapshot {
    /// The log entry, and the voters at that time.
    pub meta: SnapshotMeta,
    pub table: Arc<SlotTable>,
}

/// A log entry with its encoded size. Clones share the entry.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "Arc<Entry>", into = "Arc<Entry>")]
pub struct StoredEntry {
    pub(crate) entry: Arc<Entry>,
    pub(crate) bytes: usize,
}

impl From<Arc<Entry>> for StoredEntry {
    fn from(entry: Arc<Entry>) -> Self {
        Self {
            bytes: encoded_bytes(&entry),
            entry,
        }
    }
}

impl From<StoredEntry> for Arc<Entry> {
    fn from(stored: StoredEntry) -> Self {
        stored.entry
    }
}

/// Size of a value in a message.
pub(crate) fn encoded_bytes(value: &impl Serialize) -> usize {
    // Counting cannot fail.
    postcard::serialized_size(value).unwrap_or_default()
}

/// Persistent state of a node. The entries of `log` are contiguous and start after `purged`. Clones
/// share the entries and the slot table.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StoredState {
    pub node: NodeId,
    /// Incarnation of the last process.
    pub incarnation: u64,
    /// The Raft generation of all fields below.
    pub generation: Generation,
    pub vote: Option<Vote>,
    /// The last entry known to be committed; may lag behind.
    pub committed: Option<LogId>,
    /// The last entry removed from the log, because the snapshot covers it.
    pub purged: Option<LogId>,
    pub log: Vec<StoredEntry>,
    pub snapshot: Option<StoredSnapshot>,
}

impl StoredState {
    /// Index of the first entry in `log`.
    pub(crate) fn first_index(&self) -> u64 {
        self.purged
            .as_ref()
            .map_or(0, |purged| purged.index.saturating_add(1))
    }

    /// The entries of `log` from this index on.
    pub(crate) fn entries_from(&self, index: u64) -> &[StoredEntry] {
        let skipped =
            usize::try_from(index.saturating_sub(self.first_index())).unwrap_or(usize::MAX);
        self.log.get(skipped..).unwrap_or_default()
    }

    /// Id of the last entry, in `log` or before it.
    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.log
            .last()
            .map(|stored| stored.entry.log_id)
            .or(self.purged)
    }

    /// Makes this node the only voter, with `table` committed.
    pub(crate) fn become_only_voter(&mut self, table: SlotTable) {
        let vote = Vote::new(1, self.node);
        let last = LogId::new(vote.leader_id, 0);
        let alone = openraft::Membership::new_with_defaults(vec![BTreeSet::from([self.node])], []);
        let meta = SnapshotMeta {
            last_log_id: Some(last),
            last_membership: Membership::new(Some(last), alone),
        };
        self.vote = Some(vote);
        self.purged = Some(last);
        self.committed = Some(last);
        self.snapshot = Some(StoredSnapshot {
            meta,
            table: Arc::new(table),
        });
    }

    /// The slot table after all entries, also those that are not committed.
    pub fn latest_table(&self) -> SlotTable {
        let snapshot = self.snapshot.as_ref();
        let mut table = snapshot.map_or_default(|snapshot| SlotTable::clone(&snapshot.table));
        let applied = snapshot.and_then(|snapshot| snapshot.meta.last_log_id);
        for stored in self.entries_from(applied.map_or(0, |last| last.index.saturating_add(1))) {
            if let EntryPayload::Normal(proposal) = &stored.entry.payload {
                // A refused change leaves the table as it is.
                let _ = table.apply(&proposal.0);
            }
        }
        table
    }

    fn validated(self) -> Result<Self, InvalidFile> {
        match self.validate() {
            Ok(()) => Ok(self),
            Err(reason) => Err(Unreadable::Unknown(reason.to_owned()).into()),
        }
    }

    fn validate(&self) -> Result<(), &'static str> {
        if [self.purged, self.committed]
            .into_iter()
            .flatten()
            .any(|id| !is_in_range(&id))
        {
            return Err("its log indexes are out of range");
        }
        let mut last = self.purged;
        for (StoredEntry { entry, .. }, index) in self.log.iter().zip(self.first_index()..) {
            if entry.log_id.index != index || Some(entry.log_id) <= last {
                return Err("its log has a gap");
            }
            last = Some(entry.log_id);
        }
        if self.log.len() > RAFT_LOG_MAX {
            return Err("its log is too long");
        }
        let snapshot = self.snapshot.as_ref();
        if snapshot.and_then(|snapshot| snapshot.meta.last_log_id) < self.purged {
            return Err("entries between its snapshot and its log are missing");
        }
        if snapshot.is_some_and(|snapshot| snapshot.table.validate().is_err())
            || !self.log.iter().all(|stored| is_valid_entry(&stored.entry))
        {
            return Err("its slot table is invalid");
        }
        Ok(())
    }
}

/// Whether index and term are plausible. No real cluster reaches higher ones.
pub(super) fn is_in_range(id: &LogId) -> bool {
    id.index <= TERM_AND_INDEX_MAX && id.leader_id.term <= TERM_AND_INDEX_MAX
}

/// Whether an entry is valid: its table must be valid, and its list of voters not empty.
pub(super) fn is_valid_entry(entry: &Entry) -> bool {
    match &entry.payload {
        EntryPayload::Blank => true,
        EntryPayload::Normal(proposal) => match &proposal.0 {
            TableChange::Recover { table, .. } => table.validate().is_ok(),
            _ => true,
        },
        EntryPayload::Membership(voters) => {
            // There may be more than two: openraft adds a set if a change begins before the last
            // one has ended.
            let sets = voters.get_joint_config();
            !sets.is_empty() && sets.iter().all(|set| !set.is_empty())
        }
    }
}

/// Checks whether a node would start with this state file. Never panics, whatever the bytes.
///
/// # Errors
/// The reason to refuse the file.
pub fn check(bytes: &[u8]) -> Result<(), InvalidFile> {
    let state: StoredState = RAFT_STATE.decode_file(bytes)?;
    state.validated().map(drop)
}

/// Reads the state file of a data directory, without its lock. Returns `None` if there is none.
///
/// # Errors
/// The file cannot be read, or is refused.
pub fn read(dir: &Path) -> Result<Option<StoredState>, FileError> {
    let state = RAFT_STATE.read(dir)?.map(StoredState::validated);
    state
        .transpose()
        .map_err(|reason| FileError::Invalid(RAFT_STATE.path(dir), reason))
}

/// A locked data directory with its state file.
pub(super) struct StateFile {
    path: PathBuf,
    new_path: PathBuf,
    reserve_path: PathBuf,
    /// Holds the lock, and makes renames durable.
    dir: File,
}

impl StateFile {
    /// Locks a directory, which is created if it is missing, and reads its state file.
    ///
    /// # Errors
    /// Another process holds the lock, the directory cannot be used, or the file is invalid. The
    /// text names the path.
    pub(crate) fn open(dir: &Path) -> Result<(Self, Option<StoredState>), StateFileError> {
        let failed = |error: io::Error| StateFileError::Directory(dir.to_owned(), error);
        if !dir.is_dir() {
            file::create_directory(dir).map_err(failed)?;
            tracing::info!(
                "created data directory {}: this node has a new identity (parameter dir)",
                dir.display()
            );
        }
        let handle = File::open(dir).map_err(failed)?;
        rustix::fs::flock(
            &handle,
            rustix::fs::FlockOperation::NonBlockingLockExclusive,
        )
        .map_err(|error| match error {
            rustix::io::Errno::WOULDBLOCK => StateFileError::Locked(dir.to_owned()),
            other => failed(other.into()),
        })?;
        let path = dir.join(STATE_FILE);
        let state = read(dir)?;
        Ok((
            Self {
                path,
                new_path: dir.join(STATE_FILE_NEW),
                reserve_path: dir.join(RESERVE_FILE),
                dir: handle,
            },
            state,
        ))
    }

    /// Replaces the file. The new version then survives a power failure. Blocks.
    ///
    /// # Errors
    /// The text names the path. The old file is still in place, unless only the last step failed.
    pub(crate) fn write(&self, bytes: &[u8]) -> Result<(), StateFileError> {
        let write = || -> io::Result<()> {
            let mut file = file::create(&self.new_path)?;
            file.write_all(bytes)?;
            file.sync_all()?;
            fs::rename(&self.new_path, &self.path)?;
            file::sync_directory_of(&self.path)
        };
        let is_full = |error: &io::Error| {
            matches!(
                error.kind(),
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
            )
        };
        let result = match write() {
            Err(error) if is_full(&error) && fs::remove_file(&self.reserve_path).is_ok() => write(),
            result => result,
        };
        result.map_err(|error| FileError::Io(self.path.clone(), error))?;
        // Without a reserve, only a full disk is worse.
        let _ = self.reserve(bytes.len() as u64 + RESERVE_BYTES);
        Ok(())
    }

    /// Fills the reserve file to at least `bytes`, so that the state can still be written when the
    /// disk is full. Does nothing if the reserve would take more than half of the free space.
    fn reserve(&self, bytes: u64) -> io::Result<()> {
        if fs::metadata(&self.reserve_path).is_ok_and(|reserve| reserve.len() >= bytes) {
            return Ok(());
        }
        let bytes = bytes.next_multiple_of(RESERVE_BYTES);
        let disk = fstatvfs(&self.dir)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) >= 2 * bytes {
            fallocate(
                file::create(&self.reserve_path)?,
                FallocateFlags::empty(),
                0,
                bytes,
            )?;
        }
        Ok(())
    }
}
