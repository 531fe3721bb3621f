//! Input of a connection: reads from the socket, batches short requests, and buffers incomplete ones.
//!
//! Bounds: those of the connection. An announced length alone reserves no memory.

use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use super::{Connection, ConnectionState, NextStep, TurnBudget, exceeds};
use crate::connection::scratch::{Executor, Scratch, reply_buffer};
use larder_base::limits::{READ_BYTES, READ_GROWTH_BYTES, READ_MIN_BYTES};
use larder_command::core::context::WorkerLocal;
use larder_command::dispatch::prefetch::Access;
use larder_hub::clients::Client;
use larder_hub::events::action::Cause;
use larder_resp::error::ProtocolError;
use larder_store::index::prefetch::PrefetchTarget;

/// Room behind a long argument, for options such as `EX 3600`. Otherwise the buffer would have to grow once more.
const OPTIONS_BYTES: usize = 128;

impl Connection {
    /// Reads into the worker's buffer, executes the complete requests and keeps the rest. The connection has no
    /// input of its own.
    pub(super) fn read(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
        budget: &mut TurnBudget,
    ) -> NextStep {
        if budget.reads == 0 || budget.requests == 0 {
            return NextStep::Yield;
        }
        budget.reads -= 1;
        let Scratch { worker, input, batch, scanned, output } = scratch;
        let length = match self.stream.poll_read(cx, input) {
            Poll::Pending => return self.on_no_input(),
            Poll::Ready(Ok(length)) if length > 0 => length,
            Poll::Ready(end) => return self.on_read_end(end),
        };
        count_read(worker, &self.guard.client, length);
        // A command with several keys prefetches them itself.
        let has_one_key = worker.lookahead.access != Access::SeveralKeys;
        if self.movable.unsent.is_none() && self.pipeline.is_none() && has_one_key {
            self.batched = batch.add(&input[..length], |copy| {
                if scanned.scan(copy, 1) == 0 {
                    return PrefetchTarget::NONE;
                }
                worker.lookahead.target(
                    &worker.hub.keyspace,
                    self.movable.session.db,
                    scanned.request(0, copy).1,
                )
            });
            if self.batched.is_some() {
                return NextStep::YieldToReady;
            }
        }
        let used = self.execute(&input[..length], None, Executor { worker, scanned, output }, budget);
        if used < length {
            self.buffer_input(&input[used..length]);
        }
        self.finish_batch(cx, scratch);
        NextStep::Continue
    }

    /// Executes the input that was batched in the previous poll.
    pub(super) fn execute_batched(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
        budget: &mut TurnBudget,
    ) -> NextStep {
        let Some(batched) = self.batched.take() else { return NextStep::Continue };
        let Scratch { worker, batch, scanned, output, .. } = scratch;
        let key =
            batch.key(&batched, |keys| worker.hub.keyspace.prefetch_batch(keys, worker.lookahead.depth()));
        let input = batch.take(batched);
        // Messages from other threads may have filled or closed the socket in between.
        let is_ready = self.movable.state == ConnectionState::Open && self.movable.unsent.is_none();
        let executor = Executor { worker, scanned, output };
        let used = if is_ready { self.execute(&input, Some(key), executor, budget) } else { 0 };
        if used < input.len() {
            self.buffer_input(&input[used..]);
        }
        drop(input);
        self.finish_batch(cx, scratch);
        NextStep::Continue
    }

    /// Keeps input that was not executed. The connection's buffer must be empty.
    pub(super) fn buffer_input(&mut self, rest: &[u8]) {
        let room = (self.movable.missing_bytes + OPTIONS_BYTES).clamp(READ_GROWTH_BYTES, READ_BYTES);
        self.movable.input.reserve_exact(rest.len() + room);
        self.movable.input.extend_from_slice(rest);
    }

    /// Reads into the connection's own buffer, unless it holds `most` bytes or more.
    pub(super) fn read_more(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
        budget: &mut TurnBudget,
        limit: usize,
    ) -> NextStep {
        if self.movable.input_ended || self.movable.input.len() - self.movable.consumed >= limit {
            return NextStep::Wait;
        }
        if budget.reads == 0 {
            return NextStep::Yield;
        }
        budget.reads -= 1;
        self.reserve_input();
        match self.stream.poll_read_append(cx, &mut self.movable.input) {
            Poll::Pending => self.on_no_input(),
            Poll::Ready(Ok(length)) if length > 0 => {
                count_read(&scratch.worker, &self.guard.client, length);
                self.movable.missing_bytes = self.movable.missing_bytes.saturating_sub(length);
                self.publish_input_size();
                self.check_query_limit(cx, scratch)
            }
            Poll::Ready(end) => self.on_read_end(end),
        }
    }

    /// Closes the connection if its input exceeds `client-query-buffer-limit`, with an error if no earlier reply
    /// is missing.
    fn check_query_limit(&mut self, cx: &mut Context<'_>, scratch: &mut Scratch) -> NextStep {
        let input_bytes = self.movable.input.len() - self.movable.consumed;
        if !exceeds(input_bytes, scratch.worker.state.config().client_query_buffer_limit) {
            return NextStep::Continue;
        }
        scratch.worker.hub.record_cut_off(&self.guard.client, Cause::QueryLimit, input_bytes);
        scratch.worker.state.stats.query_limit_closed.add(1);
        if self.movable.blocked.is_some() || self.awaits_remote_replies() {
            return NextStep::Close;
        }
        self.movable.input = Vec::new();
        self.movable.consumed = 0;
        let reply = reply_buffer(&mut self.movable.unsent, &mut scratch.output, self.movable.protocol);
        reply.error(&ProtocolError::TooMuchInput.into());
        self.movable.state = ConnectionState::Closing;
        self.finish_batch(cx, scratch);
        NextStep::Continue
    }

    /// Makes room for the next read. It drops used input once that is the larger part, so each byte is moved
    /// once on average. The buffer grows by the missing bytes, but to about twice the received ones at most.
    fn reserve_input(&mut self) {
        if self.movable.consumed > self.movable.input.len() / 2 {
            self.movable.input.drain(..self.movable.consumed);
            self.movable.consumed = 0;
            if self.movable.input.capacity() / 8 > self.movable.input.len() + READ_BYTES {
                self.movable.input.shrink_to(self.movable.input.len() + READ_BYTES);
            }
        }
        let length = self.movable.input.len();
        let spare = self.movable.input.capacity() - length;
        if spare < READ_MIN_BYTES && spare < self.movable.missing_bytes.max(1) {
            let step = if self.movable.missing_bytes > READ_GROWTH_BYTES {
                (self.movable.missing_bytes + OPTIONS_BYTES).min(length.max(READ_BYTES))
            } else {
                READ_GROWTH_BYTES.max(length / 2)
            };
            self.movable.input.reserve_exact(step);
        }
    }

    /// Updates the buffer sizes in CLIENT LIST.
    pub(super) fn publish_input_size(&self) {
        let client = &self.guard.client;
        client.query_bytes.store(self.movable.input.len() - self.movable.consumed, Ordering::Relaxed);
        client
            .query_free_bytes
            .store(self.movable.input.capacity() - self.movable.input.len(), Ordering::Relaxed);
    }
}

/// Adds a read of `length` bytes to the statistics.
fn count_read(worker: &WorkerLocal, client: &Client, length: usize) {
    client.net_input_bytes.add(length as u64);
    worker.state.stats.reads_processed.add(1);
    worker.state.stats.net_input_bytes.add(length as u64);
}
