//! Jobs and sessions beside a cache, with the default policy. One server and a cluster must treat
//! them alike.

use std::ops::Range;

use crate::client::{Client, encode};
use crate::documents::noise;
use crate::frame::Frame;

/// The size of a page, a job and a session. None of them can be compressed.
pub const VALUE_BYTES: usize = 1000;
/// Requests of one pipeline.
const BATCH: usize = 50;

/// Runs a request for each number, and returns the replies. `#` in a word stands for the number,
/// and the word `VALUE` for a value.
pub fn run_each(client: &mut Client, line: &str, numbers: Range<usize>) -> Vec<Frame> {
    let request = |number: &usize| {
        let word = |word: &str| match word {
            "VALUE" => noise(*number, VALUE_BYTES),
            _ => word.replace('#', &number.to_string()),
        };
        encode(&Vec::from_iter(line.split(' ').map(word)))
    };

    let mut replies = Vec::new();
    for batch in Vec::from_iter(numbers).chunks(BATCH) {
        client.send_raw(&Vec::from_iter(batch.iter().flat_map(request)));
        replies.extend(batch.iter().map(|_| client.receive()));
    }
    replies
}

/// As [`run_each`]. No request may fail.
#[track_caller]
pub fn write_each(client: &mut Client, line: &str, numbers: Range<usize>) {
    let error = run_each(client, line, numbers)
        .into_iter()
        .find(Frame::is_error);
    assert!(error.is_none(), "{line}: {error:?}");
}

/// Stores waiting jobs in each form that the libraries use, and the counter of their ids.
pub fn add_jobs(client: &mut Client, count: usize) {
    for line in [
        "RPUSH list VALUE",
        "ZADD scheduled # job:#",
        "XADD stream * job VALUE",
        "SADD ids #",
        "HSET job:# data VALUE",
        "INCR id",
    ] {
        write_each(client, line, 0..count);
    }
}

/// Checks that all jobs of [`add_jobs`] exist.
#[track_caller]
pub fn assert_jobs(client: &mut Client, count: usize) {
    for line in ["LLEN list", "ZCARD scheduled", "XLEN stream", "SCARD ids"] {
        client.check(line, &count.to_string());
    }
    client.check("GET id", &format!("\"{count}\""));
    assert_eq!(count_existing(client, "job:#", count), count);
}

/// Uses the keys of a pattern, and returns how many exist.
pub fn count_existing(client: &mut Client, pattern: &str, count: usize) -> usize {
    let replies = run_each(client, &format!("TOUCH {pattern}"), 0..count);
    replies.iter().map(|reply| reply.integer() as usize).sum()
}

/// Pushes jobs to the list `backlog` until one gets `OOM`. Returns the number that were accepted.
#[track_caller]
pub fn fill_backlog(client: &mut Client) -> usize {
    let mut accepted = 0;
    for first in (0..1_000_000).step_by(BATCH) {
        let replies = run_each(client, "RPUSH backlog VALUE", first..first + BATCH);
        accepted += replies.iter().filter(|reply| !reply.is_error()).count();
        if let Some(error) = replies.iter().find(|reply| reply.is_error()) {
            assert!(error.to_string().starts_with("-OOM "), "{error}");
            return accepted;
        }
    }
    panic!("no job was refused");
}
