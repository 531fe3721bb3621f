//! Long pipelines and large values through the gateway of a full cache.

use std::net::SocketAddr;

use support::client::Client;
use support::cluster::Cluster;
use support::compression::NEVER;
use support::full_cache::{
    assert_promised_peak, fill, read_and_write_large_values, read_in_one_pipeline,
};

/// Returns three full nodes, and the gateway of the first.
fn start_full(maxmemory: &str) -> (Cluster, SocketAddr) {
    let cluster = Cluster::start(
        3,
        &[
            &["--maxmemory", maxmemory, "--gateway-port", "6380"],
            &NEVER[..],
        ]
        .concat(),
    );
    cluster.wait_ok();
    let gateway = SocketAddr::new(cluster.address(0).ip(), 6380);
    fill(
        &mut Client::connect(gateway).expect("a connection"),
        &mut cluster.connect(0),
    );
    (cluster, gateway)
}

#[test]
#[ignore = "nightly"]
fn a_long_pipeline_of_reads_gets_all_replies_within_the_bound() {
    let (cluster, gateway) = start_full("166mb");
    read_in_one_pipeline(
        &mut Client::connect(gateway).expect("a connection"),
        200_000,
    );
    for node in cluster.running() {
        assert_promised_peak(&mut cluster.connect(node));
    }
}

#[test]
#[ignore = "nightly"]
fn many_readers_and_writers_of_large_values_are_served() {
    let (cluster, gateway) = start_full("512mb");
    // At least one of two gateways must fetch the value from another node.
    for node in [0, 1] {
        read_and_write_large_values(SocketAddr::new(cluster.address(node).ip(), gateway.port()));
    }
}
