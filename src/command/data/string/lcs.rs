//! LCS: the longest common subsequence of two strings.
//!
//! The algorithm fills the classic table of lengths, but keeps only one row of it, and one bit per
//! cell to trace the result back.
//!
//! Redis keeps four bytes per cell and rejects a table above `proto-max-bulk-len`. Larder rejects
//! the same requests, because this also limits the running time. Its table takes at most a 32nd of
//! that.

use bytes::Bytes;

use crate::core::context::Cx;
use crate::core::options::Options;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::READONLY;
use crate::core::spec::key_spec::{ACCESS, KeySpec, RO};
use crate::data::string::{get_string, string_length, string_row};
use crate::dispatch::locks;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_schema::Schema;
use larder_store::db::Found;
use larder_store::key::Key;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[string_row("lcs", lcs)
    .arity(-3)
    .flags(READONLY)
    .keys(&[KeySpec::range(1, 1, 1).flags(RO | ACCESS)])
    .since("7.0.0")
    .complexity("O(N*M) where N and M are the lengths of the strings.")
    .summary("Finds the longest common subsequence of two strings.")
    .args(&[
        Arg::key("key1", 0),
        Arg::key("key2", 0),
        Arg::flag("len", "LEN").optional(),
        Arg::flag("idx", "IDX").optional(),
        Arg::integer("min-match-len")
            .token("MINMATCHLEN")
            .optional(),
        Arg::flag("withmatchlen", "WITHMATCHLEN").optional(),
    ])
    .reply(Schema::OneOf(&[
        Schema::Bulk,
        Schema::Integer,
        Schema::Map(&Schema::Bulk, &Schema::Any),
    ]))
    .finish()];

/// Size of a cell in Redis's table.
const REDIS_CELL_BYTES: u64 = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LcsRequest {
    /// LEN: return only the length.
    length: bool,
    /// IDX: return the positions of the matching ranges.
    ranges: bool,
    /// WITHMATCHLEN: return the length of each range, too.
    with_lengths: bool,
    /// MINMATCHLEN: omit shorter ranges.
    length_min: i64,
}

impl LcsRequest {
    fn parse(words: Args<'_>) -> Result<Self, Error> {
        let mut options = Self::default();
        let mut words = Options::new(words);
        while let Some(name) = words.next_name() {
            match name.as_bytes() {
                b"idx" => options.ranges = true,
                b"len" => options.length = true,
                b"withmatchlen" => options.with_lengths = true,
                b"minmatchlen" => options.length_min = words.integer()?,
                _ => return Err(Error::Syntax),
            }
        }
        if options.ranges && options.length {
            return Err(Error::LcsOptions);
        }
        Ok(options)
    }
}

fn lcs(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let left = cx.data.key(&args[1]);
    let right = cx.data.key(&args[2]);
    let left_found = get_string(cx, &left).map_err(|_| Error::LcsTypes)?;
    let right_found = get_string(cx, &right).map_err(|_| Error::LcsTypes)?;
    let options = LcsRequest::parse(args.from_index(3))?;

    // Reading the second key may remove an expired entry, which invalidates the first result.
    let left_found = if left_found.is_some() {
        cx.data.find(&left)
    } else {
        None
    };
    let left_length = string_length(cx.data.db(&left), left_found);
    let right_length = string_length(cx.data.db(&right), right_found);
    check_size(cx, left_length, right_length)?;

    let left = value(cx, &left, left_found);
    let right = value(cx, &right, right_found);

    // The search takes time in proportion to the product of the lengths, so it runs without the
    // locks.
    locks::release(cx, args);
    if options.length {
        cx.reply.integer(common_length(&left, &right) as i64);
    } else {
        let matches = CommonSubsequence::find(&left, &right)?;
        if options.ranges {
            write_ranges(cx.reply, &matches, options);
        } else {
            cx.reply.bulk(&matches.text(&left));
        }
    }
    Ok(())
}

/// Returns the string, empty without an entry. Long strings are shared, not copied.
fn value(cx: &mut Cx<'_>, key: &Key<'_>, found: Option<Found>) -> Bytes {
    found
        .and_then(|found| cx.data.db(key).string(found)?.to_bytes())
        .unwrap_or_default()
}

/// Rejects strings whose table would be too large in Redis.
fn check_size(cx: &mut Cx<'_>, left: usize, right: usize) -> Result<(), Error> {
    let cells = (left as u64 + 1).saturating_mul(right as u64 + 1);
    if cells.saturating_mul(REDIS_CELL_BYTES) > cx.worker.config().proto_max_bulk_len {
        return Err(Error::Fixed(
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        ));
    }
    Ok(())
}

/// Fills the table row by row and returns the length of the longest common subsequence.
///
/// `visit` gets each cell whose bytes differ, and whether the length above it is greater than that
/// to its left.
fn walk(left: &[u8], right: &[u8], mut visit: impl FnMut(usize, usize, bool)) -> usize {
    let mut row = vec![0u32; right.len() + 1];
    for (at_left, left_byte) in left.iter().enumerate() {
        let mut diagonal = 0;
        let mut to_left = 0;
        for (at_right, right_byte) in right.iter().enumerate() {
            let above = row[at_right + 1];
            to_left = if left_byte == right_byte {
                diagonal + 1
            } else {
                visit(at_left, at_right, above > to_left);
                above.max(to_left)
            };
            diagonal = above;
            row[at_right + 1] = to_left;
        }
    }
    row[right.len()] as usize
}

fn common_length(left: &[u8], right: &[u8]) -> usize {
    walk(left, right, |_, _, _| {})
}

/// A range of `length` equal bytes that starts at these positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MatchingRange {
    left: usize,
    right: usize,
    length: usize,
}

/// The ranges of a longest common subsequence, from the last to the first.
#[derive(Debug, PartialEq, Eq)]
struct CommonSubsequence {
    parts: Vec<MatchingRange>,
    length: usize,
}

impl CommonSubsequence {
    /// Finds the same subsequence as Redis. If both directions are equal, the search steps back in
    /// the right string.
    ///
    /// # Errors
    /// There is not enough memory for the table.
    fn find(left: &[u8], right: &[u8]) -> Result<Self, Error> {
        let words_a_row = right.len().div_ceil(64);
        let words = left.len() * words_a_row;
        let mut up: Vec<u64> = Vec::new();
        up.try_reserve_exact(words).map_err(|_| {
            Error::Fixed("ERR Insufficient memory, failed allocating transient memory for LCS")
        })?;
        up.resize(words, 0);
        let length = walk(left, right, |at_left, at_right, is_up| {
            up[at_left * words_a_row + at_right / 64] |= u64::from(is_up) << (at_right % 64);
        });

        let mut parts: Vec<MatchingRange> = Vec::new();
        // Whether the last range can still grow, because no byte was skipped since.
        let mut open = false;
        let mut at_left = left.len();
        let mut at_right = right.len();
        while at_left > 0 && at_right > 0 {
            let i = at_left - 1;
            let j = at_right - 1;
            if left[i] == right[j] {
                match parts.last_mut() {
                    Some(part) if open => {
                        part.left = i;
                        part.right = j;
                        part.length += 1;
                    }
                    _ => parts.push(MatchingRange {
                        left: i,
                        right: j,
                        length: 1,
                    }),
                }
                open = true;
                at_left = i;
                at_right = j;
            } else {
                open = false;
                if up[i * words_a_row + j / 64] >> (j % 64) & 1 == 1 {
                    at_left = i
                } else {
                    at_right = j
                }
            }
        }
        Ok(Self { parts, length })
    }

    /// Returns the bytes of the subsequence.
    fn text(&self, left: &[u8]) -> Vec<u8> {
        let mut text = Vec::with_capacity(self.length);
        for part in self.parts.iter().rev() {
            text.extend_from_slice(&left[part.left..part.left + part.length]);
        }
        text
    }
}

fn write_ranges(reply: &mut Reply, matches: &CommonSubsequence, options: LcsRequest) {
    let is_listed = |part: &&MatchingRange| part.length as i64 >= options.length_min;
    reply.map(2);
    reply.bulk_str("matches");
    reply.array(matches.parts.iter().filter(is_listed).count());
    for part in matches.parts.iter().filter(is_listed) {
        reply.array(2 + usize::from(options.with_lengths));
        for first in [part.left, part.right] {
            reply.array(2);
            reply.integer(first as i64);
            reply.integer((first + part.length - 1) as i64);
        }
        if options.with_lengths {
            reply.integer(part.length as i64);
        }
    }
    reply.bulk_str("len");
    reply.integer(matches.length as i64);
}

#[cfg(test)]
mod tests {
    use super::{CommonSubsequence, LcsRequest, MatchingRange, common_length};
    use larder_resp::args::OwnedArgs;
    use larder_resp::error::Error;
    use proptest::prelude::{prop_assert, prop_assert_eq, proptest};

    fn find(left: &str, right: &str) -> CommonSubsequence {
        CommonSubsequence::find(left.as_bytes(), right.as_bytes()).expect("fits")
    }

    #[test]
    fn ranges_are_found_from_the_last_to_the_first() {
        let matches = find("ohmytext", "mynewtext");
        let expected = [
            MatchingRange {
                left: 4,
                right: 5,
                length: 4,
            },
            MatchingRange {
                left: 2,
                right: 0,
                length: 2,
            },
        ];
        assert_eq!(
            matches,
            CommonSubsequence {
                parts: expected.to_vec(),
                length: 6
            }
        );
        assert_eq!(matches.text(b"ohmytext"), b"mytext");
    }

    #[test]
    fn ties_step_back_in_the_right_string() {
        assert_eq!(find("ab", "ba").text(b"ab"), b"b".as_slice());
        assert_eq!(
            find("", "ba"),
            CommonSubsequence {
                parts: vec![],
                length: 0
            }
        );
    }

    #[test]
    fn conflicting_and_malformed_options_are_errors() {
        let parse = |line: &str| {
            let words: Vec<&str> = line.split_whitespace().collect();
            LcsRequest::parse(OwnedArgs::from_slices(&words).as_args())
        };
        let expected = LcsRequest {
            ranges: true,
            with_lengths: true,
            length_min: -4,
            ..LcsRequest::default()
        };
        assert_eq!(parse("idx WITHMATCHLEN MINMATCHLEN -4"), Ok(expected));
        assert_eq!(parse("LEN IDX"), Err(Error::LcsOptions));
        assert_eq!(parse("LEN IDX junk"), Err(Error::Syntax));
        assert_eq!(parse("MINMATCHLEN"), Err(Error::Syntax));
        assert_eq!(parse("MINMATCHLEN x junk"), Err(Error::NotAnInteger));
    }

    proptest! {
        #[test]
        fn the_result_is_a_subsequence_of_both(left in "[abc]{0,150}", right in "[abc]{0,150}") {
            let matches = find(&left, &right);
            let text = matches.text(left.as_bytes());
            prop_assert_eq!(text.len(), matches.length);
            prop_assert_eq!(common_length(left.as_bytes(), right.as_bytes()), matches.length);
            for value in [&left, &right] {
                let mut bytes = value.bytes();
                prop_assert!(text.iter().all(|wanted| bytes.any(|byte| byte == *wanted)));
            }
        }
    }
}
