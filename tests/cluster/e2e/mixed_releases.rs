//! The two ways in which `docs/guides/upgrade.md` upgrades a cluster, while clients write.
//!
//! `LARDER_TEST_LAST_RELEASE` is the path of an earlier program, as `tests/last-release` prints it.
//! Without it, this build plays both parts.

use std::env;
use std::process::Command;

use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::formats::{data_dir, files_in};
use support::program::larder_path;
use support::writers::{PORTS, Writers, gateway_address};
use support::{sample_data, tool};

const NODES: usize = 3;
/// Attempts of the writers while a node is stopped.
const ATTEMPTS_IN_ABSENCE: u64 = 50;

fn last_release() -> String {
    env::var("LARDER_TEST_LAST_RELEASE").unwrap_or_else(|_| larder_path().to_owned())
}

/// The first line of `--print-formats`.
fn protocol_of(program: &str) -> Option<String> {
    let printed = tool::run(Command::new(program).arg("--print-formats"), b"");
    printed.stdout.lines().next().map(str::to_owned)
}

/// A cluster with its data and its writing clients.
struct Upgrade {
    cluster: Cluster,
    descriptions: String,
    writers: Writers,
}

impl Upgrade {
    fn begin(program: &str) -> Self {
        let flags = [PORTS, SHORT_TIMEOUT, &["--dir", "{dir}/data"]].concat();
        let mut cluster = Cluster::prepare(&flags);
        cluster.program = Some(program.to_owned());
        cluster.bootstrap(NODES);
        cluster.wait_ok();
        let descriptions = sample_data::fill(&mut gateway(&cluster, 0));
        // The new database needs its replica before a node may crash.
        cluster.wait_ok();
        let writers = Writers::start(&cluster);
        Self {
            cluster,
            descriptions,
            writers,
        }
    }

    fn run(&mut self, node: usize, program: &str) {
        self.cluster.program = Some(program.to_owned());
        self.cluster.run(node, NODES);
    }

    fn stop(&mut self, node: usize) {
        self.cluster.stop_together(&[node]);
        self.writers
            .wait_for_attempts(&self.cluster, ATTEMPTS_IN_ABSENCE);
    }

    fn restart(&mut self, node: usize, program: &str) {
        self.stop(node);
        self.run(node, program);
        self.check_data();
    }

    /// Waits until each slot has its owner and its replica, and reads the data through each
    /// gateway.
    fn check_data(&self) {
        self.cluster.wait_ok();
        for node in self.cluster.running() {
            let mut client = gateway(&self.cluster, node);
            sample_data::check(&mut client, &self.descriptions, &self.cluster.output());
            sample_data::check_user(&mut client);
        }
    }
}

fn gateway(cluster: &Cluster, node: usize) -> Client {
    Client::connect(gateway_address(cluster, node)).expect("the gateway")
}

#[test]
#[ignore = "nightly"]
fn a_rolling_upgrade_within_one_protocol_keeps_all_data_through_a_failover() {
    let new = larder_path();
    let old = Some(last_release()).filter(|old| protocol_of(old) == protocol_of(new));
    let mut upgrade = Upgrade::begin(old.as_deref().unwrap_or(new));
    upgrade.restart(0, new);

    // An old and a new node remain. They take over, and copy the slots that lack a replica to each
    // other.
    let crashed = upgrade.cluster.id(1);
    upgrade.cluster.kill(1);
    upgrade.cluster.wait("other nodes serve its slots", || {
        upgrade.cluster.has_failed_over(0, &crashed)
    });
    upgrade.check_data();

    // The node has no keys, so slots of both releases migrate to it.
    upgrade.run(1, new);
    upgrade.check_data();
    assert_ne!(upgrade.cluster.info(1, "cluster_slots_owned"), "0");

    upgrade.restart(2, new);
    upgrade.writers.check(&upgrade.cluster);
}

#[test]
#[ignore = "nightly"]
fn an_upgrade_that_stops_all_nodes_keeps_all_data() {
    let old = last_release();
    let new = larder_path();
    let mut upgrade = Upgrade::begin(&old);

    // The operator first tries a rolling upgrade, and goes back.
    if protocol_of(&old) != protocol_of(new) {
        upgrade.stop(0);
        let before = files_in(&data_dir(&upgrade.cluster, 0));
        upgrade.run(0, new);
        assert_eq!(upgrade.cluster.wait_exit(0), Some(1));
        assert!(upgrade.cluster.last_output(0).contains("Stop all nodes"));
        assert!(files_in(&data_dir(&upgrade.cluster, 0)) == before);
        upgrade.run(0, &old);
        upgrade.check_data();
    }

    upgrade.cluster.stop_together(&upgrade.cluster.running());
    for node in 0..NODES {
        upgrade.run(node, new);
    }
    upgrade.check_data();
    upgrade.writers.check(&upgrade.cluster);
}
