//! HGETEX and HSETEX: read or set hash fields together with their expiration.

use crate::base::num::parse_i64;
use crate::command::core::context::Cx;
use crate::command::core::spec::arg::Arg;
use crate::command::core::spec::flags::{DENYOOM, FAST, WRITE};
use crate::command::core::spec::key_spec::{ACCESS, RW, UPDATE};
use crate::command::core::spec::{CommandGroup, Spec};
use crate::command::data::access::{CreateMissing, KEY};
use crate::command::data::elements::write_element;
use crate::command::data::expire::{ExpiryUnit, GETEX_EXPIRATION};
use crate::command::data::hash::{
    FIELDS, NOT_POSITIVE, edit_replying, notify_edit, parse_expires_at_ms, parse_fields, require_hash,
    write_nulls,
};
use crate::hub::pubsub::keyspace_events::EventClass;
use crate::resp::args::Args;
use crate::resp::error::Error;
use crate::resp::shape::Shape;
use crate::store::collections::{EditOutcome, KeyOutcome};
use crate::store::value::Thresholds;
use crate::store::value::hash::{FieldExpiryUpdate, Hash};

/// Rows of the command table.
pub const COMMANDS: &[Spec] = &[
    Spec::new("hgetex", hgetex)
        .arity(-5)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | ACCESS | UPDATE).notes("The command may change the expiration of fields.")])
        .group(CommandGroup::Hash)
        .since("8.0.0")
        .complexity("O(N) where N is the number of fields.")
        .summary("Returns the values of hash fields, and optionally sets or removes their expiration.")
        .args(&[
            Arg::key("key", 0),
            Arg::one_of("expiration", GETEX_EXPIRATION).optional(),
            FIELDS,
        ])
        .reply(Shape::Array(&Shape::BulkOrNull))
        .finish(),
    Spec::new("hsetex", hsetex)
        .arity(-6)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(RW | UPDATE)])
        .group(CommandGroup::Hash)
        .since("8.0.0")
        .complexity("O(N) where N is the number of fields.")
        .summary(
            "Sets hash fields, with an optional condition and expiration. Returns 1 if they were set, else 0.",
        )
        .args(&[
            Arg::key("key", 0),
            Arg::one_of("condition", &[Arg::flag("fnx", "FNX"), Arg::flag("fxx", "FXX")]).optional(),
            Arg::one_of(
                "expiration",
                &[
                    Arg::integer("seconds").token("EX"),
                    Arg::integer("milliseconds").token("PX"),
                    Arg::unix_time("unix-time-seconds").token("EXAT"),
                    Arg::unix_time("unix-time-milliseconds").token("PXAT"),
                    Arg::flag("keepttl", "KEEPTTL"),
                ],
            )
            .optional(),
            Arg::block(
                "fields",
                &[
                    Arg::integer("numfields"),
                    Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
                ],
            )
            .token("FIELDS"),
        ])
        .reply(Shape::Integer)
        .finish(),
];

/// How HGETEX changes the expiration of fields.
#[derive(Clone, Copy, Debug)]
enum ExpiryChange {
    Keep,
    Persist,
    ExpireAt(u64),
}

fn hgetex(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.data.now_ms();
    require_hash(cx, &key)?;
    let (change, at) = if let Some(unit) = ExpiryUnit::of_option(&args[2]) {
        (ExpiryChange::ExpireAt(parse_expires_at_ms(unit, &args[3], cx.now_ms, "hgetex")?), 4)
    } else if args[2].eq_ignore_ascii_case(b"persist") {
        (ExpiryChange::Persist, 3)
    } else {
        (ExpiryChange::Keep, 2)
    };
    let fields = parse_fields(args, at, NOT_POSITIVE)?;
    let edited = edit_replying(cx, &key, |hash, reply| {
        let mut updated = 0u64;
        let mut deleted = 0u64;
        reply.array(fields.len());
        for field in fields.iter() {
            match hash.as_ref().get(field, now_ms) {
                Some(value) => write_element(reply, value),
                None => reply.null(),
            }
            match (hash.as_ref().expires_at_ms(field, now_ms), change) {
                (None, _) | (_, ExpiryChange::Keep) | (Some(None), ExpiryChange::Persist) => {}
                (Some(_), ExpiryChange::ExpireAt(expires_at_ms)) if expires_at_ms <= now_ms => {
                    hash.remove(field, now_ms);
                    deleted += 1;
                }
                (Some(_), change) => {
                    hash.set_expiry(
                        field,
                        if let ExpiryChange::ExpireAt(expires_at_ms) = change {
                            Some(expires_at_ms)
                        } else {
                            None
                        },
                    );
                    updated += 1;
                }
            }
        }
        EditOutcome::changed_if(updated + deleted > 0, (updated, deleted))
    })?;
    let Some(((updated, deleted), key_outcome)) = edited else {
        write_nulls(cx.reply, fields);
        return Ok(());
    };
    cx.data.dirty += updated + deleted;
    if updated > 0 {
        let event = if matches!(change, ExpiryChange::Persist) { "hpersist" } else { "hexpire" };
        cx.data.notify(EventClass::Hash, event, key.bytes);
    }
    if deleted > 0 {
        notify_edit(cx, "hdel", key_outcome, &key);
    }
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HsetexCondition {
    Always,
    /// FNX: none of the fields exists.
    AllAbsent,
    /// FXX: all of the fields exist.
    AllPresent,
}

/// The parsed arguments of HSETEX.
struct HsetexRequest<'a> {
    condition: HsetexCondition,
    expiry: Option<FieldExpiryUpdate>,
    /// Alternating fields and values.
    pairs: Args<'a>,
}

impl<'a> HsetexRequest<'a> {
    fn parse(args: Args<'a>, now_ms: u64) -> Result<Self, Error> {
        let mut request = Self { condition: HsetexCondition::Always, expiry: None, pairs: args };
        // The expiration option that was given. Only the same one may follow.
        let mut previous: Option<&[u8]> = None;
        let mut at = 2;
        while let Some(word) = args.get(at) {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            if is(b"fields") {
                request.pairs = parse_pairs(args, at)?;
                return Ok(request);
            }
            let unit = ExpiryUnit::of_option(word);
            if unit.is_some() || is(b"keepttl") {
                if previous.is_some_and(|before| !is(before)) {
                    let text = "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified";
                    return Err(Error::Fixed(text));
                }
                previous = Some(word);
                request.expiry = Some(FieldExpiryUpdate::Keep);
                if let Some(unit) = unit {
                    at += 1;
                    let number = args.get(at).ok_or(Error::Fixed("ERR missing expire time"))?;
                    request.expiry =
                        Some(FieldExpiryUpdate::At(parse_expires_at_ms(unit, number, now_ms, "hsetex")?));
                }
            } else if is(b"fnx") || is(b"fxx") {
                let condition =
                    if is(b"fnx") { HsetexCondition::AllAbsent } else { HsetexCondition::AllPresent };
                if ![HsetexCondition::Always, condition].contains(&request.condition) {
                    let text = "ERR Only one of FXX or FNX arguments can be specified";
                    return Err(Error::Fixed(text));
                }
                request.condition = condition;
            } else {
                return Err(Error::err(format_args!("unknown argument: {}", String::from_utf8_lossy(word))));
            }
            at += 1;
        }
        Err(Error::wrong_arity("hsetex"))
    }

    fn fields(&self) -> impl Iterator<Item = &'a [u8]> {
        self.pairs.iter().step_by(2)
    }

    /// Sets the fields if the condition holds, and returns whether it did.
    fn apply(&self, hash: &mut Hash, thresholds: &Thresholds, now_ms: u64) -> EditOutcome<bool> {
        let exists = |field: &[u8]| hash.as_ref().get(field, now_ms).is_some();
        let holds = match self.condition {
            HsetexCondition::Always => true,
            HsetexCondition::AllAbsent => !self.fields().any(exists),
            HsetexCondition::AllPresent => self.fields().all(exists),
        };
        if !holds {
            return EditOutcome::unchanged(false);
        }
        let mut words = self.pairs.iter();
        while let (Some(field), Some(value)) = (words.next(), words.next()) {
            if self.is_past(now_ms) {
                hash.remove(field, now_ms);
            } else {
                hash.set(field, value, self.expiry.unwrap_or(FieldExpiryUpdate::Clear), thresholds, now_ms);
            }
        }
        EditOutcome::changed(true)
    }

    /// Whether the expiration time has passed, so that the fields are deleted instead of set.
    fn is_past(&self, now_ms: u64) -> bool {
        matches!(self.expiry, Some(FieldExpiryUpdate::At(expires_at_ms)) if expires_at_ms <= now_ms)
    }
}

/// Returns the fields and values after `FIELDS numfields` at index `at`.
fn parse_pairs(args: Args<'_>, at: usize) -> Result<Args<'_>, Error> {
    if at + 3 >= args.len() {
        return Err(Error::wrong_arity("hsetex"));
    }
    let number = parse_i64(&args[at + 1]).and_then(|number| u32::try_from(number).ok());
    let number = number.filter(|number| (1..=i32::MAX as u32).contains(number));
    let number = number.ok_or(Error::Fixed("ERR invalid number of fields"))?;
    let pairs = args.from_index(at + 2);
    if pairs.len() != number as usize * 2 {
        return Err(Error::wrong_arity("hsetex"));
    }
    Ok(pairs)
}

fn hsetex(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.data.now_ms();
    let request = HsetexRequest::parse(args, cx.now_ms)?;
    let edited = cx.edit::<Hash, _>(&key, CreateMissing::Yes, |hash, thresholds| {
        request.apply(hash, thresholds, now_ms)
    })?;
    let Some((true, key_outcome)) = edited else {
        cx.reply.integer(0);
        return Ok(());
    };
    cx.data.dirty += request.pairs.len() as u64 / 2;
    cx.data.notify(EventClass::Hash, "hset", key.bytes);
    if request.is_past(now_ms) {
        // A new hash that loses all its fields at once was never stored.
        let key_outcome =
            if key_outcome == KeyOutcome::Untouched { KeyOutcome::Removed } else { key_outcome };
        notify_edit(cx, "hdel", key_outcome, &key);
    } else if matches!(request.expiry, Some(FieldExpiryUpdate::At(_))) {
        cx.data.notify(EventClass::Hash, "hexpire", key.bytes);
    }
    cx.reply.integer(1);
    Ok(())
}
