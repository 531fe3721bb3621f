//! XDEL and XSETID: remove entries, and change the metadata of a stream.

use crate::core::context::Cx;
use crate::core::options::Options;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, WRITE};
use crate::core::spec::key_spec::{DELETE, RW, UPDATE};
use crate::data::access::{CreateMissing, KEY};
use crate::data::parse::parse_integer;
use crate::data::stream::{BoxedStream, parse_id, stream_row};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::EditOutcome;
use larder_store::value::stream::{StreamEntries, StreamId};

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    stream_row("xdel", xdel)
        .arity(-3)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | DELETE)])
        .since("5.0.0")
        .complexity("O(1) for each entry, independent of the length of the stream.")
        .summary("Removes entries from a stream by their IDs and returns how many existed.")
        .args(&[Arg::key("key", 0), Arg::string("id").multiple()])
        .reply(Schema::Integer)
        .finish(),
    stream_row("xsetid", xsetid)
        .arity(-3)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(RW | UPDATE)])
        .since("5.0.0")
        .complexity("O(1).")
        .summary("Sets the last ID of a stream, and optionally its counters of added and deleted entries.")
        .history(&[("7.0.0", "Added the `ENTRIESADDED` and `MAXDELETEDID` options.")])
        .args(&[
            Arg::key("key", 0),
            Arg::string("last-id"),
            Arg::integer("entries-added").token("ENTRIESADDED").optional().since("7.0.0"),
            Arg::string("max-deleted-id").token("MAXDELETEDID").optional().since("7.0.0"),
        ])
        .reply(Schema::Ok)
        .finish(),
];

fn xdel(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let edited = cx.edit::<BoxedStream, _>(&key, CreateMissing::No, |stream, _| {
        // All IDs are checked before the first entry is removed.
        if let Some(error) = args.from_index(2).iter().find_map(|id| parse_id(id).err()) {
            return EditOutcome::unchanged(Err(error));
        }
        let ids = args.from_index(2).iter().filter_map(|id| parse_id(id).ok());
        let removed = ids.filter(|id| stream.delete(*id)).count();
        EditOutcome::changed_if(removed > 0, Ok(removed))
    })?;
    let removed = edited.map_or(Ok(0), |(removed, _)| removed)?;
    if removed > 0 {
        cx.data.dirty += removed as u64;
        cx.data.notify(EventClass::Stream, "xdel", key.bytes);
    }
    cx.reply.integer(removed as i64);
    Ok(())
}

/// The metadata that XSETID sets.
struct XsetidRequest {
    last_id: StreamId,
    entries_added: Option<u64>,
    max_deleted_id: Option<StreamId>,
}

fn parse_xsetid(args: Args<'_>) -> Result<XsetidRequest, Error> {
    let mut request = XsetidRequest {
        last_id: parse_id(&args[2])?,
        entries_added: None,
        max_deleted_id: None,
    };
    let mut options = Options::new(args.from_index(3));
    while let Some(name) = options.next_name() {
        match name.as_bytes() {
            b"entriesadded" => {
                let number = u64::try_from(parse_integer(options.value()?)?);
                request.entries_added =
                    Some(number.map_err(|_| Error::Fixed("ERR entries_added must be positive"))?);
            }
            b"maxdeletedid" => {
                let id = parse_id(options.value()?)?;
                if request.last_id < id {
                    return Err(Error::Fixed(
                        "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                    ));
                }
                request.max_deleted_id = Some(id).filter(|id| *id != StreamId::MIN);
            }
            _ => return Err(Error::Syntax),
        }
    }
    Ok(request)
}

/// Rejects metadata that contradicts the entries.
fn check_xsetid(log: &StreamEntries, request: &XsetidRequest) -> Result<(), Error> {
    if request.last_id < log.meta().max_deleted_id {
        return Err(Error::Fixed(
            "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
        ));
    }
    if log
        .last_entry_id()
        .is_some_and(|last| request.last_id < last)
    {
        return Err(Error::Fixed(
            "ERR The ID specified in XSETID is smaller than the target stream top item",
        ));
    }
    if request
        .entries_added
        .is_some_and(|added| added < log.length())
    {
        return Err(Error::Fixed(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    Ok(())
}

fn xsetid(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let request = parse_xsetid(args)?;
    let key = cx.data.key(&args[1]);
    let edited = cx.edit::<BoxedStream, _>(&key, CreateMissing::No, |stream, _| {
        let outcome = check_xsetid(stream.entries(), &request);
        if outcome.is_ok() {
            stream.set_meta(
                request.last_id,
                request.entries_added,
                request.max_deleted_id,
            );
        }
        EditOutcome::changed_if(outcome.is_ok(), outcome).preserve_watches()
    })?;
    let (outcome, _) = edited.ok_or(Error::NoSuchKey)?;
    outcome?;
    cx.data.dirty += 1;
    cx.data.notify(EventClass::Stream, "xsetid", key.bytes);
    cx.reply.ok();
    Ok(())
}
