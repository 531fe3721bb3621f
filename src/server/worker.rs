//! Worker: a thread with a current-thread runtime that serves its connections from socket to store,
//! without other threads.
//!
//! Buffers and clock readings that a connection needs only during a poll belong to the worker, in
//! `Scratch`. So an idle connection costs little more than its socket. No borrow of them may live
//! across an await.
//!
//! In a cluster, a worker also sends the changes of its share of the shards to the replicas. Only
//! that task has a timer while the worker rests. Otherwise the worker is then woken by its sockets,
//! or by the [timer thread](super::timer).

use std::future::poll_fn;
use std::io;
use std::mem;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use tokio::runtime::{Builder, LocalOptions, LocalRuntime};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{spawn_local, yield_now};
use tokio::time::sleep;
use tracing::warn;

use crate::balance::Balancer;
use crate::connection::Connection;
use crate::connection::scratch::{ClientGuard, WorkerContext};
use crate::connection::transfer::{ConnectionSlot, ConnectionTask};
use crate::limits::{CLIENT_CHECK_PERIOD_MS, CLIENT_CHECK_SLICES, WAKE_BATCH, YIELDS_PER_TICK};
use crate::net::listener::{Handoff, HandoffOrigin};
use crate::net::socket::ClientSocket;
use crate::pubsub_delivery;
use crate::replacement::InheritedState;
use crate::threads::Threads;
use crate::timer::Rest;
use larder_base::clock::UnixTime;
use larder_base::limits::HANDOFF_MAX;
use larder_base::lock::Mutex;
use larder_command::core::context::WorkerLocal;
use larder_command::scripting;
use larder_hub::Hub;
use larder_hub::cache::purge::PurgeProgress;
use larder_hub::clients::{flag, signal};
use larder_hub::security::audit::AuditEvent;
use larder_store::maintenance::MaintenanceLoop;

/// Pause before a worker tries again to advance a purge.
const PURGE_RETRY: Duration = Duration::from_millis(1);

/// A new connection needs this many passes of the runtime: to be registered, to be read, and to
/// execute its batched input.
const YIELDS_PER_ROUND: usize = 3;
/// The most sockets that tokio finds ready in one pass.
const EVENTS_PER_POLL: usize = 1024;

/// The part of a worker that other threads use. Aligned like its counters, so that no two workers
/// share a cache line.
#[repr(align(128))]
pub struct WorkerHandle {
    /// Connections for the worker to serve.
    pub queue: mpsc::Sender<Handoff>,
    /// Number of connections that the worker has or will get.
    pub connections: AtomicUsize,
    /// See [`balance`](super::balance).
    pub load_permille: AtomicU64,
    /// Notified when one of the worker's shards needs maintenance.
    pub maintenance_due: Notify,
    pub rest: Mutex<Option<Rest>>,
    pub rest_ended: Notify,
}

impl WorkerHandle {
    /// The handle of a worker that receives from `queue`.
    pub fn new(queue: mpsc::Sender<Handoff>) -> Self {
        Self {
            queue,
            connections: AtomicUsize::new(0),
            load_permille: AtomicU64::new(0),
            maintenance_due: Notify::new(),
            rest: Mutex::new(None),
            rest_ended: Notify::new(),
        }
    }
}

/// What the threads of all workers have in common.
#[derive(Clone)]
pub struct WorkerGroup {
    /// All workers, by their index.
    pub workers: Arc<[WorkerHandle]>,
    /// Tells the timer thread that a worker has ended its rest.
    pub resumed: SyncSender<()>,
    /// Becomes true when the workers must stop, even with open connections.
    pub stop: watch::Receiver<bool>,
    pub threads: Arc<Threads>,
}

/// Parameters of a worker, which are sent to its thread.
pub struct WorkerConfig {
    pub index: usize,
    pub hub: Arc<Hub>,
    pub group: WorkerGroup,
    /// Accepted connections.
    pub queue: mpsc::Receiver<Handoff>,
    /// From the thread that this one replaces.
    pub inherited: InheritedState,
}

/// Creates the handles of all workers, and the parameters with which each of them starts. See
/// [`WorkerGroup`] for the arguments.
pub(crate) fn prepare_all(
    hub: &Arc<Hub>,
    resumed: SyncSender<()>,
    stop: watch::Receiver<bool>,
    threads: Arc<Threads>,
) -> (Arc<[WorkerHandle]>, Vec<WorkerConfig>) {
    let channels = hub.stats.workers.iter().map(|_| mpsc::channel(HANDOFF_MAX));
    let (senders, queues): (Vec<_>, Vec<_>) = channels.unzip();
    let group = WorkerGroup {
        workers: senders.into_iter().map(WorkerHandle::new).collect(),
        resumed,
        stop,
        threads,
    };

    let config = |(index, queue)| WorkerConfig {
        index,
        hub: Arc::clone(hub),
        group: group.clone(),
        queue,
        inherited: InheritedState::default(),
    };
    let configs = queues.into_iter().enumerate().map(config).collect();
    (group.workers, configs)
}

/// Serves connections until the server stops. Fails only if the runtime cannot be built.
pub(crate) fn run(config: WorkerConfig) -> io::Result<()> {
    build_runtime()?.block_on(serve(config));
    Ok(())
}

/// Builds the runtime of a worker's thread.
pub(crate) fn build_runtime() -> io::Result<LocalRuntime> {
    Builder::new_current_thread()
        .enable_io()
        .enable_time()
        .build_local(LocalOptions::default())
}

/// Serves connections until the server stops, or until another thread continues as this worker.
pub(crate) async fn serve(mut config: WorkerConfig) {
    let index = config.index;
    let mut stop = config.group.stop.clone();
    let inherited = mem::take(&mut config.inherited.connections);
    let context = WorkerContext::new(config);

    // PURGE uses upstreams also on a node without a gateway.
    if context.hub.cluster.is_enabled() {
        let context = Rc::clone(&context);
        let receives_invalidations = index == 0 && context.hub.config.load().gateway_port != 0;
        spawn_local(async move {
            larder_gateway::maintain(&context.upstreams, receives_invalidations).await
        });
    }

    let thread = &context.thread;
    thread.spawn_background(run_client_checks(Rc::clone(&context)));
    thread.spawn_background(run_maintenance(Rc::clone(&context)));
    thread.spawn_background(run_purges(Rc::clone(&context)));
    if context.hub.cluster.is_enabled() {
        thread.spawn_background(pubsub_delivery::deliver(Rc::clone(&context)));
        let hub = Arc::clone(&context.hub);
        thread.spawn_background(async move { hub.replication.run_sender(index).await });
    }
    thread.spawn_background(run_rounds(Rc::clone(&context)));
    thread.spawn_background(run_wake_queue(Rc::clone(&context)));

    for handoff in inherited {
        context.start_connection(handoff);
    }
    thread.spawn_background(accept_connections(Rc::clone(&context)));

    tokio::select! {
        // An error means that the sender is gone. The worker must stop then, too.
        _ = stop.wait_for(|stopped| *stopped) => {}
        () = context.finish_replaced() => {
            context.end_remaining_subscriptions().await;
            context.drop_interpreters();
        }
    }
}

async fn accept_connections(context: Rc<WorkerContext>) {
    while let Some(handoff) = poll_fn(|cx| context.thread.poll_accepted(cx)).await {
        context.start_connection(handoff);
    }
}

impl WorkerContext {
    /// The part of this worker that other threads use.
    pub(super) fn handle(&self) -> &WorkerHandle {
        &self.thread.group.workers[self.index]
    }

    /// Call it whenever a connection is polled. It ends the worker's rest.
    #[inline]
    pub(super) fn note_activity(&self) {
        if !self.thread.is_active.get() {
            self.become_active();
        }
    }

    #[cold]
    fn become_active(&self) {
        self.thread.is_active.set(true);
        self.handle().rest_ended.notify_waiters();
    }

    /// Waits until a connection is polled, or the timer thread finds that the rest has ended.
    async fn rest(&self, rest: Rest) {
        let handle = self.handle();
        let ended = handle.rest_ended.notified();
        handle.load_permille.store(0, Ordering::Relaxed);
        *handle.rest.lock() = Some(rest);
        ended.await;
    }

    fn start_connection(self: &Rc<Self>, handoff: Handoff) {
        let Handoff {
            socket,
            client,
            origin,
        } = handoff;
        let guard = ClientGuard {
            context: Rc::clone(self),
            client: Arc::clone(&client),
            has_moved: false,
        };

        let has_changed_worker = client.worker.swap(self.index, Ordering::Relaxed) != self.index;
        self.stats
            .borrow()
            .connections_moved_in
            .add(u64::from(has_changed_worker));

        let connection = match (ClientSocket::register(socket), origin) {
            (Ok(socket), HandoffOrigin::Accepted(listener_kind, fence)) => {
                self.stats.borrow().connections_opened.add(1);
                Connection::new(guard, socket, listener_kind, fence)
            }
            (Ok(socket), HandoffOrigin::Link(fence)) => {
                self.stats.borrow().connections_opened.add(1);
                Connection::for_link(guard, socket, fence)
            }
            (Ok(socket), HandoffOrigin::Moved(moved)) => Connection::resume(guard, socket, *moved),
            (Err(error), origin) => {
                warn!("cannot serve {}: {error}", client.peer);
                if let HandoffOrigin::Moved(moved) = origin {
                    moved.close(&guard);
                }
                return;
            }
        };

        let slot = ConnectionSlot::new(
            connection,
            has_changed_worker.then(|| self.hub.clock.mono_ns()),
        );
        self.connections
            .borrow_mut()
            .push_back(Rc::downgrade(&slot));
        spawn_local(ConnectionTask(slot));
    }

    /// Drops this thread's interpreters, so that their memory is no longer counted.
    fn drop_interpreters(&self) {
        let WorkerLocal { hub, state, .. } = &mut self.scratch.borrow_mut().worker;
        scripting::manage::clear_interpreter(hub, state);
        scripting::function::manage::clear_interpreter(hub, state);
    }

    /// Removes the remaining subscriptions of closed connections, some at a time.
    async fn end_remaining_subscriptions(&self) {
        loop {
            let next = self.ending_subscriptions.borrow_mut().pop_front();
            let Some((client, subscriptions)) = next else {
                return;
            };
            self.end_subscriptions(client, subscriptions);
            yield_now().await;
        }
    }

    /// Checks the next `count` connections. Closes those that are idle, unauthenticated or over
    /// their output limit for too long. Returns the time until which those connections need no
    /// further check, unless they are polled.
    fn enforce_client_limits(&self, count: usize, now: UnixTime) -> UnixTime {
        let config = self.hub.config.load();
        let timeout = Duration::from_secs(config.timeout);
        let auth_timeout = Duration::from_secs(config.auth_timeout);
        let limits = &config.client_output_buffer_limit;

        let mut connections = self.connections.borrow_mut();
        let mut due = UnixTime::MAX;
        for _ in 0..count.min(connections.len()) {
            let Some(entry) = connections.pop_front() else {
                break;
            };
            let Some(slot) = entry.upgrade() else {
                continue;
            };

            let client = &slot.client;
            let idle = client.idle_time(now);
            let may_be_idle = client.has(
                flag::MONITOR | flag::PUBSUB | flag::BLOCKED | flag::LINK | flag::IMPORT_SOURCE,
            );
            let can_time_out = !timeout.is_zero() && !may_be_idle;
            let needs_password =
                client.has(flag::AWAITS_AUTH) && !self.hub.allows_anonymous_discovery(client);
            let must_log_in =
                !auth_timeout.is_zero() && (needs_password || client.has(flag::HANDSHAKE));
            let is_late = must_log_in && now > client.connected_at + auth_timeout;

            self.hub.count_client_memory(client, &config);
            if is_late {
                self.hub.audit(
                    client,
                    AuditEvent::Denial,
                    "did not authenticate within auth-timeout",
                );
            }
            if is_late {
                client.kill();
            } else if can_time_out && idle > timeout {
                client.signal(signal::IDLE);
            } else if client.exceeds_output_limit(
                client.unsent_bytes(),
                client.output_limit(limits),
                now,
            ) {
                client.kill_for_output_limit();
            }

            if client.unsent_bytes() > 0 {
                due = now;
            }
            if must_log_in {
                due = due.min(client.connected_at + auth_timeout);
            }
            if can_time_out {
                due = due.min(now + timeout.saturating_sub(idle));
            }
            connections.push_back(entry);
        }
        due
    }
}

/// Once a second, checks the worker's connections and moves busy ones to idle workers. After a
/// second without activity, the checks pause until the next request, or until the timer thread
/// wakes the worker.
async fn run_client_checks(context: Rc<WorkerContext>) {
    let hub = &context.hub;
    let mut balancer = Balancer::new(&context);
    loop {
        if context.handle().rest.lock().take().is_some() {
            // If the channel is full, the timer thread is about to wake anyway.
            let _ = context.thread.group.resumed.try_send(());
            balancer = Balancer::new(&context);
        }

        context.thread.is_active.set(false);
        let mut rest = Rest {
            until_ms: u64::MAX,
            config_version: hub.config.version(),
        };

        // The list shrinks as closed connections leave it. A share of the remainder would never
        // reach its end, and the worker would rest without knowing the deadlines there.
        let count = context
            .connections
            .borrow()
            .len()
            .div_ceil(CLIENT_CHECK_SLICES);
        for _ in 0..CLIENT_CHECK_SLICES {
            sleep(Duration::from_millis(CLIENT_CHECK_PERIOD_MS)).await;

            let due = context.enforce_client_limits(count, hub.clock.unix_time());
            rest.until_ms = rest.until_ms.min(due.as_millis());
            context.end_remaining_subscriptions().await;
        }

        balancer.balance(&context);
        if !context.thread.is_active.get() && hub.clock.wall_ms() < rest.until_ms {
            context.rest(rest).await;
        }
    }
}

/// Wakes subscribers with new messages, a few at a time. In between, the runtime polls the sockets.
async fn run_wake_queue(context: Rc<WorkerContext>) {
    let Some(wake_queue) = context.hub.pubsub.wake_queue(context.index) else {
        return;
    };
    loop {
        poll_fn(|cx| wake_queue.poll_wake(cx, WAKE_BATCH)).await;
        yield_now().await;
    }
}

/// Does this worker's rounds for the [order of writes](larder_hub::clients::write_order).
async fn run_rounds(context: Rc<WorkerContext>) {
    let mut requested = context.hub.write_order.subscribe();
    loop {
        let round = *requested.borrow_and_update();
        // At each yield, the runtime polls the sockets and runs the tasks that are ready.
        let sockets = context.handle().connections.load(Ordering::Relaxed);
        for _ in 0..YIELDS_PER_ROUND + sockets / EVENTS_PER_POLL {
            yield_now().await;
        }
        context.hub.finish_round(context.index, round);

        // The hub has the sender, so this cannot fail.
        drop(requested.changed().await);
    }
}

/// Does the work that the timer thread finds in this worker's shards: expiration, eviction
/// and defragmentation.
async fn run_maintenance(context: Rc<WorkerContext>) {
    let hub = &context.hub;
    let mut maintenance = MaintenanceLoop::new(context.index, hub.stats.workers.len());
    loop {
        context.handle().maintenance_due.notified().await;
        while !hub.process.background_paused.load(Ordering::Relaxed) {
            let now = hub.clock.unix_time();
            let started_ns = hub.clock.mono_ns();
            let may_remove = || hub.clients.paused(now).is_none();
            let pause_ms = maintenance.tick(
                &hub.keyspace,
                now.as_millis(),
                || hub.clock.mono_ns(),
                may_remove,
            );
            hub.finish_maintenance(context.index, now);

            let elapsed_ns = hub.clock.mono_ns().saturating_sub(started_ns);
            let threshold_ms = hub.config.load().latency_monitor_threshold;
            hub.stats
                .latency
                .record("expire-cycle", threshold_ms, elapsed_ns, now);

            match pause_ms {
                None => break,
                // The runtime polls the sockets in between.
                Some(0) => {
                    for _ in 0..YIELDS_PER_TICK {
                        yield_now().await;
                    }
                }
                Some(pause_ms) => sleep(Duration::from_millis(pause_ms)).await,
            }
        }
    }
}

/// Advances the running purges. Between two slices, the runtime polls the sockets.
async fn run_purges(context: Rc<WorkerContext>) {
    let hub = &context.hub;
    let mut additions = hub.purges.subscribe();
    loop {
        match hub.purges.run_slice(hub) {
            PurgeProgress::Advanced => yield_now().await,
            PurgeProgress::Stalled => sleep(PURGE_RETRY).await,
            // The hub has the sender, so this cannot fail.
            PurgeProgress::Finished => drop(additions.changed().await),
        }
    }
}
