//! LMOVE and RPOPLPUSH: move an element from one list to another, or within one list.

use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, WRITE};
use crate::core::spec::key_spec::{ACCESS, DELETE, INSERT, KeySpec, RW};
use crate::data::access::CreateMissing;
use crate::data::list::{ENDS, list_row, notify_popped, parse_end, push_event};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::{EditOutcome, KeyOutcome};
use larder_store::key::Key;
use larder_store::value::list::{List, ListEnd};
use smallvec::SmallVec;

/// Longest element that is moved without an allocation.
const ELEMENT_INLINE_BYTES: usize = 64;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    list_row("lmove", lmove)
        .arity(5)
        .flags(WRITE | DENYOOM)
        .keys(KEYS)
        .since("6.2.0")
        .complexity("O(1).")
        .summary("Moves an element from one list to another and returns it.")
        .args(&[
            Arg::key("source", 0),
            Arg::key("destination", 1),
            Arg::one_of("wherefrom", ENDS),
            Arg::one_of("whereto", ENDS),
        ])
        .reply(Schema::BulkOrNull)
        .finish(),
    list_row("rpoplpush", rpoplpush)
        .arity(3)
        .flags(WRITE | DENYOOM)
        .keys(KEYS)
        .since("1.2.0")
        .complexity("O(1).")
        .summary("Moves the last element of a list to the head of another and returns it.")
        .deprecated("6.2.0", "`LMOVE` with the `RIGHT` and `LEFT` arguments")
        .args(&[Arg::key("source", 0), Arg::key("destination", 1)])
        .reply(Schema::BulkOrNull)
        .finish(),
];

/// The keys of the commands here and of their blocking variants.
pub(super) const KEYS: &[KeySpec] = &[
    KeySpec::at(1).flags(RW | ACCESS | DELETE),
    KeySpec::at(2).flags(RW | INSERT),
];

fn lmove(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let from = parse_end(&args[3])?;
    let to = parse_end(&args[4])?;
    if !move_element(cx, args, from, to)? {
        cx.reply.null();
    }
    Ok(())
}

fn rpoplpush(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if !move_element(cx, args, ListEnd::Right, ListEnd::Left)? {
        cx.reply.null();
    }
    Ok(())
}

type ElementBuf = SmallVec<u8, ELEMENT_INLINE_BYTES>;

/// Moves an element from the list `args[1]` to the list `args[2]` and replies with it. Returns
/// false without an element.
pub(super) fn move_element(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    from: ListEnd,
    to: ListEnd,
) -> Result<bool, Error> {
    let source = cx.data.key(&args[1]);
    let destination = cx.data.key(&args[2]);
    let Some(element) = copy_end_element(cx, &source, from)? else {
        return Ok(false);
    };
    let is_same_list = source.bytes == destination.bytes;
    if !is_same_list {
        // The element is added before it is removed, so that a failure cannot lose it.
        cx.edit::<List, _>(&destination, CreateMissing::Yes, |list, thresholds| {
            list.push(to, std::iter::once(element.as_slice()), thresholds);
            EditOutcome::changed(())
        })?;
    }
    let popped = cx.edit::<List, _>(&source, CreateMissing::No, |list, thresholds| {
        list.pop(from, 1, thresholds);
        if is_same_list {
            list.push(to, std::iter::once(element.as_slice()), thresholds);
        }
        EditOutcome::changed(())
    })?;
    let key_outcome = popped.map_or(KeyOutcome::Untouched, |((), key_outcome)| key_outcome);
    cx.data
        .notify(EventClass::List, push_event(to), destination.bytes);
    notify_popped(cx, &source, from, 1, key_outcome);
    cx.reply.bulk(&element);
    Ok(true)
}

/// Returns a copy of the element at one end.
fn copy_end_element(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    end: ListEnd,
) -> Result<Option<ElementBuf>, Error> {
    if cx.data.find_for_update(key).is_none() {
        return Ok(None);
    }
    let Some(list) = cx.data.peek_value::<List>(key)? else {
        return Ok(None);
    };
    let element = match end {
        ListEnd::Left => list.iter().next(),
        ListEnd::Right => list.iter().next_back(),
    };
    Ok(element.map(|element| element.with_bytes(|bytes| ElementBuf::from(bytes))))
}
