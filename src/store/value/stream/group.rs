//! Consumer groups: the read position, the consumers, and the entries delivered but not
//! acknowledged.
//!
//! A pending entry is stored twice: in the group's map, with its consumer and deliveries, and in
//! the index of that consumer. Every change updates both. Consumers have numbers, so a pending
//! entry refers to its consumer in four bytes.

use crate::memory::size_class::size_class;
use crate::value::dirty_elements::DirtyElements;
use crate::value::relocator::{Paused, Relocator};
use crate::value::stream::entries::StreamEntries;
use crate::value::stream::id::StreamId;
use crate::value::stream::id_map::IdMap;
use std::collections::BTreeMap;
use std::fmt;

/// Number of a consumer within its group. Valid until the consumer is removed; then another one may
/// get it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConsumerId(u32);

/// Delivery state of a pending entry, as Redis's `streamNACK`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Nack {
    /// Time of the last delivery, in Unix ms.
    pub delivery_ms: u64,
    pub deliveries: u64,
    pub consumer: ConsumerId,
}

/// A consumer of a group.
#[derive(Clone, Debug)]
pub struct Consumer {
    name: Box<[u8]>,
    pending: IdMap<()>,
    /// Time of the last attempt to read or claim entries, in Unix ms.
    pub seen_ms: u64,
    /// Time of the last attempt that returned an entry, in Unix ms.
    pub active_ms: Option<u64>,
}

impl Consumer {
    /// The name, unique within the group.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Number of pending entries.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// IDs of the pending entries from `start` on, ascending.
    pub fn pending_from(&self, start: StreamId) -> impl Iterator<Item = StreamId> {
        self.pending.iter_from(start).map(|(id, ())| id)
    }
}

/// A consumer decoded from a dump.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedConsumer {
    pub name: Vec<u8>,
    /// See [`Consumer::seen_ms`].
    pub seen_ms: u64,
    /// See [`Consumer::active_ms`].
    pub active_ms: Option<u64>,
    pub pending: Vec<StreamId>,
}

/// A consumer group of a stream.
#[derive(Default)]
pub struct ConsumerGroup {
    last_id: StreamId,
    entries_read: Option<u64>,
    pending: IdMap<Nack>,
    consumers: Vec<Option<Consumer>>,
    /// Numbers to reuse.
    vacant: Vec<ConsumerId>,
    /// Numbers in use, ordered by consumer name.
    by_name: Vec<ConsumerId>,
    names_bytes: usize,
    /// Heap memory of the consumers' indexes.
    indexes_bytes: usize,
    /// Changes of the group, while a migration tracks the stream.
    pub(super) dirty_elements: DirtyElements,
}

impl fmt::Debug for ConsumerGroup {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let consumers: Vec<&Consumer> = self.consumers().collect();
        formatter
            .debug_struct("Group")
            .field("last_id", &self.last_id)
            .field("entries_read", &self.entries_read)
            .field("pending", &self.pending)
            .field("consumers", &consumers)
            .finish()
    }
}

impl Clone for ConsumerGroup {
    fn clone(&self) -> Self {
        let consumers = self.consumers.clone();
        // Clones have no spare capacity.
        let indexes_bytes = consumers
            .iter()
            .flatten()
            .map(|consumer| consumer.pending.heap_bytes())
            .sum();
        Self {
            pending: self.pending.clone(),
            consumers,
            vacant: self.vacant.clone(),
            by_name: self.by_name.clone(),
            indexes_bytes,
            dirty_elements: DirtyElements::default(),
            ..*self
        }
    }
}

impl ConsumerGroup {
    /// Creates a group that has read up to `last_id`. `entries_read` is the number of entries up to
    /// there, if known.
    pub fn new(last_id: StreamId, entries_read: Option<u64>) -> Self {
        Self {
            last_id,
            entries_read,
            ..Self::default()
        }
    }

    /// Loads a group from a dump. Returns `None` if a pending entry does not belong to exactly one
    /// consumer, or a name is repeated.
    pub fn load(
        last_id: StreamId,
        entries_read: Option<u64>,
        pending: impl IntoIterator<Item = (StreamId, u64, u64)>,
        consumers: impl IntoIterator<Item = LoadedConsumer>,
    ) -> Option<Self> {
        let mut group = Self::new(last_id, entries_read);
        let mut unowned = BTreeMap::new();
        for (id, delivery_ms, deliveries) in pending {
            if unowned.insert(id, (delivery_ms, deliveries)).is_some() {
                return None;
            }
        }
        for loaded in consumers {
            let consumer = group.create_consumer(&loaded.name, loaded.seen_ms)?;
            group.consumer_mut(consumer)?.active_ms = loaded.active_ms;
            for id in loaded.pending {
                let (delivery_ms, deliveries) = unowned.remove(&id)?;
                group.assign(
                    id,
                    Nack {
                        delivery_ms,
                        deliveries,
                        consumer,
                    },
                );
            }
        }
        unowned.is_empty().then_some(group)
    }

    /// Heap memory, this struct excluded. O(1).
    pub fn heap_bytes(&self) -> usize {
        self.pending.heap_bytes()
            + self.indexes_bytes
            + size_class(self.consumers.capacity() * size_of::<Option<Consumer>>())
            + size_class(self.by_name.capacity() * size_of::<ConsumerId>())
            + size_class(self.vacant.capacity() * size_of::<ConsumerId>())
            + self.names_bytes
            + self.dirty_elements.heap_bytes()
    }

    /// ID of the last entry delivered as a new one.
    pub fn last_id(&self) -> StreamId {
        self.last_id
    }

    /// Number of entries ever added up to [`last_id`](Self::last_id), if known.
    pub fn entries_read(&self) -> Option<u64> {
        self.entries_read
    }

    /// Sets the read position for XGROUP SETID, forwards or backwards.
    pub fn set_last_id(&mut self, last_id: StreamId, entries_read: Option<u64>) {
        self.last_id = last_id;
        self.entries_read = entries_read;
        self.dirty_elements.mark_group();
    }

    /// Advances the read position to `last_id`. Returns false if it is there or beyond. Leaves the
    /// counter unchanged.
    pub fn raise_last_id(&mut self, last_id: StreamId) -> bool {
        let ahead = last_id > self.last_id;
        if ahead {
            self.last_id = last_id;
            self.dirty_elements.mark_group();
        }
        ahead
    }

    /// Records that the group reads the new entry `id`.
    pub fn record_read(&mut self, entries: &StreamEntries, id: StreamId) {
        if id <= self.last_id {
            return;
        }
        let meta = entries.meta();
        let countable = self.last_id >= meta.first_id && !entries.has_gap_from(self.last_id);
        self.entries_read = match self.entries_read {
            Some(entries_read) if countable => Some(entries_read.wrapping_add(1)),
            entries_read if meta.entries_added == 0 => entries_read,
            _ => entries.count_up_to(id),
        };
        self.last_id = id;
        self.dirty_elements.mark_group();
    }

    /// Number of consumers.
    pub fn consumers_len(&self) -> usize {
        self.by_name.len()
    }

    /// All consumers, ordered by name.
    pub fn consumers(&self) -> impl Iterator<Item = &Consumer> {
        self.by_name.iter().filter_map(|id| self.consumer(*id))
    }

    /// The consumers from `name` on, with their numbers.
    pub(crate) fn consumers_from(
        &self,
        name: &[u8],
    ) -> impl Iterator<Item = (ConsumerId, &Consumer)> {
        let (Ok(from) | Err(from)) = self.position(name);
        let ids = self.by_name[from..].iter().copied();
        ids.filter_map(|id| Some((id, self.consumer(id)?)))
    }

    /// Finds a consumer by name.
    pub fn find_consumer(&self, name: &[u8]) -> Option<ConsumerId> {
        let at = self.position(name).ok()?;
        Some(self.by_name[at])
    }

    /// The consumer with this number.
    pub fn consumer(&self, id: ConsumerId) -> Option<&Consumer> {
        self.consumers.get(id.0 as usize)?.as_ref()
    }

    /// The consumer with this number, for changing its times. Records it as changed.
    pub fn consumer_mut(&mut self, id: ConsumerId) -> Option<&mut Consumer> {
        let consumer = self.consumers.get_mut(id.0 as usize)?.as_mut()?;
        self.dirty_elements.mark_name(&consumer.name);
        Some(consumer)
    }

    /// Adds a consumer. Returns `None` if the name exists.
    pub fn create_consumer(&mut self, name: &[u8], now_ms: u64) -> Option<ConsumerId> {
        let Err(at) = self.position(name) else {
            return None;
        };
        let consumer = Consumer {
            name: name.into(),
            pending: IdMap::default(),
            seen_ms: now_ms,
            active_ms: None,
        };
        let id = self.vacant.pop().unwrap_or_else(|| {
            self.consumers.push(None);
            ConsumerId(self.consumers.len() as u32 - 1)
        });
        self.consumers[id.0 as usize] = Some(consumer);
        self.dirty_elements.mark_name(name);
        self.by_name.insert(at, id);
        self.names_bytes += size_class(name.len());
        Some(id)
    }

    /// Removes a consumer and its pending entries. Returns the number of entries, or `None` if the
    /// consumer does not exist.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let at = self.position(name).ok()?;
        let number = self.by_name.remove(at);
        let consumer = self.consumers.get_mut(number.0 as usize)?.take()?;
        self.dirty_elements.mark_name(name);
        self.vacant.push(number);
        self.names_bytes -= size_class(name.len());
        self.indexes_bytes -= consumer.pending.heap_bytes();
        for (id, ()) in consumer.pending.iter() {
            self.pending.remove(id);
            self.dirty_elements.mark_id(id);
        }
        Some(consumer.pending.len())
    }

    /// Position of a name in `by_name`, or where it would be inserted.
    fn position(&self, name: &[u8]) -> Result<usize, usize> {
        self.by_name.binary_search_by(|id| {
            self.consumer(*id)
                .map_or(&b""[..], Consumer::name)
                .cmp(name)
        })
    }

    /// Number of pending entries.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// The smallest and the greatest ID of a pending entry.
    pub fn pending_ends(&self) -> Option<(StreamId, StreamId)> {
        let id = |position| self.pending.at(position).map(|(id, _)| id);
        Some((id(self.pending.first()?)?, id(self.pending.last()?)?))
    }

    /// The pending entries from `start` on, ascending.
    pub fn pending_from(&self, start: StreamId) -> impl Iterator<Item = (StreamId, &Nack)> {
        self.pending.iter_from(start)
    }

    /// The delivery state of a pending entry.
    pub fn nack(&self, id: StreamId) -> Option<Nack> {
        self.pending.get(id).copied()
    }

    /// Sets the delivery state of an entry and assigns it to the consumer in `nack`. The entry may
    /// be new, or pending for another consumer.
    pub fn assign(&mut self, id: StreamId, nack: Nack) {
        self.dirty_elements.mark_id(id);
        match self.pending.insert(id, nack) {
            Some(before) if before.consumer == nack.consumer => return,
            Some(before) => self.edit_index(before.consumer, |index| index.remove(id)),
            None => {}
        }
        self.edit_index(nack.consumer, |index| index.insert(id, ()));
    }

    fn edit_index(
        &mut self,
        consumer: ConsumerId,
        edit: impl FnOnce(&mut IdMap<()>) -> Option<()>,
    ) {
        if let Some(Some(consumer)) = self.consumers.get_mut(consumer.0 as usize) {
            let before_bytes = consumer.pending.heap_bytes();
            edit(&mut consumer.pending);
            self.indexes_bytes = self.indexes_bytes - before_bytes + consumer.pending.heap_bytes();
        }
    }

    /// Counts another delivery of a pending entry.
    pub fn redeliver(&mut self, id: StreamId, now_ms: u64) {
        if let Some(nack) = self.pending.get_mut(id) {
            nack.delivery_ms = now_ms;
            nack.deliveries = nack.deliveries.wrapping_add(1);
            self.dirty_elements.mark_id(id);
        }
    }

    /// Adds `by_ms` to the times of all consumers and pending entries. Records no change.
    pub(super) fn shift_times(&mut self, by_ms: i64) {
        for nack in self.pending.values_mut() {
            nack.delivery_ms = nack.delivery_ms.saturating_add_signed(by_ms);
        }
        for consumer in self.consumers.iter_mut().flatten() {
            consumer.seen_ms = consumer.seen_ms.saturating_add_signed(by_ms);
            consumer.active_ms = consumer
                .active_ms
                .map(|active_ms| active_ms.saturating_add_signed(by_ms));
        }
    }

    /// Removes a pending entry. Returns false if it is not pending.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(nack) = self.pending.remove(id) else {
            return false;
        };
        self.dirty_elements.mark_id(id);
        self.edit_index(nack.consumer, |index| index.remove(id));
        true
    }

    /// Moves the allocations to new memory.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) -> Result<(), Paused> {
        relocator.vec(&mut self.consumers);
        relocator.vec(&mut self.vacant);
        relocator.vec(&mut self.by_name);
        relocator.each(1 + self.consumers.len(), |relocator, part| {
            if part == 0 {
                return self.pending.relocate(relocator, |_, _| {});
            }
            let Some(consumer) = &mut self.consumers[part - 1] else {
                return Ok(());
            };
            relocator.slice(&mut consumer.name);
            consumer.pending.relocate(relocator, |_, _| {})
        })
    }

    #[cfg(test)]
    pub(super) fn validate(&self) {
        let mut names: Vec<&[u8]> = self.consumers().map(Consumer::name).collect();
        assert_eq!(names.len(), self.consumers.iter().flatten().count());
        assert_eq!(
            names
                .iter()
                .map(|name| size_class(name.len()))
                .sum::<usize>(),
            self.names_bytes
        );
        assert!(names.is_sorted());
        names.dedup();
        assert_eq!(names.len() + self.vacant.len(), self.consumers.len());
        assert_eq!(
            self.consumers().map(Consumer::pending_len).sum::<usize>(),
            self.pending.len()
        );
        let indexes_bytes: usize = self
            .consumers()
            .map(|consumer| consumer.pending.heap_bytes())
            .sum();
        assert_eq!(indexes_bytes, self.indexes_bytes);
        self.pending.validate();
        for consumer in self.consumers() {
            consumer.pending.validate();
        }
        for (id, nack) in self.pending.iter() {
            let consumer = self
                .consumer(nack.consumer)
                .expect("a pending entry has a consumer");
            assert!(consumer.pending.get(id).is_some());
        }
    }
}
