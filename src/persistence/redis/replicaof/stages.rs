//! The stages of an import from one server: the snapshot, and then its stream of commands. After a
//! lost connection, it continues from the source's backlog if possible. A replica that cannot
//! follow a command asks for a new snapshot.

use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use anyhow::anyhow;

use crate::redis::replicaof::copier::{Copier, TargetTooSmall, full_target};
use crate::redis::replicaof::keys::KeyReader;
use crate::redis::replicaof::source::{Refusal, ReplicationLink, StreamPosition};
use crate::redis::replicaof::stream::{CommandStream, StreamMessage};
use crate::redis::replicaof::target::ImportTarget;
use larder_base::clock::Clock;
use larder_hub::mailboxes::persistence::{ImportPhase, ImportProgress};
use larder_rdb::item::Item;
use larder_redis_client::endpoint::ServerTarget;

const READ_BYTES: usize = 128 * 1024;
/// Time between two acknowledgements. Redis starts the stream only after one.
const ACK_MS: u64 = 250;
/// Pause before the next connection, in steps after which a cancellation ends it.
const RECONNECT_STEP: Duration = Duration::from_millis(50);
const RECONNECT_STEPS: usize = 20;
/// Each snapshot makes the source fork. So the pause before one that a command has caused doubles,
/// at most this often: up to four minutes.
const DOUBLINGS_MAX: u32 = 8;
/// Time without such a command after which the pause is short again.
const CALM_MS: u64 = 600_000;

/// The settings of an import from one server.
pub struct FollowOptions<'a> {
    pub source: &'a dyn Fn() -> anyhow::Result<ServerTarget>,
    /// The port that the source lists for this replica.
    pub port: Option<u16>,
    /// Connections in a row that may fail.
    pub attempts: u64,
    /// Gets a line for the operator at each stage.
    pub report: &'a dyn Fn(&str),
    /// Gets a problem after which the import goes on.
    pub warn: &'a dyn Fn(&str),
}

/// The reason why a connection has ended.
enum Failure {
    /// Another connection may succeed.
    Link(anyhow::Error),
    /// The target lacks a change, which only a new snapshot can bring.
    Outdated(anyhow::Error),
    Final(anyhow::Error),
}

/// The state of an import across connections.
struct Follower<'a, T> {
    options: &'a FollowOptions<'a>,
    copier: &'a mut Copier<T>,
    progress: &'a ImportProgress,
    clock: &'a Clock,
    keys: KeyReader<'a>,
    /// The end of the changes that the target has; `None` before a complete snapshot.
    position: Option<StreamPosition>,
    is_first_snapshot: bool,
    failed_attempts: u64,
    /// Unix ms of the last [`Failure::Outdated`], and the doublings of the pause after it.
    outdated_ms: u64,
    doublings: u32,
}

/// Copies the keys and changes of a source, until the target has those up to
/// `progress.last_offset`.
///
/// # Errors
/// The import has failed or was cancelled; one line for the operator.
pub fn follow<T: ImportTarget>(
    options: &FollowOptions<'_>,
    copier: &mut Copier<T>,
    progress: &ImportProgress,
    clock: &Clock,
) -> anyhow::Result<()> {
    let keys = KeyReader::new(options.source, &progress.is_cancelled, clock);
    let mut follower = Follower {
        options,
        copier,
        progress,
        clock,
        keys,
        position: None,
        is_first_snapshot: true,
        failed_attempts: 0,
        outdated_ms: 0,
        doublings: 0,
    };

    let is_cancelled = || progress.is_cancelled.load(Ordering::Acquire);
    let mut last_reason = String::new();
    loop {
        let mut steps = RECONNECT_STEPS;
        let reason = match follower.run_connection() {
            Ok(()) => return follower.copier.check_replica(),
            Err(Failure::Final(reason)) => return Err(reason),
            Err(Failure::Link(reason)) => reason,
            Err(Failure::Outdated(reason)) => {
                steps <<= follower.start_over();
                reason.context("a new snapshot is needed")
            }
        };

        follower.note_failure(&reason);
        follower.failed_attempts += 1;
        if is_cancelled() || follower.failed_attempts >= options.attempts {
            return Err(reason);
        }

        let reason = format!("{reason:#}");
        // A source that stays away is reported once, not at each attempt.
        if reason != last_reason || follower.failed_attempts == 1 {
            (options.warn)(&format!("{reason}; trying again"));
        }
        last_reason = reason;

        for _ in (0..steps).take_while(|_| !is_cancelled()) {
            thread::sleep(RECONNECT_STEP);
        }
    }
}

impl<T: ImportTarget> Follower<'_, T> {
    /// Sets the phase after a connection has failed. A refusal holds until the source accepts the
    /// import, also if the source is away in between.
    fn note_failure(&mut self, reason: &anyhow::Error) {
        if reason.is::<Refusal>() {
            *self.progress.phase.lock() = ImportPhase::Refused(reason.to_string());
            self.copier.target().set_refused(true);
            return;
        }

        let mut phase = self.progress.phase.lock();
        if !matches!(*phase, ImportPhase::Refused(_)) {
            *phase = ImportPhase::Connecting;
        }
    }

    /// Makes the next connection ask for a snapshot. Returns how often the pause before it doubles.
    fn start_over(&mut self) -> u32 {
        let now_ms = self.clock.wall_ms();
        let is_calm = now_ms >= self.outdated_ms + CALM_MS;
        self.position = None;
        self.outdated_ms = now_ms;
        self.doublings = if is_calm {
            0
        } else {
            DOUBLINGS_MAX.min(self.doublings + 1)
        };
        self.doublings
    }

    /// The consequence of a change that has not reached the target.
    fn lost_change(&mut self, reason: anyhow::Error) -> Failure {
        if reason.is::<TargetTooSmall>() {
            Failure::Final(reason)
        } else if self.copier.target().is_replica() {
            Failure::Outdated(reason)
        } else {
            Failure::Final(anyhow!("{reason:#}; flush the target and import again"))
        }
    }

    fn run_connection(&mut self) -> Result<(), Failure> {
        let source = (self.options.source)().map_err(Failure::Link)?;
        let mut link =
            ReplicationLink::open(&source, self.options.port, &self.progress.is_cancelled)
                .map_err(Failure::Link)?;
        let (mut position, has_snapshot) = link
            .synchronize(self.position.as_ref())
            .map_err(Failure::Link)?;
        self.copier.target().set_refused(false);
        if has_snapshot {
            self.position = None;
            position.db = self.copy_snapshot(&mut link)?;
        }
        self.progress
            .offset
            .store(position.offset, Ordering::Release);
        self.failed_attempts = 0;
        *self.progress.phase.lock() = ImportPhase::Streaming;
        (self.options.report)("following its changes");
        let mut stream = CommandStream::new(position);
        let result = self.copy_changes(&mut link, &mut stream);
        self.position = Some(stream.position().clone());
        result
    }

    /// Returns the database that the stream has selected.
    fn copy_snapshot(&mut self, link: &mut ReplicationLink<'_>) -> Result<u64, Failure> {
        *self.progress.phase.lock() = ImportPhase::Snapshot;
        (self.options.report)("receiving its snapshot");
        self.progress.keys.store(0, Ordering::Relaxed);
        let mut has_begun = false;
        let mut stream_db = 0;
        let copied = link.read_snapshot(|batch| {
            // The target keeps its keys until the source really sends others.
            if !std::mem::replace(&mut has_begun, true) {
                self.copier
                    .begin_snapshot(std::mem::take(&mut self.is_first_snapshot))?;
                let selected = batch.items().flatten().find_map(|(_, item)| match item {
                    Item::Aux(name, db) if *name == *b"repl-stream-db" => {
                        str::from_utf8(&db).ok()?.parse::<u32>().ok()
                    }
                    _ => None,
                });
                stream_db = selected.map_or(0, u64::from);
            }
            let keys = self.copier.copy_batch(batch)?;
            self.progress.keys.fetch_add(keys, Ordering::Relaxed);
            Ok(())
        });

        copied.map_err(Failure::Link)?.map_err(Failure::Final)?;
        if !has_begun {
            self.copier
                .begin_snapshot(std::mem::take(&mut self.is_first_snapshot))
                .map_err(Failure::Final)?;
        }

        // It copies the keys again whose parts the target has lost.
        self.copier.flush(&mut self.keys).map_err(Failure::Final)?;
        let evictions = self.copier.evictions();
        if evictions > 0 {
            (self.options.warn)(&full_target(evictions));
        }
        self.copier.target().end_snapshot();
        Ok(stream_db)
    }

    fn copy_changes(
        &mut self,
        link: &mut ReplicationLink<'_>,
        stream: &mut CommandStream,
    ) -> Result<(), Failure> {
        let mut buffer = vec![0; READ_BYTES];
        let mut ack_due_ms = 0;
        loop {
            let offset = stream.position().offset;
            let now_ms = self.clock.wall_ms();
            if now_ms >= ack_due_ms {
                link.acknowledge(offset).map_err(Failure::Link)?;
                ack_due_ms = now_ms + ACK_MS;
            }

            if self
                .progress
                .last_offset
                .lock()
                .is_some_and(|last| offset >= last)
            {
                return Ok(());
            }

            let read = link
                .poll(&mut buffer)
                .map_err(|error| Failure::Link(error.into()))?;
            stream.extend(&buffer[..read]);

            while let Some(message) = stream.next_message().map_err(Failure::Final)? {
                match message {
                    StreamMessage::AckRequest => ack_due_ms = 0,
                    StreamMessage::Commands(commands) => {
                        self.progress
                            .commands
                            .fetch_add(commands.len() as u64, Ordering::Relaxed);
                        let added = self.copier.add_commands(commands, &mut self.keys);
                        added.map_err(|reason| self.lost_change(reason))?;
                    }
                }
            }

            // The next round acknowledges the stream's position, and a new connection continues
            // from there. So the target must have all commands up to it first.
            self.copier
                .flush(&mut self.keys)
                .map_err(|reason| self.lost_change(reason))?;
            self.progress
                .offset
                .store(stream.position().offset, Ordering::Release);
        }
    }
}
