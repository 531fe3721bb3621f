//! The options of SET, MSETEX and GETEX.
//!
//! The key's flags for ACL rules and the wait for replicas follow from the parsed options, so a
//! value or a tag that reads like an option changes neither.

use crate::core::options::Options;
use crate::core::spec::key_spec::{ACCESS, KeyFlags, OW, RW, UPDATE};
use crate::data::expire::ExpiryUnit;
use crate::data::string::compare::Comparison;
use larder_base::num::parse_i64;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_store::db::{Db, ExpiryUpdate, Found};
use larder_store::string_attributes::{AttributesBuf, CacheTag, TAG_BYTES_MAX, TAGS_MAX};
use larder_store::value::ValueType;

const INVALID_STALE_TIME: Error = Error::Fixed("ERR invalid stale time in 'set' command");

/// Visits SET's key, whose flags depend on the options.
pub(super) fn set_keys(args: Args<'_>, visit: &mut dyn FnMut(usize, KeyFlags)) -> bool {
    let reads = SetOptions::parse(args.from_index(3)).is_ok_and(|options| {
        options.get || matches!(options.condition, SetCondition::Compares(..))
    });
    visit(
        1,
        if reads {
            RW | ACCESS | UPDATE
        } else {
            OW | UPDATE
        },
    );
    true
}

/// Whether SET has a condition or returns the old value, as a lock or a swap needs.
pub(super) fn has_condition_or_get(args: Args<'_>) -> bool {
    let is_usual = args.len() <= 3 || args.len() == 5 && args[3].eq_ignore_ascii_case(b"ex");
    !is_usual
        && SetOptions::parse(args.from_index(3)).is_ok_and(|options| !options.is_unconditional())
}

/// Parses the number of an expiration option and returns it as a Unix timestamp in ms.
///
/// # Errors
/// The text is not an integer, or the number is not positive or too large. The error names
/// `command`.
pub(super) fn parse_expires_at_ms(
    unit: ExpiryUnit,
    number: &[u8],
    now_ms: u64,
    command: &'static str,
) -> Result<u64, Error> {
    let Some(number) = parse_i64(number) else {
        return Err(Error::NotAnInteger);
    };
    let expires_at_ms = if number > 0 {
        unit.timestamp_ms(number, now_ms)
    } else {
        None
    };
    expires_at_ms
        .map(i64::unsigned_abs)
        .ok_or_else(|| Error::invalid_expire_time(command))
}

/// The expiration that the options request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Expiration<'a> {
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
    /// Parses EX, PX, EXAT or PXAT with its number.
    #[inline]
    pub(super) fn parse_time(name: &[u8], words: &mut Options<'a>) -> Result<Self, Error> {
        let Some(unit) = ExpiryUnit::of_option(name) else {
            return Err(Error::Syntax);
        };
        Ok(Self::Time(unit, words.value()?))
    }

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
pub(super) enum SetCondition<'a> {
    #[default]
    Always,
    /// NX: the key does not exist.
    IfAbsent,
    /// XX: the key exists.
    IfPresent,
    /// IFEQ, IFNE, IFDEQ or IFDNE, with its operand.
    Compares(Comparison, &'a [u8]),
}

impl SetCondition<'_> {
    /// Whether the condition holds.
    ///
    /// # Errors
    /// `WRONGTYPE` if it compares with a value that is not a string, or the error of the
    /// comparison.
    pub(super) fn holds(self, db: &Db, found: Option<Found>) -> Result<bool, Error> {
        Ok(match self {
            Self::Always => true,
            Self::IfAbsent => found.is_none(),
            Self::IfPresent => found.is_some(),
            Self::Compares(..)
                if found.is_some_and(|found| db.value_type(found) != ValueType::String) =>
            {
                return Err(Error::WrongType);
            }
            Self::Compares(comparison, operand) => comparison.holds(
                found.and_then(|found| db.plain_string(found)).as_deref(),
                operand,
            )?,
        })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SetOptions<'a> {
    pub condition: SetCondition<'a>,
    /// GET: reply with the old value.
    pub get: bool,
    pub expiration: Expiration<'a>,
    /// STALE: the stale window, where 0 is none.
    pub stale_seconds: Option<u32>,
    /// TAGS: at most [`TAGS_MAX`] valid names.
    pub tags: Option<Args<'a>>,
    /// LEASE: the token of a fill lease.
    pub token: Option<&'a [u8]>,
}

impl<'a> SetOptions<'a> {
    /// Parses the options after the value, in any order.
    ///
    /// # Errors
    /// An unknown option, or one that conflicts with an earlier one.
    pub(super) fn parse(words: Args<'a>) -> Result<Self, Error> {
        let mut options = Self::default();
        let mut words = Options::new(words);
        while let Some(name) = words.next_name() {
            match name.as_bytes() {
                b"nx" => options.require(SetCondition::IfAbsent)?,
                b"xx" => options.require(SetCondition::IfPresent)?,
                name @ (b"ifeq" | b"ifne" | b"ifdeq" | b"ifdne")
                    if options.condition == SetCondition::Always =>
                {
                    let comparison = Comparison::of_option(name).ok_or(Error::Syntax)?;
                    options.condition = SetCondition::Compares(comparison, words.value()?);
                }
                b"get" => options.get = true,
                b"lease" if options.token.is_none() => options.token = Some(words.value()?),
                b"keepttl" => options.expiration.replace(Expiration::Keep)?,
                b"stale" if options.stale_seconds.is_none() => {
                    let seconds = u32::try_from(words.integer()?);
                    options.stale_seconds = Some(seconds.map_err(|_| INVALID_STALE_TIME)?);
                }
                b"tags" if options.tags.is_none() => options.tags = Some(parse_tags(&mut words)?),
                name => options
                    .expiration
                    .replace(Expiration::parse_time(name, &mut words)?)?,
            }
        }
        Ok(options)
    }

    /// Whether the write has neither a condition nor GET, as a lock or a swap would.
    #[inline]
    pub(super) fn is_unconditional(&self) -> bool {
        !self.get && self.condition == SetCondition::Always
    }

    /// Parses the options of MSETEX: those of SET that concern neither a value nor its attributes.
    ///
    /// # Errors
    /// As for [`Self::parse`].
    pub(super) fn parse_msetex(words: Args<'a>) -> Result<Self, Error> {
        let options = Self::parse(words).map_err(|_| Error::Syntax)?;
        let allowed = Self {
            condition: options.condition,
            expiration: options.expiration,
            ..Self::default()
        };
        let compares = matches!(options.condition, SetCondition::Compares(..));
        if options == allowed && !compares {
            Ok(options)
        } else {
            Err(Error::Syntax)
        }
    }

    /// The expiration to store.
    ///
    /// # Errors
    /// As for [`parse_expires_at_ms`].
    #[inline]
    pub(super) fn expiry(&self, now_ms: u64, command: &'static str) -> Result<ExpiryUpdate, Error> {
        Ok(match self.expiration {
            Expiration::Keep => ExpiryUpdate::Keep,
            Expiration::Time(unit, number) => {
                ExpiryUpdate::At(parse_expires_at_ms(unit, number, now_ms, command)?)
            }
            Expiration::Unspecified | Expiration::Persist => ExpiryUpdate::Clear,
        })
    }

    /// Whether the new value may have attributes. Most have none.
    #[inline]
    pub(super) fn has_attributes(&self) -> bool {
        self.stale_seconds.is_some() || self.tags.is_some() || self.expiration == Expiration::Keep
    }

    /// The attributes of the value that replaces `found`. KEEPTTL keeps the stale window, but not
    /// the tags.
    ///
    /// # Errors
    /// The key would have a stale window, but no TTL.
    pub(super) fn attributes(
        &self,
        db: &Db,
        found: Option<Found>,
        cost_ms: u16,
    ) -> Result<AttributesBuf, Error> {
        let kept = found.filter(|_| self.expiration == Expiration::Keep);
        let kept = kept.map(|found| db.metadata(found)).unwrap_or_default();
        let stale_seconds = self
            .stale_seconds
            .unwrap_or(kept.attributes.stale_seconds());
        let has_ttl =
            kept.expires_at_ms.is_some() || matches!(self.expiration, Expiration::Time(..));
        if stale_seconds > 0 && !has_ttl {
            return Err(Error::Fixed(
                "ERR STALE needs a TTL: add EX, PX, EXAT or PXAT",
            ));
        }
        let tags = self
            .tags
            .into_iter()
            .flat_map(Args::iter)
            .filter_map(CacheTag::new);
        let attributes = AttributesBuf::new(stale_seconds, cost_ms, tags);
        Ok(if kept.attributes.has_rule_ttl() {
            attributes.with_rule_ttl()
        } else {
            attributes
        })
    }

    fn require(&mut self, condition: SetCondition<'a>) -> Result<(), Error> {
        if self.condition != SetCondition::Always && self.condition != condition {
            return Err(Error::Syntax);
        }
        self.condition = condition;
        Ok(())
    }
}

/// Parses the number of tags and their names.
#[inline(never)]
fn parse_tags<'a>(words: &mut Options<'a>) -> Result<Args<'a>, Error> {
    let count = usize::try_from(words.integer()?)
        .ok()
        .filter(|&count| count <= TAGS_MAX);
    let count = count.ok_or_else(|| {
        Error::err(format!(
            "the number of tags must be between 0 and {TAGS_MAX}"
        ))
    })?;
    let names = words.values(count)?;
    check_tags(names)?;
    Ok(names)
}

/// Checks the names of cache tags.
///
/// # Errors
/// One of them is empty or too long.
pub(crate) fn check_tags(names: Args<'_>) -> Result<(), Error> {
    if names.iter().any(|name| CacheTag::new(name).is_none()) {
        return Err(Error::err(format!(
            "a tag must have between 1 and {TAG_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}

/// Parses the options of GETEX: at most one kind, of which the last one counts.
pub(super) fn parse_getex(words: Args<'_>) -> Result<Expiration<'_>, Error> {
    let mut expiration = Expiration::Unspecified;
    let mut words = Options::new(words);
    while let Some(name) = words.next_name() {
        expiration.replace(match name.as_bytes() {
            b"persist" => Expiration::Persist,
            name => Expiration::parse_time(name, &mut words)?,
        })?;
    }
    Ok(expiration)
}

#[cfg(test)]
mod tests {
    use super::{
        Comparison, Expiration, ExpiryUnit, SetCondition, SetOptions, has_condition_or_get,
        parse_expires_at_ms, parse_getex, set_keys,
    };
    use crate::core::spec::key_spec::{ACCESS, OW, RW, UPDATE};
    use larder_resp::args::OwnedArgs;
    use larder_resp::error::Error;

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
            (
                "nx",
                SetOptions {
                    condition: SetCondition::IfAbsent,
                    ..any
                },
            ),
            (
                "NX NX",
                SetOptions {
                    condition: SetCondition::IfAbsent,
                    ..any
                },
            ),
            (
                "get XX",
                SetOptions {
                    condition: SetCondition::IfPresent,
                    get: true,
                    ..any
                },
            ),
            (
                "NX GET",
                SetOptions {
                    condition: SetCondition::IfAbsent,
                    get: true,
                    ..any
                },
            ),
            (
                "IFEQ nx GET",
                SetOptions {
                    condition: SetCondition::Compares(Comparison::Equal, b"nx"),
                    get: true,
                    ..any
                },
            ),
            (
                "EX ex",
                SetOptions {
                    expiration: seconds(b"ex"),
                    ..any
                },
            ),
            (
                "EX 1 EX 2",
                SetOptions {
                    expiration: seconds(b"2"),
                    ..any
                },
            ),
            (
                "KEEPTTL KEEPTTL",
                SetOptions {
                    expiration: Expiration::Keep,
                    ..any
                },
            ),
            (
                "PXAT 5",
                SetOptions {
                    expiration: Expiration::Time(ExpiryUnit::AtMilliseconds, b"5"),
                    ..any
                },
            ),
        ];
        for (line, expected) in accepted {
            assert_eq!(
                SetOptions::parse(words(line).as_args()),
                Ok(expected),
                "{line}"
            );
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
            "STALE",
            "STALE 1 STALE 1",
            "TAGS 2 a",
            "TAGS 1 a b",
            "TAGS 1 a TAGS 1 b",
        ] {
            assert_eq!(
                SetOptions::parse(words(line).as_args()),
                Err(Error::Syntax),
                "{line}"
            );
        }
    }

    #[test]
    fn getex_takes_one_kind_of_expiration() {
        let accepted = [
            ("", Expiration::Unspecified),
            ("persist PERSIST", Expiration::Persist),
            (
                "PX 1 px 2",
                Expiration::Time(ExpiryUnit::Milliseconds, b"2"),
            ),
        ];
        for (line, expected) in accepted {
            assert_eq!(parse_getex(words(line).as_args()), Ok(expected), "{line}");
        }
        for line in [
            "KEEPTTL",
            "PERSIST EX 1",
            "EX 1 PERSIST",
            "EX 1 PX 1",
            "EX",
            "NX",
            "GET",
        ] {
            assert_eq!(
                parse_getex(words(line).as_args()),
                Err(Error::Syntax),
                "{line}"
            );
        }
    }

    #[test]
    fn times_out_of_range_are_errors() {
        const NOW_MS: u64 = 1_800_000_000_000;
        let accepted = [
            (ExpiryUnit::Seconds, "10", NOW_MS + 10_000),
            (ExpiryUnit::Milliseconds, "10", NOW_MS + 10),
            (ExpiryUnit::AtSeconds, "10", 10_000),
            (
                ExpiryUnit::AtMilliseconds,
                "9223372036854775807",
                i64::MAX as u64,
            ),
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
            assert!(set_keys(words(line).as_args(), &mut |at, flags| seen
                .push((at, flags))));
            seen
        };
        assert_eq!(flags("SET get get"), [(1, OW | UPDATE)]);
        assert_eq!(flags("SET k v EX 1 get"), [(1, RW | ACCESS | UPDATE)]);
        assert_eq!(flags("SET k v ifeq a"), [(1, RW | ACCESS | UPDATE)]);
        assert_eq!(flags("SET k v TAGS 2 get ifeq"), [(1, OW | UPDATE)]);
    }

    #[test]
    fn a_tag_is_no_condition() {
        assert!(!has_condition_or_get(
            words("SET k v TAGS 2 nx get").as_args()
        ));
        assert!(has_condition_or_get(
            words("SET k v TAGS 1 nx get").as_args()
        ));
    }
}
