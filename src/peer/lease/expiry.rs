//! Expiry of this node's lease: notifies the clients that depend on its slots.
//!
//! Data commands get CLUSTERDOWN from the moment of the expiry, without this task. But another node
//! may own the slots soon, and clients that block, subscribe or cache here would miss all changes
//! there.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::slots::ownership::SlotOwnership;
use crate::tick;
use larder_cluster::id::NodeProcess;
use larder_cluster::slot_set::SlotSet;
use larder_hub::Hub;
use larder_hub::cluster::counters::increment;

/// Longest time between two checks. A shorter gap between two leases has no consequences: if
/// another node has taken over slots, the next slot table shows it.
const CHECK_MS: u64 = tick::TICK_MS;

/// Notifies clients each time that the lease of `process` (id and incarnation) expires while it is
/// a member.
pub(crate) async fn watch(hub: Arc<Hub>, ownership: Arc<SlotOwnership>, process: NodeProcess) {
    let mut lease = LeaseWatch::default();
    loop {
        let now_ns = hub.clock.boot_ns();
        let expiry = lease.check(hub.cluster.router.is_leased(now_ns), now_ns);
        let is_listed = || {
            ownership
                .table()
                .member(process.id)
                .is_some_and(|own| own.process() == process)
        };
        let is_member = || is_listed() && !hub.cluster.router.is_stopped();
        if expiry.is_new && is_member() {
            increment(&hub.cluster.counters.leases_expired);
        }
        if expiry.is_confirmed && is_member() {
            hub.invalidate_all_caches();
            hub.replication.wake_all();
            ownership.loss_notifier().notify_lost(&SlotSet::all());
        }
        // Replies to the clients of gateways may wait for a lease, and have no timer.
        hub.cluster.wake_waiting_clients();
        // The leader's answers need the whole period.
        let pause = if lease.is_deferred {
            sleep(Duration::from_millis(CHECK_MS))
        } else {
            tick::within_ms(CHECK_MS)
        };
        pause.await;
    }
}

/// Result of the last check.
#[derive(Default)]
struct LeaseWatch {
    checked_ns: u64,
    was_leased: bool,
    /// The lease expired during a pause of this process, and the next check confirms it or not.
    is_deferred: bool,
}

#[derive(Debug, PartialEq, Eq)]
struct Expiry {
    /// The lease has expired since the last check.
    is_new: bool,
    /// No renewal has followed, so clients must be notified.
    is_confirmed: bool,
}

impl LeaseWatch {
    /// Compares the lease with that of the last check. Right after a pause of this process, the
    /// leader's answers are still unread. So the next check confirms the expiry.
    fn check(&mut self, is_leased: bool, now_ns: u64) -> Expiry {
        let was_paused = now_ns >= self.checked_ns + 2 * CHECK_MS * 1_000_000;
        self.checked_ns = now_ns;
        let has_expired = self.was_leased && !is_leased;
        let is_new = has_expired && !self.is_deferred;
        self.is_deferred = is_new && was_paused;
        self.was_leased = is_leased || self.is_deferred;
        Expiry {
            is_new,
            is_confirmed: has_expired && !self.is_deferred,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{CHECK_MS, Expiry, LeaseWatch};

    const NONE: Expiry = Expiry {
        is_new: false,
        is_confirmed: false,
    };

    #[test]
    fn a_lease_that_is_renewed_after_a_pause_costs_clients_nothing() {
        let mut lease = LeaseWatch::default();
        let mut now_ms = 0;
        let mut check = |is_leased, after_ms| {
            now_ms += after_ms;
            lease.check(is_leased, now_ms * 1_000_000)
        };
        assert_eq!(check(true, CHECK_MS), NONE);
        assert_eq!(
            check(false, CHECK_MS),
            Expiry {
                is_new: true,
                is_confirmed: true
            },
            "without a pause"
        );
        assert_eq!(check(true, CHECK_MS), NONE);
        assert_eq!(
            check(false, 1_900),
            Expiry {
                is_new: true,
                is_confirmed: false
            }
        );
        assert_eq!(check(true, CHECK_MS), NONE);
        assert_eq!(
            check(false, 1_900),
            Expiry {
                is_new: true,
                is_confirmed: false
            }
        );
        assert_eq!(
            check(false, 1_900),
            Expiry {
                is_new: false,
                is_confirmed: true
            },
            "paused or not"
        );
        assert_eq!(check(false, CHECK_MS), NONE, "once for each lease");
    }
}
