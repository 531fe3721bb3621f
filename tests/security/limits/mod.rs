//! Each [way](ways) to make a server hold bytes meets each entrance, in a full cache with the default limits.
//!
//! Resident memory stays within `maxmemory`, a quarter and 32 MB. A hostile client gets only errors that name a limit, or is
//! disconnected. A quiet client at the same entrance, which shares the gateway's links, sees no error.

mod copies;
mod fragmentation;
mod freed_pages;
mod growth;
mod ways;

use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use self::ways::{Form, HELD, KINDS, Keys, MERGED, VARIANTS, Way};
use crate::support::client::{Client, encode};
use crate::support::cluster::Cluster;
use crate::support::documents::noise;
use crate::support::frame::Frame;
use crate::support::limits::{CODE_MAX_BYTES, MEGABYTE, peak_bytes, status_bytes};
use crate::support::server::{Server, SetOnDrop};

const MAXMEMORY: &str = "32mb";
const PEAK_MAX_BYTES: usize = (32 + 32 / 4 + 32) * MEGABYTE;
const GATEWAY_PORT: u16 = 6380;

struct Entrance {
    name: &'static str,
    address: SocketAddr,
    database: usize,
    /// The hash tag of the keys that stay in one slot.
    tag: String,
    /// Whether a command may have keys of several slots.
    spans_slots: bool,
}

impl Entrance {
    fn connect(&self) -> Client {
        let mut client = Client::connect(self.address).expect("a connection");
        client.check(&format!("SELECT {}", self.database), "OK");
        client
    }

    /// Fills the memory of the node with the entrance's slot, and runs the setup of a way.
    fn prepare(&self, way: &Way, keys: &Keys) {
        let mut client = self.connect();
        client.check("FLUSHALL", "OK");
        for (line, repeats) in [("SETRANGE @fill:# 250000 x", 128)].iter().chain(way.setup) {
            for number in 0..*repeats {
                client.send(&keys.words(line, &number.to_string()));
            }
            for _ in 0..*repeats {
                let reply = client.reply();
                assert!(!reply.is_error(), "{}, {}: {line}: {reply}", self.name, way.name);
            }
        }
    }

    /// Sends the requests of all connections before it reads any reply. Returns the errors.
    fn attack(&self, way: &Way, form: Form, keys: &Keys) -> Vec<String> {
        let mut clients: Vec<Client> = (0..way.connections).map(|_| self.connect()).collect();
        for (number, client) in clients.iter_mut().enumerate() {
            // The server may close the connection before the end.
            let _ = client.try_send_raw(&keys.requests(way, form, number));
            let _ = client.try_send_raw(&encode(&["ECHO", "end"]));
        }
        let mut errors = Vec::new();
        for client in &mut clients {
            loop {
                match client.try_receive() {
                    Ok(Frame::Bulk(text)) if text == b"end" => break,
                    Ok(reply) => collect_errors(reply, &mut errors),
                    Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                        panic!("{}, {}, {form:?}: no reply", self.name, way.name)
                    }
                    Err(_) => break,
                }
            }
        }
        errors
    }

    /// Writes and reads a small key until `is_over`. Returns the first error.
    fn stay_quiet(&self, is_over: &AtomicBool) -> Option<String> {
        let mut client = self.connect();
        let key = format!("{{{}}}quiet", self.tag);
        let requests = [encode(&["SET", &key, &"v".repeat(2000)]), encode(&["GET", &key])].concat();
        while !is_over.load(Ordering::Relaxed) {
            client.send_raw(&requests);
            for _ in 0..2 {
                match client.try_receive() {
                    Ok(Frame::Error(error)) => return Some(error),
                    Ok(_) => {}
                    Err(error) => return Some(error.to_string()),
                }
            }
            thread::sleep(Duration::from_millis(2));
        }
        None
    }

    /// Runs one case. Returns its faults.
    fn run(&self, way: &Way, form: Form, processes: &[u32]) -> Vec<String> {
        let keys = Keys { in_slot: format!("{{{}}}", self.tag), anywhere: "any:".to_owned() };
        self.prepare(way, &keys);
        for process in processes {
            fs::write(format!("/proc/{process}/clear_refs"), "5").expect("the peak is reset");
        }
        let is_over = AtomicBool::new(false);
        let mut faults = thread::scope(|scope| {
            let quiet = scope.spawn(|| self.stay_quiet(&is_over));
            let end = SetOnDrop(&is_over);
            let mut errors = self.attack(way, form, &keys);
            drop(end);
            errors.retain(|error| !error.contains("maxmemory") && !error.contains("lua-memory-limit"));
            errors.dedup();
            errors
                .extend(quiet.join().expect("no panic").map(|error| format!("the quiet client got {error}")));
            errors
        });
        let peaks: Vec<usize> = processes.iter().map(|process| peak_bytes(*process)).collect();
        let megabytes: Vec<usize> = peaks.iter().map(|bytes| bytes / MEGABYTE).collect();
        let case = format!("{}, {}, {form:?}", self.name, way.name);
        println!("{case}: {megabytes:?} MB");
        if peaks.iter().any(|bytes| *bytes > PEAK_MAX_BYTES) {
            faults.push(format!("peaks of {megabytes:?} MB"));
        }
        faults.iter().map(|fault| format!("{case}: {fault}")).collect()
    }
}

fn collect_errors(reply: Frame, errors: &mut Vec<String>) {
    match reply {
        Frame::Error(error) => errors.push(error),
        Frame::Array(elements) => {
            for element in elements {
                collect_errors(element, errors);
            }
        }
        _ => {}
    }
}

fn check_ways(ways: &[Way], entrances: &[Entrance], processes: &[u32]) {
    let mut faults = Vec::new();
    for entrance in entrances {
        for way in ways.iter().filter(|way| entrance.spans_slots || !way.line.contains('~')) {
            for form in way.forms {
                faults.extend(entrance.run(way, *form, processes));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// A hash tag of a slot that the first node owns.
fn tag(cluster: &Cluster) -> String {
    let mut client = cluster.connect(0);
    let mut tags = (0..).map(|number| format!("t{number}"));
    tags.find(|tag| !client.cmd(&["EXISTS", tag]).is_error()).expect("both nodes have slots")
}

fn start_cluster(replicas: &str) -> Cluster {
    let port = GATEWAY_PORT.to_string();
    let flags = ["--maxmemory", MAXMEMORY, "--gateway-port", &port, "--cluster-replicas", replicas];
    // With one worker, the quiet client shares its links with the hostile ones.
    let cluster = Cluster::start(2, &[&flags[..], &["--threads", "1"]].concat());
    cluster.wait_ok();
    cluster
}

fn check_cluster(replicas: &str, ways: &[Way], entrances: fn(&Cluster) -> Vec<Entrance>) {
    let cluster = start_cluster(replicas);
    check_ways(ways, &entrances(&cluster), &[cluster.pid(0), cluster.pid(1)]);
}

fn check_server(ways: &[Way], databases: &[usize]) {
    let server = Server::start(&["--maxmemory", MAXMEMORY, "--threads", "2"]);
    let entrance = |&database| {
        let name = if database == 0 { "database 0" } else { "another database" };
        Entrance { name, address: server.address(), database, tag: "t".into(), spans_slots: true }
    };
    check_ways(ways, &databases.iter().map(entrance).collect::<Vec<_>>(), &[server.pid()]);
}

fn gateway(name: &'static str, cluster: &Cluster, node: usize) -> Entrance {
    let address = SocketAddr::new(cluster.address(node).ip(), GATEWAY_PORT);
    Entrance { name, address, database: 0, tag: tag(cluster), spans_slots: true }
}

fn hash_slot_entrances(cluster: &Cluster) -> Vec<Entrance> {
    vec![
        Entrance { address: cluster.address(0), spans_slots: false, ..gateway("cluster port", cluster, 0) },
        gateway("gateway, local keys", cluster, 0),
        gateway("gateway, remote keys", cluster, 1),
    ]
}

/// One of the two nodes owns the database.
fn database_entrances(cluster: &Cluster) -> Vec<Entrance> {
    vec![
        Entrance { database: 1, ..gateway("first gateway, database 1", cluster, 0) },
        Entrance { database: 1, ..gateway("second gateway, database 1", cluster, 1) },
    ]
}

#[test]
fn each_kind_is_bounded_on_a_single_server() {
    check_server(KINDS, &[0, 1]);
}

#[test]
fn each_variant_is_bounded_on_a_single_server() {
    check_server(VARIANTS, &[0]);
}

#[test]
fn each_kind_is_bounded_in_the_hash_slots_of_a_cluster() {
    check_cluster("0", KINDS, hash_slot_entrances);
}

#[test]
fn each_kind_is_bounded_in_a_database_of_a_cluster() {
    check_cluster("0", KINDS, database_entrances);
}

#[test]
fn the_replies_that_a_gateway_merges_are_bounded() {
    check_cluster("0", MERGED, hash_slot_entrances);
}

#[test]
fn the_requests_that_a_failover_holds_are_bounded() {
    let mut cluster = Cluster::start(
        3,
        &[
            "--maxmemory",
            MAXMEMORY,
            "--gateway-port",
            &GATEWAY_PORT.to_string(),
            "--threads",
            "1",
            "--cluster-node-timeout",
            "4000",
        ],
    );
    cluster.wait_ok();
    let entrance = gateway("held requests", &cluster, 1);
    let keys = Keys { in_slot: format!("{{{}}}", entrance.tag), anywhere: "any:".to_owned() };
    cluster.fill((0..30_000).map(|number| (format!("fill:{number}"), noise(number, 2000))));
    cluster.wait_ok();
    let clients: Vec<Client> = (0..HELD.connections).map(|_| entrance.connect()).collect();
    let requests = keys.requests(&HELD, Form::Direct, 0);
    cluster.kill(0);
    thread::scope(|scope| {
        for mut client in clients {
            let requests = &requests;
            let cluster = &cluster;
            scope.spawn(move || {
                client.send_raw(requests);
                for _ in 0..HELD.repeats {
                    let reply = client.try_receive().map(|reply| reply.to_string());
                    assert!(matches!(reply.as_deref(), Ok("OK")), "{reply:?}\n{}", cluster.output());
                }
            });
        }
    });
    for node in [1, 2] {
        let bytes = peak_bytes(cluster.pid(node));
        assert!(bytes <= PEAK_MAX_BYTES, "node {node} has a peak of {} MB", bytes / MEGABYTE);
    }
}

#[test]
#[ignore = "nightly: takes minutes"]
fn each_variant_is_bounded_in_a_cluster() {
    check_cluster("0", VARIANTS, hash_slot_entrances);
    check_cluster("0", VARIANTS, database_entrances);
}

#[test]
#[ignore = "nightly: each write is also sent to a replica"]
fn each_kind_is_bounded_with_replicas() {
    check_cluster("1", KINDS, hash_slot_entrances);
    check_cluster("1", KINDS, database_entrances);
}
