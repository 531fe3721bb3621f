//! A cluster of the last release is upgraded to this build, node by node, while clients write.
//!
//! `LARDER_TEST_LAST_RELEASE` is the path of that release's program, as `tests/last-release` prints
//! it. If it is empty or not set, this build plays both parts: it is upgraded from its own format
//! level to the next one.

use std::env;

use larder::base::format::RELEASE_LEVEL;

use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::program::larder_path;
use support::sample_data;
use support::writers::{PORTS, Writers, gateway_address};

const NODES: usize = 3;
/// Attempts of the writers while a node is stopped.
const ATTEMPTS_IN_ABSENCE: u64 = 50;

/// The program of a node.
struct Release {
    program: String,
    /// The value of `debug-format-level`; 0 for the program's own level.
    pretended_level: u16,
}

/// The old release and the new one.
fn releases() -> [Release; 2] {
    let this_build = |pretended_level| Release {
        program: larder_path().to_owned(),
        pretended_level,
    };
    match env::var("LARDER_TEST_LAST_RELEASE") {
        Ok(program) if !program.is_empty() => [
            Release {
                program,
                pretended_level: 0,
            },
            this_build(0),
        ],
        _ => [this_build(0), this_build(RELEASE_LEVEL + 1)],
    }
}

/// A cluster with its data and its writing clients.
struct Upgrade {
    cluster: Cluster,
    descriptions: String,
    writers: Writers,
}

impl Upgrade {
    fn begin(release: &Release) -> Self {
        let mut cluster = Cluster::prepare(&[PORTS, SHORT_TIMEOUT, &["--dir", "{dir}"]].concat());
        cluster.program = Some(release.program.clone());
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

    fn start(&mut self, node: usize, release: &Release) {
        self.cluster.program = Some(release.program.clone());
        self.cluster.run_with_flags(
            node,
            NODES,
            &["--debug-format-level", &release.pretended_level.to_string()],
        );
        self.check_data();
    }

    fn restart(&mut self, node: usize, release: &Release) {
        assert_eq!(
            self.cluster.stop(node),
            Some(0),
            "{}",
            self.cluster.output()
        );
        self.writers
            .wait_for_attempts(&self.cluster, ATTEMPTS_IN_ABSENCE);
        self.start(node, release);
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

    fn levels(&self) -> [String; NODES] {
        std::array::from_fn(|node| self.cluster.info(node, "cluster_format_level"))
    }
}

fn gateway(cluster: &Cluster, node: usize) -> Client {
    Client::connect(gateway_address(cluster, node)).expect("the gateway")
}

#[test]
#[ignore = "nightly"]
fn an_upgrade_keeps_all_data_through_a_failover_and_a_step_back() {
    let [old, new] = releases();
    let mut upgrade = Upgrade::begin(&old);
    let old_levels = upgrade.levels();
    upgrade.restart(0, &new);

    // An old and a new node remain. They take over, and copy the slots that lack a replica to each
    // other.
    let crashed = upgrade.cluster.id(1);
    upgrade.cluster.kill(1);
    upgrade.cluster.wait("other nodes serve its slots", || {
        upgrade.cluster.has_failed_over(0, &crashed)
    });
    upgrade.check_data();
    // The node has no keys, so slots of both releases migrate to it.
    upgrade.start(1, &new);
    assert_ne!(upgrade.cluster.info(1, "cluster_slots_owned"), "0");

    // The old release reads the directory that the new one has written.
    upgrade.restart(0, &old);
    upgrade.restart(2, &new);
    assert_eq!(
        upgrade.levels(),
        old_levels,
        "one node still runs the old release"
    );

    upgrade.restart(0, &new);
    let new_level = new.pretended_level.max(RELEASE_LEVEL).to_string();
    upgrade.cluster.wait("the cluster has the new level", || {
        upgrade.levels().iter().all(|level| *level == new_level)
    });
    upgrade.check_data();
    upgrade.writers.check(&upgrade.cluster);
}
