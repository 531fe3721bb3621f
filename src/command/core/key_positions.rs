//! Finds the keys of a request through its spec, for routing, locking, ACLs and COMMAND GETKEYS.
//!
//! This module neither allocates nor reads values. Positions are indexes into the arguments, with
//! the command's name at 0. [`MalformedKeys`] means that the command will fail with a syntax error,
//! so routing ignores its keys.

use crate::core::spec::Spec;
use crate::core::spec::key_spec::{BeginSearch, FindKeys, KeyFlags, KeySpec, NOT_KEY};
use larder_base::num::parse_i64;
use larder_resp::args::Args;

/// The arguments do not match the key specs. Ignore the keys visited before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedKeys;

/// Visits position and flags of each key, in the order of the key specs.
///
/// # Errors
/// [`MalformedKeys`] if a keyword is missing, or a number of keys is invalid or too large.
pub fn for_each_key(
    spec: &Spec,
    args: Args<'_>,
    mut visit: impl FnMut(usize, KeyFlags),
) -> Result<(), MalformedKeys> {
    for_each_routing_arg(spec, args, |at, flags| {
        if flags & NOT_KEY == 0 {
            visit(at, flags);
        }
    })
}

/// As [`for_each_key`], but also visits arguments that only choose the slot: shard channels.
///
/// # Errors
/// As for [`for_each_key`].
pub(crate) fn for_each_routing_arg(
    spec: &Spec,
    args: Args<'_>,
    mut key: impl FnMut(usize, KeyFlags),
) -> Result<(), MalformedKeys> {
    if let Some(finder) = spec.key_finder {
        return if finder(args, &mut key) {
            Ok(())
        } else {
            Err(MalformedKeys)
        };
    }
    for rule in spec.key_specs {
        let span = key_range(rule, args).ok_or(MalformedKeys)?;
        for at in (span.first..=span.last).step_by(span.step) {
            key(at, rule.flags);
        }
    }
    Ok(())
}

/// Returns the position of the first argument that chooses the slot. A constant for most commands.
pub fn first_routing_arg(spec: &Spec, args: Args<'_>) -> Option<usize> {
    if spec.single_key != 0 {
        return (spec.single_key < args.len()).then_some(spec.single_key);
    }
    let mut first = None;
    let found = for_each_routing_arg(spec, args, |at, _| {
        first.get_or_insert(at);
    });
    found.ok().and(first)
}

/// Positions of the keys of one spec; `first <= last < args.len()`.
struct KeyRange {
    first: usize,
    last: usize,
    step: usize,
}

fn key_range(rule: &KeySpec, args: Args<'_>) -> Option<KeyRange> {
    let begin = search_start(rule.begin_search, args)?;
    let count = i64::try_from(args.len()).ok()?;

    let (first, last, step) = match rule.find_keys {
        FindKeys::Range {
            last_key,
            step,
            limit,
        } => {
            let last = if last_key >= 0 {
                begin + i64::from(last_key)
            } else if limit <= 1 {
                count + i64::from(last_key)
            } else {
                begin + (count - begin) / i64::from(limit) - 1
            };
            (begin, last, step)
        }
        FindKeys::KeyNum {
            key_num_index,
            first_key,
            step,
        } => {
            let at = usize::try_from(begin + i64::from(key_num_index)).ok()?;
            let keys = parse_i64(args.get(at)?)?;
            // The client gives this number. The check also keeps the multiplication below from
            // overflowing.
            if !(1..=count).contains(&keys) {
                return None;
            }
            let first = begin + i64::from(first_key);
            (first, first + (keys - 1) * i64::from(step), step)
        }
        FindKeys::Unknown => return None,
    };

    (0 < first && first <= last && last < count).then_some(KeyRange {
        first: usize::try_from(first).ok()?,
        last: usize::try_from(last).ok()?,
        step: usize::try_from(step).ok().filter(|&step| step > 0)?,
    })
}

/// Returns the position at which a search begins. It may be behind the last argument.
fn search_start(search: BeginSearch, args: Args<'_>) -> Option<i64> {
    let (word, start_from) = match search {
        BeginSearch::Index(index) => return Some(i64::from(index)),
        BeginSearch::Keyword { word, start_from } => (word, start_from),
        BeginSearch::Unknown => return None,
    };
    let is_word = |&at: &usize| args[at].eq_ignore_ascii_case(word.as_bytes());
    let distance = start_from.unsigned_abs() as usize;
    let found = if start_from >= 0 {
        (distance..args.len()).find(is_word)
    } else {
        (1..=args.len().saturating_sub(distance))
            .rev()
            .find(is_word)
    };
    i64::try_from(found? + 1).ok()
}
