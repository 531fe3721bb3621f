//! LPUSH, RPUSH, LPUSHX and RPUSHX: add elements to one end of a list.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, WRITE};
use crate::core::spec::key_spec::{INSERT, KeySpec, RW};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::access::{CreateMissing, KEY};
use crate::data::list::{list_row, push_event};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::EditOutcome;
use larder_store::value::list::{List, ListEnd};

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    push_row("lpush", lpush)
        .since("1.0.0")
        .summary("Adds elements to the head of a list. Creates the key if necessary.")
        .history(SINCE_240)
        .finish(),
    push_row("rpush", rpush)
        .since("1.0.0")
        .summary("Adds elements to the tail of a list. Creates the key if necessary.")
        .history(SINCE_240)
        .finish(),
    push_row("lpushx", lpushx)
        .since("2.2.0")
        .summary("Adds elements to the head of a list only if it exists.")
        .history(SINCE_400)
        .finish(),
    push_row("rpushx", rpushx)
        .since("2.2.0")
        .summary("Adds elements to the tail of a list only if it exists.")
        .history(SINCE_400)
        .finish(),
];

type History = &'static [(&'static str, &'static str)];

const SINCE_240: History = &[("2.4.0", "Added support for several elements.")];
const SINCE_400: History = &[("4.0.0", "Added support for several elements.")];
const KEYS: &[KeySpec] = &[KEY.flags(RW | INSERT)];
const ARGS: &[Arg] = &[Arg::key("key", 0), Arg::string("element").multiple()];

/// Starts the row of a command that adds elements.
const fn push_row(name: &'static str, handler: Handler) -> SpecBuilder {
    list_row(name, handler)
        .arity(-3)
        .flags(WRITE | DENYOOM | FAST)
        .keys(KEYS)
        .complexity("O(1) for each element added.")
        .args(ARGS)
        .reply(Schema::Integer)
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
