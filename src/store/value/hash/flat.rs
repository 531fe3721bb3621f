//! A hash as one run of bytes, which is what compression stores. It keeps the encoding and the
//! order of the fields, because a table of so few has one bucket, which is in the order of arrival.
//!
//! ```text
//! 0   the encoding: 0 for a listpack, 1 for a table
//! 1–  for each field: the length of its name, the name, the length of its value, the value
//! ```
//! Lengths have the format of RDB files.

use super::{FieldTable, Hash, HashRef};
use crate::value::listpack::PackBuf;
use crate::value::rdb::{RdbReader, put_length};

const LISTPACK: u8 = 0;
const TABLE: u8 = 1;
/// A hash with more fields is no record but a table, whose clients read single fields. Each of
/// those reads would expand all others.
const FIELDS_MAX: usize = 32;

impl HashRef<'_> {
    /// Whether it has neither field TTLs, nor too many fields, nor values that are compressed by
    /// themselves.
    pub(crate) fn may_flatten(self) -> bool {
        let is_converted =
            matches!(self, Self::Table(table) if table.compressed.totals().values > 0);
        !is_converted && self.next_expiry_ms().is_none() && self.len(0) <= FIELDS_MAX
    }

    /// Whether it has a flat form of at most `max_bytes`.
    pub(crate) fn is_flat_within(self, max_bytes: usize) -> bool {
        // A table takes more memory for a field than the flat form does.
        matches!(self, Self::Table(table) if table.heap_bytes() <= max_bytes && self.may_flatten())
            || self.may_flatten() && self.flatten(max_bytes, &mut Vec::new())
    }

    /// Replaces `out` with the flat form. Returns false if that exceeds `max_bytes`, or the hash
    /// [has none](Self::may_flatten).
    pub(crate) fn flatten(self, max_bytes: usize, out: &mut Vec<u8>) -> bool {
        out.clear();
        out.push(if matches!(self, Self::Table(_)) {
            TABLE
        } else {
            LISTPACK
        });
        let mut put = |text: &[u8]| {
            put_length(out, text.len() as u64);
            let fits = out.len() + text.len() <= max_bytes;
            if fits {
                out.extend_from_slice(text);
            }
            fits
        };
        match self {
            _ if !self.may_flatten() => false,
            Self::Packed(pack) => pack.iter().all(|element| element.with_bytes(&mut put)),
            Self::WithTtl(_) => false,
            Self::Table(table) => table
                .iter()
                .all(|field| put(field.name) && field.value.with_bytes(&mut put)),
        }
    }
}

impl Hash {
    /// The reverse of [`HashRef::flatten`]; `None` if the bytes are no flat hash.
    pub(crate) fn from_flat(bytes: &[u8]) -> Option<Self> {
        let mut reader = RdbReader::new(bytes);
        let mut hash = match reader.byte().ok()? {
            LISTPACK => Self::Packed(PackBuf::new()),
            TABLE => Self::Table(Box::<FieldTable>::default()),
            _ => return None,
        };
        loop {
            let name = reader.take_with_length().ok()?;
            let value = reader.take_with_length().ok()?;
            match &mut hash {
                Self::Table(table) => _ = table.set(name, value, 0, |_| None),
                Self::Packed(pack) | Self::WithTtl(pack) => {
                    pack.push_back(name);
                    pack.push_back(value);
                }
            }
            if reader.rest().is_empty() {
                return Some(hash);
            }
        }
    }
}
