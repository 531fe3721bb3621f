//! Nodes with flash tiers, through their gateways: spilled strings at replicas, in copies, and on shared links.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::{LONG_HOLD, connect, key_of, metric, start, start_measured};
use crate::support::client::{Client, encode};
use crate::support::cluster::{Cluster, SHORT_TIMEOUT};
use crate::support::documents::count;
use crate::support::frame::Frame;
use crate::support::server::{SetOnDrop, wait_until};
use larder::base::rng::Rng;

const TIER: &[&str] = &["--flash-size", "64mb"];
/// Flags of nodes whose commands spill their strings at once. Each write buffer holds 448 KB.
const EAGER: &[&str] = &["--flash-dir", "{dir}", "--debug-spill-all", "yes"];
const VALUE_BYTES: usize = 4000;
/// Keys of one round trip. They take less than half of the smallest write buffers.
const BATCH: usize = 24;
/// Bytes that may stay in the open write buffer of a node with 8 MB.
const OPEN_BUFFER_BYTES: usize = 40_000;

fn name(number: usize) -> String {
    format!("page:{number}")
}

/// A text that differs for each number.
fn value(number: usize) -> String {
    let word = format!("{:016x}", Rng::seeded(number as u64).next_u64());
    word.repeat(VALUE_BYTES / word.len())
}

#[track_caller]
fn write(client: &mut Client, numbers: Range<usize>) {
    let request = |number| encode(&["SET", &name(number), &value(number)]);
    client.send_raw(&numbers.clone().map(request).collect::<Vec<_>>().concat());
    for _ in numbers {
        client.expect("OK");
    }
}

/// Reads keys with one MGET, and returns how many exist. Each of those must have its value.
#[track_caller]
fn verify(client: &mut Client, numbers: &[usize]) -> usize {
    let request: Vec<String> =
        ["MGET".to_owned()].into_iter().chain(numbers.iter().copied().map(name)).collect();
    let mut found = 0;
    for (&number, reply) in numbers.iter().zip(client.cmd(&request).items()) {
        if *reply != Frame::Null {
            assert!(reply.text() == value(number), "{} has another value", name(number));
            found += 1;
        }
    }
    found
}

/// The sum of a field of INFO over some nodes.
fn sum(cluster: &Cluster, nodes: &[usize], field: &str) -> usize {
    nodes.iter().map(|&node| count(&mut cluster.connect(node), field)).sum()
}

/// Waits until the replicas have all changes, and the disks all spills. Writers do not, so a busy machine would cost keys.
fn wait_for_disks(gateway: &mut Client, nodes: &mut [Client]) {
    gateway.line("WAIT 1 0");
    for node in nodes {
        wait_until("the disk has kept up", || {
            let info = node.line("INFO flash").text();
            let field = |name| info.lines().find_map(|line| line.strip_prefix(name)?.parse::<usize>().ok());
            field("flash_written_bytes:").expect("a tier") + OPEN_BUFFER_BYTES
                >= field("flash_spilled_bytes:").expect("a tier")
        });
    }
}

/// Runs a step of the operator while a client writes small keys through the gateway of node 0.
fn while_writing(cluster: &mut Cluster, step: impl FnOnce(&mut Cluster)) {
    let mut client = connect(cluster, 0);
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for number in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                // A write that is in flight at a crash gets an error.
                client.line(&format!("SET counter:{} {number}", number % 500));
                thread::sleep(Duration::from_millis(5));
            }
        });
        let _done = SetOnDrop(&is_done);
        step(cluster);
    });
}

#[test]
fn full_nodes_keep_their_spilled_strings_over_a_restart_of_all_a_crash_a_join_and_a_drain() {
    const KEYS: usize = 250 * BATCH;
    let mut cluster =
        start(&[SHORT_TIMEOUT, LONG_HOLD, TIER, &["--maxmemory", "8mb", "--dir", "{dir}"]].concat());
    let mut client = connect(&cluster, 0);
    let mut nodes: Vec<Client> = (0..3).map(|node| cluster.connect(node)).collect();
    for first in (0..KEYS).step_by(BATCH) {
        write(&mut client, first..first + BATCH);
        wait_for_disks(&mut client, &mut nodes);
    }
    let spilled = sum(&cluster, &[0, 1, 2], "flash_values");
    assert!(spilled > KEYS, "less than half of the keys and their copies are spilled: {spilled}");
    let assert_kept = |cluster: &Cluster, after: &str| {
        let mut client = connect(cluster, 0);
        let exists: Vec<String> = ["EXISTS".to_owned()].into_iter().chain((0..KEYS).map(name)).collect();
        let kept = client.cmd(&exists).integer() as usize;
        let lost_copies = sum(cluster, &cluster.running(), "flash_lost_copies");
        let report =
            format!("{after}: {kept} of {KEYS} keys, {lost_copies} lost copies\n{}", cluster.output());
        assert!(kept * 100 >= KEYS * 99 && lost_copies * 100 <= KEYS, "{report}");
        let mut nodes: Vec<Client> =
            cluster.running().into_iter().map(|node| cluster.connect(node)).collect();
        let sample: Vec<usize> = (0..KEYS).step_by(20).collect();
        let mut found = 0;
        for batch in sample.chunks(BATCH) {
            found += verify(&mut client, batch);
            wait_for_disks(&mut client, &mut nodes);
        }
        assert!(found * 100 >= sample.len() * 97, "{found} of {} were read {report}", sample.len());
        assert!(!cluster.output().contains("diverged"), "{report}");
    };
    assert_kept(&cluster, "after the writes");

    cluster.stop_together(&[0, 1, 2]);
    for node in 0..3 {
        cluster.run(node, 3);
    }
    cluster.wait_ok();
    assert_kept(&cluster, "after the restart");

    while_writing(&mut cluster, |cluster| {
        cluster.kill(2);
        cluster.wait_ok();
    });
    assert_kept(&cluster, "after the crash");

    while_writing(&mut cluster, |cluster| {
        cluster.join();
        cluster.wait_ok();
    });
    assert_kept(&cluster, "after the join");

    while_writing(&mut cluster, |cluster| {
        cluster.connect(1).check("CLUSTER DRAIN", "OK");
        cluster.wait("the node has left", || cluster.present_count(0) == 2);
        cluster.stop(1);
        cluster.wait_ok();
    });
    assert_kept(&cluster, "after the drain");
}

#[test]
fn a_node_without_a_tier_takes_spilled_strings_and_a_purge_finds_them_everywhere() {
    const KEYS: usize = 10 * BATCH;
    let port = super::GATEWAY_PORT.to_string();
    let mut cluster =
        Cluster::prepare(&[SHORT_TIMEOUT, LONG_HOLD, EAGER, &["--gateway-port", &port]].concat());
    for _ in 0..3 {
        cluster.add_address();
    }
    for (node, flags) in [TIER, TIER, &[]].into_iter().enumerate() {
        cluster.run_with_flags(node, 3, flags);
    }
    cluster.wait_ok();
    let mut client = connect(&cluster, 2);
    write(&mut client, 0..KEYS);
    client.check("WAIT 1 0", "1");
    wait_until("the strings are spilled", || sum(&cluster, &[0, 1], "flash_values") > KEYS / 2);

    // A replica leaves a spilled string to its primary, with or without a tier of its own.
    let key = key_of(&cluster, 0);
    client.check(&format!("SET {key} spilled"), "OK");
    client.check("WAIT 1 0", "1");
    let read_at = |node| {
        let mut replica = cluster.connect(node);
        replica.check("READONLY", "OK");
        replica.line(&format!("GET {key}")).to_string()
    };
    let mut redirects = [read_at(1), read_at(2)];
    redirects.sort();
    assert!(redirects[0].starts_with("-ASK ") && redirects[1].starts_with("-MOVED "), "{redirects:?}");
    assert!(redirects[0].ends_with(&cluster.address(0).to_string()), "{redirects:?}");

    let all: Vec<usize> = (0..KEYS).collect();
    cluster.kill(0);
    cluster.wait_ok();
    assert_eq!(verify(&mut client, &all), KEYS);
    assert!(client.line("PURGE PREFIX page:1").integer() > 0);
    let left = all.iter().filter(|number| !number.to_string().starts_with('1')).count();
    cluster.join();
    cluster.wait_ok();
    cluster.kill(1);
    cluster.wait("the replicas serve all slots", || {
        cluster.info(2, "cluster_state") == "ok" && cluster.present_count(2) == 2
    });
    assert_eq!(verify(&mut client, &all), left);
    assert!(!cluster.output().contains("diverged"), "{}", cluster.output());
}

#[test]
fn a_read_of_the_disk_keeps_its_order_and_delays_no_other_client_of_its_link() {
    const KEYS: usize = 25 * BATCH;
    let cluster = start_measured(
        &[TIER, EAGER, &["--cluster-replicas", "0", "--enable-debug-command", "yes"]].concat(),
    );
    let mut client = connect(&cluster, 0);
    write(&mut client, 0..KEYS);
    for node in 0..3 {
        let mut node = cluster.connect(node);
        wait_until("the first strings are on the disk", || count(&mut node, "flash_written_bytes") > 0);
    }

    // Some of these keys belong to the gateway's own node.
    let first: Vec<usize> = (0..BATCH).collect();
    let mget: Vec<String> = ["MGET".to_owned()].into_iter().chain(first.iter().copied().map(name)).collect();
    let overwrites = first.iter().map(|&number| encode(&["SET", &name(number), "later"]));
    client.send_raw(&[encode(&mget)].into_iter().chain(overwrites).collect::<Vec<_>>().concat());
    let values: Vec<String> = client.receive().items().iter().map(Frame::text).collect();
    assert!(values == first.iter().copied().map(value).collect::<Vec<_>>(), "a write has overtaken the read");
    for _ in &first {
        client.expect("OK");
    }
    assert!((0..3).all(|node| sum(&cluster, &[node], "flash_disk_reads") > 0));

    // A hash is never spilled.
    let hot = key_of(&cluster, 1);
    client.check(&format!("HSET {hot} field 1"), "1");
    let is_at_node = |number: &usize| !cluster.connect(1).cmd(&["EXISTS", &name(*number)]).is_error();
    let cold = (BATCH..KEYS).find(is_at_node).expect("every node has keys");
    let mut node = cluster.connect(1);
    let retries = || metric(&cluster, "larder_gateway_retries_total");
    let retries_before = retries();
    node.check("DEBUG FLASH-FAULT STALL", "OK");
    client.send(&["GET", &name(cold)]);
    wait_until("the read has left the shared link", || retries() > retries_before);
    connect(&cluster, 0).check(&format!("HGET {hot} field"), "\"1\"");
    node.check("DEBUG FLASH-FAULT NONE", "OK");
    // The key is evicted if the disk has not answered for two seconds.
    let reply = client.receive();
    assert!(reply == Frame::Null || reply.text() == value(cold));
}
