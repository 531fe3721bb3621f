//! Many clients change the agreed settings of a cluster at once.

use std::time::{Duration, Instant};

use support::client::Client;
use support::cluster::Cluster;
use support::nightly::assert_at_least;

/// Far more than the queue for an operator's requests holds.
const CLIENTS: usize = 100;

fn load_library(client: &mut Client, number: usize) {
    let source = format!(
        "#!lua name=l{number}\nredis.register_function('f{number}', function() return 1 end)"
    );
    client.send(&["FUNCTION", "LOAD", &source]);
}

fn shop_clients(cluster: &Cluster, node: usize) -> Vec<Client> {
    cluster.connect(node).check(
        "ACL SETUSER shop on >secret ~cart:* +@all -@dangerous",
        "OK",
    );
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let mut client = cluster.connect(node);
        client.check("AUTH shop secret", "OK");
        clients.push(client);
    }
    clients
}

#[test]
#[ignore = "nightly"]
fn a_burst_of_changes_is_applied_and_leaves_room_for_an_operator() {
    let cluster = Cluster::start(3, &["--threads", "2"]);
    cluster.wait_ok();
    let node = (cluster.leader() + 1) % 3;
    let mut clients = shop_clients(&cluster, node);
    let mut admin = cluster.connect(node);
    let mut operator = cluster.connect(node);

    // The node finds all requests at once when it continues.
    cluster.signal(node, "STOP");
    for (number, client) in clients.iter_mut().enumerate() {
        load_library(client, number);
    }
    admin.send_line("ACL SETUSER intruder off");
    operator.send_line("CLUSTER SET-REPLICAS 1");
    cluster.signal(node, "CONT");

    admin.expect("OK");
    operator.expect("OK");
    for (number, client) in clients.iter_mut().enumerate() {
        client.expect(&format!("\"l{number}\""));
    }
    let mut other = cluster.connect((node + 1) % 3);
    for number in 0..CLIENTS {
        other.check(&format!("FCALL f{number} 0"), "1");
    }
}

#[test]
#[ignore = "nightly"]
fn a_node_leaves_other_nodes_time_between_its_changes() {
    let cluster = Cluster::start(3, &[]);
    cluster.wait_ok();
    let mut clients = shop_clients(&cluster, cluster.leader());

    let began = Instant::now();
    for (number, client) in clients.iter_mut().enumerate() {
        load_library(client, number);
    }
    for (number, client) in clients.iter_mut().enumerate() {
        client.expect(&format!("\"l{number}\""));
    }
    let pauses = Duration::from_millis(20) * (CLIENTS as u32 - 1);
    assert_at_least("the changes", began.elapsed(), pauses);
}

#[test]
#[ignore = "nightly"]
fn changes_that_wait_fail_together_without_a_leader() {
    let cluster = Cluster::start(3, &[]);
    cluster.wait_ok();
    let leader = cluster.leader();
    let node = (leader + 1) % 3;
    let others = [leader, (leader + 2) % 3];
    let mut clients = shop_clients(&cluster, node);

    for other in others {
        cluster.signal(other, "STOP");
    }
    for (number, client) in clients.iter_mut().enumerate() {
        load_library(client, number);
    }
    // If they failed in turn, the last client's reply would come later than the harness waits.
    for client in clients.iter_mut().rev() {
        let reply = client.reply().to_string();
        assert!(reply.contains("no leader responded"), "{reply}");
    }

    for other in others {
        cluster.signal(other, "CONT");
    }
    cluster.wait(
        "a client whose change has failed makes the next one",
        || clients[0].line("FUNCTION FLUSH").to_string() == "OK",
    );
}
