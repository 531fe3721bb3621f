//! The last time at which a leadership may have been confirmed, as far as this node knows (R4).
//!
//! A lease counts from its request (R1), and a quorum confirms the leader after that (R2). Each
//! later leader needs the vote of a node that took part in that confirmation, or in a later change
//! of the voters. So each vote states the age of the voter's last contact with a leader, and no
//! lease of an earlier leader began after the latest of these contacts.
//!
//! A contact is recorded before openraft sees it, and read after openraft has voted, so no vote
//! misses one. A time that is too late only makes a failover slower.

use larder_base::clock::Clock;
use larder_base::lock::Mutex;
use larder_cluster::generation::Term;
use larder_cluster::id::NodeId;

/// A term and its leader. In openraft, a node with a higher id can replace the leader within a
/// term.
pub(super) type Leadership = (Term, NodeId);

/// The contacts of one node with leaders, including itself. Times are those of [`Clock::boot_ns`].
pub(super) struct LeaderContacts {
    clock: Clock,
    times: Mutex<Times>,
}

struct Times {
    /// The last contact. It is kept apart, because a new leader asks only for the contacts with
    /// others.
    last: Option<(Leadership, u64)>,
    /// No contact with any other leadership was later.
    others_ns: u64,
}

impl LeaderContacts {
    /// Starts with a contact at this moment, because the previous process of the node may just have
    /// had one.
    pub(super) fn new(clock: Clock) -> Self {
        Self {
            times: Mutex::new(Times {
                last: None,
                others_ns: clock.boot_ns(),
            }),
            clock,
        }
    }

    /// Records that this node is about to answer a leader, or to confirm its own leadership.
    pub(super) fn record(&self, leadership: Leadership) {
        let mut times = self.times.lock();
        times.others_ns = times.latest_except(leadership);
        times.last = Some((leadership, self.clock.boot_ns()));
    }

    /// Records a contact of another node, which was at least `age_ns` ago.
    pub(super) fn record_age(&self, age_ns: u64) {
        let mut times = self.times.lock();
        times.others_ns = times
            .others_ns
            .max(self.clock.boot_ns().saturating_sub(age_ns));
    }

    /// The time of the last contact with any other leadership.
    pub(super) fn latest_except(&self, leadership: Leadership) -> u64 {
        self.times.lock().latest_except(leadership)
    }

    /// The age of that contact, which means the same on the clock of another node.
    pub(super) fn age_except(&self, leadership: Leadership) -> u64 {
        self.clock
            .boot_ns()
            .saturating_sub(self.latest_except(leadership))
    }
}

impl Times {
    fn latest_except(&self, leadership: Leadership) -> u64 {
        match self.last {
            Some((last, at_ns)) if last != leadership => self.others_ns.max(at_ns),
            _ => self.others_ns,
        }
    }
}
