//! Stamps the writes of a connection with the time at which they were read, and with what is known
//! about their client.
//!
//! All times are in ms on the monotonic clock.

use std::collections::VecDeque;

use super::Pipeline;
use crate::context::GatewayContext;
use crate::pending::RequestPart;
use crate::pool::UpstreamPool;
use larder_base::limits::GATEWAY_PENDING_MAX;
use larder_command::core::link::stamp::{LocalStamp, Stamp};
use larder_command::core::session::Session;
use larder_store::write_order::{PRECISION_MS, Wait};

/// One or more reads from the client's socket.
#[derive(Clone, Copy, Default)]
struct Read {
    /// The position of its end among all bytes of the connection.
    end: u64,
    time_ms: u64,
    /// See [`Stamp::stalled_ms`].
    stalled_ms: Option<u64>,
}

/// The times of a connection's input.
#[derive(Default)]
pub(super) struct Arrivals {
    last: Read,
    /// Earlier reads whose requests still wait, oldest first. Those beyond [`GATEWAY_PENDING_MAX`]
    /// count as part of the last.
    earlier: VecDeque<Read>,
    /// The beginning of a stall of the worker, during which the last input may have waited in the
    /// socket.
    stalled_since_ms: Option<u64>,
    /// The last time at which an outage has held a request, and with it all input behind that.
    outage_ms: Option<u64>,
    /// The end of a request that is [delayed](Wait::Delayed) in the input.
    delayed_end: Option<u64>,
    /// The stamp of the present request, and whether the session has it.
    stamp: Stamp,
    is_published: bool,
}

impl Arrivals {
    /// The connection may have input already, as after its move from another thread. That counts as
    /// read now.
    pub(super) fn new(now_ms: u64) -> Self {
        let stamp = Stamp {
            arrived_ms: now_ms,
            sent_ms: now_ms,
            ..Stamp::default()
        };
        Self {
            last: Read {
                time_ms: now_ms,
                ..Read::default()
            },
            stamp,
            ..Self::default()
        }
    }

    /// Begins to execute input.
    #[inline]
    pub(super) fn begin_batch(&mut self, now_ms: u64, is_leaving: bool) {
        // The connection has read again since the first attempt after a stall, and would have
        // noticed the client's end.
        let unseen_ms = self
            .stamp
            .seen_ms
            .filter(|seen_ms| is_leaving && *seen_ms < self.stamp.sent_ms);
        self.stamp.seen_ms = self.stalled_since_ms.take().or(unseen_ms).or(Some(now_ms));
        self.stamp.sent_ms = now_ms;
        self.is_published = false;
    }

    /// Stamps the request that has `later_bytes` of input behind it.
    #[inline]
    pub(super) fn begin_request(&mut self, session: &mut Session, later_bytes: usize) {
        if !self.is_published {
            session.stamp = Some(LocalStamp::own(self.advance(later_bytes)));
            self.is_published = self.earlier.is_empty() && self.stamp.wait != Wait::Delayed;
        }
    }

    /// Moves on to the request that has `later_bytes` of input behind it, and returns its stamp.
    #[inline]
    pub(super) fn advance(&mut self, later_bytes: usize) -> Stamp {
        let end = self.last.end.saturating_sub(later_bytes as u64);
        while self.earlier.front().is_some_and(|read| read.end < end) {
            self.earlier.pop_front();
        }
        let read = self.earlier.front().unwrap_or(&self.last);
        self.stamp.arrived_ms = read.time_ms;
        self.stamp.stalled_ms = read.stalled_ms;
        self.stamp.wait = if Some(self.stamp.arrived_ms) < self.outage_ms {
            Wait::Queued
        } else if self.delayed_end.take() == Some(end) {
            Wait::Delayed
        } else {
            Wait::None
        };
        self.stamp
    }

    /// The stamp of the present request.
    #[inline]
    pub(super) fn stamp(&self) -> Stamp {
        self.stamp
    }
}

impl Pipeline {
    /// Records a read of `bytes` from the client. `has_backlog` says whether earlier input is still
    /// waiting.
    #[inline]
    pub fn record_input(&mut self, pool: &UpstreamPool, bytes: usize, has_backlog: bool) {
        let now_ms = pool.hub.clock.mono_ms();
        let Arrivals {
            last,
            earlier,
            stalled_since_ms,
            ..
        } = &mut self.arrivals;
        let step = |time_ms: u64| time_ms / PRECISION_MS.unsigned_abs();
        if has_backlog && step(last.time_ms) != step(now_ms) && earlier.len() < GATEWAY_PENDING_MAX
        {
            earlier.push_back(*last);
        }
        *stalled_since_ms = pool.stalls.record_input(now_ms);
        *last = Read {
            end: last.end + bytes as u64,
            time_ms: now_ms,
            stalled_ms: *stalled_since_ms,
        };
    }

    /// Records that the present request, which has `later_bytes` of input behind it, waits in the
    /// input for another attempt.
    #[cold]
    pub fn record_delay(&mut self, later_bytes: usize) {
        if self.is_first_request() {
            self.arrivals.delayed_end =
                Some(self.arrivals.last.end.saturating_sub(later_bytes as u64));
        }
    }

    /// Whether all earlier requests were done when the present one arrived.
    #[inline]
    fn is_first_request(&self) -> bool {
        let stamp = &self.arrivals.stamp;
        self.pending.is_empty()
            && (stamp.sent_ms <= stamp.arrived_ms + PRECISION_MS.unsigned_abs()
                || stamp.wait == Wait::Delayed)
    }

    /// Stamps a part of the present request.
    #[inline]
    pub(super) fn stamp_part(&self, part: &mut RequestPart) {
        part.is_first = self.is_first_request();
        part.stamp = Some(self.arrivals.stamp);
    }

    /// Updates the stamp of a part for another attempt.
    #[cold]
    pub(super) fn stamp_retry(&mut self, context: &GatewayContext<'_>, part: &mut RequestPart) {
        let now_ms = context.worker.state.mono_ms();
        if part.has_met_outage {
            self.arrivals.outage_ms = Some(now_ms);
        }
        let Some(stamp) = &mut part.stamp else { return };
        stamp.sent_ms = now_ms;
        let is_held = Some(stamp.arrived_ms) <= self.arrivals.outage_ms;
        stamp.wait = match (is_held, part.is_first) {
            (true, true) => Wait::Held,
            (true, false) => Wait::Queued,
            (false, true) => Wait::Delayed,
            (false, false) => Wait::None,
        };
        if part.is_late {
            // On a link that is always slow, the write would be refused for ever.
            stamp.seen_ms = None;
        } else if !self.notifier.is_leaving.get() {
            stamp.seen_ms = context
                .upstreams
                .stalls
                .stalled_since(now_ms)
                .or(Some(now_ms));
        }
    }
}
