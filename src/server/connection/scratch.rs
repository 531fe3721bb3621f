//! State that a worker's connections share: its context, and the buffers that a connection borrows
//! for one poll.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::connection::batching::ReadBatch;
use crate::connection::transfer::ConnectionSlot;
use crate::limits::UNSUBSCRIBE_BATCH;
use crate::replacement::WorkerThread;
use crate::worker::WorkerConfig;
use larder_base::limits::READ_BYTES;
use larder_command::core::context::WorkerLocal;
use larder_command::core::subscriptions::Subscriptions;
use larder_gateway::UpstreamPool;
use larder_hub::Hub;
use larder_hub::clients::Client;
use larder_hub::pubsub::forward::Scope;
use larder_hub::stats::workers::WorkerStats;
use larder_resp::ahead::ScannedRequests;
use larder_resp::reply::{Proto, Reply};

/// State shared by the tasks of one worker.
pub struct WorkerContext {
    pub hub: Arc<Hub>,
    /// Borrowed by a connection for the time of one poll.
    pub scratch: RefCell<Scratch>,
    pub upstreams: Rc<UpstreamPool>,
    pub(crate) index: usize,
    /// Counters of this thread.
    pub(crate) stats: RefCell<Arc<WorkerStats>>,
    pub(crate) thread: WorkerThread,
    /// The batch of `scratch`.
    pub(crate) batch: Rc<ReadBatch>,
    /// All connections in the order of the next check, which drops the closed ones.
    pub(crate) connections: RefCell<VecDeque<Weak<ConnectionSlot>>>,
    /// Subscriptions of closed connections that are still being removed.
    pub(crate) ending_subscriptions: RefCell<VecDeque<(Arc<Client>, Subscriptions)>>,
    /// Messages from other nodes that are only partly delivered.
    pub(crate) undelivered: RefCell<Option<(Scope, Bytes)>>,
}

impl WorkerContext {
    /// Creates the context of a worker, on its thread.
    pub fn new(config: WorkerConfig) -> Rc<Self> {
        let WorkerConfig {
            index,
            hub,
            group,
            queue,
            inherited,
        } = config;
        let mut worker = WorkerLocal::new(Arc::clone(&hub), index);
        let batch = Rc::new(ReadBatch::default());
        Rc::new_cyclic(|context: &Weak<Self>| {
            let context = Weak::clone(context);
            worker.state.client_release =
                Some(Rc::new(move || context.upgrade()?.replace_thread()));
            Self {
                upstreams: Rc::new(UpstreamPool::new(&hub)),
                stats: RefCell::new(Arc::clone(&worker.state.stats)),
                scratch: RefCell::new(Scratch {
                    worker,
                    input: vec![0; READ_BYTES].into_boxed_slice(),
                    batch: Rc::clone(&batch),
                    scanned: ScannedRequests::default(),
                    output: Reply::default(),
                }),
                hub,
                index,
                thread: WorkerThread::new(group, queue),
                batch,
                connections: RefCell::default(),
                ending_subscriptions: RefCell::new(inherited.ending_subscriptions),
                undelivered: RefCell::new(inherited.undelivered),
            }
        })
    }

    /// Removes the subscriptions of a closed connection: the first [`UNSUBSCRIBE_BATCH`] now, the
    /// others in later ticks.
    pub(crate) fn end_subscriptions(&self, client: Arc<Client>, mut subscriptions: Subscriptions) {
        if subscriptions.unsubscribe_up_to(&self.hub, &client, UNSUBSCRIBE_BATCH) {
            self.ending_subscriptions
                .borrow_mut()
                .push_back((client, subscriptions));
        }
    }
}

/// Buffers of the connection that is being polled. Between two polls they hold no client's data.
pub struct Scratch {
    pub worker: WorkerLocal,
    /// Read buffer for connections without input of their own.
    pub input: Box<[u8]>,
    /// Short requests of several connections, to be executed after all are read.
    pub batch: Rc<ReadBatch>,
    /// The next requests of the input that is being executed.
    pub scanned: ScannedRequests,
    /// Reply buffer for connections without unsent replies.
    pub output: Reply,
}

/// Registration of a connection with its worker and in the client list. Dropping it removes both,
/// unless the connection has moved to another thread.
pub struct ClientGuard {
    pub context: Rc<WorkerContext>,
    pub client: Arc<Client>,
    pub has_moved: bool,
}

impl Drop for ClientGuard {
    fn drop(&mut self) {
        if self.has_moved {
            return;
        }
        self.context.hub.clients.unregister(&self.client);
        self.context.hub.clients.sleepers.remove(&self.client);
        self.context
            .handle()
            .connections
            .fetch_sub(1, Ordering::Relaxed);
        self.context.stats.borrow().connections_closed.add(1);
    }
}

/// Returns the buffer for a connection's next replies: its unsent ones, or the worker's `output` if
/// there are none. Between two polls `output` is empty, unless a handler panicked and left part of
/// another client's reply. That part is discarded.
#[inline(always)]
pub(crate) fn reply_buffer<'a>(
    unsent: &'a mut Option<Box<Reply>>,
    output: &'a mut Reply,
    protocol: Proto,
) -> &'a mut Reply {
    if unsent.is_none() && !output.is_empty() {
        *output = Reply::default();
    }
    let reply = unsent.as_deref_mut().unwrap_or(output);
    reply.set_proto(protocol);
    reply
}
