//! Raft storage of a voter: log, vote and snapshot, in memory and in the state file of the data
//! directory.
//!
//! openraft relies on votes, log entries and received snapshots after a crash. They are in the file
//! before they are acknowledged. The commit index and the purged entries follow from them, and are
//! written together with the next of them. One task at a time encodes and writes the file, outside
//! the runtime's thread. The file always holds the state of one moment, and concurrent writers
//! share a write.
//!
//! A write that fails is repeated until it succeeds, because a full disk gets free space again. The
//! voter acknowledges nothing in that time.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::{Instant, OptionalSend, RaftSnapshotBuilder};

use crate::limits::RAFT_LOG_BATCH_BYTES;
use larder_base::lock::Mutex;
use larder_cluster_rules::generation::Generation;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_table::SlotTable;
use larder_stored::format::RAFT_STATE;

use super::types::{Entry, LogId, RaftInstant, TypeConfig, Vote};
use crate::latency::WriteTimes;
use crate::state_file::{StateFile, StateFileError, StoredSnapshot, StoredState};

/// Pause before a failed write is repeated.
const RETRY: Duration = Duration::from_millis(200);

/// Raft storage of a node; clones share it. Like a disk, it outlives the [`super::Consensus`] that
/// uses it.
#[derive(Clone)]
pub struct RaftStorage {
    shared: Arc<StorageInner>,
}

/// The thread that writes the state file.
#[derive(Clone, Debug)]
pub enum WriteMode {
    /// A thread for blocking work, because a disk is slow.
    Background,
    /// The calling thread: in a simulation no other thread may affect the timing. Each write
    /// first waits for so many ms, with which the simulation makes the disk slow.
    Blocking(Arc<AtomicU64>),
}

#[derive(Default)]
struct StorageInner {
    /// The state and the number of changes to it.
    state: Mutex<(StoredState, u64)>,
    file: Option<(Arc<StateFile>, WriteMode)>,
    /// Number of the last change in the file. Locked during a write.
    flushed_change: tokio::sync::Mutex<u64>,
    failure: Mutex<Option<String>>,
    write_times: WriteTimes,
    /// The end of the last write of a vote.
    voted_at: Mutex<Option<RaftInstant>>,
}

impl RaftStorage {
    /// Creates a storage without a file, for the node `node`.
    pub fn in_memory(node: NodeId) -> Self {
        Self::new(
            StoredState {
                node,
                incarnation: 1,
                ..StoredState::default()
            },
            None,
        )
    }

    /// Opens a data directory and locks it for the lifetime of the storage. Blocks, so call it only
    /// at startup.
    ///
    /// `new_id` becomes the node id if the directory has none.
    ///
    /// # Errors
    /// The directory or its state file cannot be used. The text says what to do.
    pub(super) fn open_directory(
        dir: &Path,
        writing: WriteMode,
        new_id: NodeId,
        incarnation_min: u64,
    ) -> Result<Self, StateFileError> {
        let (file, stored) = StateFile::open(dir)?;
        let mut state = stored.unwrap_or_else(|| StoredState {
            node: new_id,
            ..StoredState::default()
        });
        state.incarnation = incarnation_min.max(state.incarnation + 1);
        file.write(&RAFT_STATE.encode_file(&state))?;
        Ok(Self::new(state, Some((Arc::new(file), writing))))
    }

    fn new(state: StoredState, file: Option<(Arc<StateFile>, WriteMode)>) -> Self {
        Self {
            shared: Arc::new(StorageInner {
                state: Mutex::new((state, 0)),
                file,
                ..StorageInner::default()
            }),
        }
    }

    /// The node id and the incarnation of this process.
    pub fn identity(&self) -> (NodeId, u64) {
        self.read(|state| (state.node, state.incarnation))
    }

    /// The Raft generation that the log belongs to.
    pub(super) fn generation(&self) -> Generation {
        self.read(|state| state.generation)
    }

    /// Encoded size of the entries in the log.
    pub fn log_bytes(&self) -> usize {
        self.read(|state| state.log.iter().map(|stored| stored.bytes).sum())
    }

    pub(super) fn read<T>(&self, look: impl FnOnce(&StoredState) -> T) -> T {
        look(&self.shared.state.lock().0)
    }

    /// Changes the state in memory. Returns the number of the change, for [`Self::flush`].
    ///
    /// # Errors
    /// The storage is in a later generation, so the caller must not write any more.
    fn modify(
        &self,
        generation: Generation,
        change: impl FnOnce(&mut StoredState),
    ) -> io::Result<u64> {
        let mut guard = self.shared.state.lock();
        let (state, count) = &mut *guard;
        if state.generation != generation {
            return Err(io::Error::other("a later generation has replaced this one"));
        }
        change(state);
        *count += 1;
        Ok(*count)
    }

    /// Discards log, vote and snapshot, and starts `generation` without them. With a table, this
    /// node becomes the only voter and the table is committed. The file keeps the old state until
    /// the new state is complete.
    pub(super) async fn begin_generation(&self, generation: Generation, table: Option<SlotTable>) {
        let count = {
            let mut guard = self.shared.state.lock();
            let (state, count) = &mut *guard;
            let mut next = StoredState {
                node: state.node,
                incarnation: state.incarnation,
                generation,
                ..StoredState::default()
            };
            if let Some(table) = table {
                next.become_only_voter(table);
            }
            *state = next;
            *count += 1;
            *count
        };
        self.flush(count).await
    }

    /// Waits until the file contains change `count`. Returns at once if there is no file.
    async fn flush(&self, count: u64) {
        let Some((file, writing)) = &self.shared.file else {
            return;
        };

        // The write for which this task has waited may have included its change, and then none is
        // needed.
        let mut written = self.shared.flushed_change.lock().await;
        while *written < count {
            let began = TypeConfig::now();
            let (state, holds) = self.shared.state.lock().clone();
            let file = Arc::clone(file);
            let write = move || file.write(&RAFT_STATE.encode_file(&state));
            let result = match writing {
                WriteMode::Background => run_blocking(write).await,
                WriteMode::Blocking(pause_ms) => {
                    let pause = Duration::from_millis(pause_ms.load(Ordering::Relaxed));
                    if !pause.is_zero() {
                        tokio::time::sleep(pause).await;
                    }
                    write()
                }
            };

            let failure = result.err().map(|error| error.to_string());
            let earlier = std::mem::replace(&mut *self.shared.failure.lock(), failure.clone());
            match (earlier, &failure) {
                (None, Some(error)) => {
                    tracing::error!("this node cannot vote until it can write {error}")
                }
                (Some(_), None) => {
                    tracing::info!("this node can write its state file and vote again")
                }
                _ => {}
            }

            match failure {
                Some(_) => tokio::time::sleep(RETRY).await,
                None => {
                    *written = holds;
                    self.shared.write_times.record(began.elapsed());
                }
            }
        }
    }

    /// The error of the last write, if it has failed.
    pub(super) fn failure(&self) -> Option<String> {
        self.shared.failure.lock().clone()
    }

    pub(super) fn write_times(&self) -> &WriteTimes {
        &self.shared.write_times
    }

    /// Whether the write of a vote has ended less than `period` ago.
    pub(super) fn has_voted_within(&self, period: Duration) -> bool {
        let voted_at = *self.shared.voted_at.lock();
        voted_at.is_some_and(|voted_at| voted_at.elapsed() < period)
    }

    /// The log of the current generation, for openraft.
    pub(super) fn log(&self) -> RaftLog {
        RaftLog {
            storage: self.clone(),
            generation: self.generation(),
        }
    }

    /// Stores a snapshot in memory, unless there is a later one. The next write saves it.
    pub(super) fn store_snapshot(
        &self,
        generation: Generation,
        snapshot: StoredSnapshot,
    ) -> io::Result<u64> {
        self.modify(generation, |state| {
            // A snapshot of the leader may have arrived while this one was built.
            if state
                .snapshot
                .as_ref()
                .is_none_or(|stored| stored.meta.last_log_id <= snapshot.meta.last_log_id)
            {
                state.snapshot = Some(snapshot);
            }
        })
    }

    /// Stores a snapshot, and waits until the file contains it.
    pub(super) async fn store_snapshot_durably(
        &self,
        generation: Generation,
        snapshot: StoredSnapshot,
    ) -> io::Result<()> {
        let count = self.store_snapshot(generation, snapshot)?;
        self.flush(count).await;
        Ok(())
    }
}

/// The log of one generation.
#[derive(Clone)]
pub(crate) struct RaftLog {
    storage: RaftStorage,
    generation: Generation,
}

/// Runs a write of the state file on another thread. A panic continues in the caller.
async fn run_blocking<R: Send + 'static>(write: impl FnOnce() -> R + Send + 'static) -> R {
    match tokio::task::spawn_blocking(write)
        .await
        .map_err(tokio::task::JoinError::try_into_panic)
    {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops this task, too.
        Err(Err(_)) => std::future::pending().await,
    }
}

impl RaftLogReader<TypeConfig> for RaftLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        Ok(self.storage.read(|state| {
            let from = match range.start_bound() {
                Bound::Included(index) => *index,
                Bound::Excluded(index) => index.saturating_add(1),
                Bound::Unbounded => 0,
            };
            let entries = state.entries_from(from).iter().map(|stored| &*stored.entry);
            entries
                .take_while(|entry| range.contains(&entry.log_id.index))
                .cloned()
                .collect()
        }))
    }

    /// The entries of one message.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        Ok(self.storage.read(|state| {
            let mut entries = Vec::new();
            let mut bytes = 0;
            for stored in state.entries_from(start) {
                bytes += stored.bytes;
                if stored.entry.log_id.index >= end
                    || bytes > RAFT_LOG_BATCH_BYTES && !entries.is_empty()
                {
                    break;
                }
                entries.push(Entry::clone(&stored.entry));
            }
            entries
        }))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.storage.read(|state| state.vote))
    }
}

impl RaftLogStorage<TypeConfig> for RaftLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        Ok(self.storage.read(|state| LogState {
            last_purged_log_id: state.purged,
            last_log_id: state.last_log_id(),
        }))
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let earlier = self.storage.read(|state| state.vote);
        let count = self
            .storage
            .modify(self.generation, |state| state.vote = Some(*vote))?;
        // openraft saves a vote again when its candidate has won, and handles no heartbeat until
        // that is done. The vote in the file refuses the same candidates and leaders, so the news
        // can wait for the write of the winner's first entry.
        if earlier.is_some_and(|earlier| earlier.leader_id == vote.leader_id) {
            return Ok(());
        }

        self.storage.flush(count).await;
        *self.storage.shared.voted_at.lock() = Some(TypeConfig::now());
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.storage
            .modify(self.generation, |state| state.committed = committed)
            .map(|_| ())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        // Committed entries are in the log or in the snapshot, so the file cannot know of later
        // ones.
        Ok(self
            .storage
            .read(|state| state.committed.min(state.last_log_id())))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut follows = true;
        let count = self.storage.modify(self.generation, |state| {
            let next = state.first_index() + state.log.len() as u64;
            for (index, entry) in (next..).zip(entries) {
                follows &= entry.log_id.index == index;
                state.log.push(Arc::new(entry).into());
            }
        })?;
        if !follows {
            return Err(io::Error::other("the entries do not follow the log"));
        }
        if self.storage.shared.file.is_none() {
            callback.io_completed(Ok(()));
            return Ok(());
        }
        // A separate task: the leader replicates the entries while its own disk writes.
        let storage = self.storage.clone();
        tokio::spawn(async move {
            storage.flush(count).await;
            callback.io_completed(Ok(()));
        });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        self.storage
            .modify(self.generation, |state| {
                let next = last.map_or(0, |last| last.index + 1);
                let stays = next.saturating_sub(state.first_index());
                state
                    .log
                    .truncate(usize::try_from(stays).unwrap_or(usize::MAX));
            })
            .map(|_| ())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.storage
            .modify(self.generation, |state| {
                state
                    .log
                    .retain(|stored| stored.entry.log_id.index > upto.index);
                state.purged = state.purged.max(Some(upto));
            })
            .map(|_| ())
    }
}

/// Stores the applied table as a snapshot, so that older log entries can be dropped.
pub(crate) struct TableSnapshotBuilder {
    pub(super) storage: RaftStorage,
    pub(super) generation: Generation,
    pub(super) snapshot: StoredSnapshot,
}

impl RaftSnapshotBuilder<TypeConfig> for TableSnapshotBuilder {
    type SnapshotData = Arc<SlotTable>;

    async fn build_snapshot(&mut self) -> Result<crate::state_machine::RaftSnapshot, io::Error> {
        // Not flushed: the log in the file still reaches back far enough. The write that drops old
        // entries also saves the snapshot.
        self.storage
            .store_snapshot(self.generation, self.snapshot.clone())?;
        Ok(crate::state_machine::to_raft_snapshot(
            self.snapshot.clone(),
        ))
    }
}
