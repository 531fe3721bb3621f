//! Applies the records of a first copy or a stream ([`crate::replication::record`]) to slots that
//! stay hidden until this node owns them. Later records win.
//!
//! Records are applied in the source's order, and never change a slot outside the incoming ones,
//! whatever they contain. Eviction runs before the shard is locked, as for a client's write. One
//! call applies at most [`RECORDS_PER_STEP`] records under one hold of one shard's lock. One split
//! entry and one large collection at a time are assembled outside all locks. Other entries may
//! arrive between the parts of a collection.
//!
//! No call waits for a slow command, because its thread serves other primaries, too. If a shard
//! stays locked, the caller offers the same record again later.
//!
//! Records name their keys, but not their database. The caller knows it from the slots of the copy
//! or of the atomic batch.

mod hidden_key;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::hidden_key::{HiddenKey, IncomingEntry};
use crate::compression::elements::arrival::{Arrival, ArrivingKey};
use crate::compression::{DetachedValue, Dictionary};
use crate::db::Db;
use crate::db::put::NewValue;
use crate::index::prefetch::prefetch_keys;
use crate::key::{Key, ShardMap};
use crate::keyspace::guard::ShardGuard;
use crate::keyspace::{BACKGROUND_LOCK_WAIT, Keyspace, OutOfMemory};
use crate::memory::arena::ArenaFull;
use crate::replication::record::{BodyKind, EntryMeta, LONG_VALUE_BYTES, Record, RecordError};
use crate::replication::send_buffer::SLICE_BYTES;
use crate::replication::slots::PURGED_PER_STEP;
use crate::shard::ONLY_DB;
use crate::string_attributes::{Attributes, AttributesBuf};
use crate::value::edit::Replay;
use crate::value::rdb::{self, CollectionDelta, KnownDictionaries};
use crate::value::{Thresholds, Value};
use larder_base::slot::Slot;

/// Records that one call applies.
pub const RECORDS_PER_STEP: usize = 128;
/// Bytes after which a call applies no further record.
const BYTES_PER_STEP: usize = 64 * 1024;
/// Decoding a collection of this encoded size takes several milliseconds. It is below
/// [`LONG_VALUE_BYTES`], because short elements expand when they are decoded.
const SLOW_DECODING_BYTES: usize = LONG_VALUE_BYTES / 8;
/// Approximate memory of an entry beyond key and value.
const ENTRY_OVERHEAD_BYTES: usize = 48;

/// Why a record was not applied. Earlier records remain applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The bytes are no valid record.
    #[error("malformed record: check that both nodes run the same version")]
    Malformed(RecordError),
    /// A part does not continue the present entry, is longer than the rest of it, or completes a
    /// key of another slot.
    #[error("the parts of a large value are out of sequence")]
    OutOfSequence,
    /// A record concerns a slot that is not incoming.
    #[error("slot {} is not incoming", .0.number())]
    UnexpectedSlot(Slot),
    /// Memory is full, and no entry may be evicted.
    #[error("out of memory: raise maxmemory or choose an eviction policy")]
    OutOfMemory,
}

impl From<RecordError> for ApplyError {
    fn from(malformed: RecordError) -> Self {
        Self::Malformed(malformed)
    }
}

impl From<OutOfMemory> for ApplyError {
    fn from(_: OutOfMemory) -> Self {
        Self::OutOfMemory
    }
}

impl From<ArenaFull> for ApplyError {
    fn from(_: ArenaFull) -> Self {
        Self::OutOfMemory
    }
}

/// A key for which changes arrived, but which the receiver lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostKey {
    /// Number of its slot.
    pub slot: u16,
    pub name: Vec<u8>,
}

impl From<&Key<'_>> for LostKey {
    fn from(key: &Key<'_>) -> Self {
        Self {
            slot: key.slot.number(),
            name: key.bytes.to_vec(),
        }
    }
}

/// The receiving side of a copy or of a stream of changes.
#[derive(Debug, Default)]
pub struct IncomingSlots {
    /// Ascending.
    slots: Vec<Slot>,
    /// The keys arrive in bulk, and not in the order of their writes.
    is_copy: bool,
    /// The dictionary of the records with stored bytes. Without one, such records are malformed.
    pub dictionary: Option<Arc<Dictionary>>,
    /// Those of this node, by which edited values change their encoding.
    pub thresholds: Thresholds,
    partial_entry: Option<PartialEntry>,
    partial_collection: Option<PartialCollection>,
    lost_keys: Vec<LostKey>,
    entries: u64,
    /// This node's clock minus the source's, including the transmission time.
    clock_offset_ms: i64,
}

/// A large collection of which some parts have arrived.
#[derive(Debug)]
struct PartialCollection {
    key: Box<[u8]>,
    value: Value,
    arrival: Arrival,
    /// It has its last part, but its shard was locked.
    is_complete: bool,
}

/// An entry of which some parts have arrived.
#[derive(Debug)]
struct PartialEntry {
    meta: EntryMeta,
    attributes: AttributesBuf,
    slot: Slot,
    key: Vec<u8>,
    key_bytes: usize,
    value: Vec<u8>,
    value_bytes: usize,
    /// The collection of a complete entry that has found its shard locked.
    decoded: Option<Value>,
}

impl PartialEntry {
    /// Reserves memory for the whole entry, or fails.
    fn new(
        meta: EntryMeta,
        attributes: Attributes<'_>,
        slot: Slot,
        [key_bytes, value_bytes]: [usize; 2],
    ) -> Result<Self, OutOfMemory> {
        let mut key = Vec::new();
        let mut value = Vec::new();
        let reserved = key
            .try_reserve_exact(key_bytes)
            .and_then(|()| value.try_reserve_exact(value_bytes));
        reserved.map_err(|_| OutOfMemory)?;
        Ok(Self {
            meta,
            attributes: attributes.into(),
            slot,
            key,
            key_bytes,
            value,
            value_bytes,
            decoded: None,
        })
    }

    /// Appends a part. Fails if it is longer than the missing bytes.
    fn append(&mut self, part: &[u8]) -> Result<(), ApplyError> {
        let (of_key, of_value) = part.split_at(part.len().min(self.key_bytes - self.key.len()));
        if of_value.len() > self.value_bytes - self.value.len() {
            return Err(ApplyError::OutOfSequence);
        }
        self.key.extend_from_slice(of_key);
        self.value.extend_from_slice(of_value);
        Ok(())
    }

    /// Whether the next part completes an entry that takes long to decode. A string needs no
    /// decoding.
    fn next_part_needs_long_decoding(&self) -> bool {
        let missing = self.key_bytes - self.key.len() + self.value_bytes - self.value.len();
        self.meta.body != BodyKind::String
            && self.decoded.is_none()
            && self.value_bytes >= SLOW_DECODING_BYTES
            && missing <= SLICE_BYTES
    }

    fn is_complete(&self) -> bool {
        self.key.len() == self.key_bytes && self.value.len() == self.value_bytes
    }
}

/// A change of one key that takes a short time. Its times are those of this node's clock.
enum IncomingChange<'a> {
    Entry(IncomingEntry<'a>),
    Absent,
    Edit {
        bytes: &'a [u8],
        accessed_ms: u64,
    },
    Expiry {
        expires_at_ms: Option<u64>,
        accessed_ms: u64,
    },
    Access {
        accessed_ms: u64,
    },
    /// The key gets the entry of this one, or a copy of it.
    Transfer {
        old_key: &'a [u8],
        is_copy: bool,
    },
}

/// Short changes of one shard.
#[derive(Default)]
struct Batch<'a> {
    changes: Vec<(Key<'a>, IncomingChange<'a>)>,
    /// Length of their records.
    encoded_bytes: usize,
    /// Approximate memory that they need.
    wanted_bytes: usize,
}

impl IncomingSlots {
    /// Hides slots of one database and accepts their records. They keep their keys until a record
    /// replaces or removes them.
    pub fn begin(keyspace: &Keyspace, slots: &[Slot]) -> Self {
        keyspace.hide_slots(slots.iter().copied());
        Self {
            is_copy: true,
            ..Self::of_hidden(slots.iter().copied())
        }
    }

    /// Accepts the records of hidden slots of one database.
    pub fn of_hidden(slots: impl IntoIterator<Item = Slot>) -> Self {
        let mut slots: Vec<Slot> = slots.into_iter().collect();
        slots.sort_unstable();
        Self {
            slots,
            ..Self::default()
        }
    }

    /// The map of the slots' database.
    fn shard_map<'a>(&self, keyspace: &'a Keyspace) -> &'a ShardMap {
        keyspace.map_of_slot(self.slots.first().copied().unwrap_or(Slot::FIRST))
    }

    fn key<'a>(&self, keyspace: &Keyspace, name: &'a [u8]) -> Key<'a> {
        self.shard_map(keyspace).key(name)
    }

    /// Records the clock difference: the next records were sent at `sent_ms` by the source's clock,
    /// and it is `now_ms` here.
    pub fn set_clock_offset(&mut self, sent_ms: u64, now_ms: u64) {
        self.clock_offset_ms = now_ms.cast_signed().saturating_sub(sent_ms.cast_signed());
    }

    /// Converts a time of the source to this node's clock.
    fn local_ms(&self, source_ms: u64) -> u64 {
        source_ms.saturating_add_signed(self.clock_offset_ms)
    }

    /// Converts the times of an entry to this node's clock.
    fn localized(&self, meta: EntryMeta) -> EntryMeta {
        EntryMeta {
            expires_at_ms: meta
                .expires_at_ms
                .map(|expires_at_ms| self.local_ms(expires_at_ms)),
            accessed_ms: self.local_ms(meta.accessed_ms),
            ..meta
        }
    }

    /// Applies all these records under one hold of a lock. Returns false, and applies none, if they
    /// need several calls of [`IncomingSlots::apply`], or if their shard stays locked.
    pub fn apply_at_once(
        &mut self,
        keyspace: &Keyspace,
        records: &[u8],
        now_ms: u64,
    ) -> Result<bool, ApplyError> {
        if records.len() >= BYTES_PER_STEP || self.is_long_step(records) {
            return Ok(false);
        }
        let dictionary = self.dictionary.clone();
        let batch = self.decode_batch(keyspace, records, dictionary.as_ref())?;
        if batch.encoded_bytes < records.len() {
            return Ok(false);
        }
        Ok(self.apply_batch(keyspace, batch, now_ms)? == records.len())
    }

    /// Whether the next call of [`IncomingSlots::apply`] may take long: it decodes, copies or
    /// searches a large collection, or may reallocate a long string.
    pub fn is_long_step(&self, records: &[u8]) -> bool {
        match &self.partial_entry {
            Some(entry) => entry.next_part_needs_long_decoding(),
            None => Record::decode(records).is_ok_and(|(record, _)| is_slow(&record)),
        }
    }

    /// Applies records from the start of `records` and returns their length. Call it again with the
    /// rest. A length of 0 means that the first record needs another call, for example because its
    /// shard is locked.
    pub fn apply(
        &mut self,
        keyspace: &Keyspace,
        records: &[u8],
        now_ms: u64,
    ) -> Result<usize, ApplyError> {
        let (record, length) = Record::decode(records)?;
        // The parts of an entry are consecutive, so any other record ends an unfinished one.
        let unfinished = self.partial_entry.take();

        let is_applied = match record {
            Record::Entry {
                meta, key, value, ..
            } if meta.body.is_of_copy() => {
                let key = self.key(keyspace, key);
                let meta = self.localized(meta);
                self.append_elements(keyspace, &key, meta, value, now_ms)?
            }
            Record::Entry { .. }
            | Record::Absent { .. }
            | Record::Copy { .. }
            | Record::Expiry { .. }
            | Record::Access { .. }
            | Record::Rename { .. } => {
                let dictionary = self.dictionary.clone();
                let batch = self.decode_batch(keyspace, records, dictionary.as_ref())?;
                return self.apply_batch(keyspace, batch, now_ms);
            }
            Record::Checkpoint { .. } => return self.apply_checkpoints(keyspace, records),
            Record::Clear { slot } => {
                let shard_map = self.shard_map(keyspace);
                self.partial_collection
                    .take_if(|partial| shard_map.slot_of(&partial.key) == slot);

                // A purge is bounded, so a large slot takes several calls with the same record.
                self.lock_hidden(keyspace, slot)?
                    .is_some_and(|shard| shard.purge_slot(slot, PURGED_PER_STEP))
            }
            Record::FirstPart {
                meta,
                attributes,
                slot,
                key_bytes,
                value_bytes,
                part,
            } => {
                if self.lock_hidden(keyspace, slot)?.is_none() {
                    return Ok(0);
                }
                self.make_room(
                    keyspace,
                    keyspace.shard_map().shard_of(slot),
                    key_bytes.saturating_add(value_bytes),
                )?;

                let mut entry = PartialEntry::new(
                    self.localized(meta),
                    attributes,
                    slot,
                    [key_bytes, value_bytes],
                )?;
                entry.append(part)?;
                self.store_or_keep(keyspace, entry, now_ms)?
            }
            Record::Part { part } => {
                let mut entry = unfinished.ok_or(ApplyError::OutOfSequence)?;
                // An entry that is complete has found its shard locked, and has this part already.
                if !entry.is_complete() {
                    entry.append(part)?;
                }
                self.store_or_keep(keyspace, entry, now_ms)?
            }
        };
        Ok(if is_applied { length } else { 0 })
    }

    /// Applies checkpoints from the start of `records`, and returns their length.
    fn apply_checkpoints(&self, keyspace: &Keyspace, records: &[u8]) -> Result<usize, ApplyError> {
        let mut done = 0;
        for _ in 0..RECORDS_PER_STEP {
            let Ok((
                Record::Checkpoint {
                    slot,
                    mut checkpoint,
                    trims,
                },
                length,
            )) = Record::decode(&records[done..])
            else {
                break;
            };
            checkpoint.wall_ms = self.local_ms(checkpoint.wall_ms);

            // A slow command may take the lock between two checkpoints.
            let Some(mut guard) = self.lock_hidden(keyspace, slot)? else {
                break;
            };
            let db = guard.db(ONLY_DB);
            let local = keyspace.shard_map().slot_in_shard(slot);
            db.has_changed = true;
            db.begin_journals().add_checkpoint(local, checkpoint, trims);
            done += length;
        }
        Ok(done)
    }

    fn note_lost(&mut self, db: &mut Db, key: &Key<'_>) {
        db.begin_journals().note_lost(key.hashed.slot, key.bytes);
        self.lost_keys.push(key.into());
    }

    fn make_room(
        &self,
        keyspace: &Keyspace,
        shard: usize,
        bytes: usize,
    ) -> Result<(), OutOfMemory> {
        let reclaimer = keyspace.reclaimer(shard);
        if self.is_copy {
            reclaimer.before_load(bytes)
        } else {
            reclaimer.before_background_change(bytes)
        }
    }

    /// Releases a shard after a change, and keeps the node's own keys from paying for it. A copy in
    /// bulk has done that in advance.
    fn release(&self, mut shard: ShardGuard<'_>) {
        let keyspace = shard.keyspace;
        if !self.is_copy && keyspace.follows_copies() {
            let mut garbage = Vec::new();
            keyspace
                .ledger
                .follow_copies(shard.publish_growth(&mut garbage));
            // Freeing a large collection under the lock would stall the shard's clients.
            drop(shard);
            for object in garbage {
                keyspace.dropper.drop_object(object);
            }
        }
    }

    /// Locks the shard of a slot; `None` if a slow command holds it. Fails unless the slot is
    /// incoming and hidden.
    fn lock_hidden<'a>(
        &self,
        keyspace: &'a Keyspace,
        slot: Slot,
    ) -> Result<Option<ShardGuard<'a>>, ApplyError> {
        self.check_incoming(slot)?;
        let number = keyspace.shard_map().shard_of(slot);
        let Some(mut shard) = keyspace.try_lock_for(number, BACKGROUND_LOCK_WAIT) else {
            return Ok(None);
        };

        let local = keyspace.shard_map().slot_in_shard(slot);
        let db = shard.existing_db_mut(ONLY_DB);
        if !db.is_some_and(|db| db.observers.is_hidden(local)) {
            return Err(ApplyError::UnexpectedSlot(slot));
        }
        Ok(Some(shard))
    }

    fn check_incoming(&self, slot: Slot) -> Result<(), ApplyError> {
        self.slots
            .binary_search(&slot)
            .map_err(|_| ApplyError::UnexpectedSlot(slot))?;
        Ok(())
    }

    /// Stores a split entry if it is complete, and otherwise keeps it for its next part. Returns
    /// false, and keeps it too, if its shard is locked.
    fn store_or_keep(
        &mut self,
        keyspace: &Keyspace,
        mut entry: PartialEntry,
        now_ms: u64,
    ) -> Result<bool, ApplyError> {
        let is_complete = entry.is_complete();
        if is_complete && self.store_assembled(keyspace, &mut entry, now_ms)? {
            return Ok(true);
        }
        self.partial_entry = Some(entry);
        Ok(!is_complete)
    }

    /// Returns false if its shard is locked. The entry can then be stored later.
    fn store_assembled(
        &mut self,
        keyspace: &Keyspace,
        entry: &mut PartialEntry,
        now_ms: u64,
    ) -> Result<bool, ApplyError> {
        let meta = entry.meta;
        let key = self.key(keyspace, &entry.key);
        if key.slot != entry.slot {
            return Err(ApplyError::OutOfSequence);
        }

        if meta.body.is_of_copy() {
            return self.append_elements(keyspace, &key, meta, &entry.value, now_ms);
        }
        if let BodyKind::Edit { .. } = meta.body {
            self.check_incoming(key.slot)?;
            let edit = IncomingChange::Edit {
                bytes: &entry.value,
                accessed_ms: meta.accessed_ms,
            };
            let batch = Batch {
                changes: vec![(key, edit)],
                encoded_bytes: entry.key.len() + entry.value.len(),
                wanted_bytes: entry.value.len(),
            };
            return Ok(self.apply_batch(keyspace, batch, now_ms)? > 0);
        }

        self.discard_parts(&key);
        self.make_room(
            keyspace,
            key.shard,
            key.bytes.len() + entry.value.len() + ENTRY_OVERHEAD_BYTES,
        )?;

        // Decoding a million members takes a third of a second, so it happens outside the lock.
        let dictionary = self.dictionary.clone();
        let decoded = match entry.decoded.take() {
            Some(collection) => Some(NewValue::Decoded(collection)),
            None if meta.body == BodyKind::String => None,
            None => Some(self.decode_value(meta.body, &entry.value, dictionary.as_ref())?),
        };

        let Some(mut shard) = self.lock_hidden(keyspace, key.slot)? else {
            // The pauses between slow commands may all be too short to decode it again.
            if let Some(NewValue::Decoded(collection)) = decoded {
                entry.decoded = Some(collection);
            }
            return Ok(false);
        };
        let value = match decoded {
            Some(value) => value,
            // A string takes over the buffer.
            None => NewValue::Decoded(Value::Str(std::mem::take(&mut entry.value).into())),
        };
        let incoming = IncomingEntry {
            meta,
            attributes: entry.attributes.as_attributes(),
            value,
        };

        self.entries += 1;
        HiddenKey::new(shard.db(ONLY_DB), &key)?.put(Some(incoming), now_ms)?;
        self.release(shard);
        Ok(true)
    }

    /// Appends a part of a large collection, and stores the collection once it is complete. A
    /// record of changed elements updates the collection wherever it is. Returns false if the shard
    /// is locked.
    fn append_elements(
        &mut self,
        keyspace: &Keyspace,
        key: &Key<'_>,
        meta: EntryMeta,
        part: &[u8],
        now_ms: u64,
    ) -> Result<bool, ApplyError> {
        self.check_incoming(key.slot)?;
        let BodyKind::PartOf { is_first, is_last } = meta.body else {
            return self.apply_delta(keyspace, key, meta, part, now_ms);
        };

        let earlier = self
            .partial_collection
            .take()
            .filter(|partial| !is_first && *partial.key == *key.bytes);
        let append = |whole| {
            rdb::append_part(whole, part, self.dictionaries(), self.clock_offset_ms)
                .ok_or(RecordError::Unknown)
        };
        let mut partial = match earlier {
            None if !is_first => return Err(ApplyError::OutOfSequence),
            None => {
                let Some(mut shard) = self.lock_hidden(keyspace, key.slot)? else {
                    return Ok(false);
                };
                // The node may have no room for the outdated value beside the new one.
                HiddenKey::new(shard.db(ONLY_DB), key)?.put(None, now_ms)?;
                self.release(shard);

                PartialCollection {
                    key: key.bytes.into(),
                    value: append(None)?,
                    arrival: Arrival::new(keyspace),
                    is_complete: false,
                }
            }
            Some(partial) if partial.is_complete => partial,
            Some(partial) => PartialCollection {
                value: append(Some(partial.value))?,
                ..partial
            },
        };
        self.follow_growth(keyspace, key, &mut partial)?;
        partial.is_complete = is_last;

        if is_last && let Some(mut shard) = self.lock_hidden(keyspace, key.slot)? {
            self.entries += 1;
            drop(partial.arrival);
            HiddenKey::new(shard.db(ONLY_DB), key)?
                .put(non_empty_collection(meta, partial.value), now_ms)?;
            self.release(shard);
            return Ok(true);
        }
        self.partial_collection = Some(partial);
        Ok(!is_last)
    }

    /// Compresses the new elements of an incomplete collection, counts them, and makes room.
    fn follow_growth(
        &self,
        keyspace: &Keyspace,
        key: &Key<'_>,
        partial: &mut PartialCollection,
    ) -> Result<(), OutOfMemory> {
        if let Some(collection) = partial.value.compressible_mut() {
            let arriving = ArrivingKey {
                keyspace,
                db: ONLY_DB,
                name: key.bytes,
            };
            partial.arrival.convert(arriving, collection);
        }

        let bytes = key.bytes.len() + partial.value.heap_bytes() + ENTRY_OVERHEAD_BYTES;
        let grown_bytes = partial.arrival.claim(bytes);
        self.make_room(keyspace, key.shard, grown_bytes)
    }

    /// Whether the next records should wait for a dictionary that suits the collection under way.
    /// This starts its training. The caller must hold no lock.
    pub fn awaits_training(&mut self, keyspace: &Arc<Keyspace>) -> bool {
        self.partial_collection.as_mut().is_some_and(|partial| {
            let collection = partial.value.compressible_mut();
            collection.is_some_and(|it| partial.arrival.awaits_training(keyspace, &partial.key, it))
        })
    }

    fn dictionaries(&self) -> KnownDictionaries<'_> {
        self.dictionary.as_ref().map(|dictionary| dictionary as _)
    }

    /// Drops the parts of a key that now arrives whole.
    fn discard_parts(&mut self, key: &Key<'_>) {
        self.partial_collection
            .take_if(|partial| *partial.key == *key.bytes);
    }

    /// Takes the keys that the source must resend as a whole, once for each change that could not
    /// be applied. They expired or were evicted here, or do not match their changes.
    pub fn take_lost_keys(&mut self) -> Vec<LostKey> {
        std::mem::take(&mut self.lost_keys)
    }

    /// Returns false, and changes nothing, if the shard is locked.
    fn apply_delta(
        &mut self,
        keyspace: &Keyspace,
        key: &Key<'_>,
        meta: EntryMeta,
        changes: &[u8],
        now_ms: u64,
    ) -> Result<bool, ApplyError> {
        let room = changes.len() + ENTRY_OVERHEAD_BYTES;
        let changes = CollectionDelta::decode(changes).map_err(|_| RecordError::Unknown)?;
        let apply = |incoming: &Self, value: &mut Value| {
            changes
                .apply(value, incoming.dictionaries(), incoming.clock_offset_ms)
                .map_err(|_| RecordError::Unknown)
        };

        if let Some(mut partial) = self
            .partial_collection
            .take_if(|partial| *partial.key == *key.bytes)
        {
            if !apply(self, &mut partial.value)? {
                return Err(ApplyError::OutOfSequence);
            }
            self.follow_growth(keyspace, key, &mut partial)?;
            self.partial_collection = Some(partial);
            return Ok(true);
        }

        self.make_room(keyspace, key.shard, room)?;
        let Some(mut shard) = self.lock_hidden(keyspace, key.slot)? else {
            return Ok(false);
        };
        let taken = HiddenKey::new(shard.db(ONLY_DB), key)?.take_value();
        // The lock stays taken: clients may read the copy, and must not see the entry without its
        // value.
        let value = match taken {
            Some(mut value) => apply(self, &mut value)?.then_some(value),
            None => None,
        };

        // A copy that does not match its changes is removed, until the source has sent the whole
        // key.
        let is_lost = value.is_none();
        // It counts as edited, although the source may have swept it since. Otherwise each edit
        // would start the conversion of its elements anew.
        let raw = matches!(value, Some(Value::List(_) | Value::Hash(_)));
        let incoming =
            value.and_then(|value| non_empty_collection(EntryMeta { raw, ..meta }, value));

        HiddenKey::new(shard.db(ONLY_DB), key)?.put(incoming, now_ms)?;
        if is_lost {
            self.note_lost(shard.db(ONLY_DB), key);
        }
        self.release(shard);
        Ok(true)
    }

    /// Decodes short changes from the start of `records`, within the bounds and as long as they
    /// belong to one shard.
    fn decode_batch<'a>(
        &mut self,
        keyspace: &Keyspace,
        records: &'a [u8],
        dictionary: Option<&'a Arc<Dictionary>>,
    ) -> Result<Batch<'a>, ApplyError> {
        let mut batch = Batch::default();
        // A compressed value may have to be expanded under the lock, so its plain bytes count, too.
        let mut plain_bytes = 0;
        let mut shard = None;
        let is_long = self.is_long_step(records);

        while batch.changes.len() < RECORDS_PER_STEP
            && batch.wanted_bytes.max(plain_bytes) < BYTES_PER_STEP
            && batch.encoded_bytes < records.len()
        {
            // The next call handles a record of another kind first.
            let Ok((record, length)) = Record::decode(&records[batch.encoded_bytes..]) else {
                break;
            };
            // Such a record must begin a call of its own, so that the caller sees it in
            // `is_long_step`.
            if !is_long && is_slow(&record) {
                break;
            }
            let Some((key, change)) = self.decode_change(record, dictionary)? else {
                break;
            };

            let key = self.key(keyspace, key);
            if *shard.get_or_insert(key.shard) != key.shard {
                break;
            }
            self.check_incoming(key.slot)?;

            if matches!(change, IncomingChange::Entry(..) | IncomingChange::Absent) {
                self.discard_parts(&key);
            }

            batch.wanted_bytes += match record {
                Record::Entry {
                    attributes, value, ..
                } => {
                    key.bytes.len() + value.len() + attributes.memory_bytes() + ENTRY_OVERHEAD_BYTES
                }
                Record::Copy { bytes, .. } => key.bytes.len() + bytes,
                _ => 0,
            };
            if let IncomingChange::Entry(entry) = &change
                && let NewValue::Compressed(value) = &entry.value
            {
                plain_bytes += value.head.plain_bytes;
            }

            batch.changes.push((key, change));
            batch.encoded_bytes += length;
        }

        Ok(batch)
    }

    /// Applies a batch under one hold of its shard's lock, and returns the length of its records.
    /// That is 0 if a slow command holds the lock.
    fn apply_batch(
        &mut self,
        keyspace: &Keyspace,
        batch: Batch<'_>,
        now_ms: u64,
    ) -> Result<usize, ApplyError> {
        let Some(shard) = batch.changes.first().map(|(key, _)| key.shard) else {
            return Ok(0);
        };

        // Removals are the way out for a node that is over its limit, so they are never refused.
        if batch.wanted_bytes > 0 {
            self.make_room(keyspace, shard, batch.wanted_bytes)?;
        }

        let Some(mut guard) = keyspace.try_lock_for(shard, BACKGROUND_LOCK_WAIT) else {
            return Ok(0);
        };
        let db = guard.db(ONLY_DB);
        if batch.changes.len() > 1 {
            prefetch_keys(db, batch.changes.iter().map(|(key, _)| key.hashed));
        }
        for (key, change) in batch.changes {
            let target = HiddenKey::new(db, &key)?;
            let is_applied = match change {
                IncomingChange::Entry(entry) => {
                    self.entries += 1;
                    target.put(Some(entry), now_ms).map(|()| true)
                }
                IncomingChange::Absent => target.put(None, now_ms).map(|()| true),
                IncomingChange::Edit { bytes, accessed_ms } => {
                    let replay = Replay {
                        thresholds: &self.thresholds,
                        clock_offset_ms: self.clock_offset_ms,
                    };
                    target.edit(bytes, replay, accessed_ms, now_ms)
                }
                IncomingChange::Expiry {
                    expires_at_ms,
                    accessed_ms,
                } => target.set_expiry(expires_at_ms, accessed_ms, now_ms),
                IncomingChange::Transfer { old_key, is_copy } => {
                    target.take_over(old_key, is_copy, now_ms)
                }
                IncomingChange::Access { accessed_ms } => {
                    target.count_access(accessed_ms, now_ms);
                    Ok(true)
                }
            }?;

            if !is_applied {
                self.note_lost(db, &key);
            }
        }

        self.release(guard);
        Ok(batch.encoded_bytes)
    }

    /// Decodes a short change and its key; `None` for a record of another kind.
    fn decode_change<'a>(
        &self,
        record: Record<'a>,
        dictionary: Option<&'a Arc<Dictionary>>,
    ) -> Result<Option<(&'a [u8], IncomingChange<'a>)>, ApplyError> {
        let transfer = |old_key, is_copy| IncomingChange::Transfer { old_key, is_copy };
        Ok(Some(match record {
            Record::Entry {
                meta, key, value, ..
            } if matches!(meta.body, BodyKind::Edit { .. }) => {
                let accessed_ms = self.local_ms(meta.accessed_ms);
                (
                    key,
                    IncomingChange::Edit {
                        bytes: value,
                        accessed_ms,
                    },
                )
            }
            Record::Entry {
                meta,
                attributes,
                key,
                value,
            } if !meta.body.is_of_copy() => {
                let value = self.decode_value(meta.body, value, dictionary)?;
                (
                    key,
                    IncomingChange::Entry(IncomingEntry {
                        meta: self.localized(meta),
                        attributes,
                        value,
                    }),
                )
            }
            Record::Absent { key } => (key, IncomingChange::Absent),
            Record::Rename { key, new_key } => (new_key, transfer(key, false)),
            Record::Copy { key, new_key, .. } => (new_key, transfer(key, true)),
            Record::Expiry {
                key,
                expires_at_ms,
                accessed_ms,
            } => (
                key,
                IncomingChange::Expiry {
                    expires_at_ms: expires_at_ms.map(|expires_at_ms| self.local_ms(expires_at_ms)),
                    accessed_ms: self.local_ms(accessed_ms),
                },
            ),
            Record::Access { key, accessed_ms } => {
                let accessed_ms = self.local_ms(accessed_ms);
                (key, IncomingChange::Access { accessed_ms })
            }
            _ => return Ok(None),
        }))
    }

    /// Decodes a whole value, and verifies a collection.
    fn decode_value<'a>(
        &self,
        body: BodyKind,
        bytes: &'a [u8],
        dictionary: Option<&'a Arc<Dictionary>>,
    ) -> Result<NewValue<'a>, RecordError> {
        let collection = match body {
            BodyKind::String => return Ok(NewValue::String(bytes.into())),
            BodyKind::Compressed => {
                let value = dictionary.and_then(|it| DetachedValue::parse(bytes, it));
                return value.map(NewValue::Compressed).ok_or(RecordError::Unknown);
            }
            BodyKind::Packed(encoding) => Value::checked(encoding, bytes),
            BodyKind::Encoded => {
                rdb::decode_stored(bytes, &Thresholds::default(), self.dictionaries()).ok()
            }
            // Unreachable: these are no whole values.
            BodyKind::PartOf { .. } | BodyKind::DeltaOf | BodyKind::Edit { .. } => None,
        };

        let collection = collection.ok_or(RecordError::Unknown)?;
        Ok(NewValue::Decoded(
            collection.with_clock_offset(self.clock_offset_ms),
        ))
    }

    /// Number of applied entries. An entry that was sent twice counts twice.
    pub fn entries(&self) -> u64 {
        self.entries
    }
}

/// Whether a short record may take some milliseconds.
fn is_slow(record: &Record<'_>) -> bool {
    match record {
        Record::Entry { meta, .. } => meta.body == BodyKind::Edit { is_slow: true },
        Record::Copy { bytes, .. } => *bytes >= SLOW_DECODING_BYTES,
        _ => false,
    }
}

/// An incoming collection; `None` if it is empty.
fn non_empty_collection<'a>(meta: EntryMeta, value: Value) -> Option<IncomingEntry<'a>> {
    let attributes = Attributes::default();
    (!value.is_empty()).then_some(IncomingEntry {
        meta,
        attributes,
        value: NewValue::Decoded(value),
    })
}
