//! Linger: a node that has handed over all its slots keeps its connections open, and redirects
//! clients with MOVED.
//!
//! A request that is on its way when the connection closes gets no reply, and not every client
//! retries it. So the node stays while clients still send it requests for its former slots.
//!
//! `cluster-linger` is the shortest linger while clients are connected. Some clients learn of a
//! migration only from MOVED, and need a command for one of the last slots to get it. With 2 s,
//! node-redis lost commands under full load.

use crate::node::Node;

/// Time without a redirect after which the node assumes that its clients know the new owners.
const QUIET_MS: u64 = 1_000;
/// Longest linger, as a multiple of the shortest. Valkey GLIDE reads the slot table at most every
/// 15 s, and until then learns one slot per MOVED. The limit is needed because a client without
/// cluster support ignores MOVED.
const MAX_FACTOR: u64 = 4;
/// Time before a deadline in which redirects no longer extend the linger. The node needs it to
/// leave.
const RESERVE_MS: u64 = 10_000;

/// Decides when a node without slots may close its connections. Times are monotonic milliseconds
/// that include suspension.
pub(super) struct Linger {
    began_at_ms: u64,
    /// The node's count of redirects at the last check.
    redirects: u64,
    redirected_at_ms: u64,
}

impl Linger {
    /// Starts when the node has handed over its last slot.
    pub(super) fn new(now_ms: u64) -> Self {
        Self {
            began_at_ms: now_ms,
            redirects: 0,
            redirected_at_ms: now_ms,
        }
    }

    /// Whether the node need not redirect clients any longer. A shutdown or restart must be
    /// complete at `deadline_ms`. Call it several times within `QUIET_MS`.
    pub(super) fn is_over(&mut self, node: &Node, deadline_ms: Option<u64>) -> bool {
        let redirects = node.hub().stats.misdirected();
        let min_ms = node.hub().config.load().cluster_linger * 1_000;
        let is_useful = node.hub().clients.connected() > 0
            && node.ownership().table().has_successor_for(node.id());
        !is_useful || self.is_over_at(node.now_ms(), min_ms, redirects, deadline_ms)
    }

    fn is_over_at(
        &mut self,
        now_ms: u64,
        min_ms: u64,
        redirects: u64,
        deadline_ms: Option<u64>,
    ) -> bool {
        if redirects != self.redirects {
            self.redirects = redirects;
            self.redirected_at_ms = now_ms;
        }
        let is_quiet = now_ms >= self.redirected_at_ms + QUIET_MS;
        let is_late = deadline_ms.is_some_and(|deadline_ms| now_ms + RESERVE_MS >= deadline_ms);
        now_ms
            >= self.began_at_ms
                + if is_quiet || is_late {
                    min_ms
                } else {
                    MAX_FACTOR * min_ms
                }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_config::Config;

    /// Returns the duration of the default linger. The arguments count from its start, too.
    fn duration_ms(last_redirect_ms: u64, deadline_ms: Option<u64>) -> Option<u64> {
        let start_ms = 500_000;
        let mut linger = Linger::new(start_ms);
        let deadline_ms = deadline_ms.map(|ms| start_ms + ms);
        let min_ms = Config::default().cluster_linger * 1_000;
        let is_over = |ms: &u64| {
            linger.is_over_at(
                start_ms + ms,
                min_ms,
                77 + last_redirect_ms.min(*ms),
                deadline_ms,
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
        assert!(Linger::new(500_000).is_over_at(500_000, 0, 77, None));
    }
}
