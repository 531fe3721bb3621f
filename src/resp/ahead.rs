//! Scans several complete requests ahead of their execution, so that their keys can be prefetched.
//!
//! It takes only ordinary requests of moderate size, which nearly all are. It stops before any other input, which is
//! left to the [`Scanner`](super::request::Scanner) of the connection. That alone reports errors.

use crate::base::limits::{ARGS_RETAINED_MAX, BULK_LIMIT_MIN};
use crate::resp::args::{Args, Range32};
use crate::resp::request::short_number;

/// Bytes that one scan examines. So no argument can exceed `proto-max-bulk-len`.
const SCANNED_BYTES_MAX: usize = 256 * 1024;
const _: () = assert!(SCANNED_BYTES_MAX as u64 <= BULK_LIMIT_MIN);

/// The requests of the last scan. They are valid for an authenticated client only, as others have lower limits.
#[derive(Debug, Default)]
pub struct ScannedRequests {
    requests: Vec<Extent>,
    /// The arguments of all requests, each relative to the start of its request.
    ranges: Vec<Range32>,
}

#[derive(Clone, Copy, Debug)]
struct Extent {
    bytes: usize,
    first_range: usize,
    end_range: usize,
}

impl ScannedRequests {
    /// Scans up to `max` requests at the start of `input`. Returns their number.
    #[inline]
    pub fn scan(&mut self, input: &[u8], max: usize) -> usize {
        self.requests.clear();
        self.ranges.clear();
        let mut rest = &input[..input.len().min(SCANNED_BYTES_MAX)];
        while self.requests.len() < max {
            let first_range = self.ranges.len();
            let Some(bytes) = scan_one(rest, &mut self.ranges) else { break };
            self.requests.push(Extent { bytes, first_range, end_range: self.ranges.len() });
            rest = &rest[bytes..];
        }
        self.requests.len()
    }

    /// The length and the arguments of the request with this number, with which `input` must begin.
    #[inline]
    pub fn request<'a>(&'a self, number: usize, input: &'a [u8]) -> (usize, Args<'a>) {
        let extent = self.requests[number];
        (extent.bytes, Args::new(input, &self.ranges[extent.first_range..extent.end_range]))
    }

    /// The arguments of all requests. `input` is that of the scan.
    #[inline]
    pub fn all<'a>(&'a self, mut input: &'a [u8]) -> impl Iterator<Item = Args<'a>> {
        self.requests.iter().map(move |extent| {
            let args = Args::new(input, &self.ranges[extent.first_range..extent.end_range]);
            input = &input[extent.bytes..];
            args
        })
    }
}

/// Appends the arguments of the request at the start of `input`, and returns its length.
#[inline(always)]
fn scan_one(input: &[u8], ranges: &mut Vec<Range32>) -> Option<usize> {
    let (count, mut at) = short_number(input, 0, b'*')?;
    if count == 0 || ranges.len() + count > ARGS_RETAINED_MAX {
        return None;
    }
    for _ in 0..count {
        let (length, start) = short_number(input, at, b'$')?;
        at = start + length + 2;
        if input.get(at - 2..at)? != b"\r\n" {
            return None;
        }
        ranges.push(Range32 { start: start as u32, len: length as u32 });
    }
    Some(at)
}

#[cfg(test)]
mod tests {
    use super::ScannedRequests;

    const INPUT: &[u8] = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n*1\r\n$4\r\nPING\r\n*2\r\n$3\r\nGET\r\n$0\r\n\r\n";

    #[test]
    fn only_complete_requests_are_taken() {
        let mut scanned = ScannedRequests::default();
        for end in 0..=INPUT.len() {
            let complete = [20, 34, INPUT.len()].into_iter().filter(|request_end| *request_end <= end);
            assert_eq!(scanned.scan(&INPUT[..end], 16), complete.count(), "{end} bytes");
        }
        let requests: Vec<Vec<&[u8]>> = scanned.all(INPUT).map(|args| args.iter().collect()).collect();
        assert_eq!(requests, [vec![&b"GET"[..], b"a"], vec![b"PING"], vec![b"GET", b""]]);
        assert_eq!(scanned.scan(INPUT, 2), 2);
    }

    #[test]
    fn unusual_input_is_left_to_the_scanner() {
        let mut scanned = ScannedRequests::default();
        for unusual in
            ["PING\r\n", "*0\r\n", "*-1\r\n", "*1\r\n$1\r\nab\r\n", "*1\r\n$01\r\na\r\n", "*1\r\n:1\r\n"]
        {
            assert_eq!(scanned.scan(&[INPUT, unusual.as_bytes(), INPUT].concat(), 16), 3, "{unusual}");
        }
    }
}
