//! Clients that make a server copy large values.

use std::net::SocketAddr;
use std::thread;

use crate::client::{Client, encode};
use crate::limits::{MEGABYTE, peak_bytes};

pub const FLAGS: [&str; 4] = ["--maxmemory", "64mb", "--threads", "4"];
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

pub fn check_peaks(processes: &[u32], case: &str) {
    for process in processes {
        let bytes = peak_bytes(*process);
        assert!(
            bytes <= PEAK_MAX_BYTES,
            "{case}: a peak of {} MB",
            bytes / MEGABYTE
        );
    }
}

pub fn check_pipelines(address: SocketAddr, processes: &[u32]) {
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
