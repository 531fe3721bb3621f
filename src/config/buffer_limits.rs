//! Limits for memory outside of the store, whose defaults follow `maxmemory`.

use crate::error::InvalidValue;
use crate::param::ValueKind;
use crate::types::{Value, parse_memory};
use larder_base::limits::buffer_bytes;

/// The value of `maxmemory-clients`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientsLimit {
    /// Bytes, or percent of `maxmemory`.
    amount: u64,
    is_percentage: bool,
}

impl ClientsLimit {
    /// The limit for this `maxmemory`; 0 for none.
    #[inline]
    pub fn bytes(&self, maxmemory_bytes: u64) -> u64 {
        match self.is_percentage {
            true if self.amount == 0 || maxmemory_bytes == 0 => 0,
            // A percentage of a small `maxmemory` would not admit ordinary pipelines.
            true => (maxmemory_bytes / 100 * self.amount).max(buffer_bytes(maxmemory_bytes)),
            false => self.amount,
        }
    }
}

impl Value for ClientsLimit {
    fn assign(&mut self, _: &ValueKind, text: &str) -> Result<(), InvalidValue> {
        let share = text.strip_suffix('%').map(str::parse::<u64>);
        self.amount = match (&share, parse_memory(text)) {
            (Some(Ok(percent @ 0..=100)), _) => *percent,
            (Some(Ok(_)), _) => {
                return Err(InvalidValue::new("percentage argument must be less or equal to 100"));
            }
            (None, Some(bytes)) => bytes,
            _ => {
                return Err(InvalidValue::new("argument must be a memory or percent value"));
            }
        };
        self.is_percentage = share.is_some();
        Ok(())
    }

    fn print(&self, _: &ValueKind) -> String {
        format!("{}{}", self.amount, if self.is_percentage { "%" } else { "" })
    }

    fn expects(_: &ValueKind) -> String {
        String::from("a memory size or a percentage")
    }
}

/// The value of `lua-memory-limit`: bytes, or `None` for `auto`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptsLimit(Option<u64>);

impl ScriptsLimit {
    /// The limit for this `maxmemory`.
    #[inline]
    pub fn bytes(&self, maxmemory_bytes: u64) -> u64 {
        self.0.unwrap_or_else(|| buffer_bytes(maxmemory_bytes))
    }
}

impl Value for ScriptsLimit {
    fn assign(&mut self, kind: &ValueKind, text: &str) -> Result<(), InvalidValue> {
        if text.eq_ignore_ascii_case("auto") {
            self.0 = None;
            return Ok(());
        }
        let mut bytes = 0_u64;
        bytes.assign(kind, text)?;
        self.0 = Some(bytes);
        Ok(())
    }

    fn print(&self, kind: &ValueKind) -> String {
        self.0.map_or_else(|| "auto".to_owned(), |bytes| bytes.print(kind))
    }

    fn expects(kind: &ValueKind) -> String {
        format!("`auto`, or {}", u64::expects(kind))
    }
}
