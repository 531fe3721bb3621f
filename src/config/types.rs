//! Value types of parameters: parsing, printing for CONFIG GET, and the form in the configuration
//! file.
//!
//! Parsing never panics. Errors say what the argument must be, in Redis's words where Redis has
//! them. Printed values parse back to the same value.

use crate::container;
use crate::error::InvalidValue;
use crate::param::ValueKind;
use larder_cache_policy::memory_budget::safe_limit_bytes;
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use toml_edit::{Array, Value as Toml};

/// The type of a parameter's field.
pub trait Value: Sized {
    /// The value that results from setting this one to `text`. The error says what the argument
    /// must be.
    fn with_text(&self, kind: &ValueKind, text: &str) -> Result<Self, InvalidValue>;
    /// Parses and stores `text`. On error the value is unchanged.
    fn assign(&mut self, kind: &ValueKind, text: &str) -> Result<(), InvalidValue> {
        *self = self.with_text(kind, text)?;
        Ok(())
    }
    /// The value as CONFIG GET shows it.
    fn print(&self, kind: &ValueKind) -> String;
    /// The value as the configuration file holds it.
    fn toml(&self, kind: &ValueKind) -> Toml {
        Toml::from(self.print(kind))
    }
    /// The valid values, to complete "expected …".
    fn expects(kind: &ValueKind) -> String;
}

/// Parses a memory size: digits and an optional unit, ignoring case.
///
/// Units are Redis's: b, k (1000), kb (1024), m, mb, g, gb, t, tb. Kubernetes's ki, mi, gi and ti
/// are binary, too. Returns `None` for other text and on overflow.
pub(crate) fn parse_memory(text: &str) -> Option<u64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let factor: u64 = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1000,
        "kb" | "ki" | "kib" => 1 << 10,
        "m" => 1_000_000,
        "mb" | "mi" | "mib" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" | "gi" | "gib" => 1 << 30,
        "t" => 1_000_000_000_000,
        "tb" | "ti" | "tib" => 1 << 40,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(factor)
}

/// The shortest text that [`parse_memory`] reads as `bytes`; binary units only.
fn print_memory(bytes: u64) -> String {
    for (unit, shift) in [("tb", 40), ("gb", 30), ("mb", 20), ("kb", 10)] {
        if bytes >= 1 << shift && bytes.trailing_zeros() >= shift {
            return format!("{}{unit}", bytes >> shift);
        }
    }
    bytes.to_string()
}

/// A memory size in the file: with a unit if it divides evenly, otherwise a bare number.
fn toml_memory(bytes: u64) -> Toml {
    match i64::try_from(bytes) {
        Ok(number) if print_memory(bytes) == number.to_string() => Toml::from(number),
        _ => Toml::from(print_memory(bytes)),
    }
}

fn parse_integer(kind: &ValueKind, text: &str) -> Result<i64, InvalidValue> {
    let number: i64 = text
        .parse()
        .map_err(|_| InvalidValue::new("argument couldn't be parsed into an integer"))?;
    match *kind {
        ValueKind::Integer { min, max } => within(number, min, max),
        _ => Ok(number),
    }
}

/// Checks a number against inclusive bounds.
fn within<T: PartialOrd + Display>(number: T, min: T, max: T) -> Result<T, InvalidValue> {
    if number < min || number > max {
        return Err(InvalidValue(format!(
            "argument must be between {min} and {max} inclusive"
        )));
    }
    Ok(number)
}

fn expects_integer(kind: &ValueKind) -> String {
    match *kind {
        ValueKind::Integer { min, max } if max >= i64::from(i32::MAX) => {
            format!("an integer of at least {min}")
        }
        ValueKind::Integer { min, max } => format!("an integer from {min} to {max}"),
        _ => String::from("an integer"),
    }
}

impl Value for bool {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        match text.to_ascii_lowercase().as_str() {
            "yes" => Ok(true),
            "no" => Ok(false),
            _ => Err(InvalidValue::new("argument must be 'yes' or 'no'")),
        }
    }

    fn print(&self, _: &ValueKind) -> String {
        String::from(if *self { "yes" } else { "no" })
    }

    fn toml(&self, _: &ValueKind) -> Toml {
        Toml::from(*self)
    }

    fn expects(_: &ValueKind) -> String {
        String::from("`yes` or `no`")
    }
}

impl Value for i64 {
    fn with_text(&self, kind: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        parse_integer(kind, text)
    }

    fn print(&self, _: &ValueKind) -> String {
        self.to_string()
    }

    fn toml(&self, _: &ValueKind) -> Toml {
        Toml::from(*self)
    }

    fn expects(kind: &ValueKind) -> String {
        expects_integer(kind)
    }
}

/// An integer, or a memory size where the row has [`ValueKind::Memory`].
impl Value for u64 {
    fn with_text(&self, kind: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        let ValueKind::Memory { min, max } = *kind else {
            return Ok(parse_integer(kind, text)? as u64);
        };
        let bytes = parse_memory(text)
            .ok_or_else(|| InvalidValue::new("argument must be a memory value"))?;
        within(bytes, min, max)
    }

    fn print(&self, _: &ValueKind) -> String {
        self.to_string()
    }

    fn toml(&self, kind: &ValueKind) -> Toml {
        match kind {
            ValueKind::Memory { .. } => toml_memory(*self),
            _ => Toml::from(*self as i64),
        }
    }

    fn expects(kind: &ValueKind) -> String {
        match *kind {
            ValueKind::Memory { min: 0, .. } => String::from("a memory size such as `64mb`"),
            ValueKind::Memory { min, .. } => {
                format!("a memory size of at least `{}`", print_memory(min))
            }
            _ => expects_integer(kind),
        }
    }
}

impl Value for u16 {
    fn with_text(&self, kind: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        Ok(within(parse_integer(kind, text)?, 0, Self::MAX.into())? as Self)
    }

    fn print(&self, _: &ValueKind) -> String {
        self.to_string()
    }

    fn toml(&self, _: &ValueKind) -> Toml {
        Toml::from(i64::from(*self))
    }

    fn expects(kind: &ValueKind) -> String {
        expects_integer(kind)
    }
}

impl Value for String {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        Ok(text.to_owned())
    }

    fn print(&self, _: &ValueKind) -> String {
        self.clone()
    }

    fn expects(_: &ValueKind) -> String {
        String::from("text")
    }
}

impl Value for Vec<String> {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        Ok(text
            .split([' ', ','])
            .filter(|word| !word.is_empty())
            .map(str::to_owned)
            .collect())
    }

    fn print(&self, _: &ValueKind) -> String {
        self.join(" ")
    }

    fn toml(&self, _: &ValueKind) -> Toml {
        self.iter().collect()
    }

    fn expects(_: &ValueKind) -> String {
        String::from("words, separated by spaces or commas")
    }
}

/// A parameter with a single valid value; see [`ValueKind::Only`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fixed;

impl Value for Fixed {
    fn with_text(&self, kind: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        match *kind {
            ValueKind::Only { value, .. } if text.eq_ignore_ascii_case(value) => Ok(Self),
            ValueKind::Only { value, why } => {
                Err(InvalidValue(format!("argument must be '{value}': {why}")))
            }
            _ => Err(InvalidValue::new("the parameter has a single valid value")),
        }
    }

    fn print(&self, kind: &ValueKind) -> String {
        match *kind {
            ValueKind::Only { value, .. } => String::from(value),
            _ => String::new(),
        }
    }

    fn toml(&self, kind: &ValueKind) -> Toml {
        match *kind {
            ValueKind::Only { value: "no", .. } => Toml::from(false),
            ValueKind::Only { value: "yes", .. } => Toml::from(true),
            _ => Toml::from(self.print(kind)),
        }
    }

    fn expects(kind: &ValueKind) -> String {
        format!("`{}`", Self.print(kind))
    }
}

/// A memory limit: bytes, a percentage of the available memory, or `auto`. 0 for no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryLimit {
    bytes: u64,
    source: LimitSource,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LimitSource {
    #[default]
    Bytes,
    Percent(u8),
    Auto,
}

impl MemoryLimit {
    /// A limit in bytes; 0 for none.
    pub const fn of_bytes(bytes: u64) -> Self {
        Self {
            bytes,
            source: LimitSource::Bytes,
        }
    }

    /// The limit in bytes; 0 for none. A percentage is resolved when it is parsed.
    #[inline]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    fn resolve(source: LimitSource) -> Result<Self, InvalidValue> {
        let available = container::memory_bytes().ok_or_else(|| {
            InvalidValue::new("cannot determine total memory; set maxmemory in bytes")
        })?;
        let bytes = match source {
            LimitSource::Percent(percent) => {
                (u128::from(available) * u128::from(percent) / 100) as u64
            }
            LimitSource::Bytes | LimitSource::Auto => safe_limit_bytes(available),
        };
        Ok(Self { bytes, source })
    }
}

impl Value for MemoryLimit {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        if text.eq_ignore_ascii_case("auto") {
            return Self::resolve(LimitSource::Auto);
        }
        match text.strip_suffix('%').map(str::parse) {
            Some(Ok(percent @ 1..=100)) => Self::resolve(LimitSource::Percent(percent)),
            Some(_) => Err(InvalidValue::new(
                "percentage argument must be between 1 and 100",
            )),
            None => parse_memory(text).map(Self::of_bytes).ok_or_else(|| {
                InvalidValue::new("argument must be a memory value or a percentage")
            }),
        }
    }

    fn print(&self, _: &ValueKind) -> String {
        self.bytes.to_string()
    }

    fn toml(&self, _: &ValueKind) -> Toml {
        match self.source {
            LimitSource::Auto => Toml::from("auto"),
            LimitSource::Percent(percent) => Toml::from(format!("{percent}%")),
            LimitSource::Bytes => toml_memory(self.bytes),
        }
    }

    fn expects(_: &ValueKind) -> String {
        String::from("`auto`, a memory size such as `64mb`, or a percentage such as `75%`")
    }
}

/// An address to listen on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BindAddress {
    /// `0.0.0.0` or `::` for all addresses of the family.
    pub ip: IpAddr,
    /// Whether the start ignores an address that this machine does not have (written `-::1`).
    pub optional: bool,
}

impl BindAddress {
    /// Parses an address, `*` (all of IPv4) or `::*` (all of IPv6), with a prefix `-` if it is
    /// optional.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, optional) = match text.strip_prefix('-') {
            Some(rest) => (rest, true),
            None => (text, false),
        };
        let ip = match address {
            "*" => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            "::*" => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            _ => address.parse().ok()?,
        };
        Some(Self { ip, optional })
    }
}

impl Display for BindAddress {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let dash = if self.optional { "-" } else { "" };
        write!(formatter, "{dash}{}", self.ip)
    }
}

impl Value for Vec<BindAddress> {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        let parsed: Option<Self> = text.split_whitespace().map(BindAddress::parse).collect();
        parsed.ok_or_else(|| {
            InvalidValue::new(
                "argument must be IP addresses, '*' or '::*', with a prefix '-' for optional ones",
            )
        })
    }

    fn print(&self, _: &ValueKind) -> String {
        let words: Vec<String> = self.iter().map(BindAddress::to_string).collect();
        words.join(" ")
    }

    fn toml(&self, _: &ValueKind) -> Toml {
        self.iter().map(BindAddress::to_string).collect()
    }

    fn expects(_: &ValueKind) -> String {
        String::from("IP addresses, `*` or `::*`, with a prefix `-` for optional ones")
    }
}

/// File permissions in octal; 0 to use the umask.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileMode(pub u32);

impl Value for FileMode {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        match u32::from_str_radix(text, 8) {
            Ok(mode) if mode <= 0o777 => Ok(Self(mode)),
            _ => Err(InvalidValue::new(
                "argument must be an octal mode from 0 to 777",
            )),
        }
    }

    fn print(&self, _: &ValueKind) -> String {
        format!("{:o}", self.0)
    }

    fn expects(_: &ValueKind) -> String {
        String::from("an octal mode from `0` to `777`")
    }
}

/// Percentiles that INFO prints for each command's latency.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Percentiles(pub Vec<f64>);

impl Value for Percentiles {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        let mut list = Vec::new();
        for word in text.split_whitespace() {
            let percent: f64 = word.parse().map_err(|_| {
                InvalidValue::new("Invalid latency-tracking-info-percentiles parameters")
            })?;
            if !(0.0..=100.0).contains(&percent) {
                return Err(InvalidValue::new(
                    "latency-tracking-info-percentiles parameters should sit between [0.0,100.0]",
                ));
            }
            list.push(percent);
        }
        Ok(Self(list))
    }

    fn print(&self, _: &ValueKind) -> String {
        let words: Vec<String> = self.0.iter().map(f64::to_string).collect();
        words.join(" ")
    }

    fn toml(&self, _: &ValueKind) -> Toml {
        let mut list = Array::new();
        for percent in &self.0 {
            if percent.fract() == 0.0 {
                list.push(*percent as i64);
            } else {
                list.push(*percent);
            }
        }
        Toml::from(list)
    }

    fn expects(_: &ValueKind) -> String {
        String::from("numbers from 0 to 100")
    }
}

/// Limits for the unread replies of a client; 0 for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputLimit {
    /// Closes the connection immediately when exceeded.
    pub hard_bytes: u64,
    /// Closes the connection when exceeded for `soft_seconds` without interruption.
    pub soft_bytes: u64,
    pub soft_seconds: u64,
}

impl OutputLimit {
    /// The group `class hard soft seconds`, with the sizes as `size` prints them.
    fn text(self, class: &str, size: fn(u64) -> String) -> String {
        let hard = size(self.hard_bytes);
        let soft = size(self.soft_bytes);
        format!("{class} {hard} {soft} {}", self.soft_seconds)
    }
}

/// [`OutputLimit`] by client class.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputLimits {
    pub normal: OutputLimit,
    pub replica: OutputLimit,
    /// Clients with a subscription.
    pub pubsub: OutputLimit,
}

impl OutputLimits {
    /// The classes by the names and order of CONFIG GET.
    fn classes(&self) -> [(&'static str, OutputLimit); 3] {
        [
            ("normal", self.normal),
            ("slave", self.replica),
            ("pubsub", self.pubsub),
        ]
    }
}

/// Groups of `class hard soft seconds`; omitted classes keep their limits.
impl Value for OutputLimits {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        let words: Vec<&str> = text.split_whitespace().collect();
        if words.is_empty() || !words.len().is_multiple_of(4) {
            return Err(InvalidValue::new(
                "Wrong number of arguments in buffer limit configuration.",
            ));
        }
        let mut changed = *self;
        for &[class, hard, soft, seconds] in words.as_chunks().0 {
            let target = match class.to_ascii_lowercase().as_str() {
                "normal" => &mut changed.normal,
                "replica" | "slave" => &mut changed.replica,
                "pubsub" => &mut changed.pubsub,
                _ => {
                    return Err(InvalidValue::new(
                        "Invalid client class specified in buffer limit configuration.",
                    ));
                }
            };
            let (Some(hard_bytes), Some(soft_bytes), Ok(soft_seconds)) = (
                parse_memory(hard),
                parse_memory(soft),
                seconds.parse::<u32>(),
            ) else {
                return Err(InvalidValue::new(
                    "Error in hard, soft or soft_seconds setting in buffer limit configuration.",
                ));
            };
            *target = OutputLimit {
                hard_bytes,
                soft_bytes,
                soft_seconds: u64::from(soft_seconds),
            };
        }
        Ok(changed)
    }

    fn print(&self, _: &ValueKind) -> String {
        let groups = self
            .classes()
            .map(|(class, limit)| limit.text(class, |bytes| bytes.to_string()));
        groups.join(" ")
    }

    fn toml(&self, _: &ValueKind) -> Toml {
        Toml::from_iter(self.classes().map(|(class, limit)| {
            let class = if class == "slave" { "replica" } else { class };
            limit.text(class, print_memory)
        }))
    }

    fn expects(_: &ValueKind) -> String {
        String::from("groups of `class hard soft seconds` (class: `normal`, `replica`, `pubsub`)")
    }
}

/// The name of a server; empty for the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeName(pub String);

impl NodeName {
    /// As for one label of a host name in DNS.
    const MAX_BYTES: usize = 63;

    /// Whether a name is short, and needs no quotes in gossip, in the log and in JSON.
    pub fn is_valid(text: &str) -> bool {
        let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte);
        text.len() <= Self::MAX_BYTES && text.bytes().all(is_safe)
    }
}

impl Value for NodeName {
    fn with_text(&self, kind: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        if !Self::is_valid(text) {
            return Err(InvalidValue::expected(&Self::expects(kind)));
        }
        Ok(Self(text.to_owned()))
    }

    fn print(&self, _: &ValueKind) -> String {
        self.0.clone()
    }

    fn expects(_: &ValueKind) -> String {
        format!(
            "up to {} letters, digits and the characters `-_.:`",
            Self::MAX_BYTES
        )
    }
}

#[cfg(test)]
mod tests {
    use super::{BindAddress, MemoryLimit, OutputLimits, Value, parse_memory, print_memory};
    use crate::param::ValueKind;

    #[test]
    fn memory_sizes_have_redis_units() {
        for (text, bytes) in [
            ("0", 0),
            ("1024", 1024),
            ("1k", 1000),
            ("1KB", 1024),
            ("64mb", 64 << 20),
            ("64Mi", 64 << 20),
            ("1Gb", 1 << 30),
            ("2t", 2_000_000_000_000),
            ("7b", 7),
        ] {
            assert_eq!(parse_memory(text), Some(bytes), "{text}");
        }
        for text in ["", "mb", "-1", "1.5gb", "1 mb", "10mbs", "99999999999tb"] {
            assert_eq!(parse_memory(text), None, "{text}");
        }
    }

    #[test]
    fn printed_memory_reads_back() {
        for bytes in [
            0,
            1,
            1023,
            1024,
            1536,
            64 << 20,
            (64 << 20) + 1,
            1 << 40,
            u64::MAX,
        ] {
            assert_eq!(parse_memory(&print_memory(bytes)), Some(bytes));
        }
        assert_eq!(print_memory(256 << 20), "256mb");
    }

    #[test]
    fn a_percentage_is_resolved_and_kept_for_the_file() {
        let mut limit = MemoryLimit::default();
        limit.assign(&ValueKind::Typed, "50%").expect("half of it");
        let half = limit.bytes();
        limit.assign(&ValueKind::Typed, "100%").expect("all of it");
        assert!(half > 0 && limit.bytes() / 2 == half);
        assert_eq!(limit.toml(&ValueKind::Typed).as_str(), Some("100%"));
        assert!(limit.assign(&ValueKind::Typed, "0%").is_err());
        assert!(limit.assign(&ValueKind::Typed, "101%").is_err());
        assert_eq!(limit.bytes() / 2, half);
    }

    #[test]
    fn addresses_may_be_optional_or_all() {
        let shown = |text| BindAddress::parse(text).map(|address| address.to_string());
        assert_eq!(shown("-::1").as_deref(), Some("-::1"));
        assert_eq!(shown("*").as_deref(), Some("0.0.0.0"));
        assert_eq!(shown("-::*").as_deref(), Some("-::"));
        assert_eq!(shown("localhost"), None);
    }

    #[test]
    fn output_limits_change_only_the_classes_named() {
        let mut limits = OutputLimits::default();
        limits
            .assign(&ValueKind::Typed, "normal 1mb 2mb 60 REPLICA 3 4 5")
            .expect("two classes");
        limits
            .assign(&ValueKind::Typed, "pubsub 6 7 8")
            .expect("one class");
        assert_eq!(
            limits.print(&ValueKind::Typed),
            "normal 1048576 2097152 60 slave 3 4 5 pubsub 6 7 8"
        );
        let before = limits;
        for wrong in [
            "",
            "normal 1 2",
            "normal 9 9 9 master 1 2 3",
            "pubsub 1 2 3s",
            "pubsub 1 2 -3",
        ] {
            assert!(limits.assign(&ValueKind::Typed, wrong).is_err(), "{wrong}");
        }
        assert_eq!(limits, before);
    }
}
