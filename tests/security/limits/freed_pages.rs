//! Fast writes to a full cache free pages faster than the next values reuse them. Resident memory
//! still grows by no more than 1.1 times `maxmemory` and 8 MB.

use std::ops::Range;
use std::thread;

use larder::base::rng::Rng;
use support::client::encode;
use support::server::Server;

use support::limits::{MEGABYTE, status_bytes};

const WRITERS: usize = 4;
/// The writes amount to this multiple of `maxmemory`.
const FILLINGS: usize = 4;
/// A writer reads its replies after this many bytes.
const BATCH_BYTES: usize = 64 * 1024;

/// Writes new keys until their values have `total_bytes`. Each doubling of the `lengths` is equally
/// likely. Returns the most anonymous memory that the server had after a batch. The kernel's own
/// peak includes the pages of the program's file, which it may reclaim at any time.
fn write(server: &Server, writer: usize, lengths: &Range<f64>, total_bytes: usize) -> usize {
    let mut client = server.connect();
    let mut rng = Rng::seeded(writer as u64);
    let value = "v".repeat(lengths.end as usize);
    let mut written_bytes = 0;
    let mut peak_bytes = 0;
    while written_bytes < total_bytes {
        let mut requests = Vec::new();
        let mut count = 0;
        while requests.len() < BATCH_BYTES {
            let exponent = rng.below(1000) as f64 / 1000.0;
            let length = (lengths.start * (lengths.end / lengths.start).powf(exponent)) as usize;
            requests.extend(encode(&[
                "SET",
                &format!("{writer}:{written_bytes}"),
                &value[..length],
            ]));
            written_bytes += length;
            count += 1;
        }
        client.send_raw(&requests);
        for _ in 0..count {
            assert_eq!(client.reply().to_string(), "OK");
        }
        peak_bytes = peak_bytes.max(status_bytes(server.pid(), "RssAnon:"));
    }
    peak_bytes
}

fn check_peak(megabytes: usize, threads: &str, lengths: &Range<f64>) {
    let maxmemory = format!("{megabytes}mb");
    // The bound is for the pages that writes free, without the buffers of a training.
    let server = &Server::start(&[
        "--maxmemory",
        &maxmemory,
        "--threads",
        threads,
        "--compression",
        "no",
    ]);
    let empty_bytes = status_bytes(server.pid(), "RssAnon:");
    let limit_bytes = megabytes * MEGABYTE;
    let total_bytes = FILLINGS * limit_bytes / WRITERS;
    let peak_bytes = thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| scope.spawn(move || write(server, writer, lengths, total_bytes)))
            .collect();
        writers
            .into_iter()
            .map(|writer| writer.join().expect("no panic"))
            .max()
            .expect("a writer")
    });
    let grown_bytes = peak_bytes - empty_bytes;
    let bound_bytes = limit_bytes + limit_bytes / 10 + 8 * MEGABYTE;
    println!(
        "grown by {} KB, of at most {} KB",
        grown_bytes >> 10,
        bound_bytes >> 10
    );
    assert!(grown_bytes <= bound_bytes);
}

#[test]
fn short_values_stay_within_the_bound() {
    check_peak(64, "2", &(100.0..2000.0));
}

#[test]
fn long_values_stay_within_the_bound() {
    check_peak(192, "1", &(100.0..1_000_000.0));
}
