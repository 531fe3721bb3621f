//! The edits of a stream.
//!
//! ```text
//! 1 groups  length (4 bytes, little-endian) · items
//! 2 add     ID · number of pairs · fields and values
//! 3 delete  ID
//! 4 trim    number of the entries that stay
//! 5 meta    last ID · greatest deleted ID · entries added
//! ```
//! An ID is two numbers. The items are those of a stream's parts (`rdb/stream_delta.rs`), which
//! have the new state of a group, a consumer or a pending entry.

use std::mem::replace;
use std::ops::Deref;

use smallvec::SmallVec;

use super::{EditRecord, Editable, Editor, Replay};
use crate::value::Thresholds;
use crate::value::rdb::stream_delta::{StreamPartWriter, apply_items};
use crate::value::rdb::streams::{put_id, read_id};
use crate::value::rdb::{MalformedValue, RdbReader, require};
use crate::value::stream::{
    ConsumerGroup, ConsumerId, DirtyItem, Nack, NewId, Stream, StreamAddError, StreamEntries,
    StreamId, Trim, TrimStrategy,
};

const GROUPS: u8 = 1;
const ADD: u8 = 2;
const DELETE: u8 = 3;
const TRIM: u8 = 4;
const META: u8 = 5;

impl EditRecord {
    fn put_id(&mut self, id: StreamId) -> &mut Self {
        put_id(id, &mut self.bytes);
        self
    }

    /// Records the items that `put` writes, if there are any.
    fn put_items<R>(&mut self, put: impl FnOnce(StreamPartWriter<'_>) -> R) -> R {
        let start = self.bytes.len();
        self.put(GROUPS).bytes.extend(0u32.to_le_bytes());
        let items = self.bytes.len();

        let result = put(StreamPartWriter::of_items(&mut self.bytes));

        // An edit whose length does not fit here is given up.
        match (self.bytes.len() - items) as u32 {
            0 => self.bytes.truncate(start),
            length => self.bytes[start + 1..items].copy_from_slice(&length.to_le_bytes()),
        }
        result
    }
}

impl Editor<'_, Box<Stream>> {
    /// See [`StreamEntries::add`].
    ///
    /// # Errors
    /// As that.
    pub fn add<'p>(
        &mut self,
        id: NewId,
        pairs: impl ExactSizeIterator<Item = (&'p [u8], &'p [u8])> + Clone,
        thresholds: &Thresholds,
    ) -> Result<StreamId, StreamAddError> {
        let entries = self.value.entries_mut();
        let id = entries.add(id, pairs.clone(), thresholds)?;
        self.record_if(true, |record| {
            record.put(ADD).put_id(id).put_count(pairs.len());
            for (field, value) in pairs {
                record.put_text(field).put_text(value);
            }
        });
        Ok(id)
    }

    /// See [`StreamEntries::delete`].
    pub fn delete(&mut self, id: StreamId) -> bool {
        let is_deleted = self.value.entries_mut().delete(id);
        self.record_if(is_deleted, |record| _ = record.put(DELETE).put_id(id));
        is_deleted
    }

    /// See [`StreamEntries::trim`].
    pub fn trim(&mut self, trim: Trim) -> u64 {
        let removed = self.value.entries_mut().trim(trim);
        // An approximate trim removes whole listpacks, and a replica may divide its entries into
        // others. So it gets the resulting length.
        let length = self.entries().length();
        self.record_if(removed > 0, |record| {
            record.put(TRIM).put_number(length);
        });
        removed
    }

    /// See [`StreamEntries::set_meta`].
    pub fn set_meta(
        &mut self,
        last_id: StreamId,
        entries_added: Option<u64>,
        max_deleted_id: Option<StreamId>,
    ) {
        let entries = self.value.entries_mut();
        entries.set_meta(last_id, entries_added, max_deleted_id);
        let meta = *entries.meta();
        self.record_if(true, |record| {
            record.put(META).put_id(last_id).put_id(meta.max_deleted_id);
            record.put_number(meta.entries_added);
        });
    }

    /// Adds a group that has read up to `last_id`. Returns false if the name exists.
    pub fn add_group(&mut self, name: &[u8], last_id: StreamId, entries_read: Option<u64>) -> bool {
        let is_new = self
            .value
            .add_group(name, ConsumerGroup::new(last_id, entries_read));
        if is_new {
            self.edit_group(name, |_, group| group.has_moved = true);
        }
        is_new
    }

    /// See [`Stream::remove_group`].
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        let is_removed = self.value.remove_group(name);
        self.record_if(is_removed, |record| {
            record.put_items(|mut items| items.put_removed_group(name));
        });
        is_removed
    }

    /// See [`Stream::edit_group`].
    pub fn edit_group<R>(
        &mut self,
        name: &[u8],
        edit: impl FnOnce(&StreamEntries, &mut GroupEditor<'_, '_>) -> R,
    ) -> Option<R> {
        let run = |items: Option<StreamPartWriter<'_>>| {
            self.value.edit_group(name, |entries, group| {
                let mut editor = GroupEditor {
                    name,
                    group,
                    items,
                    has_moved: false,
                };
                let result = edit(entries, &mut editor);
                if editor.has_moved
                    && let Some(items) = &mut editor.items
                {
                    items.put_group(name, editor.group);
                }
                result
            })
        };

        match &mut self.record {
            Some(record) => record.put_items(|items| run(Some(items))),
            None => run(None),
        }
    }
}

/// As [`Editor`], for a consumer group.
pub struct GroupEditor<'g, 'o> {
    name: &'g [u8],
    group: &'g mut ConsumerGroup,
    items: Option<StreamPartWriter<'o>>,
    /// The read position has changed. It is recorded once, at the end.
    has_moved: bool,
}

impl Deref for GroupEditor<'_, '_> {
    type Target = ConsumerGroup;

    fn deref(&self) -> &ConsumerGroup {
        self.group
    }
}

impl GroupEditor<'_, '_> {
    /// See [`ConsumerGroup::set_last_id`].
    pub fn set_last_id(&mut self, last_id: StreamId, entries_read: Option<u64>) {
        self.group.set_last_id(last_id, entries_read);
        self.has_moved = true;
    }

    /// See [`ConsumerGroup::raise_last_id`].
    pub fn raise_last_id(&mut self, last_id: StreamId) -> bool {
        let is_raised = self.group.raise_last_id(last_id);
        self.has_moved |= is_raised;
        is_raised
    }

    /// See [`ConsumerGroup::record_read`].
    pub fn record_read(&mut self, entries: &StreamEntries, id: StreamId) {
        self.group.record_read(entries, id);
        self.has_moved = true;
    }

    /// See [`ConsumerGroup::create_consumer`].
    pub fn create_consumer(&mut self, name: &[u8], now_ms: u64) -> Option<ConsumerId> {
        let id = self.group.create_consumer(name, now_ms)?;
        self.record_consumer(id);
        Some(id)
    }

    /// Notes that a consumer has tried to read or claim entries.
    pub fn set_seen(&mut self, id: ConsumerId, now_ms: u64) {
        if let Some(consumer) = self.group.consumer_mut(id)
            && replace(&mut consumer.seen_ms, now_ms) != now_ms
        {
            self.record_consumer(id);
        }
    }

    /// Notes that a consumer has got an entry.
    pub fn set_active(&mut self, id: ConsumerId, now_ms: u64) {
        if let Some(consumer) = self.group.consumer_mut(id)
            && consumer.active_ms.replace(now_ms) != Some(now_ms)
        {
            self.record_consumer(id);
        }
    }

    /// See [`ConsumerGroup::remove_consumer`].
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let pending = self.group.remove_consumer(name)?;
        self.record(|items, group| items.put_dirty(group, &DirtyItem::Name(name.into())));
        Some(pending)
    }

    /// See [`ConsumerGroup::assign`].
    pub fn assign(&mut self, id: StreamId, nack: Nack) {
        self.group.assign(id, nack);
        self.record_pending(id);
    }

    /// See [`ConsumerGroup::redeliver`].
    pub fn redeliver(&mut self, id: StreamId, now_ms: u64) {
        self.group.redeliver(id, now_ms);
        self.record_pending(id);
    }

    /// See [`ConsumerGroup::acknowledge`].
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let was_pending = self.group.acknowledge(id);
        if was_pending {
            self.record_pending(id);
        }
        was_pending
    }

    fn record_consumer(&mut self, id: ConsumerId) {
        self.record(|items, group| {
            if let Some(consumer) = group.consumer(id) {
                items.put_consumer(id, consumer);
            }
        });
    }

    fn record_pending(&mut self, id: StreamId) {
        self.record(|items, group| items.put_dirty(group, &DirtyItem::Id(id)));
    }

    fn record(&mut self, put: impl FnOnce(&mut StreamPartWriter<'_>, &ConsumerGroup)) {
        if let Some(items) = &mut self.items {
            items.enter_group(self.name, self.group);
            put(items, self.group);
        }
    }
}

impl Editable for Box<Stream> {
    fn common_length(&self) -> Option<usize> {
        usize::try_from(self.entries().length()).ok()
    }

    fn repeat(
        &mut self,
        operation: u8,
        reader: &mut RdbReader<'_>,
        replay: Replay<'_>,
    ) -> Result<(), MalformedValue> {
        let entries = self.entries_mut();
        match operation {
            GROUPS => {
                let length = u32::from_le_bytes(reader.array()?);
                let mut items = RdbReader::new(reader.take(length as usize)?);
                apply_items(self, &mut items, replay.clock_offset_ms)
            }
            ADD => {
                let id = NewId::Explicit(read_id(reader)?);
                let pairs = (0..reader.count()?)
                    .map(|_| Ok((reader.take_with_length()?, reader.take_with_length()?)));
                let pairs: SmallVec<_, 8> = pairs.collect::<Result<_, _>>()?;
                require(!pairs.is_empty())?;
                let added = entries.add(id, pairs.iter().copied(), replay.thresholds);
                require(added.is_ok())
            }
            DELETE => require(entries.delete(read_id(reader)?)),
            TRIM => {
                let removed = entries.trim(Trim {
                    strategy: TrimStrategy::MaxLen(reader.number()?),
                    approximate: false,
                    limit: None,
                });
                require(removed > 0)
            }
            META => {
                let last_id = read_id(reader)?;
                let max_deleted_id = read_id(reader)?;
                require(entries.last_entry_id() <= Some(last_id))?;
                entries.set_meta(last_id, Some(reader.number()?), Some(max_deleted_id));
                Ok(())
            }
            _ => Err(MalformedValue),
        }
    }
}
