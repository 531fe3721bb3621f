//! Entries as RDB records, and the buffer that holds them until they are written.
//!
//! The eviction state of a key travels in Redis's own optional fields, the idle time and the LFU
//! counter. So it also survives the way from Redis and back. The attributes are an auxiliary field
//! before the key, which Redis and Valkey ignore. They skip a stale key, because its expiration has
//! passed.

use bytes::Bytes;

use crate::entry::{AccessStats, FREQUENCY_MAX, Queue};
use crate::snapshot::field_ttls::FieldTtlKeys;
use crate::string_attributes::{Attributes, Freshness};
use crate::value::Value;
use crate::value::list::quicklist::QuickList;
use crate::value::rdb::{self, Dialect, StepStart, kind, opcode};

/// The LFU counter of a new key in Redis. It stands for a key in the small queue without accesses,
/// and is left out.
const COUNTER_NEW: u8 = 5;
/// The lowest counter of a key in the main queue.
const COUNTER_MAIN: u8 = COUNTER_NEW + FREQUENCY_MAX + 1;

/// Name of the auxiliary field with the attributes of a key.
pub const ATTRIBUTES_FIELD: &[u8] = b"larder-attr";

/// Appends the auxiliary field of attributes, unless they are empty. It is never compressed.
pub fn put_attributes(out: &mut Vec<u8>, attributes: Attributes<'_>) {
    if attributes.is_empty() {
        return;
    }
    out.push(opcode::AUX);
    for text in [ATTRIBUTES_FIELD, attributes.as_bytes()] {
        rdb::put_length(out, text.len() as u64);
        out.extend_from_slice(text);
    }
}

/// The optional fields before a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyMeta<'a> {
    /// Unix ms.
    pub expires_at_ms: Option<u64>,
    pub attributes: Attributes<'a>,
    pub idle_seconds: u64,
    /// The Unix time of the last access. Only a restart file has it. Unlike idle times, it keeps
    /// the order however long the save and the load take.
    pub accessed_ms: Option<u64>,
    /// Redis's logarithmic access counter.
    pub counter: Option<u8>,
    /// See [`Metadata::raw`](crate::entry::Metadata::raw). Only a restart file has it.
    pub raw: bool,
}

impl KeyMeta<'_> {
    /// Whether the key's TTL and stale window have ended.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        Freshness::of(
            self.expires_at_ms,
            || self.attributes.stale_seconds(),
            now_ms,
        ) == Freshness::Expired
    }

    /// The counter for an entry in this queue, with this frequency.
    pub(crate) fn counter_of(queue: Queue, frequency: u8) -> Option<u8> {
        let counter = frequency
            + if queue == Queue::Main {
                COUNTER_MAIN
            } else {
                COUNTER_NEW
            };
        Some(counter).filter(|counter| *counter != COUNTER_NEW)
    }

    /// The eviction state of a key that is loaded at `now_ms`.
    pub(crate) fn access_stats(&self, now_ms: u64) -> AccessStats {
        let (queue, frequency) = match self.counter.unwrap_or(COUNTER_NEW) {
            counter @ COUNTER_MAIN.. => (Queue::Main, FREQUENCY_MAX.min(counter - COUNTER_MAIN)),
            counter => (Queue::Small, counter.saturating_sub(COUNTER_NEW)),
        };
        let by_idle_time = now_ms.saturating_sub(self.idle_seconds.saturating_mul(1000));
        AccessStats {
            queue,
            frequency,
            accessed_ms: self.accessed_ms.unwrap_or(by_idle_time),
        }
    }
}

#[derive(Debug)]
enum Chunk {
    Encoded(Bytes),
    /// A long string, which is encoded after the release of its lock.
    String(Bytes, Dialect),
    /// The old state of a large collection, and the start of what is missing of that.
    Collection(Value, Dialect, StepStart),
}

impl Chunk {
    fn bytes(&self) -> usize {
        match self {
            Self::Encoded(bytes) | Self::String(bytes, _) => bytes.len(),
            Self::Collection(value, ..) => value.heap_bytes(),
        }
    }
}

/// RDB items in order. Long strings are shared with the store, not copied.
#[derive(Debug, Default)]
pub struct RecordBuffer {
    chunks: Vec<Chunk>,
    chunk_bytes: usize,
    /// The bytes after the chunks.
    pub(crate) tail: Vec<u8>,
    /// Number of keys since the buffer was created.
    pub keys: u64,
    /// The hashes with field TTLs among them.
    pub field_ttl_keys: FieldTtlKeys,
    /// The database that the last SELECTDB names.
    selected: Option<usize>,
}

impl RecordBuffer {
    /// Size of the items.
    pub fn bytes(&self) -> usize {
        self.chunk_bytes + self.tail.len()
    }

    /// Passes all bytes to `write` in order, and empties the buffer.
    ///
    /// # Errors
    /// The first error of `write`.
    pub fn drain<E>(&mut self, mut write: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.chunk_bytes = 0;
        for chunk in self.chunks.drain(..) {
            match chunk {
                Chunk::Encoded(bytes) => write(&bytes)?,
                Chunk::String(string, dialect) => dialect.write_long_string(&string, &mut write)?,
                Chunk::Collection(value, dialect, from) => {
                    let mut next = Some(from);
                    let mut step = Vec::new();
                    while next.is_some() {
                        step.clear();
                        next = rdb::encode_step(&value, dialect, next, &mut step);
                        write(&step)?;
                    }
                }
            }
        }
        write(&self.tail)?;
        self.tail.clear();
        Ok(())
    }

    /// Makes the next key name its database again, so that a reader can begin there.
    pub fn forget_db(&mut self) {
        self.selected = None;
    }

    /// Selects the database of the following keys.
    pub fn select(&mut self, db: usize) {
        if self.selected.replace(db) != Some(db) {
            self.tail.push(opcode::SELECT_DB);
            rdb::put_length(&mut self.tail, db as u64);
        }
    }

    /// Appends a key. `encode` must append the type byte and the value, or its beginning.
    pub fn push<R>(
        &mut self,
        meta: KeyMeta<'_>,
        key: &[u8],
        encode: impl FnOnce(&mut Vec<u8>) -> R,
    ) -> R {
        let out = &mut self.tail;
        self.keys += 1;
        put_attributes(out, meta.attributes);
        if let Some(expires_at_ms) = meta.expires_at_ms {
            out.push(opcode::EXPIRY_MS);
            out.extend_from_slice(&expires_at_ms.to_le_bytes());
        }
        if meta.idle_seconds > 0 {
            out.push(opcode::IDLE);
            rdb::put_length(out, meta.idle_seconds);
        }
        if let Some(counter) = meta.counter {
            out.extend_from_slice(&[opcode::FREQUENCY, counter]);
        }
        if let Some(accessed_ms) = meta.accessed_ms {
            out.push(opcode::ACCESSED_MS);
            out.extend_from_slice(&accessed_ms.to_le_bytes());
        }
        if meta.raw {
            out.push(opcode::RAW);
        }
        let start = out.len();
        rdb::put_text(out, key);
        let type_at = out.len();
        let result = encode(out);
        if kind::has_field_ttls(out[type_at]) {
            self.field_ttl_keys.add(key);
        }
        // A file has the type before the key.
        out[start..=type_at].rotate_right(1);
        result
    }

    /// Appends further bytes of the last key's value.
    pub fn continue_value(&mut self, bytes: &[u8]) {
        self.tail.extend_from_slice(bytes);
    }

    /// Appends a key with a long string.
    pub(crate) fn push_shared(
        &mut self,
        meta: KeyMeta<'_>,
        key: &[u8],
        string: Bytes,
        dialect: Dialect,
    ) {
        self.push(meta, key, |out| out.push(kind::STRING));
        self.push_chunk(Chunk::String(string, dialect));
    }

    /// Completes the record of a large collection that is about to change. A list shares its
    /// chunks, and a compressed hash is copied, because its plain form may be ten times as long.
    /// Both are encoded after the release of the lock.
    pub(crate) fn push_rest(&mut self, value: &mut Value, dialect: Dialect, from: StepStart) {
        let is_cheap_to_keep = match value {
            Value::List(list) => list.chunks_mut().map(QuickList::share_chunks).is_some(),
            _ => value.heap_bytes() < value.plain_bytes(),
        };
        if is_cheap_to_keep {
            return self.push_chunk(Chunk::Collection(value.clone(), dialect, from));
        }

        let mut next = Some(from);
        while next.is_some() {
            next = rdb::encode_step(value, dialect, next, &mut self.tail);
        }
    }

    /// Moves the items of `other`, which selects no database, behind these.
    pub(crate) fn append(&mut self, other: Self) {
        self.keys += other.keys;
        self.field_ttl_keys.merge(other.field_ttl_keys);
        for chunk in other
            .chunks
            .into_iter()
            .chain([Chunk::Encoded(other.tail.into())])
        {
            self.push_chunk(chunk);
        }
    }

    fn push_chunk(&mut self, chunk: Chunk) {
        if chunk.bytes() > 0 {
            self.chunk_bytes += self.tail.len() + chunk.bytes();
            self.chunks
                .extend([Chunk::Encoded(Bytes::copy_from_slice(&self.tail)), chunk]);
            self.tail.clear();
        }
    }
}
