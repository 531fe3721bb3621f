//! Input of a connection: reads from the socket, batches short requests, and buffers incomplete
//! ones.
//!
//! The buffer of a large request grows in steps, each of which first
//! [takes its memory](larder_hub::memory::clients). The last one has the final size, so the value
//! can keep the buffer.
//!
//! Bounds: those of the connection. An announced length alone reserves no memory.

use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use super::{Connection, ConnectionState, NextStep, TurnBudget, exceeds};
use crate::connection::movable::MovableState;
use crate::connection::scratch::Scratch;
use crate::limits::READ_GROWTH_BYTES;
use larder_base::limits::{READ_BYTES, READ_MIN_BYTES};
use larder_command::core::context::WorkerLocal;
use larder_command::dispatch::prefetch::Access;
use larder_hub::clients::flag;
use larder_hub::events::action::Cause;
use larder_hub::memory::allocator::with_reused_pages;
use larder_resp::error::{Error, ProtocolError};
use larder_store::index::prefetch::PrefetchTarget;

/// Room behind a long argument, for options such as `EX 3600`. Otherwise the buffer would have to
/// grow once more.
const OPTIONS_BYTES: usize = 128;
/// The buffer for a large value is at most this many times as long as its input. So a client must
/// send a part of what it announces, and the growth copies a seventh of the value at most.
const GROWTH_FACTOR: usize = 8;
/// A longer input moves to its larger buffer in parts of this length.
const MOVED_BYTES: usize = 1 << 20;

const NO_ROOM: Error =
    Error::Fixed("OOM the request does not fit into 'maxmemory' and 'maxmemory-clients'.");

impl Connection {
    /// Reads into the worker's buffer, executes the complete requests and keeps the rest. The
    /// connection has no input of its own.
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

        let Scratch {
            worker,
            input,
            batch,
            scanned,
            output,
        } = scratch;
        let length = match self.socket.poll_read(cx, input) {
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
            // The other ready connections add their requests first. The keys of all of them are
            // then fetched from memory together.
            if self.batched.is_some() {
                return NextStep::YieldToReady;
            }
        }

        let used = self.execute(&input[..length], None, worker, scanned, output, budget);
        if used < length {
            self.buffer_input(&input[used..length]);
            // The larger buffer must be in proportion to what the client has just sent.
            if used > 0 && length >= READ_BYTES / 4 {
                self.widen_for_pipeline();
            }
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
        let Some(batched) = self.batched.take() else {
            return NextStep::Continue;
        };

        let Scratch {
            worker,
            batch,
            scanned,
            output,
            ..
        } = scratch;
        let key = batch.key(&batched, |keys| {
            worker
                .hub
                .keyspace
                .prefetch_batch(keys, worker.lookahead.depth())
        });
        let input = batch.take(batched);

        // Messages from other threads may have filled or closed the socket in between.
        let is_ready = self.movable.state == ConnectionState::Open && self.movable.unsent.is_none();

        let used = if is_ready {
            self.execute(&input, Some(key), worker, scanned, output, budget)
        } else {
            0
        };
        if used < input.len() {
            self.buffer_input(&input[used..]);
        }
        drop(input);

        self.finish_batch(cx, scratch);
        NextStep::Continue
    }

    /// Keeps input that was not executed. The connection's buffer must be empty.
    pub(super) fn buffer_input(&mut self, rest: &[u8]) {
        // A long value must ask for its memory, which the next read does.
        let room =
            (self.movable.missing_bytes + OPTIONS_BYTES).max(self.growth_min_bytes(rest.len()));
        self.movable
            .input
            .reserve_exact(rest.len() + if room <= READ_BYTES { room } else { 0 });
        self.movable.input.extend_from_slice(rest);
    }

    /// Lets the buffer take a whole read, if a pipeline of long values has ended in the middle of
    /// one. A buffer that just fits the value would end in the next one, and so each value would
    /// take a read and a write of its own. That costs more than to copy it.
    fn widen_for_pipeline(&mut self) {
        let MovableState {
            input,
            missing_bytes,
            ..
        } = &mut self.movable;
        let request_bytes = input.len() + *missing_bytes;
        if *missing_bytes > 0 && (READ_MIN_BYTES..READ_BYTES / 2).contains(&request_bytes) {
            input.reserve_exact(READ_BYTES - input.len());
        }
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

        if let Err(next) = self.grow_input(cx, scratch) {
            return next;
        }
        match self.socket.poll_read_append(cx, &mut self.movable.input) {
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

    /// Closes the connection if its input exceeds `client-query-buffer-limit`, with an error if no
    /// earlier reply is missing.
    fn check_query_limit(&mut self, cx: &mut Context<'_>, scratch: &mut Scratch) -> NextStep {
        let input_bytes = self.movable.input.len() - self.movable.consumed;
        let worker = &scratch.worker;
        let client = &self.guard.client;
        if !exceeds(input_bytes, worker.state.config().client_query_buffer_limit) {
            return NextStep::Continue;
        }

        worker
            .hub
            .record_cut_off(client, Cause::QueryLimit, input_bytes);
        worker.state.stats.query_limit_closed.add(1);
        self.refuse_input(
            cx,
            scratch,
            &ProtocolError::TooMuchInput.into(),
            ConnectionState::Closing,
        )
    }

    /// Drops the input, and ends the connection through `state`.
    #[cold]
    fn refuse_input(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
        error: &Error,
        state: ConnectionState,
    ) -> NextStep {
        if self.movable.blocked.is_some() || self.awaits_remote_replies() {
            return NextStep::Close;
        }
        self.end_pause();
        self.movable.input = Vec::new();
        self.movable.consumed = 0;
        let reply = self.movable.reply_buffer(&mut scratch.output);
        reply.error(error);
        self.movable.state = state;
        self.finish_batch(cx, scratch);
        NextStep::Continue
    }

    /// Frees used input once that is the larger part, so each byte is moved once on average.
    pub(super) fn free_used_input(&mut self) {
        let MovableState {
            input,
            consumed,
            missing_bytes,
            ..
        } = &mut self.movable;
        if *consumed > input.len() / 2 {
            input.drain(..*consumed);
            *consumed = 0;
            input.shrink_to(input.len() + READ_BYTES.max(*missing_bytes + OPTIONS_BYTES));
        }
    }

    /// The least growth of a buffer of this length. Thousands of clients may wait with a few short
    /// requests each, so the buffer behind a complete request at most doubles.
    fn growth_min_bytes(&self, length: usize) -> usize {
        if self.movable.missing_bytes == 0 {
            length.clamp(OPTIONS_BYTES, READ_GROWTH_BYTES)
        } else {
            READ_GROWTH_BYTES
        }
    }

    /// The room that the next read needs, or 0 if the buffer has enough.
    fn input_growth_bytes(&self) -> usize {
        let length = self.movable.input.len();
        let spare = self.movable.input.capacity() - length;
        let missing_bytes = self.movable.missing_bytes;
        if spare >= READ_MIN_BYTES || spare >= missing_bytes.max(1) {
            return 0;
        }
        if missing_bytes <= READ_GROWTH_BYTES {
            return self.growth_min_bytes(length).max(length / 2);
        }
        let mut capacity = length + missing_bytes + OPTIONS_BYTES;
        while capacity / GROWTH_FACTOR >= length + READ_GROWTH_BYTES {
            capacity /= GROWTH_FACTOR;
        }
        capacity - length
    }

    /// Whether the buffer has input that may be a complete request.
    #[inline]
    pub(super) fn has_request(&self) -> bool {
        self.movable.consumed < self.movable.input.len() && self.movable.missing_bytes == 0
    }

    /// Whether the client has much memory in requests that were read, and that its next ones would
    /// add to.
    #[inline]
    pub(super) fn keeps_requests(&self) -> bool {
        let client = &self.guard.client;
        client.queued_bytes.load(Ordering::Relaxed) + client.gateway_bytes.load(Ordering::Relaxed)
            > READ_BYTES
    }

    /// Checks that a client which [keeps requests](Self::keeps_requests) may send more.
    ///
    /// # Errors
    /// The next step, if it may not.
    #[cold]
    pub(super) fn check_kept_requests(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
    ) -> Result<(), NextStep> {
        let worker = &mut scratch.worker;
        self.report(worker);
        // Otherwise the pipelines of many clients would fill the memory during a failover. The next
        // reply wakes the connection.
        if self.awaits_remote_replies() && worker.hub.client_bounds(worker.state.config()).room <= 0
        {
            return Err(NextStep::Wait);
        }
        if self.input_room_bytes(worker) == 0 {
            return Err(self.on_no_room(cx, scratch));
        }
        Ok(())
    }

    /// Makes room in the connection's buffer for the next read.
    ///
    /// # Errors
    /// The next step, if the input does not fit.
    fn grow_input(&mut self, cx: &mut Context<'_>, scratch: &mut Scratch) -> Result<(), NextStep> {
        let mut step = self.input_growth_bytes();
        if step == 0 {
            return Ok(());
        }

        // The announced length of a value is checked, so one that can never fit is refused before
        // it has cost a key.
        let missing_bytes = self.movable.missing_bytes;
        if self.movable.input.len() + step.max(missing_bytes) > READ_BYTES {
            let room_bytes = self.input_room_bytes(&scratch.worker);
            let spare_bytes = self.movable.input.capacity() - self.movable.input.len();
            step = step.min(room_bytes);
            if room_bytes <= missing_bytes
                || !self.reserve_memory(&scratch.worker, step.saturating_sub(spare_bytes))
            {
                return Err(self.on_no_room(cx, scratch));
            }
        }

        if missing_bytes > READ_BYTES {
            with_reused_pages(|| grow(&mut self.movable.input, step));
        } else {
            grow(&mut self.movable.input, step);
        }
        self.guard.client.reserved_bytes.store(0, Ordering::Relaxed);
        self.publish_input_size();
        Ok(())
    }

    /// The further input with which the client stays within the bound for one request.
    fn input_room_bytes(&self, worker: &WorkerLocal) -> usize {
        self.publish_input_memory();
        let client = &self.guard.client;
        if client.has(flag::NO_EVICT | flag::LINK) {
            return usize::MAX;
        }
        let used_bytes = client.memory_bytes() - client.query_free_bytes.load(Ordering::Relaxed);
        (worker.hub.client_bounds(worker.state.config()).request_max as usize)
            .saturating_sub(used_bytes)
    }

    /// See [`larder_hub::Hub::reserve_for_client`].
    pub(super) fn reserve_memory(&mut self, worker: &WorkerLocal, bytes: usize) -> bool {
        self.must_report = true;
        worker
            .hub
            .reserve_for_client(&self.guard.client, bytes, worker.state.config())
    }

    /// Handles input that does not fit.
    #[cold]
    fn on_no_room(&mut self, cx: &mut Context<'_>, scratch: &mut Scratch) -> NextStep {
        let client = &self.guard.client;
        if client.is_killed() {
            return NextStep::Close;
        }
        // The gateway's earlier requests will free their memory and wake the connection, and their
        // replies come before the error.
        if self.pipeline_is(|pipeline| pipeline.has_pending() && !pipeline.is_blocked()) {
            return NextStep::Wait;
        }

        scratch
            .worker
            .hub
            .count_client_eviction(client, client.memory_bytes() + self.movable.missing_bytes);
        self.refuse_input(cx, scratch, &NO_ROOM, ConnectionState::Discarding)
    }

    /// See [`ConnectionState::Discarding`].
    #[cold]
    pub(super) fn discard_input(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
        budget: &mut TurnBudget,
    ) -> NextStep {
        self.begin_closing();
        if budget.reads == 0 {
            return NextStep::Yield;
        }
        budget.reads -= 1;

        // A client that goes on sending must learn that no further reply will come.
        if self.movable.unsent.is_none() {
            self.socket.close_sending();
        }

        match self.socket.poll_read(cx, &mut scratch.input) {
            Poll::Pending => return self.on_no_input(),
            Poll::Ready(Ok(0)) => self.movable.state = ConnectionState::Closing,
            Poll::Ready(Ok(length)) => self.count_read(&scratch.worker, length),
            Poll::Ready(Err(_)) => return NextStep::Close,
        }
        NextStep::Continue
    }

    /// Updates the buffer sizes in CLIENT LIST and for the ledger. Used input counts until it is
    /// freed.
    pub(super) fn publish_input_size(&self) {
        let client = &self.guard.client;
        client
            .query_bytes
            .store(self.movable.input.len(), Ordering::Relaxed);
        let spare_bytes = self.movable.input.capacity() - self.movable.input.len();
        client
            .query_free_bytes
            .store(spare_bytes, Ordering::Relaxed);
    }

    /// As [`Self::publish_input_size`], before the client's memory is counted. The positions of
    /// short arguments take about as much as their bytes. Like spare capacity, they count for the
    /// ledger, but not for the bound of one request.
    pub(super) fn publish_input_memory(&self) {
        self.publish_input_size();
        let bytes = self.movable.scanner.excess_bytes();
        if bytes != 0 {
            let client = &self.guard.client;
            client.query_free_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Adds a read of `length` bytes to the statistics.
    #[inline]
    fn count_read(&self, worker: &WorkerLocal, length: usize) {
        self.guard.client.net_input_bytes.add(length as u64);
        worker.state.stats.reads_processed.add(1);
        worker.state.stats.net_input_bytes.add(length as u64);
    }
}

/// Makes room for `additional_bytes` behind the input.
///
/// The ledger counts only the new buffer, but a plain copy would fill it while the old one is still
/// whole. So a long input moves from its end, and the old buffer shrinks meanwhile. The zeros of
/// the new one take no memory.
fn grow(input: &mut Vec<u8>, additional_bytes: usize) {
    let length = input.len();
    if length <= MOVED_BYTES || input.capacity() - length >= additional_bytes {
        return input.reserve_exact(additional_bytes);
    }

    let mut grown = vec![0; length + additional_bytes];
    grown.truncate(length);
    while !input.is_empty() {
        let start = input.len().saturating_sub(MOVED_BYTES);
        grown[start..input.len()].copy_from_slice(&input[start..]);
        input.truncate(start);
        input.shrink_to_fit();
    }
    *input = grown;
}
