//! XREAD and XREADGROUP: read new entries of several streams, and the pending entries of a
//! consumer.
//!
//! All keys are checked before anything is written or delivered. A blocked command runs again from
//! the start when one of its streams changes. It then has the same result as a new command, except
//! that `$` keeps the meaning that it had at first.

use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{BLOCKING, READONLY, WRITE};
use crate::core::spec::handling::TimeoutArg;
use crate::core::spec::key_spec::{ACCESS, KeyFlags, KeySpec, RO};
use crate::core::wait::blocked::TimeoutReply;
use crate::data::elements::{COUNT, check_repeats};
use crate::data::stream::{
    BoxedStream, ENTRY, consumer_or_new, edit, notify_consumer_created, parse_count, parse_id,
    quoted, stream_row, write_entries, write_entry, write_id, write_if_present,
};
use crate::dispatch::block_client::{self, WaitRequest};
use larder_base::num::parse_i64;
use larder_hub::clients::blocked::WaitKind;
use larder_resp::args::{Args, OwnedArgs};
use larder_resp::error::Error;
use larder_resp::output::OutputMark;
use larder_resp::reply::{Proto, Reply};
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::EditOutcome;
use larder_store::value::edit::{Editor, GroupEditor};
use larder_store::value::stream::{
    ConsumerId, Direction, IdText, Nack, Stream, StreamEntries, StreamId,
};
use smallvec::SmallVec;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    stream_row("xread", xread)
        .arity(-4)
        .flags(READONLY | BLOCKING)
        .keys(&[KeySpec::keyword("STREAMS", 1).find_range(-1, 1, 2).flags(RO | ACCESS)])
        .key_finder(keys)
        .since("5.0.0")
        .blocking(WaitKind::Stream, TimeoutArg::Option(find_timeout))
        .complexity("O(N) for each stream, where N is the number of entries returned.")
        .summary("Returns the entries of streams after the given IDs, optionally blocking for new ones.")
        .history(&[("7.4.0", "Added the ID `+` for the last entry.")])
        .args(&[COUNT, BLOCK, STREAMS])
        .reply(BY_STREAM)
        .finish(),
    stream_row("xreadgroup", xreadgroup)
        .arity(-7)
        .flags(WRITE | BLOCKING)
        .keys(&[KeySpec::keyword("STREAMS", 4).find_range(-1, 1, 2).flags(RO | ACCESS)])
        .key_finder(keys)
        .since("5.0.0")
        .blocking(WaitKind::StreamGroup, TimeoutArg::Option(find_timeout))
        .complexity("O(N*log(M)) for each stream, with N entries returned and M pending.")
        .summary("Returns new or pending entries of streams to a consumer, optionally blocking for new ones.")
        .args(&[
            Arg::block("group-block", &[Arg::string("group"), Arg::string("consumer")]).token("GROUP"),
            COUNT,
            BLOCK,
            Arg::flag("noack", "NOACK").optional(),
            STREAMS,
        ])
        .reply(BY_STREAM)
        .finish(),
];

const BLOCK: Arg = Arg::integer("milliseconds").token("BLOCK").optional();
const STREAMS: Arg = Arg::block(
    "streams",
    &[Arg::key("key", 0).multiple(), Arg::string("id").multiple()],
)
.token("STREAMS");

const BY_STREAM: Schema = Schema::OneOf(&[
    Schema::Null,
    Schema::Array(&Schema::Tuple(&[Schema::Bulk, Schema::Array(&ENTRY)])),
    Schema::Map(&Schema::Bulk, &Schema::Array(&ENTRY)),
]);

/// Positions of the parts of an XREAD or XREADGROUP request.
pub struct XreadLayout {
    /// Index of the timeout, if the request may block.
    pub block_at: Option<usize>,
    /// Index of the first key.
    pub keys_at: usize,
    /// Number of keys, and of the IDs after them.
    pub streams: usize,
}

/// Finds the parts of a request, or `None` if it is malformed.
///
/// The options are parsed as by the command itself, because STREAMS can also be the name of a
/// group.
pub fn layout(args: Args<'_>) -> Option<XreadLayout> {
    let mut at = 1;
    let mut block_at = None;
    loop {
        let word = args.get(at)?;
        if word.eq_ignore_ascii_case(b"streams") {
            let rest = args.len() - at - 1;
            let is_whole = rest > 0 && rest.is_multiple_of(2);
            return is_whole.then_some(XreadLayout {
                block_at,
                keys_at: at + 1,
                streams: rest / 2,
            });
        }

        at += match word {
            word if word.eq_ignore_ascii_case(b"block") => {
                block_at = Some(at + 1);
                2
            }
            word if word.eq_ignore_ascii_case(b"count") => 2,
            word if word.eq_ignore_ascii_case(b"group") => 3,
            word if word.eq_ignore_ascii_case(b"noack") => 1,
            _ => return None,
        };
    }
}

fn find_timeout(args: Args<'_>) -> Option<usize> {
    layout(args)?.block_at
}

fn keys(args: Args<'_>, visit: &mut dyn FnMut(usize, KeyFlags)) -> bool {
    let Some(layout) = layout(args) else {
        return false;
    };
    for key in layout.keys_at..layout.keys_at + layout.streams {
        visit(key, RO | ACCESS);
    }
    true
}

#[derive(Default)]
struct XreadOptions {
    /// Timeout in ms, 0 for none.
    block_ms: Option<u64>,
    /// Maximum number of entries from each stream, 0 for all.
    count: usize,
    /// Index of the group's name. The consumer's name follows.
    group_at: Option<usize>,
    no_ack: bool,
    /// Index of the first key.
    keys_at: usize,
    /// Number of keys, and of the IDs after them.
    streams: usize,
}

impl XreadOptions {
    fn id_at(&self, stream: usize) -> usize {
        self.keys_at + self.streams + stream
    }
}

fn parse_options(cx: &Cx<'_>, args: Args<'_>, in_group: bool) -> Result<XreadOptions, Error> {
    let mut options = XreadOptions::default();
    let mut at = 1;
    while options.keys_at == 0 {
        let word = args.get(at).ok_or(Error::Syntax)?;
        let more = args.len() - at - 1;
        if word.eq_ignore_ascii_case(b"block") && more > 0 {
            options.block_ms = Some(parse_block(cx, &args[at + 1])?);
            at += 2;
        } else if word.eq_ignore_ascii_case(b"count") && more > 0 {
            options.count = parse_count(&args[at + 1])?;
            at += 2;
        } else if word.eq_ignore_ascii_case(b"streams") && more > 0 {
            if more % 2 == 1 {
                return Err(unbalanced_streams(in_group));
            }
            options.keys_at = at + 1;
            options.streams = more / 2;
        } else if word.eq_ignore_ascii_case(b"group") && more > 1 {
            if !in_group {
                return Err(group_only_option("GROUP"));
            }
            options.group_at = Some(at + 1);
            at += 3;
        } else if word.eq_ignore_ascii_case(b"noack") {
            if !in_group {
                return Err(group_only_option("NOACK"));
            }
            options.no_ack = true;
            at += 1;
        } else {
            return Err(Error::Syntax);
        }
    }

    check_repeats(
        args.from_index(options.keys_at)
            .up_to(options.streams)
            .iter(),
    )?;
    Ok(options)
}

/// Parses the timeout in ms.
fn parse_block(cx: &Cx<'_>, text: &[u8]) -> Result<u64, Error> {
    let block_ms = parse_i64(text).ok_or(Error::TimeoutNotAnInteger)?;
    let block_ms = u64::try_from(block_ms).map_err(|_| Error::TimeoutNegative)?;
    if block_ms > (i64::MAX as u64).saturating_sub(cx.now_ms) {
        return Err(Error::TimeoutOutOfRange);
    }
    Ok(block_ms)
}

#[cold]
fn unbalanced_streams(in_group: bool) -> Error {
    let (command, symbol) = if in_group {
        ("xreadgroup", '>')
    } else {
        ("xread", '$')
    };
    Error::err(format!(
        "Unbalanced '{command}' list of streams: for each stream key an ID or '{symbol}' must be specified."
    ))
}

#[cold]
fn group_only_option(option: &str) -> Error {
    Error::err(format!(
        "The {option} option is only supported by XREADGROUP. You called XREAD instead."
    ))
}

#[cold]
fn invalid_group_id(id: char) -> Error {
    Error::err(format!(
        "The {id} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
         specifying a proper ID, or use the > ID to get new messages. The {id} ID would just return an empty result \
         set."
    ))
}

/// The reply: an array of pairs or a map. It has only streams with entries.
struct StreamReplies<'a> {
    reply: &'a mut Reply,
    mark: OutputMark,
    streams: usize,
}

impl<'a> StreamReplies<'a> {
    fn new(reply: &'a mut Reply) -> Self {
        let mark = reply.deferred_array();
        Self {
            reply,
            mark,
            streams: 0,
        }
    }

    /// Starts the next stream. The caller then writes its entries.
    fn begin(&mut self, key: &[u8]) -> &mut Reply {
        self.streams += 1;
        if self.reply.proto() == Proto::Resp2 {
            self.reply.array(2);
        }
        self.reply.bulk(key);
        self.reply
    }

    /// Ends the reply. Returns false, with nothing written, if no stream had entries.
    fn end(self) -> bool {
        if self.streams > 0 {
            match self.reply.proto() {
                Proto::Resp2 => self.reply.close_array(self.mark, self.streams),
                Proto::Resp3 => self.reply.close_map(self.mark, self.streams),
            }
        }
        self.streams > 0
    }
}

fn xread(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let options = parse_options(cx, args, false)?;

    // The IDs after which each stream is read.
    let mut after_ids: SmallVec<StreamId, 8> = SmallVec::new();
    for at in 0..options.streams {
        let key = cx.data.key(&args[options.keys_at + at]);
        let log = cx.data.get_value::<BoxedStream>(&key)?.map(Stream::entries);
        after_ids.push(match &args[options.id_at(at)] {
            b"$" => log.map(|log| log.meta().last_id).unwrap_or_default(),
            b"+" => log.and_then(StreamEntries::last_entry_id).and_then(StreamId::previous).unwrap_or_default(),
            b">" => {
                return Err(Error::Fixed(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> \
                     option.",
                ));
            }
            text => parse_id(text)?,
        });
    }

    let mut replies = StreamReplies::new(cx.reply);
    for (at, after_id) in after_ids.iter().enumerate() {
        let key = cx.data.key(&args[options.keys_at + at]);
        let Some(stream) = cx.data.peek_value::<BoxedStream>(&key)? else {
            continue;
        };
        if let Some(start) = after_id.next()
            && stream.entries().last_entry_id() >= Some(start)
        {
            let reply = replies.begin(key.bytes);
            write_entries(
                reply,
                stream
                    .entries()
                    .cursor(start, StreamId::MAX, Direction::Forward),
                options.count,
            );
        }
    }
    if replies.end() {
        return Ok(());
    }

    // `$` means the last ID when the command arrived. A blocked command runs again, and would then
    // skip the entries that woke it, so it waits with the resolved IDs.
    let resolved = || {
        let ids: Vec<IdText> = after_ids.iter().map(|id| IdText::of(*id)).collect();
        let word = |(at, word)| match ids.get(usize::wrapping_sub(at, options.id_at(0))) {
            Some(id) if word == b"$" => id.as_bytes(),
            _ => word,
        };
        OwnedArgs::from_slices(&args.iter().enumerate().map(word).collect::<Vec<&[u8]>>())
    };
    let has_dollar = args
        .from_index(options.id_at(0))
        .iter()
        .any(|id| id == b"$");
    block_or_null(cx, args, &options, || has_dollar.then(resolved))
}

/// Replies with null, or blocks the client if it has asked for that.
fn block_or_null(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    options: &XreadOptions,
    rewritten: impl FnOnce() -> Option<OwnedArgs>,
) -> Result<(), Error> {
    let Some(block_ms) = options.block_ms else {
        cx.reply.null_array();
        return Ok(());
    };

    let keys: SmallVec<&[u8], 8> = args
        .from_index(options.keys_at)
        .iter()
        .take(options.streams)
        .collect();
    let request = WaitRequest {
        keys: &keys,
        timeout_ms: Some(block_ms).filter(|block_ms| *block_ms > 0),
        on_timeout: TimeoutReply::NullArray,
        args: rewritten(),
    };
    block_client::block_client(cx, request)
}

/// The read of one stream by a consumer.
struct GroupRead<'a> {
    key: &'a [u8],
    group: &'a [u8],
    consumer: &'a [u8],
    /// Reads the consumer's pending entries after this ID, or new entries of the group if `None`.
    after: Option<StreamId>,
    count: usize,
    no_ack: bool,
    now_ms: u64,
}

#[derive(Clone, Copy, Default)]
struct ReadOutcome {
    /// Something was written, if only an empty list.
    served: bool,
    created: bool,
}

fn xreadgroup(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let options = parse_options(cx, args, true)?;
    let group_at = options
        .group_at
        .ok_or(Error::Fixed("ERR Missing GROUP option for XREADGROUP"))?;
    let group = &args[group_at];
    let consumer = &args[group_at + 1];

    // A read changes its group, so all streams and IDs are checked before the first one is read.
    let mut after_ids: SmallVec<Option<StreamId>, 8> = SmallVec::new();
    for at in 0..options.streams {
        let key = cx.data.key(&args[options.keys_at + at]);
        let stream = cx.data.get_value::<BoxedStream>(&key)?;
        if stream.and_then(|stream| stream.group(group)).is_none() {
            return Err(no_group_to_read(key.bytes, group));
        }
        after_ids.push(match &args[options.id_at(at)] {
            b"$" => return Err(invalid_group_id('$')),
            b"+" => return Err(invalid_group_id('+')),
            b">" => None,
            // As in Redis, the greatest ID means the same as `>`.
            text => Some(parse_id(text)?).filter(|id| *id != StreamId::MAX),
        });
    }

    let mut replies = StreamReplies::new(cx.reply);
    for (at, after_id) in after_ids.into_iter().enumerate() {
        let key = cx.data.key(&args[options.keys_at + at]);
        let request = GroupRead {
            key: key.bytes,
            group,
            consumer,
            after: after_id,
            count: options.count,
            no_ack: options.no_ack,
            now_ms: cx.now_ms,
        };

        let (outcome, _) = edit(&mut cx.data, &key, |stream| {
            read_group(stream, &mut replies, &request)
        })?;
        if outcome.created {
            notify_consumer_created(&mut cx.data, key.bytes);
        }
        cx.data.dirty += u64::from(outcome.served);
    }

    if replies.end() {
        return Ok(());
    }
    block_or_null(cx, args, &options, || None)
}

#[cold]
fn no_group_to_read(key: &[u8], group: &[u8]) -> Error {
    let key = quoted(key);
    let group = quoted(group);
    Error::Custom(format!(
        "NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP option"
    ))
}

/// Reads one stream for a consumer.
///
/// A read without entries does not count as a change, which would wake the clients that are blocked
/// on the stream.
fn read_group(
    stream: &mut Editor<'_, BoxedStream>,
    replies: &mut StreamReplies<'_>,
    request: &GroupRead<'_>,
) -> EditOutcome<ReadOutcome> {
    let edited = stream.edit_group(request.group, |log, group| {
        let (consumer, created) = consumer_or_new(group, request.consumer, request.now_ms)?;
        let served = request.after.is_some() || log.last_entry_id() > Some(group.last_id());
        let delivered = match request.after {
            _ if !served => 0,
            Some(after_id) => write_pending(
                replies.begin(request.key),
                log,
                group,
                consumer,
                after_id,
                request,
            ),
            None => write_new(replies.begin(request.key), log, group, consumer, request),
        };

        Some(
            EditOutcome::changed_if(created || delivered > 0, ReadOutcome { served, created })
                .preserve_watches(),
        )
    });
    edited
        .flatten()
        .unwrap_or(EditOutcome::unchanged(ReadOutcome::default()))
}

/// Delivers new entries of the group and returns their number.
fn write_new(
    reply: &mut Reply,
    log: &StreamEntries,
    group: &mut GroupEditor<'_, '_>,
    consumer: ConsumerId,
    request: &GroupRead<'_>,
) -> usize {
    let start = group.last_id().next().unwrap_or(StreamId::MAX);
    let mut cursor = log.cursor(start, StreamId::MAX, Direction::Forward);
    let mark = reply.deferred_array();
    let mut delivered = 0;

    while (request.count == 0 || delivered < request.count)
        && let Some(id) = cursor.next_id()
    {
        group.record_read(log, id);
        write_entry(reply, id, &mut cursor);
        if !request.no_ack {
            group.assign(
                id,
                Nack {
                    delivery_ms: request.now_ms,
                    deliveries: 1,
                    consumer,
                },
            );
        }
        delivered += 1;
    }
    reply.close_array(mark, delivered);

    if delivered > 0 && !request.no_ack {
        group.set_active(consumer, request.now_ms);
    }
    delivered
}

/// Delivers the consumer's pending entries again and returns their number. Deleted ones have null
/// fields.
fn write_pending(
    reply: &mut Reply,
    log: &StreamEntries,
    group: &mut GroupEditor<'_, '_>,
    consumer: ConsumerId,
    after_id: StreamId,
    request: &GroupRead<'_>,
) -> usize {
    let mark = reply.deferred_array();
    let mut from = after_id.next();
    let mut delivered = 0;

    while (request.count == 0 || delivered < request.count)
        && let Some(id) = from.and_then(|from| group.consumer(consumer)?.pending_from(from).next())
    {
        if write_if_present(reply, log, id) {
            group.redeliver(id, request.now_ms);
        } else {
            reply.array(2);
            write_id(reply, id);
            reply.null_array();
        }
        delivered += 1;
        from = id.next();
    }
    reply.close_array(mark, delivered);
    delivered
}
