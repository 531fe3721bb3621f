//! Executes the requests in a connection's input, until one must wait or a bound of the connection
//! is reached.

use std::mem;
use std::sync::atomic::Ordering;
use std::task::Context;

use super::{Connection, ConnectionState, NextStep, TurnBudget, backpressure, exceeds};
use crate::connection::gateway::new_pipeline;
use crate::connection::scratch::{Scratch, reply_buffer};
use crate::connection::write_order::{Turn, WaitingWrites, check_turn};
use larder_base::limits::{READ_BYTES, YIELD_AFTER_NS};
use larder_base::wait::left_ms;
use larder_base::wait::{RetryReason, Wait};
use larder_command::cluster::gateway::handle_message;
use larder_command::core::context::WorkerLocal;
use larder_command::core::session::{Closing, Session};
use larder_command::dispatch::execute::{CommandOutcome, execute_inline, is_paused, refuse};
use larder_command::dispatch::path::{self, Path};
use larder_gateway::GatewayContext;
use larder_hub::clients::flag;
use larder_hub::security::audit::AuditEvent;
use larder_resp::ahead::ScannedRequests;
use larder_resp::args::Args;
use larder_resp::long_input::LongInput;
use larder_resp::output::OutputMark;
use larder_resp::reply::Reply;
use larder_resp::request::{RequestLimits, Scan};
use larder_store::index::prefetch::{PREFETCHED_KEYS_MAX, PrefetchTarget};
use larder_store::memory::arena::CELL_BYTES_MAX;

/// What has become of the first request of the input.
enum Attempt {
    /// It has run, or has been parked or forwarded. The input goes on behind it.
    Consumed,
    /// It stays in the input, and the batch ends.
    Waits,
    /// As `Waits`, and the worker's other clients run before the next attempt.
    Yields,
}

impl Connection {
    /// Executes requests from the connection's own buffer.
    pub(super) fn execute_buffered(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
        budget: &mut TurnBudget,
    ) -> NextStep {
        if budget.requests == 0 {
            return NextStep::Yield;
        }

        // The last attempt has found its reply too long. Room is made here, where no shard is
        // locked.
        if let Some(bytes) = self.movable.needed_reply_bytes.take() {
            let is_reserved = self.reserve_memory(&scratch.worker, bytes);
            self.movable.session.waiting_mut().lacks_reply_memory = !is_reserved;
            if self.guard.client.is_killed() {
                return NextStep::Close;
            }
        }

        let input = mem::take(&mut self.movable.input);
        let Scratch {
            worker,
            scanned,
            output,
            ..
        } = scratch;
        let start = self.movable.consumed;

        // A value can keep the buffer only if the buffer was filled for its request alone.
        let (input, consumed) = if start == 0 && input.len() > CELL_BYTES_MAX {
            let input = LongInput::new(input);
            worker.state.long_input = Some(input.clone());
            let used = self.execute(input.as_ref(), None, worker, scanned, output, budget);
            worker.state.long_input = None;
            input.into_rest(used)
        } else {
            let used = self.execute(&input[start..], None, worker, scanned, output, budget);
            (input, start + used)
        };

        self.guard.client.reserved_bytes.store(0, Ordering::Relaxed);
        if let Some(waiting) = &mut self.movable.session.waiting {
            waiting.lacks_reply_memory = false;
        }

        if consumed < input.len() {
            self.movable.input = input;
            self.movable.consumed = consumed;
            self.free_used_input();
        } else {
            self.movable.consumed = 0;
            drop(input);
        }

        self.finish_batch(cx, scratch);
        NextStep::Continue
    }

    /// Executes the requests at the start of `input` and returns the number of bytes used. It stops
    /// at the end of the input, at an incomplete or invalid request, and before a request that must
    /// wait. The limits of a poll and of the unsent replies stop it, too. `first_key` is that of
    /// the first request, if it was prefetched.
    pub(super) fn execute(
        &mut self,
        input: &[u8],
        first_key: Option<PrefetchTarget>,
        worker: &mut WorkerLocal,
        scanned: &mut ScannedRequests,
        output: &mut Reply,
        budget: &mut TurnBudget,
    ) -> usize {
        worker.refresh_now();
        if let Some(key) = first_key {
            worker.lookahead.set_request_key(key);
        }

        let started_ns = worker.state.last_end_ns;
        let needs_ticket = worker.begin_turn() || self.waiting.is_some();
        let config = worker.state.config();
        let pause_bytes = self.high_watermark(config);
        let hard_bytes = self
            .guard
            .client
            .output_limit(&config.client_output_buffer_limit)
            .hard_bytes;

        self.movable.missing_bytes = 0;
        self.use_certificate(worker);
        let mut unsent = self.movable.unsent.take();
        let start = unsent.as_deref().map(Reply::mark);
        let reply = reply_buffer(&mut unsent, output, self.movable.protocol);
        self.limit_replies(worker.state.config(), reply);
        if let Some(pipeline) = &mut self.pipeline {
            pipeline.begin_batch(worker, reply, pause_bytes);
        }

        // No limit wraps around to the largest one.
        let reply_bytes_max = pause_bytes
            .wrapping_sub(1)
            .min(hard_bytes.wrapping_sub(1))
            .saturating_add(1);

        let mut rest = input;
        // The numbers of the scanned requests that have not run yet.
        let mut ahead = 0..0;
        let mut is_plain = !needs_ticket && self.is_plain(worker);
        while !rest.is_empty()
            && budget.requests > 0
            && self.movable.state == ConnectionState::Open
            && self.movable.blocked.is_none()
        {
            if ahead.is_empty() || !self.movable.session.authenticated {
                if worker.state.last_end_ns - started_ns > YIELD_AFTER_NS {
                    budget.requests = 0;
                    break;
                }
                ahead = 0..self.scan_ahead(rest, scanned, worker);
            }

            let (length, args) = match ahead.next() {
                Some(number) => {
                    worker.lookahead.select_request(number);
                    let (length, args) = scanned.request(number, rest);
                    (length, Some(args))
                }
                None => match self.scan_unusual(&mut rest, worker, reply) {
                    Some(length) => (length, None),
                    None if self.movable.missing_bytes > 0 => break,
                    None => {
                        budget.requests -= 1;
                        continue;
                    }
                },
            };

            let request = &rest[..length];
            let attempt = if is_plain
                && let Some(args) = &args
                && let Some(path) = Path::fast(&worker.state, args)
            {
                self.execute_one(path, request, args, false, worker, reply)
            } else {
                let attempt = self.execute_general(request, args, needs_ticket, worker, reply);
                is_plain = !needs_ticket && self.is_plain(worker);
                attempt
            };
            match attempt {
                Attempt::Consumed => {}
                Attempt::Waits => break,
                Attempt::Yields => {
                    budget.requests = 0;
                    break;
                }
            }
            rest = &rest[length..];
            budget.requests -= 1;

            // A long request or reply ends the batch, so that its memory is freed or counted before
            // the next request.
            if reply.pending_bytes() as u64 > reply_bytes_max || length > READ_BYTES {
                let reply_bytes = start.map_or(reply.pending_bytes(), |it| reply.bytes_since(it));
                self.has_longer_replies = reply_bytes > input.len() - rest.len();
                break;
            }
        }

        self.end_execution(worker, reply, start, hard_bytes);
        self.movable.unsent = unsent;
        worker.end_turn(started_ns);
        input.len() - rest.len()
    }

    /// Scans the next ordinary requests, and prefetches their keys if there are several. Returns
    /// their number.
    #[inline(never)]
    fn scan_ahead(
        &self,
        input: &[u8],
        scanned: &mut ScannedRequests,
        worker: &mut WorkerLocal,
    ) -> usize {
        if !self.movable.session.authenticated || self.movable.scanner.is_inside_request() {
            return 0;
        }
        let count = scanned.scan(input, PREFETCHED_KEYS_MAX);
        if count > 1 {
            worker.lookahead.prefetch_requests(
                &worker.hub.keyspace,
                self.movable.session.db,
                scanned.all(input),
            );
        }
        count
    }

    /// Scans any other input. Returns the length of a request, whose arguments the scanner then
    /// has. Otherwise it skips an empty request, notes the missing bytes, or closes the connection
    /// with an error.
    #[inline(never)]
    fn scan_unusual(
        &mut self,
        input: &mut &[u8],
        worker: &WorkerLocal,
        reply: &mut Reply,
    ) -> Option<usize> {
        let bulk_max = worker.state.config().proto_max_bulk_len as usize;
        match self.movable.scanner.scan(
            input,
            &RequestLimits::new(bulk_max, self.movable.session.authenticated),
        ) {
            Scan::Request { consumed_bytes } => return Some(consumed_bytes),
            Scan::Nothing { consumed_bytes } => *input = &input[consumed_bytes..],
            Scan::Incomplete { wanted_bytes } => self.movable.missing_bytes = wanted_bytes,
            Scan::Error(error) => {
                reply.error(&error.into());
                self.movable.state = ConnectionState::Closing;
            }
        }
        None
    }

    /// Ends a batch whose replies begin at `start`.
    fn end_execution(
        &mut self,
        worker: &mut WorkerLocal,
        reply: &mut Reply,
        start: Option<OutputMark>,
        hard_bytes: u64,
    ) {
        self.movable.scanner.release_excess();
        self.movable.protocol = reply.proto();
        reply.set_limit(0);
        reply.set_read_limit(0);
        debug_assert!(
            !reply.is_truncated(),
            "an error replaces each truncated reply"
        );

        if let Some(pipeline) = &mut self.pipeline {
            pipeline.finish_batch(worker, reply);
        }
        worker.hold_replies_without_lease(&mut self.movable.session);
        self.movable.hold(start, reply);
        self.check_output(worker, reply.pending_bytes(), hard_bytes);
    }

    /// Enforces the client's output limit. `reply_bytes` is the size of the unsent replies.
    pub(super) fn check_output(
        &mut self,
        worker: &WorkerLocal,
        reply_bytes: usize,
        hard_bytes: u64,
    ) {
        // Like Redis, this closes the connection even if the socket could accept the replies.
        if hard_bytes != 0 && exceeds(reply_bytes + self.guard.client.outbox_bytes(), hard_bytes) {
            self.close_over_output_limit(worker);
        }
    }

    /// Whether plain commands may take the [fast path](path).
    #[inline]
    fn is_plain(&self, worker: &WorkerLocal) -> bool {
        self.pipeline.is_none() && path::is_plain(&worker.state, &self.movable.session)
    }

    /// As [`Self::execute_one`], on the general path. Without `args`, the scanner has them.
    #[inline(never)]
    fn execute_general(
        &mut self,
        input: &[u8],
        args: Option<Args<'_>>,
        needs_ticket: bool,
        worker: &mut WorkerLocal,
        reply: &mut Reply,
    ) -> Attempt {
        if let Some(args) = &args {
            return self.execute_one(Path::General, input, args, needs_ticket, worker, reply);
        }

        let scanner = mem::take(&mut self.movable.scanner);
        let args = scanner.args(input);
        // A web page can make a browser send HTTP to this port, with commands in the body.
        let attempt = if input[0] != b'*' && is_http(args) {
            self.refuse_http();
            Attempt::Waits
        } else {
            self.execute_general(input, Some(args), needs_ticket, worker, reply)
        };
        self.movable.scanner = scanner;
        attempt
    }

    /// Executes the request that `input` consists of.
    #[inline(always)]
    fn execute_one(
        &mut self,
        path: Path,
        input: &[u8],
        args: &Args<'_>,
        needs_ticket: bool,
        worker: &mut WorkerLocal,
        reply: &mut Reply,
    ) -> Attempt {
        // At a gateway, a request may have to wait for earlier ones that were forwarded.
        if path.meets(|| self.pipeline.is_some())
            && let Some(pipeline) = &mut self.pipeline
            && pipeline.must_wait(&self.movable.session)
        {
            return Attempt::Waits;
        }

        // A client without the password gets its errors at once, so that it cannot fill the input
        // buffer.
        if let Some((kind, deadline)) = worker.hub.clients.paused(worker.state.unix_time())
            && self.movable.session.authenticated
        {
            match is_paused(worker, &mut self.movable.session, *args, kind) {
                Ok(false) => {}
                Ok(true) => {
                    let left_ms = left_ms(worker.state.now_ms, deadline.as_millis());
                    return self.prepare_retry(RetryReason::Wait(Wait::ClientPause { left_ms }));
                }
                Err(error) => {
                    refuse(worker, &mut self.movable.session, reply, *args, error);
                    return self.end_missed_turn(MissedTurn::Refused);
                }
            }
        }

        if needs_ticket
            && let Some(missed) = miss_turn(
                &mut self.waiting,
                worker,
                &mut self.movable.session,
                reply,
                *args,
            )
        {
            return self.end_missed_turn(missed);
        }

        let link_mark = path
            .meets(|| self.movable.session.link().is_some())
            .then(|| backpressure::begin_link_reply(worker, reply));
        if link_mark.is_some()
            && let Some(outcome) = handle_message(worker, &mut self.movable.session, reply, *args)
        {
            if let CommandOutcome::Retry(reason) = outcome {
                return self.prepare_retry(reason);
            }
            self.close_if_asked();
            return Attempt::Consumed;
        }

        let outcome = execute_inline(worker, &mut self.movable.session, reply, path, args);
        if !matches!(outcome, CommandOutcome::Done) || path.meets(|| self.pipeline.is_some()) {
            return self.follow_outcome(outcome, input, *args, worker, reply);
        }
        backpressure::keep_link_open(reply, link_mark);
        self.end_request();
        Attempt::Consumed
    }

    /// Goes on with a request that has not ended, or that a gateway must keep in order.
    #[inline(never)]
    fn follow_outcome(
        &mut self,
        outcome: CommandOutcome,
        input: &[u8],
        args: Args<'_>,
        worker: &mut WorkerLocal,
        reply: &mut Reply,
    ) -> Attempt {
        match outcome {
            CommandOutcome::Done => {
                if let Some(pipeline) = &mut self.pipeline {
                    pipeline.record_local(&self.movable.session);
                }
            }
            CommandOutcome::Blocked => {
                // Only the session knows whether the earlier replies wait for replicas, and it is
                // about to be parked. So they are held first.
                self.movable.hold(None, reply);
                self.block(worker, reply, args.to_owned());
                return Attempt::Consumed;
            }
            CommandOutcome::Offload => {
                self.movable.hold(None, reply);
                self.offload(worker, reply, args.to_owned());
                return Attempt::Consumed;
            }
            CommandOutcome::Remote(slot) => {
                let pipeline = self
                    .pipeline
                    .get_or_insert_with(|| new_pipeline(self.waker.as_ref(), &self.guard));
                let raw = (input[0] == b'*').then_some(input);
                let mut context = GatewayContext {
                    upstreams: &self.guard.context.upstreams,
                    worker,
                    session: &mut self.movable.session,
                    view_before_wait: self.waiting.as_ref().map(|waiting| &*waiting.view),
                };
                if !pipeline.submit(&mut context, reply, args, raw, slot) {
                    return Attempt::Waits;
                }
            }
            CommandOutcome::Retry(reason) => return self.prepare_retry(reason),
        }

        self.end_request();
        Attempt::Consumed
    }

    /// Ends an attempt that [`miss_turn`] has stopped.
    #[cold]
    #[inline(never)]
    fn end_missed_turn(&mut self, missed: MissedTurn) -> Attempt {
        match missed {
            MissedTurn::Refused => {
                self.end_request();
                Attempt::Consumed
            }
            MissedTurn::Waits(wait) => {
                self.pause(wait);
                Attempt::Waits
            }
        }
    }

    /// Arranges what must happen before the current request runs again.
    #[cold]
    fn prepare_retry(&mut self, reason: RetryReason) -> Attempt {
        match reason {
            RetryReason::Wait(wait) => {
                // The request may wait for the replies of earlier ones that the gateway has
                // forwarded. Their arrival wakes the connection, so it needs no timer then.
                let is_draining = self
                    .movable
                    .session
                    .forwarded
                    .as_mut()
                    .is_some_and(|order| order.drain());
                if !is_draining {
                    self.pause(wait);
                }
                Attempt::Waits
            }
            RetryReason::LongReply { needed_bytes } => {
                self.movable.needed_reply_bytes = Some(needed_bytes);
                Attempt::Waits
            }
            RetryReason::NextSlice { needed_bytes } => {
                self.movable.needed_reply_bytes = needed_bytes;
                Attempt::Yields
            }
        }
    }

    #[cold]
    fn refuse_http(&mut self) {
        self.guard.context.hub.audit(
            &self.guard.client,
            AuditEvent::Denial,
            "closed a connection that sent an HTTP request (possible cross-protocol attack)",
        );
        self.movable.session.closing = Some(Closing::Now);
        self.movable.state = ConnectionState::Aborted;
    }

    /// Counts an executed request, which may have asked to close the connection.
    #[inline]
    pub(super) fn end_request(&mut self) {
        self.guard.client.commands.add(1);
        self.close_if_asked();
    }

    #[inline]
    fn close_if_asked(&mut self) {
        match self.movable.session.closing {
            None => {}
            Some(Closing::AfterReply) => {
                // Other threads must know that before the client has its reply.
                self.guard.client.set(flag::CLOSING, true);
                self.movable.state = ConnectionState::Closing;
            }
            Some(Closing::Now) => self.movable.state = ConnectionState::Aborted,
        }
    }
}

/// What becomes of a write that may not run now.
#[derive(Clone, Copy)]
enum MissedTurn {
    Refused,
    Waits(Wait),
}

/// What becomes of a request whose turn in the order of writes has not come; `None` if it may run.
#[cold]
#[inline(never)]
fn miss_turn(
    waiting: &mut Option<Box<WaitingWrites>>,
    worker: &mut WorkerLocal,
    session: &mut Session,
    reply: &mut Reply,
    args: Args<'_>,
) -> Option<MissedTurn> {
    if !session.authenticated {
        return None;
    }
    match check_turn(waiting, worker, session, args) {
        Turn::Come => None,
        Turn::Awaited(wait) => Some(MissedTurn::Waits(wait)),
        Turn::Busy(error) => {
            refuse(worker, session, reply, args, error);
            Some(MissedTurn::Refused)
        }
    }
}

/// Whether an inline request is part of an HTTP request. A web page can make a browser send one to
/// any port, with commands in its body.
fn is_http(args: Args<'_>) -> bool {
    args[0].eq_ignore_ascii_case(b"post") || args[0].eq_ignore_ascii_case(b"host:")
}
