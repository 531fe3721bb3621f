//! Shutdown by a signal, the SHUTDOWN command, or the program that embeds the server.
//!
//! A cluster node first migrates its slots. Then the listeners close, and so do idle connections.
//! The others finish the requests that they have received and write the replies. At the deadline
//! all remaining connections are cut. Until then SHUTDOWN ABORT can cancel the shutdown. A command
//! that does not end cannot delay it further.
//!
//! A single server that ends with the RDB file saves it before all that, and goes on serving if it
//! cannot: see `Hub::request_shutdown`.
//!
//! A second signal ends the process at once, unless it arrives within `SAME_SIGNAL_NS`: `timeout`
//! and terminals signal both the process and its group. If the first one was refused, the server
//! tries once more to save, and then ends in any case.

use std::io;
use std::process;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustix::process::Signal;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use crate::threads::Threads;
use larder_base::text::counted;
use larder_cluster_rules::node_removal::Step;
use larder_cluster_rules::slot_table::MembershipState;
use larder_hub::Hub;
use larder_hub::clients;
use larder_hub::cluster::AdminRequest;
use larder_hub::mailboxes::persistence::Restriction;
use larder_hub::mailboxes::shutdown_signal::ShutdownMode;

/// Signals within this time after the first one count as the same.
const SAME_SIGNAL_NS: u64 = 1_000_000_000;
/// Least time that threads have to end, even if the clients have used up `shutdown-timeout`.
const THREADS_WAIT_MIN: Duration = Duration::from_secs(2);
/// Time that a shard's lock must stay taken to count as held by a command. A snapshot takes it only
/// briefly.
const HELD_LOCK_WAIT: Duration = Duration::from_secs(1);

/// Starts a thread that handles signals for the rest of the process. SIGTERM and SIGINT start a
/// shutdown, and a second one exits with code 1. SIGHUP calls `on_hangup`. Fails if the handlers
/// cannot be installed.
pub fn handle_signals(hub: &Arc<Hub>, on_hangup: impl Fn() + Send + 'static) -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_io().build()?;
    let inside = runtime.enter();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    // The handler stays installed. A write beyond `ulimit -f` then fails instead of ending the
    // process.
    drop(signal(SignalKind::from_raw(Signal::XFSZ.as_raw()))?);
    drop(inside);

    let hub = Arc::clone(hub);
    thread::Builder::new()
        .name("larder-signals".to_owned())
        .spawn(move || {
            runtime.block_on(async {
                let mut first_ns = None;
                let mut saves_at_first = 0;
                loop {
                    let name = tokio::select! {
                        _ = terminate.recv() => "SIGTERM",
                        _ = interrupt.recv() => "SIGINT",
                        _ = hangup.recv() => {
                            on_hangup();
                            continue;
                        }
                    };

                    let now_ns = hub.clock.mono_ns();
                    let is_stopping = hub.shutdown_signal.requested().is_some();
                    let save = hub.persistence.status().save.clone();
                    // After a snapshot has succeeded, a refused signal belongs to an earlier fault.
                    let cannot_save = save.error.is_some() && save.successes == saves_at_first;

                    match first_ns.filter(|_| is_stopping || cannot_save) {
                        None => {
                            first_ns = Some(now_ns);
                            saves_at_first = save.successes;
                            hub.request_shutdown(ShutdownMode::Graceful, name);
                        }
                        Some(first_ns) if now_ns.saturating_sub(first_ns) < SAME_SIGNAL_NS => {}
                        Some(_) if !is_stopping => {
                            // The first signal was refused because the save failed. This one
                            // bypasses `Hub::request_shutdown`, which could refuse it again.
                            first_ns = Some(now_ns);
                            hub.shutdown_signal.request(ShutdownMode::Graceful, name);
                        }
                        Some(_) => {
                            warn!("{name} again: exiting immediately");
                            process::exit(1);
                        }
                    }
                }
            });
        })?;
    Ok(())
}

/// Migrates the slots of a cluster node to the others, or leaves them for a restart, until that
/// makes no progress for `cluster-drain-timeout`. Clients are served and redirected in that time.
/// An immediate shutdown ends it early.
pub async fn leave_cluster(hub: &Hub) {
    if !hub.cluster.is_enabled()
        || hub.config.load().cluster_drain_timeout == 0
        || hub.persistence.has(Restriction::Loading)
    {
        return;
    }

    let restarts = hub.returns_after_shutdown();
    // A signal cannot be refused, so an obstacle to the drain only gets a warning. Without a
    // successor the whole cluster ends, which is no fault.
    let view = hub.cluster.router.view();
    if !restarts
        && view.table.has_successor_for(view.node_id)
        && let Some(obstacle) = hub.forecast(Step::Drain(view.node_id))
    {
        warn!("draining: {}", obstacle.reason);
    }

    let state = if restarts {
        MembershipState::Restarting
    } else {
        MembershipState::Draining
    };
    hub.shutdown_signal.record_progress(hub.clock.boot_time());
    let outcome = match hub.cluster.request(AdminRequest::ShutDown(state)) {
        Ok(outcome) => outcome,
        Err(reason) => return warn!("shutting down without migrating the slots: {reason}"),
    };

    tokio::select! {
        biased;
        () = hub.shutdown_signal.wait_requested(ShutdownMode::Immediate) => {}
        () = hub.shutdown_signal.wait_aborted() => {}
        _ = outcome => {}
        // The node logs the result. It ends the drain itself before this time, unless its thread is
        // delayed.
        () = until_drain_stalls(hub) => {}
    }

    // SHUTDOWN ABORT has withdrawn the request, so the node must stay in the cluster.
    if hub.shutdown_signal.requested().is_none()
        && let Err(reason) = hub.cluster.request(AdminRequest::Undrain(None))
    {
        warn!("cannot cancel the drain: {reason}");
    }
}

async fn until_drain_stalls(hub: &Hub) {
    loop {
        let deadline = hub.shutdown_signal.drain_deadline(&hub.config.load());
        match deadline.since(hub.clock.boot_time()) {
            Duration::ZERO => return,
            left => sleep(left).await,
        }
    }
}

/// Closes all connections: idle ones at once, the others when their replies are written. After
/// `shutdown-timeout`, or at an immediate shutdown, it cuts the remaining ones. The listeners must
/// be closed before. Returns false if the shutdown was aborted, and the remaining clients are then
/// served as before.
pub async fn drain(hub: &Hub) -> bool {
    hub.clients.signal_all(clients::signal::DRAIN);
    let time_limit = Duration::from_secs(hub.config.load().shutdown_timeout);
    let drained = timeout(time_limit, async {
        tokio::select! {
            biased;
            () = hub.clients.wait_until_empty() => {}
            () = hub.shutdown_signal.wait_requested(ShutdownMode::Immediate) => {}
            () = hub.shutdown_signal.wait_aborted() => {}
        }
    });
    drop(drained.await);

    if !hub.shutdown_signal.commit() {
        return false;
    }

    let remaining = hub.clients.connected();
    if remaining > 0 {
        info!(
            "closing {} with unsent replies",
            counted(remaining as u64, "connection")
        );
        hub.clients.signal_all(clients::signal::KILL);
    }
    true
}

/// Waits for the threads that were told to stop, until `shutdown-timeout` after `drained_since_ns`.
/// The shutdown then continues without them. If one holds a shard, no snapshot is possible, and the
/// process exits with code 1.
pub(crate) fn wait_for_threads(hub: &Hub, threads: &Threads, drained_since_ns: u64) {
    let used = Duration::from_nanos(hub.clock.mono_ns().saturating_sub(drained_since_ns));
    let left = Duration::from_secs(hub.config.load().shutdown_timeout).saturating_sub(used);
    let running = threads.join_within(left.max(THREADS_WAIT_MIN)).join(", ");
    if running.is_empty() {
        return;
    }
    let keyspace = &hub.keyspace;
    let is_locked = |shard| keyspace.try_lock_for(shard, HELD_LOCK_WAIT).is_none();
    if (0..keyspace.shards()).any(is_locked) || keyspace.has_reservations() {
        error!(
            "a command on thread {running} still holds keys after shutdown-timeout; exiting without a snapshot"
        );
        process::exit(1);
    }
    warn!(
        "a command on thread {running} still runs after shutdown-timeout; shutting down without it"
    );
}
