//! Hint about the Raft leader for nodes without a vote, which Raft does not inform.
//!
//! A wrong hint costs a request: the receiver names the leader that it knows, or another node is
//! tried.

use larder_base::lock::Mutex;
use larder_base::rng::Rng;
use larder_cluster_rules::id::NodeId;

/// The last known leader and voters, and the voter that relays requests; see the module.
pub(crate) struct LeaderHint {
    own_id: NodeId,
    state: Mutex<HintState>,
}

struct HintState {
    leader: Option<NodeId>,
    voters: Vec<NodeId>,
    /// The voter that relayed the last request.
    relay: Option<NodeId>,
    /// Whether `relay` has been tried again since.
    is_relay_used: bool,
    relay_index: usize,
    rng: Rng,
}

impl LeaderHint {
    /// Creates an empty hint for the node `own_id`.
    pub(crate) fn new(own_id: NodeId, rng: Rng) -> Self {
        let state = HintState {
            leader: None,
            voters: Vec::new(),
            relay: None,
            is_relay_used: false,
            relay_index: 0,
            rng,
        };
        Self {
            own_id,
            state: Mutex::new(state),
        }
    }

    /// The last known leader.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.state.lock().leader
    }

    /// Returns the last known leader. Without one, picks a random node of `candidates` and keeps
    /// it.
    pub(crate) fn leader_or_any(&self, candidates: impl FnOnce() -> Vec<NodeId>) -> Option<NodeId> {
        let mut state = self.state.lock();
        if state.leader.is_none() {
            let mut others = candidates();
            others.retain(|id| *id != self.own_id);
            let index = state.rng.below(others.len() as u64) as usize;
            state.leader = others.get(index).copied();
        }
        state.leader
    }

    /// Replaces the leader after `not` refused a request or did not respond. `leader` is the node
    /// that it named.
    pub(crate) fn set_leader(&self, not: NodeId, leader: Option<NodeId>) {
        self.state.lock().leader = leader.filter(|leader| *leader != not && *leader != self.own_id);
    }

    /// The last known voters.
    pub(crate) fn voters(&self) -> Vec<NodeId> {
        self.state.lock().voters.clone()
    }

    /// Sets the voters that the leader has named.
    pub(crate) fn set_voters(&self, voters: Vec<NodeId>) {
        self.state.lock().voters = voters;
    }

    /// Returns a node that may relay a request to `leader`: once the last successful relay, and
    /// then each voter in turn. So a single reachable voter is found after one round. Without known
    /// voters, `members` take their place.
    pub(crate) fn next_relay(
        &self,
        leader: NodeId,
        members: impl FnOnce() -> Vec<NodeId>,
    ) -> Option<NodeId> {
        let mut state = self.state.lock();
        let mut others = if state.voters.is_empty() {
            members()
        } else {
            state.voters.clone()
        };
        others.retain(|id| *id != leader && *id != self.own_id);
        let is_used = std::mem::replace(&mut state.is_relay_used, true);
        if let Some(relay) = state
            .relay
            .filter(|relay| !is_used && others.contains(relay))
        {
            return Some(relay);
        }
        state.relay_index = state.relay_index.wrapping_add(1);
        others
            .get(state.relay_index.checked_rem(others.len())?)
            .copied()
    }

    /// Records that `relay` has relayed a request successfully.
    pub(crate) fn set_relay(&self, relay: NodeId) {
        let mut state = self.state.lock();
        state.relay = Some(relay);
        state.is_relay_used = false;
    }

    /// The last node that has relayed a request successfully.
    pub(crate) fn relay(&self) -> Option<NodeId> {
        self.state.lock().relay
    }

    /// Forgets leader, voters and relay: they belong to an earlier generation.
    pub(crate) fn clear(&self) {
        let mut state = self.state.lock();
        state.leader = None;
        state.relay = None;
        state.voters = Vec::new();
    }
}

#[cfg(test)]
mod tests {
    use super::LeaderHint;
    use larder_base::rng::Rng;
    use larder_cluster_rules::id::NodeId;

    fn id(number: u8) -> NodeId {
        NodeId([number; 20])
    }

    #[test]
    fn every_other_voter_relays_in_turn() {
        let hint = LeaderHint::new(id(0), Rng::seeded(1));
        hint.set_voters((0..5).map(id).collect());
        let mut relays: Vec<_> = (0..3)
            .filter_map(|_| hint.next_relay(id(1), Vec::new))
            .collect();
        hint.set_relay(relays[0]);
        assert_eq!(
            hint.next_relay(id(1), Vec::new),
            Some(relays[0]),
            "the last successful relay comes first"
        );
        relays.sort();
        assert_eq!(relays, [id(2), id(3), id(4)]);
        hint.clear();
        assert_eq!(
            hint.next_relay(id(1), || vec![id(0), id(1), id(7)]),
            Some(id(7))
        );
        assert_eq!(hint.next_relay(id(1), Vec::new), None);
    }

    #[test]
    fn a_node_that_refuses_is_not_the_leader() {
        let hint = LeaderHint::new(id(0), Rng::seeded(1));
        assert_eq!(hint.leader_or_any(|| vec![id(0), id(1)]), Some(id(1)));
        hint.set_leader(id(1), Some(id(2)));
        assert_eq!(hint.leader(), Some(id(2)));
        hint.set_leader(id(2), Some(id(2)));
        assert_eq!(hint.leader(), None);
        hint.set_leader(id(2), Some(id(0)));
        assert_eq!(hint.leader(), None, "this node knows whether it leads");
    }
}
