//! ZRANGE and its older variants, and ZRANGESTORE: members by rank, score or lexicographical order.

use std::ops::Range;

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, READONLY, WRITE};
use crate::core::spec::key_spec::{ACCESS, KeySpec, OW, RO, UPDATE};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::access::KEY;
use crate::data::elements::resolve_range;
use crate::data::zset::{
    MEMBERS, WITHSCORES, parse_lex_range, parse_rank_range, parse_score_range, store_members,
    to_small_bytes, write_members, zset_row,
};
use larder_base::num::parse_i64;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::value::zset::{LexRange, ScoreRange, SortedSet, SortedSetRef};

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    range_row("zrange", zrange)
        .since("1.2.0")
        .summary("Returns the members of a sorted set within a range of ranks, scores or members.")
        .history(&[("6.2.0", "Added the `REV`, `BYSCORE`, `BYLEX` and `LIMIT` options.")])
        .args(&[
            Arg::key("key", 0),
            Arg::string("start"),
            Arg::string("stop"),
            SORT_BY.since("6.2.0"),
            Arg::flag("rev", "REV").optional().since("6.2.0"),
            LIMIT.since("6.2.0"),
            WITHSCORES,
        ])
        .reply(MEMBERS)
        .finish(),
    range_row("zrevrange", zrevrange)
        .since("1.2.0")
        .deprecated("6.2.0", "`ZRANGE` with the `REV` argument")
        .summary("Returns the members of a sorted set within a range of ranks, in reverse order.")
        .args(&[Arg::key("key", 0), Arg::integer("start"), Arg::integer("stop"), WITHSCORES])
        .reply(MEMBERS)
        .finish(),
    range_row("zrangebyscore", zrangebyscore)
        .since("1.0.5")
        .deprecated("6.2.0", "`ZRANGE` with the `BYSCORE` argument")
        .summary("Returns the members of a sorted set within a range of scores.")
        .history(&[("2.0.0", "Added the `WITHSCORES` option.")])
        .args(&[Arg::key("key", 0), Arg::double("min"), Arg::double("max"), WITHSCORES.since("2.0.0"), LIMIT])
        .reply(MEMBERS)
        .finish(),
    range_row("zrevrangebyscore", zrevrangebyscore)
        .since("2.2.0")
        .deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYSCORE` arguments")
        .summary("Returns the members of a sorted set within a range of scores, in reverse order.")
        .history(&[("2.1.6", "Added exclusive ranges.")])
        .args(&[Arg::key("key", 0), Arg::double("max"), Arg::double("min"), WITHSCORES, LIMIT])
        .reply(MEMBERS)
        .finish(),
    range_row("zrangebylex", zrangebylex)
        .since("2.8.9")
        .deprecated("6.2.0", "`ZRANGE` with the `BYLEX` argument")
        .summary(
            "Returns the members of a sorted set within a lexicographical range. All scores must be equal.",
        )
        .args(&[Arg::key("key", 0), Arg::string("min"), Arg::string("max"), LIMIT])
        .reply(Schema::Array(&Schema::Bulk))
        .finish(),
    range_row("zrevrangebylex", zrevrangebylex)
        .since("2.8.9")
        .deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYLEX` arguments")
        .summary(
            "Returns the members within a lexicographical range in reverse order. All scores must be equal.",
        )
        .args(&[Arg::key("key", 0), Arg::string("max"), Arg::string("min"), LIMIT])
        .reply(Schema::Array(&Schema::Bulk))
        .finish(),
    zset_row("zrangestore", zrangestore)
        .arity(-5)
        .flags(WRITE | DENYOOM)
        .keys(&[KeySpec::at(1).flags(OW | UPDATE), KeySpec::at(2).flags(RO | ACCESS)])
        .since("6.2.0")
        .complexity(
            "O(log(N)+M*log(M)) where N is the size of the sorted set and M is the number of members stored.",
        )
        .summary("Stores a range of members of a sorted set in a key, and returns their number.")
        .args(&[
            Arg::key("dst", 0),
            Arg::key("src", 1),
            Arg::string("min"),
            Arg::string("max"),
            SORT_BY,
            Arg::flag("rev", "REV").optional(),
            LIMIT,
        ])
        .reply(Schema::Integer)
        .finish(),
];

const COMPLEXITY: &str =
    "O(log(N)+M) where N is the size of the sorted set and M is the number of members returned.";
const LIMIT: Arg = Arg::block("limit", &[Arg::integer("offset"), Arg::integer("count")])
    .token("LIMIT")
    .optional();
const SORT_BY: Arg = Arg::one_of(
    "sortby",
    &[Arg::flag("byscore", "BYSCORE"), Arg::flag("bylex", "BYLEX")],
)
.optional();

/// Starts the row of a command that returns a range.
const fn range_row(name: &'static str, handler: Handler) -> SpecBuilder {
    zset_row(name, handler)
        .arity(-4)
        .flags(READONLY)
        .keys(const { &[KEY.flags(RO | ACCESS)] })
        .complexity(COMPLEXITY)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RangeBy {
    Rank,
    Score,
    Lex,
}

/// The options that the command's name implies. The request can choose those that are `None`.
#[derive(Clone, Copy, Debug, Default)]
struct RangePreset {
    by: Option<RangeBy>,
    is_reverse: Option<bool>,
    stores: bool,
}

impl RangePreset {
    const fn forward(by: RangeBy) -> Self {
        Self {
            by: Some(by),
            is_reverse: Some(false),
            stores: false,
        }
    }

    const fn reverse(by: RangeBy) -> Self {
        Self {
            is_reverse: Some(true),
            ..Self::forward(by)
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum RangeSelector<'a> {
    Ranks(i64, i64),
    Scores(ScoreRange),
    Members(LexRange<'a>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct RangeRequest<'a> {
    selector: RangeSelector<'a>,
    is_reverse: bool,
    with_scores: bool,
    offset: i64,
    /// Negative for no limit.
    limit: i64,
}

impl<'a> RangeRequest<'a> {
    /// Parses both ends of the range and the options after them.
    fn parse(args: Args<'a>, preset: RangePreset) -> Result<Self, Error> {
        let start = args.get(0).unwrap_or_default();
        let stop = args.get(1).unwrap_or_default();
        let mut by = preset.by;
        let mut is_reverse = preset.is_reverse;
        let mut with_scores = false;
        let mut offset = 0;
        let mut limit = -1;
        let mut at = 2;

        while let Some(word) = args.get(at) {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            if !preset.stores && is(b"withscores") {
                with_scores = true;
            } else if is(b"limit") && at + 2 < args.len() {
                offset = parse_i64(&args[at + 1]).ok_or(Error::NotAnInteger)?;
                limit = parse_i64(&args[at + 2]).ok_or(Error::NotAnInteger)?;
                at += 2;
            } else if is_reverse.is_none() && is(b"rev") {
                is_reverse = Some(true);
            } else if by.is_none() && is(b"bylex") {
                by = Some(RangeBy::Lex);
            } else if by.is_none() && is(b"byscore") {
                by = Some(RangeBy::Score);
            } else {
                return Err(Error::Syntax);
            }
            at += 1;
        }

        let by = by.unwrap_or(RangeBy::Rank);
        let is_reverse = is_reverse.unwrap_or(false);
        if limit != -1 && by == RangeBy::Rank {
            return Err(Error::Fixed(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == RangeBy::Lex {
            return Err(Error::Fixed(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }

        // A reversed range of scores or members names its maximum first. Ranks keep their order,
        // because they then count from the other end.
        let (min, max) = if is_reverse {
            (stop, start)
        } else {
            (start, stop)
        };
        let selector = match by {
            RangeBy::Rank => {
                let (start, stop) = parse_rank_range(start, stop)?;
                offset = 0;
                limit = -1;
                RangeSelector::Ranks(start, stop)
            }
            RangeBy::Score => RangeSelector::Scores(parse_score_range(min, max)?),
            RangeBy::Lex => RangeSelector::Members(parse_lex_range(min, max)?),
        };

        Ok(Self {
            selector,
            is_reverse,
            with_scores,
            offset,
            limit,
        })
    }

    /// Returns the requested range of ranks, counted from the lowest score.
    fn span(&self, set: SortedSetRef<'_>) -> Range<usize> {
        let len = set.len();
        let span = match &self.selector {
            RangeSelector::Ranks(start, stop) => {
                let span = resolve_range(*start, *stop, len);
                if self.is_reverse {
                    len - span.end..len - span.start
                } else {
                    span
                }
            }
            RangeSelector::Scores(range) => set.ranks_by_score(range),
            RangeSelector::Members(range) => set.ranks_by_lex(range),
        };

        // As in Redis, a negative offset is beyond the end.
        let offset = usize::try_from(self.offset)
            .unwrap_or(usize::MAX)
            .min(span.len());
        let limit = usize::try_from(self.limit)
            .unwrap_or(usize::MAX)
            .min(span.len() - offset);

        if self.is_reverse {
            let end = span.end - offset;
            end - limit..end
        } else {
            let start = span.start + offset;
            start..start + limit
        }
    }
}

fn zrange(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_range(cx, args, RangePreset::default())
}

fn zrevrange(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_range(cx, args, RangePreset::reverse(RangeBy::Rank))
}

fn zrangebyscore(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_range(cx, args, RangePreset::forward(RangeBy::Score))
}

fn zrevrangebyscore(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_range(cx, args, RangePreset::reverse(RangeBy::Score))
}

fn zrangebylex(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_range(cx, args, RangePreset::forward(RangeBy::Lex))
}

fn zrevrangebylex(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_range(cx, args, RangePreset::reverse(RangeBy::Lex))
}

fn reply_range(cx: &mut Cx<'_>, args: Args<'_>, preset: RangePreset) -> Result<(), Error> {
    let request = RangeRequest::parse(args.from_index(2), preset)?;
    let key = cx.data.key(&args[1]);
    match cx.data.get_value::<SortedSet>(&key)? {
        Some(set) => {
            let members = set.range_of_ranks(request.span(set), request.is_reverse);
            write_members(cx.reply, members, request.with_scores);
        }
        None => cx.reply.array(0),
    }
    Ok(())
}

fn zrangestore(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let request = RangeRequest::parse(
        args.from_index(3),
        RangePreset {
            stores: true,
            ..RangePreset::default()
        },
    )?;
    let to = cx.data.key(&args[1]);
    let from = cx.data.key(&args[2]);
    let members = match cx.data.get_value::<SortedSet>(&from)? {
        Some(set) => {
            let members = set.range_of_ranks(request.span(set), false);
            members
                .map(|(member, score)| (to_small_bytes(member), score))
                .collect()
        }
        None => Vec::new(),
    };
    store_members(cx, &to, members, "zrangestore")
}

#[cfg(test)]
mod tests {
    use super::{RangeBy, RangePreset, RangeRequest};
    use larder_resp::args::OwnedArgs;
    use larder_resp::error::Error;
    use larder_store::value::Thresholds;
    use larder_store::value::zset::SortedSet;

    fn span(line: &str, preset: RangePreset) -> Result<std::ops::Range<usize>, Error> {
        let members =
            (0..5).map(|number| (format!("m{number}").as_bytes().into(), f64::from(number)));
        let set = SortedSet::from_members(members.collect(), &Thresholds::default());
        let words: Vec<&str> = line.split(' ').collect();
        let request = OwnedArgs::from_slices(&words);
        RangeRequest::parse(request.as_args(), preset).map(|request| request.span(set.as_ref()))
    }

    #[test]
    fn ranges_are_resolved_to_ranks() {
        for (line, expected) in [
            ("0 -1", 0..5),
            ("0 1 REV", 3..5),
            ("1 2 LIMIT 3 -1", 1..3),
            ("1 3 BYSCORE", 1..4),
            ("3 1 BYSCORE REV", 1..4),
            ("1 +inf BYSCORE LIMIT 1 2", 2..4),
            ("+inf 1 BYSCORE REV LIMIT 1 2", 2..4),
            ("+inf 1 BYSCORE REV LIMIT 0 -1", 1..5),
            ("1 3 BYSCORE LIMIT -1 5", 4..4),
            ("1 3 BYSCORE LIMIT 9 5", 4..4),
            ("[m1 (m3 BYLEX", 1..3),
            ("+ (m3 BYLEX REV", 4..5),
        ] {
            let found = span(line, RangePreset::default()).expect("well-formed");
            assert!(
                found == expected || found.is_empty() && expected.is_empty(),
                "{line}: {found:?}"
            );
        }
    }

    #[test]
    fn options_implied_by_the_name_are_errors_in_the_request() {
        let scores = RangePreset::reverse(RangeBy::Score);
        assert_eq!(span("3 (1", scores), Ok(2..4));
        for line in ["1 3 BYSCORE", "1 3 REV", "1 3 LIMIT 1"] {
            assert_eq!(span(line, scores), Err(Error::Syntax), "{line}");
        }
        assert_eq!(
            span(
                "0 1 WITHSCORES",
                RangePreset {
                    stores: true,
                    ..scores
                }
            ),
            Err(Error::Syntax)
        );
        assert_eq!(
            span("0 x LIMIT 0 x", RangePreset::default()),
            Err(Error::NotAnInteger)
        );
    }
}
