//! Whether the clients of this node's gateway want the keyspace events of the other nodes.
//!
//! A task of the node announces the demand to the other members. A subscription waits for that, so
//! its client misses no event of a change that follows the reply. The lock is a leaf.

use std::time::Duration;

use tokio::sync::Notify;

use larder_base::clock::MonoTime;
use larder_base::lock::Mutex;

/// Time for which a request keeps up the demand without a subscription. It covers the wait of the
/// command, and bounds the announcements that a client causes when it subscribes and unsubscribes
/// in a loop.
const REQUEST_LASTS: Duration = Duration::from_secs(2);

/// Connects the workers, whose clients subscribe, with the task that announces the demand.
#[derive(Debug, Default)]
pub struct EventDemand {
    state: Mutex<DemandState>,
    has_risen: Notify,
}

#[derive(Debug, Default)]
struct DemandState {
    /// Subscriptions of the gateway's clients that may match channels of keyspace notifications.
    subscriptions: usize,
    requested_until: MonoTime,
    /// Whether all reachable members know that events are wanted.
    is_announced: bool,
}

impl EventDemand {
    /// Asks for the events ahead of a subscription. Returns whether the other nodes send them
    /// already.
    pub fn request(&self, now: MonoTime) -> bool {
        self.change(|state| state.requested_until = now + REQUEST_LASTS)
    }

    /// Counts a subscription that has begun or ended.
    pub(super) fn count_subscription(&self, has_begun: bool) {
        let step = if has_begun { 1 } else { -1 };
        self.change(|state| state.subscriptions = state.subscriptions.saturating_add_signed(step));
    }

    /// Returns whether the demand is announced, and wakes the task otherwise.
    fn change(&self, change: impl FnOnce(&mut DemandState)) -> bool {
        let mut state = self.state.lock();
        change(&mut state);
        if !state.is_announced {
            self.has_risen.notify_one();
        }
        state.is_announced
    }

    /// Waits until there may be a demand that is not announced. The end of a demand does not end
    /// the wait. For one task.
    pub async fn wait_for_rise(&self) {
        self.has_risen.notified().await;
    }

    /// Returns whether events are wanted. If they are not, new subscriptions wait from now on.
    pub fn begin_announcement(&self, now: MonoTime) -> bool {
        let mut state = self.state.lock();
        let is_wanted = state.subscriptions > 0 || now < state.requested_until;
        state.is_announced &= is_wanted;
        is_wanted
    }

    /// Records that all reachable members know that events are wanted.
    pub fn set_announced(&self) {
        self.state.lock().is_announced = true;
    }
}
