//! INCREX: increments an integer or a floating-point number within bounds, and sets its expiration
//! in the same step.

use crate::cache::rule_effects;
use crate::core::context::Cx;
use crate::core::options::Options;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, WRITE};
use crate::core::spec::key_spec::{ACCESS, RW, UPDATE};
use crate::data::access::KEY;
use crate::data::expire::GETEX_EXPIRATION;
use crate::data::long_double::{self, LongDouble, ParsedDecimal};
use crate::data::string::set_options::{Expiration, parse_expires_at_ms};
use crate::data::string::{find_string, number_text, store, string_row};
use larder_base::num::parse_i64;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_schema::Schema;
use larder_store::db::{ExpiryUpdate, Found};
use larder_store::key::Key;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[string_row("increx", increx)
        .arity(-2)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(RW | ACCESS | UPDATE)])
        .since("8.8.0")
        .complexity("O(1).")
        .summary("Increments the value of a key within bounds, and optionally sets its expiration. Returns the value and the applied increment.")
        .args(&[
        Arg::key("key", 0),
        Arg::one_of("increment", &[Arg::double("float").token("BYFLOAT"), Arg::integer("integer").token("BYINT")])
            .optional(),
        Arg::flag("saturate", "SATURATE").optional(),
        Arg::string("lowerbound").token("LBOUND").optional(),
        Arg::string("upperbound").token("UBOUND").optional(),
        Arg::one_of("expiration", GETEX_EXPIRATION).optional(),
        Arg::flag("enx", "ENX").optional(),
    ])
        .reply(Schema::OneOf(&[
        Schema::Tuple(&[Schema::Integer, Schema::Integer]),
        Schema::Tuple(&[Schema::Double, Schema::Double]),
    ]))
        .finish()];

/// A number, or one beyond the range of its type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Extended<N> {
    TooLow,
    Finite(N),
    TooHigh,
}

/// The type in which INCREX computes.
trait Number: Copy + Ord {
    const ZERO: Self;
    const MIN: Self;
    const MAX: Self;
    const EVENT: &'static str;
    /// Completes "LBOUND is not …".
    const EXPECTED: &'static str;
    /// The error for a value of a key that is no such number.
    const INVALID: Error;
    /// The error for an applied increment beyond the range of the type.
    const OVERFLOW: Error;

    fn parse(text: &[u8]) -> Option<Extended<Self>>;
    fn checked_add(self, other: Self) -> Option<Self>;
    fn checked_sub(self, other: Self) -> Option<Self>;
    fn text(self) -> String;
    fn write(self, reply: &mut Reply);
}

impl Number for i64 {
    const ZERO: Self = 0;
    const MIN: Self = i64::MIN;
    const MAX: Self = i64::MAX;
    const EVENT: &'static str = "incrby";
    const EXPECTED: &'static str = "an integer or out of range";
    const INVALID: Error = Error::NotAnInteger;
    const OVERFLOW: Error = Error::Fixed("ERR applied increment would overflow");

    fn parse(text: &[u8]) -> Option<Extended<Self>> {
        parse_i64(text).map(Extended::Finite)
    }

    fn checked_add(self, other: Self) -> Option<Self> {
        i64::checked_add(self, other)
    }

    fn checked_sub(self, other: Self) -> Option<Self> {
        i64::checked_sub(self, other)
    }

    fn text(self) -> String {
        self.to_string()
    }

    fn write(self, reply: &mut Reply) {
        reply.integer(self);
    }
}

impl Number for LongDouble {
    const ZERO: Self = LongDouble::ZERO;
    const MIN: Self = LongDouble::MAX.negated();
    const MAX: Self = LongDouble::MAX;
    const EVENT: &'static str = "incrbyfloat";
    const EXPECTED: &'static str = "a valid float";
    const INVALID: Error = Error::NotAFloat;
    const OVERFLOW: Error = Error::Fixed("ERR applied increment would be Infinity");

    fn parse(text: &[u8]) -> Option<Extended<Self>> {
        Some(match long_double::parse(text)? {
            // The addition turns -0 into 0, which compare as different.
            ParsedDecimal::Finite(number) => Extended::Finite(number.checked_add(Self::ZERO)?),
            ParsedDecimal::Infinite if text.starts_with(b"-") => Extended::TooLow,
            ParsedDecimal::Infinite => Extended::TooHigh,
        })
    }

    fn checked_add(self, other: Self) -> Option<Self> {
        LongDouble::checked_add(self, other)
    }

    fn checked_sub(self, other: Self) -> Option<Self> {
        LongDouble::checked_add(self, other.negated())
    }

    fn text(self) -> String {
        LongDouble::text(self)
    }

    fn write(self, reply: &mut Reply) {
        reply.double_text(self.text().as_bytes());
    }
}

/// Parses the number of an option, whose name the error has.
fn parse_option<N: Number>(name: &str, text: &[u8]) -> Result<Extended<N>, Error> {
    N::parse(text).ok_or_else(|| Error::err(format_args!("{name} is not {}", N::EXPECTED)))
}

fn parse_increment<N: Number>(text: &[u8]) -> Result<N, Error> {
    match parse_option("Increment", text)? {
        Extended::Finite(increment) => Ok(increment),
        _ => Err(Error::Fixed("ERR BYFLOAT increment cannot be Infinity")),
    }
}

#[derive(Clone, Copy, Debug)]
enum Increment {
    Integer(i64),
    Float(LongDouble),
}

#[derive(Clone, Copy, Debug, Default)]
struct IncrexOptions<'a> {
    increment: Option<Increment>,
    /// SATURATE: a sum beyond a bound becomes that bound. Otherwise it changes nothing.
    saturates: bool,
    /// LBOUND and UBOUND, whose type is known only after the last option.
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    expiration: Expiration<'a>,
    /// ENX: a present TTL stays.
    keeps_ttl: bool,
}

impl<'a> IncrexOptions<'a> {
    /// Parses the options in any order. None may be repeated.
    fn parse(words: Args<'a>) -> Result<Self, Error> {
        let mut options = Self::default();
        let mut words = Options::new(words);
        while let Some(name) = words.next_name() {
            let has_expiration = options.expiration != Expiration::Unspecified;
            match name.as_bytes() {
                b"byint" if options.increment.is_none() => {
                    options.increment = Some(Increment::Integer(parse_increment(words.value()?)?));
                }
                b"byfloat" if options.increment.is_none() => {
                    options.increment = Some(Increment::Float(parse_increment(words.value()?)?));
                }
                b"saturate" if !options.saturates => options.saturates = true,
                b"lbound" if options.lower.is_none() => options.lower = Some(words.value()?),
                b"ubound" if options.upper.is_none() => options.upper = Some(words.value()?),
                b"enx" if !options.keeps_ttl && options.expiration != Expiration::Persist => {
                    options.keeps_ttl = true
                }
                b"persist" if !has_expiration && !options.keeps_ttl => {
                    options.expiration = Expiration::Persist
                }
                name if !has_expiration => {
                    options.expiration = Expiration::parse_time(name, &mut words)?
                }
                _ => return Err(Error::Syntax),
            }
        }
        Ok(options)
    }

    /// The lower and the upper bound.
    fn bounds<N: Number>(&self) -> Result<[Extended<N>; 2], Error> {
        let lower = self.lower.map_or(Ok(Extended::Finite(N::MIN)), |text| {
            parse_option("LBOUND", text)
        })?;
        let upper = self.upper.map_or(Ok(Extended::Finite(N::MAX)), |text| {
            parse_option("UBOUND", text)
        })?;
        if lower > upper {
            return Err(Error::Fixed("ERR LBOUND can't be greater than UBOUND"));
        }
        Ok([lower, upper])
    }

    fn expiry(&self, now_ms: u64) -> Result<ExpiryUpdate, Error> {
        match self.expiration {
            Expiration::Time(unit, number) => {
                parse_expires_at_ms(unit, number, now_ms, "increx").map(ExpiryUpdate::At)
            }
            _ if self.keeps_ttl => Err(Error::Fixed("ERR ENX flag requires an expiration")),
            Expiration::Persist => Ok(ExpiryUpdate::Clear),
            Expiration::Unspecified | Expiration::Keep => Ok(ExpiryUpdate::Keep),
        }
    }
}

fn increx(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let options = IncrexOptions::parse(args.from_index(2))?;
    let key = cx.data.key(&args[1]);
    match options.increment.unwrap_or(Increment::Integer(1)) {
        Increment::Integer(increment) => add(cx, &key, increment, &options),
        Increment::Float(increment) => add(cx, &key, increment, &options),
    }
}

fn add<N: Number>(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    increment: N,
    options: &IncrexOptions<'_>,
) -> Result<(), Error> {
    let [lower, upper] = options.bounds::<N>()?;
    let expiry = options.expiry(cx.now_ms)?;

    let found = find_string(cx, key)?;
    let present = match number_text(cx.data.db(key), found).map(|text| N::parse(&text)) {
        None => N::ZERO,
        Some(Some(Extended::Finite(present))) => present,
        Some(Some(_)) => return Err(Error::Fixed("ERR value cannot be Infinity")),
        Some(None) => return Err(N::INVALID),
    };

    let overflow = if increment < N::ZERO {
        Extended::TooLow
    } else {
        Extended::TooHigh
    };
    let sum = present
        .checked_add(increment)
        .map_or(overflow, Extended::Finite);
    let bounded = sum.clamp(lower, upper);

    let [value, applied] = match bounded {
        Extended::Finite(value) if bounded == sum || options.saturates => {
            let applied = value.checked_sub(present).ok_or(N::OVERFLOW)?;
            let expiry = if options.keeps_ttl {
                unless_present(cx, key, found, expiry)
            } else {
                expiry
            };
            write(cx, key, found, value, expiry)?;
            [value, applied]
        }
        _ if options.saturates => return Err(N::OVERFLOW),
        _ => [present, N::ZERO],
    };

    cx.reply.array(2);
    value.write(cx.reply);
    applied.write(cx.reply);
    Ok(())
}

/// The expiration for ENX.
fn unless_present(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    found: Option<Found>,
    expiry: ExpiryUpdate,
) -> ExpiryUpdate {
    let present_ms =
        found.and_then(|found| rule_effects::requested_expires_at_ms(cx.data.db(key), found));
    if present_ms.is_some() {
        ExpiryUpdate::Keep
    } else {
        expiry
    }
}

/// Stores the new value. As in Redis, an expiration in the past deletes the key instead.
fn write<N: Number>(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    found: Option<Found>,
    value: N,
    expiry: ExpiryUpdate,
) -> Result<(), Error> {
    if matches!(expiry, ExpiryUpdate::At(expires_at_ms) if expires_at_ms <= cx.data.now_ms()) {
        cx.delete_key(key);
        return Ok(());
    }
    let had_ttl = found.is_some_and(|found| cx.data.db(key).expires_at_ms(found).is_some());
    store(cx, key, found, value.text().as_bytes(), N::EVENT, expiry)?;
    if had_ttl && expiry == ExpiryUpdate::Clear {
        cx.data.notify(EventClass::Generic, "persist", key.bytes);
    }
    Ok(())
}
