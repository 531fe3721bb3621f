//! The keys of a snapshot whose values are on the [flash tier](crate::flash).
//!
//! A step only copies their stubs, because records never change. The thread of the snapshot appends the keys after the
//! release of the lock: with their values, or at a shutdown with their stubs.

use std::collections::VecDeque;

use crate::capture::records::{ColdKey, KeyMeta, RecordBuffer};
use crate::value::ValueRef;
use crate::value::rdb::{self, Dialect, opcode};
use larder_flash::{PendingRead, ReadError};

/// Name of the auxiliary field with a key on the flash tier. Its value is the key's record, with the stub as its string.
pub const COLD_KEY_FIELD: &[u8] = b"larder-cold";
/// Values that are read at the same time.
const READS_MAX: usize = 16;

impl ColdKey {
    fn push(&self, value: ValueRef<'_>, dialect: Dialect, out: &mut RecordBuffer) {
        let meta = KeyMeta { attributes: self.attributes.as_attributes(), ..self.meta };
        out.push(meta, &self.name, |out| rdb::encode(value, dialect, out));
    }
}

/// The keys that some steps have left to the thread of the snapshot.
#[derive(Debug)]
pub struct ColdKeys {
    keys: VecDeque<ColdKey>,
    /// Those of the first keys.
    reads: VecDeque<PendingRead>,
}

impl ColdKeys {
    /// Takes the keys out of a buffer whose last record is complete. They must be appended before the next step, which
    /// may select another database.
    pub fn take(records: &mut RecordBuffer) -> Self {
        records.keys -= records.cold_keys.len() as u64;
        Self { keys: std::mem::take(&mut records.cold_keys).into(), reads: VecDeque::new() }
    }

    /// Waits for the value of the next key, and appends its record. Returns `None` after the last key, and an error
    /// for a key that is left out.
    pub fn push_value(&mut self, dialect: Dialect, out: &mut RecordBuffer) -> Option<Result<(), ReadError>> {
        for key in self.keys.iter().take(READS_MAX).skip(self.reads.len()) {
            self.reads.push_back(key.value.start_read());
        }
        let key = self.keys.pop_front()?;
        let plain = self.reads.pop_front()?.wait().and_then(|record| key.value.plain(record));
        Some(plain.map(|plain| key.push(plain.as_ref(), dialect, out)))
    }

    /// As [`Self::push_value`], with the stub in place of the value. It reads nothing.
    pub fn push_stub(&mut self, out: &mut RecordBuffer) -> Option<Result<(), ReadError>> {
        let key = self.keys.pop_front()?;
        if key.value.stub.location.position < key.value.tier.flash.floor() {
            return Some(Err(ReadError::Dropped));
        }
        let mut record = RecordBuffer::default();
        key.push(ValueRef::Str(&key.value.stub_across_restart().encode()), Dialect::Internal, &mut record);
        out.keys += 1;
        out.tail.push(opcode::AUX);
        rdb::put_text(&mut out.tail, COLD_KEY_FIELD);
        rdb::put_text(&mut out.tail, &record.tail);
        Some(Ok(()))
    }
}
