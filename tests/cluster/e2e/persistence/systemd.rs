//! The notifications of a cluster node for systemd.

use support::cluster::Cluster;
use support::systemd::Supervisor;

#[test]
#[ignore = "nightly"]
fn the_first_node_is_ready_without_the_others() {
    let mut supervisor = Supervisor::start();
    let mut cluster = Cluster::prepare(&[]);
    cluster.program = Some(supervisor.program.clone());
    let first = cluster.add_address();
    cluster.run(first, 3);
    supervisor.wait_for(1, "READY=1");
    supervisor.wait_for(1, "STATUS=discovering");
    assert_eq!(
        supervisor.count("STATUS=running"),
        0,
        "{:?}",
        supervisor.received
    );
}
