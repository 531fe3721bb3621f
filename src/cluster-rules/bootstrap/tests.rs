//! Simulated bootstraps over a network that loses, repeats, delays and reorders messages, with
//! nodes that restart. After each step, at most one cluster may be known. Once the faults have
//! ended, there must be one. A failure names the seed that reproduces it.
//!
//! The creation of a cluster takes time. It succeeds when the proposer reaches most of the voters
//! that it chose. Each of them may be another process by then, and not all of those that agreed
//! know the result.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::super::voters::voter_count;
use super::seeds::ResolvedSeed;
use super::{
    Bootstrap, BootstrapAction, BootstrapConfig, BootstrapMessage, BootstrapPeer, BootstrapView,
    PersistedState, SenderIdentity,
};
use super::{DISCOVERY, MISSING_NODES_TIMEOUT, RETRY};
use crate::id::{ClusterId, NodeId, NodeProcess, Occupant};
use larder_base::clock::{BootTime, millis};
use larder_base::rng::Rng;

/// Host that runs one process after another.
struct Node {
    address: SocketAddr,
    durable: bool,
    id: NodeId,
    incarnation: u64,
    /// State from the last `Persist`; survives a restart if `durable`.
    persisted: PersistedState,
    cluster: Option<ClusterId>,
    /// Index of the creation that the process is working on.
    creation: Option<usize>,
    /// Index of the creation in the Raft log, which survives as long as the data directory.
    log: Option<usize>,
    /// `None` while the node is down.
    process: Option<Bootstrap>,
}

/// The form in which the nodes are given as seeds.
#[derive(Clone, Copy, PartialEq)]
enum Naming {
    Addresses,
    /// Each seed has a name with its [`aliases`].
    NameForEach,
    /// One name has the aliases of all seeds.
    NameForAll,
    /// One name has the announced addresses of all seeds.
    NameForBothFamilies,
}

/// Further addresses of the node that announces `address`. It listens on the two of IPv4, and not
/// on the one of IPv6.
fn aliases(address: SocketAddr) -> [SocketAddr; 3] {
    let number = match address.ip() {
        IpAddr::V4(ip) => ip.octets()[3],
        IpAddr::V6(_) => unreachable!("nodes with aliases announce addresses of IPv4"),
    };
    [
        IpAddr::from([10, 1, 0, number]),
        IpAddr::from([10, 2, 0, number]),
        IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, u16::from(number)]),
    ]
    .map(|ip| SocketAddr::new(ip, address.port()))
}

struct World {
    now: BootTime,
    rng: Rng,
    expect: usize,
    /// The announced addresses of the nodes that are seeds.
    seeds: Vec<SocketAddr>,
    naming: Naming,
    nodes: Vec<Node>,
    /// For each node, the seeds whose names have not resolved there, as a bit set of seed indices.
    hidden: Vec<u32>,
    /// Seeds that a process cannot resolve when it starts.
    hidden_at_start: u32,
    /// `linked[a][b]` means that `a` sees `b` and receives its messages.
    linked: Vec<Vec<bool>>,
    /// Percentage of lost messages.
    lost: u64,
    delay_max_ms: u64,
    /// Sender, index of the receiver, and message, by arrival time and sequence number.
    wire: BTreeMap<(BootTime, u64), (SenderIdentity, usize, BootstrapMessage)>,
    sent: u64,
    ids: u64,
    /// Voters and members of each creation that was started.
    creations: Vec<(Vec<NodeId>, Vec<NodeId>)>,
    /// Indices of the creations that succeeded.
    created: Vec<usize>,
}

fn address(place: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, place as u8 + 1], 16_379))
}

fn id(number: u64) -> NodeId {
    let mut bytes = [0; 20];
    bytes[12..].copy_from_slice(&number.to_be_bytes());
    NodeId(bytes)
}

impl World {
    /// Creates nodes with the ids 1, 2 and so on. All are seeds and can reach each other.
    fn new(durable: &[bool], expect: usize, seed: u64) -> Self {
        let count = durable.len();
        let mut world = Self {
            now: BootTime::ZERO + Duration::from_secs(1),
            rng: Rng::seeded(seed),
            expect,
            seeds: (0..count).map(address).collect(),
            naming: Naming::Addresses,
            nodes: Vec::new(),
            hidden: vec![0; count],
            hidden_at_start: 0,
            linked: vec![vec![true; count]; count],
            lost: 0,
            delay_max_ms: 20,
            wire: BTreeMap::new(),
            sent: 0,
            ids: 0,
            creations: Vec::new(),
            created: Vec::new(),
        };
        for (place, &durable) in durable.iter().enumerate() {
            let address = address(place);
            let id = NodeId::default();
            let node = Node {
                address,
                durable,
                id,
                incarnation: 0,
                persisted: PersistedState::default(),
                cluster: None,
                creation: None,
                log: None,
                process: None,
            };
            world.nodes.push(node);
            world.start(place);
        }
        world
    }

    fn start(&mut self, place: usize) {
        let node = &mut self.nodes[place];
        node.incarnation += 1;
        if !node.durable || node.incarnation == 1 {
            self.ids += 1;
            // Restarted nodes get ids below and above those of the others.
            let number = if self.ids <= 10 {
                self.ids
            } else {
                1_000 - self.rng.below(2) * 900 - self.ids
            };
            node.id = id(number);
            node.persisted = PersistedState::default();
            node.cluster = None;
            node.log = None;
        }
        node.creation = None;
        let settings = BootstrapConfig {
            id: node.id,
            incarnation: node.incarnation,
            address: node.address,
            durable: node.durable,
            expected_nodes: self.expect,
            missing_nodes_timeout: MISSING_NODES_TIMEOUT,
            discovery: DISCOVERY,
            retry: RETRY,
        };
        node.process = Some(Bootstrap::new(settings, node.persisted, self.now));
        self.hidden[place] = self.hidden_at_start;
    }

    fn stop(&mut self, place: usize) {
        self.nodes[place].process = None;
        self.nodes[place].creation = None;
        if !self.nodes[place].durable {
            self.nodes[place].cluster = None;
        }
    }

    fn cut(&mut self, sides: &[&[usize]]) {
        let together = |one, other| {
            sides
                .iter()
                .any(|side| side.contains(&one) && side.contains(&other))
        };
        for (one, row) in self.linked.iter_mut().enumerate() {
            for (other, linked) in row.iter_mut().enumerate() {
                *linked = together(one, other);
            }
        }
    }

    fn heal(&mut self) {
        for linked in self.linked.iter_mut().flatten() {
            *linked = true;
        }
    }

    fn peers(&self, place: usize) -> Vec<BootstrapPeer> {
        let seen = |other: &usize| {
            *other != place && self.linked[place][*other] && self.nodes[*other].process.is_some()
        };
        let peer = |node: &Node| BootstrapPeer {
            id: node.id,
            incarnation: node.incarnation,
            address: node.address,
            cluster: node.cluster,
        };
        (0..self.nodes.len())
            .filter(seen)
            .map(|other| peer(&self.nodes[other]))
            .collect()
    }

    /// The seeds as the node has resolved them, and the nodes that answer it at their aliases.
    fn view(&self, place: usize) -> BootstrapView {
        let mut seeds: Vec<ResolvedSeed> = Vec::new();
        for (index, &address) in self.seeds.iter().enumerate() {
            if index == 0 || matches!(self.naming, Naming::Addresses | Naming::NameForEach) {
                seeds.push(ResolvedSeed {
                    name: format!("seed-{index}"),
                    ..ResolvedSeed::default()
                });
            }
            let last = seeds.len() - 1;
            match self.naming {
                _ if self.hidden[place] >> last & 1 == 1 => {}
                Naming::Addresses | Naming::NameForBothFamilies => {
                    seeds[last].addresses.push(address)
                }
                _ => seeds[last].addresses.extend(aliases(address)),
            }
        }

        let mut occupants = BTreeMap::new();
        for (other, node) in self.nodes.iter().enumerate() {
            let is_linked = self.linked[place][other] && self.linked[other][place];
            let has_aliases = matches!(self.naming, Naming::NameForEach | Naming::NameForAll);
            if has_aliases && is_linked && node.process.is_some() {
                let process = Occupant::Process(NodeProcess {
                    id: node.id,
                    incarnation: node.incarnation,
                });
                let answers = [process, process, Occupant::None];
                occupants.extend(aliases(node.address).into_iter().zip(answers));
            }
        }
        BootstrapView {
            peers: self.peers(place),
            seeds,
            occupants,
        }
    }

    fn describe_progress(&self, place: usize) -> String {
        let process = self.nodes[place]
            .process
            .as_ref()
            .expect("a running process");
        process.describe_progress(&self.view(place))
    }

    fn execute(&mut self, place: usize, outputs: Vec<BootstrapAction>) {
        for output in outputs {
            let node = &mut self.nodes[place];
            match output {
                BootstrapAction::Persist(state) => node.persisted = state,
                BootstrapAction::Join { cluster } => node.cluster = Some(cluster),
                BootstrapAction::CreateCluster {
                    voters,
                    members,
                    all_present: complete,
                } => {
                    assert_eq!(voters[0], node.id);
                    assert_eq!(voters.len(), voter_count(members.len()).min(members.len()));
                    let is_over = |log: &usize| {
                        let before = &self.creations[*log].0;
                        2 * before.iter().filter(|id| members.contains(id)).count() <= before.len()
                    };
                    node.log = node.log.filter(|log| !complete || !is_over(log));
                    if node.log.is_none() {
                        node.log = Some(self.creations.len());
                        self.creations.push((voters, members));
                    }
                    node.creation = node.log;
                }
                BootstrapAction::Send {
                    address, message, ..
                } => {
                    let from = SenderIdentity {
                        id: node.id,
                        incarnation: node.incarnation,
                        address: node.address,
                    };
                    let Some(to) = self.nodes.iter().position(|node| node.address == address)
                    else {
                        continue;
                    };
                    for _ in 0..1 + u64::from(self.rng.below(20) == 0) {
                        if self.linked[to][place] && self.rng.below(100) >= self.lost {
                            self.sent += 1;
                            let delay_ms = 1 + self.rng.below(self.delay_max_ms);
                            let at = self.now + Duration::from_millis(delay_ms);
                            self.wire.insert((at, self.sent), (from, to, message));
                        }
                    }
                }
            }
        }
    }

    /// Completes the creation by the node at `place` if it reaches enough of its voters. Chance
    /// decides which of them learn the result. If none does, the creation has not happened.
    fn try_commit(&mut self, place: usize) {
        let Some(own) = self.nodes[place].creation else {
            return;
        };
        let reached: Vec<usize> = (0..self.nodes.len())
            .filter(|&other| {
                self.linked[place][other] && self.linked[other][place] || other == place
            })
            .filter(|&other| self.nodes[other].process.is_some())
            .collect();
        // A reachable voter of an earlier creation may have a majority of that one behind it.
        let logs: Vec<usize> = reached
            .iter()
            .filter_map(|&other| self.nodes[other].log)
            .collect();
        for creation in logs {
            let voters: Vec<usize> = reached
                .iter()
                .filter(|&&other| self.creations[creation].0.contains(&self.nodes[other].id))
                .filter(|&&other| self.nodes[other].log.is_none_or(|log| log == creation))
                .copied()
                .collect();
            if creation == own {
                for &voter in &voters {
                    self.nodes[voter].log = Some(creation);
                }
            }
            let have = voters
                .iter()
                .filter(|&&voter| self.nodes[voter].log == Some(creation))
                .count();
            if 2 * have <= self.creations[creation].0.len() {
                continue;
            }
            let cluster = ClusterId(creation as u128 + 1);
            if !self.created.contains(&creation) {
                self.created.push(creation);
            }
            for voter in voters {
                if self.rng.below(2) == 0 && self.nodes[voter].cluster.is_none() {
                    self.nodes[voter].cluster = Some(cluster);
                }
            }
            return;
        }
    }

    /// Continues a creation until its proposer knows the cluster.
    fn continue_creation(&mut self, place: usize) {
        let view = &self.view(place);
        let node = &mut self.nodes[place];
        if let Some(cluster) = super::find_cluster(view) {
            node.cluster = Some(cluster);
            return;
        }
        let given_up = node
            .process
            .as_mut()
            .and_then(|process| process.abort_if_voters_lost(view));
        match given_up {
            Some(outputs) => {
                node.creation = None;
                node.log = None;
                self.execute(place, outputs);
            }
            None => self.try_commit(place),
        }
    }

    /// Delivers the messages that have arrived, calls `tick` at random nodes, and checks the
    /// invariant.
    fn step(&mut self) {
        self.now += Duration::from_millis(10);
        while let Some(entry) = self.wire.first_entry()
            && entry.key().0 <= self.now
        {
            let (from, to, message) = entry.remove();
            self.with(to, |process, now, view| {
                process.receive(now, view, from, message)
            });
        }
        for place in 0..self.nodes.len() {
            if self.rng.below(10) == 0 {
                self.with(place, Bootstrap::tick);
            }
        }
        let known: Vec<u128> = self
            .nodes
            .iter()
            .filter_map(|node| node.cluster.map(|id| id.0))
            .collect();
        assert!(
            known.windows(2).all(|pair| pair[0] == pair[1]),
            "two clusters: {:?}",
            self.created
        );
    }

    fn with(
        &mut self,
        place: usize,
        act: impl FnOnce(&mut Bootstrap, BootTime, &BootstrapView) -> Vec<BootstrapAction>,
    ) {
        let view = &self.view(place);
        let now = self.now;
        // A member does not bootstrap, nor does a process that finds its cluster in the data
        // directory.
        let node = &mut self.nodes[place];
        if node.cluster.is_none() && node.creation.is_some() {
            self.continue_creation(place);
        } else if node.cluster.is_none()
            && let Some(process) = &mut node.process
        {
            let outputs = act(process, now, view);
            self.execute(place, outputs);
        }
    }

    fn run_ms(&mut self, ms: u64) {
        let end = self.now + Duration::from_millis(ms);
        while self.now < end {
            self.step();
        }
    }

    fn all_in_one(&self) -> bool {
        self.nodes
            .iter()
            .all(|node| node.cluster.is_some() && node.process.is_some())
    }
}

#[test]
fn a_single_node_bootstraps_at_once() {
    let mut world = World::new(&[false], 1, 1);
    world.seeds.clear();
    world.run_ms(500);
    assert_eq!(world.created.len(), 1);
    assert!(world.all_in_one());
}

/// The only seed of a cluster restarts without its state. The other members try its address, so it
/// must listen before it creates a cluster.
#[test]
fn a_single_seed_listens_for_a_cluster_before_it_creates_one() {
    let mut world = World::new(&[false; 2], 1, 1);
    world.seeds.pop();
    world.cut(&[&[0], &[1]]);
    world.nodes[1].cluster = Some(ClusterId(77));
    world.run_ms(millis(DISCOVERY) - 100);
    assert!(
        world.creations.is_empty(),
        "the other members had no time to contact it"
    );
    world.heal();
    world.run_ms(500);
    assert_eq!(world.nodes[0].cluster, Some(ClusterId(77)));
    let mut world = World::new(&[false], 1, 1);
    world.run_ms(millis(DISCOVERY) + 1_000);
    assert_eq!(world.created.len(), 1, "there is no other node");
}

#[test]
fn no_cluster_is_created_while_no_seed_resolves() {
    for durable in [false, true] {
        for expect in [1, 2] {
            let mut world = World::new(&[durable; 2], expect, 1);
            world.hidden = vec![0b11; 2];
            world.run_ms(3 * millis(MISSING_NODES_TIMEOUT));
            assert!(world.creations.is_empty());
            let progress = world.describe_progress(0);
            assert!(
                progress.contains("cannot resolve the seed seed-1: "),
                "{progress}"
            );
            world.hidden = vec![0; 2];
            world.run_ms(3_000);
            assert!(world.all_in_one());
        }
    }
}

#[test]
fn a_name_that_never_resolves_counts_as_a_missing_seed() {
    for durable in [false, true] {
        let mut world = World::new(&[durable; 3], 1, 1);
        world.hidden = vec![0b100; 3];
        world.run_ms(millis(MISSING_NODES_TIMEOUT) - 100);
        assert!(world.creations.is_empty(), "the name may still resolve");
        world.run_ms(millis(MISSING_NODES_TIMEOUT));
        // Two of three seeds are a majority only if their promises are durable.
        assert_eq!(world.created.len(), usize::from(durable));
    }
    let mut world = World::new(&[true; 2], 1, 1);
    world.hidden = vec![0b10, 0b01];
    world.run_ms(3 * millis(MISSING_NODES_TIMEOUT));
    assert!(
        world.creations.is_empty(),
        "each may see only half of the seeds"
    );
}

#[test]
fn connected_nodes_create_one_cluster_within_seconds() {
    for count in [2, 3, 6, 10] {
        for durable in [false, true] {
            let mut world = World::new(&vec![durable; count], count, count as u64);
            world.run_ms(3_000);
            assert!(world.all_in_one(), "{count}");
            assert_eq!(world.created.len(), 1);
            assert_eq!(world.creations[world.created[0]].1.len(), count);
        }
    }
}

#[test]
fn overlapping_views_create_one_cluster() {
    // The views {1,2,3} and {3,4,5} have different lowest ids. Node 3 promises only once.
    let mut world = World::new(&[true; 5], 3, 5);
    world.cut(&[&[0, 1, 2], &[2, 3, 4]]);
    world.run_ms(millis(MISSING_NODES_TIMEOUT) + 5_000);
    assert_eq!(world.created.len(), 1, "{:?}", world.created);
    // Without a data directory node 3 might restart, so no node may be missing.
    let mut world = World::new(&[false; 5], 3, 5);
    world.cut(&[&[0, 1, 2], &[2, 3, 4]]);
    world.run_ms(millis(MISSING_NODES_TIMEOUT) + 5_000);
    assert_eq!(world.created.len(), 0);
    world.heal();
    world.run_ms(5_000);
    assert!(world.all_in_one());
}

#[test]
fn two_halves_create_a_cluster_only_after_the_partition() {
    for durable in [false, true] {
        for expect in [3, 6] {
            let mut world = World::new(&[durable; 6], expect, 6);
            world.cut(&[&[0, 1, 2], &[3, 4, 5]]);
            world.run_ms(millis(MISSING_NODES_TIMEOUT) + 5_000);
            assert_eq!(world.created.len(), 0);
            world.heal();
            world.run_ms(5_000);
            assert!(world.all_in_one());
        }
    }
}

/// Each half would be a majority of the expected nodes, and has all addresses of one family.
#[test]
fn the_families_of_one_name_may_be_different_machines() {
    let mut world = World::new(&[true; 4], 3, 3);
    world.naming = Naming::NameForBothFamilies;
    for place in [2, 3] {
        world.nodes[place].address = aliases(address(place))[2];
        world.seeds[place] = world.nodes[place].address;
        world.start(place);
    }
    world.cut(&[&[0, 1], &[2, 3]]);
    world.run_ms(2 * millis(MISSING_NODES_TIMEOUT));
    assert!(world.creations.is_empty());

    world.heal();
    world.run_ms(5_000);
    assert!(world.all_in_one());
}

#[test]
fn a_majority_with_data_directories_goes_on_after_the_timeout() {
    let mut world = World::new(&[true; 3], 3, 3);
    world.stop(0);
    world.run_ms(millis(MISSING_NODES_TIMEOUT) - 1_000);
    assert_eq!(world.created.len(), 0);
    world.run_ms(3_000);
    assert_eq!(world.created.len(), 1);
    let mut world = World::new(&[false; 3], 3, 3);
    world.stop(0);
    world.run_ms(millis(MISSING_NODES_TIMEOUT) + 3_000);
    assert_eq!(world.created.len(), 0);
    assert_eq!(
        world.describe_progress(1),
        "2 of 3 nodes seen; unreachable seed seed-0: no answer from 10.0.0.1:16379; \
         without dir, all seeds must take part; 2 promises received"
    );
}

#[test]
fn a_durable_promise_survives_until_its_proposer_restarts() {
    for durable in [false, true] {
        let mut world = World::new(&[durable; 3], 3, 9);
        world.stop(2);
        world.run_ms(2_000);
        assert_eq!(
            world.nodes[1].persisted.promise.map(|held| held.proposer),
            Some(id(1))
        );
        // Both nodes restart. A durable promise binds the second one until the first reports that
        // it is another process.
        world.stop(0);
        world.stop(1);
        world.start(1);
        let held = world.nodes[1].persisted.promise;
        assert_eq!(held.is_some(), durable);
        world.run_ms(2_000);
        assert_eq!(
            world.nodes[1]
                .persisted
                .promise
                .map(|held| held.proposer == id(1))
                .unwrap_or(false),
            durable
        );
        world.start(0);
        world.start(2);
        world.run_ms(3_000);
        assert!(world.all_in_one());
    }
}

#[test]
fn the_promise_to_a_moved_proposer_expires() {
    let mut world = World::new(&[false; 3], 3, 4);
    world.stop(2);
    world.run_ms(1_000);
    world.stop(0);
    world.nodes[0].address = SocketAddr::from(([10, 0, 1, 1], 16_379));
    world.seeds[0] = world.nodes[0].address;
    world.start(0);
    world.start(2);
    world.run_ms(millis(MISSING_NODES_TIMEOUT) / 2);
    assert_eq!(
        world.created.len(),
        0,
        "the proposer may still count its promise"
    );
    world.run_ms(millis(MISSING_NODES_TIMEOUT));
    assert!(world.all_in_one());
}

#[test]
fn a_late_node_joins_the_existing_cluster() {
    let mut world = World::new(&[false; 4], 3, 2);
    world.seeds.pop();
    world.stop(3);
    world.run_ms(2_000);
    assert_eq!(world.created.len(), 1);
    world.start(3);
    world.run_ms(2_000);
    assert!(world.all_in_one());
    assert_eq!(world.created.len(), 1);
}

/// Otherwise the proposer would wait forever for voters that are gone, and all others for the
/// proposer.
#[test]
fn a_proposer_aborts_when_its_voters_are_lost() {
    for is_durable in [false, true] {
        // The first node has the lowest id and is the proposer.
        let mut world = World::new(&[is_durable, false, false], 3, 8);
        while world.creations.is_empty() {
            world.step();
        }
        assert_eq!(world.nodes[0].creation, Some(0));
        for place in [1, 2] {
            world.stop(place);
        }
        world.run_ms(millis(MISSING_NODES_TIMEOUT) + 1_000);
        assert!(
            world.created.is_empty(),
            "its voters may be unreachable for a while"
        );
        world.start(1);
        world.run_ms(3_000);
        // After one replacement, two voters are left that may agree.
        assert!(world.created.is_empty());
        assert_eq!(world.nodes[0].creation, Some(0));
        world.start(2);
        world.run_ms(5_000);
        assert!(world.all_in_one());
        assert_eq!(world.created, [1]);
        assert!(world.nodes[0].persisted.has_revoked_promise);
    }
}

/// Splits the nodes into two sides. Sometimes one side still receives the other's messages, and
/// sometimes one node belongs to both.
fn cut_at_random(world: &mut World, rng: &mut Rng) {
    let count = world.nodes.len();
    let side = rng.below(1 << count);
    let one_sided = rng.below(3) == 0;
    let on_both = rng.below(2 * count as u64) as usize;
    for (one, links) in world.linked.iter_mut().enumerate().take(count) {
        for (other, is_linked) in links.iter_mut().enumerate().take(count) {
            let same = side >> one & 1 == side >> other & 1;
            let both = one == on_both || other == on_both;
            *is_linked = same || both || one_sided && side >> one & 1 == 1;
        }
    }
}

/// Runs loss, repetition, delay, partitions, restarts and unresolved names, and then a time without
/// faults.
fn random_faults(seed: u64) {
    let mut rng = Rng::seeded(seed);
    let count = 2 + rng.below(5) as usize;
    let disks = rng.below(3);
    let durable: Vec<bool> = (0..count)
        .map(|_| disks == 2 || disks == 1 && rng.below(2) == 0)
        .collect();
    // Either all nodes are expected or all are seeds. Otherwise two sufficient sets need not
    // overlap.
    let all_expected = rng.below(2) == 0;
    let expect = if all_expected {
        count
    } else {
        1 + rng.below(count as u64) as usize
    };
    let mut world = World::new(&durable, expect, seed);
    if all_expected {
        world.seeds.truncate(1 + rng.below(count as u64) as usize);
    }
    world.naming = [Naming::Addresses, Naming::NameForEach, Naming::NameForAll][seed as usize % 3];
    world.lost = rng.below(60);
    world.delay_max_ms = 1 + rng.below(3_000);
    cut_at_random(&mut world, &mut rng);
    if rng.below(3) == 0 {
        world.hidden_at_start = rng.below(1 << world.seeds.len()) as u32;
        world.hidden.fill(world.hidden_at_start);
    }
    for _ in 0..rng.below(30) {
        let longest_ms = if rng.below(5) == 0 { 40_000 } else { 2_000 };
        let pause_ms = rng.below(longest_ms);
        world.run_ms(pause_ms);
        let place = rng.below(count as u64) as usize;
        match rng.below(9) {
            0 => world.heal(),
            8 => world.hidden[place] &= rng.below(1 << count) as u32,
            1..=4 => cut_at_random(&mut world, &mut rng),
            _ if world.nodes[place].process.is_some() => world.stop(place),
            _ => world.start(place),
        }
    }
    world.heal();
    world.lost = 0;
    world.hidden_at_start = 0;
    for place in 0..count {
        if world.nodes[place].process.is_none() {
            world.start(place);
        }
    }
    world.hidden.fill(0);
    let settle_ms = 2 * world.delay_max_ms + 5_000;
    world.run_ms(settle_ms);
    assert!(
        world.all_in_one(),
        "no cluster was created: {:?}",
        world.created
    );
}

#[test]
fn random_faults_never_lead_to_two_clusters() {
    let seeds = if std::env::var_os("LARDER_TEST_FULL").is_some() {
        4_000
    } else {
        1_000
    };
    for seed in 0..seeds {
        let outcome = std::panic::catch_unwind(|| random_faults(seed));
        assert!(outcome.is_ok(), "seed {seed}");
    }
}
