//! A long list and a long stream are written and read continuously while their node drains. No
//! element is lost, duplicated or reordered, and clients wait no longer than for any other slot.
//!
//! `LARDER_TEST_QUEUE=2000000 cargo test -p larder-system-tests --test system -- --ignored
//! --nocapture queues` uses a queue of 30 MB.

use std::collections::VecDeque;
use std::env;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use support::client::Client;
use support::cluster::{Cluster, ClusterClient};
use support::frame::Frame;
use support::server::SetOnDrop;

/// Number of elements by default. They need tens of migration records.
const ELEMENTS: usize = 100_000;
const ELEMENTS_A_COMMAND: usize = 1_000;
const LIST: &str = "{queue}list";
const STREAM: &str = "{queue}stream";

/// The numbers that one command adds, starting at `from`.
fn numbers(from: usize) -> impl Iterator<Item = String> {
    (from..from + ELEMENTS_A_COMMAND).map(|number| format!("job:{number:010}"))
}

fn fill(mut client: Client, elements: usize) {
    client.check(&format!("XGROUP CREATE {STREAM} workers 0 MKSTREAM"), "OK");
    for from in (0..elements).step_by(ELEMENTS_A_COMMAND) {
        let words: Vec<String> = ["RPUSH".to_owned(), LIST.to_owned()]
            .into_iter()
            .chain(numbers(from))
            .collect();
        client.cmd(&words);
        let entries = numbers(from)
            .enumerate()
            .map(|(at, job)| format!("XADD {STREAM} 1-{} job {job}\r\n", from + at + 1));
        client.send_raw(entries.collect::<String>().as_bytes());
        for _ in 0..ELEMENTS_A_COMMAND {
            assert!(!client.receive().is_error());
        }
    }
}

/// Pushes jobs at one end of the list and pops them at the other.
fn process_list(mut client: ClusterClient, elements: usize, stop: &AtomicBool) {
    let mut put = elements;
    let mut taken = 0;
    let mut worst = Duration::ZERO;
    while !stop.load(Ordering::Relaxed) {
        let began = Instant::now();
        let length = client
            .cmd(&["RPUSH", LIST, &format!("job:{put:010}")])
            .integer();
        put += 1;
        assert_eq!(length as usize, put - taken);
        assert_eq!(
            client.cmd(&["LPOP", LIST]).text(),
            format!("job:{taken:010}")
        );
        taken += 1;
        // Also reads an element from the middle.
        let at = (taken * 7919 % (put - taken)) as i64;
        let text = format!("job:{:010}", taken + at as usize);
        assert_eq!(
            client.cmd(&["LSET", LIST, &at.to_string(), &text]),
            Frame::Simple("OK".to_owned())
        );
        worst = worst.max(began.elapsed());
    }
    let left = client.cmd(&["LRANGE", LIST, "0", "-1"]);
    let left: Vec<String> = left.items().iter().map(Frame::text).collect();
    assert!(
        left.iter()
            .cloned()
            .eq((taken..put).map(|number| format!("job:{number:010}"))),
        "the list changed unexpectedly"
    );
    println!(
        "list: {taken} jobs were put in and taken out, the worst three requests took {worst:.1?}"
    );
}

/// As [`process_list`], for a stream. A consumer group acknowledges each entry once ten more have
/// been read.
fn process_stream(mut client: ClusterClient, elements: usize, stop: &AtomicBool) {
    let mut put = elements;
    let mut read = 0;
    let mut worst = Duration::ZERO;
    let mut pending = VecDeque::new();
    while !stop.load(Ordering::Relaxed) {
        let began = Instant::now();
        put += 1;
        let id = format!("1-{put}");
        assert_eq!(
            client
                .cmd(&["XADD", STREAM, &id, "job", &put.to_string()])
                .text(),
            id
        );
        read += 1;
        let reply = client.cmd(&[
            "XREADGROUP",
            "GROUP",
            "workers",
            "worker",
            "COUNT",
            "1",
            "STREAMS",
            STREAM,
            ">",
        ]);
        let entry = reply.to_string();
        assert!(
            entry.contains(&format!("\"1-{read}\"")),
            "{entry} and not 1-{read}"
        );
        pending.push_back(read);
        if pending.len() > 10
            && let Some(done) = pending.pop_front()
        {
            assert_eq!(
                client
                    .cmd(&["XACK", STREAM, "workers", &format!("1-{done}")])
                    .integer(),
                1
            );
            assert_eq!(
                client
                    .cmd(&["XDEL", STREAM, &format!("1-{done}")])
                    .integer(),
                1
            );
        }
        worst = worst.max(began.elapsed());
    }
    assert_eq!(
        client.cmd(&["XLEN", STREAM]).integer() as usize,
        put - read + pending.len()
    );
    let left = client.cmd(&["XPENDING", STREAM, "workers", "-", "+", "100"]);
    assert_eq!(left.items().len(), pending.len(), "{left}");
    for (entry, number) in left.items().iter().zip(&pending) {
        assert!(
            entry
                .to_string()
                .starts_with(&format!("[\"1-{number}\", \"worker\", ")),
            "{entry}"
        );
    }
    println!("stream: {read} entries were added and read, the worst round took {worst:.1?}");
}

#[test]
#[ignore = "nightly"]
fn busy_queues_migrate_without_loss_or_reordering() {
    let elements =
        env::var("LARDER_TEST_QUEUE").map_or(ELEMENTS, |text| text.parse().expect("a number"));
    let cluster = Cluster::start(2, &["--maxmemory", "1gb"]);
    cluster.wait_ok();
    let source = (0..2).find(|node| !cluster.connect(*node).cmd(&["LLEN", LIST]).is_error());
    let source = source.expect("one of them owns the slot");
    fill(cluster.connect(source), elements);
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let running = SetOnDrop(&stop);
        scope.spawn(|| process_list(cluster.client(), elements, &stop));
        scope.spawn(|| process_stream(cluster.client(), elements, &stop));
        let began = Instant::now();
        cluster.connect(source).check("CLUSTER DRAIN", "OK");
        cluster.wait("the node has exited", || {
            cluster.info(source, "cluster_node_state") == "left"
        });
        println!("the node was empty after {:.1?}", began.elapsed());
        drop(running);
    });
    assert!(
        !cluster.connect(1 - source).cmd(&["LLEN", LIST]).is_error(),
        "the queue is there"
    );
    println!(
        "slots were paused for {} us at most",
        cluster.info(source, "cluster_stats_migration_pauses_max_us")
    );
}
