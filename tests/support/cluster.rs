//! A cluster of server processes for one test.
//!
//! Each node has a loopback address of its own, 127.A.B.N. A cluster reserves its A and B, so that
//! parallel tests never share them. Nodes on a [network](super::namespaces) have that network's
//! addresses. All ports are the defaults. Dropping the cluster ends its processes.
//!
//! The seeds are host names, such as `cache_0`, from an `/etc/hosts` that each node has for itself.
//! Only root can mount such a file, so for other users they are addresses.
//!
//! The nodes are patient, so that a busy machine does not look like a failure, and they do not
//! linger. A test whose subject needs the product's times passes [`SHORT_TIMEOUT`] or [`LINGER`].
//! Each node has two workers. All other settings are the defaults. That of `maxmemory` follows the
//! machine, so a test that depends on it sets it.

use super::client::Client;
pub use super::cluster_client::ClusterClient;
use super::frame::Frame;
use super::namespaces::{self, Network};
use super::port::LoopbackNet;
use super::program::larder_path;
use super::server::TWO_WORKERS;
use larder::base::slot::{SLOT_COUNT, slot_of};
use std::collections::{HashMap, HashSet};
use std::env;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Longest wait for any condition.
pub(super) const LIMIT: Duration = Duration::from_secs(60);
/// Shortest pause between two checks of a condition.
pub(super) const PAUSE: Duration = Duration::from_millis(10);
/// Longest pause between two checks of a condition.
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// Requests of one round of [`Cluster::fill`].
const FILL_PIPELINE: usize = 300;
/// Client port on every address.
const PORT: u16 = 6379;
/// Peer port on every address.
pub const PEER_PORT: u16 = 16379;
/// A `cluster-secret` in the form that the documentation recommends.
pub const SECRET: &str = "3f9c1e7a5b2d8064c7e1a9f3b5d70286e4c0a8f1d3b597624e8c0a1f7d3b9562";
/// Metrics port on the loopback address of every network namespace.
const METRICS_PORT: &str = "9121";
/// The `cluster-node-timeout` of a test that does not ask for another.
pub const PATIENT_TIMEOUT_MS: &str = "30000";
/// The product's `cluster-node-timeout`.
pub const DEFAULT_TIMEOUT_MS: &str = "700";
/// Flags for a test that waits until a failure is detected. At night that is the product's node
/// timeout. In the other runs, dozens of unoptimized nodes share the cores, so it is 2 s.
pub const SHORT_TIMEOUT: &[&str] = &["--cluster-node-timeout", "{short}"];
/// Flags for the product's linger, for a test whose clients must stay served while a node leaves.
pub const LINGER: &[&str] = &["--cluster-linger", "5"];

/// The node timeout of [`SHORT_TIMEOUT`].
pub fn short_timeout_ms() -> &'static str {
    if crate::nightly::is_nightly() {
        DEFAULT_TIMEOUT_MS
    } else {
        "2000"
    }
}

/// Server processes that form a cluster. Flags may contain `{dir}` for the node's directory, `{ip}`
/// for its address and `{first}` for the address of the first node.
pub struct Cluster {
    net: LoopbackNet,
    /// The network of the nodes; none on loopback.
    network: Option<Arc<Network>>,
    /// The place of the next node on the network.
    next_place: usize,
    flags: Vec<String>,
    dir: TempDir,
    nodes: Vec<Node>,
    /// Seeds that belong to other clusters.
    foreign_seeds: Vec<String>,
    /// The program of the nodes that start later, in place of Larder's binary.
    pub program: Option<String>,
    /// See [`Cluster::skew_clocks`].
    clock_skew: Option<ClockSkew>,
    /// The processes are those of Redis Cluster.
    is_redis: bool,
    /// New connections authenticate with it.
    pub password: Option<String>,
}

/// Clocks that differ from node to node. [`Cluster::program`] must read the time through the C
/// library.
pub struct ClockSkew {
    /// The built `clock.c`.
    pub library: PathBuf,
    /// For each node, the offset of its clock in seconds and its rate.
    pub clocks: &'static [(i64, f64)],
}

/// One address, with the process that runs there now.
pub struct Node {
    ip: Ipv4Addr,
    /// The node's place on the network.
    place: usize,
    dir: PathBuf,
    starts: usize,
    child: Option<Child>,
    /// The process of the last start has accepted a connection.
    has_listened: AtomicBool,
}

/// A line of CLUSTER NODES.
#[derive(Debug, PartialEq)]
pub struct ListedMember {
    pub id: String,
    pub is_absent: bool,
    /// Its ranges, separated by spaces.
    pub slots: String,
}

impl Cluster {
    /// Starts `count` processes at once, which bootstrap a cluster.
    #[track_caller]
    pub fn start(count: usize, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::prepare(flags);
        cluster.bootstrap(count);
        cluster
    }

    /// As [`start`](Self::start), on a network from `place` on.
    #[track_caller]
    pub fn start_on(network: &Arc<Network>, place: usize, count: usize, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::prepare_on(network, place, flags);
        cluster.bootstrap(count);
        cluster
    }

    /// As [`prepare`](Self::prepare), on a network from `place` on.
    pub fn prepare_on(network: &Arc<Network>, place: usize, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::prepare(flags);
        cluster.network = Some(Arc::clone(network));
        cluster.next_place = place;
        cluster
    }

    /// A Redis Cluster of three primaries and three replicas, with Larder's node timeout, for
    /// comparison.
    #[track_caller]
    pub fn start_redis(network: Option<&Arc<Network>>) -> Cluster {
        let mut cluster = Cluster::prepare(&[]);
        cluster.network = network.cloned();
        cluster.is_redis = true;
        cluster.bootstrap(6);
        cluster.wait("all servers listen", || {
            (0..6).all(|number| cluster.dial(number).is_ok())
        });
        let mut create = cluster.command(0, "redis-cli");
        create
            .args(["--cluster", "create"])
            .args((0..6).map(|number| cluster.address(number).to_string()));
        let created = super::tool::run(
            create.args(["--cluster-replicas", "1", "--cluster-yes"]),
            b"",
        );
        assert!(created.status.success(), "{}", created.all());
        cluster.wait_ok();
        cluster
    }

    /// Adds `count` processes, started at once, which bootstrap a cluster.
    #[track_caller]
    pub fn bootstrap(&mut self, count: usize) {
        for _ in 0..count {
            self.add_address();
        }
        for number in 0..count {
            self.run(number, count);
        }
    }

    /// A cluster without processes.
    pub fn prepare(flags: &[&str]) -> Cluster {
        let flags = flags.iter().map(|flag| String::from(*flag)).collect();
        Cluster {
            net: LoopbackNet::reserve(),
            network: None,
            next_place: 0,
            flags,
            dir: TempDir::new().expect("a directory"),
            nodes: Vec::new(),
            foreign_seeds: Vec::new(),
            program: None,
            clock_skew: None,
            is_redis: false,
            password: None,
        }
    }

    /// Gives each node that starts later a clock of its own.
    pub fn skew_clocks(&mut self, clock_skew: ClockSkew) {
        self.clock_skew = Some(clock_skew);
    }

    /// Starts another process, which joins. Returns its number.
    pub fn join(&mut self) -> usize {
        self.join_with(&[])
    }

    /// As [`join`](Self::join), with more flags for this start only.
    pub fn join_with(&mut self, flags: &[&str]) -> usize {
        let number = self.add_address();
        self.run_with_flags(number, 1.max(self.nodes.len() - 1), flags);
        number
    }

    /// As [`run`](Self::run), with more flags for this start only.
    pub fn run_with_flags(&mut self, number: usize, expect: usize, flags: &[&str]) {
        let before = self.flags.len();
        self.flags
            .extend(flags.iter().map(|flag| String::from(*flag)));
        self.run(number, expect);
        self.flags.truncate(before);
    }

    /// Adds the addresses of another cluster's nodes to the seeds.
    pub fn add_seeds_of(&mut self, other: &Cluster) {
        self.foreign_seeds.extend(
            other
                .nodes
                .iter()
                .map(|node| format!("{}:{PEER_PORT}", node.ip)),
        );
    }

    /// Adds a node without a process, with its address and directory. Returns its number.
    pub fn add_address(&mut self) -> usize {
        let number = self.nodes.len();
        let place = self.next_place;
        self.next_place += 1;
        let ip = match &self.network {
            Some(network) => network.address(place),
            None => self.net.address(number + 1),
        };
        let dir = self.dir.path().join(format!("node-{number}"));
        fs::create_dir_all(&dir).expect("a directory");
        self.nodes.push(Node {
            ip,
            place,
            dir,
            starts: 0,
            child: None,
            has_listened: AtomicBool::new(false),
        });
        number
    }

    /// Gives a stopped node another place, and so another address. On loopback, places 100 to 253
    /// are free.
    pub fn relocate(&mut self, number: usize, place: usize) {
        let ip = match &self.network {
            Some(network) => network.address(place),
            None => self.net.address(place),
        };
        let node = &mut self.nodes[number];
        assert!(node.child.is_none(), "node {number} runs");
        node.place = place;
        node.ip = ip;
    }

    /// Starts node `number`, which must be stopped. `expect` nodes bootstrap the cluster if none
    /// exists.
    pub fn run(&mut self, number: usize, expect: usize) {
        let mut command = if self.is_redis {
            self.redis_command(number)
        } else {
            self.larder_command(number, expect)
        };
        let node = &mut self.nodes[number];
        assert!(node.child.is_none(), "node {number} runs already");
        let output =
            File::create(node.dir.join(format!("output-{}", node.starts))).expect("a file");
        let errors = output.try_clone().expect("a file");
        node.starts += 1;
        node.has_listened = AtomicBool::new(false);
        command
            .current_dir(&node.dir)
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(errors);
        node.child = Some(command.spawn().expect("the server runs"));
    }

    /// A program that runs in the network namespace of a node.
    fn command(&self, number: usize, program: &str) -> Command {
        match &self.network {
            Some(network) => network.command(self.nodes[number].place, program),
            None => Command::new(program),
        }
    }

    fn redis_command(&self, number: usize) -> Command {
        let mut command = self.command(number, "redis-server");
        let ip = self.nodes[number].ip.to_string();
        command.args([
            "--bind",
            &ip,
            "--bind-source-addr",
            &ip,
            "--protected-mode",
            "no",
            "--save",
            "",
        ]);
        command.args([
            "--cluster-enabled",
            "yes",
            "--cluster-node-timeout",
            short_timeout_ms(),
        ]);
        command.args(["--repl-diskless-sync-delay", "0"]);
        command
    }

    /// A folder whose files a node sees in place of those in `/etc`, from its next start on. The
    /// file `hostname` also names its machine.
    pub fn etc(&self, number: usize) -> PathBuf {
        let folder = self.dir.path().join(format!("etc-{number}"));
        fs::create_dir_all(&folder).expect("a directory");
        folder
    }

    /// Returns the seeds of a node, and writes their names to its `/etc/hosts`.
    fn write_seeds(&self, number: usize) -> Vec<String> {
        let mut seeds = self.foreign_seeds.clone();
        let mut hosts = "127.0.0.1 localhost\n".to_owned();
        for (other, Node { ip, .. }) in self.nodes.iter().enumerate() {
            hosts.push_str(&format!("{ip} cache_{other}\n"));
            seeds.push(if namespaces::can_replace_files() {
                format!("cache_{other}:{PEER_PORT}")
            } else {
                format!("{ip}:{PEER_PORT}")
            });
        }
        fs::write(self.etc(number).join("hosts"), hosts).expect("a file");
        seeds
    }

    fn larder_command(&self, number: usize, expect: usize) -> Command {
        let program = self.program.as_deref().unwrap_or(larder_path());
        let mut command = if namespaces::can_replace_files() {
            let mut command = self.command(number, "unshare");
            namespaces::replace_files(&mut command, &self.etc(number), program);
            command
        } else {
            self.command(number, program)
        };
        let node = &self.nodes[number];
        for (name, _) in env::vars().filter(|(name, _)| name.starts_with("LARDER_")) {
            command.env_remove(name);
        }
        if let Some(ClockSkew { library, clocks }) = &self.clock_skew {
            let (ahead_s, rate) = clocks[number];
            command.env("LD_PRELOAD", library);
            command
                .env("CLOCK_AHEAD_S", ahead_s.to_string())
                .env("CLOCK_RATE", rate.to_string());
        }
        if !self.flags.iter().any(|flag| flag == "--cluster-seeds") {
            command.args(["--cluster-seeds", &self.write_seeds(number).join(" ")]);
        }
        command
            .args(["--bind", &node.ip.to_string(), "--port", &PORT.to_string()])
            .args([
                "--metrics-port",
                if self.network.is_some() {
                    METRICS_PORT
                } else {
                    "0"
                },
            ])
            .args([
                "--cluster-enabled",
                "yes",
                "--cluster-bootstrap-expect",
                &expect.to_string(),
            ])
            .args(TWO_WORKERS)
            .args(super::compression::flags(&self.flags))
            // Only clients that poll the slot table need it.
            .args(["--cluster-join-delay", "0"])
            .args([
                "--cluster-node-timeout",
                PATIENT_TIMEOUT_MS,
                "--cluster-linger",
                "0",
            ])
            .args(self.flags.iter().map(|flag| {
                let flag = flag.replace("{dir}", &node.dir.display().to_string());
                flag.replace("{ip}", &node.ip.to_string())
                    .replace("{short}", short_timeout_ms())
                    .replace("{first}", &self.nodes[0].ip.to_string())
            }));
        command
    }

    /// Restarts all nodes one after the other, each when the cluster has recovered from the last
    /// one.
    #[track_caller]
    pub fn restart_in_turn(&mut self) {
        let running = self.running();
        for &number in &running {
            assert_eq!(self.stop(number), Some(0), "{}", self.output());
            self.run(number, running.len());
            self.wait_ok();
        }
    }

    /// Sum of DBSIZE over all running nodes.
    pub fn key_count(&self) -> i64 {
        self.running()
            .into_iter()
            .map(|number| self.connect(number).cmd(&["DBSIZE"]).integer())
            .sum()
    }

    /// Sets keys to values in pipelines, each at its owner. No slot may move during the call.
    pub fn fill(&self, entries: impl Iterator<Item = (String, String)>) {
        let mut owners = vec![self.address(0); SLOT_COUNT];
        for range in self
            .connect(self.running()[0])
            .cmd(&["CLUSTER", "SLOTS"])
            .items()
        {
            let [start, end, node, ..] = range.items() else {
                panic!("no range: {range}")
            };
            let ip = node.items()[0].text().parse().expect("an address");
            owners[start.integer() as usize..=end.integer() as usize]
                .fill(SocketAddr::new(ip, PORT));
        }
        let mut links = HashMap::new();
        let mut entries = entries.peekable();
        while entries.peek().is_some() {
            let mut batches: HashMap<SocketAddr, Vec<Vec<u8>>> = HashMap::new();
            for (key, value) in entries.by_ref().take(FILL_PIPELINE) {
                let owner = owners[usize::from(slot_of(key.as_bytes()).number())];
                batches
                    .entry(owner)
                    .or_default()
                    .push(super::client::encode(&["SET", &key, &value]));
            }
            for (owner, requests) in batches {
                let link = links
                    .entry(owner)
                    .or_insert_with(|| Client::connect(owner).expect("a connection"));
                link.send_raw(&requests.concat());
                for _ in &requests {
                    assert_eq!(link.receive().text(), "OK");
                }
            }
        }
    }

    /// Whether a node of Redis Cluster sees no failure, and is a primary or a replica in sync.
    fn is_redis_ok(&self, number: usize) -> bool {
        if self.info(number, "cluster_state") != "ok" {
            return false;
        }
        let mut client = self.connect(number);
        let nodes = client.line("CLUSTER NODES").text();
        let info = client.line("INFO replication").text();
        !nodes.contains("fail")
            && (info.contains("state=online") || info.contains("master_link_status:up"))
    }

    /// Number of addresses in use or used before.
    #[expect(clippy::len_without_is_empty, reason = "a cluster has nodes")]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// The client address of a node.
    pub fn address(&self, number: usize) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(self.nodes[number].ip), PORT)
    }

    /// The working directory of a node, which is `{dir}` in its flags.
    pub fn dir(&self, number: usize) -> &Path {
        &self.nodes[number].dir
    }

    /// The process id of a node; 0 if it is stopped.
    pub fn pid(&self, number: usize) -> u32 {
        self.nodes[number].child.as_ref().map_or(0, Child::id)
    }

    pub fn running(&self) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|number| self.nodes[*number].child.is_some())
            .collect()
    }

    /// A connection to a node. A process that has just been started gets the time to listen, but a
    /// port that was open must stay so.
    #[track_caller]
    pub fn connect(&self, number: usize) -> Client {
        let node = &self.nodes[number];
        let began = Instant::now();
        loop {
            let is_starting = node.child.is_some() && !node.has_listened.load(Ordering::Relaxed);
            match self.dial(number) {
                Ok(client) => return client,
                Err(error)
                    if error.kind() == io::ErrorKind::ConnectionRefused
                        && is_starting
                        && began.elapsed() < LIMIT =>
                {
                    thread::sleep(PAUSE);
                }
                Err(error) => panic!("node {number}: {error}\n{}", self.output()),
            }
        }
    }

    /// A connection to a node, opened in the node's network namespace.
    pub fn dial(&self, number: usize) -> io::Result<Client> {
        let address = self.address(number);
        let mut client = match &self.network {
            Some(network) => network.at(self.nodes[number].place, || Client::connect(address)),
            None => Client::connect(address),
        }?;
        self.nodes[number]
            .has_listened
            .store(true, Ordering::Relaxed);

        if let Some(password) = &self.password {
            client.try_send_raw(format!("AUTH {password}\r\n").as_bytes())?;
            if client.try_receive()?.is_error() {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
        }
        Ok(client)
    }

    /// The place of a node on the network.
    pub fn place(&self, number: usize) -> usize {
        self.nodes[number].place
    }

    /// The value of a metric of a node on a network, summed over all series whose labels contain
    /// `label`.
    #[track_caller]
    pub fn metric(&self, number: usize, name: &str, label: &str) -> f64 {
        let network = self.network.as_ref().expect("the cluster is on a network");
        let page = network.at(self.nodes[number].place, || {
            let mut stream = TcpStream::connect(format!("127.0.0.1:{METRICS_PORT}"))?;
            stream.set_read_timeout(Some(LIMIT))?;
            stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")?;
            io::read_to_string(stream)
        });
        let page = page.unwrap_or_else(|error| panic!("node {number}: {error}\n{}", self.output()));
        let lines = page.lines().filter(|line| {
            line.strip_prefix(name)
                .is_some_and(|rest| rest.starts_with(['{', ' ']))
                && line.contains(label)
        });
        lines
            .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
            .sum()
    }

    /// A client that knows all running nodes.
    pub fn client(&self) -> ClusterClient {
        ClusterClient::new(
            self.running()
                .into_iter()
                .map(|number| self.address(number))
                .collect(),
        )
    }

    /// Sends a signal by name to a node's process. After `STOP` it waits until all threads are
    /// stopped: on a busy machine some run on for a while, and answer.
    #[track_caller]
    pub fn signal(&self, number: usize, name: &str) {
        let line = format!("kill -{name} {}", self.pid(number));
        let status = Command::new("sh").args(["-c", &line]).status();
        assert!(status.is_ok_and(|status| status.success()), "{line} failed");
        if name == "STOP" {
            self.wait("all threads of the process are stopped", || {
                is_stopped(self.pid(number))
            });
        }
    }

    /// Kills a process with SIGKILL.
    pub fn kill(&mut self, number: usize) {
        if let Some(mut child) = self.nodes[number].child.take() {
            child.kill().expect("the process runs");
            child.wait().expect("the process ends");
        }
    }

    /// Sends SIGTERM and waits. Returns the exit code.
    #[track_caller]
    pub fn stop(&mut self, number: usize) -> Option<i32> {
        self.signal(number, "TERM");
        self.wait_exit(number)
    }

    /// Sends SIGTERM to several nodes at once. All must end with success.
    #[track_caller]
    pub fn stop_together(&mut self, numbers: &[usize]) {
        let pids = numbers.iter().map(|number| self.pid(*number).to_string());
        let status = Command::new("sh")
            .args(["-c", "kill -TERM \"$@\"", "sh"])
            .args(pids)
            .status();
        assert!(status.is_ok_and(|status| status.success()), "kill failed");
        for &number in numbers {
            assert_eq!(self.wait_exit(number), Some(0), "{}", self.output());
        }
    }

    /// Waits until a process ends. Returns the exit code.
    #[track_caller]
    pub fn wait_exit(&mut self, number: usize) -> Option<i32> {
        let deadline = Instant::now() + LIMIT;
        loop {
            let child = self.nodes[number].child.as_mut().expect("the process runs");
            if let Some(status) = child.try_wait().expect("its status") {
                self.nodes[number].child = None;
                return status.code();
            }
            assert!(
                Instant::now() < deadline,
                "node {number} does not end\n{}",
                self.output()
            );
            thread::sleep(PAUSE);
        }
    }

    /// A node's reply to an inline command; `None` if the node does not answer.
    fn ask(&self, number: usize, line: &str) -> Option<Frame> {
        let mut client = self.dial(number).ok()?;
        client.try_send_raw(format!("{line}\r\n").as_bytes()).ok()?;
        client.try_receive().ok()
    }

    /// A field of a node's CLUSTER INFO; empty if the node does not answer.
    pub fn info(&self, number: usize, field: &str) -> String {
        field_of(&self.info_text(number), field).to_owned()
    }

    /// A node's CLUSTER INFO; empty if the node does not answer.
    fn info_text(&self, number: usize) -> String {
        self.ask(number, "CLUSTER INFO")
            .map(|reply| reply.text())
            .unwrap_or_default()
    }

    /// Waits until the running nodes serve all slots and agree on them. Other members must be
    /// absent or forgotten. Returns the time this took.
    #[track_caller]
    pub fn wait_ok(&self) -> Duration {
        let running = self.running();
        if self.is_redis {
            return self.wait("Redis Cluster is healthy", || {
                running.iter().all(|number| self.is_redis_ok(*number))
            });
        }
        self.wait(&format!("{} nodes form one cluster", running.len()), || {
            let is_well =
                |info: String| field_of(&info, "cluster_state") == "ok" && is_balanced(&info);
            if !running
                .iter()
                .all(|number| is_well(self.info_text(*number)))
            {
                return false;
            }
            let ids = running
                .iter()
                .map(|number| Some(self.ask(*number, "CLUSTER MYID")?.text()));
            let Some(ids) = ids.collect::<Option<HashSet<String>>>() else {
                return false;
            };
            // A node shows a new table a moment before it serves its new slots and counts their
            // keys.
            running
                .iter()
                .all(|number| self.has_settled_members(*number, &ids))
                && self.nodes_agree()
                && running.iter().all(|number| self.serves_its_slots(*number))
        })
    }

    /// Whether a node lists exactly the `running` ids as present members and hears them, and the
    /// voters will not change.
    fn has_settled_members(&self, number: usize, running: &HashSet<String>) -> bool {
        let members = self.members(number);
        let present = members
            .iter()
            .filter(|member| !member.is_absent)
            .map(|member| member.id.clone());
        let voters: HashSet<String> = self
            .info(number, "cluster_voters")
            .split(',')
            .map(str::to_owned)
            .collect();
        let voter_count = match members.len() {
            0..=2 => 1,
            3..=4 => 3,
            _ => 5,
        };
        // A forgotten node remains a voter for a moment. An absent one does so until a node without
        // a vote runs.
        present.collect::<HashSet<String>>() == *running
            && self.info(number, "cluster_members_alive") == running.len().to_string()
            && voters
                .iter()
                .all(|id| members.iter().any(|member| member.id == *id))
            && (voters.len() == voter_count
                || voters.len() < voter_count && running.len() < voter_count)
            && (voters.is_subset(running) || running.is_subset(&voters))
    }

    /// The members in a node's CLUSTER NODES; none if the node does not answer.
    pub fn members(&self, number: usize) -> Vec<ListedMember> {
        let text = self
            .ask(number, "CLUSTER NODES")
            .map(|reply| reply.text())
            .unwrap_or_default();
        let parse = |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            Some(ListedMember {
                id: words[0].to_owned(),
                is_absent: words.get(2)?.split(',').any(|flag| flag == "fail"),
                slots: words.get(8..)?.join(" "),
            })
        };
        text.lines().filter_map(parse).collect()
    }

    /// Number of members that a node's slot table does not list as absent.
    pub fn present_count(&self, number: usize) -> usize {
        self.members(number)
            .iter()
            .filter(|member| !member.is_absent)
            .count()
    }

    /// Whether a node lists a member as absent, with all its slots at other members.
    pub fn has_failed_over(&self, number: usize, id: &str) -> bool {
        self.members(number)
            .iter()
            .any(|member| member.id == id && member.is_absent && member.slots.is_empty())
    }

    /// Whether a node serves all slots that its table gives it.
    pub fn serves_its_slots(&self, number: usize) -> bool {
        let info = self.info_text(number);
        field_of(&info, "cluster_slots_served") == field_of(&info, "cluster_slots_owned")
    }

    /// The id of a running node.
    #[track_caller]
    pub fn id(&self, number: usize) -> String {
        self.connect(number).line("CLUSTER MYID").text()
    }

    /// Waits until a running node leads. Returns its number.
    #[track_caller]
    pub fn leader(&self) -> usize {
        let mut leader = None;
        self.wait("a node leads", || {
            let leads = |number: &usize| self.info(*number, "cluster_leader") == self.id(*number);
            leader = self.running().into_iter().find(leads);
            leader.is_some()
        });
        leader.expect("a node")
    }

    /// Whether all running nodes show the same slots and the rebalance has ended: each slot has its
    /// owner and its replicas.
    pub fn nodes_agree(&self) -> bool {
        let running = self.running();
        let all_are_balanced = || {
            running
                .iter()
                .all(|number| is_balanced(&self.info_text(*number)))
        };
        // The slots are a long reply during a rebalance, so they are read only after it. Another
        // one may begin while they are read.
        if !all_are_balanced() {
            return false;
        }
        let slots: Vec<_> = running
            .iter()
            .map(|number| self.ask(*number, "CLUSTER SLOTS"))
            .collect();
        slots.iter().all(|own| own.is_some() && *own == slots[0]) && all_are_balanced()
    }

    /// Waits for a condition. After [`LIMIT`] it panics with `what` and the output of all nodes.
    /// Returns the time this took.
    #[track_caller]
    pub fn wait(&self, what: &str, mut condition: impl FnMut() -> bool) -> Duration {
        let began = Instant::now();
        while !condition() {
            assert!(
                began.elapsed() < LIMIT,
                "timed out after {LIMIT:?}: {what}\n{}{}",
                self.output(),
                self.states()
            );
            // A long wait is checked less often, which leaves the processors to the servers.
            thread::sleep((began.elapsed() / 10).clamp(PAUSE, MAX_PAUSE));
        }
        began.elapsed()
    }

    /// The fields of CLUSTER INFO that [`Self::wait_ok`] waits for, with a line for each running
    /// node.
    fn states(&self) -> String {
        const FIELDS: [&str; 8] = [
            "state",
            "known_nodes",
            "members_alive",
            "slots_fail",
            "voters",
            "migrations_active",
            "slots_misplaced",
            "slots_under_replicated",
        ];
        let line = |number| {
            let info = self.info_text(number);
            let values = FIELDS
                .map(|field| format!("{field}={}", field_of(&info, &format!("cluster_{field}"))));
            format!("--- node {number}: {}\n", values.join(" "))
        };
        self.running().into_iter().map(line).collect()
    }

    /// The output of all processes.
    pub fn output(&self) -> String {
        let mut text = String::new();
        for (number, node) in self.nodes.iter().enumerate() {
            for start in 0..node.starts {
                let output = node.output(start);
                text.push_str(&format!("--- node {number}, start {start}\n{output}"));
            }
        }
        text
    }

    /// The output of a node's last process.
    pub fn last_output(&self, number: usize) -> String {
        let node = &self.nodes[number];
        node.output(node.starts - 1)
    }
}

impl Node {
    fn output(&self, start: usize) -> String {
        let bytes = fs::read(self.dir.join(format!("output-{start}"))).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            if let Some(mut child) = node.child.take() {
                // Both fail only if the process has ended already.
                let _ = child.kill();
                let _ = child.wait();
            }
        }
    }
}

/// The value of a field in the text of CLUSTER INFO; empty if it is missing.
fn field_of<'a>(info: &'a str, field: &str) -> &'a str {
    info.lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))
        .unwrap_or_default()
}

/// Whether a node's CLUSTER INFO shows that each slot has its owner and its replicas.
fn is_balanced(info: &str) -> bool {
    let pending = [
        "placement_pending",
        "slots_fail",
        "slots_misplaced",
        "slots_under_replicated",
    ];
    pending
        .iter()
        .all(|field| field_of(info, &format!("cluster_{field}")) == "0")
}

/// Whether all threads of a process are stopped.
fn is_stopped(pid: u32) -> bool {
    let Ok(tasks) = fs::read_dir(format!("/proc/{pid}/task")) else {
        return false;
    };
    // The state follows the name, which is in parentheses and may itself contain any character.
    let state = |stat: String| Some(stat.rsplit_once(") ")?.1.starts_with('T'));
    tasks.flatten().all(|task| {
        fs::read_to_string(task.path().join("stat")).is_ok_and(|stat| state(stat).unwrap_or(false))
    })
}
