//! A model of the voters, which shows that a new leader never assumes too early a start for a lease
//! of its predecessors (R4). The model of [leases](super::leases) relies on that.
//!
//! One lease is requested at any moment. Leaders follow each other, voters restart, and the voters
//! change once.
//!
//! Simplifications:
//! - A time is only before that request or not. The delay of a vote makes its time later, which is
//!   safe. The rates of the clocks are the subject of the other model.
//! - There are no timeouts: a voter campaigns and votes at any time. That includes each transfer of
//!   the leadership.
//! - Each campaign has a term of its own, and a message arrives with its response or not at all.
//! - The log has only the two entries that change the voters, and the first entry of each leader.

use stateright::{Model, Property};

const NODES: usize = 4;
/// The sets of voters, as bits, of which a quorum needs a majority each: before, during and after
/// the change. The first and the last stage have quorums without a common node.
const STAGES: [[u8; 2]; 3] = [[0b0111, 0b0111], [0b0111, 0b1110], [0b1110, 0b1110]];

/// The events that count as a contact with a leader. The model is checked with all of them, and
/// without each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A node answers a leader.
    Answer,
    /// A leader begins to confirm its own leadership.
    OwnConfirmation,
    /// A process starts.
    Start,
    /// A vote tells the candidate of the voter's last contact.
    Vote,
}

pub struct Succession {
    /// Rule to leave out, to show that it is necessary.
    pub without: Option<Rule>,
    /// Largest number of campaigns.
    pub campaigns: u8,
    pub changes_voters: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Role {
    #[default]
    Follower,
    /// With the nodes that have voted for it.
    Candidate(u8),
    /// With the nodes that have its whole log.
    Leader(u8),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    term: u8,
    role: Role,
    /// The term of its last entry, and the index of its voters in [`STAGES`].
    log: (u8, u8),
    /// Whether it knows of a contact since the request.
    has_contact: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    nodes: [Node; NODES],
    last_term: u8,
    /// The term of the leader that got the request, and the nodes that have confirmed that leader
    /// since.
    request: Option<(u8, u8)>,
    is_granted: bool,
    /// The last term whose leader has counted the leases from a time before the request.
    unaware_term: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Request(usize),
    Append { leader: usize, to: usize },
    ChangeVoters(usize),
    Campaign(usize),
    Vote { candidate: usize, voter: usize },
    Restart(usize),
}

impl Node {
    fn voters(self) -> [u8; 2] {
        STAGES[usize::from(self.log.1)]
    }

    fn is_quorum(self, nodes: u8) -> bool {
        self.voters()
            .iter()
            .all(|voters| 2 * (voters & nodes).count_ones() > voters.count_ones())
    }

    fn has_voter(self, node: usize) -> bool {
        self.voters().iter().any(|voters| voters & (1 << node) != 0)
    }
}

impl Succession {
    /// Whether such an event is now recorded as a contact since the request.
    fn records(&self, rule: Rule, state: &State) -> bool {
        self.without != Some(rule) && state.request.is_some()
    }

    fn append(&self, state: &mut State, leader: usize, to: usize) {
        let sender = state.nodes[leader];
        let has_contact = state.nodes[to].has_contact || self.records(Rule::Answer, state);
        state.nodes[to] = Node {
            role: Role::Follower,
            has_contact,
            ..sender
        };
        if let Role::Leader(current) = &mut state.nodes[leader].role {
            *current |= 1 << to;
        }
        if let Some((term, confirmed)) = &mut state.request
            && *term == sender.term
        {
            *confirmed |= 1 << to;
            state.is_granted |= sender.is_quorum(*confirmed);
        }
    }

    fn vote(&self, state: &mut State, candidate: usize, voter: usize) {
        state.nodes[voter].term = state.nodes[candidate].term;
        state.nodes[voter].role = Role::Follower;
        let tells_of_contact = state.nodes[voter].has_contact && self.records(Rule::Vote, state);
        let this = &mut state.nodes[candidate];
        this.has_contact |= tells_of_contact;
        let Role::Candidate(earlier) = this.role else {
            return;
        };
        let granted = earlier | (1 << voter);
        this.role = Role::Candidate(granted);
        if this.is_quorum(granted) {
            this.role = Role::Leader(1 << candidate);
            this.log.0 = this.term;
            if !this.has_contact {
                state.unaware_term = state.unaware_term.max(this.term);
            }
        }
    }
}

impl Model for Succession {
    type State = State;
    type Action = Action;

    /// Node 0 leads.
    fn init_states(&self) -> Vec<State> {
        let mut state = State::default();
        state.nodes[0].role = Role::Leader(0b1111);
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (node, this) in state.nodes.iter().enumerate() {
            actions.push(Action::Restart(node));
            if state.last_term < self.campaigns && this.has_voter(node) {
                actions.push(Action::Campaign(node));
            }
            for (to, other) in state
                .nodes
                .iter()
                .enumerate()
                .filter(|(to, _)| *to != node && this.has_voter(*to))
            {
                match this.role {
                    Role::Leader(_) if other.term <= this.term => {
                        actions.push(Action::Append { leader: node, to })
                    }
                    Role::Candidate(_) if other.term < this.term && other.log <= this.log => {
                        actions.push(Action::Vote {
                            candidate: node,
                            voter: to,
                        });
                    }
                    _ => {}
                }
            }
            let Role::Leader(current) = this.role else {
                continue;
            };
            if state.request.is_none() {
                actions.push(Action::Request(node));
            }
            if self.changes_voters
                && this.is_quorum(current)
                && usize::from(this.log.1) + 1 < STAGES.len()
            {
                actions.push(Action::ChangeVoters(node));
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Request(leader) => {
                state.request = Some((state.nodes[leader].term, 1 << leader));
                state.nodes[leader].has_contact = self.records(Rule::OwnConfirmation, &state);
            }
            Action::Append { leader, to } => self.append(&mut state, leader, to),
            Action::ChangeVoters(leader) => {
                state.nodes[leader].log.1 += 1;
                state.nodes[leader].role = Role::Leader(1 << leader);
            }
            Action::Campaign(node) => {
                state.last_term += 1;
                state.nodes[node].term = state.last_term;
                state.nodes[node].role = Role::Candidate(1 << node);
            }
            Action::Vote { candidate, voter } => self.vote(&mut state, candidate, voter),
            Action::Restart(node) => {
                state.nodes[node].role = Role::Follower;
                state.nodes[node].has_contact = self.records(Rule::Start, &state);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "each later leader waits for the lease",
                |_, state: &State| {
                    !state.is_granted
                        || state
                            .request
                            .is_some_and(|(term, _)| state.unaware_term <= term)
                },
            ),
            Property::sometimes(
                "the last leader follows a grant of the first",
                |model: &Self, state: &State| {
                    let last = state.nodes[if model.changes_voters { 3 } else { 2 }];
                    let leads =
                        matches!(last.role, Role::Leader(_)) && last.term == model.campaigns;
                    leads && state.is_granted && matches!(state.request, Some((0, _)))
                },
            ),
        ]
    }
}
