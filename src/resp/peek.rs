//! Look-ahead over pipelined requests: finds their keys before the scanner reaches them, for prefetching.
//!
//! It returns hints only. The scanner decides what is a valid request; unusual input ends the look-ahead.

/// The positions of two arguments in a request. The command's name has position 0.
#[derive(Clone, Copy, Debug)]
pub struct ArgumentPositions {
    pub first: usize,
    pub second: usize,
}

/// Calls `visit` with two arguments of each request in `buf`, for up to `max` requests. `wanted` has their
/// positions. The second one is empty if it does not exist; requests without the first one are skipped. Returns
/// the number of bytes examined.
#[inline]
pub fn peek_arguments<'a>(
    buf: &'a [u8],
    max: usize,
    wanted: ArgumentPositions,
    mut visit: impl FnMut(&'a [u8], &'a [u8]),
) -> usize {
    let mut at = 0;
    for _ in 0..max {
        let Some(end) = peek_request(buf, at, wanted, &mut visit) else { break };
        at = end;
    }
    at
}

/// Examines the request at `at` and returns its end, or `None` if it is incomplete.
#[inline]
fn peek_request<'a>(
    buf: &'a [u8],
    at: usize,
    wanted: ArgumentPositions,
    visit: &mut impl FnMut(&'a [u8], &'a [u8]),
) -> Option<usize> {
    let (count, mut at) = peek_number(buf, at, b'*')?;
    let mut first: Option<&[u8]> = None;
    let mut second: &[u8] = &[];
    for position in 0..count {
        let (length, start) = peek_number(buf, at, b'$')?;
        let argument = buf.get(start..start + length)?;
        if position == wanted.first {
            first = Some(argument);
        } else if position == wanted.second {
            second = argument;
        }
        at = start + length + 2;
    }
    if at > buf.len() {
        return None;
    }
    if let Some(first) = first {
        visit(first, second);
    }
    Some(at)
}

/// Parses a number of one to four digits behind `mark`. Returns it with the position behind its line.
#[inline]
fn peek_number(buf: &[u8], at: usize, mark: u8) -> Option<(usize, usize)> {
    if *buf.get(at)? != mark {
        return None;
    }
    let mut value = 0;
    for (digits, &byte) in buf.get(at + 1..)?.iter().take(5).enumerate() {
        match byte {
            b'0'..=b'9' => value = value * 10 + usize::from(byte - b'0'),
            b'\r' if digits > 0 => return Some((value, at + digits + 3)),
            _ => return None,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::{ArgumentPositions, peek_arguments};

    fn peek(buf: &[u8], max: usize) -> (Vec<&[u8]>, usize) {
        let mut found = Vec::new();
        let end = peek_arguments(buf, max, ArgumentPositions { first: 1, second: 2 }, |first, second| {
            found.extend([first, second])
        });
        (found, end)
    }

    #[test]
    fn complete_requests_are_examined() {
        let buf = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n*1\r\n$4\r\nPING\r\n*3\r\n$3\r\nSET\r\n$2\r\nbb\r\n$1\r\nv\r\n*2\r\n$3\r\nGET\r\n$1";
        assert_eq!(peek(buf, 9), (vec![&b"a"[..], b"", b"bb", b"v"], 62));
        assert_eq!(peek(buf, 1), (vec![&b"a"[..], b""], 20));
    }

    #[test]
    fn the_key_of_a_script_follows_its_text() {
        let buf = b"*4\r\n$4\r\nEVAL\r\n$8\r\nreturn 1\r\n$1\r\n1\r\n$3\r\nkey\r\n*3\r\n$4\r\nEVAL\r\n$1\r\nx\r\n$1\r\n0\r\n";
        let mut found = Vec::new();
        assert_eq!(
            peek_arguments(buf, 9, ArgumentPositions { first: 3, second: 2 }, |key, _| found.push(key)),
            buf.len()
        );
        assert_eq!(found, [b"key"]);
    }

    #[test]
    fn unusual_input_ends_the_look_ahead() {
        let buf = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\nPING\r\n*2\r\n$99999\r\n*-1\r\n*2\r\n$x\r\n";
        for end in 0..buf.len() {
            assert!(peek(&buf[..end], 16).1 <= 20);
        }
    }
}
