//! A string keeps its stale window, its cost and its tags while a cluster changes.

use std::net::SocketAddr;

use support::attributes::{arrive_by, check, samples};
use support::client::Client;
use support::cluster::Cluster;

const GATEWAY_PORT: u16 = 6380;

#[test]
fn attributes_stay_while_a_cluster_changes() {
    // With this many keys, each node has some of each form.
    let samples = samples(12);
    let mut cluster = Cluster::start(
        3,
        &[
            "--dir",
            "{dir}",
            "--gateway-port",
            &GATEWAY_PORT.to_string(),
        ],
    );
    cluster.wait_ok();
    let gateway = SocketAddr::new(cluster.address(0).ip(), GATEWAY_PORT);
    arrive_by(
        &mut Client::connect(gateway).expect("the gateway listens"),
        &samples,
        "RENAME",
    );
    let check_cluster = |cluster: &Cluster, step| {
        cluster.wait_ok();
        let mut client = cluster.client();
        check(&samples, step, |words| client.cmd(words));
    };
    assert_eq!(cluster.stop(1), Some(0));
    check_cluster(&cluster, "replicas have taken over");
    cluster.run(1, 3);
    check_cluster(&cluster, "a resync");
    cluster.join();
    check_cluster(&cluster, "a migration");
}
