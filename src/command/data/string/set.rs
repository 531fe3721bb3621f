//! SET and its older variants (SETNX, SETEX, PSETEX, GETSET), and reads that also write: GETEX, GETDEL.
//!
//! All options are checked before the key is looked up. Value and expiration are replaced in one step, so that no
//! reader sees one without the other.

use crate::base::num::parse_i64;
use crate::command::core::context::Cx;
use crate::command::core::spec::arg::Arg;
use crate::command::core::spec::flags::{DENYOOM, FAST, WRITE};
use crate::command::core::spec::key_spec::{
    ACCESS, DELETE, INSERT, KeyFlags, OW, RW, UPDATE, VARIABLE_FLAGS,
};
use crate::command::core::spec::rules::AckRule;
use crate::command::core::spec::{CommandGroup, Spec};
use crate::command::data::access::KEY;
use crate::command::data::expire::{ExpiryUnit, GETEX_EXPIRATION};
use crate::command::data::string::{get_string, store, write_value};
use crate::hub::pubsub::keyspace_events::EventClass;
use crate::resp::args::Args;
use crate::resp::error::Error;
use crate::resp::shape::Shape;
use crate::store::db::{Db, ExpiryUpdate, Found};
use crate::store::value::ValueType;

/// Rows of the command table.
pub const COMMANDS: &[Spec] = &[
    Spec::new("set", set)
        .arity(-3)
        .flags(WRITE | DENYOOM)
        .keys(&[KEY
            .flags(RW | ACCESS | UPDATE | VARIABLE_FLAGS)
            .notes("With GET or IFEQ, the command reads the current value before it overwrites it.")])
        .key_finder(set_keys)
        .acks(AckRule::HeldIf(has_condition_or_get))
        .group(CommandGroup::String)
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Sets the value of a key, optionally with a condition and an expiration.")
        .history(&[
            ("2.6.12", "Added the `EX`, `PX`, `NX` and `XX` options."),
            ("6.0.0", "Added the `KEEPTTL` option."),
            ("6.2.0", "Added the `GET`, `EXAT` and `PXAT` options."),
            ("7.0.0", "`NX` and `GET` can be combined."),
            ("8.4.0", "Added the `IFEQ` option."),
        ])
        .args(&[
            Arg::key("key", 0),
            Arg::string("value"),
            Arg::one_of(
                "condition",
                &[
                    Arg::flag("nx", "NX"),
                    Arg::flag("xx", "XX"),
                    Arg::string("comparison-value").token("IFEQ").since("8.4.0"),
                ],
            )
            .optional()
            .since("2.6.12"),
            Arg::flag("get", "GET").optional().since("6.2.0"),
            Arg::one_of("expiration", SET_EXPIRATION).optional(),
        ])
        .reply(Shape::OneOf(&[Shape::Ok, Shape::BulkOrNull]))
        .finish(),
    Spec::new("setnx", setnx)
        .arity(3)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(OW | INSERT)])
        .group(CommandGroup::String)
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Sets the value of a key only if the key does not exist.")
        .deprecated("2.6.12", "`SET` with the `NX` argument")
        .args(&[Arg::key("key", 0), Arg::string("value")])
        .reply(Shape::Integer)
        .finish(),
    Spec::new("setex", setex)
        .arity(4)
        .flags(WRITE | DENYOOM)
        .keys(&[KEY.flags(OW | UPDATE)])
        .acks(AckRule::Async)
        .group(CommandGroup::String)
        .since("2.0.0")
        .complexity("O(1).")
        .summary("Sets the value and the time to live of a key in seconds.")
        .deprecated("2.6.12", "`SET` with the `EX` argument")
        .args(&[Arg::key("key", 0), Arg::integer("seconds"), Arg::string("value")])
        .reply(Shape::Ok)
        .finish(),
    Spec::new("psetex", psetex)
        .arity(4)
        .flags(WRITE | DENYOOM)
        .keys(&[KEY.flags(OW | UPDATE)])
        .acks(AckRule::Async)
        .group(CommandGroup::String)
        .since("2.6.0")
        .complexity("O(1).")
        .summary("Sets the value and the time to live of a key in milliseconds.")
        .deprecated("2.6.12", "`SET` with the `PX` argument")
        .args(&[Arg::key("key", 0), Arg::integer("milliseconds"), Arg::string("value")])
        .reply(Shape::Ok)
        .finish(),
    Spec::new("getset", getset)
        .arity(3)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(RW | ACCESS | UPDATE)])
        .group(CommandGroup::String)
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Sets the value of a key and returns the old one.")
        .deprecated("6.2.0", "`SET` with the `GET` argument")
        .args(&[Arg::key("key", 0), Arg::string("value")])
        .reply(Shape::BulkOrNull)
        .finish(),
    Spec::new("getex", getex)
        .arity(-2)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | ACCESS | UPDATE).notes("The command may change the expiration of the key.")])
        .group(CommandGroup::String)
        .since("6.2.0")
        .complexity("O(1).")
        .summary("Returns the value of a key, and optionally sets or removes its expiration.")
        .args(&[Arg::key("key", 0), Arg::one_of("expiration", GETEX_EXPIRATION).optional()])
        .reply(Shape::BulkOrNull)
        .finish(),
    Spec::new("getdel", getdel)
        .arity(2)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | ACCESS | DELETE)])
        .group(CommandGroup::String)
        .since("6.2.0")
        .complexity("O(1).")
        .summary("Returns the value of a key and deletes the key.")
        .args(&[Arg::key("key", 0)])
        .reply(Shape::BulkOrNull)
        .finish(),
];

const SET_EXPIRATION: &[Arg] = &[
    Arg::integer("seconds").token("EX").since("2.6.12"),
    Arg::integer("milliseconds").token("PX").since("2.6.12"),
    Arg::unix_time("unix-time-seconds").token("EXAT").since("6.2.0"),
    Arg::unix_time("unix-time-milliseconds").token("PXAT").since("6.2.0"),
    Arg::flag("keepttl", "KEEPTTL").since("6.0.0"),
];

/// Visits SET's key, whose flags depend on the options.
fn set_keys(args: Args<'_>, visit: &mut dyn FnMut(usize, KeyFlags)) -> bool {
    let reads = |word: &[u8]| word.eq_ignore_ascii_case(b"get") || word.eq_ignore_ascii_case(b"ifeq");
    let flags = if args.from_index(3).iter().any(reads) { RW | ACCESS | UPDATE } else { OW | UPDATE };
    visit(1, flags);
    true
}

/// Whether SET has a condition or returns the old value, as a lock or a swap needs.
fn has_condition_or_get(args: Args<'_>) -> bool {
    const WORDS: [&[u8]; 4] = [b"nx", b"xx", b"ifeq", b"get"];
    args.len() > 3
        && args.from_index(3).iter().any(|word| WORDS.iter().any(|option| word.eq_ignore_ascii_case(option)))
}

/// Parses the number of an expiration option and returns it as a Unix timestamp in ms.
///
/// # Errors
/// The text is not an integer, or the number is not positive or too large. The error names `command`.
fn parse_expires_at_ms(
    unit: ExpiryUnit,
    number: &[u8],
    now_ms: u64,
    command: &'static str,
) -> Result<u64, Error> {
    let Some(number) = parse_i64(number) else { return Err(Error::NotAnInteger) };
    let expires_at_ms = if number > 0 { unit.timestamp_ms(number, now_ms) } else { None };
    expires_at_ms.map(i64::unsigned_abs).ok_or_else(|| Error::invalid_expire_time(command))
}

/// The expiration that the options request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Expiration<'a> {
    #[default]
    Unspecified,
    /// KEEPTTL: the expiration stays.
    Keep,
    /// PERSIST: the expiration is removed.
    Persist,
    /// EX, PX, EXAT or PXAT, with its unparsed number.
    Time(ExpiryUnit, &'a [u8]),
}

impl<'a> Expiration<'a> {
    /// Whether `other` may follow. Only the same option may be repeated, and its last value counts.
    fn allows(self, other: Self) -> bool {
        match (self, other) {
            (Self::Unspecified, _) => true,
            (Self::Time(unit, _), Self::Time(other, _)) => unit == other,
            _ => self == other,
        }
    }

    fn replace(&mut self, other: Expiration<'a>) -> Result<(), Error> {
        if !self.allows(other) {
            return Err(Error::Syntax);
        }
        *self = other;
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SetCondition<'a> {
    #[default]
    Always,
    /// NX: the key does not exist.
    IfAbsent,
    /// XX: the key exists.
    IfPresent,
    /// IFEQ: the key has this value.
    IfEqual(&'a [u8]),
}

impl SetCondition<'_> {
    /// Whether the condition holds.
    ///
    /// # Errors
    /// `WRONGTYPE` if IFEQ compares with a value that is not a string.
    fn holds(self, db: &Db, found: Option<Found>) -> Result<bool, Error> {
        Ok(match self {
            Self::Always => true,
            Self::IfAbsent => found.is_none(),
            Self::IfPresent => found.is_some(),
            Self::IfEqual(_) if found.is_some_and(|found| db.value_type(found) != ValueType::String) => {
                return Err(Error::WrongType);
            }
            Self::IfEqual(value) => found.is_some_and(|found| db.string(found) == value),
        })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SetOptions<'a> {
    condition: SetCondition<'a>,
    /// GET: reply with the old value.
    get: bool,
    expiration: Expiration<'a>,
}

impl<'a> SetOptions<'a> {
    /// Parses the options after the value, in any order.
    ///
    /// # Errors
    /// An unknown option, or one that conflicts with an earlier one.
    fn parse(words: Args<'a>) -> Result<Self, Error> {
        let mut options = Self::default();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            if let Some(unit) = ExpiryUnit::of_option(word) {
                let Some(number) = words.next() else { return Err(Error::Syntax) };
                options.expiration.replace(Expiration::Time(unit, number))?;
            } else if is(b"nx") {
                options.require(SetCondition::IfAbsent)?;
            } else if is(b"xx") {
                options.require(SetCondition::IfPresent)?;
            } else if is(b"ifeq") && options.condition == SetCondition::Always {
                options.require(SetCondition::IfEqual(words.next().ok_or(Error::Syntax)?))?;
            } else if is(b"get") {
                options.get = true;
            } else if is(b"keepttl") {
                options.expiration.replace(Expiration::Keep)?;
            } else {
                return Err(Error::Syntax);
            }
        }
        Ok(options)
    }

    fn require(&mut self, condition: SetCondition<'a>) -> Result<(), Error> {
        if self.condition != SetCondition::Always && self.condition != condition {
            return Err(Error::Syntax);
        }
        self.condition = condition;
        Ok(())
    }
}

fn set(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if args.len() > 3 {
        return set_with_options(cx, args);
    }
    let key = cx.data.key(&args[1]);
    let found = cx.data.find_for_update(&key);
    store(cx, &key, found, &args[2], "set", ExpiryUpdate::Clear)?;
    cx.reply.ok();
    Ok(())
}

fn set_with_options(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let options = SetOptions::parse(args.from_index(3))?;
    let expiry = match options.expiration {
        Expiration::Keep => ExpiryUpdate::Keep,
        Expiration::Time(unit, number) => {
            ExpiryUpdate::At(parse_expires_at_ms(unit, number, cx.now_ms, "set")?)
        }
        Expiration::Unspecified | Expiration::Persist => ExpiryUpdate::Clear,
    };
    let key = cx.data.key(&args[1]);
    let found = if options.get { get_string(cx, &key)? } else { cx.data.find_for_update(&key) };
    let writes =
        options.condition == SetCondition::Always || options.condition.holds(cx.data.db(&key), found)?;
    // The old value is written to the reply before it is replaced. If that fails, the reply is truncated.
    let mark = cx.reply.mark();
    if options.get {
        write_value(cx.reply, cx.data.db(&key), found);
    } else if writes {
        cx.reply.ok();
    } else {
        cx.reply.null();
    }
    if !writes {
        return Ok(());
    }
    store(cx, &key, found, &args[2], "set", expiry).inspect_err(|_| cx.reply.truncate_to(mark))
}

fn setnx(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let found = cx.data.find_for_update(&key);
    if found.is_none() {
        store(cx, &key, found, &args[2], "set", ExpiryUpdate::Clear)?;
    }
    cx.reply.integer(i64::from(found.is_none()));
    Ok(())
}

fn setex(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    set_with_ttl(cx, args, ExpiryUnit::Seconds, "setex")
}

fn psetex(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    set_with_ttl(cx, args, ExpiryUnit::Milliseconds, "psetex")
}

fn set_with_ttl(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    unit: ExpiryUnit,
    command: &'static str,
) -> Result<(), Error> {
    let expires_at_ms = parse_expires_at_ms(unit, &args[2], cx.now_ms, command)?;
    let key = cx.data.key(&args[1]);
    let found = cx.data.find_for_update(&key);
    store(cx, &key, found, &args[3], "set", ExpiryUpdate::At(expires_at_ms))?;
    cx.reply.ok();
    Ok(())
}

fn getset(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let found = get_string(cx, &key)?;
    let mark = cx.reply.mark();
    write_value(cx.reply, cx.data.db(&key), found);
    store(cx, &key, found, &args[2], "set", ExpiryUpdate::Clear).inspect_err(|_| cx.reply.truncate_to(mark))
}

fn getdel(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let found = get_string(cx, &key)?;
    let db = cx.data.db(&key);
    write_value(cx.reply, db, found);
    if let Some(found) = found {
        db.remove(key.hashed, found);
        cx.data.notify(EventClass::Generic, "del", key.bytes);
        cx.data.dirty += 1;
    }
    Ok(())
}

/// Parses the options of GETEX: at most one kind, of which the last one counts.
fn parse_getex(words: Args<'_>) -> Result<Expiration<'_>, Error> {
    let mut expiration = Expiration::Unspecified;
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if let Some(unit) = ExpiryUnit::of_option(word) {
            let number = words.next().ok_or(Error::Syntax)?;
            expiration.replace(Expiration::Time(unit, number))?;
        } else if word.eq_ignore_ascii_case(b"persist") {
            expiration.replace(Expiration::Persist)?;
        } else {
            return Err(Error::Syntax);
        }
    }
    Ok(expiration)
}

fn getex(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let expiration = parse_getex(args.from_index(2))?;
    let key = cx.data.key(&args[1]);
    let now_ms = cx.data.now_ms();
    let Some(found) = get_string(cx, &key)? else {
        cx.reply.null();
        return Ok(());
    };
    let db = cx.data.db(&key);
    let expires_at_ms = match expiration {
        Expiration::Time(unit, number) => Some(parse_expires_at_ms(unit, number, cx.now_ms, "getex")?),
        Expiration::Persist if db.expires_at_ms(found).is_some() => None,
        _ => {
            write_value(cx.reply, db, Some(found));
            return Ok(());
        }
    };
    let mark = cx.reply.mark();
    write_value(cx.reply, db, Some(found));
    let event = if expires_at_ms.is_some_and(|expires_at_ms| expires_at_ms <= now_ms) {
        db.remove(key.hashed, found);
        "del"
    } else if db.set_expiry(&key, found, expires_at_ms).is_err() {
        cx.reply.truncate_to(mark);
        return Err(Error::OutOfMemory);
    } else if expires_at_ms.is_some() {
        "expire"
    } else {
        "persist"
    };
    cx.data.notify(EventClass::Generic, event, key.bytes);
    cx.data.dirty += 1;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{
        Expiration, ExpiryUnit, SetCondition, SetOptions, parse_expires_at_ms, parse_getex, set_keys,
    };
    use crate::command::core::spec::key_spec::{ACCESS, OW, RW, UPDATE};
    use crate::resp::args::OwnedArgs;
    use crate::resp::error::Error;

    fn words(line: &str) -> OwnedArgs {
        let words: Vec<&str> = line.split_whitespace().collect();
        OwnedArgs::from_slices(&words)
    }

    #[test]
    fn options_of_set_come_in_any_order() {
        let any = SetOptions::default();
        let seconds = |number| Expiration::Time(ExpiryUnit::Seconds, number);
        let accepted = [
            ("", any),
            ("nx", SetOptions { condition: SetCondition::IfAbsent, ..any }),
            ("NX NX", SetOptions { condition: SetCondition::IfAbsent, ..any }),
            ("get XX", SetOptions { condition: SetCondition::IfPresent, get: true, ..any }),
            ("NX GET", SetOptions { condition: SetCondition::IfAbsent, get: true, ..any }),
            ("IFEQ nx GET", SetOptions { condition: SetCondition::IfEqual(b"nx"), get: true, ..any }),
            ("EX ex", SetOptions { expiration: seconds(b"ex"), ..any }),
            ("EX 1 EX 2", SetOptions { expiration: seconds(b"2"), ..any }),
            ("KEEPTTL KEEPTTL", SetOptions { expiration: Expiration::Keep, ..any }),
            ("PXAT 5", SetOptions { expiration: Expiration::Time(ExpiryUnit::AtMilliseconds, b"5"), ..any }),
        ];
        for (line, expected) in accepted {
            assert_eq!(SetOptions::parse(words(line).as_args()), Ok(expected), "{line}");
        }
        for line in [
            "NX XX",
            "XX NX",
            "EX",
            "EX 1 PX 2",
            "EX 1 EXAT 2",
            "KEEPTTL EX 1",
            "EX 1 KEEPTTL",
            "PERSIST",
            "junk",
            "IFEQ",
            "IFEQ a IFEQ a",
            "IFEQ a NX",
            "XX IFEQ a",
            "GET EXAT",
        ] {
            assert_eq!(SetOptions::parse(words(line).as_args()), Err(Error::Syntax), "{line}");
        }
    }

    #[test]
    fn getex_takes_one_kind_of_expiration() {
        let accepted = [
            ("", Expiration::Unspecified),
            ("persist PERSIST", Expiration::Persist),
            ("PX 1 px 2", Expiration::Time(ExpiryUnit::Milliseconds, b"2")),
        ];
        for (line, expected) in accepted {
            assert_eq!(parse_getex(words(line).as_args()), Ok(expected), "{line}");
        }
        for line in ["KEEPTTL", "PERSIST EX 1", "EX 1 PERSIST", "EX 1 PX 1", "EX", "NX", "GET"] {
            assert_eq!(parse_getex(words(line).as_args()), Err(Error::Syntax), "{line}");
        }
    }

    #[test]
    fn times_out_of_range_are_errors() {
        const NOW_MS: u64 = 1_800_000_000_000;
        let accepted = [
            (ExpiryUnit::Seconds, "10", NOW_MS + 10_000),
            (ExpiryUnit::Milliseconds, "10", NOW_MS + 10),
            (ExpiryUnit::AtSeconds, "10", 10_000),
            (ExpiryUnit::AtMilliseconds, "9223372036854775807", i64::MAX as u64),
        ];
        for (unit, number, expected) in accepted {
            assert_eq!(
                parse_expires_at_ms(unit, number.as_bytes(), NOW_MS, "set"),
                Ok(expected),
                "{unit:?} {number}"
            );
        }
        let refused = [
            (ExpiryUnit::Seconds, "0"),
            (ExpiryUnit::AtSeconds, "-1"),
            (ExpiryUnit::Seconds, "9223372036854775"),
            (ExpiryUnit::AtSeconds, "9223372036854776"),
            (ExpiryUnit::Milliseconds, "9223372036854775807"),
        ];
        for (unit, number) in refused {
            let error = Err(Error::invalid_expire_time("set"));
            assert_eq!(
                parse_expires_at_ms(unit, number.as_bytes(), NOW_MS, "set"),
                error,
                "{unit:?} {number}"
            );
        }
        for number in ["", "x", "1.5", "+1", "9223372036854775808"] {
            assert_eq!(
                parse_expires_at_ms(ExpiryUnit::Seconds, number.as_bytes(), NOW_MS, "set"),
                Err(Error::NotAnInteger)
            );
        }
    }

    #[test]
    fn set_reads_its_key_only_with_get_or_ifeq() {
        let flags = |line: &str| {
            let mut seen = Vec::new();
            assert!(set_keys(words(line).as_args(), &mut |at, flags| seen.push((at, flags))));
            seen
        };
        assert_eq!(flags("SET get get"), [(1, OW | UPDATE)]);
        assert_eq!(flags("SET k v EX 1 get"), [(1, RW | ACCESS | UPDATE)]);
        assert_eq!(flags("SET k v ifeq a"), [(1, RW | ACCESS | UPDATE)]);
    }
}
