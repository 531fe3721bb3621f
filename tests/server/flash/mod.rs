//! The flash tier of one server, with real processes and a real file.
//!
//! Tests that need certain keys on the disk use `debug-spill-all`.
//!
//! - `commands`: replies, and the reads that they take
//! - `crashes`: SIGKILL at random moments
//! - `faults`: disks that fail, stall or return other bytes
//! - `memory`: full caches, and the keys that stay in memory
//! - `overview`: the tier as operators see it
//! - `restarts`: snapshots, restarts, upgrades, and files that cannot be used

mod commands;
mod crashes;
mod faults;
mod memory;
mod overview;
mod restarts;

use std::ops::Range;
use std::path::PathBuf;

use tempfile::TempDir;

use crate::support::client::{Client, encode};
use crate::support::documents::{count, info, noise};
use crate::support::frame::Frame;
use crate::support::server::{Server, wait_until};

/// Flags of a server that spills at once. Its write buffers hold more than 3 MB, each of them 252 KB.
const EAGER: &[&str] =
    &["--maxmemory", "256mb", "--flash-size", "16mb", "--debug-spill-all", "yes", "--threads", "1"];
/// Length of each value.
const VALUE_BYTES: usize = 2000;
/// Keys of a server that [`Disk::with_cold_keys`] starts.
const KEYS: usize = 100;
/// Keys of one round trip.
const BATCH: usize = 20;

/// The directory of a server, which outlasts its process.
struct Disk(TempDir);

impl Disk {
    fn new() -> Self {
        Self(TempDir::new().expect("a directory"))
    }

    fn path(&self) -> &str {
        self.0.path().to_str().expect("UTF-8")
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("larder.flash")
    }

    /// Starts a server in this directory, and waits until it has loaded its snapshot.
    fn start(&self, flags: &[&str]) -> (Server, Client) {
        let server = Server::start(&[&["--dir", self.path()], flags].concat());
        let mut client = server.connect();
        wait_until("the snapshot is loaded", || info(&mut client, "loading") == "0");
        (server, client)
    }

    /// Starts an [`EAGER`] server whose [`KEYS`] are all on the disk.
    fn with_cold_keys(&self, flags: &[&str]) -> (Server, Client) {
        let (server, mut client) = self.start(&[EAGER, flags].concat());
        write(&mut client, "key:", 0..KEYS);
        write_out(&mut client);
        assert_eq!(count(&mut client, "flash_refused_values"), 0);
        (server, client)
    }
}

fn value(number: usize) -> String {
    noise(number, VALUE_BYTES)
}

/// Stores the values of some numbers. No write may fail.
#[track_caller]
fn write(client: &mut Client, prefix: &str, numbers: Range<usize>) {
    for batch in Vec::from_iter(numbers).chunks(BATCH) {
        let request = |&number: &usize| encode(&["SET", &format!("{prefix}{number}"), &value(number)]);
        client.send_raw(&batch.iter().map(request).collect::<Vec<_>>().concat());
        for _ in batch {
            client.expect("OK");
        }
    }
}

/// Reads keys, and returns how many exist. Each of those must have its value.
#[track_caller]
fn verify(client: &mut Client, prefix: &str, numbers: Range<usize>) -> usize {
    let mut found = 0;
    for batch in Vec::from_iter(numbers).chunks(BATCH) {
        let mut request = vec!["MGET".to_owned()];
        request.extend(batch.iter().map(|number| format!("{prefix}{number}")));
        for (&number, reply) in batch.iter().zip(client.cmd(&request).items()) {
            if *reply != Frame::Null {
                assert!(reply.text() == value(number), "{prefix}{number} has another value");
                found += 1;
            }
        }
    }
    found
}

/// Fills the open write buffer of an [`EAGER`] server with a value that no key keeps.
fn fill_buffer(client: &mut Client) {
    let filler = "f".repeat(300_000);
    assert_eq!(client.cmd(&["SET", "filler", &filler]).text(), "OK");
    client.check("DEL filler", "1");
}

/// Waits until all that an [`EAGER`] server has spilled has left its write buffers.
fn write_out(client: &mut Client) {
    let spilled_bytes = count(client, "flash_spilled_bytes");
    fill_buffer(client);
    wait_until("the values are written", || count(client, "flash_written_bytes") >= spilled_bytes);
}

fn keys(client: &mut Client) -> usize {
    client.line("DBSIZE").integer() as usize
}

/// A field of INFO health.
fn health(client: &mut Client, field: &str) -> String {
    let text = client.line("INFO health").text();
    text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).unwrap_or_default().to_owned()
}
