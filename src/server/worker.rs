//! Worker: a thread with a current-thread runtime that serves its connections from socket to store, without
//! other threads.
//!
//! Buffers and clock readings that a connection needs only during a poll belong to the worker, in `Scratch`.
//! So an idle connection costs little more than its socket. No borrow of them may live across an await.

use std::future::poll_fn;
use std::io;
use std::mem;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::runtime::{Builder, LocalOptions, LocalRuntime};
use tokio::sync::{mpsc, watch};
use tokio::task::{spawn_local, yield_now};
use tokio::time::sleep;
use tracing::warn;

use crate::base::limits::{
    CLIENT_CHECK_PERIOD_MS, CLIENT_CHECK_SLICES, CLOSE_LINGER_MS, WAKE_BATCH, YIELDS_PER_TICK,
};
use crate::command::core::context::WorkerLocal;
use crate::command::scripting;
use crate::hub::Hub;
use crate::hub::clients::{flag, signal};
use crate::hub::purge::PurgeProgress;
use crate::hub::security::audit::AuditEvent;
use crate::hub::stats::rates::Throughput;
use crate::server::connection::Connection;
use crate::server::connection::scratch::{ClientGuard, WorkerContext};
use crate::server::connection::transfer::{ConnectionSlot, ConnectionTask};
use crate::server::gateway;
use crate::server::net::listener::{Handoff, HandoffOrigin};
use crate::server::net::stream::ClientStream;
use crate::server::pubsub_delivery;
use crate::server::replacement::InheritedState;
use crate::server::threads::Threads;
use crate::store::maintenance::MaintenanceLoop;

/// Pause before a worker tries again to advance a purge.
const PURGE_RETRY: Duration = Duration::from_millis(1);

/// Parameters of a worker, which are sent to its thread.
pub struct WorkerConfig {
    pub index: usize,
    pub hub: Arc<Hub>,
    pub connections: Arc<AtomicUsize>,
    /// Accepted connections.
    pub queue: mpsc::Receiver<Handoff>,
    /// The other end of `queue`.
    pub queue_sender: mpsc::WeakSender<Handoff>,
    /// Becomes true when the worker must stop, even with open connections.
    pub stop: watch::Receiver<bool>,
    pub threads: Arc<Threads>,
    /// From the thread that this one replaces.
    pub inherited: InheritedState,
}

/// Serves connections until the server stops. Fails only if the runtime cannot be built.
pub fn run(config: WorkerConfig) -> io::Result<()> {
    build_runtime()?.block_on(serve(config));
    Ok(())
}

/// Builds the runtime of a worker's thread.
pub fn build_runtime() -> io::Result<LocalRuntime> {
    Builder::new_current_thread().enable_io().enable_time().build_local(LocalOptions::default())
}

/// Serves connections until the server stops, or until another thread continues as this worker.
pub async fn serve(mut config: WorkerConfig) {
    let index = config.index;
    let mut stop = config.stop.clone();
    let inherited = mem::take(&mut config.inherited.connections);
    let context = WorkerContext::new(config);
    // PURGE uses upstreams also on a node without a gateway.
    if context.hub.cluster.is_enabled() {
        let context = Rc::clone(&context);
        let receives_invalidations = index == 0 && context.hub.config.load().gateway_port != 0;
        spawn_local(async move { gateway::maintain(&context.upstreams, receives_invalidations).await });
    }
    let thread = &context.thread;
    thread.spawn_background(run_client_checks(Rc::clone(&context)));
    thread.spawn_background(run_maintenance(Rc::clone(&context)));
    thread.spawn_background(run_purges(Rc::clone(&context)));
    if context.hub.cluster.is_enabled() {
        thread.spawn_background(pubsub_delivery::deliver(Rc::clone(&context)));
    }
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
    fn start_connection(self: &Rc<Self>, handoff: Handoff) {
        let Handoff { socket, client, origin } = handoff;
        let guard = ClientGuard { context: Rc::clone(self), client: Arc::clone(&client), has_moved: false };
        let connection = match (ClientStream::register(socket), origin) {
            (Ok(stream), HandoffOrigin::Accepted(listener_kind)) => {
                self.stats.borrow().connections_opened.add(1);
                Connection::new(guard, stream, listener_kind)
            }
            (Ok(stream), HandoffOrigin::Moved(moved)) => Connection::resume(guard, stream, *moved),
            (Err(error), origin) => {
                warn!("cannot serve {}: {error}", client.peer);
                if let HandoffOrigin::Moved(moved) = origin {
                    moved.close(&guard);
                }
                return;
            }
        };
        let slot = ConnectionSlot::new(connection);
        self.connections.borrow_mut().push_back(Rc::downgrade(&slot));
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
            let Some((client, subscriptions)) = next else { return };
            self.end_subscriptions(client, subscriptions);
            yield_now().await;
        }
    }

    /// Checks one of [`CLIENT_CHECK_SLICES`] parts of the connections. Closes those that are idle, closing,
    /// unauthenticated or over their output limit for too long.
    fn enforce_client_limits(&self, now_ms: u64) {
        let config = self.hub.config.load();
        let timeout_ms = config.timeout.saturating_mul(1000);
        let auth_ms = config.auth_timeout * 1000;
        let memory_bytes = config.clients_limit_bytes();
        let limits = &config.client_output_buffer_limit;
        let mut connections = self.connections.borrow_mut();
        for _ in 0..connections.len().div_ceil(CLIENT_CHECK_SLICES) {
            let Some(entry) = connections.pop_front() else { return };
            let Some(slot) = entry.upgrade() else { continue };
            let client = &slot.client;
            let idle_ms = client.idle_ms(now_ms);
            let may_be_idle =
                client.has(flag::MONITOR | flag::PUBSUB | flag::BLOCKED | flag::LINK | flag::IMPORT_SOURCE);
            let is_late = auth_ms > 0 && client.has(flag::STRANGER) && now_ms > client.connected_ms + auth_ms;
            self.hub.update_client_share(client, memory_bytes);
            if is_late {
                self.hub.audit(client, AuditEvent::Denial, "did not authenticate within auth-timeout");
            }
            if is_late || client.has(flag::CLOSING) && idle_ms > CLOSE_LINGER_MS {
                client.kill();
            } else if timeout_ms > 0 && idle_ms > timeout_ms && !may_be_idle {
                client.signal(signal::IDLE);
            } else if client.exceeds_output_limit(client.unsent_bytes(), client.output_limit(limits), now_ms)
            {
                client.kill_for_output_limit();
            }
            connections.push_back(entry);
        }
    }
}

async fn run_client_checks(context: Rc<WorkerContext>) {
    loop {
        sleep(Duration::from_millis(CLIENT_CHECK_PERIOD_MS)).await;
        context.enforce_client_limits(context.hub.clock.wall_ms());
        if context.index == 0 {
            context.hub.check_memory();
            context.hub.record_floods(false);
        }
        context.end_remaining_subscriptions().await;
    }
}

/// Wakes subscribers with new messages, a few at a time. In between, the runtime polls the sockets.
async fn run_wake_queue(context: Rc<WorkerContext>) {
    let Some(wake_queue) = context.hub.pubsub.wake_queue(context.index) else { return };
    loop {
        poll_fn(|cx| wake_queue.poll_wake(cx, WAKE_BATCH)).await;
        yield_now().await;
    }
}

/// Runs this worker's share of the store's maintenance: expiration, eviction and defragmentation.
async fn run_maintenance(context: Rc<WorkerContext>) {
    let mut maintenance = MaintenanceLoop::new(context.index, context.hub.stats.workers.len());
    loop {
        if context.hub.process.background_paused.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(CLIENT_CHECK_PERIOD_MS)).await;
            continue;
        }
        let now_ms = context.hub.clock.wall_ms();
        let started_ns = context.hub.clock.mono_ns();
        let clock = || context.hub.clock.mono_ns();
        let may_remove = || context.hub.clients.paused(now_ms).is_none();
        let pause_ms = maintenance.tick(&context.hub.keyspace, now_ms, clock, may_remove);
        if context.hub.keyspace.has_events() {
            context.hub.keyspace_events.publish_store_events(&context.hub.keyspace);
        }
        context.hub.maintain_tracking(context.index, context.hub.stats.workers.len(), now_ms);
        let elapsed_ns = context.hub.clock.mono_ns().saturating_sub(started_ns);
        let threshold_ms = context.hub.config.load().latency_monitor_threshold;
        context.hub.stats.latency.record("expire-cycle", threshold_ms, elapsed_ns, now_ms);
        context.hub.stats.rates.sample(now_ms, || throughput(&context.hub));
        match pause_ms {
            // The runtime polls the sockets in between.
            0 => {
                for _ in 0..YIELDS_PER_TICK {
                    yield_now().await;
                }
            }
            _ => sleep(Duration::from_millis(pause_ms)).await,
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

/// Sums the statistics of all workers.
fn throughput(hub: &Hub) -> Throughput {
    hub.stats.threads().fold(Throughput::default(), |sum, stats| Throughput {
        commands: sum.commands + stats.commands_processed.get() as f64,
        input_bytes: sum.input_bytes + stats.net_input_bytes.get() as f64,
        output_bytes: sum.output_bytes + stats.net_output_bytes.get() as f64,
    })
}
