//! Gateways and replicas copy large values within the bound on memory.

use std::net::SocketAddr;

use support::cluster::Cluster;
use support::compression::NEVER;
use support::limits::copies::{FLAGS, check_pipelines};

use crate::e2e::security::limits::GATEWAY_PORT;

fn start_cluster() -> (Cluster, SocketAddr) {
    let port = GATEWAY_PORT.to_string();
    let cluster = Cluster::start(
        3,
        &[&FLAGS[..], &NEVER[..], &["--gateway-port", &port]].concat(),
    );
    cluster.wait_ok();
    let gateway = SocketAddr::new(cluster.address(0).ip(), GATEWAY_PORT);
    (cluster, gateway)
}

#[test]
#[ignore = "nightly"]
fn copies_are_bounded_at_a_gateway_and_its_replicas() {
    let (cluster, gateway) = start_cluster();
    check_pipelines(gateway, &[0, 1, 2].map(|node| cluster.pid(node)));
}
