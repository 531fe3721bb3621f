//! Linger: a node that has handed over all its slots keeps its connections open, and redirects
//! clients with MOVED.
//!
//! A request that is on its way when the connection closes gets no reply, and not every client
//! retries it. So the node stays while clients still send it requests for its former slots.
//!
//! `cluster-linger` is the shortest linger while clients are connected. Some clients learn of a
//! migration only from MOVED, and need a command for one of the last slots to get it. With 2 s,
//! node-redis lost commands under full load.

use std::time::Duration;

use crate::node::Node;
use larder_base::clock::BootTime;

/// Time without a redirect after which the node assumes that its clients know the new owners.
const QUIET: Duration = Duration::from_secs(1);
/// Longest linger, as a multiple of the shortest. Valkey GLIDE reads the slot table at most every
/// 15 s, and until then learns one slot per MOVED. The limit is needed because a client without
/// cluster support ignores MOVED.
const MAX_FACTOR: u32 = 4;
/// Time before a deadline in which redirects no longer extend the linger. The node needs it to
/// leave.
const RESERVE: Duration = Duration::from_secs(10);

/// Decides when a node without slots may close its connections.
pub(super) struct Linger {
    began_at: BootTime,
    /// The node's count of redirects at the last check.
    redirects: u64,
    redirected_at: BootTime,
}

impl Linger {
    /// Starts when the node has handed over its last slot.
    pub(super) fn new(now: BootTime) -> Self {
        Self {
            began_at: now,
            redirects: 0,
            redirected_at: now,
        }
    }

    /// Notes new redirects, and returns whether the node need not redirect clients any longer. A
    /// shutdown or restart must be complete at `deadline`. Call it several times within `QUIET`.
    pub(super) fn advance(&mut self, node: &Node, deadline: Option<BootTime>) -> bool {
        let redirects = node.hub().stats.misdirected();
        let min = Duration::from_secs(node.hub().config.load().cluster_linger);
        let is_useful = node.hub().clients.connected() > 0
            && node.ownership().table().has_successor_for(node.id());
        !is_useful || self.is_over_at(node.boot_time(), min, redirects, deadline)
    }

    fn is_over_at(
        &mut self,
        now: BootTime,
        min: Duration,
        redirects: u64,
        deadline: Option<BootTime>,
    ) -> bool {
        if redirects != self.redirects {
            self.redirects = redirects;
            self.redirected_at = now;
        }
        let is_quiet = now >= self.redirected_at + QUIET;
        let is_late = deadline.is_some_and(|deadline| now + RESERVE >= deadline);
        now >= self.began_at
            + if is_quiet || is_late {
                min
            } else {
                min.saturating_mul(MAX_FACTOR)
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_config::Config;

    const START: BootTime = BootTime::from_nanos(500_000_000_000);

    /// Returns the duration of the default linger. The arguments count from its start, too.
    fn duration_ms(last_redirect_ms: u64, deadline_ms: Option<u64>) -> Option<u64> {
        let mut linger = Linger::new(START);
        let deadline = deadline_ms.map(|ms| START + Duration::from_millis(ms));
        let min = Duration::from_secs(Config::default().cluster_linger);
        let is_over = |ms: &u64| {
            linger.is_over_at(
                START + Duration::from_millis(*ms),
                min,
                77 + last_redirect_ms.min(*ms),
                deadline,
            )
        };
        (0..60_000).step_by(100).find(is_over)
    }

    #[test]
    fn redirects_extend_the_linger_up_to_its_maximum() {
        assert_eq!(duration_ms(0, None), Some(5_000));
        assert_eq!(duration_ms(3_000, None), Some(5_000));
        assert_eq!(duration_ms(15_500, None), Some(16_500));
        assert_eq!(duration_ms(u64::MAX, None), Some(20_000));
    }

    #[test]
    fn redirects_do_not_use_the_time_before_a_deadline() {
        assert_eq!(duration_ms(u64::MAX, Some(22_000)), Some(12_000));
        assert_eq!(duration_ms(u64::MAX, Some(0)), Some(5_000));
    }

    #[test]
    fn a_linger_of_zero_is_over_at_once_despite_redirects() {
        assert!(Linger::new(START).is_over_at(START, Duration::ZERO, 77, None));
    }
}
