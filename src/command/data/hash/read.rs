//! HGET, HMGET, HGETALL, HKEYS, HVALS, HLEN, HEXISTS and HSTRLEN: read-only commands.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, READONLY};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::elements::{write_element, write_element_or_null};
use crate::data::hash::{INSPECTED_KEY, KEY_AND_FIELD, KEY_ONLY, READ_KEY, hash_row};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::PlainHash;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    hash_row("hget", hget)
        .arity(3)
        .flags(READONLY | FAST)
        .keys(READ_KEY)
        .shares_locks()
        .since("2.0.0")
        .complexity("O(1).")
        .summary("Returns the value of a hash field.")
        .args(KEY_AND_FIELD)
        .reply(Schema::BulkOrNull)
        .finish(),
    hash_row("hmget", hmget)
        .arity(-3)
        .flags(READONLY | FAST)
        .keys(READ_KEY)
        .shares_locks()
        .since("2.0.0")
        .complexity("O(N) where N is the number of fields requested.")
        .summary("Returns the values of hash fields, null for each missing one.")
        .args(&[Arg::key("key", 0), Arg::string("field").multiple()])
        .reply(Schema::Array(&Schema::BulkOrNull))
        .finish(),
    whole_hash_row("hgetall", hgetall)
        .summary("Returns all fields and values of a hash.")
        .reply(Schema::Map(&Schema::Bulk, &Schema::Bulk))
        .finish(),
    whole_hash_row("hkeys", hkeys)
        .summary("Returns all fields of a hash.")
        .reply(Schema::Array(&Schema::Bulk))
        .finish(),
    whole_hash_row("hvals", hvals)
        .summary("Returns all values of a hash.")
        .reply(Schema::Array(&Schema::Bulk))
        .finish(),
    hash_row("hlen", hlen)
        .arity(2)
        .flags(READONLY | FAST)
        .keys(INSPECTED_KEY)
        .shares_locks()
        .since("2.0.0")
        .complexity("O(1), or O(N) with N expired fields that are not yet removed.")
        .summary("Returns the number of fields in a hash.")
        .args(KEY_ONLY)
        .reply(Schema::Integer)
        .finish(),
    field_row("hexists", hexists)
        .since("2.0.0")
        .summary("Returns whether a field exists in a hash.")
        .finish(),
    field_row("hstrlen", hstrlen)
        .since("3.2.0")
        .summary("Returns the length of a field's value in bytes, or 0 without the field.")
        .finish(),
];

/// Starts the row of a command that reads all fields.
const fn whole_hash_row(name: &'static str, handler: Handler) -> SpecBuilder {
    hash_row(name, handler)
        .arity(2)
        .flags(READONLY)
        .keys(READ_KEY)
        .tips(&["nondeterministic_output_order"])
        .shares_locks()
        .since("2.0.0")
        .complexity("O(N) where N is the number of fields.")
        .args(KEY_ONLY)
}

/// Starts the row of a command that returns a number about one field.
const fn field_row(name: &'static str, handler: Handler) -> SpecBuilder {
    hash_row(name, handler)
        .arity(3)
        .flags(READONLY | FAST)
        .keys(INSPECTED_KEY)
        .complexity("O(1).")
        .args(KEY_AND_FIELD)
        .reply(Schema::Integer)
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
