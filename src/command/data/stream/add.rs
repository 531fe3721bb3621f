//! XADD and XTRIM, which share the options for trimming.

use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, WRITE};
use crate::core::spec::key_spec::{DELETE, RW, UPDATE};
use crate::data::access::{CreateMissing, KEY};
use crate::data::parse::parse_integer;
use crate::data::stream::{BoxedStream, INVALID_ID, pairs, parse_id, stream_row, write_id};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::EditOutcome;
use larder_store::value::stream::{NewId, StreamAddError, StreamId, Trim, TrimStrategy};

/// Maximum number of nodes that approximate trimming removes without LIMIT.
const TRIMMED_NODES_MAX: u64 = 100;
/// Maximum number of entries that approximate trimming removes without LIMIT if nodes have no limit
/// of entries.
const TRIMMED_DEFAULT: u64 = 10_000;
/// Upper bound of the number of entries that approximate trimming removes without LIMIT.
const TRIMMED_MAX: u64 = 1_000_000;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    stream_row("xadd", xadd)
        .arity(-5)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY
            .flags(RW | UPDATE)
            .notes("With a trimming option it updates the stream, otherwise it only inserts.")])
        .tips(&["nondeterministic_output"])
        .since("5.0.0")
        .complexity("O(1) to add the entry, and O(N) to trim N entries.")
        .summary("Appends an entry to a stream and returns its ID. Creates the key if necessary.")
        .history(&[
            (
                "6.2.0",
                "Added the `NOMKSTREAM`, `MINID` and `LIMIT` options.",
            ),
            ("7.0.0", "Added support for IDs of the form `<ms>-*`."),
        ])
        .args(&[
            Arg::key("key", 0),
            Arg::flag("nomkstream", "NOMKSTREAM")
                .optional()
                .since("6.2.0"),
            Arg::block("trim", TRIM).optional(),
            Arg::one_of(
                "id-selector",
                &[Arg::flag("auto-id", "*"), Arg::string("id")],
            ),
            Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
        ])
        .reply(Schema::BulkOrNull)
        .finish(),
    stream_row("xtrim", xtrim)
        .arity(-4)
        .flags(WRITE)
        .keys(&[KEY.flags(RW | DELETE)])
        .tips(&["nondeterministic_output"])
        .since("5.0.0")
        .complexity(
            "O(N) where N is the number of entries removed. Whole nodes are removed at once.",
        )
        .summary("Removes the oldest entries of a stream and returns their number.")
        .history(&[("6.2.0", "Added the `MINID` and `LIMIT` options.")])
        .args(&[Arg::key("key", 0), Arg::block("trim", TRIM)])
        .reply(Schema::Integer)
        .finish(),
];

const TRIM: &[Arg] = &[
    Arg::one_of(
        "strategy",
        &[
            Arg::flag("maxlen", "MAXLEN"),
            Arg::flag("minid", "MINID").since("6.2.0"),
        ],
    ),
    Arg::one_of(
        "operator",
        &[Arg::flag("equal", "="), Arg::flag("approximately", "~")],
    )
    .optional(),
    Arg::string("threshold"),
    Arg::integer("count")
        .token("LIMIT")
        .optional()
        .since("6.2.0"),
];

struct XaddOptions {
    /// Index of the ID, or the end of the request without one.
    id_at: usize,
    id: NewId,
    create: CreateMissing,
    trim: Option<Trim>,
}

/// Parses the options from the third argument on. For XADD, they end at the ID.
fn parse_options(cx: &mut Cx<'_>, args: Args<'_>, adds: bool) -> Result<XaddOptions, Error> {
    let mut id = NewId::Auto { now_ms: cx.now_ms };
    let mut create = CreateMissing::Yes;
    let mut keep: Option<(TrimStrategy, bool)> = None;
    let mut limit: Option<u64> = None;
    let mut at = 2;

    while at < args.len() {
        let word = &args[at];
        let more = args.len() - 1 - at;
        if adds && word == b"*" {
            break;
        } else if word.eq_ignore_ascii_case(b"maxlen") && more > 0 {
            keep = Some(parse_threshold(args, &mut at, keep, |text| {
                let length = u64::try_from(parse_integer(text)?);
                Ok(TrimStrategy::MaxLen(length.map_err(|_| {
                    Error::err("The MAXLEN argument must be >= 0.")
                })?))
            })?);
        } else if word.eq_ignore_ascii_case(b"minid") && more > 0 {
            keep = Some(parse_threshold(args, &mut at, keep, |text| {
                Ok(TrimStrategy::MinId(parse_id(text)?))
            })?);
        } else if word.eq_ignore_ascii_case(b"limit") && more > 0 {
            let number = u64::try_from(parse_integer(&args[at + 1])?);
            limit = Some(number.map_err(|_| Error::err("The LIMIT argument must be >= 0."))?);
            at += 1;
        } else if adds && word.eq_ignore_ascii_case(b"nomkstream") {
            create = CreateMissing::No;
        } else if adds {
            id = parse_new_id(word)?;
            break;
        } else {
            return Err(Error::Syntax);
        }
        at += 1;
    }

    let trim = trim(cx, keep, limit, adds)?;
    Ok(XaddOptions {
        id_at: at,
        id,
        create,
        trim,
    })
}

/// Parses the operator and threshold after MAXLEN or MINID at index `at`, and moves `at` to the
/// threshold.
fn parse_threshold(
    args: Args<'_>,
    at: &mut usize,
    present: Option<(TrimStrategy, bool)>,
    read: impl FnOnce(&[u8]) -> Result<TrimStrategy, Error>,
) -> Result<(TrimStrategy, bool), Error> {
    if present.is_some() {
        return Err(Error::Fixed(
            "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
        ));
    }
    let operator = args.get(*at + 1).filter(|_| *at + 2 < args.len());
    let approximate = operator == Some(b"~");
    *at += if approximate || operator == Some(b"=") {
        2
    } else {
        1
    };
    Ok((read(&args[*at])?, approximate))
}

fn parse_new_id(text: &[u8]) -> Result<NewId, Error> {
    match StreamId::parse(text, 0) {
        Some(id) => Ok(NewId::Explicit(id)),
        None => StreamId::parse_open(text)
            .map(NewId::AutoSequence)
            .ok_or(INVALID_ID),
    }
}

/// Returns what to trim, with the limit that applies.
fn trim(
    cx: &mut Cx<'_>,
    keep: Option<(TrimStrategy, bool)>,
    limit: Option<u64>,
    adds: bool,
) -> Result<Option<Trim>, Error> {
    let Some((keep, approximate)) = keep else {
        return match limit {
            Some(1..) => Err(Error::Fixed(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            )),
            _ if !adds => Err(Error::Fixed(
                "ERR syntax error, XTRIM must be called with a trimming strategy",
            )),
            Some(_) => Err(NEEDS_APPROXIMATE),
            None => Ok(None),
        };
    };

    let limit = match limit {
        Some(_) if !approximate => return Err(NEEDS_APPROXIMATE),
        Some(0) => None,
        Some(limit) => Some(limit),
        None if approximate => Some(default_limit(
            cx.thresholds().stream_node_max_entries as u64,
        )),
        None => None,
    };
    Ok(Some(Trim {
        strategy: keep,
        approximate,
        limit,
    }))
}

const NEEDS_APPROXIMATE: Error =
    Error::Fixed("ERR syntax error, LIMIT cannot be used without the special ~ option");

fn default_limit(node_entries: u64) -> u64 {
    match node_entries.saturating_mul(TRIMMED_NODES_MAX) {
        0 => TRIMMED_DEFAULT,
        limit => limit.min(TRIMMED_MAX),
    }
}

fn xadd(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let options = parse_options(cx, args, true)?;
    let fields_at = options.id_at + 1;
    let value_count = args.len().saturating_sub(fields_at);
    if value_count < 2 || value_count % 2 == 1 {
        return Err(Error::wrong_arity("xadd"));
    }
    if options.id == NewId::Explicit(StreamId::MIN) {
        return Err(Error::Fixed(
            "ERR The ID specified in XADD must be greater than 0-0",
        ));
    }

    let key = cx.data.key(&args[1]);
    let edited =
        cx.edit::<BoxedStream, _>(&key, options.create, |stream, thresholds| {
            match stream.add(options.id, pairs(args, fields_at), thresholds) {
                Ok(id) => {
                    EditOutcome::changed(Ok((id, options.trim.map_or(0, |trim| stream.trim(trim)))))
                }
                Err(error) => EditOutcome::unchanged(Err(error)),
            }
        })?;
    let Some((outcome, _)) = edited else {
        cx.reply.null();
        return Ok(());
    };

    let (id, trimmed) = outcome.map_err(add_error)?;
    write_id(cx.reply, id);
    cx.data.dirty += 1;
    cx.data.notify(EventClass::Stream, "xadd", key.bytes);
    if trimmed > 0 {
        cx.data.notify(EventClass::Stream, "xtrim", key.bytes);
    }
    Ok(())
}

fn add_error(error: StreamAddError) -> Error {
    Error::Fixed(match error {
        StreamAddError::Exhausted => {
            "ERR The stream has exhausted the last possible ID, unable to add more items"
        }
        StreamAddError::NotGreater => {
            "ERR The ID specified in XADD is equal or smaller than the target stream top item"
        }
        StreamAddError::TooLarge => "ERR Elements are too large to be stored",
    })
}

fn xtrim(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    // Without a strategy, parsing has already failed.
    let trim = parse_options(cx, args, false)?.trim.ok_or(Error::Syntax)?;
    let key = cx.data.key(&args[1]);
    let edited = cx.edit::<BoxedStream, _>(&key, CreateMissing::No, |stream, _| {
        let removed = stream.trim(trim);
        EditOutcome::changed_if(removed > 0, removed)
    })?;
    let removed = edited.map_or(0, |(removed, _)| removed);
    if removed > 0 {
        cx.data.dirty += removed;
        cx.data.notify(EventClass::Stream, "xtrim", key.bytes);
    }
    cx.reply.integer(removed as i64);
    Ok(())
}
