//! ZCARD, ZSCORE, ZMSCORE, ZRANK, ZREVRANK, ZCOUNT and ZLEXCOUNT: scores, ranks and counts.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, READONLY};
use crate::core::spec::key_spec::{ACCESS, RO};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::access::KEY;
use crate::data::zset::{parse_lex_range, parse_score_range, zset_row};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::value::zset::{SortedSet, SortedSetRef};

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    zset_row("zcard", zcard)
        .arity(2)
        .flags(READONLY | FAST)
        .keys(&[KEY.flags(RO)])
        .shares_locks()
        .since("1.2.0")
        .complexity("O(1).")
        .summary("Returns the number of members in a sorted set.")
        .args(&[Arg::key("key", 0)])
        .reply(Schema::Integer)
        .finish(),
    zset_row("zscore", zscore)
        .arity(3)
        .flags(READONLY | FAST)
        .keys(&[KEY.flags(RO | ACCESS)])
        .shares_locks()
        .since("1.2.0")
        .complexity("O(1).")
        .summary("Returns the score of a member in a sorted set.")
        .args(&[Arg::key("key", 0), Arg::string("member")])
        .reply(Schema::DoubleOrNull)
        .finish(),
    zset_row("zmscore", zmscore)
        .arity(-3)
        .flags(READONLY | FAST)
        .keys(&[KEY.flags(RO | ACCESS)])
        .since("6.2.0")
        .complexity("O(N) where N is the number of members requested.")
        .summary("Returns the scores of members in a sorted set, null for each missing one.")
        .args(&[Arg::key("key", 0), Arg::string("member").multiple()])
        .reply(Schema::Array(&Schema::DoubleOrNull))
        .finish(),
    rank_row("zrank", zrank)
        .summary("Returns the rank of a member, ordered from the lowest to the highest score.")
        .finish(),
    rank_row("zrevrank", zrevrank)
        .summary("Returns the rank of a member, ordered from the highest to the lowest score.")
        .finish(),
    count_row("zcount", zcount)
        .since("2.0.0")
        .summary("Returns the number of members within a range of scores.")
        .args(&[Arg::key("key", 0), Arg::double("min"), Arg::double("max")])
        .finish(),
    count_row("zlexcount", zlexcount)
        .since("2.8.9")
        .summary("Returns the number of members within a lexicographical range. All scores must be equal.")
        .args(&[Arg::key("key", 0), Arg::string("min"), Arg::string("max")])
        .finish(),
];

const RANK_ARGS: &[Arg] = &[
    Arg::key("key", 0),
    Arg::string("member"),
    Arg::flag("withscore", "WITHSCORE")
        .optional()
        .since("7.2.0"),
];

const RANK_REPLY: Schema = Schema::OneOf(&[
    Schema::Integer,
    Schema::Null,
    Schema::Tuple(&[Schema::Integer, Schema::Double]),
]);

/// Starts the row of ZRANK or ZREVRANK.
const fn rank_row(name: &'static str, handler: Handler) -> SpecBuilder {
    zset_row(name, handler)
        .arity(-3)
        .flags(READONLY | FAST)
        .keys(const { &[KEY.flags(RO | ACCESS)] })
        .since("2.0.0")
        .complexity("O(log(N)) where N is the size of the sorted set.")
        .history(&[("7.2.0", "Added the `WITHSCORE` option.")])
        .args(RANK_ARGS)
        .reply(RANK_REPLY)
}

/// Starts the row of a command that counts the members in a range.
const fn count_row(name: &'static str, handler: Handler) -> SpecBuilder {
    zset_row(name, handler)
        .arity(4)
        .flags(READONLY | FAST)
        .keys(const { &[KEY.flags(RO | ACCESS)] })
        .complexity("O(log(N)) where N is the size of the sorted set.")
        .reply(Schema::Integer)
}

/// Looks up a sorted set for reading.
fn find<'d>(cx: &'d mut Cx<'_>, key: &[u8]) -> Result<Option<SortedSetRef<'d>>, Error> {
    let key = cx.data.key(key);
    cx.data.get_value::<SortedSet>(&key)
}

fn zcard(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let count = find(cx, &args[1])?.map_or(0, SortedSetRef::len);
    cx.reply.integer(count as i64);
    Ok(())
}

fn zscore(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    match find(cx, &args[1])?.and_then(|set| set.score(&args[2])) {
        Some(score) => cx.reply.double(score),
        None => cx.reply.null(),
    }
    Ok(())
}

fn zmscore(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let set = cx.data.get_value::<SortedSet>(&key)?;
    cx.reply.array(args.len() - 2);
    for member in args.from_index(2).iter() {
        match set.and_then(|set| set.score(member)) {
            Some(score) => cx.reply.double(score),
            None => cx.reply.null(),
        }
    }
    Ok(())
}

fn zrank(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    rank(cx, args, "zrank")
}

fn zrevrank(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    rank(cx, args, "zrevrank")
}

fn rank(cx: &mut Cx<'_>, args: Args<'_>, command: &'static str) -> Result<(), Error> {
    let with_score = match args.len() {
        3 => false,
        4 if args[3].eq_ignore_ascii_case(b"withscore") => true,
        4 => return Err(Error::Syntax),
        _ => return Err(Error::wrong_arity(command)),
    };
    let set = find(cx, &args[1])?;
    let len = set.map_or(0, SortedSetRef::len);
    match set.and_then(|set| set.rank(&args[2])) {
        Some((rank, score)) => {
            let rank = if command == "zrank" {
                rank
            } else {
                len - 1 - rank
            };
            if with_score {
                cx.reply.array(2);
            }
            cx.reply.integer(rank as i64);
            if with_score {
                cx.reply.double(score);
            }
        }
        None if with_score => cx.reply.null_array(),
        None => cx.reply.null(),
    }
    Ok(())
}

fn zcount(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let range = parse_score_range(&args[2], &args[3])?;
    let count = find(cx, &args[1])?.map_or(0, |set| set.ranks_by_score(&range).len());
    cx.reply.integer(count as i64);
    Ok(())
}

fn zlexcount(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let range = parse_lex_range(&args[2], &args[3])?;
    let count = find(cx, &args[1])?.map_or(0, |set| set.ranks_by_lex(&range).len());
    cx.reply.integer(count as i64);
    Ok(())
}
