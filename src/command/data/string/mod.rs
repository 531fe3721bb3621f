//! Strings: commands on string values.
//!
//! - [`read`]: GET, STRLEN, GETRANGE, SUBSTR
//! - [`write`](mod@write): SET and its older variants, GETEX, GETDEL
//! - `set_options`: the options of SET and GETEX
//! - [`multi`]: MGET, MSET, MSETNX, MSETEX
//! - [`compare`]: DELEX, DELIFEQ, DIGEST
//! - [`edit`]: APPEND, SETRANGE
//! - [`incr`]: INCR, DECR, INCRBY, DECRBY, INCRBYFLOAT
//! - [`increx`] (INCREX)
//! - [`lcs`] (LCS)
//!
//! A command must check the type of an entry with [`require_string`] before it reads the value. A
//! value is copied once, from the request into the store. Long values are shared with replies
//! instead of copied.

use std::borrow::Cow;

use bytes::Bytes;

use crate::core::context::{Cx, WorkerState};
use crate::core::registry::Command;
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use larder_base::num::DOUBLE_TEXT_MAX;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::long_input::LongInput;
use larder_resp::reply::Reply;
use larder_store::compression::{BLOCK_BYTES_MAX, CompressedValue, STRING_BYTES_MAX};
use larder_store::db::{Db, ExpiryUpdate, Found, NewString, PlainString, StoredString};
use larder_store::key::Key;
use larder_store::memory::size_class::allocated_bytes;
use larder_store::value::{Value, ValueType};

pub(crate) mod compare;
pub(crate) mod edit;
pub(crate) mod incr;
pub(crate) mod increx;
pub(crate) mod lcs;
pub(crate) mod multi;
pub(crate) mod read;
pub(crate) mod set_options;
pub(crate) mod write;

/// Starts the row of a command on strings.
const fn string_row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler).group(CommandGroup::String)
}

/// Rejects an entry that is not a string.
///
/// # Errors
/// `WRONGTYPE` if the value has another type.
#[inline(always)]
pub(crate) fn require_string(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    found: Option<Found>,
) -> Result<Option<Found>, Error> {
    match found {
        Some(found) if cx.data.read_db(key).value_type(found) != ValueType::String => {
            Err(Error::WrongType)
        }
        found => Ok(found),
    }
}

/// Finds the key's string for a read: counts as a hit or miss, and as an access.
#[inline(always)]
pub(crate) fn get_string(cx: &mut Cx<'_>, key: &Key<'_>) -> Result<Option<Found>, Error> {
    let found = cx.data.get(key);
    require_string(cx, key, found)
}

/// Finds the key's string for a write, which counts neither as a hit nor as a miss.
#[inline]
pub(crate) fn find_string(cx: &mut Cx<'_>, key: &Key<'_>) -> Result<Option<Found>, Error> {
    let found = cx.data.find_and_use(key);
    require_string(cx, key, found)
}

/// Makes a string plain before an edit, and returns its entry.
///
/// # Errors
/// `OOM`.
#[inline]
fn expand(cx: &mut Cx<'_>, key: &Key<'_>, found: Option<Found>) -> Result<Option<Found>, Error> {
    let Some(found) = found else { return Ok(None) };
    cx.data
        .db(key)
        .expand(key, found)
        .map_err(|_| Error::OutOfMemory)
}

/// The bytes of an entry's string. A missing or damaged one has none.
#[inline]
pub(crate) fn string_bytes(db: &Db, found: Option<Found>) -> PlainString<'_> {
    found
        .and_then(|found| db.string(found)?.read())
        .unwrap_or(PlainString::Direct(Cow::Borrowed(&[])))
}

/// The bytes of an entry's string, to be parsed as a number; `None` if it is missing or damaged. A
/// string that is too long for any number is not expanded, and yields the empty one.
#[inline]
fn number_text(db: &Db, found: Option<Found>) -> Option<Cow<'_, [u8]>> {
    let string = db.string(found?)?;
    if string.len() >= DOUBLE_TEXT_MAX {
        return Some(Cow::Borrowed(&[]));
    }
    string.plain()
}

/// The length of an entry's string, or 0 without an entry.
#[inline]
pub(crate) fn string_length(db: &Db, found: Option<Found>) -> usize {
    found
        .and_then(|found| db.string(found))
        .map_or(0, StoredString::len)
}

/// Writes an entry's string, or null without an entry and for another type.
#[inline(always)]
pub(crate) fn write_value(reply: &mut Reply, db: &Db, found: Option<Found>) {
    match found.and_then(|found| db.string(found)) {
        Some(value) => write_string(reply, value),
        None => reply.null(),
    }
}

/// Reads a key and writes its string. Returns whether the value is a string, or `None` if the key
/// is missing.
#[inline(always)]
fn read_and_write(cx: &mut Cx<'_>, key: &Key<'_>) -> Option<bool> {
    cx.data.read(
        key,
        #[inline(always)]
        |entry| {
            let Some(value) = entry.string() else {
                return false;
            };
            write_string(cx.reply, value);
            true
        },
    )
}

/// Writes a stored string.
#[inline(always)]
fn write_string(reply: &mut Reply, value: StoredString<'_>) {
    match value {
        StoredString::Inline(bytes) => reply.bulk_inline(bytes),
        StoredString::Shared(bytes) => reply.bulk_stored(bytes.clone()),
        StoredString::Compressed(compressed) => write_compressed(reply, compressed),
    }
}

/// Expands a string into the reply.
#[inline(never)]
fn write_compressed(reply: &mut Reply, compressed: CompressedValue<'_>) {
    match compressed.read_if_hot() {
        // The readers of a popular page share it. But a reply must not collect many pages that have
        // left the thread's cache, because nothing would count them until its end.
        Some(plain)
            if plain.len() > BLOCK_BYTES_MAX && reply.pending_bytes() < STRING_BYTES_MAX =>
        {
            reply.bulk_stored(Bytes::clone(&plain));
        }
        Some(plain) => reply.bulk(&plain),
        None => reply.bulk_with(compressed.plain_bytes(), |out| compressed.expand_into(out)),
    }
}

/// Stores a string, counts the change and records it as `event`. As in Redis, a key with an
/// expiration in the past is created as well and expires at once, so that applications that wait
/// for its expiry hear of it.
///
/// # Errors
/// `OOM` if the store has no room for another entry. An error changes nothing.
#[inline]
fn store(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    found: Option<Found>,
    value: &[u8],
    event: &'static str,
    expiry: ExpiryUpdate,
) -> Result<(), Error> {
    let now_ms = cx.now_ms;
    let stored = match kept_value(cx, value) {
        Some(value) => cx.data.db(key).set_value(key, found, value, expiry, now_ms),
        None => cx.data.db(key).set_string(
            key,
            found,
            NewString {
                bytes: value,
                raw: false,
            },
            expiry,
            now_ms,
        ),
    };
    stored.map_err(|_| Error::OutOfMemory)?;
    record_write(cx, key, event, expiry);
    Ok(())
}

/// Whether the command stores the buffer of its request, so that it takes no further memory.
pub(crate) fn keeps_input(worker: &WorkerState, command: &Command, args: Args<'_>) -> bool {
    let spec = command.spec;
    // A command that may expand a string writes into the present one.
    spec.group == CommandGroup::String
        && spec.expansion.is_none()
        && args.iter().any(|value| input_of(worker, value).is_some())
}

/// The buffer of the request, if that takes hardly more memory than the store counts for `value`.
#[inline(always)]
fn input_of<'w>(worker: &'w WorkerState, value: &[u8]) -> Option<&'w LongInput> {
    /// The part of a value that may be uncounted. The rest of the request takes one more page if
    /// the value fills its last one.
    const UNCOUNTED_DIVISOR: usize = 64;
    let input = worker.long_input.as_ref()?;
    let allowed_bytes = allocated_bytes(value.len()) + value.len() / UNCOUNTED_DIVISOR;
    (allocated_bytes(input.capacity()) <= allowed_bytes).then_some(input)
}

/// A long value that keeps the buffer of its request, if it can.
#[inline(always)]
fn kept_value(cx: &Cx<'_>, value: &[u8]) -> Option<Value> {
    let shared = input_of(cx.worker, value)?.share(value)?;
    cx.hub
        .hand_over_input(&cx.session.client, cx.worker.config());
    Some(Value::Str(shared))
}

/// Counts the write of a string, and records it as `event`.
#[inline(always)]
fn record_write(cx: &mut Cx<'_>, key: &Key<'_>, event: &'static str, expiry: ExpiryUpdate) {
    cx.data.notify(EventClass::String, event, key.bytes);
    if matches!(expiry, ExpiryUpdate::At(_)) {
        cx.data.notify(EventClass::Generic, "expire", key.bytes);
    }
    cx.data.dirty += 1;
}
