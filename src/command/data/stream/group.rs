//! XGROUP: creates, changes and removes consumer groups and consumers.

use crate::admin::introspect::help_row;
use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, Flags, WRITE};
use crate::core::spec::key_spec::{DELETE, INSERT, KeySpec, RW, UPDATE};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder, category};
use crate::data::access::CreateMissing;
use crate::data::parse::parse_integer;
use crate::data::stream::{BoxedStream, no_group, notify_consumer_created, parse_any_id, parse_id};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::EditOutcome;
use larder_store::value::edit::{Editor, GroupEditor};
use larder_store::value::stream::StreamMeta;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::container("xgroup", SUBCOMMANDS)
    .group(CommandGroup::Stream)
    .since("5.0.0")
    .summary("Manages the consumer groups of a stream.")
    .finish()];

const SUBCOMMANDS: &[Spec] = &[
    row("create", create, -5, WRITE | DENYOOM)
        .keys(&[KEY.flags(RW | INSERT)])
        .since("5.0.0")
        .complexity("O(1).")
        .summary("Creates a consumer group.")
        .history(&[("7.0.0", "Added the `ENTRIESREAD` option.")])
        .args(&[
            Arg::key("key", 0),
            GROUP,
            ID,
            Arg::flag("mkstream", "MKSTREAM").optional(),
            Arg::integer("entries-read").token("ENTRIESREAD").optional(),
        ])
        .reply(Schema::Ok)
        .finish(),
    row("setid", setid, -5, WRITE)
        .keys(&[KEY.flags(RW | UPDATE)])
        .since("5.0.0")
        .complexity("O(1).")
        .summary("Sets the last delivered ID of a consumer group.")
        .history(&[("7.0.0", "Added the `ENTRIESREAD` option.")])
        .args(&[Arg::key("key", 0), GROUP, ID, Arg::integer("entries-read").token("ENTRIESREAD").optional()])
        .reply(Schema::Ok)
        .finish(),
    row("destroy", destroy, 4, WRITE)
        .keys(&[KEY.flags(RW | DELETE)])
        .since("5.0.0")
        .complexity("O(N) where N is the number of pending entries in the group.")
        .summary("Removes a consumer group. Returns 1 if it existed, else 0.")
        .args(&[Arg::key("key", 0), GROUP])
        .reply(Schema::Integer)
        .finish(),
    row("createconsumer", createconsumer, 5, WRITE | DENYOOM)
        .keys(&[KEY.flags(RW | INSERT)])
        .since("6.2.0")
        .complexity("O(1).")
        .summary("Creates a consumer in a consumer group. Returns 1, or 0 if it exists.")
        .args(CONSUMER_ARGS)
        .reply(Schema::Integer)
        .finish(),
    row("delconsumer", delconsumer, 5, WRITE)
        .keys(&[KEY.flags(RW | DELETE)])
        .since("5.0.0")
        .complexity("O(N) where N is the number of pending entries of the consumer.")
        .summary("Removes a consumer from a consumer group and returns the number of its pending entries.")
        .args(CONSUMER_ARGS)
        .reply(Schema::Integer)
        .finish(),
    help_row("5.0.0", CommandGroup::Stream, category::STREAM),
];

const KEY: KeySpec = KeySpec::at(2);
const GROUP: Arg = Arg::string("group");
const ID: Arg = Arg::one_of(
    "id-selector",
    &[Arg::string("id"), Arg::flag("new-id", "$")],
);
const CONSUMER_ARGS: &[Arg] = &[Arg::key("key", 0), GROUP, Arg::string("consumer")];

/// Maximum number of arguments of CREATE, with MKSTREAM and ENTRIESREAD once each.
const CREATE_ARGS_MAX: usize = 8;

const fn row(name: &'static str, handler: Handler, arity: i32, flags: Flags) -> SpecBuilder {
    Spec::new(name, handler)
        .arity(arity)
        .flags(flags)
        .group(CommandGroup::Stream)
}

struct XgroupOptions {
    create: CreateMissing,
    entries_read: Option<u64>,
}

impl XgroupOptions {
    /// The number after ENTRIESREAD. A group cannot have read more entries than were ever added.
    fn entries_read_of(&self, meta: &StreamMeta) -> Option<u64> {
        self.entries_read
            .map(|entries_read| entries_read.min(meta.entries_added))
    }
}

fn parse_options(args: Args<'_>, creates: bool) -> Result<XgroupOptions, Error> {
    let mut options = XgroupOptions {
        create: CreateMissing::No,
        entries_read: None,
    };
    let mut words = args.from_index(5).iter();
    while let Some(word) = words.next() {
        if creates && word.eq_ignore_ascii_case(b"mkstream") {
            options.create = CreateMissing::Yes;
            continue;
        }
        if !word.eq_ignore_ascii_case(b"entriesread") {
            return Err(usage_error(args));
        }
        let number = parse_integer(words.next().ok_or_else(|| usage_error(args))?)?;
        if number < -1 {
            return Err(Error::Fixed(
                "ERR value for ENTRIESREAD must be positive or -1",
            ));
        }
        // -1 means that the number is unknown.
        options.entries_read = u64::try_from(number).ok();
    }
    Ok(options)
}

fn usage_error(args: Args<'_>) -> Error {
    Error::bad_subcommand("xgroup", &args[1])
}

/// Edits the stream. A missing key is an error unless `create` allows to create it.
fn edit<R>(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    create: CreateMissing,
    edit: impl FnOnce(&mut Editor<'_, BoxedStream>) -> EditOutcome<Result<R, Error>>,
) -> Result<R, Error> {
    let key = cx.data.key(&args[2]);
    let edited =
        cx.edit::<BoxedStream, _>(&key, create, |stream, _| edit(stream).preserve_watches())?;
    let (outcome, _) = edited.ok_or(Error::Fixed(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
         option to create an empty stream automatically.",
    ))?;
    outcome
}

/// Edits an existing group of an existing stream.
fn edit_group<R>(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    edit_it: impl FnOnce(&mut GroupEditor<'_, '_>, &StreamMeta) -> EditOutcome<Result<R, Error>>,
) -> Result<R, Error> {
    let key = &args[2];
    let group = &args[3];
    edit(cx, args, CreateMissing::No, |stream| {
        stream
            .edit_group(group, |log, group| edit_it(group, log.meta()))
            .unwrap_or_else(|| EditOutcome::unchanged(Err(no_group(group, key))))
    })
}

/// Counts a change and records its keyspace event.
fn record_change(cx: &mut Cx<'_>, args: Args<'_>, event: &'static str) {
    cx.data.dirty += 1;
    cx.data.notify(EventClass::Stream, event, &args[2]);
}

fn create(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let options = parse_options(args, true)?;
    edit(cx, args, options.create, |stream| {
        if args.len() > CREATE_ARGS_MAX {
            return EditOutcome::unchanged(Err(usage_error(args)));
        }
        let meta = stream.entries().meta();
        let last_id = match &args[4] {
            b"$" => Ok(meta.last_id),
            text => parse_id(text),
        };
        let last_id = match last_id {
            Ok(last_id) => last_id,
            Err(error) => return EditOutcome::unchanged(Err(error)),
        };
        let entries_read = options.entries_read_of(meta);
        if stream.add_group(&args[3], last_id, entries_read) {
            EditOutcome::changed(Ok(()))
        } else {
            EditOutcome::unchanged(Err(Error::Fixed(
                "BUSYGROUP Consumer Group name already exists",
            )))
        }
    })?;
    record_change(cx, args, "xgroup-create");
    cx.reply.ok();
    Ok(())
}

fn setid(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let options = parse_options(args, false)?;
    edit_group(cx, args, |group, meta| {
        if args.len() != 5 && args.len() != 7 {
            return EditOutcome::unchanged(Err(usage_error(args)));
        }
        let last_id = match &args[4] {
            b"$" => Ok(meta.last_id),
            text => parse_any_id(text, 0),
        };
        let outcome =
            last_id.map(|last_id| group.set_last_id(last_id, options.entries_read_of(meta)));
        EditOutcome::changed_if(outcome.is_ok(), outcome)
    })?;
    record_change(cx, args, "xgroup-setid");
    cx.reply.ok();
    Ok(())
}

fn destroy(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let removed = edit(cx, args, CreateMissing::No, |stream| {
        let removed = stream.remove_group(&args[3]);
        EditOutcome::changed_if(removed, Ok(removed))
    })?;
    if removed {
        record_change(cx, args, "xgroup-destroy");
    }
    cx.reply.integer(i64::from(removed));
    Ok(())
}

fn createconsumer(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let now_ms = cx.now_ms;
    let created = edit_group(cx, args, |group, _| {
        let created = group.create_consumer(&args[4], now_ms).is_some();
        EditOutcome::changed_if(created, Ok(created))
    })?;
    if created {
        notify_consumer_created(&mut cx.data, &args[2]);
    }
    cx.reply.integer(i64::from(created));
    Ok(())
}

fn delconsumer(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let pending = edit_group(cx, args, |group, _| {
        let pending = group.remove_consumer(&args[4]);
        EditOutcome::changed_if(pending.is_some(), Ok(pending))
    })?;
    if pending.is_some() {
        record_change(cx, args, "xgroup-delconsumer");
    }
    cx.reply.integer(pending.unwrap_or(0) as i64);
    Ok(())
}
