//! Helpers for all collection types: elements in replies, cursors and options of HSCAN, SSCAN and
//! ZSCAN, ranges, pops and random elements.
//!
//! A cursor is a position in the order of the elements' hashes, and these differ between processes.
//! So it also has a tag of its process. After a migration, failover or restart the tag is another
//! one, and the scan starts over.

use std::ops::Range;

use crate::core::context::Cx;
use crate::core::options::Options;
use crate::core::spec::arg::Arg;
use crate::core::wait::blocked::TimeoutReply;
use crate::data::parse::{OUT_OF_SYMMETRIC_RANGE, parse_at_least, parse_choice, until_nul};
use crate::dispatch::block_client::{WaitRequest, block_client};
use crate::dispatch::route::{self, AdmitError};
use larder_base::glob;
use larder_base::num::parse_i64;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::output::OutputMark;
use larder_resp::reply::{Proto, Reply};
use larder_store::value::ValueType;
use larder_store::value::hash_table::{CURSOR_BITS, element_hash};
use larder_store::value::listpack::Element;

/// Most mentions of one key in a command that reads its whole value for each. Also the most GET
/// options of SORT.
pub(crate) const REPEATS_MAX: usize = 128;
/// Longest glob pattern of a client. Matching takes time in proportion to it, for each name.
const PATTERN_MAX_BYTES: usize = 4096;
/// Elements that a scan step visits without COUNT, as in Redis.
const COUNT_DEFAULT: usize = 10;
/// Bits of a cursor's tag: all that are left of those which clients keep that store numbers as
/// doubles.
const TAG_BITS: u32 = f64::MANTISSA_DIGITS - CURSOR_BITS;
/// Maximum size of a reply with repeated random elements, which has no other limit.
const REPEATED_MAX_BYTES: usize = 64 * 1024 * 1024;
/// Shortest element of a reply: an empty bulk string.
const ELEMENT_MIN_BYTES: usize = 6;

/// The option COUNT, as an argument.
pub(super) const COUNT: Arg = Arg::integer("count").token("COUNT").optional();
/// The options ASC and DESC, as an argument.
pub(super) const ORDER: Arg = Arg::one_of(
    "order",
    &[Arg::flag("asc", "ASC"), Arg::flag("desc", "DESC")],
)
.optional();

/// Writes an element as a bulk string.
#[inline]
pub(crate) fn write_element(reply: &mut Reply, element: Element<'_>) {
    match element {
        Element::Bytes(bytes) => reply.bulk(bytes),
        Element::Int(value) => reply.bulk_integer(value),
        // A reply that is only measured, or that has no room, expands nothing.
        Element::Compressed(compressed) => reply.bulk_with(element.len(), |out| {
            compressed.expand_into(out);
            true
        }),
    }
}

/// Writes an element as a bulk string, or null for a missing one.
#[inline(always)]
pub(crate) fn write_element_or_null(reply: &mut Reply, element: Option<Element<'_>>) {
    match element {
        Some(element) => write_element(reply, element),
        None => reply.null(),
    }
}

/// Parses the cursor of SCAN, HSCAN, SSCAN or ZSCAN.
///
/// As in Redis, white space, a sign and zeros may precede the number, and a NUL byte ends it.
///
/// # Errors
/// The text is not a number of 64 bits, or a negative one.
pub fn parse_scan_cursor(text: &[u8]) -> Result<u64, Error> {
    let text = until_nul(text);
    let spaces = text
        .iter()
        .take_while(|byte| matches!(byte, b' ' | b'\t'..=b'\r'))
        .count();
    let (is_negative, digits) = match &text[spaces..] {
        [sign @ (b'+' | b'-'), digits @ ..] => (*sign == b'-', digits),
        digits => (false, digits),
    };
    let add = |sum: u64, digit: &u8| {
        let digit = digit.is_ascii_digit().then_some(u64::from(digit & 0x0f))?;
        sum.checked_mul(10)?.checked_add(digit)
    };
    let number = digits
        .iter()
        .try_fold(0, add)
        .filter(|_| !digits.is_empty());
    number
        .filter(|&number| !is_negative || number == 0)
        .ok_or(Error::InvalidCursor)
}

/// Identifies the order of hashes in this process.
fn cursor_tag() -> u64 {
    element_hash(b"cursor tag") >> (u64::BITS - TAG_BITS)
}

/// Returns the position at which HSCAN, SSCAN or ZSCAN continues. That is the start for a cursor of
/// another process.
///
/// # Errors
/// The cursor is invalid. A replica redirects the cursor of another process to the primary.
pub(crate) fn scan_position(cx: &mut Cx<'_>, text: &[u8]) -> Result<u64, Error> {
    let cursor = parse_scan_cursor(text)?;
    if cursor == 0 || cursor >> CURSOR_BITS == cursor_tag() {
        return Ok(cursor % (1 << CURSOR_BITS));
    }
    // A client that spreads its reads over several nodes would otherwise start over for ever. A
    // gateway does not do that.
    if let Some(slot) = cx.slot
        && cx.session.link().is_none()
        && route::reads_replica(cx.hub, cx.session, cx.command, slot)
        && let AdmitError::Rejected(redirect) =
            route::not_served_here(cx.hub, cx.worker, cx.session, slot)
    {
        return Err(redirect);
    }
    Ok(0)
}

/// Options of HSCAN, SSCAN and ZSCAN, which are parsed only if the key exists.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScanOptions<'a> {
    /// Approximate number of elements to visit.
    pub count: usize,
    /// Omit the values of hash fields, or the scores of members.
    pub no_values: bool,
    pattern: Option<&'a [u8]>,
}

impl<'a> ScanOptions<'a> {
    /// Parses the options after the cursor. NOVALUES is valid only for a hash, and NOSCORES for a
    /// sorted set.
    ///
    /// # Errors
    /// An unknown option, or a count below 1.
    pub(crate) fn parse(words: Args<'a>, scanned: ValueType) -> Result<Self, Error> {
        let mut options = Self {
            count: COUNT_DEFAULT,
            no_values: false,
            pattern: None,
        };
        let mut words = Options::new(words);
        while let Some(name) = words.next_name() {
            match name.as_bytes() {
                b"count" => {
                    let count = usize::try_from(words.integer()?).ok();
                    options.count = count.filter(|&count| count > 0).ok_or(Error::Syntax)?;
                }
                b"match" => {
                    options.pattern =
                        Some(checked_pattern(words.value()?)?).filter(|&pattern| pattern != b"*")
                }
                b"novalues" if scanned == ValueType::Hash => options.no_values = true,
                b"novalues" => {
                    return Err(Error::Fixed(
                        "ERR NOVALUES option can only be used in HSCAN",
                    ));
                }
                b"noscores" if scanned == ValueType::SortedSet => options.no_values = true,
                b"noscores" => {
                    return Err(Error::Fixed(
                        "ERR NOSCORES option can only be used in ZSCAN",
                    ));
                }
                _ => return Err(Error::Syntax),
            }
        }
        Ok(options)
    }

    /// Whether an element matches the pattern of MATCH.
    #[inline]
    pub(crate) fn matches(&self, element: Element<'_>) -> bool {
        self.pattern
            .is_none_or(|pattern| element.with_bytes(|text| glob::matches(pattern, text, false)))
    }
}

/// Writes the reply of a scan step.
///
/// `step` writes the elements, and returns the next position and the number of replies that it has
/// written.
pub(crate) fn write_scan(reply: &mut Reply, step: impl FnOnce(&mut Reply) -> (u64, usize)) {
    let mark = reply.mark();
    let (position, written) = step(reply);
    let cursor = if position == 0 {
        0
    } else {
        cursor_tag() << CURSOR_BITS | position
    };
    let elements = reply.split_off(mark);
    reply.array(2);
    reply.bulk_integer(cursor as i64);
    reply.array(written);
    reply.append(elements);
}

/// Resolves a range of indexes in a list or sorted set of `len` elements.
///
/// Both ends are included. Negative ones count from the end.
#[inline]
pub(super) fn resolve_range(start: i64, stop: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    let from_start = |index: i64| {
        if index < 0 {
            index.saturating_add(len)
        } else {
            index
        }
    };
    let start = from_start(start).max(0);
    let stop = from_start(stop).min(len - 1);
    if start > stop {
        0..0
    } else {
        start as usize..stop as usize + 1
    }
}

/// The arguments of LMPOP, ZMPOP and their blocking forms.
pub(super) struct MultiPop<'a, End> {
    pub keys: Args<'a>,
    pub end: End,
    /// Maximum number of elements to pop.
    pub count: usize,
}

impl<'a, End: Copy> MultiPop<'a, End> {
    /// Parses `numkeys key … end [COUNT count]`, where `ends` has the choices for the end.
    ///
    /// # Errors
    /// A number below 1, an unknown end, or an option other than one COUNT.
    #[inline]
    pub(super) fn parse(words: Args<'a>, ends: &[(&str, End)]) -> Result<Self, Error> {
        let mut words = Options::new(words);
        let key_count = parse_at_least(words.value()?, 1, Error::NumkeysNotPositive)?;
        let keys = words.values(key_count)?;
        let end = parse_choice(words.value()?, ends).ok_or(Error::Syntax)?;
        let mut count = None;
        while let Some(name) = words.next_name() {
            if count.is_some() || name.as_bytes() != b"count" {
                return Err(Error::Syntax);
            }
            let invalid = Error::Fixed("ERR count should be greater than 0");
            count = Some(parse_at_least(words.value()?, 1, invalid)?);
        }
        let count = count.unwrap_or(1);
        Ok(Self { keys, end, count })
    }
}

/// Blocks the client of a pop until one of the keys has elements. A timeout replies with a null
/// array.
pub(super) fn block(cx: &mut Cx<'_>, keys: &[&[u8]], timeout_ms: Option<u64>) -> Result<(), Error> {
    let request = WaitRequest {
        keys,
        timeout_ms,
        on_timeout: TimeoutReply::NullArray,
        args: None,
    };
    block_client(cx, request)
}

/// Writes the header of an array of `count` elements, each of which may be a pair with its value or
/// score. RESP2 has no pairs, so the array is twice as long there.
pub(super) fn write_header(reply: &mut Reply, count: usize, has_pairs: bool) {
    let is_flat = has_pairs && reply.proto() == Proto::Resp2;
    reply.array(if is_flat { count * 2 } else { count });
}

/// How many random elements a request wants, and whether they may repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RandomCount {
    /// At most this number of different elements.
    Distinct(usize),
    /// Exactly this number of elements, with repetitions.
    Repeated(usize),
}

impl RandomCount {
    /// Parses the count of HRANDFIELD, SRANDMEMBER or ZRANDMEMBER. A negative one allows
    /// repetitions.
    ///
    /// # Errors
    /// The text is not an integer, or is one that cannot be negated.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, Error> {
        match parse_i64(text).ok_or(Error::NotAnInteger)? {
            i64::MIN => Err(OUT_OF_SYMMETRIC_RANGE),
            count if count < 0 => Ok(Self::Repeated(count.unsigned_abs() as usize)),
            count => Ok(Self::Distinct(count as usize)),
        }
    }

    /// Parses `count [option]` after the key of HRANDFIELD or ZRANDMEMBER. Also returns whether the
    /// request has the option, which asks for pairs.
    ///
    /// # Errors
    /// As for [`Self::parse`], another option, or more pairs than a reply can have.
    pub(crate) fn parse_with_option(args: Args<'_>, option: &[u8]) -> Result<(Self, bool), Error> {
        let count = Self::parse(&args[2])?;
        let has_pairs = match args.get(3) {
            None => false,
            Some(word) if args.len() == 4 && word.eq_ignore_ascii_case(option) => true,
            Some(_) => return Err(Error::Syntax),
        };
        let (Self::Distinct(number) | Self::Repeated(number)) = count;
        if has_pairs && number > i64::MAX as usize / 2 {
            return Err(Error::OutOfRange);
        }
        Ok((count, has_pairs))
    }
}

/// Writes `count` random elements with repetitions, after the caller has written the array header.
///
/// # Errors
/// The reply exceeds its maximum size. It is truncated to `start`.
pub(crate) fn write_repeated(
    reply: &mut Reply,
    start: OutputMark,
    count: usize,
    mut write: impl FnMut(&mut Reply),
) -> Result<(), Error> {
    if count > REPEATED_MAX_BYTES / ELEMENT_MIN_BYTES {
        reply.truncate_to(start);
        return Err(Error::OutOfRange);
    }
    for _ in 0..count {
        write(reply);
        if reply.bytes_since(start) > REPEATED_MAX_BYTES {
            reply.truncate_to(start);
            return Err(Error::OutOfRange);
        }
    }
    Ok(())
}

/// Checks the keys of a command that reads each value as a whole, so that its work is linear in
/// request and data.
///
/// # Errors
/// A key is named more than [`REPEATS_MAX`] times.
pub(crate) fn check_repeats<'k>(keys: impl Iterator<Item = &'k [u8]>) -> Result<(), Error> {
    if keys.size_hint().1.is_some_and(|count| count <= REPEATS_MAX) {
        return Ok(());
    }
    let mut keys: Vec<&[u8]> = keys.collect();
    keys.sort_unstable();
    if keys
        .chunk_by(|left, right| left == right)
        .any(|same| same.len() > REPEATS_MAX)
    {
        return Err(Error::err(format_args!(
            "a key is named more than {REPEATS_MAX} times"
        )));
    }
    Ok(())
}

/// Returns a glob pattern of a client.
///
/// # Errors
/// It is longer than [`PATTERN_MAX_BYTES`].
pub(crate) fn checked_pattern(pattern: &[u8]) -> Result<&[u8], Error> {
    if pattern.len() > PATTERN_MAX_BYTES {
        return Err(Error::err(format_args!(
            "pattern is longer than {PATTERN_MAX_BYTES} bytes"
        )));
    }
    Ok(pattern)
}

#[cfg(test)]
mod tests {
    use super::parse_scan_cursor;
    use larder_resp::error::Error;

    #[test]
    fn cursors_are_read_as_redis_reads_them() {
        let cases: &[(&[u8], Option<u64>)] = &[
            (b"0", Some(0)),
            (b"", None),
            (b"007", Some(7)),
            (b"+7", Some(7)),
            (b"-0", Some(0)),
            (b"-1", None),
            (b"7\0x", Some(7)),
            (b"18446744073709551615", Some(u64::MAX)),
            (b"18446744073709551616", None),
            (b"+", None),
            (b"\x007", None),
            (b" \t7", Some(7)),
            (b"7 ", None),
            (b"x", None),
        ];
        for &(text, cursor) in cases {
            assert_eq!(
                parse_scan_cursor(text),
                cursor.ok_or(Error::InvalidCursor),
                "{}",
                text.escape_ascii()
            );
        }
    }
}
