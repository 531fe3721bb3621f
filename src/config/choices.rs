//! Parameter types with a fixed set of names: enumerations and keyspace event classes.

use crate::error::InvalidValue;
use crate::param::ValueKind;
use crate::types::Value;
pub use larder_cache_policy::eviction_policy::Policy as EvictionPolicy;

/// An enumeration that a parameter can hold. A variant's first name is printed; further names are
/// synonyms.
trait Choice: Copy + PartialEq + 'static {
    /// Names and their variants, in the order in which errors list them.
    const NAMES: &'static [(&'static str, Self)];
}

/// The printed names, without synonyms.
fn names<T: Choice>() -> Vec<&'static str> {
    let mut seen: Vec<T> = Vec::new();
    let mut list = Vec::new();
    for &(name, choice) in T::NAMES {
        if !seen.contains(&choice) {
            seen.push(choice);
            list.push(name);
        }
    }
    list
}

impl<T: Choice> Value for T {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        let found = T::NAMES
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(text));
        found.map(|&(_, choice)| choice).ok_or_else(|| {
            let names = names::<T>().join(", ");
            InvalidValue(format!("argument(s) must be one of the following: {names}"))
        })
    }

    fn print(&self, _: &ValueKind) -> String {
        T::NAMES
            .iter()
            .find(|(_, choice)| choice == self)
            .map_or_else(String::new, |(name, _)| String::from(*name))
    }

    fn expects(_: &ValueKind) -> String {
        let quoted: Vec<String> = names::<T>()
            .iter()
            .map(|name| format!("`{name}`"))
            .collect();
        quoted.join(", ")
    }
}

impl Choice for EvictionPolicy {
    const NAMES: &'static [(&'static str, Self)] = Self::ALL;
}

/// Value of `compression`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    No,
    /// From half of `maxmemory` on.
    #[default]
    Auto,
    Yes,
}

impl Choice for Compression {
    const NAMES: &'static [(&'static str, Self)] =
        &[("no", Self::No), ("auto", Self::Auto), ("yes", Self::Yes)];
}

/// Minimum severity of log lines, least severe first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogLevel {
    Debug,
    /// One line per connection, and more.
    Verbose,
    #[default]
    Notice,
    Warning,
    Error,
    /// Disables logging.
    Nothing,
}

impl Choice for LogLevel {
    const NAMES: &'static [(&'static str, Self)] = &[
        ("debug", Self::Debug),
        ("verbose", Self::Verbose),
        ("notice", Self::Notice),
        ("warning", Self::Warning),
        ("error", Self::Error),
        ("nothing", Self::Nothing),
        ("trace", Self::Debug),
        ("info", Self::Notice),
        ("warn", Self::Warning),
        ("off", Self::Nothing),
    ];
}

/// Format of a log line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl Choice for LogFormat {
    const NAMES: &'static [(&'static str, Self)] = &[("text", Self::Text), ("json", Self::Json)];
}

/// Writes whose replies wait until all in-sync replicas have them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriteAcks {
    /// The command decides: see `AckRule` in `command/core/spec/handling.rs`.
    #[default]
    Auto,
    All,
    None,
}

impl Choice for WriteAcks {
    const NAMES: &'static [(&'static str, Self)] = &[
        ("auto", Self::Auto),
        ("all", Self::All),
        ("none", Self::None),
    ];
}

/// Value of `tls-auth-clients`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAuth {
    #[default]
    Yes,
    No,
    Optional,
}

impl Choice for ClientAuth {
    const NAMES: &'static [(&'static str, Self)] = &[
        ("no", Self::No),
        ("yes", Self::Yes),
        ("optional", Self::Optional),
    ];
}

/// Value of `tls-auth-clients-user`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CertificateUser {
    #[default]
    Off,
    CommonName,
}

impl Choice for CertificateUser {
    const NAMES: &'static [(&'static str, Self)] = &[("off", Self::Off), ("CN", Self::CommonName)];
}

/// Value of `tls-protocols`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsVersions {
    #[default]
    Both,
    Only12,
    Only13,
}

impl Value for TlsVersions {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        let lower = text.to_ascii_lowercase();
        let words: Vec<&str> = lower.split_whitespace().collect();
        let is_known = words
            .iter()
            .all(|word| ["tlsv1", "tlsv1.1", "tlsv1.2", "tlsv1.3"].contains(word));
        match (words.contains(&"tlsv1.2"), words.contains(&"tlsv1.3")) {
            _ if words.is_empty() => Ok(Self::Both),
            (true, true) if is_known => Ok(Self::Both),
            (true, false) if is_known => Ok(Self::Only12),
            (false, true) if is_known => Ok(Self::Only13),
            _ => Err(InvalidValue::expected("'TLSv1.2', 'TLSv1.3' or both")),
        }
    }

    fn print(&self, _: &ValueKind) -> String {
        String::from(match self {
            Self::Both => "",
            Self::Only12 => "TLSv1.2",
            Self::Only13 => "TLSv1.3",
        })
    }

    fn expects(_: &ValueKind) -> String {
        String::from("`TLSv1.2`, `TLSv1.3` or both")
    }
}

/// Value of `acl-pubsub-default`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InitialChannels {
    #[default]
    None,
    All,
}

impl Choice for InitialChannels {
    const NAMES: &'static [(&'static str, Self)] =
        &[("allchannels", Self::All), ("resetchannels", Self::None)];
}

/// Clients that may run a protected command, as in `enable-debug-command`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Allowed {
    #[default]
    No,
    Yes,
    /// Clients on this machine: loopback or unix socket.
    Local,
}

impl Choice for Allowed {
    const NAMES: &'static [(&'static str, Self)] =
        &[("no", Self::No), ("yes", Self::Yes), ("local", Self::Local)];
}

/// Fsync policy of the append-only file. Larder has no such file; the parameter is accepted without
/// effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AppendFsync {
    #[default]
    EverySec,
    Always,
    No,
}

impl Choice for AppendFsync {
    const NAMES: &'static [(&'static str, Self)] = &[
        ("everysec", Self::EverySec),
        ("always", Self::Always),
        ("no", Self::No),
    ];
}

/// Keyspace event classes of `notify-keyspace-events`, as bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceEvents(pub u32);

impl KeyspaceEvents {
    /// `K`: publish to `__keyspace@<db>__:<key>`.
    pub const KEYSPACE: u32 = 1;
    /// `E`: publish to `__keyevent@<db>__:<event>`.
    pub const KEYEVENT: u32 = 1 << 1;
    /// `g`: commands for any type, such as DEL, EXPIRE and RENAME.
    pub const GENERIC: u32 = 1 << 2;
    pub const STRING: u32 = 1 << 3;
    pub const LIST: u32 = 1 << 4;
    pub const SET: u32 = 1 << 5;
    pub const HASH: u32 = 1 << 6;
    pub const ZSET: u32 = 1 << 7;
    pub const EXPIRED: u32 = 1 << 8;
    pub const EVICTED: u32 = 1 << 9;
    pub const STREAM: u32 = 1 << 10;
    /// `m`: reads of missing keys; not part of `A`.
    pub const MISS: u32 = 1 << 11;
    /// `d`: module events; accepted, never published.
    pub const MODULE: u32 = 1 << 12;
    /// `n`: new keys; not part of `A`.
    pub const NEW: u32 = 1 << 13;
    /// The classes that `A` selects.
    pub const ALL: u32 = Self::GENERIC
        | Self::STRING
        | Self::LIST
        | Self::SET
        | Self::HASH
        | Self::ZSET
        | Self::EXPIRED
        | Self::EVICTED
        | Self::STREAM
        | Self::MODULE;

    /// The members of `A`, in Redis's printing order.
    const LETTERS: [(char, u32); 10] = [
        ('g', Self::GENERIC),
        ('$', Self::STRING),
        ('l', Self::LIST),
        ('s', Self::SET),
        ('h', Self::HASH),
        ('z', Self::ZSET),
        ('x', Self::EXPIRED),
        ('e', Self::EVICTED),
        ('t', Self::STREAM),
        ('d', Self::MODULE),
    ];
    /// Letters outside `A`.
    const MARKS: [(char, u32); 4] = [
        ('K', Self::KEYSPACE),
        ('E', Self::KEYEVENT),
        ('m', Self::MISS),
        ('n', Self::NEW),
    ];
}

impl Value for KeyspaceEvents {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        let mut bits = 0;
        for letter in text.chars() {
            let known = Self::LETTERS
                .iter()
                .chain(&Self::MARKS)
                .find(|(known, _)| *known == letter);
            bits |= match (letter, known) {
                ('A', _) => Self::ALL,
                (_, Some((_, bit))) => *bit,
                _ => {
                    return Err(InvalidValue::new(
                        "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.",
                    ));
                }
            };
        }
        Ok(Self(bits))
    }

    fn print(&self, _: &ValueKind) -> String {
        let letters_in = |table: &[(char, u32)]| -> String {
            let selected = table.iter().filter(|(_, bit)| self.0 & bit != 0);
            selected.map(|(letter, _)| letter).collect()
        };
        let classes = if self.0 & Self::ALL == Self::ALL {
            "A".to_owned()
        } else {
            letters_in(&Self::LETTERS)
        };
        classes + &letters_in(&Self::MARKS)
    }

    fn expects(_: &ValueKind) -> String {
        String::from("letters out of `Ag$lshzxeKEtmdn`")
    }
}

#[cfg(test)]
mod tests {
    use super::{EvictionPolicy, KeyspaceEvents, LogLevel};
    use crate::param::ValueKind;
    use crate::types::Value;

    #[test]
    fn synonyms_are_read_and_never_printed() {
        let mut level = LogLevel::default();
        level.assign(&ValueKind::Typed, "WARN").expect("a synonym");
        assert_eq!(level.print(&ValueKind::Typed), "warning");
        let why = level
            .assign(&ValueKind::Typed, "loud")
            .expect_err("no such level");
        assert_eq!(
            why.to_string(),
            "argument(s) must be one of the following: debug, verbose, notice, warning, error, nothing"
        );
    }

    #[test]
    fn policies_have_redis_names() {
        assert_eq!(EvictionPolicy::default().name(), "volatile-or-string-lru");
        assert!(EvictionPolicy::VolatileTtl.is_volatile());
        assert!(!EvictionPolicy::NoEviction.is_volatile());
    }

    #[test]
    fn event_classes_print_as_redis_prints_them() {
        for (given, printed) in [
            ("KEA", "AKE"),
            ("AKEm", "AKEm"),
            ("gKE", "gKE"),
            ("$lshzxeKE", "$lshzxeKE"),
            ("Kdt", "tdK"),
            ("g$lshzxetdmKE", "AKEm"),
            ("", ""),
        ] {
            let mut events = KeyspaceEvents::default();
            events.assign(&ValueKind::Typed, given).expect(given);
            assert_eq!(events.print(&ValueKind::Typed), printed);
        }
        assert!(
            KeyspaceEvents::default()
                .assign(&ValueKind::Typed, "KQ")
                .is_err()
        );
    }
}
