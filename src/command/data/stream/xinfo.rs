//! XINFO: details of a stream, its consumer groups and their consumers.

use crate::admin::introspect::help_row;
use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::READONLY;
use crate::core::spec::key_spec::{ACCESS, KeySpec, RO};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder, category};
use crate::data::parse::parse_integer;
use crate::data::stream::{
    BoxedStream, ENTRY, no_group, stream_row, write_entries, write_entry, write_id,
};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_schema::Schema;
use larder_store::value::stream::{
    Consumer, ConsumerGroup as Readers, Direction, Nack, Stream, StreamId,
};

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::container("xinfo", SUBCOMMANDS)
    .group(CommandGroup::Stream)
    .since("5.0.0")
    .summary("Shows details of streams and their consumer groups.")
    .finish()];

const SUBCOMMANDS: &[Spec] = &[
    row("consumers", consumers)
        .arity(4)
        .tips(&["nondeterministic_output"])
        .complexity("O(N) where N is the number of consumers.")
        .summary("Returns the consumers of a consumer group.")
        .history(&[("7.2.0", "Added the field `inactive`. `idle` now counts from the last attempt to read.")])
        .args(&[Arg::key("key", 0), Arg::string("group")])
        .reply(Schema::Array(&Schema::Map(&Schema::Bulk, &Schema::Any)))
        .finish(),
    row("groups", groups)
        .arity(3)
        .complexity("O(N) where N is the number of groups.")
        .summary("Returns the consumer groups of a stream.")
        .history(&[("7.0.0", "Added the fields `entries-read` and `lag`.")])
        .args(&[Arg::key("key", 0)])
        .reply(Schema::Array(&Schema::Map(&Schema::Bulk, &Schema::Any)))
        .finish(),
    row("stream", stream)
        .arity(-3)
        .complexity("O(N) where N is the number of entries, groups, consumers and pending entries returned.")
        .summary(
            "Returns details of a stream. With `FULL`, they include its groups, consumers and pending entries.",
        )
        .history(&[
            ("6.0.0", "Added the `FULL` option."),
            ("7.0.0", "Added details of deleted entries, and the lag of groups."),
            ("7.2.0", "Added the field `active-time` of consumers."),
        ])
        .args(&[
            Arg::key("key", 0),
            Arg::block(
                "full-block",
                &[Arg::flag("full", "FULL"), Arg::integer("count").token("COUNT").optional()],
            )
            .optional(),
        ])
        .reply(Schema::Map(
            &Schema::Bulk,
            &Schema::OneOf(&[Schema::Integer, Schema::BulkOrNull, ENTRY, Schema::Any]),
        ))
        .finish(),
    help_row("5.0.0", CommandGroup::Stream, category::STREAM),
];

const KEYS: &[KeySpec] = &[KeySpec::at(2).flags(RO | ACCESS)];
/// Entries and pending entries that FULL shows without COUNT.
const COUNT_DEFAULT: usize = 10;

/// Starts the row of a subcommand on a stream.
const fn row(name: &'static str, handler: Handler) -> SpecBuilder {
    stream_row(name, handler)
        .flags(READONLY)
        .keys(KEYS)
        .since("5.0.0")
}

/// Returns the stream, and the reply to write to.
fn get_stream<'a>(
    cx: &'a mut Cx<'_>,
    args: Args<'_>,
) -> Result<(&'a Stream, &'a mut Reply), Error> {
    let key = cx.data.key(&args[2]);
    let stream = cx
        .data
        .get_value::<BoxedStream>(&key)?
        .ok_or(Error::NoSuchKey)?;
    Ok((stream, cx.reply))
}

fn consumers(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let now_ms = cx.now_ms;
    let (stream, reply) = get_stream(cx, args)?;
    let group = stream
        .group(&args[3])
        .ok_or_else(|| no_group(&args[3], &args[2]))?;
    reply.array(group.consumers_len());
    for consumer in group.consumers() {
        reply.map(4);
        reply.bulk_str("name");
        reply.bulk(consumer.name());
        count(reply, "pending", consumer.pending_len() as u64);
        count(reply, "idle", now_ms.saturating_sub(consumer.seen_ms));
        reply.bulk_str("inactive");
        reply.integer(
            consumer
                .active_ms
                .map_or(-1, |active_ms| now_ms as i64 - active_ms as i64),
        );
    }
    Ok(())
}

fn groups(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let (stream, reply) = get_stream(cx, args)?;
    reply.array(stream.groups_len());
    for (name, group) in stream.groups() {
        reply.map(6);
        reply.bulk_str("name");
        reply.bulk(name);
        count(reply, "consumers", group.consumers_len() as u64);
        count(reply, "pending", group.pending_len() as u64);
        write_progress(reply, stream, group);
    }
    Ok(())
}

fn stream(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let full = parse_full(args);
    let (stream, reply) = get_stream(cx, args)?;
    match full? {
        Some(limit) => {
            reply.map(9);
            write_entry_fields(reply, stream);
            write_full(reply, stream, limit);
        }
        None => {
            reply.map(10);
            write_entry_fields(reply, stream);
            count(reply, "groups", stream.groups_len() as u64);
            write_end_entry(reply, stream, "first-entry", Direction::Forward);
            write_end_entry(reply, stream, "last-entry", Direction::Backward);
        }
    }
    Ok(())
}

/// Returns the limit of FULL (0 for all), or `None` without FULL.
fn parse_full(args: Args<'_>) -> Result<Option<usize>, Error> {
    let misused = || Error::bad_subcommand("xinfo", &args[1]);
    let Some(word) = args.get(3) else {
        return Ok(None);
    };
    if (args.len() != 4 && args.len() != 6) || !word.eq_ignore_ascii_case(b"full") {
        return Err(misused());
    }
    match (args.get(4), args.get(5)) {
        (Some(word), Some(number)) if word.eq_ignore_ascii_case(b"count") => Ok(Some(
            usize::try_from(parse_integer(number)?).unwrap_or(COUNT_DEFAULT),
        )),
        (Some(_), _) => Err(misused()),
        (None, _) => Ok(Some(COUNT_DEFAULT)),
    }
}

fn count(reply: &mut Reply, name: &str, value: u64) {
    reply.bulk_str(name);
    reply.integer(value as i64);
}

fn id(reply: &mut Reply, name: &str, id: StreamId) {
    reply.bulk_str(name);
    write_id(reply, id);
}

/// Writes seven fields about the entries.
fn write_entry_fields(reply: &mut Reply, stream: &Stream) {
    let marks = stream.entries().meta();
    count(reply, "length", stream.entries().length());
    count(
        reply,
        "radix-tree-keys",
        stream.entries().nodes_len() as u64,
    );
    count(reply, "radix-tree-nodes", stream.radix_nodes());
    id(reply, "last-generated-id", marks.last_id);
    id(reply, "max-deleted-entry-id", marks.max_deleted_id);
    count(reply, "entries-added", marks.entries_added);
    id(reply, "recorded-first-entry-id", marks.first_id);
}

fn write_end_entry(reply: &mut Reply, stream: &Stream, name: &str, direction: Direction) {
    reply.bulk_str(name);
    let mut cursor = stream
        .entries()
        .cursor(StreamId::MIN, StreamId::MAX, direction);
    match cursor.next_id() {
        Some(id) => write_entry(reply, id, &mut cursor),
        None => reply.null(),
    }
}

/// Writes three fields about the progress of a group.
fn write_progress(reply: &mut Reply, stream: &Stream, group: &Readers) {
    id(reply, "last-delivered-id", group.last_id());
    reply.bulk_str("entries-read");
    match group.entries_read() {
        Some(entries_read) => reply.integer(entries_read as i64),
        None => reply.null(),
    }
    reply.bulk_str("lag");
    match stream.lag(group) {
        Some(lag) => reply.integer(lag),
        None => reply.null(),
    }
}

/// Writes the fields `entries` and `groups` with up to `limit` elements in each list, or all if 0.
fn write_full(reply: &mut Reply, stream: &Stream, limit: usize) {
    reply.bulk_str("entries");
    write_entries(
        reply,
        stream
            .entries()
            .cursor(StreamId::MIN, StreamId::MAX, Direction::Forward),
        limit,
    );
    reply.bulk_str("groups");
    reply.array(stream.groups_len());
    let limit = if limit == 0 { usize::MAX } else { limit };
    for (name, group) in stream.groups() {
        reply.map(7);
        reply.bulk_str("name");
        reply.bulk(name);
        write_progress(reply, stream, group);
        count(reply, "pel-count", group.pending_len() as u64);
        reply.bulk_str("pending");
        reply.array(group.pending_len().min(limit));
        for (id, nack) in group.pending_from(StreamId::MIN).take(limit) {
            reply.array(4);
            write_id(reply, id);
            reply.bulk(group.consumer(nack.consumer).map_or(b"", Consumer::name));
            write_deliveries(reply, nack);
        }
        reply.bulk_str("consumers");
        reply.array(group.consumers_len());
        for consumer in group.consumers() {
            write_consumer(reply, group, consumer, limit);
        }
    }
}

fn write_consumer(reply: &mut Reply, group: &Readers, consumer: &Consumer, limit: usize) {
    reply.map(5);
    reply.bulk_str("name");
    reply.bulk(consumer.name());
    count(reply, "seen-time", consumer.seen_ms);
    reply.bulk_str("active-time");
    reply.integer(consumer.active_ms.map_or(-1, |active_ms| active_ms as i64));
    count(reply, "pel-count", consumer.pending_len() as u64);
    reply.bulk_str("pending");
    reply.array(consumer.pending_len().min(limit));
    for id in consumer.pending_from(StreamId::MIN).take(limit) {
        reply.array(3);
        write_id(reply, id);
        // An entry that is pending for a consumer is also pending in its group.
        write_deliveries(reply, &group.nack(id).unwrap_or_default());
    }
}

fn write_deliveries(reply: &mut Reply, nack: &Nack) {
    reply.integer(nack.delivery_ms as i64);
    reply.integer(nack.deliveries as i64);
}
