//! Hashes: commands on the fields of a hash.
//!
//! - [`read`]: HGET, HMGET, HGETALL, HKEYS, HVALS, HLEN, HEXISTS, HSTRLEN
//! - [`write`](mod@write): HSET, HMSET, HSETNX, HDEL, HGETDEL
//! - [`incr`]: HINCRBY, HINCRBYFLOAT
//! - [`random`]: HRANDFIELD, HSCAN
//! - [`expire`], [`ttl`], [`getex`]: expiration of fields
//! - `options`: options before and after the list of fields
//!
//! Values are written from the hash straight into the reply. Expired fields are invisible to all
//! commands. A hash that loses its last field is deleted, and the event `del` follows that of the
//! command.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::key_spec::{ACCESS, KeySpec, RO, RW, UPDATE};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::access::{CreateMissing, KEY, edit_error};
use crate::data::expire::ExpiryUnit;
use crate::data::growth;
use larder_base::num::parse_i64;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_store::db::Found;
use larder_store::db::collections::{EditOutcome, KeyOutcome};
use larder_store::key::Key;
use larder_store::value::edit::Editor;
use larder_store::value::hash::Hash;
use larder_store::value::{Thresholds, ValueType};

pub(crate) mod expire;
pub(crate) mod getex;
pub(crate) mod incr;
mod options;
pub(crate) mod random;
pub(crate) mod read;
pub(crate) mod ttl;
pub(crate) mod write;

/// The key of commands that return fields or values.
const READ_KEY: &[KeySpec] = &[KEY.flags(RO | ACCESS)];
/// The key of commands that return only metadata.
const INSPECTED_KEY: &[KeySpec] = &[KEY.flags(RO)];
/// The key of commands that modify the hash.
const CHANGED_KEY: &[KeySpec] = &[KEY.flags(RW | UPDATE)];

const KEY_ONLY: &[Arg] = &[Arg::key("key", 0)];
const KEY_AND_FIELD: &[Arg] = &[Arg::key("key", 0), Arg::string("field")];
const KEY_AND_FIELDS: &[Arg] = &[Arg::key("key", 0), FIELDS];

/// The latest expiration time of a field in Unix ms, as Redis stores it in 46 bits.
const EXPIRES_AT_MAX_MS: i64 = (1 << 46) - 1;

/// `FIELDS numfields field [field …]`
const FIELDS: Arg = Arg::block(
    "fields",
    &[Arg::integer("numfields"), Arg::string("field").multiple()],
)
.token("FIELDS");

/// Starts the row of a command on hashes.
const fn hash_row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler).group(CommandGroup::Hash)
}

/// Returns the fields of `FIELDS numfields field [field …]`, which follows the key and ends the
/// request.
///
/// # Errors
/// FIELDS is missing, or `numfields` is below 1 or differs from the number of fields.
fn parse_fields(args: Args<'_>) -> Result<Args<'_>, Error> {
    if !args
        .get(2)
        .is_some_and(|word| word.eq_ignore_ascii_case(b"fields"))
    {
        let text = "ERR Mandatory argument FIELDS is missing or not at the right position";
        return Err(Error::Fixed(text));
    }
    let number = args.get(3).and_then(parse_i64).filter(|&number| number > 0);
    let number = number.ok_or(Error::Fixed(
        "ERR Number of fields must be a positive integer",
    ))?;
    let fields = args.from_index(4);
    if usize::try_from(number) != Ok(fields.len()) {
        return Err(Error::Fixed(
            "ERR The `numfields` parameter must match the number of arguments",
        ));
    }
    Ok(fields)
}

/// Parses an expiration time in `unit` and returns it as a Unix timestamp in ms.
///
/// # Errors
/// The number is not an integer, is negative, or exceeds the maximum. The error names `command`.
fn parse_expires_at_ms(
    unit: ExpiryUnit,
    number: &[u8],
    now_ms: u64,
    command: &'static str,
) -> Result<u64, Error> {
    let number = parse_i64(number).ok_or(Error::NotAnInteger)?;
    if number < 0 {
        return Err(Error::Fixed("ERR invalid expire time, must be >= 0"));
    }
    let expires_at_ms = unit.timestamp_ms(number, now_ms);
    expires_at_ms
        .filter(|&expires_at_ms| expires_at_ms <= EXPIRES_AT_MAX_MS)
        .map(i64::unsigned_abs)
        .ok_or_else(|| Error::invalid_expire_time(command))
}

/// Rejects a key of another type before the other arguments are parsed.
///
/// # Errors
/// `WRONGTYPE` if the value is not a hash.
fn require_hash(cx: &mut Cx<'_>, key: &Key<'_>) -> Result<(), Error> {
    match cx.data.find_for_update(key) {
        Some(found) if cx.data.db(key).value_type(found) != ValueType::Hash => {
            Err(Error::WrongType)
        }
        _ => Ok(()),
    }
}

/// As [`Cx::edit`], for a hash, which may be compressed.
#[inline]
fn edit_hash<R>(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    create: CreateMissing,
    edit: impl FnOnce(&mut Editor<'_, Hash>, &Thresholds) -> EditOutcome<R>,
) -> Result<Option<(R, KeyOutcome)>, Error> {
    let found = cx.data.find(key);
    if found.is_none() && create == CreateMissing::No {
        return Ok(None);
    }
    let thresholds = cx.thresholds();
    edit_entry(cx, key, found, |hash, _| edit(hash, &thresholds)).map(Some)
}

/// Edits a hash, which stays plain afterwards if there is room for that.
#[inline]
fn edit_entry<R>(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    found: Option<Found>,
    edit: impl FnOnce(&mut Editor<'_, Hash>, &mut Reply) -> EditOutcome<R>,
) -> Result<(R, KeyOutcome), Error> {
    let expansion_bytes = found.and_then(|found| cx.data.db(key).expansion_bytes(found));
    if let Some(bytes) = expansion_bytes {
        growth::check_expansion(cx, bytes)?;
    }
    let now_ms = cx.data.now_ms();
    let reply = &mut *cx.reply;
    let db = cx.data.db(key);
    let edited = db
        .edit_value(key, found, now_ms, |hash| edit(hash, reply))
        .map_err(edit_error)?;
    db.sweep_after_edit();
    if let (Some(bytes), (_, KeyOutcome::Changed)) = (expansion_bytes, &edited) {
        growth::settle_expansion(cx, key, bytes);
    }
    Ok(edited)
}

/// Edits the hash under a key while `edit` writes the reply. Returns `None` without a key.
///
/// # Errors
/// As for [`Cx::edit`]. The reply is truncated then.
fn edit_replying<R>(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    edit: impl FnOnce(&mut Editor<'_, Hash>, &mut Reply) -> EditOutcome<R>,
) -> Result<Option<(R, KeyOutcome)>, Error> {
    let Some(found) = cx.data.find_for_update(key) else {
        return Ok(None);
    };
    let mark = cx.reply.mark();
    edit_entry(cx, key, Some(found), edit)
        .map(Some)
        .inspect_err(|_| cx.reply.truncate_to(mark))
}

/// Writes a null for each field.
fn write_nulls(reply: &mut Reply, fields: Args<'_>) {
    reply.array(fields.len());
    for _ in fields.iter() {
        reply.null();
    }
}
