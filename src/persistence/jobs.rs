//! Starts the work that `hub::persistence` requests, each on a thread of its own: snapshots in
//! `dir`, snapshots for clients, and the replication of a Redis. It also checks the conditions of
//! `save`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Context;
use tracing::error;

use crate::file::{self, CANCELLED};
use crate::node_snapshots::SnapshotCare;
use crate::redis::replicaof::local;
use crate::redis::serve;
use crate::save::{Recipient, SaveOptions};
use crate::stop;
use larder_base::clock::UnixTime;
use larder_base::wait::WakeEvent;
use larder_hub::Hub;
use larder_hub::mailboxes::persistence::{PrimaryLink, Restriction, SavePace};
use larder_hub::memory::allocator;

/// Longest time between two checks. The conditions of `save` are in seconds.
const CHECK: Duration = Duration::from_secs(1);
/// The same while a request may wait for the end of a thread, which sends no notification.
const THREAD_CHECK: Duration = Duration::from_millis(100);
/// Pause after a failed snapshot before `save` starts another, as in Redis.
const RETRY: Duration = Duration::from_secs(5);

/// The thread that starts the work.
pub struct JobRunner {
    hub: Arc<Hub>,
    is_stopping: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

/// The threads that it has started.
struct Jobs {
    hub: Arc<Hub>,
    is_stopping: Arc<AtomicBool>,
    save: Option<JoinHandle<()>>,
    /// The thread in `save` has work left. It clears this before its end, so that the next snapshot
    /// need not wait for [`THREAD_CHECK`].
    is_saving: Arc<AtomicBool>,
    replication: Option<(JoinHandle<()>, Arc<PrimaryLink>)>,
    senders: Vec<JoinHandle<()>>,
    care: SnapshotCare,
}

impl JobRunner {
    /// # Errors
    /// The thread cannot start.
    pub fn start(hub: &Arc<Hub>) -> anyhow::Result<Self> {
        let is_stopping = Arc::new(AtomicBool::new(false));
        let jobs = Jobs {
            hub: Arc::clone(hub),
            is_stopping: Arc::clone(&is_stopping),
            save: None,
            is_saving: Arc::default(),
            replication: None,
            senders: Vec::new(),
            care: SnapshotCare::default(),
        };
        let thread = spawn("larder-persist", move || jobs.run())
            .context("cannot start the thread for snapshots")?;
        Ok(Self {
            hub: Arc::clone(hub),
            is_stopping,
            thread,
        })
    }

    /// Cancels all work, and waits for its end.
    pub fn stop(self) {
        self.is_stopping.store(true, Ordering::Release);
        self.hub.persistence.notify();
        // A panic has been printed.
        let _ = self.thread.join();
    }
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Option<JoinHandle<()>> {
    let run = || {
        allocator::use_arena_of_values();
        work();
    };
    match thread::Builder::new().name(name.to_owned()).spawn(run) {
        Ok(thread) => Some(thread),
        Err(error) => {
            error!("cannot start a thread: {error}");
            None
        }
    }
}

/// Saves the RDB file of a running server. A snapshot in the background gives way to one for which
/// a FLUSHALL or a shutdown waits.
fn save(hub: &Hub, pace: SavePace, is_stopping: &AtomicBool) {
    let progress = |keys| {
        // A snapshot of a primary that is half loaded must not replace a complete one.
        if is_stopping.load(Ordering::Acquire) || hub.persistence.has(Restriction::Loading) {
            return Err(io::Error::other("the server is stopping or loading"));
        }
        let save = &mut hub.persistence.status().save;
        save.saved_keys = keys;
        let is_awaited =
            matches!(save.running, Some((_, SavePace::Full))) || hub.shutdown_signal.is_saving();
        if pace == SavePace::Background && is_awaited {
            return Err(CANCELLED.into());
        }
        Ok(())
    };
    let options = SaveOptions {
        pace,
        node: None,
        progress: &progress,
    };
    if let Err(reason) = file::save(hub, Recipient::Anyone, options) {
        error!("{reason:#}");
    }
}

impl Jobs {
    fn run(mut self) {
        while !self.is_stopping.load(Ordering::Acquire) {
            self.start_save();
            self.care.remove_kept_files(&self.hub);
            self.start_senders();
            self.start_replication();
            self.hub
                .persistence
                .wait_for_request(if self.awaits_thread() {
                    THREAD_CHECK
                } else {
                    CHECK
                });
        }
        if let Some((_, link)) = &self.replication {
            link.progress.is_cancelled.store(true, Ordering::Release);
        }
        let replication = self.replication.map(|(thread, _)| thread);
        // A panic has been printed.
        for thread in self.save.into_iter().chain(self.senders).chain(replication) {
            let _ = thread.join();
        }
    }

    /// Whether a snapshot is running, or the replication of the next primary has yet to start.
    fn awaits_thread(&self) -> bool {
        let primary = self.hub.persistence.status().primary.clone();
        let is_started = |link| {
            self.replication
                .as_ref()
                .is_some_and(|(_, known)| Arc::ptr_eq(known, &link))
        };
        self.save.is_some() || !primary.is_none_or(is_started)
    }

    /// Whether a FLUSHALL, the conditions of `save` or new slots ask for a snapshot.
    fn needs_snapshot(&mut self, now: UnixTime) -> bool {
        if self.hub.persistence.has(Restriction::Loading) {
            return false;
        }
        let save = self.hub.persistence.status().save.clone();
        let is_resting = save.error.is_some()
            && save
                .last_attempt
                .is_some_and(|(_, ended_at)| now < ended_at + RETRY);
        let seconds = now
            .since(save.succeeded_at.max(self.hub.process.started_at))
            .as_secs();
        let changes = self.hub.stats.changes().saturating_sub(save.saved_changes);

        let is_due = self.hub.config.load().save.is_reached(seconds, changes)
            || self.care.has_unsaved_slots(&self.hub);
        save.flushes > save.attempted_flushes || !is_resting && is_due
    }

    fn start_save(&mut self) {
        if self.hub.config.load().dir.is_empty() {
            return;
        }
        let is_running = self
            .save
            .as_ref()
            .is_some_and(|thread| !thread.is_finished());
        if is_running && self.is_saving.load(Ordering::Acquire) {
            return;
        }

        self.save = None;
        // CONFIG SET may have turned `save` off since the start.
        self.hub.retire_restart_file();

        let now = self.hub.clock.unix_time();
        let is_final = self.hub.shutdown_signal.is_saving();
        if is_final {
            self.hub.persistence.status().save.running = Some((now, SavePace::Full));
        } else if self.needs_snapshot(now) {
            // One that a client has requested serves as well.
            let _ = self.hub.persistence.request_save(SavePace::Background, now);
        }
        let Some((_, pace)) = self.hub.persistence.status().save.running else {
            return;
        };

        let hub = Arc::clone(&self.hub);
        let is_stopping = Arc::clone(&self.is_stopping);
        let is_saving = Arc::clone(&self.is_saving);
        // The flag is set before the thread starts, because the thread clears it at its end.
        is_saving.store(true, Ordering::Release);
        self.save = spawn("larder-save", move || {
            if is_final {
                stop::save_first(&hub);
            } else {
                save(&hub, pace, &is_stopping);
            }
            is_saving.store(false, Ordering::Release);
            hub.persistence.notify();
            // These are the clients of SAVE, FLUSHALL and SHUTDOWN.
            hub.clients.sleepers.wake(WakeEvent::SaveEnded);
        });
    }

    fn start_senders(&mut self) {
        self.senders.retain(|thread| !thread.is_finished());
        let receivers = self.hub.persistence.status().receivers.clone();
        for receiver in receivers
            .into_iter()
            .filter(|receiver| !receiver.is_served.load(Ordering::Relaxed))
        {
            let hub = Arc::clone(&self.hub);
            let is_stopping = Arc::clone(&self.is_stopping);
            let served = Arc::clone(&receiver);
            let thread = spawn("larder-sync", move || {
                serve::send_snapshot(&hub, &served, &is_stopping)
            });
            receiver
                .is_served
                .store(thread.is_some(), Ordering::Relaxed);
            self.senders.extend(thread);
        }
    }

    /// Starts the replication of a new primary, after that of the last one has ended.
    fn start_replication(&mut self) {
        let Some(link) = self.hub.persistence.status().primary.clone() else {
            return;
        };
        if self
            .replication
            .as_ref()
            .is_some_and(|(thread, known)| Arc::ptr_eq(known, &link) || !thread.is_finished())
        {
            return;
        }
        let hub = Arc::clone(&self.hub);
        let followed = Arc::clone(&link);
        self.replication = spawn("larder-replica", move || local::replicate(&hub, &followed))
            .map(|thread| (thread, link));
    }
}
