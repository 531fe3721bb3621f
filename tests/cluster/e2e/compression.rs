//! Full nodes with compressed values. Each node has its own dictionary, and the values travel
//! plain.

use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::documents::{Kind, SMALL_LIMIT_BYTES, TOO_MANY, count};
use support::frame::Frame;
use support::server::steady;

/// Writes between two checks for evictions.
const BATCH: usize = 5_000;
/// Distance between the numbers of the keys whose copies are compared.
const SAMPLE_STEP: usize = 100;

/// Writes orders until the nodes have evicted a tenth of them. Returns their number.
fn fill(cluster: &Cluster) -> usize {
    for start in (0..TOO_MANY).step_by(BATCH) {
        let end = start + BATCH;
        cluster
            .fill((start..end).map(|number| (Kind::Order.key(number), Kind::Order.value(number))));
        let evicted_at = |node| count(&mut cluster.connect(node), "evicted_keys");
        if cluster.running().into_iter().map(evicted_at).sum::<usize>() > end / 10 {
            return end;
        }
    }
    panic!("the cluster holds {TOO_MANY} orders");
}

/// Waits until the primary and the replica of each sampled key have the same digest, and checks
/// their values.
fn compare_copies(cluster: &Cluster, written: usize) {
    let mut nodes: Vec<Client> = cluster
        .running()
        .into_iter()
        .map(|node| cluster.connect(node))
        .collect();
    for node in &mut nodes {
        node.check("READONLY", "OK");
    }
    for number in (0..written).step_by(SAMPLE_STEP) {
        let key = Kind::Order.key(number);
        // The nodes without a copy redirect.
        let mut read = |command: &str| -> Vec<Frame> {
            let replies = nodes
                .iter_mut()
                .map(|node| node.cmd(&[command, key.as_str()]));
            replies.filter(|reply| !reply.is_error()).collect()
        };
        cluster.wait(
            &format!("both copies of {key} have the same digest"),
            || matches!(read("DIGEST").as_slice(), [first, second] if first == second),
        );
        for value in read("GET") {
            assert!(
                value == Frame::Null || value.text() == Kind::Order.value(number),
                "{key}: {value}"
            );
        }
    }
}

#[test]
#[ignore = "nightly"]
fn full_nodes_keep_their_keys_over_a_restart_of_all_a_crash_and_a_join() {
    let own = ["--maxmemory", "8mb", "--dir", "{dir}"];
    let mut cluster = Cluster::start(3, &[SHORT_TIMEOUT, &own].concat());
    cluster.wait_ok();
    let written = fill(&cluster);
    // The nodes evict for each other a little longer than the writes last.
    let keys = steady("the number of keys", || cluster.key_count());
    let plain_bytes = 2 * keys as usize * Kind::Order.value(0).len();
    assert!(
        plain_bytes > 2 * 3 * SMALL_LIMIT_BYTES,
        "only {keys} keys fit"
    );
    cluster.wait_ok();
    compare_copies(&cluster, written);
    let assert_kept = |cluster: &Cluster| {
        let kept = steady("the number of keys", || cluster.key_count());
        assert!(
            kept * 100 >= keys * 99,
            "{kept} of {keys} keys\n{}",
            cluster.output()
        );
    };

    cluster.stop_together(&[0, 1, 2]);
    for node in 0..3 {
        cluster.run(node, 3);
    }
    cluster.wait_ok();
    assert_kept(&cluster);

    let victim = cluster.id(2);
    cluster.kill(2);
    cluster.wait("the replicas serve all slots", || {
        (0..2).all(|node| {
            cluster.has_failed_over(node, &victim) && cluster.info(node, "cluster_state") == "ok"
        })
    });
    assert_kept(&cluster);

    let joined = cluster.join();
    cluster.wait_ok();
    assert_kept(&cluster);
    assert!(count(&mut cluster.connect(joined), "compressed_values") > 0);
    compare_copies(&cluster, written);
}

#[test]
#[ignore = "nightly"]
fn edits_of_hashes_that_fit_compressed_are_not_refused_in_a_database() {
    const HASHES: usize = 60_000;
    let flags = [
        "--maxmemory",
        "8mb",
        "--maxmemory-policy",
        "noeviction",
        "--threads",
        "1",
        "--gateway-port",
        "6380",
    ];
    let cluster = Cluster::start(1, &flags);
    cluster.wait_ok();
    let mut client = Client::connect((cluster.address(0).ip(), 6380).into()).expect("a connection");
    client.check("SELECT 3", "OK");
    let stored = Kind::Order.call_each(
        &mut client,
        0..HASHES,
        "HSET",
        &["data", "VALUE", "time", "0"],
    );
    let count = stored.iter().take_while(|reply| !reply.is_error()).count() * 95 / 100;
    Kind::Order.call_each(&mut client, count..HASHES, "DEL", &[]);
    let edited = Kind::Order.call_each(&mut client, 0..count, "HSET", &["time", "0"]);
    assert_eq!(edited.iter().filter(|reply| reply.is_error()).count(), 0);
    assert_eq!(Kind::Order.verify_hashes(&mut client, 0..count), count);
}
