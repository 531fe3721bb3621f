//! A model of the bootstrap protocol. Nodes ask for promises, promise, abort, create a cluster,
//! learn of one, and restart, in any order. Any message may arrive at any time, repeatedly, or
//! never. Any node may ask any other, as their views of the members may differ.
//!
//! The implementation follows these rules. The model shows that they are sufficient, and that each
//! one is necessary. The seeds are counted by the production code, from names with several
//! addresses for each node.
//!
//! The model has no time: a majority never waits and no node listens first, which is the worst
//! case. It also omits how a node learns that its proposer's process has been replaced.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use larder_cluster_rules::bootstrap::seeds::{ResolvedSeed, SeedNodes};
use larder_cluster_rules::id::NodeId;
use stateright::{Model, Property};

/// Largest number of clusters created in one run. A second one is a fault, unless all nodes have
/// forgotten the first.
const FOUNDED_MAX: u8 = 2;

/// The rules of the protocol. The model is checked with all of them, and without each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A process promises to one proposer only.
    OnePromise,
    /// A promise ends when its proposer says so, or when the proposer's process is gone.
    FreedByProposer,
    /// Promises of an aborted round do not count.
    CurrentRound,
    /// A majority of the seeds must have promised, however few nodes are expected.
    SeedsMajority,
    /// A seed whose name does not resolve counts as missing.
    CountUnresolved,
    /// An address of a name counts as a missing seed if no node answers there.
    CountSilent,
    /// For a majority, only promises count that survive a restart of both nodes.
    LastingMajority,
    /// A node that took back a promise because its proposer's process was gone does not count for a
    /// majority.
    Doubt,
    /// A promise to a proposer with a disk ends only if that disk shows that no cluster was
    /// created.
    AskTheDisk,
}

/// The names in the list of seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Names {
    /// A node answers only those to which it has promised.
    OneForAll,
    /// Each node also has an address of IPv6, and answers all others.
    OneForEach,
    /// The same, but each node fails to resolve that of the next one.
    NextUnresolved,
}

#[derive(Clone, Copy, Debug)]
pub struct ColdStart {
    /// Rule to leave out, to show that it is necessary.
    pub without: Option<Rule>,
    /// For each node, whether its promises survive a restart. All nodes are seeds.
    pub durable: &'static [bool],
    /// Number of nodes that create the cluster.
    pub expect: usize,
    pub names: Names,
    /// Largest number of restarts.
    pub restarts: u8,
    /// Largest number of rounds of one process.
    pub rounds: u8,
    /// Whether the first node has already created a cluster with all promises, and one other node
    /// knows of it.
    pub bootstrapped: bool,
}

/// One round of a proposer's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Round {
    proposer: usize,
    process: u8,
    number: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    Ask(Round),
    Promise {
        from: usize,
        round: Round,
        lasting: bool,
    },
    Release(Round),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    process: u8,
    rounds: u8,
    held: Option<Round>,
    /// Whether it took back a promise because its proposer's process was gone.
    doubtful: bool,
    /// The nodes that promised in the current round, and whether their promises survive restarts.
    /// `None` while the node does not ask.
    promises: Option<BTreeSet<(usize, bool)>>,
    /// The cluster of the node; 0 for none.
    cluster: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    nodes: Vec<Node>,
    wire: BTreeSet<Message>,
    bootstrapped: u8,
    restarts: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Ask(usize),
    DeclareDead(usize),
    Receive(usize, Message),
    /// The node learns that its proposer's process is gone. Without the rule, it forgets its
    /// promise at any time.
    Forget(usize),
    Found(usize),
    /// The node learns of the other node's cluster.
    Join(usize, usize),
    Restart(usize),
}

fn id(node: usize) -> NodeId {
    NodeId([node as u8; 20])
}

impl ColdStart {
    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// The seeds as `node` counts them.
    fn seeds(&self, node: usize, promised: &BTreeSet<(usize, bool)>) -> SeedNodes {
        let nodes = self.durable.len();
        let is_shared = self.names == Names::OneForAll;
        let mut ips: Vec<IpAddr> = vec![[10, 0, 0, 1].into(), [1_u16; 8].into()];
        if is_shared {
            ips.pop();
        }

        let mut seeds = vec![ResolvedSeed::default()];
        for other in 0..nodes {
            if other > 0 && !is_shared {
                seeds.push(ResolvedSeed::default());
            }
            let is_resolved = self.names != Names::NextUnresolved || other != (node + 1) % nodes;
            if let Some(seed) = seeds.last_mut().filter(|_| is_resolved) {
                // The port is the number of the node.
                seed.addresses
                    .extend(ips.iter().map(|ip| SocketAddr::new(*ip, other as u16)));
            }
        }

        let node_at = |address: SocketAddr| {
            let other = usize::from(address.port());
            let answers = !is_shared || promised.iter().any(|promise| promise.0 == other);
            answers.then(|| id(other))
        };
        if !self.keeps(Rule::CountUnresolved) {
            seeds.retain(|seed| !seed.addresses.is_empty());
        }
        if !self.keeps(Rule::CountSilent) {
            for seed in &mut seeds {
                seed.addresses.retain(|address| node_at(*address).is_some());
            }
        }
        SeedNodes::count(&seeds, node_at)
    }

    /// Whether these promises allow `node` to create a cluster.
    fn is_enough(&self, node: usize, promised: &BTreeSet<(usize, bool)>) -> bool {
        let majority = |of: usize| of / 2 + 1;
        let seeds = self.seeds(node, promised);
        let lasting = promised.iter().filter(|(_, lasting)| *lasting);
        let is_seed = |(other, _): &&(usize, bool)| seeds.found.contains(&id(*other));
        let seeds_lasting = lasting.clone().filter(is_seed).count();
        let has_seeds = seeds.is_majority(seeds_lasting) || !self.keeps(Rule::SeedsMajority);
        promised.iter().filter(is_seed).count() == seeds.total() && promised.len() >= self.expect
            || lasting.count() >= majority(self.expect) && has_seeds
    }

    /// Whether a promise of this node counts for a majority.
    fn lasts(&self, node: usize, doubtful: bool, proposer: usize) -> bool {
        let forgotten = !self.durable[node] || !self.durable[proposer];
        !(forgotten && self.keeps(Rule::LastingMajority) || doubtful && self.keeps(Rule::Doubt))
    }

    /// Whether `round` tells that its proposer no longer counts the promise `held`. The next
    /// process of a node without a disk has another id and cannot tell.
    fn ends(&self, held: Round, round: Round) -> bool {
        let later_process = round.process > held.process && self.durable[held.proposer];
        let same_process = round.process == held.process && round.number >= held.number;
        round.proposer == held.proposer && (same_process || later_process)
    }

    fn round(&self, state: &State, proposer: usize) -> Round {
        Round {
            proposer,
            process: state.nodes[proposer].process,
            number: state.nodes[proposer].rounds,
        }
    }

    /// Whether `message` has an effect at `node`.
    fn matters(&self, state: &State, node: usize, message: Message) -> bool {
        let this = &state.nodes[node];
        match message {
            Message::Ask(round) => {
                let free = this
                    .held
                    .is_none_or(|held| held != round && self.ends(held, round));
                round.proposer != node
                    && this.promises.is_none()
                    && (free || !self.keeps(Rule::OnePromise) && this.held != Some(round))
            }
            Message::Promise { from, round, .. } => {
                let mut current = self.round(state, node);
                if !self.keeps(Rule::CurrentRound) && round.number > 0 {
                    current.number = round.number;
                }
                let counted = this
                    .promises
                    .as_ref()
                    .is_none_or(|promises| promises.iter().any(|promise| promise.0 == from));
                current == round && !counted
            }
            Message::Release(round) => this.held.is_some_and(|held| self.ends(held, round)),
        }
    }

    fn receive(&self, state: &mut State, node: usize, message: Message) {
        match message {
            Message::Ask(round) => {
                let lasting = self.lasts(node, state.nodes[node].doubtful, round.proposer);
                state.nodes[node].held = Some(round);
                state.wire.insert(Message::Promise {
                    from: node,
                    round,
                    lasting,
                });
            }
            Message::Promise { from, lasting, .. } => {
                if let Some(promises) = &mut state.nodes[node].promises {
                    promises.insert((from, lasting));
                }
            }
            Message::Release(_) => state.nodes[node].held = None,
        }
    }

    fn restart(&self, state: &mut State, node: usize) {
        state.restarts += 1;
        let this = &mut state.nodes[node];
        this.process += 1;
        this.rounds = 0;
        this.promises = None;
        this.held = this
            .held
            .filter(|held| self.durable[node] && held.proposer != node);
        if !self.durable[node] {
            this.cluster = 0;
            this.doubtful = false;
        }
    }
}

impl Model for ColdStart {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let node = Node {
            process: 0,
            rounds: 0,
            held: None,
            doubtful: false,
            promises: None,
            cluster: 0,
        };
        let mut nodes = vec![node; self.durable.len()];
        if self.bootstrapped {
            for node in &mut nodes {
                node.held = Some(Round {
                    proposer: 0,
                    process: 0,
                    number: 1,
                });
            }
            nodes[0].rounds = 1;
            nodes[0].cluster = 1;
            nodes[1].cluster = 1;
        }
        vec![State {
            nodes,
            wire: BTreeSet::new(),
            bootstrapped: u8::from(self.bootstrapped),
            restarts: 0,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (node, this) in state.nodes.iter().enumerate() {
            if state.restarts < self.restarts {
                actions.push(Action::Restart(node));
            }
            if this.cluster != 0 {
                continue;
            }
            let members = (0..state.nodes.len()).filter(|&other| state.nodes[other].cluster != 0);
            actions.extend(members.map(|other| Action::Join(node, other)));
            let messages = state
                .wire
                .iter()
                .filter(|message| self.matters(state, node, **message));
            actions.extend(messages.map(|&message| Action::Receive(node, message)));
            match (&this.promises, this.held) {
                (Some(promises), _) => {
                    actions.push(Action::DeclareDead(node));
                    if state.bootstrapped < FOUNDED_MAX && self.is_enough(node, promises) {
                        actions.push(Action::Found(node));
                    }
                }
                (None, Some(held)) => {
                    let proposer = &state.nodes[held.proposer];
                    let nothing_founded = proposer.cluster == 0 || !self.keeps(Rule::AskTheDisk);
                    let known = !self.durable[held.proposer] || nothing_founded;
                    if proposer.process > held.process && known
                        || !self.keeps(Rule::FreedByProposer)
                    {
                        actions.push(Action::Forget(node));
                    }
                }
                (None, None) if this.rounds < self.rounds => actions.push(Action::Ask(node)),
                (None, None) => {}
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Ask(node) => {
                state.nodes[node].rounds += 1;
                let round = self.round(&state, node);
                state.nodes[node].held = Some(round);
                let lasting = self.lasts(node, state.nodes[node].doubtful, node);
                state.nodes[node].promises = Some(BTreeSet::from([(node, lasting)]));
                state.wire.insert(Message::Ask(round));
            }
            Action::DeclareDead(node) => {
                state
                    .wire
                    .insert(Message::Release(self.round(&state, node)));
                state.nodes[node].promises = None;
                state.nodes[node].held = None;
            }
            Action::Receive(node, message) => self.receive(&mut state, node, message),
            Action::Forget(node) => {
                let this = &mut state.nodes[node];
                this.doubtful |= this
                    .held
                    .take()
                    .is_some_and(|held| !self.durable[held.proposer]);
            }
            Action::Found(node) => {
                state.bootstrapped += 1;
                state.nodes[node].cluster = state.bootstrapped;
                state.nodes[node].promises = None;
            }
            Action::Join(node, other) => {
                state.nodes[node].cluster = state.nodes[other].cluster;
                state.nodes[node].promises = None;
            }
            Action::Restart(node) => self.restart(&mut state, node),
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no two clusters are remembered", |_, state: &State| {
                let remembered = state
                    .nodes
                    .iter()
                    .map(|node| node.cluster)
                    .filter(|&cluster| cluster != 0);
                remembered.collect::<BTreeSet<u8>>().len() <= 1
            }),
            Property::sometimes("all are in one cluster", |_, state: &State| {
                state.nodes.iter().all(|node| node.cluster == 1)
            }),
            Property::sometimes("one founds after another gave up", |_, state: &State| {
                let gave_up = |message: &Message| matches!(message, Message::Release(_));
                state.bootstrapped == 1 && state.wire.iter().any(gave_up)
            }),
        ]
    }
}
