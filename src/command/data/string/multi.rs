//! MGET, MSET, MSETNX and MSETEX: atomic commands on several keys, under the locks of all their
//! shards.

use crate::cache::guard;
use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, READONLY, WRITE};
use crate::core::spec::handling::{AckRule, GatewayRule, SlotMerge};
use crate::core::spec::key_spec::{ACCESS, INSERT, KeySpec, OW, RO, UPDATE};
use crate::data::string::set_options::{SetCondition, SetOptions};
use crate::data::string::write::{SET_EXPIRATION, set_key};
use crate::data::string::{read_and_write, string_row};
use crate::dispatch::locks::reserved_slots;
use larder_base::num::parse_i64;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    string_row("mget", mget)
        .arity(-2)
        .flags(READONLY | FAST)
        .keys(&[KeySpec::range(1, -1, 1).flags(RO | ACCESS)])
        .tips(&["request_policy:multi_shard"])
        .shares_locks()
        .since("1.0.0")
        .gateway(GatewayRule::EachSlot(SlotMerge::Elements))
        .complexity("O(N) where N is the number of keys.")
        .summary("Returns the values of several keys atomically, null for each key without a string.")
        .args(&[Arg::key("key", 0).multiple()])
        .reply(Schema::Array(&Schema::BulkOrNull))
        .finish(),
    string_row("mset", mset)
        .arity(-3)
        .flags(WRITE | DENYOOM)
        .keys(&[KeySpec::range(1, -1, 2).flags(OW | UPDATE)])
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .overwrites()
        .acks(AckRule::Async)
        .idempotent()
        .since("1.0.1")
        .gateway(GatewayRule::EachSlot(SlotMerge::AllOk))
        .complexity("O(N) where N is the number of keys.")
        .summary("Sets the values of several keys atomically.")
        .args(&[PAIRS])
        .reply(Schema::Ok)
        .finish(),
    string_row("msetnx", msetnx)
        .arity(-3)
        .flags(WRITE | DENYOOM)
        .keys(&[KeySpec::range(1, -1, 2).flags(OW | INSERT)])
        .since("1.0.1")
        .complexity("O(N) where N is the number of keys.")
        .summary("Sets the values of several keys atomically, only if none of the keys exists.")
        .args(&[PAIRS])
        .reply(Schema::Integer)
        .finish(),
    string_row("msetex", msetex)
        .arity(-4)
        .flags(WRITE | DENYOOM)
        .keys(&[KeySpec::key_num(1, 0, 1, 2).flags(OW | UPDATE)])
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .overwrites()
        .acks(AckRule::HeldIf(|args| MsetexRequest::parse(args).is_ok_and(|request| request.has_condition())))
        .idempotent_if(|args| MsetexRequest::parse(args).is_ok_and(|request| !request.has_condition()))
        .since("8.4.0")
        .gateway(GatewayRule::EachSlot(SlotMerge::AllSet))
        .complexity("O(N) where N is the number of keys.")
        .summary("Sets the values of several keys atomically, optionally with a condition and an expiration.")
        .args(&[
            Arg::integer("numkeys"),
            PAIRS,
            Arg::one_of("condition", &[Arg::flag("nx", "NX"), Arg::flag("xx", "XX")]).optional(),
            Arg::one_of("expiration", SET_EXPIRATION).optional(),
        ])
        .reply(Schema::Integer)
        .finish(),
];

const PAIRS: Arg = Arg::block("data", &[Arg::key("key", 0), Arg::string("value")]).multiple();

fn mget(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reserved_slots::report_recent_write(cx);
    if cx.data.rules.is_some() {
        return guard::mget(cx, args.from_index(1));
    }
    cx.reply.array(args.len() - 1);
    for (position, bytes) in args.from_index(1).iter().enumerate() {
        let key = cx.data.nth_key(position, bytes);
        // A value of another type counts as missing.
        if read_and_write(cx, &key) != Some(true) {
            cx.reply.null();
        }
    }
    Ok(())
}

fn mset(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_pairs(args, "mset")?;
    set_all(cx, args.from_index(1), &SetOptions::default())?;
    cx.reply.ok();
    Ok(())
}

fn msetnx(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_pairs(args, "msetnx")?;
    let options = SetOptions {
        condition: SetCondition::IfAbsent,
        ..SetOptions::default()
    };
    let is_set = set_all(cx, args.from_index(1), &options)?;
    cx.reply.integer(is_set.into());
    Ok(())
}

/// The arguments of MSETEX.
pub(crate) struct MsetexRequest<'a> {
    pub pairs: Args<'a>,
    /// The words after the pairs.
    pub option_words: Args<'a>,
    options: SetOptions<'a>,
}

impl<'a> MsetexRequest<'a> {
    /// Parses a whole request.
    ///
    /// # Errors
    /// The number of keys or an option is invalid.
    pub(crate) fn parse(args: Args<'a>) -> Result<Self, Error> {
        let count = parse_i64(&args[1]).filter(|count| (1..=i32::MAX.into()).contains(count));
        let words = 2 * count.ok_or(Error::Fixed("ERR invalid numkeys value"))? as usize;
        let rest = args.from_index(2);
        if words > rest.len() {
            return Err(Error::Fixed("ERR wrong number of key-value pairs"));
        }
        let option_words = rest.from_index(words);
        Ok(Self {
            pairs: rest.up_to(words),
            option_words,
            options: SetOptions::parse_msetex(option_words)?,
        })
    }

    /// Whether it has NX or XX, which concern all keys together.
    pub(crate) fn has_condition(&self) -> bool {
        self.options.condition != SetCondition::Always
    }
}

fn msetex(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let request = MsetexRequest::parse(args)?;
    let is_set = set_all(cx, request.pairs, &request.options)?;
    cx.reply.integer(is_set.into());
    Ok(())
}

fn check_pairs(args: Args<'_>, command: &'static str) -> Result<(), Error> {
    if args.len().is_multiple_of(2) {
        Err(Error::wrong_arity(command))
    } else {
        Ok(())
    }
}

/// Sets every pair if the condition holds for all keys, and returns whether it does. The last value
/// of a repeated key counts.
fn set_all(cx: &mut Cx<'_>, pairs: Args<'_>, options: &SetOptions<'_>) -> Result<bool, Error> {
    let expiry = options.expiry(cx.now_ms, "msetex")?;
    if options.condition != SetCondition::Always {
        for bytes in pairs.iter().step_by(2) {
            let key = cx.data.key(bytes);
            let found = cx.data.find_and_use(&key);
            if !options.condition.holds(cx.data.db(&key), found)? {
                if found.is_none() {
                    stop_fills(cx, pairs);
                }
                return Ok(false);
            }
        }
    }
    for at in (0..pairs.len()).step_by(2) {
        let key = cx.data.nth_key(at / 2, &pairs[at]);
        set_key(cx, &key, &pairs[at + 1], expiry, options)?;
    }
    Ok(true)
}

/// Stops the fills of the missing keys of an update that has failed, because its client has newer
/// values.
fn stop_fills(cx: &mut Cx<'_>, pairs: Args<'_>) {
    for bytes in pairs.iter().step_by(2) {
        let key = cx.data.key(bytes);
        if cx.data.find_for_update(&key).is_none() {
            cx.record_deletion(&key);
        }
    }
}
