//! The bound on resident memory holds at gateways, owners and replicas.

use std::net::SocketAddr;
use std::thread;

use support::client::Client;
use support::cluster::Cluster;
use support::documents::noise;
use support::limits::entrances::{
    Entrance, GATEWAY_PEAK_MAX_BYTES, MAXMEMORY, PEAK_MAX_BYTES, check_ways,
};
use support::limits::ways::{Form, HELD, KINDS, Keys, MERGED, VARIANTS, Way};
use support::limits::{MEGABYTE, peak_bytes};

pub const GATEWAY_PORT: u16 = 6380;

/// A hash tag of a slot that the first node owns.
fn tag(cluster: &Cluster) -> String {
    let mut client = cluster.connect(0);
    let mut tags = (0..).map(|number| format!("t{number}"));
    tags.find(|tag| !client.cmd(&["EXISTS", tag]).is_error())
        .expect("both nodes have slots")
}

fn start_cluster(replicas: &str) -> Cluster {
    let port = GATEWAY_PORT.to_string();
    let flags = [
        "--maxmemory",
        MAXMEMORY,
        "--gateway-port",
        &port,
        "--cluster-replicas",
        replicas,
    ];
    // With one worker, the quiet client shares its links with the hostile ones.
    let cluster = Cluster::start(2, &[&flags[..], &["--threads", "1"]].concat());
    cluster.wait_ok();
    cluster
}

fn check_cluster(replicas: &str, ways: &[Way], entrances: fn(&Cluster) -> Vec<Entrance>) {
    let cluster = start_cluster(replicas);
    check_ways(
        ways,
        &entrances(&cluster),
        &[cluster.pid(0), cluster.pid(1)],
    );
}

fn gateway(name: &'static str, cluster: &Cluster, node: usize) -> Entrance {
    let address = SocketAddr::new(cluster.address(node).ip(), GATEWAY_PORT);
    Entrance {
        name,
        address,
        database: 0,
        tag: tag(cluster),
        spans_slots: true,
        peak_max_bytes: GATEWAY_PEAK_MAX_BYTES,
    }
}

fn hash_slot_entrances(cluster: &Cluster) -> Vec<Entrance> {
    vec![
        Entrance {
            address: cluster.address(0),
            spans_slots: false,
            peak_max_bytes: PEAK_MAX_BYTES,
            ..gateway("cluster port", cluster, 0)
        },
        gateway("gateway, local keys", cluster, 0),
        gateway("gateway, remote keys", cluster, 1),
    ]
}

/// One of the two nodes owns the database.
fn database_entrances(cluster: &Cluster) -> Vec<Entrance> {
    vec![
        Entrance {
            database: 1,
            ..gateway("first gateway, database 1", cluster, 0)
        },
        Entrance {
            database: 1,
            ..gateway("second gateway, database 1", cluster, 1)
        },
    ]
}

#[test]
#[ignore = "nightly"]
fn each_kind_is_bounded_in_the_hash_slots_of_a_cluster() {
    check_cluster("0", KINDS, hash_slot_entrances);
}

#[test]
#[ignore = "nightly"]
fn each_kind_is_bounded_in_a_database_of_a_cluster() {
    check_cluster("0", KINDS, database_entrances);
}

#[test]
#[ignore = "nightly"]
fn the_replies_that_a_gateway_merges_are_bounded() {
    check_cluster("0", MERGED, hash_slot_entrances);
}

#[test]
#[ignore = "nightly"]
fn the_requests_that_a_failover_holds_are_bounded() {
    let mut cluster = Cluster::start(
        3,
        &[
            "--maxmemory",
            MAXMEMORY,
            "--gateway-port",
            &GATEWAY_PORT.to_string(),
            "--threads",
            "1",
            "--cluster-node-timeout",
            "4000",
        ],
    );
    cluster.wait_ok();
    let entrance = gateway("held requests", &cluster, 1);
    let keys = Keys {
        in_slot: format!("{{{}}}", entrance.tag),
        anywhere: "any:".to_owned(),
    };
    cluster.fill((0..30_000).map(|number| (format!("fill:{number}"), noise(number, 2000))));
    cluster.wait_ok();
    let clients: Vec<Client> = (0..HELD.connections).map(|_| entrance.connect()).collect();
    let requests = keys.requests(&HELD, Form::Direct, 0);
    cluster.kill(0);
    thread::scope(|scope| {
        for mut client in clients {
            let requests = &requests;
            let cluster = &cluster;
            scope.spawn(move || {
                client.send_raw(requests);
                for _ in 0..HELD.repeats {
                    let reply = client.try_receive().map(|reply| reply.to_string());
                    assert!(
                        matches!(reply.as_deref(), Ok("OK")),
                        "{reply:?}\n{}",
                        cluster.output()
                    );
                }
            });
        }
    });
    for node in [1, 2] {
        let bytes = peak_bytes(cluster.pid(node));
        assert!(
            bytes <= PEAK_MAX_BYTES,
            "node {node} has a peak of {} MB",
            bytes / MEGABYTE
        );
    }
}

#[test]
#[ignore = "nightly: takes minutes"]
fn each_variant_is_bounded_in_a_cluster() {
    check_cluster("0", VARIANTS, hash_slot_entrances);
    check_cluster("0", VARIANTS, database_entrances);
}

#[test]
#[ignore = "nightly: each write is also sent to a replica"]
fn each_kind_is_bounded_with_replicas() {
    check_cluster("1", KINDS, hash_slot_entrances);
    check_cluster("1", KINDS, database_entrances);
}
