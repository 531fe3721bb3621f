//! MGET, MSET and MSETNX: atomic commands on several keys, under the locks of all their shards.

use crate::command::cache::{guard, rule_effects};
use crate::command::core::context::Cx;
use crate::command::core::spec::arg::Arg;
use crate::command::core::spec::flags::{DENYOOM, FAST, READONLY, WRITE};
use crate::command::core::spec::key_spec::{ACCESS, INSERT, KeySpec, OW, RO, UPDATE};
use crate::command::core::spec::rules::{AckRule, GatewayRule, SlotMerge};
use crate::command::core::spec::{CommandGroup, Spec};
use crate::command::data::string::{get_string, store, write_value};
use crate::resp::args::Args;
use crate::resp::error::Error;
use crate::resp::shape::Shape;
use crate::store::db::ExpiryUpdate;

/// Rows of the command table.
pub const COMMANDS: &[Spec] = &[
    Spec::new("mget", mget)
        .arity(-2)
        .flags(READONLY | FAST)
        .keys(&[KeySpec::range(1, -1, 1).flags(RO | ACCESS)])
        .tips(&["request_policy:multi_shard"])
        .group(CommandGroup::String)
        .since("1.0.0")
        .gateway(GatewayRule::EachSlot(SlotMerge::Elements))
        .complexity("O(N) where N is the number of keys.")
        .summary("Returns the values of several keys atomically, null for each key without a string.")
        .args(&[Arg::key("key", 0).multiple()])
        .reply(Shape::Array(&Shape::BulkOrNull))
        .finish(),
    Spec::new("mset", mset)
        .arity(-3)
        .flags(WRITE | DENYOOM)
        .keys(&[KeySpec::range(1, -1, 2).flags(OW | UPDATE)])
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .acks(AckRule::Async)
        .group(CommandGroup::String)
        .since("1.0.1")
        .gateway(GatewayRule::EachSlot(SlotMerge::AllOk))
        .complexity("O(N) where N is the number of keys.")
        .summary("Sets the values of several keys atomically.")
        .args(PAIRS)
        .reply(Shape::Ok)
        .finish(),
    Spec::new("msetnx", msetnx)
        .arity(-3)
        .flags(WRITE | DENYOOM)
        .keys(&[KeySpec::range(1, -1, 2).flags(OW | INSERT)])
        .group(CommandGroup::String)
        .since("1.0.1")
        .complexity("O(N) where N is the number of keys.")
        .summary("Sets the values of several keys atomically, only if none of the keys exists.")
        .args(PAIRS)
        .reply(Shape::Integer)
        .finish(),
];

const PAIRS: &[Arg] = &[Arg::block("data", &[Arg::key("key", 0), Arg::string("value")]).multiple()];

fn mget(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if cx.data.rules.is_some() {
        return guard::mget(cx, args.from_index(1));
    }
    cx.reply.array(args.len() - 1);
    for bytes in args.from_index(1).iter() {
        let key = cx.data.key(bytes);
        // A value of another type counts as missing.
        let found = get_string(cx, &key).unwrap_or(None);
        write_value(cx.reply, cx.data.db(&key), found);
    }
    Ok(())
}

fn mset(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_pairs(args, "mset")?;
    set_all(cx, args.from_index(1), ExpiryUpdate::Clear, true)?;
    cx.reply.ok();
    Ok(())
}

fn msetnx(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_pairs(args, "msetnx")?;
    for bytes in args.from_index(1).iter().step_by(2) {
        let key = cx.data.key(bytes);
        if cx.data.find_for_update(&key).is_some() {
            cx.reply.integer(0);
            return Ok(());
        }
    }
    set_all(cx, args.from_index(1), ExpiryUpdate::Clear, false)?;
    cx.reply.integer(1);
    Ok(())
}

fn check_pairs(args: Args<'_>, command: &'static str) -> Result<(), Error> {
    if args.len().is_multiple_of(2) { Err(Error::wrong_arity(command)) } else { Ok(()) }
}

/// Sets every pair. The last value of a repeated key counts. Each key of a plain write gets its own
/// [jitter](rule_effects::with_jitter).
fn set_all(cx: &mut Cx<'_>, pairs: Args<'_>, expiry: ExpiryUpdate, is_plain: bool) -> Result<(), Error> {
    for at in (0..pairs.len()).step_by(2) {
        let key = cx.data.key(&pairs[at]);
        let found = cx.data.find_for_update(&key);
        let expiry = if is_plain { rule_effects::with_jitter(cx, key.bytes, expiry) } else { expiry };
        store(cx, &key, found, &pairs[at + 1], "set", expiry)?;
    }
    Ok(())
}
