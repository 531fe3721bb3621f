//! Long pipelines and large values through the gateway of a full cache.

use std::net::SocketAddr;

use support::client::{Client, encode};
use support::cluster::Cluster;
use support::compression::NEVER;
use support::documents::count;
use support::full_cache::{
    DRAINS, assert_promised_peak, drain_large_list, fill, read_and_write_large_values,
    read_in_one_pipeline, receive_one_large_message,
};
use support::limits::MEGABYTE;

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
    // At least one of two gateways must fetch the value from another node. It then holds a copy for
    // each reader, and has room for the margin and half of its own keys.
    for node in [0, 1] {
        let address = SocketAddr::new(cluster.address(node).ip(), gateway.port());
        read_and_write_large_values(address, 16);
    }
}

#[test]
#[ignore = "nightly"]
fn what_one_gateway_accepts_each_can_read_and_drain() {
    let (cluster, _) = start_full("166mb");
    let mut clients = [0, 1, 2].map(|node| super::connect(&cluster, node));
    let value = "x".repeat(40 * MEGABYTE);
    assert_eq!(clients[0].cmd(&["SET", "large", &value]).text(), "OK");
    for client in &mut clients {
        assert_eq!(client.line("GET large").text().len(), value.len());
    }
    clients[0].check("DEL large", "1");

    for client in &mut clients {
        for requests in DRAINS {
            drain_large_list(client, requests);
        }
    }

    let too_long = "x".repeat(42 * MEGABYTE);
    let reply = clients[0].cmd(&["SET", "large", &too_long]).to_string();
    assert!(reply.starts_with("-OOM the request"), "{reply}");
}

#[test]
#[ignore = "nightly"]
fn a_crowd_of_requests_displaces_half_of_the_keys_that_its_node_owns() {
    let (cluster, gateway) = start_full("64mb");
    let mut observer = cluster.connect(0);
    let keys = observer.line("DBSIZE").integer();

    let request = encode(&["SET", "key", &"x".repeat(MEGABYTE)]);
    let _crowd = [(); 60].map(|()| {
        let mut client = Client::connect(gateway).expect("a connection");
        // The server may close the connection before the end.
        let _ = client.try_send_raw(&request[..request.len() - 10]);
        client
    });
    cluster.wait("clients are disconnected", || {
        count(&mut observer, "evicted_clients") > 0
    });

    let kept = observer.line("DBSIZE").integer();
    assert!(kept > keys / 3, "{kept} of {keys} keys are left");
}

#[test]
#[ignore = "nightly"]
fn a_message_from_another_node_counts_once_at_a_gateway() {
    let (cluster, gateway) = start_full("64mb");
    let mut publisher = cluster.connect(1);
    receive_one_large_message(
        gateway,
        "SUBSCRIBE news",
        &mut publisher,
        &["PUBLISH", "news"],
    );
    assert_eq!(count(&mut cluster.connect(0), "evicted_clients"), 0);
}
