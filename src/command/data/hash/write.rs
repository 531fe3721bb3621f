//! HSET, HMSET, HSETNX, HDEL and HGETDEL: commands that set or delete fields.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, WRITE};
use crate::core::spec::key_spec::{ACCESS, DELETE, INSERT, RW};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::access::{CreateMissing, KEY};
use crate::data::elements::write_element_or_null;
use crate::data::hash::{
    CHANGED_KEY, KEY_AND_FIELDS, edit_hash, edit_replying, hash_row, parse_fields, require_hash,
    write_nulls,
};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::ExpiryUpdate;
use larder_store::db::collections::EditOutcome;
use larder_store::key::Key;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    setter("hset", hset)
        .complexity("O(1) for each field.")
        .summary("Sets the values of hash fields and returns the number of new fields.")
        .history(&[("4.0.0", "Added support for several fields.")])
        .reply(Schema::Integer)
        .finish(),
    setter("hmset", hmset)
        .complexity("O(N) where N is the number of fields set.")
        .summary("Sets the values of hash fields.")
        .deprecated("4.0.0", "`HSET` with multiple field-value pairs")
        .reply(Schema::Ok)
        .finish(),
    hash_row("hsetnx", hsetnx)
        .arity(4)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(RW | INSERT)])
        .since("2.0.0")
        .complexity("O(1).")
        .summary("Sets the value of a hash field only if the field does not exist.")
        .args(&[Arg::key("key", 0), Arg::string("field"), Arg::string("value")])
        .reply(Schema::Integer)
        .finish(),
    hash_row("hdel", hdel)
        .arity(-3)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | DELETE)])
        .since("2.0.0")
        .complexity("O(N) where N is the number of fields to be removed.")
        .summary("Deletes hash fields and returns how many existed. Deletes the hash with its last field.")
        .history(&[("2.4.0", "Added support for several fields.")])
        .args(&[Arg::key("key", 0), Arg::string("field").multiple()])
        .reply(Schema::Integer)
        .finish(),
    hash_row("hgetdel", hgetdel)
        .arity(-5)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | ACCESS | DELETE)])
        .since("8.0.0")
        .complexity("O(N) where N is the number of fields.")
        .summary(
            "Returns the values of hash fields and deletes the fields. Deletes the hash with its last field.",
        )
        .args(KEY_AND_FIELDS)
        .reply(Schema::Array(&Schema::BulkOrNull))
        .finish(),
];

const PAIRS: &[Arg] = &[
    Arg::key("key", 0),
    Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
];

/// Starts the row of HSET or HMSET.
const fn setter(name: &'static str, handler: Handler) -> SpecBuilder {
    hash_row(name, handler)
        .arity(-4)
        .flags(WRITE | DENYOOM | FAST)
        .keys(CHANGED_KEY)
        .since("2.0.0")
        .args(PAIRS)
}

fn hset(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let added = set_fields(cx, args, "hset")?;
    cx.reply.integer(added);
    Ok(())
}

fn hmset(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    set_fields(cx, args, "hmset")?;
    cx.reply.ok();
    Ok(())
}

/// Sets fields and returns the number of new ones.
fn set_fields(cx: &mut Cx<'_>, args: Args<'_>, command: &'static str) -> Result<i64, Error> {
    let pairs = args.from_index(2);
    if !pairs.len().is_multiple_of(2) {
        return Err(Error::wrong_arity(command));
    }
    let key = cx.data.key(&args[1]);
    let now_ms = cx.data.now_ms();
    let edited = edit_hash(cx, &key, CreateMissing::Yes, |hash, thresholds| {
        let mut added = 0;
        let mut words = pairs.iter();
        while let (Some(field), Some(value)) = (words.next(), words.next()) {
            added += i64::from(hash.set(field, value, ExpiryUpdate::Clear, thresholds, now_ms));
        }
        EditOutcome::changed(added)
    })?;
    cx.data.dirty += pairs.len() as u64 / 2;
    cx.data.notify(EventClass::Hash, "hset", key.bytes);
    Ok(edited.map_or(0, |(added, _)| added))
}

fn hsetnx(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.data.now_ms();
    let field = &args[2];
    let value = &args[3];
    let edited = edit_hash(cx, &key, CreateMissing::Yes, |hash, thresholds| {
        if hash.as_ref().get(field, now_ms).is_some() {
            return EditOutcome::unchanged(false);
        }
        hash.set(field, value, ExpiryUpdate::Clear, thresholds, now_ms);
        EditOutcome::changed(true)
    })?;
    let is_set = edited.is_some_and(|(is_set, _)| is_set);
    if is_set {
        cx.data.dirty += 1;
        cx.data.notify(EventClass::Hash, "hset", key.bytes);
    }
    cx.reply.integer(i64::from(is_set));
    Ok(())
}

fn hdel(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.data.now_ms();

    let edited = edit_hash(cx, &key, CreateMissing::No, |hash, _| {
        let mut removed_total = 0u64;
        let mut visible = 0u64;
        for field in args.from_index(2).iter() {
            let Some(was_visible) = hash.remove(field, now_ms) else {
                continue;
            };
            removed_total += 1;
            visible += u64::from(was_visible);
        }
        EditOutcome::changed_if(removed_total > 0, (removed_total, visible))
    })?;
    let Some(((removed_total, visible), key_outcome)) = edited else {
        cx.reply.integer(0);
        return Ok(());
    };

    if removed_total > 0 {
        cx.data.dirty += removed_total;
        cx.data
            .notify_edit(EventClass::Hash, "hdel", &key, key_outcome);
    }
    cx.reply.integer(visible as i64);
    Ok(())
}

fn hgetdel(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    require_hash(cx, &key)?;
    take_fields(cx, &key, parse_fields(args)?)
}

/// Replies with the values of the fields, and removes them if that reply has fitted.
pub(super) fn take_fields(cx: &mut Cx<'_>, key: &Key<'_>, fields: Args<'_>) -> Result<(), Error> {
    let now_ms = cx.data.now_ms();
    let mark = cx.begin_removal();
    let edited = edit_replying(cx, key, |hash, reply| {
        // Whether the values fit must be known before the first one is removed.
        reply.array(fields.len());
        for field in fields.iter() {
            write_element_or_null(reply, hash.as_ref().get(field, now_ms));
        }
        if !reply.enforce_limit(mark) {
            return EditOutcome::unchanged(0);
        }

        // A field that is named twice is missing the second time, so the reply is written anew.
        reply.truncate_to(mark);
        let mut removed_total = 0u64;
        reply.array(fields.len());
        for field in fields.iter() {
            write_element_or_null(reply, hash.as_ref().get(field, now_ms));
            removed_total += u64::from(hash.remove(field, now_ms).is_some());
        }
        EditOutcome::changed_if(removed_total > 0, removed_total)
    })?;

    match edited {
        None => write_nulls(cx.reply, fields),
        Some((0, _)) => {}
        Some((removed_total, key_outcome)) => {
            cx.data.dirty += removed_total;
            cx.data
                .notify_edit(EventClass::Hash, "hdel", key, key_outcome);
        }
    }
    Ok(())
}
