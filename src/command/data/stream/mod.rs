//! Streams: commands on entries and consumer groups.
//!
//! - [`add`]: XADD, XTRIM
//! - [`remove`]: XDEL, XSETID
//! - [`range`]: XLEN, XRANGE, XREVRANGE
//! - [`read`]: XREAD, XREADGROUP
//! - [`pending`]: XACK, XPENDING
//! - [`claim`]: XCLAIM, XAUTOCLAIM
//! - [`group`], [`xinfo`]: XGROUP, XINFO
//!
//! A stream remains when its last entry is removed. Entries are written from their node straight
//! into the reply.
//!
//! Each command checks its options before or after the lookup of the key, as in Redis, because the
//! order decides which error a client sees. WATCH ignores changes of consumer groups.

use crate::core::database::Data;
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::access::edit_error;
use crate::data::elements::write_element;
use crate::data::parse::{parse_integer, until_nul};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::{EditOutcome, KeyOutcome};
use larder_store::key::Key;
use larder_store::value::edit::{Editor, GroupEditor};
use larder_store::value::stream::{
    ConsumerId, EntryCursor, IdText, Stream, StreamEntries, StreamId,
};
use std::borrow::Cow;

pub(crate) mod add;
pub(crate) mod claim;
pub(crate) mod group;
pub(crate) mod pending;
pub(crate) mod range;
pub mod read;
pub(crate) mod remove;
pub(crate) mod xinfo;

type BoxedStream = Box<Stream>;

/// An entry: its ID, and its fields and values, which are null if it was deleted.
const ENTRY: Schema = Schema::Tuple(&[Schema::Bulk, Schema::ArrayOrNull(&Schema::Bulk)]);

const INVALID_ID: Error =
    Error::Fixed("ERR Invalid stream ID specified as stream command argument");

/// Starts the row of a command on streams.
const fn stream_row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler).group(CommandGroup::Stream)
}

/// Parses an ID. A missing sequence number is 0.
///
/// # Errors
/// The text is not an ID.
fn parse_id(text: &[u8]) -> Result<StreamId, Error> {
    StreamId::parse(text, 0).ok_or(INVALID_ID)
}

/// Parses an ID, or `-` and `+` for the smallest and the greatest one.
fn parse_any_id(text: &[u8], missing_seq: u64) -> Result<StreamId, Error> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        text => StreamId::parse(text, missing_seq).ok_or(INVALID_ID),
    }
}

/// Parses the start of a range, which `(` excludes.
///
/// # Errors
/// The text is not an ID, or is the excluded greatest ID.
fn parse_start(text: &[u8]) -> Result<StreamId, Error> {
    match text {
        [b'(', rest @ ..] if !rest.is_empty() => parse_id(rest)?
            .next()
            .ok_or(Error::Fixed("ERR invalid start ID for the interval")),
        text => parse_any_id(text, 0),
    }
}

/// Parses the end of a range, which `(` excludes.
///
/// # Errors
/// The text is not an ID, or is the excluded smallest ID.
fn parse_end(text: &[u8]) -> Result<StreamId, Error> {
    match text {
        [b'(', rest @ ..] if !rest.is_empty() => StreamId::parse(rest, u64::MAX)
            .ok_or(INVALID_ID)?
            .previous()
            .ok_or(Error::Fixed("ERR invalid end ID for the interval")),
        text => parse_any_id(text, u64::MAX),
    }
}

/// Parses the maximum number of entries. A negative number counts as 0.
fn parse_count(text: &[u8]) -> Result<usize, Error> {
    Ok(usize::try_from(parse_integer(text)?.max(0)).unwrap_or(usize::MAX))
}

/// Returns the arguments from `index` on as pairs of field and value.
fn pairs(args: Args<'_>, index: usize) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> + Clone {
    let args = args.from_index(index);
    let argument = move |at: usize| args.get(at).unwrap_or_default();
    (0..args.len() / 2).map(move |at| (argument(at * 2), argument(at * 2 + 1)))
}

/// Edits the stream under a key, or a new one.
///
/// Unlike [`Cx::edit`](crate::core::context::Cx), it lets the caller write the reply at the same
/// time.
fn edit<R>(
    data: &mut Data<'_>,
    key: &Key<'_>,
    edit: impl FnOnce(&mut Editor<'_, BoxedStream>) -> EditOutcome<R>,
) -> Result<(R, KeyOutcome), Error> {
    let found = data.find_for_update(key);
    let now_ms = data.now_ms();
    data.db(key)
        .edit_value::<BoxedStream, R>(key, found, now_ms, edit)
        .map_err(edit_error)
}

/// Finds or creates a consumer, and returns whether it was created.
fn consumer_or_new(
    group: &mut GroupEditor<'_, '_>,
    name: &[u8],
    now_ms: u64,
) -> Option<(ConsumerId, bool)> {
    if let Some(consumer) = group.find_consumer(name) {
        group.set_seen(consumer, now_ms);
        return Some((consumer, false));
    }
    group
        .create_consumer(name, now_ms)
        .map(|consumer| (consumer, true))
}

/// Records the creation of a consumer, by XGROUP or implicitly.
fn notify_consumer_created(data: &mut Data<'_>, key: &[u8]) {
    data.dirty += 1;
    data.notify(EventClass::Stream, "xgroup-createconsumer", key);
}

/// Formats a name for an error. As in Redis, it ends at its first NUL byte.
fn quoted(name: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(until_nul(name))
}

/// The error for a missing key or group.
fn no_key_or_group(key: &[u8], group: &[u8]) -> Error {
    let key = quoted(key);
    let group = quoted(group);
    Error::Custom(format!(
        "NOGROUP No such key '{key}' or consumer group '{group}'"
    ))
}

/// The error for a missing group of an existing stream.
fn no_group(group: &[u8], key: &[u8]) -> Error {
    let key = quoted(key);
    let group = quoted(group);
    Error::Custom(format!(
        "NOGROUP No such consumer group '{group}' for key name '{key}'"
    ))
}

fn write_id(reply: &mut Reply, id: StreamId) {
    reply.bulk(IdText::of(id).as_bytes());
}

/// Writes the current entry of the cursor.
fn write_entry(reply: &mut Reply, id: StreamId, cursor: &mut EntryCursor<'_>) {
    reply.array(2);
    write_id(reply, id);
    reply.array(cursor.pairs() * 2);
    while let Some((field, value)) = cursor.pair() {
        write_element(reply, field);
        write_element(reply, value);
    }
}

/// Writes the remaining entries of the cursor as an array, at most `count` of them, or all if 0.
fn write_entries(reply: &mut Reply, mut cursor: EntryCursor<'_>, count: usize) {
    let mark = reply.deferred_array();
    let mut written = 0;
    while (count == 0 || written < count)
        && let Some(id) = cursor.next_id()
    {
        write_entry(reply, id, &mut cursor);
        written += 1;
    }
    reply.close_array(mark, written);
}

/// Writes an entry if it exists, and returns whether it does.
fn write_if_present(reply: &mut Reply, log: &StreamEntries, id: StreamId) -> bool {
    let mut cursor = log.cursor_at(id);
    let found = cursor.next_id().is_some();
    if found {
        write_entry(reply, id, &mut cursor);
    }
    found
}
