//! HGET, HMGET, HGETALL, HKEYS, HVALS, HLEN, HEXISTS and HSTRLEN: read-only commands.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, READONLY};
use crate::core::spec::{CommandGroup, Handler, Spec};
use crate::data::elements::{write_element, write_element_or_null};
use crate::data::hash::{INSPECTED_KEY, KEY_AND_FIELD, KEY_ONLY, READ_KEY};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::PlainHash;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec::new("hget", hget)
        .arity(3)
        .flags(READONLY | FAST)
        .keys(READ_KEY)
        .shares_locks()
        .group(CommandGroup::Hash)
        .since("2.0.0")
        .complexity("O(1).")
        .summary("Returns the value of a hash field.")
        .args(KEY_AND_FIELD)
        .reply(Schema::BulkOrNull)
        .finish(),
    Spec::new("hmget", hmget)
        .arity(-3)
        .flags(READONLY | FAST)
        .keys(READ_KEY)
        .shares_locks()
        .group(CommandGroup::Hash)
        .since("2.0.0")
        .complexity("O(N) where N is the number of fields requested.")
        .summary("Returns the values of hash fields, null for each missing one.")
        .args(&[Arg::key("key", 0), Arg::string("field").multiple()])
        .reply(Schema::Array(&Schema::BulkOrNull))
        .finish(),
    whole_hash_spec(
        "hgetall",
        hgetall,
        "Returns all fields and values of a hash.",
        Schema::Map(&Schema::Bulk, &Schema::Bulk),
    ),
    whole_hash_spec(
        "hkeys",
        hkeys,
        "Returns all fields of a hash.",
        Schema::Array(&Schema::Bulk),
    ),
    whole_hash_spec(
        "hvals",
        hvals,
        "Returns all values of a hash.",
        Schema::Array(&Schema::Bulk),
    ),
    Spec::new("hlen", hlen)
        .arity(2)
        .flags(READONLY | FAST)
        .keys(INSPECTED_KEY)
        .shares_locks()
        .group(CommandGroup::Hash)
        .since("2.0.0")
        .complexity("O(1), or O(N) with N expired fields that are not yet removed.")
        .summary("Returns the number of fields in a hash.")
        .args(KEY_ONLY)
        .reply(Schema::Integer)
        .finish(),
    field_spec(
        "hexists",
        hexists,
        "2.0.0",
        "Returns whether a field exists in a hash.",
    ),
    field_spec(
        "hstrlen",
        hstrlen,
        "3.2.0",
        "Returns the length of a field's value in bytes, or 0 without the field.",
    ),
];

const fn whole_hash_spec(
    name: &'static str,
    handler: Handler,
    summary: &'static str,
    reply: Schema,
) -> Spec {
    Spec::new(name, handler)
        .arity(2)
        .flags(READONLY)
        .keys(READ_KEY)
        .tips(&["nondeterministic_output_order"])
        .shares_locks()
        .group(CommandGroup::Hash)
        .since("2.0.0")
        .complexity("O(N) where N is the number of fields.")
        .summary(summary)
        .args(KEY_ONLY)
        .reply(reply)
        .finish()
}

const fn field_spec(
    name: &'static str,
    handler: Handler,
    since: &'static str,
    summary: &'static str,
) -> Spec {
    Spec::new(name, handler)
        .arity(3)
        .flags(READONLY | FAST)
        .keys(INSPECTED_KEY)
        .group(CommandGroup::Hash)
        .since(since)
        .complexity("O(1).")
        .summary(summary)
        .args(KEY_AND_FIELD)
        .reply(Schema::Integer)
        .finish()
}

fn hget(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.now_ms;
    let stored = cx.data.get_hash(&key)?;
    let hash = stored.as_ref().map(PlainHash::fields);
    let value = hash.and_then(|hash| hash.get(&args[2], now_ms));
    write_element_or_null(cx.reply, value);
    Ok(())
}

fn hmget(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.now_ms;
    let stored = cx.data.get_hash(&key)?;
    let hash = stored.as_ref().map(PlainHash::fields);
    let fields = args.from_index(2);
    cx.reply.array(fields.len());
    for field in fields.iter() {
        write_element_or_null(cx.reply, hash.and_then(|hash| hash.get(field, now_ms)));
    }
    Ok(())
}

fn hgetall(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.now_ms;
    let stored = cx.data.get_hash(&key)?;
    let Some(hash) = stored.as_ref().map(PlainHash::fields) else {
        cx.reply.map(0);
        return Ok(());
    };
    cx.reply.map(hash.len(now_ms));
    hash.for_each_unexpired(now_ms, |field, value| {
        write_element(cx.reply, field);
        write_element(cx.reply, value);
    });
    Ok(())
}

fn hkeys(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_names_or_values(cx, args, true)
}

fn hvals(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_names_or_values(cx, args, false)
}

fn reply_names_or_values(cx: &mut Cx<'_>, args: Args<'_>, names: bool) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.now_ms;
    let stored = cx.data.get_hash(&key)?;
    let Some(hash) = stored.as_ref().map(PlainHash::fields) else {
        cx.reply.array(0);
        return Ok(());
    };
    cx.reply.array(hash.len(now_ms));
    hash.for_each_unexpired(now_ms, |field, value| {
        write_element(cx.reply, if names { field } else { value })
    });
    Ok(())
}

fn hlen(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.now_ms;
    let stored = cx.data.get_hash(&key)?;
    let fields = stored
        .as_ref()
        .map(PlainHash::fields)
        .map_or(0, |hash| hash.len(now_ms));
    cx.reply.integer(fields as i64);
    Ok(())
}

fn hexists(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.now_ms;
    let stored = cx.data.get_hash(&key)?;
    let value = stored
        .as_ref()
        .map(PlainHash::fields)
        .and_then(|hash| hash.get(&args[2], now_ms));
    cx.reply.integer(i64::from(value.is_some()));
    Ok(())
}

fn hstrlen(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.now_ms;
    let stored = cx.data.get_hash(&key)?;
    let value = stored
        .as_ref()
        .map(PlainHash::fields)
        .and_then(|hash| hash.get(&args[2], now_ms));
    cx.reply
        .integer(value.map_or(0, |value| value.len() as i64));
    Ok(())
}
