//! Sorted sets: commands on members and scores.
//!
//! - [`add`]: ZADD, ZINCRBY
//! - [`read`]: scores, ranks and counts
//! - [`range`]: ZRANGE and its older variants, ZRANGESTORE
//! - [`remove`]: ZREM, ZREMRANGEBYRANK, ZREMRANGEBYSCORE, ZREMRANGEBYLEX
//! - [`pop`]: ZPOPMIN, ZPOPMAX, ZMPOP and the blocking variants
//! - [`random`]: ZRANDMEMBER, ZSCAN
//! - [`algebra`]: union, intersection and difference
//!
//! Ranges of ranks, scores or members are first resolved to a range of ranks. Members are written
//! from the store straight into the reply.
//!
//! Scores are never NaN. A request with a NaN is an error. Sums and products that are NaN are
//! errors or count as 0, as in Redis.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::elements::{write_element, write_header};
use crate::data::long_double::{self, ParsedDecimal};
use crate::data::parse::{parse_integer, until_nul};
use larder_base::num::parse_f64;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::error::Error;
use larder_resp::reply::{Proto, Reply};
use larder_resp::reply_schema::Schema;
use larder_store::key::Key;
use larder_store::value::Typed;
use larder_store::value::listpack::Element;
use larder_store::value::small_bytes::SmallBytes;
use larder_store::value::zset::{
    LexBound, LexRange, ScoreBound, ScoreRange, SortedSet, SortedSetIter,
};

pub(crate) mod add;
pub(crate) mod algebra;
pub(crate) mod pop;
pub(crate) mod random;
pub(crate) mod range;
pub(crate) mod read;
pub(crate) mod remove;

const WITHSCORES: Arg = Arg::flag("withscores", "WITHSCORES").optional();
/// Members. With scores, RESP3 has a pair for each.
const MEMBERS: Schema = Schema::OneOf(&[
    Schema::Array(&Schema::Bulk),
    Schema::Array(&Schema::Tuple(&[Schema::Bulk, Schema::Double])),
]);

/// Starts the row of a command on sorted sets.
const fn zset_row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler).group(CommandGroup::SortedSet)
}

/// Parses a score or another floating-point number: the formats of [`parse_f64`], and hexadecimal
/// ones as in C.
pub(crate) fn parse_number(text: &[u8]) -> Option<f64> {
    parse_f64(text).or_else(|| parse_hexadecimal(text).filter(|number| number.is_finite()))
}

fn parse_hexadecimal(text: &[u8]) -> Option<f64> {
    let digits = text
        .strip_prefix(b"-")
        .or_else(|| text.strip_prefix(b"+"))
        .unwrap_or(text);
    if !digits.starts_with(b"0x") && !digits.starts_with(b"0X") {
        return None;
    }
    match long_double::parse(text)? {
        ParsedDecimal::Finite(number) => Some(number.to_f64()),
        ParsedDecimal::Infinite => None,
    }
}

/// Parses one end of a range of scores like C's `strtod`.
///
/// Leading blanks are skipped, a NUL byte ends the number, an empty text is 0, and a number that is
/// too large is infinite.
fn parse_score_bound(text: &[u8]) -> Option<ScoreBound> {
    let (number, is_exclusive) = match text {
        [b'(', number @ ..] => (number, true),
        number => (number, false),
    };
    let number = until_nul(number);
    if number.is_empty() {
        return Some(ScoreBound {
            score: 0.0,
            is_exclusive,
        });
    }
    let number = number.trim_ascii_start();
    let score = match std::str::from_utf8(number).ok()?.parse() {
        Ok(score) => score,
        Err(_) => parse_hexadecimal(number)?,
    };
    (!score.is_nan()).then_some(ScoreBound {
        score,
        is_exclusive,
    })
}

/// Parses a range of scores.
///
/// # Errors
/// One end is not a number.
fn parse_score_range(min: &[u8], max: &[u8]) -> Result<ScoreRange, Error> {
    match (parse_score_bound(min), parse_score_bound(max)) {
        (Some(min), Some(max)) => Ok(ScoreRange { min, max }),
        _ => Err(Error::Fixed("ERR min or max is not a float")),
    }
}

fn parse_lex_bound(text: &[u8]) -> Option<LexBound<'_>> {
    match text {
        // As in C, a NUL byte ends the text.
        [b'-'] | [b'-', 0, ..] => Some(LexBound::Lowest),
        [b'+'] | [b'+', 0, ..] => Some(LexBound::Highest),
        [b'[', bytes @ ..] => Some(LexBound::Inclusive(bytes)),
        [b'(', bytes @ ..] => Some(LexBound::Exclusive(bytes)),
        _ => None,
    }
}

/// Parses a range of members.
///
/// # Errors
/// One end is neither `-` nor `+`, and does not start with `[` or `(`.
fn parse_lex_range<'a>(min: &'a [u8], max: &'a [u8]) -> Result<LexRange<'a>, Error> {
    match (parse_lex_bound(min), parse_lex_bound(max)) {
        (Some(min), Some(max)) => Ok(LexRange { min, max }),
        _ => Err(Error::Fixed("ERR min or max not valid string range item")),
    }
}

/// Parses a range of ranks, of which negative ones count from the end.
///
/// # Errors
/// One of them is not an integer.
fn parse_rank_range(start: &[u8], stop: &[u8]) -> Result<(i64, i64), Error> {
    Ok((parse_integer(start)?, parse_integer(stop)?))
}

/// Writes a member after [`write_header`]. In RESP3, a member and its score are a pair.
#[inline]
fn write_member(reply: &mut Reply, member: Element<'_>, score: f64, with_scores: bool) {
    if with_scores && reply.proto() == Proto::Resp3 {
        reply.array(2);
    }
    write_element(reply, member);
    if with_scores {
        reply.double(score);
    }
}

/// Writes members, optionally with their scores.
fn write_members(reply: &mut Reply, members: SortedSetIter<'_>, with_scores: bool) {
    write_header(reply, members.len(), with_scores);
    for (member, score) in members {
        write_member(reply, member, score, with_scores);
    }
}

/// Stores the result of a command, replacing any other value of the key, and replies with its size.
///
/// An empty result deletes the key.
pub(crate) fn store_members(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    members: Vec<(SmallBytes, f64)>,
    event: &'static str,
) -> Result<(), Error> {
    let count = members.len();
    let thresholds = cx.thresholds();
    let result = (count > 0).then(|| SortedSet::from_members(members, &thresholds).into_value());
    cx.store_result(key, result, EventClass::Zset, event)?;
    cx.reply.integer(i64::try_from(count).unwrap_or(i64::MAX));
    Ok(())
}

/// Copies a member.
pub(super) fn to_small_bytes(member: Element<'_>) -> SmallBytes {
    member.with_bytes(|bytes| SmallBytes::from(bytes))
}

#[cfg(test)]
mod tests {
    use super::{parse_number, parse_score_bound};
    use crate::data::elements::resolve_range;
    use larder_store::value::zset::ScoreBound;

    #[test]
    fn bounds_are_read_as_redis_reads_them() {
        let read = |text: &str| parse_score_bound(text.as_bytes());
        let bound = |score, is_exclusive| {
            Some(ScoreBound {
                score,
                is_exclusive,
            })
        };
        assert_eq!(read("1.5"), bound(1.5, false));
        assert_eq!(read("(1.5"), bound(1.5, true));
        assert_eq!(read("+inf"), bound(f64::INFINITY, false));
        assert_eq!(read("(-Infinity"), bound(f64::NEG_INFINITY, true));
        assert_eq!(read("1e999"), bound(f64::INFINITY, false));
        assert_eq!(read(""), bound(0.0, false));
        assert_eq!(read("("), bound(0.0, true));
        assert_eq!(read("\0x"), bound(0.0, false));
        assert_eq!(read("(2\0x"), bound(2.0, true));
        assert_eq!(read(" 7"), bound(7.0, false));
        assert_eq!(read("(-0x1.8p1"), bound(-3.0, true));
        for text in ["nan", "x", "7 ", " ", "((1", "[1"] {
            assert_eq!(read(text), None, "{text}");
        }
    }

    #[test]
    fn scores_may_be_hexadecimal() {
        assert_eq!(parse_number(b"0x10"), Some(16.0));
        assert_eq!(parse_number(b"-0X.8"), Some(-0.5));
        assert_eq!(parse_number(b"1e-3"), Some(0.001));
        for text in ["0x", "x10", "0x1p99999", "0xg", "nan", ""] {
            assert_eq!(parse_number(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn ranks_count_from_both_ends() {
        for (start, stop, len, expected) in [
            (0, -1, 5, 0..5),
            (-2, -1, 5, 3..5),
            (1, 2, 5, 1..3),
            (3, 1, 5, 0..0),
            (5, 9, 5, 0..0),
            (-9, 0, 5, 0..1),
            (i64::MIN, i64::MAX, 5, 0..5),
            (0, i64::MIN, 5, 0..0),
            (0, -1, 0, 0..0),
        ] {
            assert_eq!(resolve_range(start, stop, len), expected, "{start} {stop}");
        }
    }
}
