//! A cluster starts from the frozen directories in `tests/persistence/formats`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use support::client::Client;
use support::cluster::Cluster;
use support::formats::{ADVICE, check_data, copy_files, file_names, fill, frozen};
use support::sample_data::check_user;

const NODES: usize = 3;
const CLUSTER_FLAGS: &[&str] = &[
    "--dir",
    "{dir}/data",
    "--gateway-port",
    "6380",
    "--cluster-name",
    "samples",
];

fn gateway(cluster: &Cluster) -> Client {
    cluster.wait_ok();
    Client::connect(SocketAddr::new(cluster.address(0).ip(), 6380)).expect("the gateway")
}

#[test]
fn a_cluster_starts_from_its_frozen_directories() {
    let write = |sample: &Path| {
        let mut cluster = Cluster::start(NODES, CLUSTER_FLAGS);
        fill(&mut gateway(&cluster), sample);
        cluster.wait_ok();
        cluster.stop_together(&cluster.running());
        for node in 0..NODES {
            copy_files(
                &cluster.dir(node).join("data"),
                &sample.join(format!("node-{node}")),
            );
        }
    };
    let samples = frozen("cluster", write);
    for sample in &samples {
        let mut cluster = Cluster::prepare(CLUSTER_FLAGS);
        for node in 0..NODES {
            cluster.add_address();
            copy_files(
                &sample.join(format!("node-{node}")),
                &cluster.dir(node).join("data"),
            );
        }
        for node in 0..NODES {
            cluster.run(node, NODES);
        }
        let mut client = gateway(&cluster);
        check_data(&mut client, sample);
        check_user(&mut client);

        let own_level = samples.last().expect("a sample");
        let known = BTreeSet::from_iter(
            (0..NODES).flat_map(|node| file_names(&own_level.join(format!("node-{node}")))),
        );
        // The state file may be about to be replaced.
        let kept = file_names(&cluster.dir(0).join("data"))
            .into_iter()
            .filter(|name| !name.ends_with(".new"));
        assert!(
            BTreeSet::from_iter(kept).is_subset(&known),
            "a node keeps a file without a sample\n{ADVICE}"
        );
    }
}
