//! The keys and the options of a rule, and its text:
//! `prefix [DB n] [GUARD yes|no] [REFRESH yes|no] [JITTER percent] …`.
//!
//! PREFIX SET has these words as arguments. The configuration, the slot table and `dir` have them
//! as lines. In a line, `""` is the empty prefix, and `\xHH` stands for any byte, such as a space.

use std::collections::BTreeMap;
use std::fmt;

use larder_base::limits::DATABASES_MAX;
use larder_base::num::parse_u64;

/// Rules of the configuration, and again rules of PREFIX SET. Each has its own labels in the
/// metrics.
pub const RULES_MAX: usize = 1000;
/// Longest prefix of a rule.
const PREFIX_BYTES_MAX: usize = 128;
/// Largest `JITTER`.
const JITTER_PERCENT_MAX: u8 = 50;

/// Rules by their keys.
pub type RuleDefinitions = BTreeMap<RuleScope, RuleOptions>;

/// The keys of a rule. No two rules have the same scope.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RuleScope {
    pub prefix: Box<[u8]>,
    /// `None` for all databases.
    pub db: Option<usize>,
}

/// The effects of a rule. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RuleOptions {
    /// `GUARD yes`: readers of a missing key wait for the client that loads it.
    pub guard: bool,
    /// `REFRESH yes`: one reader gets null shortly before a filled key expires. It includes
    /// `guard`.
    pub refresh: bool,
    /// `JITTER`: the largest part by which a TTL is shortened.
    pub jitter_percent: u8,
    /// `TTL`: the TTL of a string that is written without one; 0 for none.
    pub ttl_seconds: u32,
    /// `MAXTTL`: the longest TTL of a string; 0 for no limit.
    pub max_ttl_seconds: u32,
    /// `EVICT no`: the keys are never evicted.
    pub is_pinned: bool,
    /// `COMPRESS no`: the values are never compressed, and no dictionary is trained on them.
    pub is_plain: bool,
}

impl RuleOptions {
    /// The value of `TTL` in ms.
    pub fn default_ttl_ms(self) -> Option<u64> {
        (self.ttl_seconds != 0).then_some(u64::from(self.ttl_seconds) * 1000)
    }

    /// Shortens a TTL to `MAXTTL`. `None` stands for no TTL.
    pub fn limit_ttl_ms(self, ttl_ms: Option<u64>) -> Option<u64> {
        match u64::from(self.max_ttl_seconds) * 1000 {
            0 => ttl_ms,
            max_ms => Some(ttl_ms.map_or(max_ms, |ttl_ms| ttl_ms.min(max_ms))),
        }
    }
}

/// The reason why words are no rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    #[error(
        "syntax error: unknown or repeated option '{0}'; use DB, GUARD, REFRESH, JITTER, TTL, MAXTTL, EVICT or COMPRESS"
    )]
    Option(String),
    #[error("{0} must be 'yes' or 'no'")]
    NotYesOrNo(&'static str),
    #[error("{0} must be an integer between 0 and {1}")]
    OutOfRange(&'static str, u64),
    /// The option with its value.
    #[error(
        "{0} ends keys early, which breaks sessions, locks and revoked tokens, so it cannot hold for all keys; \
         name the prefix or the database of the cached copies, as in `page: {0}` or `\"\" DB 1 {0}`"
    )]
    EndsAllKeysEarly(String),
    #[error("REFRESH yes includes GUARD yes; remove GUARD no")]
    RefreshWithoutGuard,
    #[error("TTL must not exceed MAXTTL")]
    TtlAboveMax,
    #[error("a prefix must not exceed {PREFIX_BYTES_MAX} bytes")]
    LongPrefix,
    #[error(
        "there must not be more than {RULES_MAX} rules; use shorter prefixes that cover more keys"
    )]
    TooMany,
    #[error("there are two rules for {0}; keep one of them")]
    Repeated(RuleScope),
}

/// Parses a prefix and the words after it.
///
/// # Errors
/// The first mistake.
pub fn parse<'a>(
    prefix: &[u8],
    mut words: impl Iterator<Item = &'a [u8]>,
) -> Result<(RuleScope, RuleOptions), RuleError> {
    if prefix.len() > PREFIX_BYTES_MAX {
        return Err(RuleError::LongPrefix);
    }

    let mut scope = RuleScope {
        prefix: prefix.into(),
        db: None,
    };
    let mut options = RuleOptions::default();
    // An option leaves this list when it is used, so a repeated one fails like an unknown one.
    let mut unused = vec![
        "DB", "GUARD", "REFRESH", "JITTER", "TTL", "MAXTTL", "EVICT", "COMPRESS",
    ];
    while let Some(word) = words.next() {
        let Some(at) = unused
            .iter()
            .position(|name| word.eq_ignore_ascii_case(name.as_bytes()))
        else {
            return Err(RuleError::Option(
                word[..word.len().min(PREFIX_BYTES_MAX)]
                    .escape_ascii()
                    .to_string(),
            ));
        };
        let name = unused.swap_remove(at);

        let value = words.next().unwrap_or_default();
        match name {
            "DB" => scope.db = Some(number(name, value, DATABASES_MAX as u64 - 1)? as usize),
            "GUARD" => options.guard = is_yes(name, value)?,
            "REFRESH" => options.refresh = is_yes(name, value)?,
            "JITTER" => {
                options.jitter_percent = number(name, value, JITTER_PERCENT_MAX.into())? as u8
            }
            "TTL" => options.ttl_seconds = number(name, value, u32::MAX.into())? as u32,
            "MAXTTL" => options.max_ttl_seconds = number(name, value, u32::MAX.into())? as u32,
            "EVICT" => options.is_pinned = !is_yes(name, value)?,
            _ => options.is_plain = !is_yes(name, value)?,
        }
    }

    if options.refresh && !options.guard && !unused.contains(&"GUARD") {
        return Err(RuleError::RefreshWithoutGuard);
    }
    options.guard |= options.refresh;

    // The server cannot tell a copy from a key that is the state itself, so the operator must say
    // where the copies are.
    if scope == RuleScope::default() {
        if options.refresh {
            return Err(RuleError::EndsAllKeysEarly("REFRESH yes".into()));
        }
        if options.jitter_percent != 0 {
            return Err(RuleError::EndsAllKeysEarly(format!(
                "JITTER {}",
                options.jitter_percent
            )));
        }
    }

    if options.max_ttl_seconds != 0 && options.ttl_seconds > options.max_ttl_seconds {
        return Err(RuleError::TtlAboveMax);
    }
    Ok((scope, options))
}

fn number(name: &'static str, value: &[u8], max: u64) -> Result<u64, RuleError> {
    parse_u64(value)
        .filter(|number| *number <= max)
        .ok_or(RuleError::OutOfRange(name, max))
}

fn is_yes(name: &'static str, value: &[u8]) -> Result<bool, RuleError> {
    let is_yes = value.eq_ignore_ascii_case(b"yes");
    if is_yes || value.eq_ignore_ascii_case(b"no") {
        Ok(is_yes)
    } else {
        Err(RuleError::NotYesOrNo(name))
    }
}

/// Parses one rule on each line that is not empty.
///
/// # Errors
/// The first mistake.
pub fn parse_lines(text: &str) -> Result<RuleDefinitions, RuleError> {
    let mut rules = RuleDefinitions::new();
    for line in text.lines() {
        let mut words = line.split_ascii_whitespace().map(str::as_bytes);
        let Some(prefix) = words.next() else { continue };
        let (scope, options) = parse(&unescape(prefix), words)?;
        if rules.len() == RULES_MAX {
            return Err(RuleError::TooMany);
        }
        if rules.insert(scope.clone(), options).is_some() {
            return Err(RuleError::Repeated(scope));
        }
    }
    Ok(rules)
}

/// The text that [`parse_lines`] reads as these rules.
pub fn print_lines(rules: &RuleDefinitions) -> String {
    let lines: Vec<String> = rules
        .iter()
        .map(|(scope, options)| format!("{scope}{options}"))
        .collect();
    lines.join("\n")
}

/// The bytes of a prefix in a line. Any other backslash stands for itself, as in the names of PHP's
/// classes.
fn unescape(word: &[u8]) -> Vec<u8> {
    let mut rest = match word {
        [b'"', inner @ .., b'"'] | [b'\'', inner @ .., b'\''] => inner,
        _ => word,
    };
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let mut bytes = Vec::new();
    while let [byte, tail @ ..] = rest {
        if let [b'\\', b'x', high, low, tail @ ..] = rest
            && let (Some(high), Some(low)) = (digit(high), digit(low))
        {
            bytes.push((high * 16 + low) as u8);
            rest = tail;
        } else {
            bytes.push(*byte);
            rest = tail;
        }
    }
    bytes
}

/// The start of a rule's line.
impl fmt::Display for RuleScope {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.prefix.is_empty() {
            out.write_str("\"\"")?;
        }
        for &byte in &self.prefix {
            if byte.is_ascii_graphic() && !b"\"'\\".contains(&byte) {
                write!(out, "{}", char::from(byte))?;
            } else {
                write!(out, "\\x{byte:02x}")?;
            }
        }
        self.db.map_or(Ok(()), |db| write!(out, " DB {db}"))
    }
}

/// The rest of a rule's line: the options that have an effect, each after a space.
impl fmt::Display for RuleOptions {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.guard {
            out.write_str(" GUARD yes")?;
        }
        if self.refresh {
            out.write_str(" REFRESH yes")?;
        }

        let jitter = u32::from(self.jitter_percent);
        for (name, number) in [
            ("JITTER", jitter),
            ("TTL", self.ttl_seconds),
            ("MAXTTL", self.max_ttl_seconds),
        ] {
            if number != 0 {
                write!(out, " {name} {number}")?;
            }
        }

        if self.is_pinned {
            out.write_str(" EVICT no")?;
        }
        if self.is_plain {
            out.write_str(" COMPRESS no")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{
        RULES_MAX, RuleDefinitions, RuleError, RuleOptions, RuleScope, parse_lines, print_lines,
    };

    #[test]
    fn printed_rules_parse_to_the_same_rules() {
        let all = RuleOptions {
            guard: true,
            refresh: true,
            jitter_percent: 50,
            ttl_seconds: 1,
            max_ttl_seconds: 2,
            is_pinned: true,
            is_plain: true,
        };
        let mut rules = RuleDefinitions::new();
        for prefix in [
            &b""[..],
            b"\"\"",
            b"''",
            b"a b\n",
            b"\\x41",
            b"\xff\0",
            b"DB",
        ] {
            rules.insert(
                RuleScope {
                    prefix: prefix.into(),
                    db: None,
                },
                RuleOptions::default(),
            );
            rules.insert(
                RuleScope {
                    prefix: prefix.into(),
                    db: Some(15),
                },
                all,
            );
        }
        assert_eq!(parse_lines(&print_lines(&rules)), Ok(rules));
    }

    #[test]
    fn a_prefix_may_have_quotes_and_backslashes() {
        let rules = parse_lines("\n\"App\\Models\\x20\" ttl 5\n").expect("a rule");
        assert_eq!(print_lines(&rules), "App\\x5cModels\\x20 TTL 5");
    }

    #[test]
    fn lines_are_bounded_and_unique() {
        let lines = |count: usize| {
            (0..count)
                .map(|number| format!("{number}:\n"))
                .collect::<String>()
        };
        assert_eq!(
            parse_lines(&lines(RULES_MAX)).map(|rules| rules.len()),
            Ok(RULES_MAX)
        );
        assert_eq!(parse_lines(&lines(10_000)), Err(RuleError::TooMany));
        assert!(matches!(
            parse_lines("a DB 1\na db 1 TTL 5"),
            Err(RuleError::Repeated(_))
        ));
    }
}
