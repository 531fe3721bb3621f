//! Edits of a HyperLogLog that cannot happen in place, because it is sparse, compressed or shared.

use super::{Db, ExpiryUpdate, Found, NewString};
use crate::key::Key;
use crate::memory::arena::ArenaFull;
use crate::value::ValueType;
use crate::value::edit::Raise;
use crate::value::hll::{self, CorruptHll};

/// Why registers were not raised. The value remains unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaiseError {
    Corrupt,
    Full,
}

impl Db {
    /// Raises registers in a copy of the key's HyperLogLog, or in a new one, and stores that.
    /// Returns the number of registers that have changed, plus 1 for a new key.
    pub fn raise_registers(
        &mut self,
        key: &Key<'_>,
        found: Option<Found>,
        raises: impl Iterator<Item = Raise>,
        now_ms: u64,
    ) -> Result<u64, RaiseError> {
        let present = found.and_then(|found| Some(self.string(found)?.read()?.to_vec()));
        let edited = found.filter(|_| present.is_some());
        let mut bytes = present.unwrap_or_else(hll::empty);
        hll::encoding(&bytes).ok_or(RaiseError::Corrupt)?;

        let mut record = edited.and_then(|_| self.begin_edit(key, ValueType::String));
        let mut changes = u64::from(found.is_none());
        for raise in raises {
            let is_raised = hll::raise(&mut bytes, raise.index, raise.value, raise.sparse_max)
                .map_err(|CorruptHll| RaiseError::Corrupt)?;
            changes += u64::from(is_raised);
            if is_raised && let Some(record) = &mut record {
                record.put_raise(raise, bytes.len());
            }
        }

        if changes > 0 {
            hll::invalidate(&mut bytes);
            let write = match edited {
                Some(_) => self.described_write_at(now_ms),
                None => self.write_at(now_ms),
            };
            let new = NewString {
                bytes: &bytes,
                raw: true,
            };
            self.write_string(key, found, new, ExpiryUpdate::Keep, write)
                .map_err(|ArenaFull| RaiseError::Full)?;
        }

        if let Some(found) = edited {
            self.end_edit(key, found, record, changes > 0);
        }
        Ok(changes)
    }
}
