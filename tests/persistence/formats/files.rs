//! Real processes start from the frozen directories of a server and of a cluster.
//!
//! The file `keys.txt` of each sample describes the keys as the process that wrote it has shown them.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use super::{ADVICE, frozen};
use crate::data::start_loaded;
use crate::snapshots::directory;
use crate::support::client::Client;
use crate::support::cluster::Cluster;
use crate::support::sample_data::{self, check_user};

const NODES: usize = 3;
const CLUSTER_FLAGS: &[&str] =
    &["--dir", "{dir}/data", "--gateway-port", "6380", "--cluster-name", "samples"];
/// A file that only occupies space.
const RESERVE_FILE: &str = "cluster.reserve";

/// Gives a server its data. Describes the keys in the folder of the sample.
fn fill(client: &mut Client, sample: &Path) {
    let descriptions = sample_data::fill(client);
    fs::create_dir(sample).expect("a folder");
    fs::write(sample.join("keys.txt"), descriptions).expect("a file");
}

fn check_data(client: &mut Client, sample: &Path) {
    let descriptions = fs::read_to_string(sample.join("keys.txt")).expect("a file");
    sample_data::check(client, &descriptions, &format!("{}\n{ADVICE}", sample.display()));
    client.check("PURGE TAG blue", "1");
}

fn file_names(dir: &Path) -> BTreeSet<String> {
    let names =
        fs::read_dir(dir).expect("a folder").flatten().flat_map(|entry| entry.file_name().into_string());
    names.filter(|name| name != RESERVE_FILE).collect()
}

fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder");
    for name in file_names(from) {
        fs::copy(from.join(&name), to.join(&name)).expect("a copy");
    }
}

#[test]
fn a_server_starts_from_its_frozen_directory() {
    let write = |sample: &Path| {
        let (temporary, dir) = directory();
        let mut server = start_loaded(&["--dir", &dir]);
        fill(&mut server.connect(), sample);
        assert!(server.terminate().success(), "{}", server.output());
        copy_files(temporary.path(), &sample.join("dir"));
    };
    for sample in frozen("server", write) {
        let (temporary, dir) = directory();
        copy_files(&sample.join("dir"), temporary.path());
        check_data(&mut start_loaded(&["--dir", &dir]).connect(), &sample);
    }
}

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
            copy_files(&cluster.dir(node).join("data"), &sample.join(format!("node-{node}")));
        }
    };
    let samples = frozen("cluster", write);
    for sample in &samples {
        let mut cluster = Cluster::prepare(CLUSTER_FLAGS);
        for node in 0..NODES {
            cluster.add_address();
            copy_files(&sample.join(format!("node-{node}")), &cluster.dir(node).join("data"));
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
        let kept =
            file_names(&cluster.dir(0).join("data")).into_iter().filter(|name| !name.ends_with(".new"));
        assert!(
            BTreeSet::from_iter(kept).is_subset(&known),
            "a node keeps a file without a sample\n{ADVICE}"
        );
    }
}
