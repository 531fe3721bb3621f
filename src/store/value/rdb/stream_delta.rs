//! Large streams in parts, and their later changes. Both use the same format: items that replace
//! those of the copy.
//!
//! ```text
//! part                 STREAM_PART · last ID, greatest deleted ID (two numbers each) · entries added · items
//!   0 node             master ID (16 bytes) · listpack
//!   1 node removed     master ID
//!   2 group removed    name
//!   3 group            name · last ID (two numbers) · entries read, all bits set if unknown
//!   4 consumer         name · seen, Unix ms (8 bytes) · active, Unix ms (8 bytes), all bits set if never
//!   5 consumer removed name
//!   6 pending          ID (16 bytes) · delivery, Unix ms (8 bytes) · deliveries · index of the consumer
//!   7 pending removed  ID
//! ```
//!
//! Consumers and pending entries belong to the last group before them in the same part. The
//! consumer's index counts the consumers in the part since that group.
//!
//! Input is untrusted. It is validated, nothing panics, and a length allocates no memory before its
//! bytes are present.

use super::kind;
use super::read::{MalformedValue, RdbReader, owned_pack, require};
use super::streams::{NONE, put_id, read_id, read_raw_id};
use super::write::{put_length, put_string};
use crate::value::dirty_elements::TrackerId;
use crate::value::listpack::PackBuf;
use crate::value::stream::{
    Consumer, ConsumerGroup, ConsumerId, DirtyItem, Nack, Stream, StreamEntries, StreamId,
    StreamMeta,
};

const NODE: u8 = 0;
const NODE_REMOVED: u8 = 1;
const GROUP_REMOVED: u8 = 2;
const GROUP: u8 = 3;
const CONSUMER: u8 = 4;
const CONSUMER_REMOVED: u8 = 5;
const PENDING: u8 = 6;
const PENDING_REMOVED: u8 = 7;

/// Start of a part. It refers to names and IDs, because groups and consumers may change between
/// parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamPartStart {
    /// The first node with this master ID or a greater one.
    Node(StreamId),
    /// The first group with this name or a greater one.
    Group(Box<[u8]>),
    /// The consumers of a group, from a name on.
    Consumer(Box<[u8]>, Box<[u8]>),
    /// The pending entries of a group, from an ID on.
    Pending(Box<[u8]>, StreamId),
}

impl Default for StreamPartStart {
    fn default() -> Self {
        Self::Node(StreamId::MIN)
    }
}

/// Limits of a part, which may be exceeded by its first item.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartBounds {
    pub bytes: usize,
    /// Nodes, groups, consumers and pending entries.
    pub elements: usize,
}

/// Encodes the part that begins at `from`. Returns the start of the next part, or `None` after the
/// last.
pub(crate) fn encode(
    stream: &Stream,
    from: StreamPartStart,
    bounds: PartBounds,
    out: &mut Vec<u8>,
) -> Option<StreamPartStart> {
    let mut items = StreamPartWriter::begin(stream.entries().meta(), bounds, out);
    let mut at = Some(from);
    while let Some(from) = at {
        if items.is_full() {
            return Some(from);
        }

        at = match from {
            StreamPartStart::Node(from) => {
                let nodes = stream.entries().nodes_from(from);
                let next = items.fill(nodes, |items, (master, node)| items.put_node(*master, node));
                Some(
                    next.map_or(StreamPartStart::Group(Box::default()), |(master, _)| {
                        StreamPartStart::Node(master)
                    }),
                )
            }
            StreamPartStart::Group(from) => {
                stream.groups_from(&from).next().map(|(name, group)| {
                    items.enter_group(name, group);
                    // `enter_group` counts no item, but a run of empty groups must fill a part,
                    // too.
                    items.elements += 1;
                    StreamPartStart::Consumer(name.into(), Box::default())
                })
            }
            StreamPartStart::Consumer(name, from) => Some(match stream.group(&name) {
                // The group was removed since the previous part, so the next one follows.
                None => StreamPartStart::Group(name),
                Some(group) => {
                    items.enter_group(&name, group);
                    let consumers = group.consumers_from(&from);
                    let next = items.fill(consumers, |items, (id, consumer)| {
                        items.put_consumer(*id, consumer)
                    });
                    match next {
                        None => StreamPartStart::Pending(name, StreamId::MIN),
                        Some((_, consumer)) => {
                            StreamPartStart::Consumer(name, consumer.name().into())
                        }
                    }
                }
            }),
            StreamPartStart::Pending(name, from) => Some(match stream.group(&name) {
                None => StreamPartStart::Group(name),
                Some(group) => {
                    items.enter_group(&name, group);
                    let pending = group.pending_from(from);
                    let next = items.fill(pending, |items, (id, nack)| {
                        items.put_pending(group, *id, nack)
                    });
                    match next {
                        // The least name greater than this one.
                        None => StreamPartStart::Group([&*name, &[0]].concat().into()),
                        Some((id, _)) => StreamPartStart::Pending(name, id),
                    }
                }
            }),
        };
    }
    None
}

/// Encodes the next changes of a tracked stream, up to `bounds`.
pub(crate) fn encode_delta(
    stream: &mut Stream,
    tracker: TrackerId,
    bounds: PartBounds,
    out: &mut Vec<u8>,
) {
    let mut items = StreamPartWriter::begin(stream.entries().meta(), bounds, out);
    while !items.is_full()
        && let Some(dirty) = stream.take_dirty(tracker)
    {
        match dirty {
            DirtyItem::Id(master) => match stream.entries().node(master) {
                Some(node) => items.put_node(master, node),
                None => items.put_id(NODE_REMOVED, master),
            },
            DirtyItem::Name(name) => items.put_removed_group(&name),
            // These are recorded in groups only, and for Redis only.
            DirtyItem::GroupMeta | DirtyItem::Deleted(_) => {}
        }
    }

    let mut place = 0;
    while !items.is_full() && place < stream.groups_len() {
        let dirty = stream.take_dirty_of_group(place, tracker);
        let (Some(dirty), Some((name, group))) = (dirty, stream.nth_group(place)) else {
            place += 1;
            continue;
        };
        items.enter_group(name, group);
        items.put_dirty(group, &dirty);
    }
}

/// Writes the items of one part.
pub(crate) struct StreamPartWriter<'o> {
    bounds: PartBounds,
    elements: usize,
    out: &'o mut Vec<u8>,
    /// The last group written, and the consumers written since.
    group: Option<Box<[u8]>>,
    consumers: Vec<ConsumerId>,
}

impl<'o> StreamPartWriter<'o> {
    fn begin(meta: &StreamMeta, bounds: PartBounds, out: &'o mut Vec<u8>) -> Self {
        out.push(kind::STREAM_PART);
        put_id(meta.last_id, out);
        put_id(meta.max_deleted_id, out);
        put_length(out, meta.entries_added);
        Self {
            bounds,
            ..Self::of_items(out)
        }
    }

    /// A writer of items alone, without a bound.
    pub(crate) fn of_items(out: &'o mut Vec<u8>) -> Self {
        Self {
            bounds: PartBounds {
                bytes: usize::MAX,
                elements: usize::MAX,
            },
            elements: 0,
            out,
            group: None,
            consumers: Vec::new(),
        }
    }

    fn is_full(&self) -> bool {
        self.elements > 0
            && (self.elements >= self.bounds.elements || self.out.len() >= self.bounds.bytes)
    }

    /// Writes items until the part is full. Returns the first one that was not written.
    fn fill<T>(
        &mut self,
        mut things: impl Iterator<Item = T>,
        put: impl Fn(&mut Self, &T),
    ) -> Option<T> {
        things.find(|thing| {
            let is_full = self.is_full();
            if !is_full {
                put(self, thing);
            }
            is_full
        })
    }

    fn put(&mut self, item: u8) {
        self.elements += 1;
        self.out.push(item);
    }

    fn put_id(&mut self, item: u8, id: StreamId) {
        self.put(item);
        self.out.extend_from_slice(&id.to_bytes());
    }

    fn put_name(&mut self, item: u8, name: &[u8]) {
        self.put(item);
        put_string(self.out, name);
    }

    fn put_node(&mut self, master: StreamId, node: &PackBuf) {
        self.put_id(NODE, master);
        put_string(self.out, node.as_pack().bytes());
    }

    /// Writes the group that the next items belong to, unless it is the current one. Does not count
    /// as an item.
    pub(crate) fn enter_group(&mut self, name: &[u8], group: &ConsumerGroup) {
        if self.group.as_deref() != Some(name) {
            self.put_group(name, group);
        }
    }

    pub(crate) fn put_removed_group(&mut self, name: &[u8]) {
        self.put_name(GROUP_REMOVED, name);
    }

    /// Writes a group with its read position.
    pub(crate) fn put_group(&mut self, name: &[u8], group: &ConsumerGroup) {
        self.out.push(GROUP);
        put_string(self.out, name);
        put_id(group.last_id(), self.out);
        put_length(self.out, group.entries_read().unwrap_or(NONE));
        self.group = Some(name.into());
        self.consumers.clear();
    }

    pub(crate) fn put_consumer(&mut self, id: ConsumerId, consumer: &Consumer) {
        self.put_name(CONSUMER, consumer.name());
        self.out.extend_from_slice(&consumer.seen_ms.to_le_bytes());
        self.out
            .extend_from_slice(&consumer.active_ms.unwrap_or(NONE).to_le_bytes());
        self.consumers.push(id);
    }

    fn put_pending(&mut self, group: &ConsumerGroup, id: StreamId, nack: &Nack) {
        // Always present: a pending entry has a consumer.
        let Some(consumer) = group.consumer(nack.consumer) else {
            return;
        };
        let place = match self.consumers.iter().rposition(|id| *id == nack.consumer) {
            Some(place) => place,
            None => {
                self.put_consumer(nack.consumer, consumer);
                self.consumers.len() - 1
            }
        };
        self.put_id(PENDING, id);
        self.out.extend_from_slice(&nack.delivery_ms.to_le_bytes());
        put_length(self.out, nack.deliveries);
        put_length(self.out, place as u64);
    }

    pub(crate) fn put_dirty(&mut self, group: &ConsumerGroup, dirty: &DirtyItem) {
        match dirty {
            DirtyItem::GroupMeta | DirtyItem::Deleted(_) => self.elements += 1,
            DirtyItem::Name(name) => {
                match group
                    .find_consumer(name)
                    .and_then(|id| Some((id, group.consumer(id)?)))
                {
                    Some((id, consumer)) => self.put_consumer(id, consumer),
                    None => self.put_name(CONSUMER_REMOVED, name),
                }
            }
            DirtyItem::Id(id) => match group.nack(*id) {
                Some(nack) => self.put_pending(group, *id, &nack),
                None => self.put_id(PENDING_REMOVED, *id),
            },
        }
    }
}

/// Applies a part to the copy of a stream, whether it is from the first pass or holds changes. Adds
/// `clock_offset_ms` to the times of consumers and pending entries.
///
/// # Errors
/// [`MalformedValue`] if the part is invalid. The copy may be changed partly.
pub(crate) fn apply(
    copy: &mut Stream,
    part: &[u8],
    clock_offset_ms: i64,
) -> Result<(), MalformedValue> {
    let mut reader = RdbReader::new(part);
    reader.byte()?;
    let last_id = read_id(&mut reader)?;
    let max_deleted_id = read_id(&mut reader)?;
    let meta = StreamMeta {
        last_id,
        max_deleted_id,
        entries_added: reader.number()?,
        ..StreamMeta::default()
    };

    apply_items(copy, &mut reader, clock_offset_ms)?;

    // The first ID is computed from the nodes, so the metadata is replaced after them.
    copy.entries_mut().replace_meta(meta);
    Ok(())
}

/// As [`apply`], for all remaining items of `reader`.
pub(crate) fn apply_items(
    copy: &mut Stream,
    reader: &mut RdbReader<'_>,
    clock_offset_ms: i64,
) -> Result<(), MalformedValue> {
    let mut group = None;
    let mut consumers = Vec::new();
    while !reader.is_empty() {
        match reader.byte()? {
            NODE => {
                let master = read_raw_id(reader)?;
                let node = owned_pack(reader.string()?)?;
                require(copy.entries_mut().put_node(master, node))?;
            }
            NODE_REMOVED => copy.entries_mut().remove_node(read_raw_id(reader)?),
            GROUP_REMOVED => drop(copy.remove_group(&reader.string()?)),
            GROUP => {
                let name = reader.string()?;
                let last_id = read_id(reader)?;
                let entries_read = Some(reader.number()?).filter(|&read| read != NONE);
                if copy
                    .edit_group(&name, |_, group| group.set_last_id(last_id, entries_read))
                    .is_none()
                {
                    copy.add_group(&name, ConsumerGroup::new(last_id, entries_read));
                }

                group = Some(name);
                consumers.clear();
            }
            item => {
                let name = group.as_ref().ok_or(MalformedValue)?;
                let apply = |_: &StreamEntries, group: &mut ConsumerGroup| {
                    apply_to(group, item, reader, &mut consumers, clock_offset_ms)
                };
                copy.edit_group(name, apply).ok_or(MalformedValue)??;
            }
        }
    }
    Ok(())
}

fn apply_to(
    group: &mut ConsumerGroup,
    item: u8,
    reader: &mut RdbReader<'_>,
    consumers: &mut Vec<ConsumerId>,
    clock_offset_ms: i64,
) -> Result<(), MalformedValue> {
    let local_ms = |source_ms: u64| source_ms.saturating_add_signed(clock_offset_ms);
    match item {
        CONSUMER => {
            let name = reader.string()?;
            let seen_ms = local_ms(reader.ms()?);
            let id = group
                .find_consumer(&name)
                .or_else(|| group.create_consumer(&name, seen_ms));
            let consumer = id
                .and_then(|id| group.consumer_mut(id))
                .ok_or(MalformedValue)?;

            consumer.seen_ms = seen_ms;
            consumer.active_ms = Some(reader.ms()?)
                .filter(|&active_ms| active_ms != NONE)
                .map(local_ms);
            consumers.extend(id);
        }
        CONSUMER_REMOVED => drop(group.remove_consumer(&reader.string()?)),
        PENDING => {
            let id = read_raw_id(reader)?;
            let delivery_ms = local_ms(reader.ms()?);
            let deliveries = reader.number()?;
            let consumer = *consumers.get(reader.length()?).ok_or(MalformedValue)?;
            require(group.consumer(consumer).is_some())?;

            group.assign(
                id,
                Nack {
                    delivery_ms,
                    deliveries,
                    consumer,
                },
            );
        }
        PENDING_REMOVED => drop(group.acknowledge(read_raw_id(reader)?)),
        _ => return Err(MalformedValue),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{
        PENDING_REMOVED, PartBounds, StreamPartStart, StreamPartWriter, apply, encode, encode_delta,
    };
    use crate::value::Thresholds;
    use crate::value::dirty_elements::Tracker;
    use crate::value::rdb::Dialect;
    use crate::value::rdb::streams;
    use crate::value::stream::{
        ConsumerGroup, Nack, NewId, Stream, StreamEntries, StreamId, Trim, TrimStrategy,
    };
    use larder_base::rng::Rng;

    fn dump(stream: &Stream) -> Vec<u8> {
        let mut bytes = Vec::new();
        streams::encode(stream, Dialect::Internal, &mut bytes);
        bytes
    }

    fn parts(stream: &Stream, bounds: PartBounds) -> Vec<Vec<u8>> {
        let mut parts = Vec::new();
        let mut at = Some(StreamPartStart::default());
        while let Some(from) = at {
            let mut part = Vec::new();
            at = encode(stream, from, bounds, &mut part);
            parts.push(part);
        }
        parts
    }

    fn joined(parts: &[Vec<u8>]) -> Option<Stream> {
        let mut whole = Stream::default();
        parts
            .iter()
            .all(|part| apply(&mut whole, part, 0).is_ok())
            .then_some(whole)
    }

    fn random_entries(rng: &mut Rng) -> StreamEntries {
        let node_entries = 1 + rng.below(9) as usize;
        let bounds = Thresholds {
            stream_node_max_entries: node_entries,
            ..Thresholds::default()
        };
        let mut entries = StreamEntries::default();
        let mut ids = Vec::new();
        for _ in 0..rng.below(80) {
            let last = entries.meta().last_id;
            let id = StreamId::new(last.ms + rng.below(3), last.seq + 1 + rng.below(1 << 33));
            let value = vec![b'v'; rng.below(60) as usize];
            let fields = [(&b"one"[..], &value[..]), (b"two", b"2")];
            let pairs = fields
                .into_iter()
                .take(1 + rng.below(2) as usize)
                .collect::<Vec<_>>();
            ids.push(
                entries
                    .add(NewId::Explicit(id), pairs.into_iter(), &bounds)
                    .expect("a greater ID"),
            );
        }
        ids.retain(|_| rng.below(3) == 0);
        for id in ids {
            assert!(entries.delete(id));
        }
        if rng.below(3) == 0 {
            let last_id = StreamId::new(entries.meta().last_id.ms + rng.below(9), u64::MAX);
            entries.set_meta(
                last_id,
                Some(rng.below(1 << 40)),
                Some(StreamId::new(rng.below(5), 1)),
            );
        }
        entries
    }

    fn random_group(rng: &mut Rng) -> ConsumerGroup {
        let last_id = StreamId::new(rng.below(90), rng.below(1 << 40));
        let entries_read = [None, Some(0), Some(rng.below(1 << 50))][rng.below(3) as usize];
        let mut group = ConsumerGroup::new(last_id, entries_read);
        for number in 0..rng.below(12) {
            let name = format!("{}{number}", ["consumer ", "-", ""][rng.below(3) as usize]);
            let consumer = group
                .create_consumer(name.as_bytes(), rng.below(1 << 41))
                .expect("a new name");
            let active_ms = (rng.below(2) == 0).then(|| rng.below(1 << 41));
            group
                .consumer_mut(consumer)
                .expect("the consumer was created")
                .active_ms = active_ms;
            for _ in 0..rng.below(40) {
                let id = StreamId::new(rng.below(90), rng.below(4));
                let nack = Nack {
                    delivery_ms: rng.below(1 << 41),
                    deliveries: rng.below(300),
                    consumer,
                };
                group.assign(id, nack);
            }
            // Later consumers reuse the number of a removed one.
            if rng.below(5) == 0 {
                group.remove_consumer(name.as_bytes());
            }
        }
        group
    }

    fn random(rng: &mut Rng) -> Stream {
        let mut stream = Stream::from_entries(random_entries(rng));
        for _ in 0..rng.below(5) {
            let name = vec![b'a' + rng.below(26) as u8; rng.below(20) as usize];
            stream.add_group(&name, random_group(rng));
        }
        stream
    }

    #[test]
    fn parts_of_any_size_restore_the_stream() {
        let mut longest = 0;
        for seed in 0..300 {
            let mut rng = Rng::seeded(seed);
            let stream = random(&mut rng);
            for (bytes, elements) in [(1, 1), (100, 3), (700, 20), (usize::MAX, usize::MAX)] {
                let parts = parts(&stream, PartBounds { bytes, elements });
                longest = longest.max(parts.len());
                let whole = joined(&parts)
                    .unwrap_or_else(|| panic!("seed {seed}: parts of {bytes} do not join"));
                whole.validate();
                assert_eq!(
                    dump(&whole),
                    dump(&stream),
                    "seed {seed}, parts of {bytes} bytes"
                );
            }
        }
        assert!(longest > 100, "{longest} parts at most");
    }

    #[test]
    fn damaged_parts_never_panic() {
        let mut taken = 0;
        let mut refused = 0;
        for seed in 0..1_500 {
            let mut rng = Rng::seeded(seed);
            let stream = random(&mut rng);
            let mut parts = parts(
                &stream,
                PartBounds {
                    bytes: 200,
                    elements: 10,
                },
            );
            for _ in 0..=rng.below(2) {
                let one = rng.below(parts.len() as u64) as usize;
                let other = rng.below(parts.len() as u64) as usize;
                let at = rng.below(parts[one].len() as u64) as usize;
                match rng.below(6) {
                    0 => parts[one].truncate(at + 1),
                    1 => parts[one].insert(at, rng.next_u64() as u8),
                    2 => parts.swap(one, other),
                    3 => parts.insert(one, parts[other].clone()),
                    _ => parts[one][at] = rng.next_u64() as u8,
                }
            }
            match joined(&parts) {
                Some(whole) => {
                    whole.validate();
                    taken += 1;
                }
                None => refused += 1,
            }
        }
        assert!(
            taken > 100 && refused > 100,
            "{taken} taken, {refused} refused"
        );
    }

    /// Applies a random change, as commands do.
    fn change(rng: &mut Rng, stream: &mut Stream) {
        let bounds = Thresholds {
            stream_node_max_entries: 4,
            ..Thresholds::default()
        };
        let name = [b'a' + rng.below(4) as u8];
        let id = StreamId::new(rng.below(90), rng.below(4));
        let last_id = stream.entries().meta().last_id;
        match rng.below(12) {
            0..3 => {
                let pairs = [(&b"field"[..], &b"value"[..])].into_iter();
                stream
                    .entries_mut()
                    .add(NewId::Auto { now_ms: 0 }, pairs, &bounds)
                    .expect("IDs are not exhausted");
            }
            3 => drop(stream.entries_mut().delete(last_id)),
            4 => {
                let some = stream
                    .entries()
                    .nodes()
                    .nth(rng.below(9) as usize)
                    .map(|(master, _)| master);
                some.map(|id| stream.entries_mut().delete(id));
            }
            5 => {
                let keep =
                    TrimStrategy::MaxLen(stream.entries().length().saturating_sub(rng.below(9)));
                stream.entries_mut().trim(Trim {
                    strategy: keep,
                    approximate: false,
                    limit: None,
                });
            }
            6 => drop(stream.add_group(&name, ConsumerGroup::new(id, None))),
            7 if rng.below(4) == 0 => drop(stream.remove_group(&name)),
            8 if rng.below(4) == 0 => {
                let end = stream.entries().last_entry_id().unwrap_or_default();
                stream
                    .entries_mut()
                    .set_meta(end, Some(rng.below(1 << 40)), None);
            }
            _ => drop(stream.edit_group(&name, |entries, group| change_group(rng, entries, group))),
        }
    }

    fn change_group(rng: &mut Rng, entries: &StreamEntries, group: &mut ConsumerGroup) {
        let name = [b'a' + rng.below(3) as u8];
        let id = StreamId::new(rng.below(30), rng.below(2));
        match rng.below(8) {
            0 => drop(group.create_consumer(&name, rng.below(1 << 41))),
            1 if rng.below(3) == 0 => drop(group.remove_consumer(&name)),
            2 => group.record_read(entries, entries.meta().last_id),
            3 => group.set_last_id(id, Some(rng.below(9))),
            4 => group.redeliver(id, rng.below(1 << 41)),
            5 => drop(group.acknowledge(id)),
            _ => {
                let Some(consumer) = group.find_consumer(&name) else {
                    return;
                };
                group
                    .consumer_mut(consumer)
                    .expect("the consumer exists")
                    .seen_ms += 1;
                group.assign(
                    id,
                    Nack {
                        delivery_ms: rng.below(1 << 41),
                        deliveries: 1,
                        consumer,
                    },
                );
            }
        }
    }

    /// A migrated stream stays equal to the source while writes continue.
    #[test]
    fn parts_and_changes_restore_the_stream() {
        for seed in 0..600 {
            let mut rng = Rng::seeded(seed);
            let mut stream = random(&mut rng);
            let mut copy = Stream::default();
            let bounds = PartBounds {
                bytes: 1 + rng.below(900) as usize,
                elements: 1 + rng.below(20) as usize,
            };
            let tracker = stream.track_changes(Tracker::Copy);
            let mut at = Some(StreamPartStart::default());
            let mut steps = 0;
            while at.is_some() || stream.changed_len(tracker).expect("the stream is tracked") > 0 {
                let mut bytes = Vec::new();
                match at.take() {
                    Some(from) if rng.below(2) == 0 => {
                        at = encode(&stream, from, bounds, &mut bytes)
                    }
                    from => {
                        at = from;
                        encode_delta(&mut stream, tracker, bounds, &mut bytes);
                    }
                }
                apply(&mut copy, &bytes, 0).expect("a part");
                copy.validate();
                steps += 1;
                if steps < 200 {
                    for _ in 0..rng.below(5) {
                        change(&mut rng, &mut stream);
                    }
                }
                stream.validate();
                assert!(steps < 20_000, "seed {seed} does not end");
            }
            // Every part carries the stream's metadata.
            let mut bytes = Vec::new();
            encode_delta(&mut stream, tracker, bounds, &mut bytes);
            apply(&mut copy, &bytes, 0).expect("a part");
            assert_eq!(dump(&copy), dump(&stream), "seed {seed}");
        }
    }

    #[test]
    fn items_without_group_or_consumer_are_rejected() {
        let mut stream = Stream::default();
        let id = StreamId::new(1, 0);
        let mut group = ConsumerGroup::new(StreamId::new(2, 0), Some(2));
        let consumer = group.create_consumer(b"consumer", 5).expect("a new name");
        group.assign(
            id,
            Nack {
                delivery_ms: 5,
                deliveries: 1,
                consumer,
            },
        );
        assert!(stream.add_group(b"group", group));
        let part = |put: &dyn Fn(&mut StreamPartWriter<'_>, &ConsumerGroup)| {
            let mut bytes = Vec::new();
            let bounds = PartBounds {
                bytes: usize::MAX,
                elements: usize::MAX,
            };
            let mut items = StreamPartWriter::begin(stream.entries().meta(), bounds, &mut bytes);
            put(&mut items, stream.group(b"group").expect("a group"));
            apply(&mut Stream::default(), &bytes, 0).is_ok()
        };
        let enter = |items: &mut StreamPartWriter<'_>, group: &ConsumerGroup| {
            items.enter_group(b"group", group)
        };
        let pending = |items: &mut StreamPartWriter<'_>, group: &ConsumerGroup| {
            items.put_pending(group, id, &group.nack(id).expect("pending"));
        };
        assert!(part(&|items, group| {
            enter(items, group);
            pending(items, group);
        }));
        assert!(!part(&pending), "pending entry without a group");
        assert!(
            !part(&|items, _| items.put_id(PENDING_REMOVED, id)),
            "removed entry without a group"
        );
        assert!(
            !part(&|items, group| {
                enter(items, group);
                items.consumers.push(consumer);
                pending(items, group);
            }),
            "consumer index out of range"
        );
        assert!(!part(&|items, _| items.put(99)), "unknown item");
    }
}
