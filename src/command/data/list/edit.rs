//! LSET, LINSERT, LREM and LTRIM: commands that change a list at any position.

use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, WRITE};
use crate::core::spec::key_spec::{DELETE, INSERT, RW, UPDATE};
use crate::data::access::{CreateMissing, KEY};
use crate::data::elements::resolve_range;
use crate::data::list::list_row;
use crate::data::parse::{OUT_OF_SYMMETRIC_RANGE, parse_choice, parse_integer};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::EditOutcome;
use larder_store::value::list::{List, ListEnd};

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    list_row("lset", lset)
        .arity(4)
        .flags(WRITE | DENYOOM)
        .keys(&[KEY.flags(RW | UPDATE)])
        .since("1.0.0")
        .complexity("O(N) where N is the distance to the nearer end of the list.")
        .summary("Sets the value of an element by its index.")
        .args(&[Arg::key("key", 0), Arg::integer("index"), Arg::string("element")])
        .reply(Schema::Ok)
        .finish(),
    list_row("linsert", linsert)
        .arity(5)
        .flags(WRITE | DENYOOM)
        .keys(&[KEY.flags(RW | INSERT)])
        .since("2.2.0")
        .complexity("O(N) where N is the number of elements before the pivot.")
        .summary("Inserts an element before or after another one. Returns -1 if that is missing.")
        .args(&[
            Arg::key("key", 0),
            Arg::one_of("where", &[Arg::flag("before", "BEFORE"), Arg::flag("after", "AFTER")]),
            Arg::string("pivot"),
            Arg::string("element"),
        ])
        .reply(Schema::Integer)
        .finish(),
    list_row("lrem", lrem)
        .arity(4)
        .flags(WRITE)
        .keys(&[KEY.flags(RW | DELETE)])
        .since("1.0.0")
        .complexity("O(N) where N is the length of the list.")
        .summary("Removes elements equal to a value. A negative count starts at the tail, and 0 removes all.")
        .args(&[Arg::key("key", 0), Arg::integer("count"), Arg::string("element")])
        .reply(Schema::Integer)
        .finish(),
    list_row("ltrim", ltrim)
        .arity(4)
        .flags(WRITE)
        .keys(&[KEY.flags(RW | DELETE)])
        .since("1.0.0")
        .complexity("O(N) where N is the number of elements removed.")
        .summary("Removes all elements outside of a range.")
        .args(&[Arg::key("key", 0), Arg::integer("start"), Arg::integer("stop")])
        .reply(Schema::Ok)
        .finish(),
];

fn lset(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let set = cx.edit::<List, _>(&key, CreateMissing::No, |list, thresholds| {
        let outcome = match parse_integer(&args[2]) {
            Ok(index) if list.set(index, &args[3], thresholds) => Ok(()),
            Ok(_) => Err(Error::IndexOutOfRange),
            Err(error) => Err(error),
        };
        EditOutcome::changed_if(outcome.is_ok(), outcome)
    })?;
    let (outcome, _) = set.ok_or(Error::NoSuchKey)?;
    outcome?;
    cx.data.dirty += 1;
    cx.data.notify(EventClass::List, "lset", key.bytes);
    cx.reply.ok();
    Ok(())
}

fn linsert(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let sides = [("after", ListEnd::Right), ("before", ListEnd::Left)];
    let side = parse_choice(&args[2], &sides).ok_or(Error::Syntax)?;
    let key = cx.data.key(&args[1]);
    let inserted = cx.edit::<List, _>(&key, CreateMissing::No, |list, thresholds| {
        if list.insert(&args[3], side, &args[4], thresholds) {
            EditOutcome::changed(list.as_ref().len() as i64)
        } else {
            EditOutcome::unchanged(-1)
        }
    })?;
    let length = inserted.map_or(0, |(length, _)| length);
    if length > 0 {
        cx.data.dirty += 1;
        cx.data.notify(EventClass::List, "linsert", key.bytes);
    }
    cx.reply.integer(length);
    Ok(())
}

fn lrem(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let count = parse_integer(&args[2])?;
    if count == i64::MIN {
        return Err(OUT_OF_SYMMETRIC_RANGE);
    }
    let from = if count < 0 {
        ListEnd::Right
    } else {
        ListEnd::Left
    };
    let most = if count == 0 {
        usize::MAX
    } else {
        usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX)
    };
    let key = cx.data.key(&args[1]);
    let removed = cx.edit::<List, _>(&key, CreateMissing::No, |list, thresholds| {
        let removed = list.remove(&args[3], from, most, thresholds);
        EditOutcome::changed_if(removed > 0, removed)
    })?;
    let removed = match removed {
        Some((removed, key_outcome)) if removed > 0 => {
            cx.data.dirty += removed as u64;
            cx.data
                .notify_edit(EventClass::List, "lrem", &key, key_outcome);
            removed
        }
        _ => 0,
    };
    cx.reply.integer(removed as i64);
    Ok(())
}

fn ltrim(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let start = parse_integer(&args[2])?;
    let stop = parse_integer(&args[3])?;
    let key = cx.data.key(&args[1]);
    let trimmed = cx.edit::<List, _>(&key, CreateMissing::No, |list, thresholds| {
        let length = list.as_ref().len();
        let kept = resolve_range(start, stop, length);
        list.trim(kept.start, kept.len(), thresholds);
        // WATCH treats LTRIM as a change even if no element was removed.
        EditOutcome::changed(length - kept.len())
    })?;
    if let Some((removed, key_outcome)) = trimmed {
        cx.data.dirty += removed as u64;
        cx.data
            .notify_edit(EventClass::List, "ltrim", &key, key_outcome);
    }
    cx.reply.ok();
    Ok(())
}
