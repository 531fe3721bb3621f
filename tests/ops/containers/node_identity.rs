//! A container that restarts with its data directory is the same node, at any address.

use super::nodes::{ask, form_one_cluster, info};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use support::cluster::SECRET;
use support::docker::{Engine, IMAGE, with_engine};

/// Number of nodes in the cluster.
const NODES: usize = 3;

/// Containers with a volume each, on their own network. All of it is removed with this value.
struct PersistentNodes<'e> {
    engine: &'e Engine,
    /// The name of the network, and the prefix of all other names.
    name: String,
    strangers: usize,
}

impl<'e> PersistentNodes<'e> {
    fn new(engine: &'e Engine) -> PersistentNodes<'e> {
        let name = format!("larder-test-{}-kept", std::process::id());
        engine.docker(&["network", "create", &name]);
        PersistentNodes {
            engine,
            name,
            strangers: 0,
        }
    }

    fn name_of(&self, node: usize) -> String {
        format!("{}-{node}", self.name)
    }

    fn start(&self, node: usize) {
        let name = self.name_of(node);
        let volume = format!("{name}:/data");
        let run = [
            "run",
            "--detach",
            "--name",
            &name,
            "--network",
            &self.name,
            "--network-alias",
            "larder",
        ];
        let data = ["--volume", &volume, "--env", "LARDER_DIR=/data"];
        let secret = format!("LARDER_CLUSTER_SECRET={SECRET}");
        let cluster = [
            ["--env", "LARDER_CLUSTER_SEEDS=larder"],
            ["--env", "LARDER_CLUSTER_BOOTSTRAP_EXPECT=3"],
            ["--env", &secret],
        ];
        self.engine
            .docker(&[&run[..], &data, cluster.as_flattened(), &[IMAGE]].concat());
    }

    fn remove(&self, node: usize) {
        self.engine.docker(&["rm", "--force", &self.name_of(node)]);
    }

    /// Starts another container, which takes the lowest free address. Returns that address.
    fn start_stranger(&mut self) -> SocketAddr {
        let name = format!("{}-stranger-{}", self.name, self.strangers);
        self.strangers += 1;
        self.engine.docker(&[
            "run",
            "--detach",
            "--name",
            &name,
            "--network",
            &self.name,
            IMAGE,
        ]);
        self.engine.inspect(&name).address().expect("it has one")
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        let address = |node| self.engine.inspect(&self.name_of(node)).address();
        (0..NODES).filter_map(address).collect()
    }

    /// Waits until the cluster is healthy. Returns the ids of the nodes in order, and of the
    /// cluster.
    fn wait_until_healthy(&self, what: &str) -> (Vec<String>, String) {
        let addresses = self.addresses();
        assert_eq!(addresses.len(), NODES);
        let names: Vec<String> = (0..NODES).map(|node| self.name_of(node)).collect();
        let took = self
            .engine
            .wait(what, &names, || form_one_cluster(&addresses));
        println!("measured: {what} after {took:.1?}");
        let id = |address: &SocketAddr| {
            ask(*address, &["CLUSTER", "MYID"]).map_or(String::new(), |id| id.text())
        };
        (
            addresses.iter().map(id).collect(),
            info(addresses[0], "cluster_id"),
        )
    }

    /// The addresses in CLUSTER NODES.
    fn listed_addresses(&self) -> BTreeSet<SocketAddr> {
        let nodes = ask(self.addresses()[0], &["CLUSTER", "NODES"])
            .map_or(String::new(), |nodes| nodes.text());
        nodes
            .lines()
            .filter_map(|line| line.split([' ', '@']).nth(1)?.parse().ok())
            .collect()
    }
}

impl Drop for PersistentNodes<'_> {
    fn drop(&mut self) {
        let strangers =
            (0..self.strangers).map(|number| format!("{}-stranger-{number}", self.name));
        for name in (0..NODES).map(|node| self.name_of(node)).chain(strangers) {
            self.engine.try_docker(&["rm", "--force", &name]);
            self.engine.try_docker(&["volume", "rm", &name]);
        }
        self.engine.try_docker(&["network", "rm", &self.name]);
    }
}

#[test]
#[ignore = "nightly: slow, and only one test at a time can use Docker"]
fn a_restarted_container_keeps_its_node_id() {
    with_engine(|engine| {
        let mut persistent_nodes = PersistentNodes::new(engine);
        for node in 0..NODES {
            persistent_nodes.start(node);
        }
        let before =
            persistent_nodes.wait_until_healthy("three containers with volumes are one cluster");

        let old = persistent_nodes.addresses()[0];
        persistent_nodes.remove(0);
        assert_eq!(
            persistent_nodes.start_stranger(),
            old,
            "another container has the address"
        );
        persistent_nodes.start(0);
        let after = persistent_nodes.wait_until_healthy(
            "one that comes back with its volume under another address has its share",
        );
        assert_eq!(after, before);
        assert_eq!(
            persistent_nodes.listed_addresses(),
            persistent_nodes.addresses().into_iter().collect()
        );
        assert!(!persistent_nodes.listed_addresses().contains(&old));

        let old = persistent_nodes.addresses();
        for node in 0..NODES {
            persistent_nodes.remove(node);
        }
        let strangers: BTreeSet<SocketAddr> = (0..NODES)
            .map(|_| persistent_nodes.start_stranger())
            .collect();
        assert_eq!(strangers, old.into_iter().collect());
        for node in (0..NODES).rev() {
            persistent_nodes.start(node);
        }
        let after = persistent_nodes.wait_until_healthy(
            "all that come back with their volumes under other addresses are the same cluster",
        );
        assert_eq!(after, before);
        assert_eq!(
            persistent_nodes.listed_addresses(),
            persistent_nodes.addresses().into_iter().collect()
        );
    });
}
