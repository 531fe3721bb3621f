//! Limits for memory outside of the store, whose defaults follow `maxmemory`.

use crate::container;
use crate::error::InvalidValue;
use crate::param::ValueKind;
use crate::types::{Value, parse_memory};
use larder_cache_policy::memory_budget::Budget;

/// The value of `maxmemory-clients`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientsLimit {
    /// The margin of the [`Budget`], and memory that the data leaves free.
    #[default]
    Auto,
    Bytes(u64),
    /// Of `maxmemory`.
    Percent(u64),
}

impl ClientsLimit {
    /// The memory that clients may always have with this `maxmemory`; 0 for no limit.
    #[inline]
    pub fn bytes(self, maxmemory_bytes: u64) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Percent(percent) => maxmemory_bytes / 100 * percent,
            Self::Auto if maxmemory_bytes == 0 => 0,
            Self::Auto => Budget::of(maxmemory_bytes).margin().cast_unsigned(),
        }
    }
}

impl Value for ClientsLimit {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        if text.eq_ignore_ascii_case("auto") {
            return Ok(Self::Auto);
        }
        match text.strip_suffix('%').map(str::parse) {
            Some(Ok(percent @ 0..=100)) => Ok(Self::Percent(percent)),
            Some(Ok(_)) => Err(InvalidValue::new(
                "percentage argument must be less or equal to 100",
            )),
            _ => parse_memory(text)
                .map(Self::Bytes)
                .ok_or_else(|| InvalidValue::new("argument must be a memory or percent value")),
        }
    }

    fn print(&self, _: &ValueKind) -> String {
        match self {
            Self::Auto => "auto".to_owned(),
            Self::Bytes(bytes) => bytes.to_string(),
            Self::Percent(percent) => format!("{percent}%"),
        }
    }

    fn expects(_: &ValueKind) -> String {
        String::from("`auto`, a memory size or a percentage")
    }
}

/// The value of `lua-memory-limit`: bytes, or `None` for `auto`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptsLimit(Option<u64>);

impl ScriptsLimit {
    /// The limit for this `maxmemory`. Without that, it follows the memory of the machine.
    #[inline]
    pub fn bytes(&self, maxmemory_bytes: u64) -> u64 {
        let base_bytes = if maxmemory_bytes == 0 {
            *container::INITIAL_MEMORY_BYTES
        } else {
            maxmemory_bytes
        };
        self.0
            .unwrap_or_else(|| Budget::of(base_bytes).margin().cast_unsigned())
    }
}

impl Value for ScriptsLimit {
    fn with_text(&self, kind: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        if text.eq_ignore_ascii_case("auto") {
            return Ok(Self(None));
        }
        Ok(Self(Some(u64::default().with_text(kind, text)?)))
    }

    fn print(&self, kind: &ValueKind) -> String {
        self.0
            .map_or_else(|| "auto".to_owned(), |bytes| bytes.print(kind))
    }

    fn expects(kind: &ValueKind) -> String {
        format!("`auto`, or {}", u64::expects(kind))
    }
}
