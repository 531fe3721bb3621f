//! HTTL, HPTTL, HEXPIRETIME and HPEXPIRETIME: when hash fields expire.
//!
//! The reply is -2 for a missing field, and -1 for one that does not expire.

use crate::core::context::Cx;
use crate::core::spec::flags::{FAST, READONLY};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::hash::{KEY_AND_FIELDS, READ_KEY, hash_row, parse_fields};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::PlainHash;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    getter("httl", httl)
        .summary("Returns the time to live of hash fields in seconds.")
        .finish(),
    getter("hpttl", hpttl)
        .summary("Returns the time to live of hash fields in milliseconds.")
        .finish(),
    getter("hexpiretime", hexpiretime)
        .summary("Returns the expiration of hash fields as Unix timestamps in seconds.")
        .finish(),
    getter("hpexpiretime", hpexpiretime)
        .summary("Returns the expiration of hash fields as Unix timestamps in milliseconds.")
        .finish(),
];

const INTEGERS: Schema = Schema::Array(&Schema::Integer);

/// Starts the row of a command that returns the expiration of fields.
const fn getter(name: &'static str, handler: Handler) -> SpecBuilder {
    hash_row(name, handler)
        .arity(-5)
        .flags(READONLY | FAST)
        .keys(READ_KEY)
        .since("7.4.0")
        .complexity("O(N) where N is the number of fields.")
        .args(KEY_AND_FIELDS)
        .reply(INTEGERS)
}

/// As in Redis, seconds are rounded up.
const fn seconds(ms: u64) -> u64 {
    ms.div_ceil(1000)
}

fn httl(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_expiry(cx, args, |expires_at_ms, now_ms| {
        seconds(expires_at_ms.saturating_sub(now_ms))
    })
}

fn hpttl(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_expiry(cx, args, |expires_at_ms, now_ms| {
        expires_at_ms.saturating_sub(now_ms)
    })
}

fn hexpiretime(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_expiry(cx, args, |expires_at_ms, _| seconds(expires_at_ms))
}

fn hpexpiretime(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_expiry(cx, args, |expires_at_ms, _| expires_at_ms)
}

/// Replies for each field with what `convert` returns for its expiration time and the current time.
fn reply_expiry(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    convert: impl Fn(u64, u64) -> u64,
) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.now_ms;
    let stored = cx.data.get_hash(&key)?;
    let hash = stored.as_ref().map(PlainHash::fields);
    let fields = parse_fields(args)?;
    cx.reply.array(fields.len());
    for field in fields.iter() {
        cx.reply.integer(
            match hash.and_then(|hash| hash.expires_at_ms(field, now_ms)) {
                None => -2,
                Some(None) => -1,
                Some(Some(expires_at_ms)) => convert(expires_at_ms, now_ms) as i64,
            },
        );
    }
    Ok(())
}
