//! WAIT covers the writes of a gateway client on all nodes.

use super::{connect, start};
use support::client::Client;
use support::cluster::SHORT_TIMEOUT;

fn write_everywhere(client: &mut Client, value: &str) {
    for number in 0..50 {
        client.check(&format!("SET key:{number} {value}"), "OK");
    }
}

#[test]
fn writes_that_it_confirms_survive_a_crash() {
    let mut cluster = start(&[SHORT_TIMEOUT, &["--cluster-write-acks", "none"]].concat());
    let mut client = connect(&cluster, 0);
    write_everywhere(&mut client, "confirmed");
    client.check_all("WAIT 1 0 => 1\nWAIT 5 0 => 1\nWAIT 1 -1 => -ERR timeout is negative");
    let mut unconfirmed = connect(&cluster, 0);
    for number in 0..50 {
        unconfirmed.check(&format!("SET other:{number} a"), "OK");
    }
    let mut repeating = connect(&cluster, 0);
    for number in 0..50 {
        repeating.check(&format!("SET third:{number} a"), "OK");
    }
    repeating.check("WAIT 1 0", "1");
    cluster.kill(2);
    cluster.wait_ok();
    for number in 0..50 {
        client.check(&format!("GET key:{number}"), "\"confirmed\"");
    }
    unconfirmed.check_all("WAIT 1 0 => 0\nWAIT 1 0 => 1");
    // The gateway does not know whether the earlier WAIT has succeeded.
    repeating.check("WAIT 1 0", "0");
}

#[test]
#[ignore = "nightly"]
fn it_does_not_count_a_replica_without_the_writes() {
    let cluster = start(&[]);
    let mut client = connect(&cluster, 0);
    cluster.connect(2).check("CLUSTER DRAIN", "OK");
    let settled = [
        ("known_nodes", "2"),
        ("placement_pending", "0"),
        ("slots_under_replicated", "0"),
        ("slots_misplaced", "0"),
    ];
    let is_settled = |node| {
        settled
            .iter()
            .all(|(field, value)| cluster.info(node, &format!("cluster_{field}")) == *value)
    };
    cluster.wait("two nodes remain", || is_settled(0) && is_settled(1));
    let mut direct = cluster.connect(0);
    let key = (0..)
        .map(|number| format!("key:{number}"))
        .find(|key| !direct.cmd(&["GET", key]).is_error());
    let key = key.expect("a key of this node");
    cluster.signal(1, "STOP");
    client.check(&format!("SET {key} a"), "OK");
    client.send_line("WAIT 1 100");
    // The node has answered its part of WAIT when this one has waited longer.
    direct.check_all(&format!("SET {{{key}}}other b => OK\nWAIT 1 2000 => 0"));
    cluster.signal(1, "CONT");
    client.expect("0");
    client.check("WAIT 1 0", "1");
}
