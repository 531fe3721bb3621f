//! The reason in CLUSTER INFO for a node that does not serve names the current cause.

use std::process::Command;

use support::cluster::{Cluster, PEER_PORT, SECRET, SHORT_TIMEOUT};
use support::program::larder_path;

/// Waits until node 0 serves and shows no reason.
fn serves(cluster: &Cluster) {
    cluster.wait_ok();
    cluster.wait("no reason is shown", || {
        cluster.info(0, "cluster_node_state") == "serving"
            && cluster.info(0, "cluster_node_state_reason").is_empty()
    });
}

#[test]
#[ignore = "nightly"]
fn a_node_without_a_lease_names_the_missing_voters() {
    let cluster = Cluster::start(3, SHORT_TIMEOUT);
    serves(&cluster);
    for other in &[1, 2] {
        cluster.signal(*other, "STOP");
    }
    let mut why = String::new();
    cluster.wait("the reason names the missing voters", || {
        why = cluster.info(0, "cluster_node_state_reason");
        // The reason from the bootstrap phase must be gone.
        assert!(!why.contains("promised"), "{why}");
        why == "1 of 3 voters are reachable, too few for a leader"
    });
    assert_eq!(cluster.info(0, "cluster_node_state"), "lease_expired");
    assert!(
        !cluster.output().contains("has expired: 3 of 3"),
        "{}",
        cluster.output()
    );
    for other in &[1, 2] {
        cluster.signal(*other, "CONT");
    }
    serves(&cluster);
}

/// CLUSTER INFO shows the reason, with the colons of addresses intact.
#[test]
#[ignore = "nightly"]
fn a_node_with_another_secret_reports_it() {
    let mut cluster = Cluster::start(2, &["--cluster-secret", SECRET]);
    serves(&cluster);
    let other = cluster.join_with(&["--cluster-secret", "wrong"]);
    let seed = format!("{}:{PEER_PORT}", cluster.address(0).ip());
    let mut status = String::new();
    cluster.wait("the reason names the different secret", || {
        let address = cluster.address(other);
        let words = [
            "cluster",
            "status",
            "--host",
            &address.ip().to_string(),
            "--port",
            &address.port().to_string(),
        ];
        let output = Command::new(larder_path())
            .args(words)
            .output()
            .expect("the program runs");
        status = String::from_utf8_lossy(&output.stdout).into_owned();
        status.contains("other nodes are rejected: different cluster-secret")
            && status.contains(&seed)
    });
}

/// The last node of a cluster has no target for its slots, which deserves no warning.
#[test]
#[ignore = "nightly"]
fn the_last_node_stops_without_a_warning() {
    let mut cluster = Cluster::start(1, &[]);
    serves(&cluster);
    assert_eq!(cluster.stop(0), Some(0));
    let output = cluster.output();
    assert!(
        output.contains("no slots are handed over: no other node can take the slots"),
        "{output}"
    );
    let warned = output
        .lines()
        .find(|line| line.contains("WARN") && line.contains("no other node"));
    assert_eq!(warned, None, "{output}");
}
