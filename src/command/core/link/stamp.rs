//! The times with which a gateway stamps a write, and their conversion to the clock of the owner.

use serde::{Deserialize, Serialize};

use larder_base::limits::GATEWAY_SILENCE_MS;
use larder_store::write_order::{Arrival, PRECISION_MS, Wait};

/// Two clocks differ in their rates by at most one part in this many, as for leases (R4).
const DRIFT_MAX: i64 = 10;
/// The same for the estimate of a link's delay. A larger difference only makes its writes seem to
/// be late.
const USUAL_DRIFT_MAX: i64 = 100;

/// What a gateway knows about the wait of a write. The times are in ms on its monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// When it read the write from its client.
    pub arrived_ms: u64,
    /// The beginning of a stall of the gateway, during which the write may have waited in its
    /// socket before that.
    pub stalled_ms: Option<u64>,
    /// When it last knew that the client was waiting. With `None`, the owner does not refuse the
    /// write as late.
    pub seen_ms: Option<u64>,
    pub sent_ms: u64,
    pub wait: Wait,
}

impl Stamp {
    /// The stamp for a link. First attempts have rounded times, so that many of them share one
    /// message.
    #[inline]
    pub fn rounded(self) -> Self {
        let round = |time_ms: u64| time_ms - time_ms % PRECISION_MS.unsigned_abs();
        if self.wait != Wait::None {
            return self;
        }
        Self {
            arrived_ms: round(self.arrived_ms),
            seen_ms: self.seen_ms.map(round),
            sent_ms: round(self.sent_ms),
            ..self
        }
    }
}

/// The clock of the gateway at the other end of a link.
#[derive(Clone, Copy, Debug)]
pub struct GatewayClock {
    /// See [`Arrival::gateway`].
    gateway: u32,
    /// This node's clock minus the gateway's, by the quickest recent message, and the time of that
    /// message.
    offset_ms: i64,
    measured_ms: i64,
}

impl GatewayClock {
    /// The clock that showed `sent_ms` in a message which arrives now.
    pub(crate) fn new(gateway: u32, sent_ms: u64, now_ms: u64) -> Self {
        Self {
            gateway,
            offset_ms: now_ms.cast_signed() - bounded(sent_ms),
            measured_ms: now_ms.cast_signed(),
        }
    }

    /// Converts a stamp that arrives now, and learns from it.
    pub(crate) fn convert(&mut self, stamp: Stamp, now_ms: u64) -> LocalStamp {
        let sample = Self::new(self.gateway, stamp.sent_ms, now_ms);
        let mut offset_ms =
            self.offset_ms + (sample.measured_ms - self.measured_ms) / USUAL_DRIFT_MAX;
        if sample.offset_ms <= offset_ms {
            *self = sample;
            offset_ms = sample.offset_ms;
        }
        let (earliest_ms, latest_ms) = if stamp.wait.is_abandoned() {
            // After a stall of the gateway, the write may be older than its read.
            (
                stamp.stalled_ms.unwrap_or(stamp.arrived_ms),
                bounded(stamp.arrived_ms) + offset_ms,
            )
        } else {
            let age_ms = bounded(stamp.sent_ms.saturating_sub(stamp.arrived_ms));
            (
                stamp.arrived_ms,
                sample.measured_ms - age_ms + age_ms / DRIFT_MAX + PRECISION_MS,
            )
        };
        let arrival = Arrival {
            gateway: self.gateway,
            gateway_ms: earliest_ms as u32,
            estimated_ms: bounded(earliest_ms) + offset_ms,
            latest_ms,
            wait: stamp.wait,
        };
        let seen_ms = stamp.seen_ms.filter(|_| !stamp.wait.is_abandoned());
        LocalStamp {
            arrival,
            seen_ms: seen_ms.map(|seen_ms| bounded(seen_ms) + offset_ms),
            may_be_older: stamp.stalled_ms.is_some() && !stamp.wait.is_abandoned(),
        }
    }
}

/// A time of another node, so small that no sum overflows.
fn bounded(time_ms: u64) -> i64 {
    time_ms.min(u64::MAX >> 8).cast_signed()
}

/// A [`Stamp`] by this node's monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct LocalStamp {
    pub(crate) arrival: Arrival,
    seen_ms: Option<i64>,
    /// The write was read after a stall of its gateway, and so may be older than its arrival.
    pub(crate) may_be_older: bool,
}

impl LocalStamp {
    /// The stamp of a write that this node has read itself.
    #[inline]
    pub fn own(stamp: Stamp) -> Self {
        let arrived_ms = stamp.arrived_ms.cast_signed();
        let arrival = Arrival {
            gateway: 0,
            gateway_ms: stamp.arrived_ms as u32,
            estimated_ms: arrived_ms,
            latest_ms: arrived_ms,
            wait: stamp.wait,
        };
        // The write enters no link, so only a wait before this moment can make it late.
        let seen_ms = stamp.seen_ms.filter(|seen_ms| *seen_ms < stamp.sent_ms);
        Self {
            arrival,
            seen_ms: seen_ms.map(u64::cast_signed),
            may_be_older: stamp.stalled_ms.is_some(),
        }
    }

    /// The time at which the client was last seen, if it may have given up since.
    #[inline]
    pub(crate) fn unseen_since(&self, now_ms: impl FnOnce() -> u64) -> Option<i64> {
        self.seen_ms
            .filter(|seen_ms| now_ms().cast_signed() - seen_ms > GATEWAY_SILENCE_MS.cast_signed())
    }
}
