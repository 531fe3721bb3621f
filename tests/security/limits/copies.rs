//! Commands, links and replicas copy large values. Clients that read their replies stay connected, and the bound holds.

use std::net::SocketAddr;
use std::thread;

use super::{GATEWAY_PORT, MEGABYTE, peak_bytes};
use crate::support::client::{Client, encode};
use crate::support::cluster::Cluster;
use crate::support::compression::NEVER;
use crate::support::server::{Server, wait_until};

const FLAGS: [&str; 4] = ["--maxmemory", "64mb", "--threads", "4"];
const PEAK_MAX_BYTES: usize = (64 + 64 / 4 + 32) * MEGABYTE;
/// The values of all clients together take an eighth of `maxmemory`.
const VALUE_BYTES: usize = 4 * MEGABYTE;
const CLIENTS: usize = 2;
/// The pipelines of a client, in which `K` stands for its key and `V` for the value.
const PIPELINES: [&[&[&str]]; 5] = [
    &[&["EVAL", "return ARGV[1]", "1", "K", "V"]],
    &[&["MULTI"], &["SET", "K", "V"], &["GETDEL", "K"], &["EXEC"]],
    &[&["BLPOP", "K", "0.2"], &["ECHO", "V"]],
    &[&["SET", "K", "V"], &["GETDEL", "K"]],
    &[&["RPUSH", "K", "V"], &["LPOP", "K"]],
];

fn fill(client: &mut Client) {
    for number in 0..440 {
        client.check(&format!("SETRANGE fill:{number} 249999 x"), "250000");
    }
}

fn run_client(address: SocketAddr, number: usize, pipeline: &[&[&str]]) {
    let mut client = Client::connect(address).expect("a connection");
    let key = format!("key:{number}");
    let value = "v".repeat(VALUE_BYTES);
    let mut requests = Vec::new();
    for request in pipeline {
        let words = request.iter().map(|word| match *word {
            "K" => key.as_str(),
            "V" => value.as_str(),
            other => other,
        });
        requests.extend(encode(&words.collect::<Vec<_>>()));
    }
    for _ in 0..3 {
        client.send_raw(&requests);
        for request in pipeline {
            let reply = client.reply();
            assert!(!reply.is_error(), "{request:?}: {reply}");
        }
    }
}

fn check_peaks(processes: &[u32], case: &str) {
    for process in processes {
        let bytes = peak_bytes(*process);
        assert!(bytes <= PEAK_MAX_BYTES, "{case}: a peak of {} MB", bytes / MEGABYTE);
    }
}

fn check_pipelines(address: SocketAddr, processes: &[u32]) {
    for pipeline in PIPELINES {
        fill(&mut Client::connect(address).expect("a connection"));
        thread::scope(|scope| {
            for number in 0..CLIENTS {
                scope.spawn(move || run_client(address, number, pipeline));
            }
        });
        check_peaks(processes, &format!("{pipeline:?}"));
    }
}

fn start_cluster() -> (Cluster, SocketAddr) {
    let port = GATEWAY_PORT.to_string();
    let cluster = Cluster::start(3, &[&FLAGS[..], &NEVER[..], &["--gateway-port", &port]].concat());
    cluster.wait_ok();
    let gateway = SocketAddr::new(cluster.address(0).ip(), GATEWAY_PORT);
    (cluster, gateway)
}

#[test]
fn copies_are_bounded_on_a_single_server() {
    let server = Server::start(&[&FLAGS[..], &NEVER[..]].concat());
    check_pipelines(server.address(), &[server.pid()]);
}

#[test]
fn copies_are_bounded_at_a_gateway_and_its_replicas() {
    let (cluster, gateway) = start_cluster();
    check_pipelines(gateway, &[0, 1, 2].map(|node| cluster.pid(node)));
}

/// The cache fills faster than the timer measures its free memory.
#[test]
fn a_reply_cannot_take_the_memory_that_keys_have_just_taken() {
    let server = Server::start(&[&FLAGS[..], &NEVER[..]].concat());
    let mut client = server.connect();
    for number in 0..60 {
        client.check(&format!("SETRANGE fill:{number} 999999 x"), "1000000");
    }
    let script = "local t, v = {}, string.rep('v', 100000) for i = 1, 700 do t[i] = v end return t";
    client.send(&["EVAL", script, "0"]);
    let mut observer = server.connect();
    wait_until("the script has run", || {
        observer.line("INFO commandstats").to_string().contains("cmdstat_eval")
    });
    check_peaks(&[server.pid()], "a reply after fast writes");
}
