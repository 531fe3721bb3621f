//! Writes the data directories of a new commit. `LARDER_TEST_PROGRAM` may name that commit's
//! program.

use std::path::{Path, PathBuf};

use support::client::Client;
use support::cluster::SHORT_TIMEOUT;
use support::data::start_loaded;
use support::documents::{Kind, Shape, count};
use support::files::directory;
use support::formats::{NODES, Sample, data_dir, freeze, gateway, prepare_cluster};
use support::sample_data;
use support::server::wait_until;

/// Documents of each shape. They are enough for a dictionary.
const DOCUMENTS: usize = 1_000;
/// Their 21 MB fit into the server only compressed.
const QUEUED_DOCUMENTS: usize = 30_000;
/// After so many changes of settings, the state files have a Raft snapshot.
const RAFT_ENTRIES: usize = 70;

/// Writes the samples that `folder` lacks.
pub fn write_samples(folder: &Path) {
    let server = folder.join("compressed-server");
    if !server.exists() {
        write_server(server);
    }
    let cluster = folder.join("compressed-cluster");
    if !cluster.exists() {
        write_cluster(cluster);
    }
}

/// Writes strings and small hashes to one database, and lists and large hashes to two others.
fn write_documents(client: &mut Client, database: usize) {
    client.check(&format!("SELECT {database}"), "OK");
    Kind::Order.write(client, 0..DOCUMENTS);
    Kind::Page.write_hashes(client, 0..DOCUMENTS);
    client.check("SELECT 1", "OK");
    Shape::ShortLists.write(client, Kind::Order, 0..DOCUMENTS);
    client.check("SELECT 2", "OK");
    Shape::Hashes.write(client, Kind::Page, 0..DOCUMENTS);
}

fn wait_for_compression(client: &mut Client) {
    wait_until("values are compressed", || {
        count(client, "compressed_values") >= DOCUMENTS / 2
    });
}

/// A server with a queue that fits only compressed.
fn write_server(path: PathBuf) {
    let flags = ["--compression", "yes", "--maxmemory", "16mb"];
    let (folder, dir) = directory();
    let mut server = start_loaded(&[&flags[..], &["--dir", &dir]].concat());
    let mut client = server.connect();

    let keys = sample_data::fill(&mut client);
    write_documents(&mut client, 0);
    wait_for_compression(&mut client);
    client.check("SELECT 4", "OK");
    Shape::OneList.write(&mut client, Kind::Order, 0..QUEUED_DOCUMENTS);
    assert_eq!(count(&mut client, "evicted_keys"), 0);

    let sample = Sample::describe(path, &flags, &keys, &mut client);
    assert!(server.terminate().success(), "{}", server.output());
    freeze(folder.path(), &sample.0.join("dir"));
}

/// A cluster that spreads database 15. Its last node is killed before the others stop.
fn write_cluster(path: PathBuf) {
    let flags = ["--compression", "yes", "--cluster-spread-database", "15"];
    let mut cluster = prepare_cluster(&[&flags[..], SHORT_TIMEOUT].concat());
    cluster.bootstrap(NODES);
    let mut client = gateway(&cluster);

    for seconds in 1..=RAFT_ENTRIES {
        client.check(&format!("PREFIX SET other: TTL {seconds}"), "OK");
    }
    let keys = sample_data::fill(&mut client);
    write_documents(&mut client, 15);
    cluster.wait_ok();
    for node in 0..NODES {
        wait_for_compression(&mut cluster.connect(node));
    }

    let sample = Sample::describe(path, &flags, &keys, &mut client);
    cluster.kill(NODES - 1);
    cluster.wait_ok();
    cluster.stop_together(&cluster.running());
    for node in 0..NODES {
        freeze(&data_dir(&cluster, node), &sample.node(node));
    }
}
