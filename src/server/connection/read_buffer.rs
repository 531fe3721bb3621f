//! Input of a connection: reads from the socket, batches short requests, and buffers incomplete ones.
//!
//! A request with a large value waits for its [admission](larder_hub::clients::admission), and then gets a buffer of its final
//! size, which the value can keep. A value is large if it exceeds [`READ_BYTES`], so only an authenticated client can announce one.
//! The request asks once [`ADMISSION_INPUT_MIN_BYTES`] of it have arrived, and again for each further large value. If it exceeds
//! `maxmemory` or has lost its admission, its buffer grows and counts like any other.
//!
//! Bounds: those of the connection. An announced length alone reserves no memory.

use std::mem;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::sleep;

use super::{Connection, ConnectionState, NextStep, TurnBudget, exceeds};
use crate::connection::scratch::{Executor, Scratch, reply_buffer};
use larder_base::limits::{
    ADMISSION_INPUT_MIN_BYTES, ADMISSION_RETRY_MS, READ_BYTES, READ_GROWTH_BYTES, READ_MIN_BYTES,
};
use larder_command::core::context::WorkerLocal;
use larder_command::dispatch::prefetch::Access;
use larder_hub::clients::admission::Ticket;
use larder_hub::clients::flag;
use larder_hub::events::action::Cause;
use larder_resp::error::ProtocolError;
use larder_store::index::prefetch::PrefetchTarget;

/// Room behind a long argument, for options such as `EX 3600`. Otherwise the buffer would have to grow once more.
const OPTIONS_BYTES: usize = 128;

/// The admission of a connection's request.
#[derive(Default)]
pub(super) enum Admission {
    /// The request has not asked for it.
    #[default]
    Unneeded,
    /// The request is admitted, or waits for it.
    Queued(Ticket),
    /// The request needs no ticket. `CLIENT NO-EVICT` exempts a client, and a waiting link would delay all its clients.
    Exempt,
    /// The request has stalled while others waited.
    Lost,
    /// The gateway has a copy of the request. The ticket covers it until the reply, or until the client has more `commands`.
    Forwarded { ticket: Ticket, commands: u64 },
}

impl Admission {
    /// Whether the buffer is allocated ahead of its input. Its spare part takes no further resident memory.
    #[inline]
    fn has_reserved_buffer(&self) -> bool {
        matches!(self, Self::Queued(_) | Self::Exempt)
    }
}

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
        self.count_read(worker, length);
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
        // An admitted request gets its buffer from `admit`, and a waiting one needs no room.
        if self.admit(rest.len()) && !self.movable.admission.has_reserved_buffer() {
            let room = (self.movable.missing_bytes + OPTIONS_BYTES).clamp(READ_GROWTH_BYTES, READ_BYTES);
            self.movable.input.reserve_exact(rest.len() + room);
        }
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
                self.count_read(&scratch.worker, length);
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

    /// Allocates the buffer for an incomplete request with a large value, of which `received_bytes` have arrived. Returns
    /// false if the request must wait. Other requests need nothing.
    #[inline]
    pub(super) fn admit(&mut self, received_bytes: usize) -> bool {
        let request_bytes = received_bytes + self.movable.missing_bytes;
        self.movable.scanner.incomplete_bulk_bytes() <= READ_BYTES
            || received_bytes < ADMISSION_INPUT_MIN_BYTES
            || request_bytes <= self.movable.input.capacity() - self.movable.consumed
            || self.admit_large(request_bytes)
    }

    #[cold]
    fn admit_large(&mut self, request_bytes: usize) -> bool {
        let hub = &self.guard.context.hub;
        let client = &self.guard.client;
        let config = hub.config.load();
        if exceeds(request_bytes, config.maxmemory.bytes())
            || exceeds(request_bytes, config.client_query_buffer_limit)
            || matches!(self.movable.admission, Admission::Lost)
        {
            return true;
        }
        if !self.movable.admission.has_reserved_buffer() {
            // The ticket of a forwarded request must end before the client gets another.
            self.movable.admission = Admission::Unneeded;
            self.movable.admission = if client.has(flag::NO_EVICT | flag::LINK) {
                Admission::Exempt
            } else {
                Admission::Queued(hub.clients.admissions.join(client, request_bytes))
            };
        }
        if let Admission::Queued(ticket) = &self.movable.admission
            && !ticket.ask(request_bytes, config.clients_limit_bytes(), hub.clock.mono_ns())
        {
            return false;
        }
        let input = &mut self.movable.input;
        input.drain(..self.movable.consumed);
        self.movable.consumed = 0;
        // If the system refuses so much address space, the buffer grows with its input.
        let _ = input.try_reserve_exact(request_bytes + OPTIONS_BYTES - input.len());
        true
    }

    /// Reads nothing until the request's turn, or until it is time to ask again.
    #[cold]
    pub(super) fn wait_for_admission(&mut self, cx: &mut Context<'_>) -> NextStep {
        let timer = self.admission_timer.insert(Box::pin(sleep(Duration::from_millis(ADMISSION_RETRY_MS))));
        if timer.as_mut().poll(cx).is_ready() { NextStep::Yield } else { self.on_no_input() }
    }

    /// Ends the admission of a request that has run, unless it still waits for another node.
    pub(super) fn end_admission(&mut self) {
        self.admission_timer = None;
        if let Admission::Queued(ticket) = mem::take(&mut self.movable.admission)
            && self.awaits_remote_replies()
        {
            let commands = self.guard.client.commands.get();
            self.movable.admission = Admission::Forwarded { ticket, commands };
        }
    }

    /// Notices the loss or the end of an admission. While it lasts, evicts keys for the bytes that have arrived, as their
    /// write would do later. Returns whether there is an admission to look after. The caller holds no lock.
    pub(super) fn update_admission(&mut self) -> bool {
        let hub = &self.guard.context.hub;
        let client = &self.guard.client;
        match &self.movable.admission {
            Admission::Queued(ticket) if ticket.is_lost() => {
                self.movable.admission = Admission::Lost;
                self.movable.input.shrink_to(self.movable.input.len() + READ_GROWTH_BYTES);
            }
            Admission::Queued(_) if hub.clients.paused(hub.clock.wall_ms()).is_none() => {
                let shard = hub.keyspace.shard_map().any_shard(client.id);
                // The write itself gets the error if no key may be evicted.
                let _ = hub.keyspace.evict_for(shard, hub.clients.admissions.arrived_bytes());
            }
            Admission::Forwarded { ticket, commands }
                if ticket.is_lost()
                    || *commands != client.commands.get()
                    || !self.awaits_remote_replies() =>
            {
                self.movable.admission = Admission::Unneeded;
            }
            _ => {}
        }
        !matches!(self.movable.admission, Admission::Unneeded)
    }

    /// Updates the buffer sizes in CLIENT LIST.
    pub(super) fn publish_input_size(&self) {
        let client = &self.guard.client;
        client.query_bytes.store(self.movable.input.len() - self.movable.consumed, Ordering::Relaxed);
        let spare_bytes = self.movable.input.capacity() - self.movable.input.len();
        let free_bytes = if self.movable.admission.has_reserved_buffer() { 0 } else { spare_bytes };
        client.query_free_bytes.store(free_bytes, Ordering::Relaxed);
    }

    /// Adds a read of `length` bytes to the statistics, and tells the gateway of its time.
    #[inline]
    fn count_read(&mut self, worker: &WorkerLocal, length: usize) {
        self.guard.client.net_input_bytes.add(length as u64);
        worker.state.stats.reads_processed.add(1);
        worker.state.stats.net_input_bytes.add(length as u64);
        if let Some(pipeline) = &mut self.pipeline {
            pipeline.record_input(&self.guard.context.upstreams, length, !self.movable.input.is_empty());
        }
    }
}
