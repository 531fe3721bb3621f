//! The last time at which a leadership may have been confirmed, as far as this node knows (R4).
//!
//! A lease counts from its request (R1), and a quorum confirms the leader after that (R2). Each
//! later leader needs the vote of a node that took part in that confirmation, or in a later change
//! of the voters. So each vote states the age of the voter's last contact with a leader, and no
//! lease of an earlier leader began after the latest of these contacts.
//!
//! A contact is recorded before openraft sees it, and read after openraft has voted, so no vote
//! misses one. A time that is too late only makes a failover slower.

use std::time::Duration;

use larder_base::clock::{BootTime, Clock};
use larder_base::lock::Mutex;
use larder_cluster_rules::generation::Term;
use larder_cluster_rules::id::NodeId;

/// A term and its leader. In openraft, a node with a higher id can replace the leader within a
/// term.
pub(super) type Leadership = (Term, NodeId);

/// The contacts of one node with leaders, including itself.
pub(super) struct LeaderContacts {
    clock: Clock,
    times: Mutex<Times>,
}

struct Times {
    /// The last contact. It is kept apart, because a new leader asks only for the contacts with
    /// others.
    last: Option<(Leadership, BootTime)>,
    /// No contact with any other leadership was later.
    others: BootTime,
}

impl LeaderContacts {
    /// Starts with a contact at this moment, because the previous process of the node may just have
    /// had one.
    pub(super) fn new(clock: Clock) -> Self {
        Self {
            times: Mutex::new(Times {
                last: None,
                others: clock.boot_time(),
            }),
            clock,
        }
    }

    /// Records that this node is about to answer a leader, or to confirm its own leadership.
    pub(super) fn record(&self, leadership: Leadership) {
        let mut times = self.times.lock();
        times.others = times.latest_except(leadership);
        times.last = Some((leadership, self.clock.boot_time()));
    }

    /// Records a contact of another node, which was at least `age` ago.
    pub(super) fn record_age(&self, age: Duration) {
        let mut times = self.times.lock();
        times.others = times.others.max(self.clock.boot_time() - age);
    }

    /// The time of the last contact with any other leadership.
    pub(super) fn latest_except(&self, leadership: Leadership) -> BootTime {
        self.times.lock().latest_except(leadership)
    }

    /// The age of that contact, which means the same on the clock of another node.
    pub(super) fn age_except(&self, leadership: Leadership) -> Duration {
        self.clock.boot_time().since(self.latest_except(leadership))
    }
}

impl Times {
    fn latest_except(&self, leadership: Leadership) -> BootTime {
        match self.last {
            Some((last, at)) if last != leadership => self.others.max(at),
            _ => self.others,
        }
    }
}
