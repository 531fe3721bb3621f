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
use crate::data::access::CreateMissing;
use crate::data::elements::write_element;
use larder_base::num::parse_i64;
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

/// Parses LEFT or RIGHT.
///
/// # Errors
/// `ERR syntax error` for any other word.
fn parse_end(text: &[u8]) -> Result<ListEnd, Error> {
    if text.eq_ignore_ascii_case(b"left") {
        Ok(ListEnd::Left)
    } else if text.eq_ignore_ascii_case(b"right") {
        Ok(ListEnd::Right)
    } else {
        Err(Error::Syntax)
    }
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

/// Parses the index of an element.
///
/// # Errors
/// `ERR value is not an integer or out of range`
fn parse_index(text: &[u8]) -> Result<i64, Error> {
    parse_i64(text).ok_or(Error::NotAnInteger)
}

/// Resolves a range in a list of `len` elements to its first index and length.
///
/// Both ends are included. Negative ones count from the tail.
fn resolve_range(start: i64, stop: i64, len: usize) -> (usize, usize) {
    let len = len as i64;
    let from_head = |index: i64| {
        if index < 0 {
            index.saturating_add(len)
        } else {
            index
        }
    };
    let start = from_head(start).max(0);
    let stop = from_head(stop).min(len - 1);
    if start > stop {
        (0, 0)
    } else {
        (start as usize, (stop - start + 1) as usize)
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
    cx.data.notify(EventClass::List, pop_event(end), key.bytes);
    notify_removed(cx, key, key_outcome);
}

/// Records `del` if the key was deleted with its last element.
fn notify_removed(cx: &mut Cx<'_>, key: &Key<'_>, key_outcome: KeyOutcome) {
    if key_outcome == KeyOutcome::Removed {
        cx.data.notify(EventClass::Generic, "del", key.bytes);
    }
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
    match outcome {
        Ok(Some((0, _))) => Ok(true),
        Ok(Some((count, key_outcome))) => {
            notify_popped(cx, key, end, count, key_outcome);
            Ok(true)
        }
        Ok(None) => Ok(false),
        Err(error) => {
            cx.reply.truncate_to(mark);
            Err(error)
        }
    }
}
