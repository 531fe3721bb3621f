//! GET, STRLEN, GETRANGE and SUBSTR: read-only commands.
//!
//! They change only access data and counters, and allocate nothing, except for the fill lease of a
//! miss under GUARD.

use crate::cache::guard::{self, GuardedRead};
use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, READONLY};
use crate::core::spec::key_spec::{ACCESS, RO};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::access::KEY;
use crate::data::string::{get_string, read_and_write, string_bytes, string_length, string_row};
use larder_base::num::parse_i64;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    string_row("get", get)
        .arity(2)
        .flags(READONLY | FAST)
        .keys(&[KEY.flags(RO | ACCESS)])
        .shares_locks()
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Returns the value of a key, or null without the key.")
        .args(&[Arg::key("key", 0)])
        .reply(Schema::BulkOrNull)
        .finish(),
    string_row("strlen", strlen)
        .arity(2)
        .flags(READONLY | FAST)
        .keys(&[KEY.flags(RO)])
        .shares_locks()
        .since("2.2.0")
        .complexity("O(1).")
        .summary("Returns the length of a string in bytes, or 0 without the key.")
        .args(&[Arg::key("key", 0)])
        .reply(Schema::Integer)
        .finish(),
    range_row("getrange", getrange)
        .since("2.4.0")
        .summary(
            "Returns a part of a string. Both ends are included, and negative offsets count from the end.",
        )
        .finish(),
    range_row("substr", getrange)
        .since("1.0.0")
        .summary("Returns a part of a string. Former name of GETRANGE.")
        .deprecated("2.0.0", "`GETRANGE`")
        .finish(),
];

const RANGE: &[Arg] = &[
    Arg::key("key", 0),
    Arg::integer("start"),
    Arg::integer("end"),
];

/// Starts the row of GETRANGE or SUBSTR.
const fn range_row(name: &'static str, handler: Handler) -> SpecBuilder {
    string_row(name, handler)
        .arity(4)
        .flags(READONLY)
        .keys(const { &[KEY.flags(RO | ACCESS)] })
        .complexity("O(N) where N is the number of bytes returned.")
        .args(RANGE)
        .reply(Schema::Bulk)
}

fn get(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    if guard::concerns_hits(cx) {
        return guard::get(cx, &key);
    }
    match read_and_write(cx, &key) {
        Some(true) => {}
        Some(false) => return Err(Error::WrongType),
        None => {
            let waits = cx.data.rules.is_some()
                && matches!(guard::read_after_miss(cx, &key)?, GuardedRead::Waiting);
            if !waits {
                cx.reply.null();
            }
        }
    }
    Ok(())
}

fn strlen(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let length =
        get_string(cx, &key)?.map_or(0, |found| string_length(cx.data.read_db(&key), Some(found)));
    cx.reply.integer(length as i64);
    Ok(())
}

fn getrange(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let start = parse_i64(&args[2]).ok_or(Error::NotAnInteger)?;
    let end = parse_i64(&args[3]).ok_or(Error::NotAnInteger)?;
    let key = cx.data.key(&args[1]);
    let Some(found) = get_string(cx, &key)? else {
        cx.reply.bulk(b"");
        return Ok(());
    };
    let db = cx.data.read_db(&key);
    // A shared range would keep the whole value alive, without being counted for it.
    let value = string_bytes(db, Some(found));
    cx.reply.bulk(&value[range(start, end, value.len())]);
    Ok(())
}

/// Resolves a range of bytes in a string of `length` bytes. As in Redis, an end before the first
/// byte counts as the first.
fn range(start: i64, end: i64, length: usize) -> std::ops::Range<usize> {
    if length == 0 || (start < 0 && end < 0 && start > end) {
        return 0..0;
    }
    let length = length as i64;
    let absolute = |position: i64| {
        if position < 0 {
            (length + position).max(0)
        } else {
            position
        }
    };
    let start = absolute(start);
    let end = absolute(end).min(length - 1);
    if start > end {
        0..0
    } else {
        start as usize..end as usize + 1
    }
}

#[cfg(test)]
mod tests {
    use super::range;

    #[test]
    fn ranges_are_cut_as_redis_cuts_them() {
        let cases: &[(i64, i64, &str)] = &[
            (0, -1, "hello"),
            (0, 0, "h"),
            (1, 3, "ell"),
            (-3, -1, "llo"),
            (-3, -2, "ll"),
            (-1, -3, ""),
            (3, 1, ""),
            (5, 9, ""),
            (0, 100, "hello"),
            (-100, 1, "he"),
            (-100, -100, "h"),
            (0, -100, "h"),
            (-100, -101, ""),
            (i64::MIN, i64::MAX, "hello"),
            (i64::MAX, i64::MIN, ""),
        ];
        for &(start, end, expected) in cases {
            assert_eq!(&"hello"[range(start, end, 5)], expected, "{start} {end}");
            assert_eq!(range(start, end, 0), 0..0);
        }
    }
}
