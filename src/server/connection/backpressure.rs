//! Backpressure on clients that send requests without reading the replies.
//!
//! While more than `client-output-high-watermark` bytes of replies are unsent, the connection
//! executes nothing and reads at most [`Config::backpressure_bytes`]. Then the client blocks. A
//! client that writes its whole pipeline before it reads would now wait forever, and so would the
//! server. After [`DEADLOCK_MS`] without progress the connection therefore reads on, within the
//! bound for one request and `client-query-buffer-limit`. From then on, requests run while they
//! take more memory than the unsent replies, so a pipeline of writes waits as replies. One of reads
//! would only grow, so it waits as requests for as long as the promised peak has room for those.
//!
//! A client that has not authenticated gets none of this. While more than
//! [`UNAUTHENTICATED_OUTPUT_BYTES`] of its replies are unsent, nothing is read from it.

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Sleep, sleep};
use tracing::info;

use super::{Connection, NextStep, TurnBudget};
use crate::connection::scratch::Scratch;
use crate::limits::{DEADLOCK_MS, UNAUTHENTICATED_OUTPUT_BYTES};
use larder_base::limits::READ_BYTES;
use larder_command::core::context::WorkerLocal;
use larder_command::core::gateway_link::REPLY_TOO_LARGE;
use larder_config::Config;
use larder_hub::clients::flag;
use larder_resp::output::OutputMark;
use larder_resp::reply::{Proto, Reply};

/// One connection reads ahead into at most the room of all clients divided by this.
const READ_AHEAD_DIVISOR: usize = 3;

/// State of a connection whose client does not read.
#[derive(Default)]
pub(super) enum Backpressure {
    /// The usual bounds apply.
    #[default]
    Normal,
    /// Neither side has made progress since the timer was started.
    Blocked(Pin<Box<Sleep>>),
    /// Input is read beyond that bound, because the connection was deadlocked.
    Relaxed,
}

impl Backpressure {
    /// The client has read some of its replies.
    pub(super) fn on_progress(&mut self) {
        if matches!(self, Self::Blocked(_)) {
            *self = Self::Normal;
        }
    }
}

/// The most input that a connection reads behind a request that waits. That input cannot run yet,
/// so it should cost no keys.
fn read_ahead_bytes(worker: &WorkerLocal) -> usize {
    let config = worker.state.config();
    let room_bytes = worker.hub.client_bounds(config).room.max(0) as usize;
    (room_bytes / READ_AHEAD_DIVISOR)
        .max(READ_BYTES / 2)
        .min(config.backpressure_bytes())
}

/// Limits the next reply on a link from a gateway, whatever the replies to other clients before it.
/// Returns its start.
pub(super) fn begin_link_reply(worker: &WorkerLocal, reply: &mut Reply) -> OutputMark {
    let limit_bytes = worker.state.config().request_limit_bytes() as usize;
    if limit_bytes != 0 {
        reply.set_limit(
            reply.pending_bytes() + worker.hub.clients.memory.link_reply_room(limit_bytes),
        );
    }
    reply.mark()
}

/// Replaces a reply whose shared values exceed its limit with an error on a link from a gateway,
/// because other clients share that link. `mark` is the start of the reply, or `None` on any other
/// connection.
#[inline]
pub(super) fn keep_link_open(reply: &mut Reply, mark: Option<OutputMark>) {
    let Some(mark) = mark else { return };
    // Shared values are never truncated, but they count when the link is checked for eviction.
    reply.enforce_limit(mark);
    if reply.undo_truncation(mark) {
        reply.error(&REPLY_TOO_LARGE);
    }
}

impl Connection {
    /// Unsent bytes above which no further request is executed; 0 for no limit.
    #[inline]
    pub(super) fn high_watermark(&self, config: &Config) -> u64 {
        let configured = config.client_output_high_watermark;
        match self.backpressure {
            _ if self.is_unauthenticated() => UNAUTHENTICATED_OUTPUT_BYTES,
            Backpressure::Relaxed if configured != 0 => {
                let input_bytes = self.guard.client.query_bytes.load(Ordering::Relaxed) as u64;
                if self.has_longer_replies && input_bytes <= config.waiting_reads_bytes() {
                    return configured;
                }
                configured.max(input_bytes)
            }
            _ => configured,
        }
    }

    /// Bound of the replies while they are written, before `maxmemory-clients` can count them; 0
    /// for none.
    #[inline]
    pub(super) fn reply_limit_bytes(&self, config: &Config) -> usize {
        if self.guard.client.has(flag::NO_EVICT) {
            0
        } else {
            config.request_limit_bytes() as usize
        }
    }

    /// Sets the bounds for the replies of a batch. A request that needs more than a quarter of
    /// `maxmemory-clients`, and that can be repeated, only measures its reply and asks for that.
    #[inline]
    pub(super) fn limit_replies(&self, config: &Config, reply: &mut Reply) {
        let limit_bytes = self.reply_limit_bytes(config);
        if limit_bytes == 0 {
            return;
        }
        let taken_bytes =
            reply.pending_bytes() + self.guard.client.reserved_bytes.load(Ordering::Relaxed);
        reply.set_limit(taken_bytes + limit_bytes);
        if self.movable.session.link().is_none() {
            reply.set_read_limit(taken_bytes + config.shared_limit_bytes() as usize);
        }
    }

    /// Whether the connection keeps a buffer or a transaction while it waits, or did so the last
    /// time.
    #[inline]
    pub(super) fn has_report(&self) -> bool {
        self.must_report
            || self.movable.input.capacity() != 0
            || self.movable.unsent.is_some()
            || self.movable.session.transaction.is_some()
            || self.pipeline.is_some() && self.guard.client.has_gateway_share()
    }

    /// Reports the connection's memory for `maxmemory-clients`, and its handshake for
    /// `auth-timeout`. The former may evict this client or others.
    #[cold]
    pub(super) fn report(&mut self, worker: &mut WorkerLocal) {
        self.publish_input_memory();
        self.use_certificate(worker);
        let client = &self.guard.client;
        let is_in_handshake = self.socket.is_in_handshake();
        client.set(flag::HANDSHAKE, is_in_handshake);
        let has_share = worker
            .hub
            .count_client_memory(client, worker.state.config());
        self.must_report = has_share || is_in_handshake;
    }

    /// Whether the client lacks the password. A blocked one has it, and its session is parked.
    #[inline]
    pub(super) fn is_unauthenticated(&self) -> bool {
        !self.movable.session.authenticated && self.movable.blocked.is_none()
    }

    /// Reads on while the next request must wait, up to [`read_ahead_bytes`].
    pub(super) fn read_while_waiting(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
        budget: &mut TurnBudget,
    ) -> NextStep {
        let backpressure_bytes = read_ahead_bytes(&scratch.worker);
        self.read_more(cx, scratch, budget, backpressure_bytes)
    }

    /// An empty buffer for the reply to a request that runs outside of a batch.
    pub(super) fn late_reply(&self, config: &Config, proto: Proto) -> Reply {
        let mut reply = Reply::new(proto);
        reply.set_limit(self.reply_limit_bytes(config));
        reply
    }

    /// Reads on without executing requests, because the client must read its replies first.
    #[cold]
    pub(super) fn read_ahead(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
        budget: &mut TurnBudget,
    ) -> NextStep {
        if self.is_unauthenticated() {
            return NextStep::Wait;
        }
        let backpressure_bytes = read_ahead_bytes(&scratch.worker);
        if self.movable.input_ended
            || self.movable.input.len() - self.movable.consumed < backpressure_bytes
        {
            return self.read_while_waiting(cx, scratch, budget);
        }
        if self.movable.held.is_some() {
            // The client cannot read replies that wait for replicas.
            return NextStep::Wait;
        }
        match &mut self.backpressure {
            Backpressure::Relaxed => return self.read_more(cx, scratch, budget, usize::MAX),
            Backpressure::Normal => {
                let timer = Box::pin(sleep(Duration::from_millis(DEADLOCK_MS)));
                self.backpressure = Backpressure::Blocked(timer);
            }
            Backpressure::Blocked(timer) => {
                if timer.as_mut().poll(cx).is_pending() {
                    return NextStep::Wait;
                }
                info!(
                    "{} sends requests without reading the replies; buffering more than \
                     client-output-high-watermark",
                    self.guard.client.peer
                );
                self.backpressure = Backpressure::Relaxed;
            }
        }
        NextStep::Continue
    }
}
