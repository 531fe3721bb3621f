//! The edits of a hash.
//!
//! ```text
//! 1 set         field · value                       it has no TTL afterwards
//! 2 set until   field · value · expiration
//! 3 replace     field · value                       it exists, and keeps its TTL
//! 4 expire      field · expiration, or 0 for none   it exists
//! 5 remove      field
//! ```
//! A replica removes expired fields by itself, too, but late. So it may lack a field that the
//! primary still removes, and the length of a hash with TTLs is not compared. It repeats all
//! operations at time 0, at which none of its fields has expired.

use super::{Editable, Editor, Replay};
use crate::value::hash::Hash;
use crate::value::rdb::{MalformedValue, RdbReader, require};
use crate::value::{ExpiryUpdate, Thresholds};

const SET: u8 = 1;
const SET_UNTIL: u8 = 2;
const REPLACE: u8 = 3;
const EXPIRE: u8 = 4;
const REMOVE: u8 = 5;

impl Editor<'_, Hash> {
    /// See [`Hash::set`].
    #[inline]
    pub fn set(
        &mut self,
        name: &[u8],
        value: &[u8],
        expiry: ExpiryUpdate,
        thresholds: &Thresholds,
        now_ms: u64,
    ) -> bool {
        let is_new = self.value.set(name, value, expiry, thresholds, now_ms);
        self.record_if(true, |record| {
            let operation = match expiry {
                ExpiryUpdate::At(_) => SET_UNTIL,
                ExpiryUpdate::Keep if !is_new => REPLACE,
                ExpiryUpdate::Keep | ExpiryUpdate::Clear => SET,
            };
            record.put(operation).put_text(name).put_text(value);
            if let ExpiryUpdate::At(expires_at_ms) = expiry {
                record.put_number(expires_at_ms);
            }
        });
        is_new
    }

    /// See [`Hash::set_expiry`].
    pub fn set_expiry(&mut self, name: &[u8], expires_at_ms: Option<u64>) -> bool {
        self.update_expiry(name, 0, |_| expires_at_ms)
    }

    /// See [`Hash::update_expiry`].
    #[inline]
    pub fn update_expiry(
        &mut self,
        name: &[u8],
        now_ms: u64,
        update: impl FnOnce(Option<u64>) -> Option<u64>,
    ) -> bool {
        self.value.update_expiry(name, now_ms, |present_ms| {
            let expires_at_ms = update(present_ms);
            if expires_at_ms != present_ms
                && let Some(record) = &mut self.record
            {
                record.put(EXPIRE).put_text(name);
                record.put_number(expires_at_ms.unwrap_or(0));
            }
            expires_at_ms
        })
    }

    /// See [`Hash::remove`].
    #[inline]
    pub fn remove(&mut self, name: &[u8], now_ms: u64) -> Option<bool> {
        let was_alive = self.value.remove(name, now_ms);
        self.record_if(was_alive.is_some(), |record| {
            record.put(REMOVE).put_text(name);
        });
        was_alive
    }

    /// See [`Hash::expire_fields`].
    pub(crate) fn expire_fields(&mut self, now_ms: u64, max: usize) -> usize {
        self.value.expire_fields(now_ms, max, |name| {
            if let Some(record) = &mut self.record {
                record.put(REMOVE).put_text(name);
            }
        })
    }
}

impl Editable for Hash {
    fn common_length(&self) -> Option<usize> {
        let hash = self.as_ref();
        hash.next_expiry_ms().is_none().then(|| hash.len(0))
    }

    fn repeat(
        &mut self,
        operation: u8,
        reader: &mut RdbReader<'_>,
        replay: Replay<'_>,
    ) -> Result<(), MalformedValue> {
        let local_ms = |ms: u64| {
            let latest_ms = i64::MAX.cast_unsigned();
            ms.saturating_add_signed(replay.clock_offset_ms)
                .clamp(1, latest_ms)
        };

        let name = reader.take_with_length()?;
        match operation {
            SET | SET_UNTIL | REPLACE => {
                let value = reader.take_with_length()?;
                let expiry = match operation {
                    SET_UNTIL => ExpiryUpdate::At(local_ms(reader.number()?)),
                    REPLACE => ExpiryUpdate::Keep,
                    _ => ExpiryUpdate::Clear,
                };
                let is_new = self.set(name, value, expiry, replay.thresholds, 0);
                require(!is_new || operation != REPLACE)
            }
            EXPIRE => {
                let expires_at_ms = Some(reader.number()?).filter(|ms| *ms != 0);
                require(self.set_expiry(name, expires_at_ms.map(local_ms)))
            }
            REMOVE => {
                self.remove(name, 0);
                Ok(())
            }
            _ => Err(MalformedValue),
        }
    }
}
