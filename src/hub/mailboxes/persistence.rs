//! State of snapshots and of replication with Redis. Commands leave their requests here, and
//! background threads their progress.
//!
//! While no snapshot is loaded or saved and the server replicates no other, this costs one load for
//! each batch of requests. The holder of the lock never locks a shard.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU64, Ordering};
use std::time::Duration;

use crate::Hub;
use crate::clients::{Client, flag};
use crate::mailboxes::replica_feed::ReplicaFeed;
use crate::mailboxes::shutdown_signal::ShutdownMode;
use larder_base::clock::UnixTime;
use larder_base::lock::{Condvar, Mutex, MutexGuard};
use larder_base::slot::Slot;
use larder_cluster_rules::slot_set::SlotSet;
use larder_config::Config;
use larder_rdb::version::RdbVersion;
use larder_store::snapshot::field_ttls::FieldTtlKeys;

/// Time for which the next attempt expects field TTLs, after one has ended at them. A replica
/// retries each second.
const FIELD_TTLS_EXPECTED: Duration = Duration::from_secs(5);

/// A condition that commands must check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restriction {
    /// Some keys are not loaded yet.
    Loading = 1,
    /// The server replicates another one.
    ReadOnly = 2,
    /// A snapshot is being taken, for which some writes wait.
    Saving = 4,
    /// This cluster node has not had a lease yet, so its users may be outdated.
    Joining = 8,
    /// An import runs, so clients skip expired keys and do not remove them.
    Importing = 16,
    /// The configuration asks for more databases than the server has.
    MissingDatabases = 32,
    /// A primary has refused this replica. [`Persistence::refusal`] says whether it is the present
    /// one.
    Refused = 64,
}

/// The state of snapshots and replication; see the module.
#[derive(Debug, Default)]
pub struct Persistence {
    restrictions: AtomicU8,
    /// While loading: all keys of the slots below this number are in memory.
    loaded_slots: AtomicU16,
    status: Mutex<PersistenceStatus>,
    /// [`Self::notify`] was called since the last wait ended.
    has_request: Mutex<bool>,
    requested: Condvar,
    /// Held during a walk over the keys, of which only one may run.
    pub walk_turn: Mutex<()>,
    /// The restart file with which a single server has started, until [`Hub::retire_restart_file`]
    /// removes it.
    pub restart_file: Mutex<Option<PathBuf>>,
    /// The owner file of `dir` as this server has left it at its start.
    pub owner_file: Mutex<Option<File>>,
    pub replica_feed: ReplicaFeed,
    /// Unix ms at which a snapshot or a replication last ended at a field TTL that its RDB version
    /// lacks.
    met_field_ttl_ms: AtomicU64,
}

/// Requests and progress.
#[derive(Debug, Default)]
pub struct PersistenceStatus {
    pub load: LoadStatus,
    pub save: SaveStatus,
    /// Whether a requested shutdown saves the keys.
    pub ending: Ending,
    /// SHUTDOWN FORCE has asked for the end, even if the snapshot fails.
    pub is_forced: bool,
    /// The mode in which the shutdown goes on after [`ShutdownMode::Saving`].
    mode_after_save: Option<ShutdownMode>,
    /// Keys in the snapshot of the shutdown so far; `None` until it begins.
    pub final_saved_keys: Option<u64>,
    /// Number of changes since the server's start that the snapshot of [`ShutdownMode::Saving`]
    /// has. `None` until it begins, and after a failure or an abort.
    pub final_changes: Option<u64>,
    /// Clients that get a snapshot over their connection, or are about to.
    pub receivers: Vec<Arc<SnapshotReceiver>>,
    /// Time at which a replica last left before it had loaded a snapshot for Redis 7.4.
    pub unloaded_at: UnixTime,
    /// The server that this one replicates.
    pub primary: Option<Arc<PrimaryLink>>,
    /// Number of clients with [`flag::IMPORT_SOURCE`].
    import_sources: usize,
}

/// The load of a snapshot at the start, while it runs and afterwards.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoadStatus {
    pub started_at: UnixTime,
    pub total_bytes: u64,
    pub loaded_bytes: u64,
    pub keys: u64,
    pub expired_keys: u64,
    /// Keys of unknown types or databases, invalid keys, and those without room.
    pub skipped_keys: u64,
    pub damaged_sections: u64,
}

impl LoadStatus {
    /// The loaded share of the file, from 0 to 100.
    pub fn percent(&self) -> f64 {
        self.loaded_bytes as f64 * 100.0 / self.total_bytes.max(1) as f64
    }

    /// Seconds until the end, at the speed so far; at least 1.
    pub fn eta_seconds(&self, now: UnixTime) -> u64 {
        let left =
            self.total_bytes.saturating_sub(self.loaded_bytes) as f64 / self.loaded_bytes as f64;
        let seconds = now.since(self.started_at).as_secs_f64() * left;
        if seconds.is_finite() {
            (seconds.ceil() as u64).max(1)
        } else {
            1
        }
    }
}

/// The speed of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SavePace {
    /// At most `save-max-rate`.
    Background,
    /// A client or the shutdown waits for it.
    Full,
}

/// Snapshots in `dir`.
#[derive(Clone, Debug, Default)]
pub struct SaveStatus {
    /// Start and pace of the snapshot that is requested or running.
    pub running: Option<(UnixTime, SavePace)>,
    pub saved_keys: u64,
    pub total_keys: u64,
    pub successes: u64,
    pub failures: u64,
    /// End of the last successful snapshot; zero if there is none.
    pub succeeded_at: UnixTime,
    /// Start and end of the last attempt.
    pub last_attempt: Option<(UnixTime, UnixTime)>,
    /// Reason why the last attempt failed.
    pub error: Option<String>,
    /// Number of changes since the server's start that the last snapshot has.
    pub saved_changes: u64,
    pub file_bytes: u64,
    /// The slots of the last snapshot.
    pub slots: SlotSet,
    /// CPU time of the last snapshot's longest step, for which it held a shard's lock; 0 after one
    /// at full speed.
    pub longest_step: Duration,
    /// Number of FLUSHALLs that have asked for a snapshot.
    pub flushes: u64,
    /// The same when the last attempt began that has ended, with or without success.
    pub attempted_flushes: u64,
}

/// Whether a shutdown ends with a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ending {
    /// As `save-on-shutdown` says.
    #[default]
    Configured,
    Save,
    NoSave,
}

/// A client that has sent SYNC or PSYNC.
#[derive(Debug)]
pub struct SnapshotReceiver {
    pub client: Arc<Client>,
    /// The port on which a replica listens; 0 if unknown.
    pub port: u16,
    /// The version of its snapshot, and of the values after it.
    pub version: RdbVersion,
    /// Whether it gets the changes after the snapshot.
    pub is_replica: bool,
    /// Whether a thread serves it.
    pub is_served: AtomicBool,
    /// Whether it has loaded the snapshot.
    pub is_online: AtomicBool,
    /// Bytes of changes that it was sent, and that it has acknowledged.
    pub sent_offset: AtomicU64,
    pub acked_offset: AtomicU64,
}

/// The server that REPLICAOF has named.
#[derive(Debug)]
pub struct PrimaryLink {
    pub host: String,
    pub port: u16,
    pub progress: ImportProgress,
}

/// The stage of an import from one server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ImportPhase {
    #[default]
    Connecting,
    Snapshot,
    Streaming,
    /// The source has refused the import for this reason. The attempts go on.
    Refused(String),
    /// The import has stopped for this reason, and does not try again.
    Failed(String),
}

/// Progress of an import from one server, and the requests to end it.
#[derive(Debug, Default)]
pub struct ImportProgress {
    pub phase: Mutex<ImportPhase>,
    /// Keys of the snapshot that were copied.
    pub keys: AtomicU64,
    /// Commands since the snapshot.
    pub commands: AtomicU64,
    /// The source's replication offset up to which the target has all changes.
    pub offset: AtomicU64,
    /// The import ends when it has reached this offset.
    pub last_offset: Mutex<Option<u64>>,
    pub is_cancelled: AtomicBool,
}

impl Hub {
    /// Whether the requested shutdown ends with a snapshot for the next process.
    pub fn keeps_keys_at_shutdown(&self) -> bool {
        let config = self.config.load();
        let is_wanted = match self.persistence.status().ending {
            Ending::Save => true,
            Ending::Configured => config.save_on_shutdown,
            Ending::NoSave => false,
        };
        is_wanted && !config.dir.is_empty()
    }

    /// Requests the shutdown that a signal or a client asks for. A single server that ends with
    /// the RDB file pauses writes and saves it first, so that it can go on serving after a failure.
    pub fn request_shutdown(&self, mode: ShutdownMode, source: impl Into<String>) {
        let must_save = !self.cluster.is_enabled()
            && self.keeps_keys_at_shutdown()
            && self.ends_with_rdb_file();
        let mut status = self.persistence.status();
        if !must_save || status.is_forced || self.shutdown_signal.is_closing() {
            return self.shutdown_signal.request(mode, source);
        }

        status.mode_after_save = status.mode_after_save.max(Some(mode));
        self.clients.pause_for_shutdown(true);
        self.shutdown_signal.request(ShutdownMode::Saving, source);
        self.persistence.notify();
    }

    /// Continues the shutdown that has waited for its snapshot, or aborts it if it may not end.
    pub fn end_final_save(&self, may_end: bool) {
        let mut status = self.persistence.status();
        // SHUTDOWN ABORT has let writes through. A later shutdown needs a snapshot of its own.
        let was_aborted = status.final_changes.is_none();
        if status.save.error.is_some() {
            status.final_changes = None;
        }
        if was_aborted || !self.shutdown_signal.is_saving() {
            return;
        }

        if let Some(mode) = status.mode_after_save.filter(|_| may_end) {
            self.shutdown_signal
                .request(mode, self.shutdown_signal.source());
        } else {
            tracing::error!(
                "not shutting down, because the keys would be lost; repair the fault and try \
                 again, or end the server with SHUTDOWN FORCE or a second signal"
            );
            self.abort_shutdown(&mut status);
        }
    }

    /// Aborts the shutdown. False if none is requested, or if it can no longer be aborted. `status`
    /// is the locked status of this hub.
    pub fn abort_shutdown(&self, status: &mut PersistenceStatus) -> bool {
        if !self.shutdown_signal.abort() {
            return false;
        }
        status.ending = Ending::Configured;
        status.is_forced = false;
        status.mode_after_save = None;
        status.final_saved_keys = None;
        status.final_changes = None;
        self.clients.pause_for_shutdown(false);
        true
    }

    /// Removes the restart file of this start, unless `save` will replace it. Otherwise a crash
    /// would bring its keys back, however old they are by then. Call it before a client can change
    /// a key. It waits for the disk, but only once.
    pub fn retire_restart_file(&self) {
        if !self.config.load().save.0.is_empty() {
            return;
        }
        // The lock makes the writes of other workers wait until the file is gone.
        let mut restart_file = self.persistence.restart_file.lock();
        if let Some(path) = restart_file.take()
            && let Err(error) = larder_base::file::remove(&path)
        {
            tracing::warn!(
                "cannot remove {}: {error}; remove it, or a start after a crash loads its old keys",
                path.display()
            );
        }
    }

    /// Sets whether a client repeats the commands of another server.
    ///
    /// These commands arrive late, and may still prolong or read a key that has expired here. So
    /// the server removes no expired key or hash field while it has such a client. The source sends
    /// the removals, as to any replica.
    pub fn set_import_source(&self, client: &Client, is_on: bool) {
        if client.has(flag::IMPORT_SOURCE) == is_on {
            return;
        }
        client.set(flag::IMPORT_SOURCE, is_on);
        let mut status = self.persistence.status();
        status.import_sources = if is_on {
            status.import_sources + 1
        } else {
            status.import_sources - 1
        };
        self.persistence
            .set(Restriction::Importing, status.import_sources > 0);
        self.keyspace.set_keeps_expired(status.import_sources > 0);
    }
}

impl Persistence {
    /// The reason why the replication of a primary has stopped for good, if it has.
    pub fn replication_failure(&self) -> Option<String> {
        let primary = self.status().primary.clone()?;
        let ImportPhase::Failed(why) = primary.progress.phase.lock().clone() else {
            return None;
        };
        Some(format!(
            "the replication of {} has stopped: {why}",
            primary.host
        ))
    }

    /// The reason why the primary refuses this replica, if it does.
    pub fn refusal(&self) -> Option<String> {
        if !self.has(Restriction::Refused) {
            return None;
        }
        let primary = self.status().primary.clone()?;
        let ImportPhase::Refused(why) = primary.progress.phase.lock().clone() else {
            return None;
        };
        Some(why)
    }

    /// Whether commands must check a [`Restriction`].
    #[inline]
    pub fn is_restricted(&self) -> bool {
        self.restrictions.load(Ordering::Acquire) != 0
    }

    pub fn has(&self, restriction: Restriction) -> bool {
        self.restrictions.load(Ordering::Acquire) & restriction as u8 != 0
    }

    /// Begins or ends a restriction. Workers notice it with their next batch of requests.
    pub fn set(&self, restriction: Restriction, is_on: bool) {
        match is_on {
            true => self
                .restrictions
                .fetch_or(restriction as u8, Ordering::AcqRel),
            false => self
                .restrictions
                .fetch_and(!(restriction as u8), Ordering::AcqRel),
        };
    }

    /// Begins a load of this many bytes; 0 if the size is unknown.
    pub fn begin_load(&self, total_bytes: u64, now: UnixTime) {
        self.status().load = LoadStatus {
            started_at: now,
            total_bytes,
            ..LoadStatus::default()
        };
        self.set_loaded_slots(0);
        self.set(Restriction::Loading, true);
    }

    /// Records that all keys of the slots below this number are in memory.
    pub fn set_loaded_slots(&self, slots: u16) {
        self.loaded_slots.store(slots, Ordering::Release);
    }

    /// While loading: whether all keys of a slot are in memory.
    pub fn is_loaded(&self, slot: Slot) -> bool {
        slot.number() < self.loaded_slots.load(Ordering::Acquire)
    }

    /// The progress of a load in words; `None` if none runs.
    pub fn load_progress(&self, now: UnixTime) -> Option<String> {
        let load = self.has(Restriction::Loading).then(|| self.status().load)?;
        Some(match load.total_bytes {
            0 => "loading the snapshot of the primary".to_owned(),
            _ => format!(
                "loading the snapshot: {:.0} %, about {} s left",
                load.percent(),
                load.eta_seconds(now)
            ),
        })
    }

    /// The RDB version for an unknown reader: the lowest of Redis that holds these keys.
    pub fn lowest_version(&self, keys: &FieldTtlKeys, now: UnixTime) -> RdbVersion {
        // Short TTLs come and go. They must not end one attempt after the other.
        let met_at = UnixTime::from_millis(self.met_field_ttl_ms.load(Ordering::Relaxed));
        let has_met = now < met_at + FIELD_TTLS_EXPECTED;
        if keys.is_empty() && !has_met {
            RdbVersion::Redis70
        } else {
            RdbVersion::Redis74
        }
    }

    /// Checks that a reader of this version can be sent these keys.
    ///
    /// # Errors
    /// One that names the keys, of the kind [`io::ErrorKind::Interrupted`]:
    /// [`Self::lowest_version`] now holds them.
    pub fn check_version(
        &self,
        version: RdbVersion,
        keys: &FieldTtlKeys,
        config: &Config,
        now: UnixTime,
    ) -> io::Result<()> {
        if keys.is_empty() || version.has_field_ttls() {
            return Ok(());
        }
        self.met_field_ttl_ms
            .store(now.as_millis(), Ordering::Relaxed);
        let keys = keys.for_log(config.hide_user_data_from_log);
        let reason = format!("{keys} now, which needs a snapshot in a later RDB version");
        Err(io::Error::new(io::ErrorKind::Interrupted, reason))
    }

    /// Locks the status. After a request, call [`Self::notify`].
    pub fn status(&self) -> MutexGuard<'_, PersistenceStatus> {
        self.status.lock()
    }

    /// Wakes the thread that starts the requested work.
    pub fn notify(&self) {
        *self.has_request.lock() = true;
        self.requested.notify_all();
    }

    /// Waits for [`Self::notify`], at most for `limit`.
    pub fn wait_for_request(&self, limit: Duration) {
        let mut has_request = self.has_request.lock();
        self.requested
            .wait_while_for(&mut has_request, |has_request| !*has_request, limit);
        *has_request = false;
    }

    /// Requests a snapshot in `dir`. Returns the number of attempts at its end.
    ///
    /// # Errors
    /// The pace of the snapshot that is running.
    pub fn request_save(&self, pace: SavePace, now: UnixTime) -> Result<u64, SavePace> {
        let save = &mut self.status().save;
        if let Some((_, running)) = save.running {
            return Err(running);
        }
        save.running = Some((now, pace));
        save.saved_keys = 0;
        self.notify();
        Ok(save.successes + save.failures + 1)
    }

    /// Requests a snapshot after a FLUSHALL, and returns the number of that flush. One at full
    /// speed takes the place of a running one in the background.
    pub fn request_save_after_flush(&self, pace: SavePace, now: UnixTime) -> u64 {
        let save = &mut self.status().save;
        save.flushes += 1;
        if pace == SavePace::Full {
            save.running = Some((now, pace));
        }
        self.notify();
        save.flushes
    }

    /// Begins to replicate the server at this host and port, or ends the replication.
    pub fn set_primary(&self, address: Option<(String, u16)>) {
        let link = address.map(|(host, port)| {
            Arc::new(PrimaryLink {
                host,
                port,
                progress: ImportProgress::default(),
            })
        });
        let mut status = self.status();
        self.set(Restriction::ReadOnly, link.is_some());
        if let Some(earlier) = std::mem::replace(&mut status.primary, link) {
            earlier.progress.is_cancelled.store(true, Ordering::Release);
        }
        self.notify();
    }
}
