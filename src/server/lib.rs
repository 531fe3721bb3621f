//! Sockets, tasks and timers for clients. The worker that owns a connection executes its commands
//! in place. This crate does not know what a command means.
//!
//! Threads: one accepts connections and runs the shutdown, `threads` workers serve clients, one
//! runs long scripts, and one does the periodic work.
//!
//! - [`net`]: listeners, client sockets, and the limit of file descriptors.
//! - [`worker`]: a thread with its runtime and connections.
//! - [`timer`]: the thread for periodic work, which lets idle workers sleep.
//! - [`balance`]: moves busy connections from a loaded worker to an idle one.
//! - [`connection`]: reads requests, executes them and writes replies.
//! - [`pubsub_delivery`]: delivers messages published on other nodes.
//! - [`script_thread`]: runs long scripts.
//! - [`replacement`]: replaces a worker's thread that a script holds.
//! - [`threads`]: the threads and their end.
//! - [`shutdown`]: signals, the final drain, and the end of all connections.
//! - [`simulated`]: one worker inside the simulation.
#![warn(unreachable_pub)]

mod balance;
mod connection;
mod limits;
pub mod net;
mod pubsub_delivery;
mod replacement;
mod script_thread;
pub mod shutdown;
pub mod simulated;
mod threads;
mod timer;
mod worker;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use anyhow::Context;
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{error, info};

use crate::net::listener::{Acceptor, BoundListener};
use crate::threads::Threads;
use crate::worker::WorkerHandle;
use larder_config::Config;
use larder_hub::Hub;
use larder_hub::mailboxes::shutdown_signal::ShutdownMode;

/// Running server. Dropping it stops all threads and waits for them.
pub struct Server {
    hub: Arc<Hub>,
    local_addrs: Vec<SocketAddr>,
    /// The accepting thread. It ends after the others, or leaves them behind.
    acceptor: Threads,
    threads: Arc<Threads>,
}

impl Server {
    /// Binds all addresses, and starts the threads. On error nothing is running, and the message is
    /// a single line.
    pub fn start(hub: Arc<Hub>, config: &Config) -> anyhow::Result<Self> {
        net::fd_limit::ensure_limit(&hub)?;
        let bound = net::listener::bind(config)?;

        let address = if config.prefers_tls_port() {
            BoundListener::tls_address
        } else {
            BoundListener::address
        };
        let local_addrs: Vec<SocketAddr> = bound.iter().filter_map(address).collect();
        if let Some(first) = local_addrs.first() {
            hub.process.client_port.get_or_init(|| first.port());
        }

        let threads = Arc::new(Threads::new(Arc::clone(&hub)));
        let acceptor = Threads::new(Arc::clone(&hub));
        let server = Self {
            hub,
            local_addrs,
            acceptor,
            threads,
        };
        // If a thread fails to start, dropping the server stops the others.
        server
            .start_threads(bound)
            .context("cannot start a thread")?;
        Ok(server)
    }

    fn start_threads(&self, bound: Vec<BoundListener>) -> io::Result<()> {
        let (stop, stopped) = watch::channel(false);
        let (resumed, resumptions) = sync_channel(1);
        let (workers, configs) = worker::prepare_all(
            &self.hub,
            resumed,
            stopped.clone(),
            Arc::clone(&self.threads),
        );
        for config in configs {
            let name = format!("larder-{}", config.index);
            self.threads.spawn(name, move || worker::run(config))?;
        }

        let hub = Arc::clone(&self.hub);
        let handles = Arc::clone(&workers);
        self.threads.spawn("larder-timer".to_owned(), move || {
            timer::run(&hub, &handles, &resumptions, &stopped);
            Ok(())
        })?;

        let hub = Arc::clone(&self.hub);
        let requests = self.hub.scripting.running.open_offload_queue();
        self.threads.spawn("larder-scripts".to_owned(), move || {
            script_thread::run(hub, requests);
            Ok(())
        })?;

        let hub = Arc::clone(&self.hub);
        let threads = Arc::clone(&self.threads);
        self.acceptor.spawn("larder-accept".to_owned(), move || {
            let mut drained_since_ns = hub.clock.mono_ns();
            let outcome = accept(&hub, bound, &workers, &mut drained_since_ns);
            stop.send_replace(true);
            hub.scripting.running.close_offload_queue();
            shutdown::wait_for_threads(&hub, &threads, drained_since_ns);
            outcome
        })
    }

    /// TCP addresses of the client port, in the order of `bind`. It is `tls-port` if only that
    /// serves, or if a cluster announces it.
    pub fn local_addrs(&self) -> &[SocketAddr] {
        &self.local_addrs
    }

    /// Waits until the server has stopped.
    pub fn wait(self) {
        self.acceptor.join();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if !self.acceptor.is_empty() || !self.threads.is_empty() {
            self.hub
                .shutdown_signal
                .request(ShutdownMode::Immediate, "failed start");
            self.hub.scripting.running.close_offload_queue();
            self.acceptor.join();
            self.threads.join();
        }
    }
}

/// Runs the accepting thread: accepts connections until a shutdown, then closes them. If the
/// shutdown is aborted in time, it binds the listeners again and continues. `drained_since_ns` gets
/// the time at which it began to close them.
fn accept(
    hub: &Arc<Hub>,
    mut bound: Vec<BoundListener>,
    workers: &Arc<[WorkerHandle]>,
    drained_since_ns: &mut u64,
) -> io::Result<()> {
    let runtime = Builder::new_current_thread()
        .enable_io()
        .enable_time()
        .build()?;
    runtime.block_on(async {
        let addresses: Vec<SocketAddr> = bound.iter().filter_map(BoundListener::address).collect();
        loop {
            let mut acceptors = JoinSet::new();
            for listener in bound {
                acceptors.spawn(Acceptor::new(Arc::clone(hub), Arc::clone(workers)).run(listener));
            }
            let links = hub.cluster.gateway_links.listen();
            acceptors.spawn(Acceptor::new(Arc::clone(hub), Arc::clone(workers)).run_links(links));

            let outcome = tokio::select! {
                () = hub.shutdown_signal.wait_requested(ShutdownMode::Graceful) => Ok(()),
                Some(Ok(Err(error))) = acceptors.join_next() => Err(error),
            };

            // A node serves and redirects clients while it leaves, so the listeners close only
            // afterwards.
            if outcome.is_ok() {
                info!("shutting down ({})", hub.shutdown_signal.source());
                shutdown::leave_cluster(hub).await;
            }
            acceptors.shutdown().await;
            if outcome.is_err() {
                hub.shutdown_signal
                    .request(ShutdownMode::Immediate, "failed listener");
            }

            *drained_since_ns = hub.clock.mono_ns();
            if shutdown::drain(hub).await {
                return outcome;
            }

            info!("shutdown aborted; accepting connections again");
            bound =
                net::listener::rebind(&addresses, &hub.config.load()).unwrap_or_else(|reason| {
                    error!("{reason:#}; shutting down");
                    hub.shutdown_signal
                        .request(ShutdownMode::Graceful, "failed listener");
                    Vec::new()
                });
        }
    })
}
