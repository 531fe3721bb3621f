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
use larder_base::clock::BootTime;
use larder_cluster::id::NodeProcess;
use larder_cluster::slot_set::SlotSet;
use larder_hub::Hub;
use larder_hub::cluster::counters::increment;

/// Longest time between two checks. A shorter gap between two leases has no consequences: if
/// another node has taken over slots, the next slot table shows it.
const CHECK: Duration = tick::TICK;

/// Notifies clients each time that the lease of `process` (id and incarnation) expires while it is
/// a member.
pub(crate) async fn watch(hub: Arc<Hub>, ownership: Arc<SlotOwnership>, process: NodeProcess) {
    let mut lease = LeaseWatch::default();
    loop {
        let now = hub.clock.boot_time();
        let expiry = lease.check(hub.cluster.router.is_leased(now), now);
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
            sleep(CHECK)
        } else {
            tick::within(CHECK)
        };
        pause.await;
    }
}

/// Result of the last check.
#[derive(Default)]
struct LeaseWatch {
    checked_at: BootTime,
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
    fn check(&mut self, is_leased: bool, now: BootTime) -> Expiry {
        let was_paused = now >= self.checked_at + 2 * CHECK;
        self.checked_at = now;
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
    use super::{BootTime, CHECK, Duration, Expiry, LeaseWatch};

    const NONE: Expiry = Expiry {
        is_new: false,
        is_confirmed: false,
    };

    #[test]
    fn a_lease_that_is_renewed_after_a_pause_costs_clients_nothing() {
        let mut lease = LeaseWatch::default();
        let mut now = BootTime::ZERO;
        let pause = Duration::from_millis(1_900);
        let mut check = |is_leased, after| {
            now += after;
            lease.check(is_leased, now)
        };
        assert_eq!(check(true, CHECK), NONE);
        assert_eq!(
            check(false, CHECK),
            Expiry {
                is_new: true,
                is_confirmed: true
            },
            "without a pause"
        );
        assert_eq!(check(true, CHECK), NONE);
        assert_eq!(
            check(false, pause),
            Expiry {
                is_new: true,
                is_confirmed: false
            }
        );
        assert_eq!(check(true, CHECK), NONE);
        assert_eq!(
            check(false, pause),
            Expiry {
                is_new: true,
                is_confirmed: false
            }
        );
        assert_eq!(
            check(false, pause),
            Expiry {
                is_new: false,
                is_confirmed: true
            },
            "paused or not"
        );
        assert_eq!(check(false, CHECK), NONE, "once for each lease");
    }
}
