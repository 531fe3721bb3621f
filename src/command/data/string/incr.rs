//! INCR, DECR, INCRBY, DECRBY and INCRBYFLOAT: numbers are stored as text.
//!
//! The expiration stays. An integer whose text keeps its length is overwritten in place. Only
//! INCRBYFLOAT allocates.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, WRITE};
use crate::core::spec::key_spec::{ACCESS, RW, UPDATE};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::access::KEY;
use crate::data::long_double::{DecimalAddError, add_decimals};
use crate::data::string::{find_string, number_text, store, string_row};
use larder_base::num::{IntegerText, parse_i64};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::ExpiryUpdate;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    integer_row("incr", incr)
        .arity(2)
        .summary("Increments the integer value of a key by one. A missing key counts as 0.")
        .args(&[Arg::key("key", 0)])
        .finish(),
    integer_row("decr", decr)
        .arity(2)
        .summary("Decrements the integer value of a key by one. A missing key counts as 0.")
        .args(&[Arg::key("key", 0)])
        .finish(),
    integer_row("incrby", incrby)
        .arity(3)
        .summary("Increments the integer value of a key by a number. A missing key counts as 0.")
        .args(&[Arg::key("key", 0), Arg::integer("increment")])
        .finish(),
    integer_row("decrby", decrby)
        .arity(3)
        .summary("Decrements the integer value of a key by a number. A missing key counts as 0.")
        .args(&[Arg::key("key", 0), Arg::integer("decrement")])
        .finish(),
    string_row("incrbyfloat", incrbyfloat)
        .arity(3)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(RW | ACCESS | UPDATE)])
        .since("2.6.0")
        .complexity("O(1).")
        .summary(
            "Increments the floating-point value of a key by a number. A missing key counts as 0.",
        )
        .args(&[Arg::key("key", 0), Arg::double("increment")])
        .reply(Schema::Bulk)
        .finish(),
];

/// Starts the row of a command that changes an integer.
const fn integer_row(name: &'static str, handler: Handler) -> SpecBuilder {
    string_row(name, handler)
        .flags(WRITE | DENYOOM | FAST)
        .keys(const { &[KEY.flags(RW | ACCESS | UPDATE)] })
        .since("1.0.0")
        .complexity("O(1).")
        .reply(Schema::Integer)
}

fn incr(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    add(cx, &args[1], 1)
}

fn decr(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    add(cx, &args[1], -1)
}

fn incrby(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let increment = parse_i64(&args[2]).ok_or(Error::NotAnInteger)?;
    add(cx, &args[1], increment)
}

fn decrby(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let decrement = parse_i64(&args[2]).ok_or(Error::NotAnInteger)?;
    let increment = decrement.checked_neg().ok_or(Error::DecrementOverflow)?;
    add(cx, &args[1], increment)
}

fn add(cx: &mut Cx<'_>, key: &[u8], increment: i64) -> Result<(), Error> {
    let key = cx.data.key(key);
    let found = find_string(cx, &key)?;
    let now_ms = cx.now_ms;
    let db = cx.data.db(&key);
    let present = match number_text(db, found) {
        Some(text) => parse_i64(&text).ok_or(Error::NotAnInteger)?,
        None => 0,
    };
    let sum = present
        .checked_add(increment)
        .ok_or(Error::IncrementOverflow)?;
    let mut text = IntegerText::new();
    let text = text.format(sum);
    // An edited string ("raw") must be replaced, because overwriting would keep that encoding.
    let overwritten =
        found.is_some_and(|found| !db.is_raw(found) && db.overwrite(&key, found, text, now_ms));
    if overwritten {
        cx.data.notify(EventClass::String, "incrby", key.bytes);
        cx.data.dirty += 1;
    } else {
        store(cx, &key, found, text, "incrby", ExpiryUpdate::Keep)?;
    }
    cx.reply.integer(sum);
    Ok(())
}

fn incrbyfloat(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let found = find_string(cx, &key)?;
    let db = cx.data.db(&key);
    let present = number_text(db, found);
    let sum =
        add_decimals(present.as_deref().unwrap_or(b"0"), &args[2]).map_err(
            |error| match error {
                DecimalAddError::NotAFloat => Error::NotAFloat,
                DecimalAddError::Infinite => Error::IncrementNotFinite,
            },
        )?;
    store(
        cx,
        &key,
        found,
        sum.as_bytes(),
        "incrbyfloat",
        ExpiryUpdate::Keep,
    )?;
    cx.reply.bulk_str(&sum);
    Ok(())
}
