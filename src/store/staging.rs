//! Large collections that clients send in parts. Each grows outside the shards, so no client sees
//! half of it, and its key keeps the old value until the last part is there.
//!
//! A gateway shares its connections among clients. So parts belong to their key and not to a
//! connection, and those that nobody continues are dropped after a while.

use std::collections::HashMap;

use crate::compression::elements::arrival::{Arrival, ArrivingKey};
use crate::value::{Thresholds, Value, rdb};
use larder_base::lock::Mutex;

/// Longest time between two parts.
const IDLE_MS_MAX: u64 = 30_000;
/// Approximate memory of an incomplete collection beyond key and value.
const OVERHEAD_BYTES: usize = 256;

/// The place of a part in its collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartNumber {
    pub index: u64,
    pub is_last: bool,
}

/// Some elements of a collection.
#[derive(Debug)]
pub struct CollectionPart {
    /// The same for all parts of one sender, so that those of two senders never mix.
    pub transfer: i64,
    pub number: PartNumber,
    pub elements: Value,
}

/// Why a part is refused. The earlier ones of its transfer are dropped then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartError {
    /// The part before it is missing, or has another type.
    OutOfSequence,
    OutOfMemory,
}

#[derive(Debug)]
struct StagedValue {
    transfer: i64,
    last_index: u64,
    value: Value,
    arrival: Arrival,
    changed_ms: u64,
}

/// A database and a key.
type StagedKey = (usize, Box<[u8]>);

/// The incomplete collections of a server.
#[derive(Debug, Default)]
pub struct Staging(Mutex<HashMap<StagedKey, StagedValue>>);

impl Staging {
    fn remove(&self, key: ArrivingKey<'_>, transfer: i64) -> Option<StagedValue> {
        let name = (key.db, key.name.into());
        let mut values = self.0.lock();
        let is_own = values.get(&name)?.transfer == transfer;
        is_own.then(|| values.remove(&name))?
    }

    /// Adds a part to the earlier ones, compresses it, and makes room for it. A repetition of the
    /// latest part changes nothing. The caller must hold no lock.
    ///
    /// # Errors
    /// See [`PartError`].
    pub fn add(
        &self,
        key: ArrivingKey<'_>,
        part: CollectionPart,
        thresholds: &Thresholds,
        now_ms: u64,
    ) -> Result<(), PartError> {
        let PartNumber { index, is_last } = part.number;
        let mut staged = match self.remove(key, part.transfer) {
            _ if index == 0 => StagedValue {
                transfer: part.transfer,
                last_index: 0,
                value: part.elements,
                arrival: Arrival::new(key.keyspace),
                changed_ms: now_ms,
            },
            Some(staged) if staged.last_index == index => staged,
            Some(mut staged) if staged.last_index + 1 == index => {
                if !rdb::merge(&mut staged.value, part.elements, thresholds) {
                    return Err(PartError::OutOfSequence);
                }
                staged
            }
            _ => return Err(PartError::OutOfSequence),
        };
        staged.last_index = index;
        staged.changed_ms = now_ms;

        let StagedValue { value, arrival, .. } = &mut staged;
        if let Some(collection) = value.compressible_mut() {
            arrival.train_and_convert(key, collection);
            if is_last {
                arrival.finish(key, collection);
            }
        }

        let grown_bytes = arrival.claim(key.name.len() + value.heap_bytes() + OVERHEAD_BYTES);
        key.keyspace.train_if_needed(grown_bytes);
        let reclaimer = key.keyspace.reclaimer(key.shard());
        reclaimer
            .before_restore(grown_bytes)
            .map_err(|_| PartError::OutOfMemory)?;

        // Another transfer for this key ends here. Its value is freed outside the lock.
        let replaced = self.0.lock().insert((key.db, key.name.into()), staged);
        drop(replaced);
        Ok(())
    }

    /// Takes the collection of a transfer, which the ledger then no longer counts.
    pub fn take(&self, key: ArrivingKey<'_>, transfer: i64) -> Option<Value> {
        Some(self.remove(key, transfer)?.value)
    }

    /// Drops the collections whose next part is overdue. The timer calls it.
    pub fn drop_abandoned(&self, now_ms: u64) {
        let mut values = self.0.lock();
        let abandoned: Vec<_> = values
            .extract_if(|_, staged| now_ms.abs_diff(staged.changed_ms) > IDLE_MS_MAX)
            .collect();
        drop(values);
        drop(abandoned);
    }
}
