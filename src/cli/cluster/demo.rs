//! `larder cluster demo`: three nodes on this machine, each in a process of its own, so that a user can kill one.

use std::env;
use std::net::{Ipv4Addr, TcpListener};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::Receiver;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, value_parser};

use super::POLL_INTERVAL;
use super::collect::ClusterReport;
use crate::base::clock::Clock;
use crate::cli::args::STEP_SECONDS;
use crate::cli::signals;
use crate::client::endpoint::{Endpoint, ServerTarget};
use crate::config::environment::PREFIX;

const NODES: usize = 3;
/// `maxmemory` of each node. The default would promise the machine's memory three times.
const MAXMEMORY: &str = "256mb";
/// The search for each kind of port begins here.
const FIRST_CLIENT_PORT: u16 = 7001;
const FIRST_CLUSTER_PORT: u16 = 17_001;
const FIRST_PAGE_PORT: u16 = 9121;
/// Ports that one search tries.
const PORTS_TRIED_MAX: u16 = 500;
/// Longest wait for the cluster to form. It usually takes a second.
const FORMATION_MAX_SECONDS: u64 = 60;

/// The arguments of `larder cluster demo`. The comments on fields are the help texts.
#[derive(Debug, Args)]
pub struct DemoArgs {
    /// Port of the first node's gateway, for any client; the other ports are the first free ones from 7001
    #[arg(short, long, value_name = "port", default_value_t = 7000, value_parser = value_parser!(u16).range(1..))]
    port: u16,
}

/// Prints text for the user.
type Printer<'a> = &'a dyn Fn(&str) -> anyhow::Result<()>;

/// The ports of one node.
#[derive(Clone, Copy, Default)]
struct Ports {
    client: u16,
    gateway: u16,
    cluster: u16,
    page: u16,
}

/// A node. Dropping it kills its process, because its keys are of no value.
struct Node {
    name: String,
    ports: Ports,
    process: Child,
}

impl Drop for Node {
    fn drop(&mut self) {
        // Both fail only if the process has ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Runs the nodes until a signal arrives. The error is one line for the user.
pub fn run(args: &DemoArgs, print: Printer<'_>) -> anyhow::Result<()> {
    let stop = signals::watch().context("cannot install signal handlers")?;
    let plan = choose_ports(args.port)?;
    print(&format!("Starting {NODES} nodes with {MAXMEMORY} of memory each ...\n"))?;
    let mut nodes = Vec::new();
    for (number, ports) in (1..).zip(&plan) {
        nodes.push(start(format!("node-{number}"), *ports, &plan)?);
    }
    if !wait_until_formed(&mut nodes, &stop)? {
        return Ok(());
    }
    print(&introduction(&nodes))?;
    while stop.recv_timeout(POLL_INTERVAL).is_err() {
        let ended: Vec<Node> = nodes.extract_if(.., |node| node.has_ended()).collect();
        // Ctrl-C reaches the nodes, too.
        if !ended.is_empty() && stop.recv_timeout(POLL_INTERVAL).is_ok() {
            break;
        }
        for node in ended {
            print(&format!("{} has ended.\n", node.name))?;
        }
        if nodes.is_empty() {
            bail!("all nodes have ended");
        }
    }
    drop(nodes);
    print("The nodes have stopped.\n")
}

impl Node {
    fn has_ended(&mut self) -> bool {
        !matches!(self.process.try_wait(), Ok(None))
    }
}

fn choose_ports(first_gateway: u16) -> anyhow::Result<[Ports; NODES]> {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let first = bind(first_gateway);
    // The listeners stay open until all ports are chosen, so that none is chosen twice.
    let mut held = vec![
        first.with_context(|| format!("cannot use port {first_gateway}; choose another one with --port"))?,
    ];
    let mut free_from = |first: u16| {
        let found = (first..first + PORTS_TRIED_MAX).find_map(|port| Some((port, bind(port).ok()?)));
        let (port, listener) = found.with_context(|| format!("no port from {first} on is free"))?;
        held.push(listener);
        anyhow::Ok(port)
    };
    let mut plan = [Ports::default(); NODES];
    for ports in &mut plan {
        ports.client = free_from(FIRST_CLIENT_PORT)?;
        ports.cluster = free_from(FIRST_CLUSTER_PORT)?;
        ports.page = free_from(FIRST_PAGE_PORT)?;
    }
    plan[0].gateway = first_gateway;
    for ports in &mut plan[1..] {
        ports.gateway = free_from(FIRST_CLIENT_PORT)?;
    }
    Ok(plan)
}

fn start(name: String, ports: Ports, plan: &[Ports]) -> anyhow::Result<Node> {
    let Ports { client, gateway, cluster, page } = ports;
    let seeds: Vec<String> = plan.iter().map(|other| format!("127.0.0.1:{}", other.cluster)).collect();
    let flags = format!(
        "--node-name {name} --bind 127.0.0.1 --port {client} --gateway-port {gateway} --cluster-port {cluster} \
         --metrics-port {page} --cluster-seeds {} --cluster-bootstrap-expect {NODES} --maxmemory {MAXMEMORY} \
         --threads 1 --loglevel error",
        seeds.join(",")
    );
    let mut command = Command::new(env::current_exe().context("cannot find this program")?);
    // The user's settings for other servers, such as a `dir`, would not suit three nodes.
    for (variable, _) in env::vars_os().filter(|(variable, _)| variable.to_string_lossy().starts_with(PREFIX))
    {
        command.env_remove(variable);
    }
    let process = command.args(flags.split(' ')).stdin(Stdio::null()).spawn();
    Ok(Node { process: process.with_context(|| format!("cannot start {name}"))?, name, ports })
}

/// Waits until the nodes serve all slots. Returns false if a signal arrives first.
fn wait_until_formed(nodes: &mut [Node], stop: &Receiver<()>) -> anyhow::Result<bool> {
    let target = ServerTarget {
        endpoint: Endpoint::Tcp(Ipv4Addr::LOCALHOST.to_string(), nodes[0].ports.client),
        user: String::new(),
        password: String::new(),
        timeout: Duration::from_secs(STEP_SECONDS),
    };
    let clock = Clock::system();
    while stop.recv_timeout(POLL_INTERVAL).is_err() {
        if nodes.iter_mut().any(Node::has_ended) {
            bail!("a node has ended at its start");
        }
        let problem = match ClusterReport::collect(&target) {
            Ok(report) => report.first_problem(NODES),
            Err(error) => Some(format!("{error:#}")),
        };
        let Some(problem) = problem else { return Ok(true) };
        if clock.mono_ns() > FORMATION_MAX_SECONDS * 1_000_000_000 {
            bail!("the cluster has not formed within {FORMATION_MAX_SECONDS} s: {problem}");
        }
    }
    Ok(false)
}

/// The table of the nodes, and what to try.
fn introduction(nodes: &[Node]) -> String {
    let mut text = String::from("\nnode    any client  cluster clients  page\n");
    for node in nodes {
        let Ports { client, gateway, page, .. } = node.ports;
        text += &format!("{}  port {gateway:<5}  port {client:<10}  http://127.0.0.1:{page}/\n", node.name);
    }
    let port = nodes[0].ports.gateway;
    let last = &nodes[NODES - 1];
    let ideas = [
        (format!("larder cli -p {port} SET greeting hello"), "store a key".to_owned()),
        (format!("larder cluster status -p {port}"), "see the nodes and their slots".to_owned()),
        (format!("larder top -p {port}"), "watch them at work".to_owned()),
        (
            format!("kill -9 {}", last.process.id()),
            format!("crash {}; replicas take over its keys", last.name),
        ),
    ];
    text += "\nThe cluster is ready. Try these in another terminal:\n\n";
    for (command, effect) in ideas {
        text += &format!("  {command:<39}  # {effect}\n");
    }
    text + "\nCtrl-C stops the nodes. Their keys are in memory only.\n"
}
