//! A replica's estimate of its primary's wall clock, by which it converts expirations (R10).
//!
//! A message shows that clock at the time of its sending. It may have waited since then, as in the
//! socket of a paused replica, and that wait must not lengthen the TTLs of its keys. The boot
//! clocks tell how much longer it took than the messages before it, also if a wall clock has been
//! set.

use crate::rpc::message::SendTime;
use larder_base::clock::BootTime;

/// Two clocks differ in their rates by at most one part in this many, as for leases (R4).
const DRIFT_MAX: u64 = 9;
/// The error of a delay that comes from reading the clocks in whole milliseconds.
const ROUNDING_MS: u64 = 2;

/// The estimate for one stream or first copy. It is never ahead of the true clock, so no key
/// expires early.
#[derive(Default)]
pub(crate) struct PrimaryClock {
    /// The last message that had no certain delay.
    prompt: Option<Transit>,
}

/// The boot clocks of the sender and of the receiver of a message.
#[derive(Clone, Copy)]
struct Transit {
    sent_ms: u64,
    received_ms: u64,
}

impl PrimaryClock {
    /// The primary's Unix time at `now`, when this node takes the next message.
    pub(crate) fn wall_ms(&mut self, sent: SendTime, now: BootTime) -> u64 {
        let transit = Transit {
            sent_ms: sent.boot_ms,
            received_ms: now.as_nanos() / 1_000_000,
        };
        let prompt = self.prompt.unwrap_or(transit);
        let between_ms = transit.sent_ms.saturating_sub(prompt.sent_ms);
        let due_ms = prompt
            .received_ms
            .saturating_add(between_ms)
            .saturating_add(between_ms / DRIFT_MAX);

        let delay_ms = transit.received_ms.saturating_sub(due_ms);
        if delay_ms == 0 {
            self.prompt = Some(transit);
        }
        sent.wall_ms
            .saturating_add(delay_ms.saturating_sub(ROUNDING_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::{BootTime, PrimaryClock, SendTime};

    /// The delay that a clock finds for a message.
    fn delay_ms(clock: &mut PrimaryClock, sent_ms: u64, received_ms: u64) -> u64 {
        let sent = SendTime {
            wall_ms: 0,
            boot_ms: sent_ms,
        };
        clock.wall_ms(sent, BootTime::from_nanos(received_ms * 1_000_000))
    }

    #[test]
    fn a_pause_of_the_replica_counts_as_a_delay() {
        let mut clock = PrimaryClock::default();
        assert_eq!(delay_ms(&mut clock, 50_000, 1_000), 0);
        assert_eq!(delay_ms(&mut clock, 50_090, 3_090), 1_988);
        assert_eq!(delay_ms(&mut clock, 50_900, 3_090), 1_088);
        assert_eq!(delay_ms(&mut clock, 52_100, 3_100), 0);
    }

    #[test]
    fn the_drift_of_a_clock_is_no_delay() {
        for percent in [90, 110] {
            let mut clock = PrimaryClock::default();
            for sent_ms in (0..100_000).step_by(7) {
                assert_eq!(delay_ms(&mut clock, sent_ms, sent_ms * percent / 100), 0);
            }
        }
    }
}
