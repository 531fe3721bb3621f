//! Fuzz target: the request scanner. It finds the same requests however the input is split, stays
//! within the input and never panics.
//!
//! The first byte selects the sizes of the reads and whether the connection has authenticated. The
//! rest is the input.

use larder::resp::request::{RequestLimits, Scan, Scanner};

/// One result of the scanner.
#[derive(Debug, PartialEq)]
enum Found {
    Request(Vec<Vec<u8>>, usize),
    Nothing(usize),
    Error(String),
}

pub fn run(input: &[u8]) {
    let Some((choice, wire)) = input.split_first() else {
        return;
    };
    let mut limits = RequestLimits::new(1 << 20, choice & 1 == 0);
    if choice & 2 != 0 {
        limits.args_max = 4;
        limits.inline_max_bytes = 16;
        limits.bulk_max_bytes = 8;
    }
    let whole = scan_all(wire, usize::MAX, &limits);
    let cut = scan_all(wire, usize::from(choice >> 2) + 1, &limits);
    assert_eq!(whole, cut, "splitting the input changed the result");
}

/// All results when the input arrives in reads of `read` bytes.
fn scan_all(wire: &[u8], read: usize, limits: &RequestLimits) -> Vec<Found> {
    let mut scanner = Scanner::new();
    let mut found = Vec::new();
    let mut start = 0;
    let mut end = read.min(wire.len());
    loop {
        let input = &wire[start..end];
        match scanner.scan(input, limits) {
            Scan::Incomplete { wanted_bytes } => {
                assert!(wanted_bytes > 0);
                if end == wire.len() {
                    return found;
                }
                end = end.saturating_add(read).min(wire.len());
            }
            Scan::Request { consumed_bytes } => {
                assert!(consumed_bytes > 0 && consumed_bytes <= input.len());
                let args = scanner.args(input);
                // Only its length limits an inline request.
                let args_max = if input[0] == b'*' {
                    limits.args_max
                } else {
                    limits.inline_max_bytes
                };
                assert!(!args.is_empty() && args.len() <= args_max);
                found.push(Found::Request(
                    args.iter().map(<[u8]>::to_vec).collect(),
                    consumed_bytes,
                ));
                start += consumed_bytes;
            }
            Scan::Nothing { consumed_bytes } => {
                assert!(consumed_bytes > 0 && consumed_bytes <= input.len());
                found.push(Found::Nothing(consumed_bytes));
                start += consumed_bytes;
            }
            Scan::Error(error) => {
                found.push(Found::Error(format!("{error:?}")));
                return found;
            }
        }
    }
}
