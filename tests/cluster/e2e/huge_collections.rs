//! Collections that fit only compressed go from node to node.

use std::collections::BTreeMap;

use crate::e2e::health::{PORTS, gateway, larder};
use crate::e2e::placed_databases::move_database;
use support::client::Client;
use support::cluster::Cluster;
use support::documents::info;
use support::files::directory;
use support::huge_keys::{
    Filling, compressed_bytes, digests, limit, promised_peak_bytes, settled_bytes, while_editing,
};
use support::limits::peak_bytes;

/// The digests of database 1 at its owner.
fn digests_at(cluster: &Cluster, owner: usize) -> BTreeMap<String, String> {
    let mut client = cluster.connect(owner);
    client.check_all("CLIENT CAPA databases => OK\nSELECT 1 => OK");
    digests(&mut client)
}

/// The bytes that all nodes have copied to each other.
fn sent_bytes(cluster: &Cluster) -> f64 {
    let of_node = |number| cluster.info(number, "cluster_stats_migrated_bytes");
    let texts = cluster.running().into_iter().map(of_node);
    texts
        .map(|text| text.parse::<f64>().expect("a number"))
        .sum()
}

fn assert_survives_each_way(filling: Filling) {
    // With `auto`, a small replica refuses some writes while it trains its first dictionary.
    let flags = format!(
        "--maxmemory {} --maxmemory-policy noeviction --compression yes --enable-debug-command yes --dir {{dir}}",
        limit()
    );
    let mut cluster = Cluster::start(3, &[PORTS, &Vec::from_iter(flags.split(' '))].concat());
    cluster.wait_ok();
    let connect = |cluster: &Cluster| Client::connect(gateway(cluster, 0)).expect("a gateway");
    let mut client = connect(&cluster);
    client.check("SELECT 1", "OK");
    filling.write(&mut client);
    move_database(&cluster, 0);
    let expected = digests_at(&cluster, 0);
    let bytes = compressed_bytes(&mut cluster.connect(0));

    let check = |way: &str, cluster: &Cluster, owner: usize| {
        assert_eq!(digests_at(cluster, owner), expected, "{way}");
        for number in cluster.running() {
            let peak = peak_bytes(cluster.pid(number));
            let now = settled_bytes(&mut cluster.connect(number));
            println!("{filling:?}, {way}, node {number}: {now} of {bytes}, a peak of {peak}");
            assert!(peak <= promised_peak_bytes(), "{way}: a peak of {peak}");
            assert!(now <= bytes + bytes / 10, "{way}: {now} of {bytes} bytes");
        }
    };

    for owner in [1, 2] {
        let names = [owner - 1, owner]
            .map(|node| info(&mut cluster.connect(node), "compression_dictionary"));
        let before = sent_bytes(&cluster);
        while_editing(gateway(&cluster, 0), 1, &expected, || {
            move_database(&cluster, owner)
        });
        check("a move", &cluster, owner);

        // Nodes need not agree on a dictionary, and send plain elements until they do. A move
        // makes two copies if the replica changes, too.
        let sent = sent_bytes(&cluster) - before;
        println!("{filling:?}: a move has sent {sent} bytes, with the dictionaries {names:?}");
        assert!(
            names[0] != names[1] || sent <= 2.0 * 1.3 * bytes as f64,
            "{sent} of {bytes}"
        );
    }

    for key in expected.keys() {
        client.check_all(&format!(
            "RENAME {key} other => OK\nRENAME other {key} => OK"
        ));
    }
    cluster.wait_ok();
    check("RENAME", &cluster, 2);

    // One of the other two is the replica, and misses edits.
    for away in [0, 1] {
        cluster.stop(away);
        while_editing(gateway(&cluster, 2), 1, &expected, || {
            cluster.run(away, 3);
            cluster.wait_ok();
        });
        check("a catch-up", &cluster, 2);
    }

    cluster.stop_together(&[0, 1, 2]);
    for number in 0..3 {
        cluster.run(number, 3);
    }
    cluster.wait_ok();
    check("a restart", &cluster, 2);

    let (_dir, dir) = directory();
    let file = format!("{dir}/export.rdb");
    let run = |command: &str| {
        let finished = larder(gateway(&cluster, 1), &[command, &file]);
        assert!(finished.status.success(), "{}", finished.all());
    };
    run("export");
    connect(&cluster).check("FLUSHALL", "OK");
    run("import");
    move_database(&cluster, 0);
    check("an import", &cluster, 0);
}

#[test]
#[ignore = "nightly"]
fn a_queue_survives_each_way() {
    assert_survives_each_way(Filling::Queue);
}

#[test]
#[ignore = "nightly"]
fn a_hash_survives_each_way() {
    assert_survives_each_way(Filling::Hash);
}

#[test]
#[ignore = "nightly"]
fn a_full_queue_survives_each_way() {
    assert_survives_each_way(Filling::FullQueue);
}
