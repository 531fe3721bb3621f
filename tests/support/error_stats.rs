//! The errors that a server has counted, and those that a client has received.

use std::collections::BTreeMap;

use super::client::Client;
use super::frame::Frame;

/// Numbers of errors by code.
pub type ErrorStats = BTreeMap<String, u64>;

/// The counts in INFO. Their sum must be `total_error_replies`.
#[track_caller]
pub fn error_stats(client: &mut Client) -> ErrorStats {
    let info = client.line("INFO stats errorstats").text();
    let counts = info
        .lines()
        .filter_map(|line| line.strip_prefix("errorstat_")?.split_once(":count="));
    let stats: ErrorStats = counts
        .map(|(code, count)| (code.to_owned(), count.parse().expect("a number")))
        .collect();
    let total = format!("total_error_replies:{}", stats.values().sum::<u64>());
    assert!(
        info.lines().any(|line| line == total),
        "no {total} in\n{info}"
    );
    stats
}

/// Adds the errors in a reply, at any level of its arrays.
pub fn add_errors(stats: &mut ErrorStats, reply: &Frame) {
    match reply {
        Frame::Error(line) => {
            *stats
                .entry(line.split(' ').next().unwrap_or_default().to_owned())
                .or_default() += 1;
        }
        Frame::Array(elements) => {
            for element in elements {
                add_errors(stats, element);
            }
        }
        _ => {}
    }
}
