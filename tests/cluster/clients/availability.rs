//! Java, Go and Valkey clients stay served while one node joins, one drains and one is killed.
//!
//! Three programs run eight clients at once, each with its defaults, except for GLIDE's request
//! timeout. First they use a single node, and the cluster's gateway. Then they use the cluster, in
//! these phases:
//! 1. Each client writes 10,000 keys. The program prints `filled`.
//! 2. The clients read and write them while a node joins and another drains. No call may fail, and
//!    in the nightly run none may take longer than 3 s. After a line on standard input the program
//!    prints `served`.
//! 3. A node is killed. Calls may fail until standard input ends, as the cluster is well again
//!    then. Within 30 s of that, each client must write and read 200 keys on all nodes without an
//!    error. The program prints `: ok`.
//!
//! `.ci/run nightly` builds the programs; without `CI=true` the test is skipped if one is missing.

use std::env;
use std::net::SocketAddr;
use std::process::Command;

use crate::clients::callers::python;
use crate::clients::load::Load;
use support::cluster::{Cluster, LINGER, SHORT_TIMEOUT};
use support::paths::in_repository;
use support::server::Server;
use support::tool;

const GATEWAY_PORT: u16 = 6380;
/// The delay by default. Redisson reads the slot table every five seconds.
const JOIN_DELAY_S: &str = "6";

/// The programs with their names. `None` if one of them cannot run.
pub fn programs() -> Option<[(&'static str, Command); 3]> {
    let sources = in_repository("tests/cluster/clients");
    let built = env::var("LARDER_TEST_CLIENTS")
        .unwrap_or_else(|_| in_repository("target/clients").display().to_string());
    let [jars, go] = ["java", "go"].map(|name| format!("{built}/{name}"));
    let are_installed = tool::is_installed("javac", &["--version"])
        && tool::is_installed("ls", &[&jars, &go])
        && tool::is_installed(&python(), &["-c", "import glide"]);
    let mut java = Command::new("java");
    // Java's second compiler would take most of the processor time of so short a run.
    java.args(["-XX:TieredStopAtLevel=1", "-cp", &format!("{jars}/*")])
        .arg(sources.join("java/Clients.java"));
    let mut glide = Command::new(python());
    glide.arg(sources.join("valkey_glide.py"));
    are_installed.then(|| {
        [
            ("Java", java),
            ("Go", Command::new(go)),
            ("Valkey GLIDE", glide),
        ]
    })
}

#[test]
#[ignore = "nightly"]
fn clients_stay_served() {
    let Some(mut programs) = programs() else {
        return;
    };
    let server = Server::start(&[]);
    let single = format!("127.0.0.1:{}", server.port());
    let flags = [
        "--gateway-port",
        &GATEWAY_PORT.to_string(),
        "--cluster-join-delay",
        JOIN_DELAY_S,
    ];
    let mut cluster = Cluster::start(3, &[SHORT_TIMEOUT, LINGER, &flags].concat());
    cluster.wait_ok();
    let address = cluster.address(0);
    let gateway = SocketAddr::new(address.ip(), GATEWAY_PORT).to_string();
    let start = |(name, program): &mut (&str, Command)| {
        Load::start(
            name,
            program.args([&address.to_string(), &single, &gateway]),
        )
    };
    let mut loads: Vec<Load> = programs.iter_mut().map(start).collect();
    for load in &mut loads {
        load.wait_for("filled");
    }

    let joined = cluster.join();
    cluster.wait("the new node has its share", || {
        cluster
            .info(joined, "cluster_slots_owned")
            .parse()
            .is_ok_and(|slots: usize| slots > 16_384 / 5)
    });
    cluster.wait_ok();
    assert_eq!(cluster.stop(1), Some(0), "{}", cluster.output());
    cluster.wait_ok();
    for load in &mut loads {
        load.end_phase();
    }
    for load in &mut loads {
        load.wait_for("served");
    }

    cluster.kill(2);
    cluster.wait_ok();
    for load in loads {
        load.finish();
    }
}
