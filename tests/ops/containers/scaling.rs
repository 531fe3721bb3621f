//! The number of nodes changes while clients work, without any error for them.

use super::nodes::{addresses, ask, form_one_cluster};
use crate::clients::callers::python;
use crate::clients::load::Load;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Instant;
use support::docker::{Project, with_engine};
use support::frame::Frame;
use support::paths::in_repository;
use support::tool;

/// Number of keys that the client writes, one for each slot.
const KEYS: i64 = 16_384;
/// Largest share of a node, relative to an even distribution.
const UNEVEN_MAX: f64 = 1.01;

/// The number of slots of each host, according to CLUSTER SLOTS of one node.
fn shares(address: SocketAddr) -> HashMap<String, i64> {
    let mut shares = HashMap::new();
    let Some(Frame::Array(ranges)) = ask(address, &["CLUSTER", "SLOTS"]) else {
        return shares;
    };
    for range in &ranges {
        let [start, end, owner] = range.items() else {
            panic!("{range}")
        };
        *shares.entry(owner.items()[0].text()).or_default() += end.integer() - start.integer() + 1;
    }
    shares
}

/// Changes the number of nodes and waits until the slots are evenly distributed. Prints the time.
fn scale(project: &Project<'_>, nodes: usize) {
    let began = Instant::now();
    project.scale(nodes);
    let compose = began.elapsed();
    let addresses = addresses(project);
    assert_eq!(addresses.len(), nodes, "{addresses:?}");
    project.wait(&format!("{nodes} nodes form one cluster"), || {
        form_one_cluster(&addresses)
    });
    let ideal = KEYS as f64 / nodes as f64;
    let mut most = 0.0;
    // New nodes get their share after `cluster-join-delay`.
    project.wait("the slots are evenly distributed", || {
        let shares = shares(addresses[0]);
        most = shares.values().copied().max().unwrap_or_default() as f64;
        shares.len() == nodes && most <= ideal * UNEVEN_MAX
    });
    println!(
        "measured: {nodes} nodes after {:.1?}, of which compose took {compose:.1?}",
        began.elapsed()
    );
    println!(
        "measured: the fullest of {nodes} has {:.4} of its share",
        most / ideal
    );
}

#[test]
#[ignore = "nightly: slow, and only one test at a time can use Docker"]
fn clients_see_no_error_during_scaling() {
    let python = python();
    if !tool::is_installed(&python, &["-c", "import redis"]) {
        return;
    }
    with_engine(|engine| {
        let project = Project::new(engine, "docker/compose.yml", &[]);
        scale(&project, 5);
        let mut command = Command::new(&python);
        command
            .arg(in_repository("tests/ops/containers/load.py"))
            .arg(addresses(&project)[0].to_string());
        let mut load = Load::start("measured: the client", &mut command);
        load.wait_for("filled");
        scale(&project, 8);
        scale(&project, 5);
        load.finish();
        let keys =
            |address: SocketAddr| ask(address, &["DBSIZE"]).map_or(0, |reply| reply.integer());
        assert_eq!(addresses(&project).into_iter().map(keys).sum::<i64>(), KEYS);
    });
}
