//! ZPOPMIN, ZPOPMAX, ZMPOP and their blocking variants: remove and return members from one end of a
//! sorted set.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{BLOCKING, FAST, WRITE};
use crate::core::spec::handling::{PopRule, TimeoutArg};
use crate::core::spec::key_spec::{ACCESS, DELETE, KeySpec, RW};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::access::{CreateMissing, KEY};
use crate::data::elements::{COUNT, MultiPop, block, write_element};
use crate::data::parse::parse_at_least;
use crate::data::zset::zset_row;
use crate::dispatch::block_client;
use larder_hub::clients::blocked::WaitKind;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::{Proto, Reply};
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::EditOutcome;
use larder_store::value::edit::Editor;
use larder_store::value::listpack::Element;
use larder_store::value::zset::SortedSet;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    pop_row("zpopmin", zpopmin)
        .summary("Removes and returns the lowest-scored members of a sorted set.")
        .finish(),
    pop_row("zpopmax", zpopmax)
        .summary("Removes and returns the highest-scored members of a sorted set.")
        .finish(),
    zset_row("zmpop", zmpop)
        .arity(-4)
        .flags(WRITE)
        .keys(&[KeySpec::key_num(1, 0, 1, 1).flags(RW | ACCESS | DELETE)])
        .since("7.0.0")
        .complexity("O(K+M*log(N)) with K keys, N members in the sorted set and M members removed.")
        .summary("Pops the lowest- or highest-scored members of the first non-empty sorted set.")
        .args(&[Arg::integer("numkeys"), Arg::key("key", 0).multiple(), WHERE, COUNT])
        .reply(POPPED_OF)
        .finish(),
    blocking_pop_row("bzpopmin", bzpopmin)
        .summary(
            "Pops the lowest-scored member of the first non-empty sorted set, blocking if all are empty.",
        )
        .finish(),
    blocking_pop_row("bzpopmax", bzpopmax)
        .summary(
            "Pops the highest-scored member of the first non-empty sorted set, blocking if all are empty.",
        )
        .finish(),
    zset_row("bzmpop", bzmpop)
        .arity(-5)
        .flags(WRITE | BLOCKING)
        .keys(&[KeySpec::key_num(2, 0, 1, 1).flags(RW | ACCESS | DELETE)])
        .since("7.0.0")
        .blocking(WaitKind::SortedSet, TimeoutArg::First)
        .pops(PopRule::SortedSet)
        .complexity("O(K+M*log(N)) with K keys, N members in the sorted set and M members removed.")
        .summary("Pops members from the first non-empty sorted set, blocking if all are empty.")
        .args(&[Arg::double("timeout"), Arg::integer("numkeys"), Arg::key("key", 0).multiple(), WHERE, COUNT])
        .reply(POPPED_OF)
        .finish(),
];

const WHERE: Arg = Arg::one_of("where", &[Arg::flag("min", "MIN"), Arg::flag("max", "MAX")]);

const PAIRS: Schema = Schema::Array(&Schema::Tuple(&[Schema::Bulk, Schema::Double]));
/// A flat array, or an array of pairs in RESP3 with a count.
const POPPED: Schema = Schema::OneOf(&[
    PAIRS,
    Schema::Array(&Schema::Bulk),
    Schema::Tuple(&[Schema::Bulk, Schema::Double]),
]);
const POPPED_OF: Schema = Schema::OneOf(&[Schema::Null, Schema::Tuple(&[Schema::Bulk, PAIRS])]);
const POPPED_ONE_OF: Schema = Schema::OneOf(&[
    Schema::Null,
    Schema::Tuple(&[Schema::Bulk, Schema::Bulk, Schema::Double]),
]);

/// Starts the row of ZPOPMIN or ZPOPMAX.
const fn pop_row(name: &'static str, handler: Handler) -> SpecBuilder {
    zset_row(name, handler)
        .arity(-2)
        .flags(WRITE | FAST)
        .keys(const { &[KEY.flags(RW | ACCESS | DELETE)] })
        .since("5.0.0")
        .complexity(
            "O(log(N)*M) where N is the size of the sorted set and M is the number of members removed.",
        )
        .args(const { &[Arg::key("key", 0), Arg::integer("count").optional()] })
        .reply(POPPED)
}

/// Starts the row of BZPOPMIN or BZPOPMAX.
const fn blocking_pop_row(name: &'static str, handler: Handler) -> SpecBuilder {
    zset_row(name, handler)
        .arity(-3)
        .flags(WRITE | BLOCKING | FAST)
        .keys(const { &[KeySpec::range(1, -2, 1).flags(RW | ACCESS | DELETE)] })
        .since("5.0.0")
        .blocking(WaitKind::SortedSet, TimeoutArg::Last)
        .pops(PopRule::SortedSet)
        .complexity("O(log(N)) where N is the size of the sorted set.")
        .history(&[(
            "6.0.0",
            "Added support for fractions of a second in the timeout.",
        )])
        .args(const { &[Arg::key("key", 0).multiple(), Arg::double("timeout")] })
        .reply(POPPED_ONE_OF)
}

/// The end from which members are popped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ZsetEnd {
    Min,
    Max,
}

const END_NAMES: &[(&str, ZsetEnd)] = &[("min", ZsetEnd::Min), ("max", ZsetEnd::Max)];

/// The format of a reply with popped members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PopReplyForm {
    /// Members and scores in one array.
    Flat,
    /// The key, members and scores in one array.
    FlatOfKey,
    /// An array of pairs.
    Pairs,
    /// The key, and an array of pairs.
    PairsOfKey,
}

fn zpopmin(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    pop_one(cx, args, ZsetEnd::Min)
}

fn zpopmax(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    pop_one(cx, args, ZsetEnd::Max)
}

fn pop_one(cx: &mut Cx<'_>, args: Args<'_>, end: ZsetEnd) -> Result<(), Error> {
    let (count, form) = match args.len() {
        2 => (1, PopReplyForm::Flat),
        3 => {
            let count = parse_at_least(&args[2], 0, Error::MustBePositive)?;
            match cx.reply.proto() {
                Proto::Resp2 => (count, PopReplyForm::Flat),
                Proto::Resp3 => (count, PopReplyForm::Pairs),
            }
        }
        _ => return Err(Error::Syntax),
    };
    if !pop(cx, &args[1], end, count, form)? {
        cx.reply.array(0);
    }
    Ok(())
}

fn zmpop(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let request = MultiPop::parse(args.from_index(1), END_NAMES)?;
    if !pop_first_available(cx, &request)? {
        cx.reply.null_array();
    }
    Ok(())
}

/// Pops from the first existing set of ZMPOP or BZMPOP, and replies. Returns false, without a
/// reply, if no set exists.
fn pop_first_available(cx: &mut Cx<'_>, request: &MultiPop<'_, ZsetEnd>) -> Result<bool, Error> {
    let MultiPop { keys, end, count } = *request;
    for key in keys.iter() {
        if pop(cx, key, end, count, PopReplyForm::PairsOfKey)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn bzpopmin(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    pop_or_block(cx, args, ZsetEnd::Min)
}

fn bzpopmax(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    pop_or_block(cx, args, ZsetEnd::Max)
}

fn pop_or_block(cx: &mut Cx<'_>, args: Args<'_>, end: ZsetEnd) -> Result<(), Error> {
    let last = args.len() - 1;
    let timeout_ms = block_client::parse_timeout(&args[last])?;
    let keys: Vec<&[u8]> = args.iter().take(last).skip(1).collect();
    for key in &keys {
        if pop(cx, key, end, 1, PopReplyForm::FlatOfKey)? {
            return Ok(());
        }
    }
    block(cx, &keys, timeout_ms)
}

fn bzmpop(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let request = MultiPop::parse(args.from_index(2), END_NAMES)?;
    let timeout_ms = block_client::parse_timeout(&args[1])?;
    if pop_first_available(cx, &request)? {
        return Ok(());
    }
    let keys: Vec<&[u8]> = request.keys.iter().collect();
    block(cx, &keys, timeout_ms)
}

/// Pops up to `count` members from one end of a set and replies with them. Returns false, without a
/// reply, if the set does not exist. Nothing is popped if the reply does not fit.
fn pop(
    cx: &mut Cx<'_>,
    key: &[u8],
    end: ZsetEnd,
    count: usize,
    form: PopReplyForm,
) -> Result<bool, Error> {
    let key = cx.data.key(key);
    let mark = cx.begin_removal();
    let reply = &mut *cx.reply;
    let popped = cx.data.edit(
        &key,
        CreateMissing::No,
        |set: &mut Editor<'_, SortedSet>| {
            let len = set.len();
            let count = count.min(len);
            let span = if end == ZsetEnd::Min {
                0..count
            } else {
                len - count..len
            };

            let members = set
                .as_ref()
                .range_of_ranks(span.clone(), end == ZsetEnd::Max);
            write(reply, key.bytes, members, count, form);
            if !reply.enforce_limit(mark) {
                return EditOutcome::unchanged(0);
            }

            set.remove_ranks(span);
            EditOutcome::changed_if(count > 0, count)
        },
    );
    let Some((count, key_outcome)) = popped.inspect_err(|_| cx.reply.truncate_to(mark))? else {
        return Ok(false);
    };

    if count > 0 {
        cx.data.dirty += count as u64;
        let event = if end == ZsetEnd::Min {
            "zpopmin"
        } else {
            "zpopmax"
        };
        cx.data
            .notify_edit(EventClass::Zset, event, &key, key_outcome);
    }
    Ok(true)
}

fn write<'a>(
    reply: &mut Reply,
    key: &[u8],
    members: impl Iterator<Item = (Element<'a>, f64)>,
    count: usize,
    form: PopReplyForm,
) {
    match form {
        PopReplyForm::Flat => reply.array(count * 2),
        PopReplyForm::Pairs => reply.array(count),
        PopReplyForm::FlatOfKey => {
            reply.array(1 + count * 2);
            reply.bulk(key);
        }
        PopReplyForm::PairsOfKey => {
            reply.array(2);
            reply.bulk(key);
            reply.array(count);
        }
    }

    for (member, score) in members {
        if matches!(form, PopReplyForm::Pairs | PopReplyForm::PairsOfKey) {
            reply.array(2);
        }
        write_element(reply, member);
        reply.double(score);
    }
}
