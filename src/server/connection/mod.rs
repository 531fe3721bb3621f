//! Client connection: a task that reads requests, executes them and writes the replies.
//!
//! This is the hot path. One poll reads once, executes all complete requests in place and writes
//! once. It reads the clock once, and allocates nothing unless a reply must wait. If many
//! connections have a short request each, the worker reads them all before it executes the first
//! (`batching`). A connection owns an input buffer only while a request is incomplete, and a reply
//! buffer only while replies are held for replicas or the socket accepts no more. Otherwise it uses
//! those of the worker's `Scratch`.
//!
//! Bounds:
//! - A poll ends after [`YIELD_AFTER_REQUESTS`] requests, `YIELD_AFTER_NS`, [`YIELD_AFTER_READS`]
//!   reads or [`YIELD_AFTER_WRITES`] writes. So a long pipeline does not delay the worker's other
//!   clients.
//! - While more than `client-output-high-watermark` bytes of replies are unsent, no request is
//!   executed, and at most `Config::backpressure_bytes` of input are read. `backpressure` lifts the
//!   latter bound for a client that sends on without reading.
//! - `client-query-buffer-limit` bounds all unprocessed input.
//! - Large requests and replies first take their memory from the ledger (`read_buffer`).
//!
//! The files are:
//! ```text
//! read_buffer      reads from the socket            execution    runs the complete requests
//! batching         reads of several connections     scratch      the buffers of a worker
//! backpressure     clients that do not read         held         replies that wait for replicas
//! blocking         blocked clients, long scripts    pause        requests that are tried again
//! write_order      writes after a client has left   gateway      replies of other nodes
//! transfer         the move to another thread       certificate  login by a TLS certificate
//! movable          the state that moves             error_stats  counts error replies
//! ```

mod backpressure;
mod batching;
mod blocking;
mod certificate;
mod error_stats;
mod execution;
mod gateway;
mod held;
mod movable;
mod pause;
mod read_buffer;
pub(crate) mod scratch;
pub(crate) mod transfer;
mod write_order;

use std::io::{self, IoSlice};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker, ready};

use tracing::debug;

use crate::limits::{YIELD_AFTER_REQUESTS, YIELD_AFTER_WRITES};
use crate::net::listener::ListenerKind;
use crate::net::socket::ClientSocket;
use larder_base::limits::{READ_BYTES, WRITE_SLICES, YIELD_AFTER_READS};
use larder_cluster_rules::slot_table::ClientNetwork;
use larder_command::acl::login;
use larder_command::core::context::WorkerLocal;
use larder_command::core::gateway_link::LinkSession;
use larder_command::core::gateway_session::GatewaySession;
use larder_command::core::reply_memory::may_have_removed;
use larder_command::core::session::{Origin, Session};
use larder_gateway::Pipeline;
use larder_hub::clients::{flag, signal};
use larder_hub::cluster::fencing::Fence;
use larder_hub::events::action::Cause;
use larder_hub::security::audit::AuditEvent;
use larder_resp::reply::{Proto, Reply};
use larder_socket::yield_task::yield_task;

use crate::connection::backpressure::Backpressure;
use crate::connection::batching::BatchedInput;
use crate::connection::gateway::new_pipeline;
use crate::connection::held::held_bytes;
use crate::connection::movable::MovableState;
use crate::connection::pause::Pause;
use crate::connection::scratch::{ClientGuard, Scratch};
use crate::connection::transfer::release_session;
use crate::connection::write_order::WaitingWrites;

/// One client with its socket, polled by a `ConnectionTask`.
pub(crate) struct Connection {
    socket: ClientSocket,
    movable: MovableState,
    /// Input in the worker's `ReadBatch`, to be executed in the next poll.
    batched: Option<BatchedInput>,
    backpressure: Backpressure,
    /// In the last batch that was cut short, the replies were longer than their requests.
    has_longer_replies: bool,
    /// The client may have a share of `maxmemory-clients`, or be in its TLS handshake.
    must_report: bool,
    /// The TLS handshake has yet to show whether the client's certificate names a user.
    awaits_certificate: bool,
    /// Set while the next request waits for its retry.
    pause: Option<Pause>,
    waiting: Option<Box<WaitingWrites>>,
    waker: Option<Waker>,
    /// Requests that the gateway has forwarded. On other ports it exists only during a PURGE.
    pipeline: Option<Box<Pipeline>>,
    guard: ClientGuard,
}

/// Whether the connection accepts requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionState {
    Open,
    /// Drops all input behind a request for which there is no memory, because most clients read the
    /// error only after their last write. It is `Closing` at the end of the input.
    Discarding,
    /// Executes nothing more, and closes when all replies are written.
    Closing,
    /// Closes at once, without further replies.
    Aborted,
}

/// Next step of a poll.
enum NextStep {
    Continue,
    /// Returns `Pending`. A waker is registered for every event that matters.
    Wait,
    /// Returns `Pending`, to continue after other tasks and newly ready sockets.
    Yield,
    /// Returns `Pending`, to continue after the tasks that are ready now.
    YieldToReady,
    Close,
}

/// Requests and reads that are left in this poll.
struct TurnBudget {
    requests: usize,
    reads: usize,
}

impl Connection {
    /// Creates the connection for a socket that is registered with the reactor of this thread.
    pub(crate) fn new(
        guard: ClientGuard,
        socket: ClientSocket,
        listener_kind: ListenerKind,
        fence: Option<Fence>,
    ) -> Self {
        let mut session = Session::new(Arc::clone(&guard.client), false);
        login::connect(&guard.context.hub, &mut session);
        if listener_kind == ListenerKind::Gateway {
            session.origin = Origin::Gateway(GatewaySession::default());
        }
        session.select(session.default_database(&guard.context.hub.config.load()));

        session.client.set(flag::GATEWAY, session.via_gateway());
        session
            .client
            .set(flag::SENTINEL_PORT, listener_kind == ListenerKind::Sentinel);
        session.client.set(
            flag::NO_EVICT | flag::ADMIN_PORT,
            listener_kind == ListenerKind::Admin,
        );
        session.network = if listener_kind == ListenerKind::External {
            ClientNetwork::External
        } else {
            ClientNetwork::Internal
        };

        Self::with_state(guard, socket, MovableState::new(session, fence))
    }

    /// As [`Self::new`], for the link of a gateway.
    pub(crate) fn for_link(guard: ClientGuard, socket: ClientSocket, fence: Fence) -> Self {
        let session = Session::for_link(Arc::clone(&guard.client));
        Self::with_state(guard, socket, MovableState::new(session, Some(fence)))
    }

    fn with_state(guard: ClientGuard, socket: ClientSocket, movable: MovableState) -> Self {
        Self {
            awaits_certificate: socket.is_in_handshake(),
            socket,
            movable,
            batched: None,
            backpressure: Backpressure::Normal,
            has_longer_replies: false,
            must_report: true,
            pause: None,
            waiting: None,
            waker: None,
            pipeline: None,
            guard,
        }
    }

    /// Serves the client until it must wait. Ready means that the connection must be closed.
    fn poll(&mut self, cx: &mut Context<'_>, scratch: &mut Scratch) -> Poll<()> {
        self.register_waker(cx);
        let mut budget = TurnBudget {
            requests: YIELD_AFTER_REQUESTS,
            reads: YIELD_AFTER_READS,
        };

        loop {
            let next = self.advance(cx, scratch, &mut budget);
            if matches!(next, NextStep::Continue) {
                continue;
            }

            // The memory of a client is counted only when its turn ends. Most requests have freed
            // their buffers by then, and so never touch the sum that all workers share.
            if self.has_report() {
                self.report(&mut scratch.worker);
            }
            if self.movable.session.waiting.is_some() || self.movable.blocked.is_some() {
                self.leave_unawaited_reservation();
            }
            if self.waiting.is_some() || self.has_left() {
                self.update_waiting_writes(cx, &scratch.worker, &next);
            }
            match next {
                NextStep::Continue => {}
                NextStep::Wait => return Poll::Pending,
                NextStep::Yield => {
                    yield_task(cx);
                    return Poll::Pending;
                }
                NextStep::YieldToReady => {
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                NextStep::Close => {
                    self.return_reserved();
                    return Poll::Ready(());
                }
            }
        }
    }

    /// Registers the waker with other threads. It stays the same for the life of a task, so this
    /// happens once.
    fn register_waker(&mut self, cx: &Context<'_>) {
        if !self
            .waker
            .as_ref()
            .is_some_and(|waker| waker.will_wake(cx.waker()))
        {
            self.waker = Some(cx.waker().clone());
            self.guard.client.set_waker(cx.waker().clone());
            if self.guard.client.has(flag::GATEWAY) && self.pipeline.is_none() {
                self.pipeline = Some(new_pipeline(self.waker.as_ref(), &self.guard));
            }
        }
    }

    fn advance(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
        budget: &mut TurnBudget,
    ) -> NextStep {
        if self.movable.fence.as_ref().is_some_and(Fence::is_closed) {
            return NextStep::Close;
        }

        // A write that has waited must not be tried again if its client has left in between.
        if self.pipeline_is(|pipeline| {
            self.pause.is_some() || pipeline.has_retries(&self.movable.session)
        }) {
            self.movable.input_ended |= self.socket.has_ended();
            if self.pause.is_some() && self.movable.input_ended && self.drops_requests() {
                return NextStep::Close;
            }
        }

        self.handle_signals(cx, scratch);
        if self.pipeline.is_some() {
            self.collect_remote_replies(cx, scratch);
        }

        // An aborted connection may still have replies that must never leave: their writes may be
        // lost in a failover, or the lease has expired before they were complete (R1).
        if self.movable.unsent.is_some() && self.movable.state != ConnectionState::Aborted {
            self.send(cx, scratch);
        }

        // This comes before all reasons to wait, because the buffer of the worker is free only when
        // each connection has taken its input.
        if self.batched.is_some() {
            return self.execute_batched(cx, scratch, budget);
        }

        match (self.movable.state, &self.movable.unsent) {
            (ConnectionState::Aborted, _) => return NextStep::Close,
            (ConnectionState::Discarding, _) => return self.discard_input(cx, scratch, budget),
            (ConnectionState::Closing, Some(_)) => {
                self.begin_closing();
                return NextStep::Wait;
            }
            // A client that has closed only its sending side still expects these replies.
            (ConnectionState::Closing, None) if self.awaits_remote_replies() => {
                return NextStep::Wait;
            }
            (ConnectionState::Closing, None) => return self.close_gracefully(),
            (ConnectionState::Open, Some(unsent))
                if exceeds(
                    unsent.pending_bytes(),
                    self.high_watermark(scratch.worker.state.config()),
                ) =>
            {
                return self.read_ahead(cx, scratch, budget);
            }
            // Held replies alone would not slow a client that sends without waiting for them.
            (ConnectionState::Open, Some(_))
                if self.movable.held.is_some() && scratch.worker.hub.replication.is_lagging() =>
            {
                return self.read_ahead(cx, scratch, budget);
            }
            (ConnectionState::Open, _) => {}
        }

        // Evicted clients must free their buffers before this one takes more memory.
        if scratch.worker.hub.clients.memory.awaits_victims() {
            return NextStep::Yield;
        }
        if self.is_paused(cx) {
            return self.read_while_paused(cx, scratch, budget);
        }
        if self.movable.blocked.is_some() {
            return self.poll_blocked(cx, scratch, budget);
        }
        if let Some(next) = self.wait_for_remote(cx, scratch, budget) {
            return next;
        }

        // Complete requests run before the end of the input closes the connection. An incomplete
        // one is scanned again only when its missing bytes have arrived.
        if self.has_request() {
            return self.execute_buffered(cx, scratch, budget);
        }
        if self.movable.input_ended {
            self.movable.state = ConnectionState::Closing;
            return NextStep::Continue;
        }

        if self.keeps_requests()
            && let Err(next) = self.check_kept_requests(cx, scratch)
        {
            return next;
        }
        if self.movable.input.is_empty() {
            return self.read(cx, scratch, budget);
        }
        self.read_more(cx, scratch, budget, usize::MAX)
    }

    /// Marks the connection as closing, and releases its session. The socket may stay open for a
    /// long time. Meanwhile a transaction would hold memory, and a subscriber would never time out.
    #[cold]
    fn begin_closing(&mut self) {
        self.guard.client.set(flag::CLOSING, true);
        // Forwarded requests may still need the session.
        if !self.awaits_remote_replies() {
            release_session(&self.guard, &mut self.movable.session);
        }
    }

    #[inline]
    fn handle_signals(&mut self, cx: &mut Context<'_>, scratch: &mut Scratch) {
        let signals = self.guard.client.take_signals();
        if signals == 0 {
            return;
        }
        self.apply_signals(signals, &scratch.worker);
        if signals & signal::OUTBOX != 0 && self.guard.client.outbox_bytes() != 0 {
            self.write_outbox(cx, scratch);
        }
    }

    /// Writes messages that other threads have queued. In RESP2 they look like replies, so they
    /// wait until all replies of other nodes have arrived.
    fn write_outbox(&mut self, cx: &mut Context<'_>, scratch: &mut Scratch) {
        if self.movable.state != ConnectionState::Open {
            return self.guard.client.clear_outbox();
        }
        if self.awaits_remote_replies()
            && (self.movable.protocol == Proto::Resp2 || self.defer_invalidations())
        {
            return;
        }

        let out = self.movable.reply_buffer(&mut scratch.output);
        self.guard
            .client
            .drain_outbox(|frame| out.raw_message(frame));
        self.send(cx, scratch);
    }

    fn apply_signals(&mut self, signals: u32, worker: &WorkerLocal) {
        if signals & signal::OVERFLOW != 0 {
            self.close_over_output_limit(worker);
        }
        if signals & signal::KILL != 0 {
            self.movable.state = ConnectionState::Aborted;
        }
        if signals & signal::IDLE != 0 && !self.awaits_server() {
            debug!(
                "closing {}: it was idle for too long",
                self.guard.client.peer
            );
            self.movable.state = ConnectionState::Aborted;
        }
        if signals & signal::DRAIN != 0 {
            self.movable.draining = true;
        }
        if signals & signal::CLOSE != 0 {
            self.movable.input_ended = true;
        }
        if signals & signal::RESUME != 0 {
            self.end_pause();
        }
    }

    /// Whether the client waits for a held reply, for another node or for work that it has begun.
    /// It is not idle then.
    fn awaits_server(&self) -> bool {
        // Unsent replies that are not held wait for the client, whatever follows them.
        if self.movable.unsent.is_some() {
            return self.movable.held.is_some();
        }
        self.movable.state != ConnectionState::Discarding
            && (self.awaits_remote_replies() || self.movable.session.progress().is_some())
    }

    /// Decides whether to close or to wait when the socket has no input.
    fn on_no_input(&mut self) -> NextStep {
        // Unsent or reserved replies and offloaded scripts must finish before a shutdown closes the
        // connection.
        let has_work = self.movable.unsent.is_some()
            || self.awaits_remote_replies()
            || self.offloaded_slots().is_some()
            || self
                .movable
                .session
                .link()
                .is_some_and(LinkSession::is_in_use);

        if self.is_draining() && !has_work {
            self.close_gracefully()
        } else {
            NextStep::Wait
        }
    }

    /// Whether the client has closed its sending side, or the server is shutting down.
    fn is_leaving(&self) -> bool {
        self.movable.input_ended || self.is_draining()
    }

    /// Whether the server is shutting down. The shutdown may have been aborted after it signalled
    /// this connection.
    fn is_draining(&self) -> bool {
        self.movable.draining && self.guard.context.hub.shutdown_signal.is_closing()
    }

    /// Closes the connection after all replies were sent.
    fn close_gracefully(&mut self) -> NextStep {
        self.socket.close_gracefully();
        NextStep::Close
    }

    /// Handles the end of the input, or a broken connection.
    #[cold]
    fn on_read_end(&mut self, end: io::Result<usize>) -> NextStep {
        // Writes that have arrived before a reset still run, and keep their place in the order.
        let has_writes = self.waiting.is_some()
            || self.has_request()
            || self.movable.session.has_pending_writes();
        let Some(error) = end.err().filter(|_| !has_writes) else {
            self.movable.input_ended = true;
            return NextStep::Continue;
        };

        let ClientGuard {
            context, client, ..
        } = &self.guard;
        debug!("cannot read from {}: {error}", client.peer);
        if error.kind() == io::ErrorKind::InvalidData {
            context.hub.audit(
                client,
                AuditEvent::Denial,
                format_args!("TLS failed: {error}"),
            );
            certificate::explain_failure(&client.peer, &error);
        }
        NextStep::Close
    }

    /// Ends a batch: updates CLIENT LIST and writes the replies.
    #[inline]
    fn finish_batch(&mut self, cx: &mut Context<'_>, scratch: &mut Scratch) {
        self.publish_input_size();
        // The new replies are behind the unsent ones, which `advance` sends.
        if self.movable.unsent.is_some() {
            return;
        }
        // The buffer belongs to the worker, and the next connection would send what is left in it.
        if self.movable.state == ConnectionState::Aborted {
            scratch.output = Reply::default();
        } else if !scratch.output.is_empty() {
            self.send(cx, scratch);
        }
    }

    /// Writes the unsent replies, or those in the worker's buffer if there are none, as far as the
    /// socket accepts them.
    fn send(&mut self, cx: &mut Context<'_>, scratch: &mut Scratch) {
        debug_assert_ne!(
            self.movable.state,
            ConnectionState::Aborted,
            "an aborted connection sends nothing"
        );

        let Scratch { worker, output, .. } = scratch;
        let stats = &worker.state.stats;
        let reply = self.movable.unsent.as_deref_mut().unwrap_or(output);
        let Ok(held_bytes) =
            held_bytes(&mut self.movable.held, worker, &self.movable.session, reply)
        else {
            *output = Reply::default();
            self.movable.state = ConnectionState::Aborted;
            return;
        };

        if reply.has_errors() {
            error_stats::count_errors(worker, &self.guard.client, reply);
        }

        let previous_bytes = reply.pending_bytes();
        let outcome = write(&mut self.socket, cx, reply, held_bytes);
        let remaining_bytes = reply.pending_bytes();
        if remaining_bytes < previous_bytes {
            let sent_bytes = (previous_bytes - remaining_bytes) as u64;
            stats.writes_processed.add(1);
            stats.net_output_bytes.add(sent_bytes);
            self.guard.client.net_output_bytes.add(sent_bytes);
        }

        match outcome {
            Poll::Ready(Ok(())) => {
                if self.movable.unsent.take().is_some() {
                    self.backpressure = Backpressure::Normal;
                    let client = &self.guard.client;
                    client.output_bytes.store(0, Ordering::Relaxed);
                    client.output_memory_bytes.store(0, Ordering::Relaxed);
                    // A request that waits for memory has yet to build its reply.
                    if self.movable.needed_reply_bytes.is_none() {
                        client.set(flag::AWAITS_REMOVED, false);
                    }
                }
            }
            Poll::Ready(Err(error)) => {
                debug!("cannot write to {}: {error}", self.guard.client.peer);
                *output = Reply::default();
                self.end_after_write_error();
            }
            Poll::Pending => {
                self.keep_unsent(scratch, remaining_bytes, remaining_bytes < previous_bytes)
            }
        }
    }

    /// Keeps the replies that are held for replicas or that the socket did not accept, and enforces
    /// the client's output limit.
    #[cold]
    fn keep_unsent(&mut self, scratch: &mut Scratch, remaining_bytes: usize, has_progress: bool) {
        let Scratch { worker, output, .. } = scratch;
        // The worker's buffer serves the next connection, so this one takes the unsent replies
        // along.
        let unsent = self
            .movable
            .unsent
            .get_or_insert_with(|| Box::new(mem::take(output)));

        let client = &self.guard.client;
        client
            .output_bytes
            .store(remaining_bytes, Ordering::Relaxed);
        client
            .output_memory_bytes
            .store(unsent.memory_bytes(), Ordering::Relaxed);
        unsent.lend_stored(|value| worker.hub.clients.memory.lent_values.lend(value));

        // A long reply ends its batch, so it belongs to the last command.
        if remaining_bytes > READ_BYTES && may_have_removed(client) {
            client.set(flag::AWAITS_REMOVED, true);
        }

        if has_progress {
            self.backpressure.on_progress();
        }
        let limit = client.output_limit(&worker.state.config().client_output_buffer_limit);
        if client.exceeds_output_limit(client.unsent_bytes(), limit, worker.state.unix_time()) {
            self.close_over_output_limit(worker);
        }
    }

    #[cold]
    fn close_over_output_limit(&mut self, worker: &WorkerLocal) {
        let client = &self.guard.client;
        worker
            .hub
            .record_cut_off(client, Cause::OutputLimit, client.unsent_bytes() as usize);
        worker.state.stats.output_limit_closed.add(1);
        if self.guard.client.has(flag::PUBSUB) {
            worker.hub.pubsub.record_dropped_client();
        }
        // Removed from the client list now, because the task may end later.
        self.guard.client.kill();
        self.movable.state = ConnectionState::Aborted;
    }
}

/// Writes all but the last `held_bytes` of the reply, until the socket accepts no more or the
/// poll's share is written. In these cases the task is woken when it can continue.
fn write(
    socket: &mut ClientSocket,
    cx: &mut Context<'_>,
    reply: &mut Reply,
    held_bytes: usize,
) -> Poll<io::Result<()>> {
    for _ in 0..YIELD_AFTER_WRITES {
        let sendable_bytes = reply.pending_bytes() - held_bytes;
        if sendable_bytes == 0 {
            ready!(socket.poll_flush(cx))?;
            // The socket will not wake the task for held replies. The replicas do, through
            // `held_bytes`.
            return if held_bytes == 0 {
                Poll::Ready(Ok(()))
            } else {
                Poll::Pending
            };
        }

        let written = ready!(match reply.contiguous() {
            Some(bytes) => socket.poll_write(cx, &[IoSlice::new(&bytes[..sendable_bytes])]),
            None => {
                let mut slices = [IoSlice::new(&[]); WRITE_SLICES];
                let filled = reply.slices_within(sendable_bytes, &mut slices);
                socket.poll_write(cx, &slices[..filled])
            }
        })?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        reply.advance(written);
    }

    if reply.is_empty() {
        return socket.poll_flush(cx);
    }
    yield_task(cx);
    Poll::Pending
}

/// Whether `bytes` exceeds `bound`. A bound of 0 means no limit.
fn exceeds(bytes: usize, bound: u64) -> bool {
    bound != 0 && bytes as u64 > bound
}
