//! APPEND and SETRANGE: change a part of a string and keep its expiration.
//!
//! No string grows beyond `proto-max-bulk-len`, or by more than `maxmemory`. As in Redis, OBJECT
//! ENCODING then shows "raw".

use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, WRITE};
use crate::core::spec::key_spec::{INSERT, RW, UPDATE};
use crate::data::access::KEY;
use crate::data::growth;
use crate::data::object::EMBSTR_MAX_BYTES;
use crate::data::string::{expand, find_string, store, string_length, string_row};
use larder_base::num::parse_i64;
use larder_cache_policy::memory_budget::SMALL_WRITE_BYTES;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::string_edit::StringBuffer;
use larder_store::db::{ExpiryUpdate, Found};
use larder_store::key::Key;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    string_row("append", append)
        .arity(3)
        .flags(WRITE | DENYOOM | FAST)
        // The string may be long, and move to a larger buffer.
        .expansion(|_| usize::MAX)
        .keys(&[KEY.flags(RW | INSERT)])
        .since("2.0.0")
        .complexity("O(N) where N is the number of bytes appended, amortized over many calls.")
        .summary(
            "Appends to the string of a key and returns its length. Creates the key if necessary.",
        )
        .args(&[Arg::key("key", 0), Arg::string("value")])
        .reply(Schema::Integer)
        .finish(),
    string_row("setrange", setrange)
        .arity(4)
        .flags(WRITE | DENYOOM)
        .expansion(|args| parse_i64(&args[2]).map_or(0, |offset| offset.max(0) as usize))
        .keys(&[KEY.flags(RW | UPDATE)])
        .since("2.2.0")
        .complexity(
            "O(N) where N is the number of bytes written, including the zero bytes of a gap.",
        )
        .summary(
            "Overwrites a string from an offset on and returns its length. Zero bytes fill a gap.",
        )
        .args(&[
            Arg::key("key", 0),
            Arg::integer("offset"),
            Arg::string("value"),
        ])
        .reply(Schema::Integer)
        .finish(),
];

fn append(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let value = &args[2];
    let found = find_string(cx, &key)?;
    // A new string is the start of a log, which stays plain. Only a short one is stored as by SET,
    // because Redis reports another encoding than "raw" for it.
    let length = if found.is_some() || value.len() > EMBSTR_MAX_BYTES {
        let present = string_length(cx.data.db(&key), found);
        check_length(cx, present, value.len())?;
        let found = make_room(cx, &key, found, present + value.len())?;
        edit(cx, &key, found, "append", |string| string.append(value))?
    } else {
        store(cx, &key, None, value, "append", ExpiryUpdate::Clear)?;
        value.len()
    };
    cx.reply.integer(length as i64);
    Ok(())
}

fn setrange(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let offset = parse_i64(&args[2]).ok_or(Error::NotAnInteger)?;
    let offset = usize::try_from(offset).map_err(|_| Error::OffsetOutOfRange)?;
    let key = cx.data.key(&args[1]);
    let value = &args[3];
    let found = find_string(cx, &key)?;
    let present = string_length(cx.data.db(&key), found);
    let length = if value.is_empty() {
        present
    } else {
        check_length(cx, offset, value.len())?;
        let found = make_room(cx, &key, found, offset + value.len())?;
        edit(cx, &key, found, "setrange", |string| {
            string.write_at(offset, value)
        })?
    };
    cx.reply.integer(length as i64);
    Ok(())
}

/// Edits the key's string, records the change, and returns the new length.
fn edit(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    found: Option<Found>,
    event: &'static str,
    how: impl FnOnce(&mut dyn StringBuffer),
) -> Result<usize, Error> {
    let now_ms = cx.now_ms;
    let length = cx
        .data
        .db(key)
        .edit_string(key, found, now_ms, how)
        .map_err(|_| Error::OutOfMemory)?;
    cx.data.notify(EventClass::String, event, key.bytes);
    cx.data.dirty += 1;
    Ok(length)
}

/// Rejects a string longer than `proto-max-bulk-len`, the limit for a value in a request.
fn check_length(cx: &mut Cx<'_>, before: usize, added: usize) -> Result<(), Error> {
    let length = (before as u64).saturating_add(added as u64);
    if length > cx.worker.config().proto_max_bulk_len {
        Err(Error::StringTooLong)
    } else {
        Ok(())
    }
}

/// Makes room for the string `found` to be plain and have at least `length` bytes. Returns its
/// entry, which eviction may have removed.
///
/// # Errors
/// `OOM`, or `WRONGTYPE` if another client has replaced the value in between.
#[inline]
pub(crate) fn make_room(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    found: Option<Found>,
    length: usize,
) -> Result<Option<Found>, Error> {
    let bytes = cx.data.db(key).string_growth_bytes(found, length);
    if bytes < SMALL_WRITE_BYTES {
        return expand(cx, key, found);
    }
    growth::make_room(cx, key, bytes)?;
    let found = find_string(cx, key)?;
    expand(cx, key, found)
}
