//! `larder cluster demo`: three nodes on this machine, each in a process of its own, with traffic,
//! a crash and the healing.
//!
//! - `nodes`: the ports and the processes
//! - `traffic`, `records`: the requests and the values of a made-up application
//! - `story`: the lines that say what happens

mod nodes;
mod records;
mod story;
mod traffic;

use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, value_parser};

use super::wait::{POLL_INTERVAL, Round};
use crate::cluster::demo::nodes::{MAXMEMORY, NODES, Node};
use crate::cluster::demo::story::Story;
use crate::cluster::demo::traffic::Outcomes;
use crate::output::say;
use crate::signals;
use crate::watch::events::timed_line;
use crate::watch::fetch;
use larder_base::clock::Clock;
use larder_base::lock::Mutex;

/// Longest wait for the cluster to form. It usually takes a second.
const FORMATION_MAX_SECONDS: u64 = 60;
/// The time for which a node stays down. It is long enough to see the failover on the page.
const DOWN_SECONDS: u64 = 10;
/// The pause between two looks at the nodes.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// The arguments of `larder cluster demo`. The comments on fields are the help texts.
#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Port of the first node's gateway, for any client; the other ports are the first free ones
    /// from 7001
    #[arg(short, long, value_name = "port", default_value_t = 7000, value_parser = value_parser!(u16).range(1..))]
    port: u16,
    /// Send no requests, so that the cluster has only your keys
    #[arg(long)]
    no_traffic: bool,
    /// Kill the last node after this time, unless a node has ended before; 0 for never
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    crash_after: u64,
}

/// Runs the nodes until a signal arrives. The error is one line for the user.
pub(crate) fn run(args: &DemoArgs) -> anyhow::Result<()> {
    let stop = signals::watch().context("cannot install signal handlers")?;
    let mut nodes = nodes::plan(args.port)?;
    say(&format!(
        "Starting {NODES} nodes with {MAXMEMORY} of memory each ...\n"
    ))?;
    for node in &mut nodes {
        node.start()?;
    }
    if !wait_until_formed(&mut nodes, &stop)? {
        return Ok(());
    }
    let outcomes = Arc::default();
    if !args.no_traffic {
        let gateways = nodes.iter().map(|node| node.gateway.target()).collect();
        traffic::start(gateways, Arc::clone(&outcomes)).context("cannot start the traffic")?;
    }
    say(&introduction(&nodes, args))?;
    supervise(&mut nodes, args, &outcomes, &stop)?;
    drop(nodes);
    say("The nodes have stopped.\n")
}

/// Waits until the nodes serve all slots. Returns false if a signal arrives first.
fn wait_until_formed(nodes: &mut [Node], stop: &Receiver<()>) -> anyhow::Result<bool> {
    let target = nodes[0].client.target();
    let clock = Clock::system();
    while stop.recv_timeout(POLL_INTERVAL).is_err() {
        for node in nodes.iter_mut() {
            if node.has_just_ended()? {
                bail!("{} has ended at its start", node.name);
            }
        }
        let problem = match Round::ask(&target) {
            Ok(round) => round.first_problem(NODES),
            Err(error) => Some(format!("{error:#}")),
        };
        let Some(problem) = problem else {
            return Ok(true);
        };
        if clock.mono_ns() > FORMATION_MAX_SECONDS * 1_000_000_000 {
            bail!("the cluster has not formed within {FORMATION_MAX_SECONDS} s: {problem}");
        }
    }
    Ok(false)
}

/// Until a signal arrives: crashes a node once, starts each node that has ended again, and says
/// what happens.
fn supervise(
    nodes: &mut [Node],
    args: &DemoArgs,
    outcomes: &Mutex<Outcomes>,
    stop: &Receiver<()>,
) -> anyhow::Result<()> {
    let clock = Clock::system();
    let tell = |text: String| say(&timed_line(clock.wall_ms(), false, &text));
    let mut story = Story::new(clock.wall_ms());
    let mut crash_second = Some(args.crash_after).filter(|second| *second > 0);
    let mut restart_seconds = [None; NODES];
    let mut since_crash = Outcomes::default();

    while stop.recv_timeout(WATCH_INTERVAL).is_err() {
        // `since_crash` is reset below if all nodes run. Collecting before that check ensures that
        // the reset loses no request that was made after a crash.
        since_crash.add(std::mem::take(&mut outcomes.lock()));
        let now_second = clock.mono_ns() / 1_000_000_000;
        if crash_second.is_some_and(|second| second <= now_second) {
            let last = &mut nodes[NODES - 1];
            tell(format!("the demo kills {}", last.name))?;
            last.kill();
        }

        for (node, restart_second) in nodes.iter_mut().zip(&mut restart_seconds) {
            if node.has_just_ended()? {
                // Ctrl-C reaches the nodes, too, so a node may end just before the demo gets the
                // signal. That is no crash.
                if stop.recv_timeout(POLL_INTERVAL).is_ok() {
                    return Ok(());
                }

                // A second crash before the healing could lose the quorum.
                crash_second = None;
                *restart_second = Some(now_second + DOWN_SECONDS);
                tell(format!(
                    "{} has ended; the demo starts it again in {DOWN_SECONDS} s",
                    node.name
                ))?;
            }

            if restart_second.is_some_and(|second| second <= now_second) {
                *restart_second = None;
                if !args.no_traffic {
                    tell(story::cost_of_crash(since_crash))?;
                }
                node.start()?;
                tell(format!(
                    "{} starts without keys; `{}` crashes it again",
                    node.name,
                    kill_command(node)
                ))?;
            }
        }

        if restart_seconds.iter().all(Option::is_none) {
            since_crash = Outcomes::default();
        }

        // A node that has just started knows little of the cluster. If the oldest one does not
        // answer, the next round asks again.
        let running = nodes.iter().filter(|node| node.pid().is_some());
        if let Some(oldest) = running.min_by_key(|node| node.started_ms)
            && let Ok(overview) = fetch(&oldest.client.target())
        {
            say(&story.news(overview))?;
        }
    }
    Ok(())
}

/// The command that crashes a running node.
fn kill_command(node: &Node) -> String {
    node.pid()
        .map(|pid| format!("kill -9 {pid}"))
        .unwrap_or_default()
}

/// The table of the nodes, what to try, and what the demo will do.
fn introduction(nodes: &[Node], args: &DemoArgs) -> String {
    let mut text = String::from("\nnode    any client  cluster clients  page\n");
    for Node {
        name,
        client,
        gateway,
        page,
        ..
    } in nodes
    {
        text += &format!(
            "{name}  port {:<5}  port {:<10}  http://127.0.0.1:{}/\n",
            gateway.number, client.number, page.number
        );
    }

    let port = args.port;
    let last = &nodes[NODES - 1];
    let ideas = [
        (
            format!("larder cli -p {port} SET greeting hello"),
            "store a key".to_owned(),
        ),
        (
            format!("larder cluster status -p {port}"),
            "see the nodes and their slots".to_owned(),
        ),
        (
            kill_command(last),
            format!("crash {} now; replicas take over its keys", last.name),
        ),
    ];
    text +=
        "\nThe cluster is ready. Open the page of node-1, or try these in another terminal:\n\n";
    for (command, effect) in ideas {
        text += &format!("  {command:<39}  # {effect}\n");
    }

    text += &format!(
        "\nredis://127.0.0.1:{port}/1 behaves like one Redis. Use it for queues, rate limiters, and when in doubt.\n\
         redis://127.0.0.1:{port}/0 spreads a plain cache over all nodes.\n"
    );
    if !args.no_traffic {
        text += "A made-up shop caches more pages, products and users than would fit without compression.\n";
    }
    if args.crash_after > 0 {
        text += &format!(
            "In {} s, the demo crashes {}, unless you are faster.\n",
            args.crash_after, last.name
        );
    }

    text + "Ctrl-C stops the nodes. Their keys are in memory only. Times are in UTC.\n\n"
}
