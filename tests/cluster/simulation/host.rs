//! A simulated machine with one node process at a time. Its clock has its own rate and offset.
//!
//! The node runs inside the simulation, under virtual time. Its commands run from outside, between
//! two steps, as a worker would run them. A process starts and stops as a real one does, with its
//! snapshot.

use std::cell::RefCell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use larder::app;
use larder::base::clock::Clock;
use larder::base::rng::Rng;
use larder::cluster_node::node::Node;
use larder::cluster_node::start::{NodeConfig, start};
use larder::cluster_node::transport::threads::NodeThreads;
use larder::cluster_rules::id::{NodeId, NodeProcess};
use larder::cluster_rules::slot_set::SlotSet;
use larder::cluster_rules::slot_table::ClientAddress;
use larder::command::core::context::WorkerLocal;
use larder::command::core::session::Session;
use larder::command::dispatch::execute::{CommandOutcome, execute};
use larder::config::Config;
use larder::config::param;
use larder::config::store::ConfigStore;
use larder::hub::Hub;
use larder::hub::clients::NewClient;
use larder::hub::mailboxes::persistence::Restriction;
use larder::hub::mailboxes::persistence::SavePace;
use larder::hub::mailboxes::shutdown_signal::ShutdownMode;
use larder::persistence::save::{Recipient, SaveOptions};
use larder::persistence::{file, restart};
use larder::raft::WriteMode;
use larder::resp::args::OwnedArgs;
use larder::resp::reply::{Proto, Reply};
use larder::server::shutdown::leave_cluster;
use tempfile::TempDir;
use tokio::runtime::Handle;
use turmoil::Sim;

use crate::STEP_MS;
use crate::ailments::Ailments;
use crate::freezes;
use crate::gateway::connection::{Connection, Port, Server};
use crate::network::SimNet;
use support::compression;

/// The peer port of all nodes.
const PEER_PORT: u16 = 17_000;
/// The ports for clients in the slot table. No socket listens there.
const CLIENT_PORT: u16 = 6379;
const GATEWAY_PORT: u16 = 6380;
/// Number of workers of a node with a gateway. With only one, no connection could overtake another.
pub const WORKERS: usize = 2;
/// Length of a lease, as by default.
pub const NODE_TIMEOUT_MS: u64 = 700;
/// Short, so that clusters with new nodes settle soon.
const JOIN_DELAY_S: u64 = 2;
/// `maxmemory` of a node that clients fill.
const FULL_MAXMEMORY: &str = "1mb";
/// The time of every clock at the start, before its offset.
const EPOCH_MS: u64 = 1_790_000_000_000;

pub struct Process {
    /// The state that its workers share.
    pub hub: Arc<Hub>,
    /// The node, once it has started.
    pub node: Option<Arc<Node>>,
    worker: WorkerLocal,
    session: Session,
    /// Whether it has finished a shutdown.
    has_ended: bool,
    /// Whether it has saved its keys.
    has_saved: bool,
    server: Option<Server>,
}

type Cell = Rc<RefCell<Option<Process>>>;

/// One machine of the simulation.
pub struct Host {
    /// The machine's name in the simulation.
    pub name: String,
    pub ip: IpAddr,
    /// The client address in the slot table.
    pub address: String,
    /// Whether the node keeps its state across crashes.
    pub is_durable: bool,
    /// Whether its node has left the cluster for good.
    pub has_left: bool,
    /// The node's id, also while the process is down.
    pub known_as: Option<NodeId>,
    /// Whether another machine has a directory with the same node id. Only then may this process
    /// exit with an error.
    pub has_duplicate: bool,
    /// The reason with which its last process has failed.
    pub failure: Option<String>,
    rate: f64,
    offset_ms: u64,
    /// Offset of the wall clock set by an operator, in ms.
    pub wall_ahead_ms: i64,
    /// Virtual time until which the process is frozen, in ms.
    pub frozen_until_ms: Option<u64>,
    /// Whether all workers stand still, as in slow commands, while the node goes on.
    pub is_busy: bool,
    /// Number of steps in which its workers have stood still, for any reason.
    pub suspended_steps: u64,
    /// The process whose keys are in memory or in a valid snapshot.
    holder: Option<NodeProcess>,
    /// Virtual time for which the node has had no lease, in ms.
    silent_ms: u64,
    /// [`freezes::total_ms`] when it last had a lease.
    freezes_before_silence_ms: u64,
    failure_grace_s: u64,
    ailments: Arc<Ailments>,
    process: Cell,
    /// The data directory of a durable node. Dropped with the machine.
    dir: Option<TempDir>,
}

#[derive(Clone, Copy)]
pub struct Plan {
    /// Index of the machine.
    pub number: usize,
    /// Number of nodes that create the cluster.
    pub expect: usize,
    /// Whether there is a data directory.
    pub is_durable: bool,
    /// Rate of its clock.
    pub rate: f64,
    /// Offset of its clock in ms.
    pub offset_ms: u64,
    /// Seed for the random choices of the process.
    pub seed: u64,
    /// Replicas of each slot, if the node creates the cluster.
    pub replicas: u8,
    /// `cluster-node-timeout`.
    pub node_timeout_ms: u64,
    /// `cluster-failure-grace`. A restart gets three times as long.
    pub failure_grace_s: u64,
    /// Whether `maxmemory` is so small that clients can fill the node.
    pub is_small: bool,
    /// Whether the node compresses every string.
    pub compresses: bool,
    /// Whether the node runs workers, which serve a gateway and a client port.
    pub has_gateway: bool,
    /// The number of its zone, if it has one.
    pub zone: Option<usize>,
}

impl Host {
    /// Adds a machine to the simulation and starts its node.
    pub fn new(sim: &mut Sim<'_>, plan: Plan, ailments: &Arc<Ailments>) -> Self {
        let name = format!("node-{}", plan.number);
        let dir = plan.is_durable.then(|| {
            let memory = std::path::Path::new("/dev/shm");
            let parent = if memory.is_dir() {
                memory.to_owned()
            } else {
                std::env::temp_dir()
            };
            // All simulations draw the same random names. After collisions, tempfile would read the
            // seeded generator.
            TempDir::with_prefix_in(format!("larder-{}-", std::process::id()), parent)
                .expect("a directory")
        });
        let process: Cell = Rc::default();
        let ip = sim.lookup(name.as_str());
        let seeds = (0..plan.expect)
            .map(|number| format!("{}:{PEER_PORT}", sim.lookup(format!("node-{number}"))));
        let settings = NodeConfig {
            saved: None,
            name: name.clone(),
            cluster_name: "simulated".to_owned(),
            cluster_secret: b"a secret".to_vec(),
            accepted_secret: None,
            seeds: seeds.collect(),
            expected_nodes: plan.expect,
            node_timeout: Duration::from_millis(plan.node_timeout_ms),
            listen: vec![([0, 0, 0, 0], PEER_PORT).into()],
            peer_address: (ip, PEER_PORT).into(),
            client_address: ClientAddress {
                host: ip.to_string(),
                port: CLIENT_PORT,
                gateway_port: if plan.has_gateway { GATEWAY_PORT } else { 0 },
                ..Default::default()
            },
            zone: plan
                .zone
                .map(|zone| format!("zone-{zone}"))
                .unwrap_or_default(),
            weight: 1,
            dir: dir.as_ref().map(|dir| dir.path().to_owned()),
            write_mode: WriteMode::Blocking(ailments.disk_write_ms(ip)),
        };
        let net = SimNet {
            ip,
            ailments: Arc::clone(ailments),
        };
        let cell = Rc::clone(&process);
        let draws = Rc::new(RefCell::new(Rng::seeded(plan.seed)));
        sim.host(name.as_str(), move || {
            let seed = draws.borrow_mut().next_u64();
            live(Rc::clone(&cell), settings.clone(), net.clone(), plan, seed)
        });
        Self {
            address: format!("{ip}:{CLIENT_PORT}"),
            name,
            ip,
            is_durable: plan.is_durable,
            has_left: false,
            known_as: None,
            has_duplicate: false,
            failure: None,
            rate: plan.rate,
            offset_ms: plan.offset_ms,
            wall_ahead_ms: 0,
            frozen_until_ms: None,
            is_busy: false,
            suspended_steps: 0,
            holder: None,
            silent_ms: 0,
            freezes_before_silence_ms: freezes::total_ms(),
            failure_grace_s: plan.failure_grace_s,
            ailments: Arc::clone(ailments),
            process,
            dir,
        }
    }

    /// Fills the directory of a new machine from that of another one.
    pub fn copy_directory(&self, original: &Host) {
        let [from, to] =
            [original, self].map(|host| host.dir.as_ref().expect("a directory").path());
        for file in std::fs::read_dir(from).expect("the directory") {
            let name = file.expect("a file").file_name();
            std::fs::copy(from.join(&name), to.join(&name)).expect("a copy");
        }
    }

    /// Empties the directory of a machine whose process has ended, so that the next one is a new
    /// node.
    pub fn replace_disk(&mut self) {
        for file in std::fs::read_dir(self.dir.as_ref().expect("a directory").path())
            .expect("the directory")
        {
            std::fs::remove_file(file.expect("a file").path()).expect("a removal");
        }
        self.known_as = None;
        self.holder = None;
    }

    /// Sets the clock to the time when `elapsed` has passed, one step later than before. A frozen
    /// process sees that only when it continues.
    pub fn set_clock(&mut self, elapsed: Duration) {
        let process = self.process.borrow();
        if let Some(process) = process.as_ref().filter(|_| self.frozen_until_ms.is_none()) {
            let now_ms = shown_ms(elapsed, self.rate, self.offset_ms);
            process.hub.clock.advance_ms(
                now_ms.saturating_sub(process.hub.clock.boot_time().as_nanos() / 1_000_000),
            );
            process.hub.clock.set_wall_offset_ms(self.wall_ahead_ms);
            if let Some(node) = &process.node {
                self.known_as = Some(node.id());
                let incarnation = node.ownership().predecessor().unwrap_or(node.incarnation());
                self.holder = Some(NodeProcess {
                    id: node.id(),
                    incarnation,
                });
            }
        }
        if let Some(server) = process.as_ref().and_then(|process| process.server.as_ref()) {
            let step_began = elapsed - Duration::from_millis(STEP_MS);
            let is_throttled = self.ailments.next_run(self.ip, step_began) > step_began;
            let is_suspended = self.is_busy || is_throttled || self.frozen_until_ms.is_some();
            server.set_suspended(is_suspended);
            self.suspended_steps += u64::from(is_suspended);
        }
        // The clock of a frozen process stands still, so its lease seems to last.
        let is_heard = self.is_leased() && self.frozen_until_ms.is_none();
        if is_heard {
            self.silent_ms = 0;
            self.freezes_before_silence_ms = freezes::total_ms();
        } else {
            self.silent_ms += STEP_MS;
        }
    }

    /// Does the periodic work of the timer. Only resident memory is left out, which all nodes of
    /// the simulation share.
    pub fn maintain(&self) {
        let Some(node) = self.node().filter(|_| self.frozen_until_ms.is_none()) else {
            return;
        };
        let keyspace = &node.hub().keyspace;
        node.hub().check_memory();
        for shard in 0..keyspace.shards() {
            keyspace.maintain(shard, node.clock().wall_ms(), true);
        }
        for worker in 0..node.hub().stats.workers.len() {
            node.hub()
                .finish_maintenance(worker, node.clock().unix_time());
        }
    }

    /// Whether this machine has the keys of a process, and the cluster must still wait for them.
    pub fn must_be_awaited(&self, process: NodeProcess) -> bool {
        let silent_ms = self.silent_ms + freezes::total_ms() - self.freezes_before_silence_ms;
        // Clocks run up to 5 % fast.
        self.holder == Some(process) && silent_ms < self.failure_grace_s * 950 && !self.is_leaving()
    }

    /// Whether the process is shutting down, and will not return.
    pub fn is_leaving(&self) -> bool {
        !self.is_durable
            && self
                .node()
                .is_some_and(|node| node.hub().shutdown_signal.requested().is_some())
    }

    /// Whether the process is neither frozen nor shutting down.
    pub fn is_steady(&self) -> bool {
        self.frozen_until_ms.is_none()
            && self
                .node()
                .is_none_or(|node| node.hub().shutdown_signal.requested().is_none())
    }

    /// Starts a graceful shutdown, as SIGTERM does.
    pub fn stop(&self) {
        if let Some(node) = self.node() {
            node.hub()
                .shutdown_signal
                .request(ShutdownMode::Graceful, "the simulation");
        }
    }

    /// Whether the process has finished its shutdown.
    pub fn has_ended(&self) -> bool {
        self.process
            .borrow()
            .as_ref()
            .is_some_and(|process| process.has_ended)
    }

    /// Whether a process runs.
    pub fn is_up(&self) -> bool {
        self.process.borrow().is_some()
    }

    /// The node, if it runs.
    pub fn node(&self) -> Option<Arc<Node>> {
        self.process
            .borrow()
            .as_ref()
            .and_then(|process| process.node.clone())
    }

    /// Whether its node leads, and a quorum answers it.
    pub fn is_leader(&self) -> bool {
        self.node()
            .is_some_and(|node| node.consensus().status().borrow().is_leader)
    }

    /// Whether its node has a valid lease, and can use it.
    pub fn is_leased(&self) -> bool {
        self.frozen_until_ms.is_none()
            && self.node().is_some_and(|node| {
                node.hub()
                    .cluster
                    .router
                    .is_leased(node.clock().boot_time())
            })
    }

    /// The slots for which its node answers. `None` without a valid lease.
    pub fn served(&self) -> Option<SlotSet> {
        self.node()
            .filter(|_| self.is_leased())
            .map(|node| node.hub().cluster.router.served())
    }

    /// Number of other nodes that its node knows to be alive.
    pub fn live_peers(&self) -> usize {
        let status = self.node().map(|node| node.hub().cluster.status());
        status.map_or(0, |status| {
            status.peers.iter().filter(|peer| peer.alive).count()
        })
    }

    pub fn crash(&mut self, sim: &mut Sim<'_>) {
        self.failure = self
            .node()
            .and_then(|node| node.hub().shutdown_signal.failure());
        assert!(
            self.has_duplicate || self.failure.is_none(),
            "{} has failed: {:?}",
            self.name,
            self.failure
        );
        if self
            .process
            .borrow_mut()
            .take()
            .is_some_and(|process| !process.has_saved)
        {
            self.holder = None;
        }
        sim.crash(self.name.as_str());
        if !self.is_durable {
            self.known_as = None;
        }
    }

    pub fn restart(&mut self, sim: &mut Sim<'_>) {
        sim.bounce(self.name.as_str());
    }

    /// The reply to a command. `None` if the command is paused or blocked, or no process answers.
    pub fn ask(&self, words: &[&str]) -> Option<String> {
        let mut process = self.process.borrow_mut();
        let process = process
            .as_mut()
            .filter(|_| self.frozen_until_ms.is_none())?;
        run(
            &mut process.worker,
            &mut process.session,
            &OwnedArgs::from_slices(words),
        )
    }

    /// As [`Host::ask`], on another connection.
    pub fn ask_in(&self, session: &mut Session, request: &OwnedArgs) -> Option<String> {
        let mut process = self.process.borrow_mut();
        let process = process
            .as_mut()
            .filter(|_| self.frozen_until_ms.is_none())?;
        run(&mut process.worker, session, request)
    }

    /// Connects to the gateway; `None` if none runs. The kernel also accepts connections for a
    /// frozen process.
    pub fn connect(&self) -> Option<Connection> {
        self.connect_to(Port::Gateway)
    }

    /// As [`Host::connect`], for any port.
    pub fn connect_to(&self, port: Port) -> Option<Connection> {
        self.process
            .borrow()
            .as_ref()?
            .server
            .as_ref()?
            .connect(port)
    }

    /// The session of a new link from a gateway, if a process runs.
    pub fn link_session(&self) -> Option<Session> {
        self.process
            .borrow()
            .as_ref()
            .map(|process| Session::for_link(Arc::clone(&process.session.client)))
    }
}

fn run(worker: &mut WorkerLocal, session: &mut Session, request: &OwnedArgs) -> Option<String> {
    worker.refresh_now();
    let mut reply = Reply::new(Proto::Resp2);
    let progress = execute(worker, session, &mut reply, request.as_args());
    // The request is not tried again, so it must hold up no other.
    session.take_reservation();

    let mut slices = [std::io::IoSlice::new(&[]); 8];
    let filled = reply.slices(&mut slices);
    let text: String = slices[..filled]
        .iter()
        .map(|slice| String::from_utf8_lossy(slice))
        .collect();
    match progress {
        CommandOutcome::Done => Some(text),
        CommandOutcome::Retry(_)
        | CommandOutcome::Remote(_)
        | CommandOutcome::Blocked
        | CommandOutcome::Offload => None,
    }
}

fn shown_ms(elapsed: Duration, rate: f64, offset_ms: u64) -> u64 {
    let passed_ms = elapsed.as_millis() as u64 + freezes::total_ms();
    EPOCH_MS + offset_ms + (passed_ms as f64 * rate) as u64
}

/// The life of a process: it is built, starts its node, and runs until it is killed or has shut
/// down.
async fn live(
    cell: Cell,
    settings: NodeConfig,
    net: SimNet,
    plan: Plan,
    seed: u64,
) -> turmoil::Result {
    let mut rng = Rng::seeded(seed);
    let elapsed = turmoil::sim_elapsed().unwrap_or_default();
    let clock = Clock::manual(shown_ms(elapsed, plan.rate, plan.offset_ms));
    freezes::enroll(clock.clone(), plan.rate);
    let mut config = Config {
        cluster_enabled: true,
        threads: if plan.has_gateway {
            WORKERS
        } else {
            1 + plan.number % 3
        } as u64,
        gateway_port: settings.client_address.gateway_port,
        cluster_node_timeout: plan.node_timeout_ms,
        cluster_join_delay: JOIN_DELAY_S,
        cluster_replicas: plan.replicas.into(),
        cluster_failure_grace: plan.failure_grace_s,
        cluster_restart_grace: 3 * plan.failure_grace_s,
        cluster_linger: 1,
        dir: settings
            .dir
            .as_ref()
            .map(|dir| dir.display().to_string())
            .unwrap_or_default(),
        ..Config::default()
    };
    if plan.is_small {
        let maxmemory = param::find("maxmemory").ok_or("there is such a parameter")?;
        maxmemory
            .assign(&mut config, FULL_MAXMEMORY)
            .map_err(|error| error.0)?;
        // A full node would train a dictionary in another thread, and a seed could not repeat that.
        config = compression::with(config, compression::NEVER);
    } else if plan.compresses {
        config = compression::with(config, compression::ALWAYS);
    }
    let hub = app::build_with(
        Arc::new(ConfigStore::new(config, None)),
        clock,
        Rng::seeded(rng.next_u64()),
    );
    // As in production, the gateway holds requests until the node knows the users of the cluster.
    hub.persistence.set(
        Restriction::Joining,
        settings.client_address.gateway_port != 0,
    );
    let new = NewClient {
        now: hub.clock.unix_time(),
        ..NewClient::default()
    };
    let client = hub
        .clients
        .register(new, 1)
        .ok_or("the limit allows one client")?;
    let worker = WorkerLocal::new(Arc::clone(&hub), 0);
    let session = Session::new(client, true);
    *cell.borrow_mut() = Some(Process {
        hub: Arc::clone(&hub),
        node: None,
        worker,
        session,
        has_ended: false,
        has_saved: false,
        server: plan.has_gateway.then(|| Server::start(&hub)),
    });
    // Without a server, the commands come from the test, and the workers only replicate them.
    for worker in (0..hub.stats.workers.len()).filter(|_| !plan.has_gateway) {
        let hub = Arc::clone(&hub);
        tokio::spawn(async move { hub.replication.run_sender(worker).await });
    }
    // Unlike a real process, this one leaves the file in place. The next one must notice that it is
    // outdated.
    let restored = restart::load(&hub, restart::find_snapshot(&hub, &hub.config.load())?)?;
    let settings = NodeConfig {
        saved: restored.map(|restored| restored.node),
        ..settings
    };
    // All threads are the simulation's one, but the nodes divide their work for one to four.
    let threads = NodeThreads::new(vec![Handle::current(); 1 + plan.number % 4]);
    let node = start(Arc::clone(&hub), settings, Arc::new(net), threads, rng).await?;
    restart::end_load(&hub);
    let update = |change: &dyn Fn(&mut Process)| cell.borrow_mut().as_mut().map(change);
    update(&|process| process.node = Some(Arc::clone(&node)));
    hub.shutdown_signal
        .wait_requested(ShutdownMode::Graceful)
        .await;
    if hub.shutdown_signal.failure().is_some() {
        update(&|process| process.has_ended = true);
        return std::future::pending().await;
    }
    if hub.shutdown_signal.requested() == Some(ShutdownMode::Immediate) {
        return Err("a node stopped without a request".into());
    }
    let leave = async {
        leave_cluster(&hub).await;
        node.ownership().stop();
    };
    let save = async {
        let stopped = node.ownership().stopped().await;
        if !hub.config.load().dir.is_empty() {
            let options = SaveOptions {
                pace: SavePace::Full,
                node: stopped.as_ref(),
                progress: &|_| Ok(()),
            };
            file::save(&hub, Recipient::Successor, options).expect("the disk has room");
            update(&|process| process.has_saved = true);
        }
    };
    tokio::join!(biased; leave, save);
    update(&|process| process.has_ended = true);
    std::future::pending().await
}
