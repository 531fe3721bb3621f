//! HINCRBY and HINCRBYFLOAT: numbers are stored as text. A field keeps its expiration time.

use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, WRITE};
use crate::core::spec::key_spec::{ACCESS, RW, UPDATE};
use crate::data::access::{CreateMissing, KEY};
use crate::data::hash::{edit_hash, hash_row};
use crate::data::long_double::{self, DecimalAddError, ParsedDecimal, add_decimals};
use larder_base::num::{IntegerText, parse_i64};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::ExpiryUpdate;
use larder_store::db::collections::EditOutcome;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    hash_row("hincrby", hincrby)
        .arity(4)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(RW | ACCESS | UPDATE)])
        .since("2.0.0")
        .complexity("O(1).")
        .summary("Increments the integer in a hash field. A missing field counts as 0.")
        .args(&[
            Arg::key("key", 0),
            Arg::string("field"),
            Arg::integer("increment"),
        ])
        .reply(Schema::Integer)
        .finish(),
    hash_row("hincrbyfloat", hincrbyfloat)
        .arity(4)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(RW | ACCESS | UPDATE)])
        .since("2.6.0")
        .complexity("O(1).")
        .summary(
            "Increments the floating-point number in a hash field. A missing field counts as 0.",
        )
        .args(&[
            Arg::key("key", 0),
            Arg::string("field"),
            Arg::double("increment"),
        ])
        .reply(Schema::Bulk)
        .finish(),
];

/// Replaces a field's value with the result of `sum`, which gets `None` for a missing field.
fn update_number<R>(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    event: &'static str,
    sum: impl FnOnce(Option<&[u8]>, &mut dyn FnMut(&[u8])) -> Result<R, Error>,
) -> Result<R, Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.data.now_ms();
    let field = &args[2];
    let edited = edit_hash(cx, &key, CreateMissing::Yes, |hash, thresholds| {
        let mut changed: smallvec::SmallVec<u8, 32> = smallvec::SmallVec::new();
        let mut keep = |text: &[u8]| changed.extend_from_slice_copy(text);
        let result = match hash.as_ref().get(field, now_ms) {
            Some(present) => present.with_bytes(|present| sum(Some(present), &mut keep)),
            None => sum(None, &mut keep),
        };
        if result.is_ok() {
            hash.set(field, &changed, ExpiryUpdate::Keep, thresholds, now_ms);
        }
        EditOutcome::changed_if(result.is_ok(), result)
    })?;
    // `CreateMissing::Yes` always provides a hash.
    let (result, _) = edited.ok_or(Error::OutOfMemory)?;
    let result = result?;
    cx.data.dirty += 1;
    cx.data.notify(EventClass::Hash, event, key.bytes);
    Ok(result)
}

fn hincrby(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let increment = parse_i64(&args[3]).ok_or(Error::NotAnInteger)?;
    let sum = update_number(cx, args, "hincrby", |present, keep| {
        let present = present.map_or(Some(0), parse_i64);
        let present = present.ok_or(Error::Fixed("ERR hash value is not an integer"))?;
        let sum = present
            .checked_add(increment)
            .ok_or(Error::IncrementOverflow)?;
        keep(IntegerText::new().format(sum));
        Ok(sum)
    })?;
    cx.reply.integer(sum);
    Ok(())
}

fn hincrbyfloat(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let increment = &args[3];
    if long_double::parse(increment).ok_or(Error::NotAFloat)? == ParsedDecimal::Infinite {
        return Err(Error::Fixed("ERR value is NaN or Infinity"));
    }
    let sum = update_number(cx, args, "hincrbyfloat", |present, keep| {
        let sum =
            add_decimals(present.unwrap_or(b"0"), increment).map_err(|error| match error {
                DecimalAddError::NotAFloat => Error::Fixed("ERR hash value is not a float"),
                DecimalAddError::Infinite => Error::IncrementNotFinite,
            })?;
        keep(sum.as_bytes());
        Ok(sum)
    })?;
    cx.reply.bulk_str(&sum);
    Ok(())
}
