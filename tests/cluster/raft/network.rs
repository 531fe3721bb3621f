//! Voters in one process and a simulated network between them.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use larder::base::clock::Clock;
use larder::base::lock::Mutex;
use larder::base::rng::Rng;
use larder::cluster_rules::id::{ClusterId, NodeId, NodeProcess};
use larder::cluster_rules::slot_table::{
    ChangeError, ChangeResult, Member, SlotTable, TableChange,
};
use larder::raft::{Consensus, ProposeError, RaftStorage, RaftTransport, Timing, TransportFuture};

/// The timing of all tests.
pub const TIMING: Timing = Timing {
    node_timeout: TIMEOUT,
    align_pause: |pause| pause,
};
/// The node timeout of all tests, which is the server's default.
pub const TIMEOUT: Duration = Duration::from_millis(700);

/// Runs a test with tokio's time paused.
pub fn run<F: Future>(test: F) -> F::Output {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true);
    builder.build().expect("a runtime").block_on(test)
}

pub fn id(number: u8) -> NodeId {
    NodeId([number; 20])
}

pub fn member(number: u8) -> Member {
    Member::new(
        NodeProcess {
            id: id(number),
            incarnation: 1,
        },
        ([127, 0, 0, 1], 17000).into(),
    )
}

/// The current faults of the network.
struct Faults {
    rng: Rng,
    nodes: BTreeMap<NodeId, Consensus>,
    /// Pairs (from, to) whose messages are dropped.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// The node id of each process, in the order of their starts. A node may have several
    /// processes.
    processes: Vec<NodeId>,
    /// The process whose requests all fail, as an index into `processes`.
    muted: Option<usize>,
    loss_percent: u64,
    delay_ms: u64,
}

/// The network and the nodes on it.
#[derive(Clone)]
pub struct Net {
    faults: Arc<Mutex<Faults>>,
    /// The timing of the nodes that start from now on.
    pub timing: Timing,
    /// The clock by which all nodes record their contacts with leaders. Only a test moves it.
    pub clock: Clock,
}

struct Line {
    net: Net,
    from: NodeId,
    process: usize,
}

impl RaftTransport for Line {
    fn call(&self, to: NodeId, body: Vec<u8>, timeout: Duration) -> TransportFuture {
        let net = self.net.clone();
        let from = self.from;
        let is_muted = net.faults.lock().muted == Some(self.process);
        Box::pin(async move {
            if is_muted {
                return Err("muted".into());
            }
            net.pass(from, to, timeout).await?;
            let target = net
                .faults
                .lock()
                .nodes
                .get(&to)
                .cloned()
                .ok_or("unreachable")?;
            let handled = tokio::spawn(async move { target.handle(&body).await });
            let answer = handled.await.map_err(|error| error.to_string())?;
            net.pass(to, from, timeout).await?;
            Ok(answer)
        })
    }
}

impl Net {
    pub fn new(seed: u64) -> Self {
        let faults = Faults {
            rng: Rng::seeded(seed),
            nodes: BTreeMap::new(),
            cut: BTreeSet::new(),
            processes: Vec::new(),
            muted: None,
            loss_percent: 0,
            delay_ms: 2,
        };
        Self {
            faults: Arc::new(Mutex::new(faults)),
            timing: TIMING,
            clock: Clock::manual(0),
        }
    }

    /// A network of `count` nodes in one cluster, the first `voters` of which vote.
    pub async fn bootstrapped(seed: u64, count: u8, voters: u8) -> Self {
        let net = Self::new(seed);
        for number in 0..count {
            net.open(RaftStorage::in_memory(id(number))).await;
        }
        let ids: Vec<NodeId> = (0..voters).map(id).collect();
        let members = (0..count).map(member).collect();
        net.bootstrap(&ids, members).await;
        net
    }

    /// Creates cluster 7 with these voters. The first one initializes it.
    pub async fn bootstrap(&self, voters: &[NodeId], members: Vec<Member>) {
        let first = self
            .nodes()
            .into_iter()
            .find(|node| node.id() == voters[0])
            .expect("the node is running");
        first.initialize(voters).await.expect("begun");
        let bootstrapped = self
            .propose(&TableChange::Bootstrap {
                cluster: ClusterId(7),
                spread: Default::default(),
                members,
                replicas: 0,
            })
            .await;
        assert!(
            matches!(bootstrapped, Ok(_) | Err(ChangeError::AlreadyBootstrapped)),
            "{bootstrapped:?}"
        );
    }

    /// Starts a node on its storage and connects it to the network.
    pub async fn open(&self, storage: RaftStorage) -> Consensus {
        let (from, _) = storage.identity();
        let seed = self.faults.lock().rng.next_u64();
        let process = self.faults.lock().processes.len();
        self.faults.lock().processes.push(from);
        let line = Arc::new(Line {
            net: self.clone(),
            from,
            process,
        });
        let agreement = Consensus::open(
            storage,
            line,
            self.timing,
            self.clock.clone(),
            Rng::seeded(seed),
        )
        .await
        .expect("it opens");
        self.faults.lock().nodes.insert(from, agreement.clone());
        agreement
    }

    /// Stops a node without a message, like a crash.
    pub async fn kill(&self, node: NodeId) {
        let gone = self.faults.lock().nodes.remove(&node);
        gone.expect("a running node").shutdown().await;
    }

    pub fn node(&self, number: u8) -> Consensus {
        self.faults
            .lock()
            .nodes
            .get(&id(number))
            .cloned()
            .expect("a running node")
    }

    pub fn nodes(&self) -> Vec<Consensus> {
        self.faults.lock().nodes.values().cloned().collect()
    }

    /// Drops this percentage of all messages, and delays the others by up to `delay_ms`.
    pub fn set_faults(&self, loss_percent: u64, delay_ms: u64) {
        let mut faults = self.faults.lock();
        faults.loss_percent = loss_percent;
        faults.delay_ms = delay_ms;
    }

    /// Drops all messages between these nodes and the others.
    pub fn partition(&self, side: &[NodeId]) {
        let mut faults = self.faults.lock();
        let ids: Vec<NodeId> = faults.nodes.keys().copied().collect();
        for from in &ids {
            for to in &ids {
                if side.contains(from) != side.contains(to) {
                    faults.cut.insert((*from, *to));
                }
            }
        }
    }

    /// Fails the requests of a node's current process, but not those of a later one.
    pub fn mute(&self, node: NodeId) {
        let mut faults = self.faults.lock();
        faults.muted = faults.processes.iter().rposition(|id| *id == node);
    }

    pub fn heal(&self) {
        self.faults.lock().muted = None;
        self.faults.lock().cut.clear();
        self.set_faults(0, 2);
    }

    async fn pass(&self, from: NodeId, to: NodeId, timeout: Duration) -> Result<(), String> {
        let (lost, delay) = {
            let mut guard = self.faults.lock();
            let faults = &mut *guard;
            let lost =
                faults.rng.below(100) < faults.loss_percent || faults.cut.contains(&(from, to));
            (lost, faults.rng.below(faults.delay_ms + 1))
        };
        if lost {
            tokio::time::sleep(timeout).await;
            return Err("lost".to_owned());
        }
        tokio::time::sleep(Duration::from_millis(delay)).await;
        Ok(())
    }

    /// Waits for a leader among `within`.
    #[track_caller]
    pub fn leader_among(&self, within: &[NodeId]) -> impl Future<Output = Consensus> + use<> {
        let net = self.clone();
        let within = within.to_vec();
        async move {
            let mut found = None;
            until(10 * TIMEOUT, "a leader", || {
                found = net
                    .nodes()
                    .into_iter()
                    .find(|node| within.contains(&node.id()) && node.status().borrow().is_leader);
                found.is_some()
            })
            .await;
            found.expect("a leader")
        }
    }

    /// Waits for a leader.
    #[track_caller]
    pub fn leader(&self) -> impl Future<Output = Consensus> + use<> {
        let ids: Vec<NodeId> = self.nodes().iter().map(Consensus::id).collect();
        self.leader_among(&ids)
    }

    /// Proposes a change to the current leader until it is committed.
    pub async fn propose(&self, change: &TableChange) -> ChangeResult {
        let propose = async {
            loop {
                match self.leader().await.propose(change.clone()).await {
                    Ok(outcome) => return outcome,
                    Err(
                        ProposeError::NotLeader { .. } | ProposeError::Lost | ProposeError::Timeout,
                    ) => {
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                }
            }
        };
        tokio::time::timeout(30 * TIMEOUT, propose)
            .await
            .expect("committed in time")
    }
}

pub fn table(node: &Consensus) -> Arc<SlotTable> {
    node.table().borrow().clone()
}

/// Waits until a condition holds.
#[track_caller]
pub fn until(
    limit: Duration,
    what: &str,
    mut is_so: impl FnMut() -> bool,
) -> impl Future<Output = ()> {
    let place = std::panic::Location::caller();
    async move {
        let wait = async {
            while !is_so() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        if tokio::time::timeout(limit, wait).await.is_err() {
            panic!("{what}: not within {limit:?}, at {place}");
        }
    }
}

/// Waits until all nodes show the same version as `like`, and compares their digests.
pub async fn converge(nodes: &[Consensus], like: &Consensus) {
    // The target is not fixed, as a change whose proposal timed out may still be committed.
    let agree = || {
        nodes
            .iter()
            .all(|node| table(node).full_version() == table(like).full_version())
    };
    until(10 * TIMEOUT, "one table", agree).await;
    let goal = table(like);
    for node in nodes {
        assert_eq!(
            table(node).digest(),
            goal.digest(),
            "one version, one table: {}",
            node.id()
        );
    }
}
