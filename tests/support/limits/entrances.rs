//! Each [way](super::ways) to make a server hold bytes meets each entrance, in a full cache with
//! the default limits.
//!
//! Resident memory stays within `maxmemory`, a quarter and 32 MB. A hostile client gets only errors
//! that name a limit, or is disconnected. A quiet client at the same entrance, which shares the
//! gateway's links, sees no error.

use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::client::{Client, encode};
use crate::frame::Frame;
use crate::limits::ways::{Form, Keys, Way};
use crate::limits::{MEGABYTE, peak_bytes};
use crate::server::SetOnDrop;

pub const MAXMEMORY: &str = "32mb";
pub const PEAK_MAX_BYTES: usize = (32 + 32 / 4 + 32) * MEGABYTE;
/// The ways exceed the sizes for which the handbook promises that peak. A gateway's buffer
/// doubles while a reply of unknown length arrives, and the allocator keeps the smaller ones for a
/// moment: a list of 12 MB takes 27 MB, and a string of that size 12 MB.
pub const GATEWAY_PEAK_MAX_BYTES: usize = PEAK_MAX_BYTES + 32 / 2 * MEGABYTE;

pub struct Entrance {
    pub name: &'static str,
    pub address: SocketAddr,
    pub database: usize,
    /// The hash tag of the keys that stay in one slot.
    pub tag: String,
    /// Whether a command may have keys of several slots.
    pub spans_slots: bool,
    /// The most resident memory of each process.
    pub peak_max_bytes: usize,
}

impl Entrance {
    pub fn connect(&self) -> Client {
        let mut client = Client::connect(self.address).expect("a connection");
        client.check(&format!("SELECT {}", self.database), "OK");
        client
    }

    /// Fills the memory of the node with the entrance's slot, and runs the setup of a way.
    pub fn prepare(&self, way: &Way, keys: &Keys) {
        let mut client = self.connect();
        client.check("FLUSHALL", "OK");
        for (line, repeats) in [("SETRANGE @fill:# 250000 x", 128)].iter().chain(way.setup) {
            for number in 0..*repeats {
                client.send(&keys.words(line, &number.to_string()));
            }
            for _ in 0..*repeats {
                let reply = client.reply();
                assert!(
                    !reply.is_error(),
                    "{}, {}: {line}: {reply}",
                    self.name,
                    way.name
                );
            }
        }
    }

    /// Sends the requests of all connections before it reads any reply. Returns the errors.
    pub fn attack(&self, way: &Way, form: Form, keys: &Keys) -> Vec<String> {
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
    pub fn stay_quiet(&self, is_over: &AtomicBool) -> Option<String> {
        let mut client = self.connect();
        let key = format!("{{{}}}quiet", self.tag);
        let requests = [
            encode(&["SET", &key, &"v".repeat(2000)]),
            encode(&["GET", &key]),
        ]
        .concat();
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
    pub fn run(&self, way: &Way, form: Form, processes: &[u32]) -> Vec<String> {
        let keys = Keys {
            in_slot: format!("{{{}}}", self.tag),
            anywhere: "any:".to_owned(),
        };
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
            errors.retain(|error| {
                !error.contains("maxmemory") && !error.contains("lua-memory-limit")
            });
            errors.dedup();
            errors.extend(
                quiet
                    .join()
                    .expect("no panic")
                    .map(|error| format!("the quiet client got {error}")),
            );
            errors
        });
        let peaks: Vec<usize> = processes
            .iter()
            .map(|process| peak_bytes(*process))
            .collect();
        let megabytes: Vec<usize> = peaks.iter().map(|bytes| bytes / MEGABYTE).collect();
        let case = format!("{}, {}, {form:?}", self.name, way.name);
        println!("{case}: {megabytes:?} MB");
        if peaks.iter().any(|bytes| *bytes > self.peak_max_bytes) {
            faults.push(format!("peaks of {megabytes:?} MB"));
        }
        faults
            .iter()
            .map(|fault| format!("{case}: {fault}"))
            .collect()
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

pub fn check_ways(ways: &[Way], entrances: &[Entrance], processes: &[u32]) {
    let mut faults = Vec::new();
    for entrance in entrances {
        for way in ways
            .iter()
            .filter(|way| entrance.spans_slots || !way.line.contains('~'))
        {
            for form in way.forms {
                faults.extend(entrance.run(way, *form, processes));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
