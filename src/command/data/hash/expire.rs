//! HEXPIRE, HPEXPIRE, HEXPIREAT, HPEXPIREAT and HPERSIST: expiration of hash fields.
//!
//! The reply has a number for each field:
//! - `-2`: the field does not exist.
//! - `-1`: the field does not expire (HPERSIST).
//! - `0`: the condition does not hold.
//! - `1`: the expiration was set or removed.
//! - `2`: the time is in the past, so the field was deleted.

use std::iter::repeat_n;

use smallvec::SmallVec;

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, WRITE};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::access::CreateMissing;
use crate::data::expire::{ExpireCondition, ExpiryUnit, FIELD_CONDITION};
use crate::data::hash::options::{FieldList, FieldOptions, unknown_option};
use crate::data::hash::{
    CHANGED_KEY, FIELDS, KEY_AND_FIELDS, edit_hash, hash_row, parse_expires_at_ms, parse_fields,
    require_hash,
};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::EditOutcome;
use larder_store::value::edit::Editor;
use larder_store::value::hash::Hash;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    setter("hexpire", hexpire)
        .summary("Sets the time to live of hash fields in seconds.")
        .args(&[
            Arg::key("key", 0),
            Arg::integer("seconds"),
            FIELD_CONDITION,
            FIELDS,
        ])
        .finish(),
    setter("hpexpire", hpexpire)
        .summary("Sets the time to live of hash fields in milliseconds.")
        .args(&[
            Arg::key("key", 0),
            Arg::integer("milliseconds"),
            FIELD_CONDITION,
            FIELDS,
        ])
        .finish(),
    setter("hexpireat", hexpireat)
        .summary("Sets the expiration of hash fields as a Unix timestamp in seconds.")
        .args(&[
            Arg::key("key", 0),
            Arg::unix_time("unix-time-seconds"),
            FIELD_CONDITION,
            FIELDS,
        ])
        .finish(),
    setter("hpexpireat", hpexpireat)
        .summary("Sets the expiration of hash fields as a Unix timestamp in milliseconds.")
        .args(&[
            Arg::key("key", 0),
            Arg::unix_time("unix-time-milliseconds"),
            FIELD_CONDITION,
            FIELDS,
        ])
        .finish(),
    hash_row("hpersist", hpersist)
        .arity(-5)
        .flags(WRITE | FAST)
        .keys(CHANGED_KEY)
        .since("7.4.0")
        .complexity("O(N) where N is the number of fields.")
        .summary("Removes the expiration of hash fields.")
        .args(KEY_AND_FIELDS)
        .reply(Schema::Array(&Schema::Integer))
        .finish(),
];

/// Starts the row of a command that sets the expiration of fields.
const fn setter(name: &'static str, handler: Handler) -> SpecBuilder {
    hash_row(name, handler)
        .arity(-6)
        .flags(WRITE | DENYOOM | FAST)
        .keys(CHANGED_KEY)
        .since("7.4.0")
        .complexity("O(N) where N is the number of fields.")
        .reply(Schema::Array(&Schema::Integer))
}

type FieldResults = SmallVec<i64, 16>;

const NO_FIELD: i64 = -2;
const NO_EXPIRY: i64 = -1;
const CONDITION_NOT_MET: i64 = 0;
const EXPIRY_CHANGED: i64 = 1;
const FIELD_DELETED: i64 = 2;

fn hexpire(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    set_fields_expiry(cx, args, "hexpire", ExpiryUnit::Seconds)
}

fn hpexpire(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    set_fields_expiry(cx, args, "hpexpire", ExpiryUnit::Milliseconds)
}

fn hexpireat(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    set_fields_expiry(cx, args, "hexpireat", ExpiryUnit::AtSeconds)
}

fn hpexpireat(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    set_fields_expiry(cx, args, "hpexpireat", ExpiryUnit::AtMilliseconds)
}

/// Sets the expiration time to the number `args[2]` in `unit`.
fn set_fields_expiry(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    command: &'static str,
    unit: ExpiryUnit,
) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.data.now_ms();
    require_hash(cx, &key)?;
    let expires_at_ms = parse_expires_at_ms(unit, &args[2], cx.now_ms, command)?;
    let (condition, fields) = parse_condition_and_fields(args.from_index(3))?;
    let edited = edit_hash(cx, &key, CreateMissing::No, |hash, _| {
        let each = |field| set_field_expiry(hash, field, condition, expires_at_ms, now_ms);
        let results: FieldResults = fields.iter().map(each).collect();
        let changed = results
            .iter()
            .any(|result| [EXPIRY_CHANGED, FIELD_DELETED].contains(result));
        EditOutcome::changed_if(changed, results)
    })?;
    let Some((results, key_outcome)) = edited else {
        let results: FieldResults = repeat_n(NO_FIELD, fields.len()).collect();
        write_results(cx, &results);
        return Ok(());
    };
    let count = |wanted: i64| results.iter().filter(|&&result| result == wanted).count() as u64;
    let updated = count(EXPIRY_CHANGED);
    let deleted = count(FIELD_DELETED);
    if updated + deleted > 0 {
        cx.data.dirty += updated + deleted;
        let event = if deleted > 0 { "hdel" } else { "hexpire" };
        cx.data
            .notify_edit(EventClass::Hash, event, &key, key_outcome);
    }
    write_results(cx, &results);
    Ok(())
}

fn parse_condition_and_fields(words: Args<'_>) -> Result<(ExpireCondition, Args<'_>), Error> {
    let invalid_count = "ERR Parameter `numFields` should be greater than 0";
    let mut options = FieldOptions::new(
        words,
        FieldList {
            words_per_field: 1,
            invalid_count,
        },
    );
    let mut condition = ExpireCondition::default();
    while let Some(name) = options.next_name()? {
        if !condition.set(name) {
            return Err(unknown_option(name));
        }
    }
    let fields = options.fields()?;
    if condition.has_several() {
        return Err(Error::Fixed("ERR Multiple condition flags specified"));
    }
    Ok((condition, fields))
}

/// Sets the expiration time of a field if the condition holds. A time in the past deletes the
/// field.
fn set_field_expiry(
    hash: &mut Editor<'_, Hash>,
    field: &[u8],
    condition: ExpireCondition,
    expires_at_ms: u64,
    now_ms: u64,
) -> i64 {
    let mut result = NO_FIELD;
    hash.update_expiry(field, now_ms, |current_ms| {
        if !condition.holds(current_ms, expires_at_ms as i64) {
            result = CONDITION_NOT_MET;
        } else if expires_at_ms <= now_ms {
            result = FIELD_DELETED;
        } else {
            result = EXPIRY_CHANGED;
            return Some(expires_at_ms);
        }
        current_ms
    });

    if result == FIELD_DELETED {
        hash.remove(field, now_ms);
    }
    result
}

fn hpersist(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.data.now_ms();
    require_hash(cx, &key)?;
    let fields = parse_fields(args)?;
    let edited = edit_hash(cx, &key, CreateMissing::No, |hash, _| {
        let each = |field| {
            let mut result = NO_FIELD;
            hash.update_expiry(field, now_ms, |current_ms| {
                result = current_ms.map_or(NO_EXPIRY, |_| EXPIRY_CHANGED);
                None
            });
            result
        };
        let results: FieldResults = fields.iter().map(each).collect();
        EditOutcome::changed_if(results.contains(&EXPIRY_CHANGED), results)
    })?;
    let Some((results, key_outcome)) = edited else {
        let results: FieldResults = repeat_n(NO_FIELD, fields.len()).collect();
        write_results(cx, &results);
        return Ok(());
    };
    if results.contains(&EXPIRY_CHANGED) {
        cx.data.dirty += 1;
        cx.data
            .notify_edit(EventClass::Hash, "hpersist", &key, key_outcome);
    }
    write_results(cx, &results);
    Ok(())
}

fn write_results(cx: &mut Cx<'_>, results: &[i64]) {
    cx.reply.array(results.len());
    for &result in results {
        cx.reply.integer(result);
    }
}
