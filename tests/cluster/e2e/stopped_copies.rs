//! The copies of a node stay valid through its restart.

use larder::hub::overview::model::NodeRow;

use crate::support::cluster::Cluster;
use crate::support::overview::{overview, overview_when};

const KEYS: i64 = 3000;

#[test]
fn a_stop_right_after_the_return_of_another_node_loses_no_key() {
    let waits = ["--cluster-restart-grace", "4", "--cluster-failure-grace", "4"];
    let mut cluster =
        Cluster::start(3, &[&["--dir", "{dir}", "--cluster-write-acks", "all"], &waits[..]].concat());
    cluster.wait_ok();
    cluster.fill((0..KEYS).map(|number| (format!("key:{number}"), "v".to_owned())));
    let id = cluster.id(0);
    assert_eq!(cluster.stop(0), Some(0), "{}", cluster.output());
    let mut client = cluster.connect(1);
    let rows = overview(&mut client).nodes;
    let copies = rows.iter().find(|row| row.id == id).expect("a member").replica_slots;

    cluster.run(0, 3);
    overview_when(&mut client, "the primaries have begun with the copies of the node", |overview| {
        let has_begun = |row: &NodeRow| row.slots > 0 || row.replica_slots != copies;
        overview.nodes.iter().any(|row| row.id == id && row.down_since_ms.is_none() && has_begun(row))
    });
    drop(client);
    assert_eq!(cluster.stop(1), Some(0), "{}", cluster.output());
    cluster.wait_ok();
    assert_eq!(cluster.key_count(), KEYS, "{}", cluster.output());
}
