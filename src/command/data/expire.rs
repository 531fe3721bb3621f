//! Expiration of keys: the EXPIRE and TTL families, PERSIST, and the options that other commands
//! share with them.
//!
//! Expiration times are stored as Unix timestamps in milliseconds. A time in the past deletes the
//! key at once, and the reply is 1.

use crate::cache::rule_effects;
use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, READONLY, WRITE};
use crate::core::spec::key_spec::{ACCESS, KeySpec, RO, RW, UPDATE};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::parse::{parse_choice, until_nul};
use larder_base::num::parse_i64;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    setter("expire", expire)
        .since("1.0.0")
        .summary("Sets a key's time to live in seconds.")
        .args(&[Arg::key("key", 0), Arg::integer("seconds"), CONDITION])
        .finish(),
    setter("pexpire", pexpire)
        .since("2.6.0")
        .summary("Sets a key's time to live in milliseconds.")
        .args(&[Arg::key("key", 0), Arg::integer("milliseconds"), CONDITION])
        .finish(),
    setter("expireat", expireat)
        .since("1.2.0")
        .summary("Sets a key's expiration as a Unix timestamp in seconds.")
        .args(&[
            Arg::key("key", 0),
            Arg::unix_time("unix-time-seconds"),
            CONDITION,
        ])
        .finish(),
    setter("pexpireat", pexpireat)
        .since("2.6.0")
        .summary("Sets a key's expiration as a Unix timestamp in milliseconds.")
        .args(&[
            Arg::key("key", 0),
            Arg::unix_time("unix-time-milliseconds"),
            CONDITION,
        ])
        .finish(),
    getter("ttl", ttl)
        .tips(NONDETERMINISTIC)
        .since("1.0.0")
        .summary("Returns a key's time to live in seconds.")
        .finish(),
    getter("pttl", pttl)
        .tips(NONDETERMINISTIC)
        .since("2.6.0")
        .summary("Returns a key's time to live in milliseconds.")
        .finish(),
    getter("expiretime", expiretime)
        .since("7.0.0")
        .summary("Returns a key's expiration as a Unix timestamp in seconds.")
        .finish(),
    getter("pexpiretime", pexpiretime)
        .since("7.0.0")
        .summary("Returns a key's expiration as a Unix timestamp in milliseconds.")
        .finish(),
    Spec::new("persist", persist)
        .arity(2)
        .flags(WRITE | FAST)
        .keys(CHANGED_KEY)
        .idempotent()
        .group(CommandGroup::Generic)
        .since("2.2.0")
        .complexity("O(1).")
        .summary("Removes a key's expiration.")
        .args(&[Arg::key("key", 0)])
        .reply(Schema::Integer)
        .finish(),
];

const CHANGED_KEY: &[KeySpec] = &[KeySpec::at(1).flags(RW | UPDATE)];
const READ_KEY: &[KeySpec] = &[KeySpec::at(1).flags(RO | ACCESS)];
const KEY: &[Arg] = &[Arg::key("key", 0)];
/// The replies of TTL and PTTL depend on the time, those of EXPIRETIME and PEXPIRETIME do not.
const NONDETERMINISTIC: &[&str] = &["nondeterministic_output"];

const CONDITION: Arg = FIELD_CONDITION.since("7.0.0");

/// The condition of HEXPIRE, as an argument.
pub(super) const FIELD_CONDITION: Arg = Arg::one_of(
    "condition",
    &[
        Arg::flag("nx", "NX"),
        Arg::flag("xx", "XX"),
        Arg::flag("gt", "GT"),
        Arg::flag("lt", "LT"),
    ],
)
.optional();

/// The expiration options of GETEX and HGETEX, as arguments.
pub(super) const GETEX_EXPIRATION: &[Arg] = &[
    Arg::integer("seconds").token("EX"),
    Arg::integer("milliseconds").token("PX"),
    Arg::unix_time("unix-time-seconds").token("EXAT"),
    Arg::unix_time("unix-time-milliseconds").token("PXAT"),
    Arg::flag("persist", "PERSIST"),
];

/// Starts the row of a command that sets the expiration of a key.
const fn setter(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .arity(-3)
        .flags(WRITE | FAST)
        .keys(CHANGED_KEY)
        // Further arguments are conditions.
        .idempotent_if(|args| args.len() == 3)
        .group(CommandGroup::Generic)
        .complexity("O(1).")
        .history(&[("7.0.0", "Added the `NX`, `XX`, `GT` and `LT` options.")])
        .reply(Schema::Integer)
}

/// Starts the row of a command that returns the expiration of a key.
const fn getter(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .arity(2)
        .flags(READONLY | FAST)
        .keys(READ_KEY)
        .group(CommandGroup::Generic)
        .complexity("O(1).")
        .args(KEY)
        .reply(Schema::Integer)
}

/// Unit and reference time of an expiration, as the options of SET and the names of the EXPIRE
/// family define them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpiryUnit {
    /// EX: seconds from now.
    Seconds,
    /// PX: milliseconds from now.
    Milliseconds,
    /// EXAT: Unix time in seconds.
    AtSeconds,
    /// PXAT: Unix time in milliseconds.
    AtMilliseconds,
}

impl ExpiryUnit {
    /// Returns the unit of an option, or `None` for any other word.
    pub(super) fn of_option(word: &[u8]) -> Option<Self> {
        let units = [
            ("ex", Self::Seconds),
            ("px", Self::Milliseconds),
            ("exat", Self::AtSeconds),
            ("pxat", Self::AtMilliseconds),
        ];
        parse_choice(word, &units)
    }

    /// Converts a number of this unit to a Unix timestamp in ms, or returns `None` if that
    /// overflows.
    pub(super) fn timestamp_ms(self, number: i64, now_ms: u64) -> Option<i64> {
        let (unit_ms, base_ms) = match self {
            Self::Seconds => (1000, now_ms),
            Self::Milliseconds => (1, now_ms),
            Self::AtSeconds => (1000, 0),
            Self::AtMilliseconds => (1, 0),
        };
        number.checked_mul(unit_ms)?.checked_add_unsigned(base_ms)
    }
}

/// The options NX, XX, GT and LT of the EXPIRE and HEXPIRE families. All that are set must hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ExpireCondition {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

/// Formats an unknown option as Redis does: a NUL byte ends it, and trailing line breaks are
/// removed.
fn printable_option(option: &[u8]) -> String {
    String::from_utf8_lossy(until_nul(option))
        .trim_end_matches(['\r', '\n'])
        .to_owned()
}

impl ExpireCondition {
    /// Sets the condition that `word` names. Returns false for any other word.
    pub(super) fn set(&mut self, word: &[u8]) -> bool {
        let conditions = [
            ("nx", &mut self.nx),
            ("xx", &mut self.xx),
            ("gt", &mut self.gt),
            ("lt", &mut self.lt),
        ];
        let mut conditions = conditions.into_iter();
        let Some((_, is_set)) =
            conditions.find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()))
        else {
            return false;
        };
        *is_set = true;
        true
    }

    /// Whether more than one option is set.
    pub(super) fn has_several(self) -> bool {
        [self.nx, self.xx, self.gt, self.lt]
            .into_iter()
            .filter(|&is_set| is_set)
            .count()
            > 1
    }

    fn parse(args: Args<'_>) -> Result<Self, Error> {
        let mut condition = Self::default();
        for option in args.iter() {
            if !condition.set(option) {
                return Err(Error::err(format!(
                    "Unsupported option {}",
                    printable_option(option)
                )));
            }
        }
        if condition.nx && (condition.xx || condition.gt || condition.lt) {
            return Err(Error::KeyspaceOptions);
        }
        if condition.gt && condition.lt {
            return Err(Error::GreaterAndLess);
        }
        Ok(condition)
    }

    /// Whether the new expiration time may replace the current one, where `None` counts as never
    /// expiring.
    pub(super) fn holds(self, current_ms: Option<u64>, expires_at_ms: i64) -> bool {
        let beyond = |current_ms: u64| i128::from(expires_at_ms) > i128::from(current_ms);
        let before = |current_ms: u64| i128::from(expires_at_ms) < i128::from(current_ms);
        !(self.nx && current_ms.is_some()
            || self.xx && current_ms.is_none()
            || self.gt && !current_ms.is_some_and(beyond)
            || self.lt && !current_ms.is_none_or(before))
    }
}

fn expire(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    set_expiry(cx, args, "expire", ExpiryUnit::Seconds)
}

fn pexpire(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    set_expiry(cx, args, "pexpire", ExpiryUnit::Milliseconds)
}

fn expireat(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    set_expiry(cx, args, "expireat", ExpiryUnit::AtSeconds)
}

fn pexpireat(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    set_expiry(cx, args, "pexpireat", ExpiryUnit::AtMilliseconds)
}

/// Sets the expiration time to the number `args[2]` in `unit`.
fn set_expiry(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    command: &'static str,
    unit: ExpiryUnit,
) -> Result<(), Error> {
    let condition = ExpireCondition::parse(args.from_index(3))?;
    let value = parse_i64(&args[2]).ok_or(Error::NotAnInteger)?;
    let expires_at_ms = unit
        .timestamp_ms(value, cx.now_ms)
        .ok_or_else(|| Error::invalid_expire_time(command))?;

    let key = cx.data.key(&args[1]);
    // A time in the past is a deletion, which must stop a fill of the key. The key is usually
    // missing during a fill, so this precedes the return for a missing key.
    if expires_at_ms <= cx.data.now_ms() as i64 {
        cx.record_deletion(&key);
    }
    let Some(found) = cx.data.find_and_use(&key) else {
        cx.reply.integer(0);
        return Ok(());
    };

    let now_ms = cx.data.now_ms();
    let db = cx.data.db(&key);
    let requested_ms = rule_effects::requested_expires_at_ms(db, found);
    // With GT or XX, Redis would leave such a key without a TTL. The rule must not end it before
    // the requested time.
    let outlasts_rule = requested_ms.is_none()
        && db
            .expires_at_ms(found)
            .is_some_and(|rule_ms| (rule_ms as i64) < expires_at_ms);
    if !outlasts_rule && !condition.holds(requested_ms, expires_at_ms) {
        cx.reply.integer(0);
        return Ok(());
    }

    let event = if expires_at_ms <= now_ms as i64 {
        db.remove(key.hashed, found);
        "del"
    } else {
        db.set_expiry(&key, found, Some(expires_at_ms as u64))
            .map_err(|_| Error::OutOfMemory)?;
        "expire"
    };

    cx.data.notify(EventClass::Generic, event, key.bytes);
    cx.data.dirty += 1;
    cx.reply.integer(1);
    Ok(())
}

fn ttl(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    // As in Redis, the result is rounded to the nearest second.
    reply_expiry(cx, args, |expires_at_ms, now_ms| {
        (expires_at_ms.saturating_sub(now_ms) + 500) / 1000
    })
}

fn pttl(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_expiry(cx, args, |expires_at_ms, now_ms| {
        expires_at_ms.saturating_sub(now_ms)
    })
}

fn expiretime(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_expiry(cx, args, |expires_at_ms, _| (expires_at_ms + 500) / 1000)
}

fn pexpiretime(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_expiry(cx, args, |expires_at_ms, _| expires_at_ms)
}

/// Replies -2 without the key, -1 without an expiration time, and otherwise what `convert` returns
/// for it and the current time.
fn reply_expiry(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    convert: impl Fn(u64, u64) -> u64,
) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let result = match cx.data.get_untouched(&key) {
        None => -2,
        Some(found) => cx
            .data
            .db(&key)
            .expires_at_ms(found)
            .map_or(-1, |expires_at_ms| convert(expires_at_ms, cx.now_ms) as i64),
    };
    cx.reply.integer(result);
    Ok(())
}

fn persist(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let found = cx.data.find_and_use(&key);
    let db = cx.data.db(&key);
    let Some(found) = found.filter(|&found| db.expires_at_ms(found).is_some()) else {
        cx.reply.integer(0);
        return Ok(());
    };
    db.set_expiry(&key, found, None)
        .map_err(|_| Error::OutOfMemory)?;
    cx.data.notify(EventClass::Generic, "persist", key.bytes);
    cx.data.dirty += 1;
    cx.reply.integer(1);
    Ok(())
}
