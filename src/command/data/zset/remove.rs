//! ZREM, ZREMRANGEBYRANK, ZREMRANGEBYSCORE and ZREMRANGEBYLEX: remove members by name or by range.

use std::ops::Range;

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, WRITE};
use crate::core::spec::key_spec::{DELETE, RW};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::access::{CreateMissing, KEY};
use crate::data::elements::resolve_range;
use crate::data::zset::{parse_lex_range, parse_rank_range, parse_score_range, zset_row};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::EditOutcome;
use larder_store::value::edit::Editor;
use larder_store::value::zset::{SortedSet, SortedSetRef};

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    zset_row("zrem", zrem)
        .arity(-3)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | DELETE)])
        .since("1.2.0")
        .complexity(
            "O(M*log(N)) where N is the size of the sorted set and M is the number of members to remove.",
        )
        .summary("Removes members from a sorted set and returns how many existed.")
        .history(&[("2.4.0", "Added support for several members.")])
        .args(&[Arg::key("key", 0), Arg::string("member").multiple()])
        .reply(Schema::Integer)
        .finish(),
    range_row("zremrangebyrank", zremrangebyrank)
        .since("2.0.0")
        .summary("Removes the members within a range of ranks and returns their number.")
        .args(&[Arg::key("key", 0), Arg::integer("start"), Arg::integer("stop")])
        .finish(),
    range_row("zremrangebyscore", zremrangebyscore)
        .since("1.2.0")
        .summary("Removes the members within a range of scores and returns their number.")
        .args(&[Arg::key("key", 0), Arg::double("min"), Arg::double("max")])
        .finish(),
    range_row("zremrangebylex", zremrangebylex)
        .since("2.8.9")
        .summary("Removes the members within a lexicographical range. All scores must be equal.")
        .args(&[Arg::key("key", 0), Arg::string("min"), Arg::string("max")])
        .finish(),
];

/// Starts the row of a command that removes a range.
const fn range_row(name: &'static str, handler: Handler) -> SpecBuilder {
    zset_row(name, handler)
        .arity(4)
        .flags(WRITE)
        .keys(const { &[KEY.flags(RW | DELETE)] })
        .complexity(
            "O(log(N)+M) where N is the size of the sorted set and M is the number of members removed.",
        )
        .reply(Schema::Integer)
}

fn zrem(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    remove(cx, &args[1], "zrem", |set| {
        let mut removed = 0;
        for member in args.from_index(2).iter() {
            removed += usize::from(set.remove(member));
        }
        removed
    })
}

fn zremrangebyrank(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let (start, stop) = parse_rank_range(&args[2], &args[3])?;
    remove_span(cx, &args[1], "zremrangebyrank", |set| {
        resolve_range(start, stop, set.len())
    })
}

fn zremrangebyscore(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let range = parse_score_range(&args[2], &args[3])?;
    remove_span(cx, &args[1], "zremrangebyscore", |set| {
        set.ranks_by_score(&range)
    })
}

fn zremrangebylex(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let range = parse_lex_range(&args[2], &args[3])?;
    remove_span(cx, &args[1], "zremrangebylex", |set| {
        set.ranks_by_lex(&range)
    })
}

fn remove_span(
    cx: &mut Cx<'_>,
    key: &[u8],
    event: &'static str,
    span: impl FnOnce(SortedSetRef<'_>) -> Range<usize>,
) -> Result<(), Error> {
    remove(cx, key, event, |set| {
        let span = span(set.as_ref());
        set.remove_ranks(span)
    })
}

/// Removes members from a sorted set with `remove`, and replies with their number.
fn remove(
    cx: &mut Cx<'_>,
    key: &[u8],
    event: &'static str,
    remove: impl FnOnce(&mut Editor<'_, SortedSet>) -> usize,
) -> Result<(), Error> {
    let key = cx.data.key(key);
    let edited = cx.edit::<SortedSet, _>(&key, CreateMissing::No, |set, _| {
        let removed = remove(set);
        EditOutcome::changed_if(removed > 0, removed)
    })?;
    let removed = match edited {
        Some((removed, key_outcome)) if removed > 0 => {
            cx.data.dirty += removed as u64;
            cx.data
                .notify_edit(EventClass::Zset, event, &key, key_outcome);
            removed
        }
        _ => 0,
    };
    cx.reply.integer(removed as i64);
    Ok(())
}
