//! Many clients read values from the flash tier at once, and stay within the bound together.

use std::sync::Barrier;
use std::thread;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{MEGABYTE, peak_bytes};
use crate::support::client::{Client, encode};
use crate::support::documents::{count, noise};
use crate::support::frame::Frame;
use crate::support::server::Server;

const CLIENTS: usize = 2000;
const DATA_BYTES: usize = 200 * MEGABYTE;

fn check(value_bytes: usize, requests: usize) {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("more files");
    let server = Server::start(&[
        "--maxmemory",
        "64mb",
        "--flash-size",
        "400mb",
        "--flash-dir",
        ".",
        "--threads",
        "2",
        "--compression",
        "no",
    ]);
    let mut client = server.connect();
    let keys = DATA_BYTES / value_bytes;
    let pool = noise(0, value_bytes + keys);
    let value = |key: usize| &pool[key..key + value_bytes];
    for key in 0..keys {
        assert_eq!(client.cmd(&["SET", &key.to_string(), value(key)]).text(), "OK");
    }
    client.check("SET hot value", "OK");
    let start = Barrier::new(CLIENTS);
    let read = |number: usize, mut reader: Client| {
        let wanted = (number * requests..).take(requests).map(|key| key % keys);
        let pipeline: Vec<u8> = wanted.clone().flat_map(|key| encode(&["GET", &key.to_string()])).collect();
        start.wait();
        reader.send_raw(&pipeline);
        for key in wanted {
            assert!(
                matches!(reader.reply(), Frame::Bulk(bytes) if bytes == value(key).as_bytes()),
                "key {key}"
            );
        }
    };
    let readers: Vec<Client> = (0..CLIENTS).map(|_| server.connect()).collect();
    thread::scope(|scope| {
        let threads: Vec<_> = readers
            .into_iter()
            .enumerate()
            .map(|(number, reader)| scope.spawn(move || read(number, reader)))
            .collect();
        let mut hot_reads = 0;
        while !threads.iter().all(|thread| thread.is_finished()) {
            client.check("GET hot", "\"value\"");
            hot_reads += 1;
        }
        println!("measured: {hot_reads} hot reads, a peak of {} MB", peak_bytes(server.pid()) / MEGABYTE);
    });
    assert!(peak_bytes(server.pid()) <= 112 * MEGABYTE);
    assert!(count(&mut client, "flash_disk_reads") > CLIENTS);
    assert_eq!(count(&mut client, "evicted_keys") + count(&mut client, "flash_blocking_reads"), 0);
}

#[test]
fn pipelines_of_long_cold_values_stay_within_the_bound() {
    check(200_000, 4);
}

#[test]
fn pipelines_of_short_cold_values_stay_within_the_bound() {
    check(16_000, 20);
}
