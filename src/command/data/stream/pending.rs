//! XACK and XPENDING: entries that were delivered to a consumer but not yet acknowledged.

use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, READONLY, WRITE};
use crate::core::spec::key_spec::{ACCESS, RO, RW, UPDATE};
use crate::data::access::{CreateMissing, KEY};
use crate::data::parse::parse_integer;
use crate::data::stream::{
    BoxedStream, no_key_or_group, parse_count, parse_end, parse_id, parse_start, stream_row,
    write_id,
};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::EditOutcome;
use larder_store::value::edit::GroupEditor;
use larder_store::value::stream::{Consumer, ConsumerGroup as Readers, Nack, StreamId};

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    stream_row("xack", xack)
        .arity(-4)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | UPDATE)])
        .since("5.0.0")
        .complexity("O(log(N)) for each ID, where N is the number of pending entries.")
        .summary("Acknowledges entries in a consumer group and returns how many were pending.")
        .args(&[
            Arg::key("key", 0),
            Arg::string("group"),
            Arg::string("id").multiple(),
        ])
        .reply(Schema::Integer)
        .finish(),
    stream_row("xpending", xpending)
        .arity(-3)
        .flags(READONLY)
        .keys(&[KEY.flags(RO | ACCESS)])
        .tips(&["nondeterministic_output"])
        .since("5.0.0")
        .complexity("O(N) where N is the number of consumers, or of pending entries visited.")
        .summary(
            "Returns a summary of the pending entries of a consumer group, or a range of them.",
        )
        .history(&[("6.2.0", "Added the `IDLE` option and exclusive ranges.")])
        .args(&[
            Arg::key("key", 0),
            Arg::string("group"),
            Arg::block(
                "filters",
                &[
                    Arg::integer("min-idle-time")
                        .token("IDLE")
                        .optional()
                        .since("6.2.0"),
                    Arg::string("start"),
                    Arg::string("end"),
                    Arg::integer("count"),
                    Arg::string("consumer").optional(),
                ],
            )
            .optional(),
        ])
        .reply(Schema::OneOf(&[
            Schema::Tuple(&[
                Schema::Integer,
                Schema::BulkOrNull,
                Schema::BulkOrNull,
                Schema::ArrayOrNull(&Schema::Tuple(&[Schema::Bulk, Schema::Bulk])),
            ]),
            Schema::Array(&Schema::Tuple(&[
                Schema::Bulk,
                Schema::Bulk,
                Schema::Integer,
                Schema::Integer,
            ])),
        ]))
        .finish(),
];

fn xack(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let edited = cx.edit::<BoxedStream, _>(&key, CreateMissing::No, |stream, _| {
        let outcome =
            stream.edit_group(&args[2], |_, group| acknowledge(group, args.from_index(3)));
        let outcome = outcome.unwrap_or(Ok(0));
        EditOutcome::changed_if(outcome.as_ref().is_ok_and(|count| *count > 0), outcome)
            .preserve_watches()
    })?;
    let acknowledged = edited.map_or(Ok(0), |(outcome, _)| outcome)?;
    cx.data.dirty += acknowledged as u64;
    cx.reply.integer(acknowledged as i64);
    Ok(())
}

/// Acknowledges all IDs, or none if one of them is invalid.
fn acknowledge(group: &mut GroupEditor<'_, '_>, ids: Args<'_>) -> Result<usize, Error> {
    if let Some(error) = ids.iter().find_map(|id| parse_id(id).err()) {
        return Err(error);
    }
    Ok(ids
        .iter()
        .filter_map(|id| parse_id(id).ok())
        .filter(|id| group.acknowledge(*id))
        .count())
}

/// The filter of XPENDING.
struct PendingFilter<'a> {
    min_idle_ms: u64,
    start: StreamId,
    end: StreamId,
    count: usize,
    consumer: Option<&'a [u8]>,
}

fn parse_filter(args: Args<'_>) -> Result<Option<PendingFilter<'_>>, Error> {
    if args.len() == 3 {
        return Ok(None);
    }
    if !(6..=9).contains(&args.len()) {
        return Err(Error::Syntax);
    }
    let mut at = 3;
    let mut min_idle_ms = 0;
    if args[3].eq_ignore_ascii_case(b"idle") {
        // A negative idle time has no effect, like 0.
        min_idle_ms = parse_integer(&args[4])?.max(0) as u64;
        if args.len() < 8 {
            return Err(Error::Syntax);
        }
        at = 5;
    }
    let count = parse_count(&args[at + 2])?;
    let start = parse_start(&args[at])?;
    let end = parse_end(&args[at + 1])?;
    Ok(Some(PendingFilter {
        min_idle_ms,
        start,
        end,
        count,
        consumer: args.get(at + 3),
    }))
}

fn xpending(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let filter = parse_filter(args)?;
    let key = cx.data.key(&args[1]);
    let group = cx
        .data
        .get_value::<BoxedStream>(&key)?
        .and_then(|stream| stream.group(&args[2]));
    let group = group.ok_or_else(|| no_key_or_group(key.bytes, &args[2]))?;
    match filter {
        None => write_summary(cx.reply, group),
        Some(filter) => write_matching(cx.reply, group, &filter, cx.now_ms),
    }
    Ok(())
}

fn write_summary(reply: &mut Reply, group: &Readers) {
    reply.array(4);
    reply.integer(group.pending_len() as i64);
    let Some((first, last)) = group.pending_ends() else {
        reply.null();
        reply.null();
        return reply.null_array();
    };
    write_id(reply, first);
    write_id(reply, last);
    let with_pending = group
        .consumers()
        .filter(|consumer| consumer.pending_len() > 0);
    let mark = reply.deferred_array();
    let mut written = 0;
    for consumer in with_pending {
        reply.array(2);
        reply.bulk(consumer.name());
        reply.bulk_integer(consumer.pending_len() as i64);
        written += 1;
    }
    reply.close_array(mark, written);
}

fn write_matching(reply: &mut Reply, group: &Readers, filter: &PendingFilter<'_>, now_ms: u64) {
    let Some(name) = filter.consumer else {
        let pending = group
            .pending_from(filter.start)
            .map(|(id, nack)| (id, *nack));
        return write_filtered(reply, group, pending, filter, now_ms);
    };
    let consumer = group
        .find_consumer(name)
        .and_then(|consumer| group.consumer(consumer));
    let ids = consumer
        .into_iter()
        .flat_map(|consumer| consumer.pending_from(filter.start));
    let pending = ids.filter_map(|id| Some((id, group.nack(id)?)));
    write_filtered(reply, group, pending, filter, now_ms);
}

/// Writes those of the `pending` entries that the filter's end, idle time and count allow.
fn write_filtered(
    reply: &mut Reply,
    group: &Readers,
    pending: impl Iterator<Item = (StreamId, Nack)>,
    filter: &PendingFilter<'_>,
    now_ms: u64,
) {
    let mark = reply.deferred_array();
    let mut written = 0;
    for (id, nack) in pending {
        if id > filter.end || written >= filter.count {
            break;
        }
        let idle_ms = now_ms.saturating_sub(nack.delivery_ms);
        if idle_ms >= filter.min_idle_ms {
            reply.array(4);
            write_id(reply, id);
            reply.bulk(group.consumer(nack.consumer).map_or(b"", Consumer::name));
            reply.integer(idle_ms as i64);
            reply.integer(nack.deliveries as i64);
            written += 1;
        }
    }
    reply.close_array(mark, written);
}
