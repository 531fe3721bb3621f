//! APPEND and SETRANGE: change a part of a string and keep its expiration.
//!
//! No string grows beyond `proto-max-bulk-len`, or by more than `maxmemory`. As in Redis, OBJECT ENCODING then
//! shows "raw".

use crate::base::num::parse_i64;
use crate::command::cache::rule_effects;
use crate::command::core::context::Cx;
use crate::command::core::spec::arg::Arg;
use crate::command::core::spec::flags::{DENYOOM, FAST, WRITE};
use crate::command::core::spec::key_spec::{INSERT, RW, UPDATE};
use crate::command::core::spec::{CommandGroup, Spec};
use crate::command::data::access::KEY;
use crate::command::data::string::{find_string, store};
use crate::command::dispatch::locks;
use crate::hub::pubsub::keyspace_events::EventClass;
use crate::resp::args::Args;
use crate::resp::error::Error;
use crate::resp::shape::Shape;
use crate::store::db::{ExpiryUpdate, Found};
use crate::store::key::Key;
use crate::store::string_edit::StringBuffer;

/// Gaps below this do not trigger another eviction: the limit was checked, and the next write compensates.
const EVICTION_CHECK_MIN_BYTES: usize = 4096;

/// Rows of the command table.
pub const COMMANDS: &[Spec] = &[
    Spec::new("append", append)
        .arity(3)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(RW | INSERT)])
        .group(CommandGroup::String)
        .since("2.0.0")
        .complexity("O(N) where N is the number of bytes appended, amortized over many calls.")
        .summary("Appends to the string of a key and returns its length. Creates the key if necessary.")
        .args(&[Arg::key("key", 0), Arg::string("value")])
        .reply(Shape::Integer)
        .finish(),
    Spec::new("setrange", setrange)
        .arity(4)
        .flags(WRITE | DENYOOM)
        .keys(&[KEY.flags(RW | UPDATE)])
        .group(CommandGroup::String)
        .since("2.2.0")
        .complexity("O(N) where N is the number of bytes written, including the zero bytes of a gap.")
        .summary("Overwrites a string from an offset on and returns its length. Zero bytes fill a gap.")
        .args(&[Arg::key("key", 0), Arg::integer("offset"), Arg::string("value")])
        .reply(Shape::Integer)
        .finish(),
];

fn append(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let value = &args[2];
    let found = find_string(cx, &key)?;
    let length = if let Some(found) = found {
        let present = cx.data.db(&key).string(found).len();
        check_length(cx, present, value.len())?;
        edit(cx, &key, Some(found), "append", |string| string.append(value))?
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
    let mut found = find_string(cx, &key)?;
    let present = found.map_or(0, |found| cx.data.db(&key).string(found).len());
    let length = if value.is_empty() {
        present
    } else {
        check_length(cx, offset, value.len())?;
        let gap = offset.saturating_sub(present);
        if gap >= EVICTION_CHECK_MIN_BYTES {
            evict_for_growth(cx, &key, gap + value.len())?;
            found = find_string(cx, &key)?;
        }
        edit(cx, &key, found, "setrange", |string| string.write_at(offset, value))?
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
    let length = cx.data.db(key).edit_string(key, found, now_ms, how).map_err(|_| Error::OutOfMemory)?;
    cx.data.notify(EventClass::String, event, key.bytes);
    cx.data.dirty += 1;
    Ok(length)
}

/// Rejects a string longer than `proto-max-bulk-len`, the limit for a value in a request.
fn check_length(cx: &mut Cx<'_>, before: usize, added: usize) -> Result<(), Error> {
    let length = (before as u64).saturating_add(added as u64);
    if length > cx.worker.config().proto_max_bulk_len { Err(Error::StringTooLong) } else { Ok(()) }
}

/// Evicts keys before a string grows by a gap.
///
/// The eviction before the command counted only the size of the request, not the gap. A gap above `maxmemory` is
/// an error. Entries must be looked up again afterwards.
///
/// Within a transaction or a script the shards stay locked, and the next write evicts instead.
pub fn evict_for_growth(cx: &mut Cx<'_>, key: &Key<'_>, grows_bytes: usize) -> Result<(), Error> {
    let limit_bytes = cx.hub.keyspace.limit_bytes();
    if limit_bytes > 0 && grows_bytes as u64 > limit_bytes {
        return Err(Error::OutOfMemory);
    }
    if cx.data.keeps_locks {
        return Ok(());
    }
    if cx.hub.keyspace.exceeds_pinned_share(grows_bytes) {
        rule_effects::reject_if_pinned(cx.hub, cx.session, cx.session.db, key.bytes)?;
    }
    let keyspace = &cx.hub.keyspace;
    let shard = key.shard;
    locks::without_locks(cx, || keyspace.evict_for(shard, grows_bytes))?.map_err(|_| Error::OutOfMemory)
}
