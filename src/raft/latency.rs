//! Latencies of the disk and the network, and the node timeout that they call for.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use larder_base::clock::millis;
use larder_base::lock::Mutex;
use larder_cluster_rules::health::{Bottleneck, TimeoutAdvice};
use larder_cluster_rules::id::NodeId;

use crate::Consensus;

/// An election takes three writes and three round trips. They should end within the third of a
/// node timeout that is left when it begins.
const LATENCIES_PER_TIMEOUT: u64 = 10;
/// The advice is rounded up to a multiple of this, so that it rarely changes.
const ADVICE_STEP_MS: u64 = 500;

/// Writes of the state file, which are rare.
pub(crate) type WriteTimes = Latency<3>;

/// The round trips of this node's requests to other voters.
#[derive(Default)]
pub(crate) struct RoundTrips {
    /// Those to all of them, so one distant voter alone does not count.
    any: Latency<16>,
    by_voter: Mutex<BTreeMap<NodeId, Latency<8>>>,
}

impl RoundTrips {
    pub(crate) fn record(&self, to: NodeId, duration: Duration) {
        self.any.record(duration);
        self.by_voter.lock().entry(to).or_default().record(duration);
    }
}

/// The last `SAMPLES` durations of an operation.
#[derive(Default)]
pub(crate) struct Latency<const SAMPLES: usize> {
    samples: Mutex<VecDeque<Duration>>,
}

impl<const SAMPLES: usize> Latency<SAMPLES> {
    pub(crate) fn record(&self, duration: Duration) {
        let mut samples = self.samples.lock();
        if samples.len() == SAMPLES {
            samples.pop_front();
        }
        samples.push_back(duration);
    }

    /// The shortest duration, which outliers do not affect. It is 0 until there are enough samples.
    fn shortest_ms(&self) -> u64 {
        let samples = self.samples.lock();
        match samples.iter().min() {
            Some(shortest) if samples.len() == SAMPLES => shortest.as_millis() as u64,
            _ => 0,
        }
    }
}

impl Consensus {
    /// Whether all recent answers were too slow for a quorum. A lease takes up to three round
    /// trips, and is requested when three quarters of the last one are left.
    fn is_too_distant<const SAMPLES: usize>(&self, round_trips: &Latency<SAMPLES>) -> bool {
        round_trips.shortest_ms() > millis(self.shared.timing.node_timeout) / 4
    }

    /// Whether all other voters are too far away from this one.
    pub fn is_too_distant_to_lead(&self) -> bool {
        self.is_too_distant(&self.shared.round_trips.any)
    }

    /// The voters with which this leader could not renew the leases in time. A follower names none.
    pub fn distant_voters(&self) -> Vec<NodeId> {
        let status = self.shared.status.borrow();
        let mut by_voter = self.shared.round_trips.by_voter.lock();
        // A follower sends no requests, so its samples would become outdated.
        by_voter.retain(|id, _| status.is_leader && status.voters.contains(id));

        let voters = by_voter.iter();
        let distant = voters.filter(|(_, round_trips)| self.is_too_distant(round_trips));
        distant.map(|(id, _)| *id).collect()
    }

    /// A longer node timeout, if this voter's disk or network is too slow for the present one.
    pub fn timeout_advice(&self) -> Option<TimeoutAdvice> {
        let shared = &self.shared;
        let status = shared.status.borrow();
        let write_ms = shared.storage.write_times().shortest_ms();
        let round_trip_ms = match status.leader {
            // A follower sends no requests, so its samples are outdated.
            Some(leader) if leader != shared.id => 0,
            _ => shared.round_trips.any.shortest_ms(),
        };

        let bottleneck = if write_ms >= round_trip_ms {
            Bottleneck::Disk
        } else {
            Bottleneck::Network
        };
        let needed_ms = LATENCIES_PER_TIMEOUT * (write_ms + round_trip_ms);
        let has_elections = status.is_voter && status.voters.len() > 1;
        (has_elections && needed_ms > millis(shared.timing.node_timeout)).then(|| TimeoutAdvice {
            bottleneck,
            timeout_ms: needed_ms.next_multiple_of(ADVICE_STEP_MS),
        })
    }
}
