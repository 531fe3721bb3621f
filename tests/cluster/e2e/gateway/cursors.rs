//! A scan returns every element, also if another process serves its later calls.

use std::collections::HashSet;

use super::databases::connect_to;
use super::databases::moves::move_database;
use super::{key_of, list, start};
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::frame::Frame;
use support::server::{Server, wait_until};

/// Elements of each collection, and further keys in their slot.
const ELEMENTS: usize = 600;
const COUNT: usize = 20;
/// Calls that return half of the elements.
const HALF_CALLS: usize = ELEMENTS / COUNT / 2;

/// Sends a request and returns its reply.
type Call<'a> = &'a mut dyn FnMut(&[&str]) -> Frame;

/// A scan by a client that keeps cursors as doubles.
struct Scan {
    /// The words before the cursor.
    command: Vec<String>,
    cursor: f64,
    missing: HashSet<String>,
}

impl Scan {
    /// Writes a set, a hash, a sorted set and further keys with a hash tag. Returns their scans,
    /// SCAN being the last.
    fn prepare(call: Call<'_>, tag: &str) -> [Self; 4] {
        let names: Vec<String> = (0..ELEMENTS)
            .map(|number| format!("{{{tag}}}{number}"))
            .collect();
        let [set, hash, sorted] = ["set", "hash", "sorted"].map(|kind| format!("{{{tag}}}{kind}"));
        let elements = || names.iter().map(String::as_str);
        let writes: [Vec<&str>; 4] = [
            ["SADD", &set].into_iter().chain(elements()).collect(),
            ["HSET", &hash]
                .into_iter()
                .chain(elements().flat_map(|name| [name, "1"]))
                .collect(),
            ["ZADD", &sorted]
                .into_iter()
                .chain(elements().flat_map(|name| ["1", name]))
                .collect(),
            ["MSETNX"]
                .into_iter()
                .chain(elements().flat_map(|name| [name, "1"]))
                .collect(),
        ];
        for words in &writes {
            assert!(call(words).integer() > 0);
        }
        let commands: [&[&str]; 4] = [
            &["SSCAN", &set],
            &["HSCAN", &hash],
            &["ZSCAN", &sorted],
            &["SCAN"],
        ];
        commands.map(|command| Self {
            command: command.iter().map(|word| word.to_string()).collect(),
            cursor: 0.0,
            missing: names.iter().cloned().collect(),
        })
    }

    /// Makes one call. Returns whether the scan goes on.
    fn step(&mut self, call: Call<'_>) -> bool {
        let options = [
            self.cursor.to_string(),
            "COUNT".to_owned(),
            COUNT.to_string(),
        ];
        let words: Vec<&str> = self
            .command
            .iter()
            .chain(&options)
            .map(String::as_str)
            .collect();
        let reply = call(&words);
        let [next, elements] = reply.items() else {
            panic!("{words:?}: {reply}")
        };
        for element in list(elements) {
            self.missing.remove(&element);
        }
        self.cursor = next.text().parse().expect("a number");
        assert_eq!(
            self.cursor.to_string(),
            next.text(),
            "a double holds the cursor"
        );
        self.cursor != 0.0
    }
}

fn begin(scans: &mut [Scan], call: Call<'_>) {
    for scan in scans {
        assert!(
            (0..HALF_CALLS).all(|_| scan.step(call)),
            "{:?} has ended early",
            scan.command
        );
    }
}

#[track_caller]
fn finish(scans: &mut [Scan], call: Call<'_>) {
    for scan in scans.iter_mut() {
        assert!(
            (0..10 * HALF_CALLS).any(|_| !scan.step(call)),
            "{:?} does not end",
            scan.command
        );
    }
    let missed: Vec<_> = scans
        .iter()
        .map(|scan| (&scan.command[0], scan.missing.len()))
        .collect();
    assert!(
        missed.iter().all(|(_, count)| *count == 0),
        "elements were missed: {missed:?}"
    );
}

#[test]
fn scans_go_on_after_a_move_of_their_database() {
    let cluster = start(&[]);
    move_database(&cluster, 1, 1);
    let mut client = connect_to(&cluster, 0, 1);
    let call: Call<'_> = &mut |words| client.cmd(words);
    let mut scans = Scan::prepare(call, "a");
    begin(&mut scans, call);
    move_database(&cluster, 1, 2);
    finish(&mut scans, call);
}

#[test]
#[ignore = "nightly"]
fn scans_of_a_cluster_client_go_on_after_a_failover() {
    let mut cluster = start(SHORT_TIMEOUT);
    let mut client = cluster.client();
    let call: Call<'_> = &mut |words| client.cmd(words);
    let mut scans = Scan::prepare(call, &key_of(&cluster, 2));
    begin(&mut scans[..3], call);
    cluster.kill(2);
    finish(&mut scans[..3], call);
}

#[test]
#[ignore = "nightly"]
fn scans_end_if_a_client_alternates_between_primary_and_replica() {
    let cluster = Cluster::start(2, &[]);
    cluster.wait_ok();
    let mut nodes = [0, 1].map(|number| cluster.connect(number));
    let mut scans = Scan::prepare(&mut |words| nodes[0].cmd(words), &key_of(&cluster, 0));
    nodes[1].check("READONLY", "OK");
    let mut calls = 0;
    finish(&mut scans[..3], &mut |words| {
        calls += 1;
        match nodes[calls % 2].cmd(words) {
            Frame::Error(text) if text.starts_with("MOVED ") => nodes[0].cmd(words),
            reply => reply,
        }
    });
}

#[test]
#[ignore = "nightly"]
fn scans_go_on_after_a_restart_of_a_node_that_keeps_its_slots() {
    let mut cluster = Cluster::start(1, &["--dir", "{dir}"]);
    cluster.wait_ok();
    let mut client = cluster.connect(0);
    let mut scans = Scan::prepare(&mut |words| client.cmd(words), "a");
    begin(&mut scans, &mut |words| client.cmd(words));
    assert_eq!(cluster.stop(0), Some(0));
    cluster.run(0, 1);
    cluster.wait_ok();
    let mut client = cluster.connect(0);
    finish(&mut scans, &mut |words| client.cmd(words));
}

#[test]
fn scans_go_on_after_a_restart_of_a_single_server() {
    let dir = tempfile::tempdir().expect("a folder");
    let flags = ["--dir", dir.path().to_str().expect("UTF-8")];
    let mut server = Server::start(&flags);
    let mut client = server.connect();
    let mut scans = Scan::prepare(&mut |words| client.cmd(words), "a");
    begin(&mut scans, &mut |words| client.cmd(words));
    assert!(server.terminate().success());
    let server = Server::start(&flags);
    let mut client = server.connect();
    wait_until("the keys are loaded", || !client.line("PING").is_error());
    finish(&mut scans, &mut |words| client.cmd(words));
}
