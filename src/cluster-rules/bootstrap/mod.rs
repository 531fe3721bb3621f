//! Bootstrap: nodes that know only their seeds create one cluster, and never two.
//!
//! A node that sees an existing cluster joins it. Otherwise the lowest id among the visible seeds,
//! the proposer, asks all nodes for a promise. It creates the cluster when enough of them have
//! promised. A node promises to one proposer at a time, which may be the node itself. Only these
//! events release the promise:
//! - The proposer aborts its round, because it sees a lower id or an existing cluster.
//! - A later process of the proposer with the same data directory reports that no cluster was
//!   created.
//! - The proposer has no data directory, is not visible, and another process has its address. Or
//!   it has been invisible for [`BootstrapConfig::missing_nodes_timeout`], and all seeds are other
//!   nodes. The proposer's state is lost then, but others may know that it created a cluster. So
//!   later promises of this node count as not durable.
//!
//! These sets of promises suffice if `expected_nodes` are expected:
//! - Durable promises, for which both nodes have a data directory: from all expected nodes, or from
//!   a majority of them after the timeout, and from a majority of the seeds. Any two such sets
//!   share a node, and that node promises once.
//! - Other promises: only if no node is missing, that is, from all expected nodes and all seeds. A
//!   majority is not enough. The one node that two majorities share may restart in between, forget
//!   its promise, and help to create a second cluster.
//!
//! Seeds are counted as nodes, not as addresses: see [`seeds`]. Unknown seeds delay or prevent the
//! bootstrap:
//! - A seed name that has never resolved may stand for nodes that already have a cluster. No
//!   cluster is created during the timeout, and then the name counts as a missing seed. Nodes with
//!   data directories go on if they are a majority of all seeds. Others wait until the name
//!   resolves or the operator removes it. If no seed has ever resolved, no cluster is created.
//! - A node with `expected_nodes` of 1 does not know whether others exist. If it has seeds or sees
//!   peers, it listens for [`BootstrapConfig::discovery`] first. Members of the cluster of its
//!   previous process try its address in that time, and it joins them. Without seeds and peers it
//!   creates the cluster at once.
//!
//! The chosen voters must then agree on the first slot table, which takes time. If most of them are
//! certainly lost before that, with their state, the proposer aborts
//! ([`Bootstrap::abort_if_voters_lost`]). From then on its promises count as not durable.
//!
//! Two cases cannot be told from a first start, by any protocol:
//! - All seeds have lost their state and cannot reach any node that remembers the cluster.
//! - Most nodes of a cluster without data directories have restarted. A second cluster can then be
//!   created while one node still remembers the first. That one has no majority and cannot recover.
//!
//! `tests/cluster/model/bootstrap.rs` explores the rules for promises and shows that each is
//! necessary. The tests of this module simulate the abort with random seeds, where the creation
//! takes time.
//!
//! This is a pure state machine: time, visible nodes and messages in, [`BootstrapAction`]s out.
//! Messages may be lost, repeated, delayed and reordered. It stores at most one promise per visible
//! node, and answers a message with at most one message to each of them.

mod progress;
pub mod seeds;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::seeds::{ResolvedSeed, SeedNodes};
use super::id::{ClusterId, NodeId, Occupant};
use super::voters::voter_count;
use larder_base::clock::BootTime;
use larder_base::limits::{GOSSIP_SEED_PERIOD, PEER_BACKOFF};
use larder_base::sort::ColdSort;

/// Time after which a majority goes on without the missing nodes.
pub const MISSING_NODES_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which a node that expects no others listens for them. Each of them tries a seed in the
/// first part, and again in the second part if the seed was unreachable.
pub const DISCOVERY: Duration = GOSSIP_SEED_PERIOD.saturating_add(*PEER_BACKOFF.end());
/// Interval at which unanswered messages are repeated.
pub const RETRY: Duration = Duration::from_millis(500);

/// Identity of this process and parameters of the bootstrap.
#[derive(Clone, Debug)]
pub struct BootstrapConfig {
    pub id: NodeId,
    /// Number of this process of the node; a restart increases it.
    pub incarnation: u64,
    /// Address for other nodes.
    pub address: SocketAddr,
    /// Whether the node has a data directory, so that [`BootstrapAction::Persist`] survives a
    /// restart.
    pub durable: bool,
    /// Number of nodes that create the cluster (`cluster-bootstrap-expect`); 0 means 1.
    pub expected_nodes: usize,
    /// [`MISSING_NODES_TIMEOUT`], except in tests.
    pub missing_nodes_timeout: Duration,
    /// [`DISCOVERY`], except in tests.
    pub discovery: Duration,
    /// [`RETRY`], except in tests.
    pub retry: Duration,
}

/// Another live node, as gossip reports it.
#[derive(Clone, Debug)]
pub struct BootstrapPeer {
    pub id: NodeId,
    pub incarnation: u64,
    pub address: SocketAddr,
    /// Cluster of the same name that the node is a member of, if it exists.
    pub cluster: Option<ClusterId>,
}

/// Other nodes and seeds, as this node sees them now.
#[derive(Clone, Debug)]
pub struct BootstrapView {
    /// Live nodes with the same cluster name.
    pub peers: Vec<BootstrapPeer>,
    /// If there is none, this node is the only seed.
    pub seeds: Vec<ResolvedSeed>,
    /// The last answers from the addresses of the seeds and the peers.
    pub occupants: BTreeMap<SocketAddr, Occupant>,
}

impl BootstrapView {
    /// Whether the name of a seed has never resolved.
    fn has_unresolved_name(&self) -> bool {
        self.seeds.iter().any(|seed| seed.addresses.is_empty())
    }

    /// Sends a message to each of the selected peers.
    fn send_to(
        &self,
        is_selected: impl Fn(&NodeId) -> bool,
        message: BootstrapMessage,
        out: &mut Vec<BootstrapAction>,
    ) {
        for peer in self.peers.iter().filter(|peer| is_selected(&peer.id)) {
            out.push(BootstrapAction::Send {
                to: peer.id,
                address: peer.address,
                message,
            });
        }
    }
}

/// Message between nodes without a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum BootstrapMessage {
    /// Asks for a promise.
    RequestPromise {
        /// Counts the rounds of the sender's process.
        round: u64,
        /// Whether the sender's state survives a restart.
        durable: bool,
    },
    /// Promises to support no other proposer.
    Promise {
        /// Process that asked.
        incarnation: u64,
        round: u64,
        /// Whether the promise survives a restart of both nodes.
        durable: bool,
    },
    /// Releases a promise, which the proposer will never count.
    Release {
        /// Process that had asked.
        incarnation: u64,
        /// Last round that is released.
        round: u64,
    },
}

/// Sender of a message, as authenticated by the transport.
#[derive(Clone, Copy, Debug)]
pub struct SenderIdentity {
    pub id: NodeId,
    pub incarnation: u64,
    pub address: SocketAddr,
}

/// State that the next process of the node must know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersistedState {
    promise: Option<Promise>,
    /// Whether a promise was ever revoked without the proposer's consent. That proposer may have
    /// created a cluster.
    has_revoked_promise: bool,
}

/// Promise given to a proposer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Promise {
    proposer: NodeId,
    incarnation: u64,
    round: u64,
    address: SocketAddr,
    durable: bool,
}

impl Promise {
    /// Whether this process and round of `asker` prove that it will not count an earlier promise. A
    /// later process knows that only if it has the data directory of the earlier one.
    fn is_released_by(&self, proposer: NodeId, incarnation: u64, round: u64) -> bool {
        let later_process = incarnation > self.incarnation && self.durable;
        let same_process = incarnation == self.incarnation && round >= self.round;
        proposer == self.proposer && (same_process || later_process)
    }
}

/// Action for the caller, to be executed in the given order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapAction {
    /// Writes the state to the data directory, if there is one, before any later action. The next
    /// process starts with it.
    Persist(PersistedState),
    /// Sends a message, which may be lost.
    Send {
        to: NodeId,
        address: SocketAddr,
        message: BootstrapMessage,
    },
    /// Creates the cluster. This is the last action, unless the creation is aborted.
    CreateCluster {
        /// 1, 3 or 5 nodes, with this one first.
        voters: Vec<NodeId>,
        /// All nodes that promised, sorted by id.
        members: Vec<NodeId>,
        /// Whether no node is missing. Then an earlier creation is void if most of its voters are
        /// not members.
        all_present: bool,
    },
    /// Joins an existing cluster. This is the last action.
    Join { cluster: ClusterId },
}

/// Bootstrap of one process, until it has a cluster.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    config: BootstrapConfig,
    started_at: BootTime,
    /// Next time at which unanswered messages are repeated.
    retry_at: BootTime,
    /// When the proposer that holds this node's promise was last visible.
    proposer_seen_at: BootTime,
    /// Number of rounds that this process has started.
    rounds: u64,
    persisted: PersistedState,
    /// Nodes that promised in the current round, and whether durably; `None` outside a round.
    promises: Option<BTreeMap<NodeId, bool>>,
    /// Voters of the cluster that this node is creating.
    chosen_voters: Vec<Supporter>,
    done: bool,
}

impl Bootstrap {
    /// Starts the bootstrap of a process with the state that its predecessor persisted last.
    pub fn new(config: BootstrapConfig, persisted: PersistedState, now: BootTime) -> Self {
        Self {
            config,
            started_at: now,
            retry_at: now,
            proposer_seen_at: now,
            rounds: 0,
            persisted,
            promises: None,
            chosen_voters: Vec::new(),
            done: false,
        }
    }

    /// Aborts the creation of the cluster if most of its voters are certainly lost with their
    /// state: another process has the address of each. Returns `None` if the creation can still
    /// succeed. Otherwise the caller must first discard the Raft state of that creation, then
    /// execute the actions and continue with [`Self::tick`].
    pub fn abort_if_voters_lost(&mut self, view: &BootstrapView) -> Option<Vec<BootstrapAction>> {
        let is_gone = |&&Supporter { id, address, .. }: &&Supporter| {
            let is_seen = id == self.config.id || view.peers.iter().any(|peer| peer.id == id);
            !is_seen && view.peers.iter().any(|peer| peer.address == address)
        };
        let left = self.chosen_voters.len() - self.chosen_voters.iter().filter(is_gone).count();
        if self.chosen_voters.is_empty() || 2 * left > self.chosen_voters.len() {
            return None;
        }
        let mut out = Vec::new();
        self.chosen_voters.clear();
        self.done = false;
        // Other nodes may know of that creation, so from now on no node may be missing.
        self.persisted.has_revoked_promise = true;
        self.abort_round(view, &mut out);
        Some(out)
    }

    /// Follows a change of the address that this node announces.
    pub fn set_address(&mut self, address: SocketAddr) {
        self.config.address = address;
    }

    /// Evaluates the view. Call it when the view changes, and every [`BootstrapConfig::retry`].
    pub fn tick(&mut self, now: BootTime, view: &BootstrapView) -> Vec<BootstrapAction> {
        let mut out = Vec::new();
        if self.done {
            return out;
        }
        if let Some(cluster) = find_cluster(view) {
            self.abort_round(view, &mut out);
            self.done = true;
            out.push(BootstrapAction::Join { cluster });
            return out;
        }
        self.release_if_proposer_lost(now, view, &mut out);
        let is_lowest = self.is_lowest_seed(view);
        if self.promises.is_some() && !is_lowest {
            self.abort_round(view, &mut out);
        } else if self.promises.is_none() && is_lowest && self.persisted.promise.is_none() {
            self.start_round(now, &mut out);
        }
        self.resend(now, view, &mut out);
        self.bootstrap_if_ready(now, view, &mut out);
        out
    }

    /// Handles a message from another node.
    pub fn receive(
        &mut self,
        now: BootTime,
        view: &BootstrapView,
        from: SenderIdentity,
        message: BootstrapMessage,
    ) -> Vec<BootstrapAction> {
        let mut out = Vec::new();
        if self.done || from.id == self.config.id {
            return out;
        }

        match message {
            BootstrapMessage::RequestPromise { round, durable } => {
                let request = Promise {
                    proposer: from.id,
                    incarnation: from.incarnation,
                    round,
                    address: from.address,
                    durable,
                };
                self.handle_request(now, view, request, &mut out);
            }
            BootstrapMessage::Promise {
                incarnation,
                round,
                durable,
            } => {
                let current = incarnation == self.config.incarnation && round == self.rounds;
                match &mut self.promises {
                    Some(promises) if current => {
                        promises.insert(from.id, durable);
                        self.bootstrap_if_ready(now, view, &mut out);
                    }
                    // The round was aborted. This process does not know the rounds of a later
                    // process with the same id.
                    _ if (incarnation, round) <= (self.config.incarnation, self.rounds) => {
                        let message = BootstrapMessage::Release { incarnation, round };
                        out.push(BootstrapAction::Send {
                            to: from.id,
                            address: from.address,
                            message,
                        });
                    }
                    _ => {}
                }
            }
            BootstrapMessage::Release { incarnation, round } => {
                if self
                    .persisted
                    .promise
                    .is_some_and(|promise| promise.is_released_by(from.id, incarnation, round))
                {
                    self.set_promise(None, &mut out);
                }
            }
        }

        out
    }

    /// The node that answers at an address, or else the one that announces it. A node behind a NAT
    /// may not reach its own address.
    fn node_at(&self, view: &BootstrapView, address: SocketAddr) -> Option<NodeId> {
        if let Some(Occupant::Process(process)) = view.occupants.get(&address) {
            return Some(process.id);
        }
        if address == self.config.address {
            return Some(self.config.id);
        }
        // Gossip shows the earlier process at an address for a while.
        let there = view.peers.iter().filter(|peer| peer.address == address);
        Some(there.max_by_key(|peer| peer.incarnation)?.id)
    }

    fn seeds(&self, view: &BootstrapView) -> SeedNodes {
        let mut seeds = SeedNodes::count(&view.seeds, |address| self.node_at(view, address));
        if view.seeds.is_empty() {
            seeds.found.insert(self.config.id);
        }
        seeds
    }

    /// Whether this node is a seed and no seed with a lower id is visible.
    fn is_lowest_seed(&self, view: &BootstrapView) -> bool {
        let seeds = self.seeds(view).found;
        let lower = |peer: &BootstrapPeer| peer.id < self.config.id && seeds.contains(&peer.id);
        seeds.contains(&self.config.id) && !view.peers.iter().any(lower)
    }

    fn set_promise(&mut self, promise: Option<Promise>, out: &mut Vec<BootstrapAction>) {
        if self.persisted.promise != promise {
            self.persisted.promise = promise;
            out.push(BootstrapAction::Persist(self.persisted));
        }
    }

    /// Whether a promise to such a proposer can count towards a majority.
    fn is_promise_durable(&self, durable: bool) -> bool {
        durable && self.is_durable()
    }

    /// Whether this node's state survives a restart, as far as other nodes may rely on it.
    fn is_durable(&self) -> bool {
        self.config.durable && !self.persisted.has_revoked_promise
    }

    /// Starts a round with a promise to itself.
    fn start_round(&mut self, now: BootTime, out: &mut Vec<BootstrapAction>) {
        self.rounds += 1;
        let promise = Promise {
            proposer: self.config.id,
            incarnation: self.config.incarnation,
            round: self.rounds,
            address: self.config.address,
            durable: self.is_durable(),
        };
        self.set_promise(Some(promise), out);
        self.promises = Some(BTreeMap::new());
        self.retry_at = now;
    }

    /// Ends the round, so that its promises never count, and releases them. A node that this
    /// message does not reach repeats its promise and is released then.
    fn abort_round(&mut self, view: &BootstrapView, out: &mut Vec<BootstrapAction>) {
        let Some(promises) = self.promises.take() else {
            return;
        };
        self.set_promise(None, out);
        let message = BootstrapMessage::Release {
            incarnation: self.config.incarnation,
            round: self.rounds,
        };
        view.send_to(|id| promises.contains_key(id), message, out);
    }

    fn handle_request(
        &mut self,
        now: BootTime,
        view: &BootstrapView,
        request: Promise,
        out: &mut Vec<BootstrapAction>,
    ) {
        if find_cluster(view).is_some() {
            return;
        }

        if self.promises.is_some() && request.proposer < self.config.id {
            self.abort_round(view, out);
        }
        self.release_if_proposer_lost(now, view, out);

        let accept = match self.persisted.promise {
            None => true,
            // It is the same round, or a later one after the proposer aborted this one.
            Some(promise) => {
                promise.is_released_by(request.proposer, request.incarnation, request.round)
            }
        };
        if accept {
            self.proposer_seen_at = now;
            self.set_promise(Some(request), out);
            self.send_promise(request, out);
        }
    }

    fn send_promise(&self, promise: Promise, out: &mut Vec<BootstrapAction>) {
        let message = BootstrapMessage::Promise {
            incarnation: promise.incarnation,
            round: promise.round,
            durable: self.is_promise_durable(promise.durable),
        };
        out.push(BootstrapAction::Send {
            to: promise.proposer,
            address: promise.address,
            message,
        });
    }

    /// Revokes the promise to a proposer whose process and state are certainly lost. A proposer
    /// with a data directory is asked instead, by repeating the promise.
    fn release_if_proposer_lost(
        &mut self,
        now: BootTime,
        view: &BootstrapView,
        out: &mut Vec<BootstrapAction>,
    ) {
        let Some(promise) = self.persisted.promise else {
            return;
        };

        if promise.proposer == self.config.id {
            if self.promises.is_none() {
                self.set_promise(None, out);
            }
        } else if view.peers.iter().any(|peer| peer.id == promise.proposer) {
            self.proposer_seen_at = now;
        } else if !promise.durable {
            let replaced = view
                .peers
                .iter()
                .any(|peer| peer.address == promise.address);
            let unseen_for = now.since(self.proposer_seen_at);
            let seeds = self.seeds(view);
            let is_no_seed = seeds.missing == 0 && !seeds.found.contains(&promise.proposer);
            if replaced || is_no_seed && unseen_for >= self.config.missing_nodes_timeout {
                self.persisted.has_revoked_promise = true;
                self.set_promise(None, out);
            }
        }
    }

    /// Repeats unanswered messages. A proposer asks the nodes that have not promised. Other nodes
    /// repeat their promise, to learn whether it still counts.
    fn resend(&mut self, now: BootTime, view: &BootstrapView, out: &mut Vec<BootstrapAction>) {
        if now < self.retry_at {
            return;
        }
        self.retry_at = now + self.config.retry;

        match (&self.promises, self.persisted.promise) {
            (Some(promises), _) => {
                let message = BootstrapMessage::RequestPromise {
                    round: self.rounds,
                    durable: self.is_durable(),
                };
                view.send_to(|id| !promises.contains_key(id), message, out);
            }
            (None, Some(promise)) => {
                let peer = view.peers.iter().find(|peer| peer.id == promise.proposer);
                let address = peer.map_or(promise.address, |peer| peer.address);
                self.send_promise(Promise { address, ..promise }, out);
            }
            (None, None) => {}
        }
    }

    /// Time after the start before which this node must not create a cluster.
    fn bootstrap_delay(&self, view: &BootstrapView) -> Duration {
        let is_alone = view.seeds.is_empty() && view.peers.is_empty();
        if view.has_unresolved_name() {
            self.config.missing_nodes_timeout
        } else if self.config.expected_nodes > 1 || is_alone {
            Duration::ZERO
        } else {
            self.config.discovery
        }
    }

    fn bootstrap_if_ready(
        &mut self,
        now: BootTime,
        view: &BootstrapView,
        out: &mut Vec<BootstrapAction>,
    ) {
        let Some(promises) = &self.promises else {
            return;
        };
        if find_cluster(view).is_some() {
            return;
        }

        let waited = now.since(self.started_at);
        if waited < self.bootstrap_delay(view) {
            return;
        }

        // Only visible nodes count: a dead process can neither vote nor keep its promise.
        let mut promised = vec![Supporter {
            id: self.config.id,
            address: self.config.address,
            durable: self.is_durable(),
        }];
        promised.extend(view.peers.iter().filter_map(|peer| {
            Some(Supporter {
                id: peer.id,
                address: peer.address,
                durable: *promises.get(&peer.id)?,
            })
        }));

        let seeds = self.seeds(view);
        let expected_nodes = self.config.expected_nodes.max(1);
        let all_present =
            promised.len() >= expected_nodes && seeds_among(&promised, &seeds) == seeds.total();
        let needed = if waited >= self.config.missing_nodes_timeout {
            expected_nodes / 2 + 1
        } else {
            expected_nodes
        };
        let durable: Vec<Supporter> = promised
            .iter()
            .filter(|node| node.durable)
            .copied()
            .collect();
        let has_majority =
            durable.len() >= needed && seeds.is_majority(seeds_among(&durable, &seeds));
        if !all_present && !has_majority {
            return;
        }

        let mut members: Vec<NodeId> = promised.iter().map(|node| node.id).collect();
        members.cold_sort();

        // This node comes first, because it has the Raft log. Seeds follow, because every other
        // proposer would need their promise.
        promised.cold_sort_by_key(|&Supporter { id, .. }| {
            (id != self.config.id, !seeds.found.contains(&id), id)
        });
        promised.truncate(voter_count(members.len()));

        self.done = true;
        out.push(BootstrapAction::CreateCluster {
            voters: promised.iter().map(|node| node.id).collect(),
            members,
            all_present,
        });
        self.chosen_voters = promised;
    }
}

/// A node that has promised to this one.
#[derive(Clone, Copy, Debug)]
struct Supporter {
    id: NodeId,
    address: SocketAddr,
    /// Whether the promise survives a restart of both nodes.
    durable: bool,
}

/// Number of seeds among these nodes.
fn seeds_among(nodes: &[Supporter], seeds: &SeedNodes) -> usize {
    nodes
        .iter()
        .filter(|node| seeds.found.contains(&node.id))
        .count()
}

/// Existing cluster with the most visible members; ties go to the lowest id.
pub fn find_cluster(view: &BootstrapView) -> Option<ClusterId> {
    let mut members: BTreeMap<u128, usize> = BTreeMap::new();
    for cluster in view
        .peers
        .iter()
        .filter_map(|peer| peer.cluster)
        .filter(|cluster| cluster.is_bootstrapped())
    {
        *members.entry(cluster.0).or_default() += 1;
    }
    members
        .into_iter()
        .max_by_key(|&(id, count)| (count, std::cmp::Reverse(id)))
        .map(|(id, _)| ClusterId(id))
}

#[cfg(test)]
mod tests;
