//! LPUSH, RPUSH, LPUSHX and RPUSHX: add elements to one end of a list.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, WRITE};
use crate::core::spec::key_spec::{INSERT, KeySpec, RW};
use crate::core::spec::{CommandGroup, Handler, Spec};
use crate::data::access::{CreateMissing, KEY};
use crate::data::list::push_event;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::EditOutcome;
use larder_store::value::list::{List, ListEnd};

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    row(
        "lpush",
        lpush,
        "1.0.0",
        SINCE_240,
        "Adds elements to the head of a list. Creates the key if necessary.",
    ),
    row(
        "rpush",
        rpush,
        "1.0.0",
        SINCE_240,
        "Adds elements to the tail of a list. Creates the key if necessary.",
    ),
    row(
        "lpushx",
        lpushx,
        "2.2.0",
        SINCE_400,
        "Adds elements to the head of a list only if it exists.",
    ),
    row(
        "rpushx",
        rpushx,
        "2.2.0",
        SINCE_400,
        "Adds elements to the tail of a list only if it exists.",
    ),
];

type History = &'static [(&'static str, &'static str)];

const SINCE_240: History = &[("2.4.0", "Added support for several elements.")];
const SINCE_400: History = &[("4.0.0", "Added support for several elements.")];
const KEYS: &[KeySpec] = &[KEY.flags(RW | INSERT)];
const ARGS: &[Arg] = &[Arg::key("key", 0), Arg::string("element").multiple()];

const fn row(
    name: &'static str,
    handler: Handler,
    since: &'static str,
    history: History,
    summary: &'static str,
) -> Spec {
    Spec::new(name, handler)
        .arity(-3)
        .flags(WRITE | DENYOOM | FAST)
        .keys(KEYS)
        .group(CommandGroup::List)
        .since(since)
        .complexity("O(1) for each element added.")
        .summary(summary)
        .history(history)
        .args(ARGS)
        .reply(Schema::Integer)
        .finish()
}

fn lpush(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    push(cx, args, ListEnd::Left, CreateMissing::Yes)
}

fn rpush(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    push(cx, args, ListEnd::Right, CreateMissing::Yes)
}

fn lpushx(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    push(cx, args, ListEnd::Left, CreateMissing::No)
}

fn rpushx(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    push(cx, args, ListEnd::Right, CreateMissing::No)
}

fn push(cx: &mut Cx<'_>, args: Args<'_>, end: ListEnd, create: CreateMissing) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let elements = args.from_index(2);
    let pushed = cx.edit::<List, _>(&key, create, |list, thresholds| {
        list.push(end, elements.iter(), thresholds);
        EditOutcome::changed(list.as_ref().len())
    })?;
    let Some((length, _)) = pushed else {
        cx.reply.integer(0);
        return Ok(());
    };
    cx.data.db(&key).sweep_after_edit();
    cx.data.dirty += elements.len() as u64;
    cx.data.notify(EventClass::List, push_event(end), key.bytes);
    cx.reply.integer(length as i64);
    Ok(())
}
