//! Nodes with compressed values. Those with the same kind of data converge on one dictionary, and
//! exchange their stored bytes. To any other node, the values travel plain.

use std::collections::BTreeSet;
use std::ops::Range;

use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::compression::NEVER;
use support::documents::{FEW, Kind, SMALL_LIMIT_BYTES, Shape, TOO_MANY, count, info};
use support::frame::Frame;
use support::server::steady;

/// Writes between two checks for evictions.
const BATCH: usize = 5_000;
/// Distance between the numbers of the keys whose copies are compared.
const SAMPLE_STEP: usize = 100;
/// Three small nodes hold two copies of so many documents only if they compress them.
const DOCUMENTS: usize = 20_000;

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
    let mut nodes = readers(cluster);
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

/// Starts three nodes with this `compression` and `maxmemory`, which keep their ids over a crash.
fn start(mode: &str, limit: &str) -> Cluster {
    let own = [
        "--compression",
        mode,
        "--maxmemory",
        limit,
        "--dir",
        "{dir}",
    ];
    let cluster = Cluster::start(3, &[SHORT_TIMEOUT, &own].concat());
    cluster.wait_ok();
    cluster
}

fn write(cluster: &Cluster, kind: Kind, numbers: Range<usize>) {
    cluster.fill(numbers.map(|number| (kind.key(number), kind.value(number))));
}

/// A connection to each running node, which reads its copies, too.
fn readers(cluster: &Cluster) -> Vec<Client> {
    let mut readers = Vec::new();
    for node in cluster.running() {
        let mut reader = cluster.connect(node);
        reader.check("READONLY", "OK");
        readers.push(reader);
    }
    readers
}

/// A field of INFO at each running node.
fn fields(cluster: &Cluster, field: &str) -> Vec<String> {
    let field_at = |node| info(&mut cluster.connect(node), field);
    cluster.running().into_iter().map(field_at).collect()
}

/// Waits until there are at least so many `copies` of each document. No copy may ever have another
/// value.
fn wait_for_copies(cluster: &Cluster, kind: Kind, numbers: Range<usize>, copies: usize) {
    cluster.wait(&format!("each document has {copies} copies"), || {
        let mut found = vec![0; numbers.end];
        for mut reader in readers(cluster) {
            let replies = kind.call_each(&mut reader, numbers.clone(), "GET", &[]);
            for (number, reply) in numbers.clone().zip(replies) {
                // The nodes without a copy redirect.
                if !reply.is_error() && reply != Frame::Null {
                    assert_eq!(reply.text(), kind.value(number), "{}", kind.key(number));
                    found[number] += 1;
                }
            }
        }
        found[numbers.clone()].iter().all(|found| *found >= copies)
    });

    let unreadable = fields(cluster, "compression_unreadable_values");
    assert!(unreadable.iter().all(|count| count == "0"));
}

/// Waits until each node has exactly one dictionary, and compresses with it.
fn wait_for_sweeps(cluster: &Cluster) {
    cluster.wait("each node has one dictionary", || {
        let is_everywhere = |field, value| fields(cluster, field).iter().all(|own| own == value);
        is_everywhere("compression_state", "on") && is_everywhere("compression_dictionaries", "1")
    });
}

/// Waits until all nodes have the same dictionary, and no other.
fn wait_for_one_dictionary(cluster: &Cluster) {
    cluster.wait("all nodes have the same dictionary", || {
        let names = BTreeSet::from_iter(fields(cluster, "compression_dictionary"));
        names.len() == 1 && !names.contains("")
    });
    wait_for_sweeps(cluster);
}

/// Kills the last node, and waits until the others serve its slots.
fn fail_over(cluster: &mut Cluster) {
    let victim = cluster.id(2);
    cluster.kill(2);
    cluster.wait("the replicas serve all slots", || {
        (0..2).all(|node| {
            cluster.has_failed_over(node, &victim) && cluster.info(node, "cluster_state") == "ok"
        })
    });
}

/// The bytes of all copies that the first two nodes have sent.
fn migrated_bytes(cluster: &Cluster) -> usize {
    let bytes_of = |node| {
        cluster
            .info(node, "cluster_stats_migrated_bytes")
            .parse::<usize>()
    };
    (0..2).map(|node| bytes_of(node).expect("a number")).sum()
}

#[test]
fn a_node_that_returns_empty_gets_the_dictionary_and_stored_bytes() {
    let mut cluster = start("auto", "8mb");
    write(&cluster, Kind::Order, 0..DOCUMENTS);
    wait_for_one_dictionary(&cluster);
    wait_for_copies(&cluster, Kind::Order, 0..DOCUMENTS, 2);

    fail_over(&mut cluster);
    let before = migrated_bytes(&cluster);
    cluster.run(2, 3);
    cluster.wait_ok();
    wait_for_copies(&cluster, Kind::Order, 0..DOCUMENTS, 2);

    // The node has two thirds of the documents.
    let plain_bytes = DOCUMENTS * 2 / 3 * Kind::Order.value(0).len();
    let sent_bytes = migrated_bytes(&cluster) - before;
    assert!(
        (1..plain_bytes / 2).contains(&sent_bytes),
        "{sent_bytes} bytes for {plain_bytes} plain ones\n{}",
        cluster.output()
    );
    assert_eq!(fields(&cluster, "evicted_keys"), ["0"; 3]);
    let names = fields(&cluster, "compression_dictionary");
    assert!(names[..2].contains(&names[2]), "{names:?}");
}

#[test]
fn a_node_without_compression_gets_plain_values() {
    let mut cluster = start("yes", "64mb");
    write(&cluster, Kind::Order, 0..FEW);
    wait_for_sweeps(&cluster);

    // The node gets the first documents in a copy, and the others in its streams.
    fail_over(&mut cluster);
    cluster.run_with_flags(2, 3, &NEVER);
    cluster.wait_ok();
    write(&cluster, Kind::Order, FEW..2 * FEW);
    wait_for_copies(&cluster, Kind::Order, 0..2 * FEW, 2);

    let mut plain = cluster.connect(2);
    assert!(plain.line("DBSIZE").integer() > 0);
    assert_eq!(count(&mut plain, "compressed_values"), 0);
    assert_eq!(count(&mut plain, "compression_dictionaries"), 0);
}

#[test]
fn values_stay_right_and_old_dictionaries_are_freed_when_the_data_changes() {
    let mut cluster = start("yes", "64mb");
    write(&cluster, Kind::Order, 0..FEW);
    wait_for_sweeps(&cluster);
    let old = fields(&cluster, "compression_dictionary");

    // The dictionaries change while pages are on their way to the replicas.
    let mut pages = 0;
    cluster.wait("each node has a new dictionary", || {
        write(&cluster, Kind::Page, pages..pages + FEW / 4);
        pages += FEW / 4;
        let names = fields(&cluster, "compression_dictionary");
        names.iter().all(|name| !old.contains(name))
    });
    wait_for_copies(&cluster, Kind::Page, 0..pages, 2);
    wait_for_sweeps(&cluster);

    fail_over(&mut cluster);
    wait_for_copies(&cluster, Kind::Order, 0..FEW, 1);
    wait_for_copies(&cluster, Kind::Page, 0..pages, 1);
    wait_for_sweeps(&cluster);
}

/// Number of long pages and of bitmaps. Each node has some of them.
const LONG_STRINGS: usize = 6;
const BITMAP_BYTES: usize = 300_000;

fn long_page(number: usize) -> String {
    let teasers = (0..400).map(|teaser| Kind::Page.value(1_000 * number + teaser));
    teasers.collect()
}

/// Waits until each long page and each bitmap has at least so many `copies`, of which all pages are
/// compressed. No bitmap may ever be compressed.
fn wait_for_long_strings(cluster: &Cluster, copies: usize) {
    for number in 0..LONG_STRINGS {
        let page = long_page(number);
        let [page_key, bitmap_key] = ["long", "bitmap"].map(|name| format!("{name}:{number}"));
        cluster.wait(
            &format!("{page_key} and {bitmap_key} have {copies} copies"),
            || {
                let mut readers = readers(cluster);
                let mut read = |words: &[&str]| -> Vec<Frame> {
                    let replies = readers.iter_mut().map(|reader| reader.cmd(words));
                    let is_value = |reply: &Frame| !reply.is_error() && *reply != Frame::Null;
                    replies.filter(is_value).collect()
                };

                let pages = read(&["GET", &page_key]);
                assert!(pages.iter().all(|value| value.text() == page));
                let page_sizes = read(&["MEMORY", "USAGE", &page_key]);
                let is_compressed = |size: &Frame| (size.integer() as usize) < page.len() / 2;

                let bit_counts = read(&["BITCOUNT", &bitmap_key]);
                let bitmap_sizes = read(&["MEMORY", "USAGE", &bitmap_key]);
                for size in &bitmap_sizes {
                    assert!(size.integer() as usize >= BITMAP_BYTES, "{bitmap_key}");
                }

                let all = [&pages, &page_sizes, &bit_counts, &bitmap_sizes];
                all.iter().all(|replies| replies.len() >= copies)
                    && page_sizes.iter().all(is_compressed)
                    && bit_counts.iter().all(|bits| bits.integer() == 2)
            },
        );
    }
}

#[test]
fn a_long_page_is_compressed_and_a_bitmap_is_plain_at_each_node() {
    let mut cluster = start("yes", "64mb");
    write(&cluster, Kind::Order, 0..FEW);
    wait_for_sweeps(&cluster);

    let mut client = cluster.client();
    let last_bit = (8 * BITMAP_BYTES - 1).to_string();
    for number in 0..LONG_STRINGS {
        let reply = client.cmd(&["SET", &format!("long:{number}"), &long_page(number)]);
        assert_eq!(reply.text(), "OK");
        for bit in [&last_bit, "7"] {
            let reply = client.cmd(&["SETBIT", &format!("bitmap:{number}"), bit, "1"]);
            assert!(!reply.is_error(), "{reply}");
        }
    }
    wait_for_long_strings(&cluster, 2);

    fail_over(&mut cluster);
    wait_for_long_strings(&cluster, 1);

    cluster.run(2, 3);
    cluster.wait_ok();
    wait_for_sweeps(&cluster);
    wait_for_long_strings(&cluster, 2);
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

    fail_over(&mut cluster);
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

#[test]
fn a_collection_of_several_times_the_limit_survives_a_failover_and_a_refill() {
    const ELEMENTS: usize = 40_000;
    for shape in [Shape::OneList, Shape::OneHash] {
        let own = [
            "--maxmemory",
            "8mb",
            "--maxmemory-policy",
            "noeviction",
            "--dir",
            "{dir}",
        ];
        let mut cluster = Cluster::start(3, &[SHORT_TIMEOUT, &own].concat());
        cluster.wait_ok();
        let key = Kind::Order.key(0);
        let owner = |cluster: &Cluster| {
            let mut nodes = cluster.running().into_iter();
            nodes.find(|node| !cluster.connect(*node).cmd(&["TYPE", &key]).is_error())
        };
        let first = owner(&cluster).expect("the key has a primary");
        // So small a replica has no room for what arrives during its first training, and would ask
        // for a refusal. A node that starts again has the default.
        for node in cluster.running() {
            cluster
                .connect(node)
                .check("CONFIG SET compression yes", "OK");
        }
        shape.write(&mut cluster.connect(first), Kind::Order, 0..FEW);
        cluster.wait("both copies are compressed", || {
            let nodes = cluster.running().into_iter();
            let counts = nodes.map(|node| count(&mut cluster.connect(node), "compressed_values"));
            counts.filter(|values| *values > 0).count() == 2
        });
        shape.write(&mut cluster.connect(first), Kind::Order, FEW..ELEMENTS);

        // The replica takes over, and refills the other node. That takes over next.
        for _ in 0..2 {
            cluster.wait_ok();
            let victim = owner(&cluster).expect("the key has a primary");
            cluster.kill(victim);
            cluster.wait("a replica takes over", || owner(&cluster).is_some());
            cluster.run(victim, 3);
        }
        cluster.wait_ok();
        let last = owner(&cluster).expect("the key has a primary");
        shape.drain(&mut cluster.connect(last), Kind::Order, 0..ELEMENTS);
    }
}
