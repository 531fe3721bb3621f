//! Scans several complete requests ahead of their execution, so that their keys can be prefetched.
//!
//! It takes only ordinary requests of moderate size, which nearly all are. It stops before any
//! other input, which is left to the [`Scanner`](super::request::Scanner) of the connection. That
//! alone reports errors.

use crate::args::{Args, Range32};
use crate::limits::ARGS_RETAINED_MAX;
use crate::request::short_number;
use larder_base::limits::BULK_LIMIT_MIN;

/// Bytes that one scan examines. So no argument can exceed `proto-max-bulk-len`.
const SCANNED_BYTES_MAX: usize = 256 * 1024;
const _: () = assert!(SCANNED_BYTES_MAX as u64 <= BULK_LIMIT_MIN);

/// The requests of the last scan. They are valid for an authenticated client only, as others have
/// lower limits.
#[derive(Debug)]
pub struct ScannedRequests {
    requests: Vec<Extent>,
    /// The arguments of all requests, each relative to the start of its request.
    ranges: Box<[Range32; ARGS_RETAINED_MAX]>,
}

impl Default for ScannedRequests {
    fn default() -> Self {
        Self {
            requests: Vec::new(),
            ranges: Box::new([Range32::default(); ARGS_RETAINED_MAX]),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Extent {
    bytes: usize,
    first_range: usize,
    end_range: usize,
}

impl ScannedRequests {
    /// Scans up to `max` requests at the start of `input`. Returns their number.
    #[inline(always)]
    pub fn scan(&mut self, input: &[u8], max: usize) -> usize {
        self.requests.clear();
        let mut rest = &input[..input.len().min(SCANNED_BYTES_MAX)];
        let mut first_range = 0;
        while self.requests.len() < max {
            let Some((count, arguments)) = line(rest, b'*').filter(|(count, _)| *count > 0) else {
                break;
            };
            let end_range = first_range + count;
            let Some(ranges) = self.ranges.get_mut(first_range..end_range) else {
                break;
            };
            let Some(after) = scan_arguments(arguments, rest.len(), ranges) else {
                break;
            };
            self.requests.push(Extent {
                bytes: rest.len() - after.len(),
                first_range,
                end_range,
            });
            rest = after;
            first_range = end_range;
        }
        self.requests.len()
    }

    /// The length and the arguments of the request with this number, with which `input` must begin.
    #[inline]
    pub fn request<'a>(&'a self, number: usize, input: &'a [u8]) -> (usize, Args<'a>) {
        let extent = self.requests[number];
        (
            extent.bytes,
            Args::new(input, &self.ranges[extent.first_range..extent.end_range]),
        )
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

/// Fills `ranges` with the arguments at the start of `rest`, and returns the input behind them. The
/// request begins `request_bytes` before the end of the input.
#[inline(always)]
fn scan_arguments<'a>(
    mut rest: &'a [u8],
    request_bytes: usize,
    ranges: &mut [Range32],
) -> Option<&'a [u8]> {
    for range in ranges {
        let (length, argument) = line(rest, b'$')?;
        *range = Range32 {
            start: (request_bytes - argument.len()) as u32,
            len: length as u32,
        };
        rest = argument.get(length..)?.strip_prefix(b"\r\n")?;
    }
    Some(rest)
}

/// As [`short_number`], but returns the input behind the line. At least two more bytes must follow
/// it.
#[inline(always)]
fn line(input: &[u8], kind: u8) -> Option<(usize, &[u8])> {
    let head: &[u8; 6] = input.first_chunk()?;
    let digit = |at: usize| usize::from(head[at]).wrapping_sub(usize::from(b'0'));
    let ends_at = |at: usize| head[at..at + 2] == *b"\r\n";
    if head[0] != kind || digit(1) > 9 {
        return None;
    }
    if ends_at(2) {
        return Some((digit(1), &input[4..]));
    }
    if digit(1) == 0 || digit(2) > 9 {
        return None;
    }
    let number = digit(1) * 10 + digit(2);
    if ends_at(3) {
        return Some((number, &input[5..]));
    }
    if ends_at(4) && digit(3) <= 9 {
        return Some((number * 10 + digit(3), &input[6..]));
    }
    short_number(input, 0, kind).map(|(number, end)| (number, &input[end..]))
}

#[cfg(test)]
mod tests {
    use super::ScannedRequests;

    const INPUT: &[u8] =
        b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n*1\r\n$4\r\nPING\r\n*2\r\n$3\r\nGET\r\n$0\r\n\r\n";

    #[test]
    fn only_complete_requests_are_taken() {
        let mut scanned = ScannedRequests::default();
        for end in 0..=INPUT.len() {
            let complete = [20, 34, INPUT.len()]
                .into_iter()
                .filter(|request_end| *request_end <= end);
            assert_eq!(
                scanned.scan(&INPUT[..end], 16),
                complete.count(),
                "{end} bytes"
            );
        }
        let requests: Vec<Vec<&[u8]>> = scanned
            .all(INPUT)
            .map(|args| args.iter().collect())
            .collect();
        assert_eq!(
            requests,
            [vec![&b"GET"[..], b"a"], vec![b"PING"], vec![b"GET", b""]]
        );
        assert_eq!(scanned.scan(INPUT, 2), 2);
    }

    #[test]
    fn unusual_input_is_left_to_the_scanner() {
        let mut scanned = ScannedRequests::default();
        for unusual in [
            "PING\r\n",
            "*0\r\n",
            "*-1\r\n",
            "*1\r\n$1\r\nab\r\n",
            "*1\r\n$01\r\na\r\n",
            "*1\r\n:1\r\n",
        ] {
            assert_eq!(
                scanned.scan(&[INPUT, unusual.as_bytes(), INPUT].concat(), 16),
                3,
                "{unusual}"
            );
        }
    }
}
