//! Finds the end and the elements of a reply without decoding it, for proxies that forward replies
//! unchanged. Supports RESP2 and RESP3.
//!
//! Scanning resumes where it stopped, reads each header once and skips the content of bulk strings.
//! Nesting needs no stack, because a single counter holds the missing elements. The caller must
//! limit the buffer.
//!
//! A reply is only delimited, not validated; clients may still reject it.

use larder_base::num;

/// Longest line of a header or simple reply.
const LINE_MAX_BYTES: usize = 64 * 1024;

/// The bytes are not a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedReply;

/// Scan state of one reply.
#[derive(Clone, Copy, Debug)]
pub struct ReplyFramer {
    /// Length of the part already scanned. It includes all of a bulk string that has begun to
    /// arrive.
    scanned_bytes: usize,
    /// Elements still to scan.
    pending_elements: u64,
    /// Length of an incomplete line behind the scanned part, as far as it is known.
    line_bytes: usize,
    line_max_bytes: usize,
}

impl Default for ReplyFramer {
    fn default() -> Self {
        Self {
            scanned_bytes: 0,
            pending_elements: 1,
            line_bytes: 0,
            line_max_bytes: LINE_MAX_BYTES,
        }
    }
}

impl ReplyFramer {
    /// A framer for the replies of another node. Scripts return errors and simple strings of any
    /// length.
    pub fn with_long_lines() -> Self {
        Self {
            line_max_bytes: usize::MAX,
            ..Self::default()
        }
    }

    /// The length of the reply at the start of `buf`, or `None` if it is incomplete. In that case,
    /// call it again with the same bytes and more behind them. After a complete reply, the next
    /// call begins a new one.
    ///
    /// # Errors
    /// [`MalformedReply`] if the bytes are not a reply.
    pub fn find_end(&mut self, buf: &[u8]) -> Result<Option<usize>, MalformedReply> {
        while self.pending_elements > 0 {
            let rest = buf.get(self.scanned_bytes..).unwrap_or_default();
            // An earlier call has searched the beginning of this line, so the search resumes behind
            // it.
            let searched = std::mem::take(&mut self.line_bytes).min(rest.len());
            let Some(length) = memchr::memchr(b'\n', &rest[searched..]).map(|at| searched + at)
            else {
                self.line_bytes = rest.len();
                return if rest.len() > self.line_max_bytes {
                    Err(MalformedReply)
                } else {
                    Ok(None)
                };
            };

            let line = rest[..length].strip_suffix(b"\r").ok_or(MalformedReply)?;
            let (&kind, text) = line.split_first().ok_or(MalformedReply)?;
            let header_end = self.scanned_bytes + length + 1;

            match kind {
                b'+' | b'-' | b':' | b',' | b'(' | b'#' | b'_' => self.advance(header_end, 0)?,
                b'$' | b'=' | b'!' if text == b"-1" => self.advance(header_end, 0)?,
                b'$' | b'=' | b'!' => {
                    let end = parse_count(text)?
                        .checked_add(2)
                        .and_then(|bytes| header_end.checked_add(bytes));
                    self.advance(end.ok_or(MalformedReply)?, 0)?;
                }
                b'*' | b'~' | b'>' if text == b"-1" => self.advance(header_end, 0)?,
                b'*' | b'~' | b'>' => self.advance(header_end, parse_count(text)? as u64)?,
                b'%' => self.advance(
                    header_end,
                    (parse_count(text)? as u64)
                        .checked_mul(2)
                        .ok_or(MalformedReply)?,
                )?,
                _ => return Err(MalformedReply),
            }
        }

        // A bulk string is skipped by its announced length, so the last one may not have arrived
        // completely.
        let length = self.scanned_bytes;
        if buf.len() < length {
            return Ok(None);
        }

        self.scanned_bytes = 0;
        self.pending_elements = 1;
        Ok(Some(length))
    }

    /// The least length of the incomplete reply.
    pub fn known_bytes(&self) -> usize {
        self.scanned_bytes
    }

    /// Removes from an incomplete reply all that [`Self::find_end`] no longer needs. That then
    /// finds the end of the rest.
    pub fn drop_scanned(&mut self, buf: &mut Vec<u8>) {
        let scanned_bytes = self.scanned_bytes.min(buf.len());
        buf.drain(..scanned_bytes);
        self.scanned_bytes -= scanned_bytes;
        // The text of these lines has no meaning here, but its last byte may be the CR.
        if matches!(buf[..], [b'+' | b'-' | b',' | b'(', _, _, ..]) {
            buf.drain(1..buf.len() - 1);
            self.line_bytes = buf.len();
        }
    }

    /// Moves on to `end`, behind an element or its header, which has `elements` of its own.
    fn advance(&mut self, end: usize, elements: u64) -> Result<(), MalformedReply> {
        self.scanned_bytes = end;
        let missing = (self.pending_elements - 1).checked_add(elements);
        self.pending_elements = missing
            .filter(|missing| *missing <= i64::MAX as u64)
            .ok_or(MalformedReply)?;
        Ok(())
    }
}

/// The number of elements in the array or set at the start of `reply`, and the position of the
/// first one.
pub fn parse_array_header(reply: &[u8]) -> Option<(usize, usize)> {
    let length = memchr::memchr(b'\n', reply)?;
    let text = reply.get(1..length)?.strip_suffix(b"\r")?;
    if !matches!(reply.first(), Some(b'*' | b'~')) {
        return None;
    }
    Some((parse_count(text).ok()?, length + 1))
}

/// Splits the array, map, set or push message `reply` into its elements. Keys and values of a map
/// alternate. Returns `None` for null, other types and incomplete replies.
pub fn split_elements(reply: &[u8]) -> Option<Vec<&[u8]>> {
    let elements_per_count = match reply.first()? {
        b'*' | b'~' | b'>' => 1,
        b'%' => 2,
        _ => return None,
    };
    let length = memchr::memchr(b'\n', reply)?;
    let count = parse_count(reply[1..length].strip_suffix(b"\r")?).ok()?;
    let mut rest = &reply[length + 1..];
    let mut elements = Vec::new();
    for _ in 0..count.checked_mul(elements_per_count)? {
        let (element, behind) = rest.split_at(ReplyFramer::default().find_end(rest).ok()??);
        elements.push(element);
        rest = behind;
    }
    Some(elements)
}

/// Whether the complete reply has at most `levels_max` nested levels, so that a recursive decoder
/// is safe. Takes time proportional to length × levels.
pub fn is_nesting_within(reply: &[u8], levels_max: usize) -> bool {
    split_elements(reply).is_none_or(|elements| {
        levels_max > 0
            && elements
                .iter()
                .all(|element| is_nesting_within(element, levels_max - 1))
    })
}

/// Reports the position of each error in a complete reply, at any level.
#[inline]
pub(crate) fn find_errors(reply: &[u8], found: impl FnMut(usize)) {
    if matches!(reply.first(), Some(b'-' | b'*' | b'~' | b'%')) {
        scan_for_errors(reply, found);
    }
}

#[inline(never)]
fn scan_for_errors(reply: &[u8], mut found: impl FnMut(usize)) {
    // This search is much faster than the walk below, which few replies need.
    if !reply.starts_with(b"-") && memchr::memmem::find(reply, b"\n-").is_none() {
        return;
    }
    let mut at = 0;
    while let Some(rest) = reply.get(at..)
        && let Some(line_end) = memchr::memchr(b'\n', rest)
    {
        match &rest[..line_end] {
            [b'-', ..] => found(at),
            // The content of a string may look like an error. A null has no content.
            [b'$' | b'=', length @ .., b'\r'] => {
                at += parse_count(length).map_or(0, |length| length.min(reply.len()) + 2);
            }
            _ => {}
        }
        at += line_end + 1;
    }
}

fn parse_count(text: &[u8]) -> Result<usize, MalformedReply> {
    num::parse_i64(text)
        .and_then(|count| usize::try_from(count).ok())
        .ok_or(MalformedReply)
}

#[cfg(test)]
mod tests {
    use super::{
        MalformedReply, ReplyFramer, is_nesting_within, parse_array_header, split_elements,
    };

    #[test]
    fn every_type_is_framed_at_any_cut() {
        for reply in [
            &b"+OK\r\n"[..],
            b"-ERR no\r\n",
            b":-7\r\n",
            b"$3\r\na\r\n\r\n",
            b"$0\r\n\r\n",
            b"$-1\r\n",
            b"*-1\r\n",
            b"_\r\n",
            b",1.5\r\n",
            b"#t\r\n",
            b"*2\r\n:1\r\n*0\r\n",
            b"*2\r\n*2\r\n$1\r\na\r\n:1\r\n*1\r\n_\r\n",
            b"%1\r\n$1\r\na\r\n*1\r\n:1\r\n",
            b"~1\r\n#f\r\n",
            b"=6\r\ntxt:hi\r\n",
        ] {
            let mut stream = reply.to_vec();
            stream.extend_from_slice(b"+next\r\n");
            let mut framer = ReplyFramer::default();
            for end in 0..reply.len() {
                assert_eq!(
                    framer.find_end(&stream[..end]),
                    Ok(None),
                    "{} cut at {end}",
                    reply.escape_ascii()
                );
            }
            assert_eq!(
                framer.find_end(&stream),
                Ok(Some(reply.len())),
                "{}",
                reply.escape_ascii()
            );
            assert_eq!(
                framer.find_end(&stream[reply.len()..]),
                Ok(Some(7)),
                "the next reply begins"
            );
            let mut rest = Vec::new();
            for (at, byte) in reply.iter().enumerate() {
                rest.push(*byte);
                let end = (at + 1 == reply.len()).then_some(rest.len());
                assert_eq!(
                    framer.find_end(&rest),
                    Ok(end),
                    "{} dropped at {at}",
                    reply.escape_ascii()
                );
                framer.drop_scanned(&mut rest);
            }
        }
    }

    #[test]
    fn invalid_replies_are_rejected() {
        for bytes in [
            &b"\r\n"[..],
            b"?\r\n",
            b"+OK\n",
            b"$x\r\n",
            b"$-2\r\n",
            b"%9223372036854775807\r\n",
        ] {
            assert_eq!(
                ReplyFramer::default().find_end(bytes),
                Err(MalformedReply),
                "{}",
                bytes.escape_ascii()
            );
        }
        assert_eq!(
            ReplyFramer::default().find_end(&[b'+'; 70_000]),
            Err(MalformedReply),
            "a line without an end"
        );
    }

    #[test]
    fn deep_nesting_needs_no_stack() {
        let mut deep = b"*1\r\n".repeat(100_000);
        deep.extend_from_slice(b":1\r\n");
        assert_eq!(ReplyFramer::default().find_end(&deep), Ok(Some(deep.len())));
    }

    #[test]
    fn array_headers_are_parsed() {
        assert_eq!(parse_array_header(b"*12\r\n..."), Some((12, 5)));
        assert_eq!(parse_array_header(b"$1\r\na\r\n"), None);
        assert_eq!(parse_array_header(b"*-1\r\n"), None);
    }

    #[test]
    fn aggregates_are_split_into_elements() {
        assert_eq!(
            split_elements(b"*2\r\n*1\r\n:1\r\n_\r\n"),
            Some(vec![&b"*1\r\n:1\r\n"[..], b"_\r\n"])
        );
        assert_eq!(
            split_elements(b"%1\r\n$1\r\na\r\n:1\r\n"),
            Some(vec![&b"$1\r\na\r\n"[..], b":1\r\n"])
        );
        for reply in [&b""[..], b"*-1\r\n", b"$1\r\na\r\n", b"*2\r\n:1\r\n"] {
            assert_eq!(split_elements(reply), None, "{}", reply.escape_ascii());
        }
    }

    #[test]
    fn nesting_is_limited() {
        for (reply, levels) in [
            (&b":1\r\n"[..], 0),
            (b"*0\r\n", 1),
            (b"*2\r\n:1\r\n*1\r\n:1\r\n", 2),
        ] {
            assert!(is_nesting_within(reply, levels), "{}", reply.escape_ascii());
            assert!(
                levels == 0 || !is_nesting_within(reply, levels - 1),
                "{}",
                reply.escape_ascii()
            );
        }
    }
}
