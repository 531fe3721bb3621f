//! Replacement of a worker's thread.
//!
//! A long script moves to the script thread only if it can restart there. Otherwise it keeps its
//! worker's thread. After `busy-reply-threshold`, or 5 seconds, it calls
//! `WorkerContext::replace_thread` at its checkpoints. A new thread then continues as this worker:
//! with its other connections, its accepted sockets and its background tasks.
//!
//! The old thread finishes the script, returns that connection to the worker and ends. Clients that
//! are blocked on another node stay on the old thread until they are served. Otherwise an element
//! that is popped for them could be lost.
//!
//! Bound: [`REPLACED_THREADS_MAX`](larder_base::limits::REPLACED_THREADS_MAX) old threads. While
//! there are that many, further workers wait for their scripts.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io;
use std::mem;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::sync::{Notify, mpsc};
use tokio::task::spawn_local;
use tracing::{info, warn};

use crate::connection::scratch::WorkerContext;
use crate::connection::transfer::{ConnectionSlot, HandoffTiming};
use crate::net::listener::Handoff;
use crate::worker::{self, WorkerConfig, WorkerGroup};
use larder_base::text::counted;
use larder_command::core::subscriptions::Subscriptions;
use larder_hub::clients::Client;
use larder_hub::pubsub::forward::Scope;
use larder_hub::stats::workers::WorkerStats;

type BackgroundTask = RefCell<Option<Pin<Box<dyn Future<Output = ()>>>>>;

/// State of a worker that its next thread takes over.
#[derive(Default)]
pub struct InheritedState {
    pub connections: Vec<Handoff>,
    /// Subscriptions of closed connections that are still being removed.
    pub ending_subscriptions: VecDeque<(Arc<Client>, Subscriptions)>,
    /// Messages from other nodes that are only partly delivered.
    pub undelivered: Option<(Scope, Bytes)>,
}

/// A worker's thread, with all that another one needs to replace it.
pub(crate) struct WorkerThread {
    pub(super) group: WorkerGroup,
    /// Accepted connections; `None` after the replacement.
    queue: RefCell<Option<mpsc::Receiver<Handoff>>>,
    /// A connection was polled in this round of the client checks.
    pub(super) is_active: Cell<bool>,
    background_tasks: RefCell<Vec<Weak<BackgroundTask>>>,
    is_replaced: Cell<bool>,
    /// A replacement has failed, and the log says so.
    has_failed: Cell<bool>,
    /// Connections that return to the worker after the replacement.
    returning: RefCell<Vec<Handoff>>,
    /// A connection has left the replaced thread.
    connection_left: Notify,
}

impl WorkerThread {
    /// The thread that starts with this configuration.
    pub(crate) fn new(group: WorkerGroup, queue: mpsc::Receiver<Handoff>) -> Self {
        Self {
            group,
            queue: RefCell::new(Some(queue)),
            is_active: Cell::new(false),
            background_tasks: RefCell::default(),
            is_replaced: Cell::new(false),
            has_failed: Cell::new(false),
            returning: RefCell::default(),
            connection_left: Notify::new(),
        }
    }

    /// Whether another thread continues as this worker.
    #[inline]
    pub(crate) fn is_replaced(&self) -> bool {
        self.is_replaced.get()
    }

    /// Starts a background task of the worker. It ends if the thread is replaced.
    pub(crate) fn spawn_background(&self, task: impl Future<Output = ()> + 'static) {
        let slot: Rc<BackgroundTask> = Rc::new(RefCell::new(Some(Box::pin(task))));
        self.background_tasks
            .borrow_mut()
            .push(Rc::downgrade(&slot));
        spawn_local(poll_fn(move |cx| match slot.borrow_mut().as_mut() {
            Some(task) => task.as_mut().poll(cx),
            None => Poll::Ready(()),
        }));
    }

    /// The next accepted connection; `None` if there will be no more.
    pub(crate) fn poll_accepted(&self, cx: &mut Context<'_>) -> Poll<Option<Handoff>> {
        self.queue
            .borrow_mut()
            .as_mut()
            .map_or(Poll::Ready(None), |queue| queue.poll_recv(cx))
    }

    /// Sends a connection from this replaced thread back to the worker.
    pub(crate) fn return_connection(&self, connection: Handoff) {
        self.returning.borrow_mut().push(connection);
        self.connection_left.notify_one();
    }

    /// Call it when a connection has closed.
    pub(crate) fn on_connection_closed(&self) {
        if self.is_replaced() {
            self.connection_left.notify_one();
        }
    }

    /// Ends all background tasks at once, so that none takes a wake-up that is meant for its
    /// successor.
    fn end_background_tasks(&self) {
        for task in self.background_tasks.take() {
            let Some(task) = task.upgrade() else { continue };
            let ended = task.borrow_mut().take();
            drop(ended);
        }
    }
}

impl WorkerContext {
    /// Starts a thread that continues as this worker, without the connection whose command is
    /// running. Returns counters for the old thread, or `None` if it was replaced before or must
    /// stay.
    pub(crate) fn replace_thread(&self) -> Option<Arc<WorkerStats>> {
        if self.thread.is_replaced() {
            return None;
        }

        // The start of a thread can fail, so it comes before this one gives anything up.
        let (stats, successor) = match self.start_successor() {
            Ok(successor) => successor,
            Err(error) => {
                // The script tries again at its next checkpoints, so only the first failure is
                // logged.
                if !self.thread.has_failed.replace(true) {
                    warn!(
                        "clients of thread {} wait for a script: {error}",
                        self.index
                    );
                }
                return None;
            }
        };

        let queue = self.thread.queue.take()?;
        self.thread.is_replaced.set(true);
        self.thread.end_background_tasks();
        *self.stats.borrow_mut() = Arc::clone(&stats);
        self.upstreams.close_shared();

        let inherited = InheritedState {
            connections: self.take_connections(),
            ending_subscriptions: self.ending_subscriptions.take(),
            undelivered: self.undelivered.take(),
        };
        info!(
            "a script holds thread {}; a new thread continues with {}",
            self.index,
            counted(inherited.connections.len() as u64, "connection")
        );

        let config = WorkerConfig {
            index: self.index,
            hub: Arc::clone(&self.hub),
            group: self.thread.group.clone(),
            queue,
            inherited,
        };
        // The new thread waits for the configuration.
        drop(successor.send(config));
        Some(stats)
    }

    /// Starts the new thread, which serves as soon as it receives its configuration. Also returns
    /// counters for the old one. Fails for example without free file descriptors.
    fn start_successor(&self) -> io::Result<(Arc<WorkerStats>, SyncSender<WorkerConfig>)> {
        let stats = self.hub.stats.for_replaced_thread();
        let stats = stats.ok_or_else(|| io::Error::other("scripts hold too many other threads"))?;
        let (sender, config) = sync_channel::<WorkerConfig>(1);
        let (ready, is_ready) = sync_channel(1);
        self.thread
            .group
            .threads
            .spawn(format!("larder-{}", self.index), move || {
                match worker::build_runtime() {
                    Ok(runtime) => {
                        drop(ready.send(Ok(())));
                        if let Ok(config) = config.recv() {
                            runtime.block_on(worker::serve(config));
                        }
                    }
                    Err(error) => drop(ready.send(Err(error))),
                }
                Ok(())
            })?;
        is_ready.recv().map_err(io::Error::other)??;
        Ok((stats, sender))
    }

    /// Takes out all connections that can move.
    fn take_connections(&self) -> Vec<Handoff> {
        let mut moved = Vec::new();
        let mut connections = mem::take(&mut *self.connections.borrow_mut());
        connections.retain(|entry| {
            let Some(slot) = entry.upgrade() else {
                return false;
            };
            moved.extend(slot.take(HandoffTiming::Now));
            !slot.is_empty()
        });
        *self.connections.borrow_mut() = connections;
        moved
    }

    /// Waits until the thread is replaced and all its connections have left.
    pub(crate) async fn finish_replaced(&self) {
        loop {
            self.thread.connection_left.notified().await;
            let returning = self.thread.returning.take();
            for connection in returning {
                // Without a receiver the server is stopping.
                drop(self.handle().queue.send(connection).await);
            }
            // While this thread waited for room in the queue, another connection may have returned.
            let has_left =
                |entry: &Weak<ConnectionSlot>| entry.upgrade().is_none_or(|slot| slot.is_empty());
            if self.thread.returning.borrow().is_empty()
                && self.connections.borrow().iter().all(has_left)
            {
                return;
            }
        }
    }
}
