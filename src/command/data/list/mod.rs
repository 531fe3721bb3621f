//! Lists: commands on the elements of a list.
//!
//! - [`push`]: LPUSH, RPUSH, LPUSHX, RPUSHX
//! - [`pop`]: LPOP, RPOP, LMPOP
//! - [`lmove`]: LMOVE, RPOPLPUSH
//! - [`blocking`]: BLPOP, BRPOP, BLMPOP, BLMOVE, BRPOPLPUSH
//! - [`read`]: LLEN, LRANGE, LINDEX, LPOS
//! - [`edit`]: LSET, LINSERT, LREM, LTRIM
//!
//! A list that loses its last element is deleted. Elements are written from the value straight into
//! the reply. Only those that move to another key are copied.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::access::CreateMissing;
use crate::data::elements::write_element;
use crate::data::parse::parse_choice;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_store::db::collections::{EditOutcome, KeyOutcome};
use larder_store::key::Key;
use larder_store::value::list::{List, ListEnd, ListRef};

pub(crate) mod blocking;
pub(crate) mod edit;
pub(crate) mod lmove;
pub(crate) mod pop;
pub(crate) mod push;
pub(crate) mod read;

/// The ends of a list, as arguments.
const ENDS: &[Arg] = &[Arg::flag("left", "LEFT"), Arg::flag("right", "RIGHT")];
/// The same, for parsing.
const END_NAMES: &[(&str, ListEnd)] = &[("left", ListEnd::Left), ("right", ListEnd::Right)];

/// Starts the row of a command on lists.
const fn list_row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler).group(CommandGroup::List)
}

/// Parses LEFT or RIGHT.
///
/// # Errors
/// `ERR syntax error` for any other word.
fn parse_end(text: &[u8]) -> Result<ListEnd, Error> {
    parse_choice(text, END_NAMES).ok_or(Error::Syntax)
}

/// Returns the keyspace event of a pop.
const fn pop_event(end: ListEnd) -> &'static str {
    match end {
        ListEnd::Left => "lpop",
        ListEnd::Right => "rpop",
    }
}

/// Returns the keyspace event of a push.
const fn push_event(end: ListEnd) -> &'static str {
    match end {
        ListEnd::Left => "lpush",
        ListEnd::Right => "rpush",
    }
}

/// Writes up to `count` elements from one end, in the order in which a pop returns them.
fn write_from(reply: &mut Reply, list: ListRef<'_>, end: ListEnd, count: usize) {
    match end {
        ListEnd::Left => {
            for element in list.iter().take(count) {
                write_element(reply, element);
            }
        }
        ListEnd::Right => {
            for element in list.iter().rev().take(count) {
                write_element(reply, element);
            }
        }
    }
}

/// Records a pop, and `del` if the list is empty now.
fn notify_popped(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    end: ListEnd,
    count: usize,
    key_outcome: KeyOutcome,
) {
    cx.data.dirty += count as u64;
    cx.data
        .notify_edit(EventClass::List, pop_event(end), key, key_outcome);
}

/// Pops up to `count` elements from one end into the reply. Returns false without the key.
///
/// `write` writes what precedes the elements, given their number. Nothing is popped if the reply
/// does not fit.
///
/// # Errors
/// `WRONGTYPE`, or `OOM` if the remaining list cannot be stored. An error writes nothing.
fn pop_elements(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    end: ListEnd,
    count: usize,
    write: impl FnOnce(&mut Reply, usize),
) -> Result<bool, Error> {
    let mark = cx.begin_removal();
    let thresholds = cx.thresholds();
    let reply = &mut *cx.reply;
    let outcome = cx.data.edit::<List, _>(key, CreateMissing::No, |list| {
        let count = count.min(list.as_ref().len());
        write(reply, count);
        write_from(reply, list.as_ref(), end, count);
        if !reply.enforce_limit(mark) || count == 0 {
            return EditOutcome::unchanged(0);
        }

        if count == 1 {
            list.take(end, &thresholds, |_| {});
        } else {
            list.pop(end, count, &thresholds);
        }
        EditOutcome::changed(count)
    });
    let Some((count, key_outcome)) = outcome.inspect_err(|_| cx.reply.truncate_to(mark))? else {
        return Ok(false);
    };
    if count > 0 {
        notify_popped(cx, key, end, count, key_outcome);
    }
    Ok(true)
}
