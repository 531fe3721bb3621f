//! SETBIT and GETBIT: commands on single bits.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, READONLY, WRITE};
use crate::core::spec::key_spec::{ACCESS, RO, RW, UPDATE};
use crate::core::spec::{CommandGroup, Spec};
use crate::data::access::KEY;
use crate::data::bitmap::{bit_offset, find_for_growth, write_at};
use crate::data::string::{get_string, string_bytes};
use larder_base::num::parse_i64;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec::new("setbit", setbit)
        .arity(4)
        .flags(WRITE | DENYOOM)
        .expansion(|args| parse_i64(&args[2]).map_or(0, |offset| offset.max(0) as usize / 8))
        .keys(&[KEY.flags(RW | ACCESS | UPDATE)])
        .group(CommandGroup::Bitmap)
        .since("2.2.0")
        .complexity("O(1).")
        .summary("Sets or clears the bit at an offset and returns the old bit. The value grows if necessary.")
        .args(&[Arg::key("key", 0), Arg::integer("offset"), Arg::integer("value")])
        .reply(Schema::Integer)
        .finish(),
    Spec::new("getbit", getbit)
        .arity(3)
        .flags(READONLY | FAST)
        .keys(&[KEY.flags(RO | ACCESS)])
        .group(CommandGroup::Bitmap)
        .since("2.2.0")
        .complexity("O(1).")
        .summary("Returns the bit at an offset, or 0 beyond the end of the value.")
        .args(&[Arg::key("key", 0), Arg::integer("offset")])
        .reply(Schema::Integer)
        .finish(),
];

fn setbit(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let offset = bit_offset(cx, &args[2], None)?;
    let value = match parse_i64(&args[3]) {
        Some(0) => 0,
        Some(1) => 1,
        _ => return Err(Error::Fixed("ERR bit is not an integer or out of range")),
    };
    let (at, mask) = byte_and_mask(offset);
    let key = cx.data.key(&args[1]);
    let found = find_for_growth(cx, &key, at + 1)?;
    let db = cx.data.db(&key);
    let byte = string_bytes(db, found).get(at).copied();
    let before = byte.unwrap_or(0);
    let after = if value == 1 {
        before | mask
    } else {
        before & !mask
    };
    if byte != Some(after) {
        write_at(cx, &key, found, at, &[after])?;
        cx.data.dirty += 1;
        cx.data.notify(EventClass::String, "setbit", key.bytes);
    } else if let Some(found) = found {
        db.mark_raw(found);
    }
    cx.reply.integer(i64::from(before & mask != 0));
    Ok(())
}

fn getbit(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let offset = bit_offset(cx, &args[2], None)?;
    let (at, mask) = byte_and_mask(offset);
    let key = cx.data.key(&args[1]);
    let found = get_string(cx, &key)?;
    let db = cx.data.db(&key);
    let set = string_bytes(db, found)
        .get(at)
        .is_some_and(|byte| byte & mask != 0);
    cx.reply.integer(i64::from(set));
    Ok(())
}

/// Returns the index of the byte that contains a bit, and the bit's mask.
fn byte_and_mask(offset: u64) -> (usize, u8) {
    ((offset / 8) as usize, 0x80 >> (offset % 8))
}
