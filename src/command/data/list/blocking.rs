//! BLPOP, BRPOP, BLMPOP, BLMOVE and BRPOPLPUSH: like the commands without a B, but they block the
//! client until an element is available.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{BLOCKING, DENYOOM, WRITE};
use crate::core::spec::handling::{PopRule, TimeoutArg};
use crate::core::spec::key_spec::{ACCESS, DELETE, KeySpec, RW};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::elements::{MultiPop, block};
use crate::data::list::lmove::{KEYS as SHIFT_KEYS, move_element};
use crate::data::list::pop::{KEY_AND_ELEMENTS, pop_first_available};
use crate::data::list::{END_NAMES, ENDS, list_row, parse_end, pop_elements};
use crate::dispatch::block_client;
use larder_hub::clients::blocked::WaitKind;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::value::list::ListEnd;
use smallvec::SmallVec;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    pop_row("blpop", blpop)
        .pops(PopRule::Left)
        .summary("Pops the first element of the first non-empty list, blocking if all are empty.")
        .finish(),
    pop_row("brpop", brpop)
        .pops(PopRule::Right)
        .summary("Pops the last element of the first non-empty list, blocking if all are empty.")
        .finish(),
    list_row("blmpop", blmpop)
        .arity(-5)
        .flags(WRITE | BLOCKING)
        .keys(&[KeySpec::key_num(2, 0, 1, 1).flags(RW | ACCESS | DELETE)])
        .since("7.0.0")
        .blocking(WaitKind::List, TimeoutArg::First)
        .pops(PopRule::NamedEnd)
        .complexity("O(N+M) where N is the number of keys and M is the number of elements returned.")
        .summary("Pops elements from the first non-empty list, blocking if all are empty.")
        .args(&[
            Arg::double("timeout"),
            Arg::integer("numkeys"),
            Arg::key("key", 0).multiple(),
            Arg::one_of("where", ENDS),
            Arg::integer("count").token("COUNT").optional(),
        ])
        .reply(KEY_AND_ELEMENTS)
        .finish(),
    move_row("blmove", blmove)
        .arity(6)
        .since("6.2.0")
        .summary("Moves an element from one list to another and returns it, blocking if the source is empty.")
        .args(&[
            Arg::key("source", 0),
            Arg::key("destination", 1),
            Arg::one_of("wherefrom", ENDS),
            Arg::one_of("whereto", ENDS),
            Arg::double("timeout"),
        ])
        .finish(),
    move_row("brpoplpush", brpoplpush)
        .arity(4)
        .since("2.2.0")
        .summary("Moves the last element of a list to the head of another, blocking if there is none.")
        .history(HISTORY)
        .deprecated("6.2.0", "`BLMOVE` with the `RIGHT` and `LEFT` arguments")
        .args(&[Arg::key("source", 0), Arg::key("destination", 1), Arg::double("timeout")])
        .finish(),
];

const HISTORY: &[(&str, &str)] = &[(
    "6.0.0",
    "Added support for fractions of a second in the timeout.",
)];
const KEYS: &[KeySpec] = &[KeySpec::range(1, -2, 1).flags(RW | ACCESS | DELETE)];
const ARGS: &[Arg] = &[Arg::key("key", 0).multiple(), Arg::double("timeout")];
const REPLY: Schema = Schema::OneOf(&[Schema::Null, Schema::Tuple(&[Schema::Bulk, Schema::Bulk])]);

/// Starts the row of BLPOP or BRPOP.
const fn pop_row(name: &'static str, handler: Handler) -> SpecBuilder {
    list_row(name, handler)
        .arity(-3)
        .flags(WRITE | BLOCKING)
        .keys(KEYS)
        .since("2.0.0")
        .blocking(WaitKind::List, TimeoutArg::Last)
        .complexity("O(N) where N is the number of keys.")
        .history(HISTORY)
        .args(ARGS)
        .reply(REPLY)
}

/// Starts the row of BLMOVE or BRPOPLPUSH.
const fn move_row(name: &'static str, handler: Handler) -> SpecBuilder {
    list_row(name, handler)
        .flags(WRITE | DENYOOM | BLOCKING)
        .keys(SHIFT_KEYS)
        .blocking(WaitKind::List, TimeoutArg::Last)
        .pops(PopRule::Move)
        .complexity("O(1).")
        .reply(Schema::BulkOrNull)
}

fn blpop(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    pop_or_block(cx, args, ListEnd::Left)
}

fn brpop(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    pop_or_block(cx, args, ListEnd::Right)
}

/// The keys of a blocking request, mostly a single one.
type KeyNames<'a> = SmallVec<&'a [u8], 4>;

fn pop_or_block(cx: &mut Cx<'_>, args: Args<'_>, end: ListEnd) -> Result<(), Error> {
    let last = args.len() - 1;
    let timeout_ms = block_client::parse_timeout(&args[last])?;
    let names: KeyNames<'_> = args.from_index(1).iter().take(last - 1).collect();
    for &name in &names {
        let key = cx.data.key(name);
        let popped = pop_elements(cx, &key, end, 1, |reply, _| {
            reply.array(2);
            reply.bulk(name);
        })?;
        if popped {
            return Ok(());
        }
    }
    block(cx, &names, timeout_ms)
}

fn blmpop(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let request = MultiPop::parse(args.from_index(2), END_NAMES)?;
    let timeout_ms = block_client::parse_timeout(&args[1])?;
    if pop_first_available(cx, &request)? {
        return Ok(());
    }
    let names: KeyNames<'_> = request.keys.iter().collect();
    block(cx, &names, timeout_ms)
}

fn blmove(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let from = parse_end(&args[3])?;
    let to = parse_end(&args[4])?;
    let timeout_ms = block_client::parse_timeout(&args[5])?;
    move_or_block(cx, args, from, to, timeout_ms)
}

fn brpoplpush(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let timeout_ms = block_client::parse_timeout(&args[3])?;
    move_or_block(cx, args, ListEnd::Right, ListEnd::Left, timeout_ms)
}

fn move_or_block(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    from: ListEnd,
    to: ListEnd,
    timeout_ms: Option<u64>,
) -> Result<(), Error> {
    if move_element(cx, args, from, to)? {
        return Ok(());
    }
    if cx.data.keeps_locks {
        cx.reply.null();
        return Ok(());
    }
    // The client waits for the source only. As in Redis, a timeout replies with a null array.
    block(cx, &[&args[1]], timeout_ms)
}
