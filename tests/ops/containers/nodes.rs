//! Queries to nodes in containers. Each has a short timeout, so that a suspended or isolated node
//! does not delay the others.

use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;
use support::client::encode;
use support::docker::{Container, Project};
use support::frame::Frame;

/// Longest wait for one reply.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);

/// Sends one command on a new connection. `None` if the node does not answer in time.
pub fn ask(address: SocketAddr, words: &[&str]) -> Option<Frame> {
    let mut stream = TcpStream::connect_timeout(&address, ANSWER_LIMIT).ok()?;
    stream.set_read_timeout(Some(ANSWER_LIMIT)).ok()?;
    stream.write_all(&encode(words)).ok()?;
    Frame::read(&mut BufReader::new(stream), &mut Vec::new()).ok()
}

/// A field of CLUSTER INFO; empty if the node does not answer.
pub fn info(address: SocketAddr, field: &str) -> String {
    let Some(reply @ (Frame::Bulk(_) | Frame::Verbatim(..))) = ask(address, &["CLUSTER", "INFO"])
    else {
        return String::new();
    };
    let text = reply.text();
    let found = text
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    found.unwrap_or_default().to_owned()
}

/// The client addresses of a project's running nodes.
#[track_caller]
pub fn addresses(project: &Project<'_>) -> Vec<SocketAddr> {
    let running = |one: &Container| (one.status == "running").then(|| one.address()).flatten();
    project.containers().iter().filter_map(running).collect()
}

/// Whether exactly these nodes form one healthy cluster, with the same slots everywhere and a
/// completed rebalance. Other members must be absent.
pub fn form_one_cluster(addresses: &[SocketAddr]) -> bool {
    let present = |address: SocketAddr| match ask(address, &["CLUSTER", "NODES"]) {
        Some(nodes @ Frame::Bulk(_)) => nodes
            .text()
            .lines()
            .filter(|line| !line.contains(",fail "))
            .count(),
        _ => 0,
    };
    let pending = [
        "cluster_placement_pending",
        "cluster_slots_fail",
        "cluster_slots_misplaced",
        "cluster_slots_under_replicated",
    ];
    let well = |address: &SocketAddr| {
        info(*address, "cluster_state") == "ok"
            && present(*address) == addresses.len()
            && pending.iter().all(|field| info(*address, field) == "0")
    };
    let map =
        |address: &SocketAddr| ask(*address, &["CLUSTER", "SLOTS"]).map(|slots| format!("{slots}"));
    let Some(first) = addresses.first() else {
        return false;
    };
    addresses.iter().all(well)
        && map(first).is_some_and(|first| {
            addresses
                .iter()
                .all(|other| map(other).as_ref() == Some(&first))
        })
}
