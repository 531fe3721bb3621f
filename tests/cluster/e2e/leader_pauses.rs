//! A leader that is suspended again and again, like a container whose CPU is throttled.

use std::thread;
use std::time::Duration;

use support::cluster::Cluster;

/// The length of a lease, which the times below depend on.
const NODE_TIMEOUT_MS: &str = "2000";
/// Length of a pause: less than half a lease, after which the leader would grant new leases to all
/// members.
const PAUSE: Duration = Duration::from_millis(900);
/// Time that the leader runs between two pauses.
const RUN: Duration = Duration::from_millis(100);
/// Number of pauses. They take four times as long as a lease.
const PAUSES: usize = 8;

/// The members cannot renew their leases during a pause, so the leader must not count it.
#[test]
#[ignore = "nightly: the leader must get a processor between its pauses"]
fn a_leader_with_short_pauses_declares_no_node_dead() {
    let cluster = Cluster::start(3, &["--cluster-node-timeout", NODE_TIMEOUT_MS]);
    cluster.wait_ok();
    let ids: Vec<String> = (0..3)
        .map(|number| cluster.connect(number).cmd(&["CLUSTER", "MYID"]).text())
        .collect();
    for _ in 0..PAUSES {
        let mut leader = None;
        cluster.wait("the cluster has a leader", || {
            let id = cluster.info(0, "cluster_leader");
            leader = ids.iter().position(|own| *own == id);
            leader.is_some()
        });
        let leader = leader.expect("a leader");
        cluster.signal(leader, "STOP");
        thread::sleep(PAUSE);
        cluster.signal(leader, "CONT");
        thread::sleep(RUN);
    }
    cluster.wait_ok();
    for number in 0..3 {
        assert_eq!(
            cluster.info(number, "cluster_stats_nodes_failed"),
            "0",
            "{}",
            cluster.output()
        );
    }
}
