//! The ports and the processes of the demo's nodes.

use std::env;
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::process::{self, Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};

use crate::args::STEP_SECONDS;
use larder_base::clock::Clock;
use larder_config::environment::PREFIX;
use larder_redis_client::endpoint::{Endpoint, ServerTarget};

pub(super) const NODES: usize = 3;
/// `maxmemory` of each node. It is small, so that the shop fills it within seconds.
pub(super) const MAXMEMORY: &str = "32mb";
/// The search for each kind of port begins here.
const FIRST_CLIENT_PORT: u16 = 7001;
const FIRST_CLUSTER_PORT: u16 = 17_001;
const FIRST_PAGE_PORT: u16 = 9121;
/// Ports that one search tries.
const PORTS_TRIED_MAX: u16 = 500;

/// A TCP port that was free, and that no other demo takes, even while its node is down.
pub(super) struct Port {
    pub number: u16,
    /// Demos agree that the UDP port with the same number is the lock. It leaves the TCP port to
    /// the node.
    _lock: UdpSocket,
}

impl Port {
    fn reserve(number: u16) -> io::Result<Self> {
        let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, number))?;
        TcpListener::bind((Ipv4Addr::LOCALHOST, number))?;
        Ok(Self {
            number,
            _lock: lock,
        })
    }

    fn first_free(first: u16) -> anyhow::Result<Self> {
        let found = (first..first + PORTS_TRIED_MAX).find_map(|number| Self::reserve(number).ok());
        found.with_context(|| format!("no port from {first} on is free"))
    }

    /// The server at this port.
    pub(crate) fn target(&self) -> ServerTarget {
        ServerTarget {
            endpoint: Endpoint::Tcp(Ipv4Addr::LOCALHOST.to_string(), self.number),
            user: String::new(),
            password: None,
            timeout: Duration::from_secs(STEP_SECONDS),
        }
    }
}

/// A node. Dropping it kills its process, because its keys are of no value.
pub(super) struct Node {
    pub name: String,
    pub client: Port,
    pub gateway: Port,
    pub page: Port,
    /// Unix time of its last start.
    pub started_ms: u64,
    cluster: Port,
    seeds: String,
    /// `None` while the node is down.
    process: Option<Child>,
}

/// Chooses the ports of all nodes, and starts none. The error is one line for the user, as for all
/// methods.
pub(super) fn plan(first_gateway: u16) -> anyhow::Result<Vec<Node>> {
    let first = Port::reserve(first_gateway).with_context(|| {
        format!("cannot use port {first_gateway}; stop the demo or server that has it, or choose another with --port")
    })?;
    let mut clients = Vec::new();
    for _ in 0..NODES {
        clients.push(Port::first_free(FIRST_CLIENT_PORT)?);
    }
    let mut first = Some(first);
    let mut nodes = Vec::new();
    for (number, client) in (1..).zip(clients) {
        nodes.push(Node {
            name: format!("node-{number}"),
            client,
            gateway: first
                .take()
                .map_or_else(|| Port::first_free(FIRST_CLIENT_PORT), Ok)?,
            page: Port::first_free(FIRST_PAGE_PORT)?,
            cluster: Port::first_free(FIRST_CLUSTER_PORT)?,
            started_ms: 0,
            seeds: String::new(),
            process: None,
        });
    }
    let seeds: Vec<String> = nodes
        .iter()
        .map(|node| format!("localhost:{}", node.cluster.number))
        .collect();
    for node in &mut nodes {
        node.seeds = seeds.join(",");
    }
    Ok(nodes)
}

impl Node {
    /// Starts a process, which has no keys.
    pub(crate) fn start(&mut self) -> anyhow::Result<()> {
        let Self {
            name,
            client,
            gateway,
            page,
            cluster,
            seeds,
            ..
        } = &*self;
        // With a name of its own, the cluster does not admit the nodes that a killed demo has left
        // behind.
        let flags = format!(
            "--node-name {name} --bind 127.0.0.1 --port {} --gateway-port {} --cluster-port {} --metrics-port {} \
             --cluster-name demo-{} --cluster-seeds {seeds} --cluster-bootstrap-expect {NODES} \
             --maxmemory {MAXMEMORY} --threads 1 --loglevel error",
            client.number,
            gateway.number,
            cluster.number,
            page.number,
            process::id()
        );
        let mut command = Command::new(env::current_exe().context("cannot find this program")?);
        // The user's settings for other servers, such as a `dir`, would not suit three nodes.
        for (variable, _) in env::vars_os() {
            if variable.to_string_lossy().starts_with(PREFIX) {
                command.env_remove(variable);
            }
        }
        let process = command.args(flags.split(' ')).stdin(Stdio::null()).spawn();
        self.process = Some(process.with_context(|| format!("cannot start {name}"))?);
        self.started_ms = Clock::system().wall_ms();
        Ok(())
    }

    /// The id of its process; `None` while it is down.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// Whether the process has ended since the last call. Fails if it has ended with an error,
    /// which a new one would repeat.
    pub(crate) fn has_just_ended(&mut self) -> anyhow::Result<bool> {
        let Some(process) = &mut self.process else {
            return Ok(false);
        };
        let Some(status) = process.try_wait().context("cannot watch a node")? else {
            return Ok(false);
        };
        self.process = None;
        if let Some(code @ 1..) = status.code() {
            bail!("{} has failed with the exit code {code}", self.name);
        }
        Ok(true)
    }

    /// Ends the process at once, as `kill -9` does.
    pub(crate) fn kill(&mut self) {
        if let Some(process) = &mut self.process {
            // Both fail only if the process has ended already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}
